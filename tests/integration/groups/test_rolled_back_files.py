"""A node returns with an older download folder, as after the rollback of a virtual machine."""

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.integration.files.steps import read, restart, task_when, user_files
from tests.integration.groups.test_keepers import add, completed
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.servers.salted_hub import salted_hub

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def take_snapshot(cluster, node) -> None:
    await node.stop()
    await asyncio.to_thread(shutil.copytree, node.data.parent, node.data.parent.with_name("snapshot"))
    await restart(cluster, node)


async def roll_back(cluster, node) -> None:
    await node.kill()
    await asyncio.to_thread(shutil.rmtree, node.data.parent)
    node.data.parent.with_name("snapshot").rename(node.data.parent)
    await restart(cluster, node)


async def test_older_files_pass_for_nothing_and_a_sync_replaces_them(tmp_path: Path) -> None:
    async with (
        nodes.cluster(tmp_path, names=["nas", "vm"]) as cluster,
        salted_hub("org/m", {"m.bin": b"old"}) as hub,
    ):
        nas, vm = cluster.nodes
        model = (await add(nas, hub, defaults={"deliver_to": "all"}))["task"]
        await take_snapshot(cluster, vm)
        hub.commit({"m.bin": b"new"})
        await completed(nas, f"/groups/{model['id']}/sync", {"replace": True})

        await roll_back(cluster, vm)
        await task_when(vm, model, lambda found: len(found["locations"]) == 1, "only nas is listed")
        assert (await read(vm, f"/tasks/{model['id']}/files/1"))[1].startswith(b"new")
        verified = await ariacluster("verify", model["id"], url=f"http://{nas.address}")
        assert verified.code == 1
        assert "vm has only an earlier version of m.bin" in verified.out

        await nas.stop()
        for path in ("files/1", "archive"):
            assert (await read(vm, f"/tasks/{model['id']}/{path}"))[0] in (404, 503)
        await restart(cluster, nas)

        await completed(nas, f"/groups/{model['id']}/sync", {})
        await task_when(vm, model, lambda found: len(found["locations"]) == 2, "both have the model")
        assert (vm.downloads / "m/m.bin").read_bytes().startswith(b"new")


async def test_weights_that_a_commit_has_deleted_do_not_return(tmp_path: Path) -> None:
    kept = {"m-00001-of-00001.bin": b"new weights"}
    async with (
        nodes.cluster(tmp_path, names=["nas", "vm"]) as cluster,
        salted_hub("org/m", kept | {"m.bin": b"old weights"}) as hub,
    ):
        nas, vm = cluster.nodes
        model = (await add(nas, hub, defaults={"deliver_to": "vm"}))["task"]
        await take_snapshot(cluster, vm)
        hub.commit(kept)
        await completed(nas, f"/groups/{model['id']}/sync", {"replace": True})

        await roll_back(cluster, vm)
        await task_when(nas, model, lambda found: found["damaged"], "the copy counts as damaged")
        await completed(nas, f"/groups/{model['id']}/sync", {})
        await task_when(nas, model, lambda found: not found["damaged"], "the copy is repaired")
        assert user_files(vm.downloads).keys() == {"m/m-00001-of-00001.bin", "m.superseded/m.bin"}
