"""Real nodes survive a link that is no longer a valid URL once its password is encrypted."""

from pathlib import Path

import pytest

from ariacluster.client.events import EventStream
from ariacluster.protocol.events import Tasks
from tests.support import nodes
from tests.support.waiting import until

pytestmark = pytest.mark.integration

LINK = "http://[::1]@nas/film.mkv"

SAVES_OFTEN = "from ariacluster_node.raft import compaction; compaction.COMPACT_BYTES = 2_000; "
CHECKS_LITTLE = "from ariacluster.domain import task_validation; task_validation._url = lambda url, field: 'http'; "

CAREFUL = nodes.patched(SAVES_OFTEN)
CARELESS = nodes.patched(SAVES_OFTEN + CHECKS_LITTLE)
"""A node with lax validation, so that such links get into the log."""


def saved(node: nodes.Node) -> set[str]:
    return {path.name for path in node.data.glob("raft/*/snapshot-*") if path.suffix == ""}


async def test_odd_link_stops_no_node(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2, programs=[CARELESS, CAREFUL]) as cluster:
        careless, careful = cluster.nodes
        status, body = await careful.post("/tasks", {"url": LINK})
        assert (status, body["field"]) == (400, "url"), body
        assert await careful.get("/tasks") == (200, [])

        status, body = await careless.post("/tasks", {"url": LINK})
        assert status == 201, body
        task = body["id"]
        for node in cluster.nodes:
            async with EventStream([f"http://{node.address}"], topics=["tasks"]) as stream:
                await stream.watch([task])
                async for frame in stream:
                    if isinstance(frame, Tasks):
                        assert frame.tasks[0]["url"] == "http://[:***@nas/film.mkv"
                        break

        before = {node.name: saved(node) for node in cluster.nodes}
        for _ in range(20):
            status, body = await careful.post(
                "/tasks", {"url": f"http://one/{'x' * 500}", "paused": True, "force": True}
            )
            assert status == 201, body
        await until(
            lambda: all(saved(node) - before[node.name] for node in cluster.nodes), "both nodes have saved their tables"
        )

        async def tables_agree() -> bool:
            # The odd task is being retried, so it may change between the two requests.
            status, rows = await careless.get("/tasks?sort=name")
            return (status, len(rows)) == (200, 21) and await careful.get("/tasks?sort=name") == (status, rows)

        await until(tables_agree, "both nodes list the same tasks")
        for node in cluster.nodes:
            await node.kill()
        for node in cluster.nodes:
            await node.start("--no-mdns")
        await cluster.whole()
        for node in cluster.nodes:
            [row] = await cluster.tasks([task], by=node)
            assert row["url"] == "http://[:***@nas/film.mkv"
