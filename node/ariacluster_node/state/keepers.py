"""Choose and dismiss the keepers of a task: the download folders in which its files are to stay.

`deliver_to`, `copies`, a copy and a move only decide which folders are keepers, by the same rules for a file and a group. A
keeper has a job until it has all files. No other module changes the role or the job of a copy.
"""

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.domain.task import Copy, CopyJob, CopyRole, CopyState, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import CancelCopy, Command, Outcome, Refusal, SetFolder, WantCopy
from ariacluster_node.state.delivery_rules import ALL
from ariacluster_node.state.file_locations import (
    INCOMPLETE,
    Folders,
    copies_with_files,
    due_targets,
    folders_of,
    is_delivered,
    keepers_of,
    keeping_folders,
    named_folders,
    target_folders,
)

_BEST_FIRST = (CopyState.STORED, CopyState.DROPPING, CopyState.AWAY, CopyState.DAMAGED, *INCOMPLETE)
"""The order in which a task lists its copies: those that are most likely to be readable come first."""


def broken_rules(task: Task, copy: Copy) -> list[str]:
    """Return the rules that the combination of this copy's fields breaks. No command may leave a copy that breaks one."""
    has_job, has_arrived = bool(copy.job), bool(copy.arrived_at)
    is_wanted, is_partial = copy.state is CopyState.WANTED, copy.state is CopyState.PARTIAL
    rules = {
        "a keeper has had the files, or has a job": not copy.is_keeper or has_arrived or has_job,
        "a copy in transit has never arrived": copy.role is not CopyRole.TRANSIT or not has_arrived,
        "a leaving copy has arrived": copy.role is not CopyRole.LEAVING or has_arrived,
        "only a keeper has a job": copy.is_keeper or not has_job,
        "only a keeper has kept files or a successor": copy.is_keeper or not (copy.kept or copy.awaits_successor),
        "a move or a request ends with its job": has_job or not (copy.replaces or copy.is_requested),
        "a folder without files has a job, or is left out": not is_wanted or has_job or copy.left_out,
        "a partial keeper has a job": not (is_partial and copy.is_keeper) or has_job,
        "only a group has partial copies": not is_partial or task.is_group,
        "a group fetches into a partial copy": not (task.is_group and is_wanted and has_job),
        "no copy is complete before the download is": task.result is not None or copy.state in INCOMPLETE,
    }
    return [rule for rule, holds in rules.items() if not holds]


def with_copy(task: Task, copy: Copy, at: int) -> Task:
    """Return the task with this copy, in place of any other in the same folder."""
    return with_copies(task, ({other.folder: other for other in task.copies} | {copy.folder: copy}).values(), at)


def with_copies(task: Task, copies: Iterable[Copy], at: int) -> Task:
    """Return the task with exactly these copies, the best first, and with the time `at` on those that have changed.

    A copy that has no files and no job is omitted, unless it is marked as `left_out`.
    """
    known = {copy.folder: copy for copy in task.copies}
    listed = [
        copy if copy == known.get(copy.folder) else replace(copy, changed_at=at)
        for copy in copies
        if copy.job or copy.left_out or copy.state is not CopyState.WANTED
    ]
    listed.sort(key=lambda copy: (_BEST_FIRST.index(copy.state), not copy.is_keeper))
    return replace(task, copies=tuple(listed))


def copy_or_empty(task: Task, folder: str) -> Copy:
    """Return the task's copy in a folder. If the folder has no files, return an incomplete copy that is not a keeper yet."""
    copy = task.copy_in(folder) or Copy(folder=folder, role=CopyRole.TRANSIT, state=CopyState.WANTED)
    return replace(copy, state=_incomplete_state(task)) if copy.state is CopyState.WANTED else copy


def _incomplete_state(task: Task) -> CopyState:
    return CopyState.PARTIAL if task.is_group else CopyState.WANTED


# -- adding keepers -----------------------------------------------------------------------------------------------


