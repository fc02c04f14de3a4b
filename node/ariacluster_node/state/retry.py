"""Decide whether and when a failed attempt is retried.

`domain/error_codes.py` says what an error means, and `scheduler.placement` decides where the next attempt runs.
"""

import shlex
from typing import NamedTuple

from ariacluster.domain.causes import (
    Cause,
    cause_of,
    causes_in,
    details_of,
    quoted_error,
    refused_key_in,
    withheld_server,
)
from ariacluster.domain.error_codes import (
    CANNOT_RESUME,
    FILE_SYSTEM_LIMIT,
    INTERCEPTED,
    MAX_RETRY_AFTER_MS,
    NO_CONNECTION,
    NOT_FOUND,
    RANGE_MISMATCH,
    SERVER_PROBLEMS,
    TLS_MISMATCH,
    UNFINISHED,
    UNKNOWN_HOST,
    UNTRUSTED_CERTIFICATE,
    WRONG_CHECKSUM,
)
from ariacluster.domain.settings import ClusterSettings, RememberedLogin
from ariacluster.domain.task import Failure, FailureKind, Task, TaskState
from ariacluster.messages import message
from ariacluster_node.state.origin_servers import BACKOFF_RESET_MS, number_option, origins_of

MAX_NODES = 3
"""If a task fails because of its node, or crashes it, on this many different nodes, the task is considered the cause."""

MAX_CRASHING_ATTEMPTS = 2
"""A task fails once it has crashed aria2 in this many attempts, because a crash stops all downloads of a node.

The task keeps its partial data, because the node may be the cause: a stalled disk looks the same.
"""

MAX_CONTENT_FAILURES = 2
"""A task fails once its content was wrong this many times, for example its checksum.

One retry is allowed, because the file may have changed during the download. A task with several mirrors gets one retry with
each. If the node knows that the file has not changed, it reports the first failure as permanent.
"""

CRASH_WINDOW_MS = 5 * 60_000
"""If a node is lost this soon after it has started a task, the task is suspected of having crashed the node."""


MAX_OUTAGE_MS = 24 * 3_600_000
"""How long tasks are retried while their server is busy."""

MAX_UNREACHABLE_MS = 3 * MAX_OUTAGE_MS
"""How long tasks are retried while their server is unreachable: long enough for a weekend without internet.

A wrong host name looks the same, so the time must be limited.
"""

MIN_DELAY_MS = 1_000
"""Shortest delay before any retry, whatever the settings say."""

MAX_IN_USE_DELAY_MS = 15_000
"""Longest delay while a file is in use, because the user who closes it expects the download to go on."""

MIN_PROGRESS = 1_048_576
"""A failure doesn't count if its attempt got this many bytes further than all earlier ones: aria2's smallest piece."""

ARIA2_TRIES = 5
"""aria2's default of `max-tries`."""

ONE_CONNECTION = {"split": "1", "max-connection-per-server": "1"}
"""The options for a download whose checksum was wrong, because a server may mix up the parts of several connections."""

DEFAULT_SETTINGS = ClusterSettings()


SERVER_FAILURES = SERVER_PROBLEMS | {FailureKind.ORIGIN, FailureKind.LINK}
"""The kinds of failures that a server causes. It may treat another node differently, as behind a VPN or with a CDN."""


_CONNECTION_ERRORS = (UNKNOWN_HOST, NO_CONNECTION, UNTRUSTED_CERTIFICATE, TLS_MISMATCH, INTERCEPTED)
"""The codes of a server that was not reached. That includes TLS errors, because anybody on the way to it may have answered."""


def final_failure(task: Task) -> Failure | None:
    """Return the failure that has ended the task, if it has failed."""
    return task.failures[-1] if task.state is TaskState.FAILED and task.failures else None


def is_folder_link(task: Task) -> bool:
    """Return whether the task failed because its link leads to a folder."""
    return (last := final_failure(task)) is not None and cause_of(last.message) is Cause.FOLDER_LINK


