"""Priorities, and the return of a lost node, with real nodes and aria2c."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes
from tests.support.nodes import Cluster
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 30_000_000
FILE = f"/bytes/{SIZE}/film.mkv"


async def wait_for_bytes(cluster: Cluster, task_id: str, count: int, *, attempt: int = 1) -> dict[str, Any]:
    async def find() -> list[dict[str, Any]]:
        tasks = await cluster.tasks([task_id])
        return [task for task in tasks if task["attempt"] >= attempt and task["completed_bytes"] >= count]

    return dict((await until(find, f"attempt {attempt} has {count} bytes"))[0])


@pytest.mark.smoke
@pytest.mark.medium
async def test_download_continues_from_the_larger_part_of_a_node_that_returns(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path) as cluster:
        web.throttle(FILE, 4_000_000)
        _, task = await cluster.nodes[0].post("/tasks", {"url": web.url(FILE), "options": {"split": "1"}})
        first = cluster.node((await wait_for_bytes(cluster, task["id"], 10_000_000))["node_name"])
        web.throttle(FILE, 20_000)
        await first.stop()
        await wait_for_bytes(cluster, task["id"], 1, attempt=2)
        await first.start("--no-mdns")
        await first.ready()
        await wait_for_bytes(cluster, task["id"], 9_000_000, attempt=3)
        web.throttle(FILE, None)
        [done] = await cluster.finished([task["id"]])
        assert await asyncio.to_thread(lambda: cluster.path(done).read_bytes() == web.body(FILE))
        assert web.served[FILE] < SIZE + 5_000_000


@pytest.mark.parametrize("count", [0, 2])
async def test_higher_priority_starts_before_tasks_that_are_queued_on_the_node(tmp_path: Path, count: int) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 1, slots=1) as cluster:
        [node] = cluster.nodes

        async def add(path: str, priority: str) -> str:
            return str((await node.post("/tasks", {"url": web.url(path), "priority": priority}))[1]["id"])

        async def is_queued(task_id: str) -> bool:
            return bool((await cluster.tasks([task_id]))[0]["status"] == "queued")

        web.throttle("/bytes/2000000/busy", 20_000)
        busy = await add("/bytes/2000000/busy", "normal")
        await wait_for_bytes(cluster, busy, 1)
        low = [await add(f"/bytes/1000/low{number}", "low") for number in range(6)]
        await until(lambda: is_queued(low[1]), "the node has tasks of low priority")
        await node.call("PATCH", f"/tasks/{low[1]}", {"priority": "high"})
        urgent = [await add(f"/bytes/1000/urgent{number}", "urgent") for number in range(count)]
        for task_id in urgent:
            await until(partial(is_queued, task_id), "the node has the urgent task")
        # The first report of new bytes may come from a round of the worker that began before these changes.
        for _ in range(2):
            await wait_for_bytes(cluster, busy, (await cluster.tasks([busy]))[0]["completed_bytes"] + 1)
        web.requests.clear()
        web.throttle("/bytes/2000000/busy", None)
        await cluster.finished(low + urgent)
        order = [Path(path).name for path in web.requests if "busy" not in path]
        assert order == [
            *(f"urgent{number}" for number in range(count)),
            "low1",
            "low0",
            "low2",
            "low3",
            "low4",
            "low5",
        ]
