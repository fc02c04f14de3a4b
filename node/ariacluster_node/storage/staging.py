"""Staging folders, where downloads run: create, list, receive and discard them."""

import asyncio
import os
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from ariacluster.domain.errors import Unavailable
from ariacluster_node.storage import partial_downloads
from ariacluster_node.storage.download_folder import TASK_ID, DownloadFolder, as_unavailable
from ariacluster_node.storage.interface import OpenRequest, Partial, PartialFile, PublishRequest, Receipt, StagingFolder
from ariacluster_node.storage.partial_downloads import PartialWriter
from ariacluster_node.storage.published_files import FileList, delete_published
from ariacluster_node.storage.publisher import Publisher
from ariacluster_node.storage.receipts import ReceiptBatches
from ariacluster_node.storage.safe_paths import DATA, list_tree, remove, sync_path

_DISCARDED = "gone"
"""Name of the data folder while it is being removed."""

T = TypeVar("T")
W = TypeVar("W", OpenRequest, str)


class TaskLocks:
    """One lock per task. A thread acquires all that it needs at once, which prevents deadlocks."""

    def __init__(self) -> None:
        self._taken: set[str] = set()
        self._released = threading.Condition()

    @contextmanager
    def of(self, task_ids: Collection[str]) -> Iterator[None]:
        """Hold the locks of these tasks."""
        wanted = set(task_ids)
        with self._released:
            self._released.wait_for(lambda: self._taken.isdisjoint(wanted))
            self._taken |= wanted
        try:
            yield
        finally:
            with self._released:
                self._taken -= wanted
                self._released.notify_all()


