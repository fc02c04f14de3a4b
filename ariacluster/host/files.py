"""File operations that differ between the systems. All of them block, and raise `OSError`.

Windows refuses to move, replace or delete a file that another program has open. These functions then try again for a moment,
and fail with an error for which `is_in_use` is true. A file from `open_file` can be moved and deleted while it is open, but
Windows can neither replace it nor rename a folder above it.

The modules for POSIX and Linux document each function; the others say only what differs.
"""

import errno
import os
import sys

if sys.platform == "win32":
    from ariacluster.host.windows.file_acl import private_folder
    from ariacluster.host.windows.files import (
        OpenFolder,
        allow_holes,
        data_ranges,
        delete,
        fstat,
        inherited_permissions,
        is_link,
        is_read_only,
        lstat,
        may_make_symlinks,
        may_write_size,
        move_new,
        open_file,
        open_no_link,
        read_at,
        replace,
        stored_bytes,
        truncate,
        try_lock,
    )
else:
    from ariacluster.host.posix.files import (
        OpenFolder,
        allow_holes,
        data_ranges,
        delete,
        fstat,
        inherited_permissions,
        is_link,
        is_read_only,
        lstat,
        may_make_symlinks,
        may_write_size,
        move_new,
        open_file,
        open_no_link,
        private_folder,
        read_at,
        replace,
        stored_bytes,
        truncate,
        try_lock,
    )

if sys.platform == "win32":
    from ariacluster.host.windows.files import mark_as_downloaded, sync, sync_data, sync_path, without_writers
elif sys.platform == "darwin":
    from ariacluster.host.macos.files import mark_as_downloaded, sync, sync_data, sync_path, without_writers
else:
    from ariacluster.host.linux.files import mark_as_downloaded, sync, sync_data, without_writers
    from ariacluster.host.posix.files import sync_path

if sys.platform == "linux":
    from ariacluster.host.linux.files import boot_id, clone, read_owner, release_cache, set_owner
else:

    def boot_id() -> str:
        """Return an empty string, because only Linux has such an id."""
        return ""

    def clone(source: int, target: int) -> None:
        """Do nothing, as Linux does on a disk without reflinks."""

    def read_owner(file: os.PathLike[str] | str | int) -> bytes | None:
        """Return None, as Linux does on a disk without extended attributes."""
        return None

    def set_owner(path: os.PathLike[str] | str, owner: str) -> None:
        """Do nothing, as Linux does on a disk without extended attributes."""

    def release_cache(descriptor: int, offset: int, length: int) -> None:
        """Leave it to the system when to write, and what to cache."""


__all__ = [
    "OpenFolder",
    "allow_holes",
    "boot_id",
    "clone",
    "data_ranges",
    "delete",
    "fstat",
    "inherited_permissions",
    "is_in_use",
    "is_link",
    "is_read_only",
    "lstat",
    "mark_as_downloaded",
    "may_make_symlinks",
    "may_write_size",
    "move_new",
    "open_file",
    "open_no_link",
    "private_folder",
    "read_at",
    "read_owner",
    "release_cache",
    "replace",
    "set_owner",
    "stored_bytes",
    "sync",
    "sync_data",
    "sync_path",
    "truncate",
    "try_lock",
    "without_writers",
]


def is_in_use(error: OSError) -> bool:
    """Return whether an operation has failed because a program has the file open. Linux reports that for SMB shares, too."""
    return error.errno == errno.EBUSY
