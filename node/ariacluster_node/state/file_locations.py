"""Find out which download folders have a task's files, which wait for them, and whether a delivery is complete."""

from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Copy, CopyJob, CopyRole, CopyState, Result, Task, TaskState, may_run
from ariacluster.domain.task_validation import has_document_link
from ariacluster_node.state.delivery_rules import ALL, targets

LINKS_LEFT_OUT_SINCE = 4
"""The command version from which a node leaves out the symbolic links of a torrent."""

HAS_FILES = (CopyState.STORED, CopyState.DROPPING, CopyState.AWAY)
"""States of copies that have all files, as far as anybody knows."""

INCOMPLETE = (CopyState.WANTED, CopyState.PARTIAL)
"""States of copies that have never had all files of the task's result."""

MIN_FOLLOWED_BYTES = 8_000_000
"""Downloads of at least this size are copied while they still run. Smaller ones finish too soon for that to help."""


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

        Among equally available nodes, the task's own is preferred, because it has downloaded the files or seeds them.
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


def is_present(member: Member) -> bool:
    """Return whether the node runs and has access to its download folder, as far as the state knows."""
    return not (_is_lost(member) or member.vote_released)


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
    if task.is_group:
        return True
    is_moving = task.delivery_due or any(copy.job or copy.is_temporary for copy in task.copies)
    needs_copies = task.state is TaskState.COMPLETED and (is_moving or task.spec.copies not in (None, 1))
    return needs_copies or task.shared_until > now


def readers_of(task: Task, folders: Folders) -> list[Member]:
    """Return the nodes from which the task's files may be read: those with the best copies first, or the one that downloads."""
    if task.is_group and task.result is None:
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
    return [reader for reader in readers if is_present(reader) and reader.folder not in away]


def able_seeders(task: Task, folders: Folders, settings: ClusterSettings) -> list[Member]:
    """Return the nodes to which the log lets a torrent's seeding move, the best seeder first. Absent nodes come last.

    They have a stored copy, and suit the task's node, its tags and `torrent_nodes`. Every release must apply a `Move` alike, so
    further conditions belong in `allowed_seeders`.
    """
    stored = {copy.folder: copy for copy in task.copies if copy.state is CopyState.STORED and copy.folder in folders}

    def drawbacks(member: Member) -> tuple[int, ...]:
        return (
            not is_present(member),
            member.drain_until is not None,
            not stored[member.folder].is_keeper,  # A temporary copy can be deleted only once another node seeds.
            member.sleeps,
            member.away,
            member.id != task.node,  # A change of the seeder disconnects the peers.
            short_hash((task.id, member.id)),  # This spreads the torrents of a lost node over the others.
        )

    members = (member for folder in stored for member in folders[folder].members)
    suitable = (member for member in members if member.may_run(task.spec.node, task.spec.tags.items()))
    return sorted(filter(settings.is_torrent_node, suitable), key=drawbacks)


def allowed_seeders(task: Task, folders: Folders, settings: ClusterSettings) -> list[Member]:
    """Return the `able_seeders` that may use BitTorrent now."""
    # A torrent's result has a note only if it lacks symbolic links. An older node would mistake its files for one another.
    needed_version = LINKS_LEFT_OUT_SINCE if task.result and task.result.home_notes else 0
    able = (member for member in able_seeders(task, folders, settings) if member.command_version >= needed_version)
    return [member for member in able if may_run(member, task, settings)]


def better_seeder(task: Task, folders: Folders, settings: ClusterSettings) -> str | None:
    """Return the id of the node that should take over the task's seeding; None if it stays with its node, if only to wait."""
    best = next(iter(allowed_seeders(task, folders, settings)), None) if task.seeding else None
    return best.id if best and is_present(best) and best.id != task.node else None


