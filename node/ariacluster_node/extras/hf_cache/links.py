"""Make and remove this node's links in the cache of Hugging Face (huggingface.co/docs/hub/local-cache).

A file has two links, like those that the `hf` program makes: its pointer `snapshots/COMMIT/PATH` leads to its blob `blobs/OID`,
and the blob leads to its pin in the download folder (`storage/pins.py`). The pin protects the real file, because some versions
of `hf` delete what they find at the end of all links. On Windows, users can't make symbolic links. There the pointer is a
hard link to the pin, and there is no blob, as when `hf` downloads a file itself.

A link is recorded in a ledger (SQLite) before it is made, and forgotten after it is removed. Everything else in the cache is
the user's. The functions here block, and raise `OSError`.
"""

import errno
import os
import sqlite3
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from ariacluster.domain.task import Task
from ariacluster.host import files
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.pins import NoHardLinks, Pins

_SCHEMA = """
CREATE TABLE IF NOT EXISTS snapshots (task TEXT PRIMARY KEY, repository TEXT, data BLOB);
CREATE TABLE IF NOT EXISTS refs (path TEXT PRIMARY KEY, own_commit TEXT, former_commit TEXT);
CREATE TABLE IF NOT EXISTS links (
  task TEXT, number INTEGER, changed_at INTEGER, repository TEXT, pointer TEXT, blob TEXT, pin TEXT, borrows_blob INTEGER,
  PRIMARY KEY (task, pointer));
CREATE INDEX IF NOT EXISTS by_number ON links (task, number);
CREATE INDEX IF NOT EXISTS by_blob ON links (blob, pointer);
"""


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The folder `snapshots/COMMIT` in the cache into which a group's files are linked."""

    group: Task
    """The group as it was when it was linked. It is stored because the links stay if it is removed without its files."""
    repository: str
    """The full path of the folder `models--ORG--NAME`."""
    commit: str
    ref: str
    """The branch or tag that the hub has resolved to the commit.

    It is empty if the group's URL names the commit itself, or if the group's links could be removed only in part.
    """
    is_part: bool = False
    """Whether the group has only some files of the repository, because its URL names a path or it has include patterns."""

    @property
    def rank(self) -> tuple[bool, bool, bool, int]:
        """A sort key for the snapshots that compete for a ref; the highest gets it.

        The broadest selection of files wins, because a model doesn't load from a part. Among equals, the latest wins.
        """
        spec = self.group.spec.group
        assert spec is not None
        # `spec.tree` is only set if the URL names the whole repository.
        return not self.is_part, bool(spec.tree), not spec.exclude, spec.listing.listed_at

    @property
    def folder(self) -> Path:
        """The full path of the snapshot's folder."""
        return Path(self.repository, "snapshots", self.commit)


class Link(NamedTuple):
    """The two symbolic links of one file in the cache: `pointer` leads to `blob`, and that to `pin`. All paths are absolute."""

    task: str
    number: int
    changed_at: int
    """The version of the file; see `ManifestFile`."""
    repository: str
    pointer: str
    blob: str
    pin: str
    borrows_blob: bool = False
    """Whether the blob existed before, so that only the pointer belongs to this node."""


