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


async def test_only_the_selected_files_of_a_torrent_count(tmp_path: Path) -> None:
    """The size follows the selection. During the download, it is that of the pieces with the selected files."""
    made = await asyncio.to_thread(make, tmp_path / "content")
    some = {name: made[name] for name in ("a.bin", "b.bin")}
    async with (
        nodes.cluster(tmp_path / "nodes", 2) as cluster,
        torrent.swarm(tmp_path / "content", tmp_path / "swarm") as swarm,
    ):
        one, two = cluster.nodes
        uploaded = base64.b64encode(swarm.torrent.data).decode()
        task: dict[str, Any] = {"torrent": uploaded, "paused": True, "node": two.name, "dir": "some"}
        for wanted, sentence in (("2-4", "from 1 to 3"), ("3-1", "such as 1,3-5")):
            status, problem = await one.post("/tasks", {**task, "options": {"select-file": wanted}})
            assert (status, problem["field"]) == (400, "options.select-file"), problem
            assert sentence in problem["detail"]
        status, first = await one.post("/tasks", {**task, "options": {"select-file": "2"}})
        assert (status, first["total_bytes"]) == (201, len(made["b.bin"]))
        path = f"/tasks/{first['id']}"

        status, changed = await two.call("PATCH", path, {"options": {"select-file": "1-2"}})
        assert (status, changed["total_bytes"]) == (200, sum(map(len, some.values())))
        status, problem = await two.call("PATCH", path, {"options": {"select-file": "4"}})
        assert status == 400, problem
        assert (await one.get(path))[1]["total_bytes"] == changed["total_bytes"]

        await two.call("PATCH", path, {"options": {"select-file": "1", "max-download-limit": "100K"}})
        await one.post(f"{path}/resume")

        async def begun() -> bool:
            _, task = await one.get(path)
            assert task["status"] != "completed", "it is slow enough to be changed while it runs"
            return bool(task["completed_bytes"])

        await until(begun, "it is downloading")
        assert (await one.get(path))[1]["total_bytes"] == 700_001, "the file, not its three pieces"
        await two.call("PATCH", path, {"options": {"select-file": "1-2", "max-download-limit": None}})
        [done] = await cluster.finished([first["id"]])
        assert done["status"] == "completed", done["failures"]
        assert done["total_bytes"] == changed["total_bytes"]
        assert await asyncio.to_thread(files_in, two.downloads / "some") == some


async def submit(node: nodes.Node, /, **task: str) -> tuple[int, Any]:
    return await node.post("/tasks", msgspec.json.encode(task), **{"Content-Type": "application/json"})


@pytest.mark.parametrize("how", ["torrent", "url", "magnet"])
async def test_hybrid_torrent_is_downloaded_without_its_padding(tmp_path: Path, how: str) -> None:
    made = await asyncio.to_thread(make, tmp_path / "content")
    async with (
        nodes.cluster(tmp_path / "nodes", 1) as cluster,
        torrent.swarm(tmp_path / "content", tmp_path / "swarm", hybrid=True) as swarm,
        nginx.origin(tmp_path, tmp_path / "nginx") as origin,
    ):
        [node] = cluster.nodes
        (tmp_path / "hybrid.torrent").write_bytes(swarm.torrent.data)
        if how == "torrent":
            status, task = await submit(node, torrent=base64.b64encode(swarm.torrent.data).decode())
            assert task["total_bytes"] == swarm.torrent.total
        else:
            status, task = await submit(
                node, url=swarm.torrent.magnet if how == "magnet" else origin.url("hybrid.torrent")
            )
        assert status == 201, task
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["total_bytes"], len(done["files"])) == (
            "completed",
            swarm.torrent.total,
            len(made),
        )
        assert await asyncio.to_thread(files_in, node.downloads / "content") == made


@pytest.mark.parametrize("typed", [True, False])
async def test_torrent_behind_a_url_resumes_after_a_restart(tmp_path: Path, typed: bool) -> None:
    """The URL has no file extension, and the Content-Type may be generic, too."""
    content = tmp_path / "disc.iso"
    await asyncio.to_thread(
        content.write_bytes, os.urandom(24 * PIECE)
    )  # more than the killed node's engine still fetches
    async with (
        nodes.cluster(tmp_path / "nodes", 1) as cluster,
        torrent.swarm(content, tmp_path / "swarm") as swarm,
        serving() as origin,
        nginx.origin(tmp_path, tmp_path / "nginx") as untyped,
    ):
        [node] = cluster.nodes
        (tmp_path / "get").write_bytes(swarm.torrent.data)
        url = origin.put("/get", swarm.torrent.data, "application/x-bittorrent") if typed else untyped.url("get")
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