def refuse_taken_folder(state: ClusterState, spec: TaskSpec, ignored: Collection[str] = ()) -> Outcome:
    """Return a refusal if a target folder of the new group already keeps another group under the same path.

    The groups whose ids are in `ignored` don't count.
    """
    folders = folders_of(state.members)
    targets = set(named_folders(spec.deliver_to, folders))
    for other in (state.tasks[task_id] for task_id in sorted(state.groups) if task_id not in ignored):
        if other.spec.path == spec.path and not targets.isdisjoint(keeping_folders(other, folders)):
            return Refusal("duplicate", message("group.folder_taken", folder=spec.path, id=other.id), other.id)
    return None


def with_job(task: Task, folder: str, job: CopyJob, at: int, replaces: str = "") -> Task:
    """Return the task with `folder` as a keeper that has to fetch the files, or to check and repair those that it has.

    For a move, `replaces` is the folder that stops being a keeper once the files have arrived.
    """
    copy = copy_or_empty(task, folder)
    copy = replace(copy, role=CopyRole.KEEPER, job=max(copy.job, job), replaces=replaces or copy.replaces)
    task = with_copy(task, replace(copy, left_out=False), at)
    if (source := task.copy_in(replaces)) and source.job is CopyJob.USER:
        # A user's older request for a copy in the move's source folder must not keep the files from leaving that folder.
        task = with_copy(task, replace(source, job=CopyJob.DELIVERY), at)
    return task


def with_keepers(task: Task, added: Collection[str], at: int) -> Task:
    """Return the task with deliveries to the `added` folders. A pending move away from one of them becomes a copy."""
    copies = (replace(copy, replaces="") if copy.replaces in added else copy for copy in task.copies)
    task = with_copies(task, copies, at)
    for folder in added:
        task = with_job(task, folder, CopyJob.DELIVERY, at)
    return task


def with_edited_target(task: Task, folders: Folders, at: int) -> Task:
    """Return the task with the keepers that its new `deliver_to` asks for.

    An earlier target stays a keeper if it has ever had all files.
    """
    task = with_stand_in_keepers(replace(task, delivery_due=bool(task.spec.deliver_to)), folders, at)
    targets = target_folders(task, folders)
    for copy in task.copies:
        if copy.job is CopyJob.DELIVERY and not copy.arrived_at and copy.folder not in targets:
            task = with_copy(task, _dismissed(copy), at)
    # A file that waits for its download gets its keepers later, so that a long queue takes no memory for them.
    return with_keepers(task, targets, at) if task.result or task.is_group else task


def with_request(group: Task, targets: Collection[str], at: int) -> Task:
    """Return the group after a request to sync it to its keepers and the `targets` folders, which become keepers.

    A single target is marked with `is_requested`, so that it may download the group itself when it is cut off.
    """
    # A sync is done when any keeper has the files. It doesn't wait for a first target that is still asleep.
    group = with_keepers(replace(group, delivery_due=False), targets, at)
    if len(targets) != 1:
        return group
    copies = (replace(copy, is_requested=True) if copy.folder in targets else copy for copy in group.copies)
    return with_copies(group, copies, at)


def with_stand_in_keepers(task: Task, folders: Folders, at: int) -> Task:
    """Return a delivered task with its temporary copies made permanent, if it has no keeper in the cluster any more.

    Those copies are then the only ones. Without this step, they would be deleted as soon as the task gets a new keeper.
    """
    is_finished = task.state is TaskState.COMPLETED or is_delivered(task, folders)
    if not is_finished or keepers_of(task, folders):
        return task
    for copy in copies_with_files(task, folders):
        task = with_copy(task, replace(copy, role=CopyRole.KEEPER, arrived_at=copy.arrived_at or at), at)
    return task


def with_replaced_keeper(
    group: Task, removed: Copy, successors: Collection[str] | None, folders: Folders, at: int
) -> Task:
    """Return the group with the folders `successors` as keepers, in place of a keeper whose node was removed.

    If `successors` is None, the group waits for a new node with the removed node's name.
    """
    if successors is None:
        return with_copy(group, replace(removed, awaits_successor=True), at)
    group = with_stand_in_keepers(group, folders, at)
    known = {copy.folder for copy in group.copies if copy.is_keeper}
    group = with_copies(group, (copy for copy in group.copies if copy.folder != removed.folder), at)
    return with_keepers(group, [folder for folder in successors if folder not in known], at)


