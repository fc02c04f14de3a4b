"""Find out whether the deadlines in the state are still right after a change of the clocks."""

from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import RewindDeadlines

MAX_SKEW_MS = 10_000
"""The clock difference between nodes that is tolerated. Reports take a moment, and no deadline needs to be more exact."""


def check_deadlines(state: ClusterState, now: int) -> RewindDeadlines | None:
    """Return a `RewindDeadlines` command if the state has a timestamp that lies in the future; otherwise None.

    That happens if the cluster's time went back, or if a node has a fast clock. Deadlines would then be due later than any
    delay allows. The tolerance is doubled, because two acceptable clocks may be off in opposite directions.
    """
    return RewindDeadlines(retry.longest_backoff(state.settings)) if state.latest_at > now + 2 * MAX_SKEW_MS else None
