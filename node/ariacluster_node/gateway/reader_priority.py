"""Share the bandwidth of a download in favor of readers: clients, such as a player, that read its file while it downloads.

aria2 can't be told which part to fetch next, and changing its piece selector restarts all connections. So the gateway slows
down the connections that no reader waits for. They get what the preferred connections leave of the download's speed: nothing if
the uplink or a speed limit is the bottleneck, and most of it if the server limits each connection.

If no connection is near a reader's position, the reader gets an extra connection. aria2 downloads those bytes again, so their
amount is limited.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from ariacluster_node.system.concurrency import Throttle

STEP_BYTES = 2 * 1024 * 1024
"""The largest extra request for a reader. If one of aria2's connections is at most this far behind the reader's position, the
reader waits for that connection instead."""

MAX_EXTRA_CONNECTIONS = 2
"""The most extra connections for all readers of a download together. A player reads at two places: the film and its index."""

STALL_S = 3.0
"""A reader that takes no bytes for this long loses its extra connection. It gets a new one when it continues."""

REQUEST_BYTES = 128 * 1024
"""The bytes that each extra request is charged on top of its size, which limits the number of small requests."""

PRIORITY_S = 1.0
"""The time for which a reader keeps its priority after it has last asked for bytes; less if it has hardly had to wait."""

SPEED_SHARE = 0.7
"""The fraction of the download's top speed that its connections may use while a reader has priority. With the full speed, no
connection would be held back once the network gets a little slower."""

WARM_UP_S = 1.5
"""A new connection runs freely for this long, so that the download's speed shows whether it adds anything."""

FIRST_DELAY_S = 2.0
"""The shortest time for which the other connections stop when a reader gets priority. They free no bandwidth until their socket
buffers are full."""

SOCKET_BUFFER_BYTES = 1024 * 1024
"""The bytes that a stopped connection still receives, roughly. On a slow uplink, the first delay lasts until all connections
have received this much."""

MAX_DELAY_S = 10.0
"""Longest wait between two blocks, below the timeouts of aria2 and of servers."""

_SLICE_BYTES = 32 * 1024
"""The most bytes that one connection passes at a time under a speed limit, so that all connections get their share."""

_CHECK_INTERVAL_S = 0.05


@dataclass(eq=False, slots=True)
class Stream:
    """One response to aria2, with the bytes of `file` from `start` on."""

    file: str
    start: int
    position: int
    """The offset of the next byte that aria2 will get."""
    free_until: float
    """The monotonic time until which this response is not delayed."""


class ReaderPriority:
    """Slows down the connections of one download that no reader waits for, and limits the extra connections of readers.

    `throttles` are the speed limits of the download and of the node.
    """

    def __init__(self, throttles: Sequence[Throttle]) -> None:
        self._throttles = throttles
        self.speed = 0
        """The download's speed in bytes per second, which the downloader keeps up to date. At 0, no connection is delayed."""
        self.size = 0
        """The download's size in bytes, which the downloader keeps up to date."""
        self.extra_bytes = 0
        """The bytes that were received over the extra connections of readers."""
        self._streams: set[Stream] = set()
        self._extra_connections = self._extra_requests = self._top_speed = 0
        self._ends_at = 0.0
        """The monotonic time at which readers lose their priority."""
        self._spent_until = 0.0
        """The monotonic time until which the download's bandwidth is used up, so that connections without a reader wait."""

    @contextmanager
    def stream(self, file: str, start: int) -> Iterator[Stream]:
        """Register a response to aria2, which begins at the byte `start` of `file`, for the duration of the block."""
        self._streams.add(stream := Stream(file, start, start, time.monotonic() + WARM_UP_S))
        try:
            yield stream
        finally:
            self._streams.remove(stream)

    @property
    def has_speed_limit(self) -> bool:
        """Whether the download or the node has a speed limit now."""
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
        now = time.monotonic()
        if now < self._ends_at:
            self._spend(length)
            while self._must_wait(stream, now + MAX_DELAY_S):  # noqa: ASYNC110
                await asyncio.sleep(_CHECK_INTERVAL_S)

    def _must_wait(self, stream: Stream, deadline: float) -> bool:
        return stream.free_until < time.monotonic() < min(self._spent_until, self._ends_at, deadline)

    def prefer(self, file: str, offset: int) -> bool:
        """Prefer the connection that is about to bring this byte. Return whether there is one."""
        before = (stream for stream in self._streams if stream.file == file and stream.start <= offset)
        stream = max(before, key=lambda stream: stream.start, default=None)
        if stream is None or offset - stream.position > STEP_BYTES:
            return False
        self._extend_priority(PRIORITY_S)
        stream.free_until = max(stream.free_until, self._ends_at)
        return True

    @property
    def allows_extra_connection(self) -> bool:
        """Whether a reader may open another connection.

        All readers together may cost as much traffic as the download itself.
        """
        cost = self.extra_bytes + self._extra_requests * REQUEST_BYTES
        return self._extra_connections < MAX_EXTRA_CONNECTIONS and cost < self.size

    @contextmanager
    def extra_connection(self) -> Iterator[None]:
        """Count a reader's own connection to the server for the duration of the block."""
        self._extra_requests += 1
        self._extra_connections += 1
        try:
            yield
        finally:
            self._extra_connections -= 1

    def count_extra(self, length: int, waited_s: float) -> None:
        """Count bytes that a reader has got over its extra connection.

        `waited_s` is its total wait for that connection so far.
        """
        self.extra_bytes += length
        self._extend_priority(min(waited_s, PRIORITY_S))
        self._spend(length)

    def _extend_priority(self, duration_s: float) -> None:
        """Give readers priority for at least `duration_s` from now. If they had none, stop the other connections at first."""
        if (now := time.monotonic()) > self._ends_at:
            self._top_speed, self._spent_until = 0, 0.0
            if self.speed:
                filling_s = len(self._streams) * SOCKET_BUFFER_BYTES / self.speed
                self._spent_until = now + min(max(FIRST_DELAY_S, filling_s), MAX_DELAY_S)
        self._top_speed, self._ends_at = max(self.speed, self._top_speed), max(self._ends_at, now + duration_s)

    def _spend(self, length: int) -> None:
        """Charge `length` bytes to the download's bandwidth, which makes connections without a reader wait longer."""
        if self._top_speed:
            now, duration = time.monotonic(), length / (SPEED_SHARE * self._top_speed)
            self._spent_until = min(max(self._spent_until, now - 4 * _CHECK_INTERVAL_S) + duration, now + MAX_DELAY_S)
