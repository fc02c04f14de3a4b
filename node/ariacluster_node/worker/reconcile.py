"""Plan the worker's next actions by comparing the assigned tasks with what aria2 and the disk have.

Level-triggered: after a restart or a lost message, the plan for the current state is still correct. The worker carries
out the actions; each one brings the actual state closer to the desired one.
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import nullcontext
from typing import NamedTuple

import msgspec

from ariacluster.domain.aria2_options import KEEP_PAGE, start_options
from ariacluster.domain.error_codes import FILE_EXISTS
from ariacluster.domain.errors import TaskGuard
from ariacluster.domain.task import DOWNLOADED, Result, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.aria2.interface import Download, FetchedDocument
from ariacluster_node.state.file_locations import short_hash
from ariacluster_node.state.queue import overtakes, queue_key
from ariacluster_node.state.retry import connection_failure, counts_tries
from ariacluster_node.storage.interface import Receipt, RefusedFile, StagingFolder


def content_hash(spec: TaskSpec) -> int:
    """Return a hash of the task's checksum and of the options that decide which files its links produce.

    The hash is stored with a complete download, to tell later whether the task still asks for these files.
    """
    options = start_options(spec.options)
    # A new link for a task leads to the same file, so links don't count, unless the task keeps a web page: another link would
    # return another page.
    links = spec.urls if KEEP_PAGE in spec.options else ()
    # The hash must not be 0, which stands for "no hash" on the disk.
    return short_hash((spec.checksum, sorted(options.items()), *links)) + 1


def request_hash(spec: TaskSpec) -> int:
    """Return a hash of all that decides which file a task gets from its server, apart from the checksum."""
    return short_hash((content_hash(msgspec.structs.replace(spec, checksum=None)), *spec.urls))


def file_to_recheck(folder: StagingFolder | None, task: Task) -> RefusedFile | None:
    """Return the file that has failed an earlier checksum of the task, if it may pass the present one.

    A retry with the same checksum downloads it again, because its bytes may be damaged.
    """
    refused = folder.refused if folder else None
    if refused is None or refused.request != request_hash(task.spec) or not (task.spec.checksum or refused.fallback):
        return None
    # If the attempt is still the same, the node has stopped before it could report the failure.
    return refused if refused.checksum != task.spec.checksum or refused.attempt == task.attempt else None


class Transfer(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a hand-off or a reuse for one attempt of a task, in bytes and bytes per second."""

    attempt: int
    ended: bool = False
    """Whether no more data will come, because the transfer has succeeded or was given up."""
    succeeded: bool = False
    total: int = 0
    """The size of the whole download, of which a hand-off brings only a part."""
    completed: int = 0
    speed: int = 0
    checked: int | None = None
    """As in `Download.checked`."""
    waits_for: str = ""
    """The id of another task that is downloading the same content, while this one waits for that."""
    refusal: str = ""
    """A message if the task's server, or its refused file, has other content than the task's checksum says."""


class AddDownload(NamedTuple):
    """Add the task to aria2, which resumes from the data in the staging folder."""

    task: Task
    discard_existing: bool
    """Whether to empty the staging folder first, so that the download starts from the beginning."""


class RemoveDownload(NamedTuple):
    """Remove the download from aria2; keep the staging folder."""

    gid: str


class StartTransfer(NamedTuple):
    """Fetch the task's partial data, or the finished file of `Task.source`, from another node into an empty staging folder.

    A task that has neither checks its refused file again, or looks for its content by its checksum.
    """

    task: Task


class StopTransfer(NamedTuple):
    """Stop a transfer from another node that is no longer needed."""

    task_id: str


class ReportTransferred(NamedTuple):
    """Report that the transfer of the task's data from another node has ended, successfully or not."""

    task: Task


class ReportStarted(NamedTuple):
    """Report that the download has started, and its size."""

    task: Task
    size: int


class FollowDocument(NamedTuple):
    """Store and record the torrent or Metalink that the task's link has led to, and then download its content."""

    task: Task
    fetched: FetchedDocument


class ReportResult(NamedTuple):
    """Complete a task that has nothing left to publish: a group, or a dry run."""

    task: Task
    result: Result


class PublishFiles(NamedTuple):
    """Move the files of a complete download into the download folder, and write a receipt that records this.

    The task may be assigned to another node by now.
    """

    task: Task


class ReportCompleted(NamedTuple):
    """Report files that were published for this attempt or an earlier one."""

    task: Task
    receipt: Receipt


class ReportFailed(NamedTuple):
    """Report how the attempt failed."""

    task: Task
    download: Download


class DeleteStaging(NamedTuple):
    """Delete a staging folder that is no longer needed. Published files stay: they belong to the user."""

    task_id: str


Action = (
    AddDownload
    | RemoveDownload
    | StartTransfer
    | StopTransfer
    | ReportTransferred
    | ReportStarted
    | FollowDocument
    | ReportResult
    | PublishFiles
    | ReportCompleted
    | ReportFailed
    | DeleteStaging
)


