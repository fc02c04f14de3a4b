"""An idle cluster leaves its download folders alone, and still notices what matters. Accesses are counted as system calls."""

import asyncio
import io
import os
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest import mock

import psutil
import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import NotEnoughSpace, NotFound
from ariacluster.domain.task import CopyState, TaskState
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.extras.hf_cache.reconciler import HfCacheReconciler
from ariacluster_node.system.machine import LocalMachine

from .cases.table import FILE, FOLDER
from .cluster import Machine, Node, answered
from .disks import Folder
from .loop import PROCESS
from .origin import MODEL, link_of
from .test_stories import Story

MINUTE_S = 60

CALLS = ("stat", "lstat", "open", "listdir", "scandir", "access", "mkdir", "rename", "readlink")
"""The functions of `os` with which any access to a folder begins. `statvfs` is answered from memory."""


class IdleStory(Story):
    def _node(self, name: str) -> Node:
        node = self._cluster.machines[name].node
        assert node
        return node

    async def _idle(self, minutes: int) -> None:
        """Let the time pass in leaps, which are shorter than the nodes' timeout. Each second would take too long."""
        end = self._loop.now + minutes * MINUTE_S
        while self._loop.now < end:
            self._loop.now += 8
            await asyncio.sleep(0.1)


class CountedAccesses(IdleStory):
    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        super()._simulate(patch)
        self._accesses: list[tuple[float, str, str]] = []
        roots = tuple(str(folder.root) for folder in self._disks.folders)

        def counted(call: Callable[..., Any]) -> Callable[..., Any]:
            def run(path: Any, *args: Any, **options: Any) -> Any:
                if (process := PROCESS.get()) and str(path).startswith(roots):
                    self._accesses.append((self._loop.now, process.name, f"{call.__name__} {path}"))
                return call(path, *args, **options)

            return run

        for name in CALLS:
            patch.setattr(os, name, counted(getattr(os, name)))
        patch.setattr(io, "open", counted(io.open))
        # Other tests mount disks on this machine.
        patch.setattr(psutil, "disk_partitions", lambda all: [])

    async def _fall_quiet(self) -> None:
        """Wait until the early rounds are over, and begin to count."""
        await self._idle(10)
        self._accesses.clear()


class HourlyRound(CountedAccesses):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --copies 3")
        await self._expect("completed on a b c", quiet_s=1)
        for name in "abc":
            self._start_other_checks(self._node(name))
        began = self._loop.now
        await self._idle(15)
        self._accesses.clear()
        await self._user.run("delete b")
        await self._idle(50)
        assert self._accesses == []
        while not b.files:
            assert self._loop.now < began + 75 * MINUTE_S
            await asyncio.sleep(1)
        assert {name for _, name, _ in self._accesses} == set("abc")

    def _start_other_checks(self, node: Node) -> None:
        """Add the routine checks that other rounds do without."""
        settings = replace(node.settings, hf_cache=str(node.machine.data / "hf"))
        links = HfCacheReconciler(settings, node.replica, node.storage.files, node.listings, node.check_schedule, "")
        node.status_reporter.own_report.machine = LocalMachine(node.machine.folder.root)
        node.process.spawn(links.run())
        node.process.spawn(node._watch_disks())


@pytest.mark.parametrize("kind", [pytest.param(FILE, marks=pytest.mark.slow), FOLDER])
def test_idle_folders_are_untouched_until_the_hourly_round_repairs_a_deleted_copy(kind: str) -> None:
    HourlyRound(kind).play()


class WaitingForLaptop(CountedAccesses):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("sleep c; add --node c")
        await self._fall_quiet()
        await self._idle(2)
        assert self._accesses == []
        await self._do("wake c")
        await self._expect("completed on c", quiet_s=1)


class LaptopComesAndGoes(CountedAccesses):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --copies 3")
        await self._fall_quiet()
        await self._do("sleep c; wake c")
        await self._idle(2)
        assert [access for access in self._accesses if access[1] != "c"] == []


