"""Read and copy one file that was found by its checksum, on this node or another. In each `Source` here, it is file 1."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, closing

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotFound
from ariacluster.host.files import fstat
from ariacluster_node.files.peer_transfers import PeerSource
from ariacluster_node.storage.checked_files import read_in_thread
from ariacluster_node.storage.interface import BLOCK_BYTES, Holding, Incoming, Inventory, InventoryFile, Source
from ariacluster_node.storage.open_files import LocalFile
from ariacluster_node.storage.safe_paths import fingerprint_of
from ariacluster_node.storage.transfer import PIECE_BYTES, Mismatch, block_digests, whole_file
from ariacluster_node.system.check_meter import checking, count_checked
from ariacluster_node.system.concurrency import cancel_and_wait


class HeldFile(Source):
    """A `Source` for one file of this node. `open_file` blocks, and is called for each read, so that it notices changes."""

    def __init__(self, size: int, open_file: Callable[[], LocalFile]) -> None:
        self.size = size
        self.errors: list[AriaClusterError] = []
        """The errors that this source has raised."""
        self._open_file = open_file

    async def inventory(self) -> Inventory:
        return Inventory(files=(whole_file("file", self.size),))

    async def read(self, number: int, offset: int, length: int) -> bytes:
        def read(file: LocalFile) -> bytes:
            if not (data := file.pread(offset, length)):
                raise InvalidInput("peer.range", most=length, field="length")
            return data

        return await self.with_file(read)

    async def digests(self, number: int, first: int) -> bytes:
        if first * BLOCK_BYTES >= self.size:
            raise NotFound("peer.no_file")
        return await self.with_file(lambda file: block_digests(file.descriptor, self.size, first, 1))

    def distrust(self) -> None:
        """Do nothing, because the receiver compares the whole file with its checksum."""

    async def with_file[T](self, work: Callable[[LocalFile], T]) -> T:
        """Call `work` with the open file in a thread, and return its result."""

        def run() -> T:
            with closing(self._open_file()) as file:
                return work(file)

        try:
            return await read_in_thread(run)
        except AriaClusterError as error:
            self.errors.append(error)
            raise


def if_unchanged(file: LocalFile, holding: Holding) -> LocalFile:
    """Return the file if it is still as it was offered. Otherwise, close it and raise `NotFound`."""
    status = fstat(file.descriptor)
    if (status.st_size, fingerprint_of(status)) != (holding.size, holding.fingerprint):
        file.close()
        raise NotFound("peer.no_file")
    return file


async def copy_content(
    source: HeldFile | PeerSource, checksum: str, incoming: Incoming, transfer: Callable[[], Awaitable[Inventory]]
) -> InventoryFile | None:
    """Bring the source's file to `incoming`, and return it with its digests. None if the source fails or has other content.

    `transfer` runs a `Transfer` between the two. It has nothing left to fetch if the disk can share the file's blocks.
    Raises `Unavailable` if this disk fails.
    """
    try:
        if isinstance(source, HeldFile):
            await source.with_file(lambda file: incoming.clone(1, file.descriptor))
        files = (await transfer()).files
    except AriaClusterError as error:
        if error in source.errors or isinstance(error, Mismatch):
            return None
        raise
    is_right = len(files) == 1 and await has_checksum(incoming, files[0].size, checksum)
    return files[0] if is_right else None


async def has_checksum(place: Source | Incoming, size: int, checksum: str) -> bool:
    """Read the file, which has `size` bytes, and return whether it has this checksum."""
    hashed, expected = start_hash(checksum, size)
    with checking():
        async with aclosing(read_pieces(place, range(size))) as pieces:
            async for piece in pieces:
                await asyncio.to_thread(hashed.update, piece)
                count_checked(len(piece))
    return hashed.hexdigest() == expected


async def read_pieces(place: Source | Incoming, span: range) -> AsyncGenerator[bytes]:
    """Yield these bytes of the file. Each piece is requested while the caller handles the one before."""

    def request(offset: int) -> asyncio.Task[bytes]:
        return asyncio.create_task(place.read(1, offset, min(PIECE_BYTES, span.stop - offset)))

    if not span:
        return
    offset, reading = span.start, request(span.start)
    try:
        while offset < span.stop:
            piece = await reading
            offset += len(piece)
            if offset < span.stop:
                reading = request(offset)
            yield piece
    finally:
        await cancel_and_wait(reading)
