"""Seed the torrents whose seeder this node is: keep their views, add them to aria2, and count their upload and time.

Only a reached limit ends the seeding. Every obstacle makes it wait, and is reported as a note. The node checks the limits
itself, because aria2 restarts a torrent whose limits change, and then counts its time from 0.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import structlog
from msgspec.structs import replace

from ariacluster.credential_detection import redact_message
from ariacluster.domain import task_validation
from ariacluster.domain.aria2_options import start_options
from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound, Unavailable, explain
from ariacluster.domain.member import Member
from ariacluster.domain.seeding import has_seeded_enough
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Seeding, Task, may_run
from ariacluster.messages import message, shorten, to_text
from ariacluster.timing import loop_time
from ariacluster_node.aria2.seeding_layout import check_view
from ariacluster_node.state.commands import Command, RecordSeeding, StopSeeding
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.views import View, Views
from ariacluster_node.system.check_schedule import LONG_PAUSE_S, CheckSchedule
from ariacluster_node.worker.aria2_state import PreparedTask
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.usage_meter import UsageMeter

log = structlog.get_logger()

RECORD_UPLOAD_S = 10.0
"""Seconds between the log entries that record the counts of a torrent that uploads.

A node that stops loses this much of its counts, so the torrent seeds a little longer.
"""

RECORD_TIME_S = 600
"""Seconds between the log entries that record the seeding time of an idle torrent that has the option `seed-time`."""

CHECK_INTERVAL_S = 60.0
"""Seconds between checks of a torrent's files."""

MAX_JOBS = 16
"""Maximum number of views that are checked or removed at a time."""


@dataclass(slots=True)
class _Seed:
    """A seeding task with its upload and time counts, which are newer than those in the cluster state.

    Points in time are in seconds of loop time.
    """

    task: Task
    uploaded: int
    seeded_s: float
    seen_at: float | None = None
    """When the torrent was last seen seeding; None if it wasn't seeding at the last look."""
    checked_at: float = -math.inf
    pause: float = 0.0
    """Seconds from the last check until the next try to add the torrent to aria2.

    The pause doubles with each try that doesn't last until the next check, because the torrent may be crashing aria2.
    """
    obstacle: str = ""
    """A message that says why the torrent doesn't seed; empty if it does, or is about to."""
    has_copies: bool = False
    """See `View.has_copies`."""


