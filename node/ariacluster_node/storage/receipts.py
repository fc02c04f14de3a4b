"""Receipts, which let a publication continue after a crash. Those of a batch share one file and one fsync. Blocking.

A receipt is valid while its task's data folder exists. The file is removed with the last of these folders. Before a
folder is created again, its old receipt must be invalidated, or it would apply to the new folder after a crash.
"""

import os
import secrets
import threading
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.task import FileEntry, Result
from ariacluster_node.storage.interface import PublishedFile, Receipt
from ariacluster_node.storage.safe_paths import parts_of, stat_folder, sync_path, write_durably

log = structlog.get_logger()

_PREFIX, _SUFFIX = "round-", ".json"


class Move(msgspec.Struct, frozen=True):
    """One rename: a name in the task's data folder, and its name in the destination."""

    source: str
    target: str


class Publication(msgspec.Struct, frozen=True, kw_only=True):
    """Content of a receipt.

    `made`: folders created for `dir`, relative to the root. `times`: modification times (ns). `content`: see
    `StagingFolder.content_hash`; 0 stands for None on the disk. `linked`: the files are hard links, because aria2 seeds the
    originals. `unlisted`: files that don't fit into `result`.
    """

    v: int = 1
    attempt: int
    dir: str
    made: tuple[str, ...]
    moves: tuple[Move, ...]
    result: Result
    times: tuple[int, ...] = ()
    content: int = 0
    linked: bool = False
    unlisted: tuple[FileEntry, ...] = ()

    @property
    def receipt(self) -> Receipt:
        return Receipt(attempt=self.attempt, result=self.result)

    @property
    def files(self) -> list[PublishedFile]:
        """All files with their times."""
        entries = self.result.files + self.unlisted
        times = zip(entries, self.times, strict=True)
        return [PublishedFile(file.path, file.length, time, "/".join(parts_of(self.dir))) for file, time in times]


def _checked(publication: Publication) -> Publication:
    """Raise `ValueError` if the receipt is invalid or has unsafe paths."""
    names = [*(m.source for m in publication.moves), *(m.target for m in publication.moves)]
    if publication.v != 1 or any(name in ("", ".", "..") or "/" in name or "\0" in name for name in names):
        raise ValueError("not a receipt of this version")
    try:
        for path in (publication.dir, *publication.made):
            parts_of(path)
    except Unavailable as error:
        raise ValueError(error.detail) from None
    return publication


class ReceiptBatch(msgspec.Struct, frozen=True, kw_only=True):
    """Receipts by task id."""

    v: int = 1
    receipts: dict[str, Publication]


