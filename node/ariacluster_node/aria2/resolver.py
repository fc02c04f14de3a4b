"""Look up host names (DNS) so that a dead name server blocks neither the event loop nor its threads."""

import asyncio
import contextlib
import socket
import threading

from aiohttp.abc import AbstractResolver, ResolveResult

MAX_LOOKUPS = 16
"""Concurrent lookups. Further ones fail immediately."""


class Resolver(AbstractResolver):
    """Resolver for aiohttp. System lookups can't be cancelled, so each runs in a daemon thread and counts until it ends."""

    def __init__(self) -> None:
        self._pending = 0

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        loop = asyncio.get_running_loop()
        found: asyncio.Future[list[ResolveResult]] = loop.create_future()

        def deliver(results: list[ResolveResult], error: OSError | None) -> None:
            self._pending -= 1
            if found.done():
                return  # the caller was cancelled
            if error is None:
                found.set_result(results)
            else:
                found.set_exception(error)

        def look_up() -> None:
            results: list[ResolveResult] = []
            failure: OSError | None = None
            try:
                results = _look_up(host, port, family)
            except OSError as error:
                failure = error
            except UnicodeError as error:  # invalid host name
                failure = OSError(str(error))
            with contextlib.suppress(RuntimeError):  # the loop has ended
                loop.call_soon_threadsafe(deliver, results, failure)

        if self._pending >= MAX_LOOKUPS:
            raise OSError("The name server does not answer.")
        self._pending += 1
        threading.Thread(target=look_up, name="name look-up", daemon=True).start()
        return await found

    async def addresses(self, host: str) -> list[str]:
        """Return the IP addresses of a host. Raises `OSError`."""
        return [found["host"] for found in await self.resolve(host, 0, socket.AF_UNSPEC)]

    async def close(self) -> None:
        """Do nothing: pending lookups end by themselves."""


def _look_up(host: str, port: int, family: socket.AddressFamily) -> list[ResolveResult]:
    return [
        ResolveResult(
            hostname=host,
            host=str(address[0]),
            port=int(address[1]),
            family=kind,
            proto=protocol,
            flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
        )
        for kind, _, protocol, _, address in socket.getaddrinfo(
            host, port, family, socket.SOCK_STREAM, flags=socket.AI_ADDRCONFIG
        )
    ]
