"""`scripts/bench groups`: folders, also against rclone; a model; a million files. See tests/bench/README.md."""

import argparse
import asyncio
import hashlib
import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
from aiohttp import web
from rich.console import Console

from ariacluster.client.client import NodeClient
from ariacluster.protocol.groups import LISTING_TIMEOUT_S, GroupCreate
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.aria2.binary import locate
from tests.bench.dispatch.lines import Line, Report, quantile, show
from tests.bench.dispatch.links import start_cluster
from tests.lab.downloads import all_completed
from tests.lab.host import LanOrigin
from tests.lab.lab import Lab
from tests.lab.test_handoff import lan
from tests.support import nodes, processes
from tests.support.servers import nginx
from tests.support.servers.folder_servers import find_program
from tests.support.servers.origin import content
from tests.support.waiting import until

PARTS = ("folder", "copies", "uplinks", "model", "huge")

TRANSFERS = 8
FILE_BYTES = 10_000
FILES_PER_FOLDER = 500
ROUND_TRIP_S = 0.02

UPLINK, LAN = "100mbit", "1gbit"
HUB_PORT = 8099

HUGE_FILE_BYTES = 1_000


def write_files(folder: Path, count: int, size: int) -> None:
    """The files of each subfolder are hard links to one, because only their number matters."""
    for number in range(count):
        path = folder / f"part{number // FILES_PER_FOLDER}" / f"{number}.bin"
        if number % FILES_PER_FOLDER == 0:
            path.parent.mkdir(parents=True)
            (first := path).write_bytes(os.urandom(size))
        else:
            path.hardlink_to(first)
    os.sync()


@asynccontextmanager
async def delayed(port: int) -> AsyncIterator[int]:
    """Yield the port of a relay to `port` that holds each request for `ROUND_TRIP_S`."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
        with suppress(OSError):
            while block := await reader.read(65_536):
                await asyncio.sleep(delay_s)
                writer.write(block)
        writer.close()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        responses, requests = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, requests, ROUND_TRIP_S), copy(responses, writer, 0))

    async with await asyncio.start_server(relay, "127.0.0.1") as server:
        yield server.sockets[0].getsockname()[1]


async def download(node: nodes.Node, url: str, **defaults: Any) -> float:
    """Return the seconds from the request until the folder is completed."""
    began = time.perf_counter()
    async with NodeClient(f"http://{node.address}", deadline=LISTING_TIMEOUT_S) as client:
        group = (await client.add_group(GroupCreate(url=url, defaults=TaskCreate(**defaults)))).task.id
    while (status := (await node.get(f"/tasks/{group}"))[1]["status"]) != "completed":
        assert status != "failed"
        await asyncio.sleep(0.1)
    return time.perf_counter() - began


async def time_nodes(target: Path, url: str, count: int = 1, **defaults: Any) -> float:
    async with nodes.cluster(target, count) as cluster:
        return await download(cluster.nodes[0], url, **defaults)


async def time_program(target: Path, *command: str) -> float:
    began = time.perf_counter()
    async with processes.running(list(command), target) as program:
        await program.wait(timeout=600)
    return time.perf_counter() - began


async def medians(
    work: Path, programs: dict[str, Callable[[Path], Awaitable[float]]], count: int, rounds: int
) -> dict[str, float]:
    """Run the programs in turn, each with a new folder, and return the median seconds of each."""
    times = defaultdict(list)
    for name, run in rounds * [*programs.items()]:
        target = Path(tempfile.mkdtemp(dir=work))
        times[name].append(await run(target))
        arrived = len(list(target.rglob("part*/*.bin")))
        assert arrived == count * (3 if name == "three nodes" else 1), (name, arrived)
        os.sync()  # Only the node syncs its files. The system would write those of rclone during the next round.
    return {name: statistics.median(seconds) for name, seconds in times.items()}


async def folder(work: Path, count: int, rounds: int) -> list[Line]:
    """Compare the time of a new node with that of `rclone copy`. The ratio is ours to rclone's."""

    async def compare(what: str, port: int, connections: int | None, aim: str) -> Line:
        url = f"http://127.0.0.1:{port}/files/set/"
        rclone = [find_program("rclone"), "copy", f"--http-url={url}", ":http:"]
        options = {}
        if connections:
            rclone.append(f"--transfers={connections}")
            options["split"] = str(connections)
        programs: dict[str, Callable[[Path], Awaitable[float]]] = {
            "node": lambda target: time_nodes(target, url, options=options),
            "rclone": lambda target: time_program(target, *rclone, str(target)),
        }
        ours, theirs = (await medians(work, programs, count, rounds)).values()
        return Line(part="folder", what=what, ours=ours, best=theirs, unit="s", ratio=ours / theirs, aim=aim)

    async with nginx.origin(work / "served", work / "nginx") as server, delayed(server.port) as far_port:
        far = f"{count:,} files, {ROUND_TRIP_S * 1000:.0f} ms per request"
        return [
            await compare(f"{far}, {TRANSFERS} connections", far_port, TRANSFERS, "≤ 1"),
            await compare(f"{far}, defaults", far_port, None, "≤ 0.5"),
            await compare(f"{count:,} files, loopback, {TRANSFERS} connections", server.port, TRANSFERS, "≤ 3"),
        ]


