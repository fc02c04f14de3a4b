"""Missing paths for the tests of the decisions that depend on them."""

from ariacluster_node.peers.network_paths import Endpoint, MissingPath


def missing_path(
    one: str, other: str, *, is_lasting: bool = False, is_raft_only: bool = False, away: str = ""
) -> MissingPath:
    """Return the missing path between the members with these ids. The one with the id `away` is not at home."""
    first, second = sorted(Endpoint(node, node, node, 8000, 8001, is_private=node == away) for node in (one, other))
    return MissingPath((first, second), is_raft_only=is_raft_only, is_lasting=is_lasting)
