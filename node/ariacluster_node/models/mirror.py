"""Read a file of the hub from the cluster, and have it downloaded first if no node has it.

Clients check only the size of a file, and give up after 10 s without a byte. So the last bytes that have arrived are held
back. They go out once the file's checksum has passed, and one by one while nothing else arrives.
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
from ariacluster_node.models.known_models import Commit, KnownModels, Place
from ariacluster_node.models.mirror_downloads import MirrorDownloads, UntrustedHub
from ariacluster_node.scheduler import decisions, placement
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import FileRow, ManifestFile
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import race

FIRST_WAIT_S = 6.0
"""The longest wait before the headers, so that the client still hears why a download doesn't start."""

OBSTACLE_WAIT_S = 60.0
"""After the first bytes, a download may be held up for this long, because the client would lose them."""

HELD_BYTES, KEEP_ALIVE_S = 4096, 3.0
"""These keep a client waiting for three hours."""

MIN_POLL_S, MAX_POLL_S = 0.02, 0.5
"""The time between two searches for a file grows from the first value to the second."""

PROBE_TIMEOUT_S = 3.0
"""The time until the next node is asked. One that has lost its power doesn't refuse a request."""

Write = Callable[[bytes], Awaitable[None]]
"""Sends bytes in the order of its calls, and the headers before the first. The bytes may be empty."""

_NO_ROW = FileRow(ManifestFile(name="", size=0, modified=0))


class WrongContent(Unavailable):
    """The bytes that were sent while the file arrived don't have its checksum, or come from a download that has failed."""


class Request(NamedTuple):
    """The bytes that a client wants."""

    commit: Commit
    file: Entry
    span: range
    ref: str
    """The branch or tag that has led to the commit; empty if unknown."""
    is_saved: bool
    """The client saves the file, so its end must wait for the checksum. Other clients only look at a part."""
    may_download: bool
    """If false, the client gets the file only if the cluster has it or is getting it anyway."""


@dataclass(frozen=True, kw_only=True)
class Mirror:
    """`refresh_reports` gets the reports of the other nodes if this node's are outdated."""

    replica: Replica
    node_status: NodeStatuses
    task_files: TaskFiles
    known: KnownModels
    downloads: MirrorDownloads
    clock: Clock
    refresh_reports: Callable[[], Awaitable[None]]

    async def send(self, request: Request, write: Write) -> None:
        """Pass the bytes to `write`. Its first call comes with the first ones, or after `FIRST_WAIT_S` if they are coming.

        Raises `NotEnoughSpace`, `Forbidden` and `Unavailable`, the last also after some bytes.
        """
        await self.downloads.record_ref(request.commit, request.ref)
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
        """No block has come since the last `keep_alive`."""

    async def add(self, block: bytes) -> None:
        self.has_begun, self._is_idle = True, False
        if len(block) >= HELD_BYTES:  # It is held as a whole, because cutting it would copy it.
            due, self._held = self._held, block
        else:
            pending = self._held + block
            due, self._held = pending[:-HELD_BYTES], pending[-HELD_BYTES:]
        await self._write(due)

    async def keep_alive(self) -> None:
        """Write one byte if none has come for a while, but never the last one."""
        was_idle, self._is_idle = self._is_idle, True
        if was_idle:
            count = 1 if len(self._held) > 1 else 0
            due, self._held = self._held[:count], self._held[count:]
            await self._write(due)

    async def finish(self) -> None:
        await self._write(self._held)


