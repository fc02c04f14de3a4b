"""Spreading, copying, relaying and resuming files on shaped links."""

import time
from typing import Any

from tests.bench.dispatch.lines import Line
from tests.bench.downloads.testbed import cpu_of_family, cpu_until_quiet
from tests.lab.downloads import all_completed, submit
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.test_copies import arrived, interrupt_copy
from tests.lab.test_handoff import lan

HOSTS = 8
EQUAL, LAN = "50mbit", "1gbit"
"""The links while a file spreads, and otherwise. Eight faster hosts would wait for the cores of one machine."""

LAN_MB_S = 125.0
"""The headers of TCP, IP and Ethernet leave 0.956 of it."""

MIB = 1024 * 1024


async def spread(size: int, link: str) -> list[Line]:
    """Compare `copies: all` with a download to one host. The origin and all hosts have the same link."""
    async with lan(HOSTS, ()) as (lab, origin):
        for host in (origin.host, *lab.hosts):
            await host.shape(link)

        async def seconds(name: str, hosts: list[Host], **fields: Any) -> float:
            began = time.perf_counter()
            await submit(hosts[0], origin, name, size=size, node=hosts[0].name, options={}, **fields)
            await arrived(lab, name, *hosts, timeout=900)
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
    await all_completed(lab, first, [task_id], timeout=300)
    for host in lab.hosts:
        await host.shape(LAN)
    return task_id


async def copy(size: int) -> list[Line]:
    """Copy a file from one host to another."""
    async with lan(2) as (lab, origin):
        first, second = lab.hosts
        task_id = await download(lab, origin, size)
        await cpu_until_quiet(lambda: cpu_of_family(first.facts.pid))
        began = time.perf_counter()
        await first.post(f"/tasks/{task_id}/copy", {"node": second.name})
        await arrived(lab, "alone", second)
        speed = size / 1e6 / (time.perf_counter() - began)
    return [
        Line(part="copy", what="speed", ours=speed, best=LAN_MB_S, unit="MB/s", ratio=speed / LAN_MB_S, aim="≥ 0.9")
    ]


async def relay(size: int) -> list[Line]:
    """Read a file from its node and through another one. Then interrupt copies."""
    async with lan(4) as (lab, origin):
        holder, _, other, reader = lab.hosts
        headers = {"Authorization": f"Bearer {await holder.create_token()}"}
        path = f"/tasks/{await download(lab, origin, size)}/files/1"

        async def speed(host: Host) -> float:
            began = time.perf_counter()
            async with (
                reader.session(host) as session,
                session.get(path, headers=headers, raise_for_status=True) as response,
            ):
                length = sum([len(block) async for block in response.content.iter_any()])
            return length / 1e6 / (time.perf_counter() - began)

        direct, relayed = [max([await speed(host) for _ in range(5)]) for host in (holder, other)]
        lines = [
            Line(
                part="relay", what="speed", ours=relayed, best=direct, unit="MB/s", ratio=relayed / direct, aim="≥ 0.8"
            )
        ]
        for role, victim in zip(("sender", "receiver"), lab.hosts, strict=False):
            twice = await interrupt_copy(lab, origin, size, victim) / MIB
            lines.append(Line(part="sent twice", what=f"{role} killed", ours=twice, unit="MiB", aim="≤ 12"))
    return lines
