"""The gateway's port on loopback, which aria2 uses as its proxy.

aria2 opens a tunnel (RFC 9110, section 9.3.6) for every connection. If it leads to an address of a download, the gateway
answers the requests in it. Otherwise it is FTP or SFTP. aria2 is the only client, so this needs only a fraction of HTTP.
"""

import asyncio
import base64
import contextlib
import re
import socket
from collections.abc import Callable

import structlog

from ariacluster.protocol.address_quotas import oldest_of_greediest
from ariacluster_node.gateway.aria2_responses import DOMAIN, PATH, GatewayDownload, Reply
from ariacluster_node.gateway.errors import GIVE_UP, TRY_AGAIN, GatewayError
from ariacluster_node.gateway.ftp_tunnel import CONNECTED, run_tunnel
from ariacluster_node.gateway.remote_file import ByteRange
from ariacluster_node.system.accepting import ProtocolServer
from ariacluster_node.system.concurrency import cancel_and_wait

log = structlog.get_logger()

IDLE_TIMEOUT_S = 60.0
"""The longest wait for the next request on a connection. aria2 keeps an idle connection for 15 s."""

MAX_IDLE = 1024
"""The most connections that may wait for a request. Any local program can connect, and aria2 may start 1,000 downloads at
once."""

MAX_CONNECTIONS = 6000
"""The most connections that serve downloads at once. Each takes two of the node's 16,384 file descriptors."""

SEND_BUFFER_BYTES = 256 * 1024
"""The size of the socket buffer toward aria2. The kernel would grow it to megabytes, which are downloaded in vain when aria2
closes the connection."""

_REQUEST = re.compile(r"(CONNECT|GET|HEAD) (\S+) HTTP/1\.[01]\r\n")
_RANGE = re.compile(r"\r\nRange: bytes=([0-9]{1,19})-([0-9]{0,19})\r")
_LOGIN = re.compile(r"\r\nProxy-Authorization: Basic ([A-Za-z0-9+/]{44})\r")


