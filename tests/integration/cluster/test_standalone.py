"""A node without a leader accepts and runs downloads, and the cluster takes them over when it is back."""

import asyncio
import base64
import shutil
import signal
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.integration.files.steps import delete, gone, rot, stored_on
from tests.support import nodes
from tests.support.nodes import Node
from tests.support.servers import origin, torrent
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 6_000_000
SLOW = {"rate": 200_000}


async def add(node: Node, url: str, status: int, /, **fields: Any) -> str:
    answer, task = await node.post("/tasks", {"url": url, "options": {"split": "1"}, **fields})
    assert (answer, task.get("unsynced")) == (status, status == 202), task
    return str(task["id"])


async def shown(node: Node, task_id: str, status: str, *, min_bytes: int = 0) -> dict[str, Any]:
    """Wait until the node shows the task in this state, with this progress."""

    async def has_state() -> dict[str, Any] | None:
        try:
            answer, task = await node.get(f"/tasks/{task_id}")
        except aiohttp.ClientError:
            return None
        return task if answer == 200 and task["status"] == status and task["completed_bytes"] >= min_bytes else None

    task = await node.process.wait_until(has_state, f"{node.name} shows {task_id} as {status}")
    return dict(task or {})


async def is_alive(node: Node) -> bool:
    try:
        return (await node.get("/livez"))[0] == 200
    except aiohttp.ClientError:
        return False


async def rpc(node: Node, method: str, *params: Any) -> Any:
    return (await node.post("/jsonrpc", {"id": 1, "method": f"aria2.{method}", "params": params}))[1]


async def synced(node: Node) -> None:
    async def is_synced() -> bool:
        cluster = (await node.get("/cluster"))[1]
        return bool(cluster["leader"]) and not cluster["standalone"] and not cluster["unsynced_tasks"]

    await node.process.wait_until(is_synced, f"{node.name} has handed its changes over")


async def test_node_without_leader_downloads_and_hands_over_with_the_bytes(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path) as cluster, origin.serving() as server:
        alone, *others = cluster.nodes
        foreign = await add(alone, server.url("/bytes/10/foreign"), 201, paused=True)
        before = await add(alone, server.url(f"/bytes/{SIZE}/before", **SLOW), 201, node=alone.name)
        await shown(alone, before, "downloading")
        await asyncio.gather(*(node.kill() for node in others))

        # The first request arrives before the node knows that it is alone.
        small = await add(alone, server.url("/bytes/1000/small"), 202)
        running = await add(alone, server.url(f"/bytes/{SIZE}/running", **SLOW), 202)
        tagged = await add(alone, server.url("/bytes/10/tagged"), 202, tags={"gpu": "yes"})
        paused = (await rpc(alone, "addUri", [server.url(f"/bytes/{SIZE}/paused", **SLOW)]))["result"]
        removed = await add(alone, server.url("/bytes/10/removed"), 202)
        (tmp_path / "seeded").write_bytes(b"content")
        made = torrent.make_torrent(tmp_path / "seeded", server.url("/announce"))
        status, uploaded = await alone.post("/tasks", {"torrent": base64.b64encode(made.data).decode(), "paused": True})
        assert status == 202, uploaded
        (tmp_path / "other").write_bytes(b"other")
        encoded = base64.b64encode(torrent.make_torrent(tmp_path / "other", server.url("/announce")).data).decode()
        gid = (await rpc(alone, "addTorrent", encoded, [], {"pause": "true"}))["result"]
        assert (await rpc(alone, "remove", gid))["result"] == gid

        server.throttle(f"/bytes/{SIZE}/before", 10**9)
        await shown(alone, before, "completed")
        await shown(alone, small, "completed")
        async with (
            aiohttp.ClientSession() as session,
            session.get(f"http://{alone.address}/tasks/{small}/files/1") as got,
        ):
            assert await got.read() == server.body("/bytes/1000/small")
        assert "gpu=yes" in (await shown(alone, tagged, "pending"))["reason"]
        await shown(alone, paused, "downloading", min_bytes=1)
        assert (await rpc(alone, "pause", paused))["result"] == paused
        await shown(alone, removed, "completed")
        assert (await alone.call("DELETE", f"/tasks/{removed}?data=true"))[0] == 200
        assert (await alone.get(f"/tasks/{removed}"))[0] == 404
        await until(lambda: not (alone.downloads / "removed").exists(), "its file is deleted")
        for status, refusal in await asyncio.gather(
            alone.post(f"/tasks/{foreign}/resume"),
            alone.call("DELETE", f"/tasks/{foreign}"),
            alone.call("PATCH", "/settings", {"max_attempts": 2}),
        ):
            assert (status, refusal["code"]) == (503, "no_quorum")

        await shown(alone, running, "downloading", min_bytes=1_500_000)
        await alone.kill()
        await alone.start("--no-mdns")
        await alone.process.wait_until(lambda: is_alive(alone), "it serves")
        early = await add(alone, server.url("/bytes/10/early"), 202, headers=["Authorization: Bearer secret"])
        await shown(alone, running, "downloading", min_bytes=1_500_000)
        assert (await rpc(alone, "tellStatus", paused))["result"]["status"] == "paused"
        assert (await alone.get(f"/tasks/{removed}"))[0] == 404

        for node in others:
            await node.start("--no-mdns")
        await synced(alone)
        server.throttle(f"/bytes/{SIZE}/running", 10**9)
        other = others[0]
        for task_id in (before, small, running, early):
            task = await shown(other, task_id, "completed")
            assert (task["node_name"], task["attempt"], task["unsynced"]) == (alone.name, 1, False)
            assert cluster.path(task).stat().st_size == task["total_bytes"]
        assert server.served[f"/bytes/{SIZE}/running"] < SIZE + 1_400_000
        for task_id, state in (
            (paused, "paused"),
            (foreign, "paused"),
            (tagged, "pending"),
            (uploaded["id"], "paused"),
        ):
            await shown(other, task_id, state)
        assert (await other.get(f"/tasks/{removed}"))[0] == 404
        assert len((await other.get(f"/history?task={small}&kind=task_completed"))[1]) == 1


