"""Several nodes on one download folder, as with a network share, through kills and restarts."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes
from tests.support.servers import origin, tree
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 12_000_000
RATE = 800_000
"""File size in bytes, and bytes per second."""

LONG_TIMEOUT = ("--node-timeout", "60")
"""A node that starts slowly on a busy machine keeps its downloads."""


async def test_nodes_share_a_folder_through_kills_and_restarts(tmp_path: Path) -> None:
    share = tmp_path / "share"
    async with (
        origin.serving() as web,
        nodes.cluster(tmp_path / "nodes", 3, downloads=share, arguments=LONG_TIMEOUT) as cluster,
    ):
        paths = {}
        for number in range(6):
            path = f"/bytes/{SIZE}/{number}.bin"
            body = {
                "url": web.url(path, rate=RATE),
                "out": "same.bin" if number < 3 else f"{number}.bin",
                "node": cluster.nodes[number % 3].name,
                "options": {"split": "1"},
            }
            status, task = await cluster.nodes[0].post("/tasks", body)
            assert status == 201, task
            paths[task["id"]] = path

        async def under_way() -> bool:
            tasks = await cluster.tasks(list(paths))
            return all(task["completed_bytes"] > SIZE // 5 for task in tasks)

        await until(under_way, "every download has a part of its file")
        _, killed, stopped = cluster.nodes
        await killed.kill()
        await stopped.stop()
        for node in (killed, stopped):
            await node.start("--no-mdns", *LONG_TIMEOUT)
        for path in paths.values():
            web.throttle(path, 4 * RATE)
        tasks = await cluster.finished(list(paths))
        assert [(task["status"], task["attempt"], task["failures"]) for task in tasks] == [("completed", 1, [])] * 6
        for task in tasks:
            path = paths[task["id"]]
            assert await asyncio.to_thread(tree.sha256, cluster.path(task)) == web.sha256(path), task
            assert web.served[path] < SIZE + 4 * RATE, "the download resumed"
        names = {path.name for path in share.iterdir()} - {".ariacluster"}
        assert names == {"same.bin", "same.1.bin", "same.2.bin", "3.bin", "4.bin", "5.bin"}

        def staged() -> list[Any]:
            return list((share / ".ariacluster").glob("?" * 16 + "/*"))

        await until(lambda: not staged(), "no half-done file is left")
