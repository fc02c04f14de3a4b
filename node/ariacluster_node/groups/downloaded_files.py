"""Find out which files of a group the nodes have downloaded, one page of the listing at a time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, Conflict
from ariacluster.domain.listing import Entry, StoredListing, numbers_of_page
from ariacluster.domain.task import FINAL, Copy, CopyState, Task, TaskState
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.state.cluster_state import INACTIVE
from ariacluster_node.state.file_locations import accepts_moved_files, folders_of, keeping_folders
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import FileRow
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import Listings

ROWS_TIMEOUT_S = 30.0
"""Seconds to wait for a node's manifest rows of one page. The node looks at each file, and its disk may have to spin up."""

_Rows = dict[int, FileRow]
"""The manifest rows of one download folder for one page of a listing, by file number."""


class KnownFile(NamedTuple):
    """An entry of a group's listing, together with what the nodes report about its file."""

    entry: Entry
    is_downloaded: bool
    """Whether a node has the version of the file that the entry asks for."""
    may_exist: bool
    """Whether the file is downloaded, or may be on a node that can't be asked now."""
    needs_retry: bool
    """Whether the file has failed, or a keeper lacks it and is not about to get it."""
    size: int | None
    """The size in bytes of the downloaded file if there is one, or else the listed size."""
    validator: str = ""
    """The ETag or Last-Modified of the download."""
    is_taken_away: bool = False
    """Whether a user has deleted or moved the downloaded file everywhere. A request for other files must not bring it back."""
    is_restored: bool = False
    """Whether `entry` has been reset to the version on the disk, because the download of a newer version was canceled."""
    is_borrowed: bool = False
    """Whether a node uses an identical file that was already in its folder (`ManifestFile.is_borrowed`): the user's."""
    is_moved_away: bool = False
    """Whether a user has taken the file from a group that `accepts_moved_files`, now or before its entry was dropped."""
    is_left_over: bool = False
    """Whether a keeper still has the file in a model whose commit lacks it, as after its disk was rolled back."""

    @property
    def moved_entry(self) -> Entry:
        """The entry once the moved file has left the group. It keeps a version by which a newer file is recognized."""
        return replace(self.entry, is_dropped=True, is_moved_away=True, version=self.entry.version or self.validator)


class _PageEvidence(NamedTuple):
    """The available information about which download folders have the files of one page."""

    answers: list[_Rows]
    """The rows of each folder whose node has answered."""
    tidied: _Rows
    """The answer of the only keeper, if the group `accepts_moved_files`."""
    settled: list[_Rows]
    """The answers of the keepers that are not about to fetch any more files."""
    unasked: list[Copy]
    """The copies that may have files, but whose nodes could not be asked."""


