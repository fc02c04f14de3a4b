"""Fetch files of a group from other nodes: small ones in batches, and large ones block by block."""

import asyncio
import posixpath
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import starmap
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotReady, Unavailable
from ariacluster.domain.hub_links import parse_address
from ariacluster.domain.listing import Entry
from ariacluster.domain.member import Member
from ariacluster.domain.name_conflicts import naming_of
from ariacluster.domain.task import CopyRole, Task
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.groups.group_space import GroupSpace, ReadPage
from ariacluster_node.files.peer_transfers import Bandwidth, PeerSource, generation_in
from ariacluster_node.state.duplicates import normalize_url
from ariacluster_node.state.file_locations import short_hash
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.check_results import Depth
from ariacluster_node.storage.group_parts import digest_of_small, with_version
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    DIGEST_BYTES,
    MAX_BATCH_BYTES,
    MAX_BATCH_FILES,
    BatchRequest,
    Incoming,
    Inventory,
    InventoryFile,
    ManifestFile,
    NewFile,
    Rows,
    RowsRequest,
    Source,
)
from ariacluster_node.storage.manifests import Manifest
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.transfer import IncomingFiles, Mismatch, Transfer, check_lengths, whole_file
from ariacluster_node.system.concurrency import run_all
from ariacluster_node.system.speed_meter import TransferMeter

MAX_SILENT_FILES = 3
"""If the senders fail to answer for this many files in a row, the transfer gives up the remaining files."""

MAX_PREFETCHED_FILES = 4
"""How many running files are followed at a time, so that they wait for their syncs together."""

BeforeReport = Callable[[Task, bool], Awaitable[None]]
"""A hook that is awaited before this node reports on a group's copy: a change to the cluster, or its state to a user.

It gets the group, and whether this folder has all its files.
"""

BeforeFetch = Callable[[str], Awaitable[None]]
"""A hook that is awaited before this node downloads or copies a group.

It gets the group's id, and raises `NotReady` if it has changed the group.
"""


class Offer(NamedTuple):
    """A file of a group that other nodes can send."""

    number: int
    """The file's number in the senders' manifest."""
    row: ManifestFile
    """The senders' manifest row for the file, but with the name and the version that it is to have here."""


class Senders(NamedTuple):
    """The nodes that have files of the group `task_id`, all in the same version."""

    task_id: str
    members: Sequence[Member]
    upstream: Callable[[], Sequence[Member]] = list
    """Returns the receivers before this node in the chain, see `PeerSource`."""


@dataclass(frozen=True)
class TransferContext:
    """The services and limits that all transfers of a node share."""

    replica: Replica
    files: StoredFiles
    peers: PeerClient
    bandwidth: Bandwidth
    slots: asyncio.Semaphore
    """Limits how many transfers receive at a time."""
    read_page: ReadPage
    before_report: BeforeReport | None = None
    before_fetch: BeforeFetch | None = None


class _FileSource(PeerSource):
    """The source for one file of a group on other nodes.

    The receiver already knows the file from the manifest's rows, so it sets `known` and no inventory is requested.
    """

    def __init__(self, peers: PeerClient, senders: Senders) -> None:
        super().__init__(peers, self._locate_file, senders.upstream)
        self.known = Inventory(files=())
        self._senders = senders

    async def inventory(self) -> Inventory:
        return self.known

    def _locate_file(self) -> tuple[FilesRef, Sequence[Member]]:
        task_id, members, _ = self._senders
        if self.known.is_complete:
            return FilesRef(task_id, FilesKind.STORED, task_id), members
        return FilesRef(task_id, FilesKind.RUNNING, ""), members


class _Begun(NamedTuple):
    """The transfer of one large file, with its source and the hidden folder in which the file arrives."""

    transfer: Transfer
    source: _FileSource
    incoming: Path


def head_of(group: Task, folder: str) -> Manifest:
    """Return the head of the group's manifest for the folder with this id: its naming rules and source, without files."""
    copy = group.copy_in(folder)
    is_keeper = copy is not None and copy.is_keeper
    naming = naming_of(group, is_destination=is_keeper, is_temporary=not is_keeper)
    if copy and is_keeper:
        # A request to replace files is used up once the folder has had all files.
        naming = replace(naming, keeps_older=copy.arrived_at > naming.replace_asked_at)
    return Manifest(id=group.id, task=group.id, dir=group.spec.dir, naming=naming, source=source_of(group))


