"""Copy finished files between nodes: `FileSender` sends, `FileReceiver` receives, and `CopyDownloader` presents the copies
to the worker as downloads.

The receiver appends blocks in order, so it resumes at the length of its file, from any node that has the task's files. It can
follow a download that is still running. All bytes are compared with the completed download before they count.
"""

import asyncio
import errno
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial
from typing import TypeVar

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, NotReady, Unavailable, explain
from ariacluster.domain.task import Task, TaskState
from ariacluster.protocol.resources import TaskFileResource, TaskFilesResource
from ariacluster_node.aria2.download_options import speed_option
from ariacluster_node.aria2.interface import Aria2Limits, Aria2Totals, Detail, Download, Downloader, Job
from ariacluster_node.cluster.peer_client import FileRange, PeerClient
from ariacluster_node.files.task_files import FileContent, TaskFiles
from ariacluster_node.state.file_locations import sources_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.retry import COPY_FAILED, DISK_FULL, IO_ERROR
from ariacluster_node.storage.incoming_copies import IncomingFolder
from ariacluster_node.system.concurrency import Throttle, run_both

log = structlog.get_logger()

T = TypeVar("T")

BLOCK_BYTES = 1024 * 1024
"""Largest request. One block arrives while another is written, so an interruption loses at most two."""

VERIFIED_BYTES = 32 * BLOCK_BYTES
"""Bytes per digest: few enough to be still in the page cache of both nodes."""

MAX_MISMATCHES = 3
"""Maximum retries for a damaged file. Each starts at the damaged part."""

RETRY_DELAY_S = 0.2
MAX_RETRY_DELAY_S = 2.0

SPEED_WINDOW_S = 0.9
"""Shortest time over which a speed is measured. The worker polls once per second, and after each event."""


class FileSender:
    """Answers `PeerClient.read_file` and `file_digest` of other nodes, within this node's upload limit."""

    def __init__(self, replica: Replica, files: TaskFiles) -> None:
        self._replica = replica
        self._files = files
        self._throttle = Throttle(self._upload_limit)

    async def read(self, part: FileRange) -> bytes:
        """Return the first bytes of the range, at least one."""
        content = await self._open(part, BLOCK_BYTES)
        with closing(content.file):
            available = await content.running.wait_for(part.offset) if content.running else content.length
            length = await self._throttle.take(min(part.length, available - part.offset))
            return await content.file.read(part.offset, length)

    async def digest(self, part: FileRange) -> str:
        """Return the SHA-256 of a range of a completed file in hex."""
        content = await self._open(part, VERIFIED_BYTES)
        with closing(content.file):
            if content.running:
                raise NotReady("peer.unfinished")
            return await content.file.digest("sha256", part.offset, part.length)

    async def _open(self, part: FileRange, max_length: int) -> FileContent:
        task = self._replica.state.tasks.get(part.task_id)
        if task is None:
            raise NotReady("peer.unknown_task")
        self._files.nodes_to_ask(task, relayed=True)
        content = await self._files.open(task, part.file)
        if content.is_changed:
            content.file.close()
            raise Conflict("file_error.changed", name=content.name)
        if not 0 < part.length <= max_length or part.offset + part.length > content.length:
            content.file.close()
            raise InvalidInput("peer.range", most=max_length, field="length")
        return content

    def _upload_limit(self) -> int:
        member = self._replica.state.members.get(self._replica.node_id)
        return member.limits.upload_limit if member else 0


