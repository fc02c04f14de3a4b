"""Complete finished downloads: reject error pages, publish the files, report them, and measure their rate."""

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.aria2_options import keeping_page
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.name_conflicts import FILE_EXISTS, NAME_TAKEN, Naming, naming_of
from ariacluster.domain.seeding import will_seed
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.task_validation import is_one_file
from ariacluster.messages import to_text
from ariacluster.timing import Backoff, loop_time
from ariacluster_node.state.commands import Command, Start
from ariacluster_node.state.file_locations import folders_of, target_folders
from ariacluster_node.state.handlers.file_handlers import files_hash
from ariacluster_node.state.retry import IO_ERROR
from ariacluster_node.state.task_errors import attempt_failed
from ariacluster_node.storage.interface import PublishRequest, StagingFolder
from ariacluster_node.worker.attempt_results import (
    Outcome,
    attempt_completed,
    completed_earlier,
    got_web_page,
    outcome_of,
    page_message,
)
from ariacluster_node.worker.background_checks import CheckKind
from ariacluster_node.worker.collaborators import WorkerContext
from ariacluster_node.worker.reconcile import PublishFiles, ReportCompleted, content_hash

log = structlog.get_logger()

SMALL_FILE_BYTES = 8 * 1024 * 1024
"""Files up to this size are synced within the round, because that is quick. Larger ones are synced in the background."""

CLAIM_TIMEOUT_S = 2.0
"""A commit takes milliseconds. If it takes this long, the node is probably cut off, and publishes its files anyway."""

FIRST_PAUSE_S, MAX_PAUSE_S = 1.0, 300.0
"""Seconds until a failed publication is tried again. The pause doubles each time."""

AVERAGING_S = 2.0
"""Time constant of the moving average, in seconds. As long as `placement.PREFETCH_S`, so that each completion lets a node
prefetch one more task, as in TCP's slow start."""


class Postponed(NamedTuple):
    """When to try a publication again (loop time, s), and the pause after its next failure."""

    due: float
    backoff: Backoff


