"""Requests of the origin probe, and name lookups. `tests/contract` has the usual cases."""

import asyncio
import socket
import threading
from typing import Any

import pytest
import structlog
from msgspec.structs import replace

from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.gateway import origin_probe, resolver
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.origin_probe import HttpOriginProbe, Probe
from tests.support.fakes.clock import FakeClock
from tests.support.ports import free_port
from tests.support.servers.scripted import Response, file, listening, redirect, scripted
from tests.support.waiting import guard, until

BODY, FOUND = bytes(1000), Probe(size=1000, validator='etag:"1"')


@pytest.fixture
def origins(network: OriginNetwork) -> HttpOriginProbe:
    return HttpOriginProbe(network, FakeClock())


def spec(*urls: str) -> TaskSpec:
    return TaskSpec(urls=urls)


@pytest.mark.parametrize("status", [403, 404, 405, 501, 429])
async def test_refused_head_falls_back_to_a_one_byte_get(origins: HttpOriginProbe, status: int) -> None:
    async with scripted(lambda asked: Response(status) if asked.method == "HEAD" else file(asked, BODY)) as server:
        assert await origins.probe(spec(server.url)) == (None if status == 429 else FOUND)
    assert [asked.headers.get("Range") for asked in server.requests[1:]] == ([] if status == 429 else ["bytes=0-0"])


@pytest.mark.parametrize("path", ["/get?id=1", "/torrents.php?action=download&id=1"])
async def test_server_of_a_torrent_is_not_asked(origins: HttpOriginProbe, path: str) -> None:
    async with scripted(lambda _: redirect("/files/a.torrent")) as server:
        assert await origins.probe(spec(server.url + path)) is None
    assert [asked.path for asked in server.requests if "torrent" in asked.path] == []


async def test_probe_does_not_wait_for_the_body(origins: HttpOriginProbe) -> None:
    has_left = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while (await reader.readuntil(b"\r\n\r\n")).startswith(b"HEAD"):
            writer.write(b"HTTP/1.1 405 No\r\nContent-Length: 0\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000000\r\n\r\n")
        await reader.read()
        has_left.set()

    async with listening(serve) as address, asyncio.timeout(guard(10)):
        assert await origins.probe(spec(f"http://{address}/")) == Probe(size=10**12)
        await has_left.wait()


@pytest.mark.parametrize(
    ("headers", "found"),
    [
        ({"Content-Encoding": "gzip", "ETag": '"a"'}, Probe(validator='etag:"a"')),
        ({"Content-Encoding": "identity"}, Probe(size=1000)),
        ({"Transfer-Encoding": "chunked"}, Probe()),
        ({"Repr-Digest": f"md5=:AAAA:, sha-256=:{'A' * 43}=:"}, Probe(size=1000, checksum=f"sha-256={'0' * 64}")),
        ({"Digest": f"SHA-256={'A' * 43}="}, Probe(size=1000, checksum=f"sha-256={'0' * 64}")),
        ({"Content-Encoding": "gzip", "Digest": f"SHA-256={'A' * 43}="}, Probe()),
        ({"Content-Type": "text/html"}, Probe(size=1000, is_page=True)),
        ({"Content-Type": "text/html", "Content-Disposition": "attachment; filename=a"}, Probe(size=1000, name="a")),
        ({"Content-Type": "application/x-bittorrent; x=y", "ETag": '"a"'}, None),
        ({"Content-Type": "application/metalink4+xml", "ETag": '"a"'}, None),
        ({"Content-Disposition": 'attachment; filename="A.Torrent"'}, None),
    ],
)
async def test_size_is_that_of_the_download(origins: HttpOriginProbe, headers: dict[str, str], found: Probe) -> None:
    async with scripted(lambda _: Response(200, headers, BODY)) as server:
        assert await origins.probe(spec(server.url)) == found


@pytest.mark.parametrize(
    ("target", "found"), [("/file", replace(FOUND, name="file")), ("/a.torrent", None), ("ftp://origin/x", None)]
)
async def test_redirect_is_followed_to_a_file(origins: HttpOriginProbe, target: str, found: Probe | None) -> None:
    async with scripted(lambda asked: redirect(target) if asked.path == "/" else file(asked, BODY)) as server:
        assert await origins.probe(spec(server.url)) == found


