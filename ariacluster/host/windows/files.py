"""The file operations of Windows. `posix/files.py` and `linux/files.py` say what each one promises."""

import _winapi
import errno
import msvcrt
import os
import stat
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from ariacluster.host.windows import file_handles as handles

assert sys.platform == "win32"


IN_USE_WAIT_S = 2.0
"""Seconds for which a file that is in use is tried again. A virus scanner or the search index needs less for most files."""

_RETRY_DELAY_S = 0.02

_NAME_SURROGATE = 0x2000_0000
"""The bit in the tag of a reparse point that leads to another path. The files of OneDrive, for example, don't have it."""

_ACCESS = {os.O_RDONLY: handles.READ, os.O_WRONLY: handles.WRITE, os.O_RDWR: handles.READ | handles.WRITE}

handles.allow_long_paths()


# -- open and read ---------------------------------------------------------------------------------------------------


def open_file(path: Path | str, flags: int, mode: int = 0o666) -> int:
    """Open a file so that it can still be moved and deleted. `mode` is ignored; see `private_folder`."""
    how = handles.OPEN_EXISTING
    if flags & os.O_CREAT:
        how = handles.CREATE_NEW if flags & os.O_EXCL else handles.OPEN_ALWAYS
    access = _ACCESS[flags & (os.O_WRONLY | os.O_RDWR)] | handles.READ_ATTRIBUTES  # `fstat` needs the attributes.
    create = partial(handles.create, path, access, how=how)
    handle = _when_free(create) if access & handles.WRITE else create()
    try:
        if flags & os.O_TRUNC:
            handles.set_size(handle, 0)
        return msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)
    except OSError:
        _winapi.CloseHandle(handle)
        raise


def open_no_link(path: Path | str, flags: int) -> int:
    """Open a file unless it is a link."""
    if is_link(Path(path)):
        raise _error(errno.ELOOP, path)
    return open_file(path, flags)


class OpenFolder:
    """A folder that is held open, so that neither it nor a folder above it can be renamed and replaced with a link."""

    def __init__(self, root: Path, parts: Iterable[str]) -> None:
        self._path = root
        self._handle = _hold(root)
        for part in parts:
            above = self._handle
            try:
                self._path /= part
                self._handle = _hold(self._path)
            finally:
                _winapi.CloseHandle(above)
            if is_link(self._path) or not self._path.is_dir():
                self.close()
                raise _error(errno.ENOTDIR, self._path)

    def open(self, name: str) -> int:
        """Open a regular file for reading."""
        if not stat.S_ISREG(os.lstat(self._path / name).st_mode):
            raise _error(errno.ENXIO, self._path / name)
        return open_file(self._path / name, os.O_RDONLY)

    def lstat(self, name: str) -> os.stat_result:
        """Return the status of a file."""
        return lstat(self._path / name)

    def delete(self, name: str) -> None:
        """Delete a file."""
        delete(self._path / name)

    def remove_folder(self, name: str) -> None:
        """Remove an empty folder."""
        if is_link(self._path / name):  # `rmdir` would remove the link, whatever its folder contains.
            raise _error(errno.ENOTDIR, self._path / name)
        os.rmdir(self._path / name)

    def close(self) -> None:
        """Close the folder."""
        _winapi.CloseHandle(self._handle)


def _hold(folder: Path) -> int:
    return handles.create(folder, handles.READ, handles.SHARE_READ | handles.SHARE_WRITE, flags=handles.ITSELF)


def _error(code: int, path: Path | str) -> OSError:
    return OSError(code, os.strerror(code), os.fspath(path))


