"""One Raft core, driven message by message and checked against figure 2 of the Raft paper and its extensions."""

import errno
import random
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import pytest

from ariacluster.domain.errors import AriaClusterError, Conflict
from ariacluster_node.raft import compaction, pysyncobj_patch, voter_configuration
from ariacluster_node.raft.core import Core
from ariacluster_node.raft.core_interfaces import Inconsistent, Outcome, Status
from ariacluster_node.raft.elections import MAX_TERM_JUMP
from ariacluster_node.raft.leader import MAX_DEFERRED
from ariacluster_node.raft.node_base import MEMBERSHIP, NO_OP, REGULAR
from ariacluster_node.raft.store.disk import DiskFailed
from ariacluster_node.raft.store.snapshots import SnapshotMeta, Snapshots
from ariacluster_node.raft.store.wal import Wal, Write
from ariacluster_node.raft.timing import UNREST_S, Timing
from ariacluster_node.raft.transport.messages import (
    MAX_NUMBER,
    AppendEntries,
    AppendEntriesReply,
    ForwardProposal,
    ForwardProposalReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    ReadIndexReply,
    ReadIndexRequest,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    decode,
    encode,
)
from tests.support.raft.power import PowerDisk

Entry = tuple[bytes, int, int]
VOTERS = ("a", "b", "c")


def x(index: int, term: int, text: str = "x") -> Entry:
    return REGULAR + text.encode(), index, term


class Stage:
    """Node `b` of `a`, `b` and `c`, with everything that it sends. Implements `PeerConnections` and `Host`."""

    def __init__(self, *, me: str = "b", bootstrap: tuple[str, ...] = VOTERS, compact_entries: int = 1000) -> None:
        self.time = 1000.0
        pysyncobj_patch.install(lambda: self.time)
        self.me, self.bootstrap, self.compact_entries = me, bootstrap, compact_entries
        self.disk = PowerDisk(random.Random(1))
        self.sent: list[tuple[str, Message]] = []
        self.reachable = set("abcd") - {me}
        self.applied: list[tuple[int, bytes]] = []
        self.settled: dict[Any, tuple[Outcome, AriaClusterError | None]] = {}
        self.restored: list[SnapshotMeta] = []
        self.frozen: list[SnapshotMeta] = []
        self.status = Status()
        self.writes: list[Write] = []
        self.is_slow = False
        self.open()

    def open(self) -> None:
        self.snapshots = Snapshots(self.disk)
        latest = self.snapshots.latest
        rng = random.Random(2)
        self.wal = Wal(self.disk, base=(latest.index, latest.term) if latest else None, entropy=rng.randbytes)
        self.core = Core(
            self.me,
            bootstrap=self.bootstrap,
            wal=self.wal,
            snapshots=self.snapshots,
            links=self,
            host=self,
            random=lambda: 0.5,
            compact_entries=self.compact_entries,
            keep_entries=5,
        )
        for node in sorted(self.reachable):
            self.core.connected(node)

    def kill(self) -> None:
        """Kill and restart the process, without a power failure."""
        self.disk.kill()
        self.disk.restart()
        self.open()

    def cut_power(self) -> None:
        self.disk.cut_power()
        self.open()

    # PeerConnections.

    def send(self, node: str, message: Message) -> bool:
        if node in self.reachable:
            self.sent.append((node, message))
        return node in self.reachable

    def flush(self) -> None: ...

    def congested(self, node: str) -> bool:
        return False

    def want(self, nodes: Collection[str] | None, *, with_spares: bool = False) -> None: ...

    # Host.

    def write(self, write: Write) -> None:
        self.writes.append(write)
        if not self.is_slow:
            write.run()

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        self.applied += entries

    def settle(self, token: Any, outcome: Outcome, text: AriaClusterError | None) -> None:
        assert token not in self.settled
        self.settled[token] = outcome, text

    def restore(self, meta: SnapshotMeta) -> None:
        self.restored.append(meta)

    def supports(self, payload: bytes) -> bool:
        return True

    def freeze(self, meta: SnapshotMeta) -> None:
        self.frozen.append(meta)

    def changed(self, status: Status) -> None:
        self.status = status

    # Test helpers.

    def deliver(self, sender: str, *messages: Message) -> list[tuple[str, Message]]:
        """Deliver the messages, run one turn, and return the messages sent."""
        self.sent.clear()
        self.core.receive(sender, messages)
        self.core.tick()
        return list(self.sent)

    def append(
        self, prev: int, prev_term: int, *entries: Entry, term: int = 1, commit: int = 0, sender: str = "a"
    ) -> Message:
        """Send one AppendEntries and return the reply."""
        [(_, answer)] = [
            text
            for text in self.deliver(sender, AppendEntries(term, prev, prev_term, commit, self.time, list(entries)))
            if isinstance(text[1], AppendEntriesReply)
        ]
        return answer

    def answer(self, index: int, *, ok: bool = True) -> AppendEntriesReply:
        return AppendEntriesReply(self.status.term, ok, index, self.time)

    def pass_time(self, seconds: float) -> list[Message]:
        self.sent.clear()
        end = self.time + seconds
        while self.time < end:
            self.time += 0.01
            self.core.tick()
        return [message for _, message in self.sent]

    def turn(self) -> list[Message]:
        """Run one turn without input and return the messages sent."""
        return [message for _, message in self.deliver("a")]

    @property
    def log(self) -> list[Entry]:
        return self.wal[:]

    @property
    def commit(self) -> int:
        return int(self.core.raftCommitIndex)

    def lead(self) -> Stage:
        """Elect the node and commit its first entry."""
        wanted = self.pass_time(0.6)
        assert RequestVote(1, 2, 0, True) in wanted
        self.deliver("a", RequestVoteReply(1, True, True))
        assert (self.status.term, self.status.leads) == (1, False)
        self.deliver("a", RequestVoteReply(1, True))
        assert self.status.leads
        self.deliver("a", self.answer(3))
        assert self.commit == 3
        return self


@pytest.fixture
def b() -> Iterator[Stage]:
    yield Stage()
    pysyncobj_patch.install()


