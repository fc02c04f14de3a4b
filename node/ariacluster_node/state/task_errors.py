"""Turn an error in the work for one task into a failed attempt or an event, and pause that work while the others go on."""

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.credential_detection import redact_message
from ariacluster.domain import error_codes
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import Unavailable, UnknownOutcome, UnsupportedCommand, explain
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import FailureKind, Task
from ariacluster.messages import shorten
from ariacluster.timing import loop_time
from ariacluster_node.state.commands import Assign, Command, Fail, Outcome, RecordIncident
from ariacluster_node.state.replica import Replica

log = structlog.get_logger()

MAX_MESSAGE_CHARS = 1_500
"""The length at which the message of a failure is cut, so that its command fits into one log entry."""
MAX_ARIA2_CHARS = 1_000
"""The length at which aria2's own text within the message of a failure is cut."""

FIRST_PAUSE_S = 1.0
"""Seconds until work that has failed is tried again. The pause doubles with each failure, up to `MAX_PAUSE_S`."""
MAX_PAUSE_S = 60.0
"""The longest pause, in seconds, before work that has failed is tried again."""


class _Pause(NamedTuple):
    """The backoff for one kind of work on one task, after that work has raised an error."""

    until: float
    """When the pause ends, on the event loop's clock."""
    seconds: float
    """The length of this pause."""
    attempt: int
    """The task's attempt number when the work failed."""
    in_history: bool
    """Whether the error already has an event in the history."""


class TaskErrors:
    """Collects the unexpected errors that a service meets in its work on single tasks, and reports them to the cluster.

    The service calls `report` after each pass of its loop. If the function `fails` returns True for the task, the error fails
    its attempt, so the usual rules for retries apply. Otherwise, for example after the task has ended, the error goes into the
    history once.
    """

    def __init__(self, replica: Replica, fails: Callable[[Task], bool] = lambda _: False) -> None:
        self._replica = replica
        self._fails = fails
        self._pauses: dict[tuple[str, str], _Pause] = {}
        self._reports: list[Command] = []

    @contextmanager
    def guard(self, task_id: str, work: str = "plan") -> Iterator[None]:
        """Catch any exception in the `with` block, and `record` it as an error of this work on the task."""
        try:
            yield
        except Exception as error:
            self.record(task_id, work, error)

    def record(self, task_id: str, work: str, error: Exception) -> None:
        """Log the error, pause this work on the task, and queue a report. Further errors during the pause are ignored."""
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
        """Return whether this work on the task has failed recently, and must wait before it is tried again.

        The pause doesn't apply to a new attempt, which has already had its retry delay, and would block a slot.
        """
        if (pause := self._pauses.get((task_id, work))) is None or pause.until <= loop_time():
            return False
        task = self._replica.state.tasks.get(task_id)
        return not (task and task.attempt != pause.attempt and self._replica.is_assigned_here(task))

    async def propose(
        self, commands: Sequence[Command], *, only_locally: bool = False
    ) -> list[tuple[Command, Outcome]]:
        """Commit commands about tasks, and return each with its outcome. For `only_locally`, see `Replica.propose_locally`.

        A command that the log can't store is recorded as an error of its task, and left out. Raises the errors of
        `Replica.propose` that concern the whole cluster.
        """
        propose = self._replica.propose_locally if only_locally else self._replica.propose
        try:
            return list(zip(commands, await propose(commands), strict=True))
        except Unavailable, UnknownOutcome, UnsupportedCommand:
            raise
        except Exception as error:
            if len(commands) == 1:
                self.record(getattr(commands[0], "task", ""), "report", error)
                return []
        half = len(commands) // 2
        first = await self.propose(commands[:half], only_locally=only_locally)
        return first + await self.propose(commands[half:], only_locally=only_locally)

    async def report(self) -> None:
        """Propose the failed attempts and events that `record` has queued.

        Raises like `propose`. The reports are then lost, but work that fails again is reported again.
        """
        self._pauses = {key: pause for key, pause in self._pauses.items() if pause.until + MAX_PAUSE_S > loop_time()}
        reports, self._reports = self._reports, []
        if reports:
            await self.propose(reports)

    def _fail_attempt(self, task: Task, reason: str) -> list[Command]:
        if task.assigned_to:
            return [attempt_failed(task, 0, reason, at_fault=True)]
        # Only a running attempt can fail, so the task is assigned first. With `transfer`, its partial data stays in use.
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
    """Build the `Fail` command for the task's current attempt, with the secrets removed from `reason`.

    `kind` overrides the cause that follows from `code`, and `at_fault` blames this node whatever the code. `retry_after` (ms),
    `fetched` (bytes) and `permanent` are the fields of `Fail`.
    """
    if code == error_codes.IO_ERROR and Cause.FILE_IN_USE in causes_in(reason):
        kind = FailureKind.IN_USE
    elif at_fault or code == error_codes.IO_ERROR:
        kind = FailureKind.NODE
    elif kind is None:
        kind = error_codes.meaning_of(code, reason).kind
    reason, jitter = shorten(redact_message(reason), MAX_MESSAGE_CHARS), secrets.randbelow(1000) / 1000
    return Fail(task.id, task.attempt, kind, code, reason, jitter, retry_after, fetched, permanent)
