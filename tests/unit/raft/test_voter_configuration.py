"""The voter configuration in the log."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.errors import Conflict, Unavailable
from ariacluster_node.raft import voter_configuration
from ariacluster_node.raft.voter_configuration import Configuration, Configurations, majority, refusal

NODES = "abcdefg"


def test_latest_configuration_in_the_log_applies() -> None:
    known = Configurations()
    known.add(2, ("a",))
    known.add(5, ("a", "b"))
    assert known.latest == (5, ("a", "b"))
    assert [known.at(index).voters for index in (1, 2, 4, 5, 9)] == [(), ("a",), ("a",), ("a", "b"), ("a", "b")]


def test_truncated_configuration_no_longer_applies() -> None:
    known = Configurations(Configuration(3, ("a",)))
    known.add(5, ("a", "b"))
    known.add(7, ("a", "b", "c"))
    assert not known.cut_from(8)
    left = [(known.cut_from(index), known.latest.since) for index in (6, 1)]
    assert left == [(True, 5), (True, 3)]  # the base is in a snapshot


@given(st.lists(st.integers(1, 30), unique=True), st.integers(0, 31), st.integers(0, 31))
def test_compaction_keeps_later_configurations(indexes: list[int], begin: int, wanted: int) -> None:
    known, same = Configurations(), Configurations()
    for index in sorted(indexes):
        known.add(index, (str(index),))
        same.add(index, (str(index),))
    known.forget_before(begin)
    assert known.at(max(wanted, begin)) == same.at(max(wanted, begin))


def test_voters_are_encoded_in_sorted_order() -> None:
    assert voter_configuration.decode(voter_configuration.encode({"b", "a"})) == ("a", "b")


OLD = Configuration(5, ("a", "b", "c"))


def ask(new: str, *, old: Configuration = OLD, commit: int = 5, fit: str = "bcd", present: str = "bcd") -> type | None:
    text = refusal(old, tuple(sorted(new)), leader="a", commit=commit, fit=fit, present=present)
    return type(text) if text is not None else None


@pytest.mark.parametrize("new", ["abcd", "ab", "ac"])
def test_single_voter_change_is_accepted(new: str) -> None:
    assert ask(new) is None


@pytest.mark.parametrize("new", ["abc", "abcde", "a", "abd", "xyz", ""])
def test_more_or_less_than_one_change_is_refused(new: str) -> None:
    assert ask(new) is Conflict


def test_change_waits_for_the_previous_one() -> None:
    assert ask("abcd", commit=4) is Conflict


def test_leader_does_not_remove_itself() -> None:
    assert ask("bc") is Conflict


def test_lagging_node_is_not_promoted() -> None:
    assert ask("abcd", fit="bc") is Unavailable


def test_remaining_voters_need_a_reachable_quorum() -> None:
    assert ask("ab", present="c") is Conflict
    assert ask("ab", present="b") is None
    assert ask("ac", present="c") is None
    assert ask("abcd", present="d", fit="d") is Conflict  # two of four


@given(st.sets(st.sampled_from(NODES), min_size=1), st.sets(st.sampled_from(NODES), min_size=1))
def test_old_and_new_majorities_overlap(old: set[str], new: set[str]) -> None:
    """§4.1: any majority of the old voters and any of the new ones have a node in common."""
    leader = min(old & new, default=min(old))
    if (
        refusal(Configuration(1, tuple(sorted(old))), tuple(sorted(new)), leader=leader, commit=1, fit=new, present=new)
        is None
    ):
        assert majority(old) + majority(new) > len(old | new)
