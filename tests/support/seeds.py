"""Divide the seeds of a simulation among the test runs."""

import pytest

SEEDS_IN_CI = 5


def seeds(count: int) -> list[object]:
    """Return the seeds from 1 to `count` as parameters. The first is quick, the next few are `medium`, and the rest `slow`."""
    medium = [pytest.param(seed, marks=pytest.mark.medium) for seed in range(2, SEEDS_IN_CI + 1)]
    slow = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(SEEDS_IN_CI + 1, count + 1)]
    return [1, *medium, *slow]
