"""Choose the relays for a download: idle nodes that fetch parts of it over their own internet connections (uplinks).

Nodes without the tag `uplink` take no part, because a tag on only one node often marks a metered connection.
"""

from collections.abc import Iterable

from ariacluster.domain.member import Member
from ariacluster.domain.settings import DEFAULT_UPLINK
from ariacluster.domain.task import Task, may_run
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.scheduler.placement import hold_for, unavailable_reason
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.origin_servers import OriginAccess, origins_of
from ariacluster_node.state.traffic_usage import uplink_of


def uses_relays(state: ClusterState) -> bool:
    """Return whether the setting `relay` is on, and the nodes' tags name at least two different uplinks."""
    uplinks = {uplink_of(member) for member in state.members.values()}
    return state.settings.relay and len(uplinks - {DEFAULT_UPLINK}) > 1


def idle_nodes(state: ClusterState, nodes: Iterable[NodeView]) -> list[Member]:
    """Return the nodes that could act as relays: they would take a task, and no node on their uplink has one.

    A relay must not slow down another download.
    """
    if not uses_relays(state):
        return []
    busy = {uplink_of(state.members[node]) for node in state.busy_nodes() if node in state.members}
    idle = (view for view in nodes if uplink_of(view.member) not in busy)
    return [view.member for view in idle if not unavailable_reason(view, state.settings)]


def may_relay(state: ClusterState, task: Task, node: Member, now: int) -> bool:
    """Return whether an idle node may relay for this task: the task can use relays, and the node could run it itself now."""
    origins, owner = origins_of(task.spec), state.members.get(task.assigned_to or "")
    return (
        owner is not None
        and DEFAULT_UPLINK not in (uplink_of(owner), uplink_of(node))
        and may_run(node, task, state.settings)
        # Between a laptop that is away and its home, the bytes would pass both uplinks, so a relay gains nothing.
        and not (owner.away or state.members.get(node.id, node).away)
        and state.access_of(node.id, origins, now) is OriginAccess.FREE
        and not any(hold_for(state, task, origin, now) for origin in origins)
        # The task must be allowed parallel ranges, which it isn't if they have made an earlier attempt fail.
        and not retry.connection_options(task)
        # A named list of links gets no relays, because it has no server against which a relay could check a link.
        and bool(task.spec.urls)
        # With this option, aria2 would give up a connection only because its relay is slow.
        and task.spec.options.get("lowest-speed-limit", "0") == "0"
    )


def choose_relays(state: ClusterState, task: Task, idle: Iterable[Member], now: int) -> list[str]:
    """Return the ids of the relays for the task: one node for each idle uplink, preferably a machine that is always on."""
    relays: dict[str, str] = {}
    for node in sorted(idle, key=lambda node: (node.sleeps, node.id)):
        if may_relay(state, task, node, now):
            relays.setdefault(uplink_of(node), node.id)
    return [*relays.values()]
