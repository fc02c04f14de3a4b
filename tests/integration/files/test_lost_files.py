"""Files go missing, disks are unmounted, and folders outlive their nodes."""

import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import (
    LARGE,
    SHARED_NODES,
    SMALL,
    add_metalink,
    ask,
    catch_up,
    completed,
    copy,
    delete,
    download,
    gone,
    guest,
    holders,
    mounted,
    read,
    stored_on,
    task_when,
    user_files,
    verify,
)
from tests.support.cli import ariacluster, launch
from tests.support.folders import content_of
from tests.support.nodes import Cluster, Node
from tests.support.servers import torrent
from tests.support.servers.origin import Origin
from tests.support.waiting import until

pytestmark = SHARED_NODES


async def two_copies(first: Node, second: Node, url: str, **fields: Any) -> Any:
    """Return a task with `copies` of 2, which are on these nodes."""
    task = await download(first, url, **fields)
    await copy(task, first, second)
    await ask(first, "PATCH", f"/tasks/{task['id']}", {"copies": 2})
    return task


async def count_only_copies(node: Node, asked: Node) -> int:
    """Return the number of downloads that a drain of `node` warns of."""
    drained = await ask(asked, "POST", f"/nodes/{node.name}/drain")
    await ask(asked, "POST", f"/nodes/{node.name}/undrain")
    return drained["only_copies"]["count"] if drained["only_copies"] else 0


