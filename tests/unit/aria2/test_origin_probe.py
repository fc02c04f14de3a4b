"""Requests of the origin probe and unusual responses, against a scripted server."""

import asyncio
import base64
import socket
import ssl
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, NamedTuple

import pytest
import structlog
from multidict import CIMultiDict

from ariacluster.domain.task import TaskSpec
from ariacluster_node.aria2 import origin_probe, resolver
from ariacluster_node.aria2.http_validators import retry_after_of
from ariacluster_node.aria2.origin_probe import HttpOriginProbe, Probe
from tests.support.fakes.clock import FakeClock
from tests.support.ports import free_port

ETAG = 'etag:"1"'
DATE = "Wed, 21 Oct 2015 07:28:00 GMT"
NOW = 1_445_412_480_000
"""The same moment, in ms."""


class Asked(NamedTuple):
    method: str
    path: str
    headers: CIMultiDict[str]


class Server:
    """Serves `answers` by method and path. A trailing * matches any suffix; unknown paths hang.

    `wanted`: the requests, in order. `most`: the peak number of concurrent requests.
    """

    def __init__(self) -> None:
        self.answers: dict[str, bytes | Callable[[Asked], bytes]] = {}
        self.asked: list[Asked] = []
        self.open = self.most = 0
        self.left = asyncio.Event()
        """Set when the other side has closed a connection."""
        self.port = 0

    def url(self, path: str, *, host: str = "127.0.0.1", login: str = "") -> str:
        return f"http://{login}{host}:{self.port}{path}"

    async def talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while request := await reader.readuntil(b"\r\n\r\n"):
                first, *lines = request.decode().strip().split("\r\n")
                method, path, _ = first.split(" ")
                wanted = Asked(method, path, parsed(lines))
                self.asked.append(wanted)
                self.open += 1
                self.most = max(self.most, self.open)
                try:
                    found = next((a for k, a in self.answers.items() if _fits(k, f"{method} {path}")), None)
                    if found is not None:
                        writer.write(found(wanted) if callable(found) else found)
                        await writer.drain()
                    else:
                        await reader.read()
                finally:
                    self.open -= 1
        except (asyncio.IncompleteReadError, ConnectionError):
            self.left.set()
        finally:
            writer.close()


def parsed(lines: Sequence[str]) -> CIMultiDict[str]:
    return CIMultiDict((name, value) for name, _, value in (line.partition(": ") for line in lines))


def _fits(key: str, request: str) -> bool:
    return request.startswith(key[:-1]) if key.endswith("*") else request == key


def http_response(status: int, *headers: str, body: bytes = b"") -> bytes:
    return "\r\n".join([f"HTTP/1.1 {status} X", *headers, "", ""]).encode() + body


SIZED = http_response(200, "Content-Length: 1000", 'ETag: "1"')


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    server = Server()
    talks = set()

    async def follower_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        talks.add(task)
        await server.talk(reader, writer)

    listening = await asyncio.start_server(follower_stream, "127.0.0.1", 0)
    server.port = listening.sockets[0].getsockname()[1]
    yield server
    listening.close()
    for task in talks:
        task.cancel()
    await asyncio.gather(*talks, return_exceptions=True)


