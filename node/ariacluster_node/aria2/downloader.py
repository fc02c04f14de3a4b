"""The `Downloader` that controls aria2c."""

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import structlog
from msgspec.structs import replace

from ariacluster.domain.error_codes import (
    BAD_TORRENT,
    FILE_CHANGED,
    FILE_SYSTEM_LIMIT,
    IO_ERROR,
    SSH_REFUSED,
    UNKNOWN_ERROR,
    WRONG_CHECKSUM,
    is_refused_ssh_login,
)
from ariacluster.domain.errors import AriaClusterError, StartFailed, Unavailable, explain
from ariacluster_node.aria2 import gateway_jobs, removal
from ariacluster_node.aria2.binary import Program, locate
from ariacluster_node.aria2.bittorrent_gate import BitTorrentGate
from ariacluster_node.aria2.command_line import Aria2Flags, global_options
from ariacluster_node.aria2.control_backups import BackupTimer
from ariacluster_node.aria2.download_options import Aria2Job, speed_option, unusable_name
from ariacluster_node.aria2.file_lists import adapt_to_disk, content_id_for, running_files
from ariacluster_node.aria2.ftp_logins import judge_ftp_login
from ariacluster_node.aria2.gateway_jobs import GatewayJob
from ariacluster_node.aria2.interface import (
    Aria2Limits,
    Aria2Totals,
    Detail,
    DetailFile,
    Download,
    Downloader,
    FetchedDocument,
    ForbiddenName,
    Job,
    Mismatch,
)
from ariacluster_node.aria2.linked_documents import Ended, Fault, Verdict, check_completed, fault_of_empty
from ariacluster_node.aria2.process import Aria2Process, Aria2Supervisor, SupervisorTimings
from ariacluster_node.aria2.rpc import DOWN, Call, Refused, Rpc
from ariacluster_node.aria2.running_checksum import JobChecksums
from ariacluster_node.aria2.running_digests import RunningDigests
from ariacluster_node.aria2.seeding_layout import lay_out
from ariacluster_node.aria2.status import Entry, FirstSpeeds, detail_of, families, fold, list_entries, member_files
from ariacluster_node.aria2.tracker_answers import TrackerAnswers
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.aria2_responses import GatewayDownload
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.content.page_check import PageCheck
from ariacluster_node.gateway.errors import GatewayError, Redirected
from ariacluster_node.gateway.ftp_tunnel import explain_refused_login
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.server import Gateway
from ariacluster_node.gateway.uplinks import DownloadUplinks, UplinkBalancer
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.storage.safe_paths import accepts_file
from ariacluster_node.system.clock import Clock, SystemClock
from ariacluster_node.system.concurrency import Throttle

log = structlog.get_logger()

_ENDED = ("complete", "error", "removed")

_NOTHING_SELECTED = "engine.nothing_selected"

_BATCH_SIZE = 64
"""The most jobs that are added in one request. aria2 reads a request at once, and a large job has about 24 kB."""


_NO_ANSWER = frozenset({1, 2, 3, 4, 6, 21, 22, 24, 29})
"""aria2's error codes for a download whose links have failed. For these, the gateway knows the real cause."""

_CANNOT_WRITE = frozenset({15, 16, 17, 18})
"""aria2's error codes when it can't open, create or write a file."""


