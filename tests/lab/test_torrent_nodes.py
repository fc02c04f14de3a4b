"""With the setting `torrent_nodes`, no other node sends a BitTorrent packet. Counters of nftables on the hosts prove that."""

import asyncio
import shlex
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import pytest

from tests.support import aria2_programs
from tests.support.waiting import until

from . import available
from .downloads import all_completed, downloading, submit, tasks
from .host import Host
from .lab import Lab
from .networks.steps import join_with_code
from .swarm import LanSwarm, count_packets, has_open_ports, lan_swarm, sent_packets, upload
from .test_away import add_router, connect, start_laptop, until_private

pytestmark = [pytest.mark.integration, available.needed]

VPN = ("--tag", "vpn=yes")
SLOW = {"options": {"max-download-limit": "100K"}}
"""Keeps a torrent of `LARGE` bytes running until the test is over."""
LARGE = 20_000_000


class Home(NamedTuple):
    """Two hosts whose packets are counted. No node runs yet."""

    lab: Lab
    swarm: LanSwarm
    plain: Host
    vpn: Host

    async def start(self, torrent_nodes: str = "vpn=yes", *vpn_flags: str) -> None:
        """Form a cluster that `plain` leads."""
        await self.plain.start("--node-timeout", "3")
        await self.lab.one_cluster()
        await self.vpn.start(*VPN, *vpn_flags, "--join", self.plain.api)
        await self.lab.one_cluster()
        await allow(self.plain, torrent_nodes)


@pytest.fixture
async def home() -> AsyncIterator[Home]:
    async with Lab(hosts=2) as lab, lan_swarm(await lab.origin()) as swarm:
        await asyncio.gather(*map(count_packets, lab.hosts))
        yield Home(lab, swarm, *lab.hosts)


async def allow(host: Host, torrent_nodes: str) -> None:
    await host.request("PATCH", "/settings", {"torrent_nodes": torrent_nodes})


async def add(host: Host, body: dict[str, Any]) -> str:
    return str((await host.post("/tasks", body))["id"])


async def waits(host: Host, task_id: str, sentence: str) -> dict[str, Any]:
    """Return the task once it is pending with a reason that has this text."""

    async def found() -> dict[str, Any]:
        task: dict[str, Any] = await host.get(f"/tasks/{task_id}")
        return task if task["status"] == "pending" and sentence in task["reason"] else {}

    return await until(found, f"the task waits with: {sentence}")


async def falls_silent(swarm: LanSwarm, host: Host) -> None:
    """Wait until the host has closed its ports for BitTorrent, and then count its packets from zero.

    An idle aria2c ends anyway. So to test that it is restarted, give the host another download.
    """

    async def is_closed() -> bool:
        return not await has_open_ports(host) and "FIN-WAIT" not in (await host.exec("ss", "--tcp")).output

    await until(is_closed, "aria2c has closed its ports")
    await count_packets(host)
    await swarm.ping_dht(host)


async def test_only_the_chosen_node_sends_packets_however_a_torrent_is_added(home: Home) -> None:
    lab, swarm, plain, vpn = home
    torrents, _ = await asyncio.gather(swarm.seed(*"abcdef"), home.start())
    magnet, uploaded, linked, redirected, only_torrent, mirrored = torrents
    bodies = [
        {"url": magnet.magnet},
        upload(uploaded),
        {"url": swarm.link(linked)},
        {"url": swarm.redirect(redirected)},
        {"url": swarm.metalink(only_torrent, has_mirror=False)},
        {"url": swarm.metalink(mirrored, has_mirror=True)},
    ]
    await plain.request("PATCH", f"/nodes/{plain.name}", {"tags": {"first": "choice"}, "slots": 6})
    await plain.request("PATCH", f"/nodes/{vpn.name}", {"slots": 6})
    ids = [await add(plain, body | {"prefer_tags": {"first": "choice"}}) for body in bodies]
    await swarm.ping_dht(plain)
    done = await all_completed(lab, plain, ids)
    assert [done[task_id]["node_name"] for task_id in ids] == [*5 * [vpn.name], plain.name]
    assert not any(task["failures"] for task in done.values())
    assert swarm.announcers == {vpn.address}
    assert await sent_packets(plain) == 0 < await sent_packets(vpn)


