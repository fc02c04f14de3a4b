"""One round: a seed chooses the cluster and a series of steps. Then everything heals, and must settle."""

import asyncio
import random
import re
import secrets
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest

from ariacluster.domain.file_names import STAGING
from ariacluster.domain.task import FINAL, CopyState, Task, TaskState
from ariacluster_node.state.commands import Proposal, Remove, ReportCopy
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage import download_folder
from ariacluster_node.worker.staging_index import RESCAN_INTERVAL_S
from tests.support.disk_calls import publish_by
from tests.support.models.state_changes import illegal_changes

from . import checks
from .cluster import Cluster, Machine
from .disks import ARRIVAL_S, BLOCK_BYTES, USB, Disks, Folder
from .loop import VirtualLoop
from .origin import Origin
from .steps import Steps, probes
from .timeline import Broken, Timeline

QUIET_S, MAX_SETTLING_S = 12, 300
"""The first is longer than every pause of a node."""

_SMALL = {
    "BLOCK_BYTES": BLOCK_BYTES,
    "PIECE_BYTES": BLOCK_BYTES,
    "BLOCKS_PER_STEP": 1,
    "CHECKED_AT_ONCE_BYTES": 3 * BLOCK_BYTES,
    "MIN_FOLLOWED_BYTES": 3 * BLOCK_BYTES,
    "SMALL_FILE_BYTES": 2 * BLOCK_BYTES,
    "CTIME_STEP_NS": 0,  # The simulated user waits for a new change time instead.
    "MIN_JOURNAL_BYTES": 1000,
    "_SYNC_THREADS": 1,
    "MAX_PAUSE_S": 8.0,
    "FULL_CHECK_S": 10.0,
}
"""With these limits, a few hundred bytes are a large file, and a round settles soon."""

_LIMITED_PACKAGES = tuple(f"ariacluster_node.{name}" for name in ("storage", "files", "worker", "state.file_locations"))


