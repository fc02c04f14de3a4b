"""Decide which download folders get a task's files, by comparing its `deliver_to` and `copies` with its copies."""

from collections.abc import Mapping

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Conflict
from ariacluster.domain.member import Member, RemovedMember
from ariacluster.domain.task import Copy, CopyJob, CopyState, Task, TaskState, name_of
from ariacluster_node.scheduler.delivery_paths import DeliveryPaths
from ariacluster_node.state.cluster_state import INACTIVE
from ariacluster_node.state.commands import CancelCopy, CopyCommand, FinishDelivery, Retry, WantCopy
from ariacluster_node.state.delivery_rules import ALL
from ariacluster_node.state.file_locations import (
    Folders,
    accepts_moved_files,
    copies_with_files,
    due_targets,
    folders_with_files,
    has_nothing_to_deliver,
    is_awaited,
    is_awaited_in,
    is_delivered,
    is_followed_by_keepers,
    needs_download,
    readers_of,
    size_of,
    stored_keepers,
    target_folders,
)

_ALL_PATHS = DeliveryPaths()
"""The paths of a cluster in which none is missing."""


def plan(
    task: Task, folders: Folders, free: Mapping[str, int], paths: DeliveryPaths = _ALL_PATHS
) -> list[CopyCommand | Retry]:
    """Return the next commands that bring one task's files to the folders that should have them.

    `free` has the free disk space in bytes by folder id, for the folders whose nodes report no problem.

    A copy in a lost folder does not count, so it is replaced. If the folder returns, the extra copy stays.
    """
    if has_nothing_to_deliver(task, folders):
        return [FinishDelivery(task.id)]
    if task.state is TaskState.CANCELED:
        return []
    if _is_stranded(task, folders):
        return [Retry(task.id)]
    stored = stored_folders(task, folders)
    if needless := _needless_jobs(task, folders, stored, paths):
        return [CancelCopy(task.id, copy.folder, copy.job) for copy in needless]
    if not may_fetch(task):
        return []
    served = {copy.folder for copy in task.copies if copy.job is CopyJob.DELIVERY}
    if unserved := [folder for folder in due_targets(task, folders) if folder not in served]:
        return [WantCopy(task.id, folder, CopyJob.DELIVERY) for folder in unserved]
    if lacking := _for_rule(task, folders, free, stored, paths):
        return [WantCopy(task.id, folder, CopyJob.RULE) for folder in lacking]
    return [FinishDelivery(task.id)] if task.state is TaskState.DELIVERING and is_delivered(task, folders) else []


def is_target_withdrawn(task: Task, folders: Folders) -> bool:
    """Return whether `deliver_to` names folders, but none of them is to keep the files any more."""
    targets = set(target_folders(task, folders))
    keepers = {copy.folder for copy in task.copies if copy.is_keeper}
    return bool(targets and task.copies) and not task.delivery_due and targets.isdisjoint(keepers)


def may_fetch(task: Task) -> bool:
    """Return whether the task's keepers can fetch files from other nodes now.

    A group's files are copied one by one while it runs. A file is copied once it is complete, unless it is followed.
    """
    if task.state is TaskState.CANCELED:
        return False
    if task.is_group or task.result:
        return True
    return task.state is TaskState.DOWNLOADING and is_followed_by_keepers(task)


def _needless_jobs(task: Task, folders: Folders, stored: set[str], paths: DeliveryPaths) -> list[Copy]:
    """Return the copies whose jobs must be canceled. `stored` has the folders that count for `copies`."""
    if unable := [copy for copy in task.copies if copy.job and _takes_no_files(task, copy, folders)]:
        return unable
    for_rule = [copy for copy in task.copies if copy.job is CopyJob.RULE]
    if task.spec.copies == ALL or not for_rule:
        return []
    count = int(task.spec.copies or 0)
    if len(stored) >= count:
        return for_rule
    # More copies than needed are on their way if a user has lowered the number, or a folder that was replaced is back.
    expected = _expected_folders(task, folders, stored, paths)
    latest_first = [copy for copy in reversed(for_rule) if copy.folder in expected - stored]
    return latest_first[: max(0, len(expected) - count)]


