"""Make this node's download folder match the table: decide when each task gets its turn, and obey the removals.

Level-triggered: a task that is noticed is compared with the folder anew, so a lost notice or a restart costs only time. Of the
nodes that share a folder, one is the keeper of each copy (`Folder.keeper`); all of them obey removals.
"""

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum
from itertools import islice
from math import inf
from typing import NamedTuple

import structlog

from ariacluster.domain.errors import AriaClusterError, NoLeader, NotFound, NotReady, UnknownOutcome, explain
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import Copy, CopyJob, CopyState, Task, TaskState
from ariacluster.messages import shorten
from ariacluster.timing import loop_time
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.fetch_and_verify import CopyFetcher
from ariacluster_node.files.group_space import ReadPage
from ariacluster_node.files.group_transfer import BeforeReport
from ariacluster_node.files.peer_transfers import Bandwidth, StoredSource
from ariacluster_node.state.commands import SetFolder
from ariacluster_node.state.file_locations import INCOMPLETE, folders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.storage.check_results import Depth
from ariacluster_node.storage.interface import BLOCK_BYTES, Source
from ariacluster_node.storage.manifests import Fate, Manifests
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, run_all, until_next

log = structlog.get_logger()

INTERVAL_S = 2.0
"""Seconds between two looks at the folder's marker, and at least between two audits of a copy."""

AUDITED_TASKS_PER_S, AUDITED_FILES_PER_S = 20, 500
"""This takes about 2 % of a core."""

FIRST_PAUSE_S, MAX_PAUSE_S = 0.5, 30.0
"""Seconds until failed work is tried again. The pause doubles each time."""

ARRIVAL_S = 5.0
"""Seconds for which a copy that has just arrived in another folder needs no check. The limit applies twice: until this node
learns of the arrival, and from then until it acts."""

IDLE_INTERVAL_S = 300.0
"""Seconds after which a loop runs even if nothing has woken it, because a disk may have recovered."""

REFRESH_S = 2.0
"""Seconds for which a request waits for a check and its report."""

PASS_ON_S = 0.5
"""Seconds after which a node that waits to pass bytes on looks at its copy again."""

TASKS_PER_STEP = 200
"""Tasks that are looked at before others get a turn on the event loop, and that share the fsync of a removal."""


HASH_REST = 2
"""While downloads or transfers run, the hasher rests this many times as long as it has worked."""


class _Lane(Enum):
    """Kinds of work, which don't wait for each other."""

    JOB = "fetch for a user"
    RULE = "fetch for `copies`"
    SMALL = "fetch a few bytes"
    FOLLOW = "follow a download"
    VERIFY = "read all bytes"
    CHECK = "check and drop"


_FETCHING = {_Lane.JOB: 16, _Lane.RULE: 8, _Lane.SMALL: 8, _Lane.FOLLOW: 64}
_WIDTH = {**_FETCHING, _Lane.VERIFY: 1, _Lane.CHECK: 8}
"""Tasks at a time. Most that fetch wait for one of `MAX_TRANSFERS`, or for their download."""


class _Running(NamedTuple):
    """`goal`: the work is useless once the task has another one."""

    lane: _Lane
    goal: object
    work: asyncio.Task[None]


class _Pause(NamedTuple):
    """`until` is loop time."""

    until: float
    seconds: float


