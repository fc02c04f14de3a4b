"""Read responses as browsers do, where aiohttp's parser is stricter or less careful."""

import asyncio
import contextlib
import re
import weakref
from collections.abc import Callable, Iterator

import aiohttp
from aiohttp.connector import Connection

MAX_HEAD_BYTES = 64 * 1024
"""More than the headers of any real response."""

_TLS_BUFFER_BYTES = 32 * 1024
"""Encrypted bytes that wait while aiohttp doesn't read. asyncio would keep 256 kB."""

_END_OF_HEAD = re.compile(rb"\n\r?\n")
_FOLD = re.compile(rb"\r?\n[ \t]+")
_FIELD = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+)[ \t]*:[ \t]*+([^\0\r]*)\r*")
_DIGEST = re.compile(rb"(?:^|,) ?(Digest .*)", re.IGNORECASE)
_INTERIM = re.compile(rb"HTTP/\S+ +1\d\d")


class LenientResponse(aiohttp.ClientResponse):
    """A response whose body can be read up to the point where it broke off."""

    _rest = b""
    _was_reset = False

    async def read_block(self) -> bytes:
        """Return the next bytes of the body; none at its end. Raises aiohttp's errors and `OSError`."""
        block, self._rest = self._rest, b""
        block = block or await self.content.readany()
        # aiohttp takes any end of the connection for the end of a body without a length.
        if not block and self._was_reset:
            raise ConnectionResetError
        return block

    def connection_lost(self, *, was_reset: bool) -> None:
        """Save the bytes that were received, which aiohttp drops. A server may close each connection after a few."""
        if self.content is not None and not self.content.is_eof():
            self._was_reset = was_reset
            with contextlib.suppress(Exception):  # a reader waits, so there are none; or the parser has failed
                self._rest = self.content.read_nowait()


class LenientRequest(aiohttp.ClientRequest):
    """A request whose response passes through a `_ResponseFilter`."""

    async def send(self, conn: Connection) -> aiohttp.ClientResponse:
        if conn.transport is None or conn.protocol is None:
            raise aiohttp.ServerDisconnectedError
        if limit_tls_buffer := getattr(conn.transport, "set_read_buffer_limits", None):
            limit_tls_buffer(high=_TLS_BUFFER_BYTES)
        conn.transport.set_protocol(response_filter := _ResponseFilter(conn.protocol))
        response = await super().send(conn)
        assert isinstance(response, LenientResponse)
        response_filter.response = weakref.ref(response)
        return response


class _ResponseFilter(asyncio.Protocol):
    """Sits between a connection and aiohttp's parser for one response, and drops malformed header lines."""

    def __init__(self, parser: asyncio.Protocol) -> None:
        self.response: Callable[[], LenientResponse | None] = lambda: None
        self._parser = parser
        self._head: bytes | None = b""

    def data_received(self, data: bytes) -> None:
        while self._head is not None and data:
            # Only the new bytes are searched, and the two before them: a server may send one at a time.
            searched = max(0, len(self._head) - 2)
            received = self._head + data if self._head else data
            if end := _END_OF_HEAD.search(received, searched):
                head, data = received[: end.start()].lstrip(), received[end.end() :]
                self._head = b"" if _INTERIM.match(head) else None
                if self._head is None:
                    data = b"\r\n".join([*_valid_lines(head), b"", data])
            elif len(received) > MAX_HEAD_BYTES or not b"HTTP/".startswith(received[:9].lstrip()[:5]):
                data, self._head = received, None  # the parser reports it
            else:
                self._head = received
                return
        if data:
            self._parser.data_received(data)

    def eof_received(self) -> bool | None:
        return self._parser.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        if response := self.response():
            response.connection_lost(was_reset=exc is not None)
        self._parser.connection_lost(exc)

    def pause_writing(self) -> None:
        self._parser.pause_writing()

    def resume_writing(self) -> None:
        self._parser.resume_writing()


def _valid_lines(head: bytes) -> Iterator[bytes]:
    """Yield the status line and the well-formed fields, each once. Chunks take precedence over a length (RFC 9112, 6.3)."""
    status, *lines = _FOLD.sub(b" ", head).split(b"\n")
    fields = dict.fromkeys((found[1].lower(), found[2]) for line in lines if (found := _FIELD.fullmatch(line)))
    codings = b",".join(value for name, value in fields if name == b"transfer-encoding").lower()
    is_chunked, is_compressed = (
        b"chunked" in codings,
        any(name in codings for name in (b"gzip", b"deflate", b"compress")),
    )
    # Nothing would decode the file. The parser refuses a response without a status.
    yield b"-" if is_compressed else status.rstrip(b"\r")
    for name, value in fields:
        if name == b"www-authenticate" and (digest := _DIGEST.search(value)):
            yield name + b": " + digest[1]  # aiohttp reads only the first challenge
    for name, value in fields:
        if name != (b"content-length" if is_chunked else b"transfer-encoding"):
            yield name + b": " + value
