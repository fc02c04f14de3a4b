"""Find out whether two nodes have committed different entries. Raft rules that out, unless a disk was rolled back.

A single voter that returns with an older disk leads again, and reuses indexes and even terms. So the nodes also compare the
content of a few entries whenever they connect. A command has a random id, which makes one equal command proof of a common past.
"""

import zlib
from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

_REGULAR = b"\x00"
"""The first byte of an entry that has a command; see `node_base.REGULAR`."""

MAX_TERMS = 1000
"""Limit for the terms whose first command a snapshot remembers. A single voter begins a term whenever it starts."""

Entry = tuple[bytes, int, int]


class Mark(NamedTuple):
    """The values that identify one log entry."""

    position: int
    """The entry's index."""
    term: int
    checksum: int
    """The checksum of the command; 0 for other entries, and for the placeholder of a snapshot."""


class LogSummary(msgspec.Struct, frozen=True, array_like=True):
    """The end of a node's committed log, which it tells each peer in its hello."""

    last_entry: Mark
    last_command: Mark | None = None
    first_command: Mark | None = None
    """The first command of the latest term that has any."""


class CommittedLog(NamedTuple):
    """The part of a node's log that can't change any more."""

    entries: Sequence[Entry]
    """The entries that are still in memory. There is at least one."""
    earlier: tuple[Mark, ...]
    """The `first_commands` of the latest snapshot."""

    def first_commands(self) -> tuple[Mark, ...]:
        """Return the first command of each of the latest terms, without gaps. They outlast the compaction of the log."""
        marks = list(self.earlier)
        # Without earlier marks, the first command of the oldest term may be gone.
        term = marks[-1].term if marks else self.entries[0][2]
        while (place := bisect_right(self.entries, term, key=lambda entry: entry[2])) < len(self.entries):
            following = (self.entries[later] for later in range(place, len(self.entries)))
            if (command := next(filter(_is_command, following), None)) is None:
                break
            marks.append(_mark_of(command))
            term = marks[-1].term
        return tuple(marks[-MAX_TERMS:])

    def summary(self) -> LogSummary:
        """Return what another node needs for `contradicts`."""
        last_command = next(filter(_is_command, reversed(self.entries)), None)
        first_commands = self.first_commands()
        return LogSummary(
            _mark_of(self.entries[-1]),
            _mark_of(last_command) if last_command else None,
            first_commands[-1] if first_commands else None,
        )

    def contradicts(self, other: LogSummary) -> bool:
        """Return whether the other node has committed another entry at an index of this log.

        Of two nodes, only the one with the longer log can tell.
        """
        known = self.first_commands()
        first = other.first_command
        is_covered = first and known and known[0].position <= first.position <= self.entries[-1][1]
        if is_covered and first not in known:
            return True
        return any(self._differs_at(mark, known) for mark in (other.last_entry, other.last_command) if mark)

    def _differs_at(self, mark: Mark, first_commands: tuple[Mark, ...]) -> bool:
        place = mark.position - self.entries[0][1]
        if place < 0:
            # The entry is gone, but no later term may have begun by then. A term begins with an empty entry.
            return any(first.position - 1 <= mark.position and first.term > mark.term for first in first_commands)
        if place >= len(self.entries):
            return False
        own = _mark_of(self.entries[place])
        has_other_command = own.checksum and mark.checksum and own.checksum != mark.checksum
        return own.term != mark.term or bool(has_other_command)


def _is_command(entry: Entry) -> bool:
    return entry[0][:1] == _REGULAR


def _mark_of(entry: Entry) -> Mark:
    command, index, term = entry
    return Mark(index, term, zlib.crc32(command) if _is_command(entry) else 0)
