"""The progress of groups: the totals in the state, plus what the nodes report about the few files that run."""

from functools import cached_property
from typing import NamedTuple

from ariacluster.domain.task import Task, TaskState
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.state.cluster_state import ClusterState, is_unsized, recorded_bytes


class Totals(NamedTuple):
    """As in `TaskResource` and `GroupResource`."""

    progress: float
    completed_bytes: int
    total_bytes: int
    download_speed: int
    connections: int
    unsized_count: int


class GroupProgress:
    """Valid until the next `await`."""

    def __init__(self, state: ClusterState, node_status: NodeStatuses) -> None:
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
        count, total = max(1, len(files.ids)), max(total, done)
        # Index pages give no sizes. Such files count as average ones, or the bar would be full after the first file.
        share = done / total * (count - unsized) / count if total else files.downloaded_count / count
        percent = 100.0 if files.downloaded_count == count else min(99.99, round(100 * share, 2))
        return Totals(percent, done, total, speed, connections, unsized)
