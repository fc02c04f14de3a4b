"""The leader's record of a follower's replication progress."""

from types import SimpleNamespace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from ariacluster_node.raft.progress import Progress


def outgoing(index: int, closed: list[int]) -> Any:
    return SimpleNamespace(meta=SimpleNamespace(index=index), close=lambda: closed.append(index))


def test_leader_probes_until_the_logs_match() -> None:
    progress = Progress(10, 0.0)
    assert progress.probing and progress.next == 10
    progress.rejected(4, 1.0)
    assert progress.probing and progress.answered and progress.next == 5
    progress.accepted(7)
    assert not progress.probing and (progress.match, progress.next) == (7, 8)


def test_late_rejection_is_ignored() -> None:
    progress = Progress(10, 0.0)
    progress.accepted(9)
    progress.rejected(8, 1.0)
    assert (progress.match, progress.next, progress.probing) == (9, 10, False)


def test_rejection_from_before_the_probe_is_ignored() -> None:
    progress = Progress(10, 0.0)
    progress.rejected(5, 1.0)
    progress.probed, progress.answered = 2.0, False
    progress.rejected(3, 1.5)
    assert progress.next == 6 and not progress.answered
    progress.rejected(3, 2.0)
    assert progress.next == 4 and progress.answered


def test_entries_in_flight_are_resent_after_a_disconnect() -> None:
    progress = Progress(10, 0.0)
    progress.accepted(9)
    progress.next = 50
    progress.lost()
    assert progress.next == 10 and progress.probing and progress.answered


def test_rejected_probe_on_a_new_connection_takes_confirmed_entries_back() -> None:
    progress = Progress(10, 0.0)
    progress.accepted(9)
    progress.lost()
    progress.probed, progress.answered = 2.0, False
    progress.rejected(4, 1.0)
    assert progress.match == 9
    progress.rejected(4, 2.0)
    assert (progress.match, progress.next, progress.answered) == (0, 5, True)


def test_snapshot_stays_open_until_it_arrives() -> None:
    closed: list[int] = []
    progress = Progress(10, 0.0)
    first = progress.begin_sending(lambda: outgoing(100, closed))
    assert progress.begin_sending(lambda: outgoing(200, closed)) is first
    progress.accepted(99)
    assert not closed
    progress.accepted(100)
    assert closed == [100] and progress.outgoing is None and progress.next == 101


def test_last_contact_is_the_send_time_of_the_answered_message() -> None:
    progress = Progress(10, 1.0)
    progress.record_reply(5.0, 6.0)
    progress.record_reply(4.0, 7.0)
    assert (progress.acknowledged, progress.responded) == (5.0, 7.0)


@given(st.lists(st.tuples(st.sampled_from("ARL"), st.integers(0, 30), st.floats(0, 10))))
def test_matched_entries_are_never_resent_or_forgotten(text: list[tuple[str, int, float]]) -> None:
    progress, best = Progress(10, 0.0), 0
    for what, index, sent in text:
        if what == "A":
            progress.accepted(index)
            best = max(best, index)
        elif what == "R":
            progress.rejected(index, sent)
        else:
            progress.lost()
        assert progress.match == best
        assert progress.next > progress.match
