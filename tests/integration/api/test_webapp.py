"""The web app of a whole node: it starts for the first visitor, comes back when it dies, and is gone when the node is."""

import asyncio
import os
import signal
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
import psutil
import pytest
from structlog.testing import capture_logs

from ariacluster.protocol.allowed_networks import Admission
from ariacluster_node.api.server import webapp_process, webapp_proxy
from ariacluster_node.api.server.client_limits import running_server
from ariacluster_node.system.lifecycle import background_tasks
from tests.integration.files.steps import download, edit
from tests.support import ports
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.waiting import guard, until

pytestmark = pytest.mark.integration


async def page(port: int, path: str = "/") -> tuple[int, str]:
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://127.0.0.1:{port}{path}", timeout=aiohttp.ClientTimeout(guard())) as response,
    ):
        return response.status, await response.text()


async def shows(node: Node) -> bool:
    """Return whether the web app shows the node."""
    try:
        status, text = await page(node.ui_port, "/ui/state")
    except aiohttp.ClientError, TimeoutError:  # its port is open before it answers
        return False
    return status == 200 and f'"name":"{node.name}"' in text


async def webapps(node: Node) -> list[psutil.Process]:
    return await node.process.descendants(lambda process: "ariacluster_ui.main" in " ".join(process.cmdline()))


def lives(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:  # It has ended between the two questions.
        return False


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    """A node whose web app shows it."""
    node = Node("node1", tmp_path, "test-webapp")
    node.ui_port = ports.free_port()
    await node.start("--no-mdns")
    try:
        await node.ready()
        assert await webapps(node) == []
        await node.process.wait_until(lambda: shows(node), "the web app shows the node")
        yield node
    finally:
        await node.stop()


@pytest.mark.smoke
async def test_web_app_starts_and_stops_with_its_node(node: Node) -> None:
    status, text = await page(node.ui_port)
    assert status == 200
    assert "Aria Cluster" in text
    assert (await node.get("/nodes"))[1][0]["ui_port"] == node.ui_port

    [first] = await webapps(node)
    first.kill()
    await node.process.wait_until(lambda: shows(node), "it is back")
    [second] = await webapps(node)
    assert second.pid != first.pid

    await node.kill()
    await until(lambda: not lives(second), "it has ended", timeout=15)


async def test_web_app_exits_after_last_visitor_and_starts_for_the_next(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTEST_CURRENT_TEST")  # NiceGUI would expect its own test fixtures
    node = Node("node1", tmp_path_factory.mktemp("node"), "test-webapp")
    command = webapp_process.command(url=f"http://{node.address}", storage=str(tmp_path / "storage"))
    with socket.create_server(("127.0.0.1", 0)) as listener, capture_logs() as logs:
        port = listener.getsockname()[1]
        socket_url = f"http://127.0.0.1:{port}/_nicegui_ws/socket.io/?EIO=4&transport=websocket"
        async with AsyncExitStack() as stack, AsyncExitStack() as running:
            await node.start("--no-mdns")
            running.push_async_callback(node.stop)
            await node.ready()
            web_app = webapp_process.WebAppProcess(
                command, webapp_process.Timings(idle_timeout_s=0.5), token=node.token
            )
            proxy = webapp_proxy.make_app(
                web_app,
                Admission(),
                is_private=lambda: asyncio.sleep(0, False),
                local_credential=lambda _: asyncio.sleep(0, ""),
            )
            await stack.enter_async_context(running_server(proxy, listener))
            await stack.enter_async_context(background_tasks(web_app.run()))
            login = {"Authorization": f"Bearer {node.token}"}
            async with aiohttp.ClientSession(headers=login) as session, session.ws_connect(socket_url) as tab:
                await tab.receive_str()
                with pytest.raises(TimeoutError):  # a silent tab is not closed
                    await tab.receive(timeout=1.5)
            await until(lambda: logs[-1]["event"].startswith("web app stopped"), "it exits")
            await running.aclose()
            assert await page(port) == (503, "Can’t reach the node.\n"), (
                "without a node, nobody can tell who the visitor is"
            )
    assert await asyncio.to_thread(os.listdir) == ["storage"], "it writes nothing to the working folder"


async def test_node_works_without_web_app_if_its_port_is_in_use(tmp_path: Path) -> None:
    node = Node("node1", tmp_path, "test-webapp")
    with socket.create_server(("127.0.0.1", 0)) as other:
        node.ui_port = other.getsockname()[1]
        await node.start("--no-mdns")
        try:
            await node.ready()
            assert "--ui-port" in await node.process.text()
        finally:
            await node.stop()


async def test_stopping_node_serves_the_last_requests_of_its_web_app(node: Node) -> None:
    [app] = await webapps(node)
    node.process.signal(signal.SIGTERM)
    answers: list[int] = []
    while True:
        try:
            status, _ = await node.post("/tasks", {"url": f"http://127.0.0.1:9/{len(answers)}", "paused": True})
        except aiohttp.ClientError:
            status = 0
        if not lives(app):
            break
        answers.append(status)
    assert set(answers) == {201}


async def test_browser_downloads_finished_file(node: Node) -> None:
    async with origin.serving() as web:
        task = await download(node, web.put("/a.txt", b"0123456789" * 200))
    url = f"http://127.0.0.1:{node.ui_port}/ui/files/{task['id']}"
    async with aiohttp.ClientSession(auto_decompress=False, timeout=aiohttp.ClientTimeout(guard(10))) as session:
        async with session.get(f"{url}/1", headers={"Accept-Encoding": "gzip"}) as response:
            assert (response.status, response.headers["Content-Length"]) == (200, "2000")
            assert response.headers["Content-Disposition"] == 'attachment; filename="a.txt"'
            assert await response.read() == b"0123456789" * 200
        async with session.get(f"{url}/1?inline=true", headers={"Range": "bytes=3-5"}) as response:
            assert (response.status, await response.read()) == (206, b"345")
            assert response.headers.getall("Content-Security-Policy")[0].startswith("default-src 'none'")
            assert len(response.headers.getall("Content-Security-Policy")) == 1
        async with session.get(f"{url}/1", headers={"Range": "bytes=5000-"}) as response:
            assert response.status == 416
        async with session.head(f"{url}.zip") as response:
            assert (response.status, response.content_type) == (200, "application/zip")
        async with session.get(f"{url}/2") as response:
            assert (response.status, await response.text()) == (404, "a.txt has no file number 2. It has 1.\n")
        stored = Path((await node.get(f"/tasks/{task['id']}"))[1]["locations"][0]["path"])
        edit(stored)
        async with session.get(f"{url}/1") as response:
            assert (response.status, "was changed on node1" in await response.text()) == (409, True)
