"""Delay the next try for a task after the work on its files has failed."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.timing import Backoff, loop_time

log = structlog.get_logger()

FIRST_PAUSE_S = 0.5
"""Seconds until failed work is tried again. The delay doubles with each further failure, up to `MAX_PAUSE_S`."""

MAX_PAUSE_S = 30.0


@dataclass(slots=True)
class _Delay:
    """The delay after a task's latest failure."""

    until: float = 0.0
    """The loop time at which the delay ends."""
    backoff: Backoff = field(default_factory=lambda: Backoff(FIRST_PAUSE_S, MAX_PAUSE_S))


class RetryDelays:
    """Exponential backoff for each task. `enqueue` is called with a task's id when its delay has ended."""

    def __init__(self, enqueue: Callable[[Iterable[str]], None]) -> None:
        self._enqueue = enqueue
        self._delays: dict[str, _Delay] = {}

    def is_waiting(self, task_id: str) -> bool:
        """Return whether it is too early to try the task again."""
        return task_id in self._delays and self._delays[task_id].until > loop_time()

    def postpone(self, task_id: str, error: Exception) -> None:
        """Log the failure of a task's work, and schedule its next try."""
        is_first_failure = task_id not in self._delays
        delay = self._delays.setdefault(task_id, _Delay())
        seconds = delay.backoff.next_delay()
        delay.until = loop_time() + seconds
        asyncio.get_running_loop().call_later(seconds, self._end, task_id, delay.until)
        if not isinstance(error, AriaClusterError):
            log.error("work for a task failed", task=task_id, work="copy", again_in=seconds, exc_info=error)
        elif is_first_failure:
            log.info("copy postponed", task=task_id, reason=error.detail)
        else:
            log.debug("copy postponed", task=task_id, reason=error.detail)

    def _end(self, task_id: str, until: float) -> None:
        """End the task's delay, unless it has got a later one, and enqueue the task."""
        # A timer may fire early by the clock's resolution, which is 16 ms on Windows. The task must not count as waiting then.
        if (delay := self._delays.get(task_id)) and delay.until == until:
            delay.until = 0.0
        self._enqueue([task_id])

    def reset(self, task_id: str) -> None:
        """Forget the failures of a task, so that it may be tried at once."""
        self._delays.pop(task_id, None)

    def reset_all(self) -> list[str]:
        """Forget the failures of all tasks, and return the ids of the tasks that had any."""
        task_ids = list(self._delays)
        self._delays.clear()
        return task_ids
