"""The supervisor that Task Scheduler and launchd start, with a script in the place of the node."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from ariacluster.host.autostart import supervisor
from ariacluster.host.autostart.supervisor import Supervisor
from tests.support.waiting import guard

SUPERVISE = """
import asyncio, pathlib, sys
from ariacluster.host.autostart import supervisor
supervisor.RESTART_S, supervisor.STOP_TIMEOUT_S = 0.1, 3
asyncio.run(supervisor.Supervisor(pathlib.Path(sys.argv[1])).supervise([sys.executable, "-c", sys.argv[2]]))
"""

SERVE = """
import asyncio, os
from ariacluster.host import signals
async def serve():
    stop = asyncio.Event()
    signals.on_terminate({on_terminate})
    print("pid", os.getpid(), "ready", os.environ.get("ARIACLUSTER_PORT"), flush=True)
    await stop.wait()
    print("left in order")
asyncio.run(serve())
"""

Launch = Callable[[str], "subprocess.Popen[bytes]"]


@pytest.fixture
def launch(tmp_path: Path) -> Iterator[Launch]:
    started: list[subprocess.Popen[bytes]] = []

    def start(script: str) -> subprocess.Popen[bytes]:
        started.append(subprocess.Popen([sys.executable, "-c", SUPERVISE, tmp_path, script]))
        return started[-1]

    yield start
    Supervisor(tmp_path).stop()
    for process in started:
        process.wait(guard())


def log_of(folder: Path) -> str:
    return Supervisor(folder).log.read_text("utf-8")


@pytest.mark.parametrize("obeys", [True, False])
def test_stop_returns_once_the_node_has_ended(
    tmp_path: Path, launch: Launch, monkeypatch: pytest.MonkeyPatch, obeys: bool
) -> None:
    monkeypatch.setenv("ARIACLUSTER_PORT", "1")
    script = SERVE.format(on_terminate="stop.set" if obeys else "lambda: None")
    assert Supervisor(tmp_path).start(lambda: launch(script), lambda: "None" in log_of(tmp_path)) == ""
    node = psutil.Process(int(log_of(tmp_path).split()[1]))
    assert launch("print('second node')").wait(guard()) == 0
    Supervisor(tmp_path).stop()
    assert not psutil.wait_procs([node], 0 if obeys else guard())[1]
    assert ("left in order" in log_of(tmp_path)) is obeys
    assert "second node" not in log_of(tmp_path) and "error" not in log_of(tmp_path)


def test_failed_node_gives_its_reason_and_starts_again(tmp_path: Path, launch: Launch) -> None:
    Supervisor(tmp_path).log.write_text("error: An old one.\n", "utf-8")
    assert (
        Supervisor(tmp_path).start(lambda: launch("raise SystemExit('error: No disk.')"), lambda: False) == "No disk."
    )
    deadline = time.monotonic() + guard()
    while log_of(tmp_path).count("No disk.") < 2:
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.parametrize("code", [0, supervisor.INVALID_SETTINGS])
def test_node_stays_down_if_a_restart_would_not_help(tmp_path: Path, launch: Launch, code: int) -> None:
    assert launch(f"print('started'); raise SystemExit({code})").wait(guard()) == 0
    assert log_of(tmp_path).count("started") == 1


def test_full_log_is_renamed(tmp_path: Path, launch: Launch) -> None:
    Supervisor(tmp_path).log.write_bytes(bytes(supervisor.MAX_LOG_BYTES + 1))
    launch("print('started')").wait(guard())
    assert log_of(tmp_path).split() == ["started"]
    assert (tmp_path / "node.old.log").stat().st_size > supervisor.MAX_LOG_BYTES
