"""The pool of HTTP connections to other nodes, which reaches a member along its best link."""

import asyncio
import ssl
from weakref import WeakKeyDictionary

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.connector import Connection
from aiohttp.tracing import Trace

from ariacluster.domain.member import Member
from ariacluster_node.links.call_backs import DIAL_TIMEOUT_S, CallBacks
from ariacluster_node.links.table import Link, LinkTable
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls


class WrongCertificate(aiohttp.ClientError):
    """The server's certificate is not that of the expected member."""


class MemberConnector(aiohttp.TCPConnector):
    """Hands out a connection with mutual TLS only while the server's certificate is that of a member.

    The host of a URL is an address, or the name that `host_for` has given to a member.
    """

    def __init__(self, peer_tls: PeerTls, addresses: PeerAddresses, links: LinkTable, call_backs: CallBacks) -> None:
        # No limit: each client that reads a file through this node holds a connection, and other requests must not wait.
        super().__init__(limit=0)
        self._peer_tls = peer_tls
        self._addresses = addresses
        self._links = links
        self._call_backs = call_backs
        self._members: dict[str, Member] = {}
        """The members by the names that `host_for` has given them."""
        self._certificates: WeakKeyDictionary[asyncio.Transport, bytes] = WeakKeyDictionary()

    def host_for(self, member: Member) -> str:
        """Return the host name for the URLs of a member. aiohttp pools connections by that name, and never looks it up."""
        # The id is encoded, because it comes from the log and may contain anything.
        host = f"{member.id.encode().hex()}.invalid"
        self._members[host] = member
        return host

    async def connect(
        self, req: aiohttp.ClientRequest, traces: list[Trace], timeout: aiohttp.ClientTimeout
    ) -> Connection:
        connection = await super().connect(req, traces, timeout)
        if req.is_ssl() and isinstance(req.ssl, ssl.SSLContext) and (transport := connection.transport):
            if transport not in self._certificates:
                self._certificates[transport] = certificate_of(transport)
            # The handshake accepts any member, a certificate that one has signed, and a member that was removed meanwhile.
            answered = self._peer_tls.member_of(self._certificates[transport])
            expected = self._members.get(req.url.raw_host or "")
            if answered is None or (expected and expected.id != answered):
                connection.close()
                raise WrongCertificate
        return connection

    def close_removed(self) -> None:
        """Close the connections to nodes that are no longer members, whether they are in use or idle."""
        for transport, certificate in list(self._certificates.items()):
            if self._peer_tls.member_of(certificate) is None and not transport.is_closing():
                transport.abort()

    async def _create_connection(
        self, req: aiohttp.ClientRequest, traces: list[Trace], timeout: aiohttp.ClientTimeout
    ) -> ResponseHandler:
        """Open a new connection. aiohttp documents this method as one for subclasses to override."""
        if (member := self._members.get(req.url.raw_host or "")) is None:
            return await super()._create_connection(req, traces, timeout)
        loop = asyncio.get_running_loop()
        protocol = ResponseHandler(loop)
        async with asyncio.timeout(timeout.sock_connect):
            link, plain = await self._reach(member)
            try:
                secured = await loop.start_tls(plain, protocol, self._peer_tls.client_context)
            except ssl.SSLCertVerificationError:
                raise WrongCertificate from None
        if secured is None or secured.is_closing():
            raise ConnectionResetError("the connection was lost")
        protocol.connection_made(secured)
        self._links.track(member.id, link, plain)
        return protocol

    async def _reach(self, member: Member) -> tuple[Link | None, asyncio.Transport]:
        """Return a TCP connection to the member, and the link along which it was made. Raises `OSError` or `ValueError`."""
        while True:
            link = self._links.best(member.id)
            try:
                return link, await self._connect_along(link, member)
            except OSError:
                if link:
                    # A firewall that was just switched on keeps the link open, but lets no new connection through.
                    self._links.close(link)
                if self._links.best(member.id) is None:
                    raise

    async def _connect_along(self, link: Link | None, member: Member) -> asyncio.Transport:
        if link and not link.is_dialed:
            return await self._call_backs.request(link)
        # A member that has just started or woken up has no link yet, and is most likely at its main address.
        host, port = link.socket.remote if link else await self._addresses.check(member.api_address)
        async with asyncio.timeout(DIAL_TIMEOUT_S):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
        return transport


def certificate_of(connection: asyncio.BaseTransport | aiohttp.ClientWebSocketResponse) -> bytes:
    """Return the certificate (DER) of the server at the other end; empty if the connection has ended."""
    tls = connection.get_extra_info("ssl_object")
    return bytes(tls.getpeercert(binary_form=True)) if tls else b""
