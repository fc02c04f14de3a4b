"""Building blocks for background loops: timers, wake-ups, and coroutines that end together."""

import asyncio
import math
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

from ariacluster.timing import loop_time

TURN_S = 0.002
"""Seconds for which a loop over `in_turns` may run before it yields to the event loop."""

thread_slot: ContextVar[Callable[[], AbstractAsyncContextManager[None]]] = ContextVar(
    "thread_slot", default=nullcontext
)
"""Returns a context manager that waits until the client of the current request may use a worker thread.

This limits the threads of each client. Outside a request, the default doesn't wait.
"""


def until_next(period: float) -> float:
    """Return the seconds until the event loop's time is the next multiple of `period`.

    Periodic loops that sleep this long wake up together. That matters because an idle node spends more CPU time on waking up
    than on their work.
    """
    return period - loop_time() % period


def with_jitter(delay_s: float) -> float:
    """Return a random time between half of the delay and all of it, so that nodes which fail together don't retry together."""
    return delay_s * (0.5 + secrets.randbelow(500) / 1000)


class Throttle:
    """Limits the combined speed of several transfers. `limit` returns bytes per second, or 0 for no limit."""

    def __init__(self, limit: Callable[[], int]) -> None:
        self._limit = limit
        self._free_at = 0.0

    @property
    def is_active(self) -> bool:
        """Whether a speed limit is set right now."""
        return self._limit() > 0

    async def take(self, wanted: int, max_wait: float = math.inf) -> int:
        """Wait until the speed limit allows more data, and return how many of the `wanted` bytes may be transferred now.

        One call grants at most the bytes of a quarter of a second. If the wait would exceed `max_wait` seconds, the bytes are
        granted after that time, beyond the limit.
        """
        if (limit := self._limit()) <= 0:
            return wanted
        granted, now = min(wanted, max(1, limit // 4)), loop_time()
        turn = max(now, self._free_at)
        if turn - now <= max_wait:
            self._free_at = turn + granted / limit
        await asyncio.sleep(min(turn - now, max_wait))
        return granted


class WakeEvent:
    """Wakes a background loop that sleeps in `wait`. Call the object to wake it; several calls in a row count as one."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def __call__(self) -> None:
        self._event.set()

    async def wait(self, at_most: float, *, at_least: float = 0.0) -> None:
        """Sleep until this object is called, but no longer than `at_most` seconds.

        It sleeps for `at_least` seconds in any case, so that a busy loop handles several calls together. A call that comes
        later than that ends the sleep at once.
        """
        loop = asyncio.get_running_loop()
        earliest = loop.time() + at_least
        timer = loop.call_later(at_most, self._event.set)
        try:
            await self._event.wait()
        finally:
            timer.cancel()
        if (pause := earliest - loop.time()) > 0:
            await asyncio.sleep(pause)
        self._event.clear()


async def in_turns[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks of the event loop run whenever the caller has worked on them for `TURN_S`."""
    turn_ends = 0.0
    for item in items:
        if time.perf_counter() > turn_ends:
            await asyncio.sleep(0)
            turn_ends = time.perf_counter() + TURN_S
        yield item


async def run_all(*coroutines: Coroutine[Any, Any, Any]) -> None:
    """Run the coroutines until all have returned. The first error cancels the others and is raised."""
    await _wait([asyncio.create_task(coroutine) for coroutine in coroutines], asyncio.FIRST_EXCEPTION)


async def race(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run the coroutines until one returns or raises, and cancel the others."""
    await _wait([asyncio.create_task(coroutine) for coroutine in coroutines], asyncio.FIRST_COMPLETED)


async def cancel_and_wait(*tasks: asyncio.Future[Any]) -> None:
    """Cancel the tasks, and wait until all have ended. Their results and errors are discarded."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def holding_thread_slot() -> AsyncIterator[None]:
    """Wait until the current request's client may use a thread (`thread_slot`), and keep that right for the whole block."""
    async with thread_slot.get()():
        token = thread_slot.set(nullcontext)
        try:
            yield
        finally:
            thread_slot.reset(token)


async def finish_in_thread[T](work: Callable[..., T], *arguments: object, in_slot: bool = True) -> T:
    """Run `work` in a thread like `asyncio.to_thread`, but wait for its end even if the caller is cancelled.

    With `in_slot`, the work counts towards the client's limit of threads (`thread_slot`). A thread can't be stopped, so
    without the wait a client could get around that limit by hanging up.
    """
    async with holding_thread_slot() if in_slot else nullcontext():
        return await finish(asyncio.to_thread(work, *arguments))


async def finish[T](work: Awaitable[T]) -> T:
    """Await `work` and return its result. If the caller is cancelled, let the work end before passing that on.

    A second cancellation stops the work.
    """
    future = asyncio.ensure_future(work)
    try:
        # `asyncio.shield` would log an error that the work raises after the cancellation.
        await asyncio.wait([future])
        return future.result()
    except asyncio.CancelledError:
        await asyncio.gather(future, return_exceptions=True)
        raise
    finally:
        del future  # The future's error refers to this frame, and that cycle would keep the arguments in memory.


@contextmanager
def keeping_cancellation() -> Iterator[None]:
    """Raise `CancelledError` instead of the block's error if the task was cancelled during the block.

    An error in a clean-up replaces the cancellation that has caused the clean-up. A caller that handles this error would go
    on, and the task that has cancelled it might wait for its end for ever.
    """
    task = asyncio.current_task()
    assert task is not None
    before = task.cancelling()
    try:
        yield
    except Exception as error:
        if task.cancelling() > before:
            raise asyncio.CancelledError from error
        raise


async def _wait(tasks: list[asyncio.Task[Any]], return_when: str) -> None:
    # A `TaskGroup` would wrap the error in a group, and can't stop when the first task returns.
    try:
        done, _ = await asyncio.wait(tasks, return_when=return_when)
    finally:
        await cancel_and_wait(*tasks)
    for task in tasks:
        if task in done:
            task.result()