@pytest.fixture
async def origins(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[HttpOriginProbe]:
    monkeypatch.setattr(origin_probe, "ANSWER_TIMEOUT_S", 2.0)
    origins = HttpOriginProbe(FakeClock(), allow_local=True)
    await origins.start()
    yield origins
    await origins.stop()


def spec(url: str, *headers: str, **options: str) -> TaskSpec:
    named = {name.replace("_", "-"): value for name, value in options.items()}
    return TaskSpec(urls=(url,), headers=headers, options=named)


# -- requests ---------------------------------------------------------------------------------------------------


async def test_request_looks_like_one_from_aria2(server: Server, origins: HttpOriginProbe) -> None:
    server.answers["HEAD *"] = SIZED
    path = "/a%2Fb/%7e[1]?sig=a%2bb+c"
    url = server.url(path)
    await origins.probe(spec(url))
    await origins.probe(
        spec(
            url,
            "Cookie: a=b",
            "X-Own:1",
            "User-Agent: own",
            "Range: bytes=5-",
            "If-None-Match: *",
            "Content-Length: 9",
            user_agent="option",
            referer="*",
            header="X-Two: 2",
            http_user="ada",
            http_passwd="lovelace",
        )
    )
    plain, full = server.asked
    assert (plain.method, plain.path) == ("HEAD", path), "the link as it is written"
    assert plain.headers["User-Agent"] == "aria2/1.37.0"
    assert plain.headers["Accept-Encoding"] == "identity"
    assert not {"Authorization", "Referer", "Cookie"} & plain.headers.keys()
    assert full.headers.getall("User-Agent") == ["own"], "a header before an option"
    assert (full.headers["Cookie"], full.headers["X-Own"], full.headers["X-Two"]) == ("a=b", "1", "2")
    assert full.headers["Referer"] == url
    assert full.headers["Authorization"] == "Basic " + base64.b64encode(b"ada:lovelace").decode()
    assert not {"Range", "If-None-Match", "Content-Length"} & full.headers.keys()


async def test_credentials_in_the_link_override_the_options(server: Server, origins: HttpOriginProbe) -> None:
    server.answers["HEAD *"] = SIZED
    await origins.probe(
        spec(server.url("/x", login="bob:p%40ss@"), http_user="ada", http_passwd="lovelace", referer="*")
    )
    await origins.probe(spec(server.url("/x", login="bob:p@"), "Authorization: Bearer t"))
    assert server.asked[0].headers["Authorization"] == "Basic " + base64.b64encode(b"bob:p@ss").decode()
    assert server.asked[0].headers["Referer"] == server.url("/x")
    assert server.asked[1].headers.getall("Authorization") == ["Bearer t"]


@pytest.mark.parametrize("refused", [403, 404, 405, 501])
async def test_refused_head_falls_back_to_a_one_byte_get(
    server: Server, origins: HttpOriginProbe, refused: int
) -> None:
    server.answers["HEAD /x"] = http_response(refused, "Content-Length: 7")
    server.answers["GET /x"] = http_response(
        206, "Content-Range: bytes 0-0/1000", "Content-Length: 1", 'ETag: "1"', body=b"x"
    )
    assert await origins.probe(spec(server.url("/x"))) == Probe(status=206, size=1000, validator=ETAG)
    assert server.asked[1].headers["Range"] == "bytes=0-0"


async def test_probe_does_not_wait_for_the_body(server: Server, origins: HttpOriginProbe) -> None:
    server.answers["HEAD /x"] = http_response(405, "Content-Length: 0")
    server.answers["GET /x"] = http_response(200, f"Content-Length: {10**12}", body=b"x" * 1000)
    assert await origins.probe(spec(server.url("/x"))) == Probe(status=200, size=10**12)
    async with asyncio.timeout(5):
        await server.left.wait()


async def test_get_decides_whether_a_file_is_missing(server: Server, origins: HttpOriginProbe) -> None:
    server.answers["HEAD /x"] = http_response(404, "Content-Length: 7")
    server.answers["GET /x"] = http_response(429, "Retry-After: 3", "Content-Length: 0")
    assert await origins.probe(spec(server.url("/x"))) == Probe(status=429)
    server.answers["GET /x"] = http_response(416, "Content-Range: bytes */0", "Content-Length: 0")
    assert await origins.probe(spec(server.url("/x"))) == Probe(status=416, is_empty=True)


async def test_redirects_are_followed(server: Server, origins: HttpOriginProbe) -> None:
    for step, code in enumerate((301, 302, 303, 307, 308)):
        server.answers[f"HEAD /{step}"] = http_response(code, f"Location: {step + 1}", "Content-Length: 0")
    server.answers["HEAD /5"] = SIZED
    found = Probe(status=200, size=1000, validator=ETAG, redirected=True)
    assert await origins.probe(spec(server.url("/0"))) == found
    server.answers["HEAD /round"] = http_response(302, "Location: /round", "Content-Length: 0")
    server.asked.clear()
    assert await origins.probe(spec(server.url("/round"))) == Probe(status=302)
    assert len(server.asked) == 6


@pytest.mark.parametrize("target", ["ftp://origin/x", "/other.torrent", "file:///etc/passwd", "//["])
async def test_invalid_redirects_are_not_followed(server: Server, origins: HttpOriginProbe, target: str) -> None:
    server.answers["HEAD /x"] = http_response(302, f"Location: {target}", "Content-Length: 0")
    assert await origins.probe(spec(server.url("/x"))) in (None, Probe(status=302))
    assert len(server.asked) == 1


async def test_secrets_are_not_sent_to_another_server(server: Server, origins: HttpOriginProbe) -> None:
    elsewhere = server.url("/there", host="localhost")
    server.answers["HEAD /x"] = http_response(302, f"Location: {elsewhere}", "Content-Length: 0")
    server.answers["HEAD /there"] = SIZED
    wanted = spec(
        server.url("/x", login="bob:secret@"), "Cookie: a=secret", "X-Token: 1", "Accept: a/b", http_user="ada"
    )
    assert await origins.probe(wanted) == Probe(status=200, size=1000, validator=ETAG, redirected=True)
    home, there = server.asked
    assert {"Authorization", "Cookie", "X-Token"} <= home.headers.keys()
    assert not {"Authorization", "Cookie", "X-Token"} & there.headers.keys()
    assert there.headers["Accept"] == "a/b"
    assert there.headers["Host"] == f"localhost:{server.port}"


async def test_local_servers_are_not_probed(server: Server) -> None:
    server.answers["HEAD *"] = SIZED
    origins = HttpOriginProbe(FakeClock())
    await origins.start()
    for host in ("127.0.0.1", "localhost", "127.1"):
        assert await origins.probe(spec(server.url("/x", host=host))) is None
        assert await origins.is_unreachable(spec(server.url("/x", host=host)))
    await origins.stop()
    assert server.asked == []


async def test_cookies_are_not_shared_between_tasks(server: Server, origins: HttpOriginProbe) -> None:
    server.answers["HEAD *"] = http_response(200, "Content-Length: 1", "Set-Cookie: session=1; Path=/")
    for _ in range(2):
        await origins.probe(spec(server.url("/x", host="localhost")))
    assert "Cookie" not in server.asked[1].headers


@pytest.mark.parametrize("tls", [True, False])
async def test_certificate_check_follows_the_node_setting(monkeypatch: pytest.MonkeyPatch, tls: bool) -> None:
    seen: list[object] = []
    origins = HttpOriginProbe(FakeClock(), tls=tls)
    await origins.start()
    assert origins._session is not None

    def request(*_: object, **options: object) -> None:
        seen.append(options["ssl"])
        raise ssl.SSLError("no")

    monkeypatch.setattr(origins._session, "request", request)
    assert await origins.probe(spec("https://origin/x")) is None
    await origins.stop()
    [used] = seen
    assert (isinstance(used, ssl.SSLContext) and used.check_hostname) if tls else used is False


# -- responses --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("headers", "size", "validator"),
    [
        (["Content-Length: 5", 'ETag: "a"', f"Last-Modified: {DATE}"], 5, f'etag:"a" date:{DATE}'),
        (["Content-Length: 5", f"Date: {DATE}", f"Last-Modified: {DATE}"], 5, ""),
        (["Content-Length: 5", 'ETag: W/"a"', f"Last-Modified: {DATE}"], 5, f"date:{DATE}"),
        (["Content-Length: 5", 'ETag: W/"a"'], 5, ""),
        (["Content-Length: 5", "ETag: a"], 5, ""),
        (["Content-Length: 5", f'ETag: "{"a" * 500}"', f"Last-Modified: {DATE}"], 5, f"date:{DATE}"),
        (["Content-Length: 5", 'ETag: "\xe4"', "Last-Modified: yesterday"], 5, ""),
        (["Content-Length: 5", "Content-Encoding: gzip", 'ETag: "a"'], 0, 'etag:"a"'),
        (["Content-Length: 5", "Content-Encoding: identity"], 5, ""),
        ([f"Content-Length: {10**19 - 1}"], 0, ""),
        (["Transfer-Encoding: chunked", 'ETag: "a"'], 0, 'etag:"a"'),
        (["Content-Length: 5", "Content-Type: application/x-bittorrent; x=y", 'ETag: "a"'], 0, ""),
        (["Content-Length: 5", 'Content-Disposition: attachment; filename="A.Torrent"'], 0, ""),
    ],
)
async def test_size_and_validator(
    server: Server, origins: HttpOriginProbe, headers: list[str], size: int, validator: str
) -> None:
    server.answers["HEAD /x"] = http_response(200, *headers)
    assert await origins.probe(spec(server.url("/x"))) == Probe(status=200, size=size, validator=validator)


