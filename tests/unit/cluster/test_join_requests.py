"""Who may join: invitations, the join secret, and members that were away."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import ConfigError, Conflict, Forbidden, NotReady
from ariacluster.domain.settings import ClusterSettings
from ariacluster_node.cluster.invitations import INVITATION_MS
from ariacluster_node.cluster.merge_and_recovery import LEADERLESS_S, MERGE_DELAY_S
from ariacluster_node.peers.node_info import JoinResponse
from ariacluster_node.peers.passwords import create_lock, verify_password
from ariacluster_node.standalone.hand_over import hand_over_commands
from ariacluster_node.standalone.local_changes import LocalTable
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    OLDEST_COMMAND_VERSION,
    Admit,
    Cancel,
    ImportMember,
    MergeInto,
    Proposal,
    Refusal,
    Register,
    Remove,
    SetLock,
    Submit,
    Unregister,
    UpdateSettings,
)
from ariacluster_node.state.merge_rules import restrict_import
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import SPEC, WELCOME, SiteNode
from tests.support.joining import admit, admit_invited, answer, join_request, member_named
from tests.support.waiting import guard, until

from .test_merge_and_recovery import ALONE, GROWN, T, U, V, World, _quick, belongs, ended, enroll, leaving  # noqa: F401

SECRET = "s" * 32


@pytest.fixture
async def world() -> World:
    return World()


@pytest.fixture
async def locked(world: World) -> SiteNode:
    return await lock(await world.node("g", GROWN))


async def lock(node: SiteNode) -> SiteNode:
    """Give the node's cluster a password."""
    with_password = replace(create_lock(None), password_hash=f"hash of {node.me.name}")
    await node.replica.change(SetLock(with_password, node.local_node.access.version))
    return node


async def join(world: World, name: str, invitation: str, **settings: Any) -> SiteNode:
    node = SiteNode(world.site, name, membership=None, invited_by=[invitation], **settings)
    await asyncio.wait_for(node.bootstrap.run(), guard())
    return node


async def invite(node: SiteNode) -> str:
    return (await node.invitations.create()).command.split()[-1]


async def test_invited_node_has_the_lock_before_its_log(world: World, locked: SiteNode) -> None:
    new = await join(world, "a", await invite(locked))
    assert new.local_node.access == locked.local_node.access
    assert locked.local_node.peer_tls.member_of(new.me.certificate) == new.me.id


async def test_refused_code_says_why(world: World, locked: SiteNode) -> None:
    expired = await invite(locked)
    world.clock.advance(INVITATION_MS / 1000)
    used = await invite(locked)
    await join(world, "a", used)
    await join(world, "a", used)  # the first answer may have been lost
    for invitation, reason in ((expired, "expired"), (used, "already used"), (used + "0", "wrong")):
        with pytest.raises(ConfigError, match=reason):
            await join(world, "b", invitation)


async def test_code_admits_one_of_two_nodes_that_ask_together(world: World, locked: SiteNode) -> None:
    invitation = await invite(locked)
    results = await asyncio.gather(*(join(world, name, invitation) for name in "ab"), return_exceptions=True)
    assert {type(result) for result in results} == {SiteNode, ConfigError}


async def test_lock_ends_earlier_invitations(world: World) -> None:
    node = await world.node("g", GROWN)
    invitation = await invite(node)
    await lock(node)
    with pytest.raises(ConfigError, match="expired"):
        await join(world, "a", invitation)


async def test_proof_and_signature_are_worthless_to_others(locked: SiteNode) -> None:
    code, server = (await locked.invitations.create()).code, locked.me.certificate
    invited, thief = member_named("a"), member_named("x")
    for_thief = join_request(invited, thief.certificate, secret=code, invited=True)
    genuine = join_request(invited, server, secret=code, invited=True)
    own = join_request(thief, server, invited=True)
    as_member = replace(own, member=locked.me, from_cluster=GROWN)
    for request in (for_thief, own, replace(own, proof=genuine.proof), replace(own, invited=False), as_member):
        with pytest.raises(Forbidden):
            await answer(locked, request)
    await answer(locked, genuine)