class FullOrCapped(CountedAccesses):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --copies 3; fill b")
        capped = self._node("a").worker
        with mock.patch.object(capped._usage, "cap_problem", return_value="capped"):
            await self._fall_quiet()
            await self._idle(1)
            assert self._accesses == []
            assert capped.problem
            assert self._node("b").worker.problem
            await self._do("free b; fill c")
            await self._idle(1)
        assert [bool(self._node(name).worker.problem) for name in "bc"] == [False, True]
        reports = [self._node(name).status_reporter._report for name in "bc"]
        assert [report and report.disk_free for report in reports] == [10**12, 0]
        # A node that can write again looks for its staging folders.
        assert {name for _, name, _ in self._accesses} <= {"b"}


class SecondDisks(CountedAccesses):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --dir usb --deliver-to a")
        await self._settle()
        node = self._node("a")
        files = node.storage.files
        (a.root / "films").mkdir()
        a.unmount("usb")
        with mock.patch.object(files._folder, "further_disks", return_value={"films": "", "usb": "away"}):
            node.process.spawn(node._watch_disks())
            await self._do("verify")
            await self._fall_quiet()
            assert self._task.copies[0].state is CopyState.AWAY
            self._user._set_free_bytes("a", 10**11)
            await self._idle(1)
        assert (files.disks["films"].free, self._accesses) == (10**11, [])


@pytest.mark.slow
@pytest.mark.parametrize("story", [WaitingForLaptop, LaptopComesAndGoes, FullOrCapped, SecondDisks])
def test_disks_rest_while_nothing_can_be_done(story: type[Story]) -> None:
    story(FILE).play()


class CopyWithoutRoom(CountedAccesses):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        await self._expect("completed on a", quiet_s=1)
        self._user._set_free_bytes("b", self._node("a").replica.state.settings.min_free + 1)
        await self._do("edit --deliver-to b")
        await self._fall_quiet()
        await self._idle(2)
        assert (self._accesses, b.files) == ([], {})
        await self._user.run("free b")
        await asyncio.sleep(MINUTE_S)
        assert b.files


@pytest.mark.slow
@pytest.mark.parametrize("kind", [FILE, FOLDER])
def test_copy_that_does_not_fit_lets_both_disks_rest_until_space_is_freed(kind: str) -> None:
    CopyWithoutRoom(kind).play()


class ReadOfDeletedCopy(IdleStory):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --copies 3")
        await self._idle(10)
        await self._user.run("delete b")
        node = self._node("b")
        if self._task.is_group:  # The hub mirror and the list of files read only the rows.
            await answered(node, node.task_files.rows(self._task, range(1, 3), node.me.id))
        else:
            with pytest.raises(NotFound):
                await answered(node, node.task_files.open(self._task, 1))
        await self._expect("completed on a b c", quiet_s=1)


@pytest.mark.parametrize("kind", [FILE, FOLDER])
def test_read_of_a_deleted_copy_leads_to_its_repair_at_once(kind: str) -> None:
    ReadOfDeletedCopy(kind).play()


class ReadInSharedFolder(IdleStory):
    async def _tell(self, a: Folder, b: Folder) -> None:
        self._cluster.machines["d"] = Machine(self._cluster, "d", b, {})
        await self._do("wake d; add --copies 3")
        await self._idle(10)
        await self._user.run("delete b")
        [node] = [
            sharer
            for sharer in map(self._node, "bd")
            if not sharer.folder_reconciler.fetcher.is_responsible_for(self._task)
        ]
        with pytest.raises(NotFound):
            await answered(node, node.task_files.open(self._task, 1))
        await asyncio.sleep(10)
        assert b.files


@pytest.mark.slow
def test_read_on_any_node_of_a_shared_folder_leads_to_the_repair() -> None:
    ReadInSharedFolder(FILE).play()


