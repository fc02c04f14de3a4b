"""`scripts/bench files`: spreading, relaying and resuming files on shaped links. See docs/benchmarks.md."""

import argparse
import asyncio
import os
import re
import time
from contextlib import AsyncExitStack
from typing import Any

import aiohttp
from rich.console import Console

from tests.bench.dispatch.lines import Line, Report, show
from tests.lab.downloads import all_completed, submit
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.test_copies import arrived, interrupt_copy
from tests.lab.test_handoff import lan

HOSTS = 8
EQUAL, LAN = "50mbit", "1gbit"
"""The links while a file spreads, and otherwise. Eight faster hosts would wait for the cores of one machine."""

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


async def copy(lab: Lab, origin: LanOrigin, size: int) -> tuple[str, list[Line]]:
    """Copy a file from the first host to the second. Return also the id of its task."""
    first, second, *_ = lab.hosts
    task_id = await submit(first, origin, "alone", size=size, node=first.name, options={})
    await all_completed(lab, first, [task_id], within=300)
    began = time.perf_counter()
    await first.post(f"/tasks/{task_id}/copy", {"node": second.name})
    await arrived(lab, "alone", second)
    return task_id, [Line(part="copy", what="speed", ours=size / 1e6 / (time.perf_counter() - began), unit="MB/s")]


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
    parser.add_argument("--quick", action="store_true", help="files of 100 MB instead of 500 and 200 MB")
    parser.add_argument("--link", default=EQUAL, help="the speed of all links while a file spreads, in tc's syntax")
    arguments = parser.parse_args()
    quick = arguments.quick
    size = 100_000_000 if quick else 200_000_000
    report = Report(size="quick" if quick else "full", cores=os.cpu_count() or 0, load=os.getloadavg()[0])
    began = time.perf_counter()
    report.lines = await spread(size if quick else 500_000_000, arguments.link)
    async with lan(4) as (lab, origin):
        for host in lab.hosts:
            await host.shape(LAN)
        task_id, lines = await copy(lab, origin, size)
        report.lines += lines + await relay(lab, task_id)
        for role, victim in zip(("sender", "receiver"), lab.hosts, strict=False):
            twice = await interrupt_copy(lab, origin, size, victim) / MIB
            report.lines.append(Line(part="sent twice", what=f"{role} killed", ours=twice, unit="MiB", aim="≤ 3"))
    report.seconds = time.perf_counter() - began
    show(report, Console(width=120), title="Files")


if __name__ == "__main__":
    asyncio.run(main())
