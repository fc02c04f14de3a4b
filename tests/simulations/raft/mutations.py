"""Mutations that each remove one safeguard. The simulation must detect all of them.

A mutation patches modules permanently, so each runs in its own process.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from ariacluster_node.raft import core, voter_configuration
from ariacluster_node.raft.progress import Progress
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.store import wal, wal_format
from ariacluster_node.raft.store.wal_format import State
from ariacluster_node.raft.transport.messages import AppendEntries, InstallSnapshot, RequestVote, RequestVoteReply
from tests.support.raft import power

from .ledger import Ledger

Core: Any = core.Core
"""Attributes set here override those of all base classes."""

Wal: Any = wal.Wal
File: Any = power._File
PowerDisk: Any = power.PowerDisk


class Mutation(NamedTuple):
    """A mutation that `profile` detects within `seeds` seeds, starting at `first`.

    `first` is a seed that detected it, so rare ones are found at once until the code changes the schedules.
    """

    apply: Callable[[], None]
    profile: str
    seeds: int
    first: int


MUTATIONS: dict[str, Mutation] = {}


def mutation(profile: str, seeds: int = 200, first: int = 1) -> Callable[[Callable[[], None]], Callable[[], None]]:
    def enter(apply: Callable[[], None]) -> Callable[[], None]:
        MUTATIONS[apply.__name__] = Mutation(apply, profile, seeds, first)
        return apply

    return enter


def _replace_receiver(message: type, receiver: Callable[[Any, Any, Any], None]) -> None:
    Core._receivers = {**Core._receivers, message: receiver}


# The disk.


@mutation("three")
def no_sync() -> None:
    """The log is written, and never synced."""
    File.sync = lambda self: None


@mutation("three", first=17)
def synced_too_early() -> None:
    """The log counts as synced before it is."""

    def begin(self: Any) -> Any:
        write = begun(self)
        self.synced = self._last_index()
        return write

    begun = Wal.begin
    Wal.begin = begin


@mutation("three")
def leader_counts_unsynced_entries() -> None:
    """As in stock pysyncobj, the leader counts its unsynced entries."""

    def count_own(self: Any) -> None:
        counted(self)
        if self._isLeader():
            self._SyncObj__raftMatchIndex[self._SyncObj__selfNode] = self._SyncObj__raftLog[-1][1]

    counted = Core._count_own
    Core._count_own = count_own


@mutation("jumbled", first=22)
def heartbeats_ack_unsynced_entries() -> None:
    """Heartbeat replies acknowledge unsynced entries."""

    def answer(self: Any) -> None:
        if now() - self._writing_since >= self._timing.slow_write_s:
            for peer, answer in self._held.items():
                self._links.send(peer, answer)
            self._held.clear()
        answered(self)

    answered = Core._send_held_replies
    Core._send_held_replies = answer


@mutation("three")
def answer_before_the_sync() -> None:
    def ack(self: Any, node: Any, index: int, sent: float) -> None:
        held(self, node, index, sent)
        self._links.send(node.id, self._held.pop(node.id))

    held = Core._acknowledge
    Core._acknowledge = ack


@mutation("three", first=5)
def vote_in_memory_only() -> None:
    def set_current_term(self: Any, term: int, voted_for: str | None) -> None:
        self._known = State(term, voted_for, self._known.commit)

    Wal.setCurrentTerm = set_current_term
    Wal.is_vote_saved = True


@mutation("three", first=332)
def torn_tail_is_accepted() -> None:
    """A record with a wrong checksum is accepted."""
    module: Any = wal_format
    module._crc = lambda *_: 0


@mutation("compact")
def snapshot_renamed_before_its_sync() -> None:
    def sync(self: Any) -> None:
        if not self._name.startswith("snapshot"):
            synced(self)

    synced = File.sync
    File.sync = sync


@mutation("compact")
def names_not_synced() -> None:
    PowerDisk.sync_folder = lambda self: None


# Replication.


@mutation("three")
def commit_unverified_entries() -> None:
    """As in stock pysyncobj, a follower commits up to the leader's index without verifying its own entries."""

    def on_append(self: Any, node: Any, known: AppendEntries) -> None:
        appended(self, node, known)
        if known.term == self._SyncObj__raftCurrentTerm:
            self._commit(min(known.commit, self._SyncObj__raftLog[-1][1]))

    appended = Core._on_append_entries
    _replace_receiver(AppendEntries, on_append)


@mutation("jumbled")
def append_truncates_later_entries() -> None:
    """As in stock pysyncobj, an append truncates all later entries."""

    def store_entries(self: Any, entries: Any) -> None:
        log = self._SyncObj__raftLog
        first = log[0][1]
        if entries and first < entries[0][1] <= log[-1][1]:
            log.deleteEntriesFrom(entries[0][1] - first)
        taken_in(self, entries)

    taken_in = Core._store_entries
    Core._store_entries = store_entries


@mutation("three", first=632)
def ack_the_whole_log() -> None:
    """A follower acknowledges entries that the message didn't cover."""

    def ack(self: Any, node: Any, index: int, sent: float) -> None:
        acked(self, node, self._SyncObj__raftLog[-1][1], sent)

    acked = Core._acknowledge
    Core._acknowledge = ack


@mutation("shuffled")
def any_snapshot_is_installed() -> None:
    """An outdated snapshot is installed too."""

    def on_piece(self: Any, node: Any, known: Any) -> None:
        commit, self._SyncObj__raftCommitIndex = self._SyncObj__raftCommitIndex, 0
        log = self._SyncObj__raftLog
        entries, log._entries = log._entries, [(b"", 10**9, 0)]
        try:
            received(self, node, known)
        finally:
            if log._entries and log._entries[0][1] == 10**9:
                log._entries = entries
            self._SyncObj__raftCommitIndex = self._SyncObj__raftCommitIndex or commit

    received = Core._on_install_snapshot
    _replace_receiver(InstallSnapshot, on_piece)