@dataclass(slots=True)
class _Running:
    """A job that was added to aria2, with its side of the gateway and what the node has found out about it."""

    job: Aria2Job
    gateway: GatewayDownload
    speed_limit: int
    """The job's own limit in bytes per second; 0 for none."""
    checksums: JobChecksums
    digests: RunningDigests
    job_content_id: str
    trackers: TrackerAnswers
    split: frozenset[str] = frozenset()
    """The gateway addresses for which aria2 has been given further connections."""
    files: tuple[StagedFile, ...] = ()
    """The job's files, once a check has shown that aria2 really has completed them. `checksums` may still be at work."""
    fetched: FetchedDocument | None = None
    is_dry: bool = False
    """Whether the job is complete without any file, as in a dry run."""
    last_detail: Detail | None = None
    login_check: asyncio.Task[str] | None = None
    """The question why an SFTP server has refused the login; see `explain_refused_login`."""

    @property
    def content_id(self) -> str:
        """The `Detail.content_id`. Only the gateway knows the version of a link's file."""
        is_plain_link = self.job.document is None and len(self.gateway.files) == 1
        return (self.gateway.files[0].content_id if is_plain_link else "") or self.job_content_id

    @property
    def current_detail(self) -> Detail | None:
        """The `last_detail`, with what the gateway knows now about the version of the bytes."""
        if (detail := self.last_detail) is None:
            return None
        detail = replace(detail, content_id=self.content_id)
        if self.job.document is None and len(detail.files) == len(self.gateway.files) == 1:
            generation = self.gateway.files[0].generation(detail.piece_length)
            detail = replace(detail, files=(replace(detail.files[0], generation=generation),))
        if any(file.is_in_doubt for file in self.gateway.files):
            # The file may have changed at its server, so report no piece as finished: clients that read the running download
            # must wait until the checksum has passed.
            detail = replace(detail, pieces="0" * len(detail.pieces))
        return detail

    @property
    def plain_file(self) -> StagedFile | None:
        """The file of a plain link, with the name that its server has given it; None for a torrent, Metalink or magnet link.

        Its path or its name is empty if the gateway doesn't know it.
        """
        if self.job.document or not self.gateway.files:
            return None
        file = self.gateway.files[0]
        return StagedFile(file.name, file.final_name or (unusable_name(self.job) if self.gateway.ftp_links else ""))


