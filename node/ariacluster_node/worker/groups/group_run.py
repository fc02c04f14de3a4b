"""Run one attempt of a group: get the files that this node's download folder lacks, and publish them in batches ("parts").

The manifest records which files are there, so a new attempt skips them. A file comes from another node if one has it, and
otherwise from its server.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass, field

import structlog
from msgspec.structs import replace

from ariacluster.domain import error_codes, path_patterns
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import AriaClusterError, Conflict, Unavailable, explain
from ariacluster.domain.listing import Entry, StoredListing, numbers_of_page, wanted_versions
from ariacluster.domain.task import MAX_HOME_NOTES, FailureKind, Result
from ariacluster.messages import message
from ariacluster_node.aria2.interface import Download, Job
from ariacluster_node.files.content_lookup import POLL_S, ContentLookup
from ariacluster_node.files.groups import group_folder
from ariacluster_node.files.groups.group_transfer import TransferContext, delete_dropped_files
from ariacluster_node.files.running_files import MAX_OPEN_FILES
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.state.file_locations import folders_of, occupied_folders
from ariacluster_node.storage.check_results import kept_files
from ariacluster_node.storage.disk_account import NoRoom
from ariacluster_node.storage.group_parts import as_removed, with_error
from ariacluster_node.storage.interface import NO_FILE, ManifestFile, NewFile
from ariacluster_node.system.check_meter import CheckMeter
from ariacluster_node.system.concurrency import WakeEvent, run_all
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.worker.groups.group_origin import GroupOrigin, Held, OriginContext
from ariacluster_node.worker.groups.group_peers import GroupContent, GroupPeers, row_for

log = structlog.get_logger()

PART_FILES, PART_BYTES, PART_S = 1_000, 64_000_000, 1.0
"""A batch of downloaded files is published when it reaches this many files, bytes in memory, or seconds.

The files of a batch share the fsyncs of the manifest and the folders.
"""


MAX_PASSES = 4
"""Maximum number of passes over a group's listing in one attempt. The last pass only checks, and fetches nothing.

Without a limit, a program that keeps taking files away would cause endless downloads.
"""

MAX_NAMED_FILES, MAX_NAMED_CHARS = 3, 60
"""How many paths the error message of a group names at most, and how many characters of each."""

_TASK_CODES = (error_codes.FILE_CHANGED, error_codes.WHOLE_PAGE, error_codes.DISK_FULL, error_codes.IO_ERROR)
"""Error codes that have special consequences for a whole task. A group must not get them because of one file."""


@dataclass
class _Totals:
    """Totals of some of the group's files that are in the download folder."""

    files: int = 0
    size: int = 0
    home_bytes: int = 0
    home_notes: list[str] = field(default_factory=list)
    attempt: int = 0
    """The latest attempt that has downloaded any of the counted files."""
    kept: list[ManifestFile] = field(default_factory=list)
    """The manifest rows whose path holds a file with other content, such as a user's edit; only the first few of each page."""

    def add(self, row: ManifestFile) -> None:
        self.files += 1
        self.size += row.size
        self.home_bytes += row.size if row.is_from_home else 0
        if row.home_note and len(self.home_notes) < MAX_HOME_NOTES:
            self.home_notes.append(row.home_note)
        self.attempt = max(self.attempt, row.attempt)


@dataclass
class _Share:
    """The part of the group's reserved disk space that belongs to one file, from its request until it is published."""

    size: int
    overlap: int
    """The extra bytes needed while both the file and the old version that it replaces are on the disk; see `GroupSpace`."""


