"""A machine loses its data folder, is removed, or is restored from a backup, as `docs/maintenance.md` describes it."""

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.integration.files.steps import LARGE, add, ask, completed, download, read, stored_on, task_when, user_files
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]


async def run(node: Node, *words: str) -> str:
    ran = await ariacluster(*words, url=f"http://{node.address}")
    assert ran.code == 0, ran
    return ran.out


async def test_reset_node_keeps_its_downloads_and_goes_on_alone_when_it_is_removed(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, origin.serving() as web:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        old_id = (await ask(laptop, "GET", "/status"))["node"]["id"]
        urls = {"done": web.url("/bytes/10/done"), "half": web.url(f"/bytes/{LARGE}/half", link=2_000_000)}
        done = await download(laptop, urls["done"])
        half = await add(laptop, urls["half"], node=old_id, deliver_to=old_id, options={"split": "1"})
        await task_when(nas, half, lambda task: task["progress"] > 25, "a part is downloaded")
        await laptop.stop()
        old_staging = laptop.downloads / ".ariacluster" / old_id
        (partial := tmp_path / "partial").hardlink_to(next(old_staging.rglob("half")))

        await asyncio.to_thread(shutil.rmtree, laptop.data)
        await laptop.start("--no-mdns", "--join", nas.address)
        await laptop.ready()
        await run(nas, "node", "rm", laptop.name)
        assert old_id not in [node["id"] for node in await ask(nas, "GET", "/nodes")]
        await completed(nas, half)
        await stored_on(done, laptop)
        assert await read(nas, f"/tasks/{done['id']}/files/1") == (200, web.body(urls["done"]))
        assert user_files(laptop.downloads) == {name: web.body(url) for name, url in urls.items()}
        assert partial.samefile(laptop.downloads / "half") and not old_staging.exists()

        async def is_alone() -> bool:
            status, members = await laptop.get("/nodes")
            return status == 200 and [(node["name"], node["role"]) for node in members] == [(laptop.name, "leader")]

        await run(nas, "node", "rm", laptop.name, "--force", "--yes", "--deliver-to", laptop.name)
        await until(is_alone, "the node has a cluster of its own")
        await laptop.ready()
        assert (await ask(laptop, "GET", "/cluster/allow"))["code"]
        assert user_files(laptop.downloads) == {name: web.body(url) for name, url in urls.items()}
        assert "offline" not in await run(laptop, "status")


@pytest.mark.slow
async def test_node_that_is_removed_before_its_reset_leaves_no_partial_file(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, origin.serving() as web:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        half = await add(laptop, web.url(f"/bytes/{LARGE}/half", link=4_000_000))
        await task_when(nas, half, lambda task: task["progress"] > 0, "a part is downloaded")
        await laptop.stop()
        [partial] = laptop.downloads.glob(".ariacluster/*/*/data/half")
        await run(nas, "node", "rm", laptop.name, "--force", "--yes", "--deliver-to", laptop.name)

        await asyncio.to_thread(shutil.rmtree, laptop.data)
        await laptop.start("--no-mdns", "--join", nas.address)
        await completed(nas, half)
        await until(lambda: not partial.exists(), "the old partial file is deleted")


async def test_backup_on_another_machine_runs_the_tasks_of_the_lost_one(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, origin.serving() as web:
        nas, laptop = cluster.nodes
        urls = {name: web.url(f"/bytes/10/{name}") for name in ("lost", "pinned")}
        await ask(nas, "PATCH", "/settings", {"deliver_to": nas.name})
        await download(nas, urls["lost"])
        pinned = await add(nas, urls["pinned"], paused=True)
        await nas.stop()
        await laptop.kill()

        cluster.nodes.append(spare := Node("spare", tmp_path, nas.cluster))
        await asyncio.to_thread(shutil.copytree, nas.data, spare.data)
        await spare.start("--no-mdns", "--node-timeout", "33")
        await until(lambda: "spare" in (spare.data / "running.json").read_text(), "it serves")
        await run(spare, "cluster", "recover", "--yes")
        await ask(spare, "POST", f"/tasks/{pinned['id']}/resume")
        await completed(spare, pinned)
        assert await run(spare, "settings", "node_timeout") == "33\n"
        await run(spare, "add", "--watch", urls["lost"])
        assert user_files(spare.downloads) == {name: web.body(url) for name, url in urls.items()}
