"""Random rounds publish no mixed file unless a safeguard is taken out, and a download loses little with its node."""

import asyncio

import pytest

from ariacluster.domain.task import TaskState
from tests.simulations.command_line import expect_broken_promise, play
from tests.simulations.files.cluster import Machine, answered
from tests.simulations.files.origin import INDEX, SIZES
from tests.simulations.files.test_rounds import MUTATED_ROUNDS
from tests.support.seeds import FIXED_SEEDS

from .mutations import MUTATIONS
from .rounds import FollowerRound
from .steps import FILE, LARGE_FILES, new_download

LOST_AT_SHARE = 0.8

MAX_SENT_SHARE = 1.25
"""Followers lag by about a second, in which a tenth of these small files arrives. Without them, this would be 1.8."""


class LostDownloader(FollowerRound):
    """A download for three nodes loses its node `a`, which never returns."""

    def __init__(self, kind: str, fault: str) -> None:
        super().__init__(seed=1)
        self._kind, self._fault = kind, fault

    async def _play(self) -> None:
        cluster = self._cluster
        for name, folder in zip("abc", self._disks.folders, strict=False):
            cluster.machines[name] = Machine(cluster, name, folder, {"name": name})
        for machine in cluster.machines.values():
            machine.start()
        await asyncio.sleep(2)
        node = cluster.machines["b"].node
        assert node
        await answered(node, new_download(self._kind, copies="all", prefer_tags={"name": "a"})(node))
        size = sum(SIZES[path] for path in (LARGE_FILES[:1] if self._kind == FILE else LARGE_FILES))
        while self._origin.sent_bytes < LOST_AT_SHARE * size:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        self._lose(cluster.machines["a"])
        await self._settle(quiet_s=1)

        [task] = cluster.truth.tasks.values()
        assert (task.state, task.attempt) == (TaskState.COMPLETED, 2)
        assert size <= self._origin.sent_bytes <= MAX_SENT_SHARE * size

    def _lose(self, downloader: Machine) -> None:
        if self._fault == "sleep":
            assert downloader.node
            downloader.node.process.hangs_until = self._loop.time() + 3600
            downloader.set_cut(True)
        elif self._fault == "kill":
            downloader.kill()
        else:
            for machine in self._cluster.machines.values():
                self._disks.cut_power(machine, self._rng)
                if machine is not downloader:
                    machine.start()


@pytest.mark.parametrize("fault", ["kill", "sleep", "power cut of all nodes"])
@pytest.mark.parametrize("kind", [FILE, pytest.param(INDEX, marks=pytest.mark.slow)])
def test_origin_sends_little_again_after_the_downloader_is_lost(kind: str, fault: str) -> None:
    LostDownloader(kind, fault).play()


def test_model_completes_over_the_files_of_a_removed_one() -> None:
    play("followers", 9, steps=7, script="add wait wait remove wait add wait")


@pytest.mark.parametrize("seed", FIXED_SEEDS)
def test_round_keeps_all_promises(seed: int) -> None:
    play("followers", seed)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str) -> None:
    expect_broken_promise("followers", name, MUTATED_ROUNDS)
