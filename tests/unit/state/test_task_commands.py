"""Effects of commands on a task's data node, size and queue position, and on origin holds."""

import msgspec
import pytest

from ariacluster.domain.member import Member
from ariacluster.domain.task import CopyJob, FailureKind, Result, Task, TaskState, name_of
from ariacluster.domain.task_spec import Document, Priority, TaskSpec, spec_hash, spec_size
from ariacluster.messages import message, to_text
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    Edit,
    Fail,
    HandoffDone,
    Move,
    Outcome,
    Pause,
    Proposal,
    Refusal,
    Register,
    Release,
    Relink,
    Resume,
    Retry,
    SetFileInfo,
    Start,
    Submit,
    UseSpare,
    WantCopy,
    Withdraw,
)
from ariacluster_node.state.handlers import task_handlers
from ariacluster_node.state.handlers.failure_handlers import MAX_HOLD_MS
from ariacluster_node.state.origin_servers import BACKOFF_RESET_MS, Hold, hash_links
from ariacluster_node.state.queue import AGE_MS
from ariacluster_node.state.state_machine import apply

SPEC = TaskSpec(urls=("http://one/f", "https://two:8443/f"), headers=("A: b",), max_attempts=9)
RESULT = Result(total_bytes=7, file_count=1)
P, Q, D = TaskState.PENDING, TaskState.QUEUED, TaskState.DOWNLOADING
HOUR = 3_600_000


