"""Contract of `Discovery`: the fake, and mDNS on loopback.

Other tests may use mDNS on loopback at the same time, so each test only looks at its own node ids.
"""

import secrets
from collections.abc import AsyncIterator, Callable

import msgspec
import pytest

from ariacluster_node.cluster.discovered_nodes import Discovery
from ariacluster_node.cluster.mdns.discovery import ZeroconfDiscovery
from ariacluster_node.peers.node_info import NodeInfo
from tests.support.fakes.discovery import FakeDiscovery, FakeMulticast
from tests.support.waiting import until

Make = Callable[[], Discovery]


@pytest.fixture(params=["fake", "mdns"])
async def make(request: pytest.FixtureRequest) -> AsyncIterator[Make]:
    fake_multicast = FakeMulticast()
    made: list[Discovery] = []

    def one() -> Discovery:
        made.append(FakeDiscovery(fake_multicast) if request.param == "fake" else ZeroconfDiscovery("127.0.0.1"))
        return made[-1]

    yield one
    for discovery in made:
        await discovery.stop()


def node(port: int = 8000, name: str = "n") -> NodeInfo:
    return NodeInfo(
        node_id=secrets.token_hex(8),
        node_name=name,
        cluster_name="lab",
        address="127.0.0.1",
        port=port,
        version="0.1.0",
    )


def of(discovery: Discovery, *nodes: NodeInfo) -> list[NodeInfo]:
    """Return the discovered entries for `nodes`, in that order."""
    received = {h.node_id: h for h in discovery.nodes()}
    return [received[n.node_id] for n in nodes if n.node_id in received]


async def test_node_does_not_discover_itself(make: Make) -> None:
    own, other = node(), node(8001)
    first, second = make(), make()
    await first.start(own)
    await second.start(other)
    await until(lambda: of(first, other) == [other] and of(second, own) == [own])
    assert of(first, own) == [] and of(second, other) == []


async def test_nodes_discover_each_other_in_any_start_order(make: Make) -> None:
    nodes = [node(8000 + n, name) for n, name in enumerate(("früh", "spät", "später-蟹", "n"))]
    discoveries = [make() for _ in nodes]
    for own, discovery in zip(nodes, discoveries, strict=True):
        await discovery.start(own)
    for own, discovery in zip(nodes, discoveries, strict=True):
        others = [n for n in nodes if n is not own]
        await until(lambda d=discovery, o=others: of(d, *o) == o)


async def test_update_keeps_the_node_id(make: Make) -> None:
    own, other = node(), node(8001)
    first, second = make(), make()
    await first.start(own)
    await second.start(other)
    await until(lambda: of(second, own) == [own])
    joined = msgspec.structs.replace(own, cluster_id="c0ffee", node_name="renamed")
    await first.update(joined)
    await until(lambda: of(second, own) == [joined])
    assert len([h for h in second.nodes() if h.node_id == own.node_id]) == 1


async def test_later_node_sees_the_update(make: Make) -> None:
    own, other = node(), node(8001)
    first, second = make(), make()
    await first.start(own)
    joined = msgspec.structs.replace(own, cluster_id="c0ffee")
    await first.update(joined)
    await second.start(other)
    await until(lambda: of(second, own) == [joined])


async def test_goodbye_removes_the_node(make: Make) -> None:
    own, other = node(), node(8001)
    first, second = make(), make()
    await first.start(own)
    await second.start(other)
    await until(lambda: of(second, own) == [own])
    await first.stop()
    await first.stop()
    await until(lambda: of(second, own) == [])
    assert first.nodes() == []


async def test_nothing_is_discovered_before_start(make: Make) -> None:
    discovery = make()
    assert discovery.nodes() == []
    await discovery.stop()


async def test_muted_fake_neither_sends_nor_receives() -> None:
    fake_multicast = FakeMulticast()
    own, other = node(), node(8001)
    first, second = FakeDiscovery(fake_multicast), FakeDiscovery(fake_multicast)
    await first.start(own)
    await second.start(other)
    fake_multicast.mute(own.node_id)
    assert first.nodes() == [] and second.nodes() == []
    fake_multicast.unmute(own.node_id)
    assert first.nodes() == [other] and second.nodes() == [own]
