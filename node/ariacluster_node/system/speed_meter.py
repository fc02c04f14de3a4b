"""Average the speed of a transfer over a sliding window of time: a fixed one, or one that suits its bursts."""

import math
from collections import Counter, deque
from collections.abc import Callable
from itertools import pairwise, takewhile

from ariacluster.timing import loop_time

SPEED_WINDOW_S = 3.0
"""The time over which the speeds are averaged that a node reports."""

RESOLUTION_S = 0.1
"""A `TransferMeter` adds up bytes in steps of so many seconds, so that a fast transfer needs no more memory than a slow one."""

MAX_PAUSE_S = 120.0
"""The longest pause between two bursts of one transfer. At 10 kB/s, a follower waits nearly as long for a piece."""

LONG_WINDOW_S = 14.0
"""The window for a long transfer. Under a speed limit, aria2 swings once in ten seconds, which this length cancels."""

PAUSES_PER_WINDOW = 4
"""The speed of a transfer with pauses is the average over this many of them. It then varies by less than a tenth."""


class SpeedMeter:
    """Measure a speed over the last `window_s` seconds of `clock`. Read it regularly, because that frees the older counts."""

    def __init__(self, window_s: float = SPEED_WINDOW_S, clock: Callable[[], float] = loop_time) -> None:
        self._window_s = window_s
        self._clock = clock
        self._counts: deque[tuple[float, int]] = deque()
        """The time and the number of bytes of each call of `count`, the oldest first."""
        self._counted_bytes = 0
        """The sum of the bytes in `_counts`."""

    def count(self, length: int) -> None:
        """Record that `length` bytes have been transferred just now."""
        self._counts.append((self._clock(), length))
        self._counted_bytes += length

    @property
    def speed(self) -> int:
        """The bytes in the window divided by its whole length, in bytes per second."""
        self._forget_old_counts()
        return int(self._counted_bytes / self._window_s)

    def _forget_old_counts(self) -> None:
        window_start = self._clock() - self._window_s
        while self._counts and self._counts[0][0] < window_start:
            _, length = self._counts.popleft()
            self._counted_bytes -= length


class TransferMeter:
    """Measure the speed of bytes that come in bursts. Read it regularly, because that frees the older counts.

    Nodes exchange whole pieces, and a follower may wait many seconds for the next. A fixed window would turn that into a saw.
    """

    def __init__(self, clock: Callable[[], float] = loop_time) -> None:
        self._clock = clock
        self._first_at = self._last_at = float("-inf")
        self._counts: Counter[float] = Counter()
        """The bytes by the time at which they were counted, the oldest first."""

    def count(self, length: int) -> None:
        """Record that `length` bytes have been transferred just now."""
        now = self._clock()
        if now - self._last_at > MAX_PAUSE_S:
            self._first_at, self._counts = now, Counter()
        if now - self._last_at >= RESOLUTION_S:
            self._last_at = now
        self._counts[self._last_at] += length

    @property
    def silent_for(self) -> float:
        """The seconds since the last bytes."""
        return self._clock() - self._last_at

    @property
    def speed(self) -> int:
        """The recent speed in bytes per second; 0 once the bytes have stayed away for longer than usual."""
        now = self._clock()
        pause_s = max((later - earlier for earlier, later in pairwise(self._counts)), default=0.0)
        if self.silent_for > SPEED_WINDOW_S + pause_s:
            return 0
        # A window that began long before the transfer would make it look slow.
        duration_s = now - self._first_at + pause_s / 2
        short_s = max(SPEED_WINDOW_S, min(PAUSES_PER_WINDOW * pause_s, duration_s))
        long_s = max(short_s, min(LONG_WINDOW_S, duration_s / 2))
        self._counts = Counter({at: length for at, length in self._counts.items() if self._last_at - at <= long_s})
        # A transfer that seems to have ended must fade as fast as the next one rises.
        window_s = long_s if self.silent_for <= pause_s + SPEED_WINDOW_S / 4 else short_s
        weighted_bytes = sum(length * _weight((now - at) / window_s) for at, length in self._counts.items())
        return math.ceil(weighted_bytes / window_s)

    def bytes_within(self, seconds: float) -> int:
        """Return the bytes of the last `seconds`, which must not be longer than `SPEED_WINDOW_S`."""
        since = self._clock() - seconds
        return sum(self._counts[at] for at in takewhile(lambda at: at >= since, reversed(self._counts)))


def _weight(position: float) -> float:
    """Return the weight at a position from 0 to 1 in a Welch window, with a mean of 1. Bursts enter and leave it gradually."""
    return max(0.0, 6 * position * (1 - position))
