"""The file operations of Linux and macOS."""

import ctypes
import errno
import fcntl
import os
import resource
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from ariacluster.domain.file_names import STAGING

assert sys.platform != "win32"

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_FILE = os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW
"""The flags for opening a file that may be something else. Without `O_NONBLOCK`, a named pipe would wait for its writer."""

_NO_LINKS = {errno.EPERM, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK, errno.EACCES}
"""Errors of file systems without hard links (FAT, some network shares)."""

_AT_FDCWD, _RENAME_NOREPLACE = -100, 1
"""Constants of Linux that Python lacks."""

_ACL, _DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"

_STAT_BLOCK_BYTES = 512


# -- open and read ---------------------------------------------------------------------------------------------------


def open_file(path: Path | str, flags: int, mode: int = 0o666) -> int:
    """Open a file like `os.open`: always binary, and not inherited by children. This can be the `opener` of `open`."""
    return os.open(path, flags, mode)


def open_no_link(path: Path | str, flags: int) -> int:
    """Open a file like `open_file`, but fail with ELOOP if it is a symlink."""
    return os.open(path, flags | os.O_NOFOLLOW, 0o666)


class OpenFolder:
    """The folder `parts` below `root`, reached without following a symlink. Call `close` in the end.

    Nobody can redirect its methods by replacing a folder with a symlink. A symlink on the way fails with ELOOP or ENOTDIR.
    """

    def __init__(self, root: Path, parts: Iterable[str]) -> None:
        self._descriptor = os.open(root, _FOLDER)
        for part in parts:
            above = self._descriptor
            try:
                self._descriptor = os.open(part, _FOLDER, dir_fd=above)
            finally:
                os.close(above)

    def open(self, name: str) -> int:
        """Open a file for reading. A symlink fails with ELOOP. Anything else that is no regular file may fail with ENXIO."""
        return os.open(name, _FILE, dir_fd=self._descriptor)

    def lstat(self, name: str) -> os.stat_result:
        """Return the status of a file, like the function `lstat`."""
        return os.stat(name, dir_fd=self._descriptor, follow_symlinks=False)

    def delete(self, name: str) -> None:
        """Delete a file."""
        os.unlink(name, dir_fd=self._descriptor)

    def remove_folder(self, name: str) -> None:
        """Remove an empty folder."""
        os.rmdir(name, dir_fd=self._descriptor)

    def close(self) -> None:
        """Close the folder."""
        os.close(self._descriptor)


def read_at(descriptor: int, length: int, offset: int) -> bytes:
    """Return up to `length` bytes from `offset` on. Several threads may read at once. The file's position may change."""
    return os.pread(descriptor, length, offset)


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Lock a file until it is closed, or return False if it is locked already. Everybody can still read and write it.

    A `shared` lock excludes only those that are not shared, and needs no right to write.
    """
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


# -- status ----------------------------------------------------------------------------------------------------------


def lstat(path: Path | str) -> os.stat_result:
    """Return a status like `os.lstat`, in which `st_ctime_ns` is the time of the last change on every system."""
    return os.lstat(path)


def fstat(descriptor: int) -> os.stat_result:
    """Return the status of an open file, like `lstat`."""
    return os.fstat(descriptor)


def is_link(path: Path | os.DirEntry[str]) -> bool:
    """Return whether the path is a symlink, or anything else that leads to another path."""
    return path.is_symlink()


def is_read_only(folder: Path) -> bool:
    """Return whether the folder's disk is known to be mounted read-only."""
    try:
        return bool(os.statvfs(folder).f_flag & os.ST_RDONLY)
    except OSError:
        return False


def may_make_symlinks() -> bool:
    """Return whether every user of this system may make symlinks."""
    return True


def may_write_size(size: int) -> bool:
    """Return whether the limits of this process allow a file with `size` bytes."""
    return not 0 <= resource.getrlimit(resource.RLIMIT_FSIZE)[0] < size


# -- sparse files ----------------------------------------------------------------------------------------------------


def allow_holes(descriptor: int) -> None:
    """Let the unwritten parts of a file take no space, if its disk can do that. POSIX needs no preparation."""


def truncate(path: Path, size: int) -> None:
    """Cut a file off, or extend it without writing."""
    os.truncate(path, size)


def stored_bytes(path: str) -> int:
    """Return the space that a file takes on its disk."""
    return os.lstat(path).st_blocks * _STAT_BLOCK_BYTES


