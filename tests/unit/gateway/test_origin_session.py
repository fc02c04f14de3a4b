"""The requests of a download, and responses that are odd or broken."""

import asyncio
import base64
import gzip
import http.client
import io
import socket
import ssl
import struct
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

from ariacluster.domain import error_codes
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError, Redirected
from ariacluster_node.gateway.lenient_http import _ResponseFilter
from ariacluster_node.gateway.origin_session import MAX_REDIRECTS, OriginSession
from ariacluster_node.gateway.resolver import Resolver
from tests.support.fakes.clock import FakeClock
from tests.support.servers.scripted import Response, listening, redirect, scripted
from tests.support.waiting import guard, until

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"


def session(network: OriginNetwork, link: str, *headers: str, **options: str) -> OriginSession:
    named = {name.replace("_", "-"): value for name, value in options.items()}
    return OriginSession(network, FakeClock(), [link], headers, named, ())


async def fetch(network: OriginNetwork, link: str, *headers: str, **options: str) -> bytes:
    with closing(await session(network, link, *headers, **options).get(link, {})) as response:
        return b"".join([block async for block in response.blocks()])


def basic(login: str) -> str:
    return f"Basic {base64.b64encode(login.encode()).decode()}"


async def test_request_looks_like_one_from_aria2(network: OriginNetwork) -> None:
    target = "/a%2Fb/%7e[1]?sig=a%2bb+c"
    given = ("Cookie: a=b", "X-Own:1", "User-Agent: own", "Range: bytes=5-", "If-None-Match: *", "Content-Length: 9")
    async with scripted(lambda _: Response()) as server:
        await fetch(network, link := server.url + target)
        await fetch(network, link, *given, user_agent="option", referer="*", header="X-Two: 2")
    plain, full = (request.headers for request in server.requests)
    assert (server.requests[0].method, server.requests[0].target) == ("GET", target), "the link as it is written"
    assert (plain["User-Agent"], plain["Accept-Encoding"]) == ("aria2/1.37.0", "identity")
    assert not any(name in plain for name in ("Authorization", "Referer", "Cookie", "Range"))
    assert full.getall("User-Agent") == ["own"], "a header before an option"
    assert (full["Cookie"], full["X-Own"], full["X-Two"], full["Referer"]) == ("a=b", "1", "2", link)
    assert not any(name in full for name in ("Range", "If-None-Match", "Content-Length"))


@pytest.mark.parametrize(
    ("login", "headers", "sent"),
    [
        ("", [], basic("ada:lovelace")),
        ("bob:p%40ss@", [], basic("bob:p@ss")),
        ("token@", [], basic("token:")),
        ("bob:p@", ["Authorization: Bearer t"], "Bearer t"),
    ],
)
async def test_header_overrides_link_and_options(
    network: OriginNetwork, login: str, headers: list[str], sent: str
) -> None:
    async with scripted(lambda _: Response()) as server:
        link = f"http://{login}{server.address}/x"
        await fetch(network, link, *headers, http_user="ada", http_passwd="lovelace", referer="*")
    assert server.requests[-1].headers.getall("Authorization") == [sent]
    assert server.requests[0].headers["Referer"] == f"{server.url}/x"


@pytest.mark.parametrize("is_trusted", [False, True])
async def test_secrets_go_only_to_trusted_servers(network: OriginNetwork, is_trusted: bool) -> None:
    async with (
        scripted(lambda _: Response()) as other,
        scripted(lambda _: redirect(f"{other.url}/there")) as home,
    ):
        link, headers = f"http://bob:secret@{home.address}/x?token=secret", ("Cookie: a=secret", "X-Token: secret")
        trusted = other.address if is_trusted else ""
        await fetch(network, link, *headers, "Accept: a/b", http_user="ada", referer="*", trusted_hosts=trusted)
    first, second = home.requests[-1].headers, other.requests[-1].headers
    for name in ("Authorization", "Cookie", "X-Token"):
        assert (second.get(name) == first[name]) is is_trusted, name
    assert second["Referer"] == f"{home.url}/x", "a host may be trusted by somebody who has not entered the link"
    assert is_trusted or ("secret" not in str(other.requests) and "Authorization" not in second)
    assert (second["Accept"], second["Host"]) == ("a/b", other.address)


