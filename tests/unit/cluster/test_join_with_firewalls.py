"""Joining when only one side can connect, or neither."""

import asyncio

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, NotFound
from ariacluster.messages import to_text
from ariacluster_node.cluster import bootstrap, manual_join
from ariacluster_node.cluster.cluster_choice import cluster_to_join, cluster_to_join_instead, join_advice
from ariacluster_node.cluster.merge_and_recovery import MERGE_DELAY_S
from ariacluster_node.peers.network_paths import Endpoint, MissingPath
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.state.commands import Admit, Submit
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import SPEC, SiteNode
from tests.support.joining import member_named
from tests.support.waiting import until

from . import test_manual_join
from .test_join_requests import lock
from .test_manual_join import ask, join, running
from .test_merge_and_recovery import ALONE, GROWN, T, World, _quick, belongs, calls  # noqa: F401

world = test_manual_join.world

UFW = "sudo ufw allow 8000,8001/tcp"
OLDER = NodeInfo(
    node_id="w", node_name="w", cluster_name="", cluster_id=ALONE, address="w", port=8000, single_node=True
)
BLOCKED = replace(OLDER, node_id="n", node_name="n", cluster_id=GROWN, address="n", created_at=9, unreachable=(ALONE,))


@pytest.fixture(autouse=True)
def _hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("LISTEN_S", "POLL_INTERVAL_S", "PROBE_INTERVAL_S"):
        monkeypatch.setattr(bootstrap, name, 0.002)


def firewalled(world: World, node: SiteNode) -> SiteNode:
    world.site.peers.unreachable.add(node.api_address)
    return node


def test_only_the_side_that_can_connect_moves() -> None:
    assert cluster_to_join_instead(OLDER, [BLOCKED])
    assert not (cluster_to_join(BLOCKED, [OLDER]) or cluster_to_join_instead(BLOCKED, [OLDER]))
    assert join_advice(OLDER, BLOCKED) == join_advice(BLOCKED, OLDER)
    assert "`ariacluster join n` on w" in to_text(join_advice(OLDER, BLOCKED))


@pytest.mark.parametrize("own", [replace(OLDER, members=2), replace(OLDER, locked=True)], ids=["grown", "locked"])
def test_claim_of_a_firewall_does_not_move_a_node_with_something_to_lose(own: NodeInfo) -> None:
    assert not cluster_to_join_instead(own, [BLOCKED])


async def test_claim_of_a_firewall_does_not_move_a_used_node(world: World) -> None:
    node = await world.node("w", ALONE, single_node=True, is_new=True)
    node.discovered.add(replace(BLOCKED, cluster_name="default", is_new=True), itself=True)
    assert await node.cluster_merge._cluster_to_join()
    await node.replica.change(Submit(T, SPEC))
    assert not await node.cluster_merge._cluster_to_join()


@pytest.mark.parametrize("is_other_locked", [False, True])
def test_locked_cluster_gives_no_firewall_advice_about_strangers(is_other_locked: bool) -> None:
    own = replace(OLDER, locked=True, unreachable=(BLOCKED.cluster_id,))
    advice = to_text(join_advice(own, replace(BLOCKED, locked=is_other_locked)))
    assert "ariacluster join" in advice and "sudo" not in advice


def test_advice_for_two_firewalls_names_machines_and_ports() -> None:
    older = replace(OLDER, unreachable=(GROWN,))
    advice = to_text(join_advice(older, BLOCKED))
    assert "n (n)" in advice and "w (w)" in advice and UFW in advice and "ariacluster join" not in advice
    assert not cluster_to_join_instead(older, [BLOCKED])


async def test_new_node_gives_up_on_a_new_cluster_behind_a_firewall(world: World) -> None:
    firewalled(world, await world.node("w", ALONE, is_new=True))
    new = SiteNode(world.site, "n", membership=None)
    await world.announce(new)
    search = asyncio.create_task(new.bootstrap.run())
    await until(lambda: UFW in to_text(new.bootstrap.waiting_for))
    world.clock.advance(bootstrap.PATIENCE_S)
    await until(search.done)
    assert search.result().single_node
    assert new.local_node.announcement().unreachable == (ALONE,)


