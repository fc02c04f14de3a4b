"""Delays between attempts."""

from ariacluster.timing import Backoff


def test_backoff_doubles_up_to_the_maximum() -> None:
    backoff = Backoff(0.5, 30)
    assert [backoff.next_delay() for _ in range(8)] == [0.5, 1, 2, 4, 8, 16, 30, 30]


def test_stable_run_resets_the_backoff() -> None:
    backoff = Backoff(0.5, 30, stable_after=60)
    assert [backoff.next_delay(uptime) for uptime in (59, 59, 59, 61, 1)] == [0.5, 1, 2, 0.5, 1]
