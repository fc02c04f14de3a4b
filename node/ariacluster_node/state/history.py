"""The newest events of the cluster in log order, the same on every node. Written only by `state_machine.apply`.

An entry is data; `events.history_query` makes the sentence. If one proposal causes many events of the same kind, one
entry counts them all, so that ten thousand submits do not displace everything else.
"""

import struct
from collections import deque
from collections.abc import Callable, Iterable

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import Task, name_of
from ariacluster.messages import message, shorten

MAX_ENTRIES = 10_000
"""About 3 MB, and days of a busy cluster."""

MAX_SINGLE_ENTRIES = 3
"""Up to this many tasks of one kind in one proposal get their own entry; more share one."""

MAX_NAME_CHARS = 120
MAX_DETAIL_CHARS = 600
"""Longer names and details are cut."""

_SEQ = struct.Struct("<I")


class Entry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One event at `at` (ms since the epoch).

    `task` and `name`: the task, or the first of `count` tasks. `node` and `node_name`: id and name of the node.
    `requested_by`: the client that asked for it, empty if the cluster acted by itself. `detail`: depends on the kind: a
    reason, the changed fields, `deliver_to`, a term or a cluster id. `seqs`: `Task.seq` of all `count` tasks if there are
    several, packed. `details_differ`: `detail` is only that of the first one.
    """

    seq: int
    at: int
    kind: Kind
    task: str = ""
    name: str = ""
    node: str = ""
    node_name: str = ""
    requested_by: str = ""
    count: int = 1
    detail: str = ""
    seqs: bytes = b""
    details_differ: bool = False

    def includes(self, task: Task) -> bool:
        """Return whether the task is one of several that share this entry."""
        packed = _pack(task)
        return packed in self.seqs and _SEQ.unpack(packed) in _SEQ.iter_unpack(self.seqs)

    def about(self, task: Task) -> "Entry":
        """Return a shared entry as that of one of its tasks, without a reason that may only apply to another one."""
        detail = self.detail
        if self.kind in (Kind.TASK_ASSIGNED, Kind.TASK_MOVED):
            detail = ""
        elif self.details_differ and task.id != self.task and self.kind is not Kind.TASK_COMPLETED:
            detail = message("event.one_of_several", n=self.count)
        return msgspec.structs.replace(self, task=task.id, name=_short_name(task), count=1, detail=detail, seqs=b"")


def _pack(task: Task) -> bytes:
    return _SEQ.pack(task.seq % 2**32)


def _short_name(task: Task) -> str:
    name = name_of(task)
    return name if len(name) <= MAX_NAME_CHARS else f"{name[: MAX_NAME_CHARS - 1]}…"


class Note(msgspec.Struct, frozen=True, gc=False):
    """An event of one command, before it is grouped and numbered. `age_ms`: how long before the proposal it happened."""

    kind: Kind
    task: Task | None = None
    node: str = ""
    node_name: str = ""
    detail: str = ""
    age_ms: int = 0


class History:
    """The newest entries. `seq` is the number of the last entry ever written."""

    def __init__(self, seq: int = 0, entries: Iterable[Entry] = ()) -> None:
        self.seq = seq
        self.entries: deque[Entry] = deque(entries, maxlen=MAX_ENTRIES)

    def shifted(self, count: int) -> "History":
        """Return a copy whose numbers leave room for `count` earlier entries."""
        return History(
            self.seq + count, (msgspec.structs.replace(entry, seq=entry.seq + count) for entry in self.entries)
        )

    def with_earlier(self, newest_first: Iterable[Entry]) -> "History":
        """Return a copy with those of the entries that come right before its oldest one, as far as there is room."""
        longer = History(self.seq, self.entries)
        for entry in newest_first:
            if 0 < entry.seq == longer.seq - len(longer.entries) and len(longer.entries) < MAX_ENTRIES:
                longer.entries.appendleft(entry)
        return longer

    def append(
        self, notes: Iterable[Note], *, at: int, requested_by: str, node_name_of: Callable[[str], str]
    ) -> tuple[Entry, ...]:
        """Add the events of one proposal and return the new entries. `node_name_of` maps a node id to its name."""
        groups: dict[tuple[Kind, str], list[Note]] = {}
        for note in notes:
            groups.setdefault((note.kind, note.node), []).append(note)
        chosen: list[tuple[Note, list[Note]]] = []
        for group in groups.values():
            chosen += [(group[0], group)] if len(group) > MAX_SINGLE_ENTRIES else [(note, [note]) for note in group]
        written = tuple(
            Entry(
                seq,
                max(0, at - note.age_ms),
                note.kind,
                note.task.id if note.task else "",
                _short_name(note.task) if note.task else "",
                note.node,
                note.node_name or (node_name_of(note.node) if note.node else ""),
                requested_by,
                len(group),
                shorten(note.detail, MAX_DETAIL_CHARS),
                b"".join(_pack(one.task) for one in group if one.task) if len(group) > 1 else b"",
                any(one.detail != note.detail for one in group),
            )
            for seq, (note, group) in enumerate(chosen, self.seq + 1)
        )
        self.seq += len(written)
        self.entries.extend(written)
        return written
