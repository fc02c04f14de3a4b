"""Run the nodes of a cluster on this machine, each in its own process."""

import asyncio
import contextlib
import os
import secrets
import socket
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path

import psutil

from ariacluster.cli.temporary_node import own_command
from ariacluster.host import children, signals
from ariacluster.host.terminal import quote
from ariacluster.protocol.routes import DEFAULT_PORT, DEFAULT_UI_PORT
from ariacluster_node.system.listening_sockets import find_free_port

LOOPBACK = "127.0.0.1"

MDNS_GROUP, MDNS_PORT = "224.0.0.251", 5353
"""The multicast address of mDNS (RFC 6762 section 3)."""

NO_MULTICAST = "Multicast doesn't work on this machine, so the nodes can't use mDNS. They join by address (--join)."

STOP_TIMEOUT_S = 15.0
"""Seconds that the nodes get to stop in an orderly way, before they are killed."""


class NodeProcess(asyncio.SubprocessProtocol):
    """A node on this machine. It is named after its folder, which has its data, its downloads and its log."""

    def __init__(
        self, folder: Path, port: int, ui_port: int, options: Sequence[str], environment: Mapping[str, str]
    ) -> None:
        self.name = folder.name
        self.folder = folder
        self.api_url = f"http://{LOOPBACK}:{port}"
        self.web_app_url = f"http://{LOOPBACK}:{ui_port}"
        self.pid = 0
        self.ended = asyncio.Event()
        """An event that is set while the node doesn't run."""
        self.ended.set()
        self._command = own_command(
            *("up", "--name", self.name, "--bind", LOOPBACK, "--allow-local"),
            *("--port", str(port), "--ui-port", str(ui_port)),
            *("--data", str(folder / "data"), "--dir", str(folder / "downloads")),
            *options,
        )
        # The user's settings file is meant for their real node.
        self._environment = {**environment, "ARIACLUSTER_CONFIG": ""}
        self._cleanup = contextlib.AsyncExitStack()

    async def start(self) -> None:
        """Start the node, without waiting until it answers."""
        await asyncio.to_thread(self.folder.mkdir, parents=True, exist_ok=True)
        script = f"exec {quote(*self._command)} >>{quote(str(self.folder / 'log'))} 2>&1"
        # Unlike a plain child process, a command of `children.shell` also ends if this program is killed.
        process = await self._cleanup.enter_async_context(children.shell(script, self._environment, self))
        self._cleanup.callback(process.close)
        self.pid = process.get_pid()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.ended.clear()

    def process_exited(self) -> None:
        self.ended.set()

    async def kill(self) -> None:
        """End the node, its aria2c and its web app with SIGKILL, as if their machine had crashed. Idempotent."""
        if not self.ended.is_set():
            with contextlib.suppress(psutil.NoSuchProcess):
                node = psutil.Process(self.pid)
                for process in [node, *node.children(recursive=True)]:
                    with contextlib.suppress(psutil.NoSuchProcess):
                        process.kill()
        await self.ended.wait()
        await self._cleanup.aclose()

    def describe_end(self) -> str:
        """Return a sentence that says that the node has ended, with the last line of its log."""
        lines = (self.folder / "log").read_text("utf-8", errors="replace").splitlines() or ["Its log is empty."]
        return f"{self.name} has ended: {lines[-1]}"


@contextlib.asynccontextmanager
async def running_nodes(
    count: int,
    folder: Path,
    options: Sequence[str],
    *,
    uses_mdns: bool,
    environment: Mapping[str, str] = os.environ,
    first_port: int = DEFAULT_PORT,
) -> AsyncIterator[list[NodeProcess]]:
    """Start the nodes `node1`, `node2` … for the length of the block, without waiting until they answer.

    Args:
        count: The number of nodes.
        folder: The absolute path of the folder in which each node gets its own.
        options: Further options of `ariacluster up` for all nodes.
        uses_mdns: Whether the nodes find each other by mDNS. Otherwise, they get the address of the first one.
        environment: The environment variables of the nodes.
        first_port: The port from which to look for free ones.
    """
    nodes: list[NodeProcess] = []
    discovery = [] if uses_mdns else ["--no-mdns"]
    for number, (port, ui_port) in enumerate(_free_ports(count, first_port), start=1):
        nodes.append(NodeProcess(folder / f"node{number}", port, ui_port, [*options, *discovery], environment))
        if number == 1 and not uses_mdns:
            discovery += ["--join", f"{LOOPBACK}:{port}"]
    async with contextlib.AsyncExitStack() as stack:
        for node in nodes:
            stack.push_async_callback(node.kill)
        stack.push_async_callback(_stop, nodes)
        for node in nodes:
            await node.start()
        yield nodes


def _free_ports(count: int, first_port: int) -> Iterator[tuple[int, int]]:
    """Yield free ports for the API and the web app of each node, such as 8000 and 8080, then 8010 and 8081."""
    api_ports = range(first_port, first_port + 2000, 10)
    ui_ports = range(first_port + DEFAULT_UI_PORT - DEFAULT_PORT, first_port + 2000)
    chosen: set[int] = set()
    for _ in range(count):
        # Raft uses the port after the API's.
        api_port = find_free_port(LOOPBACK, [port for port in api_ports if not {port, port + 1} & chosen], count=2)
        chosen |= {api_port, api_port + 1}
        ui_port = find_free_port(LOOPBACK, [port for port in ui_ports if port not in chosen])
        chosen.add(ui_port)
        yield api_port, ui_port


async def _stop(nodes: Sequence[NodeProcess]) -> None:
    """Ask the nodes to stop, and wait for them for at most `STOP_TIMEOUT_S`."""
    for node in nodes:
        if not node.ended.is_set():
            signals.terminate(node.pid)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(STOP_TIMEOUT_S):
            for node in nodes:
                await node.ended.wait()


async def has_multicast() -> bool:
    """Return whether mDNS works on loopback: an empty query to its multicast address must come back within a second."""
    query = secrets.token_bytes(2) + bytes(10)  # This is a DNS header with a random id, and no question.
    loop, loopback = asyncio.get_running_loop(), socket.inet_aton(LOOPBACK)
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.setblocking(False)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("", MDNS_PORT))
            probe.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(MDNS_GROUP) + loopback)
            probe.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, loopback)
            probe.sendto(query, (MDNS_GROUP, MDNS_PORT))
            async with asyncio.timeout(1):
                while await loop.sock_recv(probe, 512) != query:
                    pass
    except OSError:  # That includes the timeout.
        return False
    return True
