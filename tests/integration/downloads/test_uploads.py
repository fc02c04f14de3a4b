"""Uploaded torrents and Metalinks on real nodes: replication, file selection and recovery."""

import asyncio
import base64
import os
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ariacluster.domain.task_spec import MAX_DOCUMENT
from tests.integration.downloads.test_multi_file_downloads import files_in, make
from tests.support import nodes
from tests.support.servers import nginx, torrent
from tests.support.servers.origin import serving
from tests.support.waiting import until

PIECE = 1 << 18

pytestmark = pytest.mark.integration


async def submit(node: nodes.Node, /, **task: str) -> tuple[int, Any]:
    return await node.post("/tasks", msgspec.json.encode(task), **{"Content-Type": "application/json"})


async def test_hybrid_torrent_is_downloaded_without_its_padding(tmp_path: Path) -> None:
    made = await asyncio.to_thread(make, tmp_path / "content")
    async with (
        nodes.cluster(tmp_path / "nodes", 1) as cluster,
        torrent.swarm(tmp_path / "content", tmp_path / "swarm", hybrid=True) as swarm,
    ):
        [node] = cluster.nodes
        status, task = await submit(node, url=swarm.torrent.magnet)
        assert status == 201, task
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["total_bytes"], len(done["files"])) == (
            "completed",
            swarm.torrent.total,
            len(made),
        )
        assert await asyncio.to_thread(files_in, node.downloads / "content") == made


async def test_torrent_behind_a_url_resumes_after_a_restart(tmp_path: Path) -> None:
    """The URL has no file extension, and the Content-Type is generic, too."""
    content = tmp_path / "disc.iso"
    await asyncio.to_thread(
        content.write_bytes, os.urandom(24 * PIECE)
    )  # more than the killed node's engine still fetches
    async with (
        nodes.cluster(tmp_path / "nodes", 1) as cluster,
        torrent.swarm(content, tmp_path / "swarm") as swarm,
        nginx.origin(tmp_path, tmp_path / "nginx") as untyped,
    ):
        [node] = cluster.nodes
        (tmp_path / "get").write_bytes(swarm.torrent.data)
        url = untyped.url("get")
        status, task = await node.post("/tasks", {"url": url, "dir": "some", "options": {"max-download-limit": "400K"}})
        assert status == 201, task

        async def completed() -> int:
            return int((await node.get(f"/tasks/{task['id']}"))[1]["completed_bytes"])

        async def half() -> bool:
            return await completed() > 6 * PIECE

        async def begun() -> int:
            return found if (found := await completed()) > PIECE else 0  # more than the .torrent has

        await until(half, "a part is here")
        await node.kill()
        await node.start()
        await node.ready()
        assert await until(begun, "it is resumed") > 3 * PIECE
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["attempt"], done["failures"]) == ("completed", 1, [])
        assert await asyncio.to_thread(files_in, node.downloads / "some") == {"disc.iso": content.read_bytes()}


@pytest.mark.slow
async def test_largest_uploads_run_on_any_node_and_survive_a_kill(tmp_path: Path) -> None:
    """aria2 has size limits of its own."""
    made = await asyncio.to_thread(make, tmp_path / "content")
    async with (
        nodes.cluster(tmp_path / "nodes", 2) as cluster,
        torrent.swarm(tmp_path / "content", tmp_path / "swarm") as swarm,
        serving() as origin,
    ):
        one, two = cluster.nodes
        entries = "".join(
            f"<file name='{n}.bin'><hash type='sha-256'>{origin.sha256(f'/bytes/400000/{n}')}</hash>"
            f"<url>{origin.url(f'/bytes/400000/{n}')}</url></file>"
            for n in "ab"
        )
        metalink = f"<metalink xmlns='urn:ietf:params:xml:ns:metalink'>{entries}</metalink>".encode().ljust(
            MAX_DOCUMENT
        )
        uploaded = base64.b64encode(torrent.padded(swarm.torrent.data, MAX_DOCUMENT)).decode()

        status, first = await submit(one, torrent=uploaded, dir="torrent", node=two.name)
        assert status == 201, first
        assert first["document"] == "torrent" and first["info_hash"] in swarm.torrent.magnet
        status, second = await submit(two, metalink=base64.b64encode(metalink).decode(), dir="metalink", node=one.name)
        assert status == 201, second
        status, problem = await two.post("/tasks", {"url": swarm.torrent.magnet})
        assert (status, problem["code"], problem["task"]) == (409, "duplicate", first["id"])
        done = await cluster.finished([first["id"], second["id"]])
        assert [task["status"] for task in done] == ["completed", "completed"], [task["failures"] for task in done]
        assert await asyncio.to_thread(files_in, two.downloads / "torrent") == made
        whole = {f"{n}.bin": origin.body(f"/bytes/400000/{n}") for n in "ab"}
        assert await asyncio.to_thread(files_in, one.downloads / "metalink") == whole

        kept = [{path.name for path in (node.data / "documents").iterdir()} for node in cluster.nodes]
        assert len(kept[0]) == 2 and kept[0] == kept[1]
        await two.kill()
        for path in (two.data / "documents").iterdir():
            path.unlink()  # as if its disk had lost them
        await two.start()
        await two.ready()

        async def is_back() -> bool:
            return {path.name for path in (two.data / "documents").iterdir()} == kept[0]

        await until(is_back, "it has fetched the documents of its tasks")