def read_at(descriptor: int, length: int, offset: int) -> bytes:
    """Return up to `length` bytes from `offset` on."""
    return handles.read(msvcrt.get_osfhandle(descriptor), length, offset)


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Lock a file until it is closed, or return False."""
    return handles.lock_last_byte(msvcrt.get_osfhandle(descriptor), shared)


@contextmanager
def without_writers(descriptor: int) -> Iterator[bool]:
    """Open the file again without sharing it with writers. They fail meanwhile, instead of waiting."""
    handle = handles.reopen(msvcrt.get_osfhandle(descriptor), handles.READ, handles.SHARE_READ | handles.SHARE_DELETE)
    try:
        yield handle is not None
    finally:
        if handle is not None:
            _winapi.CloseHandle(handle)


# -- status ----------------------------------------------------------------------------------------------------------


def lstat(path: Path | str) -> os.stat_result:
    """Return the status of a path, with its change time."""
    status = os.lstat(path)
    with handles.opened(path, handles.READ_ATTRIBUTES) as handle:
        return _with_change_time(status, handle)


def fstat(descriptor: int) -> os.stat_result:
    """Return the status of an open file, with its change time."""
    return _with_change_time(os.fstat(descriptor), msvcrt.get_osfhandle(descriptor))


def _with_change_time(status: os.stat_result, handle: int) -> os.stat_result:
    """Replace `st_ctime_ns`, in which Python reports the creation time. With that time, an edit would go unnoticed."""
    pickled: Any = status.__reduce__()
    numbered, named = pickled[1]
    return os.stat_result(numbered, named | {"st_ctime_ns": handles.change_time_ns(handle) or status.st_mtime_ns})


def is_link(path: Path | os.DirEntry[str]) -> bool:
    """Return whether the path is a symlink or a junction."""
    try:
        return bool(path.stat(follow_symlinks=False).st_reparse_tag & _NAME_SURROGATE)
    except FileNotFoundError, NotADirectoryError:
        return False


def is_read_only(folder: Path) -> bool:
    """Return False. A write to such a disk fails with a clear error."""
    return False


def may_make_symlinks() -> bool:
    """Return False, because that takes an administrator or the developer mode."""
    return False


def may_write_size(size: int) -> bool:
    """Return True, because a process has no such limit."""
    return True


# -- sparse files ----------------------------------------------------------------------------------------------------


def allow_holes(descriptor: int) -> None:
    """Mark a file as sparse. Otherwise a write beyond its end first fills the gap with zeros."""
    handles.set_sparse(msvcrt.get_osfhandle(descriptor))


def truncate(path: Path, size: int) -> None:
    """Set the size of a file. `os.truncate` would extend it by writing zeros."""
    with open(path, "r+b", 0, opener=open_file) as file:
        handles.set_size(msvcrt.get_osfhandle(file.fileno()), size)


def stored_bytes(path: str) -> int:
    """Return the size of a file without its holes."""
    return handles.stored_size(path)


def data_ranges(descriptor: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the whole file, because aria2 leaves no holes on Windows."""
    if size:
        yield 0, size


# -- move, delete and sync -------------------------------------------------------------------------------------------


def replace(source: Path | str, target: Path | str) -> None:
    """Rename a file or folder, and replace a file at `target`."""
    if os.path.isdir(target):  # Windows would only say that access is denied.
        raise _error(errno.EISDIR, target)
    _when_free(partial(_change, os.replace, source, target))


def delete(path: Path | str) -> None:
    """Delete a file or a link."""
    _when_free(partial(_change, os.unlink, path))


def move_new(source: Path, target: Path, *, reserved: bool) -> bool:
    """Move `source` to `target`, unless that was done already. A rename never replaces, so no placeholder is needed."""
    try:
        _when_free(partial(_change, os.rename, source, target))
    except FileExistsError:
        return False
    except FileNotFoundError:
        if os.path.lexists(source):
            raise
    return True


def _when_free[T](step: Callable[[], T]) -> T:
    """Call `step`, and repeat that for a moment while its file is in use."""
    deadline = time.monotonic() + IN_USE_WAIT_S
    while True:
        try:
            return step()
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() >= deadline:
                raise
        time.sleep(_RETRY_DELAY_S)


def _change(change: Callable[..., None], *paths: Path | str) -> None:
    """Call `change` to move or delete the `paths`, and tell a file that is in use from one that this user must not touch."""
    try:
        change(*paths)
    except PermissionError as error:
        # Each check raises the precise error, if it fails.
        for path in paths:
            _check_access(path, handles.DELETE)
        for target in paths[1:]:
            _check_access(Path(target).parent, handles.ADD_FILE)
        # Access is also denied to a read-only file, a running program, an open target and a folder with an open file.
        existing = paths[-1] if os.path.lexists(paths[-1]) else paths[0]
        with suppress(FileNotFoundError):
            if not os.lstat(existing).st_mode & stat.S_IWRITE:
                os.chmod(existing, stat.S_IWRITE)
        raise handles.in_use(existing) from error


def _check_access(path: Path | str, access: int) -> None:
    with suppress(FileNotFoundError):
        _winapi.CloseHandle(handles.create(path, access, flags=handles.ITSELF))


def sync(descriptor: int) -> None:
    """Make a file durable that is open for writing."""
    handles.flush(msvcrt.get_osfhandle(descriptor))


sync_data = sync


def sync_path(path: Path | str) -> None:
    """Sync a file or folder. That needs the right to write to it."""
    if os.path.isdir(path):
        # Only some file systems can sync a folder.
        with suppress(OSError), handles.opened(path, handles.WRITE) as handle:
            handles.flush(handle)
        return
    descriptor = open_file(path, os.O_WRONLY)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


# -- permissions and marks -------------------------------------------------------------------------------------------


def inherited_permissions(destination: Path, root: Path) -> Callable[[Path], None] | None:
    """Return None. A renamed file keeps the permissions that it has inherited from `root`."""
    return None


def mark_as_downloaded(path: Path | str) -> None:
    """Record that the file is from the internet (zone 3), so that SmartScreen and Office check it."""
    with suppress(OSError), handles.opened(path, handles.READ_ATTRIBUTES) as handle:
        if not handles.has_streams(handle):
            return
        before = os.lstat(path)
        try:
            with open(f"{path}:Zone.Identifier", "xb", opener=open_file) as stream:
                stream.write(b"[ZoneTransfer]\r\nZoneId=3\r\n")
        finally:
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
