"""Which networks a laptop takes for home. `tests/lab/test_away.py` has real networks."""

import asyncio
from collections.abc import Iterable
from ipaddress import ip_interface
from itertools import chain, repeat
from unittest.mock import Mock

import msgspec
import pytest

from ariacluster.domain.errors import Conflict
from ariacluster.timing import loop_time
from ariacluster_node.cluster import home_networks
from ariacluster_node.cluster.home_networks import HomeNetworks
from ariacluster_node.links.messages import Hello, Presence
from ariacluster_node.links.table import Link
from ariacluster_node.state.commands import Remove, Submit
from ariacluster_node.system.attached_networks import AttachedNetwork, describe, network_of
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import SPEC, FakeSite, SiteNode
from tests.support.waiting import until

ADDRESSES = (ip_interface("127.0.0.1/8"),)
"""Loopback, so that the beacon stays on this machine."""

HOME, CAFE, NO_ANSWER = (describe(ADDRESSES, router) for router in ("02:00:00:00:00:01", "02:00:00:00:00:02", ""))


class Laptop:
    """The node `a` of a site, on the networks that the test chooses."""

    def __init__(self, site: FakeSite) -> None:
        self.site, self.node = site, site.nodes["a"]
        self.node.local_node.member = msgspec.structs.replace(self.node.me, machine="laptop", port=0)
        self.networks: list[AttachedNetwork] = []
        self.restart()

    def restart(self) -> None:
        node, site = self.node, self.site
        self.homes = HomeNetworks(
            node.local_node,
            node.replica,
            node.discovered,
            node.adapters.links,
            node.data_folder,
            site.clock,
            lambda: self.networks,
        )

    async def is_private_on(self, *networks: AttachedNetwork) -> bool:
        self.networks = list(networks)
        self.site.clock.advance(1)
        return await self.homes.is_private()


@pytest.fixture
async def laptop() -> Laptop:
    site = FakeSite(multicast=True)
    await site.up("abn")
    laptop = Laptop(site)
    laptop.networks = [HOME]
    await laptop.homes.record_first()
    assert not await laptop.is_private_on(HOME)
    return laptop


@pytest.mark.parametrize(
    ("looks", "homes"),
    [([[HOME]], [HOME.name]), ([[NO_ANSWER], [HOME]], [HOME.name]), ([[NO_ANSWER]] * 2, []), ([[]], [])],
)
async def test_node_of_any_kind_records_its_homes_only_with_its_first_cluster(
    monkeypatch: pytest.MonkeyPatch, looks: list[list[AttachedNetwork]], homes: list[str]
) -> None:
    monkeypatch.setattr(home_networks, "ROUTER_LOOKS", 2)
    node = SiteNode(FakeSite(), "a", membership=None)
    await node.data_folder.save_home_networks([CAFE.name])
    node.home_networks.read_networks = chain(looks, repeat([CAFE])).__next__
    await node.bootstrap.run()
    node.local_node.member = msgspec.structs.replace(node.me, machine="laptop")
    await node.bootstrap.run()
    await node.local_node.save_membership(node.bootstrap.create_membership(node.local_node.lock, recovered_from="old"))
    assert await node.home_networks.is_private()
    assert await node.data_folder.home_networks() == homes


async def test_member_without_saved_homes_has_none(laptop: Laptop) -> None:
    (laptop.node.data_folder.path / "home-networks.json").unlink()
    laptop.restart()
    assert await laptop.is_private_on(CAFE)


@pytest.mark.parametrize(("networks", "code"), [([CAFE], "cluster.private"), ([], "cluster.no_network")])
async def test_only_a_laptop_on_a_network_is_told_to_call_it_home(
    laptop: Laptop, networks: list[AttachedNetwork], code: str
) -> None:
    laptop.node.cluster_status.problems.home_networks = laptop.homes
    assert await laptop.is_private_on(*networks)
    assert laptop.node.cluster_status.status().problem_codes[0] == code


async def test_only_home_networks_are_served_also_after_a_restart(laptop: Laptop) -> None:
    laptop.restart()
    assert await laptop.is_private_on(CAFE)
    assert await laptop.is_private_on(HOME, CAFE)
    assert await laptop.is_private_on()
    with pytest.raises(Conflict):
        await laptop.homes.set_home(True)
    assert not await laptop.is_private_on(HOME)


