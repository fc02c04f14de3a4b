"""Where finished files should end up: compare `deliver_to` and `copies` of a task with the folders that have its files."""

from collections.abc import Mapping, Sequence
from itertools import islice

from ariacluster.domain.errors import Conflict
from ariacluster.domain.member import Member
from ariacluster.domain.task import Copy, CopyJob, CopyState, Task, TaskSpec, TaskState, name_of
from ariacluster.domain.task_validation import has_document_link
from ariacluster_node.state.cluster_state import INACTIVE, ClusterState, CopyFlag
from ariacluster_node.state.commands import CancelCopy, CopyCommand, FinishDelivery, LoseFiles, Retry, WantCopy
from ariacluster_node.state.delivery_rules import ALL
from ariacluster_node.state.file_commands import needs_download
from ariacluster_node.state.file_locations import (
    Folders,
    copies_with_files,
    has_nothing_to_deliver,
    is_awaited,
    is_delivered,
    readers_of,
    required_folders,
    size_of,
    target_folders,
)

MIN_FOLLOWED_BYTES = 8_000_000
"""Larger files are copied while they still download. A smaller one is there before that pays."""

SAMPLED_ERRORS = 16
"""Failed copies of a group that are looked at in each folder. There may be 100,000, usually with one cause."""

SOURCE_ERROR = "copy.source_error"
"""The message around an error of the sender, which another receiver would get, too."""


def plan(
    task: Task, folders: Folders, free: Mapping[str, int], ranking: Sequence[str] | None = None
) -> list[CopyCommand | Retry]:
    """Return the next commands for one task. `free`: bytes of disk space by id of the folders whose nodes report no problem.
    `ranking`: for a file of a group, see `rank_folders`.

    A lost folder does not count, so its copy is replaced. If it returns, there is one more copy than requested; that one stays.
    """
    if has_nothing_to_deliver(task, folders):
        return [LoseFiles(task.id)]
    if task.state is TaskState.DELIVERING and _is_stranded(task, folders):
        return [Retry(task.id)]
    is_delivering = task.delivery_due or task.result is None
    named = target_folders(task, folders) if is_delivering else []
    stored = stored_folders(task, folders)
    chosen = None if ranking is None else chosen_folders(task, folders, ranking)

    def is_needed(copy: Copy) -> bool:
        if task.state in INACTIVE or copy.folder not in folders:
            return False
        if task.result is None and copy.folder in stored:
            return bool(task.spec.parent)  # the job says that the file stays with its downloader
        if copy.job is CopyJob.RULE and chosen is not None:
            # Its error keeps the folder from being chosen again before another one has taken over.
            is_replaced = not copy.error or stored.issuperset(chosen)
            return copy.folder in chosen or copy.state is CopyState.STORED or not is_replaced
        if copy.job is CopyJob.RULE:
            return task.spec.copies == ALL or len(stored) < int(task.spec.copies or 0)
        return copy.job is CopyJob.USER or not is_delivering or copy.folder in named

    if canceled := [CancelCopy(task.id, one.folder, one.job) for one in task.copies if one.job and not is_needed(one)]:
        return [*canceled]
    follows = task.state is TaskState.DOWNLOADING and task.size >= MIN_FOLLOWED_BYTES and is_followed(task.spec)
    if task.state in INACTIVE or not (task.result or follows):
        return []
    served = {copy.folder for copy in task.copies if copy.delivered or copy.job is CopyJob.DELIVERY}
    if unserved := [folder for folder in named if folder not in served and (task.result or folder not in stored)]:
        return [WantCopy(task.id, folder, CopyJob.DELIVERY) for folder in unserved]
    if task.delivery_due and is_delivered(task, folders):
        return [FinishDelivery(task.id)]
    lacking = _for_rule(task, folders, free, stored) if chosen is None else _for_group(task, chosen, stored)
    return [WantCopy(task.id, folder, CopyJob.RULE) for folder in lacking]


def _is_stranded(task: Task, folders: Folders) -> bool:
    """Return whether a folder waits for a file that only lost nodes have, and that another node can download. A pasted link
    may work only once, so its retry is left to the user."""
    if not (task.spec.listed and needs_download(task, folders) and is_awaited(task, folders)):
        return False
    nodes = (folder.members[0] for folder in folders.values() if folder.takes_files)
    return any(node.may_run(task.spec.node, task.spec.tags.items()) for node in nodes)


def rank_folders(state: ClusterState, group_id: str, folders: Folders, free: Mapping[str, int]) -> list[str] | None:
    """Return the folders that can keep a whole group, the best first; None if there is no such group.

    After its targets come those that keep most of its files. So the first choice reinforces itself, and every leader
    makes the same one. A folder that fails to store a file comes last.
    """
    group, files = state.tasks.get(group_id), state.groups.get(group_id)
    if group is None or files is None:
        return None
    # A user may move a completed group away from its target.
    named = () if group.state is TaskState.COMPLETED else target_folders(group, folders)

    def is_suitable(name: str) -> bool:
        if name not in files.kept and name not in named:
            return folders[name].takes_files and free.get(name, -1) >= files.total_bytes
        is_draining = folders[name].members[0].drain_until is not None
        return not folders[name].is_lost and (not is_draining or files.stored.get(name) == len(files.ids))

    def is_failing(name: str) -> bool:
        failed = islice(files.flagged.get((name, CopyFlag.ERROR), ()), SAMPLED_ERRORS)
        return any(_has_own_error(copy) for task_id in failed if (copy := state.tasks[task_id].copy_in(name)))

    def rank(name: str) -> tuple[bool, bool, int, int, str]:
        kept = files.kept.get(name, 0)
        return name not in named, is_failing(name), -kept, -(files.stored if kept else free).get(name, 0), name

    return sorted(filter(is_suitable, folders), key=rank)