# -- follower -----------------------------------------------------------------------------------------------------


def test_entries_are_stored_acknowledged_and_applied_once_committed(b: Stage) -> None:
    assert b.append(2, 0, x(3, 1), x(4, 1), commit=3) == AppendEntriesReply(1, True, 4, b.time)
    b.core.tick()
    assert b.applied == [(3, b"x")]
    assert b.status.leader == "a"


def test_leader_of_an_old_term_is_rejected(b: Stage) -> None:
    b.append(2, 0, term=5)
    assert b.append(2, 0, x(3, 4), term=4, sender="c") == AppendEntriesReply(5, False, 0, b.time)
    assert len(b.log) == 2 and b.status.leader == "a"


def test_repeated_message_truncates_nothing(b: Stage) -> None:
    b.append(2, 0, x(3, 1), x(4, 1), x(5, 1))
    assert b.append(2, 0, x(3, 1)) == AppendEntriesReply(1, True, 3, b.time)
    assert [index for _, index, _ in b.log] == [1, 2, 3, 4, 5]


def test_conflicting_entries_are_replaced(b: Stage) -> None:
    b.append(2, 0, x(3, 1), x(4, 1), x(5, 1))
    assert b.append(3, 1, x(4, 2, "y"), term=2, sender="c") == AppendEntriesReply(2, True, 4, b.time)
    assert b.log[2:] == [x(3, 1), x(4, 2, "y")]


def test_committed_entries_are_never_replaced(b: Stage) -> None:
    b.append(2, 0, x(3, 1), x(4, 1), commit=4)
    with pytest.raises(Inconsistent):
        b.append(3, 1, x(4, 2), term=2, sender="c")


def test_commit_index_is_capped_at_the_last_entry_of_the_message(b: Stage) -> None:
    b.append(2, 0, x(3, 1), x(4, 1), x(5, 1))
    b.append(3, 1, term=2, sender="c", commit=5)  # the leader may have other entries at 4 and 5
    assert b.commit == 3


@pytest.mark.parametrize(
    ("prev", "prev_term", "match_hint"),
    [(9, 3, 6), (6, 3, 4), (5, 3, 4), (4, 2, 2), (3, 5, 2)],
    ids=["beyond the end", "a term is skipped", "and again", "down to the first", "never below what is committed"],
)
def test_mismatch_is_rejected_with_a_hint(b: Stage, prev: int, prev_term: int, match_hint: int) -> None:
    b.append(2, 0, x(3, 1), x(4, 1), x(5, 2), x(6, 2), term=2, commit=2)
    assert b.append(prev, prev_term, term=3, sender="c") == AppendEntriesReply(3, False, match_hint, b.time)
    assert len(b.log) == 6


def test_non_consecutive_entries_are_rejected(b: Stage) -> None:
    with pytest.raises(Inconsistent):
        b.deliver("a", AppendEntries(1, 2, 0, 0, b.time, [x(3, 1), x(5, 1)]))
    assert len(b.log) == 2


def test_acknowledged_entries_survive_a_power_cut(b: Stage) -> None:
    b.append(2, 0, x(3, 1), x(4, 1))
    b.cut_power()
    assert b.log[2:] == [x(3, 1), x(4, 1)]


def test_nothing_is_acknowledged_before_the_sync(b: Stage) -> None:
    b.core.receive("a", [AppendEntries(1, 2, 0, 0, b.time, [x(3, 1)])])
    assert not [text for text in b.sent if isinstance(text[1], AppendEntriesReply)]
    b.disk.fail_with(OSError("no"))
    with pytest.raises(DiskFailed):
        b.core.tick()
    assert not [text for text in b.sent if isinstance(text[1], AppendEntriesReply)]


FULL = OSError(errno.ENOSPC, "No space left on device")


def test_full_disk_delays_the_acknowledgement(b: Stage) -> None:
    b.append(2, 0, x(3, 1))
    b.disk.fail_with(FULL)
    assert b.deliver("a", AppendEntries(1, 3, 1, 0, b.time, [x(4, 1)])) == []
    assert b.answer(4) not in b.pass_time(2)
    assert b.wal.synced == 3
    b.disk.fail_with(None)
    assert 4 in [reply.index for reply in b.pass_time(1.1) if isinstance(reply, AppendEntriesReply)]


def test_vote_is_granted_only_when_it_is_on_disk(b: Stage) -> None:
    b.pass_time(0.6)
    b.disk.fail_with(FULL)
    for _ in range(2):
        assert b.deliver("a", RequestVote(1, 2, 0, False)) == [], "it must not name a term that it may forget"
    assert not [message for message in b.pass_time(2) if isinstance(message, RequestVote)]
    b.disk.fail_with(None)
    b.pass_time(1.1)
    assert ("a", RequestVoteReply(1, True)) in b.deliver("a", RequestVote(1, 2, 0, False))


def test_candidate_does_not_count_a_vote_of_a_former_term(b: Stage) -> None:
    for term in (1, 2):
        b.pass_time(1.1)
        b.deliver("a", RequestVoteReply(term, True, True))
    b.deliver("a", RequestVoteReply(1, True))
    assert not b.status.leads
    b.deliver("a", RequestVoteReply(2, True))
    assert b.status.leads


def test_candidate_does_not_count_its_unsaved_vote(b: Stage) -> None:
    b.pass_time(0.6)
    b.disk.fail_with(FULL)
    assert b.deliver("a", RequestVoteReply(1, True, True)) == []
    b.deliver("a", RequestVoteReply(1, True))
    assert not b.status.leads


def test_leader_with_a_full_disk_refuses_changes_only_if_they_need_its_vote(b: Stage) -> None:
    b.lead()
    b.disk.fail_with(FULL)
    b.core.submit(b"x", "first")
    b.turn()
    b.deliver("a", b.answer(4))
    assert b.commit == 3
    b.deliver("c", b.answer(4))
    assert b.settled["first"] == (Outcome.DONE, None)
    b.core.disconnected("c")
    b.core.submit(b"x", "second")
    assert b.settled["second"] == (Outcome.DISK_FULL, None)


