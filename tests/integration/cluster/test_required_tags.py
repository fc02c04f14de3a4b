"""Tasks that require a tag never touch a node without it: people route downloads through a VPN by tags."""

from pathlib import Path

import pytest

from tests.support import nodes
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 6_000_000


async def test_download_follows_its_tag_from_node_to_node_without_a_restart(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", 2) as cluster, serving() as origin:
        one, two = cluster.nodes
        path = f"/bytes/{SIZE}/a"
        request = {"url": origin.url(path, rate=600_000), "tags": {"vpn": "yes"}, "options": {"split": "1"}}
        _, added = await one.post("/tasks", request)

        async def task_is(status: str, progress: float = 0) -> bool:
            [task] = await cluster.tasks([added["id"]])
            return bool(task["status"] == status and task["progress"] >= progress)

        [waiting] = await cluster.tasks([added["id"]])
        assert "`ariacluster node set NODE --tag vpn=yes`" in waiting["reason"]
        await one.call("PATCH", f"/nodes/{two.name}", {"tags": {"vpn": "yes"}})
        await until(lambda: task_is("downloading", progress=40), "it runs on the node with the tag")

        await one.call("PATCH", f"/nodes/{two.name}", {"tags": {"vpn": None}})
        await until(lambda: task_is("pending"), "it has left the node without the tag")

        origin.throttle(path, None)
        await two.call("PATCH", f"/nodes/{one.name}", {"tags": {"vpn": "yes"}})
        [done] = await cluster.finished([added["id"]])
        assert (done["status"], done["node_name"]) == ("completed", one.name)
        assert origin.served[path] < 1.3 * SIZE, "the data was handed off"


@pytest.mark.slow
async def test_download_leaves_a_node_that_restarts_without_its_tag(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", 2) as cluster, serving() as origin:
        one, two = cluster.nodes
        await two.stop()
        await two.start("--no-mdns", "--tag", "vpn=yes")
        await cluster.whole()
        paths = [f"/bytes/{SIZE}/{n}" for n in range(3)]
        ids = []
        for path in paths:
            url = origin.url(path, rate=300_000)
            status, task = await one.post("/tasks", {"url": url, "tags": {"vpn": "yes"}, "options": {"split": "1"}})
            assert status == 201, task
            ids.append(task["id"])

        async def half_done() -> bool:
            return all(task["progress"] > 40 for task in await cluster.tasks(ids))

        await until(half_done, "they are half done")
        await two.kill()
        before = origin.requests.copy()
        await two.start("--no-mdns")
        await cluster.whole()

        async def taken_back() -> bool:
            return all(task["status"] == "pending" for task in await cluster.tasks(ids, by=one))

        await until(taken_back, "no node is eligible")
        for task in await cluster.tasks(ids):
            assert task["reason"].startswith("No node has the tag vpn=yes.")
        assert origin.requests == before, "the node without the tag asked the server"

        for path in paths:
            origin.throttle(path, None)
        await one.stop()
        await one.start("--no-mdns", "--tag", "vpn=yes")
        await cluster.whole()
        done = await cluster.finished(ids)
        assert {(task["status"], task["node_name"]) for task in done} == {("completed", one.name)}
        assert all(origin.served[path] < 1.5 * SIZE for path in paths), "the data was handed off"
