"""Tell people how the members reach each other, and which of them can't.

This is for display only. It includes a guess from mDNS, which anybody can forge, so no decision may depend on it.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice

import structlog
from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.messages import message, to_text
from ariacluster.protocol.cluster_resources import NamedId, RouteResource
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.peers.network_paths import MISSING_AFTER_S, Endpoint, MissingPath, Route
from ariacluster_node.peers.path_advice import describe_missing_path, describe_suspected_path, is_expected
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import until_next

log = structlog.get_logger()

LOG_INTERVAL_S = 5.0

ANNOUNCEMENT_LINGERS_S = 75.0
"""Seconds for which a dead node may still be announced: its records last 60 s, and expired ones are dropped every 10 s."""

MAX_LISTED_PATHS = 3
"""The status names at most this many pairs without a path, and only counts the rest."""

MAX_NAMED_NODES = 4
"""If more nodes than this take the usual route to a member, they are not named, so that the list of nodes stays small."""


class Reachability:
    """Describes routes and missing paths, and tells a member that runs behind a firewall from one that is off."""

    def __init__(self, replica: Replica, node_status: NodeStatuses, discovered: DiscoveredNodes) -> None:
        self._replica = replica
        self._node_status = node_status
        self._discovered = discovered
        replica.cut_off_reason = self.cut_off_reason

    async def log_problems(self) -> None:
        """Warn once of each missing path, in the log or the terminal. Runs until cancelled."""
        logged: list[str] = []
        while True:
            await asyncio.sleep(until_next(LOG_INTERVAL_S))
            problems = self.problems()
            for problem in problems:
                if problem not in logged:
                    log.warning("no path between nodes", reason=to_text(problem))
            logged = problems

    def problems(self) -> list[str]:
        """Return a message for each missing path that the user should open. Those to the leader come first."""
        status = self._replica.status
        leader = (status and status.leader) or self._node_status.leader_of_others
        suspected = self._suspected_paths()
        known = (*self._node_status.missing_paths, *suspected)
        # Even a laptop away from home needs the leader, or it gets neither tasks nor copies.
        paths = [path for path in known if leader in path.nodes or not is_expected(path)]
        paths.sort(key=lambda path: leader not in path.nodes)
        problems = [
            describe_suspected_path(path) if path in suspected else describe_missing_path(path)
            for path in paths[:MAX_LISTED_PATHS]
        ]
        if unlisted := len(paths) - len(problems):
            problems.append(message("path.more", n=unlisted))
        return problems

    def cut_off_reason(self) -> str:
        """Return a message if this node lacks a leader because it can't reach members that run; otherwise an empty string."""
        status = self._replica.status
        if status is None or status.leader:
            return ""
        # The names come from the paths, because a node that has never reached its leader has no state.
        names = {end.id: end.name for path in self._paths() if status.me in path.nodes for end in path.ends}
        names.pop(status.me, None)
        if leader := self._unreached_leader():
            member = self._replica.state.members.get(leader)
            name = member.name if member else names.get(leader)
            return message("cluster.unreached", nodes=[name]) if name else "cluster.unreached_leader"
        needed = sorted(name for node, name in names.items() if node in status.missing or not status.voters)
        return message("cluster.unreached", nodes=needed) if needed else ""

    def views(self) -> list[NodeView]:
        """Return all members as people should see them: one that is known to run is not called offline or asleep."""
        leader = self._unreached_leader()
        unreachable = {leader, *(node for path in self._suspected_paths() for node in path.nodes)}
        if status := self._replica.status:
            unreachable.update(filter(self._replica.consensus.is_connected, status.diverged))
        views = []
        for view in self._node_status.views():
            node = view.member.id
            if view.online:
                views.append(view)
            elif self._node_status.is_out_of_files and not view.member.vote_released:
                # This node may be unable to get reports, so silence proves nothing. Raft's older connections still work.
                is_connected = self._replica.consensus.is_connected(node)
                views.append(replace(view, online=is_connected, is_unreachable=not is_connected, report=None))
            elif node in unreachable:
                views.append(replace(view, is_unreachable=True))
            elif leader and self._node_status.unlinked_for(node) is None:
                # Reports come through the leader, so this node gets none. But its link shows that the member runs.
                views.append(replace(view, online=True, is_unreachable=False, report=None, silent_for=0.0))
            else:
                views.append(view)
        return views

    def routes(self, views: Sequence[NodeView]) -> dict[str, list[RouteResource]]:
        """Return how the other nodes reach each running member, by its id. `views` is the result of `views`."""
        reporters: list[NamedId] = []
        unusual: defaultdict[str, dict[NamedId, Route | None]] = defaultdict(dict)
        for view in views:
            if view.online and view.report:
                reporter = NamedId(view.member.id, view.member.name)
                reporters.append(reporter)
                for target, route in view.report.routes.items():
                    unusual[target][reporter] = route
        blocked: defaultdict[str, list[NamedId]] = defaultdict(list)
        for path in self._paths():
            if not path.is_raft_only:
                first, second = path.ends
                blocked[first.id].append(NamedId(second.id, second.name))
                blocked[second.id].append(NamedId(first.id, first.name))
        return {
            view.member.id: _routes_to(view.member, reporters, unusual[view.member.id], blocked[view.member.id])
            for view in views
            if view.online or view.is_unreachable
        }

    def _unreached_leader(self) -> str:
        """Return the id of the leader that other members follow while this node has none; otherwise an empty string."""
        leader = self._node_status.leader_of_others
        return "" if self._replica.has_leader or leader == self._replica.node_id else leader

    def _paths(self) -> list[MissingPath]:
        return [*self._node_status.missing_paths, *self._suspected_paths()]

    def _suspected_paths(self) -> list[MissingPath]:
        """Return the paths from this node that seem to be missing, although no third node confirms that.

        In a cluster of two there is no third node. But firewalls usually let mDNS in, so the other member is still heard.
        """
        members = self._replica.state.members
        if (me := members.get(self._replica.node_id)) is None:
            return []
        confirmed = {path.nodes for path in self._node_status.missing_paths}
        paths = (_path_between(me, other) for other in members.values() if self._is_only_heard(other.id))
        return sorted(path for path in paths if path.nodes not in confirmed)

    def _is_only_heard(self, node: str) -> bool:
        """Return whether a member announces itself but has no link, and has neither just died nor just started."""
        if (self._node_status.unlinked_for(node) or 0.0) < ANNOUNCEMENT_LINGERS_S or self._replica.exclusion:
            return False
        return self._discovered.announced_for(node) >= MISSING_AFTER_S


