"""Cluster formation on a LAN: simultaneous starts, and lossy, late or missing multicast.

Time limits count from the last node's first `/livez` response, because starting ten Python programs takes several
seconds on a small machine. Ten nodes keep two cores busy while they join, so their tests run with nothing beside them.
"""

import asyncio
import os

import pytest

from tests.support.waiting import until

from . import available
from .lab import Lab

pytestmark = [pytest.mark.integration, available.needed]

HOSTS = 10
STORMS = int(os.environ.get("LAB_STORMS", "1"))
"""Repetitions of each simultaneous start."""

FORMED_WITHIN = 10.0
HEALED_WITHIN = 10.0
LATE_AFTER = 20.0


@pytest.mark.serial
@pytest.mark.parametrize(
    "lost", [pytest.param(0, marks=pytest.mark.slow), 30], ids=lambda percent: f"{percent} percent lost"
)
@pytest.mark.parametrize("storm", range(STORMS))
async def test_ten_nodes_started_at_once_form_one_cluster(storm: int, lost: int) -> None:
    """Within 10 s, even with 30% mDNS packet loss."""
    async with Lab(hosts=HOSTS) as lab:
        await lab.multicast(lost)
        await asyncio.gather(*(host.start() for host in lab.hosts))
        await lab.alive(lab.hosts)
        await lab.one_cluster(within=FORMED_WITHIN)
        assert len(await lab.clusters()) == 1


@pytest.mark.serial
@pytest.mark.slow
@pytest.mark.parametrize("storm", range(STORMS))
async def test_single_node_clusters_merge_when_multicast_starts_late(storm: int) -> None:
    """After 20 s without multicast there are ten clusters. One is left within 10 s of the first packet."""
    async with Lab(hosts=HOSTS) as lab:
        await lab.multicast("off")
        await asyncio.gather(*(host.start() for host in lab.hosts), asyncio.sleep(LATE_AFTER))
        await lab.alive(lab.hosts)

        async def alone() -> bool:
            return len(await lab.clusters()) == HOSTS

        await until(alone, "every node has created a cluster", timeout=FORMED_WITHIN)
        await lab.multicast("on")
        await lab.one_cluster(within=HEALED_WITHIN)


async def test_nodes_join_by_address_and_survive_the_loss_of_the_first() -> None:
    """Two join the address of the third, which then dies: the two elect a leader and a task is downloaded."""
    async with Lab(hosts=3) as lab:
        first, *others = lab.hosts
        # A new leader may assign the task to the dead node and must then wait for the node timeout.
        flags = ("--no-mdns", "--node-timeout", "4")
        await first.start(*flags)
        await asyncio.gather(*(host.start(*flags, "--join", first.api) for host in others))
        await lab.alive(lab.hosts)
        await lab.one_cluster(within=FORMED_WITHIN)

        async def all_vote() -> bool:
            return all(status and status["cluster"]["voters"] == 3 for status in (await lab.node_statuses()).values())

        await until(all_vote, "all three vote", timeout=20)

        await first.kill()
        dead = first.name

        async def led() -> bool:
            leaders = [
                (status or {}).get("cluster", {}).get("leader") for status in (await lab.node_statuses()).values()
            ]
            return all(leader and leader["name"] != dead for leader in leaders)

        await until(led, "the two have a leader of their own", timeout=10)
        await lab.one_cluster(within=10, members=3)

        origin = await lab.origin()
        task = await others[0].post("/tasks", {"url": origin.url("/bytes/300000/file"), "out": "file"})

        async def completed() -> bool:
            return bool((await others[1].get(f"/tasks/{task['id']}"))["status"] == "completed")

        await until(completed, "the task is completed", timeout=20)
        assert origin.served["/bytes/300000/file"] >= 300_000
        found = [path for host in others if (path := host.downloads / "file").exists()]
        assert [path.read_bytes() for path in found] == [origin.body("/bytes/300000/file")]


@pytest.mark.slow
async def test_cluster_works_without_ipv4() -> None:
    """Unique local addresses only: they find each other, form one cluster, and download from one another's network."""
    async with Lab(hosts=3, ipv6_only=True) as lab:
        await asyncio.gather(*(host.start() for host in lab.hosts))
        await lab.alive(lab.hosts)
        await lab.one_cluster(within=FORMED_WITHIN)
        nodes = await lab.hosts[0].get("/nodes")
        assert {node["address"] for node in nodes} == {host.address for host in lab.hosts}
        origin = await lab.origin()
        task = await lab.hosts[1].post("/tasks", {"url": origin.url("/bytes/1000/file"), "out": "file"})

        async def completed() -> bool:
            return bool((await lab.hosts[2].get(f"/tasks/{task['id']}"))["status"] == "completed")

        await until(completed, "the task is completed", timeout=20)


async def test_clusters_with_different_names_stay_separate() -> None:
    """Four nodes started together form two clusters that don't see each other."""
    async with Lab(hosts=4) as lab:
        names = ("attic", "cellar", "attic", "cellar")
        await asyncio.gather(
            *(host.start("--cluster", name) for host, name in zip(lab.hosts, names, strict=True)),
        )
        await lab.alive(lab.hosts)

        async def two_of_two() -> bool:
            text = (await lab.node_statuses()).values()
            return all(s and s["cluster"]["members"] == 2 and s["cluster"]["leader"] for s in text)

        await until(two_of_two, "each name has a cluster of two", timeout=FORMED_WITHIN)
        text = await lab.node_statuses()
        for host, name in zip(lab.hosts, names, strict=True):
            cluster = text[host.name]["cluster"]
            assert (cluster["name"], cluster["others"]) == (name, [])
            assert text[host.name]["problems"] == []
        assert len(await lab.clusters()) == 2


async def test_late_node_joins_the_existing_cluster() -> None:
    """The others are no longer announcing, so the late node must query."""
    async with Lab(hosts=3) as lab:
        *early, late = lab.hosts
        for host in early:  # one after the other
            await host.start()
            await lab.alive([host])
        founded = await lab.one_cluster(within=FORMED_WITHIN)
        await asyncio.sleep(5)
        await late.start()
        await lab.alive([late])
        assert await lab.one_cluster(within=FORMED_WITHIN) == founded
