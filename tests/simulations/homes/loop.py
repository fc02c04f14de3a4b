"""A virtual event loop on which a process can sleep."""

import asyncio
import heapq
from collections.abc import Callable
from contextvars import Context
from typing import Any

from tests.simulations.files.loop import PROCESS, Process, VirtualLoop

_run = asyncio.Handle._run


class SleepingProcess(Process):
    """`held`: the callbacks that are due while it sleeps; None while it is awake. `slept_s`: missing on its monotonic clock."""

    held: list[Any] | None = None
    slept_s = 0.0


class SleepingLoop(VirtualLoop):
    """Each process has its own monotonic clock. `run_unless_asleep` must replace `asyncio.Handle._run`."""

    _scheduled: list[Any]
    _ready: Any

    def time(self) -> float:
        return self.now - getattr(PROCESS.get(), "slept_s", 0.0)

    def call_at(self, when: float, callback: Callable[..., Any], *args: Any, context: Context | None = None) -> Any:
        offset = self.now - self.time() + 1e-6  # beyond rounding errors
        return super().call_at(when + offset, callback, *args, context=context)

    def wake(self, process: SleepingProcess, missed_s: float) -> None:
        """Continue the process. Its clock has missed this time: all of a suspend, and nothing of a SIGSTOP."""
        held, process.held = process.held or [], None
        process.slept_s += missed_s
        self._ready.extend(handle for handle in held if not isinstance(handle, asyncio.TimerHandle))
        self._scheduled += [handle for handle in held if isinstance(handle, asyncio.TimerHandle)]
        for timer in self._scheduled:
            if timer._context.get(PROCESS) is process:
                timer._when += missed_s
        heapq.heapify(self._scheduled)


def run_unless_asleep(handle: Any) -> None:
    if (held := getattr(handle._context.get(PROCESS), "held", None)) is None:
        _run(handle)
    else:
        held.append(handle)