@pytest.mark.slow
@pytest.mark.parametrize(("change", "program"), [("setting", "packaged"), ("tag", "packaged"), ("setting", "next")])
async def test_node_that_loses_the_permission_falls_silent_and_hands_its_torrent_over(
    home: Home, change: str, program: str
) -> None:
    lab, swarm, plain, vpn = home
    aria2c = str(await aria2_programs.program(program))
    [torrent], _ = await asyncio.gather(swarm.seed("film", size=LARGE), home.start("vpn=yes", "--aria2c", aria2c))
    other = await submit(vpn, swarm.origin, "other", rate=20_000, size=LARGE, node=vpn.name)
    task_id = await add(plain, upload(torrent) | SLOW)
    await downloading(lab, plain, task_id, least=600_000)
    assert await has_open_ports(vpn)
    if change == "setting":
        await allow(plain, plain.name)
    else:
        await plain.request("PATCH", f"/nodes/{vpn.name}", {"tags": {"vpn": None}})
        await waits(plain, task_id, "Only nodes with vpn=yes may use BitTorrent, and the cluster has no such node.")
        await plain.request("PATCH", f"/nodes/{plain.name}", {"tags": {"vpn": "yes"}})
    await falls_silent(swarm, vpn)
    await until(lambda: plain.address in swarm.announcers, "the other node goes on")
    first = next(announce for announce in swarm.tracker.announces if announce.address == plain.address)
    assert first.left < LARGE, "it has got the finished pieces"
    assert (vpn.address, "stopped") not in {(announce.address, announce.event) for announce in swarm.tracker.announces}
    await plain.request("PATCH", f"/tasks/{task_id}", {"options": {"max-download-limit": "0"}})
    swarm.origin.throttle(f"/bytes/{LARGE}/other", None)
    done = await all_completed(lab, plain, [task_id, other])
    assert done[task_id]["failures"] == done[other]["failures"] == []
    assert await sent_packets(vpn) == 0


@pytest.mark.slow
async def test_later_setting_stops_a_seed(home: Home) -> None:
    lab, swarm, plain, vpn = home
    [torrent], _ = await asyncio.gather(swarm.seed("film"), home.start(""))
    await submit(plain, swarm.origin, "other", rate=20_000, size=LARGE, node=plain.name)
    await all_completed(
        lab, plain, [await add(plain, upload(torrent) | {"node": plain.name, "options": {"seed-ratio": "9"}})]
    )
    await until(lambda: swarm.tracker.seeds(torrent) == 2, "the node seeds")
    await allow(plain, "vpn=yes")
    await falls_silent(swarm, plain)
    await all_completed(lab, plain, [await add(plain, {"url": torrent.magnet, "force": True, "dir": "again"})])
    assert await sent_packets(plain) == 0 < await sent_packets(vpn)


@pytest.mark.slow
async def test_torrents_wait_through_drain_death_removal_and_lock(home: Home) -> None:
    lab, swarm, plain, vpn = home
    (running, pinned), _ = await asyncio.gather(swarm.seed("a", "b", size=LARGE), home.start())
    added = await plain.post(
        "/jsonrpc", {"jsonrpc": "2.0", "id": 1, "method": "aria2.addUri", "params": [[running.magnet], SLOW["options"]]}
    )
    assert "result" in added
    [task_id] = await tasks(plain)
    await downloading(lab, plain, task_id)
    assert (await plain.cli("move", task_id, "--to", plain.name)).output.count("may not use BitTorrent") == 1
    pinned_id = await add(plain, {"url": swarm.redirect(pinned), "node": plain.name})
    await waits(
        plain, pinned_id, f"asks for another node. Let it run there with `ariacluster edit {pinned_id} --set-node any`."
    )
    await plain.post(f"/nodes/{vpn.name}/drain", {})
    assert (await plain.cli("edit", pinned_id, "--set-node", "any")).code == 0
    assert not (await waits(plain, pinned_id, f"may use BitTorrent, and {vpn.name} is"))["failures"]
    await vpn.kill()
    await waits(plain, task_id, f"Only nodes with vpn=yes may use BitTorrent, and {vpn.name} is offline.")
    await plain.request("DELETE", f"/nodes/{vpn.name}")
    await plain.lock()
    await waits(plain, task_id, "the cluster has no such node")
    assert (await plain.get(f"/tasks/{task_id}"))["attention"] == "no_node"
    assert await sent_packets(plain) == 0


