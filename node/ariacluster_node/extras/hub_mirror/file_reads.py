"""Read a file of the hub from the cluster, and have it downloaded first if no node has it.

A look at a small part of a file, a file that no disk has room for, and one that needs the caller's own token are passed on from
the hub instead.

Clients check only the size of a file, so the last bytes that have arrived are held back until its checksum has passed.
Clients also give up after 10 s without a byte, so the held bytes are sent one by one while nothing else arrives.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import NamedTuple

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import AriaClusterError, Conflict, Forbidden, NotEnoughSpace, Unavailable
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import ASSIGNED, Task, TaskState
from ariacluster.domain.url_parser import origin_of
from ariacluster.timing import loop_time
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.extras.hub_mirror.catalog import HubCatalog
from ariacluster_node.extras.hub_mirror.downloads import HubMirrorDownloads
from ariacluster_node.extras.hub_mirror.hub_client import Caller, HubClient, UntrustedHub
from ariacluster_node.extras.hub_mirror.known_models import Commit, KnownModels, Place
from ariacluster_node.extras.hub_mirror.ranges import FileAtHub, HubRanges
from ariacluster_node.files.content_lookup import POLL_S, ContentLookup, Holder, Turn
from ariacluster_node.files.running_files import MAX_OPEN_FILES
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.groups.model_trust import is_file_of_commit
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import NO_FILE, FileRow
from ariacluster_node.system.concurrency import race

FIRST_WAIT_S = 6.0
"""Maximum seconds until the response begins. Clients wait 10 s, and should hear before that why a download doesn't start."""

OBSTACLE_WAIT_S = 60.0
"""Seconds for which a response that has begun waits for a blocked download. An error would cost the client its bytes."""

HELD_BYTES = 4096
"""A response holds back at least this many of its last bytes. At one per `KEEP_ALIVE_S`, they last for three hours."""

KEEP_ALIVE_S = 3.0
"""While nothing arrives, one held byte is sent after this many seconds, so that the client doesn't time out."""

END_BYTES = 1 << 20
"""A range within this many bytes of a file's end never waits for the download. Parquet and zip have their index there."""

END_WAIT_S = 0.25
"""Seconds in which a download may deliver a range at the file's end, before that is fetched from the hub."""

START_WAIT_S = 4.0
"""Seconds for which a request waits for a user's download to start the file, before the hub mirror downloads it itself."""

TREE_WAIT_S = 2.0
"""Seconds for which the first file of a commit waits for the list of the others. The hub may be gone right after the file."""

MIN_POLL_S, MAX_POLL_S = 0.02, 0.5
"""The seconds between two searches for a node with the file grow from the first value to the second."""

PROBE_TIMEOUT_S = 3.0
"""Seconds to wait for a node to say whether it has a file. One that has lost its power doesn't refuse the request."""

_COMING = ASSIGNED | {TaskState.PENDING}
"""The states in which a download goes on by itself."""

Write = Callable[[bytes, str], Awaitable[None]]
"""Sends bytes of the response to the client, and the headers before the first ones. Empty bytes send only the headers.

It also gets the id of the task that has the file; empty if there is none.
"""


class WrongContent(Unavailable):
    """The bytes that were sent while the file arrived don't have its checksum, or come from a download that has failed."""


class Request(NamedTuple):
    """A client's request for the byte range `span` of one file of a commit."""

    commit: Commit
    path: str
    """The path of the file in the repository."""
    file: Entry
    span: range
    is_saved: bool
    """Whether the client saves the file, so that its end must wait for the checksum. Other clients only look at a part."""
    may_download: bool
    """Whether the request may fetch from the hub. If not, it only gets a file that the cluster has or is getting anyway."""
    caller: Caller
    """The sender, with its own token only if the file needs that. The cluster then doesn't keep the file."""

    @property
    def at_hub(self) -> FileAtHub:
        """The file at the hub, at this commit."""
        repository = self.commit.repository
        link = self.file.url if self.commit.manifest else repository._replace(path=self.path).link("resolve")
        return FileAtHub(repository.hub, link, self.size)

    @property
    def size(self) -> int:
        """The bytes of the whole file."""
        return self.file.size or 0

    @property
    def is_look(self) -> bool:
        """Whether the client only looks at a part of the file."""
        return not self.is_saved and len(self.span) < self.size