def test_leader_with_a_full_disk_keeps_all_voters(b: Stage) -> None:
    b.lead()
    b.disk.fail_with(FULL)
    b.core.submit(b"x", "first")
    b.turn()
    b.core.change(("b", "c"), "removal")
    assert b.settled["removal"] == (Outcome.DISK_FULL, None)


def test_heartbeats_are_answered_while_the_disk_is_slow(b: Stage) -> None:
    b.append(2, 0, x(3, 1))
    b.is_slow = True
    assert b.deliver("a", AppendEntries(1, 3, 1, 0, b.time, [x(4, 1)])) == []  # the sync may finish soon
    b.time += 0.06
    beat = AppendEntries(1, 4, 1, 0, b.time, [x(5, 1)])
    assert b.deliver("a", beat) == [("a", AppendEntriesReply(1, True, 3, beat.sent))]
    assert b.deliver("a") == []  # once
    b.writes[-1].run()
    assert b.deliver("a") == []  # the next write, with entry 5, is in progress
    b.writes[-1].run()
    assert b.deliver("a") == [("a", AppendEntriesReply(1, True, 5, beat.sent))]


def test_entries_that_a_new_leader_may_have_replaced_are_not_acknowledged(b: Stage) -> None:
    b.is_slow = True
    b.deliver("a", AppendEntries(1, 2, 0, 0, b.time, [x(3, 1), x(4, 1)]))
    assert b.deliver("c", AppendEntries(2, 2, 0, 0, b.time, [x(3, 2)])) == []
    while not b.writes[-1].is_done:
        b.writes[-1].run()
        text = b.deliver("c")
    assert text == [("c", AppendEntriesReply(2, True, 3, b.time))]
    b.kill()
    assert b.log[-1] == x(3, 2)


def test_leader_with_a_slow_disk_commits_through_its_followers(b: Stage) -> None:
    b.lead()
    b.is_slow = True
    b.core.submit(b"hello", "mine")
    b.core.tick()
    b.deliver("a", b.answer(4))
    assert not b.settled and b.commit == 3
    for _ in range(20):
        assert AppendEntries in {type(text) for text in b.pass_time(2 * Timing().heartbeat_s)}
        b.deliver("a", b.answer(4))
    assert b.status.leads and b.core.lease_until > b.time and not b.settled
    b.deliver("c", b.answer(4))
    assert b.settled == {"mine": (Outcome.DONE, None)}
    assert b.wal.synced == 3


def test_second_leader_in_a_term_is_rejected(b: Stage) -> None:
    b.lead()
    with pytest.raises(Inconsistent):
        b.core.receive("a", [AppendEntries(1, 2, 0, 0, b.time, [])])


# -- timers -------------------------------------------------------------------------------------------------------


def test_follower_sleeps_until_the_election_timeout(b: Stage) -> None:
    b.append(2, 0)
    assert b.core.pause() == pytest.approx(sum(Timing().election_s) / 2)
    b.time += b.core.pause() + 0.0001
    assert [type(message) for message in b.turn()] == [RequestVote, RequestVote]


@pytest.mark.parametrize(("leader", "turn"), [("a", 0), ("c", 1)])
def test_voters_take_turns_after_the_leader_closed_its_connection(b: Stage, leader: str, turn: int) -> None:
    b.append(2, 0, sender=leader)
    b.core.disconnected(leader)
    assert (b.core.pause() - Timing().election_s[0]) // Timing().stagger_s == turn


def test_learners_get_fewer_heartbeats(b: Stage) -> None:
    b.lead()
    b.deliver("d", b.answer(3))
    receivers = []
    for _ in range(2 * Timing().learner_slowdown):
        b.time += b.core.pause() + 0.0001
        receivers += [node for node, _ in b.deliver("a", b.answer(3))]
    assert (receivers.count("a"), receivers.count("d")) == (2 * Timing().learner_slowdown, 2)


def outlast_expediting(b: Stage) -> None:
    """Go on leading with the voter `a` until no learner is expedited any more."""
    for _ in range(round(Timing().expedite_s / Timing().heartbeat_s)):
        b.time += Timing().heartbeat_s + 0.0001
        b.deliver("a", b.answer(b.log[-1][1]))
    assert b.status.leads


def commit_entries(b: Stage, count: int) -> list[list[int]]:
    """Commit entries one by one with the voter `a`. Return the indexes in each message that the learner `d` has got."""
    sent = []
    for _ in range(count):
        b.core.submit(b"x", object())
        sent += b.deliver("a")
        sent += b.deliver("a", b.answer(b.log[-1][1]))
    appends = [message for node, message in sent if node == "d" and isinstance(message, AppendEntries)]
    return [[index for _, index, _ in message.entries] for message in appends]


def test_learner_gets_entries_in_one_batch(b: Stage) -> None:
    b.lead().deliver("d", b.answer(3))
    outlast_expediting(b)
    assert commit_entries(b, 3) == []
    sent = []
    for _ in range(Timing().batch_slowdown):
        b.time += Timing().heartbeat_s + 0.0001
        sent += b.deliver("a", b.answer(6))
    [batch] = [message for node, message in sent if node == "d"]
    assert isinstance(batch, AppendEntries)
    assert (batch.entries, batch.commit) == (b.log[-3:], 6)


@pytest.mark.parametrize("cause", ["expedite", "read", "proposal"])
def test_learner_that_waits_gets_entries_at_once_for_a_while(b: Stage, cause: str) -> None:
    b.lead().deliver("d", b.answer(3))
    outlast_expediting(b)
    commit_entries(b, 1)
    if cause == "expedite":
        b.core.expedite(["d", "unknown"])
    requests: dict[str, list[Message]] = {
        "expedite": [],
        "read": [ReadIndexRequest(1)],
        "proposal": [ForwardProposal(1, REGULAR + b"x")],
    }
    sent = b.deliver("d", *requests[cause])
    assert [message.commit for node, message in sent if node == "d" and isinstance(message, AppendEntries)] == [4]
    assert [b.log[-1][1] + 1] in commit_entries(b, 1)
    outlast_expediting(b)
    assert commit_entries(b, 1) == []


