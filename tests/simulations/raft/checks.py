"""Invariants that are checked incrementally after every step.

The names in brackets are from figure 3 of the Raft paper.
"""

from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from pysyncobj.syncobj import _RAFT_STATE

from ariacluster_node.raft.node_base import MEMBERSHIP
from ariacluster_node.raft.voter_configuration import majority

from .ledger import command_of

if TYPE_CHECKING:
    from .machine import Machine
    from .process import Process
    from .world import World


class Violation(AssertionError):
    """An invariant was violated."""


class _Seen(NamedTuple):
    """The part of one node's run that has already been checked."""

    term: int
    vote: str | None
    state: int
    commit: int
    configuration: Any
    lease: float


class _Promised(NamedTuple):
    """The state that a node has persisted after handling an input. It must survive any crash."""

    term: int
    vote: str | None
    synced: int
    synced_term: int


class Checks:
    """Tracks everything that any node has committed or applied."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._committed: dict[int, tuple[int, bytes]] = {}
        """The term and command that any node committed, by index."""
        self._committed_in: dict[int, int] = {}
        """The term in which each entry was committed, which may be later than its own."""
        self.last_committed = 0
        self.last_secured = 1
        """The last index whose durability has been checked."""
        self.voters: tuple[str, ...] = ()
        """From the last configuration committed on any node."""
        self._configured_at = 0
        self.applied_log: list[tuple[int, bytes]] = []
        """Index and payload of every applied entry, in order."""
        self._digests = [0]
        self._positions: dict[bytes, int] = {}
        self._first: dict[str, int] = {}
        """The position at which each command id took effect."""
        self._without_effect: set[bytes] = set()
        """Payloads that were reported to a client as rejected."""
        self.fresh_from = 0
        """The length of `applied_log` that clients have seen. A new linearizable read must include it."""
        self._leaders: dict[int, tuple[str, int]] = {}
        self._leases: dict[str, tuple[float, float]] = {}
        self._matches: dict[tuple[str, str], tuple[int, int]] = {}
        """The term and match index, by leader and follower."""
        self.is_steady = False
        """If set, faults spare the leader and its quorum, so the leader must not change."""
        self._seen: dict[str, _Seen] = {}
        self._promised: dict[str, _Promised] = {}
        self._forgotten: dict[str, int] = {}
        """The highest index that was on each node's disk before a rollback."""

    def broken(self, what: str) -> None:
        self._world.note("VIOLATION", what)
        raise Violation(what)

    # Node lifecycle.

    def opened(self, process: Process) -> None:
        """Check that a started node has recovered its persisted state."""
        machine, core = process.machine, process.core
        promised = self._promised.get(machine.name)
        self._seen[machine.name] = _Seen(0, None, _RAFT_STATE.FOLLOWER, self._first_index(process) - 1, None, 0.0)
        if promised is None:
            return
        term, vote = core._SyncObj__raftCurrentTerm, core._SyncObj__votedForNodeId
        if term < promised.term:
            self.broken(f"{machine.name} was in term {promised.term}, and is in {term} after a restart")
        if term == promised.term and promised.vote not in (None, vote):
            self.broken(f"{machine.name} forgot its vote for {promised.vote} in term {term}: it is {vote} now")
        if machine.clean_kill and not self._holds(process, promised.synced, promised.synced_term):
            self.broken(f"{machine.name} had entry {promised.synced} on disk, and lacks it after a restart")

    def ended(self, process: Process) -> None:
        """Drop the lease of a stopped node."""
        self._leases.pop(process.machine.name, None)

    def rolled_back(self, machine: Machine) -> None:
        """Release a node from its promises. The leader may still count what it had acknowledged."""
        synced = self._promised.pop(machine.name).synced
        self._forgotten[machine.name] = max(synced, self._forgotten.get(machine.name, 0))

    def after(self, process: Process) -> None:
        """Check a node after it has handled an input."""
        core, name = process.core, process.machine.name
        seen = self._seen[name]
        now = _Seen(
            core._SyncObj__raftCurrentTerm,
            core._SyncObj__votedForNodeId,
            core._SyncObj__raftState,
            core._SyncObj__raftCommitIndex,
            core._configurations.latest,
            core.lease_until,
        )
        synced = process.wal.synced
        promised = self._promised.get(name)
        if promised is None or synced != promised.synced or now[:2] != (promised.term, promised.vote):
            self._check_term(process, now, promised)
            # A node tells nobody of a term or vote that its full disk has not taken.
            told = now if process.wal.is_vote_saved or promised is None else promised
            self._promised[name] = _Promised(told.term, told.vote, synced, self._term_of(process, synced))
        if now.state == _RAFT_STATE.LEADER:
            self._check_matches(process, now.term)
        if now == seen:
            return
        self._seen[name] = now
        if now.commit != seen.commit:
            self._check_commit(process, seen.commit, now.commit)
            if now.state == _RAFT_STATE.LEADER and now.commit > self.last_secured:
                self._check_disks(process, now, seen.configuration or now.configuration)
        if now.state == _RAFT_STATE.LEADER and (seen.state != now.state or seen.term != now.term):
            self._check_leader(process, now.term)
        if now.configuration is not seen.configuration:
            self._check_configuration(process, now)
        if now.lease != seen.lease:
            self._check_lease(process, now.lease)

    def _check_matches(self, process: Process, term: int) -> None:
        """[Log matching] A follower has the entries up to its match index, unless it has moved to a later term."""
        for node, progress in process.core._progress.items():
            known, match = self._matches.get((process.machine.name, node.id)), progress.match
            if known == (term, match):
                continue
            self._matches[process.machine.name, node.id] = (term, match)
            follower = self._world.machines[node.id].process
            if match <= self._forgotten.get(node.id, 0):
                continue  # The acknowledgment may be from before a rollback.
            if follower is None or not follower.is_open or follower.core._SyncObj__raftCurrentTerm != term:
                continue
            if not self._holds(follower, match, self._term_of(process, match)) and match > self._first_index(process):
                self.broken(f"{process.machine.name} wrongly believes that {node.id} matches up to {match}")

    def acked(self, process: Process, index: int) -> None:
        """Check that entries are on disk before they are acknowledged ("before responding to RPCs", figure 2)."""
        if index > max(process.wal.synced, self._first_index(process)):
            self.broken(f"{process.machine.name} acknowledges {index} but has only {process.wal.synced} on disk")

    def _check_term(self, process: Process, now: _Seen, promised: _Promised | None) -> None:
        name = process.machine.name
        if process.wal.getCurrentTerm() < now.term and now.term > 0:
            self.broken(f"{name} is in term {now.term}, and its disk says {process.wal.getCurrentTerm()}")
        if promised is None or now.term > promised.term:
            return
        if now.term < promised.term:
            self.broken(f"{name} went back from term {promised.term} to {now.term}")
        if promised.vote is not None and now.vote != promised.vote:
            self.broken(f"{name} voted for {promised.vote} and for {now.vote} in term {now.term}")

    def _check_leader(self, process: Process, term: int) -> None:
        """[Election safety, leader completeness]"""
        incarnation = (process.machine.name, process.machine.lives)
        self._world.count("elections")
        self._world.note("leads", incarnation[0], f"term {term}")
        if self._leaders.setdefault(term, incarnation) != incarnation:
            self.broken(f"{incarnation[0]} leads in term {term}, and so did {self._leaders[term][0]}")
        if not any(incarnation[0] in known.voters for known in process.core._configurations._known):
            self.broken(f"{incarnation[0]} leads in term {term} but is not a voter")
        if self.is_steady:
            self.broken(f"{incarnation[0]} leads in term {term}, but the previous leader never lost its quorum")
        index = self.last_committed
        while index in self._committed and self._committed_in[index] >= term:
            index -= 1
        if index in self._committed and not self._holds(process, index, self._committed[index][0]):
            self.broken(f"{incarnation[0]} leads in term {term}, and lacks entry {index}, which is committed")

    def _check_commit(self, process: Process, before: int, commit: int) -> None:
        """[State machine safety, leader completeness]"""
        log = process.wal
        first = log[0][1]
        if commit > log[-1][1]:
            self.broken(f"{process.machine.name} has commit index {commit}, but its log ends at {log[-1][1]}")
        for command, index, term in log[max(before + 1 - first, 0) : commit + 1 - first]:
            known = self._committed.get(index)
            if known is None:
                self._committed_in[index] = process.core._SyncObj__raftCurrentTerm
                self._note_committed(index, term, command)
            elif known != (term, command) and index > first:
                self.broken(f"{process.machine.name} committed {(term, command)} at {index} instead of {known}")

    def _check_disks(self, process: Process, now: _Seen, configuration: Any) -> None:
        """Check that committed entries are on the disks of a majority of the voters as of the start of the turn."""
        self.last_secured = now.commit
        term = self._term_of(process, now.commit)
        voters = configuration.voters
        have = [name for name in voters if self._is_on_disk(name, now.commit, term)]
        if len(have) < majority(voters):
            self.broken(
                f"{process.machine.name} commits {now.commit}, which is on the disks of {have} of {voters} only"
            )

    def _is_on_disk(self, name: str, index: int, term: int) -> bool:
        if index <= self._forgotten.get(name, 0):
            return True
        process = self._world.machines[name].process
        if process is None or not process.is_open:
            return name in self._promised and self._promised[name].synced >= index
        return index <= max(process.wal.synced, self._first_index(process)) and self._holds(process, index, term)

    def _note_committed(self, index: int, term: int, command: bytes) -> None:
        self._committed[index] = (term, command)
        self.last_committed = max(self.last_committed, index)
        if command[:1] == MEMBERSHIP and index > self._configured_at:
            voters = tuple(msgspec.msgpack.decode(command[1:]))
            if self.voters and len(set(voters) ^ set(self.voters)) > 1:
                self.broken(f"the voters went from {self.voters} to {voters} at once")
            if self.voters:
                self._world.count("membership changes")
            self._world.note("voters", index, voters)
            self.voters, self._configured_at = voters, index

    def _check_configuration(self, process: Process, now: _Seen) -> None:
        known = process.core._configurations._known
        for older, newer in pairwise(known):
            if older.voters and len(set(older.voters) ^ set(newer.voters)) > 1:
                self.broken(f"{process.machine.name} goes from the voters {older.voters} to {newer.voters} at once")
        if now.state == _RAFT_STATE.LEADER and len(known) > 1 and known[-2].since > now.commit:
            self.broken(f"{process.machine.name} changes the voters while another change is not committed")

    def _check_lease(self, process: Process, lease: float) -> None:
        """Check that leases never overlap. A lease reported during a slow turn counts from the end of the turn."""
        name, world = process.machine.name, self._world
        start, end = self._leases.pop(name, (0.0, 0.0))
        now = world.time()
        until = process.machine.in_world_time(lease) if lease else 0.0
        if until > now:
            self._leases[name] = (start if end > now else now, until)
            if end <= now:
                world.timeline.at(now, self._check_overlap, name)
        elif end > start:
            self._leases[name] = (start, min(end, now))

    def _check_overlap(self, name: str) -> None:
        now = self._world.timeline.now
        holders = [holder for holder, (start, end) in self._leases.items() if start <= now < end]
        if len(holders) > 1:
            self.broken(f"{' and '.join(holders)} both hold a lease")

    def _first_index(self, process: Process) -> int:
        return int(process.wal[0][1])

    def _term_of(self, process: Process, index: int) -> int:
        place = index - self._first_index(process)
        return process.wal[place][2] if 0 <= place < len(process.wal) else 0

    def _holds(self, process: Process, index: int, term: int) -> bool:
        """Return whether the node's log or snapshot covers the entry."""
        first = self._first_index(process)
        return index <= first or self._term_of(process, index) == term

    # Applied entries.

    def applied(self, process: Process, index: int, payload: bytes, had_effect: bool) -> None:
        """Check that entries are applied in order, once, and identically on all nodes."""
        name, position = process.machine.name, process.ledger.head.position
        if position <= len(self.applied_log):
            if self.applied_log[position - 1] != (index, payload):
                was = self.applied_log[position - 1]
                self.broken(f"{name} applied {payload!r} at {index} as number {position}, where others applied {was}")
        else:
            self._append(name, index, payload, process.ledger.head.digest)
        if had_effect != (self._first[command_of(payload)] == index):
            self.broken(f"{name}: the effect of {payload!r} at {index} is {had_effect}, and should not be")

    def _append(self, name: str, index: int, payload: bytes, digest: int) -> None:
        if self.applied_log and index <= self.applied_log[-1][0]:
            self.broken(f"{name} applied {index} after {self.applied_log[-1][0]}")
        if payload in self._positions:
            self.broken(f"{payload!r} is applied at {index} and at {self.applied_log[self._positions[payload] - 1][0]}")
        if payload in self._without_effect:
            self.broken(f"{payload!r} is applied at {index}, but was reported as rejected")
        self.applied_log.append((index, payload))
        self._digests.append(digest)
        self._positions[payload] = len(self.applied_log)
        self._first.setdefault(command_of(payload), index)

    def restored(self, process: Process, covers: int) -> None:
        """Check a state restored from a snapshot."""
        head, name = process.ledger.head, process.machine.name
        if head.position > len(self.applied_log) or self._digests[head.position] != head.digest:
            self.broken(f"{name} has a snapshot of a state that never existed, up to {covers}")
        if head.index > covers:
            self.broken(f"{name} has a snapshot up to {covers}, whose state goes up to {head.index}")
        if head.position < len(self.applied_log) and self.applied_log[head.position][0] <= covers:
            self.broken(f"{name} has a snapshot up to {covers}, whose state ends at {head.index}")

    # Responses to clients.

    def acknowledged(self, process: Process, payload: bytes) -> None:
        position = self._positions.get(payload)
        if position is None or position > process.ledger.head.position:
            self.broken(f"{process.machine.name} acknowledged {payload!r} without having applied it")
        else:
            self.fresh_from = max(self.fresh_from, position)

    def not_taken(self, process: Process, payload: bytes) -> None:
        if payload in self._positions:
            self.broken(f"{process.machine.name} rejected {payload!r}, but it was applied")
        self._without_effect.add(payload)

    def was_read(self, process: Process, fresh_from: int) -> None:
        """Check a read that started at `fresh_from`."""
        position = process.ledger.head.position
        if position < fresh_from:
            self.broken(
                f"{process.machine.name} served a linearizable read with only {position} of {fresh_from} commands"
            )
        self.fresh_from = max(self.fresh_from, position)

    # Expected effects of faults.

    def stepped_down(self, machine: Machine, term: int) -> None:
        """Check that a leader has stepped down after a long isolation."""
        process = machine.process
        if process is not None and process.status.leads and process.status.term == term:
            self.broken(f"{machine.name} is cut off, and still leads in term {term}")
