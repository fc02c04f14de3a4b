"""Reserve the disk space for all files of a group that this folder lacks, before the first one is fetched."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from ariacluster.domain.listing import Entry, StoredListing, numbers_of_page, wanted_versions
from ariacluster.domain.task import Task
from ariacluster_node.storage.disk_account import NoRoom, Reservation
from ariacluster_node.storage.group_parts import Forecast
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.manifests import Manifest
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.check_meter import checking

FILE_OVERHEAD_BYTES = 5_000
"""A file takes up to this much more than its size: the rest of its last block, and its rows in the manifest."""

ReadPage = Callable[[StoredListing, int], Awaitable[dict[int, Entry]]]
"""Returns the entries on one page of a group's listing, by file number. See `Listings.page`."""


@dataclass(kw_only=True)
class _Needs:
    """The disk space that a folder needs for the files that it lacks of a group. Sizes are in bytes."""

    size: int
    new_files: int
    """The number of lacking files that replace no existing file."""
    all_overlaps: int = 0
    """The bytes that are freed when all replaced files are gone: the sum of their overlaps (see `GroupSpace`)."""
    largest_overlap: int = 0
    has_older_files: bool = False
    """Whether a file from an earlier download stays beside its new version. Replacing it would need less space."""


class GroupSpace:
    """Reserves the disk space for downloading or copying `group` into this folder. The methods raise `NoRoom`.

    While a file replaces another one, both are on the disk. The space that is freed afterwards is the file's overlap. The
    group must have room for the largest overlap, and replaces several files at a time only if there is room for all their
    overlaps. A file needs its whole size if the existing file of that name stays. Call `close` in the end.
    """

    def __init__(self, files: StoredFiles, group: Task, head: Manifest, *, is_copy: bool) -> None:
        self.reservation = Reservation(files.account, [], is_copy=is_copy)
        """The reserved space. `reserve` chooses its disk."""
        self.is_tight = False
        """Whether the disk lacks the room to replace all files at once."""
        self._files = files
        self._group = group
        self._head = head
        self._overlap_room = 0
        """The bytes that are reserved because a replaced file and its new version are briefly both on the disk."""
        self._overlap_in_use = 0
        self._overlap_returned = asyncio.Event()

    async def reserve(self, read_page: ReadPage) -> None:
        """Reserve the minimum space for the lacking files, plus as much as is free for replacing several files at once."""
        incoming = await self._files.incoming_folder(self._group.id, self._group.spec.path)
        # Large files are downloaded in the group's staging folder on the same disk.
        self.reservation.folders = [incoming, incoming.parents[1] / self._group.id]
        needs = await self._count_needs(read_page)
        least = needs.size - needs.all_overlaps + needs.largest_overlap + needs.new_files * FILE_OVERHEAD_BYTES
        try:
            await self.reservation.grow_to(least)
        except NoRoom as refusal:
            if needs.has_older_files:
                refusal.advise_replacing(self._group.id)
            raise
        self._overlap_room = needs.largest_overlap
        if needs.all_overlaps > needs.largest_overlap:
            self._overlap_room += await self.reservation.add_up_to(needs.all_overlaps - needs.largest_overlap)
        self.is_tight = self._overlap_room < needs.all_overlaps

    async def _count_needs(self, read_page: ReadPage) -> _Needs:
        group, listing = self._group, self._group.listing
        assert listing is not None
        # Prefer the result's total, because the listing may not know the sizes of all files.
        needs = _Needs(
            size=group.result.total_bytes if group.result else listing.total_bytes, new_files=listing.file_count
        )
        if await self._files.exists(group.spec.path):
            with checking():
                for index in range(len(listing.pages)):
                    await self._subtract_existing(needs, index, await read_page(listing, index))
        return needs

    async def _subtract_existing(self, needs: _Needs, index: int, entries: Mapping[int, Entry]) -> None:
        """Reduce `needs` by the files that the folder has already, for the `entries` on the listing's page with this index."""
        # The check comes first because it can free space: it moves displaced files over the older ones that had their names.
        findings = await self._files.check_page(self._head, numbers_of_page(index), wanted_versions(entries))
        rows = findings.files
        lacking = {number: entry for number, entry in entries.items() if not entry.is_dropped}
        for number in lacking.keys() & rows.keys() - findings.losses.keys():
            if rows[number].is_for(lacking[number]):
                listed_size = lacking.pop(number).size or 0
                needs.size -= rows[number].size if self._group.result else listed_size
                needs.new_files -= 1
        forecast = await self.forecast(lacking)
        needs.size -= sum(lacking[number].size or 0 for number in forecast.inherited)
        needs.new_files -= len(forecast.inherited) + len(forecast.overlaps)
        needs.all_overlaps += sum(forecast.overlaps.values())
        needs.largest_overlap = max([needs.largest_overlap, *forecast.overlaps.values()])
        needs.has_older_files |= forecast.has_older_files or any(row.yields_to_older for row in rows.values())

    async def forecast(self, lacking: Mapping[int, Entry]) -> Forecast:
        """Predict which existing files at the paths of these entries will be inherited, replaced or left in place."""
        wanted = {}
        for number, entry in lacking.items():
            if entry.size:
                name = f"{self._group.spec.out}/{entry.path}"
                wanted[number] = ManifestFile(name=name, size=entry.size, modified=0, checksum=entry.checksum or "")
        return await self._files.forecast(self._head, wanted)

    def bytes_at_once(self, wanted: int) -> int:
        """Return how many of these bytes may be written before any of their files is published."""
        return min(wanted, self._overlap_room) if self.is_tight else wanted

    async def take_overlap(self, overlap: int) -> None:
        """Wait until there is room to have a file and its replacement on the disk at once, and hold that room.

        `overlap` is the bytes that are freed after the replacement. `return_overlap` gives the room back.
        """
        while overlap and self._overlap_in_use and self._overlap_in_use + overlap > self._overlap_room:
            self._overlap_returned.clear()
            await self._overlap_returned.wait()
        self._overlap_in_use += overlap

    def return_overlap(self, overlap: int) -> None:
        """Give back the room of `take_overlap`, once the replacement has ended."""
        self._overlap_in_use -= overlap
        self._overlap_returned.set()

    async def check_write(self, length: int) -> None:
        """Make room for `length` bytes, and raise `NoRoom` unless they can be written to the disk now."""
        await self.reservation.grow_to(length)
        await self.reservation.account.make_room(self.reservation.folders[0], length)
        await asyncio.to_thread(self.reservation.account.check_write, self.reservation.folders[0], length)

    def close(self) -> None:
        """Release all reserved space."""
        self.reservation.close()

    def note_published(self, size: int, overlap: int = 0) -> None:
        """Shrink the reservation after a file of `size` bytes was published. Its `overlap` stays reserved for the next file."""
        self.reservation.release(size - overlap if overlap else size + FILE_OVERHEAD_BYTES)
