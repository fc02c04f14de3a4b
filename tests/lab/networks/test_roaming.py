"""A laptop moves between cable, Wi-Fi and VPN while it gets a copy. `pytest -s` shows the seconds and bytes."""

import sys
import time

import pytest

from tests.lab import available
from tests.lab.downloads import all_completed, submit
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.test_away import start_laptop

from .equipment import CABLE, TUNNEL, WIFI, Internet, add_wifi, pull_cable, received_bytes, shell
from .steps import all_online, copy_advances, has_file, reaches, start

pytestmark = [pytest.mark.integration, pytest.mark.slow, available.networks_needed]

SIZE = 60_000_000
RATE = "24mbit"
PART = SIZE // 5

OVERHEAD = SIZE // 6
"""Bytes for headers, and for data that is on its way when a path ends. A copy that starts over repeats more: a whole `PART`."""

BUFFERED = 2_000_000
"""A copy that has written this much more is running again, and is not just emptying its buffers."""


async def begin_copy(lab: Lab, origin: LanOrigin, nas: Host, laptop: Host) -> str:
    """Start both nodes and a slow copy to the laptop. Return the id of the task once a `PART` has arrived."""
    await start(lab, nas)
    await start_laptop(laptop)
    await all_online(lab, nas, laptop)
    task_id = await submit(nas, origin, "big", size=SIZE, node=nas.name)
    await all_completed(lab, nas, [task_id])
    await nas.shape(RATE)
    await nas.post(f"/tasks/{task_id}/copy", {"node": laptop.name})
    await copy_advances(lab, laptop, task_id, by=PART)
    return task_id


async def resumes(lab: Lab, laptop: Host, task_id: str) -> None:
    began = time.monotonic()
    await copy_advances(lab, laptop, task_id, by=BUFFERED)
    sys.stdout.write(f"The copy runs again after {time.monotonic() - began:.1f} s.\n")


async def test_copy_goes_on_over_wifi_when_the_cable_is_pulled() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        nas, laptop = lab.hosts
        internet = await Internet.create(lab, home=[nas, laptop])
        origin = await internet.origin()
        await add_wifi(lab, laptop, "10.77.0.102")
        await shell(laptop, f"ip route add default via {internet.home.router.address} dev {WIFI} metric 600")
        task_id = await begin_copy(lab, origin, nas, laptop)

        await pull_cable(laptop)
        await resumes(lab, laptop, task_id)
        await nas.shape(0)
        await has_file(lab, origin, laptop, "big", SIZE)
        cable, wifi = await received_bytes(laptop, CABLE), await received_bytes(laptop, WIFI)
        sys.stdout.write(f"Received {cable:,} bytes by cable and {wifi:,} by Wi-Fi, for {SIZE:,}.\n")
        assert min(cable, wifi) >= PART
        assert cable + wifi < SIZE + OVERHEAD


async def test_copy_follows_the_laptop_into_the_vpn_and_back_to_the_lan() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        nas, laptop = lab.hosts
        internet = await Internet.create(lab, home=[nas, laptop])
        origin = await internet.origin()
        await internet.join_vpn(nas)
        await internet.join_vpn(laptop)
        task_id = await begin_copy(lab, origin, nas, laptop)
        assert await received_bytes(laptop, TUNNEL) < BUFFERED, "the LAN beats a tunnel"

        await internet.move(laptop, internet.elsewhere)
        await resumes(lab, laptop, task_id)

        await internet.move(laptop, internet.home)
        await reaches(lab, laptop, nas, network="lan")
        tunnel = await received_bytes(laptop, TUNNEL)
        await resumes(lab, laptop, task_id)
        await nas.shape(0)
        await has_file(lab, origin, laptop, "big", SIZE)
        total = await received_bytes(laptop, CABLE)
        sys.stdout.write(f"Received {total:,} bytes for {SIZE:,}, of which {tunnel:,} came through the tunnel.\n")
        assert await received_bytes(laptop, TUNNEL) - tunnel < BUFFERED, "the copy has stayed in the tunnel"
        assert total < SIZE + OVERHEAD
