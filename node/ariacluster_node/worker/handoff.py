"""Get a task's data from the cluster instead of its origin: the partial download of another node, which `HandoffSource` sends,
or the finished file of another task with the same request."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable

import msgspec
import structlog

from ariacluster.domain import aria2_options
from ariacluster.domain.errors import AriaClusterError, NotFound, NotReady, Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.fetch_and_verify import MAX_TRANSFERS
from ariacluster_node.files.peer_transfers import Bandwidth, PeerSource
from ariacluster_node.state.file_locations import folders_of, senders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage import transfer
from ariacluster_node.storage.interface import DownloadStorage, Listing, PublishRequest, Source, StagedFile
from ariacluster_node.system.concurrency import Throttle, race
from ariacluster_node.worker.reconcile import Transfer, content_hash

log = structlog.get_logger()

RETRY_DELAY_S = 0.5
"""Seconds between retries."""

RELEASE_TIMEOUT_S = 60.0
"""Seconds to wait for the other node's aria2 to stop the download."""

STALL_TIMEOUT_S = 30.0
"""Seconds without an answer after which a hand-off is abandoned. The download then starts from the beginning."""

CACHE_SIZE = 16
"""Tasks whose file lists are kept between requests."""

_REUSED = "file"
"""The path of a reused file in the staging folder."""


class HandoffTarget:
    """Runs the transfers into staging folders, in the task group given to `attach`. `states` returns their progress."""

    def __init__(self, replica: Replica, storage: DownloadStorage, peers: PeerClient, bandwidth: Bandwidth) -> None:
        self._replica = replica
        self._storage = storage
        self._peers = peers
        self._bandwidth = bandwidth
        self._group: asyncio.TaskGroup | None = None
        self._states: dict[str, Transfer] = {}
        self._work: dict[str, asyncio.Task[None]] = {}
        self._running: dict[str, transfer.Transfer] = {}
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self._on_end: Callable[[], None] = lambda: None
        self.on_error: Callable[[str, Exception], None] = lambda _task_id, _error: None
        """Called with the task's id after an unexpected error. The transfer is forgotten."""

    def attach(self, group: asyncio.TaskGroup, on_end: Callable[[], None]) -> None:
        """Drop all transfers and run new ones in `group`. `on_end` is called when a transfer ends."""
        self._states, self._work, self._running = {}, {}, {}
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self._group, self._on_end = group, on_end

    def states(self) -> dict[str, Transfer]:
        """Return the state of each transfer by task id, including ended ones until they are dropped."""
        return self._states | {
            task_id: msgspec.structs.replace(
                self._states[task_id],
                total=self._whole_size(task_id, running.total),
                completed=running.completed,
                speed=running.speed,
            )
            for task_id, running in self._running.items()
        }

    def _whole_size(self, task_id: str, transfer_bytes: int) -> int:
        """Return the size of the task's files, 0 if it is unknown. A hand-off carries only the part that is downloaded."""
        task = self._replica.state.tasks.get(task_id)
        return task.size if task and not task.source else transfer_bytes

    def begin(self, task: Task, name: str = "") -> None:
        """Fetch the file of the task's source, which is to get this `name`, or else its partial download."""
        assert self._group is not None  # the worker runs
        self._states[task.id] = Transfer(attempt=task.attempt)
        self._work[task.id] = self._group.create_task(self._run(task, name))

    async def drop(self, task_id: str) -> None:
        """Cancel and forget a transfer. It writes no more when this returns."""
        if (work := self._work.pop(task_id, None)) is not None:
            work.cancel()
            await asyncio.wait({work})
        self._states.pop(task_id, None)

    async def _run(self, task: Task, name: str) -> None:
        try:
            try:
                length = await (self._reuse(task, name) if task.source else self._hand_off(task))
                log.info("transfer complete", task=task.id, holder=task.holder, bytes=length)
            except AriaClusterError as error:
                log.warning("transfer abandoned", task=task.id, holder=task.holder, reason=error.detail)
                length = None
                await self._delete_partial(task.id)
            self._states[task.id] = Transfer(
                attempt=task.attempt,
                ended=True,
                succeeded=length is not None,
                total=self._whole_size(task.id, length or 0),
                completed=length or 0,
            )
        except Exception as error:
            self._states.pop(task.id, None)
            self.on_error(task.id, error)
        finally:
            self._on_end()

    async def _hand_off(self, task: Task) -> int:
        def locate() -> tuple[FilesRef, list[Member]]:
            member = self._replica.state.members.get(task.holder or "")
            if member is None or member.lost_since:
                raise NotFound("handoff.node_left")
            return FilesRef(task.id, FilesKind.PARTIAL, str(task.attempt)), [member]

        async def watch_holder() -> None:
            """Raise `NotFound` if the other node is lost while it lists its files: that request has a long timeout."""
            while locate():  # noqa: ASYNC110
                await asyncio.sleep(RETRY_DELAY_S)

        async def fetch() -> None:
            patience: dict[type[AriaClusterError], float] = {NotReady: RELEASE_TIMEOUT_S, Unavailable: STALL_TIMEOUT_S}
            listings.append(await self._fetch(task, PeerSource(self._peers, locate, patience=patience)))

        listings: list[Listing] = []
        await race(fetch(), watch_holder())
        await self._storage.finish_receiving(task.id, listings[0])
        return listings[0].length

    async def _reuse(self, task: Task, name: str) -> int:
        """Make the file of the task's source the complete download of this one."""
        source = self._replica.state.tasks.get(task.source)
        result = source.result if source else None

        def locate() -> tuple[FilesRef, list[Member]]:
            current = self._replica.state.tasks.get(task.source)
            if current is None or result is None or current.result != result:
                raise NotFound("failure.copy")
            senders = senders_of(current, folders_of(self._replica.state.members))
            return FilesRef(current.id, FilesKind.STORED, result.manifest), senders

        def limit() -> int:
            options = self._replica.state.tasks.get(task.id, task).spec.options  # it changes without a new attempt
            return int(aria2_options.size().normalize(options.get("max-download-limit", "0")))

        listing = await self._fetch(task, PeerSource(self._peers, locate), Throttle(limit), self._bandwidth.throttle)
        if result is None or [(file.size, file.length) for file in listing.files] != [(result.total_bytes,) * 2]:
            raise NotFound("failure.copy")
        modified = listing.files[0].modified if task.spec.options.get("remote-time") == "true" else 0
        listing = Listing(files=(transfer.whole_file(_REUSED, result.total_bytes, modified),))
        await self._storage.finish_receiving(task.id, listing, task.spec.checksum)
        files = (StagedFile(_REUSED, name),)
        await self._storage.sync(PublishRequest(task.id, task.attempt, "", content_hash(task.spec), files=files))
        return listing.length

    async def _fetch(self, task: Task, source: Source, *throttles: Throttle) -> Listing:
        incoming = await self._storage.begin_receiving(task.id)
        running = self._running[task.id] = transfer.Transfer(source, incoming, throttles=throttles, slots=self._slots)
        try:
            with self._bandwidth.used_by(running):
                return await running.run()
        finally:
            self._running.pop(task.id, None)

    async def _delete_partial(self, task_id: str) -> None:
        """Delete an incomplete transfer, which aria2 can't use. Repeat until that succeeds."""
        while True:
            try:
                await self._storage.open(task_id, discard_existing=True)
            except AriaClusterError as error:
                log.warning("partial transfer not removed", task=task_id, reason=error.detail)
                await asyncio.sleep(RETRY_DELAY_S)
            else:
                return