@pytest.mark.slow
async def test_node_obeys_a_setting_that_it_has_missed_and_keeps_it_while_alone(home: Home) -> None:
    lab, swarm, leader, other = home
    (old, new, redirected), _ = await asyncio.gather(swarm.seed(*"abc", size=LARGE), home.start(""))
    await leader.confirm_nodes()
    old_id = await add(leader, upload(old) | SLOW | {"node": other.name})
    await downloading(lab, leader, old_id)
    await other.kill()
    await allow(leader, leader.name)
    await falls_silent(swarm, other)
    await other.start(*VPN)
    await lab.one_cluster()
    await waits(other, old_id, "asks for another node")

    await other.stop()
    await lab.cut(other, leader)
    await other.start(*VPN)
    await lab.alive()
    for url in (new.magnet, swarm.redirect(redirected)):
        await waits(other, await add(other, {"url": url}), f"Only {leader.name} may use BitTorrent")
    assert await sent_packets(other) == 0
    await lab.heal()
    await until(
        lambda: {new.infohash, redirected.infohash} <= {one.infohash for one in swarm.tracker.announces if one.left},
        "both run",
    )
    assert await sent_packets(other) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_locked", [False, True])
async def test_setting_comes_along_into_another_cluster(home: Home, is_locked: bool) -> None:
    lab, swarm, plain, other = home
    await asyncio.gather(plain.start("--no-mdns"), other.start("--no-mdns"))
    await lab.all_report(lambda cluster: cluster["leader"], "each has a leader")
    [torrent] = await swarm.seed("film")
    await allow(plain, "vpn=yes")
    task_id = await add(plain, {"url": torrent.magnet})
    if is_locked:
        await other.lock()
        arguments = shlex.split((await other.cli("cluster", "invite")).output.splitlines()[-1])[2:]
        joined = await plain.cli("join", *arguments, "--yes")
        assert joined.code == 0, joined.output
    else:
        # The cluster that is used less moves.
        await all_completed(lab, other, [await submit(other, swarm.origin, f"file{number}") for number in range(16)])
        await join_with_code(plain, other, f"join {other.api} --yes")
    await waits(other, task_id, "Only nodes with vpn=yes may use BitTorrent")
    assert await sent_packets(plain) == await sent_packets(other) == 0


@pytest.mark.slow
@pytest.mark.parametrize("has_nas", [False, True])
async def test_laptop_runs_no_torrent_in_a_hotel_and_goes_on_at_home(has_nas: bool) -> None:
    """Alone, the laptop is its own leader. With the NAS, it has no leader in the hotel."""
    async with Lab(hosts=2) as lab, lan_swarm(await lab.origin()) as swarm:
        laptop, nas = lab.hosts
        await add_router(lab, "router")
        hotel = await add_router(lab, "hotel")
        await lab.split(hotel)
        await connect(laptop)
        seeded, running = await swarm.seed("seeded", "running", size=LARGE)
        if has_nas:
            await nas.start("--machine", "server")
        await start_laptop(laptop)
        await lab.one_cluster()
        here = {"node": laptop.name}
        seeding = await add(laptop, upload(seeded) | here | {"options": {"seed-ratio": "0"}})
        await all_completed(lab, laptop, [seeding])
        loading = await add(laptop, upload(running) | here | SLOW)

        async def both_run() -> bool:
            shown = await tasks(laptop)
            return bool(shown[seeding]["seeding_details"]["node"]) and shown[loading]["status"] == "downloading"

        await until(both_run, "the laptop seeds and downloads")
        await lab.split(laptop, hotel)
        await connect(laptop)
        await until_private(lab, laptop)
        await waits(laptop, loading, "is away from home")

        async def is_silent() -> bool:
            says_why = "is away from home" in (await tasks(laptop))[seeding]["seeding_details"]["text"]
            return says_why and not await has_open_ports(laptop)

        await until(is_silent, "aria2c has closed its ports, and the seeding says why")

        await lab.split(hotel)
        await connect(laptop)
        await until(both_run, "both go on at home")
