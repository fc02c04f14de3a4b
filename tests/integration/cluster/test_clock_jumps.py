"""A clock that is set, or wrong from the start, sets no deadline."""

import asyncio
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from tests.integration.cluster.test_outdated_node import first_answer
from tests.support import nodes
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

HOUR_S = 3600

WITH_SETTABLE_CLOCK = """
import os, sys, time
link, real = sys.argv[sys.argv.index("--data") + 1] + ".clock", time.time_ns
time.time_ns = lambda: real() + (int(os.readlink(link)) * 10**9 if os.path.islink(link) else 0)
time.time = lambda: time.time_ns() / 1e9
"""

PROGRAM = nodes.patched(WITH_SETTABLE_CLOCK)


async def set_clock(node: Node, ahead_s: int) -> None:
    new = node.data.with_suffix(".new")
    await asyncio.to_thread(new.symlink_to, str(ahead_s))
    await asyncio.to_thread(new.replace, node.data.with_suffix(".clock"))


async def add(node: Node, url: str, /, **fields: Any) -> dict[str, Any]:
    status, task = await first_answer(lambda: node.post("/tasks", {"url": url, **fields}))
    assert status == 201, task
    return dict(task)


def hours_ahead(moment: str) -> int:
    return round((datetime.fromisoformat(moment).timestamp() - time.time()) / HOUR_S)


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 3])
async def test_one_wrong_clock_sets_no_deadline(tmp_path: Path, count: int) -> None:
    async with nodes.cluster(tmp_path, count, programs=[PROGRAM] * count) as cluster, origin.serving() as server:
        await cluster.nodes[0].call("PATCH", "/settings", {"retry_delay": 0.1})
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        later = datetime.fromtimestamp(time.time() + HOUR_S / 2, UTC).isoformat()
        scheduled = await add(leader, server.url("/bytes/10/scheduled"), not_before=later)
        done = await add(leader, server.url("/bytes/10/shared"))
        await cluster.finished([done["id"]])
        link = (await leader.post(f"/tasks/{done['id']}/share", {"expires_in": HOUR_S // 2}))[1]["url"]

        async def check(node: Node, name: str) -> None:
            task = await add(node, server.url(f"/bytes/10/{name}", fail=503, times=1), node=node.name)
            assert (await node.call("HEAD", "/" + link.split("/", 3)[3]))[0] == 200
            [task] = await cluster.finished([task["id"]])
            assert (task["status"], hours_ahead(task["created_at"])) == ("completed", 0)

        for node, ahead_s in ((follower, HOUR_S), (leader, HOUR_S), (leader, -HOUR_S)):
            await set_clock(node, ahead_s)
            await check(node, f"{node.name}{ahead_s}")
            await set_clock(node, 0)

        await follower.kill()
        await set_clock(follower, HOUR_S)
        await follower.start("--no-mdns")
        await check(follower, "restarted")
        assert (await cluster.tasks([scheduled["id"]]))[0]["status"] == "pending"

        for node in cluster.nodes:
            await set_clock(node, HOUR_S)
        assert (await cluster.finished([scheduled["id"]]))[0]["status"] == "completed"


async def test_lone_node_follows_its_clock_and_retries_at_once(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1, programs=[PROGRAM]) as cluster, origin.serving() as server:
        [node] = cluster.nodes
        await node.call("PATCH", "/settings", {"retry_delay": 300})
        task = await add(node, server.url("/bytes/10/busy", fail=503, times=1))

        async def has_failed() -> bool:
            return bool((await node.get("/history?kind=task_attempt_failed"))[1])

        await until(has_failed, "the first attempt fails")
        await set_clock(node, -HOUR_S)
        assert (await cluster.finished([task["id"]]))[0]["status"] == "completed"
        assert hours_ahead((await add(node, server.url("/bytes/10/next")))["created_at"]) == -1
