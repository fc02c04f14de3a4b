"""Get the files of a running group from other nodes, so that its servers only send what the cluster lacks."""

from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.listing import Entry, numbers_of_page
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster_node.files.group_transfer import GroupTransfer, Offer, Senders, TransferContext
from ariacluster_node.state.file_locations import folders_of, senders_of
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.storage.interface import NO_FILE, ManifestFile, RowsRequest
from ariacluster_node.tasks.listings import Listings

MAX_RELATED_PAGES = 10
"""Other groups from the same server are searched for identical files only if their listing has at most this many pages."""


_Choose = Callable[[Mapping[int, ManifestFile]], dict[int, Offer]]
"""A function that picks the files to fetch from another node.

It gets that node's intact files by their numbers there, and returns the wanted ones by their numbers in this group.
"""


class GroupPeers:
    """Copies files of a running group from other nodes, for one attempt. The methods raise `Unavailable` if this disk fails."""

    def __init__(self, context: TransferContext, listings: Listings, group: Task) -> None:
        self.transfer = GroupTransfer(context, group)
        self._group = group
        self._replica = context.replica
        self._files = context.files
        self._listings = listings
        self._silent_nodes: set[str] = set()
        """The ids of the nodes that have failed to answer. They are not asked again in this attempt."""

    async def take_newer(self, index: int) -> None:
        """Fetch the files of one listing page that another node has downloaded later than this one, with other content.

        The server has then changed the file in between; see `ManifestFile.precedes`. A keeper that doesn't answer now asks for
        another run of the group later, if it has such a file.
        """
        own = await self._own_rows(index)
        if not own:
            return
        for member in self._senders(self._group):
            if await self._fetch(self._group.id, member, index, partial(_newer, own)):
                own = await self._own_rows(index)

    async def _own_rows(self, index: int) -> dict[int, ManifestFile]:
        return await self._files.from_manifests(
            lambda manifests: manifests.files_of(self._group.id, numbers_of_page(index))
        )

    async def take_lacking(self, index: int, lacking: dict[int, Entry]) -> None:
        """Copy the `lacking` files of one listing page that the cluster has already, and remove them from `lacking`."""

        def same_entries(theirs: Mapping[int, ManifestFile]) -> dict[int, Offer]:
            # A node that has synced the group without a leader may have the files under other numbers.
            by_path = {entry.path: number for number, entry in lacking.items()}
            offers = {}
            for their_number, file in theirs.items():
                if (number := by_path.get(file.entry_path)) and file.is_for(lacking[number]):
                    offers[number] = Offer(their_number, file)
            return offers

        wanted = {number: row_for(self._group, entry, NO_FILE) for number, entry in lacking.items() if entry.checksum}
        for number in await self.transfer.inherit(wanted):
            del lacking[number]
        group = self._replica.state.tasks.get(self._group.id, self._group)
        await self._take(group, index, same_entries, lacking)
        for related in self._related_groups():
            await self._take_by_checksum(related, lacking)

    async def _take_by_checksum(self, related: Task, lacking: dict[int, Entry]) -> None:
        """Copy the `lacking` files that another group has with the same checksum, and remove them from `lacking`."""
        assert related.listing is not None
        by_checksum = {entry.checksum: number for number, entry in lacking.items() if entry.checksum}

        def same_checksums(theirs: Mapping[int, ManifestFile]) -> dict[int, Offer]:
            offers = {}
            for their_number, file in theirs.items():
                if (number := by_checksum.get(file.checksum, 0)) in lacking:
                    offers[number] = Offer(their_number, row_for(self._group, lacking[number], file))
            return offers

        if not by_checksum:
            return
        for index in range(len(related.listing.pages)):
            try:
                entries = await self._listings.page(related.listing, index)
            except AriaClusterError:
                return
            if any(entry.checksum in by_checksum for entry in entries.values()):
                await self._take(related, index, same_checksums, lacking)

    def _related_groups(self) -> list[Task]:
        """Return the other groups from the same server, such as another selection of the same model."""
        state, origins = self._replica.state, origins_of(self._group.spec)
        others = (state.tasks[task_id] for task_id in state.groups if task_id != self._group.id)
        small = (other for other in others if other.listing and len(other.listing.pages) <= MAX_RELATED_PAGES)
        return [other for other in small if origins and origins_of(other.spec) == origins]

    def _senders(self, source: Task) -> list[Member]:
        """Return one node for each download folder that has files of the group `source`.

        This node's folder is included only if `source` is another group than the running one.
        """
        if self._replica.standalone:
            return []
        senders = senders_of(source, folders_of(self._replica.state.members), self._replica.no_path_to)
        by_folder = {member.folder: member for member in senders}
        if source.id == self._group.id:
            by_folder.pop(self._files.folder, None)
        return list(by_folder.values())

    async def _take(self, source: Task, index: int, choose: _Choose, lacking: dict[int, Entry]) -> None:
        """Ask one node after the other for the chosen files of a page of `source`, until none is `lacking` any more."""
        for member in self._senders(source):
            if not lacking:
                return
            for number in await self._fetch(source.id, member, index, choose):
                del lacking[number]

    async def _fetch(self, source_id: str, member: Member, index: int, choose: _Choose) -> set[int]:
        """Fetch the chosen files of one page from one node, and return the numbers of those that have arrived."""
        arrived: set[int] = set()
        if member.id in self._silent_nodes:
            return arrived
        senders = Senders(source_id, [member])
        try:
            page = await self.transfer.rows(senders, RowsRequest(task=source_id, first=numbers_of_page(index).start))
            intact = {number: row.file for number, row in page.rows.items() if not row.fault}
            await self.transfer.fetch(senders, choose(intact), on_published=arrived.update)
        except Unavailable as error:
            if cause_of(error.message) is not Cause.SENDER_FAILED:
                raise
            self._silent_nodes.add(member.id)
        return arrived


def _newer(own: Mapping[int, ManifestFile], theirs: Mapping[int, ManifestFile]) -> dict[int, Offer]:
    """Return the other node's files that were downloaded later than this node's, and have other content."""
    offers = {}
    for number in own.keys() & theirs.keys():
        row, file = own[number], theirs[number]
        has_other_digests = file.is_hashed and row.is_hashed and file.digests != row.digests
        if row.precedes(file) and (file.size != row.size or has_other_digests):
            offers[number] = Offer(number, file)
    return offers


def row_for(group: Task, entry: Entry, file: ManifestFile) -> ManifestFile:
    """Return the manifest row that `file` gets when the group's current attempt stores it for this listing entry."""
    name = f"{group.spec.out}/{entry.path}"
    return replace(file, name=name, checksum=entry.checksum or "", changed_at=entry.changed_at, attempt=group.attempt)