async def test_older_node_behind_a_firewall_joins_the_younger_one(world: World) -> None:
    first = firewalled(world, await world.node("w", ALONE, single_node=True, is_new=True))
    nas = await world.node("n", GROWN, single_node=True, is_new=True, created_at=9)
    async with running(world), background_tasks(nas.bootstrap.watch_other_clusters()):
        await until(lambda: nas.local_node.unreachable_clusters == (ALONE,))
        await world.announce(nas)
        await until(lambda: nas.api_address in calls(world, "exchange_nodes"))
        world.clock.advance(MERGE_DELAY_S)
        await until(lambda: belongs(first) == GROWN and not nas.local_node.unreachable_clusters)


async def test_opened_firewall_is_noticed(world: World) -> None:
    firewalled(world, await world.node("w", ALONE))
    nas = await world.node("n", GROWN, created_at=9)
    async with background_tasks(nas.bootstrap.watch_other_clusters()):
        await until(lambda: bool(nas.local_node.unreachable_clusters))
        world.site.peers.unreachable.clear()
        await until(lambda: not nas.local_node.unreachable_clusters)


async def test_join_moves_the_larger_cluster_if_only_that_can_connect(world: World) -> None:
    workstation = firewalled(world, await world.node("w", ALONE))
    await workstation.replica.change(Submit(T, SPEC))
    nas = await world.node("n", GROWN, single_node=True, created_at=9)
    async with running(world):
        for target in ("", "w"):
            with pytest.raises(NotFound, match=f"{UFW}.*`ariacluster join n:8000` there"):
                await ask(nas, target)
        assert "so this cluster moves" in await join(workstation, "n:8000", allowed_by=nas)
    assert T in nas.replica.state.tasks


async def test_locked_cluster_behind_a_firewall_does_not_move_into_one_without_a_password(world: World) -> None:
    workstation = firewalled(world, await lock(await world.node("w", ALONE)))
    await world.node("n", GROWN)
    with pytest.raises(Conflict, match=UFW):
        await ask(workstation, "n")


async def test_join_goes_through_a_member_without_a_firewall(world: World) -> None:
    workstation = firewalled(world, await world.node("a", GROWN))
    nas, new = await world.node("n", GROWN), await world.node("p", ALONE)
    async with running(world):
        assert (await ask(workstation, "p")).command.startswith("ariacluster join n:8000/")
        await join(new, "a", allowed_by=nas)
    assert set(calls(world, "request_join")) == {nas.api_address}


async def test_invitation_works_if_one_of_its_addresses_leads_to_the_cluster(world: World) -> None:
    nas, new = await lock(await world.node("n", GROWN)), await world.node("p", ALONE)
    async with running(world):
        await join(new, f"silent+p+n/{(await nas.invitations.create()).code}")


async def test_join_fails_until_the_leader_has_a_report(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, node = await world.node("l", GROWN), await world.node("n", GROWN)
    with monkeypatch.context() as patch:
        patch.setattr(node.node_status, "keep_watching", lambda: None)
        patch.setattr(manual_join, "SETTLE_S", 0.01)
        patch.setattr(manual_join, "WORKING_TIMEOUT_S", 0.01)
        with pytest.raises(Conflict, match=r"has joined.*ariacluster doctor"):
            await ask(node, "l")
        first, second = (Endpoint(end.me.id, end.me.name, end.address, 8000, 8001) for end in (leader, node))
        patch.setattr(node.node_status, "missing_paths", (MissingPath((first, second)),))
        with pytest.raises(Conflict, match=f"has joined.*{UFW}"):
            await ask(node, "l")
    assert (await ask(node, "l")).outcome == "joined"


async def test_other_node_at_the_same_private_address_does_not_count_as_reachable(world: World) -> None:
    node, neighbor = await world.node("a", GROWN), await world.node("b", GROWN)
    assert not await node.bootstrap.find_reachable([replace(OLDER, address=neighbor.address)])


async def test_container_is_not_replaced_by_another_with_its_name_and_address(world: World) -> None:
    node = await world.node("a", GROWN)
    twin = replace(member_named("b"), name="a", address=node.address)
    await node.replica.change(Admit(twin, knows_secret=True))
    async with background_tasks(node.local_node.run()):
        await until(lambda: node.me.id not in node.replica.state.members[twin.id].aliases)
