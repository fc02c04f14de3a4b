"""`GET /metrics`: state of this node for Prometheus."""

import asyncio
from collections.abc import Iterator

from aiohttp import web
from prometheus_client import Counter, Histogram, disable_created_metrics
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from ariacluster.domain.task import FINAL, TaskState
from ariacluster.protocol import routes as paths
from ariacluster_node.api.request_parsing import check_query
from ariacluster_node.api.route_declarations import Routes
from ariacluster_node.api.services import SERVICES, Services
from ariacluster_node.events.subscriptions import EventHub
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.concurrency import until_next

SAMPLE_INTERVAL_S = 1.0
"""Interval at which the delay of the event loop is measured."""

COMMIT_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
LAG_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0)

disable_created_metrics()  # type: ignore[no-untyped-call]  # The `_created` series would only repeat the start time.


class Counters:
    """The Prometheus counters and histograms of one node, such as elections and finished downloads.

    They stay out of the library's global registry, because a process may have several nodes.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.commits = Histogram(
            "ariacluster_commit_seconds",
            "Time from a proposal of this node until it is applied here.",
            buckets=COMMIT_BUCKETS_S,
            registry=None,
        )
        self.lag = Histogram(
            "ariacluster_loop_lag_seconds", "Delay of the event loop.", buckets=LAG_BUCKETS_S, registry=None
        )
        self.elections = _counter("elections", "Leader elections seen by this node.")
        self.failures = _counter("attempts_failed", "Failed attempts by reason.", "reason")
        self.finished = _counter("tasks_finished", "Finished downloads by status.", "status")
        self.finished_bytes = _counter("finished_bytes", "Bytes of completed downloads.")
        self._last_leader: tuple[str | None, int] = (None, 0)
        """The id and term of the leader that was last counted as an election."""
        replica.watch(self._on_applied)
        replica.on_commit(self.commits.observe)

    async def run(self) -> None:
        """Measure the delay of the event loop and count elections, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            before, pause = loop.time(), until_next(SAMPLE_INTERVAL_S)
            await asyncio.sleep(pause)
            self.lag.observe(max(0.0, loop.time() - before - pause))
            self._count_election()

    def _count_election(self) -> None:
        status = self._replica.status
        if status is not None and status.leader is not None and self._last_leader != (status.leader, status.term):
            self._last_leader = (status.leader, status.term)
            self.elections.inc()

    def _on_applied(self, applied: ApplyResult | None) -> None:
        """Count the failed attempts and finished downloads of one applied command."""
        if applied is None:
            return
        for before, after in applied.changes:
            if before is None or after is None:
                continue
            if after.failures and (not before.failures or after.failures[-1] is not before.failures[-1]):
                self.failures.labels(after.failures[-1].kind.value).inc()
            if before.state is not after.state:
                if after.state in FINAL:
                    self.finished.labels(after.state.value).inc()
                if after.state is TaskState.COMPLETED and after.result is not None:
                    # A counter raises for a negative value, and the size comes from the log, which is untrusted input.
                    self.finished_bytes.inc(max(0, after.result.total_bytes))


