"""Play one case of the table on three simulated nodes. It is judged only by the task's state and by the disks."""

import asyncio
import random
import shlex
import shutil
import time
from collections import Counter, defaultdict
from contextlib import suppress
from typing import Any

import pytest

from ariacluster.domain.errors import AriaClusterError, Duplicate
from ariacluster.domain.member import Member
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster_node.state.commands import Proposal
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.disk_space import DiskSpace
from tests.simulations.files.cluster import SERVER, Cluster, Machine, Node, answered
from tests.simulations.files.disks import Disks, Folder, Wish
from tests.simulations.files.groups.disks import GroupDisks
from tests.simulations.files.origin import MODEL, link_of
from tests.simulations.files.rounds import Round
from tests.simulations.files.steps import DOWNLOADS, probes
from tests.support.fakes.machine import FakeMachine

from .table import FILE, NODES, Case

LINK = "large"

BY_HAND = ("remove", "install", "sleep", "wake", "delete")
"""The steps that must not run in the process of a node."""

PAUSE_S, LAST_PAUSE_S = 0.5, 5
"""The cluster must be quiet for this long before the next step, and at the end of a case."""

PATIENCE_S = 40
"""An outcome that isn't reached within this time is wrong."""


class User:
    """Each public method besides `run` is a step of the table. Its arguments and options are those of the step."""

    def __init__(self, cluster: Cluster, kind: str, downloader: str) -> None:
        self._cluster, self._machines, self._kind, self._downloader = cluster, cluster.machines, kind, downloader

    async def run(self, step: str) -> None:
        """Take a step such as `move b --from a`. Raises `AriaClusterError` if a node refuses it."""
        name, *words = (self._downloader if word == "x" else word for word in shlex.split(step))
        arguments = [words.pop(0)] if words and not words[0].startswith("--") else []
        options: dict[str, Any] = {}
        while words:
            option = words.pop(0).removeprefix("--").replace("-", "_").replace("from", "source")
            value = True if option == "paused" else words.pop(0)
            options[option] = int(value) if str(value).isdigit() else value
        work = getattr(self, name)(*arguments, **options)
        await (work if name in BY_HAND else answered(self._node, work))

    # -- requests -------------------------------------------------------------------------------------------------

    async def add(self, **options: Any) -> None:
        options["prefer_tags"] = {"name": self._downloader}
        if self._kind == FILE:
            # This answer names the existing download, as the answer for a folder does.
            with suppress(Duplicate):
                await self._node.submissions.submit(TaskCreate(url=f"http://origin/{LINK}", **options), None)
        else:
            await self._node.groups.add(GroupCreate(url=link_of(MODEL), defaults=TaskCreate(**options)), by_owner=True)

    async def edit(self, **options: Any) -> None:
        changes: dict[str, Any] = {name: value or None for name, value in options.items()}
        await self._node.task_actions.edit(self._task_id, TaskPatch(**changes))

    async def copy(self, name: str) -> None:
        await self._node.task_actions.copy(self._task_id, self._member(name))

    async def move(self, name: str, source: str = "") -> None:
        await self._node.task_actions.move(self._task_id, self._member(name), self._member(source) if source else None)

    async def rm(self, source: str) -> None:
        await self._node.task_actions.remove_copy(self._task_id, self._member(source))

    async def resume(self) -> None:
        await self._node.task_actions.run_action("resume", self._task_id)

    async def cancel(self) -> None:
        await self._node.task_actions.run_action("cancel", self._task_id)

    async def retry(self) -> None:
        await self._node.task_actions.run_action("retry", self._task_id)

    async def verify(self) -> None:
        await self._node.task_actions.run_action("verify", self._task_id)

    async def drain(self, name: str) -> None:
        await self._node.node_actions.drain(name, 0)

    async def undrain(self, name: str) -> None:
        await self._node.node_actions.undrain(name)

    async def remove(self, name: str, deliver_to: str) -> None:
        """Remove a machine that has died with its disk."""
        machine = self._machines[name]
        machine.kill()
        self._cluster.voters.remove(machine.id)
        await asyncio.sleep(1)
        machine.folder.files.clear()
        shutil.rmtree(machine.folder.root)
        await answered(self._node, self._node.node_removal.remove(name, force=True, deliver_to=deliver_to))

    # -- machines and disks ---------------------------------------------------------------------------------------

    async def install(self, name: str) -> None:
        """Start a new machine with the name of a removed one."""
        self._machines[name].folder.root.mkdir()
        self._machines[name].install()
        self._machines[name].start()

    async def sleep(self, name: str) -> None:
        """Turn a machine off, and wait until the others have noticed."""
        self._machines[name].kill()
        while not self._member(name).lost_since:  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def wake(self, name: str) -> None:
        self._machines[name].start()

    async def stall(self, name: str) -> None:
        """Hold up the transfers to a node, or the download from the `server`."""
        self._cluster.stalled.add(name)

    async def release(self, name: str) -> None:
        self._cluster.stalled.remove(name)

    async def fill(self, name: str) -> None:
        self._set_free_bytes(name, 0)

    async def free(self, name: str) -> None:
        self._set_free_bytes(name, 10**12)

    async def delete(self, name: str) -> None:
        """Delete the files on a node's disk by hand."""
        folder = self._machines[name].folder
        for path in list(folder.files):
            self._cluster.disks.take(folder, path)
            (folder.root / path).unlink()

    # -- inside ---------------------------------------------------------------------------------------------------

    @property
    def _node(self) -> Node:
        """The node that gets the requests: the downloader, unless it is off."""
        return next(node for name in (self._downloader, *NODES) if (node := self._machines[name].node))

    @property
    def _task_id(self) -> str:
        return next(iter(self._cluster.truth.tasks))

    def _member(self, name: str) -> Member:
        return self._cluster.truth.members[self._machines[name].id]

    def _set_free_bytes(self, name: str, free: int) -> None:
        node = self._machines[name].node
        assert node
        node.hardware.now = FakeMachine(disk_free=free).now
        node.storage.files.account.measure = lambda _: DiskSpace(free, node.hardware.now.disk_total)


