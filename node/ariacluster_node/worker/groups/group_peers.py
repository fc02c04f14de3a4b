"""Get the files of a running group from disks at home, so that its servers only send what the cluster lacks.

`GroupPeers` takes them from the group's other copies, and `GroupContent` finds them anywhere by their checksums.
"""

import asyncio
import posixpath
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

from msgspec.structs import replace

from ariacluster.credential_detection import has_same_route, is_public_request
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.checksums import identifies_content, start_hash
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.hub_links import HubFolder
from ariacluster.domain.listing import Entry, numbers_of_page
from ariacluster.domain.member import DEFAULT_NODE_TIMEOUT_S, Member
from ariacluster.domain.task import FailureKind, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.timing import loop_time
from ariacluster_node.files.content_copies import copy_content
from ariacluster_node.files.content_lookup import ContentLookup, Found, Holder, Turn
from ariacluster_node.files.groups.group_transfer import (
    MAX_SILENT_FILES,
    GroupTransfer,
    Offer,
    Senders,
    TransferContext,
    batches,
)
from ariacluster_node.files.link_check import Choice, LinkCheck
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.groups.model_trust import genuine_repository
from ariacluster_node.state import trust
from ariacluster_node.state.file_locations import folders_of, senders_of
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    MAX_BATCH_BYTES,
    NO_FILE,
    Arriving,
    BatchRequest,
    Holding,
    ManifestFile,
    NewFile,
    RowsRequest,
)
from ariacluster_node.storage.transfer import IncomingFiles
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import file_spec
from ariacluster_node.worker.groups.group_origin import OriginContext

_FOUND = replace(NO_FILE, is_from_home=True)
"""The beginning of the row of a file that the group finds at home."""

_Choose = Callable[[Mapping[int, ManifestFile]], dict[int, Offer]]
"""A function that picks the files to fetch from another node.

It gets that node's intact files by their numbers there, and returns the wanted ones by their numbers in this group.
"""


class GroupPeers:
    """Copies files of a running group from other nodes, for one attempt. The methods raise `Unavailable` if this disk fails."""

    def __init__(self, context: TransferContext, group: Task) -> None:
        self.transfer = GroupTransfer(context, group)
        self._group = group
        self._replica = context.replica
        self._files = context.files
        self._silent_nodes: set[str] = set()
        """The ids of the nodes that have failed to answer. They are not asked again in this attempt."""
        self._began = loop_time()

    async def take_newer(self, index: int) -> None:
        """Fetch the files of one listing page that another node has downloaded later than this one, with other content.

        The server has then changed the file in between; see `ManifestFile.precedes`. A keeper that doesn't answer now asks for
        another run of the group later, if it has such a file.
        """
        own = await self._own_rows(index)
        if not own:
            return
        for member in self._senders():
            if await self._fetch(member, index, partial(_newer, own)):
                own = await self._own_rows(index)

    async def _own_rows(self, index: int) -> dict[int, ManifestFile]:
        return await self._files.from_manifests(
            lambda manifests: manifests.files_of(self._group.id, numbers_of_page(index))
        )

    async def take_lacking(self, index: int, lacking: dict[int, Entry]) -> None:
        """Copy the `lacking` files of one listing page that other copies of the group have, and remove them from `lacking`."""

        def same_entries(theirs: Mapping[int, ManifestFile]) -> dict[int, Offer]:
            # A node that has synced the group without a leader may have the files under other numbers.
            by_path = {entry.path: number for number, entry in lacking.items()}
            offers = {}
            for their_number, file in theirs.items():
                if (number := by_path.get(file.entry_path)) and file.is_for(lacking[number]):
                    offers[number] = Offer(their_number, file)
            return offers

        if self._may_inherit():
            wanted = {n: row_for(self._group, entry, _FOUND) for n, entry in lacking.items() if entry.checksum}
            for number in await self.transfer.inherit(wanted):
                del lacking[number]
        for member in self._senders():
            if lacking:
                for number in await self._fetch(member, index, same_entries):
                    del lacking[number]

    def _may_inherit(self) -> bool:
        """Return whether a checksum in the listing proves that the group may have a file that a removed group has left.

        It does only if the server of both has listed it. In a named list, a user has entered it.
        """
        state = self._replica.state
        is_forged = trust.may_be_forged(self._group, state.members)
        return bool(self._group.spec.urls) and not is_forged

    def _senders(self) -> list[Member]:
        """Return one node for each other download folder that has files of the group."""
        if self._replica.standalone:
            return []
        state = self._replica.state
        group = state.tasks.get(self._group.id, self._group)
        senders = senders_of(group, folders_of(state.members), self._replica.no_path_to)
        by_folder = {member.folder: member for member in senders if not self._has_just_dropped_out(member)}
        by_folder.pop(self._files.folder, None)
        return list(by_folder.values())

    def _has_just_dropped_out(self, member: Member) -> bool:
        """Return whether the group was taken from this node a moment ago, and the node is not back.

        The state doesn't have such a node as lost yet, and a request to it might hang.
        """
        last = self._group.failures[-1] if self._group.failures else None
        if last is None or last.kind is not FailureKind.LOST or last.node != member.id:
            return False
        seconds_ago = (self._group.updated_at - last.at) / 1000 + loop_time() - self._began
        return seconds_ago < DEFAULT_NODE_TIMEOUT_S and not self._replica.consensus.is_connected(member.id)

    async def _fetch(self, member: Member, index: int, choose: _Choose) -> set[int]:
        """Fetch the chosen files of one page from one node, and return the numbers of those that have arrived."""
        arrived: set[int] = set()
        if member.id in self._silent_nodes:
            return arrived
        senders = Senders(self._group.id, [member])
        try:
            page = await self.transfer.rows(
                senders, RowsRequest(task=self._group.id, first=numbers_of_page(index).start)
            )
            intact = {number: row.file for number, row in page.rows.items() if not row.fault}
            await self.transfer.fetch(senders, choose(intact), on_published=arrived.update)
        except Unavailable as error:
            if cause_of(error.message) is not Cause.SENDER_FAILED:
                raise
            self._silent_nodes.add(member.id)
        return arrived