class Life:
    """A state with three members and the task `t`, submitted at 1,000 ms."""

    def __init__(self, *commands: Command, spec: TaskSpec = SPEC) -> None:
        self.state = ClusterState()
        self.count = 0
        self.changes: tuple[Change, ...] = ()
        for name in "abc":
            self.commit(
                Register(Member(id=name, name=name, address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002"))
            )
        self.commit(Submit("t", spec), *commands)

    def commit(self, *commands: Command, at: int = 1_000) -> Outcome:
        """Apply the commands and return the last outcome. All earlier ones must succeed."""
        self.count += 1
        applied = apply(self.state, Proposal(id=f"p{self.count}", at=at, node="a", commands=commands))
        assert set(applied.outcomes[:-1]) <= {None}
        self.changes = applied.changes
        return applied.outcomes[-1]

    @property
    def row(self) -> Task:
        return self.state.tasks["t"]


def given(attempt: int, node: str, *, fetch: bool = False) -> Assign:
    return Assign("t", attempt, node, "because", transfer=fetch)


def moved(attempt: int, node: str, *, fetch: bool = False, idle: bool = False) -> Move:
    return Move("t", attempt, node, "better there", transfer=fetch, only_if_idle=idle)


def failed(
    attempt: int,
    code: int = 6,
    kind: FailureKind = FailureKind.ORIGIN,
    *,
    retry_after: int = 0,
    task: str = "t",
    message: str = "No.",
) -> Fail:
    return Fail(task, attempt, kind, code, message, 0.5, retry_after)


STARTED = (given(1, "a"), Start("t", 1, 100))
BACK = (*STARTED, Release("t", 1, "Lost."))
"""Pending, with data on `a`."""


# -- data node ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("commands", "state", "data_node", "holder"),
    [
        ((), P, None, None),
        ((given(1, "a"),), Q, None, None),
        (STARTED, D, "a", None),
        (BACK, P, "a", None),
        # reassigned: the data is fetched, abandoned, or already there
        ((*BACK, given(2, "b", fetch=True)), Q, "a", "a"),
        ((*BACK, given(2, "b")), Q, None, None),
        ((*BACK, given(2, "a")), Q, "a", None),
        ((*BACK, given(2, "a", fetch=True)), Q, "a", None),
        ((given(1, "a", fetch=True),), Q, None, None),
        # fetched, or started without it
        ((*BACK, given(2, "b", fetch=True), HandoffDone("t", 2)), Q, "b", None),
        ((*BACK, given(2, "b", fetch=True), Start("t", 2)), D, "b", None),
        ((*BACK, given(2, "b"), HandoffDone("t", 2)), Q, None, None),
        # during the transfer, the data node doesn't change
        ((*BACK, given(2, "b", fetch=True), Release("t", 2, "Lost.")), P, "a", None),
        ((*BACK, given(2, "b", fetch=True), failed(2)), P, "a", None),
        ((*BACK, given(2, "b", fetch=True), Pause("t")), TaskState.PAUSED, "a", None),
        ((*BACK, given(2, "b", fetch=True), moved(3, "c", fetch=True)), Q, "a", "a"),
        ((*BACK, given(2, "b", fetch=True), moved(3, "a")), Q, "a", None),
        ((*BACK, given(2, "b", fetch=True), moved(3, "c")), Q, None, None),
        # moved
        ((*STARTED, moved(2, "b", fetch=True)), Q, "a", "a"),
        ((*STARTED, moved(2, "b")), Q, None, None),
        ((given(1, "a"), moved(2, "b", fetch=True)), Q, None, None),
        ((moved(1, "b", fetch=True),), Q, None, None),
        ((*STARTED, moved(2, "b", fetch=True), HandoffDone("t", 2), moved(3, "c", fetch=True)), Q, "b", "b"),
        # a failed attempt keeps the data unless the data caused the failure
        ((*STARTED, failed(1)), P, "a", None),
        ((*STARTED, failed(1, 8)), P, None, None),
        ((*STARTED, failed(1, 10, FailureKind.CONTENT)), P, None, None),
        ((*STARTED, failed(1, 32, FailureKind.CONTENT)), P, None, None),
        ((*STARTED, failed(1, 24, FailureKind.LINK)), TaskState.FAILED, "a", None),
        # user actions
        ((*STARTED, Pause("t"), Resume("t")), P, "a", None),
        ((*STARTED, Cancel("t")), TaskState.CANCELED, None, None),
        ((*STARTED, Cancel("t"), Retry("t")), P, None, None),
        ((*STARTED, failed(1, 24, FailureKind.LINK), Retry("t")), P, "a", None),
        ((*STARTED, failed(1, 24, FailureKind.LINK), Relink("t", ("http://new/f",))), P, "a", None),
        ((*STARTED, Relink("t", ("http://new/f",))), P, "a", None),
        ((*STARTED, Complete("t", 1, RESULT)), TaskState.COMPLETED, None, None),
    ],
)
def test_data_node(commands: tuple[Command, ...], state: TaskState, data_node: str | None, holder: str | None) -> None:
    life = Life()
    if commands:
        assert life.commit(*commands) is None
    assert (life.row.state, life.row.data_node, life.row.holder) == (state, data_node, holder)


def test_only_the_current_attempt_completes_a_handoff_and_only_once() -> None:
    life = Life(*BACK, given(2, "b", fetch=True))
    stale = life.commit(HandoffDone("t", 1))
    assert isinstance(stale, Refusal)
    assert stale.code == "stale_attempt"
    assert life.commit(HandoffDone("t", 2), at=9_000) is None
    assert life.row.updated_at == 1_000, "it moved nowhere by that"
    assert life.commit(HandoffDone("t", 2)) is None
    assert life.changes == ()


# -- moving -------------------------------------------------------------------------------------------------------


def test_move_is_the_next_attempt_elsewhere() -> None:
    life = Life(*STARTED)
    assert life.commit(Move("t", 2, "b", "it waited", connections=3), at=7_000) is None
    row = life.row
    assert (row.state, row.attempt, row.node, row.connections, row.reason) == (Q, 2, "b", 3, "it waited")
    assert (row.updated_at, row.size, row.failed_attempts, row.failures) == (7_000, 100, 0, ())
    assert life.state.busy_nodes() == ["b"]
    stale = life.commit(Start("t", 1))
    assert isinstance(stale, Refusal), "the previous node is ignored"


def test_move_to_the_same_node_is_refused() -> None:
    life = Life(*STARTED)
    refusal = life.commit(moved(2, "a", fetch=True))
    assert refusal == Refusal("conflict", message("refused.same_node", id="t", name=name_of(life.state.tasks["t"])))
    assert life.commit(Pause("t"), Resume("t"), moved(2, "a")) is None, "it was there, but is not now"


def test_move_of_an_idle_task_is_refused_once_it_has_started() -> None:
    life = Life(given(1, "a"))
    assert life.commit(moved(2, "b", idle=True), Start("t", 2)) is None
    refusal = life.commit(moved(3, "c", idle=True))
    assert isinstance(refusal, Refusal)
    assert (refusal.code, life.row.node) == ("invalid_transition", "b")


def test_moving_a_pending_task_ends_its_delay() -> None:
    life = Life(given(1, "a"), failed(1))
    assert life.row.not_before > 1_000
    assert life.commit(moved(2, "b")) is None
    assert (life.row.state, life.row.not_before) == (Q, 0)


# -- file info ----------------------------------------------------------------------------------------------------


def test_probe_of_an_old_link_is_ignored() -> None:
    life = Life(SetFileInfo("t", 5, "old", hash_links(SPEC)))
    assert (life.row.size, life.row.validator) == (5, "old")
    life.commit(Relink("t", ("http://new/f",)))
    outcome = life.commit(SetFileInfo("t", 6, "old", hash_links(SPEC)))
    assert outcome == Refusal("conflict", message("refused.links_changed", id="t"))
    assert life.commit(SetFileInfo("t", 7, "new", hash_links(life.row.spec))) is None
    assert life.commit(SetFileInfo("t", 8)) is None, "whichever was asked"
    assert (life.row.size, life.row.validator) == (8, "new")


@pytest.mark.parametrize(("options", "is_kept"), [({"split": "2"}, True), ({"all-proxy": "http://proxy:1"}, False)])
def test_linked_document_with_passkey_is_not_used_with_a_new_proxy(options: dict[str, str], is_kept: bool) -> None:
    document = Document(kind="torrent", digest="0" * 64, name="film", has_secrets=True)
    life = Life(SetFileInfo("t", document=document))
    assert life.commit(Edit("t", msgspec.structs.replace(SPEC, options=options), spec_hash(SPEC))) is None
    assert life.row.document == (document if is_kept else None)


def test_retry_forgets_linked_metalink() -> None:
    life = Life(SetFileInfo("t", document=Document(kind="metalink", digest="0" * 64, name="film")), Cancel("t"))
    assert life.commit(Retry("t")) is None
    assert life.row.document is None


def test_probe_does_not_shorten_the_retry_delay() -> None:
    life = Life(given(1, "a"), failed(1))
    waits = life.row.not_before
    assert waits > 1_000
    life.commit(SetFileInfo("t", 5))
    assert (life.row.not_before, life.row.size) == (waits, 5)


def test_empty_probe_keeps_known_values() -> None:
    life = Life(SetFileInfo("t", 5, "v"))
    assert life.commit(SetFileInfo("t", 0, ""), SetFileInfo("t", -3)) is None
    assert life.changes == ()
    assert (life.row.size, life.row.validator) == (5, "v")


def test_size_from_aria2_wins_and_may_arrive_late() -> None:
    life = Life(SetFileInfo("t", 5), given(1, "a"))
    assert life.state.expected_bytes("a") == 5
    life.commit(Start("t", 1, 0))
    assert life.row.size == 5
    life.commit(Start("t", 1, 100), at=9_000)
    assert (life.row.size, life.row.updated_at, life.state.expected_bytes("a")) == (100, 1_000, 100)
    life.commit(Start("t", 1, 100))
    assert life.changes == ()


# -- queue position -----------------------------------------------------------------------------------------------


def test_queue_position_depends_on_time_and_priority_and_is_stable() -> None:
    life = Life()
    turn = 1_000 - AGE_MS * Priority.NORMAL
    assert life.row.queue_position == turn
    for commands in (
        STARTED,
        (failed(1),),
        (given(2, "b"), Pause("t")),
        (Resume("t"),),
        (Relink("t", ("http://x/",)),),
    ):
        assert life.commit(*commands, at=HOUR) is None
        assert life.row.queue_position == turn


def test_queue_positions_never_go_backwards() -> None:
    life = Life()
    urgent = TaskSpec(urls=SPEC.urls, priority=Priority.URGENT)
    life.commit(Submit("u", SPEC), Submit("v", urgent), at=5_000)
    life.commit(Submit("w", SPEC), at=3_000)  # by a node whose clock is behind
    life.commit(Submit("x", SPEC), at=5_001)
    task_locks = {task.id: task.queue_position + AGE_MS * task.spec.priority for task in life.state.tasks.values()}
    assert task_locks == {"t": 1_000, "u": 5_000, "v": 5_000, "w": 5_000, "x": 5_001}
    assert life.state.tasks["w"].created_at == 3_000


def test_tasks_age_after_a_submit_from_the_future() -> None:
    life = Life()
    life.commit(Submit("future", SPEC), at=10_000 * HOUR)
    life.commit(Submit("old", SPEC), at=HOUR)
    life.commit(Submit("new", msgspec.structs.replace(SPEC, priority=Priority.HIGH)), at=2 * HOUR)
    assert life.state.tasks["old"].queue_position < life.state.tasks["new"].queue_position


def test_state_limits_tasks_and_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    state = ClusterState()
    for task_id, limits in (("a", (2, 10_000)), ("b", (2, 10_000)), ("c", (9, spec_size(SPEC) * 2))):
        monkeypatch.setattr(task_handlers, "MAX_TASKS", limits[0])
        monkeypatch.setattr(task_handlers, "MAX_SPEC_BYTES", limits[1])
        outcome = task_handlers.submit(state, Submit(task_id, SPEC), 1)
        assert (outcome is None) is (task_id != "c")
    assert isinstance(outcome, Refusal) and outcome.code == "too_many_tasks"
    larger = Edit("a", msgspec.structs.replace(SPEC, out="a long name"), spec_hash(SPEC))
    assert isinstance(task_handlers.HANDLERS[Edit](state, state.tasks["a"], larger, 1), Refusal)
    assert state.spec_bytes == 2 * spec_size(SPEC)
    state.drop(state.tasks["a"])
    state.put(msgspec.structs.replace(state.tasks["b"], spec=TaskSpec(urls=("ftp://x/y",))))
    assert state.spec_bytes == spec_size(TaskSpec(urls=("ftp://x/y",)))


# -- links --------------------------------------------------------------------------------------------------------


def test_new_link_resets_attempts_and_keeps_the_size() -> None:
    life = Life(SetFileInfo("t", 100, "v"), *STARTED, failed(1, 24, FailureKind.LINK))
    assert life.row.state is TaskState.FAILED
    assert life.commit(Relink("t", ("http://one/new",)), at=8_000) is None
    row = life.row
    assert (row.spec.urls, row.spec.headers) == (("http://one/new",), ("A: b",))
    assert (row.size, row.validator, row.attempt, row.node) == (100, "", 1, "a")
    assert (row.failed_attempts, row.failures, row.reason, row.not_before, row.updated_at) == (0, (), "", 0, 8_000)
    assert life.commit(Relink("t", ("http://newer/f",), ())) is None
    assert life.row.spec.headers == ()


def test_new_link_is_tried_at_once() -> None:
    life = Life(given(1, "a"), failed(1))
    assert life.row.not_before > 1_000
    assert life.commit(Relink("t", ("http://new/f",))) is None
    assert (life.row.state, life.row.not_before) == (P, 0)


def test_new_link_keeps_the_scheduled_start() -> None:
    life = Life(Pause("t"), spec=msgspec.structs.replace(SPEC, not_before=50_000))
    assert life.commit(Relink("t", ("http://new/f",))) is None
    assert (life.row.state, life.row.not_before) == (P, 50_000)


def test_connections_count_against_the_origins_of_the_current_link() -> None:
    life = Life(Assign("t", 1, "a", "", connections=3))
    assert [life.state.connections_to(o) for o in ("one:80", "two:8443", "new:21")] == [3, 3, 0]
    life.commit(Relink("t", ("ftp://new/f",)), given(2, "a"))
    assert [life.state.connections_to(o) for o in ("one:80", "two:8443", "new:21")] == [0, 0, 8]
    life.commit(Complete("t", 2, RESULT))
    assert life.state.connections_to("new:21") == 0


# -- origin holds -------------------------------------------------------------------------------------------------

THROTTLED = FailureKind.THROTTLED
BOTH = ("one:80", "two:8443")


def throttled(attempt: int, retry_after: int = 0, task: str = "t") -> Fail:
    text = message("failure.status", status="429")
    return msgspec.structs.replace(failed(attempt, 22, THROTTLED, retry_after=retry_after, task=task), message=text)


def requested_hold(until: int, consecutive_failures: int) -> Hold:
    return Hold(until, consecutive_failures, links=hash_links(SPEC), is_requested=True)


def test_throttling_origin_is_put_on_hold_for_all_tasks() -> None:
    life = Life(given(1, "a"))
    assert life.commit(throttled(1), at=10_000) is None
    assert life.state.holds == dict.fromkeys(BOTH, requested_hold(12_000, 1))
    assert (life.row.state, life.row.failed_attempts, life.row.not_before) == (P, 0, 12_000)


def test_other_failures_cause_no_hold() -> None:
    life = Life(given(1, "a"), failed(1), given(2, "a"), failed(2, 7, FailureKind.NODE), given(3, "b"))
    assert life.commit(Release("t", 3, "Lost.")) is None
    assert life.state.holds == {}


def test_hold_follows_retry_after_and_uses_no_attempt() -> None:
    life = Life(given(1, "a"))
    life.commit(throttled(1, 90_000), at=10_000)
    assert life.state.holds == dict.fromkeys(BOTH, requested_hold(100_000, 1))
    assert (life.row.failed_attempts, life.row.not_before) == (0, 100_000)


def test_short_retry_after_gets_the_default_hold() -> None:
    life = Life(given(1, "a"))
    life.commit(throttled(1, 1), at=10_000)
    assert life.state.holds == dict.fromkeys(BOTH, requested_hold(12_000, 1))
    assert (life.row.failed_attempts, life.row.not_before) == (0, 12_000)
    life.commit(given(2, "a"), throttled(2, 1), at=12_000)
    assert life.state.holds["one:80"] == requested_hold(16_000, 2), "and longer each time"
    assert life.row.not_before == 16_000


def test_hold_lasts_at_most_a_day() -> None:
    assert MAX_HOLD_MS == 24 * HOUR
    life = Life(given(1, "a"))
    life.commit(throttled(1, 10**15), at=10_000)
    assert life.state.holds == dict.fromkeys(BOTH, requested_hold(10_000 + 24 * HOUR, 1))
    assert life.row.not_before == 10_000 + 24 * HOUR


def test_consecutive_throttles_double_the_hold_and_simultaneous_ones_count_once() -> None:
    life = Life(Submit("u", SPEC), given(1, "a"), Assign("u", 1, "b", ""))
    life.commit(throttled(1), at=10_000)
    life.commit(throttled(1, task="u"), at=11_000)
    assert life.state.holds["one:80"] == requested_hold(13_000, 1), "it was on its way already"
    life.commit(given(2, "a"), throttled(2), at=13_000)
    assert life.state.holds["one:80"] == requested_hold(17_000, 2), "it throttled again"
    life.commit(given(3, "a"), throttled(3), at=17_000)
    assert life.state.holds["one:80"] == requested_hold(25_000, 3)


def test_hold_is_not_shortened_by_another() -> None:
    life = Life(Submit("u", SPEC), given(1, "a"), Assign("u", 1, "b", ""))
    life.commit(throttled(1, 60_000), at=10_000)
    life.commit(throttled(1, 5_000, task="u"), at=11_000)
    assert life.state.holds["one:80"] == requested_hold(70_000, 1)


def test_success_clears_the_hold() -> None:
    life = Life(given(1, "a"))
    life.commit(throttled(1), at=10_000)
    life.commit(given(2, "a"), Complete("t", 2, RESULT), at=12_000)
    assert life.state.holds == {}


def test_download_started_earlier_does_not_clear_the_hold() -> None:
    only = TaskSpec(urls=("http://one/other",))
    life = Life(Submit("u", only), given(1, "a"), Assign("u", 1, "b", ""))
    life.commit(throttled(1), at=10_000)
    life.commit(Complete("u", 1, RESULT), at=11_999)
    assert life.state.holds.keys() == set(BOTH), "it is still on hold"


def test_success_clears_only_its_own_origins() -> None:
    only = TaskSpec(urls=("http://one/other",))
    life = Life(Submit("u", only), given(1, "a"), Assign("u", 1, "b", ""))
    life.commit(throttled(1), at=10_000)
    life.commit(Complete("u", 1, RESULT), at=12_000)
    assert life.state.holds.keys() == {"two:8443"}


@pytest.mark.parametrize(("later", "consecutive_failures"), [(0, 2), (1, 1)])
def test_throttle_count_expires(later: int, consecutive_failures: int) -> None:
    assert BACKOFF_RESET_MS == HOUR
    life = Life(given(1, "a"))
    life.commit(throttled(1), at=10_000)
    life.commit(given(2, "a"), throttled(2), at=12_000 + HOUR + later)
    assert life.state.holds["one:80"].consecutive_failures == consecutive_failures


def test_expired_holds_are_removed_when_any_origin_is_held() -> None:
    life = Life(Submit("u", TaskSpec(urls=("http://three/f",))), given(1, "a"), Assign("u", 1, "b", ""))
    life.commit(throttled(1), at=10_000)
    life.commit(throttled(1, task="u"), at=12_000 + HOUR + 1)
    assert life.state.holds.keys() == {"three:80"}


def test_magnet_link_has_no_origin_to_hold() -> None:
    life = Life(given(1, "a"), spec=TaskSpec(urls=("magnet:?xt=urn:btih:0",)))
    assert life.commit(throttled(1)) is None
    assert life.state.holds == {}


# -- attempts that were lost with their node ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("silent", "at", "ran"), [(0, 31_000, 30_000), (20_000, 31_000, 10_000), (40_000, 31_000, 0), (0, 500, 0)]
)
def test_lost_attempt_records_its_run_time(silent: int, at: int, ran: int) -> None:
    life = Life(*STARTED)
    assert life.commit(Release("t", 1, "Lost.", silent, crashed=True), at=at) is None
    [failure] = life.row.failures
    assert (failure.kind, failure.node, failure.at, failure.message, failure.ran) == (
        FailureKind.LOST, "a", at, "Lost.", ran
    )  # fmt: skip
    assert (life.row.failed_attempts, life.row.not_before, life.row.reason) == (0, at + max(0, 1_000 - silent), "Lost.")