class CaseRound(Round):
    """One run of a case. `kind` is `FILE` or `FOLDER`, and `downloader` the name of the node that gets the download."""

    folder_counts = (len(NODES),)

    def __init__(self, case: Case, kind: str, downloader: str) -> None:
        super().__init__(seed=1)
        self._case, self._kind, self._downloader = case, kind, downloader
        self._first_downloader = self._last_step = ""
        self._refusal = ""
        # One small and one large file remain. An empty one would arrive even while its node is stalled.
        self._origin.change([], gone=["empty", "doc/1", "doc/2"])

    def _new_disks(self, folders: list[Folder]) -> Disks:
        if self._kind != FILE:
            return GroupDisks(folders, self._origin, self.note, self.fail)
        disks = Disks(folders, self.note, self.fail)
        # The table says where the files belong, so the judge allows a file to arrive several times.
        disks.wishes = defaultdict(lambda: Wish(DOWNLOADS[LINK], [None], requests=Counter({"*": 3})))
        return disks

    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        super()._simulate(patch)
        self._origin.simulate(patch, random.Random(self.seed))

    def _judge_commit(self, proposal: Proposal, applied: ApplyResult) -> None:
        for _, task in applied.changes:
            if task and task.assigned_to and not self._first_downloader:
                self._first_downloader = self._cluster.truth.name_of(task.assigned_to)

    async def _play(self) -> None:
        cluster = self._cluster
        cluster.probes = probes()
        for name, folder in zip(NODES, self._disks.folders, strict=True):
            tags = {"name": name, "disk": "big" if name in "ab" else "small"}
            cluster.machines[name] = Machine(cluster, name, folder, tags)
        for machine in cluster.machines.values():
            machine.start()
        await self._wait_until_quiet(PAUSE_S)
        user = User(cluster, self._kind, self._downloader)
        for line in self._case.lines:
            for step in line.steps:
                await self._take_step(user, step)
            if expected := line.outcome_for(self._kind):
                await self._expect(expected, LAST_PAUSE_S if line is self._case.lines[-1] else PAUSE_S)
        if self._first_downloader != self._downloader:
            self.fail(f"{self._first_downloader} has downloaded instead of {self._downloader}")

    async def _take_step(self, user: User, step: str) -> None:
        self.note(f"the user: {step}")
        self._last_step = step
        try:
            await user.run(step)
        except AriaClusterError as error:
            self._refusal = f" ({error.detail})"
        await self._wait_until_quiet(PAUSE_S)

    async def _expect(self, expected: str, quiet_s: float) -> None:
        """Fail unless the outcome is reached, and still holds once nothing has happened for `quiet_s`."""
        deadline = time.time() + PATIENCE_S
        while not self._is_reached(expected) and time.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(1)
        await self._wait_until_quiet(quiet_s)
        if not self._is_reached(expected):
            nodes = " ".join(self._holders()) or "no node"
            self.fail(f"after `{self._last_step}`: {self._states()} on {nodes}, instead of {expected}{self._refusal}")
        self._refusal = ""

    async def _wait_until_quiet(self, quiet_s: float) -> None:
        cluster, began = self._cluster, time.time()
        while time.time() < began + PATIENCE_S:
            await asyncio.sleep(PAUSE_S)
            is_downloading = SERVER not in cluster.stalled and any(
                task.assigned_to for task in cluster.truth.tasks.values()
            )
            if not is_downloading and time.time() >= max(began, cluster.active_at) + quiet_s:
                return

    def _is_reached(self, expected: str) -> bool:
        states, _, nodes = expected.partition(" on ")
        if states != self._states():
            return False
        if not nodes:
            return True
        names = nodes.removeprefix("no node").replace("x", self._downloader).split()
        named, holders = set(names) - {"?"}, set(self._holders())
        return named <= holders <= set(NODES) and len(holders - named) == names.count("?")

    def _states(self) -> str:
        states = " and ".join(task.state for task in self._cluster.truth.tasks.values())
        return f"refused, {states}" if self._refusal else states

    def _holders(self) -> list[str]:
        """Return the nodes that have exactly the right files. Once all is completed, other files are named, too."""
        files = DOWNLOADS[LINK] if self._kind == FILE else self._origin.models[max(self._origin.models)]
        holders = []
        for name, machine in self._cluster.machines.items():
            found = machine.folder.on_disk() if machine.folder.root.exists() else {}
            if found == files:
                holders.append(name)
            elif found and self._states().endswith("completed"):
                holders.append(f"{name}{list(found)}")
        return holders
