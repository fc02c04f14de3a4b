"""Machines join a locked cluster with the command of an invitation, whether or not their node runs."""

import secrets
import shlex
from pathlib import Path
from typing import Any

import pytest

from tests.support import locked, nodes
from tests.support.cli import ariacluster, launch
from tests.support.nodes import Node
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]


async def test_invitation_works_on_a_running_node_a_removed_one_and_without_one(tmp_path: Path) -> None:
    name = f"test-{secrets.token_hex(4)}"
    nas, laptop = Node("nas", tmp_path, name), Node("laptop", tmp_path, name)

    async def ask_nas(method: str, path: str) -> Any:
        return (await nas.call(method, path, headers={"Authorization": f"Bearer {nas.token}"}))[1]

    async def invite() -> list[str]:
        invitation = await ask_nas("POST", "/cluster/invitations")
        return shlex.split(invitation["command"])[1:]

    async def online() -> list[str]:
        members = await ask_nas("GET", "/nodes")
        return [node["name"] for node in members if node["status"] != "offline"]

    await laptop.start("--no-mdns")
    await nas.start("--no-mdns", env=locked.SETTINGS)
    try:
        await nas.ready()
        await laptop.ready()
        await laptop.post("/tasks", {"url": "http://127.0.0.1:9/file", "paused": True})
        command = await invite()
        asked = await ariacluster(*command, url=laptop.address)
        assert asked.code == 1 and "joins that of nas" in asked.err and "--yes" in asked.err
        joined = await ariacluster(*command, "--yes", url=laptop.address)
        assert (joined.code, joined.out) == (0, "laptop is in one cluster with nas.\n"), joined.err
        assert len(await ask_nas("GET", "/tasks")) == 1

        assert (await ariacluster("node", "rm", "laptop", "--force", url=nas.address)).code == 0
        returned = await ariacluster(*await invite(), url=laptop.address)
        assert returned.code == 0, returned.err
        await laptop.stop()

        options = ["--name", "pi", "--data", str(tmp_path / "pi"), "--dir", str(tmp_path / "pi-files")]
        options += ["--bind", "127.0.0.1", "--no-mdns", "--no-ui", "--rpc-port", "0"]
        used = await ariacluster(*command, *options)
        assert used.code == 1 and "already used" in used.err
        new = await launch(*await invite(), *options)
        try:
            assert new.stdout and new.stderr
            assert await new.stdout.readline() == b"pi is in one cluster with laptop and nas.\n"
            await new.stderr.readuntil(b"node started")

            async def keeps_running() -> bool:
                return "pi" in await online()

            await until(keeps_running, "the new node is online")
        finally:
            new.terminate()
            await new.communicate()
    finally:
        await laptop.stop()
        await nas.stop()


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2])
async def test_invitation_moves_running_nodes_into_a_cluster_of_another_name(tmp_path: Path, count: int) -> None:
    async with nodes.cluster(tmp_path, names=["nas"]) as home, nodes.cluster(tmp_path, count) as other:
        command = shlex.split((await home.nodes[0].post("/cluster/invitations"))[1]["command"])[1:]
        joined = await ariacluster(*command, "--yes", "--data", str(other.nodes[0].data))
        assert joined.code == 0, joined.err
        await nodes.Cluster([*home.nodes, *other.nodes]).whole()
        # The last node starts with its old name, as a service does.
        await other.nodes[-1].stop()
        await other.nodes[-1].start("--no-mdns")
        await other.nodes[-1].ready()
        assert {(await node.get("/cluster"))[1]["name"] for node in other.nodes} == {home.nodes[0].cluster}


@pytest.mark.slow
async def test_stopped_node_needs_an_invitation_to_start_with_another_cluster_name(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, names=["nas"]) as home, nodes.cluster(tmp_path, names=["pi"]) as other:
        [nas], [pi] = home.nodes, other.nodes
        await pi.stop()
        pi.cluster = nas.cluster
        await pi.start("--no-mdns")
        assert await pi.process.wait() != 0
        invitation = (await nas.post("/cluster/invitations"))[1]
        await pi.start("--no-mdns", "--join", f"{nas.address}/{invitation['code']}")
        await nodes.Cluster([nas, pi]).whole()
