"""Store in an SQLite file which tasks have arrived, and the runs of the arrival command that the history doesn't have yet."""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import NamedTuple

import msgspec

from ariacluster_node.state.commands import RecordIncident

_SETUP = """
PRAGMA synchronous = EXTRA;
CREATE TABLE IF NOT EXISTS arrived (key TEXT PRIMARY KEY, task TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS runs (number INTEGER PRIMARY KEY AUTOINCREMENT, report BLOB, at INTEGER, arrival BLOB, key TEXT);
CREATE TABLE IF NOT EXISTS pages (key TEXT, page INTEGER, paths BLOB, PRIMARY KEY (key, page));
"""


class Arrival(msgspec.Struct, frozen=True):
    """A task whose files have arrived. All paths are relative to the download folder."""

    task: str
    """The task's id."""
    name: str
    path: str
    """The task's top-level file or folder; empty if its files have no common one. The folder may have other files, too."""
    key: str
    """An id for this version of the task's files. The command runs once for each key."""
    files: list[str] = []
    """The paths of the task's files. A group may have millions, so its paths are stored with `RunQueue.add_page` instead."""


class StoredReport(NamedTuple):
    """The result of one run of the arrival command, which waits to be recorded in the history."""

    number: int
    """The run's number in the queue."""
    report: RecordIncident
    at: int
    """When the report was stored, in ms since the epoch."""


class RunQueue:
    """A durable queue of the runs of the arrival command.

    A run counts as waiting until it has a report, and stays in the queue until that report is in the history. All methods
    block, and raise `sqlite3.Error` or `OSError`.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def arrived(self) -> dict[str, str]:
        """Return the id of the task for each `Arrival.key` that needs no further run."""
        with self._transaction() as database:
            # A crash can leave pages whose run was never added.
            database.execute("DELETE FROM pages WHERE key NOT IN (SELECT key FROM runs)")
            return dict(database.execute("SELECT key, task FROM arrived"))

    def add(self, keys: Mapping[str, str], arrivals: Iterable[Arrival] = ()) -> None:
        """Record `keys` (task ids by `Arrival.key`) as arrived, and queue a run for each of the `arrivals`, atomically."""
        with self._transaction() as database:
            database.executemany("INSERT OR IGNORE INTO arrived VALUES (?, ?)", keys.items())
            runs = ((msgspec.msgpack.encode(arrival), arrival.key) for arrival in arrivals)
            database.executemany("INSERT INTO runs (arrival, key) VALUES (?, ?)", runs)

    def add_page(self, key: str, page: int, paths: list[str]) -> None:
        """Store the paths of one page of a group's files. Call this for all pages before the group's arrival is added."""
        with self._transaction() as database:
            values = key, page, msgspec.msgpack.encode(paths)
            database.execute("INSERT OR REPLACE INTO pages VALUES (?, ?, ?)", values)

    def files_of(self, arrival: Arrival) -> Iterator[str]:
        """Yield the paths of all files of an arrival.

        No transaction stays open in between, as it would hold up new arrivals.
        """
        yield from arrival.files
        for page in count():
            with self._transaction() as database:
                query = "SELECT paths FROM pages WHERE key = ? AND page = ?"
                row = database.execute(query, (arrival.key, page)).fetchone()
            if row is None:
                return
            yield from msgspec.msgpack.decode(row[0], type=list[str])

    def forget(self, keys: Iterable[str]) -> None:
        """Remove these keys from the record of what has arrived."""
        with self._transaction() as database:
            database.executemany("DELETE FROM arrived WHERE key = ?", zip(keys))

    def next_run(self) -> tuple[int, Arrival] | None:
        """Return the number and the arrival of the oldest run that has not started; None if there is none."""
        with self._transaction() as database:
            row = database.execute("SELECT number, arrival FROM runs WHERE report IS NULL ORDER BY number").fetchone()
        return (row[0], msgspec.msgpack.decode(row[1], type=Arrival)) if row else None

    def set_report(self, number: int, report: RecordIncident, at: int) -> None:
        """Store or replace the report of a run, which then counts as started. `at` is in ms since the epoch."""
        with self._transaction() as database:
            values = msgspec.msgpack.encode(report), at, number
            database.execute("UPDATE runs SET report = ?, at = ?, arrival = NULL WHERE number = ?", values)

    def next_report(self) -> StoredReport | None:
        """Return the report of the oldest run; None if there is no run, or if the oldest one has not started."""
        with self._transaction() as database:
            row = database.execute("SELECT number, report, at FROM runs ORDER BY number").fetchone()
        if row is None:
            return None
        number, report, at = row
        return StoredReport(number, msgspec.msgpack.decode(report, type=RecordIncident), at) if report else None

    def remove(self, number: int) -> None:
        """Delete a run and the paths of its files from the queue."""
        with self._transaction() as database:
            database.execute("DELETE FROM pages WHERE key IN (SELECT key FROM runs WHERE number = ?)", (number,))
            database.execute("DELETE FROM runs WHERE number = ?", (number,))

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self.path, timeout=60)) as database, database:
            database.executescript(_SETUP)
            yield database
