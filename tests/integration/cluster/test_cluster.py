"""Three real nodes share downloads from nginx, FTP and BitTorrent while they are killed and restarted."""

import asyncio
import os
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers import ftp, nginx, origin, torrent, tree
from tests.support.waiting import until

pytestmark = pytest.mark.integration

MB = 1_000_000


async def submit(to: Node, url: str, **fields: Any) -> str:
    status, task = await to.post("/tasks", {"url": url, "force": True, **fields})
    assert status == 201, task
    return str(task["id"])


async def check_hash(cluster: Cluster, task: dict[str, Any], digest: str) -> None:
    assert task["status"] == "completed", (task["name"], task["reason"], task["failures"])
    assert await asyncio.to_thread(tree.sha256, cluster.path(task)) == digest, task["name"]


def published(cluster: Cluster) -> list[str]:
    """Return every file in the nodes' download folders, including staging folders but not markers and manifests."""
    return [
        str(Path(folder, name).relative_to(node.downloads))
        for node in cluster.nodes
        for folder, _, names in os.walk(node.downloads)  # skips folders that vanish meanwhile
        if Path(folder).parts[-2:] not in ((".ariacluster", "folder"), (".ariacluster", "manifests"))
        for name in names
    ]


@pytest.mark.smoke
async def test_three_nodes_share_the_downloads_and_finish_those_of_a_killed_leader(tmp_path: Path) -> None:
    paths = [f"/bytes/2000000/{number}.bin" for number in range(6)]
    async with origin.serving() as web, nodes.cluster(tmp_path, slots=2) as cluster:
        ids = [await submit(cluster.nodes[n % 3], web.url(path, rate=2_000)) for n, path in enumerate(paths)]

        async def everyone_downloads() -> bool:
            return len({task["node_name"] for task in await cluster.tasks(ids) if task["completed_bytes"]}) == 3

        await until(everyone_downloads, "every node downloads")
        leader = await cluster.leader()
        await leader.kill()
        for path in paths:
            web.throttle(path, None)
        for task in await cluster.finished(ids):
            await check_hash(cluster, task, web.sha256(task["url"]))
            assert task["node_name"] != leader.name


@pytest.mark.slow
async def test_sixty_downloads_over_three_nodes(tmp_path: Path) -> None:
    """Tasks of every kind are submitted to different nodes. All hashes match, and every node downloads a share."""
    content = await tree.cached_tree(58)
    small = content.near(3 * MB)
    async with (
        nodes.cluster(tmp_path / "nodes", mdns=True) as cluster,
        nginx.origin(content.folder, tmp_path / "nginx") as web,
        ftp.origin(content.folder, tmp_path / "ftp") as archive,
        torrent.swarm(content.path(small), tmp_path / "swarm") as swarm,
    ):
        expected: dict[str, str] = {}
        for number, file in enumerate(content.files):
            url = (
                web.url(file.name, "noranges")
                if number % 5 == 3
                else archive.url(file.name)
                if number % 5 == 4
                else web.url(file.name)
            )
            node = cluster.nodes[number % 3]
            expected[await submit(node, url, out=f"{number}-{file.name}", dir="mixed/deep")] = file.sha256
        expected[await submit(cluster.nodes[1], swarm.url, dir="by-url")] = small.sha256
        magnet = await submit(cluster.nodes[2], swarm.torrent.magnet, dir="by-magnet")
        # aria2 refuses a torrent that it already has, so the second task retries until the first is done.
        expected[magnet] = small.sha256

        tasks = await cluster.finished(list(expected))
        for task in tasks:
            await check_hash(cluster, task, expected[task["id"]])
        done_by = Counter(task["node_name"] for task in tasks)
        assert set(done_by) == {"node1", "node2", "node3"}, done_by
        assert min(done_by.values()) >= 5, done_by
        staged = [name for name in published(cluster) if name.startswith(".ariacluster/")]
        assert staged == [], "nothing is left in staging"
        assert len(published(cluster)) == len(expected), "nothing is there twice"
        totals = [(await node.get("/status"))[1]["tasks_by_status"] for node in cluster.nodes]
        assert all(total == totals[0] for total in totals), "all nodes agree"


