"""Bootstrap with partial multicast and with cloned nodes. The normal cases are in `test_membership.py`."""

import asyncio

import msgspec
import pytest

from ariacluster.domain.errors import Forbidden, StartFailed, Unavailable
from ariacluster.messages import to_text
from ariacluster_node.cluster import bootstrap as bootstrap_module
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.system.concurrency import race
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import FIRST_LOCK, WELCOME, FakeSite, SiteNode
from tests.support.joining import admit_without_log
from tests.support.waiting import guard, until


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    admit_without_log(monkeypatch)
    monkeypatch.setattr(bootstrap_module, "LISTEN_S", 0.0)
    monkeypatch.setattr(bootstrap_module, "POLL_INTERVAL_S", 0.002)
    monkeypatch.setattr(bootstrap_module, "FIRST_RETRY_S", 0.002)
    monkeypatch.setattr(bootstrap_module, "MAX_RETRY_S", 0.002)


@pytest.fixture
def lan() -> FakeSite:
    """The nodes belong to one user, so they join each other unasked."""
    lan = FakeSite(multicast=True)
    lan.locality.is_one_user = True
    return lan


async def fresh(lan: FakeSite, name: str) -> SiteNode:
    return await announced(SiteNode(lan, name, membership=None))


async def announced(node: SiteNode) -> SiteNode:
    assert node.discovery
    await node.discovery.start(node.local_node.announcement())
    return node


def calls(lan: FakeSite, what: str) -> list[str]:
    return [endpoint for call, endpoint in lan.peers.calls if call == what]


# -- before creating a cluster --------------------------------------------------------------------------------------


async def test_new_node_contacts_known_nodes_before_creating_cluster(lan: FakeSite) -> None:
    first, second = await fresh(lan, "a"), await fresh(lan, "b")
    assert (await first.bootstrap.run()).single_node
    assert calls(lan, "exchange_nodes") == [second.api_address], "once is enough"
    assert [other.node_id for other in second.discovered.nodes()] == [first.me.id]


async def test_invited_node_is_not_waited_for(lan: FakeSite) -> None:
    """A node that is configured to join this one will not create a cluster, however small its id."""
    first, known = SiteNode(lan, "b", membership=None), SiteNode(lan, "a", membership=None, invited_by=("b",))
    await announced(first)
    await announced(known)
    assert (await asyncio.wait_for(first.bootstrap.run(), guard())).single_node
    await known.local_node.save_membership(WELCOME)
    assert not known.local_node.announcement().invited


async def test_silent_address_does_not_delay_joining(lan: FakeSite) -> None:
    first, second = await fresh(lan, "a"), await fresh(lan, "b")
    lan.peers.unreachable.add(second.api_address)
    assert (await asyncio.wait_for(first.bootstrap.run(), guard())).peers == {first.me.id: first.me.raft_address}
    assert calls(lan, "exchange_nodes") == [second.api_address]


async def test_reported_cluster_is_joined(lan: FakeSite) -> None:
    """The node discovers only `b`, which knows of the cluster."""
    node, other = await fresh(lan, "a"), await fresh(lan, "b")
    member = SiteNode(lan, "m")  # announces nothing
    other.discovered.add(member.local_node.announcement())
    membership = await asyncio.wait_for(node.bootstrap.run(), guard())
    assert membership.cluster_id == WELCOME.cluster_id
    assert calls(lan, "request_join") == [member.api_address]


async def test_reported_node_with_smaller_id_is_waited_for(lan: FakeSite) -> None:
    smaller = SiteNode(lan, "0", membership=None)  # announces nothing
    node, other = await fresh(lan, "a"), await fresh(lan, "b")
    other.discovered.add(smaller.local_node.announcement())
    waiting = asyncio.create_task(node.bootstrap.run())
    await until(lambda: smaller.me.id in [received.node_id for received in node.discovered.nodes()])
    await asyncio.sleep(0.02)
    assert not waiting.done()
    lan.clock.advance(60)  # second-hand reports expire
    assert (await asyncio.wait_for(waiting, guard())).single_node
    assert calls(lan, "request_join") == []


