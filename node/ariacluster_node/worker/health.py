"""Decide whether disk space, download folder and aria2 let this node download, and how fast it completes tasks."""

import math
from typing import NamedTuple

from ariacluster.messages import message
from ariacluster.units import format_size

FULL_DIVISOR = 4
"""The disk counts as full when less than this fraction (1/4) of the reserved space is free: the node must be able to
write its log."""

RECOVERY_FACTOR = 1.25
"""The disk recovers when this multiple of the reserved space is free. Without hysteresis, each file that is moved away
would make room for the next one."""

EVACUATE_AFTER_S = 5.0
"""Seconds after which a fault moves running downloads to other nodes; restarting aria2 takes less."""


class NodeHealth(NamedTuple):
    """Health of a node.

    `problem`: why it takes no tasks, or empty. `evacuate`: its running tasks should move to other nodes.
    `full`: no download may write any more. `low`: free space is below the reserve. `since`: when the current
    fault began (seconds).
    """

    problem: str = ""
    evacuate: bool = False
    full: bool = False
    low: bool = False
    since: float | None = None

    @property
    def faulty(self) -> bool:
        """Whether aria2 or the download folder has a fault, so that no task is to blame for a failure."""
        return self.since is not None

    def update(self, fault: str, free: int | None, min_free: int, now: float) -> "NodeHealth":
        """Return the new health. `fault`: the fault of aria2 or of the download folder, as a sentence, or empty.
        `free`: free disk space in bytes, None if unknown; `min_free` bytes are reserved."""
        low, full = self.low, self.full
        if free is not None:
            recovered = free >= RECOVERY_FACTOR * min_free
            low = free < min_free or (low and not recovered)
            full = free <= min_free // FULL_DIVISOR or (full and not recovered)
        problem = fault
        if full and not fault:
            problem = message("health.disk", free=format_size(free or 0), size=format_size(min_free))
        since = None if not fault else now if self.since is None else self.since
        persistent = since is not None and now - since >= EVACUATE_AFTER_S
        return NodeHealth(problem, low or full or persistent, full, low, since)


AVERAGING_S = 2.0
"""Time constant of the moving average, in seconds. As long as `placement.PREFETCH_S`, so that each completion lets a node
prefetch one more task, as in TCP's slow start."""


class CompletionRate(NamedTuple):
    """Exponential moving average of completed tasks per second. `at`: monotonic time of the last update (seconds)."""

    rate: float = 0.0
    at: float = 0.0

    def updated(self, ended: int, now: float) -> "CompletionRate":
        """Return the rate after `ended` more completions."""
        return CompletionRate(self.rate * math.exp(-max(0.0, now - self.at) / AVERAGING_S) + ended / AVERAGING_S, now)
