"""Run one attempt of a group: get the files that this node's folder lacks, and publish them in parts.

The manifest is the progress, so a new attempt skips what is there. A file comes from another node if one has it, and
otherwise from its server.
"""

import asyncio
import shutil
from collections.abc import Mapping
from dataclasses import dataclass

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, Unavailable, explain
from ariacluster.domain.listing import Entry, numbers_of_page
from ariacluster.domain.name_conflicts import FILE_EXISTS, OTHER_CONTENT, TAKEN_AWAY
from ariacluster.domain.task import FailureKind, Result, Task
from ariacluster.messages import message
from ariacluster_node.aria2.interface import Download
from ariacluster_node.files.copy_placement import SOURCE_ERROR
from ariacluster_node.files.group_transfer import GroupTransfer, Offer, Senders, TransferContext
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.state import retry
from ariacluster_node.state.file_locations import folders_of, senders_of
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.storage.interface import FileRow, ManifestFile, NewFile, RowsRequest
from ariacluster_node.storage.parts import as_removed, with_error
from ariacluster_node.system.concurrency import WakeEvent, run_all
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.worker.group_origin import MAX_OPEN_FILES, GroupOrigin, Held

log = structlog.get_logger()

PART_FILES, PART_BYTES, PART_S = 1_000, 64_000_000, 1.0
"""A part is published when it reaches one of these limits. Its files share the fsyncs of the manifest and the folders."""


MANIFEST_BYTES = 1_000_000
"""Room for the rows of a part."""

MAX_PASSES = 4
"""Passes over the listing, of which the last only looks. A program that takes files away must not cause endless downloads."""

MAX_NAMED_FILES, MAX_NAMED_CHARS = 3, 60
"""Limits of the paths in the error of the task."""

MAX_RELATIVE_PAGES = 10
"""Larger groups from the same server are not searched for identical files."""

_NO_FILE = ManifestFile(name="", size=0, modified=0)

_TASK_CODES = (retry.FILE_CHANGED, retry.WHOLE_PAGE, retry.DISK_FULL, retry.IO_ERROR)
"""Error codes that have special consequences for a whole task."""


@dataclass
class _Totals:
    """Files in the download folder."""

    files: int = 0
    size: int = 0
    attempt: int = 0
    """The last one that has downloaded any of them."""

    def add(self, row: ManifestFile) -> None:
        self.files += 1
        self.size += row.size
        self.attempt = max(self.attempt, row.attempt)


