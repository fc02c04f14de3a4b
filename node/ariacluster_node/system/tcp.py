"""Open and watch the TCP connections between nodes."""

import asyncio
import contextlib
import socket
from typing import Any

IDLE_S = 2
"""Seconds of silence before the kernel sends its first keepalive probe. It then sends one each second."""


async def dial(host: str, port: int) -> socket.socket:
    """Return a non-blocking socket that is connected to this IP address. Raises `OSError`."""
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await loop.sock_connect(sock, (host, port))
    except BaseException:
        sock.close()
        raise
    return sock


def keep_alive(sock: socket.socket, silence_s: int) -> None:
    """Let the kernel close the connection once the other machine has not answered for `silence_s` seconds."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", IDLE_S),
        ("TCP_KEEPALIVE", IDLE_S),  # macOS has this name for `TCP_KEEPIDLE`.
        ("TCP_KEEPINTVL", 1),
        ("TCP_KEEPCNT", silence_s - IDLE_S),
        ("TCP_USER_TIMEOUT", 1000 * silence_s),  # The kernel sends no probes while data is unacknowledged (RFC 5482).
    ):
        if hasattr(socket, name):
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def host_of(address: tuple[Any, ...]) -> str:
    """Return the IP address in a socket's address, without IPv4 mapping, and with the scope if it is link-local."""
    host = str(address[0])
    if "." in host:
        return host.removeprefix("::ffff:")
    return f"{host}%{address[3]}" if len(address) == 4 and address[3] and "%" not in host else host
