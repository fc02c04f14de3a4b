"""The files that tasks published on this node: list them in SQLite, read and delete them.

A node deletes only files in its own list, and serves no others unless it shares its folder. The replicated state also names
files, but any node can write to it, so it could name any of the user's files. The list has each file's length and time, so
that the node recognizes a file that the user has replaced since.
"""

import asyncio
import errno
import hashlib
import os
import sqlite3
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TypeVar

from ariacluster.domain.errors import NotFound, Unavailable
from ariacluster.domain.file_names import STAGING
from ariacluster.domain.task import FileEntry
from ariacluster_node.storage.interface import PublishedFile
from ariacluster_node.storage.safe_paths import DATA, is_unchanged, open_parent, open_regular, sync_path

T = TypeVar("T")

BLOCK_BYTES = 256 * 1024
"""Bytes that are read at a time. Each reader has one block in memory."""

HASHED_BYTES = 32 * BLOCK_BYTES
"""Bytes that are hashed in one step, which cannot be cancelled."""

_SCHEMA = """
CREATE TABLE IF NOT EXISTS files (
  task TEXT NOT NULL, number INTEGER NOT NULL, path TEXT NOT NULL, length INTEGER NOT NULL, modified INTEGER NOT NULL,
  dir TEXT NOT NULL, PRIMARY KEY (task, number)
) WITHOUT ROWID
"""


class FileList:
    """Published files by task, in the SQLite database `path`. Blocking. Raises `OSError`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._connection: sqlite3.Connection | None = None

    def record(self, files: Mapping[str, Sequence[PublishedFile]]) -> None:
        """Replace the lists of these tasks. They are on disk when this returns."""
        rows = [
            (task_id, number, file.path, file.length, file.modified, file.dir)
            for task_id, entries in files.items()
            for number, file in enumerate(entries, 1)
        ]
        with self._transaction() as connection:
            connection.executemany("DELETE FROM files WHERE task = ?", [(task_id,) for task_id in files])
            connection.executemany("INSERT INTO files VALUES (?, ?, ?, ?, ?, ?)", rows)

    def of(self, task_id: str) -> list[PublishedFile]:
        """Return the task's files, numbered from 1. Empty if this node published none."""
        query = "SELECT path, length, modified, dir FROM files WHERE task = ? ORDER BY number"
        with self._transaction() as connection:
            return [PublishedFile(*row) for row in connection.execute(query, (task_id,))]

    def find(self, task_id: str, number: int) -> PublishedFile | None:
        query = "SELECT path, length, modified, dir FROM files WHERE task = ? AND number = ?"
        with self._transaction() as connection:
            row = connection.execute(query, (task_id, number)).fetchone()
        return PublishedFile(*row) if row else None

    def forget(self, task_id: str) -> None:
        with self._transaction() as connection:
            connection.execute("DELETE FROM files WHERE task = ?", (task_id,))

    def close(self) -> None:
        with self._lock:
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                if self._connection is None:
                    connection = sqlite3.connect(self._path, check_same_thread=False)
                    connection.execute("PRAGMA journal_mode = WAL")
                    connection.execute("PRAGMA synchronous = FULL")
                    connection.execute(_SCHEMA)
                    self._connection = connection
                with self._connection:
                    yield self._connection
            except sqlite3.Error as error:
                raise OSError(errno.EIO, str(error), str(self._path)) from error


def delete_published(root: Path, files: Sequence[PublishedFile]) -> None:
    """Delete the files below `root` that are still as they were published, and the folders that are empty then, except the
    task's `dir`. Blocking. Raises `OSError`."""
    folders = {}
    for file in files:
        try:
            folder, name = open_parent(root, file.path)
        except (FileNotFoundError, NotADirectoryError, NotFound):
            continue
        try:
            if is_unchanged(os.stat(name, dir_fd=folder, follow_symlinks=False), file.length, file.modified):
                os.unlink(name, dir_fd=folder)
                folders[PurePosixPath(file.path).parent] = PurePosixPath(file.dir)
        except FileNotFoundError:
            continue
        finally:
            os.close(folder)
    for path in sorted(folders, key=lambda path: len(path.parts), reverse=True):
        left = path
        while left != folders[path] and left.name and _remove_empty(root, left):
            left = left.parent
        with suppress(FileNotFoundError):
            sync_path(root / left)


def _remove_empty(root: Path, path: PurePosixPath) -> bool:
    """Remove a folder, if it is empty. Return whether it is gone."""
    try:
        above, name = open_parent(root, str(path))
    except (FileNotFoundError, NotADirectoryError, NotFound):
        return False
    try:
        os.rmdir(name, dir_fd=above)
    except FileNotFoundError:
        return True
    except OSError:
        return False
    finally:
        os.close(above)
    return True


