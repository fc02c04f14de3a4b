"""An exception at any line of a command refuses the command and leaves the state unchanged."""

import sys
from pathlib import Path
from types import FrameType
from typing import Any

import msgspec
import pytest

from ariacluster import domain
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Copy, CopyJob, CopyState, FailureKind, FileEntry, Result, Task
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster_node.state import cluster_state, snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    CancelCopy,
    Command,
    Complete,
    CompleteEarlier,
    Drain,
    DropCopy,
    Edit,
    Fail,
    HandoffDone,
    ImportCluster,
    ImportRemovals,
    ImportTask,
    Move,
    Pause,
    Proposal,
    RecordIncident,
    RecordLeader,
    RecordMerge,
    Refusal,
    Register,
    Release,
    ReleaseCopy,
    Relink,
    Remove,
    ReportCopy,
    Resume,
    SetFileInfo,
    SetFolder,
    SetNodeLimits,
    Start,
    Submit,
    Unregister,
    UpdateSettings,
    Verify,
    WantCopy,
)
from ariacluster_node.state.file_locations import copy_hash
from ariacluster_node.state.history import History
from ariacluster_node.state.state_machine import FAULT, ApplyResult, apply
from tests.support.models.invariants import check, derived

PACKAGES = tuple(str(Path(str(module.__file__)).parent) for module in (cluster_state, domain))
ANN, BOB = (
    Member(id=name[0], name=name, address="192.0.2.1", port=8000, raft_address=f"{name}:8001", own_tags={"a": "b"})
    for name in ("ann", "bob")
)
ONE = TaskSpec(urls=("http://one/f", "HTTP://me:x@two:81/f"), tags={"a": "b"})
TWO = TaskSpec(urls=("magnet:?xt=urn:btih:" + 40 * "a",))
WHOLE = Result(total_bytes=7, file_count=1, files=(FileEntry("f", 7),))
WANTED = Copy(folder="b", state=CopyState.WANTED, job=CopyJob.DELIVERY, changed_at=4400)

LOG: tuple[Command, ...] = (
    Register(ANN), Register(BOB), RecordLeader("a", 3), SetNodeLimits("a", NodeLimits(slots=3)), Drain("b", 9),
    UpdateSettings(ClusterSettings(slots=2)),
    Submit("t", ONE), Submit("u", TWO), Submit("v", ONE), Submit("w", TWO, paused=True), SetFileInfo("t", 10**9, '"e"'),
    Assign("t", 1, "a", "why"), Assign("u", 1, "a", "why"), Assign("v", 1, "a", ""), Complete("v", 1, WHOLE),
    Move("u", 2, "b", "why", only_if_idle=True), Start("t", 1),
    Move("t", 2, "b", "why", transfer=True), HandoffDone("t", 2), Start("t", 2, 5), Release("t", 2, "Lost.", 40),
    Assign("t", 3, "a", "why"), Start("t", 3), Fail("t", 3, FailureKind.THROTTLED, 29, "status=429", 0.5, 60_000),
    Assign("t", 4, "a", "why"), Edit("t", msgspec.structs.replace(ONE, node="b"), spec_hash(ONE), 3), Assign("t", 5, "b", ""),
    Fail("t", 5, FailureKind.LINK, 3, "Gone.", 0.5), Relink("t", ("http://three/f",)), Assign("t", 6, "b", ""),
    CompleteEarlier("t", 5, "b", WHOLE), Pause("u"), Resume("u"), Cancel("u"), Remove("u"), ImportRemovals(("v", "x",
    "u")), RecordMerge("c"), ImportCluster("d", ClusterSettings(min_free=1), 5), RecordIncident(Kind.NODE_HEALTHY, "a"),
    ImportTask(Task(id="y", spec=TWO, seq=1, created_at=1, updated_at=1)), ImportTask(Task(id="t", spec=ONE, seq=1, attempt=9,
    created_at=1, updated_at=1)), SetFolder("a", "a", False),
    Submit("z", TaskSpec(urls=("http://one/z",), deliver_to="bob")), Assign("z", 1, "a", ""), Complete("z", 1, WHOLE),
    WantCopy("z", "c", CopyJob.USER), CancelCopy("z", "c", CopyJob.USER), WantCopy("z", "b", CopyJob.DELIVERY),
    ReportCopy(task="z", folder="b", manifest="", expected=copy_hash(WANTED), state=CopyState.STORED, arrived=True),
    Verify("z"), ReleaseCopy("z", "a"), DropCopy("z", "a", ("b",)), Remove("z", data=True), Unregister("b"),
)  # fmt: skip


