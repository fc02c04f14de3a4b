"""Stream published files as one zip archive. It is uncompressed, so that its length is known in advance.

The records are those of PKWARE's APPNOTE.TXT, section 4.3. They are written here because `zipfile` can't tell the length in
advance, and the streaming libraries that can don't store a file's time in UTC.
"""

import stat
import struct
import zlib
from collections.abc import AsyncIterator, Callable, Generator, Iterator, Mapping
from contextlib import closing
from typing import NamedTuple

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import exported_name, portable_paths
from ariacluster.time_zones import local_time
from ariacluster_node.storage.checked_files import READ_BYTES
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.open_files import StoredFile

ZIP64_FROM = 2**31
"""Sizes and offsets from this one on are stored in 64 bits. Some readers take the fields of 32 bits as signed."""

_MAX_16, _MAX_32 = 0xFFFF, 0xFFFF_FFFF
"""The largest values of a field. They tell a reader to look for the real value in a Zip64 record."""

_VERSION, _ZIP64_VERSION = 20, 45
_MADE_ON_UNIX = 3 << 8
_FLAGS = 1 << 3 | 1 << 11
"""The CRC follows the content, and the name is in UTF-8."""
_ATTRIBUTES = (stat.S_IFREG | 0o644) << 16
_UNCOMPRESSED = 0
_ZIP64_FIELD, _TIMESTAMP_FIELD = 0x0001, 0x5455


class _Entry(NamedTuple):
    """One file of an archive."""

    number: int
    name: bytes
    size: int
    modified_s: int
    """The modification time in seconds since the epoch."""
    dos_time: int
    """The same as a local date and time, for readers that know no other."""
    offset: int
    """The position of the file's header in the archive."""

    def header(self) -> bytes:
        """Return the local file header, which comes before the content."""
        is_large = self.size >= ZIP64_FROM
        extra = self._timestamp_field() + (_zip64_field(0, 0) if is_large else b"")
        # The real sizes are in the data descriptor.
        return b"PK\3\4" + self._shared_fields(0, _MAX_32 if is_large else 0, extra) + self.name + extra

    def descriptor(self, crc: int) -> bytes:
        """Return the data descriptor, which comes after the content."""
        return b"PK\7\10" + struct.pack("<LQQ" if self.size >= ZIP64_FROM else "<LLL", crc, self.size, self.size)

    def directory_record(self, crc: int) -> bytes:
        """Return the file's record in the central directory, which ends the archive."""
        size, offset, extra = self.size, self.offset, self._timestamp_field()
        if self._needs_zip64:
            extra += _zip64_field(size, size, offset)
            size = offset = _MAX_32
        start = b"PK\1\2" + struct.pack("<H", _MADE_ON_UNIX | _ZIP64_VERSION)
        # The zeros are the length of a comment, the number of a disk, and the internal attributes.
        end = struct.pack("<HHHLL", 0, 0, 0, _ATTRIBUTES, offset)
        return start + self._shared_fields(crc, size, extra) + end + self.name + extra

    @property
    def _needs_zip64(self) -> bool:
        return max(self.size, self.offset) >= ZIP64_FROM

    def _shared_fields(self, crc: int, size: int, extra: bytes) -> bytes:
        version = _ZIP64_VERSION if self._needs_zip64 else _VERSION
        lengths = size, size, len(self.name), len(extra)
        return struct.pack("<HHHLLLLHH", version, _FLAGS, _UNCOMPRESSED, self.dos_time, crc, *lengths)

    def _timestamp_field(self) -> bytes:
        """Return Info-ZIP's extended timestamp. Its 5 bytes are a flag that stands for the modification time, and that time."""
        return struct.pack("<HHBL", _TIMESTAMP_FIELD, 5, 1, self.modified_s)


async def zip_files(
    files: Mapping[int, ManifestFile], open_file: Callable[[int], StoredFile], time_zone: str
) -> tuple[int, AsyncIterator[bytes]]:
    """Return the length in bytes and the content of a zip archive of these files.

    `open_file` gets a file's number, and may block. It is called only when that file is reached, because a torrent may have
    thousands. Errors of opening and reading are raised while the content is iterated. Readers that know only local times
    show those of `time_zone`.
    """
    entries, end, length = await in_thread("storage.cannot_read", _lay_out, files, time_zone)
    return length, _blocks(_parts(entries, end, open_file))


