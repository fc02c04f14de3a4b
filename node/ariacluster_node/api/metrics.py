"""`GET /metrics`: state of this node for Prometheus."""

import asyncio
import importlib
from bisect import bisect_left
from collections import Counter

from aiohttp import web

from ariacluster.domain.task import TaskState
from ariacluster.protocol import routes as paths
from ariacluster_node.api.http import SERVICES, check_query
from ariacluster_node.api.route_declarations import Routes
from ariacluster_node.events.hub import EventHub
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.concurrency import until_next

SAMPLE_INTERVAL_S = 1.0
"""Interval at which the delay of the event loop is measured."""

COMMIT_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
"""Upper bounds of the buckets of commit times, in seconds."""

LAG_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0)
"""Upper bounds of the buckets of event loop delays, in seconds."""


class Histogram:
    """Count durations in buckets."""

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(self.bounds, seconds)] += 1
        self.total += seconds


class Counters:
    """Count events of this node.

    `commits`: seconds from a proposal of this node until it was applied here. `lag`: seconds by which the event loop was late.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.commits = Histogram(COMMIT_BOUNDS)
        self.lag = Histogram(LAG_BOUNDS)
        self.elections = 0
        """Changes of the leader that this node has seen."""
        self.failures: Counter[str] = Counter()
        """Failed attempts by kind."""
        self.finished: Counter[str] = Counter()
        """Finished tasks by state."""
        self.finished_bytes = 0
        self._last_leader: tuple[str | None, int] = (None, 0)  # with its term
        replica.watch(self._on_applied)
        replica.on_commit(self.commits.observe)

    async def run(self) -> None:
        """Measure until cancelled."""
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
            self.elections += 1

    def _on_applied(self, applied: ApplyResult | None) -> None:
        for before, after in applied.changes if applied else ():
            if before is None or after is None:
                continue
            if after.failures and (not before.failures or after.failures[-1] is not before.failures[-1]):
                self.failures[after.failures[-1].kind.value] += 1
            if before.state is not after.state:
                if after.state in (TaskState.COMPLETED, TaskState.FAILED, TaskState.CANCELED):
                    self.finished[after.state.value] += 1
                if after.state is TaskState.COMPLETED and after.result is not None:
                    self.finished_bytes += after.result.total_bytes


routes = Routes()

SOURCES: web.AppKey[tuple[Counters, EventHub]] = web.AppKey("metric_sources")


def add_routes(app: web.Application, counters: Counters, hub: EventHub) -> None:
    """Add the route to `app`. Counters run all the time; other values are read when they are requested."""
    app[SOURCES] = counters, hub
    app.add_routes(routes)


@routes.operation(
    "get",
    paths.METRICS,
    "Get this node's metrics for Prometheus",
    ("text/plain", "application/openmetrics-text", str),
    local=True,
)
async def metrics(request: web.Request) -> web.Response:
    check_query(request)
    prometheus = await asyncio.to_thread(importlib.import_module, "ariacluster_node.api.prometheus")
    accept = request.headers.get("Accept", "")
    body, content_type = prometheus.render(accept, request.app[SERVICES], *request.app[SOURCES])
    return web.Response(body=body, headers={"Content-Type": content_type})
