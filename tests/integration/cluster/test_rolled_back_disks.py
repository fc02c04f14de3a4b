"""A node returns with an older data folder, as after the rollback of a virtual machine, or its disk dies."""

import asyncio
import shutil
from base64 import b64encode
from pathlib import Path

import pytest

from ariacluster.domain.task_spec import digest_of
from tests.integration.files.steps import add, ask
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.nodes import Cluster, Node
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def add_paused(node: Node, name: str) -> None:
    await add(node, f"http://127.0.0.1:9/{name}", paused=True)


async def wait_for_list(node: Node, *names: str) -> None:
    async def has_them() -> bool:
        status, tasks = await node.get("/tasks?limit=1000")
        return status == 200 and {task["name"] for task in tasks} == set(names)

    await until(has_them, f"{node.name} lists {names}")


async def wait_for_problem(node: Node, code: str) -> list[str]:
    async def problems() -> list[str]:
        status = await ask(node, "GET", "/status")
        return status["problems"] if code in status["problem_codes"] else []

    return await until(problems, f"{node.name} has the problem {code}", timeout=30)


async def start(node: Node) -> None:
    await node.start("--no-mdns")
    await until((node.data / "running.json").exists, f"{node.name} serves")


async def kill(node: Node) -> None:
    await node.kill()
    (node.data / "running.json").unlink()


async def take_snapshot(node: Node) -> None:
    await kill(node)
    await asyncio.to_thread(shutil.copytree, node.data, node.data.with_name("snapshot"))
    await start(node)
    await node.ready()


async def roll_back(node: Node) -> None:
    await kill(node)
    await asyncio.to_thread(shutil.rmtree, node.data)
    node.data.with_name("snapshot").rename(node.data)
    await start(node)


async def roles(cluster: Cluster) -> list[Node]:
    """Return the nodes, the leader first."""
    leader = await cluster.leader()
    return sorted(cluster.nodes, key=lambda node: node is not leader)


async def recover(node: Node) -> None:
    ran = await ariacluster("cluster", "recover", "--yes", url=f"http://{node.address}")
    assert ran.code == 0, ran


async def test_rolled_back_voter_catches_up_under_the_same_leader(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 3) as cluster:
        leader, voter, third = await roles(cluster)
        await take_snapshot(voter)
        await add_paused(leader, "before")
        await wait_for_list(voter, "before")
        term = (await ask(leader, "GET", "/cluster"))["term"]
        await roll_back(voter)
        await wait_for_list(voter, "before")
        await third.kill()
        await add_paused(leader, "after")
        await wait_for_list(voter, "before", "after")
        assert (await ask(leader, "GET", "/cluster"))["term"] == term


DISK_THAT_HANGS = """
import pathlib, sys, time
from ariacluster_node.raft.store.wal import Write
marker, run = pathlib.Path(sys.argv[sys.argv.index("--data") + 1]).with_name("hangs"), Write._run
def wait_and_run(self):
    while marker.exists():
        time.sleep(0.05)
    time.sleep(0.2)
    run(self)
Write._run = wait_and_run
"""
"""The code of a node whose log is slow, and isn't written at all while a file `hangs` is beside its data folder."""


async def test_every_node_names_a_voter_that_does_not_catch_up(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 3, programs=[None, None, nodes.patched(DISK_THAT_HANGS)]) as cluster:
        leader, _, slow = cluster.nodes
        assert await cluster.leader() is leader
        slow.data.with_name("hangs").touch()
        await add_paused(leader, "link")
        for node in cluster.nodes:
            [problem] = await wait_for_problem(node, "cluster.node_problem")
            assert slow.name in problem
            assert (await ask(node, "GET", f"/nodes/{slow.name}"))["problem_code"] == "health.behind"
        slow.data.with_name("hangs").unlink()

        async def is_healthy() -> bool:
            return not (await ask(leader, "GET", "/status"))["problems"]

        await until(is_healthy, "the voter has caught up")


@pytest.mark.parametrize("asked", ["leader", "other"])
async def test_confirmed_link_survives_the_disk_of_the_only_voter(tmp_path: Path, asked: str) -> None:
    async with nodes.cluster(tmp_path, 2, programs=[None, nodes.patched(DISK_THAT_HANGS)]) as cluster:
        leader, other = cluster.nodes
        assert await cluster.leader() is leader
        await add_paused(leader if asked == "leader" else other, "link")
        await asyncio.gather(kill(other), kill(leader))
        await start(other)
        await wait_for_problem(other, "cluster.standalone")
        await recover(other)
        await wait_for_list(other, "link")


