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
"""The most entries that the history keeps: about 3 MB, which lasts for days in a busy cluster."""

MAX_SINGLE_ENTRIES = 3
"""Up to this many events of one kind in one proposal get an entry each. More than that share one entry."""

MAX_NAME_CHARS = 120
MAX_DETAIL_CHARS = 600
"""The length at which the detail of an entry is cut."""

_SEQ = struct.Struct("<I")


class Entry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One entry of the history: an event, or several events of the same kind from one proposal."""

    seq: int
    """The number of the entry, counted from 1."""
    at: int
    """When the event happened, in ms since the epoch."""
    kind: Kind
    task: str = ""
    """The id of the task, or of the first task if `count` is more than 1."""
    name: str = ""
    """The display name of that task."""
    node: str = ""
    """The id of the node concerned, if any."""
    node_name: str = ""
    requested_by: str = ""
    """The API client that asked for the change; empty if the cluster acted by itself."""
    count: int = 1
    """The number of events that share this entry."""
    detail: str = ""
    """Text that depends on the kind: a reason, the changed fields, a `deliver_to`, a percentage, or the like."""
    seqs: bytes = b""
    """The `Task.seq` of all tasks that share this entry, 4 bytes each; empty if there is only one."""
    details_differ: bool = False
    """Whether the events that share this entry have different details, so that `detail` is only that of the first."""

    def includes(self, task: Task) -> bool:
        """Return whether the task is one of several that share this entry."""
        packed = _pack(task)
        return packed in self.seqs and _SEQ.unpack(packed) in _SEQ.iter_unpack(self.seqs)

    def about(self, task: Task) -> Entry:
        """Return an entry that several tasks share as if it were only about `task`.

        A reason that may apply only to another task is left out.
        """
        detail = self.detail
        is_about_other_task = self.details_differ and task.id != self.task
        has_optional_detail = self.kind in (Kind.TASK_CONTINUED, Kind.TASK_RESTARTED, Kind.TASK_COPIED)
        if self.kind in (Kind.TASK_ASSIGNED, Kind.TASK_MOVED) or (has_optional_detail and is_about_other_task):
            detail = ""
        elif is_about_other_task and self.kind is not Kind.TASK_COMPLETED:
            detail = message("event.one_of_several", n=self.count)
        return msgspec.structs.replace(self, task=task.id, name=_short_name(task), count=1, detail=detail, seqs=b"")


def _pack(task: Task) -> bytes:
    return _SEQ.pack(task.seq % 2**32)


def _short_name(task: Task) -> str:
    name = name_of(task)
    return name if len(name) <= MAX_NAME_CHARS else f"{name[: MAX_NAME_CHARS - 1]}…"


class Note(msgspec.Struct, frozen=True, gc=False):
    """An event that a command has caused, before it is grouped and numbered as an `Entry`."""

    kind: Kind
    task: Task | None = None
    node: str = ""
    node_name: str = ""
    detail: str = ""
    age_ms: int = 0
    """How long before the proposal the event happened."""


class History:
    """The newest entries of the cluster's history, the oldest first."""

    def __init__(self, seq: int = 0, entries: Iterable[Entry] = ()) -> None:
        self.seq = seq
        """The number of the last entry that was ever written."""
        self.entries: deque[Entry] = deque(entries, maxlen=MAX_ENTRIES)

    def shifted(self, count: int) -> History:
        """Return a copy in which all entry numbers are `count` higher, which leaves room to import earlier entries."""
        return History(
            self.seq + count, (msgspec.structs.replace(entry, seq=entry.seq + count) for entry in self.entries)
        )

    def with_earlier(self, newest_first: Iterable[Entry]) -> History:
        """Return a copy with older entries added at the front, as long as their numbers leave no gap and there is room."""
        longer = History(self.seq, self.entries)
        for entry in newest_first:
            is_next_older = entry.seq > 0 and entry.seq == longer.seq - len(longer.entries)
            if is_next_older and len(longer.entries) < MAX_ENTRIES:
                longer.entries.appendleft(entry)
        return longer

    def rename(self, task: Task) -> None:
        """Put the task's current name into its earlier entries."""
        for position in [position for position, entry in enumerate(self.entries) if entry.task == task.id]:
            self.entries[position] = msgspec.structs.replace(self.entries[position], name=_short_name(task))

    def append(
        self, notes: Iterable[Note], *, at: int, requested_by: str, node_name_of: Callable[[str], str]
    ) -> tuple[Entry, ...]:
        """Add the events of one proposal and return the new entries. `node_name_of` maps a node id to its name."""
        groups: dict[tuple[Kind, str], list[Note]] = {}
        for note in notes:
            groups.setdefault((note.kind, note.node), []).append(note)
        chosen: list[tuple[Note, list[Note]]] = []
        for group in groups.values():
            if len(group) > MAX_SINGLE_ENTRIES:
                chosen.append((group[0], group))
            else:
                chosen += [(note, [note]) for note in group]
        written = tuple(
            Entry(
                seq=seq,
                at=max(0, at - note.age_ms),
                kind=note.kind,
                task=note.task.id if note.task else "",
                name=_short_name(note.task) if note.task else "",
                node=note.node,
                node_name=note.node_name or (node_name_of(note.node) if note.node else ""),
                requested_by=requested_by,
                count=len(group),
                detail=shorten(note.detail, MAX_DETAIL_CHARS),
                seqs=b"".join(_pack(other.task) for other in group if other.task) if len(group) > 1 else b"",
                details_differ=any(other.detail != note.detail for other in group),
            )
            for seq, (note, group) in enumerate(chosen, self.seq + 1)
        )
        self.seq += len(written)
        self.entries.extend(written)
        return written