async def test_cookies_are_not_shared_between_downloads(network: OriginNetwork) -> None:
    async with scripted(lambda _: Response(headers={"Set-Cookie": "session=1; Path=/"})) as server:
        first = session(network, server.url)
        for one in (first, first, session(network, server.url)):
            (await one.get(server.url, {})).close()
    assert [request.cookies for request in server.requests] == [set(), {"session=1"}, set()]


@pytest.mark.parametrize(
    ("location", "requests"),
    [
        ("/x", MAX_REDIRECTS + 1),
        *((target, 1) for target in ("file:///etc/passwd", "//[", "http://a:99999/", "data:,")),
    ],
)
async def test_invalid_redirect_needs_a_new_link(network: OriginNetwork, location: str, requests: int) -> None:
    async with scripted(lambda _: redirect(location)) as server:
        with pytest.raises(GatewayError) as raised:
            await fetch(network, f"{server.url}/x")
    assert (type(raised.value), raised.value.code, len(server.requests)) == (
        GatewayError,
        error_codes.REDIRECT_LOOP,
        requests,
    )


@pytest.mark.parametrize("location", ["ftp://origin/x", "sftp://origin/x", "magnet:?xt=urn:btih:" + "a" * 40])
async def test_redirect_to_another_protocol_is_left_to_aria2(network: OriginNetwork, location: str) -> None:
    async with scripted(lambda _: redirect(location)) as server:
        with pytest.raises(Redirected) as raised:
            await fetch(network, server.url)
    assert raised.value.url == location


GARBAGE = {
    "ssh": b"SSH-2.0-OpenSSH_9.2\r\n",
    "long": OK + b"X: " + b"a" * 100_000 + b"\r\n\r\n",
    "many": OK + b"".join(b"X-%d: a\r\n" % n for n in range(2_000)) + b"\r\n",
    "length": OK + b"Content-Length: x\r\n\r\n",
    "two lengths": OK + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab",
    "chunk": OK + b"Transfer-Encoding: chunked\r\n\r\nxyz\r\n",
    "list of lengths": OK + b"Content-Length: 2, 1\r\n\r\nab",
    "negative length": OK + b"Content-Length: -1\r\n\r\nab",
    "long chunk": CHUNKED + b"3\r\nbody\r\n0\r\n\r\n",
    "half a last chunk": CHUNKED + b"4\r\nbody\r\n0",
    "interim flood": b"HTTP/1.1 100 Continue\r\n\r\n" * 11 + OK + b"\r\n",
    "flood after empty lines": b"\r\n\r\n" + b"HTTP/1.1 100 Continue\r\n\r\n" * 11 + OK + b"\r\n",
    "no range": b"HTTP/1.1 206 OK\r\nContent-Length: 0\r\n\r\n",
    "no location": b"HTTP/1.1 302 Found\r\nContent-Length: 0\r\n\r\n",
    "half": OK + b"Content-",
    "nothing": b"\r\n",
    "compressed transfer": OK + b"Transfer-Encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
    "compressed stream": OK + b"Transfer-Encoding: gzip\r\n\r\n" + gzip.compress(b"x"),
}


@pytest.mark.parametrize("garbage", GARBAGE.values(), ids=GARBAGE)
async def test_garbage_is_an_error_without_secrets(network: OriginNetwork, garbage: bytes) -> None:
    async with scripted(lambda _: Response(head=garbage)) as server:
        with pytest.raises(GatewayError) as raised:
            await fetch(network, f"http://bob:secret@{server.address}/x?token=secret", "Cookie: secret")
    assert server.address in raised.value.message and "secret" not in raised.value.message


TOLERATED = {
    "line feeds": b"HTTP/1.0 200 OK\nX: 1\n\nbody",
    "empty line first": b"\r\n" + OK + b"\r\nbody",
    "interim": b"HTTP/1.1 103 Early Hints\r\nLink: <a>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n" + OK + b"\r\nbody",
    "bad lines": OK + b"no colon\r\nA B: 1\r\n\0\0\r\nX: \xff\r\nContent-Length : 4\r\n\r\nbody",
    "folded": OK + b"Content-Length:\r\n\t4\r\n\r\nbody",
    "length twice": OK + b"Content-Length: 4\r\ncontent-length: 4\r\n\r\nbody",
    "long line": OK + b"X: " + b"a" * 20_000 + b"\r\n\r\nbody",
    "chunks and length": OK + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
    "spaces in the status": b"HTTP/1.1  200\r\n\r\nbody",
    "version 2": b"HTTP/2 200\r\n\r\nbody",
    "shoutcast": b"ICY 200 OK\r\n\r\nbody",
    "equal lengths": OK + b"Content-Length: 4, 4\r\nContent-Length: 4 \r\n\r\nbody",
    "after the length": OK + b"Content-Length: 4\r\n\r\nbody<!-- cached -->",
    "after the chunks": CHUNKED + b"4\r\nbody\r\n0\r\n\r\n<!-- cached -->",
    "two codings": OK + b"Transfer-Encoding: chunked, identity\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
    "odd chunks": CHUNKED + b"01; a=b\r\nb\r\n2 \nod\n1\r\ny\r\n00;c\r\nContent-Length: 4\r\nno colon\r\n\r\n",
    "no coding": OK + b"Transfer-Encoding: binary\r\nContent-Length: 4\r\n\r\nbody",
}


