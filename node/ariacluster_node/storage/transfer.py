"""Transfer files block by block. Copies, repairs, reused files, hand-offs and moves to another disk all use this.

The receiver fills numbered files in order, so it resumes at their lengths, from any source. It can also follow a download that
is still running, whose pieces come in any order (`followed_files.py`), and pass on what it has. No byte is published before its
block has been compared with the source's digest.
"""

import asyncio
import heapq
import os
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, InvalidInput, NotFound, Unavailable
from ariacluster.host.files import (
    allow_holes,
    clone,
    is_in_use,
    lstat,
    open_no_link,
    read_at,
    release_cache,
    sync_path,
    truncate,
)
from ariacluster.timing import loop_time
from ariacluster_node.storage import followed_files
from ariacluster_node.storage.disk_account import DiskAccount, Reservation
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.followed_files import is_same_generation
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    DIGEST_BYTES,
    MAX_SEGMENTS,
    Arrived,
    Generation,
    Incoming,
    Inventory,
    InventoryFile,
    Source,
    digest_of,
)
from ariacluster_node.storage.safe_paths import open_regular, remove
from ariacluster_node.system.byte_ranges import Ranges, byte_count, covers, merged, without
from ariacluster_node.system.check_meter import checking, count_checked
from ariacluster_node.system.concurrency import Throttle, cancel_and_wait
from ariacluster_node.system.speed_meter import TransferMeter

log = structlog.get_logger()

BLOCKS_PER_STEP = 4
"""The number of blocks that one call in a thread hashes. Hashing can only be cancelled between such calls."""

REQUESTS_IN_FLIGHT = 2
"""The number of requests that are under way. On a slow link, an interruption loses only their bytes."""

PIECE_BYTES, FAST_PIECE_BYTES = 1 << 20, 4 << 20
"""The most bytes that a request asks for on a slow link, and on a fast one. A request costs both nodes about as much CPU time
as sending 1 MiB."""

FAST_UNWRITTEN_PIECES = 5
"""The most pieces that are under way or wait for the disk on a fast link, which would otherwise idle during each late write."""

SYNC_BYTES = 64 << 20
"""A file is synced whenever so many more bytes have arrived, so that nobody waits for one long sync at its end."""

SYNCS_PER_FOLLOWED_FILE = 100
"""A followed file is synced at least this often, because only synced pieces survive the node that downloads it."""

FAST_SPEED = 8 << 20
"""A link is fast from this many bytes per second on."""

MAX_MISMATCHES = 3
"""How many damaged blocks of one file are fetched again before the transfer fails."""

MAX_FILES, MAX_FILE_BYTES = 1_000_000, 1 << 50
"""Limits for an inventory from another node: its number of files, and the size of each."""

SLOW_S = 1.0
"""A transfer that waits this many seconds for `PIECE_BYTES` stops counting against the limit of concurrent transfers."""

FOLLOW_S, MAX_FOLLOW_S = 0.2, 1.0
"""The fewest and the most seconds between two requests for the progress of a download that is being copied while it runs."""


class Mismatch(Conflict):
    """A block that has arrived differs from the source's digest."""


def follow_delay(since: float) -> float:
    """Return the seconds until a follower asks for progress again, if it has begun at the loop time `since`.

    That is a hundredth of the time so far, so that a long download costs few requests, and its copy still lags little.
    """
    return min(max(FOLLOW_S, (loop_time() - since) / 100), MAX_FOLLOW_S)


def whole_file(path: str, size: int, modified: int = 0, digests: bytes = b"") -> InventoryFile:
    """Return the inventory entry for a file that the source has completely, without holes."""
    return InventoryFile(path, size, ((0, size),) if size else (), modified, digests)


def time_factor(length: int) -> float:
    """Return how many times as long as `PIECE_BYTES` a piece of this length may take."""
    return max(1, length / PIECE_BYTES)


def block_digests(descriptor: int, size: int, first: int, count: int) -> bytes:
    """Return the digests of up to `count` blocks of a file with `size` bytes. Bytes beyond its end count as zeros. Blocking."""
    digests = bytearray()
    for start in range(first * BLOCK_BYTES, min(size, (first + count) * BLOCK_BYTES), BLOCK_BYTES):
        block, length = b"", min(BLOCK_BYTES, size - start)
        while missing := length - len(block):
            block += read_at(descriptor, missing, start + len(block)) or bytes(missing)
        digests += digest_of(block)
    return bytes(digests)


