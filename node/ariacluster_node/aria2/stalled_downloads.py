"""Detect downloads that make no progress, and choose those that give up their slots."""

from collections.abc import Mapping

from ariacluster.domain.member import Member
from ariacluster.messages import message
from ariacluster.units import format_wait
from ariacluster_node.aria2.crash_isolation import AttemptRef
from ariacluster_node.aria2.interface import Download
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Withdraw

MIN_PROGRESS_BYTES = 64 * 1024
"""A download must grow by this many bytes to count as making progress, because some servers send a byte per second."""


def stall_reason(seconds: float, status: Download | Progress) -> str:
    """Return the message for a download that has made no progress for this long."""
    has_answer = status.connections or status.tracker_message
    reason = message("released.stalled" if has_answer else "released.no_peers", time=format_wait(seconds))
    return message("tracker.after", reason=reason, tracker=status.tracker_message) if status.tracker_message else reason


class StallTracker:
    """Measure how long downloads have made no progress. All times are monotonic, in seconds."""

    def __init__(self) -> None:
        self._marks: dict[AttemptRef, tuple[int, float]] = {}
        """For each running attempt: its bytes and the time when it last made progress."""

    def observe(self, completed: Mapping[AttemptRef, int], now: float) -> None:
        """Record the bytes that each running download has now. Downloads that are not in `completed` are forgotten."""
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
        """Return commands that withdraw one stalled download for each waiting task, the longest stalled first."""
        timeout = state.settings.stall_timeout
        stalled = {ref: seconds for ref in running if (seconds := self.stalled_for(ref, now)) >= timeout}
        member = state.members.get(node)
        if not stalled or member is None:
            return []
        waiting = _count_waiting(state, member) if len(running) >= state.settings.slots_of(member) else 0
        is_cluster_full = state.downloads_left() <= 0
        if not waiting and is_cluster_full and any(_has_pending(state, other) for other in state.members.values()):
            waiting = 1  # A task waits for `max_downloads`, so freeing a slot helps even if another node runs it.
        longest = sorted(stalled, key=lambda ref: (-stalled[ref], ref))[:waiting]
        return [
            Withdraw(ref.task_id, ref.attempt, stall_reason(stalled[ref], running[ref]), round(timeout * 1000))
            for ref in longest
        ]


def _count_waiting(state: ClusterState, member: Member) -> int:
    """Return how many tasks wait for a slot of this node.

    Unassigned tasks count as one together, so that slots are freed one at a time.
    """
    if idle := state.idle_count(member.id):
        return idle
    return 1 if _has_pending(state, member) else 0


def _has_pending(state: ClusterState, member: Member) -> bool:
    return any(requirements.are_met_by(member, state.settings) for requirements in state.queue.buckets)
