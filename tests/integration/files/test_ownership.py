"""A path has one owner, and a file that the user has changed is the user's. Some nodes share a download folder."""

import os
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.files.steps import (
    LARGE,
    SHARED_NODES,
    SMALL,
    add,
    ask,
    completed,
    copy,
    download,
    edit,
    gone,
    guest,
    read,
    share,
    stored_on,
    user_files,
)
from tests.support.folders import content_of
from tests.support.nodes import Cluster, Node
from tests.support.servers.origin import Origin

pytestmark = SHARED_NODES

DATE = "Wed, 01 Jan 2020 12:00:00 GMT"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def twin(cluster: Cluster) -> AsyncIterator[Node]:
    """A node that shares the download folder of the first one."""
    async with guest(cluster, cluster.nodes[0].downloads) as node:
        yield node


@pytest.mark.parametrize("folder", ["own", "shared"])
async def test_old_task_does_not_serve_new_file_at_its_path(
    cluster: Cluster, twin: Node, web: Origin, tmp_path: Path, folder: str
) -> None:
    """Name, size and time are the same, and the new file may even get the inode."""
    a, b, _ = cluster.nodes
    first, second = (a, twin) if folder == "shared" else (b, b)
    fields: Any = {"dir": folder, "options": {"remote-time": "true"}}
    menu = await download(first, web.url(f"/bytes/{SMALL}/menu/document.pdf", modified=DATE), **fields)
    paths = [
        await share(first, menu),
        await share(first, menu, 0),
        f"/tasks/{menu['id']}/files/1",
        f"/tasks/{menu['id']}/archive",
    ]
    assert [(await read(first, path))[0] for path in paths] == [200] * 4
    shutil.move(first.downloads / folder / "document.pdf", tmp_path)

    url = web.url(f"/bytes/{SMALL}/bank/document.pdf", modified=DATE)
    bank = await download(second, url, **fields)
    assert user_files(second.downloads / folder) == {"document.pdf": web.body(url)}
    for node in (*cluster.nodes, twin):
        assert [(await read(node, path))[0] for path in paths] == [404] * 4, node.name
        await completed(node, bank)
        assert await read(node, f"/tasks/{bank['id']}/files/1") == (200, web.body(url))


async def test_move_to_edited_copy_brings_intact_file_first(cluster: Cluster, web: Origin) -> None:
    _, b, c = cluster.nodes
    folder = "delivered"
    url = web.url(f"/bytes/{LARGE}/{folder}/f.bin")
    task = await download(b, url, dir=folder, checksum=f"sha-256={web.sha256(url)}")
    await copy(task, b, c)
    edited = edit(c.downloads / folder / "f.bin", keep_time=True)

    await ask(b, "POST", f"/tasks/{task['id']}/move", {"node": c.name, "from": b.name})
    await gone(b.downloads / folder / "f.bin")
    assert user_files(c.downloads / folder) == {"f.bin": edited, "f.1.bin": web.body(url)}
    assert await read(b, f"/tasks/{task['id']}/files/1") == (200, web.body(url))


async def test_edited_file_in_shared_folder_is_not_reused(cluster: Cluster, twin: Node, web: Origin) -> None:
    a, _, c = cluster.nodes
    url = web.url(f"/bytes/{SMALL}/reused")
    task = await download(a, url)
    await stored_on(task, twin, a)
    edit(a.downloads / task["name"], keep_time=True)

    await download(c, url)
    assert content_of(c.downloads / task["name"]) == web.body(url)
    for node in (twin, a, c):
        assert (await read(node, f"/tasks/{task['id']}/files/1"))[0] == 409


async def test_all_nodes_send_intact_copy_instead_of_truncated_one(cluster: Cluster, web: Origin) -> None:
    _, b, c = cluster.nodes
    url = web.url(f"/bytes/{LARGE}/truncated")
    task = await download(b, url)
    await copy(task, b, c)
    await ask(b, "PATCH", f"/tasks/{task['id']}", {"copies": 2})
    os.truncate(b.downloads / task["name"], 1000)
    for node in (b, *cluster.nodes):
        status, body = await read(node, f"/tasks/{task['id']}/files/1")
        assert (status, len(body), body == web.body(url)) == (200, LARGE, True), node.name
    assert content_of(b.downloads / task["name"]) == web.body(url)[:1000]


async def test_share_link_does_not_serve_later_attempt(cluster: Cluster, web: Origin) -> None:
    b = cluster.nodes[1]
    task = await download(b, web.put("/latest.pdf", b"menu"))
    link = await share(b, task)
    (b.downloads / "latest.pdf").unlink()
    web.put("/latest.pdf", b"bank")
    await ask(b, "POST", f"/tasks/{task['id']}/retry")
    await stored_on(task, b)
    assert await read(b, f"/tasks/{task['id']}/files/1") == (200, b"bank")
    assert (await read(b, link))[0] == 404


async def test_file_is_not_reused_for_other_cookie(cluster: Cluster, web: Origin) -> None:
    for node in cluster.nodes[1:]:
        web.put("/account.pdf", node.name.encode())
        await download(node, web.url("/account.pdf", etag="", modified=DATE), headers=[f"Cookie: user={node.name}"])
        assert content_of(node.downloads / "account.pdf") == node.name.encode()


async def test_force_downloads_from_origin(cluster: Cluster, web: Origin) -> None:
    """The server has sent wrong bytes once, with the same size and date."""
    b = cluster.nodes[1]
    url = web.url("/forced.bin", etag="", modified=DATE)
    for content in (b"wrong", b"right"):
        web.put("/forced.bin", content)
        task = await download(b, url, force=True, options={"split": "1"})
        assert content_of(b.downloads / task["files"][0]["path"]) == content


async def test_reused_file_gets_name_of_new_task(cluster: Cluster, web: Origin) -> None:
    _, b, c = cluster.nodes
    path, folder = f"/bytes/{LARGE}/debian.iso", "named"
    await download(b, web.url(path), dir=folder, out="scratch.tmp")
    web.served.clear()
    await download(c, web.url(path), dir=folder)
    assert user_files(c.downloads / folder) == {"debian.iso": web.body(path)}
    assert web.served[path] < LARGE, "the file was not reused"


async def test_file_is_not_reused_against_checksum_of_new_task(cluster: Cluster, web: Origin) -> None:
    _, b, c = cluster.nodes
    url = web.url("/checked.bin", etag="", modified=DATE)
    web.put("/checked.bin", b"wrong")
    await download(b, url)
    web.put("/checked.bin", b"right")
    await download(c, url, checksum=f"sha-256={web.sha256(url)}")
    assert content_of(c.downloads / "checked.bin") == b"right"


async def test_file_is_not_reused_after_the_cookie_was_edited(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    web.put("/edited.pdf", b"alice")
    url = web.url("/edited.pdf", etag="", modified="Wed, 01 Jan 2020 12:00:00 GMT")
    await download(a, url, headers=["Cookie: user=alice"])
    task = await add(b, url, headers=["Cookie: user=alice"], paused=True)
    assert task["source"]
    await ask(b, "PATCH", f"/tasks/{task['id']}", {"headers": ["Cookie: user=bobby"]})
    web.put("/edited.pdf", b"bobby")
    await ask(b, "POST", f"/tasks/{task['id']}/resume")
    await completed(b, task)
    assert (b.downloads / "edited.pdf").read_bytes() == b"bobby"
