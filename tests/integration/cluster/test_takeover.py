"""The downloads of a dead node go on long before `node_timeout`, unless that is a risk."""

from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import add, ask, completed, task_when
from tests.support import nodes
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE, RATE = 16_000_000, 40_000


async def test_only_the_repeatable_download_of_a_killed_leader_goes_on_early(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, arguments=("--node-timeout", "600")) as cluster, origin.serving() as web:
        leader = await cluster.leader()
        nas = next(node for node in cluster.nodes if node is not leader)
        links = {
            "good": web.url(f"/bytes/{SIZE}/good.bin", rate=RATE),
            "once": web.url(f"/bytes/{SIZE}/once.bin", rate=RATE, quota=1),
            "plain": web.url(f"/bytes/{SIZE}/plain.bin", rate=RATE, ranges=0),
        }
        tasks = {name: await add(leader, link, deliver_to=nas.name) for name, link in links.items()}
        for task in tasks.values():
            await task_when(leader, task, lambda known: known["completed_bytes"] > 0, "it runs")
            await ask(leader, "PATCH", f"/tasks/{task['id']}", {"node": None})
        await until(lambda: web.served[f"/bytes/{SIZE}/good.bin"] > SIZE // 8, "it has used several connections")
        await leader.kill()
        web.throttle(links["good"], None)

        def has_moved(task: Any) -> bool:
            return bool(task["attempt"] > 1)

        def is_counting_down(task: Any) -> bool:
            return bool(task["reason_code"] == "waiting.takeover")

        await task_when(nas, tasks["good"], has_moved, "it goes on")
        await completed(nas, tasks["good"])
        for name in ("once", "plain"):
            task = await task_when(nas, tasks[name], is_counting_down, "it says when it goes on")
            assert not has_moved(task)
            assert task["reason_values"]["time"] == "10 min"
