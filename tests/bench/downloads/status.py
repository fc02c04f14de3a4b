"""Elections and the latency of `GET /status` while the leader of three nodes downloads at full speed.

The comparison is the same leader while plain aria2c downloads beside it, which loads the machine in a similar way.
"""

import asyncio
import time

import aiohttp

from tests.bench.dispatch.lines import Line, quantile
from tests.bench.dispatch.parts import progress
from tests.support.nodes import Cluster, Node

from .testbed import Run, Testbed, Workload, connections

INTERVAL_S = 0.02
"""Requests don't wait for earlier ones. Otherwise a long pause would delay only one of them, and p99 would hide it."""


async def measure(bed: Testbed, size: int, rounds: int) -> list[Line]:
    work = Workload(size=size, options=connections(8))
    plain: list[float] = []
    ours: list[float] = []
    plain_elections = elections = 0
    for number in range(rounds):
        progress(f"GET /status, {number + 1} of {rounds}")
        async with bed.cluster(work, 3) as cluster:
            first = await _term(cluster)
            leader = await cluster.leader()
            async with bed.plain(work) as run:
                plain += await _latencies(leader, run)
            second = await _term(cluster)
            leader = await cluster.leader()
            ours += await _latencies(leader, await bed.submit(leader, work))
            plain_elections += second - first
            elections += await _term(cluster) - second
    lines = [
        Line(
            part="3 nodes, the leader downloads",
            what="elections",
            ours=elections,
            best=plain_elections,
            unit="",
            aim="0",
        )
    ]
    for name, share, aim in (("p50", 0.5, ""), (f"p99 of {len(ours)}", 0.99, "≤ 50 ms"), ("slowest", 1.0, "")):
        took, best = quantile(ours, share), quantile(plain, share)
        lines.append(
            Line(part="", what=f"GET /status, {name}", ours=took, best=best, unit="ms", ratio=best / took, aim=aim)
        )
    return lines


async def _term(cluster: Cluster) -> int:
    return max([int((await node.get("/status"))[1]["cluster"]["term"]) for node in cluster.nodes])


async def _latencies(node: Node, run: Run) -> list[float]:
    """Return the milliseconds of the requests that were sent during the download."""
    async with aiohttp.ClientSession(f"http://{node.address}", raise_for_status=True) as session:

        async def ask() -> tuple[float, float]:
            sent = time.time()
            async with session.get("/status") as answer:
                await answer.read()
            return sent, (time.time() - sent) * 1000

        asked = []
        async with asyncio.TaskGroup() as group:
            finished = group.create_task(run.finish())
            while not finished.done():
                asked.append(group.create_task(ask()))
                await asyncio.sleep(INTERVAL_S)
    end = run.begun + finished.result().seconds
    return [took for sent, took in (task.result() for task in asked) if sent < end]
