import asyncio

import pytest

from ariacluster_node.system.concurrency import WakeEvent, finish
from tests.support.waiting import guard


async def test_several_calls_wake_the_loop_once() -> None:
    wake = WakeEvent()
    wake()
    wake()
    await asyncio.wait_for(wake.wait(60), guard())
    again = asyncio.create_task(wake.wait(60))
    await asyncio.sleep(0)
    assert not again.done()
    wake()
    await asyncio.wait_for(again, guard())


async def test_wait_returns_after_the_time_limit() -> None:
    await asyncio.wait_for(WakeEvent().wait(0.001), guard())


async def test_busy_loop_collects_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    wake = WakeEvent()
    wake()
    waiting = asyncio.create_task(wake.wait(60, at_least=0.005))
    loop = asyncio.get_running_loop()
    now = loop.time()
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: now)  # On a busy machine, the pause could be over before the second call.
        await asyncio.sleep(0)
    wake()
    await asyncio.wait_for(waiting, guard())
    again = asyncio.create_task(wake.wait(60))
    await asyncio.sleep(0)
    assert not again.done()
    again.cancel()


async def test_idle_loop_reacts_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    wake, pauses = WakeEvent(), list[float]()

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    loop = asyncio.get_running_loop()
    loop.call_soon(loop.call_later, 0.02, wake)  # The delay begins only once the wait has.
    await wake.wait(60, at_least=0.01)
    assert not pauses


async def test_work_that_fails_after_a_cancellation_logs_nothing(caplog: pytest.LogCaptureFixture) -> None:
    may_end = asyncio.Event()

    async def work() -> None:
        await may_end.wait()
        raise FileNotFoundError

    caller = asyncio.create_task(finish(work()))
    await asyncio.sleep(0)
    caller.cancel()
    await asyncio.sleep(0)
    assert not caller.done()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await caller
    assert not caplog.records
