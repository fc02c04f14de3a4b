"""One download at a time, whose file changes on the server and whose nodes fail."""

import asyncio
import time
from collections.abc import Callable
from random import Random
from typing import Any

from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from tests.simulations.files.cluster import Cluster, Node
from tests.simulations.files.disks import USB
from tests.simulations.files.origin import INDEX, MODEL, link_of
from tests.simulations.files.steps import Steps

from .disks import FollowerDisks

FILE = "file"
KINDS = (FILE, INDEX, MODEL)

LARGE_FILES = ("q8", "q4")
"""A single download gets the first one."""

MAX_WAIT_S = 90


def new_download(kind: str, **options: Any) -> Callable[[Node], Any]:
    """Return the request that adds a download of this kind."""
    if kind == FILE:
        create = TaskCreate(url=f"{link_of(INDEX)}{LARGE_FILES[0]}", force=True, **options)
        return lambda node: node.submissions.submit(create, None)
    # A removed model may have left its files. Without `replace`, a later commit rightly fails instead of mixing with them.
    group = GroupCreate(url=link_of(kind), replace=kind == MODEL, defaults=TaskCreate(force=True, **options))
    return lambda node: node.groups.add(group, by_owner=True)


class FollowerSteps(Steps):
    """The network damages no pieces, because TLS prevents that, and nobody has digests of a running download."""

    weights = {"change": 4, "pause": 0.5, "edit": 0.5, "progress": 12, "wait": 1}  # noqa: RUF012
    weights |= {"cancel": 0.3, "retry": 1, "remove": 0.3, "copy": 0.5, "unmount": 0.5}
    weights |= {"kill": 2, "power_cut": 3, "sleep": 2, "crash": 2, "cut": 1, "drain": 1}
    weights |= {"lag": 1, "slow": 1, "disk_error": 0.5, "lose_downloader": 4}
    _disks: FollowerDisks

    def __init__(self, cluster: Cluster, rng: Random, note: Callable[[str], None], fail: Callable[[str], None]) -> None:
        super().__init__(cluster, rng, note, fail)
        self._origin = cluster.origin
        self._kind = rng.choice((FILE, *KINDS))

    def add(self) -> None:
        """Replace a download that has ended by a new one, with new content."""
        tasks = list(self._cluster.truth.tasks.values())
        is_adding = not all(request.done() for request in self._requests)
        if is_adding or not all(map(_has_ended, tasks)):
            return
        self._origin.change(LARGE_FILES)
        options = {"deliver_to": self._target(), "copies": self._rng.choice((None, 2, 2, 3, "all"))}
        options["dir"] = self._rng.choice(("", "", USB))

        async def remove_and_add(node: Node) -> None:
            # A refused removal ends the request, because two commits of a model rightly block each other in a folder.
            for task in tasks:
                await node.task_actions.remove(task.id, data=True)
            await new_download(self._kind, **options)(node)

        self._ask(f"removes {[task.id for task in tasks]} and adds {self._kind}: {options}", remove_and_add)

    def edit(self) -> None:
        task, patch = self._task(), TaskPatch(deliver_to=self._target())
        self._ask(f"edits {task.id}: {patch}", lambda node: node.task_actions.edit(task.id, patch))

    async def pause(self) -> None:
        self._act("pause", task := self._task())
        await asyncio.sleep(self._rng.choice((0.1, 3)))
        self._act("resume", task)

    def change(self) -> None:
        """Replace the files on the server by others of the same sizes."""
        self._origin.change(LARGE_FILES)
        self._note(f"the server has version {self._origin.commit}")

    def power_cut(self) -> None:
        """Cut the power of one machine for a while, or that of all for a moment."""
        if self._rng.random() < 0.5:
            machine = self._victim().machine
            self._disks.cut_power(machine, self._rng)
            self._for_a_while(f"{machine.name} has no power", machine.start)
            return
        self._note("all machines lose their power")
        for machine in [one for one in self._machines() if one.node]:
            self._disks.cut_power(machine, self._rng)
            machine.start()

    async def lose_downloader(self) -> None:
        """Kill the node that downloads, until another one has taken over."""
        task = self._task()
        machine = self._rng.choice([one for one in self._machines() if one.id == task.assigned_to])
        self._note(f"{machine.name} is killed until another node downloads")
        machine.kill()
        await self._until(lambda: machine.id not in {task.assigned_to for task in self._cluster.truth.tasks.values()})
        await self.progress()
        machine.start()

    async def progress(self) -> None:
        """Wait until the server has sent some more pieces. If nothing is left to download, add something."""
        self.add()
        await asyncio.gather(*self._requests)
        await asyncio.sleep(0.1)
        tasks, enough = self._cluster.truth.tasks.values(), self._origin.sent_bytes + self._rng.randint(10, 70)
        await self._until(lambda: self._origin.sent_bytes >= enough or all(map(_has_ended, tasks)))

    async def finish_all(self) -> None:
        """Resume a paused download, and repeat one that has failed because its files have changed too often."""
        for task in self._cluster.truth.tasks.values():
            if task.state is not TaskState.COMPLETED:
                self._act("resume" if task.state is TaskState.PAUSED else "retry", task)
        await asyncio.gather(*self._requests)

    async def _until(self, condition: Callable[[], bool]) -> None:
        deadline = time.time() + MAX_WAIT_S
        while not condition() and time.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    def _victim(self) -> Node:
        """Choose a node; often the one that downloads."""
        downloader = self._task().assigned_to
        return max((self._node(), self._node()), key=lambda node: node.me.id == downloader)


def _has_ended(task: Task) -> bool:
    return bool(task.result) or task.state in FINAL