def data_ranges(descriptor: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield offset and length of the ranges that contain data; the whole file if the file system does not report holes."""
    at = 0
    while at < size:
        try:
            start = os.lseek(descriptor, at, os.SEEK_DATA)
            end = min(size, os.lseek(descriptor, start, os.SEEK_HOLE))
        except OSError as error:
            if error.errno == errno.ENXIO:  # The rest of the file is a hole.
                return
            if error.errno not in (errno.EINVAL, errno.ENOTTY, errno.ENOTSUP):
                raise
            start, end = at, size
        if start >= size:
            return
        yield start, end - start
        at = end


# -- move, delete and sync -------------------------------------------------------------------------------------------


def replace(source: Path | str, target: Path | str) -> None:
    """Rename a file or folder atomically, and replace a file at `target`."""
    os.replace(source, target)


def delete(path: Path | str) -> None:
    """Delete a file or a symlink, even if it is read-only."""
    os.unlink(path)


def move_new(source: Path, target: Path, *, reserved: bool) -> bool:
    """Move `source` to `target`, unless that was done already. Return False if the name is taken.

    Other nodes may publish into the same folder, so the name is claimed atomically. Where `rename_new` can't do that, it
    takes two steps: a hard link, or an empty placeholder that is then replaced. `reserved` says that an existing
    placeholder may be from an earlier try.
    """
    with suppress(OSError):  # The steps below tell a name that is taken from a disk that fails.
        rename_new(source, target)
        return True
    is_folder = source.is_dir()
    try:
        if not is_folder:
            os.link(source, target, follow_symlinks=False)
            source.unlink()
            return True
    except OSError as error:
        if not os.path.lexists(source):
            return True
        if error.errno not in _NO_LINKS | {errno.EEXIST}:
            raise
    with suppress(FileNotFoundError, NotADirectoryError):
        # An earlier try may have made the link, and crashed before the unlink.
        if os.path.samestat(source.lstat(), target.lstat()):
            source.unlink()
            return True
    try:
        target.mkdir() if is_folder else target.touch(exist_ok=False)
    except FileExistsError:
        if not (reserved and _is_placeholder(source, target)) or (not is_folder and _can_link(source)):
            return False
    try:
        os.replace(source, target)
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST, errno.ENOTDIR):  # The target is no longer an empty folder.
            return False
        with suppress(OSError):
            if _is_placeholder(source, target):
                target.rmdir() if is_folder else target.unlink()
        raise
    return True


def rename_new(source: Path, target: Path) -> None:
    """Rename a file or folder in one step, and fail with EEXIST if the name is taken.

    Only Linux offers this call, and some of its file systems, such as NFS, answer EINVAL. See renameat2(2).
    """
    renameat2 = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
    if renameat2 is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    if renameat2(_AT_FDCWD, os.fsencode(source), _AT_FDCWD, os.fsencode(target), _RENAME_NOREPLACE) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), os.fspath(source))


def _can_link(source: Path) -> bool:
    """Return whether the disk of `source` supports hard links.

    If so, no placeholders are used there, and an empty file at the target is somebody else's file.
    """
    # No download's name may begin with `STAGING`.
    link = source.with_name(f"{STAGING}-link")
    try:
        link.unlink(missing_ok=True)
        os.link(source, link, follow_symlinks=False)
    except OSError as error:
        return error.errno not in _NO_LINKS
    link.unlink()
    return True


def _is_placeholder(source: Path, target: Path) -> bool:
    """Return whether `target` is an empty file or folder like the one with which `move_new` claims a name."""
    if target.is_symlink() or source.is_dir() != target.is_dir():
        return False
    if target.is_dir():
        return not any(target.iterdir())
    return target.is_file() and target.stat().st_size == 0


def sync_path(path: Path | str) -> None:
    """Sync a file or folder. On macOS, a file is durable only after the next `sync` or synced folder on its disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        # Some network shares can't fsync a folder; their server is responsible for it.
        if error.errno not in (errno.EINVAL, errno.ENOTSUP) or not stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise
    finally:
        os.close(descriptor)


# -- permissions -----------------------------------------------------------------------------------------------------


def private_folder(path: Path) -> None:
    """Create a folder if it is missing, in which other users can't read the files that get the mode 0600.

    An existing folder keeps its mode. Use this instead of the mode 0700: on Windows, a folder that an administrator's terminal
    has created with that mode is closed to the same user everywhere else (CPython issue 157876).
    """
    path.mkdir(mode=0o700, parents=True, exist_ok=True)


def inherited_permissions(destination: Path, root: Path) -> Callable[[Path], None] | None:
    """Return a function that gives a file or tree the group and the ACL that new files in `destination` inherit.

    Renamed files don't inherit them. The result is None if files that were created in `root` have the right ones already.
    """
    status, acl = destination.stat(), b""
    setgid = status.st_mode & stat.S_ISGID
    if sys.platform == "linux":
        with suppress(OSError):
            acl = os.getxattr(destination, _DEFAULT_ACL)
    is_special = setgid or acl or root.stat().st_mode & stat.S_ISGID
    if not is_special:
        return None
    return partial(_set_permissions, status.st_gid if setgid else os.getegid(), setgid, acl)


def _set_permissions(group: int, setgid: int, acl: bytes, source: Path) -> None:
    """Set the permissions of a file or tree, as far as this user is allowed to. `setgid` is that mode bit for folders, or 0."""
    paths = (source, *source.rglob("*")) if source.is_dir() else (source,)
    for path in paths:
        with suppress(OSError):
            os.chown(path, -1, group)
        with suppress(OSError):
            if sys.platform == "linux" and acl:
                attributes = (_ACL, _DEFAULT_ACL) if path.is_dir() else (_ACL,)
                for name in attributes:
                    os.setxattr(path, name, acl)
            mode = path.stat().st_mode
            path.chmod(mode & 0o777 | setgid if stat.S_ISDIR(mode) else mode & 0o666)
