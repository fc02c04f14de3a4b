"""A web server whose responses come from a function of the test, and need not be valid HTTP."""

import asyncio
import inspect
import re
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from email.utils import formatdate
from urllib.parse import parse_qsl, urlsplit

from multidict import CIMultiDict

Connection = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]

_TICK_S = 0.05
_SEND_BUFFER = 64 * 1024


@dataclass
class Request:
    method: str
    target: str
    headers: CIMultiDict[str]
    body: bytes = b""
    """Only a body with a Content-Length is read."""

    @classmethod
    def parse(cls, head: bytes) -> Request:
        first, *lines = head.decode("latin-1").strip().split("\r\n")
        method, target, _ = first.split(" ")
        fields = (line.partition(":") for line in lines)
        return cls(method, target, CIMultiDict((name, value.strip()) for name, _, value in fields))

    @property
    def path(self) -> str:
        return urlsplit(self.target).path

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query))

    @property
    def cookies(self) -> set[str]:
        """The pairs `name=value`. Like many servers, it reads only the first Cookie header."""
        return {pair.strip() for pair in self.headers.get("Cookie", "").split(";") if pair}


@dataclass
class Response:
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | memoryview = b""
    rate: int = 0
    """Bytes per second; 0 for no limit."""
    delay_s: float = 0
    """Wait so long before the status line."""
    cut: int | None = None
    """Abort the connection after this many bytes of the body."""
    cut_when: asyncio.Event | None = None
    """Stay silent until then, before the connection is aborted."""
    head: bytes | None = None
    """Sent instead of the status line and the headers. The connection is closed after the body."""
    before_piece: Callable[[int, int], Awaitable[None]] | None = None
    """Awaited before each piece of the body is sent, with the piece's offset in the body and its size."""


Script = Callable[[Request], Response | Awaitable[Response]]


def redirect(location: str, status: int = 302, *, cookie: str = "") -> Response:
    return Response(status, {"Location": location} | ({"Set-Cookie": cookie} if cookie else {}))


def chunked(body: bytes, *fields: str) -> Response:
    """Return a response without a length. `fields`: further header lines."""
    lines = ["HTTP/1.1 200 OK", "Transfer-Encoding: chunked", "Connection: close", *fields, "", ""]
    return Response(head="\r\n".join(lines).encode(), body=b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))


def file(
    request: Request, body: bytes | memoryview, headers: Mapping[str, str] | None = None, *, if_range: bool = True
) -> Response:
    """Return the requested range of `body` (RFC 9110, section 14). Without `headers`, it has a strong ETag."""
    sent = {"Content-Type": "application/octet-stream", "Accept-Ranges": "bytes"}
    sent |= {"ETag": '"1"'} if headers is None else headers
    wanted = re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("Range", ""))
    condition = request.headers.get("If-Range") if if_range else None
    if not wanted or (
        condition and (condition.startswith("W/") or condition not in (sent.get("ETag"), sent.get("Last-Modified")))
    ):
        return Response(200, sent, body)
    start, stop = int(wanted[1]), min(len(body), int(wanted[2] or len(body)) + 1)
    if start >= len(body):
        return Response(416, {"Content-Range": f"bytes */{len(body)}"})
    sent["Content-Range"] = f"bytes {start}-{stop - 1}/{len(body)}"
    return Response(206, sent, memoryview(body)[start:stop])


@dataclass
class Server:
    """Created by `scripted`."""

    script: Script
    address: str = ""
    url: str = ""
    """Without a path."""
    requests: list[Request] = field(default_factory=list)
    most_at_once: int = 0
    """The most bodies that it has sent at the same time."""
    sending: int = 0
    """The bodies that it is sending now."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            request = Request.parse(await reader.readuntil(b"\r\n\r\n"))
            request.body = await reader.readexactly(int(request.headers.get("Content-Length", 0)))
            self.requests.append(request)
            result = self.script(request)
            response = await result if inspect.isawaitable(result) else result
            if response.delay_s:
                await asyncio.sleep(response.delay_s)
            headers = {"Date": formatdate(usegmt=True), "Content-Length": len(response.body)} | response.headers
            lines = [f"HTTP/1.1 {response.status} Status", *(f"{name}: {value}" for name, value in headers.items())]
            writer.write(response.head or "\r\n".join([*lines, "", ""]).encode())
            if request.method != "HEAD":
                await self._send(response, writer)
            if response.cut_when:
                await response.cut_when.wait()
            if response.head or response.cut is not None:
                return

    async def _send(self, response: Response, writer: asyncio.StreamWriter) -> None:
        body = memoryview(response.body)[: response.cut]
        step = int(response.rate * _TICK_S) or _SEND_BUFFER
        self.sending += 1
        self.most_at_once = max(self.most_at_once, self.sending)
        try:
            for start in range(0, len(body), step):
                piece = body[start : start + step]
                if response.before_piece:
                    await response.before_piece(start, len(piece))
                writer.write(piece)
                await writer.drain()
                await asyncio.sleep(_TICK_S if response.rate else 0)
        finally:
            self.sending -= 1


@asynccontextmanager
async def listening(
    serve: Connection, host: str = "127.0.0.1", tls: ssl.SSLContext | None = None, listener: socket.socket | None = None
) -> AsyncIterator[str]:
    """Run `serve` for each connection, until the block ends. Yield `host:port`. A bound `listener` replaces the free port."""
    connections: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    async def run(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            await serve(reader, writer)
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if has_ended:  # asyncio reports a connection a few steps after it has accepted it.
            writer.transport.abort()
        else:
            connections[asyncio.create_task(run(reader, writer))] = writer

    has_ended = False
    listener = listener or socket.create_server((host, 0))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER)
    server = await asyncio.start_server(accept, sock=listener, ssl=tls)
    try:
        yield f"{host}:{listener.getsockname()[1]}"
    finally:
        has_ended = True
        server.close()
        for task, writer in connections.items():
            writer.transport.abort()
            task.cancel()
        for result in await asyncio.gather(*connections, return_exceptions=True):
            if isinstance(result, Exception):
                raise result


@asynccontextmanager
async def scripted(script: Script, host: str = "127.0.0.1", tls: ssl.SSLContext | None = None) -> AsyncIterator[Server]:
    """Serve on a port of its own, so that a node's delays for one server don't affect other tests."""
    server = Server(script)
    async with listening(server.serve, host, tls) as server.address:
        server.url = f"http{'s' if tls else ''}://{server.address}"
        yield server
