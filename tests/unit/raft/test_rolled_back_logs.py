"""A single voter and its learner: what the learner's acknowledgment means, and logs that a rollback has made differ."""

from collections.abc import Iterator

import msgspec
import pytest

from ariacluster_node.raft import pysyncobj_patch
from ariacluster_node.raft.log_comparison import MAX_TERMS, CommittedLog, LogSummary, Mark
from ariacluster_node.raft.node_base import NO_OP, REGULAR
from ariacluster_node.raft.transport.connection import MAX_HELLO_BYTES, Hello
from ariacluster_node.raft.transport.messages import MAX_NUMBER, AppendEntries, AppendEntriesReply, Diverged, LogsDiffer
from tests.unit.raft.test_core import Stage, x


@pytest.fixture(autouse=True)
def real_clock_afterwards() -> Iterator[None]:
    yield
    pysyncobj_patch.install()


def log_of(text: str) -> CommittedLog:
    """Return a log with a command for each letter, in which a bar begins the next term."""
    entries = [(NO_OP, 1, 0)]
    for index, letter in enumerate(text, 2):
        entries.append((NO_OP if letter == "|" else REGULAR + letter.encode(), index, text.count("|", 0, index - 1)))
    return CommittedLog(entries, ())


def compacted(log: CommittedLog) -> CommittedLog:
    return CommittedLog([(NO_OP, *log.entries[-1][1:])], log.first_commands())


def differ(first: CommittedLog, second: CommittedLog) -> bool:
    return first.contradicts(second.summary()) or second.contradicts(first.summary())


def test_no_prefix_differs_from_its_log_however_they_are_compacted() -> None:
    text = "|ab||c|def|"
    whole = log_of(text)
    for length in range(len(text) + 1):
        prefix = log_of(text[:length])
        snapshot = compacted(prefix)
        continued = CommittedLog([*snapshot.entries, *whole.entries[length + 1 :]], snapshot.earlier)
        marks = continued.first_commands()
        assert not marks or whole.first_commands()[-len(marks) :] == marks
        for longer in (whole, compacted(whole), continued, continued._replace(earlier=())):
            for shorter in (prefix, snapshot, snapshot._replace(earlier=())):
                assert not differ(longer, shorter), (longer, shorter)


@pytest.mark.parametrize(
    ("kept", "rolled_back"),
    [("|abc", "|ab|xyz"), ("|abcd", "|ab|xyz"), ("|ab|cd", "|ab|xyz"), ("|ab|c|d", "|ab|wxyz"), ("|ab|c|", "|ab|x|yz")],
)
def test_other_entries_are_noticed_also_after_a_compaction(kept: str, rolled_back: str) -> None:
    assert differ(log_of(kept), log_of(rolled_back))
    assert differ(log_of(kept), compacted(log_of(rolled_back)))


def test_other_entries_within_one_term_are_noticed() -> None:
    assert differ(log_of("|abcd"), log_of("|abxyz"))


def test_only_the_latest_terms_are_remembered() -> None:
    long = compacted(log_of("|a" * (MAX_TERMS + 5)))
    assert len(long.earlier) == MAX_TERMS
    assert not differ(long, log_of("|a|a"))


def test_largest_summary_fits_the_hello_of_the_first_release() -> None:
    mark = Mark(MAX_NUMBER, MAX_NUMBER, 2**32 - 1)
    assert len(msgspec.msgpack.encode(Hello(1, "f" * 64, 65535, LogSummary(mark, mark, mark)))) <= MAX_HELLO_BYTES


def only_voter() -> Stage:
    voter = Stage(me="a", bootstrap=("a",))
    voter.pass_time(0.6)
    for node in "cd":
        voter.core.disconnected(node)
    voter.deliver("b", voter.answer(voter.commit))
    return voter


def test_only_voter_sends_an_entry_together_with_its_commit() -> None:
    voter = only_voter()
    voter.is_slow = True
    voter.core.submit(b"link", "token")
    assert not any(message.entries for message in voter.pass_time(0.3))
    voter.writes[-1].run()
    [message] = voter.turn()
    assert message.entries == [(REGULAR + b"link", message.commit, 1)]


@pytest.mark.parametrize("learner", ["acknowledges", "disconnects"])
def test_wait_for_a_second_disk_ends_with_the_learner(learner: str) -> None:
    voter = only_voter()
    voter.core.submit(b"link", "token")
    voter.pass_time(0.05)
    voter.core.await_second_disk(voter.commit, "second")
    voter.turn()
    assert "second" not in voter.settled
    if learner == "disconnects":
        voter.core.disconnected("b")
    voter.deliver("b", voter.answer(voter.commit))
    assert "second" in voter.settled


def test_only_voter_ignores_a_node_that_has_committed_more() -> None:
    voter = only_voter()
    voter.core.disconnected("b")
    voter.sent.clear()
    voter.core.connected("b", LogSummary(Mark(voter.commit + 1, 1, 0)))
    assert voter.sent == [("b", LogsDiffer())]
    assert not voter.pass_time(1.0)
    voter.deliver("b", AppendEntriesReply(9, False, 0, voter.time))
    assert voter.status.leads and voter.status.diverged == ("b",)

    voter.core.disconnected("b")
    voter.core.connected("b", LogSummary(Mark(1, 0, 0)))
    assert voter.pass_time(0.3) and not voter.status.diverged


def test_leader_without_a_summary_is_ignored_once_it_sends_another_committed_entry() -> None:
    follower = Stage()
    follower.append(2, 0, x(3, 1), commit=3)
    with pytest.raises(Diverged):
        follower.append(2, 0, x(3, 1, "other"), commit=3)
    follower.core.disconnected("a")
    follower.core.connected("a")
    assert not follower.deliver("a", AppendEntries(1, 3, 1, 4, follower.time, [x(4, 1)]))
    assert follower.status.diverged == ("a",) and follower.commit == 3