@dataclass(frozen=True, kw_only=True)
class HubMirror:
    """Serves files of Hugging Face from the disks at home, and starts their download if necessary."""

    replica: Replica
    node_status: NodeStatuses
    task_files: TaskFiles
    known: KnownModels
    downloads: HubMirrorDownloads
    catalog: HubCatalog
    hub_client: HubClient
    hub_ranges: HubRanges
    content_lookup: ContentLookup
    refresh_reports: Callable[[], Awaitable[None]]
    """Fetches the status reports of the other nodes, if those that this node has are outdated."""

    async def send(self, request: Request, write: Write) -> None:
        """Pass the requested bytes to `write`, while they are read from a node or downloaded.

        `write` is first called with the first bytes, or after `FIRST_WAIT_S` if a download is under way. Raises
        `Forbidden` and `Unavailable`; the last may come after some bytes were sent.
        """
        if request.may_download and not request.caller.own_token:
            request = request._replace(commit=await self._remember(request))
        output = _Output(write)
        reading = _Reading(self, request, output)

        async def keep_client_waiting() -> None:
            await asyncio.sleep(FIRST_WAIT_S)
            if reading.obstacle and not output.has_begun:
                raise Unavailable(reading.obstacle)
            while True:
                await output.keep_alive()
                await asyncio.sleep(KEEP_ALIVE_S)

        await race(reading.run(), keep_client_waiting())
        await output.finish()

    async def _remember(self, request: Request) -> Commit:
        """Have the request's commit recorded with the list of its files. Return it, with that list if it comes in time."""
        commit = request.commit
        if commit.is_from_hub and not commit.is_whole:
            listing = self.catalog.start_listing(commit, request.caller)
            await asyncio.wait([listing], timeout=TREE_WAIT_S)
            if not listing.done():
                listing.add_done_callback(lambda _: self._remember_late(listing, request.file))
            elif listing.result().is_whole:
                commit = listing.result()
        self.downloads.remember(commit, request.file)
        return commit

    def _remember_late(self, listing: asyncio.Task[Commit], file: Entry) -> None:
        if not listing.cancelled():
            self.downloads.remember(listing.result(), file)


class _Output:
    """Writes the bytes of one response, but holds back the last ones."""

    def __init__(self, write: Write) -> None:
        self.has_begun = False
        self.task_id = ""
        """The id of the task whose file was last read; empty if there is none."""
        self._write = write
        self._held = b""
        self._is_idle = True
        """Whether no block has arrived since the last `keep_alive`."""

    async def add(self, block: bytes) -> None:
        self.has_begun, self._is_idle = True, False
        if len(block) >= HELD_BYTES:  # Hold a large block as a whole, because cutting it would copy it.
            due, self._held = self._held, block
        else:
            pending = self._held + block
            due, self._held = pending[:-HELD_BYTES], pending[-HELD_BYTES:]
        await self._write(due, self.task_id)

    async def keep_alive(self) -> None:
        """Send one of the held bytes if no block has arrived since the last call. The last byte is never sent this way."""
        was_idle, self._is_idle = self._is_idle, True
        if was_idle:
            count = 1 if len(self._held) > 1 else 0
            due, self._held = self._held[:count], self._held[count:]
            await self._write(due, self.task_id)

    async def finish(self) -> None:
        await self._write(self._held, self.task_id)


