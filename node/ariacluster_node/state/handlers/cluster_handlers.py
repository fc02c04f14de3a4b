"""Apply the commands that record events, statistics and notifications, or correct deadlines after a clock change."""

from collections.abc import Callable
from typing import Any

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import TaskState
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    MarkNotified,
    Outcome,
    RecordIncident,
    RecordLeader,
    RecordUsage,
    Refusal,
    RewindDeadlines,
)
from ariacluster_node.state.traffic_usage import MAX_BYTES, add_usage


def _record_leader(state: ClusterState, command: RecordLeader, _at: int) -> Outcome:
    if command.term > state.term:
        state.term = command.term
        detail = str(command.term)
        if command.predecessor:
            node, predecessor = state.name_of(command.node), state.name_of(command.predecessor)
            time = f"{command.after_ms / 1000:.1f} s"
            detail = message("event.leader_replaced", node=node, predecessor=predecessor, time=time)
        state.note(Kind.LEADER_ELECTED, command.node, detail)
    return None


def _record_incident(state: ClusterState, command: RecordIncident, _at: int) -> Outcome:
    task = state.tasks.get(command.task)
    state.note(command.kind, command.node, command.detail, max(0, command.age_ms), task)
    if task and command.kind is Kind.TASK_NOT_REUSED and task.assigned_to == command.node:
        # The user expects no download, so the task itself says why there is one.
        reason = message("existing.unused", node=state.name_of(command.node), reason=command.detail)
        state.put(msgspec.structs.replace(task, reason=reason))
    return None


def _record_usage(state: ClusterState, command: RecordUsage, _at: int) -> Outcome:
    state.usage = add_usage(state.usage, command.usage)
    for task_id, count in command.tasks.items():
        if task := state.tasks.get(task_id):
            total = min(task.origin_bytes + max(0, count), MAX_BYTES)
            state.put(msgspec.structs.replace(task, origin_bytes=total))
    return None


def _mark_notified(state: ClusterState, command: MarkNotified, _at: int) -> Outcome:
    if state.notified.get(command.target) != command.expected:
        return Refusal("conflict", "refused.notifications")
    state.notified = state.notified | {command.target: command.seq}
    return None


def _rewind_deadlines(state: ClusterState, command: RewindDeadlines, at: int) -> Outcome:
    """Correct the deadlines that were set while a clock was ahead.

    The cluster's own retry delays end now. Longer delays, which a server has asked for, and drains keep the time that was left.
    """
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
        origin: {node: msgspec.structs.replace(outage, until=rewound(outage.until)) for node, outage in outages.items()}
        for origin, outages in state.outages.items()
    }
    for member in state.members.values():
        if member.drain_until is not None and member.drain_until > at:
            member = msgspec.structs.replace(member, drain_until=max(at, member.drain_until - back))
        state.put_member(msgspec.structs.replace(member, lost_since=min(member.lost_since, at)))
    state.latest_at = at
    return None


HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    RecordLeader: _record_leader,
    RecordIncident: _record_incident,
    RewindDeadlines: _rewind_deadlines,
    RecordUsage: _record_usage,
    MarkNotified: _mark_notified,
}
