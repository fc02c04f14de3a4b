"""Two machines want the same name, as two Raspberry Pis with the default host name do."""

import shlex
from pathlib import Path

import pytest

from tests.integration.cluster.test_reset_and_restore import run
from tests.integration.files.steps import add, ask, completed, download, stored_on, user_files
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access, pytest.mark.slow]


async def joined(cluster: Cluster, work: Path, name: str, host: Node) -> Node:
    cluster.nodes.append(node := Node("newcomer", work, host.cluster))
    node.name = name
    await node.start("--no-mdns", "--join", host.address)
    await node.ready()
    return node


async def name_of(node: Node) -> str:
    return (await ask(node, "GET", "/status"))["node"]["name"]


async def test_target_stays_the_first_node_with_its_name(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, names=["raspberrypi"]) as cluster, origin.serving() as web:
        [first] = cluster.nodes
        await ask(first, "PATCH", "/settings", {"deliver_to": "raspberrypi"})
        second = await joined(cluster, tmp_path, "raspberrypi", first)
        name = await name_of(second)
        assert name.startswith("raspberrypi-")
        await stored_on(await download(second, web.url("/bytes/10/a"), node=name), first)
        await until(lambda: not user_files(second.downloads), "only the first node has the file")

        await second.stop()
        await second.start("--no-mdns")
        await second.ready()
        assert await name_of(second) == name


async def test_new_machine_gets_the_name_and_the_files_when_the_dead_one_is_removed(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, names=["laptop", "pi", "nas"]) as cluster, origin.serving() as web:
        laptop, _, dead = cluster.nodes
        await ask(laptop, "PATCH", "/settings", {"deliver_to": "nas"})
        await dead.kill()
        await cluster.leader()
        waiting = await add(laptop, web.url("/bytes/10/a"))
        new = await joined(cluster, tmp_path, "nas", laptop)

        async def is_offline() -> bool:
            return not (await ask(laptop, "GET", "/nodes/nas/removal"))["online"]

        await until(is_offline, "the dead node is offline")
        await run(laptop, "node", "rm", "nas", "--yes")
        await stored_on(await completed(laptop, waiting), new)
        assert await name_of(new) == "nas"
        assert sorted(node["name"] for node in await ask(laptop, "GET", "/nodes")) == ["laptop", "nas", "pi"]


async def test_downloads_of_a_merged_node_stay_meant_for_it(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, names=["pi"]) as cluster, origin.serving() as web:
        [first] = cluster.nodes
        await download(first, web.url("/bytes/10/a"))
        cluster.nodes.append(second := Node("newcomer", tmp_path, first.cluster))
        second.name = "pi"
        await second.start("--no-mdns")
        await second.ready()
        task = await add(second, web.url("/bytes/10/b"), node="pi", deliver_to="pi", paused=True)
        invitation = await ask(first, "POST", "/cluster/invitations")
        await run(second, *shlex.split(invitation["command"])[1:], "--yes")
        await ask(first, "POST", f"/tasks/{task['id']}/resume")
        await completed(first, task)
        assert (list(user_files(first.downloads)), list(user_files(second.downloads))) == (["a"], ["b"])
