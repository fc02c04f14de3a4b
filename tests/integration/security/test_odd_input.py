"""Odd names leave a node in a harmless form, and odd requests cause no internal error."""

import asyncio
import contextlib
import io
import json
import re
import zipfile
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from ssl import SSLContext
from typing import NamedTuple

import pytest
import pytest_asyncio
from nicegui import __version__ as nicegui_version
from yarl import URL

from ariacluster.protocol import routes
from ariacluster_node.cluster.peer_client import FilesKind
from ariacluster_ui import assets
from tests.integration.downloads.test_files import fetch
from tests.integration.security.test_attacks import MALLORY, admitted
from tests.support import locked, nodes
from tests.support.cli import ariacluster
from tests.support.demo import webapp
from tests.support.peer_http import client_context
from tests.support.servers import origin, torrent

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

NAMES = ["..\\..\\up.bat", "C:evil", "NUL.txt", "com1", "dot.", "a:b", "a_b", "README", "readme", "plain.txt"]

TEXTS = ["%2e%2e", "%00", "%ff", "%ed%a0%80", "%0d%0aX:y", "..%2f..%2fx", "%c2%b2", "-1", "9" * 5000, "%7b%7d", "%5b"]
"""For parameters in the path and the query."""

VALUES = [
    b"\xff\xfe",
    b"\xc2\xb2",
    b"",
    b"9" * 5000,
    b"bytes=\xd9\xa1-",
    b"bytes=0-1,3-4",
    b"[",
    b"http://[",
    b"x:99999",
    b'"\t;q=nan',
]

HEADERS = [
    "Range", "If-Range", "If-None-Match", "If-Modified-Since", "Accept", "Accept-Language", "Accept-Encoding", "Cookie",
    "Content-Type", "Host", "Origin", "User-Agent", "Upgrade", "Last-Event-ID", "X-Forwarded-Prefix", "X-Forwarded-Host",
    "Access-Control-Request-Headers", routes.IDEMPOTENCY_KEY, routes.CLIENT, "Authorization",
]  # fmt: skip

UPGRADE = {
    "Connection": b"Upgrade", "Upgrade": b"websocket", "Sec-WebSocket-Version": b"13",
    "Sec-WebSocket-Key": b64encode(bytes(16)),
}  # fmt: skip

Request = tuple[str, str, dict[str, bytes]]
"""Method, target and headers."""


class Site(NamedTuple):
    """Two nodes, the port of a web app, and a torrent with `NAMES` that the `holder` has downloaded."""

    holder: nodes.Node
    other: nodes.Node
    app_port: int
    task: str


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    work = tmp_path_factory.mktemp("site")
    (content := work / "album").mkdir()
    for name in NAMES:
        (content / name).write_text(name)
    async with origin.serving() as web, nodes.cluster(work / "nodes", 2) as cluster:
        holder, other = cluster.nodes
        for name in NAMES:
            web.put(f"/album/{name}", name.encode())
        data = (
            torrent.make_torrent(content, "").data[:-1]
            + torrent.bencode("url-list")
            + torrent.bencode(web.url("/"))
            + b"e"
        )
        create = {"torrent": b64encode(data).decode(), "node": holder.name, "options": {"seed-time": "0"}}
        status, task = await other.post("/tasks", create)
        assert status == 201, task
        async with webapp(work, f"http://{other.address}") as (url, _):
            [task] = await cluster.finished([task["id"]])
            assert task["status"] == "completed", task
            yield Site(holder, other, int(url.rpartition(":")[2]), task["id"])


def check_harmless(paths: list[str]) -> None:
    assert len({path.lower() for path in paths}) == len(NAMES)
    assert not [path for path in paths if re.search(r"[\\:]|[. ](/|$)|(^|/)(nul|com1)(\.|$)", path, re.IGNORECASE)]


