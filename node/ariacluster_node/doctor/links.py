"""Show the links of the running node. The doctor doesn't probe its members, because one behind a firewall works, too."""

from collections.abc import Sequence

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.host import firewall
from ariacluster.messages import to_text
from ariacluster.protocol.cluster_resources import RouteResource
from ariacluster_node.doctor.finding import Finding, join_names, ok
from ariacluster_node.doctor.other_nodes import CHECK, CLOCKS, MemberFields, StatusFields
from ariacluster_node.peers.path_advice import firewall_advice


def route_from(own_id: str, member: MemberFields) -> RouteResource | None:
    """Return the way by which this machine's node reaches another member; None if it has none."""
    if member.id == own_id:
        return None
    for route in member.reached_by:
        if not route.nodes or any(node.id == own_id for node in route.nodes):
            return None if route.network == "none" else route
    return None


def evaluate_links(own_id: str, members: Sequence[MemberFields]) -> list[Finding]:
    """Say how the members are reached. Missing paths and offline nodes are left to the problems that the node reports."""
    findings, reached = [], []
    for member in members:
        route = route_from(own_id, member)
        if member.id == own_id:
            findings += _evaluate_own_ports(member)
        elif route and (route.call_back or route.network == "vpn"):
            findings.append(ok(CHECK, f"Reached {member.name} {to_text(route.description)}."))
        elif route:
            reached.append(member.name)
        elif member.offline_reason in ("asleep", "stopped"):
            findings.append(ok(CHECK, f"{member.name} is {member.offline_reason}."))
        elif member.away:
            findings.append(ok(CHECK, f"{member.name} is away from home, and has no path to this machine."))
    if reached:
        findings.insert(0, ok(CHECK, f"Reached: {join_names(reached)}."))
    return findings


def _evaluate_own_ports(me: MemberFields) -> list[Finding]:
    """Note that browsers can't connect to this machine if no other node can."""
    routes = [route for route in me.reached_by if route.network != "none"]
    if me.away or not routes or not all(route.call_back for route in routes):
        return []
    advice = firewall_advice(me.name, [port for port in (me.port, me.ui_port) if port], firewall.KIND)
    text = (
        "The other nodes can't connect to this machine, so it calls them back. That is enough for them, but browsers and "
        f"programs on other machines need an open port. If you use those: {to_text(advice)}"
    )
    return [ok(CHECK, text)]


def evaluate_member_clocks(status: StatusFields) -> list[Finding]:
    """Confirm that the clocks agree. The node compares them through its leader, and reports a wrong one as a problem."""
    if status.cluster.leader is None or Cause.WRONG_CLOCK in map(cause_of, status.problem_codes):
        return []
    return [ok(CLOCKS, "The clocks of the cluster agree.")]
