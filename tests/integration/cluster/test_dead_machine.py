"""The only voter is gone: the owner recovers the cluster with `node rm`, and a stranger can't."""

import contextlib
from pathlib import Path

import aiohttp
import pytest

from tests.integration.files.steps import ask, download, task_when, user_files
from tests.support import locked, nodes
from tests.support.cli import ariacluster, launch
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]


async def test_rm_recovers_the_cluster_and_ends_a_waiting_watch(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, origin.serving() as web:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        url = f"http://{laptop.address}"
        lost = await download(nas, web.url("/bytes/10/lost"), deliver_to=nas.name)
        await task_when(laptop, lost, lambda task: task["status"] == "completed", "the laptop knows the download")
        await nas.kill()
        watch = await launch("add", "--watch", "--deliver-to", nas.name, web.url("/bytes/10/new"), url=url)
        assert watch.stdout is not None
        while b"delivering" not in await watch.stdout.readuntil():
            pass

        ran = await ariacluster("node", "rm", nas.name, "--deliver-to", laptop.name, "--yes", url=url)
        assert ran.code == 0 and "recovered" in ran.err and "only copy of lost" in ran.err, ran
        output = await watch.communicate()
        assert watch.returncode == 0, output
        assert (await ask(laptop, "GET", f"/tasks/{lost['id']}"))["node_name"] == nas.name
        await ask(laptop, "POST", f"/tasks/{lost['id']}/retry")
        await task_when(laptop, lost, lambda task: task["status"] == "completed", "it is downloaded again")
        assert user_files(laptop.downloads).keys() == {"lost", "new"}


async def test_stranger_cannot_recover_a_laptop_that_has_slept_through_the_lock(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        await laptop.stop()
        (password := tmp_path / "password").write_text(locked.PASSWORD)
        ran = await ariacluster(
            "cluster", "lock", "--yes", "--password-file", str(password), url=f"http://{nas.address}"
        )
        assert ran.code == 0, ran
        await nas.kill()
        await laptop.start("--no-mdns")

        async def works_alone() -> bool:
            with contextlib.suppress(aiohttp.ClientError):
                return bool((await laptop.get("/cluster"))[1].get("standalone"))
            return False

        await until(works_alone, "the laptop works on its own")
        before = await ask(laptop, "GET", "/cluster")
        assert before["mode"] == "private"
        stranger = {"X-Forwarded-For": "127.0.0.2"}
        assert (await laptop.post("/cluster/recover", {"confirm": before["id"]}, **stranger))[0] == 401
        assert (await ask(laptop, "GET", "/cluster"))["id"] == before["id"]
