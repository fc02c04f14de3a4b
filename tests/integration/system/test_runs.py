"""The runs of `scripts/test`. Each lists its tests instead of running them."""

import pytest

from tests.support.commands import output_of

pytestmark = [pytest.mark.integration, pytest.mark.needs_sources, pytest.mark.own_access]


async def selected_by(*arguments: str) -> set[str]:
    """Return the ids of the tests that `scripts/test` would run with these arguments."""
    listed = await output_of("scripts/test", *arguments, env={"PYTEST_ADDOPTS": "--collect-only --quiet"})
    return {line for line in listed.splitlines() if line.startswith("tests/") and "::" in line}


@pytest.mark.slow
@pytest.mark.serial  # It imports all tests several times, which takes over five minutes beside other tests.
async def test_every_test_runs_in_ci_or_in_the_slow_run() -> None:
    every_test = await selected_by("tests")
    assert len(every_test) > 9000
    quick, medium = await selected_by(), await selected_by("--medium")
    assert quick.isdisjoint(medium)
    assert every_test - quick - medium - await selected_by("--slow") == set()
