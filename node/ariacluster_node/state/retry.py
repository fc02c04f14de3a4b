"""Classify the error codes of aria2 and the gateway, and decide whether and when a failed attempt is retried.

Source of the codes: aria2 manual, "EXIT STATUS". `scheduler.placement` decides where the next attempt runs.
"""

from typing import Any, NamedTuple

from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Failure, FailureKind, Task, TaskState
from ariacluster.messages import message, parse
from ariacluster_node.state.origin_servers import BACKOFF_RESET_MS, number_option, origins_of

MAX_NODES = 3
"""Different nodes on which a task may fail before the task itself is considered the cause."""

MAX_CRASHING_ATTEMPTS = 2
"""Attempts in which a task may crash aria2, which stops all downloads of a node. It keeps its partial data, because the node
may be the cause: a stalled disk looks the same."""

MAX_CONTENT_FAILURES = 2
"""A wrong checksum is retried once, because the file may have changed during the download, and with each mirror by itself."""

CRASH_WINDOW_MS = 5 * 60_000
"""A node that is lost this soon after it started a task may have been crashed by it."""

MAX_RETRY_AFTER_MS = 24 * 3_600_000
"""Longest wait that an origin can ask for."""

MAX_OUTAGE_MS = 24 * 3_600_000
"""How long tasks are retried while their server is busy."""

MAX_UNREACHABLE_MS = 3 * MAX_OUTAGE_MS
"""How long they are retried while it is unreachable: a weekend without internet. A wrong host name looks the same."""

MIN_DELAY_MS = 1_000
"""Shortest delay before any retry, whatever the settings say."""

MIN_PROGRESS = 1_048_576
"""Bytes that an attempt must get further than all before it for its failure not to count: aria2's smallest piece
size."""

ARIA2_TRIES = 5
"""aria2's default of `max-tries`."""

DEFAULT_SETTINGS = ClusterSettings()

UNKNOWN_ERROR, TIMEOUT, NOT_FOUND, CANNOT_RESUME, DISK_FULL, IO_ERROR, UNKNOWN_HOST, BAD_METALINK = (
    1,
    2,
    3,
    8,
    9,
    17,
    19,
    20,
)
BAD_RESPONSE, REDIRECT_LOOP, LOGIN_FAILED, BAD_TORRENT, BAD_OPTION, OVERLOADED, WRONG_CHECKSUM = (
    22,
    23,
    24,
    25,
    28,
    29,
    32,
)
"""Codes of aria2. The node also uses them for errors that it finds itself."""

LOCAL_SERVER, NO_CONNECTION, UNTRUSTED_CERTIFICATE, TLS_MISMATCH, WEB_PAGE = 100, 102, 105, 106, 107
"""Codes of the gateway: the server is on this machine, can't be reached, has a certificate that is not trusted, shares no
TLS version with the node, or sends a web page instead of the file."""

UNFINISHED = 7
"""aria2's code for a download that it has stopped: when it exits, or after `bt-stop-timeout`."""

SAME_TORRENT = 12
"""aria2's code for a second download with the same info hash."""

FTP_REFUSED, NEEDS_FTPS = 21, 109
"""aria2's code for most refusals of an FTP server, and the gateway's if it demands TLS."""

RANGE_MISMATCH, FILE_CHANGED = 104, 108
"""Codes of the gateway: the server has sent two versions of the file in one attempt, or another one than in the last."""

FILE_SYSTEM_LIMIT = 110
"""Not a code of aria2: the node's file system refuses the size or the name of a file."""

WHOLE_PAGE = 111
"""Not a code of aria2: the complete file looks like an error page. The node keeps it, in case the user wants it."""

WRONG_SIZE = 112
"""Code of the gateway: a response has another size than the listing of its folder says. The partial file may still be good."""

GOT_INDEX = "failure.folder_link"
"""Message code for `WHOLE_PAGE` if the page is the index of a folder."""

GOT_LOGIN_PAGE = "failure.login_page"
"""Message code for `WHOLE_PAGE` if the page asks for a login."""

CRASHED_ARIA2 = "failure.crashes"
"""Message code of an attempt that crashed aria2. Its error code is 0, like that of all other faults of a node."""


