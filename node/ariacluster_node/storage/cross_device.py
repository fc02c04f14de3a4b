"""Publish to another file system: a second disk, a bind mount or a subvolume. Blocking.

Files are copied into a hidden folder on the destination, synced, and renamed. The modification time is set last, so a
copy is complete if size and time match. Interrupted copies start again; complete ones are kept.
"""

import errno
import os
import stat
import threading
from pathlib import Path

from ariacluster.domain.errors import Unavailable
from ariacluster_node.storage.safe_paths import list_tree, missing_folders, remove, sync_path

_CHUNK_BYTES = 8 << 20
"""Bytes copied between checks for cancellation."""


class Copy:
    """The copy of one task's files. `note`: file that records its location. `name`: name of the hidden folder."""

    def __init__(self, root: Path, note: Path, name: str) -> None:
        self._root = root
        self._note = note
        self._name = name
        self._lock = threading.Lock()
        self.ended = False

    def prepare(self, data: Path, dir: str) -> None:
        """Copy all of `data`, if `dir` is on another file system."""
        near = self._nearest(dir)
        if self._is_other_file_system(near):
            with self._lock:
                self._copy(data, self._place(near))

    def carry(self, source: Path, dir: str, *, copies: bool) -> Path:
        """Return the copy of `source`. With `copies`, create it if it is missing."""
        place = self._place(self._nearest(dir))
        if not is_same_tree(source, place / source.name):
            if not copies:
                raise OSError(errno.EXDEV, os.strerror(errno.EXDEV), str(source))
            with self._lock:
                self._copy(source, place / source.name)
        return place / source.name

    def stop(self) -> None:
        """Request a stop; the current write may still complete."""
        self.ended = True

    def end(self) -> None:
        """Stop copying and wait for the current write."""
        self.ended = True
        with self._lock:
            pass

    def clear(self) -> None:
        """Remove what was copied and not published."""
        try:
            place = self._root / self._note.read_text(encoding="utf-8")
        except FileNotFoundError:
            return
        if place.name == self._name:
            remove(place)
        self._note.unlink(missing_ok=True)

    def _nearest(self, dir: str) -> Path:
        """Return the nearest existing ancestor of `dir`, which determines the file system."""
        missing = missing_folders(self._root, dir)
        return (self._root / missing[0]).parent if missing else self._root / dir

    def _is_other_file_system(self, near: Path) -> bool:
        """Test with a rename: subvolumes and bind mounts can have the same device and still reject it."""
        probe = self._note.with_name("probe")
        remove(probe)
        os.close(os.open(probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC))
        target = near / f"{self._name}.probe"
        try:
            os.rename(probe, target)
        except OSError as error:
            remove(probe)
            if error.errno == errno.EXDEV:
                return True
            raise
        target.unlink()
        return False

    def _place(self, near: Path) -> Path:
        if self._note.exists():
            known = self._root / self._note.read_text(encoding="utf-8")
            if known.name == self._name and known.is_dir() and not known.is_symlink():
                return known
        place = near / self._name
        self._note.write_text(str(place.relative_to(self._root)), encoding="utf-8")
        place.mkdir(exist_ok=True)
        return place

    def _copy(self, source: Path, target: Path) -> None:
        entries = [Path(entry.path) for entry in list_tree(source)] if source.is_dir() else []
        pairs = [(source, target), *((path, target / path.relative_to(source)) for path in entries)]
        files = [(one, other) for one, other in pairs if not one.is_dir() and not is_same_tree(one, other)]
        needed, room = sum(one.lstat().st_size for one, _ in files), os.statvfs(target.parent)
        if needed > room.f_bavail * room.f_frsize:
            raise Unavailable("storage.no_room", folder=target.parent.parent, n=needed)
        for one, other in pairs:
            if one.is_dir():
                other.mkdir(exist_ok=True)
        for one, other in files:
            self._copy_file(one, other)
        for one, other in reversed(pairs):
            if one.is_dir():
                sync_path(other)
        sync_path(target.parent)

    def _copy_file(self, source: Path, target: Path) -> None:
        remove(target)
        reading = os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            writing = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o666)
            try:
                while part := os.read(reading, _CHUNK_BYTES):
                    if self.ended:
                        raise Unavailable("storage.canceled")
                    left = memoryview(part)
                    while left:
                        left = left[os.write(writing, left) :]
                os.fsync(writing)
                known = os.fstat(reading)
                os.utime(writing, ns=(known.st_atime_ns, known.st_mtime_ns))
            finally:
                os.close(writing)
        finally:
            os.close(reading)


def is_same_tree(one: Path, other: Path) -> bool:
    """Return whether types, names, sizes and modification times match."""
    try:
        return _signature(one) == _signature(other)
    except (OSError, Unavailable):
        return False


def _signature(path: Path) -> list[tuple[str, int, int]]:
    """FAT keeps times in steps of two seconds."""
    status = path.lstat()
    if stat.S_ISDIR(status.st_mode):
        files = [entry for entry in list_tree(path) if not entry.is_dir(follow_symlinks=False)]
        stats = [(os.path.relpath(entry.path, path), entry.stat(follow_symlinks=False)) for entry in files]
        return [("/", 0, 0), *((name, one.st_size, one.st_mtime_ns // 2_000_000_000) for name, one in stats)]
    return [("", status.st_size, status.st_mtime_ns // 2_000_000_000)]