class Gateway:
    """The proxy server on loopback that answers aria2's requests for the downloads registered with `open`.

    It starts to listen when the first download is registered.
    """

    def __init__(self) -> None:
        self._downloads: dict[str, GatewayDownload] = {}
        self._server: ProtocolServer | None = None
        self._port = 0
        self._idle: dict[asyncio.Task[None], None] = {}
        """The handlers of connections that wait for a request, the oldest first."""
        self._busy: dict[asyncio.Task[None], str] = {}
        """The handlers of connections that are answering a request, with the token of their download."""

    async def open(self, download: GatewayDownload) -> str:
        """Serve a download, and return the URL of the proxy that aria2 must use for it."""
        if self._server is None:
            listener = socket.create_server(("127.0.0.1", 0), backlog=MAX_IDLE)
            self._server = ProtocolServer(listener, lambda: _Protocol(self._accept))
            self._port = listener.getsockname()[1]
        self._downloads[download.token] = download
        return f"http://{download.token}:@127.0.0.1:{self._port}"

    def close(self, download: GatewayDownload) -> None:
        """End the requests of a download and refuse further ones."""
        self._downloads.pop(download.token, None)
        download.release_held_response()
        for handler, token in self._busy.items():
            if token == download.token:
                handler.cancel()

    async def stop(self) -> None:
        """Close the port and all connections."""
        server, self._server = self._server, None
        if server is not None:
            await server.stop()
        self._downloads.clear()
        await cancel_and_wait(*self._idle, *self._busy)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> asyncio.Task[None]:
        def forget(handler: asyncio.Task[None]) -> None:
            self._idle.pop(handler, None)
            self._busy.pop(handler, None)
            if not handler.cancelled():
                writer.close()
            elif writer.get_extra_info("socket").fileno() != -1:
                # asyncio fails to abort a transport that has closed itself after sending the rest of its buffer.
                writer.transport.abort()

        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        if len(self._idle) >= MAX_IDLE:
            oldest = next(iter(self._idle))
            del self._idle[oldest]
            oldest.cancel()
        if len(self._busy) >= MAX_CONNECTIONS:
            greediest = oldest_of_greediest(self._busy)
            del self._busy[greediest]
            greediest.cancel()
        handler = asyncio.create_task(self._serve(reader, writer))
        handler.add_done_callback(forget)
        self._idle[handler] = None
        return handler

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                async with asyncio.timeout(IDLE_TIMEOUT_S):
                    head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
                if not await self._answer(head, reader, writer):
                    return
        except OSError, EOFError, asyncio.LimitOverrunError:
            return
        except Exception:
            log.exception("gateway request failed")

    async def _answer(self, head: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        """Answer one request. Return whether the connection can take another one."""
        if (request := _REQUEST.match(head)) is None:
            return False
        method, target = request.groups()
        if method == "CONNECT" and target.endswith(f"{DOMAIN}:80"):
            writer.write(CONNECTED)
            return True
        path = PATH.fullmatch(target)
        token = path[1] if path else _token_in_login(head)
        if (download := self._downloads.get(token)) is None or (handler := asyncio.current_task()) is None:
            return False
        self._idle.pop(handler, None)
        self._busy[handler] = token
        download.session.network.size_blocks(len(self._busy))
        try:
            if path is None:
                if method != "CONNECT" or not download.ftp_links:
                    writer.write(_head(GIVE_UP, {"Content-Length": "0"}))
                    return False
                await run_tunnel(download, target, reader, writer)
                return False
            reply = await download.answer(int(path[2]), path[3] or "", _range_in(head))
        except GatewayError as error:
            if error.status != TRY_AGAIN:
                writer.write(_head(error.status, {"Content-Length": "0", "Connection": "close"}))
            return False
        with contextlib.closing(reply), contextlib.suppress(GatewayError):
            # aria2 sends HEAD in a dry run. The gateway has still sent a GET to the server, because many servers
            # refuse HEAD.
            if method == "HEAD":
                length = {} if reply.length is None else {"Content-Length": str(reply.length)}
                writer.write(_head(reply.status, {**reply.headers, **length, "Connection": "close"}))
                return False
            await _send(reply, writer)
            self._busy.pop(handler, None)
            self._idle[handler] = None
            return True
        return False  # The body has broken off. Closing the connection before its end tells aria2 so.


class _Protocol(asyncio.StreamReaderProtocol):
    """A connection from aria2, which cancels its handler when aria2 hangs up.

    aria2 hangs up whenever it has all that it needs from a response.
    """

    _handler: asyncio.Task[None] | None = None

    def __init__(self, accept: Callable[[asyncio.StreamReader, asyncio.StreamWriter], asyncio.Task[None]]) -> None:
        def start(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._handler = accept(reader, writer)

        super().__init__(asyncio.StreamReader(), start)

    def eof_received(self) -> bool:
        return False  # This makes asyncio close the connection.

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(None)
        if self._handler is not None:
            self._handler.cancel()


def _range_in(head: str) -> ByteRange:
    found = _RANGE.search(head)
    if found is None:
        return ByteRange()
    return ByteRange(int(found[1]), int(found[2]) + 1 if found[2] else None)


def _token_in_login(head: str) -> str:
    """Return the download's token that aria2 sends as the proxy's user name; empty if the request has none."""
    login = _LOGIN.search(head)
    return base64.b64decode(login[1])[:-1].decode("latin-1") if login else ""


def _head(status: int, headers: dict[str, str]) -> bytes:
    return "".join(
        [f"HTTP/1.1 {status} -\r\n", *(f"{name}: {value}\r\n" for name, value in headers.items()), "\r\n"]
    ).encode()


async def _send(reply: Reply, writer: asyncio.StreamWriter) -> None:
    """Send a response to aria2: with Content-Length if its length is known, and chunked otherwise.

    A range needs a length, because aria2 doesn't check the range of a chunked response.
    """
    is_chunked = reply.length is None
    framing = {"Transfer-Encoding": "chunked"} if is_chunked else {"Content-Length": str(reply.length)}
    head = _head(reply.status, {**reply.headers, **framing})
    async for block in reply.blocks:
        # The head is sent with the first block, because after each system call this thread must wait for the GIL again.
        writer.write(head + (b"%x\r\n%b\r\n" % (len(block), block) if is_chunked else block))
        head = b""
        await writer.drain()
    writer.write(head + (b"0\r\n\r\n" if is_chunked else b""))
