"""A node deletes its copy only with fresh proof of another one, and no deletion waits for another."""

import asyncio
import os
from pathlib import Path
from typing import Any

from tests.integration.files.steps import (
    SHARED_NODES,
    SMALL,
    add,
    ask,
    catch_up,
    completed,
    copy,
    delete,
    download,
    gone,
    holders,
    mounted,
    read,
    restart,
    stored_on,
    task_when,
    user_files,
)
from tests.support.folders import content_of
from tests.support.nodes import Cluster
from tests.support.servers import torrent
from tests.support.servers.origin import Origin
from tests.support.waiting import until

pytestmark = SHARED_NODES


async def test_bulk_move_empties_the_matching_node(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await download(a, web.put("/bulk.bin", b"content"))
    await copy(task, a, b)
    matching = {"stored_on": b.name, "ids": [task["id"]]}
    await ask(a, "POST", "/tasks/bulk", {"action": "move", "node": c.name, "matching": matching})
    await stored_on(task, a, c)
    assert [content_of(node.downloads / "bulk.bin") for node in (a, b, c)] == [b"content", None, b"content"]

    await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": b.name})  # The downloader's copy moves.
    await stored_on(task, b, c)
    assert [content_of(node.downloads / "bulk.bin") for node in (a, b, c)] == [None, b"content", b"content"]


async def test_opposite_moves_keep_one_copy(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/opposite.bin", b"content"))
    await copy(task, a, b)
    path = f"/tasks/{task['id']}/move"
    await asyncio.gather(a.post(path, {"node": b.name, "from": a.name}), b.post(path, {"node": a.name, "from": b.name}))

    def is_settled(found: Any) -> bool:
        return not found["transfers"] and not any(place["temporary"] for place in found["locations"])

    found = await task_when(a, task, is_settled, "both moves have ended")
    assert holders(found) == {node.name for node in (a, b) if content_of(node.downloads / "opposite.bin")} != set()


async def test_failing_deletions_block_no_other(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    archive = a.downloads / "archive"
    deleted, moved = [await download(a, web.put(f"/{name}", b"old"), dir="archive") for name in ("deleted", "moved")]
    async with mounted(archive, "--bind", "--read-only", archive):
        await delete(a, deleted)
        await ask(a, "POST", f"/tasks/{moved['id']}/move", {"node": b.name})
        other = await download(a, web.put("/other", b"new"), deliver_to=b.name)
        await stored_on(other, b)
        await gone(a.downloads / "other")

        def shows_failure(found: Any) -> bool:
            return any(place["node"]["name"] == a.name and place["reason"] for place in found["locations"])

        await task_when(a, moved, shows_failure, "the task shows the deletion that fails")

        async def names_failure() -> bool:
            return "copy.undeleted" in str(await ask(b, "GET", "/status"))

        await until(names_failure, "the status shows the deletion that fails")
        assert user_files(archive) == {"deleted": b"old", "moved": b"old"}
    await gone(archive / "deleted", archive / "moved")
    await stored_on(moved, b)


async def test_moved_torrent_goes_on_seeding(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    a, b, c = cluster.nodes
    content = os.urandom(SMALL)
    (tmp_path / "seeded.bin").write_bytes(content)
    async with torrent.swarm(tmp_path / "seeded.bin", tmp_path / "swarm") as swarm:
        task = await download(a, swarm.url, options={"seed-time": "60", "seed-ratio": "0"})
        await swarm.seeder.stop(grace=0)
        await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": b.name})
        await task_when(a, task, lambda found: b.name in holders(found) and not found["delivering"], "it is delivered")
        await catch_up(a, web)

        await download(c, swarm.url, force=True)  # only `a` can send the pieces
        assert [content_of(node.downloads / "seeded.bin") for node in (a, b, c)] == [content] * 3
        assert (await ask(a, "GET", f"/tasks/{task['id']}/live"))["running"]
        await delete(a, task)
        await gone(a.downloads / "seeded.bin", b.downloads / "seeded.bin")


async def test_download_that_finishes_twice_leaves_no_unlisted_file(cluster: Cluster, web: Origin) -> None:
    """A node finishes while it is alone, and is off while the others download the file again."""
    url = web.url(f"/bytes/{SMALL}/twice.bin")
    leader = await cluster.leader()
    alone, other = [node for node in cluster.nodes if node is not leader]
    web.throttle(url, 1000)
    task = await add(alone, url)
    await until(lambda: web.served[f"/bytes/{SMALL}/twice.bin"], "the download runs")
    await ask(leader, "PATCH", f"/tasks/{task['id']}", {"node": None})
    await task_when(alone, task, lambda found: not found["node"], "any node may run it")
    await asyncio.gather(leader.kill(), other.kill())
    web.throttle(url, None)
    await until((alone.downloads / "twice.bin").exists, "the node has finished alone")
    await alone.kill()
    await restart(cluster, leader, other)
    await completed(leader, task)
    await restart(cluster, alone)

    def lists_all_files(found: Any) -> bool:
        return holders(found) == {node.name for node in cluster.nodes if (node.downloads / "twice.bin").exists()}

    assert holders(await task_when(alone, task, lists_all_files, "the file is listed or deleted"))
    await delete(leader, task)
    await gone(*(node.downloads / "twice.bin" for node in cluster.nodes))


async def test_file_that_two_folders_show_is_no_proof_for_itself(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/alias", b"content"), dir="alias")
    await copy(task, a, b)
    async with mounted(b.downloads / "alias", "--bind", a.downloads / "alias"):
        await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": b.name})
        await task_when(a, task, lambda found: len(found["locations"]) == 1, "the move has ended")
        assert await read(b, f"/tasks/{task['id']}/files/1") == (200, b"content")


async def test_old_task_spares_new_file_on_a_disk_of_two_folders(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    url = web.url("/bytes/1000/film", modified="Wed, 01 Jan 2020 12:00:00 GMT")
    async with mounted(a.downloads / "nas", "--bind", tmp_path), mounted(b.downloads / "nas", "--bind", tmp_path):
        old = await download(a, url, dir="nas", options={"remote-time": "true"})
        (tmp_path / "film").unlink()
        await download(b, url, dir="nas", options={"remote-time": "true"}, force=True)
        await delete(a, old)
        await catch_up(a, web)
        assert user_files(tmp_path) == {"film": web.body(url)}


async def test_second_move_to_the_same_node_is_refused(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await download(a, web.put("/twice", b"content"), dir="twice")
    await copy(task, a, b)
    (c.downloads / "twice").touch()  # so the first move waits
    moves = [await a.post(f"/tasks/{task['id']}/move", {"node": c.name, "from": node.name}) for node in (a, b)]
    assert [status for status, _ in moves] == [200, 409]
    await delete(a, task)