def _path_between(*members: Member) -> MissingPath:
    first, second = sorted(
        Endpoint(end.id, end.name, end.address, end.port, end.raft_port, firewall=end.firewall) for end in members
    )
    return MissingPath((first, second))


def _routes_to(
    member: Member, reporters: list[NamedId], unusual: dict[NamedId, Route | None], blocked: list[NamedId]
) -> list[RouteResource]:
    """Group the other nodes by the way in which they reach `member`. The usual route comes last.

    Args:
        member: The member that is reached.
        reporters: The nodes whose routes are known.
        unusual: The routes of those that don't take the usual one; None if they have no link at the moment.
        blocked: The nodes that have no path to the member.
    """
    resources = [RouteResource(nodes=_by_name(blocked), network="none")] if blocked else []
    by_route: defaultdict[Route, list[NamedId]] = defaultdict(list)
    for node in _by_name(unusual):
        if route := unusual[node]:
            by_route[route].append(node)
    for route, nodes in by_route.items():
        network = "vpn" if route.is_tunnel else "lan"
        resources.append(RouteResource(nodes=nodes, network=network, address=route.host, call_back=route.is_call_back))
    others = (node for node in reporters if node.id != member.id and node not in unusual)
    if usual := list(islice(others, MAX_NAMED_NODES + 1)):
        named = _by_name(usual) if len(usual) <= MAX_NAMED_NODES else []
        resources.append(RouteResource(nodes=named, network="lan", address=member.address))
    return resources


def _by_name(nodes: Iterable[NamedId]) -> list[NamedId]:
    return sorted(nodes, key=lambda node: (node.name, node.id))
