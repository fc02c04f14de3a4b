"""The options of aria2 clients take effect at the server and on disk."""

import base64
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.security.test_secret_routes import rpc
from tests.support import nodes
from tests.support.nodes import Cluster
from tests.support.servers import origin
from tests.support.servers.proxies import proxying
from tests.support.servers.scripted import Response, scripted

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("options"), 1) as made:
        yield made


async def download(cluster: Cluster, url: str, options: dict[str, Any]) -> Path:
    """Return the download folder once the link is completed."""
    [task] = await cluster.finished([await rpc(cluster.nodes[0], "addUri", [url], options)])
    assert task["status"] == "completed", task
    return cluster.nodes[0].downloads


async def test_global_proxy_and_headers_are_used(cluster: Cluster) -> None:
    async with origin.serving() as site, proxying("ada:word") as proxy:
        options = {"all-proxy": f"http://ada:word@{proxy.address}", "header": "X-All: 1", "user-agent": "mine"}
        assert await rpc(cluster.nodes[0], "changeGlobalOption", options) == "OK"
        try:
            await download(cluster, site.url("/bytes/10/direct"), {"no-proxy": "127.0.0.1"})
            assert proxy.hosts == []
            await download(cluster, site.url("/bytes/10/proxied"), {"header": "X-Own: 2", "http-no-cache": True})
        finally:
            await rpc(cluster.nodes[0], "changeGlobalOption", dict.fromkeys(options, ""))
        assert proxy.hosts
        for seen in site.seen["/bytes/10/proxied"]:
            assert [seen[name] for name in ("X-All", "X-Own", "User-Agent", "Pragma")] == ["1", "2", "mine", "no-cache"]


async def test_long_cookie_arrives(cluster: Cluster) -> None:
    cookie = "a=" + "x" * 9_000
    async with scripted(lambda _: Response(body=bytes(10))) as server:
        await download(cluster, f"{server.url}/cookie", {"header": [f"Cookie: {cookie}"]})
    assert cookie in str(server.requests[-1])


async def test_parameterized_link_gives_one_file_with_the_remote_time(cluster: Cluster) -> None:
    async with origin.serving() as site:
        url = site.url("/bytes/10/old", modified="Sun, 09 Sep 2001 01:46:40 GMT").replace("bytes", "{gone,bytes}")
        folder = await download(cluster, url, {"parameterized-uri": "true", "remote-time": "true"})
    assert (folder / "old").stat().st_mtime == 1_000_000_000


@pytest.mark.parametrize("way", ["link", "upload"])
async def test_relative_links_of_a_metalink_are_resolved(cluster: Cluster, way: str) -> None:
    text = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="{way}"><url>7/{way}</url></file></metalink>'
    async with origin.serving() as site:
        node, options = cluster.nodes[0], {"metalink-base-uri": site.url("/bytes/")}
        if way == "link":
            site.put("/list.meta4", text.encode())
            await download(cluster, site.url("/list.meta4"), options)
        else:
            [gid] = await rpc(node, "addMetalink", base64.b64encode(text.encode()).decode(), options)
            await cluster.finished([gid])
    assert (node.downloads / way).stat().st_size == 7