class LocalFile:
    """An open file, which stays readable when it is renamed or removed. `length` in bytes, `modified` in ns since the epoch."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._status = status = os.fstat(descriptor)
        self.length = status.st_size
        self.modified = status.st_mtime_ns

    async def read(self, offset: int, length: int) -> bytes:
        """Return up to `length` bytes, fewer only at the end of the file. `Unavailable` if the disk fails."""
        # In a thread, not with sendfile: on a slow disk that blocks the event loop, which the whole node needs.
        try:
            return await asyncio.to_thread(os.pread, self._descriptor, length, offset)
        except OSError as error:
            raise Unavailable("storage.read_failed", error=error.strerror) from None

    async def digest(self, algorithm: str, offset: int, length: int) -> str:
        """Return the digest of these bytes in hex; `algorithm` as in `hashlib`. `Unavailable` if the disk fails."""
        hashed, end = hashlib.new(algorithm), offset + length

        def add(start: int) -> None:
            for at in range(start, min(end, start + HASHED_BYTES), BLOCK_BYTES):
                hashed.update(os.pread(self._descriptor, min(BLOCK_BYTES, end - at), at))

        for start in range(offset, end, HASHED_BYTES):
            await read_in_thread(partial(add, start))
        return hashed.hexdigest()

    async def is_deleted(self) -> bool:
        return not (await read_in_thread(partial(os.fstat, self._descriptor))).st_nlink

    def is_unchanged(self, published: PublishedFile) -> bool:
        """Return whether length and time are still those of its publication."""
        return is_unchanged(self._status, published.length, published.modified)

    def close(self) -> None:
        os.close(self._descriptor)


class PublishedFiles:
    """Read the files that the node `node_id` has published in the download folder `root`, and those of its running downloads.

    Every method raises `Unavailable` if the disk fails. Opening raises `InvalidInput` or `NotFound` if the path leads out of
    its folder, and `NotFound` if there is no regular file.
    """

    def __init__(self, root: Path, node_id: str, files: FileList) -> None:
        self.root = root.absolute()
        self._staging = self.root / STAGING / node_id
        self._files = files

    async def files_of(self, task_id: str) -> list[PublishedFile]:
        """List the files that the task published here, in the order of its result. Empty if there are none."""
        return await read_in_thread(lambda: [self._with_available(file) for file in self._files.of(task_id)])

    async def file_of(self, task_id: str, index: int) -> PublishedFile | None:
        """Return one of those files by its number, from 1, without looking at it on the disk."""
        return await read_in_thread(lambda: self._files.find(task_id, index))

    async def shared_files(self, node: str, files: Sequence[FileEntry]) -> list[PublishedFile]:
        """Look for files that another node published. Empty unless it shares this download folder."""

        def find(file: FileEntry) -> PublishedFile:
            with suppress(OSError, NotFound), closing(LocalFile(open_regular(self.root, file.path))) as found:
                return PublishedFile(file.path, file.length, found.modified, available=found.length)
            return PublishedFile(file.path, file.length, 0)

        # The paths come from the state. Trust them only if that node has really worked in this folder.
        def is_shared() -> bool:
            return any(path.name == node and path.is_dir() for path in self._staging.parent.iterdir())

        return await read_in_thread(lambda: [find(file) for file in files] if is_shared() else [])

    async def open(self, path: str) -> LocalFile:
        """Open a file in the download folder."""
        return LocalFile(await read_in_thread(lambda: open_regular(self.root, path)))

    async def open_partial(self, task_id: str, path: str) -> LocalFile:
        """Open a file of a running download; `path` is relative to the folder of its job."""
        return LocalFile(await read_in_thread(lambda: open_regular(self._staging / task_id / DATA, path)))

    def _with_available(self, file: PublishedFile) -> PublishedFile:
        try:
            return file._replace(available=(self.root / file.path).lstat().st_size)
        except OSError:
            return file


async def read_in_thread(work: Callable[[], T]) -> T:
    """Run it in a thread, and convert `OSError` to `NotFound` or `Unavailable`."""
    try:
        return await asyncio.to_thread(work)
    except (FileNotFoundError, NotADirectoryError) as error:
        raise NotFound("storage.gone", path=error.filename) from None
    except OSError as error:
        raise Unavailable("storage.read_failed", error=error) from None
    except RuntimeError as error:  # zipstream has read another length than it has announced
        raise Unavailable("storage.changed", error=error) from None