class Cause(NamedTuple):
    """Meaning of an aria2 error: who is at fault, whether a retry can help, and the message for users (see `messages`)."""

    kind: FailureKind
    retryable: bool
    message: str
    restart: bool = False
    """The partial data cannot be used by the next attempt."""


O, N, L, C = FailureKind.ORIGIN, FailureKind.NODE, FailureKind.LINK, FailureKind.CONTENT  # noqa: E741
T, U = FailureKind.THROTTLED, FailureKind.UNREACHABLE

SERVER_PROBLEMS = frozenset({T, U})
"""Server problems that say nothing about the file or the node: they do not count as failed attempts and end only after
`MAX_OUTAGE_MS` or `MAX_UNREACHABLE_MS`."""

CAUSES: dict[int, Cause] = {
    UNKNOWN_ERROR: Cause(O, True, "failure.connection"),
    TIMEOUT: Cause(O, True, "failure.timeout"),
    NOT_FOUND: Cause(L, False, "failure.not_found"),
    4: Cause(L, False, "failure.not_found"),
    5: Cause(O, True, "failure.too_slow"),
    6: Cause(O, True, "failure.network"),
    UNFINISHED: Cause(N, True, "failure.aria2_stopped"),
    CANNOT_RESUME: Cause(O, True, "failure.no_resume", restart=True),
    DISK_FULL: Cause(N, True, "failure.disk_full"),
    10: Cause(C, True, "failure.partial_mismatch", restart=True),
    11: Cause(N, True, "failure.same_file"),
    SAME_TORRENT: Cause(N, True, "failure.same_torrent"),
    13: Cause(N, True, "failure.file_exists"),
    14: Cause(N, True, "failure.rename"),
    15: Cause(N, True, "failure.open"),
    16: Cause(N, True, "failure.create"),
    IO_ERROR: Cause(N, True, "failure.read_write"),
    18: Cause(N, True, "failure.folder"),
    UNKNOWN_HOST: Cause(U, True, "failure.server_name"),
    BAD_METALINK: Cause(C, False, "failure.metalink"),
    FTP_REFUSED: Cause(O, True, "failure.ftp"),
    BAD_RESPONSE: Cause(O, True, "failure.response"),
    REDIRECT_LOOP: Cause(L, False, "failure.redirects"),
    LOGIN_FAILED: Cause(L, False, "failure.login"),
    BAD_TORRENT: Cause(C, False, "failure.torrent"),
    26: Cause(C, False, "failure.torrent_damaged"),
    27: Cause(C, False, "failure.magnet"),
    BAD_OPTION: Cause(C, False, "failure.option"),
    OVERLOADED: Cause(T, True, "failure.overloaded"),
    31: Cause(N, True, "failure.removed"),
    WRONG_CHECKSUM: Cause(C, True, "failure.checksum", restart=True),
    FILE_SYSTEM_LIMIT: Cause(N, True, "failure.file_system_limit"),
    RANGE_MISMATCH: Cause(O, True, "failure.range_mismatch", restart=True),
    FILE_CHANGED: Cause(O, True, "failure.partial_mismatch", restart=True),
    LOCAL_SERVER: Cause(L, False, "failure.local_server"),
    UNTRUSTED_CERTIFICATE: Cause(O, False, "failure.certificate"),
    TLS_MISMATCH: Cause(O, True, "failure.tls"),
    NEEDS_FTPS: Cause(L, False, "failure.ftps"),
    WEB_PAGE: Cause(L, False, "failure.refused_link"),
    WHOLE_PAGE: Cause(L, False, "failure.refused_link"),
    WRONG_SIZE: Cause(C, False, "failure.unknown"),
    NO_CONNECTION: Cause(U, True, "failure.unreachable"),
}

UNKNOWN = Cause(O, True, "failure.unknown")


def cause(code: int, text: str) -> Cause:
    """Return the meaning of an error code. `text`: aria2's message, because it has no code for a refused SFTP login
    and for the dry run of a torrent."""
    if code == UNKNOWN_ERROR and text.startswith("SSH authentication failure"):
        return CAUSES[LOGIN_FAILED]
    if code == UNKNOWN_ERROR and "BitTorrent download in dry-run" in text:
        return CAUSES[BAD_OPTION]
    return CAUSES.get(code, UNKNOWN)


