"""Cluster merge: which nodes move, when, and that no state is lost."""

import asyncio
from collections.abc import Callable, Coroutine
from itertools import permutations
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from ariacluster.domain.errors import ClusterMerging, Conflict, InvalidInput, NotFound, NotReady
from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import MAX_FILES, FailureKind, FileEntry, Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.cluster import bootstrap as bootstrap_module
from ariacluster_node.cluster import join_requests as join_requests_module
from ariacluster_node.cluster import merge_and_recovery as merge_module
from ariacluster_node.cluster.data_folder import DataFolder, PendingImport
from ariacluster_node.cluster.merge_and_recovery import LEADERLESS_S, MERGE_DELAY_S, QUERY_INTERVAL_S
from ariacluster_node.peers.access import Access, Lock
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.state import log_codec
from ariacluster_node.state import replica as replica_module
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Admit,
    Assign,
    Command,
    Complete,
    Drain,
    Fail,
    ImportMember,
    ImportTask,
    MergeInto,
    Proposal,
    RecordMerge,
    RecordUsage,
    Refusal,
    Register,
    Remove,
    Submit,
    Undrain,
    UpdateSettings,
)
from ariacluster_node.state.merge_rules import export_commands
from ariacluster_node.state.snapshot import take
from ariacluster_node.state.state_machine import apply
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.consensus import FakeCluster, FakeConsensus
from tests.support.fakes.site import SPEC, FakeSite, SiteNode
from tests.support.joining import admit
from tests.support.waiting import guard, until

T, U, V = "1" * 16, "2" * 16, "3" * 16
ALONE, GROWN, THIRD = "a" * 16, "b" * 16, "c" * 16
LATEST_VERSION = 1000
"""A version of the member list that no test reaches."""


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merge_module, "POLL_INTERVAL_S", 0.002)
    monkeypatch.setattr(merge_module, "RETRY_DELAY_S", 0.002)
    monkeypatch.setattr(merge_module, "MERGE_TIMEOUT_S", 2.0)
    monkeypatch.setattr(replica_module, "RETRY_DELAY_S", 0.002)


def lock_of(cluster_id: str) -> Lock:
    return Lock("", cluster_id.encode() * 2)


async def enroll(node: SiteNode, member: Member) -> None:
    """Make `member` a registered member of the node's cluster."""
    assert not any(await node.replica.propose([Admit(member, knows_secret=True), Register(member)]))


class World:
    """A LAN with several clusters. `clusters` by id. The nodes of one user join each other unasked."""

    def __init__(self, *, is_one_user: bool = False) -> None:
        self.site = FakeSite(multicast=True)
        self.site.locality.is_one_user = is_one_user
        self.clock = self.site.clock
        self.clusters: dict[str, FakeCluster] = {}
        self.nodes: list[SiteNode] = []

    async def node(
        self,
        name: str,
        cluster_id: str,
        *,
        single_node: bool = False,
        created_at: int = 1,
        was: str = "",
        left: str = "",
        lock: Lock | None = None,
        is_new: bool = False,
    ) -> SiteNode:
        """Add an established node: registered, voting and announced. `left` is its previous cluster.

        The cluster of a node that `is_new` may pair, and its `created_at` counts from now.
        """
        kept = Membership(
            cluster_id=cluster_id,
            cluster_name="default",
            key=cluster_id,
            peers={name * 8: f"{name}:8001"},
            created_at=created_at + (self.clock.now() if is_new else 0),
            is_new=is_new,
            access=Access(lock=lock or lock_of(was or cluster_id)),
            single_node=single_node,
            recovered_from=was,
            predecessors={left: LATEST_VERSION} if left else {},
        )
        node = SiteNode(self.site, name, membership=kept)
        await self.start(node)
        self.clusters[cluster_id].voters.append(node.me.id)
        self.clusters[cluster_id]._settle()
        if member := next((other for other in self.nodes if belongs(other) == cluster_id), None):
            await member.replica.change(Admit(node.me, knows_secret=True))
        await node.local_node.register()
        await self.announce(node)
        self.nodes.append(node)
        for stayed, moved in permutations(self.nodes, 2):
            if moved.local_node.membership and belongs(stayed) in moved.local_node.membership.predecessors:
                await enroll(stayed, moved.me)  # it was a member there
        return node

    async def start(self, node: SiteNode) -> None:
        """Join the node's cluster, as `main` does."""
        assert node.local_node.membership
        shared = self.clusters.setdefault(node.local_node.membership.cluster_id, FakeCluster())
        node.consensus = FakeConsensus(node.replica, cluster=shared, me=node.me.id, listens=node.me.raft_address)
        await node.consensus.start()
        node.replica.attach(node.consensus)

    async def stop(self, node: SiteNode) -> None:
        node.replica.detach()
        await node.consensus.stop()

    async def announce(self, node: SiteNode) -> None:
        assert node.discovery
        await node.discovery.start(node.local_node.announcement())

    async def lives(self, node: SiteNode) -> None:
        """Run the loop of `main`, which moves from cluster to cluster."""
        while True:
            into = await node.cluster_merge.wait_for_merge()
            await self.go(node, into)
            await node.local_node.register()
            await node.cluster_merge.import_state()
            await self.announce(node)

    async def go(self, node: SiteNode, into: Membership) -> None:
        """Move the node to the other cluster."""
        await self.stop(node)
        await node.cluster_merge.switch_to(into)
        await self.start(node)
        shared = self.clusters[into.cluster_id]
        if not shared.voters:
            shared.voters.append(node.me.id)
            shared._settle()

    async def looks(self, node: SiteNode, monkeypatch: pytest.MonkeyPatch, times: int = 3) -> None:
        """Wait for this many more checks of the node's `wait_for_merge`."""
        count = 0
        real = node.cluster_merge._find_target

        async def merge_target() -> Membership | None:
            nonlocal count
            found = await real()
            count += 1
            return found

        monkeypatch.setattr(node.cluster_merge, "_find_target", merge_target)
        await until(lambda: count >= times)


