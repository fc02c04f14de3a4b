"""Divide the seeds of a simulation among the test runs."""

import pytest

SEEDS_IN_CI = 5


def seeds(count: int, in_ci: int = SEEDS_IN_CI) -> list[object]:
    """Return the seeds from 1 to `count` as parameters. All but the first `in_ci` are marked `slow`."""
    slow = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(in_ci + 1, count + 1)]
    return [*range(1, in_ci + 1), *slow]
