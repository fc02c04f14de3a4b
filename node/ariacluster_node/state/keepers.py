"""The keepers of a group: the download folders that must have all its files. They are its copies that are not surplus.

`deliver_to`, `copies`, a copy and a move only decide who the keepers are. A keeper has a job until it has all files.
"""

from collections.abc import Collection

from msgspec.structs import replace

from ariacluster.domain.task import Copy, CopyJob, CopyState, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Outcome, Refusal
from ariacluster_node.state.file_locations import Folders, copies_with_files, folders_of, keeping_folders, named_folders


def refuse_taken_folder(state: ClusterState, spec: TaskSpec, ignored: Collection[str] = ()) -> Outcome:
    """Refuse a group if one of its targets keeps another under the same path, except those with the `ignored` ids."""
    folders = folders_of(state.members)
    targets = set(named_folders(spec.deliver_to, folders))
    for other in (state.tasks[task_id] for task_id in sorted(state.groups) if task_id not in ignored):
        if other.spec.path == spec.path and not targets.isdisjoint(keeping_folders(other, folders)):
            return Refusal("duplicate", message("group.folder_taken", folder=spec.path, id=other.id), other.id)
    return None


def with_heirs(group: Task, folders: Folders) -> Task:
    """Return the group with the folders that stand in for its removed keepers as keepers, so that a new one takes nothing
    from them."""
    keeping = keeping_folders(group, folders) if group.state is TaskState.COMPLETED else []
    heirs = {copy.folder for copy in copies_with_files(group, folders) if copy.folder in keeping}
    copies = (replace(copy, surplus=False) if copy.folder in heirs else copy for copy in group.copies)
    return replace(group, copies=tuple(copies))


def with_keepers(group: Task, added: Collection[str]) -> Task:
    """Return the group with these folders as further keepers. A move away from one of them becomes a copy."""
    copies = {copy.folder: replace(copy, replaces="") if copy.replaces in added else copy for copy in group.copies}
    for folder in added:
        copy = copies.get(folder) or Copy(folder=folder, state=CopyState.PARTIAL)
        copies[folder] = replace(copy, job=CopyJob.DELIVERY, surplus=False, left_out=False)
    return replace(group, copies=tuple(copies.values()))


def with_replaced_keeper(group: Task, removed: Copy, heirs: Collection[str] | None, folders: Folders) -> Task:
    """Return the group with the `heirs` as keepers in place of one whose node was removed. None: the heir has yet to join."""
    if heirs is None:
        copies = (replace(copy, awaits_successor=True) if copy == removed else copy for copy in group.copies)
        return replace(group, copies=tuple(copies))
    group = with_heirs(group, folders)
    known = {copy.folder for copy in group.copies if not copy.surplus}
    group = replace(group, copies=tuple(copy for copy in group.copies if copy.folder != removed.folder))
    return with_keepers(group, [folder for folder in heirs if folder not in known])


def with_awaited_keeper(group: Task, state: ClusterState) -> Task:
    """Return a new group without keepers as waiting, if its target was removed and a new node of that name is awaited."""
    if group.copies:
        return group
    for removed in reversed(state.removed_members.values()):
        if removed.is_awaited and removed.name == group.spec.deliver_to:
            keeper = Copy(folder=removed.folder, state=CopyState.PARTIAL, job=CopyJob.DELIVERY, awaits_successor=True)
            return replace(group, copies=(keeper,))
    return group


def with_request(group: Task, targets: Collection[str]) -> Task:
    """Return the group after a sync for these folders, which become keepers."""
    group = with_keepers(group, targets)
    if len(targets) != 1:
        return group
    copies = (replace(copy, is_requested=True) if copy.folder in targets else copy for copy in group.copies)
    return replace(group, copies=tuple(copies))


def with_targets(group: Task, targets: Collection[str]) -> Task:
    """Return the group after an edit of `deliver_to`. An earlier target stays a keeper if it has ever had all files."""
    copies = []
    for copy in group.copies:
        is_given_up = copy.job is CopyJob.DELIVERY and not copy.arrived_at and copy.folder not in targets
        copies.append(dismissed(copy) if is_given_up else copy)
    return with_keepers(replace(group, copies=tuple(copies)), targets)


def with_downloader(group: Task, folder: str) -> Task:
    """Return the group with a copy in the folder where it is about to run, so that no file there goes unlisted."""
    if group.copy_in(folder):
        return group
    return replace(group, copies=(*group.copies, Copy(folder=folder, state=CopyState.PARTIAL, surplus=True)))


def dismissed(copy: Copy) -> Copy:
    """Return the copy of a folder that is no longer a keeper. It is dropped once a keeper has proved to have its files."""
    delivered = bool(copy.arrived_at)
    copy = replace(copy, is_requested=False)
    return replace(copy, job=CopyJob.NONE, replaces="", error="", surplus=True, arrived_at=0, delivered=delivered)


def reopened(group: Task, folders: Folders, at: int) -> Task:
    """Return the group ready to run again. Every keeper will compare its files with the next result."""
    keeping = keeping_folders(group, folders)
    copies = []
    for copy in group.copies:
        partial = Copy(
            folder=copy.folder, state=CopyState.PARTIAL, surplus=True, delivered=copy.delivered, changed_at=at
        )
        if copy.folder in keeping or not copy.surplus:
            job = copy.job if copy.job and not copy.arrived_at else CopyJob.DELIVERY
            partial = replace(partial, surplus=False, job=job, replaces=copy.replaces, arrived_at=copy.arrived_at)
            partial = replace(partial, damage=copy.damage if copy.state is CopyState.DAMAGED else "", kept=copy.kept)
            partial = replace(partial, is_requested=copy.is_requested, awaits_successor=copy.awaits_successor)
        else:
            partial = replace(partial, left_out=copy.left_out)
        copies.append(partial)
    return replace(
        group,
        copies=tuple(copies),
        result=None,
        checkpoint=None,
        needed_space=(),
        size=max(0, group.listing.total_bytes) if group.listing else 0,
        delivery_due=True,
        outdated_attempt=group.attempt,
    )