def details_of(text: str) -> dict[str, Any]:
    """Return the values in the message of a failure and in the errors that it quotes, such as `host` and `status`."""
    details: dict[str, Any] = {}
    while parsed := parse(text):
        details |= parsed[1]
        text = str(parsed[1].get("error", ""))
    return details


def final_failure(task: Task) -> Failure | None:
    """Return the failure that has ended the task, if it has failed."""
    return task.failures[-1] if task.state is TaskState.FAILED and task.failures else None


def is_folder_link(task: Task) -> bool:
    """Return whether the task failed because its link leads to a folder."""
    return (last := final_failure(task)) is not None and last.message == GOT_INDEX


def needs_login(task: Task) -> bool:
    """Return whether the task failed because its login is missing or wrong."""
    text = last.message if (last := final_failure(task)) else ""
    is_refused = details_of(text).get("error", text) in ("failure.login", "failure.ftp_login")
    return is_refused or text.startswith(GOT_LOGIN_PAGE)


def login_host(task: Task) -> str | None:
    """Return the other host that asks for the task's login, if that is why it failed."""
    parsed = parse(last.message) if (last := final_failure(task)) else None
    if parsed and parsed[0] == "failure.redirected":
        parsed = parse(str(parsed[1].get("error")))
    return str(parsed[1].get("host", "")) if parsed and parsed[0] == "failure.login_host" else None


def counts_tries(task: Task, fetched: int = 0) -> bool:
    """Return whether every failed attempt counts, as aria2's clients expect: they try another source only after an error.

    A download that has bytes is worth waiting for, unless its client has set `max-tries`. `fetched`: by the running attempt.
    """
    if not task.spec.from_rpc:
        return False
    if "max-tries" in task.spec.options:
        return number_option(task.spec, "max-tries") > 0
    return not (fetched or task.checkpoint or (task.data_node and any(f.fetched for f in task.failures)))


def connection_failure(task: Task) -> Failure | None:
    """Return the task's last failure if it got no connection to its server, and so waits for it without using up attempts."""
    # A torrent can go on with its peers alone.
    if not task.failures or task.torrent or counts_tries(task):
        return None
    last = task.failures[-1]
    return last if last.kind is FailureKind.UNREACHABLE and last.code in (UNKNOWN_HOST, NO_CONNECTION) else None


def is_unknown_host(error: str) -> bool:
    """Return whether the message, or an error that it quotes, says that the server's name was not found."""
    while parsed := parse(error):
        if parsed[0] in ("failure.lookup", "failure.server_name"):
            return True
        error = str(parsed[1].get("error", ""))
    return False


def max_attempts(task: Task, settings: ClusterSettings) -> int:
    """Return after how many failures the task gives up; see `counts_as_attempt`."""
    return task.spec.max_attempts or _client_option(task, "max-tries") or settings.max_attempts


def not_found_left(task: Task) -> int | None:
    """Return how many more answers of "not found" reach `max-file-not-found`; None without that option."""
    limit = _client_option(task, "max-file-not-found")
    return limit - sum(f.code == NOT_FOUND for f in task.failures) if limit else None


def try_options(task: Task) -> dict[str, str]:
    """Return the options that keep aria2's own retries from multiplying those of a task that counts its tries.

    The first attempt may reconnect at once if its transfer breaks, because the link may work only once.
    """
    if not counts_tries(task):
        return {}
    may_reconnect = not (task.failures or _client_option(task, "retry-wait"))
    tries = min(number_option(task.spec, "max-tries", ARIA2_TRIES), ARIA2_TRIES) if may_reconnect else 1
    return {"max-tries": str(tries), "retry-wait": "0", "max-file-not-found": "0"}


def _client_option(task: Task, name: str) -> int:
    """Return an option for retries, or 0. For other tasks than those of aria2's clients, it applies within each attempt."""
    return number_option(task.spec, name) if task.spec.from_rpc else 0


