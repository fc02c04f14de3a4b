"""Contract of `PeerClient` for uploaded documents: the fake, and HTTP on loopback."""

import hashlib
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from ariacluster.domain.errors import InvalidInput, NotFound, PayloadTooLarge, Unavailable
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster_node.cluster.peer_client import PeerClient
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.peer_http import member_at, peer_client, served, trusting

DATA = b"a document"
LARGEST = bytes(MAX_DOCUMENT)


class Connection:
    """A client, and a node that answers it at `api_address`."""

    def __init__(self, peers: PeerClient, node: SiteNode, api_address: str) -> None:
        self.peers = peers
        self.node = node
        self.api_address = api_address


@pytest.fixture(params=["fake", "http"])
async def connection(request: pytest.FixtureRequest) -> AsyncIterator[Connection]:
    site = FakeSite()
    [node] = await site.up("a")
    if request.param == "fake":
        yield Connection(site.peers, node, node.api_address)
        return
    peer_tls = node.adapters.peer_tls
    async with served(node.create_app(), peer_tls) as server, peer_client(peer_tls) as peers:
        yield Connection(peers, node, server.address)


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@pytest.mark.parametrize("data", [DATA, LARGEST], ids=["small", "largest"])
async def test_sent_document_can_be_fetched(connection: Connection, data: bytes) -> None:
    with pytest.raises(NotFound):
        await connection.peers.fetch_document(member_at(connection.node.me.id, connection.api_address), digest(data))
    await connection.peers.send_document(member_at(connection.node.me.id, connection.api_address), digest(data), data)
    assert await connection.node.document_folder.list_digests() == {digest(data)}
    assert await connection.node.document_folder.get(digest(data)) == data
    assert (
        await connection.peers.fetch_document(member_at(connection.node.me.id, connection.api_address), digest(data))
        == data
    )


async def test_document_with_wrong_digest_is_refused(connection: Connection) -> None:
    with pytest.raises(InvalidInput):
        await connection.peers.send_document(
            member_at(connection.node.me.id, connection.api_address), digest(DATA), DATA + b"!"
        )


async def test_silent_node_raises_unavailable(connection: Connection) -> None:
    with pytest.raises(Unavailable, match="does not answer"):
        await connection.peers.send_document(member_at(connection.node.me.id, "127.0.0.1:1"), digest(DATA), DATA)


@pytest.mark.parametrize("connection", ["http"], indirect=True)
async def test_client_that_is_no_member_is_refused(connection: Connection) -> None:
    await connection.peers.send_document(member_at(connection.node.me.id, connection.api_address), digest(DATA), DATA)
    async with peer_client(trusting("stranger", connection.node.me.id)) as stranger:
        with pytest.raises(Unavailable):
            await stranger.send_document(member_at(connection.node.me.id, connection.api_address), digest(DATA), DATA)
        with pytest.raises(Unavailable):
            await stranger.fetch_document(member_at(connection.node.me.id, connection.api_address), digest(DATA))


@pytest.mark.parametrize("connection", ["http"], indirect=True)
async def test_document_above_the_limit_is_neither_taken_nor_fetched(connection: Connection) -> None:
    larger = LARGEST + b"!"
    with pytest.raises(PayloadTooLarge, match="15,728,640 bytes"):
        await connection.peers.send_document(
            member_at(connection.node.me.id, connection.api_address), digest(larger), larger
        )

    async def send_larger(_: web.Request) -> web.Response:
        return web.Response(body=larger)

    app = web.Application()
    app.router.add_get("/{tail:.*}", send_larger)
    async with served(app, connection.node.adapters.peer_tls) as server:
        with pytest.raises(Unavailable, match="larger than 15,728,640 bytes"):
            await connection.peers.fetch_document(member_at(connection.node.me.id, server.address), digest(larger))
