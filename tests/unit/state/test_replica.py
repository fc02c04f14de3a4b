import asyncio
from functools import partial
from unittest.mock import AsyncMock

import msgspec
import pytest

from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    InvalidInput,
    InvalidTransition,
    NoLeader,
    NoQuorum,
    NotReady,
    Overloaded,
    TaskExists,
    TaskNotFound,
    UnknownOutcome,
    UnsupportedCommand,
)
from ariacluster.domain.member import Member
from ariacluster.domain.task import FileEntry, Result, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import to_text
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.state import commands, log_codec, state_machine
from ariacluster_node.state import replica as replica_module
from ariacluster_node.state.commands import (
    COMMAND_VERSION,
    Admit,
    Assign,
    Cancel,
    Command,
    Complete,
    MergeInto,
    Proposal,
    Refusal,
    Register,
    Submit,
    Unregister,
)
from ariacluster_node.state.proposals import MAX_COMMANDS
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.consensus import FakeConsensus
from tests.support.fakes.site import SPEC, FakeSite, turns
from tests.support.waiting import guard, until

A, B = "a" * 16, "b" * 16


@pytest.fixture
def site() -> FakeSite:
    return FakeSite()


@pytest.mark.parametrize("requested_by", ["a", "b"], ids=["leader", "follower"])
async def test_proposer_gets_outcomes(site: FakeSite, requested_by: str) -> None:
    await site.up("abc")
    replica = site.nodes[requested_by].replica
    outcomes = await replica.propose([Submit(A, SPEC), Cancel(B), Cancel(A)])
    assert [outcome.code if outcome else None for outcome in outcomes] == [None, "task_not_found", None]
    assert replica.state.tasks[A].state is TaskState.CANCELED, "an acknowledged write is readable at once"
    await site.settled()
    assert all(A in node.replica.state.tasks for node in site.nodes.values())


async def test_proposal_has_time_and_name_of_proposer(site: FakeSite) -> None:
    [node] = await site.up("a")
    site.clock.advance(1.5)
    await node.replica.change(Submit(A, SPEC))
    assert node.task(A).created_at == site.clock.now()


async def test_unknown_outcome_is_retried_with_same_id(site: FakeSite) -> None:
    node, *_ = await site.up("ab")
    before = len(site.consensus._log)
    site.consensus.mute.add(node.me.id)
    seen: list[ApplyResult | None] = []
    node.replica.watch(seen.append)
    # The entry is applied here anyway, so its outcome becomes known. A repeated register would show as two changes.
    await node.replica.change(Submit(A, SPEC))
    assert node.status_of(A)() == "pending"
    assert len(site.consensus._log) > before
    assert sum(len(applied.changes) for applied in seen if applied) == 1


async def test_retry_after_unknown_outcome_applies_once(site: FakeSite) -> None:
    class Doubtful(FakeConsensus):
        """Commits the entry after the caller got `UnknownOutcome`."""

        first = b""

        async def propose(self, payload: bytes, *, timeout: float) -> None:
            if not self.first:
                self.first = payload
                raise UnknownOutcome("the link broke")
            await super().propose(self.first, timeout=timeout)
            await super().propose(payload, timeout=timeout)
            assert payload == self.first

    [node] = await site.up("a")
    uncertain = Doubtful(node.replica, cluster=site.consensus, me=node.me.id)
    uncertain._applied = node.consensus._applied
    await uncertain.start()
    node.replica.attach(uncertain)
    seen: list[ApplyResult | None] = []
    node.replica.watch(seen.append)
    await node.replica.change(Submit(A, SPEC))
    assert [len(applied.changes) for applied in seen if applied] == [1, 0]
    assert node.replica.state.next_seq == 2


async def test_propose_without_leader_retries_until_timeout(site: FakeSite) -> None:
    [node] = await site.up("a")
    site.consensus.depose()
    proposing = asyncio.create_task(node.replica.propose([Submit(A, SPEC)], timeout=0.02))
    await turns()
    site.clock.advance(1)
    with pytest.raises(NoLeader):
        await asyncio.wait_for(proposing, guard())
    assert node.replica._waiting == {}


