"""Run the transfers that bring a task's data from another node instead of from its server, and track their progress.

A transfer is either a hand-off of a partial download (`handoff.py`) or the reuse of a finished file (`reuse.py`), which may
have to be searched for first. The check of a torrent's existing files counts as such a search, and so does that of a file
whose checksum the user has corrected.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Task
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.files.fetch_and_verify import MAX_TRANSFERS
from ariacluster_node.files.peer_transfers import Bandwidth
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import TaskErrors
from ariacluster_node.storage import transfer
from ariacluster_node.storage.interface import DownloadStorage, Incoming, Inventory, RefusedFile, Source
from ariacluster_node.system.check_meter import CheckMeter
from ariacluster_node.system.concurrency import Throttle
from ariacluster_node.worker.handoff import HandoffTarget
from ariacluster_node.worker.reconcile import StartTransfer, Transfer
from ariacluster_node.worker.reuse import ContentSearch, ExistingFiles, FileReuse, can_search, recheck

log = structlog.get_logger()

DELETE_RETRY_S = 0.5
"""Seconds between attempts to delete the files of an abandoned transfer."""


class IncomingTransfers:
    """Runs the hand-offs and reuses that fill this node's staging folders, in the background, and reports their progress."""

    def __init__(
        self,
        replica: Replica,
        storage: DownloadStorage,
        peers: PeerClient,
        bandwidth: Bandwidth,
        search: ContentSearch,
        existing: ExistingFiles,
        errors: TaskErrors,
        on_end: Callable[[], None],
    ) -> None:
        """`on_end` is called whenever a transfer ends, successfully or not."""
        self._replica = replica
        self._storage = storage
        self._handoff = HandoffTarget(replica, storage, peers)
        self._reuse = FileReuse(replica, storage, peers, bandwidth)
        self._search = search
        self._existing = existing
        self._searched: set[tuple[str, int]] = set()
        """The attempts that have not found their content at home, each as task id and number."""
        self._bandwidth = bandwidth
        self._group: asyncio.TaskGroup | None = None
        self._states: dict[str, Transfer] = {}
        self._work: dict[str, asyncio.Task[None]] = {}
        self._running: dict[str, transfer.Transfer] = {}
        self._checks: dict[str, CheckMeter] = {}
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self._errors = errors
        self._on_end = on_end

    def attach(self, group: asyncio.TaskGroup) -> None:
        """Forget all transfers, and run future ones in `group`. Each start of the worker's loop brings a new task group."""
        self._states, self._work, self._running, self._checks = {}, {}, {}, {}
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self._group = group

    def states(self) -> dict[str, Transfer]:
        """Return the state of each transfer by task id, including ended ones until they are dropped."""
        waiting = {
            task_id: msgspec.structs.replace(self._states[task_id], waits_for=turn.waits_for)
            for task_id, turn in self._search.turns.items()
        }
        checking = {
            task_id: msgspec.structs.replace(self._states[task_id], checked=meter.checked)
            for task_id, meter in self._checks.items()
        }
        return (
            self._states
            | checking
            | waiting
            | {
                task_id: msgspec.structs.replace(
                    self._states[task_id],
                    total=self._whole_size(task_id, running.total),
                    completed=running.completed,
                    speed=running.speed,
                    checked=self._checks[task_id].checked,
                )
                for task_id, running in self._running.items()
            }
        )

    def received(self, task_id: str) -> int:
        """Return the bytes that the task's running transfer has brought; 0 if it has none."""
        return self._running[task_id].completed if task_id in self._running else 0

    def searches(self, task: Task) -> bool:
        """Return whether the task's attempt has yet to look for its content at home, or is doing so."""
        return (task.id, task.attempt) not in self._searched and (can_search(task) or task.checks_existing_files)

    def end_search(self, task: Task) -> None:
        """Note that the task's attempt has not found its content at home."""
        self._searched.add((task.id, task.attempt))

    def keep_only(self, tasks: Iterable[Task]) -> None:
        """Forget the searches of all attempts but the current ones of these tasks."""
        self._searched &= {(task.id, task.attempt) for task in tasks}

    def _whole_size(self, task_id: str, transfer_bytes: int) -> int:
        """Return the full size of the task's files in bytes, or 0 if it is unknown.

        For a hand-off, this is more than `transfer_bytes`, because only the downloaded part is transferred.
        """
        task = self._replica.state.tasks.get(task_id)
        return task.size if task and task.holder and not task.source else transfer_bytes

    def begin(self, task: Task, name: str = "", refused: RefusedFile | None = None) -> None:
        """Start a transfer: reuse the file of `task.source`, or else fetch the task's partial download, or else search.

        `name` is the name under which a reused file will be published. With `refused`, only check that file again.
        """
        assert self._group is not None  # The worker calls `attach` before it begins any transfer.
        # With a total, the task is reported as started. That keeps the leader from moving it to a node with a free slot.
        total = task.size if refused or task.checks_existing_files else 0
        self._states[task.id] = Transfer(attempt=task.attempt, total=total)
        self._work[task.id] = self._group.create_task(self._run(task, name, refused))

    async def drop(self, task_id: str) -> None:
        """Cancel and forget the task's transfer. When this returns, the transfer no longer writes to the disk."""
        if (work := self._work.pop(task_id, None)) is not None:
            work.cancel()
            await asyncio.wait({work})
        self._states.pop(task_id, None)

    async def _run(self, task: Task, name: str, refused: RefusedFile | None) -> None:
        """Run a transfer, and store how it has ended. After an unexpected error, the transfer is forgotten instead."""
        try:
            try:
                length = await self._fetch(task, name, refused)
                if length is not None:
                    log.info("transfer complete", task=task.id, holder=task.holder, bytes=length)
            except AriaClusterError as error:
                log.warning("transfer abandoned", task=task.id, holder=task.holder, reason=error.detail)
                length = None
                await self._delete_partial(task)
            self._states[task.id] = Transfer(
                attempt=task.attempt,
                ended=True,
                succeeded=length is not None,
                total=self._whole_size(task.id, length or 0),
                completed=length or 0,
            )
        except GatewayError as error:
            self._states[task.id] = Transfer(attempt=task.attempt, ended=True, refusal=error.message)
        except Exception as error:
            self._states.pop(task.id, None)
            self._errors.record(task.id, StartTransfer.__name__, error)
        finally:
            self._on_end()

    async def _fetch(self, task: Task, name: str, refused: RefusedFile | None) -> int | None:
        """Return the bytes that the transfer has brought; None if a search has found nothing."""
        receive = partial(self._receive, task)
        self._checks[task.id] = CheckMeter()
        try:
            with self._checks[task.id].measuring():
                if refused:
                    return await recheck(self._storage, task, refused)
                if task.source:
                    return await self._reuse.fetch(task, name, receive)
                if task.holder is None and task.checks_existing_files:
                    return await self._existing.borrow(task)
                if task.holder is None:
                    return await self._search.fetch(task, partial(self._transfer, task))
                return await self._handoff.fetch(task, receive)
        finally:
            self._running.pop(task.id, None)
            self._checks.pop(task.id, None)

    async def _receive(self, task: Task, source: Source, throttles: tuple[Throttle, ...] = ()) -> Inventory:
        """Copy the files of `source` into the task's staging folder, and return their list."""
        incoming = await self._storage.begin_receiving(task.id, task.spec.destination)
        return await self._transfer(task, source, incoming, throttles)

    async def _transfer(
        self, task: Task, source: Source, incoming: Incoming, throttles: tuple[Throttle, ...]
    ) -> Inventory:
        running = self._running[task.id] = transfer.Transfer(source, incoming, throttles=throttles, slots=self._slots)
        with self._bandwidth.used_by(running):
            return await running.run()

    async def _delete_partial(self, task: Task) -> None:
        """Delete the files of an incomplete transfer, which aria2 can't use. Retry until that succeeds."""
        while True:
            try:
                await self._storage.open(task.id, discard_existing=True, dir=task.spec.destination)
            except AriaClusterError as error:
                log.warning("partial transfer not removed", task=task.id, reason=error.detail)
                await asyncio.sleep(DELETE_RETRY_S)
            else:
                return
