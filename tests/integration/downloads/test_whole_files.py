"""Finished files are never downloaded again and published files are never removed, with real nodes, disks and aria2c."""

import asyncio
import os
from glob import glob
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import completed, small_disk, task_when
from tests.support import nodes
from tests.support.servers import origin, torrent
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 20_000_000
FILE = f"/bytes/{SIZE}/film.mkv"


def is_served(path: Path, body: bytes) -> bool:
    return path.is_file() and path.read_bytes() == body


async def test_publish_to_a_folder_on_another_disk(tmp_path: Path) -> None:
    disk = tmp_path / "node1" / "downloads" / "media"
    async with origin.serving() as web, small_disk(disk, 100), nodes.cluster(tmp_path, 1) as cluster:
        _, made = await cluster.nodes[0].post("/tasks", {"url": web.url(FILE), "dir": "media/new"})
        [done] = await cluster.finished([made["id"]])
        assert done["status"] == "completed", done["reason"]
        assert await asyncio.to_thread(is_served, disk / "new" / "film.mkv", web.body(FILE))
        assert web.served[FILE] < 1.5 * SIZE, "it was fetched once"
        assert sorted(os.listdir(disk)) == [".ariacluster", "new"]


async def test_full_disk_only_delays_publishing(tmp_path: Path) -> None:
    disk = tmp_path / "node1" / "downloads" / "media"
    async with origin.serving() as web, small_disk(disk, 30), nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        (disk / "mine").write_bytes(b"x" * 20_000_000)
        _, made = await node.post("/tasks", {"url": web.url(FILE), "dir": "media"})
        await task_when(node, made, lambda found: "disk is full" in str(found["reason"]), "the task says why")
        (disk / "mine").unlink()
        await completed(node, made)
        assert await asyncio.to_thread(is_served, disk / "film.mkv", web.body(FILE))
        assert web.served[FILE] < 1.5 * SIZE, "it was fetched once"


async def test_download_finished_during_a_partition_completes_the_task(tmp_path: Path) -> None:
    """First the other two nodes are stopped, so the node has no quorum. Then it is stopped and they take over the task."""
    async with origin.serving() as web, nodes.cluster(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        web.throttle(FILE, 50_000)
        _, made = await leader.post("/tasks", {"url": web.url(FILE)})
        running = await task_when(leader, made, lambda found: found["status"] == "downloading", "it runs")
        home = cluster.node(running["node_name"])
        others = [node for node in cluster.nodes if node is not home]
        for node in others:
            node.process.pause()

        async def has_no_leader() -> bool:
            return (await home.get("/cluster"))[1]["leader"] is None

        # Until then, the node would send its result, and the others would read it when they continue.
        await until(has_no_leader, "the node notices the partition")
        web.throttle(FILE, None)
        file = home.downloads / "film.mkv"
        await until(lambda: file.is_file(), "it is published but not reported")
        home.process.pause()
        web.throttle(FILE, 100_000)
        for node in others:
            node.process.resume()

        def is_taken_over(found: Any) -> bool:
            return bool(found["status"] == "downloading" and found["node_name"] != home.name)

        await task_when(others[0], made, is_taken_over, "another node has it")
        home.process.resume()
        done = await completed(others[0], made)
        assert done["node_name"] == home.name
        assert await asyncio.to_thread(is_served, file, web.body(FILE))
        assert not any((node.downloads / "film.mkv").exists() for node in others)


async def test_torrent_is_published_before_seeding(tmp_path: Path) -> None:
    """Seeding needs no slot, the user's changes survive the end of seeding, and a restart downloads nothing."""
    content = tmp_path / "album"
    content.mkdir()
    (content / "a.bin").write_bytes(b"a" * 700_000)
    (content / "b.bin").write_bytes(b"b" * 300_000)
    async with (
        origin.serving() as web,
        torrent.swarm(content, tmp_path / "swarm") as swarm,
        nodes.cluster(tmp_path / "nodes", 1, slots=1) as cluster,
    ):
        [node] = cluster.nodes
        _, made = await node.post("/tasks", {"url": swarm.url, "options": {"seed-ratio": "1.0"}})
        [done] = await cluster.finished([made["id"]])
        assert done["status"] == "completed", done["reason"]
        assert sorted(Path(file["path"]).name for file in done["files"]) == ["a.bin", "b.bin"]
        await until(lambda: swarm.tracker.seeds(swarm.torrent) >= 2, "it seeds, too")
        _, other = await node.post("/tasks", {"url": web.url("/bytes/1000/other")})
        [done] = await cluster.finished([other["id"]])
        assert done["status"] == "completed", done["reason"]
        assert swarm.tracker.seeds(swarm.torrent) >= 2, "it still does"
        (node.downloads / "album" / "a.bin").write_bytes(b"mine")
        (node.downloads / "album" / "notes").write_bytes(b"mine")
        await node.stop()
        await node.start("--no-mdns", "--slots", "1")
        await node.ready()

        def cleared() -> bool:
            return not glob("*/*/*", root_dir=node.downloads / ".ariacluster")  # `Path.glob` fails if a folder vanishes

        await until(cleared, "nothing is left in staging")
        found = {path.name: path.read_bytes() for path in (node.downloads / "album").iterdir()}
        assert found == {"a.bin": b"mine", "b.bin": b"b" * 300_000, "notes": b"mine"}
