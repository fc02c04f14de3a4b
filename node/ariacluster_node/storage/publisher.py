"""Publish finished downloads in batches: sync the data, write the receipts, then run the renames (`renames`). Blocking."""

import functools
import os
import secrets
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import STAGING
from ariacluster_node.storage import renames
from ariacluster_node.storage.cross_device import Copy
from ariacluster_node.storage.download_folder import DownloadFolder, explained
from ariacluster_node.storage.interface import PublishRequest, Receipt, StagingFolder
from ariacluster_node.storage.partials import SUFFIX
from ariacluster_node.storage.published_files import FileList
from ariacluster_node.storage.receipts import ReceiptBatches
from ariacluster_node.storage.safe_paths import DATA, list_tree, real_folder, remove, sync_path, write_durably

log = structlog.get_logger()

_LINKS = "twin"
"""Folder with hard links to the data. They are published while aria2 seeds the originals."""

_WHOLE = "whole"
"""File that marks a download as complete and records what was requested (`StagingFolder.whole`).

Until the data is synced, it also has the boot id and is valid only until the next reboot.
"""

_COPY = "copy"
"""File that records where the copy on another file system is."""

_BOOT = Path("/proc/sys/kernel/random/boot_id")

_RUN = secrets.token_hex(8)

_SYNC_THREADS = 16
"""Concurrent fsyncs. They share the disk's flushes, for which aria2 waits, too."""


class _BatchItem:
    """Progress of one task in a batch. `error`: why it has stopped."""

    data: Path
    publication: renames.Publication

    def __init__(self, request: PublishRequest) -> None:
        self.request = request
        self.id = request.task_id
        self.entries: list[os.DirEntry[str]] = []
        self.is_new = False
        self.again = False
        self.error: Unavailable | None = None


