"""Cluster formation on a LAN: simultaneous starts, and lossy, late or missing multicast.

Time limits count from the last node's first `/livez` response, because starting ten Python programs takes several
seconds on a small machine. Ten nodes keep two cores busy while they join, so their tests run with nothing beside them.
"""

import asyncio
import os

import pytest

from tests.support.waiting import until

from . import available
from .downloads import all_completed
from .lab import Lab

pytestmark = [pytest.mark.integration, available.needed]

HOSTS = 10
STORMS = int(os.environ.get("LAB_STORMS", "1"))
"""Repetitions of each simultaneous start."""

FORMED_S = 10.0
"""The promised time in which nodes find each other."""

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
        await lab.one_cluster(timeout=FORMED_S)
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

        await until(alone, "every node has created a cluster", timeout=FORMED_S)
        await lab.multicast("on")
        await lab.one_cluster(timeout=FORMED_S)


@pytest.mark.slow
async def test_cluster_works_without_ipv4() -> None:
    """Unique local addresses only: they find each other, form one cluster, and download from one another's network."""
    async with Lab(hosts=3, ipv6_only=True) as lab:
        await lab.form_cluster()
        nodes = await lab.hosts[0].get("/nodes")
        assert {node["address"] for node in nodes} == {host.address for host in lab.hosts}
        origin = await lab.origin()
        task = await lab.hosts[1].post("/tasks", {"url": origin.url("/bytes/1000/file"), "out": "file"})
        await all_completed(lab, lab.hosts[2], [task["id"]])


async def test_nodes_form_one_cluster_for_each_name_and_a_late_one_joins_it() -> None:
    async with Lab(hosts=4) as lab:
        *early, late = lab.hosts
        names = dict(zip(lab.hosts, ("attic", "cellar", "attic", "attic"), strict=True))

        async def have_members(*counts: int) -> bool:
            clusters = [status["cluster"] for status in (await lab.node_statuses()).values() if status]
            return tuple(cluster["members"] for cluster in clusters if cluster["leader"]) == counts

        await asyncio.gather(*(host.start("--cluster", names[host]) for host in early))
        await until(lambda: have_members(2, 1, 2), "each name has a cluster")
        founded = await lab.clusters()
        assert len(founded) == 2

        await asyncio.sleep(5)  # The others are then no longer announcing, so the late node must query.
        await late.start("--cluster", names[late])
        await lab.alive([late])
        await until(lambda: have_members(3, 1, 3, 3), "the late node has joined", timeout=FORMED_S)
        assert await lab.clusters() == founded
        for host, name in names.items():
            status = await host.status()
            assert (status["cluster"]["name"], status["cluster"]["others"], status["problems"]) == (name, [], [])
