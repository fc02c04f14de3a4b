"""End failed attempts, and keep track of servers that are busy or unreachable.

The rules in `retry` change between releases, but nodes of different releases must reach the same state. So the node that
proposes a failure applies the rules (`with_verdict`), and the handlers only carry out its verdict.
"""

from itertools import islice
from typing import Any

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import MAX_FAILURES, NO_DATA, Failure, FailureKind, Task, TaskState
from ariacluster.messages import message, parse
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import ClusterState, message_about
from ariacluster_node.state.commands import Command, Fail, Outcome, Refusal, Release
from ariacluster_node.state.commands.task_commands import Verdict
from ariacluster_node.state.duplicates import active_torrent
from ariacluster_node.state.origin_servers import BACKOFF_RESET_MS, Hold, OriginAccess, Outage, hash_links, origins_of

MAX_HOLD_MS = 24 * 3_600_000
"""Longest time that an origin can be on hold, whatever it asks for."""

MAX_DELAY_MS = 365 * MAX_HOLD_MS
"""Limit for the delays in a verdict, which is untrusted input."""


def with_verdict(state: ClusterState, command: Command, at: int) -> Command:
    """Return the command with a verdict if it ends a running attempt with a failure; any other one as it is."""
    if isinstance(command, Fail) or (isinstance(command, Release) and not command.only_if_idle):
        task = state.current(command.task, command.attempt)
        if isinstance(task, Task):
            return msgspec.structs.replace(command, verdict=_judge(state, task, command, at))
    return command


def _judge(state: ClusterState, task: Task, command: Fail | Release, at: int) -> Verdict:
    settings = state.settings
    if isinstance(command, Release):
        origin_delays: list[int] = []
        failure, discard = _failure(task, command, at, 0), False
        next_step = retry.next_attempt(task, failure, True, 0.0, settings=settings, silent_ms=command.silent_ms)
    else:
        since, origin_delays = _back_off(state, task, command, at)
        failure, cause = _failure(task, command, at, since), retry.cause(command.code, command.message)
        needs_link = command.kind is FailureKind.LINK  # keep the partial data for a new link
        discard = command.permanent or (cause.restart and not needs_link)
        retryable = cause.retryable and not needs_link and not command.permanent
        is_first_contact = command.kind is FailureKind.ORIGIN and not (task.size or task.failures or command.fetched)
        retryable &= not (is_first_contact and command.code == retry.TLS_MISMATCH)
        retryable |= (
            command.code == retry.NOT_FOUND and retry.counts_tries(task) and (retry.not_found_left(task) or 0) > 1
        )
        next_step = retry.next_attempt(task, failure, retryable, command.jitter, command.retry_after, settings)
    return Verdict(
        give_up=next_step.reason if isinstance(next_step, retry.GiveUp) else None,
        delay_ms=next_step.not_before - at if isinstance(next_step, retry.RetryAt) else 0,
        origin_delays_ms=tuple(origin_delays),
        counts=retry.counts_as_attempt(task, failure),
        discard=discard,
        # It has run for long without a crash, so it did not cause the earlier ones either.
        clears_crashes=task.state is TaskState.DOWNLOADING and at - task.updated_at >= retry.CRASH_WINDOW_MS,
        since=failure.since,
        names_host=not {"host", "proxy"}.isdisjoint(parsed[1] if (parsed := parse(command.message)) else ()),
        is_throttled=isinstance(command, Fail)
        and (command.retry_after > 0 or retry.details_of(command.message).get("status") == "429"),
    )


