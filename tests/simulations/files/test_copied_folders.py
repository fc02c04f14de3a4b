"""Download folders with the same marker: copies, shared ones, and disks that have moved."""

import asyncio
import shutil
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import pytest

from ariacluster.domain.task import CopyState, Task, TaskState
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.doctor import this_machine
from ariacluster_node.files.folder_sharing import FolderSharing
from ariacluster_node.files.mount_watch import MountWatch

from .cases.rounds import LINK, CaseRound, User
from .cases.table import FILE, Case
from .cluster import Machine, answered
from .disks import Folder


class Clone(CaseRound):
    """`a` and `b` have a download on `a`. A subclass tells how `c` comes to its folder."""

    def __init__(self) -> None:
        super().__init__(Case("", [], []), FILE, "a")

    async def _play(self) -> None:
        self._machines = self._cluster.machines
        self._user = User(self._cluster, FILE, "b")
        a, b, c = self._disks.folders
        await self._join("a", a)
        await self._join("b", b)
        self._first = await self._add("first", "a", "a")
        await self._tell(a, c)

    async def _tell(self, original: Folder, other: Folder) -> None:
        raise NotImplementedError

    async def _join(self, name: str, folder: Folder) -> None:
        self._machines[name] = Machine(self._cluster, name, folder, {})
        self._machines[name].start()
        await self._wait_until_quiet(1)

    async def _restart(self, *names: str) -> None:
        for name in names:
            self._machines[name].restart()
        await self._wait_until_quiet(3)

    async def _add(self, dir: str, node: str, target: str) -> str:
        asked = self._machines["b"].node
        assert asked
        create = TaskCreate(url=f"http://origin/{LINK}", dir=dir, node=node, deliver_to=target, force=True)
        await answered(asked, asked.submissions.submit(create, None))
        await self._wait_until_quiet(1)
        return list(self._cluster.truth.tasks)[-1]

    def _copy(self, original: Folder, copy: Folder) -> None:
        shutil.rmtree(copy.root)
        shutil.copytree(original.root, copy.root)
        copy.files = {path: replace(file) for path, file in original.files.items()}

    def _task(self, task_id: str) -> Task:
        return self._cluster.truth.tasks[task_id]

    def _assert_on(self, task_id: str, names: str) -> None:
        """Assert that the completed task is listed for exactly these nodes, and that they have its file."""
        task = self._task(task_id)
        assert task.state is TaskState.COMPLETED
        assert {copy.state for copy in task.copies} == {CopyState.STORED}
        listed = sorted(member.name for member in self._cluster.truth.members.values() if task.copy_in(member.folder))
        assert "".join(listed) == names
        assert all(f"{task.spec.dir}/x" in self._machines[name].folder.on_disk() for name in names)

    def _doctor(self, name: str) -> str:
        machine = self._machines[name]
        downloads = this_machine._inspect_downloads(machine.folder.root, machine.data)
        return str(this_machine.evaluate_downloads(downloads, machine.id))


class JoinsBesideOriginal(Clone):
    async def _tell(self, original: Folder, other: Folder) -> None:
        self._copy(original, other)
        later = await self._add("later", "a", "a")
        await self._join("c", other)
        self._assert_on(self._first, "ac")
        self._assert_on(later, "a")
        self._assert_on(await self._add("to-clone", "a", "c"), "c")
        folders = {member.folder for member in self._cluster.truth.members.values()}
        await self._restart("a", "c")
        assert {member.folder for member in self._cluster.truth.members.values()} == folders
        assert "was copied" in self._doctor("c")
        assert "copied" not in self._doctor("a")


class JoinsWhileOriginalIsOff(Clone):
    """Until `a` is back, nobody can tell a current copy from its disk, which may have moved."""

    is_outdated = False

    async def _tell(self, original: Folder, other: Folder) -> None:
        self._copy(original, other)
        later = await self._add("later", "a", "a") if self.is_outdated else ""
        self._machines["a"].kill()
        await self._join("c", other)
        await asyncio.sleep(4)
        to_original, to_clone = await self._add("to-original", "c", "a"), await self._add("to-clone", "b", "c")
        assert self._task(to_original).state is TaskState.DELIVERING
        self._assert_on(to_clone, "c")
        self._assert_on(self._first, "ac" if later else "c")
        await self._restart("a")
        self._assert_on(self._first, "ac")
        self._assert_on(to_original, "a")
        self._assert_on(to_clone, "c")
        if later:
            self._assert_on(later, "a")


