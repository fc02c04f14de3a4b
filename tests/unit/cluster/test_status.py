import asyncio

import msgspec
import pytest

from ariacluster.domain.errors import Conflict, InvalidInput, NotFound
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import TaskState
from ariacluster.protocol.requests import NodePatch
from ariacluster_node.cluster import node_removal
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import Assign, MarkLost, Register, SetNodeLimits, Submit
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import SPEC, FakeSite, SiteNode
from tests.support.waiting import until

A = "a" * 16


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("mn")


@pytest.fixture
def node(site: FakeSite) -> SiteNode:
    return site.nodes["m"]


async def test_member_is_found_by_id_or_name(site: FakeSite, node: SiteNode) -> None:
    other = site.nodes["n"]
    assert node.node_actions.find(other.me.id).name == node.node_actions.find("n").name == "n"
    with pytest.raises(NotFound, match="node status"):
        node.node_actions.find("x")
    await site.commit(MarkLost(other.me.id, 1))
    await site.enroll(Member(id="2" * 8, name="n", address="x", port=1, raft_address="x:2"))
    with pytest.raises(Conflict, match="2 nodes"):
        node.node_actions.find("n")
    assert node.node_actions.find(other.me.id).id == other.me.id


async def test_removed_nodes_tasks_run_elsewhere(site: FakeSite, node: SiteNode) -> None:
    gone = site.nodes["n"]
    await site.commit(Submit(A, SPEC), Assign(A, 1, gone.me.id, ""), MarkLost(gone.me.id, 1))
    async with site.changing_voters():
        taken = await node.node_removal.remove("n", force=False)
    assert taken.id == gone.me.id
    assert gone.me.id not in node.replica.state.members
    node.node_status.update(StatusReport(node=node.me.id, disk_free=10**12))
    async with background_tasks(node.task_scheduler.run()):
        await until(lambda: node.task(A).state is TaskState.PENDING)
        site.clock.advance(2)
        await until(lambda: node.task(A).node == node.me.id)
    assert node.task(A).attempt == 2
    with pytest.raises(NotFound):
        await node.node_removal.remove("n", force=False)


async def test_online_node_is_removed_only_by_force(site: FakeSite, node: SiteNode) -> None:
    other = site.nodes["n"]
    node.node_status.update(StatusReport(node=other.me.id))
    with pytest.raises(Conflict, match="Stop it first"):
        await node.node_removal.remove("n", force=False)
    assert other.me.id in node.replica.state.members
    async with site.changing_voters():
        await node.node_removal.remove("n", force=True)
    assert other.me.id not in node.replica.state.members


async def test_last_node_cannot_be_removed(site: FakeSite, node: SiteNode) -> None:
    async with site.changing_voters():
        await node.node_removal.remove("n", force=True)
    with pytest.raises(Conflict, match="only node"):
        await node.node_removal.remove("m", force=True)


async def test_follower_can_remove_node(site: FakeSite) -> None:
    follower = site.nodes["n"]
    async with site.changing_voters():
        await follower.node_removal.remove("m", force=True)
    assert list(follower.replica.state.members) == [follower.me.id]


async def test_voter_stays_if_nobody_takes_its_vote(node: SiteNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_removal, "RELEASE_TIMEOUT_S", 0.01)
    before = node.replica.state.members
    with pytest.raises(Conflict, match="was not removed"):
        await node.node_removal.remove("n", force=True)
    assert node.replica.state.members == before


async def test_running_voter_hands_over_although_the_others_look_online(monkeypatch: pytest.MonkeyPatch) -> None:
    """One of the others may have failed a moment ago."""
    monkeypatch.setattr(node_removal, "RELEASE_TIMEOUT_S", 0.01)
    leader, *others = await FakeSite().up("abc")
    for other in others:
        leader.node_status.update(StatusReport(node=other.me.id))
    with pytest.raises(Conflict, match="was not removed"):
        await leader.node_removal.remove("b", force=True)


async def test_leader_redirects_the_tasks_that_one_entry_has_no_room_for(
    site: FakeSite, node: SiteNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_removal, "REDIRECTS_PER_ENTRY", 2)
    spec = msgspec.structs.replace(SPEC, deliver_to="n")
    await site.commit(*(Submit(f"{number:016}", spec) for number in range(7)))

    def redirected() -> int:
        return sum(task.spec.deliver_to == "m" for task in node.replica.state.tasks.values())

    async with site.changing_voters():
        await node.node_removal.remove("n", force=True, deliver_to="m")
    assert redirected() == 2
    async with background_tasks(node.node_removal.run()):
        await until(lambda: redirected() == 7)


async def test_node_is_drained_and_undrained(site: FakeSite, node: SiteNode) -> None:
    drained = await node.node_actions.drain("n", 60)
    assert node.replica.state.members[drained.id].drain_until == site.clock.now() + 60_000
    await node.node_actions.drain("n", 0)
    assert node.replica.state.members[drained.id].drain_until == site.clock.now(), (
        "a repeated drain restarts the deadline"
    )
    for _ in range(2):
        await node.node_actions.undrain("n")
        assert node.replica.state.members[drained.id].drain_until is None
    with pytest.raises(NotFound):
        await node.node_actions.drain("x", 0)
    with pytest.raises(NotFound):
        await node.node_actions.undrain("x")


async def test_patch_changes_only_given_limits(site: FakeSite, node: SiteNode) -> None:
    tuned = await node.node_actions.set_limits("n", NodePatch(slots=9, download_limit=5))
    assert node.replica.state.members[tuned.id].limits == NodeLimits(slots=9, download_limit=5)
    await node.node_actions.set_limits("n", NodePatch(upload_limit=7))
    assert node.replica.state.members[tuned.id].limits == NodeLimits(slots=9, download_limit=5, upload_limit=7)
    await node.node_actions.set_limits("n", NodePatch(slots=None, download_limit=0))
    assert node.replica.state.members[tuned.id].limits == NodeLimits(upload_limit=7)
    assert (
        ClusterSettings().slots_of(node.replica.state.members[tuned.id])
        == node.replica.state.members[tuned.id].slots
        == 2
    )
    last = site.consensus.last
    await node.node_actions.set_limits("n", NodePatch(upload_limit=7))
    await node.node_actions.set_limits("n", NodePatch())
    assert site.consensus.last == last, "no change needs no log entry"


async def test_simultaneous_changes_of_limits_are_all_kept(site: FakeSite, node: SiteNode) -> None:
    other = site.nodes["n"].node_actions
    patches = (
        (node.node_actions, NodePatch(slots=3)),
        (other, NodePatch(download_limit=5)),
        (other, NodePatch(upload_limit=6)),
    )
    await asyncio.gather(*(members.set_limits("n", patch) for members, patch in patches))
    await site.settled()
    limits = node.replica.state.members["n" * 8].limits
    assert limits == NodeLimits(slots=3, download_limit=5, upload_limit=6)


async def test_limits_survive_restart(site: FakeSite, node: SiteNode) -> None:
    other = site.nodes["n"]
    await site.commit(SetNodeLimits(other.me.id, NodeLimits(slots=7)), Register(other.me))
    assert ClusterSettings().slots_of(node.replica.state.members[other.me.id]) == 7


async def test_unknown_node_in_body_is_invalid_input(node: SiteNode) -> None:
    assert node.node_actions.named("n").name == "n"
    with pytest.raises(InvalidInput) as caught:
        node.node_actions.named("x")
    assert caught.value.field == "node"
