"""Both ends of the TLS between nodes, on loopback."""

import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import NamedTuple

import aiohttp
from aiohttp import web

from ariacluster.domain.member import Member
from ariacluster_node.api.server.client_limits import ConnectionLimiter, Listener, running_server
from ariacluster_node.cluster.peer_client import HttpPeerClient
from ariacluster_node.links.call_backs import CallBacks
from ariacluster_node.peers.mutual_tls import PeerTls
from tests.support.fakes.site import identity_of


def trusting(node_id: str, *members: str) -> PeerTls:
    """Return the TLS of a node that has pinned itself and the nodes with these ids."""
    peer_tls = PeerTls(identity_of(node_id))
    peer_tls.trust({member: identity_of(member).certificate for member in (node_id, *members)})
    return peer_tls


def member_at(node_id: str, api_address: str) -> Member:
    """Return a member with this id, whose main address is `host:port`."""
    host, _, port = api_address.rpartition(":")
    return Member(id=node_id, name=node_id, address=host, port=int(port), raft_address=f"{host}:1")


def client_context(node_id: str = "") -> ssl.SSLContext:
    """Return a context that accepts any server, and presents the certificate of this node, or none."""
    context = PeerTls(identity_of(node_id)).client_context if node_id else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def session_as(node_id: str, address: str) -> aiohttp.ClientSession:
    """Return a session for requests to `address` with `client_context`."""
    return aiohttp.ClientSession(f"https://{address}", connector=aiohttp.TCPConnector(ssl=client_context(node_id)))


@asynccontextmanager
async def peer_client(peer_tls: PeerTls) -> AsyncIterator[HttpPeerClient]:
    client = HttpPeerClient(peer_tls)
    await client.start()
    try:
        yield client
    finally:
        await client.stop()


class Server(NamedTuple):
    port: int
    limiter: ConnectionLimiter

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def disconnect(self) -> None:
        for connection in self.limiter._connections.values():
            connection.abort()


@asynccontextmanager
async def served(
    app: web.Application, peer_tls: PeerTls, port: int = 0, call_backs: CallBacks | None = None
) -> AsyncIterator[Server]:
    """Serve the app as a node does on its API port."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        async with running_server(app, Listener(listener, peer_tls=peer_tls, call_backs=call_backs)) as limiter:
            server = Server(listener.getsockname()[1], limiter)
            try:
                yield server
            finally:
                server.disconnect()
