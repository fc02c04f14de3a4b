"""The metrics of a node in the formats of Prometheus. Imported at the first request, because the library needs 1 MB."""

from collections.abc import Iterator
from itertools import accumulate

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from ariacluster.domain.task import TaskState
from ariacluster_node.api.http import Services
from ariacluster_node.api.metrics import Counters, Histogram
from ariacluster_node.events.hub import EventHub


def render(accept: str, services: Services, counters: Counters, hub: EventHub) -> tuple[bytes, str]:
    """Return the body and its content type, for a request with this `Accept` header."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(NodeCollector(services, counters, hub))
    encode, content_type = choose_encoder(accept)
    return encode(registry), content_type


class NodeCollector(Collector):
    """Read the current state. Cheap: nothing here iterates over all tasks."""

    def __init__(self, services: Services, counters: Counters, hub: EventHub) -> None:
        self._services = services
        self._counters = counters
        self._hub = hub

    def collect(self) -> Iterator[Metric]:
        yield from self._consensus()
        yield from self._tasks()
        yield from self._nodes()
        yield from self._process()

    def _consensus(self) -> Iterator[Metric]:
        replica = self._services.replica
        status = replica.status
        leader = status.leader if status else None
        yield _gauge("leader", "1 if this node leads the cluster.", status is not None and status.is_leader)
        yield _gauge("has_leader", "1 while this node knows the leader.", leader is not None)
        yield _gauge(
            "has_quorum", "1 while a majority of the voters can be reached.", bool(status and status.has_quorum)
        )
        yield _gauge("ready", "1 while this node has caught up with the log.", replica.ready)
        yield _gauge("term", "Current Raft term.", status.term if status else 0)
        yield _gauge(
            "applied_index", "Index of the last log entry applied by this node.", status.applied if status else 0
        )
        yield _gauge("voters", "Voters of the cluster.", len(status.voters) if status else 0)
        yield _gauge("voters_missing", "Unreachable voters.", len(status.missing) if status else 0)
        yield _gauge("members", "Members of the cluster.", len(replica.table.members))
        followers = replica.consensus.followers() if status else []
        yield _gauge("peers_connected", "On the leader: connected followers.", sum(f.connected for f in followers))
        lag = max((follower.lag for follower in followers), default=0)
        yield _gauge("peers_lag_entries", "On the leader: log entries that the slowest follower is missing.", lag)
        yield _counter("elections", "Leader elections seen by this node.", self._counters.elections)
        yield _histogram(
            "commit_seconds", "Time from a proposal of this node until it is applied here.", self._counters.commits
        )

    def _tasks(self) -> Iterator[Metric]:
        table = self._services.replica.table
        tasks = GaugeMetricFamily("ariacluster_tasks", "Tasks by state.", labels=["state"])
        for state in TaskState:
            tasks.add_metric([state.value], len(table.by_state[state]))
        yield tasks
        assigned = GaugeMetricFamily("ariacluster_node_tasks", "Tasks assigned to the node.", labels=["node", "state"])
        for member in table.members.values():
            idle = table.idle_count(member.id)
            assigned.add_metric([member.name, "queued"], idle)
            assigned.add_metric([member.name, "downloading"], table.load_of(member.id) - idle)
        yield assigned
        failures = CounterMetricFamily("ariacluster_attempts_failed", "Failed attempts by reason.", labels=["reason"])
        for reason, count in sorted(self._counters.failures.items()):
            failures.add_metric([reason], count)
        yield failures
        finished = CounterMetricFamily("ariacluster_tasks_finished", "Finished tasks by state.", labels=["state"])
        for state_name, count in sorted(self._counters.finished.items()):
            finished.add_metric([state_name], count)
        yield finished
        yield _counter("finished_bytes", "Bytes of completed tasks.", self._counters.finished_bytes)

    def _nodes(self) -> Iterator[Metric]:
        """Metrics of all members. Only the leader has current values of other nodes."""
        views = self._services.overview.nodes()
        for name, help_text, field in (
            ("online", "1 while the node is online.", None),
            ("slots", "Maximum number of concurrent downloads.", "total_slots"),
            ("download_bytes_per_second", "Total download speed.", "download_speed"),
            ("upload_bytes_per_second", "Total upload speed.", "upload_speed"),
            ("disk_free_bytes", "Free space on the disk of the download folder.", "disk_free"),
            ("disk_total_bytes", "Size of the disk of the download folder.", "disk_total"),
        ):
            family = GaugeMetricFamily(f"ariacluster_node_{name}", help_text, labels=["node"])
            for node in views:
                family.add_metric([node.name], getattr(node, field) if field else node.status != "offline")
            yield family

    def _process(self) -> Iterator[Metric]:
        me = self._services.local_node.member
        info = GaugeMetricFamily("ariacluster_node_info", "This node.", labels=["id", "name", "version"])
        info.add_metric([me.id, me.name, me.version], 1)
        yield info
        yield _gauge("event_subscribers", "Subscribers to this node's events.", self._hub.subscribers)
        yield _histogram("loop_lag_seconds", "Delay of the event loop.", self._counters.lag)


def _gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"ariacluster_{name}", help_text, value=float(value))


def _counter(name: str, help_text: str, value: float) -> Metric:
    return CounterMetricFamily(f"ariacluster_{name}", help_text, value=float(value))


def _histogram(name: str, help_text: str, histogram: Histogram) -> Metric:
    bounds = (*map(str, histogram.bounds), "+Inf")
    buckets = list(zip(bounds, map(float, accumulate(histogram.counts)), strict=True))
    return HistogramMetricFamily(f"ariacluster_{name}", help_text, buckets=buckets, sum_value=histogram.total)