@pytest.fixture
async def world() -> World:
    return World(is_one_user=True)


def leaving(node: SiteNode) -> asyncio.Task[Membership]:
    return asyncio.create_task(node.cluster_merge.wait_for_merge())


async def ended(task: asyncio.Task[Membership]) -> None:
    task.cancel()
    await asyncio.wait({task})


def belongs(node: SiteNode) -> str:
    assert node.local_node.membership
    return node.local_node.membership.cluster_id


def pending_imports(node: SiteNode) -> list[str]:
    """Return the ids of the clusters for which the data folder has state to import."""
    return [path.name.rpartition("-")[2] for path in node.data_folder.path.glob("pending-import-*")]


def calls(world: World, what: str) -> list[str]:
    return [endpoint for call, endpoint in world.site.peers.calls if call == what]


# -- single-node clusters ---------------------------------------------------------------------------------------


async def test_lone_node_joins_other_cluster_after_delay(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    grown = await world.node("g", GROWN)
    alone = await world.node("a", ALONE, single_node=True, created_at=9)
    wait_for_merge = leaving(alone)
    await until(lambda: ("exchange_nodes", grown.api_address) in world.site.peers.calls)
    world.clock.advance(MERGE_DELAY_S - 0.1)
    await world.looks(alone, monkeypatch)
    assert not wait_for_merge.done()
    assert calls(world, "request_join") == []
    world.clock.advance(0.2)
    into = await asyncio.wait_for(wait_for_merge, guard())
    assert (into.cluster_id, into.key) == (GROWN, GROWN)
    assert belongs(alone) == ALONE, "it has not moved yet"
    with pytest.raises(NotReady, match="merging into another"):
        await admit(alone, "x")


async def test_younger_of_two_lone_nodes_joins(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    old, young = (
        await world.node("z", ALONE, single_node=True, created_at=1),
        await world.node("a", GROWN, single_node=True, created_at=2),
    )
    stays, goes = leaving(old), leaving(young)
    await until(lambda: ("exchange_nodes", old.api_address) in world.site.peers.calls)
    world.clock.advance(MERGE_DELAY_S)
    assert (await asyncio.wait_for(goes, guard())).cluster_id == ALONE
    world.clock.advance(MERGE_DELAY_S * 9)
    await world.looks(old, monkeypatch)
    assert not stays.done()
    assert not old.local_node.leaving
    assert old.data_folder.memberships[-1].single_node is False, "it admitted a node"
    await ended(stays)


async def test_node_that_admitted_another_stays(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    await world.node("g", GROWN)
    alone = await world.node("a", ALONE, single_node=True, created_at=9)
    wait_for_merge = leaving(alone)
    await world.looks(alone, monkeypatch)
    await alone.local_node.update_membership(single_node=False)
    world.clock.advance(MERGE_DELAY_S * 2)
    await world.looks(alone, monkeypatch)
    assert not wait_for_merge.done()
    assert calls(world, "request_join") == []
    await ended(wait_for_merge)


async def test_node_that_admits_another_while_joining_stays(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """An admission that began before the move may still be waiting for the disk."""
    await world.node("g", GROWN)
    alone = await world.node("a", ALONE, single_node=True, created_at=9)
    join_requests = 0
    real = alone.cluster_merge._request_join

    async def late(*args: object, **options: object) -> Membership | None:
        nonlocal join_requests
        join_requests += 1
        assert alone.local_node.leaving, "no more nodes are admitted"
        await alone.local_node.update_membership(single_node=False)
        return await real(*args, **options)

    monkeypatch.setattr(alone.cluster_merge, "_request_join", late)
    wait_for_merge = leaving(alone)
    await world.looks(alone, monkeypatch)
    world.clock.advance(MERGE_DELAY_S)
    await until(lambda: join_requests > 0)
    await world.looks(alone, monkeypatch)
    assert not wait_for_merge.done()
    assert not alone.local_node.leaving, "it admits nodes again"
    await admit(alone, "x")
    assert join_requests == 1
    await ended(wait_for_merge)


async def test_refused_node_stays_and_retries(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    grown = await world.node("g", GROWN)
    alone = await world.node("a", ALONE, single_node=True, created_at=9)
    world.site.peers.unreachable.add(grown.api_address)
    wait_for_merge = leaving(alone)
    await world.looks(alone, monkeypatch)
    world.clock.advance(MERGE_DELAY_S)
    await until(lambda: len(calls(world, "request_join")) >= 2)
    await until(lambda: not alone.local_node.leaving)  # between two attempts
    world.site.peers.unreachable.clear()
    assert (await asyncio.wait_for(wait_for_merge, guard())).cluster_id == GROWN


async def test_delay_ends_when_other_cluster_disappears(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    grown = await world.node("g", GROWN)
    alone = await world.node("a", ALONE, single_node=True, created_at=9)
    wait_for_merge = leaving(alone)
    await world.looks(alone, monkeypatch)
    world.clock.advance(60)  # second-hand reports expire, so muting is enough
    world.site.fake_multicast.mute(grown.me.id)
    await world.looks(alone, monkeypatch)
    assert alone.cluster_merge._others_seen_at is None
    world.site.fake_multicast.unmute(grown.me.id)
    await world.looks(alone, monkeypatch)
    assert not wait_for_merge.done(), "it counts from the beginning"
    await ended(wait_for_merge)


@pytest.mark.parametrize("used", ["a", "g"])
async def test_nodes_of_two_machines_stay_apart_once_one_has_a_task(monkeypatch: pytest.MonkeyPatch, used: str) -> None:
    """Moving would hand over the tasks' secrets, or give a stranger access to them."""
    world = World()
    nodes = {
        "g": await world.node("g", GROWN, single_node=True, is_new=True),
        "a": await world.node("a", ALONE, single_node=True, is_new=True, created_at=9),
    }
    await nodes[used].replica.change(Submit(T, SPEC))
    await world.announce(nodes[used])
    for node in nodes.values():
        stays = leaving(node)
        await world.looks(node, monkeypatch)
        world.clock.advance(2 * MERGE_DELAY_S)
        await world.looks(node, monkeypatch)
        assert not stays.done()
        await ended(stays)
    assert calls(world, "request_join") == []


async def test_lone_node_queries_lan_regularly(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    alone = await world.node("a", ALONE, single_node=True)
    assert alone.discovery
    wait_for_merge = leaving(alone)
    await world.looks(alone, monkeypatch)
    assert alone.discovery.asked == 1
    world.clock.advance(QUERY_INTERVAL_S)
    await until(lambda: alone.discovery is not None and alone.discovery.asked == 2)
    await ended(wait_for_merge)


@pytest.mark.parametrize("grown_too", [True, False], ids=["two multi-node clusters", "a lone one is there"])
async def test_larger_cluster_does_not_merge_by_itself(
    world: World, monkeypatch: pytest.MonkeyPatch, grown_too: bool
) -> None:
    await world.node("g", GROWN, created_at=1, single_node=not grown_too)
    own = await world.node("a", ALONE, created_at=9)
    wait_for_merge = leaving(own)
    await world.looks(own, monkeypatch)
    world.clock.advance(3600)
    await world.looks(own, monkeypatch)
    assert not wait_for_merge.done()
    assert calls(world, "request_join") == []
    await admit(own, "x")
    await ended(wait_for_merge)


# -- dissolved, recovered ---------------------------------------------------------------------------------------


async def test_merge_in_log_is_followed(world: World) -> None:
    leader, follower = await world.node("a", ALONE), await world.node("b", ALONE)
    both = leaving(leader), leaving(follower)
    into = Membership(cluster_id=GROWN, cluster_name="default", key="ab", peers={})
    await leader.replica.change(MergeInto(into))
    assert list(await asyncio.wait_for(asyncio.gather(*both), guard())) == [into, into]


async def test_leader_merges_into_recovered_cluster(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    heir = await world.node("h", GROWN, was=ALONE, left=ALONE)
    leader, follower = await world.node("a", ALONE), await world.node("b", ALONE)
    second = leaving(follower)
    await world.looks(follower, monkeypatch)
    assert leader.replica.state.successor is None, "the leader decides that"
    assert calls(world, "request_join") == []
    first = leaving(leader)
    one, other = await asyncio.wait_for(asyncio.gather(first, second), guard())
    assert one == other == leader.replica.state.successor
    assert (one.cluster_id, one.recovered_from) == (GROWN, ALONE)
    assert calls(world, "request_join") == [heir.api_address]


@pytest.mark.parametrize("led", [True, False], ids=["with a leader", "without one"])
@pytest.mark.parametrize("claim", ["recovered", "merged"])
@pytest.mark.parametrize("pinned", [True, False], ids=["a member that has not moved", "a stranger"])
async def test_successor_without_proof_is_not_followed(
    pinned: bool, led: bool, claim: str, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It counts as an unrelated cluster, which a user can merge."""
    outsider = await world.node("g", GROWN, was=ALONE if claim == "recovered" else "")
    await outsider.replica.change(RecordMerge(ALONE))
    own = await world.node("a", ALONE)
    if pinned:
        await enroll(own, outsider.me)
    if not led:
        world.clusters[ALONE].depose()
    wait_for_merge = leaving(own)
    for _ in range(3):
        await world.looks(own, monkeypatch)
        world.clock.advance(LEADERLESS_S)
    await world.looks(own, monkeypatch)
    assert not wait_for_merge.done()
    assert own.replica.state.successor is None
    assert bool(calls(world, "request_join")) == (pinned and (claim == "recovered" or not led))
    assert [received.node_name for received in own.cluster_merge.find_cluster(GROWN)] == ["g"]
    await ended(wait_for_merge)


async def test_destination_is_known_as_soon_as_the_merge_is_committed(world: World) -> None:
    """`ariacluster join` relies on it if the node has begun the same merge by itself."""
    own = await world.node("a", ALONE)
    assert own.cluster_merge.destination == ""
    await own.replica.change(MergeInto(Membership(cluster_id=GROWN, cluster_name="default", key="ab", peers={})))
    assert own.cluster_merge.destination == GROWN


async def test_proof_covers_several_clusters(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster was recovered twice while this node was down."""
    heir = await world.node("h", THIRD, left=ALONE)
    into = Membership(cluster_id=GROWN, cluster_name="default", key="ab", peers={}, recovered_from=THIRD)
    into = msgspec.structs.replace(into, access=Access(lock=lock_of(THIRD)))
    await world.go(heir, into)
    await heir.local_node.register()
    await heir.cluster_merge.import_state()
    await heir.replica.change(RecordMerge(ALONE))
    await world.announce(heir)
    left = await world.node("a", ALONE)
    await enroll(heir, left.me)  # as the recovery does
    world.clusters[ALONE].depose()
    wait_for_merge = leaving(left)
    await world.looks(left, monkeypatch)
    world.clock.advance(LEADERLESS_S)
    found = await asyncio.wait_for(wait_for_merge, guard())
    assert (found.cluster_id, found.predecessors) == (GROWN, {})
    await ended(wait_for_merge)


async def test_node_without_leader_joins_merged_cluster(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    into = await world.node("g", GROWN, left=ALONE)
    await into.replica.change(RecordMerge(ALONE))
    left = await world.node("a", ALONE)
    await enroll(into, left.me)  # as a companion in the merge
    await left.local_node.update_membership(api_addresses={"b" * 8: "b:8000", left.me.id: left.api_address})
    world.clusters[ALONE].depose()
    wait_for_merge = leaving(left)
    await world.looks(left, monkeypatch)
    world.clock.advance(LEADERLESS_S - 0.1)
    await world.looks(left, monkeypatch)
    assert world.site.peers.calls == []
    world.clock.advance(0.2)
    assert (await asyncio.wait_for(wait_for_merge, guard())).cluster_id == GROWN
    assert world.site.peers.calls == [("exchange_nodes", "b:8000"), ("request_join", into.api_address)], (
        "the members first; not itself"
    )


async def test_node_without_leader_joins_recovered_cluster(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """It finds the cluster only at the other member's last address."""
    heir = await world.node("b", GROWN, was=ALONE, left=ALONE)
    left = await world.node("a", ALONE)
    world.site.fake_multicast.mute(left.me.id)
    await left.local_node.update_membership(api_addresses={heir.me.id: heir.api_address, left.me.id: left.api_address})
    world.clusters[ALONE].depose()
    wait_for_merge = leaving(left)
    await world.looks(left, monkeypatch)
    world.clock.advance(LEADERLESS_S)
    into = await asyncio.wait_for(wait_for_merge, guard())
    assert (into.cluster_id, into.recovered_from) == (GROWN, ALONE)


async def test_successor_without_majority_is_not_followed(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(join_requests_module, "ADMISSION_TIMEOUT_S", 0.01)
    await world.node("b", GROWN, was=ALONE, left=ALONE)
    world.clusters[GROWN].depose()
    own = await world.node("a", ALONE)
    wait_for_merge = leaving(own)
    await until(lambda: len(calls(world, "request_join")) >= 2)
    assert (wait_for_merge.done(), own.replica.state.successor) == (False, None)
    await ended(wait_for_merge)


async def test_new_node_says_what_it_waits_for_and_gives_up(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(join_requests_module, "ADMISSION_TIMEOUT_S", 0.01)
    monkeypatch.setattr(bootstrap_module, "LISTEN_S", 0.0)
    await world.node("b", GROWN)
    world.clusters[GROWN].depose()
    new = SiteNode(world.site, "a", membership=None)
    await world.announce(new)
    joining = asyncio.create_task(new.bootstrap.run())
    await until(lambda: "join.no_majority" in str(new.cluster_status.status()))
    world.clock.advance(bootstrap_module.LEADERLESS_S)
    assert (await asyncio.wait_for(joining, guard())).single_node
    assert not new.bootstrap.waiting_for


async def test_cluster_that_does_not_know_the_old_one_refuses(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    grown = await world.node("g", GROWN)
    left = await world.node("a", ALONE)
    with pytest.raises(Conflict, match="ariacluster join") as caught:
        await admit(grown, "a", from_cluster=ALONE, disconnected=True)
    assert caught.value.field == "from_cluster"
    await enroll(left, grown.me)
    world.clusters[ALONE].depose()
    wait_for_merge = leaving(left)
    await world.looks(left, monkeypatch)
    for failed_attempts in (1, 2):
        world.clock.advance(LEADERLESS_S)
        await until(lambda: calls(world, "request_join") == [grown.api_address] * failed_attempts)  # noqa: B023
        await world.looks(left, monkeypatch)
    assert not wait_for_merge.done()
    assert len(calls(world, "request_join")) == 2, "and not more often"
    await ended(wait_for_merge)


async def test_returning_leader_resets_search(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    await world.node("g", GROWN)
    left = await world.node("a", ALONE)
    wait_for_merge = leaving(left)
    world.clusters[ALONE].depose()
    await world.looks(left, monkeypatch)
    world.clock.advance(LEADERLESS_S - 1)
    world.clusters[ALONE].lead(left.me.id)
    await world.looks(left, monkeypatch)
    world.clusters[ALONE].depose()
    await world.looks(left, monkeypatch)
    world.clock.advance(2)
    await world.looks(left, monkeypatch)
    assert calls(world, "request_join") == []
    await ended(wait_for_merge)


async def test_leader_contacts_missing_voters(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """They may have recovered the cluster out of multicast range."""
    leader = await world.node("a", ALONE)
    world.clusters[ALONE].voters += ["b" * 8, "c" * 8]
    await world.node("b", ALONE)
    heir = await world.node("c", GROWN, was=ALONE, left=ALONE)
    world.clusters[ALONE]._settle()
    world.site.fake_multicast.mute(leader.me.id)
    assert leader.replica.is_active_leader
    await leader.local_node.update_membership(api_addresses={node * 8: f"{node}:8000" for node in "abc"})
    wait_for_merge = leaving(leader)
    assert (await asyncio.wait_for(wait_for_merge, guard())).recovered_from == ALONE
    assert calls(world, "exchange_nodes") == [heir.api_address], "reachable voters are not contacted"


# -- manual merge -----------------------------------------------------------------------------------------------


async def test_two_clusters_merge(world: World) -> None:
    grown = await world.node("g", GROWN)
    leader, follower = await world.node("a", ALONE), await world.node("b", ALONE)
    await grown.replica.change(Submit(U, SPEC))
    code = (await grown.invitations.create()).code
    await leader.replica.propose([Submit(T, SPEC), Assign(T, 1, follower.me.id, ""), Submit(V, SPEC), Remove(V)])
    async with background_tasks(world.lives(leader), world.lives(follower)):
        await until(lambda: follower.cluster_merge._target is not None)
        await asyncio.wait_for(follower.cluster_merge.merge(GROWN[:3], code), guard())
        assert belongs(follower) == GROWN
        await until(lambda: belongs(leader) == GROWN and leader.replica.import_done)
        await until(lambda: set(leader.replica.state.members) == {"g" * 8, "a" * 8, "b" * 8})
    state = grown.replica.state
    assert list(state.tasks) == [U, T]
    assert state.tasks[T].node == follower.me.id
    assert (list(state.merged_clusters), list(state.removed_ids)) == ([ALONE], [V])
    assert pending_imports(follower) == pending_imports(leader) == []


async def test_merge_needs_another_cluster(world: World) -> None:
    own = await world.node("a", ALONE)
    wait_for_merge = leaving(own)
    await asyncio.sleep(0)
    with pytest.raises(NotFound, match="No other cluster named 'default'") as caught:
        await own.cluster_merge.merge("")
    assert caught.value.field == "into"
    one, two = await world.node("g", GROWN), await world.node("h", THIRD)
    with pytest.raises(Conflict, match=f"{GROWN} and {THIRD}") as ambiguous:
        await own.cluster_merge.merge("")
    assert ambiguous.value.field == "into"
    with pytest.raises(NotFound):
        await own.cluster_merge.merge("d")
    world.site.peers.unreachable |= {one.api_address, two.api_address}
    with pytest.raises(Conflict, match="g:8000 does not answer"):
        await own.cluster_merge.merge(GROWN[:1])
    assert own.replica.state.successor is None
    assert not wait_for_merge.done()
    await ended(wait_for_merge)


async def test_merge_needs_own_cluster(world: World) -> None:
    fresh = SiteNode(world.site, "f", membership=None)
    with pytest.raises(NotReady):
        await fresh.cluster_merge.merge("")


async def test_slow_merge_is_reported(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merge_module, "MERGE_TIMEOUT_S", 0.01)
    own = await world.node("a", ALONE)
    await world.node("g", GROWN)
    wait_for_merge = leaving(own)
    await asyncio.sleep(0)
    with pytest.raises(NotReady, match="in progress"):
        await own.cluster_merge.merge("")
    assert (await asyncio.wait_for(wait_for_merge, guard())).cluster_id == GROWN, "it continues anyway"
    with pytest.raises((ClusterMerging, Conflict, NotReady)):
        await own.cluster_merge.merge("")


async def test_other_clusters_are_listed(world: World) -> None:
    own = await world.node("a", ALONE)
    for name, cluster in (("h", THIRD), ("g", GROWN), ("i", GROWN)):
        await world.node(name, cluster)
    await world.announce(await world.node("k", GROWN))  # now three members: it comes first
    assert [[received.node_name for received in nodes] for nodes in own.cluster_merge.other_clusters()] == [
        ["g", "i", "k"],
        ["h"],
    ]
    assert [received.node_name for received in own.cluster_merge.find_cluster(THIRD)] == ["h"]


async def test_recovery_needs_lost_majority(world: World) -> None:
    own = await world.node("a", ALONE)
    with pytest.raises(NotReady):
        await own.cluster_merge.recover()
    await own.replica.change(Submit(T, SPEC))
    async with background_tasks(world.lives(own)):
        await until(lambda: own.cluster_merge._target is not None)
        with pytest.raises(Conflict, match="nothing to recover"):
            await own.cluster_merge.recover()
        world.clusters[ALONE].voters += ["x" * 8, "y" * 8]
        world.clusters[ALONE]._settle()
        await asyncio.wait_for(own.cluster_merge.recover(), guard())
    now = own.local_node.membership
    assert now and now.cluster_id != ALONE
    assert (now.recovered_from, now.single_node, now.peers) == (ALONE, False, {own.me.id: own.me.raft_address})
    assert now.key != ALONE
    assert list(own.replica.state.tasks) == [T]
    assert list(own.replica.state.merged_clusters) == [ALONE], "so that the others may come"


async def switch_by(world: World, node: SiteNode, order: Callable[[], Coroutine[Any, Any, None]]) -> PendingImport:
    """Start a move with `order`, and carry it out up to the import. Return the import as it is on the disk."""
    wait_for_merge = leaving(node)
    await asyncio.sleep(0)
    request = asyncio.create_task(order())
    into = await asyncio.wait_for(wait_for_merge, guard())
    request.cancel()
    await world.go(node, into)
    pending_import = await DataFolder(node.data_folder.path).pending_import(into.cluster_id)
    assert pending_import
    return pending_import


@pytest.fixture
async def outvoted(world: World) -> SiteNode:
    """A node with one task, whose cluster ALONE has lost its majority."""
    node = await world.node("a", ALONE)
    await node.replica.change(Submit(T, SPEC))
    world.clusters[ALONE].voters += ["x" * 8, "y" * 8]
    world.clusters[ALONE]._settle()
    return node


async def test_interrupted_recovery_is_imported_as_a_recovery(world: World, outvoted: SiteNode) -> None:
    pending_import = await switch_by(world, outvoted, outvoted.cluster_merge.recover)
    wait_for_merge = leaving(outvoted)  # This forgets the move, as a restart does.
    await outvoted.local_node.register()
    for _ in range(2):  # The second round is that of a node that was killed just before it dropped the import.
        await outvoted.data_folder.save_pending_import(pending_import)
        await outvoted.cluster_merge.import_state()
    await ended(wait_for_merge)
    commands = logged_commands(world, pending_import.target)
    assert [command.recovers for command in commands if isinstance(command, ImportMember)] == [True, True]
    assert list(outvoted.replica.state.tasks) == [T]


async def test_return_to_a_recovered_cluster_is_no_recovery(world: World, outvoted: SiteNode) -> None:
    """The cluster would otherwise trust whatever the node brings back from another one."""
    merge = outvoted.cluster_merge
    assert (await switch_by(world, outvoted, merge.recover)).recovers
    recovered = outvoted.local_node.membership
    assert recovered
    assert not (await switch_by(world, outvoted, lambda: merge.move_alone(INTO))).recovers
    assert not (await switch_by(world, outvoted, lambda: merge.move_alone(recovered))).recovers


# -- the move ---------------------------------------------------------------------------------------------------

INTO = Membership(cluster_id=GROWN, cluster_name="default", key="ab", peers={}, api_addresses={})


async def test_state_is_saved_before_membership(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    own = await world.node("a", ALONE)
    await own.replica.change(Submit(T, SPEC))
    writes, spy = ["save_pending_import", "save_membership", "tidy"], Mock(wraps=DataFolder(own.data_folder.path))
    for name in writes:
        monkeypatch.setattr(own.data_folder, name, getattr(spy, name))
    await world.stop(own)
    version = own.local_node.access.version
    await own.cluster_merge.switch_to(INTO)
    assert [name for name, _, _ in spy.mock_calls] == writes
    assert own.local_node.membership == msgspec.structs.replace(INTO, predecessors={ALONE: version})
    assert (own.replica.state.tasks, own.replica.state.members, own.replica.import_done) == ({}, {}, False)
    pending_import = await own.data_folder.pending_import(GROWN)
    assert pending_import
    assert (pending_import.source, pending_import.target) == (ALONE, GROWN)
    assert list(log_codec.decode_snapshot(pending_import.chunks).tasks) == [T]


async def test_node_killed_before_saving_membership_stays(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    own = await world.node("a", ALONE)
    await own.replica.change(Submit(T, SPEC))

    async def killed(_: Membership) -> None:
        raise KeyError("killed")

    monkeypatch.setattr(own.local_node, "save_membership", killed)
    with pytest.raises(KeyError):
        await own.cluster_merge.switch_to(INTO)
    assert belongs(own) == ALONE
    assert list(own.replica.state.tasks) == [T]
    assert own.replica.import_done
    await own.data_folder.tidy(ALONE)  # as at the next start
    assert pending_imports(own) == []
    entries = world.clusters[ALONE].last
    await own.cluster_merge.import_state()
    assert world.clusters[ALONE].last == entries


async def test_node_killed_during_second_move_keeps_first_import(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    own = await world.node("a", ALONE)
    await own.data_folder.save_pending_import(packed(THIRD, ALONE, Submit(U, SPEC)))

    async def killed(_: Membership) -> None:
        raise KeyError("killed")

    monkeypatch.setattr(own.local_node, "save_membership", killed)
    with pytest.raises(KeyError):
        await own.cluster_merge.switch_to(INTO)
    await own.data_folder.tidy(ALONE)
    await own.cluster_merge.import_state()
    assert list(own.replica.state.tasks) == [U]


# -- importing state --------------------------------------------------------------------------------------------


def state_of(*commands: Command) -> ClusterState:
    state = ClusterState()
    outcomes = apply(state, Proposal(id="old", at=5, node="a", commands=commands)).outcomes
    assert set(outcomes) <= {None}
    return state


def packed(of: str, into: str, *commands: Command, state: ClusterState | None = None) -> PendingImport:
    """Return a state with the lock of `into`, as after a recovery, so that its import is not restricted."""
    state = state or state_of(*commands)
    state.lock = lock_of(into)
    chunks = list(log_codec.encode_snapshot(take(state)))
    return PendingImport(source=of, target=into, chunks=chunks)


def logged_commands(world: World, cluster: str) -> list[Command]:
    """Every command in that cluster's log."""
    return [c for payload in world.clusters[cluster]._log for c in log_codec.decode_proposal(payload).commands]


BOB = Member(id="b" * 8, name="b", address="b", port=8000, raft_address="b:8001")


@pytest.fixture
async def arriving(world: World) -> SiteNode:
    """A node that has joined the cluster GROWN together with `BOB`, and is registered there."""
    node = await world.node("a", GROWN)
    await enroll(node, BOB)
    node.replica.import_done = False
    return node


async def test_all_state_is_imported(world: World, arriving: SiteNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merge_module, "CHUNK_SIZE", 2)
    rows = [Submit(f"{n:016x}", SPEC) for n in range(9)]
    given = Assign(rows[3].task, 1, BOB.id, "there")
    old: list[Command] = [Register(BOB), *rows, given, Remove(rows[0].task), RecordMerge(THIRD)]
    await arriving.data_folder.save_pending_import(packed(ALONE, GROWN, *old))
    before = len(logged_commands(world, GROWN))
    await arriving.cluster_merge.import_state()
    state = arriving.replica.state
    assert list(state.tasks) == [row.task for row in rows[1:]], "in their order"
    assert state.tasks[rows[3].task].assigned_to == BOB.id
    assert (BOB.id in state.members, list(state.removed_ids)) == (True, [rows[0].task])
    assert list(state.merged_clusters) == [ALONE, THIRD]
    commands = logged_commands(world, GROWN)[before:]
    assert isinstance(commands[0], ImportMember), "no task names an unknown node"
    assert commands[-2:] == [RecordMerge(THIRD), RecordMerge(ALONE)]
    assert pending_imports(arriving) == []
    assert arriving.replica.import_done
    assert arriving.cluster_merge._merged.is_set()


async def test_node_without_import_is_done_at_once(world: World, arriving: SiteNode) -> None:
    await arriving.data_folder.save_pending_import(packed(ALONE, THIRD, Submit(T, SPEC)))  # never got there
    before = world.clusters[GROWN].last
    await arriving.cluster_merge.import_state()
    assert world.clusters[GROWN].last == before
    assert arriving.replica.import_done
    assert arriving.cluster_merge._merged.is_set()


async def test_import_is_retried_until_complete(world: World, arriving: SiteNode) -> None:
    await arriving.data_folder.save_pending_import(packed(ALONE, GROWN, Submit(T, SPEC)))
    world.clusters[GROWN].full = True
    unpacking = asyncio.create_task(arriving.cluster_merge.import_state())
    await asyncio.sleep(0.01)
    assert not unpacking.done()
    assert not arriving.replica.import_done
    assert pending_imports(arriving), "a crash now loses nothing"
    world.clusters[GROWN].full = False
    await asyncio.wait_for(unpacking, guard())
    assert list(arriving.replica.state.tasks) == [T]
    assert pending_imports(arriving) == []


async def test_state_imported_by_another_member_is_skipped(world: World, arriving: SiteNode) -> None:
    """All members of a closed cluster have the same state."""
    closed = state_of(Submit(T, SPEC), MergeInto(INTO))
    await arriving.replica.propose([RecordMerge(ALONE, complete=True)])
    await arriving.data_folder.save_pending_import(packed(ALONE, GROWN, state=closed))
    before = world.clusters[GROWN].last
    await arriving.cluster_merge.import_state()
    assert world.clusters[GROWN].last == before
    assert pending_imports(arriving) == []
    assert arriving.replica.import_done


@pytest.mark.parametrize(
    ("closed", "merged_clusters"),
    [(True, None), (False, RecordMerge(ALONE, complete=True)), (True, RecordMerge(ALONE))],
    ids=["the first", "an open one", "only a survivor's state was imported"],
)
async def test_state_is_imported_unless_merged_before(
    world: World, arriving: SiteNode, closed: bool, merged_clusters: RecordMerge | None
) -> None:
    """A closed state is imported once. Otherwise every member imports its own, because they may differ."""
    state = state_of(Submit(T, SPEC), *((MergeInto(INTO),) if closed else ()))
    if merged_clusters:
        await arriving.replica.propose([merged_clusters])
    await arriving.data_folder.save_pending_import(packed(ALONE, GROWN, state=state))
    await arriving.cluster_merge.import_state()
    assert list(arriving.replica.state.tasks) == [T]


async def test_repeated_import_changes_nothing(world: World, arriving: SiteNode) -> None:
    for _ in range(2):  # killed before the saved state was removed
        await arriving.data_folder.save_pending_import(
            packed(ALONE, GROWN, Register(BOB), Submit(T, SPEC), Submit(U, SPEC), Remove(U))
        )
        await arriving.cluster_merge.import_state()
    state = arriving.replica.state
    assert (list(state.tasks), list(state.removed_ids), list(state.merged_clusters)) == ([T], [U], [ALONE])
    assert state.next_seq == 2


async def test_unfinished_import_moves_along(world: World) -> None:
    own = await world.node("a", ALONE)
    await own.replica.change(Submit(T, SPEC))
    await enroll(own, BOB)
    await own.data_folder.save_pending_import(
        packed(THIRD, ALONE, Register(BOB), Submit(U, SPEC), Submit(V, SPEC), Remove(V))
    )
    await world.go(own, INTO)
    assert pending_imports(own) == [GROWN]
    await own.local_node.register()
    await own.cluster_merge.import_state()
    state = own.replica.state
    assert list(state.tasks) == [T, U]
    assert (list(state.merged_clusters), list(state.removed_ids), BOB.id in state.members) == (
        [ALONE, THIRD],
        [V],
        True,
    )


async def test_unfinished_import_moves_along_from_merged_cluster(world: World) -> None:
    """Another member has imported the closed state, but this node still has data from an earlier merge."""
    own, other = await world.node("a", ALONE), await world.node("b", ALONE)
    await own.replica.change(Submit(T, SPEC))
    await own.data_folder.save_pending_import(packed(THIRD, ALONE, Submit(U, SPEC)))
    grown = await world.node("g", GROWN, lock=lock_of(ALONE))
    await admit(grown, "a", from_cluster=ALONE)
    into = await admit(grown, "b", from_cluster=ALONE)
    await own.replica.change(MergeInto(into))
    await until(lambda: other.replica.state.successor is not None)
    for node in (other, own):
        await world.go(node, into)
        await node.local_node.register()
        await node.cluster_merge.import_state()
    assert list(grown.replica.state.tasks) == [T, U]
    assert set(grown.replica.state.merged_clusters) == {ALONE, THIRD}


async def test_refused_import_is_kept(world: World, arriving: SiteNode) -> None:
    """The target cluster is merging too, so the state must move on with the node."""
    await arriving.data_folder.save_pending_import(packed(ALONE, GROWN, Submit(T, SPEC)))
    third = await world.node("h", THIRD)
    into = await admit(third, "a", from_cluster=GROWN)
    await arriving.replica.change(MergeInto(into))
    unpacking = asyncio.create_task(arriving.cluster_merge.import_state())
    await asyncio.sleep(0.02)
    unpacking.cancel()
    await asyncio.wait({unpacking})
    await world.go(arriving, into)
    await arriving.local_node.register()
    await arriving.cluster_merge.import_state()
    assert list(third.replica.state.tasks) == [T]


LONG = TaskSpec(urls=(f"http://origin/{'x' * (MAX_PROPOSAL_BYTES - 4000)}",))
RESULT = Result(total_bytes=1, file_count=MAX_FILES, files=tuple(FileEntry(f"{n}" * 30, 1) for n in range(MAX_FILES)))


async def test_too_large_row_is_imported_without_history(world: World, arriving: SiteNode) -> None:
    old = (Register(BOB), Submit(T, SPEC), Submit(U, LONG), Assign(U, 1, BOB.id, ""), Complete(U, 1, RESULT))
    pending_import = packed(ALONE, GROWN, *old)
    row = log_codec.decode_snapshot(pending_import.chunks).tasks[U]
    assert len(msgspec.msgpack.encode(ImportTask(row))) > MAX_PROPOSAL_BYTES
    await arriving.data_folder.save_pending_import(pending_import)
    await asyncio.wait_for(arriving.cluster_merge.import_state(), guard())
    there = arriving.replica.state.tasks
    assert list(there) == [T, U]
    assert there[U].spec == LONG
    assert there[U].result == msgspec.structs.replace(RESULT, files=(), folder=BOB.folder)


async def test_too_large_row_is_skipped(world: World, arriving: SiteNode) -> None:
    """A task's spec can fill a log entry, and the full task is even larger."""
    spec = TaskSpec(urls=(f"http://origin/{'x' * (MAX_PROPOSAL_BYTES - 220)}",))
    permanent = Fail(U, 1, FailureKind.LINK, 3, "It is gone. " * 30, 0.5)
    old = (Register(BOB), Submit(T, SPEC), Submit(U, spec), Assign(U, 1, BOB.id, ""), permanent, Submit(V, SPEC))
    [outcome] = await arriving.replica.propose([Submit("4" * 16, spec)])
    assert not isinstance(outcome, Refusal), "such a task may be there"
    await arriving.data_folder.save_pending_import(packed(ALONE, GROWN, *old))
    failed_attempts = 0
    real = arriving.replica.propose

    async def propose(commands: list[Command]) -> object:
        nonlocal failed_attempts
        failed_attempts += 1
        assert failed_attempts < 50, "it tries for ever, and nothing else on the loop can run"
        return await real(commands)

    arriving.replica.propose = propose
    await asyncio.wait_for(arriving.cluster_merge.import_state(), guard())
    assert {T, V} <= set(arriving.replica.state.tasks)
    assert arriving.replica.import_done


async def test_secrets_are_encrypted_for_new_cluster(world: World) -> None:
    """Each cluster has its own key, and only the new one decrypts imported secrets."""
    node, other = await world.node("m", ALONE), await world.node("n", GROWN)
    create = TaskCreate(url="http://ada:s3cret@origin/f", headers=["Cookie: s3cret"], tags={"no": "node"})
    spec = (await node.submit(create, None)).id
    before = node.task(spec).spec
    into = other.local_node.membership
    assert into
    await world.go(node, into)
    await node.cluster_merge.import_state()
    await until(lambda: spec in other.replica.state.tasks)
    there = other.task(spec).spec
    assert there != before and "s3cret" not in repr(there)
    for member in (node, other):
        opened = member.credentials.decrypt(there)
        assert (opened.urls, opened.headers) == (("http://ada:s3cret@origin/f",), ("Cookie: s3cret",))
    with pytest.raises(InvalidInput, match="another cluster"):
        other.credentials.decrypt(before)


async def test_idempotency_key_returns_its_task_after_a_merge(world: World) -> None:
    alone, other = await world.node("a", ALONE), await world.node("b", GROWN)
    create = TaskCreate(url="http://me:secret@origin/a.iso", force=True)
    task = await alone.submit(create, "key")
    async with background_tasks(world.lives(alone)):
        await asyncio.sleep(0)
        await alone.cluster_merge.merge(GROWN)
    assert (await other.submit(create, "key")).id == task.id


async def test_merge_keeps_settings_drains_and_statistics_once(world: World) -> None:
    """The two clusters have the same lock, like two that were recovered from one."""
    alone, other = await world.node("a", ALONE), await world.node("b", GROWN, lock=lock_of(ALONE))
    usage = DayUsage(day="2026-01-01", nodes={"a": 5})
    settings = ClusterSettings(slots=1, max_attempts=9, notify=alone.credentials.encrypt_url("ntfy://topic"))
    await alone.replica.propose([UpdateSettings(settings), Drain(alone.me.id, 7), RecordUsage(usage)])
    await other.replica.change(UpdateSettings(ClusterSettings(slots=2)))
    late_import = list(export_commands(alone.replica.state, ALONE))
    async with background_tasks(world.lives(alone)):
        await asyncio.sleep(0)
        await alone.cluster_merge.merge(GROWN)
    state = other.replica.state
    assert (state.settings.slots, state.settings.max_attempts, state.members[alone.me.id].drain_until) == (2, 9, 7)
    assert not state.settings.notify, "a merge brings no sensitive setting"

    await other.replica.propose([UpdateSettings(ClusterSettings()), Undrain(alone.me.id), *late_import])
    assert (state.settings, state.members[alone.me.id].drain_until) == (ClusterSettings(), None)
    assert state.usage == {usage.day: usage}
