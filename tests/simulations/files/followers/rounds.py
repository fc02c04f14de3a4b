"""One round with running downloads. After its steps, the last download must complete, and leave nothing behind."""

import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from ariacluster.domain.file_names import STAGING
from ariacluster.domain.task import FINAL, CopyState, Task, TaskState
from ariacluster_node.gateway import remote_file
from ariacluster_node.state.commands import Proposal
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.lifecycle import background_tasks
from tests.simulations.files.disks import Folder
from tests.simulations.files.rounds import Round

from .aria2 import Aria2
from .disks import FollowerDisks
from .readers import Readers
from .steps import LARGE_FILES, FollowerSteps

STEPS = 20


class FollowerRound(Round):
    folder_counts = (3, 3, 4)
    _disks: FollowerDisks

    def __init__(self, seed: int, steps: int = STEPS, script: Sequence[str] = ()) -> None:
        super().__init__(seed, steps, script)
        self._origin.change(LARGE_FILES, gone=["empty", "doc/1", "doc/2"])

    def play(self) -> None:
        try:
            super().play()
        finally:
            self._disks.close()

    def _new_disks(self, folders: list[Folder]) -> FollowerDisks:
        return FollowerDisks(folders, self._origin, self.note, self.fail)

    async def _play(self) -> None:
        steps = FollowerSteps(self._cluster, self._rng, self.note, self.fail)
        async with background_tasks(Readers(self._cluster, random.Random(self.seed), self.fail).run()):
            await self._play_and_heal(steps)
            await steps.finish_all()
            await self._settle()
        for task in self._cluster.truth.tasks.values():
            if task.state is not TaskState.COMPLETED:
                self.fail(f"a download does not complete: {task}")
            elif len(self._versions_of(task)) > 1:
                self.fail(f"the copies differ: {task}")
        for folder in self._disks.folders:
            for staged in filter(Path.is_file, folder.root.glob(f"**/{STAGING}/*/*/**/*")):
                self.fail(f"a staged file is left: {staged}")

    def _versions_of(self, task: Task) -> set[tuple[bytes, ...]]:
        """Return the different contents of the task's stored copies."""
        folders = {one.node.storage.files.folder: one.folder for one in self._cluster.machines.values() if one.node}
        stored = (copy for copy in task.copies if copy.state is CopyState.STORED)
        return {
            tuple((folders[copy.folder].root / file.path).read_bytes() for file in task.files_in(copy))
            for copy in stored
            if not task.is_group
        }

    def _is_at_rest(self, task: Task) -> bool:
        return task.state in (*FINAL, TaskState.PAUSED)

    def _judge_commit(self, proposal: Proposal, applied: ApplyResult) -> None:
        """Do nothing, because the other rounds judge the table."""

    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        super()._simulate(patch)
        self._origin.simulate(patch, random.Random(self._rng.random()))
        self._cluster.new_downloader = Aria2
        patch.setattr(remote_file, "MIN_RECORDED_BYTES", 0)