class FileReceiver:
    """Fetches the files of the task `source` into `incoming`. `wait_for_source`: wait while all their nodes are offline.

    `total` and `completed` are its progress in bytes. `received` counts the bytes that it got over the network.
    """

    def __init__(
        self,
        replica: Replica,
        peers: PeerClient,
        source: str,
        incoming: IncomingFolder,
        *,
        throttles: tuple[Throttle, ...] = (),
        wait_for_source: bool = True,
    ) -> None:
        self.total = self.completed = self.received = 0
        self._replica = replica
        self._peers = peers
        self._source = source
        self._incoming = incoming
        self._throttles = throttles
        self._wait_for_source = wait_for_source
        self._sender = ""
        """The node that answered last."""

    async def run(self, checksum: str | None = None) -> None:
        """Fetch and verify all files, and give them their names. `checksum`: of a single file, as `TYPE=DIGEST`.

        Raises `AriaClusterError` if no node can send them, and `OSError` if this node's disk fails.
        """
        while not (listing := await self._ask(self._list_files)).complete:
            await self._follow(listing)
        self.total, self.completed = listing.total_bytes, 0
        for file in listing.files:
            await self._copy(file)
        if checksum and len(listing.files) == 1:
            await self._check(listing.files[0], checksum)
        await self._incoming.finish({file.index: file.name for file in listing.files})

    async def _list_files(self, address: str) -> TaskFilesResource:
        listing = await self._peers.fetch_files(address, self._source)
        if not listing.online:
            raise NotReady("file_error.moved")
        result = self._task().result
        if listing.complete and result and len(listing.files) != result.file_count:
            raise NotFound("failure.copy")
        return listing

    async def _follow(self, listing: TaskFilesResource) -> None:
        """Fetch what a running download has so far."""
        if len(listing.files) == 1:
            [file] = listing.files
            self.total, self.completed = file.length, await self._incoming.truncate(file.index, file.length)
            if self.completed < file.available:
                await self._fetch(file, self.completed, file.available)
                return
        await asyncio.sleep(RETRY_DELAY_S)

    async def _copy(self, file: TaskFileResource) -> None:
        """Fetch the rest of a completed file, and compare all of it with the sender's."""
        before, verified, mismatches = self.completed, 0, 0
        length = await self._incoming.truncate(file.index, file.length)
        while verified < file.length:
            self.completed = before + length
            end = min(file.length, verified + VERIFIED_BYTES)
            await self._fetch(file, length, end)
            if await self._matches(FileRange(self._source, file.index, verified, end - verified)):
                verified, length = end, max(length, end)
                continue
            log.warning("copy differs", source=self._source, file=file.index, offset=verified)
            length = await self._incoming.truncate(file.index, verified)
            if (mismatches := mismatches + 1) > MAX_MISMATCHES:
                raise Conflict("file_error.damaged", name=file.name)

    async def _matches(self, part: FileRange) -> bool:
        theirs, ours = await run_both(
            self._ask(lambda address: self._peers.file_digest(address, part)),
            self._incoming.digest(part.file, "sha256", part.offset, part.length),
        )
        return theirs == ours

    async def _check(self, file: TaskFileResource, checksum: str) -> None:
        algorithm, _, expected = checksum.replace("-", "").partition("=")
        if await self._incoming.digest(file.index, algorithm, 0, file.length) != expected:
            await self._incoming.truncate(file.index, 0)
            raise Conflict("file_error.damaged", name=file.name)

    async def _fetch(self, file: TaskFileResource, start: int, stop: int) -> None:
        block = await self._read(file, start, stop)
        while block:
            start += len(block)
            self.completed += len(block)
            block, _ = await run_both(self._read(file, start, stop), self._incoming.append(file.index, block))

    async def _read(self, file: TaskFileResource, start: int, stop: int) -> bytes:
        """Return the next block; empty at the end."""
        if start >= stop:
            return b""
        length = min(BLOCK_BYTES, stop - start)
        for throttle in self._throttles:
            length = await throttle.take(length)
        part = FileRange(self._source, file.index, start, length)
        block = await self._ask(lambda address: self._peers.read_file(address, part))
        self.received += len(block)
        return block

    async def _ask(self, request: Callable[[str], Awaitable[T]]) -> T:
        """Send a request to the nodes that have the files, by their addresses, until one of them answers it."""
        delay = RETRY_DELAY_S
        while True:
            task = self._task()
            error: AriaClusterError = NotFound("failure.copy")
            # A running download may be moving its files into place.
            may_recover = task.state is not TaskState.COMPLETED
            senders = sources_of(task, self._replica.state.members)
            for member in sorted(senders, key=lambda member: (member.lost_since > 0, member.id != self._sender)):
                try:
                    answer = await request(member.api_address)
                except AriaClusterError as refusal:
                    error, may_recover = refusal, may_recover or isinstance(refusal, Unavailable)
                else:
                    self._sender = member.id
                    return answer
            if not (may_recover and (self._wait_for_source or isinstance(error, NotReady))):
                raise error
            await asyncio.sleep(delay)
            delay = min(2 * delay, MAX_RETRY_DELAY_S)

    def _task(self) -> Task:
        if (task := self._replica.state.tasks.get(self._source)) is None:
            raise NotFound("refused.no_task", id=self._source)
        return task


class _Copy:
    """A job that a `FileReceiver` carries out. `work` is None while it waits for a slot."""

    def __init__(self, job: Job, receiver: FileReceiver) -> None:
        self.job = job
        self.receiver = receiver
        self.work: asyncio.Task[None] | None = None
        self.speed = 0
        self._sample = (asyncio.get_running_loop().time(), 0)

    @property
    def is_active(self) -> bool:
        return self.work is not None and not self.work.done()

    async def run(self) -> None:
        try:
            await self.receiver.run(self.job.checksum)
        except (AriaClusterError, OSError):
            raise
        except Exception:
            log.exception("copy failed", task=self.job.gid)
            raise

    def poll(self) -> Download:
        now, (then, received) = asyncio.get_running_loop().time(), self._sample
        if now - then >= SPEED_WINDOW_S:
            self.speed = int((self.receiver.received - received) / (now - then))
            self._sample = (now, self.receiver.received)
        download = partial(Download, gid=self.job.gid, total=self.receiver.total, completed=self.receiver.completed)
        if self.work is None:
            return download(status="waiting")
        if not self.work.done():
            return download(status="active", speed=self.speed, connections=1)
        try:
            self.work.result()
        except AriaClusterError as error:
            return download(status="error", error_code=COPY_FAILED, error_message=error.message)
        except OSError as error:
            code = DISK_FULL if error.errno == errno.ENOSPC else IO_ERROR
            return download(status="error", error_code=code, error_message=str(error))
        except Exception as error:
            return download(status="error", error_code=IO_ERROR, error_message=explain(error))
        return download(status="complete")


