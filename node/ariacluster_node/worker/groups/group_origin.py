"""Download the files of a group from their servers: small files with the node's own HTTP client, and the rest with aria2.

A failed file is retried by the rules of `state/retry.py`, unless its server is busy or unreachable. After a few such failures
the server is put "on hold": its other files are not requested until the next attempt of the task.
"""

import asyncio
import itertools
import posixpath
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.credential_detection import secrets_in_link, without_login
from ariacluster.domain import aria2_options, error_codes, task_validation
from ariacluster.domain.aria2_options import live_options
from ariacluster.domain.causes import http_status_in
from ariacluster.domain.checksums import EMPTY_BLOB
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.listing import Entry
from ariacluster.domain.path_patterns import exclude_options, short_pattern_for
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Failure, FailureKind, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import origin_of
from ariacluster.messages import message
from ariacluster_node.aria2.interface import Detail, Download, Downloader, Job
from ariacluster_node.files.running_files import MAX_OPEN_FILES, next_gap, pieces_of, segments_of
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.interface import MAX_SMALL_BYTES, ClientRequest, SmallFileClient, SmallFileClients
from ariacluster_node.gateway.origin_probe import OriginProbe
from ariacluster_node.groups.hub_access import HubAccess
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.interface import DownloadStorage
from ariacluster_node.system.concurrency import Throttle, finish, keeping_cancellation
from ariacluster_node.system.speed_meter import SpeedMeter
from ariacluster_node.tasks.listings import file_spec
from ariacluster_node.worker.attempt_results import download_failed
from ariacluster_node.worker.publish_plan import page_message

MAX_LARGE_FILES = 4
"""Maximum number of a group's files that aria2 downloads at a time. Each may have several connections."""

MAX_HUB_MIRROR_FILES = 64
"""Replaces `MAX_LARGE_FILES` for a group that the Hugging Face mirror has added.

A program is waiting for each file of such a group, and asks for eight at a time.
"""

MAX_REQUESTS = 64
"""Maximum number of concurrent requests for a group's small files, over all its servers. Each may hold a file in memory."""

FAILURES_TO_HOLD = 16
"""After this many files in a row find their server busy, unreachable or refusing the login, no more are requested there."""

MAX_HUB_HTTP_BYTES = 50 * 10**9
"""The size above which Hugging Face may refuse to send a file over HTTP, with status 400.

Its own client doesn't try HTTP for such files, although some of them work.
"""

FILE_GID_PREFIX = "f11e0f11e0"
"""The start of the aria2 GIDs that are used for files of groups.

It tells these downloads from tasks, whose ids are random, even while they are being added or removed.
"""

_FILE_NUMBERS = itertools.count()

_SPEED_LIMIT = "max-download-limit"

_LOST = Download(gid="", status="error", error_code=error_codes.UNKNOWN_ERROR, error_message="failure.aria2_stopped")
"""The status used for a file that aria2 no longer has after a restart. Its error makes the file resume on the next try."""


class Held(Exception):
    """Raised for a file that was not requested, because its server is on hold after `error`."""

    def __init__(self, error: GatewayError) -> None:
        super().__init__(error.message)
        self.error = error


class Downloaded(NamedTuple):
    """A completely downloaded file of a group that has not been published yet."""

    content: bytes | Path
    """The bytes of a small file, or the path of a large one that is flushed to the staging folder."""
    validator: str = ""
    """The ETag or Last-Modified of the response; empty if there was none."""
    modified: int = 0
    """The modification time for a small file, as in `SmallFile.modified`."""
    content_id: str = ""
    """See `ManifestFile.content_id`."""
    digests: Mapping[int, bytes] = {}
    """See `PublishRequest.digests`."""


@dataclass(frozen=True)
class OriginContext:
    """The services that all groups of a node share."""

    aria2: Downloader
    small_files: SmallFileClients
    origin_probe: OriginProbe
    storage: DownloadStorage
    settings: Callable[[], ClusterSettings]
    on_change: Callable[[], None]
    """Called when a group has changed, so that the worker polls the downloads soon."""
    hub_access: HubAccess
    logins: RememberedLogins
    default_hub: str
    """The value of `HF_ENDPOINT` in this node's environment."""


