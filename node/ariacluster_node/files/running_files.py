"""Read a file while aria2 downloads it."""

import asyncio
import re
import threading
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, closing, contextmanager, suppress
from itertools import islice

from ariacluster.domain.errors import Conflict, NotReady, Unavailable
from ariacluster.domain.task import Task, TaskState
from ariacluster.timing import loop_time
from ariacluster_node.aria2.interface import Detail, DetailFile, Downloader, file_gid
from ariacluster_node.cluster.peer_client import FilesRef
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.checked_files import READ_BYTES, read_in_thread
from ariacluster_node.storage.followed_files import is_same_generation
from ariacluster_node.storage.interface import MAX_SEGMENTS, Inventory, InventoryFile, Source
from ariacluster_node.storage.open_files import LocalFile
from ariacluster_node.storage.stored_files import StoredFiles

POLL_INTERVAL_S = 0.5
"""Seconds between progress checks of a running download, while a reader waits for it."""

MAX_OPEN_FILES = 512
"""Maximum number of a group's files in progress: being fetched, or waiting for a connection or for their next try."""

MAX_BLOCKS_PER_READ = 16
"""A call in a thread costs more than sending a block, so one call reads up to this many for a client that keeps up."""

FAST_CLIENT_S = 0.5
"""A client keeps up if it takes the blocks of one call within this many seconds."""

SPARE_BLOCKS = 48
"""The most blocks that are read ahead for all clients together, because any fast client may suddenly stop reading."""

_spare_blocks = threading.Semaphore(SPARE_BLOCKS)


class RunningFile:
    """Reads a file that aria2 is still downloading, and waits for bytes that are missing.

    `entry` is aria2's description of the file, `content_id` names its bytes, and `file` is the open file. The methods raise
    `Unavailable` once this node no longer downloads these bytes, unless it has completed them.
    """

    def __init__(
        self, replica: Replica, downloader: Downloader, task: Task, entry: DetailFile, content_id: str, file: LocalFile
    ) -> None:
        self._replica = replica
        self._downloader = downloader
        self._task = task
        self._entry = entry
        self._content_id = content_id
        self._file = file
        self._gid = task.id

    async def read(self, start: int, stop: int) -> AsyncGenerator[bytes]:
        """Yield the bytes from `start` to `stop`. If some are missing, make the download fetch those first."""
        while start < stop:
            before, gap = start, await self._next_gap(start)
            source = (
                read_blocks(self._file, self._entry.name, start, min(stop, gap))
                if gap > start
                else self._steer(start, stop)
            )
            async with aclosing(source):
                async for block in source:
                    await self._check_content()
                    start += len(block)
                    yield block
            if start == before:
                await asyncio.sleep(POLL_INTERVAL_S)

    async def _check_content(self) -> None:
        """Raise `Unavailable` if the block that was just read may have other bytes, because the download has started over."""
        detail = await self._downloader.last_detail(self._gid)
        attempt = self._replica.state.tasks.get(self._task.id, self._task).attempt
        if attempt != self._task.attempt or (detail and detail.content_id != self._content_id):
            raise self._stopped()

    async def _steer(self, start: int, stop: int) -> AsyncGenerator[bytes]:
        """Point the download to the byte `start`, and yield bytes straight from the server if aria2 won't get them soon."""
        with suppress(Unavailable):  # If the server refuses, the reader only has to wait for aria2.
            async with aclosing(self._downloader.read(self._gid, self._entry.path, start, stop)) as blocks:
                async for block in blocks:
                    yield block

    async def _next_gap(self, offset: int) -> int:
        """Return the offset of the first missing byte from `offset` on, or the file's length if none is missing."""
        # `detail` is None while the worker publishes the files, because aria2 no longer has the download.
        detail = await self._downloader.detail(self._task.id)
        task = self._replica.state.tasks.get(self._task.id)
        if await self._file.is_deleted():  # aria2 has started over, and its pieces are those of another file.
            raise self._stopped()
        if (
            task is None
            or task.attempt != self._task.attempt
            or not (task.result or task.state is TaskState.DOWNLOADING)
        ):
            raise self._stopped()
        if task.result:
            # The node of a torrent changes with its seeder, so only the folder tells where it was completed.
            is_own = task.result.folder == self._replica.folder if task.seeding else task.node == self._replica.node_id
            if not is_own:  # Another node has completed the task.
                raise self._stopped()
            return self._entry.length
        entry = next((file for file in detail.files if file.path == self._entry.path), None) if detail else None
        if detail is None or entry is None:
            return offset
        return next_gap(pieces_of(detail), detail.piece_length, entry, offset)

    def _stopped(self) -> Unavailable:
        return Unavailable("file_error.stopped", name=self._entry.name)


