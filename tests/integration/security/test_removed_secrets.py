"""A secret leaves the data folders, and so later backups, together with its download or setting."""

import re
from contextlib import suppress
from pathlib import Path

import pytest

from ariacluster.credential_detection import MARK
from tests.integration.files.steps import add, ask
from tests.support import nodes
from tests.support.nodes import Node
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def secrets_of(node: Node) -> set[bytes]:
    """Return the beginnings of the encrypted secrets in the node's data folder."""
    found = set()
    for path in node.data.rglob("*"):
        with suppress(OSError):
            found.update(re.findall(re.escape(MARK.encode()) + rb"[\w-]{16}", path.read_bytes()))
    return found


async def test_removed_secrets_leave_all_disks_and_the_rest_survives_a_restart(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster:
        leader = await cluster.leader()
        [other] = [node for node in cluster.nodes if node is not leader]
        kept = await add(leader, "http://ann:stays@127.0.0.1:9/kept", paused=True)
        await until(lambda: secrets_of(other), "both nodes have the first password")
        staying = secrets_of(other)
        removed = await add(leader, "http://ann:leaves@127.0.0.1:9/removed", paused=True)
        await until(lambda: secrets_of(other) > staying, "both nodes have the second password")

        await other.stop()
        await ask(leader, "DELETE", f"/tasks/{removed['id']}")
        await until(lambda: secrets_of(leader) == staying, "the leader has erased the password")
        await other.start("--no-mdns")
        await until(lambda: secrets_of(other) == staying, "the node that was off has erased it")

        await ask(leader, "PATCH", "/settings", {"notify": "ntfy://secret-topic"})
        await until(lambda: secrets_of(other) > staying, "both nodes have the address")
        await ask(leader, "PATCH", "/settings", {"notify": ""})
        await until(lambda: secrets_of(leader) == secrets_of(other) == staying, "both nodes have erased the address")

        await leader.kill()
        await leader.start("--no-mdns")
        await leader.ready()
        assert [task["id"] for task in await ask(leader, "GET", "/tasks")] == [kept["id"]]