class HandoffSource:
    """Offers partial downloads to other nodes. `writes` returns whether this node's aria2 has, or may have, a download
    of the task."""

    def __init__(self, replica: Replica, storage: DownloadStorage, writes: Callable[[str], bool]) -> None:
        self._replica = replica
        self._storage = storage
        self._writes = writes
        self._sources: OrderedDict[FilesRef, Source] = OrderedDict()

    async def source(self, ref: FilesRef) -> Source:
        """Return the partial download that the attempt `ref.version` continues. Errors as `PeerClient.fetch_listing`."""
        self._check(ref)
        if ref not in self._sources:
            source = await self._storage.partial_source(ref.task_id)
            self._check(ref)  # the task may have changed meanwhile
            if source is None:
                raise NotFound("handoff.no_partial", id=ref.task_id)
            self._sources[ref] = source
            log.info("partial download offered", task=ref.task_id, attempt=ref.version)
        self._sources.move_to_end(ref)
        while len(self._sources) > CACHE_SIZE:
            self._sources.popitem(last=False)
        return self._sources[ref]

    def _check(self, ref: FilesRef) -> None:
        """Raise an error unless that attempt, on another node, is to continue from the files here and nothing writes to
        them."""
        task_id, attempt = ref.task_id, int(ref.version) if ref.version.isdecimal() and len(ref.version) < 19 else 0
        task = self._replica.state.tasks.get(task_id)
        if task is None and task_id in self._replica.state.removed_ids:
            raise NotFound("handoff.removed", id=task_id)
        if task is None or task.attempt < attempt:
            raise NotReady("handoff.unknown_attempt")
        if task.attempt != attempt or task.holder != self._replica.node_id:
            raise NotFound("handoff.no_data", attempt=str(attempt), id=task_id)
        if self._writes(task_id):
            raise NotReady("handoff.in_use")
