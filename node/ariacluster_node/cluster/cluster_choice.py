"""Decide which cluster a node joins or whether it creates one.

Nodes announce themselves over mDNS, this module decides, and Raft records the result.
"""

import shlex
from collections.abc import Iterable
from typing import NamedTuple

from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import message
from ariacluster.protocol.routes import DEFAULT_PORT
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.path_advice import UNKNOWN_FIREWALL, firewall_advice
from ariacluster_node.state.cluster_state import ClusterState

MAX_TRIAL_USE = 10
"""The most points of `amount_of_use` with which a cluster counts as only tried out. Two Linux images stay within it."""

EXTRA_POINTS_PER_FOLDER = 2
BYTES_PER_POINT = 10**9


class Join(NamedTuple):
    """The decision to join a cluster, by asking these of its nodes in order."""

    nodes: tuple[NodeInfo, ...]


class CreateCluster(NamedTuple):
    """The decision to create a new cluster."""


class Wait(NamedTuple):
    """The decision to wait until the node with the name `for_node` has created the cluster."""

    for_node: str


def decide(own_id: str, cluster_name: str, nodes: Iterable[NodeInfo]) -> Join | CreateCluster | Wait:
    """Decide what a node without a cluster does after its discovery period."""
    named = sorted(
        (node for node in nodes if node.cluster_name == cluster_name and node.node_id != own_id),
        key=lambda node: node.node_id,
    )
    if clustered := tuple(node for node in named if node.cluster_id):
        first = min(clustered, key=_rank).cluster_id
        return Join(tuple(node for node in clustered if node.cluster_id == first))
    creators = [node for node in named if not node.invited]
    if creators and creators[0].node_id < own_id:
        return Wait(creators[0].node_name)
    return CreateCluster()


def amount_of_use(state: ClusterState) -> int:
    """Return the bit length of a cluster's points for downloads, folders and downloaded bytes; 0 if it was only tried out.

    Removed downloads and their bytes count, so that tidying the list rarely changes which of two clusters stays.
    """
    added = state.next_seq - 1
    downloaded = sum(sum(day.nodes.values()) for day in state.usage.values())
    points = added + EXTRA_POINTS_PER_FOLDER * len(state.groups) + downloaded // BYTES_PER_POINT
    return points.bit_length() if points > MAX_TRIAL_USE or state.scheduled else 0


def is_empty(state: ClusterState, longest_code_ms: int) -> bool:
    """Return whether a cluster has never had a download, and has no setting, program's token, invitation or removed node.

    A login doesn't count, or a look at a new NAS would end its pairing. So neither does a code that no node has used, which is
    an invitation that expires within `longest_code_ms`.
    """
    if state.next_seq > 1 or state.removed_members or state.settings != ClusterSettings():
        return False
    if state.lock and (state.lock.password_hash or state.lock.program_tokens):
        return False
    if any(member.limits != NodeLimits() for member in state.members.values()):
        return False
    latest_code = state.latest_at + longest_code_ms
    return not any(invitation.used or invitation.expires_at > latest_code for invitation in state.invitations.values())


def moves_into(own: NodeInfo, other: NodeInfo) -> bool:
    """Return whether the cluster of `own` moves when the two are joined, and not that of `other`.

    A cluster without a password moves into one with it, and a cluster into the one that was recovered from it. Otherwise
    `_rank` decides. Both sides reach the same result.
    """
    if own.locked != other.locked:
        return other.locked
    if other.recovered_from == own.cluster_id:
        return True
    if own.recovered_from == other.cluster_id:
        return False
    return _rank(other) < _rank(own)


def may_move_instead(own: NodeInfo, other: NodeInfo) -> bool:
    """Return whether the cluster of `own` may move against the order of `moves_into`, because `other` can't connect to it.

    A firewall never makes a cluster give up its password, or return to the cluster that it was recovered from.
    """
    return own.locked == other.locked and own.recovered_from != other.cluster_id


def best_informed(nodes: Iterable[NodeInfo]) -> NodeInfo:
    """Return the node whose description says most about their cluster. Second-hand reports lack the number of members."""
    return max(nodes, key=lambda node: node.members)


def waits_for_code(own: NodeInfo, other: NodeInfo) -> bool:
    """Return whether the side that moves is a lone node, which joins as soon as its code is entered on the other side."""
    moving, staying = (own, other) if moves_into(own, other) else (other, own)
    return moving.shows_code and not staying.standalone and staying.cluster_id not in moving.unreachable


def join_advice(own: NodeInfo, other: NodeInfo) -> str:
    """Return a message that says how two clusters become one: which command to run, and on which machine."""
    moving, staying = (own, other) if moves_into(own, other) else (other, own)
    if staying.standalone:
        return message("join.no_majority", node=staying.node_name)
    # Anybody can announce a cluster and its ports, so a locked cluster leaves advice about firewalls to `ariacluster join`.
    if own.locked or staying.cluster_id not in moving.unreachable:
        return _advise_move(moving, staying)
    if may_move_instead(staying, moving) and moving.cluster_id not in staying.unreachable:
        advice = _advise_move(staying, moving)
        return message("join.advice_instead", advice=advice, otherwise=describe_blocked(moving, staying))
    return describe_blocked(moving, staying)


