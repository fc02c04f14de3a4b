"""How fast a node may open connections that are not urgent. Links and Raft share this rule."""

SLOW_HANDSHAKE_S = 0.4
"""A handshake never counts as longer than this, so that a frozen member can't hold up the others for long."""


def turn_length(handshake_s: float, cluster_size: int) -> float:
    """Return the seconds from the beginning of a handshake until the next one may take its place.

    Each of N nodes then spends one Nth of its time on these handshakes. So a cluster of any size has about as many under way
    as one node may have, and it slows down by itself when its machines are busy.
    """
    return min(handshake_s, SLOW_HANDSHAKE_S) * cluster_size
