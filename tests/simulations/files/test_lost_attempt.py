"""A node publishes a download but can't report it, and is later asked for a copy of another node's result."""

import asyncio
import secrets

import pytest

from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.state.commands import MarkLost

from .cluster import NODE_TIMEOUT_S, Machine, answered
from .disks import Wish
from .rounds import Round
from .steps import DOWNLOADS


class LostAttempt(Round):
    def __init__(self, link: str) -> None:
        super().__init__(seed=1)
        self._link = link

    async def _play(self) -> None:
        cluster, (own, other, *_) = self._cluster, self._disks.folders
        for name, folder in {"a": own, "b": other, "c": other}.items():
            cluster.machines[name] = Machine(cluster, name, folder, {"name": name})
        for machine in cluster.machines.values():
            machine.start()
        await asyncio.sleep(5)
        loser, node = cluster.machines["a"], cluster.machines["b"].node
        assert node
        task_id, files = secrets.token_hex(8), DOWNLOADS[self._link]
        self._disks.wishes[task_id] = Wish(files, [None])
        create = TaskCreate(url=f"http://origin/{self._link}", deliver_to="a", prefer_tags={"name": "a"})
        await answered(node, node.submissions.submit(create, None, task_id=task_id))
        while not all((own.root / name).exists() for name in files):
            await self._disks.on_event.wait(1)
        loser.kill()
        await asyncio.sleep(5 * NODE_TIMEOUT_S)
        # A node that still counts as lost fetches nothing, and so has time to clean up first.
        await answered(node, node.replica.change(MarkLost(loser.id, since=0)))
        loser.start()
        await self._settle()

        assert cluster.truth.tasks[task_id].attempt == 2
        assert all((own.root / name).exists() for name in files)
        assert not list(own.root.glob("*.1"))


@pytest.mark.parametrize("link", ["small", "large", "album"])
def test_copy_gets_the_name_of_the_lost_attempts_files(link: str) -> None:
    LostAttempt(link).play()
