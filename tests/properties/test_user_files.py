"""User data is never lost: three nodes with real folders and real decisions, under random faults.

A file belongs to the user once it is published, as does everything that the user adds or changes. After each event, all
such files must be in place unless the user removed them.
"""

import asyncio
import errno
import os
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest
import structlog
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, TaskSpec, TaskState, spec_hash
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    CompleteEarlier,
    Edit,
    Fail,
    FilesDeleted,
    HandoffDone,
    Move,
    Pause,
    Proposal,
    Refusal,
    Register,
    Release,
    Remove,
    Resume,
    Retry,
    Start,
    Submit,
)
from ariacluster_node.state.state_machine import apply
from ariacluster_node.storage.interface import PublishRequest, StagingFolder
from ariacluster_node.storage.published_files import FileList
from ariacluster_node.storage.safe_paths import remove
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteFiles,
    DeleteStaging,
    PublishFiles,
    RemoveDownload,
    ReportCompleted,
    ReportStarted,
    ReportTransferred,
    StartTransfer,
    StopTransfer,
    Transfer,
    content_hash,
    plan,
)
from tests.support.control_file import control_file
from tests.unit.storage.steps import Fuse, PowerLoss, write

TASKS = ("00000000000000aa", "00000000000000bb")
DIRS = ("", "media", "disk/new")
WHOLE = {"album/1": b"1" * 50, "album/2": b"2" * 50, "film": b"f" * 99}


WORDS: dict[str, type[Pause | Resume | Retry | Cancel | Remove]] = {
    "pause": Pause,
    "resume": Resume,
    "retry": Retry,
    "cancel": Cancel,
    "remove": Remove,
}


class Event(NamedTuple):
    what: str
    node: int
    task: str
    number: int


EVENTS = st.builds(
    Event,
    what=st.sampled_from(
        (
            *("round",) * 8,
            *("whole",) * 5,
            *(
                "half",
                "seed",
                "stops seeding",
                "cut off",
                "heal",
                "heal",
                "restart",
                "dies in a round",
                "dies in a round",
            ),
            *(
                "assign",
                "assign",
                "assign",
                "move",
                "release",
                "release",
                "pause",
                "resume",
                "retry",
                "cancel",
                "remove",
                "delete",
            ),
            *("edit", "owner changes", "owner adds", "owner adds", "owner removes", "disk full", "disk has room"),
        )
    ),
    node=st.integers(0, 2),
    task=st.sampled_from(TASKS),
    number=st.integers(0, 40),
)


class Node:
    """Plans like the worker, from its replica of the state and its real folder."""

    def __init__(self, id: str, root: Path) -> None:
        self.id = id
        self.root = root
        self.state = ClusterState()
        self.cut = False
        self.applied = 0
        self.refused: set[str] = set()
        self.files = FileList(root.with_suffix(".sqlite"))
        self.deleted: set[Path] = set()
        """Files of tasks that were removed with their data."""
        self.restart()

    def restart(self) -> None:
        self.files.close()
        self.folders = LocalDownloadStorage(self.root, self.id, published=self.files)
        self.downloads: dict[str, Download] = {}
        self.attempts: dict[str, int] = {}
        self.transfers: dict[str, Transfer] = {}
        self.refused.clear()

    async def round(self, report: Any) -> bool:
        staged = {
            id: found._replace(is_rejected=id in self.refused)
            for id, found in (await self.folders.list_staging()).items()
        }
        rows, tasks = list(self.state.assigned_to(self.id)), self.state.tasks
        deletions = self.state.deletions_on(self.id)
        actions = plan(self.id, rows, self.downloads, self.attempts, staged, tasks, self.transfers, deletions=deletions)
        for action in actions:
            for command in await self.do(action, staged):
                if isinstance(report(self, command), Refusal) and isinstance(command, CompleteEarlier):
                    self.refused.add(command.task)
        return bool(actions)

    async def do(self, action: Action, staged: dict[str, StagingFolder]) -> list[Command]:
        match action:
            case AddDownload(task, fresh):
                self.refused.discard(task.id)
                await self.folders.open(task.id, discard_existing=fresh)
                self.downloads[task.id], self.attempts[task.id] = Download(gid=task.id, status="active"), task.attempt
            case RemoveDownload(gid):
                del self.downloads[gid]
            case StartTransfer(task):  # no data arrives
                await self.folders.open(task.id, discard_existing=True)
                self.transfers[task.id] = Transfer(attempt=task.attempt, ended=True)
            case StopTransfer(task_id):
                del self.transfers[task_id]
            case ReportTransferred(task):
                return [HandoffDone(task.id, task.attempt)]
            case ReportStarted(task, size):
                return [Start(task.id, task.attempt, size)]
            case DeleteStaging(task_id):
                assert await self.folders.discard_all([task_id]) == [None]
            case DeleteFiles(task_id):
                self.deleted |= {self.root / file.path for file in self.files.of(task_id)}
                assert await self.folders.delete_files([task_id]) == [None]
                return [FilesDeleted(task_id)]
            case ReportCompleted(task, receipt):
                if receipt.attempt == task.attempt and task.node == self.id:
                    return [Complete(task.id, task.attempt, receipt.result)]
                if await self.folders.is_intact(task.id):
                    return [CompleteEarlier(task.id, receipt.attempt, self.id, receipt.result)]
                self.refused.add(task.id)
            case PublishFiles(task):
                seeding = task.id in self.downloads and self.downloads[task.id].seeding
                work = PublishRequest(task.id, task.attempt, task.spec.dir, content_hash(task.spec), seeding)
                [answer] = await self.folders.publish_all([work])
                if not isinstance(answer, Unavailable):
                    return await self.do(ReportCompleted(task, answer), staged)
                self.downloads.pop(task.id, None)
                if task.assigned_to == self.id and not seeding:
                    return [Fail(task.id, task.attempt, FailureKind.NODE, 17, answer.detail, 0.5)]
        return []


