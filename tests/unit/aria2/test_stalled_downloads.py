"""Detection of stalled downloads."""

from ariacluster_node.aria2.crash_isolation import AttemptRef
from ariacluster_node.aria2.stalled_downloads import MIN_PROGRESS_BYTES, StallTracker

RUN = AttemptRef("a" * 16, 1)


def test_trickle_is_not_progress() -> None:
    tracker = StallTracker()
    for second in range(100):
        tracker.observe({RUN: second}, second)  # a byte per second
    assert tracker.stalled_for(RUN, 100) == 100
    tracker.observe({RUN: MIN_PROGRESS_BYTES}, 100)
    assert tracker.stalled_for(RUN, 130) == 30


def test_new_phase_of_a_download_is_progress() -> None:
    """After its metadata, a magnet link begins with its content at 0."""
    tracker = StallTracker()
    tracker.observe({RUN: 9_000}, 0)
    tracker.observe({RUN: 0}, 50)
    assert tracker.stalled_for(RUN, 60) == 10


def test_download_that_does_not_run_is_not_stalled() -> None:
    tracker = StallTracker()
    tracker.observe({RUN: 0}, 0)
    tracker.observe({}, 50)
    assert tracker.stalled_for(RUN, 60) == 0
    tracker.observe({RUN: 0}, 70)
    assert tracker.stalled_for(RUN, 75) == 5
