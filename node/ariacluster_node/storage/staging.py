"""Staging folders, where downloads run: create, list, receive and discard them."""

import asyncio
import os
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

import msgspec
import structlog

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.task import Task
from ariacluster.host.files import is_link, replace, sync_path
from ariacluster_node.storage import followed_files, partial_downloads
from ariacluster_node.storage.check_results import Depth
from ariacluster_node.storage.download_folder import SAVED_FILE, TASK_ID, DownloadFolder, in_thread
from ariacluster_node.storage.finished_downloads import FinishedDownloads
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    DownloadStorage,
    Incoming,
    Inventory,
    ManifestFile,
    OpenRequest,
    PublishRequest,
    Receipt,
    Source,
    StagingFolder,
)
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.publisher import Publisher, attempt
from ariacluster_node.storage.safe_paths import DATA, list_tree, missing_folders, open_regular, remove
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.transfer import FolderSource, IncomingFiles, discard_if_published
from ariacluster_node.system.check_meter import checking, count_checked
from ariacluster_node.system.concurrency import cancel_and_wait

log = structlog.get_logger()

_ARRIVING = "arriving"
"""The folder in a task's staging folder that receives files from another node, until they are complete."""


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


class LocalDownloadStorage(DownloadStorage):
    """The `DownloadStorage` for the download folder `root` on this machine. Call `close` in the end."""

    def __init__(self, root: Path, node_id: str, data_folder: Path, node_name: str = "") -> None:
        self.root = root.absolute()
        self._folder = DownloadFolder(self.root, node_id, data_folder / SAVED_FILE)
        self._task_locks = TaskLocks()
        self._manifests = Manifests(self._folder, data_folder)
        self._publisher = Publisher(self._folder, self._manifests)
        self.files = StoredFiles(self._folder, self._manifests, self._publisher, node_name or node_id)
        """The finished files in the download folder."""
        self._finished = FinishedDownloads(self._folder, self._manifests, self._publisher, self.files.account)

    def close(self) -> None:
        """Close the index of the manifests."""
        self._manifests.close()

    async def list_staging(self) -> dict[str, StagingFolder]:
        return await in_thread("storage.cannot_read", self._list_staging)

    async def adopt_staging(self, nodes: Sequence[str]) -> None:
        await in_thread("storage.cannot_prepare", self._folder.adopt_staging, nodes)

    async def restore_staging(self, tasks: Sequence[Task]) -> None:
        def restore() -> None:
            receipts = self._finished.receipts_of([task.id for task in tasks])
            for task in tasks:
                receipt = receipts.get(task.id)
                # A receipt with moves belongs to a publication that was never finished, so its task was not completed.
                if receipt is None or receipt.moves:
                    continue
                # A client of aria2 may give a new task the id of an old one, which only the time of adding tells apart.
                if (receipt.attempt, receipt.naming.added_at) == (task.attempt, task.created_at):
                    self._restore(task.id)

        if tasks:
            await in_thread("storage.cannot_prepare", restore)

    async def open(self, task_id: str, *, discard_existing: bool, dir: str = "") -> Path:
        [folder] = await self.open_all([OpenRequest(task_id, discard_existing, dir)])
        if isinstance(folder, Unavailable):
            raise folder
        return folder

    async def open_all(self, requests: Sequence[OpenRequest]) -> list[Path | Unavailable]:
        def open_all() -> list[Path | Unavailable]:
            published = self._finished.receipts_of(task_ids)
            return [
                attempt("storage.cannot_prepare", self._open, request, request.task_id in published)
                for request in requests
            ]

        task_ids = [request.task_id for request in requests]
        return await self._batch(task_ids, "storage.cannot_prepare", open_all)

    async def partial_source(self, task_id: str) -> Source | None:
        def describe() -> Source | None:
            if data := self._folder.data_of(task_id):
                partial_downloads.restore_control_files(data)
            inventory = partial_downloads.describe(data) if data else None
            notes = followed_files.notes_in(self.files.incoming_folders(task_id))
            own_bytes = partial_downloads.completed_bytes(data) if data and notes else 0
            if sum(note.resumable_bytes for note in notes.values()) > own_bytes:
                return self._followed_source(notes)
            return FolderSource(data, inventory) if data and inventory else None

        return await in_thread("storage.cannot_read", describe)

    def _followed_source(self, notes: dict[Path, followed_files.Note]) -> Source:
        """Offer followed files as partial downloads. They stay in their place, because this node goes on following."""
        places: dict[str, Path] = {}
        for file, note in notes.items():
            places |= followed_files.as_partial_download(file, note)
        files = (
            msgspec.structs.replace(partial_downloads.describe_file(place.parent, place.name), path=path)
            for path, place in places.items()
        )
        return FolderSource(self.root, Inventory(files=tuple(files)), places)

    async def adopt_followed(self, task_id: str, number: int = 1, name: str = "") -> int:
        def adopt() -> int:
            files = (incoming / str(number) for incoming in self.files.incoming_folders(task_id))
            return max((followed_files.adopt(file, self._existing_data(task_id), name) for file in files), default=0)

        if adopted_bytes := await in_thread("storage.cannot_prepare", adopt):
            log.info("followed bytes adopted", task=task_id, number=number, bytes=adopted_bytes)
        return adopted_bytes

    async def open_file(self, task_id: str, name: str, *, discard_existing: bool) -> Path:
        def open_folder() -> Path:
            folder = self._existing_data(task_id) / name
            if discard_existing:
                remove(folder)
            folder.mkdir(exist_ok=True)
            _prepare_resuming(folder)
            return folder

        return await in_thread("storage.cannot_prepare", open_folder)

    async def finish_file(self, task_id: str, name: str, path: str | None) -> Path | None:
        def keep() -> Path | None:
            data = self._existing_data(task_id)
            # Keep the file outside the data folder, where the next `open` would delete it for lack of a control file.
            kept = data.with_name(f"complete-{name}")
            if path is None:
                discard_if_published(kept)
            else:
                try:
                    sync_path(data / name / path)
                    replace(data / name / path, kept)
                finally:
                    remove(data / name)
            return kept if kept.is_file() else None

        return await in_thread("storage.cannot_write", keep)

    async def completed_bytes(self, task_id: str) -> int:
        def count() -> int:
            data = self._existing_data(task_id)
            partial_downloads.restore_control_files(data)
            return partial_downloads.completed_bytes(data)

        return await in_thread("storage.cannot_read", count)

    async def current_file_name(self, task_id: str) -> str | None:
        return await in_thread(
            "storage.cannot_read", lambda: partial_downloads.resumable_name(self._folder.data_of(task_id))
        )

    async def begin_receiving(self, task_id: str, dir: str = "") -> Incoming:
        incoming = (await self.open(task_id, discard_existing=True, dir=dir)).with_name(_ARRIVING)
        await in_thread("storage.cannot_prepare", incoming.mkdir)
        return IncomingFiles(incoming, account=self.files.account)

    async def finish_receiving(self, task_id: str, inventory: Inventory, checksum: str | None = None) -> None:
        def arrange() -> None:
            data = self._existing_data(task_id)
            partial_downloads.arrange(data.with_name(_ARRIVING), data, inventory, checksum)

        await in_thread("storage.cannot_write", arrange)

    async def mark_complete(self, request: PublishRequest) -> None:
        def mark() -> None:
            # Without the lock, a scan could find the old mark half replaced, and the file would be deleted.
            with self._task_locks.of((request.task_id,)):
                self._finished.sync(request)

        await in_thread("storage.cannot_write", mark)

    async def checksum_of(self, task_id: str, checksum: str) -> str:
        def open_file() -> BinaryIO:
            file = self._finished.files_of(PublishRequest(task_id, 0, ""))[0]
            return open(open_regular(self._existing_data(task_id), file.path), "rb")

        def hash_block() -> int:
            hashed.update(block := file.read(BLOCK_BYTES))
            count_checked(len(block))
            return len(block)

        with await in_thread("storage.cannot_read", open_file) as file, checking():
            hashed, _ = start_hash(checksum, os.fstat(file.fileno()).st_size)
            # Each block has its own call, so that the check can be cancelled.
            while await in_thread("storage.cannot_read", hash_block):
                pass
        return f"{checksum.partition('=')[0]}={hashed.hexdigest()}"

    async def sync(self, request: PublishRequest) -> None:
        if not await self._sync(request):
            return
        await self._look_at_destination(request)
        if request.naming.overwrites:
            names = await in_thread("storage.cannot_read", self._finished.names_of, request)
            await self.files.check_in_the_way(request.dir, names)

    async def _look_at_destination(self, request: PublishRequest) -> None:
        """Find out, once, whether a file with the download's checksum is where the download is to go."""
        if not request.checksum or request.task_id in self._finished.identical:
            return
        with suppress(AriaClusterError):  # Publishing reports a download whose file can't be read.
            if file := await in_thread("storage.cannot_read", self._finished.only_file_of, request):
                identical = await self.files.find_identical(request.dir, file.path, file.length, request.checksum)
                self._finished.identical[request.task_id] = identical

    async def _sync(self, request: PublishRequest) -> bool:
        # Hashing needs the processor, and syncing the disk, so they run at the same time.
        hashing = asyncio.create_task(self._finished.hash(request))
        try:
            has_files = await in_thread("storage.cannot_write", self._finished.sync, request)
            await hashing
        finally:
            await cancel_and_wait(hashing)
        if has_files:
            await self._finished.copy_to_disk(request)
        return has_files

    async def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        results: dict[str, Receipt | Unavailable] = {}
        dirs = {request.dir for request in requests} - {""}
        places = await asyncio.to_thread(self._places_of, dirs) if dirs else {}
        for request in (request for request in requests if places.get(request.dir)):
            try:
                await self._sync(request)
            except AriaClusterError as error:
                results[request.task_id] = Unavailable(error.message)
        ready = [request for request in requests if request.task_id not in results]
        for request in ready:
            await self._look_at_destination(request)
        task_ids = [request.task_id for request in ready]
        published = await self._batch(task_ids, "storage.cannot_publish", lambda: self._finished.publish_all(ready))
        results |= {request.task_id: result for request, result in zip(ready, published, strict=True)}
        return [results[request.task_id] for request in requests]

    async def borrow(self, request: PublishRequest, files: Sequence[ManifestFile]) -> None:
        def borrow() -> None:
            with self._task_locks.of((request.task_id,)):
                self._finished.borrow(request, files)

        # Only a task with a staging folder has a receipt.
        await self.open(request.task_id, discard_existing=True, dir=request.dir)
        await in_thread("storage.cannot_publish", borrow)

    async def is_intact(self, task_id: str) -> bool:
        manifest = await in_thread("storage.cannot_read", self._finished.receipt_of, task_id)
        return (
            manifest is not None and not manifest.moves and not (await self.files.check(manifest.id, Depth.SURE)).faults
        )

    async def begin_view(self, request: PublishRequest) -> None:
        def begin() -> None:
            folder = self._folder.work_folder(request.task_id)
            files = (folder / DATA / file.path for file in self._finished.files_of(request))
            if self._finished.receipt_of(request.task_id) is None:
                self.files.views.begin(request.task_id, folder.parent, files)

        with suppress(Unavailable):  # Publishing reports a download whose files can't be read.
            await in_thread("storage.cannot_prepare", begin)

    async def discard_all(self, task_ids: Sequence[str]) -> list[Unavailable | None]:
        def discard_all() -> list[Unavailable | None]:
            self._folder.has_staging()  # This raises while the disk is not mounted.
            return [attempt("storage.cannot_delete", self._discard, task_id) for task_id in task_ids]

        return await self._batch(task_ids, "storage.cannot_delete", discard_all)

    async def problem(self, *, after_error: bool = False) -> str:
        return await asyncio.to_thread(self._folder.problem, after_error=after_error)

    async def is_missing(self) -> bool:
        """Return whether the folder is missing or was replaced. False if that can't be determined."""
        try:
            return bool(await asyncio.to_thread(self._folder.marker.problem))
        except OSError, Unavailable:
            return False

    async def _batch[T](
        self, task_ids: Sequence[str], error_code: str, work: Callable[[], list[T | Unavailable]]
    ) -> list[T | Unavailable]:
        """Run `work` in a thread under the locks of these tasks, and return its result for each task.

        If the whole batch fails, each task gets that error as its result.
        """

        def run() -> list[T | Unavailable]:
            with self._task_locks.of(task_ids):
                return work()

        try:
            return await in_thread(error_code, run) if task_ids else []
        except Unavailable as error:
            return [error for _ in task_ids]

    def _places_of(self, dirs: Collection[str]) -> dict[str, str | Unavailable]:
        return {dir: attempt("storage.cannot_read", self._folder.check_disk, dir) for dir in dirs}

    def _list_staging(self) -> dict[str, StagingFolder]:
        if not self._folder.has_staging():
            return {}
        found = {}
        for name in filter(TASK_ID.fullmatch, sorted(os.listdir(self._folder.staging))):
            with self._task_locks.of((name,)):
                found[name] = self._finished.inspect(name)
        for staging in self._folder.stagings()[1:]:
            # Delete what tasks have left on a further disk that was unmounted when they ended.
            with suppress(OSError):
                for name in filter(TASK_ID.fullmatch, set(os.listdir(staging)) - found.keys()):
                    remove(staging / name)
        return found

    def _open(self, request: OpenRequest, has_receipt: bool) -> Path:
        task_id, folder = request.task_id, self._folder.of_task(request.task_id)
        missing_folders(self.root, request.dir)  # Don't download files that could not be published.
        staging = self._folder.staging_for(request.dir) if request.dir else self._folder.staging
        # Give up an old receipt, because after a crash it would be taken for that of the new download.
        if has_receipt:
            self._discard(task_id)
            if receipt := self._finished.receipt_of(task_id):
                self._publisher.abandon(receipt)
        try:
            os.mkdir(folder)
        except FileExistsError:
            data = self._usable_data(task_id)
            if data and not (request.discard_existing or self._finished.has_lost_data(task_id)):
                # Delete the files that an unfinished transfer from another node may have left.
                remove(data.with_name(_ARRIVING))
                _prepare_resuming(data)
                self._finished.remove_mark(task_id)
                self._finished.forget(task_id)
                return data
            self._discard(task_id)
            os.mkdir(folder)
        self._finished.forget(task_id)
        return self._folder.create_data(task_id, staging)

    def _usable_data(self, task_id: str) -> Path | None:
        """Return the task's data folder; None if it is missing, or on a disk that was unmounted after `dir` had changed."""
        try:
            self._folder.check_disk(self._folder.disk_of_task(task_id))
        except Unavailable:
            return None
        return self._folder.data_of(task_id)

    def _restore(self, task_id: str) -> None:
        with self._task_locks.of((task_id,)):
            if not (self._folder.disk_of_task(task_id) or self._folder.data_of(task_id)):
                _create_staging_folder(self._folder.of_task(task_id))

    def _existing_data(self, task_id: str) -> Path:
        data = self._folder.data_of(task_id)
        if data is None:
            raise Unavailable("storage.no_files", id=task_id, folder=self.root)
        return data

    def _discard(self, task_id: str) -> None:
        folder = self._folder.of_task(task_id)
        if is_link(folder):
            folder.unlink()
            return
        self._finished.forget(task_id)
        if _remove_if_empty(folder, folder / DATA):
            return
        self._finished.remove_mark(task_id)
        try:
            receipt = self._finished.receipt_of(task_id)
        except OSError:  # The index may fail on a full disk, and freeing space must still work then.
            receipt = None
        if receipt and receipt.moves:
            # An error can be ignored, because the unpublished files count as missing anyway.
            with suppress(OSError):
                self._publisher.abandon(receipt)
        for staging in reversed(self._folder.stagings()):
            remove(staging / task_id)


def _remove_if_empty(folder: Path, data: Path) -> bool:
    """Remove a task's folder after publishing. Return False if it is not empty."""
    try:
        os.rmdir(data)
        os.rmdir(folder)
    except OSError:
        return False
    return True


def _create_staging_folder(folder: Path) -> None:
    """Create a task's staging folder with its data folder, but not their parents, whose disk may have been unmounted."""
    folder.mkdir(exist_ok=True)
    (folder / DATA).mkdir(exist_ok=True)


def _prepare_resuming(data: Path) -> None:
    """Leave only files with a valid control file, because aria2 would treat the holes of others as data.

    Raises `OSError` if the control files can't be backed up. aria2 must not start then, because it would empty them.
    """
    partial_downloads.restore_control_files(data)
    found = list(list_tree(data))
    partial = partial_downloads.describe(data) if found else None
    kept = {data / file.path for file in partial.files} if partial else set()
    for entry in reversed(found):  # Children come before their folders.
        path = Path(entry.path)
        if path not in kept and not (path.is_dir() and any(path.iterdir())):
            remove(path)
    partial_downloads.back_up_control_files(kept)
