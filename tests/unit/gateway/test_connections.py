"""Connections: who looks up names, how long each phase may take, and whom an error names."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

import pytest

from ariacluster.domain import error_codes
from ariacluster.domain.url_parser import split
from ariacluster.host.sockets import HAS_WAKE_THRESHOLD
from ariacluster.messages import to_text
from ariacluster_node.gateway import connections as network_module
from ariacluster_node.gateway import lenient_http
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.proxies import ProxySettings
from ariacluster_node.system import tcp
from tests.support.servers.certificates import own_certificate
from tests.support.servers.proxies import proxying, relay
from tests.support.servers.scripted import Response, listening, scripted
from tests.support.waiting import guard, until
from tests.unit.gateway.test_origin_session import fetch, session

ADDRESSES = {"files.test": ["2001:db8::1", "192.0.2.1"], "other.test": ["192.0.2.1"], "own.test": ["127.0.0.1"]}


async def look_up(host: str) -> list[str]:
    return ADDRESSES.get(host, [])


@pytest.fixture
async def secure(tmp_path: Path) -> AsyncIterator[str]:
    """The address of an HTTPS server, whose certificate `ca.pem` is not a root."""
    tls = own_certificate(tmp_path / "ca.pem", "files.test", issuer="root")
    async with scripted(lambda _: Response(body=b"file"), tls=tls) as server:
        yield server.address


@pytest.fixture
async def trusting(secure: str, tmp_path: Path) -> AsyncIterator[OriginNetwork]:
    network = OriginNetwork(look_up, allow_local=True, ca_file=tmp_path / "ca.pem")
    yield network
    await network.close()


@pytest.mark.parametrize(
    ("host", "is_trusted", "works"),
    [
        ("my_bucket.files.test", True, True),
        ("my_bucket.files.test", False, False),
        ("my_bucket.other.test", True, False),
        ("a.my_bucket.files.test", True, False),
    ],
)
async def test_wildcard_covers_a_name_with_an_underscore(
    tmp_path: Path, host: str, is_trusted: bool, works: bool
) -> None:
    async def loopback(_: str) -> list[str]:
        return ["127.0.0.1"]

    tls = own_certificate(tmp_path / "ca.pem", "*.files.test")
    network = OriginNetwork(loopback, allow_local=True, ca_file=tmp_path / "ca.pem" if is_trusted else None)
    async with scripted(lambda _: Response(), tls=tls) as server:
        with nullcontext() if works else pytest.raises(GatewayError, match="certificate"):
            await fetch(network, server.url.replace("127.0.0.1", host))
        await network.close()
    assert bool(server.requests) is works


@pytest.mark.parametrize("has_alert", [True, False])
async def test_body_without_a_length_needs_the_closure_alert(tmp_path: Path, has_alert: bool) -> None:
    has_head = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\nbody")
        await has_head.wait()
        if not has_alert:
            writer.transport.abort()

    tls = own_certificate(tmp_path / "ca.pem")
    network = OriginNetwork(look_up, allow_local=True, ca_file=tmp_path / "ca.pem")
    async with listening(serve, tls=tls) as address:
        with closing(await session(network, link := f"https://{address}/").get(link, {})) as response:
            has_head.set()
            with nullcontext() if has_alert else pytest.raises(GatewayError):
                assert [block async for block in response.blocks()] == [b"body"]
        await network.close()


@pytest.mark.skipif(not HAS_WAKE_THRESHOLD, reason="this system wakes for each packet")
@pytest.mark.parametrize("ending", ["complete", "paused", "closed"])
async def test_collected_bytes_are_never_left_in_the_kernel(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    if ending == "complete":
        monkeypatch.setattr(tcp, "WAKE_S", 1000)
    monkeypatch.setattr(lenient_http, "LONG_BODY_BYTES", 0)
    sent, portion = 600_000, 10_000
    length = sent if ending == "complete" else 10 * sent

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % length)
        for _ in range(sent // portion):
            await asyncio.sleep(0.001)
            writer.write(bytes(portion))
        if ending != "closed":
            await reader.read()

    tls = own_certificate(tmp_path / "ca.pem")
    network = OriginNetwork(look_up, allow_local=True, ca_file=tmp_path / "ca.pem")
    async with listening(serve, tls=tls) as address, asyncio.timeout(guard(10)):
        with closing(await session(network, link := f"https://{address}/").get(link, {})) as response:
            [connection], blocks, sizes = network._reused, response.blocks(), list[int]()
            while sum(sizes) < sent:
                sizes.append(len(await anext(blocks)))
            if ending == "complete":
                assert max(sizes) > 5 * portion
                assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 1, "ready for the next request"
        await network.close()


async def test_handshakes_begin_in_different_turns(
    trusting: OriginNetwork, secure: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, turn, turns = asyncio.get_running_loop(), 0, []
    start_tls = loop.start_tls

    async def count_turns() -> None:
        nonlocal turn
        while True:
            turn += 1
            await asyncio.sleep(0)

    async def note_turn(*arguments: Any, **named: Any) -> asyncio.Transport | None:
        turns.append(turn)
        return await start_tls(*arguments, **named)

    monkeypatch.setattr(loop, "start_tls", note_turn)
    async with asyncio.TaskGroup() as group:
        counting = group.create_task(count_turns())
        await asyncio.gather(*(fetch(trusting, f"https://{secure}/") for _ in range(5)))
        counting.cancel()
    assert len(set(turns)) == 5


async def test_trusted_certificate_needs_no_root(trusting: OriginNetwork, secure: str) -> None:
    assert await fetch(trusting, f"https://{secure}/") == b"file"


@pytest.mark.parametrize("scheme", ["socks4", "socks5"])
async def test_socks_proxy_gets_a_checked_address(secure: str, tmp_path: Path, scheme: str) -> None:
    port = secure.partition(":")[2]
    async with proxying() as proxy:
        network = OriginNetwork(
            look_up, proxies=ProxySettings(f"{scheme}://{proxy.address}"), ca_file=tmp_path / "ca.pem"
        )
        assert await fetch(network, f"https://files.test:{port}/") == b"file"
        codes = {
            "own": error_codes.INTERCEPTED,
            "unknown": error_codes.UNKNOWN_HOST,
            "other": error_codes.UNTRUSTED_CERTIFICATE,
        }
        for name, code in codes.items():
            with pytest.raises(GatewayError) as caught:
                await fetch(network, f"https://{name}.test:{port}/")
            assert caught.value.code == code
        target = split(f"ftp://files.test:{port}")
        _, writer = await network.open_stream(await network.route(target, {}, ()), target, 5, 5)
        writer.transport.abort()
        await network.close()
    assert proxy.hosts == ["192.0.2.1"] * 3


@pytest.mark.parametrize("scheme", ["", "http", "socks5h"])
async def test_handshake_may_outlast_the_connect_timeout(trusting: OriginNetwork, secure: str, scheme: str) -> None:
    async def delay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(1.2 if scheme != "http" else 2.2)
        from_server, to_server = await asyncio.open_connection(*(proxy.address if scheme else secure).split(":"))
        with closing(to_server):
            await asyncio.gather(relay(reader, to_server), relay(from_server, writer))

    async with proxying() as proxy, listening(delay) as slow:
        link, option = (f"https://{secure}/", f"{scheme}://{slow}") if scheme else (f"https://{slow}/", "")
        assert await fetch(trusting, link, connect_timeout="1", all_proxy=option) == b"file"


@pytest.mark.parametrize("scheme", ["http", "socks5h"])
async def test_error_blames_the_proxy_only_for_its_own_fault(trusting: OriginNetwork, scheme: str) -> None:
    async def hang(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        await reader.read()

    async def hang_up(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        await reader.read(1000)

    async def error_behind(address: str) -> str:
        with pytest.raises(GatewayError) as caught:
            await fetch(trusting, f"https://{server}/", timeout="1", all_proxy=f"{scheme}://{address}")
        text = to_text(caught.value.message)
        assert address in text
        return text

    async with listening(hang) as server, proxying() as healthy, listening(hang) as silent, listening(hang_up) as rude:
        *unclear, clear = await asyncio.gather(*map(error_behind, (healthy.address, silent, rude)))
    assert all(text.startswith(f"The request to {server} failed") for text in unclear), unclear
    assert clear.startswith(f"The proxy {rude} failed")


async def test_idle_connections_are_limited(network: OriginNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network_module, "MAX_REUSED", 2)
    closed: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx")
        closed.append(await reader.read())

    async with listening(serve) as address:
        await asyncio.gather(*(fetch(network, f"http://{address}/") for _ in range(5)))
        await until(lambda: len(closed) == 3, "all but two connections to close")


async def test_address_is_checked_once_for_each_connection(
    network: OriginNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_allowed = iter([True, False])
    monkeypatch.setattr(network_module.Reach, "allows", lambda *_: next(is_allowed))
    async with scripted(lambda request: Response(headers={"Connection": request.path[1:]}, body=b"x")) as server:
        for connection in ("keep-alive", "close"):
            assert await fetch(network, f"{server.url}/{connection}") == b"x"
        with pytest.raises(GatewayError, match="local_server"):
            await fetch(network, f"{server.url}/close")


async def test_connection_from_a_lost_address_is_not_reused(
    network: OriginNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    connections: list[asyncio.StreamWriter] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(writer)
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx")

    async with listening(serve) as address:
        for _ in range(2):
            await fetch(network, f"http://{address}/")
        assert len(connections) == 1
        can_send_from = network_module._can_send_from
        monkeypatch.setattr(network_module, "_can_send_from", lambda source: can_send_from(("192.0.2.1", source[1])))
        assert await fetch(network, f"http://{address}/") == b"x"
        assert len(connections) == 2
