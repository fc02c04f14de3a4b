"""Membership changes on real nodes: voters, removal, and a lost log."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

from tests.support.nodes import Cluster, Node, cluster
from tests.support.waiting import until


async def roles(node: Node) -> dict[str, str]:
    """Return the roles by node name, as `node` reports them."""
    _, nodes = await node.get("/nodes")
    return {one["name"]: one["role"] for one in nodes}


async def voting(made: Cluster, names: str) -> None:
    """Wait until every running node reports exactly these nodes (by number) as voters or leader."""
    wanted = sorted(f"node{number}" for number in names)

    async def agreed() -> bool:
        known = [await roles(node) for node in made.living()]
        return all(sorted(name for name, role in one.items() if role != "learner") == wanted for one in known)

    await until(agreed, f"{wanted} vote")


async def another(made: Cluster, work: Path, number: int) -> Node:
    """Start one more node, with all running nodes as peers."""
    node = Node(f"node{number}", work, made.nodes[0].cluster)
    await node.start("--no-mdns", *(word for known in made.living() for word in ("--join", known.address)))
    made.nodes.append(node)
    await node.ready()
    return node


async def is_removed(by: Node, name: str, *, force: bool = False) -> tuple[int, Any]:
    return await by.call("DELETE", f"/nodes/{name}{'?force=true' if force else ''}")


async def test_lists_come_from_the_environment_and_the_config_file(tmp_path: Path) -> None:
    """Docker Compose names the nodes to join in this way."""
    (file := tmp_path / "node.toml").write_text('allow_host = ["downloads.example"]')
    async with cluster(tmp_path, 1) as made:
        [first] = made.nodes
        node = Node("node2", tmp_path, first.cluster)
        await node.start("--no-mdns", "--config", str(file), env={"ARIACLUSTER_JOIN": first.address})
        made.nodes.append(node)
        await node.ready()
        assert (await node.get("/status"))[1]["cluster"]["leader"]["name"] == first.name
        headers = {"Host": "downloads.example", "Authorization": f"Bearer {node.token}"}
        assert (await node.call("GET", "/status", headers=headers))[0] == 200


async def test_learner_replaces_a_removed_dead_voter(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        await another(made, tmp_path, 4)
        await voting(made, "123")
        leader = await made.leader()
        dead = next(node for node in made.nodes[:3] if node is not leader)
        status, problem = await is_removed(leader, dead.name)
        assert (status, problem["code"]) == (409, "conflict")
        await dead.kill()

        async def offline() -> bool:
            # The status follows the node's reports. A removal also checks its Raft connection, which may close a moment later.
            _, node = await leader.get(f"/nodes/{dead.name}")
            _, removal = await leader.get(f"/nodes/{dead.name}/removal")
            return node["status"] == "offline" and not removal["online"]

        await until(offline, f"{dead.name} is offline")
        status, text = await is_removed(leader, dead.name)
        assert status == 200, text
        assert dead.name in text["message"]
        await voting(made, "1234".replace(dead.name[-1], ""))
        # Restarted with its old data, it stays out, and becomes a cluster of its own.
        await dead.start("--no-mdns")
        await dead.ready()

        async def is_alone() -> bool:
            status, nodes = await dead.get("/nodes")
            return status == 200 and [(one["name"], one["role"]) for one in nodes] == [(dead.name, "leader")]

        await until(is_alone, f"{dead.name} is alone")
        assert dead.name not in await roles(leader)


async def test_removed_leader_transfers_leadership(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        await voting(made, "123")
        old = await made.leader()
        assert (await is_removed(old, old.name, force=True))[0] == 200
        left = [node for node in made.nodes if node is not old]

        async def gone() -> bool:
            known = [await roles(node) for node in left]
            return all(sorted(one.values()) == ["leader", "learner"] and old.name not in one for one in known)

        await until(gone, "two are left, and one of them leads")


async def test_node_with_a_lost_log_rejoins_only_as_a_new_node(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        await voting(made, "123")
        leader = await made.leader()
        lost = next(node for node in made.nodes if node is not leader)
        _, before = await leader.get(f"/nodes/{lost.name}")
        assert await lost.stop() == 0
        shutil.rmtree(lost.data / "raft")
        await lost.start("--no-mdns")
        assert await lost.process.wait() == 1
        assert "log of this node" in await lost.process.text()
        assert (await is_removed(leader, before["id"], force=True))[0] == 200
        shutil.rmtree(lost.data)
        await lost.start("--no-mdns", "--join", leader.address)
        await lost.ready()
        await voting(made, "123")
        _, after = await leader.get(f"/nodes/{lost.name}")
        assert after["id"] != before["id"]
        for node in made.nodes:
            rejections = [line for line in (await node.process.text()).splitlines() if "peer rejected" in line]
            assert not rejections, "\n".join(rejections)


async def test_three_new_nodes_survive_their_first_one_as_soon_as_they_are_ready(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1) as made:
        await asyncio.gather(another(made, tmp_path, 2), another(made, tmp_path, 3))
        await made.nodes[0].kill()
        await made.leader()
