import asyncio

import msgspec
import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, Unavailable
from ariacluster_node.cluster import discovered_nodes as discovery_module
from ariacluster_node.cluster.discovered_nodes import EXPIRE_S, MAX_CONCURRENT, REANNOUNCE_PER_MEMBER_S, DiscoveredNodes
from ariacluster_node.links.table import LinkTable
from ariacluster_node.peers.node_info import NodeInfo
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.discovery import FakeDiscovery, FakeMulticast
from tests.support.fakes.peer_client import FakePeerClient


def discovered(name: str, **changes: object) -> NodeInfo:
    plain = NodeInfo(node_id=name, node_name=name, cluster_name="default", cluster_id="c", address=name, port=8000)
    return msgspec.structs.replace(plain, **changes)


ME = discovered("me")


class FakePeers(FakePeerClient):
    """Answer `exchange_nodes` from `known`, by address; `most`: the most calls at the same time."""

    def __init__(self) -> None:
        super().__init__()
        self.known: dict[str, list[NodeInfo]] = {}
        self.asked: list[tuple[str, NodeInfo]] = []
        self.most = self._now = 0

    async def exchange_nodes(self, api_address: str, own: NodeInfo, *, pinned: bool = False) -> list[NodeInfo]:
        self.asked.append((api_address, own))
        self._now += 1
        self.most = max(self.most, self._now)
        await asyncio.sleep(0.001)
        self._now -= 1
        if api_address == "rude:1":
            raise Conflict("another error of ours")
        if api_address not in self.known:
            raise Unavailable("nobody")
        return self.known[api_address]


class Here:
    """A `DiscoveredNodes` with its dependencies."""

    def __init__(self, *, multicast: bool = True) -> None:
        self.fake_multicast, self.api_addresses, self.clock = FakeMulticast(), FakePeers(), FakeClock()
        self.discovery = FakeDiscovery(self.fake_multicast) if multicast else None
        self.mine = ME
        self.lan = DiscoveredNodes(self.discovery, self.api_addresses, self.clock, lambda: self.mine, LinkTable())

    def names(self) -> list[str]:
        return [other.node_id for other in self.lan.nodes()]


@pytest.fixture
async def here() -> Here:
    here = Here()
    assert here.discovery
    await here.discovery.start(ME)
    return here


async def test_announced_and_reported_nodes_are_known_by_id(here: Here) -> None:
    here.fake_multicast.entries |= {"z": discovered("z"), "b": discovered("b")}
    here.lan.add(discovered("m"))
    here.lan.add(ME)
    assert here.names() == ["b", "m", "z"], "and never this node itself"


async def test_reported_nodes_expire(here: Here) -> None:
    here.lan.add(discovered("m"))
    here.clock.advance(EXPIRE_S - 0.1)
    assert here.names() == ["m"]
    here.lan.add(discovered("n"))
    here.clock.advance(0.2)
    assert here.names() == ["n"]
    here.lan.add(discovered("n"))  # a new report extends the expiry
    here.clock.advance(EXPIRE_S - 0.1)
    assert here.names() == ["n"]
    here.clock.jump(10**6)
    assert here.names() == ["n"], "the wall clock is irrelevant"
    here.clock.advance(0.2)
    assert here.names() == []
    assert here.lan.addresses_of("n") == []


async def test_own_report_of_node_counts(here: Here) -> None:
    here.fake_multicast.entries["m"] = discovered("m", cluster_id="d", members=3)
    here.lan.add(discovered("m", cluster_id="old", address="elsewhere"))
    assert here.lan.nodes() == [discovered("m", cluster_id="d", members=3)]
    here.fake_multicast.mute("m")
    assert [other.cluster_id for other in here.lan.nodes()] == ["old"]


async def test_latest_own_report_counts(here: Here) -> None:
    """A delayed announcement can arrive after a newer direct response."""

    def cluster() -> str:
        return here.lan.nodes()[0].cluster_id

    here.fake_multicast.entries["m"] = discovered("m", cluster_id="old")
    assert cluster() == "old"
    here.clock.advance(1)
    here.api_addresses.known["m:8000"] = [discovered("m", cluster_id="new"), discovered("x", cluster_id="hearsay")]
    here.fake_multicast.entries["x"] = discovered("x", cluster_id="its own word")
    await here.lan.exchange_nodes(["m:8000"])
    assert [other.cluster_id for other in here.lan.nodes()] == ["new", "its own word"]
    here.clock.advance(1)
    here.fake_multicast.entries["m"] = discovered("m", cluster_id="newer")
    assert cluster() == "newer"
    here.clock.advance(1)
    here.lan.add(discovered("m", cluster_id="newest"), itself=True)
    assert cluster() == "newest"
    here.clock.advance(EXPIRE_S)
    assert cluster() == "newer", "as long as it is announced"


