"""Files of tasks: which node has them, and reading those on this node."""

from collections.abc import AsyncGenerator, AsyncIterator, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import NamedTuple, TypeVar

import msgspec

from ariacluster.domain.errors import Conflict, NotFound, NotReady, Unavailable
from ariacluster.domain.task import Result, Task, TaskState, name_of
from ariacluster.protocol.resources import NamedId, TaskFileResource, TaskFilesResource
from ariacluster_node.aria2.interface import Detail, DetailFile, Downloader
from ariacluster_node.cluster.peer_client import PeerClient, PeerResponse
from ariacluster_node.cluster.status import ClusterStatus
from ariacluster_node.files.running_files import WITH_FILES, RunningFile, next_gap, pieces_of, read_blocks
from ariacluster_node.files.zip_archive import FileToZip, zip_files
from ariacluster_node.state.api_resources import offline_message
from ariacluster_node.state.file_locations import holders_of, locations_of, result_at, sources_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import PublishedFile
from ariacluster_node.storage.published_files import LocalFile, PublishedFiles
from ariacluster_node.system.response_budget import fitting

T = TypeVar("T")


class FileContent(NamedTuple):
    """A file to send. `modified`: ns since the epoch, 0 while it is being downloaded. `etag`: changes with the content."""

    name: str
    length: int
    modified: int
    etag: str
    file: LocalFile
    running: RunningFile | None = None
    """None if the download is completed."""
    is_changed: bool = False
    """Whether somebody has changed the file since its download."""

    def read(self, start: int, stop: int) -> AsyncGenerator[bytes, None]:
        """Yield the bytes from `start` to `stop`. `Unavailable` if they can't be read, or will not be downloaded here."""
        return self.running.read(start, stop) if self.running else read_blocks(self.file, self.name, start, stop)


class ArchiveContent(NamedTuple):
    """A zip archive to send."""

    name: str
    length: int
    blocks: AsyncIterator[bytes]