class FolderReconciler:
    """Runs on every node that has a download folder. `undeleted`: why files of removed tasks are still there, by task id."""

    def __init__(
        self,
        replica: Replica,
        files: StoredFiles,
        peers: PeerClient,
        bandwidth: Bandwidth,
        clock: Clock,
        node_timeout: float,
        read_page: ReadPage,
        before_report: BeforeReport | None = None,
    ) -> None:
        self.fetcher = CopyFetcher(replica, files, peers, bandwidth, read_page, before_report)
        self.undeleted: dict[str, str] = {}
        self._replica = replica
        self._files = files
        self._bandwidth = bandwidth
        self._clock = clock
        self._node_timeout = node_timeout
        self._started_at: int | None = None
        self._away_since: float | None = None
        self._needs_scan = self._members_changed = False
        self._noticed: dict[str, None] = {}
        self._restarted: set[str] = set()
        """Tasks that are downloaded again within one attempt, so that files from before an edit may be left."""
        self._lanes: dict[_Lane, dict[str, None]] = {lane: {} for lane in _Lane}
        self._running: dict[str, _Running] = {}
        self._again: set[str] = set()
        self._tried_to_hash: set[tuple[str, str]] = set()
        self._pauses: dict[str, _Pause] = {}
        self._removed: dict[str, None] = {}
        self._slow_removals: asyncio.Queue[str] = asyncio.Queue()
        self._tombstones: set[str] = set()
        """Those that are not obeyed yet. The state forgets the oldest ones while very many tasks are removed at once."""
        self._arrivals: dict[str, tuple[Task, dict[str, float]]] = {}
        self._removed_surplus: dict[str, Task] = {}
        """Groups that were removed from the list before this folder had dropped its surplus copy."""
        self._wake, self._wake_remover, self._wake_hasher = WakeEvent(), WakeEvent(), WakeEvent()
        replica.watch(self._on_applied)
        files.look_up_tasks_with(self._fate_of)

    async def run(self) -> None:
        """Run until cancelled."""
        self._started_at, self._needs_scan = self._clock.now(), True
        try:
            async with asyncio.TaskGroup() as group:
                for loop in (
                    self._watch_folder,
                    self._audit,
                    self._obey_removals,
                    self._obey_slow_removals,
                    self._hash,
                ):
                    group.create_task(loop())
                while True:
                    await self._wake.wait(until_next(INTERVAL_S))
                    if self._may_work:
                        await self._sort_noticed()
                        self._start_work(group)
        finally:
            self._started_at = None
            self._running.clear()

    def enqueue(self, task_ids: Iterable[str]) -> None:
        """Have these tasks compared with the folder soon."""
        if self._started_at is not None:
            self._noticed.update(dict.fromkeys(task_ids))
            self._wake()

    def on_staging_deleted(self, task_ids: Iterable[str]) -> None:
        """Note that the worker is done with these tasks. Usually, the table knows all about their files."""
        for task_id in task_ids:
            task = self._replica.state.tasks.get(task_id)
            if task is None or task.attempt > 1 or task.listing or task_id in self._restarted or self._has_work(task):
                self.enqueue([task_id])
            if task is not None and self._replica.is_assigned_here(task):
                self._restarted.add(task_id)
            else:
                self._restarted.discard(task_id)

    async def refresh(self, task: Task, timeout: float | None = REFRESH_S) -> None:
        """Check the task's copy, and let the table know what is wrong with it. After `timeout` seconds, it happens later."""
        copy = task.copy_in(self._files.folder)
        if (
            task.result
            and copy
            and copy.state not in (*INCOMPLETE, CopyState.DROPPING)
            and self.fetcher.is_responsible_for(task)
        ):
            try:
                async with asyncio.timeout(timeout):
                    await self.fetcher.check(task)
            except (AriaClusterError, TimeoutError):
                self.enqueue([task.id])
            except asyncio.CancelledError:
                self.enqueue([task.id])  # The check goes on, and makes the next one quick.
                raise

    async def refresh_all(self, task_ids: list[str]) -> None:
        """Like `refresh`, for many tasks, but wait for the end. Raises `AriaClusterError`."""
        faulty: list[str] = []

        async def check(task: Task) -> None:
            if (await self.fetcher.check(task)).faults:
                faulty.append(task.id)

        for start in range(0, len(task_ids), TASKS_PER_STEP):
            copies = {
                task.result.manifest: (task, copy)
                for task in map(self._replica.state.tasks.get, task_ids[start : start + TASKS_PER_STEP])
                if task and task.result and (copy := task.copy_in(self._files.folder))
                if copy.state not in (*INCOMPLETE, CopyState.DROPPING) and not copy.surplus
            }
            intact = await self._files.intact_among(key for key, (task, _) in copies.items() if not task.listing)
            suspects = [
                task for key, (task, copy) in copies.items() if key not in intact or copy.state is not CopyState.STORED
            ]
            try:
                if suspects:
                    await run_all(*map(check, suspects))
            except BaseException:
                self.enqueue(task.id for task in suspects)  # the check goes on, and makes the next one quick
                raise
        for task in map(self._replica.state.tasks.get, faulty):
            if task and (copy := task.copy_in(self._files.folder)) and copy.state is CopyState.STORED:
                raise NotReady("file_error.outdated")  # the report was refused, for example without a leader

    async def source(self, ref: FilesRef) -> Source:
        """Return the files of this folder that another node asks for."""

        def on_fault() -> None:
            self.enqueue([ref.task_id])

        if ref.kind is FilesKind.PROVEN:
            try:
                await self.fetcher.prove(ref)
            except BaseException:
                # If the other node has given up waiting, the check goes on here and makes its next proof quick.
                on_fault()
                raise
        return StoredSource(self._files, ref.version, on_fault, is_suspect=ref.kind is FilesKind.SUSPECT)

    async def pass_on(self, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        """Return bytes for the next node of a chain, once they have arrived here. That node decides how long it waits."""
        deadline = loop_time() + MAX_PAUSE_S
        while (task := self._replica.state.tasks.get(ref.task_id)) and loop_time() < deadline:
            copy, transfer = task.copy_in(self._files.folder), self.fetcher.transfer_of(task.id, number)
            if task.result and copy and copy.state is CopyState.STORED:
                return await self._files.read(task.result.manifest, number, offset, length)
            if task.listing and transfer is None:
                with suppress(NotFound):  # The file may have been published already.
                    return await self._files.read(task.id, number, offset, length)
            # The transfer may begin or end meanwhile.
            with suppress(TimeoutError, AriaClusterError):
                async with asyncio.timeout(PASS_ON_S):
                    if transfer:
                        return await transfer.pass_on(number, offset, length)
            await asyncio.sleep(PASS_ON_S / 50)
        raise NotFound("failure.copy")

    # -- notice ---------------------------------------------------------------------------------------------------

    @property
    def _may_work(self) -> bool:
        return self._replica.has_own_tasks and self._away_since is None

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if self._started_at is None:
            return
        if applied is None or applied.members_changed:
            self._needs_scan, self._members_changed = self._needs_scan or applied is None, True
            self._wake()
        for before, after in applied.changes if applied else ():
            if after is None and before and before.attempt:
                if self._replica.state.removed_ids.get(before.id):
                    self._tombstones.add(before.id)
                elif before.listing and (copy := before.copy_in(self._files.folder)) and copy.surplus:
                    self._removed_surplus[before.id] = before
                self.enqueue([before.id])
            elif after and (after.copies or (before and before.copies)):
                self._on_changed(before or after, after, is_new=before is None)

    def _on_changed(self, before: Task, after: Task, *, is_new: bool) -> None:
        folder = self._files.folder
        old, new = before.copy_in(folder), after.copy_in(folder)
        has_new_files = after.result is not None and (is_new or after.result is not before.result)
        if has_new_files and new and after.result and after.result.total_bytes > BLOCK_BYTES:
            self._tried_to_hash.discard((after.id, after.result.manifest))
            self._wake_hasher()
        if has_new_files and after.attempt > 1:  # a former member may have left a partial file
            self._wake_remover()
        # The report of an error must not end the pause that follows it. A retry does.
        if _situation(before) != _situation(after) or (old and old.error and not (new and new.error)):
            self._pauses.pop(after.id, None)
        if (has_new_files and (after.attempt > 1 or is_new)) or self._has_work(before) or self._has_work(after):
            self.enqueue([after.id])
        if new is not None:
            self._note_arrivals(before, after)

    def _note_arrivals(self, before: Task, after: Task) -> None:
        """Remember the copies that have just arrived to replace this folder's. Old log entries prove nothing, and a
        copy that was there before may be this very one, behind a mount."""
        since = max(self._started_at or 0, self._clock.now() - 1000 * ARRIVAL_S)
        arrivals = self._arrivals.pop(after.id, (after, {}))[1]
        for copy in after.copies:
            was = before.copy_in(copy.folder) or copy
            is_replacement = was.job is CopyJob.DELIVERY or was.replaces == self._files.folder
            is_new = (was.state, copy.state) == (CopyState.WANTED, CopyState.STORED)
            if is_replacement and is_new and was.arrived_at != copy.arrived_at >= since:
                arrivals[copy.folder] = time.time()
        arrivals.pop(self._files.folder, None)
        if arrivals:
            self._arrivals[after.id] = after, arrivals

    def _has_work(self, task: Task) -> bool:
        copy = task.copy_in(self._files.folder)
        return copy is not None and bool(copy.job or copy.verify or copy.surplus or copy.state is CopyState.DROPPING)

    def _fresh_arrivals(self, task_id: str) -> dict[str, float]:
        found = self._arrivals[task_id][1] if task_id in self._arrivals else {}
        return {folder: at for folder, at in found.items() if 0 <= time.time() - at < ARRIVAL_S}

    async def _watch_folder(self) -> None:
        """Record in the table which folder this node has, and whether it has been away for `node_timeout`."""
        while True:
            folder, is_away, now = self._files.folder, await self._files.is_away(), loop_time()
            if not is_away and (self._away_since is not None or folder != self._files.folder):
                self._needs_scan = self._members_changed = True
                self._wake()
            self._away_since = None if not is_away else now if self._away_since is None else self._away_since
            state = self._replica.state
            timeout = self._node_timeout if state.settings.node_timeout is None else state.settings.node_timeout
            if (me := state.members.get(self._replica.node_id)) and self._replica.ready:
                is_lost = self._away_since is not None and (me.folder_away or now - self._away_since >= timeout)
                if (me.folder_marker, me.folder_away) != (self._files.folder, is_lost):
                    with suppress(AriaClusterError):
                        await self._replica.change(SetFolder(me.id, self._files.folder, is_lost))
            for task_id in [task_id for task_id in self._arrivals if not self._fresh_arrivals(task_id)]:
                del self._arrivals[task_id]
            await asyncio.sleep(until_next(INTERVAL_S))

    async def _audit(self) -> None:
        """Notice the copies that somebody relies on, or whose disk may be back, at a bounded rate."""
        while True:
            await asyncio.sleep(until_next(INTERVAL_S))
            for count, task_id in enumerate(list(self._replica.state.watched), 1):
                task = self._replica.state.tasks.get(task_id)
                copy = task.copy_in(self._files.folder) if task else None
                if task and task.result and copy and _is_audited(task, copy):
                    self.enqueue([task_id])
                    await asyncio.sleep(1 / AUDITED_TASKS_PER_S + task.result.file_count / AUDITED_FILES_PER_S)
                if count % TASKS_PER_STEP == 0:
                    await asyncio.sleep(0.1)

    async def _sort_noticed(self) -> None:
        if self._needs_scan:
            with suppress(AriaClusterError):
                await self._scan()
        if self._members_changed:  # a folder may be back, or have another keeper
            self._members_changed = False
            self._wake_remover()
            self._noticed |= dict.fromkeys(self._pauses)
            self._pauses.clear()
            for count, task_id in enumerate(list(self._replica.state.watched), 1):
                if (task := self._replica.state.tasks.get(task_id)) and self._has_work(task):
                    self._noticed[task_id] = None
                if count % TASKS_PER_STEP == 0:
                    await asyncio.sleep(0)
        noticed, self._noticed = self._noticed, {}
        for count, task_id in enumerate(noticed, 1):
            task = self._replica.state.tasks.get(task_id)
            if running := self._running.get(task_id):
                self._again.add(task_id)
                if running.lane is not _Lane.CHECK and running.goal != self._goal_of(task):
                    running.work.cancel()
            elif task is None:
                self._removed[task_id] = None
                self._wake_remover()
            else:
                self._lanes[self._lane_of(task)][task_id] = None
            if count % TASKS_PER_STEP == 0:
                await asyncio.sleep(0)

    async def _scan(self) -> None:
        """Notice the tasks whose files in the folder are not those that the table lists, after this node has missed changes."""
        self._needs_scan = False
        try:
            manifests, incoming = await self._files.from_manifests(Manifests.tasks), await self._files.incoming_tasks()
        except BaseException:
            self._needs_scan = True
            raise
        self._members_changed = True
        self._noticed |= dict.fromkeys(incoming)
        self._wake_hasher()
        for count, (task_id, manifest_id) in enumerate(manifests, 1):
            task = self._replica.state.tasks.get(task_id)
            if not (task and task.result and task.result.manifest == manifest_id and task.copy_in(self._files.folder)):
                self._noticed[task_id] = None
            if count % TASKS_PER_STEP == 0:
                await asyncio.sleep(0)

    # -- work -----------------------------------------------------------------------------------------------------

    def _lane_of(self, task: Task) -> _Lane:
        copy = task.copy_in(self._files.folder)
        if copy is None or not (copy.job or copy.verify) or not self.fetcher.is_responsible_for(task):
            return _Lane.CHECK
        if copy.verify and (task.result or task.listing):
            return _Lane.VERIFY
        if not (copy.job and folders_of(self._replica.state.members)[copy.folder].takes_files):
            return _Lane.CHECK
        if task.listing and (task.state is TaskState.CANCELED or self._runs_here(task)):
            return _Lane.CHECK
        if task.result is None or task.result.total_bytes <= BLOCK_BYTES:
            return _Lane.SMALL if task.result else _Lane.FOLLOW
        return _Lane.RULE if copy.job is CopyJob.RULE else _Lane.JOB

    def _runs_here(self, task: Task) -> bool:
        """Return whether a node of this folder is downloading the task."""
        member = self._replica.state.members.get(task.assigned_to or "")
        return member is not None and member.folder == self._files.folder

    def _goal_of(self, task: Task | None) -> object:
        lane = task and self._lane_of(task)
        return task.spec.dir if task and lane in _FETCHING else lane

    def _start_work(self, group: asyncio.TaskGroup) -> None:
        for lane, waiting in self._lanes.items():
            room = _WIDTH[lane] - sum(running.lane is lane for running in self._running.values())
            for task_id in list(islice(waiting, max(0, room))):
                del waiting[task_id]
                task = self._replica.state.tasks.get(task_id)
                if task is None or task_id in self._running or self._lane_of(task) is not lane:
                    self.enqueue([task_id])
                elif not self._is_paused(task_id):
                    work = group.create_task(self._run(task.id, lane))
                    work.add_done_callback(lambda _, task_id=task_id: self._on_done(task_id))  # type: ignore[misc]
                    self._running[task_id] = _Running(lane, self._goal_of(task), work)
                self._wake()

    def _on_done(self, task_id: str) -> None:
        running = self._running.pop(task_id, None)
        if task_id in self._again or (running and running.lane is not _Lane.CHECK and running.work.cancelled()):
            self._again.discard(task_id)
            self.enqueue([task_id])
        self._wake()

    async def _run(self, task_id: str, lane: _Lane) -> None:
        try:
            if task := self._replica.state.tasks.get(task_id):
                await self._reconcile(task, lane)
        except Exception as error:
            self._pause(task_id, error)
            # These errors say that the cluster or the task is changing, and nothing about the copy.
            if not isinstance(error, NotReady | NoLeader | UnknownOutcome):
                with suppress(AriaClusterError):
                    await self.fetcher.report_error(task_id, explain(error))
        else:
            self._pauses.pop(task_id, None)

    async def _reconcile(self, task: Task, lane: _Lane) -> None:
        copy, is_keeper = task.copy_in(self._files.folder), self.fetcher.is_responsible_for(task)
        if task.kept_manifests and (copy is None or copy.state is CopyState.WANTED):
            await self.fetcher.adopt(task)
        if copy and copy.state is CopyState.PARTIAL and lane is _Lane.VERIFY:
            await self.fetcher.verify_partial(task, copy)
            return
        if copy and lane in _FETCHING:
            await self.fetcher.fetch(task, copy)
            return
        # The keepers of a canceled group keep their jobs for its next run.
        has_job = copy and copy.job and is_keeper and task.state is not TaskState.CANCELED
        # A running group puts its files together in the same place.
        if not has_job and not (task.listing and self._runs_here(task)):
            await self.fetcher.discard(task.id)
        if task.result is None:
            return
        known = {head.id for head in await self._files.from_manifests(lambda manifests: manifests.heads_of(task.id))}
        if copy is None and task.result.manifest in known:
            await self._files.finish_publishing(task.result.manifest)
            await self.fetcher.check(task)
        elif copy and is_keeper and copy.state is not CopyState.WANTED:
            if copy.state not in (CopyState.PARTIAL, CopyState.DROPPING):
                findings = await self.fetcher.check(task, Depth.FULL if lane is _Lane.VERIFY else Depth.QUICK)
                # A surplus copy can only go once this folder has the bytes of each file.
                if not copy.surplus and any(other.surplus for other in task.copies):
                    await self.fetcher.fetch_originals(task, findings)
            if (copy.surplus or copy.state is CopyState.DROPPING) and lane is _Lane.CHECK and not copy.job:
                await self.fetcher.drop(task, copy, self._fresh_arrivals(task.id))
        for manifest_id in known - {task.result.manifest, *task.kept_manifests} if lane is _Lane.CHECK else ():
            await self.fetcher.drop_other_attempt(task, manifest_id)

    def _is_paused(self, task_id: str) -> bool:
        return task_id in self._pauses and self._pauses[task_id].until > loop_time()

    def _pause(self, task_id: str, error: Exception) -> None:
        before = self._pauses.get(task_id)
        seconds = min(2 * before.seconds, MAX_PAUSE_S) if before else FIRST_PAUSE_S
        self._pauses[task_id] = _Pause(loop_time() + seconds, seconds)
        asyncio.get_running_loop().call_later(seconds + 0.01, self.enqueue, [task_id])
        if not isinstance(error, AriaClusterError):
            log.error("work for a task failed", task=task_id, work="copy", again_in=seconds, exc_info=error)
        else:
            (log.debug if before else log.info)("copy postponed", task=task_id, reason=error.detail)

    # -- removed tasks --------------------------------------------------------------------------------------------

    def _fate_of(self, task_id: str) -> Fate:
        state = self._replica.state
        if task_id in state.tasks:
            return Fate.LISTED
        return Fate.DELETED if task_id in self._tombstones or state.removed_ids.get(task_id) else Fate.GONE

    async def _obey_removals(self) -> None:
        while True:
            await self._wake_remover.wait(IDLE_INTERVAL_S)
            if not self._removed:  # a disk may have been away when the job of its incoming files ended
                with suppress(AriaClusterError):
                    self.enqueue(await self._files.incoming_tasks())
            while task_ids := list(islice(self._removed, TASKS_PER_STEP)):
                for task_id in task_ids:
                    del self._removed[task_id]
                await self._remove(task_ids, max_bytes=BLOCK_BYTES)
            with suppress(AriaClusterError):
                if self._may_work and self._replica.has_all_tasks:
                    await self._files.discard_abandoned(self._replica.state.members, self._has_ended)

    def _has_ended(self, task_id: str) -> bool:
        """Return whether the task was removed or canceled, or a current member has completed it."""
        state = self._replica.state
        if (task := state.tasks.get(task_id)) is None:
            return task_id in state.removed_ids
        return task.state is TaskState.CANCELED or (task.state is TaskState.COMPLETED and task.node in state.members)

    async def _obey_slow_removals(self) -> None:
        """Delete the files that must be read first, such as those on exFAT. That may take hours, and holds up no others."""
        while True:
            await self._remove([await self._slow_removals.get()])

    async def _remove(self, task_ids: list[str], max_bytes: float = inf) -> None:
        try:
            await self._remove_now([task_id for task_id in task_ids if not self._is_paused(task_id)], max_bytes)
        except AriaClusterError as error:
            for task_id in task_ids:
                self._pause(task_id, error)

    async def _remove_now(self, task_ids: list[str], max_bytes: float) -> None:
        """Forget the files of removed tasks, and delete those with a tombstone. Files of unknown tasks stay as they are:
        another cluster may share the folder. `max_bytes`: of one task that are read here.

        A group whose files stay keeps its manifest, so that a later one with the same source can inherit them.
        """
        heads = await self._files.from_manifests(lambda manifests: manifests.heads_of(*task_ids))
        incoming, staying = set(await self._files.incoming_tasks()), set()
        done: dict[str, list[str]] = {}
        for task_id in task_ids:
            manifests = [head for head in heads if head.task == task_id]
            with_data = task_id in self._tombstones or self._replica.state.removed_ids.get(task_id)
            try:
                if task_id in incoming:
                    await self.fetcher.discard(task_id)
                if manifests and await self._files.is_staged(task_id):
                    continue  # the worker notices it again when it is done
                if with_data:
                    checked = [await self._files.survey(head.id, Depth.SURE, max_bytes=max_bytes) for head in manifests]
                    if any(findings.unsure for findings in checked):
                        self._slow_removals.put_nowait(task_id)
                        continue
                    for manifest in manifests:
                        await self.fetcher.delete(task_id, manifest.id)
                elif arrivals := self._fresh_arrivals(task_id):
                    await self.fetcher.drop_removed(self._arrivals[task_id][0], arrivals)
                else:
                    staying.add(task_id)
                    if group := self._removed_surplus.pop(task_id, None):
                        await self.fetcher.drop_removed_group(group)
                if with_data is None:
                    done[task_id] = []
                    continue
                for manifest in manifests:
                    await self._files.release(manifest, is_deleted=task_id not in staying)
                    if manifest.has_parts:
                        await self._files.discard_originals(task_id)
                done[task_id] = [manifest.id for manifest in manifests if with_data or not manifest.has_parts]
            except Exception as error:
                self._pause(task_id, error)
                is_new, self.undeleted[task_id] = (
                    task_id not in self.undeleted,
                    shorten(explain(error), MAX_MESSAGE_CHARS),
                )
                if is_new:
                    await self.fetcher.record(Kind.TASK_ERROR, self.undeleted[task_id])
        if any(head.has_parts for head in heads):
            await self._files.forget_gone_groups()
        await self._files.from_manifests(
            lambda manifests: manifests.forget((one for ids in done.values() for one in ids), retire=staying)
        )
        self._tombstones -= done.keys()
        for task_id in done:
            self.undeleted.pop(task_id, None)
            self._pauses.pop(task_id, None)

    # -- hash -----------------------------------------------------------------------------------------------------

    async def _hash(self) -> None:
        """Hash the large downloads of this node, one at a time."""

        async def rest(worked: float) -> None:
            if self._replica.state.load_of(self._replica.node_id) or self._bandwidth.is_sending:
                await asyncio.sleep(HASH_REST * worked)

        tried = self._tried_to_hash
        while True:
            await self._wake_hasher.wait(IDLE_INTERVAL_S)
            with suppress(AriaClusterError):
                unhashed = await self._files.from_manifests(Manifests.unhashed)
                tried.intersection_update(unhashed)  # these have files that are missing or changed
                for task_id, manifest_id in (one for one in unhashed if one not in tried):
                    with suppress(AriaClusterError):
                        await self._files.hash(manifest_id, rest)
                        tried.add((task_id, manifest_id))


def _is_audited(task: Task, copy: Copy) -> bool:
    is_needed = bool(task.spec.copies) or task.state is TaskState.DELIVERING or copy.surplus
    return not copy.job and (is_needed or copy.state is CopyState.AWAY)


def _situation(task: Task) -> object:
    return (
        task.spec,
        task.state,
        [(copy.folder, copy.state, copy.job, copy.surplus, copy.verify) for copy in task.copies],
    )