def with_awaited_keeper(group: Task, state: ClusterState) -> Task:
    """Return a new group with a placeholder keeper if its target is a removed node whose replacement has yet to join."""
    if group.copies:
        return group
    for removed in reversed(state.removed_members.values()):
        if removed.is_awaited and removed.name == group.spec.deliver_to:
            keeper = Copy(folder=removed.folder, state=CopyState.PARTIAL, job=CopyJob.DELIVERY, awaits_successor=True)
            return replace(group, copies=(keeper,))
    return group


# -- downloading and fetching -------------------------------------------------------------------------------------


def with_downloader(group: Task, folder: str, at: int) -> Task:
    """Return the group with a copy listed for the folder that downloads it, so that the cluster knows of the files there."""
    return with_copy(group, copy_or_empty(group, folder), at)


def with_keepers_of_download(task: Task, folder: str, folders: Folders, at: int) -> Task:
    """Return the task with all folders as keepers that are to keep the files which `folder` downloads.

    These are the task's targets. Without a target, `folder` itself keeps the files, unless the task has enough keepers.
    """
    task = with_keepers(task, due_targets(task, folders), at)
    count, copy = len(keepers_of(task, folders)), copy_or_empty(task, folder)
    lacks_keepers = task.spec.copies == ALL or count < int(task.spec.copies or 1)
    if task.spec.deliver_to or not lacks_keepers or (copy.left_out and count):
        return task
    return with_job(task, folder, CopyJob.RULE, at)


def with_found_copy(task: Task, copy: Copy, at: int) -> Task:
    """Return the task with a copy that it didn't list, but that a node has found in its folder. The files stay there."""
    if task.is_group:
        # The folder may have outdated files, so it gets the job of comparing them with the result.
        return with_job(with_copy(task, replace(copy, state=CopyState.PARTIAL), at), copy.folder, CopyJob.USER, at)
    if copy.state is CopyState.DAMAGED:
        return with_copy(task, copy, at)  # A canceled transfer has left some of the files, which stay in transit.
    return with_copy(task, replace(copy, role=CopyRole.KEEPER, arrived_at=at), at)


def with_reported_copy(task: Task, copy: Copy, at: int) -> Task:
    """Return the task with a copy whose node has found it in another state, or has failed to fetch it."""
    if copy.job and copy.state is CopyState.WANTED:
        copy = replace(copy, state=_incomplete_state(task))
    if copy.is_keeper and copy.state is CopyState.DAMAGED and not copy.job and _is_reaching_keepers(task):
        copy = replace(copy, job=CopyJob.DELIVERY)
    return with_copy(task, copy, at)


def _is_reaching_keepers(task: Task) -> bool:
    """Return whether a group is being delivered after a download or sync, as opposed to a user's copy or move.

    All its keepers must then end up with all files, so a damaged copy is repaired at once. A file is delivered only once.
    """
    has_jobs = any(copy.job in (CopyJob.DELIVERY, CopyJob.RULE) for copy in task.copies)
    return task.is_group and task.state is TaskState.DELIVERING and has_jobs


def with_arrival(task: Task, copy: Copy, folders: Folders, at: int) -> Task:
    """Return the task after all files have arrived in the folder of `copy`. After a move, the old copy is leaving."""
    if not copy.is_keeper:
        return with_copy(task, copy, at)
    # If a user has asked for a copy in the source folder, it stays: that request is newer than the move.
    if (source := task.copy_in(copy.replaces)) and source.job is not CopyJob.USER:
        task = _without_keeper(task, source, folders, at)
    arrived = replace(_with_job_ended(copy), arrived_at=at)
    if not (task.delivery_due and copy.folder in target_folders(task, folders)):
        return with_copy(task, arrived, at)
    # The target comes first, so that the task shows the paths that its files have there.
    others = (other for other in task.copies if other.folder != copy.folder)
    return with_copies(replace(task, delivery_due=False), (arrived, *others), at)


def reopened(task: Task, folders: Folders, at: int) -> Task:
    """Return the task without its result, ready to be downloaded again. Every keeper has the job of getting the next result."""
    keeping = [] if task.delivery_due else keeping_folders(task, folders)
    copies = (
        _reopened_keeper(task, copy) if copy.is_keeper or copy.folder in keeping else _reopened_temporary(task, copy)
        for copy in task.copies
    )
    return with_copies(replace(task, result=None), copies, at)


