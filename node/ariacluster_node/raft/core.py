"""The Raft state machine of one node. It is driven by inputs and ticks, and has no IO of its own.

The library's private attributes are accessed as `self.__name`: see `node_base`.
"""

from collections.abc import Callable, Sequence
from typing import Any

from pysyncobj import FAIL_REASON
from pysyncobj.node import Node

from ariacluster.domain.errors import StartFailed
from ariacluster_node.raft import voter_configuration as configurations
from ariacluster_node.raft.compaction import COMPACT_ENTRIES
from ariacluster_node.raft.core_interfaces import CoreContext, Host, Inconsistent, Links, Status
from ariacluster_node.raft.log_comparison import LogSummary
from ariacluster_node.raft.node_base import MEMBERSHIP, REGULAR, peer_of
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.requests import Requests
from ariacluster_node.raft.store.snapshots import Snapshots
from ariacluster_node.raft.store.wal import Wal
from ariacluster_node.raft.timing import Timing
from ariacluster_node.raft.transport.messages import (
    AppendEntries,
    AppendEntriesReply,
    Diverged,
    ForwardProposal,
    ForwardProposalReply,
    InstallSnapshot,
    InstallSnapshotReply,
    LogsDiffer,
    Message,
    ReadIndexReply,
    ReadIndexRequest,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from ariacluster_node.raft.voter_configuration import Configuration, Configurations, Voters, majority

MIN_PAUSE_S = 0.005
"""Shortest time between two timer ticks."""

MAX_APPLIED = 1000
"""Limit for the entries that one tick applies, so that a long replay doesn't delay heartbeats."""


class _SyncObj(Requests):
    """The complete Raft core of one node. Only one thread may use it. It reports to the outside through `Host`."""

    def __init__(
        self,
        me: str,
        *,
        bootstrap: Voters,
        wal: Wal,
        snapshots: Snapshots,
        links: Links,
        host: Host,
        random: Callable[[], float],
        timing: Timing = Timing(),  # noqa: B008  # frozen
        compact_entries: int = COMPACT_ENTRIES,
        keep_entries: int = 5_000,
    ) -> None:
        """Load the node `me` from its log and snapshot.

        Args:
            bootstrap: The first voters of a new cluster. Empty on other nodes, and ignored once the log has voters.
            random: Returns a number in [0, 1).
            compact_entries: The number of applied entries after which a snapshot is made.
            keep_entries: The number of entries that stay in the log after a snapshot, for followers that lag.
        """
        self._ready = False
        self._diverged: set[str] = set()
        """The nodes that have committed other entries than this one.

        They count as disconnected, so that neither log replaces the other before a recovery has united the states.
        """
        self._seen: tuple[Any, ...] = ()
        """The values of the status that was last reported to the host."""
        super().__init__(
            CoreContext(
                me=me,
                wal=wal,
                snapshots=snapshots,
                links=links,
                host=host,
                random=random,
                timing=timing,
                compact_entries=compact_entries,
                keep_entries=keep_entries,
            )
        )
        self._reopen(bootstrap)
        self._committed_at_start = self.__raftCommitIndex

    def summarize_log(self) -> LogSummary:
        """Return the summary of the committed log, for a hello."""
        return self._committed_log(self.__raftCommitIndex).summary()

    def connected(self, peer: str, summary: LogSummary | None = None) -> None:
        """Record that a connection to `peer` was established. `summary` is from its hello."""
        if summary is not None:
            if self._contradicts(summary):
                self._links.send(peer, LogsDiffer())
                self._diverged.add(peer)
            else:
                self._diverged.discard(peer)
        if peer in self._diverged:
            return
        node = peer_of(peer)
        self.__connectedNodes.add(node)
        if self._isLeader() and node in self._progress:
            self._progress[node].lost()
        self._update_peers()

    def _contradicts(self, summary: LogSummary) -> bool:
        if not self._votes_alone():
            return self._committed_log(self.__raftCommitIndex).contradicts(summary)
        # The only voter has every entry that was ever committed, and is going to commit all that it has.
        last = self.__raftLog[-1][1]
        return summary.last_entry.position > last or self._committed_log(last).contradicts(summary)

    def _on_logs_differ(self, node: Node, _: LogsDiffer) -> None:
        self._diverged.add(node.id)
        self.disconnected(node.id)

    def disconnected(self, peer: str) -> None:
        """Record that the connection to `peer` has ended. If `peer` was the leader, prepare an election."""
        node = peer_of(peer)
        self.__connectedNodes.discard(node)
        if node in self._progress:
            self._progress[node].lost()
        self._update_peers()
        if node == self.__raftLeader:
            self._on_leader_lost()
            self._schedule_election(peer)

    def receive(self, peer: str, messages: Sequence[Message]) -> bool:
        """Handle the messages from `peer`, and return whether a tick must follow.

        Plain replies to heartbeats need none. An idle leader would otherwise spend most of its time on those ticks.
        """
        node = peer_of(peer)
        only_renews_lease = bool(messages) and all(self._is_heartbeat_reply(node, message) for message in messages)
        for message in messages:
            if peer in self._diverged:
                return True
            try:
                self._receivers[type(message)](self, node, message)
            except Diverged:
                self._diverged.add(peer)
                raise
        if only_renews_lease and self.lease_until < self._progress[node].acknowledged + self._timing.lease_s:
            self.lease_until = self._lease()
        return not only_renews_lease

    def _is_heartbeat_reply(self, node: Node, message: Message) -> bool:
        """Return whether the message only confirms again that a follower has the whole log."""
        progress = self._progress.get(node)
        if progress is None or progress.probing or not isinstance(message, AppendEntriesReply):
            return False
        is_current = message.ok and message.term == self.__raftCurrentTerm
        return bool(is_current and message.index == progress.match == self.__raftLog[-1][1])

    def tick(self) -> bool:
        """Handle timers, apply committed entries, send and write. Return whether another tick is due at once."""
        self.__raftLog.finish_write()
        self._count_own()
        self._tick_library()
        self._count_votes()
        self._resign()
        if self._isLeader():
            self._send_new_entries()
        self._links.flush()
        self._write()
        self._send_held_replies()
        self._answer_reads()
        self._answer_disk_waits()
        self._report_status()
        return bool(self.__raftCommitIndex > self.__raftLastApplied)

    def _tick_library(self) -> None:
        """Run the library's tick, in which a leader steps down if its majority is silent."""
        was_leader = self._isLeader()
        self.__conf.leaderFallbackTimeout = self._quorum_timeout()
        self.doTick()
        if was_leader and not self._isLeader():
            self._stretch.note_timeout(now())

    def pause(self) -> float:
        """Return the seconds until the next tick is due, unless an input arrives first."""
        due = self.__newAppendEntriesTime if self._isLeader() else self.__raftElectionDeadline
        return min(max(due - now(), MIN_PAUSE_S), self._timing.tick_s)

    def _write(self) -> None:
        """Start writing all new entries to disk. Only the replies that acknowledge these entries wait for the write."""
        self.__raftLog.setRaftCommitIndex(min(self.__raftCommitIndex, self.__raftLog[-1][1]))
        if (write := self.__raftLog.begin()) is not None:
            self._writing_since = now()
            self._host.write(write)
            self.__raftLog.finish_write()

    def close(self) -> None:
        """Write the remaining entries and close the log. Pending requests get no result."""
        self.__raftLog.sync()
        self._doDestroy()
        for progress in self._progress.values():
            progress.stop_sending()

    def _reopen(self, bootstrap: Voters) -> None:
        """Load the state from disk. The last configuration in the log applies, committed or not (§4.1)."""
        meta = self._snapshots.latest
        if meta is not None:
            self._configurations = Configurations(Configuration(meta.config_index, meta.voters))
            self.__raftLastApplied = meta.index
            self.__raftCommitIndex = max(self.__raftCommitIndex, meta.index)
            self._host.restore(meta)
            self._drop_behind(meta)  # The segment files still hold entries that were dropped before the restart.
        if self.__raftCurrentTerm > self.__raftLog.getCurrentTerm():
            # The library has taken the snapshot's term, which a full disk has kept out of the log. A saved vote is older.
            self.__setCurrentTerm(self.__raftCurrentTerm, None)
        for command, index, _ in self.__raftLog[:]:
            try:
                self._note_configuration(command, index)
            except ValueError as error:  # The decoding errors of msgspec are `ValueError`s, too.
                raise StartFailed(
                    f"Entry {index} of this node's log has an invalid list of nodes: {error}. It may be of a later "
                    "version of Aria Cluster: install that one."
                ) from error
        if bootstrap and not self._configurations.latest.voters and len(self.__raftLog) == 1:
            self.__raftLog.add(MEMBERSHIP + configurations.encode(bootstrap), 2, 0)
            self._note_configuration(self.__raftLog[-1][0], 2)
        self.__raftLog.sync()
        self.__raftElectionDeadline = now() + self.__generateRaftTimeout()
        self._update_peers()

    def __applyLogEntries(self) -> bool:
        """Hand the newly committed entries to the host, and report the results of their proposals.

        No application code runs here, so an entry can't fail halfway.
        """
        count = min(self.__raftCommitIndex - self.__raftLastApplied, MAX_APPLIED)
        if count <= 0:
            return False
        payloads, settled = [], []
        for command, index, term in self.__getEntries(self.__raftLastApplied + 1, count):
            if command[:1] == REGULAR:
                payloads.append((index, command[1:]))
                self._since_snapshot[1] += len(command)
            for proposed_in_term, callback in self.__commandsWaitingCommit.pop(index, ()):
                settled.append((callback, FAIL_REASON.SUCCESS if proposed_in_term == term else FAIL_REASON.DISCARDED))
            self.__raftLastApplied = index
        self._since_snapshot[0] += count
        self._applied_at = now()
        if payloads:
            self._host.apply(payloads)
        for callback, reason in settled:
            callback(None, reason)
        return False

    def __loadDumpFile(self, clearJournal: bool) -> None:
        raise Inconsistent("the library's own snapshots are not used")

    def _report_status(self) -> None:
        """Renew `lease_until`, and tell the host this node's status if it has changed."""
        leads = self._isLeader()
        leader = self.__raftLeader
        if leader is not None and not leads and leader not in self.__connectedNodes:
            leader = None
        self.lease_until = self._lease()
        has_applied_first_commit = self._first_commit and self._first_commit <= self.__raftLastApplied
        if not self._ready and (leads or has_applied_first_commit):
            # If the last applied entry is of this term, all committed entries of earlier terms are applied, too.
            applied = self.__getEntries(self.__raftLastApplied, 1)
            self._ready = bool(applied) and applied[0][2] == self.__raftCurrentTerm
        voters = self._configurations.latest.voters
        changing = self._configurations.latest.since > self.__raftCommitIndex
        connected = {node.id for node in self.__connectedNodes} | {self._me}
        missing = tuple(voter for voter in voters if voter not in connected)
        has_quorum = bool(voters) and (leader is not None or len(voters) - len(missing) >= majority(voters))
        replayed = self.__raftLastApplied >= self._committed_at_start
        seen = (leader, leads, self.__raftCurrentTerm, voters, changing, has_quorum, self._ready, missing, replayed)
        diverged = tuple(sorted(self._diverged))
        if (seen, diverged) != self._seen:
            self._seen = (seen, diverged)
            self._host.changed(
                Status(
                    leader=leader.id if leader is not None else None,
                    leads=leads,
                    term=self.__raftCurrentTerm,
                    voters=voters,
                    changing=changing,
                    has_quorum=has_quorum,
                    ready=self._ready,
                    missing=missing,
                    replayed=replayed,
                    diverged=diverged,
                    succession=self._succession if leads else None,
                )
            )

    _receivers: dict[type, Callable[[Any, Node, Any], None]] = {  # noqa: RUF012
        AppendEntries: Requests._on_append_entries,
        AppendEntriesReply: Requests._on_append_entries_reply,
        InstallSnapshot: Requests._on_install_snapshot,
        InstallSnapshotReply: Requests._on_install_snapshot_reply,
        RequestVote: Requests._on_request_vote,
        RequestVoteReply: Requests._on_request_vote_reply,
        TimeoutNow: Requests._on_timeout_now,
        ForwardProposal: Requests._on_forward_proposal,
        ForwardProposalReply: Requests._on_forward_proposal_reply,
        ReadIndexRequest: Requests._on_read_index_request,
        ReadIndexReply: Requests._on_read_index_reply,
        LogsDiffer: _on_logs_differ,
    }


Core = _SyncObj
