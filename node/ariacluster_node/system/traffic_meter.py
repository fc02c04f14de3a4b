"""Measure the traffic of this node by place and by task, for its status report.

The sender counts the bytes between two nodes, so that each byte counts once in the cluster.
"""

from collections import defaultdict
from collections.abc import Callable

from ariacluster_node.system.speed_meter import MAX_PAUSE_S, SPEED_WINDOW_S, TransferMeter


class TrafficMeter:
    """Measures the bytes that this node sends to other nodes and to `CLIENTS`, and those that it gets from the `INTERNET`.

    Only the uploads of torrents are left to aria2. Its download speeds would be far off for files that take a second or two.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._transfers: defaultdict[tuple[str, str], TransferMeter] = defaultdict(lambda: TransferMeter(clock))
        """The recent transfers, by place and task id."""

    def count(self, place: str, task_id: str, length: int) -> None:
        """Record that `length` bytes have just been transferred. `task_id` is empty if they belong to no task."""
        self._transfers[place, task_id].count(length)

    def is_flowing(self, place: str, task_id: str) -> bool:
        """Return whether bytes have been transferred within the last few seconds."""
        transfer = self._transfers.get((place, task_id))
        return transfer is not None and transfer.silent_for <= SPEED_WINDOW_S

    def speeds(self, may_pause: Callable[[str, str], bool]) -> dict[str, dict[str, int]]:
        """Return the speeds in bytes per second, by place and task id. Call this regularly, because it frees old counts.

        `may_pause` gets a place and a task id, and returns whether more bytes are likely to follow a long pause.
        """
        speeds: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for (place, task_id), transfer in list(self._transfers.items()):
            if transfer.silent_for > (MAX_PAUSE_S if may_pause(place, task_id) else SPEED_WINDOW_S):
                del self._transfers[place, task_id]
            elif speed := transfer.speed:
                speeds[place][task_id] = speed
        return dict(speeds)
