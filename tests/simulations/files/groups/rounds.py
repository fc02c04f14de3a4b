"""One round with groups. After its steps, the user gets every group completed, and then deletes all of them."""

import asyncio
import random
from collections.abc import Iterable, Sequence

import pytest

from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster_node.state.commands import Proposal
from ariacluster_node.state.state_machine import ApplyResult
from tests.simulations.files.disks import Folder
from tests.simulations.files.rounds import Round

from .checks import GroupChecks
from .disks import GroupDisks
from .steps import GroupSteps

STEPS = 40


class GroupRound(Round):
    _disks: GroupDisks

    def __init__(self, seed: int, steps: int = STEPS, script: Sequence[str] = ()) -> None:
        super().__init__(seed, steps, script)

    def _new_disks(self, folders: list[Folder]) -> GroupDisks:
        return GroupDisks(folders, self._origin, self.note, self.fail)

    async def _play(self) -> None:
        self._checks = GroupChecks(self._cluster, self._disks)
        steps = GroupSteps(self._cluster, self._rng, self.note, self.fail)
        await self._play_and_heal(steps)
        self._judge(self._checks.when_settled())
        steps.clear_the_way()
        await steps.verify_all()
        await self._settle(quiet_s=1)
        await steps.finish_all()
        await self._settle()
        if await steps.sync_obstructed():
            await self._settle()
        if await steps.give_up_lost_files():
            await self._settle()
        self._judge(self._checks.when_finished())
        await steps.delete_all()
        await asyncio.sleep(3)
        self._judge(self._checks.when_deleted())

    def _judge(self, problems: Iterable[str]) -> None:
        for problem in problems:
            self.fail(problem)

    def _is_at_rest(self, task: Task) -> bool:
        must_wait = not self._checks.can_run(task) or self._checks.waits_for_lost_keepers(task)
        return bool(task.result) or task.state in (*FINAL, TaskState.PAUSED) or must_wait

    def _judge_commit(self, proposal: Proposal, applied: ApplyResult) -> None:
        self._checks.on_commit()
        for before, after in applied.changes:
            if before and not after:
                self._disks.removed.add(before.id)
            if after:
                copies = [f"{one.folder[:4]} {one.state} {one.job.name} {one.role}" for one in after.copies]
                self.note(f"{after.id} is {after.state}: {copies}")
                self._checks.on_changed(after)
            if before and after:
                self._judge(self._checks.when_listed(before, after))
            if before and after and before.state is not after.state is TaskState.COMPLETED:
                self._judge(self._checks.when_completed(after))
            if before and after and before.state is not after.state is TaskState.FAILED:
                self._judge(self._checks.when_failed(after))

    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        super()._simulate(patch)
        self._origin.simulate(patch, random.Random(self._rng.random()))
