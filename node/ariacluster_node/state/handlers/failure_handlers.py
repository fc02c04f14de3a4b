"""End failed attempts, and keep track of servers that are busy or unreachable.

The rules in `retry` change between releases, but nodes of different releases must reach the same state. So the node that
proposes a failure applies the rules (`with_verdict`), and the handlers only carry out its verdict.
"""

from itertools import islice
from typing import Any

import msgspec

from ariacluster.domain.causes import http_status_in, names_server
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import MAX_FAILURES, NO_DATA, Failure, FailureKind, Task, TaskState
from ariacluster.messages import message
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import ClusterState, message_about
from ariacluster_node.state.commands import Command, Fail, Outcome, Refusal, Release
from ariacluster_node.state.commands.task_commands import Verdict
from ariacluster_node.state.duplicates import active_torrent
from ariacluster_node.state.handlers import private_torrents
from ariacluster_node.state.origin_servers import BACKOFF_RESET_MS, Hold, OriginAccess, Outage, hash_links, origins_of

MAX_HOLD_MS = 24 * 3_600_000
"""Longest time that an origin can be on hold, whatever it asks for."""

MAX_DELAY_MS = 365 * MAX_HOLD_MS
"""Limit for the delays in a verdict, which is untrusted input."""

TAKEOVER_WINDOW_MS = 2 * 60_000
"""If the successor of a silent node has trouble with the server this soon, the take-over has failed."""


def with_verdict(state: ClusterState, command: Command, at: int) -> Command:
    """Return the command with its `Verdict` filled in if it reports the failure of a running attempt; otherwise unchanged."""
    if isinstance(command, Fail) or (isinstance(command, Release) and not command.only_if_idle):
        task = state.current(command.task, command.attempt)
        if isinstance(task, Task):
            return msgspec.structs.replace(command, verdict=_judge(state, task, command, at))
    return command


def _judge(state: ClusterState, task: Task, command: Fail | Release, at: int) -> Verdict:
    """Apply this release's retry rules to a failed or lost attempt, and return the consequences."""
    settings = state.settings
    if isinstance(command, Release):
        origin_delays: list[int] = []
        failure, discard, back_to = _failure(task, command, at, 0), False, ""
        next_step = retry.next_attempt(task, failure, True, 0.0, settings=settings, silent_ms=command.silent_ms)
    else:
        since, origin_delays = _back_off(state, task, command, at)
        failure, meaning = _failure(task, command, at, since), retry.meaning_of(command.code, command.message)
        needs_link = command.kind is FailureKind.LINK  # The partial data is kept, because a new link can continue it.
        discard = command.permanent or (meaning.restart and not needs_link)
        back_to = taken_over_from(state, task, at) if command.kind in retry.SERVER_FAILURES else ""
        retryable = _is_retryable(task, command, meaning)
        next_step = retry.next_attempt(task, failure, retryable, command.jitter, command.retry_after, settings)
        if back_to and isinstance(next_step, retry.GiveUp):
            next_step = retry.RetryAt(at + retry.MIN_DELAY_MS)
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


def _is_retryable(task: Task, command: Fail, meaning: retry.ErrorMeaning) -> bool:
    """Return whether another attempt could succeed after this kind of error, however many attempts are left."""
    if command.code == retry.NOT_FOUND and retry.counts_tries(task) and (retry.not_found_left(task) or 0) > 1:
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
        counts = [_next_count(_known_hold(state, origin, at), task, command, at) for origin in origins_of(task.spec)]
    elif command.kind is FailureKind.UNREACHABLE:
        origins = retry.unreached_origins(task, command.code, command.message)
        outages = [_next_outage(state, origin, task, at) for origin in origins]
        counts = [outage.consecutive_failures for outage in outages]
        if outages:
            since = min(since, max([task.created_at, *(outage.since for outage in outages)]))
    return since, [retry.backoff(count, command.jitter, state.settings) for count in counts]


def _failure(task: Task, command: Fail | Release, at: int, since: int) -> Failure:
    """Return the record of this failure for `Task.failures`."""
    lost = Failure(attempt=task.attempt, node=task.node or "", at=at, kind=FailureKind.LOST, message=command.message)
    if isinstance(command, Fail):
        fetched = max(0, command.fetched)
        return msgspec.structs.replace(lost, kind=command.kind, code=command.code, fetched=fetched, since=since)
    if command.crashed and task.state is TaskState.DOWNLOADING:
        return msgspec.structs.replace(lost, ran=max(0, at - command.silent_ms - task.updated_at))
    return lost


def fail(state: ClusterState, task: Task, command: Fail, at: int) -> Outcome:
    """Apply `Fail`: back off from a busy or unreachable server, and retry or fail the task as the verdict says."""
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
    """Apply `Release`: take the task back from its node. Unless `only_if_idle` is set, the attempt is recorded as lost."""
    if not command.only_if_idle:
        return _end_attempt(state, task, command, command.verdict or _judge(state, task, command, at), at)
    if task.state is TaskState.DOWNLOADING:
        return Refusal("invalid_transition", message_about(task, "refused.finished", state=task.state))
    return state.transition(task, "release", at, reason=command.message, not_before=0)


