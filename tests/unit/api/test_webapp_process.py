"""The web app as a child: started by a request, stopped after the last one, restarted after a failure."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import psutil
import pytest
from structlog.testing import capture_logs

from ariacluster_node.api.server.webapp_process import Timings, WebAppProcess, command
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.waiting import guard, until

SOON = Timings(first_delay_s=0.01, max_delay_s=0.05, idle_timeout_s=0.05)

LIVE = "import sys; print('ready', file=sys.stderr); sys.stdin.read()"

SLOW_EXIT = """
import pathlib, sys, time
print("ready", file=sys.stderr)
sys.stdin.read()
pathlib.Path(sys.argv[1]).touch()
time.sleep(0.3)
"""


@asynccontextmanager
async def running(*program: str) -> AsyncIterator[WebAppProcess]:
    web_app = WebAppProcess(program, SOON)
    async with asyncio.timeout(guard(30)), background_tasks(web_app.run()):
        yield web_app


async def request(web_app: WebAppProcess) -> str:
    async with web_app.in_use() as path:
        return path


async def test_failed_web_app_refuses_requests_and_is_restarted_after_a_pause() -> None:
    with capture_logs() as logs:
        async with running(sys.executable, "-c", "import sys; sys.stderr.write('out of luck'); sys.exit(3)") as web_app:
            while len(ended := [line for line in logs if line["event"] == "web app exited"]) < 2:
                with pytest.raises(ConnectionRefusedError):
                    await request(web_app)
                await asyncio.sleep(0.01)
    assert (ended[0]["code"], ended[0]["output"]) == (3, "out of luck")
    assert ended[1]["next_try_in"] > ended[0]["next_try_in"]


async def test_missing_program_is_reported() -> None:
    with capture_logs() as logs:
        async with running("/nowhere/at/all") as web_app:
            with pytest.raises(ConnectionRefusedError):
                await request(web_app)
    assert logs[0]["output"] == "No such file or directory"


async def test_web_app_has_a_private_socket_and_stops_with_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster.host.posix.local_sockets.SOCKET_PLACES", ("/nowhere", "/tmp"))
    with capture_logs() as logs:
        async with running(sys.executable, "-c", LIVE) as web_app, web_app.in_use() as path:
            folder = Path(path).parent
            assert (await asyncio.to_thread(os.stat, folder)).st_mode & 0o777 == 0o700
    assert not psutil.pid_exists(logs[0]["pid"])
    assert not await asyncio.to_thread(folder.exists)


async def test_request_during_the_idle_exit_waits_for_the_next_process(tmp_path: Path) -> None:
    exiting = tmp_path / "exiting"
    async with running(sys.executable, "-c", SLOW_EXIT, str(exiting)) as web_app:
        first = await request(web_app)
        await until(exiting.exists, "it is asked to exit")
        assert await request(web_app) != first


async def test_node_that_stops_during_the_idle_exit_leaves_no_process(tmp_path: Path) -> None:
    exiting = tmp_path / "exiting"
    with capture_logs() as logs:
        async with running(sys.executable, "-c", SLOW_EXIT, str(exiting)) as web_app:
            await request(web_app)
            await until(exiting.exists, "it is asked to exit")
    assert not psutil.pid_exists(logs[0]["pid"])


async def test_web_app_whose_socket_was_deleted_is_restarted() -> None:
    web_app = WebAppProcess([sys.executable, "-c", LIVE], SOON)
    async with asyncio.timeout(guard(10)), background_tasks(web_app.run()), web_app.in_use() as first:  # an open tab
        path = first
        while path == first:
            with suppress(FileNotFoundError, ConnectionRefusedError):
                async with web_app.in_use() as path:
                    _, writer = await asyncio.open_unix_connection(path)
                    writer.close()
            await asyncio.sleep(0.01)


def test_command_passes_url_and_host_names() -> None:
    words = command(url="http://a:1", storage="/x", names=["nas.example.org"], loopback=True)
    assert words[1:4] == ["-P", "-m", "ariacluster_ui.main"]
    assert words[-3:] == ["--url=http://a:1", "--allow-host=nas.example.org", "--loopback"]
