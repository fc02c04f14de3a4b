"""Describe the nodes and the cluster for `/status`, `/nodes` and `/cluster`. `problems.py` finds the problems in the status."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

import msgspec

from ariacluster.domain.errors import NotReady
from ariacluster.domain.speed_limit import current_limit, is_slow
from ariacluster.domain.task import ASSIGNED, Copy, CopyState, Task, TaskState, Trouble, name_of
from ariacluster.messages import message, shorten, split, to_text
from ariacluster.protocol.cluster_resources import (
    ClusterResource,
    NamedId,
    NodeResource,
    OnlyCopiesResource,
    OtherClusterResource,
    RecoveryResource,
    RouteResource,
    StatusResource,
)
from ariacluster.time_zones import to_datetime, week_minute
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.home_networks import HomeNetworks
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.merge_and_recovery import ClusterMerge
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.status.capacity import count_slots, disk_ids
from ariacluster_node.cluster.status.flows import Traffic
from ariacluster_node.cluster.status.problems import ClusterProblems
from ariacluster_node.cluster.status.reachability import Reachability
from ariacluster_node.cluster.voter_selection import (
    REPLACE_S,
    STABLE_S,
    PeerStatus,
    is_needed_for_majority,
    keeps_vote_over_restart,
    with_paths,
)
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.state.api_resources import node_resource
from ariacluster_node.state.file_locations import HAS_FILES, folders_of, occupied_folders, size_of
from ariacluster_node.state.history import MAX_NAME_CHARS
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult

UNFINISHED = (TaskState.PENDING, *sorted(ASSIGNED), TaskState.DELIVERING)
"""States of tasks that continue by themselves. A draining node waits for these, but not for paused or failed tasks."""


MAX_NAMED_COPIES = 3
"""Number of downloads that a warning names when a node has their only copy. The list of files shows all."""


class DrainProgress:
    """Tracks the partial downloads and deliveries that other nodes must still fetch before a draining node can stop.

    The first call reads the whole state. After that, the index follows the changes of the state.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._left: defaultdict[str, dict[str, None]] | None = None
        """The ids of such tasks, by the node that has their files. The inner dicts are ordered sets. None until first used."""
        replica.watch(self._on_applied)

    def left_on(self, node: str) -> Collection[str]:
        """Return the ids of the unfinished tasks that have their files on `node` but aren't assigned to it."""
        if self._left is None:
            state, self._left = self._replica.state, defaultdict(dict)
            for task_id in (task_id for task_state in UNFINISHED for task_id in state.by_state[task_state].values()):
                if where := _left_on(state.tasks[task_id]):
                    self._left[where][task_id] = None
        return self._left[node].keys()

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None:
            self._left = None
        elif self._left is not None:
            for before, after in applied.changes:
                if before is not None and (where := _left_on(before)):
                    self._left[where].pop(before.id, None)
                if after is not None and (where := _left_on(after)):
                    self._left[where][after.id] = None


def _left_on(task: Task) -> str | None:
    """Return the id of the node that has files of this task which another node must still fetch, if any."""
    if task.state is TaskState.DELIVERING:
        return task.node
    return task.data_node if task.state in UNFINISHED and task.data_node != task.assigned_to else None


class _Holders(NamedTuple):
    """The ids of the download folders that have files of a task."""

    occupied: tuple[str, ...]
    """The folders that have any file of the task."""
    safe: tuple[str, ...]
    """The folders that have all files of the task, and will keep them."""


