"""The state of a group follows from its files, and is never `completed` for a part of them."""

import pytest

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, GroupSpec, Listed, Result, TaskSpec, TaskState
from ariacluster_node.state import snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    AbandonGroup,
    Assign,
    Cancel,
    CloseGroup,
    Command,
    Complete,
    ConfirmGroup,
    Fail,
    ImportRemovals,
    ImportTask,
    OpenGroup,
    Pause,
    Proposal,
    Register,
    Remove,
    Submit,
)
from ariacluster_node.state.state_machine import apply

ANN = Member(id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002")
GROUP = TaskSpec(urls=("http://example.com/set/",), out="set", deliver_to="a", group=GroupSpec(source="index"))


def file(name: str, *, task: str = "", attempt: int = 0) -> Submit:
    link = f"http://example.com/set/{name}"
    spec = TaskSpec(urls=(link,), dir="set", out=name, deliver_to="a", parent="g", listed=Listed(size=7))
    return Submit(task or name, spec, group_attempt=attempt)


def download(name: str) -> list[Command]:
    return [Assign(name, 1, "a", ""), Complete(name, 1, Result(total_bytes=7, file_count=1))]


def commit(state: ClusterState, *commands: Command) -> list[str]:
    """Return the codes of the refusals."""
    applied = apply(state, Proposal(id=str(len(state.recent_proposals)), at=100, node="a", commands=commands))
    assert not applied.faults
    return [refusal.code for refusal in applied.outcomes if refusal]


def group_after(*commands: Command) -> ClusterState:
    state = ClusterState()
    for command in (Register(ANN), Submit("g", GROUP), file("x"), file("y"), *commands):
        assert not commit(state, command)
    return state


def events(state: ClusterState) -> list[Kind]:
    return [entry.kind for entry in state.history.entries if entry.task == "g"]


CLOSE = CloseGroup("g", 0, 2)
CONFIRM = ConfirmGroup("g", 0)
WHOLE = (CLOSE, *download("x"), *download("y"), CONFIRM)
FAIL_X = (Assign("x", 1, "a", ""), Fail("x", 1, FailureKind.LINK, 3, "Gone.", 0.5, permanent=True))


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ((*download("x"), *download("y")), TaskState.PENDING),
        ((*download("x"), *download("y"), AbandonGroup("g", 0)), TaskState.FAILED),
        ((CLOSE, Assign("x", 1, "a", "")), TaskState.DOWNLOADING),
        ((CLOSE, *download("x"), Pause("y")), TaskState.PAUSED),
        ((CLOSE, *download("x"), Cancel("y")), TaskState.CANCELED),
        ((CLOSE, *FAIL_X), TaskState.PENDING),
        ((CLOSE, *FAIL_X, *download("y")), TaskState.FAILED),
        ((CLOSE, *FAIL_X, *download("y"), Remove("x"), CONFIRM), TaskState.COMPLETED),
        ((CLOSE, *download("y"), OpenGroup("g", 1), Remove("x")), TaskState.PENDING),
        (WHOLE[:-1], TaskState.DELIVERING),
        (WHOLE, TaskState.COMPLETED),
    ],
)
def test_state_follows_from_the_files(commands: tuple[Command, ...], expected: TaskState) -> None:
    state = group_after(*commands)
    assert state.tasks["g"].state is expected
    assert events(state).count(Kind.TASK_COMPLETED) == (expected is TaskState.COMPLETED)
    assert vars(snapshot.restore(snapshot.parts(snapshot.take(state))).groups["g"]) == vars(state.groups["g"])


def test_later_request_fences_off_an_earlier_one() -> None:
    state = group_after(OpenGroup("g", 1))
    assert (
        commit(state, file("z"), CLOSE, AbandonGroup("g", 0), OpenGroup("g", 1), CloseGroup("g", 1, 3))
        == ["conflict"] * 5
    )
    assert commit(state, file("z", attempt=1), CloseGroup("g", 1, 3), file("late", attempt=1)) == ["conflict"]


def test_folder_and_path_have_one_task_each() -> None:
    assert commit(group_after(), Submit("h", GROUP), file("x", task="again")) == ["duplicate"] * 2


def test_group_is_never_assigned_and_goes_with_its_last_file() -> None:
    state = group_after(CLOSE)
    assert commit(state, Assign("g", 1, "a", ""), Remove("g")) == ["invalid_transition", "conflict"]
    commit(state, Remove("x"), Remove("y"))
    assert (state.tasks, state.groups) == ({}, {})


@pytest.mark.parametrize("order", ["gxy", "xgy", "xyg"])
def test_merged_group_completes_with_its_last_task_and_without_an_event(order: str) -> None:
    source, state = group_after(*WHOLE), ClusterState()
    commit(state, Register(ANN))
    for task_id in order:
        assert "g" not in state.tasks or state.tasks["g"].state is TaskState.PENDING
        commit(state, ImportTask(source.tasks[task_id]))
    assert (state.tasks["g"].state, events(state)) == (TaskState.COMPLETED, [])


def test_files_become_single_tasks_if_a_merge_removes_their_group() -> None:
    state = group_after(*WHOLE, ImportRemovals(("g",)))
    assert ([task.spec.parent for task in state.tasks.values()], state.groups) == (["", ""], {})
