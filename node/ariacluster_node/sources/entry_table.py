"""Keep the files of one listing in a temporary database, because a million of them would take 400 MB of memory."""

import sqlite3
import weakref
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from ariacluster.domain.listing import Entry, SkippedEntry
from ariacluster_node.sources.page_requests import LimitReached

ROWS_PER_QUERY = 500

_decode = msgspec.msgpack.Decoder(Entry).decode


class NumberedEntry(NamedTuple):
    """A file in an `EntryTable`."""

    number: int
    """The file's position in the order of arrival, from 0."""
    entry: Entry


class TemporaryDatabase:
    """An SQLite database that is deleted when it is closed or garbage-collected."""

    def __init__(self) -> None:
        # For an empty name, SQLite uses a private temporary file, which it creates only once its cache of 2 MB is full.
        self._connection = sqlite3.connect("", check_same_thread=False)
        self.close = weakref.finalize(self, self._connection.close)
        self.run("PRAGMA journal_mode = OFF")

    def run(self, statement: str, *values: Any) -> sqlite3.Cursor:
        """Execute an SQL statement with these values for its placeholders. Raises `LimitReached` if the disk is full."""
        try:
            return self._connection.execute(statement, values)
        except sqlite3.OperationalError as error:
            raise LimitReached("listing.no_room", error=str(error)) from None


class EntryTable:
    """The files of a listing by path, with the folders above them and the entries that were skipped.

    Several requests may share a table, so it is deleted when the last of them drops it. Its methods raise `ListingFailed` if
    the disk is full.
    """

    def __init__(self) -> None:
        self._database = TemporaryDatabase()
        self._run = self._database.run
        self._run("CREATE TABLE paths (path TEXT PRIMARY KEY, number INTEGER, entry BLOB) WITHOUT ROWID")
        self._run(
            "CREATE TABLE skipped (path TEXT, reason TEXT, is_blocking, PRIMARY KEY (path, reason)) WITHOUT ROWID"
        )
        self._last_folder = ""
        self.next_number = 0

    def add(self, entry: Entry) -> str:
        """Add a file and return an empty string, or return the path that is in its way.

        That is the file's own path if it is taken, or the path of another file that has the name of a folder above it.
        """
        folder = entry.path.rpartition("/")[0]
        if folder != self._last_folder and (taken := self._add_folder(folder)):
            return taken
        self._last_folder = folder
        row = entry.path, self.next_number, msgspec.msgpack.encode(entry)
        if not self._run("INSERT OR IGNORE INTO paths VALUES (?, ?, ?)", *row).rowcount:
            return entry.path
        self.next_number += 1
        return ""

    def _add_folder(self, path: str) -> str:
        """Add a folder and those above it. Return the path of a file that has the name of one of them; else empty."""
        missing = []
        while path and not self.is_folder(path):
            # An empty file gives way to a folder of its name, because some tools mark a folder on S3 with an empty object.
            if (found := self.find(path)) and found.entry.size != 0:
                return path
            missing.append(path)
            path = path.rpartition("/")[0]
        for folder in missing:
            self._run("REPLACE INTO paths (path) VALUES (?)", folder)
        return ""

    def update(self, entry: Entry) -> None:
        """Replace the entry with this path."""
        self._run("UPDATE paths SET entry = ? WHERE path = ?", msgspec.msgpack.encode(entry), entry.path)

    def remove(self, path: str) -> None:
        """Remove a file."""
        self._run("DELETE FROM paths WHERE path = ?", path)

    def find(self, path: str) -> NumberedEntry | None:
        """Return the file with this path and its number; None if there is no such file."""
        row = self._run("SELECT number, entry FROM paths WHERE path = ? AND entry NOTNULL", path).fetchone()
        return NumberedEntry(row[0], _decode(row[1])) if row else None

    def is_folder(self, path: str) -> bool:
        """Return whether the table has a folder with this path."""
        return bool(self._run("SELECT 1 FROM paths WHERE path = ? AND entry ISNULL", path).fetchone())

    def __iter__(self) -> Iterator[NumberedEntry]:
        """Yield the numbers and entries, sorted by path. The table may be changed meanwhile."""
        query, last = "SELECT path, number, entry FROM paths WHERE path > ? ORDER BY path LIMIT ?", ""
        while rows := self._run(query, last, ROWS_PER_QUERY).fetchall():
            yield from (NumberedEntry(number, _decode(entry)) for _, number, entry in rows if entry)
            last = rows[-1][0]

    def skip(self, entry: SkippedEntry) -> None:
        """Record an entry that the listing leaves out."""
        self._run("INSERT OR IGNORE INTO skipped VALUES (?, ?, ?)", entry.path, entry.reason, entry.is_blocking)

    def forget_skipped_below(self, path: str) -> None:
        """Forget the skipped entries inside the folder `path`."""
        # "0" is the character after "/", so this range holds exactly the paths inside the folder.
        self._run("DELETE FROM skipped WHERE path >= ? AND path < ?", f"{path}/", f"{path}0")

    def skipped(self) -> Iterator[SkippedEntry]:
        """Yield the skipped entries, sorted by path. An entry that may hide files has `is_blocking` set."""
        query = "SELECT * FROM skipped WHERE (path, reason) > (?, ?) ORDER BY path, reason LIMIT ?"
        last = "", ""
        while rows := self._run(query, *last, ROWS_PER_QUERY).fetchall():
            yield from (SkippedEntry(path, reason, bool(is_blocking)) for path, reason, is_blocking in rows)
            last = rows[-1][:2]

    def may_hide_files(self, path: str) -> bool:
        """Return whether this path was skipped for a reason that may hide files, such as a folder that could not be read."""
        return bool(self._run("SELECT 1 FROM skipped WHERE path = ? AND is_blocking", path).fetchone())

    def close(self) -> None:
        """Delete the table from the disk."""
        self._database.close()
