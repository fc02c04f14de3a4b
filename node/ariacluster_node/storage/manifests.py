"""Manifests: what the finished files in a download folder contain, and where they are. Blocking.

They are kept in the folder, so that every node that has it knows its files. Each node appends to a journal of its own, one
manifest per line, because locks don't work on every network share. The latest line about a manifest counts. Each node reads
all journals into an SQLite index in its data folder, which it can rebuild at any time.

The record of one file is a row, and a manifest without its rows is a head. The manifest of a group is written in parts: a line
has only the rows that have changed, and the latest line about a row counts.
"""

import errno
import os
import sqlite3
import threading
import time
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import Enum
from itertools import chain, count
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import structlog
from msgspec.structs import replace

from ariacluster.domain.listing import MAX_ENTRIES, PAGE_ENTRIES, numbers_of_page
from ariacluster.domain.name_conflicts import Naming
from ariacluster.domain.task import Result
from ariacluster.host.files import sync, sync_path
from ariacluster_node.storage.download_folder import DownloadFolder
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.system.disk_reserve import PIECES_FOR_LOG, is_disk_full, release, with_reserve

log = structlog.get_logger()

_SUFFIX = ".jsonl"

_READ_BYTES = 1 << 20

MIN_JOURNAL_BYTES = 1 << 20
"""A journal is compacted once it is larger than three times its current records plus this many bytes."""

_RETIRED = "-retired"
"""The suffix of the id of a retired manifest: one that is kept although its task was removed.

It only proves that the cluster has published its files, so that a later download may overwrite them.
"""

MAX_RETIRED_BYTES = 8 << 20
"""A node keeps this many bytes of its latest retired manifests: about 20,000 small downloads, or the digests of 800 GB."""

MAX_RETIRED_FILES = 20_000
"""A retired manifest keeps this many files, because more would not fit into `MAX_RETIRED_BYTES`."""

ROWS_PER_LINE = 1_000
"""When a journal is compacted, this many rows of a group are written in one line."""

_ROWS_PER_STATEMENT = 1_000
"""Rows that one SQL statement inserts. Each has up to eight values, and SQLite allows 32,766 in a statement."""

ALL_NUMBERS = range(1, 1 << 62)
"""A range of file numbers that selects all files of a manifest."""

_SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS journals (name TEXT PRIMARY KEY, offset INTEGER);
CREATE TABLE IF NOT EXISTS manifests (
  id TEXT PRIMARY KEY, task TEXT, stamp INTEGER, writer TEXT, bytes INTEGER, whole_stamp INTEGER, data BLOB);
CREATE INDEX IF NOT EXISTS by_task ON manifests (task);
CREATE TABLE IF NOT EXISTS files (
  id TEXT, number INTEGER, stamp INTEGER, path TEXT, claim INTEGER, unhashed_by TEXT, checksum TEXT, data BLOB,
  PRIMARY KEY (id, number));
CREATE INDEX IF NOT EXISTS unhashed ON files (id) WHERE unhashed_by != '';
CREATE INDEX IF NOT EXISTS by_path ON files (path);
CREATE INDEX IF NOT EXISTS by_checksum ON files (checksum) WHERE checksum != '';
"""


class Move(msgspec.Struct, frozen=True, omit_defaults=True):
    """One rename that publishes a file or a whole folder. All paths are relative to the download folder."""

    target: str
    staged: dict[int, str]
    """Where the files are before the rename, by number."""
    wanted: str
    """The target that was asked for. It differs from `target` if that name was taken, as in `name.1.ext`."""
    tree: str = ""
    """For a folder: the hidden place in which its files are put together before the rename."""
    replaces: str = ""
    """The fingerprint of the file at the target, if that is to be overwritten."""


class Manifest(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The record of the files that one attempt of a task has downloaded, numbered from 1."""

    id: str
    """The same in every download folder that has a copy. For a group, it is the id of the task."""
    task: str
    """The id of the task. Empty for a retired manifest, and for a line without files that makes all nodes forget a manifest."""
    attempt: int = 0
    dir: str = ""
    files: tuple[ManifestFile, ...] = ()
    moves: tuple[Move, ...] = ()
    """The renames that publish the files. Empty once all files are in place."""
    downloader: str = ""
    """The id of the node that has downloaded the files here, and uses the manifest as its `Receipt`. Empty for a copy."""
    content: int | None = None
    """A hash of what was requested, which reveals if the task was edited since. See `StagingFolder.content_hash`."""
    files_hash: int = 0
    """A hash of the task's fields that said which files it must have, and where. See `PublishRequest.files_hash`."""
    stamp: int = 0
    """Orders the versions of a manifest: the highest stamp counts. 0 until the manifest has been saved."""
    ignores_case: bool = False
    """Whether the disk of the files is case-insensitive."""
    former_id: str = ""
    """The id under which the files were published, if `Manifests.adopt` has given them to another attempt."""
    naming: Naming = Naming()
    numbers: tuple[int, ...] = ()
    """If not empty, this is only a part of a group's manifest, and these are the numbers of its `files`."""
    source: int = 0
    """For a group: a hash of its link, by which a later group recognizes the files. All named lists have the same value."""

    @property
    def has_parts(self) -> bool:
        """Whether this is a group's manifest, which is written in parts and may have gaps in its file numbers."""
        return self.id == self.task

    @property
    def is_kept(self) -> bool:
        """For a group: whether this folder is a keeper, where files must have their exact names. False for a temporary copy."""
        return not self.naming.renames

    @property
    def numbered_files(self) -> Iterator[tuple[int, ManifestFile]]:
        """The files, each with its number."""
        return zip(self.numbers or count(1), self.files, strict=False)