def task_of(action: Action) -> str:
    """Return the id of the action's task. Actions for different tasks may run concurrently."""
    match action:
        case RemoveDownload(gid):
            return gid
        case StopTransfer(task_id) | DeleteStaging(task_id):
            return task_id
    return action.task.id


def batch_by_kind(actions: Iterable[Action], alone: Collection[str] = ()) -> list[list[list[Action]]]:
    """Group the actions into batches that can be carried out together.

    A batch has one list of actions for each of its tasks, and all these lists have the same sequence of action types. Each
    task whose id is in `alone` gets a batch of its own.
    """
    chains: dict[str, list[Action]] = {}
    for action in actions:
        chains.setdefault(task_of(action), []).append(action)
    alike: dict[tuple[type, ...] | str, list[list[Action]]] = {}
    for task_id, chain in chains.items():
        alike.setdefault(task_id if task_id in alone else tuple(map(type, chain)), []).append(chain)
    return list(alike.values())


def plan(
    node: str,
    assigned: Iterable[Task],
    downloads: Mapping[str, Download],
    attempts: Mapping[str, int],
    staged: Mapping[str, StagingFolder],
    tasks: Mapping[str, Task],
    transfers: Mapping[str, Transfer],
    *,
    held: Collection[str] = (),
    searching: Collection[str] = (),
    probes: Collection[str] = (),
    full: bool = False,
    guard: TaskGuard = nullcontext,
) -> list[Action]:
    """Return the actions that bring the downloads and staging folders of `node` in line with its assigned tasks.

    Args:
        assigned: The tasks that are assigned to the node.
        downloads: aria2's downloads by GID, which is the task's id.
        attempts: The number of the attempt for which each download was added, by GID.
        staged: The node's staging folders by task id.
        tasks: All tasks of the cluster, to decide about data of tasks that are not assigned here.
        transfers: The transfers from other nodes by task id.
        held: The ids of tasks that must not be added to aria2 now.
        searching: The ids of tasks that look for their content at home before they turn to their server.
        probes: The ids of tasks that test whether an unreachable server is back.
        full: Whether the disk is full or the data cap is reached. Complete downloads are still published.
        guard: Catches an error in the planning of one task, so that the other tasks are still planned.
    """
    actions: list[Action] = []
    wanted: set[str] = set()
    fetching: set[str] = set()
    for task in assigned:
        wanted.add(task.id)
        with guard(task.id):
            folder, download = staged.get(task.id), downloads.get(task.id)
            if ended := _report_published(folder, task) or _publish_complete(folder, task):
                actions.append(ended)
                continue
            if task.holder is not None or task.source:
                fetching.add(task.id)
                actions.extend(_fetch(task, folder, download, transfers.get(task.id), full))
                continue
            has_download = download is not None and attempts.get(task.id) == task.attempt
            rechecks = not has_download and file_to_recheck(folder, task) is not None
            if rechecks or task.id in searching:
                fetching.add(task.id)
                actions.extend(_search(task, download, transfers.get(task.id), full and not rechecks))
                continue
            is_published = folder is not None and folder.receipt is not None
            if is_published or download is None or not has_download:
                if download is not None:
                    actions.append(RemoveDownload(task.id))  # aria2 must not use the folder while it is deleted.
                if is_published:
                    actions.append(DeleteStaging(task.id))
                if not full and task.id not in held:
                    is_useless = is_published or (folder is not None and folder.refused is not None)
                    actions.append(AddDownload(task, discard_existing=is_useless or task.data_node != node))
            elif full and download.status in ("active", "waiting", "paused"):
                actions.append(RemoveDownload(task.id))
            else:
                actions.extend(_follow(task, download, probes))
    # Transfers are stopped first, because a transfer and aria2 must not write to the same folder.
    actions[:0] = [StopTransfer(task_id) for task_id in transfers if task_id not in fetching]
    wanted |= {gid for gid, download in downloads.items() if _should_seed(node, download, tasks.get(gid))}
    actions.extend(RemoveDownload(gid) for gid in downloads if gid not in wanted)
    for task_id in staged:
        with guard(task_id):
            if task_id not in wanted and (action := _check_folder(node, task_id, staged[task_id], tasks)):
                actions.append(action)
    return actions


def corrected_order(downloads: Mapping[str, Download], tasks: Mapping[str, Task]) -> list[str]:
    """Return the GIDs of aria2's waiting downloads in the right order, or an empty list if they need no reordering.

    They need it if a download waits behind a less urgent one.
    """
    waiting = [
        tasks[gid]
        for gid, download in downloads.items()
        if download.status == "waiting" and not download.seeding and gid in tasks
    ]
    first: Task | None = None
    for task in reversed(waiting):
        if first and overtakes(first, task):
            return [queued.id for queued in sorted(waiting, key=queue_key)]
        first = min(first or task, task, key=queue_key)
    return []