class Fault(Exception):
    """The injected exception."""


class Saboteur:
    """Raises at the `left`-th line that the handler of a command runs."""

    def __init__(self, left: int) -> None:
        self.left = left

    def call(self, frame: FrameType, event: str, _: Any) -> Any:
        code = frame.f_code
        if code.co_name in ("undo", "drop_oldest"):  # the command is over
            sys.settrace(None)
        return self.line if code.co_filename.startswith(PACKAGES) and code.co_name not in OUTSIDE else None

    def line(self, frame: FrameType, event: str, _: Any) -> Any:
        self.left -= event == "line"
        if self.left == 0:
            raise Fault
        return self.line

    def apply(self, state: ClusterState, proposal: Proposal) -> ApplyResult:
        before = sys.gettrace()
        sys.settrace(self.call)
        try:
            return apply(state, proposal)
        finally:
            sys.settrace(before)


OUTSIDE = {"apply", "begin_proposal", "<genexpr>", "_execute", "mark"}
"""Functions that run around the commands."""


def proposal(number: int, command: Command) -> Proposal:
    return Proposal(id=f"p{number}", at=100 * number, node="a", commands=(command,))


def replicated(state: ClusterState) -> object:
    """Return the state without the stored outcomes."""
    return msgspec.to_builtins(list(snapshot.parts(msgspec.structs.replace(snapshot.take(state), recent_proposals={}))))


@pytest.mark.medium
@pytest.mark.parametrize("number", range(len(LOG)), ids=lambda number: f"{number}-{type(LOG[number]).__name__}")
def test_command_that_raises_leaves_no_trace(number: int) -> None:
    expected = ClusterState()
    for earlier in range(number):
        assert apply(expected, proposal(earlier, LOG[earlier])).outcomes == (None,)
    before, indexes = replicated(expected), derived(expected)
    for line in range(1, 1000):
        state = snapshot.restore(snapshot.parts(snapshot.take(expected)))
        applied = Saboteur(line).apply(state, proposal(number, LOG[number]))
        if not applied.faults:
            break
        assert applied[:5] == ((FAULT,), (), False, False, ())
        assert replicated(state) == before
        assert derived(state) == indexes
        check(state)
        assert apply(state, proposal(number, LOG[number])).outcomes == (FAULT,), "as on every other node"
    assert applied.outcomes == (None,)
    assert line > 2


def test_other_commands_of_the_proposal_still_apply(monkeypatch: pytest.MonkeyPatch) -> None:
    state = ClusterState()
    monkeypatch.setattr(cluster_state, "requirements_of", lambda task: 1 / 0 if task.id == "t" else ())
    applied = apply(
        state, Proposal(id="1", at=1, node="a", commands=(Submit("s", ONE), Submit("t", ONE), Submit("u", TWO)))
    )
    assert applied.outcomes == (None, FAULT, None)
    assert list(state.tasks) == ["s", "u"]


def test_fault_in_the_history_affects_only_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    state = ClusterState()
    monkeypatch.setattr(History, "append", lambda *_, **__: 1 / 0)
    applied = apply(state, proposal(1, Submit("t", ONE)))
    assert (applied.outcomes, applied.events, len(applied.faults)) == ((None,), (), 1)


def test_memory_error_is_not_a_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other nodes don't get this error, so this one must exit or its state would diverge."""

    def full(_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(cluster_state, "requirements_of", full)
    with pytest.raises(MemoryError):
        apply(ClusterState(), proposal(1, Submit("t", ONE)))


def test_imported_task_with_impossible_numbers_is_refused() -> None:
    row = Task(id="t", spec=ONE, seq=1, created_at=1, updated_at=1)
    for wrong in ({"attempt": 2**64 - 1}, {"failed_attempts": -5}, {"queue_position": 2**63}, {"updated_at": -(2**63)}):
        [outcome] = apply(ClusterState(), proposal(1, ImportTask(msgspec.structs.replace(row, **wrong)))).outcomes
        assert isinstance(outcome, Refusal) and outcome.code == "invalid_input"


def test_unencodable_time_is_not_stored() -> None:
    state = ClusterState()
    apply(state, Proposal(id="1", at=2**64 - 1, node="a", commands=(Submit("t", ONE),)))
    apply(state, Proposal(id="2", at=-(2**63), node="a", commands=(Submit("u", ONE),)))
    assert snapshot.restore(snapshot.parts(snapshot.take(state))).tasks == state.tasks
    assert max(task.created_at for task in state.tasks.values()) < 2**53