class Aria2Downloader(Downloader):
    """The `Downloader` that runs aria2c as a child process, behind the gateway.

    `data` is the node's data folder, and `aria2c` the path of the program if the user has configured one.
    """

    def __init__(
        self,
        data: Path,
        network: OriginNetwork,
        *,
        flags: Aria2Flags | None = None,
        aria2c: Path | None = None,
        timings: SupervisorTimings | None = None,
        clock: Clock | None = None,
        balancer: UplinkBalancer | None = None,
        gate: BitTorrentGate | None = None,
    ) -> None:
        self._gate = gate or BitTorrentGate()
        self._version = ""
        self._crash_count = self._exit_count = 0
        self._data = data.absolute()
        self._flags = flags or Aria2Flags()
        self._configured_aria2c = aria2c
        self._clock = clock or SystemClock()
        self._network = network
        self._gateway = Gateway()
        self._balancer = balancer or UplinkBalancer()
        self._program: Program | None = None
        self._totals = Aria2Totals()
        self._first_speeds = FirstSpeeds()
        self._limits: Aria2Limits | None = None
        self._throttle = Throttle(lambda: self._limits.download_limit if self._limits else 0)
        self._running: dict[str, _Running] = {}
        self._hashing_turn = asyncio.Lock()
        self._restart_lock = asyncio.Lock()
        self._backups = BackupTimer()
        self._finish_timer = removal.FinishTimer()
        self._broken: dict[str, Download] = {}
        """Downloads that count as failed because reading their state has raised an error."""
        self._known_gids: set[str] = set()
        """The GIDs that the running aria2c may have. Removing any other GID needs no call."""
        self._ended: dict[str, Entry] = {}
        """The downloads that had stopped at the last poll and are the only download of their job, by GID."""
        self._callbacks: list[Callable[[], None]] = []
        self._timings = timings or SupervisorTimings()
        self._needed_at = 0.0
        self._supervisor = Aria2Supervisor(self._launch, self._timings, on_start=self._on_start, on_exit=self._on_exit)

    @property
    def version(self) -> str:
        return self._version

    @property
    def exit_count(self) -> int:
        return self._exit_count

    @property
    def crash_count(self) -> int:
        return self._crash_count

    @property
    def pid(self) -> int | None:
        """Process id of the running aria2c."""
        return self._supervisor.pid

    async def start(self) -> None:
        if self._program is None:
            self._program = await locate(self._configured_aria2c)
        await self._supervisor.start()

    async def stop(self) -> None:
        # Torrents make their last announce first, while the gateway still runs. The timeout also covers an aria2c that hangs.
        jobs = [running.job for running in self._running.values()]
        with suppress(TimeoutError):
            async with asyncio.timeout(removal.ANNOUNCE_S):
                await self.remove_all([job.gid for job in jobs if job.document or job.is_magnet])
        await self._supervisor.stop()
        self._forget_everything()
        await self._gateway.stop()

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        if jobs:
            self._needed_at = time.monotonic()
            await self._supervisor.wake()
        return await self._start_all([Aria2Job.of(job) for job in jobs])

    async def _start_all(self, jobs: Sequence[Aria2Job]) -> list[AriaClusterError | None]:
        # A job that continues with a torrent or Metalink keeps its session, whose cookies the mirrors may need.
        sessions = {}
        for job in jobs:
            old = self._running.get(job.gid)
            if old and (job.depth or old.fetched):
                sessions[job.gid] = old.gateway.session
        gids = [job.gid for job in jobs]
        errors = dict(zip(gids, await self.remove_all(gids), strict=True))
        batches = _batches_of([self._register(job, sessions.get(job.gid)) for job in jobs if errors[job.gid] is None])
        for number, batch in enumerate(batches):
            try:
                answers = await self._add_jobs(batch)
            except Unavailable as error:
                errors.update((running.job.gid, error) for later in batches[number:] for running in later)
                break
            for running, answer in zip(batch, answers, strict=True):
                if isinstance(answer, Refused):
                    self._forget(running.job.gid)
                    errors[running.job.gid] = gateway_jobs.refusal_of(answer, running.gateway)
        return [errors[gid] for gid in gids]

    def _register(self, job: Aria2Job, session: OriginSession | None) -> _Running:
        """Record a job before it is sent to aria2, because the download may finish before aria2's answer arrives."""
        session = session or OriginSession(
            self._network,
            self._clock,
            job.links,
            job.headers,
            job.options,
            job.local_servers,
            may_use_logins=job.may_use_logins,
            folder_link=job.folder_spec.urls[0] if job.folder_spec else "",
        )
        if job.folder_spec:
            session.cookies = self._network.group_cookies.of(job.folder_spec)
        session.check_redirect = partial(self._gate.check_redirect, job)
        self._known_gids.add(job.gid)
        throttles = (Throttle(lambda: running.speed_limit), self._throttle)
        uplinks = DownloadUplinks(
            self._balancer, job.group_id or job.gid, self._notify, has_connection_limit=job.connections > 0
        )
        trackers = TrackerAnswers()
        gateway = GatewayDownload(
            session,
            job.folder,
            self._notify,
            throttles,
            task_id=job.group_id or job.gid,
            counts_tries=job.counts_tries,
            uplinks=uplinks,
            reserve=job.reserve,
            options_for=partial(gateway_jobs.order_options, job),
            on_announce=trackers.record,
        )
        running: _Running = _Running(
            job,
            gateway,
            speed_option(job, "max-download-limit"),
            JobChecksums(job.folder, job.checksum, self._hashing_turn, self._notify),
            RunningDigests(job.folder, self._hashing_turn),
            content_id_for(job),
            trackers,
        )
        self._running[job.gid] = running
        return running

    async def _add_jobs(self, batch: Sequence[_Running]) -> list[Any]:
        """Add a batch of jobs to aria2, and return aria2's answer to each.

        A batch has plain links, or one torrent or Metalink.
        """
        job, rpc = batch[0].job, self._supervisor.rpc
        proxies = [await self._gateway.open(running.gateway) for running in batch]
        prepared = await asyncio.to_thread(
            lambda: list(map(partial(_prepare, self._gate), batch, proxies, strict=True))
        )
        if job.document is None:
            calls = []
            for running, outcome in zip(batch, prepared, strict=True):
                if isinstance(outcome, GatewayJob):
                    calls += gateway_jobs.add_calls(running.job, outcome)
            results = zip(calls, await rpc.multicall(calls), strict=True)
            answers = (answer for call, answer in results if call.method == "aria2.addUri")
            return [next(answers) if isinstance(outcome, GatewayJob) else outcome for outcome in prepared]
        if not isinstance(first := prepared[0], GatewayJob):
            return [first]
        if job.is_metalink:
            return [await rpc.upload("aria2.addMetalink", first.data, first.options) or Refused(1, _NOTHING_SELECTED)]
        seeds = [
            Call("aria2.changeUri", (job.gid, number, [], [uri], 0)) for number, uri in first.padding_seeds.items()
        ]
        answer = await rpc.upload(
            "aria2.addTorrent", first.data, [], first.options | ({"pause": "true"} if seeds else {})
        )
        if seeds:
            await rpc.multicall([*seeds, Call("aria2.unpause", (job.gid,))])
        # A seeder goes to the front of aria2's queue, or a waiting download would take the slot that was opened for it.
        if job.seed_only:
            await rpc.multicall([Call("aria2.changePosition", (job.gid, 0, "POS_SET"))])
        return [answer]

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        """Remove downloads as `Downloader.remove_all` describes: those that have ended in one call, the others step by step."""
        if self._known_gids.intersection(gids):
            # A removed torrent signs off at its trackers, and the node may have lost its permission since the last poll.
            await self._end_forbidden_torrents()
        remaining = {gid for gid in gids if gid in self._known_gids}
        error: AriaClusterError | None = None
        try:
            if stopped := [self._ended[gid] for gid in gids if gid in remaining and gid in self._ended]:
                remaining -= await removal.remove_stopped(self._supervisor.rpc, stopped)
            if remaining:
                remaining = await removal.remove_families(self._supervisor.rpc, remaining, self._families)
        except Unavailable as unavailable:
            error = unavailable
        for gid in gids:
            if gid not in remaining:
                self._forget(gid)
        return [(error or Unavailable("engine.not_removed", gid=gid)) if gid in remaining else None for gid in gids]

    async def _end_forbidden_torrents(self) -> None:
        """Restart aria2c without its downloads if it may have torrents, and this node may no longer use BitTorrent."""
        # Without the lock, a second caller would also forget the jobs that the new aria2c has got meanwhile.
        async with self._restart_lock:
            if self._gate.must_end_aria2:
                await self._supervisor.restart()
                self._forget_everything()

    def _forget(self, gid: str) -> None:
        self._known_gids.discard(gid)
        self._ended.pop(gid, None)
        self._broken.pop(gid, None)
        if running := self._running.pop(gid, None):
            self._gateway.close(running.gateway)
            if running.login_check:
                running.login_check.cancel()
            running.checksums.close()
            running.digests.close()

    async def change_options(self, gid: str, options: Mapping[str, str]) -> None:
        if (running := self._running.get(gid)) is None:
            return
        running.job = replace(running.job, options={**running.job.options, **options})
        with self._guard(gid):
            running.speed_limit = speed_option(running.job, "max-download-limit")
        family = (await self._families()).get(gid, ())
        await self._supervisor.rpc.multicall([Call("aria2.changeOption", (entry.gid, options)) for entry in family])

    async def reorder(self, gids: Sequence[str]) -> None:
        if self._supervisor.is_on_standby:
            return
        found = await self._families()
        waiting = [entry.gid for gid in gids for entry in found.get(gid, ()) if entry.status == "waiting"]
        await self._supervisor.rpc.multicall([Call("aria2.changePosition", (gid, 0, "POS_END")) for gid in waiting])

    async def poll(self) -> dict[str, Download]:
        await self._end_forbidden_torrents()
        if self._known_gids:
            self._needed_at = time.monotonic()
        elif time.monotonic() - self._needed_at > self._timings.idle_timeout:
            self._supervisor.stand_by()
        if self._supervisor.is_on_standby:
            # Relays may bring the small files of groups even while aria2c is stopped.
            self._totals = Aria2Totals(relayed_speed=self._balancer.relayed_speed)
            return {}
        rpc = self._supervisor.rpc
        found = families(await list_entries(rpc), self._metalink_gids())
        # aria2's own total is an average that includes a stopped or finished download for ten more seconds.
        active = [entry for family in found.values() for entry in family if entry.status == "active"]
        self._totals = Aria2Totals(
            upload_speed=sum(entry.upload_speed for entry in active),
            relayed_speed=self._balancer.relayed_speed,
        )
        self._known_gids.update(found)
        self._ended = {
            gid: entry
            for gid, (entry, *others) in found.items()
            if not others and entry.gid == gid and entry.status in _ENDED
        }
        downloads = {}
        for root, family in found.items():
            with self._guard(root):
                downloads[root] = self._folded(root, family)
        await self._adjust_connections(downloads.values())
        writing = {gid for gid, download in downloads.items() if download.status == "active" and not download.seeding}
        await self._backups.back_up_if_due([self._running[gid].job for gid in writing & self._running.keys()])
        await self._finish_timer.end_overdue(self._supervisor.rpc, (entry for gid in writing for entry in found[gid]))
        self._broken = {gid: failed for gid, failed in self._broken.items() if gid in found}
        downloads = await self._checked(downloads | self._broken, found)
        for gid, download in downloads.items():
            if running := self._running.get(gid):
                with self._guard(gid):
                    downloads[gid] = _with_checksum(running, download, found[gid][0])
        failures = [
            download for download in downloads.values() if download.status == "error" and download.gid in self._running
        ]
        for failed in failures:
            with self._guard(failed.gid):
                downloads[failed.gid] = await self._after_error(failed, found[failed.gid])
        for gid in downloads.keys() & self._running.keys():
            with self._guard(gid):
                downloads[gid] = judge_ftp_login(self._running[gid].gateway, downloads[gid])
        if rpc.closed.is_set():
            # The jobs were forgotten when aria2c ended, so a download may seem complete although it has skipped its checks.
            raise Unavailable(DOWN)
        return self._first_speeds.hide(downloads, time.monotonic())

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

    async def _adjust_connections(self, downloads: Iterable[Download]) -> None:
        """Give downloads the options that their size calls for, and further connections where those help."""
        calls = []
        for download in downloads:
            if download.status != "waiting" and (running := self._running.get(download.gid)):
                with self._guard(download.gid):
                    if options := running.gateway.take_new_options():
                        calls.append(Call("aria2.changeOption", (download.gid, options)))
                    new = gateway_jobs.addresses_to_split(running.job, download, running.gateway) - running.split
                    if new:
                        running.split |= new
                        calls.append(gateway_jobs.split_call(running.job, new))
        if calls:
            await self._supervisor.rpc.multicall(calls)

    async def _after_error(self, failed: Download, family: Sequence[Entry]) -> Download:
        """Return the state of a failed download, after continuing it in another way if there is one.

        It may go on at the target of a redirect, or with its stored torrent or Metalink. If aria2 could not write, find out
        whether the file is too large for the file system.
        """
        if (running := self._running.get(failed.gid)) is None:
            return failed
        if is_refused_ssh_login(failed.error_code, failed.error_message):
            if running.login_check is None:
                running.login_check = asyncio.create_task(explain_refused_login(running.gateway))
                running.login_check.add_done_callback(lambda _: self._notify())
            if not running.login_check.done():
                return replace(failed, status="active", error_code=0, error_kind=None, error_message="")
            if reason := running.login_check.result():
                return replace(failed, error_code=SSH_REFUSED, error_message=reason)
        job = running.job
        mirrors = (mirror for file in running.gateway.files for mirror in file.mirrors)
        errors = {mirror.link: mirror.error for mirror in mirrors if isinstance(mirror.error, Redirected)}
        redirects = {link: error.url for link, error in errors.items()}
        if redirects and not (job.listed and any(url.startswith("magnet:") for url in redirects.values())):
            # Wait until the Metalink's other files have ended, so that the job needs to be restarted only once.
            if any(entry.status not in _ENDED for entry in family):
                return replace(failed, status="active", error_code=0, error_kind=None, error_message="")
            urls = () if job.document else tuple(redirects.values())[:1]
            if urls and not (job.checksum or urls[0].startswith("magnet:")):
                job = replace(job, checksum=next(iter(errors.values())).checksum or None)
            job = replace(job, urls=urls, redirects={**job.redirects, **redirects}, depth=job.depth + 1)
            return await self._continue_as(job, failed)
        # The link to a torrent or Metalink may have worked only once, so fall back on the stored copy. But if the link leads to
        # another real file now, the download starts over with that file.
        if job.linked_document and job.document is None and (failed.page or failed.error_code != FILE_CHANGED):
            return await self._continue_as(job.with_stored_document(), failed)
        if failed.error_code not in _CANNOT_WRITE:
            return failed
        files = await member_files(self._supervisor.rpc, family, job)
        size = max((file.length for file in files.values()), default=0)
        fits = await asyncio.to_thread(accepts_file, job.folder, "file", size)
        return failed if fits else replace(failed, error_code=FILE_SYSTEM_LIMIT)

    async def _continue_as(self, job: Aria2Job, ended: Download) -> Download:
        """Replace a download that has ended by the job that it has led to, such as that for a Metalink's files.

        Return its state.
        """
        [refusal] = await self._start_all([job])
        if isinstance(refusal, Unavailable):
            raise refusal
        if refusal is None:
            return Download(gid=job.gid, status="waiting")
        code, reason = fault_of_empty(job) if _NOTHING_SELECTED in refusal.message else (BAD_TORRENT, refusal.message)
        return replace(ended, status="error", error_code=code, error_kind=None, error_message=reason)

    async def detail(self, gid: str) -> Detail | None:
        if (running := self._running.get(gid)) is None:
            return None
        job, reveal = running.job, running.gateway.reveal
        members: dict[str, DetailFile] = {}
        if job.is_metalink:
            family = (await self._families()).get(gid, [])
            members = await member_files(self._supervisor.rpc, family, job)
            gid = next((entry.gid for entry in family if entry.status == "active"), gid)
        if (
            detail := await detail_of(self._supervisor.rpc, gid, job, is_checking=running.checksums.is_checking)
        ) is None:
            return None
        detail = replace(detail, files=running_files(running.job, detail.files, members, running.plain_file))
        servers = tuple((link, speed) for uri, speed in detail.servers if (link := reveal(uri)))
        shares = running.gateway.uplinks.shares.items()
        nodes = {node: (share.downloaded, share.current_speed) for node, share in shares if share.downloaded}
        trackers = tuple(filter(None, map(reveal, detail.trackers)))
        running.last_detail = replace(detail, nodes=nodes, servers=servers, trackers=trackers)
        return running.current_detail

    async def last_detail(self, gid: str) -> Detail | None:
        return self._running[gid].current_detail if gid in self._running else None

    async def read(self, gid: str, path: str, start: int, stop: int) -> AsyncGenerator[bytes]:
        if (running := self._running.get(gid)) is None:
            return
        try:
            async with contextlib.aclosing(running.gateway.read(path, start, stop)) as blocks:
                async for block in blocks:
                    yield block
        except GatewayError as error:
            raise Unavailable(error.message) from None

    async def set_limits(self, limits: Aria2Limits) -> None:
        self._limits = limits
        if not self._supervisor.is_on_standby:
            await _apply_limits(self._supervisor.rpc, limits)

    def totals(self) -> Aria2Totals:
        return self._totals

    def on_change(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)

    def _folded(self, gid: str, family: Sequence[Entry]) -> Download:
        """Return a job's state: that of aria2's downloads for it, plus what the gateway has seen, minus torrent padding."""
        download = fold(gid, family)
        if (running := self._running.get(gid)) is None:
            return download
        if running.fetched:
            return Download(gid=gid, status="paused", fetched=running.fetched)
        if running.is_dry:
            return Download(gid=gid, status="complete", total=download.total, is_dry=True)
        # A magnet link fetches only metadata, and a dry run nothing, so neither has progress to show.
        if running.job.is_magnet or running.job.is_set("dry-run"):
            download = replace(download, total=0, completed=0)
        job, gateway, priority = running.job, running.gateway, running.gateway.reader_priority
        # With `lowest-speed-limit`, no connection may be slowed down in favor of a reader, because aria2 would abort it.
        priority.speed = 0 if speed_option(job, "lowest-speed-limit") else download.speed
        priority.size = download.total
        document = job.document if job.depth and job.is_metalink else None
        download = replace(
            download,
            is_repeatable=gateway_jobs.is_repeatable(download, gateway),
            extra_bytes=priority.extra_bytes,
            relayed_bytes=gateway.uplinks.relayed_bytes,
            document=document,
            files=running.files,
            tracker_message=running.trackers.describe(
                needs_peers=not (job.seed_only or download.connections or download.speed),
                has_udp_tracker=gateway.has_udp_tracker,
            ),
        )
        if job.document is None and gateway.files:
            file = gateway.files[0]
            total = download.total or file.omitted_length
            download = replace(
                download,
                total=total,
                validator=file.validator,
                page=file.page_check.title,
                is_index=file.page_check.is_index,
                obstacle=file.page_check.obstacle,
            )
        has_no_answer = download.status == "error" and download.error_code in _NO_ANSWER
        if not running.files and (error := gateway.change or (gateway.error if has_no_answer else None)):
            return replace(
                download,
                status="error",
                error_code=error.code,
                error_kind=error.kind,
                error_message=error.message,
                retry_after=error.retry_after,
            )
        if download.error_message:
            return replace(download, error_message=gateway.reveal(download.error_message))
        if download.error_code == UNKNOWN_ERROR and any(file.is_chunked for file in gateway.files):
            # For a file of unknown size, aria2 reports a wrong checksum only as an unknown error.
            return replace(download, error_code=WRONG_CHECKSUM)
        if job.document and job.seed_only:
            size = job.document.size
            return replace(download, total=size, completed=size, seeding=download.status not in _ENDED)
        if not (job.document and job.document.padding_size):
            return download
        total = max(0, download.total - job.document.padding_size)
        return replace(download, total=total, completed=min(download.completed, total))

    async def _families(self) -> dict[str, list[Entry]]:
        return families(await list_entries(self._supervisor.rpc), self._metalink_gids())

    def _metalink_gids(self) -> dict[str, str]:
        """Return the GID of each Metalink job by its folder. aria2 gives the downloads of a Metalink GIDs of its own."""
        return {str(running.job.folder): gid for gid, running in self._running.items() if running.job.is_metalink}

    async def _checked(self, downloads: dict[str, Download], found: dict[str, list[Entry]]) -> dict[str, Download]:
        """Apply `check_completed` to the downloads that have just become complete."""
        ended = []
        for gid, download in downloads.items():
            if download.status == "complete":
                running = self._running.get(gid)
                # A download is checked only once, because its files are moved away afterwards.
                if running and not (running.files or running.is_dry or running.job.seed_only):
                    ended.append(running)
        if not ended:
            return downloads
        jobs = []
        for running in ended:
            job = running.job
            needs_paths = job.is_metalink or job.checksum
            members = await member_files(self._supervisor.rpc, found[job.gid], job) if needs_paths else {}
            addresses = {file.name: file.address for file in running.gateway.files}
            is_listed_encoded = any(file.is_listed_encoded for file in running.gateway.files)
            jobs.append(Ended(job, members.keys(), running.plain_file, addresses, is_listed_encoded))
        for running, verdict in zip(ended, await asyncio.to_thread(check_completed, jobs), strict=True):
            gid = running.job.gid
            downloads[gid] = await self._apply_verdict(running, verdict, downloads[gid], found[gid])
        return downloads

    async def _apply_verdict(
        self, running: _Running, verdict: Verdict, download: Download, family: list[Entry]
    ) -> Download:
        """Return the state of a download after `check_completed` has judged it, and start the job that follows it, if any."""
        if isinstance(verdict, Aria2Job):
            return await self._continue_as(verdict, download)
        if isinstance(verdict, Fault):
            return replace(download, status="error", error_code=verdict.code, error_message=verdict.reason)
        if isinstance(verdict, FetchedDocument):
            running.fetched = verdict
        else:
            files = verdict
            if files and running.plain_file and (check := running.gateway.files[0].page_check).needs_whole_page:
                await asyncio.to_thread(_inspect_page, check, running.job.folder / files[0].path)
            running.files = tuple(file._replace(content_id=running.content_id) for file in files)
            running.is_dry = not files
        return self._folded(running.job.gid, family)

    async def _launch(self) -> Aria2Process:
        # `start` has located the program.
        assert self._program is not None
        aria2 = await Aria2Process.start(self._program, self._data, self._flags, lambda method, gid: self._notify())
        try:
            while (limits := self._limits) is not None:
                await _apply_limits(aria2.rpc, limits)
                # If the limits have changed during the call, the new ones must be applied, too.
                if limits is self._limits:
                    break
        except BaseException as error:
            await aria2.end(gently=False)
            if isinstance(error, Unavailable):
                raise StartFailed(f"aria2 started, but rejected its limits: {error.detail}") from None
            raise
        return aria2

    def _on_start(self, aria2: Aria2Process) -> None:
        self._gate.on_aria2_start()
        self._version = aria2.version
        self._needed_at = time.monotonic()
        self._notify()

    def _on_exit(self, was_killed: bool) -> None:
        """Forget all downloads, because aria2c has ended, and count the exit.

        It counts as a crash unless a person killed aria2c, or the kernel did when the machine ran out of memory: no download is
        to blame for that.
        """
        self._exit_count += 1
        if not was_killed:
            self._crash_count += 1
        self._forget_everything()

    def _forget_everything(self) -> None:
        """Forget all downloads; they ended with the aria2c process."""
        self._totals = Aria2Totals()
        for gid in list(self._known_gids):
            self._forget(gid)

    def _notify(self) -> None:
        for callback in self._callbacks:
            asyncio.get_running_loop().call_soon(callback)