class Fate(Enum):
    """The state of a manifest's task, as far as its files are concerned."""

    LISTED = "It is in the list."
    GONE = "It was removed without its files, or this node has been reinstalled since."
    DELETED = "It was removed with its files, whose deletion is due."


class Owner(NamedTuple):
    """The manifest row that owns a path, because its file was published there last."""

    head: Manifest
    """The row's manifest, without files."""
    number: int
    file: ManifestFile
    fate: Fate

    def is_left_to(self, heir: Manifest) -> bool:
        """Return whether the group `heir` may inherit this file, because a removed group with the same source has left it.

        Only a keeper inherits. A temporary copy must not, because the file would be deleted with it.
        """
        return self.fate is Fate.GONE and heir.has_parts and heir.is_kept and self.head.source == heir.source

    def gives_way_to(self, group: Manifest, changed_at: int) -> bool:
        """Return whether the group may replace this file, its own or an inherited one, with the version `changed_at`.

        That version must be known to be newer, and a user must have asked to replace files since it was listed.
        """
        if self.belongs_to(group) and self.file.changed_at == changed_at:
            return not group.naming.keeps_older  # This is a later download for the same entry.
        is_newer = self._listed_at(group) < max(group.naming.added_at, changed_at)
        was_version_asked_for = changed_at <= group.naming.replace_asked_at
        return is_newer and was_version_asked_for and self.predates_request_of(group)

    def predates_request_of(self, group: Manifest) -> bool:
        """Return whether a user has asked the group to replace files after this file's version was listed.

        Without a checksum, another download's file may be newer than its listing, and so its arrival counts.
        """
        is_as_listed = self.belongs_to(group) or bool(self.file.checksum)
        arrived_at = 0 if is_as_listed else self.file.claim // 1_000_000
        return max(self._listed_at(group), arrived_at) < group.naming.replace_asked_at

    def _listed_at(self, group: Manifest) -> int:
        """Return when this file's version was listed, in ms since the epoch. It is 0 in the first listing of `group`."""
        return self.file.changed_at if self.belongs_to(group) else max(self.head.naming.added_at, self.file.changed_at)

    def belongs_to(self, group: Manifest) -> bool:
        """Return whether the group has recorded this file, even if its row was removed or set aside."""
        return group.has_parts and self.head.id.startswith(group.id)

    def is_version_of(self, group: Manifest, name: str) -> bool:
        """Return whether this file is a version of the group's file `name`, even if its row was removed or set aside."""
        return self.belongs_to(group) and self.file.name in ("", name)


_encode = msgspec.msgpack.Encoder().encode
_decode_file = msgspec.msgpack.Decoder(ManifestFile).decode
_decode_head = msgspec.msgpack.Decoder(Manifest).decode
_decode_line = msgspec.json.Decoder(Manifest).decode