class _Scopes(NamedTuple):
    """The server and the server's folder that a file is in. Either can be put on hold, which stops requests to it."""

    server: str
    folder: str
    """The file's folder on that server. A refused login holds only this folder, because it may be valid for others."""


@dataclass
class _LargeFile:
    """A file that aria2 downloads."""

    number: int
    entry: Entry
    is_resumed: bool
    """Whether an earlier try has left partial data."""
    status: Download | None = None
    """aria2's status at the last poll; None before the first one."""
    speed_limit: int = 0
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class GroupOrigin:
    """Downloads the files of a group from their servers, for one attempt of the group."""

    def __init__(
        self, context: OriginContext, job: Job, reserve: Callable[[int, int, bool, int], Awaitable[None]]
    ) -> None:
        """`reserve` claims disk space for a large file. It gets the file's number, then the arguments of `Job.reserve`."""
        assert job.group is not None
        self.large_files: dict[str, _LargeFile] = {}
        """The files that aria2 is downloading now, by their GID in aria2."""
        self.unpublished_bytes = 0
        """Bytes that are downloaded but not published yet. The caller subtracts the size of each file that it publishes."""
        self.uncounted_bytes = 0
        """Downloaded bytes that a relay or an earlier attempt has fetched, or that count in `small_bytes`."""
        self.small_bytes = 0
        """The bytes of small files that have arrived from the server. They count at once, and not when their file is whole."""
        self.node_limit = 0
        """The group's part of the node's speed limit for small files, in bytes/s; 0 for none."""
        self.requests = 0
        """The number of requests for small files that are in progress."""
        self.options: Mapping[str, str] = live_options(job.group.spec.options)
        """The group's current values of the aria2 options that can change while it runs."""
        self.received = SpeedMeter()
        """Measures the speed at which small files arrive."""
        self._context = context
        self._job = job
        self._reserve = reserve
        self._group = job.group
        self._throttle = Throttle(lambda: min(filter(None, (self.node_limit, self._limit_for_each())), default=0))
        self.is_for_hub_mirror = job.group.is_for_hub_mirror
        self._max_large_files = MAX_HUB_MIRROR_FILES if self.is_for_hub_mirror else MAX_LARGE_FILES
        self._large_slots = asyncio.Semaphore(self._max_large_files)
        self._large_files_done = 0
        self._has_repeatable_file = False
        self._queued: dict[int, asyncio.Timeout] = {}
        """The files that wait for their turn, by number, each with the timeout that ends its wait."""
        self._asked_for: set[int] = set()
        """The numbers of the unfinished files that have skipped the queue for a reader."""
        self._request_slots = asyncio.Semaphore(MAX_REQUESTS)
        self._connection_slots: dict[str, asyncio.Semaphore | None] = {}
        self._clients: dict[str, SmallFileClient] = {}
        self._failures: Counter[str] = Counter()
        """The number of refusals in a row, by server or folder (`_Scopes`)."""
        self._holds: dict[str, GatewayError] = {}
        """The servers and folders that get no more requests in this attempt, each with the error that caused this."""

    @property
    def speed(self) -> int:
        """The download speed of all small and large files together, in bytes per second."""
        return self.received.speed + sum(file.status.speed for file in self.large_files.values() if file.status)

    @property
    def connections(self) -> int:
        """The number of connections in use for small and large files together."""
        return self.requests + sum(file.status.connections for file in self.large_files.values() if file.status)

    @property
    def is_repeatable(self) -> bool:
        """Whether another node could continue the group; see `Download.is_repeatable`.

        The links of a named list may work only once. Those that a server has listed work again, and one large file shows
        whether that server sends ranges.
        """
        return bool(self._group.spec.urls) and (self._has_repeatable_file or not self.large_files)

    async def detail(self) -> Detail:
        """Return aria2's details of all large files in progress, combined as if they were one download."""
        files, servers = [], list[tuple[str, int]]()
        nodes: dict[str, tuple[int, int]] = {}
        # The requests go out together, because aria2 answers only between its syncs.
        details = await asyncio.gather(*(self._detail_of(gid, file) for gid, file in self.large_files.items()))
        for detail in filter(None, details):
            [running] = detail.files
            available = next_gap(pieces_of(detail), detail.piece_length, running)
            files.append(replace(running, available=available, segments=segments_of(detail)))
            servers += detail.servers
            for node, (downloaded, speed) in detail.nodes.items():
                before = nodes.get(node, (0, 0))
                nodes[node] = before[0] + downloaded, before[1] + speed
        return Detail(files=tuple(files), servers=tuple(servers), nodes=nodes)

    def gid_of(self, number: int) -> str:
        """Return the aria2 GID of the file with this number; empty unless aria2 is downloading the file."""
        return next((gid for gid, file in self.large_files.items() if file.number == number), "")

    async def file_detail(self, number: int) -> Detail | None:
        """Return the details of one file for its reader; None unless aria2 is downloading it.

        A file of a model that waits for its turn starts at once, because the hub mirror would otherwise download it again.
        """
        if self._group.is_model and number in self._queued and len(self._asked_for) < MAX_HUB_MIRROR_FILES:
            self._asked_for.add(number)
            self._queued.pop(number).reschedule(0)
        gid = self.gid_of(number)
        return await self._detail_of(gid, self.large_files[gid]) if gid else None

    async def last_file_detail(self, number: int) -> Detail | None:
        """Return `Downloader.last_detail` of one file."""
        gid = self.gid_of(number)
        return self._in_group(self.large_files[gid], await self._context.aria2.last_detail(gid)) if gid else None

    async def _detail_of(self, gid: str, file: _LargeFile) -> Detail | None:
        return self._in_group(file, await self._context.aria2.detail(gid))

    def _in_group(self, file: _LargeFile, detail: Detail | None) -> Detail | None:
        """Return aria2's details, in which the file has the path, name and number that it has in the group."""
        if detail is None or not detail.files:
            return None
        running = replace(
            detail.files[0],
            path=f"{_folder_of(file.number, file.entry)}/{detail.files[0].path}",
            name=f"{self._group.spec.out}/{file.entry.path}",
            number=file.number,
            changed_at=file.entry.changed_at,
        )
        return replace(detail, files=(running,))

    async def download(self, number: int, entry: Entry, has_room: asyncio.Event, *, has_failed: bool) -> Downloaded:
        """Download one file of the group, and retry it as long as that may help.

        Raises `GatewayError` if the file is given up, and `Held` if its server is on hold.

        Args:
            has_room: Set while there is memory for more small files. Their requests wait for it.
            has_failed: Whether an earlier attempt has given this file up. If so, another failure says nothing about the
                server.
        """
        tries: Task | None = None
        origin = origin_of(entry.url)
        scopes = _Scopes(origin, f"{origin}/{posixpath.dirname(entry.path)}")
        while True:
            try:
                with keeping_cancellation():
                    file = await self._fetch(number, entry, scopes, has_room, tries)
            except GatewayError as error:
                # The hub mirror stores no empty files, but a model that has one must complete without the internet.
                if (entry.size, entry.checksum) == (0, EMPTY_BLOB):
                    return Downloaded(b"")
                if error.code == error_codes.LOGIN_WITHHELD:
                    self._holds[scopes.server] = error
                    raise Held(error) from None
                if error.kind in error_codes.SERVER_PROBLEMS or error.code == error_codes.LOGIN_FAILED:
                    scope = scopes.folder if error.code == error_codes.LOGIN_FAILED else scopes.server
                    self._count_refusal(scope, error, is_news=not has_failed)
                    raise
                tries = await self._wait_for_next_try(tries or self._task_for(entry), entry, error)
            else:
                for scope in scopes:
                    self._failures.pop(scope, None)
                return file

    async def _fetch(
        self, number: int, entry: Entry, scopes: _Scopes, has_room: asyncio.Event, tries: Task | None
    ) -> Downloaded:
        """Make one try to download a file. aria2 gets the large ones, and those that have skipped the queue."""
        try:
            file = await self._fetch_small(number, entry, scopes, has_room)
            if file is None and number not in self._asked_for:
                file = await self._fetch_large(number, entry, scopes, tries)
            return file or await self._run_large(number, entry, scopes, tries)
        finally:
            self._asked_for.discard(number)

    @asynccontextmanager
    async def _in_queue(self, number: int) -> AsyncIterator[None]:
        """Wrap the block in which a file waits for its turn. The block is left early if a reader asks for the file."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as self._queued[number]:
                try:
                    yield
                finally:
                    self._queued.pop(number, None)

    def _task_for(self, entry: Entry) -> Task:
        """Return a stand-in task for a single file, so that the retry rules for tasks can be applied to the file."""
        spec = file_spec(self._group.spec, entry)
        return Task(id=self._group.id, spec=spec, seq=0, size=entry.size or 0, created_at=0, updated_at=0)

    def _count_refusal(self, scope: str, error: GatewayError, *, is_news: bool) -> None:
        """Count a refusal by a server or folder, and put it on hold after too many in a row or if it asks to wait.

        `is_news` is False if the file has failed before. Its refusal is not counted then.
        """
        if is_news:
            self._failures[scope] += 1
        is_asked_to_wait = error.retry_after or http_status_in(error.message) == 429
        if is_asked_to_wait or self._failures[scope] >= FAILURES_TO_HOLD:
            self._holds[scope] = error

    def _check_holds(self, scopes: _Scopes) -> None:
        for scope in scopes:
            if scope in self._holds:
                raise Held(self._holds[scope])

    async def _wait_for_next_try(self, tries: Task, entry: Entry, error: GatewayError) -> Task:
        """Sleep until a failed file may be requested again. Raises `GatewayError` if the file must be given up.

        `tries` is the file's stand-in task (`_task_for`) with its earlier failures. It is returned with `error` added.
        """
        fetched = error.fetched if isinstance(error, _Interrupted) else 0
        failure = Failure(
            attempt=0, node="", at=0, kind=error.kind, code=error.code, message=error.message, fetched=fetched
        )
        is_final = error.kind in (FailureKind.LINK, FailureKind.NODE)
        is_retryable = error_codes.meaning_of(error.code, error.message).retryable and not is_final
        step = retry.next_attempt(tries, failure, is_retryable, random.random(), settings=self._context.settings())
        if isinstance(step, retry.GiveUp):
            raise GatewayError(error.code, with_advice(self._group, entry, error.code, step.reason), kind=error.kind)
        await asyncio.sleep(step.not_before / 1000)
        counted = tries.failed_attempts + retry.counts_as_attempt(tries, failure)
        return replace(tries, failures=(*tries.failures, failure), failed_attempts=counted)

    def _connection_slot(self, origin: str) -> AbstractAsyncContextManager[object]:
        """Return a context manager that waits for and holds one of the connections that the group may have to this server."""
        if origin not in self._connection_slots:
            limit = self._group.connections or self._context.settings().limit_of(origin)
            self._connection_slots[origin] = asyncio.Semaphore(limit) if limit > 0 else None
        return self._connection_slots[origin] or nullcontext()

    def _limit_for_each(self) -> int:
        """Return the share of the group's speed limit for one large file, in bytes/s; 0 for no limit.

        All small files together get one such share, too.
        """
        try:
            limit = int(aria2_options.size().normalize(self.options.get(_SPEED_LIMIT, "0")))
        except ValueError:
            return 0
        return max(1, limit // max(1, len(self.large_files) + bool(self.requests))) if limit else 0

    # -- small files ------------------------------------------------------------------------------------------------

    async def _fetch_small(
        self, number: int, entry: Entry, scopes: _Scopes, has_room: asyncio.Event
    ) -> Downloaded | None:
        """Fetch a small file into memory.

        Return None if the file must be left to aria2, for example because it is too large.
        """
        if (entry.size or 0) > MAX_SMALL_BYTES:
            return None
        async with AsyncExitStack() as slots:
            async with self._in_queue(number):
                await slots.enter_async_context(self._connection_slot(scopes.server))
                connection = await slots.enter_async_context(self._client_for(entry, scopes.server).connection())
                await slots.enter_async_context(self._request_slots)
                await has_room.wait()
            if number in self._asked_for:
                return None
            self._check_holds(scopes)
            self.requests += 1
            try:
                file = await connection.fetch(entry)
            finally:
                self.requests -= 1
        if file is None:
            return None
        self.unpublished_bytes += len(file.data)
        self.uncounted_bytes += len(file.data)
        return Downloaded(file.data, file.validator, file.modified)

    def _on_received(self, length: int, is_relayed: bool) -> None:
        self.received.count(length)
        self.small_bytes += 0 if is_relayed else length

    def _client_for(self, entry: Entry, origin: str) -> SmallFileClient:
        """Return the HTTP client for a small file.

        All files of a folder share one client. A named list has one for each combination of server, headers, options and
        secrets.
        """
        spec = self._group.spec
        # A client keeps the cookies that a login has earned, so links share one only if they have the same secrets.
        key = "" if spec.urls else repr((origin, entry.headers, entry.options, secrets_in_link(entry.url)))
        if key not in self._clients:
            # The shared client gets the link without its login, which must not be sent for the other links of the list.
            if not spec.urls:
                spec = replace(self._valid_spec(entry), urls=(without_login(entry.url),), checksum=None, listed=None)
            request = ClientRequest(self._group.id, spec, self._job.local_servers, self._throttle, self._on_received)
            self._clients[key] = self._context.small_files(request)
            drop_oldest(self._clients, MAX_OPEN_FILES)
        return self._clients[key]

    def _valid_spec(self, entry: Entry) -> TaskSpec:
        """Return the validated request for one file, or raise `GatewayError`. A listing is untrusted input, like the state."""
        spec = file_spec(self._group.spec, entry)
        try:
            task_validation.check_before_download(self._group.id, spec)
        except InvalidInput as error:
            raise GatewayError(error_codes.BAD_OPTION, error.message) from None
        return spec

    # -- large files ------------------------------------------------------------------------------------------------

    async def _fetch_large(self, number: int, entry: Entry, scopes: _Scopes, tries: Task | None) -> Downloaded | None:
        """Wait for a slot, and download the file with aria2. Return None if a reader asks for the file before it has a slot.

        A server that says it is busy may only have had too many connections; FTP servers often allow two. So each such
        refusal takes one slot away from the group, until one is left, and the file waits for a slot again. With one slot
        left, the file is retried only if another file has been completed meanwhile.
        """
        while True:
            done_before, has_slot, is_slot_lost = self._large_files_done, False, False
            async with self._in_queue(number):
                has_slot = await self._large_slots.acquire()
            if not has_slot:
                return None
            try:
                file = await self._run_large(number, entry, scopes, tries)
            except _Interrupted as error:
                if error.kind is not FailureKind.THROTTLED or error.retry_after:
                    raise
                if self._max_large_files > 1:
                    self._max_large_files -= 1
                    is_slot_lost = True
                elif self._large_files_done == done_before:
                    raise
            else:
                self._large_files_done += 1
                return file
            finally:
                if not is_slot_lost:
                    self._large_slots.release()

    async def _run_large(self, number: int, entry: Entry, scopes: _Scopes, tries: Task | None) -> Downloaded:
        """Make one try to download a file with aria2, unless its staging folder has the complete file already."""
        storage, name = self._context.storage, _folder_of(number, entry)
        task = replace(tries or self._task_for(entry), spec=self._valid_spec(entry))
        async with self._connection_slot(scopes.server):
            if kept := await storage.finish_file(task.id, name, None):
                size = (await in_thread("storage.cannot_prepare", kept.stat)).st_size
                self.unpublished_bytes += size
                self.uncounted_bytes += size
                return Downloaded(kept)
            self._check_holds(scopes)
            last = task.failures[-1] if task.failures else None
            starts_over = last is not None and error_codes.meaning_of(last.code, last.message).restart
            folder = await storage.open_file(task.id, name, discard_existing=starts_over)
            if not starts_over:
                await storage.adopt_followed(task.id, number, name)
            is_resumed = await in_thread("storage.cannot_prepare", lambda: any(folder.iterdir()))
            job = replace(self._job_for(task, folder, scopes.server), reserve=partial(self._reserve, number))
            download = await self._run_job(job, _LargeFile(number, entry, is_resumed))
        if download.status != "complete":
            failure = download_failed(task, download)
            raise _Interrupted(failure.code, failure.message, failure.kind, failure.retry_after, download.completed)
        if objection := page_message(task, download.page, is_index=False, obstacle=download.obstacle):
            raise GatewayError(error_codes.WHOLE_PAGE, objection)
        if not download.files or not (kept := await storage.finish_file(task.id, name, download.files[0].path)):
            raise GatewayError(error_codes.BAD_OPTION, "storage.no_file")
        self.unpublished_bytes += (await in_thread("storage.cannot_prepare", kept.stat)).st_size
        return Downloaded(kept, download.validator, content_id=download.files[0].content_id, digests=download.digests)

    def _job_for(self, task: Task, folder: Path, origin: str) -> Job:
        spec, mirror = task.spec, retry.mirror_to_try(task)
        return Job(
            gid=f"{FILE_GID_PREFIX}{next(_FILE_NUMBERS) % (1 << 24):06x}",
            group_id=task.id,
            folder_spec=self._group.spec if self._group.spec.urls else None,
            urls=(mirror,) if mirror else spec.urls,
            folder=folder,
            out=spec.out,
            options={**spec.options, **retry.connection_options(task)},
            headers=spec.headers,
            checksum=spec.checksum,
            listed=spec.listed,
            connections=1 if self._connection_slots[origin] else 0,
            size=task.size,
            local_servers=self._job.local_servers,
            may_use_logins=spec.may_use_logins,
        )

    async def _run_job(self, job: Job, file: _LargeFile) -> Download:
        """Add a job to aria2, and return its final status once aria2 has ended it and released its file."""
        aria2 = self._context.aria2
        try:
            [refusal] = await aria2.add_all([job])
            if refusal is not None:
                code = error_codes.BAD_OPTION if isinstance(refusal, InvalidInput) else error_codes.UNFINISHED
                raise GatewayError(code, refusal.message)
            self.large_files[job.gid] = file
            self._context.on_change()
            await file.ended.wait()
        finally:
            self.large_files.pop(job.gid, None)
            self.unpublished_bytes -= file.status.completed if file.status else 0
            await finish(aria2.remove_all([job.gid]))
        assert file.status is not None
        return file.status

    async def observe(self, downloads: Mapping[str, Download], added: Mapping[str, _LargeFile]) -> None:
        """Update the progress of the large files from a poll of aria2, and adjust their speed limits.

        `added` is a copy of `large_files` from before the poll began. Files that were added later may be missing from
        `downloads` without being lost.
        """
        for gid, file in added.items():
            if gid not in self.large_files or file.ended.is_set():
                continue
            before = file.status or Download(gid=gid, status="waiting")
            status = file.status = downloads.get(gid, _LOST)
            self._has_repeatable_file |= status.is_repeatable
            self.unpublished_bytes += status.completed - before.completed
            if file.is_resumed and not before.completed:  # The first bytes that aria2 reports are from an earlier try.
                self.uncounted_bytes += status.completed
            else:
                self.uncounted_bytes += max(0, status.relayed_bytes - before.relayed_bytes)
            if status.status in ("complete", "error", "removed"):
                file.ended.set()
            elif file.speed_limit != (limit := self._limit_for_each()):
                file.speed_limit = limit
                await self._context.aria2.change_options(gid, {**self.options, _SPEED_LIMIT: str(limit)})


def _folder_of(number: int, entry: Entry) -> str:
    """Return the name of a large file's subfolder in the staging folder.

    The name includes the file's version, so that another version never resumes from the same partial data.
    """
    return f"{number}-{entry.changed_at}"


class _Interrupted(GatewayError):
    """Raised when aria2's download of a large file has failed after `fetched` bytes."""

    def __init__(self, code: int, reason: str, kind: FailureKind, retry_after: int, fetched: int) -> None:
        super().__init__(code, reason, kind=kind, retry_after=retry_after)
        self.fetched = fetched


def with_advice(group: Task, entry: Entry, code: int, reason: str) -> str:
    """Return the error of a file, with what the user can do about it."""
    can_sync = group.spec.urls and not group.is_for_hub_mirror
    if can_sync and code == error_codes.NOT_FOUND:
        # A sync keeps a deleted file in the group if a user has edited it, or a node that is off may have it.
        options = exclude_options([short_pattern_for(entry.path)])
        return message("failure.sync_or_exclude", error=reason, id=group.id, options=options)
    if can_sync and code in (error_codes.WRONG_SIZE, error_codes.WRONG_CHECKSUM):
        return message("failure.sync", error=reason, id=group.id)
    if (entry.size or 0) > MAX_HUB_HTTP_BYTES and http_status_in(reason) == 400:
        return message("failure.hub_size", error=reason)
    return reason