def test_only_a_started_task_records_a_failure_on_release() -> None:
    life = Life(*BACK, given(2, "b", fetch=True))
    marks = life.row.failures
    assert life.commit(Release("t", 2, "It waits there.", only_if_idle=True)) is None
    row = life.row
    assert (row.state, row.reason, row.not_before, row.failed_attempts, row.data_node) == (
        P,
        "It waits there.",
        0,
        0,
        "a",
    )
    assert row.failures == marks
    life.commit(given(3, "b"), Start("t", 3))
    began = life.row
    refusal = life.commit(Release("t", 3, "It waits there.", only_if_idle=True))
    assert isinstance(refusal, Refusal) and refusal.code == "invalid_transition"
    assert life.row is began
    refusal = life.commit(Release("t", 2, "It waits there.", only_if_idle=True))
    assert isinstance(refusal, Refusal) and refusal.code == "stale_attempt"


def test_completion_of_an_ended_attempt_counts() -> None:
    for end, state in ((Pause("t"), TaskState.PAUSED), (failed(1, 24, FailureKind.LINK), TaskState.FAILED)):
        life = Life(*STARTED, end)
        assert life.row.state is state
        assert life.commit(Complete("t", 1, RESULT)) is None
        assert (life.row.state, life.row.result, life.row.data_node) == (
            TaskState.COMPLETED,
            msgspec.structs.replace(RESULT, folder="a"),
            None,
        )
    life = Life()
    refusal = life.commit(Complete("t", 0, RESULT))
    assert isinstance(refusal, Refusal) and refusal.code == "stale_attempt", "it was never assigned"


