"""A group ends up whole: under its exact names, on the same nodes, and without touching anybody else's files."""

import asyncio
import hashlib
import secrets
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer

from ariacluster.protocol import routes
from tests.integration.files.steps import (
    LARGE,
    SHARED_NODES,
    SMALL,
    ask,
    completed,
    delete,
    drained,
    gone,
    guest,
    restart,
    task_when,
)
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.waiting import until

pytestmark = SHARED_NODES

TREE = {".gitattributes": b"dot", "config.json": b"{}", "a/.b/c: d.": b"odd", "a/empty": b"", "a/Empty": b"case"}


class Source:
    """A folder with index pages. The file `last` waits for `is_released`."""

    def __init__(self) -> None:
        self.name, self.url, self.files = secrets.token_hex(4), "", dict(TREE)
        self.is_released = asyncio.Event()

    async def serve(self, request: web.Request) -> web.Response:
        if (path := request.match_info["path"]) in self.files:
            if path == "last":
                return web.Response(body=self._held(), headers={"Content-Length": str(len(self.files[path]))})
            return web.Response(
                body=self.files[path], headers={"ETag": f'"{hashlib.sha256(self.files[path]).hexdigest()}"'}
            )
        names = {"".join(one[len(path) :].partition("/")[:2]) for one in self.files if one.startswith(path)}
        links = "".join(f'<a href="{quote(name)}">{name}</a>' for name in sorted(names))
        return web.Response(text=f"<title>Index of {request.path}</title>{links}", content_type="text/html")

    async def _held(self) -> AsyncIterator[bytes]:
        yield self.files["last"][:-1]
        await self.is_released.wait()
        yield self.files["last"][-1:]

    async def add(self, target: Node, **defaults: Any) -> Any:
        return (
            await ask(
                target,
                "POST",
                "/groups",
                {"url": self.url, "defaults": {"dir": self.name, "deliver_to": target.name, **defaults}},
            )
        )["task"]

    def on(self, node: Node) -> Path:
        return node.downloads / self.name / "Model"

    def put(self, node: Node, name: str, content: bytes) -> Path:
        self.on(node).mkdir(parents=True, exist_ok=True)
        (self.on(node) / name).write_bytes(content)
        return self.on(node) / name

    async def has(self, node: Node, files: dict[str, bytes]) -> None:
        await until(lambda: self._read(node) == files, f"{node.name} has only {list(files)}")

    async def kept_by(self, count: int, among: list[Node]) -> list[Node]:
        """Return the nodes with the whole folder, once there are that many, and the others have no trace of it."""

        def keepers() -> list[Node]:
            found = [node for node in among if self.on(node).parent.exists()]
            return found if [self._read(node) for node in found] == [self.files] * count else []

        return await until(keepers, f"{count} nodes have the folder")

    def _read(self, node: Node) -> dict[str, bytes] | None:
        try:
            return files_in(self.on(node))
        except FileNotFoundError:
            return None


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("delivery"), 3) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def source() -> AsyncIterator[Source]:
    made, app = Source(), web.Application()
    app.router.add_get("/Model/{path:.*}", made.serve)
    async with TestServer(app) as server:
        made.url = str(server.make_url("/Model/"))
        yield made
        made.is_released.set()


async def kept_files(node: Node, group: Any) -> list[str]:
    """Return the names of the kept files, once the group has completed."""
    await completed(node, group)
    return [file["name"] for file in (await ask(node, "GET", f"/tasks/{group['id']}/files?status=kept"))["files"]]


async def test_all_nodes_have_the_folder_once_it_is_settled(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]
    group = await source.add(a, copies="all")
    group = await task_when(
        a, group, lambda one: one["status"] == "completed" and not one["delivering"], "it is settled"
    )
    assert [files_in(Path(place["path"])) for place in group["locations"]] == [TREE] * 3
    history = await ask(a, "GET", "/history?kind=task_completed")
    assert [entry["task"] for entry in history if entry["at"] >= group["created_at"]] == [group["id"]]


