"""Clusters across two houses, and VPNs that get in the way at home."""

import asyncio

import pytest

from tests.lab import available
from tests.lab.downloads import all_completed, submit, tasks
from tests.lab.lab import Lab
from tests.lab.machine import SUBNET
from tests.lab.test_away import get, start_laptop, until_private
from tests.lab.test_voters import voting

from .equipment import Internet
from .steps import SIZE, all_online, invitation, node_shows, reaches, start, work_together

pytestmark = [pytest.mark.integration, available.networks_needed]


async def test_join_over_wireguard_connects_two_houses() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        nas, remote = lab.hosts
        internet = await Internet.create(lab, home=[nas], elsewhere=[remote])
        origin = await internet.origin()
        for host in (nas, remote):
            await internet.join_vpn(host)
            await start(lab, host)
        # Both are new, but nodes never pair through a tunnel.
        assert (await remote.post("/cluster/join", {"target": internet.vpn_address(nas)}))["outcome"] == "code"
        joined, _ = await asyncio.gather(remote.cli("join", internet.vpn_address(nas)), nas.allow(remote))
        assert joined.code == 0, joined.output
        await work_together(lab, origin, nas, remote)
        await reaches(lab, nas, remote, network="vpn", address=internet.vpn_address(remote))


@pytest.mark.slow
async def test_stranger_at_the_members_address_in_the_other_house_is_passed_over() -> None:
    async with Lab(hosts=3, ula=False) as lab:
        nas, remote, stranger = lab.hosts
        internet = await Internet.create(lab, home=[nas], elsewhere=[remote], other_subnet=SUBNET)
        origin = await internet.origin()
        await internet.move(stranger, internet.elsewhere, number=1)
        assert stranger.address == nas.address
        await start(lab, stranger, "--no-mdns")
        await internet.join_vpn(nas)
        await internet.join_vpn(remote)
        await start(lab, nas)
        await start(lab, remote, "--join", await invitation(nas, internet.vpn_address(nas)))
        await work_together(lab, origin, nas, remote)

        await remote.stop()
        await start(lab, remote)
        await work_together(lab, origin, nas, remote, label="restarted")
        assert ((await stranger.status())["cluster"]["members"], await tasks(stranger)) == (1, {})


@pytest.mark.slow
async def test_nas_with_privacy_vpn_stays_on_its_lan() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        nas, workstation = lab.hosts
        internet = await Internet.create(lab, home=[nas, workstation])
        origin = await internet.origin()
        await internet.use_privacy_vpn(nas)
        await start(lab, nas)
        await start(lab, workstation)
        await work_together(lab, origin, nas, workstation)
        await node_shows(lab, workstation, nas, address=nas.address)
        await reaches(lab, workstation, nas, network="lan", call_back=False)


@pytest.mark.slow
async def test_laptop_with_route_to_home_subnet_delivers_but_is_not_at_home() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        nas, laptop = lab.hosts
        internet = await Internet.create(lab, home=[nas, laptop])
        origin = await internet.origin()
        await start(lab, nas)
        await start_laptop(laptop)
        await all_online(lab, nas, laptop)
        await internet.move(laptop, internet.elsewhere)
        await internet.share_home_subnet(laptop)
        await reaches(lab, nas, laptop, network="vpn", call_back=True)
        await work_together(lab, origin, nas, laptop)
        await node_shows(lab, nas, laptop, away=True)
        assert await get(internet.elsewhere.router, laptop, "/tasks") == 403


@pytest.mark.slow
async def test_laptop_that_starts_away_works_without_vote_and_serves_no_strangers() -> None:
    async with Lab(hosts=4, ula=False) as lab:
        nas, pi, laptop, stranger = lab.hosts
        internet = await Internet.create(lab, home=[nas, pi, laptop], elsewhere=[stranger])
        origin = await internet.origin()
        for host in (nas, pi, laptop, stranger):
            await internet.join_vpn(host)
        await start(lab, nas)
        await start(lab, pi)
        await start_laptop(laptop)
        await all_online(lab, nas, pi, laptop)
        await voting(lab, 3)

        await laptop.stop()
        await internet.move(laptop, internet.elsewhere)
        await start_laptop(laptop)
        await node_shows(lab, nas, laptop, away=True, status="online", role="learner")
        await work_together(lab, origin, nas, laptop)
        ids = [await submit(nas, origin, f"any{number}", size=SIZE, rate=SIZE) for number in range(6)]
        completed = await all_completed(lab, nas, ids)
        assert laptop.name not in {completed[task_id]["node_name"] for task_id in ids}
        watched = await laptop.cli("add", "--watch", origin.url(f"/bytes/{SIZE}/watched"))
        assert watched.code == 0, watched.output

        token = await nas.create_token()
        assert await get(stranger, internet.vpn_address(nas), "/tasks") == 401
        assert await get(stranger, internet.vpn_address(nas), "/tasks", token=token) == 200
        assert await get(stranger, internet.vpn_address(laptop), "/tasks", token=token) == 403
        assert await get(stranger, laptop.address, "/tasks", token=token) == 403
        assert (await nas.get(f"/nodes/{laptop.name}"))["role"] == "learner"

        await internet.move(laptop, internet.home)
        await until_private(lab, laptop, private=False)
        await node_shows(lab, nas, laptop, away=False)
        await voting(lab, 3)
