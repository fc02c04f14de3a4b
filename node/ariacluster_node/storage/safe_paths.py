"""File operations that no path or symlink can lead out of the download folder, and atomic, synced writes."""

import errno
import hashlib
import os
import posixpath
import shutil
import stat
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain, groupby
from pathlib import Path, PurePosixPath

from ariacluster.domain.errors import InvalidInput, NotFound, Unavailable
from ariacluster.domain.file_names import STAGING, is_staging, split_path
from ariacluster.host import files
from ariacluster.host.paths import local_path, stored_path, valid_path

DATA = "data"
"""The name of a task's data folder, in which aria2 writes. It is inside the task's staging folder."""

FAT_TIME_STEP_NS, EXFAT_TIME_STEP_NS = 2_000_000_000, 10_000_000
"""The steps to which FAT and exFAT round modification times. Some drivers round only once the file has left their cache."""

NTFS_TIME_STEP_NS = 100
"""The step to which Windows cuts off a modification time, which a node on Linux may have recorded for a shared folder."""

CTIME_STEP_NS = 16_000_000
"""The longest tick of the clock from which systems take change times. Two changes within one tick may get the same time."""

MAX_GUARD_S = 10.0
"""Seconds for which a `WriteGuard` counts on a lease. Linux ends it after 45 s if a program is waiting."""

MAX_GUARDED_FILES = 64
"""The most files that a `WriteGuard` keeps open."""


def parts_of(dir: str) -> tuple[str, ...]:
    """Return the parts of a task's `dir`, as this system allows them. Raises `Unavailable` if they lead outside."""
    if not dir:
        return ()
    pure = PurePosixPath(dir)
    if pure.is_absolute() or ".." in pure.parts or "\0" in dir:
        raise Unavailable("storage.folder_outside", folder=repr(dir))
    # The name is reserved at any depth, because each disk has its own staging folder.
    if any(map(is_staging, pure.parts)):
        raise Unavailable("storage.folder_reserved", folder=repr(dir))
    return tuple(map(valid_path, pure.parts))


def missing_folders(root: Path, dir: str) -> list[str]:
    """Return the missing folders of `root/dir`, outermost first and relative to `root`.

    Raises `Unavailable` if a symlink leads out of `root`, or a part is not a folder.
    """
    parts = parts_of(dir)
    if not parts:
        return []
    inside = root.resolve()
    reserved = inside / STAGING
    here = root
    missing: list[str] = []
    for part in parts:
        here = here / part
        if missing or not os.path.lexists(here):
            missing.append(stored_path(here, root))
            continue
        real = Path(os.path.realpath(here))
        if not real.is_relative_to(inside) or real.is_relative_to(reserved):
            raise Unavailable("storage.link_outside", path=here)
        if not here.is_dir():
            raise Unavailable("health.not_a_folder", folder=here)
    return missing


def open_parent(root: Path, path: str) -> tuple[files.OpenFolder, str]:
    """Open the folder of the file `path` below `root`, and return it with the name of the file.

    Symlinks to folders inside `root` are followed. Raises `NotFound` if one leads outside or into the staging folder,
    `InvalidInput` if the path itself leads outside, and `OSError`.
    """
    *above, name = split_path(path)
    local_path(root, path)  # This refuses the names that the system doesn't allow.
    inside = root.resolve()
    folder = Path(os.path.realpath(inside.joinpath(*above)))  # `resolve` would raise RuntimeError for a symlink loop.
    if not folder.is_relative_to(inside) or folder.is_relative_to(inside / STAGING):
        raise _not_regular(root, path)
    try:
        # This follows no symlink, because somebody may have put one there since the check.
        return files.OpenFolder(inside, folder.relative_to(inside).parts), name
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise _not_regular(root, path) from None
        error.filename = str(root / path)
        raise


def open_regular(root: Path, path: str) -> int:
    """Open the regular file `path` below `root` for reading, and return its descriptor.

    Raises the errors of `open_parent`, and `NotFound` for a symlink or anything else that is not a regular file.
    """
    folder, name = open_parent(root, path)
    try:
        descriptor = folder.open(name)
    except OSError as error:
        if error.errno in (errno.ELOOP, errno.ENXIO):
            raise _not_regular(root, path) from None
        error.filename = str(root / path)
        raise
    finally:
        folder.close()
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise _not_regular(root, path)
    return descriptor


def read_all(root: Path, paths: Iterable[str], max_bytes: int) -> Iterator[tuple[str, bytes]]:
    """Yield the path and the content of files below `root`, skipping those that are unreadable or have more than `max_bytes`.

    The rules of `open_regular` apply. A folder is opened only once for consecutive files, because that takes longer than
    reading a small file.
    """
    valid = (path for path in paths if valid_path(path) == path)
    for _, siblings in groupby(valid, key=posixpath.dirname):
        with suppress(OSError, NotFound, InvalidInput), ExitStack() as stack:
            first = next(siblings)
            folder, _ = open_parent(root, first)
            stack.callback(folder.close)
            for path in chain([first], siblings):
                with suppress(OSError), open(folder.open(posixpath.basename(path)), "rb", 0) as file:
                    status = os.fstat(file.fileno())
                    if stat.S_ISREG(status.st_mode) and status.st_size <= max_bytes:
                        yield path, file.read(status.st_size)


