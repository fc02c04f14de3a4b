"""Manifests: what the finished files in a download folder contain, and where they are. Blocking.

They are kept in the folder, so that every node that has it knows its files. Each node appends to a journal of its own, one
manifest per line, because locks don't work on every network share. The latest line about a manifest counts. Each node reads
all journals into an SQLite index in its data folder, which it can rebuild at any time.
"""

import errno
import os
import sqlite3
import threading
import time
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import structlog
from msgspec.structs import replace

from ariacluster.domain.name_conflicts import Naming
from ariacluster.domain.task import Result
from ariacluster_node.storage.download_folder import DownloadFolder
from ariacluster_node.storage.interface import BLOCK_BYTES, DIGEST_BYTES
from ariacluster_node.storage.safe_paths import sync_path

log = structlog.get_logger()

_SUFFIX = ".jsonl"

_READ_BYTES = 1 << 20

MIN_JOURNAL_BYTES = 1 << 20
"""A journal is rewritten when its obsolete lines take this much more than twice the space of the others."""

_RETIRED = "-retired"
"""Ends the id of a manifest that has outlived its task. It only proves that the cluster has published its files."""

MAX_RETIRED_BYTES = 8 << 20
"""A node keeps this much of the latest ones: about 20,000 small downloads, or the digests of 800 GB."""

_SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS journals (name TEXT PRIMARY KEY, offset INTEGER);
CREATE TABLE IF NOT EXISTS manifests (
  id TEXT PRIMARY KEY, task TEXT, stamp INTEGER, writer TEXT, bytes INTEGER, is_hashed INTEGER, data BLOB);
CREATE INDEX IF NOT EXISTS by_task ON manifests (task);
CREATE INDEX IF NOT EXISTS unhashed ON manifests (writer) WHERE NOT is_hashed;
CREATE TABLE IF NOT EXISTS files (id TEXT, number INTEGER, path TEXT, claim INTEGER, data BLOB, PRIMARY KEY (id, number));
CREATE INDEX IF NOT EXISTS by_path ON files (path);
"""


class ManifestFile(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A finished file. `name`: its own path below the task's `dir`. `size` in bytes, `modified` in ns since the epoch.
    `digests`: the SHA-256 of each block that has been hashed so far, as in Syncthing. `checksum`: the user's, as
    `TYPE=DIGEST`; it stands in for them until then.

    The other fields describe it in this folder. `path`: below the download folder. `claim`: when it got that path; the latest
    claim owns a path, and 0 owns none. `fingerprint` and `mismatch`: the file's status when it was last found intact, and
    changed. `is_doubted`: its fingerprint changed before it was hashed, so the digests may be those of an edited file.
    `is_borrowed`: it was there already, so it is never deleted. If it is another manifest's, both have the same claim.
    """

    name: str
    size: int
    modified: int
    digests: bytes = b""
    checksum: str = ""
    path: str = ""
    claim: int = 0
    fingerprint: str = ""
    mismatch: str = ""
    is_doubted: bool = False
    is_borrowed: bool = False

    @property
    def is_hashed(self) -> bool:
        return len(self.digests) // DIGEST_BYTES * BLOCK_BYTES >= self.size


class Move(msgspec.Struct, frozen=True, omit_defaults=True):
    """A rename that publishes one file, or a folder that is put together in `tree`. `staged`: its files by number. `wanted`:
    the target before it got a number. All paths are below the download folder. `replaces`: the fingerprint of
    the file at the target, if that is to be overwritten."""

    target: str
    staged: dict[int, str]
    wanted: str
    tree: str = ""
    replaces: str = ""


