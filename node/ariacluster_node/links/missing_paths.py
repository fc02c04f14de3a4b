"""Find the members that run, but can't reach each other.

Neither of the two can know whether the other is just switched off. An *observer*, a node that is linked with both, can.
It tells its linked members, so all nodes name the same pairs, with or without a leader.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from ariacluster_node.links.messages import Presence
from ariacluster_node.peers.network_paths import LASTING_AFTER_S, MISSING_AFTER_S, MissingPath


class _Pair(NamedTuple):
    """The ids of two members that say that they don't reach each other."""

    node: str
    other: str
    is_raft_only: bool


class Observer:
    """Measures for how long two members have both said that they don't reach each other."""

    def __init__(self) -> None:
        self._since: dict[_Pair, float] = {}

    def observe(self, presences: Mapping[str, Presence], now: float) -> tuple[MissingPath, ...]:
        """Return the missing paths among this node and its linked members, whose `presences` are given by id.

        Call this about once a second. `now` is in monotonic seconds.
        """
        self._since = {pair: self._since.get(pair, now) for pair in sorted(_unconnected(presences))}
        return tuple(
            MissingPath(
                (presences[pair.node].endpoint, presences[pair.other].endpoint),
                pair.is_raft_only,
                is_lasting=now - since >= LASTING_AFTER_S,
            )
            for pair, since in self._since.items()
            if now - since >= MISSING_AFTER_S
        )


def combine(observers: Iterable[Presence]) -> tuple[MissingPath, ...]:
    """Return each path once that any of these nodes has observed, sorted. The observer that has seen it for longest counts."""
    by_pair: dict[tuple[str, str], MissingPath] = {}
    for observer in observers:
        for path in observer.observed:
            if path.is_lasting or path.nodes not in by_pair:
                by_pair[path.nodes] = path
    return tuple(sorted(by_pair.values()))


def not_seen_linked(paths: Iterable[MissingPath], presences: Mapping[str, Presence]) -> list[MissingPath]:
    """Return each of these paths once, unless one of its ends says that it has a link to the other."""

    def has_link(node: str, other: str) -> bool:
        return node in presences and other not in presences[node].without_link

    by_pair = {path.nodes: path for path in paths if not path.is_raft_only}
    return [path for (node, other), path in by_pair.items() if not (has_link(node, other) or has_link(other, node))]


def _unconnected(presences: Mapping[str, Presence]) -> Iterator[_Pair]:
    for node, presence in presences.items():
        for other in presence.without_link & presences.keys():
            if node < other and node in presences[other].without_link:
                yield _Pair(node, other, is_raft_only=False)
        for other in presence.without_raft & presences.keys():
            if node < other and node in presences[other].without_raft:
                yield _Pair(node, other, is_raft_only=True)