def test_learner_never_lags_by_more_than_a_full_batch(b: Stage) -> None:
    b.lead().deliver("d", b.answer(3))
    outlast_expediting(b)
    assert [len(batch) for batch in commit_entries(b, MAX_DEFERRED + 10)] == [MAX_DEFERRED]


def test_learner_of_a_single_voter_gets_entries_at_once(b: Stage) -> None:
    b = Stage(bootstrap=("b",))
    b.pass_time(0.6)
    b.deliver("d", b.answer(3))
    outlast_expediting(b)
    assert [4] in commit_entries(b, 1)


@pytest.mark.parametrize("activity", ["read", "write", "slow reply"])
def test_idle_leader_sends_fewer_heartbeats_and_keeps_its_lease(b: Stage, activity: str) -> None:
    def beat() -> float:
        b.time += b.core.pause() + 0.0001
        assert b.core.lease_until > b.time
        b.deliver("a", b.answer(3))
        return b.core.pause()

    b.lead()
    for follower in "cd":
        b.deliver(follower, b.answer(3))
    assert [beat() for _ in range(150)][-1] == pytest.approx(Timing().idle_heartbeat_s)
    if activity == "read":
        b.core.read("token")
    elif activity == "write":
        b.core.submit(b"x", "token")
    else:
        b.deliver("a", AppendEntriesReply(1, True, 3, b.time - 0.1))
    b.turn()
    assert beat() == pytest.approx(Timing().heartbeat_s)


def test_tick_is_due_with_every_heartbeat(b: Stage) -> None:
    b.lead()
    for _ in range(5):
        b.time += b.core.pause() + 0.0001
        assert {type(message) for message in b.turn()} == {AppendEntries}
        assert b.core.pause() == pytest.approx(Timing().heartbeat_s)
        b.time += 0.02
        assert not b.turn(), "a turn for another reason"
        assert b.core.pause() == pytest.approx(Timing().heartbeat_s - 0.02)


# -- elections ----------------------------------------------------------------------------------------------------


def vote(b: Stage, sender: str, *wanted: RequestVote) -> Message:
    return b.deliver(sender, *wanted)[-1][1]


def test_vote_is_granted_once_per_term_and_persisted(b: Stage) -> None:
    b.pass_time(Timing().election_s[0] + 0.01)
    assert vote(b, "a", RequestVote(4, 2, 0)) == RequestVoteReply(4, True)
    assert vote(b, "a", RequestVote(4, 2, 0)) == RequestVoteReply(4, True)  # the answer was lost
    assert vote(b, "c", RequestVote(4, 2, 0)) == RequestVoteReply(4, False)
    b.cut_power()
    b.pass_time(Timing().election_s[0] + 0.01)
    assert vote(b, "c", RequestVote(4, 2, 0)) == RequestVoteReply(4, False)
    assert vote(b, "a", RequestVote(4, 2, 0)) == RequestVoteReply(4, True)


@pytest.mark.parametrize(("last", "last_term", "granted"), [(9, 1, False), (3, 2, False), (4, 2, True), (3, 3, True)])
def test_vote_requires_an_up_to_date_log(b: Stage, last: int, last_term: int, granted: bool) -> None:
    b.append(2, 0, x(3, 1), x(4, 2), term=2)
    b.pass_time(Timing().election_s[0] + 0.01)
    assert vote(b, "c", RequestVote(3, last, last_term)) == RequestVoteReply(3, granted)
    b.core.receive("c", [])


def test_node_with_a_live_leader_ignores_vote_requests(b: Stage) -> None:
    b.append(2, 0)
    b.pass_time(0.2)
    assert vote(b, "c", RequestVote(9, 9, 9)) == RequestVoteReply(1, False)
    assert vote(b, "c", RequestVote(9, 9, 9, pre=True)) == RequestVoteReply(1, False, True)
    assert vote(b, "c", RequestVote(9, 9, 9, transfer=True)) == RequestVoteReply(9, True)  # a leadership transfer


def test_no_vote_is_granted_right_after_a_start(b: Stage) -> None:
    assert vote(b, "a", RequestVote(4, 2, 0)) == RequestVoteReply(0, False)


def test_pre_vote_changes_no_state(b: Stage) -> None:
    b.pass_time(Timing().election_s[0] + 0.01)
    assert vote(b, "a", RequestVote(1, 2, 0, pre=True)) == RequestVoteReply(1, True, True)
    assert vote(b, "c", RequestVote(1, 2, 0, pre=True)) == RequestVoteReply(1, True, True)
    assert b.wal.getCurrentTerm() == 0 and b.wal.getVotedForNodeId() is None


def test_timeouts_grow_while_leaders_keep_timing_out_and_shrink_afterwards(b: Stage) -> None:
    def seconds_until_election() -> float:
        b.append(2, 0)
        began = b.time
        while not b.pass_time(0.01):
            pass
        return b.time - began

    waits = [seconds_until_election() for _ in range(7)]
    assert [round(wait / waits[0]) for wait in waits] == [1, 1, 1, 2, 4, 8, 8]
    b.pass_time(UNREST_S)
    assert seconds_until_election() == pytest.approx(waits[0], abs=0.05)


def test_leader_waits_longer_for_its_majority_after_repeated_timeouts(b: Stage) -> None:
    b.lead()
    for _ in range(5):
        b.core._stretch.note_timeout(b.time)
    b.pass_time(3)
    assert b.status.leads and b.core.lease_until < b.time, "the lease doesn't grow"
    b.pass_time(3)
    assert not b.status.leads


def test_partitioned_node_does_not_raise_its_term(b: Stage) -> None:
    b.append(2, 0)
    b.pass_time(10)
    assert b.status.term == 1 and b.status.leader is None


