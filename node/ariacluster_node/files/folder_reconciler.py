"""Make this node's download folder match the cluster's state: decide when each task's copy is fetched, checked or deleted.

The work is level-triggered: a task that is enqueued is compared with the folder from scratch, so a missed change or a
restart only costs time. If several nodes share a folder, one of them works on each copy (`Folder.node_for`).
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from math import inf
from typing import NamedTuple

from ariacluster.domain.errors import (
    AriaClusterError,
    NoLeader,
    NotFound,
    NotReady,
    Unavailable,
    UnknownOutcome,
    explain,
)
from ariacluster.domain.task import Copy, CopyJob, CopyState, Task, TaskState
from ariacluster.timing import loop_time
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.background_hasher import BackgroundHasher
from ariacluster_node.files.copy_placement import may_fetch
from ariacluster_node.files.fetch_and_verify import CopyFetcher
from ariacluster_node.files.folder_plan import FETCHING, UNCHECKABLE, Lane, Step, plan, plan_review
from ariacluster_node.files.folder_sharing import FolderSharing
from ariacluster_node.files.groups.group_space import ReadPage
from ariacluster_node.files.groups.group_transfer import BeforeFetch, BeforeReport
from ariacluster_node.files.mount_watch import MountWatch
from ariacluster_node.files.peer_transfers import Bandwidth, StoredSource
from ariacluster_node.files.proven_deletion import ARRIVAL_S
from ariacluster_node.files.removals import Removals
from ariacluster_node.files.retry_delays import MAX_PAUSE_S, RetryDelays
from ariacluster_node.peers.status_report import disk_problem
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage.check_results import Depth
from ariacluster_node.storage.disk_account import NoRoom
from ariacluster_node.storage.interface import BLOCK_BYTES, Source
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, run_all, until_next

INTERVAL_S = 2.0
"""Seconds between two checks that the folder is mounted. Also the minimum between two routine checks of one copy."""

LEFTOVERS_INTERVAL_S = 300.0
"""Seconds between two routine searches for leftovers and files without digests, because a disk may have recovered."""

AUDITED_TASKS_PER_S, AUDITED_FILES_PER_S = 20, 500
"""The rate limits of the routine check that copies are still intact. At these rates, it takes about 6 % of a core."""

REFRESH_S = 2.0
"""Maximum seconds for which an API request waits until a copy has been checked and the result reported to the cluster."""

PASS_ON_S = 0.5
"""Seconds for which `pass_on` waits for one transfer, before it looks again at where the requested bytes are."""

TASKS_PER_STEP = 200
"""The number of tasks that a loop handles before it yields to the event loop."""

_WIDTH = {Lane.JOB: 16, Lane.RULE: 8, Lane.SMALL: 8, Lane.FOLLOW: 64, Lane.VERIFY: 1, Lane.CHECK: 8}
"""How many tasks each lane works on at a time.

The limits for fetching can be high, because most of these tasks only wait: for one of `MAX_TRANSFERS`, or for their
download.
"""


class _Running(NamedTuple):
    """The work that is running for one task."""

    lane: Lane
    goal: object
    """The task's goal (`_goal_of`) when the work was started or cancelled. If the goal changes, the work is cancelled."""
    work: asyncio.Task[None]