def is_seeded_from(task: Task, folder: str, members: Mapping[str, Member]) -> bool:
    """Return whether the task's seeder has this folder. Its copy must then stay, even while the seeding is paused."""
    seeder = members.get(task.node or "")
    return bool(task.seeding) and seeder is not None and seeder.folder == folder


def is_followed_by_keepers(task: Task) -> bool:
    """Return whether the task's keepers copy its unfinished files while it downloads, so that these survive its node.

    The files of a torrent or Metalink have no `Generation`, and so are copied only once they are complete.
    """
    return task.size >= MIN_FOLLOWED_BYTES and task.document is None and not has_document_link(task.spec)


def followers_of(task: Task, folders: Folders) -> list[str]:
    """Return the ids of the available nodes that have followed the task's partial download."""
    names = task.following_folders if is_followed_by_keepers(task) else []
    available = (folders[name] for name in names if name in folders and folders[name].takes_files)
    others = (folder for folder in available if all(member.id != task.data_node for member in folder.members))
    return [folder.node_for(task).id for folder in others]


def named_folders(deliver_to: str | None, folders: Folders) -> list[str]:
    """Return the folders that a value of `deliver_to` names."""
    return [name for name, folder in folders.items() if targets(deliver_to, folder.members)]


def target_folders(task: Task, folders: Folders) -> list[str]:
    """Return the folders that the task's `deliver_to` names."""
    return named_folders(task.spec.deliver_to, folders)


def due_targets(task: Task, folders: Folders) -> list[str]:
    """Return the folders that the task's `deliver_to` names, as long as the task waits for them; otherwise none."""
    # If a keeper's node was reinstalled during a sync, it has a new folder id, and that folder must get the files.
    has_lost_keepers = task.state is not TaskState.COMPLETED and not keepers_of(task, folders)
    return target_folders(task, folders) if task.delivery_due or has_lost_keepers else []


def keepers_of(task: Task, folders: Folders) -> list[Copy]:
    """Return the copies of those keepers that are still in the cluster, whether or not they have the files yet."""
    return [copy for copy in task.copies if copy.is_keeper and copy.folder in folders]


def keeping_folders(task: Task, folders: Folders) -> list[str]:
    """Return the folders that keep the task's files. If it has no keeper in the cluster, its temporary copies stand in."""
    stand_ins = (copy for copy in task.copies if copy.is_temporary and copy.folder in folders)
    return [copy.folder for copy in keepers_of(task, folders) or stand_ins]


def accepts_moved_files(task: Task, folders: Folders) -> bool:
    """Return whether a file that a user takes from the task's keeper leaves the task, until a sync by hand brings it back.

    That needs a single keeper, because the listing then describes only that disk. With several, a missing file is damage.
    A copy that is leaving counts as long as it is there, because it may have the last copy of that file.
    """
    leaving = (copy.folder for copy in task.copies if copy.role is CopyRole.LEAVING and copy.folder in folders)
    return task.is_subscription and len({*keeping_folders(task, folders), *leaving}) <= 1


def stored_keepers(task: Task) -> set[str]:
    """Return the folders that have all files, and keep them. Only these can prove that another copy may be deleted."""
    return {copy.folder for copy in task.copies if copy.is_keeper and copy.state is CopyState.STORED}


def is_awaited(task: Task, folders: Folders) -> bool:
    """Return whether a folder that can receive files now is waiting for the task's files."""
    return any(is_awaited_in(copy, folders) for copy in task.copies)


def is_awaited_in(copy: Copy, folders: Folders) -> bool:
    """Return whether the copy's folder has a pending transfer of the files, and can receive them now."""
    return bool(copy.job) and copy.folder in folders and folders[copy.folder].takes_files


def is_wanted_in(task: Task, folder: str, folders: Folders) -> bool:
    """Return whether the folder waits for the task's files, because it has a pending transfer or is a delivery target."""
    copy = task.copy_in(folder)
    return bool(copy and copy.job) or folder in due_targets(task, folders)


