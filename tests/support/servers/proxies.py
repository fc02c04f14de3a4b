"""A forward proxy that speaks HTTP, SOCKS 4a and SOCKS 5 (RFC 1928 and 1929) on one port. It finds every host on 127.0.0.1."""

import asyncio
import socket
import ssl
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from tests.support.servers.scripted import Request, listening


@dataclass
class Proxy:
    """Created by `proxying`."""

    login: str
    """The `user:password` that it requires, if any."""
    address: str = ""
    hosts: list[str] = field(default_factory=list)
    """The hosts that it has connected to, as the clients named them."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first = await reader.readexactly(1)
        handshake = {b"\4": self._socks4, b"\5": self._socks5}.get(first)
        if target := await (handshake(reader, writer) if handshake else self._http(first, reader, writer)):
            host, port, request = target
            self.hosts.append(host)
            from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
            with closing(to_server):
                to_server.write(request)
                await asyncio.gather(relay(reader, to_server), relay(from_server, writer))

    async def _http(
        self, first: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> tuple[str, int, bytes] | None:
        head = first + await reader.readuntil(b"\r\n\r\n")
        request = Request.parse(head)
        if b64decode(request.headers.get("Proxy-Authorization", "").removeprefix("Basic ")).decode() != self.login:
            writer.write(b"HTTP/1.1 407 Log in\r\nProxy-Authenticate: Basic realm=x\r\nContent-Length: 0\r\n\r\n")
            return None
        is_tunnel = request.method == "CONNECT"
        if is_tunnel:
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        url = urlsplit(f"//{request.target}" if is_tunnel else request.target)
        return url.hostname or "", url.port or 80, b"" if is_tunnel else head

    async def _socks4(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> tuple[str, int, bytes] | None:
        request = await reader.readexactly(7)
        await reader.readuntil(b"\0")
        host = socket.inet_ntoa(request[3:])
        if host.startswith("0.0.0."):
            host = (await reader.readuntil(b"\0"))[:-1].decode()
        writer.write(b"\0\x5a" + bytes(6))
        return host, int.from_bytes(request[1:3]), b""

    async def _socks5(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> tuple[str, int, bytes] | None:
        async def counted() -> bytes:
            return await reader.readexactly((await reader.readexactly(1))[0])

        await counted()
        writer.write(b"\5\2" if self.login else b"\5\0")
        if self.login:
            await reader.readexactly(1)
            is_right = (await counted() + b":" + await counted()).decode() == self.login
            writer.write(b"\1\0" if is_right else b"\1\1")
            if not is_right:
                return None
        is_name = (await reader.readexactly(4))[3] == 3
        host = (await counted()).decode() if is_name else socket.inet_ntoa(await reader.readexactly(4))
        port = int.from_bytes(await reader.readexactly(2))
        writer.write(b"\5\0\0\1" + bytes(6))
        return host, port, b""


async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until the end, then close `writer`."""
    with closing(writer), suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)
            await writer.drain()


@asynccontextmanager
async def proxying(login: str = "", tls: ssl.SSLContext | None = None) -> AsyncIterator[Proxy]:
    proxy = Proxy(login)
    async with listening(proxy.serve, tls=tls) as proxy.address:
        yield proxy
