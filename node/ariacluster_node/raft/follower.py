"""Log replication on a follower.

The library's private attributes are accessed as `self.__name`: see `node_base`.
"""

from collections.abc import Callable, Sequence
from functools import partial
from operator import ge, le

import structlog
from pysyncobj import FAIL_REASON
from pysyncobj.node import Node

from ariacluster_node.raft.core_interfaces import CoreContext, Inconsistent
from ariacluster_node.raft.leader import LeaderRole
from ariacluster_node.raft.node_base import REGULAR
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.store.disk import DiskFull
from ariacluster_node.raft.store.snapshots import NewerFormat, SnapshotMeta
from ariacluster_node.raft.transport.messages import (
    AppendEntries,
    AppendEntriesReply,
    Diverged,
    InstallSnapshot,
    InstallSnapshotReply,
)
from ariacluster_node.raft.voter_configuration import Configuration, Configurations

log = structlog.get_logger()

FULL_DISK_PAUSE_S = 5.0
"""Seconds for which a follower ignores the leader's snapshot after it has found no room for it on the disk."""


class _SyncObj(LeaderRole):
    """The layer of the Raft core that receives log entries and snapshots from the leader."""

    def __init__(self, given: CoreContext) -> None:
        self._held: dict[str, AppendEntriesReply] = {}
        """The acknowledgments that wait until their entries are on disk, by node id (Raft paper, figure 2)."""
        self._writing_since = 0.0
        self._ignores_snapshots_until = 0.0
        self._last_heartbeat = 0.0
        """The send time of the last heartbeat that was answered during a slow write, so that none is answered twice."""
        self._since_snapshot = [0, 0]
        """The number of entries, and the bytes of commands, that were applied since the latest snapshot."""
        self._first_commit: int | None = None
        """The leader's commit index at the first contact after the start. This node has caught up once it has applied that."""
        super().__init__(given)

    def _on_append_entries(self, node: Node, request: AppendEntries) -> None:
        """Handle AppendEntries (figure 2). Truncate only on conflict; acknowledge and commit only what the leader has sent."""
        self._check_entries(request)
        if not self._follow(node, request.term):
            self._reply(node.id, AppendEntriesReply(self.__raftCurrentTerm, False, 0, request.sent))
            return
        entries = request.entries
        if reason := self._find_mismatch(entries):
            log.error("log entries rejected", sender=node.id, reason=reason)
            return
        if self._first_commit is None:
            self._first_commit = request.commit
        match_hint = self._match_hint(request.prev, request.prev_term)
        if match_hint is not None:
            self._reply(node.id, AppendEntriesReply(self.__raftCurrentTerm, False, match_hint, request.sent))
            return
        self._store_entries(entries)
        agreed = request.prev + len(entries)
        self._commit(min(request.commit, agreed))
        self._acknowledge(node, agreed, request.sent)

    def _check_entries(self, request: AppendEntries) -> None:
        """Raise `Inconsistent` if the entries are out of order, or of a later version of the program.

        They must not reach the disk, where they would stop this node at every start.
        """
        previous_term = request.prev_term
        for index, (command, entry_index, term) in enumerate(request.entries, request.prev + 1):
            if entry_index != index or not previous_term <= term <= request.term:
                raise Inconsistent(f"entry {entry_index} of term {term} cannot follow in a log of term {request.term}")
            if command[:1] == REGULAR and not self._host.supports(command[1:]):
                raise Inconsistent(
                    f"entry {entry_index} is of a later version of Aria Cluster; update it on this machine"
                )
            previous_term = term

    def _find_mismatch(self, entries: Sequence[tuple[bytes, int, int]]) -> str:
        """Return an error text if one of the entries has a list of voters that can't be decoded, else an empty string."""
        try:
            for command, _, _ in entries:
                self.__parseChangeClusterRequest(command)
        except ValueError as error:  # The decoding errors of msgspec are `ValueError`s, too.
            return f"an entry has an invalid list of nodes: {error}"
        return ""

    def _match_hint(self, prev: int, prev_term: int) -> int | None:
        """Return None if the log matches the leader's at `prev`, else an index at which it may match."""
        first, last = self.__raftLog[0][1], self.__raftLog[-1][1]
        if prev <= first:
            return None  # The snapshot covers that entry, so it is committed, and must match.
        if prev > last:
            return int(last)
        conflicting = self.__raftLog[prev - first][2]
        if conflicting == prev_term:
            return None
        while prev > self.__raftCommitIndex and prev > first and self.__raftLog[prev - first][2] == conflicting:
            prev -= 1
        return prev

    def _store_entries(self, entries: Sequence[tuple[bytes, int, int]]) -> None:
        """Append new entries. Truncate only at an entry of another term (§5.3)."""
        wal = self.__raftLog
        first, last, changed = wal[0][1], wal[-1][1], False
        for command, index, term in entries:
            if first < index <= self.__raftCommitIndex and wal[index - first] != (command, index, term):
                raise Diverged(f"a leader would replace entry {index}, which is committed here")
            if index <= first or (index <= last and wal[index - first][2] == term):
                continue
            if index <= last:
                wal.deleteEntriesFrom(index - first)
                # The proposals at `index` and later have just lost their log entries.
                self._discard_entries(partial(le, index))
                changed = self._configurations.cut_from(index) or changed
            wal.add(command, index, term)
            last = index
            changed = self._note_configuration(command, index) or changed
        if changed:
            self._update_peers()

    def _discard_entries(self, gone: Callable[[int], bool]) -> None:
        """Report an unknown outcome to the proposals whose log index satisfies `gone`, because their entries were dropped.

        The outcome is unknown because such an entry may still be committed from another node's log.
        """
        for index in [index for index in self.__commandsWaitingCommit if gone(index)]:
            for _, callback in self.__commandsWaitingCommit.pop(index):
                callback(None, FAIL_REASON.UNKNOWN_OUTCOME)

    def _commit(self, index: int) -> None:
        if index > self.__raftCommitIndex:
            self.__raftCommitIndex = index
        self.__leaderCommitIndex = self.__raftCommitIndex

    def _acknowledge(self, node: Node, index: int, sent: float) -> None:
        """Acknowledge the log up to `index` as soon as it is on disk. One reply covers all earlier ones."""
        before = self._held.get(node.id)
        if before is not None and before.term == self.__raftCurrentTerm:
            index, sent = max(index, before.index), max(sent, before.sent)
        self._held[node.id] = AppendEntriesReply(self.__raftCurrentTerm, True, index, sent)

    def _send_held_replies(self) -> None:
        """Acknowledge the entries that are on disk. If the disk is slow, still answer heartbeats."""
        if not self._held:
            return
        synced = self.__raftLog.synced
        is_late = now() - self._writing_since >= self._timing.slow_write_s
        for peer, answer in list(self._held.items()):
            if answer.term != self.__raftCurrentTerm:
                del self._held[peer]  # a newer leader may have replaced these entries
            elif answer.index <= synced:
                self._reply(peer, answer)
                del self._held[peer]
            elif is_late and self._last_heartbeat != answer.sent:
                self._last_heartbeat = answer.sent
                self._reply(peer, AppendEntriesReply(answer.term, True, synced, answer.sent))
        self._links.flush()

    def _on_install_snapshot(self, node: Node, request: InstallSnapshot) -> None:
        """Handle InstallSnapshot (figure 13). An outdated snapshot is ignored, because it would roll back the state."""
        if request.index_term > request.term or not request.index:
            raise Inconsistent(f"a leader of term {request.term} has no snapshot of term {request.index_term}")
        if not self._follow(node, request.term):
            self._reply(node.id, AppendEntriesReply(self.__raftCurrentTerm, False, 0, request.sent))
            return
        first, last = self.__raftLog[0][1], self.__raftLog[-1][1]
        has_last_entry = (
            first <= request.index <= last and self.__raftLog[request.index - first][2] == request.index_term
        )
        if request.index <= self.__raftCommitIndex or has_last_entry:
            self._commit(min(request.index, last))
            self._acknowledge(node, request.index, request.sent)
            return
        if now() < self._ignores_snapshots_until:
            return
        try:
            received_bytes = self._snapshots.receive(
                request.index, request.index_term, request.size, request.offset, request.data
            )
            meta = self._snapshots.received() if received_bytes == request.size else None
        except DiskFull as error:
            log.warning("snapshot waits for disk space", reason=str(error))
            self._ignores_snapshots_until = now() + FULL_DISK_PAUSE_S
            return
        except NewerFormat as error:
            raise Inconsistent(str(error)) from error
        if meta is not None:
            self._install(meta)
            self._acknowledge(node, meta.index, request.sent)
        else:
            offset = received_bytes if received_bytes < request.size else 0
            self._reply(node.id, InstallSnapshotReply(self.__raftCurrentTerm, request.index, offset, request.sent))

    def _install(self, meta: SnapshotMeta) -> None:
        """Replace log and state with the leader's snapshot, which is complete and on disk."""
        log.info("log replaced by snapshot", index=meta.index, term=meta.term)
        self._snapshots.adopt(meta)
        self.__raftLog.reset(meta.index, meta.term)
        self.__raftLog.rewrite()  # The old entries may have secrets that the snapshot no longer has.
        self._configurations = Configurations(Configuration(meta.config_index, meta.voters))
        self.__raftCommitIndex = self.__raftLastApplied = meta.index
        self._commit(meta.index)
        self._since_snapshot = [0, 0]
        # The snapshot has replaced the log entries up to `meta.index`, so the results of their proposals can't be known.
        self._discard_entries(partial(ge, meta.index))
        self._host.restore(meta)
        self._update_peers()


FollowerRole = _SyncObj
