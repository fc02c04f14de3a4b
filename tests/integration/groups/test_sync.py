"""Preview a folder, add it, and run it again."""

import os
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import pytest_asyncio
from aiohttp import web

from ariacluster.protocol import routes
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers.serving import port_of, served
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]


class Folder(NamedTuple):
    """A folder with index pages. `fetched`: the names of the files that were downloaded."""

    path: Path
    url: str
    fetched: list[str]
    cookies: dict[str, str]
    """By the name of the file whose request had one."""

    def write(self, files: dict[str, str], modified: int = 1_000_000_000) -> None:
        for name, text in files.items():
            (self.path / name).parent.mkdir(exist_ok=True)
            (self.path / name).write_text(text)
            os.utime(self.path / name, (modified, modified))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("sync"), 2) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def folder(tmp_path: Path) -> AsyncIterator[Folder]:
    fetched: list[str] = []
    cookies: dict[str, str] = {}

    async def record(request: web.Request, _response: web.StreamResponse) -> None:
        if request.method == "GET" and "." in request.path:
            fetched.append(request.url.name)
        if "Cookie" in request.headers:
            cookies[request.url.name] = request.headers["Cookie"]

    async def serve(request: web.Request) -> web.StreamResponse:
        if not (path := tmp_path / request.match_info["path"]).is_dir():
            return web.FileResponse(path)
        links = (f'<a href="{one.name}{"/" * one.is_dir()}">{one.name}</a>' for one in sorted(path.iterdir()))
        return web.Response(text=f"<title>Index of {request.path}</title>{''.join(links)}", content_type="text/html")

    app = web.Application()
    app.router.add_get(f"/{tmp_path.name}/{{path:.*}}", serve)
    app.on_response_prepare.append(record)
    # `TestServer` cancels a request whose client has left, and `FileResponse` may then leave its file open.
    async with served(app, shutdown_timeout=5) as runner:
        yield Folder(tmp_path, f"http://127.0.0.1:{port_of(runner)}/{tmp_path.name}/", fetched, cookies)


