"""The `Downloader` that controls aria2c, and a null implementation for witnesses."""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError, InvalidInput, StartFailed, Unavailable, explain
from ariacluster.domain.url_parser import split
from ariacluster_node.aria2 import http_workarounds, parallel_connections, torrent_padding
from ariacluster_node.aria2.binary import Program, locate
from ariacluster_node.aria2.command_line import Aria2Flags, global_options
from ariacluster_node.aria2.download_options import Aria2Job, should_seed
from ariacluster_node.aria2.egress_proxy import EgressProxy
from ariacluster_node.aria2.interface import Aria2Limits, Aria2Totals, Detail, Download, Job
from ariacluster_node.aria2.linked_documents import (
    BAD_METALINK,
    BAD_TORRENT,
    Fault,
    check_completed,
    continue_all,
    excess_reason,
)
from ariacluster_node.aria2.process import Aria2Process, Aria2Supervisor, SupervisorTimings
from ariacluster_node.aria2.response_log import Response, ResponseLog
from ariacluster_node.aria2.rpc import Call, Refused, Rpc
from ariacluster_node.aria2.status import KEYS, Entry, detail_of, entries, families, fold
from ariacluster_node.state.retry import FILE_SYSTEM_LIMIT, IO_ERROR, RANGE_MISMATCH
from ariacluster_node.system.clock import Clock

log = structlog.get_logger()

_ALL_DOWNLOADS = 1_000_000
"""A count that makes aria2 list all downloads."""

_LIST_CALLS = (
    Call("aria2.tellActive", (KEYS,)),
    Call("aria2.tellWaiting", (0, _ALL_DOWNLOADS, KEYS)),
    Call("aria2.tellStopped", (0, _ALL_DOWNLOADS, KEYS)),
)

_ENDED = ("complete", "error", "removed")

_OK = "OK"
"""aria2's response when it has removed a result."""

_REMOVE_TIMEOUT_S = 10.0
"""aria2 removes a download within milliseconds, or as soon as its buffers are written."""

_REMOVE_POLL_S = 0.02

_BATCH_SIZE = 64
"""Jobs per request. aria2 reads a request at once, and a large job has about 24 kB."""


