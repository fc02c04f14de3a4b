"""Contract of heartbeat streams: the fake, and WebSockets on loopback."""

import asyncio
import base64
import contextlib
import hashlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import pytest

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NoLeader, PayloadTooLarge, Unavailable
from ariacluster.domain.member import Member
from ariacluster.protocol.routes import PEER_REPORTS
from ariacluster_node.api import peers as peers_module
from ariacluster_node.cluster import peer_client as peer_client_module
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster.peer_messages import MAX_REPORT, Overview, ReportFrame, encode
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.worker.status_reporting import LeaderStream
from tests.support.fakes.site import FakeSite, SiteNode, turns
from tests.support.peer_http import client_context, member_at, peer_client, served, session_as
from tests.support.servers.scripted import listening
from tests.support.waiting import guard, until


@pytest.fixture(autouse=True)
def _no_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    """A missed heartbeat also ends a stream, which would hide that an end has not reacted by itself."""
    for module in (peers_module, peer_client_module):
        monkeypatch.setattr(module, "HEARTBEAT_S", 3600.0)


class Way:
    """A cluster of two with leader `a`, and a client for `b` to report to either. `members` is keyed by name."""

    def __init__(self, site: FakeSite) -> None:
        self.site = site
        self.a, self.b = site.nodes["a"], site.nodes["b"]
        self.members: dict[str, Member] = {}
        self.link: PeerClient = site.peers
        self.link_of_a: PeerClient = site.peers
        self.cut: Callable[[str], Awaitable[None]]


@pytest.fixture(params=["fake", "websocket"])
async def way(request: pytest.FixtureRequest) -> AsyncIterator[Way]:
    site = await FakeSite.with_nodes("ab")
    way = Way(site)
    if request.param == "fake":
        way.members = {name: node.me for name, node in site.nodes.items()}

        async def lose(name: str) -> None:
            site.peers.disconnect(way.members[name].api_address)

        way.cut = lose
        yield way
        return
    async with contextlib.AsyncExitStack() as stack:
        servers = {
            name: await stack.enter_async_context(served(node.create_app(), node.adapters.peer_tls))
            for name, node in site.nodes.items()
        }
        way.members = {name: member_at(site.nodes[name].me.id, server.address) for name, server in servers.items()}
        way.link = await stack.enter_async_context(peer_client(way.b.adapters.peer_tls))
        way.link_of_a = await stack.enter_async_context(peer_client(way.a.adapters.peer_tls))

        async def kill(name: str) -> None:
            servers[name].disconnect()

        way.cut = kill
        yield way


def report_of(node: SiteNode, *, cpu: float = 1.0, watching: bool = False) -> ReportFrame:
    return ReportFrame(StatusReport(node=node.me.id, cpu=cpu), watching)


def cpu(leader: SiteNode, node: SiteNode) -> Callable[[], float | None]:
    return lambda: received[0].cpu if (received := leader.node_status.reports().get(node.me.id)) else None


async def test_reports_arrive_in_order_on_one_stream(way: Way) -> None:
    async with way.link.report_stream(way.members["a"]) as stream:
        for number in range(1, 8):
            await stream.send(report_of(way.b, cpu=float(number)))
        await until(lambda: cpu(way.a, way.b)() == 7.0)
        assert way.a.node_status.view(way.b.me.id).online
    # A disconnected node gets no new tasks.
    await until(lambda: not way.a.node_status.view(way.b.me.id).online)


async def test_overview_is_sent_while_watched(way: Way) -> None:
    way.a.node_status.update(StatusReport(node=way.a.me.id, cpu=5.0, tasks={"t": Progress(attempt=1, completed=7)}))
    way.site.clock.advance(3)
    async with way.link.report_stream(way.members["a"]) as stream:
        await stream.send(report_of(way.b))
        coming = asyncio.ensure_future(stream.receive())
        await until(lambda: cpu(way.a, way.b)() == 1.0)
        await turns()
        assert not coming.done()
        await stream.send(report_of(way.b, watching=True))
        [received] = (await coming).nodes
        assert (received.report.node, received.age, received.report.cpu) == (way.a.me.id, 3.0, 5.0)
        assert received.report.tasks["t"].completed == 7


async def test_follower_refuses_the_stream(way: Way) -> None:
    with pytest.raises(NoLeader):
        async with way.link.report_stream(way.members["b"]):
            pytest.fail("it must not open")


async def test_stream_ends_with_leadership(way: Way) -> None:
    async with background_tasks(way.a.status_reporter.run()), way.link.report_stream(way.members["a"]) as stream:
        await stream.send(report_of(way.b))
        await until(lambda: cpu(way.a, way.b)() == 1.0)
        coming = asyncio.ensure_future(stream.receive())
        await turns()
        way.site.consensus.lead(way.b.me.id)
        with pytest.raises(NoLeader):
            await asyncio.wait_for(coming, guard())
        async with way.link_of_a.report_stream(way.members["b"]) as other:
            await other.send(report_of(way.a))
            await until(lambda: way.b.node_status.view(way.a.me.id).online)


