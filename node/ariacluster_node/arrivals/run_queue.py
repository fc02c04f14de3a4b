"""Store the files that have arrived, and the runs that the history doesn't have yet, in an SQLite file."""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path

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
    name: str
    path: str
    """Its file or folder; empty if its files have no common one. A folder may have other files, too."""
    key: str
    """Identifies this version of its files."""
    files: list[str] = []
    """Empty for a group, which may have millions; see `RunQueue.add_page`."""


class RunQueue:
    """A run waits until it has a report. All methods block, and raise `sqlite3.Error` or `OSError`."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def arrived(self) -> dict[str, str]:
        """Return the id of the task for each `Arrival.key` that needs no further run."""
        with self._transaction() as database:
            database.execute("DELETE FROM pages WHERE key NOT IN (SELECT key FROM runs)")  # left by a crash
            return dict(database.execute("SELECT key, task FROM arrived"))

    def add(self, keys: Mapping[str, str], arrivals: Iterable[Arrival] = ()) -> None:
        with self._transaction() as database:
            database.executemany("INSERT OR IGNORE INTO arrived VALUES (?, ?)", keys.items())
            runs = ((msgspec.msgpack.encode(arrival), arrival.key) for arrival in arrivals)
            database.executemany("INSERT INTO runs (arrival, key) VALUES (?, ?)", runs)

    def add_page(self, key: str, page: int, paths: list[str]) -> None:
        """Store some files of a group before its arrival is added."""
        with self._transaction() as database:
            values = key, page, msgspec.msgpack.encode(paths)
            database.execute("INSERT OR REPLACE INTO pages VALUES (?, ?, ?)", values)

    def files_of(self, arrival: Arrival) -> Iterator[str]:
        """Yield all paths. No transaction stays open in between, because it would hold up new arrivals."""
        yield from arrival.files
        for page in count():
            with self._transaction() as database:
                query = "SELECT paths FROM pages WHERE key = ? AND page = ?"
                row = database.execute(query, (arrival.key, page)).fetchone()
            if row is None:
                return
            yield from msgspec.msgpack.decode(row[0], type=list[str])

    def forget(self, keys: Iterable[str]) -> None:
        with self._transaction() as database:
            database.executemany("DELETE FROM arrived WHERE key = ?", zip(keys))

    def next_run(self) -> tuple[int, Arrival] | None:
        with self._transaction() as database:
            row = database.execute("SELECT number, arrival FROM runs WHERE report IS NULL ORDER BY number").fetchone()
        return (row[0], msgspec.msgpack.decode(row[1], type=Arrival)) if row else None

    def set_report(self, number: int, report: RecordIncident, at: int) -> None:
        with self._transaction() as database:
            values = msgspec.msgpack.encode(report), at, number
            database.execute("UPDATE runs SET report = ?, at = ?, arrival = NULL WHERE number = ?", values)

    def next_report(self) -> tuple[int, RecordIncident, int] | None:
        """Return the number, report and time of the oldest run, if it has started."""
        with self._transaction() as database:
            row = database.execute("SELECT number, report, at FROM runs ORDER BY number").fetchone()
        return (row[0], msgspec.msgpack.decode(row[1], type=RecordIncident), row[2]) if row and row[1] else None

    def remove(self, number: int) -> None:
        with self._transaction() as database:
            database.execute("DELETE FROM pages WHERE key IN (SELECT key FROM runs WHERE number = ?)", (number,))
            database.execute("DELETE FROM runs WHERE number = ?", (number,))

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self.path, timeout=60)) as database, database:
            database.executescript(_SETUP)
            yield database
