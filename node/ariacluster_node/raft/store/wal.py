"""The write-ahead log: Raft's entries, term and vote, in memory and in segment files. `wal_format.py` has the format."""

import threading
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from typing import Final, overload

import structlog

from ariacluster.domain.errors import StartFailed
from ariacluster_node.raft.store.disk import Data, Disk, DiskFailed, File
from ariacluster_node.raft.store.wal_format import (
    PARTIAL,
    Change,
    Entry,
    State,
    first_bytes,
    name_of,
    number_of,
    read_chain,
    record_bytes,
    refuse,
)
from ariacluster_node.system.disk_reserve import is_disk_full


class Write:
    """A pending write of one record, which can take seconds on a busy disk. `run` may be called in any thread."""

    def __init__(
        self, disk: Disk, file: File | None, opening: tuple[str, bytes] | None, record: Data, place: tuple[str, int]
    ) -> None:
        """Prepare to append `record` to `file`.

        Args:
            opening: The name and first bytes of a new segment, which is created first and replaces `file`; or None.
            place: The segment's name and the offset where the record begins. A failed attempt is cut off there.
        """
        self.file = file
        self.is_done = False
        self.error: OSError | None = None
        self._disk = disk
        self._opening = opening
        self._record = record
        self._place = place
        self._is_torn = False
        self._lock = threading.Lock()

    def run(self) -> None:
        """Write and sync the record, or set `error`. Idempotent."""
        with self._lock:
            while not self.is_done:
                self.error = None
                try:
                    self._run()
                except OSError as error:
                    self.error = error
                self.is_done = not (is_disk_full(self.error) and self._disk.make_room())

    def _run(self) -> None:
        if self._opening is not None:
            self._open(*self._opening)
            self._opening = None
        assert self.file is not None
        if self._is_torn:
            # The kernel may have dropped the pages of the failed try, so all of the record is written again.
            self._disk.truncate(*self._place)
        if self._record:
            self._is_torn = True
            self.file.write(self._record)
            self.file.sync()

    def _open(self, name: str, first: bytes) -> None:
        """Create a segment under a temporary name, sync it, and rename it.

        Temporary files are never read. A power cut before the folder is synced may undo the rename. That is harmless:
        the segment's content is also in earlier segments or was never acknowledged, and nothing is removed or appended
        until the folder is synced.
        """
        file = self._disk.create(name + PARTIAL)
        try:
            file.write(first)
            file.sync()
            self._disk.rename(name + PARTIAL, name)
            self._disk.sync_folder()
        except OSError:
            file.close()
            raise
        if self.file is not None:
            self.file.close()
        self.file = file


log = structlog.get_logger()

SEGMENT_BYTES = 8 * 1024 * 1024
"""Size of a log file at which the next one is started. About this much obsolete data stays on disk."""

BASE_COMMAND: Final = b"\x01"
"""The command of the placeholder entry that stands for a snapshot at the start of the log: the library's NO_OP."""