def test_votes_count_once_and_only_from_voters(b: Stage) -> None:
    b.bootstrap = ("a", "b", "c", "d", "e")
    b.disk = PowerDisk(random.Random(3))
    b.open()
    b.pass_time(0.5)
    b.deliver("a", RequestVoteReply(1, True, True), RequestVoteReply(1, True, True))
    assert b.status.term == 0
    b.deliver("c", RequestVoteReply(1, True, True))
    assert b.status.term == 1
    b.deliver("a", RequestVoteReply(1, True), RequestVoteReply(1, True), RequestVoteReply(1, True))
    b.deliver("x", RequestVoteReply(1, True))
    assert not b.status.leads
    b.deliver("d", RequestVoteReply(1, True))
    assert b.status.leads


def test_vote_of_another_term_does_not_count(b: Stage) -> None:
    b.pass_time(0.5)
    b.deliver("a", RequestVoteReply(1, True, True))
    b.deliver("a", RequestVoteReply(7, True))
    b.deliver("a", RequestVoteReply(0, True))
    assert not b.status.leads and b.status.term == 1


def test_learner_never_asks_for_votes() -> None:
    learner = Stage(me="d", bootstrap=())
    learner.append(1, 0, (MEMBERSHIP + b"\x93\xa1a\xa1b\xa1c", 2, 0), commit=2)
    assert learner.status.voters == VOTERS
    learner.pass_time(2 * Timing().learner_slowdown * Timing().heartbeat_s)
    assert learner.status.leader == "a"
    assert not [text for text in learner.pass_time(5) if isinstance(text, RequestVote)]
    pysyncobj_patch.install()


# -- leader -------------------------------------------------------------------------------------------------------


def test_command_commits_when_a_majority_has_it_on_disk(b: Stage) -> None:
    b.lead()
    b.core.submit(b"hello", "mine")
    b.core.tick()
    assert (b.settled, b.applied) == ({}, [])
    b.deliver("a", b.answer(4))
    assert b.settled == {"mine": (Outcome.DONE, None)}
    assert b.applied == [(4, b"hello")]


def test_acknowledgement_from_another_term_does_not_count(b: Stage) -> None:
    b.lead()
    b.core.submit(b"hello", "mine")
    b.deliver("a", AppendEntriesReply(0, True, 4, b.time))
    assert not b.settled


def test_learner_acknowledgement_does_not_count(b: Stage) -> None:
    b.lead()
    b.core.submit(b"hello", "mine")
    b.core.tick()
    b.deliver("d", b.answer(4))
    b.core.tick()
    assert not b.settled


def test_earlier_terms_commit_only_with_an_entry_of_the_current_term(b: Stage) -> None:
    b.append(2, 0, x(3, 1), term=1)
    b.pass_time(1)
    b.deliver("a", RequestVoteReply(2, True, True))
    b.deliver("a", RequestVoteReply(2, True))
    b.deliver("a", b.answer(3))
    assert b.status.leads and b.commit == 1
    b.deliver("a", b.answer(4))
    assert b.commit == 4


def test_leader_without_replies_steps_down(b: Stage) -> None:
    b.lead()
    b.pass_time(0.5)
    assert b.status.leads
    b.pass_time(0.2)
    assert not b.status.leads and b.status.leader is None


def test_late_reply_does_not_keep_the_leader_from_stepping_down(b: Stage) -> None:
    b.lead()
    late = b.answer(3)
    b.pass_time(0.5)
    b.deliver("a", late)
    b.pass_time(0.2)
    assert not b.status.leads


def test_leader_steps_down_on_a_higher_term(b: Stage) -> None:
    b.lead()
    b.deliver("c", AppendEntriesReply(5, False, 0, b.time))
    assert not b.status.leads and b.status.term == 5
    assert b.wal.getCurrentTerm() == 5


def test_rejection_from_an_old_term_is_ignored(b: Stage) -> None:
    b.lead()
    b.pass_time(0.2)
    lease = b.core.lease_until
    assert b.deliver("a", AppendEntriesReply(1, False, 0, b.time)) == []  # a late reply from an earlier term of `b`
    assert b.core.lease_until == lease and b.status.leads


def test_lease_expires_in_time_and_before_a_leadership_transfer(b: Stage) -> None:
    b.lead()
    sent = b.time
    assert b.core.lease_until == pytest.approx(sent + Timing().lease_s)
    b.pass_time(0.2)
    assert b.core.lease_until == pytest.approx(sent + Timing().lease_s)  # no replies since
    b.deliver("a", b.answer(3))
    assert b.core.lease_until > b.time
    b.core.transfer()
    assert b.core.lease_until == 0.0
    assert ("a", TimeoutNow(1)) in b.sent
    b.deliver("a", b.answer(3))
    assert b.core.lease_until == 0.0  # the target may still be elected
    for _ in range(8):
        b.pass_time(0.1)
        b.deliver("a", b.answer(3))
    assert not b.status.leads  # the transfer failed, so an election follows


def test_transfer_target_starts_an_election_at_once(b: Stage) -> None:
    b.append(2, 0)
    text = b.deliver("a", TimeoutNow(1))
    assert ("c", RequestVote(2, 2, 0, transfer=True)) in text
    assert b.status.term == 2


@pytest.mark.parametrize(("sender", "term"), [("c", 1), ("a", 0), ("a", 2)])
def test_only_the_current_leader_can_transfer_leadership(b: Stage, sender: str, term: int) -> None:
    b.append(2, 0)
    b.deliver(sender, TimeoutNow(term))
    assert b.status.term == 1


# -- voter changes ------------------------------------------------------------------------------------------------


def test_voter_change_applies_on_append_and_blocks_the_next(b: Stage) -> None:
    b.lead()
    b.deliver("d", b.answer(3))
    b.core.change(("a", "b", "c", "d"), "first")
    b.core.change(("a", "b", "c"), "second")
    b.core.tick()
    assert b.status.voters == ("a", "b", "c", "d") and b.status.changing
    outcome, text = b.settled.pop("second")
    assert outcome is Outcome.REFUSED and isinstance(text, Conflict)
    b.deliver("a", b.answer(4))
    assert not b.settled  # two of four
    b.deliver("d", b.answer(4))
    assert b.settled == {"first": (Outcome.DONE, None)}


