"""Single commands on the state machine. Random sequences are in tests/properties."""

from collections.abc import Callable

import msgspec
import pytest

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member, NodeLimits, RemovedMember
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import (
    MAX_FAILURES,
    Checkpoint,
    CopyJob,
    CopyState,
    FailureKind,
    FileEntry,
    Result,
    Task,
    TaskState,
)
from ariacluster.domain.task_spec import Document, TaskSpec, spec_hash
from ariacluster.messages import message, to_text
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state.cluster_state import DROP_BATCH, MAX_REMOVED_IDS, ClusterState
from ariacluster_node.state.commands import (
    AcceptServerKeys,
    Admit,
    Assign,
    Cancel,
    CancelCopy,
    Command,
    Complete,
    CompleteEarlier,
    Dismiss,
    Drain,
    DropCopy,
    Edit,
    Expire,
    Fail,
    FinishDelivery,
    HandoffDone,
    ImportCluster,
    ImportHistory,
    ImportMember,
    ImportRemovals,
    ImportRemovedMember,
    ImportTask,
    ImportUsage,
    Invite,
    LearnServerKeys,
    MarkLost,
    MarkNotified,
    MergeInto,
    Move,
    Pause,
    Proposal,
    RecordDocument,
    RecordIncident,
    RecordLeader,
    RecordMerge,
    RecordSeeding,
    RecordShare,
    RecordSyncCheck,
    RecordUsage,
    Redirect,
    Refusal,
    RefuseLogin,
    Register,
    Release,
    ReleaseCopy,
    ReleaseVote,
    Relink,
    Remove,
    ReportCopy,
    Resume,
    Retry,
    RevokeLinks,
    RewindDeadlines,
    SetCheckpoint,
    SetFileInfo,
    SetFolder,
    SetLock,
    SetNodeLimits,
    SetQueuePosition,
    SetRemoving,
    Start,
    StopSeeding,
    Submit,
    Sync,
    Undrain,
    Unregister,
    UpdateSettings,
    UseOrigin,
    UseSpare,
    Verify,
    WantCopy,
    Withdraw,
)
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.merge_rules import export_commands
from ariacluster_node.state.snapshot import parts, restore, take
from ariacluster_node.state.state_machine import HANDLERS, MAX_REMEMBERED_PROPOSALS, TASK_HANDLERS, ApplyResult, apply

