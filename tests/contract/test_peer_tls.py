"""TLS between nodes on the API port: who gets in, whom the client talks to, and what a removal ends."""

import asyncio
import contextlib
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import UTC, datetime

import aiohttp
import pytest
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from msgspec.structs import replace

from ariacluster.domain.errors import Unavailable
from ariacluster.protocol import routes
from ariacluster_node.api import peers
from ariacluster_node.api.server import client_limits
from ariacluster_node.peers.mutual_tls import PeerTls
from tests.support.fakes.site import FakeSite, SiteNode, identity_of
from tests.support.joining import join_request, member_named
from tests.support.peer_http import Server, client_context, member_at, peer_client, served, session_as, trusting
from tests.support.waiting import guard, until

A, B, C = "a" * 8, "b" * 8, "c" * 8


@pytest.fixture
async def node() -> SiteNode:
    return (await FakeSite().up("ab"))[0]


@pytest.fixture
async def server(node: SiteNode) -> AsyncIterator[Server]:
    async with served(node.create_app(), node.adapters.peer_tls) as server:
        yield server


def app_of(handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> web.Application:
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    return app


def pin(peer_tls: PeerTls, *members: str) -> None:
    peer_tls.trust({member: identity_of(member).certificate for member in members})


def signed_by(member: str) -> PeerTls:
    """Return the TLS of a stranger whose certificate a member has signed, as a certificate authority would."""
    stranger, signer = identity_of("stranger"), identity_of(member)
    certificate = x509.CertificateBuilder(
        issuer_name=x509.load_der_x509_certificate(signer.certificate).subject,
        subject_name=x509.load_der_x509_certificate(stranger.certificate).subject,
        public_key=stranger.load_key().public_key(),
        serial_number=2,
        not_valid_before=datetime(2000, 1, 1, tzinfo=UTC),
        not_valid_after=datetime(2999, 1, 1, tzinfo=UTC),
    ).sign(signer.load_key(), hashes.SHA256())
    peer_tls = PeerTls(replace(stranger, certificate=certificate.public_bytes(serialization.Encoding.DER)))
    pin(peer_tls, A, B)
    return peer_tls


@contextlib.asynccontextmanager
async def relay_to(server: Server, on_reply: Callable[[], None] = lambda: None) -> AsyncIterator[str]:
    """Yield an address that passes one connection on to the server, in parts that end inside of TLS records."""

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, notify: Callable[[], None]) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(5000):
                notify()
                writer.write(data)
                await asyncio.sleep(0.001)

    async with asyncio.TaskGroup() as group:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", server.port)

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            group.create_task(pass_on(reader, to_server, lambda: None))
            group.create_task(pass_on(from_server, writer, on_reply))

        with contextlib.closing(await asyncio.start_server(accept, "127.0.0.1", 0)) as relay:
            yield f"127.0.0.1:{relay.sockets[0].getsockname()[1]}"


async def test_stranger_may_only_join_over_tls_and_only_discover_without(node: SiteNode, server: Server) -> None:
    requests = {
        (route.method, route.resource.canonical) for route in node.create_app().router.routes() if route.resource
    }

    async def allowed(session: aiohttp.ClientSession, prefix: str, refusal: int) -> set[str]:
        paths = set()
        for method, path in (request for request in requests if request[1].startswith(prefix)):
            async with session.request(method.replace("*", "GET"), re.sub(r"\{.*?\}", "1", path)) as response:
                if response.status != refusal:
                    paths.add(path)
        return paths

    async with session_as("", server.address) as tls, aiohttp.ClientSession(f"http://{server.address}") as plain:
        assert await allowed(tls, "/", 403) == {routes.PEER_JOIN}
        discovery = {routes.PEER_NODES, routes.PEER_WAY_BACK, routes.PEER_REMOVAL}
        assert await allowed(plain, "/peers", 401) == {*discovery, routes.PEER_JOIN}
        assert await allowed(plain, routes.PEER_JOIN, 403) == set()
        plain.headers["Authorization"] = f"Bearer {node.services.owner_token}"
        assert await allowed(plain, "/peers", 403) == discovery, "even the owner is no member"


async def test_certificate_that_a_member_has_signed_is_refused(server: Server) -> None:
    async with peer_client(signed_by(B)) as client:
        with pytest.raises(Unavailable):
            await client.open_link(A, server.address)