class GroupRun:
    """The attempt of `group`, whose secrets are decrypted. `origin` fetches files from their servers."""

    def __init__(self, context: TransferContext, listings: Listings, origin: GroupOrigin, group: Task) -> None:
        assert group.listing is not None
        self.origin = origin
        self._group = group
        self._listing = group.listing
        self._replica = context.replica
        self._files = context.files
        self._listings = listings
        self._transfer = GroupTransfer(context, group)
        self._silent_nodes: set[str] = set()
        self._present = _Totals()
        """What the first pass has found."""
        self._published = _Totals()
        """What has come from the servers."""
        self._part: dict[int, NewFile] = {}
        self._part_bytes = 0
        self._part_errors: dict[int, tuple[ManifestFile, str]] = {}
        """The wanted rows and the errors of files, which the next part records."""
        self._paths_in_error: list[str] = []
        self._failed_files = 0
        self._first_error: GatewayError | None = None
        self._server_problem: GatewayError | None = None
        self._open_files = asyncio.Semaphore(MAX_OPEN_FILES)
        self._part_has_room = asyncio.Event()
        self._part_has_room.set()
        self._wake_publisher = WakeEvent()
        self._is_fetching = False
        self._outcome = Download(gid=group.id, status="active")

    def status(self) -> Download:
        """Return the attempt as one download."""
        known_bytes = self._present.size + self._transfer.completed
        completed = known_bytes + self._published.size + self.origin.unpublished_bytes
        files = self._present.files + self._transfer.published_files + self._published.files
        total = self._listing.total_bytes
        if self._listing.unsized_count:  # The files that have arrived stand for the others.
            total = max(total, completed, completed * self._listing.file_count // files if files else 0)
        return replace(
            self._outcome,
            total=total,
            completed=min(completed, total),
            relayed_bytes=known_bytes + self.origin.uncounted_bytes,
            speed=self._transfer.speed + self.origin.speed,
            connections=self.origin.connections,
            completed_files=min(files, self._listing.file_count),
            failed_files=self._failed_files,
        )

    async def run(self) -> None:
        """Run the attempt. Its outcome is in `status`."""
        try:
            self._outcome = replace(self._outcome, result=await self._get_all(), status="complete")
        except GatewayError as error:
            self._fail(error)
        except AriaClusterError as error:
            self._fail(GatewayError(retry.IO_ERROR, error.message))
        except Exception as error:
            log.exception("work for a task failed", task=self._group.id, work="group")
            self._fail(GatewayError(retry.IO_ERROR, explain(error)))

    def _fail(self, error: GatewayError) -> None:
        self._outcome = replace(
            self._outcome,
            status="error",
            error_code=error.code,
            error_message=error.message,
            error_kind=error.kind,
            retry_after=error.retry_after,
        )

    async def _get_all(self) -> Result:
        """Return the result once a pass has found all files in place. The user may delete early ones meanwhile."""
        await self._files.incoming_folder(self._group.id, self._group.spec.path)
        for number in range(1, MAX_PASSES + 1):
            found = self._present if number == 1 else _Totals()
            self._is_fetching = True
            await run_all(self._pass(found, may_fetch=number < MAX_PASSES), self._publish_parts())
            if self._server_problem:  # The cluster decides when and where the task continues.
                raise self._server_problem
            if self._first_error:
                raise self._summary(self._first_error)
            if found.files == self._listing.file_count:
                break
        return Result(total_bytes=found.size, file_count=found.files, manifest=self._group.id, attempt=found.attempt)

    def _summary(self, first: GatewayError) -> GatewayError:
        reason = message(
            "group.failed_files",
            failed=self._failed_files,
            total=self._listing.file_count,
            paths=self._paths_in_error,
            error=first.message,
            id=self._group.id,
        )
        code = retry.UNKNOWN_ERROR if first.code in _TASK_CODES else first.code
        return GatewayError(code, reason, kind=FailureKind.LINK)  # This kind is final, and keeps the partial data.

    # -- one pass ---------------------------------------------------------------------------------------------------

    async def _pass(self, found: _Totals, *, may_fetch: bool) -> None:
        """Count the files that are in place as `found`, and get the others."""
        try:
            async with asyncio.TaskGroup() as downloads:
                for index in range(len(self._listing.pages)):
                    if found is self._present:
                        await self._take_originals(numbers_of_page(index))
                    lacking, failed_before = await self._lacking(index, found)
                    if not may_fetch:
                        for number, entry in lacking.items():
                            self._give_up(number, entry, GatewayError(retry.IO_ERROR, TAKEN_AWAY))
                        continue
                    await self._take_from_nodes(index, lacking)
                    for number, entry in lacking.items():
                        await self._open_files.acquire()
                        downloads.create_task(self._download(number, entry, has_failed=number in failed_before))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        self._is_fetching = False
        self._wake_publisher()

    async def _lacking(self, index: int, found: _Totals) -> tuple[dict[int, Entry], set[int]]:
        """Return the entries of a page whose files must be fetched, and the numbers of those that have failed before.

        Remove the rows of files that have left the group.
        """
        try:
            entries = await self._listings.page(self._listing, index)
        except Unavailable:
            raise GatewayError(retry.UNKNOWN_ERROR, "failure.no_document", kind=FailureKind.UNREACHABLE) from None
        files, faults, _ = await self._files.check(self._group.id, numbers=numbers_of_page(index))
        wanted = {number: entry for number, entry in entries.items() if not entry.is_dropped}
        await self._files.change_rows(self._transfer.head, files.keys() - wanted.keys(), as_removed)
        lacking, is_keeper = {}, not self._transfer.head.naming.renames
        for number, entry in wanted.items():
            row, fault = files.get(number), faults.get(number)
            if row is None or not FileRow(row).has(entry) or (row.is_displaced and is_keeper):
                lacking[number] = entry
            elif fault is None:
                found.add(row)
            elif isinstance(fault, Conflict):  # The user has edited it, so a download would not get its name.
                self._give_up(
                    number, entry, GatewayError(FILE_EXISTS, self._on_this_node(message(OTHER_CONTENT, path=row.path)))
                )
            else:
                lacking[number] = entry
        return lacking, {number for number, row in files.items() if row.error}

    async def _take_originals(self, numbers: range) -> None:
        """Replace files by the other versions that keepers have had since before; see `ManifestFile.precedes`."""
        own = await self._files.from_manifests(lambda manifests: manifests.files_of(self._group.id, numbers))
        if not own or self._replica.standalone:
            return
        keepers = {copy.folder for copy in self._group.copies if copy.arrived_at} - {self._files.folder}
        for member in senders_of(self._group, folders_of(self._replica.state.members)):
            if member.folder not in keepers or member.id in self._silent_nodes:
                continue
            senders, offers = Senders(self._group.id, [member]), {}
            try:
                page = await self._transfer.rows(senders, RowsRequest(task=self._group.id, first=numbers.start))
                for number in own.keys() & page.rows.keys():
                    file, row = page.rows[number].file, own[number]
                    differs = file.size != row.size or (
                        file.is_hashed and row.is_hashed and file.digests != row.digests
                    )
                    if differs and file.precedes(row) and not page.rows[number].fault:
                        offers[number] = Offer(number, file)
                await self._transfer.fetch(senders, offers)
            except Unavailable:  # That keeper asks for another run if this has mattered.
                self._silent_nodes.add(member.id)

    async def _take_from_nodes(self, index: int, lacking: dict[int, Entry]) -> None:
        """Fetch the files that other nodes have, and remove them from `lacking`."""
        state = self._replica.state
        if self._replica.standalone or not lacking:
            return
        own_numbers = {number: number for number in lacking}
        await self._take(state.tasks.get(self._group.id, self._group), index, own_numbers, lacking)
        by_checksum = {entry.checksum: number for number, entry in lacking.items() if entry.checksum}
        if not by_checksum:
            return
        for other in self._relatives():
            assert other.listing is not None
            for other_index in range(len(other.listing.pages)):
                try:
                    entries = await self._listings.page(other.listing, other_index)
                except AriaClusterError:
                    break
                same = {n: by_checksum[entry.checksum] for n, entry in entries.items() if entry.checksum in by_checksum}
                await self._take(other, other_index, same, lacking)

    def _relatives(self) -> list[Task]:
        """Return the other groups from the same server, such as another selection of the same model."""
        state, origins = self._replica.state, origins_of(self._group.spec)
        others = (state.tasks[task_id] for task_id in state.groups if task_id != self._group.id)
        small = (other for other in others if other.listing and len(other.listing.pages) <= MAX_RELATIVE_PAGES)
        return [other for other in small if origins and origins_of(other.spec) == origins]

    async def _take(self, source: Task, index: int, numbers: Mapping[int, int], lacking: dict[int, Entry]) -> None:
        """Fetch files of one page from the copies of `source`. `numbers`: ours by those that they have there."""
        is_own = source.id == self._group.id
        by_folder = {member.folder: member for member in senders_of(source, folders_of(self._replica.state.members))}
        if is_own:
            by_folder.pop(self._files.folder, None)
        for member in by_folder.values():
            if member.id in self._silent_nodes or lacking.keys().isdisjoint(numbers.values()):
                continue
            senders, offers = Senders(source.id, [member]), {}
            try:
                page = await self._transfer.rows(
                    senders, RowsRequest(task=source.id, first=numbers_of_page(index).start)
                )
                for their_number, row in page.rows.items():
                    if row.fault or (entry := lacking.get(number := numbers.get(their_number, 0))) is None:
                        continue
                    if is_own and row.has(entry):
                        offers[number] = Offer(their_number, row.file)
                    elif not is_own and row.file.checksum == entry.checksum:
                        offers[number] = Offer(their_number, self._row_for(entry, row.file))
                errors = await self._transfer.fetch(senders, offers)
            except Unavailable as error:
                if not error.message.startswith(SOURCE_ERROR):
                    raise
                self._silent_nodes.add(member.id)
                # Some of the files may have arrived.
                rows = (await self._files.rows(RowsRequest(task=self._group.id, first=min(lacking)))).rows
                errors = {n: error for n in offers if n not in rows or rows[n].fault or not rows[n].has(lacking[n])}
            for number in offers.keys() - errors.keys():
                del lacking[number]

    def _row_for(self, entry: Entry, row: ManifestFile) -> ManifestFile:
        name, checksum = f"{self._group.spec.out}/{entry.path}", entry.checksum or ""
        return replace(row, name=name, checksum=checksum, changed_at=entry.changed_at, attempt=self._group.attempt)

    async def _download(self, number: int, entry: Entry, *, has_failed: bool) -> None:
        try:
            file = await self.origin.download(number, entry, self._part_has_room, has_failed=has_failed)
            row = self._row_for(entry, replace(_NO_FILE, modified=file.modified, validator=file.validator))
            if isinstance(file.content, bytes):
                new = NewFile(replace(row, size=len(file.content)), file.content)
            else:
                new = await self._files.staged_file(self._transfer.head, row, file.content)
        except Held as held:
            self._postpone(held.error)
        except GatewayError as error:
            if error.kind is FailureKind.NODE and error.code != retry.FILE_SYSTEM_LIMIT:
                raise
            self._give_up(number, entry, error)
        else:
            self._part[number] = new
            self._part_bytes += len(new.content) if isinstance(new.content, bytes) else 0
            if len(self._part) >= PART_FILES or self._part_bytes >= PART_BYTES:
                self._part_has_room.clear()
                self._wake_publisher()
        finally:
            self._open_files.release()

    def _postpone(self, error: GatewayError) -> None:
        """Note a file that has not been requested, because its server is on hold."""
        if error.kind in retry.SERVER_PROBLEMS:
            self._server_problem = error
        else:
            self._failed_files += 1

    def _give_up(self, number: int, entry: Entry, error: GatewayError) -> None:
        self._part_errors[number] = self._row_for(entry, _NO_FILE), error.message
        if error.kind not in retry.SERVER_PROBLEMS:
            self._count_failure(entry.path, error)
        elif self._server_problem is None:
            reason = message("group.file_error", path=entry.path[-MAX_NAMED_CHARS:], error=error.message)
            self._server_problem = GatewayError(error.code, reason, kind=error.kind, retry_after=error.retry_after)

    def _on_this_node(self, error: str) -> str:
        return message("group.on_node", node=self._replica.state.name_of(self._replica.node_id), error=error)

    def _count_failure(self, path: str, error: GatewayError) -> None:
        self._failed_files += 1
        self._first_error = self._first_error or error
        if len(self._paths_in_error) < MAX_NAMED_FILES:
            self._paths_in_error.append(path[-MAX_NAMED_CHARS:])

    async def _publish_parts(self) -> None:
        """Publish one part while the next one fills, until the pass has ended."""
        while self._is_fetching or self._part or self._part_errors:
            if self._is_fetching:
                await self._wake_publisher.wait(PART_S)
            await self._publish_part()

    async def _fitting(self, part: dict[int, NewFile]) -> dict[int, NewFile]:
        """Return the files that the disk has room for.

        The last one may reach into `min_free`, so that the node reports its disk as full, and the task waits for room.
        """
        if not part:
            return part
        incoming = await self._files.incoming_folder(self._group.id, self._group.spec.path)
        free, fitting = (await asyncio.to_thread(shutil.disk_usage, incoming)).free, {}
        for number, file in part.items():
            size = len(file.content) if isinstance(file.content, bytes) else 0
            if not size or free >= max(self._replica.state.settings.min_free, size + MANIFEST_BYTES):
                fitting[number] = file
                free -= size
        return fitting

    async def _publish_part(self) -> None:
        part, self._part, self._part_bytes = dict(sorted(self._part.items())), {}, 0
        noted, self._part_errors = self._part_errors, {}
        self._part_has_room.set()
        head = self._transfer.head
        fitting = await self._fitting(part)
        errors = await self._files.publish_part(head, fitting) if fitting else {}
        if len(fitting) < len(part):
            raise GatewayError(retry.DISK_FULL, "failure.disk_full")
        for number, file in part.items():
            self.origin.unpublished_bytes -= file.row.size
            if error := errors.get(number):
                self._count_failure(
                    file.row.name.partition("/")[2], GatewayError(retry.IO_ERROR, self._on_this_node(error.message))
                )
            else:
                self._published.add(file.row)
        await self._files.change_rows(head, noted, lambda number, row: with_error(row, *noted[number]))