async def test_media_type(server: Server, origins: HttpOriginProbe) -> None:
    server.answers["HEAD /x"] = http_response(200, "Content-Type: Text/HTML; charset=utf-8")
    assert await origins.probe(spec(server.url("/x"))) == Probe(status=200, media_type="text/html")


async def test_server_is_down_if_all_its_addresses_fail(server: Server, origins: HttpOriginProbe) -> None:
    closed = f"http://127.0.0.1:{free_port()}/x"
    assert await origins.is_unreachable(spec(closed))
    assert await origins.is_unreachable(spec("http://no-such-host.invalid/x"))
    assert not await origins.is_unreachable(spec(server.url("/x")))
    assert not await origins.is_unreachable(TaskSpec(urls=(closed, server.url("/x"))))
    assert not await origins.is_unreachable(TaskSpec(urls=(closed,), options={"all-proxy": "http://127.0.0.1:1"}))
    assert not await origins.is_unreachable(TaskSpec(urls=("magnet:?xt=urn:btih:" + 40 * "a",)))


@pytest.mark.parametrize(
    ("headers", "wait"),
    [
        (["Retry-After: 120"], 120_000),
        (["Retry-After: 0"], 0),
        (["Retry-After: -5"], 0),
        (["Retry-After: soon"], 0),
        (["Retry-After: " + "9" * 6000], 86_400_000),
        ([f"Date: {DATE}", "Retry-After: Wed, 21 Oct 2015 07:29:30 GMT"], 90_000),
        ([f"Date: {DATE}", "Retry-After: Wed, 21 Oct 2015 07:27:00 GMT"], 0),
        ([f"Date: {DATE}", "Retry-After: Fri, 21 Oct 2044 07:27:00 GMT"], 86_400_000),
        (["Date: Wed, 21 Oct 2015 09:00:00 GMT", "Retry-After: Wed, 21 Oct 2015 09:00:05 GMT"], 5_000),
        (["Retry-After: Wed, 21 Oct 2015 07:28:07 GMT"], 7_000),
        ([], 0),
    ],
)
def test_retry_after_is_parsed(headers: list[str], wait: int) -> None:
    assert retry_after_of(parsed(headers), NOW) == wait