def _back_off(state: ClusterState, task: Task, command: Fail, at: int) -> tuple[int, list[int]]:
    """Return when the server's problem began (ms, 0 if it has none), and the delay for each of the task's origins."""
    since, counts = retry.since(task, command.kind, at, command.fetched, state.settings), []
    if command.kind is FailureKind.THROTTLED:
        counts = [_next_count(_known_hold(state, origin, at), task, command, at) for origin in origins_of(task.spec)]
    elif command.kind is FailureKind.UNREACHABLE:
        outages = [_next_outage(state, origin, task, at) for origin in origins_of(task.spec)]
        counts = [outage.consecutive_failures for outage in outages]
        since = min(since, max([task.created_at, *(outage.since for outage in outages)]))
    return since, [retry.backoff(count, command.jitter, state.settings) for count in counts]


def _failure(task: Task, command: Fail | Release, at: int, since: int) -> Failure:
    lost = Failure(attempt=task.attempt, node=task.node or "", at=at, kind=FailureKind.LOST, message=command.message)
    if isinstance(command, Fail):
        fetched = max(0, command.fetched)
        return msgspec.structs.replace(lost, kind=command.kind, code=command.code, fetched=fetched, since=since)
    if command.crashed and task.state is TaskState.DOWNLOADING:
        return msgspec.structs.replace(lost, ran=max(0, at - command.silent_ms - task.updated_at))
    return lost


def fail(state: ClusterState, task: Task, command: Fail, at: int) -> Outcome:
    verdict = command.verdict or _judge(state, task, command, at)
    delays = dict(zip(origins_of(task.spec), map(_limit_delay, verdict.origin_delays_ms), strict=False))
    cause = command.message if verdict.names_host else ""
    if command.kind is FailureKind.THROTTLED:
        delays = {origin: max(delay, command.retry_after) for origin, delay in delays.items()}
        _throttle_origins(state, task, command, delays, cause, at, is_requested=verdict.is_throttled)
    elif command.kind is FailureKind.UNREACHABLE:
        _record_unreachable(state, task, delays, cause, at)
    return _end_attempt(state, task, command, verdict, at)


def release(state: ClusterState, task: Task, command: Release, at: int) -> Outcome:
    if not command.only_if_idle:
        return _end_attempt(state, task, command, command.verdict or _judge(state, task, command, at), at)
    if task.state is TaskState.DOWNLOADING:
        return Refusal("invalid_transition", message_about(task, "refused.finished", state=task.state))
    return state.transition(task, "release", at, reason=command.message, not_before=0)


def _end_attempt(state: ClusterState, task: Task, command: Fail | Release, verdict: Verdict, at: int) -> Outcome:
    earlier = task.failures
    if verdict.clears_crashes:
        earlier = tuple(msgspec.structs.replace(known, ran=-1) for known in earlier)
    ended: dict[str, Any] = {
        "failures": (*earlier, _failure(task, command, at, verdict.since))[-MAX_FAILURES:],
        "failed_attempts": task.failed_attempts + verdict.counts,
        **(NO_DATA if verdict.discard else {}),
    }
    if verdict.give_up is not None:
        return state.transition(task, "fail", at, reason=verdict.give_up, **ended)
    due = at + _limit_delay(verdict.delay_ms)
    return state.transition(task, "release", at, reason=command.message, not_before=due, **ended)


def reject_duplicate(state: ClusterState, before: Task | None, task: Task | None, at: int) -> None:
    """Fail the task of an aria2 client that has just got the torrent of another task, as aria2 does. The REST API refuses
    a duplicate link instead, unless the user forces it."""
    if task is None or task.result or not task.spec.from_rpc:
        return
    if not (info_hash := active_torrent(task)) or info_hash == active_torrent(before):
        return
    if others := state.torrents[info_hash] - {task.id}:
        reason = message("failure.duplicate_torrent", id=min(others))
        failure = Failure(
            attempt=task.attempt,
            node=task.node or "",
            at=at,
            kind=FailureKind.CONTENT,
            code=retry.SAME_TORRENT,
            message=reason,
        )
        failures = (*task.failures, failure)[-MAX_FAILURES:]
        state.transition(task, "reject", at, reason=reason, not_before=0, failures=failures)
        state.note(Kind.TASK_FAILED, task.node or "", reason, task=state.tasks[task.id])