class Aria2Downloader:
    """Implement `Downloader`. `data`: the data folder. `aria2c`: the configured program."""

    def __init__(
        self,
        data: Path,
        egress: EgressProxy,
        *,
        flags: Aria2Flags | None = None,
        aria2c: Path | None = None,
        timings: SupervisorTimings | None = None,
        clock: Clock | None = None,
    ) -> None:
        self.version = ""
        self.crash_count = self.exit_count = 0
        self._data = data.absolute()
        self._flags = flags or Aria2Flags()
        self._configured_aria2c = aria2c
        self._clock = clock
        self._egress = egress
        self._program: Program | None = None
        self._totals = Aria2Totals()
        self._responses = ResponseLog()
        self._limits: Aria2Limits | None = None
        self._jobs: dict[str, Aria2Job] = {}
        self._broken: dict[str, Download] = {}
        """Downloads that count as failed because their Metalinks list too much, or reading their state has raised an error."""
        self._verified: set[str] = set()
        self._known_gids: set[str] = set()
        """GIDs that this aria2c may have; there is no need to look for others."""
        self._ended: dict[str, Entry] = {}
        """Stopped downloads without parent or children, as of the last poll."""
        self._callbacks: list[Callable[[], None]] = []
        self._timings = timings or SupervisorTimings()
        self._needed_at = 0.0
        self._supervisor = Aria2Supervisor(self._launch, self._timings, on_start=self._on_start, on_exit=self._on_exit)

    @property
    def pid(self) -> int | None:
        """Process id of the running aria2c."""
        return self._supervisor.pid

    async def start(self) -> None:
        if self._program is None:
            self._program = await locate(self._configured_aria2c)
        await self._supervisor.start()

    async def stop(self) -> None:
        await self._supervisor.stop()
        await self._egress.stop()
        self._forget_everything()

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        if jobs:
            self._needed_at = time.monotonic()
            await self._supervisor.wake()
        # aria2 has one cookie jar for all downloads, so hide it as soon as another download may have put cookies there.
        # Until then, leave the requests as they are: some servers reject the header that hides it.
        hosts = Counter(_host_of(job) for job in (*self._jobs.values(), *jobs))
        shared = {host for host, count in hosts.items() if host and (count > 1 or self._responses.has_cookies)}
        prepared = (Aria2Job.of(job, hide_cookies=_host_of(job) in shared) for job in jobs)
        return await self._start_all([http_workarounds.hide_shared_cookies(job, self._responses) for job in prepared])

    async def _start_all(self, jobs: Sequence[Aria2Job]) -> list[AriaClusterError | None]:
        errors = await self.remove_all([job.gid for job in jobs])
        add_errors: dict[str, AriaClusterError] = {}
        startable = [job for job, error in zip(jobs, errors, strict=True) if error is None]
        for job in startable:
            self._known_gids.add(job.gid)
            # Before the call: the download may finish before the response arrives.
            self._jobs[job.gid] = msgspec.structs.replace(job, is_split=False)
        plain = [job for job in startable if job.document is None]
        batches = [plain[at : at + _BATCH_SIZE] for at in range(0, len(plain), _BATCH_SIZE)]
        batches += [[job] for job in startable if job.document]
        for number, batch in enumerate(batches):
            try:
                answers = await self._add_jobs(batch)
            except Unavailable as error:
                add_errors.update((job.gid, error) for later in batches[number:] for job in later)
                break
            for job, answer in zip(batch, answers, strict=True):
                if isinstance(answer, Refused):
                    self._jobs.pop(job.gid, None)
                    add_errors[job.gid] = InvalidInput("engine.download_refused", reason=answer.message)
        return [error or add_errors.get(job.gid) for job, error in zip(jobs, errors, strict=True)]

    async def _add_jobs(self, jobs: Sequence[Aria2Job]) -> list[Any]:
        """Return aria2's answers to plain jobs, or to one with a document."""
        job, rpc = jobs[0], self._supervisor.rpc
        if job.document is None:
            calls = [
                call for one in jobs for call in parallel_connections.start_calls(one, await self._egress.admit(one))
            ]
            answers = zip(calls, await rpc.multicall(calls), strict=True)
            return [answer for call, answer in answers if call.method == "aria2.addUri"]
        options = await self._egress.admit(job)
        if job.document.kind == "torrent":
            seeds = [
                Call("aria2.changeUri", (job.gid, number, [], [torrent_padding.url_of(size)], 0))
                for number, size in job.padding_seeds.items()
            ]
            answer = await rpc.upload(
                "aria2.addTorrent",
                job.document.data,
                list(job.web_seeds),
                options | ({"pause": "true"} if seeds else {}),
            )
            if seeds:
                await rpc.multicall([*seeds, Call("aria2.unpause", (job.gid,))])
            return [answer]
        gids = await rpc.upload("aria2.addMetalink", job.document.data, options)
        return [gids or Refused(1, "engine.nothing_selected")]

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        """Remove stopped downloads without children in one call, and the others step by step."""
        remaining = {gid for gid in gids if gid in self._known_gids}
        error: AriaClusterError | None = None
        try:
            remaining -= await self._remove_stopped([gid for gid in gids if gid in remaining and gid in self._ended])
            remaining = await self._remove_families(remaining) if remaining else remaining
        except Unavailable as unavailable:
            error = unavailable
        for gid in gids:
            if gid not in remaining:
                self._ended.pop(gid, None)
                self._known_gids.discard(gid)
                if job := self._jobs.pop(gid, None):
                    self._responses.forget(job.folder, job.urls or job.metalink_mirrors)
                self._egress.forget(gid)
                self._verified.discard(gid)
                self._broken.pop(gid, None)
        return [(error or _removal_timed_out(gid)) if gid in remaining else None for gid in gids]

    async def _remove_stopped(self, gids: Sequence[str]) -> set[str]:
        """Remove stopped downloads and return those that are gone."""
        if not gids:
            return set()
        answers = await self._supervisor.rpc.multicall([_removal_call(self._ended[gid]) for gid in gids])
        return {gid for gid, answer in zip(gids, answers, strict=True) if answer == _OK}

    async def _remove_families(self, gids: set[str]) -> set[str]:
        """Remove downloads with their children, and return those that aria2 still has."""
        deadline = asyncio.get_running_loop().time() + _REMOVE_TIMEOUT_S
        remaining = gids
        while True:
            found = await self._families()
            remaining = {gid for gid in remaining if gid in found}
            if not remaining or asyncio.get_running_loop().time() > deadline:
                return remaining
            # A rejected call means that the download has changed or has a new child. The next round handles it.
            await self._supervisor.rpc.multicall([_removal_call(entry) for gid in remaining for entry in found[gid]])
            await asyncio.sleep(_REMOVE_POLL_S)

    async def reorder(self, gids: Sequence[str]) -> None:
        if self._supervisor.is_on_standby:
            return
        found = await self._families()
        waiting = [entry.gid for gid in gids for entry in found.get(gid, ()) if entry.status == "waiting"]
        await self._supervisor.rpc.multicall([Call("aria2.changePosition", (gid, 0, "POS_END")) for gid in waiting])

    async def poll(self) -> dict[str, Download]:
        if self._known_gids:
            self._needed_at = time.monotonic()
        elif time.monotonic() - self._needed_at > self._timings.idle_timeout:
            self._supervisor.stand_by()
        if self._supervisor.is_on_standby:
            self._totals = Aria2Totals()
            return {}
        *lists, stat = await self._supervisor.rpc.multicall([*_LIST_CALLS, Call("aria2.getGlobalStat")])
        self._totals = Aria2Totals(
            download_speed=int(_unless_refused(stat)["downloadSpeed"]),
            upload_speed=int(_unless_refused(stat)["uploadSpeed"]),
        )
        found = families(entries(map(_unless_refused, lists)), self._metalink_gids())
        for gid, family in found.items():
            if reason := excess_reason(family):
                self._broken[gid] = Download(gid=gid, status="error", error_code=BAD_METALINK, error_message=reason)
        usable = {gid: family for gid, family in found.items() if gid not in self._broken}
        usable = await continue_all(self._supervisor.rpc, self._egress, usable, self._jobs)
        found |= await self._restart_with_workarounds(usable)
        self._known_gids.update(found)
        self._ended = {
            gid: entry
            for gid, (entry, *others) in found.items()
            if not others and not entry.followed_by and entry.gid == gid and entry.status in _ENDED
        }
        downloads = {}
        for root, family in found.items():
            with self._guard(root):
                downloads[root] = self._folded(root, family)
        await self._add_connections(downloads.values())
        self._broken = {gid: failed for gid, failed in self._broken.items() if gid in found}
        return await self._checked(downloads | self._broken)

    @contextlib.contextmanager
    def _guard(self, gid: str) -> Iterator[None]:
        """Report the download as failed from now on if the block raises an unexpected error."""
        try:
            yield
        except Unavailable:
            raise
        except Exception as error:
            if gid not in self._broken:
                log.exception("download not understood", task=gid)
            self._broken[gid] = Download(gid=gid, status="error", error_code=IO_ERROR, error_message=explain(error))

    async def _add_connections(self, downloads: Iterable[Download]) -> None:
        calls = []
        for download in downloads:
            with self._guard(download.gid):
                if (job := self._jobs.get(download.gid)) and parallel_connections.should_split(job, download):
                    self._jobs[job.gid] = msgspec.structs.replace(job, is_split=True)
                    calls.append(parallel_connections.split_call(job))
        if calls:
            await self._supervisor.rpc.multicall(calls)

    async def detail(self, gid: str) -> Detail | None:
        job = self._jobs.get(gid)
        if job is None:
            return None
        if job.document and job.document.kind == "metalink":
            family = (await self._families()).get(gid, [])
            gid = next((entry.gid for entry in family if entry.status == "active"), gid)
        return await detail_of(self._supervisor.rpc, gid, job)

    async def set_limits(self, limits: Aria2Limits) -> None:
        self._limits = limits
        if not self._supervisor.is_on_standby:
            await _apply_limits(self._supervisor.rpc, limits)

    def totals(self) -> Aria2Totals:
        return self._totals

    def on_change(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)

    def _folded(self, gid: str, family: Sequence[Entry]) -> Download:
        """Like `fold`, but add details from the response log, and subtract the padding that aria2 counts."""
        download, job = fold(gid, family), self._jobs.get(gid)
        if job and (response := self._response_of(job, family)):
            if job.checks_ranges and self._responses.has_range_mismatch(job.urls):
                return msgspec.structs.replace(download, status="error", error_code=RANGE_MISMATCH, error_message="")
            # Mirrors have validators of their own, and later checks ask the first one.
            first_mirror = response if len(job.urls) == 1 else next(self._responses.latest(job.urls[:1]), Response())
            download = msgspec.structs.replace(
                download, name=http_workarounds.name_of(job, response), validator=first_mirror.validator
            )
        if job and download.status == "error":
            retry_after = max((response.retry_after for response in self._responses.latest(job.urls)), default=0)
            download = msgspec.structs.replace(download, retry_after=retry_after)
            if self._responses.refused_paths(job.folder):
                return msgspec.structs.replace(download, error_code=FILE_SYSTEM_LIMIT)
            return http_workarounds.with_cause(job, download, self._egress.refusals.get(gid))
        if download.seeding and not (job and should_seed(job)):
            download = msgspec.structs.replace(download, seeding=False)
        if not (job and job.document and job.document.padding_size):
            return download
        total = max(0, download.total - job.document.padding_size)
        return msgspec.structs.replace(download, total=total, completed=min(download.completed, total))

    def _response_of(self, job: Aria2Job, family: Sequence[Entry]) -> Response | None:
        """Return the response to the link of a plain download."""
        if job.document or len(family) > 1 or family[0].status == "waiting":
            return None
        refusal = self._egress.refusals.get(job.gid) if family[0].status == "error" else None
        return self._responses.find(job.folder, job.urls, refusal.token if refusal else "")

    async def _restart_with_workarounds(self, found: dict[str, list[Entry]]) -> dict[str, list[Entry]]:
        """Restart the downloads for which `http_workarounds` has another address or option. Return the updated families."""
        jobs: dict[str, Aria2Job] = {}
        for gid, family in found.items():
            if (job := self._jobs.get(gid)) is None or gid in self._verified:
                continue
            with self._guard(gid):
                response, refusal = self._response_of(job, family), self._egress.refusals.get(gid)
                has_failed = any(entry.status == "error" for entry in family)
                if job.document and http_workarounds.needs_cookies(job, fold(gid, family), self._responses):
                    jobs[gid] = msgspec.structs.replace(job, hide_cookies=False)
                    continue
                # A refusal counts once aria2 has logged it: only the log has the redirect that led to it.
                if not (response or has_failed or (refusal and self._responses.has_refusal(refusal.token))):
                    continue
                if refusal and refusal.for_cookies:
                    if corrected := http_workarounds.without_cookies(job, fold(gid, family), response):
                        jobs[gid] = corrected
                elif has_failed and (corrected := http_workarounds.behind_mirrors(job, self._responses, refusal)):
                    if all(entry.status in _ENDED for entry in family):
                        jobs[gid] = corrected
                    else:  # wait for the redirects of the other files, so that one restart is enough
                        found[gid] = [
                            Entry(gid=one.gid, status="waiting") if one.status == "error" else one for one in family
                        ]
                elif corrected := http_workarounds.corrected(
                    job, fold(gid, family), response, refusal, has_children=len(family) > 1
                ):
                    jobs[gid] = http_workarounds.behind_web_seed(corrected, self._responses, refusal)
                    if response and family[0].status == "complete":
                        await self._delete_wrong_file(job)
        if not jobs:
            return found
        refusals = dict(zip(jobs, await self._start_all(list(jobs.values())), strict=True))
        restarted = {gid: [Entry(gid=gid, status="waiting")] for gid, refusal in refusals.items() if refusal is None}
        return found | restarted

    async def _delete_wrong_file(self, job: Job) -> None:
        """Delete the page that a job has downloaded instead of its file."""
        [files] = await self._supervisor.rpc.multicall([Call("aria2.getFiles", (job.gid,))])
        with contextlib.suppress(OSError):
            await asyncio.to_thread((job.folder / Path(_unless_refused(files)[0]["path"]).name).unlink)

    async def _families(self) -> dict[str, list[Entry]]:
        return families(await self._listed(self._supervisor.rpc), self._metalink_gids())

    def _metalink_gids(self) -> dict[str, str]:
        """Return GIDs by folder, for jobs whose downloads get other GIDs from aria2."""
        metalinks = (job for job in self._jobs.values() if job.document and job.document.kind == "metalink")
        return {str(job.folder): job.gid for job in metalinks}

    async def _listed(self, rpc: Rpc) -> list[Entry]:
        return entries(map(_unless_refused, await rpc.multicall(_LIST_CALLS)))

    async def _checked(self, downloads: dict[str, Download]) -> dict[str, Download]:
        """Apply `check_completed` to the downloads that have just become complete."""
        ended = [d for d in downloads.values() if d.status == "complete" and d.gid not in self._verified]
        # Check only once: the files are moved afterwards.
        if jobs := [job for download in ended if (job := self._jobs.get(download.gid))]:
            for job, result in zip(jobs, await asyncio.to_thread(check_completed, jobs), strict=True):
                if isinstance(result, Aria2Job):
                    if job.hide_cookies:
                        result = http_workarounds.hide_shared_cookies(result, self._responses)
                    [refusal] = await self._start_all([result])
                    if isinstance(refusal, Unavailable):
                        raise refusal
                    if refusal is None:
                        downloads[job.gid] = Download(gid=job.gid, status="waiting")
                        continue
                    result = Fault(BAD_TORRENT, refusal.message)
                if result is None:
                    self._verified.add(job.gid)
                    continue
                downloads[job.gid] = msgspec.structs.replace(
                    downloads[job.gid], status="error", error_code=result.code, error_message=result.reason
                )
        return downloads

    async def _launch(self) -> Aria2Process:
        assert self._program is not None  # `start` found it
        aria2 = await Aria2Process.start(self._program, self._data, self._flags)
        try:
            while (limits := self._limits) is not None:
                await _apply_limits(aria2.rpc, limits)
                if limits is self._limits:  # otherwise the limits have changed in the meantime
                    break
        except BaseException as error:
            await aria2.end(gently=False)
            if isinstance(error, Unavailable):
                raise StartFailed(f"aria2 started, but rejected its limits: {error.detail}") from None
            raise
        return aria2

    def _on_start(self, aria2: Aria2Process) -> None:
        self.version = aria2.version
        self._needed_at = time.monotonic()
        self._responses = self._egress.responses = aria2.responses
        self._responses.clock = self._clock
        aria2.rpc.on_event = lambda method, gid: self._notify()
        self._notify()

    def _on_exit(self, was_killed: bool) -> None:
        """No download is to blame if a person killed aria2, or the kernel when the machine ran out of memory."""
        self.exit_count += 1
        self.crash_count += not was_killed
        self._forget_everything()

    def _forget_everything(self) -> None:
        """Forget all downloads; they ended with the aria2c process."""
        self._totals = Aria2Totals()
        for gid in self._known_gids:
            self._egress.forget(gid)
        self._jobs.clear()
        self._verified.clear()
        self._known_gids.clear()
        self._ended.clear()

    def _notify(self) -> None:
        for callback in self._callbacks:
            asyncio.get_running_loop().call_soon(callback)