def checksum_failure(task: Task) -> Failure | None:
    """Return the failure that has ended a single download, if another checksum than the user's may repair it."""
    last = final_failure(task)
    return last if last and last.code == WRONG_CHECKSUM and task.spec.checksum and not task.is_group else None


def needs_login(task: Task) -> bool:
    """Return whether the task failed because its login is missing or wrong."""
    return (last := final_failure(task)) is not None and Cause.LOGIN_NEEDED in causes_in(last.message)


def awaited_login(task: Task) -> str:
    """Return the server whose remembered login a pending task waits for; empty if there is none."""
    return withheld_server(task.reason) if task.state is TaskState.PENDING else ""


def refusal_message(server: str, login: RememberedLogin | None) -> str:
    """Return the message that the server has refused its remembered login, with advice; empty if it has not."""
    if login is None or not login.refused_link:
        return ""
    option = f"--header {shlex.quote(f'{login.header}: VALUE')}" if login.header else "--user NAME"
    return message("login.refused", server=server, link=login.refused_link, argument=shlex.quote(server), option=option)


def login_host(task: Task) -> str | None:
    """Return the host that has asked for a login, if the task failed because that host is not the one in its link."""
    error = last.message if (last := final_failure(task)) else ""
    if cause_of(error) is Cause.REDIRECT_FAILED:
        error = quoted_error(error)
    return str(details_of(error).get("host", "")) if cause_of(error) is Cause.LOGIN_AT_OTHER_HOST else None


def refused_key(task: Task) -> tuple[str, str] | None:
    """Return the SFTP server and the fingerprint of its key, if that key has stopped the task or its scheduled sync."""
    return refused_key_in(key_refusal(task))


def key_refusal(task: Task) -> str:
    """Return the message of a task that may refuse a server's key: its failure, or the problem of its sync."""
    last = final_failure(task)
    return last.message if last else task.sync_problem


def counts_tries(task: Task, fetched: int = 0) -> bool:
    """Return whether the task is retried as aria2 would: a few quick tries, even if the server is busy or unreachable.

    This applies to tasks of aria2's clients, which try another source only after an error. But a download that already has
    bytes is worth waiting for, unless its client has set `max-tries`. `fetched` is the bytes of the running attempt.
    """
    if not task.spec.from_rpc:
        return False
    if "max-tries" in task.spec.options:
        return number_option(task.spec, "max-tries") > 0
    return not (fetched or task.checkpoint or (task.data_node and any(f.fetched for f in task.failures)))


def connection_failure(task: Task) -> Failure | None:
    """Return the task's last failure if the task now waits for an unreachable server without using up attempts; else None."""
    # A torrent never waits for its server, because it can continue with its peers alone.
    if not task.failures or task.torrent or counts_tries(task):
        return None
    last = task.failures[-1]
    return last if last.kind is FailureKind.UNREACHABLE and last.code in _CONNECTION_ERRORS else None


def unreached_origins(task: Task, code: int, error: str) -> tuple[str, ...]:
    """Return the servers that get an `Outage` after this connection error. Without any, the task has a backoff of its own.

    A suspect page or redirect may concern only this link, which must not hold up the other downloads from its server. And
    a listing that the nodes lack says nothing about the server.
    """
    if Cause.NO_LISTING in causes_in(error):
        return ()
    is_suspect_redirect = {Cause.SUSPECT_ANSWER, Cause.REDIRECT_FAILED} <= causes_in(error)
    return () if code == INTERCEPTED or is_suspect_redirect else origins_of(task.spec)


def max_attempts(task: Task, settings: ClusterSettings) -> int:
    """Return after how many failures the task gives up; see `counts_as_attempt`."""
    return task.spec.max_attempts or _client_option(task, "max-tries") or settings.max_attempts


