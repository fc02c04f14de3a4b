"""Find out which download folders have a task's files, which wait for them, and whether a delivery is complete."""

from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.member import Member
from ariacluster.domain.task import Copy, CopyJob, CopyState, Result, Task, TaskState
from ariacluster_node.state.delivery_rules import targets

HAS_FILES = (CopyState.STORED, CopyState.DROPPING, CopyState.AWAY)
"""States of copies that have all files, as far as anybody knows."""

INCOMPLETE = (CopyState.WANTED, CopyState.PARTIAL)
"""States of copies that have never had all files of the task's result."""


class Folder(NamedTuple):
    """One download folder, which several nodes may share."""

    members: list[Member]
    """The nodes that have this folder. Those that are online and not drained come first."""

    @property
    def is_lost(self) -> bool:
        """Whether all nodes of this folder have been offline, or without access to it, for `node_timeout`."""
        return _is_lost(self.members[0])

    @property
    def takes_files(self) -> bool:
        """Whether the folder can receive files now: one of its nodes is online, is not drained, and has access to it."""
        return not any(_obstacles(self.members[0]))

    @property
    def stays_drained(self) -> bool:
        """Whether all nodes of this folder were started drained.

        Such a folder gets no copies, so no task should wait for it.
        """
        return all(member.is_drained_at_start for member in self.members)

    def node_for(self, task: Task) -> Member:
        """Return the node that fetches, verifies and deletes the task's copy in this folder.

        Among equally available nodes, the one that has downloaded the task is preferred, because it knows whether the task
        seeds.
        """
        return min(self.members, key=lambda member: (_obstacles(member), member.id != task.node))


Folders = Mapping[str, Folder]
"""The download folders of the members, by folder id.

A folder that no member has any more is missing. Tasks still list their copies in it, because a node may join with it again.
"""


def folders_of(members: Mapping[str, Member]) -> Folders:
    """Group the members by their download folder."""
    folders: dict[str, Folder] = {}
    for member in sorted(members.values(), key=lambda member: (_obstacles(member), member.id)):
        folders.setdefault(member.folder, Folder([])).members.append(member)
    return folders


def _is_lost(member: Member) -> bool:
    return bool(member.lost_since) or member.folder_away


def _obstacles(member: Member) -> tuple[bool, bool, bool]:
    """Return whether the node is lost, stopped or drained, as a sort key that puts available nodes first."""
    return _is_lost(member), member.vote_released, member.drain_until is not None


def copies_with_files(task: Task, folders: Folders) -> list[Copy]:
    """Return the copies that can be read now, or when their node or disk is back."""
    return [copy for copy in task.copies if copy.state in HAS_FILES and copy.folder in folders]


def folders_with_files(task: Task) -> set[str]:
    """Return the folders that have all files of the task, also those that have left the cluster."""
    return {copy.folder for copy in task.copies if copy.state in HAS_FILES}


def occupied_folders(task: Task) -> list[str]:
    """Return the folders that may have at least one intact file of the task.

    That includes a damaged copy of several files, because a single missing file is enough to count as damage.
    """
    has_several = task.result is not None and task.result.file_count > 1
    states = (*HAS_FILES, CopyState.DAMAGED) if has_several else HAS_FILES
    return [copy.folder for copy in task.copies if copy.state in (*states, CopyState.PARTIAL)]


def has_nothing_to_deliver(task: Task, folders: Folders) -> bool:
    """Return whether the task waits for its delivery, but has lost its files."""
    return task.state is TaskState.DELIVERING and not copies_with_files(task, folders)


def has_duties(task: Task, now: int) -> bool:
    """Return whether the task must stay in the list because its files still need it.

    Removing it would end a delivery, a move, the upkeep of its `copies`, a share link, or the syncs of a group. `now` is in ms
    since the epoch.
    """
    if not any(copy.state is not CopyState.WANTED for copy in task.copies):
        return False
    if task.listing:
        return True
    is_moving = task.delivery_due or any(copy.job or copy.surplus for copy in task.copies)
    needs_copies = task.state is TaskState.COMPLETED and (is_moving or task.spec.copies not in (None, 1))
    return needs_copies or task.shared_until > now


def readers_of(task: Task, folders: Folders) -> list[Member]:
    """Return the nodes from which the task's files may be read: those with the best copies first, or the one that downloads."""
    if task.listing and task.result is None:
        members = (member for copy in task.copies if copy.folder in folders for member in folders[copy.folder].members)
        return sorted(members, key=lambda member: member.id != task.node)
    if task.state is TaskState.DOWNLOADING:
        return [member for folder in folders.values() for member in folder.members if member.id == task.node]
    copies = (copy for copy in task.copies if copy.state not in INCOMPLETE and copy.folder in folders)
    return [member for copy in copies for member in folders[copy.folder].members]


def senders_of(task: Task, folders: Folders, no_path_to: Collection[str] = ()) -> list[Member]:
    """Return the nodes from which another node can fetch the task's files now: those of `readers_of` that are available.

    `no_path_to` has the ids of the nodes that the fetching node can't reach.
    """
    away = {copy.folder for copy in task.copies if copy.state is CopyState.AWAY}
    readers = (reader for reader in readers_of(task, folders) if reader.id not in no_path_to)
    return [reader for reader in readers if not (_is_lost(reader) or reader.vote_released or reader.folder in away)]


def named_folders(deliver_to: str | None, folders: Folders) -> list[str]:
    """Return the folders that a value of `deliver_to` names."""
    return [name for name, folder in folders.items() if targets(deliver_to, folder.members)]