async def test_invited_node_refuses_an_impostor(
    world: World, locked: SiteNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def reflect(request: Any, *_ends: Any) -> JoinResponse:
        return JoinResponse(WELCOME, request.proof)

    monkeypatch.setattr(locked.join_requests, "answer", reflect)
    with pytest.raises(ConfigError, match="does not know the invitation"):
        await join(world, "a", await invite(locked))


async def test_nodes_from_before_and_after_the_change_of_groups_refuse_each_other(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await world.node("g", GROWN)
    old = replace(member_named("x"), command_version=OLDEST_COMMAND_VERSION - 1)
    with pytest.raises(Conflict, match="on x is too old"):
        await answer(member, join_request(old, member.me.certificate))

    async def answer_as_old(*_: Any) -> JoinResponse:
        return JoinResponse(WELCOME)

    world.site.locality.is_one_user = True
    monkeypatch.setattr(member.join_requests, "answer", answer_as_old)
    with pytest.raises(Conflict, match="on g:8000 is too old"):
        await SiteNode(world.site, "n").bootstrap.request_join(member.api_address)


async def test_log_admits_nobody_for_a_member_that_missed_the_lock(locked: SiteNode) -> None:
    stranger = member_named("x")
    for command in (Admit(stranger), Register(stranger), ImportMember(stranger, ALONE)):
        with pytest.raises(Forbidden):
            await locked.replica.change(command)
    with pytest.raises(Conflict):
        await locked.replica.change(Register(replace(locked.me, certificate=stranger.certificate)))


async def test_first_start_with_password_is_never_open(world: World) -> None:
    world.site.multicast = False
    first = SiteNode(world.site, "g", membership=None, password="correct horse", join_secret=SECRET)
    locks = [first.local_node.access.lock]
    first.local_node.watch_access(lambda: locks.append(first.local_node.access.lock))
    await first.bootstrap.run()
    await first.join_log()
    await first.local_node.register()
    assert all(locks)
    assert first.replica.state.lock and verify_password("correct horse", first.replica.state.lock.password_hash)
    await join(world, "a", first.api_address, join_secret=SECRET)
    with pytest.raises(Forbidden, match="doesn't know this node"):
        await admit(first, "o", is_new=True)
    with pytest.raises(Forbidden, match="another join secret"):
        await admit(first, "x", secret="t" * 32)


async def test_upgraded_node_admits_nobody_before_it_has_closed_its_cluster(world: World) -> None:
    node = await world.node("g", GROWN)
    await node.replica.change(SetLock(None, node.local_node.access.version))
    with pytest.raises(NotReady):
        await admit(node, "x")


async def test_replayed_log_does_not_open_a_restarted_node(world: World, locked: SiteNode) -> None:
    await locked.local_node.save_access()
    await world.stop(locked)
    again = SiteNode(world.site, "g", membership=await locked.data_folder.membership())
    locks = [again.local_node.access.lock]
    again.replica.watch(lambda _: locks.append(again.local_node.access.lock))
    await world.start(again)
    await until(lambda: again.replica.state.lock is not None)
    assert len(locks) > 2 and all(locks)


async def test_member_learns_of_lock_and_members_without_a_leader(world: World) -> None:
    node, away = await world.node("g", GROWN), await world.node("a", GROWN)
    world.clusters[GROWN].voters.remove(away.me.id)
    await away.consensus.stop()
    await admit_invited(node, "n")
    await lock(node)
    world.clusters[GROWN].depose()
    assert not away.local_node.has_password and away.local_node.membership
    await away.cluster_merge._ask_members(away.local_node.membership)
    assert away.local_node.access == node.local_node.access


async def test_removed_node_gets_nothing(world: World, locked: SiteNode) -> None:
    removed = await join(world, "a", await invite(locked))
    await locked.replica.change(Unregister(removed.me.id))
    assert locked.local_node.peer_tls.member_of(removed.me.certificate) is None
    for disconnected, reason in ((True, "was removed"), (False, "doesn't know this node")):
        with pytest.raises(Forbidden, match=reason):
            await admit(locked, "a", from_cluster=GROWN, disconnected=disconnected)


async def test_node_that_was_removed_in_its_absence_goes_on_alone(world: World) -> None:
    nas, laptop = await world.node("g", GROWN), await world.node("a", GROWN)
    world.clusters[GROWN].voters.remove(laptop.me.id)
    await laptop.consensus.stop()
    await nas.replica.change(Unregister(laptop.me.id))
    assert laptop.local_node.membership and not laptop.replica.was_removed
    await laptop.cluster_merge._ask_members(laptop.local_node.membership)
    assert laptop.replica.was_removed
    alone = laptop.cluster_merge._go_on_alone()
    assert alone and alone.cluster_id != GROWN and set(alone.access.certificates) == {laptop.me.id}
    assert alone.access.lock not in (None, nas.local_node.lock) and not alone.is_new


@pytest.mark.parametrize("missed_lock", [True, False])
async def test_recovery_is_followed_unless_it_missed_the_lock(
    world: World, monkeypatch: pytest.MonkeyPatch, missed_lock: bool
) -> None:
    heir, own = await world.node("h", GROWN, was=ALONE, left=ALONE), await world.node("a", ALONE)
    await lock(own)
    await enroll(heir, own.me)
    await heir.local_node.update_membership(predecessors={ALONE: own.local_node.access.version - missed_lock})
    world.clusters[ALONE].depose()
    move = leaving(own)
    await world.looks(own, monkeypatch)
    world.clock.advance(LEADERLESS_S)
    await until(lambda: move.done() or GROWN in own.cluster_merge._unproven)
    assert move.done() != missed_lock
    await ended(move)


async def test_merge_needs_a_code_and_confirmed_members(world: World, locked: SiteNode) -> None:
    one, other = await world.node("a", ALONE), await world.node("b", ALONE)
    code, old_state = (await locked.invitations.create()).code, one.replica.state
    async with background_tasks(world.lives(one), world.lives(other), world.lives(locked)):
        await until(lambda: locked.cluster_merge._target is not None)
        with pytest.raises(Conflict, match="only with a code"):
            await one.cluster_merge.merge(GROWN)
        with pytest.raises(Conflict, match="have just changed"):
            await one.cluster_merge.merge(GROWN, code, one.local_node.access.version - 1)
        with pytest.raises(Conflict, match="doesn't know this node"):
            await locked.cluster_merge.merge(ALONE)
        await one.cluster_merge.merge(GROWN, code)
        await until(lambda: one.local_node.access == other.local_node.access == locked.local_node.access)
    assert len(locked.replica.state.members) == 3
    assert old_state.successor and old_state.successor.access.lock not in (None, locked.local_node.access.lock)


@pytest.mark.parametrize("had_password", [False, True])
async def test_invited_node_that_has_run_before_brings_only_new_tasks(
    had_password: bool, world: World, locked: SiteNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = await world.node("a", ALONE)
    await locked.replica.propose([Submit(U, SPEC), Submit(V, SPEC)])
    kept = locked.task(U), locked.task(V), locked.replica.state.settings
    planted = (
        Submit(U, SPEC),
        Remove(U, data=True),
        Submit(V, SPEC),
        Cancel(V),
        UpdateSettings(ClusterSettings(min_free=5)),
    )
    await before.replica.propose([*planted, Submit(T, SPEC), Admit(member_named("x"), knows_secret=True)])
    await world.stop(await lock(before) if had_password else before)
    node = SiteNode(world.site, "a", membership=before.local_node.membership, invited_by=[await invite(locked)])
    await world.start(node)
    await until(lambda: T in node.replica.state.tasks)
    world.clusters[ALONE].depose()
    async with background_tasks(world.lives(node)):
        await world.looks(node, monkeypatch)
        world.clock.advance(LEADERLESS_S)
        await until(lambda: T in locked.replica.state.tasks)
    assert belongs(node) == GROWN
    assert set(locked.replica.state.members) == {locked.me.id, node.me.id}
    assert (locked.task(U), locked.task(V), locked.replica.state.settings) == kept
    assert ALONE not in locked.replica.state.merged_clusters, "the others can still merge"


async def test_open_standalone_node_cannot_remove_a_task_that_it_has_never_seen(locked: SiteNode) -> None:
    await locked.replica.change(Submit(T, SPEC))
    table = LocalTable(ClusterState(), member_named("a"), {})
    for command in (Submit(T, SPEC), Remove(T, data=True)):
        table.apply(Proposal(id=repr(command), at=5, node="", commands=(command,)), Refusal("no_quorum", ""))
    assert table.changes[T].with_data
    assert list(hand_over_commands(table.changes.values(), locked.replica.state, "a" * 8)) == []


async def test_lock_calls_off_a_move_that_is_under_way(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.site.locality.is_one_user = True
    await world.node("x", GROWN)
    node = await world.node("a", ALONE, single_node=True, created_at=9)
    move = leaving(node)
    await world.looks(node, monkeypatch)
    world.clock.advance(MERGE_DELAY_S)
    into = await asyncio.wait_for(move, guard())
    await world.go(await lock(node), into)
    await until(lambda: node.replica.state.lock is not None)
    assert belongs(node) == ALONE and node.local_node.has_password


async def test_download_calls_off_a_pairing_that_is_under_way(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    await world.node("x", GROWN, single_node=True, is_new=True)
    node = await world.node("a", ALONE, single_node=True, is_new=True, created_at=9)
    move = leaving(node)
    await world.looks(node, monkeypatch)
    world.clock.advance(MERGE_DELAY_S)
    into = await asyncio.wait_for(move, guard())
    await node.replica.change(Submit(T, SPEC))
    await world.go(node, into)
    assert belongs(node) == ALONE


async def test_node_of_the_same_user_brings_downloads_only_to_confirmed_nodes(world: World) -> None:
    world.site.locality.is_one_user = True
    host, neighbor = await world.node("g", GROWN), await world.node("n", GROWN)
    await host.local_node.change_lock(lambda lock: replace(lock, has_unconfirmed_members=True))
    node = await world.node("a", ALONE, single_node=True, created_at=9)
    await node.replica.change(Submit(T, SPEC))
    with pytest.raises(Forbidden):
        await node.bootstrap.request_join(host.api_address)
    await host.newcomers.confirm([neighbor.me.id])
    assert (await node.bootstrap.request_join(host.api_address)).membership.cluster_id == GROWN


async def test_node_of_the_same_user_shows_its_code_instead_of_losing_its_settings(world: World) -> None:
    world.site.locality.is_one_user = True
    await world.node("g", GROWN)
    node = await world.node("a", ALONE, single_node=True, created_at=9)
    assert await node.cluster_merge._cluster_to_join()
    await node.replica.change(UpdateSettings(ClusterSettings(min_free=5)))
    assert await node.cluster_merge._cluster_to_join() is None
    waiting = await node.newcomers.waiting()
    assert (waiting.hosts, waiting.has_losses) == (["g"], True)


async def test_stranger_cannot_pose_as_a_former_cluster(world: World) -> None:
    world.site.locality.is_one_user = True
    await world.node("x", GROWN)
    node = await world.node("a", ALONE)
    await node.local_node.update_membership(predecessors={GROWN: 1})
    move = leaving(node)
    await until(lambda: node.cluster_merge._target is not None)
    with pytest.raises(Conflict):
        await node.cluster_merge.merge(GROWN)
    await node.replica.change(MergeInto(replace(WELCOME, cluster_id=GROWN)))
    assert await node.cluster_merge._find_target() is None
    await ended(move)


async def test_log_corrects_a_false_list(locked: SiteNode) -> None:
    true = locked.local_node.access
    locked.local_node.learn(replace(WELCOME, access=replace(true, version=10**9, lock=None)))
    async with background_tasks(locked.local_node.run()):
        await until(lambda: locked.local_node.access == true)


async def test_listed_node_brings_members_only_with_a_code(world: World, locked: SiteNode) -> None:
    node = await world.node("a", ALONE)
    await locked.replica.change(Admit(node.me, knows_secret=True))
    await world.node("x", ALONE)
    await admit_invited(node, "offline")
    async with background_tasks(world.lives(node)):
        await until(lambda: node.cluster_merge._target is not None)
        with pytest.raises(Conflict, match="only with a code"):
            await node.cluster_merge.merge(GROWN)
        assert member_named("x").id not in locked.replica.state.members
        await node.cluster_merge.merge(GROWN, (await locked.invitations.create()).code)
    assert member_named("x").id in locked.replica.state.members
    assert member_named("offline").id not in locked.replica.state.members


async def test_node_with_another_lock_removes_only_tasks_from_before_the_recovery(
    world: World, locked: SiteNode
) -> None:
    await locked.replica.change(Submit(T, SPEC))
    world.clock.advance(1)
    await locked.replica.change(Submit(U, SPEC))
    returning = ClusterState()
    returning.removed_ids = {T: True, U: True, V: True}
    assert restrict_import(returning, locked.replica.state.tasks, world.clock.now()).removed_ids == {V: False}
    returning.lock = create_lock(None)
    assert restrict_import(returning, locked.replica.state.tasks, world.clock.now()).removed_ids == {T: True, V: False}
