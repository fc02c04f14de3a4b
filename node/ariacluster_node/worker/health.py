"""Decide whether disk space, download folder and aria2 let this node download."""

from collections.abc import Callable
from typing import NamedTuple

import structlog

from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import message
from ariacluster.units import format_size
from ariacluster_node.storage.disk_account import RECOVERY_FACTOR
from ariacluster_node.storage.interface import DownloadStorage
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.machine import Machine

log = structlog.get_logger()

CHECK_INTERVAL_S = 1.0
"""Minimum seconds between checks of the download folder and the disk. The worker's loop can run much more often."""

FULL_DIVISOR = 4
"""The disk counts as full when its free space falls to the setting `min_free` divided by this number.

All downloads stop then, because the node must still be able to write its log.
"""

EVACUATE_AFTER_S = 5.0
"""Seconds after which a fault moves running downloads to other nodes; restarting aria2 takes less."""


class NodeHealth(NamedTuple):
    """Whether a node can download, judging by its aria2, its download folder and its disk space."""

    problem: str = ""
    """A message that says why the node takes no tasks; empty if it takes them."""
    evacuate: bool = False
    """Whether the node's running tasks should move to other nodes."""
    full: bool = False
    """Whether the disk is so full that no download may write any more."""
    low: bool = False
    """Whether the free space has fallen below the setting `min_free`, and has not recovered yet."""
    since: float | None = None
    """When the current fault of aria2 or the download folder began, in monotonic seconds; None if there is no fault."""

    @property
    def faulty(self) -> bool:
        """Whether aria2 or the download folder has a fault, so that no task is to blame for a failure."""
        return self.since is not None

    def update(self, fault: str, free: int | None, min_free: int, now: float, evictable: int = 0) -> NodeHealth:
        """Return the health that follows from this one and a new measurement.

        Args:
            fault: A message about the fault of aria2 or of the download folder; empty if there is none.
            free: The free disk space in bytes; None if it is unknown.
            min_free: The bytes that should stay free.
            now: The time in monotonic seconds.
            evictable: The bytes of the hub mirror's cache. The disk is not low on space while they can make room.
        """
        low, full = self.low, self.full
        if free is not None:
            low = free + evictable < (RECOVERY_FACTOR * min_free if low else min_free)
            full = free <= min_free // FULL_DIVISOR or (full and free < min_free)
        problem = fault
        if full and not fault:
            problem = message("health.disk", free=format_size(free or 0), size=format_size(min_free))
        since = None
        if fault:
            since = now if self.since is None else self.since
        persistent = since is not None and now - since >= EVACUATE_AFTER_S
        return NodeHealth(problem, low or full or persistent, full, low, since)


class HealthMonitor:
    """Checks the download folder and the disk, and keeps the result in `health`."""

    def __init__(
        self, storage: DownloadStorage, machine: Machine, schedule: CheckSchedule, evictable: Callable[[], int]
    ) -> None:
        self.health = NodeHealth()
        self._storage = storage
        self._machine = machine
        self._checked_at = self._measured_at = float("-inf")
        self._problem = ""
        self._free: int | None = None
        self._schedule = schedule
        self._evictable = evictable

    @property
    def writable(self) -> bool:
        """Whether downloads may write to the folder. If not, they are stopped and resumed later."""
        return not self._problem and not self.health.full

    def expire(self) -> None:
        """Have the next `check` measure again, however recent the last measurement is."""
        self._measured_at = float("-inf")

    async def check_folder(self, *, after_error: bool = True) -> bool:
        """Check the download folder now, and return whether it is usable.

        `after_error` tells the storage that the folder may just have caused an error.
        """
        self._problem = await self._storage.problem(after_error=after_error)
        return not self._problem

    async def check(self, fault: str, settings: ClusterSettings, *, force: bool = False) -> NodeHealth:
        """Update and return `health`.

        `fault` describes what is wrong with aria2, and is empty if nothing is. Unless `force` is set, the free space is read
        once per `CHECK_INTERVAL_S`, and the folder is checked only when the `CheckSchedule` says so.
        """
        now = self._schedule.now()
        if force or now - self._measured_at >= CHECK_INTERVAL_S:
            if force or self._schedule.is_due(self._checked_at):
                await self.check_folder(after_error=force or bool(self._problem))
                self._checked_at = now
            stats = await self._machine.stats()
            # The free space is ignored while the folder is unusable, because it may be that of the disk below the mount point.
            # Only zero free bytes are still believed, and mean a full disk.
            is_known = stats.disk_total and not (self._problem and stats.disk_free)
            self._free = stats.disk_free if is_known else None
            self._measured_at = now
            # Only another check shows that an unusable folder was repaired. A full disk can rest until it has space again.
            if self._problem and stats.disk_free:
                self._schedule.note_activity()
        before = self.health
        self.health = before.update(fault or self._problem, self._free, settings.min_free, now, self._evictable())
        if self.health.full != before.full:
            event = "disk full" if self.health.full else "disk has free space again"
            log.warning(event, free=self._free, min_free=settings.min_free)
        return self.health
