"""Measure CPU time and memory of idle nodes with their child processes, and how fast they replace their leader."""

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from pathlib import Path

from tests.support.nodes import Cluster, Node, cluster
from tests.support.servers.scripted import file, scripted
from tests.support.waiting import until

PARTS = ("empty", "copies", "failover")

DOWNLOADS = 60

COPIES_S, QUICK_COPIES_S = (135.0, 45.0), (5.0, 10.0)
"""Seconds to wait and to measure in the part `copies`. The full run measures after the round of checks at two minutes."""

SETTLE_S = 20.0
"""Nodes exchange all their reports for some time after a request."""


async def cpu_seconds(node: Node) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in await node.process.family())


async def measure_cost(running: Cluster, seconds: float) -> None:
    roles = {node["name"]: node["role"] for node in (await running.nodes[0].get("/nodes"))[1]}
    await asyncio.sleep(SETTLE_S)
    before = {node: await cpu_seconds(node) for node in running.nodes}
    await asyncio.sleep(seconds)
    sys.stdout.write(f"{'role':10}{'CPU of a core':>14}{'RSS MB':>9}{'PSS MB':>9}\n")
    for node in running.nodes:
        cpu = (await cpu_seconds(node) - before[node]) / seconds
        memory = [process.memory_full_info() for process in await node.process.family()]
        rss, pss = sum(m.rss for m in memory) / 1e6, sum(m.pss for m in memory) / 1e6
        sys.stdout.write(f"{roles[node.name]:10}{cpu:14.2%}{rss:9.1f}{pss:9.1f}\n")


async def download_files(running: Cluster, url: str, copies: str | None) -> None:
    """Add the downloads, and wait until their files have arrived wherever they belong."""
    for number in range(DOWNLOADS):
        status, task = await running.nodes[0].post("/tasks", {"url": f"{url}/{number}.bin", "copies": copies})
        assert status == 201, task

    def count_files() -> int:
        return sum(len(list(node.downloads.glob("*.bin"))) for node in running.nodes)

    expected = DOWNLOADS * (len(running.nodes) if copies else 1)
    await until(lambda: count_files() >= expected, "all files have arrived", timeout=120)


async def compare_copies(work: Path, count: int, settle_s: float, seconds: float) -> None:
    """Measure two idle clusters at the same time. Only the downloads of one have `copies`."""
    async with (
        scripted(lambda request: file(request, bytes(100_000))) as server,
        cluster(work / "without", count) as plain,
        cluster(work / "with", count) as copying,
    ):
        await download_files(plain, server.url, None)
        await download_files(copying, server.url, "all")
        await asyncio.sleep(settle_s)
        before = {node: await cpu_seconds(node) for node in (*plain.nodes, *copying.nodes)}
        await asyncio.sleep(seconds)
        used = {node: (await cpu_seconds(node) - began) / seconds for node, began in before.items()}
    without, with_copies = (statistics.mean(used[node] for node in one.nodes) for one in (plain, copying))
    sys.stdout.write(
        f"{DOWNLOADS} downloads, CPU of a core per node: {with_copies:.2%} with copies, {without:.2%} without; "
        f"ratio {with_copies / without:.2f}, aim ≤ 1.5\n"
    )


async def measure_failover(running: Cluster, *, silent: bool) -> float:
    """Return the seconds until another node accepts a task. `silent`: connections stay open, as after a power failure."""
    leader = await running.leader()
    other = next(node for node in running.nodes if node is not leader)
    began = time.perf_counter()
    (leader.process.pause if silent else leader.process.kill)()
    while (await other.post("/tasks", {"url": "http://127.0.0.1:9/", "paused": True, "force": True}))[0] != 201:
        pass
    took = time.perf_counter() - began
    await leader.kill()
    await leader.start()
    await running.whole()
    return took


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--failovers", type=int, default=20, help="of each kind")
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part")
    parser.add_argument("--quick", action="store_true", help="short measurements, to check that everything works")
    options = parser.parse_args()
    parts = options.only or PARTS
    if options.quick:
        options.seconds, options.failovers = 5.0, 1
    with tempfile.TemporaryDirectory() as folder:
        if "copies" in parts:
            await compare_copies(Path(folder), options.nodes, *(QUICK_COPIES_S if options.quick else COPIES_S))
        if set(parts) == {"copies"}:
            return
        async with cluster(Path(folder), options.nodes, mdns=True, arguments=["--ui"]) as running:
            if "empty" in parts and options.seconds:
                await measure_cost(running, options.seconds)
            if "failover" not in parts or options.nodes < 3 or not options.failovers:
                return
            for name, silent in (("killed", False), ("silent", True)):
                took = [await measure_failover(running, silent=silent) for _ in range(options.failovers)]
                sys.stdout.write(f"leader {name}: median {statistics.median(took):.2f} s, worst {max(took):.2f} s\n")


if __name__ == "__main__":
    asyncio.run(main())