class UnmountedWhileIdle(IdleStory):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._idle(10)
        a.unmount("")
        await self._do("add --deliver-to a")
        await self._idle(10)
        assert self._node("a").worker.problem
        assert a.mount() == []
        await self._expect("completed on a", quiet_s=1)


@pytest.mark.slow
def test_new_work_finds_an_unmounted_disk_and_the_node_notices_its_return() -> None:
    UnmountedWhileIdle(FILE).play()


class FreedWhileIdle(IdleStory):
    async def _tell(self, a: Folder, b: Folder) -> None:
        node = self._node("a")
        request = GroupCreate(url=link_of(MODEL), defaults=TaskCreate(deliver_to="b"))
        self._user._set_free_bytes("b", node.replica.state.settings.min_free + 1)
        await self._idle(1)
        with pytest.raises(NotEnoughSpace):
            await answered(node, node.groups.add(request, by_owner=True))
        await self._idle(10)
        await self._user.run("free b")
        await asyncio.sleep(10)
        await answered(node, node.groups.add(request, by_owner=True))
        await self._expect("completed on b", quiet_s=1)


def test_space_that_was_freed_on_an_idle_node_counts_for_the_next_request() -> None:
    FreedWhileIdle(FOLDER).play()


class RepairedWhileIdle(IdleStory):
    async def _tell(self, a: Folder, b: Folder) -> None:
        node, problems = self._node("a"), {"usb": "away"}
        (a.root / "usb").mkdir(exist_ok=True)
        with mock.patch.object(node.storage.files._folder, "further_disks", return_value=problems):
            node.process.spawn(node._watch_disks())
            await self._idle(1)
            await self._do("add --dir usb --node a")
            await self._idle(10)
            assert self._task.state is TaskState.PENDING
            problems["usb"] = ""
            await asyncio.sleep(MINUTE_S)
            assert self._task.result


def test_waiting_download_starts_soon_after_its_disk_is_repaired() -> None:
    RepairedWhileIdle(FILE).play()


class FaultyDisk(IdleStory):
    async def _tell(self, a: Folder, b: Folder) -> None:
        node, mounts = self._node("a"), list[Any]()
        with (
            mock.patch.object(node.storage.files._folder, "further_disks", return_value={"usb": "fault"}) as check,
            mock.patch.object(psutil, "disk_partitions", return_value=mounts),
        ):

            async def is_checked_when_quiet() -> bool:
                await self._idle(10)
                check.reset_mock()
                await self._idle(1)
                return check.called

            node.process.spawn(node._watch_disks())
            await answered(
                node, node.submissions.submit(TaskCreate(url="http://origin/f", tags={"absent": "yes"}), None)
            )
            assert not await is_checked_when_quiet()
            assert self._task.state is TaskState.PENDING
            mounts.append(SimpleNamespace(mountpoint=str(a.root / "usb")))
            assert await is_checked_when_quiet()


def test_faulty_disk_that_no_download_needs_is_checked_only_while_it_is_mounted() -> None:
    FaultyDisk(FILE).play()


class MountedWhileIdle(IdleStory):
    async def _tell(self, a: Folder, b: Folder) -> None:
        node, mounts = self._node("a"), list[Any]()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(psutil, "disk_partitions", lambda all: mounts)
            node.process.spawn(node._watch_disks())
            await self._idle(10)
            checked_at = self._loop.now
            mounts.append(SimpleNamespace(mountpoint="/elsewhere"))
            await asyncio.sleep(3)
            assert not node.check_schedule.is_due(checked_at)
            mounts.append(SimpleNamespace(mountpoint=str(a.root / "films")))
            await asyncio.sleep(3)
            assert node.check_schedule.is_due(checked_at)


def test_mount_in_the_download_folder_ends_the_pause() -> None:
    MountedWhileIdle(FILE).play()
