"""Read a file of the hub from the cluster, and have it downloaded first if no node has it.

Clients check only the size of a file, so the last bytes that have arrived are held back until its checksum has passed.
Clients also give up after 10 s without a byte, so the held bytes are sent one by one while nothing else arrives.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import NamedTuple

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import AriaClusterError, Conflict, Forbidden, NotEnoughSpace, Unavailable
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import message
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.models.hub_mirror_downloads import HubMirrorDownloads, UntrustedHub
from ariacluster_node.models.known_models import Commit, KnownModels, Place
from ariacluster_node.models.provenance import is_file_of_commit
from ariacluster_node.scheduler import decisions, placement
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import NO_FILE, FileRow
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import race

FIRST_WAIT_S = 6.0
"""Maximum seconds until the response begins. Clients wait 10 s, and should hear before that why a download doesn't start."""

OBSTACLE_WAIT_S = 60.0
"""Seconds for which a response that has begun waits for a blocked download. An error would cost the client its bytes."""

HELD_BYTES = 4096
"""A response holds back at least this many of its last bytes. At one per `KEEP_ALIVE_S`, they last for three hours."""

KEEP_ALIVE_S = 3.0
"""While nothing arrives, one held byte is sent after this many seconds, so that the client doesn't time out."""

MIN_POLL_S, MAX_POLL_S = 0.02, 0.5
"""The seconds between two searches for a node with the file grow from the first value to the second."""

PROBE_TIMEOUT_S = 3.0
"""Seconds to wait for a node to say whether it has a file. One that has lost its power doesn't refuse the request."""

Write = Callable[[bytes], Awaitable[None]]
"""Sends bytes of the response to the client, and the headers before the first ones. Empty bytes send only the headers."""


class WrongContent(Unavailable):
    """The bytes that were sent while the file arrived don't have its checksum, or come from a download that has failed."""


class Request(NamedTuple):
    """A client's request for the byte range `span` of one file of a commit."""

    commit: Commit
    file: Entry
    span: range
    is_saved: bool
    """Whether the client saves the file, so that its end must wait for the checksum. Other clients only look at a part."""
    may_download: bool
    """Whether the request may start a download. If not, it only gets a file that the cluster has or is getting anyway."""


@dataclass(frozen=True, kw_only=True)
class HubMirror:
    """Serves files of Hugging Face from the cluster's groups, and starts their download if necessary."""

    replica: Replica
    node_status: NodeStatuses
    task_files: TaskFiles
    known: KnownModels
    downloads: HubMirrorDownloads
    clock: Clock
    refresh_reports: Callable[[], Awaitable[None]]
    """Fetches the status reports of the other nodes, if those that this node has are outdated."""

    async def send(self, request: Request, write: Write) -> None:
        """Pass the requested bytes to `write`, while they are read from a node or downloaded.

        `write` is first called with the first bytes, or after `FIRST_WAIT_S` if a download is under way. Raises
        `NotEnoughSpace`, `Forbidden` and `Unavailable`; the last may come after some bytes were sent.
        """
        if request.may_download:
            self.downloads.remember(request.commit, request.file)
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


class _Output:
    """Writes the bytes of one response, but holds back the last ones."""

    def __init__(self, write: Write) -> None:
        self.has_begun = False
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
        await self._write(due)

    async def keep_alive(self) -> None:
        """Send one of the held bytes if no block has arrived since the last call. The last byte is never sent this way."""
        was_idle, self._is_idle = self._is_idle, True
        if was_idle:
            count = 1 if len(self._held) > 1 else 0
            due, self._held = self._held[:count], self._held[count:]
            await self._write(due)

    async def finish(self) -> None:
        await self._write(self._held)