def not_found_left(task: Task) -> int | None:
    """Return how many more "not found" answers it takes to reach the option `max-file-not-found`; None if that is not set."""
    limit = _client_option(task, "max-file-not-found")
    return limit - sum(f.code == NOT_FOUND for f in task.failures) if limit else None


def try_options(task: Task) -> dict[str, str]:
    """Return the options that limit aria2's own retries within one attempt, for a task for which `counts_tries` is true.

    Otherwise aria2's retries would multiply those of the cluster. The first attempt may still reconnect at once if its transfer
    breaks, because the link may work only once.
    """
    if not counts_tries(task):
        return {}
    may_reconnect = not (task.failures or _client_option(task, "retry-wait"))
    tries = min(number_option(task.spec, "max-tries", ARIA2_TRIES), ARIA2_TRIES) if may_reconnect else 1
    return {"max-tries": str(tries), "retry-wait": "0", "max-file-not-found": "0"}


def _client_option(task: Task, name: str) -> int:
    """Return the number that an aria2 client has set for a retry option such as `max-tries`; 0 if none.

    For other tasks the result is always 0, because aria2 applies their options within each attempt.
    """
    return number_option(task.spec, name) if task.spec.from_rpc else 0


def mirror_to_try(task: Task) -> str | None:
    """Return the only link that the next attempt should use after a wrong checksum; None if it may use all links.

    One of the mirrors may have another file, or may mix up the parts that several connections request.
    """
    wrong = sum(failure.code == WRONG_CHECKSUM for failure in task.failures)
    urls = () if task.spec.document else task.spec.urls
    return urls[(wrong - 1) % len(urls)] if wrong and urls else None


def connection_options(task: Task) -> dict[str, str]:
    """Return the options of aria2 that lower the task's connections because of its earlier failures."""
    if mirror_to_try(task):
        return ONE_CONNECTION
    if task.document and task.failures and task.failures[-1].code == CANNOT_RESUME:
        # aria2 knows the file sizes from the document, and so asks for ranges without testing whether the server supports them.
        return {"split": "1"}
    return {"max-connection-per-server": "1"} if _had_range_mismatch(task) else {}


def _had_range_mismatch(task: Task) -> bool:
    """Return whether the task may use only one connection per server, because several got different content."""
    return any(failure.code == RANGE_MISMATCH for failure in task.failures)


def counts_as_attempt(task: Task, failure: Failure) -> bool:
    """Return whether the failure counts towards `max_attempts`.

    Lost nodes, files in use and busy or unreachable servers do not count. Neither do failures of the origin if the attempt got
    further than all before it, nor the first of consecutive ones that could not resume, nor the first range mismatch.
    With `counts_tries`, only lost nodes, files in use and attempts that got any further do not count.
    """
    if failure.kind in (FailureKind.LOST, FailureKind.IN_USE):
        return False
    if counts_tries(task, failure.fetched):
        if cause_of(failure.message) is Cause.LOST_BEFORE_DELIVERY:
            # The download itself has succeeded. That is progress only the first time.
            return any(cause_of(f.message) is Cause.LOST_BEFORE_DELIVERY for f in task.failures)
        return failure.kind is FailureKind.CONTENT or not _advanced(task, failure, by=1)
    if failure.kind in SERVER_PROBLEMS:
        return False
    if failure.kind is not FailureKind.ORIGIN:
        return True
    if failure.code == RANGE_MISMATCH:
        return _had_range_mismatch(task)
    # Failures of a busy or unreachable server are ignored when looking for the previous failure. Otherwise they could alternate
    # with "cannot resume" forever, and no failure would count as an attempt.
    earlier = [f.code for f in task.failures if f.kind not in SERVER_PROBLEMS]
    is_first_failed_resume = failure.code == CANNOT_RESUME and earlier[-1:] != [CANNOT_RESUME]
    return not (is_first_failed_resume or _advanced(task, failure))


