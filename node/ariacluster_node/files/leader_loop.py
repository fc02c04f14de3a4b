"""The leader's loop for copies: plan the copies and the seeder of changed tasks, and remove hidden tasks that are done."""

import asyncio
from collections.abc import Iterable

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Task, name_of
from ariacluster.domain.task_spec import spec_hash
from ariacluster.messages import message
from ariacluster.timing import loop_time
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.files import copy_placement
from ariacluster_node.scheduler import decisions
from ariacluster_node.scheduler.delivery_paths import DeliveryPaths
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.state.commands import Command, Dismiss, Edit, Move, WantCopy
from ariacluster_node.state.file_locations import better_seeder, folders_of, folders_with_files, has_duties, size_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.state.task_errors import TaskErrors
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()

INTERVAL_S = 2.0
"""Maximum seconds between two passes of the loop. It must poll, because no event says that a node's problem has ended."""

FULL_CHECK_S = 60.0
"""Maximum seconds between two checks of all tasks that lack copies, in case a disk has room again."""

MIN_PAUSE_S = 0.02
"""Minimum seconds between two passes of the loop, so that a burst of changes is handled together."""

TASKS_PER_STEP = 100
"""The number of tasks that are checked before the loop yields to the event loop."""

MAX_NAMED = 3
"""The warning about missing copies names at most this many tasks."""


class FreeSpace:
    """The free disk space of the download folders whose nodes accept tasks now."""

    def __init__(self, candidates: Iterable[Candidate]) -> None:
        self._nodes = {node.view.member.folder: node for node in candidates if not node.unavailable_reason}

    @property
    def folders(self) -> set[str]:
        """The ids of these folders."""
        return set(self._nodes)

    def for_task(self, task: Task) -> dict[str, int]:
        """Return the free bytes by folder id, on the disks that would get the task's files."""
        dir = task.spec.destination
        return {key: max(0, node.free_for(dir)) for key, node in self._nodes.items() if not node.disk_obstacle(dir)}

    def subtract(self, task: Task, folders: set[str]) -> None:
        """Note that these folders get a copy of the task."""
        for folder in folders & self._nodes.keys():
            self._nodes[folder] = self._nodes[folder].with_files(task.spec.destination, size_of(task))


class CopyLeaderLoop:
    """Proposes the commands that start and cancel copies, finish deliveries and choose seeders, while this node is the leader.

    The loop runs on every node, so that each one can warn about tasks that lack copies.
    """

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock) -> None:
        self._clock = clock
        self._replica = replica
        self._node_status = node_status
        self._errors = TaskErrors(replica)
        self._due: set[str] = set()
        """The ids of the tasks to check in the next pass."""
        self._lacking: dict[str, bool] = {}
        """The tasks that have too few copies, by id. The value says whether any copy is left."""
        self._withdrawn: set[str] = set()
        """The ids of the tasks whose delivery a user has ended before any target had the files.

        They lose their `deliver_to`, which would name a node that gets no files, not even from a retry.
        """
        self._available: set[str] | None = None
        """The folders that accepted tasks at the last full check. None if this node was not the leader then."""
        self._missing_paths = node_status.missing_paths
        """The paths that were missing at the last pass."""
        self._next_full_check = 0.0
        """The loop time of the next full check. 0 makes the next pass check all tasks in `ClusterState.watched`, too."""
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    def problems(self) -> list[str]:
        """Return a warning for the cluster's status if tasks have too few copies.

        Tasks without any copy are left out, because the status already counts them as needing attention.
        """
        task_ids = [task_id for task_id, has_copy in self._lacking.items() if has_copy]
        names = [name_of(task) for task in map(self._replica.state.tasks.get, task_ids[:MAX_NAMED]) if task]
        return [message("copy.lacking", n=len(task_ids), names=names)] if names else []

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await self._wake.wait(INTERVAL_S, at_least=MIN_PAUSE_S)
            try:
                await self._check_due_tasks()
                await self._errors.report()
            except AriaClusterError as error:
                log.info("copies postponed", reason=error.detail)
                self._next_full_check = 0.0

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or applied.members_changed or applied.settings_changed:
            self._next_full_check = 0.0
            self._wake()
        if applied is None:
            return
        for before, after in applied.changes:
            task = after or before
            if before and after and before.delivery_due and not after.delivery_due and self._is_withdrawn(after):
                self._withdrawn.add(after.id)
                self._due.add(after.id)
                self._wake()
            elif task and task.id in self._withdrawn and not (after and self._is_withdrawn(after)):
                self._withdrawn.remove(task.id)
            if task and (task.hidden or task.id in self._replica.state.watched or task.id in self._lacking):
                self._due.add(task.id)
                self._wake()

    def _is_withdrawn(self, task: Task) -> bool:
        return copy_placement.is_target_withdrawn(task, folders_of(self._replica.state.members))

    async def _check_due_tasks(self) -> None:
        due, self._due = self._due, set()
        state, now, leads = self._replica.state, loop_time(), self._replica.leads_tasks
        free = FreeSpace(decisions.candidates(state, self._node_status.views()) if leads else ())
        available = free.folders if leads else None
        if self._missing_paths != self._node_status.missing_paths:
            self._missing_paths, self._next_full_check = self._node_status.missing_paths, 0.0
        if now >= self._next_full_check or available != self._available:
            if not self._next_full_check or available != self._available:
                due.update(state.watched)
            self._next_full_check, self._available = now + FULL_CHECK_S, available
            due.update(self._lacking)
            due.update(state.hidden)
            self._withdrawn = {task_id for task_id in self._withdrawn if task_id in state.tasks}
            due.update(self._withdrawn)
        task_ids = list(due)
        for start in range(0, len(task_ids), TASKS_PER_STEP):
            if commands := self._decide(task_ids[start : start + TASKS_PER_STEP], free, leads):
                await self._errors.propose(commands)
            await asyncio.sleep(0)

    def _decide(self, task_ids: list[str], free: FreeSpace, leads: bool) -> list[Command]:
        """Return the commands for these tasks, note which of them lack copies, and subtract their new copies from `free`."""
        state = self._replica.state
        folders, paths = folders_of(state.members), DeliveryPaths(self._node_status.views())
        commands: list[Command] = []
        for task_id in task_ids:
            with self._errors.guard(task_id):
                if (task := state.tasks.get(task_id)) and copy_placement.lacks_copies(task, folders):
                    self._lacking[task_id] = not folders_with_files(task).isdisjoint(folders)
                else:
                    self._lacking.pop(task_id, None)
                if task and leads and self._replica.leads_tasks:
                    planned = copy_placement.plan(task, folders, free.for_task(task), paths)
                    commands += planned
                    free.subtract(task, {command.folder for command in planned if isinstance(command, WantCopy)})
                    if seeder := better_seeder(task, folders, state.settings):
                        commands.append(Move(task.id, task.attempt, seeder, ""))
                    if task_id in self._withdrawn and copy_placement.is_target_withdrawn(task, folders):
                        commands.append(Edit(task.id, replace(task.spec, deliver_to=None), spec_hash(task.spec)))
                    if task.hidden and not has_duties(task, self._clock.now()):
                        commands.append(Dismiss(task.id))
                elif leads and task:
                    self._next_full_check = 0.0
        return commands