def _takes_no_files(task: Task, copy: Copy, folders: Folders) -> bool:
    """Return whether the copy's job can't end, because its folder has left the cluster or stays drained."""
    folder = folders.get(copy.folder)
    if copy.job is CopyJob.RULE:
        return folder is None or folder.stays_drained
    if copy.state is CopyState.PARTIAL:
        return False  # The folder may have some of a group's files, and may come back.
    if folder is None:
        return True
    is_named = copy.job is CopyJob.USER or copy.folder in target_folders(task, folders)
    return folder.stays_drained and not is_named


def _expected_folders(task: Task, folders: Folders, stored: set[str], paths: DeliveryPaths) -> set[str]:
    """Return the folders that have a copy which counts for `copies`, or are expected to get one."""
    blocked = paths.blocked_folders(stored | folders_with_files(task))
    return stored | _coming(task, folders).difference(blocked) | _first_targets(task, folders)


def _first_targets(task: Task, folders: Folders) -> set[str]:
    """Return the targets without which the task can't complete, if they count for `copies` even while they are away.

    Once the task is downloaded, they do so only if a temporary copy stands in for them.
    """
    lacks_stand_in = task.result is not None and stored_keepers(task).issuperset(reachable_copies(task, folders))
    return set() if task.state is TaskState.COMPLETED or lacks_stand_in else set(due_targets(task, folders))


def _is_stranded(task: Task, folders: Folders) -> bool:
    """Return whether a group should be downloaded again, because a folder waits for files that only lost nodes have.

    The result is False if no available node may run the group. A file waits instead, because its link may work only once.
    """
    if not task.is_group or task.state is not TaskState.DELIVERING:
        return False
    # A copy or move that a user has asked for causes no new download, because the server's files may have changed.
    # It keeps waiting for the lost node.
    is_wanted = any(
        copy.job in (CopyJob.DELIVERY, CopyJob.RULE) and is_awaited_in(copy, folders) for copy in task.copies
    )
    is_first_delivery = not task.has_arrived
    if not (needs_download(task, folders) and (is_wanted or (is_first_delivery and is_awaited(task, folders)))):
        return False
    nodes = (folder.members[0] for folder in folders.values() if folder.takes_files)
    return any(node.may_run(task.spec.node, task.spec.tags.items()) for node in nodes)


def folder_to_leave(task: Task, held: list[str], target: Member, source: Member | RemovedMember | None) -> str:
    """Return the folder whose copy a move to `target` deletes: that of `source`, or else the first other one in `held`.

    `held` has the ids of the folders with the task's files. Raises `Conflict` if the move is pointless, or would leave
    fewer copies than the task asks for.
    """
    if source is not None and source.folder not in held:
        raise Conflict("file_error.not_there", name=name_of(task), node=source.name, field="from")
    folder = source.folder if source else next((other for other in held if other != target.folder), "")
    if folder == target.folder or held == [target.folder]:
        if (copy := task.copy_in(target.folder)) and copy.state is CopyState.DAMAGED:
            raise Conflict("file_error.not_intact", name=name_of(task))
        raise Conflict("file_error.same_node", node=target.name)
    count = task.spec.copies or 1
    if not isinstance(count, int) or (target.folder in held and len(held) <= count):
        raise Conflict("file_error.needed", name=name_of(task))
    return folder


def stored_folders(task: Task, folders: Folders) -> set[str]:
    """Return the ids of the folders that count for the task's `copies`: keepers with an intact copy, unless they are lost.

    While a single download runs, its own folder counts.
    """
    if task.result is None and not task.is_group:
        return {member.folder for member in readers_of(task, folders)}
    return stored_keepers(task).intersection(reachable_copies(task, folders))


def reachable_copies(task: Task, folders: Folders) -> list[str]:
    """Return the ids of the folders that have an intact copy of the task according to the state, and are not lost."""
    stored = (copy.folder for copy in task.copies if copy.state is CopyState.STORED)
    return [folder for folder in stored if folder in folders and not folders[folder].is_lost]


