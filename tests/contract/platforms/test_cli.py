"""The command line with a real node: pipes, names outside ASCII, progress and Ctrl-C."""

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote, urlsplit

import psutil
import pytest

from ariacluster.client import local_nodes
from tests.contract.platforms.nodes import PROGRAM, Node, fetch, until
from tests.support.servers.origin import Origin
from tests.support.waiting import guard

pytestmark = pytest.mark.integration

NAME = "Größe 日本.bin"

BINARY = b"line\r\nline\n\x1a" * 100_000
"""Windows' text mode would change it. It is larger than the buffer of a pipe."""

KEYBOARD = """
import os, signal, subprocess, sys
signal.signal(signal.SIGINT, lambda *_: None)
key = signal.SIGINT
if sys.platform == "win32":
    import ctypes
    ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)  # A CI runner passes on that Ctrl-C is ignored.
    key = signal.CTRL_C_EVENT
command = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL, stdout=sys.stdout, stderr=sys.stderr)
sys.stdin.read()
os.kill(0, key)
sys.exit(command.wait())
"""
"""Runs a command, and presses Ctrl-C when its input ends. As in a terminal, that reaches all processes of the group."""


@contextmanager
def with_keyboard(node: Node, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    if sys.platform == "win32":
        flags = subprocess.CREATE_NO_WINDOW
    else:
        flags = 0
    pipe = subprocess.PIPE
    command = [sys.executable, "-c", KEYBOARD, PROGRAM, *arguments]
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=pipe, env=node.environment, start_new_session=True, creationflags=flags
    ) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                for child in psutil.Process(process.pid).children(recursive=True):
                    child.kill()
                process.kill()


@pytest.fixture(scope="module")
def download(node: Node, origin: Origin) -> str:
    """The id of a finished download, whose link has come through a pipe as PowerShell writes it."""
    url = quote(origin.put(f"/{NAME}", BINARY), safe=":/")
    added = node.cli("add", "--watch", "--input-file", "-", stdin=f"{url}\r\n".encode("utf-8-sig"))
    assert added.returncode == 0, added.stderr
    assert NAME in added.stdout.decode()
    return str(json.loads(node.cli("show", NAME, "-o", "json").stdout)["id"])


def test_names_pass_through_pipes_as_utf8(node: Node, download: str) -> None:
    shown = node.cli("show", "-", stdin=f"{NAME}\r\n".encode())
    assert shown.returncode == 0, shown.stderr
    assert NAME in shown.stdout.decode() and download in shown.stdout.decode()
    assert b"\r" not in shown.stdout and b"\x1b" not in shown.stdout


def test_get_saves_the_same_bytes_in_a_file_and_a_pipe(node: Node, download: str, tmp_path: Path) -> None:
    saved = node.cli("get", download, cwd=tmp_path)
    assert saved.returncode == 0, saved.stderr
    assert (tmp_path / NAME).read_bytes() == BINARY
    assert node.cli("get", download, "-O", "-").stdout == BINARY


def test_closed_pipe_ends_a_command_quietly(node: Node, download: str) -> None:
    command = [PROGRAM, "get", download, "-O", "-"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=node.environment) as process:
        assert process.stdout and process.stderr
        assert process.stdout.read(4) == b"line"
        process.stdout.close()
        assert (process.stderr.read(), process.wait()) == (b"", 0)


def test_ctrl_c_ends_the_progress_but_not_the_download(node: Node, origin: Origin) -> None:
    path = "/bytes/50000000/slow.bin"
    with with_keyboard(node, "add", "--watch", "-o", "ndjson", origin.url(path, rate=10_000)) as process:
        assert process.stdout
        task = json.loads(process.stdout.readline())
        _, errors = process.communicate(timeout=guard())
    assert process.returncode == 130, errors
    assert b"Traceback" not in errors
    node.task_has(task["id"], status="downloading")


def test_owner_is_recognized(node: Node) -> None:
    ran = node.cli("ui", "-o", "json")
    assert ran.returncode == 0, ran.stderr
    assert json.loads(ran.stdout)["url"].startswith(node.web_app)


@pytest.mark.skipif(sys.platform != "win32", reason="elsewhere, the web app has a Unix socket")
def test_web_app_refuses_requests_that_bypass_the_node(node: Node) -> None:
    assert b"<html" in fetch(node.web_app)
    arguments = [word for child in node.process().children() for word in child.cmdline()]
    [file] = [word.removeprefix("--socket=") for word in arguments if word.startswith("--socket=")]
    port, secret = Path(file).read_text("ascii").split()

    def status(path: str, *headers: str) -> int:
        with socket.create_connection(("127.0.0.1", int(port))) as connection:
            connection.sendall("\r\n".join([f"GET {path} HTTP/1.1", "Host: localhost", *headers, "", ""]).encode())
            return int(connection.recv(12)[-3:])

    upgrade = ["Connection: upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13"]
    upgrade.append("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==")
    websocket = "/_nicegui_ws/socket.io/?EIO=4&transport=websocket"
    proof = f"X-AriaCluster-Proxy-Secret: {secret}"
    assert [status("/healthz"), status("/healthz", f"{proof}0"), status(websocket, *upgrade)] == [403, 403, 403]
    assert [status("/healthz", proof), status(websocket, *upgrade, proof)] == [200, 403]
    owner = f"Authorization: Bearer {(node.data / local_nodes.TOKEN_FILE).read_text('ascii').strip()}"
    assert [status(websocket, *upgrade, owner), status(websocket, *upgrade, owner, proof)] == [403, 101]


def test_join_starts_a_node_that_runs_until_ctrl_c(node: Node, tmp_path: Path) -> None:
    other = Node("laptop", tmp_path, node.get("/status")["cluster"]["name"])
    del other.environment["ARIACLUSTER_URL"]
    settings = tmp_path / "node.toml"
    # Windows PowerShell writes UTF-16.
    settings.write_text('name = "Büro"\nbind = "127.0.0.1"\nmdns = false\ndht = false\nrpc_port = 0\n', "utf-16")
    options = ["--config", str(settings), "--data", str(other.data), "--dir", str(other.downloads), "--no-ui"]
    options += ["--port", str(other.port), "--cluster", node.get("/status")["cluster"]["name"]]
    with with_keyboard(other, "join", urlsplit(node.url).netloc, "--yes", *options) as process:
        assert process.stderr
        assert any("node started" in line.decode() and "Büro" in line.decode() for line in process.stderr)
        children = other.process().children(recursive=True)
        _, log = process.communicate(timeout=guard())
    assert process.returncode == 0 and b"event=stopped" in log, log
    until(lambda: not any(child.is_running() for child in children), "aria2c has ended")
