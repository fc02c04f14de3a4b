"""The worker's view of aria2: which downloads aria2 has, and for which attempts of their tasks.

This module also turns tasks into aria2 jobs, applies limits, and notices crashes.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.aria2_options import live_options
from ariacluster.domain.errors import AriaClusterError, InvalidInput, Unavailable
from ariacluster.domain.file_names import staging_name
from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Document
from ariacluster_node.aria2.crash_isolation import AttemptRef, CrashingTask, CrashTracker
from ariacluster_node.aria2.document_file import DocumentFile
from ariacluster_node.aria2.download_options import needs_dht
from ariacluster_node.aria2.interface import Aria2Limits, Download, Downloader, Job
from ariacluster_node.files.peer_transfers import Bandwidth
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.state import retry
from ariacluster_node.state.commands import Command, SetFileInfo
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.origin_servers import hash_links
from ariacluster_node.tasks.document_replication import Documents
from ariacluster_node.worker.reconcile import corrected_order

log = structlog.get_logger()

NO_ATTEMPT = 0
"""An attempt number that no task has. A download marked with it is removed and added again by the next plan."""

SPEED_SAMPLE_S = 0.9
"""The shortest time over which a download's current speed is measured. It is a little less than that between two polls."""


class _SpeedSample(NamedTuple):
    """The bytes of a download at a monotonic time, and its bytes per second since the previous sample."""

    at: float
    completed: int
    speed: float


class PreparedTask(NamedTuple):
    """A task that is ready to be added to aria2, with its staging folder."""

    task: Task
    folder: Path
    out: str | None = None
    """The name of the partial file to resume; None if there is none."""
    was_refused: bool = False
    """Whether the download replaces a file that has failed its checksum."""


