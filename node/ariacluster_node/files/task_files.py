"""Files of tasks: which node has them, and reading those on this node."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import AriaClusterError, Conflict, FileChanged, NotFound, NotReady, Unavailable
from ariacluster.domain.listing import MAX_ENTRIES, PAGE_ENTRIES
from ariacluster.domain.member import Member
from ariacluster.domain.task import ASSIGNED, CopyState, FileEntry, Result, Task, TaskState, name_of
from ariacluster.protocol import routes
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import TaskFileResource, TaskFilesResource
from ariacluster_node.aria2.interface import Detail, DetailFile, Downloader, file_gid
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import FilesRef, PeerClient, PeerResponse
from ariacluster_node.cluster.status.resources import ClusterStatus
from ariacluster_node.files.folder_reconciler import TASKS_PER_STEP, FolderReconciler
from ariacluster_node.files.location_resources import holder_gone
from ariacluster_node.files.resumed_reads import Blocks, resumed_blocks
from ariacluster_node.files.running_files import (
    POLL_INTERVAL_S,
    RunningFile,
    RunningGroupFile,
    RunningSource,
    next_gap,
    pieces_of,
    read_blocks,
)
from ariacluster_node.files.zip_archive import zip_files
from ariacluster_node.state.api_resources import offline_message
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.state.commands import SetFolder
from ariacluster_node.state.file_locations import INCOMPLETE, copies_with_files, folders_of, readers_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    BatchRequest,
    FileRow,
    InventoryFile,
    Rows,
    RowsRequest,
    Source,
    digest_of,
)
from ariacluster_node.storage.manifests import ALL_NUMBERS
from ariacluster_node.storage.open_files import LocalFile, StoredFile
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.response_budget import fitting

HEADERS_TIMEOUT_S = 3.0
"""Seconds to wait for a node's response to a request for a file, before the next node is asked.

A node that has lost its power doesn't close its connections, so only a timeout detects it.
"""

REFRESH_TIMEOUT_S = 3.0
"""Seconds to wait for a node that checks its copy of a task."""

MAX_ARCHIVE_FILES = 250_000
"""The most files in one zip archive. An archive ends with a list of its files, which is kept in memory until then."""

REFRESHED_FILES_PER_S = 50
"""The check of a group gets one more second for this many files. Even a disk that seeks for each file is faster."""

MAX_MISMATCHES = 1_000
"""The number of running files with a wrong checksum that a node remembers."""


class FileContent(NamedTuple):
    """An open file that is about to be sent to a client."""

    name: str
    length: int
    modified: int
    """The modification time in ns since the epoch; 0 while the file is being downloaded."""
    etag: str
    """The HTTP ETag. It names the bytes, so it is the same during the download, after a takeover, and on every copy."""
    file: LocalFile
    running: RunningFile | None = None
    """Waits for the missing bytes of a file that is still being downloaded. None for a finished file."""

    def read(self, start: int, stop: int) -> AsyncGenerator[bytes]:
        """Yield the bytes from `start` to `stop`. `Unavailable` if they can't be read, or will not be downloaded here."""
        return self.running.read(start, stop) if self.running else read_blocks(self.file, self.name, start, stop)


class ArchiveContent(NamedTuple):
    """A zip archive to send."""

    name: str
    length: int
    blocks: AsyncIterator[bytes]