class Manifest(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The files that one attempt of a task has downloaded, numbered from 1. It has the same `id` in every folder.

    `moves`: set until the files are in place. `downloader`: the node whose staging folder they come from, for which this is the
    receipt. `content` and `files_hash`: see `PublishRequest`. `stamp` orders its versions. One without files is forgotten.
    `ignores_case`: its disk is case-insensitive. `former_id`: the id under which its files were published, see `adopt`.
    """

    id: str
    task: str
    attempt: int = 0
    dir: str = ""
    files: tuple[ManifestFile, ...] = ()
    moves: tuple[Move, ...] = ()
    downloader: str = ""
    content: int | None = None
    files_hash: int = 0
    stamp: int = 0
    ignores_case: bool = False
    former_id: str = ""
    naming: Naming = Naming()


class Owner(NamedTuple):
    """The file that was published at a path last. `head`: its manifest without the files."""

    head: Manifest
    number: int
    file: ManifestFile


_encode = msgspec.msgpack.Encoder().encode
_decode_file = msgspec.msgpack.Decoder(ManifestFile).decode
_decode_head = msgspec.msgpack.Decoder(Manifest).decode
_decode_line = msgspec.json.Decoder(Manifest).decode


class Manifests:
    """The manifests of `folder`, with their index in `data_folder`. Raises `OSError`, and `Unavailable` if it is away."""

    def __init__(self, folder: DownloadFolder, data_folder: Path) -> None:
        self._folder = folder
        self._node = folder.staging.name
        self._journals = folder.staging.with_name("manifests")
        self._data_folder = data_folder
        self._lock = threading.RLock()
        self._is_current = False
        self._connection: sqlite3.Connection | None = None
        self._marker = self._journal = ""
        self._stamp = self._max_bytes = 0

    @contextmanager
    def current(self) -> Iterator[None]:
        """Read what other nodes have written, and keep this node's other threads from changing anything in the block."""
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
                        # The journals can be read again, and deleting files must work on a full disk.
                        with suppress(sqlite3.OperationalError):
                            connection.commit()
            except sqlite3.Error as error:
                if type(error) is sqlite3.DatabaseError:  # its subclasses don't mean that the file is damaged
                    self._delete_index()
                raise OSError(errno.EIO, str(error), str(self._index)) from error
            finally:
                self._is_current = False

    def next_stamp(self) -> int:
        """Return a number that is larger than all that this node has seen, whatever the clocks of the others say."""
        with self._lock:
            self._stamp = max(self._stamp + 1, time.time_ns())
            return self._stamp

    def get(self, manifest_id: str) -> Manifest | None:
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
        """Return the task and the id of every manifest."""
        return self._query("SELECT task, id FROM manifests WHERE task != ''")

    def unhashed(self) -> list[tuple[str, str]]:
        """The same for those that this node has written last, and that lack digests."""
        return self._query("SELECT task, id FROM manifests WHERE NOT is_hashed AND writer = ?", self._node)

    def files_of(self, manifest_id: str, number: int | None = None) -> dict[int, ManifestFile]:
        """Return all files by number, or only one. Those whose path has a later claim have none."""
        rows = self._query(
            "SELECT number, data, EXISTS (SELECT 1 FROM files o WHERE o.path = f.path AND o.claim > f.claim) "
            "FROM files f WHERE id = ? AND number BETWEEN ? AND ? ORDER BY number",
            manifest_id,
            *((1, 1 << 62) if number is None else (number, number)),
        )
        return {
            n: replace(_decode_file(data), claim=0) if is_taken else _decode_file(data) for n, data, is_taken in rows
        }

    def owner_of(self, path: str) -> Owner | None:
        return next(iter(self.owners_of(path)), None)

    def owners_of(self, path: str) -> list[Owner]:
        """Return the files with the latest claim to the path. Those that are borrowed or retired come last."""
        rows = self._query(
            "SELECT m.data, number, f.data FROM files f JOIN manifests m USING (id) "
            "WHERE path IN (?, ?) AND claim ORDER BY claim DESC",
            path,
            path.lower(),
        )
        owners = (Owner(_decode_head(head), number, _decode_file(file)) for head, number, file in rows)
        found = [owner for owner in owners if owner.file.path == path or owner.head.ignores_case]
        latest = (owner for owner in found if owner.file.claim == found[0].file.claim)
        return sorted(latest, key=lambda owner: (not owner.head.task, owner.file.is_borrowed))

    def note(self, manifest_id: str, number: int, seen: ManifestFile, **findings: Any) -> None:
        """Change fields of a file in the index only, unless it is no longer as it was `seen`."""
        query = "UPDATE files SET data = ? WHERE id = ? AND number = ? AND data = ?"
        self._query(query, _encode(replace(seen, **findings)), manifest_id, number, _encode(seen))

    def note_damage(self, manifest_id: str, number: int, seen: ManifestFile, mismatch: str = "") -> None:
        """Note that a file has changed although its fingerprint may not show it, also for the other nodes of this folder."""
        with self.current():
            self.note(manifest_id, number, seen, fingerprint="", mismatch=mismatch)
            with suppress(OSError):  # the disk may be the cause
                if seen.fingerprint and (manifest := self.get(manifest_id)):
                    self.save([manifest])

    def save_digests(self, manifest_id: str) -> None:
        """Write the manifest with the digests that the index has got since it was saved."""
        with self.current():
            if self._query("SELECT 1 FROM manifests WHERE id = ? AND NOT is_hashed", manifest_id):
                self.save([self._load(manifest_id)])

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
                with suppress(OSError), self.current():  # the disk may be full, and the old journal is as good
                    self._compact(size)

    def adopt(self, manifest_id: str, winner: Result) -> None:
        """Give the files of a manifest to the attempt that has won with the same bytes."""
        with self.current():
            if old := self.get(manifest_id):
                claim = self.next_stamp()
                files = tuple(replace(file, claim=file.claim and claim) for file in self.files_of(old.id).values())
                new = replace(old, id=winner.manifest, attempt=winner.attempt, files=files, former_id=old.id)
                self.save([replace(new, downloader="")])
                self.forget([old.id])

    def forget(self, manifest_ids: Iterable[str], retire: Container[str] = ()) -> None:
        """Remove manifests. Their paths don't go back to earlier owners, because the files may stay there.
        `retire`: the tasks whose files do stay, so that a later download may overwrite them."""
        query = (
            "SELECT o.id, o.number FROM files f JOIN files o ON o.path = f.path AND o.claim BETWEEN 1 AND f.claim - 1 "
            "WHERE f.id = ?"
        )
        with self.current():
            forgotten = list(filter(None, map(self.get, manifest_ids)))
            earlier: dict[str, set[int]] = {}
            for manifest in forgotten:
                for other, number in () if manifest.moves else self._query(query, manifest.id):
                    earlier.setdefault(other, set()).add(number)
            changed = [without_claims(self._load(other), numbers) for other, numbers in earlier.items()]
            retired = [self._retired(one) for one in forgotten if one.task in retire and not one.moves]
            self.save([*changed, *retired, *(Manifest(id=manifest.id, task="") for manifest in forgotten)])

    def _retired(self, manifest: Manifest) -> Manifest:
        return Manifest(
            id=manifest.id + _RETIRED,
            task="",
            files=tuple(file for file in self.files_of(manifest.id).values() if file.claim),
            ignores_case=manifest.ignores_case,
            naming=manifest.naming,
        )

    def close(self) -> None:
        with self._lock:
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    @property
    def _index(self) -> Path:
        return self._data_folder / f"files-{self._marker}.sqlite"

    def _connect(self) -> sqlite3.Connection:
        if (marker := self._folder.require_marker()) != self._marker:
            self.close()
            self._marker, self._journal, self._max_bytes = marker, "", 0
        if self._connection is None:
            connection = self._connection = sqlite3.connect(self._index, check_same_thread=False)
            try:
                connection.executescript(_SCHEMA)
            except sqlite3.Error:
                self.close()
                raise
            self._stamp = max(self._stamp, self._query("SELECT max(stamp) FROM manifests")[0][0] or 0)
        return self._connection

    def _delete_index(self) -> None:
        log.warning("file index damaged, rebuilding it", path=str(self._index))
        self.close()
        for suffix in ("", "-wal", "-shm"):
            Path(f"{self._index}{suffix}").unlink(missing_ok=True)

    def _query(self, query: str, *values: object) -> list[Any]:
        with self.current():
            assert self._connection is not None
            return self._connection.execute(query, values).fetchall()

    def _load(self, manifest_id: str) -> Manifest:
        [(head,)] = self._query("SELECT data FROM manifests WHERE id = ?", manifest_id)
        files = self._query("SELECT data FROM files WHERE id = ? ORDER BY number", manifest_id)
        return replace(_decode_head(head), files=tuple(_decode_file(one) for (one,) in files))

    def _read_journals(self) -> None:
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
                offset = journal.seek(offset if offset <= size else 0)  # it may have been restored from a backup
                while lines := [line for line in journal.readlines(_READ_BYTES) if line.endswith(b"\n")]:
                    offset = journal.seek(offset + sum(map(len, lines)))
                    self._apply(lines, name.partition(".")[0])
                self._query("REPLACE INTO journals VALUES (?, ?)", name, offset)

    def _apply(self, lines: list[bytes], writer: str) -> None:
        """Index the latest version of each manifest. Use few statements, because each one releases the GIL."""
        latest: dict[str, tuple[Manifest, int]] = {}
        for line in lines:
            with suppress(ValueError, msgspec.MsgspecError):  # empty, or cut short by a crash
                manifest = _decode_line(line)
                is_valid = all(0 <= n < 1 << 63 for n in (manifest.stamp, *(file.claim for file in manifest.files)))
                if is_valid and manifest.stamp >= latest.get(manifest.id, (manifest,))[0].stamp:
                    latest[manifest.id] = manifest, len(line)
        known = dict(
            self._query(
                "SELECT id, stamp FROM manifests WHERE id IN (SELECT value FROM json_each(?))", _as_json(latest)
            )
        )
        assert self._connection is not None
        for manifest, length in (one for one in latest.values() if one[0].stamp > known.get(one[0].id, -1)):
            self._stamp = max(self._stamp, manifest.stamp)
            is_hashed = bool(manifest.moves) or not manifest.task or all(file.is_hashed for file in manifest.files)
            values = manifest.task, manifest.stamp, writer, length, is_hashed, _encode(replace(manifest, files=()))
            self._connection.execute("REPLACE INTO manifests VALUES (?, ?, ?, ?, ?, ?, ?)", (manifest.id, *values))
            if manifest.id in known:
                self._connection.execute("DELETE FROM files WHERE id = ?", (manifest.id,))
            rows = (
                (manifest.id, n, one.path.lower() if manifest.ignores_case else one.path, one.claim, _encode(one))
                for n, one in enumerate(manifest.files, 1)
            )
            self._connection.executemany("INSERT INTO files VALUES (?, ?, ?, ?, ?)", rows)

    def _new_name(self) -> str:
        return f"{self._node}.{self.next_stamp():020}{_SUFFIX}"

    def _append(self, name: str, manifests: Iterable[Manifest]) -> int:
        """Return the size of the journal."""
        if is_new := not os.path.exists(self._journals / name):
            self._folder.make_shared(self._journals)
        with open(self._journals / name, "ab") as journal:
            journal.write(b"\n")  # ends a line that a crash has cut short
            journal.writelines(msgspec.json.encode(manifest) + b"\n" for manifest in manifests)
            journal.flush()
            os.fsync(journal.fileno())
            if is_new:
                sync_path(self._journals)
            return journal.tell()

    def _compact(self, size: int) -> None:
        """Rewrite this node's journal of `size` bytes, if most of it is obsolete."""
        # A forgotten manifest would come back from another node's journal, or stay in its index.
        others = self._query("SELECT 1 FROM journals WHERE name NOT GLOB ?", f"{self._node}.*")
        is_shared, live, room = bool(others) or self._folder.has_other_nodes(), {}, MAX_RETIRED_BYTES
        query = "SELECT id, task, bytes FROM manifests WHERE writer = ? ORDER BY stamp DESC"
        for manifest_id, task, length in self._query(query, self._node):
            if is_retired := manifest_id.endswith(_RETIRED):
                room -= length
            if room >= 0 if is_retired else task or is_shared:
                live[manifest_id] = length
        self._max_bytes = 3 * sum(live.values()) + MIN_JOURNAL_BYTES
        if size <= self._max_bytes:
            return
        self._journal = ""
        self._append(self._new_name(), map(self._load, live))
        for (old,) in self._query("SELECT name FROM journals WHERE name GLOB ?", f"{self._node}.*"):
            (self._journals / old).unlink(missing_ok=True)
        # Those that still count are read again from the new journal.
        self._query(
            "DELETE FROM files WHERE id IN (SELECT id FROM manifests WHERE task = '' AND writer = ?)", self._node
        )
        self._query("DELETE FROM manifests WHERE task = '' AND writer = ?", self._node)
        self._read_journals()


def _as_json(ids: Iterable[str]) -> str:
    return msgspec.json.encode(list(ids)).decode()


def without_claims(manifest: Manifest, numbers: set[int]) -> Manifest:
    """Return the manifest with these files as missing. A retired one drops them, so that a path's history stays short."""
    files = (replace(file, claim=0) if number in numbers else file for number, file in enumerate(manifest.files, 1))
    return replace(manifest, files=tuple(file for file in files if file.claim or manifest.task))
