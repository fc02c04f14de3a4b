"""Keep the names of files that have the same name on their server, such as two `report.pdf` behind `get.php?id=...`.

A listing numbers such files without knowing the previous one. If it gave them each other's names, a sync would swap them.
"""

import re
from collections.abc import Iterator
from itertools import starmap
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.credential_detection import redact_url
from ariacluster.domain.file_names import numbered
from ariacluster.domain.listing import Entry
from ariacluster.domain.url_parser import split
from ariacluster_node.sources.entry_table import EntryTable, TemporaryDatabase


class Namesake(NamedTuple):
    """A file that may get the name of another one."""

    link: str
    """The file's link without its server."""
    wanted: str
    """The file's path before a number was added."""
    path: str


class Namesakes:
    """The files of a listing whose link doesn't follow from their path, and that may therefore get each other's names.

    These are the files in `entries` that were renamed, or whose link has a query.
    """

    def __init__(self, entries: EntryTable) -> None:
        self._entries = entries
        self._database: TemporaryDatabase | None = None
        """The links and paths of these files. It is created for the first one, because most listings have none."""

    def __iter__(self) -> Iterator[Namesake]:
        if self._database:
            yield from starmap(Namesake, self._database.run("SELECT link, wanted, path FROM files"))

    @property
    def has_files(self) -> bool:
        """Whether the listing has any file whose link doesn't follow from its path."""
        return self._database is not None

    def note(self, entry: Entry) -> None:
        """Remember a file's link and its own path, before a number may be added to that path. Ordinary files are ignored."""
        if entry.is_renamed or "?" in entry.url:
            self.add(Namesake(_link_of(entry), entry.path, entry.path))

    def add(self, file: Namesake) -> None:
        """Remember a file."""
        if self._database is None:
            self._database = TemporaryDatabase()
            self._database.run("CREATE TABLE files (link TEXT PRIMARY KEY, public_link, wanted, path) WITHOUT ROWID")
            self._database.run("CREATE INDEX by_public_link ON files (public_link)")
        row = file.link, redact_url(file.link), file.wanted, file.path
        self._database.run("REPLACE INTO files VALUES (?, ?, ?, ?)", *row)

    def note_move(self, entry: Entry) -> None:
        """Remember the new path of a file."""
        if self._database:
            self._database.run("UPDATE files SET path = ? WHERE link = ?", entry.path, _link_of(entry))

    def restore(self, old: Entry) -> None:
        """Give a file the path that it had in the previous listing, where its entry was `old`.

        The file is recognized by its link. If another file has that path now, the two swap their paths.
        """
        if not (found := self._find(old)):
            return
        wanted, path = found
        moved = self._entries.find(path)
        if path == old.path or not moved or self._entries.is_folder(old.path) or not _is_numbered(old.path, wanted):
            return
        self._entries.remove(path)
        if other := self._entries.find(old.path):
            self._entries.remove(old.path)
            self._add(replace(other.entry, path=path, is_renamed=True))
        self._add(replace(moved.entry, path=old.path, is_renamed=old.is_renamed))

    def _add(self, entry: Entry) -> None:
        self._entries.add(entry)
        self.note_move(entry)

    def _find(self, old: Entry) -> tuple[str, str] | None:
        """Return the unnumbered and the current path of the file that has the link of `old`, apart from changed secrets."""
        assert self._database is not None
        run, link = self._database.run, _link_of(old)
        rows = run("SELECT link, wanted, path FROM files WHERE link = ?", link).fetchall()
        if not rows:
            query = "SELECT link, wanted, path FROM files WHERE public_link = ? LIMIT 2"
            rows = run(query, redact_url(link)).fetchall()
        if len(rows) != 1:
            return None
        # The file is taken now, so no other entry may claim it by a link that differs only in its secrets.
        run("UPDATE files SET public_link = NULL WHERE link = ?", rows[0][0])
        return rows[0][1], rows[0][2]


def _link_of(entry: Entry) -> str:
    """Return the link without its server and login, which may change."""
    url = split(entry.url)
    return f"{url.path}?{url.query}"


def _is_numbered(path: str, wanted: str) -> bool:
    """Return whether a path is `wanted`, with or without a number."""
    folder, slash, name = wanted.rpartition("/")
    numbers = re.findall(r"\.([0-9]{1,7})", path.rpartition("/")[2])
    return path == wanted or any(path == folder + slash + numbered(name, int(number)) for number in numbers)
