"""One large file from a server with a host name, whose bytes pass through the node's proxy, compared with aria2c alone."""

import asyncio
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import aiohttp

from ariacluster_node.aria2.binary import locate
from tests.support import nodes, processes
from tests.support.servers import nginx

from .lines import Line
from .rounds import completed, listed, medians

MEMORY = "/dev/shm"
"""A disk would be slower than the proxy."""


async def measure(size: int, rounds: int, progress: Callable[[str], None]) -> list[Line]:
    """Return the median speed for a file of `size` bytes on loopback."""
    best, ours = (
        size / 1e6 / seconds for seconds in await medians(rounds, lambda which: _round(size, which, progress))
    )
    return [
        Line(
            part="(e) one file, host name", what="against aria2c", ours=ours, best=best, unit="MB/s", ratio=ours / best
        )
    ]


async def _round(size: int, which: str, progress: Callable[[str], None]) -> tuple[float, float]:
    """Return the seconds of aria2c alone, and of the node."""
    progress(f"one large file, {which}")
    with tempfile.TemporaryDirectory(prefix="bench-", dir=MEMORY) as folder:
        work = Path(folder)
        with (work / "large").open("wb") as file:
            file.truncate(size)
        async with (
            nginx.origin(work, work / "nginx") as origin,
            nodes.cluster(work, 1) as cluster,
            aiohttp.ClientSession(f"http://{cluster.nodes[0].address}") as session,
        ):
            url = origin.url("large").replace("127.0.0.1", "localhost")
            command = listed((await locate()).path, work / "alone", [url])
            begun = time.perf_counter()
            assert await (await asyncio.create_subprocess_exec(*command)).wait() == 0
            alone = time.perf_counter() - begun
            (work / "alone" / "large").unlink()
            begun = time.perf_counter()
            await cluster.nodes[0].post("/tasks", {"url": url})
            await processes.until(lambda: completed(session, 1), "it is completed", timeout=120)
            return alone, time.perf_counter() - begun
