"""Voters in small clusters: machines that sleep, stop and crash."""

import asyncio

import pytest

from tests.support.waiting import until

from . import available
from .downloads import all_completed, submit
from .host import Host
from .lab import Lab

pytestmark = [pytest.mark.integration, available.needed]


async def voting(lab: Lab, count: int) -> None:
    await lab.all_report(lambda cluster: cluster["voters"] == count, f"{count} vote")


async def download(lab: Lab, host: Host, name: str) -> str:
    """Download a file and return the name of the node that did it."""
    task_id = await submit(host, await lab.origin(), name, size=1000)
    return str((await all_completed(lab, host, [task_id]))[task_id]["node_name"])


async def has_only_vote(lab: Lab, host: Host) -> None:
    async def leads_alone() -> bool:
        cluster = (await host.status() or {}).get("cluster", {})
        return bool(cluster.get("voters") == 1 and (cluster["leader"] or {}).get("name") == host.name)

    await until(leads_alone, f"{host.name} has the only vote")


async def accepts_changes(host: Host) -> None:
    """Change a setting. Unlike a download, that needs the majority."""
    attempts = (await host.get("/settings"))["max_attempts"] or 5
    await host.request("PATCH", "/settings", {"max_attempts": attempts + 1})


async def fall_asleep(host: Host) -> None:
    """Go silent without an announcement, and without closing a connection."""
    await host.pause()
    await host.link(False)


async def wake_up(host: Host) -> None:
    await host.resume()
    await host.link(True)


async def test_nas_works_whatever_the_laptop_does() -> None:
    async with Lab(hosts=2) as lab:
        nas, laptop = lab.hosts
        await laptop.start("--machine", "laptop")
        await has_only_vote(lab, laptop)
        await nas.start()
        await has_only_vote(lab, nas)

        await fall_asleep(laptop)
        await accepts_changes(nas)
        assert await download(lab, nas, "while-asleep") == nas.name
        await wake_up(laptop)
        await lab.one_cluster()
        assert await download(lab, laptop, "from-the-laptop") == nas.name

        assert (await nas.stop(), await laptop.stop()) == (0, 0)
        await nas.start()
        await has_only_vote(lab, nas)
        await accepts_changes(nas)


@pytest.mark.slow
async def test_last_machine_keeps_working_when_the_others_leave_in_turn() -> None:
    async with Lab(hosts=3) as lab:
        nas, desktop, visitor = lab.hosts
        await asyncio.gather(nas.start(), desktop.start("--machine", "desktop"), visitor.start())
        await lab.alive()
        await voting(lab, 3)

        await fall_asleep(desktop)
        await until(lambda: has_one_voter(nas), "the silence of the desktop counts as sleep")
        assert await visitor.stop() == 0
        await has_only_vote(lab, nas)
        await accepts_changes(nas)

        await wake_up(desktop)
        await visitor.start()
        await lab.alive()
        await voting(lab, 3)
        # Either of the two may be the last to have the vote, and can pass it on only to a node that it is connected to.
        await until(lambda: has_connected(visitor, desktop), "the visitor is connected to the desktop")
        assert list(await asyncio.gather(nas.stop(), visitor.stop())) == [0, 0]
        await has_only_vote(lab, desktop)
        await accepts_changes(desktop)


async def has_connected(host: Host, peer: Host) -> bool:
    """Return whether the node of `host` has connected to `peer` since its last start."""
    since_start = (await host.log_text()).rpartition("event=starting")[2]
    # The log has the peer's id in place of its name until the node has read its state.
    names = peer.name, (await peer.status())["node"]["id"]
    return any(f'event="peer connected" node={name}' in since_start for name in names)


async def has_one_voter(host: Host) -> bool:
    return bool((await host.status())["cluster"]["voters"] == 1)


async def test_two_machines_and_a_drained_third_survive_the_loss_of_any_one() -> None:
    """They join the address of the first, which then dies. The drained node votes, and downloads nothing."""
    async with Lab(hosts=3) as lab:
        one, other, drained = lab.hosts
        # A new leader may assign a task to the dead node, and must then wait for the node timeout.
        flags = ("--no-mdns", "--node-timeout", "4")
        await one.start(*flags)
        await other.start(*flags, "--join", one.api)
        await drained.start(*flags, "--join", one.api, "--drained")
        await lab.alive()
        await lab.one_cluster()
        await voting(lab, 3)
        for number in range(4):
            assert await download(lab, drained, f"file{number}") != drained.name
        [shown] = [node for node in await one.get("/nodes") if node["name"] == drained.name]
        assert (shown["status"], shown["problem"], (await one.status())["problems"]) == ("draining", "", [])
        await one.kill()
        assert await download(lab, drained, "after") == other.name
        assert (other.downloads / "after").read_bytes() == (await lab.origin()).body("/bytes/1000/after")
        await lab.one_cluster(members=3)
        assert (await other.status())["cluster"]["voters"] == 3, "a crash doesn't change the voters"
        assert await drained.stop() == 0
        await has_only_vote(lab, other)
        await accepts_changes(other)
