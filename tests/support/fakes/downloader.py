"""An in-memory downloader that the test controls."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence

import msgspec

from ariacluster.domain.errors import AriaClusterError, InvalidInput, Unavailable
from ariacluster_node.aria2.interface import Aria2Limits, Aria2Totals, Detail, DetailFile, Download, Job
from ariacluster_node.gateway.errors import GatewayError

PIECES = 960


class FakeDownloader:
    """Implement `Downloader` without files. Up to `slots` downloads are active, in order of arrival.

    `limits`: the last `set_limits`, or None. `jobs`: current jobs by gid. `added`, `removed`: the calls, in order.
    `refusal`: if set, aria2's error for every job. `on_add`: called for each new download.
    """

    def __init__(self, *, slots: int = 5) -> None:
        self.version = ""
        self.crash_count = 0
        self.exit_count = 0
        self.slots = slots
        self.limits: Aria2Limits | None = None
        self.jobs: dict[str, Job] = {}
        self.added: list[Job] = []
        self.removed: list[str] = []
        self.refusal = ""
        self.on_add: Callable[[Job], None] = lambda job: None
        self._downloads: dict[str, Download] = {}
        self._totals = Aria2Totals()
        self._up = False
        self._callbacks: list[Callable[[], None]] = []

    async def start(self) -> None:
        self.version = "1.37.0"
        self._up = True

    async def stop(self) -> None:
        self._empty()
        self._up = False

    async def _add(self, job: Job) -> None:
        self._check_up()
        self.added.append(job)
        if self.refusal:
            raise InvalidInput(f"aria2 refused the download: {self.refusal}")
        self._downloads.pop(job.gid, None)
        self.jobs[job.gid] = job
        self._downloads[job.gid] = Download(gid=job.gid, status="waiting")
        self._fill_slots()
        self.on_add(job)

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        return [await _refused(self._add(job)) for job in jobs]

    async def _remove(self, gid: str) -> None:
        self._check_up()
        self.removed.append(gid)
        if self._downloads.pop(gid, None) is not None:
            del self.jobs[gid]
            self._fill_slots()
            self._notify()

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        return [await _refused(self._remove(gid)) for gid in gids]

    async def change_options(self, gid: str, options: Mapping[str, str]) -> None:
        self._check_up()
        if job := self.jobs.get(gid):
            self.jobs[gid] = msgspec.structs.replace(job, options={**job.options, **options})

    async def reorder(self, gids: Sequence[str]) -> None:
        self._check_up()
        for gid in gids:
            if gid in self._downloads and self._downloads[gid].status == "waiting":
                self._downloads[gid] = self._downloads.pop(gid)

    async def poll(self) -> dict[str, Download]:
        self._check_up()
        self._totals = Aria2Totals(
            upload_speed=sum(download.upload_speed for download in self._downloads.values()),
        )
        return dict(self._downloads)

    async def detail(self, gid: str) -> Detail | None:
        self._check_up()
        download = self._downloads.get(gid)
        if download is None or download.status != "active":
            return None
        name = self.jobs[gid].out or "file"
        files = (DetailFile(name, name, download.total, download.completed, True),)
        servers = tuple((url, download.speed) for url in self.jobs[gid].urls)
        pieces = ("f" * (PIECES // 4 * download.completed // max(1, download.total))).ljust(PIECES // 4, "0")
        return Detail(
            files=files, servers=servers, piece_length=download.total // PIECES, piece_count=PIECES, pieces=pieces
        )

    async def last_detail(self, gid: str) -> Detail | None:
        return await self.detail(gid)

    def read(self, gid: str, path: str, start: int, stop: int) -> AsyncGenerator[bytes]:
        raise Unavailable("failure.no_resume")

    async def set_limits(self, limits: Aria2Limits) -> None:
        self.limits, self.slots = limits, limits.slots
        self._check_up()
        self._fill_slots()

    def totals(self) -> Aria2Totals:
        return self._totals

    def on_change(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)

    def progress(
        self, gid: str, completed: int, total: int, *, speed: int = 0, connections: int = 1, upload_speed: int = 0
    ) -> None:
        """Set the progress. As with aria2, there is no event. A waiting download becomes active."""
        self._set(
            gid,
            status="active",
            completed=completed,
            total=total,
            speed=speed,
            connections=connections,
            upload_speed=upload_speed,
        )

    def check(self, gid: str, checked: int | None) -> None:
        """Set the progress of a check of the files; None ends it."""
        self._set(gid, checked=checked)

    def complete(self, gid: str, total: int | None = None) -> None:
        """Complete the download with `total` bytes, by default those of the last progress."""
        size = self._downloads[gid].total if total is None else total
        self._set(gid, status="complete", completed=size, total=size, speed=0, connections=0)
        self._fill_slots()
        self._notify()

    def fail(self, gid: str, code: int, message: str = "", *, retry_after: int = 0) -> None:
        """Fail the download with an aria2 error code."""
        self._set(
            gid, status="error", speed=0, connections=0, error_code=code, error_message=message, retry_after=retry_after
        )
        self._fill_slots()
        self._notify()

    def refuse(self, gid: str, error: GatewayError) -> None:
        """Fail the download with an error of the gateway."""
        self._set(gid, error_kind=error.kind)
        self.fail(gid, error.code, error.message, retry_after=error.retry_after)

    def crash(self) -> None:
        """Drop all downloads without an event. Every call raises `Unavailable` until `restart`."""
        self._empty()
        self._up = False
        self.crash_count += 1
        self.exit_count += 1

    def restart(self) -> None:
        """Restart empty after a `crash`."""
        self._up = True
        self._notify()

    def _set(self, gid: str, **changes: object) -> None:
        self._downloads[gid] = msgspec.structs.replace(self._downloads[gid], **changes)

    def _fill_slots(self) -> None:
        active = sum(download.status == "active" for download in self._downloads.values())
        for gid, download in self._downloads.items():
            if active < self.slots and download.status == "waiting":
                self._downloads[gid] = msgspec.structs.replace(download, status="active")
                active += 1
                self._notify()

    def _empty(self) -> None:
        self.jobs.clear()
        self._downloads.clear()
        self._totals = Aria2Totals()

    def _check_up(self) -> None:
        if not self._up:
            raise Unavailable("The aria2 of this node is not running right now.")

    def _notify(self) -> None:
        for callback in self._callbacks:
            callback()


async def _refused(call: Awaitable[None]) -> AriaClusterError | None:
    try:
        await call
    except AriaClusterError as error:
        return error
    return None