def chosen_folders(task: Task, folders: Folders, ranking: Sequence[str]) -> Sequence[str]:
    """Return the folders that get the `copies` of a group, or of one of its files."""
    return list(folders) if task.spec.copies == ALL else ranking[: int(task.spec.copies or 0)]


def _for_group(task: Task, chosen: Sequence[str], stored: set[str]) -> list[str]:
    """Return the chosen folders that lack the file, or would give it away because they have only downloaded it."""

    def needs_job(copy: Copy | None) -> bool:
        if copy is None or copy.job or copy.left_out:
            return copy is None
        is_temporary = copy.state is CopyState.STORED and copy.original and not (copy.delivered or copy.arrived_at)
        return is_temporary or copy.state is CopyState.DAMAGED

    return [folder for folder in chosen if stored and needs_job(task.copy_in(folder))]


def repair_command(task: Task, folders: Folders, destinations: Sequence[str] = ()) -> Retry | WantCopy | None:
    """Return the command that brings a failed or missing file to its target, or to `destinations`. None if it is there, or
    on its way."""
    if task.state is not TaskState.COMPLETED or task.is_dry_run:
        return Retry(task.id) if task.state in INACTIVE else None
    # A move waits for its lost source, which may have the whole folder.
    if not copies_with_files(task, folders) or (_is_stranded(task, folders) and not task.delivery_due):
        return Retry(task.id)
    for folder in destinations or required_folders(task, folders):
        if (copy := task.copy_in(folder)) is None or (copy.state is CopyState.DAMAGED and not copy.job):
            return WantCopy(
                task.id, folder, CopyJob.DELIVERY if folder in target_folders(task, folders) else CopyJob.USER
            )
    return None


def folder_to_leave(task: Task, held: list[str], target: Member, source: Member | None) -> str:
    """Return the folder that a move empties, by default the first that has `held` the files. Raises `Conflict` if none can."""
    if source is not None and source.folder not in held:
        raise Conflict("file_error.not_there", name=name_of(task), node=source.name, field="from")
    folder = source.folder if source else next((one for one in held if one != target.folder), "")
    if folder == target.folder or held == [target.folder]:
        raise Conflict("file_error.same_node", node=target.name)
    count = task.spec.copies or 1
    if not isinstance(count, int) or (target.folder in held and len(held) <= count):
        raise Conflict("file_error.needed", name=name_of(task))
    return folder


def stored_folders(task: Task, folders: Folders) -> set[str]:
    """Return the folders that count for `copies`."""
    if task.result is None:
        return {member.folder for member in readers_of(task, folders)}
    stored = (copy.folder for copy in task.copies if copy.state is CopyState.STORED)
    return {folder for folder in stored if folder in folders and not folders[folder].is_lost}


def _for_rule(task: Task, folders: Folders, free: Mapping[str, int], stored: set[str]) -> list[str]:
    """Return the folders that get the copies which `copies` still lacks: first those that only need a repair."""
    damaged = {copy.folder for copy in task.copies if copy.state is CopyState.DAMAGED}
    may_add_up = len(damaged) > 1 and task.result is not None and task.result.file_count > 1
    if not task.spec.copies or not (stored or may_add_up):
        return []
    busy = {copy.folder for copy in task.copies if copy.job or copy.left_out or copy.state is not CopyState.DAMAGED}
    candidates = [folder for folder in folders if folder not in busy | stored and (stored or folder in damaged)]
    if task.spec.copies == ALL:
        return candidates
    expected = stored | _coming(task, folders)
    candidates = [
        folder
        for folder in candidates
        if folders[folder].takes_files and free.get(folder, -1) >= (0 if folder in damaged else size_of(task))
    ]
    candidates.sort(key=lambda folder: (folder not in damaged, -free[folder], folder))
    return candidates[: max(0, int(task.spec.copies) - len(expected))]


def _has_own_error(copy: Copy) -> bool:
    return bool(copy.error) and not copy.error.startswith(SOURCE_ERROR)


def _coming(task: Task, folders: Folders) -> set[str]:
    """Return the folders that are getting the files, as far as it is up to them."""
    healthy = (copy.folder for copy in task.copies if copy.job and not _has_own_error(copy))
    return {folder for folder in healthy if folder in folders and folders[folder].takes_files}


def lacks_copies(task: Task, folders: Folders) -> bool:
    """Return whether the task has fewer copies than it asks for, even with those on their way. `all` spares lost folders.
    A machine that is asleep keeps its copy, or can get one when it wakes."""
    if task.result is None or task.is_dry_run or not task.spec.copies or task.state in INACTIVE:
        return False
    asleep = {name for name, one in folders.items() if not one.takes_files and one.members[0].absence == "asleep"}
    stored = stored_folders(task, folders) | asleep & {copy.folder for copy in copies_with_files(task, folders)}
    required = sum(not folder.is_lost for folder in folders.values()) if task.spec.copies == ALL else task.spec.copies
    return not stored or len(stored | asleep | _coming(task, folders)) < int(required)


def is_followed(spec: TaskSpec) -> bool:
    """Return whether copies start before the download is complete. That saves time if several nodes want the file, but not
    with a torrent, whose pieces arrive in any order."""
    several = spec.copies not in (None, 1, 2) or spec.deliver_to == ALL or "=" in (spec.deliver_to or "")
    return several and not has_document_link(spec)
