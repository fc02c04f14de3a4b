"""Complete finished downloads: reject error pages, publish the files, report them, and measure their rate."""

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.credential_detection import is_public_request
from ariacluster.domain.aria2_options import keeping_page
from ariacluster.domain.causes import Cause, cause_of, causes_in
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.name_conflicts import FILE_EXISTS, Naming, naming_of
from ariacluster.domain.seeding import will_seed
from ariacluster.domain.task import CopyJob, Task, TaskState
from ariacluster.domain.task_validation import is_one_file
from ariacluster.messages import to_text
from ariacluster.timing import Backoff, loop_time
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.state import keepers
from ariacluster_node.state.commands import Command, Start
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.handlers.file_handlers import files_hash
from ariacluster_node.state.retry import IO_ERROR
from ariacluster_node.state.task_errors import attempt_failed
from ariacluster_node.storage.download_folder import are_related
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
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.reconcile import PublishFiles, ReportCompleted, content_hash

log = structlog.get_logger()

SMALL_FILE_BYTES = 8 * 1024 * 1024
"""Files up to this size are flushed to disk while the worker waits. Larger ones are flushed in the background."""

CLAIM_TIMEOUT_S = 2.0
"""Seconds to wait for the cluster to record that a finished download has started here; see `Completion._claim`.

A commit takes milliseconds. If it takes this long, the node is probably cut off, and publishes its files anyway.
"""

FIRST_PAUSE_S, MAX_PAUSE_S = 1.0, 300.0
"""Seconds until a failed publication is tried again. The pause doubles each time."""

AVERAGING_S = 2.0
"""Time constant in seconds of the moving average in `CompletionRate`.

It equals `placement.PREFETCH_S`, so that each completion lets a node prefetch one more task, as in TCP's slow start.
"""


class Postponed(NamedTuple):
    """The retry schedule of a complete download that could not be published."""

    due: float
    """When to try again, in seconds of loop time."""
    backoff: Backoff
    """Provides the pause after the next failure."""
    is_in_use: bool
    """Whether the download only waits for a file that another program has open."""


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
        claimed = await self._claim([task for (task,) in actions if self._is_due(task)])
        pages = {task.id: await outcome_of(self._reject_page(task)) for task in claimed if self._page_problem(task)}
        tasks = [task for task in claimed if task.id not in pages and self._is_ready(task)]
        requests = [self._request(task, content_hash(task.spec)) for task in tasks]
        for task, request in zip(tasks, requests, strict=True):
            if will_seed(task):
                await self._storage.begin_view(request)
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
                if faulty:
                    outcomes[task.id] = receipt
                else:
                    outcomes[task.id] = removal_errors[task.id] or self._postpone(task, receipt.message)
                continue
            self._postponed.pop(task.id, None)
            self._staging.entries[task.id] = StagingFolder(receipt)
            self._aria2.clear_suspicion(task)
            log.info("published", task=task.id, files=receipt.result.file_count, bytes=receipt.result.total_bytes)
            outcomes[task.id] = await outcome_of(self._finish(ReportCompleted(task, receipt)))
        return [outcomes.get(action.task.id, []) for action in actions]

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

    def _request(self, task: Task, content: int) -> PublishRequest:
        """Build the request to publish the task's files. `content` is the `content_hash` to store with them."""
        download = self._aria2.downloads.get(task.id)
        name, files = task.spec.out or "", download.files if download else ()
        # `download.document` counts, too, because a small download can end before its Metalink is recorded in the task.
        if task.spec.from_rpc and (task.linked_document or (download and download.document)):
            name = ""  # For aria2 clients, `out` names the torrent or Metalink behind a link, not its content.
        return PublishRequest(
            task.id,
            task.attempt,
            task.spec.dir,
            content,
            name,
            files,
            task.spec.checksum,
            files_hash(task.spec),
            self._naming(task),
            # A file that aria2 has not downloaded may be a copy of a private one.
            is_public=bool(download and task.spec.checksum) and self._is_public(task),
            digests=download.digests if download else {},
        )

    def _is_public(self, task: Task) -> bool:
        return is_public_request(task.spec) and not self._logins.may_have_opened(task.spec.urls)

    def _naming(self, task: Task) -> Naming:
        """Return the rules for name conflicts, which depend on whether the files stay here or are delivered elsewhere."""
        folder, folders = self._replica.folder, folders_of(self._replica.state.members)
        copy = keepers.with_keepers_of_download(task, folder, folders, task.updated_at).copy_in(folder)
        is_further_copy = copy is not None and copy.job is CopyJob.RULE and bool(task.spec.deliver_to)
        stays = copy is not None and copy.is_keeper and not is_further_copy
        return naming_of(task, is_destination=stays, is_temporary=not stays)

    def _page_problem(self, task: Task) -> str:
        """Return a message if the download seems to be a page that the user doesn't want; empty if it may be published."""
        download = self._aria2.downloads.get(task.id)
        return page_message(task, download.page, download.is_index, download.obstacle) if download else ""

    async def _reject_page(self, task: Task) -> list[Command]:
        """Fail an attempt that has downloaded an unwanted web page, but keep the page in the staging folder.

        The page is marked as the complete download that the task would have with the option `keep-page`. If the user sets
        that option, the file is published like any other. A new attempt without the option deletes the file.
        """
        kept = content_hash(msgspec.structs.replace(task.spec, options=keeping_page(task.spec.options)))
        await self._storage.sync(self._request(task, kept)._replace(dir=""))
        self._staging.entries[task.id] = StagingFolder(None, content_hash=kept)
        return _keeping_data(task, got_web_page(task, self._page_problem(task)))

    def _is_due(self, task: Task) -> bool:
        """Return whether the task can be published now: not within the pause after a failed try."""
        postponed = self._postponed.get(task.id)
        if postponed is None or postponed.due <= loop_time():
            return True
        # A new attempt tries at once, because the task shows why it waits only between its attempts.
        return postponed.is_in_use and self._replica.is_assigned_here(task)

    def _is_ready(self, task: Task) -> bool:
        """Return whether the task's files can be published without a long wait. If not, start flushing them to disk."""
        download = self._aria2.downloads.get(task.id)
        is_small = download is not None and download.total <= SMALL_FILE_BYTES and is_one_file(task.spec)
        # Even a small download may be slow to publish, because a file that is overwritten may have to be read.
        if is_small and not self._naming(task).overwrites:
            return True
        # Marking the folder as complete gets it published even if the attempt ends meanwhile.
        if task.id in self._staging.entries:
            self._staging.entries[task.id] = StagingFolder(None, content_hash=content_hash(task.spec))
        return self._checks.result(CheckKind.DISK, task, self._request(task, content_hash(task.spec))) is not None

    def _postpone(self, task: Task, reason: str) -> list[Command]:
        """Schedule another try to publish the task's files, and return the commands that fail the current attempt.

        The complete files are kept. The attempt fails so that users see the reason, and so that its slot is free.
        """
        before = self._postponed.get(task.id)
        backoff = before.backoff if before else Backoff(FIRST_PAUSE_S, MAX_PAUSE_S)
        pause = backoff.next_delay()
        self._postponed[task.id] = Postponed(loop_time() + pause, backoff, Cause.FILE_IN_USE in causes_in(reason))
        log.warning("not published", task=task.id, reason=to_text(reason), again_in=pause)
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