class FolderReconciler:
    """The service that keeps this node's download folder in line with the copies that the cluster's state lists for it.

    It sorts changed tasks into lanes and runs their work, one piece per task at a time. It also runs the `MountWatch`, the
    `Removals` and the `BackgroundHasher`.
    """

    def __init__(
        self,
        replica: Replica,
        files: StoredFiles,
        peers: PeerClient,
        bandwidth: Bandwidth,
        clock: Clock,
        schedule: CheckSchedule,
        node_timeout: float,
        read_page: ReadPage,
        before_report: BeforeReport | None = None,
        before_fetch: BeforeFetch | None = None,
    ) -> None:
        self.fetcher = CopyFetcher(replica, files, peers, bandwidth, read_page, before_report, before_fetch)
        self.schedule = schedule
        self._replica = replica
        self._files = files
        self._clock = clock
        self._started_at: int | None = None
        """When `run` began, in ms since the epoch. None while it is not running."""
        self._needs_scan = False
        """Whether changes of the state may have been missed, so that all manifests must be compared with it."""
        self._scanned = WakeEvent()
        self._members_changed = False
        self._member_ids = set(replica.state.members)
        """The members as of the last change, to tell one that joins or leaves from one that only sleeps or wakes."""
        self._no_path_to = replica.no_path_to
        """The members that this node couldn't reach when it last retried all open work."""
        self._enqueued: dict[str, None] = {}
        """The ids of the enqueued tasks that are not sorted into a lane (a work queue) yet, as an ordered set."""
        self._restarted: set[str] = set()
        """The ids of the tasks whose download has started over on this node within one attempt, as after an edit.

        Files that were published before the restart may be left in the folder, and must be cleaned up afterwards.
        """
        self._lanes: dict[Lane, dict[str, None]] = {lane: {} for lane in Lane}
        """The ids of the tasks that wait in each lane, as ordered sets."""
        self._running: dict[str, _Running] = {}
        self._again: set[str] = set()
        """Tasks that were enqueued while their work was running. They are enqueued again when it ends."""
        self._refusals: dict[str, tuple[NoRoom, float]] = {}
        """The error and its time for each task whose last try has failed for lack of space.

        Unlike `_delays`, these outlast a member that sleeps or wakes, because that frees no space.
        """
        self._wake = WakeEvent()
        self._arrivals = self.fetcher.deletion.arrivals
        self._delays = RetryDelays(self.enqueue)
        sharing = FolderSharing(replica, files, peers, read_page, self.enqueue)
        self.mount = MountWatch(replica, files, sharing, schedule, node_timeout, self._on_folder_back)
        self._hasher = BackgroundHasher(replica, files, bandwidth)
        self.removals = Removals(replica, files, self.fetcher, self.mount, self._delays, self.enqueue)
        replica.watch(self._on_applied)
        # The storage is opened before the replica exists, so it can't get this function in its constructor.
        files.look_up_tasks_with(self.removals.fate_of)

    async def run(self) -> None:
        """Run until cancelled."""
        self._started_at, self._needs_scan = self._clock.now(), True
        try:
            async with asyncio.TaskGroup() as group:
                for loop in (
                    self._watch_folder,
                    self.mount.watch_members,
                    self._audit,
                    self._find_outdated,
                    self.removals.run,
                    self.removals.run_slow,
                    self._hasher.run,
                ):
                    group.create_task(loop())
                while True:
                    await self._wake.wait(until_next(INTERVAL_S))
                    if self.mount.may_work:
                        await self._sort_into_lanes()
                        self._start_work(group)
        finally:
            self._started_at = None
            self._running.clear()

    def enqueue(self, task_ids: Iterable[str]) -> None:
        """Queue these tasks, so that their files in this folder are soon compared with the cluster's state."""
        if self._started_at is not None:
            self._enqueued.update(dict.fromkeys(task_ids))
            self._wake()

    def on_staging_deleted(self, task_ids: Iterable[str]) -> None:
        """React to the worker having deleted these tasks' staging folders: enqueue the tasks that may need a clean-up.

        A task needs it if it has pending work on its copy, or may have left files that the cluster's state doesn't list.
        That is rare.
        """
        for task_id in task_ids:
            task = self._replica.state.tasks.get(task_id)
            if task is None or task.attempt > 1 or task.is_group or task_id in self._restarted or self._has_work(task):
                self.enqueue([task_id])
            if task is not None and self._replica.is_assigned_here(task):
                self._restarted.add(task_id)
            else:
                self._restarted.discard(task_id)

    async def refresh(self, task: Task, timeout: float | None = REFRESH_S) -> None:
        """Check the task's copy in this folder now, and report to the cluster what is wrong with it.

        If that fails or takes more than `timeout` seconds, the task is enqueued instead.
        """
        copy = task.copy_in(self._files.folder)
        is_checkable = task.result and copy and copy.state not in UNCHECKABLE
        if is_checkable and self.fetcher.is_responsible_for(task):
            try:
                async with asyncio.timeout(timeout):
                    await self.fetcher.check(task)
                    # The user may have deleted links to intact files, and the next routine check may be an hour away.
                    if before_report := self.fetcher.context.before_report:
                        await before_report(task, False)
            except AriaClusterError, TimeoutError:
                self.enqueue([task.id])
            except asyncio.CancelledError:
                self.enqueue([task.id])  # Finish the check in the background, so that the next one is quick.
                raise

    async def refresh_all(self, task_ids: list[str]) -> None:
        """Check the copies of many tasks in this folder, without a timeout, and report what is wrong with them.

        Raises `AriaClusterError` if a check fails, or the cluster has not accepted the report of a fault.
        """
        faulty: list[str] = []

        async def check(task: Task) -> None:
            if (await self.fetcher.check(task)).faults:
                faulty.append(task.id)

        for start in range(0, len(task_ids), TASKS_PER_STEP):
            copies = {
                task.result.manifest: (task, copy)
                for task in map(self._replica.state.tasks.get, task_ids[start : start + TASKS_PER_STEP])
                if task and task.result and (copy := task.copy_in(self._files.folder))
                if copy.state not in UNCHECKABLE and copy.is_keeper
            }
            intact = await self._files.intact_among(key for key, (task, _) in copies.items() if not task.is_group)
            suspects = [
                task for key, (task, copy) in copies.items() if key not in intact or copy.state is not CopyState.STORED
            ]
            try:
                if suspects:
                    await run_all(*map(check, suspects))
            except BaseException:
                # Finish the checks in the background, so that the next ones are quick.
                self.enqueue(task.id for task in suspects)
                raise
        for task in map(self._replica.state.tasks.get, faulty):
            if task and (copy := task.copy_in(self._files.folder)) and copy.state is CopyState.STORED:
                raise NotReady("file_error.outdated")  # The report was refused, for example without a leader.

    async def source(self, ref: FilesRef) -> Source:
        """Return a `Source` for the files of this folder that another node asks for. For a proof, check them first."""

        def on_fault() -> None:
            self.enqueue([ref.task_id])

        if ref.kind is FilesKind.PROVEN:
            try:
                await self.fetcher.deletion.prove(ref)
            except BaseException:
                # The other node may have timed out. Finish the check in the background, so that its next request is quick.
                on_fault()
                raise
        return StoredSource(self._files, ref.version, on_fault, is_suspect=ref.kind is FilesKind.SUSPECT)

    async def pass_on(self, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        """Return bytes of a file that this node is still fetching itself, once they have arrived here.

        They go to the next node in a chain of receivers (see `peer_transfers`), which has its own, shorter timeout. Raises
        `NotFound` after `MAX_PAUSE_S`.
        """
        deadline = loop_time() + MAX_PAUSE_S
        while (task := self._replica.state.tasks.get(ref.task_id)) and loop_time() < deadline:
            copy, transfer = task.copy_in(self._files.folder), self.fetcher.transfer_of(task.id, number)
            if ref.generation and transfer is None:
                break  # Only a running transfer knows the generation of its bytes.
            if not ref.generation and task.result and copy and copy.state is CopyState.STORED:
                return await self._files.read(task.result.manifest, number, offset, length)
            if task.is_group and transfer is None:
                with suppress(NotFound):  # The file may have been published already.
                    return await self._files.read(task.id, number, offset, length)
            # Wait only briefly, because the transfer may begin or end meanwhile.
            with suppress(TimeoutError, NotFound, Unavailable):
                async with asyncio.timeout(PASS_ON_S):
                    if transfer:
                        return await transfer.pass_on(number, offset, length, ref.generation)
            await asyncio.sleep(PASS_ON_S / 50)
        raise NotFound("failure.copy")

    # -- enqueue --------------------------------------------------------------------------------------------------

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if self._started_at is None:
            return
        if applied is None or _is_activity(applied):
            self.schedule.note_activity()
        # A member that was removed may have left files.
        if (applied is None or applied.members_changed) and self._member_ids != self._replica.state.members.keys():
            self._member_ids = set(self._replica.state.members)
            self.schedule.note_activity()
        if applied is None:  # The whole state was replaced, so the changes are unknown.
            self._needs_scan = self._members_changed = True
            self._wake()
            return
        if applied.members_changed:
            self._members_changed = True
            self._wake()
        for before, after in applied.changes:
            if after is None and before and before.attempt:
                self._refusals.pop(before.id, None)
                self.removals.on_removed(before)
                self.enqueue([before.id])
            elif after and (after.copies or (before and before.copies)):
                self._on_changed(before or after, after, is_new=before is None)

    def _on_changed(self, before: Task, after: Task, *, is_new: bool) -> None:
        """React to a change of a task that has copies. For a task that `is_new`, `before` is the same as `after`."""
        folder = self._files.folder
        old, new = before.copy_in(folder), after.copy_in(folder)
        has_new_files = after.result is not None and (is_new or after.result is not before.result)
        if has_new_files and new and after.result and after.result.total_bytes > BLOCK_BYTES:
            self._hasher.on_new_files(after.id, after.result.manifest)
        # Look for leftovers, because a former member may have left a partial file of an earlier attempt.
        if has_new_files and after.attempt > 1:
            self.removals.wake()
        # Reporting an error changes the task, too, but must not end the delay after that error. A user's retry ends it.
        is_error_cleared = old and old.error and not (new and new.error)
        if _situation(before) != _situation(after) or is_error_cleared:
            self._delays.reset(after.id)
            self._refusals.pop(after.id, None)
        if (has_new_files and (after.attempt > 1 or is_new)) or self._has_work(before) or self._has_work(after):
            self.enqueue([after.id])
        # A folder that has never had the files counts as damaged only until another one reports them.
        if new and new.state is CopyState.DAMAGED and self.mount.sharing.has_relative_among(after.copies):
            self.enqueue([after.id])
        if new is not None:
            # Old log entries prove nothing, so an arrival counts only if it is recent and this service was running.
            since = max(self._started_at or 0, self._clock.now() - 1000 * ARRIVAL_S)
            self._arrivals.note(before, after, folder, since)

    def _has_work(self, task: Task) -> bool:
        """Return whether the task's copy in this folder has to be fetched, verified or deleted."""
        copy = task.copy_in(self._files.folder)
        return copy is not None and (copy.has_work or copy.state is CopyState.DROPPING)

    async def _watch_folder(self) -> None:
        searched_at = self.schedule.now()
        while True:
            await self.mount.check()
            if self.schedule.is_due(searched_at, LEFTOVERS_INTERVAL_S):
                searched_at = self.schedule.now()
                self._hasher.wake()
                self.removals.wake()
            self._arrivals.forget_old()
            with suppress(AriaClusterError):
                await self.fetcher.clear_solved_errors()
            await self.schedule.wait(INTERVAL_S)

    def retry_now(self) -> None:
        """Try all failed work again at once, because the paths to another node have changed."""
        self.enqueue(self._delays.reset_all())

    def _on_folder_back(self) -> None:
        self.schedule.note_activity()
        self._needs_scan = self._members_changed = True
        self._wake()

    async def _audit(self) -> None:
        """Routinely enqueue the copies that need a check (`_is_audited`), at a limited rate. Run until cancelled."""
        while True:
            await self.schedule.wait(INTERVAL_S)
            for count, task_id in enumerate(list(self._replica.state.watched), 1):
                task = self._replica.state.tasks.get(task_id)
                copy = task.copy_in(self._files.folder) if task else None
                if task and task.result and copy and _is_audited(task, copy):
                    # The table of mounts shows when a disk is back, but nothing shows when files can be read again.
                    if copy.state is CopyState.AWAY and not disk_problem(task.spec.destination, self._files.disks):
                        self.schedule.note_activity()
                    self.enqueue([task_id])
                    await asyncio.sleep(1 / AUDITED_TASKS_PER_S + task.result.file_count / AUDITED_FILES_PER_S)
                if count % TASKS_PER_STEP == 0:
                    await asyncio.sleep(0.1)

    async def _sort_into_lanes(self) -> None:
        """Move each enqueued task to its lane or to the removals. If its work is running, remember it for afterwards."""
        if self._needs_scan:
            with suppress(AriaClusterError):
                await self._scan()
        # Retry all open work: a folder or a path may be back, or another of a folder's nodes may be responsible now.
        if self._members_changed or self._no_path_to != self._replica.no_path_to:
            self._members_changed, self._no_path_to = False, self._replica.no_path_to
            if self.schedule.is_active:
                self.removals.wake()
            self._enqueued |= dict.fromkeys(self._delays.reset_all())
            for count, task_id in enumerate(list(self._replica.state.watched), 1):
                if (task := self._replica.state.tasks.get(task_id)) and self._has_work(task):
                    self._enqueued[task_id] = None
                if count % TASKS_PER_STEP == 0:
                    await asyncio.sleep(0)
        enqueued, self._enqueued = self._enqueued, {}
        for count, task_id in enumerate(enqueued, 1):
            task = self._replica.state.tasks.get(task_id)
            if running := self._running.get(task_id):
                self._again.add(task_id)
                if running.lane is not Lane.CHECK and running.goal != (goal := self._goal_of(task)):
                    running.work.cancel()
                    # A second cancellation would end the work while its thread still publishes files.
                    self._running[task_id] = running._replace(goal=goal)
            elif task is None:
                self.removals.add(task_id)
            else:
                self._lanes[self._lane_of(task)][task_id] = None
            if count % TASKS_PER_STEP == 0:
                await asyncio.sleep(0)

    async def _scan(self) -> None:
        """Enqueue the tasks whose files in the folder don't match the cluster's state, after this node has missed changes."""
        self._needs_scan = False
        try:
            manifests, incoming = await self._files.from_manifests(Manifests.tasks), await self._files.incoming_tasks()
        except BaseException:
            self._needs_scan = True
            raise
        self._members_changed = True
        self._enqueued |= dict.fromkeys(incoming)
        self._hasher.wake()
        self._scanned()
        for count, (task_id, manifest_id) in enumerate(manifests, 1):
            task = self._replica.state.tasks.get(task_id)
            if not (task and task.result and task.result.manifest == manifest_id and task.copy_in(self._files.folder)):
                self._enqueued[task_id] = None
            if count % TASKS_PER_STEP == 0:
                await asyncio.sleep(0)

    async def _find_outdated(self) -> None:
        """After each scan, enqueue the groups whose listed files this folder has never had. Run until cancelled.

        The folder may have been rolled back to a snapshot, or restored from a backup. A single file needs no search,
        because it can only be missing, which its next reader notices.
        """
        is_due = False
        while True:
            await self._scanned.wait(INTERVAL_S if is_due else inf)
            is_due = True
            if self._replica.ready and self.mount.may_work:
                with suppress(AriaClusterError):
                    self.enqueue(await self.fetcher.outdated_groups())
                    is_due = False

    # -- work -----------------------------------------------------------------------------------------------------

    def _lane_of(self, task: Task) -> Lane:
        """Return the kind of work that the task's copy in this folder needs next."""
        copy = task.copy_in(self._files.folder)
        if copy is None or not (copy.job or copy.verify) or not self.fetcher.is_responsible_for(task):
            return Lane.CHECK
        if copy.verify and (task.result or task.is_group):
            return Lane.VERIFY
        if not (copy.job and folders_of(self._replica.state.members)[copy.folder].takes_files):
            return Lane.CHECK
        if not may_fetch(task) or self._runs_here(task):
            return Lane.CHECK
        if task.result is None:
            return Lane.FOLLOW
        if task.result.total_bytes <= BLOCK_BYTES:
            return Lane.SMALL
        return Lane.RULE if copy.job is CopyJob.RULE else Lane.JOB

    def _runs_here(self, task: Task) -> bool:
        """Return whether a node of this folder is downloading the task."""
        member = self._replica.state.members.get(task.assigned_to or "")
        return member is not None and member.folder == self._files.folder

    def _goal_of(self, task: Task | None) -> object:
        """Return a value that changes when running work becomes useless: the target `dir` for a fetch, else the lane."""
        lane = task and self._lane_of(task)
        return task.spec.dir if task and lane in FETCHING else lane

    def _start_work(self, group: asyncio.TaskGroup) -> None:
        """Start the work for waiting tasks, as far as their lanes have room."""
        for lane, waiting in self._lanes.items():
            room = _WIDTH[lane] - sum(running.lane is lane for running in self._running.values())
            for task_id in list(islice(waiting, max(0, room))):
                del waiting[task_id]
                task = self._replica.state.tasks.get(task_id)
                if task is None or task_id in self._running or self._lane_of(task) is not lane:
                    self.enqueue([task_id])
                elif not self._delays.is_waiting(task_id):
                    work = group.create_task(self._run(task.id, lane))
                    work.add_done_callback(lambda _, task_id=task_id: self._on_done(task_id))  # type: ignore[misc]
                    self._running[task_id] = _Running(lane, self._goal_of(task), work)
                self._wake()

    def _on_done(self, task_id: str) -> None:
        running = self._running.pop(task_id, None)
        if task_id in self._again or (running and running.lane is not Lane.CHECK and running.work.cancelled()):
            self._again.discard(task_id)
            self.enqueue([task_id])
        self._wake()

    async def _run(self, task_id: str, lane: Lane) -> None:
        if lane in FETCHING and (refusal := await self._standing_refusal(task_id)):
            self._delays.postpone(task_id, refusal)
            return
        self._refusals.pop(task_id, None)
        if (task := self._replica.state.tasks.get(task_id)) is None:
            self._delays.reset(task_id)
            return
        try:
            await self._reconcile(task, lane)
        except Exception as error:
            if isinstance(error, NoRoom):
                self._refusals[task_id] = error, self.schedule.now()
            self._delays.postpone(task_id, error)
            # These errors say that the cluster or the task is changing, and nothing about the copy.
            is_transient = isinstance(error, NotReady | NoLeader | UnknownOutcome)
            # A new request, such as one to replace files, may already have removed the cause.
            is_outdated = self._replica.state.tasks.get(task_id, task).spec != task.spec
            if not (is_transient or is_outdated):
                with suppress(AriaClusterError):
                    await self.fetcher.report_error(task_id, explain(error))
        else:
            self._delays.reset(task_id)

    async def _standing_refusal(self, task_id: str) -> NoRoom | None:
        """Return the error of a copy that still doesn't fit, unless a round is due. A try would start two disks."""
        refusal, refused_at = self._refusals.get(task_id, (None, 0.0))
        if refusal is None or self.schedule.is_due(refused_at):
            return None
        return refusal if await asyncio.to_thread(self._files.account.still_lacks, refusal) else None

    async def _reconcile(self, task: Task, lane: Lane) -> None:
        """Do the next piece of work on the task's files in this folder: fetch, verify, check or delete them."""
        copy, is_responsible = task.copy_in(self._files.folder), self.fetcher.is_responsible_for(task)
        if task.kept_manifests and (copy is None or copy.state is CopyState.WANTED):
            await self.fetcher.adopt(task)
        # The plan is made only now, because the members may have changed during an adoption, which reads all bytes.
        for step in plan(task, copy, lane, is_responsible=is_responsible, runs_here=self._runs_here(task)):
            match step:
                case Step.VERIFY_PARTIAL if copy:
                    await self.fetcher.verify_partial(task, copy)
                case Step.FETCH if copy:
                    await self.fetcher.fetch(task, copy)
                case Step.DISCARD_INCOMING:
                    await self.fetcher.discard(task.id)
                case Step.REVIEW:
                    await self._review(task, copy, lane, is_responsible=is_responsible)

    async def _review(self, task: Task, copy: Copy | None, lane: Lane, *, is_responsible: bool) -> None:
        """Carry out the steps of `plan_review`."""
        assert task.result is not None
        known = {head.id for head in await self._files.from_manifests(lambda manifests: manifests.heads_of(task.id))}
        for step in plan_review(task, copy, lane, is_responsible=is_responsible):
            match step:
                case Step.REPORT_UNLISTED if task.result.manifest in known:
                    await self._files.finish_publishing(task.result.manifest)
                    # Files that have stayed after the deletion of a group's copy are not a copy, see `forget_copy`.
                    if not task.is_group or (await self._files.survey(task.id)).files:
                        await self.fetcher.check(task)
                case Step.CHECK:
                    findings = await self.fetcher.check(task, Depth.FULL if lane is Lane.VERIFY else Depth.QUICK)
                case Step.FETCH_ORIGINALS:
                    await self.fetcher.fetch_originals(task, findings)
                case Step.DROP if copy:
                    await self.fetcher.deletion.drop(task, copy, self._arrivals.fresh(task.id))
                case Step.DROP_OTHER_ATTEMPTS:
                    for manifest_id in known - {task.result.manifest, *task.kept_manifests}:
                        await self.fetcher.deletion.drop_other_attempt(task, manifest_id)


def _is_audited(task: Task, copy: Copy) -> bool:
    """Return whether the copy is checked routinely, to notice if its files have changed or come back.

    That is done if the task's `copies`, a delivery or a deletion depends on the copy, or its disk is unmounted. A copy that
    is still to be fetched is never checked that way. A seeder asks for a check when it finds a fault, so a torrent that seeds
    needs routine checks only of its damaged copies, whose files a user may put back.
    """
    is_needed = bool(task.spec.copies) or task.state is TaskState.DELIVERING or copy.is_temporary
    may_come_back = copy.state is CopyState.AWAY or (copy.state is CopyState.DAMAGED and task.seeder is not None)
    return copy.state is not CopyState.WANTED and not copy.job and (is_needed or may_come_back)


def _is_activity(applied: ApplyResult) -> bool:
    """Return whether a change may bring work for any folder. Progress, statistics and the counts of seeding don't."""
    if applied.settings_changed:
        return True
    return any(not (before and after) or _situation(before) != _situation(after) for before, after in applied.changes)


def _situation(task: Task) -> object:
    """Return the parts of a task whose change makes it worthwhile to retry failed work at once."""
    return (
        task.spec,
        task.state,
        [(copy.folder, copy.state, copy.job, copy.role, copy.verify) for copy in task.copies],
    )
