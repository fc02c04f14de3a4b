"""Seed the completed torrents that this node should seed: add them to aria2 again, count upload and time, and stop them.

The node checks the limits for ratio and time itself, because aria2 restarts a torrent whose limits change, and then counts
its time from 0.
"""

import math
from dataclasses import dataclass

import structlog
from msgspec.structs import replace

from ariacluster.credential_detection import redact_message
from ariacluster.domain import task_validation
from ariacluster.domain.aria2_options import start_options
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import Member
from ariacluster.domain.seeding import MAX_INTERRUPTION_S, has_seeded_enough
from ariacluster.domain.task import Task
from ariacluster.messages import message, shorten, to_text
from ariacluster.timing import loop_time
from ariacluster_node.state.commands import Command, RecordSeeding, StopSeeding
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.worker.aria2_state import PreparedTask
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.usage_meter import UsageMeter

log = structlog.get_logger()

RECORD_UPLOAD_S = 10.0
"""Seconds between the log entries that record the counts of a torrent that uploads.

A node that stops loses this much of its counts, so it seeds a little longer.
"""

RECORD_TIME_S = 600
"""Seconds between the log entries that record the seeding time of an idle torrent that has the option `seed-time`."""

CHECK_INTERVAL_S = 60.0
"""Seconds between checks of a torrent's files."""

MAX_CHECKS = 16
"""Maximum number of torrents to check or start per round of the worker, so that they don't hold up the downloads."""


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
    """Seconds to wait before the torrent is added to aria2 again.

    The pause doubles each time the torrent stops before its next check, because the torrent may be crashing aria2.
    """
    error: str = "seeding.not_started"
    """The message to report if seeding is given up."""


class Seeder:
    """Keeps this node's completed torrents seeding in aria2, until they reach their limits.

    The worker calls `reconcile` in each round. The worker's plan removes the downloads and staging folders of tasks that no
    longer seed.
    """

    def __init__(
        self, context: WorkerContext, credentials: CredentialStore, usage: UsageMeter, check_schedule: CheckSchedule
    ) -> None:
        self._replica = context.replica
        self._aria2 = context.aria2
        self._storage = context.storage
        self._errors = context.errors
        self._schedule = check_schedule
        self._credentials = credentials
        self._usage = usage
        self._seeds: dict[str, _Seed] = {}
        self._recorded_at = -math.inf
        self._checks_left = 0

    async def reconcile(self, me: Member, cap_problem: str) -> list[Command]:
        """Start and check the torrents that should seed here, and return the commands that record or end their seeding.

        `me` is this node with its current tags. `cap_problem` is a message if the data cap is reached, which ends all seeding.
        """
        state, now = self._replica.state, loop_time()
        wanted = {task_id: state.tasks[task_id] for task_id in state.seeders.get(self._replica.node_id, ())}
        commands: list[Command] = []
        for task_id, seed in list(self._seeds.items()):
            if task_id not in wanted or wanted[task_id].attempt != seed.task.attempt:
                self._count(self._seeds.pop(task_id), now)
                if task_id in state.tasks:
                    commands.append(_record(seed))
        if is_record_due := now - self._recorded_at >= RECORD_UPLOAD_S:
            self._recorded_at = now
        self._checks_left = MAX_CHECKS
        for task in wanted.values():
            seed = self._seeds.setdefault(task.id, _Seed(task, task.uploaded, task.seeded_s))
            with self._errors.guard(task.id, "seed"):
                self._count(seed, now)
                obstacle = cap_problem or lacking_tags(me, task)
                if (reason := obstacle or await self._continue(seed, task, now)) is not None:
                    log.info("seeding ends", task=task.id, uploaded=seed.uploaded, reason=to_text(reason))
                    commands += [_record(seed), StopSeeding(task.id, task.attempt, _ended_early(reason))]
                elif is_record_due and _is_worth_recording(seed):
                    commands.append(_record(seed))
        return commands

    def _count(self, seed: _Seed, now: float) -> None:
        """Update the uploaded bytes and the seeding time of a torrent from aria2's last status."""
        download, seen_at = self._aria2.downloads.get(seed.task.id), seed.seen_at
        seed.seen_at = now if download and download.seeding and download.status == "active" else None
        if download:
            seed.uploaded = max(seed.uploaded, download.uploaded)
            seed.error = download.error_message or seed.error
        if seen_at is not None and seed.seen_at is not None:
            seed.seeded_s += now - seen_at

    async def _continue(self, seed: _Seed, task: Task, now: float) -> str | None:
        """Keep a torrent seeding, and add it to aria2 again if necessary.

        Return None if it goes on, an empty string if it has seeded enough, or else a message that says why it can't go on.
        """
        old, new, seed.task = seed.task.spec.options, task.spec.options, task
        if task.result is None or has_seeded_enough(new, task.result.total_bytes, seed.uploaded, seed.seeded_s):
            return ""
        if old is not new and task.torrent and start_options(old) != start_options(new):
            await self._aria2.remove_all([task.id])
            seed.pause = 0.0
        is_in_aria2 = task.id in self._aria2.downloads
        if is_in_aria2:
            is_due = self._schedule.is_due(seed.checked_at, CHECK_INTERVAL_S)
        else:
            is_due = now - seed.checked_at >= seed.pause
        if not (is_due and self._checks_left):
            return None
        self._checks_left -= 1
        seed.checked_at = now
        seed.pause = 0.0 if is_in_aria2 else max(1.0, 2 * seed.pause)
        # The pause doubles each time, so it is about as long as the whole interruption of the seeding so far.
        if seed.pause > MAX_INTERRUPTION_S:
            return seed.error
        try:
            if (folder := await self._storage.seed_folder(task.id)) is None:
                return "seeding.no_files"
            if not is_in_aria2:
                if task.torrent is None:
                    return "seeding.not_started"
                await self._start(PreparedTask(replace(task, uploaded=seed.uploaded), folder))
        except AriaClusterError as error:
            log.warning("seeding interrupted", task=task.id, reason=error.detail)
            seed.error = error.message
        return None

    async def _start(self, prepared: PreparedTask) -> None:
        task = prepared.task
        task_validation.check_before_download(task.id, self._credentials.decrypt(task.spec))
        self._usage.start(task, resumes=True)
        [refusal] = await self._aria2.add_all([prepared])
        if refusal:
            raise refusal


def lacking_tags(node: Member, task: Task) -> str:
    """Return a message that names the task's required tags which the node lacks; empty if it has them all."""
    lacking = sorted(f"{key}={value}" for key, value in task.spec.tags.items() - node.tags.items())
    return message("released.tags", node=node.name, tags=lacking) if lacking else ""


def _is_worth_recording(seed: _Seed) -> bool:
    task = seed.task
    is_timed = "seed-time" in task.spec.options
    return seed.uploaded > task.uploaded or (is_timed and seed.seeded_s - task.seeded_s >= RECORD_TIME_S)


def _record(seed: _Seed) -> RecordSeeding:
    return RecordSeeding(seed.task.id, seed.task.attempt, seed.uploaded, int(seed.seeded_s))


def _ended_early(reason: str) -> str:
    return reason and message("seeding.ended", reason=shorten(redact_message(reason), MAX_MESSAGE_CHARS))
