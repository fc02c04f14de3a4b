"""A few schedules. `scripts/sim search` runs many more, of all profiles."""

import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

TIMEOUT_S = 270
"""On an idle core, each test takes less than a quarter of this."""

pytestmark = pytest.mark.timeout(TIMEOUT_S + 20)


def simulate(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run in a subprocess, because the hash seed and the virtual clock are process-wide."""
    command = ["scripts/sim", "raft", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def test_a_few_schedules_are_not_violated() -> None:
    ran = simulate("10", "--jobs", "1")  # one of each profile
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.slow
def test_schedules_make_progress() -> None:
    """A cluster that never works would violate nothing."""
    ran = simulate("12", "--profile", "members")
    known = {what: int(count.replace(",", "")) for count, what in re.findall(r"([\d,]+) ([a-z ]+)", ran.stdout)}
    wanted = (
        "acknowledged",
        "elections",
        "fresh reads",
        "kills",
        "membership changes",
        "partitions",
        "snapshots written",
    )
    assert all(known.get(what, 0) > 10 for what in wanted), ran.stdout


@pytest.mark.slow
@pytest.mark.parametrize("profile", ["members", "shuffled"])
def test_seed_is_reproducible(profile: str) -> None:
    first, again = (simulate("3", "--profile", profile, "--jobs", "1", "--traces") for _ in range(2))
    traces = re.findall(r"seed \d+ \w+ trace \w+", first.stdout)
    assert len(set(traces)) == 3
    assert traces == re.findall(r"seed \d+ \w+ trace \w+", again.stdout)


@pytest.mark.slow
def test_verbosity_does_not_change_the_schedule() -> None:
    silent = simulate("1", "--profile", "three", "--seed", "5", "--jobs", "1", "--traces")
    known = simulate("--profile", "three", "--seed", "5", "-vv")
    trace = re.search(r"trace (\w+)", silent.stdout)
    assert trace
    assert f"trace {trace[1]}," in known.stdout
