"""Memory during many downloads, and while aria2c takes the bytes more slowly than the server sends them."""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence

import psutil
from msgspec.structs import replace

from tests.bench.dispatch.lines import Line
from tests.bench.dispatch.parts import progress
from tests.support import nodes
from tests.support.waiting import until

from .testbed import TIMEOUT_S, Testbed, Workload, connections

STEP_S = 0.5
"""Time between two samples."""
RUNNING_S = 0.02
"""The part of a step during which an aria2c with a slow disk runs. It is stopped for the rest, as in a blocking write."""


async def measure(bed: Testbed, downloads: int, seconds: float) -> list[Line]:
    """Watch each case for `seconds`. The files are too large to be completed in that time."""
    many = Workload(size=20_000_000, files=downloads, slots=downloads, on_disk=True)
    slow_server = replace(many, place="slow", rate=20_000, options=connections(8))
    limited = replace(many, options={**connections(1), "max-download-limit": "50K"})
    large = Workload(size=3_000_000_000, options=connections(8), on_disk=True)
    return [
        *await _compare(bed, f"{downloads} downloads from a slow server", slow_server, seconds, STEP_S),
        *await _compare(bed, f"{downloads} downloads with a speed limit", limited, seconds, STEP_S),
        *await _compare(bed, f"slow disk: aria2c stopped {1 - RUNNING_S / STEP_S:.0%}", large, seconds, RUNNING_S),
    ]


async def _compare(bed: Testbed, part: str, work: Workload, seconds: float, running_s: float) -> list[Line]:
    progress(part)
    async with bed.plain(work) as run:
        [plain] = await _sample([run.aria2c], seconds, running_s)
        plain_connections = _open_connections(bed)
    async with bed.cluster(work) as cluster:
        [node] = cluster.nodes
        idle = sum(map(_megabytes, bed.processes_of(node)[1]))
        run = await bed.submit(node, work)
        await _until_connected(bed, node, work)
        connected_s = time.time() - run.begun
        aria2c, *rest = await _sample([run.aria2c, *bed.processes_of(node)[1]], seconds, running_s)
        ours_connections = _open_connections(bed)
        _, tasks = await node.get(f"/tasks?limit={work.files}")
    states = Counter(task["status"] for task in tasks)
    assert states == {"downloading": work.files}, f"{part}: not all downloads run: {states}"
    downloaded = sum(task["completed_bytes"] for task in tasks) / 1e6
    own = [sum(sample) for sample in zip(*rest, strict=True)]
    half = len(own) // 2
    return [
        Line(part=part, what="memory of the node, idle", ours=idle, unit="MB"),
        Line(part="", what=f"  peak in the first {seconds / 2:g} s", ours=max(own[:half]), unit="MB"),
        Line(part="", what=f"  peak in the next {seconds / 2:g} s", ours=max(own[half:]), unit="MB", aim="flat"),
        Line(part="", what="all connections open after", ours=connected_s, unit="s"),
        Line(part="", what="peak memory of aria2c", ours=max(aria2c), best=max(plain), unit="MB"),
        Line(part="", what="downloaded", ours=downloaded, unit="MB"),
        Line(part="", what="connections at the end", ours=ours_connections, best=plain_connections, unit=""),
    ]


async def _until_connected(bed: Testbed, node: nodes.Node, work: Workload) -> None:
    """Wait until all downloads run with all their connections. On a slow CPU, the TLS handshakes outlast the measurement."""

    async def is_connected() -> bool:
        await asyncio.sleep(STEP_S)
        _, tasks = await node.get(f"/tasks?limit={work.files}")
        all_run = all(task["status"] == "downloading" for task in tasks)
        return all_run and _open_connections(bed) >= work.files * int(work.options["split"])

    await until(is_connected, "all downloads have their connections", timeout=TIMEOUT_S)


async def _sample(watched: Sequence[psutil.Process], seconds: float, running_s: float) -> list[list[float]]:
    """Return the megabytes of each process at each step. The first is aria2c, which runs for `running_s` of a step."""
    samples: list[list[float]] = [[] for _ in watched]
    await asyncio.sleep(STEP_S)  # aria2c must start before it is slowed down
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        await asyncio.sleep(running_s)
        if running_s < STEP_S:
            watched[0].suspend()
            try:
                await asyncio.sleep(STEP_S - running_s)
            finally:
                watched[0].resume()
        for taken, process in zip(samples, watched, strict=True):
            taken.append(_megabytes(process))
    return samples


def _megabytes(process: psutil.Process) -> float:
    return process.memory_info().rss / 1e6


def _open_connections(bed: Testbed) -> int:
    sockets = psutil.Process(bed.origin.process.pid).net_connections("tcp")
    return sum(socket.status == psutil.CONN_ESTABLISHED for socket in sockets)
