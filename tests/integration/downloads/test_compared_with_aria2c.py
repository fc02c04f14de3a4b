"""Downloads that work with plain aria2c and must work on a node."""

import asyncio
import base64
import hashlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from ariacluster.domain.documents.metalink import V4
from ariacluster_node.aria2.binary import locate
from tests.support import nodes, processes
from tests.support.servers.origin import serving
from tests.support.servers.torrent import Bencodable, bencode
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

SERVERS: dict[str, dict[str, int | str]] = {
    "page-for-ranges": {"parts": "page"},
    "forbids-ranges": {"parts": 403},
    "throttles-ranges": {"parts": 429},
    "fails-for-ranges": {"parts": 503},
    "message-for-ranges": {"parts": 200},
    "ignores-ranges": {"ranges": 0},
    "one-time-link": {"quota": 1},
    "token-with-quota": {"quota": 2, "token": "9f86d081884c7d659a2feaa0"},
    "script-with-quota": {"quota": 2, "etag": ""},
    "script-with-wrong-ranges": {"parts": "zeros", "etag": ""},
    "etag-per-response": {"etag": "each"},
    "firewall-for-empty-headers": {"strict": 403},
    "fails-for-empty-headers": {"strict": 500},
}
"""Options of the origin server, by file name."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[nodes.Cluster]:
    """One node for the tests that change no setting."""
    async with nodes.cluster(tmp_path_factory.mktemp("compared"), 1) as made:
        yield made


async def run_aria2c(folder: Path, *sources: str | Path) -> None:
    program = await locate()
    command: list[str | Path] = [program.path, "--no-conf", "--force-sequential", "-j20", "-d", folder]
    async with processes.running([*command, *sources], folder.parent / "logs") as aria2c:
        assert await aria2c.wait() == 0


@pytest.mark.slow
async def test_servers_that_expect_the_requests_of_plain_aria2c(tmp_path: Path) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 1, slots=len(SERVERS)) as cluster:
        [node] = cluster.nodes
        assert (await node.call("PATCH", "/settings", {"retry_delay": 0}))[0] == 200
        # Slow enough for the node to open more connections.
        urls = {name: origin.url(f"/bytes/5000000/{name}", rate=1_000_000, **more) for name, more in SERVERS.items()}
        ids = [(await node.post("/tasks", {"url": url}))[1]["id"] for url in urls.values()]
        await run_aria2c(tmp_path / "plain", *(f"{url}&plain" for url in urls.values()))
        await cluster.finished(ids)

    for folder in (tmp_path / "plain", node.downloads):
        files = {path.name: path.read_bytes() for path in folder.glob("*-*") if path.is_file()}
        assert [name for name, url in urls.items() if files.get(name) != origin.body(url)] == [], folder


async def test_file_that_is_replaced_during_the_download_is_not_mixed(cluster: nodes.Cluster) -> None:
    """Plain aria2c finishes the old file on its only connection. A node opens more, which get the new one."""
    async with serving() as origin:
        origin.put("/disk.iso", b"old " * 1_000_000)
        origin.replace_on_range_request("/disk.iso", b"new " * 1_000_000)
        _, task = await cluster.nodes[0].post(
            "/tasks", {"url": origin.url("/disk.iso", rate=50_000), "max_attempts": 1}
        )
        await until(lambda: origin.requests["/disk.iso"] > 1, "the node has opened more connections")
        origin.throttle("/disk.iso", None)
        [done] = await cluster.finished([task["id"]])
        assert set((await asyncio.to_thread(cluster.path(done).read_bytes)).split()) == {b"new"}


async def test_server_that_prepares_a_one_time_link_slowly(cluster: nodes.Cluster) -> None:
    """Plain aria2c waits a minute for a response."""
    async with serving() as origin:
        _, task = await cluster.nodes[0].post("/tasks", {"url": origin.url("/bytes/1000/export", delay=22, quota=1)})
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["attempt"]) == ("completed", 1)


def document_of(kind: str, name: str, url: str, content: bytes) -> bytes:
    if kind == "metalink":
        return f'<metalink xmlns="{V4}"><file name="{name}"><url>{url}</url></file></metalink>'.encode()
    pieces = hashlib.sha1(content, usedforsecurity=False).digest()
    info: dict[str, Bencodable] = {"name": name, "length": len(content), "piece length": 16384, "pieces": pieces}
    return bencode({"url-list": url, "info": info})


@pytest.mark.parametrize("kind", ["torrent", "metalink"])
async def test_mirrors_get_cookies_only_if_their_redirects_need_them(cluster: nodes.Cluster, kind: str) -> None:
    async with serving() as origin:
        [node] = cluster.nodes
        _, task = await node.post("/tasks", {"url": origin.url("/bytes/10/login", cookies=1)})
        await cluster.finished([task["id"]])
        for name, url in {
            "other": origin.url("/bytes/1000/other").replace("127.0.0.1", "localhost"),
            "strict": origin.url("/bytes/1000/strict", strict=403),
            "knock": origin.url("/bytes/1000/knock", knock=1),
        }.items():
            document = document_of(kind, name, url, origin.body(url))
            _, task = await node.post("/tasks", {kind: base64.b64encode(document).decode()})
            [done] = await cluster.finished([task["id"]])
            assert (done["status"], done["attempt"]) == ("completed", 1), done
        assert not any("Cookie" in headers for headers in origin.seen["/bytes/1000/other"])
        assert not any("c0=" in headers.get("Cookie", "") for headers in origin.seen["/bytes/1000/strict"])
