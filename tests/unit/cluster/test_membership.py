import asyncio
from unittest.mock import call, patch

import msgspec
import pytest

from ariacluster.domain.errors import Conflict, Forbidden, NoLeader, NotReady, StartFailed
from ariacluster.domain.member import DRAINED_AT_START, NodeLimits
from ariacluster_node.cluster import bootstrap as bootstrap_module
from ariacluster_node.cluster import membership as membership_module
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state.commands import Admit, Drain, Register, SetNodeLimits, Undrain, Unregister
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import WELCOME, FakeSite, SiteNode, turns
from tests.support.joining import admit, admit_without_log
from tests.support.waiting import guard, until


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    admit_without_log(monkeypatch)
    monkeypatch.setattr(bootstrap_module, "LISTEN_S", 0.0)
    monkeypatch.setattr(membership_module, "POLL_INTERVAL_S", 0.005)
    monkeypatch.setattr(membership_module, "ADDRESS_INTERVAL_S", 0.005)
    real = asyncio.sleep

    async def short(seconds: float) -> None:
        await real(min(seconds, 0.005))

    monkeypatch.setattr(asyncio, "sleep", short)


@pytest.fixture
def site() -> FakeSite:
    """The nodes belong to one user, so they join each other unasked."""
    site = FakeSite()
    site.locality.is_one_user = True
    return site


@pytest.fixture
def lan(site: FakeSite) -> FakeSite:
    """With multicast."""
    site.multicast = True
    return site


def fresh(site: FakeSite, name: str, *invited_by: str) -> SiteNode:
    return SiteNode(site, name, membership=None, invited_by=invited_by)


async def announced(node: SiteNode) -> SiteNode:
    assert node.discovery
    await node.discovery.start(node.local_node.announcement())
    return node


# -- bootstrap --------------------------------------------------------------------------------------------------


async def test_new_node_without_discovery_creates_cluster(site: FakeSite) -> None:
    node = fresh(site, "a")
    membership = await node.bootstrap.run()
    assert membership.cluster_name == "default"
    assert membership.peers == {node.me.id: node.me.raft_address}
    assert node.local_node.creates_log
    assert len(bytes.fromhex(membership.key)) == 32
    assert node.local_node.membership == membership
    assert node.data_folder.memberships == [membership], "saved before it is used"
    assert (await fresh(site, "b").bootstrap.run()).key != membership.key


async def test_saved_membership_is_kept(lan: FakeSite) -> None:
    node = await announced(SiteNode(lan, "a"))
    assert await node.bootstrap.run() == WELCOME
    assert node.data_folder.memberships == []
    assert lan.peers.calls == []


async def test_lone_node_creates_cluster(lan: FakeSite) -> None:
    node = await announced(fresh(lan, "a"))
    assert (await node.bootstrap.run()).peers == {node.me.id: node.me.raft_address}


async def test_found_cluster_is_joined(lan: FakeSite) -> None:
    member = await announced(SiteNode(lan, "m"))
    node = await announced(fresh(lan, "a"))
    membership = msgspec.structs.replace(
        WELCOME,
        peers={member.me.id: member.me.raft_address},
        api_addresses={member.me.id: member.api_address},
        addresses={member.me.id: (member.api_address,)},
    )
    assert await node.bootstrap.run() == membership, "it learns the member's Raft address"
    assert node.data_folder.memberships == [membership]
    assert not node.local_node.creates_log
    assert lan.peers.calls == [("exchange_nodes", member.api_address), ("request_join", member.api_address)]


async def test_cluster_of_another_name_is_not_joined(lan: FakeSite) -> None:
    outsider = SiteNode(lan, "0")
    outsider.local_node.cluster_name = "attic"
    await announced(outsider)
    node = await announced(fresh(lan, "a"))
    assert (await node.bootstrap.run()).peers == {node.me.id: node.me.raft_address}
    assert lan.peers.calls == []


