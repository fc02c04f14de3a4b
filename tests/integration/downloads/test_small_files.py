"""Hundreds of small files on one node while the node and its aria2c are killed repeatedly.

`SMALL_FILES_SEED=…` repeats the random choices of an earlier run, but not its timing.
"""

import asyncio
import functools
import os
import random
from pathlib import Path
from signal import SIGKILL
from typing import Any

import aiohttp
import pytest
import structlog

from tests.support import nodes
from tests.support.nodes import Node
from tests.support.servers import nginx
from tests.support.waiting import until

pytestmark = pytest.mark.integration

log = structlog.get_logger()

FILES = 600
SPOILED = (7, 107)
"""Tasks with a wrong checksum."""
DIRS = ("", "media", "media/new")
SEED = int(os.environ.get("SMALL_FILES_SEED") or random.SystemRandom().randrange(2**32))


def content(number: int) -> bytes:
    rng = random.Random(number)
    return b"%06d" % number + rng.randbytes(rng.randrange(20_000, 100_000))


@pytest.mark.slow
async def test_small_files_survive_repeated_kills(tmp_path: Path) -> None:
    """Every file is published once, every task completes once, and nothing is left over. Only the two bad tasks fail."""
    log.info("the dice of this run", SMALL_FILES_SEED=SEED)
    rng = random.Random(SEED)
    served = tmp_path / "served"
    served.mkdir()
    for number in range(FILES):
        (served / f"{number}").write_bytes(content(number))
    async with nginx.origin(served, tmp_path / "nginx") as origin, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        tasks = [
            # Each name is used twice, mostly in the same round.
            {"url": origin.url(f"{number}"), "dir": DIRS[number % 3], "out": f"{number // 6}.bin", "force": True}
            for number in range(FILES)
        ]
        for number in SPOILED:
            tasks[number]["checksum"] = "sha-256=" + "0" * 64
        status, answer = await node.post("/tasks/batch", {"tasks": tasks})
        assert status == 200
        assert answer["accepted"] == FILES, answer
        numbers = {result["id"]: number for number, result in enumerate(answer["results"])}
        ends = rng.sample((kill_node, kill_all, kill_aria2, kill_aria2), 4)
        for number, end in enumerate(ends):
            mark = 120 * number + rng.randrange(60)
            await until(functools.partial(counted, node, "completed", mark), f"{mark} are completed")
            await asyncio.sleep(rng.uniform(0, 0.2))
            await end(node)
        whole = FILES - len(SPOILED)
        await until(lambda: counted(node, "completed", whole), "all are completed")
        await until(lambda: counted(node, "failed", len(SPOILED)), "the bad tasks have failed")
        _, found = await node.get("/tasks?limit=1000")
        lie = {}
        for task in found:
            number = numbers[task["id"]]
            if number in SPOILED:
                assert task["status"] == "failed", task
                continue
            assert (task["status"], task["failures"]) == ("completed", []), task
            [file] = task["files"]
            assert Path(file["path"]).parent == Path(DIRS[number % 3])
            lie[node.downloads / file["path"]] = content(number)
        assert len(lie) == whole

        def staged() -> set[str]:
            return {path.name for path in (node.downloads / ".ariacluster").glob("?" * 16 + "/*")}

        spoiled = {task_id for task_id, number in numbers.items() if number in SPOILED}
        await until(lambda: staged() == spoiled, "only the files with a wrong checksum are staged")
        for task_id in spoiled:
            await node.call("DELETE", f"/tasks/{task_id}")
        await until(lambda: not staged(), "nothing is staged")
        files = [path for path in node.downloads.rglob("*") if path.is_file() and ".ariacluster" not in path.parts]
        there = {path: path.read_bytes() for path in files}
        assert there == lie
        assert sum([entry["count"] for entry in await history(node, "task_completed")]) == whole


async def kill_node(node: Node) -> None:
    """Kill the node. Its aria2c keeps writing for a moment."""
    await node.kill()
    await node.start("--no-mdns")


async def kill_all(node: Node) -> None:
    await node.process.signal_family(SIGKILL)
    await node.process.wait()
    await node.start("--no-mdns")


async def kill_aria2(node: Node) -> None:
    (await node.aria2c()).kill()


async def counted(node: Node, state: str, wanted: int) -> bool:
    try:
        _, body = await node.get("/status")
    except aiohttp.ClientError:
        return False
    return bool(body["tasks_by_status"].get(state, 0) >= wanted)


async def history(node: Node, kind: str) -> list[dict[str, Any]]:
    status, entries = await node.get(f"/history?kind={kind}&limit=1000")
    assert status == 200
    return list(entries)