async def test_deposed_leader_refuses_the_next_report(way: Way) -> None:
    async with way.link.report_stream(way.members["a"]) as stream:
        await stream.send(report_of(way.b))
        await until(lambda: cpu(way.a, way.b)() == 1.0)
        way.site.consensus.lead(way.b.me.id)
        await stream.send(report_of(way.b))
        with pytest.raises(NoLeader):
            await asyncio.wait_for(stream.receive(), guard())


async def test_both_ends_notice_a_lost_connection(way: Way) -> None:
    async with way.link.report_stream(way.members["a"]) as stream:
        await stream.send(report_of(way.b))
        await until(lambda: len(way.a.status_reporter._follower_streams) == 1)
        await way.cut("a")
        with pytest.raises(Unavailable):
            await asyncio.wait_for(stream.receive(), guard())
        with pytest.raises(Unavailable):
            await stream.send(report_of(way.b))
    await until(lambda: not way.a.status_reporter._follower_streams)


async def test_leader_notices_a_closed_stream(way: Way) -> None:
    async with way.link.report_stream(way.members["a"]) as stream:
        await stream.send(report_of(way.b))
        await until(lambda: len(way.a.status_reporter._follower_streams) == 1)
    await until(lambda: not way.a.status_reporter._follower_streams)


async def test_unreachable_address_fails(way: Way) -> None:
    with pytest.raises(Unavailable):
        async with way.link.report_stream(member_at(way.a.me.id, "127.0.0.1:9")):
            pytest.fail("it must not open")


async def test_oversized_report_is_not_sent(way: Way) -> None:
    async with way.link.report_stream(way.members["a"]) as stream:
        with pytest.raises(PayloadTooLarge):
            await stream.send(ReportFrame(StatusReport(node=way.b.me.id, problem="x" * MAX_REPORT)))
    assert cpu(way.a, way.b)() is None


async def test_report_on_another_node_ends_the_stream(way: Way) -> None:
    async with way.link.report_stream(way.members["a"]) as stream:
        await stream.send(report_of(way.b))
        await stream.send(report_of(way.a))
        with pytest.raises(AriaClusterError) as refused:
            await asyncio.wait_for(stream.receive(), guard())
    assert refused.value.code == "invalid_input"


# -- WebSocket only ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", ["websocket"], indirect=True)
async def test_report_counts_only_for_the_owner_of_the_certificate(way: Way) -> None:
    async with way.link_of_a.report_stream(way.members["a"]) as stream:
        await stream.send(report_of(way.b, watching=True))
        with pytest.raises(InvalidInput):
            await asyncio.wait_for(stream.receive(), guard())
    assert cpu(way.a, way.b)() is None


@pytest.fixture
async def leader() -> AsyncIterator[tuple[SiteNode, str]]:
    node, _ = await FakeSite().up("ab")
    async with served(node.create_app(), node.adapters.peer_tls) as server:
        yield node, f"https://{server.address}{PEER_REPORTS}"


@pytest.fixture
async def session(leader: tuple[SiteNode, str]) -> AsyncIterator[aiohttp.ClientSession]:
    async with session_as(leader[0].me.id, urlsplit(leader[1]).netloc) as session:
        yield session


@pytest.mark.parametrize(
    ("send", "closed"),
    [
        (lambda ws: ws.send_bytes(b"\xc1garbage"), 4000),
        (lambda ws: ws.send_bytes(b""), 4000),
        (lambda ws: ws.send_bytes(b"\x92" * 100_000), 4000),
        (lambda ws: ws.send_str("hello"), 4000),
        (lambda ws: ws.send_bytes(b"\x00" * (MAX_REPORT + 1)), 1009),  # or a reset, when it was still sending
        (lambda ws: ws.send_bytes(encode(ReportFrame(StatusReport(node="")))), 4000),
    ],
    ids=["garbage", "nothing", "nested deeply", "text", "too large", "no node id"],
)
async def test_invalid_report_only_closes_its_stream(
    leader: tuple[SiteNode, str],
    session: aiohttp.ClientSession,
    send: Callable[[aiohttp.ClientWebSocketResponse], Awaitable[None]],
    closed: int,
) -> None:
    node, url = leader
    async with session.ws_connect(url) as good, session.ws_connect(url) as bad:
        async with asyncio.timeout(guard()):
            with contextlib.suppress(OSError):
                await send(bad)
            assert (await bad.receive()).type in (aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSED)
        assert bad.close_code in (closed, 1006 if closed == 1009 else closed)
        await good.send_bytes(encode(report_of(node, cpu=8.0)))
        await until(lambda: cpu(node, node)() == 8.0)


