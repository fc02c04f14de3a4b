"""Measure the traffic of this node by place and by task, for its status report.

The sender counts the bytes between two nodes, so that each byte counts once in the cluster.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import pairwise

from ariacluster_node.system.speed_meter import SPEED_WINDOW_S

RESOLUTION_S = 0.1
"""Bytes are added up in steps of so many seconds, so that a fast transfer needs no more memory than a slow one."""

MAX_PAUSE_S = 120.0
"""The longest pause between two bursts of one transfer. At 10 kB/s, a follower waits nearly as long for a piece."""

PAUSES_PER_WINDOW = 4
"""The speed of a transfer with pauses is the average over this many of them. It then varies by less than a tenth."""


class _Transfer:
    """The bytes of one task for one place.

    A follower gets whole pieces, with pauses of many seconds in between. A short, fixed window would turn these into a saw.
    """

    def __init__(self, now: float) -> None:
        self._first_at = self.last_at = now
        self._counts: Counter[float] = Counter()
        """The bytes by the time at which they were counted, the oldest first."""

    def count(self, length: int, now: float) -> None:
        if now - self.last_at >= RESOLUTION_S:
            self.last_at = now
        self._counts[self.last_at] += length

    def speed(self, now: float) -> int:
        pause_s = max((later - earlier for earlier, later in pairwise(self._counts)), default=0.0)
        if now - self.last_at > SPEED_WINDOW_S + pause_s:
            return 0
        # A window that began long before the transfer would make it look slow.
        duration_s = now - self._first_at + pause_s / 2
        window_s = max(SPEED_WINDOW_S, min(PAUSES_PER_WINDOW * pause_s, duration_s))
        self._counts = Counter({at: length for at, length in self._counts.items() if self.last_at - at <= window_s})
        return round(sum(length * _weight((now - at) / window_s) for at, length in self._counts.items()) / window_s)


def _weight(position: float) -> float:
    """Return the weight at a position from 0 to 1 in a Welch window, with a mean of 1. Bursts enter and leave it gradually."""
    return max(0.0, 6 * position * (1 - position))


class TrafficMeter:
    """Measures the bytes that this node sends to other nodes and to `CLIENTS`, and some that it gets from the `INTERNET`.

    aria2 measures its downloads and uploads itself.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._transfers: dict[tuple[str, str], _Transfer] = {}
        """The recent transfers, by place and task id."""

    def count(self, place: str, task_id: str, length: int) -> None:
        """Record that `length` bytes have just been transferred. `task_id` is empty if they belong to no task."""
        now = self._clock()
        if (place, task_id) not in self._transfers:
            self._transfers[place, task_id] = _Transfer(now)
        self._transfers[place, task_id].count(length, now)

    def speeds(self, may_pause: Callable[[str, str], bool]) -> dict[str, dict[str, int]]:
        """Return the speeds in bytes per second, by place and task id. Call this regularly, because it frees old counts.

        `may_pause` gets a place and a task id, and returns whether more bytes are likely to follow a long pause.
        """
        now = self._clock()
        speeds: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for (place, task_id), transfer in list(self._transfers.items()):
            if now - transfer.last_at > (MAX_PAUSE_S if may_pause(place, task_id) else SPEED_WINDOW_S):
                del self._transfers[place, task_id]
            elif speed := transfer.speed(now):
                speeds[place][task_id] = speed
        return dict(speeds)
