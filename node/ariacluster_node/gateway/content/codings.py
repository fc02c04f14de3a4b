"""Undo the content codings of a body (RFC 9110, section 8.4.1), in blocks of bounded size."""

import asyncio
import zlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

import brotli

from ariacluster.domain import error_codes
from ariacluster.domain.file_types import extension_of, is_compressed
from ariacluster.messages import message
from ariacluster_node.gateway.connections import MAX_BLOCK_BYTES
from ariacluster_node.gateway.errors import GatewayError

MAX_CODINGS = 3
"""The most codings of one body. Each needs its own memory, and real servers apply one or two."""

_SIGNATURE_BYTES = 4

_GZIP_OR_ZLIB = (b"\x1f\x8b", b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda")
"""The first bytes of gzip (RFC 1952), and the usual ones of zlib (RFC 1950)."""

_ZSTD = (b"\x28\xb5\x2f\xfd", *(bytes([first]) + b"\x2a\x4d\x18" for first in range(0x50, 0x60)))
"""The first bytes of a frame of Zstandard, and those of the frames that decoders skip (RFC 8878, section 3.1)."""

_EXTENSIONS = {"bzip2": ("bz2", "tbz2"), "compress": ("z",), "xz": ("xz", "txz"), "zstd": ("zst", "zstd", "tzst")}
"""The file extensions of the codings whose name is not their only extension."""

_DECODABLE = {"br", "deflate", "gzip"}
_ERRORS: tuple[type[Exception], ...] = brotli.error, zlib.error

# Python lacks this module if it was built without libzstd, as often with pyenv. The node then refuses the coding.
with suppress(ImportError):
    from compression import zstd

    _DECODABLE.add("zstd")
    _ERRORS += (zstd.ZstdError,)

Read = Callable[[], Awaitable[bytes]]
"""Returns the next bytes of a body; none at its end."""


class UnknownCoding(GatewayError):
    """A body has a coding that the node can't undo, or too many codings."""

    def __init__(self, coding: str) -> None:
        super().__init__(error_codes.WEB_PAGE, message("failure.unknown_coding", coding=coding))


class _Decompressor(Protocol):
    """The interface of `zstd.ZstdDecompressor`. It gets new data only after it has returned nothing."""

    @property
    def eof(self) -> bool: ...

    @property
    def unused_data(self) -> bytes: ...

    def decompress(self, data: bytes, max_length: int) -> bytes: ...


class _Zlib:
    """The `_Decompressor` for gzip and zlib, or for deflate without any header."""

    def __init__(self, *, has_header: bool) -> None:
        self._stream = zlib.decompressobj(wbits=47 if has_header else -15)
        self.eof, self.unused_data = False, b""

    def decompress(self, data: bytes, max_length: int) -> bytes:
        block = self._stream.decompress(data or self._stream.unconsumed_tail, max_length)
        self.eof, self.unused_data = self._stream.eof, self._stream.unused_data
        return block


class _Brotli:
    """The `_Decompressor` for Brotli (RFC 7932). Its library takes data after the end for an error."""

    def __init__(self) -> None:
        self._stream = brotli.Decompressor()
        self.eof, self.unused_data = False, b""

    def decompress(self, data: bytes, max_length: int) -> bytes:
        block: bytes = self._stream.process(data, output_buffer_limit=max_length)
        self.eof = self._stream.is_finished()
        return block


class Decoder:
    """Undoes one coding of the body that `read` returns. Call `start` first."""

    def __init__(self, coding: str, read: Read, first: bytes = b"") -> None:
        self._coding, self._read = coding, read
        self._input = first
        """The bytes that have been read, but not yet decoded."""
        self._decompressor: _Decompressor | None = None
        self._has_signature = self._is_damaged = False

    async def start(self) -> bool:
        """Return whether the body really is encoded. If it only has that label, `read` returns it unchanged."""
        await self._read_signature()
        self._decompressor = _by_signature(self._coding, self._input)
        self._has_signature = self._decompressor is not None
        if self._input and not self._has_signature:
            self._decompressor = _without_signature(self._coding, self._input)
        return self._decompressor is not None

    async def read(self) -> bytes:
        """Return the next decoded bytes; none at the end. Raises `GatewayError`, and `EOFError` if the body ends too early."""
        if self._decompressor is None:
            block, self._input = self._input, b""
            return block or await self._read()
        while not self._is_damaged:
            await asyncio.sleep(0)  # A few bytes may expand to gigabytes, so let other work run in between.
            if self._decompressor.eof:
                await self._read_signature()
                if not self._input:
                    return b""
                self._continue_after_end()
            elif block := await self._decompress(self._decompressor):
                return block
        raise GatewayError(error_codes.BAD_RESPONSE, message("failure.damaged_coding", coding=self._coding))

    async def _decompress(self, decompressor: _Decompressor) -> bytes:
        """Return the next decoded bytes, or else read more input."""
        data, self._input = self._input, b""
        try:
            block = decompressor.decompress(data, MAX_BLOCK_BYTES)
        except _ERRORS:
            self._is_damaged = True
            return b""
        if decompressor.eof:
            self._input = decompressor.unused_data
        elif not block:
            self._input = await self._read()
            if not self._input:
                raise EOFError
        return block

    def _continue_after_end(self) -> None:
        """Deal with input that follows a complete stream: gzip may have several members, and Zstandard several frames."""
        if following := _by_signature(self._coding, self._input):
            self._decompressor = following
        elif self._has_signature and self._coding != "zstd":
            self._input = b""  # Browsers ignore what a script prints after gzip.
        else:
            self._is_damaged = True

    async def _read_signature(self) -> None:
        while len(self._input) < _SIGNATURE_BYTES and (block := await self._read()):
            self._input += block


def is_decodable(codings: tuple[str, ...]) -> bool:
    """Return whether a `Decoder` can undo each of these codings."""
    return len(codings) <= MAX_CODINGS and _DECODABLE.issuperset(codings)


def check_decodable(codings: tuple[str, ...]) -> None:
    """Raise `UnknownCoding` unless `is_decodable`."""
    if not is_decodable(codings):
        raise UnknownCoding(", ".join(codings[: MAX_CODINGS + 1]))


def decode_start(coding: str, data: bytes) -> bytes:
    """Return what the first bytes of a body decode to; the bytes themselves if they don't."""
    decompressor = _by_signature(coding, data) or _without_signature(coding, data)
    try:
        return decompressor.decompress(data, MAX_BLOCK_BYTES) if decompressor else data
    except _ERRORS:
        return data


def is_encoded_twice(coding: str, start: bytes) -> bool:
    """Return whether the first bytes of a body have the signature of the coding, and have it again once they are decoded."""
    decoded = decode_start(coding, start)
    return decoded != start and _by_signature(coding, decoded) is not None


def names_coding(name: str, media_type: str, coding: str) -> bool:
    """Return whether a file's name or media type says that the file itself has this coding, as with `x.tar.gz` and gzip."""
    if coding == "gzip":
        return is_compressed(name) or media_type.endswith("gzip")
    extension = extension_of(name.rstrip("0123456789").removesuffix("."))
    is_labeled = media_type in (f"application/{coding}", f"application/x-{coding}")
    return is_labeled or extension in _EXTENSIONS.get(coding, (coding,))


def _by_signature(coding: str, start: bytes) -> _Decompressor | None:
    """Return a decompressor if `start` has the signature of the coding."""
    if coding in ("gzip", "deflate") and start.startswith(_GZIP_OR_ZLIB):
        return _Zlib(has_header=True)
    if coding == "zstd" and coding in _DECODABLE and start.startswith(_ZSTD):
        return zstd.ZstdDecompressor()
    return None


def _without_signature(coding: str, start: bytes) -> _Decompressor | None:
    """Return a decompressor if the coding needs no signature, so that only decoding can tell whether the body has it."""
    if coding == "deflate":
        # Some servers leave out the header of zlib. That header names method 8, and is a multiple of 31.
        header = int.from_bytes(start[:2])
        return _Zlib(has_header=header & 0x0F00 == 0x0800 and header % 31 == 0)
    return _Brotli() if coding == "br" else None