@dataclass
class TaskFiles:
    """Finds the nodes that have a task's files, and lists and reads the files, whether finished or still downloading.

    Files on other nodes are read through `request_file`.
    """

    replica: Replica
    cluster_status: ClusterStatus
    node_status: NodeStatuses
    downloader: Downloader
    stored_files: StoredFiles
    reconciler: FolderReconciler
    peers: PeerClient
    _mismatches: dict[tuple[str, str], None] = field(default_factory=dict, init=False)
    """The checksum and the ETag of each running file that a reader has found wrong, the oldest first."""

    async def list_files(self, task: Task, *, forwarded: bool) -> TaskFilesResource:
        """List the task's files. If their node is offline, list what the cluster knows of them."""
        if task.is_dry_run or not _has_files(task):
            return TaskFilesResource(id=task.id, complete=task.is_dry_run)
        with suppress(Unavailable):
            for node in self.nodes_to_ask(task, forwarded=forwarded):
                with suppress(Unavailable):
                    if node != self.replica.node_id:
                        return await self.peers.fetch_files(self._member(node), task.id)
                    files = await self._local_files(task)
                    return self._resource(task, node, files, len(files), sum(file.length for file in files))
        if readers := readers_of(task, folders_of(self.replica.state.members)):
            return self._known_files(task, readers[0].id)
        return TaskFilesResource(id=task.id, complete=task.result is not None, online=False)

    async def published(self, task: Task) -> tuple[FileEntry, ...]:
        """Return all files of a downloaded task with their paths in its best copy. Raises `Unavailable`, `NotFound`."""
        members, me = self.replica.state.members, self.replica.node_id
        nodes = self.nodes_to_ask(task, forwarded=False)
        node = next((node_id for node_id in nodes if members[node_id].folder == task.copies[0].folder), None)
        if node is None:
            raise NotReady("file_error.moved")
        if node == me:
            files = await self._local_files(task)
        else:
            files = (await self.peers.fetch_files(self._member(node), task.id)).files
        if task.result is None or len(files) != task.result.file_count:
            raise NotReady("file_error.moved")
        return tuple(FileEntry(file.path, file.length) for file in files)

    async def refresh(self, task: Task) -> None:
        """Have all nodes check their copies of the task, before a decision that depends on the copies.

        If a node doesn't answer in time, its copy keeps the state that it has.
        """

        async def check(node: str) -> None:
            if self.replica.is_cut_off_from(node):
                return
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(timeout):
                    if node == self.replica.node_id:
                        await self.reconciler.refresh(task, timeout=None)
                    else:
                        await self.peers.check_copy(self._member(node), task.id)

        folders = folders_of(self.replica.state.members)
        timeout = REFRESH_TIMEOUT_S + (task.listing.file_count if task.listing else 0) / REFRESHED_FILES_PER_S
        stored = (folders.get(copy.folder) for copy in task.copies if copy.state not in INCOMPLETE)
        await asyncio.gather(*(check(folder.node_for(task).id) for folder in stored if folder and not folder.is_lost))

    async def require(self, task: Task, index: int) -> None:
        """Raise `NotFound` if the finished file number `index` (0: any file of the task) no longer exists on any node.

        A file on a node that is offline counts as existing, because the node may come back.
        """
        if task.is_group and index:
            for node in self.nodes_to_ask(task, forwarded=False):
                row = (await self.rows(task, range(index, index + 1), node)).get(index)
                if row and not row.fault:
                    return
            raise NotFound("group.no_file", name=name_of(task), index=index)
        if task.result and not task.is_dry_run:
            await self.refresh(task)
            await self.replica.try_sync()
            task = self.replica.state.tasks.get(task.id, task)
            if copies_with_files(task, folders_of(self.replica.state.members)):
                return
            files = (await self.list_files(task, forwarded=False)).files if index else []
            if not any(file.index == index and file.available for file in files):
                raise NotFound("file_error.not_intact", name=name_of(task))

    async def check_copy(self, task_id: str) -> None:
        """Check the task's copy in this node's folder, and report to the cluster what is wrong with it."""
        if task := self.replica.state.tasks.get(task_id):
            await self.reconciler.refresh(task, timeout=None)

    async def refresh_shared(self, folder: str) -> None:
        """Have all nodes run `check_shared`, to find out which tasks have their only copy in the folder with this id.

        The state may be outdated, because users delete and restore files.
        """

        async def check(node: Member) -> None:
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(REFRESH_TIMEOUT_S):
                    is_own = node.folder == self.stored_files.folder
                    await (self.check_shared(folder) if is_own else self.peers.check_shared(node, folder))

        members = self.replica.state.members.values()
        by_folder = {member.folder: member for member in members if not member.lost_since}
        await asyncio.gather(*map(check, by_folder.values()))
        await self.replica.try_sync()

    async def check_shared(self, folder: str) -> None:
        """Check and report this node's copies of the tasks whose copy in `folder` is damaged or is not the only one."""

        def is_in_doubt(task: Task) -> bool:
            copy = task.copy_in(folder)
            return copy is not None and (len(task.copies) > 1 or copy.state is CopyState.DAMAGED)

        # Report an unmounted folder at once. `MountWatch` would do so only after `node_timeout`.
        if await self.stored_files.is_away():
            await self.replica.change(SetFolder(self.replica.node_id, self.stored_files.folder, away=True))
            return
        tasks = list(self.replica.state.tasks.values())
        for start in range(0, len(tasks), TASKS_PER_STEP):
            step = tasks[start : start + TASKS_PER_STEP]
            await self.reconciler.refresh_all([task.id for task in step if is_in_doubt(task)])
            await asyncio.sleep(0)

    def nodes_to_ask(self, task: Task, *, forwarded: bool) -> list[str]:
        """Return the ids of the online nodes that have the task's files, the best first.

        Nodes with intact copies come first, and among equals this node. For a request that another node has `forwarded`,
        only this node is returned. Raises `NotFound` if there are no files, and `Unavailable` if all their nodes are
        offline.
        """
        me = self.replica.node_id
        folders = folders_of(self.replica.state.members)
        readers = readers_of(task, folders)
        intact = [copy.folder for copy in task.copies if copy.state is CopyState.STORED and not copy.kept]
        # The node that runs a task has the latest version of each file.
        if task.result is None:
            intact = [member.folder for member in readers if member.id == task.node]
        best_first = sorted(readers, key=lambda member: (member.folder not in intact, member.id != me))
        nodes = [member.id for member in best_first]
        if task.is_dry_run:
            raise NotFound("file_error.dry_run")
        if forwarded and me not in nodes:
            raise NotReady("file_error.moved")
        # Nobody can have read a file whose size is still unknown.
        if task.attempt and task.size and _is_under_way(task) and not nodes:
            raise NotReady("file_error.waiting", name=name_of(task))
        if not (task.is_group or _has_files(task)):
            raise NotFound("file_error.none", name=name_of(task), state=task.state)
        online = [node for node in nodes if node == me or (not forwarded and self.node_status.is_reachable(node))]
        online = [node for node in online if node not in self.replica.no_path_to]
        if not online:
            raise self._unreachable(nodes[0]) if nodes else Unavailable(holder_gone(self.replica.state, task))
        return online

    def name_at(self, task: Task, node: str, index: int) -> str:
        """Return the name that the file number `index` has on a node, according to the cluster's state.

        The result is empty if the state doesn't know it: it lists only the first files of a completed task.
        """
        member = self.replica.state.members.get(node)
        files = task.files_in(task.copy_in(member.folder)) if member else ()
        return files[index - 1].path.rsplit("/", 1)[-1] if index <= len(files) else ""

    @asynccontextmanager
    async def request_file(
        self, task: Task, node: str, method: str, path: str, headers: Mapping[str, str], *, is_last: bool = True
    ) -> AsyncIterator[PeerResponse]:
        """Forward an HTTP request for a task's files to the node that has them, and yield its response.

        Raises `Unavailable` if the node doesn't answer. Unless it `is_last` of the nodes to try, it gets only
        `HEADERS_TIMEOUT_S`. A node that falls asleep doesn't close its connections, so the wait for it also ends when its
        download gets a new attempt.
        """
        async with AsyncExitStack() as stack:
            request = self.peers.request_file(self._member(node), method, path, headers)
            try:
                async with asyncio.timeout(None if is_last else HEADERS_TIMEOUT_S) as limit:
                    with self._on_new_attempt(task, lambda: None if limit.expired() else limit.reschedule(0)):
                        response = await stack.enter_async_context(request)
            except Unavailable, TimeoutError:
                raise self._unreachable(node) from None
            is_running_file = task.result is None and routes.MODIFIED not in response.headers
            if is_running_file:
                stack.enter_context(self._on_new_attempt(task, response.close))
            yield response

    @contextmanager
    def _on_new_attempt(self, task: Task, callback: Callable[[], object]) -> Iterator[None]:
        """Call `callback` if the task gets a new attempt during the `with` statement."""

        async def watch() -> None:
            while True:
                await asyncio.sleep(POLL_INTERVAL_S)
                if self.replica.state.tasks.get(task.id, task).attempt != task.attempt:
                    callback()
                    return

        watcher = asyncio.create_task(watch())
        try:
            yield
        finally:
            watcher.cancel()

    def resumed(self, task: Task, index: int, etag: str, span: range, blocks: Blocks) -> Blocks:
        """Yield the `blocks` of a response. If they break off, go on at any node that has the file with the same ETag."""

        async def read_rest(rest: range) -> Blocks:
            if (current := self.replica.state.tasks.get(task.id)) is None:
                raise NotFound("file_error.stopped", name=name_of(task))
            errors = []
            for node in self.nodes_to_ask(current, forwarded=False):
                try:
                    async with aclosing(self._read_at(current, index, node, rest, etag)) as blocks:
                        async for block in blocks:
                            rest = rest[len(block) :]
                            yield block
                    return
                except (NotFound, Conflict, Unavailable) as error:
                    errors.append(error)
            raise best_error(errors)

        return resumed_blocks(blocks, span, read_rest)

    async def verified(self, task: Task, etag: str, length: int, blocks: Blocks) -> Blocks:
        """Yield the `blocks` of a whole running file, but the last one only if the file has the task's checksum."""
        assert task.spec.checksum
        # The reader has its own hash, because the download's verdict may come minutes later, when the client has given up.
        hashed, expected = start_hash(task.spec.checksum, length)
        async with aclosing(blocks):
            async for block in blocks:
                length -= len(block)
                await asyncio.to_thread(hashed.update, block)
                if not length and hashed.hexdigest() != expected:
                    self._mismatches[task.spec.checksum, etag] = None
                    drop_oldest(self._mismatches, MAX_MISMATCHES)
                    raise Conflict("failure.checksum")
                yield block

    def check_not_rejected(self, task: Task, etag: str) -> None:
        """Raise `Conflict` if `verified` has found this running file wrong. Its client would otherwise get the rest."""
        if task.result is None and (task.spec.checksum, etag) in self._mismatches:
            raise Conflict("failure.checksum")

    async def open(self, task: Task, index: int) -> FileContent:
        """Open the file number `index` of a task on this node. The caller closes `file`."""
        if task.is_group and (content := await self._open_running_group_file(task, index)):
            return content
        if task.result or task.is_group:
            await self._check_number(task, index)
            await self.reconciler.fetcher.check_versions(task, [index])
            manifest = task.result.manifest if task.result else task.id
            async with self._checking(task):
                stored = await self.stored_files.open(manifest, index)
            row = stored.entry
            stored.reader = self.stored_files.reads.watch(task.id, index, row.size)
            if not stored.matches_fingerprint:
                self.reconciler.enqueue([task.id])
            etag = _etag(row.changed_at, row.content_id or f"{manifest} {row.attempt}")
            return FileContent(row.path.rsplit("/", 1)[-1], row.size, row.modified, etag, stored)
        detail = await self.downloader.detail(task.id)
        if detail is None:  # aria2 is being restarted, or the files are being published.
            raise NotReady("file_error.waiting", name=name_of(task))
        files = _selected_files(detail)
        _check_number(task, index, len(files))
        entry = files[index - 1]
        name = entry.name.rsplit("/", 1)[-1]
        if entry.available == 0 and entry.length and not entry.completed:
            raise NotReady("file_error.not_started", name=name)
        if not entry.length:
            # Before the server has answered, aria2 may have no name for the file either.
            raise NotReady("file_error.no_size", name=name or name_of(task))
        file = await self.stored_files.open_partial(task.id, entry.path)
        running = RunningFile(self.replica, self.downloader, task, entry, detail.content_id, file)
        return FileContent(name, entry.length, 0, _etag(0, detail.content_id), file, running)

    async def _open_running_group_file(self, group: Task, index: int) -> FileContent | None:
        """Open a file that aria2 is downloading, unless this folder has an intact earlier version of it."""
        detail = await self.downloader.detail(file_gid(group.id, index))
        if detail is None or not detail.files[0].length or not self.replica.is_assigned_here(group):
            return None
        row = (await self.rows(group, range(index, index + 1), self.replica.node_id)).get(index)
        if row and row.file.path and not row.fault:
            return None
        [entry] = detail.files
        file = await self.stored_files.open_partial(group.id, entry.path)
        file.reader = self.stored_files.reads.watch(group.id, index, entry.length)
        running = RunningGroupFile(
            self.replica, self.downloader, group, entry, detail.content_id, file, self.stored_files
        )
        etag = _etag(entry.changed_at, detail.content_id)
        return FileContent(entry.name.rsplit("/", 1)[-1], entry.length, 0, etag, file, running)

    async def read(self, task: Task, index: int, changed_at: int, node: str, span: range) -> Blocks:
        """Yield a range of bytes of a group's file on this node or another one. Errors as for `open`.

        Raises `NotReady` unless the file has the version `changed_at`, because a sync may have just replaced it.
        """
        async with self._reading(task, index, node, span) as (etag, is_finished, blocks):
            if not etag.startswith(f'"{changed_at}-'):
                raise NotReady("file_error.outdated")
            # The caller must learn at once that a running download has ended, because it may have to start another one.
            source = self.resumed(task, index, etag, span, blocks) if is_finished else blocks
            async with aclosing(source):
                async for block in source:
                    yield block

    async def _read_at(self, task: Task, index: int, node: str, span: range, wanted_etag: str) -> Blocks:
        """Yield a range of bytes of a file on a node. Raises `FileChanged` if that has another ETag."""
        async with self._reading(task, index, node, span) as (etag, _, blocks):
            if etag != wanted_etag:
                raise FileChanged("file_error.other_version")
            async for block in blocks:
                yield block

    @asynccontextmanager
    async def _reading(self, task: Task, index: int, node: str, span: range) -> AsyncIterator[tuple[str, bool, Blocks]]:
        """Open a range of a file on a node, and yield the file's ETag, whether it is finished, and the range's blocks."""
        if node == self.replica.node_id:
            content = await self.open(task, index)
            with closing(content.file):
                async with aclosing(content.read(span.start, span.stop)) as blocks:
                    yield content.etag, content.running is None, blocks
            return
        path = routes.TASK_FILE.format(id=task.id, index=index)
        headers = {"Range": f"bytes={span.start}-{span.stop - 1}"}
        async with self.request_file(task, node, "GET", path, headers) as response:
            if response.status != 206:
                raise await response.read_error()
            async with aclosing(response.blocks()) as blocks:
                yield response.headers.get("ETag", ""), routes.MODIFIED in response.headers, blocks

    async def archive(self, task: Task, indexes: Collection[int]) -> ArchiveContent:
        """Return a zip archive of these files of a completed task on this node, of all if `indexes` is empty."""
        if task.result is None:
            raise Conflict("file_error.unfinished", name=name_of(task), state=task.state)
        for index in indexes:
            await self._check_number(task, index, "files")
        if (len(indexes) or task.result.file_count) > MAX_ARCHIVE_FILES:
            raise Conflict("file_error.large_archive", name=name_of(task), most=MAX_ARCHIVE_FILES)
        await self.reconciler.fetcher.check_versions(task, indexes)
        manifest = task.result.manifest
        async with self._checking(task):
            files, faults, _ = await self.stored_files.check(manifest, numbers=indexes or ALL_NUMBERS)
            if faults or not files:
                raise next(iter(faults.values()), self.stored_files.unknown())

        def open_file(index: int) -> StoredFile:
            file = self.stored_files.open_entry(manifest, index, files[index])
            file.reader = self.stored_files.reads.watch(manifest, index, file.entry.size)
            return file

        length, blocks = await zip_files(files, open_file, self.replica.state.settings.time_zone)
        return ArchiveContent(archive_name(task), length, blocks)

    async def small_files(self, request: BatchRequest) -> dict[int, bytes]:
        """Answer another node's request for a batch of small files: return their contents by number."""
        return await self.stored_files.small_files(request)

    async def own_rows(self, request: RowsRequest) -> Rows:
        """Answer a request for rows of a group's manifest in this node's folder.

        A node that follows the running group also gets the progress of the large files that aria2 is downloading.
        """
        if request.trace:
            return Rows({}, has_trace=await self.reconciler.mount.sharing.has_trace(request.trace))
        rows = await self.stored_files.rows(request)
        if any(row.fault for row in rows.rows.values()):
            # The asker will turn to another node, so the routine checks must follow up.
            self.reconciler.schedule.note_activity()
            if request.proof_in:
                self.reconciler.enqueue([request.task])
        if request.after is not None and (detail := await self.downloader.detail(request.task)):
            large = (file for file in detail.files if file.generation and file.length > BLOCK_BYTES)
            running = {
                file.number: InventoryFile(file.path, file.length, file.segments, generation=file.generation)
                for file in large
            }
            return msgspec.structs.replace(rows, running=running)
        return rows

    async def rows(self, group: Task, numbers: range, node: str) -> dict[int, FileRow]:
        """Return a node's manifest rows for these file numbers of a group, at most one page. Raises `Unavailable`."""
        if numbers.start > MAX_ENTRIES:
            return {}
        request = RowsRequest(task=group.id, first=numbers.start, count=len(numbers))
        return (await self._ask_for_rows(node, request)).rows

    async def bytes_below(self, group_id: str, path: str, node: str) -> int:
        """Return the disk space in bytes that all files below `path` take on a node. Raises `Unavailable`."""
        return (await self._ask_for_rows(node, RowsRequest(task=group_id, count=0, measure=path))).measured_bytes

    async def _ask_for_rows(self, node: str, request: RowsRequest) -> Rows:
        if node == self.replica.node_id:
            return await self.own_rows(request)
        return await self.peers.fetch_rows(self._member(node), request)

    async def running_source(self, ref: FilesRef) -> Source:
        """Return a `Source` for a download that runs on this node, for the nodes that copy it while it downloads."""
        task = self.replica.state.tasks.get(ref.task_id)
        if task is None or task.node != self.replica.node_id:
            raise NotReady("file_error.moved")
        return RunningSource(self.downloader, self.stored_files, task, ref)

    @asynccontextmanager
    async def _checking(self, task: Task) -> AsyncIterator[None]:
        """Wrap a block that opens stored files, and have the copy checked if the outcome contradicts the cluster's state."""
        try:
            yield
        except AriaClusterError:
            if self.reconciler.fetcher.is_responsible_for(task):
                await self.reconciler.refresh(task)
            else:  # Another node of this shared folder reports the copy, and its next routine check may be an hour away.
                with suppress(TimeoutError):
                    async with asyncio.timeout(REFRESH_TIMEOUT_S):
                        await self.refresh(task)
            raise
        copy = task.copy_in(self.stored_files.folder)
        if copy and copy.state not in (CopyState.STORED, CopyState.PARTIAL):
            self.reconciler.enqueue([task.id])

    async def _check_number(self, task: Task, index: int, field: str = "index") -> None:
        """Raise `NotFound` unless this node has published a file with this number."""
        if not task.is_group:
            _check_number(task, index, task.result.file_count if task.result else 0, field)
            return
        rows = await self.stored_files.from_manifests(lambda manifests: manifests.files_of(task.id, index))
        may_be_listed = task.listing is not None and index <= len(task.listing.pages) * PAGE_ENTRIES
        if index not in rows and may_be_listed and _is_under_way(task):
            raise NotReady("file_error.waiting", name=name_of(task))
        if index not in rows or not rows[index].path:
            raise NotFound("group.no_file", name=name_of(task), index=index, field=field)

    async def _local_files(self, task: Task) -> list[TaskFileResource]:
        if task.result is None:
            detail = await self.downloader.detail(task.id)
            return _running_files(task, detail) if detail else []
        await self.reconciler.refresh(task)
        files, faults, _ = await self.stored_files.look(task.result.manifest)
        if not files:
            raise Unavailable(self.stored_files.unknown().message)
        return [_file(task, n, file.path, file.size, 0 if n in faults else file.size) for n, file in files.items()]

    def _known_files(self, task: Task, node: str) -> TaskFilesResource:
        """List the files that the cluster's state knows of a task, for a node that can't be asked."""
        result = task.result or Result(total_bytes=0, file_count=0)
        files = [_file(task, index, file.path, file.length, 0) for index, file in enumerate(task.files_in(), 1)]
        return self._offline(self._resource(task, node, files, result.file_count, result.total_bytes), node)

    def _offline(self, resource: TaskFilesResource, node: str) -> TaskFilesResource:
        seen = self.cluster_status.node(node)
        return msgspec.structs.replace(
            resource, online=False, last_seen=seen.last_seen, offline_reason=seen.offline_reason
        )

    def _resource(
        self, task: Task, node: str, files: list[TaskFileResource], file_count: int, total_bytes: int
    ) -> TaskFilesResource:
        member = self.replica.state.members.get(node)
        return TaskFilesResource(
            id=task.id,
            node=NamedId(node, self.replica.state.name_of(node)),
            folder=member.download_folder if member else "",
            complete=task.result is not None,
            file_count=file_count,
            total_bytes=total_bytes,
            files=fitting(files),
        )

    def _member(self, node: str) -> Member:
        if (member := self.replica.state.members.get(node)) is None:
            raise self._unreachable(node)
        return member

    def _unreachable(self, node: str) -> Unavailable:
        if node not in self.replica.state.members:
            return Unavailable("file_error.node_removed")
        seen = self.cluster_status.node(node)
        if node in self.replica.no_path_to:
            me = self.replica.state.name_of(self.replica.node_id)
            return Unavailable("file_error.no_path", node=seen.name, other=me)
        return Unavailable(offline_message(seen.name, seen.offline_reason, seen.last_seen))