class Completion:
    """Carries out the worker's actions for finished downloads. Remembers only which publications failed."""

    def __init__(self, context: WorkerContext) -> None:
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
        """Publish complete downloads. Large files are flushed to disk in the background first, which can take many
        seconds."""
        claimed = await self._claim([task for (task,) in actions if self._is_due(task)])
        pages = {task.id: await outcome_of(self._reject_page(task)) for task in claimed if self._objection(task)}
        tasks = [task for task in claimed if task.id not in pages and self._is_ready(task)]
        requests = [self._request(task, content_hash(task.spec)) for task in tasks]
        receipts = await self._storage.publish_all(requests)
        failed = [task.id for task, receipt in zip(tasks, receipts, strict=True) if isinstance(receipt, Unavailable)]
        removal_errors: dict[str, AriaClusterError | None] = {}
        # A fault of the node doesn't fail the task: it is published later.
        faulty = self._health.health.faulty or (bool(failed) and not await self._health.check_folder())
        if failed and not faulty:
            removal_errors = dict(zip(failed, await self._aria2.remove_all(failed), strict=True))
            self._staging.invalidate()
        outcomes: dict[str, Outcome] = pages
        for task, receipt in zip(tasks, receipts, strict=True):
            if isinstance(receipt, Unavailable):
                outcomes[task.id] = (
                    receipt if faulty else removal_errors[task.id] or self._postpone(task, receipt.message)
                )
                continue
            self._postponed.pop(task.id, None)
            self._staging.entries[task.id] = StagingFolder(receipt)
            self._aria2.clear_suspicion(task)
            log.info("published", task=task.id, files=receipt.result.file_count, bytes=receipt.result.total_bytes)
            outcomes[task.id] = await outcome_of(self._finish(ReportCompleted(task, receipt)))
        return [outcomes.get(action.task.id, []) for action in actions]

    async def _claim(self, tasks: list[Task]) -> list[Task]:
        """Report the start of downloads that finished at once, and leave out those that the leader has moved meanwhile: it
        sees them as not started, and two nodes would publish the file. Without a leader, all are published."""
        replica = self._replica
        queued = [task for task in tasks if task.state is TaskState.QUEUED and task.node == replica.node_id]
        if queued and len(replica.state.members) > 1 and replica.status and replica.status.leader:
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(CLAIM_TIMEOUT_S):
                    await replica.propose([Start(task.id, task.attempt) for task in queued])
        moved = {task.id for task in queued if replica.state.tasks.get(task.id, task).attempt != task.attempt}
        return [task for task in tasks if task.id not in moved]

    def _request(self, task: Task, content: int) -> PublishRequest:
        download = self._aria2.downloads.get(task.id)
        name, files = task.spec.out or "", download.files if download else ()
        # A small download ends before its Metalink is recorded.
        if task.spec.from_rpc and (task.linked_document or (download and download.document)):
            name = ""  # for aria2, `out` names the torrent or Metalink behind a link, not its content
        return PublishRequest(
            task.id,
            task.attempt,
            task.spec.dir,
            content,
            self._seeds(task),
            name,
            files,
            task.spec.checksum,
            files_hash(task.spec),
            self._naming(task),
        )

    def _naming(self, task: Task) -> Naming:
        members = self._replica.state.members
        me = members.get(self._replica.node_id)
        stays = not task.spec.deliver_to or (me is not None and me.folder in target_folders(task, folders_of(members)))
        return naming_of(task, is_destination=stays, is_temporary=not stays)

    def _seeds(self, task: Task) -> bool:
        download = self._aria2.downloads.get(task.id)
        return (download is not None and download.seeding) or will_seed(task, is_seeding=False)

    def _objection(self, task: Task) -> str:
        """Return a message if the download seems to be a page that the user doesn't want; empty if it may be published."""
        download = self._aria2.downloads.get(task.id)
        return page_message(task, download.page, download.is_index, download.obstacle) if download else ""

    async def _reject_page(self, task: Task) -> list[Command]:
        """Fail the attempt, but leave its file as the complete download of the task with `keep-page`. If the user sets that
        option, the file is published like any other; a new attempt without it deletes the file."""
        kept = content_hash(msgspec.structs.replace(task.spec, options=keeping_page(task.spec.options)))
        await self._storage.sync(self._request(task, kept)._replace(dir=""))
        self._staging.entries[task.id] = StagingFolder(None, content_hash=kept)
        return _keeping_data(task, got_web_page(task, self._objection(task)))

    def _is_due(self, task: Task) -> bool:
        """Return whether the task can be published now: not within the pause after a failed try."""
        return task.id not in self._postponed or self._postponed[task.id].due <= loop_time()

    def _is_ready(self, task: Task) -> bool:
        download = self._aria2.downloads.get(task.id)
        is_small = download is not None and download.total <= SMALL_FILE_BYTES and is_one_file(task.spec)
        # A seed may have to be copied, and a file that is overwritten may have to be read.
        if is_small and not (self._seeds(task) or self._naming(task).overwrites):
            return True
        if task.id in self._staging.entries:  # publish it even if the attempt ends meanwhile
            self._staging.entries[task.id] = StagingFolder(None, content_hash=content_hash(task.spec))
        return self._checks.result(CheckKind.DISK, task, self._request(task, content_hash(task.spec))) is not None

    def _postpone(self, task: Task, reason: str) -> list[Command]:
        """Keep the complete files and publish them later. The attempt fails, so that the state has the reason and the
        slot is free."""
        before = self._postponed.get(task.id)
        backoff = before.backoff if before else Backoff(FIRST_PAUSE_S, MAX_PAUSE_S)
        pause = backoff.next_delay()
        self._postponed[task.id] = Postponed(loop_time() + pause, backoff)
        log.warning("not published", task=task.id, reason=to_text(reason), again_in=pause)
        if not self._replica.is_assigned_here(task):
            return []
        if reason.startswith(NAME_TAKEN):
            return [attempt_failed(task, FILE_EXISTS, reason, permanent=True)]
        return _keeping_data(task, attempt_failed(task, IO_ERROR, reason))

    async def report(self, actions: Sequence[ReportCompleted]) -> list[Outcome]:
        return [await outcome_of(self._finish(action)) for action in actions]

    async def _finish(self, action: ReportCompleted) -> list[Command]:
        """Report a published task. Files of an attempt that has ended count only if they are unchanged: another node
        may be stopped because of them, or the task may be waiting to replace them."""
        task, receipt = action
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
    """Return the commands that report a failure. Only a task that has started keeps its staging folder."""
    return [Start(task.id, task.attempt), failure] if task.state is TaskState.QUEUED else [failure]


class CompletionRate(NamedTuple):
    """Exponential moving average of completed tasks per second. `at`: monotonic time of the last update (seconds)."""

    rate: float = 0.0
    at: float = 0.0

    def updated(self, ended: int, now: float) -> "CompletionRate":
        """Return the rate after `ended` more completions."""
        return CompletionRate(self.rate * math.exp(-max(0.0, now - self.at) / AVERAGING_S) + ended / AVERAGING_S, now)
