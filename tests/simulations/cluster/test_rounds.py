"""Random rounds. README.md explains how to run more or repeat one."""

import hashlib
import os
import subprocess
import sys

import pytest

from ariacluster.domain.error_codes import CANNOT_RESUME
from ariacluster.domain.task import TaskState
from tests.support.seeds import FIXED_SEEDS

from .rounds import DOWNLOADS, Round


@pytest.mark.parametrize("seed", FIXED_SEEDS)
def test_round_keeps_the_invariants(seed: int) -> None:
    Round(seed, DOWNLOADS).play()


def test_without_faults_everything_is_fetched_once() -> None:
    round = Round(1, 60, faults_every=float("inf"))
    fleet = round.play()
    assert round.struck == 0
    # One origin throttles excess downloads, which must not count as failures.
    assert {row.state for row in fleet.truth.tasks.values()} == {TaskState.COMPLETED}
    slack = 10_000_000
    for task_id, size in fleet.sizes.items():
        restarts = sum(failure.code == CANNOT_RESUME for failure in fleet.truth.tasks[task_id].failures)
        assert fleet.fetched[task_id] <= size * (1 + restarts) + slack


@pytest.mark.slow
def test_seed_is_reproducible() -> None:
    """Regardless of the iteration order of sets."""
    code = "from tests.simulations.cluster.test_rounds import event_log; print(event_log())"
    stories = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(stories) == 1 and stories != {""}


def event_log() -> str:
    round = Round(7, 40)
    round.play()
    return hashlib.sha256(round.fleet.event_log(last=sys.maxsize).encode()).hexdigest()