@pytest.mark.slow
async def test_task_that_both_sides_have_run_keeps_the_users_decisions_and_files(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2, slots=6) as cluster, origin.serving() as server:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        await nas.post(f"/nodes/{nas.name}/drain", {})
        paths = [f"/bytes/{SIZE}/{name}" for name in ("twice", "paused", "finished", "delivered", "changed", "rotten")]
        targets = [None, None, None, laptop.name, None, laptop.name]
        twice, paused, finished, delivered, changed, rotten = ids = [
            await add(laptop, server.url(path, **SLOW), 201, deliver_to=target)
            for path, target in zip(paths, targets, strict=True)
        ]
        for task_id in ids:
            await shown(laptop, task_id, "downloading", min_bytes=1)
        await nas.post(f"/nodes/{nas.name}/undrain")

        await laptop.process.signal_family(signal.SIGSTOP)
        for path in (paths[0], *paths[3:]):
            server.throttle(path, 10**9)
        for task_id in (twice, delivered, changed, rotten):
            state = "delivering" if task_id in (delivered, rotten) else "completed"
            assert (await shown(nas, task_id, state))["node_name"] == nas.name
        await nas.process.signal_family(signal.SIGSTOP)
        await laptop.kill()
        server.put(paths[4], bytes(SIZE))
        await laptop.process.signal_family(signal.SIGCONT)
        await laptop.start("--no-mdns")
        own_files = [cluster.path(await shown(laptop, task_id, "completed")) for task_id in (twice, delivered, changed)]
        assert own_files == [laptop.downloads / name for name in ("twice", "delivered", "changed")]
        broken = await shown(laptop, rotten, "completed")
        await rot(laptop, broken, cluster.path(broken), standalone=True)
        inodes = [file.stat().st_ino for file in own_files]
        assert (await laptop.post(f"/tasks/{paused}/pause"))[0] == 200
        server.throttle(paths[2], 10**9)
        await shown(laptop, finished, "completed")
        server.throttle(paths[2], 1)

        await nas.process.signal_family(signal.SIGCONT)
        await synced(laptop)
        lost = (await nas.get("/history?kind=task_lost"))[1]
        assert {event["node_name"] for event in lost} == {laptop.name}, "the NAS doesn't count its own pause as silence"
        for node in cluster.nodes:
            await shown(node, paused, "paused")
            assert (await shown(node, finished, "completed"))["node_name"] == laptop.name
            assert (await shown(node, twice, "completed"))["node_name"] == nas.name
        await stored_on({"id": twice}, nas, laptop)
        assert cluster.path(await stored_on({"id": delivered}, laptop)) == own_files[1]
        assert cluster.path(await stored_on(broken, laptop)).read_bytes() == server.body(paths[5])
        # The laptop checks its folder after a hand-over, and would delete the file of a losing attempt.
        await shown(laptop, await add(laptop, server.url("/bytes/10/later"), 201, node=laptop.name), "completed")
        await stored_on({"id": changed}, nas)
        assert [file.stat().st_ino for file in own_files] == inodes
        assert own_files[0].read_bytes() == server.body(paths[0])
        for task_id in (twice, delivered, changed):
            await delete(nas, {"id": task_id})
        await gone(*own_files)


@pytest.mark.slow
async def test_recovery_of_a_restored_single_voter_brings_back_the_later_tasks(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, origin.serving() as server:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        await asyncio.to_thread(shutil.copytree, nas.data, tmp_path / "backup")
        later = await add(laptop, "http://origin.invalid/later", 201, paused=True)
        await nas.kill()
        link = server.url("/bytes/10/alone", login=1)
        alone = await add(laptop, link, 202, paused=True, headers=["X-Token: secret"])
        assert (await rpc(laptop, "purgeDownloadResult")).get("result") == "OK", "although there is nothing to change"
        laptop.process.pause()
        await asyncio.to_thread(shutil.rmtree, nas.data)
        await asyncio.to_thread((tmp_path / "backup").rename, nas.data)
        await nas.start("--no-mdns")
        await nas.ready()
        assert await nas.recover() == 200
        laptop.process.resume()
        await shown(nas, later, "paused")
        await shown(nas, alone, "paused")
        await nas.post(f"/tasks/{alone}/resume")
        await shown(nas, alone, "completed")


@pytest.mark.slow
async def test_leader_finds_a_member_without_a_vote_that_has_recovered_the_cluster(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        at_home = await add(nas, "http://origin.invalid/home", 201, paused=True)
        await laptop.stop()
        nas.process.pause()  # A restart would make it ask all members.
        await laptop.start("--no-mdns")  # Without `--join`, it won't look for the other node.
        await shown(laptop, at_home, "paused")
        on_trip = await add(laptop, "http://origin.invalid/trip", 202, paused=True)

        async def has_recovered() -> bool:
            return await laptop.recover() == 200

        await until(has_recovered, "the recovery")
        nas.process.resume()
        await cluster.whole()
        await shown(nas, on_trip, "paused")
        await shown(laptop, at_home, "paused")
