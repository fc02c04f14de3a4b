"""Files reach other real nodes over the LAN, and stay available when nodes die."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from ariacluster_node.peers.status_report import OFFLINE_AFTER_S
from tests.integration.downloads.test_files import fetch
from tests.integration.files.steps import stored_on
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 12_000_000
BIG = f"/bytes/{SIZE}/big.bin"


async def add(node: nodes.Node, url: str, /, **fields: Any) -> Any:
    status, task = await node.post("/tasks", {"url": url, "options": {"split": "1"}, **fields})
    assert status == 201, task
    return task


@pytest.mark.smoke
async def test_file_is_downloaded_once_for_all_nodes(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 3) as cluster:
        first, second, third = cluster.nodes
        web.throttle(BIG, 400_000)
        task = await add(first, web.url(BIG), copies="all", checksum=f"sha-256={web.sha256(BIG)}")

        async def is_spreading() -> bool:
            [found] = (await first.get("/tasks"))[1]
            return [0 < one["completed_bytes"] < SIZE for one in (found, *found["transfers"])] == [True] * 3

        await until(is_spreading, "the copies follow the download")
        web.throttle(BIG, None)
        task = await stored_on(task, *cluster.nodes)
        assert all((node.downloads / "big.bin").read_bytes() == web.body(BIG) for node in cluster.nodes)
        assert (web.served[BIG], task["stored_bytes"]) == (SIZE, 3 * SIZE)

        url = web.put("/model", b"old")
        ran = await ariacluster(
            "add", url, "--node", third.name, "--deliver-to", first.name, "--watch", url=f"http://{first.address}"
        )
        assert (ran.code, ran.out.split()[-1]) == (0, f"{first.name}:{first.downloads}/model"), ran
        await until(lambda: not (third.downloads / "model").exists(), "the file has left the first node")

        again = await add(first, url, node=second.name)
        assert again["source"]
        await stored_on(again, second)
        assert ((second.downloads / "model").read_bytes(), web.served["/model"]) == (b"old", 3)

        ran = await ariacluster("add", url, "--copies", "1", "-o", "json", url=f"http://{first.address}")
        assert [(one["id"], one["copies"]) for one in json.loads(ran.out)] == [(again["source"], 1)]

        web.put("/model", b"new")
        await stored_on(await add(first, url, node=third.name), third)
        assert (third.downloads / "model").read_bytes() == b"new"

        (third.downloads / "model").unlink()
        await stored_on(await add(first, url, node=first.name, out="last", force=True), first)
        assert ((first.downloads / "last").read_bytes(), web.served["/model"]) == (b"new", 9)


async def test_files_of_lost_node_are_replaced_and_deleted_when_it_returns(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 3) as cluster:
        first, second, third = cluster.nodes
        url = web.url("/bytes/500000/f")
        await first.call("PATCH", f"/nodes/{first.name}", {"upload_limit": 250_000})
        began = time.monotonic()
        task = await add(first, url, node=first.name, deliver_to=second.name, copies=2)
        await stored_on(task, first, second)
        assert time.monotonic() - began > 1.7, "the copy ignored the upload limit"
        alone = await stored_on(await add(first, web.url("/bytes/5/alone"), node=first.name), first)
        await first.kill()
        assert (await fetch(third, f"/tasks/{task['id']}/files/1"))[::2] == (200, web.body("/bytes/500000/f"))
        await stored_on(task, second, third)
        assert (await third.call("DELETE", f"/tasks/{task['id']}?data=true"))[0] == 200
        assert (await third.call("DELETE", f"/nodes/{first.name}"))[0] == 200
        assert (await third.get(f"/tasks/{alone['id']}"))[1]["reason_code"] == "file_error.holder_removed"
        assert (await third.post(f"/tasks/{alone['id']}/retry"))[0] == 200
        await until(lambda: any((node.downloads / "alone").exists() for node in (second, third)), "the file is back")
        await first.start("--no-mdns", "--join", third.address)
        await first.ready()

        async def code() -> str:
            return (await first.get("/cluster/allow"))[1]["code"]

        assert (await third.post("/cluster/allow", {"code": await until(code, "it is alone")}))[0] == 200
        await until(lambda: not list(tmp_path.glob("*/downloads/f*")), "all copies are deleted")


async def by_role(cluster: nodes.Cluster) -> tuple[nodes.Node, nodes.Node, list[nodes.Node]]:
    """Return the leader, the only learner, and the other voters."""
    leader = await cluster.leader()
    roles = {node["name"]: node["role"] for node in (await leader.get("/nodes"))[1]}
    [learner] = [node for node in cluster.nodes if roles[node.name] == "learner"]
    return leader, learner, [node for node in cluster.nodes if node not in (leader, learner)]


async def test_files_of_another_node_are_read_without_a_leader(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 4) as cluster:
        leader, reader, [holder, voter] = await by_role(cluster)
        task = await stored_on(await add(reader, web.put("/f", b"content"), node=holder.name), holder)
        path = f"/tasks/{task['id']}/files"
        assert (await fetch(reader, f"{path}/1?fresh=true"))[0] == 200
        await asyncio.gather(leader.kill(), voter.kill())
        await asyncio.sleep(OFFLINE_AFTER_S + 1)  # the holder's last report expires

        assert (await fetch(reader, f"{path}/1"))[::2] == (200, b"content")
        assert (await reader.get(path))[1]["online"]


@pytest.mark.slow
async def test_files_of_a_node_that_returns_without_a_leader_are_read(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 4) as cluster:
        leader, holder, [reader, voter] = await by_role(cluster)
        task = await stored_on(await add(reader, web.put("/f", b"content"), node=holder.name), holder)
        path = f"/tasks/{task['id']}/files/1"
        await holder.stop()
        assert (await fetch(reader, f"{path}?fresh=true"))[0] == 503
        await asyncio.gather(leader.kill(), voter.kill())
        await holder.start("--no-mdns")

        async def is_read() -> bool:
            return (await fetch(reader, path))[::2] == (200, b"content")

        await until(is_read, "the file is read")
