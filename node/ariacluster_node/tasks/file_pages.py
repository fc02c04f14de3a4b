"""List the files of a task in pages, each with its status.

For a group, the listing says which files it should have, and the manifest of one node says what has become of them.
"""

from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Unavailable
from ariacluster.domain.listing import PAGE_ENTRIES, Entry, StoredListing, numbers_of_page
from ariacluster.domain.member import Member
from ariacluster.domain.task import CopyState, Task, TaskState
from ariacluster.messages import message, text_fields
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import TaskFileResource, TaskFilesResource
from ariacluster_node.aria2.interface import DetailFile, Downloader
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster.status.resources import ClusterStatus
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.state.file_locations import folders_of, size_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import FileRow
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.system.response_budget import fitting
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.tasks.task_descriptions import keeping_nodes

MAX_SCANNED_PAGES = 3
"""Maximum number of listing pages that one request looks through. Each takes about 0.2 s, and a node may be waiting."""


class FileQuery(NamedTuple):
    """The parameters of `GET /tasks/{id}/files`."""

    after: int = 0
    """Only files with a higher number are listed."""
    limit: int = PAGE_ENTRIES
    status: str = ""
    """The status that the listed files must have, one of `FILE_STATES`; empty for any."""

    def matches(self, file: TaskFileResource) -> bool:
        """Return whether the file comes after `after` and has the wanted status."""
        return file.index > self.after and self.status in ("", file.status)

    def encode(self) -> str:
        """Return the parameters as the query string of a URL, including the `?`."""
        return f"?after={self.after}&limit={self.limit}" + (f"&status={self.status}" if self.status else "")


@dataclass(frozen=True)
class FilePages:
    """Answers `GET /tasks/{id}/files`."""

    replica: Replica
    cluster_status: ClusterStatus
    task_files: TaskFiles
    listings: Listings
    downloader: Downloader
    peers: PeerClient

    async def page(self, task: Task, query: FileQuery, *, forwarded: bool) -> TaskFilesResource:
        """Return one page of files. A `forwarded` request comes from another node, and is not passed on again."""
        if task.listing is None:
            whole = await self.task_files.list_files(task, forwarded=forwarded)
            # For a forwarded request, the asking node cuts out the page itself.
            return whole if forwarded else _slice(whole, query)
        nodes = self._best_nodes(task)
        for node in nodes:
            is_own = node.id == self.replica.node_id
            if not is_own and (forwarded or self._is_offline(node)):
                continue
            with suppress(Unavailable):
                # Only the node that runs the group knows which files are being downloaded.
                if not is_own and node.id == task.assigned_to:
                    return await self.peers.fetch_files(node, task.id, query.encode())
                return _at_node(await self._group_page(task, task.listing, query, node), node)
        page = await self._group_page(task, task.listing, query, None)
        if not nodes:
            return replace(page, online=task.result is None)
        seen = self.cluster_status.node(nodes[0].id)
        return replace(
            _at_node(page, nodes[0]), online=False, last_seen=seen.last_seen, offline_reason=seen.offline_reason
        )

    def _best_nodes(self, group: Task) -> list[Member]:
        """Return the nodes that may have files of the group, in the order in which they should be asked.

        Until the group has a result, the node that ran it last comes first, because only that node knows the errors of files.
        """
        members = self.replica.state.members
        folders = folders_of(members)
        ranked = sorted(group.copies, key=lambda copy: (copy.state is not CopyState.STORED, not copy.is_keeper))
        nodes = [node for copy in ranked if copy.folder in folders for node in folders[copy.folder].members]
        if group.result is None:
            nodes.sort(key=lambda node: node.id != group.node)
        return nodes if group.attempt else []

    def _is_offline(self, node: Member) -> bool:
        return self.cluster_status.node(node.id).status == "offline"

    async def _rows(self, group: Task, numbers: range, node: Member) -> dict[int, FileRow]:
        """Return the node's manifest rows for these file numbers.

        A group also fails if another keeper can't store a file. So for a failed group, the other keepers' errors are added.
        """
        rows = await self.task_files.rows(group, numbers, node.id)
        if group.state is not TaskState.FAILED:
            return rows
        for keeper in keeping_nodes(group, folders_of(self.replica.state.members)):
            if keeper.folder != node.folder and not self._is_offline(keeper):
                with suppress(Unavailable):
                    others = await self.task_files.rows(group, numbers, keeper.id)
                    for number, other in others.items():
                        if other.file.error:
                            error = message("group.on_node", node=keeper.name, error=other.file.error)
                            rows[number] = FileRow(replace(rows.get(number, other).file, error=error), fault=error)
        return rows

    async def _kept(self, group: Task, numbers: range) -> dict[int, str]:
        """Return a message, by file number, wherever a keeper has another file instead: a user's edit or an older version."""
        notes: dict[int, str] = {}
        folders = folders_of(self.replica.state.members)
        for keeper in keeping_nodes(group, folders):
            copy = group.copy_in(keeper.folder)
            if copy and copy.kept and not self._is_offline(keeper):
                with suppress(Unavailable):
                    rows = await self.task_files.rows(group, numbers, keeper.id)
                    notes |= {number: note for number, row in rows.items() if (note := _kept_note(row, keeper))}
        return notes

    async def _group_page(
        self, group: Task, listing: StoredListing, query: FileQuery, node: Member | None
    ) -> TaskFilesResource:
        """Return one page of a group's files with their status on `node`, or from the listing alone if `node` is None."""
        is_running = node is not None and node.id == group.assigned_to and group.state is TaskState.DOWNLOADING
        detail = await self.downloader.detail(group.id) if is_running else None
        running = {file.number: file for file in detail.files} if detail else {}
        files: list[TaskFileResource] = []
        next_after: int | None = None
        first = query.after // PAGE_ENTRIES
        for index in range(first, min(len(listing.pages), first + MAX_SCANNED_PAGES)):
            entries = await self.listings.page(listing, index)
            left = [number for number, entry in entries.items() if number > query.after and not entry.is_dropped]
            numbers = left if query.status else left[: query.limit - len(files)]
            rows: dict[int, FileRow] | None = None
            kept: dict[int, str] = {}
            if node and numbers:
                rows = await self._rows(group, range(numbers[0], numbers[-1] + 1), node)
                kept = await self._kept(group, range(numbers[0], numbers[-1] + 1))
            async for number in in_turns(numbers):
                file = _group_file(group, number, entries[number], rows, running.get(number))
                if number in kept and file.status in ("completed", "missing"):
                    file = replace(file, status="kept", **text_fields("error", kept[number]))
                if query.matches(file) and len(files) < query.limit:
                    files.append(file)
            next_after = numbers_of_page(index)[-1] if index + 1 < len(listing.pages) else None
            if len(files) == query.limit:
                next_after = files[-1].index if files[-1].index < left[-1] else next_after
                break
        shown = fitting(files)
        return TaskFilesResource(
            id=group.id,
            complete=group.result is not None,
            file_count=group.result.file_count if group.result else listing.file_count,
            total_bytes=size_of(group),
            files=shown,
            next_after=shown[-1].index if len(shown) < len(files) else next_after,
        )


