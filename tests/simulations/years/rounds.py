"""One simulated year: a server (a) and two laptops (b and c)."""

import asyncio
import os
import random
import stat
from collections.abc import Sequence
from typing import Any, cast

import pytest

from ariacluster.client.transport import Transport
from ariacluster.domain.task import Task
from ariacluster_node.state import file_locations
from tests.simulations.files.loop import PROCESS
from tests.simulations.homes.checks import Checks
from tests.simulations.homes.machine import current_node
from tests.simulations.homes.rounds import Round
from tests.simulations.years.home import Model
from tests.simulations.years.life import Life

from . import command_line
from .computer import DISK_BYTES, NO_SPACE, YearMachine
from .origin import INDEX, ModelOrigin

STEPS_PER_YEAR = 40

SHARD_BYTES = 100_000


class Year(Round):
    """`script`: steps such as `add:a leave:b`. By default, the seed chooses them."""

    machine_class = YearMachine

    def __init__(self, seed: int, steps: int = STEPS_PER_YEAR, script: Sequence[str] = ()) -> None:
        super().__init__(seed, 0, ["sll"])
        self._steps, self._script = steps, script
        self.models_origin = ModelOrigin()
        self.origin.lister = self.models_origin.lister
        self.checks = _LogChecks(self)

    async def _play(self) -> None:
        nas, *laptops = machines = [cast(YearMachine, machine) for machine in self.machines.values()]
        for machine in machines:
            machine.start()
        models = [Model(name, SHARD_BYTES) for name in ("model", INDEX)]
        life = Life(nas, laptops, models, self.models_origin, self._rng, self.note, self.fail)
        await life.play(self._script or life.random_steps(self._steps))

    async def _watch(self) -> None:
        """`Life` looks at the disks itself."""
        await asyncio.Event().wait()

    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        super()._simulate(patch)
        patch.delenv("COLUMNS", raising=False)  # The command line would wrap its messages.
        patch.setattr(Transport, "_new_connector", lambda _: command_line.Connector(force_close=True))
        patch.setattr(random, "uniform", random.Random(self.seed).uniform)  # the jitter of the client
        patch.setattr(file_locations, "MIN_FOLLOWED_BYTES", SHARD_BYTES)
        patch.setattr(os, "statvfs", _statvfs)
        patch.setattr(os, "fsync", _fsync)


class _LogChecks(Checks):
    """Judges only Raft, and notes each change of a group."""

    def _on_group_changed(self, before: Task | None, after: Task) -> None:
        self._home.note(f"{after.id} is {after.state}: {after.copies}")


def _free_bytes() -> int:
    return cast(YearMachine, current_node().machine).free_bytes() if PROCESS.get() else DISK_BYTES


def _statvfs(path: Any) -> os.statvfs_result:
    """Describe the disk of the machine that asks, with blocks of one byte."""
    os.stat(path)
    free = _free_bytes()
    return os.statvfs_result((1, 1, DISK_BYTES, free, free, 10**6, 10**6, 10**6, 0, 255))


def _fsync(descriptor: int) -> None:
    """Refuse to store a file on a full disk."""
    if not _free_bytes() and stat.S_ISREG(os.fstat(descriptor).st_mode):
        raise OSError(*NO_SPACE)
