"""One short round of `scripts/soak`."""

from pathlib import Path

import pytest

from tests.soak.rounds import soak

from . import available

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(600), available.needed]


async def test_disks_are_right_after_random_faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_FORK", "0")  # In this lab, each node has its own hash seed and exits normally.
    assert await soak(tmp_path, seconds=10, seed=1, report=print) == []