def test_truncated_voter_change_is_undone(b: Stage) -> None:
    b.append(2, 0, (MEMBERSHIP + b"\x92\xa1a\xa1b", 3, 1))
    voters = [b.status.voters]
    b.append(2, 0, x(3, 2), term=2, sender="c")
    voters.append(b.status.voters)
    assert voters == [("a", "b"), VOTERS]


def test_uncommitted_voter_change_survives_a_restart(b: Stage) -> None:
    b.append(2, 0, (MEMBERSHIP + b"\x92\xa1a\xa1b", 3, 1))
    b.kill()
    b.core.tick()
    assert b.status.voters == ("a", "b")


def removed(*, others: str) -> Stage:
    """`b` has the entry that removes it, from a leader that is gone, and asks `others` for votes."""
    b = Stage(bootstrap=tuple(sorted({"b", *others, "x"})))
    b.reachable = {*others, "x"}
    for other in others:
        b.core.connected(other)
    b.append(2, 0, (MEMBERSHIP + voter_configuration.encode({*others, "x"}), 3, 1), sender="x")
    assert RequestVote(2, 3, 1, True) in b.pass_time(1)
    return b


@pytest.mark.parametrize("others", ["ac", "acd"])
def test_only_holder_of_its_own_removal_leads_until_it_commits(others: str) -> None:
    """No other node can be elected: `b` would not vote for it, and the others are too few without `b` (§4.2.2)."""
    b = removed(others=others)
    needed = len({*others, "x"}) // 2 + 1  # a majority of the new voters, which exclude `b`
    for pre in (True, False):
        for other in others[: needed - 1]:
            b.deliver(other, RequestVoteReply(2, True, pre))
            assert b.status.term == (1 if pre else 2) and not b.status.leads
        b.deliver(others[needed - 1], RequestVoteReply(2, True, pre))
    assert b.status.leads
    for other in others[: needed - 1]:
        b.deliver(other, b.answer(4))
        assert b.commit == 1 and b.status.leads and not b.core.lease_until
    b.deliver(others[needed - 1], b.answer(4))
    assert b.commit == 4
    b.core.tick()
    assert not b.status.leads
    assert not [text for text in b.pass_time(5) if isinstance(text, RequestVote)]  # no longer needed
    pysyncobj_patch.install()


def test_voter_change_waits_for_the_first_entry_of_the_term(b: Stage) -> None:
    b.pass_time(0.6)
    b.deliver("a", RequestVoteReply(1, True, True))
    b.deliver("a", RequestVoteReply(1, True))
    b.core.change(("a", "b"), "early")
    b.core.tick()
    assert b.settled["early"][0] is Outcome.REFUSED


# -- forwarding and reads -----------------------------------------------------------------------------------------


def test_forwarded_command_returns_when_applied_locally(b: Stage) -> None:
    b.append(2, 0)
    b.core.submit(b"hello", "mine")
    b.core.tick()
    [forward] = [text for _, text in b.sent if isinstance(text, ForwardProposal)]
    assert forward.command == REGULAR + b"hello"
    b.deliver("a", ForwardProposalReply(forward.request, 3, 1))
    b.append(2, 0, (forward.command, 3, 1))
    assert not b.settled
    b.append(3, 1, commit=3)
    b.core.tick()
    assert b.settled == {"mine": (Outcome.DONE, None)}


@pytest.mark.parametrize(("term", "outcome"), [(1, Outcome.DONE), (2, Outcome.NOT_TAKEN)])
def test_replaced_proposal_is_reported_as_not_applied(b: Stage, term: int, outcome: Outcome) -> None:
    b.append(2, 0)
    b.core.submit(b"hello", "mine")
    b.core.tick()
    [forward] = [text for _, text in b.sent if isinstance(text, ForwardProposal)]
    b.deliver("a", ForwardProposalReply(forward.request, 3, 1))
    b.append(2, 0, x(3, term), term=term, commit=3, sender="a" if term == 1 else "c")
    b.core.tick()
    assert b.settled["mine"][0] is outcome


def test_truncated_proposal_has_an_unknown_outcome(b: Stage) -> None:
    b.lead()
    for number in range(3):
        b.core.submit(b"%d" % number, number)
    b.core.tick()
    b.append(3, 1, x(4, 2), term=2, sender="c")  # also uncommitted, so the entries may still return
    assert {token: outcome for token, (outcome, _) in b.settled.items()} == dict.fromkeys(range(3), Outcome.UNKNOWN)


def test_proposal_has_an_unknown_outcome_when_the_leader_is_lost(b: Stage) -> None:
    b.append(2, 0)
    b.core.submit(b"hello", "mine")
    b.core.tick()
    b.reachable.discard("a")
    b.core.disconnected("a")
    assert b.settled["mine"][0] is Outcome.UNKNOWN
    b.core.submit(b"again", "other")
    b.core.tick()
    assert b.settled["other"][0] is Outcome.NOT_TAKEN


def test_voter_changes_are_not_forwarded(b: Stage) -> None:
    b.lead()
    text = b.deliver("a", ForwardProposal(7, MEMBERSHIP + b"\x91\xa1a"))
    assert isinstance(text[-1][1], ForwardProposalReply) and text[-1][1].index == 0
    assert b.status.voters == VOTERS


def test_linearizable_read_waits_for_the_leaders_commit_index(b: Stage) -> None:
    b.append(2, 0)
    b.core.read("mine")
    [ask] = [text for _, text in b.sent if isinstance(text, ReadIndexRequest)]
    b.deliver("a", ReadIndexReply(ask.request, 3))
    assert not b.settled
    b.append(2, 0, x(3, 1), commit=3)
    b.core.tick()
    assert b.settled == {"mine": (Outcome.DONE, None)}


def test_leader_confirms_reads_only_while_its_leadership_is_certain(b: Stage) -> None:
    b.lead()
    assert ("c", ReadIndexReply(1, 3)) in b.deliver("c", ReadIndexRequest(1))
    b.pass_time(0.3)
    assert ("c", ReadIndexReply(2, 0)) in b.deliver("c", ReadIndexRequest(2))
    b.core.read("mine")
    assert b.settled["mine"][0] is Outcome.NOT_TAKEN


# -- snapshots ----------------------------------------------------------------------------------------------------


