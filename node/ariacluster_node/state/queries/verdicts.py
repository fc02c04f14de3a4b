"""Judge a failed attempt: whether and when the task is retried, and how long its servers are left alone.

The rules in `retry` change between releases, but nodes of different releases must reach the same state. So the node that
proposes a failure applies the rules (`with_verdict`), and the handlers only carry out its verdict.
"""

import msgspec

from ariacluster.domain import error_codes
from ariacluster.domain.causes import Cause, cause_of, http_status_in, names_server
from ariacluster.domain.task import Failure, FailureKind, Task, TaskState
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Fail, Release
from ariacluster_node.state.commands.task_commands import Verdict
from ariacluster_node.state.origin_servers import BACKOFF_RESET_MS, Hold, Outage, origins_of

TAKEOVER_WINDOW_MS = 2 * 60_000
"""If the successor of a silent node has trouble with the server this soon, the take-over has failed."""


def with_verdict(state: ClusterState, command: Command, at: int) -> Command:
    """Return the command with its `Verdict` filled in if it reports the failure of a running attempt; otherwise unchanged."""
    if isinstance(command, Fail) or (isinstance(command, Release) and not command.only_if_idle):
        task = state.current(command.task, command.attempt)
        if isinstance(task, Task):
            return msgspec.structs.replace(command, verdict=judge(state, task, command, at))
    return command


def judge(state: ClusterState, task: Task, command: Fail | Release, at: int) -> Verdict:
    """Apply this release's retry rules to a failed or lost attempt, and return the consequences."""
    settings = state.settings
    if isinstance(command, Release):
        origin_delays: list[int] = []
        failure, discard, back_to = failure_of(task, command, at, 0), False, ""
        next_step = retry.next_attempt(task, failure, True, 0.0, settings=settings, silent_ms=command.silent_ms)
    else:
        since, origin_delays = _back_off(state, task, command, at)
        failure, meaning = failure_of(task, command, at, since), error_codes.meaning_of(command.code, command.message)
        needs_link = command.kind is FailureKind.LINK  # The partial data is kept, because a new link can continue it.
        discard = command.permanent or (meaning.restart and not needs_link)
        back_to = taken_over_from(state, task, at) if command.kind in retry.SERVER_FAILURES else ""
        retryable = _is_retryable(task, command, meaning)
        next_step = retry.next_attempt(task, failure, retryable, command.jitter, command.retry_after, settings)
        if back_to and isinstance(next_step, retry.GiveUp):
            next_step = retry.RetryAt(at + retry.MIN_DELAY_MS)
        if isinstance(next_step, retry.GiveUp) and cause_of(command.message) is Cause.WRONG_CHECKSUM:
            discard = False  # The file may be right, and the checksum wrong.
    has_run_long = task.state is not TaskState.QUEUED and at - task.updated_at >= retry.CRASH_WINDOW_MS
    return Verdict(
        give_up=next_step.reason if isinstance(next_step, retry.GiveUp) else None,
        delay_ms=next_step.not_before - at if isinstance(next_step, retry.RetryAt) else 0,
        origin_delays_ms=tuple(origin_delays),
        counts=retry.counts_as_attempt(task, failure) and not back_to,
        discard=discard,
        # A task that has run this long without crashing its node did not cause the earlier crashes either. And the suspicion
        # of a crash would keep a task from returning to its node.
        clears_crashes=has_run_long or bool(back_to),
        since=failure.since,
        names_host=names_server(command.message),
        is_throttled=isinstance(command, Fail) and _asks_for_fewer_requests(command),
        back_to=back_to,
    )


def taken_over_from(state: ClusterState, task: Task, at: int) -> str:
    """Return the id of the node from which the task was just taken over, unless that is lost; else an empty string.

    The task returns there if the server fails the successor. That node may only have a gap, has the most data, and may be the
    only one that the server serves.
    """
    last = task.failures[-1] if task.failures else None
    if last is None or last.kind is not FailureKind.LOST or at - last.at > TAKEOVER_WINDOW_MS:
        return ""
    member = state.members.get(last.node)
    return member.id if member and member.id in task.spare_nodes and not member.lost_since else ""


def _is_retryable(task: Task, command: Fail, meaning: error_codes.ErrorMeaning) -> bool:
    """Return whether another attempt could succeed after this kind of error, however many attempts are left."""
    if command.code == error_codes.NOT_FOUND and retry.counts_tries(task) and (retry.not_found_left(task) or 0) > 1:
        return True  # An aria2 client has asked for such retries with `max-file-not-found`.
    return meaning.retryable and command.kind is not FailureKind.LINK and not command.permanent


def _asks_for_fewer_requests(command: Fail) -> bool:
    """Return whether the server has answered with Retry-After or with status 429 (Too Many Requests)."""
    return command.retry_after > 0 or http_status_in(command.message) == 429


def _back_off(state: ClusterState, task: Task, command: Fail, at: int) -> tuple[int, list[int]]:
    """Return when the server began to be busy or unreachable, and how long to stay away from each of the task's origins.

    All values are in ms. For other kinds of failures, the result is 0 and an empty list.
    """
    since, counts = retry.since(task, command.kind, at, command.fetched, state.settings), []
    if command.kind is FailureKind.THROTTLED:
        counts = [next_count(known_hold(state, origin, at), task, command, at) for origin in origins_of(task.spec)]
    elif command.kind is FailureKind.UNREACHABLE:
        origins = retry.unreached_origins(task, command.code, command.message)
        outages = [next_outage(state, origin, task, at) for origin in origins]
        counts = [outage.consecutive_failures for outage in outages]
        if outages:
            since = min(since, max([task.created_at, *(outage.since for outage in outages)]))
    return since, [retry.backoff(count, command.jitter, state.settings) for count in counts]


def failure_of(task: Task, command: Fail | Release, at: int, since: int) -> Failure:
    """Return the record of this failure for `Task.failures`."""
    lost = Failure(attempt=task.attempt, node=task.node or "", at=at, kind=FailureKind.LOST, message=command.message)
    if isinstance(command, Fail):
        fetched = max(0, command.fetched)
        return msgspec.structs.replace(lost, kind=command.kind, code=command.code, fetched=fetched, since=since)
    if command.crashed and task.state is TaskState.DOWNLOADING:
        return msgspec.structs.replace(lost, ran=max(0, at - command.silent_ms - task.updated_at))
    return lost


def known_hold(state: ClusterState, origin: str, at: int) -> Hold:
    """Return the origin's hold, or an empty one if it has none or its last one ended more than `BACKOFF_RESET_MS` ago."""
    known = state.holds.get(origin)
    return known if known and known.until + BACKOFF_RESET_MS >= at else Hold(0, 0)


def next_count(hold: Hold, task: Task, command: Fail, at: int) -> int:
    """Return the number of consecutive failures of a busy server, including this one. Failures during one hold count once."""
    if retry.has_new_files(task, command.fetched):
        return 1  # The group has got more files, so the server works, and the backoff starts over.
    if hold.until <= at:
        return max(1, hold.consecutive_failures + 1)
    return max(1, hold.consecutive_failures)


def next_outage(state: ClusterState, origin: str, task: Task, at: int) -> Outage:
    """Return the origin's outage for the task's node, including this failure. Failures during one pause count once."""
    known = state.outages.get(origin, {}).get(task.node or "")
    if known is None or not known.consecutive_failures or known.until + BACKOFF_RESET_MS < at:
        known = Outage(0, since=at)
    failures = known.consecutive_failures + 1 if known.until <= at else known.consecutive_failures
    return Outage(known.until, failures, known.since)