async def test_node_with_smallest_id_creates_cluster_and_others_wait(lan: FakeSite) -> None:
    first, second = await announced(fresh(lan, "a")), await announced(fresh(lan, "b"))
    waiting = asyncio.create_task(second.bootstrap.run())
    await asyncio.sleep(0.02)
    assert not waiting.done()
    assert second.data_folder.memberships == []
    founded = await first.bootstrap.run()
    assert first.discovery
    await first.discovery.update(first.local_node.announcement())
    assert founded.single_node
    assert await asyncio.wait_for(waiting, guard()) == msgspec.structs.replace(founded, single_node=False)
    assert first.data_folder.memberships[-1].single_node is False, "saved before the key is shared"
    assert first.local_node.creates_log and not second.local_node.creates_log


async def test_waiting_node_creates_cluster_when_the_other_leaves(lan: FakeSite) -> None:
    first, second = await announced(fresh(lan, "a")), await announced(fresh(lan, "b"))
    waiting = asyncio.create_task(second.bootstrap.run())
    await turns()
    assert not waiting.done()
    assert first.discovery
    await first.discovery.stop()
    assert (await asyncio.wait_for(waiting, guard())).peers == {second.me.id: second.me.raft_address}


async def test_refusing_node_is_skipped(lan: FakeSite) -> None:
    one, two = await announced(SiteNode(lan, "m")), await announced(SiteNode(lan, "n"))
    lan.peers.unreachable.add(one.api_address)
    node = await announced(fresh(lan, "a"))
    assert (await node.bootstrap.run()).peers == {two.me.id: two.me.raft_address}
    assert lan.peers.calls == [
        ("exchange_nodes", one.api_address),
        ("exchange_nodes", two.api_address),
        ("request_join", two.api_address),
    ]


async def test_invited_node_retries_until_admitted(site: FakeSite) -> None:
    member = SiteNode(site, "m")
    site.peers.unreachable.add(member.api_address)
    node = fresh(site, "a", member.api_address)
    joining = asyncio.create_task(node.bootstrap.run())
    await until(lambda: site.peers.calls.count(("request_join", member.api_address)) >= 3)
    assert not joining.done()
    site.peers.unreachable.clear()
    assert (await asyncio.wait_for(joining, guard())).key == WELCOME.key


# -- registration -----------------------------------------------------------------------------------------------


async def joined(site: FakeSite, name: str, *api_addresses: str) -> SiteNode:
    """Return a new node that has been admitted and runs consensus."""
    node = fresh(site, name, *api_addresses)
    await node.bootstrap.run()
    await node.join_log()
    site.nodes[name] = node
    return node


async def test_joined_node_is_registered_as_learner(site: FakeSite) -> None:
    [leader] = await site.up("m")
    node = await joined(site, "a", leader.api_address)
    await node.local_node.register()
    assert site.consensus.voters == [leader.me.id], "voters are chosen elsewhere"
    await site.settled()
    assert leader.replica.state.members[node.me.id].name == "a"
    assert node.replica.state.members[node.me.id].joined_at == site.clock.now()
    assert site.peers.calls == [("exchange_nodes", leader.api_address), ("request_join", leader.api_address)]


async def test_drained_and_limited_node_is_registered_once(site: FakeSite) -> None:
    """Drain state and limits survive a restart and don't trigger another registration."""
    [leader] = await site.up("m")
    node = await joined(site, "a", leader.api_address)
    await node.local_node.register()
    await leader.replica.propose([Drain(node.me.id, site.clock.now()), SetNodeLimits(node.me.id, NodeLimits(slots=9))])
    await site.settled()
    known = leader.replica.state.members[node.me.id]
    entries = len(leader.replica.state.recent_proposals)
    async with asyncio.timeout(guard()):
        await node.local_node.register()
    await site.settled()
    assert leader.replica.state.members[node.me.id] == known
    assert len(leader.replica.state.recent_proposals) == entries, "nothing to register"