async def test_archive_has_names_that_are_safe_on_windows(site: Site) -> None:
    _, _, body = await fetch(site.other, f"/tasks/{site.task}/archive")
    with zipfile.ZipFile(io.BytesIO(body)) as archive:
        check_harmless(archive.namelist())
        assert sorted(archive.read(name).decode() for name in archive.namelist()) == sorted(NAMES)
        assert archive.read("album/plain.txt") == b"plain.txt"


async def test_suggested_file_names_are_safe_on_windows(site: Site) -> None:
    for index in range(1, len(NAMES) + 1):
        _, headers, _ = await fetch(site.holder, f"/tasks/{site.task}/files/{index}")
        assert not re.search(r'(?i)[\\:]|%5C|\."|"(nul|com1)', headers["Content-Disposition"])


async def test_get_with_short_id_saves_safe_names(site: Site, tmp_path: Path) -> None:
    ran = await ariacluster("get", site.task[:4], "-O", str(tmp_path), url=f"http://{site.other.address}")
    assert ran.code == 0, ran.err
    check_harmless(await asyncio.to_thread(lambda: [path.name for path in (tmp_path / "album").iterdir()]))


def odd_requests(method: str, template: str, parameters: list[str], good: dict[str, str]) -> Iterator[Request]:
    """Yield requests that each have one odd part. `good`: valid values of the placeholders."""
    path = template.format(**good)
    for text in TEXTS:
        for name in re.findall(r"\{(\w+)\}", template):
            yield method, template.format(**good | {name: text}), {}
        for name in parameters:
            yield method, f"{path}{'&' if '?' in path else '?'}{name}={text}", {}
    if parameters:
        yield method, f"{path}?%ff=1", {}


def odd_headers(method: str, path: str) -> Iterator[Request]:
    return ((method, path, {name: value}) for name in HEADERS for value in VALUES)


async def internal_errors(port: int, requests: list[Request], tls: SSLContext | None = None) -> list[str]:
    """Return the requests that get status 500 or no response."""
    failed, waiting = [], iter(requests)

    async def send() -> None:
        for method, target, odd in waiting:
            body = b"" if method in ("GET", "HEAD") else b"{}"
            headers = {
                "Host": b"localhost",
                "Content-Type": b"application/json",
                "Content-Length": b"%d" % len(body),
                **odd,
            }
            lines = [
                f"{method} {target} HTTP/1.1".encode(),
                *(name.encode() + b": " + value for name, value in headers.items()),
            ]
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
            with contextlib.closing(writer):
                writer.write(locked.with_token(port, b"\r\n".join([*lines, b"", body])))
                if (await reader.readline())[9:12] in (b"500", b""):
                    failed.append(f"{method} {target[:90]} {str(odd)[:60]}")

    await asyncio.gather(*(send() for _ in range(4)))
    return failed