def _reopened_keeper(task: Task, copy: Copy) -> Copy:
    """Return the copy as a keeper that waits for the next result. It remembers what users have asked for or changed."""
    earlier_bytes = copy.earlier_bytes
    if task.is_group and task.result and copy.state not in INCOMPLETE:
        earlier_bytes = task.result.total_bytes
    return Copy(
        folder=copy.folder,
        role=CopyRole.KEEPER,
        state=_incomplete_state(task),
        job=copy.job if copy.job and not copy.arrived_at else CopyJob.DELIVERY,
        arrived_at=copy.arrived_at,
        earlier_bytes=earlier_bytes,
        replaces=copy.replaces,
        damage=copy.damage if copy.state is CopyState.DAMAGED else "",
        kept=copy.kept,
        is_requested=copy.is_requested,
        awaits_successor=copy.awaits_successor,
    )


def _reopened_temporary(task: Task, copy: Copy) -> Copy:
    """Return a copy that is not a keeper as an incomplete one."""
    state = CopyState.WANTED if copy.state is CopyState.WANTED else _incomplete_state(task)
    return Copy(folder=copy.folder, role=copy.role, state=state, arrived_at=copy.arrived_at, left_out=copy.left_out)


# -- dismissing keepers -------------------------------------------------------------------------------------------


def without_copy(task: Task, copy: Copy, folders: Folders, at: int) -> Task:
    """Return the task after a user has removed this copy. The task's `copies` doesn't bring it back."""
    return _without_keeper(task, replace(copy, left_out=bool(task.spec.copies)), folders, at)


def _without_keeper(task: Task, copy: Copy, folders: Folders, at: int) -> Task:
    """Return the task with this copy as a temporary one. If its folder is a target, the task no longer waits for it."""
    if copy.folder in target_folders(task, folders):
        task = replace(task, delivery_due=False)
    return with_copy(task, _dismissed(copy), at)


def without_job(copy: Copy) -> Copy:
    """Return the copy after its job was canceled. A folder that was a keeper only because of that job is dismissed."""
    if copy.state is CopyState.PARTIAL and copy.job is CopyJob.DELIVERY and copy.arrived_at:
        # A keeper that has only missed a sync keeps its job and its files.
        return replace(copy, is_requested=False)
    # A copy that was being deleted may have lost files already, so its deletion goes on.
    is_whole = copy.arrived_at and copy.state not in (*INCOMPLETE, CopyState.DROPPING)
    return _with_job_ended(copy) if is_whole else _dismissed(copy)


def _with_job_ended(copy: Copy) -> Copy:
    return replace(copy, job=CopyJob.NONE, replaces="", is_requested=False, error="")


def _dismissed(copy: Copy) -> Copy:
    """Return the copy as a temporary one, whose files are deleted once a keeper has proved that it has them."""
    role = CopyRole.LEAVING if copy.arrived_at else CopyRole.TRANSIT
    return replace(_with_job_ended(copy), role=role, kept=None, awaits_successor=False)


def set_folder(state: ClusterState, member: Member, marker: str, *, is_away: bool) -> list[Command]:
    """Return the commands that give a member's folder this marker.

    While it has had none, a user's copies and moves have waited under the member's own id. They follow it.
    """
    commands: list[Command] = [SetFolder(member.id, marker, is_away)]
    if marker and not member.folder_marker:
        for task, copy in awaited_copies(state, member.folder):
            if copy.job is CopyJob.USER:
                commands += pass_on(task, copy, marker)
    return commands


def awaited_copies(state: ClusterState, folder: str) -> list[tuple[Task, Copy]]:
    """Return the copies in this folder whose files have never arrived there, each with its task."""
    return [
        (task, copy)
        for task in map(state.tasks.__getitem__, state.watched)
        if (copy := task.copy_in(folder)) and copy.job and copy.state in INCOMPLETE and not copy.arrived_at
    ]


def pass_on(task: Task, copy: Copy, folder: str) -> list[Command]:
    """Return the commands that let a user's copy or move follow its node to another folder id."""
    return [WantCopy(task.id, folder, copy.job, copy.replaces), CancelCopy(task.id, copy.folder, copy.job)]
