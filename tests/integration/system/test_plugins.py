"""Our plugins of pytest, each with a real run."""

import subprocess
import sys
from pathlib import Path

from tests.support.commands import ROOT
from tests.support.waiting import guard

HANGING = """
import threading, pytest, tests.support.timeouts

tests.support.timeouts.CLEANUP_S = 0

@pytest.fixture
def stuck_fixture():
    yield
    threading.Event().wait()

def test_fails(stuck_fixture):
    assert False
"""

BROKEN = """
import os

def test_good():
    pass

def test_bad(tmp_path):
    (tmp_path / "node.log").write_text("last words")
    assert os.path.exists("repaired")
"""


def run_pytest(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", f"--basetemp={folder / 'temporary'}", *arguments]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=guard(), check=False)


def test_teardown_that_hangs_after_a_failure_is_ended_and_shown(tmp_path: Path) -> None:
    (tmp_path / "test_hanging.py").write_text(HANGING)
    done = run_pytest(tmp_path, "-ppytest_timeout", "-ptests.support.timeouts", "--timeout=2")
    assert done.returncode == 1
    assert "test_fails hangs" in done.stderr
    assert "in stuck_fixture" in done.stderr


def test_failed_test_is_kept_with_its_logs_until_it_passes(tmp_path: Path) -> None:
    (tmp_path / "test_broken.py").write_text(BROKEN)
    plugin = ("-ptests.support.results", "--failed-in=failed")
    assert "1 failed, 1 passed in" in run_pytest(tmp_path, *plugin, "--done-in=done").stdout
    assert "= 2 skipped in" in run_pytest(tmp_path, *plugin, "--done-in=done").stdout
    assert [log.read_text() for log in tmp_path.glob("failed/logs/*/*test_bad/*.log")] == ["last words"]
    assert [ids.read_text() for ids in tmp_path.glob("done/failed/*")] == ["test_broken.py::test_bad\n"]
    (tmp_path / "repaired").touch()
    assert "= 1 passed in" in run_pytest(tmp_path, *plugin, "--only-failed").stdout
    assert not list(tmp_path.glob("failed/*.txt"))


def test_failed_test_is_not_forgotten_when_it_is_skipped_or_renamed(tmp_path: Path) -> None:
    def run(code: str, *options: str) -> str:
        (tmp_path / "test_broken.py").write_text(code)
        return run_pytest(tmp_path, "-ptests.support.results", "--failed-in=failed", *options).stdout

    run(BROKEN)
    assert "= 1 skipped in" in run(f"{BROKEN}\nimport pytest\npytestmark = pytest.mark.skip", "--only-failed")
    assert "1 failed, 1 passed in" in run(BROKEN.replace("test_bad", "test_renamed"), "--only-failed")