def _end_attempt(state: ClusterState, task: Task, command: Fail | Release, verdict: Verdict, at: int) -> Outcome:
    """Add the failure to the task, and make the task failed or pending as the verdict says."""
    earlier = task.failures
    if verdict.clears_crashes:
        earlier = tuple(msgspec.structs.replace(known, ran=-1) for known in earlier)
    ended: dict[str, Any] = {
        "failures": (*earlier, _failure(task, command, at, verdict.since))[-MAX_FAILURES:],
        "failed_attempts": task.failed_attempts + (1 if verdict.counts else 0),
        **(NO_DATA if verdict.discard else {}),
    }
    if verdict.back_to in task.spare_nodes:
        with_data = () if verdict.discard else filter(None, (*task.spare_nodes, task.data_node))
        ended["data_node"] = verdict.back_to
        ended["spare_nodes"] = tuple(node for node in with_data if node != verdict.back_to)
    if verdict.give_up is not None:
        return state.transition(task, "fail", at, reason=verdict.give_up, **ended)
    due = at + _limit_delay(verdict.delay_ms)
    name = "redownload" if task.state is TaskState.DELIVERING else "release"
    return state.transition(task, name, at, reason=command.message, not_before=due, **ended)


def reject_duplicate(state: ClusterState, before: Task | None, task: Task | None, at: int) -> None:
    """Fail an aria2 client's task if its latest change has given it the same torrent as another active task.

    aria2 does the same. The REST API instead refuses a duplicate link when it is added, unless the user forces it. But any
    task fails if it has brought new trackers for a private torrent, because the other task takes these over.
    """
    if task is None or task.result or not (info_hash := active_torrent(task)):
        return
    reason = private_torrents.hand_over_trackers(state, before, task, at)
    is_new_for_rpc = task.spec.from_rpc and info_hash != active_torrent(before)
    if not reason and is_new_for_rpc and (others := state.torrents[info_hash] - {task.id}):
        reason = message("failure.duplicate_torrent", id=min(others))
    if reason:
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
    """Return the origin's hold, or an empty one if it has none or its last one ended more than `BACKOFF_RESET_MS` ago."""
    known = state.holds.get(origin)
    return known if known and known.until + BACKOFF_RESET_MS >= at else Hold(0, 0)


def _next_count(hold: Hold, task: Task, command: Fail, at: int) -> int:
    """Return the number of consecutive failures of a busy server, including this one. Failures during one hold count once."""
    if retry.has_new_files(task, command.fetched):
        return 1  # The group has got more files, so the server works, and the backoff starts over.
    if hold.until <= at:
        return max(1, hold.consecutive_failures + 1)
    return max(1, hold.consecutive_failures)


def _throttle_origins(
    state: ClusterState, task: Task, command: Fail, delays: dict[str, int], cause: str, at: int, *, is_requested: bool
) -> None:
    """Record that the task's origin servers are busy, and make all nodes wait if that is justified.

    It is justified if the server has asked for a pause (`is_requested`), or if another task's link has failed there before. A
    single link may be broken on a server that works.
    """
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
    """Return the origin's outage for the task's node, including this failure. Failures during one pause count once."""
    known = state.outages.get(origin, {}).get(task.node or "")
    if known is None or not known.consecutive_failures or known.until + BACKOFF_RESET_MS < at:
        known = Outage(0, since=at)
    failures = known.consecutive_failures + 1 if known.until <= at else known.consecutive_failures
    return Outage(known.until, failures, known.since)


def _record_unreachable(state: ClusterState, task: Task, delays: dict[str, int], cause: str, at: int) -> None:
    """Record that the task's node cannot reach the origins, and when it may try again."""
    unreachable = dict(state.outages)
    # A failure usually adds one entry, so checking the two oldest is enough to keep expired entries from piling up.
    for oldest in list(islice(unreachable, 2)):
        if all(outage.until + BACKOFF_RESET_MS < at for outage in unreachable[oldest].values()):
            del unreachable[oldest]
    for origin, delay in delays.items():
        outage = _next_outage(state, origin, task, at)
        delayed = msgspec.structs.replace(outage, until=max(outage.until, at + delay), cause=cause)
        unreachable[origin] = unreachable.pop(origin, {}) | {task.node or "": delayed}
    state.outages = unreachable


def send_probe(state: ClusterState, task: Task, node: str, at: int) -> None:
    """If the task's origins were unreachable, mark the task as the one that tests whether `node` can reach them now."""
    origins = origins_of(task.spec)
    if state.access_of(node, origins, at) is not OriginAccess.FREE:
        probed = {origin: state.outages[origin].get(node, Outage(at)) for origin in origins}
        state.outages = state.outages | {
            origin: state.outages[origin] | {node: msgspec.structs.replace(own, probe=task.id)}
            for origin, own in probed.items()
        }


def record_reachable(state: ClusterState, task: Task, at: int) -> None:
    """Record that the task's origin has responded.

    If the task was testing an unreachable server, all nodes may try it again.
    """
    for origin in origins_of(task.spec):
        outages = state.outages.get(origin, {})
        if task.node in outages and outages[task.node].probe == task.id:
            updated = {
                node: msgspec.structs.replace(outage, until=min(outage.until, at)) for node, outage in outages.items()
            }
            updated[task.node] = Outage(at)
            state.outages = {name: known for name, known in state.outages.items() if name != origin}
            if any(outage.consecutive_failures for outage in updated.values()):
                state.outages[origin] = updated
