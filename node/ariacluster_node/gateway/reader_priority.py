"""Share the bandwidth of a download in favor of those who read its file while it runs.

aria2 can't be told which part to fetch next, and changing its piece selector restarts all connections. So the gateway slows
down the connections that no reader waits for. They get what the others leave of the download's speed: nothing if the uplink
or a speed limit is the bottleneck, and most of it if the server limits each connection.

If no connection is near a reader, the reader gets one of its own. aria2 downloads those bytes again, so they are rationed.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from ariacluster_node.system.concurrency import Throttle

STEP_BYTES = 2 * 1024 * 1024
"""The largest request for a reader. It waits for a connection that is at most this far behind it."""

MAX_EXTRA_CONNECTIONS = 2
"""For all readers of a download. A player reads at two places: the film and its index."""

STALL_S = 3.0
"""A reader that takes no bytes for this long loses its connection. It asks again when it goes on."""

REQUEST_BYTES = 128 * 1024
"""Each request counts as this many bytes more, which limits the number of small ones."""

STEERING_S = 1.0
"""Steering ends this long after a reader has last asked, or sooner if the reader has hardly had to wait."""

SPEED_SHARE = 0.7
"""Part of the download's speed that is shared out. All of it would hold nobody back once the network gets a little slower."""

WARM_UP_S = 1.5
"""A new connection runs freely for this long, so that the download's speed shows whether it adds anything."""

FIRST_DELAY_S = 2.0
"""The other connections stop for at least this long at first. They leave no bandwidth until their socket buffers are full."""

SOCKET_BUFFER_BYTES = 1024 * 1024
"""About what a stopped connection still receives. On a slow link, the first delay lasts until all have received this much."""

MAX_DELAY_S = 10.0
"""Longest wait between two blocks, below the timeouts of aria2 and of servers."""

_SLICE_BYTES = 32 * 1024
"""Under a speed limit, connections take turns with this much each."""

_CHECK_INTERVAL_S = 0.05


@dataclass(eq=False, slots=True)
class Stream:
    """A response to aria2 with the bytes of `file` from `start` on. It is not delayed before `free_until` (monotonic)."""

    file: str
    start: int
    position: int
    free_until: float


class ReaderPriority:
    """The connections of one download. Its owner keeps `speed` (bytes/s) and `size` (bytes) up to date. Without a speed,
    no connection is delayed. `extra_bytes`: received over the connections of readers.
    `throttles`: the speed limits of the download and of the node."""

    def __init__(self, throttles: Sequence[Throttle]) -> None:
        self._throttles = throttles
        self.speed = self.size = self.extra_bytes = 0
        self._streams: set[Stream] = set()
        self._extra_connections = self._extra_requests = self._top_speed = 0
        self._ends_at = self._spent_until = 0.0

    @contextmanager
    def stream(self, file: str, start: int) -> Iterator[Stream]:
        self._streams.add(stream := Stream(file, start, start, time.monotonic() + WARM_UP_S))
        try:
            yield stream
        finally:
            self._streams.remove(stream)

    @property
    def has_speed_limit(self) -> bool:
        return any(throttle.is_active for throttle in self._throttles)

    async def admit(self, length: int) -> int:
        """Wait until the speed limits let some of these bytes pass, and return how many.

        aria2 has the same limits, but alone it would leave megabytes in each socket, which no reader could overtake.
        """
        for throttle in self._throttles:
            if throttle.is_active:
                length = await throttle.take(min(length, _SLICE_BYTES), MAX_DELAY_S / len(self._throttles))
        return length

    async def pace(self, stream: Stream, length: int) -> None:
        """Count bytes that aria2 has got, and wait until the stream may continue."""
        stream.position += length
        if (now := time.monotonic()) < self._ends_at:
            self._spend(length)
            while stream.free_until < time.monotonic() < min(self._spent_until, self._ends_at, now + MAX_DELAY_S):  # noqa: ASYNC110
                await asyncio.sleep(_CHECK_INTERVAL_S)

    def prefer(self, file: str, offset: int) -> bool:
        """Prefer the connection that is about to bring this byte. Return whether there is one."""
        before = (stream for stream in self._streams if stream.file == file and stream.start <= offset)
        stream = max(before, key=lambda stream: stream.start, default=None)
        if stream is None or offset - stream.position > STEP_BYTES:
            return False
        self._steer(STEERING_S)
        stream.free_until = max(stream.free_until, self._ends_at)
        return True

    @property
    def allows_extra_connection(self) -> bool:
        """All readers together may cost as much traffic as the download itself."""
        cost = self.extra_bytes + self._extra_requests * REQUEST_BYTES
        return self._extra_connections < MAX_EXTRA_CONNECTIONS and cost < self.size

    @contextmanager
    def extra_connection(self) -> Iterator[None]:
        self._extra_requests += 1
        self._extra_connections += 1
        try:
            yield
        finally:
            self._extra_connections -= 1

    def count_extra(self, length: int, waited_s: float) -> None:
        """Count bytes that a reader has got over its own connection, for which it has waited this long so far."""
        self.extra_bytes += length
        self._steer(min(waited_s, STEERING_S))
        self._spend(length)

    def _steer(self, duration_s: float) -> None:
        if (now := time.monotonic()) > self._ends_at:
            self._top_speed, self._spent_until = 0, 0.0
            if self.speed:
                filling_s = len(self._streams) * SOCKET_BUFFER_BYTES / self.speed
                self._spent_until = now + min(max(FIRST_DELAY_S, filling_s), MAX_DELAY_S)
        self._top_speed, self._ends_at = max(self.speed, self._top_speed), max(self._ends_at, now + duration_s)

    def _spend(self, length: int) -> None:
        if self._top_speed:
            now, duration = time.monotonic(), length / (SPEED_SHARE * self._top_speed)
            self._spent_until = min(max(self._spent_until, now - 4 * _CHECK_INTERVAL_S) + duration, now + MAX_DELAY_S)