async def test_certificate_is_checked_before_the_upgrade(leader: tuple[SiteNode, str]) -> None:
    node, url = leader
    async with aiohttp.ClientSession() as outsider:
        for target, status in ((url, 403), (url.replace("https:", "http:"), 401)):
            with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
                await outsider.ws_connect(target, ssl=client_context())
            assert refused.value.status == status
        with pytest.raises(aiohttp.ClientConnectionError):
            await outsider.ws_connect(url, ssl=client_context("stranger"))
    assert not node.status_reporter._follower_streams


async def test_plain_http_request_is_refused(leader: tuple[SiteNode, str], session: aiohttp.ClientSession) -> None:
    async with session.get(leader[1]) as answer:
        assert answer.status == 400
        assert "WebSocket" in (await answer.json(content_type=None))["detail"]


async def test_slow_reader_still_reports_and_gets_fewer_overviews(
    leader: tuple[SiteNode, str], session: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, url = leader
    many = {f"{number:016x}": Progress(attempt=1, completed=number, total=number) for number in range(20_000)}
    node.node_status.update(StatusReport(node=node.me.id, tasks=many))
    overviews, next_overview = 0, LeaderStream.next

    async def count(line: LeaderStream) -> Overview:
        nonlocal overviews
        overview = await next_overview(line)
        overviews += 1
        return overview

    monkeypatch.setattr(LeaderStream, "next", count)
    async with session.ws_connect(url, max_msg_size=0, ssl=client_context("b" * 8)) as slow:
        transport: Any = slow._response.connection.transport if slow._response.connection else None
        transport.pause_reading()
        for number in range(1, 51):
            await slow.send_bytes(encode(ReportFrame(StatusReport(node="b" * 8, cpu=float(number)), watching=True)))
            await until(lambda n=number: node.node_status._reports.get("b" * 8, (StatusReport(node=""),))[0].cpu == n)
            await turns()
        assert 0 < overviews < 50
        transport.resume_reading()


@contextlib.asynccontextmanager
async def stream_to(node: SiteNode, address: str) -> AsyncIterator[Any]:
    async with (
        peer_client(node.adapters.peer_tls) as peers,
        peers.report_stream(member_at(node.me.id, address)) as stream,
    ):
        yield stream


async def test_unresponsive_leader_is_detected(leader: tuple[SiteNode, str], monkeypatch: pytest.MonkeyPatch) -> None:
    """As after a power failure: no reply, and the connection is not closed."""
    monkeypatch.setattr(peer_client_module, "HEARTBEAT_S", 0.05)

    async def swallow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        [key] = re.findall(rb"(?i)sec-websocket-key: (\S+)", await reader.readuntil(b"\r\n\r\n"))
        writer.write(
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            b"Sec-WebSocket-Accept: " + _accept(key) + b"\r\n\r\n"
        )
        await asyncio.Event().wait()

    node, _ = leader
    async with (
        listening(swallow, tls=node.adapters.peer_tls.server_context) as address,
        stream_to(node, address) as stream,
    ):
        with pytest.raises(Unavailable):
            await asyncio.wait_for(stream.receive(), guard())


async def test_unresponsive_node_is_detected(
    leader: tuple[SiteNode, str], session: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, url = leader
    monkeypatch.setattr(peers_module, "HEARTBEAT_S", 0.05)
    async with session.ws_connect(url, autoping=False) as mute:
        await mute.send_bytes(encode(report_of(node)))
        await until(lambda: len(node.status_reporter._follower_streams) == 1)
        await until(lambda: not node.status_reporter._follower_streams)


async def test_ping_on_closed_connection_ends_the_stream(
    leader: tuple[SiteNode, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that wakes up finds the leader's last ping, and can't answer it any more."""
    node, url = leader
    monkeypatch.setattr(peers_module, "HEARTBEAT_S", 0.05)
    async with stream_to(node, urlsplit(url).netloc) as stream:
        with contextlib.suppress(Unavailable):
            while True:  # until the leader has given up
                await asyncio.sleep(0.2)
                await stream.send(report_of(node))
        with pytest.raises(Unavailable):
            await stream.receive()


async def test_invalid_overview_closes_the_stream(
    leader: tuple[SiteNode, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    node, url = leader

    async def odd(line: LeaderStream) -> Overview:
        await asyncio.sleep(0.01)
        return Overview(nodes="seven")

    monkeypatch.setattr(LeaderStream, "next", odd)
    async with stream_to(node, urlsplit(url).netloc) as stream:
        with pytest.raises(Unavailable):
            await asyncio.wait_for(stream.receive(), guard())


def _accept(key: bytes) -> bytes:
    """RFC 6455, section 4.2.2."""
    return base64.b64encode(hashlib.sha1(key + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11", usedforsecurity=False).digest())
