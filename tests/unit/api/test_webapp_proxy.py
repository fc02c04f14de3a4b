"""The node's proxy on the web app's port, in front of a web app that answers with fixed bytes."""

import asyncio
import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing

import pytest

from ariacluster.protocol.allowed_networks import Admission
from ariacluster.protocol.browser_headers import PROXY_CHALLENGE_HEADER, proxy_proof
from ariacluster_node.api.server import webapp_proxy
from ariacluster_node.api.server.client_limits import running_server
from tests.support.waiting import guard

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]

PAGE = b"GET / HTTP/1.1\r\nHost: a\r\nAccept: text/html\r\nAccept-Language: de\r\nConnection: close\r\n\r\n"
UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"


class Site:
    """Both ends of the proxy. It is also the proxy's `WebApp`."""

    def __init__(self, stack: AsyncExitStack, path: str, port: int) -> None:
        self._stack = stack
        self._path = path
        self._port = port
        self.admission = Admission()
        self.is_started = asyncio.Event()
        self.forwarded: asyncio.Queue[Streams] = asyncio.Queue()

    @asynccontextmanager
    async def in_use(self) -> AsyncIterator[str]:
        await self.is_started.wait()
        yield self._path

    async def visit(self, request: bytes) -> Streams:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port, local_addr=("127.0.0.7", 0))
        self._keep_open(writer)
        writer.write(request)
        return reader, writer

    async def accept(self) -> tuple[bytes, asyncio.StreamWriter]:
        """Return the head of the next request that the web app gets, and the writer for its answer."""
        self.is_started.set()
        reader, writer = await self.forwarded.get()
        self._keep_open(writer)
        return await reader.readuntil(b"\r\n\r\n"), writer

    def _keep_open(self, writer: asyncio.StreamWriter) -> None:
        # The callback must hold the writer itself, because Python closes the connection of a writer that it collects.
        self._stack.callback(lambda: writer.transport.abort())


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with AsyncExitStack() as stack:
        folder = await asyncio.to_thread(tempfile.TemporaryDirectory, dir="/tmp")
        stack.push_async_callback(asyncio.to_thread, folder.cleanup)
        listener, path = socket.create_server(("127.0.0.1", 0)), f"{folder.name}/socket"
        site = Site(stack, path, listener.getsockname()[1])
        web_app = socket.socket(socket.AF_UNIX)
        web_app.bind(path)
        server = await asyncio.start_unix_server(lambda *streams: site.forwarded.put_nowait(streams), sock=web_app)
        stack.callback(server.close)
        app = webapp_proxy.make_app(
            site,
            site.admission,
            is_private=lambda: asyncio.sleep(0, False),
            local_credential=lambda _: asyncio.sleep(0, ""),
        )
        await stack.enter_async_context(running_server(app, listener))
        yield site


async def test_visitor_cannot_choose_the_address_but_a_reverse_proxy_keeps_its_headers(site: Site) -> None:
    kept = b"Host: a\r\nX-Forwarded-Prefix: /aria\r\nX-Forwarded-Proto: https\r\n"
    await site.visit(b"GET /a%%2f/../b?c HTTP/1.1\r\n%bX-FORWARDED-FOR: ::1\r\nx-forwarded-for: ::2\r\n\r\n" % kept)
    head, _ = await site.accept()
    assert head == b"GET /a%%2f/../b?c HTTP/1.1\r\n%bx-forwarded-for: 127.0.0.7\r\n\r\n" % kept


@pytest.mark.parametrize("known_secret", [b"secret", b"guess"])
async def test_port_that_others_can_take_gets_a_request_only_after_a_proof(
    site: Site, monkeypatch: pytest.MonkeyPatch, known_secret: bytes
) -> None:
    async def connect_with_secret(path: str, limit: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, str]:
        return *await asyncio.open_unix_connection(path, limit=limit), "secret"

    monkeypatch.setattr(webapp_proxy, "connect_privately", connect_with_secret)
    await site.visit(b"GET / HTTP/1.1\r\nHost: a\r\nCookie: login=1\r\n\r\n")
    site.is_started.set()
    reader, writer = await site.forwarded.get()
    with closing(writer):
        question = await reader.readuntil(b"\r\n\r\n")
        assert b"login" not in question and b"secret" not in question
        proof = proxy_proof(known_secret, question.split()[-1])
        writer.write(b"HTTP/1.1 204 No Content\r\n%b: %b\r\n\r\n" % (PROXY_CHALLENGE_HEADER, proof))
        assert (b"login=1" in await reader.read(1000)) == (known_secret == b"secret")


async def test_cookies_of_other_programs_on_the_host_are_accepted(site: Site) -> None:
    cookie = b"Cookie: other=" + b"x" * 20_000
    await site.visit(b"GET / HTTP/1.1\r\nHost: a\r\n%b\r\n\r\n" % cookie)
    async with asyncio.timeout(guard(10)):
        head, _ = await site.accept()
    assert cookie in head


async def test_other_network_is_refused_without_the_web_app(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    refusal = site.admission.refusal
    monkeypatch.setattr(site.admission, "refusal", lambda _: refusal("::ffff:198.51.100.9"))
    reader, _ = await site.visit(PAGE)
    response = await reader.read()
    assert response.startswith(b"HTTP/1.1 403")
    assert b"198.51.100.9" in response


async def test_slow_start_shows_a_page_while_other_requests_wait(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webapp_proxy, "BLANK_TAB_S", 0.01)
    file, _ = await site.visit(PAGE.replace(b"GET /", b"GET /ui/files/a/1"))
    page, _ = await site.visit(PAGE)
    assert b"Aria Cluster startet" in await page.read()
    _, answer = await site.accept()
    answer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nfile")
    assert (await file.read()).endswith(b"\r\n\r\nfile")


async def test_crash_before_the_answer_is_explained(site: Site) -> None:
    reader, _ = await site.visit(PAGE)
    _, answer = await site.accept()
    answer.close()
    response = await reader.read()
    assert response.startswith(b"HTTP/1.1 503")
    assert b"web app exited" in response


async def test_crash_during_the_answer_does_not_complete_it(site: Site) -> None:
    reader, _ = await site.visit(PAGE)
    _, answer = await site.accept()
    answer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\npart\r\n")
    await reader.readuntil(b"part\r\n")
    answer.close()
    assert await reader.read() == b""


@pytest.mark.parametrize(
    ("request_end", "response"),
    [
        (b"Content-Length: 999999999\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 999999999\r\n\r\n"),
        (UPGRADE, b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE),
    ],
    ids=["bodies", "websocket"],
)
async def test_sender_waits_for_a_side_that_does_not_read(site: Site, request_end: bytes, response: bytes) -> None:
    reader, visitor = await site.visit(b"GET / HTTP/1.1\r\nHost: a\r\n" + request_end)
    _, web_app = await site.accept()
    web_app.write(response)
    await reader.readuntil(b"\r\n\r\n")
    for sender in (visitor, web_app):
        sender.write(bytes(40_000_000))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(sender.drain(), 0.3)
    await reader.readexactly(40_000_000)