def has_new_files(task: Task, fetched: int) -> bool:
    """Return whether the task is a group whose attempt has `fetched` more bytes than any failed attempt before.

    Its files may be tiny, so any byte counts.
    """
    return task.is_group and fetched > max((f.fetched for f in task.failures), default=0)


def _advanced(task: Task, failure: Failure, by: int = MIN_PROGRESS) -> bool:
    """Return whether the failed attempt got at least `by` bytes further than all earlier ones. For a group, any byte counts."""
    furthest = max((f.fetched for f in task.failures), default=0)
    return failure.fetched >= furthest + by or has_new_files(task, failure.fetched)


def since(task: Task, kind: FailureKind, at: int, fetched: int, settings: ClusterSettings = DEFAULT_SETTINGS) -> int:
    """Return when the task's server began to be busy or unreachable, in ms since the epoch; 0 for other kinds of failures."""
    if kind not in SERVER_PROBLEMS:
        return 0
    last = task.failures[-1] if task.failures else None
    if last is None or not last.since or fetched >= last.fetched + MIN_PROGRESS or has_new_files(task, fetched):
        return at
    # After a long break, for example while the task was paused, the server's problem counts as a new one.
    longest_break = 2 * _to_ms(settings.max_retry_delay) + BACKOFF_RESET_MS
    return last.since if at <= max(task.not_before, last.at) + longest_break else at


class RetryAt(NamedTuple):
    """The decision to retry a task."""

    not_before: int
    """The earliest time of the next attempt, in ms since the epoch."""


class GiveUp(NamedTuple):
    """The decision to fail a task."""

    reason: str
    """The message for users."""


def next_attempt(
    task: Task,
    failure: Failure,
    retryable: bool,
    jitter: float,
    retry_after: int = 0,
    settings: ClusterSettings = DEFAULT_SETTINGS,
    *,
    silent_ms: int = 0,
) -> RetryAt | GiveUp:
    """Decide whether and when the task is retried after `failure`, which is not yet in `task.failures`.

    `retry_after` is the delay in ms that the origin has asked for, or 0. `silent_ms` is how long the node had been silent when
    its attempt was taken back. Every retry passes through here, so none starts without a delay.
    """
    if not retryable:
        return GiveUp(failure.message)
    if give_up := _give_up_on_pattern(task, failure):
        return give_up
    requested_delay = min(retry_after, MAX_RETRY_AFTER_MS) if failure.kind is FailureKind.THROTTLED else 0
    longest_wait = MAX_UNREACHABLE_MS if failure.kind is FailureKind.UNREACHABLE else MAX_OUTAGE_MS + requested_delay
    if failure.since and failure.at - failure.since >= longest_wait:
        hours = (failure.at - failure.since) // 3_600_000
        return GiveUp(message("failure.hours", hours=hours, error=failure.message))
    counts = counts_as_attempt(task, failure)
    failed_attempts = task.failed_attempts + 1 if counts else task.failed_attempts
    if counts and failed_attempts >= max_attempts(task, settings):
        repeated = message("failure.times", n=failed_attempts, error=failure.message)
        return GiveUp(failure.message if failed_attempts == 1 else repeated)
    if failure.kind is FailureKind.LOST:
        return RetryAt(failure.at + max(0, MIN_DELAY_MS - max(0, silent_ms)))
    wait = 1000 * _client_option(task, "retry-wait")
    if failure.kind is FailureKind.IN_USE:
        wait = min(MAX_IN_USE_DELAY_MS, backoff(_backoff_level(task, failure, counts=False), jitter, settings))
    elif counts_tries(task, failure.fetched):
        # The aria2 client waits for the result, so the delay grows only beyond aria2's usual number of tries.
        wait = wait or backoff(max(1, failed_attempts - ARIA2_TRIES), jitter, settings)
    else:
        wait = max(wait, backoff(_backoff_level(task, failure, counts=counts), jitter, settings))
    return RetryAt(failure.at + max(MIN_DELAY_MS, requested_delay, wait))