def _fetch(
    task: Task, folder: StagingFolder | None, download: Download | None, transfer: Transfer | None, full: bool
) -> Iterable[Action]:
    """Yield the actions for a task that must get its data from another node before aria2 may run it."""
    if transfer is not None and transfer.attempt == task.attempt:
        if transfer.ended:
            yield ReportTransferred(task)
        elif full:
            yield StopTransfer(task.id)
        return
    if download is not None:
        yield RemoveDownload(task.id)
    if transfer is not None:
        yield StopTransfer(task.id)
    if folder is not None:
        yield DeleteStaging(task.id)
    if not full:
        yield StartTransfer(task)


def _search(task: Task, download: Download | None, transfer: Transfer | None, full: bool) -> Iterable[Action]:
    """Yield the actions for a task that looks for its content at home. Its staging folder stays, because it may resume."""
    yield from _fetch(task, None, download, transfer, full)
    is_copying = transfer is not None and transfer.attempt == task.attempt and transfer.total and not transfer.ended
    if transfer and is_copying and task.state is TaskState.QUEUED:
        yield ReportStarted(task, transfer.total)


def _follow(task: Task, download: Download, probes: Collection[str]) -> Iterable[Action]:
    """Yield the action that the status of aria2's download calls for, if any. The download is that of the current attempt."""
    # aria2 counts whole pieces of a torrent, also those that reach into files that are not selected.
    size = task.size if task.torrent and task.size else download.total
    match download.status:
        case "paused" if download.fetched:
            yield FollowDocument(task, download.fetched)
        case "complete" if download.is_dry:
            yield ReportResult(task, Result(total_bytes=download.total, file_count=0))
        case "complete" if download.result:
            yield ReportResult(task, download.result)
        case "complete":
            yield PublishFiles(task)
        case "error" if (
            (download.completed or task.is_group) and task.state is TaskState.QUEUED and task.data_node is None
        ):
            # The start is reported before the failure, because only a started task keeps its partial data.
            yield ReportStarted(task, size)
        case "error" | "removed":
            yield ReportFailed(task, download)
        case "active" if _is_testing_server(task, probes) and not download.speed:
            # No start is reported while the task only tests an unreachable server. Otherwise users would see it as
            # downloading each time that it tries to connect.
            pass
        case "active" if task.state is TaskState.QUEUED or 10 * size > 11 * task.size:
            # The size of a Metalink grows while it runs. Each report is a log entry, so only growth above 10 % is reported.
            yield ReportStarted(task, size)
        case "active" if task.id in probes and download.speed > 0:
            # The report shows that the server answers again, so the tasks that wait for it can run.
            yield ReportStarted(task, size)


def _is_testing_server(task: Task, probes: Collection[str]) -> bool:
    """Return whether the task has yet to start, and its server could not be reached the last time."""
    if task.state is not TaskState.QUEUED or task.torrent or counts_tries(task):
        return False
    return task.id in probes or connection_failure(task) is not None


def _should_seed(node: str, download: Download, task: Task | None) -> bool:
    return download.seeding and task is not None and task.seeder == node


def _check_folder(
    node: str, task_id: str, folder: StagingFolder, tasks: Mapping[str, Task]
) -> DeleteStaging | ReportCompleted | PublishFiles | None:
    """Return the action for the staging folder of a task that is not assigned here; None to keep the folder.

    The folder is kept while the task may resume here, or while another node may fetch its data. Complete files
    complete the task, whichever attempt downloaded them.
    """
    task = tasks.get(task_id)
    if task is None or task.state in (*DOWNLOADED, TaskState.CANCELED):
        return DeleteStaging(task_id)
    if task.state is TaskState.FAILED and task.failures and task.failures[-1].code == FILE_EXISTS:
        # The task has failed because its file name is taken. Its files must not appear later, when that name becomes free.
        return DeleteStaging(task_id)
    if ended := _report_published(folder, task) or _publish_complete(folder, task):
        return ended
    if node not in (task.data_node, *task.spare_nodes) or folder.receipt is not None:
        return DeleteStaging(task_id)
    return None


def _report_published(folder: StagingFolder | None, task: Task) -> ReportCompleted | None:
    """Return the action that reports the files that were published from this staging folder; None if there are none to report.

    A receipt of an attempt that the task has not reached belongs to an older task with the same id, and is ignored.
    """
    if folder is None or folder.receipt is None or folder.is_rejected or folder.receipt.attempt > task.attempt:
        return None
    return ReportCompleted(task, folder.receipt)


def _publish_complete(folder: StagingFolder | None, task: Task) -> PublishFiles | None:
    """Return the action that publishes a complete download in this staging folder, even if its attempt has ended.

    Return None if there is no complete download, or if the task has been edited and now asks for other files.
    """
    if folder is None or folder.content_hash is None:
        return None
    return PublishFiles(task) if folder.content_hash == content_hash(task.spec) else None
