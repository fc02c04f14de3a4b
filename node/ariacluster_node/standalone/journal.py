"""Store the changes that a node has made while it worked on its own, in an SQLite file."""

import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec

from ariacluster.domain.errors import StartFailed, Unavailable
from ariacluster_node.standalone.local_changes import LocalChange
from ariacluster_node.system.disk_reserve import with_reserve

_SETUP = """
PRAGMA synchronous = EXTRA;
CREATE TABLE IF NOT EXISTS changes (task TEXT PRIMARY KEY, change BLOB NOT NULL);
"""

_PUT = "INSERT INTO changes VALUES (?, ?) ON CONFLICT (task) DO UPDATE SET change = excluded.change"
"""Inserts or updates the change of one task. An update keeps the rowid, and so the order in which the tasks were added."""


class Journal:
    """An SQLite file with the latest local change of each task. All methods block, and the first `save` creates the file."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def load(self) -> dict[str, LocalChange]:
        """Return the changes by task id, the oldest task first. Raises `StartFailed` if the file can't be read."""
        try:
            # A full disk may have left an empty file, in which even the table doesn't fit.
            if not self.path.exists() or not self.path.stat().st_size:
                return {}
            with self._transaction() as database:
                rows = database.execute("SELECT task, change FROM changes ORDER BY rowid")
                return {task_id: msgspec.msgpack.decode(change, type=LocalChange) for task_id, change in rows}
        except (OSError, sqlite3.Error, ValueError) as error:
            raise StartFailed(
                f"{self.path} cannot be read: {error}. It holds the downloads that this node has accepted while it "
                "worked on its own. Restore it from a backup, or delete it to go on without them."
            ) from error

    def save(self, changes: Mapping[str, LocalChange | None]) -> None:
        """Store the changes by task id durably, in one transaction. None deletes a task's entry. Raises `Unavailable`."""
        try:
            with_reserve(self.path.parent, lambda: self._save(changes))
        except (OSError, sqlite3.Error) as error:
            raise Unavailable("standalone.not_saved", path=str(self.path), error=str(error)) from error

    def _save(self, changes: Mapping[str, LocalChange | None]) -> None:
        if not self.path.exists():
            self.path.touch(mode=0o600)
        with self._transaction() as database:
            for task_id, change in changes.items():
                if change is None:
                    database.execute("DELETE FROM changes WHERE task = ?", (task_id,))
                else:
                    database.execute(_PUT, (task_id, msgspec.msgpack.encode(change)))

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self.path)) as database, database:
            database.executescript(_SETUP)
            yield database
