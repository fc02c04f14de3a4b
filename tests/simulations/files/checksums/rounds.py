"""One round in which a user adds releases, often with the checksum of another one."""

import asyncio
import hashlib
import posixpath
from pathlib import Path
from typing import Any

import pytest

from ariacluster.domain.error_codes import WRONG_CHECKSUM
from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.aria2.interface import Job
from ariacluster_node.gateway.errors import status_error
from ariacluster_node.gateway.origin_probe import Probe
from ariacluster_node.state.commands import Proposal
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage.interface import StagedFile
from tests.simulations.files import steps as file_steps
from tests.simulations.files.cluster import Cluster, answered
from tests.simulations.files.disks import TASK_ID, Disks, Folder, Wish
from tests.simulations.files.loop import Process
from tests.simulations.files.rounds import Round
from tests.support.fakes.downloader import FakeDownloader

RELEASES = {"os-12": b"12" * 50, "os-13": b"13" * 75, "os-14": b"14" * 50}

CHECKSUMS = {content: f"sha-256={hashlib.sha256(content).hexdigest()}" for content in RELEASES.values()}

SERVERS = ("sizes", "digests", "silent", "empty")
"""They are named after their answers. `silent` gives none but sends the files, and `empty` says 404."""


def _answer(server: str, name: str) -> Probe | None:
    content = RELEASES[name]
    return {
        "sizes": Probe(size=len(content), name=name),
        "digests": Probe(size=len(content), name=name, checksum=CHECKSUMS[content]),
        "empty": Probe(is_missing=True),
    }.get(server)


ANSWERS = {f"http://{server}/{name}": _answer(server, name) for server in SERVERS for name in RELEASES}


class Aria2(FakeDownloader):
    """Downloads a release, and verifies its checksum."""

    def __init__(self, cluster: Cluster, process: Process) -> None:
        super().__init__()
        self._rng = cluster.rng
        self.on_add: Any = lambda job: process.spawn(self._download(job))

    async def _download(self, job: Job) -> None:
        await asyncio.sleep(self._rng.choice((0.05, 2.0)))
        if self.jobs.get(job.gid) is not job:
            return
        content = RELEASES[name := posixpath.basename(job.urls[0])]
        if job.urls[0].startswith("http://empty/"):
            self.refuse(job.gid, status_error(404, "empty", 0))
        elif job.checksum != CHECKSUMS[content]:
            self.fail(job.gid, WRONG_CHECKSUM, "")
        else:
            (job.folder / name).write_bytes(content)
            self.progress(job.gid, len(content), len(content))
            self._set(job.gid, files=(StagedFile(name, name),))
            self.complete(job.gid)


