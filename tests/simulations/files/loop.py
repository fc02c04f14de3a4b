"""An event loop with virtual time and without threads, on which a process can be killed between two system calls."""

import asyncio
import errno
import itertools
import random
import secrets
from collections.abc import Callable, Coroutine
from contextvars import Context, ContextVar
from typing import Any, cast

EPOCH_S = 1_700_000_000

MAX_TURNS = 100_000
"""Turns of the loop in which no time passes."""


class Killed(BaseException):
    """Ends the blocking work of a process. No `except` of the node catches it."""


class Process:
    """The tasks of one run of a node. `calls_left`: changes to its disk until it is killed. `error_rate`: the part of them
    that fail. `is_slow`, `hangs_until`: the state of its disk, the latter in loop time. `next_hang_s`: for how
    long it hangs after the next request to the leader."""

    def __init__(self, name: str, on_kill: Callable[[], None]) -> None:
        self.name = name
        self.is_alive = True
        self.is_slow = False
        self.hangs_until = self.next_hang_s = self.error_rate = 0.0
        self.calls_left: int | None = None
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.context = Context()
        self.context.run(PROCESS.set, self)
        self._on_kill = on_kill

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        return asyncio.get_running_loop().create_task(work, context=self.context.copy())

    def kill(self) -> None:
        if self.is_alive:
            self.is_alive = False
            self._on_kill()
            self.cancel_tasks()

    def cancel_tasks(self) -> None:
        for task in list(self.tasks):
            task.cancel()
        if self.tasks:  # a task may ignore it, or start others
            asyncio.get_running_loop().call_later(0.01, self.cancel_tasks, context=Context())

    def before_change(self) -> None:
        """Raise `Killed` if the process doesn't live to make another change to its disk, and `OSError` if that fails."""
        if self.calls_left is not None:
            self.calls_left -= 1
            if self.calls_left < 0:
                self.kill()
        if not self.is_alive:
            raise Killed
        if self.error_rate and secrets.randbelow(100) < 100 * self.error_rate:
            raise OSError(errno.EIO, "Input/output error")


PROCESS: ContextVar[Process | None] = ContextVar("process", default=None)


def numbered_hash(self: Any) -> int:
    """Hash an object by a number that its loop gives it. The default is its address, so the order of a set would vary."""
    if not hasattr(self, "_number"):
        self._number = next(cast(VirtualLoop, getattr(self, "_loop", None) or asyncio.get_running_loop()).numbers)
    return self._number


class _Future(asyncio.Future[Any]):
    __hash__ = numbered_hash


class _Task(asyncio.Task[Any]):
    __hash__ = numbered_hash


class VirtualLoop(asyncio.BaseEventLoop):
    """Jumps to its next timer. Work for a thread runs at once after a random delay, so that its order varies with the seed."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__()
        self._rng = rng
        self.now = 0.0
        self._turns = 0
        self._selector = self
        self.numbers = itertools.count()
        self.set_task_factory(lambda loop, coro, **options: _Task(coro, loop=loop, **options))

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)

    def time(self) -> float:
        return self.now

    def select(self, timeout: float | None) -> list[object]:
        assert timeout is not None, "everything waits for ever"
        self._turns = 0 if timeout else self._turns + 1
        assert self._turns < MAX_TURNS, "a busy loop"
        # asyncio fires timers up to a nanosecond early. If the clock stood still, `until_next` would repeat them forever.
        # So the clock moves once after many turns without a wait, which doesn't end a real busy loop.
        is_stuck = self._turns == MAX_TURNS // 10
        if timeout or is_stuck:
            self.now += timeout + 1e-7  # beyond rounding errors
        return []

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = super().create_task(coro, **options)
        if process := context.get(PROCESS) if (context := options.get("context")) is not None else PROCESS.get():
            process.tasks[task] = None
            task.add_done_callback(process.tasks.pop)
        return task

    def run_in_executor[T](self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self.create_future()
        process = PROCESS.get()

        def run() -> None:
            try:
                if process and not process.is_alive:
                    raise Killed
                result = func(*args)
            except Killed:
                future.cancel()
            except Exception as error:
                if not future.done():
                    future.set_exception(error)
            else:
                if not future.done():
                    future.set_result(result)

        begin = max(self.time(), process.hangs_until if process else 0)
        self.call_at(begin + self._rng.uniform(0, 0.4 if process and process.is_slow else 0.004), run)
        return future

    def _process_events(self, events: object) -> None:
        """There are no sockets."""

    def _write_to_self(self) -> None:
        """There are no threads."""