SPEC = TaskSpec(urls=("http://one/f",))
RESULT = Result(total_bytes=7, file_count=1)
INTO = Membership(cluster_id="d" * 16, cluster_name="default", key="ab", peers={})
ANN = Member(id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002")
BOB = Member(id="b", name="bob", address="192.0.2.2", port=8000, raft_address="192.0.2.2:8002")


class Played:
    """A cluster state that numbers its proposals."""

    def __init__(self, *commands: Command) -> None:
        self.state = ClusterState()
        self.count = 0
        self.commit(Register(ANN), Submit("t", SPEC), *commands)

    def commit(self, *commands: Command, at: int = 100) -> ApplyResult:
        self.count += 1
        return apply(self.state, Proposal(id=f"p{self.count}", at=at, node="a", commands=commands))

    def task_state(self) -> TaskState:
        return self.state.tasks["t"].state


FAIL = Fail("t", 1, FailureKind.ORIGIN, 2, "Timeout.", 0.5)
PERMANENT = Fail("t", 1, FailureKind.LINK, 3, "Gone.", 0.5)
GIVEN = Assign("t", 1, "a", "because")

WAYS: dict[TaskState, tuple[Command, ...]] = {
    TaskState.PENDING: (),
    TaskState.QUEUED: (GIVEN,),
    TaskState.DOWNLOADING: (GIVEN, Start("t", 1)),
    TaskState.DELIVERING: (
        Edit("t", msgspec.structs.replace(SPEC, deliver_to="bob"), spec_hash(SPEC)),
        GIVEN,
        Complete("t", 1, RESULT),
    ),
    TaskState.PAUSED: (GIVEN, Start("t", 1), Pause("t")),
    TaskState.COMPLETED: (GIVEN, Complete("t", 1, RESULT)),
    TaskState.FAILED: (GIVEN, PERMANENT),
    TaskState.CANCELED: (GIVEN, Cancel("t")),
}
P, Q, D = TaskState.PENDING, TaskState.QUEUED, TaskState.DOWNLOADING

ILLEGAL = "invalid_transition"
STALE = "stale_attempt"


@pytest.mark.parametrize("state", TaskState)
@pytest.mark.parametrize(
    ("command", "target", "legal", "code"),
    [
        (SetFileInfo("t", 7, "v"), None, set(TaskState), ""),
        (Assign("t", 2, "a", ""), Q, {P}, ILLEGAL),
        (Move("t", 2, "b", ""), Q, {P, Q, D}, ILLEGAL),
        (Move("t", 2, "b", "", only_if_idle=True), Q, {P, Q}, ILLEGAL),
        (HandoffDone("t", 1), None, {Q, D}, STALE),
        (Start("t", 1), D, {Q, D}, STALE),
        (Complete("t", 1, RESULT), TaskState.COMPLETED, {Q, D, TaskState.PAUSED, TaskState.FAILED}, STALE),
        (FAIL, P, {Q, D}, STALE),
        (PERMANENT, TaskState.FAILED, {Q, D}, STALE),
        (Release("t", 1, "Gone."), P, {Q, D}, STALE),
        (Release("t", 1, "Held.", only_if_idle=True), P, {Q}, ILLEGAL),
        (Withdraw("t", 1, "No tag."), P, {Q, D}, STALE),
        (Pause("t"), TaskState.PAUSED, {P, Q, D}, ILLEGAL),
        (Resume("t"), P, {TaskState.PAUSED}, ILLEGAL),
        (Retry("t"), P, {TaskState.FAILED, TaskState.CANCELED}, ILLEGAL),
        (Relink("t", ("http://two/f",)), P, {P, Q, D, TaskState.PAUSED, TaskState.FAILED}, ILLEGAL),
        (SetQueuePosition("t", 5), None, {P, Q, D, TaskState.PAUSED}, ILLEGAL),
        (Cancel("t"), TaskState.CANCELED, {P, Q, D, TaskState.DELIVERING, TaskState.PAUSED}, ILLEGAL),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Command) else "",
)
def test_every_command_in_every_state(
    state: TaskState, command: Command, target: TaskState | None, legal: set[TaskState], code: str
) -> None:
    """A `target` of None means that the state doesn't change."""
    played = Played(Register(BOB), *WAYS[state])
    assert played.task_state() is state
    if state is P and isinstance(command, Assign | Move):
        command = msgspec.structs.replace(command, attempt=1)  # there, the next attempt is the first
    before = played.state.tasks["t"]
    [outcome] = played.commit(command).outcomes
    if state in legal:
        assert outcome is None
        assert played.task_state() is (target or state)
    else:
        assert isinstance(outcome, Refusal)
        assert outcome.code == (STALE if isinstance(command, Release) and state is not D else code)
        assert str(state) in outcome.detail
        assert played.state.tasks["t"] is before


@pytest.mark.parametrize(
    "command",
    [
        SetFileInfo("x", 7),
        Assign("x", 1, "a", ""),
        Move("x", 1, "a", ""),
        HandoffDone("x", 1),
        Start("x", 1),
        Complete("x", 1, RESULT),
        Release("x", 1, ""),
        Relink("x", ()),
        *(kind("x") for kind in (Pause, Resume, Retry, Cancel, Remove)),
    ],
    ids=lambda command: type(command).__name__,
)
def test_unknown_task_is_refused(command: Command) -> None:
    assert Played().commit(command).outcomes == (Refusal("task_not_found", message("refused.no_task", id="x")),)


@pytest.mark.parametrize("attempt", [0, 2, -1])
@pytest.mark.parametrize(
    "make_command",
    [
        lambda n: Start("t", n),
        lambda n: HandoffDone("t", n),
        lambda n: Release("t", n, ""),
        lambda n: Complete("t", n, RESULT),
        lambda n: msgspec.structs.replace(FAIL, attempt=n),
    ],
)
def test_only_the_current_attempt_is_accepted(make_command: Callable[[int], Command], attempt: int) -> None:
    [outcome] = Played(GIVEN).commit(make_command(attempt)).outcomes
    expected = message("refused.attempt_over", attempt=attempt, id="t", state="queued", now=1)
    assert outcome == Refusal(STALE, expected)


@pytest.mark.parametrize("kind", [Assign, Move])
def test_assignment_needs_a_member_and_the_next_attempt_number(kind: type[Assign | Move]) -> None:
    played = Played()
    for attempt in (0, 2, -1):
        wrong = Refusal(STALE, message("refused.attempt", id="t", attempt=attempt, next=1))
        assert played.commit(kind("t", attempt, "a", "")).outcomes == (wrong,)
    assert played.commit(kind("t", 1, "z", "")).outcomes == (
        Refusal("not_found", message("refused.no_node", node="z")),
    )


def test_refusal_lists_the_valid_actions() -> None:
    [outcome] = Played().commit(Resume("t")).outcomes
    assert isinstance(outcome, Refusal)
    assert (outcome.code, to_text(outcome.detail)) == (ILLEGAL, "f is pending; resume requires paused.")
    [outcome] = Played(*WAYS[TaskState.COMPLETED]).commit(Cancel("t")).outcomes
    assert isinstance(outcome, Refusal)
    assert to_text(outcome.detail).endswith("cancel requires pending, queued, downloading, delivering or paused.")


def test_commands_of_a_proposal_apply_in_order_and_independently() -> None:
    played = Played()
    applied = played.commit(Start("t", 1), GIVEN, Start("t", 1), Start("t", 1), Resume("t"))
    assert [outcome and outcome.code for outcome in applied.outcomes] == [STALE, None, None, None, ILLEGAL]
    assert [
        (change.before and change.before.state, change.after and change.after.state) for change in applied.changes
    ] == [
        (P, Q),
        (Q, D),
    ]


def test_failed_attempt_is_recorded_and_retried_later() -> None:
    played = Played(GIVEN)
    played.commit(FAIL, at=5_000)
    row = played.state.tasks["t"]
    assert (row.state, row.node, row.attempt, row.failed_attempts) == (P, "a", 1, 1)
    assert row.not_before == 7_000
    assert [(f.attempt, f.node, f.at, f.code, f.message) for f in row.failures] == [(1, "a", 5_000, 2, "Timeout.")]
    assert row.reason == "Timeout."


def test_retry_forgets_the_failures_but_not_the_attempt() -> None:
    played = Played(*WAYS[TaskState.FAILED])
    assert played.state.tasks["t"].failed_attempts == 1
    played.commit(Retry("t"))
    row = played.state.tasks["t"]
    assert (row.state, row.attempt, row.node, row.failed_attempts, row.failures, row.reason) == (P, 1, "a", 0, (), "")


def test_only_the_newest_failures_are_kept_but_all_tries_are_counted() -> None:
    played = Played(Submit("many", TaskSpec(urls=SPEC.urls, max_attempts=30)))
    for attempt in range(1, 30):
        fail = Fail("many", attempt, FailureKind.ORIGIN, 2, f"No {attempt}.", 0.5)
        assert set(played.commit(Assign("many", attempt, "a", ""), fail).outcomes) == {None}
        assert played.state.tasks["many"].state is P
    row = played.state.tasks["many"]
    assert len(row.failures) == MAX_FAILURES
    assert [failure.attempt for failure in row.failures] == list(range(14, 30))
    played.commit(Assign("many", 30, "a", ""), Fail("many", 30, FailureKind.ORIGIN, 2, "No 30.", 0.5))
    row = played.state.tasks["many"]
    assert to_text(row.reason) == "Failed 30 times. Last error: No 30."
    assert row.state is TaskState.FAILED


def test_removed_id_cannot_be_reused() -> None:
    """A node may still have data of the old task and would mistake it for the new one's."""
    played = Played(Remove("t"))
    [outcome] = played.commit(Submit("t", SPEC)).outcomes
    assert isinstance(outcome, Refusal)
    assert outcome.code == "task_removed"
    again = restore(parts(take(played.state)))
    assert apply(again, Proposal(id="later", at=1, node="a", commands=(Submit("t", SPEC),))).outcomes == (outcome,)


def test_tombstone_survives_snapshot_and_merge() -> None:
    played = Played(GIVEN, Complete("t", 1, RESULT), Remove("t", data=True), Submit("u", SPEC), Remove("u"))
    again = restore(parts(take(played.state)))
    merged = ClusterState()
    apply(merged, Proposal(id="merge", at=1, node="b", commands=tuple(export_commands(played.state, "c1"))))
    for state in (played.state, again, merged):
        assert state.removed_ids == {"t": True, "u": False}


def test_removed_ids_expire_eventually() -> None:
    played = Played(Remove("t"))
    played.state.removed_ids.update(dict.fromkeys(map(str, range(MAX_REMOVED_IDS + DROP_BATCH - 2)), False))
    played.commit(Submit("u", SPEC), Remove("u"))
    assert played.commit(Submit("t", SPEC)).outcomes == (None,)


def test_register_is_idempotent_and_keeps_the_join_time() -> None:
    played = Played()
    assert not played.commit(Register(ANN), at=900).members_changed
    assert played.state.members["a"].joined_at == 100
    moved = Member(id="a", name="ann", address="192.0.2.9", port=8000, raft_address="192.0.2.9:8002", joined_at=5)
    assert played.commit(Register(moved), at=900).members_changed
    assert (played.state.members["a"].address, played.state.members["a"].joined_at) == ("192.0.2.9", 100)


def test_removed_member_gets_no_tasks() -> None:
    played = Played(Register(BOB), Assign("t", 1, "b", ""))
    applied = played.commit(Unregister("b"))
    assert (applied.outcomes, applied.members_changed, applied.changes) == ((None,), True, ())
    assert played.state.busy_nodes() == ["b"], "the scheduler releases its tasks, as for a lost node"
    assert played.commit(Release("t", 1, "Gone.")).outcomes == (None,)
    for command, code in ((Assign("t", 2, "b", ""), "not_found"), (Unregister("b"), "not_found")):
        [outcome] = played.commit(command).outcomes
        assert isinstance(outcome, Refusal)
        assert outcome.code == code
    assert played.commit(Register(BOB), Assign("t", 2, "b", "")).outcomes == (None, None), "it may come back"


def test_last_member_stays() -> None:
    played = Played()
    [outcome] = played.commit(Unregister("a")).outcomes
    assert isinstance(outcome, Refusal)
    assert outcome.code == "conflict"
    assert "ann" in outcome.detail
    assert list(played.state.members) == ["a"]


def test_proposal_id_is_forgotten_only_after_many_others() -> None:
    state = ClusterState()
    submit = Proposal(id="first", at=1, node="a", commands=(Submit("t", SPEC), Pause("t"), Resume("t")))
    apply(state, submit)
    for number in range(MAX_REMEMBERED_PROPOSALS + DROP_BATCH - 2):
        apply(state, Proposal(id=str(number), at=1, node="a", commands=()))
    assert apply(state, submit).changes == ()
    apply(state, Proposal(id="one more", at=1, node="a", commands=()))
    assert len(state.recent_proposals) == MAX_REMEMBERED_PROPOSALS
    assert len(apply(state, submit).changes) == 2, "it is applied again: paused, resumed"


def test_empty_node_id_is_indexed() -> None:
    """Such an id is never generated, but its tasks must still be found."""
    nameless = Member(id="", name="", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002")
    played = Played(Register(nameless), Assign("t", 1, "", ""))
    assert played.state.busy_nodes() == [""]
    assert played.commit(Release("t", 1, "Gone.")).outcomes == (None,)


def test_queued_tasks_of_a_node_are_listed_newest_first() -> None:
    """Balancing takes from the front, because the newest task would wait longest."""
    played = Played(*(Submit(name, SPEC) for name in "xyz"), Register(BOB))
    played.commit(*(Assign(name, 1, "a", "") for name in "zyx"), GIVEN, Start("y", 1))
    assert [task.id for task in played.state.idle_at("a")] == ["z", "x", "t"]
    assert (played.state.idle_count("a"), played.state.load_of("a")) == (3, 4)
    played.commit(*(Start(name, 1) for name in "tx"), Move("z", 2, "b", ""))
    assert [task.id for task in played.state.idle_at("b")] == ["z"]
    for node in ("a", "nobody"):
        assert (list(played.state.idle_at(node)), played.state.idle_count(node)) == ([], 0)
    assert played.state._idle.keys() == {"b"}, "nothing is kept of a node that has none"


# -- cluster merge


EVERY = [
    RecordDocument("t", 1, Document(kind="torrent", digest="0" * 64, name="f"), FileEntry("f.torrent", 9)),
    Submit("u", SPEC), SetFileInfo("t", 7), GIVEN, Move("t", 2, "a", ""), HandoffDone("t", 1), Start("t", 1), Pause("t"),
    Complete("t", 1, RESULT), FAIL, Release("t", 1, "Gone."), Resume("t"), Retry("t"), Relink("t", ()), Edit("t", SPEC, 0),
    Cancel("t"), Withdraw("t", 1, "No tag."), CompleteEarlier("t", 1, "a", RESULT),
    SetCheckpoint("t", "a", Checkpoint(5, b"x")),
    SetQueuePosition("t", 5), Remove("t"), RevokeLinks("t"), RecordShare("t", 5), Dismiss("t"), UseOrigin("t", 1, ""),
    Verify("t"), WantCopy("t", "a", CopyJob.USER), CancelCopy("t", "a", CopyJob.USER), DropCopy("t", "a", ("b",)),
    ReleaseCopy("t", "a"),
    ReportCopy(task="t", folder="a", manifest="", expected=0, state=CopyState.STORED), FinishDelivery("t"),
    SetFolder("a", "f", False), Sync("t", SPEC, 0), RecordSyncCheck("t", 0),
    Register(ANN), Unregister("a"), ImportMember(BOB), MarkLost("a", 5), ReleaseVote("a"), Drain("a", 5),
    Undrain("a"),
    RecordLeader("a", 7), SetNodeLimits("a", NodeLimits(slots=1)), UpdateSettings(ClusterSettings(min_free=5)),
    ImportTask(Played().state.tasks["t"]), ImportRemovals(("t",)),
    ImportCluster("c", ClusterSettings()), ImportHistory(()), ImportUsage(DayUsage(day="2026-01-01")),
    RecordIncident(Kind.NODE_HEALTHY, "a"), UseSpare("t", 1, "a"), RecordSeeding("t", 1, 5, 5), StopSeeding("t"),
    LearnServerKeys("s", ServerKeys(("k",))), AcceptServerKeys("s", ServerKeys(("k",))),
    RecordMerge("c"), MergeInto(INTO), RecordUsage(DayUsage(day="2026-01-01")), MarkNotified("a", 1, 2),
    RewindDeadlines(0), SetLock(None, 0), Invite(b"k", 5), Admit(BOB), SetRemoving("a", True), Expire("t"),
    Redirect("t"), ImportRemovedMember(RemovedMember(id="x", name="x")), RefuseLogin("http://a", 1, "http://a/f"),
]  # fmt: skip


def test_command_list_is_complete() -> None:
    assert {type(command) for command in EVERY} == {*HANDLERS, *TASK_HANDLERS}


@pytest.mark.parametrize("command", EVERY, ids=lambda command: type(command).__name__)
def test_state_with_a_successor_is_closed(command: Command) -> None:
    played = Played(GIVEN)
    assert played.commit(MergeInto(INTO)).outcomes == (None,)
    assert played.state.successor == INTO
    rows, members, order = played.state.tasks.copy(), played.state.members.copy(), played.state.next_seq
    applied = played.commit(command)
    [outcome] = applied.outcomes
    assert isinstance(outcome, Refusal)
    assert outcome.code == "moved"
    assert (applied.changes, applied.members_changed) == ((), False)
    assert (played.state.tasks, played.state.members, played.state.next_seq) == (rows, members, order)
    assert (played.state.removed_ids, played.state.merged_clusters, played.state.successor) == ({}, {}, INTO)
    assert (played.state.settings, played.state.holds) == (ClusterSettings(), {})


def test_commands_before_the_closing_one_still_apply() -> None:
    played = Played()
    outcomes = played.commit(Submit("u", SPEC), MergeInto(INTO), Submit("v", SPEC)).outcomes
    assert [outcome and outcome.code for outcome in outcomes] == [None, None, "moved"]
    assert list(played.state.tasks) == ["t", "u"]


def test_tombstoned_task_does_not_return() -> None:
    played = Played(GIVEN)
    applied = played.commit(ImportRemovals(("t", "elsewhere")))
    assert applied.outcomes == (None,)
    assert [(change.before and change.before.id, change.after) for change in applied.changes] == [("t", None)]
    assert played.state.busy_nodes() == []
    for task_id in ("t", "elsewhere"):
        row = Task(id=task_id, spec=SPEC, seq=1, created_at=1, updated_at=1)
        outcomes = played.commit(Submit(task_id, SPEC), ImportTask(row)).outcomes
        assert [outcome and outcome.code for outcome in outcomes] == ["task_removed"] * 2
        assert task_id not in played.state.tasks
    assert played.commit(ImportRemovals(("t", "elsewhere"))).changes == ()


def test_cluster_is_merged_only_once() -> None:
    played = Played(
        RecordMerge("one"), RecordMerge("two", complete=True), RecordMerge("one", complete=True), RecordMerge("two")
    )
    assert list(played.state.merged_clusters.items()) == [("one", True), ("two", True)], (
        "a completed task stays completed"
    )


def test_imported_task_sorts_after_existing_ones() -> None:
    other = Played(Submit("u", SPEC), Assign("u", 1, "a", "there"))
    played = Played()
    assert played.commit(ImportTask(other.state.tasks["u"])).outcomes == (None,)
    assert (played.state.tasks["u"].seq, played.state.next_seq) == (2, 3)
    assert played.state.tasks["u"].reason == "there"
    assert [task.id for task in played.state.assigned_to("a")] == ["u"], "a running task continues"
    assert played.commit(ImportTask(other.state.tasks["u"])).changes == (), "a repeat changes nothing"
    assert other.commit(Complete("u", 1, RESULT)).outcomes == (None,)
    assert played.commit(ImportTask(other.state.tasks["u"])).outcomes == (None,)
    assert (played.state.tasks["u"].state, played.state.tasks["u"].seq) == (TaskState.COMPLETED, 2)


def test_imported_member_does_not_overwrite_an_existing_one() -> None:
    played = Played()
    moved = Member(id="a", name="ann", address="192.0.2.9", port=8000, raft_address="192.0.2.9:8002")
    assert not played.commit(ImportMember(moved)).members_changed
    assert played.state.members["a"].address == ANN.address
    assert played.commit(ImportMember(BOB)).members_changed
    assert played.state.members["b"].joined_at == 100


def test_lost_member_is_marked_until_it_returns() -> None:
    played = Played()
    assert played.commit(MarkLost("a", 77)).members_changed
    assert not played.commit(MarkLost("a", 77)).members_changed
    assert played.state.members["a"].lost_since == 77
    played.commit(Register(ANN))
    assert played.state.members["a"].lost_since == 77, "the leader says when it is back"
    played.commit(MarkLost("a", 0))
    assert played.state.members["a"].lost_since == 0


def test_released_vote_lasts_until_the_node_registers_again() -> None:
    played = Played()
    assert played.commit(ReleaseVote("a")).members_changed
    assert played.state.members["a"].vote_released
    played.commit(MarkLost("a", 5))
    assert played.state.members["a"].vote_released
    assert played.commit(Register(ANN)).members_changed
    assert not played.state.members["a"].vote_released


@pytest.mark.parametrize("command", [MarkLost("z", 5), ReleaseVote("z")])
def test_unknown_member_is_not_recorded(command: Command) -> None:
    applied = Played().commit(command)
    assert applied.outcomes == (Refusal("not_found", message("refused.no_node", node="z")),)
    assert not applied.members_changed


def test_newest_command_version_is_remembered() -> None:
    state = ClusterState()
    for number, version in enumerate((1, 3, 2)):
        apply(state, Proposal(id=str(number), at=1, node="a", commands=(), version=version))
    assert state.command_version == 3