@pytest.mark.parametrize(
    ("setting", "before"), [(DRAINED_AT_START, None), (DRAINED_AT_START, 5), (None, DRAINED_AT_START)]
)
async def test_setting_drained_applies_at_each_start(site: FakeSite, setting: int | None, before: int | None) -> None:
    [leader] = await site.up("m")
    node = await joined(site, "a", leader.api_address)
    local_node = node.local_node
    local_node.member = msgspec.structs.replace(local_node.member, drain_until=setting)
    change = Undrain(node.me.id) if before is None else Drain(node.me.id, before)
    await site.commit(change)
    await local_node.register()
    await site.settled()
    assert leader.replica.state.members[node.me.id].drain_until == setting


async def test_log_is_recorded_before_registration(site: FakeSite) -> None:
    """Only members are made voters."""
    [leader] = await site.up("m")
    node = await joined(site, "a", leader.api_address)
    site.consensus.full = True
    with patch.object(node.data_folder, "record_log", wraps=node.data_folder.record_log) as record_log:
        registering = asyncio.create_task(node.local_node.register())
        await until(lambda: record_log.await_args_list == [call(WELCOME.cluster_id)])
    assert leader.replica.state.members[node.me.id].vote_released, "it can't become a voter yet"
    site.consensus.full = False
    await asyncio.wait_for(registering, guard())


async def test_nothing_is_recorded_before_node_has_caught_up(site: FakeSite) -> None:
    [leader] = await site.up("m")
    node = fresh(site, "a", leader.api_address)
    await node.bootstrap.run()
    site.consensus.stuck.add(node.me.id)
    await node.join_log()
    with patch.object(node.data_folder, "record_log") as record_log:
        registering = asyncio.create_task(node.local_node.register())
        await turns()
    record_log.assert_not_called()
    assert leader.replica.state.members[node.me.id].vote_released, "it can't become a voter yet"
    site.consensus.stuck.clear()
    site.consensus._settle()
    await asyncio.wait_for(registering, guard())


async def test_unregistered_node_registers_after_restart(site: FakeSite) -> None:
    [leader] = await site.up("m")
    back = SiteNode(
        site, "a", membership=msgspec.structs.replace(WELCOME, peers={leader.me.id: leader.me.raft_address})
    )
    await site.commit(Admit(back.me, knows_secret=True))
    await back.bootstrap.run()
    assert not back.local_node.creates_log
    await back.join_log()
    await asyncio.wait_for(back.local_node.register(), guard())
    assert site.peers.calls == [], "a member sends no join request"


async def test_node_registers_only_after_changes(site: FakeSite) -> None:
    node = SiteNode(site, "a")
    await node.join_log()
    await node.local_node.register()
    entries = len(site.consensus._log)
    assert entries == 1
    joined_at = node.replica.state.members[node.me.id].joined_at
    site.clock.advance(60)
    await node.local_node.register()
    assert len(site.consensus._log) == entries
    node.local_node.member = msgspec.structs.replace(node.me, slots=9)
    await node.local_node.register()
    assert len(site.consensus._log) == entries + 1
    member = node.replica.state.members[node.me.id]
    assert (member.slots, member.joined_at) == (9, joined_at)


async def test_registration_waits_for_leader(site: FakeSite) -> None:
    node = SiteNode(site, "a")
    await node.join_log()
    await turns()
    site.consensus.depose()
    registering = asyncio.create_task(node.local_node.register())
    await turns()
    assert not registering.done()
    site.consensus.lead(node.me.id)
    await asyncio.wait_for(registering, guard())


# -- admission --------------------------------------------------------------------------------------------------


async def test_node_without_cluster_admits_nobody(site: FakeSite) -> None:
    with pytest.raises(NotReady):
        await admit(fresh(site, "a"), "b")


async def test_request_for_another_cluster_is_refused(site: FakeSite) -> None:
    [node] = await site.up("m")
    with pytest.raises(Conflict, match="--cluster default") as caught:
        await admit(node, "a", cluster_name="attic")
    assert caught.value.field == "cluster_name"


