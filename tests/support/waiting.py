"""How tests wait, on any system.

A time limit is either a guard against hangs or a promise of speed. Guards come from this module, and grow with the load of
the machine. A promise is checked in virtual time or in a `serial` test, whose limits never grow.
"""

import asyncio
import inspect
import os
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import cast, overload

LONGEST_GUARD_S = 60.0

_LOAD_ON_WINDOWS = 3.0
"""Windows has no load average, and under Wine it shares the machine with other tests."""

_CORES = os.cpu_count() or 1
_SHORTEST_PAUSE_S, _LONGEST_PAUSE_S = 0.001, 0.25


@dataclass
class RunningTest:
    """The limits of the current test. `timeouts.py` sets them before each test."""

    guard_s: float = LONGEST_GUARD_S
    is_serial: bool = False


running_test = RunningTest()


def _load_per_core() -> float:
    if sys.platform == "win32":
        return _LOAD_ON_WINDOWS
    return os.getloadavg()[0] / _CORES


def guard(idle_s: float | None = None) -> float:
    """Return the seconds after which a wait counts as a hang: `idle_s` on an idle machine, and more on a busy one."""
    idle_s = running_test.guard_s if idle_s is None else idle_s
    return idle_s if running_test.is_serial else idle_s * max(1.0, _load_per_core())


@overload
async def until[T](condition: Callable[[], Awaitable[T]], what: str = ..., *, timeout: float | None = ...) -> T: ...
@overload
async def until[T](condition: Callable[[], T], what: str = ..., *, timeout: float | None = ...) -> T: ...
async def until[T](
    condition: Callable[[], T | Awaitable[T]], what: str = "the condition holds", *, timeout: float | None = None
) -> T:
    """Poll `condition` and return its first true value. Raise TimeoutError naming `what` after `guard(timeout)` seconds."""
    now = asyncio.get_running_loop().time
    began = now()
    while True:
        asked = now()
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return cast(T, value)
        waited = now() - began
        if waited > guard(timeout):
            raise TimeoutError(f"not within {waited:.1f} s: {what}")
        # Long waits and expensive conditions are polled less often, which leaves the CPU to the programs under test.
        pause = max(_SHORTEST_PAUSE_S, waited / 20, 10 * (now() - asked))
        await asyncio.sleep(min(pause, _LONGEST_PAUSE_S))