class World:
    """Three nodes, one log, and the user's files."""

    def __init__(self, work: Path, disk: Path) -> None:
        self.truth, self.log = ClusterState(), list[Proposal]()
        self.nodes = [Node(f"{number:016x}", work / str(number)) for number in range(3)]
        self.owned: dict[Path, bytes] = {}
        self.full = False
        for number, node in enumerate(self.nodes):
            node.root.mkdir()
            (disk / str(number)).mkdir()
            (node.root / "disk").symlink_to(disk / str(number))
            member = Member(
                id=node.id, name=f"n{number}", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002"
            )
            self.propose(node, Register(member))
        for task, dir in zip(TASKS, DIRS[1:], strict=True):
            self.propose(self.nodes[0], Submit(task, TaskSpec(urls=("http://one/f",), dir=dir, max_attempts=30)))

    def propose(self, by: Node, command: Command) -> Any:
        """Propose, unless the node is partitioned."""
        if by.cut:
            return None
        self.log.append(Proposal(id=str(len(self.log)), at=len(self.log), node=by.id, commands=(command,)))
        [outcome] = apply(self.truth, self.log[-1]).outcomes
        for node in self.nodes:
            self.report_results(node)
        return outcome

    def report_results(self, node: Node) -> None:
        while not node.cut and node.applied < len(self.log):
            apply(node.state, self.log[node.applied])
            node.applied += 1

    async def happen(self, event: Event) -> None:
        node = self.nodes[event.node]
        download = node.downloads.get(event.task)
        match event.what:
            case "round":
                await node.round(self.propose)
            case "whole" | "seed" | "half" if download is not None and download.status == "active":
                self.download(node, event, download)
            case "stops seeding" if download is not None and download.seeding:
                node.downloads[event.task] = msgspec.structs.replace(download, status="complete", seeding=False)
            case "cut off" | "heal":
                node.cut = event.what == "cut off"
                self.report_results(node)
            case "restart":
                node.restart()
            case "dies in a round":
                with pytest.MonkeyPatch.context() as patch:
                    Fuse(patch, event.number + 1, after=event.number % 2 == 0)
                    try:
                        await node.round(self.propose)
                    except PowerLoss:
                        node.restart()
            case "disk full" | "disk has room":
                self.full = event.what == "disk full"
            case "owner changes" | "owner adds" | "owner removes" if self.owned:
                self.owner(event)
            case _ if (command := self.command(event)) is not None:
                self.propose(type("Person", (), {"cut": False, "id": "person"})(), command)

    @staticmethod
    def download(node: Node, event: Event, download: Download) -> None:
        data = node.root / ".ariacluster" / node.id / event.task / "data"
        if event.what == "half":
            write(data, {"film": WHOLE["film"][:50], "film.aria2": control_file(99, piece=10, have=(0, 1))})
            return
        (data / "film.aria2").unlink(missing_ok=True)
        write(data, WHOLE)
        seeds = event.what == "seed"
        status = "active" if seeds else "complete"
        node.downloads[event.task] = msgspec.structs.replace(download, status=status, seeding=seeds)

    def owner(self, event: Event) -> None:
        path = sorted(self.owned)[event.number % len(self.owned)]
        if event.what == "owner removes":
            path.unlink()
            return
        if event.what == "owner adds":
            path = path.with_name(f"notes {event.number}")
        fresh = path.with_name("saving")  # as editors do; a hard link may still be seeding
        fresh.write_bytes(b"mine %d" % event.number)
        os.replace(fresh, path)

    def command(self, event: Event) -> Command | None:
        row, node = self.truth.tasks.get(event.task), self.nodes[event.node].id
        if row is None:
            return None
        match event.what:
            case "assign":
                return Assign(row.id, row.attempt + 1, node, "", transfer=event.number % 2 == 0)
            case "move":
                return Move(row.id, row.attempt + 1, node, "", transfer=event.number % 2 == 0)
            case "release":
                return Release(row.id, row.attempt, "Released.")
            case "edit":
                spec = msgspec.structs.replace(row.spec, dir=DIRS[event.number % 3])
                return Edit(row.id, spec, spec_hash(row.spec))
            case "remove" | "delete" if event.number % 4:
                return None
            case "delete":
                return Remove(row.id, data=True)
            case word if word in WORDS:
                return WORDS[word](row.id)
        return None

    def seen(self) -> dict[Path, bytes]:
        """Return the files outside the cluster's hidden folders."""
        found: dict[Path, bytes] = {}
        for node in self.nodes:
            for top in (node.root, node.root / "disk"):
                paths = (path for path in top.rglob("*") if ".ariacluster" not in str(path.relative_to(top)))
                found |= {path: path.read_bytes() for path in paths if path.is_file()}
        return found

    def judge(self, event: Event) -> None:
        seen = self.seen()
        if not event.what.startswith("owner"):
            deleted = set[Path]().union(*(node.deleted for node in self.nodes))
            for path, data in self.owned.items():
                if path in deleted and data in WHOLE.values():
                    continue
                assert seen.get(path) == data, f"{event}: {path} was taken from its owner"
            for path in seen.keys() - self.owned.keys():
                assert seen[path] in WHOLE.values(), f"{event}: {path} is incomplete"
        self.owned = seen

    async def play(self, story: list[Event]) -> None:
        for event in story:
            await self.happen(event)
            self.judge(event)
        self.full = False
        calm = Event("calm", 0, "", 0)
        for node in self.nodes:
            node.cut = False
            self.report_results(node)
        for _ in range(12):
            busy = [await node.round(self.propose) for node in self.nodes]
            self.judge(calm)
            if not any(busy):
                break
        for node in self.nodes:
            for task_id, staged in (await node.folders.list_staging()).items():
                over = (TaskState.COMPLETED, TaskState.CANCELED)
                row = self.truth.tasks.get(task_id)
                assert row is None or row.state in over or staged.content_hash is None, "a whole file is not published"
            assert not self.truth.deletions_on(node.id), "files of removed tasks are still there"