def mirror_to_try(task: Task) -> str | None:
    """Return the link to use alone after a wrong checksum: one of the mirrors may have another file, or mix up the parts that
    several connections request. None if the task can use all of them."""
    wrong = sum(failure.code == WRONG_CHECKSUM for failure in task.failures)
    urls = () if task.spec.document else task.spec.urls
    return urls[(wrong - 1) % len(urls)] if wrong and urls else None


def connection_options(task: Task) -> dict[str, str]:
    """Return the options of aria2 that lower the task's connections because of its earlier failures."""
    if mirror_to_try(task):
        return {"split": "1", "max-connection-per-server": "1"}
    if task.document and task.failures and task.failures[-1].code == CANNOT_RESUME:
        # aria2 knows the sizes from the document, and so asks for ranges without testing whether the server has them.
        return {"split": "1"}
    return {"max-connection-per-server": "1"} if _had_range_mismatch(task) else {}


def _had_range_mismatch(task: Task) -> bool:
    """Return whether the task may use only one connection per server, because several got different content."""
    return any(failure.code == RANGE_MISMATCH for failure in task.failures)


def counts_as_attempt(task: Task, failure: Failure) -> bool:
    """Return whether the failure counts towards `max_attempts`.

    Lost nodes and busy or unreachable servers do not count. Neither do failures of the origin if the attempt got
    further than all before it, nor the first of consecutive ones that could not resume, nor the first range mismatch.
    With `counts_tries`, only lost nodes and attempts that got any further do not count.
    """
    if failure.kind is FailureKind.LOST:
        return False
    if counts_tries(task, failure.fetched):
        if failure.message == "failure.undelivered":  # only the first such attempt has got further than the others
            return any(f.message == failure.message for f in task.failures)
        return failure.kind is FailureKind.CONTENT or not _advanced(task, failure, by=1)
    if failure.kind in SERVER_PROBLEMS:
        return False
    if failure.kind is not FailureKind.ORIGIN:
        return True
    if failure.code == RANGE_MISMATCH:
        return _had_range_mismatch(task)
    earlier = [f.code for f in task.failures if f.kind not in SERVER_PROBLEMS]  # else the two could alternate forever
    once = failure.code == CANNOT_RESUME and earlier[-1:] != [CANNOT_RESUME]
    return not (once or _advanced(task, failure))


def has_new_files(task: Task, fetched: int) -> bool:
    """Return whether the attempt of a group has got further than all before it. Its files may be tiny, so any byte counts."""
    return task.listing is not None and fetched > max((f.fetched for f in task.failures), default=0)


def _advanced(task: Task, failure: Failure, by: int = MIN_PROGRESS) -> bool:
    if task.listing:
        return has_new_files(task, failure.fetched)
    return failure.fetched >= max((f.fetched for f in task.failures), default=0) + by


def since(task: Task, kind: FailureKind, at: int, fetched: int, settings: ClusterSettings = DEFAULT_SETTINGS) -> int:
    """Return when the current server problem began (ms), or 0 for other kinds of failures."""
    if kind not in SERVER_PROBLEMS:
        return 0
    last = task.failures[-1] if task.failures else None
    if last is None or not last.since or fetched >= last.fetched + MIN_PROGRESS or has_new_files(task, fetched):
        return at
    # After a long break, for example while the task was paused, the time starts again.
    longest_break = 2 * _to_ms(settings.max_retry_delay) + BACKOFF_RESET_MS
    return last.since if at <= max(task.not_before, last.at) + longest_break else at


class RetryAt(NamedTuple):
    """Retry, but not before this time (ms)."""

    not_before: int