def is_unchanged(status: os.stat_result, length: int, modified: int) -> bool:
    """Return whether `status` is that of a regular file with this length (bytes) and modification time (ns since the epoch).

    A time that NTFS, FAT or exFAT may have rounded counts as equal.
    """
    is_rounded = status.st_mtime_ns % EXFAT_TIME_STEP_NS == 0 and abs(status.st_mtime_ns - modified) <= FAT_TIME_STEP_NS
    # In a shared folder, either of the two times may come from Windows, which cuts off the last digits.
    is_same_time = status.st_mtime_ns // NTFS_TIME_STEP_NS == modified // NTFS_TIME_STEP_NS
    return stat.S_ISREG(status.st_mode) and status.st_size == length and (is_same_time or is_rounded)


def has_ctime(status: os.stat_result) -> bool:
    """Return whether the disk of a published file records change times (ctime).

    A disk that doesn't reports the modification time instead. On other disks, the two nearly always differ, because the
    rename that publishes a file comes after the last write.
    """
    return status.st_ctime_ns != status.st_mtime_ns


def fingerprint_of(status: os.stat_result) -> str:
    """Return a file's fingerprint: a string of size, times and inode number, which changes with every write.

    It also changes with `chmod`, a new hard link, and on some disks with a remount. `status` must be from `lstat` or `fstat`
    of `host.files`, because those of `os` have no change time on Windows.
    """
    return f"{status.st_size}:{status.st_mtime_ns}:{status.st_ctime_ns}:{status.st_ino}"


@contextmanager
def without_writers(root: Path, path: str) -> Iterator[bool]:
    """Keep other programs from writing to the file `path` below `root` until the block ends.

    Yield False if that is not possible: the file is missing or already open for writing, or its disk can't do that.
    """
    with ExitStack() as stack:
        is_protected = False
        with suppress(OSError, NotFound, InvalidInput):
            descriptor = open_regular(root, path)
            stack.callback(os.close, descriptor)
            is_protected = stack.enter_context(files.without_writers(descriptor))
        yield is_protected


def wait_for_new_ctime(ctime_ns: int) -> None:
    """Sleep until the next change of a file with this change time gives it another one."""
    # The limit is for network shares, whose clocks may differ.
    time.sleep(max(0, min(CTIME_STEP_NS, ctime_ns + CTIME_STEP_NS - time.time_ns())) / 1e9)


class WriteGuard:
    """Keeps other programs from writing to files that are being published, until an edit is sure to change their fingerprints.

    A rename changes a file's ctime. So a fingerprint that is taken afterwards would hide an edit that came in between, and has
    kept size and modification time. Call `close` in the end.
    """

    def __init__(self) -> None:
        self._leases = ExitStack()
        self._count = 0
        self._last_ctime_ns = 0
        self._held_since: float | None = None
        """When the latest file got its lease, in monotonic seconds; None if it has none."""

    def hold(self, path: Path | str) -> None:
        """Keep writers away from a staged file, if its disk can do that. Call this right before the rename."""
        if self._count >= MAX_GUARDED_FILES:
            self.close()
        self._held_since = None
        with suppress(OSError):
            descriptor = files.open_no_link(Path(path), os.O_RDONLY)
            self._leases.callback(os.close, descriptor)
            self._count += 1
            if self._leases.enter_context(files.without_writers(descriptor)):
                self._held_since = time.monotonic()

    def fingerprint(self, status: os.stat_result) -> str:
        """Return the fingerprint of the latest file after its rename; empty if it may have been edited, and must be read."""
        held_since, self._held_since = self._held_since, None
        if held_since is None or time.monotonic() - held_since > MAX_GUARD_S:
            return ""
        self._last_ctime_ns = status.st_ctime_ns
        return fingerprint_of(status)

    def close(self) -> None:
        """Let other programs write to the files."""
        if self._count:
            wait_for_new_ctime(self._last_ctime_ns)
        self._leases.close()
        self._count = 0


def remove_empty(root: Path, path: PurePosixPath) -> bool:
    """Remove a folder, if it is empty. Return whether it is gone."""
    try:
        above, name = open_parent(root, str(path))
    except FileNotFoundError, NotADirectoryError, NotFound, InvalidInput:
        return False
    try:
        above.remove_folder(name)
    except FileNotFoundError:
        return True
    except OSError:
        return False
    finally:
        above.close()
    return True


def has_owner(path: Path | str, owner: str) -> bool:
    """Return whether `set_owner` has recorded this owner for a file or folder."""
    return files.read_owner(path) == owner.encode()


def has_other_owner(descriptor: int, *manifest_ids: str) -> bool:
    """Return whether `set_owner` has recorded an owner for the open file that is none of these. False if it has no owner."""
    return files.read_owner(descriptor) not in (None, *map(str.encode, manifest_ids))


