"""The loops that keep finished files where `deliver_to` and `copies` say: add tasks that copy them, and notice lost copies.

`copy_placement` decides, and `copy_transfers` sends the bytes.
"""

import asyncio
from contextlib import suppress
from secrets import token_hex

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.files import copy_placement
from ariacluster_node.scheduler import decisions
from ariacluster_node.state.commands import Command, DropLocation, Submit
from ariacluster_node.state.file_locations import holders_of, size_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.state.task_errors import TaskErrors
from ariacluster_node.storage.interface import DownloadStorage
from ariacluster_node.storage.published_files import PublishedFiles
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()

INTERVAL_S = 2.0
"""Maximum seconds between two rounds. Polling is needed, because no event tells that a node takes tasks again."""

FULL_CHECK_S = 60.0
"""Maximum seconds between two checks of all tasks. A disk may have room again."""

MIN_PAUSE_S = 0.05

TASKS_PER_STEP = 100
"""Tasks that are checked before others get a turn on the event loop."""

AUDIT_INTERVAL_S = 10.0
"""Seconds between two steps in which a node looks for its own copies on the disk."""


class CopyScheduler:
    """Adds and removes the tasks that copy files. Runs on every node, but acts only on the leader."""

    def __init__(self, replica: Replica, node_status: NodeStatuses, peers: PeerClient) -> None:
        self._peers = peers
        self._replica = replica
        self._node_status = node_status
        self._errors = TaskErrors(replica)
        self._due: set[str] = set()
        self._available: set[str] = set()
        self._next_full_check = 0.0
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await self._wake.wait(INTERVAL_S, at_least=MIN_PAUSE_S)
            try:
                await self._round()
                await self._errors.report()
            except AriaClusterError as error:
                log.info("copies postponed", reason=error.detail)
                self._next_full_check = 0.0

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or applied.members_changed:
            self._next_full_check = 0.0
            self._wake()
        for change in applied.changes if applied else ():
            for task in change:
                if task and (task.spec.copy_of or task.spec.deliver_to or task.spec.copies):
                    self._due.add(task.spec.copy_of.task if task.spec.copy_of else task.id)
                    self._wake()

    async def _round(self) -> None:
        due, self._due = self._due, set()
        if not self._replica.is_active_leader:
            self._next_full_check = 0.0
            return
        state, now = self._replica.state, asyncio.get_running_loop().time()
        free = copy_placement.free_space(decisions.candidates(state, self._node_status.views()))
        if now >= self._next_full_check or free.keys() != self._available:
            self._next_full_check, self._available = now + FULL_CHECK_S, set(free)
            due.update(state.deliveries, state.copied_tasks())
        task_ids = list(due)
        for start in range(0, len(task_ids), TASKS_PER_STEP):
            if not self._replica.is_active_leader:
                self._next_full_check = 0.0
                return
            decided = self._decide(task_ids[start : start + TASKS_PER_STEP], free)
            if commands := list(filter(None, await asyncio.gather(*map(self._confirmed, decided)))):
                await self._errors.propose(commands)
            await asyncio.sleep(0)

    async def _confirmed(self, command: Command) -> Command | None:
        """Let a command delete files only if another node really has them: a user may have deleted that copy from its disk.
        Return the command, or the one that forgets such a copy, or None to try again."""
        state = self._replica.state
        if not isinstance(command, DropLocation) or (task := state.tasks.get(command.task)) is None:
            return command
        for member, location in holders_of(task, state.members).values():
            if location.key == command.key or location.node != member.id or member.id not in self._available:
                continue
            with self._errors.guard(task.id, "confirm"), suppress(AriaClusterError):
                listing = await self._peers.fetch_files(member.api_address, task.id)
                if listing.online:
                    is_complete = listing.files and all(file.available == file.length for file in listing.files)
                    return command if is_complete else DropLocation(task.id, location.key)
        self._due.add(task.id)
        return None

    def _decide(self, task_ids: list[str], free: dict[str, int]) -> list[Command]:
        """Return the commands for these tasks, and subtract their new copies from `free`."""
        state = self._replica.state
        commands: list[Command] = []
        for task in filter(None, map(state.tasks.get, task_ids)):
            with self._errors.guard(task.id):
                plan = copy_placement.plan(state, task, free)
                commands += plan.cleanup
                for target in plan.copy_to:
                    log.info("copy added", task=task.id, to=target.name)
                    commands.append(Submit(token_hex(8), copy_placement.copy_spec(task, target.id, automatic=True)))
                    if target.id in free:
                        free[target.id] -= size_of(task)
        return commands


class CopyAudit:
    """Reports the files that were deleted from this node's disk although their task asks for a number of copies."""

    def __init__(self, replica: Replica, published_files: PublishedFiles, storage: DownloadStorage) -> None:
        self._replica = replica
        self._published_files = published_files
        self._storage = storage
        self._errors = TaskErrors(replica)

    async def run(self) -> None:
        """Run until cancelled."""
        unchecked: list[str] = []
        while True:
            await asyncio.sleep(AUDIT_INTERVAL_S)
            unchecked = unchecked or list(self._replica.state.deliveries)
            try:
                for _ in range(min(len(unchecked), TASKS_PER_STEP)):
                    with self._errors.guard(unchecked[-1], "audit"), suppress(AriaClusterError):
                        await self._check(unchecked.pop())
                await self._errors.report()
            except AriaClusterError as error:
                log.info("copies not checked", reason=error.detail)

    async def _check(self, task_id: str) -> None:
        task = self._replica.state.tasks.get(task_id)
        if task is None or not task.spec.copies or len(task.locations) < 2:
            return
        for location in task.locations:
            if location.node != self._replica.node_id:
                continue
            files = await self._published_files.files_of(location.key)
            # While the disk is not mounted, all files are missing.
            if any(file.available < file.length for file in files) and not await self._storage.problem():
                log.warning("copy lost", task=task_id)
                await self._replica.change(DropLocation(task_id, location.key))
