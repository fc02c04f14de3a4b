"""The file operations that only Linux has."""

import fcntl
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

assert sys.platform == "linux"

_OWNER = "user.ariacluster"
"""The extended attribute that names the manifest of a published file."""


def sync(descriptor: int) -> None:
    """Make a file durable that is open for writing."""
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Like `sync`, but quicker, because the file's times may be lost."""
    os.fdatasync(descriptor)


def clone(source: int, target: int) -> None:
    """Give the open file `target` the bytes of `source` without copying them, if the disk has reflinks. Else do nothing.

    The two files share their blocks only until one of them is changed. See ioctl_ficlone(2).
    """
    with suppress(OSError):
        fcntl.ioctl(target, fcntl.FICLONE, source)


def release_cache(descriptor: int, offset: int, length: int) -> None:
    """Drop these bytes from the page cache if they are on the disk already. Otherwise begin to write them there."""
    with suppress(OSError):
        os.posix_fadvise(descriptor, offset, length, os.POSIX_FADV_DONTNEED)


@contextmanager
def without_writers(descriptor: int) -> Iterator[bool]:
    """Keep other programs from writing to a file that is open for reading. Close the file right after the block.

    Yield False if that is not possible: the file is already open for writing, or its disk has no leases (see fcntl(2)).
    """
    has_lease = False
    with suppress(OSError):
        # The kernel reports a waiting program with SIGIO, which would end the node. SIGURG is ignored.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        has_lease = True
    yield has_lease


def set_owner(path: os.PathLike[str] | str, owner: str) -> None:
    """Record the id of a file's manifest in an extended attribute, if the disk supports that.

    Path and content are not enough to tell whose file it is: two downloads of one link may have the same bytes and time,
    and symlinks or a disk that two folders share may give one file several paths.
    """
    with suppress(OSError):
        os.setxattr(path, _OWNER, owner.encode(), follow_symlinks=False)


def read_owner(file: os.PathLike[str] | str | int) -> bytes | None:
    """Return what `set_owner` has recorded for a path or an open file, or None."""
    with suppress(OSError):
        return os.getxattr(file, _OWNER, follow_symlinks=isinstance(file, int))
    return None


def mark_as_downloaded(path: Path | str) -> None:
    """Give a file the system's mark for files from the internet, if the disk supports it. The modification time stays.

    The system then asks before it runs the file. Linux has no such mark; its downloads are just not executable.
    """


def boot_id() -> str:
    """Return an id that changes whenever the system starts, and so loses unsynced data. Empty if there is none."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return ""
