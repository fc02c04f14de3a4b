"""Publish complete downloads as `publish_plan.py` says, report them, and measure their rate."""

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import structlog

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.error_codes import FILE_EXISTS, IO_ERROR, WHOLE_PAGE
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.seeding import will_seed
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import to_text
from ariacluster.timing import loop_time
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.state.commands import Command, Start
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.task_errors import attempt_failed
from ariacluster_node.storage.download_folder import are_related
from ariacluster_node.storage.interface import Receipt, StagingFolder
from ariacluster_node.worker import publish_plan
from ariacluster_node.worker.attempt_results import Outcome, attempt_completed, completed_earlier, outcome_of
from ariacluster_node.worker.background_checks import CheckKind
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.publish_plan import Postponed, Publish, RejectPage
from ariacluster_node.worker.reconcile import PublishFiles, ReportCompleted

log = structlog.get_logger()


CLAIM_TIMEOUT_S = 2.0
"""Seconds to wait for the cluster to record that a finished download has started here; see `Completion._claim`.

A commit takes milliseconds. If it takes this long, the node is probably cut off, and publishes its files anyway.
"""

AVERAGING_S = 2.0
"""Time constant in seconds of the moving average in `CompletionRate`.

It equals `placement.PREFETCH_S`, so that each completion lets a node prefetch one more task, as in TCP's slow start.
"""