async def test_failure_is_logged_without_secrets(origins: HttpOriginProbe) -> None:
    async with scripted(lambda _: Response(head=b"SSH-2.0\r\n")) as server:
        with structlog.testing.capture_logs() as logs:
            assert await origins.probe(spec(f"http://bob:secret@{server.address}/?token=secret")) is None
    assert len(logs) == 1 and "secret" not in str(logs)


@pytest.mark.parametrize(
    "server", ["[::1%25eth0", "a:99999", "ex ample", "\u00ad", "nothing.invalid", "a" * 64 + ".example", "a..b"]
)
async def test_invalid_server_gives_no_result(origins: HttpOriginProbe, server: str) -> None:
    assert await origins.probe(spec(f"http://{server}/")) is None


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "127.1", "0x7f000001", "[::ffff:127.0.0.1]"])
async def test_local_servers_are_not_probed(host: str) -> None:
    origins = HttpOriginProbe(network := OriginNetwork(resolver.Resolver().addresses), FakeClock())
    async with scripted(lambda _: Response()) as server:
        local = spec(server.url.replace("127.0.0.1", host))
        assert await origins.probe(local) is None
        assert await origins.connection_error(local)
    await network.close()
    assert server.requests == []


async def test_server_is_down_if_all_its_addresses_fail(origins: HttpOriginProbe) -> None:
    closed = f"http://127.0.0.1:{free_port()}/x"
    assert "refused" in await origins.connection_error(spec(closed, "http://no-such-host.invalid/x"))
    async with scripted(lambda _: Response()) as server:
        assert not await origins.connection_error(spec(closed, server.url))
    assert not await origins.connection_error(TaskSpec(urls=(closed,), options={"all-proxy": "http://127.0.0.1:1"}))
    assert not await origins.connection_error(spec("magnet:?xt=urn:btih:" + 40 * "a"))


async def test_concurrent_probes_are_limited_per_server(origins: HttpOriginProbe) -> None:
    running = most = 0

    async def answer(_: object) -> Response:
        nonlocal running, most
        most = max(most, running := running + 1)
        await asyncio.sleep(0.05)  # the server is slow
        running -= 1
        return Response(200, {"ETag": '"1"'}, BODY)

    async with scripted(answer) as server:
        assert await asyncio.gather(*(origins.probe(spec(f"{server.url}/{n}")) for n in range(20))) == [
            replace(FOUND, name=str(n)) for n in range(20)
        ]
    assert most <= 4


async def test_slow_lookups_block_no_other_host(origins: HttpOriginProbe, monkeypatch: pytest.MonkeyPatch) -> None:
    may_answer, look_up = threading.Event(), socket.getaddrinfo
    threads: list[threading.Thread] = []

    def silent(host: str, *args: Any, **options: Any) -> Any:
        if not host.endswith(".example"):
            return look_up(host, *args, **options)
        threads.append(threading.current_thread())
        may_answer.wait(30)
        raise socket.gaierror("not known")

    async with scripted(lambda asked: file(asked, BODY)) as server:
        monkeypatch.setattr(socket, "getaddrinfo", silent)
        monkeypatch.setattr(origin_probe, "ANSWER_TIMEOUT_S", 1.0)
        links = [
            *(f"http://slow.example:{port}/" for port in range(1, 21)),
            server.url.replace("127.0.0.1", "localhost"),
        ]
        assert await asyncio.gather(*(origins.probe(spec(link)) for link in links)) == [None] * 20 + [FOUND]
    assert [thread.daemon for thread in threads] == [True], (
        "one lookup per host, which doesn't hold up the program's end"
    )

    threads.clear()
    names = resolver.Resolver()
    for number in range(resolver.MAX_LOOKUPS + 4):
        with pytest.raises(OSError):  # `TimeoutError` is one
            await asyncio.wait_for(names.addresses(f"{number}.example"), 0.001)
    await until(lambda: len(threads) == resolver.MAX_LOOKUPS, "each abandoned lookup keeps its slot")
    may_answer.set()
    for thread in threads:
        await asyncio.to_thread(thread.join, 5)
    assert len(threads) == resolver.MAX_LOOKUPS
