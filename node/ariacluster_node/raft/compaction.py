"""Log compaction (Raft §5.1): when to take a snapshot, and how much of the log to keep after it.

The private attributes of the library are accessed as `self.__name`: see `node_base`.
"""

from ariacluster_node.raft.core_interfaces import CoreContext
from ariacluster_node.raft.follower import FollowerRole
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.store.snapshots import SnapshotMeta

COMPACT_ENTRIES = 20_000
"""Take a snapshot after this many entries."""

COMPACT_BYTES = 512 * 1024
"""Take a snapshot after this many bytes of commands, or an eighth of the size of the last snapshot if that is more.

Until then, commands are replayed after a restart, and a byte of them takes many times as long as a byte of a snapshot.
"""

QUIET_S = 2.0
"""After this long without a new entry, a thirty-second of the size of the last snapshot is enough for the next one.

A snapshot delays no other work then. Without it, each start would repeat the last bulk action: pausing 100,000 tasks takes
little room in the log, but longer to apply than their whole snapshot takes to load.
"""

KEEP_BYTES = 8 * 1024 * 1024
"""Limit for the bytes of commands that stay in the log after a snapshot, for followers that lag a little."""

ERASE_DELAY_S = 1.0
"""Seconds between `erase_before` and the erasure, in which the followers get the entries that are erased."""

ERASE_BYTES_PER_S = 200_000
"""Each erasure takes a snapshot. So it waits a second longer for this many bytes of the last one, to limit the writes."""

ERASE_RETRY_S = 60.0
"""Seconds until an erasure is tried again whose snapshot has failed."""


class _SyncObj(FollowerRole):
    """The layer of the Raft core that decides when to take a snapshot, and shortens the log afterwards."""

    def __init__(self, given: CoreContext) -> None:
        self._compact_entries = given.compact_entries
        self._keep_entries = given.keep_entries
        self._freezing: SnapshotMeta | None = None
        """The snapshot that the host is writing right now, if any."""
        self._applied_at = now()
        """When the latest entry was applied."""
        self._erasures: list[int] = []
        """The indexes before which the log is to be erased: that of the next erasure, and the latest one requested since."""
        self._erase_at = 0.0
        """When the next erasure is due."""
        super().__init__(given)

    def erase_before(self, index: int) -> None:
        """Soon erase the entries and snapshots before the applied entry `index` from the disk, because they have a secret."""
        if not self._erasures:
            self._delay_erasure()
        self._erasures[1:] = [index]

    def _delay_erasure(self) -> None:
        self._erase_at = now() + ERASE_DELAY_S + self._snapshots.size / ERASE_BYTES_PER_S

    def _is_erasure_due(self) -> bool:
        return bool(self._erasures) and now() >= self._erase_at

    def _erase(self) -> None:
        """Carry out the next erasure, if a snapshot covers its entries."""
        if self._snapshots.latest is None or self._snapshots.latest.index < self._erasures[0]:
            return
        self._drop_first(self._erasures.pop(0) - self.__raftLog[0][1])
        self.__raftLog.rewrite()
        self._delay_erasure()

    def __tryLogCompaction(self) -> None:
        if self._is_erasure_due():
            self._erase()
        entries, size = self._since_snapshot
        is_quiet = now() - self._applied_at > QUIET_S
        bound = max(COMPACT_BYTES, self._snapshots.size // (32 if is_quiet else 8))
        is_due = entries >= self._compact_entries or size >= bound or self._is_erasure_due()
        if self._freezing is not None or not is_due:
            return
        self._since_snapshot = [0, 0]
        index = self.__raftLastApplied
        configuration = self._configurations.at(index)
        self._freezing = SnapshotMeta(
            index=index,
            term=self.__raftLog[index - self.__raftLog[0][1]][2],
            voters=configuration.voters,
            config_index=configuration.since,
            first_commands=self._committed_log(index).first_commands(),
        )
        self._host.freeze(self._freezing)

    def snapshot_written(self, meta: SnapshotMeta) -> None:
        """Shorten the log, now that the snapshot requested with `Host.freeze` is on disk."""
        self._freezing = None
        if self._snapshots.latest is not None and self._snapshots.latest.index >= meta.index:
            return  # a snapshot from the leader arrived in the meantime
        self._snapshots.adopt(meta)
        self._drop_behind(meta)

    def _drop_behind(self, meta: SnapshotMeta) -> None:
        """Drop the log entries that the snapshot covers, but keep the newest of them for followers that lag."""
        first = self.__raftLog[0][1]
        surplus, size = max(0, meta.index - self._keep_entries - first), 0
        for place in range(meta.index - first, surplus, -1):
            size += len(self.__raftLog[place][0])
            if size > KEEP_BYTES:
                surplus = place
                break
        self._drop_first(surplus)

    def _drop_first(self, count: int) -> None:
        if count > 0:
            self.__raftLog.deleteEntriesTo(count)
            self._configurations.forget_before(self.__raftLog[0][1])

    def snapshot_failed(self, meta: SnapshotMeta) -> None:
        """Record that the requested snapshot could not be written. The next one is tried after the usual number of entries."""
        self._freezing = None
        self._erase_at = now() + ERASE_RETRY_S


Compaction = _SyncObj