class OutdatedJoinsWhileOriginalIsOff(JoinsWhileOriginalIsOff):
    is_outdated = True


class WasTakenForShared(Clone):
    """Version 0.1.0 has believed the markers, and has completed deliveries that never took place."""

    restarted = "a"

    async def _tell(self, original: Folder, other: Folder) -> None:
        self._copy(original, other)
        with patch.object(FolderSharing, "others", lambda _: []):
            await self._join("c", other)
            to_original, to_clone = await self._add("to-original", "c", "a"), await self._add("to-clone", "a", "c")
            own = await self._add("own", "a", "a")
            assert "to-clone/x" not in other.on_disk()
        await self._restart(*self.restarted)
        self._assert_on(own, "a")
        for task_id in (self._first, to_original, to_clone):
            self._assert_on(task_id, "ac")


class WasTakenForSharedAndBothRestart(WasTakenForShared):
    restarted = "ca"


class SharedUntilCopied(Clone):
    async def _tell(self, original: Folder, other: Folder) -> None:
        await self._join("c", original)
        self._assert_on(self._first, "ac")
        assert self._machines["a"].id in self._doctor("c")
        await self._user.sleep("a")
        await self._restart("c")
        self._assert_on(await self._add("shared", "c", "a"), "ac")
        self._copy(original, other)
        self._machines["c"].folder = other
        await self._restart("c")
        to_original = await self._add("to-original", "c", "a")
        assert self._task(to_original).state is TaskState.DELIVERING
        await self._restart("a")
        self._assert_on(to_original, "a")


class SharedWithSleeper(Clone):
    async def _tell(self, original: Folder, other: Folder) -> None:
        self._machines["a"].kill()
        await self._join("c", original)
        await asyncio.sleep(4)
        self._assert_on(self._first, "c")
        to_sleeper = await self._add("to-sleeper", "c", "a")
        await self._restart("a")
        self._assert_on(self._first, "ac")
        self._assert_on(to_sleeper, "ac")
        assert list(original.on_disk()) == ["first/x", "to-sleeper/x"]


class CopiedBackOverOriginal(Clone):
    """The file with the clone's new id reaches the running original, which must not complete anything under that id."""

    async def _tell(self, original: Folder, other: Folder) -> None:
        self._copy(original, other)
        await self._join("c", other)
        [successor] = other.root.glob(".ariacluster/successor-*")
        with patch.object(MountWatch, "check", AsyncMock()):
            shutil.copy(successor, original.root / ".ariacluster")
            to_clone = await self._add("to-clone", "a", "c")
            assert self._task(to_clone).state is not TaskState.COMPLETED
        await self._wait_until_quiet(5)
        self._assert_on(to_clone, "c")


class ReinstalledBeforeItsCopy(Clone):
    """`c` is to get a copy, but loses its data folder first. The user then says that the new node replaces the old one."""

    async def _tell(self, original: Folder, other: Folder) -> None:
        await self._join("c", other)
        asked, machine = self._machines["a"].node, self._machines["c"]
        old = self._cluster.truth.members[machine.id]
        machine.kill()
        self._cluster.voters.remove(old.id)
        await answered(asked, asked.task_actions.copy(self._first, old))
        await asyncio.sleep(2)
        machine.install()
        machine.start()
        await asyncio.sleep(6)
        assert self._task(self._first).copy_in(old.id)
        await answered(asked, asked.node_removal.remove(old.id, force=True))
        await self._wait_until_quiet(3)
        assert "first/x" in other.on_disk()


def test_copied_folder_gets_its_own_id() -> None:
    JoinsBesideOriginal().play()


@pytest.mark.slow
@pytest.mark.parametrize(
    "story",
    [
        JoinsWhileOriginalIsOff,
        OutdatedJoinsWhileOriginalIsOff,
        WasTakenForShared,
        WasTakenForSharedAndBothRestart,
        SharedUntilCopied,
        SharedWithSleeper,
        CopiedBackOverOriginal,
    ],
)
def test_nodes_share_a_folder_only_if_one_has_seen_what_the_other_wrote(story: type[Clone]) -> None:
    story().play()


@pytest.mark.slow
def test_pending_copy_reaches_the_node_that_replaces_its_target() -> None:
    ReinstalledBeforeItsCopy().play()
