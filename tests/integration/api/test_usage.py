"""Statistics, data caps and notifications on real nodes."""

from pathlib import Path

import pytest

from tests.integration.files.steps import download
from tests.support import nodes, ports
from tests.support.fakes.notification_sender import webhook
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration


async def test_notifications_and_statistics_survive_the_leader(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path) as cluster, serving() as origin, webhook() as (address, texts):
        leader = await cluster.leader()
        first, second = (node for node in cluster.nodes if node is not leader)
        await first.call("PATCH", "/settings", {"notify": f"http://{address}/hook", "notify_on": "task_completed"})
        await first.post("/tasks", {"url": origin.url("/bytes/1000/a.bin"), "node": first.name})
        await until(lambda: texts, "the first notification arrives")
        await leader.kill()
        await cluster.leader()
        await first.post("/tasks", {"url": origin.url("/bytes/234/b.bin"), "node": second.name})
        await until(lambda: "b.bin" in texts[-1], "the second notification arrives")
        # The first event comes again if the leader died before it had recorded it as sent.
        assert list(dict.fromkeys("\n".join(texts).splitlines())) == [
            f"{first.name} downloaded a.bin.",
            f"{second.name} downloaded b.bin.",
        ]
        _, statistics = await second.get("/statistics")
        counts = {name: count for day in statistics["days"] for name, count in day["nodes"].items()}
        assert counts == {first.name: 1000, second.name: 234}

        async def have_both_speeds() -> bool:
            return all([len((await node.get("/statistics/speeds"))[1]["nodes"]) == 2 for node in (first, second)])

        await first.post("/tasks", {"url": origin.url("/bytes/1/c.bin"), "node": first.name})
        await until(have_both_speeds, "leader and follower know the speeds of the shortest downloads")


async def test_speed_is_zero_as_soon_as_the_download_is_paused(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, serving() as origin:
        [node] = cluster.nodes
        _, task = await node.post("/tasks", {"url": origin.url("/bytes/80000000/large.bin", rate=200_000)})

        async def speed() -> int:
            return int((await node.get("/status"))[1]["download_speed"])

        async def has_dropped() -> bool:
            assert await speed() == 0
            *earlier, last = (await node.get("/statistics/speeds"))[1]["download_speeds"]
            return any(earlier) and not last

        await until(speed, "it downloads")
        await node.post(f"/tasks/{task['id']}/pause")
        await until(has_dropped, "the history shows the download and its end")


async def test_download_stops_at_the_data_cap_and_continues_without_it(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, serving() as origin:
        [node] = cluster.nodes
        await node.call("PATCH", "/settings", {"data_cap": "100 kB"})
        path = "/bytes/8000000/large.bin"
        _, task = await node.post(
            "/tasks", {"url": origin.url(path), "options": {"max-download-limit": "100K", "split": "1"}}
        )

        async def is_stopped() -> bool:
            (_, now), (_, live) = await node.get(f"/tasks/{task['id']}"), await node.get(f"/tasks/{task['id']}/live")
            return "health.data_cap" in str(now["reason_values"]) and not live["running"]

        await until(is_stopped, "the download waits because of the cap")
        await node.call("PATCH", f"/tasks/{task['id']}", {"options": {"max-download-limit": None}})
        await node.call("PATCH", "/settings", {"data_cap": None})
        [done] = await cluster.finished([task["id"]])
        assert cluster.path(done).read_bytes() == origin.body(path)


@pytest.mark.slow
async def test_recovered_cluster_sends_what_the_dead_leader_could_not(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, serving() as origin:
        leader = await cluster.leader()
        [other] = [node for node in cluster.nodes if node is not leader]
        port = ports.free_port()
        await leader.call("PATCH", "/settings", {"notify": f"http://127.0.0.1:{port}/hook"})
        await download(other, origin.url("/bytes/10/a.bin"), node=other.name)
        await leader.kill()
        async with webhook(port) as (_, texts):

            async def is_recovered() -> bool:
                return await other.recover() == 200

            await until(is_recovered, "the cluster is recovered")
            await until(lambda: f"{other.name} downloaded a.bin." in "".join(texts), "the notification arrives")
