"""Attacks that need several hosts. `integration/test_attacks.py` has those on a single node."""

import asyncio
import contextlib
import sys

import pytest

from ariacluster_node.api.client_limits import MAX_CLIENT_CONNECTIONS, MAX_STREAMS

from . import available
from .host import Host
from .lab import Lab

pytestmark = [pytest.mark.integration, available.needed]


async def hold_request(stack: contextlib.AsyncExitStack, client: Host, server: Host, path: str) -> int:
    """Send a GET and keep its connection open. Return the status, or 0 if the node closes the connection."""
    loop, connection = asyncio.get_running_loop(), stack.enter_context(await client.socket())
    with contextlib.suppress(ConnectionError):
        await loop.sock_connect(connection, (server.address, 8000))
        await loop.sock_sendall(connection, f"GET {path} HTTP/1.1\r\nHost: {server.api}\r\n\r\n".encode())
        return int((await loop.sock_recv(connection, 4096))[9:12] or 0)
    return 0


async def test_one_machine_gets_only_its_share_of_streams_and_connections() -> None:
    async with Lab(hosts=3) as lab, contextlib.AsyncExitStack() as stack:
        server, greedy, other = lab.hosts
        await server.start()
        await lab.one_cluster(within=40)
        statuses = [await hold_request(stack, greedy, server, "/events") for _ in range(MAX_STREAMS + 5)]
        assert statuses.count(200) == MAX_STREAMS
        for _ in range(MAX_CLIENT_CONNECTIONS + 20):
            await hold_request(stack, greedy, server, "/livez")
        connections = await server.exec("ss", "-Htn", "state", "established", "dst", greedy.address)
        assert MAX_STREAMS <= len(connections.output.splitlines()) <= MAX_CLIENT_CONNECTIONS
        assert await hold_request(stack, other, server, "/events") == 200
        assert "anyone on this network" in (await server.exec(sys.executable, "-m", "ariacluster", "status")).output
