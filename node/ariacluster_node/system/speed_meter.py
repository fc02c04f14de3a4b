"""Average the speed of a transfer from the bytes that it brings.

`SpeedMeter` tells how fast a transfer is now, and is what the node reports. `BusySpeed` tells how fast a route is while it is
used, and is what the node compares to choose a route. A pause brings the first to 0, and leaves the second as it is.
"""

import math
from collections import deque

from ariacluster.timing import loop_time

SPEED_WINDOW_S = 3.0
"""The time over which a `SpeedMeter` averages."""

DECAY_S = 1.0
"""The time constant of a `BusySpeed`: a sample loses 63 % of its weight in this time."""

MIN_MEASURED_S = 0.7 * DECAY_S
"""The weighted time that a `BusySpeed` has after about one second. An earlier speed mostly shows TCP's slow start."""


class SpeedMeter:
    """Measure a speed over the last `SPEED_WINDOW_S`. Read it regularly, because that frees the older counts."""

    def __init__(self) -> None:
        self.counts: deque[tuple[float, int]] = deque()
        """The loop time and the number of bytes of each call of `count`, the oldest first."""

    def count(self, length: int) -> None:
        """Record that `length` bytes have been transferred just now."""
        self.counts.append((loop_time(), length))

    @property
    def speed(self) -> int:
        """The average speed during the last `SPEED_WINDOW_S`, in bytes per second."""
        while self.counts and self.counts[0][0] < loop_time() - SPEED_WINDOW_S:
            self.counts.popleft()
        return int(sum(length for _, length in self.counts) / SPEED_WINDOW_S)


class BusySpeed:
    """An exponentially weighted average of a speed, over only the times in which a route was in use."""

    def __init__(self) -> None:
        self._weighted_bytes = 0.0
        self._weighted_s = 0.0

    def add_sample(self, length: int, duration_s: float) -> None:
        """Record that `length` bytes have been transferred during another `duration_s` of use."""
        old_weight = math.exp(-duration_s / DECAY_S)
        self._weighted_bytes = self._weighted_bytes * old_weight + length
        self._weighted_s = self._weighted_s * old_weight + duration_s

    @property
    def speed(self) -> float:
        """The average speed in bytes per second; 0 before the first sample."""
        return self._weighted_bytes / self._weighted_s if self._weighted_s else 0.0

    @property
    def is_measured(self) -> bool:
        """Whether the samples cover enough time for `speed` to be trusted."""
        return self._weighted_s >= MIN_MEASURED_S
