"""The server's side of TLS, whose errors differ between the systems."""

import asyncio
import ctypes
import ssl
import sys
from contextlib import suppress
from unittest.mock import Mock

from ariacluster_node.api.server.tls_transport import TlsTransport
from ariacluster_node.peers.mutual_tls import PeerTls, create_identity

ERROR_IO_PENDING = 997


def test_request_that_follows_a_refused_certificate_is_ignored() -> None:
    """A member may dial a new node before that knows it. On Windows, asyncio can still deliver bytes after `close`."""
    member, new_node = PeerTls(create_identity("a" * 16)), PeerTls(create_identity("b" * 16))
    member.trust({"b" * 16: new_node.identity.certificate})
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = member.client_context.wrap_bio(to_client, to_server)
    transport = Mock(asyncio.Transport, write=to_client.write, is_closing=lambda: False)
    server = TlsTransport(transport, new_node.server_context)

    for _ in range(2):
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        server.decrypt(to_server.read())
    transport.close.assert_called()

    client.write(b"a request")
    if sys.platform == "win32":
        ctypes.windll.kernel32.SetLastError(ERROR_IO_PENDING)  # asyncio leaves this code behind when it starts to read.
    assert server.decrypt(to_server.read()) == b""
