"""Read responses as browsers do, where aiohttp's parser is stricter or less careful.

No option of aiohttp replaces this module. Without it, downloads fail at servers that send odd status lines, headers or chunks,
lose the bytes before a broken connection, and take a reset for the end of a file.
"""

import asyncio
import contextlib
import re
import ssl
import sys
import weakref
from collections.abc import Callable

import aiohttp
from aiohttp.connector import Connection

from ariacluster_node.system.tcp import WakeThreshold

LONG_BODY_BYTES = 2 << 20
"""The wake threshold applies once so much of a body has arrived. It delays bytes, and makes the kernel's buffer larger, which
would waste traffic on the responses that are closed after their first bytes."""

MAX_HEAD_BYTES = 64 * 1024
"""The limit for the status line and the headers of a response, which no real response reaches."""

MAX_INTERIM_HEADS = 10
"""The most responses with status 1xx that may come before the final one. Real servers send one or two."""

_MAX_FRAMING_BYTES = 8 * 1024
"""The most bytes between two chunks of a chunked body, or after the last chunk."""

_TLS_BUFFER_BYTES = 32 * 1024
"""The most encrypted bytes that a connection buffers while aiohttp doesn't read. asyncio would keep 256 kB."""

_END_OF_HEAD = re.compile(rb"\n\r?\n")
_FOLD = re.compile(rb"\r?\n[ \t]+")
_FIELD = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+)[ \t]*:[ \t]*+([^\0\r]*)\r*")
_DIGEST = re.compile(rb"(?:^|,) ?(Digest .*)", re.IGNORECASE)
_STATUS = re.compile(rb"(?:HTTP|ICY)(\S*)[ \t]+([0-9]{3})(?![0-9])", re.IGNORECASE)
_LENGTH = re.compile(rb"\s*\+?([0-9]{1,18})\s*")
_COMPRESSION = re.compile(rb"gzip|deflate|compress|br|zstd")
_FRAMING = re.compile(
    rb"\r?\n[ \t]*+(?:0*+([0-9A-Fa-f]{1,15})[ \t]*+(?:;.*+)?\r?\n|0++[ \t]*+(?:;.*+)?\r?\n(?:[^\r\n].*+\n)*+\r?\n)"
)
"""The end of a chunk and the size of the next one; or, without a size, the last chunk and the trailers."""

_MALFORMED = b"-"
"""The bytes that aiohttp's parser gets in place of an unusable response head, so that it fails and closes the connection."""


class LenientResponse(aiohttp.ClientResponse):
    """A response whose body can be read up to the point where it broke off."""

    _rest = b""
    _was_reset = False

    async def read_block(self) -> bytes:
        """Return the next bytes of the body; none at its end. Raises aiohttp's errors and `OSError`."""
        block, self._rest = self._rest, b""
        block = block or await self.content.readany()
        # Report a reset as an error, because aiohttp takes even that for the normal end of a body without a length.
        if not block and self._was_reset:
            raise ConnectionResetError
        return block

    def connection_lost(self, *, was_reset: bool) -> None:
        """Save the received but unread bytes when the connection breaks, because aiohttp would drop them.

        A server may close each connection after a few bytes, and the download must still make progress.
        """
        if self.content is not None and not self.content.is_eof():
            self._was_reset = was_reset
            # All closed responses share one exception. Raising it would keep this response alive in its traceback.
            if self.content.exception() is None:
                # `read_nowait` raises if a reader already waits for bytes, or if the parser has failed.
                with contextlib.suppress(Exception):
                    self._rest = self.content.read_nowait()


class LenientRequest(aiohttp.ClientRequest):
    """A request whose response passes through a `_ResponseFilter`."""

    async def send(self, conn: Connection) -> aiohttp.ClientResponse:
        if conn.transport is None or conn.protocol is None:
            raise aiohttp.ServerDisconnectedError
        if limit_tls_buffer := getattr(conn.transport, "set_read_buffer_limits", None):
            limit_tls_buffer(high=_TLS_BUFFER_BYTES)
        conn.transport.set_protocol(response_filter := _ResponseFilter(conn.protocol, conn.transport))
        response = await super().send(conn)
        assert isinstance(response, LenientResponse)
        response_filter.response = weakref.ref(response)
        return response


