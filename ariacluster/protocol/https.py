"""Serve HTTPS with the user's certificate, in the node and the web app, and load it again when its files change."""

import asyncio
import contextlib
import os
import re
import ssl
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import cast

from ariacluster.domain.errors import ConfigError
from ariacluster.protocol.tls_transport import HANDSHAKE_RECORD, TlsTransport

BACKUP_NAME = "https.pem"

RELOAD_TIMEOUT_S = 1.0
"""A connection waits this long for a slow disk, and then gets the previous certificate."""


class ServerCertificate:
    """A certificate chain and its key, as PEM files. Call `load` first.

    `folder`, if any, gets a backup of the last valid pair, because the web app starts on demand and may find the files half
    replaced. `warn` is called once, with a sentence, when the files become unusable.
    """

    def __init__(self, cert_file: Path, key_file: Path, folder: Path | None, warn: Callable[[str], object]) -> None:
        self._cert_file = cert_file
        self._key_file = key_file
        self._backup = folder / BACKUP_NAME if folder else None
        self._warn = warn
        self._pem = b""
        self._problem = ""
        self._reloading: asyncio.Task[None] | None = None

    def load(self) -> bytes:
        """Load the files if they have changed, and return their contents. Blocking. Raises `ConfigError`."""
        while (pem := self._read()) != self._pem:
            context = _create_context(self._cert_file, self._key_file)
            if self._read() == pem:  # otherwise OpenSSL may have read something else
                self.context, self._pem = context, pem
                self._save_backup()
        return pem

    def load_or_restore(self) -> None:
        """Like `load`, but fall back on the backup."""
        try:
            self.load()
        except ConfigError:
            if self._backup is None or not self._backup.exists():
                raise
            self.context = _create_context(self._backup, self._backup)

    def delete_backup(self) -> None:
        """Leave no copy of the key behind. Blocking."""
        if self._backup is not None:
            with contextlib.suppress(OSError):
                self._backup.unlink()

    async def refresh(self) -> None:
        """Bring `context` up to date for a new connection. Connections that arrive together share one look at the files."""
        if self._reloading is None or self._reloading.done():
            self._reloading = asyncio.create_task(self._reload())
        await asyncio.wait([self._reloading], timeout=RELOAD_TIMEOUT_S)

    async def _reload(self) -> None:
        try:
            await asyncio.to_thread(self.load)
            self._problem = ""
        except ConfigError as error:
            if error.detail != self._problem:
                self._problem = error.detail
                self._warn(f"{error.detail} The previous certificate stays in use.")

    def _read(self) -> bytes:
        return _read_file(self._cert_file, "tls_cert") + b"\n" + _read_file(self._key_file, "tls_key")

    def _save_backup(self) -> None:
        if self._backup is None:
            return
        with contextlib.suppress(OSError):  # HTTPS also works on a full disk
            self._backup.parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=self._backup.parent) as folder:
                file = Path(folder, BACKUP_NAME)
                file.touch(mode=0o600)
                file.write_bytes(self._pem)
                file.replace(self._backup)


class HttpsProtocol(asyncio.Protocol):
    """Put TLS in front of the protocol of an HTTP server. That protocol gets the connection before the handshake, so that
    its limits also apply to clients that never finish one."""

    def __init__(self, protocol: asyncio.Protocol, certificate: ServerCertificate) -> None:
        self._protocol = protocol
        self._certificate = certificate
        self._handshake: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._tls = _HttpsTransport(self._transport, self._certificate.context)
        self._tls.set_protocol(self._protocol)
        self._protocol.connection_made(self._tls)

    def data_received(self, data: bytes) -> None:
        if self._handshake is not None:
            if data := self._tls.decrypt(data):
                self._tls.get_protocol().data_received(data)
        elif data.startswith(HANDSHAKE_RECORD):
            self._transport.pause_reading()
            self._handshake = asyncio.create_task(self._start_handshake(data))
        else:
            self._transport.write(_answer_plain_http(data))
            self._transport.close()

    async def _start_handshake(self, client_hello: bytes) -> None:
        await self._certificate.refresh()
        if not self._transport.is_closing():
            self._tls.get_extra_info("ssl_object").context = self._certificate.context
            self._transport.resume_reading()
            self.data_received(client_hello)

    def pause_writing(self) -> None:
        self._tls.get_protocol().pause_writing()

    def resume_writing(self) -> None:
        self._tls.get_protocol().resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._handshake is not None:
            self._handshake.cancel()
        self._tls.get_protocol().connection_lost(exc)


class _HttpsTransport(TlsTransport):
    """Has a protocol of its own, which uvicorn replaces when a request becomes a WebSocket."""

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast(asyncio.Protocol, protocol)

    def get_protocol(self) -> asyncio.Protocol:
        return self._protocol


def _answer_plain_http(request: bytes) -> bytes:
    """Redirect a browser to HTTPS: it uses HTTP for an old bookmark, and for an address without a scheme."""
    path = re.match(rb"GET (/[!-~]{0,2000}) ", request)
    host = re.search(rb"\r\nHost: ([\w.:\[\]-]{1,260})\r\n", request, re.IGNORECASE)
    head = b"307 Temporary Redirect\r\nLocation: https://" + host[1] + path[1] if host and path else b"400 Bad Request"
    return b"HTTP/1.1 %b\r\nConnection: close\r\n\r\nThis port uses HTTPS. Start the address with https://.\n" % head


def _read_file(file: Path, setting: str) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        raise ConfigError(
            f"Can't read {setting} {file}: {error.strerror}. Check the path, and give user {os.getuid()} access.",
            field=setting,
        ) from None


def _create_context(cert_file: Path, key_file: Path) -> ssl.SSLContext:
    def refuse_passphrase() -> str:
        raise ConfigError(f"The key {key_file} has a passphrase. Remove it with `openssl pkey`.", field="tls_key")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        # Without the callback, OpenSSL would ask for the passphrase on the terminal.
        context.load_cert_chain(cert_file, key_file, refuse_passphrase)
    except OSError as error:
        reason = getattr(error, "reason", "") or "invalid format"
        # OpenSSL finds no certificate for a key of another algorithm.
        if reason in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise ConfigError(
                f"The key {key_file} does not belong to the certificate {cert_file}. Check tls_cert and tls_key.",
                field="tls_key",
            ) from None
        raise ConfigError(
            f"Can't load tls_cert {cert_file} with tls_key {key_file} ({reason.replace('_', ' ').lower()}). "
            "Both must be complete PEM files.",
            field="tls_cert",
        ) from None
    return context