class TaskFiles:
    """Files of finished tasks and running downloads. Those of other nodes are read through `request_file`."""

    def __init__(
        self,
        replica: Replica,
        cluster_status: ClusterStatus,
        downloader: Downloader,
        published_files: PublishedFiles,
        peers: PeerClient,
    ) -> None:
        self._replica = replica
        self._cluster_status = cluster_status
        self._downloader = downloader
        self._published_files = published_files
        self._peers = peers

    async def list_files(self, task: Task, *, relayed: bool) -> TaskFilesResource:
        """List the task's files. If their node is offline, list what the cluster knows of them."""
        if task.node is None or task.state not in WITH_FILES:
            return TaskFilesResource(id=task.id)
        with suppress(Unavailable):
            for node in self.nodes_to_ask(task, relayed=relayed):
                if node == self._replica.node_id:
                    files = await self._local_files(task)
                    if files or task.state is not TaskState.COMPLETED or node == task.node:
                        return self._listing(task, node, files, len(files), sum(file.length for file in files))
                    continue
                with suppress(Unavailable):
                    return await self._peers.fetch_files(self._address_of(node), task.id)
        if sources := sources_of(task, self._replica.state.members):
            return self._known_files(task, sources[0].id)
        return TaskFilesResource(id=task.id, complete=task.state is TaskState.COMPLETED, online=False)

    def nodes_to_ask(self, task: Task, *, relayed: bool) -> list[str]:
        """Return the ids of the online nodes that have the files, this one first. A `relayed` request is not passed on again.

        `NotFound` if there are no files, `Unavailable` if all their nodes are offline.
        """
        me = self._replica.node_id
        nodes = [member.id for member in sources_of(task, self._replica.state.members)]
        if relayed and me not in nodes:
            raise NotReady("file_error.moved")
        if task.state not in WITH_FILES:
            raise NotFound("file_error.none", name=name_of(task), state=task.state)
        online = [
            node for node in nodes if node == me or not (relayed or self._cluster_status.node(node).status == "offline")
        ]
        if not online:
            raise self._unreachable(nodes[0] if nodes else "")
        return sorted(online, key=lambda node: node != me)

    def name_at(self, task: Task, node: str, index: int) -> str:
        """Return the name of a file on that node. Empty if only that node knows it: the state has the first files of a
        completed task."""
        holder = holders_of(task, self._replica.state.members).get(node)
        files = result_at(task, holder.location).files if holder else ()
        return files[index - 1].path.rsplit("/", 1)[-1] if index <= len(files) else ""

    @asynccontextmanager
    async def request_file(
        self, node: str, method: str, path: str, headers: Mapping[str, str]
    ) -> AsyncIterator[PeerResponse]:
        """Send a request for files on to the node that has them. Raises `Unavailable` if that does not answer."""
        async with AsyncExitStack() as stack:
            request = self._peers.request_file(self._address_of(node), method, path, headers)
            try:
                response = await stack.enter_async_context(request)
            except Unavailable:
                raise self._unreachable(node) from None
            yield response

    async def open(self, task: Task, index: int) -> FileContent:
        """Open the file number `index` of a task on this node. The caller closes `file`."""
        # The ETag is the same during the download and on every copy, so that a reader can continue anywhere.
        etag = f"{task.id}-{task.attempt}"
        if task.state is TaskState.COMPLETED:
            published = await self._published_file(task, index)
            file = await self._published_files.open(published.path)
            if (file.length, file.modified) != (published.length, published.modified):
                etag = f"{file.length:x}-{file.modified:x}"
            name, changed = published.path.rsplit("/", 1)[-1], not file.is_unchanged(published)
            return FileContent(name, file.length, file.modified, f'"{etag}"', file, is_changed=changed)
        detail = await self._downloader.detail(task.id)
        entry = _numbered(task, _selected_files(detail) if detail else [], index)
        name = entry.path.rsplit("/", 1)[-1]
        if not entry.length:
            raise NotReady("file_error.no_size", name=name)
        file = await self._published_files.open_partial(task.id, entry.path)
        running = RunningFile(self._replica, self._downloader, task, entry, file)
        return FileContent(name, entry.length, 0, f'"{etag}"', file, running)

    async def archive(self, task: Task, indexes: Collection[int]) -> ArchiveContent:
        """Return a zip archive of these files of a completed task on this node, of all if `indexes` is empty."""
        if task.state is not TaskState.COMPLETED:
            raise Conflict("file_error.unfinished", name=name_of(task), state=task.state)
        files = await self._local_files(task)
        if unknown := set(indexes or [1]) - {file.index for file in files}:
            raise NotFound("file_error.number", name=name_of(task), index=min(unknown), count=len(files), field="files")
        chosen = [FileToZip(file.path, file.name) for file in files if not indexes or file.index in indexes]
        length, blocks = await zip_files(self._published_files.root, chosen)
        return ArchiveContent(archive_name(task), length, blocks)

    async def _local_files(self, task: Task) -> list[TaskFileResource]:
        if task.state is not TaskState.COMPLETED:
            detail = await self._downloader.detail(task.id)
            return _running_files(task, detail) if detail else []
        return [
            _file(task, index, file.path, file.length, file.available)
            for index, file in enumerate(await self._published(task), 1)
        ]

    async def _published(self, task: Task) -> list[PublishedFile]:
        holder = holders_of(task, self._replica.state.members).get(self._replica.node_id)
        if holder is None:
            return []
        if holder.location.node == holder.member.id:
            return await self._published_files.files_of(holder.location.key)
        result = result_at(task, holder.location)
        if len(result.files) < result.file_count:  # only their own node has the whole list
            return []
        return await self._published_files.shared_files(holder.location.node, result.files)

    async def _published_file(self, task: Task, index: int) -> PublishedFile:
        """Find one file without listing all: a torrent may have thousands."""
        for location in locations_of(task):
            if location.node == self._replica.node_id and (
                file := await self._published_files.file_of(location.key, index)
            ):
                return file
        return _numbered(task, await self._published(task), index)

    def _known_files(self, task: Task, node: str) -> TaskFilesResource:
        """Return what the replicated state has about the files of another node."""
        result = task.result or Result(total_bytes=0, file_count=0)
        files = [_file(task, index, file.path, file.length, 0) for index, file in enumerate(result.files, 1)]
        listing = self._listing(task, node, files, result.file_count, result.total_bytes)
        last_seen = self._cluster_status.node(node).last_seen
        return msgspec.structs.replace(listing, online=False, last_seen=last_seen)

    def _listing(
        self, task: Task, node: str, files: list[TaskFileResource], file_count: int, total_bytes: int
    ) -> TaskFilesResource:
        member = self._replica.state.members.get(node)
        return TaskFilesResource(
            id=task.id,
            node=NamedId(node, self._replica.state.name_of(node)),
            folder=member.download_folder if member else "",
            complete=task.state is TaskState.COMPLETED,
            file_count=file_count,
            total_bytes=total_bytes,
            files=fitting(files),
        )

    def _address_of(self, node: str) -> str:
        if (member := self._replica.state.members.get(node)) is None:
            raise self._unreachable(node)
        return member.api_address

    def _unreachable(self, node: str) -> Unavailable:
        if node not in self._replica.state.members:
            return Unavailable("file_error.node_removed")
        seen = self._cluster_status.node(node)
        return Unavailable(offline_message(seen.name, seen.last_seen))


def archive_name(task: Task) -> str:
    return f"{name_of(task)}.zip"


def _numbered(task: Task, files: Sequence[T], index: int) -> T:
    if not 0 < index <= len(files):
        raise NotFound("file_error.number", name=name_of(task), index=index, count=len(files), field="index")
    return files[index - 1]


def _file(task: Task, index: int, path: str, length: int, available: int) -> TaskFileResource:
    folder = f"{task.spec.dir}/" if task.spec.dir else ""
    return TaskFileResource(index=index, path=path, name=path.removeprefix(folder), length=length, available=available)


def _selected_files(detail: Detail) -> list[DetailFile]:
    """Return the selected files of a running download, in the order that they have once they are published."""
    files = [file for file in detail.files if file.selected and not file.path.startswith("[METADATA]")]
    return sorted(files, key=lambda file: file.path.split("/"))


def _running_files(task: Task, detail: Detail) -> list[TaskFileResource]:
    folder, pieces = f"{task.spec.dir}/" if task.spec.dir else "", pieces_of(detail)
    return [
        _file(task, index, folder + file.path, file.length, next_gap(pieces, detail.piece_length, file))
        for index, file in enumerate(_selected_files(detail), 1)
    ]
