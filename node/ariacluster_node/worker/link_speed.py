"""Estimate how fast this node can download, from the speeds that its downloads have had."""

import math
from collections.abc import Mapping

from ariacluster_node.system.speed_meter import SPEED_WINDOW_S

SMOOTHING_S = 3.0
"""Seconds over which speeds are averaged for the peak: aria2 receives data in bursts."""

HALF_LIFE_S = 600.0
"""Seconds in which the peak speed halves: the speed of an uplink varies over the day."""

SAME_SPEED = 0.85
"""Two total speeds count as the same if the lower one is at least this share of the higher one."""

OTHER_SPLIT = 1.4
"""The factor by which the fastest download's share of the total must change. From three downloads to two, it is 1.5."""

LIMIT_MEMORY_S = 3 * HALF_LIFE_S
"""Seconds after which a total speed that has not been reached again is forgotten. The node then gets a new chance."""


class PeakSpeed:
    """The recent peak of a speed in bytes/s."""

    def __init__(self) -> None:
        self._smooth = self._peak = 0.0
        self._at: float | None = None

    def update(self, speed: int, now: float) -> int:
        """Add the current speed at the time `now` (in seconds), and return the recent peak."""
        if self._at is not None:
            passed = max(0.0, now - self._at)
            self._smooth += (speed - self._smooth) * (1 - math.exp(-passed / SMOOTHING_S))
            self._peak = max(self._peak * 0.5 ** (passed / HALF_LIFE_S), self._smooth)
        self._at = now
        return round(self._peak)


class LinkLimit:
    """Tells a slow node from one that has had slow servers.

    If the servers are the limit, each further download adds to the total speed. If the node is the limit, the total stays the
    same, and the downloads only split it in another way.
    """

    def __init__(self) -> None:
        self._tasks: frozenset[str] = frozenset()
        self._steady_at = 0.0
        """The time from which the speeds of `_tasks` no longer include an earlier download, or their own start."""
        self._total = 0
        """The highest recent total speed."""
        self._reached_at = -math.inf
        self._lowest_share = self._highest_share = 1.0
        """The range of the fastest download's share of the total, at the times when that was about `_total`."""

    def update(self, speeds: Mapping[str, int], now: float) -> bool:
        """Add the current speeds by task id at the time `now` (in seconds), and return whether the node is their limit."""
        if speeds.keys() != self._tasks:
            self._tasks, self._steady_at = frozenset(speeds), now + SPEED_WINDOW_S + 1
        if now - self._reached_at > LIMIT_MEMORY_S:
            self._total, self._lowest_share, self._highest_share = 0, 1.0, 1.0
        total = sum(speeds.values())
        if total and now >= self._steady_at and total >= SAME_SPEED * self._total:
            share = max(speeds.values()) / total
            if SAME_SPEED * total > self._total:
                self._total, self._lowest_share, self._highest_share = total, share, share
            self._lowest_share, self._highest_share = min(self._lowest_share, share), max(self._highest_share, share)
            self._reached_at = now
        return self._highest_share >= OTHER_SPLIT * self._lowest_share
