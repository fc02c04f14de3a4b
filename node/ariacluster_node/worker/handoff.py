"""Hand-off of partial downloads between nodes: `HandoffTarget` receives, `HandoffSource` sends."""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable

import structlog

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.domain.task import Task
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import DownloadStorage, Partial, PartialFile
from ariacluster_node.storage.partial_downloads import MAX_READ
from ariacluster_node.system.concurrency import race, run_all
from ariacluster_node.worker.reconcile import Transfer

log = structlog.get_logger()

MAX_TRANSFERS = 2
"""Concurrent transfers. One doesn't always fill a link; more would only delay each other."""

BLOCKS_IN_FLIGHT = 3
"""Concurrent block requests per transfer, so that the link stays busy while the disk writes."""

FIRST_BLOCK = 1024 * 1024
MIN_BLOCK = 256 * 1024
MAX_BLOCK = 8 * 1024 * 1024
"""Block sizes in bytes. With all blocks in flight, a node holds at most about 50 MB in memory."""

BLOCK_S = 2.0
"""Target duration of a block request in seconds, so that a block arrives well within `STALL_TIMEOUT_S` on a slow link."""

RETRY_DELAY_S = 0.5
"""Seconds between retries."""

RELEASE_TIMEOUT_S = 60.0
"""Seconds to wait for the other node's aria2 to stop the download."""

STALL_TIMEOUT_S = 30.0
"""Seconds without progress after which a transfer is abandoned. The download then starts from the beginning."""

SPEED_WINDOW_S = 3.0
"""Seconds over which the speed is averaged."""

READERS = 4
"""Blocks that the source has in memory at a time: at most 64 MB."""

CACHE_SIZE = 16
"""Tasks whose file lists are kept between block requests."""


class HandoffTarget:
    """Fetches partial downloads from other nodes, in the task group given to `attach`. `states` returns their progress."""

    def __init__(self, replica: Replica, storage: DownloadStorage, peers: PeerClient) -> None:
        self._replica = replica
        self._storage = storage
        self._peers = peers
        self._group: asyncio.TaskGroup | None = None
        self._transfers: dict[str, _Transfer] = {}
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self._on_end: Callable[[], None] = lambda: None
        self.on_error: Callable[[str, Exception], None] = lambda _task_id, _error: None
        """Called with the task's id after an unexpected error. The transfer is forgotten."""

    def attach(self, group: asyncio.TaskGroup, on_end: Callable[[], None]) -> None:
        """Drop all transfers and run new ones in `group`. `on_end` is called when a transfer ends."""
        self._transfers = {}
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self._group, self._on_end = group, on_end

    def states(self) -> dict[str, Transfer]:
        """Return the state of each transfer by task id, including ended ones until they are dropped."""
        return {task_id: transfer.state() for task_id, transfer in self._transfers.items()}

    def begin(self, task: Task) -> None:
        """Fetch the partial download of `task` from the node that holds it."""
        assert self._group is not None  # the worker runs
        transfer = _Transfer(task, self._replica, self._storage, self._peers)
        self._transfers[task.id] = transfer
        transfer.work = self._group.create_task(self._run(task.id, transfer))

    async def drop(self, task_id: str) -> None:
        """Cancel and forget a transfer. It writes no more when this returns."""
        if (transfer := self._transfers.pop(task_id, None)) is not None and transfer.work is not None:
            transfer.work.cancel()
            await asyncio.wait({transfer.work})

    async def _run(self, task_id: str, transfer: "_Transfer") -> None:
        try:
            async with self._slots:
                await transfer.run()
        except Exception as error:
            self._transfers.pop(task_id, None)
            self.on_error(task_id, error)
        finally:
            self._on_end()