async def test_known_member_id_is_refused(site: FakeSite) -> None:
    """A member never asks to join, so this is a copy of its data folder, or the folder without its log."""
    node, other = await site.up("mn")
    for cloned in (node, other):
        with pytest.raises(Conflict, match="copied") as caught:
            await admit(node, cloned.me.name)
        assert caught.value.field == "node_id"


async def test_unregistered_node_may_ask_again(site: FakeSite) -> None:
    [node] = await site.up("m")
    other = fresh(site, "a", node.api_address)
    assert await admit(node, other.me.name) == await admit(node, other.me.name)


async def test_copy_of_connected_learner_is_refused(site: FakeSite) -> None:
    [node] = await site.up("m")
    learner = await joined(site, "a", node.api_address)
    await site.settled()
    with pytest.raises(Conflict, match="copied"):
        await admit(node, learner.me.name)


async def test_copy_of_this_node_is_refused(site: FakeSite) -> None:
    [node] = await site.up("m")
    with pytest.raises(Conflict, match="copied"):
        await admit(node, node.me.name)


# -- peers and roles --------------------------------------------------------------------------------------------


async def test_changed_peers_are_saved(site: FakeSite) -> None:
    [leader] = await site.up("m")
    async with background_tasks(leader.local_node.run()):
        await until(lambda: len(leader.data_folder.memberships) == 1)
        assert leader.data_folder.memberships[-1].peers == {leader.me.id: leader.me.raft_address}
        node = await joined(site, "a", leader.api_address)
        await node.local_node.register()
        await until(lambda: len(leader.data_folder.memberships) == 2)
        await until(lambda: node.me.id in leader.replica.state.members)
        site.consensus.voters.append(node.me.id)
        site.consensus.depose()
        site.consensus.lead(node.me.id)
        await until(lambda: leader.replica.status is not None and leader.replica.status.leader == node.me.id)
        await turns()
        await until(lambda: leader.local_node.membership == leader.data_folder.memberships[-1])
    both = {node.me.id: "a:8001", leader.me.id: "m:8001"}
    api_addresses = {node.me.id: "a:8000", leader.me.id: "m:8000"}
    assert leader.data_folder.memberships[-1] == msgspec.structs.replace(
        WELCOME,
        access=leader.local_node.access,
        peers=both,
        api_addresses=api_addresses,
        addresses={node.me.id: ("a:8000",), leader.me.id: ("m:8000",)},
    )
    assert leader.local_node.membership == leader.data_folder.memberships[-1], (
        "the next node to join learns of all peers"
    )
    assert len(leader.data_folder.memberships) == 2, "a new leader or voter is not saved"


async def test_removed_peers_are_forgotten(site: FakeSite) -> None:
    node, _, gone = await site.up("mna")
    async with background_tasks(node.local_node.run()):
        await until(lambda: bool(node.data_folder.memberships) and gone.me.id in node.data_folder.memberships[-1].peers)
        await site.commit(Unregister(gone.me.id))
        await until(lambda: gone.me.id not in node.data_folder.memberships[-1].peers)


async def test_last_consensus_address_is_saved(site: FakeSite) -> None:
    node, other = await site.up("mn")
    async with background_tasks(node.local_node.run()):
        await until(
            lambda: bool(node.data_folder.memberships) and other.me.id in node.data_folder.memberships[-1].peers
        )
        other.consensus._listens = "10.0.0.9:8001"
        await until(lambda: node.data_folder.memberships[-1].peers[other.me.id] == "10.0.0.9:8001")


