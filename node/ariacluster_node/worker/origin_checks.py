"""Slow checks beside the worker's rounds: has a file changed at its origin, has its link expired, has it reached the disk?

A link is requested only if some node has bytes of its file. Until then aria2 makes all requests, because any link may work
only once.
"""

import asyncio
from collections.abc import Callable, Collection
from enum import Enum
from typing import NamedTuple

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Task, TaskSpec
from ariacluster.domain.task_validation import is_document
from ariacluster_node.aria2 import error_pages, http_validators
from ariacluster_node.aria2.origin_probe import OriginProbe, Probe
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.storage.interface import DownloadStorage, PublishRequest
from ariacluster_node.worker.reconcile import content_hash

log = structlog.get_logger()

CHECK_TIMEOUT_S = 5.0
"""Seconds to wait for a server. Without an answer, the task continues unchecked."""

MAX_CONCURRENT_CHECKS = 16
"""Concurrent checks that send requests."""


class CheckKind(Enum):
    """Purpose of a check."""

    START = "has the file changed since the partial download?"
    SOURCE = "is the file still the one that another task downloaded?"
    FAULT = "are the servers reachable, and do they still have the file?"
    DISK = "has the file been flushed to disk?"


class CheckResult(NamedTuple):
    """`probe` is None if no server could be asked or none had to be. `unreachable`: all servers refuse connections."""

    probe: Probe | None
    unreachable: bool = False


class DecryptingOriginProbe:
    """An `OriginProbe` that decrypts the credentials of a task before it asks its servers."""

    def __init__(self, origin_probe: OriginProbe, credentials: CredentialStore) -> None:
        self._origin_probe = origin_probe
        self._credentials = credentials

    async def probe(
        self, spec: TaskSpec, *, skip_head: bool = False, local_servers: tuple[str, ...] = ()
    ) -> Probe | None:
        try:
            return await self._origin_probe.probe(
                self._credentials.decrypt(spec), skip_head=skip_head, local_servers=local_servers
            )
        except AriaClusterError as error:
            log.info("origin check skipped", reason=error.detail)
            return None

    async def is_unreachable(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> bool:
        return await self._origin_probe.is_unreachable(spec, local_servers=local_servers)


class BackgroundChecks:
    """Slow checks that the worker doesn't wait for: one per task and purpose. A result is kept until it is taken."""

    def __init__(
        self,
        origin_probe: OriginProbe,
        storage: DownloadStorage,
        local_servers: Callable[[Task], tuple[str, ...]] = lambda _: (),
    ) -> None:
        self._local_servers = local_servers
        self._origin_probe = origin_probe
        self._storage = storage
        self._group: asyncio.TaskGroup | None = None
        self._running: dict[tuple[CheckKind, str, int], asyncio.Task[CheckResult | Exception]] = {}
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_CHECKS)
        self._on_answer: Callable[[], None] = lambda: None

    def attach(self, group: asyncio.TaskGroup, on_answer: Callable[[], None]) -> None:
        """Drop all checks and run new ones in `group`. `on_answer` is called when a check ends."""
        self._running = {}
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_CHECKS)
        self._group, self._on_answer = group, on_answer

    def result(self, kind: CheckKind, task: Task) -> CheckResult | None:
        """Return the result once, and None until it is there. The first call starts the check. Raises the check's
        error if it was unexpected."""
        key = (kind, task.id, task.attempt)
        check = self._running.get(key)
        if check is None:
            assert self._group is not None  # the worker runs
            check = self._running[key] = self._group.create_task(self._run_check(kind, task))
            check.add_done_callback(lambda _: self._on_answer())
        if not check.done():
            return None
        del self._running[key]
        if isinstance(answer := check.result(), Exception):
            raise answer
        return answer

    def keep_only(self, wanted: Collection[tuple[str, int]]) -> None:
        """Cancel the checks of all other tasks and attempts."""
        for kind, task_id, attempt in list(self._running):
            if (task_id, attempt) not in wanted:
                self._running.pop((kind, task_id, attempt)).cancel()

    async def _run_check(self, kind: CheckKind, task: Task) -> CheckResult | Exception:
        try:
            if kind is CheckKind.DISK:
                await self._storage.sync(PublishRequest(task.id, task.attempt, task.spec.dir, content_hash(task.spec)))
                return CheckResult(None)
            if kind is CheckKind.FAULT:
                async with self._slots:
                    unreachable = await self._origin_probe.is_unreachable(
                        task.spec, local_servers=self._local_servers(task)
                    )
                    return CheckResult(None if unreachable else await self._probe_partial(task), unreachable)
            async with asyncio.timeout(CHECK_TIMEOUT_S), self._slots:
                if kind is CheckKind.START:
                    return CheckResult(await self._probe_partial(task))
                return CheckResult(await self._origin_probe.probe(task.spec, local_servers=self._local_servers(task)))
        except (TimeoutError, AriaClusterError):
            return CheckResult(None)
        except Exception as error:
            return error  # raised here, it would end the task group with all other checks

    async def _probe_partial(self, task: Task) -> Probe | None:
        """Return what aria2 would get for the link; None if there is no partial file to protect."""
        if await self._storage.current_file_name(task.id) is None:
            return None
        return await self._origin_probe.probe(task.spec, skip_head=True, local_servers=self._local_servers(task))


def has_file_info(probe: Probe | None) -> bool:
    """Return whether the server answered with the file's properties (2xx)."""
    return probe is not None and 200 <= probe.status < 300


def file_changed(task: Task, probe: Probe | None) -> bool:
    """Return whether the file at the origin differs from the one the task started to download."""
    if probe is None or not has_file_info(probe):
        return False
    if probe.validator.startswith("etag:") and probe.validator == task.validator:
        return False  # the size may differ: the URL leads to a Metalink, and the task has the size of its content
    if probe.size and task.size and probe.size != task.size:
        return True
    return http_validators.differ(
        task.validator, probe.validator, same_size=bool(task.size and probe.size == task.size)
    )


def is_up_to_date(source: Task | None, probe: Probe) -> bool:
    """Return whether the origin confirms that it still has the file that the completed task `source` downloaded."""
    if source is None or source.result is None or not has_file_info(probe):
        return False
    return probe.size == source.result.total_bytes and http_validators.match(source.validator, probe.validator)


def link_expired(task: Task, probe: Probe | None) -> bool:
    """Return whether the link returns a web page or nothing now, instead of the file."""
    if probe is None or any(map(is_document, task.spec.urls)):
        return False
    return probe.is_empty or (
        has_file_info(probe) and error_pages.replaces(task, probe.media_type, probe.size, redirected=probe.redirected)
    )
