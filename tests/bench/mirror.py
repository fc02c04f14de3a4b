"""`scripts/bench mirror`: a stored file and a new one through the mirror of Hugging Face. See tests/bench/README.md."""

import argparse
import asyncio
import os
import shutil
import statistics
import tempfile
import time
from pathlib import Path

import aiohttp
from rich.console import Console

from tests.bench.dispatch.lines import Line, Report, show
from tests.bench.downloads.testbed import cpu_of_command, cpu_of_family, cpu_until_quiet
from tests.integration.models.hub_mirror_steps import MB, WEIGHTS, add_model, endpoint, resolve, upstream
from tests.support import nodes
from tests.support.hub_client import HubClient
from tests.support.nodes import Cluster

PARTS = ("stored", "cpu", "new")

HUB_BYTES_PER_S = 12_500_000
"""100 Mbit/s."""


def compare(part: str, what: str, size: int, ours_s: list[float], best_s: list[float]) -> Line:
    ours, best = size / MB / statistics.median(ours_s), size / MB / statistics.median(best_s)
    return Line(part=part, what=what, ours=ours, best=best, unit="MB/s", ratio=ours / best, aim="≥ 0.9")


async def time_request(url: str, size: int) -> float:
    began, length = time.perf_counter(), 0
    async with aiohttp.ClientSession() as session, session.get(url, raise_for_status=True) as response:
        async for block in response.content.iter_any():
            length += len(block)
    assert length == size
    return time.perf_counter() - began


async def stored(cluster: Cluster, size: int, rounds: int) -> list[Line]:
    """Compare the mirror with the route for files, on the node that has the file and on another one."""
    keeper, other, _ = cluster.nodes
    lines = []
    async with upstream(cluster, {WEIGHTS: os.urandom(size)}) as served:
        group = await add_model(cluster, served, defaults={"node": keeper.name})
        for node, what in ((keeper, "from its node"), (other, "through another node")):
            mirror_s, route_s = [], []
            for _ in range(rounds):
                mirror_s.append(await time_request(f"{endpoint(node)}/{resolve(served, WEIGHTS)}", size))
                route_s.append(await time_request(f"http://{node.address}/tasks/{group['id']}/files/1", size))
            lines.append(
                compare("stored", f"{size // MB:,} MB {what}, against the file route", size, mirror_s, route_s)
            )
    return lines


async def cpu(cluster: Cluster, size: int, rounds: int) -> list[Line]:
    """Compare the CPU time of the node that has a file with that of the curl that reads it."""
    keeper, taken = cluster.nodes[0], []

    def used() -> float:
        return cpu_of_family(keeper.process.pid)

    async with upstream(cluster, {WEIGHTS: os.urandom(size)}) as served:
        await add_model(cluster, served, defaults={"node": keeper.name})
        link = f"{endpoint(keeper)}/{resolve(served, WEIGHTS)}"
        await cpu_until_quiet(used)
        for _ in range(rounds):
            before = used()
            curl_s = await cpu_of_command("curl", "--silent", "--fail", "--noproxy", "*", "--output", os.devnull, link)
            taken.append(((await cpu_until_quiet(used) - before) * 1e9 / size, curl_s * 1e9 / size))
    ours, best = map(statistics.median, zip(*taken, strict=True))
    ratio = statistics.median(node / curl for node, curl in taken)
    what = f"{size // MB:,} MB from its node, against curl"
    return [Line(part="CPU", what=what, ours=ours, best=best, unit="s/GB", ratio=ratio, aim="≤ 3.2")]


async def time_client(home: Path, hub: str, repository: str, size: int) -> float:
    began = time.perf_counter()
    snapshot = await HubClient(home, hub).download(repository)
    seconds = time.perf_counter() - began
    assert (snapshot / WEIGHTS).stat().st_size == size
    shutil.rmtree(home)
    return seconds


async def new(cluster: Cluster, home: Path, size: int, rounds: int) -> list[Line]:
    """Compare `hf download` through the mirror with the same command straight from the hub."""
    mirror_s, direct_s, sent = [], [], 0
    for number in range(rounds):
        async with upstream(cluster, {WEIGHTS: os.urandom(size)}) as served:
            served.rate, served.has_xet = HUB_BYTES_PER_S, False
            node = cluster.nodes[number % len(cluster.nodes)]
            mirror_s.append(await time_client(home, endpoint(node), served.repository, size))
            sent += served.sent[WEIGHTS]
            direct_s.append(await time_client(home, served.site.url, served.repository, size))
    return [
        compare("new", f"{size // MB:,} MB at 100 Mbit/s, against the hub itself", size, mirror_s, direct_s),
        Line(
            part="new",
            what="sent by the hub, beyond the size",
            ours=100 * (sent / rounds / size - 1),
            unit="%",
            aim="≤ 1 %",
        ),
    ]


async def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench mirror", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the sizes")
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of each comparison; the medians count")
    parser.add_argument("--node", default=str(nodes.PROGRAM), help="the ariacluster-node of another version")
    arguments = parser.parse_args()
    scale, parts = 1 if arguments.quick else 10, arguments.only or PARTS
    report = Report(size="quick" if arguments.quick else "full", cores=os.cpu_count() or 0, load=os.getloadavg()[0])
    began = time.perf_counter()
    with tempfile.TemporaryDirectory() as work:
        async with nodes.cluster(Path(work), programs=[[arguments.node]] * 3) as cluster:
            if "stored" in parts:
                report.lines += await stored(cluster, 100 * MB * scale, arguments.rounds)
            if "cpu" in parts:
                report.lines += await cpu(cluster, 100 * MB * scale, arguments.rounds)
            if "new" in parts:
                report.lines += await new(cluster, Path(work, "client"), 50 * MB * scale, arguments.rounds)
    report.seconds = time.perf_counter() - began
    show(report, Console(width=120), title="Mirror")


if __name__ == "__main__":
    asyncio.run(main())