class _Transfer:
    """The transfer of one partial download."""

    def __init__(self, task: Task, replica: Replica, storage: DownloadStorage, peers: PeerClient) -> None:
        self.work: asyncio.Task[None] | None = None
        self._task = task
        self._replica = replica
        self._storage = storage
        self._peers = peers
        self._total = 0
        self._completed = 0
        self._ended = False
        self._received: deque[tuple[float, int]] = deque()
        self._clock = asyncio.get_running_loop().time

    def state(self) -> Transfer:
        return Transfer(
            attempt=self._task.attempt,
            ended=self._ended,
            total=self._total,
            completed=self._completed,
            speed=0 if self._ended else self._speed(),
        )

    async def run(self) -> None:
        """Return when everything has been transferred, or when the transfer has been abandoned and its data deleted."""
        task = self._task
        try:
            await race(self._transfer_files(), self._watch_source())
        except AriaClusterError as error:
            log.warning("transfer abandoned", task=task.id, holder=task.holder, reason=error.detail)
            self._total = self._completed = 0
            await self._delete_partial()
        else:
            log.info("transfer complete", task=task.id, holder=task.holder, bytes=self._completed)
        self._ended = True

    async def _watch_source(self) -> None:
        """Raise `NotFound` if the other node is lost while it lists its files: that request has a long timeout."""
        while not self._total:
            self._api_address()
            await asyncio.sleep(RETRY_DELAY_S)
        await asyncio.Event().wait()

    async def _delete_partial(self) -> None:
        """Delete an incomplete transfer, which aria2 can't use. Repeat until that succeeds."""
        while True:
            try:
                await self._storage.open(self._task.id, discard_existing=True)
            except AriaClusterError as error:
                log.warning("partial transfer not removed", task=self._task.id, reason=error.detail)
                await asyncio.sleep(RETRY_DELAY_S)
            else:
                return

    async def _transfer_files(self) -> None:
        """Transfer all files. Raises an `AriaClusterError` if that fails."""
        partial = await self._fetch_listing()
        self._total = partial.length
        await self._storage.begin_receiving(self._task.id, partial)
        blocks = _Blocks(partial)
        try:
            async with asyncio.timeout(STALL_TIMEOUT_S) as timeout:
                await run_all(*(self._fetch_blocks(blocks, timeout) for _ in range(BLOCKS_IN_FLIGHT)))
        except TimeoutError:
            raise Unavailable("handoff.stalled", seconds=round(STALL_TIMEOUT_S)) from None
        await self._storage.finish_receiving(self._task.id, partial)

    async def _fetch_listing(self) -> Partial:
        """Ask the other node what it has. It may need a moment to learn that the task moved, and to stop its download."""
        started_at = answered_at = self._clock()
        while True:
            try:
                return await self._peers.describe_partial(self._api_address(), self._task.id, self._task.attempt)
            except NotReady as error:
                answered_at, reason = self._clock(), error.detail
                if answered_at - started_at > RELEASE_TIMEOUT_S:
                    raise
            except Unavailable as error:
                if self._clock() - answered_at > STALL_TIMEOUT_S:
                    raise
                reason = error.detail
            log.debug("retrying transfer", task=self._task.id, reason=reason)
            await asyncio.sleep(RETRY_DELAY_S)

    def _api_address(self) -> str:
        """Return the current API address of the node that has the data."""
        member = self._replica.state.members.get(self._task.holder or "")
        if member is None or member.lost_since:
            raise NotFound("handoff.node_left")
        return member.api_address

    async def _fetch_blocks(self, blocks: "_Blocks", timeout: asyncio.Timeout) -> None:
        length = FIRST_BLOCK
        while block := blocks.take(length):
            file, offset, _ = block
            requested_at = self._clock()
            data = await self._read(*block)
            elapsed = max(self._clock() - requested_at, 0.001)
            await self._storage.write(self._task.id, file, offset, data)
            self._count(len(data))
            timeout.reschedule(self._clock() + STALL_TIMEOUT_S)
            length = max(MIN_BLOCK, min(MAX_BLOCK, int(len(data) / elapsed * BLOCK_S)))

    async def _read(self, file: PartialFile, offset: int, length: int) -> bytes:
        while True:
            try:
                return await self._peers.read_partial(
                    self._api_address(), self._task.id, self._task.attempt, file, offset, length
                )
            except Unavailable as error:
                log.debug("retrying block", task=self._task.id, reason=error.detail)
            await asyncio.sleep(RETRY_DELAY_S)

    def _count(self, length: int) -> None:
        self._completed += length
        self._received.append((self._clock(), length))

    def _speed(self) -> int:
        since = self._clock() - SPEED_WINDOW_S
        while self._received and self._received[0][0] < since:
            self._received.popleft()
        return int(sum(length for _, length in self._received) / SPEED_WINDOW_S)


