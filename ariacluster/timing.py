"""The time of the event loop, and delays between attempts."""

import asyncio
import math


def loop_time() -> float:
    """Return the seconds on the clock of the running event loop, which simulations replace."""
    return asyncio.get_running_loop().time()


class Backoff:
    """A delay in seconds that doubles with each failure, from `first` up to `longest`."""

    def __init__(self, first: float, longest: float, *, stable_after: float = math.inf) -> None:
        self._first = first
        self._longest = longest
        self._stable_after = stable_after
        self._next = first

    def next_delay(self, uptime: float = 0.0) -> float:
        """Return the seconds to wait after a failure.

        `uptime` is how many seconds things have worked before this failure. If it has reached `stable_after`, the delay starts
        again at `first`.
        """
        if uptime >= self._stable_after:
            self.reset()
        delay = self._next
        self._next = min(self._longest, 2 * delay)
        return delay

    def reset(self) -> None:
        """Start again with the shortest delay."""
        self._next = self._first
