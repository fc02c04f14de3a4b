"""Change the finished files on this node's disk: delete them, add those from other nodes, and publish those of groups.

A node touches only files in the manifests of its folder. The replicated state also names files, but any node can write to it,
so it could name any of the user's files. Checking and reading is in `checked_files.py`.
"""

import asyncio
import os
import posixpath
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from math import inf
from pathlib import Path
from weakref import WeakValueDictionary

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound, NotReady, Unavailable
from ariacluster.domain.file_names import split_path
from ariacluster.host.files import delete, is_link, lstat, stored_bytes
from ariacluster.host.paths import valid_path
from ariacluster_node.peers.status_report import Disk, disk_for, disk_problem
from ariacluster_node.storage.check_results import Depth, Findings, Proof
from ariacluster_node.storage.checked_files import CheckedFiles, read_in_thread
from ariacluster_node.storage.disk_account import DiskAccount, allocated_bytes
from ariacluster_node.storage.download_folder import TASK_ID, DownloadFolder, in_thread, mounts_around
from ariacluster_node.storage.file_deletion import FileDeleter
from ariacluster_node.storage.group_parts import Forecast, PartPublisher, as_removed, digest_of_small, without_place
from ariacluster_node.storage.group_paths import GroupPaths
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    MAX_BATCH_BYTES,
    NO_FILE,
    BatchRequest,
    FileRow,
    Inventory,
    ManifestFile,
    NewFile,
    Rows,
    RowsRequest,
)
from ariacluster_node.storage.manifests import Fate, Manifest, Manifests, Owner
from ariacluster_node.storage.open_files import LocalFile, StoredFile
from ariacluster_node.storage.pins import PINS, Pins
from ariacluster_node.storage.publisher import Publisher
from ariacluster_node.storage.safe_paths import (
    missing_folders,
    open_regular,
    read_all,
    remove,
)
from ariacluster_node.storage.superseded_files import SupersededFiles
from ariacluster_node.storage.transfer import FolderSource, IncomingFiles, Transfer, hash_in_steps, whole_file
from ariacluster_node.storage.views import VIEWS, Views
from ariacluster_node.system.check_meter import checking
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.concurrency import until_next

MEASURE_INTERVAL_S = 2.0
"""Seconds between two measurements of the further disks, and so the longest time until a new mount is noticed."""

ROWS_PER_SAMPLE = 100
"""How many files are checked at a time to find out whether a removed group has any left. Usually, the first one exists."""

_INCOMING = "copies"
"""The folder in a staging folder for files that arrive from other nodes. It has one subfolder for each task."""


