import pytest

from ariacluster_node.worker.completion import AVERAGING_S, CompletionRate


def test_steady_completions_give_a_rate_per_second() -> None:
    completion_rate = CompletionRate()
    for tenth in range(1000):
        completion_rate = completion_rate.updated(1, 100 + tenth / 10)
    assert completion_rate.updated(0, completion_rate.at + 0.05).rate == pytest.approx(10, rel=0.02)


def test_rate_decays_without_completions() -> None:
    completion_rate = CompletionRate().updated(10, 100)
    assert completion_rate.rate == 10 / AVERAGING_S
    assert completion_rate.updated(0, 100 + AVERAGING_S).rate == pytest.approx(completion_rate.rate / 2.718, rel=0.01)
    assert completion_rate.updated(0, 100 + 20 * AVERAGING_S).rate < 1e-6


def test_stopped_clock_changes_nothing() -> None:
    completion_rate = CompletionRate().updated(1, 100)
    assert completion_rate.updated(0, 99).rate == completion_rate.rate