def snapshot(index: int, term: int, *, voters: tuple[str, ...] = ("a", "b", "c", "d")) -> tuple[bytes, SnapshotMeta]:
    """Return a snapshot's bytes as a leader sends them."""
    disk, meta = PowerDisk(random.Random(4)), SnapshotMeta(index=index, term=term, voters=voters, config_index=2)
    snapshots = Snapshots(disk)
    for _ in snapshots.write(meta, [b"state" * 100]):
        pass
    snapshots.adopt(meta)
    outgoing = snapshots.outgoing()
    return outgoing.read(0, outgoing.size), meta


def pieces(b: Stage, data: bytes, meta: SnapshotMeta, *, term: int = 5, size: int = 200) -> list[Message]:
    return [
        InstallSnapshot(term, meta.index, meta.term, len(data), at, data[at : at + size], b.time)
        for at in range(0, len(data), size)
    ]


def test_chunked_snapshot_replaces_the_log(b: Stage) -> None:
    data, meta = snapshot(50, 4)
    first, *others = pieces(b, data, meta)
    assert b.deliver("a", first) == [("a", InstallSnapshotReply(5, 50, 200, b.time))]
    assert b.commit == 1  # a chunk commits nothing
    assert b.deliver("a", *others)[-1] == ("a", AppendEntriesReply(5, True, 50, b.time))
    assert b.restored == [meta] and b.status.voters == meta.voters
    assert (b.log[0][1:], b.commit) == ((50, 4), 50)
    b.append(50, 4, x(51, 5), term=5, commit=51)
    b.kill()
    assert b.restored == [meta, meta]
    assert [entry[1] for entry in b.log] == [50, 51]


def test_restart_saves_a_term_that_only_the_snapshot_has(b: Stage) -> None:
    b.wal.setCurrentTerm(1, "c")
    b.disk.fail_with(FULL)
    b.deliver("a", AppendEntries(5, 2, 0, 0, b.time, []))
    b.disk.fail_with(None)
    b.deliver("a", *pieces(b, *snapshot(50, 4)))
    assert not b.wal.is_vote_saved
    b.cut_power()
    assert (b.wal.getCurrentTerm(), b.wal.getVotedForNodeId(), b.wal.is_vote_saved) == (4, None, True)


def test_snapshot_of_known_entries_changes_nothing(b: Stage) -> None:
    b.append(2, 0, *(x(index, 4) for index in range(3, 60)), term=5)
    data, meta = snapshot(50, 4)
    assert b.deliver("a", *pieces(b, data, meta))[-1] == ("a", AppendEntriesReply(5, True, 50, b.time))
    assert not b.restored and b.log[-1][1] == 59
    assert b.commit == 50  # a snapshot only holds committed entries


def test_damaged_snapshot_is_requested_again(b: Stage) -> None:
    data, meta = snapshot(50, 4)
    broken = data[:300] + bytes([data[300] ^ 1]) + data[301:]
    assert b.deliver("a", *pieces(b, broken, meta))[-1] == ("a", InstallSnapshotReply(5, 50, 0, b.time))
    assert not b.restored and b.commit == 1


def test_own_snapshot_compacts_the_log(b: Stage) -> None:
    b.compact_entries = 20
    b.open()
    b.append(2, 0, *(x(index, 1) for index in range(3, 31)), commit=30)
    b.core.tick()
    [meta] = b.frozen
    assert (meta.index, meta.voters) == (30, VOTERS)
    for _ in b.snapshots.write(meta, [b"state"]):
        pass
    b.core.snapshot_written(meta)
    assert b.log[0][1] == 25  # a few are kept for lagging followers
    b.kill()
    assert b.restored == [meta]
    b.core.tick()
    assert (b.log[0][1], b.log[-1][1], b.status.voters) == (
        25,
        30,
        VOTERS,
    )  # unchanged, although the segments hold more


def test_snapshot_threshold_depends_on_bytes_and_on_the_last_snapshot_size(
    b: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "COMPACT_BYTES", 1000)
    b.append(2, 0, *(x(index, 1, "x" * 300) for index in range(3, 6)), commit=5)
    b.core.tick()
    assert not b.frozen
    b.append(5, 1, x(6, 1, "x" * 300), commit=6)
    b.core.tick()
    [meta] = b.frozen
    for _ in b.snapshots.write(meta, [bytes(40_000)]):
        pass
    b.core.snapshot_written(meta)
    b.append(6, 1, *(x(index, 1, "x" * 300) for index in range(7, 20)), commit=19)
    b.core.tick()
    assert len(b.frozen) == 1  # 3,900 bytes; it is due after 5,000
    b.append(19, 1, *(x(index, 1, "x" * 300) for index in range(20, 30)), commit=29)
    b.core.tick()
    assert [meta.index for meta in b.frozen] == [6, 29]
    assert b.log[0][1] == 1, "a follower that lags by less than the kept entries needs no snapshot"