# Elections.


@mutation("shuffled", 400)
def votes_count_twice() -> None:
    """A repeated vote or pre-vote counts for a node that has not voted."""

    def on_vote(self: Any, node: Any, vote: RequestVoteReply) -> None:
        counted = (self._pre_votes or set()) if vote.pre else self._votes
        silent = next((voter for voter in self._configurations.latest.voters if voter not in counted), None)
        if vote.granted and node.id in counted and silent:
            voted(self, type(node)(silent), vote)
        else:
            voted(self, node, vote)

    voted = Core._on_request_vote_reply
    _replace_receiver(RequestVoteReply, on_vote)


@mutation("shuffled", 400, first=319)
def votes_of_former_terms_count() -> None:
    def on_vote(self: Any, node: Any, vote: RequestVoteReply) -> None:
        term = self._SyncObj__raftCurrentTerm
        voted(self, node, RequestVoteReply(term + vote.pre, True, vote.pre) if vote.granted else vote)

    voted = Core._on_request_vote_reply
    _replace_receiver(RequestVoteReply, on_vote)


@mutation("three")
def vote_for_shorter_logs() -> None:
    def on_request_vote(self: Any, node: Any, wanted: RequestVote) -> None:
        asked_for(self, node, RequestVote(wanted.term, 10**9, 10**9, wanted.pre, wanted.transfer))

    asked_for = Core._on_request_vote
    _replace_receiver(RequestVote, on_request_vote)


@mutation("steady")
def no_pre_vote_and_no_stickiness() -> None:
    """A node becomes a candidate after any timeout, and all others accept its term."""

    def may_become_candidate(self: Any) -> bool:
        return self._me in self._configurations.latest.voters

    def on_request_vote(self: Any, node: Any, wanted: RequestVote) -> None:
        asked_for(self, node, RequestVote(wanted.term, wanted.last, wanted.last_term, wanted.pre, True))

    asked_for = Core._on_request_vote
    Core._SyncObj__connectedToAnyone = may_become_candidate
    _replace_receiver(RequestVote, on_request_vote)


@mutation("members", first=15)
def learners_campaign() -> None:
    def may_become_candidate(self: Any) -> bool:
        return bool(self._configurations.latest.voters)

    Core._SyncObj__connectedToAnyone = may_become_candidate


# Leases and reads.


@mutation("three", first=14)
def lease_kept_after_transfer() -> None:
    def lease(self: Any) -> float:
        given_up, self._given_up = self._given_up, None
        try:
            return float(leased(self))
        finally:
            self._given_up = given_up

    leased = Core._lease
    Core._lease = lease


@mutation("three", first=7)
def lease_without_a_majority() -> None:
    """A single reply extends the lease."""

    def lease(self: Any) -> float:
        if not self._isLeader() or self._given_up is not None:
            return 0.0
        return now() + float(self._timing.lease_s)

    Core._lease = lease


@mutation("three", 400, first=13)
def reads_need_no_lease() -> None:
    def safe_index(self: Any) -> int:
        return int(self._SyncObj__raftCommitIndex) if self._isLeader() else 0

    Core._safe_index = safe_index


@mutation("three")
def isolated_leader_stays() -> None:
    """As in stock pysyncobj, an isolated leader stays for 30 s."""
    Core._quorum_timeout = lambda _: 30.0


# Membership.


@mutation("members")
def two_changes_at_once() -> None:
    def refusal(old: Any, new: Any, *, commit: int, **rest: Any) -> Any:
        return refused(old, new, commit=10**9, **rest)

    module: Any = voter_configuration
    refused = module.refusal
    module.refusal = refusal


@mutation("members")
def voters_count_when_committed() -> None:
    """As in stock pysyncobj, a configuration applies on commit instead of on append."""

    def note(self: Any, command: bytes, index: int) -> bool:
        return bool(index <= self._SyncObj__raftCommitIndex and noted(self, command, index))

    def apply(self: Any) -> Any:
        before = self._SyncObj__raftLastApplied
        result = applied(self)
        for command, index, _ in self._SyncObj__getEntries(before + 1, self._SyncObj__raftLastApplied - before):
            if noted(self, command, index):
                self._update_peers()
        return result

    noted, applied = Core._note_configuration, Core._SyncObj__applyLogEntries
    Core._note_configuration, Core._SyncObj__applyLogEntries = note, apply


@mutation("rollback", first=4)
def match_never_decreases() -> None:
    """The leader ignores that a follower rejects entries which it has confirmed before."""

    def rejected(self: Any, match_hint: int, sent: float) -> None:
        if match_hint >= self.match:
            recorded(self, match_hint, sent)

    progress: Any = Progress
    recorded = progress.rejected
    progress.rejected = rejected


# Requests.


@mutation("three")
def no_deduplication() -> None:
    """The state machine doesn't deduplicate commands."""
    ledger: Any = Ledger
    ledger.is_known = lambda self, command: False


@mutation("shuffled", 400, first=13)
def requests_counted_from_zero() -> None:
    """Request ids restart at zero, so a late reply can match another request."""

    def init(self: Any, *arguments: Any, **named: Any) -> None:
        built(self, *arguments, **named)
        self._SyncObj__commandsLocalCounter = 0

    built = Core.__init__
    Core.__init__ = init
