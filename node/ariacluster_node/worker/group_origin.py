"""Download the files of a group from their servers: small ones with the node's own client, the others with aria2.

Each file is tried again by the rules of `retry`. A server that is busy or unreachable is not: after a few such files, its
others are held until the next attempt of the task.
"""

import asyncio
import itertools
import posixpath
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.credential_detection import secrets_in_link, without_login
from ariacluster.domain import aria2_options, task_validation
from ariacluster.domain.aria2_options import live_options
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.listing import Entry
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Failure, FailureKind, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster_node.aria2.interface import Detail, Download, Downloader, Job
from ariacluster_node.files.running_files import next_gap, pieces_of
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.interface import MAX_SMALL_BYTES, ClientRequest, SmallFileClient, SmallFileClients
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.state.origin_servers import origin_of
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.interface import DownloadStorage
from ariacluster_node.system.concurrency import Throttle, finish
from ariacluster_node.system.speed_meter import SpeedMeter
from ariacluster_node.tasks.listings import file_spec
from ariacluster_node.worker.attempt_results import download_failed, page_message

MAX_LARGE_FILES = 4
"""Files that aria2 downloads at a time. Each may have several connections."""

MAX_MIRRORED_FILES = 64
"""The same for a download of the mirror. A program waits for each of its files, and asks for eight at a time."""

MAX_REQUESTS = 64
"""Requests for small files over all servers of a named list. Each may hold a file in memory."""

MAX_OPEN_FILES = 512
"""Files that are being fetched, or wait for a connection or their next try."""

FAILURES_TO_HOLD = 16
"""Files in a row that must find their server busy, unreachable or locked before its other files are held."""

MAX_HUB_HTTP_BYTES = 50 * 10**9
"""Hugging Face's own client doesn't try HTTP for a larger file. Some of them work, and others get status 400."""

FILE_GID_PREFIX = "f11e0f11e0"
"""Tells the files of groups from tasks in aria2, also while they are being added or removed. Task ids are random."""

_FILE_NUMBERS = itertools.count()

_SPEED_LIMIT = "max-download-limit"

_LOST = Download(gid="", status="error", error_code=retry.UNKNOWN_ERROR, error_message="failure.aria2_stopped")
"""Stands in for a download that a restarted aria2 no longer has. This error makes the file resume."""


class Held(Exception):
    """A file was not requested, because `error` concerns its whole server."""

    def __init__(self, error: GatewayError) -> None:
        super().__init__(error.message)
        self.error = error


class Downloaded(NamedTuple):
    """A complete file, in memory or synced to the staging folder. Other fields as in `SmallFile`."""

    content: bytes | Path
    validator: str = ""
    modified: int = 0


@dataclass(frozen=True)
class OriginContext:
    """The services that all groups of a node share."""

    aria2: Downloader
    small_files: SmallFileClients
    storage: DownloadStorage
    settings: Callable[[], ClusterSettings]
    on_change: Callable[[], None]
    """Called when a group needs a poll."""


class _Scopes(NamedTuple):
    """The keys under which a file can be held."""

    server: str
    folder: str
    """A login may be wrong for only one folder of a server."""