class OnlyCopies:
    """Finds the downloads whose files would be unavailable if a node stopped.

    The first call reads the whole state. After that, the index follows the changes of the state. Tasks are grouped by all
    their folders, because a folder stops counting when its last node is removed.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._tasks: defaultdict[_Holders, dict[str, None]] | None = None
        """The ids of tasks, by the folders that have their files. The inner dicts are ordered sets. None until first used."""
        self._bytes: defaultdict[_Holders, int] = defaultdict(int)
        replica.watch(self._on_applied)

    def on(self, node: str, online: Collection[str]) -> OnlyCopiesResource | None:
        """Describe the downloads that have files on `node`, and no complete copy on another `online` node.

        Copies on draining nodes don't count. Returns None if there is no such download.
        """
        state = self._replica.state
        if self._tasks is None:
            self._tasks, self._bytes = defaultdict(dict), defaultdict(int)
            for task in state.tasks.values():
                self._count(None, task)
        own = state.members[node].folder
        staying = folders_of({key: member for key, member in state.members.items() if key != node and key in online})
        others = {key for key, folder in staying.items() if folder.takes_files}
        groups = {
            holders: task_ids
            for holders, task_ids in self._tasks.items()
            if own in holders.occupied and others.isdisjoint(holders.safe)
        }
        first = islice((task_id for ids in groups.values() for task_id in ids), MAX_NAMED_COPIES)
        if not (names := [shorten(name_of(state.tasks[task_id]), MAX_NAME_CHARS) for task_id in first]):
            return None
        total_bytes = sum(self._bytes[folders] for folders in groups)
        return OnlyCopiesResource(count=sum(map(len, groups.values())), total_bytes=total_bytes, names=names)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None:
            self._tasks = None
        elif self._tasks is not None:
            for before, after in applied.changes:
                self._count(before, after)

    def _count(self, before: Task | None, after: Task | None) -> None:
        """Update the index for a task that has changed. `before` is None for a new task, and `after` for a removed one."""
        assert self._tasks is not None
        if before and (folders := _holders_of(before)).occupied:
            self._tasks[folders].pop(before.id, None)
            self._bytes[folders] -= size_of(before)
        if after and (folders := _holders_of(after)).occupied:
            self._tasks[folders][after.id] = None
            self._bytes[folders] += size_of(after)


def _holders_of(task: Task) -> _Holders:
    # A task that has never run may already list copies, but has no files yet.
    if not task.attempt:
        return _Holders((), ())
    safe = (copy.folder for copy in task.copies if copy.state is CopyState.STORED and copy.is_keeper)
    return _Holders(tuple(occupied_folders(task)), tuple(safe))


class StoredBytes:
    """Adds up the space that the downloads in the list take in each download folder.

    The first call reads the whole state. After that, the totals follow the changes of the state.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._totals: Counter[str] | None = None
        """The bytes of copies by folder id. None until first used."""
        self._partial: Counter[str] = Counter()
        """The bytes of unfinished files by node id."""
        replica.watch(self._on_applied)

    def on(self, view: NodeView) -> int:
        """Return the total of a node's download folder, including what has arrived since the state last changed."""
        state, member = self._replica.state, view.member
        if self._totals is None:
            self._totals, self._partial = Counter(), Counter()
            for task in state.tasks.values():
                self._count(task, 1)
        total = self._totals[member.folder] + self._partial[member.id]
        arriving = view.report.tasks | view.report.copies if view.report else {}
        for task_id, progress in arriving.items():
            if task_id in state.tasks:
                task = state.tasks[task_id]
                counted = sum(_bytes_of(task, copy) for copy in task.copies if copy.folder == member.folder)
                counted += _partial_bytes(task) if task.data_node == member.id else 0
                total += max(0, progress.completed - counted)
        return total

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None:
            self._totals = None
        elif self._totals is not None:
            for before, after in applied.changes:
                self._count(before, -1)
                self._count(after, 1)

    def _count(self, task: Task | None, sign: int) -> None:
        assert self._totals is not None
        if task is not None:
            for copy in task.copies:
                self._totals[copy.folder] += sign * _bytes_of(task, copy)
            if task.data_node:
                self._partial[task.data_node] += sign * _partial_bytes(task)


def _bytes_of(task: Task, copy: Copy) -> int:
    """Return the size of a copy on its disk. The state knows that only for a complete copy, so the others are estimates."""
    if copy.state in HAS_FILES:
        return size_of(task)
    if copy.state is CopyState.PARTIAL and not copy.arrived_at:
        # During a group's first download, the other folders fetch the files as they appear.
        return task.checkpoint.completed if task.checkpoint and not task.result else 0
    return size_of(task) if copy.folder in occupied_folders(task) else 0


def _partial_bytes(task: Task) -> int:
    """Return the bytes of an unfinished file on its `data_node`, as of its checkpoint. A group's are in its copies."""
    return task.checkpoint.completed if task.checkpoint and not task.is_group and not task.result else 0


