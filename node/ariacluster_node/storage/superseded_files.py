"""Move the files of a model's earlier commit out of its folder. Blocking.

They are not deleted, because a publisher may withdraw a model, and because some are the user's.
"""

import functools
import itertools
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

from msgspec.structs import replace

from ariacluster.domain.file_names import numbered
from ariacluster.domain.name_conflicts import superseded_folder
from ariacluster.host.files import lstat, move_new, sync_path
from ariacluster_node.storage.manifests import MAX_RETIRED_FILES, Manifest, Manifests, Owner, retired_id
from ariacluster_node.storage.publisher import Publisher, checked, is_used_by_others
from ariacluster_node.storage.safe_paths import fingerprint_of, missing_folders, remove_empty, rename_or_copy


class SupersededFiles:
    """Finds and moves such files below the download folder `root`. The methods raise `OSError` and `Unavailable`.

    `head` is the head of the model's manifest, and paths are relative to `root`. A file counts as unchanged if it has the
    fingerprint of its last check; see `StoredFiles.check_in_the_way`.
    """

    def __init__(self, root: Path, manifests: Manifests, publisher: Publisher) -> None:
        self._root = root
        self._manifests = manifests
        self._publisher = publisher

    def unchanged_at(self, head: Manifest, path: str) -> Owner | None:
        """Return the row of the file at `path`, if it is unchanged and this model or a removed download of it has it.

        If another download in the list has the file, too, the row is that download's.
        """
        with self._manifests.current():
            owners = self._manifests.owners_of(path)
            try:
                fingerprint = fingerprint_of(lstat(self._root / checked(path)))
            except FileNotFoundError, NotADirectoryError:
                return None
        related = (owner for owner in owners if owner.belongs_to(head) or owner.is_left_to(head))
        # After an interrupted replacement, the path still has the older version that the row `replaces`.
        matching = (owner for owner in related if fingerprint in (owner.file.fingerprint, owner.file.replaces))
        unchanged = next(matching, None)
        if unchanged is None:
            return None
        return next((owner for owner in owners if is_used_by_others(head, [owner])), unchanged)

    def move_aside(self, head: Manifest, paths: Iterable[str]) -> None:
        """Move the files at these paths to the model's `superseded_folder`, if they are unchanged and the model may do so.

        A retired manifest records them there, so that they are found by their checksums if the model needs them again.
        A file whose replacement was interrupted is moved, but not recorded.
        """
        moved = []
        for path in paths:
            owner = self.unchanged_at(head, path)
            if owner and may_supersede(head, owner):
                with self._publisher.folders_lock:
                    target = self._move(PurePosixPath(path), depth=len(PurePosixPath(head.dir).parts) + 1)
                if not owner.file.fingerprint:
                    continue  # The row has the checksum of the version that never arrived, so it must not record this file.
                new_path, fingerprint = target.relative_to(self._root).as_posix(), fingerprint_of(lstat(target))
                claim = self._manifests.next_stamp()
                moved.append(replace(owner.file, path=new_path, fingerprint=fingerprint, claim=claim))
        if moved:
            # The id differs from the model's, because the files are the user's now, and stay when the model is deleted.
            manifest_id = retired_id(f"superseded-{moved[0].claim}")
            self._manifests.save([Manifest(id=manifest_id, task="", files=tuple(moved[:MAX_RETIRED_FILES]))])

    def _move(self, path: PurePosixPath, depth: int) -> Path:
        """Move one file, whose first `depth` parts are the model's folder, and return its new path.

        It gets a number if its name is taken there.
        """
        missing_folders(self._root, str(path.parent))  # This rejects a symlink that leads out of the download folder.
        folder = "/".join((superseded_folder("/".join(path.parts[:depth])), *path.parts[depth:-1]))
        changed: set[Path] = set()
        self._publisher.prepare(changed, checked(folder), is_for_group=False)
        for number in itertools.count():
            target = self._root / folder / (numbered(path.name, number) if number else path.name)
            rename = functools.partial(move_new, target=target, reserved=False)
            if rename_or_copy(self._root / path, target, rename):
                break
        left = path.parent
        while len(left.parts) > depth and remove_empty(self._root, left):
            left = left.parent
        for touched in (*changed, self._root / left):
            sync_path(touched)
        return target


def may_supersede(head: Manifest, owner: Owner) -> bool:
    """Return whether the model may take the place of a file that `SupersededFiles.unchanged_at` has found."""
    if is_used_by_others(head, [owner]):
        return False
    if owner.file.is_borrowed and not head.naming.may_move_users_files:
        return False
    return owner.belongs_to(head) or owner.predates_request_of(head)