@dataclass(eq=False)
class Aria2State:
    """Tracks and changes the downloads of this node's aria2 for the worker."""

    downloader: Downloader
    clock: Callable[[], float]
    """Returns monotonic seconds."""
    credentials: CredentialStore
    logins: RememberedLogins
    documents: Documents
    local_servers: Callable[[Task], tuple[str, ...]]
    """Returns the servers on this machine that a task may use (`LocalhostPermits.servers_of`)."""
    bandwidth: Bandwidth
    reserve: Callable[[Task, int, bool, int], Awaitable[None]]
    """Reserves disk space for a task (`DownloadSpace.reserve`)."""
    has_dht: bool = True

    def __post_init__(self) -> None:
        self.downloads: dict[str, Download] = {}
        """aria2's downloads at the last poll, by GID (which is the task's id)."""
        self.attempts: dict[str, int] = {}
        """For each download, by GID, the number of the task's attempt for which it was added."""
        self.lacking_dht: set[str] = set()
        """The GIDs of the torrents that can find no peers, because this node's DHT is off."""
        self.down = False
        """Whether aria2 failed to answer the last poll."""
        self._seen: dict[str, Download] = {}
        """aria2's downloads at the last successful poll. After a crash, they show what was running."""
        self._samples: dict[str, _SpeedSample] = {}
        """The latest sample of each repeatable download, by GID."""
        self._crash_tracker = CrashTracker()
        self._crash_count = self.downloader.crash_count
        self._limits: Aria2Limits | None = None
        self._addresses: dict[str, str] = {}
        """The address that this machine had when each active download was first seen."""
        self._stored_metalinks: dict[str, tuple[DocumentFile, Document]] = {}
        """The Metalinks that `keep_documents` has stored, by GID, so that each is stored only once."""
        self._options: dict[str, Mapping[str, str]] = {}
        """The options of each task at the time when aria2 last got them, by GID."""

    @property
    def crashing(self) -> list[CrashingTask]:
        """The attempts whose downloads have been found to crash aria2."""
        return self._crash_tracker.crashing

    def writes(self, task_id: str) -> bool:
        """Return whether aria2 has, or may have, a download of the task. False means that it has released the files."""
        return task_id in self.attempts or task_id in self.downloads

    def runs(self, task_id: str) -> bool:
        """Return whether aria2 reported the download as running, waiting or paused."""
        download = self.downloads.get(task_id)
        return download is not None and download.status in ("active", "waiting", "paused")

    async def poll(self) -> str:
        """Update `downloads` and detect crashes. Return the reason if aria2 doesn't answer, else an empty string."""
        crash_count, fault = self.downloader.crash_count, ""
        try:
            downloads = await self.downloader.poll()
        except Unavailable as error:
            downloads, fault = {}, error.message
        if crash_count != self._crash_count:
            self._crash_count = crash_count
            self._crash_tracker.crashed(self._running(), self.clock())
            self.attempts = {}
        self.downloads, self.down = downloads, bool(fault)
        self._samples = {gid: self._sample(download) for gid, download in downloads.items() if download.is_repeatable}
        if not fault:
            self._seen = downloads
            self.attempts = {gid: attempt for gid, attempt in self.attempts.items() if gid in downloads}
            self.lacking_dht.intersection_update(downloads)
        return fault

    def _sample(self, download: Download) -> _SpeedSample:
        now = self.clock()
        last = self._samples.get(download.gid) or _SpeedSample(now, download.completed, download.speed)
        if now - last.at < SPEED_SAMPLE_S:
            return last
        return _SpeedSample(now, download.completed, (download.completed - last.completed) / (now - last.at))

    def repeat_s(self, gid: str) -> float | None:
        """Return `Progress.repeat_s` for a download. This avoids aria2's own speed, which stays high long after a burst."""
        if (sample := self._samples.get(gid)) is None:
            return None
        return sample.completed / max(1, sample.speed)

    def _running(self) -> list[AttemptRef]:
        """Return the attempts that aria2 may have been running when it crashed.

        These were active at the last poll, have been added since, or were next in aria2's queue.
        """
        started, waiting = [], []
        for gid, attempt in self.attempts.items():
            seen = self._seen.get(gid)
            if seen is None or seen.status == "active":
                started.append(AttemptRef(gid, attempt))
            elif seen.status == "waiting":
                waiting.append(AttemptRef(gid, attempt))
        # The download of a linked torrent or Metalink waits briefly even if nothing is active, and may crash aria2 as it
        # starts. So at least one waiting download counts.
        return started + waiting[: max(1, len(started))]

    def held_back(self, tasks: Sequence[Task]) -> set[str]:
        """Return the ids of the tasks that aria2 must not run now, because they are suspected of crashing it.

        Suspicions against tasks that are not in `tasks` are dropped.
        """
        runs = [AttemptRef(task.id, task.attempt) for task in tasks]
        running = [AttemptRef(gid, self.attempts.get(gid, NO_ATTEMPT)) for gid in self.downloads if self.runs(gid)]
        self._crash_tracker.observe(runs, running, self.clock())
        return self._crash_tracker.held_back(runs)

    def clear_suspicion(self, task: Task) -> None:
        """Stop suspecting the attempt of crashing aria2, because its download is complete."""
        self._crash_tracker.clear(AttemptRef(task.id, task.attempt))

    async def add_all(self, prepared_tasks: Sequence[PreparedTask]) -> list[AriaClusterError | None]:
        """Add the tasks to aria2, and return for each one None or the error that prevented it.

        A task is entered in `attempts` before aria2 answers, and stays there if the answer is lost: aria2 may be writing.
        """
        errors: dict[str, AriaClusterError] = {}
        jobs: list[Job] = []
        for prepared in prepared_tasks:
            try:
                jobs.append(await self._job(prepared))
            except AriaClusterError as error:
                errors[prepared.task.id] = error
        attempts = {task.id: task.attempt for task, *_ in prepared_tasks}
        self._options.update((task.id, task.spec.options) for task, *_ in prepared_tasks)
        self.attempts.update((job.gid, attempts[job.gid]) for job in jobs)
        for job, refusal in zip(jobs, await self.downloader.add_all(jobs) if jobs else (), strict=True):
            if refusal is not None:
                errors[job.gid] = refusal
            if isinstance(refusal, InvalidInput):
                self.attempts.pop(job.gid, None)
            self.lacking_dht.discard(job.gid)
            if not self.has_dht and needs_dht(job):
                self.lacking_dht.add(job.gid)
            if job.seed_only and refusal is None:
                self.downloads[job.gid] = Download(gid=job.gid, status="waiting", seeding=True)
        return [errors.get(task.id) for task, *_ in prepared_tasks]

    async def _job(self, prepared: PreparedTask) -> Job:
        """Build the aria2 job for a task, with decrypted secrets and with its torrent or Metalink."""
        task, folder, out, was_refused = prepared
        spec = self.credentials.decrypt(self.logins.spec_of(task))
        if mirror := retry.mirror_to_try(task):
            spec = msgspec.structs.replace(spec, urls=(spec.urls[task.spec.urls.index(mirror)],))
        document = await self.documents.file_of(spec.document, spec.options) if spec.document else None
        linked_document = None
        # A completed task only seeds, which needs the stored torrent and not the link.
        if task.result and task.linked_document:
            linked_document = await self.documents.file_of(task.linked_document, spec.options)
        elif task.linked_document:
            with suppress(AriaClusterError):  # If no node can send the document now, aria2 requests the link again.
                linked_document = await self.documents.file_of(task.linked_document, spec.options)
        connection_options = retry.ONE_CONNECTION if was_refused else retry.connection_options(task)
        return Job(
            gid=task.id,
            urls=() if document else spec.urls,
            document=document,
            linked_document=linked_document,
            folder=folder,
            out=spec.out if not out or out == staging_name(spec.out or "") else out,
            options={**spec.options, **connection_options, **retry.try_options(task)},
            counts_tries=retry.counts_tries(task),
            headers=spec.headers,
            checksum=spec.checksum,
            group=msgspec.structs.replace(task, spec=spec) if task.is_group else None,
            connections=task.connections,
            local_servers=self.local_servers(task),
            may_use_logins=spec.may_use_logins,
            size=task.size,
            seed_only=task.result is not None,
            uploaded=task.uploaded,
            reserve=partial(self.reserve, task),
        )

    async def share_document(self, file: DocumentFile) -> Document:
        """Store a torrent or Metalink on a majority of the voters. Raises `NoQuorum`."""
        return await self.documents.share(file)

    async def keep_documents(self, tasks: Sequence[Task]) -> list[Command]:
        """Store the Metalinks that the tasks' links have led to, and return the commands that record them."""
        found = {
            task.id: download.document
            for task in tasks
            if (download := self.downloads.get(task.id)) and download.document and not task.spec.document
            if self.attempts.get(task.id) == task.attempt
        }
        known, self._stored_metalinks = self._stored_metalinks, {}
        for gid, file in found.items():
            with suppress(AriaClusterError):  # The download goes on even if its Metalink can't be stored.
                is_known = gid in known and known[gid][0] is file
                self._stored_metalinks[gid] = known[gid] if is_known else (file, await self.documents.keep(file))
        return [
            SetFileInfo(task.id, links_hash=hash_links(task.spec), document=kept[1])
            for task in tasks
            if (kept := self._stored_metalinks.get(task.id)) and kept[1] != task.linked_document
        ]

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        """Remove downloads from aria2, and return for each one None or the error that prevented it."""
        errors = await self.downloader.remove_all(gids)
        for gid, error in zip(gids, errors, strict=True):
            if error is None:
                self.attempts.pop(gid, None)
                self.downloads.pop(gid, None)
        return errors

    async def change_options(self, tasks: Mapping[str, Task]) -> None:
        """Pass edited options of running tasks to aria2, as far as they can change without restarting the download."""
        self._options = {gid: options for gid, options in self._options.items() if gid in self.attempts}
        for gid, old in self._options.items():
            if gid in tasks and (new := tasks[gid].spec.options) is not old and self.runs(gid):
                if live_options(new) != live_options(old):
                    await self.downloader.change_options(gid, live_options(new))
                self._options[gid] = new

    async def reorder(self, tasks: Mapping[str, Task]) -> None:
        """Reorder aria2's queue of waiting downloads, so that urgent ones start first."""
        if self.down:
            return
        # Downloads that were added since the last poll are at the end of that queue.
        added = {gid: Download(gid=gid, status="waiting") for gid in self.attempts if gid not in self.downloads}
        if gids := corrected_order(self.downloads | added, tasks):
            with suppress(Unavailable):  # The next poll reports that aria2 is down.
                await self.downloader.reorder(gids)

    def forget_missing(self, present: Collection[str]) -> list[str]:
        """Mark the downloads whose staging folder has vanished for a restart, and return their GIDs.

        `present` has the ids of the tasks whose staging folders exist. A torrent that seeds has none.
        """
        seeds = {gid for gid, download in self.downloads.items() if download.seeding}
        missing = [gid for gid in self.attempts if gid not in present and gid not in seeds]
        self.attempts.update(dict.fromkeys(missing, NO_ATTEMPT))
        return missing

    def forget_disconnected(self, address: str) -> list[str]:
        """Mark the downloads that have stalled since this machine got a new `address` for a restart, and return their GIDs.

        Their connections hang without an error, and aria2 would wait for a minute.
        """
        active = (
            download.gid
            for download in self.downloads.values()
            if download.status == "active" and not download.seeding and download.checked is None
        )
        self._addresses = {gid: self._addresses.get(gid, address) for gid in active}
        disconnected = [gid for gid, old in self._addresses.items() if old != address and not self.downloads[gid].speed]
        for gid in disconnected:
            self.attempts[gid], self._addresses[gid] = NO_ATTEMPT, address
        return disconnected

    async def set_limits(
        self,
        member: Member | None,
        settings: ClusterSettings,
        tasks: Mapping[str, Task],
        speed_share: int,
        upload_share: int,
    ) -> None:
        """Give aria2 its number of slots and its speed limits, from the settings of this node and of the cluster.

        `speed_share` and `upload_share` are this node's parts of the cluster's limits in bytes/s, or 0 for no limit.
        """
        if member is None:
            return
        # Torrents that seed occupy slots in aria2, so each gets an extra slot. A torrent that is about to be removed gets
        # none, because a waiting download would take that slot.
        complete = (tasks.get(gid) for gid, download in self.downloads.items() if download.seeding)
        seeding = sum(member.id == task.seeder for task in complete if task)
        limit = _strictest(member.limits.download_limit, speed_share)
        active = sum(download.status == "active" and not download.seeding for download in self.downloads.values())
        limits = Aria2Limits(
            # With 0 slots the leader assigns nothing; running downloads continue.
            slots=max(1, settings.slots_of(member)) + seeding,
            download_limit=self.bandwidth.divide(limit, active),
            upload_limit=_strictest(member.limits.upload_limit, upload_share),
        )
        if limits != self._limits:
            self._limits = limits
            try:
                await self.downloader.set_limits(limits)
            except Unavailable as error:
                log.info("limits deferred until aria2 restarts", reason=error.detail)


def _strictest(*limits: int) -> int:
    """Return the lowest of these speed limits. 0 stands for no limit."""
    return min((limit for limit in limits if limit), default=0)
