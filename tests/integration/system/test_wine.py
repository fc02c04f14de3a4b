"""The tests that the workflows run on real Windows also pass under Wine."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.support import wine
from tests.support.waiting import guard

pytestmark = [pytest.mark.integration, pytest.mark.needs_sources, pytest.mark.own_access, pytest.mark.timeout(900)]


# Each system call of a node waits for its turn at Wine's server. Next to other tests, three nodes need minutes to start.
@pytest.mark.parametrize(
    "folder",
    ["tests/contract/host", pytest.param("tests/contract/platforms", marks=[pytest.mark.slow, pytest.mark.serial])],
)
def test_portable_tests_pass_under_wine(folder: str, tmp_path: Path) -> None:
    environment = os.environ | wine.create_prefix(tmp_path)
    command = [wine.PYTHON, "-m", "pytest", "-p", "no:cacheprovider", "--confcutdir", folder, folder]
    try:
        ran = subprocess.run(
            command,
            cwd=wine.CHECKOUT,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=guard(850),
        )
    finally:
        subprocess.run(["wineserver", "--kill"], env=environment)
    assert ran.returncode == 0, (ran.stdout + ran.stderr).decode(errors="replace")