async def copies(work: Path, count: int, rounds: int) -> list[Line]:
    """Compare three nodes and `copies: all` with one node. All share this machine's cores and its disk."""
    async with nginx.origin(work / "served", work / "nginx") as server:
        programs: dict[str, Callable[[Path], Awaitable[float]]] = {
            "three nodes": lambda target: time_nodes(target, server.url("set/"), 3, copies="all"),
            "one node": lambda target: time_nodes(target, server.url("set/")),
        }
        three, one = (await medians(work, programs, count, rounds)).values()
    what = f"{count:,} files to three nodes, against one"
    return [Line(part="copies", what=what, ours=three, best=one, unit="s", ratio=three / one, aim="≤ 2")]


async def uplinks(count: int) -> list[Line]:
    """Fetch small files through three uplinks, and then with the relays turned off."""
    async with Lab(hosts=3) as lab:
        origin, owner = await lab.origin(), lab.hosts[0]
        await start_cluster(lab)
        for host in lab.hosts:
            await host.shape_uplink(origin, "20mbit")
        times = []
        for name, relay in {"relayed": True, "alone": False}.items():
            path = f"/bytes/100000/{name}/"
            links = "".join(f'<a href="{number}.bin">{number}.bin</a>' for number in range(count))
            url = origin.put(path, f"<title>Index of {path}</title>{links}".encode(), "text/html")
            await owner.request("PATCH", "/settings", {"relay": relay})
            began = time.perf_counter()
            await all_completed(lab, owner, [(await owner.post("/groups", {"url": url}))["task"]["id"]], timeout=600)
            times.append(time.perf_counter() - began)
    (three, one), what = times, f"{count:,} files of 100 kB, speed of three uplinks against one"
    return [Line(part="uplinks", what=what, ours=three, best=one, unit="s", ratio=one / three, aim="≥ 2.5")]


@asynccontextmanager
async def hub_for(origin: LanOrigin, sizes: dict[str, int]) -> AsyncIterator[str]:
    """Yield the address of a hub with one model. It redirects downloads to the origin, which counts their bytes."""
    paths = {name: f"/bytes/{size}/{name}" for name, size in sizes.items()}
    digests = {
        name: hashlib.sha256(b"".join(content(paths[name], 0, size))).hexdigest() for name, size in sizes.items()
    }
    tree = [
        {"type": "file", "path": name, "size": size, "lfs": {"oid": digests[name], "size": size}}
        for name, size in sizes.items()
    ]

    async def answer(request: web.BaseRequest) -> web.Response:
        if "/resolve/" in request.path:
            raise web.HTTPFound(origin.url(paths[request.url.name]))
        return web.json_response(tree if "/tree/" in request.path else {"sha": 40 * "a"})

    listener, runner = await origin.host.socket(), web.ServerRunner(web.Server(answer))
    listener.bind((origin.host.address, HUB_PORT))
    await runner.setup()
    await web.SockSite(runner, listener).start()
    try:
        yield f"http://{origin.host.address}:{HUB_PORT}"
    finally:
        await runner.cleanup()


