"""The progress of groups: the totals in the state, plus what the nodes report about the few files that run."""

from collections import Counter, defaultdict
from functools import cached_property
from typing import NamedTuple

from ariacluster.domain.task import Task, TaskState
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.state.cluster_state import ClusterState, is_unsized, recorded_bytes
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock

SPEED_WINDOW_S = 5
"""Nodes report finished files in batches, so a shorter average would jump."""

ALMOST_DONE = 99.99


class Totals(NamedTuple):
    """As in `TaskResource` and `GroupResource`."""

    progress: float
    completed_bytes: int
    total_bytes: int
    download_speed: int
    connections: int
    unsized_count: int


class GroupSpeeds:
    """The speed of each group by its recently finished files. Small ones finish before any report has their speed."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        self._clock = clock
        self._bytes_by_second: defaultdict[int, Counter[str]] = defaultdict(Counter)
        replica.watch(self._follow)

    def of(self, group: Task) -> int:
        self._expire()
        return sum(sizes[group.id] for sizes in self._bytes_by_second.values()) // SPEED_WINDOW_S

    def _follow(self, applied: ApplyResult | None) -> None:
        for before, after in applied.changes if applied else ():
            if before and after and after.spec.parent and after.result and not before.result:
                # Only a part of a slow download falls into the window.
                seconds = max(SPEED_WINDOW_S, (after.updated_at - before.updated_at) // 1000)
                size = max(0, recorded_bytes(after) - recorded_bytes(before))
                self._bytes_by_second[after.updated_at // 1000][after.spec.parent] += size * SPEED_WINDOW_S // seconds
        self._expire()

    def _expire(self) -> None:
        for second in [one for one in self._bytes_by_second if abs(self._clock.now() / 1000 - one) > SPEED_WINDOW_S]:
            del self._bytes_by_second[second]


class GroupProgress:
    """Valid until the next `await`."""

    def __init__(self, state: ClusterState, node_status: NodeStatuses, speeds: GroupSpeeds) -> None:
        self._speeds = speeds
        self._state = state
        self._node_status = node_status

    @cached_property
    def _reported(self) -> dict[str, list[Task]]:
        """The unfinished files in the nodes' reports, by group."""
        found: dict[str, list[Task]] = {}
        for task_id in {task_id for report, _ in self._node_status.reports().values() for task_id in report.tasks}:
            if (task := self._state.tasks.get(task_id)) and task.spec.parent and task.result is None:
                found.setdefault(task.spec.parent, []).append(task)
        return found

    def of(self, group: Task) -> Totals:
        files = self._state.groups[group.id]
        done, total, unsized, speed, connections = files.recorded_bytes, files.total_bytes, files.unsized_count, 0, 0
        for task in self._reported.get(group.id, ()):
            if (progress := self._node_status.last_progress(task)) is None:
                continue
            done += progress.completed - recorded_bytes(task)
            if is_unsized(task) and progress.total:
                total, unsized = total + progress.total, unsized - 1
            if task.state is TaskState.DOWNLOADING:
                speed, connections = speed + progress.speed, connections + progress.connections
        if group.state is TaskState.DOWNLOADING:
            speed = max(speed, self._speeds.of(group))
        count, total = max(1, len(files.ids)), max(total, done)
        # Some listings give no sizes. Such files count as average ones, or the bar would be full after the first file.
        share = done / total * (count - unsized) / count if total else files.downloaded_count / count
        percent = 100.0 if files.downloaded_count == count else min(ALMOST_DONE, round(100 * share, 2))
        return Totals(percent, done, total, speed, connections, unsized)