class Recorder(asyncio.Protocol, asyncio.Transport):
    received = b""

    def data_received(self, data: bytes) -> None:
        self.received += data

    def is_closing(self) -> bool:
        return True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


@pytest.mark.parametrize("raw", TOLERATED.values(), ids=TOLERATED)
async def test_odd_head_is_read_wherever_it_is_split(network: OriginNetwork, raw: bytes) -> None:
    def filtered(*parts: bytes) -> tuple[str, bytes]:
        response_filter = _ResponseFilter(recorder := Recorder(), recorder)
        for part in parts:
            response_filter.data_received(part)
        connection: Any = SimpleNamespace(makefile=lambda _: io.BytesIO(recorder.received))
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            return str(response.headers), response.read()

    async with scripted(lambda _: Response(head=raw)) as server:
        assert await fetch(network, server.url) == b"body"
    splits = {filtered(raw[:at], raw[at:]) for at in range(min(len(raw), 200))}
    assert splits == {filtered(*(bytes([byte]) for byte in raw))} == {filtered(raw)}


@pytest.mark.parametrize("size", [4, 2_000_000])
@pytest.mark.parametrize("is_chunked", [False, True])
@pytest.mark.parametrize("extra", [b"", OK + b"Content-Length: 1\r\n\r\nx"], ids=["clean", "extra"])
async def test_connection_is_reused_only_after_a_clean_end(
    network: OriginNetwork, size: int, is_chunked: bool, extra: bytes
) -> None:
    body, connections = b"body" * (size // 4), []
    chunks = CHUNKED + b"%x\r\n%b\r\n0\r\n\r\n" % (size, body)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(writer)
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write((chunks if is_chunked else OK + b"Content-Length: %d\r\n\r\n%b" % (size, body)) + extra)

    async with listening(serve) as address:
        assert [await fetch(network, f"http://{address}/") == body for _ in range(2)] == [True, True]
    assert len(connections) == (2 if extra else 1)


async def test_malformed_chunk_ends_the_body(network: OriginNetwork) -> None:
    has_head = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(CHUNKED)
        await has_head.wait()
        writer.write(b"no chunk" * 2000)
        await reader.read()

    async with listening(serve) as address, asyncio.timeout(guard(10)):
        link = f"http://{address}/"
        with closing(await session(network, link).get(link, {})) as response:
            has_head.set()
            with pytest.raises(GatewayError):
                await anext(response.blocks())


@pytest.mark.parametrize("is_read_late", [False, True])
@pytest.mark.parametrize(
    ("rest", "resets"),
    [
        (b"Content-Length: 9\r\n\r\nbody", False),
        (b"Content-Length: 9\r\n\r\nbody", True),
        (b"Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n", False),
        (b"\r\nbody", True),
    ],
)
async def test_bytes_before_a_break_arrive(
    network: OriginNetwork, rest: bytes, resets: bool, is_read_late: bool
) -> None:
    may_break = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK + rest)
        await may_break.wait()
        if resets:
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async with listening(serve) as address:
        link = f"http://{address}/"
        with closing(await session(network, link).get(link, {})) as response:
            may_break.set()
            if is_read_late:
                await until(lambda: response._raw.content.exception() or response._raw.content.is_eof(), "it breaks")
            blocks = response.blocks()
            assert await anext(blocks) == b"body"
            with pytest.raises(GatewayError):
                await anext(blocks)


@pytest.mark.parametrize("checks", [True, False])
async def test_certificate_check_follows_the_node_setting(checks: bool) -> None:
    context = await OriginNetwork(Resolver().addresses, check_certificate=checks).tls_context()
    assert (context.check_hostname, context.verify_mode == ssl.CERT_REQUIRED) == (checks, checks)
