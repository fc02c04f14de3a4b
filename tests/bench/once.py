"""`scripts/bench once`: the bytes that the origin sends, against the size of a download. See tests/bench/README.md."""

import asyncio
import hashlib
import itertools
import secrets
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from tests.bench.dispatch.lines import Line
from tests.bench.dispatch.parts import Parts, parser_of, progress, run_parts
from tests.bench.downloads.testbed import TIMEOUT_S, cpu_of_family, cpu_until_quiet
from tests.integration.files import steps
from tests.integration.models.hub_mirror_steps import (
    MB,
    WEIGHTS,
    add_model,
    fetch,
    new_bytes,
    request,
    resolve,
    upstream,
)
from tests.support import nodes
from tests.support.hub_client import HubClient
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub
from tests.support.servers.origin import Origin, serving
from tests.support.waiting import until

PARTS = ("file", "shards", "order", "ranges", "headers", "home", "time", "cpu")

KILL_AT_SHARE = 0.9
SECOND_BEGINS_AT_SHARE = 0.1
"""The second request for a model comes when the hub has sent this share of it."""

HEADER_BYTES = 100_000
CONNECTION_BYTES_PER_S = 4 * MB
QUIET_S = 1.5
"""The hub has sent everything if it sends nothing for so long."""


class Work(NamedTuple):
    """A size in bytes, and the bytes per second of the line to the origin."""

    size: int
    rate: int


class Sizes(NamedTuple):
    """The work of each kind of part, and the rounds of each comparison."""

    killed: Work
    mirrored: Work
    followed: Work
    rounds: int


FULL = Sizes(Work(1_000 * MB, 50 * MB), Work(160 * MB, 25 * MB), Work(160 * MB, 50 * MB), rounds=2)
QUICK = Sizes(Work(100 * MB, 30 * MB), Work(32 * MB, 16 * MB), Work(40 * MB, 25 * MB), rounds=1)


@asynccontextmanager
async def new_cluster(program: Path) -> AsyncIterator[Cluster]:
    """Run three nodes, each with a cache of Hugging Face of its own."""
    with tempfile.TemporaryDirectory(prefix="bench-") as work:
        names = ["node1", "node2", "node3"]
        programs = [["env", f"ARIACLUSTER_HF_CACHE={work}/{name}/hf/hub", str(program)] for name in names]
        async with nodes.cluster(Path(work), names=names, programs=programs) as cluster:
            yield cluster