@pytest.mark.parametrize("impostor", [lambda: trusting("stranger", A), lambda: signed_by(B)], ids=["own", "signed"])
async def test_server_with_another_certificate_gets_no_request(impostor: Callable[[], PeerTls]) -> None:
    seen = []

    async def record(request: web.Request) -> web.Response:
        seen.append(request.path)
        return web.Response()

    peer_tls, expected = impostor(), identity_of(B).certificate
    async with served(app_of(record), peer_tls) as server, peer_client(trusting(A, B)) as client:
        assert await client.fetch_certificate(server.address) == peer_tls.identity.certificate
        for request in (
            client.request_join(server.address, expected, join_request(member_named("a"), expected)),
            client.send_document(member_at(A, server.address), "0", b"secret"),
            client.request_file(member_at(A, server.address), "GET", "/file", {}).__aenter__(),
            client.report_stream(member_at(A, server.address)).__aenter__(),
        ):
            with pytest.raises(Unavailable, match="expected certificate"):
                await request
    assert not seen


async def test_server_that_is_removed_during_the_handshake_gets_no_request(server: Server) -> None:
    own = trusting(B, A)
    async with relay_to(server, lambda: pin(own, B)) as address, peer_client(own) as client:
        with pytest.raises(Unavailable, match="expected certificate"):
            await client.fetch_document(member_at(A, address), "0" * 64)


@pytest.mark.parametrize("remover", ["server", "client"])
async def test_removal_closes_only_the_connections_of_that_member(remover: str) -> None:
    blocks: asyncio.Queue[bytes] = asyncio.Queue()

    async def respond(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        while request.path == "/endless":
            await response.write(await blocks.get())
        return response

    ends = {"server": trusting(A, B, C), "client": trusting(B, A, C)}
    async with (
        served(app_of(respond), ends["server"]) as server,
        peer_client(ends["client"]) as client,
        client.request_file(member_at(A, server.address), "GET", "/endless", {}) as response,
        asyncio.timeout(guard()),
    ):
        await client.fetch_document(member_at(A, server.address), "0")  # leaves an idle connection
        received = response.blocks()
        pin(ends[remover], A, B)
        blocks.put_nowait(b"more")
        assert (await anext(received), server.limiter.connections) == (b"more", 2)

        pin(ends[remover], ends[remover].identity.node_id)
        with pytest.raises(Unavailable):
            await anext(received)
        await until(lambda: server.limiter.connections == 0, timeout=5)  # The client closes an idle one after 15 s.
        with pytest.raises(Unavailable):
            await client.fetch_document(member_at(A, server.address), "0")


async def test_request_for_one_member_is_not_sent_to_another_at_its_address(server: Server) -> None:
    async with peer_client(trusting(B, A, C)) as client:
        for request in (
            client.fetch_document(member_at(C, server.address), "0" * 64),
            client.open_link(C, server.address),
        ):
            with pytest.raises(Unavailable, match="expected certificate"):
                await request


async def test_private_laptop_exchanges_nodes_only_with_members(
    node: SiteNode, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.home_networks, "is_private", lambda: asyncio.sleep(0, True))
    monkeypatch.setattr(peers, "is_this_machine", lambda _: False)
    own = replace(node.local_node.announcement(), node_id=B)
    async with peer_client(trusting(B, A)) as member, peer_client(trusting("stranger", A)) as stranger:
        assert (await member.exchange_nodes(server.address, own))[0].node_id == A
        with pytest.raises(Unavailable):
            await stranger.exchange_nodes(server.address, own)


async def test_response_that_arrives_in_parts_of_records_does_not_stall() -> None:
    async def respond(request: web.Request) -> web.Response:
        return web.Response(body=bytes(int(request.url.name)))

    async with (
        served(app_of(respond), trusting(A, B)) as server,
        relay_to(server) as address,
        peer_client(trusting(B, A)) as client,
        asyncio.timeout(guard()),
    ):
        for size in (20_000, 1, 150_000, 600_000, 1):
            assert await client.fetch_document(member_at(A, address), str(size)) == bytes(size)


@pytest.mark.parametrize(("limit", "value"), [("REQUEST_TIMEOUT_S", 0.0), ("MAX_SILENT_CONNECTIONS", 1)])
async def test_silent_connections_and_unfinished_handshakes_are_closed(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: float
) -> None:
    monkeypatch.setattr(client_limits, "SWEEP_INTERVAL_S", 0.05)
    monkeypatch.setattr(client_limits, "REQUEST_TIMEOUT_S", 3600.0)  # Otherwise, it would close them in both cases.
    monkeypatch.setattr(client_limits, limit, value)
    hello = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        client_context().wrap_bio(ssl.MemoryBIO(), hello).do_handshake()
    async with (
        served(web.Application(), trusting(A)) as server,
        contextlib.AsyncExitStack() as stack,
        asyncio.timeout(guard()),
    ):
        readers = []
        for data in (b"", b"\x16", hello.read(), b""):
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            stack.callback(writer.close)
            writer.write(data)
            readers.append(reader)
        for reader in readers[:-1]:
            with contextlib.suppress(ConnectionError):
                await reader.read()
