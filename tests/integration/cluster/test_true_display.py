"""The status and the history of real nodes stay true while the cluster loses its leader and its majority."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest

from ariacluster.client.events import EventStream
from ariacluster.protocol.cluster_resources import HistoryEntry
from ariacluster.protocol.events import History, Provisional
from tests.integration.files.steps import ask, download, task_when
from tests.support import nodes
from tests.support.cli import ariacluster, launch
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.waiting import until

from .test_standalone import add, is_alive, shown, synced

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def history(node: Node, query: str) -> list[HistoryEntry]:
    return msgspec.convert((await node.get(f"/history?{query}"))[1], list[HistoryEntry])


async def test_lost_leader_comes_before_its_election(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        assert len({node["disk_id"] for node in (await leader.get("/nodes"))[1]}) == 1
        before = datetime.now(UTC)
        await leader.kill()
        survivor = cluster.living()[0]
        [lost] = await until(lambda: history(survivor, "kind=node_lost"), "the leader is lost")
        election, *_ = await history(survivor, "kind=leader_elected")
        assert before - timedelta(seconds=2) < lost.at < election.at
        lines = (await ariacluster("events", url=survivor.address)).out
        assert lines.index(lost.text) < lines.index(election.text)


async def test_node_without_leader_shows_its_events_once(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, origin.serving() as server:
        leader = await cluster.leader()
        [alone] = [node for node in cluster.nodes if node is not leader]
        await leader.kill()
        task = await add(alone, server.url("/bytes/10/alone"), 202)
        await shown(alone, task, "completed")
        entries = await history(alone, f"task={task}")
        assert (entries[0].kind, entries[-1].kind) == ("task_completed", "task_submitted")
        assert all(entry.provisional for entry in entries)
        first, last = await history(alone, "limit=2")
        assert first.provisional and not last.provisional and first.seq == last.seq
        assert not any(entry.provisional for entry in await history(alone, f"before={last.seq}"))

        await alone.kill()
        await alone.start("--no-mdns")
        await until(lambda: is_alive(alone), "the node is back")
        await shown(alone, task, "completed")
        assert [entry.kind for entry in await history(alone, f"task={task}")] == ["task_completed"]

        async with EventStream([f"http://{alone.address}"], topics=["history"], token=alone.token) as stream:
            while not isinstance(frame := await anext(stream), Provisional):
                pass
            assert ("task_completed", task) in [(entry.kind, entry.task) for entry in frame.entries]
            await leader.start("--no-mdns")
            provisional = frame.entries
            while not (isinstance(frame := await anext(stream), History) and frame.entry.task == task):
                provisional = frame.entries if isinstance(frame, Provisional) else provisional
            assert not provisional
        await synced(alone)
        [completed] = await history(alone, f"task={task}")
        assert (completed.kind, completed.provisional) == ("task_completed", False)


async def test_followed_events_print_a_download_without_leader_once(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, origin.serving() as server:
        leader = await cluster.leader()
        [alone] = [node for node in cluster.nodes if node is not leader]
        follower = await launch("events", "--follow", "--url", f"http://{alone.address}")
        try:
            assert follower.stdout
            await follower.stdout.readline()
            await leader.kill()
            await add(alone, server.url("/bytes/10/early"), 202)
            await follower.stdout.readuntil(b"downloaded early")
            await leader.start("--no-mdns")
            await synced(alone)
            await add(alone, server.url("/bytes/10/late"), 201, paused=True)
            assert b"early" not in await follower.stdout.readuntil(b"late was added")
        finally:
            follower.terminate()
            await follower.communicate()


async def test_download_is_not_shared_after_new_keys(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path) as cluster, origin.serving() as server:
        node = await cluster.leader()
        other = next(one for one in cluster.nodes if one is not node)
        task = await download(node, server.url("/bytes/100/shared.bin"))
        path = f"/tasks/{task['id']}"
        week = await ask(node, "POST", f"{path}/share", {"expires_in": 7 * 86_400})
        await ask(node, "POST", f"{path}/share", {"expires_in": 60})
        assert (await ask(node, "GET", path))["shared_until"] == week["expires_at"]

        await ask(node, "DELETE", f"/nodes/{other.name}?force=true")
        await task_when(node, task, lambda shown: shown["shared_until"] is None, "the links have ended")
        hour = await ask(node, "POST", f"{path}/share", {"expires_in": 3_600})
        assert (await ask(node, "GET", path))["shared_until"] == hour["expires_at"]
