"""One short round and one short year of `scripts/soak`."""

from pathlib import Path

import pytest

from tests.lab.soak.rounds import soak
from tests.lab.soak.year import play_year

from . import available

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(600), available.needed]


async def test_disks_are_right_after_random_faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_FORK", "0")  # In this lab, each node has its own hash seed and exits normally.
    assert await soak(tmp_path, seconds=10, seed=1, report=print) == []


async def test_disks_are_right_after_a_short_year(tmp_path: Path) -> None:
    trip = "add:a add:b leave:b stay edit:b update:b stay come_home:b"
    full_disk = "add:a:2 fill_up:a wait empty:a close_lids:b stay rest"
    new_machine = "reinstall:b update:b rest leave:b wait delete:b"
    assert await play_year(tmp_path, seed=1, steps=f"{trip} {full_disk} {new_machine}".split()) == []
