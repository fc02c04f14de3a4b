"""Check the groups that have a `SyncSchedule` when they are due.

The time of the last check is in the replicated state. So a new leader continues where the old one has stopped, and a group
is checked once, however many intervals have passed.
"""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from ariacluster.credential_detection import redact_message
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import AriaClusterError, explain
from ariacluster.domain.task import SYNCED_ON_SCHEDULE, CopyState, Task
from ariacluster.domain.task_spec import spec_hash, sync_delay_ms
from ariacluster.messages import message, shorten
from ariacluster_node.groups.add_and_sync import Groups
from ariacluster_node.state import trust
from ariacluster_node.state.commands import Command, RecordSyncCheck
from ariacluster_node.state.file_locations import folders_of, folders_with_files, keeping_folders
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS, MAX_PAUSE_S
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()

TICK_S = 10.0
"""Seconds between two looks for groups that are due. A scheduled check may begin this much too late."""

MAX_CHECKS = 3
"""Maximum number of groups that are checked at once. A listing can take ten minutes, and must not hold up other groups."""


class SyncTimer:
    """Synchronizes groups at their intervals. It runs on every node, but each group is checked by only one node.

    `refresh_reports` fetches the status reports of the other nodes, which have their free disk space.
    """

    def __init__(self, groups: Groups, refresh_reports: Callable[[], Awaitable[None]]) -> None:
        self._groups = groups
        self._replica = groups.replica
        self._refresh_reports = refresh_reports
        self._wake = WakeEvent()

    async def run(self) -> None:
        """Start the checks of due groups until cancelled."""
        running: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as checks:
            while True:
                running = {group_id: check for group_id, check in running.items() if not check.done()}
                waiting = [group for group in self.due_groups() if group.id not in running]
                for group in waiting[: MAX_CHECKS - len(running)]:
                    running[group.id] = checks.create_task(self.check(group))
                await self._wake.wait(TICK_S)

    def due_groups(self) -> list[Task]:
        """Return the groups that this node must check now, beginning with the one that has waited longest."""
        if self._replica.stale:
            return []
        state, now = self._replica.state, self._groups.clock.now()
        groups = (state.tasks[task_id] for task_id in state.scheduled)
        due = [group for group in groups if _is_due(group, now) and self._is_responsible_for(group)]
        due = [group for group in due if not self._waits_for_keeper(group)]
        return sorted(due, key=lambda group: group.last_sync_check.at)

    def _is_responsible_for(self, group: Task) -> bool:
        """Return whether this node is the one that checks the group: the node that the group is pinned to, or else the leader.

        A link to `localhost` or into a VPN works only on the node that the group is pinned to.
        """
        me = self._replica.state.members.get(self._replica.node_id)
        if group.spec.node and me:
            return group.spec.node in me.references
        return self._replica.leads_tasks

    def _waits_for_keeper(self, group: Task) -> bool:
        """Return whether the check must wait, because no keeper can tell which files it still has.

        Another node would otherwise download all files again, including those that the user has moved away.
        """
        folders = folders_of(self._replica.state.members)
        keepers = keeping_folders(group, folders)
        if not keepers:
            return False
        mounted = (copy for copy in group.copies if copy.folder in keepers and copy.state is not CopyState.AWAY)
        nodes = (folders[copy.folder].node_for(group) for copy in mounted)
        return all(node.folder_away or not self._groups.targets.node_status.is_reachable(node.id) for node in nodes)

    async def check(self, group: Task) -> None:
        """Synchronize the group if its source has changed, and record the result of the check.

        If a user has changed the group meanwhile, the result is refused, and the group stays due.
        """
        try:
            outcomes = await self._replica.propose(await self._commands_for(group))
        except AriaClusterError as error:
            log.warning("check of a folder not recorded", task=group.id, reason=error.detail)
            await asyncio.sleep(MAX_PAUSE_S)
            return
        # The loop is not woken after a refusal, because it would list the same group again without a pause.
        if not any(outcomes):
            self._wake()

    async def _commands_for(self, group: Task) -> list[Command]:
        expected_hash = spec_hash(group.spec)
        if self._replica.state.lock and trust.needs_review(group, self._replica.state.members):
            return [RecordSyncCheck(group.id, expected_hash, message("sync.unreviewed", id=group.id))]
        try:
            await self._refresh_reports()
            return await self._groups.scheduled_sync(group)
        except Exception as error:
            if not isinstance(error, AriaClusterError):
                log.exception("check of a folder failed", task=group.id)
            reason = shorten(redact_message(explain(error)), MAX_MESSAGE_CHARS)
            # The status reports a refused login once, for all its folders.
            awaits_login = Cause.LOGIN_WITHHELD in causes_in(reason)
            problem = "" if awaits_login else message("sync.failed", id=group.id, error=reason)
            return [RecordSyncCheck(group.id, expected_hash, problem, has_failed=True)]


def _is_due(group: Task, now: int) -> bool:
    if group.spec.sync_schedule is None or group.state not in SYNCED_ON_SCHEDULE:
        return False
    check = group.last_sync_check
    has_new_damage = any(copy.state is CopyState.DAMAGED and copy.changed_at > check.at for copy in group.copies)
    # A keeper that waits for files would wait until the next interval if no copy is complete any more.
    if has_new_damage and any(copy.job for copy in group.copies) and not folders_with_files(group):
        return True
    # The distance counts in both directions: the last check lies in the future if a wrong clock was corrected since.
    return abs(now - check.at) >= sync_delay_ms(group.spec.sync_schedule, check)