class GroupContent:
    """Finds the files of one attempt of a group by their checksums. The methods raise `Unavailable` if this disk fails.

    The secrets of `group` must be decrypted.
    """

    def __init__(
        self,
        context: TransferContext,
        lookup: ContentLookup,
        transfer: GroupTransfer,
        group: Task,
        origins: OriginContext,
        local_servers: tuple[str, ...],
    ) -> None:
        self.refusals: dict[int, GatewayError] = {}
        """The errors of the files whose servers have another file than the one with their checksum, by number."""
        self._link_check = LinkCheck(lookup, origins.origin_probe, local_servers)
        self._context = context
        self._lookup = lookup
        self._transfer = transfer
        self._group = group
        self._default_hub = origins.default_hub
        self._hub_access = origins.hub_access
        self._logins = origins.logins
        self._is_public_model: bool | None = None
        """The hub's answer, once it has been asked."""
        self._question_lock = asyncio.Lock()
        self._wanted: dict[str, bool] = {}
        """The checksums of the files in progress, each with whether it is left to the server."""
        self._servers: dict[str, tuple[str, ...]] = {}
        """The servers of the files in progress, by checksum."""
        self._turns: dict[int, Turn] = {}
        """The turns of the files that wait for other downloads, by number."""
        self._failed: set[Holding] = set()
        self._silences: Counter[str] = Counter()
        """How often each node has failed to answer, by id."""

    @property
    def waits_for(self) -> str:
        """The id of a task that one of the files waits for; empty for none."""
        return next((turn.waits_for for turn in self._turns.values()), "")

    def arriving(self, checksums: Collection[str], progress: int) -> Iterator[Arriving]:
        """Yield those of the checksums whose files are in progress."""
        for checksum in self._wanted.keys() & checksums:
            uses_origin, servers = self._wanted[checksum], self._servers.get(checksum, ())
            yield Arriving(checksum, self._group.id, self._group.seq, uses_origin, servers, progress)

    def release(self, checksum: str | None) -> None:
        """Note that a file has been published or given up, so that no other download waits for it any more."""
        self._wanted.pop(checksum or "", None)
        self._servers.pop(checksum or "", None)

    def _repository(self) -> HubFolder | None:
        """Return the group's repository, if a trusted hub has listed its files."""
        return genuine_repository(self._group, self._context.replica.state, self._default_hub)

    async def is_public(self, entry: Entry) -> bool:
        """Return `ManifestFile.is_public` for a file that has come from its server. Without a checksum, it doesn't matter."""
        spec = self._group.spec
        if not entry.checksum:
            return False
        request = file_spec(spec, entry)
        may_need_login = self._logins.may_have_opened((*spec.urls, *request.urls))
        if is_public_request(spec) and is_public_request(request) and not may_need_login:
            return True
        # A user who is logged in sends a token for public models, too. The question must not bypass a proxy.
        if not (repository := self._repository()) or not has_same_route(spec, TaskSpec(urls=())):
            return False
        async with self._question_lock:
            if self._is_public_model is None:
                self._is_public_model = bool(await self._hub_access.is_public(repository))
        return self._is_public_model

    async def _may_take_users_file(self, entry: Entry) -> bool:
        """Return whether the group may take a file of the user that has this entry's path and checksum.

        A token gives no access to the user's files. So with a password or such a token, and for the mirror, which may serve
        strangers, a trusted hub must be ready to send the same file.
        """
        state = self._context.replica.state
        serves_strangers = self._group.is_for_hub_mirror and state.settings.public_mirror
        if not (serves_strangers or (state.lock and state.lock.guards_users_files)):
            return True
        # A required tag may be all that keeps the hub from seeing this node's address.
        me = state.members.get(self._context.replica.node_id)
        if not (me and me.may_run(None, self._group.spec.tags.items())):
            return False
        return bool(self._repository()) and await self._hub_access.would_send(file_spec(self._group.spec, entry))

    async def borrow(self, lacking: dict[int, Entry]) -> None:
        """Take the user's own files that have the paths and checksums of `lacking` files, and remove those from `lacking`."""
        in_the_way = (await self._transfer.space.forecast(await _identified(lacking))).overlaps
        for number in in_the_way:
            wanted = row_for(self._group, lacking[number], replace(_FOUND, size=lacking[number].size or 0))
            if await self._may_take_users_file(lacking[number]) and await self._transfer.borrow(number, wanted):
                del lacking[number]

    async def take(self, lacking: dict[int, Entry]) -> dict[int, Entry]:
        """Copy the `lacking` files that are at home, and return those that other downloads are about to bring.

        Both kinds are removed from `lacking`. The caller downloads the rest, and calls `release` for each.
        """
        entries = await _identified(lacking)
        checksums = {number: entry.checksum or "" for number, entry in entries.items()}
        async for number, checksum in in_turns(checksums.items()):
            self._wanted.setdefault(checksum, False)
            self._servers.setdefault(checksum, _servers_of(entries[number]))
        paths = {checksums[number]: f"{self._group.spec.path}/{entry.path}" for number, entry in entries.items()}
        found = await self._lookup.find(checksums.values(), sum(entry.size or 0 for entry in entries.values()), paths)
        holders = {}
        async for number, checksum in in_turns(checksums.items()):
            size = entries[number].size
            if fitting := [holder for holder in found.holders.get(checksum, ()) if size in (None, holder.size)]:
                holders[number] = fitting
            else:
                # This is decided at once, because the result of the search is outdated after a long copy.
                self._choose_turn(number, entries[number], found)
        copied = await self._copy_all(entries, await self._choose(entries, holders))
        for number in holders.keys() - copied:
            self._choose_turn(number, entries[number], found)
        for number in copied:
            self._turns.pop(number, None)
            self.release(lacking.pop(number).checksum)
        return {number: lacking.pop(number) for number in entries if number in self._turns}

    async def _choose(self, entries: Mapping[int, Entry], holders: Mapping[int, list[Holder]]) -> dict[int, Choice]:
        """Return the holders that may stand in for each file, and note the `refusals`."""
        # The server of a folder or model has listed the checksums itself. In a named list, a user has entered them.
        if self._group.spec.urls:
            return {number: Choice("", found) for number, found in holders.items()}
        choices = {}
        async for number, found in in_turns(holders.items()):
            entry = entries[number]
            allowed = [holder for holder in found if not holder.holding.path or await self._may_take_users_file(entry)]
            try:
                choices[number] = await self._link_check.choose(file_spec(self._group.spec, entry), allowed)
            except GatewayError as error:
                self.refusals[number] = error
        return {number: choice for number, choice in choices.items() if choice.holders}

    def _choose_turn(self, number: int, entry: Entry, found: Found) -> None:
        """Let a file that is not at home wait for another download, or leave it to its server."""
        checksum, turn = entry.checksum or "", self._turns.pop(number, None) or Turn(self._group, _servers_of(entry))
        arriving = found.arriving.get(checksum, ())
        # The search counts, too, because a file that was published since is not among its holders yet.
        is_coming = self._wanted.get(checksum) or any(
            other.uses_origin for other in arriving if other.task == self._group.id
        )
        has_large_twin = is_coming and (entry.size or 0) > BLOCK_BYTES
        # A group of the hub mirror never waits, because a program is reading its files while they arrive.
        if not self._group.is_for_hub_mirror and (has_large_twin or turn.must_wait(arriving)):
            self._turns[number] = turn
        else:
            self._wanted[checksum] = True

    async def _copy_all(self, entries: Mapping[int, Entry], choices: Mapping[int, Choice]) -> set[int]:
        """Copy each file from its first holder that sends the right content. Return the numbers of the published ones."""
        copied: set[int] = set()
        by_manifest: dict[tuple[str, str], dict[int, Offer]] = {}
        async for number, choice in in_turns(choices.items()):
            if self._may_batch(first := choice.holders[0]):
                offer = Offer(first.holding.number, self._row(entries[number], choice, first))
                by_manifest.setdefault((first.member.id, first.holding.manifest), {})[number] = offer
        for offers in by_manifest.values():
            for batch in batches(offers, self._transfer.space.bytes_at_once(MAX_BATCH_BYTES)):
                files = await self._fetch_batch(choices[next(iter(batch))].holders[0], batch)
                await self._transfer.publish(files, copied.update)
        for number in sorted(choices.keys() - copied):
            for holder in choices[number].holders:
                if number not in copied and self._is_usable(holder):
                    copied |= await self._copy(number, entries[number], choices[number], holder)
        return copied

    def _is_usable(self, holder: Holder) -> bool:
        return holder.holding not in self._failed and self._silences[holder.member.id] < MAX_SILENT_FILES

    def _may_batch(self, holder: Holder) -> bool:
        """Return whether the file may come in a batch if it is small. A batch can't be throttled."""
        is_limited = bool(holder.member.limits.upload_limit) or self._context.bandwidth.throttle.is_active
        is_local = holder.member.id == self._context.replica.node_id
        return bool(holder.holding.manifest) and self._is_usable(holder) and (is_local or not is_limited)

    def _row(self, entry: Entry, choice: Choice, holder: Holder) -> ManifestFile:
        note = choice.note_about(holder)
        # The copy of a private file stays private, whatever link this group has.
        file = replace(_FOUND, size=holder.size, is_public=holder.holding.is_public, home_note=note)
        return row_for(self._group, entry, file)

    async def _fetch_batch(self, holder: Holder, offers: Mapping[int, Offer]) -> dict[int, NewFile]:
        """Fetch small files of the holder's manifest in one request, and return those that have their checksums."""
        await self._transfer.space.check_write(sum(offer.row.size for offer in offers.values()))
        request = BatchRequest(holder.holding.manifest, [offer.number for offer in offers.values()])
        try:
            sent = await self._lookup.small_files(holder.member, request) if self._is_usable(holder) else {}
        except AriaClusterError:
            self._silences[holder.member.id] += 1
            return {}

        def verify() -> dict[int, NewFile]:
            files = {number: NewFile(row, sent[theirs]) for number, (theirs, row) in offers.items() if theirs in sent}
            return {number: file for number, file in files.items() if _fits(sent[offers[number].number], file.row)}

        return await asyncio.to_thread(verify)

    async def _copy(self, number: int, entry: Entry, choice: Choice, holder: Holder) -> set[int]:
        """Copy and publish one file. Return its number if that has worked."""
        files, row, source = self._context.files, self._row(entry, choice, holder), self._lookup.source(holder)
        published: set[int] = set()
        if holder.holding.path:
            # `borrow` has already tried the user's file in this folder.
            is_elsewhere = holder.member.folder != files.folder
            if not (is_elsewhere and await self._may_take_users_file(entry) and await self._lookup.is_proved(holder)):
                return published
        try:
            parent = posixpath.dirname(f"{self._group.spec.path}/{entry.path}")
            folder = await files.incoming_folder(self._group.id, parent) / f"found-{number}"
        except Unavailable:  # The download will hit the same error, and record it for this file only.
            return published
        await in_thread("storage.cannot_prepare", lambda: folder.mkdir(exist_ok=True))
        incoming = IncomingFiles(folder, self._transfer.space.reservation)
        file = await copy_content(source, row.checksum, incoming, lambda: self._transfer.receive(source, incoming))
        if file and file.size == row.size:
            new = NewFile(replace(row, digests=file.digests), folder / "1")
            await self._transfer.publish({number: new}, published.update)
        if not published:
            self._failed.add(holder.holding)
            self._silences[holder.member.id] += any(isinstance(error, Unavailable) for error in source.errors)
        await files.discard_arrived(folder)
        return published


async def _identified(entries: Mapping[int, Entry]) -> dict[int, Entry]:
    """Return the entries whose checksum identifies their content."""
    return {number: entry async for number, entry in in_turns(entries.items()) if identifies_content(entry.checksum)}


def _servers_of(entry: Entry) -> tuple[str, ...]:
    return origins_of(TaskSpec(urls=(entry.url, *entry.mirrors)))


def _fits(data: bytes, row: ManifestFile) -> bool:
    hashed, expected = start_hash(row.checksum, len(data))
    hashed.update(data)
    return len(data) == row.size and hashed.hexdigest() == expected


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
