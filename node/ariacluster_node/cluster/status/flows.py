"""Combine the nodes' status reports into the flows of the cluster, and add these up for each place."""

from collections import Counter
from collections.abc import Iterable, Iterator

from ariacluster.protocol.cluster_resources import CLIENTS, INTERNET, MAX_FLOW_TASKS, FlowResource
from ariacluster_node.peers.status_report import Flow, NodeView, StatusReport
from ariacluster_node.state.cluster_state import ClusterState


class Traffic:
    """The traffic of the online nodes at one moment. Speeds are in bytes per second."""

    def __init__(self, state: ClusterState, views: Iterable[NodeView]) -> None:
        reports = {view.member.id: view.report for view in views if view.online and view.report}
        self.flows: list[FlowResource] = []
        self.download: Counter[str] = Counter()
        """The speed from the internet, by node id."""
        self.upload: Counter[str] = Counter()
        """The speed to the internet, by node id."""
        self.lan_received: Counter[str] = Counter()
        """The speed from other nodes, by node id."""
        self.lan_sent: Counter[str] = Counter()
        """The speed to other nodes, by node id."""
        for node, report in reports.items():
            for source, target, flow in _flows_of(state, node, report):
                is_target_present = target in reports or target in (INTERNET, CLIENTS)
                if flow.speed > 0 and is_target_present and source != target:
                    tasks = [task_id for task_id in flow.tasks if task_id in state.tasks]
                    # A node that asks for a file by its checksum doesn't tell the sender its task.
                    if not tasks and source in reports and target in reports:
                        tasks = _copying_tasks(reports[target])
                    self._add(
                        FlowResource(source=source, target=target, speed=flow.speed, tasks=tasks[:MAX_FLOW_TASKS])
                    )

    def _add(self, flow: FlowResource) -> None:
        self.flows.append(flow)
        if flow.source == INTERNET:
            self.download[flow.target] += flow.speed
        elif flow.target == INTERNET:
            self.upload[flow.source] += flow.speed
        elif flow.target != CLIENTS:
            self.lan_sent[flow.source] += flow.speed
            self.lan_received[flow.target] += flow.speed


def _flows_of(state: ClusterState, node: str, report: StatusReport) -> Iterator[tuple[str, str, Flow]]:
    """Yield the source, the target and the flow for each direction that a node reports."""
    if report.download_speed:
        # The state knows at once that a download was paused or removed. The report is up to two seconds older.
        running = {
            task_id: speed for task_id, speed in report.download_tasks.items() if not _is_stopped(state, task_id)
        }
        stopped_speed = sum(report.download_tasks.values()) - sum(running.values())
        yield INTERNET, node, Flow(report.download_speed - stopped_speed, tuple(running))
    if report.upload_speed:
        uploads = Flow.of({task_id: progress.upload_speed for task_id, progress in report.tasks.items()})
        yield node, INTERNET, Flow(report.upload_speed, uploads.tasks)
    for target, flow in report.sent.items():
        if target != INTERNET:
            yield node, target, flow


def _copying_tasks(report: StatusReport) -> list[str]:
    """Return the ids of a node's tasks that get their bytes from elsewhere than the internet."""
    return [
        task_id for task_id, progress in report.tasks.items() if progress.speed and task_id not in report.download_tasks
    ]


def _is_stopped(state: ClusterState, task_id: str) -> bool:
    task = state.tasks.get(task_id)
    return task is None or not (task.assigned_to or task.result)
