"""Each visitor's share of the web app. The node sees all visitors as one client, so their share of it is set here, too."""

import asyncio
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.protocols.websockets.wsproto_impl import WSProtocol

from ariacluster.domain.errors import Overloaded
from ariacluster.protocol.quotas import Quota, oldest_of_greediest

# Pairs are the limits for one visitor and for all.

CONNECTIONS = (200, 800)
"""A browser opens six, and one for each tab. Together with `NODE_REQUESTS`, they fit into the usual limit of 1,024 files."""

NODE_REQUESTS = (48, 160)
"""Open requests to the node, mostly for files. The node allows this machine 300, also for the command line."""

SESSIONS = (100, 400)
"""Pages, and sessions of Socket.IO. A page takes 0.4 MB, and stays for half a minute after its tab is closed."""

UPLOAD_BYTES = (32 * 1024 * 1024, 128 * 1024 * 1024)
"""Uploads that are being received or checked."""

MAX_MESSAGE_BYTES = 1_000_000
"""Size of a WebSocket message. Socket.IO has the same limit, but checks it when the message is in memory."""

REFUSAL = "request.many_requests"

visitor: ContextVar[str] = ContextVar("visitor", default="")
"""The address of the browser whose request or event is being handled. Tasks and timers that it starts inherit it."""


def check_sessions(addresses: Iterable[str]) -> None:
    """Raise `Overloaded` unless the visitor may open another session. `addresses`: one for each open session."""
    quota = Quota(*SESSIONS)
    for address in addresses:
        quota.take(address)
    if not quota.take(visitor.get()):
        raise Overloaded(REFUSAL)


def limit_connections(config: uvicorn.Config) -> None:
    """Limit the number of connections, and the memory that each can take."""
    share, total = CONNECTIONS
    quota = Quota(share)
    addresses: dict[asyncio.Transport, str] = {}

    def close(transport: asyncio.Transport) -> None:
        quota.release(addresses.pop(transport))
        transport.abort()

    class Counted(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            super().connection_made(transport)
            self._counted = transport
            if transport not in addresses:  # a WebSocket takes over the connection of its request
                addresses[transport] = (transport.get_extra_info("peername") or ("",))[0]
                if not quota.take(addresses[transport]):
                    close(transport)
                elif len(addresses) > total:  # or a few hosts could keep everybody out, even ones that have no access
                    close(oldest_of_greediest(addresses))

        def connection_lost(self, exc: Exception | None) -> None:
            if self._counted in addresses:
                quota.release(addresses.pop(self._counted))
            super().connection_lost(exc)

    config.http = type("Http", (Counted, H11Protocol), {})  # httptools, the default, has no limit for headers
    config.ws = type("WebSocket", (Counted, WSProtocol), {})
    config.ws_max_size = MAX_MESSAGE_BYTES
    config.ws_per_message_deflate = False  # wsproto would expand a message before its size is checked
