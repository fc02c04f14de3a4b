"""Classification of aria2 error codes, and retry decisions."""

import itertools
import math

import msgspec
import pytest

from ariacluster.domain.error_codes import CANNOT_RESUME, MAX_RETRY_AFTER_MS, MEANINGS, UNKNOWN, meaning_of
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Failure, FailureKind, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message, to_text
from ariacluster_node.state.retry import (
    CRASH_WINDOW_MS,
    MAX_OUTAGE_MS,
    MIN_DELAY_MS,
    MIN_PROGRESS,
    GiveUp,
    RetryAt,
    backoff,
    counts_as_attempt,
    next_attempt,
)
from ariacluster_node.state.retry import since as trouble_since

BASE_DELAY_MS, MAX_DELAY_MS = 2_000, 300_000

ORIGIN, NODE, LOST, LINK, CONTENT, THROTTLED, UNREACHABLE = (
    FailureKind.ORIGIN,
    FailureKind.NODE,
    FailureKind.LOST,
    FailureKind.LINK,
    FailureKind.CONTENT,
    FailureKind.THROTTLED,
    FailureKind.UNREACHABLE,
)


@pytest.mark.parametrize(
    ("code", "message", "kind", "retryable"),
    [
        (1, "", ORIGIN, True),
        (2, "", ORIGIN, True),
        (3, "Resource not found", LINK, False),
        (9, "No space left on device", NODE, True),
        (1, "Got EOF from the server.", ORIGIN, True),
        (102, "", UNREACHABLE, True),
        (105, "", UNREACHABLE, True),
        (106, "", UNREACHABLE, True),
        (115, "", UNREACHABLE, True),
        (107, "", LINK, False),
        (19, "Could not resolve host", UNREACHABLE, True),
        (29, "", THROTTLED, True),
        (24, "Authorization failed.", LINK, False),
        (9, "status=404 is part of some path", NODE, True),
        (32, "", CONTENT, True),
        (28, "", CONTENT, False),
        (0, "", ORIGIN, True),
        (-7, "", ORIGIN, True),
        (4711, "what is this", ORIGIN, True),
    ],
)
def test_cause(code: int, message: str, kind: FailureKind, retryable: bool) -> None:
    meaning = meaning_of(code, message)
    assert (meaning.kind, meaning.retryable) == (kind, retryable)


def test_unknown_codes_are_retried() -> None:
    assert meaning_of(30, "") is UNKNOWN


@pytest.mark.parametrize("code", sorted(MEANINGS))
def test_every_cause_has_a_message(code: int) -> None:
    sentence = to_text(MEANINGS[code].message)
    assert sentence[0].isupper() or sentence.startswith("aria2")
    assert sentence.endswith(".")
    assert len(sentence) < 120


def test_data_is_discarded_only_if_unusable() -> None:
    assert {code for code, meaning in MEANINGS.items() if meaning.restart} == {8, 10, 32, 104, 108}


@pytest.mark.parametrize(
    ("failed_attempts", "jitter", "delay"),
    [
        (1, 0.5, 2_000),
        (1, 0.0, 1_000),
        (1, 0.999, 2_998),
        (2, 0.5, 4_000),
        (3, 0.5, 8_000),
        (8, 0.5, 256_000),
        (9, 0.5, 300_000),
        (1000, 0.5, 300_000),
    ],
)
def test_backoff_doubles_with_jitter(failed_attempts: int, jitter: float, delay: int) -> None:
    assert backoff(failed_attempts, jitter) == delay
    assert BASE_DELAY_MS // 2 <= backoff(failed_attempts, 0.0) <= delay <= MAX_DELAY_MS * 1.5


@pytest.mark.parametrize("jitter", [math.nan, math.inf, -math.inf, -0.1, 1.0, 1e300])
def test_invalid_jitter_counts_as_the_midpoint(jitter: float) -> None:
    assert backoff(1, jitter) == backoff(1, 0.5)