def _kept_note(row: FileRow, keeper: Member) -> str:
    is_kept = not row.fault if row.file.is_displaced else cause_of(row.fault) is Cause.FILE_CHANGED
    if not is_kept:
        return ""
    return message("group.file_older" if row.file.yields_to_older else "group.file_kept", node=keeper.name)


def _at_node(page: TaskFilesResource, node: Member) -> TaskFilesResource:
    return replace(page, node=NamedId(node.id, node.name), folder=node.download_folder)


def _group_file(
    group: Task, number: int, entry: Entry, rows: dict[int, FileRow] | None, running: DetailFile | None
) -> TaskFileResource:
    """Describe one file of a group for the API.

    `rows` are the manifest rows of a node, or None if no node could be asked. `running` is set while aria2 downloads the
    file.
    """
    path, length, available, error = f"{group.spec.path}/{entry.path}", entry.size or 0, 0, ""
    row = rows.get(number) if rows else None
    if running:
        status, length, available = "downloading", running.length or length, running.completed
    elif row and row.file.is_for(entry) and not row.fault:
        status, path, length, available = "completed", row.file.usual_path, row.file.size, row.file.size
    elif row and row.file.error:
        status, error = "failed", row.file.error
        # The file may be complete here, and have failed only on another keeper.
        available = row.file.size if row.file.is_for(entry) else 0
    elif row and row.file.is_for(entry):
        status, path, length, error = "missing", row.file.usual_path, row.file.size, row.fault
    elif group.result:
        status = "completed" if rows is None else "missing"
    else:
        status = "pending"
    return TaskFileResource(
        index=number,
        path=path,
        name=path.removeprefix(f"{group.spec.dir}/"),
        length=length,
        available=available,
        status=status,
        **(text_fields("error", error) if error else {}),
    )


def _slice(whole: TaskFilesResource, query: FileQuery) -> TaskFilesResource:
    """Cut one page out of the whole file list of a task that is not a group. Even a torrent has few enough files for that."""
    described = (replace(file, status=_status_of(file, whole)) for file in whole.files)
    files = list(islice(filter(query.matches, described), query.limit + 1))
    next_after = files[query.limit - 1].index if len(files) > query.limit else None
    return replace(whole, files=files[: query.limit], next_after=next_after)


def _status_of(file: TaskFileResource, whole: TaskFilesResource) -> str:
    if not whole.complete:
        return "downloading"
    return "missing" if whole.online and file.available < file.length else "completed"