class NodeCollector(Collector):
    """Reads the node's current metrics for each request of Prometheus. That is cheap: nothing iterates over all tasks."""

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
            "has_quorum",
            "1 while enough nodes are online for the cluster to take changes.",
            bool(status and status.has_quorum),
        )
        yield _gauge("ready", "1 while this node has caught up with the log.", replica.ready)
        yield _gauge("term", "Current Raft term.", status.term if status else 0)
        yield _gauge(
            "applied_index", "Index of the last log entry applied by this node.", status.applied if status else 0
        )
        yield _gauge("voters", "Nodes that vote.", len(status.voters) if status else 0)
        yield _gauge("voters_missing", "Unreachable nodes that vote.", len(status.missing) if status else 0)
        yield _gauge("members", "Nodes of the cluster.", len(replica.state.members))
        followers = replica.consensus.followers() if status else []
        yield _gauge(
            "peers_connected", "On the leader: connected nodes.", sum(follower.connected for follower in followers)
        )
        lag = max((follower.lag for follower in followers), default=0)
        yield _gauge("peers_lag_entries", "On the leader: log entries that the slowest node is missing.", lag)
        yield from self._counters.elections.collect()
        yield from self._counters.commits.collect()

    def _tasks(self) -> Iterator[Metric]:
        state = self._services.replica.state
        tasks = GaugeMetricFamily("ariacluster_tasks", "Downloads by status.", labels=["status"])
        for task_state in TaskState:
            tasks.add_metric([task_state.value], len(state.by_state[task_state]))
        yield tasks
        troubled = sum(self._services.attention.counts().values())
        yield _gauge(
            "tasks_needing_attention", "Downloads that can't go on without you, or have lost their files.", troubled
        )
        assigned = GaugeMetricFamily(
            "ariacluster_node_tasks", "Downloads assigned to the node.", labels=["node", "status"]
        )
        for member in state.members.values():
            idle = state.idle_count(member.id)
            assigned.add_metric([member.name, "queued"], idle)
            assigned.add_metric([member.name, "downloading"], state.load_of(member.id) - idle)
        yield assigned
        yield from self._counters.failures.collect()
        yield from self._counters.finished.collect()
        yield from self._counters.finished_bytes.collect()

    def _nodes(self) -> Iterator[Metric]:
        """Metrics of all members. Only the leader has current values of other nodes."""
        nodes = self._services.cluster_status.nodes()
        for name, help_text, field in (
            ("online", "1 while the node is online.", None),
            ("slots", "Maximum number of concurrent downloads.", "total_slots"),
            ("download_bytes_per_second", "Speed from the internet.", "download_speed"),
            ("upload_bytes_per_second", "Speed to the internet.", "upload_speed"),
            ("lan_receive_bytes_per_second", "Speed from other nodes.", "lan_receive_speed"),
            ("lan_send_bytes_per_second", "Speed to other nodes.", "lan_send_speed"),
            ("disk_free_bytes", "Free space on the disk of the download folder.", "disk_free"),
            ("disk_total_bytes", "Size of the disk of the download folder.", "disk_total"),
        ):
            family = GaugeMetricFamily(f"ariacluster_node_{name}", help_text, labels=["node"])
            for node in nodes:
                if name.startswith("disk_") and not node.disk_total:
                    continue  # The space is unknown, and 0 would raise an alert.
                family.add_metric([node.name], getattr(node, field) if field else node.status != "offline")
            yield family

    def _process(self) -> Iterator[Metric]:
        me = self._services.local_node.member
        info = GaugeMetricFamily("ariacluster_node_info", "This node.", labels=["id", "name", "version"])
        info.add_metric([me.id, me.name, me.version], 1)
        yield info
        yield _gauge("event_subscribers", "Subscribers to this node's events.", self._hub.subscribers)
        yield from self._counters.lag.collect()


def _gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"ariacluster_{name}", help_text, value=float(value))


def _counter(name: str, help_text: str, *labels: str) -> Counter:
    return Counter(f"ariacluster_{name}", help_text, labels, registry=None)


routes = Routes()

COLLECTOR = web.AppKey("metrics", NodeCollector)


def add_routes(app: web.Application, counters: Counters, hub: EventHub) -> None:
    """Add the route to `app`. Counters run all the time; other values are read when they are requested."""
    app[COLLECTOR] = NodeCollector(app[SERVICES], counters, hub)
    app.add_routes(routes)


@routes.operation(
    "get",
    paths.METRICS,
    "Get this node's metrics for Prometheus",
    ("text/plain", "application/openmetrics-text", str),
    local=True,
    scope="read",
)
async def metrics(request: web.Request) -> web.Response:
    """Return the metrics in Prometheus's text format, or as OpenMetrics if the client asks for that."""
    check_query(request)
    encode, content_type = choose_encoder(request.headers.get("Accept", ""))
    return web.Response(body=encode(request.app[COLLECTOR]), headers={"Content-Type": content_type})