def _with_checksum(running: _Running, download: Download, entry: Entry) -> Download:
    """Hash what aria2 has written of a job's file, and report the job as complete only once its checksum has passed."""
    # A page in place of the file is reported as that page, and not as a damaged file.
    files = (file for file in running.gateway.files if file.announced_checksum and not file.page_check.title)
    announced = {file.name: file.announced_checksum for file in files}
    if running.files:
        paths = [file.path for file in running.files]
        running.digests.close()
        download = replace(download, digests=running.digests.digests_of(paths))
        return replace(running.checksums.judge(download, paths, announced), mismatch=_mismatch_of(running))
    # aria2 chooses the name of a file from SFTP, which is therefore hashed only at its end.
    if download.status == "active" and (file := running.plain_file) and file.path:
        running.checksums.follow(file.path, announced, download.total, entry.length_without_gap)
        if running.job.checksum is None:  # A file with a checksum is published without digests.
            running.digests.follow(file.path, entry)
    return download


def _mismatch_of(running: _Running) -> Mismatch | None:
    """Describe the finished file of a job if it has turned out not to have the job's checksum."""
    staged, remote = running.files[0], running.gateway.files
    if not (actual := running.checksums.wrong_checksum_of(staged.path)):
        return None
    is_one_version = all(file.is_one_version for file in remote) and not running.gateway.uplinks.relayed_bytes
    # A checksum replaces other checks. A job with a depth has followed a redirect, and has forgotten what that announced.
    lacks_checks = running.job.depth or any(f.is_left_encoded or f.page_check.is_left_to_checksum for f in remote)
    announced = remote[0].outranked_checksum if remote else ""
    return Mismatch(staged, actual, is_one_version, "" if lacks_checks else announced or actual)


