"""Turn an error in the work for one task into a failed attempt or an event, and pause that work while the others go on."""

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.credential_detection import redact_message
from ariacluster.domain.errors import Unavailable, UnknownOutcome, UnsupportedCommand, explain
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import FailureKind, Task
from ariacluster.messages import shorten
from ariacluster.timing import loop_time
from ariacluster_node.state import retry
from ariacluster_node.state.commands import Assign, Command, Fail, Outcome, RecordIncident
from ariacluster_node.state.replica import Replica

log = structlog.get_logger()

MAX_MESSAGE_CHARS = 1_500
MAX_ARIA2_CHARS = 1_000
"""Limits for the message of a failure and for the part of it that aria2 sent: the command must fit into one log entry."""

FIRST_PAUSE_S, MAX_PAUSE_S = 1.0, 60.0
"""Seconds until failed work is tried again. The pause doubles each time."""


class _Pause(NamedTuple):
    """`until` is loop time. `attempt`: the task's attempt when the work failed. `in_history`: it has an event."""

    until: float
    seconds: float
    attempt: int
    in_history: bool


class TaskErrors:
    """The errors of one service, which calls `report` after each round.

    If `fails` returns True for the task, the error fails its attempt, so the usual rules for retries apply. Otherwise, as
    after the task has ended, the error goes into the history, once.
    """

    def __init__(self, replica: Replica, fails: Callable[[Task], bool] = lambda _: False) -> None:
        self._replica = replica
        self._fails = fails
        self._pauses: dict[tuple[str, str], _Pause] = {}
        self._reports: list[Command] = []

    @contextmanager
    def guard(self, task_id: str, work: str = "plan") -> Iterator[None]:
        """Record and suppress any error of the block."""
        try:
            yield
        except Exception as error:
            self.record(task_id, work, error)

    def record(self, task_id: str, work: str, error: Exception) -> None:
        """Log the error, pause the work, and prepare the report. Errors during the pause are repetitions."""
        if self.is_paused(task_id, work):
            return
        task, before = self._replica.state.tasks.get(task_id), self._pauses.get((task_id, work))
        seconds = min(2 * before.seconds, MAX_PAUSE_S) if before else FIRST_PAUSE_S
        log.error("work for a task failed", task=task_id, work=work, again_in=seconds, exc_info=error)
        reason = redact_message(explain(error))
        in_history = before is not None and before.in_history
        if task and self._fails(task):
            self._reports += self._fail_attempt(task, reason)
        elif not in_history:
            in_history = True
            self._reports.append(RecordIncident(Kind.TASK_ERROR, self._replica.node_id, reason, task=task_id))
        self._pauses[task_id, work] = _Pause(loop_time() + seconds, seconds, task.attempt if task else 0, in_history)

    def is_paused(self, task_id: str, work: str) -> bool:
        """Return whether the work has failed recently. A new attempt has had its delay, and must not wait in its slot."""
        if (pause := self._pauses.get((task_id, work))) is None or pause.until <= loop_time():
            return False
        task = self._replica.state.tasks.get(task_id)
        return not (task and task.attempt != pause.attempt and self._replica.is_assigned_here(task))

    async def propose(self, commands: Sequence[Command]) -> list[tuple[Command, Outcome]]:
        """Commit commands about tasks, and return them with their outcomes. One that the log can't store is an error of its
        task, and is left out. Raises the errors of `Replica.propose` that concern the cluster."""
        try:
            return list(zip(commands, await self._replica.propose(commands), strict=True))
        except (Unavailable, UnknownOutcome, UnsupportedCommand):
            raise
        except Exception as error:
            if len(commands) == 1:
                self.record(getattr(commands[0], "task", ""), "report", error)
                return []
        half = len(commands) // 2
        return await self.propose(commands[:half]) + await self.propose(commands[half:])

    async def report(self) -> None:
        """Write the recorded errors to the state. Raises like `propose`; work that fails again is reported again."""
        self._pauses = {key: pause for key, pause in self._pauses.items() if pause.until + MAX_PAUSE_S > loop_time()}
        reports, self._reports = self._reports, []
        if reports:
            await self.propose(reports)

    def _fail_attempt(self, task: Task, reason: str) -> list[Command]:
        if task.assigned_to:
            return [attempt_failed(task, 0, reason, at_fault=True)]
        # Only an attempt can fail. `transfer` keeps the partial data where it is.
        task = msgspec.structs.replace(task, attempt=task.attempt + 1)
        assignment = Assign(task.id, task.attempt, self._replica.node_id, "", transfer=True)
        return [assignment, attempt_failed(task, 0, reason, at_fault=True)]


def attempt_failed(
    task: Task,
    code: int,
    reason: str,
    *,
    kind: FailureKind | None = None,
    at_fault: bool = False,
    retry_after: int = 0,
    fetched: int = 0,
    permanent: bool = False,
) -> Fail:
    """Build the `Fail` command for an attempt.

    `kind` overrides the cause derived from `code`; `at_fault` blames this node whatever the code. `retry_after` in ms,
    `fetched` in bytes. `permanent`: see `Fail`.
    """
    kind = FailureKind.NODE if at_fault or code == retry.IO_ERROR else kind or retry.cause(code, reason).kind
    reason, jitter = shorten(redact_message(reason), MAX_MESSAGE_CHARS), secrets.randbelow(1000) / 1000
    return Fail(task.id, task.attempt, kind, code, reason, jitter, retry_after, fetched, permanent)