class Wal:
    """The Raft log of this node. It replaces PySyncObj's journal, and has the same method names. Only one thread may use it.

    Changes are in memory at once. They are on disk after `sync`, or after running the `Write` from `begin` and calling
    `finish_write`. One write is pending at a time. Term and vote are written immediately. `DiskFailed` is permanent, because
    the kernel may drop a page that it could not write, and report success for the next sync.

    A full disk is no failure: the write stays pending and is repeated once a second, and `synced` doesn't advance meanwhile.
    """

    def __init__(self, disk: Disk, *, base: tuple[int, int] | None, entropy: Callable[[int], bytes]) -> None:
        """Open or create the log. `base` is the index and term of the snapshot on disk, if there is one.

        With a base, the log contains that entry; otherwise it starts at 1 or is empty. Raises `StartFailed` if the log is
        damaged, does not match `base`, or can't be read or written.
        """
        self.synced = 0
        """The highest index that is on disk."""
        self.is_full = False
        """Whether the pending write waits for room on the disk."""
        self._disk = disk
        self._entropy = entropy
        self._entries: list[Entry] = []
        self._known = State()
        """The current term, vote and commit index, which may not be on disk yet."""
        self._pending: list[Change] = []
        """The appended entries and the truncations that no write has taken yet."""
        self._writing: Write | None = None
        self._reaches = 0
        """The highest index that will be on disk when the pending write is done."""
        self._due = False
        """Set once a second, to write the commit index or to repeat a write that has found the disk full."""
        self._failure: DiskFailed | None = None
        self._file: File | None = None
        self._written = self._known
        """The term, vote and commit index that will be on disk when the pending write is done."""
        self._promising = False
        """Whether the last record has entries or a vote, and so needs another record after it; see `onOneSecondTimer`."""
        self._must_rewrite = False
        """Whether the next write begins a segment with all entries; see `rewrite`."""
        self._removals_due = 0
        """The number of obsolete segments that may be deleted when the pending write is done."""
        self._numbers: list[int] = []
        """The numbers of the segment files in use, the oldest first."""
        self._lows: list[int] = []
        """For each segment in `_numbers`: a lower bound of the entry indexes in that segment and in all later ones."""
        try:
            self._open(base)
            self._saved = self._known
        except OSError as error:
            raise StartFailed(
                f"The log in {disk.folder} cannot be opened: {error.strerror or error}. Free or replace the disk, or let "
                "this user read and write that folder; then start the node again."
            ) from error

    # Changing the log.

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry with the index `idx`. It is on disk after the next write."""
        entry = (command, idx, term)
        self._entries.append(entry)
        self._pending.append(entry)

    def clear(self) -> None:
        """Delete all entries."""
        self._cut(0, 0)

    def reset(self, index: int, term: int) -> None:
        """Replace the log with one entry that represents the leader's snapshot up to `index`. Durable after `sync`.

        The snapshot must be durable already. After a power cut before the `sync`, it overrides the old log (Raft paper,
        figure 13). Raises `ValueError` if committed entries would be lost.
        """
        if index < self._known.commit:
            raise ValueError(f"entry {self._known.commit} is committed; a snapshot up to {index} cannot replace it")
        self._cut(0, 0)
        self.add(BASE_COMMAND, index, term)

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Delete the entries from this list position on. Raises `ValueError` for committed entries."""
        if entryFrom < len(self._entries):
            index = self._entries[entryFrom][1]
            if index <= self._known.commit:
                raise ValueError(f"entry {index} is committed and cannot be cut off")
            self._cut(entryFrom, index)

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Delete the entries before this list position, which a snapshot covers. They may reappear after a restart."""
        del self._entries[:entryTo]

    def rewrite(self) -> None:
        """Have the next write begin a segment with all entries, so that the files with the deleted ones are removed."""
        self._must_rewrite = True

    def sync(self) -> None:
        """Write all changes to disk now, unless the disk is full. Raises `DiskFailed`.

        Only a change of the commit index may be deferred.
        """
        if self._writing is not None:
            self._writing.run()
            self.finish_write()
        if self.begin() is not None:
            self.sync()

    def begin(self) -> Write | None:
        """Return the next write for the caller to run; None if there is nothing to write or a write is pending."""
        self._check()
        if self._writing is not None:
            return self._repeat(self._writing)
        due, self._due = self._due, False
        is_urgent = self._pending or not self.is_vote_saved or self._must_rewrite
        if is_urgent or (due and (self._promising or self._known != self._written)):
            return self._start_write(due=due)
        if due:
            self._remove_obsolete_segment()
        return None

    def _repeat(self, writing: Write) -> Write | None:
        """Return the pending write again if it has found the disk full and its next try is due; otherwise None."""
        if not (self._due and writing.is_done and is_disk_full(writing.error)):
            return None
        self._due = writing.is_done = False
        return writing

    def finish_write(self) -> None:
        """Complete the pending write, if it has run. Raises `DiskFailed`."""
        writing = self._writing
        if writing is None or not writing.is_done:
            return
        if self.is_full != is_disk_full(writing.error):
            self.is_full = not self.is_full
            log.warning("log waits for disk space" if self.is_full else "log goes on", folder=str(self._disk.folder))
        if self.is_full:
            return
        self._writing = None
        if writing.error is not None:
            self._failure = DiskFailed(
                f"The log in {self._disk.folder} could not be written: {writing.error.strerror or writing.error}. The node "
                "stops. Free or replace the disk, then start it again."
            )
            raise self._failure from writing.error
        self._file = writing.file
        self._saved = self._written
        self.synced = self._reaches
        for _ in range(self._removals_due):
            self._remove_obsolete_segment()

    def _cut(self, place: int, index: int) -> None:
        """Delete the entries from the list position `place` on, and queue that for the disk as a truncation at `index`."""
        del self._entries[place:]
        self._pending.append(index)
        self.synced = min(self.synced, max(index - 1, 0))
        self._reaches = min(self._reaches, max(index - 1, 0))
        self._lows = [min(low, index) for low in self._lows]

    def _destroy(self) -> None:
        """Write the remaining changes if possible, and close the log. Idempotent."""
        if self._file is not None:
            with suppress(DiskFailed):
                self.sync()
                self._due = True
                self.sync()
            if self._writing is not None and self._writing.file is not None:
                # The pending write may have opened a new segment before it found the disk full.
                self._writing.file.close()
            self._file.close()
            self._file = None

    # Queries.

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    # Term, vote and commit index.

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        """Advance the commit index, at most to the end of the log. It is written with the next record or within a second.

        Committed entries need not be on this disk, because a majority has them.
        """
        commit = min(raftCommitIndex, self._last_index())
        if commit > self._known.commit:
            self._known = State(self._known.term, self._known.vote, commit)

    def getRaftCommitIndex(self) -> int:
        """Return the highest index that is known to be committed; at least 1, which is the library's first entry."""
        return max(self._known.commit, 1)

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        """Write term, vote and all pending changes before votes are requested or granted (§5.2). Raises `DiskFailed`.

        On a full disk they are written later, so check `is_vote_saved` before relying on them.
        """
        self._check()
        if self._writing is not None:
            self._writing.run()
            self.finish_write()
        self._known = State(term, votedForNodeId, self._known.commit)
        if not self.is_full:
            self._start_write(due=False).run()
            self.finish_write()

    @property
    def is_vote_saved(self) -> bool:
        """Whether the current term and vote are on disk."""
        return (self._known.term, self._known.vote) == (self._saved.term, self._saved.vote)

    def getCurrentTerm(self) -> int:
        """Return the current term, which may not be on disk yet; see `is_vote_saved`."""
        return self._known.term

    def getVotedForNodeId(self) -> str | None:
        """Return the node that this node has voted for in the current term, if any."""
        return self._known.vote

    def onOneSecondTimer(self) -> None:
        """Schedule a write of the commit index, or of an empty record after a record with entries or a vote.

        A damaged last record looks like a torn write, and would be dropped silently. With another record after it, the damage
        is detected at the next start.
        """
        self._due = True

    # Writing.

    def _start_write(self, *, due: bool) -> Write:
        """Encode all pending changes as one record, and return the write for it.

        `due` says that the one-second timer has fired.
        """
        changes = self._pending if self._known == self._written else [*self._pending, self._known]
        has_new_vote = (self._known.term, self._known.vote) != (self._written.term, self._written.vote)
        opening = None
        if self._must_rewrite:
            # As after a reset, the truncation at 0 makes the older segments obsolete.
            before = self._numbers[-1], self._size
            opening = self._next_segment(self._numbers[-1] + 1, before, self._known, [0, *self._entries])
            changes, self._lows, self._must_rewrite = [], [0] * len(self._lows), False
        elif self._size >= SEGMENT_BYTES:
            # Start a new segment. It need not repeat any changes, because the full segment is completely on disk.
            opening = self._next_segment(self._numbers[-1] + 1, (self._numbers[-1], self._size), self._written, [])
        record = record_bytes(changes, self._numbers[-1], self._salt, self._records)
        place = name_of(self._numbers[-1]), self._size
        self._size += len(record)
        self._records += 1
        self._promising = has_new_vote or bool(self._pending)
        self._pending.clear()
        self._written = self._known
        self._reaches = self._last_index()
        # Remove up to two segments for each new one, so that they don't pile up.
        self._removals_due = 2 if self._records == 2 else int(due)
        self._writing = Write(self._disk, self._file, opening, record, place)
        return self._writing

    def _next_segment(
        self, number: int, before: tuple[int, int] | None, known: State, repeated: list[Change]
    ) -> tuple[str, bytes]:
        """Switch to a new segment, and return its name and first bytes for a `Write`.

        `before` is the number and valid length of the previous segment. `repeated` has the changes to write again, because
        they may not be on disk yet.
        """
        self._salt = int.from_bytes(self._entropy(8), "little")
        state = State(known.term, known.vote, known.commit, before)
        first = first_bytes([*repeated, state], number, self._salt)
        self._size, self._records = len(first), 1
        self._written = known
        self._numbers.append(number)
        self._lows.append(self.synced + 1)
        return name_of(number), first

    def _remove_obsolete_segment(self) -> None:
        """Delete the oldest segment file if none of its entries is needed any more.

        This can take milliseconds. It is harmless if a power cut undoes it.
        """
        # A truncation lowers `_lows` at once, but the old segments are needed until the truncation is on disk.
        has_pending_cut = any(isinstance(change, int) for change in self._pending)
        if len(self._numbers) > 1 and self._records > 1 and not has_pending_cut:
            first = self._entries[0][1] if self._entries else self.synced + 1
            if bisect_right(self._lows, first) > 1:
                del self._lows[0]
                self._remove(name_of(self._numbers.pop(0)))

    def _remove(self, name: str) -> None:
        try:
            self._disk.remove(name)
        except OSError as error:
            log.warning("old log segment not removed", file=name, error=repr(error))

    def _last_index(self) -> int:
        return self._entries[-1][1] if self._entries else 0

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure

    # Reading.

    def _open(self, base: tuple[int, int] | None) -> None:
        """Read the segments into memory, align the log with the snapshot at `base`, and start a new segment.

        The last record may have been written but not synced before a crash. So the new segment repeats its changes.
        """
        segment_names = [name for name in self._disk.names() if number_of(name)]
        names = [name for name in segment_names if not name.endswith(PARTIAL)]
        chain = read_chain(self._disk, names)
        if base is not None and not chain:
            refuse(f"The log in {self._disk.folder} is gone, while the snapshot beside it is there.")
        for segment in chain:
            self._numbers.append(segment.number)
            self._lows.append(self._last_index() + 1)
            for record in segment.records:
                self._replay(record, name_of(segment.number))
        last = chain[-1].records[-1] if chain else []
        changed = (
            change[1] if isinstance(change, tuple) else change for change in last if not isinstance(change, State)
        )
        lowest = min(changed, default=None)  # The lowest index that the last record has appended or truncated.
        if self._match_snapshot(base):
            lowest = 0
        repeated: list[Change] = []
        self.synced = self._last_index()
        if lowest is not None:
            repeated = [lowest, *(entry for entry in self._entries if entry[1] >= lowest)]
            self.synced = max(lowest - 1, 0)
            self._lows = [min(low, lowest) for low in self._lows]
        number, before = (number_of(segment_names[-1]) if segment_names else 0) + 1, None
        if chain:
            newest = chain[-1]
            before = (newest.number, newest.starts[-1]) if len(newest.records) > 1 else newest.before
        # The new segment doesn't build on the newest existing one, which is therefore dropped.
        if before is None or before[0] != chain[-1].number:
            del self._numbers[-1:], self._lows[-1:]
        leftovers = [name for name in names if number_of(name) not in self._numbers]
        for name in segment_names:
            if name.endswith(PARTIAL):  # Delete these before writing, so that failed starts don't pile up files.
                self._remove(name)
        opening = Write(self._disk, None, self._next_segment(number, before, self._known, repeated), b"", ("", 0))
        opening.run()
        if opening.error is not None:
            raise opening.error
        self._file = opening.file
        self.synced = self._last_index()
        for name in leftovers:
            self._remove(name)

    def _replay(self, record: list[Change], name: str) -> None:
        """Apply one record of the segment `name` to the log in memory.

        Raises `StartFailed` if the record leaves a gap in the indexes, or takes back a committed entry.
        """
        entries, lost = self._entries, list[Entry]()
        for change in record:
            if isinstance(change, tuple):
                if entries and change[1] != entries[-1][1] + 1:
                    refuse(f"{self._disk.folder / name} holds entry {change[1]} after {entries[-1][1]}.")
                entries.append(change)
            elif isinstance(change, int):
                place = max(change - entries[0][1], 0) if entries else 0
                lost += [entry for entry in entries[place:] if entry[1] <= self._known.commit]
                del entries[place:]
                self._lows = [min(low, change) for low in self._lows]
            else:
                known = change
                self._known = State(known.term, known.vote, known.commit)
        for _, index, term in lost:
            place = index - entries[0][1] if entries else 0
            if place >= 0 and (place >= len(entries) or entries[place][2] != term):
                refuse(f"{self._disk.folder / name} takes back entry {index}, which was committed.")

    def _match_snapshot(self, base: tuple[int, int] | None) -> bool:
        """Reconcile the log with the snapshot (Raft paper, figure 13). Return whether the log was reset."""
        entries = self._entries
        index, term = base or (0, 0)
        first, last = (entries[0][1], entries[-1][1]) if entries else (index + 1, index)
        differs = base is not None and first <= index <= last and entries[index - first][2] != term
        has_gap = first > index + 1
        lacks_committed = self._known.commit > max(last, index)
        contradicts_committed = differs and self._known.commit >= index
        if has_gap or lacks_committed or contradicts_committed:
            snapshot = "there is no snapshot beside it" if base is None else f"the snapshot beside it ends at {index}"
            refuse(
                f"The log in {self._disk.folder} lacks entries that this node had confirmed: it holds {first} to {last}, "
                f"{self._known.commit} were committed, and {snapshot}."
            )
        if base is None:
            return False
        self._known = State(self._known.term, self._known.vote, max(self._known.commit, index))
        if last < index or differs or not entries:
            entries[:] = [(BASE_COMMAND, index, term)]
            return True
        if first == index + 1:
            entries.insert(0, (BASE_COMMAND, index, term))
        return False