class _ResponseFilter(asyncio.Protocol):
    """A layer between a connection and aiohttp's parser, which passes on exactly one response, in well-formed shape.

    The parser drops a good response if garbage follows it, and leaves its reader waiting forever after a malformed chunk.
    """

    def __init__(self, parser: asyncio.Protocol, transport: asyncio.Transport) -> None:
        self.response: Callable[[], LenientResponse | None] = lambda: None
        """A weak reference to the response. It is set later, because the filter must be in place before the request is sent."""
        self._parser, self._transport = parser, transport
        self._tls: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
        self._head: bytes | None = b""
        """The part of the status line and the headers that has arrived; None once they are complete."""
        self._interim_heads = 0
        self._left = 0
        """The number of bytes that are still expected of the body, or of the current chunk."""
        self._framing: bytes | None = None
        """The bytes that have arrived since the end of the last chunk; None if no further chunk is expected."""
        self._body_bytes = 0
        self._threshold = WakeThreshold(transport)

    def data_received(self, data: bytes) -> None:
        head, data = (b"", data) if self._head is None else self._read_head(data)
        if self._framing is None:
            body = data[: self._left]
            self._left -= len(body)
            has_garbage = len(body) < len(data)
        else:
            body, has_garbage = self._read_chunks(self._framing + data)
        self._body_bytes += len(body)
        self._threshold.expect(self._left if self._body_bytes > LONG_BODY_BYTES else 0)
        if head or body:
            self._parser.data_received(head + body)
        if has_garbage and not self._transport.is_closing():
            # After garbage, abort the connection: then an unfinished body fails, and the connection is not reused.
            self._transport.abort()

    def _read_head(self, data: bytes) -> tuple[bytes, bytes]:
        """Return the head for the parser, once it is complete, and the bytes after it."""
        while self._head is not None and self._interim_heads <= MAX_INTERIM_HEADS:
            # Only the new bytes are searched, and the two before them: a server may send one at a time.
            received = self._head + data
            if not (end := _END_OF_HEAD.search(received, max(0, len(self._head) - 2))):
                start = received[:9].lstrip()[:3].upper()
                if len(received) > MAX_HEAD_BYTES or not (b"HTTP".startswith(start) or b"ICY".startswith(start)):
                    break
                self._head = received
                return b"", b""
            head, data = received[: end.start()].lstrip(), received[end.end() :]
            status = _STATUS.match(head)
            if status and not status[2].startswith(b"1"):
                self._head = None
                return self._normalize(status, head), data
            if head and not status:
                break
            self._head, self._interim_heads = b"", self._interim_heads + 1
        self._head = None
        return _MALFORMED, b""

    def _normalize(self, status: re.Match[bytes], head: bytes) -> bytes:
        """Return the head with its well-formed fields, each once, and note how the body ends (RFC 9112, section 6.3)."""
        lines = _FOLD.sub(b" ", head).split(b"\n")[1:]
        fields = dict.fromkeys((found[1].lower(), found[2]) for line in lines if (found := _FIELD.fullmatch(line)))
        kept = [b"HTTP/1.%d %b -" % (status[1] == b"/1.1", status[2])]
        codings, lengths = b"", set[int]()
        for name, value in fields:
            if name == b"transfer-encoding":
                codings += b"," + value.lower()
            elif name == b"content-length":
                lengths.update(map(_parse_length, value.split(b",")))
            elif name == b"www-authenticate" and (digest := _DIGEST.search(value)):
                # The Digest challenge goes first, because aiohttp reads only the first WWW-Authenticate header.
                kept.insert(1, name + b": " + digest[1])
            else:
                kept.append(name + b": " + value)
        if _COMPRESSION.search(codings):
            return _MALFORMED  # Nothing decodes a compressed transfer coding, so the file would be corrupt.
        if b"chunked" in codings:
            self._framing = b"\n"
            kept.append(b"transfer-encoding: chunked")
        elif len(lengths) > 1 or -1 in lengths:
            return _MALFORMED
        else:
            self._left = min(lengths, default=sys.maxsize)
            kept += (b"content-length: %d" % length for length in lengths)
        return b"\r\n".join([*kept, b"\r\n"])

    def _read_chunks(self, data: bytes) -> tuple[bytes, bool]:
        """Return the chunks in `data` as one well-formed chunk, and whether garbage follows (RFC 9112, section 7.1)."""
        parts, at, view = [], 0, memoryview(data)
        while True:
            parts.append(part := view[at : at + self._left])
            at, self._left = at + len(part), self._left - len(part)
            if not (framing := _FRAMING.match(data, at)) or not framing[1]:
                break
            at, self._left = framing.end(), int(framing[1], 16)
        size, rest = sum(map(len, parts)), data[framing.end() if framing else at :]
        has_garbage = len(rest) > (0 if framing else _MAX_FRAMING_BYTES)
        self._framing = None if framing or has_garbage else rest
        last = b"0\r\n\r\n" if framing else b""
        if not size:
            return last, has_garbage
        return b"".join([b"%x\r\n" % size, *parts, b"\r\n", last]), has_garbage

    def eof_received(self) -> bool | None:
        return self._parser.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._threshold.expect(0)
        if response := self.response():
            response.connection_lost(was_reset=exc is not None or _lacks_closure_alert(self._tls))
        self._parser.connection_lost(exc)

    def pause_writing(self) -> None:
        self._parser.pause_writing()

    def resume_writing(self) -> None:
        self._parser.resume_writing()


def _parse_length(text: bytes) -> int:
    """Return the number in a Content-Length header; -1 if it is malformed."""
    found = _LENGTH.fullmatch(text)
    return int(found[1]) if found else -1


def _lacks_closure_alert(tls: ssl.SSLObject | None) -> bool:
    """Return whether TLS has just broken off, so that a body without a length may be incomplete (RFC 9112, section 9.8)."""
    try:
        return tls is not None and bool(tls.read(1))
    except ssl.SSLError as error:
        return not isinstance(error, ssl.SSLZeroReturnError)