class _Reading:
    """Reads the bytes for one request from any node that has the file or is downloading it.

    If a node fails, the next one continues at the same offset.
    """

    def __init__(self, hub_mirror: HubMirror, request: Request, output: _Output) -> None:
        self.obstacle = ""
        """Why the file is not being downloaded, as a message; empty if it is."""
        self._hub_mirror = hub_mirror
        self._request = request
        self._offset = request.span.start
        self._output = output
        self._is_intact = False
        """Whether the node that was last read from has the finished, checked file."""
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
            await self._read_all()
        except Unavailable as error:
            if (
                self._has_seen_problem
            ):  # The download may have failed its checksum before this request got to the last byte.
                raise WrongContent(error.message) from None
            raise
        if self._hash and self._hash.hexdigest() != self._digest:
            raise WrongContent("hub_mirror.wrong_content")

    @property
    def _is_done(self) -> bool:
        """Whether all bytes have been read, and either can be verified or need not be."""
        is_checked = self._is_intact or self._hash is not None or not self._request.is_saved
        return self._offset == self._request.span.stop and is_checked

    async def _read_all(self) -> None:
        """Try all groups that list the file until the bytes are complete, and ask for a download if none has new bytes."""
        hub_mirror, loop = self._hub_mirror, asyncio.get_running_loop()
        pause_s, unhindered_at = MIN_POLL_S, loop.time()
        while True:
            places = await hub_mirror.known.places_of(self._request.commit.repository, self._request.file)
            before, problems = self._offset, {}
            for place in places:
                problems[place.group.id] = await self._read_from_group(place)
                if self._is_done:
                    return
            self._has_seen_problem |= any(problems.values())
            if self._offset == before:
                self.obstacle = await self._ensure_download(places, problems)
            if not self.obstacle:
                unhindered_at = loop.time()
            elif loop.time() > unhindered_at + OBSTACLE_WAIT_S:
                raise Unavailable(self.obstacle)
            await asyncio.sleep(pause_s)
            pause_s = min(1.3 * pause_s, MAX_POLL_S)

    async def _read_from_group(self, place: Place) -> str:
        """Read as many bytes as the nodes of one group have of the file.

        Return the first problem that a node reports: a failed download or a damaged file. Empty if there is none.
        """
        try:
            nodes = self._hub_mirror.task_files.nodes_to_ask(place.group, forwarded=False)
        except AriaClusterError:
            return ""
        problem = ""
        for node in nodes:
            with suppress(AriaClusterError, TimeoutError):
                row = await self._row_on(node, place)
                if not problem:
                    problem = row.fault if row.file.is_for(place.entry) else row.file.error
                await self._read_from_node(node, place, row)
            if self._is_done:
                break
        return problem

    async def _row_on(self, node: str, place: Place) -> FileRow:
        """Ask a node for its manifest row of the file. The row is empty if the node has none."""
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            rows = await self._hub_mirror.task_files.rows(place.group, range(place.number, place.number + 1), node)
        return rows.get(place.number, FileRow(NO_FILE))

    async def _read_from_node(self, node: str, place: Place, row: FileRow) -> None:
        """Read from a node if its `row` shows the wanted version of the file, or if it may be downloading the file."""
        has_intact_file = bool(row.file.path) and not row.fault
        # A node that has an older version sends that one, even while it downloads the new one.
        is_wanted_file = is_file_of_commit(row.file, place.entry, self._request.file)
        may_have_bytes = is_wanted_file if has_intact_file else node == place.group.assigned_to
        if not may_have_bytes:
            return
        self._is_intact = has_intact_file
        if has_intact_file and self._offset == self._request.span.start:
            # Skip the checksum: the sending node has already checked the whole file, and hashing would slow the response.
            self._hash = None
        if self._offset < self._request.span.stop:
            await race(self._copy(place, node), self._until_unreachable(node))

    async def _copy(self, place: Place, node: str) -> None:
        source = self._hub_mirror.task_files.read(
            place.group, place.number, place.entry.changed_at, node, range(self._offset, self._request.span.stop)
        )
        async with aclosing(source) as blocks:
            async for block in blocks:
                self._offset += len(block)
                self.obstacle = ""
                if place.group.is_for_hub_mirror and not self._is_intact:
                    self._awaited_id = place.group.id
                if self._hash:
                    self._hash.update(block)
                await self._output.add(block)

    async def _until_unreachable(self, node: str) -> None:
        hub_mirror = self._hub_mirror
        while hub_mirror.node_status.is_reachable(node) and node not in hub_mirror.replica.no_path_to:  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def _ensure_download(self, places: list[Place], problems: dict[str, str]) -> str:
        """Have the hub mirror download the file, unless it already does. Return why the download is held up, if it is.

        `problems` has what `_read_from_group` has returned for each of the `places`, by group id.
        """
        downloads = self._hub_mirror.downloads
        await self._hub_mirror.refresh_reports()
        if place := next((place for place in places if downloads.is_under_way(place.group)), None):
            problem, is_first_look = problems[place.group.id], not self._awaited_id
            self._awaited_id = place.group.id
            # Restart the download, because a running attempt retries a failed or deleted file only after all other files,
            # which may take hours.
            if problem and is_first_look and place.group.state is TaskState.DOWNLOADING and self._request.may_download:
                return await _obstacle_of(downloads.restart(place))
            return problem or self._wait_reason(place.group)
        self._check_awaited(problems.get(self._awaited_id, ""))
        if downloads.was_stopped(self._request.commit):
            raise Unavailable("hub_mirror.stopped")
        if not self._request.may_download:
            raise Forbidden("hub_mirror.browser")
        return await _obstacle_of(downloads.add(self._request.commit, self._request.file))

    def _check_awaited(self, problem: str) -> None:
        """Handle the end of the download that this request has waited for: note if a user stopped it, or raise its error."""
        downloads = self._hub_mirror.downloads
        group = self._hub_mirror.replica.state.tasks.get(self._awaited_id)
        if group is None:
            if self._awaited_id:
                downloads.note_stopped(self._request.commit)
        elif group.state is TaskState.CANCELED and downloads.is_within_reach(group):
            downloads.note_stopped(self._request.commit)
        elif group.state is TaskState.FAILED and problem:
            raise Unavailable(problem)

    def _wait_reason(self, group: Task) -> str:
        if group.state is TaskState.PAUSED:
            return message("hub_mirror.paused", id=group.id)
        if group.state is TaskState.PENDING:
            state = self._hub_mirror.replica.state
            nodes = decisions.candidates(state, self._hub_mirror.node_status.views())
            return placement.explain(state, group, nodes, self._hub_mirror.clock.now())
        return ""


async def _obstacle_of(change: Awaitable[None]) -> str:
    """Await a change of the hub mirror's downloads. Return its error if a later try may succeed, as after an election."""
    try:
        await change
    except (NotEnoughSpace, UntrustedHub):
        raise
    except Conflict:  # Another node has changed the download first.
        return ""
    except AriaClusterError as error:
        return error.message
    return ""