@dataclass(frozen=True)
class DownloadedFiles:
    """Asks the nodes which files of a group they have, so that a request can be compared with those files."""

    replica: Replica
    listings: Listings
    task_files: TaskFiles

    async def pages(self, group: Task | None) -> AsyncIterator[list[KnownFile]]:
        """Yield each page of the group's listing, with the download status of every entry, including dropped entries.

        Raises `Unavailable` if the listing can't be read.
        """
        if group is None or group.listing is None:
            return
        # The nodes check their files first, because only reading a file can tell whether a user's edit has changed it.
        await self.task_files.refresh(group)
        folders = folders_of(self.replica.state.members)
        keepers = keeping_folders(group, folders)
        may_be_tidied = bool(keepers) and accepts_moved_files(group, folders)
        copies = [copy for copy in group.copies if copy.folder in folders]
        reachable = (copy.folder for copy in copies if copy.state is not CopyState.AWAY)
        nodes = {folder: folders[folder].node_for(group).id for folder in reachable if not folders[folder].is_lost}
        for index in range(len(group.listing.pages)):
            entries = await self.listings.page(group.listing, index)
            rows = await self._rows(group, numbers_of_page(index), nodes)
            # Asking a silent node again would take its timeout for each page.
            nodes = {folder: nodes[folder] for folder in rows}
            unasked = [copy for copy in copies if copy.folder not in rows and _may_have_files(group, copy, rows)]
            settled = [
                rows[copy.folder] for copy in copies if copy.folder in rows and _is_settled(group, copy, keepers)
            ]
            tidied = rows.get(keepers[0], {}) if may_be_tidied else {}
            evidence = _PageEvidence(list(rows.values()), tidied, settled, unasked)
            yield [_judge_file(group, number, entry, evidence) async for number, entry in in_turns(entries.items())]

    async def entries(self, group: Task | None) -> AsyncIterator[Entry]:
        """Yield all entries of the group's listing, including dropped entries, without asking any node about their files."""
        if group is None or group.listing is None:
            return
        for index in range(len(group.listing.pages)):
            page = await self.listings.page(group.listing, index)
            async for _, entry in in_turns(page.items()):
                yield entry

    async def repository_paths(self, model: Task | None) -> set[str]:
        """Return the paths of all files of a model's commit, selected or not; none if they are unknown."""
        if not (model and model.spec.group and model.spec.group.tree):
            return set()
        tree = await self.listings.page(StoredListing(pages=(model.spec.group.tree,)), 0)
        return {entry.path for entry in tree.values()}

    async def bytes_below(self, group_id: str, path: str, node: str) -> int:
        """Return the disk space in bytes that the files below `path` take on `node`; 0 if the node doesn't answer.

        Raises `Conflict` if `path` can't be a folder there. That explains more than a lack of space on the wrong disk.
        """
        try:
            async with asyncio.timeout(ROWS_TIMEOUT_S):
                return await self.task_files.bytes_below(group_id, path, node)
        except TimeoutError:
            pass
        except AriaClusterError as error:
            if cause_of(error.message) is Cause.FOLDER_BLOCKED:
                raise Conflict("group.on_node", node=self.replica.state.name_of(node), error=error.message) from None
        return 0

    async def _rows(self, group: Task, numbers: range, nodes: dict[str, str]) -> dict[str, _Rows]:
        """Return the manifest rows of these file numbers, by folder id, for each folder whose node answers.

        `nodes` maps the id of each download folder to the id of the node to ask.
        """
        rows: dict[str, _Rows] = {}

        async def ask(folder: str) -> None:
            if self.replica.is_cut_off_from(nodes[folder]):
                return
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(ROWS_TIMEOUT_S):
                    rows[folder] = await self.task_files.rows(group, numbers, nodes[folder])

        await asyncio.gather(*map(ask, nodes))
        return rows


def _may_have_files(group: Task, copy: Copy, answers: dict[str, _Rows]) -> bool:
    """Return whether any file of the group has been downloaded, so that the folder of this copy may have it."""
    if copy.arrived_at or group.result or (group.checkpoint and group.checkpoint.completed_files):
        return True
    # A checkpoint is rare, and a sync may clear it. So the files of the nodes that have answered count, too.
    return any(row.file.path for rows in answers.values() for row in rows.values())


def _is_settled(group: Task, copy: Copy, keepers: list[str]) -> bool:
    """Return whether the copy belongs to a keeper that has had all files, or has stopped fetching them."""
    has_stopped = group.state in INACTIVE or cause_of(copy.error) is Cause.NO_ROOM
    return copy.folder in keepers and (has_stopped or copy.state is not CopyState.PARTIAL)


def _judge_file(group: Task, number: int, entry: Entry, evidence: _PageEvidence) -> KnownFile:
    """Return the download status of the group's file with this number."""
    file = _judge_download(group, number, entry, evidence)
    if entry.is_dropped and entry.is_moved_away:
        return file._replace(is_moved_away=True, validator=entry.version)
    kept = (rows[number].file for rows in evidence.settled if number in rows)
    if entry.is_superseded and any(row.name and row.path for row in kept):
        return file._replace(is_left_over=True)
    row = evidence.tidied.get(number)
    if row and row.file.is_for(file.entry) and _was_taken(row):
        return file._replace(is_moved_away=True, validator=row.file.validator)
    return file