class ReceiptBatches:
    """The receipts in one staging folder, which must exist before a write. Raises `OSError`."""

    def __init__(self, staging: Path) -> None:
        self._staging = staging
        self._by_file: dict[str, dict[str, Publication]] = {}
        self._folder_id: tuple[int, int] | None = None
        self._file_of: dict[str, str] = {}
        """File name by task id, including tasks whose folder is gone."""
        self._gone: set[str] = set()
        self._lock = threading.Lock()

    def load(self) -> None:
        """Read the receipts once, and remove obsolete files."""
        with self._lock:
            self._batches()

    def get(self, task_id: str) -> Publication | None:
        """Return the task's receipt; None if it has none, or if its folder is gone."""
        with self._lock:
            files = self._batches()
            if task_id not in self._file_of or task_id in self._gone:
                return None
            return files[self._file_of[task_id]][task_id]

    def is_stored(self, task_id: str) -> bool:
        """Return whether a receipt for this id is stored, even if its folder is gone."""
        with self._lock:
            self._batches()
            return task_id in self._file_of

    def write(self, receipts: Mapping[str, Publication]) -> None:
        """Write the receipts durably."""
        with self._lock:
            files = self._batches()
            self._invalidate(receipts)
            name = f"{_PREFIX}{secrets.token_hex(8)}{_SUFFIX}"
            try:
                self._save(name, dict(receipts))
            except OSError:
                with suppress(OSError):  # a failed write must not take effect after a restart
                    (self._staging / name).unlink()
                raise
            files[name] = dict(receipts)
            self._file_of.update(dict.fromkeys(receipts, name))

    def correct(self, task_id: str, receipt: Publication) -> None:
        """Durably replace the task's receipt."""
        with self._lock:
            files = self._batches()
            if (name := self._file_of.get(task_id)) is None:
                raise FileNotFoundError(f"The receipt of task {task_id} is gone")
            self._save(name, files[name] | {task_id: receipt})
            files[name][task_id] = receipt

    def invalidate(self, task_id: str) -> None:
        """Durably invalidate the task's receipt."""
        with self._lock:
            self._batches()
            self._invalidate((task_id,))

    def note_removed(self, task_ids: Collection[str]) -> None:
        """Record that the folders of these tasks were removed, and delete the files that no other task needs."""
        with self._lock:
            files = self._batches()
            names = {self._file_of[task_id] for task_id in task_ids if task_id in self._file_of}
            self._gone.update(task_id for task_id in task_ids if task_id in self._file_of)
            if empty := [name for name in names if self._gone.issuperset(files[name])]:
                for name in empty:
                    self._drop(name)
                with suppress(FileNotFoundError):
                    sync_path(self._staging)

    def _invalidate(self, task_ids: Collection[str]) -> None:
        files = self._batches()
        for name in {self._file_of[task_id] for task_id in task_ids if task_id in self._file_of}:
            remaining = {task_id: files[name][task_id] for task_id in files[name] if task_id not in task_ids}
            if self._gone.issuperset(remaining):
                self._drop(name)
                sync_path(self._staging)
                continue
            self._save(name, remaining)
            for task_id in files[name].keys() - remaining.keys():
                del self._file_of[task_id]
                self._gone.discard(task_id)
            files[name] = remaining

    def _save(self, name: str, receipts: dict[str, Publication]) -> None:
        try:
            write_durably(self._staging / name, msgspec.json.encode(ReceiptBatch(receipts=receipts)))
        except OSError:
            with suppress(OSError):
                (self._staging / f"{name}.new").unlink()
            raise

    def _drop(self, name: str) -> None:
        files = self._batches()
        (self._staging / name).unlink(missing_ok=True)
        for task_id in files.pop(name):
            del self._file_of[task_id]
            self._gone.discard(task_id)

    def _batches(self) -> dict[str, dict[str, Publication]]:
        """Return the batches by file name. They are read again if the folder was replaced, for example by a remount."""
        status = stat_folder(self._staging)
        folder_id = (status.st_dev, status.st_ino) if status else None
        if folder_id != self._folder_id:
            self._by_file.clear()
            self._file_of.clear()
            self._gone.clear()
            names = [name for name in os.listdir(self._staging) if name.startswith(_PREFIX)] if folder_id else []
            for name in sorted(names):
                if receipts := self._read(name):
                    self._by_file[name] = receipts
                    self._file_of.update(dict.fromkeys(receipts, name))
                    self._gone.update(task_id for task_id in receipts if not self._has_folder(task_id))
            self._folder_id = folder_id
        return self._by_file

    def _read(self, name: str) -> dict[str, Publication]:
        """Return the valid receipts in a file."""
        path = self._staging / name
        if not name.endswith(_SUFFIX):  # temporary file left by a crash
            with suppress(OSError):
                path.unlink()
            return {}
        try:
            batch = msgspec.json.decode(path.read_bytes(), type=ReceiptBatch)
            if batch.v != 1:
                raise ValueError("not of this version")
            receipts = {task_id: _checked(receipt) for task_id, receipt in batch.receipts.items()}
        except (OSError, ValueError) as error:
            log.warning("receipts unreadable", file=name, error=str(error))
            return {}
        if any(map(self._has_folder, receipts)):
            return receipts
        with suppress(OSError):
            path.unlink()
        return {}

    def _has_folder(self, task_id: str) -> bool:
        return (self._staging / task_id).is_dir()
