"""Serves aiohttp apps on loopback, or on a given socket."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from aiohttp import web

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

_STEPS_TO_ACCEPT = 4
"""The turns of the event loop after which a server handles a connection that it has accepted."""


class SocketRunner(web.AppRunner):
    """Serves an app on one socket, and closes cleanly even if a client connects at that moment."""

    async def listen(self, listener: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        """Start serving on a bound socket, which `cleanup` closes."""
        await self.setup()
        await web.SockSite(self, listener, ssl_context=tls).start()
        self._listener = listener

    async def cleanup(self) -> None:
        if self.sites:
            # asyncio leaks a connection if its server closes while it is set up, and the warning fails the next test.
            asyncio.get_running_loop().remove_reader(self._listener)
            for _ in range(_STEPS_TO_ACCEPT):
                await asyncio.sleep(0)
        await super().cleanup()


@asynccontextmanager
async def served(
    app: web.Application,
    host: str = "127.0.0.1",
    port: int = 0,
    *,
    handler_cancellation: bool = False,
    shutdown_timeout: float = 0.1,
) -> AsyncIterator[web.AppRunner]:
    """Serve the app on `port`, or on a free one; see `port_of`."""
    runner = SocketRunner(
        app, access_log=None, handler_cancellation=handler_cancellation, shutdown_timeout=shutdown_timeout
    )
    await runner.listen(socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET))
    try:
        yield runner
    finally:
        await runner.cleanup()


def port_of(runner: web.AppRunner) -> int:
    return int(runner.addresses[0][1])
