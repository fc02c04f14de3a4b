"""The leader reaches its limit of open files."""

from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest

from tests.integration.files.steps import ask
from tests.support import nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.mark.parametrize("count", [2, 3])
async def test_leader_without_files_hands_over_and_its_fault_is_named(tmp_path: Path, count: int) -> None:
    async with nodes.cluster(tmp_path, count) as cluster, aiohttp.ClientSession() as session:
        leader = await cluster.leader()
        other = next(node for node in cluster.nodes if node is not leader)

        async def ask_old_leader(path: str) -> Any:
            """Use the connection that was opened in time, as the web app does."""
            async with session.get(f"http://{leader.address}{path}") as response:
                return await response.json()

        await ask_old_leader("/status")
        process = psutil.Process(leader.process.pid)
        limits = process.rlimit(psutil.RLIMIT_NOFILE)
        process.rlimit(psutil.RLIMIT_NOFILE, (3, limits[1]))
        if count == 3:
            await other.kill()
            await other.start("--no-mdns")
            await other.ready(timeout=20)

        async def is_named() -> bool:
            status = await ask(other, "GET", "/status")
            has_successor = status["cluster"]["leader"] and status["cluster"]["leader"]["name"] != leader.name
            problems = status["problems"]
            return (
                has_successor
                and len(problems) == 1
                and f"{leader.name} takes no downloads: It has too many" in problems[0]
            )

        await until(is_named, "another node leads, and names the fault", timeout=20)
        assert (await ask(other, "GET", f"/nodes/{leader.name}"))["problem_code"] == "health.out_of_files"
        assert (await ask(other, "GET", f"/nodes/{other.name}"))["status"] == "online"

        [problem] = (await ask_old_leader("/status"))["problems"]
        assert f"{leader.name} takes no downloads: It has too many" in problem
        seen = await ask_old_leader(f"/nodes/{other.name}")
        assert seen["status"] == "online" or seen["offline_reason"] == "unreachable"

        process.rlimit(psutil.RLIMIT_NOFILE, limits)
        await cluster.whole()

        async def is_healthy() -> bool:
            return not (await ask(leader, "GET", "/status"))["problems"]

        await until(is_healthy, "the fault has ended")