def content(folder: Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


async def completed(node: Node, path: str, body: dict[str, Any], status: int = 200, **headers: str) -> dict[str, Any]:
    """Send the request, and return its result once the group has completed."""
    answer, result = await node.post(path, body, **headers)
    assert answer == status, result
    [group] = await Cluster([node]).finished([result["task"]["id"]])
    assert group["status"] == "completed", group
    return dict(result)


def changed_paths(result: dict[str, Any]) -> dict[str, list[str]]:
    return {
        kind: paths for kind in ("new", "retried", "changed", "gone") if (paths := result["changes"][kind]["paths"])
    }


async def test_preview_shows_the_selection_and_adds_nothing(cluster: Cluster, folder: Folder) -> None:
    folder.write({"Q4/a.gguf": "123", "Q4/b.gguf": "45", "Q4/c.md": "6", "Q8.gguf": "7"})
    node, request = cluster.nodes[1], {"url": folder.url, "include": ["*Q4*"], "exclude": ["*.md"]}
    _, preview = await node.post("/groups/preview", request)
    assert [(one["path"], one["total_bytes"]) for one in preview["tree"]] == [
        ("Q4", 5),
        ("Q4/a.gguf", 3),
        ("Q4/b.gguf", 2),
    ]
    assert (preview["file_count"], preview["deliver_to_name"], preview["space_problem"]) == (2, node.name, "")
    assert (await node.get(f"/tasks?q={folder.path.name}"))[1] == []
    folder.write({"Q4/later.gguf": "8"})
    await completed(node, "/groups", request | {"listing": preview["listing"]})
    assert content(node.downloads / folder.path.name) == {"Q4/a.gguf": "123", "Q4/b.gguf": "45"}


async def test_files_that_do_not_fit_are_refused(cluster: Cluster, folder: Folder) -> None:
    node = cluster.nodes[0]
    folder.write({"huge.bin": ""})
    os.truncate(folder.path / "huge.bin", 2 * shutil.disk_usage(node.downloads).free)
    assert node.name in (await node.post("/groups/preview", {"url": folder.url}))[1]["space_problem"]
    assert (await node.post("/groups", {"url": folder.url}))[1]["code"] == "not_enough_space"


async def test_sync_fetches_new_files_replaces_on_request_and_never_deletes(cluster: Cluster, folder: Folder) -> None:
    node, other = cluster.nodes
    first = {"same.txt": "same", "changed.txt": "old", "gone.txt": "gone", "lost.txt": "lost"}
    folder.write(first)
    group, target = (
        (await completed(node, "/groups", {"url": folder.url}))["task"]["id"],
        node.downloads / folder.path.name,
    )
    folder.write({"changed.txt": "new", "sub/new.txt": "added"}, modified=1_100_000_000)
    (folder.path / "gone.txt").unlink()
    (target / "lost.txt").unlink()
    folder.fetched.clear()

    expected = {"new": ["sub/new.txt"], "retried": ["lost.txt"], "changed": ["changed.txt"], "gone": ["gone.txt"]}
    assert changed_paths((await other.post(f"/groups/{group}/sync", {"dry_run": True}))[1]) == expected
    again = await completed(other, "/groups", {"url": folder.url})
    assert (again["task"]["id"], again["created"], changed_paths(again)) == (group, False, expected)
    assert content(target) == first | {"sub/new.txt": "added"}
    assert set(folder.fetched) - {"lost.txt"} == {"new.txt"}

    await completed(other, f"/groups/{group}/sync", {"replace": True})
    assert content(target) == first | {"sub/new.txt": "added", "changed.txt": "new"}
    assert changed_paths(await completed(node, f"/groups/{group}/sync", {})) == {"gone": ["gone.txt"]}


async def test_named_list_grows_without_passing_on_its_secrets(cluster: Cluster, folder: Folder) -> None:
    node = cluster.nodes[0]
    folder.write({"a.txt": "a", "b.txt": "b"})
    await completed(
        node, "/groups", {"name": "list", "text": f"{folder.url}a.txt", "defaults": {"headers": ["Cookie: a=b"]}}
    )
    assert (await node.post("/groups", {"name": "list", "text": f"{folder.url}b.txt\n dir=../out"}))[0] == 400
    result = await completed(node, "/groups", {"name": "list", "text": f"{folder.url}a.txt\n{folder.url}b.txt"})
    assert (changed_paths(result), content(node.downloads / "list")) == (
        {"new": ["b.txt"]},
        {"a.txt": "a", "b.txt": "b"},
    )
    assert folder.cookies == {"a.txt": "a=b"}
    assert (await node.post("/groups", {"name": "list", "url": folder.url}))[1]["code"] == "duplicate"


async def test_owner_adds_a_local_folder_without_a_leader(
    tmp_path_factory: pytest.TempPathFactory, folder: Folder
) -> None:
    folder.write({"a.txt": "a", "sub/b.txt": "b"})
    async with nodes.cluster(tmp_path_factory.mktemp("alone"), 2, arguments=["--no-allow-local"]) as cluster:
        leader = await cluster.leader()
        [alone] = [node for node in cluster.nodes if node is not leader]
        assert (await alone.post("/groups", {"url": folder.url}))[1]["code"] == "listing_failed"
        await leader.kill()
        owner = {routes.OWNER_TOKEN: (alone.data / "owner-token").read_text().strip()}
        group = (await completed(alone, "/groups", {"url": folder.url}, 202, **owner))["task"]["id"]
        assert content(alone.downloads / folder.path.name) == content(folder.path)
        await leader.start("--no-mdns")
        await leader.ready()

        async def is_handed_over() -> bool:
            return bool((await leader.get(f"/tasks/{group}"))[1]["status"] == "completed")

        await until(is_handed_over, "the leader has the completed group")
        assert sorted(folder.fetched) == ["a.txt", "b.txt"]


async def test_other_node_lists_the_files_of_a_running_folder(cluster: Cluster, folder: Folder) -> None:
    worker, other = cluster.nodes
    folder.write({"a.bin": "a", "b.bin": "b" * 5_000_000})
    defaults = {"node": worker.name, "deliver_to": worker.name, "options": {"max-download-limit": "10K"}}
    _, added = await other.post("/groups", {"url": folder.url, "defaults": defaults})
    path = f"/tasks/{added['task']['id']}"

    async def is_running() -> bool:
        return bool((await other.get(path))[1]["status"] == "downloading")

    await until(is_running, "the folder is downloading")
    status, page = await other.get(f"{path}/files?after=1")
    await other.call("DELETE", f"{path}?data=true")
    assert status == 200, page
    assert [file["index"] for file in page["files"]] == [2]
