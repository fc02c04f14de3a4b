"""The history of real nodes tells what went wrong, also after a recovery."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes
from tests.support.nodes import Node
from tests.support.waiting import until

pytestmark = pytest.mark.integration

AN_HOUR_FAST = """
import time
real = time.time_ns
time.time_ns = lambda: real() + 3600 * 10**9
"""


async def wait_for_event(node: Node, kind: str, text: str = "") -> dict[str, Any]:
    async def find() -> list[dict[str, Any]]:
        return [event for event in (await node.get(f"/history?kind={kind}"))[1] if text in event["text"]]

    return dict((await until(find, f"{kind} is recorded"))[0])


async def test_history_shows_incidents_and_survives_a_recovery(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, programs=[None, None, nodes.patched(AN_HOUR_FAST)]) as cluster:
        one, two, three = cluster.nodes
        await wait_for_event(one, "node_clock_wrong", "The clock of node3")

        async with three.keep_busy():
            (await three.aria2c()).kill()
        await asyncio.to_thread(two.downloads.rename, tmp_path / "unmounted")
        await wait_for_event(one, "node_aria2_crashed", "node3")
        await wait_for_event(one, "node_problem", str(two.downloads))
        await asyncio.to_thread((tmp_path / "unmounted").rename, two.downloads)
        await wait_for_event(one, "node_healthy", "node2")

        _, settings = await one.call("PATCH", "/settings", {"min_free": 10**15})
        await wait_for_event(one, "node_problem", "node1 takes no downloads: The disk")
        await one.call("PATCH", "/nodes/node1", {"download_limit": 50_000})
        await one.post("/nodes/node1/drain", {})
        _, before = await one.get("/history")

        await asyncio.gather(two.kill(), three.kill())

        async def has_noticed() -> bool:
            return "majority lost" in await one.process.text()

        await until(has_noticed, "node1 misses the others")
        assert (await one.get(f"/tasks/{'f' * 16}"))[0] == 503
        assert await one.recover() == 200

        await wait_for_event(one, "majority_restored", "node1")
        lost, recovered = await wait_for_event(one, "majority_lost"), await wait_for_event(one, "cluster_recovered")
        assert lost["at"] < recovered["at"]
        assert (await one.get("/history"))[1][-len(before) :] == before
        assert (await one.get("/settings"))[1] == settings
        _, node = await one.get("/nodes/node1")
        assert node["download_limit"] == 50_000
        assert node["status"].startswith("drain")
