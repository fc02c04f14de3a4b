"""Divide the seeds of a simulation among the test runs."""

import pytest

SEEDS_IN_CI = 5


def seeds(count: int) -> list[object]:
    """Return the seeds from 1 to `count` as parameters. All but the first few are marked `slow`."""
    slow = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(SEEDS_IN_CI + 1, count + 1)]
    return [*range(1, SEEDS_IN_CI + 1), *slow]
