"""Firewalls and containers on one LAN: one open side is enough, and without one, the nodes name the missing path."""

from functools import partial
from pathlib import Path

import pytest

from ariacluster.protocol import routes
from ariacluster_node.cluster.voter_selection import voter_count
from tests.lab import available, test_handoff
from tests.lab.downloads import all_completed, downloading, submit
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.test_copies import arrived
from tests.lab.test_relays import Uplinks
from tests.lab.test_voters import accepts_changes, has_only_vote, voting
from tests.support.waiting import until

from .equipment import enable_firewall, make_container, shell
from .steps import PORTS, SIZE, all_online, has_file, invitation, node_shows, reaches, start, work_together

pytestmark = [pytest.mark.integration, available.networks_needed]

UFW = "ufw allow 8000,8001/tcp"


async def read_through(lab: Lab, origin: LanOrigin, reader: Host, holder: Host) -> None:
    task_id = await submit(reader, origin, "read", size=SIZE, node=holder.name)
    await all_completed(lab, reader, [task_id])
    async with reader.session() as session, session.get(f"/tasks/{task_id}/files/1") as response:
        assert response.status == 200, await response.text()
        assert await response.read() == origin.body(f"/bytes/{SIZE}/read")


async def deliver_folder(lab: Lab, origin: LanOrigin, source: Host, target: Host) -> None:
    paths = ["/bytes/12000000/large", *(f"/bytes/1000/small{number}" for number in range(30))]
    defaults = {"node": source.name, "deliver_to": target.name}
    await target.post("/groups", {"text": "\n".join(map(origin.url, paths)), "name": "folder", "defaults": defaults})
    for path in paths:
        name = f"folder/{Path(path).name}"
        await arrived(lab, name, target)
        assert (target.downloads / name).read_bytes() == origin.body(path)
        assert not origin.served_to[path][target.address]


async def hand_off(lab: Lab, origin: LanOrigin, source: Host, target: Host) -> None:
    size = test_handoff.SIZE
    task_id = await submit(
        target, origin, "moved", size=size, rate=test_handoff.RATE, prefer_tags={"uplink": source.name}
    )
    assert (await downloading(lab, target, task_id, least=test_handoff.PART))["node_name"] == source.name
    await target.post(f"/tasks/{task_id}/move", {"node": target.name})
    assert await test_handoff.whole(lab, origin, task_id, "moved", by=target) is target


async def path_problems(host: Host) -> list[str]:
    status = await host.status()
    return [problem for problem in status["problems"] if UFW in problem] if status else []


async def all_name_missing_path(lab: Lab, one: Host, other: Host) -> None:
    """Check that `status` and `doctor` of each node name the two machines once, in the same words."""
    sentences = set()
    for host in await lab.running():
        [problem] = await until(partial(path_problems, host), f"{host.name} names the path")
        sentences.add(problem)
        assert all(f"{end.name} ({end.address})" in problem for end in (one, other)), problem
        for command in ("status", "doctor"):
            output = " ".join((await host.cli(command)).output.split())
            assert output.count(UFW) == 1 and "cluster recover" not in output, output
    assert len(sentences) == 1


async def no_problems(lab: Lab) -> None:
    async def are_content() -> bool:
        return all(status and not status["problems"] for status in (await lab.node_statuses()).values())

    await until(are_content, "no node has a problem")


@pytest.mark.parametrize("ipv6_only", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["IPv4", "IPv6"])
async def test_workstation_behind_firewall_delivers_its_files(ipv6_only: bool) -> None:
    async with Lab(hosts=2, ipv6_only=ipv6_only) as lab:
        nas, workstation = lab.hosts
        origin = await lab.origin()
        await enable_firewall(workstation)
        await start(lab, nas)
        await start(lab, workstation)
        await work_together(lab, origin, nas, workstation)
        await read_through(lab, origin, nas, workstation)
        await reaches(lab, nas, workstation, network="lan", call_back=True)
        await no_problems(lab)


@pytest.mark.slow
@pytest.mark.parametrize("is_locked", [False, True], ids=["private", "locked"])
async def test_folders_handoffs_relays_and_reads_work_by_call_back(is_locked: bool) -> None:
    async with Lab(hosts=2) as lab:
        nas, workstation = lab.hosts
        origin = await lab.origin()
        await enable_firewall(workstation, mdns=False)
        await start(lab, nas, "--tag", f"uplink={nas.name}")
        await start(lab, workstation, "--tag", f"uplink={workstation.name}", "--join", nas.address)
        await all_online(lab, nas, workstation)
        if is_locked:
            await nas.lock()

        await deliver_folder(lab, origin, workstation, nas)
        await read_through(lab, origin, nas, workstation)
        await hand_off(lab, origin, workstation, nas)
        uplinks = Uplinks(lab, origin, nas, [workstation])
        task_id = await uplinks.start("relayed")
        await uplinks.helped_by(task_id, workstation)
        await uplinks.finish("relayed", task_id)


@pytest.mark.slow
async def test_firewall_is_switched_on_while_the_cluster_runs() -> None:
    """The links that are open by then survive, although no new connection can take their path."""
    async with Lab(hosts=2) as lab:
        nas, workstation = lab.hosts
        origin = await lab.origin()
        await enable_firewall(workstation, open_ports=PORTS)  # The kernel tracks connections from now on.
        await start(lab, nas)
        await start(lab, workstation)
        await reaches(lab, nas, workstation, network="lan", call_back=False)
        await enable_firewall(workstation)
        await read_through(lab, origin, nas, workstation)
        await work_together(lab, origin, nas, workstation)