def test_unstarted_attempt_has_no_run_time() -> None:
    life = Life(given(1, "a"))
    life.commit(Release("t", 1, "Lost.", 20_000), at=90_000)
    assert life.row.failures[0].ran == -1


def test_task_that_crashes_three_nodes_fails_with_the_details() -> None:
    life = Life()
    for attempt, node in enumerate("abc", 1):
        assert life.row.state is P
        begin = attempt * HOUR
        assert life.commit(given(attempt, node), Start("t", attempt), at=begin) is None
        lost = Release("t", attempt, f"{node} has not responded for 20 s.", 20_000, crashed=True)
        assert life.commit(lost, at=begin + 50_000) is None
    assert life.row.state is TaskState.FAILED
    assert all(f"{node} has not responded for 20 s, 30 s after the start" in to_text(life.row.reason) for node in "abc")


def test_long_running_task_is_not_blamed_for_a_lost_node() -> None:
    life = Life()
    for attempt, node in enumerate("abc", 1):
        begin = attempt * HOUR
        life.commit(given(attempt, node), Start("t", attempt), at=begin)
        life.commit(Release("t", attempt, "Lost.", 20_000, crashed=True), at=begin + 20_000 + 5 * 60_000)
    assert life.row.state is P


def test_long_run_clears_a_task_of_earlier_crashes() -> None:
    life = Life()
    for attempt, (node, ran) in enumerate([("a", 10_000), ("b", 10_000), ("a", 6 * 60_000), ("c", 10_000)], 1):
        begin = attempt * HOUR
        life.commit(given(attempt, node), Start("t", attempt), at=begin)
        life.commit(Release("t", attempt, "Lost.", 20_000, crashed=True), at=begin + 20_000 + ran)
    assert life.row.state is P