def failure(kind: FailureKind = ORIGIN, node: str = "a", at: int = 10_000, **more: int) -> Failure:
    return Failure(attempt=1, node=node, at=at, kind=kind, message="It broke.", **more)


def test_delays_come_from_the_settings() -> None:
    policy = ClusterSettings(retry_delay=0.5, max_retry_delay=3)
    assert [backoff(failed_attempts, 0.5, policy) for failed_attempts in (1, 2, 3, 4, 99)] == [
        500,
        1_000,
        2_000,
        3_000,
        3_000,
    ]
    assert backoff(3, 0.5, ClusterSettings(retry_delay=0)) == 0


@pytest.mark.parametrize("seconds", [float("nan"), float("inf"), -1.0])
def test_backoff_accepts_any_delay_in_the_log(seconds: float) -> None:
    assert backoff(1, 0.5, ClusterSettings(retry_delay=seconds)) == MAX_DELAY_MS
    assert backoff(1, 0.5, ClusterSettings(max_retry_delay=seconds)) == BASE_DELAY_MS


def test_max_attempts_defaults_to_the_setting() -> None:
    for own, cluster, given_up in ((0, 5, False), (0, 1, True), (1, 5, True), (2, 1, False)):
        verdict = next_attempt(
            task(max_attempts=own), failure(), True, 0.5, settings=ClusterSettings(max_attempts=cluster)
        )
        assert isinstance(verdict, GiveUp) == given_up, (own, cluster)


def task(*failures: Failure, max_attempts: int = 5) -> Task:
    failed_attempts = sum(one.kind not in (LOST, THROTTLED, UNREACHABLE) for one in failures)
    spec = TaskSpec(urls=("http://one/f",), max_attempts=max_attempts)
    return Task(
        id="t",
        spec=spec,
        seq=1,
        attempt=1,
        node="a",
        failures=failures,
        failed_attempts=failed_attempts,
        created_at=0,
        updated_at=0,
    )


def lost(node: str) -> Failure:
    message = f"Released: {node} has not responded for 20 s."
    return Failure(attempt=1, node=node, at=10_000, kind=LOST, message=message, ran=7_000)


PERMANENT = GiveUp("It broke.")