@dataclass
class _LargeFile:
    """A file that aria2 downloads."""

    number: int
    entry: Entry
    is_resumed: bool
    status: Download | None = None
    speed_limit: int = 0
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class GroupOrigin:
    """Downloads for one attempt, which `job` describes."""

    def __init__(self, context: OriginContext, job: Job, reserve: Callable[[int, int, bool], Awaitable[None]]) -> None:
        """`reserve` claims disk space for a large file. It gets the file's number, then the arguments of `Job.reserve`."""
        assert job.group is not None
        self.large_files: dict[str, _LargeFile] = {}
        """By their GID in aria2."""
        self.unpublished_bytes = 0
        """Bytes of files that are under way or have been returned. The caller subtracts those that it has published."""
        self.uncounted_bytes = 0
        """Bytes that this node has not fetched now, because a relay or an earlier attempt has."""
        self.node_limit = 0
        """The group's part of the node's speed limit for small files, in bytes/s; 0 for none."""
        self.requests = 0
        """Requests for small files that are under way."""
        self.options: Mapping[str, str] = live_options(job.group.spec.options)
        self.received = SpeedMeter()
        """Measures small files."""
        self._context = context
        self._job = job
        self._reserve = reserve
        self._group = job.group
        self._throttle = Throttle(lambda: min(filter(None, (self.node_limit, self._limit_for_each())), default=0))
        self.is_mirrored = job.group.is_mirrored
        self._max_large_files = MAX_MIRRORED_FILES if self.is_mirrored else MAX_LARGE_FILES
        self._large_slots = asyncio.Semaphore(self._max_large_files)
        self._large_files_done = 0
        self._request_slots = asyncio.Semaphore(MAX_REQUESTS)
        self._connection_slots: dict[str, asyncio.Semaphore | None] = {}
        self._clients: dict[str, SmallFileClient] = {}
        self._failures: Counter[str] = Counter()
        self._holds: dict[str, GatewayError] = {}

    @property
    def speed(self) -> int:
        """Bytes per second."""
        return self.received.speed + sum(file.status.speed for file in self.large_files.values() if file.status)

    @property
    def connections(self) -> int:
        return self.requests + sum(file.status.connections for file in self.large_files.values() if file.status)

    async def detail(self) -> Detail:
        """Return the details of the large files that are under way, as those of one download."""
        files, servers = [], list[tuple[str, int]]()
        nodes: dict[str, tuple[int, int]] = {}
        for gid, file in list(self.large_files.items()):
            if (detail := await self._detail_of(gid, file)) is None:
                continue
            [running] = detail.files
            files.append(replace(running, available=next_gap(pieces_of(detail), detail.piece_length, running)))
            servers += detail.servers
            for node, (downloaded, speed) in detail.nodes.items():
                before = nodes.get(node, (0, 0))
                nodes[node] = before[0] + downloaded, before[1] + speed
        return Detail(files=tuple(files), servers=tuple(servers), nodes=nodes)

    def gid_of(self, number: int) -> str:
        """Return the GID of a file that aria2 is downloading; else empty."""
        return next((gid for gid, file in self.large_files.items() if file.number == number), "")

    async def file_detail(self, number: int) -> Detail | None:
        """Return the details of one file; None unless aria2 is downloading it."""
        gid = self.gid_of(number)
        return await self._detail_of(gid, self.large_files[gid]) if gid else None

    async def _detail_of(self, gid: str, file: _LargeFile) -> Detail | None:
        """Return aria2's details, in which the file has the path, name and number that it has in the group."""
        detail = await self._context.aria2.detail(gid)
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
        """Download a file, and try again if that may help. No request starts unless memory `has_room`.

        `has_failed`: an earlier attempt has given it up, so its failure says nothing about the server. Raises `GatewayError`
        and `Held`.
        """
        tries: Task | None = None
        origin = origin_of(entry.url)
        scopes = _Scopes(origin, f"{origin}/{posixpath.dirname(entry.path)}")
        while True:
            try:
                file = await self._fetch_small(entry, scopes, has_room)
                if file is None:
                    file = await self._fetch_large(number, entry, scopes, tries)
            except GatewayError as error:
                if error.kind in retry.SERVER_PROBLEMS or error.code == retry.LOGIN_FAILED:
                    scope = scopes.folder if error.code == retry.LOGIN_FAILED else scopes.server
                    self._count_refusal(scope, error, is_news=not has_failed)
                    raise
                tries = await self._wait_for_next_try(tries or self._task_for(entry), entry, error)
            else:
                for scope in scopes:
                    self._failures.pop(scope, None)
                return file

    def _task_for(self, entry: Entry) -> Task:
        """Return the file as a task of its own, for the rules that apply to one."""
        spec = file_spec(self._group.spec, entry)
        return Task(id=self._group.id, spec=spec, seq=0, size=entry.size or 0, created_at=0, updated_at=0)

    def _count_refusal(self, scope: str, error: GatewayError, *, is_news: bool) -> None:
        self._failures[scope] += is_news
        is_asked_to_wait = error.retry_after or retry.details_of(error.message).get("status") == "429"
        if is_asked_to_wait or self._failures[scope] >= FAILURES_TO_HOLD:
            self._holds[scope] = error

    def _check_holds(self, scopes: _Scopes) -> None:
        for scope in scopes:
            if scope in self._holds:
                raise Held(self._holds[scope])

    async def _wait_for_next_try(self, tries: Task, entry: Entry, error: GatewayError) -> Task:
        """Return `tries` with this failure once the file may be requested again. Raise `GatewayError` if it may not."""
        fetched = error.fetched if isinstance(error, _Interrupted) else 0
        failure = Failure(
            attempt=0, node="", at=0, kind=error.kind, code=error.code, message=error.message, fetched=fetched
        )
        is_final = error.kind in (FailureKind.LINK, FailureKind.NODE)
        is_retryable = retry.cause(error.code, error.message).retryable and not is_final
        step = retry.next_attempt(tries, failure, is_retryable, random.random(), settings=self._context.settings())
        if isinstance(step, retry.GiveUp):
            raise GatewayError(error.code, with_advice(self._group, entry, error.code, step.reason), kind=error.kind)
        await asyncio.sleep(step.not_before / 1000)
        counted = tries.failed_attempts + retry.counts_as_attempt(tries, failure)
        return replace(tries, failures=(*tries.failures, failure), failed_attempts=counted)

    def _connection_slot(self, origin: str) -> AbstractAsyncContextManager[object]:
        """Wait for one of the connections that the limit for this server leaves to the group."""
        if origin not in self._connection_slots:
            limit = self._group.connections or self._context.settings().limit_of(origin)
            self._connection_slots[origin] = asyncio.Semaphore(limit) if limit > 0 else None
        return self._connection_slots[origin] or nullcontext()

    def _limit_for_each(self) -> int:
        """Divide the group's speed limit between its large files, and its small ones together."""
        try:
            limit = int(aria2_options.size().normalize(self.options.get(_SPEED_LIMIT, "0")))
        except ValueError:
            return 0
        return max(1, limit // max(1, len(self.large_files) + bool(self.requests))) if limit else 0

    # -- small files ------------------------------------------------------------------------------------------------

    async def _fetch_small(self, entry: Entry, scopes: _Scopes, has_room: asyncio.Event) -> Downloaded | None:
        """Return None if the file is a job for aria2."""
        if (entry.size or 0) > MAX_SMALL_BYTES:
            return None
        async with (
            self._connection_slot(scopes.server),
            self._client_for(entry, scopes.server).connection() as connection,
            self._request_slots,
        ):
            await has_room.wait()
            self._check_holds(scopes)
            self.requests += 1
            try:
                file = await connection.fetch(entry)
            finally:
                self.requests -= 1
        if file is None:
            return None
        self.unpublished_bytes += len(file.data)
        self.uncounted_bytes += len(file.data) if file.is_relayed else 0
        return Downloaded(file.data, file.validator, file.modified)

    def _client_for(self, entry: Entry, origin: str) -> SmallFileClient:
        """Return the client for a file. A folder has one client, and a named list one for each server and request."""
        spec = self._group.spec
        # A client keeps the cookies that a login has earned, so links share one only if they have the same secrets.
        key = "" if spec.urls else repr((origin, entry.headers, entry.options, secrets_in_link(entry.url)))
        if key not in self._clients:
            if not spec.urls:  # The login of one link is not meant for the others.
                spec = replace(self._valid_spec(entry), urls=(without_login(entry.url),), checksum=None, listed=None)
            request = ClientRequest(self._group.id, spec, self._job.local_servers, self._throttle, self.received.count)
            self._clients[key] = self._context.small_files(request)
            drop_oldest(self._clients, MAX_OPEN_FILES)
        return self._clients[key]

    def _valid_spec(self, entry: Entry) -> TaskSpec:
        """Return the request for one file. A listing is untrusted input, like the state."""
        spec = file_spec(self._group.spec, entry)
        try:
            task_validation.check_before_download(self._group.id, spec)
        except InvalidInput as error:
            raise GatewayError(retry.BAD_OPTION, error.message) from None
        return spec

    # -- large files ------------------------------------------------------------------------------------------------

    async def _fetch_large(self, number: int, entry: Entry, scopes: _Scopes, tries: Task | None) -> Downloaded:
        """Wait for a slot, and download the file with aria2.

        A busy server may only have had too many connections; FTP servers often allow two. So its refusal costs the group one
        slot, down to the last. After that, the file queues again as long as others arrive.
        """
        while True:
            done_before, is_slot_lost = self._large_files_done, False
            await self._large_slots.acquire()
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
            starts_over = last is not None and retry.cause(last.code, last.message).restart
            folder = await storage.open_file(task.id, name, discard_existing=starts_over)
            is_resumed = await in_thread("storage.cannot_prepare", lambda: any(folder.iterdir()))
            job = replace(self._job_for(task, folder, scopes.server), reserve=partial(self._reserve, number))
            download = await self._run_job(job, _LargeFile(number, entry, is_resumed))
        if download.status != "complete":
            failure = download_failed(task, download)
            raise _Interrupted(failure.code, failure.message, failure.kind, failure.retry_after, download.completed)
        if objection := page_message(task, download.page, is_index=False):
            raise GatewayError(retry.WHOLE_PAGE, objection)
        if not download.files or not (kept := await storage.finish_file(task.id, name, download.files[0].path)):
            raise GatewayError(retry.BAD_OPTION, "storage.no_file")
        self.unpublished_bytes += (await in_thread("storage.cannot_prepare", kept.stat)).st_size
        return Downloaded(kept, download.validator)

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
            in_order=self._job.in_order,
            local_servers=self._job.local_servers,
        )

    async def _run_job(self, job: Job, file: _LargeFile) -> Download:
        """Return the download once aria2 has ended it and released its file."""
        aria2 = self._context.aria2
        try:
            [refusal] = await aria2.add_all([job])
            if refusal is not None:
                code = retry.BAD_OPTION if isinstance(refusal, InvalidInput) else retry.UNFINISHED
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
        """Take the result of a poll of aria2. `added`: the `large_files` from before that poll began."""
        for gid, file in added.items():
            if gid not in self.large_files or file.ended.is_set():
                continue
            before = file.status or Download(gid=gid, status="waiting")
            status = file.status = downloads.get(gid, _LOST)
            self.unpublished_bytes += status.completed - before.completed
            is_old = file.is_resumed and not before.completed
            self.uncounted_bytes += status.completed if is_old else max(0, status.relayed_bytes - before.relayed_bytes)
            if status.status in ("complete", "error", "removed"):
                file.ended.set()
            elif file.speed_limit != (limit := self._limit_for_each()):
                file.speed_limit = limit
                await self._context.aria2.change_options(gid, {**self.options, _SPEED_LIMIT: str(limit)})


def _folder_of(number: int, entry: Entry) -> str:
    """Return the name of a large file's folder in the staging folder. Another version must not resume it."""
    return f"{number}-{entry.changed_at}"


class _Interrupted(GatewayError):
    """A large file has failed after `fetched` bytes."""

    def __init__(self, code: int, reason: str, kind: FailureKind, retry_after: int, fetched: int) -> None:
        super().__init__(code, reason, kind=kind, retry_after=retry_after)
        self.fetched = fetched


def with_advice(group: Task, entry: Entry, code: int, reason: str) -> str:
    """Return the error of a file, with what the user can do about it."""
    if group.spec.urls and code in (retry.WRONG_SIZE, retry.WRONG_CHECKSUM, retry.NOT_FOUND):
        return message("failure.sync", error=reason, id=group.id)
    if (entry.size or 0) > MAX_HUB_HTTP_BYTES and retry.details_of(reason).get("status") == "400":
        return message("failure.hub_size", error=reason)
    return reason
