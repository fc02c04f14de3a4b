"""The limits that aria2's clients set: `max-tries` and `max_downloads`."""

import pytest
from msgspec.structs import replace

from ariacluster.domain import error_codes
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Checkpoint, Copy, TaskState
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.messages import message
from ariacluster_node.aria2.crash_isolation import AttemptRef
from ariacluster_node.aria2.interface import Download
from ariacluster_node.aria2.stalled_downloads import StallTracker
from ariacluster_node.extras.aria2_rpc.errors import error_fields
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Fail, Move, Proposal, Release, SetCheckpoint, Start, Submit, UpdateSettings
from ariacluster_node.state.state_machine import apply
from tests.unit.scheduler.test_decisions import ANN, BOB, CAT, PLAIN, commit, settle, state_with, view

CREW = [view(ANN), view(BOB), view(CAT)]


def from_client(name: object = "f", **options: str) -> TaskSpec:
    named = {key.replace("_", "-"): value for key, value in options.items()}
    return TaskSpec(urls=(f"http://one/{name}",), options=named, from_rpc=True)


def assigned(state: ClusterState) -> list[str]:
    return [task.id for task in state.tasks.values() if task.assigned_to]


def fail_for(state: ClusterState, seconds: int, code: int, *, step: int = 0, text: str = "Failed.") -> None:
    """Let every attempt fail. `step`: the bytes that each one gets further."""
    for at in range(1000, 1000 * seconds + 1, 1000):
        settle(state, CREW, at)
        for task in [state.tasks[task_id] for task_id in assigned(state)]:
            failure = Fail(
                task.id, task.attempt, error_codes.MEANINGS[code].kind, code, text, 0.5, fetched=step * task.attempt
            )
            commit(state, failure, at=at)


@pytest.mark.parametrize("code", [error_codes.NO_CONNECTION, error_codes.OVERLOADED])
def test_links_of_clients_fail_while_others_wait_for_the_server(code: int) -> None:
    state = state_with(*[PLAIN] * 9, from_client(max_tries="0"), *map(from_client, range(40)))
    fail_for(state, 40, code)
    tasks = list(state.tasks.values())
    assert {task.state for task in tasks[:10]} == {TaskState.PENDING}
    assert {(task.state, task.attempt) for task in tasks[10:]} == {(TaskState.FAILED, 5)}


def test_tries_go_to_nodes_that_may_reach_the_server() -> None:
    state = state_with(from_client(max_tries="3"))
    fail_for(state, 10, error_codes.NO_CONNECTION)
    assert {failure.node for failure in state.tasks["t0"].failures} == {"a", "b", "c"}


def test_progress_and_lost_nodes_use_no_try() -> None:
    state = state_with(from_client(max_tries="1"))
    settle(state, CREW)
    commit(state, Release("t0", 1, "Lost."))
    fail_for(state, 10, error_codes.TIMEOUT, step=100)
    assert error_fields(state.tasks["t0"]) == {"errorMessage": "Timeout. Failed."}


def test_download_with_bytes_waits_unless_max_tries_is_set() -> None:
    state = state_with(from_client(1), from_client(2, max_tries="5"))
    settle(state, CREW)
    for task in list(state.tasks.values()):
        commit(state, Start(task.id, 1), SetCheckpoint(task.id, task.node or "", Checkpoint(9)))
    fail_for(state, 200, error_codes.NO_CONNECTION)
    assert [task.state for task in state.tasks.values()] == [TaskState.PENDING, TaskState.FAILED]


def test_dead_torrent_fails_after_one_stop_timeout() -> None:
    state = state_with(from_client(1, bt_stop_timeout="9"), from_client(2))
    fail_for(state, 1, error_codes.UNFINISHED)
    assert [error_fields(task).get("errorCode") for task in state.tasks.values()] == ["7", None]


def test_stuck_delivery_shows_its_reason_without_a_code() -> None:
    copies = (Copy(folder="a"), Copy(folder="b", error="Full."))
    task = replace(state_with(from_client()).tasks["t0"], state=TaskState.DELIVERING, copies=copies)
    assert error_fields(task) == {"errorMessage": "Full."}


def test_retry_wait_is_the_pause_between_tries() -> None:
    state = state_with(from_client(max_tries="3", retry_wait="7"))
    fail_for(state, 20, error_codes.OVERLOADED)
    assert [failure.at for failure in state.tasks["t0"].failures] == [1000, 8000, 15_000]


@pytest.mark.parametrize(
    ("links", "status", "started"), [(1, "503", ["plain", "client"]), (2, "503", ["client"]), (1, "429", [])]
)
def test_server_is_held_after_429_or_several_links(links: int, status: str, started: list[str]) -> None:
    state = state_with(*map(from_client, range(links)))
    fail_for(state, 1, error_codes.OVERLOADED, text=message("failure.status", status=status))
    commit(state, Submit("plain", PLAIN), Submit("client", from_client()))
    settle(state, CREW, 1001)
    assert assigned(state) == started


@pytest.mark.parametrize("code", error_codes.MEANINGS)
def test_clients_get_only_codes_of_aria2(code: int) -> None:
    state = state_with(from_client(max_tries="1"))
    fail_for(state, 1, code)
    assert int(error_fields(state.tasks["t0"])["errorCode"]) in ([code] if code < 100 else range(1, 33))


def limited(limit: int) -> ClusterState:
    state = state_with(*[PLAIN] * 12)
    commit(state, UpdateSettings(ClusterSettings(max_downloads=limit)))
    settle(state, CREW)
    return state


def test_neither_urgent_tasks_nor_moves_exceed_the_limit() -> None:
    state = limited(2)
    commit(state, Submit("urgent", TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT)))
    apply(state, Proposal(id="move", at=1, node="a", commands=(Move("t5", 1, "c", ""),)))
    settle(state, CREW)
    assert assigned(state) == ["t0", "t1"]


def test_lower_limit_takes_back_only_unstarted_tasks() -> None:
    state = limited(0)
    commit(state, Start("t3", 1), UpdateSettings(ClusterSettings(max_downloads=2)))
    settle(state, CREW)
    assert assigned(state) == ["t0", "t3"]


def test_hanging_node_does_not_keep_the_only_slot() -> None:
    state = limited(1)
    assert not settle(state, [view(ANN, 0.5, online=False), *CREW[1:]]), "it may not know the new leader yet"
    settle(state, [view(ANN, 5.0, online=False), *CREW[1:]])
    assert (assigned(state), state.tasks["t0"].node) == (["t0"], "b")


def test_stalled_download_gives_up_the_only_slot() -> None:
    stalls, attempt = StallTracker(), AttemptRef("t0", 1)
    state = limited(1)
    commit(state, Start("t0", 1))
    stalls.observe({attempt: 0}, 0)
    assert stalls.release_slots(state, "a", {attempt: Download(gid="t0", status="active")}, 1000)
