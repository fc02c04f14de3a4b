"""Voter changes never endanger the quorum and always converge."""

from collections.abc import Sequence

import msgspec
from hypothesis import assume, given
from hypothesis import strategies as st

from ariacluster_node.cluster.voter_selection import (
    REACHABLE_S,
    REPLACE_S,
    STABLE_S,
    PeerStatus,
    PromoteVoter,
    RemoveVoter,
    TransferLeadership,
    next_voter_change,
    voter_count,
)

NAMES = "abcdefghij"

LEADER = "e"
"""Sorts in the middle, so that ties on both sides are tested."""


def standing(name: str) -> st.SearchStrategy[PeerStatus]:
    seconds = st.sampled_from([0.0, REACHABLE_S - 0.1, REACHABLE_S, REPLACE_S - 0.1, REPLACE_S, 1e6])
    return st.builds(
        lambda voter, member, connected, silent, steady: PeerStatus(
            node=name,
            voter=voter,
            member=member,
            connected=connected,
            silent_for=silent,
            steady_for=steady if connected else 0.0,
        ),
        st.booleans(),
        st.sampled_from([True, True, True, False]),
        st.sampled_from([True, True, False]),
        seconds,
        st.sampled_from([0.0, STABLE_S - 0.1, STABLE_S, 1e6]),
    )


@st.composite
def clusters(draw: st.DrawFn) -> list[PeerStatus]:
    """Views of a working leader: it votes and reaches a quorum."""
    others = [draw(standing(name)) for name in NAMES if name != LEADER and draw(st.booleans())]
    member = draw(st.sampled_from([True, True, True, False]))
    leader = PeerStatus(node=LEADER, voter=True, member=member, connected=True, silent_for=0.0, steady_for=float("inf"))
    nodes = draw(st.permutations([leader, *others]))
    assume(majority(nodes))
    return nodes


def present(s: PeerStatus) -> bool:
    return s.node == LEADER or (s.connected and s.silent_for < REACHABLE_S)


def majority(nodes: Sequence[PeerStatus]) -> bool:
    voters = [s for s in nodes if s.voter]
    return 2 * sum(map(present, voters)) > len(voters)


def taken(nodes: Sequence[PeerStatus], step: PromoteVoter | RemoveVoter) -> list[PeerStatus]:
    """Return the cluster after the step. A new voter counts as just seen."""
    changed = {"voter": isinstance(step, PromoteVoter)}
    return [msgspec.structs.replace(s, **changed) if s.node == step.node else s for s in nodes]


@given(clusters())
def test_every_step_is_allowed(nodes: list[PeerStatus]) -> None:
    by_name = {s.node: s for s in nodes}
    match step := next_voter_change(LEADER, nodes):
        case PromoteVoter(node):
            assert not by_name[node].voter and by_name[node].member
            assert by_name[node].connected
            assert by_name[node].steady_for >= STABLE_S or sum(s.voter for s in nodes) < 3
        case RemoveVoter(node):
            assert by_name[node].voter and node != LEADER
            assert majority(taken(nodes, step)), "the remaining voters have no quorum"
        case TransferLeadership():
            assert not by_name[LEADER].member
            assert any(present(s) and s.voter and s.member for s in nodes if s.node != LEADER)


@given(clusters())
def test_unreachable_nodes_never_reduce_the_voter_count(nodes: list[PeerStatus]) -> None:
    """A member is only demoted while there are too many voters, and its replacement stays."""
    step = next_voter_change(LEADER, nodes)
    if isinstance(step, RemoveVoter):
        removed = next(s for s in nodes if s.node == step.node)
        voting = sum(s.voter and s.member for s in nodes)
        assert not removed.member or voting > voter_count(sum(s.member for s in nodes))


@given(clusters())
def test_node_order_does_not_matter(nodes: list[PeerStatus]) -> None:
    assert next_voter_change(LEADER, nodes) == next_voter_change(LEADER, sorted(nodes, key=lambda s: s.node))


@given(clusters())
def test_steps_converge_to_the_desired_voters(nodes: list[PeerStatus]) -> None:
    # A learner with a stable connection can't be unreachable at the same time.
    nodes = [msgspec.structs.replace(s, silent_for=0.0) if s.steady_for >= STABLE_S else s for s in nodes]
    assume(majority(nodes))
    seen = [sorted(s.node for s in nodes if s.voter)]
    while isinstance(step := next_voter_change(LEADER, nodes), PromoteVoter | RemoveVoter):
        nodes = taken(nodes, step)
        electorate = sorted(s.node for s in nodes if s.voter)
        assert electorate not in seen, "the steps form a cycle"
        seen.append(electorate)
        assert len(seen) <= 2 * len(NAMES)
    if not next(s for s in nodes if s.node == LEADER).member:
        return  # the next leader continues
    voters = [s for s in nodes if s.voter]
    wanted = voter_count(sum(s.member for s in nodes))
    able = [s for s in nodes if s.member and not s.voter and s.steady_for >= STABLE_S]
    received = [s for s in voters if s.member and s.silent_for < REPLACE_S]
    stuck = [s for s in voters if s.node != LEADER and not majority([v for v in nodes if v.node != s.node])]
    assert len(received) >= wanted or not able or stuck, "an eligible node does not vote"
    surplus = [s for s in voters if not s.member] or sum(s.member for s in voters) > wanted
    assert not surplus or stuck, "an ineligible node votes"