def _judge_download(group: Task, number: int, entry: Entry, evidence: _PageEvidence) -> KnownFile:
    if not evidence.answers:
        return _file_without_answers(group, entry, may_exist=bool(evidence.unasked))
    found = [rows[number] for rows in evidence.answers if number in rows]
    found.sort(key=lambda row: (row.file.changed_at, row.file.attempt), reverse=True)
    if stored := next((row for row in found if _has_file(row, entry)), None):
        is_lacking = not all(_has_file(rows.get(number), entry) for rows in evidence.settled)
        return KnownFile(
            entry,
            is_downloaded=True,
            may_exist=True,
            needs_retry=is_lacking,
            size=stored.file.size,
            validator=stored.file.validator,
            is_borrowed=any(row.file.is_borrowed and not row.fault for row in found),
        )
    # A model can't go back, because its other files may be replaced already. A node that is off may have the newer file.
    may_go_back = group.state is TaskState.CANCELED and not group.is_model and not evidence.unasked
    if may_go_back and (older := next((row for row in found if _is_older(row, entry)), None)):
        # The user has canceled the replacement of this file, so the entry goes back to the version on the disk. Replacing the
        # file needs `--replace` again.
        file = older.file
        kept = replace(entry, size=file.size, checksum=file.checksum or None, version="", changed_at=file.changed_at)
        return _judge_download(group, number, kept, evidence)._replace(is_restored=True)
    return _file_not_found(group, entry, found, evidence.unasked)


def _file_without_answers(group: Task, entry: Entry, *, may_exist: bool) -> KnownFile:
    """Return the status of a file if no node could be asked. `may_exist` tells that such a node may have the file."""
    # A completed group has lost its files if all its keepers have left the cluster.
    needs_retry = group.state in (INACTIVE if may_exist else FINAL)
    is_downloaded = may_exist and not entry.is_dropped
    return KnownFile(entry, is_downloaded, may_exist, needs_retry, entry.size)


def _file_not_found(group: Task, entry: Entry, found: list[FileRow], unasked: list[Copy]) -> KnownFile:
    """Return the status of a file that none of the answering nodes has. `found` has their manifest rows for the file."""
    may_exist = bool(unasked)
    # A row for an older version doesn't mean that the file is lost: it only waits to be replaced.
    is_lost = any(row.file.error or row.file.is_for(entry) for row in found)
    current = [row for row in found if row.file.is_for(entry)]
    is_missing_everywhere = bool(current) and all(map(_was_taken, current))
    is_taken_away = is_missing_everywhere and not (may_exist or entry.is_dropped)
    # A keeper that can't be asked is assumed to have the file if its copy was completed after the entry last changed.
    is_downloaded = not entry.is_dropped and any(copy.arrived_at > entry.changed_at for copy in unasked)
    needs_retry = is_lost or group.state in FINAL
    return KnownFile(entry, is_downloaded, may_exist, needs_retry, entry.size, is_taken_away=is_taken_away)


def _was_taken(row: FileRow) -> bool:
    """Return whether a user has moved or deleted the file.

    A row is written before its file is published, so after a crash, one that has never seen its file may never have had it.
    """
    return cause_of(row.fault) is Cause.FILE_MISSING and bool(row.file.fingerprint or row.file.mismatch)


def _is_older(row: FileRow, entry: Entry) -> bool:
    """Return whether the row is that of an intact, earlier version of the entry's file."""
    earlier = replace(entry, changed_at=row.file.changed_at)
    return earlier.changed_at < entry.changed_at and _has_file(row, earlier)


def _has_file(row: FileRow | None, entry: Entry) -> bool:
    """Return whether the manifest row shows that its folder has the entry's file in the wanted version.

    A file that the user has edited counts, because a new download would not take its place.
    """
    if row is None or not row.file.is_for(entry):
        return False
    return not row.fault or (cause_of(row.fault) is Cause.FILE_CHANGED and not row.file.is_displaced)
