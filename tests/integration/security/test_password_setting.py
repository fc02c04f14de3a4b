"""A password that is added to the settings of a node that has run before."""

from pathlib import Path

import pytest

from ariacluster.protocol import routes
from tests.support.locked import PASSWORD
from tests.support.nodes import Node

pytestmark = pytest.mark.own_access


async def test_password_locks_a_cluster_that_exists_already(tmp_path: Path) -> None:
    node = Node("nas", tmp_path, "test-password")
    await node.start("--no-mdns")
    try:
        await node.ready()
        assert (await node.call("PATCH", routes.SETTINGS, {"path_aliases": "/etc"}))[0] == 200
        await node.stop()
        await node.start("--no-mdns", env={"ARIACLUSTER_PASSWORD": PASSWORD})
        await node.ready()
        assert (await node.call("GET", routes.TASKS))[0] == 401

        await node.process.wait_for_text("cluster locked")
        _, settings = await node.call("GET", routes.SETTINGS, headers={"Authorization": f"Bearer {node.token}"})
        assert settings["path_aliases"] == "/etc"
        assert (await node.call("POST", routes.LOGIN, {"password": PASSWORD}))[0] == 200
    finally:
        await node.stop()
