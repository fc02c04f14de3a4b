"""Reconcile this node's aria2 with the cluster state, and propose the results as commands.

The worker is level-triggered. Each iteration of its loop (a "round") compares the assigned tasks with aria2 and the staging
folders, and carries out the resulting plan. Slow requests to other nodes and to servers run in the background, and a later
round uses their results.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress

import structlog
from msgspec.structs import replace

from ariacluster.domain import task_validation
from ariacluster.domain.error_codes import BAD_OPTION
from ariacluster.domain.errors import AriaClusterError, InvalidInput, explain
from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, Task, may_run
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message, to_text
from ariacluster.timing import loop_time
from ariacluster_node.aria2.crash_isolation import AttemptRef
from ariacluster_node.aria2.interface import Download
from ariacluster_node.aria2.stalled_downloads import StallTracker
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.scheduler.speed_share import SpeedShares, UploadShares
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Complete, CompleteEarlier, Refusal, Withdraw
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.state.task_errors import attempt_failed
from ariacluster_node.storage.interface import Arriving
from ariacluster_node.worker import attempt_results, reconcile
from ariacluster_node.worker.checkpoints import Checkpoints
from ariacluster_node.worker.completion import CompletionRate
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.download_space import DownloadSpace
from ariacluster_node.worker.plan_execution import ActionRunner, PlanResult
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteStaging,
    RemoveDownload,
    ReportFailed,
    StartTransfer,
)
from ariacluster_node.worker.seeder import Seeder
from ariacluster_node.worker.usage_meter import UsageMeter

log = structlog.get_logger()

POLL_INTERVAL_S = 1.0
"""Seconds between polls of aria2 when no event arrives. Also the rate of progress reports."""

IDLE_SLOWDOWN = 4
"""The factor by which `POLL_INTERVAL_S` grows while the node is healthy and has no tasks."""

SUSPEND_TIMEOUT_S = 3.0
"""The longest time for which torrents hold back the sleep of their machine. logind allows five seconds."""

MAX_PAUSE_S = 0.1
"""Maximum seconds that the worker rests after an iteration of its loop. It rests for as long as the iteration took."""


class Worker:
    """Runs the downloads that are assigned to this node, and reports their results to the cluster.

    The node's status reports contain its `progress`, `problem`, `evacuate` and `completion_rate`.
    """

    def __init__(
        self,
        context: WorkerContext,
        runner: ActionRunner,
        seeder: Seeder,
        space: DownloadSpace,
        credentials: CredentialStore,
        usage: UsageMeter,
        me: Member,
        *,
        speed_shares: SpeedShares,
        upload_shares: UploadShares,
        on_completed: Callable[[], None],
    ) -> None:
        """Create a worker that does nothing until `run` is called.

        Args:
            me: This node, with the tags that it was started with. The cluster state may not have them yet.
            speed_shares: Knows this node's share of the cluster's download limit.
            upload_shares: Knows this node's share of the cluster's upload limit.
            on_completed: Called each time the cluster has accepted that this node completed a task.
        """
        self._me = me
        self._replica = context.replica
        self._aria2 = context.aria2
        self._health = context.health
        self._checks = context.checks
        self._transfers = context.transfers
        self._staging = context.staging
        self._space = space
        self._errors = context.errors
        self._runner = runner
        self._credentials = credentials
        self._usage = usage
        self._seeder = seeder
        self._cap_problem = ""
        """A message while this node's uplink has reached its data cap; else empty."""
        self._is_suspending = False
        """Whether the machine is about to sleep, so that no torrent may run."""
        self._round_problem = ""
        """The unexpected error that ended the last iteration of the loop, if it belongs to no task; else empty."""
        self._is_standalone_round = False
        """True if this node was standalone when the current round read its tasks."""
        self._valid_specs: dict[str, TaskSpec] = {}
        """Specs of this node's tasks that passed validation."""
        self._completion_rate = CompletionRate()
        self._checkpoints = Checkpoints(context.replica)
        self._stalls = StallTracker()
        self._wake = context.wake
        self._is_private = context.is_private
        self.problem = "health.starting"
        """A message that says why this node accepts no tasks; empty if it accepts them."""
        self._speed_shares = speed_shares
        self._upload_shares = upload_shares
        self._on_problem_change: list[Callable[[], None]] = []
        self._on_completed = on_completed
        self._wake()
        context.replica.watch(self._on_applied)

    # -- public --------------------------------------------------------------------------------------------------

    def on_problem_change(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever `problem` changes. The listeners read from the worker, so they are created after it."""
        self._on_problem_change.append(callback)

    def progress(self) -> dict[str, Progress]:
        """Return the progress of this node's downloads and incoming transfers by task id."""
        now = loop_time()
        progress = {
            gid: Progress(
                attempt=self._aria2.attempts[gid],
                completed=download.completed,
                total=download.total,
                checked=self._checks.hashed_bytes(gid) or download.checked,
                speed=download.speed,
                connections=download.connections,
                active=download.status == "active" and not download.seeding,
                seeding=download.seeding,
                uploaded=download.uploaded,
                upload_speed=download.upload_speed,
                seeders=download.seeders,
                tracker_message=download.tracker_message,
                completed_files=download.completed_files,
                failed_files=download.failed_files,
                waits_for=download.waits_for,
                lacks_dht=gid in self._aria2.lacking_dht,
                repeat_s=self._aria2.repeat_s(gid),
                stalled_for=int(self._stalls.stalled_for(AttemptRef(gid, self._aria2.attempts[gid]), now) // 60),
            )
            for gid, download in self._aria2.downloads.items()
            if self._aria2.attempts.get(gid) and (download.status == "active" or not download.seeding)
        }
        for task_id, transfer in self._transfers.states().items():
            progress[task_id] = Progress(
                attempt=transfer.attempt,
                completed=transfer.completed,
                total=transfer.total,
                checked=transfer.checked,
                speed=transfer.speed,
                active=not transfer.ended,
                waits_for=transfer.waits_for,
            )
        return progress

    def seeding_notes(self) -> dict[str, str]:
        """Return the `StatusReport.seeding_notes`."""
        return self._seeder.notes()

    def arriving(self, checksums: Collection[str]) -> Iterator[Arriving]:
        """Yield this node's single downloads with these checksums, unless they wait for a slot."""
        for task in self._replica.state.assigned_to(self._replica.node_id):
            if task.is_group or not task.spec.checksum or task.spec.checksum not in checksums:
                continue
            download = self._aria2.downloads.get(task.id)
            if download is None or download.status != "waiting":
                progress = download.progress_mark if download else self._transfers.received(task.id)
                uses_origin = not self._transfers.searches(task)
                yield Arriving(task.spec.checksum, task.id, task.seq, uses_origin, origins_of(task.spec), progress)

    @property
    def spares(self) -> dict[str, int]:
        """The size in bytes of each partial download that is kept here although its task has started over elsewhere."""
        return dict(self._staging.spares)

    @property
    def evacuate(self) -> bool:
        """Whether this node's running downloads should move to other nodes."""
        return self._health.health.evacuate or bool(self._cap_problem or self._round_problem)

    @property
    def completion_rate(self) -> float:
        """Tasks completed per second, averaged over the last seconds."""
        return self._completion_rate.updated(0, loop_time()).rate

    async def suspend_torrents(self) -> None:
        """Stop all torrents until `resume_torrents`, and wait a moment for their last announce.

        Otherwise a tracker would forget this peer while its machine sleeps, together with the bytes that it hasn't reported.
        """
        self._is_suspending = True
        self._wake()
        with suppress(TimeoutError):
            async with asyncio.timeout(SUSPEND_TIMEOUT_S):
                while any(map(self._needs_bittorrent, self._aria2.downloads)):  # noqa: ASYNC110
                    await asyncio.sleep(MAX_PAUSE_S)

    def resume_torrents(self) -> None:
        """Let the torrents run again after `suspend_torrents`."""
        self._is_suspending = False
        self._wake()

    def _needs_bittorrent(self, task_id: str) -> bool:
        task = self._replica.state.tasks.get(task_id)
        return task is not None and task.needs_bittorrent

    def writes(self, task_id: str) -> bool:
        """Return whether aria2 has, or may have, a download of the task. False means that it has released the files."""
        return self._aria2.writes(task_id)

    # -- the loop -----------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the worker's loop until cancelled."""
        self._staging.forget()  # An earlier run may have been cancelled halfway.
        self._space.close()
        async with asyncio.TaskGroup() as group:
            self._transfers.attach(group)
            self._checks.attach(group)
            self._seeder.attach(group)
            last_error, pause = "", 0.0
            while True:
                await self._wake.wait(POLL_INTERVAL_S * (IDLE_SLOWDOWN if self._is_idle else 1), at_least=pause)
                began = loop_time()
                try:
                    await self._round()
                    last_error = self._round_problem = ""
                except AriaClusterError as error:
                    # A disk may be missing for hours, so only the first of equal errors is a warning.
                    report = log.debug if error.detail == last_error else log.warning
                    report("worker round failed", reason=error.detail)
                    last_error, self._round_problem = error.detail, ""
                except Exception as error:
                    self._round_problem = explain(error)
                    self._set_problem(self._round_problem)  # Other nodes take over the tasks until a round succeeds.
                    raise
                # Events that arrive during the pause share the next round and its log entry. So a busy machine handles more
                # of them at a time.
                pause = min(loop_time() - began, MAX_PAUSE_S)

    @property
    def _is_idle(self) -> bool:
        has_tasks = self._aria2.downloads or self._replica.state.load_of(self._me.id)
        seeds = self._me.id in self._replica.state.seeders
        return self._staging.is_scanned and not (has_tasks or seeds) and not self.problem

    async def _round(self) -> None:
        """Run one iteration of the loop: observe aria2 and the disk, plan, carry out the plan, and report the results.

        Raises the first error that concerns the node or the cluster.
        """
        # This comes first, so that no torrent starts or goes on in a network that the laptop has only just entered.
        self._me = replace(self._me, away=await self._is_private())
        if not await self._observe():
            return
        # Seeding is reconciled before the limits are set, because torrents that seed need slots in aria2.
        obstacle = "seeding.sleeps" if self._is_suspending else self._cap_problem
        seeding = await self._seeder.reconcile(self._replica.state.record_of(self._me), obstacle)
        state = self._replica.state
        self._is_standalone_round = self._replica.standalone
        # aria2 is adjusted before planning, because the plan restarts the downloads that have lost their connections.
        await self._adjust_aria2(state)
        tasks, failures = self._validate(state.assigned_to(self._replica.node_id))
        tasks, misplaced = self._split_misplaced(tasks)
        self._keep_only(tasks)
        # Space is reserved before planning, because the plan starts the downloads that have room, and stops the others.
        too_large = await self._reserve_space(tasks)
        failures += [command for commands in too_large.values() for command in commands]
        tasks = [task for task in tasks if task.id not in too_large]
        # These commands are built before the plan is executed, because it removes the downloads that they describe.
        commands = failures + self._crash_commands(tasks) + await self._aria2.keep_documents(tasks)
        result = await self._execute(self._plan(tasks))
        # An urgent task that has just been added must not wait for the next round, because a slot may be free before that.
        await self._aria2.reorder(self._replica.state.tasks)
        await self._report(commands + result.commands + seeding)
        # The next two steps follow the plan, because they apply only to tasks whose downloads it has stopped.
        await self._measure_spares(state)
        await self._withdraw(misplaced)
        await self._make_room(tasks)
        # The error is raised last, so that the results of the other tasks are reported in spite of it.
        if result.error:
            raise result.error

    def _on_applied(self, applied: ApplyResult | None) -> None:
        me = self._replica.node_id
        if (
            applied is None
            or applied.members_changed
            or applied.settings_changed
            or any(task and me in (task.node, *task.spare_nodes) for change in applied.changes for task in change)
        ):
            self._wake()

    # -- observe ------------------------------------------------------------------------------------------------

    async def _observe(self) -> bool:
        """Read the state of aria2, the disk and the staging folders. Return False while no plan can be made."""
        await self._poll()
        return await self._refresh_folders()

    async def _poll(self) -> None:
        writable = self._health.writable
        fault = await self._aria2.poll()
        if not fault:
            self._usage.observe(self._aria2.downloads)
        self._cap_problem = self._usage.cap_problem()
        failed = any(map(_failed_by_node, self._aria2.downloads.values()))
        health = await self._health.check(fault, self._replica.state.settings, force=failed)
        if self._health.writable and not writable:
            self._staging.invalidate()
        self._set_problem(health.problem or self._cap_problem or self._round_problem)

    def _set_problem(self, problem: str) -> None:
        if problem != self.problem:
            self.problem = problem
            if self.problem:
                log.warning("node stopped accepting tasks", reason=to_text(self.problem))
            else:
                log.info("node accepts tasks")
            for callback in self._on_problem_change:
                callback()

    async def _refresh_folders(self) -> bool:
        """Scan the staging folders if a scan is due, and return whether the worker can plan.

        The worker can't plan until the local state has all of this node's tasks, or it would delete the folders of the
        missing ones.
        """
        staging = self._staging
        if not self._replica.has_own_tasks:
            return False
        await staging.adopt(self._replica.state.record_of(self._me).aliases)
        if not staging.is_scanned:
            await staging.restore_staging(list(self._replica.state.assigned_to(self._replica.node_id)))
        if staging.is_due:
            await staging.scan(self._transfers.states())
            for gid in self._aria2.forget_missing(staging.entries):
                log.warning("staging folder missing", task=gid)
        return True

    # -- plan --------------------------------------------------------------------------------------------------

    async def _adjust_aria2(self, state: ClusterState) -> None:
        """Give aria2 the current limits and options, and mark downloads that hang after a change of address."""
        me = self._replica.node_id
        speed_share, upload_share = self._speed_shares.own_share(), self._upload_shares.own_share()
        await self._aria2.set_limits(state.members.get(me), state.settings, state.tasks, speed_share, upload_share)
        await self._aria2.change_options(state.tasks)
        for gid in self._aria2.forget_disconnected(state.members.get(me, self._me).address):
            log.info("download reconnects from the new address", task=gid)

    def _validate(self, assigned: Iterable[Task]) -> tuple[list[Task], list[Command]]:
        """Return the valid tasks, and a failure for each invalid one: the state is untrusted input, too."""
        tasks: list[Task] = []
        failures: list[Command] = []
        validated, self._valid_specs = self._valid_specs, {}
        for task in assigned:
            if validated.get(task.id) is not task.spec:
                try:
                    task_validation.check_before_download(task.id, self._credentials.decrypt(task.spec))
                except InvalidInput as error:
                    log.warning("task refused", task=task.id, field=error.field, reason=error.detail)
                    failures.append(attempt_failed(task, BAD_OPTION, error.message))
                    continue
                except Exception as error:
                    self._errors.record(task.id, "validate", error)
                    continue
            self._valid_specs[task.id] = task.spec
            tasks.append(task)
        return tasks, failures

    def _split_misplaced(self, tasks: Sequence[Task]) -> tuple[list[Task], list[Task]]:
        """Return the tasks that may run here, and the "misplaced" ones that a tag, a pin or `torrent_nodes` keeps away.

        A task whose download is complete is never misplaced, so that its files are published.
        """
        state = self._replica.state
        allowed: list[Task] = []
        misplaced: list[Task] = []
        for task in tasks:
            download = self._aria2.downloads.get(task.id)
            current = self._aria2.attempts.get(task.id) == task.attempt
            is_complete = current and download is not None and download.status == "complete"
            if may_run(state.record_of(self._me), task, state.settings) or is_complete:
                allowed.append(task)
            else:
                misplaced.append(task)
        return allowed, misplaced

    def _keep_only(self, tasks: Sequence[Task]) -> None:
        """Cancel the background checks and forget the bookkeeping of tasks that this node no longer works on."""
        self._runner.keep_only({task.id for task in tasks})
        self._transfers.keep_only(tasks)
        # Complete downloads are synced and published even if their task is no longer assigned here.
        folders = self._staging.entries.items()
        complete = (self._replica.state.tasks.get(id) for id, folder in folders if folder.content_hash is not None)
        self._checks.keep_only({(task.id, task.attempt) for task in (*tasks, *complete) if task})

    def _plan(self, tasks: Sequence[Task]) -> list[Action]:
        """Return the actions for this round. While the node has a fault, no download is started."""
        held, faulty = self._aria2.held_back(tasks), self._health.health.faulty
        if self._is_suspending:
            held = held | {task.id for task in tasks if task.needs_bittorrent}
        removals: list[Action] = (
            [] if faulty else [RemoveDownload(gid) for gid in sorted(held) if self._aria2.runs(gid)]
        )
        if faulty:
            held = {task.id for task in tasks}
        planned = reconcile.plan(
            self._replica.node_id,
            tasks,
            self._aria2.downloads,
            self._aria2.attempts,
            self._staging.entries,
            self._replica.state.tasks,
            self._transfers.states(),
            held=held,
            searching={task.id for task in tasks if self._transfers.searches(task)},
            probes={outage.probe for outages in self._replica.state.outages.values() for outage in outages.values()},
            full=not self._health.writable or bool(self._cap_problem),
            guard=self._errors.guard,
        )
        if faulty:
            planned = [kept for action in planned if (kept := self._filter_faulty(action)) is not None]
        return removals + [action for action in planned if not self._needs_cluster(action)]

    def _needs_cluster(self, action: Action) -> bool:
        """Return whether the action deletes partial data, and must wait until this standalone node has a leader again.

        The node's last log entries may have assigned the task to it. After a crash, the node doesn't know that they were
        committed until a leader confirms it.
        """
        replica = self._replica
        return isinstance(action, DeleteStaging) and replica.standalone and not replica.runs_alone(action.task_id)

    def _filter_faulty(self, action: Action) -> Action | None:
        """Return the action to take instead of `action` while this node has a fault; None for no action.

        A fault of the node must not fail tasks, and a faulty node must not start transfers.
        """
        match action:
            case StartTransfer():
                return None
            case ReportFailed(task, download) if _failed_by_node(download):
                return RemoveDownload(task.id)
            case DeleteStaging(task_id) if self._aria2.down and self.writes(task_id):
                return None  # aria2 may still be writing although it doesn't answer.
        return action

    def _crash_commands(self, tasks: Sequence[Task]) -> list[Command]:
        """Return a failure for each task that crashes aria2, so that this node doesn't run it again."""
        by_attempt = {AttemptRef(task.id, task.attempt): task for task in tasks}
        commands: list[Command] = []
        for run, crashes in self._aria2.crashing:
            if (task := by_attempt.get(run)) is not None:
                log.error("download crashes aria2", task=run.task_id, ends=crashes)
                commands.append(attempt_results.aria2_crashed(task, crashes))
        return commands

    async def _reserve_space(self, tasks: Sequence[Task]) -> dict[str, list[Command]]:
        """Reserve disk space for the tasks, and return the commands for those that don't fit, by task id."""
        attempts = {task.id: task.attempt for task in tasks}
        current = (gid for gid, attempt in self._aria2.attempts.items() if attempts.get(gid) == attempt)
        downloads = {gid: self._aria2.downloads[gid] for gid in current if gid in self._aria2.downloads}
        folders = self._staging.entries.items()
        complete = {task_id for task_id, folder in folders if folder.receipt or folder.content_hash is not None}
        complete |= {task.id for task in tasks if reconcile.file_to_recheck(self._staging.entries.get(task.id), task)}
        # A torrent needs room only once its existing files have turned out to be of no use.
        complete |= {task.id for task in tasks if task.checks_existing_files and self._transfers.searches(task)}
        return await self._space.reconcile(tasks, downloads, complete)

    # -- execute and report ----------------------------------------------------------------------------------------

    async def _execute(self, plan: Sequence[Action]) -> PlanResult:
        # The usage meter is told first. It must know whether a download resumes, and once a download is added, it always has
        # a staging folder.
        for add in (action for action in plan if isinstance(action, AddDownload)):
            with self._errors.guard(add.task.id):
                # A group never counts as resumed, because it reports the bytes that it had before as relayed bytes.
                has_data = add.task.id in self._staging.entries or self._replica.folder in add.task.following_folders
                resumes = has_data and not (add.discard_existing or add.task.is_group)
                self._usage.start(add.task, resumes=resumes)
        # Checkpoints are saved before the stopped downloads leave the status report, so that clients never see them without
        # progress.
        await self._checkpoints.save(self._aria2.downloads, plan, loop_time())
        return await self._runner.carry_out(plan)

    async def _report(self, commands: list[Command]) -> None:
        """Propose the results of the round in one log entry, and then the errors of single tasks."""
        if commands and await self._propose(commands):
            self._wake()
        await self._errors.report()

    async def _propose(self, commands: list[Command]) -> bool:
        """Propose the commands and handle their outcomes. Return whether any of them has reached the log."""
        # A standalone node numbers its attempts itself, and the cluster may have given the same number to another node.
        # So if the node has returned during this round, the results must not reach the log. The next round reports again.
        outcomes = await self._errors.propose(commands, only_locally=self._is_standalone_round)
        for command, outcome in outcomes:
            if isinstance(outcome, Refusal):
                log.info("command rejected", task=command.task, reason=to_text(outcome.detail))  # type: ignore[union-attr]
                if isinstance(command, CompleteEarlier) or (
                    isinstance(command, Complete) and outcome.code == "conflict"
                ):
                    self._staging.mark_rejected(command.task)
            elif isinstance(command, Complete):
                self._completion_rate = self._completion_rate.updated(1, loop_time())
                self._on_completed()
        return bool(outcomes)

    async def _measure_spares(self, state: ClusterState) -> None:
        """Measure the partial downloads that this node keeps of tasks that have started over on another node."""
        stopped = (state.tasks.get(task_id) for task_id in self._staging.entries if not self.writes(task_id))
        spares = [task.id for task in stopped if task and self._replica.node_id in task.spare_nodes]
        await self._staging.measure_spares(spares, self._errors.guard)

    async def _withdraw(self, misplaced: Sequence[Task]) -> None:
        """Return tasks to the leader that may not run on this node because of their tags, their pin or `torrent_nodes`.

        This waits until the cluster state has this node's current name and tags, or the leader would assign the tasks here
        again.
        """
        member, me = self._replica.state.members.get(self._me.id), self._replica.state.record_of(self._me)
        if member is None or (member.name, member.own_tags) != (me.name, me.own_tags):
            return
        stopped = [task for task in misplaced if not self.writes(task.id)]
        if stopped:
            await self._propose([self._give_back(task) for task in stopped])

    async def _make_room(self, tasks: Sequence[Task]) -> None:
        """Return stalled downloads to the leader if other tasks wait for their slots. The leader assigns them again later."""
        now = loop_time()
        running = {
            AttemptRef(task.id, task.attempt): download
            for task in tasks
            if (download := self._aria2.downloads.get(task.id))
            and download.status == "active"
            and self._aria2.attempts.get(task.id) == task.attempt
        }
        # A check is never a stall, however long it takes. The time without progress starts after it.
        fetching = {run: download.completed for run, download in running.items() if download.checked is None}
        self._stalls.observe(fetching, now)
        if commands := self._stalls.release_slots(self._replica.state, self._me.id, running, now):
            log.info("stalled downloads make room", tasks=[command.task for command in commands])
            await self._propose([*commands])

    def _give_back(self, task: Task) -> Withdraw:
        """Return the command that gives a misplaced task back to the leader, with the reason."""
        state = self._replica.state
        me = state.record_of(self._me)
        if me.may_run(task.spec.node, task.spec.tags.items()):
            return attempt_results.waits_for_torrent_node(task)
        pinned = message("released.pinned", node=state.name_of(task.spec.node or ""))
        return Withdraw(task.id, task.attempt, _lacking_tags(me, task) or pinned)


def _lacking_tags(node: Member, task: Task) -> str:
    """Return a message that names the task's required tags which the node lacks; empty if it has them all."""
    lacking = sorted(f"{key}={value}" for key, value in task.spec.tags.items() - node.tags.items())
    return message("released.tags", node=node.name, tags=lacking) if lacking else ""


def _failed_by_node(download: Download) -> bool:
    """Return whether the download failed because of a problem with this node."""
    return download.status == "error" and attempt_results.error_meaning(download).kind is FailureKind.NODE