class Publisher:
    """Publishes the tasks of one node. The caller holds the locks of the tasks, except for `sync` and for stopping copies."""

    def __init__(self, folder: DownloadFolder, receipts: ReceiptBatches, published: FileList | None) -> None:
        self._root = folder.root
        self._folder = folder
        self._receipts = receipts
        self._published = published
        self._warned: set[str] = set()
        self._copies: dict[str, Copy] = {}
        self._lost: set[str] = set()
        """Tasks whose fsync has failed."""
        self._synced: set[str] = set()
        """Tasks whose files `sync` has written to the disk: doing that again takes seconds if they are many."""
        self._names = threading.Lock()

    def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        """Publish a batch, one step at a time for all tasks, to share the fsyncs. Names are final only after the renames."""
        batch = [_BatchItem(request) for request in requests]
        _together(batch, "storage.cannot_read", self._folder.has_staging)
        self._sync_all(batch)
        reserved: set[str] = set()
        with self._names:
            _step(batch, "storage.cannot_publish", lambda item: self._prepare(item, reserved))
        fresh = [item for item in batch if item.is_new and item.error is None]
        _together(fresh, "storage.cannot_write", lambda: self._receipts.write({o.id: o.publication for o in fresh}))
        fresh = [item for item in fresh if item.error is None]
        _together(fresh, "storage.cannot_write", lambda: self._list_files({o.id: o.publication for o in fresh}))
        with self._names:
            _step(batch, "storage.cannot_publish", self._move)
        into: dict[Path, list[_BatchItem]] = {}
        for item in batch:
            for folder in renames.moved_into(self._root, item.publication) if item.error is None else ():
                into.setdefault(folder, []).append(item)
        for folder, items in into.items():
            _together(items, "storage.cannot_write", functools.partial(sync_path, folder))
        for item in batch:
            if item.error is None:
                self._clear_copy(item.id)
            elif item.id not in self._lost and _has_files(item.entries):
                with suppress(OSError):  # its disk may be full
                    self._note_whole(item.request, "")
        return [item.error or item.publication.receipt for item in batch]

    def sync(self, request: PublishRequest) -> None:
        data, publication = self._folder.data_of(request.task_id), self._receipts.get(request.task_id)
        if data is None or (publication and not renames.pending(_source(data, publication), publication)):
            return
        with suppress(OSError):  # the disk may be full; it only matters if the node ends now
            self._note_whole(request, _boot())
        self._sync(request.task_id, list(list_tree(data)))
        self._synced.add(request.task_id)
        with suppress(OSError):
            self._note_whole(request, "")
        self._copy(request.task_id).prepare(data, request.dir)

    def inspect(self, task_id: str) -> StagingFolder:
        """Return how far the task is published."""
        receipt = self._receipt(task_id)
        return StagingFolder(receipt, whole=0 if receipt else self._content(task_id))

    def is_intact(self, task_id: str) -> bool:
        publication = self._receipts.get(task_id) if self._folder.data_of(task_id) else None
        return publication is not None and renames.is_intact(self._root, publication)

    def has_lost_data(self, task_id: str) -> bool:
        return task_id in self._lost

    def has_pending_renames(self, task_id: str, data: Path) -> bool:
        publication = self._receipts.get(task_id)
        return publication is not None and renames.pending(_source(data, publication), publication)

    def forget(self, task_id: str) -> None:
        """Forget whether the task's data has reached the disk, because it changes."""
        self._lost.discard(task_id)
        self._synced.discard(task_id)

    def remove_leftovers(self, task_id: str) -> None:
        """Remove the task's copy on another file system, and its mark as complete."""
        self._new_copy(task_id).clear()
        with suppress(NotADirectoryError):
            remove(self._folder.of_task(task_id) / _WHOLE)

    def is_copying(self, task_id: str) -> bool:
        return task_id in self._copies

    def stop_copy(self, task_id: str) -> None:
        """Ask the task's copy to stop. Does not block."""
        if copy := self._copies.get(task_id):
            copy.stop()

    def end_copy(self, task_id: str) -> None:
        """Stop the task's copy and wait for it."""
        if copy := self._copies.pop(task_id, None):
            copy.end()

    def _receipt(self, task_id: str) -> Receipt | None:
        """Return the task's receipt, after finishing a publication that a crash has interrupted."""
        try:
            data = self._folder.data_of(task_id)
            publication = self._receipts.get(task_id) if data else None
            data = _source(data, publication) if data and publication else None
            if data and publication and renames.pending(data, publication):
                with self._names:
                    publication = self._make_moves(task_id, data, publication, again=True, copies=False)
                for folder in renames.moved_into(self._root, publication):
                    sync_path(folder)
                log.info("publication finished", task=task_id)
        except Exception as error:  # one folder must not stop the scan of all
            if task_id not in self._warned:  # log once; this runs repeatedly
                self._warned.add(task_id)
                log.warning("receipt unreadable", task=task_id, error=str(error), exc_info=error)
            return None
        self._warned.discard(task_id)
        return publication.receipt if publication else None

    def _content(self, task_id: str) -> int:
        """Return the content id of a complete but unpublished download; 0 if it is incomplete."""
        try:
            content, boot = (self._folder.of_task(task_id) / _WHOLE).read_text().split(" ")
            return int(content) if boot in ("", _boot()) else 0
        except (OSError, ValueError):
            publication = self._receipts.get(task_id)  # left by an unfinished publication
            return publication.content if publication else 0

    def _note_whole(self, request: PublishRequest, boot: str) -> None:
        note = self._folder.of_task(request.task_id) / _WHOLE
        if boot:
            note.write_text(f"{request.content} {boot}")
        else:
            write_durably(note, f"{request.content} ".encode())

    def _new_copy(self, task_id: str) -> Copy:
        return Copy(
            self._root, self._folder.of_task(task_id) / _COPY, f"{STAGING}-{self._folder.staging.name}-{task_id}"
        )

    def _copy(self, task_id: str) -> Copy:
        """Return the task's running copy, or a new one."""
        if (known := self._copies.get(task_id)) is not None and not known.ended:
            return known
        if known is not None:
            known.end()
        self._copies[task_id] = self._new_copy(task_id)
        return self._copies[task_id]

    def _clear_copy(self, task_id: str) -> None:
        if copy := self._copies.pop(task_id, None):
            copy.clear()

    def _sync(self, task_id: str, entries: list[os.DirEntry[str]]) -> None:
        """Sync the data and remember failures: Linux reports a lost write only once."""
        if task_id in self._lost:
            raise Unavailable("storage.sync_failed", id=task_id)
        try:
            renames.sync_data(entries)
        except OSError:
            self._lost.add(task_id)
            remove(self._folder.of_task(task_id) / _WHOLE)
            raise

    def _sync_all(self, batch: Sequence[_BatchItem]) -> None:
        """Sync several files concurrently, so that they share a journal commit."""
        sync_items = functools.partial(_step, error_code="storage.cannot_write", do=self._sync_data)
        if len(batch) < 2:
            sync_items(batch)
            return
        threads = min(_SYNC_THREADS, len(batch))
        with ThreadPoolExecutor(threads, "fsync") as pool:
            list(pool.map(sync_items, [batch[start::threads] for start in range(threads)]))

    def _sync_data(self, item: _BatchItem) -> None:
        folder = self._folder.of_task(item.id)
        data = folder / DATA
        if not (real_folder(folder) and real_folder(data)):
            raise Unavailable("storage.no_files", id=item.id, folder=self._root)
        item.data, item.entries = data, list(list_tree(data))
        if item.id in self._lost or item.id not in self._synced:
            self._sync(item.id, item.entries)
        self._synced.discard(item.id)
        if item.request.seeding and self._receipts.get(item.id) is None:
            item.data = data.with_name(_LINKS)
            renames.link_all(data, item.entries, item.data)
            item.entries = list(list_tree(item.data))

    def _prepare(self, item: _BatchItem, reserved: set[str]) -> None:
        """Determine what to publish, and whether a receipt must be written."""
        publication = self._receipts.get(item.id)
        item.again = publication is not None
        item.is_new = publication is None or publication.attempt != item.request.attempt
        if publication is not None and item.is_new:  # an earlier attempt could not finish it
            if not publication.content or not renames.pending(_source(item.data, publication), publication):
                raise Unavailable("storage.other_attempt", id=item.id)
            begun = renames.has_started(_source(item.data, publication), publication)
            publication = msgspec.structs.replace(publication, attempt=item.request.attempt) if begun else None
        item.publication = publication or renames.prepare(self._root, item.data, item.entries, item.request, reserved)

    def _move(self, item: _BatchItem) -> None:
        item.publication = self._make_moves(
            item.id, _source(item.data, item.publication), item.publication, again=item.again
        )

    def _make_moves(
        self, task_id: str, data: Path, publication: renames.Publication, *, again: bool, copies: bool = True
    ) -> renames.Publication:
        def carry(source: Path) -> Path:
            return self._copy(task_id).carry(source, publication.dir, copies=copies)

        def save(corrected: renames.Publication) -> None:
            self._receipts.correct(task_id, corrected)
            self._list_files({task_id: corrected})

        return renames.make_moves(self._root, data, publication, save, carry, again=again)

    def _list_files(self, published: Mapping[str, renames.Publication]) -> None:
        if self._published is not None:
            self._published.record({task_id: publication.files for task_id, publication in published.items()})


def _step(batch: Sequence[_BatchItem], error_code: str, do: Callable[[_BatchItem], None]) -> None:
    """Run a step for each task; those that fail skip the remaining steps."""
    for item in batch:
        if item.error is None:
            _together((item,), error_code, functools.partial(do, item))


def _together(items: Sequence[_BatchItem], error_code: str, do: Callable[[], object]) -> None:
    """Run one step for the whole batch; if it fails, all tasks fail."""
    try:
        with explained(error_code):
            if items:
                do()
    except Unavailable as error:
        for item in items:
            item.error = item.error or error


def _source(data: Path, publication: renames.Publication) -> Path:
    """Return the folder from which the files are published."""
    return data.with_name(_LINKS if publication.linked else DATA)


def _has_files(entries: Sequence[os.DirEntry[str]]) -> bool:
    return any(entry.is_file(follow_symlinks=False) and not entry.name.endswith(SUFFIX) for entry in entries)


def _boot() -> str:
    """Return the boot id, or an id of this process if the system has none."""
    try:
        return _BOOT.read_text().strip() or _RUN
    except OSError:
        return _RUN