class Round(Timeline):
    """`script`: the names of steps to repeat; by default, the seed chooses them."""

    folder_counts: Sequence[int] = (2, 3, 3, 4)

    def __init__(self, seed: int, steps: int = 60, script: Sequence[str] = ()) -> None:
        self._steps, self._script = steps, script
        self._rng = random.Random(seed)
        super().__init__(seed, VirtualLoop(random.Random(self._rng.random())))
        self._origin = Origin()
        self._asked_at: dict[tuple[str, str], float] = {}
        """When the job of a copy has last changed, by task and marker."""

    def play(self) -> None:
        """Raise `Broken` with the first promise that was broken."""
        with (
            tempfile.TemporaryDirectory(dir="/dev/shm" if Path("/dev/shm").is_dir() else None) as top,
            pytest.MonkeyPatch.context() as patch,
            self._logs(),
            asyncio.Runner(loop_factory=lambda: self._loop) as runner,
        ):
            folders = [Folder(Path(top).resolve() / name) for name in "ABCD"[: self._rng.choice(self.folder_counts)]]
            self._disks = self._new_disks(folders)
            self._cluster = Cluster(random.Random(self._rng.random()), self._disks, self._origin, self._on_commit)
            self._simulate(patch)
            runner.run(self._play_until_broken())
        if self._broken.done():
            raise Broken(f"seed {self.seed}: {self._broken.result()}")

    def _new_disks(self, folders: list[Folder]) -> Disks:
        return Disks(folders, self.note, self.fail)

    async def _play_until_broken(self) -> None:
        playing = asyncio.create_task(self._play())
        await asyncio.wait([playing, self._broken], return_when=asyncio.FIRST_COMPLETED)
        for machine in self._cluster.machines.values():
            machine.is_lost = True
            machine.kill()
        if not playing.cancel():
            playing.result()
        await asyncio.sleep(1)

    async def _play(self) -> None:
        cluster = self._cluster
        await self._play_and_heal(steps := Steps(cluster, self._rng, self.note, self.fail))
        # Only the worker's next scan finds the files that a task has left on a second disk while that was not mounted.
        if any(any(folder.root.glob(f"{USB}/{STAGING}/*/{'?' * 16}/*")) for folder in self._disks.folders):
            await asyncio.sleep(RESCAN_INTERVAL_S)
        for problem in checks.when_settled(cluster):
            self.fail(problem)
        await steps.verify_all()
        await self._settle(quiet_s=3)
        for problem in checks.when_verified(cluster):
            self.fail(problem)

    async def _play_and_heal(self, steps: Steps) -> None:
        cluster, folders = self._cluster, self._disks.folders
        shared = self._rng.choices(folders, k=max(3 - len(folders), self._rng.randrange(2)))
        for name, folder in zip("abcde", [*folders, *shared], strict=False):
            cluster.machines[name] = Machine(cluster, name, folder, {"disk": "big"} if name in "bc" else {})
        cluster.probes = probes()
        self.note(", ".join(f"{machine.name} has {machine.folder.name}" for machine in cluster.machines.values()))
        steps.heal()
        await asyncio.sleep(1)
        self.note(", ".join(f"{one.name} has {one.folder}" for one in cluster.truth.members.values()))
        await steps.run(self._steps, self._script)
        steps.heal()
        await steps.undrain_all()
        hangs = [one.node.process.hangs_until for one in cluster.machines.values() if one.node]
        await asyncio.sleep(max(hangs) - self._loop.time())
        await self._settle()

    async def _settle(self, quiet_s: float = QUIET_S) -> None:
        self._cluster.active_at = began = time.time()
        tasks = self._cluster.truth.tasks.values()
        while time.time() < self._cluster.active_at + quiet_s or not all(map(self._is_at_rest, tasks)):
            if time.time() - began > MAX_SETTLING_S:
                self.fail("the cluster does not settle")
            await asyncio.sleep(1)

    def _is_at_rest(self, task: Task) -> bool:
        return bool(task.result) or task.state in FINAL

    def _on_commit(self, proposal: Proposal, applied: ApplyResult) -> None:
        self._disks.on_event()
        for command, outcome in zip(proposal.commands, applied.outcomes, strict=True):
            # The hash of a copy covers its error, whose path has the name of this run's temporary folder.
            fields = re.sub(r'"expected":\d+,', "", msgspec.json.encode(command).decode())
            self.note(f"commits {type(command).__name__} {fields}" + (f", refused: {outcome}" if outcome else ""))
            if isinstance(command, Remove) and command.data and outcome is None:
                self._disks.wishes[command.task].is_deleted = True
        for problem in illegal_changes(proposal, applied.changes):
            self.fail(problem)
        self._judge_commit(proposal, applied)

    def _judge_commit(self, proposal: Proposal, applied: ApplyResult) -> None:
        for command, outcome in zip(proposal.commands, applied.outcomes, strict=True):
            if isinstance(command, ReportCopy) and command.arrived and outcome is None:
                self._on_arrived(self._cluster.machines[proposal.node[0]].folder, command)
        for before, after in applied.changes:
            for copy in after.copies if before and after else ():
                old = before and before.copy_in(copy.folder)
                if after and not (old and (old.job, old.replaces) == (copy.job, copy.replaces)):
                    self._asked_at[after.id, copy.folder] = time.time()
            is_completed = before and after and before.state is not after.state is TaskState.COMPLETED
            if is_completed and after and not checks.has_arrived(self._cluster, after):
                self.fail(f"{after.id} is completed before its files have arrived")

    def _on_arrived(self, folder: Folder, report: ReportCopy) -> None:
        self._disks.prove(folder, report.task, ARRIVAL_S)
        asked_at = self._asked_at.get((report.task, report.folder), 0)
        if report.state is CopyState.STORED and not self._disks.had_all(folder, report.task, asked_at):
            self.fail(f"a job has ended without its files: {report.task} in {folder.name}")

    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        self._make_repeatable(patch)
        patch.setattr(secrets, "_sysrand", random.Random(self._rng.random()))
        patch.setattr(download_folder, "_is_other_disk", lambda _above, folder: folder.name == USB)
        for name, module in list(sys.modules.items()):
            if name.startswith(_LIMITED_PACKAGES):
                for limit in _SMALL.keys() & vars(module).keys():
                    patch.setattr(module, limit, _SMALL[limit])
        publish_by(patch, "link" if self.seed % 2 else "rename")
        self._disks.watch(patch)
        self._loop.set_exception_handler(self._on_exception)
