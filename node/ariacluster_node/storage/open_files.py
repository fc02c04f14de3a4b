"""Open files in a download folder, from which a node reads for clients and other nodes."""

import os
from collections.abc import Callable

from ariacluster.domain.errors import Conflict
from ariacluster.host.files import fstat, read_at
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.file_reads import Reader
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    DIGEST_BYTES,
    ManifestFile,
    digest_of,
)
from ariacluster_node.storage.safe_paths import (
    fingerprint_of,
    has_ctime,
    is_unchanged,
)


class LocalFile:
    """An open file, which stays readable when it is renamed or removed."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.reader: Reader | None = None
        """Is told about each read and the end; see `FileReads.watch`."""

    async def read(self, offset: int, length: int) -> bytes:
        """Return up to `length` bytes, none only at the end of the file. `Unavailable` if the disk fails."""
        # Read in a thread, because sendfile would block the event loop, and with it the whole node, on a slow disk.
        return await in_thread("storage.cannot_read", self.pread, offset, length)

    def pread(self, offset: int, length: int) -> bytes:
        """Return up to `length` bytes from `offset` on, like `read`, but blocking."""
        data = self._pread(offset, length)
        if self.reader:
            self.reader.note_read(len(data))
        return data

    def _pread(self, offset: int, length: int) -> bytes:
        return read_at(self.descriptor, length, offset)

    async def is_deleted(self) -> bool:
        """Return whether the file has been deleted since it was opened."""
        return not (await in_thread("storage.cannot_read", fstat, self.descriptor)).st_nlink

    def close(self) -> None:
        """Close the file's descriptor."""
        if self.reader:
            self.reader.note_closed()
        os.close(self.descriptor)


class StoredFile(LocalFile):
    """An open finished file, which is checked while it is read.

    Instead of returning bytes that differ from those of the download, reading raises the error that `changed` returns.
    """

    def __init__(self, descriptor: int, entry: ManifestFile, changed: Callable[[], Conflict]) -> None:
        super().__init__(descriptor)
        self.entry = entry
        self.status = fstat(descriptor)
        self.fingerprint = fingerprint_of(self.status)
        self.matches_fingerprint = self.fingerprint == entry.fingerprint
        self.is_trusted = self.matches_fingerprint and has_ctime(self.status)
        """Whether the fingerprint proves that the file is intact, so that its blocks need not be hashed when they are read."""
        self.matches_mtime = is_unchanged(self.status, entry.size, entry.modified)
        """Whether the file has the size and the modification time that its manifest records."""
        self._changed = changed
        self._block_number = -1
        self._block = b""
        """The last block that was compared with its digest, kept for the next reads."""

    def is_untouched(self) -> bool:
        """Return whether the file still has the fingerprint with which it was opened."""
        return fingerprint_of(fstat(self.descriptor)) == self.fingerprint

    def _pread(self, offset: int, length: int) -> bytes:
        number, at = divmod(offset, BLOCK_BYTES)
        if number != self._block_number:
            data = super()._pread(offset, length)
            if self.is_trusted and not self.entry.is_small and self.is_untouched():
                return data
            if not (digest := self.entry.digests[number * DIGEST_BYTES :][:DIGEST_BYTES]):
                if is_unchanged(fstat(self.descriptor), self.entry.size, self.entry.modified):
                    return data
                raise self._changed()
            block = super()._pread(offset - at, min(BLOCK_BYTES, self.entry.size - offset + at))
            if digest_of(block) != digest:
                raise self._changed()
            self._block_number, self._block = number, block
        return self._block[at : at + length]