def _for_rule(
    task: Task, folders: Folders, free: Mapping[str, int], stored: set[str], paths: DeliveryPaths
) -> list[str]:
    """Return the folders that should get a copy because the task has fewer than its `copies` asks for."""
    if not task.spec.copies:
        return []
    candidates = _eligible_folders(task, folders, stored)
    if task.spec.copies == ALL:
        return [folder for folder in candidates if not folders[folder].stays_drained]
    blocked = paths.blocked_folders(stored | folders_with_files(task))
    candidates = [folder for folder in candidates if folder not in blocked]
    if _first_targets(task, folders) - _coming(task, folders):
        # While a target is away, the copy in transit stands in for it, so a further folder must get the next copy.
        # Until that copy exists, any folder may become the downloader.
        temporary = {copy.folder for copy in task.copies if copy.is_temporary}
        candidates = [folder for folder in candidates if folder not in temporary] if temporary else []
    lacking = int(task.spec.copies) - len(_expected_folders(task, folders, stored, paths))
    return _best_first(task, candidates, folders, free)[: max(0, lacking)]


def _eligible_folders(task: Task, folders: Folders, stored: set[str]) -> list[str]:
    """Return the folders that lack a copy which counts for `copies`, may get the job, and have a source for the files."""
    busy = {copy.folder for copy in task.copies if copy.job or copy.left_out or not _is_begun(copy)}
    candidates = [folder for folder in folders if folder not in busy | stored]
    if task.state is not TaskState.COMPLETED or reachable_copies(task, folders):
        return candidates
    # No copy is intact, but damaged copies that have lost different files can repair each other.
    damaged = {copy.folder for copy in task.copies if copy.state is CopyState.DAMAGED}
    may_add_up = len(damaged) > 1 and task.result is not None and task.result.file_count > 1
    return [folder for folder in candidates if folder in damaged] if may_add_up else []


def _best_first(task: Task, candidates: list[str], folders: Folders, free: Mapping[str, int]) -> list[str]:
    """Return those of the candidates that can take the task's files now.

    Folders that already have some of the files come first, then those at home, and then those with the most free space.
    """
    begun = {copy.folder for copy in task.copies if _is_begun(copy)}
    able = [
        folder
        for folder in candidates
        if folders[folder].takes_files and free.get(folder, -1) >= (0 if folder in begun else size_of(task))
    ]
    return sorted(
        able, key=lambda folder: (folder not in begun, folders[folder].members[0].away, -free[folder], folder)
    )


def _is_begun(copy: Copy) -> bool:
    return copy.state is CopyState.DAMAGED or copy.is_temporary


def _has_own_error(copy: Copy) -> bool:
    """Return whether the copy has failed because of its own node or disk, and not because of the sender."""
    return bool(copy.error) and cause_of(copy.error) is not Cause.SENDER_FAILED


def _coming(task: Task, folders: Folders) -> set[str]:
    """Return the ids of the folders that are expected to get the task's files.

    These have the job of fetching a copy, accept files now, and have not failed because of their own node or disk.
    """
    healthy = (copy.folder for copy in task.copies if copy.job and not _has_own_error(copy))
    return {folder for folder in healthy if folder in folders and folders[folder].takes_files}


def lacks_copies(task: Task, folders: Folders) -> bool:
    """Return whether the task has fewer copies than it asks for, even with those that are on their way.

    `copies=all` doesn't need lost folders, those that stay drained, or those whose copy a user has removed. A machine that is
    asleep counts as having a copy, because it keeps its files or can get them when it wakes.
    """
    if task.result is None or task.is_dry_run or not task.spec.copies or task.state in INACTIVE:
        return False
    if accepts_moved_files(task, folders):
        return False
    asleep = {
        name for name, folder in folders.items() if not folder.takes_files and folder.members[0].absence == "asleep"
    }
    stored = set(reachable_copies(task, folders))
    stored |= asleep & {copy.folder for copy in copies_with_files(task, folders)}
    expected = stored | asleep | _coming(task, folders)
    if task.spec.copies == ALL:
        required = {name for name, folder in folders.items() if not (folder.is_lost or folder.stays_drained)}
        removed = {copy.folder for copy in task.copies if copy.left_out and not copy.is_keeper}
        return not stored or not required - removed <= expected
    return not stored or len(expected) < int(task.spec.copies)