class RunningGroupFile(RunningFile):
    """Reads a large file of a group while aria2 downloads it.

    Unlike a single download, the file may be published or may fail while the group's attempt goes on.
    """

    def __init__(
        self,
        replica: Replica,
        downloader: Downloader,
        group: Task,
        entry: DetailFile,
        content_id: str,
        file: LocalFile,
        stored_files: StoredFiles,
    ) -> None:
        super().__init__(replica, downloader, group, entry, content_id, file)
        self._gid = file_gid(group.id, entry.number)
        self._stored_files = stored_files
        self._first_gap = 0

    async def _steer(self, start: int, stop: int) -> AsyncGenerator[bytes]:
        # A reader at the first missing byte just waits. aria2 requests that byte next, so it would be fetched twice.
        # A reader of a model waits anywhere, because programs read many ranges at once, and so would fetch all of it twice.
        is_from_hub = self._task.is_model or self._task.is_for_hub_mirror
        if start > self._first_gap and not is_from_hub:
            async with aclosing(super()._steer(start, stop)) as blocks:
                async for block in blocks:
                    yield block

    async def _next_gap(self, offset: int) -> int:
        detail = await self._downloader.detail(self._gid)
        if await self._file.is_deleted():  # aria2 has started over, and its pieces are those of another file.
            raise self._stopped()
        group, number = self._replica.state.tasks.get(self._task.id), self._entry.number
        if group is None or group.attempt != self._task.attempt:
            raise self._stopped()
        if detail:
            pieces = pieces_of(detail)
            self._first_gap = next_gap(pieces, detail.piece_length, detail.files[0])
            return next_gap(pieces, detail.piece_length, detail.files[0], offset)
        rows = await self._stored_files.from_manifests(lambda manifests: manifests.files_of(group.id, number))
        row = rows.get(number)
        if row and row.path and (row.changed_at, row.attempt) == (self._entry.changed_at, group.attempt):
            return self._entry.length
        if (row and row.error) or not self._replica.is_assigned_here(group):
            raise self._stopped()
        return offset


class RunningSource(Source):
    """A `Source` for the followers of a download on this node. It offers aria2's finished pieces, and no digests.

    A group's followers know its running files from `Rows.running`, and so ask for no inventory.
    """

    def __init__(self, downloader: Downloader, stored_files: StoredFiles, task: Task, ref: FilesRef) -> None:
        self._downloader = downloader
        self._stored_files = stored_files
        self._task = task
        self._generation = ref.generation

    async def inventory(self) -> Inventory:
        detail = await self._downloader.detail(self._task.id)
        if detail is None or len(detail.files) != 1 or not detail.files[0].generation:
            return Inventory(files=(), is_complete=False)
        [file] = detail.files
        offered = InventoryFile(file.path, file.length, segments_of(detail), generation=file.generation)
        return Inventory(files=(offered,), is_complete=False)

    async def read(self, number: int, offset: int, length: int) -> bytes:
        """Return bytes of the generation that the follower has named. Raises `Conflict` if this node doesn't have them."""
        gid = file_gid(self._task.id, number) if self._task.is_group else self._task.id
        path = await self._check(gid, offset, length)
        try:
            with closing(await self._stored_files.open_partial(self._task.id, path)) as file:
                data = await file.read(offset, length)
        except NotReady as error:  # The file is being published.
            raise Conflict(error.message) from None
        # The download may have started over during the read.
        await self._check(gid, offset, length)
        return data

    async def _check(self, gid: str, offset: int, length: int) -> str:
        """Raise `Conflict` unless aria2 has these bytes in the follower's generation. Return the path of their file."""
        detail = await self._downloader.last_detail(gid)
        if not (detail and detail.files and is_same_generation(detail.files[0].generation, self._generation)):
            raise Conflict("file_error.outdated")
        # A node that has continued the download may have fewer pieces of the same generation.
        if next_gap(pieces_of(detail), detail.piece_length, detail.files[0], offset) < offset + length:
            raise Conflict("file_error.outdated")
        return detail.files[0].path

    async def digests(self, number: int, first: int) -> bytes:
        raise NotReady("peer.unfinished")

    def distrust(self) -> None:
        """Do nothing: blocks of a running download are not compared with digests yet."""


async def read_blocks(file: LocalFile, name: str, start: int, stop: int) -> AsyncGenerator[bytes]:
    """Yield the bytes of the file from `start` to `stop`, in blocks. Raises `Unavailable` if they can't be read."""

    def read(offset: int, count: int) -> list[bytes]:
        blocks: list[bytes] = []
        while len(blocks) < count and offset < stop:
            if not (block := file.pread(offset, min(READ_BYTES, stop - offset))):
                break
            blocks.append(block)
            offset += len(block)
        return blocks

    wanted = 1
    while start < stop:
        with _reading_ahead(wanted - 1) as ahead:
            blocks = await read_in_thread(read, start, 1 + ahead)
            if not blocks:
                raise Unavailable("file_error.shorter", name=name)
            began = loop_time()
            while blocks:
                start += len(blocks[0])
                yield blocks.pop(0)
        keeps_up = loop_time() - began < FAST_CLIENT_S
        wanted = min(wanted + 1, MAX_BLOCKS_PER_READ) if keeps_up else 1


@contextmanager
def _reading_ahead(wanted: int) -> Iterator[int]:
    """Take up to `wanted` of the spare blocks for the duration of the `with` statement, and yield their number."""
    taken = sum(_spare_blocks.acquire(blocking=False) for _ in range(wanted))
    try:
        yield taken
    finally:
        if taken:
            _spare_blocks.release(taken)


def pieces_of(detail: Detail) -> str:
    """Return a string with one character per piece of a download: "1" if the piece is on the disk, else "0"."""
    return f"{int(detail.pieces or '0', 16):0{4 * len(detail.pieces)}b}"[: detail.piece_count]


def segments_of(detail: Detail) -> tuple[tuple[int, int], ...]:
    """Return offset and length of the first runs of finished pieces, for a download of one file."""
    step, size = detail.piece_length, detail.files[0].length
    runs = islice(re.finditer("1+", pieces_of(detail)), MAX_SEGMENTS)
    return tuple((run.start() * step, min(size, run.end() * step) - run.start() * step) for run in runs)


def next_gap(pieces: str, piece_length: int, file: DetailFile, offset: int = 0) -> int:
    """Return the offset of the file's first missing byte from `offset` on, or its length."""
    if file.available is not None:
        return max(offset, file.available)
    if not pieces or not piece_length:
        return offset
    missing = pieces.find("0", (file.offset + offset) // piece_length)
    return file.length if missing < 0 else max(offset, min(file.length, missing * piece_length - file.offset))
