"""Decide for how long a task waits for its offline node, before another node takes it over.

The node may only have a short gap, in which its downloads go on. So a task waits for about as long as it would take to fetch
its bytes again, and for the whole `node_timeout` whenever another attempt might fail.
"""

from collections.abc import Mapping, Sequence

from ariacluster.domain.task import Task
from ariacluster.messages import message
from ariacluster.units import format_wait
from ariacluster_node.peers.status_report import MIN_GAP_S, NodeView, StatusReport
from ariacluster_node.scheduler.placement import Candidate, choose, keeper_wait_reason
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.file_locations import folders_of, followers_of
from ariacluster_node.state.retry import MAX_NODES


def patience_s(state: ClusterState, task: Task, node: NodeView, views: Mapping[str, NodeView], timeout: float) -> float:
    """Return the seconds of silence after which the task may go on without the offline `node`.

    `views` has all members by their ids, and `timeout` is `node_timeout`.
    """
    report = node.report
    if report is None or node.is_report_outdated or _is_expected_back(node, report) or _has_last_chance(task):
        return timeout
    progress = report.progress_of(task.id, task.attempt)
    if progress is None:
        return timeout  # The node may have started the task after its last report, and the link may work only once.
    if task.data_node != node.member.id:
        # A node that is only cut off starts the task as soon as it has a slot, and could use up the link.
        may_start = progress.active or _seconds_until_slot(report, state.settings.slots_of(node.member)) <= timeout
        return timeout if may_start else min(MIN_GAP_S, timeout)
    if progress.repeat_s is None:
        return timeout
    # The followers' reports don't tell what they have, because a copy leaves the report as soon as its sender is gone.
    followers = followers_of(task, folders_of(state.members))
    is_followed = any(views[follower].online for follower in followers if follower in views)
    return min(timeout, MIN_GAP_S if is_followed else max(MIN_GAP_S, progress.repeat_s))


def seconds_left(
    state: ClusterState, task: Task, node: NodeView, candidates: Sequence[Candidate], timeout: float
) -> float | None:
    """Return the time until the task goes on without the offline `node`; None if that can't be promised."""
    views = {candidate.id: candidate.view for candidate in candidates}
    free_slots = sum(max(0, other.slots - other.load) for other in candidates if choose(task, [other]))
    # A time is promised only if there is a slot for each task of the node, because any of them may move first.
    if keeper_wait_reason(task, views.values()) or free_slots < max(1, state.load_of(node.member.id)):
        return None
    return patience_s(state, task, node, views, timeout) - (node.silent_for or 0.0)


def wait_reason(
    state: ClusterState, task: Task, node: NodeView, candidates: Sequence[Candidate], timeout: float
) -> str:
    """Return the message that says when the task goes on without the offline `node`."""
    name, status = node.member.name, f"absence.{node.absence}"
    if task.spec.node:
        return message("waiting.pinned_absent", node=name, status=status)
    if (seconds := seconds_left(state, task, node, candidates, timeout)) is None:
        return message("waiting.successor", node=name, status=status)
    return message("waiting.takeover", node=name, status=status, time=format_wait(seconds))


def _is_expected_back(node: NodeView, report: StatusReport) -> bool:
    """Return whether the node has announced a restart, is known to run, or has recently come back from another gap."""
    has_stopped = report.stopping or (node.member.vote_released and not node.member.suspended)
    return has_stopped or node.is_unreachable or node.recent_gap_s > 0


def _has_last_chance(task: Task) -> bool:
    """Return whether the task would fail if it were suspected of crashing one more node. A short gap must not cause that."""
    return len({failure.node for failure in task.failures if failure.ran >= 0}) >= MAX_NODES - 1


def _seconds_until_slot(report: StatusReport, slots: int) -> float:
    """Return the time until the node has a free slot; 0 if that is unknown."""
    running = [progress for progress in report.tasks.values() if progress.active]
    if len(running) < slots or not all(progress.speed for progress in running):
        return 0
    return min(((progress.total - progress.completed) / progress.speed for progress in running), default=0)