async def test_failing_disk_does_not_stop_node(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    [node] = await site.up("m")
    failed_attempts = 0

    async def full(_: Membership) -> None:
        nonlocal failed_attempts
        failed_attempts += 1
        raise StartFailed("no room")

    monkeypatch.setattr(node.data_folder, "save_membership", full)
    async with background_tasks(node.local_node.run()):
        await until(lambda: failed_attempts >= 2)


async def test_no_address_is_saved_from_outdated_log(site: FakeSite) -> None:
    [node] = await site.up("m")
    node.consensus._ready = False
    async with background_tasks(node.local_node.run()):
        await asyncio.sleep(0.01)
    assert not any(saved.peers or saved.api_addresses for saved in node.data_folder.memberships)


@pytest.mark.parametrize(
    "lie", [{"port": 9}, {"address": "10.0.0.9"}, {"cluster_id": "d" * 16}, {"cluster_name": "x"}], ids=str
)
async def test_answer_of_a_member_counts_more_than_announcements(lan: FakeSite, lie: dict[str, object]) -> None:
    node, other = await lan.up("mn")
    await announced(node)
    await node.local_node.update_membership(api_addresses={other.me.id: other.me.api_address})
    await node.discovered.exchange_nodes([other.me.api_address])
    forged = msgspec.structs.replace(other.local_node.announcement(), **lie)
    lan.fake_multicast.entries[other.me.id] = forged
    node.local_node.exchange_nodes(forged)
    assert node.discovered.nodes() == [other.local_node.announcement()]


async def test_changed_address_is_announced_and_registered(lan: FakeSite) -> None:
    node, other = await lan.up("mn")
    await announced(node)
    await node.local_node.register()
    async with background_tasks(node.local_node.run()):
        await asyncio.sleep(0.02)
        assert node.local_node.announcement().address == "m"
        node.address = "10.0.0.7"
        await until(lambda: other.replica.state.members[node.me.id].raft_address == "10.0.0.7:8001")
        await until(lambda: lan.fake_multicast.entries[node.me.id].address == "10.0.0.7")
        await until(lambda: (node.local_node.membership or WELCOME).peers.get(node.me.id) == "10.0.0.7:8001")
    assert other.replica.state.members[node.me.id].api_address == "10.0.0.7:8000"


async def test_failed_address_change_is_retried(site: FakeSite) -> None:
    node, other = await site.up("mn")
    await node.local_node.register()
    site.consensus.full = True
    async with background_tasks(node.local_node.run()):
        node.address = "10.0.0.7"
        await until(lambda: node.local_node.member.address == "10.0.0.7")
        assert other.replica.state.members[node.me.id].address == "m"
        site.consensus.full = False
        await until(lambda: other.replica.state.members[node.me.id].address == "10.0.0.7")


async def test_removed_node_does_not_register_again(site: FakeSite) -> None:
    node, _ = await site.up("mn")
    await node.local_node.register()
    async with background_tasks(node.local_node.run()):
        await site.commit(Unregister(node.me.id))
        node.address = "10.0.0.7"
        await until(lambda: node.local_node.member.address == "10.0.0.7")
        await asyncio.sleep(0.02)
    assert node.me.id not in node.replica.state.members
    with pytest.raises(Forbidden):
        await node.replica.change(Register(node.me))


async def test_leader_and_own_lead_are_known(site: FakeSite) -> None:
    leader, follower = await site.up("mn")
    assert leader.local_node.leader() == follower.local_node.leader() == leader.replica.state.members[leader.me.id]
    assert leader.local_node.require_lead() == site.consensus.term
    with pytest.raises(NoLeader):
        follower.local_node.require_lead()
    site.consensus.depose()
    assert leader.local_node.leader() is None
    with pytest.raises(NoLeader):
        leader.local_node.require_lead()


async def test_member_roles(site: FakeSite) -> None:
    node, voter = await site.up("mn")
    outsider = SiteNode(site, "z")
    await site.register(outsider)
    assert [node.local_node.role(requested_by.me) for requested_by in (node, voter, outsider)] == [
        "leader",
        "voter",
        "learner",
    ]
    assert outsider.local_node.role(node.me) == "learner", "no higher role without consensus"
    assert outsider.local_node.leader() is None


async def test_announcement_names_cluster_once_joined(site: FakeSite) -> None:
    node = fresh(site, "a")
    assert node.local_node.announcement().cluster_id == ""
    membership: Membership = await node.bootstrap.run()
    received = node.local_node.announcement()
    assert (received.cluster_id, received.cluster_name) == (membership.cluster_id, "default")
    assert (received.node_id, received.api_address, received.raft_address) == (node.me.id, "a:8000", "a:8001")
