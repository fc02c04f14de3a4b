"""Present each group to the worker as a single download, so that the worker starts, stops and reports it like any other."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster_node.aria2.interface import Aria2Limits, Aria2Totals, Detail, Download, Downloader, Job
from ariacluster_node.files.content_lookup import ContentLookup
from ariacluster_node.files.groups.group_transfer import TransferContext
from ariacluster_node.gateway.interface import SmallFileClients
from ariacluster_node.gateway.origin_probe import OriginProbe
from ariacluster_node.groups.hub_access import HubAccess
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.storage.interface import Arriving, DownloadStorage
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.worker.groups.group_origin import FILE_GID_PREFIX, OriginContext
from ariacluster_node.worker.groups.group_run import GroupRun


class GroupDownloads(Downloader):
    """A `Downloader` that runs groups itself, and passes all other jobs on to aria2.

    Groups use aria2 for their large files. Those downloads are hidden from the worker.
    """

    def __init__(
        self,
        aria2: Downloader,
        small_files: SmallFileClients,
        origin_probe: OriginProbe,
        storage: DownloadStorage,
        transfers: TransferContext,
        listings: Listings,
        lookup: ContentLookup,
        hub_access: HubAccess,
        logins: RememberedLogins,
        default_hub: str,
    ) -> None:
        self._aria2 = aria2
        self._transfers = transfers
        self._listings = listings
        self._lookup = lookup
        self._origins = OriginContext(
            aria2,
            small_files,
            origin_probe,
            storage,
            lambda: transfers.replica.state.settings,
            self._notify,
            hub_access,
            logins,
            default_hub,
        )
        self._runs: dict[str, GroupRun] = {}
        """The groups that have been added, by task id, in the order in which they get a slot."""
        self._started: dict[str, asyncio.Task[None]] = {}
        """The asyncio task of each group that has been started, by task id."""
        self._single_download_count = 0
        """The number of active downloads in aria2 that don't belong to a group."""
        self._limits = Aria2Limits(slots=0)
        """The limits of the whole node, as the worker has set them."""
        self._aria2_limits = self._limits
        """The part of those limits that aria2 was last given."""
        self._callbacks: list[Callable[[], None]] = []

    async def run(self) -> None:
        """Wait until cancelled, and then stop all groups, because nothing else would end their work."""
        try:
            await asyncio.Event().wait()
        finally:
            await self._stop(list(self._runs))

    def arriving(self, checksums: Collection[str]) -> Iterator[Arriving]:
        """Yield the files with these checksums that the running groups are about to bring."""
        for gid, work in self._started.items():
            if not work.done():
                run = self._runs[gid]
                yield from run.content.arriving(checksums, run.status().progress_mark)

    @property
    def version(self) -> str:
        return self._aria2.version

    @property
    def exit_count(self) -> int:
        return self._aria2.exit_count

    @property
    def crash_count(self) -> int:
        return self._aria2.crash_count

    async def start(self) -> None:
        await self._aria2.start()

    async def stop(self) -> None:
        await self._aria2.stop()

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        await self._stop([job.gid for job in jobs])
        for job in jobs:
            if job.group:
                self._runs[job.gid] = GroupRun(self._transfers, self._listings, self._origins, self._lookup, job)
                self._notify()
        others = [job for job in jobs if not job.group]
        errors = iter(await self._aria2.add_all(others) if others else [])
        return [None if job.group else next(errors) for job in jobs]

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        groups = self._runs.keys() & gids
        others = [gid for gid in gids if gid not in groups]
        await self._stop(gids)
        errors = iter(await self._aria2.remove_all(others) if others else [])
        return [None if gid in groups else next(errors) for gid in gids]

    async def _stop(self, gids: Sequence[str]) -> None:
        stopped = [self._started[gid] for gid in gids if gid in self._started]
        for work in stopped:
            work.cancel()
        if stopped:
            await asyncio.wait(stopped)
        for gid in gids:
            self._runs.pop(gid, None)
            self._started.pop(gid, None)

    async def change_options(self, gid: str, options: Mapping[str, str]) -> None:
        if gid in self._runs:
            self._runs[gid].origin.options = options
        else:
            await self._aria2.change_options(gid, options)

    async def reorder(self, gids: Sequence[str]) -> None:
        for gid in gids:
            if gid in self._runs:
                self._runs[gid] = self._runs.pop(gid)
        await self._aria2.reorder([gid for gid in gids if gid not in self._runs])

    async def poll(self) -> dict[str, Download]:
        origins = [(run.origin, dict(run.origin.large_files)) for run in self._runs.values()]
        polled = await self._aria2.poll()
        for origin, added in origins:
            await origin.observe(polled, added)
        downloads = {gid: download for gid, download in polled.items() if not gid.startswith(FILE_GID_PREFIX)}
        active = sum(download.status == "active" for download in downloads.values())
        for gid, run in self._runs.items():
            # Groups of the Hugging Face mirror start without a free slot, because a program is waiting for their files.
            if gid not in self._started and (run.origin.is_for_hub_mirror or self._has_free_slot(active)):
                self._started[gid] = asyncio.create_task(run.run())
                self._started[gid].add_done_callback(lambda _: self._notify())
            run.wake()
            downloads[gid] = run.status() if gid in self._started else Download(gid=gid, status="waiting")
        self._single_download_count = active
        with suppress(Unavailable):  # If aria2 is down, it gets the limits when it is back.
            await self._share_limits()
        return downloads

    def _has_free_slot(self, other_downloads: int) -> bool:
        running = [gid for gid, work in self._started.items() if not work.done()]
        in_slots = sum(not self._runs[gid].origin.is_for_hub_mirror for gid in running)
        return in_slots + other_downloads < max(1, self._limits.slots)

    async def set_limits(self, limits: Aria2Limits) -> None:
        self._limits = limits
        await self._share_limits()

    async def _share_limits(self) -> None:
        """Divide the node's slots and its download limit between aria2 and the groups.

        A group takes one slot, however many of its large files aria2 is downloading. Its small files together get the same
        share of the speed limit as one download in aria2.
        """
        origins = [run.origin for run in self._runs.values()]
        large_files = sum(len(origin.large_files) for origin in origins)
        small_users = sum(bool(origin.requests) for origin in origins)
        limit = self._limits.download_limit
        share = max(1, limit // max(1, self._single_download_count + large_files + small_users)) if limit else 0
        for origin in origins:
            origin.node_limit = share
        taken_slots = sum(not origin.is_for_hub_mirror for origin in origins)
        limits = replace(
            self._limits,
            slots=max(1, max(0, self._limits.slots - taken_slots) + large_files),
            download_limit=max(share, limit - share * small_users),
        )
        if self._limits.slots and limits != self._aria2_limits:
            self._aria2_limits = limits
            await self._aria2.set_limits(limits)

    async def detail(self, gid: str) -> Detail | None:
        task_id, _, number = gid.partition("/")  # One file of a group has the GID `TASK_ID/NUMBER`; see `file_gid`.
        if (run := self._runs.get(task_id)) is None:
            return None if number else await self._aria2.detail(gid)
        return await (run.origin.file_detail(int(number)) if number else run.origin.detail())

    async def last_detail(self, gid: str) -> Detail | None:
        task_id, _, number = gid.partition("/")
        if number and task_id in self._runs:
            return await self._runs[task_id].origin.last_file_detail(int(number))
        return await self._aria2.last_detail(gid)

    def read(self, gid: str, path: str, start: int, stop: int) -> AsyncGenerator[bytes]:
        task_id, _, number = gid.partition("/")
        # aria2 knows a group's file under another GID, and by its path within the file's own staging subfolder.
        if number and task_id in self._runs:
            gid, path = self._runs[task_id].origin.gid_of(int(number)), path.partition("/")[2]
        return self._aria2.read(gid, path, start, stop)

    def totals(self) -> Aria2Totals:
        return self._aria2.totals()

    def on_change(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)
        self._aria2.on_change(callback)

    def _notify(self) -> None:
        for callback in self._callbacks:
            callback()
