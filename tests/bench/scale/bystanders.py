"""The CPU time that a small link costs the nodes that have nothing to do with it, in a cluster of 16."""

import asyncio
import secrets
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path

import psutil

from tests.bench.dispatch.lines import Line
from tests.support.nodes import Cluster, Node
from tests.support.servers.scripted import file, scripted

PART = "bystanders"

NODES = 16

STARTED_TOGETHER = 4
"""The nodes start in small batches, because their start isn't measured here."""

LINKS_PER_S = (2, 10)
"""At the first rate, each link is finished long before the next one comes."""

SETTLE_S = 16.0
"""A node receives all status reports for 15 seconds after a request, and each has just answered some."""


@asynccontextmanager
async def running_cluster(work: Path, program: Path) -> AsyncIterator[Cluster]:
    name = f"bench-{secrets.token_hex(4)}"
    cluster = Cluster([])
    try:
        for number in range(1, NODES + 1):
            node = Node(f"node{number}", work, name)
            node.program = ("env", str(program))
            join = ["--join", cluster.nodes[0].address] if cluster.nodes else []
            await node.start("--no-mdns", "--node-timeout", "20", *join)
            cluster.nodes.append(node)
            if number % STARTED_TOGETHER == 0:
                await asyncio.gather(*(started.ready() for started in cluster.nodes))
        await cluster.whole()
        yield cluster
    finally:
        await asyncio.gather(*(node.stop() for node in cluster.nodes))


async def cpu_during(cluster: Cluster, work: Awaitable[None]) -> tuple[dict[Node, float], float]:
    """Return the CPU seconds that each node's own process has used during the work, and the seconds that it took."""

    def used() -> dict[Node, float]:
        return {node: sum(psutil.Process(node.process.pid).cpu_times()[:2]) for node in cluster.nodes}

    before, began = used(), time.perf_counter()
    await work
    return {node: after - before[node] for node, after in used().items()}, time.perf_counter() - began


async def download(downloader: Node, urls: Iterator[str], links: int, per_s: int) -> None:
    """Add the links on the node that must also download them, at a steady rate. Return when all have arrived."""
    began = time.perf_counter()
    ids = []
    for number in range(links):
        await asyncio.sleep(began + number / per_s - time.perf_counter())
        status, task = await downloader.post("/tasks", {"url": next(urls), "node": downloader.name})
        assert status == 201, task
        ids.append(task["id"])
    await asyncio.sleep(1)  # The other nodes may learn of the last link only now.
    tasks = await Cluster([downloader]).finished(ids)
    assert all(task["status"] == "completed" for task in tasks), tasks


async def measure(program: Path, is_quick: bool) -> list[Line]:
    seconds = 3 if is_quick else 15
    with tempfile.TemporaryDirectory(prefix="ariacluster-bench-") as work:
        async with (
            scripted(lambda request: file(request, request.path.encode() * 1000)) as server,
            running_cluster(Path(work), program) as cluster,
        ):
            _, listed = await cluster.nodes[0].get("/nodes")
            await asyncio.sleep(0 if is_quick else SETTLE_S)
            roles: dict[str, list[Node]] = {}
            for member in listed:
                roles.setdefault(member["role"], []).append(cluster.node(member["name"]))
            downloader = roles["learner"].pop()
            groups = {"a voter": roles["voter"], "a learner": roles["learner"], "the leader": roles["leader"]}
            urls = (f"{server.url}/{number}.bin" for number in count())
            await download(downloader, urls, 5, 10)  # This starts aria2c.
            # Directly after a write, the leader sends as many heartbeats as it does between the links.
            idle, idle_s = await cpu_during(cluster, asyncio.sleep(seconds * 0.8))
            lines = []
            for per_s in LINKS_PER_S:
                links = per_s * seconds
                busy, busy_s = await cpu_during(cluster, download(downloader, urls, links, per_s))
                cost_ms = {node: 1000 * (busy[node] - idle[node] * busy_s / idle_s) / links for node in busy}
                for who, nodes in groups.items():
                    mean = statistics.mean(cost_ms[node] for node in nodes)
                    lines.append(Line(part=PART, what=f"{per_s} links/s: {who}", ours=mean, unit="ms"))
                lines.append(Line(part=PART, what=f"{per_s} links/s: all nodes", ours=sum(cost_ms.values()), unit="ms"))
            return lines
