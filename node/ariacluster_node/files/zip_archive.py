"""Stream published files as one zip archive. It is uncompressed, so that its length is known in advance."""

import os
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from ariacluster.domain.file_names import portable_paths
from ariacluster_node.storage.published_files import BLOCK_BYTES, read_in_thread
from ariacluster_node.storage.safe_paths import open_regular


class FileToZip(NamedTuple):
    """`path` relative to the download folder, `name` inside the archive."""

    path: str
    name: str


async def zip_files(root: Path, files: Sequence[FileToZip]) -> tuple[int, AsyncIterator[bytes]]:
    """Return the length and the content of the archive. Raises like `PublishedFiles.open`; the content raises `Unavailable` if
    a file changes."""
    length, archive = await read_in_thread(lambda: _archive(root, files))
    return length, _blocks(archive)


def _archive(root: Path, files: Sequence[FileToZip]) -> tuple[int, Iterable[bytes]]:
    from zipstream import ZipStream  # saves memory on nodes that send no archives

    archive = ZipStream(sized=True)
    for file, name in zip(files, portable_paths(file.name for file in files), strict=True):
        descriptor = open_regular(root, file.path)
        length = os.fstat(descriptor).st_size
        os.close(descriptor)  # opened again when its turn comes: a torrent may have thousands
        archive.add(_read(root, file.path, length), name, size=length)
    return len(archive), archive


def _read(root: Path, path: str, length: int) -> Iterator[bytes]:
    descriptor = open_regular(root, path)
    try:
        while length and (data := os.read(descriptor, min(BLOCK_BYTES, length))):
            length -= len(data)
            yield data
    finally:
        os.close(descriptor)


async def _blocks(archive: Iterable[bytes]) -> AsyncIterator[bytes]:
    parts = iter(archive)
    while (data := await read_in_thread(lambda: next(parts, None))) is not None:
        yield data
