"""The web app as a child: started by a visitor, restarted after a failure, stopped with the node."""

import asyncio
import os
import socket
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from ariacluster.protocol.https import ServerCertificate
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.system.webapp_process import RestartTimings, WebApp, command
from ariacluster_node.system.webapp_waiting_room import WaitingRoom
from tests.support.processes import until
from tests.support.servers.certificates import own_certificate

SOON = RestartTimings(first_delay_s=0.01, max_delay_s=0.05)

MARK = "open({file!r}, 'a').write(str(os.getpid()) + chr(10))"
LIVE = "import os, sys; " + MARK + "; sys.stdin.read()"
DIE = "import os, sys; " + MARK + "; sys.stderr.write('out of luck'); sys.exit({code})"


@asynccontextmanager
async def visited(*program: str) -> AsyncIterator[None]:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        await asyncio.to_thread(socket.create_connection, listener.getsockname()),
    ):
        async with background_tasks(WebApp(program, listener, SOON).run()):
            yield


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "pids"


def pids(file: Path) -> list[int]:
    return [int(line) for line in file.read_text().split()] if file.exists() else []


def alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def test_web_app_is_restarted_and_its_last_output_reported(file: Path) -> None:
    with capture_logs() as logs:
        async with visited(sys.executable, "-c", DIE.format(file=str(file), code=3)):
            await until(lambda: len(pids(file)) >= 3, "three starts")
    ended = [line for line in logs if line["event"] == "web app exited"]
    assert ended[0]["code"] == 3
    assert ended[0]["output"] == "out of luck"
    assert ended[1]["next_try_in"] > ended[0]["next_try_in"]


async def test_web_app_stops_with_the_node(file: Path) -> None:
    async with visited(sys.executable, "-c", LIVE.format(file=str(file))):
        [pid] = await until(lambda: pids(file), "it runs")
        assert alive(pid)
    assert not alive(pid)


async def test_missing_program_is_reported_and_retried() -> None:
    with capture_logs() as logs:
        async with visited("/nowhere/at/all"):
            await until(lambda: len(logs) >= 2, "two tries")
    assert logs[0]["output"] == "No such file or directory"


def test_command_passes_url_names_and_networks() -> None:
    words = command(url="http://a:1", storage="/x", names=["nas.example.org"], networks=["203.0.113.0/24"])
    assert words[1:4] == ["-P", "-m", "ariacluster_ui.main"]
    assert words[-3:] == ["--url=http://a:1", "--allow-host=nas.example.org", "--allow-network=203.0.113.0/24"]


TAKE_OVER = """
import socket, sys, time
time.sleep(0.3)
channel = socket.socket(fileno=int(sys.argv[-1].partition("=")[2]))
channel.send(b".")
for descriptor in socket.recv_fds(channel, 1, 9)[1]:
    with socket.socket(fileno=descriptor) as connection:
        connection.send(b"The web app got " + connection.recv(999))
"""


@pytest.mark.parametrize(
    ("accept", "is_admitted", "expected"),
    [
        (b"text/html", True, b"Starting Aria Cluster"),
        (b"text/html", False, b"The web app got GET /"),
        (b"*/*", True, b"The web app got GET /"),
    ],
)
async def test_only_admitted_browsers_get_the_starting_page(accept: bytes, is_admitted: bool, expected: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        writer.write(b"GET / HTTP/1.1\r\nAccept: %b\r\n\r\n" % accept)
        web_app = WebApp([sys.executable, "-c", TAKE_OVER], listener, admits=lambda _: is_admitted)
        async with background_tasks(web_app.run()):
            response = await reader.read()
        writer.close()
    assert expected in response


async def test_https_gets_the_starting_page_or_a_redirect_after_the_start(tmp_path: Path) -> None:
    own_certificate(tmp_path / "node.pem")
    certificate = ServerCertificate(tmp_path / "node.pem", tmp_path / "node.key", None, pytest.fail)
    certificate.load()
    trust = ssl.create_default_context(cafile=tmp_path / "node.pem")

    async def get(path: bytes) -> bytes:
        reader, writer = await asyncio.open_connection(*listener.getsockname(), ssl=trust)
        with closing(writer):
            writer.write(b"GET %b HTTP/1.1\r\nAccept: text/html\r\n\r\n" % path)
            return await reader.read()

    channel, web_app = socket.socketpair()
    with web_app, socket.create_server(("127.0.0.1", 0)) as listener:
        room = WaitingRoom(listener, lambda _: True, certificate)
        file = asyncio.create_task(get(b"/ui/files/a/1?from=/b"))
        await room.wait_for_visitor()
        async with asyncio.timeout(10), background_tasks(room.serve(channel)):
            assert b"Starting Aria Cluster" in await get(b"/tasks")
            assert not file.done()
            web_app.send(b".")
            assert b"307 Temporary Redirect\r\nLocation: ./1?from=/b\r\n" in await file
