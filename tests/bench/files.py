"""`scripts/bench files`: spreading, relaying and resuming files on shaped links. See docs/benchmarks.md."""

import argparse
import asyncio
import os
import re
import time
from contextlib import AsyncExitStack
from typing import Any

import aiohttp
import psutil
from rich.console import Console

from tests.bench.dispatch.lines import Line, Report, show
from tests.lab.downloads import all_completed, submit
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.test_copies import arrived, interrupt_copy
from tests.lab.test_handoff import lan

PARTS = ("spread", "copy", "relay")

HOSTS = 8
EQUAL, LAN = "50mbit", "1gbit"
"""The links while a file spreads, and otherwise. Eight faster hosts would wait for the cores of one machine."""

LAN_MB_S = 125.0
"""The headers of TCP, IP and Ethernet leave 0.956 of it."""

READERS = 50
NO_TIMEOUT = aiohttp.ClientTimeout()
MIB = 1024 * 1024


async def spread(size: int, link: str) -> list[Line]:
    """Compare `copies: all` with a download to one host. The origin and all hosts have the same link."""
    async with lan(HOSTS, ()) as (lab, origin):
        for host in (origin.host, *lab.hosts):
            await host.shape(link)

        async def seconds(name: str, hosts: list[Host], **fields: Any) -> float:
            began = time.perf_counter()
            await submit(hosts[0], origin, name, size=size, node=hosts[0].name, options={}, **fields)
            await arrived(lab, name, *hosts, within=900)
            return time.perf_counter() - began

        one, everywhere = await seconds("one", lab.hosts[:1]), await seconds("all", lab.hosts, copies="all")
        sent = {name: origin.served[f"/bytes/{size}/{name}"] / 1e6 for name in ("one", "all")}
    return [
        Line(
            part="spread",
            what=f"to {HOSTS} hosts, against one",
            ours=everywhere,
            best=one,
            unit="s",
            ratio=everywhere / one,
            aim="≤ 1.3",
        ),
        Line(
            part="spread",
            what="sent by the origin, against the size",
            ours=sent["all"],
            best=size / 1e6,
            unit="MB",
            ratio=1e6 * sent["all"] / size,
            aim="≤ 1.01",
        ),
    ]


async def download(lab: Lab, origin: LanOrigin, size: int) -> str:
    """Download the file `alone` to the first host, then limit all links to `LAN`. Return the id of the task."""
    first = lab.hosts[0]
    task_id = await submit(first, origin, "alone", size=size, node=first.name, options={})
    await all_completed(lab, first, [task_id], within=300)
    for host in lab.hosts:
        await host.shape(LAN)
    return task_id


async def copy(lab: Lab, task_id: str, size: int) -> list[Line]:
    """Copy the file `alone` from the first host to the second."""
    first, second = lab.hosts
    nodes = {"sender": psutil.Process(first.facts.pid), "receiver": psutil.Process(second.facts.pid)}
    before, began = {role: _cpu_seconds(node) for role, node in nodes.items()}, time.perf_counter()
    await first.post(f"/tasks/{task_id}/copy", {"node": second.name})
    await arrived(lab, "alone", second)
    speed = size / 1e6 / (time.perf_counter() - began)
    lines = [
        Line(part="copy", what="speed", ours=speed, best=LAN_MB_S, unit="MB/s", ratio=speed / LAN_MB_S, aim="≥ 0.9")
    ]
    for role, node in nodes.items():
        spent = _cpu_seconds(node) - before[role]
        lines.append(Line(part="copy", what=f"CPU time of the {role}", ours=spent * 1e9 / size, unit="s/GB"))
    return lines


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return times.user + times.system


async def relay(lab: Lab, task_id: str) -> list[Line]:
    """Read a file from its node and through another one, first at full speed and then with many slow readers."""
    holder, _, other, reader = lab.hosts
    path = f"/tasks/{task_id}/files/1"

    async def speed(host: Host) -> float:
        began = time.perf_counter()
        async with reader.session(host) as session, session.get(path, raise_for_status=True) as response:
            length = sum([len(block) async for block in response.content.iter_any()])
        return length / 1e6 / (time.perf_counter() - began)

    direct, relayed = [max([await speed(host) for _ in range(5)]) for host in (holder, other)]
    lines = [
        Line(part="relay", what="speed", ours=relayed, best=direct, unit="MB/s", ratio=relayed / direct, aim="≥ 0.8")
    ]
    before = {host: await _memory(host) for host in (holder, other)}
    async with AsyncExitStack() as stack:
        sessions = [await stack.enter_async_context(reader.session(other)) for _ in range(READERS)]
        responses = [await stack.enter_async_context(session.get(path, timeout=NO_TIMEOUT)) for session in sessions]
        for second in range(1, 91):
            await asyncio.gather(asyncio.sleep(1), *(response.content.readexactly(100_000) for response in responses))
            for role, host in (("sender", holder), ("relay", other)) if second in (30, 60, 90) else ():
                what = f"more memory of the {role} after {second} s"
                lines.append(
                    Line(part=f"{READERS} readers", what=what, ours=await _memory(host) - before[host], unit="MB")
                )
    return lines


async def _memory(host: Host) -> float:
    """Return the resident memory of the host's largest process, its node, in MB."""
    status = await host.exec("sh", "-c", "cat /proc/[0-9]*/status")
    return max(map(int, re.findall(r"VmRSS:\s*(\d+)", status.output))) * 1024 / 1e6


async def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench files", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="files of 100 MB instead of 200 to 1,000 MB")
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part")
    parser.add_argument("--link", default=EQUAL, help="the speed of all links while a file spreads, in tc's syntax")
    arguments = parser.parse_args()
    quick, parts = arguments.quick, arguments.only or PARTS
    size = 100_000_000 if quick else 200_000_000
    report = Report(size="quick" if quick else "full", cores=os.cpu_count() or 0, load=os.getloadavg()[0])
    began = time.perf_counter()
    if "spread" in parts:
        report.lines += await spread(size if quick else 500_000_000, arguments.link)
    if "copy" in parts:
        async with lan(2) as (lab, origin):
            large = size if quick else 1_000_000_000
            report.lines += await copy(lab, await download(lab, origin, large), large)
    if "relay" in parts:
        async with lan(4) as (lab, origin):
            report.lines += await relay(lab, await download(lab, origin, size))
            for role, victim in zip(("sender", "receiver"), lab.hosts, strict=False):
                twice = await interrupt_copy(lab, origin, size, victim) / MIB
                report.lines.append(Line(part="sent twice", what=f"{role} killed", ours=twice, unit="MiB", aim="≤ 3"))
    report.seconds = time.perf_counter() - began
    show(report, Console(width=120), title="Files")


if __name__ == "__main__":
    asyncio.run(main())
