"""This node's links in the cache of Hugging Face (huggingface.co/docs/hub/local-cache). Blocking; raises `OSError`.

A file has two links, as in `hf`: its pointer `snapshots/COMMIT/PATH` leads to `blobs/OID`, and that to its pin in the download
folder (`storage/pins.py`). Some versions of `hf` delete what they find at the end of all links.

A link is recorded in a ledger before it is made, and forgotten after it is removed. All else in the cache is the user's.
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
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.pins import Pins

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
    """The place of a group in the cache."""

    group: Task
    """As it was when it was linked. The links outlast a group that is removed without its files."""
    repository: str
    """The full path of the folder `models--ORG--NAME`."""
    commit: str
    ref: str
    """The branch or tag that the hub has resolved to the commit; empty if the link names the commit itself."""
    is_part: bool = False
    """The link names a path, or its patterns include only some files."""

    @property
    def rank(self) -> tuple[bool, bool, bool, int]:
        """A ref goes to the broadest selection, and then to the latest, because a model doesn't load from a part."""
        spec = self.group.spec.group
        assert spec is not None
        # Only a link without a path has a tree.
        return not self.is_part, bool(spec.tree), not spec.exclude, spec.listing.listed_at

    @property
    def folder(self) -> Path:
        return Path(self.repository, "snapshots", self.commit)


class Link(NamedTuple):
    """The two links of one file. All paths are absolute."""

    task: str
    number: int
    changed_at: int
    """The version of the file; see `ManifestFile`."""
    repository: str
    pointer: str
    blob: str
    pin: str
    borrows_blob: bool = False
    """The blob was there already, so only the pointer is this node's."""


class CacheLinks:
    """Makes and removes links, and keeps their ledger in the file `ledger`."""

    def __init__(self, ledger: Path, pins: Pins) -> None:
        self._pins = pins
        self._path = ledger
        self._lock = threading.RLock()
        self._connection: sqlite3.Connection | None = None
        self._removed: defaultdict[str, list[Link]] = defaultdict(list)
        """By group: the links that `tidy` has yet to clean up after."""

    def snapshots(self) -> dict[str, Snapshot]:
        """Return the snapshots by the id of their group."""
        with self._lock:
            if not self._path.exists():
                return {}
            with self._ledger() as ledger:
                rows = ledger.execute("SELECT task, data FROM snapshots").fetchall()
        return {task_id: msgspec.msgpack.decode(data, type=Snapshot) for task_id, data in rows}

    def add(self, snapshot: Snapshot, links: Sequence[tuple[Link, ManifestFile]]) -> None:
        """Link the files that are still as they were found intact. Also raises `NoHardLinks`."""
        with self._ledger() as ledger:
            row = snapshot.group.id, snapshot.repository, msgspec.msgpack.encode(snapshot)
            ledger.execute("REPLACE INTO snapshots VALUES (?, ?, ?)", row)
            for link, _ in links:
                values = link._replace(borrows_blob=self._borrows_blob(link))
                ledger.execute("REPLACE INTO links VALUES (?, ?, ?, ?, ?, ?, ?, ?)", values)
            ledger.commit()
            for link, file in links:
                if self._pins.add(Path(link.pin), file):
                    _make_link(link.blob, link.pin)
                    _make_link(link.pointer, _first_hop(link))

    def remove(self, task_id: str, numbers: range, stays: Callable[[Link], bool]) -> int:
        """Remove the links of these files of a group, except those that `stays` accepts. Return how many of those work."""
        working = 0
        with self._ledger():
            for link in self._select("task = ? AND number BETWEEN ? AND ?", task_id, numbers.start, numbers.stop - 1):
                if stays(link):
                    working += os.path.exists(link.pointer)
                else:
                    self._unlink(link)
        return working

    def last_number(self, task_id: str) -> int:
        """Return the highest number of a linked file; 0 if the group has no links."""
        with self._ledger() as ledger:
            return ledger.execute("SELECT max(number) FROM links WHERE task = ?", [task_id]).fetchone()[0] or 0

    def tidy(self, task_id: str) -> bool:
        """Clean up after the removed links of a group. Return whether it has any left; if not, it is forgotten.

        `hf cache` ignores a repository with a dangling pointer or ref. `hf` may have made such pointers to this node's blobs.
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
        """Point each ref of a repository to the best of this node's snapshots, unless `hf` has a better one."""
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
        with self._lock:
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    @contextmanager
    def _ledger(self) -> Iterator[sqlite3.Connection]:
        """Hold the lock, and commit the changes of the block, even if it fails halfway."""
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
                if type(error) is sqlite3.DatabaseError:  # Its subclasses don't mean that the file is damaged.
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

    def _unlink(self, link: Link) -> None:
        """Remove the links of a file, as far as no other file needs them, and `hf` has not made them its own."""
        assert self._connection is not None
        others = "blob = ? AND NOT (task = ? AND pointer = ?)"
        key = link.blob, link.task, link.pointer
        if not self._select(f"{others} AND pin = ? LIMIT 1", *key, link.pin):
            self._pins.remove(Path(link.pin))  # This comes first, so that a faulty cache keeps no space.
        heirs = self._select(f"{others} LIMIT 1", *key)
        target = _target_of(link.blob)
        has_own_blob = target == link.pin or bool(self._select("blob = ? AND pin = ? LIMIT 1", link.blob, target))
        is_own_pointer = link.borrows_blob or has_own_blob or not os.path.lexists(link.blob)
        is_shared_pointer = self._select(f"{others} AND pointer = ?", *key, link.pointer)
        if is_own_pointer and not is_shared_pointer and _target_of(link.pointer) == _first_hop(link):
            os.unlink(link.pointer)
        if target == link.pin and heirs:
            _replace(Path(link.blob), lambda temporary: temporary.symlink_to(heirs[0].pin))
        elif target == link.pin:
            os.unlink(link.blob)
        self._connection.execute("DELETE FROM links WHERE task = ? AND pointer = ?", (link.task, link.pointer))
        self._removed[link.task].append(link)

    def _write_ref(self, ledger: sqlite3.Connection, snapshot: Snapshot) -> None:
        """The time of a ref says when it was resolved, also if `hf` has written it."""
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

    def _restore_refs(self, repository: Path) -> None:
        """Put this node's refs back as `hf` had them, if their snapshot is gone."""
        snapshots, refs = repository / "snapshots", repository / "refs"
        with self._ledger() as ledger:
            rows = ledger.execute("SELECT * FROM refs WHERE instr(path, ?) = 1", [f"{refs}/"]).fetchall()
            for name, own_commit, former_commit in rows:
                if (snapshots / own_commit).is_dir():
                    continue
                path = Path(name)
                is_own = _read_ref(path) == own_commit
                if is_own and former_commit and (snapshots / former_commit).is_dir():
                    _set_ref(path, former_commit, 0)
                elif is_own:
                    path.unlink()
                    _remove_empty_parents(path, refs)
                ledger.execute("DELETE FROM refs WHERE path = ?", [name])


