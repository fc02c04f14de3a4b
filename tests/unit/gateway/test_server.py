"""The gateway's port."""

import asyncio
import socket

from ariacluster_node.gateway.server import Gateway, _Protocol


async def test_connection_that_closes_with_unsent_bytes_ends_without_an_error() -> None:
    loop, gateway = asyncio.get_running_loop(), Gateway()
    errors: list[object] = []
    loop.set_exception_handler(lambda _, context: errors.append(context))
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.setblocking(False)
        transport, _ = await loop.connect_accepted_socket(lambda: _Protocol(gateway._accept), ours)
        transport.write(bytes(2_000_000))
        theirs.shutdown(socket.SHUT_WR)
        while await loop.sock_recv(theirs, 65_536):
            pass
    await gateway.stop()
    assert errors == []
