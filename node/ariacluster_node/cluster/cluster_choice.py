"""Decide which cluster a node joins or whether it creates one.

Nodes announce themselves over mDNS, this module decides, and Raft records the result.
"""

import shlex
from collections.abc import Iterable
from typing import NamedTuple

from ariacluster.credential_detection import secret_fields
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import FINAL
from ariacluster.messages import message
from ariacluster.protocol.routes import DEFAULT_PORT
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.state.cluster_state import ClusterState

MAX_TRIAL_DOWNLOADS = 10
"""A node with more downloads has been put to use, and not only tried out."""


class Join(NamedTuple):
    """Request to join, trying these nodes in order."""

    nodes: tuple[NodeInfo, ...]


class CreateCluster(NamedTuple):
    """Create a new cluster."""


class Wait(NamedTuple):
    """Wait until the node `for_node` has created the cluster."""

    for_node: str


def decide(own_id: str, cluster_name: str, nodes: Iterable[NodeInfo]) -> Join | CreateCluster | Wait:
    """Decide what a node without a cluster does after its discovery period."""
    named = sorted(
        (n for n in nodes if n.cluster_name == cluster_name and n.node_id != own_id), key=lambda n: n.node_id
    )
    if clustered := tuple(n for n in named if n.cluster_id):
        first = min(clustered, key=_rank).cluster_id
        return Join(tuple(n for n in clustered if n.cluster_id == first))
    creators = [n for n in named if not n.invited]
    if creators and creators[0].node_id < own_id:
        return Wait(creators[0].node_name)
    return CreateCluster()


def joins_by_itself(state: ClusterState, is_locked: bool) -> bool:
    """Return whether a node that is alone in this cluster may move without its owner.

    Anybody can announce a cluster, so the node must have nothing that a stranger could use or spoil.
    """
    if is_locked:  # it moves only to a cluster with its join secret
        return not state.tasks
    if len(state.tasks) > MAX_TRIAL_DOWNLOADS or state.settings != ClusterSettings():
        return False
    if any(member.limits != NodeLimits() for member in state.members.values()):
        return False
    return all(task.state in FINAL and not secret_fields(task.spec) for task in state.tasks.values())


def moves_into(own: NodeInfo, other: NodeInfo) -> bool:
    """Return whether the cluster of `own` moves when the two are joined, and not that of `other`.

    An open cluster moves into a locked one, and a cluster into the one that was recovered from it. Otherwise the smaller one
    moves. Both sides reach the same result.
    """
    if own.locked != other.locked:
        return other.locked
    if other.recovered_from == own.cluster_id:
        return True
    if own.recovered_from == other.cluster_id:
        return False
    return _rank(other) < _rank(own)


def unite_by_themselves(own: NodeInfo, other: NodeInfo) -> bool:
    """Return whether one of the two clusters is going to join the other without a user."""
    return (own.single_node or other.single_node) and not (own.locked or other.locked)


def best_informed(nodes: Iterable[NodeInfo]) -> NodeInfo:
    """Return the node that describes its cluster best. Reports that others pass on about it lack the cluster's size."""
    return max(nodes, key=lambda node: node.members)


def join_advice(own: NodeInfo, other: NodeInfo) -> str:
    """Return a message that says how two clusters become one: which command to run, and on which machine."""
    moving, staying = (own, other) if moves_into(own, other) else (other, own)
    if staying.standalone:
        return message("join.no_majority", node=staying.node_name)
    if staying.locked:
        return message("join.advice_invite", staying=staying.node_name, moving=moving.node_name)
    return message("join.advice", command=join_command(staying), node=moving.node_name)


def join_command(node: NodeInfo) -> str:
    """Return the command with which another machine joins the open cluster of this node."""
    return shlex.join(["ariacluster", "join", node.api_address.removesuffix(f":{DEFAULT_PORT}")])


def cluster_to_join(own: NodeInfo, nodes: Iterable[NodeInfo]) -> Join | None:
    """Return the cluster of the same name that a single-node cluster dissolves into, or None if it stays.

    The winner is the first by `_rank`. All nodes that see the same announcements reach the same result, so exactly one
    of two single-node clusters moves. A cluster that is not `single_node` stays until its owner moves it.
    """
    if not own.single_node or own.temporary:
        return None
    # A temporary node would stop with the only vote, or in the middle of the move.
    lasting = [n for n in nodes if n.cluster_name == own.cluster_name and not n.temporary]
    others = [n for n in lasting if n.cluster_id not in ("", own.cluster_id)]
    first = min((*others, own), key=_rank).cluster_id
    return None if first == own.cluster_id else Join(_nodes_of(others, first))


def recovered_cluster(own: NodeInfo, nodes: Iterable[NodeInfo]) -> Join | None:
    """Return the cluster that claims to have been recovered from this one, if any. Believe only a pinned member."""
    successors = [n for n in nodes if n.recovered_from == own.cluster_id and n.cluster_id not in ("", own.cluster_id)]
    return Join(_nodes_of(successors, min(successors, key=_rank).cluster_id)) if successors else None


def other_clusters(own: NodeInfo, nodes: Iterable[NodeInfo]) -> list[tuple[NodeInfo, ...]]:
    """Return the nodes of each other cluster with the same name, the first by `_rank` first.

    Clusters recovered from this one, and the one that this was recovered from, are left out: they merge without a user.
    """
    announced = list(nodes)
    related_clusters = {
        "",
        own.cluster_id,
        own.recovered_from,
        *(n.cluster_id for n in announced if n.recovered_from == own.cluster_id),
    }
    named = [n for n in announced if n.cluster_name == own.cluster_name and n.cluster_id not in related_clusters]
    clusters = {n.cluster_id: _nodes_of(named, n.cluster_id) for n in sorted(named, key=_rank)}
    return list(clusters.values())


def _nodes_of(nodes: Iterable[NodeInfo], cluster_id: str) -> tuple[NodeInfo, ...]:
    return tuple(sorted((n for n in nodes if n.cluster_id == cluster_id), key=lambda n: n.node_id))


def _rank(node: NodeInfo) -> tuple[bool, int, int, int, str]:
    """Sort clusters: first those that must stay, then by more members, more downloads, greater age, and smaller id."""
    downloads = 0 if node.single_node else node.downloads_log2  # a few trials don't make a cluster the larger one
    created_at = 0 if node.recovered_from else node.created_at  # a recovered cluster continues an older one
    return node.single_node, -node.members, -downloads, created_at, node.cluster_id