async def test_propose_succeeds_when_leader_returns(site: FakeSite) -> None:
    node, other = await site.up("ab")
    site.consensus.depose()
    proposing = asyncio.create_task(node.replica.change(Submit(A, SPEC)))
    await turns()
    assert not proposing.done()
    site.consensus.lead(other.me.id)
    await asyncio.wait_for(proposing, guard())
    assert node.status_of(A)() == "pending"


async def test_refused_retry_keeps_outcome_unknown(site: FakeSite) -> None:
    class Doubtful(FakeConsensus):
        failed_attempts = 0

        async def propose(self, payload: bytes, *, timeout: float) -> None:
            self.failed_attempts += 1
            raise UnknownOutcome("the link broke") if self.failed_attempts == 1 else Overloaded("full")

    [node] = await site.up("a")
    node.replica.attach(Doubtful(node.replica, cluster=site.consensus, me=node.me.id))
    with pytest.raises(UnknownOutcome):
        await node.replica.change(Submit(A, SPEC))


async def test_overload_is_raised_at_once(site: FakeSite) -> None:
    [node] = await site.up("a")
    site.consensus.full = True
    with pytest.raises(Overloaded):
        await node.replica.change(Submit(A, SPEC))


async def test_node_without_cluster_is_not_ready() -> None:
    replica = Replica("a" * 8, FakeClock())
    with pytest.raises(NotReady):
        await replica.propose([Submit(A, SPEC)])
    assert (replica.status, replica.ready, replica.is_active_leader) == (None, False, False)


async def test_change_raises_refusal(site: FakeSite) -> None:
    [node] = await site.up("a")
    change = node.replica.change
    with pytest.raises(TaskNotFound, match=A):
        await change(Cancel(A))
    await change(Submit(A, SPEC))
    await change(Submit(A, SPEC))
    with pytest.raises(TaskExists):
        await change(Submit(A, TaskSpec(urls=("http://origin/other",))))
    await change(Cancel(A))
    with pytest.raises(InvalidTransition):
        await change(Cancel(A))
    with pytest.raises(Conflict):
        await change(Assign(A, 5, node.me.id, ""))


@pytest.mark.parametrize("at_once", [0, 1, 3])
async def test_large_proposal_is_split_in_order(site: FakeSite, at_once: int) -> None:
    _, node = await site.up("ab")
    ids = [f"{n:016x}" for n in range(200)]
    spec = TaskSpec(urls=(f"http://origin/{'x' * 500}",))
    before = len(site.consensus._log)
    commands: list[Command] = [*(Submit(i, spec) for i in ids), Cancel(ids[0]), Cancel(B)]
    many = partial(node.replica.propose_many, at_once=at_once)
    outcomes = await (many if at_once else node.replica.propose)(commands)
    entries = site.consensus._log[before:]
    assert len(entries) > 2
    assert max(map(len, entries)) <= MAX_PROPOSAL_BYTES
    assert outcomes[:-1] == [None] * 201
    assert isinstance(outcomes[-1], Refusal)
    assert list(node.replica.state.order.values()) == ids


async def test_number_of_commands_per_entry_is_limited(site: FakeSite) -> None:
    _, node = await site.up("ab")
    before = len(site.consensus._log)
    outcomes = await node.replica.propose_many([Cancel(A)] * (MAX_COMMANDS + 1), at_once=2)
    assert len(outcomes) == MAX_COMMANDS + 1
    assert [len(log_codec.decode_proposal(entry).commands) for entry in site.consensus._log[before:]] == [
        MAX_COMMANDS,
        1,
    ]


async def test_too_large_command_is_refused_completely(site: FakeSite) -> None:
    [node] = await site.up("a")
    huge = Submit(B, TaskSpec(urls=("http://origin/" + "x" * MAX_PROPOSAL_BYTES,)))
    with pytest.raises(InvalidInput):
        await node.replica.propose([Submit(A, SPEC), huge])
    assert node.replica.state.tasks == {}


async def test_partly_applied_proposal_has_unknown_outcome(site: FakeSite) -> None:
    class FullAfterOne(FakeConsensus):
        async def propose(self, payload: bytes, *, timeout: float) -> None:
            await super().propose(payload, timeout=timeout)
            self._cluster.full = True

    [node] = await site.up("a")
    consensus = FullAfterOne(node.replica, cluster=site.consensus, me=node.me.id)
    consensus._applied = node.consensus._applied
    await consensus.start()
    node.replica.attach(consensus)
    spec = TaskSpec(urls=("http://origin/" + "x" * 20_000,))
    with pytest.raises(UnknownOutcome, match="Only some"):
        await node.replica.propose([Submit(A, spec), Submit(B, spec)])
    assert list(node.replica.state.tasks) == [A]


