"""Turn complete downloads into published files: sync and hash them, and copy them if their `dir` is on another disk."""

import os
import re
import secrets
import stat
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.errors import Conflict, Unavailable
from ariacluster.domain.task import MAX_FILES, FileEntry, Result
from ariacluster.host.files import boot_id, is_in_use, sync_path
from ariacluster_node.storage.disk_account import DiskAccount, Reservation
from ariacluster_node.storage.download_folder import DownloadFolder, in_thread
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    Inventory,
    ManifestFile,
    PublishRequest,
    Receipt,
    RefusedFile,
    StagedFile,
    StagingFolder,
)
from ariacluster_node.storage.manifests import Manifest, Manifests
from ariacluster_node.storage.partial_downloads import finished_files
from ariacluster_node.storage.publisher import Publisher, attempt
from ariacluster_node.storage.safe_paths import DATA, real_folder, remove, write_durably
from ariacluster_node.storage.transfer import FolderSource, IncomingFiles, Transfer, hash_in_steps, whole_file
from ariacluster_node.system.check_meter import checking

log = structlog.get_logger()

_COMPLETE = "whole"
"""The name of the file in a task's staging folder that marks the download as complete. It contains a `_Mark`."""

_SAVED_METADATA = re.compile(r"[0-9a-f]{40}\.torrent")
"""Matches the torrent file that aria2 writes for `bt-save-metadata`.

That file is sorted last, so that the content keeps its file numbers and gives the task its name.
"""

_PROCESS_ID = secrets.token_hex(8)

_MIN_FILE_COST_BYTES = 64 << 10
"""Opening a file takes about as long as hashing this many bytes."""

_SYNC_THREADS = 4
"""How many downloads are synced concurrently.

That keeps up with aria2, which syncs them one by one. More threads would only compete with the event loop for Python's
global lock.
"""

_MAX_SYNCS = 16
"""The most concurrent fsyncs, including those of copies. They share the disk's flushes, for which aria2 waits, too."""

SYNC_POOL = ThreadPoolExecutor(_MAX_SYNCS, "fsync")
"""The threads for fsyncs. They are kept, because starting one takes milliseconds while the event loop is busy."""


class _Mark(msgspec.Struct, frozen=True):
    """The record in a staging folder that its download is complete, so that a restart can still publish it."""

    content: int | None
    """A hash of what was requested, which reveals if the task was edited since. See `StagingFolder.content_hash`."""
    files: tuple[StagedFile, ...]
    boot: str = ""
    """The boot id while the files are not synced yet, which makes the mark invalid after a reboot. Empty once they are."""
    refused: RefusedFile | None = None
    """Set instead of `content` if the file has failed its checksum."""


class _Sync(msgspec.Struct):
    """The outcome of syncing one download. A failure is remembered, because Linux reports a lost write only once."""

    is_done: bool = False
    has_failed: bool = False
    digests: dict[tuple[str, int, int], bytes] = {}
    """The digests of the files that have been hashed, by their `_version_of`."""


class _Copied(NamedTuple):
    """Copies of a download's files that are published in place of the originals."""

    folder: Path
    """The hidden folder that has the copies, named by their numbers."""
    inventory: Inventory
    """The files with the digests that were computed while copying."""


class _Described(NamedTuple):
    """A synced download: its manifest without paths, and its files in the same order."""

    manifest: Manifest
    files: list[StagedFile]


