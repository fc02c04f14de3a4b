"""The judge of every file of a group that a node publishes, replaces or deletes."""

import os
import re
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from tests.simulations.files.disks import CHECK_S, TASK_ID, Disks, File, Folder, Wish
from tests.simulations.files.origin import MODEL, Origin

SUPERSEDED = f"{MODEL}.superseded/"


class GroupDisks(Disks):
    """A file is known by its path, because it has several versions, and two groups may share it."""

    def __init__(
        self, folders: list[Folder], origin: Origin, note: Callable[[str], None], fail: Callable[[str], None]
    ) -> None:
        super().__init__(folders, note, fail)
        self.origin = origin
        self.wishes = defaultdict(lambda: Wish({}, []))  # The node chooses the id of a group.
        self.targets: dict[str, set[Folder]] = defaultdict(set)
        """By group, the folders for which a node has confirmed it."""
        self.released: dict[str, set[Folder]] = defaultdict(set)
        """By group, the folders that a request of the user may have taken it from."""
        self.visitors: dict[Folder, set[str]] = defaultdict(set)
        """The groups that have ever had a copy in each folder."""
        self._leaving: set[tuple[Folder, str, bytes]] = set()
        """The files that have got a name beside the model's folder, and are about to lose their old one."""
        self.removed: set[str] = set()
        self.canceled: set[str] = set()
        """The groups that the user has ever canceled."""
        self.unlisted: dict[str, set[str]] = defaultdict(set)
        """By group, the files that have left it and have not come back."""
        self.former_keepers: dict[str, set[Folder]] = defaultdict(set)
        """By group, the folders that have ever had all its files as keepers."""
        self.listed_keepers: dict[str, set[Folder]] = defaultdict(set)
        """By group, the folders that the table has as its keepers."""
        self.may_replace: dict[str, bool] = defaultdict(bool)
        """By group, whether a request has ever asked it to replace files."""
        self.touched_at: dict[tuple[Folder, str], float] = {}
        """When the user has last written or deleted the file at a path."""

    def keepers(self, group_id: str) -> set[Folder]:
        return self.targets[group_id] - self.released[group_id]

    def take(self, folder: Folder, path: str) -> File:
        self.touched_at[folder, path] = time.time()
        return super().take(folder, path)

    def _on_moved(self, source: str, target: Path) -> None:
        if (place := self._place_of(target)) is None:
            return
        if place[1].startswith(SUPERSEDED):
            self._on_moved_aside(*place, Path(source))
            return
        (folder, path), group_id, content = place, TASK_ID.findall(source)[-1], target.read_bytes()
        self._note(f"publishes {folder.name}/{path} of {group_id}: {content[:8]!r}")
        self.on_event()
        if not self.origin.commit_of(usual_path(path), content):
            self._fail(f"wrong bytes were published: {folder.name}/{path} of {group_id}")
        if old := folder.files.get(path):
            is_of_other_keeper = old.task not in (group_id, *self.removed) and folder in self.keepers(old.task)
            if not old.task:
                self._fail(f"a file of the user was overwritten: {folder.name}/{path}")
            elif is_of_other_keeper and old.content != content:
                self._fail(f"a file of another group was overwritten: {folder.name}/{path} of {old.task}")
            elif old.content != content and self._needs_request(folder, path, old.task, group_id):
                self._fail(f"a file was replaced without a request: {folder.name}/{path} of {old.task}")
        # A displaced file takes the place of the group's visible one, too: other nodes get it, and `--replace` shows it.
        visible = folder.files.get(usual_path(path))
        replaced = visible if visible and visible.task == group_id else old
        if replaced and self.origin.is_older(usual_path(path), content, replaced.content):
            self._fail(f"older content has replaced newer: {folder.name}/{path} of {group_id}")
        folder.files[path] = File(content, group_id, time.time())
        if (left := self._place_of(Path(source))) and not os.path.lexists(source):
            del folder.files[left[1]]
        self.arrivals[folder.name, group_id, content] += 1

    def _needs_request(self, folder: Folder, path: str, writer: str, group_id: str) -> bool:
        """Return whether the file is part of a finished copy that stays, and nobody has asked to replace any."""
        is_finished = folder in self.former_keepers[writer] and folder in self.listed_keepers[group_id]
        is_wanted = path == usual_path(path) and not self.wishes[writer].is_deleted
        return is_finished and is_wanted and not self.may_replace[group_id]

    def _on_moved_aside(self, folder: Folder, path: str, source: Path) -> None:
        """A file that has left the model's folder is the user's from now on."""
        name = str(source.relative_to(folder.root))
        content = folder.files[name].content
        self._note(f"moves {folder.name}/{name} aside")
        if path in folder.files or not self.origin.commit_of(name, content):
            self._fail(f"a file of the user was moved or overwritten: {folder.name}/{name}")
        folder.files[path] = File(content)
        if os.path.lexists(source):  # The node has made a link, and will unlink the old name.
            self._leaving.add((folder, name, content))
        else:
            del folder.files[name]

    def _on_deleted(self, path: Path) -> None:
        if (place := self._place_of(path)) is None:
            return
        folder, name = place
        file = folder.files.pop(name)
        self._note(f"deletes {folder.name}/{name} of {file.task}")
        if (folder, name, file.content) in self._leaving:
            self._leaving.remove((folder, name, file.content))
        elif not file.task:
            self._fail(f"a file of the user was deleted: {folder.name}/{name}")
        elif self.wishes[file.task].is_deleted or self._is_inherited(folder, file):
            return
        elif name != usual_path(name) and (file.task in self.removed or self._vouches_for(folder, usual_path(name))):
            return  # A displaced file goes with its group, and when it has got its name.
        elif folder in self.keepers(file.task):
            self._fail(f"a keeper has lost a file: {folder.name}/{name} of {file.task}")
        elif usual_path(name) in self.unlisted[file.task] and folder not in self.former_keepers[file.task]:
            return  # The file was only on its way to a keeper, and no keeper wants it any more.
        elif not any(self._vouches_for(other, usual_path(name)) for other in self.folders if other is not folder):
            self._fail(f"the last copy was deleted: {folder.name}/{name} of {file.task}")

    def _is_inherited(self, folder: Folder, file: File) -> bool:
        """Return whether the file's group is gone, and an heir may have given it up: by its deletion, or by leaving."""
        heirs = self.visitors[folder] - {file.task}
        has_left = (self.wishes[heir].is_deleted or folder not in self.keepers(heir) for heir in heirs)
        return file.task in self.removed and any(has_left)

    def _vouches_for(self, folder: Folder, path: str) -> bool:
        """Return whether the folder has a version of the file, or may have had one when a proof was made."""
        versions = (
            file for name, file in folder.files.items() if usual_path(name) == path or name.startswith(SUPERSEDED)
        )
        if any(self.origin.commit_of(path, file.content) for file in versions):
            return True
        taken_at = self.touched_at.get((folder, path), 0)
        proofs = (at for where, _, at, _ in self._proofs if where is folder)
        return time.time() <= taken_at + CHECK_S and any(taken_at - CHECK_S <= at <= taken_at for at in proofs)


def usual_path(path: str) -> str:
    """A file waits in a hidden folder while another one has its name."""
    return re.sub(r"^\.ariacluster-originals/\w+/", "", path)
