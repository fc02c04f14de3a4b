"""Make this folder's copy of a group equal to another node's, by comparing their manifests."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound, NotReady, Unavailable
from ariacluster.domain.listing import PAGE_ENTRIES, Entry, StoredListing
from ariacluster.domain.member import Member
from ariacluster.domain.task import ASSIGNED, CopyState, Task, TaskState
from ariacluster.timing import loop_time
from ariacluster_node.files.groups import group_folder
from ariacluster_node.files.groups.group_transfer import GroupTransfer, Offer, Senders, TransferContext
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.state.file_locations import folders_of, senders_of
from ariacluster_node.storage.check_results import Depth, Findings
from ariacluster_node.storage.group_parts import as_removed, with_error, with_version
from ariacluster_node.storage.interface import BLOCK_BYTES, MAX_BATCH_FILES, FileRow, ManifestFile, RowsRequest
from ariacluster_node.storage.transfer import follow_delay


class NeedsRun(Conflict):
    """The error that a copy of a group can only be completed if the group runs again, because of one file.

    `storage.name_taken_by_other` means that this keeper has a file that the group's last attempt could not download, or has
    newer bytes of it than the result.
    `group.no_original` means that this keeper lacks the file, and the other nodes have only the user's edited version.
    """

    def __init__(self, code: str, file: ManifestFile) -> None:
        super().__init__(code, path=file.usual_path)
        self.file = file


class GroupCopy:
    """One try to bring this folder's copy of `group` up to date. The methods raise `AriaClusterError`.

    `upstream` returns the receivers before this node in the chain, see `PeerSource`.
    """

    def __init__(self, context: TransferContext, group: Task, upstream: Callable[[], Sequence[Member]]) -> None:
        self.transfer = GroupTransfer(context, group, self._check_result)
        self._replica = context.replica
        self._files = context.files
        self._group = group
        self._upstream = upstream
        self._context = context
        self._present_bytes = 0
        """The size of the files that this folder was found to have already."""

    @property
    def stored_bytes(self) -> int:
        """The size of the files that are known to be in this folder."""
        return self._present_bytes + self.transfer.published_bytes

    def progress(self) -> Progress:
        """Return how many of the group's bytes this folder has, and the current speed."""
        completed = min(self._group.size, self._present_bytes + self.transfer.completed)
        return Progress(attempt=0, completed=completed, total=self._group.size, speed=self.transfer.speed, active=True)

    async def _read_page(self, listing: StoredListing, index: int) -> dict[int, Entry]:
        """Return a page of the group's listing, or no entries if it is unavailable.

        A copy works without the listing, but then also reserves disk space for the files that it has already.
        """
        try:
            return await self._context.read_page(listing, index)
        except Unavailable:
            return {}

    async def follow(self) -> None:
        """Fetch files from the group's downloader as soon as it publishes them, until its attempt has ended.

        `match_result` later compares each of these files with the result.
        """
        cursor, attempt = 0, self._group.attempt
        has_space, began = False, loop_time()
        while (group := self._replica.state.tasks.get(self._group.id)) and group.attempt == attempt:
            downloader = [member for member in self._senders(group) if member.id == group.node]
            if attempt <= group.outdated_attempt or not downloader:
                return
            if not has_space:
                try:
                    await group_folder.check_updatable(self._context, self._group)
                except Conflict:
                    return  # `match_result` reports this, because a copy's error can only fail a group that has its result.
                await self.transfer.space.reserve(self._read_page)
                has_space = True
            senders = Senders(group.id, downloader, self._upstream)
            changed = await self.transfer.rows(senders, RowsRequest(task=group.id, after=cursor, count=MAX_BATCH_FILES))
            cursor = changed.cursor
            await self._fetch_newer(senders, changed.rows, has_failed=group.state is TaskState.FAILED)
            if len(changed.rows) < MAX_BATCH_FILES:
                if group.state not in ASSIGNED:
                    return
                await self.transfer.prefetch(senders, changed.running)
                await asyncio.sleep(follow_delay(began))

    async def _fetch_newer(self, senders: Senders, rows: dict[int, FileRow], *, has_failed: bool) -> None:
        """Fetch the files of the downloader's `rows` that this folder lacks, or has in an older version.

        If the group `has_failed` on a file that this folder has intact, raise `NeedsRun`.
        """
        own = await self._files.from_manifests(lambda manifests: manifests.files_of(self._group.id, rows))
        offers = {}
        for number, row in rows.items():
            if not row.file.name:  # The file has left the group.
                continue
            if not row.file.fingerprint:  # The file is not published yet. Its row is sent again once it is.
                continue
            if number in own and own[number].path and own[number].changed_at >= row.file.changed_at:
                self._present_bytes += row.file.size
            else:
                offers[number] = Offer(number, row.file)
        await self.transfer.fetch(senders, await self._without_outdated(offers))
        if not has_failed:
            return
        failed = {number: row.file for number, row in rows.items() if row.file.error and not row.file.path}
        files, faults, _ = await self._files.look(self._group.id, failed)
        for number, file in files.items():
            if number not in faults and file.has_entry_of(failed[number]):
                raise NeedsRun("storage.name_taken_by_other", file)

    async def _without_outdated(self, offers: dict[int, Offer]) -> dict[int, Offer]:
        """Return the offers without the files that the downloader has yet to replace or to move aside."""
        listing = self._group.listing
        assert listing is not None
        unsure = {number for number, offer in offers.items() if offer.row.changed_at < listing.replaced_at}
        indexes = {(number - 1) // PAGE_ENTRIES for number in unsure}
        for index in indexes.intersection(range(len(listing.pages))):
            entries = await self._read_page(listing, index)
            unsure -= {number for number in unsure & entries.keys() if offers[number].row.is_for(entries[number])}
        return {number: offer for number, offer in offers.items() if number not in unsure}

    async def match_result(self) -> bool:
        """Fetch the files that are missing here or differ from the group's result. Return False if no node can send them now.

        The error of a single file is raised only after all other files have arrived.
        """
        group, result = self._group, self._group.result
        assert result is not None
        if not (members := self._senders(group)):
            return await self._is_last_whole_copy()
        await group_folder.check_updatable(self._context, group)
        await self.transfer.space.reserve(self._read_page)
        senders = Senders(group.id, members, self._upstream)
        first_error: AriaClusterError | None = None
        extra: list[int] = []
        first, count, total_bytes = 1, 0, 0
        last = await self._files.from_manifests(lambda manifests: manifests.last_number(group.id))
        while first <= max(1, last):
            page = await self.transfer.rows(senders, RowsRequest(task=group.id, first=first))
            theirs = {number: row.file for number, row in page.rows.items() if row.file.path}
            numbers = range(first, first + PAGE_ENTRIES)
            versions = {number: file.changed_at for number, file in theirs.items()}
            own = await self._files.check_page(self.transfer.head, numbers, versions)
            errors = await self._match_page(senders, theirs, own)
            displaced = {number: file for number, file in own.files.items() if file.is_displaced}
            if any(file.changed_at < versions.get(number, 0) for number, file in displaced.items()):
                # If the wanted version has turned out to have the same bytes, the file may move to its usual path now.
                await self._files.check_page(self.transfer.head, numbers, versions)
            edited_there = {number for number, row in page.rows.items() if cause_of(row.fault) is Cause.FILE_CHANGED}
            for number in edited_there & errors.keys():
                if cause_of(errors[number].message) is Cause.SENDER_FAILED:
                    first_error = NeedsRun("group.no_original", theirs[number])
            await self._fetch_originals(senders, theirs, own.edited - edited_there - errors.keys(), own)
            first_error = first_error or next(iter(errors.values()), None)
            extra += own.files.keys() - theirs.keys()
            count += len(theirs)
            total_bytes += sum(file.size for file in theirs.values())
            first, last = first + PAGE_ENTRIES, max(last, page.last)
        if (count, total_bytes) != (result.file_count, result.total_bytes):
            raise NotFound("failure.copy")
        if first_error:
            raise first_error
        if extra or group.is_model:
            await self._check_result()
            await group_folder.move_superseded(self._context, group)
            # These files have left the group, and stay on the disk as the user's.
            await self._files.change_rows(self.transfer.head, extra, as_removed)
        return True

    async def _is_last_whole_copy(self) -> bool:
        """Return whether this folder has exactly the result's files, and no copy is left to compare them with.

        That happens if the copy was listed under another folder's id, which has turned out to lack the files.
        """
        group, result = self._group, self._group.result
        assert result is not None
        if any(copy.state is not CopyState.PARTIAL for copy in group.copies):
            return False
        count = total_bytes = 0
        for numbers in await self._files.pages(group.id):
            sizes = [row.size for row in (await self._files.look(group.id, numbers)).files.values() if row.path]
            count, total_bytes = count + len(sizes), total_bytes + sum(sizes)
        if (count, total_bytes) != (result.file_count, result.total_bytes):
            return False
        if await group_folder.first_outdated(self._files, self._context.read_page, group):
            return False
        if (await self._files.survey(group.id, Depth.SURE)).losses:
            return False
        await group_folder.check_updatable(self._context, group)
        await self._check_result()
        await group_folder.move_superseded(self._context, group)
        return True

    async def _match_page(
        self, senders: Senders, theirs: dict[int, ManifestFile], own: Findings
    ) -> dict[int, AriaClusterError]:
        """Compare one page of the senders' files with this folder's, and fetch what differs. Return errors by file number."""
        offers, relabeled = {}, {}
        errors: dict[int, AriaClusterError] = {}
        edited = own.edited
        for number, file in theirs.items():
            row, fault, offer = own.files.get(number), own.faults.get(number), Offer(number, file)
            if row is None or not row.path or row.name != file.name:
                offers[number] = offer
            elif isinstance(fault, Unavailable) and row.changed_at == file.changed_at:
                errors[number] = fault  # The file's disk is away, so fetching it would not help.
            elif number in edited and row.changed_at == file.changed_at and row.size == file.size:
                self._present_bytes += file.size
            elif fault:
                offers[number] = offer
            elif not await self._has_same_bytes(senders, offer, row):
                if file.precedes(row):
                    raise NeedsRun("storage.name_taken_by_other", row)
                offers[number] = offer
            else:
                self._present_bytes += file.size
                if (labeled := with_version(row, file)) != row:
                    relabeled[number] = labeled
        await self._files.change_rows(
            self.transfer.head, relabeled, lambda number, row: with_version(row or relabeled[number], theirs[number])
        )
        unnoted = [number for number, error in errors.items() if own.files[number].error != error.message]
        await self._files.change_rows(
            self.transfer.head, unnoted, lambda number, row: with_error(row, theirs[number], errors[number].message)
        )
        return errors | await self.transfer.fetch(senders, offers)

    async def _fetch_originals(
        self, senders: Senders, theirs: dict[int, ManifestFile], edited: set[int], own: Findings
    ) -> None:
        """Try to fetch the downloaded bytes of files that the user has edited here, and store them beside the edits.

        Otherwise only the other copies would have these bytes.
        """
        common = (number for number in edited & theirs.keys() if own.files[number].has_entry_of(theirs[number]))
        with suppress(Unavailable):  # An edited file counts as present, so a failure must not hold up the copy.
            await self.transfer.fetch(senders, {number: Offer(number, theirs[number]) for number in sorted(common)})

    async def _has_same_bytes(self, senders: Senders, offer: Offer, row: ManifestFile) -> bool:
        """Return whether this folder's file `row` has the same bytes as the offered one. Both sides hash it if necessary."""
        if row.size != offer.row.size:
            return False
        if row.is_hashed and offer.row.is_hashed:
            return row.digests == offer.row.digests
        if row.changed_at != offer.row.changed_at:
            return False
        own = await self._files.digests(self._group.id, offer.number, (row.size - 1) // BLOCK_BYTES)
        return own == await self.transfer.digests(senders, offer)

    async def _check_result(self) -> None:
        """Raise `NotReady` if the group's result that this copy follows is no longer the cluster's current one.

        The senders of an outdated result may have older files than this folder.
        """
        if self._group.result:
            await self._replica.confirm(self._group.id)
            current = self._replica.state.tasks.get(self._group.id)
            if current is None or current.result is None or current.attempt != self._group.attempt:
                raise NotReady("file_error.outdated")

    def _senders(self, group: Task) -> list[Member]:
        members = senders_of(group, folders_of(self._replica.state.members), self._replica.no_path_to)
        return [member for member in members if member.folder != self._files.folder]
