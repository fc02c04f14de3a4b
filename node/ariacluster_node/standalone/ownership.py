"""Decide which tasks of the cluster a node runs and changes while it has no leader.

The rest of the cluster may be running the same tasks, so a node starts a download only if it has a reason of its own:

    reason                                                            function           it may
    the task runs here, has run here last, or is pinned here          `belongs_to`       run and change it
    the nodes that have the task are lost, and this one waits for it  `must_take_over`   run and change it
    no node has the waiting task, and this one is always on           `is_share_of`      run and change it
    this folder has files of the task, or is to get them              `concerns`         change it

`LocalTable.runs` and `LocalTable.is_own` combine these with what the user has started here.
"""

from collections.abc import Mapping
from typing import NamedTuple

from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import ASSIGNED, CopyJob, Task, TaskState, may_run
from ariacluster_node.state.file_locations import (
    HAS_FILES,
    Folders,
    is_wanted_in,
    keeping_folders,
    short_hash,
    target_folders,
)


class Reach(NamedTuple):
    """The other members that a node without a leader can reach, and those that it considers lost.

    A member that is in neither field has been unreachable for less than `node_timeout`.
    """

    connected: frozenset[str]
    """The ids of the members that this node has a connection to."""
    lost_since: Mapping[str, int]
    """For each member that has been unreachable for `node_timeout`: since when, in ms since the epoch."""


def belongs_to(task: Task, me: Member) -> bool:
    """Return whether the task runs on this node, has run here last, or is pinned to it."""
    return task.node == me.id or task.spec.node in me.references


def concerns(task: Task, me: Member, folders: Folders) -> bool:
    """Return whether this node's folder has files of the task, or is to get them."""
    return task.copy_in(me.folder) is not None or is_wanted_in(task, me.folder, folders)


def is_kept_elsewhere(task: Task, me: Member, folders: Folders) -> bool:
    """Return whether the task is a group that other nodes have, and that this node neither has nor waits for.

    Running such a group here would download all its files again.
    """
    return task.is_group and not concerns(task, me, folders) and bool(other_holders(task, me, folders))


def must_take_over(task: Task, me: Member, folders: Folders, reach: Reach, settings: ClusterSettings) -> bool:
    """Return whether this node should download a task that it waits for, because all nodes that have or run it are lost."""
    if task.state in (TaskState.PAUSED, TaskState.FAILED, TaskState.CANCELED) or task.assigned_to == me.id:
        return False
    if not (is_wanted_in(task, me.folder, folders) and may_run(me, task, settings)):
        return False
    holders = other_holders(task, me, folders)
    if not all(node in reach.lost_since for node in holders):
        return False
    return is_only_target(task, me.folder, folders) or _was_receiving_from_laptops(task, me, holders, folders, reach)


def _was_receiving_from_laptops(task: Task, me: Member, holders: set[str], folders: Folders, reach: Reach) -> bool:
    """Return whether this always-on node was receiving an unfinished task from machines that have gone to sleep."""
    members = {member.id: member for folder in folders.values() for member in folder.members}
    copy = task.copy_in(me.folder)
    # A copy or a move must come from the node that has the files, because the origin may have another version by now.
    if task.state is TaskState.COMPLETED or (copy and copy.job is CopyJob.USER):
        return False
    if not holders or not all(node in members and members[node].sleeps for node in holders):
        return False
    receivers = [server for server in working_servers(members, me, reach) if is_wanted_in(task, server.folder, folders)]
    return _is_chosen(task, me, receivers)


def is_only_target(task: Task, folder: str, folders: Folders) -> bool:
    """Return whether the folder waits for the task's files, and a user's request has named this folder alone."""
    if not is_wanted_in(task, folder, folders):
        return False
    named = target_folders(task, folders)
    if not task.is_group:
        return named == [folder]
    if keeping_folders(task, folders) == [folder] or _is_requested(task, folder):
        return True
    # A keeper that a later request has added is that request's target. Keepers chosen for `copies` don't count as targets.
    new_keepers = [copy.folder for copy in task.copies if copy.job is CopyJob.DELIVERY and not copy.arrived_at]
    is_one_of_several = folder in named and len(named) > 1
    return folder in new_keepers and not is_one_of_several


def _is_requested(group: Task, folder: str) -> bool:
    return any(copy.is_requested and copy.folder == folder for copy in group.copies)


def other_holders(task: Task, me: Member, folders: Folders) -> set[str]:
    """Return the other nodes that run the task, or have its partial or finished files."""
    nodes = {task.node if task.state in ASSIGNED else task.data_node}
    for copy in task.copies:
        if (copy.state in HAS_FILES or copy.arrived_at) and copy.folder in folders and copy.folder != me.folder:
            nodes.update(member.id for member in folders[copy.folder].members)
    return {node for node in nodes if node and node != me.id}


def working_servers(members: Mapping[str, Member], me: Member, reach: Reach) -> list[Member]:
    """Return the always-on nodes that share the pending downloads while there is no leader; empty if this node may sleep.

    The list is also empty while another always-on node is unreachable but not yet lost, because that node may lead the rest of
    the cluster.
    """
    servers = [member for member in members.values() if not member.sleeps and member.id not in reach.lost_since]
    if me.sleeps or any(server.id != me.id and server.id not in reach.connected for server in servers):
        return []
    return [server for server in servers if server.drain_until is None]


def is_share_of(task: Task, me: Member, servers: list[Member], folders: Folders, settings: ClusterSettings) -> bool:
    """Return whether this node is the one among `servers` that starts a pending task of which no other node has data."""
    if task.state is not TaskState.PENDING or task.data_node not in (None, me.id):
        return False
    able = [server for server in servers if may_run(server, task, settings)]
    if keepers := [server for server in able if is_wanted_in(task, server.folder, folders)]:
        able = keepers
    elif other_holders(task, me, folders):
        return False
    return _is_chosen(task, me, able)


def _is_chosen(task: Task, me: Member, servers: list[Member]) -> bool:
    """Return whether this node is the one among `servers` that runs the task.

    The nodes can't agree on anything without a leader, so each computes the same choice (rendezvous hashing).
    """
    return bool(servers) and max(servers, key=lambda server: short_hash((task.id, server.id))).id == me.id
