"""A node returns with an older download folder, as after the rollback of a virtual machine."""

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.integration.files.steps import read, restart, task_when
from tests.integration.groups.test_keepers import add, completed
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.servers.salted_hub import salted_hub

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_older_files_pass_for_nothing_and_a_sync_replaces_them(tmp_path: Path) -> None:
    async with (
        nodes.cluster(tmp_path, names=["nas", "vm"]) as cluster,
        salted_hub("org/m", {"m.bin": b"old"}) as hub,
    ):
        nas, vm = cluster.nodes
        model = (await add(nas, hub, defaults={"deliver_to": "all"}))["task"]
        await vm.stop()
        await asyncio.to_thread(shutil.copytree, tmp_path / "vm", tmp_path / "snapshot")
        await restart(cluster, vm)
        hub.commit({"m.bin": b"new"})
        await completed(nas, f"/groups/{model['id']}/sync", {"replace": True})

        await vm.kill()
        await asyncio.to_thread(shutil.rmtree, tmp_path / "vm")
        (tmp_path / "snapshot").rename(tmp_path / "vm")
        await restart(cluster, vm)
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