def archive_name(task: Task) -> str:
    """Return the file name for a zip archive of the task's files."""
    return f"{name_of(task)}.zip"


def best_error(errors: Collection[AriaClusterError]) -> AriaClusterError:
    """Return the error to report if no node has sent a file.

    While any copy is only out of reach, the file is not lost. But waiting doesn't help the reader of another version.
    """
    return max(errors, key=lambda error: (isinstance(error, FileChanged), isinstance(error, Unavailable)))


def _etag(changed_at: int, content_id: str) -> str:
    """Return the ETag of a file. The id is hashed, because it may come from another node, and have any characters."""
    return f'"{changed_at}-{digest_of(content_id.encode()).hex()[:16]}"'


def _is_under_way(task: Task) -> bool:
    """Return whether the task is being downloaded, or will be without a user's request."""
    return task.state is TaskState.PENDING or task.state in ASSIGNED


def _has_files(task: Task) -> bool:
    return task.result is not None or task.state is TaskState.DOWNLOADING


def _check_number(task: Task, index: int, count: int, field: str = "index") -> None:
    if not 0 < index <= count:
        raise NotFound("file_error.number", name=name_of(task), index=index, count=count, field=field)


def _file(task: Task, index: int, path: str, length: int, available: int) -> TaskFileResource:
    folder = f"{task.spec.dir}/" if task.spec.dir else ""
    return TaskFileResource(index=index, path=path, name=path.removeprefix(folder), length=length, available=available)


def _selected_files(detail: Detail) -> list[DetailFile]:
    """Return the selected files of a running download, in the order that they have once they are published."""
    files = [file for file in detail.files if file.selected]
    return sorted(files, key=lambda file: file.name.split("/"))


def _running_files(task: Task, detail: Detail) -> list[TaskFileResource]:
    folder, pieces = f"{task.spec.dir}/" if task.spec.dir else "", pieces_of(detail)
    return [
        _file(task, index, folder + file.name, file.length, next_gap(pieces, detail.piece_length, file))
        for index, file in enumerate(_selected_files(detail), 1)
    ]