class Manifests:
    """Reads and writes the manifests of the download folder `folder`, using an index in `data_folder`.

    The methods block. They raise `OSError`, and `Unavailable` if the folder is not mounted.
    """

    def __init__(self, folder: DownloadFolder, data_folder: Path) -> None:
        self._folder = folder
        self._node = folder.staging.name
        self._journals = folder.staging.with_name("manifests")
        self._data_folder = data_folder
        self._lock = threading.RLock()
        self._is_current = False
        self._connection: sqlite3.Connection | None = None
        self._marker = ""
        """The id of the download folder whose index is open."""
        self._journal = ""
        """The name of the file to which this node appends. Empty until the next write has chosen one."""
        self._stamp = 0
        self._max_bytes = 0
        """The size of the journal above which a write checks whether to compact it."""
        self.fate_of: Callable[[str], Fate] = lambda _task_id: Fate.LISTED
        """Looks up a task in the cluster's state. It is called in threads.

        It is set after construction, because the storage is opened before the node has a state.
        """

    @contextmanager
    def current(self) -> Iterator[None]:
        """Bring the index up to date with all journals, and lock out this node's other threads during the block."""
        with self._lock:
            if self._is_current:
                yield
                return
            self._is_current = True
            try:
                with self._connect() as connection:
                    self._read_journals()
                    changes = connection.total_changes
                    yield
                    if connection.total_changes == changes:
                        # Only journal lines were indexed, and they can be read again. So a failed commit is ignored:
                        # deleting files must work on a full disk.
                        with suppress(sqlite3.OperationalError):
                            connection.commit()
            except sqlite3.Error as error:
                # Only a plain `DatabaseError` means that the SQLite file is damaged; its subclasses don't.
                if type(error) is sqlite3.DatabaseError:
                    self._delete_index()
                # Free a part of the disk reserve, so that the caller's next try has room.
                elif is_disk_full(error):
                    release(self._data_folder, keep=PIECES_FOR_LOG)
                raise OSError(errno.EIO, str(error), str(self._index)) from error
            finally:
                self._is_current = False

    def next_stamp(self) -> int:
        """Return a timestamp (ns) that is larger than all stamps that this node has seen, even if other clocks are ahead."""
        with self._lock:
            self._stamp = max(self._stamp + 1, time.time_ns())
            return self._stamp

    def get(self, manifest_id: str) -> Manifest | None:
        """Return the manifest with this id, or None if it is unknown. A group's manifest comes without its files."""
        with self.current():
            is_known = self._query("SELECT 1 FROM manifests WHERE id = ? AND task != ''", manifest_id)
            return self._load(manifest_id) if is_known else None

    def heads_of(self, *task_ids: str) -> list[Manifest]:
        """Return the manifests of these tasks without their files. A task has several if several attempts have published."""
        rows = self._query(
            "SELECT data FROM manifests WHERE task IN (SELECT value FROM json_each(?))", _as_json(task_ids)
        )
        return [_decode_head(data) for (data,) in rows]

    def tasks(self) -> list[tuple[str, str]]:
        """Return the task id and the manifest id of every manifest that is not retired."""
        return self._query("SELECT task, id FROM manifests WHERE task != ''")

    def gone_groups(self) -> list[Manifest]:
        """Return the heads of the groups that were removed without their files, which a later group may inherit."""
        rows = self._query("SELECT task, data FROM manifests WHERE id = task")
        return [_decode_head(data) for task_id, data in rows if self.fate_of(task_id) is Fate.GONE]

    def with_checksums(self, checksums: Iterable[str]) -> dict[str, list[int]]:
        """Return the numbers of the rows that have one of these checksums and claim a path, by the id of their manifest."""
        query = (
            "SELECT id, number FROM files INDEXED BY by_checksum "
            "WHERE checksum != '' AND checksum IN (SELECT value FROM json_each(?)) AND claim"
        )
        found: dict[str, list[int]] = {}
        for manifest_id, number in self._query(query, _as_json(checksums)):
            found.setdefault(manifest_id, []).append(number)
        return found

    def fate_of_manifest(self, manifest_id: str) -> Fate:
        """Return the fate of a manifest's task. That of a retired or unknown manifest is gone."""
        rows = self._query("SELECT task FROM manifests WHERE id = ? AND task != ''", manifest_id)
        return self.fate_of(rows[0][0]) if rows else Fate.GONE

    def unhashed(self) -> list[tuple[str, str]]:
        """Return task id and manifest id of the manifests in which this node has recorded files that lack digests."""
        return self._query(
            "SELECT task, id FROM manifests WHERE id IN (SELECT id FROM files WHERE unhashed_by != '' AND unhashed_by = ?)",
            self._node,
        )

    def unhashed_numbers(self, manifest_id: str) -> list[int]:
        """Return the numbers of the files that lacked digests when they were last saved."""
        query = "SELECT number FROM files INDEXED BY unhashed WHERE id = ? AND unhashed_by != '' ORDER BY number"
        return [number for (number,) in self._query(query, manifest_id)]

    def last_number(self, manifest_id: str) -> int:
        """Return the highest number of a file; 0 if the manifest is unknown."""
        return self._query("SELECT max(number) FROM files WHERE id = ?", manifest_id)[0][0] or 0

    def pages(self, manifest_id: str) -> list[range]:
        """Return ranges of file numbers that cover the manifest, each small enough for memory. There is at least one."""
        return [
            numbers_of_page(index) for index in range(max(0, self.last_number(manifest_id) - 1) // PAGE_ENTRIES + 1)
        ]

    def changed_after(self, manifest_id: str, cursor: int, limit: int) -> tuple[dict[int, ManifestFile], int]:
        """Return up to `limit` rows that were added or changed after `cursor`, and the next cursor. The first cursor is 0."""
        query = "SELECT rowid, number, data FROM files NOT INDEXED WHERE rowid > ? AND id = ? ORDER BY rowid LIMIT ?"
        rows = self._query(query, cursor, manifest_id, limit)
        return {number: _decode_file(data) for _, number, data in rows}, rows[-1][0] if rows else cursor

    def files_of(
        self, manifest_id: str, numbers: int | Collection[int] = ALL_NUMBERS, *, with_removed: bool = False
    ) -> dict[int, ManifestFile]:
        """Return a manifest's rows by number, by default all. A row whose path now belongs to another file has `claim` 0.

        `with_removed` includes the rows of files that have left their group, which have no name.
        """
        is_taken = "claim AND EXISTS (SELECT 1 FROM files o WHERE o.path = f.path AND o.claim > f.claim)"
        files = {}
        for number, data, has_lost_path in self._select_files(f"number, data, {is_taken}", manifest_id, numbers):
            if (file := _decode_file(data)).name or with_removed:
                files[number] = replace(file, claim=0) if has_lost_path else file
        return files

    def owner_of(self, path: str) -> Owner | None:
        """Return the first of `owners_of`, or None if no manifest has the path."""
        return next(iter(self.owners_of(path)), None)

    def owners_of(self, path: str) -> list[Owner]:
        """Return the rows with the latest claim to a path: first that of the file's writer, then those of its borrowers."""
        rows = self._query(
            "SELECT m.data, number, f.data FROM files f JOIN manifests m USING (id) "
            "WHERE path IN (?, ?) AND claim ORDER BY claim DESC",
            path,
            path.lower(),
        )
        owners = []
        for head_data, number, file_data in rows:
            head = _decode_head(head_data)
            owners.append(
                Owner(head, number, _decode_file(file_data), self.fate_of(head.task) if head.task else Fate.GONE)
            )
        found = [owner for owner in owners if owner.file.path == path or owner.head.ignores_case]
        latest = (owner for owner in found if owner.file.claim == found[0].file.claim)
        return sorted(latest, key=lambda owner: (owner.file.is_borrowed, owner.fate is not Fate.LISTED))

    def row_at(self, head: Manifest, path: str) -> ManifestFile | None:
        """Return a row of the manifest whose file has this path, or lies in a folder with this path."""
        key = path.lower() if head.ignores_case else path
        query = "SELECT data FROM files INDEXED BY by_path WHERE path >= ? AND path < ? AND id = ? AND claim LIMIT 1"
        # "0" is the character after "/", so the second range holds exactly the paths inside the folder.
        rows = self._query(query, key, f"{key}\x01", head.id) or self._query(query, f"{key}/", f"{key}0", head.id)
        return _decode_file(rows[0][0]) if rows else None

    def sample_below(self, dir: str) -> list[ManifestFile]:
        """Return up to 100 rows whose files lie in the folder `dir`. They are random, so that repeated calls reach all."""
        inside = "(path >= ? AND path < ?)"  # See `row_at` for the range.
        rowids = f"SELECT rowid FROM files WHERE ({inside} OR {inside}) AND claim ORDER BY random() LIMIT 100"
        bounds = (f"{key}{end}" for key in (dir, dir.lower()) for end in "/0")
        return [
            _decode_file(data) for (data,) in self._query(f"SELECT data FROM files WHERE rowid IN ({rowids})", *bounds)
        ]

    def note(self, manifest_id: str, number: int, seen: ManifestFile, **findings: Any) -> None:
        """Change fields of a row in this node's index, but not in the journal. Do nothing if the row is no longer as `seen`."""
        query = "UPDATE files SET data = ? WHERE id = ? AND number = ? AND data = ?"
        self._query(query, _encode(replace(seen, **findings)), manifest_id, number, _encode(seen))

    def note_damage(self, manifest_id: str, number: int, seen: ManifestFile, mismatch: str = "") -> None:
        """Record that a file's content has changed although its fingerprint may not show it.

        This goes into the journal, too, so that other nodes of this folder stop trusting the fingerprint.
        """
        with self.current():
            self.note(manifest_id, number, seen, fingerprint="", mismatch=mismatch)
            with suppress(OSError):  # The damage may come from a disk that can't be written either.
                if seen.fingerprint and self.get(manifest_id):
                    self.save([self._load(manifest_id, [number])])

    def save_digests(self, manifest_id: str) -> None:
        """Write the manifest with the digests that the index has got since it was saved."""
        with self.current():
            if numbers := self.unhashed_numbers(manifest_id):
                self.save([self._load(manifest_id, numbers)])

    def save_part(self, head: Manifest, files: Mapping[int, ManifestFile]) -> None:
        """Write these rows of a group's manifest durably. A row without a name marks a file that has left the group."""
        if files:
            self.save([replace(head, numbers=tuple(files), files=tuple(files.values()))])

    def set_aside(self, group: Manifest, files: Sequence[ManifestFile]) -> None:
        """Move rows of a group to a retired manifest, because their numbers go to other files or versions.

        The group can then still recognize these files as its own when they get new numbers.
        """
        if files:
            manifest_id = f"{group.id}-{self.next_stamp()}{_RETIRED}"
            self.save([replace(group, id=manifest_id, task="", files=tuple(files))])

    def paths_set_aside(self, group_id: str) -> list[str]:
        """Return the paths of the rows that `set_aside` has taken from a group."""
        # "." is the character after "-", so the range holds exactly the ids that `set_aside` makes for this group.
        rows = self._query("SELECT data FROM files WHERE id >= ? AND id < ? AND claim", f"{group_id}-", f"{group_id}.")
        return [_decode_file(data).path for (data,) in rows]

    def save(self, manifests: Sequence[Manifest]) -> None:
        """Write the manifests durably, with one fsync. The next query adds them to the index, like those of other nodes."""
        if not manifests:
            return
        with self._lock:
            if self._folder.require_marker() != self._marker or not self._journal:
                own = self._query("SELECT max(name) FROM journals WHERE name GLOB ?", f"{self._node}.*")
                self._journal = own[0][0] or self._new_name()
            size = self._append(self._journal, [replace(manifest, stamp=self.next_stamp()) for manifest in manifests])
            if self._is_current:
                self._read_journals()
            if size > self._max_bytes:
                with suppress(OSError), self.current():  # If the disk is full, the old journal still works.
                    self._compact(size)

    def adopt(self, manifest_id: str, winner: Result) -> None:
        """Record the files of a superseded attempt's manifest as those of the result `winner`, which has the same bytes."""
        with self.current():
            if old := self.get(manifest_id):
                claim = self.next_stamp()
                files = tuple(replace(file, claim=file.claim and claim) for file in self.files_of(old.id).values())
                new = replace(old, id=winner.manifest, attempt=winner.attempt, files=files, former_id=old.id)
                self.save([replace(new, downloader="")])
                self.forget([old.id])

    def hand_over(self, head: Manifest, *, is_deleted: bool) -> None:
        """Pass the ownership of a manifest's files to groups that have borrowed them, before the manifest is forgotten.

        `is_deleted` says that the task was removed with its files. If not, a file goes only to a group that may inherit it
        (`Owner.is_left_to`), because the user wants the file to stay.
        """
        query = (
            "SELECT DISTINCT f.path FROM files f JOIN files o ON o.path = f.path AND o.claim = f.claim AND o.id != f.id "
            "WHERE f.id = ? AND f.claim AND f.number BETWEEN ? AND ?"
        )
        for page in self.pages(head.id):
            with self.current():
                changed: dict[Manifest, dict[int, ManifestFile]] = {}
                for (path,) in self._query(query, head.id, page.start, page.stop - 1):
                    for borrower in _after_hand_over(head, self.owners_of(path), self.next_stamp(), is_deleted):
                        changed.setdefault(borrower.head, {})[borrower.number] = borrower.file
                for group, files in changed.items():
                    self.save_part(group, files)

    def forget(self, manifest_ids: Iterable[str], retire: Container[str] = ()) -> None:
        """Remove manifests. Their paths don't go back to earlier owners, because the files may still be there.

        For the task ids in `retire`, whose files stay, a retired manifest is kept so that a later download may overwrite
        them.
        """
        query = (
            "SELECT o.id, o.number FROM files f JOIN files o ON o.path = f.path AND o.claim BETWEEN 1 AND f.claim - 1 "
            "WHERE f.id = ?"
        )
        with self.current():
            forgotten = list(filter(None, map(self.get, manifest_ids)))
            earlier: dict[str, set[int]] = {}
            for manifest in forgotten:
                if manifest.moves:
                    continue
                for other, number in self._query(query, manifest.id):
                    earlier.setdefault(other, set()).add(number)
            changed = [without_claims(self._load(other, numbers), numbers) for other, numbers in earlier.items()]
            retired = [
                self._retired(manifest) for manifest in forgotten if manifest.task in retire and not manifest.moves
            ]
            self.save([*changed, *retired, *(Manifest(id=manifest.id, task="") for manifest in forgotten)])

    def _retired(self, manifest: Manifest) -> Manifest:
        return Manifest(
            id=retired_id(manifest.id),
            task="",
            files=tuple(
                file for file in self.files_of(manifest.id, range(1, MAX_RETIRED_FILES + 1)).values() if file.claim
            ),
            ignores_case=manifest.ignores_case,
            naming=manifest.naming,
        )

    def close(self) -> None:
        """Close the index. The next call opens it again."""
        with self._lock:
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    @property
    def _index(self) -> Path:
        """The path of the index. Another version in its name makes the node build it again from the journals."""
        return self._data_folder / f"files-v3-{self._marker}.sqlite"

    def _connect(self) -> sqlite3.Connection:
        if (marker := self._folder.require_marker()) != self._marker:
            self.close()
            self._marker, self._journal, self._max_bytes = marker, "", 0
        if self._connection is None:
            # Use the disk reserve if necessary: without the index, a node on a full disk could neither send nor delete files.
            self._connection = with_reserve(self._data_folder, self._open_index, keep=0)
            self._stamp = max(self._stamp, self._query("SELECT max(stamp) FROM manifests")[0][0] or 0)
        return self._connection

    def _open_index(self) -> sqlite3.Connection:
        connection = sqlite3.connect(self._index, check_same_thread=False, cached_statements=32)
        try:
            connection.executescript(_SCHEMA)
        except sqlite3.Error:
            connection.close()
            raise
        return connection

    def _delete_index(self) -> None:
        log.warning("file index damaged, rebuilding it", path=str(self._index))
        self.close()
        for suffix in ("", "-wal", "-shm"):
            Path(f"{self._index}{suffix}").unlink(missing_ok=True)

    def _query(self, query: str, *values: object) -> list[Any]:
        with self.current():
            assert self._connection is not None
            return self._connection.execute(query, values).fetchall()

    def _select_files(self, columns: str, manifest_id: str, numbers: int | Collection[int]) -> list[Any]:
        query = f"SELECT {columns} FROM files f WHERE id = ? AND number {{}} ORDER BY number"
        if isinstance(numbers, int):
            numbers = range(numbers, numbers + 1)
        if isinstance(numbers, range):
            return self._query(query.format("BETWEEN ? AND ?"), manifest_id, numbers.start, numbers.stop - 1)
        return self._query(query.format("IN (SELECT value FROM json_each(?))"), manifest_id, _as_json(numbers))

    def _load(self, manifest_id: str, numbers: Collection[int] = ()) -> Manifest:
        """Return a whole manifest. For a group, return the part with these `numbers`."""
        head = _decode_head(self._query("SELECT data FROM manifests WHERE id = ?", manifest_id)[0][0])
        rows = self._select_files("number, data", manifest_id, numbers if head.has_parts else ALL_NUMBERS)
        files = tuple(_decode_file(data) for _, data in rows)
        return replace(head, files=files, numbers=tuple(number for number, _ in rows) if head.has_parts else ())

    def _parts_of(self, manifest_id: str) -> Iterator[Manifest]:
        for first in range(1, self.last_number(manifest_id) + 1, ROWS_PER_LINE):
            if (part := self._load(manifest_id, range(first, first + ROWS_PER_LINE))).files:
                yield part

    def _read_journals(self) -> None:
        """Add the lines that are new in the journals of all nodes to the index."""
        offsets = dict(self._query("SELECT name, offset FROM journals"))
        try:
            names = {name for name in os.listdir(self._journals) if name.endswith(_SUFFIX)}
        except FileNotFoundError:
            names = set()
        for name in offsets.keys() - names:
            self._query("DELETE FROM journals WHERE name = ?", name)
        for name in names:
            # Another node may have just rewritten its journal, or belong to a user whose files this one can't read either.
            with suppress(FileNotFoundError, PermissionError), open(self._journals / name, "rb") as journal:
                offset, size = offsets.get(name, 0), os.fstat(journal.fileno()).st_size
                if size == offset and name in offsets:
                    continue
                offset = journal.seek(
                    offset if offset <= size else 0
                )  # A journal that has shrunk was restored from a backup.
                while lines := [line for line in journal.readlines(_READ_BYTES) if line.endswith(b"\n")]:
                    offset = journal.seek(offset + sum(map(len, lines)))
                    self._apply(lines, name.partition(".")[0])
                self._query("REPLACE INTO journals VALUES (?, ?)", name, offset)

    def _apply(self, lines: list[bytes], writer: str) -> None:
        """Add journal lines of the node `writer` to the index, where they are the latest version of a manifest or row.

        This uses few SQL statements, because each one releases the GIL.
        """
        latest: dict[str, tuple[Manifest, int]] = {}
        parts = []
        for line in lines:
            with suppress(ValueError, msgspec.MsgspecError):  # The line is empty, or a crash has cut it short.
                manifest = _decode_line(line)
                integers = (manifest.stamp, *manifest.numbers, *(file.claim for file in manifest.files))
                if min(integers) < 0 or max(integers) >= 1 << 63 or max(manifest.numbers, default=0) > MAX_ENTRIES:
                    continue
                self._stamp = max(self._stamp, manifest.stamp)
                if manifest.numbers:
                    parts.append(manifest)
                elif manifest.stamp >= latest.get(manifest.id, (manifest,))[0].stamp:
                    latest[manifest.id] = manifest, len(line)
        query = "SELECT id, whole_stamp FROM manifests WHERE id IN (SELECT value FROM json_each(?))"
        whole_stamps = dict(self._query(query, _as_json({*latest, *(part.id for part in parts)})))
        for manifest, length in latest.values():
            if manifest.stamp > whole_stamps.get(manifest.id, -1):
                if manifest.id in whole_stamps:
                    self._query("DELETE FROM files WHERE id = ? AND stamp < ?", manifest.id, manifest.stamp)
                    self._query("UPDATE manifests SET whole_stamp = ? WHERE id = ?", manifest.stamp, manifest.id)
                whole_stamps[manifest.id] = manifest.stamp
                self._index_line(manifest, writer, length, manifest.stamp)
        for part in parts:
            # Skip parts from before their manifest was forgotten, which another node's journal may still have.
            if part.stamp > (whole_stamp := whole_stamps.get(part.id, -1)):
                self._index_line(part, writer, 0, whole_stamp)

    def _index_line(self, manifest: Manifest, writer: str, length: int, whole_stamp: int) -> None:
        """Index the head and the rows of one journal line, unless the index has later versions.

        `length` is the line's size in bytes. `whole_stamp` is the stamp of the manifest's latest line that is not a part.
        """
        head = _encode(replace(manifest, files=(), numbers=()))
        self._insert(
            "manifests",
            "id = column1",
            [(manifest.id, manifest.task, manifest.stamp, writer, length, whole_stamp, head)],
        )
        needs_digests = bool(manifest.task) and not manifest.moves
        rows = []
        for number, file in manifest.numbered_files:
            path = file.path.lower() if manifest.ignores_case else file.path
            # A file without a name has left its group, so nobody will ask for its digests.
            unhashed_by = writer if needs_digests and file.name and not file.is_hashed else ""
            rows.append(
                (manifest.id, number, manifest.stamp, path, file.claim, unhashed_by, file.checksum, _encode(file))
            )
        for start in range(0, len(rows), _ROWS_PER_STATEMENT):
            self._insert("files", "id = column1 AND number = column2", rows[start : start + _ROWS_PER_STATEMENT])

    def _insert(self, table: str, same_key: str, rows: Sequence[tuple[object, ...]]) -> None:
        """Insert or replace rows, unless the table has their key with the same or a later stamp."""
        placeholders = ", ".join("?" * len(rows[0]))
        values = ", ".join([f"({placeholders})"] * len(rows))
        is_known = f"EXISTS (SELECT 1 FROM {table} WHERE {same_key} AND stamp >= column3)"
        self._query(
            f"REPLACE INTO {table} SELECT * FROM (VALUES {values}) WHERE NOT {is_known}", *chain.from_iterable(rows)
        )

    def _new_name(self) -> str:
        return f"{self._node}.{self.next_stamp():020}{_SUFFIX}"

    def _append(self, name: str, manifests: Iterable[Manifest]) -> int:
        """Append manifests to the journal `name` and sync it. Return its new size in bytes."""
        if is_new := not os.path.exists(self._journals / name):
            self._folder.make_shared(self._journals)
        with open(self._journals / name, "ab") as journal:
            journal.write(b"\n")  # Begin with a newline, in case a crash has cut the last line short.
            journal.writelines(msgspec.json.encode(manifest) + b"\n" for manifest in manifests)
            journal.flush()
            sync(journal.fileno())
            if is_new:
                sync_path(self._journals)
            return journal.tell()

    def _compact(self, size: int) -> None:
        """Rewrite this node's journal of `size` bytes, if most of it is obsolete."""
        # In a shared folder, the lines that forget manifests must stay. Otherwise a forgotten manifest would come back from
        # another node's journal, or stay in that node's index.
        others = self._query("SELECT 1 FROM journals WHERE name NOT GLOB ?", f"{self._node}.*")
        is_shared = bool(others) or self._folder.has_other_nodes()
        live = {}
        room_for_retired = MAX_RETIRED_BYTES
        # Keep all groups, because each node that shares the folder may have written the latest version of some rows.
        groups = dict(self._query("SELECT id, whole_stamp FROM manifests WHERE id = task"))
        query = "SELECT id, task, bytes FROM manifests WHERE writer = ? AND id != task ORDER BY stamp DESC"
        for manifest_id, task, length in self._query(query, self._node):
            if manifest_id.endswith(_RETIRED):
                room_for_retired -= length
                stays = room_for_retired >= 0
            else:
                stays = bool(task) or is_shared
            if stays:
                live[manifest_id] = length
        # A row of a group is written twice, and takes about twice as much space in the journal as in the index.
        query = "SELECT 2 * total(length(data)) FROM files WHERE id IN (SELECT value FROM json_each(?))"
        group_bytes = int(self._query(query, _as_json(groups))[0][0])
        self._max_bytes = 3 * (sum(live.values()) + group_bytes) + MIN_JOURNAL_BYTES
        if size <= self._max_bytes:
            return
        self._journal = ""
        name = self._new_name()
        old_journals = self._query("SELECT name FROM journals WHERE name GLOB ?", f"{self._node}.*")
        # If a group was forgotten and has come back, other nodes may still have its earlier rows.
        forgotten = [Manifest(id=group, task="", stamp=stamp) for group, stamp in groups.items() if stamp >= 0]
        indexed_bytes = self._append(name, chain(forgotten, *map(self._parts_of, groups)))
        self._append(name, map(self._load, live))
        self._query("REPLACE INTO journals VALUES (?, ?)", name, indexed_bytes)
        for (old,) in old_journals:
            (self._journals / old).unlink(missing_ok=True)
        # Drop retired and forgotten manifests from the index. Those that were kept are read again from the new journal.
        self._query(
            "DELETE FROM files WHERE id IN (SELECT id FROM manifests WHERE task = '' AND writer = ?)", self._node
        )
        self._query("DELETE FROM manifests WHERE task = '' AND writer = ?", self._node)
        self._read_journals()


def _after_hand_over(head: Manifest, owners: list[Owner], claim: int, is_deleted: bool) -> list[Owner]:
    """Return the updated rows of the groups that have borrowed a file of `head`, one of which becomes its owner.

    `owners` are those of the file's path. The result is empty if no group gets the file.
    """
    if not owners or owners[0].head.id != head.id or owners[0].file.is_borrowed:
        return []
    writer = owners[0]
    borrowers = [owner for owner in owners[1:] if owner.head.has_parts and owner.fate is Fate.LISTED]
    heir = next((owner for owner in borrowers if is_deleted or writer.is_left_to(owner.head)), None)
    if heir is None:
        return []
    changed = []
    for owner in borrowers:
        file = replace(owner.file, claim=claim)
        if owner is heir:
            file = replace(file, is_borrowed=False, written_by=writer.file.written_by or head.id)
        changed.append(owner._replace(file=file))
    return changed


def retired_id(manifest_id: str) -> str:
    """Return the id that a manifest gets when its task is removed without its files."""
    return manifest_id + _RETIRED


def _as_json(ids: Iterable[str | int]) -> str:
    return msgspec.json.encode(list(ids)).decode()


def without_claims(manifest: Manifest, numbers: set[int]) -> Manifest:
    """Return the manifest with these files marked as no longer owning their paths.

    A retired manifest drops their rows instead, so that old rows for one path don't pile up.
    """
    files = (replace(file, claim=0) if number in numbers else file for number, file in manifest.numbered_files)
    return replace(manifest, files=tuple(file for file in files if file.claim or manifest.task))