def new_shards(size: int, count: int) -> dict[str, bytes]:
    return {f"model-{number}.safetensors": new_bytes(size // count) for number in range(count)}


def new_path(size: int) -> str:
    """Return the path of a new file at an `Origin`."""
    return f"/bytes/{size}/{secrets.token_hex(4)}.bin"


def sent_line(part: str, what: str, sent: int, size: int, aim: float) -> Line:
    progress(f"{what}: {sent / MB:,.1f} of {size / MB:,.0f} MB")
    return Line(part=part, what=f"{size / MB:,.0f} MB, {what}", ours=sent / size, unit="× size", aim=f"≤ {aim}")


async def sent_until_quiet(served: Hub) -> int:
    """Return the bytes that the hub has sent, including those of downloads that outlast their readers."""
    before = -1
    while before != served.sent.total():
        before = served.sent.total()
        await asyncio.sleep(QUIET_S)
    return before


async def until_sent(sent: Callable[[], int], least: float) -> None:
    await until(lambda: sent() >= least, f"the origin has sent {least:,.0f} bytes", timeout=TIMEOUT_S)


async def kill_downloader(cluster: Cluster, task: Any) -> None:
    """Kill the node of a running download, and start it again once another one has completed that."""
    running = await steps.ask(cluster.nodes[0], "GET", f"/tasks/{task['id']}")
    assert running["status"] == "downloading", running["status"]
    victim = cluster.node(running["node_name"])
    await victim.kill()
    try:
        [finished] = await cluster.finished([task["id"]], timeout=TIMEOUT_S)
    finally:
        await steps.restart(cluster, victim)
    assert finished["status"] == "completed", finished["reason"]


def sha256_at_home(cluster: Cluster, name: str) -> str:
    """Return the digest of the finished file with this name."""
    paths = (path for node in cluster.nodes for path in node.downloads.rglob(name))
    with next(path for path in paths if ".ariacluster" not in path.parts).open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


async def killed_file(cluster: Cluster, work: Work) -> list[Line]:
    """Kill the node of a single file that has a second copy."""
    async with serving() as web:
        path = new_path(work.size)
        task = await steps.ask(cluster.nodes[0], "POST", "/tasks", {"url": web.url(path, link=work.rate), "copies": 2})
        await until_sent(web.served.total, KILL_AT_SHARE * work.size)
        await kill_downloader(cluster, task)
        assert sha256_at_home(cluster, Path(path).name) == web.sha256(path)
        await steps.delete(cluster.nodes[0], task)
        return [sent_line("file", "two copies, killed at 90 %", web.served.total(), work.size, 1.1)]


async def killed_shards(cluster: Cluster, work: Work) -> list[Line]:
    """Kill the node of a model that has a second copy."""
    files = new_shards(work.size, 4)
    async with upstream(cluster, files) as served:
        served.rate = work.rate
        model = {"url": f"hf://{served.repository}", "defaults": {"copies": 2}}
        added = await steps.ask(cluster.nodes[0], "POST", "/groups", model)
        await until_sent(served.sent.total, KILL_AT_SHARE * work.size)
        await kill_downloader(cluster, added["task"])
        for name, content in files.items():
            assert sha256_at_home(cluster, name) == hashlib.sha256(content).hexdigest()
        return [sent_line("shards", "four shards, two copies, killed at 90 %", served.sent.total(), work.size, 1.1)]


async def fetch_all(node: Node, served: Hub, files: Mapping[str, bytes]) -> None:
    """Read all files from the mirror at once, as `snapshot_download` does."""
    bodies = await asyncio.gather(*(fetch(node, served, name) for name in files))
    assert bodies == list(files.values())


async def both_orders(cluster: Cluster, work: Work) -> list[Line]:
    """Add a model on one node and read it from the mirror of another, the second while the first is running."""
    lines = []
    adder, mirror, _ = cluster.nodes
    for what, is_added_first in (("add, then the mirror", True), ("the mirror, then add", False)):
        files = new_shards(work.size, 8)
        async with upstream(cluster, files) as served, asyncio.TaskGroup() as running:
            served.rate = work.rate
            adding = add_model(cluster, served, defaults={"node": adder.name})
            reading = fetch_all(mirror, served, files)
            first, second = (adding, reading) if is_added_first else (reading, adding)
            begun = running.create_task(first)
            await until_sent(served.sent.total, SECOND_BEGINS_AT_SHARE * work.size)
            await asyncio.gather(begun, second)
            lines.append(sent_line("order", what, await sent_until_quiet(served), work.size, 1.1))
    return lines


async def read_range(node: Node, served: Hub, name: str, content: bytes, start: int, stop: int) -> None:
    reply = await request(node, resolve(served, name), headers={"Range": f"bytes={start}-{stop - 1}"})
    assert reply.status == 206, reply.status
    assert reply.body == content[start:stop]


async def ranges(cluster: Cluster, work: Work) -> list[Line]:
    """Read a new file in eight ranges at once, from the mirror of each node."""
    content = new_bytes(work.size)
    spans = list(itertools.pairwise(work.size * number // 8 for number in range(9)))
    async with upstream(cluster, {WEIGHTS: content}) as served:
        served.rate = work.rate
        await asyncio.gather(
            *(read_range(node, served, WEIGHTS, content, *span) for node in cluster.nodes for span in spans)
        )
        what = "three clients at three nodes, eight ranges each"
        return [sent_line("ranges", what, await sent_until_quiet(served), work.size, 1.1)]


async def headers(cluster: Cluster) -> list[Line]:
    """Read only the first bytes of new files from the mirror, as `get_safetensors_metadata` does."""
    size = 80 * MB
    files = new_shards(size, 4)
    async with upstream(cluster, files) as served:
        for name, content in files.items():
            await read_range(cluster.nodes[0], served, name, content, 0, HEADER_BYTES)
        return [sent_line("headers", "the first 100 kB of four shards", await sent_until_quiet(served), size, 0.01)]


async def at_home(cluster: Cluster, size: int) -> list[Line]:
    """Ask for a model that is already on a disk of the cluster. Only the bytes of this second time count."""
    first, second, _ = cluster.nodes
    async with upstream(cluster, new_shards(size, 4)) as served:
        served.has_xet = False
        await HubClient(second.data.parent / "hf", served.site.url).snapshot_download(served.repository)
        served.sent.clear()
        await add_model(cluster, served, defaults={"node": first.name, "copies": "all"})
        cached = sent_line("home", "add; it is in another node's cache", served.sent.total(), size, 0.01)
    files = new_shards(size, 4)
    async with upstream(cluster, files) as served:
        group = await add_model(cluster, served, defaults={"node": first.name})
        await steps.ask(second, "DELETE", f"/tasks/{group['id']}")
        served.sent.clear()
        await fetch_all(second, served, files)
        removed = sent_line("home", "the mirror; it was removed from the list", served.sent.total(), size, 0.01)
    return [cached, removed]


async def until_stored(node: Node, path: str) -> None:
    await until((node.downloads / Path(path).name).exists, f"{node.name} has the file", timeout=TIMEOUT_S)


async def time_download(cluster: Cluster, web: Origin, size: int, limit: Mapping[str, int], copies: int) -> float:
    """Return the seconds from the first byte of a download until its node has the file."""
    node, path = cluster.nodes[0], new_path(size)
    task = await steps.add(node, web.url(path, **limit), copies=copies)
    await until_sent(lambda: web.served[path], 1)
    began = time.perf_counter()
    await until_stored(node, path)
    seconds = time.perf_counter() - began
    await steps.task_when(node, task, lambda found: len(steps.holders(found)) == copies, "all copies are stored")
    await steps.delete(node, task)
    return seconds


def compare(part: str, what: str, taken: list[tuple[float, float]], aim: str) -> Line:
    ours, best = map(median, zip(*taken, strict=True))
    return Line(part=part, what=what, ours=ours, best=best, unit="s", ratio=ours / best, aim=aim)


async def follower_time(cluster: Cluster, work: Work, rounds: int) -> list[Line]:
    """Compare the time of a download that another node follows with that of one without a follower."""
    servers = {
        f"{work.rate // MB} MB/s": (work.size, {"link": work.rate}),
        f"{CONNECTION_BYTES_PER_S // MB} MB/s per connection": (work.size // 2, {"rate": CONNECTION_BYTES_PER_S}),
    }
    lines = []
    async with serving() as web:
        for server, (size, limit) in servers.items():
            taken = []
            for _ in range(rounds):
                alone_s = await time_download(cluster, web, size, limit, copies=1)
                followed_s = await time_download(cluster, web, size, limit, copies=2)
                taken.append((followed_s, alone_s))
            lines.append(compare("time", f"{size // MB} MB at {server}, two copies against one", taken, "≤ 1"))
    return lines


async def delivery_cpu(cluster: Cluster, work: Work, rounds: int) -> list[Line]:
    """Compare the CPU time of all nodes and aria2c for a delivery with that for a download and a later copy."""
    async with serving() as web:
        source, target, _ = cluster.nodes

        def used() -> float:
            return cpu_of_family(*(node.process.pid for node in cluster.nodes))

        async def cpu_of(*, is_delivery: bool) -> float:
            path, before = new_path(work.size), used()
            link = web.url(path, link=work.rate)
            if is_delivery:
                await steps.add(source, link, deliver_to=target.name)
            else:
                await steps.copy(await steps.download(source, link), source, target)
            await until_stored(target, path)
            return await cpu_until_quiet(used) - before

        # Neither side should pay for the start of aria2c.
        await steps.download(source, web.url(new_path(steps.LARGE)))
        await cpu_until_quiet(used)
        taken = [(await cpu_of(is_delivery=True), await cpu_of(is_delivery=False)) for _ in range(rounds)]
    return [compare("cpu", f"{work.size // MB} MB delivered, against a download and a copy", taken, "≤ 1.2")]


async def main() -> int:
    parser = parser_of("once", __doc__, PARTS)
    parser.add_argument("--node", type=Path, default=nodes.PROGRAM, help="the ariacluster-node of another version")
    wanted = parser.parse_args()
    sizes = QUICK if wanted.quick else FULL
    async with new_cluster(wanted.node) as cluster:
        parts: Parts = {
            "file": lambda: killed_file(cluster, sizes.killed),
            "shards": lambda: killed_shards(cluster, sizes.killed),
            "order": lambda: both_orders(cluster, sizes.mirrored),
            "ranges": lambda: ranges(cluster, sizes.mirrored),
            "headers": lambda: headers(cluster),
            "home": lambda: at_home(cluster, sizes.mirrored.size),
            "time": lambda: follower_time(cluster, sizes.followed, sizes.rounds),
            "cpu": lambda: delivery_cpu(cluster, sizes.followed, sizes.rounds),
        }
        return await run_parts("Once over the internet", parts, wanted)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