def _not_regular(root: Path, path: str) -> NotFound:
    return NotFound("storage.not_a_file", path=root / path)


def real_folder(path: Path) -> bool:
    """Return whether the folder exists. Raises `Unavailable` if `path` is a symlink or a file."""
    try:
        if not stat.S_ISDIR(os.lstat(path).st_mode) or files.is_link(path):
            raise Unavailable("storage.not_a_folder", path=path)
    except FileNotFoundError:
        return False
    return True


def list_tree(folder: Path) -> Iterator[os.DirEntry[str]]:
    """Return all entries below `folder`, depth first and sorted. Raises `Unavailable` for symlinks and special files."""
    left = _last_first(folder)
    while left:  # Recursion would fail, because a torrent may nest folders beyond Python's limit.
        entry = left.pop()
        if entry.is_dir(follow_symlinks=False) and not files.is_link(entry):
            yield entry
            left += _last_first(entry)
        elif entry.is_file(follow_symlinks=False):
            yield entry
        else:
            raise Unavailable("storage.special_file", path=entry.path)


def accepts_file(folder: Path, name: str, size: int = 0) -> bool:
    """Return whether the folder's file system can have a file with this name and size (bytes). FAT refuses many. Blocking."""
    try:
        with tempfile.TemporaryDirectory(suffix=".aria2", dir=folder) as trial:
            fd = files.open_file(os.path.join(trial, name), os.O_WRONLY | os.O_CREAT)
            with open(fd, "wb") as file:
                file.seek(size)  # Only seek, because writing there would make FAT fill the whole gap.
    except OSError as error:
        return error.errno not in (errno.EINVAL, errno.EFBIG, errno.ENOENT, errno.EILSEQ) or not folder.is_dir()
    return files.may_write_size(size)


def remove(path: Path) -> None:
    """Remove a file, a symlink or a folder of any depth, if it exists. Raises `OSError`."""
    if not path.is_dir() or files.is_link(path):
        with suppress(FileNotFoundError):
            files.delete(path)
        return
    folders = [os.fspath(path)]
    for folder in folders:
        for entry in _last_first(folder):
            if entry.is_dir(follow_symlinks=False) and not files.is_link(entry):
                folders.append(entry.path)
            else:
                # On exFAT and some shares, macOS keeps the attributes of `name` in `._name`, and deletes the two together.
                with suppress(FileNotFoundError):
                    files.delete(entry.path)
    for folder in reversed(folders):
        os.rmdir(folder)


def _last_first(folder: str | os.PathLike[str]) -> list[os.DirEntry[str]]:
    with os.scandir(folder) as found:
        return sorted(found, key=lambda entry: entry.name, reverse=True)


def write_durably(path: Path, data: bytes, *, mode: int = 0o644) -> None:
    """Replace `path` with `data`, atomically and durably. Raises `OSError`."""
    temporary = path.with_name(f"{path.name}.new")
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    try:
        fd = files.open_file(temporary, flags, mode)
    except FileExistsError:  # A crash has left the file, possibly with another mode.
        temporary.unlink(missing_ok=True)
        fd = files.open_file(temporary, flags, mode)
    try:
        left = memoryview(data)
        while left:
            left = left[os.write(fd, left) :]
        files.sync(fd)
    except OSError:
        temporary.unlink(missing_ok=True)  # The partial file may have taken the last free space.
        raise
    finally:
        os.close(fd)
    files.replace(temporary, path)
    files.sync_path(path.parent)


def rename_or_copy(source: Path, target: Path, rename: Callable[[Path], bool]) -> bool:
    """Move a file or folder to `target` with `rename`, and return False if that name is taken. Raises `OSError`.

    `rename` gets the path to move, and returns whether it has succeeded. After EXDEV, a hidden copy is made beside the
    target and renamed instead, so that the target still appears atomically. A pool such as mergerfs answers EXDEV if the
    folders are on different drives, and so do XFS and ext4 between two project quotas.
    """
    try:
        return rename(source)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
    # The name is the same for each try, so the next one removes what a crash has left.
    name = f"{STAGING}-{hashlib.blake2b(bytes(source), digest_size=8).hexdigest()}"
    copy, spent = target.with_name(name), source.with_name(name)
    try:
        remove(copy)
        _copy(source, copy)
        if not rename(copy):
            return False
    finally:
        remove(copy)
    files.sync_path(target.parent)
    # Rename the source before deleting it: a crash must not leave a part of it, which the next try would publish.
    files.replace(source, spent)
    remove(spent)
    return True


def _copy(source: Path, copy: Path) -> None:
    """Copy and sync a file or folder, with its times and extended attributes."""
    below = list(map(Path, list_tree(source))) if source.is_dir() else []
    copies = {path: copy / path.relative_to(source) for path in (source, *below)}
    for old, new in copies.items():
        if old.is_dir():
            new.mkdir()
        else:
            shutil.copyfile(old, new)
    for old, new in copies.items():
        with suppress(PermissionError):  # Some shares have no permissions. `copystat` has set the times by then.
            shutil.copystat(old, new)
        files.sync_path(new)
