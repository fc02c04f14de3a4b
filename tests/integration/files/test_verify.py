"""The digests decide whether a file is intact. Its attributes and the index of its folder are only caches."""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import (
    LARGE,
    SHARED_NODES,
    SMALL,
    ask,
    catch_up,
    copy,
    delete,
    download,
    edit,
    gone,
    holders,
    read,
    restart,
    rot,
    stored_on,
    user_files,
    verify,
)
from tests.support.folders import content_of
from tests.support.nodes import Cluster, Node
from tests.support.servers.origin import Origin
from tests.support.waiting import until

pytestmark = SHARED_NODES


def damaged_on(task: Any) -> list[str]:
    return [place["node"]["name"] for place in task["damaged"]]


async def test_verify_finds_edit_with_restored_time(cluster: Cluster, web: Origin) -> None:
    """Without `copies`, nothing is repaired."""
    a, b, c = cluster.nodes
    url = web.url(f"/bytes/{LARGE}/edited/f.bin")
    task = await download(a, url, dir="edited")
    await copy(task, a, b)
    edited = edit(a.downloads / "edited/f.bin", keep_time=True)

    found = await verify(c, task)
    assert (holders(found), damaged_on(found), found["transfers"]) == ({b.name}, [a.name], [])
    assert await read(a, f"/tasks/{task['id']}/files/1") == (200, web.body(url))

    edit(b.downloads / "edited/f.bin", keep_time=True)
    assert not holders(await verify(c, task))
    assert (await read(c, f"/tasks/{task['id']}/files/1"))[0] == 409
    assert user_files(a.downloads / "edited") == {"f.bin": edited}


async def test_verify_finds_and_repairs_damage_that_changes_no_attribute(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    url, folder = web.url(f"/bytes/{LARGE}/rotten.bin"), b.downloads / "rotten"
    task = await download(a, url, dir="rotten")
    await copy(task, a, b)
    await ask(a, "PATCH", f"/tasks/{task['id']}", {"copies": 2})
    rotten = await rot(a, task, folder / "rotten.bin")

    await verify(a, task)
    await until((folder / "rotten.1.bin").exists, "the repair arrives")
    assert not damaged_on(await stored_on(task, b, a))
    assert user_files(folder) == {"rotten.bin": rotten, "rotten.1.bin": web.body(url)}
    assert await read(b, f"/tasks/{task['id']}/files/1") == (200, web.body(url))
    await delete(a, task)
    await gone(folder / "rotten.1.bin")
    assert user_files(folder) == {"rotten.bin": rotten}


@pytest.mark.parametrize("size", [SMALL, LARGE])
async def test_chmod_and_hard_link_are_no_damage(cluster: Cluster, web: Origin, tmp_path: Path, size: int) -> None:
    a, b, _ = cluster.nodes
    url, path = web.url(f"/bytes/{size}/linked-{size}"), a.downloads / f"linked-{size}"
    task = await download(a, url)
    await verify(a, task)  # a large file has its digests now

    path.chmod(0o400)
    assert await read(b, f"/tasks/{task['id']}/files/1") == (200, web.body(url))
    os.link(path, tmp_path / "library")
    found = await verify(a, task)
    assert (holders(found), damaged_on(found)) == ({a.name}, [])
    path.chmod(0o600)
    await delete(a, task)
    await gone(path)
    assert content_of(tmp_path / "library") == web.body(url)


async def test_deleted_or_corrupt_index_is_rebuilt(cluster: Cluster, web: Origin) -> None:
    """It knows again which files are intact, which are edited, and which of two tasks owns a path."""
    a, deleted, corrupt = cluster.nodes

    async def fill(node: Node) -> list[Any]:
        url = web.url(f"/bytes/{SMALL}/{node.name}/same", modified="Wed, 01 Jan 2020 12:00:00 GMT")
        fields: Any = {"dir": "indexed", "force": True, "options": {"remote-time": "true"}}
        old = await download(node, url, **fields)
        (node.downloads / "indexed/same").unlink()
        urls = url, web.url(f"/bytes/{LARGE}/{node.name}/large"), web.url(f"/bytes/{SMALL}/{node.name}/edited")
        new, large, edited = [await download(node, one, **fields) for one in urls]
        await verify(node, large)
        return [old, new, large, edited]

    tasks = dict(zip((deleted, corrupt), await asyncio.gather(fill(deleted), fill(corrupt)), strict=True))
    await asyncio.gather(deleted.stop(), corrupt.stop())
    [index] = deleted.data.rglob("files-*.sqlite")
    index.unlink()
    [index] = corrupt.data.rglob("files-*.sqlite")
    index.write_bytes(os.urandom(index.stat().st_size))
    changed = {node: edit(node.downloads / "indexed/edited", keep_time=True) for node in tasks}
    await restart(cluster, deleted, corrupt)

    for node, (old, new, large, edited) in tasks.items():
        statuses = [(await read(a, f"/tasks/{task['id']}/files/1"))[0] for task in (old, new, large, edited)]
        assert statuses == [404, 200, 200, 409], node.name
        for task in (old, edited, large):
            await delete(a, task)
        await gone(node.downloads / "indexed/large")
        await catch_up(node, web)
        assert user_files(node.downloads / "indexed") == {
            "same": web.body(f"/bytes/{SMALL}/{node.name}/same"),
            "edited": changed[node],
        }
