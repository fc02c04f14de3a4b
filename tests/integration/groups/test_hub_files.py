"""Links to single files on Hugging Face, which become ordinary downloads."""

import hashlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Duplicate, InvalidInput
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate
from ariacluster_ui.actions.submit_downloads import add_hub_files
from tests.integration.groups.test_hugging_face import PAGE, TORRENT
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import TOKEN, Hub
from tests.support.servers.hub_commits import MIN_LFS_BYTES
from tests.support.servers.salted_hub import salted, salted_hub, unsalted_files_in
from tests.support.servers.scripted import Response

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

WEIGHTS = b"w" * MIN_LFS_BYTES
PARTS = {"m-00001-of-00002.gguf": b"1", "m-00002-of-00002.gguf": b"2"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Node]:
    async with nodes.cluster(tmp_path_factory.mktemp("hub"), 1) as made:
        await made.nodes[0].call("PATCH", "/settings", {"max_attempts": 1})
        yield made.nodes[0]


def client_of(node: Node) -> NodeClient:
    return NodeClient(f"http://{node.address}", token=node.token)


async def downloads_for(
    node: Node, served: Hub, link: str, *, replace: bool = False, **fields: Any
) -> list[TaskCreate]:
    request = GroupCreate(url=link, hub=served.site.url, detect=True, replace=replace, defaults=TaskCreate(**fields))
    async with client_of(node) as client:
        return [found.to_task(request.defaults) for found in (await client.preview_group(request)).single_files]


async def add(node: Node, served: Hub, link: str, **fields: Any) -> list[Any]:
    """Add the link as a client does, and return its tasks once they have ended."""
    async with client_of(node) as client:
        ids = [(await client.submit(task)).id for task in await downloads_for(node, served, link, **fields)]
    return await Cluster([node]).finished(ids)


@pytest.mark.parametrize("name", ["org/m", "datasets/org/m"])
async def test_every_form_of_link_gives_the_same_download(node: Node, name: str) -> None:
    async with salted_hub(name, {"unet/x.bin": WEIGHTS, "unet/y.bin": b"y"}) as served:
        links = [f"hf.co/{name}/{view}/main/unet/x.bin" for view in ("blob", "raw", "resolve")]
        links += [f"hf://{name}/unet/x.bin", f"{served.site.url}/{name}/resolve/main/unet/x.bin?download=true"]
        for link in links:
            [task] = await downloads_for(node, served, link, dir="D")
            assert (task.url, task.dir, task.out) == (f"{served.site.url}/{name}/resolve/main/unet/x.bin", "D", "x.bin")
            assert task.checksum == f"sha-256={hashlib.sha256(salted(WEIGHTS)).hexdigest()}"
        assert await downloads_for(node, served, f"hf://{name}/unet") == []


async def test_gated_files_share_a_folder_and_only_the_hub_gets_the_token(node: Node) -> None:
    files = {"x.bin": WEIGHTS, ".empty": b"", "é #?+.txt": b"odd", "page.html": PAGE}
    async with salted_hub("org/gated", {f"a/{name}": body for name, body in files.items()}) as served:
        served.is_gated = True
        for name in files:
            await add(node, served, f"hf://org/gated/a/{name}", dir="gated", headers=[f"Authorization: {TOKEN}"])
    assert unsalted_files_in(node.downloads / "gated") == files
    assert {request.headers.get("Authorization") for request in served.cdn.requests} == {None}


async def test_token_of_the_cluster_is_refused(node: Node) -> None:
    async with salted_hub("org/m", {"a": b"1"}) as served:
        with pytest.raises(InvalidInput) as raised:
            await add(node, served, "hf://org/m/a", headers=[f"Authorization: Bearer {node.token}"])
    assert raised.value.message == "group.cluster_token"
    assert not any("Authorization" in request.headers for request in served.site.requests)


@pytest.mark.parametrize("body", [b"small", WEIGHTS], ids=["git", "lfs"])
async def test_file_with_other_content_than_listed_fails(node: Node, body: bytes) -> None:
    async with salted_hub("org/wrong", {"a": body}) as served:
        served.replies["a"] = Response(200, {}, salted(body.upper()))
        [task] = await add(node, served, "hf://org/wrong/a", dir="wrong")
    assert task["status"] == "failed" and "checksum" in task["reason"]
    assert unsalted_files_in(node.downloads / "wrong") == {}


