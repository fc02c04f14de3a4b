"""Open and watch TCP connections."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

from ariacluster.host import sockets

IDLE_S = 2
"""Seconds of silence before the kernel sends its first keepalive probe. It then sends one each second."""

WAKE_BYTES = 256 * 1024
"""The most bytes that the kernel collects before it wakes the event loop. asyncio receives no more at once."""

WAKE_S = 0.1
"""The longest time for which the kernel holds bytes back, so that progress and timeouts work on a slow line, too. It also
limits the bytes that were downloaded in vain when aria2 hangs up in the middle of a response."""

TLS_RECORD_BYTES = 16 * 1024 + 256
"""Size of the largest TLS record (RFC 8446, section 5.2)."""


class WakeThreshold:
    """Lets the kernel collect the bytes of a long body. Otherwise each packet of a line costs a turn of the event loop."""

    def __init__(self, transport: asyncio.BaseTransport | None) -> None:
        self._socket: socket.socket | None = transport.get_extra_info("socket") if transport else None
        self._count = 1
        self._timer: asyncio.TimerHandle | None = None

    def expect(self, missing: int) -> None:
        """Note that at least `missing` more bytes will come. Call this after each read, and with 0 at the end."""
        # Up to one TLS record may have left the kernel without being decrypted yet.
        count = max(1, min(WAKE_BYTES, missing - TLS_RECORD_BYTES))
        if count == self._count or self._socket is None:
            return
        self._count = count
        sockets.set_wake_threshold(self._socket, count)
        if self._timer:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(WAKE_S, self.expect, 0) if count > 1 else None


class _LimitedReads(asyncio.BufferedProtocol):
    """Passes everything on to another protocol, but lets the transport fill only a part of that one's buffer."""

    def __init__(self, inner: asyncio.BufferedProtocol, most: Callable[[], int]) -> None:
        self._inner, self._most = inner, most

    def get_buffer(self, sizehint: int) -> memoryview:
        return memoryview(self._inner.get_buffer(sizehint))[: self._most()]

    def buffer_updated(self, nbytes: int) -> None:
        self._inner.buffer_updated(nbytes)

    def eof_received(self) -> bool | None:
        return self._inner.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._inner.connection_lost(exc)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()


def limit_reads(below_tls: asyncio.Transport, most: Callable[[], int]) -> None:
    """Let a connection on which TLS has been started receive at most `most()` bytes at once."""
    if isinstance(tls := below_tls.get_protocol(), asyncio.BufferedProtocol):  # A lost connection has no protocol.
        below_tls.set_protocol(_LimitedReads(tls, most))


async def dial(host: str, port: int) -> socket.socket:
    """Return a non-blocking socket that is connected to this IP address. Raises `OSError`."""
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await loop.sock_connect(sock, sockets.socket_address(host, port))
    except BaseException:
        sock.close()
        raise
    return sock


def keep_alive(sock: socket.socket, silence_s: int) -> None:
    """Let the kernel close the connection once the other machine has not answered for `silence_s` seconds."""
    sockets.keep_alive(sock, IDLE_S, silence_s)


def host_of(address: tuple[Any, ...]) -> str:
    """Return the IP address in a socket's address, without IPv4 mapping, and with the scope if it is link-local."""
    host = str(address[0])
    if "." in host:
        return host.removeprefix("::ffff:")
    return f"{host}%{address[3]}" if len(address) == 4 and address[3] and "%" not in host else host