class LocalDownloadStorage:
    """Implement `DownloadStorage`. `saved_file`: see `DownloadFolder`. `published`: the list of published files, if any."""

    def __init__(
        self, root: Path, node_id: str, saved_file: Path | None = None, published: FileList | None = None
    ) -> None:
        self.root = root.absolute()
        self._folder = DownloadFolder(self.root, node_id, saved_file)
        self._published = published
        self._writers: dict[str, PartialWriter] = {}
        self._task_locks = TaskLocks()
        self._receipts = ReceiptBatches(self._folder.staging)
        self._publisher = Publisher(self._folder, self._receipts, published)

    async def list_staging(self) -> dict[str, StagingFolder]:
        return await _in_thread("storage.cannot_read", self._list_staging)

    async def open(self, task_id: str, *, discard_existing: bool) -> Path:
        [folder] = await self.open_all([OpenRequest(task_id, discard_existing)])
        if isinstance(folder, Unavailable):
            raise folder
        return folder

    async def open_all(self, requests: Sequence[OpenRequest]) -> list[Path | Unavailable]:
        ids = [request.task_id for request in requests]
        return await self._for_each(
            requests, ids, "storage.cannot_prepare", lambda one: self._open(one.task_id, one.discard_existing)
        )

    async def describe_partial(self, task_id: str) -> Partial | None:
        return await _in_thread("storage.cannot_read", lambda: self._partial(task_id))

    async def completed_bytes(self, task_id: str) -> int:
        return await _in_thread(
            "storage.cannot_read", lambda: partial_downloads.completed_bytes(self._existing_data(task_id))
        )

    async def current_file_name(self, task_id: str) -> str | None:
        return await _in_thread(
            "storage.cannot_read", lambda: partial_downloads.resumable_name(self._folder.data_of(task_id))
        )

    async def read(self, task_id: str, file: PartialFile, offset: int, length: int) -> bytes:
        return await _in_thread(
            "storage.cannot_read", lambda: partial_downloads.read(self._existing_data(task_id), file, offset, length)
        )

    async def begin_receiving(self, task_id: str, partial: Partial) -> None:
        await asyncio.to_thread(partial_downloads.check_listing, partial)
        [error] = await self._for_each(
            [task_id], [task_id], "storage.cannot_prepare", lambda _: self._receive(task_id, partial)
        )
        if error:
            raise error

    async def write(self, task_id: str, file: PartialFile, offset: int, data: bytes) -> None:
        writer = self._writer_of(task_id)
        await _in_thread("storage.cannot_write", lambda: writer.write(file, offset, data))

    async def finish_receiving(self, task_id: str, partial: Partial) -> None:
        writer = self._writer_of(task_id)
        # Outside the lock, because syncing can take long.
        await _in_thread("storage.cannot_write", lambda: writer.finish(partial))
        if self._writers.get(task_id) is writer:
            del self._writers[task_id]

    async def sync(self, request: PublishRequest) -> None:
        try:
            await _in_thread("storage.cannot_write", lambda: self._publisher.sync(request))
        except asyncio.CancelledError:
            self._publisher.stop_copy(request.task_id)
            raise

    async def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        return await asyncio.to_thread(self._publish_all, requests)

    async def is_intact(self, task_id: str) -> bool:
        return await _in_thread("storage.cannot_read", lambda: self._publisher.is_intact(task_id))

    async def discard_all(self, task_ids: Sequence[str]) -> list[Unavailable | None]:
        gone: list[str] = []

        def discard(task_id: str) -> None:
            self._discard(task_id)
            gone.append(task_id)

        return await self._for_each(
            task_ids, task_ids, "storage.cannot_delete", discard, lambda: self._receipts.note_removed(gone)
        )

    async def delete_files(self, task_ids: Sequence[str]) -> list[Unavailable | None]:
        return await self._for_each(task_ids, task_ids, "storage.cannot_delete", self._delete_files)

    async def problem(self) -> str:
        return await asyncio.to_thread(self._folder.problem)

    async def markers(self) -> tuple[str, ...]:
        """Return the names by which nodes recognize this folder; none if they cannot be read."""
        try:
            return await asyncio.to_thread(self._folder.marker.names) if self._folder.marker else ()
        except (OSError, Unavailable):
            return ()

    async def is_missing(self) -> bool:
        """Return whether the folder is missing or was replaced. False if that can't be determined."""
        try:
            return self._folder.marker is not None and bool(await asyncio.to_thread(self._folder.marker.problem))
        except (OSError, Unavailable):
            return False

    async def _stop_writers(self, task_id: str) -> None:
        """Stop transfers and copies. Runs outside the lock, because they may be syncing."""
        if task_id in self._writers or self._publisher.is_copying(task_id):
            await asyncio.to_thread(self._end_writing, task_id)

    async def _for_each(
        self,
        jobs: Sequence[W],
        task_ids: Sequence[str],
        error_code: str,
        do: Callable[[W], T],
        finish: Callable[[], None] = lambda: None,
    ) -> list[T | Unavailable]:
        """Run the function for each item in one thread, and then `finish`."""
        for task_id in task_ids:
            await self._stop_writers(task_id)

        def run_one(task_id: str, job: W) -> T | Unavailable:
            try:
                with as_unavailable(error_code):
                    return do(job)
            except Unavailable as error:
                return error

        def run_batch() -> list[T | Unavailable]:
            with self._task_locks.of(task_ids):
                self._folder.has_staging()  # refuses while the disk is not mounted: its files would count as deleted
                results = list(map(run_one, task_ids, jobs))
                finish()
            return results

        try:
            return await _in_thread(error_code, run_batch)
        except Unavailable as error:
            return [error for _ in jobs]

    def _list_staging(self) -> dict[str, StagingFolder]:
        if not self._folder.has_staging():
            return {}
        self._receipts.load()
        found = {}
        for name in sorted(os.listdir(self._folder.staging)):
            if TASK_ID.fullmatch(name):
                with self._task_locks.of((name,)):
                    found[name] = self._publisher.inspect(name)
        return found

    def _open(self, task_id: str, discard_existing: bool) -> Path:
        folder = self._folder.of_task(task_id)
        if self._create_folder(task_id, folder):
            self._publisher.forget(task_id)
            return folder / DATA
        self._folder.data_of(task_id)  # rejects symlinks
        self._end_writing(task_id)
        if discard_existing or self._publisher.has_lost_data(task_id) or self._receipts.get(task_id):
            self._discard(task_id)
        self._receipts.invalidate(task_id)
        self._publisher.forget(task_id)
        self._publisher.remove_leftovers(task_id)
        remove(folder / partial_downloads.INCOMING)  # left by an unfinished transfer
        data = folder / DATA
        self._folder.make_staging()
        for path in (folder, data):  # not the parents: their disk may have been unmounted
            path.mkdir(exist_ok=True)
        _remove_unresumable_files(data)
        return data

    def _create_folder(self, task_id: str, folder: Path) -> bool:
        """Create the task's folder if it has none. This is the usual case and needs no further checks."""
        if self._receipts.is_stored(task_id):
            return False
        try:
            os.mkdir(folder)
        except (FileExistsError, FileNotFoundError):
            return False
        os.mkdir(folder / DATA)
        return True

    def _partial(self, task_id: str) -> Partial | None:
        data = self._folder.data_of(task_id)
        return partial_downloads.describe(data) if data else None

    def _existing_data(self, task_id: str) -> Path:
        data = self._folder.data_of(task_id)
        if data is None:
            raise Unavailable("storage.no_files", id=task_id, folder=self.root)
        return data

    def _receive(self, task_id: str, partial: Partial) -> None:
        self._folder.data_of(task_id)  # rejects symlinks
        self._discard(task_id)
        self._receipts.invalidate(task_id)
        folder = self._folder.of_task(task_id)
        self._folder.make_staging()
        folder.mkdir(exist_ok=True)
        (folder / DATA).mkdir()
        writer = PartialWriter(folder, folder / DATA, partial)
        writer.create_files()
        self._writers[task_id] = writer

    def _writer_of(self, task_id: str) -> PartialWriter:
        if task_id not in self._writers:
            raise Unavailable("storage.not_receiving", id=task_id)
        return self._writers[task_id]

    def _publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        with self._task_locks.of([request.task_id for request in requests]):
            return self._publisher.publish_all(requests)

    def _end_writing(self, task_id: str) -> None:
        """Wait for cancelled writes before the folder is used. Call it again under the lock, for writes that just started."""
        if writer := self._writers.pop(task_id, None):
            writer.end()
        self._publisher.end_copy(task_id)

    def _delete_files(self, task_id: str) -> None:
        if self._published is not None:
            delete_published(self.root, self._published.of(task_id))
            self._published.forget(task_id)

    def _discard(self, task_id: str) -> None:
        folder = self._folder.of_task(task_id)
        self._end_writing(task_id)
        self._publisher.forget(task_id)
        if folder.is_symlink():
            folder.unlink()
            return
        data = folder / DATA
        if not _remove_if_empty(folder, data):
            if data.is_dir() and not data.is_symlink() and self._publisher.has_pending_renames(task_id, data):
                # A receipt is invalid without the data folder, so leftovers of a crash after this are not published.
                remove(folder / _DISCARDED)
                os.rename(data, folder / _DISCARDED)
                sync_path(folder)
            self._publisher.remove_leftovers(task_id)
            remove(folder)


def _remove_if_empty(folder: Path, data: Path) -> bool:
    """Remove a task's folder after publishing. Return False if it is not empty."""
    try:
        os.rmdir(data)
        os.rmdir(folder)
    except OSError:
        return False
    return True


def _remove_unresumable_files(data: Path) -> None:
    """Remove files without a valid control file.

    aria2 would treat holes as data and complete a corrupt file, or fail on a control file that a full disk has
    truncated.
    """
    found = list(list_tree(data))
    partial = partial_downloads.describe(data) if found else None
    kept = {data / file.path for file in partial.files} if partial else set()
    for entry in reversed(found):  # children before their folders
        path = Path(entry.path)
        if path not in kept and not (path.is_dir() and any(path.iterdir())):
            remove(path)


async def _in_thread(error_code: str, work: Callable[[], T]) -> T:
    """Run the function in a thread, and convert system errors to `Unavailable`."""

    def run() -> T:
        with as_unavailable(error_code):
            return work()

    return await asyncio.to_thread(run)