async def test_network_without_distinct_name_is_home_only_until_it_is_left(laptop: Laptop) -> None:
    assert await laptop.is_private_on(NO_ANSWER)
    await laptop.homes.set_home(True)
    assert not await laptop.is_private_on(NO_ANSWER)
    assert await laptop.is_private_on()
    assert await laptop.is_private_on(NO_ANSWER)


async def test_network_with_unknown_router_is_no_home_after_a_sleep(laptop: Laptop) -> None:
    """The laptop may have woken up in a café with the same subnet."""
    assert await laptop.is_private_on(NO_ANSWER)
    await laptop.homes.set_home(True)
    laptop.site.clock.advance(60)
    assert await laptop.is_private_on(NO_ANSWER)
    assert not await laptop.is_private_on(HOME)
    laptop.site.clock.advance(60)
    assert not await laptop.is_private_on(HOME)


async def test_new_node_whose_router_stays_unknown_takes_only_one_network_for_home(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(home_networks, "ROUTER_LOOKS", 1)
    monkeypatch.setattr(home_networks, "ROUTER_WAIT_S", 0)
    site = FakeSite()
    node = SiteNode(site, "a", membership=None)
    node.home_networks.read_networks = lambda: [NO_ANSWER]
    await node.bootstrap.run()
    await node.join_log()
    node.local_node.member = msgspec.structs.replace(node.me, machine="laptop")
    assert not await node.home_networks.is_private()
    site.clock.advance(60)
    assert await node.home_networks.is_private()


async def test_new_node_is_never_private(laptop: Laptop) -> None:
    laptop.node.local_node.membership = None
    laptop.restart()
    assert not await laptop.is_private_on(CAFE)


@pytest.mark.parametrize(
    "other", ["member", "behind a router", "in a tunnel", "forwarded", "travels along", "before sleep"]
)
async def test_only_a_member_at_home_on_the_same_network_makes_it_home(
    laptop: Laptop, monkeypatch: pytest.MonkeyPatch, other: str
) -> None:
    def on_link(_host: str, networks: Iterable[AttachedNetwork]) -> AttachedNetwork | None:
        return None if other == "behind a router" else next(iter(networks))

    monkeypatch.setattr(home_networks, "network_of", on_link)
    node, fell_asleep_at = laptop.site.nodes["b"], loop_time()
    await laptop.node.local_node.update_membership(api_addresses={node.me.id: node.api_address})
    laptop.node.discovered.add(node.local_node.announcement())
    assert await laptop.is_private_on(CAFE)
    assert not laptop.node.discovered.nodes(), "a stranger can announce the member"
    socket = Mock(remote=("b", 8000), is_tunnel=False)
    presence = Presence(node=node.local_node.announcement(), is_private=other == "travels along")
    hello = Hello(presence, ("elsewhere" if other == "forwarded" else "b", 8000), is_tunnel=other == "in a tunnel")
    began_at = fell_asleep_at if other == "before sleep" else loop_time()
    link = Link(node.me.id, socket, hello, is_dialed=True, began_at=began_at)
    laptop.node.adapters.links.add(link)
    async with background_tasks(laptop.homes.run()):
        await until(link.closed.is_set if other == "before sleep" else lambda: bool(laptop.node.discovered.nodes()))
    assert laptop.homes.private == (other != "member")


async def test_machine_is_on_a_network_only_if_the_route_to_it_starts_there() -> None:
    tunneled = describe((ip_interface("127.0.0.5/8"),), None)
    assert await asyncio.to_thread(network_of, "127.0.0.2", [tunneled, HOME]) == HOME
    assert await asyncio.to_thread(network_of, "127.0.0.1", [HOME]) is None, "this machine doesn't count"


@pytest.mark.parametrize("has_task", [False, True])
async def test_first_network_after_an_offline_start_is_home_only_for_a_new_node(has_task: bool) -> None:
    node = SiteNode(FakeSite(), "a", membership=None)
    node.home_networks.read_networks = chain([list[AttachedNetwork]()], repeat([CAFE])).__next__
    await node.bootstrap.run()
    await node.join_log()
    if has_task:
        await node.replica.change(Submit("a" * 16, SPEC))
    node.local_node.member = msgspec.structs.replace(node.me, machine="laptop")
    assert await node.home_networks.is_private() is has_task
    if has_task:
        await node.replica.change(Remove("a" * 16))
        assert await node.home_networks.is_private()
