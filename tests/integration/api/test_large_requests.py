"""A request of the largest size doesn't keep a node's event loop busy."""

import asyncio
import json
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support import nodes

pytestmark = pytest.mark.integration

JSON = {"Content-Type": "application/json"}

MAX_CPU_S = 3.0
"""CPU seconds that a node may use before it answers another request."""


def rpc(method: str, *parameters: Any) -> tuple[str, Any]:
    return "/jsonrpc", {"jsonrpc": "2.0", "id": 1, "method": f"aria2.{method}", "params": parameters}


async def test_node_answers_during_large_requests(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        process = psutil.Process(node.process.pid)
        mirrors = [f"http://127.0.0.1:1/{number}?token=a" for number in range(64)]
        _, task = await node.post("/tasks", {"urls": mirrors, "paused": True})
        defaults = {"options": dict.fromkeys(map(str, range(20_000)), "1")}
        too_large = {"text": "http://a/b\n" * 1_000, "defaults": defaults}
        for path, body in (
            ("/tasks", {"url": "(http://a/b) " * 1_000_000}),
            ("/tasks/import", too_large),
            ("/tasks/import", {"text": "http://a/b\n" * 140, "defaults": defaults}),
            rpc("changeUri", task["id"], 1, ["x"] * 100_000, []),
            rpc("addUri", ["http://a/b"], {"dir": "a/" * 7_000_000}),
        ):
            request = asyncio.create_task(node.call("POST", path, json.dumps(body).encode(), JSON))
            while not request.done():
                before = process.cpu_times().user
                await node.get("/livez")
                assert process.cpu_times().user - before < MAX_CPU_S, path
            assert request.result()[0] in ((413,) if body is too_large else (200, 207, 400))
