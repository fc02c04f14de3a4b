"""An event queue in virtual time. Simultaneous events run in the order in which they were added."""

import heapq
from collections.abc import Callable
from typing import Any

Call = Callable[..., None]


class Timeline:
    """Time is in seconds from 0. Events can't be canceled; each checks whether it still applies."""

    def __init__(self) -> None:
        self.now = 0.0
        self.events = 0
        """The number of events so far."""
        self._queue: list[tuple[float, int, Call, tuple[Any, ...]]] = []
        self._entered = 0

    def at(self, when: float, call: Call, *arguments: Any) -> None:
        """Schedule `call` at `when`. If that is in the past, it runs next, but never synchronously."""
        self._entered += 1
        heapq.heappush(self._queue, (max(when, self.now), self._entered, call, arguments))

    def after(self, delay_s: float, call: Call, *arguments: Any) -> None:
        self.at(self.now + delay_s, call, *arguments)

    def run_until(self, end: float) -> None:
        """Run all events up to `end` and advance the time to it."""
        queue = self._queue
        while queue and queue[0][0] <= end:
            self.now, _, call, arguments = heapq.heappop(queue)
            self.events += 1
            call(*arguments)
        self.now = end
