"""End failed attempts as their verdict says (`queries/verdicts.py`), and keep track of busy and unreachable servers."""

from itertools import islice
from typing import Any

import msgspec

from ariacluster.domain import error_codes
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import MAX_FAILURES, NO_DATA, Failure, FailureKind, Task, TaskState
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState, message_about
from ariacluster_node.state.commands import Fail, Outcome, Refusal, Release
from ariacluster_node.state.commands.task_commands import Verdict
from ariacluster_node.state.duplicates import active_torrent
from ariacluster_node.state.handlers import private_torrents
from ariacluster_node.state.origin_servers import BACKOFF_RESET_MS, Hold, OriginAccess, Outage, hash_links, origins_of
from ariacluster_node.state.queries.verdicts import failure_of, judge, known_hold, next_count, next_outage

MAX_HOLD_MS = 24 * 3_600_000
"""Longest time that an origin can be on hold, whatever it asks for."""

MAX_DELAY_MS = 365 * MAX_HOLD_MS
"""Limit for the delays in a verdict, which is untrusted input."""


def fail(state: ClusterState, task: Task, command: Fail, at: int) -> Outcome:
    """Apply `Fail`: back off from a busy or unreachable server, and retry or fail the task as the verdict says."""
    verdict = command.verdict or judge(state, task, command, at)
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
        return _end_attempt(state, task, command, command.verdict or judge(state, task, command, at), at)
    if task.state is TaskState.DOWNLOADING:
        return Refusal("invalid_transition", message_about(task, "refused.finished", state=task.state))
    return state.transition(task, "release", at, reason=command.message, not_before=0)


def _end_attempt(state: ClusterState, task: Task, command: Fail | Release, verdict: Verdict, at: int) -> Outcome:
    """Add the failure to the task, and make the task failed or pending as the verdict says."""
    earlier = task.failures
    if verdict.clears_crashes:
        earlier = tuple(msgspec.structs.replace(known, ran=-1) for known in earlier)
    ended: dict[str, Any] = {
        "failures": (*earlier, failure_of(task, command, at, verdict.since))[-MAX_FAILURES:],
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
            code=error_codes.SAME_TORRENT,
            message=reason,
        )
        failures = (*task.failures, failure)[-MAX_FAILURES:]
        state.transition(task, "reject", at, reason=reason, not_before=0, failures=failures)
        state.note(Kind.TASK_FAILED, task.node or "", reason, task=state.tasks[task.id])


def _limit_delay(ms: int) -> int:
    return max(0, min(ms, MAX_DELAY_MS))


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
        known = known_hold(state, origin, at)
        until, count = at, known.consecutive_failures
        if is_requested or known.links not in (0, links):
            until, count = at + min(delay, MAX_HOLD_MS), next_count(known, task, command, at)
        is_still_requested = known.is_requested and known.until > at
        holds[origin] = Hold(max(known.until, until), count, cause, links, is_requested or is_still_requested)
    state.holds = holds


def _record_unreachable(state: ClusterState, task: Task, delays: dict[str, int], cause: str, at: int) -> None:
    """Record that the task's node cannot reach the origins, and when it may try again."""
    unreachable = dict(state.outages)
    # A failure usually adds one entry, so checking the two oldest is enough to keep expired entries from piling up.
    for oldest in list(islice(unreachable, 2)):
        if all(outage.until + BACKOFF_RESET_MS < at for outage in unreachable[oldest].values()):
            del unreachable[oldest]
    for origin, delay in delays.items():
        outage = next_outage(state, origin, task, at)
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