class _Reading:
    """One request. It goes on from any node that has the file or is downloading it, wherever the last one has stopped."""

    def __init__(self, mirror: Mirror, request: Request, output: _Output) -> None:
        self.obstacle = ""
        """Why the file is not being downloaded, as a message; empty if it is."""
        self._mirror = mirror
        self._request = request
        self._offset = request.span.start
        self._output = output
        self._is_intact = False
        """A node has shown that it has the whole file."""
        self._awaited_id = ""
        """The mirror's download that was getting the file during this request, if any."""
        self._has_failed = False
        """A node has reported during this request that the file has failed, or is damaged."""
        self._hash = None
        if request.file.checksum and len(request.span) == request.file.size:
            self._hash, self._digest = start_hash(request.file.checksum, len(request.span))

    async def run(self) -> None:
        """Return once all bytes are in the output, and are known to be right."""
        try:
            await self._read_all()
        except Unavailable as error:
            if self._has_failed:  # The download may have failed its checksum before this request got to the last byte.
                raise WrongContent(error.message) from None
            raise
        if self._hash and self._hash.hexdigest() != self._digest:
            raise WrongContent("mirror.wrong_content")

    @property
    def _is_done(self) -> bool:
        is_checked = self._is_intact or self._hash is not None or not self._request.is_saved
        return self._offset == self._request.span.stop and is_checked

    async def _read_all(self) -> None:
        mirror, loop = self._mirror, asyncio.get_running_loop()
        pause_s, unhindered_at = MIN_POLL_S, loop.time()
        while True:
            places = await mirror.known.places_of(self._request.commit.repository, self._request.file)
            before, problems = self._offset, {}
            for place in places:
                problems[place.group.id] = await self._read_from(place)
                if self._is_done:
                    return
            self._has_failed |= any(problems.values())
            if self._offset == before:
                self.obstacle = await self._ensure_download(places, problems)
            if not self.obstacle:
                unhindered_at = loop.time()
            elif loop.time() > unhindered_at + OBSTACLE_WAIT_S:
                raise Unavailable(self.obstacle)
            await asyncio.sleep(pause_s)
            pause_s = min(1.3 * pause_s, MAX_POLL_S)

    async def _read_from(self, place: Place) -> str:
        """Read as much as the nodes of a group have. Return a message if the file has failed, or is damaged."""
        task_files, problem = self._mirror.task_files, ""
        try:
            nodes = task_files.nodes_to_ask(place.group, forwarded=False)
        except AriaClusterError:
            return ""
        for node in nodes:
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    rows = await task_files.rows(place.group, range(place.number, place.number + 1), node)
                row = rows.get(place.number, _NO_ROW)
                is_current, is_readable = row.file.is_for(place.entry), bool(row.file.path) and not row.fault
                problem = problem or (row.fault if is_current else row.file.error)
                # A node that has an older version sends that one, even while it downloads the new one.
                may_have_bytes = is_current if is_readable else node == place.group.assigned_to
                if may_have_bytes:
                    self._is_intact = is_readable
                    if is_readable and self._offset == self._request.span.start:
                        self._hash = None  # The node has checked all these bytes, and hashing would slow them down.
                    if self._offset < self._request.span.stop:
                        await race(self._copy(place, node), self._until_unreachable(node))
            if self._is_done:
                break
        return problem

    async def _copy(self, place: Place, node: str) -> None:
        source = self._mirror.task_files.read(place.group, place.number, node, self._offset, self._request.span.stop)
        async with aclosing(source) as blocks:
            async for block in blocks:
                self._offset += len(block)
                self.obstacle = ""
                if place.group.is_mirrored and not self._is_intact:
                    self._awaited_id = place.group.id
                if self._hash:
                    self._hash.update(block)
                await self._output.add(block)

    async def _until_unreachable(self, node: str) -> None:
        while self._mirror.node_status.is_reachable(node):  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def _ensure_download(self, places: list[Place], problems: dict[str, str]) -> str:
        """Ask for the file unless a download of the mirror is getting it. Return the `obstacle`."""
        downloads = self._mirror.downloads
        await self._mirror.refresh_reports()
        if place := next((place for place in places if downloads.is_under_way(place.group)), None):
            problem, is_first_look = problems[place.group.id], not self._awaited_id
            self._awaited_id = place.group.id
            # An attempt returns to a failed or deleted file only after all others, which may take hours.
            if problem and is_first_look and place.group.state is TaskState.DOWNLOADING and self._request.may_download:
                return await _obstacle_of(downloads.restart(place))
            return problem or self._wait_reason(place.group)
        self._check_awaited(problems.get(self._awaited_id, ""))
        if downloads.was_stopped(self._request.commit):
            raise Unavailable("mirror.stopped")
        if not self._request.may_download:
            raise Forbidden("mirror.browser")
        return await _obstacle_of(downloads.add(self._request.commit, self._request.file, self._request.ref))

    def _check_awaited(self, problem: str) -> None:
        """Look at how the awaited download has ended, if there is one. Raise its error if the file has failed."""
        downloads = self._mirror.downloads
        group = self._mirror.replica.state.tasks.get(self._awaited_id)
        if group is None:
            if self._awaited_id:
                downloads.note_stopped(self._request.commit)
        elif group.state is TaskState.CANCELED and downloads.is_within_reach(group):
            downloads.note_stopped(self._request.commit)
        elif group.state is TaskState.FAILED and problem:
            raise Unavailable(problem)

    def _wait_reason(self, group: Task) -> str:
        if group.state is TaskState.PAUSED:
            return message("mirror.paused", id=group.id)
        if group.state is TaskState.PENDING:
            state = self._mirror.replica.state
            nodes = decisions.candidates(state, self._mirror.node_status.views())
            return placement.explain(state, group, nodes, self._mirror.clock.now())
        return ""


async def _obstacle_of(change: Awaitable[None]) -> str:
    """Make a change. Return a message if it may succeed later, as after an election."""
    try:
        await change
    except (NotEnoughSpace, UntrustedHub):
        raise
    except Conflict:  # Another node was faster.
        return ""
    except AriaClusterError as error:
        return error.message
    return ""
