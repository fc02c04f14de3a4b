"""Look up host names (DNS) so that a dead name server blocks neither the event loop nor its threads."""

import asyncio
import contextlib
import socket
import threading

MAX_LOOKUPS = 16
"""The most name lookups that run at once. Further lookups fail immediately."""


class Resolver:
    """Looks up host names with the system's resolver, each in a daemon thread of its own.

    Such a lookup can't be cancelled, so it counts toward `MAX_LOOKUPS` until it ends, even if its caller has given up.
    """

    def __init__(self) -> None:
        self._pending = 0

    async def addresses(self, host: str) -> list[str]:
        """Return the IP addresses of a host. Raises `OSError`."""
        loop = asyncio.get_running_loop()
        found: asyncio.Future[list[str]] = loop.create_future()

        def deliver(addresses: list[str]) -> None:
            self._pending -= 1
            # The future is done already if the caller was cancelled.
            if not found.done():
                found.set_result(addresses)

        def look_up() -> None:
            addresses = []
            # An invalid host name raises `UnicodeError`.
            with contextlib.suppress(OSError, UnicodeError):
                infos = socket.getaddrinfo(host, 0, socket.AF_UNSPEC, socket.SOCK_STREAM, flags=socket.AI_ADDRCONFIG)
                addresses = [str(address[0]) for *_, address in infos]
            # This raises `RuntimeError` if the event loop has been closed meanwhile.
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(deliver, addresses)

        if self._pending >= MAX_LOOKUPS:
            raise OSError("The name server does not answer.")
        self._pending += 1
        threading.Thread(target=look_up, name="name look-up", daemon=True).start()
        if addresses := await found:
            return addresses
        raise OSError("The name has no address.")