def test_quiet_log_gets_its_snapshot_earlier(b: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    def append(index: int) -> None:
        b.append(index - 1, 1, x(index, 1, "x" * 1000), commit=index)
        b.pass_time(compaction.QUIET_S - 0.1)

    monkeypatch.setattr(compaction, "COMPACT_BYTES", 1000)
    b.append(2, 0, x(3, 1, "x" * 1000), commit=3)
    b.core.tick()
    for _ in b.snapshots.write(b.frozen[0], [bytes(80_000)]):
        pass
    b.core.snapshot_written(b.frozen[0])
    append(4)
    b.pass_time(compaction.QUIET_S)
    assert len(b.frozen) == 1, "a small change is not worth a large snapshot"
    for index in range(5, 9):
        append(index)
    assert len(b.frozen) == 1, "a busy log waits for 10,000 bytes"
    b.pass_time(0.2)
    assert [meta.index for meta in b.frozen] == [3, 8]


def test_log_kept_after_a_snapshot_is_limited_in_bytes(b: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "KEEP_BYTES", 700)
    b.compact_entries = 20
    b.open()
    b.append(2, 0, *(x(index, 1, "x" * 300) for index in range(3, 31)), commit=30)
    b.core.tick()
    for _ in b.snapshots.write(b.frozen[0], [b"state"]):
        pass
    b.core.snapshot_written(b.frozen[0])
    assert b.log[0][1] == 28
    b.kill()
    b.core.tick()
    assert (b.log[0][1], b.log[-1][1]) == (28, 30)


def test_follower_behind_the_compacted_log_gets_the_snapshot_in_chunks(b: Stage) -> None:
    b.compact_entries = 20
    b.open()
    b.lead()
    for number in range(30):
        b.core.submit(b"%d" % number, number)
    b.core.tick()
    b.deliver("a", b.answer(33))
    b.core.tick()
    for _ in b.snapshots.write(b.frozen[0], [bytes([n]) * 50_000 for n in range(5)]):
        pass
    b.core.snapshot_written(b.frozen[0])
    text = b.deliver("c", b.answer(2, ok=False))
    got, size = b"", 1
    while len(got) < size:
        [piece] = [message for node, message in text if node == "c" and isinstance(message, InstallSnapshot)]
        assert piece.offset == len(got)
        got, size = got + piece.data, piece.size
        text = b.deliver("c", InstallSnapshotReply(1, piece.index, len(got), b.time))
    assert b.deliver("c", b.answer(33)) == [] or b.status.leads
    b.core.submit(b"more", "more")
    b.core.tick()
    assert any(node == "c" and isinstance(text, AppendEntries) and text.entries for node, text in b.sent)


# -- malicious peers ----------------------------------------------------------------------------------------------


def test_one_message_moves_the_term_by_a_bounded_step(b: Stage) -> None:
    """The term still advances, so that nodes with very different terms converge."""
    b.append(2, 0)
    far = 3 * MAX_TERM_JUMP + 2
    for known in (1, 1 + MAX_TERM_JUMP, 1 + 2 * MAX_TERM_JUMP):
        assert b.status.term == known
        with pytest.raises(Inconsistent, match=str(far)):
            b.deliver("c", AppendEntries(far, 2, 0, 0, b.time, []))
        b.core.disconnected("c")
        b.core.connected("c")
        b.core.tick()
    assert b.append(2, 0, term=far, sender="c") == AppendEntriesReply(far, True, 2, b.time)


def test_reply_from_the_future_does_not_extend_the_lease(b: Stage) -> None:
    b.lead()
    with pytest.raises(Inconsistent):
        b.deliver("a", AppendEntriesReply(1, True, 3, b.time + 1000))
    b.core.tick()
    assert b.core.lease_until <= b.time + 1


@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.medium
def test_node_survives_any_message_and_can_restart(leads: bool) -> None:
    """Every message type with every boundary value is either accepted or closes the connection."""
    rng = random.Random(3)
    for _ in range(60):
        b = Stage()
        if leads:
            b.lead()
        else:
            b.append(2, 0, x(3, 1), x(4, 1), commit=3)
        for _ in range(60):
            text = _lie(b, rng)
            try:
                [message] = decode(encode([text]))
            except ValueError, OverflowError:
                continue
            peer = rng.choice("acd")
            try:
                b.core.receive(peer, [message])
            except Inconsistent:
                b.core.disconnected(peer)
                b.core.connected(peer)
            b.core.tick()
            if rng.random() < 0.2:
                b.pass_time(rng.choice((0.02, 0.7)))
        b.kill()
        b.pass_time(1.0)
    pysyncobj_patch.install()


def _lie(b: Stage, rng: random.Random) -> Message:
    last = b.log[-1][1]

    def number(*usual: int) -> int:
        return rng.choice((*usual, *usual, 0, 1, last - 1, last, last + 1, 2**31, 2**53, MAX_NUMBER, 2**64 - 1))

    term = number(b.status.term, b.status.term + 1, b.status.term + MAX_TERM_JUMP)
    sent = rng.choice((b.time, b.time, 0.0, b.time + 1e6, float("inf"), float("nan")))
    prev = number(last)
    command = rng.choice(
        (REGULAR + b"x", NO_OP, MEMBERSHIP + b"x", MEMBERSHIP + voter_configuration.encode("abc"), b"\x09", b"")
    )
    entries = [
        (command, rng.choice((prev + n, number())), rng.choice((term, number()))) for n in range(1, rng.randrange(4))
    ]
    kinds: list[Message] = [
        AppendEntries(term, prev, number(b.log[-1][2]), number(last), sent, entries),
        AppendEntriesReply(term, rng.random() < 0.5, number(last), sent),
        InstallSnapshot(
            term,
            number(last + 5),
            number(term),
            rng.choice((3, number())),
            rng.choice((0, number())),
            b"abc",
            sent,
        ),
        InstallSnapshotReply(term, number(), number(), sent),
        RequestVote(term, number(), number(), rng.random() < 0.5, rng.random() < 0.5),
        RequestVoteReply(term, rng.random() < 0.5, rng.random() < 0.5),
        TimeoutNow(term),
        ForwardProposal(number(), command or b"x"),
        ForwardProposalReply(number(), number(), number(), rng.choice((0, 3, 99))),
        ReadIndexRequest(number()),
        ReadIndexReply(number(), number()),
    ]
    return rng.choice(kinds)


def test_only_a_leader_with_a_lease_and_all_commits_reads_without_waiting(b: Stage) -> None:
    assert not b.core.may_read_at(3)
    b.lead()
    assert (b.core.may_read_at(2), b.core.may_read_at(3)) == (False, True)
    b.time += Timing().lease_s + 0.01
    assert not b.core.may_read_at(3)


def test_reply_to_a_heartbeat_renews_the_lease_without_a_tick(b: Stage) -> None:
    b.lead().pass_time(0.2)
    assert not b.core.receive("a", [b.answer(3)])
    assert b.core.lease_until == b.time + Timing().lease_s
    assert b.core.receive("c", [b.answer(3)]), "its first reply"
    assert b.core.receive("a", [b.answer(3, ok=False)])
    assert b.core.receive("c", [AppendEntriesReply(2, True, 3, b.time)]), "a later term"