@pytest.mark.slow
async def test_leader_killed_while_downloads_run(tmp_path: Path) -> None:
    """A new leader dispatches the rest, other nodes finish the dead node's downloads, and the old leader rejoins."""
    content = await tree.cached_tree(30, total=60 * MB, largest=8 * MB, seed=2)
    async with (
        nodes.cluster(tmp_path / "nodes") as cluster,
        nginx.origin(content.folder, tmp_path / "nginx") as web,
    ):
        leader = await cluster.leader()
        others = [node for node in cluster.nodes if node is not leader]
        expected = {
            await submit(cluster.nodes[number % 3], web.url(file.name, "slow", rate=150_000)): file.sha256
            for number, file in enumerate(content.files)
        }

        async def everyone_downloads() -> bool:
            at_work = Counter(t["node_name"] for t in await cluster.tasks(list(expected)) if t["progress"] > 0)
            return len(at_work) == 3

        await until(everyone_downloads, "every node downloads")
        aria2_processes = {node.name: (await node.aria2c()).pid for node in others}
        leader_aria2 = await leader.aria2c()
        on_others = {
            t["id"]: t["attempt"]
            for t in await cluster.tasks(list(expected))
            if t["status"] == "downloading" and t["node_name"] != leader.name
        }
        assert on_others

        await leader.kill()
        assert await cluster.leader() in others
        extra = content.near(1 * MB)
        expected[await submit(others[0], web.url(extra.name), out="extra.bin")] = extra.sha256
        await until(lambda: not leader_aria2.is_running(), "no aria2c outlives its node")
        assert {node.name: (await node.aria2c()).pid for node in others} == aria2_processes, "no aria2c was restarted"

        tasks = await cluster.finished(list(expected))
        for task in tasks:
            await check_hash(cluster, task, expected[task["id"]])
            assert task["node_name"] != leader.name or not task["failures"], "it was complete there before the kill"
        for task in tasks:
            if task["id"] in on_others:
                assert task["attempt"] == on_others[task["id"]], "a running download was taken from a living node"
        assert not [node for node in others if "aria2 exited" in await node.process.text()]
        assert any(f["kind"] == "lost" for t in tasks for f in t["failures"]), "nothing was running on the leader"

        await leader.start("--no-mdns")
        await cluster.whole()
        back = await submit(leader, web.url(extra.name), out="after.bin", node=leader.name)
        [task] = await cluster.finished([back])
        await check_hash(cluster, task, extra.sha256)
        assert task["node_name"] == leader.name
        await until(lambda: not list((leader.downloads / ".ariacluster").glob("?" * 16 + "/*")), "no junk is left")


async def test_all_restarted_at_once(tmp_path: Path) -> None:
    """After `kill -9` of all three nodes, the state is unchanged and partial downloads resume."""
    work = tmp_path / "content"
    files = [await asyncio.to_thread(tree.write_file, work / f"large-{n}.bin", 24 * MB) for n in range(3)]
    async with nodes.cluster(tmp_path / "nodes") as cluster, nginx.origin(work, tmp_path / "nginx") as web:
        expected = {
            await submit(cluster.nodes[0], web.url(file.name, "slow", rate=400_000), options={"split": 4}): file.sha256
            for file in files
        }
        gone = await submit(cluster.nodes[1], web.url("never.bin"), max_attempts=1)
        await cluster.finished([gone])

        async def half_done() -> bool:
            return all(30 < t["progress"] < 80 for t in await cluster.tasks(list(expected)))

        await until(half_done, "each is half done")
        before = {t["id"]: t for t in await cluster.tasks([*expected, gone])}
        for node in cluster.nodes:
            node.process.kill()
        for node in cluster.nodes:
            await node.process.wait()
        for node in cluster.nodes:
            await node.start("--no-mdns")
        await cluster.whole()

        after = {t["id"]: t for t in await cluster.tasks([*expected, gone])}
        assert after.keys() == before.keys()
        assert after[gone]["status"] == "failed"
        tasks = await cluster.finished(list(expected))
        for task in tasks:
            await check_hash(cluster, task, expected[task["id"]])
            assert task["node_id"] == before[task["id"]]["node_id"], "a half-done download left its bytes"
        for file in files:
            sent = await web.bytes_sent(f"/slow/{file.name}")
            # Bytes in flight on a broken connection count too, and aria2 saves its control file only once a second.
            assert file.size <= sent <= file.size + 6 * MB, f"{file.name}: {sent} bytes for {file.size}"