@pytest.mark.parametrize(
    "garbage",
    [
        b"SSH-2.0-OpenSSH_9.2\r\n",
        http_response(200, "X: " + "a" * 20_000),
        http_response(200, *(f"X-{n}: a" for n in range(2_000))),
        b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
        b"HTTP/1.1 200 OK\r\n" + b"\0" * 100 + b"\r\n\r\n",
        b"",
    ],
    ids=["ssh", "long", "many", "length", "zeros", "nothing"],
)
async def test_garbage_gives_an_empty_result(
    server: Server, origins: HttpOriginProbe, monkeypatch: pytest.MonkeyPatch, garbage: bytes
) -> None:
    monkeypatch.setattr(origin_probe, "ANSWER_TIMEOUT_S", 0.3)
    server.answers["HEAD *"] = garbage
    with structlog.testing.capture_logs() as logs:
        assert await origins.probe(spec(server.url("/x?token=secret", login="bob:secret@"), "Cookie: secret")) is None
    assert "secret" not in str(logs)
    assert len(logs) == 1


async def test_unparsable_url_is_not_probed(origins: HttpOriginProbe) -> None:
    for odd in ("http://[::1%25eth0", "http://a:99999/", "http://ex ample/", "http://\u00ad/"):
        assert await origins.probe(spec(odd)) is None