class CopyDownloader:
    """Implement `Downloader`: copy the jobs that have a `source` from other nodes, and pass all others on to `aria2`. Both
    share the node's speed limit."""

    def __init__(self, aria2: Downloader, replica: Replica, peers: PeerClient) -> None:
        self._aria2 = aria2
        self._replica = replica
        self._peers = peers
        self._copies: dict[str, _Copy] = {}
        self._limits = self._aria2_limits = Aria2Limits(slots=1)
        self._aria2_active = 0
        self._throttle = Throttle(self._copy_limit)
        self._callbacks: list[Callable[[], None]] = []

    @property
    def version(self) -> str:
        return self._aria2.version

    @property
    def exit_count(self) -> int:
        return self._aria2.exit_count

    @property
    def crash_count(self) -> int:
        return self._aria2.crash_count

    async def start(self) -> None:
        await self._aria2.start()

    async def stop(self) -> None:
        await self._stop_copies(list(self._copies))
        await self._aria2.stop()

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        await self._stop_copies([job.gid for job in jobs])
        for job in jobs:
            if job.source:
                self._copies[job.gid] = _Copy(job, self._receiver(job))
                self._notify()
        errors = iter(await self._aria2.add_all([job for job in jobs if not job.source]))
        return [None if job.source else next(errors) for job in jobs]

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        await self._stop_copies(gids)
        return await self._aria2.remove_all(gids)

    async def reorder(self, gids: Sequence[str]) -> None:
        for gid in gids:
            if gid in self._copies:
                self._copies[gid] = self._copies.pop(gid)
        await self._aria2.reorder(gids)

    async def poll(self) -> dict[str, Download]:
        downloads = await self._aria2.poll()
        self._aria2_active = sum(one.status == "active" and not one.seeding for one in downloads.values())
        for copy in self._copies.values():
            if copy.work is None and len(self._active()) < max(1, self._limits.slots - self._aria2_active):
                copy.work = asyncio.create_task(copy.run())
                copy.work.add_done_callback(lambda _: self._notify())
        if self._left_for_aria2() != self._aria2_limits:
            await self.set_limits(self._limits)
        return downloads | {gid: copy.poll() for gid, copy in self._copies.items()}

    async def detail(self, gid: str) -> Detail | None:
        return await self._aria2.detail(gid)

    def read(self, gid: str, path: str, start: int, stop: int) -> AsyncGenerator[bytes, None]:
        return self._aria2.read(gid, path, start, stop)

    async def set_limits(self, limits: Aria2Limits) -> None:
        self._limits = limits
        self._aria2_limits = self._left_for_aria2()
        await self._aria2.set_limits(self._aria2_limits)

    def totals(self) -> Aria2Totals:
        totals = self._aria2.totals()
        speed = totals.download_speed + sum(copy.speed for copy in self._active())
        return msgspec.structs.replace(totals, download_speed=speed)

    def on_change(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)
        self._aria2.on_change(callback)

    def _receiver(self, job: Job) -> FileReceiver:
        limit = speed_option(job, "max-download-limit")
        throttles = (Throttle(lambda: limit), self._throttle)
        incoming = IncomingFolder(job.folder)
        # A job with links can get its file from the origin instead.
        return FileReceiver(
            self._replica, self._peers, job.source, incoming, throttles=throttles, wait_for_source=not job.urls
        )

    def _active(self) -> list[_Copy]:
        return [copy for copy in self._copies.values() if copy.is_active]

    def _copy_limit(self) -> int:
        """Return the copies' part of the speed limit: every running download gets the same."""
        limit, copies = self._limits.download_limit, len(self._active())
        return max(1, limit * copies // (copies + self._aria2_active)) if limit and copies else 0

    def _left_for_aria2(self) -> Aria2Limits:
        """Return the limits that the copies leave to aria2. Each side keeps a slot, so that neither blocks the other."""
        slots = self._limits.slots - len(self._active())
        limit = self._limits.download_limit
        if limit and self._aria2_active:
            limit = max(1, limit - self._copy_limit())
        return msgspec.structs.replace(self._limits, slots=max(1, slots), download_limit=limit)

    async def _stop_copies(self, gids: Sequence[str]) -> None:
        running = [copy.work for gid in gids if (copy := self._copies.pop(gid, None)) and copy.work]
        for work in running:
            work.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    def _notify(self) -> None:
        for callback in self._callbacks:
            callback()