FETCHES_NO_DOCUMENTS = """
from ariacluster_node.tasks.document_replication import Documents
Documents._is_missing = lambda self, task: False
"""


async def test_uploaded_document_is_on_both_disks_once_it_is_confirmed(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2, programs=[None, nodes.patched(FETCHES_NO_DOCUMENTS)]) as cluster:
        leader, other = cluster.nodes
        assert await cluster.leader() is leader
        file = '<file name="a"><url>http://127.0.0.1:9/a</url></file>'
        document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{file}</metalink>'.encode()
        await ask(leader, "POST", "/tasks", {"metalink": b64encode(document).decode(), "paused": True})
        assert list(other.data.rglob(f"{digest_of(document)}*"))


async def test_rolled_back_node_without_the_vote_catches_up(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster:
        leader, other = await roles(cluster)
        await take_snapshot(other)
        await add_paused(leader, "link")
        await roll_back(other)
        await wait_for_list(other, "link")
        assert not (await ask(other, "GET", "/status"))["problems"]


COMPACTS_EARLY = """
import functools
from ariacluster_node import node
node.RaftConfig = functools.partial(node.RaftConfig, compact_entries=20)
"""


@pytest.mark.parametrize(("recovers", "meanwhile"), [("rolled back", 0), ("other", 5), ("rolled back", 50)])
async def test_two_lists_are_noticed_and_a_recovery_unites_them(tmp_path: Path, recovers: str, meanwhile: int) -> None:
    """The voter has the same term twice. With new links its log is as long as it was, and with many it is compacted."""
    async with nodes.cluster(tmp_path, 2, programs=2 * [nodes.patched(COMPACTS_EARLY)]) as cluster:
        leader, other = await roles(cluster)
        await take_snapshot(leader)
        await add_paused(leader, "forgotten")
        await wait_for_list(other, "forgotten")
        await ask(leader, "POST", "/tokens", {"name": "forgotten", "scope": "read"})
        await ask(leader, "PATCH", "/settings", {"torrent_nodes": "vpn=yes"})
        await kill(other)
        await roll_back(leader)
        await leader.ready()
        new = [f"new{number}" for number in range(meanwhile)]
        for name in new:
            await add_paused(leader, name)
        await start(other)
        for node in (leader, other):
            [problem] = await wait_for_problem(node, "cluster.diverged")
            assert "`ariacluster cluster recover`" in problem
            assert {member["offline_reason"] for member in await ask(node, "GET", "/nodes")} <= {"", "unreachable"}
            await add_paused(node, node.name)
        await recover(leader if recovers == "rolled back" else other)
        for node in (leader, other):
            await wait_for_list(node, "forgotten", *new, leader.name, other.name)
            assert (await ask(node, "GET", "/settings"))["torrent_nodes"] == "vpn=yes"
        await cluster.whole()


@pytest.mark.parametrize("recovers", ["rolled back", "other"])
async def test_required_tag_outlasts_a_later_edit_on_the_rolled_back_node(tmp_path: Path, recovers: str) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster:
        leader, other = await roles(cluster)
        await add_paused(leader, "secret")
        [task] = await ask(leader, "GET", "/tasks")
        path = f"/tasks/{task['id']}"
        await take_snapshot(leader)
        await cluster.whole()
        await ask(other, "PATCH", path, {"tags": {"vpn": "yes"}})
        await kill(other)
        await roll_back(leader)
        await leader.ready()
        await ask(leader, "PATCH", path, {"priority": "high"})
        await start(other)
        for node in (leader, other):
            await wait_for_problem(node, "cluster.diverged")
        await recover(leader if recovers == "rolled back" else other)
        await cluster.whole()

        async def has_both_edits() -> bool:
            found = await ask(other, "GET", path)
            return (found["tags"], found["priority"]) == ({"vpn": "yes"}, "high")

        await until(has_both_edits, "the newer version has the older one's tag")


async def test_node_that_is_rolled_back_to_the_time_of_its_vote_is_noticed(tmp_path: Path) -> None:
    """Both nodes then lead."""
    async with nodes.cluster(tmp_path, 2) as cluster:
        first, second = await roles(cluster)
        await take_snapshot(first)
        await cluster.whole()
        await first.stop()
        await add_paused(second, "forgotten")
        await asyncio.to_thread(shutil.rmtree, first.data)
        first.data.with_name("snapshot").rename(first.data)
        await start(first)
        for node in (first, second):
            await wait_for_problem(node, "cluster.diverged")
        await add_paused(first, "new")
        await recover(first)
        for node in (first, second):
            await wait_for_list(node, "forgotten", "new")
