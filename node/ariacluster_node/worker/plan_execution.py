"""Carry out the actions of a plan, in batches."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import structlog

from ariacluster.credential_detection import redact_message
from ariacluster.domain import error_codes
from ariacluster.domain.causes import shows_torrent
from ariacluster.domain.error_codes import BAD_OPTION, FILE_SYSTEM_LIMIT, IO_ERROR
from ariacluster.domain.errors import AriaClusterError, InvalidInput, NoQuorum, NotFound, Unavailable, UnknownOutcome
from ariacluster.domain.task import FailureKind, Task, TaskState
from ariacluster.domain.task_validation import is_one_file
from ariacluster.messages import to_text
from ariacluster.timing import loop_time
from ariacluster_node.aria2.interface import ForbiddenName, Mismatch
from ariacluster_node.state import retry
from ariacluster_node.state.commands import Command, Complete, HandoffDone, RecordDocument, Start, UseOrigin, Withdraw
from ariacluster_node.state.queries.same_files import files_hash
from ariacluster_node.state.queries.verdicts import taken_over_from
from ariacluster_node.state.task_errors import MAX_PAUSE_S, attempt_failed
from ariacluster_node.storage.disk_account import NoRoom
from ariacluster_node.storage.interface import OpenRequest, PublishRequest, RefusedFile, StagingFolder
from ariacluster_node.worker.aria2_state import PreparedTask
from ariacluster_node.worker.attempt_results import (
    Outcome,
    download_failed,
    file_info_command,
    outcome_of,
    takeover_event,
    waits_for_login,
    waits_for_room,
    waits_for_torrent_node,
    wrong_checksum,
)
from ariacluster_node.worker.background_checks import CheckKind, is_up_to_date
from ariacluster_node.worker.completion import Completion
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteStaging,
    FollowDocument,
    PublishFiles,
    RemoveDownload,
    ReportCompleted,
    ReportFailed,
    ReportResult,
    ReportStarted,
    ReportTransferred,
    StartTransfer,
    StopTransfer,
    batch_by_kind,
    file_to_recheck,
    request_hash,
    task_of,
)

log = structlog.get_logger()


class PlanResult(NamedTuple):
    """The results of carrying out one plan of the worker."""

    commands: list[Command]
    """The commands that report the results to the cluster."""
    error: AriaClusterError | None
    """The first error that stopped an action, such as a missing disk or leader; None if there was none."""


class Takeover(NamedTuple):
    """An attempt that is to continue the partial download of a lost node."""

    task: Task
    adopted_bytes: int | None
    """The bytes that were on this node's disk when the attempt began; None for a group, which has its files elsewhere."""


