"""When the tasks of an offline node go on elsewhere."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain import error_codes
from ariacluster.domain.task import Copy, CopyJob, CopyState, Failure, FailureKind, TaskState
from ariacluster_node.peers.status_report import NodeView, Progress
from ariacluster_node.scheduler.decisions import decide
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Fail, MarkLost, Release, Start, UseSpare

from .test_decisions import ANN, BOB, CAT, GB, PLAIN, commit, settle, state_with, view

MB = 10**6

YOUNG = Progress(attempt=1, completed=2 * MB, total=GB, speed=MB, active=True, repeat_s=2.0)
OLD = replace(YOUNG, completed=500 * MB, repeat_s=500.0)
WAITING = Progress(attempt=1)


def running(count: int = 1, **fields: Any) -> ClusterState:
    """Return a state in which bob downloads `count` tasks. The first one has these further fields."""
    state = state_with(*[PLAIN] * count)
    for task in list(state.tasks):
        commit(state, Assign(task, 1, "b", ""), Start(task, 1, GB))
    state.put(replace(state.tasks["t0"], **fields))
    return state


def followed() -> ClusterState:
    return running(copies=(Copy(folder=ANN.folder, state=CopyState.WANTED, job=CopyJob.DELIVERY),))


def offline(progress: Progress, **fields: Any) -> NodeView:
    return replace(view(BOB, online=False, tasks={"t0": progress}), **fields)


def released_after(state: ClusterState, bob: NodeView, *others: NodeView, task: str = "t0") -> int:
    """Return the whole seconds of silence for which bob keeps the task."""
    for seconds in range(30):
        views = [*(others or [view(ANN)]), replace(bob, silent_for=seconds + 0.1)]
        if any(isinstance(one, Release) and one.task == task for one in decide(state, views, 1, node_timeout=20)):
            return seconds
    raise AssertionError("it is never released")


@pytest.mark.parametrize(("repeat_s", "expected"), [(0.5, 3), (7.0, 7), (500.0, 20), (None, 20)])
def test_download_waits_as_long_as_repeating_it_would_take(repeat_s: float | None, expected: int) -> None:
    assert released_after(running(), offline(replace(YOUNG, repeat_s=repeat_s))) == expected


def test_followed_download_goes_on_at_its_follower_after_three_seconds() -> None:
    state = followed()
    assert released_after(state, offline(OLD)) == 3
    settle(state, [view(ANN), view(CAT), offline(OLD, silent_for=3.1)])
    assert (state.tasks["t0"].assigned_to, state.tasks["t0"].data_node) == ("a", "a")


def test_follower_does_not_count_while_it_is_offline() -> None:
    assert released_after(followed(), offline(OLD), view(ANN, online=False), view(CAT)) == 20


def test_followed_download_waits_if_it_may_not_be_repeatable() -> None:
    assert released_after(followed(), offline(replace(OLD, repeat_s=None, connections=8))) == 20


@pytest.mark.parametrize(
    "fields",
    [
        {"report": None},
        {"report": view(BOB).report},
        {"is_report_outdated": True},
        {"report": view(BOB, tasks={"t0": YOUNG}, stopping=True).report},
        {"member": replace(BOB, vote_released=True)},
        {"recent_gap_s": 6.0},
        {"is_unreachable": True},
    ],
    ids=["no report", "not in the report", "old report", "last report", "vote released", "flapping", "missing path"],
)
def test_node_gets_the_whole_timeout(fields: dict[str, Any]) -> None:
    assert released_after(running(), offline(YOUNG, **fields)) == 20


def test_announced_sleep_is_no_restart() -> None:
    assert released_after(running(), offline(YOUNG, member=replace(BOB, vote_released=True, suspended=True))) == 3


@pytest.mark.parametrize(("nodes", "expected"), [("x", 3), ("xy", 20)])
def test_gap_is_never_the_third_suspected_crash(nodes: str, expected: int) -> None:
    crashes = tuple(Failure(attempt=0, node=node, at=1, kind=FailureKind.LOST, ran=5) for node in nodes)
    assert released_after(running(failures=crashes), offline(YOUNG, vanished=True)) == expected


@pytest.mark.parametrize(
    ("ahead", "own", "expected"),
    [
        (OLD, WAITING, 3),
        (replace(OLD, completed=GB - 10 * MB), WAITING, 20),
        (replace(OLD, total=0), WAITING, 20),
        (WAITING, WAITING, 20),
        (OLD, replace(WAITING, active=True), 20),
    ],
    ids=["no slot in sight", "a slot gets free", "a slot may get free", "a slot is free", "it is starting"],
)
def test_queued_task_moves_early_only_if_its_node_cannot_start_it(
    ahead: Progress, own: Progress, expected: int
) -> None:
    state = state_with(PLAIN, PLAIN)
    tasks = {"t0": OLD, "other": ahead, "t1": own}
    commit(state, Assign("t0", 1, "b", ""), Start("t0", 1, GB), Assign("t1", 1, "b", ""))
    assert released_after(state, view(BOB, online=False, tasks=tasks), task="t1") == expected


def test_pinned_download_stays() -> None:
    assert released_after(running(spec=replace(PLAIN, node="b")), offline(YOUNG)) == 20


def test_only_as_many_downloads_move_early_as_slots_are_free() -> None:
    state = running(5)
    settle(state, [view(ANN), view(BOB, 4, online=False, tasks=dict.fromkeys(state.tasks, YOUNG))])
    assert sorted(task.assigned_to or "" for task in state.tasks.values()) == ["a", "a", "b", "b", "b"]


@pytest.mark.parametrize(
    ("gap_s", "ahead_s", "at", "is_used"),
    [(6, 12, 1, False), (6, 12, 11_000, False), (6, 60, 1, False), (6, 60, 11_000, True), (30, 12, 1, True)],
)
def test_download_moves_back_after_a_short_gap_only_for_a_large_gain(
    gap_s: float, ahead_s: int, at: int, is_used: bool
) -> None:
    state = running(spare_nodes=("a",))
    back = replace(view(ANN, spares={"t0": YOUNG.completed + ahead_s * YOUNG.speed}), recent_gap_s=gap_s)
    commands = decide(state, [back, view(BOB, tasks={"t0": YOUNG})], at, node_timeout=20)
    assert commands == ([UseSpare("t0", 1, "a")] if is_used else [])


def taken_over() -> ClusterState:
    """Return a state in which ann has just taken a followed download from bob."""
    state = followed()
    settle(state, [view(ANN), view(CAT), offline(OLD, silent_for=3.1, vanished=True)])
    return state


def refusal(code: int) -> Fail:
    return Fail("t0", 2, code=code, message="failure.unknown", kind=error_codes.MEANINGS[code].kind, jitter=0.5)


@pytest.mark.parametrize(
    "code",
    [
        error_codes.LOGIN_FAILED,
        error_codes.NO_CONNECTION,
        error_codes.OVERLOADED,
        error_codes.TIMEOUT,
        error_codes.FILE_CHANGED,
    ],
)
def test_download_returns_to_its_node_and_data_if_the_server_fails_the_successor(code: int) -> None:
    state = taken_over()
    commit(state, Start("t0", 2, GB), refusal(code))
    task = state.tasks["t0"]
    assert (task.state, task.data_node, task.failed_attempts) == (TaskState.PENDING, "b", 0)
    assert task.spare_nodes == (() if code == error_codes.FILE_CHANGED else ("a",))
    later = task.not_before + 1
    assert decide(state, [view(ANN), view(CAT), offline(OLD, silent_for=10.0)], later, node_timeout=20) == []
    laptop = view(replace(BOB, machine="laptop"))
    [assignment] = decide(state, [view(ANN), view(CAT), laptop], later, node_timeout=20)
    assert isinstance(assignment, Assign)
    assert assignment.node == "b"


def test_refusal_is_final_once_the_first_node_is_lost() -> None:
    state = taken_over()
    commit(state, MarkLost("b", 1), refusal(error_codes.LOGIN_FAILED))
    assert state.tasks["t0"].state is TaskState.FAILED