async def test_own_name_or_checksum_selects_one_part(node: Node) -> None:
    link, checksum = "hf://org/m/m-00002-of-00002.gguf", "md5=" + 32 * "0"
    async with salted_hub("org/m", PARTS) as served:
        _, second = await downloads_for(node, served, link)
        [named] = await downloads_for(node, served, link, out="mine")
        [checked] = await downloads_for(node, served, link, checksum=checksum)
    assert (named.url, named.out, named.checksum) == (second.url, "mine", second.checksum)
    assert (checked.url, checked.out, checked.checksum) == (second.url, second.out, checksum)


async def test_torrent_keeps_its_own_names_and_checksums(node: Node) -> None:
    async with salted_hub("org/m", {"a.torrent": TORRENT}) as served:
        [task] = await downloads_for(node, served, "hf://org/m/a.torrent")
    assert (task.out, task.checksum) == (None, None)


async def test_link_is_a_duplicate_only_in_the_same_folder(node: Node) -> None:
    async with salted_hub("org/twice", {"a": b"1"}) as served:
        for folder in ("twice/D", "twice/E"):
            [task] = await add(node, served, "hf://org/twice/a", dir=folder)
            served.commit({"a": b"1", "README.md": folder.encode()})
            with pytest.raises(Duplicate) as raised:
                await add(node, served, "hf://org/twice/a", dir=folder)
            assert raised.value.task == task["id"]
    assert unsalted_files_in(node.downloads / "twice") == {"D/a": b"1", "E/a": b"1"}


async def test_changed_file_is_refused_until_the_old_one_is_gone(node: Node) -> None:
    async with salted_hub("org/changed", {"a": b"old"}) as served:
        await add(node, served, "hf://org/changed/a", dir="changed")
        served.commit({"a": b"new"})
        with pytest.raises(Duplicate) as raised:
            await add(node, served, "hf://org/changed/a", dir="changed")
        assert raised.value.message.startswith("refused.other_version")
        (node.downloads / "changed/a").unlink()
        await add(node, served, "hf://org/changed/a", dir="changed")
    assert unsalted_files_in(node.downloads / "changed") == {"a": b"new"}


async def test_parts_are_neither_numbered_nor_overwritten(node: Node) -> None:
    link, newer = f"hf://org/split/{min(PARTS)}", dict.fromkeys(PARTS, b"new")
    async with salted_hub("org/split", PARTS) as served:
        await add(node, served, link, dir="split")
        served.commit(newer)
        assert {task["status"] for task in await add(node, served, link, dir="split", force=True)} == {"failed"}
        with pytest.raises(InvalidInput, match="one file"):
            await add(node, served, link, dir="split", replace=True)
    assert unsalted_files_in(node.downloads / "split") == PARTS


async def test_file_that_got_a_number_is_still_a_duplicate(node: Node) -> None:
    async with salted_hub("org/namesakes", {"unet/x": b"1", "vae/x": b"2"}) as served:
        for path in ("unet/x", "vae/x"):
            await add(node, served, f"hf://org/namesakes/{path}", dir="namesakes")
        with pytest.raises(Duplicate):
            await add(node, served, "hf://org/namesakes/vae/x", dir="namesakes")


async def test_web_app_adds_each_file_once_among_other_links(node: Node) -> None:
    first, second = (f"hf.co/org/list/blob/main/{name}" for name in PARTS)
    text = f"{first}\n{second}\nhttp://a.example/b\nhf://org/list/a/c\n  dir=list/x\n  out=d\nhf://org/list/a"
    async with salted_hub("org/list", PARTS | {"a/c": b"c"}) as served, client_of(node) as client:
        await node.call(
            "PATCH", "/settings", {"hf_endpoint": served.site.url}, {"Authorization": f"Bearer {node.token}"}
        )
        results, rest = await add_hub_files(client, text, TaskCreate(dir="list"), served.site.url)
        await Cluster([node]).finished([item.id for item in results if item.id])
    assert [(item.line, item.problem is None) for item in results] == [(1, True), (1, True), (4, True), (7, False)]
    assert rest == "\n\nhttp://a.example/b\n\n\n\n"
    assert unsalted_files_in(node.downloads / "list") == PARTS | {"x/d": b"c"}
