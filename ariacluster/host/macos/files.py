"""The file operations in which macOS differs from Linux.

Its `fsync` only hands the data to the drive. `F_FULLFSYNC` also empties the drive's cache, which takes tens of milliseconds.
"""

import ctypes
import fcntl
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ariacluster.host.posix import files as posix

assert sys.platform == "darwin"

_XATTR_NOFOLLOW = 1


def sync(descriptor: int) -> None:
    """Make a file durable, and everything on its disk that was synced before."""
    os.fsync(descriptor)  # This reports a failed write, which can't be told from a disk without `F_FULLFSYNC`.
    _empty_cache(descriptor)


sync_data = sync


def sync_path(path: Path | str) -> None:
    """Sync a file or folder. Only a folder empties the drive's cache, so a batch of files pays for that once."""
    posix.sync_path(path)
    if os.path.isdir(path):
        descriptor = os.open(path, os.O_RDONLY)
        _empty_cache(descriptor)
        os.close(descriptor)


def _empty_cache(descriptor: int) -> None:
    with suppress(OSError):  # Some network shares don't support this.
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)


@contextmanager
def without_writers(descriptor: int) -> Iterator[bool]:
    """Yield False, because macOS can't keep writers away."""
    yield False


def mark_as_downloaded(path: Path | str) -> None:
    """Put the file into quarantine, so that Gatekeeper checks it before it runs."""
    # The fields are the flags of a download that was never opened, its time, the program, and an optional id.
    value = f"0081;{int(time.time()):08x};Aria Cluster;".encode()
    size = ctypes.c_size_t(len(value))
    ctypes.CDLL(None).setxattr(os.fsencode(path), b"com.apple.quarantine", value, size, 0, _XATTR_NOFOLLOW)