@dataclass(eq=False)
class ClusterStatus:
    """Builds the API's descriptions of the cluster and its nodes, from the state and the nodes' latest status reports."""

    replica: Replica
    node_status: NodeStatuses
    node_actions: NodeActions
    local_node: LocalNode
    cluster_merge: ClusterMerge
    home_networks: HomeNetworks
    reachability: Reachability
    problems: ClusterProblems
    clock: ClusterClock
    count_troubles: Callable[[], dict[Trouble, int]]

    def __post_init__(self) -> None:
        self._drain_progress = DrainProgress(self.replica)
        self._only_copies = OnlyCopies(self.replica)
        self._stored_bytes = StoredBytes(self.replica)

    def nodes(self) -> list[NodeResource]:
        """Return all members, sorted by name. A removed node lists only itself, because it no longer hears of the others."""
        return self._nodes(self.traffic())

    def traffic(self) -> Traffic:
        """Return the flows of the cluster, and the speeds of its nodes."""
        return Traffic(self.replica.state, self.node_status.views())

    def _nodes(self, traffic: Traffic) -> list[NodeResource]:
        replica = self.replica
        views = sorted(self.reachability.views(), key=lambda view: (view.member.name, view.member.id))
        routes, disks = self.reachability.routes(views), disk_ids(views)
        return [
            self._node(view, routes, disks, traffic)
            for view in views
            if not replica.was_removed or view.member.id == replica.node_id
        ]

    def node(self, name_or_id: str, *, before_stop: bool = False) -> NodeResource:
        """Return a member by its id or unique name.

        With `before_stop`, the result also says what stopping the node would cost: the majority, or the only copy of files.
        """
        node, views = self.node_actions.find(name_or_id).id, self.reachability.views()
        view = next(view for view in views if view.member.id == node)
        return self._node(
            view, self.reachability.routes(views), disk_ids(views), self.traffic(), before_stop=before_stop
        )

    def status(self) -> StatusResource:
        """Return a summary of the cluster and its problems."""
        state = self.replica.state
        traffic = self.traffic()
        nodes = self._nodes(traffic)
        online = [node for node in nodes if node.status != "offline"]
        troubles = self.count_troubles()
        other_clusters = self._other_clusters()
        cluster = self._describe_cluster(other_clusters)
        problems = self.problems.find(cluster, other_clusters, online, troubles)
        slots = count_slots(nodes, state.settings.max_downloads)
        now = self.clock.now()
        minute = week_minute(now, state.settings.time_zone)
        return StatusResource(
            node=NamedId(self.local_node.member.id, self.local_node.member.name),
            cluster=cluster,
            active_workers=len(online),
            total_tasks=len(state.tasks),
            tasks_by_status={task_state.value: len(state.by_state[task_state]) for task_state in TaskState},
            system_load=round(100 * slots.used / slots.total, 1) if slots.total else 0.0,
            total_slots=slots.total,
            used_slots=slots.used,
            download_speed=traffic.download.total(),
            upload_speed=traffic.upload.total(),
            lan_speed=traffic.lan_sent.total(),
            flows=traffic.flows,
            version=self.local_node.member.version,
            problems=[to_text(problem) for problem in problems],
            problem_codes=[code for code, _ in map(split, problems)],
            problem_values=[values for _, values in map(split, problems)],
            revision=self.replica.local_revision + (status.applied if (status := self.replica.status) else 0),
            speed_limit=current_limit(state.settings, now, minute),
            slow_mode=is_slow(state.settings, now, minute),
            needs_attention=sum(troubles.values()),
            attention_by_kind={trouble.value: count for trouble, count in troubles.items()},
        )

    def cluster(self) -> ClusterResource:
        """Return the members, the leader and other clusters on the LAN."""
        return self._describe_cluster(self._other_clusters())

    def _describe_cluster(self, other_clusters: list[tuple[NodeInfo, ...]]) -> ClusterResource:
        consensus, leader, membership = self.replica.status, self.local_node.leader(), self.local_node.membership
        return ClusterResource(
            id=membership.cluster_id if membership else "",
            name=self.local_node.cluster_name,
            mode="locked" if self.local_node.has_password else "private",
            access_version=self.local_node.access.version,
            leader=NamedId(leader.id, leader.name) if leader else None,
            term=consensus.term if consensus else 0,
            voters=len(consensus.voters) if consensus else 0,
            members=1 if self.replica.was_removed else len(self.replica.state.members),
            has_quorum=consensus.has_quorum if consensus else False,
            missing=[] if self.replica.was_removed else self._missing(),
            removed=[NamedId(node.id, node.name) for node in self.replica.state.removed_members.values()],
            standalone=self.replica.standalone,
            unsynced_tasks=len(self.replica.unsynced),
            private=self.home_networks.private,
            others=[
                OtherClusterResource(
                    id=nodes[0].cluster_id,
                    members=max(max(info.members for info in nodes), len(nodes)),
                    nodes=sorted(info.node_name for info in nodes),
                )
                for nodes in other_clusters
            ],
        )

    def recovery(self) -> RecoveryResource:
        """Describe what `cluster recover` on this node would do. Raises `NotReady` while this node isn't in a cluster."""
        membership = self.local_node.membership
        if membership is None:
            raise NotReady("cluster.not_joined")
        status, me = self.replica.status, self.local_node.member.name
        diverged = status.diverged if status else ()  # These nodes run, and will add their changes.
        missing = [node for node in self._missing() if node.id not in diverged]
        consequences = ["home.no_recovery_needed"] if self.home_networks.private else []
        if self.reachability.cut_off_reason() and not self.home_networks.private:
            consequences.append(message("recover.only_cut_off", node=me))
        consequences.append(message("recover.keeps", node=me, n=len(self.replica.state.tasks)))
        if missing:
            consequences.append(message("recover.loses", node=me, nodes=[node.name for node in missing]))
        consequences.append("recover.others")
        consequences.append(message("recover.lock", node=me))
        return RecoveryResource(
            confirm=membership.cluster_id,
            missing=missing,
            consequences=[to_text(consequence) for consequence in consequences],
            consequence_codes=[code for code, _ in map(split, consequences)],
            consequence_values=[values for _, values in map(split, consequences)],
            tokens=[token.name for token in self.local_node.lock.tokens],
        )

    def _missing(self) -> list[NamedId]:
        """Return the voters that this node can't reach."""
        status, membership = self.replica.status, self.local_node.membership
        missing = status.missing if status else ()
        if status and membership and self.replica.standalone and not status.voters:
            # This node has never received the log, so it knows no voters. All other members count as missing.
            missing = tuple(node for node in membership.peers if node != status.me)
        return [NamedId(node, self.replica.state.name_of(node)) for node in missing]

    def _other_clusters(self) -> list[tuple[NodeInfo, ...]]:
        """Return the nodes of each other cluster of the same name that is worth telling the user about."""
        return [nodes for nodes in self.cluster_merge.other_clusters() if not all(map(self._is_irrelevant, nodes))]

    def _is_irrelevant(self, announced: NodeInfo) -> bool:
        """Return whether a node's announcement of another cluster can be ignored, because it is outdated or soon will be."""
        state = self.replica.state
        if announced.temporary:
            return True  # A temporary node stops soon, and its cluster ends with it.
        if announced.node_id in state.members:
            # A member that is online has joined us since it sent the announcement.
            return self.node_status.view(announced.node_id).online
        # An announcement outlives its node. Ignore it if the announced cluster has merged into ours, and the node was removed.
        return announced.node_id in state.removed_members and announced.cluster_id in state.merged_clusters

    def _node(
        self,
        view: NodeView,
        routes: dict[str, list[RouteResource]],
        disks: dict[str, str],
        traffic: Traffic,
        *,
        before_stop: bool = False,
    ) -> NodeResource:
        state, node = self.replica.state, view.member.id
        waits_for = []
        if draining := view.member.drain_until is not None:
            waits_for = [*self._drain_progress.left_on(node), *(task.id for task in state.assigned_to(node))]
        resource = node_resource(
            view,
            settings=state.settings,
            role=self.local_node.role(view.member),
            used=state.load_of(node),
            waits_for=waits_for,
            now=to_datetime(self.clock.now()),
        )
        resource = msgspec.structs.replace(
            resource,
            reached_by=routes.get(node, []),
            disk_id=disks[node],
            stored_bytes=self._stored_bytes.on(view),
            download_speed=traffic.download[node],
            lan_receive_speed=traffic.lan_received[node],
            lan_send_speed=traffic.lan_sent[node],
        )
        if not before_stop and (not draining or resource.stays_drained):
            return resource
        is_needed = view.online and self._is_needed_for_majority(node)
        online = {other.member.id for other in self.node_status.views() if other.online}
        only_copies = self._only_copies.on(node, online)
        return msgspec.structs.replace(resource, needed_for_majority=is_needed, only_copies=only_copies)

    def _is_needed_for_majority(self, node: str) -> bool:
        """Return whether the other members would be left without a leader after a normal stop of `node`."""
        voters, members = self.replica.status.voters if self.replica.status else (), self.replica.state.members
        if node not in voters or len(members) < 2:
            return False
        peers = [
            PeerStatus(
                node=view.member.id,
                voter=view.member.id in voters,
                member=True,
                connected=view.online,
                silent_for=0.0 if view.online else REPLACE_S,
                steady_for=STABLE_S,
                vote_released=view.member.vote_released,
                machine=view.member.machine,
                away=view.member.away,
            )
            for view in self.node_status.views()
        ]
        peers = with_paths(peers, self.node_status.missing_paths)
        return keeps_vote_over_restart(node, members.values(), voters) or is_needed_for_majority(node, peers)
