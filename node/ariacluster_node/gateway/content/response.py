"""A successful response, whose body is read in blocks: decoded if need be, and continued with further requests."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress

import aiohttp

from ariacluster.domain import error_codes
from ariacluster.domain.checksums import start_hash
from ariacluster.domain.file_names import DEFAULT_NAME, name_after_redirect
from ariacluster.domain.file_types import SCRIPTS, extension_of
from ariacluster.messages import message
from ariacluster.timing import loop_time
from ariacluster_node.gateway.content.announcements import Announced, announced_with_body, name_in
from ariacluster_node.gateway.content.codings import Decoder, Read, check_decodable, decode_start
from ariacluster_node.gateway.error_pages import INDEX_BYTES
from ariacluster_node.gateway.errors import LIBRARY_ERRORS, GatewayError, translate
from ariacluster_node.gateway.lenient_http import LenientResponse
from ariacluster_node.gateway.response_headers import Extent, extent_of

HEAD_BYTES = 1024
"""The number of a file's first bytes that are inspected. They show whether it is an error page, and tell most versions
apart."""

HEAD_TIMEOUT_S = 2.0
"""The longest wait for a file's first `HEAD_BYTES`, from its first byte on. A slower response is judged by what has arrived."""

READ_AHEAD_S = 0.5
"""The longest wait for all of a small file to arrive before aria2 gets any of it. A new connection needs four more round trips
for 256 KiB (RFC 6928)."""

Reopen = Callable[[int, int | None], Awaitable["Response"]]
"""Requests another range of the same version of a file. It gets the start, and the stop or None. Raises `GatewayError`."""


class _Hashing:
    """Hashes a body while it is read."""

    def __init__(self, checksum: str, read: Read, first: bytes = b"") -> None:
        self._hash, self._expected = start_hash(checksum, 0)
        self._hash.update(first)
        self._read = read

    @property
    def matches(self) -> bool:
        """Whether the bytes so far have the checksum."""
        return self._hash.hexdigest() == self._expected

    async def read(self) -> bytes:
        """Return the next bytes of the body; none at its end."""
        block = await self._read()
        self._hash.update(block)
        return block


