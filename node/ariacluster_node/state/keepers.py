"""Add, replace and dismiss the keepers of a group: the download folders that must have all its files.

The keepers are the group's copies that are not temporary (`surplus`). `deliver_to`, `copies`, a copy and a move only decide
which folders are keepers. A keeper has a job (`Copy.job`) until it has all files.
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
    """Return a refusal if a target folder of the new group already keeps another group under the same path.

    The groups whose ids are in `ignored` don't count.
    """
    folders = folders_of(state.members)
    targets = set(named_folders(spec.deliver_to, folders))
    for other in (state.tasks[task_id] for task_id in sorted(state.groups) if task_id not in ignored):
        if other.spec.path == spec.path and not targets.isdisjoint(keeping_folders(other, folders)):
            return Refusal("duplicate", message("group.folder_taken", folder=spec.path, id=other.id), other.id)
    return None


def with_stand_in_keepers(group: Task, folders: Folders) -> Task:
    """Return a completed group with its temporary copies made permanent, if all its keepers have left the cluster.

    Those copies are then the only ones. Without this step, they would be deleted as soon as the group gets a new keeper.
    """
    keeping = keeping_folders(group, folders) if group.state is TaskState.COMPLETED else []
    stand_ins = {copy.folder for copy in copies_with_files(group, folders) if copy.folder in keeping}
    copies = (replace(copy, surplus=False) if copy.folder in stand_ins else copy for copy in group.copies)
    return replace(group, copies=tuple(copies))


def with_keepers(group: Task, added: Collection[str]) -> Task:
    """Return the group with the `added` folders as further keepers. A pending move away from one of them becomes a copy."""
    copies = {copy.folder: replace(copy, replaces="") if copy.replaces in added else copy for copy in group.copies}
    for folder in added:
        copy = copies.get(folder) or Copy(folder=folder, state=CopyState.PARTIAL)
        copies[folder] = replace(copy, job=CopyJob.DELIVERY, surplus=False, left_out=False)
    return replace(group, copies=tuple(copies.values()))


def with_replaced_keeper(group: Task, removed: Copy, successors: Collection[str] | None, folders: Folders) -> Task:
    """Return the group with the folders `successors` as keepers, in place of a keeper whose node was removed.

    If `successors` is None, the group waits for a new node with the removed node's name.
    """
    if successors is None:
        copies = (replace(copy, awaits_successor=True) if copy == removed else copy for copy in group.copies)
        return replace(group, copies=tuple(copies))
    group = with_stand_in_keepers(group, folders)
    known = {copy.folder for copy in group.copies if not copy.surplus}
    group = replace(group, copies=tuple(copy for copy in group.copies if copy.folder != removed.folder))
    return with_keepers(group, [folder for folder in successors if folder not in known])


def with_awaited_keeper(group: Task, state: ClusterState) -> Task:
    """Return a new group with a placeholder keeper if its target is a removed node whose replacement has yet to join."""
    if group.copies:
        return group
    for removed in reversed(state.removed_members.values()):
        if removed.is_awaited and removed.name == group.spec.deliver_to:
            keeper = Copy(folder=removed.folder, state=CopyState.PARTIAL, job=CopyJob.DELIVERY, awaits_successor=True)
            return replace(group, copies=(keeper,))
    return group


def with_request(group: Task, targets: Collection[str]) -> Task:
    """Return the group after a user has asked to sync it to the `targets` folders, which become keepers.

    A single target is marked with `is_requested`, so that it may download the group itself when it is cut off.
    """
    group = with_keepers(group, targets)
    if len(targets) != 1:
        return group
    copies = (replace(copy, is_requested=True) if copy.folder in targets else copy for copy in group.copies)
    return replace(group, copies=tuple(copies))


def with_targets(group: Task, targets: Collection[str]) -> Task:
    """Return the group with the folders of an edited `deliver_to` as keepers.

    An earlier target stays a keeper if it has ever had all files.
    """
    copies = []
    for copy in group.copies:
        is_given_up = copy.job is CopyJob.DELIVERY and not copy.arrived_at and copy.folder not in targets
        copies.append(dismissed(copy) if is_given_up else copy)
    return with_keepers(replace(group, copies=tuple(copies)), targets)


def with_downloader(group: Task, folder: str) -> Task:
    """Return the group with a copy listed for the folder that downloads it, so that the cluster knows of the files there.

    The copy is temporary, unless the folder already has one.
    """
    if group.copy_in(folder):
        return group
    return replace(group, copies=(*group.copies, Copy(folder=folder, state=CopyState.PARTIAL, surplus=True)))


def dismissed(copy: Copy) -> Copy:
    """Return the copy as temporary, because its folder is no longer a keeper.

    Its files are deleted once a keeper has proved that it has them.
    """
    delivered = bool(copy.arrived_at)
    copy = replace(copy, is_requested=False)
    return replace(copy, job=CopyJob.NONE, replaces="", error="", surplus=True, arrived_at=0, delivered=delivered)


def reopened(group: Task, folders: Folders, at: int) -> Task:
    """Return the group without its result, ready to run again. Every keeper will compare its files with the next result."""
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
