"""The download folders, the user who changes them, and the judge of every file that a node publishes or deletes there.

The judge sees system calls and requests. It knows nothing of what the nodes believe.
"""

import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ariacluster.domain.file_names import STAGING
from ariacluster.domain.task_spec import Copies
from ariacluster_node.system.concurrency import WakeEvent
from tests.support.disk_calls import MOVES, wrap_call

from .loop import PROCESS

BLOCK_BYTES = 64

ARRIVAL_S, CHECK_S = 10, 60
"""Seconds for which an arrival and a check prove a copy, whatever the user does to it."""

USB = "usb"
"""The place of a second disk in each folder."""

TASK_ID = re.compile(r"/([0-9a-f]{16})(?=/)")


@dataclass
class Wish:
    """What the user has asked of one task. `files`: their contents by name. `copies`: every value so far. `moved_to`:
    the nodes that its moves have named. `requests`: how often
    the files may arrive in a folder again, by its name or `*`."""

    files: dict[str, bytes]
    copies: list[Copies | None]
    is_deleted: bool = False
    moved_to: set[str] = field(default_factory=set)
    removed_from: set[Folder] = field(default_factory=set)
    requests: Counter[str] = field(default_factory=Counter)
    downloads: Counter[bytes] = field(default_factory=Counter)
    unheard_losses: int = 0
    """The files that the user has taken from a node that may have been unable to report their repair."""
    unheard_repairs: int = 0
    """Those of `unheard_losses` that had arrived in their folder for a second time."""

    @property
    def fewest_copies(self) -> int:
        return min((one or 1 for one in self.copies if not isinstance(one, str)), default=1)

    def most_arrivals(self, folder: Folder) -> int:
        """A job is done once. `copies` repairs until a file is lost twice, and may start again after each request."""
        downloads = max(self.downloads.values())
        if any(self.copies):
            return (1 + len(self.files)) * (downloads + self.requests.total()) + self.unheard_losses
        return downloads + self.requests[folder.name] + self.requests["*"] + self.unheard_repairs


@dataclass
class File:
    """A file that the user sees. `task`: empty if it is the user's. `may_stay`: the user has moved it away and back,
    so its node may have given it up meanwhile."""

    content: bytes
    task: str = ""
    arrived_at: float = 0.0
    may_stay: bool = False


class Folder:
    """A download folder with the files that it must have. `away`: the disk that is not mounted, by its place."""

    def __init__(self, root: Path) -> None:
        self.root, self.name = root, root.name
        self.files: dict[str, File] = {}
        self.last_owners: dict[str, str] = {}
        """The task that has last published a file at each path, even if that file is gone."""
        self.away: str | None = None
        (root / USB).mkdir(parents=True)

    def unmount(self, place: str) -> None:
        self.away = place
        (self.root / place).rename(self.root.with_suffix(".away"))
        (self.root / place).mkdir()

    def mount(self) -> list[str]:
        """Return what was written to the mount point."""
        if self.away is None:
            return []
        if not (written := os.listdir(self.root / self.away)):
            self.root.with_suffix(".away").rename(self.root / self.away)
            self.away = None
        return written

    def has_all(self, task_id: str, wish: Wish) -> bool:
        return {file.content for file in self.files.values() if file.task == task_id} >= set(wish.files.values())

    def on_disk(self) -> dict[str, bytes]:
        return {str(path.relative_to(self.root)): path.read_bytes() for path in _visible_files(self.root)}