async def test_copy_does_not_replace_announced_node(here: Here) -> None:
    here.fake_multicast.entries["m"] = discovered("m")
    here.clock.advance(1)
    here.lan.add(discovered("m", address="copy"), itself=True)
    assert [other.address for other in here.lan.nodes()] == ["m"]


async def test_old_announcement_hides_no_member_from_a_private_node(here: Here) -> None:
    here.fake_multicast.entries["m"] = discovered("m")
    here.lan.add(discovered("m", address="new"), itself=True)
    here.lan.add(discovered("m"))
    here.lan.only = {"new:8000"}
    assert [other.address for other in here.lan.nodes()] == ["new"]


async def test_latest_report_counts(here: Here) -> None:
    here.lan.add(discovered("m", address="one"))
    here.lan.add(discovered("m", address="two"))
    assert [other.address for other in here.lan.nodes()] == ["two"]
    here.lan.add(discovered("m", address="one", cluster_id="d"))
    assert [(other.address, other.cluster_id) for other in here.lan.nodes()] == [("one", "d")]
    assert here.lan.addresses_of("m") == ["two:8000", "one:8000"]


async def test_reported_addresses_of_this_node_are_known(here: Here) -> None:
    here.lan.add(discovered("me", address="copy"))
    assert here.names() == []
    assert here.lan.addresses_of("me") == ["copy:8000"]
    assert here.lan.addresses_of("z") == []


async def test_number_of_reported_nodes_is_limited(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery_module, "MAX_NODES", 3)
    for name in "abcde":
        here.lan.add(discovered(name))
    assert here.names() == ["a", "b", "c"]
    here.lan.add(discovered("b", cluster_id="d"))
    assert [other.cluster_id for other in here.lan.nodes()] == ["c", "d", "c"], "known nodes can still be updated"
    here.clock.advance(EXPIRE_S)
    assert here.names() == []
    here.lan.add(discovered("e"))
    assert here.names() == ["e"], "and there is room again"


async def test_exchange_returns_answering_nodes(here: Here) -> None:
    here.api_addresses.known = {
        "a:1": [discovered("a"), discovered("x"), discovered("y")],
        "b:1": [discovered("b")],
        "mute:1": [],
    }
    answers = await here.lan.exchange_nodes(["silent:1", "a:1", "rude:1", "mute:1", "b:1", "a:1"])
    assert answers == [discovered("a"), discovered("b")]
    assert here.names() == ["a", "b", "x", "y"], "their peers are learned too"
    assert sorted(endpoint for endpoint, _ in here.api_addresses.asked) == [
        "a:1",
        "b:1",
        "mute:1",
        "rude:1",
        "silent:1",
    ]
    assert {own for _, own in here.api_addresses.asked} == {ME}, "and it identifies itself"
    assert await here.lan.exchange_nodes([]) == []


async def test_number_of_concurrent_exchanges_is_limited(here: Here) -> None:
    await here.lan.exchange_nodes(f"n{number}:1" for number in range(3 * MAX_CONCURRENT))
    assert len(here.api_addresses.asked) == 3 * MAX_CONCURRENT
    assert here.api_addresses.most == MAX_CONCURRENT


async def test_only_changes_are_announced(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    known: list[NodeInfo] = []
    assert here.discovery

    async def update(own: NodeInfo) -> None:
        known.append(own)

    monkeypatch.setattr(here.discovery, "update", update)
    await here.lan.announce()
    await here.lan.announce()
    assert known == [ME]
    here.mine = discovered("me", cluster_id="d")
    await here.lan.announce()
    await here.lan.announce()
    assert known == [ME, here.mine]
    for members in range(20, 41):
        here.mine = replace(here.mine, members=members)
        await here.lan.announce()
    assert len(known) == 2, "a growing cluster doesn't announce each join"
    here.clock.advance(40 * REANNOUNCE_PER_MEMBER_S)
    await here.lan.announce()
    assert known[2:] == [here.mine]


async def test_query_and_duplicate_ids_come_from_discovery(here: Here) -> None:
    assert here.discovery
    here.lan.query()
    assert here.discovery.asked == 1
    here.discovery.duplicate_ids = ("10.0.0.9:8000",)
    assert here.lan.duplicate_ids == ("10.0.0.9:8000",)


async def test_exchange_works_without_multicast() -> None:
    here = Here(multicast=False)
    await here.lan.announce()
    here.lan.query()
    assert (here.lan.nodes(), here.lan.duplicate_ids) == ([], ())
    here.api_addresses.known["a:1"] = [discovered("a"), discovered("x")]
    await here.lan.exchange_nodes(["a:1"])
    assert here.names() == ["a", "x"]
