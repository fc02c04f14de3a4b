"""The server's side of TLS, on a connection that is already open.

asyncio's `start_tls` can't take over bytes that have been read, and the first of them tells TLS from plain HTTP. It also
takes 256 kB for each stranger's handshake, and has write buffers of its own, which hide a client that doesn't read.
"""

import asyncio
import ssl
from contextlib import suppress
from typing import Any

HANDSHAKE_RECORD = b"\x16"
"""The first byte from a TLS client (RFC 8446, section 5.1). No HTTP request begins with it."""

SLICE_BYTES = 64 * 1024
"""The most bytes that OpenSSL gets at a time.

Its buffers never shrink, so an idle connection would keep its largest message.
"""


class TlsTransport(asyncio.Transport):
    """Encrypt what is written to `transport`, whose protocol must pass all that it receives through `decrypt`."""

    def __init__(self, transport: asyncio.Transport, context: ssl.SSLContext) -> None:
        self._transport = transport
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._is_established = False
        self.certificate: bytes | None = None
        """The client's certificate (DER), once the client has proved that it has the key."""
        super().__init__({"sslcontext": context, "ssl_object": self._tls})

    def decrypt(self, data: bytes) -> bytes:
        """Return the plain content of the TLS records that `data` completes, and advance the handshake if necessary.

        An error or the client's `close_notify` closes the connection.
        """
        parts = []
        try:
            for start in range(0, len(data), SLICE_BYTES):
                self._incoming.write(data[start : start + SLICE_BYTES])
                with suppress(ssl.SSLWantReadError):
                    if not self._is_established:
                        self._tls.do_handshake()
                        self._is_established, self.certificate = True, self._tls.getpeercert(binary_form=True)
                    while part := self._tls.read(SLICE_BYTES):
                        parts.append(part)
                    self.close()  # `read` returns nothing, instead of raising, only after the client's `close_notify`.
        # After a failure, Windows reports further bytes with a plain `OSError`, whose code is left over from another call.
        except OSError:
            self.close()
        self._flush()
        return b"".join(parts)

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        rest, records = memoryview(data), []
        while rest and not self.is_closing():
            try:
                rest = rest[self._tls.write(rest[:SLICE_BYTES]) :]
            # Writing fails if a TLS 1.2 client is in the middle of a renegotiation. We drop such a connection.
            except ssl.SSLError:
                self.abort()
            records.append(self._outgoing.read())
        if not self.is_closing():
            # Write all records at once, because a system call for each slice would send many short packets.
            self._transport.write(b"".join(records))

    def close(self) -> None:
        # `unwrap` raises because the client's `close_notify` is missing. Nobody has to wait for it (RFC 8446, section 6.1).
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        self._flush()
        self._transport.close()

    def _flush(self) -> None:
        """Send the TLS records that OpenSSL has produced, such as those of the handshake."""
        if (records := self._outgoing.read()) and not self.is_closing():
            self._transport.write(records)

    def abort(self) -> None:
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def pause_reading(self) -> None:
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._transport.resume_reading()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return super().get_extra_info(name) or self._transport.get_extra_info(name, default)
