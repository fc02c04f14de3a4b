"""API protection: host names, origins, compressed and oversized bodies, response headers and connection limits."""

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp.test_utils import make_mocked_request
from msgspec.structs import replace

from ariacluster.protocol import host_check
from ariacluster_node.api import request_parsing
from ariacluster_node.api.request_guard import RequestGuard, may_start_download
from ariacluster_node.api.server import client_limits
from ariacluster_node.api.server.client_limits import ConnectionLimiter, running_server
from tests.support.fakes.site import FakeSite
from tests.support.joining import member_named
from tests.support.waiting import guard, until

PAGE = "http://localhost:5173"
"""The origin that may use the hub mirror."""

MODEL_FILE = "/hf/org/name/resolve/main/config.json"


class Line:
    """A raw TCP connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def send(self, text: str | bytes) -> None:
        self.writer.write(text.encode() if isinstance(text, str) else text)
        await self.writer.drain()

    async def head(self) -> tuple[int, dict[str, str]]:
        """Read the status and headers of a response."""
        async with asyncio.timeout(guard()):
            lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        fields = dict(line.split(": ", 1) for line in lines[1:] if line)
        return int(lines[0].split()[1]), {name.lower(): value for name, value in fields.items()}

    async def ended(self) -> bool:
        """Return whether the server closed the connection."""
        try:
            async with asyncio.timeout(guard()):
                while await self.reader.read(65536):
                    pass
        except ConnectionError:
            pass
        return True


class ApiClient:
    def __init__(self, gate: ConnectionLimiter, port: int, token: str) -> None:
        self.gate, self.port = gate, port
        self.authorization = f"Authorization: Bearer {token}\r\n"
        """The header line that `ask` adds, because a request to another host name than localhost needs a token."""
        self.lines: list[Line] = []

    async def line(self) -> Line:
        line = Line(*await asyncio.open_connection("127.0.0.1", self.port))
        self.lines.append(line)
        return line

    async def ask(
        self, headers: Mapping[str, str], *, method: str = "GET", path: str = "/livez", body: bytes = b""
    ) -> tuple[int, dict[str, str]]:
        line = await self.line()
        text = self.authorization + "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        await line.send(f"{method} {path} HTTP/1.1\r\n{text}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        return await line.head()


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("m")


@asynccontextmanager
async def served(site: FakeSite) -> AsyncIterator[ApiClient]:
    node = site.nodes["m"]
    hosts = host_check.KnownHosts(["nas", "Aria.Example.org:8000"])
    app = node.create_app(RequestGuard(hosts, allowed_origins=[f"{PAGE}/"]))
    with socket.create_server(("127.0.0.1", 0)) as taken:
        async with running_server(app, taken) as gate:
            api = ApiClient(gate, taken.getsockname()[1], node.services.owner_token)
            try:
                yield api
            finally:
                for line in api.lines:
                    line.writer.close()


@pytest.fixture
async def api(site: FakeSite) -> AsyncIterator[ApiClient]:
    async with served(site) as api:
        yield api


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1", "127.0.0.1:8000", "[::1]:8000", "[fe80::1%eth0]", "localhost:1", "nas", "NAS:80", "nas.local", "nas.local.",
     "nas.lan", "nas.home.arpa", "nas.fritz.box", "aria.example.org", "ARIA.example.org:443", "192.0.2.7",
     "host.docker.internal:8000"],
)  # fmt: skip
async def test_own_host_names_are_accepted(
    api: ApiClient, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, host: str
) -> None:
    monkeypatch.setattr("ariacluster.host.posix.machine.RESOLVER_CONFIG", tmp_path / "resolv.conf")
    (tmp_path / "resolv.conf").write_text("# by DHCP\nnameserver 192.0.2.1\nsearch fritz.box example.net\n")
    assert (await api.ask({"Host": host}))[0] == 200
    assert (await api.ask({"Host": host, "Origin": f"http://{host}"}))[0] in (200, 403)


@pytest.mark.parametrize(
    "host",
    ["evil.example", "evil.example:8000", "127.0.0.1.evil.example", "nas.local.evil.example", "evil.example#nas", "", "@nas",
     "other", "other.local", "other.lan", "node.known.example",
     "nas@evil.example", "nas/evil.example", "aria.example.org.evil.example", "nas:x", "[::1", "1.2.3", "local.example"],
)  # fmt: skip
async def test_foreign_host_name_is_refused(site: FakeSite, api: ApiClient, host: str) -> None:
    """This includes member names, because any node can join under any name."""
    member = replace(member_named("x"), name="Node.known.example", address="198.51.100.1")
    await site.enroll(member)
    for path in ("/livez", "/tasks", "/events"):
        assert (await api.ask({"Host": host}, path=path))[0] == 403, path


async def test_request_has_at_most_one_host_header(api: ApiClient) -> None:
    line = await api.line()
    await line.send("GET /livez HTTP/1.1\r\nHost: nas\r\nHost: evil.example\r\n\r\n")
    assert (await line.head())[0] == 400
    line = await api.line()
    await line.send("GET /livez HTTP/1.0\r\n\r\n")
    assert (await line.head())[0] == 200


@pytest.mark.parametrize(
    ("origin", "status"),
    [("http://nas:8000", 200), ("https://nas:8000", 200), ("http://nas", 403), ("http://evil.example", 403), ("null", 403),
     ("http://nas:8080", 403), ("http://nas:8000.evil.example", 403), ("", 403), ("file://", 403), ("http://nas:x", 403),
     ("http://evil.example:8000", 403)],
)  # fmt: skip
async def test_cross_origin_request_is_refused(api: ApiClient, origin: str, status: int) -> None:
    assert (await api.ask({"Host": "nas:8000", "Origin": origin}))[0] == status
    socket_headers = {
        "Host": "nas:8000",
        "Origin": origin,
        "Upgrade": "websocket",
        "Connection": "upgrade",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
    }
    assert (await api.ask(socket_headers, path="/events"))[0] == (101 if status == 200 else 403)


async def test_cross_site_browser_request_changes_nothing(api: ApiClient) -> None:
    for known, status in (("cross-site", 403), ("same-site", 403), ("same-origin", 415), ("none", 415)):
        head = {"Host": "nas", "Sec-Fetch-Site": known}
        assert (await api.ask(head, method="POST", path="/tasks"))[0] == status
    assert (await api.ask({"Host": "nas", "Sec-Fetch-Site": "cross-site"}))[0] == 200, "a link may lead here"


async def test_only_the_mirror_names_the_setting_that_allows_an_origin(api: ApiClient) -> None:
    for method in ("GET", "OPTIONS"):
        status, head = await api.ask({"Host": "nas", "Origin": "http://localhost:3000"}, method=method, path=MODEL_FILE)
        assert status == 403 and "access-control-allow-origin" not in head
        assert "`--allow-origin http://localhost:3000`" in head["x-error-message"]
    for origin in ("null", "http://a;reboot"):
        status, head = await api.ask({"Host": "nas", "Origin": origin}, path=MODEL_FILE)
        assert status == 403 and "--allow-origin" not in head["x-error-message"]


async def test_allowed_page_reaches_only_the_mirror(api: ApiClient) -> None:
    for path in ("/tasks", "/livez", "/hf", "/hfx/a", "/v2/org/name/manifests/latest"):
        for method in ("GET", "POST", "OPTIONS"):
            status, head = await api.ask({"Host": "nas", "Origin": PAGE}, method=method, path=path)
            assert status == 403 and "access-control-allow-origin" not in head
    for path in ("/hf/../tasks", "/hf/%2e%2e/tasks", "/hf%2f../tasks"):
        assert (await api.ask({"Host": "nas", "Origin": PAGE}, path=path))[0] >= 400


async def test_allowed_page_passes_preflight_and_reads_refusal_without_a_token(api: ApiClient) -> None:
    api.authorization = ""
    page = {"Host": "nas", "Origin": PAGE}
    preflight = page | {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "authorization"}
    status, head = await api.ask(preflight, method="OPTIONS", path=MODEL_FILE)
    assert (status, head["access-control-allow-origin"]) == (204, PAGE)
    assert head["access-control-allow-headers"] == "authorization"
    assert head["access-control-allow-private-network"] == "true"
    for method, path in (("GET", MODEL_FILE), ("POST", "/hf/api/models/org/name/paths-info/main")):
        status, head = await api.ask(page, method=method, path=path)
        assert (status, head["access-control-allow-origin"], head["vary"]) == (401, PAGE, "Origin")
        assert "X-Error-Message" in head["access-control-expose-headers"]
    line = await api.line()
    await line.send(
        f"OPTIONS {MODEL_FILE} HTTP/1.1\r\nHost: nas\r\nOrigin: {PAGE}\r\n".encode()
        + b"Access-Control-Request-Headers: \xff\r\n\r\n"
    )
    assert (await line.head())[0] == 204


@pytest.mark.parametrize(
    ("text", "origin"),
    [("HTTP://LocalHost:5173/", PAGE), ("https://example.org:443", "https://example.org"), ("http://a:443", "http://a:443"),
     ("http://[::1]:8080", "http://[::1]:8080"), ("tauri://localhost", "tauri://localhost"), ("localhost:5173", ""),
     ("*", ""), ("null", ""), ("file://", ""), ("http://*.example.org", ""), (f"{PAGE}/app", "")],
)  # fmt: skip
def test_origin_is_written_as_browsers_send_it(text: str, origin: str) -> None:
    assert host_check.parse_origin(text) == origin


def test_programs_and_allowed_pages_may_start_downloads(site: FakeSite) -> None:
    app = site.nodes["m"].create_app(RequestGuard(allowed_origins=[PAGE]))

    def may_start(headers: dict[str, str]) -> bool:
        return may_start_download(make_mocked_request("GET", MODEL_FILE, headers, app=app))

    for program in (
        "Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1.19041.1682",
        "Mozilla/5.0 (Windows NT 10.0; Microsoft Windows 10.0.22631; en-US) PowerShell/7.4.0",
        "Mozilla/5.0",
        "node",
    ):
        assert may_start({"User-Agent": program, "Accept-Language": "*", "Sec-Fetch-Mode": "cors"})
    for browser in (
        "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
        "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 (KHTML, like Gecko) Safari/605.1.15",
    ):
        assert not may_start({"User-Agent": browser})
        assert may_start({"User-Agent": browser, "Origin": PAGE, "Sec-Fetch-Site": "cross-site"})
    assert not may_start({"User-Agent": "disguised", "Sec-Fetch-Site": "cross-site"})


@pytest.mark.parametrize("packed", ["gzip", "deflate", "br", "zstd", "gzip, gzip", "x"])
async def test_compressed_body_is_not_decompressed(api: ApiClient, packed: str) -> None:
    head = {"Host": "nas", "Content-Type": "application/json", "Content-Encoding": packed}
    assert (await api.ask(head, method="POST", path="/tasks", body=b"\x1f\x8b" + b"\0" * 900))[0] == 415


async def test_body_size_is_limited_in_any_encoding(api: ApiClient, monkeypatch: pytest.MonkeyPatch) -> None:
    head = f"POST /tasks/bulk HTTP/1.1\r\nHost: nas\r\n{api.authorization}Content-Type: application/json\r\n"
    line = await api.line()
    await line.send(f"{head}Content-Length: 99999999\r\n\r\n")
    assert (await line.head())[0] == 413
    line = await api.line()
    await line.send(f"{head}Transfer-Encoding: chunked\r\n\r\n")
    for _ in range(20):
        await line.send(b"10000\r\n" + b" " * 65536 + b"\r\n")
    assert (await line.head())[0] == 413
    monkeypatch.setattr(request_parsing, "BODY_TIMEOUT_S", 0.05)
    line = await api.line()
    await line.send(f"{head}Content-Length: 9\r\n\r\n{{")
    assert (await line.head())[0] == 408
    nested = b'{"url": "http://o/f", "options": {"a": ' + b"[" * 100_000 + b"]" * 100_000 + b"}}"
    headers = {"Host": "nas", "Content-Type": "application/json"}
    assert (await api.ask(headers, method="POST", path="/tasks", body=nested))[0] == 400


async def test_every_response_has_security_headers(api: ApiClient) -> None:
    for path, host in (("/livez", "nas"), ("/nothing", "nas"), ("/livez", "evil.example"), ("/events", "nas")):
        _, headers = await api.ask({"Host": host}, path=path)
        assert headers["x-content-type-options"] == "nosniff"
        assert "frame-ancestors 'none'" in headers["content-security-policy"]
        assert headers["cache-control"] == "no-store"
        assert headers["server"] == "ariacluster"


async def test_silent_connections_are_evicted_for_new_requests(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "MAX_SILENT_CONNECTIONS", 3)
    async with served(site) as api:
        slow = [await api.line() for _ in range(5)]
        for line in slow:
            await line.send("GET /livez HTTP/1.1\r\nHost: n")
        assert (await api.ask({"Host": "nas"}))[0] == 200
        assert await slow[0].ended()
        await until(lambda: api.gate.connections <= 4)
        await slow[-1].send("as\r\n\r\n")
        assert (await slow[-1].head())[0] == 200, "a slow client within the timeout is served"


async def test_idle_connections_are_evicted(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "MAX_CONNECTIONS", 3)
    async with served(site) as api:
        for _ in range(6):
            assert (await api.ask({"Host": "nas"}))[0] == 200
            await until(lambda: api.gate.connections <= 3)


async def test_one_client_cannot_use_all_connections_and_streams(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_limits, "MAX_CLIENT_CONNECTIONS", 4)
    monkeypatch.setattr(client_limits, "MAX_STREAMS", 2)
    async with served(site) as api:
        assert [(await api.ask({"Host": "nas"}, path="/events"))[0] for _ in range(3)] == [200, 200, 503]
        silent = await api.line()
        assert (await api.ask({"Host": "nas"}))[0] == 200
        assert await silent.ended()
        assert await (await api.line()).ended()
        api.lines[0].writer.close()
        await until(lambda: api.gate.connections < 4)
        assert (await api.ask({"Host": "nas"}))[0] == 200


async def test_unused_connections_make_room_for_their_client(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "MAX_CLIENT_CONNECTIONS", 2)
    monkeypatch.setattr(client_limits, "UNUSED_S", 0.0)
    async with served(site) as api:
        assert [(await api.ask({"Host": "nas"}))[0] for _ in range(4)] == [200] * 4
        assert api.gate.connections == 2


async def test_full_node_takes_a_connection_from_the_greediest(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "MAX_CONNECTIONS", 2)
    async with served(site) as api:
        assert [(await api.ask({"Host": "nas"}, path="/events"))[0] for _ in range(3)] == [200] * 3
        assert api.gate.connections == 2


async def test_memory_for_bodies_is_shared(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "MAX_CLIENT_BODY_BYTES", 1_000)
    headers = {"Host": "nas", "Content-Type": "application/json"}
    async with served(site) as api:
        for length, status in ((900, 400), (900, 400), (1_100, 503), (900, 400)):
            assert (await api.ask(headers, method="POST", path="/tasks", body=b" " * length))[0] == status


async def test_client_that_never_finishes_its_headers_is_disconnected(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_limits, "REQUEST_TIMEOUT_S", 0.05)
    monkeypatch.setattr(client_limits, "SWEEP_INTERVAL_S", 0.02)
    async with served(site) as api:
        line = await api.line()
        await line.send("GET /livez HTTP/1.1\r\nX: ")
        assert await line.ended()
        assert api.gate.connections == 0


async def test_client_that_does_not_read_is_disconnected(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "WRITE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(client_limits, "SWEEP_INTERVAL_S", 0.02)
    monkeypatch.setattr(site.nodes["m"].cluster_status, "cluster", lambda: "x" * 20_000_000)
    async with served(site) as api:
        line = await api.line()
        await line.send(f"GET /cluster HTTP/1.1\r\nHost: nas\r\n{api.authorization}\r\n")
        await until(lambda: api.gate.connections == 1)
        await until(lambda: api.gate.connections == 0)