class GiveUp(NamedTuple):
    """Fail the task; `reason` is a message for users."""

    reason: str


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
    """Decide what follows `failure`, which is not yet in `task.failures`.

    `retry_after`: delay in ms that the origin asked for, 0 if none. `silent_ms`: how long the node had been silent
    when the attempt was released. Every retry passes through here, so none starts without a delay.
    """
    failures = (*task.failures, failure)
    if not retryable:
        return GiveUp(failure.message)
    if failure.code == UNFINISHED and not failure.fetched and (seconds := _client_option(task, "bt-stop-timeout")):
        return GiveUp(message("failure.dead_torrent", seconds=seconds))  # each retry would make its client wait again
    if sum((f.node, f.code) == (failure.node, FILE_SYSTEM_LIMIT) for f in failures) > 1:
        return GiveUp(failure.message)  # the retry has found no other node
    if sum(f.message.startswith(f"{CRASHED_ARIA2} ") for f in failures) >= MAX_CRASHING_ATTEMPTS:
        return GiveUp(failure.message)
    if len(crashed := {f.node: f for f in failures if 0 <= f.ran < CRASH_WINDOW_MS}) >= MAX_NODES:
        attempts = [
            message("failure.lost_attempt", reason=f.message, seconds=round(f.ran / 1000)) for f in crashed.values()
        ]
        return GiveUp(message("failure.nodes_lost", n=len(crashed), attempts=attempts))
    if len(nodes := {f.node for f in failures if f.kind is FailureKind.NODE}) >= MAX_NODES:
        return GiveUp(message("failure.on_nodes", n=len(nodes), error=failure.message))
    mirrors = len(task.spec.urls) if failure.code == WRONG_CHECKSUM else 0
    if sum(f.kind is FailureKind.CONTENT for f in failures) >= max(MAX_CONTENT_FAILURES, 1 + mirrors):
        return GiveUp(message("failure.again", error=failure.message))
    requested_delay = min(retry_after, MAX_RETRY_AFTER_MS) if failure.kind is FailureKind.THROTTLED else 0
    longest_wait = MAX_UNREACHABLE_MS if failure.kind is FailureKind.UNREACHABLE else MAX_OUTAGE_MS + requested_delay
    if failure.since and failure.at - failure.since >= longest_wait:
        hours = (failure.at - failure.since) // 3_600_000
        return GiveUp(message("failure.hours", hours=hours, error=failure.message))
    counts = counts_as_attempt(task, failure)
    failed_attempts = task.failed_attempts + counts
    if counts and failed_attempts >= max_attempts(task, settings):
        repeated = message("failure.times", n=failed_attempts, error=failure.message)
        return GiveUp(failure.message if failed_attempts == 1 else repeated)
    similar_failures = failed_attempts if counts else sum(f.kind is failure.kind for f in failures)
    if failure.kind is FailureKind.LOST:
        return RetryAt(failure.at + max(0, MIN_DELAY_MS - max(0, silent_ms)))
    if _advanced(task, failure):
        similar_failures = 1
    elif failure.kind is FailureKind.UNREACHABLE and origins_of(task.spec):
        # The delay grows for all tasks of the server together, unless answers of "busy" keep ending its `Outage`.
        problems = [f.kind for f in failures if f.kind in SERVER_PROBLEMS and 0 < failure.since <= f.at]
        similar_failures = len(problems) if FailureKind.THROTTLED in problems else 1
    wait = 1000 * _client_option(task, "retry-wait")
    if counts_tries(task, failure.fetched):
        # Its client waits for the result, so the delay grows only beyond the usual number of tries.
        wait = wait or backoff(max(1, failed_attempts - ARIA2_TRIES), jitter, settings)
    else:
        wait = max(wait, backoff(similar_failures, jitter, settings))
    return RetryAt(failure.at + max(MIN_DELAY_MS, requested_delay, wait))


def backoff(failed_attempts: int, jitter: float, settings: ClusterSettings = DEFAULT_SETTINGS) -> int:
    """Return the delay in ms after the n-th failure: exponential, capped, with ±50 % jitter."""
    delay = min(_to_ms(settings.max_retry_delay), _to_ms(settings.retry_delay) << min(failed_attempts - 1, 16))
    factor = jitter if 0 <= jitter < 1 else 0.5  # from the log, so it may be NaN
    return int(delay * (0.5 + factor))


def longest_backoff(settings: ClusterSettings) -> int:
    """Return the longest delay in ms, unless a server asks for more."""
    return max(MIN_DELAY_MS, _to_ms(settings.max_retry_delay) * 3 // 2)


def _to_ms(seconds: float) -> int:
    """Return the milliseconds, limited because the value comes from the log and may even be NaN."""
    return round(seconds * 1000) if 0 <= seconds <= MAX_RETRY_AFTER_MS / 1000 else MAX_RETRY_AFTER_MS