class _Reading:
    """Reads the bytes for one request from any node that has the file or is downloading it, or from the hub.

    If a source fails, the next one continues at the same offset.
    """

    def __init__(self, hub_mirror: HubMirror, request: Request, output: _Output) -> None:
        self.obstacle = ""
        """Why the file is not being downloaded, as a message; empty if it is."""
        self._hub_mirror = hub_mirror
        self._request = request
        self._offset = request.span.start
        self._progress_at = loop_time()
        """When the request began, or last got bytes (loop time)."""
        self._output = output
        self._is_intact = False
        """Whether the node that was last read from has the finished, checked file."""
        self._is_waiting = asyncio.Event()
        """Set once the bytes have to come from a download."""
        self._has_lacked_room = False
        """Whether this request has given up a download whose disk was full."""
        self._awaited_id = ""
        """The id of the hub mirror's group whose download this request has waited for; empty if it has not waited."""
        self._has_seen_problem = False
        """Whether a node has reported during this request that the file's download has failed, or that its copy is damaged."""
        self._hash = None
        if request.file.checksum and len(request.span) == request.file.size:
            self._hash, self._digest = start_hash(request.file.checksum, len(request.span))

    async def run(self) -> None:
        """Read all requested bytes into the output. Raises `WrongContent` if they may not be those of the file."""
        try:
            await race(self._read_all(), self._bridge_wait())
        except Unavailable as error:
            # The download may have failed its checksum before this request got to the last byte.
            if self._has_seen_problem:
                raise WrongContent(error.message) from None
            raise
        if self._hash and self._hash.hexdigest() != self._digest:
            raise WrongContent("hub_mirror.wrong_content")

    @property
    def _rest(self) -> range:
        return range(self._offset, self._request.span.stop)

    @property
    def _is_done(self) -> bool:
        """Whether all bytes have been read, and either can be verified or need not be."""
        is_checked = self._is_intact or self._hash is not None or not self._request.is_saved
        return self._offset == self._request.span.stop and is_checked

    async def _read_all(self) -> None:
        """Read from a disk at home, or else from a download. The hub serves looks, and files that no disk has room for."""
        request, hub_mirror = self._request, self._hub_mirror
        await self._read_finished()
        if self._is_done:
            return
        if request.caller.own_token:
            await self._pass_on(request.span.stop)
            return
        may_pass = request.may_download and request.is_look
        if may_pass and hub_mirror.hub_ranges.take_allowance(request.at_hub, len(request.span)):
            # A user's download may have a token that the hub mirror lacks, or the hub may be away.
            with suppress(Unavailable):
                await self._pass_on(request.span.stop)
                return
        self._is_waiting.set()
        if await self._wait_for_single_download():
            await self._read_finished()
            if self._is_done:
                return
        try:
            await self._follow_download()
        except NotEnoughSpace:
            self.obstacle = ""
            await self._pass_on(request.span.stop)

    async def _wait_for_single_download(self) -> bool:
        """Wait while a download of just this content, such as a link to the file, makes progress. Return whether there was one.

        Its bytes are not read before it ends, because only its checksum says that they are those of the file.
        """
        request, hub_mirror = self._request, self._hub_mirror
        state, checksum = hub_mirror.replica.state, request.file.checksum
        # Only `_bridge_wait` keeps the client from giving up meanwhile.
        if not (checksum and request.may_download and request.size > END_BYTES):
            return False
        running = (task for node in state.members for task in state.assigned_to(node))
        # A download from another server may be much slower than the hub.
        hub = origin_of(request.at_hub.link)
        singles = {task.id for task in running if task.spec.checksum == checksum and hub in origins_of(task.spec)}
        if not singles:
            return False
        turn = Turn(None, [hub])
        while True:
            arriving = (await hub_mirror.content_lookup.find([checksum])).arriving.get(checksum, ())
            # The file of a group can be read while it arrives.
            has_only_singles = bool(arriving) and all(other.task in singles for other in arriving)
            if not (has_only_singles and turn.must_wait(arriving)):
                return True
            await asyncio.sleep(POLL_S)

    async def _bridge_wait(self) -> None:
        """Fetch some bytes from the hub for a client that is ahead of the download. Return only if it then has all."""
        request, span = self._request, self._request.span
        if request.is_look and span.start >= request.size - END_BYTES:
            await self._is_waiting.wait()
            await asyncio.sleep(END_WAIT_S)
            stop, is_useful = span.stop, True
        else:
            # `_Output` sends these bytes one by one, so that the client doesn't give up. A small file needs none.
            await asyncio.sleep(KEEP_ALIVE_S)
            stop, is_useful = min(span.stop, span.start + HELD_BYTES), request.size > END_BYTES and not self.obstacle
        if is_useful and request.may_download and self._offset == span.start:
            with suppress(Unavailable):
                await self._pass_on(stop)
        if not self._is_done:
            await asyncio.Event().wait()

    async def _pass_on(self, stop: int) -> None:
        """Read from the hub up to the offset `stop`. A response that breaks off is resumed if it has brought some bytes."""
        request = self._request
        while (start := self._offset) < stop:
            try:
                source = self._hub_mirror.hub_ranges.read(request.at_hub, range(start, stop), request.caller)
                await self._copy(source, start)
            except Unavailable:
                if self._offset == start:
                    raise
            if self._offset == start:
                raise Unavailable("failure.no_resume")

    async def _copy(self, source: AsyncGenerator[bytes], position: int, *, is_checked: bool = False) -> None:
        """Add the blocks of a source that begins at `position`. `is_checked` says that a node has verified its file."""
        async with aclosing(source) as blocks:
            async for block in blocks:
                # `_bridge_wait` may have brought the first bytes meanwhile.
                unsent = block[self._offset - position :]
                position += len(block)
                if is_checked and self._offset == self._request.span.start:
                    # Skip the checksum, because hashing would slow the response.
                    self._hash = None
                if self._hash:
                    self._hash.update(unsent)
                self._offset += len(unsent)
                self._progress_at = loop_time()
                self.obstacle = ""
                await self._output.add(unsent)

    async def _read_finished(self) -> None:
        """Read the rest from any disk at home that has the file's content."""
        request, hub_mirror = self._request, self._hub_mirror
        # A checksum is no permission, so it counts only if a trusted hub has listed it.
        if not (request.file.checksum and hub_mirror.hub_client.is_trusted(request.commit.repository.hub)):
            return
        async with aclosing(hub_mirror.content_lookup.holders_of(request.file.checksum, request.size)) as holders:
            async for holder in holders:
                with suppress(AriaClusterError):
                    await self._read_from_holder(holder)
                if self._is_done:
                    return

    async def _read_from_holder(self, holder: Holder) -> None:
        hub_mirror, holding, node = self._hub_mirror, holder.holding, holder.member.id
        group = hub_mirror.replica.state.tasks.get(holding.manifest)
        if holding.is_proved and group and group.is_group:
            # A group's file comes in one response, which is much faster than in pieces.
            source = hub_mirror.task_files.read(group, holding.number, holding.changed_at, node, self._rest)
        else:
            source = hub_mirror.content_lookup.read(holder, self._rest)
        self._is_intact, self._output.task_id = True, group.id if group else ""
        if self._rest:
            await race(self._copy(source, self._offset, is_checked=True), self._until_unreachable(node))

    async def _follow_download(self) -> None:
        """Read from the downloads that list the file until the bytes are complete, and add one if none has new bytes."""
        hub_mirror = self._hub_mirror
        pause_s, unhindered_at = MIN_POLL_S, loop_time()
        while True:
            places = await hub_mirror.known.places_of(self._request.commit.repository, self._request.file)
            before, problems = self._offset, {}
            for place in places:
                problems[place.group.id] = await self._read_from_download(place)
                if self._is_done:
                    return
            self._has_seen_problem |= any(problems.values())
            if places and all(place.group.state not in _COMING for place in places):
                # A download may have ended since the last search, and delivered the file to another node.
                await self._read_finished()
                if self._is_done:
                    return
            if self._offset == before:
                self.obstacle = await self._ensure_download(places, problems)
            if not self.obstacle:
                unhindered_at = loop_time()
            elif loop_time() > unhindered_at + OBSTACLE_WAIT_S:
                raise Unavailable(self.obstacle)
            await asyncio.sleep(pause_s)
            pause_s = min(1.3 * pause_s, MAX_POLL_S)

    async def _read_from_download(self, place: Place) -> str:
        """Read as many bytes as the node that runs a group, or has last run it, has of the file.

        Return the problem that this node reports: a failed download or a damaged file. Empty if there is none.
        """
        node, problem = place.group.node, ""
        if node is None or not self._can_reach(node):
            return ""
        with suppress(AriaClusterError, TimeoutError):
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                rows = await self._hub_mirror.task_files.rows(place.group, range(place.number, place.number + 1), node)
            row = rows.get(place.number, FileRow(NO_FILE))
            problem = row.fault if row.file.is_for(place.entry) else row.file.error
            await self._read_from_node(node, place, row)
        return problem

    async def _read_from_node(self, node: str, place: Place, row: FileRow) -> None:
        """Read from a node if it may be downloading the file, or if its `row` shows that it has just finished that."""
        has_intact_file = bool(row.file.path) and not row.fault
        # A node that has an older version sends that one, even while it downloads the new one.
        is_wanted_file = is_file_of_commit(row.file, place.entry, self._request.file)
        may_have_bytes = is_wanted_file if has_intact_file else node == place.group.assigned_to
        if not may_have_bytes:
            return
        self._is_intact, self._output.task_id = has_intact_file, place.group.id
        if not (rest := self._rest):
            return
        source = self._hub_mirror.task_files.read(place.group, place.number, place.entry.changed_at, node, rest)
        until_lost = self._until_unreachable(node) if has_intact_file else self._until_halted(node)
        try:
            await race(self._copy(source, rest.start, is_checked=has_intact_file), until_lost)
        finally:
            if self._offset > rest.start and place.group.is_for_hub_mirror and not has_intact_file:
                self._awaited_id = place.group.id

    async def _until_halted(self, node: str) -> None:
        while True:
            await asyncio.sleep(1)
            await self._hub_mirror.refresh_reports()
            if not self._can_download(node):
                return

    def _can_download(self, node: str) -> bool:
        return self._can_reach(node) and not self._hub_mirror.downloads.problem_of(node)

    async def _until_unreachable(self, node: str) -> None:
        while self._can_reach(node):  # noqa: ASYNC110
            await asyncio.sleep(1)

    def _can_reach(self, node: str) -> bool:
        return self._hub_mirror.node_status.is_reachable(node) and node not in self._hub_mirror.replica.no_path_to

    async def _ensure_download(self, places: list[Place], problems: dict[str, str]) -> str:
        """Have the hub mirror download the file, unless it already does. Return why the download is held up, if it is.

        `problems` has what `_read_from_download` has returned for each of the `places`, by group id. Raises
        `NotEnoughSpace`.
        """
        downloads = self._hub_mirror.downloads
        await self._hub_mirror.refresh_reports()
        if place := next((place for place in places if downloads.is_under_way(place.group)), None):
            problem, is_first_look = problems[place.group.id], not self._awaited_id
            self._awaited_id = place.group.id
            if self._request.may_download and downloads.lacks_room(place.group):
                return await self._leave_full_disk(place.group)
            # Restart the download, because a running attempt retries a failed or deleted file only after all other files,
            # which may take hours.
            if problem and is_first_look and place.group.state is TaskState.DOWNLOADING and self._request.may_download:
                return await _obstacle_of(downloads.restart(place, self._request.caller))
            return problem or downloads.wait_reason(place.group)
        if any(self._is_brought_by(place.group) for place in places if not problems[place.group.id]):
            return ""
        self._check_awaited(problems)
        if downloads.was_stopped(self._request.commit):
            raise Unavailable("hub_mirror.stopped")
        if not self._request.may_download:
            raise Forbidden("hub_mirror.browser")
        return await _obstacle_of(downloads.add(self._request.commit, [self._request.file], self._request.caller))

    def _is_brought_by(self, group: Task) -> bool:
        """Return whether a user's download that lists the file is about to bring it. Asking for the file has started it."""
        if group.is_for_hub_mirror or group.listing is None or group.state not in _COMING:
            return False
        is_running = group.state is TaskState.DOWNLOADING and self._can_download(group.assigned_to or "")
        # In a longer listing, the download may not get to the file for hours.
        if is_running and group.listing.file_count <= MAX_OPEN_FILES:
            return True
        return loop_time() < self._progress_at + START_WAIT_S

    async def _leave_full_disk(self, group: Task) -> str:
        """Give up a download whose disk has filled up, so that another node may take the file.

        Raises `NotEnoughSpace` the second time, because the nodes' reports evidently promise more room than there is.
        """
        is_repeated, self._has_lacked_room = self._has_lacked_room, True
        obstacle = await _obstacle_of(self._hub_mirror.downloads.give_up(group))
        if is_repeated:
            raise NotEnoughSpace("failure.disk_full")
        return obstacle

    def _check_awaited(self, problems: dict[str, str]) -> None:
        """Handle the end of the download that this request has waited for: note if a user stopped it, or raise its error."""
        downloads = self._hub_mirror.downloads
        group = self._hub_mirror.replica.state.tasks.get(self._awaited_id)
        if group is None:
            if self._awaited_id:
                downloads.note_stopped(self._request.commit)
        elif group.state is TaskState.CANCELED and group.id in problems and downloads.is_within_reach(group):
            downloads.note_stopped(self._request.commit)
        elif group.state is TaskState.FAILED and (problem := problems.get(group.id)):
            raise Unavailable(problem)


async def _obstacle_of(change: Awaitable[None]) -> str:
    """Await a change of the hub mirror's downloads. Return its error if a later try may succeed, as after an election."""
    try:
        await change
    except NotEnoughSpace, UntrustedHub:
        raise
    except Conflict:  # Another node has changed the download first.
        return ""
    except AriaClusterError as error:
        return error.message
    return ""
