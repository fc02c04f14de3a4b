"""The fixture `server`: a new aria2c, or three nodes that all tests of this folder share."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from tests.integration.clients.rpc_server import SECRET, Server, json_request, poll
from tests.integration.files.steps import ask
from tests.support import nodes, ports, processes
from tests.support.servers import origin, torrent


@pytest.fixture(scope="package")
def delivery(tmp_path_factory: pytest.TempPathFactory) -> Iterator[nodes.Cluster]:
    """Nodes with their own folders, which deliver to the first one."""

    @asynccontextmanager
    async def running() -> AsyncIterator[nodes.Cluster]:
        # The scheduler prefers machines that are always on, so all files have to travel.
        laptop = nodes.patched("import os; os.environ['ARIACLUSTER_MACHINE'] = 'laptop'")
        work = tmp_path_factory.mktemp("delivery")
        async with nodes.cluster(work, programs=[laptop], arguments=["--rpc-secret", SECRET]) as cluster:
            await ask(cluster.nodes[0], "PATCH", "/settings", {"deliver_to": cluster.nodes[0].name})
            yield cluster

    yield from _outside_of_tests(running())


@pytest.fixture(scope="package")
def shared_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[nodes.Cluster]:
    work = tmp_path_factory.mktemp("shared")
    yield from _outside_of_tests(nodes.cluster(work, downloads=work / "nas", arguments=["--rpc-secret", SECRET]))


def _outside_of_tests(cluster: AbstractAsyncContextManager[nodes.Cluster]) -> Iterator[nodes.Cluster]:
    """Start and stop the nodes on an event loop of their own, because each test has another one."""
    stack = AsyncExitStack()
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        yield runner.run(stack.enter_async_context(cluster))
        runner.run(stack.aclose())


@pytest.fixture(params=["aria2c", "delivery"])
def setup(request: pytest.FixtureRequest) -> nodes.Cluster | None:
    return None if request.param == "aria2c" else request.getfixturevalue(request.param)


@pytest.fixture
async def server(setup: nodes.Cluster | None, tmp_path: Path) -> AsyncIterator[Server]:
    """A server without downloads and with its default options."""
    async with (
        _borrowed(setup) if setup else _aria2c(tmp_path) as (rpc_ports, root),
        aiohttp.ClientSession() as session,
    ):
        yield Server(session, rpc_ports, root, tmp_path.name)


@asynccontextmanager
async def _aria2c(work: Path) -> AsyncIterator[tuple[list[int], Path]]:
    port, root = ports.free_port(), work / "downloads"
    command: list[str | Path] = [
        torrent.find_aria2c(), "--no-conf", "--no-netrc", "--enable-rpc", f"--rpc-listen-port={port}", f"--rpc-secret={SECRET}",
        f"--dir={root}", f"--listen-port={ports.free_port()}", *torrent.ALONE,
    ]  # fmt: skip
    async with processes.running(command, work / "logs") as process:
        await process.wait_for_text("RPC: listening")
        yield [port], root
        process.kill()  # a graceful stop takes seconds


@asynccontextmanager
async def _borrowed(cluster: nodes.Cluster) -> AsyncIterator[tuple[list[int], Path]]:
    """Remove the tasks and global options of a test at its end."""
    first = cluster.nodes[0]
    yield [node.port for node in cluster.nodes], first.downloads
    changed = [*(await ask(first, "GET", "/settings"))["rpc_options"], "max-concurrent-downloads"]
    await ask(first, "POST", "/jsonrpc", json_request("changeGlobalOption", dict.fromkeys(changed, "")))
    for task in await ask(first, "GET", "/tasks"):
        await first.call("DELETE", f"/tasks/{task['id']}")
    await poll(
        lambda: asyncio.gather(*(ask(node, "GET", "/tasks") for node in cluster.nodes)), lambda lists: not any(lists)
    )


@pytest.fixture
async def web() -> AsyncIterator[origin.Origin]:
    async with origin.serving() as serving:
        yield serving