def target_folders(task: Task, folders: Folders) -> list[str]:
    """Return the folders that the task's `deliver_to` names."""
    return named_folders(task.spec.deliver_to, folders)


def keeping_folders(group: Task, folders: Folders) -> list[str]:
    """Return the keepers of a group: the folders that must have all its files.

    If all keepers have left the cluster, return the folders with temporary copies instead.
    """
    copies = [copy for copy in group.copies if copy.folder in folders]
    return [copy.folder for copy in copies if not copy.surplus] or [copy.folder for copy in copies]


def is_awaited(task: Task, folders: Folders) -> bool:
    """Return whether a folder that can receive files now is waiting for the task's files."""
    return any(is_awaited_in(copy, folders) for copy in task.copies)


def is_awaited_in(copy: Copy, folders: Folders) -> bool:
    """Return whether the copy's folder has a pending transfer of the files, and can receive them now."""
    return bool(copy.job) and copy.folder in folders and folders[copy.folder].takes_files


def is_wanted_in(task: Task, folder: str, folders: Folders) -> bool:
    """Return whether the folder waits for the task's files, because it has a pending transfer or is a delivery target."""
    copy = task.copy_in(folder)
    if copy is not None and copy.job:
        return True
    is_undelivered = task.result is None or (task.delivery_due and not (copy and copy.delivered))
    return task.listing is None and is_undelivered and folder in target_folders(task, folders)


def other_keepers(task: Task, folder: str, folders: Folders) -> list[str]:
    """Return the folders besides `folder` that keep the task's files permanently, and are still in the cluster."""
    if task.listing:
        keepers = [copy.folder for copy in task.copies if not copy.surplus]
    else:
        keepers = [copy.folder for copy in task.copies if not copy.surplus and copy.state in HAS_FILES]
    return [keeper for keeper in keepers if keeper != folder and keeper in folders]


def is_delivered(task: Task, folders: Folders) -> bool:
    """Return whether the files have arrived at one target at least, and at all targets that can receive files now.

    The targets are the folders that `deliver_to` names or, for a group, its keepers.
    """
    if task.listing:
        if _waits_for_new_keeper(task, folders):
            return False
        stored = {copy.folder for copy in task.copies if copy.state is CopyState.STORED}
        awaited = (copy for copy in task.copies if is_awaited_in(copy, folders))
        is_due = any(not _may_catch_up_later(task, copy, folders) for copy in awaited)
        return not stored.isdisjoint(keeping_folders(task, folders)) and not is_due
    delivered, named = {copy.folder for copy in task.copies if copy.delivered}, target_folders(task, folders)
    if delivered.isdisjoint(named):
        return False
    return all(target in delivered or not folders[target].takes_files for target in named)


def _waits_for_new_keeper(group: Task, folders: Folders) -> bool:
    """Return whether all keepers of the group have left, and it waits for a new node that replaces one of them."""
    keepers = [copy for copy in group.copies if not copy.surplus]
    return any(copy.awaits_successor for copy in keepers) and not any(copy.folder in folders for copy in keepers)


def _may_catch_up_later(group: Task, copy: Copy, folders: Folders) -> bool:
    """Return whether the group may complete without this keeper because its disk is full, as if the keeper were asleep.

    This doesn't apply to a folder that a user has asked for: the group stays `delivering` until that folder has the files.
    """
    is_requested = copy.job is not CopyJob.RULE and not copy.arrived_at
    lacks_room = cause_of(copy.error) is Cause.NO_ROOM
    return lacks_room and not is_requested and copy.folder not in target_folders(group, folders)


def may_drop(task: Task, folder: str, kept: Collection[str]) -> bool:
    """Return whether the temporary copy in `folder` may be deleted, given that the copies in the folders `kept` are intact."""
    stored = {copy.folder for copy in task.copies if copy.state is CopyState.STORED} - {folder}
    copy, count = task.copy_in(folder), task.spec.copies or 1
    # A group doesn't wait for all its keepers: one may be asleep for weeks, and then fetches the files from the others.
    is_due = task.delivery_due if task.listing else any(other.job is CopyJob.DELIVERY for other in task.copies)
    if copy is None or not copy.surplus or is_due:
        return False
    return isinstance(count, int) and stored >= set(kept) and len(set(kept)) >= max(1, count)


def differing_paths(result: Result, paths: Sequence[str]) -> dict[int, str] | None:
    """Return the paths that differ from those in the result, by file number from 1; None if all are equal. See `Copy.paths`."""
    pairs = enumerate(zip(result.files, paths, strict=False), 1)
    return {number: path for number, (file, path) in pairs if path != file.path} or None


def short_hash(value: object) -> int:
    """Return a 56-bit hash of the value's MessagePack encoding, which is the same on every node."""
    return int.from_bytes(blake2b(msgspec.msgpack.encode(value), digest_size=7).digest())


def copy_hash(copy: Copy | None) -> int:
    """Return a hash of all fields of a copy, by which a report detects that the copy has changed meanwhile."""
    return short_hash(copy)


def stored_bytes(task: Task, folders: Folders) -> int:
    """Return the most disk space that the task's files can take, in all folders together."""
    return size_of(task) * sum(folder in folders for folder in occupied_folders(task))


def size_of(task: Task) -> int:
    """Return the size of one copy of the task's files in bytes; 0 if unknown."""
    return task.result.total_bytes if task.result else task.size