@pytest.mark.slow
async def test_containers_with_the_same_address_work_if_one_publishes_its_ports() -> None:
    async with Lab(hosts=5, ula=False) as lab:
        nas, published, hidden, one_machine, other_machine = lab.hosts
        origin = await lab.origin()
        await make_container(lab, published, on=one_machine, published=PORTS)
        await make_container(lab, hidden, on=other_machine)
        await start(lab, nas)
        await start(lab, hidden, "--join", await invitation(nas))
        await work_together(lab, origin, nas, hidden, label="first")
        await start(lab, published, "--join", await invitation(nas))
        await work_together(lab, origin, nas, published, label="second")
        await work_together(lab, origin, hidden, published)


@pytest.mark.slow
async def test_two_firewalls_are_named_and_avoided_until_one_is_opened() -> None:
    async with Lab(hosts=3) as lab:
        nas, one, other = lab.hosts
        origin = await lab.origin()
        await start(lab, nas)
        for host in (one, other):
            await enable_firewall(host)
            await start(lab, host, "--tag", f"name={host.name}")
        await all_online(lab, nas, one, other)
        blocked = await submit(nas, origin, "blocked", size=SIZE, node=one.name, deliver_to=other.name)
        await all_name_missing_path(lab, one, other)
        await reaches(lab, one, other, network="none")

        async def needs_attention() -> bool:
            return [task["id"] for task in await nas.get("/tasks?status=attention")] == [blocked]

        await until(needs_attention, "the blocked delivery needs attention")
        await submit(nas, origin, "placed", size=SIZE, prefer_tags={"name": one.name}, deliver_to=other.name)
        await has_file(lab, origin, other, "placed")

        await enable_firewall(other, open_ports=PORTS)
        await has_file(lab, origin, other, "blocked")
        await no_problems(lab)


@pytest.mark.slow
async def test_newcomer_and_leader_behind_firewalls_are_named_until_one_is_opened() -> None:
    async with Lab(hosts=3) as lab:
        leader, desktop, newcomer = lab.hosts
        origin = await lab.origin()
        await start(lab, leader)
        await start(lab, desktop, "--machine", "desktop")
        await all_online(lab, leader, desktop)
        await enable_firewall(leader)
        await enable_firewall(newcomer)
        await newcomer.start("--join", desktop.address)
        await all_name_missing_path(lab, leader, newcomer)
        await accepts_changes(leader)

        await enable_firewall(newcomer, open_ports=PORTS)
        await work_together(lab, origin, leader, newcomer)
        await no_problems(lab)


@pytest.mark.slow
async def test_five_nodes_with_mixed_firewalls_survive_their_leader() -> None:
    """The node with the closed firewall leads, so status reports need call backs. Then it loses power."""
    async with Lab(hosts=5) as lab:
        first, closed, without_mdns, only_ipv6, _ = lab.hosts
        origin = await lab.origin()
        await enable_firewall(closed)
        await enable_firewall(without_mdns, open_ports=PORTS, mdns=False)
        await enable_firewall(only_ipv6)
        await shell(only_ipv6, "nft add rule inet firewall input meta nfproto ipv6 accept")
        await start(lab, first)
        for host in lab.hosts[1:]:
            await start(lab, host, "--join", first.address)
        await voting(lab, voter_count(5))
        await first.post(routes.CLUSTER_TRANSFER, {"node": closed.name})
        await node_shows(lab, first, closed, role="leader")
        await work_together(lab, origin, *lab.hosts)

        await lab.cut(closed)
        await closed.kill()
        await node_shows(lab, first, closed, status="offline")
        await accepts_changes(first)
        survivors = await lab.running()
        await work_together(lab, origin, *survivors, label="after")
        assert not any([await path_problems(host) for host in survivors]), "a dead node is no missing path"

        await lab.heal()
        await start(lab, closed)
        await work_together(lab, origin, closed, only_ipv6, label="back")


@pytest.mark.slow
async def test_node_that_a_member_behind_a_firewall_has_removed_goes_on_alone() -> None:
    async with Lab(hosts=3) as lab:
        desktop, nas, stranger = lab.hosts
        await enable_firewall(nas)
        await start(lab, desktop, "--machine", "desktop")
        await start(lab, nas)
        await all_online(lab, nas, desktop)
        await has_only_vote(lab, nas)
        await nas.call("DELETE", f"/nodes/{desktop.name}?force=true")
        assert len(await nas.get("/nodes")) == 1

        async def is_alone() -> bool:
            return len(await lab.clusters()) == 2

        await until(is_alone, "the removed node has a cluster of its own")
        assert (await stranger.call("GET", "/tasks", of=desktop))[0] == 401


@pytest.mark.slow
async def test_container_finds_the_nas_at_the_new_address_that_it_is_started_with() -> None:
    async with Lab(hosts=3) as lab:
        nas, container, machine = lab.hosts
        await make_container(lab, container, on=machine)
        await start(lab, nas)
        await start(lab, container, "--join", await invitation(nas))
        await all_online(lab, nas, container)
        await container.stop()
        await nas.readdress("10.77.0.50")
        await container.start("--join", nas.address)
        await all_online(lab, nas, container)