async def _apply_limits(rpc: Rpc, limits: Aria2Limits) -> None:
    try:
        await rpc.call("aria2.changeGlobalOption", global_options(limits))
    except Refused as refused:
        raise Unavailable("engine.limits_refused", reason=refused.message) from None


def _host_of(job: Job) -> str:
    return split(job.urls[0]).host if job.urls else ""


def _removal_call(entry: Entry) -> Call:
    """Return the next call that removes the download. It is forced, because contacting trackers can take a minute."""
    if entry.status in ("active", "waiting", "paused"):
        return Call("aria2.forceRemove", (entry.gid,))
    return Call("aria2.removeDownloadResult", (entry.gid,))


def _removal_timed_out(gid: str) -> Unavailable:
    return Unavailable("engine.not_removed", gid=gid)


def _unless_refused(answer: Any) -> Any:
    if isinstance(answer, Refused):
        raise Unavailable("engine.list_refused", reason=answer.message)
    return answer


class NoDownloader:
    """Null implementation of `Downloader`, for witnesses."""

    version = ""
    crash_count = exit_count = 0

    async def start(self) -> None:
        """Nothing to start."""

    async def stop(self) -> None:
        """Nothing to stop."""

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        return [Unavailable("engine.witness") for _ in jobs]

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        return [None for _ in gids]

    async def reorder(self, gids: Sequence[str]) -> None:
        """There is no queue."""

    async def poll(self) -> dict[str, Download]:
        return {}

    async def detail(self, gid: str) -> None:
        """There are no downloads."""

    async def set_limits(self, limits: Aria2Limits) -> None:
        """There is nothing to limit."""

    def totals(self) -> Aria2Totals:
        return Aria2Totals()

    def on_change(self, callback: Callable[[], None]) -> None:
        """Nothing ever changes."""
