"""Read the free space of a disk. Some file systems don't report it, although they can be written."""

import hashlib
import shutil
import socket
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ariacluster.domain.member import UNKNOWN_FREE
from ariacluster.host.files import boot_id


class DiskSpace(NamedTuple):
    """The free and the total space of a disk. The defaults stand for a disk that doesn't report them."""

    free: int = UNKNOWN_FREE
    """Bytes that this user may still write. Don't show them unless `total` is known."""
    total: int = 0
    """The disk's size in bytes; 0 if it is unknown."""


def disk_space(folder: Path) -> DiskSpace:
    """Return the space on the disk of `folder`, or of its nearest parent if it is missing. This blocks.

    The space is unknown if the query fails, as on some SMB shares, or reports no blocks, which is the default of FUSE.
    """
    for path in (folder, *folder.parents):
        try:
            disk = shutil.disk_usage(path)
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError:
            break
        if disk.total:
            return DiskSpace(disk.free, disk.total)
        break
    return DiskSpace()


def device_of(folder: Path) -> int:
    """Return the number of the disk that has the folder, or will have it; 0 if it is unknown. This blocks."""
    for path in (folder, *folder.parents):
        with suppress(OSError):
            return path.stat().st_dev
    return 0


def disk_id(folder: Path) -> str:
    """Return a value that tells the disk of `folder` from all others, also on other machines; empty if unknown. This blocks."""
    if not (device := device_of(folder)):
        return ""
    # Containers share the boot id of their host, and machines that were cloned from one image don't.
    machine = boot_id() or socket.gethostname()
    return hashlib.sha256(f"{machine} {device}".encode()).hexdigest()[:16]