def other_keepers(task: Task, folder: str, folders: Folders) -> list[str]:
    """Return the keepers besides `folder` that are still in the cluster, and may have at least one of the task's files."""
    occupied = occupied_folders(task)
    return [copy.folder for copy in keepers_of(task, folders) if copy.folder != folder and copy.folder in occupied]


def surviving_keepers(task: Task, folder: str, folders: Folders) -> list[str]:
    """Return the other keepers for which the task stays when a node without a leader deletes its files in `folder`."""
    # A file is delivered once, so it isn't downloaded again for a keeper from which it was taken away.
    others = other_keepers(task, folder, folders)
    return [other for other in others if task.is_group or other in folders_with_files(task)]


def is_delivered(task: Task, folders: Folders) -> bool:
    """Return whether a downloaded task is complete: one keeper at least has got the files, and none is worth waiting for.

    If the task has targets, one of them must have got the files.
    """
    if task.delivery_due or _waits_for_new_keeper(task, folders):
        return False
    keeping = keeping_folders(task, folders)
    has_arrived = any(_has_got_files(copy) for copy in task.copies if copy.folder in keeping)
    is_due = any(_holds_up(task, copy, folders) for copy in task.copies)
    return has_arrived and not is_due


def _has_got_files(copy: Copy) -> bool:
    """Return whether the folder has the files, or has had them. A user may take them away as soon as they arrive."""
    return copy.state is CopyState.STORED or (copy.is_keeper and not copy.job)


def _waits_for_new_keeper(task: Task, folders: Folders) -> bool:
    """Return whether all keepers have left, and the task waits for a new node that replaces one of them."""
    return any(copy.awaits_successor for copy in task.copies) and not keepers_of(task, folders)


def _holds_up(task: Task, copy: Copy, folders: Folders) -> bool:
    """Return whether the task stays `delivering` until this keeper has the files. One that is asleep catches up later."""
    # aria2 clients can't use a file before it is completed, so it doesn't wait for further copies.
    if not is_awaited_in(copy, folders) or not (task.is_group or copy.job is CopyJob.DELIVERY):
        return False
    # A keeper with a full disk catches up later, too, unless a user has asked for that folder.
    is_new_request = copy.job is not CopyJob.RULE and not copy.arrived_at
    lacks_room = cause_of(copy.error) is Cause.NO_ROOM
    return not lacks_room or is_new_request or copy.folder in target_folders(task, folders)


def may_drop(task: Task, folder: str, kept: Collection[str]) -> bool:
    """Return whether the temporary copy in `folder` may be deleted, given that the copies in the folders `kept` are intact."""
    copy = task.copy_in(folder)
    if copy is None or copy.is_keeper or task.state is not TaskState.COMPLETED:
        return False
    if task.spec.copies == ALL and not copy.left_out:
        return False  # This folder is about to become a keeper.
    return stored_keepers(task) >= set(kept) and len(set(kept)) >= proofs_needed(task, folder)


def proofs_needed(task: Task, folder: str) -> int:
    """Return how many keepers must prove their copies before the temporary one in `folder` is deleted."""
    # A user who removes a copy needs the space now, and shouldn't wait for a keeper that is asleep.
    is_removed = any(copy.left_out for copy in task.copies if copy.folder == folder)
    return max(1, task.spec.copies) if isinstance(task.spec.copies, int) and not is_removed else 1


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


def needs_download(task: Task, folders: Folders) -> bool:
    """Return whether a retry downloads the files again: they are gone, or their delivery waits for a lost node."""
    is_stuck = task.state is TaskState.DELIVERING or (task.is_group and is_awaited(task, folders))
    return all(is_stuck and folders[copy.folder].is_lost for copy in copies_with_files(task, folders))


def has_failed(copy: Copy) -> bool:
    """Return whether a retry has something to do for this copy: it has an error, or its keeper was given up."""
    return bool(copy.error) or (copy.left_out and copy.is_keeper)
