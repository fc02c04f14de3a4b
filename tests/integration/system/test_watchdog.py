"""A test that hangs where pytest-timeout can't end it still fails."""

import subprocess
import sys
from pathlib import Path

from tests.support.commands import ROOT

HANGING = """
import threading, pytest

@pytest.fixture
def stuck_fixture():
    yield
    threading.Event().wait()

def test_fails(stuck_fixture):
    assert False
"""


def test_teardown_that_hangs_after_a_failure_is_ended_and_shown(tmp_path: Path) -> None:
    (tmp_path / "test_hanging.py").write_text(HANGING)
    command = [sys.executable, "-m", "pytest", "-ppytest_timeout", "-ptests.support.watchdog", "--timeout=5"]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert "test_fails hangs" in done.stderr
    assert "in stuck_fixture" in done.stderr
