"""Voter changes never endanger the quorum and always converge."""

from collections.abc import Sequence
from itertools import combinations

import msgspec
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from ariacluster_node.cluster.voter_selection import (
    REPLACE_S,
    STABLE_S,
    UNRESPONSIVE_S,
    PeerStatus,
    PromoteVoter,
    RemoveVoter,
    TransferLeadership,
    next_voter_change,
    voter_count,
    with_paths,
)
from tests.support.missing_paths import missing_path

NAMES = "abcdefghij"

LEADER = "e"
"""Sorts in the middle, so that ties on both sides are tested."""


def standing(name: str) -> st.SearchStrategy[PeerStatus]:
    seconds = st.sampled_from([0.0, UNRESPONSIVE_S - 0.1, UNRESPONSIVE_S, REPLACE_S - 0.1, REPLACE_S, 1e6])
    return st.builds(
        lambda voter, member, connected, silent, steady, released, machine, booted_at: PeerStatus(
            node=name,
            voter=voter,
            member=member,
            connected=connected,
            silent_for=silent,
            steady_for=steady if connected else 0.0,
            vote_released=released,
            machine=machine,
            booted_at=booted_at,
        ),
        st.booleans(),
        st.sampled_from([True, True, True, False]),
        st.sampled_from([True, True, False]),
        seconds,
        st.sampled_from([0.0, STABLE_S - 0.1, STABLE_S, 1e6]),
        st.sampled_from([False, False, False, True]),
        st.sampled_from(["server", "server", "desktop", "laptop"]),
        st.integers(0, 1),
    )


@st.composite
def clusters(draw: st.DrawFn) -> list[PeerStatus]:
    """Views of a working leader: it votes and reaches a quorum."""
    others = [draw(standing(name)) for name in NAMES if name != LEADER and draw(st.booleans())]
    leader = msgspec.structs.replace(draw(standing(LEADER)), voter=True, connected=True, silent_for=0.0)
    nodes = draw(st.permutations([leader, *others]))
    assume(majority(nodes))
    return nodes


def present(s: PeerStatus) -> bool:
    return s.connected and s.silent_for < UNRESPONSIVE_S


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
            assert not by_name[node].voter and by_name[node].is_eligible and present(by_name[node])
            voters = [s for s in nodes if s.voter]
            assert by_name[node].steady_for >= STABLE_S or len(voters) < 3 or not all(s.is_eligible for s in voters)
        case RemoveVoter(node):
            assert by_name[node].voter and node != LEADER
            assert majority(taken(nodes, step)), "the remaining voters have no quorum"
        case TransferLeadership(node):
            assert node != LEADER and by_name[node].voter and present(by_name[node])


@pytest.mark.slow
@given(clusters())
def test_crashes_never_reduce_three_or_five_voters(nodes: list[PeerStatus]) -> None:
    nodes = [msgspec.structs.replace(s, member=True, vote_released=False, machine="server") for s in nodes]
    if isinstance(next_voter_change(LEADER, nodes), RemoveVoter):
        assert sum(s.voter for s in nodes) not in (3, 5)


@pytest.mark.slow
@given(clusters())
def test_node_order_does_not_matter(nodes: list[PeerStatus]) -> None:
    assert next_voter_change(LEADER, nodes) == next_voter_change(LEADER, sorted(nodes, key=lambda s: s.node))


@given(clusters())
def test_steps_converge_to_the_desired_voters(nodes: list[PeerStatus]) -> None:
    # A learner with a stable connection can't be unreachable at the same time.
    nodes = [msgspec.structs.replace(s, silent_for=0.0) if s.steady_for >= STABLE_S else s for s in nodes]
    assume(majority(nodes))
    leader, seen = LEADER, set()
    while step := next_voter_change(leader, nodes):
        electorate = (leader, *(s.node for s in nodes if s.voter))
        assert electorate not in seen, "the steps form a cycle"
        seen.add(electorate)
        if isinstance(step, TransferLeadership):
            leader = step.node
        else:
            nodes = taken(nodes, step)
        assert majority(nodes)
    voters = [s for s in nodes if s.voter]
    there = [s for s in nodes if s.is_eligible and present(s)]
    steady = [s for s in there if s.voter or s.steady_for >= STABLE_S]
    assert len(voters) != 2, "two voters fail twice as often as one"
    assert len(voters) >= voter_count(len(steady)), "an eligible node does not vote"
    assert all(s.is_eligible for s in voters) or (not there and len(voters) == 1), "an ineligible node votes"
    if len(voters) == 1 and any(s.machine == "server" for s in steady):
        assert voters[0].machine == "server"


@given(clusters(), st.dictionaries(st.sampled_from(list(combinations(NAMES, 2))), st.booleans(), min_size=4))
def test_steps_converge_with_missing_paths(nodes: list[PeerStatus], is_lasting: dict[tuple[str, str], bool]) -> None:
    names = {s.node for s in nodes}
    paths = [missing_path(*pair, is_lasting=lasts) for pair, lasts in is_lasting.items() if names >= set(pair)]
    nodes = with_paths([msgspec.structs.replace(s, silent_for=0.0) if s.steady_for else s for s in nodes], paths)

    def seen_by(leader: str) -> list[PeerStatus]:
        silent = {"connected": False, "silent_for": REPLACE_S, "steady_for": 0.0}
        return [msgspec.structs.replace(s, **silent) if leader in s.no_path_at_home else s for s in nodes]

    assume(majority(seen_by(LEADER)))
    leader, seen = LEADER, set()
    while step := next_voter_change(leader, seen_by(leader)):
        electorate = (leader, *(s.node for s in nodes if s.voter))
        assert electorate not in seen, "the steps form a cycle"
        seen.add(electorate)
        if isinstance(step, TransferLeadership):
            leader = step.node
        else:
            nodes = taken(nodes, step)
        assert majority(seen_by(leader))
    # A leader that is leaving keeps its vote while no other voter reaches a majority.
    voters = {s.node for s in nodes if s.voter and (s.is_eligible or s.node != leader)}
    assert not any(path.is_lasting and voters >= set(path.nodes) for path in paths), "both ends of a path vote"