class _Blocks:
    """The blocks still to be requested, in order. aria2's control files come last."""

    def __init__(self, partial: Partial) -> None:
        self._left = deque(
            (file, offset, length) for file in partial.files for offset, length in file.segments if length
        )

    def take(self, at_most: int) -> tuple[PartialFile, int, int] | None:
        """Return the next block as (file, offset, length), at most `at_most` bytes long. None if none is left."""
        if not self._left:
            return None
        file, offset, length = self._left.popleft()
        if length > at_most:
            self._left.appendleft((file, offset + at_most, length - at_most))
        return file, offset, min(length, at_most)


class HandoffSource:
    """Sends partial downloads to other nodes. `writes` returns whether this node's aria2 has, or may have, a download
    of the task."""

    def __init__(self, replica: Replica, storage: DownloadStorage, writes: Callable[[str], bool]) -> None:
        self._replica = replica
        self._storage = storage
        self._writes = writes
        self._listings: OrderedDict[tuple[str, int], dict[str, PartialFile]] = OrderedDict()
        self.readers = asyncio.Semaphore(READERS)
        """Callers hold it while a block is in memory."""

    async def describe_partial(self, task_id: str, attempt: int) -> Partial:
        """Answer `PeerClient.describe_partial` of another node."""
        self._check(task_id, attempt)
        partial = await self._storage.describe_partial(task_id)
        self._check(task_id, attempt)  # the task may have changed meanwhile
        if partial is None or not all(_is_encodable(file.path) for file in partial.files):
            raise NotFound("handoff.no_partial", id=task_id)
        self._listings[task_id, attempt] = {file.path: file for file in partial.files}
        self._listings.move_to_end((task_id, attempt))
        while len(self._listings) > CACHE_SIZE:
            self._listings.popitem(last=False)
        log.info("partial download offered", task=task_id, attempt=attempt, bytes=partial.length)
        return partial

    async def read(self, task_id: str, attempt: int, path: str, offset: int, length: int) -> bytes:
        """Return a block of one of the files that `describe_partial` lists. Raises `InvalidInput` if the block is too large or
        outside the file."""
        self._check(task_id, attempt)
        if (task_id, attempt) not in self._listings:
            await self.describe_partial(task_id, attempt)
        file = self._listings[task_id, attempt].get(path)
        if file is None:
            raise NotFound("handoff.no_file", id=task_id)
        if offset < 0 or not 0 < length <= MAX_READ or offset + length > file.size:
            raise InvalidInput("handoff.block", most=str(MAX_READ), size=str(file.size), field="length")
        data = await self._storage.read(task_id, file, offset, length)
        self._check(task_id, attempt)  # otherwise the file may have changed during the read
        return data

    def _check(self, task_id: str, attempt: int) -> None:
        """Raise an error unless that attempt, on another node, is to continue from the files here and nothing writes to
        them."""
        task = self._replica.state.tasks.get(task_id)
        if task is None and task_id in self._replica.state.removed_ids:
            raise NotFound("handoff.removed", id=task_id)
        if task is None or task.attempt < attempt:
            raise NotReady("handoff.unknown_attempt")
        if task.attempt != attempt or task.holder != self._replica.node_id:
            raise NotFound("handoff.no_data", attempt=str(attempt), id=task_id)
        if self._writes(task_id):
            raise NotReady("handoff.in_use")


def _is_encodable(path: str) -> bool:
    """Return whether the path can be encoded in UTF-8: file systems allow any bytes."""
    try:
        path.encode()
    except UnicodeEncodeError:
        return False
    return True
