"""Log replication on the leader.

The library's private attributes are accessed as `self.__name`: see `node_base`.
"""

from collections.abc import Iterable

from pysyncobj.node import Node

from ariacluster_node.raft.core_interfaces import Inconsistent
from ariacluster_node.raft.elections import Elections
from ariacluster_node.raft.node_base import peer_of
from ariacluster_node.raft.progress import Progress
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.transport.messages import (
    BATCH_BYTES,
    PIECE_BYTES,
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
)

MAX_BATCH = 1000
"""Limit for the log entries in one `AppendEntries` message."""

MAX_DEFERRED = 100
"""Limit for the entries that wait for a learner's next batch. It is far below the lag at which a learner can't be promoted."""


class _SyncObj(Elections):
    """The layer of the Raft core that sends the leader's log and snapshot to the followers."""

    _heartbeats = 0
    _active_at = 0.0
    """The time of the last read, write or slow reply. Some time after that, the leader sends fewer heartbeats."""

    def _count_own(self) -> None:
        """Count the leader's own entries towards the majority once they are on its disk."""
        if self._isLeader():
            self.__raftMatchIndex[self.__selfNode] = self.__raftLog.synced
            self.__lastResponseTime[self.__selfNode] = now()

    def __sendAppendEntries(self) -> None:
        """Send a heartbeat, or missing entries, to the followers. The library calls this when the heartbeat timer expires."""
        self._heartbeats += 1
        to_all = self._heartbeats % self._timing.learner_slowdown == 0
        is_batch_due = self._heartbeats % self._timing.batch_slowdown == 0
        for node in self._peers:
            if to_all or self._is_served_as_voter(node):
                self._replicate(node, heartbeat=True)
            elif is_batch_due:
                self._replicate(node, heartbeat=False)
        is_idle = now() - self._active_at > self._timing.idle_after_s
        self.__newAppendEntriesTime = now() + (self._timing.idle_heartbeat_s if is_idle else self._timing.heartbeat_s)
        self._update_follower_status()

    def _is_served_as_voter(self, node: Node) -> bool:
        """Return whether the follower gets every heartbeat, and every entry at once.

        Learners usually don't. But with fewer than three voters, a learner may become a voter at any moment, and then the lease
        depends on its latest answer.
        """
        return node in self.__otherNodes or len(self._configurations.latest.voters) < 3

    def expedite(self, peers: Iterable[str]) -> None:
        """On the leader: send these followers each entry at once for a while, because they wait for the log."""
        for peer in peers:
            if progress := self._progress.get(peer_of(peer)):
                progress.expedited_until = now() + self._timing.expedite_s

    def _send_new_entries(self) -> None:
        """Send the new entries and the commit index to the followers that can't wait for a batch."""
        for node in self._peers:
            if self._is_served_as_voter(node) or not self._can_wait_for_batch(self._progress[node]):
                self._replicate(node, heartbeat=False)

    def _can_wait_for_batch(self, progress: Progress) -> bool:
        """Return whether a learner gets its new entries together, when the next batch is due.

        No commit waits for a learner, and waking up for a message costs it far more than applying an entry.
        """
        unsent = self.__raftLog[-1][1] + 1 - progress.next
        is_catching_up = progress.probing or unsent >= MAX_DEFERRED
        return not is_catching_up and now() >= progress.expedited_until

    def _replicate(self, node: Node, *, heartbeat: bool) -> None:
        """Send a follower its missing entries. With `heartbeat`, send a message even if there are none."""
        if node not in self.__connectedNodes:
            return
        progress = self._progress[node]
        is_current = not progress.probing and progress.sent_commit == progress.match == self.__raftLog[-1][1]
        if not heartbeat and (is_current or (progress.probing and not progress.answered)):
            return
        if self._links.congested(node.id):
            return  # The follower still has messages to read, and those count as heartbeats.
        if progress.next <= self.__raftLog[0][1]:
            self._send_snapshot(node, progress, heartbeat=heartbeat)
            return
        progress.stop_sending()
        if progress.probing:
            progress.probed, progress.answered = now(), False
            self._append(node, progress, self._batch(progress.next))
            return
        while progress.next <= self._last_to_send() and not self._links.congested(node.id):
            entries = self._batch(progress.next)
            self._append(node, progress, entries)
            progress.next += len(entries)
            heartbeat = False
        if heartbeat or progress.sent_commit < min(self.__raftCommitIndex, progress.match):
            self._append(node, progress, [])

    def _last_to_send(self) -> int:
        """Return the index of the last entry that the followers may get.

        A single voter sends only committed entries. A learner then stores each entry together with its commit, so whatever it
        has acknowledged is in its state, also after a restart without the voter.
        """
        return int(self.__raftCommitIndex if self._votes_alone() else self.__raftLog[-1][1])

    def _append(self, node: Node, progress: Progress, entries: list[tuple[bytes, int, int]]) -> None:
        """Send one `AppendEntries` with these entries, which follow `progress.next - 1`. Without entries, it is a heartbeat."""
        if entries:
            self._active_at = now()
        prev = progress.next - 1
        commit = self.__raftCommitIndex
        prev_term = self.__raftLog[prev - self.__raftLog[0][1]][2]
        self._links.send(node.id, AppendEntries(self.__raftCurrentTerm, prev, prev_term, commit, now(), entries))
        progress.sent_commit = min(commit, prev + len(entries))

    def _batch(self, first: int) -> list[tuple[bytes, int, int]]:
        """Return as many entries from index `first` on as fit into one message, and at least one if there is any."""
        count = max(0, min(MAX_BATCH, self._last_to_send() + 1 - first))
        entries: list[tuple[bytes, int, int]] = self.__getEntries(first, count)
        size = 0
        for number, entry in enumerate(entries):
            size += len(entry[0])
            if size > BATCH_BYTES and number:
                return entries[:number]
        return entries

    def _send_snapshot(self, node: Node, progress: Progress, *, heartbeat: bool) -> None:
        """Send the next piece of the snapshot to a follower, once it has answered the last piece or a heartbeat is due."""
        outgoing = progress.begin_sending(self._snapshots.outgoing)
        if not progress.answered and not heartbeat:
            return
        progress.probing, progress.answered = True, False
        term, meta, offset = self.__raftCurrentTerm, outgoing.meta, progress.offset
        data = outgoing.read(offset, PIECE_BYTES)
        self._links.send(node.id, InstallSnapshot(term, meta.index, meta.term, outgoing.size, offset, data, now()))

    def _answered(self, node: Node, term: int, sent: float) -> Progress | None:
        """Record a follower's reply to a message that was sent at the time `sent`, and return the follower's progress.

        Returns None if the reply is of another term, or if this node doesn't lead.
        """
        if term > self.__raftCurrentTerm:
            self._learn_term(term)
        progress = self._progress.get(node)
        if term != self.__raftCurrentTerm or progress is None or not self._isLeader():
            return None
        if sent > now():  # A time in the future would prolong the lease.
            raise Inconsistent(f"{node.id} replied to a message from the future")
        progress.record_reply(sent, now())
        if progress.responded - sent > self._timing.slow_reply_s:
            self._active_at = progress.responded
        # Use the time of sending: a delayed reply does not show that the follower is still there.
        self.__lastResponseTime[node] = max(self.__lastResponseTime[node], sent)
        return progress

    def _on_append_entries_reply(self, node: Node, answer: AppendEntriesReply) -> None:
        if not answer.ok and not answer.index:
            # Reply to a message of an earlier term. It carries the current term, but says nothing about the current
            # log.
            if answer.term > self.__raftCurrentTerm:
                self._learn_term(answer.term)
            return
        progress = self._answered(node, answer.term, answer.sent)
        if progress is None:
            return
        progress.is_out_of_files = answer.is_out_of_files
        if answer.ok:
            if answer.index > self.__raftLog[-1][1]:
                raise Inconsistent(f"{node.id} acknowledged entry {answer.index}, which this leader does not have")
            if progress.probing:
                self.expedite([node.id])  # A node that has just started is not ready until it has the latest commit.
            progress.accepted(answer.index)
        else:
            progress.rejected(answer.index, answer.sent)
        self.__raftMatchIndex[node] = progress.match

    def _on_install_snapshot_reply(self, node: Node, answer: InstallSnapshotReply) -> None:
        progress = self._answered(node, answer.term, answer.sent)
        if progress is None or progress.outgoing is None:
            return
        if answer.offset > progress.outgoing.size:
            raise Inconsistent(f"{node.id} has more of the snapshot than there is")
        if answer.index == progress.outgoing.meta.index:
            progress.offset = answer.offset
            progress.answered = True


LeaderRole = _SyncObj