def _limit_delay(ms: int) -> int:
    return max(0, min(ms, MAX_DELAY_MS))


def _known_hold(state: ClusterState, origin: str, at: int) -> Hold:
    known = state.holds.get(origin)
    return known if known and known.until + BACKOFF_RESET_MS >= at else Hold(0, 0)


def _next_count(hold: Hold, task: Task, command: Fail, at: int) -> int:
    """Return the hold's count with one more failure. Failures during one hold count once."""
    if retry.has_new_files(task, command.fetched):  # The server works, as if a single download had completed.
        return 1
    return max(1, hold.consecutive_failures + (hold.until <= at))


def _throttle_origins(
    state: ClusterState, task: Task, command: Fail, delays: dict[str, int], cause: str, at: int, *, is_requested: bool
) -> None:
    """Put the origins on hold for all nodes, if they have asked for it or another link has failed before. A single link may
    be broken on a server that works."""
    holds = {origin: hold for origin, hold in state.holds.items() if hold.until + BACKOFF_RESET_MS >= at}
    links = hash_links(task.spec)
    for origin, delay in delays.items():
        known = _known_hold(state, origin, at)
        until, count = at, known.consecutive_failures
        if is_requested or known.links not in (0, links):
            until, count = at + min(delay, MAX_HOLD_MS), _next_count(known, task, command, at)
        is_still_requested = known.is_requested and known.until > at
        holds[origin] = Hold(max(known.until, until), count, cause, links, is_requested or is_still_requested)
    state.holds = holds


def _next_outage(state: ClusterState, origin: str, task: Task, at: int) -> Outage:
    """Return the origin's outage for the task's node with one more failure. Failures during one pause count once."""
    known = state.outages.get(origin, {}).get(task.node or "")
    if known is None or not known.consecutive_failures or known.until + BACKOFF_RESET_MS < at:
        known = Outage(0, since=at)
    return Outage(known.until, known.consecutive_failures + (known.until <= at), known.since)


def _record_unreachable(state: ClusterState, task: Task, delays: dict[str, int], cause: str, at: int) -> None:
    """Record that the task's node cannot reach the origins, and when it may try again."""
    unreachable = dict(state.outages)
    for oldest in list(islice(unreachable, 2)):  # more than a failure usually adds, so expired ones can't pile up
        if all(outage.until + BACKOFF_RESET_MS < at for outage in unreachable[oldest].values()):
            del unreachable[oldest]
    for origin, delay in delays.items():
        outage = _next_outage(state, origin, task, at)
        delayed = msgspec.structs.replace(outage, until=max(outage.until, at + delay), cause=cause)
        unreachable[origin] = unreachable.pop(origin, {}) | {task.node or "": delayed}
    state.outages = unreachable


def send_probe(state: ClusterState, task: Task, node: str, at: int) -> None:
    """If the task's origins were unreachable, record that this task tests whether `node` can reach them now."""
    origins = origins_of(task.spec)
    if state.access_of(node, origins, at) is not OriginAccess.FREE:
        probed = {origin: state.outages[origin].get(node, Outage(at)) for origin in origins}
        state.outages = state.outages | {
            origin: state.outages[origin] | {node: msgspec.structs.replace(own, probe=task.id)}
            for origin, own in probed.items()
        }


def record_reachable(state: ClusterState, task: Task, at: int) -> None:
    """An origin has responded to the task's node. If it was unreachable, let the other nodes try again, too."""
    for origin in origins_of(task.spec):
        outages = state.outages.get(origin, {})
        if task.node in outages and outages[task.node].probe == task.id:
            left = {
                node: msgspec.structs.replace(outage, until=min(outage.until, at)) for node, outage in outages.items()
            } | {task.node: Outage(at)}
            others = {name: known for name, known in state.outages.items() if name != origin}
            state.outages = others | (
                {origin: left} if any(outage.consecutive_failures for outage in left.values()) else {}
            )
