"""The state machine under any history of proposals."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack

from ariacluster.domain.member import Member
from ariacluster_node.state import log_codec, snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import CompleteEarlier, Proposal, Refusal, Register
from ariacluster_node.state.state_machine import apply
from tests.support.models.invariants import Witness, check, derived

from .strategies import START, Author, Step, file_histories, histories


def run(history: list[Step]) -> Witness:
    """Apply a history to a cluster that starts with three members."""
    witness, author = Witness(ClusterState()), Author()
    crew = (
        Member(id=node, name=f"name-{node}", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002")
        for node in "abc"
    )
    witness.apply(Proposal(id="founding", at=START, node="a", commands=tuple(map(Register, crew))))
    for step in history:
        witness.apply(author.write(step, witness.state))
    return witness


def plain(state: ClusterState) -> object:
    return msgspec.to_builtins(list(snapshot.parts(snapshot.take(state))))


def through_a_snapshot(state: ClusterState) -> ClusterState:
    """Return a copy made by encoding and decoding a snapshot."""
    return log_codec.decode_snapshot(log_codec.encode_snapshot(snapshot.take(state)))


@given(histories, st.sets(st.integers(0, 40), max_size=3))
@settings(max_examples=400)
def test_every_history_keeps_the_invariants_and_replicates(history: list[Step], cuts: set[int]) -> None:
    """The properties share one history, because drawing and running it takes most of the time."""
    witness = run(history)
    check_encoding(witness.log)
    check_replicas(witness, cuts)
    check_superseded_attempts(witness)


@given(file_histories())
def test_every_step_with_files_keeps_the_invariants(history: list[Step]) -> None:
    state = run(history).state
    assert plain(through_a_snapshot(state)) == plain(state)


def check_replicas(witness: Witness, cuts: set[int]) -> None:
    """Two more nodes get the same state. One applies everything, and the other restores snapshots at the `cuts`."""
    straight, restored = ClusterState(), ClusterState()
    for position, proposal in enumerate(witness.log):
        if position in cuts:
            restored = through_a_snapshot(restored)
            check(restored)
        assert apply(straight, proposal) == apply(restored, proposal)
        assert derived(straight) == derived(restored)
    assert plain(straight) == plain(restored) == plain(witness.state)
    assert derived(straight) == derived(witness.state)
    again = through_a_snapshot(restored)
    check(again)
    assert plain(again) == plain(straight)
    assert derived(again) == derived(straight)


@pytest.mark.slow
@given(histories, st.sets(st.integers(0, 40), max_size=5))
def test_reading_the_queue_changes_nothing(history: list[Step], looks: set[int]) -> None:
    """Only the leader reads the queue, and the replicas must not diverge because of that."""
    log = run(history).log
    leader, follower = ClusterState(), ClusterState()
    for position, proposal in enumerate(log):
        if position in looks:
            list(leader.queue.walk(proposal.at))
        assert apply(leader, proposal) == apply(follower, proposal)
        check(leader)
    assert plain(leader) == plain(follower)
    late = max(proposal.at for proposal in log) + 10**6
    assert list(leader.queue.walk(late)) == list(follower.queue.walk(late))
    assert derived(leader) == derived(follower)


@pytest.mark.slow
@given(histories)
def test_repeating_the_whole_log_changes_nothing(history: list[Step]) -> None:
    witness = run(history)
    before = plain(witness.state)
    for proposal in list(witness.log):
        assert witness.apply(proposal).changes == ()
    assert plain(witness.state) == before


def check_superseded_attempts(witness: Witness) -> None:
    """Every older attempt reports once more. Only `CompleteEarlier` applies to an ended attempt."""
    old = [
        command
        for proposal in witness.log
        for command in proposal.commands
        if not isinstance(command, CompleteEarlier)
        and (attempt := getattr(command, "attempt", None)) is not None
        and (row := witness.state.tasks.get(command.task)) is not None
        and attempt < row.attempt
    ]
    before = dict(witness.state.tasks)
    applied = witness.apply(Proposal(id="ghosts", at=0, node="b", commands=tuple(old)))
    assert all(isinstance(outcome, Refusal) and outcome.code == "stale_attempt" for outcome in applied.outcomes)
    assert witness.state.tasks == before


def check_encoding(log: list[Proposal]) -> None:
    for proposal in log:
        sent = msgpack.encode(proposal)
        received = msgpack.decode(sent, type=Proposal)
        assert repr(received) == repr(proposal)  # repr: NaN is not equal to itself
        assert msgpack.encode(received) == sent
