"""Copies between hosts continue where they stopped, whichever side crashes, and receivers pass their bytes on."""

import asyncio
import json
import re

import pytest

from tests.support.waiting import until

from . import available
from .downloads import STAGING, all_completed, found, submit
from .host import Host, LanOrigin
from .lab import Lab
from .test_handoff import ALLOWED, QUICK, lan

pytestmark = [pytest.mark.integration, available.needed]

HEADER_BYTES = {"ipv4": 52, "ipv6": 72}
"""IP and TCP with timestamps."""


async def arrived(lab: Lab, name: str, *hosts: Host, timeout: float | None = None) -> None:
    """Wait until these hosts have published the file."""

    async def is_there() -> bool:
        return len(found(hosts, name)) == len(hosts)

    await until(is_there, f"{name} is on {hosts}", timeout=timeout)


async def count_bytes(receiver: Host, name: str, sender: Host) -> None:
    """Begin to count what the sender's API sends to the receiver, at any address and also by call back."""
    [interface] = json.loads((await sender.exec("ip", "-json", "link", "show", "eth0")).output)
    from_api = f"ether saddr {interface['address']} tcp sport != 8001 tcp dport != 8001"
    rules = " ".join(f"meta nfproto {family} {from_api} counter;" for family in HEADER_BYTES)
    await receiver.exec("nft", f"table inet {name} {{ chain count {{ type filter hook input priority 0; {rules} }}; }}")


async def counted_bytes(receiver: Host, name: str) -> int:
    table = await receiver.exec("nft", f"list table inet {name}")
    counters = zip(HEADER_BYTES.values(), re.findall(r"packets (\d+) bytes (\d+)", table.output), strict=True)
    return sum(int(length) - header * int(packets) for header, (packets, length) in counters)


async def interrupt_copy(lab: Lab, origin: LanOrigin, size: int, victim: Host) -> int:
    """Copy a file from the first host to the second, and kill and restart `victim` meanwhile. Return how many more bytes than
    the file has went from the sender's API to the receiver."""
    sender, receiver, other, *_ = lab.hosts
    name = f"kill-{victim.name}"
    task_id = await submit(other, origin, name, size=size, node=sender.name)
    await all_completed(lab, other, [task_id])
    await count_bytes(receiver, name, sender)
    await other.post(f"/tasks/{task_id}/copy", {"node": receiver.name})

    async def has_part() -> bool:
        return any(
            part.stat().st_size > size // 3 for part in receiver.downloads.glob(f"{STAGING}/*/copies/{task_id}/1")
        )

    await until(has_part, "a third has arrived")
    await victim.kill()
    assert not found([receiver], name)
    await victim.start(*QUICK)
    await arrived(lab, name, receiver)
    assert await asyncio.to_thread((receiver.downloads / name).read_bytes) == origin.body(f"/bytes/{size}/{name}")
    return await counted_bytes(receiver, name) - size


@pytest.mark.serial
async def test_copy_is_passed_on_and_resumes_after_crash_of_either_side() -> None:
    """Both promises need a quiet machine.

    A receiver bypasses one that takes more than 1.5 s for a piece, and the test has only 2 s to interrupt each copy.
    """
    async with lan() as (lab, origin):
        first, *receivers = lab.hosts
        for receiver in receivers:
            await count_bytes(receiver, "spread", first)
        await submit(first, origin, "all", size=40_000_000, node=first.name, copies="all")
        await arrived(lab, "all", *lab.hosts)
        sent = sum([await counted_bytes(receiver, "spread") for receiver in receivers])
        assert 40_000_000 <= sent < 60_000_000, "the downloader has served both receivers"

        await lab.hosts[1].shape("32mbit")
        for victim in lab.hosts[:2]:
            assert 0 <= await interrupt_copy(lab, origin, 12_000_000, victim) <= ALLOWED
