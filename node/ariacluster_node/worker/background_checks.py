"""Run slow checks in the background, so that they don't hold up the worker's loop. `CheckKind` lists them."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple
from weakref import WeakValueDictionary

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Document, TaskSpec
from ariacluster_node.gateway import versions
from ariacluster_node.gateway.origin_probe import OriginProbe, Probe
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.storage.interface import DownloadStorage, PublishRequest
from ariacluster_node.system.check_meter import CheckMeter

log = structlog.get_logger()

CHECK_TIMEOUT_S = 5.0
"""Seconds to wait for a server to confirm that a file can be reused. Without an answer, the task downloads the file."""

MAX_CONCURRENT_CHECKS = 16
"""Maximum number of checks that send requests to servers at the same time."""


class CheckKind(Enum):
    """The question that a background check answers."""

    SOURCE = "is the file still the one that another task downloaded?"
    SERVERS = "are the servers reachable?"
    DISK = "has the file been hashed and flushed to disk?"
    DOCUMENT = "has a majority of the nodes stored the document?"


class CheckResult(NamedTuple):
    """The answer of a background check. Each `CheckKind` sets at most one field."""

    probe: Probe | None
    """The server's description of the file; None if no server answered, or if the check didn't ask one."""
    connection_error: str = ""
    """A message if none of the task's servers accepts a connection; else empty."""
    document: Document | None = None
    """The torrent or Metalink that a majority of the nodes has stored."""


class DecryptingOriginProbe(OriginProbe):
    """An `OriginProbe` that decrypts the credentials of a task before it asks its servers."""

    def __init__(self, origin_probe: OriginProbe, credentials: CredentialStore) -> None:
        self._origin_probe = origin_probe
        self._credentials = credentials

    async def probe(
        self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), with_get: bool = False
    ) -> Probe | None:
        try:
            spec = self._credentials.decrypt(spec)
            return await self._origin_probe.probe(spec, local_servers=local_servers, with_get=with_get)
        except AriaClusterError as error:
            log.info("origin check skipped", reason=error.detail)
            return None

    async def connection_error(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> str:
        return await self._origin_probe.connection_error(spec, local_servers=local_servers)


@dataclass(eq=False)
class BackgroundChecks:
    """Runs slow checks without making the worker wait, and keeps each result until the worker fetches it.

    There is at most one check of each kind for an attempt of a task.
    """

    origin_probe: OriginProbe
    storage: DownloadStorage
    local_servers: Callable[[Task], tuple[str, ...]] = lambda _: ()
    """Returns the servers on this machine that a task may use (`LocalhostPermits.servers_of`)."""
    on_answer: Callable[[], None] = lambda: None
    """Called whenever a check ends."""
    spec_of: Callable[[Task], TaskSpec] = lambda task: task.spec
    """Returns a task's spec with `may_use_logins` filled in (`RememberedLogins.spec_of`)."""

    def __post_init__(self) -> None:
        self._group: asyncio.TaskGroup | None = None
        self._running: dict[tuple[CheckKind, str, int], asyncio.Task[CheckResult | Exception]] = {}
        """The checks that are running or whose results wait, by kind, task id and attempt."""
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_CHECKS)
        self._meters: WeakValueDictionary[str, CheckMeter] = WeakValueDictionary()
        """The progress of the running checks of `CheckKind.DISK`, by task id."""

    def hashed_bytes(self, task_id: str) -> int | None:
        """Return how much of a finished download has been hashed; None unless that is under way and takes long."""
        meter = self._meters.get(task_id)
        return meter.checked if meter else None

    def attach(self, group: asyncio.TaskGroup) -> None:
        """Forget all checks, and run future ones in `group`. Each start of the worker's loop brings a new task group."""
        self._running = {}
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_CHECKS)
        self._group = group

    def result(self, kind: CheckKind, task: Task, request: PublishRequest | None = None) -> CheckResult | None:
        """Return the result of a check, or None while it is still running. The first call starts the check.

        A result is returned only once; the next call starts a new check. If the check ended with an unexpected error, that
        error is raised here. For `CheckKind.DISK`, `request` names the files to flush.
        """
        return self._take(kind, task, lambda: self._run_check(kind, task, request))

    def stored_document(self, task: Task, store: Callable[[], Awaitable[Document]]) -> Document | None:
        """Run `store` in the background, and return the stored document, or None while `store` is still running.

        Any error of `store` is raised here. The result can be fetched repeatedly until the task has a `linked_document`.
        """

        async def run() -> CheckResult | Exception:
            try:
                return CheckResult(None, document=await store())
            except Exception as error:
                return error

        answer = self._take(CheckKind.DOCUMENT, task, run, keep=task.linked_document is None)
        return answer.document if answer else None

    def _take(
        self,
        kind: CheckKind,
        task: Task,
        run: Callable[[], Coroutine[None, None, CheckResult | Exception]],
        *,
        keep: bool = False,
    ) -> CheckResult | None:
        """Start `run` unless this check exists already, and return its result once it has ended.

        The ended check is forgotten, unless it has succeeded and `keep` is set.
        """
        key = (kind, task.id, task.attempt)
        check = self._running.get(key)
        if check is None:
            assert self._group is not None  # The worker calls `attach` before it starts any check.
            check = self._running[key] = self._group.create_task(run())
            check.add_done_callback(lambda _: self.on_answer())
        if not check.done():
            return None
        del self._running[key]
        if isinstance(answer := check.result(), Exception):
            raise answer
        if keep:
            self._running[key] = check
        return answer

    def keep_only(self, wanted: Collection[tuple[str, int]]) -> None:
        """Cancel all checks except those of the `wanted` pairs of task id and attempt."""
        for kind, task_id, attempt in list(self._running):
            if (task_id, attempt) not in wanted:
                self._running.pop((kind, task_id, attempt)).cancel()

    async def _run_check(self, kind: CheckKind, task: Task, request: PublishRequest | None) -> CheckResult | Exception:
        try:
            if request is not None:
                with self._meters.setdefault(task.id, CheckMeter()).measuring():
                    await self.storage.sync(request)
                return CheckResult(None)
            if kind is CheckKind.SERVERS:
                async with self._slots:
                    reason = await self.origin_probe.connection_error(task.spec, local_servers=self.local_servers(task))
                    return CheckResult(None, reason)
            async with asyncio.timeout(CHECK_TIMEOUT_S), self._slots:
                spec = self.spec_of(task)
                return CheckResult(await self.origin_probe.probe(spec, local_servers=self.local_servers(task)))
        except TimeoutError, AriaClusterError:
            return CheckResult(None)
        except Exception as error:
            return error  # If the error were raised here, it would end the task group with all other checks.


def is_up_to_date(source: Task | None, probe: Probe) -> bool:
    """Return whether the origin confirms that it still has the file that the completed task `source` downloaded."""
    if source is None or source.result is None:
        return False
    return probe.size == source.result.total_bytes and versions.match(source.validator, probe.validator)