class StoredFiles(CheckedFiles):
    """The finished files in the download folder `folder`, each named by the id of its manifest and its number.

    `node_name` is used in error messages.
    """

    def __init__(self, folder: DownloadFolder, manifests: Manifests, publisher: Publisher, node_name: str) -> None:
        super().__init__(folder, manifests, node_name)
        self.account = DiskAccount(folder.root)
        self.disks: dict[str, Disk] = {}
        """The further disks by their path below the download folder, as `measure_disks` has last found them."""
        self.account.further_places = lambda: self.disks
        self.pins = Pins(folder, manifests)
        self.views = Views(folder, manifests, self, self.pins, self.account)
        self._publisher = publisher
        self._deleter = FileDeleter(folder.root, manifests, publisher, self.open_now)
        self._parts = PartPublisher(folder, manifests, publisher, self._make_incoming)
        self._replacing: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        self._superseded = SupersededFiles(folder.root, manifests, publisher)

    # -- delete ---------------------------------------------------------------------------------------------------

    async def delete(
        self, manifest_id: str, proof: Proof | None = None, page: Collection[int] | None = None
    ) -> list[str]:
        """Delete the unchanged files of a manifest, and folders that become empty. Return the paths of the files that stay.

        Only files that a `check` has found intact and that still have their modification time are deleted. With a `proof`,
        only those that it covers are; without one, a user must have asked for the deletion. `page` limits the file numbers.
        Raises `Unavailable`.
        """

        kept = []
        pages = [page] if page else await self.pages(manifest_id)
        for numbers in pages:
            kept += await in_thread("storage.cannot_delete", self._deleter.delete, manifest_id, numbers, proof)
        if proof is None and page is None:
            await in_thread("storage.cannot_delete", self._deleter.delete_set_aside, manifest_id)
        return kept

    async def space_of_lone_files(self, manifest_id: str, files: Mapping[int, ManifestFile]) -> dict[int, int]:
        """Return the bytes that deleting each of these files would free, by number.

        Files are left out if they have changed, if another task uses them, or if a hard link would keep their space.
        """

        def measure(file: ManifestFile) -> int | None:
            path = f"{self._root}/{file.path}"
            owners = self._manifests.owners_of(file.path)
            is_shared = any(owner.head.id != manifest_id and owner.fate is Fate.LISTED for owner in owners)
            with suppress(OSError):
                if is_shared or not file.claim or not self._publisher.is_as_written(file) or lstat(path).st_nlink > 1:
                    return None
                # A symbolic link may lead the path to another disk than the one for which the space would count.
                disk = self._root / disk_for(file.path, self.disks)
                if os.stat(posixpath.dirname(path)).st_dev == os.stat(disk).st_dev:
                    # Some file systems allocate blocks only seconds after a write.
                    return stored_bytes(path) or file.size
            return None

        measured = await read_in_thread(lambda: {number: measure(file) for number, file in files.items()})
        return {number: size for number, size in measured.items() if size is not None}

    # -- files from other nodes -----------------------------------------------------------------------------------

    def stagings_of(self, task_id: str, dir: str) -> tuple[Path, Path]:
        """Return the folder in which the task is downloaded, and the one that a new download into `dir` would get. Blocking."""
        current = wanted = self._folder.of_task(task_id)
        # If a disk can't be used, opening the staging folder reports that.
        with suppress(OSError, Unavailable):
            if dir:
                wanted = self._folder.staging_for(dir) / task_id
            current = self._folder.work_folder(task_id) if os.path.lexists(current) else wanted
        return current, wanted

    async def watch_disks(self, schedule: CheckSchedule, awaited_dirs: Callable[[], Iterable[str]]) -> None:
        """Keep `disks` up to date until cancelled. That is a service of its own, because a network share may hang.

        `awaited_dirs` returns the destinations of pending tasks, relative to the download folder.
        """
        mounts: set[Path] = set()
        real_root, measured_at = Path(await asyncio.to_thread(os.path.realpath, self._root)), -inf
        while True:
            with suppress(Unavailable):
                before, mounts = mounts, await read_in_thread(mounts_around, real_root)
                if mounts != before:
                    schedule.note_activity()
                # Only another check shows that the user has repaired a disk, or given it up. An unplugged disk that no task
                # needs can wait until it is mounted again.
                faulty = [place for place, disk in self.disks.items() if disk.problem]
                is_mounted = any(real_root / place in mounts for place in faulty)
                is_awaited = bool(faulty) and any(disk_problem(dir, self.disks) for dir in awaited_dirs())
                if is_mounted or is_awaited or schedule.is_due(measured_at):
                    measured_at = schedule.now()
                    await self.measure_disks()
                elif self.disks:
                    self.disks = await read_in_thread(self._with_current_space, self.disks)
            await asyncio.sleep(until_next(MEASURE_INTERVAL_S))

    def _with_current_space(self, disks: dict[str, Disk]) -> dict[str, Disk]:
        """Return the disks with the space that is free now. The system answers from memory, so no disk starts. Blocking."""
        return {
            place: disk if disk.problem else replace(disk, free=self.account.measure(self._root / place).free)
            for place, disk in disks.items()
        }

    async def measure_disks(self) -> None:
        """Update `disks`, and give a marker to new disks that have files of this folder. Raises `Unavailable`."""

        def measure() -> dict[str, Disk]:
            self._folder.add_disks_with_files(self._manifests.sample_below)
            return {
                place: Disk(problem=problem) if problem else self.account.describe(self._root / place)
                for place, problem in self._folder.further_disks().items()
            }

        self.disks = await read_in_thread(measure)

    async def exists(self, path: str) -> bool:
        """Return whether there is anything at this path below the download folder."""
        return await read_in_thread(os.path.lexists, self._root / valid_path(path))

    async def is_staged(self, task_id: str) -> bool:
        """Return whether the task has a staging folder or a view on this node: it is not reported yet, or it seeds."""
        staging_folder = self._folder.of_task(task_id)
        return await read_in_thread(lambda: os.path.lexists(staging_folder) or bool(self.views.folders_of(task_id)))

    async def finish_publishing(self, manifest_id: str) -> Manifest | None:
        """Return the manifest, after running the renames that a crash or an error has left. Raises `Unavailable`."""
        manifest = await read_in_thread(self._manifests.get, manifest_id)
        return await read_in_thread(self._publisher.finish, manifest) if manifest and manifest.moves else manifest

    async def incoming_folder(self, task_id: str, dir: str) -> Path:
        """Create and return the hidden folder in which the task's files arrive, on the disk of the destination `dir`.

        Raises `Unavailable` if files could not be published in `dir`.
        """
        return await in_thread("storage.cannot_prepare", self._make_incoming, task_id, dir)

    def _make_incoming(self, task_id: str, dir: str) -> Path:
        missing_folders(self._root, dir)
        folder = self._folder.staging_for(dir) / _INCOMING / self._folder.of_task(task_id).name
        for path in (folder.parent, folder):
            path.mkdir(exist_ok=True)
        return folder

    async def add(
        self, manifest: Manifest, inventory: Inventory, numbers: Container[int] | None, incoming: Path
    ) -> Manifest:
        """Publish files of `inventory` that have arrived in the folder `incoming`, and return their saved manifest.

        `numbers` is None for a new copy, and has the numbers of the files to replace for a repair.
        """

        def publish() -> Manifest:
            known = self._manifests.get(manifest.id) or manifest
            if known.files and numbers is None:  # Another node of this folder has published the copy first.
                raise NotReady("file_error.outdated")
            files = list(known.files) or [
                ManifestFile(
                    name=file.path,
                    size=file.size,
                    modified=0,
                    checksum=file.checksum,
                    is_public=file.is_public,
                    content_id=file.content_id,
                )
                for file in inventory.files
            ]
            staged = {n: incoming / str(n) for n in range(1, len(files) + 1) if numbers is None or n in numbers}
            for number in staged:
                files[number - 1] = replace(files[number - 1], digests=inventory.files[number - 1].digests, mismatch="")
            arrived = replace(known, files=tuple(files), downloader="", naming=manifest.naming)
            borrowing = self._publisher.plan_borrowing(arrived, identical, incoming, set()) if identical else None
            return self._publisher.finish(borrowing or self._publisher.plan(arrived, staged, incoming, set()))

        identical = ""
        if numbers is None and len(inventory.files) == 1:
            [file] = inventory.files
            identical = await self.find_identical(manifest.dir, file.path, file.size, file.checksum)
        if numbers is None and manifest.naming.overwrites:
            await self.check_in_the_way(manifest.dir, [file.path for file in inventory.files])
        return await in_thread("storage.cannot_publish", publish)

    async def find_identical(self, dir: str, name: str, size: int, checksum: str) -> str:
        """Return the fingerprint of the file `name` in `dir` if it has this size and checksum; else an empty string."""
        if not checksum:
            return ""
        wanted = ManifestFile(name=name, size=size, modified=0, checksum=checksum, path=posixpath.join(dir, name))

        def open_file() -> StoredFile:
            # This refuses a path that leaves the download folder, or leads to its hidden folders.
            split_path(wanted.path)
            return StoredFile(open_regular(self._root, wanted.path), wanted, lambda: self._changed(wanted))

        with suppress(OSError, AriaClusterError), checking(), closing(await read_in_thread(open_file)) as file:
            if file.status.st_size == size and await self._has_checksum(file):
                return file.fingerprint
        return ""

    def incoming_folders(self, task_id: str) -> list[Path]:
        """Return the task's existing folders for files from other nodes, on all disks. Blocking."""
        name = self._folder.of_task(task_id).name
        on_all_disks = (staging / _INCOMING / name for staging in self._folder.stagings())
        return list(filter(os.path.lexists, on_all_disks))

    async def incoming_tasks(self) -> list[str]:
        """Return the ids of the tasks that have a folder for files from other nodes, on any disk."""
        found = await read_in_thread(
            lambda: [path.name for staging in self._folder.stagings() for path in staging.glob(f"{_INCOMING}/*")]
        )
        return list(filter(TASK_ID.fullmatch, found))

    async def discard_abandoned(self, members: Container[str], has_ended: Callable[[str], bool]) -> None:
        """Delete the unfinished files, pins and views that former members have left here, if their task `has_ended`."""

        def discard() -> None:
            for own in self._folder.stagings():
                for node in (path for path in own.parent.glob("*") if path.name not in members and path != own):
                    paths = [path for folder in (".", _INCOMING, PINS, VIEWS) for path in (node / folder).glob("*")]
                    # Skip folders that are not named like a node id, which has the same form as a task id.
                    if not TASK_ID.fullmatch(node.name):
                        continue
                    for path in paths:
                        if has_ended(path.name) and not (is_link(node) or is_link(path.parent)):
                            remove(path)

        await in_thread("storage.cannot_delete", discard)

    async def discard_arrived(self, folder: Path) -> None:
        """Delete a folder inside an `incoming_folder`, with its files."""
        await in_thread("storage.cannot_delete", remove, folder)

    async def discard_incoming(self, task_id: str) -> None:
        """Delete the task's files that have arrived from other nodes but are not published."""

        def discard() -> None:
            if folders := self.incoming_folders(task_id):
                unfinished = [
                    head.id for head in self._manifests.heads_of(task_id) if head.moves and not head.downloader
                ]
                for manifest in filter(None, map(self._manifests.get, unfinished)):
                    self._publisher.abandon(manifest)
                for folder in folders:
                    remove(folder)

        await in_thread("storage.cannot_delete", discard)

    # -- groups ---------------------------------------------------------------------------------------------------

    async def rows(self, request: RowsRequest) -> Rows:
        """Answer a `RowsRequest` from this folder. The rows include their files' faults, unless the request has a cursor."""
        if request.measure:
            return Rows({}, measured_bytes=await read_in_thread(self._bytes_below, request.measure))
        if request.size_of:
            return Rows({}, measured_bytes=await read_in_thread(self._size_of, request.size_of))
        last = await read_in_thread(self._manifests.last_number, request.task)
        if request.after is not None:
            files, cursor = await read_in_thread(
                self._manifests.changed_after, request.task, request.after, request.count
            )
            return Rows({number: FileRow(file) for number, file in files.items()}, last, cursor)
        numbers = range(request.first, request.first + request.count)
        if not request.proof_in:
            files, faults, _ = await self.look(request.task, numbers)
            if displaced := {number: file for number, file in files.items() if file.is_displaced}:
                faults |= await read_in_thread(self._vacated, request.task, displaced)
        elif request.proof_in == self.folder:
            await self.hash(request.task)
            files, faults, _ = await self.check(request.task, Depth.SURE, numbers=numbers)
        else:
            raise self.unknown()
        return Rows({n: FileRow(file, faults[n].message if n in faults else "") for n, file in files.items()}, last)

    def _vacated(self, group_id: str, displaced: Mapping[int, ManifestFile]) -> dict[int, AriaClusterError]:
        """Return a "missing" fault for each displaced file whose usual path has become free, so that a sync moves it there."""
        head = self._manifests.get(group_id)
        return {
            number: NotFound("file_error.missing", name=file.usual_path, node=self._node_name)
            for number, file in displaced.items()
            if head and head.is_kept and not os.path.lexists(self._root / valid_path(file.usual_path))
        }

    async def check_page(self, head: Manifest, numbers: range, versions: Mapping[int, int]) -> Findings:
        """Check one page of a group's files, and move displaced files to their usual paths where that is possible now.

        `versions` has the wanted `changed_at` by file number. A displaced file of an older version stays where it is, because
        the file at its usual path may be newer.
        A keeper also inherits the files that it has borrowed from a removed group while it was a temporary copy.
        A file whose move fails is reported as missing. Raises `Unavailable` if this system can't name one of the files.
        """
        files, faults, _ = findings = await self.check(head.id, numbers=numbers)
        for number, file in files.items():
            # In a shared folder, a Linux node may have used a name that Windows lacks. Fetching the file would store it twice.
            if isinstance(faults.get(number), Unavailable) and valid_path(file.path) != file.path:
                raise faults[number]
        borrowed = [number for number, file in files.items() if file.is_borrowed and number not in faults]
        if borrowed and head.is_kept and await self.predecessors(head):
            await in_thread("storage.cannot_write", self._parts.inherit_borrowed, head, borrowed)
            files, faults, _ = findings = await self.check(head.id, numbers=numbers)
        displaced = {
            number: self.as_new_file(file)
            for number, file in files.items()
            if file.is_displaced and number not in faults and file.changed_at >= versions.get(number, 0)
        }
        if not (displaced and head.is_kept):
            return findings
        errors = await self.publish_part(head, displaced)
        findings = await self.check(head.id, numbers=numbers)
        findings.faults.update({number: NotFound(error.message) for number, error in errors.items()})
        return findings

    def as_new_file(self, file: ManifestFile) -> NewFile:
        """Return a published file as an argument for `publish_part`, which then moves it to the path for its name."""
        return NewFile(without_place(file), self._root / file.path)

    async def small_files(self, request: BatchRequest) -> dict[int, bytes]:
        """Return the contents of the requested small files by number, as far as they are intact and fit into a batch."""

        def read() -> dict[int, bytes]:
            found, room = {}, MAX_BATCH_BYTES
            files = self._manifests.files_of(request.task, request.numbers)
            for path, data in read_all(self._root, [file.path for file in files.values() if file.claim], BLOCK_BYTES):
                if (room := room - len(data)) < 0:
                    break
                found[path] = data
            offered = {number: found[file.path] for number, file in files.items() if file.path in found}
            return {number: data for number, data in offered.items() if digest_of_small(data) == files[number].digests}

        return await read_in_thread(read)

    async def staged_file(self, head: Manifest, row: ManifestFile, path: Path, digests: Mapping[int, bytes]) -> NewFile:
        """Turn a group's file that aria2 has downloaded to `path` into a `NewFile` for `publish_part`.

        If its destination is on another disk, the file is copied there. `digests` is as in `PublishRequest`.
        """
        status = await read_in_thread(path.lstat)
        row = replace(row, size=status.st_size, modified=status.st_mtime_ns)
        if row.size <= BLOCK_BYTES:
            content = await read_in_thread(path.read_bytes)
            # Publishing writes the content to a new file, so a folder of small files would otherwise take its space twice.
            await in_thread("storage.cannot_delete", delete, path)
            return NewFile(row, content)
        incoming = await self.incoming_folder(head.task, posixpath.dirname(posixpath.join(head.dir, row.name)))
        if path.is_relative_to(incoming.parents[1]):  # Both are in the same staging folder.
            # Once a file has appeared, nothing but its digests or its checksum can tell an edit from the download.
            if not (row.checksum or row.is_hashed):
                row = replace(row, digests=await _digests_of(path, row.size, digests))
            return NewFile(row, path)
        await read_in_thread(lambda: (incoming / path.name).mkdir(exist_ok=True))
        source = FolderSource(path.parent, Inventory(files=(whole_file(path.name, row.size, row.modified),)))
        inventory = await Transfer(source, IncomingFiles(incoming / path.name, account=self.account)).run()
        # Delete the source at once. Otherwise the whole group would pile up on the first disk.
        await in_thread("storage.cannot_delete", delete, path)
        return NewFile(replace(row, digests=inventory.files[0].digests), incoming / path.name / "1")

    def replacing(self, source: int) -> asyncio.Lock:
        """Return the lock that is held between checking and replacing files of the groups with this `Manifest.source`.

        Hold it to remove their pins. That changes a file's fingerprint, so the file would be taken for an edited one.
        """
        return self._replacing.setdefault(source, asyncio.Lock())

    async def publish_part(self, head: Manifest, files: Mapping[int, NewFile]) -> dict[int, Unavailable]:
        """Publish files of a group by number, and return the errors of single ones. Raises `Unavailable` if the disk fails."""
        may_replace_others = head.naming.overwrites or await self.predecessors(head)
        replaced = files if may_replace_others else await read_in_thread(self._manifests.files_of, head.id, files)
        if not replaced:
            return await in_thread("storage.cannot_publish", self._parts.publish, head, files)
        async with self.replacing(head.source):
            await self._check_paths_of(head, {number: files[number].row for number in replaced})
            return await in_thread("storage.cannot_publish", self._parts.publish, head, files)

    async def _check_paths_of(self, head: Manifest, wanted: Mapping[int, ManifestFile]) -> dict[int, str]:
        """Check the files that are in the way of the `wanted` files of a group, and return the paths by number."""
        paths = await read_in_thread(self._parts.paths_of, head, wanted)
        await self.check_in_the_way("", list(paths.values()))
        return paths

    async def inherit(self, head: Manifest, wanted: Mapping[int, ManifestFile]) -> dict[int, ManifestFile]:
        """Take over the `wanted` files that a removed group has left with the same content. Return their new rows by number."""
        if not (wanted and await self.predecessors(head)):
            return {}
        paths = await self._check_paths_of(head, wanted)
        return await in_thread("storage.cannot_write", self._parts.inherit, head, wanted, paths)

    async def forecast(self, head: Manifest, wanted: Mapping[int, ManifestFile]) -> Forecast:
        """Predict what publishing these files of a group will do with the existing files at their paths."""

        def measure() -> dict[int, tuple[str, int]]:
            found = {}
            for number, path in self._parts.paths_of(head, wanted).items():
                with suppress(OSError, ValueError):
                    found[number] = path, os.lstat(f"{self._root}/{path}").st_size
            return found

        if not (wanted and (in_the_way := await read_in_thread(measure))):
            return Forecast()
        await self.check_in_the_way("", [path for path, _ in in_the_way.values()])
        return await read_in_thread(self._parts.forecast, head, wanted, in_the_way)

    def _size_of(self, path: str) -> int:
        with suppress(FileNotFoundError), open(open_regular(self._root, path), "rb", 0) as file:
            return os.fstat(file.fileno()).st_size
        return 0

    def _bytes_below(self, path: str) -> int:
        split_path(path)  # This refuses a path that leaves the download folder.
        is_missing = bool(missing_folders(self._root, path))
        return 0 if is_missing else allocated_bytes(self._root / valid_path(path))

    async def predecessors(self, head: Manifest) -> list[str]:
        """Return the ids of the removed groups with the same source that have left files in this folder."""
        return [gone.id for gone in await read_in_thread(self._manifests.gone_groups) if gone.source == head.source]

    async def placed_rows(self, group_id: str, numbers: range) -> list[ManifestFile]:
        """Return the group's rows among these numbers that own their paths, even if their files have left the group."""
        rows = await read_in_thread(lambda: self._manifests.files_of(group_id, numbers, with_removed=True))
        return [row for row in rows.values() if row.claim]

    async def borrow(self, head: Manifest, number: int, wanted: ManifestFile) -> bool:
        """Record the file at the path of `wanted` as borrowed, if it has that size and checksum and no manifest knows it.

        Return whether it was.
        """

        def open_unknown() -> StoredFile | None:
            path = GroupPaths(self._folder, self._manifests, head).path_of(wanted.name)
            if self._manifests.files_of(head.id, number).get(number, NO_FILE).path or self._manifests.owner_of(path):
                return None
            with suppress(FileNotFoundError, NotADirectoryError, NotFound, Conflict):
                status = os.lstat(self._root / path)
                row = replace(wanted, path=path, modified=status.st_mtime_ns, claim=self._manifests.next_stamp())
                return self._open(row)
            return None

        if (file := await read_in_thread(open_unknown)) is None:
            return False
        with closing(file):
            is_same = await self._has_checksum(file)
        if is_same:
            borrowed = replace(file.entry, fingerprint=file.fingerprint, is_borrowed=True)
            await in_thread("storage.cannot_write", self._manifests.save_part, head, {number: borrowed})
        return is_same

    def open_unlisted(self, path: str) -> LocalFile:
        """Open a file of the user, which no manifest knows. Raises `NotFound` for any other, and `OSError`. Blocking."""
        split_path(path)  # This refuses a path that leaves the download folder, or leads to its hidden folders.
        if self._manifests.owner_of(path):
            raise self.unknown()
        return LocalFile(open_regular(self._root, path))

    async def unchanged_at(self, head: Manifest, paths: Sequence[str]) -> list[Owner]:
        """Check the files at these paths, and return the rows that `SupersededFiles.unchanged_at` finds."""
        if not paths:
            return []
        await self.check_in_the_way("", paths)
        found = await read_in_thread(lambda: [self._superseded.unchanged_at(head, path) for path in paths])
        return [owner for owner in found if owner]

    async def move_aside(self, head: Manifest, paths: Sequence[str]) -> None:
        """Check the files at these paths, and move them out of a model's folder (`SupersededFiles.move_aside`)."""
        if not paths:
            return
        async with self.replacing(head.source):
            await self.check_in_the_way("", paths)
            await in_thread("storage.cannot_publish", self._superseded.move_aside, head, paths)

    async def release(self, head: Manifest, *, is_deleted: bool) -> None:
        """Pass a manifest's files to the groups that have borrowed them, before it is forgotten (`Manifests.hand_over`)."""
        await read_in_thread(lambda: self._manifests.hand_over(head, is_deleted=is_deleted))

    async def forget_copy(self, group: Manifest) -> list[str]:
        """Forget a group's deleted copy. Return the paths of the unchanged files that stay because it no longer lists them.

        While any unchanged file stays, the manifest does too, with all rows `as_removed`. Removing the group with its
        files then deletes these.
        """

        def staying(numbers: range) -> list[ManifestFile]:
            rows = self._manifests.files_of(group.id, numbers, with_removed=True).values()
            return [row for row in rows if row.claim and self._publisher.is_as_written(row)]

        def staying_aside() -> list[str]:
            owners = filter(None, map(self._manifests.owner_of, self._manifests.paths_set_aside(group.id)))
            own = (owner.file for owner in owners if owner.belongs_to(group) and owner.head.id != group.id)
            return [file.path for file in own if self._publisher.is_as_written(file)]

        pages = await self.pages(group.id)
        rows = [row for numbers in pages for row in await read_in_thread(staying, numbers)]
        # A keeper's earlier download of a file has lost its row to the later one, and stays, too.
        set_aside = await read_in_thread(staying_aside)
        if not (rows or set_aside):
            await self.from_manifests(lambda manifests: manifests.forget([group.id]))
            return []
        for numbers in pages:
            listed = await read_in_thread(self._manifests.files_of, group.id, numbers)
            await self.change_rows(group, listed.keys(), as_removed)
        return [row.path for row in rows if not row.name] + set_aside

    async def discard_originals(self, group_id: str) -> None:
        """Delete the displaced files that a removed group has in `ORIGINALS`."""
        await in_thread("storage.cannot_delete", self._parts.discard_originals, group_id)

    async def forget_gone_groups(self) -> None:
        """Forget the manifests of removed groups that have no file left to inherit, so that they don't pile up."""
        for head in await read_in_thread(self._manifests.gone_groups):
            if not await read_in_thread(self._has_files, head.id):
                await self.discard_originals(head.id)
                await read_in_thread(self._manifests.forget, [head.id])

    def _has_files(self, manifest_id: str) -> bool:
        """Return whether a file of the manifest still has its path, or may have it on a disk that is away."""
        for first in range(1, self._manifests.last_number(manifest_id) + 1, ROWS_PER_SAMPLE):
            files, faults, _ = self._look(manifest_id, numbers=range(first, first + ROWS_PER_SAMPLE))
            in_place = (number for number, file in files.items() if not file.is_displaced)
            if any(not isinstance(faults.get(number), NotFound) for number in in_place):
                return True
        return False

    async def change_rows(
        self, head: Manifest, numbers: Collection[int], change: Callable[[int, ManifestFile | None], ManifestFile]
    ) -> None:
        """Replace rows of a group by what `change` returns for their number and their current row. No file is touched."""

        def save() -> None:
            with self._manifests.current():
                old, known = self._manifests.files_of(head.id, numbers), self._manifests.get(head.id)
                # A file that has left the group and comes back is only replaced if its old row still exists.
                rows = self._manifests.files_of(head.id, numbers, with_removed=True).values()
                left = [row for row in rows if row.path and not row.name and os.path.lexists(self._root / row.path)]
                self._manifests.set_aside(known or head, left)
                self._manifests.save_part(
                    known or head, {number: change(number, old.get(number)) for number in numbers}
                )

        if numbers:
            await in_thread("storage.cannot_write", save)


async def _digests_of(path: Path, size: int, known: Mapping[int, bytes]) -> bytes:
    steps, digests = hash_in_steps(path, size, known), bytearray()
    with checking():
        while more := await read_in_thread(next, steps, b""):
            digests += more
    return bytes(digests)