def _lay_out(files: Mapping[int, ManifestFile], time_zone: str) -> tuple[list[_Entry], bytes, int]:
    """Return the entries of an archive, its last records, and its length in bytes."""
    entries = []
    offset = directory_bytes = 0
    names = portable_paths((file.name for file in files.values()), exported_name)
    for (number, file), name in zip(files.items(), names, strict=True):
        modified_s = min(max(file.modified // 10**9, 0), _MAX_32)
        entry = _Entry(number, name.encode(), file.size, modified_s, _dos_time(modified_s, time_zone), offset)
        entries.append(entry)
        offset += len(entry.header()) + entry.size + len(entry.descriptor(0))
        directory_bytes += len(entry.directory_record(0))
    end = _end_records(len(entries), directory_bytes, offset)
    return entries, end, offset + directory_bytes + len(end)


def _dos_time(seconds: int, time_zone: str) -> int:
    """Return a time in the format of MS-DOS, which begins in 1980 and counts in steps of two seconds."""
    # Windows can't convert the first day of 1970 to a local time, so earlier times are raised before the conversion, too.
    end_of_1979_s = 315_400_000
    local = local_time(max(seconds, end_of_1979_s) * 1000, time_zone)
    year, month, day, hour, minute, second = max(local.timetuple()[:6], (1980, 1, 1, 0, 0, 0))
    return (year - 1980) << 25 | month << 21 | day << 16 | hour << 11 | minute << 5 | second // 2


def _zip64_field(*values: int) -> bytes:
    return struct.pack(f"<HH{len(values)}Q", _ZIP64_FIELD, 8 * len(values), *values)


def _end_records(count: int, directory_bytes: int, directory_offset: int) -> bytes:
    """Return the records that tell a reader where the central directory is. Their zeros are numbers of disks."""
    zip64 = b""
    if count >= _MAX_16 or directory_offset + directory_bytes >= ZIP64_FROM:
        versions = _MADE_ON_UNIX | _ZIP64_VERSION, _ZIP64_VERSION
        record = struct.pack("<HHLLQQQQ", *versions, 0, 0, count, count, directory_bytes, directory_offset)
        locator = struct.pack("<LQL", 0, directory_offset + directory_bytes, 1)
        zip64 = b"PK\6\6" + struct.pack("<Q", len(record)) + record + b"PK\6\7" + locator
        count, directory_bytes, directory_offset = _MAX_16, _MAX_32, _MAX_32
    return zip64 + b"PK\5\6" + struct.pack("<HHHHLLH", 0, 0, count, count, directory_bytes, directory_offset, 0)


def _parts(entries: list[_Entry], end: bytes, open_file: Callable[[int], StoredFile]) -> Iterator[bytes]:
    crcs = []
    for entry in entries:
        yield entry.header()
        with closing(open_file(entry.number)) as file:
            crcs.append((yield from _content(file, entry.size)))
        yield entry.descriptor(crcs[-1])
    yield from map(_Entry.directory_record, entries, crcs, strict=True)
    yield end


def _content(file: StoredFile, size: int) -> Generator[bytes, None, int]:
    """Yield the bytes of a file, and return their CRC."""
    offset = crc = 0
    while offset < size:
        if not (data := file.pread(offset, min(READ_BYTES, size - offset))):
            raise Unavailable("file_error.shorter", name=file.entry.name)
        offset, crc = offset + len(data), zlib.crc32(data, crc)
        yield data
    return crc


async def _blocks(parts: Iterator[bytes]) -> AsyncIterator[bytes]:
    def next_block() -> bytes:
        # Join the parts: even a small file has three, and switching to a thread for each would take longer than reading.
        block = bytearray()
        for part in parts:
            block += part
            if len(block) >= READ_BYTES:
                break
        return bytes(block)

    while data := await in_thread("storage.cannot_read", next_block):
        yield data
