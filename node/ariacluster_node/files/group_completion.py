"""Complete a group once its target has looked at the disk: a user may have deleted early files while the rest downloaded."""

import asyncio
from collections import Counter
from contextlib import suppress

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import Member
from ariacluster.domain.task import FINAL, Task
from ariacluster_node.files.copy_placement import repair_command
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.state.commands import Command, ConfirmGroup, LoseFiles
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.group_commands import awaits_confirmation, destinations_of, is_whole
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.concurrency import WakeEvent, in_turns, race, run_all

PAUSE_S, PAUSE_PER_FILE_S = 1.0, 0.001
"""Seconds between two looks at a group that is not whole."""

POLL_S, IDLE_INTERVAL_S = 0.05, 300.0

MAX_REPAIRS = 2
"""A file fails if it disappears more often. Otherwise a program that takes files away would cause endless downloads."""


class GroupCompletion:
    """Runs on every node, and acts for the groups whose first destination it keeps. So it needs no leader for its own."""

    def __init__(self, replica: Replica, task_files: TaskFiles) -> None:
        self._replica = replica
        self._task_files = task_files
        self._due: set[str] = set()
        self._running: set[str] = set()
        self._repairs: dict[str, Counter[Command]] = {}
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    async def run(self) -> None:
        """Run until cancelled."""
        self._running.clear()
        self._on_applied(None)
        async with asyncio.TaskGroup() as work:
            while True:
                await self._wake.wait(IDLE_INTERVAL_S)
                due, self._due = self._due - self._running, set()
                self._running |= due
                for group_id in due:
                    work.create_task(self._complete(group_id))

    def _on_applied(self, applied: ApplyResult | None) -> None:
        changed = (
            (after or before for before, after in applied.changes) if applied else self._replica.state.all_groups()
        )
        for group_id in {task.group_id for task in changed if task}:
            if self._waiting(group_id):
                self._due.add(group_id)
                self._wake()
            elif (group := self._replica.state.tasks.get(group_id)) is None or group.state in FINAL:
                self._repairs.pop(group_id, None)

    def _waiting(self, group_id: str) -> Task | None:
        group = self._replica.state.tasks.get(group_id)
        return group if group and awaits_confirmation(self._replica.state, group) else None

    async def _complete(self, group_id: str) -> None:
        loop, next_look, was_whole = asyncio.get_running_loop(), 0.0, False
        while group := self._waiting(group_id):
            is_now_whole = is_whole(self._replica.state, group)
            if loop.time() >= next_look or is_now_whole != was_whole:
                with suppress(AriaClusterError):
                    await self._look(group)
                next_look = loop.time() + PAUSE_S + PAUSE_PER_FILE_S * group.expected_files
            was_whole = is_now_whole
            await asyncio.sleep(POLL_S)
        self._running.discard(group_id)

    def _keepers(self, group: Task) -> list[Member]:
        state = self._replica.state
        return [folders_of(state.members)[folder].keeper(group) for folder in destinations_of(state, group)]

    async def _look(self, group: Task) -> None:
        replica, keepers = self._replica, self._keepers(group)
        if not (replica.has_own_tasks and keepers and keepers[0].id == replica.node_id):
            return

        async def confirm() -> None:
            await run_all(*(self._task_files.check_group_on(keeper, group.id) for keeper in keepers))
            await replica.change(ConfirmGroup(group.id, group.attempt))

        async def wait_until_outdated() -> None:
            while (current := self._waiting(group.id)) and self._keepers(current) == keepers:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)

        if is_whole(replica.state, group):
            # With a time limit, a slow disk would start over forever.
            await race(confirm(), wait_until_outdated())
        else:
            await self._repair(group, [keeper.folder for keeper in keepers])

    async def _repair(self, group: Task, destinations: list[str]) -> None:
        state, repairs = self._replica.state, self._repairs.setdefault(group.id, Counter())
        folders = folders_of(state.members)
        commands: list[Command] = []
        async for task in in_turns(map(state.tasks.get, list(state.groups[group.id].ids.values()))):
            if task and (command := repair_command(task, folders, destinations)):
                commands.append(command if repairs[command] < MAX_REPAIRS else LoseFiles(task.id))
        if commands and self._waiting(group.id):
            outcomes = await self._replica.propose(commands)
            repairs.update(command for command, refusal in zip(commands, outcomes, strict=True) if not refusal)
