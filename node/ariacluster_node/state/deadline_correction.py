"""Correct deadlines after the cluster's time went back, or a node with a fast clock has set some.

They would be due later than any delay allows. The state remembers the latest time at which it was changed, so the leader
notices this without looking at each of them.
"""

import msgspec

from ariacluster.domain.task import TaskState
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Outcome, RewindDeadlines

MAX_SKEW_MS = 10_000
"""Clocks that differ by less than this are right: reports take a moment, and no deadline needs to be more exact."""


def check(state: ClusterState, now: int) -> RewindDeadlines | None:
    """Return the command if the state was changed in the future. Two right clocks may be off in opposite directions."""
    return RewindDeadlines(retry.longest_backoff(state.settings)) if state.latest_at > now + 2 * MAX_SKEW_MS else None


def rewind(state: ClusterState, command: RewindDeadlines, at: int) -> Outcome:
    """Make retries and pauses due now. Longer ones, which a server has asked for, and drains keep the time that was left."""
    back = max(0, state.latest_at - at)

    def rewound(deadline: int, set_at: int = state.latest_at) -> int:
        left = deadline - set_at
        return min(deadline, at + left if left > command.longest_delay_ms else at)

    for task in [state.tasks[task_id] for task_id in state.by_state[TaskState.PENDING].values()]:
        if task.updated_at > at and task.not_before > max(at, task.spec.not_before):
            due = max(rewound(task.not_before, task.updated_at), task.spec.not_before)
            state.put(msgspec.structs.replace(task, not_before=due, updated_at=at))
    state.holds = {
        origin: msgspec.structs.replace(hold, until=rewound(hold.until)) for origin, hold in state.holds.items()
    }
    state.outages = {
        origin: {node: msgspec.structs.replace(one, until=rewound(one.until)) for node, one in outages.items()}
        for origin, outages in state.outages.items()
    }
    for member in state.members.values():
        if member.drain_until is not None and member.drain_until > at:
            member = msgspec.structs.replace(member, drain_until=max(at, member.drain_until - back))
        state.put_member(msgspec.structs.replace(member, lost_since=min(member.lost_since, at)))
    state.latest_at = at
    return None