def _lacks_files_of(snapshot: Snapshot, commit: str) -> bool:
    """Return whether the snapshot is only a part, and that of another commit has further files."""
    other = snapshot.folder.parent / commit
    paths = other.rglob("*") if snapshot.is_part and commit.isalnum() else ()
    return any(not (snapshot.folder / path.relative_to(other)).exists() for path in paths)


def _first_hop(link: Link) -> str:
    return os.path.relpath(link.blob, os.path.dirname(link.pointer))


def _target_of(path: str | Path) -> str:
    """Return where a symbolic link leads; empty if there is none."""
    return os.readlink(path) if Path(path).is_symlink() else ""


def _make_link(path: str, target: str) -> None:
    """Make a symbolic link, unless something that works has its name."""
    if not os.path.exists(path):
        if os.path.islink(path):
            os.unlink(path)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with suppress(FileExistsError):
            os.symlink(target, path)


def _replace(path: Path, create: Callable[[Path], object]) -> None:
    """Replace a file in one step, because a program may be reading it."""
    temporary = path.with_name(f".{os.getpid()}.ariacluster")
    try:
        create(temporary)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def _read_ref(path: Path) -> str:
    return path.read_text(errors="replace") if path.is_file() else ""


def _set_ref(path: Path, commit: str, resolved_ns: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    _replace(path, lambda temporary: temporary.write_text(commit))
    os.utime(path, ns=(resolved_ns, resolved_ns))


def _remove_dangling(snapshots: Path, removed: list[Link]) -> None:
    """Remove the remaining pointers to the blobs that are gone with these links, and the folders that are empty then."""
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
    """Remove a repository that has nothing but empty folders. `hf` needs `snapshots` beside any file of its own."""
    folders = [repository / name for name in ("blobs", "refs", "snapshots") if (repository / name).is_dir()]
    with suppress(OSError):
        if len(os.listdir(repository)) == len(folders):
            for folder in (*folders, repository):
                folder.rmdir()