def _advise_move(moving: NodeInfo, staying: NodeInfo) -> str:
    return message("join.advice", command=join_command(staying), node=moving.node_name)


def describe_blocked(source: NodeInfo, target: NodeInfo) -> str:
    """Return the message that `source` can't connect to `target`, with the commands that open the firewall there."""
    return message(
        "join.blocked",
        source=f"{source.node_name} ({source.address})",
        target=f"{target.node_name} ({target.address})",
        advice=firewall_advice(target.node_name, [target.port, target.raft_port or target.port + 1], target.firewall),
    )


def advise_opening(api_address: str) -> str:
    """Return the message with the commands that open the firewall for an unknown node at this `HOST:PORT`."""
    host, _, port = api_address.rpartition(":")
    return firewall_advice(host, [int(port), int(port) + 1], UNKNOWN_FIREWALL)


def join_command(node: NodeInfo) -> str:
    """Return the command with which another machine asks to join the cluster of this node."""
    return shlex.join(["ariacluster", "join", node.api_address.removesuffix(f":{DEFAULT_PORT}")])


def cluster_to_join(own: NodeInfo, nodes: Iterable[NodeInfo]) -> Join | None:
    """Return the cluster of the same name that a single-node cluster dissolves into, or None if it stays.

    The winner is the first by `_rank`. All nodes that see the same announcements reach the same result, so exactly one of two
    single-node clusters moves. `nodes` has only those that this node may join unasked.
    """
    others = _possible_hosts(own, nodes)
    first = min((*others, own), key=_rank).cluster_id
    return None if first == own.cluster_id else Join(_nodes_of(others, first))


def cluster_to_join_instead(own: NodeInfo, nodes: Iterable[NodeInfo]) -> Join | None:
    """Return the cluster that a single-node cluster dissolves into because that one can't connect to it, if there is one.

    A stranger gains nothing by claiming that: the node would also follow the announcement of a larger cluster. And it
    happens only once, because neither node is alone afterwards.
    """
    others = _possible_hosts(own, nodes)
    blocked = [node for node in others if own.cluster_id in node.unreachable and may_move_instead(own, node)]
    return Join(_nodes_of(others, min(blocked, key=_rank).cluster_id)) if blocked else None


def _possible_hosts(own: NodeInfo, nodes: Iterable[NodeInfo]) -> list[NodeInfo]:
    """Return the nodes of the other clusters into which `own` could move without a user."""
    if own.members > 1 or own.temporary:
        return []
    # Never join a temporary node: it could stop while it has the only vote, or in the middle of the move.
    lasting = [node for node in nodes if node.cluster_name == own.cluster_name and not node.temporary]
    return [node for node in lasting if node.cluster_id not in ("", own.cluster_id, *own.unreachable)]


def recovered_cluster(own: NodeInfo, nodes: Iterable[NodeInfo]) -> Join | None:
    """Return the nodes of the cluster that claims to have been recovered from the cluster of `own`, if there is one.

    Anybody can claim that, so the caller must get it confirmed by a member whose certificate it knows.
    """
    successors = [
        node for node in nodes if node.recovered_from == own.cluster_id and node.cluster_id not in ("", own.cluster_id)
    ]
    return Join(_nodes_of(successors, min(successors, key=_rank).cluster_id)) if successors else None


def other_clusters(own: NodeInfo, nodes: Iterable[NodeInfo]) -> list[tuple[NodeInfo, ...]]:
    """Return the nodes of each other cluster with the same name, in the order of `_rank`.

    Clusters that were recovered from ours, and the cluster that ours was recovered from, are left out: they merge without a
    user.
    """
    announced = list(nodes)
    related_clusters = {
        "",
        own.cluster_id,
        own.recovered_from,
        *(node.cluster_id for node in announced if own.cluster_id and node.recovered_from == own.cluster_id),
    }
    named = [
        node for node in announced if node.cluster_name == own.cluster_name and node.cluster_id not in related_clusters
    ]
    clusters = {node.cluster_id: _nodes_of(named, node.cluster_id) for node in sorted(named, key=_rank)}
    return list(clusters.values())


def _nodes_of(nodes: Iterable[NodeInfo], cluster_id: str) -> tuple[NodeInfo, ...]:
    return tuple(sorted((node for node in nodes if node.cluster_id == cluster_id), key=lambda node: node.node_id))


def _rank(node: NodeInfo) -> tuple[bool, bool, int, int, int, str]:
    """Return the sort key that decides which of two clusters stays when they merge: the one that sorts first.

    Clusters with a password come first, then those that are not `single_node`, and those with more use, more members, greater
    age, and a smaller id. Use comes before members, because the cluster that moves loses its history.
    """
    # A recovered cluster counts as the oldest, because it continues a cluster that was created earlier.
    created_at = 0 if node.recovered_from else node.created_at
    return not node.locked, node.single_node, -node.downloads_log2, -node.members, created_at, node.cluster_id