class GroupRun:
    """One attempt of a group on this node. The secrets of `job.group` must be decrypted."""

    def __init__(
        self, context: TransferContext, listings: Listings, origins: OriginContext, lookup: ContentLookup, job: Job
    ) -> None:
        group = job.group
        assert group is not None
        assert group.listing is not None
        self.origin = GroupOrigin(origins, job, self._reserve_file)
        self._group = group
        self._listing = group.listing
        self._context = context
        self._replica = context.replica
        self._files = context.files
        self._before_report = context.before_report
        self._listings = listings
        self._peers = GroupPeers(context, group)
        self._transfer = self._peers.transfer
        self.content = GroupContent(context, lookup, self._transfer, group, origins, job.local_servers)
        self._space = self._transfer.space
        self._shares: dict[int, _Share] = {}
        self._refusal: NoRoom | None = None
        """Set once the disk has no room for more files, which ends the attempt."""
        self._present = _Totals()
        """The files that the first pass has found in place."""
        self._published = _Totals()
        """The files that this attempt has downloaded from their servers and published."""
        self._part: dict[int, NewFile] = {}
        """The downloaded files that wait to be published in the next batch, by number."""
        self._part_bytes = 0
        self._part_errors: dict[int, tuple[ManifestFile, str]] = {}
        """The files that were given up, by number, each with its manifest row and its error. The next batch records them."""
        self._edited: set[int] = set()
        """The numbers of the files that the user has edited here, and that are fetched only for the other copies."""
        self._dropped: set[int] = set()
        """For a model: the numbers of the manifest rows whose files have left the group."""
        self._paths_in_error: list[str] = []
        self._failed_files = 0
        self._file_in_use: GatewayError | None = None
        """The error of a file that can't be replaced yet. The other files arrive, and a later attempt brings this one."""
        self._first_error: GatewayError | None = None
        self._server_problem: GatewayError | None = None
        self._open_files = asyncio.Semaphore(MAX_OPEN_FILES)
        self._part_has_room = asyncio.Event()
        self._part_has_room.set()
        self._wake_publisher = WakeEvent()
        self._download_count = 0
        """The number of files that are being fetched."""
        self.wake = WakeEvent()
        """Calling this event makes the run check whether files have been added to the group's listing."""
        self._is_fetching = False
        self._checks = CheckMeter()
        self._outcome = Download(gid=group.id, status="active")

    def status(self) -> Download:
        """Return the progress and outcome of the attempt, in the form of a single aria2 download."""
        known_bytes = self._present.size + self._transfer.completed
        arrived_bytes = known_bytes + self._published.size
        completed = arrived_bytes + self.origin.unpublished_bytes
        files = self._present.files + self._transfer.published_files + self._published.files
        total = self._listing.total_bytes
        # Some sizes are unknown, so the total is estimated from the average size of the files that have arrived.
        if self._listing.unsized_count:
            total = max(total, completed, arrived_bytes * self._listing.file_count // files if files else 0)
        speed = self._transfer.speed + self.origin.speed
        checked = None if speed else self._checked(completed)
        return replace(
            self._outcome,
            total=total,
            checked=None if checked is None else min(checked, total),
            completed=min(completed, total),
            relayed_bytes=known_bytes + self.origin.uncounted_bytes,
            extra_bytes=self.origin.small_bytes,
            speed=speed,
            connections=self.origin.connections,
            is_repeatable=self.origin.is_repeatable,
            completed_files=min(files, self._listing.file_count),
            failed_files=self._failed_files,
            waits_for="" if self._download_count else self.content.waits_for,
        )

    def _checked(self, completed: int) -> int | None:
        """Return how many of the group's bytes have been checked, of which `completed` are here. None if no check runs."""
        if (checked := self._checks.checked) is not None:
            return self._present.size + self._transfer.published_bytes + self._published.size + checked
        statuses = (file.status for file in self.origin.large_files.values() if file.status)
        unchecked = [status.completed - status.checked for status in statuses if status.checked is not None]
        return completed - sum(unchecked) if unchecked else None

    async def run(self) -> None:
        """Run the attempt to its end. Errors are not raised; `status` reports the outcome."""
        try:
            with self._checks.measuring():
                self._outcome = replace(self._outcome, result=await self._get_all(), status="complete")
        except GatewayError as error:
            self._fail(error)
        except NoRoom as refusal:
            self._refusal = refusal
        except AriaClusterError as error:
            self._fail(GatewayError(error_codes.IO_ERROR, error.message))
        except Exception as error:
            log.exception("work for a task failed", task=self._group.id, work="group")
            self._fail(GatewayError(error_codes.IO_ERROR, explain(error)))
        finally:
            self._space.close()
        if self._refusal:
            self._fail(GatewayError(error_codes.DISK_FULL, self._refusal.message))
            self._outcome = replace(self._outcome, refusal=self._refusal)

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
        """Pass over the listing until one pass finds all files in place, and return the group's result.

        One pass is not enough, because the user may delete the first files while the last ones are downloaded.
        """
        if self._context.before_fetch:
            await self._context.before_fetch(self._group.id)
        await self._space.reserve(self._page)
        try:
            await group_folder.check_updatable(self._context, self._group)
        except Conflict as error:
            # Another node may be able to pass a model on, whereas only the user can clear a keeper's folder.
            kind = FailureKind.NODE if isinstance(error, group_folder.InTheWay) else FailureKind.LINK
            raise GatewayError(error_codes.UNKNOWN_ERROR, self._on_this_node(error.message), kind=kind) from None
        for number in range(1, MAX_PASSES + 1):
            found = self._present if number == 1 else _Totals()
            self._is_fetching = True
            self._edited.clear()
            await run_all(self._pass(found, may_fetch=number < MAX_PASSES), self._publish_parts())
            # A problem of the server ends the attempt. The cluster then decides when and where the task continues.
            if self._server_problem:
                raise self._server_problem
            if self._file_in_use:
                raise self._file_in_use
            if self._first_error:
                raise self._summary(self._first_error)
            if found.files == self._listing.file_count:
                break
        if self._listing.skipped.blocking_count:
            raise self._incomplete_listing()
        await group_folder.move_superseded(self._context, self._group)
        await self._files.change_rows(self._transfer.head, self._dropped, as_removed)
        if self._before_report:
            await self._before_report(self._group, True)
        return Result(
            total_bytes=found.size,
            file_count=found.files,
            manifest=self._group.id,
            attempt=found.attempt,
            kept=kept_files(found.kept),
            home_bytes=found.home_bytes,
            home_notes=tuple(found.home_notes),
        )

    def _incomplete_listing(self) -> GatewayError:
        """Return the error for a group whose listing lacks entries that could not be read or saved."""
        skipped = self._listing.skipped
        blocking = [entry for entry in skipped.first if entry.is_blocking][:MAX_NAMED_FILES]
        reason = message(
            "group.skipped",
            n=skipped.blocking_count,
            paths=list(
                dict.fromkeys(entry.path[-MAX_NAMED_CHARS:] or f"{self._group.spec.out}/" for entry in blocking)
            ),
            error=blocking[0].reason if blocking else "",
            id=self._group.id,
            options=path_patterns.exclude_options(path_patterns.accepting(skipped)),
        )
        return GatewayError(error_codes.UNKNOWN_ERROR, reason, kind=FailureKind.LINK)

    def _summary(self, first: GatewayError) -> GatewayError:
        """Return the error for a group in which some files have failed. `first` is the error of the first of them."""
        reason = message(
            "group.failed_files",
            failed=self._failed_files,
            total=self._listing.file_count,
            paths=self._paths_in_error,
            error=first.message,
            id=self._group.id,
        )
        # The hub mirror's groups can't be synced, which the summary advises.
        if self._group.is_for_hub_mirror:
            reason = first.message
        code = error_codes.UNKNOWN_ERROR if first.code in _TASK_CODES else first.code
        # A failure of the kind `LINK` is not retried, and keeps the partial data.
        return GatewayError(code, reason, kind=FailureKind.LINK)

    # -- one pass ---------------------------------------------------------------------------------------------------

    async def _pass(self, found: _Totals, *, may_fetch: bool) -> None:
        """Go through the listing once: add the files that are in place to `found`, and fetch the others.

        Without `may_fetch`, the missing files are given up instead.
        """
        try:
            async with asyncio.TaskGroup() as downloads:
                for index in range(len(self._listing.pages)):
                    if found is self._present:
                        await self._peers.take_newer(index)
                    lacking, failed_before = await self._lacking(index, found)
                    if not may_fetch:
                        for number, entry in lacking.items():
                            self._give_up(number, entry, GatewayError(error_codes.IO_ERROR, "failure.taken_away"))
                        continue
                    await self._start_files(downloads, index, lacking, failed_before)
                if may_fetch and self._group.is_for_hub_mirror:
                    await self._follow_listing(downloads)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        self._is_fetching = False
        self._wake_publisher()

    async def _start_files(
        self, downloads: asyncio.TaskGroup, index: int, lacking: dict[int, Entry], failed_before: Collection[int] = ()
    ) -> None:
        """Take the `lacking` files of a page from other nodes if possible, and start the downloads of the others."""
        await self.content.borrow(lacking)
        await self._peers.take_lacking(index, lacking)
        if awaited := await self.content.take(lacking):
            downloads.create_task(self._wait_for_others(downloads, awaited))
        await self._start_downloads(downloads, lacking, failed_before)

    async def _wait_for_others(self, downloads: asyncio.TaskGroup, awaited: dict[int, Entry]) -> None:
        """Copy the files that other downloads are bringing once they are there, and download those that don't come."""
        while awaited:
            await asyncio.sleep(POLL_S)
            lacking = awaited
            awaited = await self.content.take(lacking)
            if lacking:
                await self._start_downloads(downloads, lacking)

    async def _start_downloads(
        self, downloads: asyncio.TaskGroup, lacking: dict[int, Entry], failed_before: Collection[int] = ()
    ) -> None:
        overlaps = (await self._space.forecast(lacking)).overlaps
        # The user may have deleted files since the group's space was reserved.
        await self._space.reservation.grow_to(
            sum(entry.size or 0 for entry in lacking.values()) - sum(overlaps.values())
        )
        # A file that has failed before comes last, because its failure may put the server on hold for all later files.
        for number in sorted(lacking, key=failed_before.__contains__):
            await self._open_files.acquire()
            self._download_count += 1
            self._shares[number] = _Share(lacking[number].size or 0, overlaps.get(number, 0))
            await self._space.take_overlap(self._shares[number].overlap)
            downloads.create_task(self._download(number, lacking[number], has_failed=number in failed_before))

    async def _follow_listing(self, downloads: asyncio.TaskGroup) -> None:
        """Start the files that are added to the group while it runs (`SyncKind.ADD_FILES`), until all downloads have ended."""
        while True:
            current = self._replica.state.tasks.get(self._group.id, self._group)
            is_same_attempt = current.outdated_attempt < current.attempt == self._group.attempt
            if is_same_attempt and current.listing and current.listing != self._listing:
                await self._start_added_files(downloads, current.listing)
            elif self._download_count:
                await self.wake.wait(PART_S)
            else:
                return

    async def _start_added_files(self, downloads: asyncio.TaskGroup, listing: StoredListing) -> None:
        """Switch to a newer listing of the group, and start the files that the previous listing didn't have."""
        before, self._listing = self._listing, listing
        for index, digest in enumerate(listing.pages):
            if digest in before.pages:
                continue
            known = await self._page(before, index) if index < len(before.pages) else {}
            entries = await self._page(listing, index)
            changed = {number: entry for number, entry in entries.items() if entry != known.get(number)}
            added = {number: entry for number, entry in changed.items() if not entry.is_dropped}
            await self._space.reservation.add(sum(entry.size or 0 for entry in added.values()))
            await self._start_files(downloads, index, added)

    async def _page(self, listing: StoredListing, index: int) -> dict[int, Entry]:
        try:
            return await self._listings.page(listing, index)
        except Unavailable:
            raise GatewayError(error_codes.UNKNOWN_ERROR, "failure.no_listing", kind=FailureKind.UNREACHABLE) from None

    async def _lacking(self, index: int, found: _Totals) -> tuple[dict[int, Entry], set[int]]:
        """Return the entries of a page whose files must be fetched, and the numbers of the files that have failed before.

        Files that are in place are added to `found`. The manifest rows of files that have left the group are removed.
        """
        entries = await self._page(self._listing, index)
        await delete_dropped_files(self._files, self._replica.state.tasks.get(self._group.id, self._group), entries)
        findings = await self._files.check_page(self._transfer.head, numbers_of_page(index), wanted_versions(entries))
        files, faults, _ = findings
        wanted = {number: entry for number, entry in entries.items() if not entry.is_dropped}
        dropped = files.keys() - wanted.keys()
        if (
            self._group.is_model
        ):  # The rows stay until the end, because they prove that a file is unchanged and may move.
            self._dropped |= dropped
        else:
            await self._files.change_rows(self._transfer.head, dropped, as_removed)
        found.kept += (files[number] for number in findings.kept if number in wanted)
        for number in await self._evicted(index):
            wanted.pop(number, None)
        edited, lacking = findings.edited, {}
        fetches_edited = found is self._present and self._has_other_copies()
        for number, entry in wanted.items():
            row, fault = files.get(number), faults.get(number)
            if row is None or not row.is_for(entry):
                lacking[number] = entry
            elif fault is None:
                found.add(row)
            elif number not in edited:
                lacking[number] = entry
            elif fetches_edited:
                self._edited.add(number)
                lacking[number] = entry
            else:
                found.add(row)
        return lacking, {number for number, row in files.items() if row.error}

    async def _evicted(self, index: int) -> list[int]:
        """Return the numbers on a page that the hub mirror has dropped by now. It deletes a file only after that."""
        current = self._replica.state.tasks.get(self._group.id, self._group).listing
        if not self._group.is_for_hub_mirror or current is None or current == self._listing:
            return []
        return [number for number, entry in (await self._page(current, index)).items() if entry.is_dropped]

    def _has_other_copies(self) -> bool:
        """Return whether another folder needs this one to have the downloaded bytes: to fetch them, or to delete its own."""
        state = self._replica.state
        others = folders_of(state.members).keys() - {self._files.folder}
        return not others.isdisjoint(occupied_folders(state.tasks.get(self._group.id, self._group)))

    async def _download(self, number: int, entry: Entry, *, has_failed: bool) -> None:
        """Download one file, and add the file or its error to the next batch. Raises errors that concern the whole node."""
        try:
            if refusal := self.content.refusals.pop(number, None):
                raise refusal
            file = await self.origin.download(number, entry, self._part_has_room, has_failed=has_failed)
            row = row_for(self._group, entry, replace(NO_FILE, modified=file.modified, validator=file.validator))
            row = replace(row, content_id=file.content_id, is_public=await self.content.is_public(entry))
            if isinstance(file.content, bytes):
                new = NewFile(replace(row, size=len(file.content)), file.content)
            else:
                new = await self._files.staged_file(self._transfer.head, row, file.content, file.digests)
        except Held as held:
            if number not in self._edited:
                self._postpone(held.error)
        except GatewayError as error:
            if error.kind is FailureKind.NODE and error.code != error_codes.FILE_SYSTEM_LIMIT:
                raise
            # An edited file is fetched only for other copies, and they report it themselves if they lack it.
            if number not in self._edited:
                self._give_up(number, entry, error)
        else:
            self._part[number] = new
            self._part_bytes += len(new.content) if isinstance(new.content, bytes) else 0
            if len(self._part) >= PART_FILES or self._part_bytes >= PART_BYTES:
                self._part_has_room.clear()
                self._wake_publisher()
        finally:
            self._open_files.release()
            self._download_count -= 1
            if self._group.is_for_hub_mirror:  # A client of the Hugging Face mirror is waiting for this file.
                self._wake_publisher()
                self.wake()
            if number not in self._part:
                self.content.release(entry.checksum)
                self._space.return_overlap(self._shares.pop(number).overlap)

    def _postpone(self, error: GatewayError) -> None:
        """Note a file that has not been requested, because its server is on hold."""
        if error.kind in error_codes.SERVER_PROBLEMS or error.code == error_codes.LOGIN_WITHHELD:
            self._server_problem = error
        else:
            self._failed_files += 1

    def _give_up(self, number: int, entry: Entry, error: GatewayError) -> None:
        """Record that a file has failed. A problem of its server ends the attempt after this pass."""
        self._part_errors[number] = row_for(self._group, entry, NO_FILE), error.message
        if error.kind not in error_codes.SERVER_PROBLEMS:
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
        """Publish batches of downloaded files until the pass has ended. The next batch fills while one is being published."""
        while self._is_fetching or self._part or self._part_errors:
            if self._is_fetching:
                await self._wake_publisher.wait(PART_S)
            await self._publish_part()

    async def _reserve_file(self, number: int, size: int, is_announced: bool, length: int) -> None:
        """Implement `Job.reserve` for a large file. Raises `NoRoom`, which ends the attempt."""
        share = self._shares[number]
        growth = max(0, size - share.size)
        share.size += growth  # This comes first, because the file's other connections call this method meanwhile.
        try:
            await self._space.reservation.add(growth, is_open_ended=not is_announced)
            await self._space.reservation.before_write(length)
        except NoRoom as refusal:
            self._refusal = refusal
            self._wake_publisher()
            raise

    async def _fitting(self, part: dict[int, NewFile]) -> dict[int, NewFile]:
        """Return the files of a batch that the disk has room for, and reserve the space of those whose size wasn't listed."""
        unreserved = {number: max(0, file.row.size - self._shares[number].size) for number, file in part.items()}
        room = await self._space.reservation.add_up_to(sum(unreserved.values())) if any(unreserved.values()) else 0
        fitting = {}
        for number, file in part.items():
            if unreserved[number] <= room:
                fitting[number] = file
                room -= unreserved[number]
        try:
            await self._space.reservation.add(sum(unreserved[number] for number in part.keys() - fitting.keys()) - room)
        except NoRoom as refusal:
            self._refusal = refusal
        else:
            fitting = part
        if in_memory := sum(len(file.content) for file in fitting.values() if isinstance(file.content, bytes)):
            await self._space.check_write(in_memory)
        return fitting

    async def _publish_part(self) -> None:
        """Publish the current batch of downloaded files, and record the errors of failed files in the manifest."""
        part, noted = dict(sorted(self._part.items())), self._part_errors
        self._part, self._part_errors = {}, {}
        self._part_bytes = 0
        self._part_has_room.set()
        head = self._transfer.head
        fitting = await self._fitting(part)
        errors = await self._files.publish_part(head, fitting) if fitting else {}
        if self._refusal:
            raise self._refusal
        for number, file in part.items():
            overlap = self._shares.pop(number).overlap
            self._space.note_published(file.row.size, overlap)
            self._space.return_overlap(overlap)
            self.origin.unpublished_bytes -= file.row.size
            self.content.release(file.row.checksum)
            if (error := errors.get(number)) is None:
                self._published.add(file.row)
                continue
            failure = GatewayError(error_codes.IO_ERROR, self._on_this_node(error.message))
            if Cause.FILE_IN_USE in causes_in(error.message):
                self._file_in_use = failure
            else:
                self._count_failure(file.row.entry_path, failure)
        await self._files.change_rows(head, noted, lambda number, row: with_error(row, *noted[number]))