async def model(size: int, shards: int) -> list[Line]:
    """Compare `copies: all` with an aria2c on each of four hosts that share the uplink."""
    sizes = {f"model-{number}.safetensors": size // shards for number in range(shards)}
    sizes |= {"config.json": 1_000, "tokenizer.json": 2_000_000}
    aria2c = str((await locate()).path)
    async with lan(4, ()) as (lab, origin), hub_for(origin, sizes) as hub:
        await origin.host.shape(UPLINK)
        for host in lab.hosts:
            await host.shape(LAN)

        async def is_everywhere() -> bool:
            return all((host.downloads / "model" / name).exists() for host in lab.hosts for name in sizes)

        began = time.perf_counter()
        await lab.hosts[0].post("/groups", {"url": "hf://org/model", "hub": hub, "defaults": {"copies": "all"}})
        await until(is_everywhere, "all hosts have the model", timeout=900)
        ours, sent, total = time.perf_counter() - began, sum(origin.served.values()) / 1e6, sum(sizes.values()) / 1e6
        links, began = [origin.url(f"/bytes/{size}/{name}") for name, size in sizes.items()], time.perf_counter()
        runs = await asyncio.gather(*(host.exec(aria2c, "-Z", "-d", str(host.downloads), *links) for host in lab.hosts))
        best = time.perf_counter() - began
        assert not any(run.code for run in runs), runs
    return [
        Line(
            part="model",
            what="against 4 separate downloads",
            ours=ours,
            best=best,
            unit="s",
            ratio=best / ours,
            aim="≥ 3.5",
        ),
        Line(
            part="model", what="sent by the origin", ours=sent, best=total, unit="MB", ratio=sent / total, aim="≤ 1.01"
        ),
    ]


async def huge(work: Path, count: int) -> list[Line]:
    """Download a huge folder to two nodes, after a small one for comparison, while a client repeats `GET /status`."""
    small = min(10_000, count // 10)
    write_files(work / "served/small", small, HUGE_FILE_BYTES)
    write_files(work / "served/huge", count, HUGE_FILE_BYTES)
    async with (
        nginx.origin(work / "served", work / "nginx") as server,
        nodes.cluster(work / "huge", 2, programs=2 * [nodes.UNFORKED]) as cluster,
    ):
        first, waits_ms = cluster.nodes[0], []

        async def cpu_per_file(name: str, files: int) -> tuple[float, float]:
            """Return the seconds of the download, and the milliseconds of CPU per file in the first node."""
            process = psutil.Process(first.process.pid)
            before = sum(process.cpu_times()[:2])
            running = asyncio.create_task(download(first, server.url(f"{name}/"), copies="all"))
            while not running.done():
                asked = time.perf_counter()
                assert (await first.get("/status"))[0] == 200
                waits_ms.append(1000 * (time.perf_counter() - asked))
                await asyncio.wait([running], timeout=0.1)
            return running.result(), 1000 * (sum(process.cpu_times()[:2]) - before) / files

        _, usual = await cpu_per_file("small", small)
        seconds, cost = await cpu_per_file("huge", count)
        peaks = [peak_megabytes(node.process.pid) for node in cluster.nodes]
        await first.stop()
        began = time.perf_counter()
        await first.start("--no-mdns")
        await first.ready()
        restart = time.perf_counter() - began
    what = f"CPU per file, against {small:,} files"
    return [
        Line(part="huge", what=f"{count:,} files to two nodes", ours=seconds, unit="s"),
        Line(part="huge", what=what, ours=cost, best=usual, unit="ms", ratio=cost / usual, aim="≤ 1"),
        Line(part="huge", what="peak memory of the node that downloads", ours=peaks[0], unit="MB", aim="≤ 250 MB"),
        Line(part="huge", what="peak memory of the node that copies", ours=peaks[1], unit="MB", aim="≤ 250 MB"),
        Line(part="huge", what="GET /status meanwhile, p99", ours=quantile(waits_ms, 0.99), unit="ms", aim="≤ 100 ms"),
        Line(part="huge", what="restart", ours=restart, unit="s", aim="≤ 5 s"),
    ]


def peak_megabytes(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


async def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench groups", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the work; a hundredth of the huge folder")
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part")
    parser.add_argument("--rounds", type=int, default=1, help="rounds of the parts folder and copies")
    parser.add_argument("--shards", type=int, default=2, help="large files of the model")
    arguments = parser.parse_args()
    scale, parts = 1 if arguments.quick else 10, arguments.only or PARTS
    report = Report(size="quick" if arguments.quick else "full", cores=os.cpu_count() or 0, load=os.getloadavg()[0])
    began = time.perf_counter()
    with tempfile.TemporaryDirectory() as work:
        if {"folder", "copies"} & set(parts):
            write_files(Path(work) / "served/set", 1_000 * scale, FILE_BYTES)
        if "folder" in parts:
            report.lines += await folder(Path(work), 1_000 * scale, arguments.rounds)
        if "copies" in parts:
            report.lines += await copies(Path(work), 1_000 * scale, arguments.rounds)
        if "uplinks" in parts:
            report.lines += await uplinks(100 * scale)
        if "model" in parts:
            report.lines += await model(100_000_000 * scale, arguments.shards)
        if "huge" in parts:
            report.lines += await huge(Path(work), 10_000 * scale**2)
        # Deleting millions of files takes minutes, so the results come first.
        report.seconds = time.perf_counter() - began
        show(report, Console(width=120), title="Groups")


if __name__ == "__main__":
    asyncio.run(main())
