"""`scripts/bench groups`: a folder against rclone, a model on four hosts, and a huge group. See docs/benchmarks.md."""

import argparse
import asyncio
import hashlib
import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

from aiohttp import web
from rich.console import Console

from ariacluster.client.client import NodeClient
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskFilter
from ariacluster_node.aria2.binary import locate
from tests.bench.dispatch.lines import Line, Report, show
from tests.lab.host import LanOrigin
from tests.lab.test_handoff import lan
from tests.support import browser, nodes, ports, processes
from tests.support.servers import nginx
from tests.support.servers.folder_servers import find_program
from tests.support.servers.origin import content

T = TypeVar("T")

PARTS = ("folder", "model", "huge")

TRANSFERS = 8
FILE_BYTES = 10_000
FILES_PER_FOLDER = 500
ROUND_TRIP_S = 0.02

UPLINK, LAN = "100mbit", "1gbit"
HUB_PORT = 8099


def write_files(folder: Path, count: int, size: int) -> None:
    for number in range(count):
        path = folder / f"part{number // FILES_PER_FOLDER}" / f"{number}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(size))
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


async def time_node(target: Path, url: str) -> float:
    async with nodes.cluster(target, 1, slots=TRANSFERS) as cluster:
        [node], began = cluster.nodes, time.perf_counter()
        _, result = await node.post("/groups", {"url": url})
        while True:
            await asyncio.sleep(0.2)
            _, group = await node.get(f"/tasks/{result['task']['id']}")
            if group["status"] in ("completed", "failed"):
                return time.perf_counter() - began


async def time_program(target: Path, *command: str) -> float:
    began = time.perf_counter()
    async with processes.running(list(command), target) as program:
        await program.wait(timeout=600)
    return time.perf_counter() - began


async def compare_programs(work: Path, what: str, url: str, rounds: int) -> list[Line]:
    """Alternate between a new node, `rclone copy` and `aria2c -i`, and compare the medians.

    aria2c gets a list of the files, so it needs no listing.
    """
    paths = [path.relative_to(work / "served/set") for path in (work / "served/set").rglob("*.bin")]
    (work / "links").write_text("".join(f"{url}{path}\n out={path}\n" for path in paths))
    aria2c = str((await locate()).path)
    rclone = (find_program("rclone"), "copy", f"--transfers={TRANSFERS}", f"--http-url={url}", ":http:")
    programs: dict[str, Callable[[Path], Awaitable[float]]] = {
        "node": lambda target: time_node(target, url),
        "rclone": lambda target: time_program(target, *rclone, str(target)),
        "aria2c": lambda target: time_program(
            target, aria2c, "-q", "--file-allocation=none", f"-j{TRANSFERS}", f"-i{work}/links", f"-d{target}"
        ),
    }
    times = defaultdict(list)
    for name, run in rounds * [*programs.items()]:
        target = Path(tempfile.mkdtemp(dir=work))
        times[name].append(await run(target))
        assert len(list(target.rglob("part*/*.bin"))) == len(paths)
        os.sync()  # Only the node syncs its files. The system would write those of the others during the next round.
    ours = statistics.median(times.pop("node"))
    return [
        Line(part="folder", what=f"{what}, {name}", ours=ours, best=best, unit="s", ratio=best / ours, aim=aim)
        for name, best, aim in zip(times, map(statistics.median, times.values()), ("≥ 1", ""), strict=True)
    ]


async def folder(work: Path, count: int, rounds: int) -> list[Line]:
    write_files(work / "served/set", count, FILE_BYTES)
    lines = []
    async with nginx.origin(work / "served", work / "nginx") as server, delayed(server.port) as far_port:
        for route, port in {"loopback": server.port, f"{ROUND_TRIP_S * 1000:.0f} ms per request": far_port}.items():
            lines += await compare_programs(
                work, f"{count:,} files, {route}", f"http://127.0.0.1:{port}/files/set/", rounds
            )
    return lines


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
        await lab.until(is_everywhere, "all hosts have the model", within=900)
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
            aim="≥ 3",
        ),
        Line(
            part="model", what="sent by the origin", ours=sent, best=total, unit="MB", ratio=sent / total, aim="≤ 1.01"
        ),
    ]


async def huge(work: Path, count: int) -> list[Line]:
    """Time the list of tasks and the web app while a huge group is added, downloads, is paused and is removed."""
    write_files(work / "served/huge", count, 10)
    ui_port, lines = ports.free_port(), []
    node = nodes.Node("node", work, "bench")
    node.ui_port = ui_port

    async def timed(what: str, action: Coroutine[Any, Any, T]) -> T:
        began, running, waits = time.perf_counter(), asyncio.create_task(action), []
        while not running.done():
            asked = time.perf_counter()
            assert (await node.get("/tasks?sort=-active"))[0] == 200
            waits.append(1000 * (time.perf_counter() - asked))
            await asyncio.wait([running], timeout=0.05)
        lines.append(Line(part="huge", what=what, ours=time.perf_counter() - began, unit="s"))
        lines.append(Line(part="huge", what="  GET /tasks meanwhile, median", ours=statistics.median(waits), unit="ms"))
        lines.append(Line(part="huge", what="  slowest", ours=max(waits), unit="ms"))
        return running.result()

    async def open_page(tab: browser.Watched, path: str, text: str) -> None:
        await (await tab.open(path)).get_by_text(text).first.wait_for()

    await node.start("--no-mdns")
    try:
        await node.ready()
        async with (
            nginx.origin(work / "served", work / "nginx") as server,
            NodeClient(f"http://{node.address}", deadline=300) as client,
            browser.chromium() as chromium,
            browser.visiting(chromium, f"http://127.0.0.1:{ui_port}") as tab,
        ):
            group = (
                await timed(f"add {count:,} files", client.add_group(GroupCreate(url=server.url("huge/"))))
            ).task.id
            await timed("start the web app and open the list", open_page(tab, "/tasks", "huge"))
            await timed("open the group's files", open_page(tab, f"/tasks/{group}", ".bin"))
            await timed("download", asyncio.sleep(20))
            for action in ("pause", "delete"):
                await timed(action, client.bulk_action(action, TaskFilter(ids=[group])))
    finally:
        await node.stop()
    return lines


async def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench groups", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the files and bytes")
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part")
    parser.add_argument("--rounds", type=int, default=1, help="rounds against rclone")
    parser.add_argument("--shards", type=int, default=2, help="large files of the model")
    arguments = parser.parse_args()
    scale, parts = 1 if arguments.quick else 10, arguments.only or PARTS
    report = Report(size="quick" if arguments.quick else "full", cores=os.cpu_count() or 0, load=os.getloadavg()[0])
    began = time.perf_counter()
    with tempfile.TemporaryDirectory() as work:
        if "folder" in parts:
            report.lines += await folder(Path(work), 1_000 * scale, arguments.rounds)
        if "model" in parts:
            report.lines += await model(100_000_000 * scale, arguments.shards)
        if "huge" in parts:
            report.lines += await huge(Path(work), 10_000 * scale)
    report.seconds = time.perf_counter() - began
    show(report, Console(width=120), title="Groups")


if __name__ == "__main__":
    asyncio.run(main())