def _batches_of(startable: Sequence[_Running]) -> list[list[_Running]]:
    """Group jobs into requests to aria2: up to `_BATCH_SIZE` plain links in one, and each torrent or Metalink alone."""
    plain = [running for running in startable if running.job.document is None]
    batches = [plain[start : start + _BATCH_SIZE] for start in range(0, len(plain), _BATCH_SIZE)]
    return batches + [[running] for running in startable if running.job.document]


def _inspect_page(check: PageCheck, path: Path) -> None:
    """Judge a complete file that is HTML. Blocking."""
    # A read error is ignored here, because it is reported when the file is published.
    with suppress(OSError), path.open("rb") as opened:
        check.check_whole_page(opened.read(error_pages.PAGE_BYTES))


async def _apply_limits(rpc: Rpc, limits: Aria2Limits) -> None:
    try:
        await rpc.call("aria2.changeGlobalOption", global_options(limits))
    except Refused as refused:
        raise Unavailable("engine.limits_refused", reason=refused.message) from None


def _prepare(gate: BitTorrentGate, running: _Running, proxy: str) -> GatewayJob | Refused:
    """Prepare a job for aria2 and register its links with the gateway.

    Any error is returned as a refusal of this job. Blocking.
    """
    try:
        if document := running.job.document:
            running.job = replace(running.job, document=adapt_to_disk(document, running.job.folder))
        if running.job.seed_only:
            running.job = replace(running.job, document=lay_out(running.job))
        return gateway_jobs.prepare(gate.admit(running.job), running.gateway, proxy)
    except Exception as error:
        log.warning("download not prepared", task=running.job.gid, error=type(error).__name__)
        return Refused(FILE_SYSTEM_LIMIT if isinstance(error, ForbiddenName) else 1, explain(error))
