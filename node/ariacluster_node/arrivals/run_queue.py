"""Store the files that have arrived, and the runs that the history doesn't have yet, in an SQLite file."""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec

from ariacluster_node.state.commands import RecordIncident

_SETUP = """
PRAGMA synchronous = EXTRA;
CREATE TABLE IF NOT EXISTS arrived (manifest TEXT PRIMARY KEY, task TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS runs (number INTEGER PRIMARY KEY AUTOINCREMENT, report BLOB, at INTEGER, arrival BLOB);
"""


class Arrival(msgspec.Struct, frozen=True):
    """A task or group with its file or folder, and all its files. Paths are relative to the download folder."""

    task: str
    name: str
    path: str
    files: list[str]


class RunQueue:
    """A run waits until it has a report. All methods block, and raise `sqlite3.Error` or `OSError`."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def arrived(self) -> dict[str, str]:
        """Return the id of the task for each manifest that needs no further run."""
        with self._transaction() as database:
            return dict(database.execute("SELECT manifest, task FROM arrived"))

    def add(self, manifests: Mapping[str, str], arrivals: Iterable[Arrival] = ()) -> None:
        with self._transaction() as database:
            database.executemany("INSERT OR IGNORE INTO arrived VALUES (?, ?)", manifests.items())
            database.executemany("INSERT INTO runs (arrival) VALUES (?)", zip(map(msgspec.msgpack.encode, arrivals)))

    def forget(self, manifests: Iterable[str]) -> None:
        with self._transaction() as database:
            database.executemany("DELETE FROM arrived WHERE manifest = ?", zip(manifests))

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
            database.execute("DELETE FROM runs WHERE number = ?", (number,))

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self.path, timeout=60)) as database, database:
            database.executescript(_SETUP)
            yield database