async def test_reported_node_is_contacted(lan: FakeSite) -> None:
    """`a` discovers `b`, `b` knows `c`, and `c` knows the cluster."""
    node, other, third = await fresh(lan, "a"), await fresh(lan, "b"), SiteNode(lan, "c", membership=None)
    member = SiteNode(lan, "m")
    other.discovered.add(third.local_node.announcement())
    third.discovered.add(member.local_node.announcement())
    membership = await asyncio.wait_for(node.bootstrap.run(), guard())
    assert membership.cluster_id == WELCOME.cluster_id
    assert calls(lan, "exchange_nodes") == [other.api_address, third.api_address, member.api_address]


async def test_nodes_of_other_clusters_are_not_contacted(lan: FakeSite) -> None:
    outsider = SiteNode(lan, "b", membership=None)
    outsider.local_node.cluster_name = "attic"
    await announced(outsider)
    assert (await (await fresh(lan, "a")).bootstrap.run()).single_node
    assert lan.peers.calls == []


async def test_new_node_creates_its_own_cluster_beside_a_used_one(lan: FakeSite) -> None:
    lan.locality.is_one_user = False
    await announced(SiteNode(lan, "m"))
    membership = await asyncio.wait_for((await fresh(lan, "a")).bootstrap.run(), guard())
    assert membership.single_node and membership.access.lock
    assert calls(lan, "request_join") == []


async def test_refusal_ends_the_pairing_although_the_announcement_is_outdated(lan: FakeSite) -> None:
    lan.locality.is_one_user = False
    [used] = await lan.up("m")
    await used.discovery.start(msgspec.structs.replace(used.local_node.announcement(), is_new=True))
    node = await fresh(lan, "a")
    assert node.bootstrap.unasked.may_pair()
    lan.clock.advance(1)
    with pytest.raises(Forbidden):
        await node.bootstrap.request_join(used.api_address)
    assert not node.bootstrap.unasked.may_pair()


async def test_successor_cluster_is_not_single_node(lan: FakeSite) -> None:
    node = await fresh(lan, "a")
    single_node = node.bootstrap.create_membership(FIRST_LOCK)
    heir = node.bootstrap.create_membership(FIRST_LOCK, recovered_from="e")
    assert (single_node.single_node, single_node.recovered_from) == (True, "")
    assert (heir.single_node, heir.recovered_from) == (False, "e")
    assert single_node.key != heir.key and single_node.cluster_id != heir.cluster_id
    assert heir.created_at == lan.clock.now()
    assert heir.api_addresses == {node.me.id: node.api_address}


# -- copies ---------------------------------------------------------------------------------------------------------


def remembering(site: FakeSite, name: str, *others: SiteNode, **api_addresses: str) -> SiteNode:
    """Return a restarted node with these saved peers and its own last address `was_at`."""
    node = SiteNode(site, name)
    known = {other.me.id: other.api_address for other in others}
    own = {node.me.id: api_addresses["was_at"]} if "was_at" in api_addresses else {}
    node.local_node.membership = msgspec.structs.replace(WELCOME, api_addresses={**known, **own})
    return node


@pytest.fixture
def site() -> FakeSite:
    """Without multicast: copies are found there too."""
    return FakeSite()


def answering_at(site: FakeSite, node: SiteNode, endpoint: str) -> None:
    site.peers.nodes[endpoint] = node


async def refused(node: SiteNode, where: str) -> None:
    with pytest.raises(StartFailed, match=rf"{node.me.id}\) is already running as .* at {where}.*empty data folder"):
        await node.bootstrap.run()
    assert node.data_folder.memberships == []


async def test_copy_at_last_address_stops_start(site: FakeSite) -> None:
    original = SiteNode(site, "a")
    copied = remembering(site, "a", was_at="old:8000")
    answering_at(site, original, "old:8000")
    await refused(copied, original.api_address)


async def test_copy_known_to_others_stops_start(site: FakeSite) -> None:
    [member] = await site.up("m")
    original = SiteNode(site, "a")
    original.local_node.member = msgspec.structs.replace(original.me, address="old")
    member.discovered.add(original.local_node.announcement())
    copied = remembering(site, "a", member, was_at="a:8000")
    answering_at(site, original, "old:8000")
    await refused(copied, "old:8000")


