"""An open cluster joins a locked one, from the command line."""

import asyncio
import secrets
from pathlib import Path

import pytest

from tests.support import locked
from tests.support.cli import ariacluster
from tests.support.nodes import Node
from tests.support.processes import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]


async def test_join_of_a_locked_cluster_needs_only_a_code(tmp_path: Path) -> None:
    name = f"test-{secrets.token_hex(4)}"
    nas, laptop = Node("nas", tmp_path, name), Node("laptop", tmp_path, name)

    async def has_found_nas() -> bool:
        return bool((await laptop.get("/cluster"))[1]["others"])

    async def has_joined() -> bool:
        access = (await laptop.get("/access"))[1]
        return bool(access["locked"] and access["cluster_id"] == (await nas.get("/access"))[1]["cluster_id"])

    await laptop.start("--no-mdns")
    await nas.start(env=locked.SETTINGS)
    try:
        await asyncio.gather(nas.ready(), laptop.ready())
        await laptop.stop()
        await laptop.start()
        await laptop.ready()
        await until(has_found_nas, "the laptop finds the other cluster", timeout=30)
        _, invitation = await nas.post("/cluster/invitations", Authorization=f"Bearer {nas.token}")
        ran = await ariacluster(
            "cluster", "join", nas.address, "--yes", "--code", invitation["code"], url=laptop.address
        )
        assert ran.code == 0, ran.err
        await until(has_joined, "the laptop is in the locked cluster", timeout=30)
    finally:
        await asyncio.gather(nas.stop(), laptop.stop())