class Completion:
    """Publishes finished downloads and reports them. Its only state is the retry schedule of failed publications."""

    def __init__(self, context: WorkerContext, logins: RememberedLogins) -> None:
        self._logins = logins
        self._replica = context.replica
        self._aria2 = context.aria2
        self._storage = context.storage
        self._staging = context.staging
        self._health = context.health
        self._checks = context.checks
        self._postponed: dict[str, Postponed] = {}

    def forget_deleted(self) -> None:
        """Forget the tasks whose staging folders are gone."""
        for task_id in self._postponed.keys() - self._staging.entries.keys():
            del self._postponed[task_id]

    async def publish(self, actions: Sequence[PublishFiles]) -> list[Outcome]:
        """Move complete downloads into the download folder, and return the outcome of each action.

        Large files are first flushed to disk in the background, which can take many seconds. Their outcome is empty until a
        later call publishes them.
        """
        tasks = await self._claim([task for (task,) in actions if self._is_due(task)])
        outcomes: dict[str, Outcome] = {}
        ready = []
        for step in self._plan(tasks):
            if isinstance(step, RejectPage):
                outcomes[step.task.id] = await outcome_of(self._reject_page(step))
            elif not step.is_slow or self._flush(step):
                ready.append(step)
        outcomes |= await self._move_into_place(ready)
        return [outcomes.get(action.task.id, []) for action in actions]

    def _is_due(self, task: Task) -> bool:
        is_assigned_here = self._replica.is_assigned_here(task)
        return publish_plan.is_due(self._postponed.get(task.id), loop_time(), is_assigned_here=is_assigned_here)

    async def _claim(self, tasks: list[Task]) -> list[Task]:
        """Return the tasks that this node may publish, after reporting the start of those that are still `queued`.

        A quick download can finish before its start is reported. The leader may then move the task, and two nodes would
        publish the file. So tasks that have been moved meanwhile are left out. Without a leader, all tasks are returned.
        """
        replica = self._replica
        queued = [task for task in tasks if task.state is TaskState.QUEUED and task.node == replica.node_id]
        if queued and len(replica.state.members) > 1 and replica.status and replica.status.leader:
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(CLAIM_TIMEOUT_S):
                    await replica.propose([Start(task.id, task.attempt) for task in queued])
        moved = {task.id for task in queued if replica.state.tasks.get(task.id, task).attempt != task.attempt}
        return [task for task in tasks if task.id not in moved]

    def _plan(self, tasks: list[Task]) -> list[Publish | RejectPage]:
        folders = folders_of(self._replica.state.members)
        return [
            publish_plan.plan(
                task,
                self._aria2.downloads.get(task.id),
                self._replica.folder,
                folders,
                may_have_logged_in=self._logins.may_have_opened(task.spec.urls),
            )
            for task in tasks
        ]

    async def _reject_page(self, step: RejectPage) -> list[Command]:
        await self._storage.sync(step.request)
        self._staging.entries[step.task.id] = StagingFolder(None, content_hash=step.request.content_hash)
        return _keeping_data(step.task, attempt_failed(step.task, WHOLE_PAGE, step.reason))

    def _flush(self, step: Publish) -> bool:
        """Start to flush the files to disk in the background, unless that has begun. Return whether it has ended."""
        # Marking the folder as complete gets it published even if the attempt ends meanwhile.
        if step.task.id in self._staging.entries:
            self._staging.entries[step.task.id] = StagingFolder(None, content_hash=step.request.content_hash)
        return self._checks.result(CheckKind.DISK, step.task, step.request) is not None

    async def _move_into_place(self, steps: list[Publish]) -> dict[str, Outcome]:
        """Publish the files in one batch, and return the outcomes by task id."""
        for step in steps:
            if will_seed(step.task):
                await self._storage.begin_view(step.request)
        receipts = await self._storage.publish_all([step.request for step in steps])
        results = [(step.task, receipt) for step, receipt in zip(steps, receipts, strict=True)]
        outcomes = await self._fail([(task, error) for task, error in results if isinstance(error, Unavailable)])
        for task, receipt in results:
            if isinstance(receipt, Receipt):
                outcomes[task.id] = await outcome_of(self._succeed(task, receipt))
        return outcomes

    async def _succeed(self, task: Task, receipt: Receipt) -> list[Command]:
        self._postponed.pop(task.id, None)
        self._staging.entries[task.id] = StagingFolder(receipt)
        self._aria2.clear_suspicion(task)
        log.info("published", task=task.id, files=receipt.result.file_count, bytes=receipt.result.total_bytes)
        return await self._finish(ReportCompleted(task, receipt))

    async def _fail(self, failures: list[tuple[Task, Unavailable]]) -> dict[str, Outcome]:
        """Return the outcomes of the tasks whose files could not be published, by task id."""
        if not failures or self._health.health.faulty or not await self._health.check_folder():
            # A fault of the node doesn't fail the task: it is published later.
            return {task.id: error for task, error in failures}
        removal_errors = await self._aria2.remove_all([task.id for task, _ in failures])
        self._staging.invalidate()
        return {
            task.id: removal_error or self._postpone(task, error.message)
            for (task, error), removal_error in zip(failures, removal_errors, strict=True)
        }

    def _postpone(self, task: Task, reason: str) -> list[Command]:
        """Schedule another try to publish the task's files, and return the commands that fail the current attempt.

        The complete files are kept. The attempt fails so that users see the reason, and so that its slot is free.
        """
        postponed = self._postponed[task.id] = publish_plan.postpone(self._postponed.get(task.id), reason, loop_time())
        log.warning("not published", task=task.id, reason=to_text(reason), again_in=postponed.pause)
        if not self._replica.is_assigned_here(task):
            return []
        if cause_of(reason) is Cause.NAME_TAKEN:
            return [attempt_failed(task, FILE_EXISTS, reason, permanent=True)]
        return _keeping_data(task, attempt_failed(task, IO_ERROR, reason))

    async def report(self, actions: Sequence[ReportCompleted]) -> list[Outcome]:
        """Return the commands that complete tasks whose files are published already, as one outcome for each action."""
        return [await outcome_of(self._finish(action)) for action in actions]

    async def _finish(self, action: ReportCompleted) -> list[Command]:
        """Return the command that completes a task whose files are published; nothing if these files no longer count.

        Files of an attempt that has ended count only if they are unchanged. Another node may be stopped because of them, or
        the task may be waiting to replace them.
        """
        task, receipt = action
        if are_related(receipt.folder, self._replica.folder):
            # The folder's new id may be another node's, whose deliveries would then count as done. `MountWatch` settles that.
            self._staging.invalidate()
            return []
        is_latest = receipt.attempt == task.attempt and task.node == self._replica.node_id
        if not ((is_latest and task.assigned_to) or await self._storage.is_intact(task.id)):
            self._staging.mark_rejected(task.id)
            return []
        if is_latest:
            download = self._aria2.downloads.get(task.id)
            return [attempt_completed(task, receipt, download)]
        log.info("completed by an earlier attempt", task=task.id, attempt=receipt.attempt, now=task.attempt)
        return [completed_earlier(task, receipt, self._replica.node_id)]


def _keeping_data(task: Task, failure: Command) -> list[Command]:
    """Return `failure`, preceded by `Start` if the task is still queued: only a started task keeps its staging folder."""
    return [Start(task.id, task.attempt), failure] if task.state is TaskState.QUEUED else [failure]


class CompletionRate(NamedTuple):
    """Exponential moving average of the number of tasks that this node completes per second."""

    rate: float = 0.0
    at: float = 0.0
    """The time of the last update, in monotonic seconds."""

    def updated(self, ended: int, now: float) -> CompletionRate:
        """Return the rate after `ended` more completions."""
        decay = math.exp(-max(0.0, now - self.at) / AVERAGING_S)
        return CompletionRate(self.rate * decay + ended / AVERAGING_S, now)
