"""The equipment blocks what it should. Otherwise, the other tests of this folder would prove nothing."""

import asyncio
import socket

import pytest

from tests.lab import available
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.support.waiting import guard

from .equipment import Internet, add_wifi, enable_firewall, make_container, pull_cable, shell

pytestmark = [pytest.mark.integration, pytest.mark.slow, available.networks_needed]

OPEN, OTHER = 7000, 7001


async def connect(source: Host, target: Host, address: str, port: int, timeout: float) -> None:
    ipv6 = ":" in address
    with await target.socket(ipv6=ipv6) as listener, await source.socket(ipv6=ipv6) as client:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("", port))
        listener.listen()
        await asyncio.wait_for(asyncio.get_running_loop().sock_connect(client, (address, port)), timeout)


async def reaches(source: Host, target: Host, address: str = "", port: int = OPEN) -> None:
    await connect(source, target, address or target.address, port, timeout=guard())


async def is_blocked(source: Host, target: Host, address: str = "", port: int = OPEN) -> None:
    with pytest.raises(TimeoutError):
        await connect(source, target, address or target.address, port, timeout=0.3)


@pytest.mark.parametrize("ipv6_only", [False, True])
async def test_firewall_passes_only_answers_and_open_ports(ipv6_only: bool) -> None:
    async with Lab(hosts=2, ipv6_only=ipv6_only) as lab:
        outside, inside = lab.hosts
        await enable_firewall(inside, open_ports=[OPEN])
        await reaches(inside, outside, port=OTHER)
        await reaches(outside, inside)
        await is_blocked(outside, inside, port=OTHER)
        await enable_firewall(inside)
        await is_blocked(outside, inside)


async def test_container_and_wifi_are_reached_at_their_own_addresses() -> None:
    async with Lab(hosts=3) as lab:
        laptop, nas, container = lab.hosts
        await make_container(lab, container, on=nas, published=[OPEN])
        await reaches(laptop, container, nas.address)
        with pytest.raises(ConnectionRefusedError):
            await reaches(laptop, container, nas.address, OTHER)
        await add_wifi(lab, laptop, "10.77.0.101")
        await pull_cable(laptop)
        await reaches(container, laptop, "10.77.0.101")
        await is_blocked(container, laptop)


async def test_houses_are_connected_only_by_their_vpns() -> None:
    async with Lab(hosts=3, ula=False) as lab:
        nas, private, laptop = lab.hosts
        internet = await Internet.create(lab, home=[nas, private], elsewhere=[laptop])
        await internet.join_vpn(nas)
        await reaches(nas, laptop, await internet.join_vpn(laptop))
        await is_blocked(laptop, nas)
        await internet.move(laptop, internet.home)
        await reaches(laptop, nas)
        await reaches(nas, laptop, internet.vpn_address(laptop))

        await internet.use_privacy_vpn(private)
        assert f"src {internet.vpn_address(private)}" in await shell(private, "ip route get 192.0.2.1")
        await reaches(private, internet.server, "192.0.2.1")
        await reaches(nas, private)
        await is_blocked(nas, private, internet.vpn_address(private))


async def test_route_to_home_subnet_leads_only_inwards() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        nas, laptop = lab.hosts
        internet = await Internet.create(lab, home=[nas], elsewhere=[laptop])
        await internet.share_home_subnet(laptop)
        await reaches(laptop, nas)
        await is_blocked(nas, laptop, internet.vpn_address(laptop))
