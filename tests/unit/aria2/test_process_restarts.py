"""Restarts of aria2c, with backoff."""

import asyncio
from collections.abc import Callable

import pytest

from ariacluster.domain.errors import StartFailed, Unavailable
from ariacluster_node.aria2.process import Aria2Process, Aria2Supervisor, SupervisorTimings
from tests.support.waiting import until


class FakeAria2Process(Aria2Process):
    """A process that exits on request."""

    class Rpc:
        def __init__(self) -> None:
            self.closed = asyncio.Event()
            self.fault: Exception | None = None

        async def call(self, method: str, timeout: float) -> object:
            if self.fault:
                raise self.fault
            return {}

    class Process:
        def __init__(self) -> None:
            self.pid = 1
            self.returncode: int | None = None
            self.gone = asyncio.Event()

        async def wait(self) -> int:
            await self.gone.wait()
            self.returncode = -9
            return -9

    def __init__(self) -> None:
        self.fake_rpc, self.fake_process = FakeAria2Process.Rpc(), FakeAria2Process.Process()
        super().__init__(self.fake_process, self.fake_rpc, "1.37.0")
        self.ended: list[bool] = []

    async def end(self, *, gently: bool = True) -> None:
        self.ended.append(gently)


class Bench:
    def __init__(self) -> None:
        self.aria2_processes: list[FakeAria2Process] = []
        self.failing = 0
        self.losses: list[bool] = []
        time_left = SupervisorTimings(check_interval=0.01, hang_timeout=0.01, first_delay=0.001, max_delay=0.004)
        self.aria2_supervisor = Aria2Supervisor(self._begin, time_left, on_start=lambda aria2: None, on_exit=self._lost)

    async def _begin(self) -> Aria2Process:
        if self.failing:
            self.failing -= 1
            raise StartFailed("no")
        self.aria2_processes.append(FakeAria2Process())
        return self.aria2_processes[-1]

    def _lost(self, was_killed: bool) -> None:
        self.losses.append(was_killed)


def dies(aria2: FakeAria2Process) -> None:
    aria2.fake_process.gone.set()


def hangs(aria2: FakeAria2Process) -> None:
    aria2.fake_rpc.fault = Unavailable("silent")


def hangs_up(aria2: FakeAria2Process) -> None:
    aria2.fake_rpc.closed.set()


@pytest.mark.parametrize("fault", [dies, hangs, hangs_up])
async def test_lost_process_is_killed_and_replaced(fault: Callable[[FakeAria2Process], None]) -> None:
    bench = Bench()
    await bench.aria2_supervisor.start()
    fault(bench.aria2_processes[0])
    await until(lambda: len(bench.aria2_processes) == 2, "a new aria2c")
    assert bench.aria2_processes[0].ended == [False]
    assert bench.losses == [fault is dies]
    assert bench.aria2_supervisor.rpc is bench.aria2_processes[1].rpc
    await bench.aria2_supervisor.stop()
    assert bench.aria2_processes[1].ended == [True]


async def test_failed_restart_is_retried() -> None:
    bench = Bench()
    await bench.aria2_supervisor.start()
    bench.failing = 5
    dies(bench.aria2_processes[0])
    await until(lambda: len(bench.aria2_processes) == 2, "a new aria2c")
    assert bench.failing == 0
    await bench.aria2_supervisor.stop()


async def test_first_start_may_fail() -> None:
    bench = Bench()
    bench.failing = 1
    with pytest.raises(StartFailed):
        await bench.aria2_supervisor.start()
    with pytest.raises(Unavailable):
        _ = bench.aria2_supervisor.rpc
    await bench.aria2_supervisor.stop()


async def test_stop_while_no_process_runs() -> None:
    bench = Bench()
    await bench.aria2_supervisor.start()
    bench.failing = 1_000_000
    dies(bench.aria2_processes[0])
    await until(lambda: len(bench.losses) == 1, "the loss is seen")
    await bench.aria2_supervisor.stop()
    assert len(bench.aria2_processes) == 1
    with pytest.raises(Unavailable):
        _ = bench.aria2_supervisor.rpc


async def test_start_is_idempotent() -> None:
    bench = Bench()
    await bench.aria2_supervisor.start()
    await bench.aria2_supervisor.start()
    assert len(bench.aria2_processes) == 1
    await bench.aria2_supervisor.stop()


async def test_failed_start_after_standby_is_reported_and_retried() -> None:
    bench = Bench()
    supervisor = bench.aria2_supervisor
    await supervisor.start()
    supervisor.stand_by()
    bench.failing = 10**6
    await supervisor.wake()
    assert not supervisor.is_on_standby and supervisor.pid is None
    bench.failing = 0
    await until(lambda: supervisor.pid, "a new aria2c")
    assert (bench.aria2_processes[0].ended, bench.losses) == ([True], [])
    await supervisor.stop()
