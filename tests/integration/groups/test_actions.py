"""Actions on a group, and its files, archive and share links, on real nodes."""

import io
import zipfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

FILES = {"a.bin": b"first", "empty.bin": b"", "sub/ü b.bin": b"third"}


class Source(NamedTuple):
    """A folder with `FILES`. `required`: the headers that a download needs."""

    name: str
    url: str
    required: dict[str, str]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("actions"), 2) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def source(tmp_path: Path) -> AsyncIterator[Source]:
    required: dict[str, str] = {}

    async def serve(request: web.Request) -> web.Response:
        if (path := request.match_info["path"]) in FILES:
            is_allowed = all(request.headers.get(name) == value for name, value in required.items())
            return web.Response(body=FILES[path]) if is_allowed else web.Response(status=404)
        links = (f'<a href="{name}">{name}</a>' for name in (["ü b.bin"] if path else ["a.bin", "empty.bin", "sub/"]))
        return web.Response(text=f"<title>Index of {request.path}</title>{''.join(links)}", content_type="text/html")

    app = web.Application()
    app.router.add_get(f"/{tmp_path.name}/{{path:.*}}", serve)
    async with TestServer(app) as server:
        yield Source(tmp_path.name, str(server.make_url(f"/{tmp_path.name}/")), required)


async def ok(node: Node, method: str, path: str, body: Any = None) -> Any:
    status, result = await node.call(method, path, body)
    assert status == 200, result
    return result


async def add(node: Node, **request: Any) -> str:
    return f"/tasks/{(await ok(node, 'POST', '/groups', request))['task']['id']}"


async def outcome(node: Node, group: str) -> Any:
    return (await Cluster([node]).finished([group.removeprefix("/tasks/")]))[0]["status"]


async def fetch(url: str) -> bytes | int:
    async with aiohttp.request("GET", url) as response:
        return await response.read() if response.ok else response.status


async def unzip(url: str) -> dict[str, bytes]:
    data = await fetch(url)
    assert isinstance(data, bytes), data
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


async def test_failed_group_completes_with_a_new_token(cluster: Cluster, source: Source) -> None:
    node = cluster.nodes[0]
    group = await add(node, url=source.url, defaults={"paused": True, "max_attempts": 1})
    assert await fetch(f"http://{node.address}{group}/archive") == (await node.post(f"{group}/share", {}))[0] == 409
    source.required["Authorization"] = "Bearer new"
    await ok(node, "POST", f"{group}/resume")
    assert await outcome(node, group) == "failed"
    failed = (await ok(cluster.nodes[1], "GET", f"{group}/files?status=failed"))["files"]
    assert ["404" in file["error"] for file in failed] == [True] * 3
    assert (await ok(node, "GET", group))["group"]["files_by_status"] == {"failed": 3}
    await ok(node, "PATCH", group, {"headers": ["Authorization: Bearer new"]})
    await ok(node, "POST", f"{group}/retry")
    assert await outcome(node, group) == "completed"
    assert files_in(node.downloads / source.name) == FILES


async def test_folder_is_moved_copied_repaired_and_deleted(cluster: Cluster, source: Source) -> None:
    first, second = cluster.nodes
    old, new = (node.downloads / source.name for node in cluster.nodes)
    group = await add(first, url=source.url)
    await outcome(first, group)
    await ok(first, "POST", f"{group}/move", {"node": second.name})
    assert (await outcome(first, group), files_in(new)) == ("completed", FILES)
    await until(lambda: not old.exists(), what="the old folder is gone")
    await ok(first, "POST", f"{group}/copy", {"node": first.name})
    dry_run = {"action": "delete", "matching": {"ids": [group.removeprefix("/tasks/")]}, "dry_run": True}

    async def is_copied() -> bool:
        return (await ok(first, "POST", "/tasks/bulk", dry_run))["freed_bytes"] == 20 and files_in(old) == FILES

    await until(is_copied, what="both nodes have the folder")
    assert await outcome(first, group) == "completed"  # The files appear before the run ends.
    (new / "a.bin").unlink()
    await ok(first, "POST", f"{group}/retry")
    assert (await outcome(first, group), files_in(new)) == ("completed", FILES)
    await ok(first, "POST", f"{group}/verify")
    assert (await ok(first, "DELETE", f"{group}?data=true"))["message"].count("10 B") == 2
    await until(lambda: not (old.exists() or new.exists()), what="both folders are gone")


@pytest.mark.parametrize("is_list", [False, True])
async def test_any_node_serves_and_shares_the_tree(cluster: Cluster, source: Source, is_list: bool) -> None:
    holder, node = cluster.nodes
    text = f"{source.url}a.bin\n{source.url}empty.bin\n{source.url}sub/%C3%BC%20b.bin\n  dir=sub"
    group = await add(
        holder, name=source.name, defaults={"dir": "x"}, **({"text": text} if is_list else {"url": source.url})
    )
    await outcome(holder, group)
    await ok(node, "PATCH", group, {"priority": "high"})
    url, tree = f"http://{node.address}{group}", {f"{source.name}/{path}": data for path, data in FILES.items()}
    files = (await ok(node, "GET", f"{group}/files"))["files"]
    assert {file["name"]: await fetch(f"{url}/files/{file['index']}") for file in files} == tree
    assert await fetch(f"{url}/files/4") == await fetch(f"{url}/archive?files=4") == 404
    assert list(await unzip(f"{url}/archive?files=3")) == [files[2]["name"]]
    links = [(await ok(node, "POST", f"{group}/share", {"file": number}))["url"] for number in (0, 1, 3)]
    assert await unzip(links[0]) == tree
    (holder.downloads / files[0]["path"]).unlink()
    assert [await fetch(link) for link in links[1:]] == [404, b"third"]
    missing = (await ok(node, "GET", f"{group}/files?status=missing"))["files"]
    assert [file["index"] for file in missing] == [1]
    await ok(node, "DELETE", f"{group}/share")
    assert [await fetch(link) for link in links] == [404] * 3
    assert await fetch(f"{url}/archive") in (404, 409)


async def test_aria2_client_controls_a_group_as_one_download(cluster: Cluster, source: Source) -> None:
    node = cluster.nodes[0]
    group = await add(node, url=source.url, defaults={"paused": True})

    async def call(method: str) -> Any:
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": [group.removeprefix("/tasks/")]}
        return (await ok(node, "POST", "/jsonrpc", request))["result"]

    assert [file["path"].partition(f"{source.name}/")[2] for file in await call("aria2.getFiles")] == list(FILES)
    await call("aria2.unpause")
    assert await outcome(node, group) == "completed"
    status = await call("aria2.tellStatus")
    assert (status["status"], status["completedLength"], len(status["files"])) == ("complete", "10", 3)