class CacheLinks:
    """Makes and removes this node's links in the cache, and records them in the SQLite file `ledger`."""

    def __init__(self, ledger: Path, pins: Pins) -> None:
        self._pins = pins
        self._path = ledger
        self._lock = threading.RLock()
        self._connection: sqlite3.Connection | None = None
        self._removed: defaultdict[str, list[Link]] = defaultdict(list)
        """The links that were removed since the last `tidy`, by group id."""

    def snapshots(self) -> dict[str, Snapshot]:
        """Return the snapshots by the id of their group."""
        with self._lock:
            if not self._path.exists():
                return {}
            with self._ledger() as ledger:
                rows = ledger.execute("SELECT task, data FROM snapshots").fetchall()
        return {task_id: msgspec.msgpack.decode(data, type=Snapshot) for task_id, data in rows}

    def add(self, snapshot: Snapshot, links: Sequence[tuple[Link, ManifestFile]]) -> None:
        """Record the snapshot, and link those of its files that still have their fingerprints. May raise `NoHardLinks`."""
        with self._ledger() as ledger:
            _record(ledger, snapshot)
            for link, _ in links:
                values = link._replace(borrows_blob=self._borrows_blob(link))
                ledger.execute("REPLACE INTO links VALUES (?, ?, ?, ?, ?, ?, ?, ?)", values)
            ledger.commit()
            for link, file in links:
                if not self._pins.add(Path(link.pin), file):
                    continue
                if files.may_make_symlinks():
                    _make_link(link.blob, link.pin)
                    _make_link(link.pointer, _first_hop(link))
                else:
                    self._add_hard_link(link)

    def remove(self, task_id: str, numbers: range, stays: Callable[[Link], bool]) -> int:
        """Remove a group's links for these file numbers, unless `stays` accepts them. Return how many remaining links work."""
        working = 0
        with self._ledger():
            for link in self._select("task = ? AND number BETWEEN ? AND ?", task_id, numbers.start, numbers.stop - 1):
                if stays(link):
                    working += os.path.exists(link.pointer)
                    continue
                try:
                    self._unlink(link)
                except OSError:
                    # Windows can't delete a model that a program has loaded. No client may find the rest of it by its name.
                    self._give_up_ref(link)
                    raise
        return working

    def last_number(self, task_id: str) -> int:
        """Return the highest number of a linked file; 0 if the group has no links."""
        with self._ledger() as ledger:
            return ledger.execute("SELECT max(number) FROM links WHERE task = ?", [task_id]).fetchone()[0] or 0

    def tidy(self, task_id: str) -> bool:
        """Remove what a group's removed links have left dangling. Return whether it has links left; if not, forget it.

        `hf cache` ignores a whole repository if it has a dangling pointer or ref, and `hf` may have made its own pointers
        to this node's blobs.
        """
        with self._ledger() as ledger:
            removed = self._removed[task_id]
            for repository in {link.repository for link in removed}:
                _remove_dangling(
                    Path(repository, "snapshots"), [link for link in removed if link.repository == repository]
                )
                self._restore_refs(Path(repository))
                self.write_refs(repository)
                _remove_if_unused(Path(repository))
            del self._removed[task_id]
            if self.last_number(task_id):
                return True
            ledger.execute("DELETE FROM snapshots WHERE task = ?", [task_id])
            return False

    def write_refs(self, repository: str) -> None:
        """Point each branch or tag of a repository to this node's snapshot with the broadest selection of files.

        A ref stays as it is if the program `hf` has written it later, or has more files for its own commit.
        """
        with self._ledger() as ledger:
            rows = ledger.execute("SELECT data FROM snapshots WHERE repository = ?", [repository]).fetchall()
            snapshots = (msgspec.msgpack.decode(data, type=Snapshot) for (data,) in rows)
            best = {
                snapshot.ref: snapshot
                for snapshot in sorted(snapshots, key=lambda snapshot: snapshot.rank)
                if snapshot.ref and snapshot.folder.is_dir() and self.last_number(snapshot.group.id)
            }
            for snapshot in best.values():
                self._write_ref(ledger, snapshot)

    def close(self) -> None:
        """Close the ledger. The next call opens it again."""
        with self._lock:
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    @contextmanager
    def _ledger(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection to the ledger under the lock, and commit afterwards, even if the block fails halfway."""
        with self._lock:
            try:
                if self._connection is None:
                    self._connection = sqlite3.connect(self._path, check_same_thread=False)
                    self._connection.executescript(_SCHEMA)
                connection = self._connection
                try:
                    yield connection
                finally:
                    connection.commit()
            except sqlite3.Error as error:
                self.close()
                # Only a plain `DatabaseError` means that the SQLite file is damaged; its subclasses don't.
                if type(error) is sqlite3.DatabaseError:
                    self._path.unlink(missing_ok=True)
                raise OSError(errno.EIO, str(error), str(self._path)) from error

    def _select(self, condition: str, *values: object) -> list[Link]:
        assert self._connection is not None
        query = f"SELECT {', '.join(Link._fields)} FROM links WHERE {condition}"
        return [Link(*row) for row in self._connection.execute(query, values)]

    def _borrows_blob(self, link: Link) -> bool:
        if os.path.lexists(link.pointer):
            return bool(self._select("blob = ? AND pointer = ? AND borrows_blob", link.blob, link.pointer))
        return os.path.exists(link.blob)

    def _add_hard_link(self, link: Link) -> None:
        try:
            self._pins.add_name(Path(link.pin), Path(link.pointer))
        except NoHardLinks:
            # An empty snapshot would get the ref, and hide the model that the user has in the cache.
            _remove_empty_parents(Path(link.pointer), Path(link.repository, "snapshots"))
            raise

    def _unlink(self, link: Link) -> None:
        """Remove a file's pin, pointer and blob, unless another file needs them or `hf` has replaced them with its own."""
        assert self._connection is not None
        others = "blob = ? AND NOT (task = ? AND pointer = ?)"
        key = link.blob, link.task, link.pointer
        sharing_pointer = self._select(f"{others} AND pointer = ?", *key, link.pointer)
        if _is_hard_link(link) and not any(map(_is_hard_link, sharing_pointer)):
            self._pins.remove(Path(link.pin), Path(link.pointer))
            if sharing_pointer:
                # Another group has the same file, so the pointer now becomes a hard link to that group's pin.
                self._add_hard_link(sharing_pointer[0])
        if not self._select(f"{others} AND pin = ? LIMIT 1", *key, link.pin):
            self._pins.remove(Path(link.pin))  # The pin goes first, so that an error in the cache keeps no disk space.
        same_blob = self._select(f"{others} LIMIT 1", *key)
        target = _target_of(link.blob)
        has_own_blob = target == link.pin or bool(self._select("blob = ? AND pin = ? LIMIT 1", link.blob, target))
        is_own_pointer = link.borrows_blob or has_own_blob or not os.path.lexists(link.blob)
        if is_own_pointer and not sharing_pointer and _target_of(link.pointer) == _first_hop(link):
            os.unlink(link.pointer)
        if target == link.pin and same_blob:
            _replace(Path(link.blob), lambda temporary: temporary.symlink_to(same_blob[0].pin))
        elif target == link.pin:
            os.unlink(link.blob)
        self._connection.execute("DELETE FROM links WHERE task = ? AND pointer = ?", (link.task, link.pointer))
        self._removed[link.task].append(link)

    def _write_ref(self, ledger: sqlite3.Connection, snapshot: Snapshot) -> None:
        """Point the snapshot's ref to its commit, unless `hf` has written it later or has more files for its own commit.

        The modification time of a ref file says when the ref was resolved, whoever has written it.
        """
        assert snapshot.group.listing is not None
        path = Path(snapshot.repository, "refs", snapshot.ref)
        resolved_ns = snapshot.group.listing.listed_at * 1_000_000
        current = _read_ref(path)
        if current == snapshot.commit:
            return
        query = "SELECT former_commit FROM refs WHERE path = ? AND own_commit = ?"
        own = ledger.execute(query, (str(path), current)).fetchone()
        if current and not own and (path.stat().st_mtime_ns > resolved_ns or _lacks_files_of(snapshot, current)):
            return
        [former] = own or [current]
        ledger.execute("REPLACE INTO refs VALUES (?, ?, ?)", (str(path), snapshot.commit, former))
        _set_ref(path, snapshot.commit, resolved_ns)

    def _give_up_ref(self, link: Link) -> None:
        """Withdraw a group from the ref of the link's commit. That ref stays only if another group has the commit, too."""
        repository = Path(link.repository)
        commit, *_ = Path(link.pointer).relative_to(repository / "snapshots").parts
        with self._ledger() as ledger:
            snapshots = self.snapshots()
            own = snapshots.pop(link.task)
            if own.commit == commit:
                _record(ledger, msgspec.structs.replace(own, ref=""))
            wanted_folders = {other.folder for other in snapshots.values() if other.ref}
            if repository / "snapshots" / commit not in wanted_folders:
                self._restore_refs(repository, incomplete_commit=commit)
            self.write_refs(link.repository)

    def _restore_refs(self, repository: Path, incomplete_commit: str = "") -> None:
        """Undo this node's changes to refs whose snapshot is gone or incomplete.

        Such a ref gets back the commit that `hf` had, or is deleted.
        """
        snapshots, refs = repository / "snapshots", repository / "refs"
        with self._ledger() as ledger:
            rows = ledger.execute("SELECT * FROM refs WHERE instr(path, ?) = 1", [os.path.join(refs, "")]).fetchall()
            for name, own_commit, former_commit in rows:
                if (snapshots / own_commit).is_dir() and own_commit != incomplete_commit:
                    continue
                path = Path(name)
                is_own = _read_ref(path) == own_commit
                if is_own and former_commit and (snapshots / former_commit).is_dir():
                    _set_ref(path, former_commit, 0)
                elif is_own:
                    path.unlink()
                    _remove_empty_parents(path, refs)
                ledger.execute("DELETE FROM refs WHERE path = ?", [name])


def _record(ledger: sqlite3.Connection, snapshot: Snapshot) -> None:
    row = snapshot.group.id, snapshot.repository, msgspec.msgpack.encode(snapshot)
    ledger.execute("REPLACE INTO snapshots VALUES (?, ?, ?)", row)


def _lacks_files_of(snapshot: Snapshot, commit: str) -> bool:
    """Return whether the snapshot has only a part of its repository, and lacks files that the snapshot of `commit` has."""
    other = snapshot.folder.parent / commit
    paths = other.rglob("*") if snapshot.is_part and commit.isalnum() else ()
    return any(not (snapshot.folder / path.relative_to(other)).exists() for path in paths)


def _is_hard_link(link: Link) -> bool:
    """Return whether the link's pointer is another name of its pin."""
    try:
        return os.path.samestat(os.lstat(link.pointer), os.lstat(link.pin))
    except OSError:
        return False


def _first_hop(link: Link) -> str:
    """Return the target of the link's pointer: the path of its blob, relative to the pointer."""
    return os.path.relpath(link.blob, os.path.dirname(link.pointer))


def _target_of(path: str | Path) -> str:
    """Return where a symbolic link leads; empty if there is none."""
    return os.readlink(path) if Path(path).is_symlink() else ""


def _make_link(path: str, target: str) -> None:
    """Make a symbolic link at `path`, unless a file or a working link is there. A dangling link is replaced."""
    if not os.path.exists(path):
        if os.path.islink(path):
            os.unlink(path)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with suppress(FileExistsError):
            os.symlink(target, path)


def _replace(path: Path, create: Callable[[Path], object]) -> None:
    """Replace a file atomically, because a program may be reading it. `create` makes the new one at a temporary path."""
    temporary = path.with_name(f".{os.getpid()}.ariacluster")
    try:
        create(temporary)
        files.replace(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def _read_ref(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace") if path.is_file() else ""


def _set_ref(path: Path, commit: str, resolved_ns: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    _replace(path, lambda temporary: temporary.write_text(commit, encoding="utf-8"))
    os.utime(path, ns=(resolved_ns, resolved_ns))


def _remove_dangling(snapshots: Path, removed: list[Link]) -> None:
    """Remove other pointers to the blobs that were deleted with the `removed` links, and the folders that become empty."""
    blobs = {link.blob for link in removed if not os.path.lexists(link.blob)}
    dangling = [path for path in snapshots.rglob("*") if os.path.normpath(path.parent / _target_of(path)) in blobs]
    for path in dangling:
        path.unlink()
    for path in (*dangling, *(Path(link.pointer) for link in removed)):
        _remove_empty_parents(path, snapshots)


def _remove_empty_parents(path: Path, below: Path) -> None:
    with suppress(OSError):  # The folder has other files, or is gone already.
        for folder in path.relative_to(below).parents[:-1]:
            (below / folder).rmdir()


def _remove_if_unused(repository: Path) -> None:
    """Remove a repository's folder if it has nothing but empty folders.

    If it has any other file, the empty folders stay, because `hf` then needs `snapshots` to exist.
    """
    folders = [repository / name for name in ("blobs", "refs", "snapshots") if (repository / name).is_dir()]
    with suppress(OSError):
        if len(os.listdir(repository)) == len(folders):
            for folder in (*folders, repository):
                folder.rmdir()