async def test_delivery_and_deletion_leave_no_folders_behind(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    group = await completed(a, await source.add(a, node=b.name))
    assert files_in(source.on(a)) == TREE
    await source.kept_by(1, cluster.nodes)
    await delete(a, group)
    await gone(source.on(a).parent)


@pytest.mark.parametrize("downloader", [0, 1])
async def test_taken_name_is_kept_until_it_is_free(cluster: Cluster, source: Source, downloader: int) -> None:
    a = cluster.nodes[0]
    mine = source.put(a, "config.json", b"[]")
    group = await source.add(a, node=cluster.nodes[downloader].name)
    assert await kept_files(a, group) == ["Model/config.json"]
    assert files_in(source.on(a)) == TREE | {"config.json": b"[]"}
    mine.unlink()
    await ask(a, "POST", f"/groups/{group['id']}/sync", {})
    await completed(a, group)
    await source.kept_by(1, cluster.nodes)


@pytest.mark.parametrize("downloader", [0, 1])
async def test_identical_files_count_but_only_ours_are_deleted(
    cluster: Cluster, source: Source, downloader: int
) -> None:
    a, name = cluster.nodes[0], cluster.nodes[downloader].name
    others = {"config.json": b"{}", "weights": bytes(LARGE), "shared": b"of another task"}
    source.files |= others
    source.put(a, "config.json", b"{}")
    source.put(a, "weights", others["weights"])
    single = {"url": f"{source.url}shared", "dir": f"{source.name}/Model", "node": a.name}
    other = await completed(a, await ask(a, "POST", "/tasks", single))
    group = await completed(a, await source.add(a, node=name))
    await source.kept_by(1, cluster.nodes)
    await ask(a, "DELETE", f"/tasks/{group['id']}")

    group = await completed(a, await source.add(a, node=name))
    await source.kept_by(1, cluster.nodes)
    await delete(a, group)
    await source.has(a, others)
    assert (await ask(a, "GET", f"/tasks/{other['id']}/files"))["files"][0]["available"]


async def test_downloader_that_keeps_a_copy_gives_it_the_exact_name(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    source.put(b, "config.json", b"{}")
    await completed(a, await source.add(a, node=b.name, copies="all"))
    await source.kept_by(3, cluster.nodes)


@pytest.mark.parametrize("copies", [1, 2])
async def test_file_deleted_meanwhile_is_back_at_completion(cluster: Cluster, source: Source, copies: int) -> None:
    a = cluster.nodes[0]
    source.files["last"] = bytes(SMALL)
    group = await source.add(a, node=a.name, copies=copies)
    await source.has(a, TREE)
    (source.on(a) / "config.json").unlink()
    source.is_released.set()
    await completed(a, group)
    assert files_in(source.on(a)) == source.files


@pytest.mark.parametrize("downloader", [0, 1])
async def test_replacing_reaches_all_copies_and_spares_edits(cluster: Cluster, source: Source, downloader: int) -> None:
    a = cluster.nodes[0]
    group = await completed(a, await source.add(a, node=cluster.nodes[downloader].name, copies="all"))
    await source.kept_by(3, cluster.nodes)
    for node in cluster.nodes:
        (source.on(node) / "config.json").chmod(0o600)
    source.files["config.json"] = b"second"
    await ask(a, "POST", f"/groups/{group['id']}/sync", {"replace": True})
    assert all((source.on(node) / "config.json").read_bytes() in (b"{}", b"second") for node in cluster.nodes)
    await completed(a, group)
    assert files_in(source.on(a)) == source.files
    await source.kept_by(3, cluster.nodes)

    edited = source.put(a, "config.json", b"edited")
    source.files["config.json"] = b"third"
    await ask(a, "POST", f"/groups/{group['id']}/sync", {"replace": True})
    assert await kept_files(a, group) == ["Model/config.json"]
    assert edited.read_bytes() == b"edited"


async def test_edited_file_needs_neither_a_repair_nor_a_sync(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]
    group = await completed(a, await source.add(a, copies="all"))
    await source.kept_by(3, cluster.nodes)
    source.put(a, "config.json", b"edited")
    synced = (await ask(a, "POST", f"/groups/{group['id']}/sync", {}))["task"]
    assert (synced["status"], synced["reason_code"], synced["delivering"]) == ("completed", "copy.kept", False)
    assert await kept_files(a, group) == ["Model/config.json"]
    await delete(a, group)


async def test_draining_target_gets_no_new_group_and_no_replaced_file_stays(cluster: Cluster, source: Source) -> None:
    a, b, c = cluster.nodes
    async with drained(a):
        group = await source.add(a, node=b.name)
        await completed(a, await source.add(a, deliver_to=None, dir=f"{source.name}-other"))
        await task_when(a, group, lambda found: found["status"] == "delivering", "all files are downloaded")
        source.files["config.json"] = b"second"
        await ask(a, "PATCH", f"/tasks/{group['id']}", {"node": c.name})
        await ask(a, "POST", f"/groups/{group['id']}/sync", {"replace": True})
    await source.kept_by(1, cluster.nodes)


@pytest.mark.slow
async def test_nodes_that_share_a_folder_count_as_one(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]
    source.files |= {f"{n}/file": bytes(n) for n in range(30)}
    async with guest(cluster, a.downloads) as twin:
        await completed(a, await source.add(twin, copies=2))
        assert a in await source.kept_by(2, cluster.nodes)


async def test_folder_is_whole_elsewhere_if_a_keeper_is_drained_halfway(cluster: Cluster, source: Source) -> None:
    a, *others = cluster.nodes
    source.files["last"] = bytes(SMALL)
    await source.add(a, node=a.name, copies=2)
    [keeper] = await until(lambda: [one for one in others if source.on(one).exists()], "a copy")
    async with drained(keeper):
        source.is_released.set()
        await source.kept_by(2, [node for node in cluster.nodes if node is not keeper])


@pytest.mark.slow
async def test_copies_stay_together_after_a_sync_and_the_loss_of_the_leader(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]
    source.files |= {f"many/{n}": bytes(n) for n in range(20)}
    group = await completed(a, await source.add(a, copies=2))
    keepers = await source.kept_by(2, cluster.nodes)
    if await cluster.leader() is not keepers[1]:
        await ask(a, "POST", routes.CLUSTER_TRANSFER, {"node": keepers[1].name})
    source.files |= {f"more/{n}": bytes(n) for n in range(10)}
    await ask(a, "POST", f"/groups/{group['id']}/sync", {})
    assert await source.kept_by(2, cluster.nodes) == keepers

    await keepers[1].kill()
    try:
        await source.kept_by(2, cluster.living())
    finally:
        await restart(cluster, keepers[1])