def source_of(group: Task) -> int:
    """Return the group's `Manifest.source`. It is the same for all branches and commits of a model."""
    urls = list(group.spec.urls)
    if group.is_model:
        with suppress(InvalidInput):
            urls = [parse_address(url)._replace(revision="main").link("tree") for url in urls]
    # Store only a hash of the link: it may contain a token, and other users may be able to read the manifest.
    return short_hash([normalize_url(url).rstrip("/") for url in urls])


async def delete_dropped_files(files: StoredFiles, group: Task, entries: Mapping[int, Entry]) -> None:
    """Delete the files of those `entries` that have left the group, if this copy is in transit.

    In any other copy, such files stay and belong to the user.
    """
    copy = group.copy_in(files.folder)
    dropped = {number: f"{group.spec.out}/{entry.path}" for number, entry in entries.items() if entry.is_dropped}
    if not dropped or copy is None or copy.role is not CopyRole.TRANSIT:
        return
    rows = (await files.check(group.id, Depth.SURE, numbers=dropped.keys())).files
    if numbers := [number for number, row in rows.items() if row.name == dropped[number]]:
        await files.delete(group.id, page=numbers)


class GroupTransfer:
    """Fetches files of `group` from other nodes, and publishes them in this node's folder.

    Errors of the senders are wrapped in `copy.source_error`. `check_wanted` is awaited before files are published, and raises
    an error if they must not be.
    """

    def __init__(
        self, context: TransferContext, group: Task, check_wanted: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        is_copy = group.assigned_to != context.replica.node_id
        self.head = head_of(group, context.files.folder)
        self.space = GroupSpace(context.files, group, self.head, is_copy=is_copy)
        self.published_files = self.published_bytes = 0
        self.begun: dict[int, _Begun] = {}
        """The large files that are arriving, by their numbers at the senders."""
        self._others: list[Transfer] = []
        """The running transfers of `receive`."""
        self._context = context
        self._group = group
        self._check_wanted = check_wanted
        self._received = TransferMeter()

    @property
    def completed(self) -> int:
        """The bytes that have arrived so far, including those of unfinished files."""
        transfers = (*(file.transfer for file in self.begun.values()), *self._others)
        return self.published_bytes + sum(transfer.completed for transfer in transfers)

    @property
    def speed(self) -> int:
        """The current speed of all batches and large files together, in bytes per second."""
        return self._received.speed

    async def rows(self, senders: Senders, request: RowsRequest) -> Rows:
        """Request rows of the group's manifest, and return those of the first sender that answers."""
        return await _first_answer(senders.members, lambda member: self._context.peers.fetch_rows(member, request))

    async def digests(self, senders: Senders, offer: Offer) -> bytes:
        """Return all digests of a file, which its sender may have to compute first."""
        row, source = offer.row, _FileSource(self._context.peers, senders)
        try:
            while not row.is_hashed:
                more = await source.digests(offer.number, len(row.digests) // DIGEST_BYTES)
                row = replace(row, digests=row.digests + more)
        except AriaClusterError as error:
            raise Unavailable("copy.source_error", error=error.message) from None
        return row.digests

    async def inherit(self, wanted: Mapping[int, ManifestFile]) -> set[int]:
        """Take over the `wanted` files that a removed group has left in this folder, and return their numbers."""
        rows = await self._context.files.inherit(self.head, wanted)
        self.published_files += len(rows)
        self.published_bytes += sum(row.size for row in rows.values())
        return set(rows)

    async def fetch(
        self, senders: Senders, offers: Mapping[int, Offer], on_published: Callable[[set[int]], object] = id
    ) -> dict[int, AriaClusterError]:
        """Fetch and publish the offered files, and return the errors of single files. All keys are this folder's file numbers.

        `on_published` is called with the numbers of the files as they are published. Raises `Unavailable` if this disk
        fails or no sender answers.
        """
        errors: dict[int, AriaClusterError] = {}
        inherited = await self.inherit({number: self._own_row(offer.row) for number, offer in offers.items()})
        on_published(inherited)
        offers = {number: offer for number, offer in offers.items() if number not in inherited}
        left = dict(offers)
        # A batch is sent in one piece and can't be throttled, so batches are only used without speed limits.
        unlimited = [member for member in senders.members if not member.limits.upload_limit]
        if unlimited and not self._context.bandwidth.throttle.is_active:
            for batch in batches(offers, self.space.bytes_at_once(MAX_BATCH_BYTES)):
                arrived = await self._fetch_batch(senders._replace(members=unlimited), batch)
                errors |= await self.publish(arrived, on_published)
                for number in arrived:
                    del left[number]
        # Fetch the rest one by one. That includes small files that a batch has lacked, because a single transfer tries
        # all senders and explains its errors.
        silent_files = 0
        for number, offer in left.items():
            file = await self._fetch_file(senders, offer)
            silent_files = silent_files + 1 if isinstance(file, Unavailable) else 0
            if isinstance(file, NewFile):
                errors |= await self.publish({number: file}, on_published)
                continue
            errors[number] = Unavailable("copy.source_error", error=file.message)
            if silent_files == MAX_SILENT_FILES:
                raise errors[number]
        return errors

    async def _fetch_batch(self, senders: Senders, offers: Mapping[int, Offer]) -> dict[int, NewFile]:
        """Fetch small files in one request, and return those that match their digests."""
        context = self._context
        request = BatchRequest(senders.task_id, [offer.number for offer in offers.values()])
        await self.space.check_write(sum(offer.row.size for offer in offers.values()))
        sent = await _first_answer(senders.members, lambda member: context.peers.fetch_batch(member, request))
        self._received.count(sum(map(len, sent.values())))

        def verify() -> dict[int, NewFile]:
            intact = {}
            for number, (their_number, row) in offers.items():
                data = sent.get(their_number)
                if data is not None and len(data) == row.size and digest_of_small(data) == row.digests:
                    intact[number] = NewFile(row, data)
            return intact

        return await asyncio.to_thread(verify)

    async def _fetch_file(self, senders: Senders, offer: Offer) -> NewFile | AriaClusterError:
        """Fetch one file block by block. Return it ready for publishing, or return the error of its senders."""
        context, row = self._context, offer.row
        try:
            folder = posixpath.dirname(posixpath.join(self.head.dir, row.name))
            incoming = await context.files.incoming_folder(self.head.task, folder)
        except Unavailable:  # Go on: publishing will hit the same error, and record it for this file only.
            incoming = await context.files.incoming_folder(self.head.task, self._group.spec.path)
        whole = whole_file(row.name, row.size, row.modified, row.digests)
        transfer, source, _ = self._begin(senders, offer.number, whole, incoming, is_complete=True)
        try:
            with context.bandwidth.used_by(transfer):
                [arrived] = (await transfer.run()).files
        except AriaClusterError as error:
            if error in source.errors or isinstance(error, Mismatch):
                return error
            raise
        finally:
            del self.begun[offer.number]
        if not row.is_hashed:
            # The digests were requested one by one, and a sync may have replaced the sender's file in between.
            now = await self.rows(senders, RowsRequest(task=senders.task_id, first=offer.number, count=1))
            theirs = now.rows.get(offer.number)
            if theirs is None or theirs.file.size != row.size or not arrived.digests.startswith(theirs.file.digests):
                return Conflict("file_error.damaged", name=row.name)
        return NewFile(replace(row, digests=arrived.digests), incoming / str(offer.number))

    async def prefetch(self, senders: Senders, running: Mapping[int, InventoryFile]) -> None:
        """Fetch what the sender has of files that it is still downloading. `fetch` compares these bytes with the digests."""
        if self.space.is_tight or not running:
            return
        slots = asyncio.Semaphore(MAX_PREFETCHED_FILES)

        async def prefetch_file(number: int, file: InventoryFile) -> None:
            # The download may have ended meanwhile. If anything else is wrong, `fetch` will say so.
            with suppress(AriaClusterError):
                async with slots:
                    incoming = await self._context.files.incoming_folder(self.head.task, self._group.spec.path)
                    transfer, source, _ = self._begin(senders, number, file, incoming, is_complete=False)
                    with self._context.bandwidth.used_by(transfer):
                        await transfer.prefetch(source.known)

        await run_all(*starmap(prefetch_file, running.items()))

    async def receive(self, source: Source, into: Incoming) -> Inventory:
        """Run a transfer of a file from outside the group, which counts for the progress and obeys the limits."""
        context = self._context
        throttles = [context.bandwidth.throttle] if isinstance(source, PeerSource) else []
        transfer = Transfer(source, into, throttles=throttles, slots=context.slots, meter=self._received)
        self._others.append(transfer)
        try:
            with context.bandwidth.used_by(transfer):
                return await transfer.run()
        finally:
            self._others.remove(transfer)

    async def borrow(self, number: int, wanted: ManifestFile) -> bool:
        """Take the user's own file at the path of `wanted` if it has that size and checksum, and return whether it has."""
        if is_borrowed := await self._context.files.borrow(self.head, number, wanted):
            self.published_files += 1
            self.published_bytes += wanted.size
        return is_borrowed

    def _begin(
        self, senders: Senders, number: int, file: InventoryFile, incoming: Path, *, is_complete: bool
    ) -> _Begun:
        """Return the transfer for a file. An earlier one is reused, because it has already hashed the first blocks."""
        context, inventory = self._context, Inventory(files=(file,), is_complete=is_complete)
        check_lengths(inventory)
        if number not in self.begun or self.begun[number].incoming != incoming:
            source = _FileSource(context.peers, senders)
            into = IncomingFiles(incoming, self.space.reservation)
            transfer = Transfer(
                source, into, throttles=[context.bandwidth.throttle], slots=context.slots, meter=self._received
            )
            self.begun[number] = _Begun(transfer, source, incoming)
        self.begun[number].source.known = replace(inventory, first=number)
        self.begun[number].source.generation = generation_in(inventory)
        return self.begun[number]

    async def publish(
        self, files: Mapping[int, NewFile], on_published: Callable[[set[int]], object]
    ) -> Mapping[int, AriaClusterError]:
        """Publish files that have arrived, update the progress and the reservation, and return the errors by file number."""
        if not files:
            return {}
        if self._check_wanted:
            await self._check_wanted()
        own = {number: NewFile(self._own_row(file.row), file.content) for number, file in files.items()}
        errors = await self._context.files.publish_part(self.head, own)
        published = files.keys() - errors.keys()
        self.published_files += len(published)
        self.published_bytes += sum(files[number].row.size for number in published)
        for number in published:
            self.space.note_published(files[number].row.size)
        on_published(published)
        return errors

    def _own_row(self, row: ManifestFile) -> ManifestFile:
        """Return another node's row without the fields that describe the file in its folder."""
        if not row.name.startswith(f"{self._group.spec.out}/") or abs(row.modified) >= 1 << 63:
            raise InvalidInput("storage.path_outside", path=repr(row.name[:200]))
        own = ManifestFile(name=row.name, size=row.size, modified=row.modified, digests=row.digests)
        return with_version(own, row)


def batches(offers: Mapping[int, Offer], max_bytes: int) -> Iterator[dict[int, Offer]]:
    """Split the offers of at most one block into batches of up to `max_bytes` and `MAX_BATCH_FILES`."""
    batch: dict[int, Offer] = {}
    room = max_bytes
    for number, offer in offers.items():
        if offer.row.size > BLOCK_BYTES:
            continue
        if batch and (offer.row.size > room or len(batch) == MAX_BATCH_FILES):
            yield batch
            batch, room = {}, max_bytes
        batch[number] = offer
        room -= offer.row.size
    if batch:
        yield batch


async def _first_answer[T](members: Sequence[Member], request: Callable[[Member], Awaitable[T]]) -> T:
    """Call `request` with each node until one succeeds, and return its answer. Raises `Unavailable` if all fail."""
    error: AriaClusterError = NotReady("file_error.outdated")
    for member in members:
        try:
            return await request(member)
        except AriaClusterError as refusal:
            error = refusal
    raise Unavailable("copy.source_error", error=error.message)