STARTED_OVER = (
    SetFileInfo("t", 9, "v1"),
    given(1, "a"),
    Start("t", 1),
    Release("t", 1, "Lost."),
    given(2, "b"),
    Start("t", 2),
)


@pytest.mark.parametrize(
    ("commands", "data_node", "spare_nodes"),
    [
        ((), "b", ("a",)),
        ((UseSpare("t", 2, "a"),), "a", ()),
        ((Release("t", 2, "Lost."), given(3, "a")), "a", ("b",)),
        ((moved(3, "a", fetch=True),), "b", ()),
        ((SetFileInfo("t", 9, "v2"), UseSpare("t", 2, "a")), "b", ()),
        ((Cancel("t"),), None, ()),
    ],
)
def test_lost_node_keeps_its_data_as_a_spare(
    commands: tuple[Command, ...], data_node: str | None, spare_nodes: tuple[str, ...]
) -> None:
    row = Life(*STARTED_OVER, *commands).row
    assert (row.data_node, row.spare_nodes) == (data_node, spare_nodes)


@pytest.mark.parametrize(
    ("end", "node", "data_node"),
    [
        (Release("t", 1, "Lost."), "a", "a"),
        (Release("t", 1, "Lost."), "b", "b"),
        (Release("t", 1, "Lost."), "c", "b"),
        (Withdraw("t", 1, "The file has changed.", discard=True), "b", None),
    ],
)
def test_follower_has_the_partial_data_unless_that_is_discarded(end: Command, node: str, data_node: str | None) -> None:
    life = Life(given(1, "a"), Start("t", 1, 10**9))
    assert life.commit(WantCopy("t", "b", CopyJob.USER), end, given(2, node)) is None
    assert life.row.data_node == data_node