@pytest.mark.slow
async def test_drain_notices_that_the_other_copy_is_gone(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    for name in ("deleted-1", "deleted-2", "unmounted"):
        await copy(task := await download(a, web.put(f"/{name}.bin", b"content")), a, b)
    before = await count_only_copies(a, a)
    for number, asked in enumerate((a, b), 1):
        (b.downloads / f"deleted-{number}.bin").unlink()
        assert await count_only_copies(a, asked) == before + number
    async with mounted(b.downloads):
        assert await count_only_copies(a, a) >= before + 3
    await stored_on(task, a, b)


async def test_drain_notices_that_its_own_file_is_back(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/returned.bin", b"content"))
    before = await count_only_copies(a, b)
    moved = (a.downloads / "returned.bin").rename(a.downloads / "elsewhere.bin")
    await ask(a, "GET", f"/tasks/{task['id']}/files")
    assert await count_only_copies(a, b) == before - 1
    moved.rename(a.downloads / "returned.bin")
    assert await count_only_copies(a, b) == before


async def test_drain_notices_a_copy_that_goes_while_it_waits(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    await copy(await download(a, web.put("/meanwhile.bin", b"content")), a, b)
    before = await count_only_copies(a, a)
    slow = await ask(a, "POST", "/tasks", {"url": web.url(f"/bytes/{LARGE}/slow.bin", rate=1000), "node": a.name})
    await task_when(a, slow, lambda task: task["status"] == "downloading", "it runs")
    drain = await launch("node", "drain", a.name, "--wait", "--finish-within", "5m", url=f"http://{a.address}")
    try:
        assert drain.stdout and b"draining" in await drain.stdout.readline()
        (b.downloads / "meanwhile.bin").unlink()
        await delete(a, slow)
        await drain.communicate()
        assert (await ask(a, "GET", f"/nodes/{a.name}"))["only_copies"]["count"] == before + 1
    finally:
        await ask(a, "POST", f"/nodes/{a.name}/undrain")


async def test_rest_of_a_damaged_copy_counts_for_drain_and_delete(cluster: Cluster, web: Origin) -> None:
    a = cluster.nodes[0]
    task = await completed(a, await add_metalink(a, web, {"rest/film": b"film", "rest/ad": b"ad"}))
    before = await count_only_copies(a, a)
    (a.downloads / "rest/ad").unlink()
    await ask(a, "GET", f"/tasks/{task['id']}/files")
    damaged = await ask(a, "GET", f"/tasks/{task['id']}")
    preview = await ask(
        a, "POST", "/tasks/bulk", {"action": "delete", "matching": {"ids": [task["id"]]}, "dry_run": True}
    )
    assert (damaged["locations"], damaged["stored_bytes"], preview["freed_bytes"]) == ([], 6, 6)
    assert await count_only_copies(a, a) == before


async def test_copy_on_dead_disk_is_replaced(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await two_copies(a, b, web.put("/dead.bin", b"content"))
    single = await download(b, web.put("/single.bin", b"content"))
    async with mounted(b.downloads):
        assert (await read(b, f"/tasks/{single['id']}/files/1"))[0] == 503
        assert await read(b, f"/tasks/{task['id']}/files/1") == (200, b"content")
        await stored_on(task, a, c)
        assert content_of(c.downloads / "dead.bin") == b"content"
        assert not os.listdir(b.downloads)
    await stored_on(task, a, b, c)
    await stored_on(single, b)
    assert await read(a, f"/tasks/{single['id']}/files/1") == (200, b"content")


async def test_copy_on_unmounted_second_disk_is_away(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    a, b, c = cluster.nodes
    usb = b.downloads / "usb"
    async with mounted(tmp_path / "disk") as disk:
        async with mounted(usb, "--bind", disk):
            task = await two_copies(a, b, web.put("/usb.bin", b"content"), dir="usb")
            single = await download(b, web.url(f"/bytes/{LARGE}/single.bin"), dir="usb/films")
        assert (await read(a, f"/tasks/{single['id']}/files/1"))[0] == 503
        found = await stored_on(task, a, c)
        assert [place["status"] for place in found["locations"] if place["node"]["name"] == b.name] == ["away"]
        await delete(a, single)
        await catch_up(b, web)
        assert not os.listdir(usb)
        async with mounted(usb, "--bind", disk):
            await stored_on(task, a, b, c)
            await gone(usb / "films/single.bin")
            assert user_files(usb) == {"usb.bin": b"content"}


async def test_repair_fetches_only_the_missing_file(cluster: Cluster, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    files = {"Film/film.mkv": os.urandom(LARGE), "Film/info.nfo": b"about"}
    (tmp_path / "Film").mkdir()
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    async with torrent.swarm(tmp_path / "Film", tmp_path / "swarm") as swarm:
        task = await two_copies(a, b, swarm.url, dir="repaired")
    folder = b.downloads / "repaired"
    film = (folder / "Film/film.mkv").stat()

    (folder / "Film/info.nfo").unlink()
    await until(lambda: list(folder.rglob("info.nfo")), "the file is back")
    await stored_on(task, b, a)
    assert list(user_files(folder).keys() - files) == []
    assert user_files(folder) == files
    assert (folder / "Film/film.mkv").stat().st_ctime_ns == film.st_ctime_ns
    await delete(a, task)
    await gone(*(node.downloads / "repaired/Film" for node in cluster.nodes))


@pytest.mark.parametrize("was_read", [True, False])
async def test_deleted_file_can_be_downloaded_again(cluster: Cluster, web: Origin, was_read: bool) -> None:
    a, b, _ = cluster.nodes
    url, path = web.put(f"/again-{was_read}", b"content"), a.downloads / f"again-{was_read}"
    task = await download(a, url)
    await completed(b, task)
    path.unlink()
    if was_read:
        assert (await read(b, f"/tasks/{task['id']}/files/1"))[0] == 404
        found = await task_when(b, task, lambda found: not found["locations"], "the task lists no file")
        assert found["reason_code"]

    task = await ask(b, "POST", "/tasks", {"url": url, "node": a.name})
    await until(path.exists, "the file is back")
    await stored_on(task, a)
    assert await read(a, f"/tasks/{task['id']}/files/1") == (200, b"content")


@pytest.mark.parametrize(
    ("command", "code", "text"), [("show", 0, "files missing"), ("get", 1, "moved or deleted"), ("share", 1, "missing")]
)
async def test_command_notices_deleted_file(cluster: Cluster, web: Origin, command: str, code: int, text: str) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put(f"/{command}", b"content"))
    (a.downloads / command).unlink()
    ran = await ariacluster(command, task["id"], url=f"http://{b.address}")
    assert ran.code == code and text in ran.out + ran.err, ran


async def test_file_that_is_put_back_counts_again(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/back.bin", b"content"))
    shutil.move(a.downloads / "back.bin", tmp_path)
    assert not holders(await verify(b, task))
    shutil.move(tmp_path / "back.bin", a.downloads)
    assert await read(b, f"/tasks/{task['id']}/files/1") == (200, b"content")
    await stored_on(task, a)


async def test_damaged_copies_repair_each_other(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    files = {"one": b"first", "two": b"second"}
    entries = (f'<file name="{name}"><url>{web.put(f"/{name}", body)}</url></file>' for name, body in files.items())
    metalink = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{"".join(entries)}</metalink>'
    task = await download(a, web.put("/both.meta4", metalink.encode(), "application/metalink4+xml"), dir="both")
    await copy(task, a, b)
    (a.downloads / "both/one").unlink()
    (b.downloads / "both/two").unlink()
    for number, body in enumerate(files.values(), 1):
        assert await read(a, f"/tasks/{task['id']}/files/{number}") == (200, body)

    await verify(a, task)
    await ask(a, "PATCH", f"/tasks/{task['id']}", {"copies": 2})
    await stored_on(task, a, b)
    assert [user_files(node.downloads / "both") for node in (a, b)] == [files, files]


async def test_files_in_shared_folder_outlive_their_node(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    urls = [web.url(f"/bytes/{size}/shared-{size}") for size in (SMALL, LARGE)]
    async with guest(cluster, a.downloads) as twin:
        tasks = [await download(twin, url) for url in urls]
    for url, task in zip(urls, tasks, strict=True):
        await stored_on(task, a)
        assert await read(b, f"/tasks/{task['id']}/files/1") == (200, web.body(url))
        await delete(b, task)
        await gone(a.downloads / task["name"])


async def test_reinstalled_machine_takes_over_its_files(cluster: Cluster, web: Origin) -> None:
    a = cluster.nodes[0]
    urls = [web.url(f"/bytes/{size}/reinstalled-{size}") for size in (SMALL, LARGE, 1)]
    async with guest(cluster) as old:
        *tasks, deleted = [await download(old, url) for url in urls]
        await verify(old, tasks[1])
    await delete(a, deleted)
    async with guest(cluster, old.downloads) as new:
        for url, task in zip(urls, tasks, strict=False):
            await stored_on(task, new)
            assert await read(a, f"/tasks/{task['id']}/files/1") == (200, web.body(url))
            await delete(a, task)
        await gone(*(new.downloads / task["name"] for task in (*tasks, deleted)))