def hash_in_steps(path: Path, size: int, known: Mapping[int, bytes]) -> Iterator[bytes]:
    """Yield the digests of a staged file, a few blocks at a time, so that the caller can stop in between. Blocking.

    `known` has the digests of the blocks that needn't be read, by their numbers.
    """
    blocks = range(-(-size // BLOCK_BYTES))
    for first in blocks[::BLOCKS_PER_STEP]:
        with open(open_no_link(path, os.O_RDONLY), "rb", 0) as file:
            step = blocks[first : first + BLOCKS_PER_STEP]
            digests = b"".join(known.get(block) or block_digests(file.fileno(), size, block, 1) for block in step)
        count_checked(min(BLOCKS_PER_STEP * BLOCK_BYTES, size - first * BLOCK_BYTES))
        yield digests


class _Damage(NamedTuple):
    """A block that differs from its digest: the number of its file, and its offset in bytes."""

    number: int
    offset: int


class _Arriving:
    """The progress of one file of a transfer."""

    def __init__(self, file: InventoryFile, arrived: Arrived) -> None:
        self.file = file
        self.pieces = arrived.pieces
        """The bytes that have come from a running download, all of one generation."""
        self.written = merged([(0, arrived.length), *arrived.pieces])
        self.unsynced_bytes = 0
        self.hashed: Ranges = ()
        self.digests: dict[int, bytes] = {}
        """The digest of each block that has been hashed here, by its number."""
        self.uncompared: list[int] = []
        """A heap of the blocks in `digests` that have not been compared with the source yet."""
        self.theirs = (0, b"")
        """The source's digests that are at hand: the number of the first block, and the digests from there on."""

    @property
    def lacking(self) -> Ranges:
        """The bytes that the source has and this file lacks."""
        return without(self.file.ranges, self.written)

    @property
    def needed(self) -> Ranges:
        """The bytes that the file has in the end."""
        return ((0, self.file.size),) if self.file.generation else self.file.ranges

    @property
    def length(self) -> int:
        """The offset up to which the file lacks nothing."""
        gaps = without(self.needed, self.written)
        return gaps[0][0] if gaps else self.file.size

    @property
    def needs_sync(self) -> bool:
        limit = min(SYNC_BYTES, self.file.size // SYNCS_PER_FOLLOWED_FILE) if self.pieces else SYNC_BYTES
        return self.unsynced_bytes >= max(1, limit)

    def fits(self, offered: InventoryFile) -> bool:
        """Return whether the bytes that have arrived are still of use for the file that the source offers now."""
        if offered.generation and not is_same_generation(self.file.generation, offered.generation.id):
            return False
        if self.file.generation and not (offered.generation or self.pieces):
            return False  # Nothing was followed, so the file becomes an ordinary one.
        return self.file.size == offered.size

    def missing(self, piece_bytes: Callable[[], int]) -> Iterator[tuple[int, int]]:
        """Yield offset and length of the pieces that the source has and this file lacks.

        Pieces end at multiples of `piece_bytes`, so that none spans two blocks, which the sender may have to hash.
        """
        for offset, stop in self.lacking:
            while offset < stop:
                most = piece_bytes()
                end = min(stop, offset - offset % most + most)
                yield offset, end - offset
                offset = end

    def add(self, offset: int, length: int) -> None:
        """Note that these bytes have been written."""
        self.written = merged([*self.written, (offset, offset + length)])
        self.unsynced_bytes += length
        if self.file.generation:
            self.pieces = self.written

    def next_block(self) -> int | None:
        """Return the first block with data that has arrived completely, and has no digest yet."""
        gaps = without(self.needed, self.written)
        unfinished = ((start - start % BLOCK_BYTES, stop + -stop % BLOCK_BYTES) for start, stop in gaps)
        ready = without(self.needed, merged([*self.hashed, *unfinished]))
        return ready[0][0] // BLOCK_BYTES if ready else None

    def add_digest(self, block: int, digest: bytes) -> None:
        self.hashed = merged([*self.hashed, (block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES)])
        self.digests[block] = digest
        heapq.heappush(self.uncompared, block)

    def cut(self, length: int) -> None:
        """Forget all bytes from the offset `length` on."""
        blocks = length // BLOCK_BYTES
        self.pieces, self.written = (), merged([(0, length)])
        self.hashed = without(self.hashed, ((blocks * BLOCK_BYTES, self.file.size + BLOCK_BYTES),))
        self.digests = {block: digest for block, digest in self.digests.items() if block < blocks}
        self.uncompared = sorted(block for block in self.uncompared if block < blocks)


class Transfer:
    """Fetches the files of `source` into `incoming`, and verifies each block.

    `slots` limits the concurrent transfers. A transfer holds a slot only while it can fill the link: not for a few bytes,
    and not while it waits for a running download, a speed limit or a slow node. If the source `may_lack_files`, nothing is
    read ahead until the first piece has arrived, so that endless retries for a lost file cause no traffic.
    Transfers that follow each other can share a `meter`, so that each knows the speed of the link from its start.
    """

    def __init__(
        self,
        source: Source,
        incoming: Incoming,
        *,
        throttles: Sequence[Throttle] = (),
        slots: asyncio.Semaphore | None = None,
        may_lack_files: bool = False,
        meter: TransferMeter | None = None,
    ) -> None:
        self.total = 0
        """The bytes of all wanted files."""
        self.completed = 0
        """The bytes that have arrived, including those from an earlier try."""
        self.is_active = False
        """Whether the transfer has begun to fetch, instead of waiting for a slot or an inventory."""
        self._source = source
        self._incoming = incoming
        self._throttles = throttles
        self._slots = slots
        self._reads_ahead = not may_lack_files
        self._files: dict[int, _Arriving] = {}
        self._written = asyncio.Condition()
        self._requests = asyncio.Semaphore(REQUESTS_IN_FLIGHT)
        self._received = meter or TransferMeter()

    @property
    def speed(self) -> int:
        """The current speed in bytes per second."""
        return self._received.speed

    async def run(self, numbers: Collection[int] | None = None) -> Inventory:
        """Fetch, verify and sync the files with these `numbers` (None: all). Return the inventory with their digests.

        Raises the errors of the source, `Unavailable` if this disk fails, and `Mismatch` if blocks keep arriving damaged.
        """
        mismatches: Counter[str] = Counter()
        began = loop_time()
        while True:
            inventory = await self._source.inventory()
            if inventory.files or inventory.is_complete:  # A download lists no files while it is being published.
                await self._prepare(inventory, numbers)
            try:
                if inventory.is_complete or (inventory.files and self._missing_bytes):
                    async with AsyncExitStack() as slot:
                        if self._slots and self._missing_bytes > BLOCK_BYTES:
                            await slot.enter_async_context(self._slots)
                        self.is_active = True
                        await self._fetch(inventory.is_complete, slot)
            except Mismatch as mismatch:
                # Mismatches are counted per file, because their message names the file.
                mismatches[mismatch.message] += 1
                if mismatches[mismatch.message] > MAX_MISMATCHES:
                    raise
                self._source.distrust()
                continue
            except Conflict:
                # The download has ended or started over since the inventory. The next one tells which.
                if inventory.is_complete:
                    raise
            if inventory.is_complete:
                await self._incoming.finish({number: arriving.file for number, arriving in self._files.items()})
                return self._with_digests(inventory)
            await asyncio.sleep(follow_delay(began))

    @property
    def _missing_bytes(self) -> int:
        return sum(byte_count(arriving.lacking) for arriving in self._files.values())

    def _with_digests(self, inventory: Inventory) -> Inventory:
        """Return the inventory with the digests of the files that this transfer has hashed."""
        digests = {
            number: b"".join(file.digests[block] for block in sorted(file.digests))
            for number, file in self._files.items()
        }
        numbered = enumerate(inventory.files, inventory.first)
        files = (replace(file, digests=digests.get(number, file.digests)) for number, file in numbered)
        return replace(inventory, files=tuple(files))

    async def prefetch(self, inventory: Inventory) -> None:
        """Fetch what a running download has now, so that a later `run` has less to do. Raises like `run`."""
        await self._prepare(inventory, None)
        self.is_active = True
        await self._fetch(is_complete=False, slot=AsyncExitStack())

    async def pass_on(self, number: int, offset: int, length: int, generation: str = "") -> bytes:
        """Return bytes for another receiver once they have arrived here. It compares them with the digests itself.

        A follower names the `generation` that it wants, and gets a `Conflict` if the bytes are not of that one.
        """
        async with self._written:
            await self._written.wait_for(
                lambda: number in self._files and covers(self._files[number].written, offset, offset + length)
            )
        arriving = self._files[number]
        data = await self._incoming.read(number, offset, length)
        is_same_file = self._files.get(number) is arriving
        if generation and not (is_same_file and is_same_generation(arriving.file.generation, generation)):
            raise Conflict("file_error.outdated")
        return data

    async def _prepare(self, inventory: Inventory, numbers: Collection[int] | None) -> None:
        """Create the wanted files of a new inventory, keep the progress of those that are known, and update the totals."""
        wanted = {n: file for n, file in enumerate(inventory.files, inventory.first) if numbers is None or n in numbers}
        # The others are dropped before their files are emptied, so that `pass_on` notices that.
        known = self._files = {n: file for n, file in self._files.items() if n in wanted and file.fits(wanted[n])}
        if new := {number: file for number, file in wanted.items() if number not in known}:
            known |= {n: _Arriving(new[n], arrived) for n, arrived in (await self._incoming.prepare(new)).items()}
        for number, file in wanted.items():
            known[number].file, known[number].theirs = file, (0, file.digests)
        self.total = sum(byte_count(file.needed) for file in known.values())
        self.completed = self.total - sum(byte_count(without(file.needed, file.written)) for file in known.values())
        async with self._written:
            self._written.notify_all()

    async def _fetch(self, is_complete: bool, slot: AsyncExitStack) -> None:
        """Fetch and write all missing pieces in order, with several requests under way. Close `slot` if the source is slow."""
        pieces = ((number, *piece) for number, file in self._files.items() for piece in file.missing(self._piece_bytes))
        flight: deque[tuple[int, int, int, asyncio.Task[bytes]]] = deque()
        check: asyncio.Task[_Damage | None] | None = None
        sync: asyncio.Task[None] | None = None
        damage: _Damage | None = None
        try:
            while True:
                for number, offset, length in islice(pieces, max(0, self._window() - len(flight))):
                    flight.append((number, offset, length, asyncio.create_task(self._read(number, offset, length))))
                if not flight:
                    damage = await check if check else None
                    break
                number, offset, length, reading = flight[0]
                slow_s = SLOW_S * time_factor(length)
                if not reading.done() and not (await asyncio.wait([reading], timeout=slow_s))[0]:
                    await slot.aclose()
                await self._incoming.write(number, offset, await reading)
                flight.popleft()
                self._reads_ahead = True
                self._files[number].add(offset, length)
                async with self._written:
                    self._written.notify_all()
                if (offset + length) % BLOCK_BYTES == 0 or not self._files[number].lacking:
                    # One block is checked while the next one arrives. Otherwise the link would be idle meanwhile.
                    if check and (damage := await check):
                        break
                    check = asyncio.create_task(self._check(number, is_complete))
                if sync and sync.done():
                    sync.result()
                    sync = None
                if sync is None and self._files[number].needs_sync:
                    sync = asyncio.create_task(self._sync(number))
            if sync:
                await sync
        finally:
            tasks = [task for task in (check, sync, *(reading for *_, reading in flight)) if task]
            await cancel_and_wait(*tasks)
        await self._reject(damage)
        with checking():
            for number, file in self._files.items():
                await self._reject(await self._check(number, is_complete))
                if not is_complete and file.needs_sync:
                    await self._sync(number)

    async def _sync(self, number: int) -> None:
        file = self._files[number]
        file.unsynced_bytes = 0
        if file.pieces:
            await self._incoming.list_pieces(number, Arrived(file.length, file.pieces), file.file.generation)
        else:
            await self._incoming.sync(number, max(0, file.length - SYNC_BYTES))

    @property
    def _is_fast(self) -> bool:
        return self._received.bytes_within(1.0) >= FAST_SPEED

    def _window(self) -> int:
        """Return how many pieces may be under way or wait for the disk at the current speed."""
        if not self._reads_ahead:
            return 1
        return FAST_UNWRITTEN_PIECES if self._is_fast else REQUESTS_IN_FLIGHT

    def _piece_bytes(self) -> int:
        return FAST_PIECE_BYTES if self._is_fast else PIECE_BYTES

    async def _read(self, number: int, offset: int, length: int) -> bytes:
        parts = []
        async with self._requests:
            while length:
                allowed = length
                for throttle in self._throttles:
                    allowed = await throttle.take(allowed)
                parts.append(data := await self._source.read(number, offset, allowed))
                offset, length = offset + len(data), length - len(data)
                self.completed += len(data)
                self._received.count(len(data))
        return b"".join(parts)

    async def _check(self, number: int, is_complete: bool) -> _Damage | None:
        """Hash the whole blocks of a file that have arrived, while they are still in the page cache.

        If the source `is_complete`, compare them with its digests, and return the first block that differs.
        """
        file = self._files[number]
        with checking():
            # Each block is compared before the next one is hashed, so that a resumed transfer shows a steady progress.
            while True:
                if is_complete and file.uncompared:
                    block = file.uncompared[0]
                    ours = file.digests[block]
                    if await self._their_digest(number, block) != ours:
                        return _Damage(number, block * BLOCK_BYTES)
                    heapq.heappop(file.uncompared)
                    count_checked(min(BLOCK_BYTES, file.file.size - block * BLOCK_BYTES))
                    continue
                if (new := file.next_block()) is None:
                    return None
                file.add_digest(new, await self._incoming.digest(number, file.file.size, new))

    async def _their_digest(self, number: int, block: int) -> bytes:
        """Return the source's digest of a block. Unless it is at hand, ask for the digests from that block on."""
        file = self._files[number]
        first_block, digests = file.theirs
        if not 0 <= (block - first_block) * DIGEST_BYTES < len(digests):
            first_block, digests = file.theirs = block, await self._source.digests(number, block)
        start = (block - first_block) * DIGEST_BYTES
        return digests[start : start + DIGEST_BYTES]

    async def _reject(self, damage: _Damage | None) -> None:
        """If there is damage, cut the file off before it and raise `Mismatch`. No write or sync may be under way."""
        if damage is not None:
            file = self._files[damage.number]
            log.warning("block differs", file=file.file.path, offset=damage.offset)
            length = min(file.length, damage.offset)
            file.cut(length)
            await self._incoming.truncate(damage.number, length)
            raise Mismatch("file_error.damaged", name=file.file.path)


def check_lengths(inventory: Inventory) -> None:
    """Raise `InvalidInput` if the sizes and segments in another node's inventory are too large or don't fit each other."""
    is_as_announced = all((file.generation is None) == inventory.is_complete for file in inventory.files)
    is_plausible = is_as_announced and all(map(_is_plausible, inventory.files))
    if len(inventory.files) > MAX_FILES or inventory.first != 1 or not is_plausible:
        raise InvalidInput("partial.invalid", field="files")


def _is_plausible(file: InventoryFile) -> bool:
    end = 0
    for start, length in file.segments:
        if start < end or length <= 0:
            return False
        end = start + length
    return end <= file.size <= MAX_FILE_BYTES and len(file.segments) <= MAX_SEGMENTS and abs(file.modified) < 1 << 63


class IncomingFiles(Incoming):
    """Stores the files of a transfer under their numbers in `folder`, which must exist.

    It grows the `reservation` as needed, and raises `NoRoom` if that fails. Without one, the caller must have reserved the
    space in `account`.
    """

    def __init__(
        self, folder: Path, reservation: Reservation | None = None, account: DiskAccount | None = None
    ) -> None:
        self._folder = folder
        self._reservation = reservation
        self._account = reservation.account if reservation else account

    async def prepare(self, files: Mapping[int, InventoryFile]) -> dict[int, Arrived]:
        def work() -> dict[int, Arrived]:
            arrived, needed_bytes = {}, 0
            for number, file in files.items():
                path = self._folder / str(number)
                discard_if_published(path)
                followed = followed_files.resume(path, file)
                with open(path, "ab", opener=open_no_link) as opened:
                    if followed or file.length < file.size:
                        allow_holes(opened.fileno())
                    arrived[number] = followed or Arrived(opened.truncate(min(file.size, opened.tell())))
                needed_bytes += file.size if file.generation else file.length
            if self._reservation:
                self._reservation.account.grow(self._reservation, needed_bytes)
            return arrived

        if self._reservation:
            return await self._reservation.account.run_growth(work)
        return await in_thread("storage.cannot_write", work)

    async def write(self, number: int, offset: int, data: bytes) -> None:
        def work() -> None:
            if self._reservation:
                self._reservation.account.check_write(self._folder, len(data))
            with open(self._folder / str(number), "r+b", opener=open_no_link) as file:
                file.seek(offset)
                file.write(data)

        if self._account:
            await self._account.make_room(self._folder, len(data))
        await in_thread("storage.cannot_write", work)

    async def read(self, number: int, offset: int, length: int) -> bytes:
        return await in_thread("storage.cannot_read", _read_file, self._folder, str(number), offset, length)

    def clone(self, number: int, descriptor: int) -> None:
        with suppress(OSError), open(self._folder / str(number), "xb", opener=open_no_link) as file:
            clone(descriptor, file.fileno())

    async def digest(self, number: int, size: int, block: int) -> bytes:
        def work() -> bytes:
            with open(open_regular(self._folder, str(number)), "rb", buffering=0) as file:
                digest = block_digests(file.fileno(), size, block, 1)
                # This only starts to write the block, so that no sync has much left to do.
                release_cache(file.fileno(), block * BLOCK_BYTES, BLOCK_BYTES)
            return digest

        return await in_thread("storage.cannot_read", work)

    async def sync(self, number: int, unneeded_bytes: int) -> None:
        def work() -> None:
            path = self._folder / str(number)
            with _removed_after_error(path):
                sync_path(path)
            if unneeded_bytes:
                with open(open_regular(self._folder, str(number)), "rb", buffering=0) as file:
                    release_cache(file.fileno(), 0, unneeded_bytes)

        await in_thread("storage.cannot_write", work)

    async def list_pieces(self, number: int, arrived: Arrived, generation: Generation | None) -> None:
        def work() -> None:
            path = self._folder / str(number)
            with _removed_after_error(path):
                sync_path(path)
            followed_files.list_pieces(path, arrived, generation)

        await in_thread("storage.cannot_write", work)

    async def truncate(self, number: int, length: int) -> None:
        def work() -> None:
            followed_files.forget(self._folder / str(number))
            truncate(self._folder / str(number), length)

        await in_thread("storage.cannot_write", work)

    async def finish(self, files: Mapping[int, InventoryFile]) -> None:
        def work() -> None:
            for number, file in files.items():
                path = self._folder / str(number)
                with _removed_after_error(path):
                    truncate(path, file.size)
                    if file.modified:
                        set_time(path, file.modified)
                    sync_path(path)
                followed_files.forget(path)
            sync_path(self._folder)

        await in_thread("storage.cannot_write", work)


def discard_if_published(path: Path) -> None:
    """Remove a staged file that also has another name, because it may be published already.

    On a disk where `move_new` needs a link and an unlink, a crash between the two leaves both names. Writing to the staged
    name would change the published file, and reading it may return a user's edit.
    """
    with suppress(FileNotFoundError):
        if lstat(path).st_nlink > 1:
            followed_files.forget(path)
            remove(path)


@contextmanager
def _removed_after_error(path: Path) -> Iterator[None]:
    """Remove a file if the block fails. Linux reports a lost write only once, so the next try would not notice it."""
    try:
        yield
    except OSError as error:
        if not is_in_use(error):
            remove(path)
        raise


class FolderSource(Source):
    """A `Source` for the files of `inventory` in a local `folder`. Nothing may write to them meanwhile.

    `places` has the files that are not at their paths in the folder, by those paths.
    """

    def __init__(self, folder: Path, inventory: Inventory, places: Mapping[str, Path] | None = None) -> None:
        self._folder = folder
        self._inventory = inventory
        self._places = places or {}

    async def inventory(self) -> Inventory:
        return self._inventory

    async def read(self, number: int, offset: int, length: int) -> bytes:
        if offset >= (file := self._file(number)).size:
            raise InvalidInput("peer.range", most=length, field="length")
        return await in_thread("storage.cannot_read", _read_file, *self._place_of(file), offset, length)

    async def digests(self, number: int, first: int) -> bytes:
        file = self._file(number)
        return await in_thread("storage.cannot_read", _hash_block, *self._place_of(file), file.size, first)

    def distrust(self) -> None:
        """Do nothing, because a local folder has no other sender to switch to."""

    def _place_of(self, file: InventoryFile) -> tuple[Path, str]:
        place = self._places.get(file.path)
        return (place.parent, place.name) if place else (self._folder, file.path)

    def _file(self, number: int) -> InventoryFile:
        if not 0 < number <= len(self._inventory.files):
            raise NotFound("peer.no_file")
        return self._inventory.files[number - 1]


def _read_file(folder: Path, path: str, offset: int, length: int) -> bytes:
    with open(open_regular(folder, path), "rb", buffering=0) as file:
        if not (data := read_at(file.fileno(), length, offset)):
            raise Unavailable("file_error.shorter", name=path)
    return data


def _hash_block(folder: Path, path: str, size: int, block: int) -> bytes:
    with open(open_regular(folder, path), "rb", buffering=0) as file:
        return block_digests(file.fileno(), size, block, 1)


def set_time(path: Path | str, modified: int) -> None:
    """Set a file's modification time (ns since the epoch), if this user is allowed to."""
    try:
        os.utime(path, ns=(modified, modified))
    except PermissionError:  # On some network shares, all files belong to another user.
        log.debug("time not set", path=str(path))