class Response:
    """A successful response from the server `host`, with a body that is read in blocks. The caller must close it."""

    def __init__(
        self, raw: aiohttp.ClientResponse, url: str, host: str, targets: Sequence[str], by_redirects: Announced
    ) -> None:
        assert isinstance(raw, LenientResponse)
        self.url = url
        """The URL that has answered, after all redirects."""
        self.targets = targets
        """The target of each redirect on the way to `url`."""
        self.redirects = len(targets)
        self.by_redirects = by_redirects
        """The facts that the redirects on the way to `url` have given about the file."""
        self.status, self.headers = raw.status, raw.headers
        self.head = b""
        """The first bytes of the file, once `read_head` has been called."""
        self._raw, self._host = raw, host
        if (extent := extent_of(raw.status, raw.headers)) is None:
            if "Range" in raw.request_info.headers:
                raise GatewayError(error_codes.CANNOT_RESUME, "failure.no_resume")
            raise translate(ValueError(), host)
        self.extent = self._part = extent
        # `_part`, `_position` and `_stop` count bytes as the server sends them. `_part` is the extent of `_raw`.
        self._position, self._stop = extent.start, None if extent.length is None else extent.start + extent.length
        self._reopen: Reopen | None = None
        self._read_decoded: Read | None = None
        self._hashes: list[_Hashing] = []
        """The hashes of a body before and after its decoding."""
        self._first = b""
        self._is_size_assumed = self.is_closed = self.is_decoded = False

    @property
    def announced(self) -> Announced:
        """The facts that the redirects and this response give about the file."""
        is_whole = self.status != 206 and "Content-Range" not in self.headers
        return self.by_redirects.then(announced_with_body(self.headers, is_whole=is_whole))

    def name_for(self, link: str) -> str:
        """Return the name of the file to which `link` has led, as a browser would choose it.

        The name that a redirect gives is the last resort, because some frameworks add a made-up one to every response.
        """
        if name := name_in(self.headers):
            return name
        name = name_after_redirect(link, self.url)
        has_type = extension_of(name) not in ("", *SCRIPTS)
        return name if has_type else self.by_redirects.name or name or DEFAULT_NAME

    @property
    def head_hash(self) -> str:
        """A hash of the file's first bytes; empty if they were not read."""
        is_whole = len(self._first) >= HEAD_BYTES or len(self._first) == self.extent.size
        return hashlib.blake2b(self._first[:HEAD_BYTES], digest_size=8).hexdigest() if is_whole else ""

    async def decode(self, codings: tuple[str, ...], checksum: str = "") -> None:
        """Undo these codings, which are in the order of Content-Encoding. Call this before reading. Raises `GatewayError`.

        If the body then `is_decoded`, its end is an error unless it has the `checksum`, if one is given. Either form of the
        body may have it, because a redirect doesn't know in which coding its target sends the file.
        """
        check_decodable(codings)
        if not codings:
            return
        read: Read = self._receive
        first, self._first = self._first, b""
        if checksum:
            encoded = _Hashing(checksum, read, first)
            read = encoded.read
        for coding in reversed(codings):
            decoder = Decoder(coding, read, first)
            read, first = decoder.read, b""
            try:
                self.is_decoded |= await decoder.start()
            except LIBRARY_ERRORS as error:
                raise translate(error, self._host) from None
        if self.is_decoded:
            self.extent = self.extent._replace(length=None, size=None)
            if checksum:
                decoded = _Hashing(checksum, read)
                read, self._hashes = decoded.read, [encoded, decoded]
        self._read_decoded = read

    async def read_head(self, *, coding: str = "") -> None:
        """Read the file's first bytes into `head`. If they are the whole file, its size is known afterwards.

        With a `coding`, `head` is decoded, although the body stays as it was sent. Raises `GatewayError`.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                while len(self._first) < HEAD_BYTES:
                    if self._first and timeout.when() is None:
                        timeout.reschedule(loop_time() + HEAD_TIMEOUT_S)
                    if not (block := await self._read()):
                        if self.extent.length is None:
                            self.extent = self.extent._replace(length=len(self._first), size=len(self._first))
                        break
                    self._first += block
        self.head = decode_start(coding, self._first)

    async def read_ahead(self, length: int) -> bool:
        """Buffer the first `length` bytes of the body, and return whether they have arrived within `READ_AHEAD_S`.

        Call this before `extend`. Cancellation closes the response.
        """
        try:
            # A read error is ignored here, because `blocks` raises it again after it has yielded the good bytes.
            with suppress(TimeoutError, GatewayError):
                async with asyncio.timeout(READ_AHEAD_S):
                    while len(self._first) < length and (block := await self._read()):
                        self._first += block
        except BaseException:
            self.close()
            raise
        return len(self._first) >= length

    async def read_page(self) -> bytes:
        """Return the start of a web page, which stays a part of the body. Raises `GatewayError`."""
        await self.read_head()
        await self.read_ahead(INDEX_BYTES)
        return self._first[:INDEX_BYTES]

    def extend(self, reopen: Reopen, stop: int | None, known_size: int) -> None:
        """Let the body continue up to `stop`, or to the end of the file, by requesting any missing ranges with `reopen`.

        aria2 can't do that itself if a server shortens ranges or doesn't tell the size, or if the body is decoded. `known_size`
        is the file's size from other responses or a Metalink; 0 if unknown.
        """
        self._reopen, (start, length, size) = reopen, self._part
        if self.is_decoded:
            self._stop = size
        elif length:
            size = size or known_size or None
            self._stop = size and max(start + length, min(stop or size, size))
            self.extent = Extent(start, self._stop and self._stop - start, size)
        if self.extent.length is None and known_size > start:
            # Give a response without a length the file's known size. aria2 would refuse it otherwise, and a broken
            # connection would look like the end of the file.
            self.extent, self._is_size_assumed = Extent(start, known_size - start, known_size), True

    async def blocks(self) -> AsyncGenerator[bytes]:
        """Yield the body, exactly as long as `extent` says. Raises `GatewayError` if it breaks off."""
        left, block = self.extent.length, self._first
        while left != 0 and (block := block or await self._read()):
            # aria2 completes the file with its last byte, so a body without a length must prove first that it ends there.
            if self._is_size_assumed and left and left <= len(block) and (block[left:] or await self._read()):
                raise GatewayError(error_codes.CANNOT_RESUME, message("failure.size", size=self.extent.size))
            yield block[:left]
            if left is not None:
                left = max(0, left - len(block))
            block = b""
        if left:
            raise translate(EOFError(), self._host)

    def close(self) -> None:
        """Return the connection to its pool, or close it if the body was not read to its end."""
        self._raw.release()
        self.is_closed = True

    async def _read(self) -> bytes:
        try:
            block = await (self._read_decoded or self._receive)()
        except LIBRARY_ERRORS as error:
            raise translate(error, self._host) from None
        if not block and self._hashes and not any(hashing.matches for hashing in self._hashes):
            raise GatewayError(error_codes.WRONG_CHECKSUM, "failure.announced_checksum")
        return block

    async def _receive(self) -> bytes:
        """Return the next bytes as the server has sent them, from a further request if necessary; empty at the end."""
        while self._stop is None or self._position < self._stop:
            start, length, _ = self._part
            try:
                block = await self._raw.read_block()
            except LIBRARY_ERRORS:
                if not (self.is_decoded and self._reopen and self._position > start):
                    raise
            else:
                block = block if length is None else block[: start + length - self._position]
                self._position += len(block)
                if block or length is None or self._reopen is None:
                    return block
                if self._position == start:
                    raise EOFError
            self._raw.release()
            try:
                rest = await self._reopen(self._position, self._stop)
            except GatewayError as error:
                if error.status != 416 or self._stop:
                    raise
                self._stop = self._position  # Status 416 is the only sign that a file of unknown size has ended.
            else:
                self._raw, self._part, self._stop = rest._raw, rest._part, self._stop or rest._part.size
        return b""