def _give_up_on_pattern(task: Task, failure: Failure) -> GiveUp | None:
    """Return why the task fails if its failures, including this new one, show that more attempts would not help."""
    failures = (*task.failures, failure)
    if failure.code == UNFINISHED and not failure.fetched and (seconds := _client_option(task, "bt-stop-timeout")):
        # The torrent got no data within the client's time limit. Each retry would make the client wait that long again.
        return GiveUp(message("failure.dead_torrent", seconds=seconds))
    if sum((f.node, f.code) == (failure.node, FILE_SYSTEM_LIMIT) for f in failures) > 1:
        # This node's file system has refused the file twice. The retry came back here, so no other node is available.
        return GiveUp(failure.message)
    if sum(cause_of(f.message) is Cause.ARIA2_CRASHED for f in failures) >= MAX_CRASHING_ATTEMPTS:
        return GiveUp(failure.message)
    crashes_by_node = {f.node: f for f in failures if 0 <= f.ran < CRASH_WINDOW_MS}
    if len(crashes_by_node) >= MAX_NODES:
        attempts = [
            message("failure.lost_attempt", reason=crash.message, seconds=round(crash.ran / 1000))
            for crash in crashes_by_node.values()
        ]
        return GiveUp(message("failure.nodes_lost", n=len(crashes_by_node), attempts=attempts))
    failed_nodes = {f.node for f in failures if f.kind is FailureKind.NODE}
    if len(failed_nodes) >= MAX_NODES:
        return GiveUp(message("failure.on_nodes", n=len(failed_nodes), error=failure.message))
    mirrors = len(task.spec.urls) if failure.code == WRONG_CHECKSUM else 0
    if sum(f.kind is FailureKind.CONTENT for f in failures) >= max(MAX_CONTENT_FAILURES, 1 + mirrors):
        return GiveUp(message("failure.again", error=failure.message))
    return None


def _backoff_level(task: Task, failure: Failure, *, counts: bool) -> int:
    """Return the number of failures that the task's own retry delay is based on; 1 gives the shortest delay.

    `counts` says whether this new failure counts towards `max_attempts`.
    """
    if _advanced(task, failure):
        return 1
    failures = (*task.failures, failure)
    if failure.kind is FailureKind.UNREACHABLE and unreached_origins(task, failure.code, failure.message):
        # The server's `Outage` has a growing delay for all its tasks, so the task usually needs none of its own. But each
        # answer ends that outage, even "busy". So if the server is busy and unreachable in turn, the task's delay must grow.
        problems = [f.kind for f in failures if f.kind in SERVER_PROBLEMS and 0 < failure.since <= f.at]
        was_busy_meanwhile = FailureKind.THROTTLED in problems
        return len(problems) if was_busy_meanwhile else 1
    if counts:
        return task.failed_attempts + 1
    return sum(f.kind is failure.kind for f in failures)


def backoff(failed_attempts: int, jitter: float, settings: ClusterSettings = DEFAULT_SETTINGS) -> int:
    """Return the delay in ms after the n-th failure: exponential, capped, with ±50 % jitter."""
    delay = min(_to_ms(settings.max_retry_delay), _to_ms(settings.retry_delay) << min(failed_attempts - 1, 16))
    factor = jitter if 0 <= jitter < 1 else 0.5  # The jitter comes from the log, so it may be anything, even NaN.
    return int(delay * (0.5 + factor))


def longest_backoff(settings: ClusterSettings) -> int:
    """Return the longest retry delay in ms that the cluster chooses by itself. A server may ask for a longer one."""
    return max(MIN_DELAY_MS, _to_ms(settings.max_retry_delay) * 3 // 2)


def _to_ms(seconds: float) -> int:
    """Convert a delay from seconds to ms, with a limit, because the value comes from the log and may even be NaN."""
    return round(seconds * 1000) if 0 <= seconds <= MAX_RETRY_AFTER_MS / 1000 else MAX_RETRY_AFTER_MS