async def test_refused_part_of_concurrent_proposals_is_reported(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    [node] = await site.up("a")
    propose, failed_attempts = node.consensus.propose, []

    async def all_but_the_second(payload: bytes, *, timeout: float) -> None:
        failed_attempts.append(payload)
        if len(failed_attempts) == 2:
            raise Overloaded("full")
        await propose(payload, timeout=timeout)

    monkeypatch.setattr(node.consensus, "propose", all_but_the_second)
    spec = TaskSpec(urls=("http://origin/" + "x" * 20_000,))
    with pytest.raises(UnknownOutcome, match="Only some"):
        await node.replica.propose_many([Submit(A, spec), Submit(B, spec)], at_once=3)
    assert list(node.replica.state.tasks) == [A]


async def test_unconfirmed_proposals_are_not_called_partly_applied(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    [node] = await site.up("a")
    monkeypatch.setattr(node.replica, "_commit", AsyncMock(side_effect=UnknownOutcome("cluster.unknown_outcome")))
    with pytest.raises(UnknownOutcome) as raised:
        await node.replica.propose_many([Submit(A, SPEC)], at_once=3)
    assert raised.value.message == "cluster.unknown_outcome"


async def test_refused_concurrent_proposals_change_nothing(site: FakeSite) -> None:
    [node] = await site.up("a")
    site.consensus.full = True
    spec = TaskSpec(urls=("http://origin/" + "x" * 20_000,))
    with pytest.raises(Overloaded):
        await node.replica.propose_many([Submit(A, spec), Submit(B, spec)], at_once=3)
    assert node.replica.state.tasks == {}


async def test_unreadable_entry_is_skipped(site: FakeSite) -> None:
    node, other = await site.up("ab")
    await node.consensus.propose(b"\xc1 no proposal", timeout=1)
    await node.replica.change(Submit(A, SPEC))
    await site.settled()
    assert node.status_of(A)() == other.status_of(A)() == "pending"
    node.replica.apply(99, b"")  # raises nothing


async def test_snapshot_replaces_state_after_loading(site: FakeSite) -> None:
    [node] = await site.up("a")
    await node.replica.change(Submit(A, SPEC))
    encode = node.replica.snapshot()
    await node.replica.change(Submit(B, SPEC))
    copy = Replica("b" * 8, site.clock)
    before = copy.state
    seen: list[ApplyResult | None] = []
    copy.watch(seen.append)
    put = await asyncio.to_thread(lambda: copy.load(iter(list(encode()))))
    assert copy.state is before and seen == [], "invisible until it is fully loaded"
    put()
    assert seen == [None]
    assert list(copy.state.tasks) == [A], "frozen when it was taken, not when it is encoded"
    assert copy.state.members == node.replica.state.members
    assert copy.state.next_seq == 2
    assert list(encode()) == list(encode())


async def test_replaced_state_is_cleared(site: FakeSite) -> None:
    [node] = await site.up("a")
    await node.replica.change(Submit(A, SPEC))
    old = node.replica.state
    node.replica.load(iter(list(node.replica.snapshot()())))()
    assert node.replica.state is not old
    assert list(node.replica.state.tasks) == [A]
    await until(lambda: not old.tasks)


async def test_incomplete_snapshot_changes_nothing(site: FakeSite) -> None:
    [node] = await site.up("a")
    await node.replica.change(Submit(A, SPEC))
    state = node.replica.state
    whole = list(node.replica.snapshot()())
    for damaged in ([], whole[1:], whole[:-1], [*whole, whole[-1][:-1]]):
        with pytest.raises((ValueError, AriaClusterError)):
            node.replica.load(iter(damaged))
    assert node.replica.state is state


async def test_proposal_inside_snapshot_is_answered(site: FakeSite) -> None:
    """The leader compacted at once, so this node sees its entry only as part of a snapshot."""
    leader, node = await site.up("ab")
    leader.consensus._compact_entries = 1
    [refused] = await asyncio.wait_for(node.replica.propose([Cancel(B)]), 2)
    assert isinstance(refused, Refusal)
    await asyncio.wait_for(node.replica.change(Submit(A, SPEC)), 2)
    assert node.status_of(A)() == "pending"


async def test_leader_is_active_only_when_ready(site: FakeSite) -> None:
    node, other = await site.up("ab")
    assert node.replica.is_active_leader
    assert not other.replica.is_active_leader
    node.consensus._ready = False
    assert not node.replica.is_active_leader
    node.consensus._ready = True
    site.consensus.leaseless.add(node.me.id)
    assert not node.replica.is_active_leader, "another one may have been elected"


async def test_copy_without_leader_is_stale(site: FakeSite) -> None:
    _, node = await site.up("ab")
    assert not node.replica.stale
    node.consensus._ready = False
    assert node.replica.stale
    node.consensus._ready = True
    site.consensus.depose()
    assert node.replica.stale
    node.replica.detach()
    assert node.replica.stale


async def test_sync_returns_after_all_commits(site: FakeSite) -> None:
    writer, reader = await site.up("ab")
    site.consensus.stuck.add(reader.me.id)
    await writer.replica.change(Submit(A, SPEC))
    assert A not in reader.replica.state.tasks
    looking = asyncio.create_task(reader.replica.sync())
    await turns()
    assert not looking.done()
    site.consensus.stuck.clear()
    site.consensus._settle()
    await asyncio.wait_for(looking, guard())
    assert A in reader.replica.state.tasks


async def test_failed_sync_has_reason(site: FakeSite) -> None:
    node, _, _ = await site.up("abc")
    site.consensus.depose()
    with pytest.raises(NoLeader) as caught:
        await node.replica.sync(timeout=0.01)
    assert caught.value.code == "no_leader"
    site.consensus.cut(node.me.id)
    with pytest.raises(NoQuorum, match="enough other nodes"):
        await node.replica.sync(timeout=0.01)
    node.replica.detach()
    with pytest.raises(NotReady):
        await node.replica.sync()


async def test_failed_sync_for_write_has_reason(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """Like a failed write, it names the missing voters and says that nothing was changed."""
    monkeypatch.setattr(replica_module, "QUORUM_TIMEOUT", 0.02)
    a, b, c = await site.up("abc")
    await a.replica.sync_for_write()
    site.consensus.stuck.add(a.me.id)
    await b.replica.change(Submit(A, SPEC))
    looking = asyncio.create_task(a.replica.sync_for_write())
    await turns()
    assert not looking.done()
    site.consensus.stuck.clear()
    site.consensus.heal(a.me.id)
    await asyncio.wait_for(looking, guard())
    assert A in a.replica.state.tasks
    for other in (b, c):
        site.consensus.cut(other.me.id)
    with pytest.raises(NoQuorum, match=r"Nothing was changed.* b and c "):
        await a.replica.sync_for_write()
    for other in (b, c):
        site.consensus.heal(other.me.id)
    site.consensus.depose()
    looking = asyncio.create_task(a.replica.sync_for_write())
    await asyncio.sleep(0.05)
    assert not looking.done(), "an election may be under way"
    site.clock.advance(replica_module.PROPOSE_TIMEOUT)
    with pytest.raises(NoLeader, match="Nothing was changed"):
        await asyncio.wait_for(looking, guard())
    a.replica.detach()
    with pytest.raises(NotReady):
        await a.replica.sync_for_write()


async def test_watchers_learn_of_members(site: FakeSite) -> None:
    [node] = await site.up("a")
    seen: list[ApplyResult | None] = []
    node.replica.watch(seen.append)
    await node.replica.change(
        Admit(Member(id="x", name="x", address="x", port=1, raft_address="x:2"), knows_secret=True)
    )
    assert [applied.members_changed for applied in seen if applied] == [True]
    node.replica.detach()
    await until(lambda: node.replica.status is None)


async def test_missing_leader_is_retried(site: FakeSite) -> None:
    class LedSoon(FakeConsensus):
        failed_attempts = 0

        async def propose(self, payload: bytes, *, timeout: float) -> None:
            self.failed_attempts += 1
            if self.failed_attempts == 1:
                raise NoLeader("not yet")
            await super().propose(payload, timeout=timeout)

    [node] = await site.up("a")
    consensus = LedSoon(node.replica, cluster=site.consensus, me=node.me.id)
    consensus._applied = node.consensus._applied
    await consensus.start()
    node.replica.attach(consensus)
    await node.replica.change(Submit(A, SPEC))
    assert consensus.failed_attempts == 2


# -- without a majority -----------------------------------------------------------------------------------------


async def test_missing_voters_are_named(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_module, "QUORUM_TIMEOUT", 0.02)
    node, *others = await site.up("abc")
    for other in others:
        site.consensus.cut(other.me.id)
    began = asyncio.get_running_loop().time()
    with pytest.raises(
        NoQuorum, match=r"^Nothing was changed, because this needs the cluster: b and c are offline"
    ) as caught:
        await node.replica.propose([Submit(A, SPEC)])
    assert 0.01 < asyncio.get_running_loop().time() - began < 1, "much sooner than a caller would wait"
    assert caught.value.code == "no_quorum"
    assert node.replica._waiting == {}


async def test_majority_that_returns_in_time_is_used(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_module, "QUORUM_TIMEOUT", 5.0)
    node, *others = await site.up("abc")
    for other in others:
        site.consensus.cut(other.me.id)
    proposing = asyncio.create_task(node.replica.change(Submit(A, SPEC)))
    await turns()
    assert not proposing.done()
    site.consensus.heal(others[0].me.id)
    await asyncio.wait_for(proposing, guard())
    assert node.status_of(A)() == "pending"


async def test_unknown_outcome_is_kept_without_majority(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_module, "QUORUM_TIMEOUT", 0.01)

    class Doubtful(FakeConsensus):
        failed_attempts = 0

        async def propose(self, payload: bytes, *, timeout: float) -> None:
            self.failed_attempts += 1
            if self.failed_attempts > 2:
                site.clock.advance(60)
            raise UnknownOutcome("the link broke") if self.failed_attempts == 1 else NoLeader("gone")

    node, other = await site.up("ab")
    site.consensus.cut(other.me.id)
    node.replica.attach(Doubtful(node.replica, cluster=site.consensus, me=node.me.id))
    with pytest.raises(UnknownOutcome):
        await node.replica.change(Submit(A, SPEC))


async def test_lost_quorum_is_described(site: FakeSite) -> None:
    node, other, third = await site.up("abc")
    assert node.replica.quorum_lost() == ""
    site.consensus.cut(other.me.id)
    assert node.replica.quorum_lost() == "", "two of three are enough"
    site.consensus.voters.append("z" * 8)
    site.consensus.cut(third.me.id)
    assert to_text(node.replica.quorum_lost()) == ("b, c and zzzzzzzz are offline.")
    node.replica.detach()
    assert node.replica.quorum_lost() == ""


async def test_node_without_voters_misses_nobody(site: FakeSite) -> None:
    await site.up("a")
    node = Replica("x" * 8, site.clock)
    consensus = FakeConsensus(node, cluster=site.consensus, me="x" * 8)
    node.attach(consensus)
    assert consensus.status().voters == ()
    assert node.quorum_lost() == ""


# -- versions ---------------------------------------------------------------------------------------------------

NEWER = COMMAND_VERSION + 1


async def test_unsupported_command_is_not_proposed(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    node, other = await site.up("ab")
    monkeypatch.setitem(commands.COMMAND_SINCE, Cancel, NEWER)
    entries = site.consensus.last
    with pytest.raises(UnsupportedCommand, match="older version"):
        await node.replica.propose([Submit(A, SPEC), Cancel(A)])
    await site.commit(Register(msgspec.structs.replace(node.me, command_version=NEWER)))
    with pytest.raises(UnsupportedCommand, match="this: b"):
        await node.replica.propose([Cancel(A)])
    assert site.consensus.last == entries + 1
    await node.replica.change(Submit(A, SPEC))
    await site.commit(Register(msgspec.structs.replace(other.me, command_version=NEWER)))
    monkeypatch.setattr(replica_module, "COMMAND_VERSION", NEWER)
    monkeypatch.setattr(log_codec, "COMMAND_VERSION", NEWER)
    await node.replica.change(Cancel(A))
    assert node.status_of(A)() == "canceled"
    assert node.replica.state.command_version == NEWER


def newer() -> bytes:
    proposal = Proposal(id="n", at=1, node="a", commands=(Submit(A, SPEC),), version=NEWER)
    return log_codec.encode_proposal(proposal)


async def test_entry_of_newer_version_stops_node(site: FakeSite) -> None:
    """Unlike an unreadable entry, other replicas have applied it."""
    [node] = await site.up("a")
    with pytest.raises(UnsupportedCommand, match="too old"):
        node.replica.apply(99, newer())
    assert node.replica.state.tasks == {}


async def test_leader_accepts_supported_commands(site: FakeSite) -> None:
    leader, follower = await site.up("ab")
    assert not leader.replica.supports(newer())
    assert leader.replica.supports(log_codec.encode_proposal(Proposal(id="o", at=1, node="a", commands=())))
    assert leader.replica.supports(b"")
    entries = site.consensus.last
    with pytest.raises(UnsupportedCommand):
        await follower.consensus.propose(newer(), timeout=1)
    assert site.consensus.last == entries


# -- cluster merge ----------------------------------------------------------------------------------------------


async def test_state_is_cleared_at_once(site: FakeSite) -> None:
    [node] = await site.up("a")
    await node.replica.change(Submit(A, SPEC))
    old = node.replica.state
    seen: list[ApplyResult | None] = []
    node.replica.watch(seen.append)
    node.replica.clear()
    state = node.replica.state
    assert (state.tasks, state.members, state.recent_proposals, state.next_seq) == ({}, {}, {}, 1)
    assert seen == [None], "watchers are notified"
    await until(lambda: not old.tasks)


async def test_merged_state_refuses_commands(site: FakeSite) -> None:
    [node] = await site.up("a")
    await node.replica.change(MergeInto(Membership(cluster_id="d", cluster_name="default", key="ab", peers={})))
    with pytest.raises(AriaClusterError, match="merging into another") as caught:
        await node.replica.change(Submit(A, SPEC))
    assert (caught.value.code, caught.value.status) == ("moved", 503)


async def test_failing_listener_is_restarted(site: FakeSite) -> None:
    [node] = await site.up("a")
    known: list[ApplyResult | None] = []
    after: list[ApplyResult | None] = []

    def raising(applied: ApplyResult | None) -> None:
        known.append(applied)
        raise RuntimeError("a bug in a view")

    node.replica.watch(raising)
    node.replica.watch(after.append)
    await node.replica.change(Submit(A, SPEC))
    assert [applied is None for applied in known] == [False, True]
    assert len(after) == 1, "the other listeners still run"


async def test_failing_command_is_refused(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    [node] = await site.up("a")
    monkeypatch.setitem(state_machine.HANDLERS, Submit, lambda *_: 1 / 0)
    with pytest.raises(AriaClusterError, match="Nothing was changed"):
        await node.replica.change(Submit(A, SPEC))
    assert node.replica.state.tasks == {}


async def test_leader_expedites_only_the_learners_that_an_entry_concerns(site: FakeSite) -> None:
    leader, follower, _, runner, keeper, bystander = await site.up("abcdef")
    for learner in (runner, keeper, bystander):
        await leader.consensus.remove_voter(learner.me.id, timeout=guard())

    async def expedited(command: Command) -> set[str]:
        leader.consensus.expedited.clear()
        await site.commit(command)
        return leader.consensus.expedited

    assert await expedited(Submit(A, SPEC)) == set()
    assert await expedited(Assign(A, 1, runner.me.id, "")) == {runner.me.id}
    assert await expedited(Cancel(A)) == {runner.me.id}
    await site.commit(Submit(B, msgspec.structs.replace(SPEC, deliver_to=keeper.me.name)))
    await site.commit(Assign(B, 1, follower.me.id, ""))
    result = Result(total_bytes=1, file_count=1, files=(FileEntry("file", 1),), manifest="m", attempt=1)
    assert await expedited(Complete(B, 1, result)) == {keeper.me.id}
    assert await expedited(Unregister(bystander.me.id)) == {runner.me.id, keeper.me.id, bystander.me.id}
    assert not follower.consensus.expedited