@given(st.lists(EVENTS, min_size=10, max_size=60))
@settings(
    max_examples=60,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
def test_user_data_is_never_lost(tmp_path: Path, story: list[Event]) -> None:
    play(tmp_path, story)


DELETED_WHILE_AWAY = [
    *(Event(what, 0, task, 0) for what in ("assign", "round", "whole", "round", "cut off") for task in TASKS),
    Event("delete", 0, TASKS[0], 0),
    Event("owner adds", 0, TASKS[0], 0),
    Event("round", 0, TASKS[0], 0),
]


def test_files_are_deleted_when_their_node_is_back(tmp_path: Path) -> None:
    world = play(tmp_path, DELETED_WHILE_AWAY)
    assert list(world.truth.tasks) == [TASKS[1]]
    assert len(world.owned) == len(WHOLE) + 1


CUT_OFF = [
    *(Event(what, 0, task, 0) for what in ("assign", "round", "cut off", "whole", "round") for task in TASKS),
    *(Event("release", 1, task, 0) for task in TASKS),
    *(Event(what, 1, task, 0) for what in ("assign", "round", "half") for task in TASKS),
    Event("owner adds", 0, TASKS[0], 0),
    Event("heal", 0, TASKS[0], 0),
]


def test_model_completes_partitioned_download_and_detects_data_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = play(tmp_path, CUT_OFF)
    assert {(row.state, row.node) for row in world.truth.tasks.values()} == {(TaskState.COMPLETED, world.nodes[0].id)}
    assert len(world.owned) == 2 * len(WHOLE) + 1
    discard = LocalDownloadStorage._discard

    def with_files(self: LocalDownloadStorage, task_id: str) -> None:
        for path in (self.root / "media").glob("*"):
            remove(path)
        discard(self, task_id)

    monkeypatch.setattr(LocalDownloadStorage, "_discard", with_files)
    with pytest.raises(AssertionError, match="was taken from its owner"):
        play(tmp_path, CUT_OFF)


def play(tmp_path: Path, story: list[Event]) -> World:
    real_path, real_link = os.path.realpath, os.link
    with (
        structlog.testing.capture_logs(),
        pytest.MonkeyPatch.context() as patch,
        tempfile.TemporaryDirectory(dir="/dev/shm") as work,
        tempfile.TemporaryDirectory(dir=tmp_path) as disk,
    ):
        world = World(Path(work), Path(disk))

        def link(source: Any, target: Any, **options: Any) -> None:
            if world.full and "media" in Path(target).parts:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            real_link(source, target, **options)

        def resolve(path: Path | str, *, strict: bool = False) -> str:
            """Treat the symlink as a mount point."""
            return str(path) if "disk" in Path(path).parts else real_path(str(path), strict=strict)

        patch.setattr(os, "link", link)
        patch.setattr(os.path, "realpath", resolve)
        asyncio.run(world.play(story))
        return world