class Seeder:
    """Keeps this node's finished torrents seeding in aria2, until they reach their limits.

    The worker calls `reconcile` in each round, and its plan removes the downloads of tasks that no longer seed here.
    `check_copies` gets the ids of tasks whose files were found faulty, or whose views were removed.
    """

    def __init__(
        self,
        context: WorkerContext,
        views: Views,
        credentials: CredentialStore,
        usage: UsageMeter,
        check_schedule: CheckSchedule,
        check_copies: Callable[[list[str]], None],
    ) -> None:
        self._replica = context.replica
        self._aria2 = context.aria2
        self._staging = context.staging
        self._errors = context.errors
        self._wake = context.wake
        self._views = views
        self._schedule = check_schedule
        self._credentials = credentials
        self._usage = usage
        self._check_copies = check_copies
        self._seeds: dict[str, _Seed] = {}
        self._reading = asyncio.Lock()
        self._recorded_at = -math.inf
        self._listed_at = -math.inf
        self._with_views: set[str] = set()
        """The ids of the tasks that may have a view on this node."""
        self._group: asyncio.TaskGroup | None = None
        self._jobs: dict[str, asyncio.Task[View | Exception | None]] = {}
        """The check or removal of a view that runs in the background, or whose result waits, by task id."""

    def attach(self, group: asyncio.TaskGroup) -> None:
        """Run the background jobs in `group`. Each start of the worker's loop brings a new task group."""
        self._group, self._jobs = group, {}

    def notes(self) -> dict[str, str]:
        """Return the `StatusReport.seeding_notes`."""
        return {
            task_id: seed.obstacle or "seeding.from_copy"
            for task_id, seed in self._seeds.items()
            if seed.obstacle or seed.has_copies
        }

    async def reconcile(self, me: Member, obstacle: str) -> list[Command]:
        """Start and check the torrents that should seed here, and return the commands that record or end their seeding.

        `me` is this node with its current tags. `obstacle` is a message if all torrents must wait, as at the data cap.
        """
        state, now = self._replica.state, loop_time()
        wanted = {task_id: state.tasks[task_id] for task_id in state.seeders.get(self._replica.node_id, ())}
        commands = self._forget_others(wanted, now)
        if is_record_due := now - self._recorded_at >= RECORD_UPLOAD_S:
            self._recorded_at = now
        barred: list[str] = []
        for task in wanted.values():
            seed = self._seeds.setdefault(task.id, _Seed(task, task.uploaded, task.seeded_s))
            with self._errors.guard(task.id, "seed"):
                self._count(seed, now)
                if has_seeded_enough(task.spec.options, task.result_bytes, seed.uploaded, seed.seeded_s):
                    log.info("seeding ends", task=task.id, uploaded=seed.uploaded)
                    commands += [_record(seed), StopSeeding(task.id, task.attempt)]
                    continue
                if is_record_due and _is_worth_recording(seed, task):
                    commands.append(_record(seed))
                if obstacle or not may_run(me, task, state.settings):
                    seed.obstacle = obstacle or _why_barred(me, task, state.settings)
                    seed.checked_at = -math.inf
                    barred.append(task.id)
                else:
                    await self._continue(seed, task, now)
        if running := [task_id for task_id in barred if self._aria2.writes(task_id)]:
            await self._aria2.remove_all(running)
        await self._remove_unneeded_views()
        return commands

    def _forget_others(self, wanted: dict[str, Task], now: float) -> list[Command]:
        """Forget the torrents that no longer seed here, and return the commands that record their last counts."""
        commands: list[Command] = []
        for task_id, seed in list(self._seeds.items()):
            if task_id not in wanted or wanted[task_id].attempt != seed.task.attempt:
                self._count(self._seeds.pop(task_id), now)
                if task_id in self._replica.state.tasks:
                    commands.append(_record(seed))
                if job := self._jobs.get(task_id):
                    job.cancel()
        return commands

    def _count(self, seed: _Seed, now: float) -> None:
        """Update the uploaded bytes and the seeding time of a torrent from aria2's last status."""
        download, seen_at = self._aria2.downloads.get(seed.task.id), seed.seen_at
        seed.seen_at = now if download and download.seeding and download.status == "active" else None
        if download:
            seed.uploaded = max(seed.uploaded, download.uploaded)
            if download.error_message:
                self._note_obstacle(seed, download.error_message)
        if seen_at is not None and seed.seen_at is not None:
            seed.seeded_s += now - seen_at

    async def _continue(self, seed: _Seed, task: Task, now: float) -> None:
        """Take the next step that keeps a torrent seeding: start a check of its view, or act on the result of one."""
        old, seed.task = seed.task, task
        # The last counts of the previous seeder may arrive after this node has taken over.
        seed.uploaded, seed.seeded_s = max(seed.uploaded, task.uploaded), max(seed.seeded_s, task.seeded_s)
        if old is not task and _needs_restart(old, task):
            await self._aria2.remove_all([task.id])
        if old is not task and (old.spec, old.copies, old.torrent) != (task.spec, task.copies, task.torrent):
            seed.checked_at, seed.pause = -math.inf, 0.0
        if job := self._jobs.get(task.id):
            if job.done():
                del self._jobs[task.id]
                await self._on_checked(seed, None if job.cancelled() else job.result())
        elif self._is_due(seed, now) and self._may_start_job:
            seed.checked_at = now
            self._with_views.add(task.id)
            self._start_job(task.id, partial(self._check, task))

    def _is_due(self, seed: _Seed, now: float) -> bool:
        if self._aria2.writes(seed.task.id):
            return self._schedule.is_due(seed.checked_at, CHECK_INTERVAL_S) and seed.seen_at is not None
        # Longer pauses let the disks of an idle node spin down.
        longest = CHECK_INTERVAL_S if self._schedule.is_active else LONG_PAUSE_S
        return now - seed.checked_at >= min(seed.pause, longest)

    async def _check(self, task: Task) -> View:
        async def check_pieces(folder: Path, numbers: set[int]) -> set[int] | None:
            assert task.torrent is not None  # Only a task with a torrent seeds.
            document = await self._aria2.documents.file_of(task.torrent, task.spec.options)
            return await check_view(document, task.spec.options, self._reading, folder, numbers)

        assert task.result is not None  # Only a finished task seeds.
        return await self._views.refresh(task.id, task.result.manifest, check_pieces)

    async def _on_checked(self, seed: _Seed, result: View | Exception | None) -> None:
        """Start, keep or stop a torrent according to the check of its view. The result of another job is None."""
        task = seed.task
        if result is None:
            seed.checked_at = -math.inf
            return
        if self._aria2.writes(task.id):
            seed.pause = 0.0
            if isinstance(result, View) and not result.has_new_files:
                return
            await self._aria2.remove_all([task.id])
        seed.pause = min(max(1.0, 2 * seed.pause), LONG_PAUSE_S)
        if isinstance(result, NotFound | Conflict):
            # The cluster must learn that this copy is faulty, so that the leader can choose another seeder.
            self._check_copies([task.id])
        if isinstance(result, Exception):
            self._note_obstacle(seed, explain(result))
            return
        try:
            await self._start(PreparedTask(replace(task, uploaded=seed.uploaded), result.folder))
            seed.obstacle, seed.has_copies = "", result.has_copies
        except AriaClusterError as error:
            self._note_obstacle(seed, error.message)

    async def _start(self, prepared: PreparedTask) -> None:
        task = prepared.task
        task_validation.check_before_download(task.id, self._credentials.decrypt(task.spec))
        self._usage.start(task, resumes=True)
        [refusal] = await self._aria2.add_all([prepared])
        if refusal:
            raise refusal

    def _note_obstacle(self, seed: _Seed, reason: str) -> None:
        reason = shorten(redact_message(reason), MAX_MESSAGE_CHARS)
        if reason != seed.obstacle:
            log.warning("seeding waits", task=seed.task.id, reason=to_text(reason))
        seed.obstacle = reason

    async def _remove_unneeded_views(self) -> None:
        """Remove the views of tasks that no longer seed here, once aria2 has closed their files."""
        if self._schedule.is_due(self._listed_at, CHECK_INTERVAL_S):
            self._listed_at = self._schedule.now()
            await self._list_views()
        # A view is begun while its task still has a staging folder (`Views.begin`).
        self._with_views.update(task_id for task_id in self._staging.entries if self._has_torrent_file(task_id))
        self._jobs = {task_id: job for task_id, job in self._jobs.items() if task_id in self._seeds or not job.done()}
        for task_id in self._with_views - self._seeds.keys() - self._jobs.keys() - self._staging.entries.keys():
            task = self._replica.state.tasks.get(task_id)
            is_needed = task is not None and task.seeding and task.node == self._replica.node_id
            if not (is_needed or self._aria2.writes(task_id)) and self._may_start_job:
                self._with_views.discard(task_id)
                self._start_job(task_id, partial(self._remove_view, task_id))

    async def _list_views(self) -> None:
        """Find the views on the disks. Those of paused torrents stay, but not if they only keep deleted files."""
        with suppress(Unavailable):
            self._with_views |= await in_thread("storage.cannot_read", self._views.tasks)
            for task_id in self._with_views - self._jobs.keys():
                task = self._replica.state.tasks.get(task_id)
                if task and task.result and task.seeding is Seeding.PAUSED and not self._aria2.writes(task_id):
                    await in_thread(
                        "storage.cannot_delete", self._views.discard_if_abandoned, task_id, task.result.manifest
                    )

    def _has_torrent_file(self, task_id: str) -> bool:
        task = self._replica.state.tasks.get(task_id)
        return task is not None and task.torrent is not None

    async def _remove_view(self, task_id: str) -> None:
        """Remove a task's view. After an error, the next listing finds the view again."""
        try:
            await in_thread("storage.cannot_delete", self._views.discard, task_id)
        except Unavailable as error:
            log.warning("view not removed", task=task_id, reason=error.detail)
        self._check_copies([task_id])

    @property
    def _may_start_job(self) -> bool:
        return sum(not job.done() for job in self._jobs.values()) < MAX_JOBS

    def _start_job(self, task_id: str, work: Callable[[], Awaitable[View | None]]) -> None:
        async def run() -> View | Exception | None:
            try:
                return await work()
            except Exception as error:
                return error  # If the error were raised here, it would end the worker's task group.

        assert self._group is not None  # The worker calls `attach` before its first round.
        self._jobs[task_id] = self._group.create_task(run())
        self._jobs[task_id].add_done_callback(lambda _: self._wake())


def _needs_restart(old: Task, new: Task) -> bool:
    """Return whether the task has got other trackers, or options that aria2 takes only at the start."""
    return old.torrent != new.torrent or start_options(old.spec.options) != start_options(new.spec.options)


def _is_worth_recording(seed: _Seed, task: Task) -> bool:
    is_timed = "seed-time" in task.spec.options
    return seed.uploaded > task.uploaded or (is_timed and seed.seeded_s - task.seeded_s >= RECORD_TIME_S)


def _why_barred(me: Member, task: Task, settings: ClusterSettings) -> str:
    """Return the message that this node may not use BitTorrent for the task; empty if it may."""
    obstacle = settings.torrent_obstacle(me, task.torrent_use)
    return obstacle and message("waiting.bittorrent", reasons=[obstacle])


def _record(seed: _Seed) -> RecordSeeding:
    return RecordSeeding(seed.task.id, seed.task.attempt, seed.uploaded, int(seed.seeded_s))