class Disks:
    """`wishes`: by task id. `note` adds a line to the timeline, and `fail` ends the round."""

    def __init__(self, folders: list[Folder], note: Callable[[str], None], fail: Callable[[str], None]) -> None:
        self.folders = folders
        self.wishes: dict[str, Wish] = {}
        self.arrivals: Counter[tuple[str, str, bytes]] = Counter()
        """By folder, task and content."""
        self.on_event = WakeEvent()
        """Called at the moments after which a step may do the most harm."""
        self._copied: Counter[tuple[str, str, bytes]] = Counter()
        self._half_published: set[str] = set()
        """The staged files that have been linked to their targets, and have yet to be unlinked."""
        self._proofs: list[tuple[Folder, str, float, float]] = []
        self._taken: list[tuple[Folder, File, float]] = []
        self._note, self._fail = note, fail

    def watch(self, patch: pytest.MonkeyPatch) -> None:
        """Have every change that a node makes to a disk judged, and let it die before any of them."""

        def watched(name: str, call: Callable[..., Any], *args: Any, **options: Any) -> Any:
            if (process := PROCESS.get()) is None:
                return call(*args, **options)
            process.before_change()
            path = _path_of(args[0], options.get("dir_fd")) if name == "unlink" else None
            result = None if name == "fsync" else call(*args, **options)
            if path:
                self._half_published.discard(str(path))
                self._on_deleted(path)
            elif name in MOVES:
                self._on_moved(os.fspath(args[0]), Path(args[1]))
            return result

        for name in (*MOVES, "unlink", "rmdir", "fsync"):
            wrap_call(patch, name, partial(watched, name))

    def take(self, folder: Folder, path: str) -> File:
        """Note that the user is about to change or remove this file."""
        wait_for_new_ctime(folder.root / path)
        self._taken.append((folder, file := folder.files.pop(path), time.time()))
        return file

    def prove(self, folder: Folder, task_id: str, seconds: float) -> None:
        """Note that a node has vouched for its copy. That counts for these seconds, and only if the files were there."""
        self._proofs.append((folder, task_id, time.time(), seconds))
        self.on_event()

    def had_all(self, folder: Folder, task_id: str, since: float) -> bool:
        """Return whether each file of the task is in the folder, or the user has taken it from there since then."""
        taken = (file for where, file, at in self._taken if where is folder and at >= since)
        wish, files = self.wishes[task_id], (*folder.files.values(), *taken)
        return {file.content for file in files if file.task == task_id} >= set(wish.files.values())

    def is_touched(self, folder: Folder, task_id: str) -> bool:
        return any(where is folder and file.task == task_id for where, file, _ in self._taken)

    def compare(self, folder: Folder) -> None:
        """Fail if the folder was changed in a way that the judge has not seen."""
        expected = {path: file.content for path, file in folder.files.items()}
        if differing := set(folder.on_disk().items()) ^ set(expected.items()):
            self._fail(f"files in {folder.name} have changed: {sorted(differing)}")

    def _place_of(self, path: Path) -> tuple[Folder, str] | None:
        folder = None if STAGING in path.parts else next((f for f in self.folders if f.root in path.parents), None)
        return (folder, str(path.relative_to(folder.root))) if folder else None

    def _on_moved(self, source: str, target: Path) -> None:
        for path in _visible_files(target) if self._place_of(target) else ():
            folder, name = self._place_of(path) or (self.folders[0], "")
            task_id, content = TASK_ID.findall(source)[-1], path.read_bytes()
            wish = self.wishes[task_id]
            self._note(f"publishes {folder.name}/{name} of {task_id}")
            self.on_event()
            old = folder.files.get(name)
            # A file that the user has asked to delete may be replaced before the node gets to delete it.
            if old and (not old.task or not self.wishes[old.task].is_deleted):
                self._fail(f"a file was overwritten: {folder.name}/{name}")
            if content not in wish.files.values():
                self._fail(f"wrong bytes were published: {folder.name}/{name} of {task_id}")
            folder.files[name] = File(content, task_id, time.time())
            is_download = "/copies/" not in source
            folder.last_owners[name] = task_id
            self.arrivals[key := (folder.name, task_id, content)] += 1
            # If the user takes a file away after a crash between its link and its unlink, no node can tell that it was there.
            self._copied[key] += not (is_download or source in self._half_published)
            if os.path.lexists(source):
                self._half_published.add(source)
            wish.downloads[content] += is_download
            if self._copied[key] > wish.most_arrivals(folder):
                self._fail(f"a file has returned: {folder.name}/{name} of {task_id}")

    def _on_deleted(self, path: Path) -> None:
        if (place := self._place_of(path)) is None:
            return
        folder, name = place
        file = folder.files.pop(name)
        self._note(f"deletes {folder.name}/{name} of {file.task}")
        if not file.task:
            self._fail(f"a file of the user was deleted: {folder.name}/{name}")
        elif not self.wishes[file.task].is_deleted:
            wish, left = self.wishes[file.task], self._other_copies(file)
            if not left:
                self._fail(f"the last copy was deleted: {folder.name}/{name} of {file.task}")
            elif left < wish.fewest_copies and wish.downloads[file.content] == 1:
                self._fail(f"too few copies are left: {folder.name}/{name} of {file.task}")

    def _other_copies(self, file: File) -> int:
        def is_proven(folder: Folder, other: File, taken_at: float) -> bool:
            proofs = [
                (at, seconds) for where, task, at, seconds in self._proofs if (where, task) == (folder, file.task)
            ]
            return any(time.time() <= min(at, taken_at) + s for at, s in [(other.arrived_at, ARRIVAL_S), *proofs])

        others = [other for folder in self.folders for other in folder.files.values()]
        others += [other for folder, other, taken_at in self._taken if is_proven(folder, other, taken_at)]
        return sum((other.task, other.content) == (file.task, file.content) for other in others)


def wait_for_new_ctime(path: Path) -> None:
    """The kernel's clock is the real one, and may tick only every few milliseconds."""
    while time.clock_gettime_ns(time.CLOCK_REALTIME) < path.stat().st_ctime_ns + 11_000_000:
        time.sleep(0.001)


def _path_of(name: str, dir_fd: int | None) -> Path:
    return Path(os.readlink(f"/proc/self/fd/{dir_fd}") if dir_fd else "", name)


def _visible_files(path: Path) -> Iterator[Path]:
    if path.is_file():
        yield path
    elif path.name != STAGING:
        for below in sorted(path.iterdir()):
            yield from _visible_files(below)