@pytest.mark.slow
async def test_odd_requests_cause_no_internal_error_in_the_api(site: Site) -> None:
    node = site.other
    shared = URL((await node.post(f"/tasks/{site.task}/share", {"file": 1}))[1]["url"])
    good = {"id": site.task, "index": "1", "token": shared.parts[2], "name": "a", "digest": "0" * 64}
    good["node"] = node.name
    requests: list[Request] = []
    for path, operations in (await node.get(routes.OPENAPI))[1]["paths"].items():
        for method, operation in operations.items():
            names = [one["name"] for one in operation.get("parameters", []) if one["in"] == "query"]
            requests += odd_requests(method.upper(), path, names, good if method == "get" else good | {"id": "none"})
    # Not `params`: like aria2, the RPC reports invalid JSON with status 500.
    requests += odd_requests("GET", "/jsonrpc?id=1", ["method", "jsoncallback"], good)
    for path in (routes.TASK_FILE, routes.EVENTS, routes.METRICS, "/tasks?limit=1", "/"):
        requests += odd_headers("GET", path.format(**good))
    for method, path in (("POST", routes.TASKS), ("POST", routes.TASK_SHARE), ("OPTIONS", "/jsonrpc")):
        requests += odd_headers(method, path.format(**good))
    for path in (routes.EVENTS, "/jsonrpc"):
        requests += [("GET", path, UPGRADE | {name: value}) for name in UPGRADE for value in VALUES]
    failed = await internal_errors(node.port, requests)

    await admitted(site.holder)
    requests = [
        request for method in ("PUT", "GET") for request in odd_requests(method, routes.PEER_DOCUMENT, [], good)
    ]
    query = "kind={kind}&version={version}&folder={name}&offset={offset}&length={length}&first={offset}"
    [journal] = site.holder.downloads.glob(".ariacluster/manifests/*.jsonl")
    manifest = json.loads(journal.read_text().splitlines()[-1])["id"]
    for kind in FilesKind:
        for path in (routes.PEER_INVENTORY, routes.PEER_DATA, routes.PEER_DIGESTS):
            fields = {
                "kind": kind,
                "version": "1" if kind in (FilesKind.RUNNING, FilesKind.PARTIAL) else manifest,
                "offset": "0",
                "length": "1",
            }
            requests += odd_requests("GET", f"{path}?{query}", [], good | fields)
    failed += await internal_errors(site.holder.port, requests, client_context(MALLORY))
    assert not failed, "\n".join(failed)


@pytest.mark.slow
async def test_odd_requests_cause_no_internal_error_in_the_web_app(site: Site) -> None:
    good = {"id": site.task, "index": "1", "name": "index.js", "key": assets.VERSION}
    library = f"/_nicegui/{nicegui_version}"
    requests: list[Request] = []
    for path, names in {
        "/ui/files/{id}/{index}": ["inline"],
        "/ui/files/{id}.zip": [],
        "/ui/texts/{key}/{name}.js": [],
        f"{assets.STATIC_URL}/{{name}}": [],
        "/_nicegui_ws/socket.io/?transport=polling": ["EIO", "sid", "j"],
        **{f"{library}/{kind}/{{name}}": [] for kind in ("static", "libraries", "components", "dynamic_resources")},
        **{f"{library}/{kind}/{{key}}/{{name}}": [] for kind in ("esm", "resources")},
    }.items():
        requests += odd_requests("GET", path, names, good)
    for path in ("/ui/files/{id}/{index}", f"{assets.STATIC_URL}/icon.svg", "/manifest.webmanifest"):
        requests += odd_headers("GET", path.format(**good))
    requests += odd_headers("POST", "/ui/uploads")
    for path in (
        "/",
        f"{library}/static/nicegui.js",
        "/_nicegui_ws/",
        "/_nicegui_ws/socket.io/",
        "/_nicegui_ws/socket.iox",
    ):
        requests += [("GET", path, UPGRADE), ("POST", path, {}), ("OPTIONS", path, {})]
    for query in ("transport=polling", "transport=websocket&sid=1", "transport=websocket&j=x"):
        requests += [(method, f"/_nicegui_ws/socket.io/?EIO=4&{query}", UPGRADE) for method in ("GET", "POST")]
    requests += odd_headers("GET", "/_nicegui_ws/socket.io/?EIO=3")
    socket = "/_nicegui_ws/socket.io/?EIO=4&transport=websocket"
    requests += [("GET", socket, UPGRADE | {name: value}) for name in UPGRADE for value in VALUES[:3]]
    # A page takes long to build, so each request has many odd parts.
    for text in TEXTS:
        query = "&".join(f"{name}={text[:600]}" for name in ("page", "sort", "show", "q", "node", "tag", "add"))
        requests += [("GET", path, {}) for path in (f"/tasks?{query}", f"/tasks/{text}", f"/{text}")]
    unchecked = [name for name in HEADERS if name not in ("Host", "Origin")]
    requests += [("GET", "/", dict.fromkeys(unchecked, value[:600])) for value in VALUES]
    failed = await internal_errors(site.app_port, requests)
    assert not failed, "\n".join(failed)