class ChecksumDisks(Disks):
    """Only notes what is published. The other rounds judge deletions and copies."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.lists: dict[str, tuple[str, str]] = {}
        """The link and the checksum of each named list, by its name."""
        self.published: list[tuple[str, str, bytes]] = []
        """The task, name and content of each file so far."""

    def _on_moved(self, source: str, target: Path) -> None:
        if place := self._place_of(target):
            self._note(f"publishes {place[0].name}/{place[1]}")
            self.published.append((TASK_ID.findall(source)[-1], target.name.partition(".")[0], target.read_bytes()))
            self.on_event()

    def _on_deleted(self, path: Path) -> None:
        """Do nothing."""


class ChecksumSteps(file_steps.Steps):
    weights = {"add": 4, "add_list": 2, "remove": 2, "rest": 4, "event": 2, "kill": 1, "crash": 1, "cut": 1, "lag": 1}  # noqa: RUF012
    _disks: ChecksumDisks

    def add(self) -> None:
        link, checksum = self._choose_link()
        create = TaskCreate(url=link, checksum=checksum, force=True, deliver_to=self._rng.choice((None, "a", "b")))
        self._ask(f"adds {link} with {checksum}", lambda node: node.submissions.submit(create, None))

    def add_list(self) -> None:
        link, checksum = self._choose_link()
        name = f"list-{len(self._disks.lists)}"
        self._disks.lists[name] = link, checksum
        create = GroupCreate(text=f"{link}\n  checksum={checksum}\n", name=name)
        self._ask(f"adds {name}: {link} with {checksum}", lambda node: node.groups.add(create, by_owner=True))

    async def add_again(self) -> None:
        """Remove all downloads without their files, and add one of the files again for the node that has it."""
        for task_id in list(self._cluster.truth.tasks):
            await answered(node := self._node(), node.task_actions.remove(task_id, data=False))
        await self.wait()
        machine = self._rng.choice(self._machines())
        before = machine.folder.on_disk()
        name = next((name for name, content in RELEASES.items() if before.get(name) == content), None)
        if name is None:
            return
        create = TaskCreate(url=f"http://sizes/{name}", checksum=CHECKSUMS[RELEASES[name]], deliver_to=machine.name)
        self._ask(f"adds {name} again for {machine.name}", lambda node: node.submissions.submit(create, None))
        await self.wait()
        if machine.folder.on_disk() != before:
            self._fail(f"a file is stored twice: {machine.folder.name}/{name}")

    def _choose_link(self) -> tuple[str, str]:
        """Return a link and a checksum. In half of the cases, that is the checksum of the first release."""
        name = self._rng.choice(list(RELEASES))
        return f"http://{self._rng.choice(SERVERS)}/{name}", CHECKSUMS[RELEASES[self._rng.choice((name, "os-12"))]]


class ChecksumRound(Round):
    _disks: ChecksumDisks

    def __init__(self, seed: int, steps: int = 25, script: tuple[str, ...] = ()) -> None:
        super().__init__(seed, steps, script)

    def _new_disks(self, folders: list[Folder]) -> ChecksumDisks:
        return ChecksumDisks(folders, self.note, self.fail)

    async def _play(self) -> None:
        await self._play_and_heal(steps := ChecksumSteps(self._cluster, self._rng, self.note, self.fail))
        self._check_completion()
        await steps.add_again()
        await self._settle(quiet_s=1)
        self._check_completion()

    def _check_completion(self) -> None:
        for task in self._cluster.truth.tasks.values():
            link, content = self._request_of(task)
            is_right = content == RELEASES[posixpath.basename(link)] and not link.startswith("http://empty/")
            if is_right and task.state is not TaskState.COMPLETED:
                self.fail(f"a download does not complete: {task}")

    def _request_of(self, task: Task) -> tuple[str, bytes]:
        """Return the task's link, and the content that has its checksum."""
        link, checksum = self._disks.lists[task.spec.path] if task.is_group else (task.spec.urls[0], task.spec.checksum)
        return link, next(content for content in CHECKSUMS if CHECKSUMS[content] == checksum)

    def _is_at_rest(self, task: Task) -> bool:
        return task.state in FINAL

    def _judge_commit(self, proposal: Proposal, applied: ApplyResult) -> None:
        for before, task in applied.changes:
            if task is None:
                continue
            self._disks.wishes.setdefault(task.id, Wish({}, []))
            if task.result and not (before and before.result):
                self._judge_result(task, has_note=bool(task.result.home_notes))

    def _judge_result(self, task: Task, *, has_note: bool) -> None:
        link, content = self._request_of(task)
        answer, name = ANSWERS[link] or Probe(), posixpath.basename(link)
        is_known_name = any(other != task.id and file == [name, content] for other, *file in self._disks.published)
        is_denied = answer.is_missing and not is_known_name
        if is_denied or answer.size not in (0, len(content)) or answer.checksum not in ("", CHECKSUMS[content]):
            self.fail(f"a checksum has replaced its link: {task}")
        if content != RELEASES[name] and not has_note:
            self.fail(f"a result does not name its source: {task}")

    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        super()._simulate(patch)
        self._origin.simulate(patch, self._rng)
        self._cluster.new_downloader = Aria2
        patch.setattr("tests.simulations.files.rounds.probes", lambda: ANSWERS)