async def test_announced_copy_stops_start(lan: FakeSite) -> None:
    original = SiteNode(lan, "a")
    copied = remembering(lan, "a")
    assert copied.discovery
    copied.discovery.duplicate_ids = ("old:8000",)
    answering_at(lan, original, "old:8000")
    await refused(copied, original.api_address)


async def test_own_old_address_is_not_a_copy(site: FakeSite) -> None:
    """The same run of the node answers at the old address, for example because the machine has two."""
    node = remembering(site, "a", was_at="old:8000")
    answering_at(site, node, "old:8000")
    assert await node.bootstrap.run() == node.local_node.membership
    assert ("exchange_nodes", "old:8000") in site.peers.calls


async def test_other_node_at_old_address_is_not_a_copy(site: FakeSite) -> None:
    node, other = remembering(site, "a", was_at="old:8000"), SiteNode(site, "b")
    answering_at(site, other, "old:8000")
    assert await node.bootstrap.run() == node.local_node.membership
    assert ("exchange_nodes", "old:8000") in site.peers.calls


async def test_node_does_not_contact_itself(site: FakeSite) -> None:
    node = remembering(site, "a", was_at="a:8000")
    await node.bootstrap.run()
    assert site.peers.calls == []


async def test_start_continues_if_nobody_answers(site: FakeSite) -> None:
    gone = SiteNode(site, "m")
    node = remembering(site, "a", gone, was_at="old:8000")
    site.peers.unreachable |= {gone.api_address, "old:8000"}
    before: Membership | None = node.local_node.membership
    assert await node.bootstrap.run() == before
    assert set(site.peers.calls) == {("exchange_nodes", gone.api_address), ("exchange_nodes", "old:8000")}
    assert node.data_folder.memberships == []


async def test_members_learn_that_node_is_back(site: FakeSite) -> None:
    [member] = await site.up("m")
    node = remembering(site, "a", member, was_at="old:8000")
    await node.bootstrap.run()
    assert [received.api_address for received in member.discovered.nodes()] == [node.api_address]


# -- slow nodes -----------------------------------------------------------------------------------------------------


def fail_with(lan: FakeSite, monkeypatch: pytest.MonkeyPatch, code: str) -> None:
    async def call(name: str, api_address: str) -> SiteNode:
        lan.peers.calls.append((name, api_address))
        raise Unavailable(code, address=api_address)

    monkeypatch.setattr(lan.peers, "_call", call)


@pytest.mark.parametrize(("code", "blames_firewall_later"), [("peer.slow", False), ("peer.not_listening", True)])
async def test_node_that_is_slow_or_still_starting_is_not_taken_for_a_firewall(
    lan: FakeSite, monkeypatch: pytest.MonkeyPatch, code: str, blames_firewall_later: bool
) -> None:
    node = SiteNode(lan, "n", membership=None, invited_by=("a:8000",))
    fail_with(lan, monkeypatch, code)
    async with background_tasks(race(node.bootstrap.run())):
        await until(lambda: node.bootstrap.waiting_for)
        assert "firewall" not in to_text(node.bootstrap.waiting_for)
        lan.clock.advance(bootstrap_module.SLOW_START_S)
        lan.peers.calls.clear()
        await until(lambda: len(lan.peers.calls) > 1)
        assert ("firewall" in to_text(node.bootstrap.waiting_for)) == blames_firewall_later


async def test_large_slow_cluster_gets_few_probes_and_is_not_unreachable(
    lan: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = SiteNode(lan, "n", membership=None)
    own = node.local_node.announcement()
    members = [msgspec.structs.replace(own, node_id=f"m{number}", cluster_id="large") for number in range(30)]
    fail_with(lan, monkeypatch, "peer.slow")
    assert await node.bootstrap.find_reachable(members)
    assert len(lan.peers.calls) == bootstrap_module.FIRST_PROBES
    assert node.local_node.unreachable_clusters == ()
