"""A node that is behind decides nothing with its old state."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.support import nodes
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.waiting import guard

pytestmark = pytest.mark.integration

Answer = tuple[int, Any]


async def first_answer(ask: Callable[[], Awaitable[Answer]]) -> Answer:
    """Ask as early as possible, and again while the node says that it is unavailable."""
    async with asyncio.timeout(guard(90)):
        while True:
            with suppress(aiohttp.ClientError):
                if (answer := await ask())[0] < 500:
                    return answer
            await asyncio.sleep(0.01)


async def rpc(node: Node, method: str, *params: Any) -> Answer:
    return await node.post("/jsonrpc", {"id": 1, "method": f"aria2.{method}", "params": params})


async def test_starting_node_decides_with_the_current_state(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path) as cluster, origin.serving() as server:
        one, _, late = cluster.nodes
        await late.kill()

        def task(name: str, **fields: Any) -> dict[str, Any]:
            return {"url": server.url(f"/bytes/10/{name}"), "paused": True, **fields}

        settings = {"deliver_to": "node1", "delivery_rules": "kind=film: node2"}
        assert (await first_answer(lambda: one.call("PATCH", "/settings", settings)))[0] == 200
        assert (await rpc(one, "changeGlobalOption", {"dir": "films"}))[0] == 200
        waiting = (await one.post("/tasks", task("waiting", paused=False, tags={"place": "nowhere"})))[1]["id"]
        paused = (await one.post("/tasks", task("paused")))[1]["id"]

        await late.start("--no-mdns")
        named, default, ruled, unknown, batch, added, pause_all, uris, queue = await asyncio.gather(
            first_answer(lambda: late.post("/tasks", task("named", deliver_to="node2"))),
            first_answer(lambda: late.post("/tasks", task("default"))),
            first_answer(lambda: late.post("/tasks", task("ruled", tags={"kind": "film"}))),
            first_answer(lambda: late.post("/tasks", task("unknown", deliver_to="nobody"))),
            first_answer(lambda: late.post("/tasks/batch", {"tasks": [task("batch", deliver_to="node2")]})),
            first_answer(lambda: rpc(late, "addUri", [server.url("/bytes/10/added")], {"pause": "true"})),
            first_answer(lambda: rpc(late, "pauseAll")),
            first_answer(lambda: rpc(late, "getUris", paused)),
            first_answer(lambda: rpc(late, "tellWaiting", 0, 100, ["gid"])),
        )

        assert [body.get("deliver_to") for _, body in (named, default, ruled)] == ["node2", "node1", "node2"]
        assert (unknown[0], unknown[1]["field"]) == (400, "deliver_to")
        assert batch[1]["accepted"] == 1
        assert (added[0], pause_all[0], uris[0]) == (200, 200, 200)
        assert {"gid": paused} in queue[1]["result"]
        _, from_rpc = await one.get(f"/tasks/{added[1]['result']}")
        assert (from_rpc["dir"], from_rpc["deliver_to"]) == ("films", "node1")
        assert (await one.get(f"/tasks/{waiting}"))[1]["status"] == "paused"

        # Without a majority, the node can't know whether the task is still paused.
        await asyncio.gather(*(node.kill() for node in cluster.nodes if node is not late))

        async def is_alone() -> bool:
            return (await late.get("/readyz"))[0] == 503

        await late.process.wait_until(is_alone, "the node misses the others")
        refused = await asyncio.gather(
            late.post(f"/tasks/{paused}/share", {}),
            late.get(f"/tasks/{paused}/archive"),
            rpc(late, "pause", paused),
            rpc(late, "removeDownloadResult", paused),
            rpc(late, "unpause", waiting),
        )
        assert [status for status, _ in refused] == [503] * 5