class ActionRunner:
    """Carries out the actions of the worker's plan.

    Its only state is which downloads were resumed or taken over, and which batches failed.
    """

    def __init__(
        self, context: WorkerContext, completion: Completion, on_staging_deleted: Callable[[list[str]], None]
    ) -> None:
        """`on_staging_deleted` gets the ids of tasks after the worker has tried to delete their staging folders."""
        self._errors = context.errors
        self._replica = context.replica
        self._aria2 = context.aria2
        self._storage = context.storage
        self._staging = context.staging
        self._health = context.health
        self._checks = context.checks
        self._transfers = context.transfers
        self._resumed: set[str] = set()
        self._takeovers: dict[str, Takeover] = {}
        """The attempts that are to continue the download of a lost node, by task id, until the history has their start."""
        self._suspects: dict[str, float] = {}
        """The tasks of failed batches, each with the loop time until which it runs alone. That reveals the task at fault."""
        self._completion = completion
        self._on_deleted = on_staging_deleted
        self._wake_worker = context.wake
        self._handlers: dict[type, Callable[[Any], Awaitable[list[Outcome]]]] = {
            AddDownload: self._add_downloads,
            RemoveDownload: self._remove_downloads,
            StartTransfer: self._start_transfers,
            StopTransfer: self._stop_transfers,
            ReportTransferred: self._report_transferred,
            ReportStarted: self._report_started,
            FollowDocument: self._follow_documents,
            ReportResult: self._report_results,
            PublishFiles: self._completion.publish,
            ReportCompleted: self._completion.report,
            ReportFailed: self._report_failed,
            DeleteStaging: self._delete_staging,
        }

    def keep_only(self, wanted: Iterable[str]) -> None:
        """Forget what is remembered about tasks that are not `wanted`, or whose staging folders are gone."""
        wanted = set(wanted)
        self._resumed &= wanted
        self._takeovers = {task_id: takeover for task_id, takeover in self._takeovers.items() if task_id in wanted}
        self._completion.forget_deleted()

    async def carry_out(self, plan: Sequence[Action]) -> PlanResult:
        """Carry out the actions in batches. An error ends only the actions of its own task."""
        now = loop_time()
        self._suspects = {task_id: until for task_id, until in self._suspects.items() if until > now}
        commands = self._report_takeovers()
        async with asyncio.TaskGroup() as group:
            runs = [group.create_task(self._run_chains(batch)) for batch in batch_by_kind(plan, alone=self._suspects)]
        outcomes = [outcome for run in runs for outcome in run.result()]
        commands += [command for outcome in outcomes if isinstance(outcome, list) for command in outcome]
        error = next((outcome for outcome in outcomes if isinstance(outcome, AriaClusterError)), None)
        return PlanResult(commands, error)

    async def _run_chains(self, chains: Sequence[Sequence[Action]]) -> list[Outcome]:
        """Carry out the action lists of several tasks in lockstep: all first actions as one batch, then all second ones.

        All lists ("chains") must have the same sequence of action types. A chain ends at its first error.
        """
        results: list[Outcome] = []
        while chains := [chain for chain in chains if chain and not self._is_paused(chain[0])]:
            outcomes = await self._run_step([chain[0] for chain in chains])
            results += outcomes
            chains = [chain[1:] for chain, outcome in zip(chains, outcomes, strict=False) if isinstance(outcome, list)]
        return results

    def _is_paused(self, action: Action) -> bool:
        """Return whether this kind of action has recently failed for the task, and must wait before it is tried again."""
        return self._errors.is_paused(task_of(action), type(action).__name__)

    async def _run_step(self, step: Sequence[Action]) -> list[Outcome]:
        """Carry out a batch of actions of one type, and return their outcomes. After an unexpected error, the list is empty."""
        kind, task_ids = type(step[0]), [task_of(action) for action in step]
        try:
            outcomes = await self._handlers[kind](step)
        except (Unavailable, UnknownOutcome) as error:
            return [error for _ in step]
        except Exception as error:
            # Some of the work may be done, so the next plan decides what to repeat.
            self._staging.invalidate()
            self._suspects.update(dict.fromkeys(task_ids, loop_time() + 2 * MAX_PAUSE_S))
            if len(step) == 1:
                self._errors.record(task_ids[0], kind.__name__, error)
            else:
                log.exception("batch failed", work=kind.__name__, tasks=len(step))
            return []
        for task_id, outcome in zip(task_ids, outcomes, strict=True):
            # Recording an error pauses this work for the task. That must not happen if it only waits for aria2, the disk or a
            # leader.
            if isinstance(outcome, AriaClusterError) and not isinstance(outcome, Unavailable | UnknownOutcome):
                self._errors.record(task_id, kind.__name__, outcome)
        return outcomes

    # -- start --------------------------------------------------------------------------------------------------

    async def _add_downloads(self, actions: Sequence[AddDownload]) -> list[Outcome]:
        """Add the tasks to aria2 in one batch.

        Each task with a torrent or Metalink is added separately, because that document may have to be fetched from another
        node first.
        """
        plain = [action for action in actions if action.task.document is None]
        parts = [plain, *([action] for action in actions if action.task.document is not None)]
        async with asyncio.TaskGroup() as group:
            runs = [group.create_task(self._start_downloads(part)) for part in parts if part]
        outcomes = {task_id: outcome for run in runs for task_id, outcome in run.result().items()}
        return [outcomes.get(action.task.id, []) for action in actions]

    async def _start_downloads(self, actions: Sequence[AddDownload]) -> dict[str, Outcome]:
        """Prepare the staging folders of the tasks, add the tasks to aria2, and return their outcomes by task id.

        Tasks that have been reassigned meanwhile are skipped, because another node may be reading their files.
        """
        outcomes: dict[str, Outcome] = {}
        mine = [action for action in actions if self._replica.is_assigned_here(action.task)]
        resumes = {
            task.id for task, discard_existing in mine if not discard_existing and task.id in self._staging.entries
        }
        ready: list[PreparedTask] = []
        requests = [OpenRequest(task.id, discard_existing, task.spec.destination) for task, discard_existing in mine]
        folders = await self._storage.open_all(requests) if requests else []
        refused = any(isinstance(folder, Unavailable) for folder in folders)
        faulty = refused and not await self._health.check_folder()
        for (task, discard_existing), folder in zip(mine, folders, strict=True):
            if isinstance(folder, Unavailable):
                # A part of the staging folder may have been created.
                self._staging.invalidate()
                outcomes[task.id] = folder if faulty else [attempt_failed(task, IO_ERROR, folder.message)]
                continue
            was_refused = self._staging.entries.get(task.id, StagingFolder(None)).refused is not None
            self._staging.entries[task.id] = StagingFolder(None)
            self._resumed.discard(task.id)
            try:
                name = None
                if not (discard_existing or task.is_group) and await self._storage.adopt_followed(task.id):
                    resumes.add(task.id)
                if task.id in resumes:
                    self._resumed.add(task.id)
                    name = await self._current_file_name(task)
                if _continues_lost_attempt(task):
                    adopted_bytes = None if task.is_group else await self._storage.completed_bytes(task.id)
                    self._takeovers[task.id] = Takeover(task, adopted_bytes)
                ready.append(PreparedTask(task, folder, name, was_refused))
            except AriaClusterError as error:
                outcomes[task.id] = error
        ready = [prepared for prepared in ready if self._replica.is_assigned_here(prepared.task)]
        errors = await self._aria2.add_all(ready) if ready else []
        for (task, *_), refusal in zip(ready, errors, strict=True):
            if isinstance(refusal, InvalidInput):
                outcomes[task.id] = [_refused(task, refusal)]
            elif isinstance(refusal, NotFound):
                # No node can send the task's document now. The task waits as it would for an unreachable server.
                outcomes[task.id] = [attempt_failed(task, 1, refusal.message, kind=FailureKind.UNREACHABLE)]
            elif refusal is not None:
                outcomes[task.id] = refusal
            else:
                log_added = log.info if task.id in resumes else log.debug
                log_added("download added", task=task.id, attempt=task.attempt, resume=task.id in resumes)
        return outcomes

    def _report_takeovers(self) -> list[Command]:
        """Return the events that say where the downloads of lost nodes have gone on.

        That is known only once new bytes arrive, because the server may refuse ranges or this node, or have another file.
        """
        commands: list[Command] = []
        for task, adopted_bytes in list(self._takeovers.values()):
            download = self._aria2.downloads.get(task.id)
            is_current = self._aria2.attempts.get(task.id) == task.attempt
            if is_current and download and (download.speed or download.status == "complete"):
                del self._takeovers[task.id]
                commands.append(takeover_event(self._replica.state, task, adopted_bytes, download))
        # The history belongs to the cluster, so a node without a leader can't add to it.
        return [] if self._replica.standalone else commands

    async def _current_file_name(self, task: Task) -> str | None:
        """Return the name of the partial file of a single-file task; None if there is none.

        aria2 must be given this name, or it would start a second file after the task's link or name has changed.
        """
        if task.is_group or not is_one_file(task.spec):
            return None
        return await self._storage.current_file_name(task.id)

    async def _remove_downloads(self, actions: Sequence[RemoveDownload]) -> list[Outcome]:
        running = [self._aria2.runs(action.gid) for action in actions]
        errors = await self._aria2.remove_all([action.gid for action in actions])
        for action, ran, error in zip(actions, running, errors, strict=True):
            if ran and error is None:
                log.info("download stopped", task=action.gid, reason=self._stop_reason(action.gid))
        return [error or [] for error in errors]

    def _stop_reason(self, task_id: str) -> str:
        task = self._replica.state.tasks.get(task_id)
        if task is None:
            return "task removed"
        if task.assigned_to is None:
            return f"task {task.state}"
        if task.assigned_to != self._replica.node_id:
            return "assigned to another node"
        return "held back" if self._health.writable else "folder not writable"

    async def _report_started(self, actions: Sequence[ReportStarted]) -> list[Outcome]:
        return [[self._start_command(action)] for action in actions]

    def _start_command(self, action: ReportStarted) -> Start:
        task, size = action
        if (download := self._aria2.downloads.get(task.id)) and download.page:
            # The download is an error page. The next attempt needs the expected size to recognize the page again.
            size = task.size
        if task.document is not None:
            size = max(size, task.size)  # aria2 counts only the started files of a Metalink.
        return Start(task.id, task.attempt, size)

    async def _follow_documents(self, actions: Sequence[FollowDocument]) -> list[Outcome]:
        return [await self._follow_document(action) for action in actions]

    async def _follow_document(self, action: FollowDocument) -> Outcome:
        """Take the next step for a task whose link has led to a torrent or Metalink.

        The document is first stored on a majority of the nodes, then recorded in the task, and then its content is started.
        """
        task, (file, metadata) = action
        try:
            document = self._checks.stored_document(task, lambda: self._aria2.share_document(file))
        except NoQuorum as error:
            # Without a majority, the attempt waits instead of failing, because its link may work only once.
            return error
        except AriaClusterError as error:
            return [attempt_failed(task, IO_ERROR, error.message)]
        if document is None:
            return []
        if document == task.linked_document:
            return (await self._add_downloads([AddDownload(task, discard_existing=False)]))[0]
        size = min(file.size, document.size)  # `document.size` is capped at what the log can hold.
        started = [Start(task.id, task.attempt)] if task.state is TaskState.QUEUED else []
        return [*started, RecordDocument(task.id, task.attempt, document, metadata, size)]

    async def _report_results(self, actions: Sequence[ReportResult]) -> list[Outcome]:
        return [
            [Start(task.id, task.attempt), Complete(task.id, task.attempt, result, files_hash=files_hash(task.spec))]
            for task, result in actions
        ]

    # -- hand-off -------------------------------------------------------------------------------------------------

    async def _start_transfers(self, actions: Sequence[StartTransfer]) -> list[Outcome]:
        return [self._start_transfer(action.task) for action in actions]

    def _start_transfer(self, task: Task) -> list[Command]:
        """Start the hand-off or the reuse of a task's data. If its server was last unreachable, check the server first."""
        if task.source:
            return self._start_reuse(task)
        if task.holder is None:
            if self._replica.is_assigned_here(task):
                self._transfers.begin(task, refused=file_to_recheck(self._staging.entries.get(task.id), task))
            return []
        if task.spec.urls and task.failures and task.failures[-1].kind is FailureKind.UNREACHABLE:
            answer = self._checks.result(CheckKind.SERVERS, task)
            if answer is None:
                return []
            # This node couldn't continue the download either, so a hand-off would be wasted.
            if answer.connection_error:
                return [attempt_failed(task, error_codes.NO_CONNECTION, answer.connection_error)]
        if self._replica.is_assigned_here(task):
            self._transfers.begin(task)
            self._staging.entries[task.id] = StagingFolder(None)
        return []

    def _start_reuse(self, task: Task) -> list[Command]:
        """Copy the file of the task's source, once the origin has confirmed that it still has that file."""
        if (answer := self._checks.result(CheckKind.SOURCE, task)) is None or not self._replica.is_assigned_here(task):
            return []
        if not ((probe := answer.probe) and is_up_to_date(self._replica.state.tasks.get(task.source), probe)):
            return [UseOrigin(task.id, task.attempt, "released.not_confirmed")]
        self._transfers.begin(task, probe.name)
        self._staging.entries[task.id] = StagingFolder(None)
        return [file_info_command(task, probe.size, probe.validator), Start(task.id, task.attempt, probe.size)]

    async def _stop_transfers(self, actions: Sequence[StopTransfer]) -> list[Outcome]:
        for action in actions:
            await self._transfers.drop(action.task_id)
            # A search may have created a staging folder.
            if action.task_id not in self._staging.entries:
                self._staging.invalidate()
        return [[] for _ in actions]

    async def _report_transferred(self, actions: Sequence[ReportTransferred]) -> list[Outcome]:
        return [await self._end_transfer(action.task) for action in actions]

    async def _end_transfer(self, task: Task) -> list[Command]:
        """Return the commands that follow an ended transfer.

        If a reuse or a search has failed, the task downloads from its server instead.
        """
        if task.holder is not None and not task.source:
            return [HandoffDone(task.id, task.attempt)]
        transfer = self._transfers.states()[task.id]
        if file_to_recheck(self._staging.entries.get(task.id), task):
            self._staging.invalidate()  # The check has changed the folder's mark, or has deleted its file.
        if transfer.refusal:
            return [attempt_failed(task, error_codes.WRONG_CHECKSUM, transfer.refusal, permanent=True)]
        if transfer.succeeded:
            self._staging.entries[task.id] = StagingFolder(None)  # An earlier receipt may have been rejected.
            self._staging.invalidate()  # The next scan finds the complete download, which is then published.
        elif task.source:
            return [UseOrigin(task.id, task.attempt, "failure.copy")]
        else:
            self._transfers.end_search(task)
        await self._transfers.drop(task.id)
        self._wake_worker()
        return []

    # -- failures and clean-up ----------------------------------------------------------------------------------

    async def _report_failed(self, actions: Sequence[ReportFailed]) -> list[Outcome]:
        return [await outcome_of(self._failure_commands(action)) for action in actions]

    async def _refuse_file(self, task: Task, checksum: str, mismatch: Mismatch, size: int) -> Command:
        """Keep a file that doesn't have the task's `checksum`, and return the failure of its attempt."""
        is_one_version = mismatch.is_one_version and task.id not in self._resumed
        is_from_one_link = len(task.spec.urls) == 1 or retry.mirror_to_try(task) is not None
        fallback = mismatch.fallback if is_one_version and is_from_one_link else ""
        refused = RefusedFile(request_hash(task.spec), checksum, task.attempt, fallback)
        with suppress(Unavailable):  # Without the mark, a correction downloads the file again.
            request = PublishRequest(task.id, task.attempt, "", files=(mismatch.file,), refused=refused)
            await self._storage.mark_complete(request)
            self._staging.entries[task.id] = StagingFolder(None, refused=refused)
        log.warning("wrong checksum", task=task.id, expected=checksum, actual=mismatch.actual)
        # Another download would only bring the same bytes, unless they were pieced together or another mirror has others.
        is_final = is_one_version and len(task.spec.urls) == 1
        reason = wrong_checksum(task, mismatch.actual)
        return attempt_failed(task, error_codes.WRONG_CHECKSUM, reason, fetched=size, permanent=is_final)

    async def _failure_commands(self, action: ReportFailed) -> list[Command]:
        task, download = action
        if download.mismatch and task.spec.checksum and not task.is_group:
            return [await self._refuse_file(task, task.spec.checksum, download.mismatch, download.completed)]
        if isinstance(download.refusal, NoRoom):
            return [waits_for_room(task, download.refusal, download.refusal.needed + download.refusal.withheld)]
        if download.error_code == error_codes.LOGIN_WITHHELD:
            return [waits_for_login(task, download)]
        if shows_torrent(download.error_message):
            return [waits_for_torrent_node(task)]
        # After a take-over, the server may merely show this node another version. The first node can tell.
        may_return = bool(taken_over_from(self._replica.state, task, task.updated_at))
        if download.error_code == error_codes.FILE_CHANGED and task.id in self._resumed and not may_return:
            # The file has changed at the server, so the task starts over in a new attempt. That also stops the clients and
            # nodes that are reading the old version while it downloads.
            log.warning("file changed at origin", task=task.id)
            return [Withdraw(task.id, task.attempt, download.error_message, discard=True)]
        log.warning(
            "attempt failed",
            task=task.id,
            code=download.error_code,
            reason=to_text(redact_message(download.error_message)),
        )
        return [download_failed(task, download)]

    async def _delete_staging(self, actions: Sequence[DeleteStaging]) -> list[Outcome]:
        errors = await self._storage.discard_all([action.task_id for action in actions])
        for action, error in zip(actions, errors, strict=True):
            if error is None:
                self._staging.entries.pop(action.task_id, None)
        self._on_deleted([action.task_id for action in actions])
        if None in errors and not self._health.writable:
            # The deleted files may have filled the disk, so the node may be able to take tasks again at once.
            self._health.expire()
            self._wake_worker()
        return [error or [] for error in errors]


def _refused(task: Task, refusal: InvalidInput) -> Command:
    """Return the command that ends an attempt whose download could not be added to aria2."""
    if shows_torrent(refusal.message):
        return waits_for_torrent_node(task)
    return attempt_failed(
        task, FILE_SYSTEM_LIMIT if isinstance(refusal, ForbiddenName) else BAD_OPTION, refusal.message
    )


def _continues_lost_attempt(task: Task) -> bool:
    """Return whether the task is about to start with partial data, right after its attempt on another node was lost."""
    last = task.failures[-1] if task.failures else None
    if last is None or last.kind is not FailureKind.LOST or last.attempt != task.attempt - 1:
        return False
    return task.state is TaskState.QUEUED and last.node != task.node and task.data_node == task.node