async def test_stopped_probe_sends_no_requests(server: Server, origins: HttpOriginProbe) -> None:
    server.answers["HEAD *"] = SIZED
    await origins.stop()
    assert await origins.probe(spec(server.url("/x"))) is None
    assert server.asked == []


async def test_concurrency_is_limited_per_server(
    server: Server, origins: HttpOriginProbe, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(origin_probe, "ANSWER_TIMEOUT_S", 0.5)
    probes = [origins.probe(spec(server.url(f"/{n}"))) for n in range(12)]
    assert set(await asyncio.gather(*probes)) == {None}
    assert server.most == origin_probe.MAX_CONNECTIONS_PER_HOST
    server.answers["HEAD *"] = SIZED
    found = Counter(await asyncio.gather(*(origins.probe(spec(server.url(f"/{n}"))) for n in range(50))))
    assert found == {Probe(status=200, size=1000, validator=ETAG): 50}, "queued probes run eventually"


async def test_total_concurrency_is_limited(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(origin_probe, "ANSWER_TIMEOUT_S", 0.5)
    monkeypatch.setattr(origin_probe, "MAX_CONNECTIONS", 3)
    origins = HttpOriginProbe(FakeClock(), allow_local=True)
    await origins.start()
    hosts = ("127.0.0.1", "localhost") * 4
    await asyncio.gather(*(origins.probe(spec(server.url("/", host=host))) for host in hosts))
    await origins.stop()
    assert server.most == 3


# -- names ------------------------------------------------------------------------------------------------------


async def test_slow_dns_lookup_does_not_block_other_probes(
    server: Server, origins: HttpOriginProbe, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(origin_probe, "ANSWER_TIMEOUT_S", 0.5)
    may_answer, look_up = threading.Event(), socket.getaddrinfo
    threads: list[threading.Thread] = []

    def silent(*args: Any, **options: Any) -> Any:
        if args[0] != "slow.example":
            return look_up(*args, **options)
        threads.append(threading.current_thread())
        may_answer.wait(10)
        raise socket.gaierror("not known")

    monkeypatch.setattr(socket, "getaddrinfo", silent)
    server.answers["HEAD *"] = SIZED
    lost = [origins.probe(spec(f"http://slow.example:{port}/")) for port in range(1, 5)]
    *none, found = await asyncio.gather(*lost, origins.probe(spec(server.url("/", host="localhost"))))
    assert none == [None] * 4
    assert found is not None and found.size == 1000
    assert all(thread.daemon for thread in threads), "and none holds up the end of the program"
    await asyncio.gather(*(origins.probe(spec(f"http://slow.example:{port}/")) for port in range(5, 21)))
    assert len(threads) == resolver.MAX_LOOKUPS, "an abandoned lookup keeps its slot"
    may_answer.set()
    for thread in threads:
        await asyncio.to_thread(thread.join, 5)


async def test_invalid_host_name_gives_an_empty_result(origins: HttpOriginProbe) -> None:
    for name in ("nothing.invalid", "a" * 64 + ".example", "a..b"):
        assert await origins.probe(spec(f"http://{name}/")) is None