@pytest.mark.parametrize(
    ("row", "newest", "retryable", "verdict"),
    [
        (task(), failure(), True, RetryAt(12_000)),
        (task(failure()), failure(), True, RetryAt(14_000)),
        (task(), failure(), False, PERMANENT),
        (task(), failure(LINK), False, PERMANENT),
        (task(max_attempts=1), failure(), True, PERMANENT),
        (task(*4 * [failure()]), failure(), True, GiveUp(message("failure.times", n=5, error="It broke."))),
        (task(failure(NODE, "a"), failure(NODE, "b")), failure(NODE, "b"), True, RetryAt(18_000)),
        (
            task(failure(NODE, "a"), failure(NODE, "b")),
            failure(NODE, "c"),
            True,
            GiveUp(message("failure.on_nodes", n=3, error="It broke.")),
        ),
        (task(), failure(CONTENT), True, RetryAt(12_000)),
        (task(failure(CONTENT)), failure(CONTENT), True, GiveUp(message("failure.again", error="It broke."))),
        (task(failure(CONTENT)), failure(ORIGIN), True, RetryAt(14_000)),
        # A lost node doesn't count as an attempt.
        (task(), failure(LOST), True, RetryAt(11_000)),
        (task(max_attempts=1), failure(LOST), True, RetryAt(11_000)),
        (task(failure(LOST, "a"), failure(LOST, "b")), failure(LOST, "c"), True, RetryAt(11_000)),
        (task(failure(LOST, "a"), failure(LOST, "b")), failure(NODE, "c"), True, RetryAt(12_000)),
        (task(*16 * [failure(LOST)], max_attempts=2), failure(), True, RetryAt(12_000)),
        # Throttling is not the node's fault.
        (task(failure(NODE, "a"), failure(NODE, "b")), failure(THROTTLED, "c"), True, RetryAt(12_000)),
        (task(failure(THROTTLED, "a"), failure(THROTTLED, "b")), failure(NODE, "c"), True, RetryAt(12_000)),
        # Neither is a busy or unreachable server: it uses no attempt on any node.
        (task(max_attempts=1), failure(THROTTLED), True, RetryAt(12_000)),
        (task(max_attempts=1), failure(UNREACHABLE), True, RetryAt(12_000)),
        (task(*[failure(UNREACHABLE, n) for n in "abcdefgh"]), failure(UNREACHABLE, "i"), True, RetryAt(12_000)),
        (task(failure(ORIGIN, "a"), failure(ORIGIN, "b")), failure(ORIGIN, "c"), True, RetryAt(18_000)),
        # A task that crashes nodes: three were lost soon after it started.
        (task(lost("a"), lost("b")), lost("b"), True, RetryAt(11_000)),
        (task(lost("a"), lost("b")), failure(LOST, "c"), True, RetryAt(11_000)),
        (task(lost("a"), lost("b")), failure(LOST, "c", ran=CRASH_WINDOW_MS), True, RetryAt(11_000)),
        (
            task(lost("a"), failure(), lost("b")),
            failure(LOST, "c", ran=CRASH_WINDOW_MS - 1),
            True,
            GiveUp(
                message(
                    "failure.nodes_lost",
                    n=3,
                    attempts=[
                        message("failure.lost_attempt", reason=lost("a").message, seconds=7),
                        message("failure.lost_attempt", reason=lost("b").message, seconds=7),
                        message("failure.lost_attempt", reason="It broke.", seconds=300),
                    ],
                )
            ),
        ),
    ],
)
def test_failure_is_retried_or_ends_the_task(
    row: Task, newest: Failure, retryable: bool, verdict: RetryAt | GiveUp
) -> None:
    assert next_attempt(row, newest, retryable, 0.5) == verdict


STUCK = failure(code=CANNOT_RESUME)


@pytest.mark.parametrize(
    ("row", "newest", "counted"),
    [
        (task(), failure(), True),
        (task(), failure(NODE), True),
        (task(), failure(LOST), False),
        (task(), failure(THROTTLED), False),
        (task(), failure(UNREACHABLE), False),
        # Restarting because the server can't resume: only once in a row.
        (task(), STUCK, False),
        (task(STUCK), STUCK, True),
        (task(STUCK, failure()), STUCK, False),
        # An attempt that got further than all before it.
        (task(), failure(fetched=MIN_PROGRESS), False),
        (task(failure(fetched=MIN_PROGRESS)), failure(fetched=MIN_PROGRESS), True),
        (task(STUCK, failure(fetched=MIN_PROGRESS)), failure(fetched=2 * MIN_PROGRESS), False),
        (task(), failure(NODE, fetched=MIN_PROGRESS), True),
        (task(), failure(CONTENT, fetched=MIN_PROGRESS), True),
    ],
)
def test_counted_attempts(row: Task, newest: Failure, counted: bool) -> None:
    assert counts_as_attempt(row, newest) is counted


@pytest.mark.parametrize(("kind", "days"), [(THROTTLED, 1), (UNREACHABLE, 3)])
def test_server_problem_fails_the_task_after_days(kind: FailureKind, days: int) -> None:
    late = failure(kind, at=days * MAX_OUTAGE_MS + 1, since=2)
    assert isinstance(next_attempt(task(), late, True, 0.5), RetryAt)
    assert next_attempt(task(), failure(kind, at=days * MAX_OUTAGE_MS + 2, since=2), True, 0.5) == GiveUp(
        message("failure.hours", hours=24 * days, error="It broke.")
    )


