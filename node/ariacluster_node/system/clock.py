"""The clocks of this machine, and the interface that lets tests control time."""

import time
from typing import Protocol


class Clock(Protocol):
    """The only source of time."""

    def now(self) -> int:
        """Return milliseconds since the epoch, UTC. May jump."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary moment. Never goes back."""


class MachineClock(Clock, Protocol):
    """The clocks of this machine. Only `ClusterClock` reads them."""

    def boot_time(self) -> int:
        """Return milliseconds since an arbitrary moment, including the time in suspension. Never jumps."""


_BOOT_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # on macOS, the latter counts suspension


class SystemClock:
    """Implement `MachineClock`."""

    def now(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic(self) -> float:
        return time.monotonic()

    def boot_time(self) -> int:
        return time.clock_gettime_ns(_BOOT_CLOCK) // 1_000_000
