"""Reconcile this node's aria2 with the table, and report the results to the table.

The worker is level-triggered: each round compares the table with the actual state of aria2 and the folders, and carries
out the resulting plan. Slow requests (to other nodes and origin servers) run in the background; a later round uses
their results.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence

import structlog

from ariacluster.domain import task_validation
from ariacluster.domain.errors import AriaClusterError, InvalidInput, explain
from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, Task, TaskSpec
from ariacluster.messages import message, to_text
from ariacluster_node.aria2.crash_isolation import AttemptRef
from ariacluster_node.aria2.interface import Download
from ariacluster_node.scheduler.stalled_downloads import StallTracker
from ariacluster_node.state.commands import Command, Complete, CompleteEarlier, Refusal, Withdraw
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.retry import BAD_OPTION
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.state.task_errors import attempt_failed
from ariacluster_node.system.concurrency import WakeEvent
from ariacluster_node.system.status_report import Progress
from ariacluster_node.worker import attempt_results, reconcile
from ariacluster_node.worker.actions import ActionRunner
from ariacluster_node.worker.completion import CompletionRate
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.health import NodeHealth
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteFiles,
    DeleteStaging,
    RemoveDownload,
    ReportFailed,
    StartTransfer,
)
from ariacluster_node.worker.usage_meter import UsageMeter

log = structlog.get_logger()

STARTING = "health.starting"
"""The problem of a node before its first round."""

POLL_INTERVAL_S = 1.0
"""Seconds between polls of aria2 when no event arrives. Also the rate of progress reports."""

IDLE_SLOWDOWN = 4
"""A healthy node without tasks polls this many times less often."""

MAX_PAUSE_S = 0.05
"""Limit for the pause after a round, in seconds. A pause is as long as the round was."""


class Worker:
    """Runs on every node. Status reports contain its `progress`, `problem`, `evacuate` and `completion_rate`."""

    def __init__(
        self, context: WorkerContext, runner: ActionRunner, secrets: CredentialStore, usage: UsageMeter, me: Member
    ) -> None:
        """`me` has the tags this node was started with. The table may not have them yet."""
        self._me = me
        self._replica = context.replica
        self._aria2 = context.aria2
        self._health = context.health
        self._checks = context.checks
        self._handoffs = context.handoffs
        self._staging = context.staging
        self._errors = context.errors
        self._runner = runner
        self._secrets = secrets
        self._usage = usage
        self._cap_problem = ""
        self._round_problem = ""
        """The unexpected error that ended the last round, if it belongs to no task."""
        self._valid_specs: dict[str, TaskSpec] = {}
        """Specs of this node's tasks that passed validation."""
        self._completion_rate = CompletionRate()
        self._stalls = StallTracker()
        self._wake = WakeEvent()
        self.problem = STARTING
        self.speed_limit = 0
        """This node's share of the cluster's speed limit in bytes/s; 0: no limit."""
        self._on_problem_change: list[Callable[[], None]] = []
        self.on_completed: Callable[[], None] = lambda: None
        self._wake()
        context.replica.watch(self._on_applied)
        context.downloader.on_change(self._wake)

    # -- public --------------------------------------------------------------------------------------------------

    def on_problem_change(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever `problem` changes."""
        self._on_problem_change.append(callback)

    def progress(self) -> dict[str, Progress]:
        """Return the progress of this node's downloads and incoming transfers by task id."""
        now = _now()
        progress = {
            gid: Progress(
                attempt=self._aria2.attempts[gid],
                completed=download.completed,
                total=download.total,
                speed=download.speed,
                connections=download.connections,
                active=download.status == "active",
                stalled_for=int(self._stalls.stalled_for(AttemptRef(gid, self._aria2.attempts[gid]), now) // 60),
            )
            for gid, download in self._aria2.downloads.items()
            if self._aria2.attempts.get(gid) and not download.seeding
        }
        for task_id, transfer in self._handoffs.states().items():
            progress[task_id] = Progress(
                attempt=transfer.attempt,
                completed=transfer.completed,
                total=transfer.total,
                speed=transfer.speed,
                active=not transfer.ended,
            )
        return progress

    @property
    def spares(self) -> dict[str, int]:
        return dict(self._staging.spares)

    @property
    def evacuate(self) -> bool:
        """Whether this node's running downloads should move to other nodes."""
        return self._condition.evacuate or bool(self._cap_problem or self._round_problem)

    @property
    def completion_rate(self) -> float:
        """Tasks completed per second, averaged over the last seconds."""
        return self._completion_rate.updated(0, _now()).rate

    def writes(self, task_id: str) -> bool:
        """Return whether aria2 has, or may have, a download of the task. False means that it has released the files."""
        return self._aria2.writes(task_id)

    # -- the loop -----------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run until cancelled."""
        self._staging.forget()  # an earlier run may have been cancelled half-way
        async with asyncio.TaskGroup() as group:
            self._handoffs.attach(group, self._wake)
            self._checks.attach(group, self._wake)
            deferred, pause = "", 0.0
            while True:
                await self._wake.wait(POLL_INTERVAL_S * (IDLE_SLOWDOWN if self._is_idle else 1), at_least=pause)
                began = _now()
                try:
                    await self._round()
                    deferred = self._round_problem = ""
                except AriaClusterError as error:
                    # A disk may be missing for hours: warn once.
                    report = log.debug if error.detail == deferred else log.warning
                    report("worker round failed", reason=error.detail)
                    deferred, self._round_problem = error.detail, ""
                except Exception as error:
                    self._round_problem = explain(error)
                    self._set_problem(self._round_problem)  # other nodes take the tasks until a round succeeds
                    raise
                # The busier the machine, the more events share a round and its log entry.
                pause = min(_now() - began, MAX_PAUSE_S)

    @property
    def _is_idle(self) -> bool:
        has_tasks = self._aria2.downloads or self._replica.table.load_of(self._me.id)
        return self._staging.is_scanned and not has_tasks and not self.problem

    async def _round(self) -> None:
        await self._poll()
        if not await self._refresh_folders():
            return
        table, me = self._replica.table, self._replica.node_id
        await self._aria2.set_limits(table.members.get(me), table.settings, self.speed_limit)
        await self._aria2.reorder(table.tasks)
        for gid in self._aria2.forget_disconnected(table.members.get(me, self._me).address):
            log.info("download reconnects from the new address", task=gid)
        rows, commands = self._validate_rows(table.assigned_to(me))
        rows, misplaced = self._split_misplaced(rows)
        self._keep_only(rows)
        if outgrown := self._fail_largest_unsized(rows):
            await self._propose(outgrown)  # before aria2 fails on the full disk: the reason would be lost
            self._wake()
            return
        commands += self._crash_commands(rows) + self._runner.validator_commands(rows)
        plan = self._plan(rows)
        for add in (action for action in plan if isinstance(action, AddDownload)):
            with self._errors.guard(add.task.id):
                self._usage.start(add.task, resumes=not add.discard_existing and add.task.id in self._staging.entries)
        reports, deferred = await self._runner.carry_out(plan)
        if (commands := commands + reports) and await self._propose(commands):
            self._wake()
        await self._errors.report()
        stopped = (table.tasks.get(task_id) for task_id in self._staging.entries if not self.writes(task_id))
        spares = [task.id for task in stopped if task and me in task.spare_nodes]
        await self._staging.measure_spares(spares, self._errors.guard)
        await self._withdraw(misplaced)
        await self._make_room(rows)
        if deferred:
            raise deferred

    def _on_applied(self, applied: ApplyResult | None) -> None:
        me = self._replica.node_id
        if (
            applied is None
            or applied.members_changed
            or applied.settings_changed
            or self._replica.table.deletions_on(me)
            or any(row and me in (row.node, *row.spare_nodes) for change in applied.changes for row in change)
        ):
            self._wake()

    async def _propose(self, commands: list[Command]) -> bool:
        """Return whether any of the commands has reached the log."""
        outcomes = await self._errors.propose(commands)
        for command, outcome in outcomes:
            if isinstance(outcome, Refusal):
                log.info("command rejected", task=command.task, reason=to_text(outcome.detail))  # type: ignore[union-attr]
                if isinstance(command, CompleteEarlier):
                    self._staging.mark_rejected(command.task)
            elif isinstance(command, Complete):
                self._completion_rate = self._completion_rate.updated(1, _now())
                self.on_completed()
        return bool(outcomes)

    # -- actual state -------------------------------------------------------------------------------------------

    async def _poll(self) -> None:
        writable = self._health.writable
        fault = await self._aria2.poll()
        if not fault:
            self._usage.observe(self._aria2.downloads)
        self._cap_problem = self._usage.cap_problem()
        failed = any(map(_failed_by_node, self._aria2.downloads.values()))
        condition = await self._health.check(fault, self._replica.table.settings, force=failed)
        if self._health.writable and not writable:
            self._staging.invalidate()
        self._set_problem(condition.problem or self._cap_problem or self._round_problem)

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
        """Scan the staging folders if that is due. Return False while no plan can be made.

        Only an up-to-date table may decide about folders: an old one would delete those of tasks it doesn't know yet.
        """
        staging, ready = self._staging, self._replica.ready
        if not self._replica.import_done or not (staging.is_scanned or ready):
            return False
        if staging.is_due and ready:
            await staging.scan(self._handoffs.states())
            for gid in self._aria2.forget_missing(staging.entries):
                log.warning("staging folder missing", task=gid)
        return True

    def _validate_rows(self, assigned: Iterable[Task]) -> tuple[list[Task], list[Command]]:
        """Return the valid tasks, and a failure for each invalid one: the table is untrusted input, too."""
        rows: list[Task] = []
        refused: list[Command] = []
        known, self._valid_specs = self._valid_specs, {}
        for task in assigned:
            if known.get(task.id) is not task.spec:
                try:
                    task_validation.check_before_download(task.id, self._secrets.decrypt(task.spec))
                except InvalidInput as error:
                    log.warning("task refused", task=task.id, field=error.field, reason=error.detail)
                    refused.append(attempt_failed(task, BAD_OPTION, error.message))
                    continue
                except Exception as error:
                    self._errors.record(task.id, "validate", error)
                    continue
            self._valid_specs[task.id] = task.spec
            rows.append(task)
        return rows, refused

    def _split_misplaced(self, rows: Sequence[Task]) -> tuple[list[Task], list[Task]]:
        """Separate the tasks that may run here from misplaced ones, which require a tag that this node lacks or are
        pinned to another node. Complete downloads are published in either case."""
        allowed: list[Task] = []
        misplaced: list[Task] = []
        for task in rows:
            download = self._aria2.downloads.get(task.id)
            current = self._aria2.attempts.get(task.id) == task.attempt
            whole = current and download is not None and download.status == "complete"
            fits = self._me.may_run(task.spec.node, task.spec.tags.items())
            (allowed if fits or whole else misplaced).append(task)
        return allowed, misplaced

    async def _withdraw(self, misplaced: Sequence[Task]) -> None:
        """Return misplaced tasks to the leader once the table has this node's current tags. Before that, the leader
        would assign them here again."""
        known = self._replica.table.members.get(self._me.id)
        if known is None or (known.name, known.tags) != (self._me.name, self._me.tags):
            return
        stopped = [task for task in misplaced if not self.writes(task.id)]
        if stopped:
            await self._propose([Withdraw(task.id, task.attempt, self._misplaced_reason(task)) for task in stopped])

    async def _make_room(self, rows: Sequence[Task]) -> None:
        """Return stalled downloads to the leader if other tasks wait for their slots. They get another turn later."""
        now = _now()
        running = {
            AttemptRef(task.id, task.attempt): download
            for task in rows
            if (download := self._aria2.downloads.get(task.id))
            and download.status == "active"
            and not download.seeding
            and self._aria2.attempts.get(task.id) == task.attempt
        }
        self._stalls.observe({run: download.completed for run, download in running.items()}, now)
        if commands := self._stalls.release_slots(self._replica.table, self._me.id, running, now):
            log.info("stalled downloads make room", tasks=[command.task for command in commands])
            await self._propose([*commands])

    def _misplaced_reason(self, task: Task) -> str:
        tags = task.spec.tags.items() - self._me.tags.items()
        if tags:
            return message("released.tags", node=self._me.name, tags=sorted(f"{key}={value}" for key, value in tags))
        return message("released.pinned", node=task.spec.node)

    def _keep_only(self, rows: Sequence[Task]) -> None:
        self._runner.keep_only({task.id for task in rows})
        tasks = self._replica.table.tasks
        whole = [
            tasks[task_id]
            for task_id, folder in self._staging.entries.items()
            if folder.content_hash is not None and task_id in tasks
        ]
        self._checks.keep_only({(task.id, task.attempt) for task in (*rows, *whole)})

    # -- plan --------------------------------------------------------------------------------------------------

    def _plan(self, rows: Sequence[Task]) -> list[Action]:
        held, faulty = self._aria2.held_back(rows), self._condition.faulty
        removals: list[Action] = (
            [] if faulty else [RemoveDownload(gid) for gid in sorted(held) if self._aria2.runs(gid)]
        )
        if faulty:
            held = {task.id for task in rows}
        deletions = self._replica.table.deletions_on(self._replica.node_id) if self._replica.ready else ()
        planned = reconcile.plan(
            self._replica.node_id,
            rows,
            self._aria2.downloads,
            self._aria2.attempts,
            self._staging.entries,
            self._replica.table.tasks,
            self._handoffs.states(),
            held=held,
            probes={a.probe for outages in self._replica.table.outages.values() for a in outages.values()},
            deletions=(task_id for task_id in deletions if not self._errors.is_paused(task_id, DeleteFiles.__name__)),
            full=not self._health.writable or bool(self._cap_problem),
            seed=not self._cap_problem,
            guard=self._errors.guard,
        )
        if faulty:
            planned = [kept for action in planned if (kept := self._filter_faulty(action)) is not None]
        return removals + planned

    def _filter_faulty(self, action: Action) -> Action | None:
        """Drop or replace an action while this node has a fault: the fault must not fail tasks or start transfers."""
        match action:
            case StartTransfer():
                return None
            case ReportFailed(task, download) if _failed_by_node(download):
                return RemoveDownload(task.id)
            case DeleteStaging(task_id) if self._aria2.down and self.writes(task_id):
                return None  # aria2 may still be writing although it doesn't answer
        return action

    def _crash_commands(self, rows: Sequence[Task]) -> list[Command]:
        """Fail the tasks that crash aria2, so that this node doesn't run them again."""
        tasks = {AttemptRef(task.id, task.attempt): task for task in rows}
        commands: list[Command] = []
        for run, crashes in self._aria2.crashing:
            if (task := tasks.get(run)) is not None:
                log.error("download crashes aria2", task=run.task_id, ends=crashes)
                commands.append(attempt_results.aria2_crashed(task, crashes))
        return commands

    def _fail_largest_unsized(self, rows: Sequence[Task]) -> list[Command]:
        """Fail the largest download of unknown size if it filled the disk. The others can use the space it frees."""
        downloads = [(self._aria2.downloads.get(task.id), task) for task in rows if not task.size]
        unsized = [
            (d.completed, task.id, task) for d, task in downloads if d and not d.total and d.status != "complete"
        ]
        if not self._condition.full or not unsized or (largest := max(unsized))[0] <= self._health.free:
            return []
        log.warning("a download without a known size filled the disk", task=largest[1], bytes=largest[0])
        return [attempt_results.filled_disk(largest[2], largest[0])]

    @property
    def _condition(self) -> NodeHealth:
        return self._health.health


def _failed_by_node(download: Download) -> bool:
    """Return whether the download failed because of a problem with this node."""
    return download.status == "error" and attempt_results.cause_of(download).kind is FailureKind.NODE


def _now() -> float:
    return asyncio.get_running_loop().time()