def test_server_that_is_busy_after_its_reboot_is_asked_again_soon() -> None:
    row = task(*13 * [failure(UNREACHABLE, at=2_000, since=2_000)])
    assert next_attempt(row, failure(THROTTLED, at=40_000, since=2_000), True, 0.5) == RetryAt(40_000 + BASE_DELAY_MS)


def test_outage_lasts_until_progress_or_until_retries_stop() -> None:
    row = task(failure(THROTTLED, at=5_000, since=2_000, fetched=7))
    assert trouble_since(row, UNREACHABLE, 9_000, 7) == 2_000
    assert trouble_since(row, UNREACHABLE, 9_000, 7 + MIN_PROGRESS) == 9_000
    assert trouble_since(row, UNREACHABLE, 9_000_000, 7) == 9_000_000, "it was paused meanwhile"
    assert trouble_since(row, ORIGIN, 9_000, 7) == 0
    assert trouble_since(task(), THROTTLED, 9_000, 0) == 9_000


@pytest.mark.parametrize(
    ("wanted", "waits"),
    [(1, 300_000), (310_000, 310_000), (MAX_RETRY_AFTER_MS + 1, MAX_RETRY_AFTER_MS), (10**18, 86_400_000)],
)
def test_retry_after_is_honored_up_to_a_day(wanted: int, waits: int) -> None:
    row = task(*9 * [failure(THROTTLED)], max_attempts=1)
    assert next_attempt(row, failure(THROTTLED), True, 0.5, wanted) == RetryAt(10_000 + waits)


def test_short_retry_after_still_backs_off() -> None:
    waits = [
        next_attempt(task(*n * [failure(THROTTLED)]), failure(THROTTLED), True, 0.5, 1_000).not_before - 10_000
        for n in range(4)
    ]
    assert waits == [2_000, 4_000, 8_000, 16_000]
    others = task(*3 * [failure(LOST)])
    assert next_attempt(others, failure(THROTTLED), True, 0.5, 1_000) == RetryAt(12_000), "other failures do not count"


def test_broken_transfers_without_ranges_end_after_max_attempts() -> None:
    row, waits = task(max_attempts=3), []
    while isinstance(verdict := next_attempt(row, STUCK, True, 0.5), RetryAt):
        waits.append(verdict.not_before - STUCK.at)
        failed_attempts = row.failed_attempts + counts_as_attempt(row, STUCK)
        row = msgspec.structs.replace(row, failures=(*row.failures, STUCK), failed_attempts=failed_attempts)
    assert waits == [2_000, 2_000, 4_000]


@pytest.mark.parametrize("policy", [ClusterSettings(), ClusterSettings(retry_delay=0, max_retry_delay=0)])
@pytest.mark.parametrize("kind", FailureKind)
def test_every_retry_has_a_delay(kind: FailureKind, policy: ClusterSettings) -> None:
    for code, fetched in itertools.product([*MEANINGS, 0, 30], (0, 9 * MIN_PROGRESS)):
        for row in (task(), task(failure(kind, code=code)), task(failure(fetched=MIN_PROGRESS))):
            verdict = next_attempt(row, failure(kind, code=code, fetched=fetched), True, 0.0, settings=policy)
            assert isinstance(verdict, GiveUp) or verdict.not_before >= 10_000 + MIN_DELAY_MS, (code, fetched)


def test_retry_after_applies_only_to_throttling() -> None:
    assert next_attempt(task(), failure(), True, 0.5, 60_000) == RetryAt(12_000)


def test_wrong_sftp_password_is_not_retried() -> None:
    assert not meaning_of(1, "SSH authentication failure: Authentication failed (username/password)").retryable


def test_file_in_use_is_tried_again_soon_however_long_it_was_open() -> None:
    in_use = failure(FailureKind.IN_USE)
    waiting = msgspec.structs.replace(task(*[in_use] * 16), failed_attempts=0)
    assert next_attempt(waiting, in_use, True, 0.99) == RetryAt(in_use.at + 15_000)
