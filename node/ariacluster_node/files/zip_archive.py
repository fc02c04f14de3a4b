"""Stream published files as one zip archive. It is uncompressed, so that its length is known in advance."""

import io
import stat
import struct
from collections.abc import AsyncIterator, Buffer, Callable, Iterator, Mapping
from contextlib import closing
from zipfile import ZipFile, ZipInfo

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import exported_name, portable_paths
from ariacluster.time_zones import local_time
from ariacluster_node.storage.checked_files import READ_BYTES
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.open_files import StoredFile

_UNIX = 3
"""The number of the system on which an archive was made, without which readers would ignore the files' modes."""

_TIMESTAMP_FIELD = 0x5455
"""Info-ZIP's extended timestamp, which is in UTC. Its 5 bytes are a flag for the modification time, and that time."""

_END_OF_1979_S = 315_400_000


class _Sink(io.RawIOBase):
    """A stream that counts its bytes, and keeps them until they are taken. It can't seek, so `zipfile` only appends."""

    def __init__(self) -> None:
        self.position = 0
        self.buffer = bytearray()

    def write(self, data: Buffer) -> int:
        self.buffer += data
        count = memoryview(data).nbytes
        self.position += count
        return count

    def tell(self) -> int:
        return self.position

    def take(self) -> bytes:
        """Return the bytes that were written since the last call."""
        taken, self.buffer = self.buffer, bytearray()
        return bytes(taken)


async def zip_files(
    files: Mapping[int, ManifestFile], open_file: Callable[[int], StoredFile], time_zone: str
) -> tuple[int, AsyncIterator[bytes]]:
    """Return the length in bytes and the content of a zip archive of these files.

    `open_file` gets a file's number, and may block. It is called only when that file is reached, because a torrent may have
    thousands. Errors of opening and reading are raised while the content is iterated. Readers that know only local times
    show those of `time_zone`.
    """
    headers = await in_thread("storage.cannot_read", _headers, files, time_zone)
    length = await in_thread("storage.cannot_read", _length, headers)
    return length, _in_threads(_blocks(headers, open_file))


def _headers(files: Mapping[int, ManifestFile], time_zone: str) -> dict[int, ZipInfo]:
    """Return the header of each file, by the file's number."""
    headers = {}
    names = portable_paths((file.name for file in files.values()), exported_name)
    for (number, file), name in zip(files.items(), names, strict=True):
        modified_s = min(max(file.modified // 10**9, 0), 2**32 - 1)
        # Zip's own times begin in 1980, and Windows can't convert the first day of 1970 to a local time.
        local = local_time(max(modified_s, _END_OF_1979_S) * 1000, time_zone)
        header = headers[number] = ZipInfo(name, max(local.timetuple()[:6], (1980, 1, 1, 0, 0, 0)))
        header.file_size = file.size
        header.create_system = _UNIX
        header.external_attr = (stat.S_IFREG | 0o644) << 16
        header.extra = struct.pack("<HHBL", _TIMESTAMP_FIELD, 5, 1, modified_s)
    return headers


def _length(headers: Mapping[int, ZipInfo]) -> int:
    """Return the length of the archive, from a dry run that only counts the files' content."""
    sink = _Sink()
    with ZipFile(sink, "w") as archive:
        for header in headers.values():
            size = header.file_size
            with archive.open(header, "w"):
                sink.position += size
            # `zipfile` has just noted an empty file. The directory at the end needs more bytes for a large one.
            header.file_size = header.compress_size = size
            sink.buffer.clear()
    return sink.position


def _blocks(headers: Mapping[int, ZipInfo], open_file: Callable[[int], StoredFile]) -> Iterator[bytes]:
    sink = _Sink()
    with ZipFile(sink, "w") as archive:
        for number, header in headers.items():
            size = header.file_size
            with closing(open_file(number)) as file, archive.open(header, "w") as entry:
                for data in _content(file, size):
                    entry.write(data)
                    # Small files share a block, because switching to a thread for each would take longer than reading it.
                    if len(sink.buffer) >= READ_BYTES:
                        yield sink.take()
    yield sink.take()


def _content(file: StoredFile, size: int) -> Iterator[bytes]:
    offset = 0
    while offset < size:
        if not (data := file.pread(offset, min(READ_BYTES, size - offset))):
            raise Unavailable("file_error.shorter", name=file.entry.name)
        offset += len(data)
        yield data


async def _in_threads(blocks: Iterator[bytes]) -> AsyncIterator[bytes]:
    while data := await in_thread("storage.cannot_read", next, blocks, b""):
        yield data
