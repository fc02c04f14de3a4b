"""This version and the next one run together, and are updated one node after the other."""

import sys
from pathlib import Path
from typing import Any

import pytest

from ariacluster import __version__
from tests.support import nodes
from tests.support.nodes import Node
from tests.support.waiting import until

pytestmark = pytest.mark.integration

NEXT = (sys.executable, "-m", "tests.support.next_version")


async def limits(node: Node) -> dict[str, int]:
    return {entry["name"]: entry["download_limit"] for entry in (await node.get("/nodes"))[1]}


async def shout(node: Node, limit: int, *, rashly: bool = False) -> tuple[int, Any]:
    me = (await node.get("/status"))[1]["node"]["id"]
    return await node.post("/shout", {"node": me, "limit": limit, "rashly": rashly})


async def test_mixed_versions_use_only_commands_that_both_support(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, count=2, programs=(None, NEXT)) as pair:
        old, new = pair.nodes
        for node in pair.nodes:
            status, task = await node.post("/tasks", {"url": f"http://127.0.0.1:9/{node.name}"})
            assert status == 201, task
        assert await limits(old) == {old.name: 0, new.name: 0}
        versions = (await old.get("/status"))[1]["problems"]
        assert any(f"different versions ({__version__} and 99.0.0)" in problem for problem in versions), versions

        status, problem = await shout(new, 50_000)
        assert (status, problem["code"]) == (409, "unsupported_command")
        assert old.name in problem["detail"], "it names the node to update"

        if (await pair.leader()) is new:
            await new.stop()
            await pair.leader()
            await new.start()
            await new.ready()
        assert (await pair.leader()) is old
        status, problem = await shout(new, 50_000, rashly=True)
        assert (status, problem["code"]) == (409, "unsupported_command"), problem
        assert problem["detail_code"] == "raft.old_leader", problem
        assert await limits(new) == {old.name: 0, new.name: 0}

        await old.stop()
        old.program = NEXT
        await old.start()
        await old.ready()
        await pair.whole()

        async def understood() -> bool:
            return (await shout(new, 50_000))[0] == 200

        await until(understood, "the new command is understood")
        for node in pair.nodes:

            async def is_limited(node: Node = node) -> bool:
                return await limits(node) == {old.name: 0, new.name: 50_000}

            await until(is_limited, f"{node.name} has applied it")

        late = Node("late", tmp_path, old.cluster)
        await late.start("--no-mdns", "--join", old.address)

        async def refused() -> bool:
            return "on late is too old" in await late.process.text()

        try:
            await until(refused, "a node of the older version is refused")
        finally:
            await late.stop()
