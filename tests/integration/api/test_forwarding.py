"""Real nodes forward requests that only one of them can handle."""

from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes
from tests.support.servers import nginx
from tests.support.waiting import until

pytestmark = pytest.mark.integration


SIZE = 8_000_000
RATE = 100_000
"""Bytes per second per connection: slow enough for the download to outlast the test."""


async def test_pieces_and_leadership_from_any_node(tmp_path: Path) -> None:
    served = tmp_path / "served"
    served.mkdir()
    (served / "slow.bin").write_bytes(bytes(SIZE))
    async with nginx.origin(served, tmp_path / "nginx") as web, nodes.cluster(tmp_path / "nodes", 3) as cluster:
        url = web.url("slow.bin", "slow", rate=RATE)
        leader = await cluster.leader()
        status, task = await leader.post("/tasks", {"url": url})
        assert status == 201, task

        async def live_details() -> list[dict[str, Any]]:
            answers = [await node.get(f"/tasks/{task['id']}/live") for node in cluster.nodes]
            known = [body for code, body in answers if code == 200 and body["running"] and body["files"]]
            return known if len(known) == 3 else []

        for known in await until(live_details, "every node returns its pieces"):
            assert known["piece_count"] >= 1 and known["files"][0]["length"] == SIZE
            assert known["files"][0]["path"] == "slow.bin"
            assert known["servers"][0]["uri"] == url
        heir, other = [node for node in cluster.nodes if node is not leader]
        status, body = await other.post("/cluster/transfer", {"node": heir.name})
        assert (status, body["leader"]["name"]) == (200, heir.name), body
        assert await cluster.leader() is heir
        status, body = await leader.post("/cluster/transfer", {"node": heir.name})
        assert (status, body["code"]) == (409, "conflict")
