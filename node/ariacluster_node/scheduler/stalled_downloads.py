"""Detect downloads that make no progress, and choose those that give up their slots."""

from collections.abc import Mapping

from ariacluster.domain.member import Member
from ariacluster.messages import message
from ariacluster.units import format_wait
from ariacluster_node.aria2.crash_isolation import AttemptRef
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Withdraw

MIN_PROGRESS_BYTES = 64 * 1024
"""Fewer bytes don't count as progress: some servers send a byte per second."""


def stall_reason(seconds: float, connections: int) -> str:
    """Describe a download without progress."""
    return message("released.stalled" if connections else "released.no_peers", time=format_wait(seconds))


class StallTracker:
    """Measure how long downloads have made no progress. All times are monotonic, in seconds."""

    def __init__(self) -> None:
        self._marks: dict[AttemptRef, tuple[int, float]] = {}
        """Bytes and time of the last progress."""

    def observe(self, completed: Mapping[AttemptRef, int], now: float) -> None:
        """Record the bytes that the running downloads have. Others are forgotten."""
        marks = {}
        for ref, size in completed.items():
            last_size, last_at = self._marks.get(ref, (size, now))
            marks[ref] = (last_size, last_at) if 0 <= size - last_size < MIN_PROGRESS_BYTES else (size, now)
        self._marks = marks

    def stalled_for(self, ref: AttemptRef, now: float) -> float:
        """Return the seconds since the last progress; 0 if the download does not run."""
        _, last_at = self._marks.get(ref, (0, now))
        return now - last_at

    def release_slots(
        self, state: ClusterState, node: str, running: Mapping[AttemptRef, Download], now: float
    ) -> list[Withdraw]:
        """Return commands that free one slot for each waiting task, beginning with the download that stalled first."""
        timeout = state.settings.stall_timeout
        stalled = {ref: seconds for ref in running if (seconds := self.stalled_for(ref, now)) >= timeout}
        member = state.members.get(node)
        if not stalled or member is None:
            return []
        waiting = _count_waiting(state, member) if len(running) >= state.settings.slots_of(member) else 0
        waiting = waiting or int(
            state.downloads_left() <= 0 and any(_has_pending(state, one) for one in state.members.values())
        )
        longest = sorted(stalled, key=lambda ref: (-stalled[ref], ref))[:waiting]
        return [
            Withdraw(
                ref.task_id, ref.attempt, stall_reason(stalled[ref], running[ref].connections), round(timeout * 1000)
            )
            for ref in longest
        ]


def _count_waiting(state: ClusterState, member: Member) -> int:
    """Return how many tasks wait for a slot of this node. Unassigned tasks count as one, so that slots are released
    one at a time."""
    return state.idle_count(member.id) or int(_has_pending(state, member))


def _has_pending(state: ClusterState, member: Member) -> bool:
    return any(member.may_run(group.node, group.tags) for group in state.queue.groups)