class FinishedDownloads:
    """Publishes the downloads that this node has completed.

    All methods block, except `hash` and `copy_to_disk`. The caller holds the locks of the tasks, except for these two and
    `sync`, which take long.
    """

    def __init__(
        self, folder: DownloadFolder, manifests: Manifests, publisher: Publisher, account: DiskAccount
    ) -> None:
        self._account = account
        self._folder = folder
        self._manifests = manifests
        self._publisher = publisher
        self._warned: set[str] = set()
        self._syncs: dict[str, _Sync] = {}
        self._copied: dict[str, _Copied] = {}
        """The downloads that `copy_to_disk` has copied and that are not published yet, by task id."""
        self.identical: dict[str, str] = {}
        """By task id: the result of `StoredFiles.find_identical` for the download's destination. Such a file is borrowed."""

    def receipt_of(self, task_id: str) -> Manifest | None:
        """Return the manifest that was made from the task's staging folder, whether that still exists or not."""
        return self.receipts_of([task_id]).get(task_id)

    def receipts_of(self, task_ids: Sequence[str]) -> dict[str, Manifest]:
        """Return the manifests that were made from the staging folders of these tasks, by task id."""
        own = [head for head in self._manifests.heads_of(*task_ids) if head.downloader == self._folder.staging.name]
        return {head.task: manifest for head in own if (manifest := self._manifests.get(head.id))}

    def has_lost_data(self, task_id: str) -> bool:
        """Return whether syncing the task's download has failed, so that its bytes can't be trusted."""
        return self._syncs.get(task_id, _Sync()).has_failed

    def forget(self, task_id: str) -> None:
        """Forget that the task's download was synced or copied, because its data is about to change."""
        self._syncs.pop(task_id, None)
        self._copied.pop(task_id, None)
        self.identical.pop(task_id, None)

    def remove_mark(self, task_id: str) -> None:
        """Remove the mark that says that the download is complete."""
        with suppress(FileNotFoundError, NotADirectoryError, Unavailable):
            os.unlink(self._folder.work_folder(task_id) / _COMPLETE)

    def inspect(self, task_id: str) -> StagingFolder:
        """Return the state of a task's staging folder. First finish a publication that a crash has interrupted."""
        manifest = None
        try:
            # A receipt still counts while its further disk is not mounted.
            has_data = self._folder.disk_of_task(task_id) or self._folder.data_of(task_id)
            if has_data and (manifest := self.receipt_of(task_id)):
                return StagingFolder(self._receipt(self._publisher.finish(manifest) if manifest.moves else manifest))
            data = self._folder.data_of(task_id)
        except Exception as error:  # An error in one folder must not stop the scan of the others.
            if task_id not in self._warned:  # Log only once, because the scan is repeated.
                self._warned.add(task_id)
                log.warning("publication not finished", task=task_id, error=str(error), exc_info=error)
            return StagingFolder(None, content_hash=manifest.content if manifest else None)
        mark = self._mark_of(task_id)
        is_there = data and mark and mark.files and all(os.path.lexists(data / file.path) for file in mark.files)
        if not (mark and is_there):
            return StagingFolder(None)
        return StagingFolder(None, content_hash=mark.content, refused=mark.refused)

    def sync(self, request: PublishRequest) -> bool:
        """Mark the download as complete, and sync it. Return False if there is nothing to publish."""
        if self._folder.data_of(request.task_id) is None or self.receipt_of(request.task_id):
            return False
        files = self.files_of(request)
        self._mark_complete(request, files, _boot_id())
        if self._sync(request.task_id, files) is not self._syncs.get(request.task_id):
            return False  # The staging folder has been opened again or discarded meanwhile.
        self._mark_complete(request, files)
        return True

    async def hash(self, request: PublishRequest) -> None:
        """Hash the download's files in steps that can be cancelled. Publishing does what is left, and reports any error."""

        def steps() -> Iterator[bool]:
            if self._folder.data_of(request.task_id) and not self.receipt_of(request.task_id):
                yield from self._hash_in_steps(request, self.files_of(request))

        with suppress(Unavailable), checking():
            left = steps()
            while await in_thread("storage.cannot_read", next, left, False):
                pass

    def _hash_in_steps(self, request: PublishRequest, files: Sequence[StagedFile]) -> Iterator[bool]:
        """Fill `_Sync.digests`, and yield True after each step.

        Once a file has appeared, nothing but its digests or its checksum can tell an edit from the download. So only a large
        file with a checksum is left to the `BackgroundHasher`.
        """
        data = self._folder.work_folder(request.task_id) / DATA
        known, read_bytes = self._syncs.setdefault(request.task_id, _Sync()).digests, 0
        for file in files:
            if (version := _version_of(data, file)) in known:
                continue
            size, digests = _size_of(data / file.path), bytearray()
            if request.checksum and len(files) == 1 and size > BLOCK_BYTES:
                return
            for more in hash_in_steps(data / file.path, size, request.digests):
                digests += more
                if (read_bytes := read_bytes + max(size, _MIN_FILE_COST_BYTES)) >= BLOCK_BYTES:
                    read_bytes = 0
                    yield True
            known[version] = bytes(digests)

    def names_of(self, request: PublishRequest) -> list[str]:
        """Return the paths that the files are to get below their `dir`."""
        return _names_of(request, self.files_of(request))

    def only_file_of(self, request: PublishRequest) -> FileEntry | None:
        """Return the path below `dir` and the size of a download that is one file; None for any other."""
        files = self.files_of(request)
        if len(files) != 1:
            return None
        size = _size_of(self._folder.work_folder(request.task_id) / DATA / files[0].path)
        return FileEntry(_names_of(request, files)[0], size)

    async def copy_to_disk(self, request: PublishRequest) -> None:
        """Copy a download's files if their `dir` has changed to another disk. Raises `Unavailable`."""
        task_id = request.task_id

        def prepare() -> tuple[Path, Path, Inventory] | None:
            data = self._folder.work_folder(task_id) / DATA
            folder = self._folder.staging_for(request.dir) / task_id
            copied = self._copied.get(task_id)
            is_copied = copied is not None and copied.folder == folder
            if folder == data.parent or is_copied or self.receipt_of(task_id):
                return None
            files = [(file.path, (data / file.path).lstat()) for file in self.files_of(request)]
            folder.mkdir(exist_ok=True)
            listed = (whole_file(path, status.st_size, status.st_mtime_ns) for path, status in files)
            return data, folder, Inventory(files=tuple(listed))

        if found := await in_thread("storage.cannot_publish", prepare):
            data, folder, inventory = found
            with closing(Reservation(self._account, [folder])) as reservation:
                inventory = await Transfer(FolderSource(data, inventory), IncomingFiles(folder, reservation)).run()
            self._copied[task_id] = _Copied(folder, inventory)

    def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        """Publish downloads, and return a receipt or an error for each. Raises `OSError` or `Unavailable` if all fail."""
        known = self.receipts_of([request.task_id for request in requests])
        new = [request for request in requests if request.task_id not in known]

        def describe(some: Sequence[PublishRequest]) -> dict[str, _Described | Unavailable]:
            return {request.task_id: attempt("storage.cannot_write", self._describe, request) for request in some}

        # Several files are synced concurrently, so that they share a journal commit.
        parts = [new[start::_SYNC_THREADS] for start in range(min(_SYNC_THREADS, len(new)))]
        described = (SYNC_POOL.map if len(parts) > 1 else map)(describe, parts)
        found = {task_id: download for part in described for task_id, download in part.items()}
        results: dict[str, Manifest | Unavailable] = dict(known)
        reserved: set[str] = set()
        for request in new:
            download = found[request.task_id]
            if isinstance(download, Unavailable):
                results[request.task_id] = download
            else:
                results[request.task_id] = attempt("storage.cannot_publish", self._plan, request, *download, reserved)
        manifests = (result for result in results.values() if isinstance(result, Manifest))
        pending = [manifest for manifest in manifests if manifest.moves or not manifest.stamp]
        published = attempt("storage.cannot_write", self._publisher.publish_all, pending)
        for index, manifest in enumerate(pending):
            results[manifest.task] = published if isinstance(published, Unavailable) else published[index]
        for request in new:
            download = found[request.task_id]
            if isinstance(results[request.task_id], Unavailable) and not isinstance(download, Unavailable):
                self._mark_complete(request, download.files)
        ordered = (results[request.task_id] for request in requests)
        return [result if isinstance(result, Unavailable) else self._receipt(result) for result in ordered]

    def _describe(self, request: PublishRequest) -> _Described:
        """Sync the download, and return its manifest without paths."""
        folder = self._folder.work_folder(request.task_id)
        if not (real_folder(folder) and real_folder(data := folder / DATA)):
            raise Unavailable("storage.no_files", id=request.task_id, folder=self._folder.root)
        staged = self.files_of(request)
        state = self._sync(request.task_id, staged)
        sizes = [_size_of(data / file.path) for file in staged]
        if copied := self._copied.get(request.task_id):
            digests = [file.digests for file in copied.inventory.files]
        else:
            for _ in self._hash_in_steps(request, staged):
                pass
            digests = [state.digests.get(_version_of(data, file), b"") for file in staged]
        names, checksum = _names_of(request, staged), (request.checksum or "") if len(staged) == 1 else ""
        files = (
            ManifestFile(
                name=name,
                size=size,
                modified=0,
                digests=hashed,
                checksum=checksum,
                is_public=request.is_public,
                is_from_home=file.is_from_home,
                content_id=file.content_id,
                home_note=file.home_note,
            )
            for file, name, size, hashed in zip(staged, names, sizes, digests, strict=True)
        )
        return _Described(self._new_manifest(request, tuple(files)), staged)

    def borrow(self, request: PublishRequest, files: Sequence[ManifestFile]) -> None:
        """Save a manifest with files that are at their destination already; see `DownloadStorage.borrow`."""
        manifest, folder = self._new_manifest(request, ()), self._folder.work_folder(request.task_id)
        rows: list[ManifestFile] = []
        reserved: set[str] = set()
        # The files get the same numbers as those of a download.
        for file in sorted(files, key=lambda file: file.name.split("/")):
            alone = msgspec.structs.replace(manifest, files=(file,))
            if (planned := self._publisher.plan_borrowing(alone, file.fingerprint, folder, reserved)) is None:
                raise Conflict("existing.taken", path=file.name)
            manifest = planned
            rows += planned.files
        self._publisher.finish(msgspec.structs.replace(manifest, files=tuple(rows)))

    def _new_manifest(self, request: PublishRequest, files: tuple[ManifestFile, ...]) -> Manifest:
        return Manifest(
            id=secrets.token_hex(8),
            task=request.task_id,
            attempt=request.attempt,
            dir=request.dir,
            files=files,
            downloader=self._folder.staging.name,
            content=request.content_hash,
            files_hash=request.files_hash,
            naming=request.naming,
        )

    def _plan(
        self, request: PublishRequest, manifest: Manifest, files: list[StagedFile], reserved: set[str]
    ) -> Manifest:
        folder = self._folder.work_folder(request.task_id)
        staged = {number: folder / DATA / file.path for number, file in enumerate(files, 1)}
        copied = self._copied.pop(request.task_id, None)
        identical = self.identical.pop(request.task_id, "")
        if identical and (borrowing := self._publisher.plan_borrowing(manifest, identical, folder, reserved)):
            return borrowing
        if copied and copied.folder.is_relative_to(self._folder.staging_for(request.dir)):
            folder = copied.folder
            staged = {number: folder / str(number) for number in staged}
        return self._publisher.plan(manifest, staged, folder, reserved)

    def _receipt(self, manifest: Manifest) -> Receipt:
        listed, at = manifest.files[:MAX_FILES], f"{manifest.dir}/" if manifest.dir else ""
        result = Result(
            total_bytes=sum(file.size for file in manifest.files),
            file_count=len(manifest.files),
            files=tuple(FileEntry(at + file.name, file.size) for file in listed),
            manifest=manifest.id,
            attempt=manifest.attempt,
            home_bytes=sum(file.size for file in manifest.files if file.is_from_home),
            home_notes=tuple(file.home_note for file in listed if file.home_note),
        )
        paths = tuple(file.path for file in listed)
        return Receipt(
            attempt=manifest.attempt,
            result=result,
            folder=self._folder.marker.id,
            paths=paths,
            files_hash=manifest.files_hash,
        )

    def files_of(self, request: PublishRequest) -> list[StagedFile]:
        """Return the files of a download in the order of their numbers.

        After a restart, aria2 no longer knows them, so they come from the mark or from the data folder.
        """
        files = request.files
        if not files and (mark := self._mark_of(request.task_id)):
            files = mark.files
        if not files:
            files = finished_files(self._folder.work_folder(request.task_id) / DATA)
        if not files:
            raise Unavailable("storage.no_file")
        return sorted(files, key=lambda file: (bool(_SAVED_METADATA.fullmatch(file.name)), file.name.split("/")))

    def _mark_of(self, task_id: str) -> _Mark | None:
        try:
            mark = msgspec.json.decode((self._folder.work_folder(task_id) / _COMPLETE).read_bytes(), type=_Mark)
        except OSError, Unavailable, ValueError, msgspec.MsgspecError:
            return None
        return mark if mark.boot in ("", _boot_id()) else None

    def _mark_complete(self, request: PublishRequest, files: Sequence[StagedFile], boot: str = "") -> None:
        mark = msgspec.json.encode(_Mark(request.content_hash, tuple(files), boot, request.refused))
        # Go on if the disk is full or gone, because the mark only matters if the node stops now.
        with suppress(OSError, Unavailable):
            path = self._folder.work_folder(request.task_id) / _COMPLETE
            path.write_bytes(mark) if boot else write_durably(path, mark)

    def _sync(self, task_id: str, files: Sequence[StagedFile]) -> _Sync:
        """Sync a download's files unless that was done already, because repeating it takes seconds if there are many."""
        folder, state = self._folder.work_folder(task_id), self._syncs.setdefault(task_id, _Sync())
        try:
            if state.has_failed:
                raise Unavailable("storage.sync_failed", id=task_id)
            if not state.is_done:
                for path in (*(file.path for file in files), *{os.path.dirname(file.path) for file in files} - {""}):
                    sync_path(folder / DATA / path)
        except (OSError, Unavailable) as error:
            if not (isinstance(error, OSError) and is_in_use(error)):
                state.has_failed = True
                remove(folder / _COMPLETE)
            raise
        state.is_done = True
        return state


def _names_of(request: PublishRequest, files: Sequence[StagedFile]) -> list[str]:
    names = [file.name for file in files]
    return [request.name] if request.name and len(names) == 1 and "/" not in names[0] else names


def _version_of(data: Path, file: StagedFile) -> tuple[str, int, int]:
    """Return a staged file's path, size and modification time, which tell it from that of a download that has started over."""
    status = (data / file.path).lstat()
    return file.path, status.st_size, status.st_mtime_ns


def _size_of(path: Path) -> int:
    if not stat.S_ISREG((status := path.lstat()).st_mode):
        raise Unavailable("storage.special_file", path=path)
    return status.st_size


def _boot_id() -> str:
    """Return the boot id, or an id of this process if the system has none."""
    return boot_id() or _PROCESS_ID
