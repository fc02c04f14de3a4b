"""Callbacks from the Raft thread to the event loop."""

import asyncio
import threading
import time
from functools import partial

from structlog.testing import capture_logs

from ariacluster_node.raft.thread import LoopBridge
from tests.support.waiting import guard


async def test_posted_callbacks_run_on_the_loop_in_order() -> None:
    inbox, seen, where, done = LoopBridge(asyncio.get_running_loop()), list[int](), set[int](), asyncio.Event()

    def note(number: int) -> None:
        seen.append(number)
        where.add(threading.get_ident())

    def work() -> None:
        for number in range(0, 20_000, 2):
            inbox.post([partial(note, number), partial(note, number + 1)])
        inbox.post([done.set])

    await asyncio.to_thread(work)
    await asyncio.wait_for(done.wait(), guard(10))
    assert seen == list(range(20_000))
    assert where == {threading.get_ident()}


async def test_flood_does_not_starve_the_loop() -> None:
    inbox, task_locks, done = LoopBridge(asyncio.get_running_loop()), 0, asyncio.Event()
    inbox.post([partial(time.sleep, 0.001)] * 100)
    inbox.post([done.set])
    while not done.is_set():
        task_locks += 1
        await asyncio.sleep(0)
    assert task_locks > 5


async def test_exception_does_not_block_the_next_callback() -> None:
    inbox, done = LoopBridge(asyncio.get_running_loop()), asyncio.Event()
    inbox.post([partial(next, iter(())), done.set])
    await asyncio.wait_for(done.wait(), guard(10))


async def test_async_callback_delays_later_ones() -> None:
    loop = asyncio.get_running_loop()
    inbox, seen, slow, done = LoopBridge(loop), list[str](), loop.create_future(), asyncio.Event()
    inbox.post([lambda: slow, partial(seen.append, "after"), done.set])
    await asyncio.sleep(0)
    inbox.post([partial(seen.append, "later")])
    for _ in range(3):
        await asyncio.sleep(0)
    assert not seen
    slow.set_result(None)
    await asyncio.wait_for(done.wait(), guard(10))
    await asyncio.sleep(0)
    assert seen == ["after", "later"]


async def test_failed_async_callback_is_reported_and_skipped() -> None:
    loop = asyncio.get_running_loop()
    inbox, slow, done = LoopBridge(loop), loop.create_future(), asyncio.Event()
    slow.set_exception(ZeroDivisionError())
    with capture_logs() as logs:
        inbox.post([lambda: slow, done.set])
        await asyncio.wait_for(done.wait(), guard(10))
    assert [entry["event"] for entry in logs] == ["raft callback failed"]


def test_post_to_a_closed_loop_is_dropped() -> None:
    loop = asyncio.new_event_loop()
    loop.close()
    LoopBridge(loop).post([lambda: None])


async def test_nothing_runs_after_close() -> None:
    loop = asyncio.get_running_loop()
    inbox, seen, slow = LoopBridge(loop), list[str](), loop.create_future()
    inbox.post([lambda: slow, partial(seen.append, "behind it")])
    await asyncio.sleep(0)
    inbox.close()
    inbox.post([partial(seen.append, "later")])
    slow.set_result(None)
    for _ in range(3):
        await asyncio.sleep(0)
    assert not seen


async def test_cancelled_callback_blocks_later_ones_forever() -> None:
    loop = asyncio.get_running_loop()
    inbox, seen, slow = LoopBridge(loop), list[str](), loop.create_future()
    inbox.post([lambda: slow, partial(seen.append, "behind it")])
    await asyncio.sleep(0)
    slow.cancel()
    for _ in range(3):
        await asyncio.sleep(0)
    assert not seen
