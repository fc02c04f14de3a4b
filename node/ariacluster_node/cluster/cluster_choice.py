"""Decide which cluster a node joins or whether it creates one.

Nodes announce themselves over mDNS, this module decides, and Raft records the result.
"""

from collections.abc import Iterable
from typing import NamedTuple

from ariacluster_node.system.node_info import NodeInfo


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


def cluster_to_join(own: NodeInfo, nodes: Iterable[NodeInfo]) -> Join | None:
    """Return the cluster of the same name that a single-node cluster dissolves into, or None if it stays.

    The winner is the first by `_rank`. All nodes that see the same announcements reach the same result, so exactly one
    of two single-node clusters moves. A cluster with tasks is not `single_node`: it stays until a user merges it.
    """
    others = [n for n in nodes if n.cluster_name == own.cluster_name and n.cluster_id not in ("", own.cluster_id)]
    first = min((*others, own), key=_rank).cluster_id if own.single_node else own.cluster_id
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


def _rank(node: NodeInfo) -> tuple[bool, int, int, str]:
    """Sort clusters: those that must stay first, then the largest, the oldest, and the smallest id."""
    return node.single_node, -node.members, node.created_at, node.cluster_id
