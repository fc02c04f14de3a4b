"""Files of tasks, read from real nodes that do not have them."""

import io
import json
import zipfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from yarl import URL

from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

CONTENT = bytes(range(256)) * 4096 + b"end"
NAME = 'Bücher "1" – 本 100%.txt'


async def fetch(
    node: nodes.Node, path: str, method: str = "GET", **headers: str
) -> tuple[int, Mapping[str, str], bytes]:
    async with (
        aiohttp.ClientSession(auto_decompress=False) as session,
        session.request(method, f"http://{node.address}{path}", headers=headers) as response,
    ):
        return response.status, response.headers, await response.read()


@pytest.mark.smoke
async def test_get_finished_file_from_any_node(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path / "nodes", 2) as cluster:
        url = web.put("/data.bin", CONTENT)
        task: dict[str, Any]
        _, task = await cluster.nodes[0].post("/tasks", {"url": url, "out": NAME, "dir": "a/b"})
        [task] = await cluster.finished([task["id"]])
        holder = cluster.node(task["node_name"])
        [other] = [node for node in cluster.nodes if node is not holder]
        path = f"/tasks/{task['id']}/files/1"
        for node in (holder, other):
            status, listed = await node.get(f"/tasks/{task['id']}/files")
            assert status == 200, listed
            assert listed["node"]["name"] == holder.name
            assert listed["files"] == [
                {"index": 1, "path": f"a/b/{NAME}", "name": NAME, "length": len(CONTENT), "available": len(CONTENT)}
                | {"status": "completed", "error": "", "error_code": "", "error_values": {}}
            ]
            status, headers, body = await fetch(node, path)
            assert (status, body) == (200, CONTENT)
            assert headers["Content-Length"] == str(len(CONTENT))
            etag = headers["ETag"]
            status, headers, body = await fetch(node, path, "HEAD")
            assert (status, body, headers["Content-Length"]) == (200, b"", str(len(CONTENT)))
            for asked, start, stop in (
                ("bytes=5-9", 5, 10),
                ("bytes=-3", len(CONTENT) - 3, len(CONTENT)),
                ("bytes=1000000-", 1000000, len(CONTENT)),
            ):
                status, headers, body = await fetch(node, path, Range=asked)
                assert (status, body) == (206, CONTENT[start:stop])
                assert headers["Content-Range"] == f"bytes {start}-{stop - 1}/{len(CONTENT)}"
            status, headers, body = await fetch(node, path, Range="bytes=5-9", **{"If-Range": etag})
            assert (status, len(body)) == (206, 5)
            status, headers, body = await fetch(node, path, Range="bytes=5-9", **{"If-Range": '"other"'})
            assert (status, len(body)) == (200, len(CONTENT))
            status, headers, body = await fetch(node, path, **{"If-None-Match": etag})
            assert (status, body) == (304, b"")
            status, headers, body = await fetch(node, path, Range=f"bytes={len(CONTENT)}-")
            assert (status, headers["Content-Range"]) == (416, f"bytes */{len(CONTENT)}")
            status, headers, body = await fetch(node, path + "?inline=true")
            assert headers["Content-Disposition"].startswith("inline;")
            status, headers, body = await fetch(node, f"/tasks/{task['id']}/archive")
            assert (status, len(body)) == (200, int(headers["Content-Length"]))
            with zipfile.ZipFile(io.BytesIO(body)) as archive:
                assert {name: archive.read(name) for name in archive.namelist()} == {NAME.replace('"', "_"): CONTENT}


async def test_share_file(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path / "nodes", 2) as cluster:
        _, task = await cluster.nodes[0].post("/tasks", {"url": web.put("/data.bin", CONTENT), "out": NAME})
        await cluster.finished([task["id"]])
        ran = await ariacluster("share", task["id"], "-o", "json", url=f"http://{cluster.nodes[0].address}")
        assert ran.code == 0, ran.err
        path = URL(json.loads(ran.out)["url"]).raw_path
        _, task = await cluster.nodes[0].get(f"/tasks/{task['id']}")
        holder = next(node for node in cluster.nodes if node.name == task["node_name"])

        async def all_link_to_the_holder() -> bool:
            answers = [await node.post(f"/tasks/{task['id']}/share", {}) for node in cluster.nodes]
            return all(shared["url"].startswith(f"http://{holder.address}/") for _, shared in answers)

        # Links avoid the holder until the status reports show a direct route to it, which the first ones may not.
        await until(all_link_to_the_holder, "the links of all nodes name the node with the file")
        for node in cluster.nodes:
            assert (await fetch(node, path))[::2] == (200, CONTENT)
            assert (await fetch(node, path, Range="bytes=5-9"))[::2] == (206, CONTENT[5:10])
        ran = await ariacluster("share", task["id"], "--revoke", url=f"http://{cluster.nodes[1].address}")
        assert ran.code == 0, ran.err
        for node in cluster.nodes:
            assert (await fetch(node, path))[0] == 404


async def test_attacks_reach_no_other_files(tmp_path: Path) -> None:
    secret = tmp_path / "outside" / "f"
    secret.parent.mkdir()
    secret.write_bytes(b"secret")
    async with origin.serving() as web, nodes.cluster(tmp_path / "nodes", 1) as cluster:
        [node] = cluster.nodes
        _, task = await node.post("/tasks", {"url": web.put("/f", b"public"), "dir": "d"})
        await cluster.finished([task["id"]])
        path = f"/tasks/{task['id']}"
        for index in ("0", "-1", "2", "9" * 30, "1%00", "%D9%A1", "..%2F..%2Foutside%2Ff"):
            assert (await fetch(node, f"{path}/files/{index}"))[0] in (400, 404, 422), index
            assert (await fetch(node, f"{path}/archive?files={index}"))[0] in (400, 404, 422), index
        for asked in ("5-2", "-0", "--1", "9" * 19 + "-", "0-" + "9" * 400, ",".join(["0-"] * 1000)):
            answer = await fetch(node, f"{path}/files/1", Range=f"bytes={asked}")
            assert answer[::2] in ((200, b"public"), (416, b"")), asked
        for suffix in ("", "/1", "/1/digests"):
            for_peers = f"/peers/files/{task['id']}{suffix}?offset=0&length=1"
            assert (await fetch(node, for_peers, Authorization="Bearer wrong"))[0] == 401
            assert (await fetch(node, for_peers, Authorization=f"Bearer {node.token}"))[0] == 403
        shared = URL((await node.post(f"{path}/share", {}))[1]["url"]).raw_path
        for link, target in ((node.downloads / "d" / "f", secret), (node.downloads / "d", secret.parent)):
            link.rename(link.with_name("moved"))
            link.symlink_to(target)
            assert [(await fetch(node, url))[0] for url in (f"{path}/files/1", f"{path}/archive", shared)] == [404] * 3
