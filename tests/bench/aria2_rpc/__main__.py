"""`scripts/bench aria2_rpc`: the same calls to a node and to a real aria2c. tests/bench/README.md describes what is measured.

Measures the CPU time of the server, which other programs on the machine hardly change.
"""

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import psutil
from rich.console import Console

from tests.bench.dispatch.lines import Line, Report, show
from tests.support import nodes, ports, processes
from tests.support.servers import torrent
from tests.support.servers.origin import Origin, serving
from tests.support.waiting import until

ACTIVE, WAITING, CLIENTS = 100, 1_000, 50
KEYS = ["gid", "totalLength", "completedLength", "uploadSpeed", "downloadSpeed", "connections", "numSeeders", "seeder",
        "status", "errorCode", "verifiedLength", "verifyIntegrityPending"]  # fmt: skip
"""The keys that AriaNg polls every second."""


class Server:
    """A server and its process. The CPU time used by its downloads is subtracted."""

    def __init__(self, session: aiohttp.ClientSession, url: str, pid: int) -> None:
        self._session = session
        self._url = url
        self._process = psutil.Process(pid)
        self._background = 0.0

    async def call(self, method: str, *parameters: Any) -> Any:
        body = json.dumps({"id": 1, "method": method, "params": parameters}).encode()
        async with self._session.post(self._url, data=body) as response:
            return msgspec.json.decode(await response.read())["result"]

    async def cpu_of(self, work: Callable[[], Awaitable[object]]) -> float:
        """Return the CPU seconds that the server needs for the work."""
        before, started = sum(self._process.cpu_times()[:2]), time.perf_counter()
        await work()
        used = sum(self._process.cpu_times()[:2]) - before
        return used - self._background * (time.perf_counter() - started)

    async def measure_background(self, seconds: float) -> None:
        """Measure the CPU use without calls, to subtract it later."""
        self._background = 0.0
        self._background = await self.cpu_of(lambda: asyncio.sleep(seconds)) / seconds

    async def cpu_per_call(self, count: int, method: str, *parameters: Any) -> float:
        """Return the CPU time of one call in ms, of `count` calls over four connections."""
        await self.call(method, *parameters)

        async def repeat() -> None:
            for _ in range(count // 4):
                await self.call(method, *parameters)

        return 1000 * await self.cpu_of(lambda: asyncio.gather(*(repeat() for _ in range(4)))) / count


async def fill(server: Server, web: Origin) -> None:
    """Add 100 slow downloads that run, and 1,000 that wait."""
    await server.call("aria2.changeGlobalOption", {"max-concurrent-downloads": str(ACTIVE)})
    calls = [
        {"methodName": "aria2.addUri", "params": [[web.url(f"/bytes/90000000/{n}.bin", rate=300)], {"split": "1"}]}
        for n in range(ACTIVE)
    ] + [
        {"methodName": "aria2.addUri", "params": [[web.url(f"/bytes/9/{n}.bin")], {"pause": "true"}]}
        for n in range(WAITING)
    ]
    await server.call("system.multicall", calls)

    async def all_run() -> bool:
        return len(await server.call("aria2.tellActive", ["gid"])) == ACTIVE

    await until(all_run, f"{ACTIVE} downloads run", timeout=120)


async def poll(server: Server, seconds: int) -> None:
    """Poll like 50 open AriaNg pages."""

    async def client() -> None:
        for _ in range(seconds):
            started = time.perf_counter()
            await server.call("aria2.getGlobalStat")
            await server.call("aria2.tellActive", KEYS)
            await asyncio.sleep(max(0.0, 1 - (time.perf_counter() - started)))

    await asyncio.gather(*(client() for _ in range(CLIENTS)))


async def measure(server: Server, web: Origin, quick: bool) -> dict[str, float]:
    count, seconds = (200, 3) if quick else (2_000, 15)
    taken = {"getVersion": await server.cpu_per_call(count, "aria2.getVersion")}
    idle = await server.cpu_of(lambda: poll(server, seconds))
    taken[f"{CLIENTS} clients, no downloads"] = 100 * idle / seconds
    await fill(server, web)
    await server.measure_background(seconds)
    gid = (await server.call("aria2.tellActive", ["gid"]))[0]["gid"]
    taken["tellStatus"] = await server.cpu_per_call(count, "aria2.tellStatus", gid, KEYS)
    taken[f"tellActive, {ACTIVE} tasks"] = await server.cpu_per_call(count // 5, "aria2.tellActive", KEYS)
    taken[f"tellWaiting, {WAITING:,} tasks"] = await server.cpu_per_call(count // 20, "aria2.tellWaiting", 0, WAITING)
    busy = await server.cpu_of(lambda: poll(server, seconds))
    taken[f"{CLIENTS} clients, {ACTIVE} downloads"] = 100 * busy / seconds
    return taken


async def run(quick: bool, report: Report) -> None:
    with tempfile.TemporaryDirectory(prefix="ariacluster-bench-") as work:
        port, folder = ports.free_port(), Path(work)
        command: list[str | Path] = [
            torrent.find_aria2c(), "--no-conf", "--enable-rpc", f"--rpc-listen-port={port}", f"--dir={folder}",
            "--file-allocation=none", *torrent.ALONE,
        ]  # fmt: skip
        async with (
            serving() as web,
            aiohttp.ClientSession() as session,
            processes.running(command, folder / "logs", name="aria2c") as aria2c,
        ):
            await asyncio.sleep(2)
            real = await measure(Server(session, f"http://127.0.0.1:{port}/jsonrpc", aria2c.pid), web, quick)
            await aria2c.stop()
            async with nodes.cluster(folder / "nodes", 1) as cluster:
                [node] = cluster.nodes
                server = Server(session, f"http://{node.address}/jsonrpc", node.process.pid)
                ours = await measure(server, web, quick)
    for what, value in ours.items():
        unit = "%" if "clients" in what else "ms"
        aim = {"%": "≤ 10 %", "ms": "≤ 0.5 ms" if "tasks" not in what else "≥ 0.5 of the best"}[unit]
        report.lines.append(
            Line(part="CPU", what=what, ours=value, unit=unit, best=real[what], ratio=real[what] / value, aim=aim)
        )


async def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench aria2_rpc", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer calls")
    parser.add_argument("-o", dest="format", choices=("table", "json"), default="table", help="output format")
    arguments = parser.parse_args()
    report = Report(size="quick" if arguments.quick else "full", cores=os.cpu_count() or 0, load=os.getloadavg()[0])
    started = time.perf_counter()
    await run(arguments.quick, report)
    report.seconds = time.perf_counter() - started
    if arguments.format == "json":
        sys.stdout.write(msgspec.json.encode(report).decode() + "\n")
    else:
        show(report, Console(width=120), title="aria2's RPC")
    return 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
