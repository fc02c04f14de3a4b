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
from ariacluster_node.storage.safe_paths import FAT_TIME_STEP_NS, list_tree, missing_folders, remove, sync_path

_CHUNK_BYTES = 8 << 20
"""Bytes copied between checks for cancellation."""


class CrossDeviceCopy:
    """The copy of one task's files. `location_file`: file that records its location. `name`: name of the hidden folder."""

    def __init__(self, root: Path, location_file: Path, name: str) -> None:
        self._root = root
        self._location_file = location_file
        self._name = name
        self._lock = threading.Lock()
        self.ended = False

    def prepare(self, data: Path, dir: str) -> None:
        """Copy all of `data`, if `dir` is on another file system."""
        ancestor = self._nearest_ancestor(dir)
        if self._is_other_file_system(ancestor):
            with self._lock:
                self._copy(data, self._hidden_folder(ancestor))

    def copy_of(self, source: Path, dir: str, *, create: bool) -> Path:
        """Return the copy of `source`. With `create`, create it if it is missing."""
        folder = self._hidden_folder(self._nearest_ancestor(dir))
        if not is_same_tree(source, folder / source.name):
            if not create:
                raise OSError(errno.EXDEV, os.strerror(errno.EXDEV), str(source))
            with self._lock:
                self._copy(source, folder / source.name)
        return folder / source.name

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
            folder = self._root / self._location_file.read_text(encoding="utf-8")
        except FileNotFoundError:
            return
        if folder.name == self._name:
            remove(folder)
        self._location_file.unlink(missing_ok=True)

    def _nearest_ancestor(self, dir: str) -> Path:
        """Return the nearest existing ancestor of `dir`, which determines the file system."""
        missing = missing_folders(self._root, dir)
        return (self._root / missing[0]).parent if missing else self._root / dir

    def _is_other_file_system(self, ancestor: Path) -> bool:
        """Test with a rename: subvolumes and bind mounts can have the same device and still reject it."""
        probe = self._location_file.with_name("probe")
        remove(probe)
        os.close(os.open(probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC))
        target = ancestor / f"{self._name}.probe"
        try:
            os.rename(probe, target)
        except OSError as error:
            remove(probe)
            if error.errno == errno.EXDEV:
                return True
            raise
        target.unlink()
        return False

    def _hidden_folder(self, ancestor: Path) -> Path:
        if self._location_file.exists():
            known = self._root / self._location_file.read_text(encoding="utf-8")
            if known.name == self._name and known.is_dir() and not known.is_symlink():
                return known
        folder = ancestor / self._name
        self._location_file.write_text(str(folder.relative_to(self._root)), encoding="utf-8")
        folder.mkdir(exist_ok=True)
        return folder

    def _copy(self, source: Path, target: Path) -> None:
        entries = [Path(entry.path) for entry in list_tree(source)] if source.is_dir() else []
        pairs = [(source, target), *((path, target / path.relative_to(source)) for path in entries)]
        files = [
            (original, copy) for original, copy in pairs if not original.is_dir() and not is_same_tree(original, copy)
        ]
        needed, disk = sum(original.lstat().st_size for original, _ in files), os.statvfs(target.parent)
        if needed > disk.f_bavail * disk.f_frsize:
            raise Unavailable("storage.no_room", folder=target.parent.parent, n=needed)
        for original, copy in pairs:
            if original.is_dir():
                copy.mkdir(exist_ok=True)
        for original, copy in files:
            self._copy_file(original, copy)
        for original, copy in reversed(pairs):
            if original.is_dir():
                sync_path(copy)
        sync_path(target.parent)

    def _copy_file(self, source: Path, target: Path) -> None:
        remove(target)
        source_fd = os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            target_fd = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o666)
            try:
                while part := os.read(source_fd, _CHUNK_BYTES):
                    if self.ended:
                        raise Unavailable("storage.canceled")
                    left = memoryview(part)
                    while left:
                        left = left[os.write(target_fd, left) :]
                os.fsync(target_fd)
                status = os.fstat(source_fd)
                os.utime(target_fd, ns=(status.st_atime_ns, status.st_mtime_ns))
            finally:
                os.close(target_fd)
        finally:
            os.close(source_fd)


def is_same_tree(one: Path, other: Path) -> bool:
    """Return whether types, names, sizes and modification times match."""
    try:
        return _signature(one) == _signature(other)
    except (OSError, Unavailable):
        return False


def _signature(path: Path) -> list[tuple[str, int, int]]:
    """Return name, size and modification time of each file. The times are rounded, because the copy may be on FAT."""
    status = path.lstat()
    if stat.S_ISDIR(status.st_mode):
        files = [entry for entry in list_tree(path) if not entry.is_dir(follow_symlinks=False)]
        stats = [(os.path.relpath(entry.path, path), entry.stat(follow_symlinks=False)) for entry in files]
        return [("/", 0, 0), *((name, one.st_size, one.st_mtime_ns // FAT_TIME_STEP_NS) for name, one in stats)]
    return [("", status.st_size, status.st_mtime_ns // FAT_TIME_STEP_NS)]
