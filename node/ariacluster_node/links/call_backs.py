"""Get a connection to a member that accepts none, by asking it to open one.

1. The asking node sends a random ticket over the link that the member has dialed.
2. The member connects to the address of that link, writes the ticket, and hands the socket to its own HTTP server.
3. The asking node finds the waiting request by the ticket, and begins TLS as the client.

From then on, the connection is like any other.
"""

import asyncio
import secrets
import socket
from collections.abc import Awaitable, Callable

from ariacluster_node.links.messages import TICKET_BYTES, TICKET_PREFIX, CallBack
from ariacluster_node.links.table import Link
from ariacluster_node.system.tcp import dial

DIAL_TIMEOUT_S = 1.5
"""Seconds for a TCP connection to a member: enough to repeat a lost packet, and still to try another path afterwards."""


class CallBacks:
    """Both sides of call backs: `request` and `accept` for the asking node, and `answer` for the member."""

    def __init__(self) -> None:
        self.serve: Callable[[socket.socket, str], Awaitable[None]] | None = None
        """Serves the API on a connected socket, only to the member with this id. The HTTP server sets this when it starts."""
        self._waiting: dict[bytes, asyncio.Future[asyncio.Transport]] = {}

    async def request(self, link: Link) -> asyncio.Transport:
        """Ask for a call back, and return its connection. Anybody may be at its other end, until TLS has shown who.

        Raises `ConnectionError` if the link ends first.
        """
        ticket = secrets.token_bytes(TICKET_BYTES)
        call: asyncio.Future[asyncio.Transport] = asyncio.get_running_loop().create_future()
        self._waiting[ticket] = call
        link_closed = asyncio.create_task(link.closed.wait())
        try:
            await link.socket.send(CallBack(ticket))
            await asyncio.wait((call, link_closed), return_when=asyncio.FIRST_COMPLETED)
        except BaseException:
            if call.done():
                call.result().abort()
            raise
        finally:
            link_closed.cancel()
            self._waiting.pop(ticket, None)
        if not call.done():
            raise ConnectionResetError("the connection was lost")
        return call.result()

    def accept(self, ticket: bytes, connection: asyncio.Transport) -> None:
        """Give an incoming connection to the request that waits for this ticket. Abort it if there is none."""
        if call := self._waiting.pop(ticket, None):
            connection.pause_reading()
            call.set_result(connection)
        else:
            connection.abort()

    async def answer(self, link: Link, ticket: bytes) -> None:
        """Call back at the address of a link that this node has dialed. Raises `OSError` if that fails."""
        # The other end of an incoming link has not passed `PeerAddresses.check`, and the member chooses its port.
        if not link.is_dialed or self.serve is None:
            raise ConnectionRefusedError
        async with asyncio.timeout(DIAL_TIMEOUT_S):
            sock = await dial(*link.socket.remote)
        try:
            await asyncio.get_running_loop().sock_sendall(sock, TICKET_PREFIX + ticket)
        except BaseException:
            sock.close()
            raise
        await self.serve(sock, link.node)
