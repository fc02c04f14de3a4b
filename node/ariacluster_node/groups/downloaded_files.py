"""Find out which files of a group its keepers have, page by page."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.listing import Entry, numbers_of_page
from ariacluster.domain.name_conflicts import CHANGED
from ariacluster.domain.task import FINAL, Copy, CopyState, Task, TaskState
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.state.cluster_state import INACTIVE
from ariacluster_node.state.file_locations import NO_ROOM, folders_of, keeping_folders
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import FileRow
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import Listings

ROWS_TIMEOUT_S = 30.0
"""A node looks at each file of the page, perhaps on a disk that must spin up first."""

_Rows = dict[int, FileRow]


class KnownFile(NamedTuple):
    """An entry of a group, and how far its download has come."""

    entry: Entry
    is_downloaded: bool
    """A node has the version that the entry asks for."""
    may_exist: bool
    """It is downloaded, or a node that can't be asked may have it."""
    needs_retry: bool
    """It has failed, or a keeper lacks it and is not about to get it."""
    size: int | None
    """In bytes: the size of the download if there is one, else the listed size."""
    validator: str = ""
    """The ETag or Last-Modified of the download."""
    is_taken_away: bool = False
    """It was downloaded, and a user has deleted or moved it everywhere. A request for other files must not bring it back."""
    is_restored: bool = False
    """`entry` describes the version on the disk, and not the later one in the stored listing."""


@dataclass(frozen=True)
class DownloadedFiles:
    replica: Replica
    listings: Listings
    task_files: TaskFiles

    async def pages(self, group: Task | None) -> AsyncIterator[list[KnownFile]]:
        """Yield all entries of a group, also the dropped ones. Raises `Unavailable` if its listing can't be read."""
        if group is None or group.listing is None:
            return
        await self.task_files.refresh(group)  # Only reading a file can tell whether an edit has changed it.
        folders = folders_of(self.replica.state.members)
        keepers = keeping_folders(group, folders)
        copies = [copy for copy in group.copies if copy.folder in folders]
        reachable = (copy.folder for copy in copies if copy.state is not CopyState.AWAY)
        nodes = {folder: folders[folder].node_for(group).id for folder in reachable if not folders[folder].is_lost}
        for index in range(len(group.listing.pages)):
            entries = await self.listings.page(group.listing, index)
            rows = await self._rows(group, numbers_of_page(index), nodes)
            # Asking a silent node again would take its timeout for each page.
            nodes = {folder: nodes[folder] for folder in rows}
            hidden = [copy for copy in copies if copy.folder not in rows and _may_have_files(group, copy)]
            settled = [
                rows[copy.folder] for copy in copies if copy.folder in rows and _is_settled(group, copy, keepers)
            ]
            yield [
                _known_file(group, number, entry, list(rows.values()), settled, hidden)
                async for number, entry in in_turns(entries.items())
            ]

    async def entries(self, group: Task | None) -> AsyncIterator[Entry]:
        """Yield the entries like `pages`, but without asking any keeper."""
        if group is None or group.listing is None:
            return
        for index in range(len(group.listing.pages)):
            page = await self.listings.page(group.listing, index)
            async for _, entry in in_turns(page.items()):
                yield entry

    async def bytes_below(self, group_id: str, path: str, node: str) -> int:
        """See `TaskFiles.bytes_below`. A node that doesn't answer counts as having none."""
        with suppress(AriaClusterError, TimeoutError):
            async with asyncio.timeout(ROWS_TIMEOUT_S):
                return await self.task_files.bytes_below(group_id, path, node)
        return 0

    async def _rows(self, group: Task, numbers: range, nodes: dict[str, str]) -> dict[str, _Rows]:
        """Return the rows of the folders whose node answers."""
        rows: dict[str, _Rows] = {}

        async def ask(folder: str) -> None:
            if self.replica.is_cut_off_from(nodes[folder]):
                return
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(ROWS_TIMEOUT_S):
                    rows[folder] = await self.task_files.rows(group, numbers, nodes[folder])

        await asyncio.gather(*map(ask, nodes))
        return rows


def _may_have_files(group: Task, copy: Copy) -> bool:
    return bool(copy.arrived_at or group.result or (group.checkpoint and group.checkpoint.completed_files))


def _is_settled(group: Task, copy: Copy, keepers: list[str]) -> bool:
    """Return whether the copy is that of a keeper that has had all files, or has stopped fetching them."""
    has_stopped = group.state in INACTIVE or copy.error.startswith(NO_ROOM)
    return copy.folder in keepers and (has_stopped or copy.state is not CopyState.PARTIAL)


def _known_file(
    group: Task, number: int, entry: Entry, answers: list[_Rows], settled: list[_Rows], hidden: list[Copy]
) -> KnownFile:
    """`answers`: of all folders that could be asked. `hidden`: the other copies that may have files."""
    is_hidden = bool(hidden)
    if not answers:
        # A completed group has lost its files if all its keepers have left the cluster.
        needs_retry = group.state in (INACTIVE if is_hidden else FINAL)
        return KnownFile(entry, is_hidden and not entry.is_dropped, is_hidden, needs_retry, entry.size)
    found = [rows[number] for rows in answers if number in rows]
    if stored := next((row for row in found if _has_file(row, entry)), None):
        is_lacking = not all(_has_file(rows.get(number), entry) for rows in settled)
        return KnownFile(entry, True, True, is_lacking, stored.file.size, stored.file.validator)
    if group.state is TaskState.CANCELED and (older := next((row for row in found if _is_older(row, entry)), None)):
        # The user has canceled its replacement, so another one needs `--replace` again.
        file = older.file
        kept = replace(entry, size=file.size, checksum=file.checksum or None, version="", changed_at=file.changed_at)
        return _known_file(group, number, kept, answers, settled, hidden)._replace(is_restored=True)
    # A row for an older version only waits to be replaced.
    is_lost = any(row.file.error or row.file.is_for(entry) for row in found)
    is_missing = [row.fault.startswith("file_error.missing") for row in found if row.file.is_for(entry)]
    is_taken_away = bool(is_missing) and all(is_missing) and not (is_hidden or entry.is_dropped)
    # A keeper that has had all files since this one was listed must have it.
    is_downloaded = not entry.is_dropped and any(copy.arrived_at > entry.changed_at for copy in hidden)
    needs_retry = is_lost or group.state in FINAL
    return KnownFile(entry, is_downloaded, is_hidden, needs_retry, entry.size, is_taken_away=is_taken_away)


def _is_older(row: FileRow, entry: Entry) -> bool:
    """Return whether the row is that of an intact, earlier version of the entry's file."""
    earlier = replace(entry, changed_at=row.file.changed_at)
    return earlier.changed_at < entry.changed_at and _has_file(row, earlier)


def _has_file(row: FileRow | None, entry: Entry) -> bool:
    """A file that the user has edited counts, because a download would not take its place."""
    if row is None or not row.file.is_for(entry):
        return False
    return not row.fault or (row.fault.startswith(CHANGED) and not row.file.is_displaced)
