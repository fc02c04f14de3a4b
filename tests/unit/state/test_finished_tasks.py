"""The setting `keep_finished`: the leader's decision, and the check when its command is applied."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Copy, CopyJob, CopyRole, CopyState, Result, Seeding, Task, TaskState
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster_node.scheduler.decisions import MAX_COMMANDS, decide
from ariacluster_node.state import finished_tasks
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Command,
    Expire,
    Outcome,
    Proposal,
    RecordShare,
    Refusal,
    Remove,
    Retry,
    UpdateSettings,
)
from ariacluster_node.state.finished_tasks import MIN_AGE_MS
from ariacluster_node.state.state_machine import apply
from tests.unit.state.test_state_machine import ANN

NOW = 10 * MIN_AGE_MS
SPEC = TaskSpec(urls=("http://one/f",))
STORED = Copy(folder=ANN.folder)
COMPLETED = Task(
    id="",
    spec=SPEC,
    seq=0,
    state=TaskState.COMPLETED,
    result=Result(total_bytes=1, file_count=1, files=()),
    copies=(STORED,),
    created_at=0,
    updated_at=0,
)
CANCELED: dict[str, Any] = {"state": TaskState.CANCELED, "result": None, "copies": ()}
RECENT: dict[str, Any] = {"updated_at": NOW}

KEPT: dict[str, dict[str, Any]] = {
    "ended a day ago": {"updated_at": NOW - MIN_AGE_MS},
    "delivery": {"delivery_due": True},
    "copy job": {"copies": (STORED, Copy(folder="b", state=CopyState.WANTED, job=CopyJob.USER))},
    "unfinished move": {"copies": (STORED, Copy(folder="b", role=CopyRole.LEAVING, arrived_at=1))},
    "check": {"copies": (replace(STORED, verify=True),)},
    "damaged": {"copies": (replace(STORED, state=CopyState.DAMAGED),)},
    "no copy": {"copies": ()},
    "node has left": {"copies": (Copy(folder="gone"),)},
    "copies": {"spec": replace(SPEC, copies=2)},
    "shared": {"shared_until": NOW + 1},
    "seeding": {"seeding": Seeding.PAUSED},
}
NOT_COUNTED: dict[str, dict[str, Any]] = {
    "failed": CANCELED | {"state": TaskState.FAILED},
    "folder": {"spec": replace(SPEC, group=GroupSpec())},
}
REMOVED: dict[str, dict[str, Any]] = {
    "completed": {},
    "canceled": CANCELED,
    "canceled delivery": {"state": TaskState.CANCELED, "delivery_due": True},
    "dry run": {"result": Result(total_bytes=0, file_count=0, files=()), "copies": ()},
    "expired share": {"shared_until": NOW - 1},
}


def state_with(*tasks: dict[str, Any], limit: int = 1) -> ClusterState:
    """Return a state with tasks that differ from `COMPLETED` in these fields. Their ids are 0, 1 and so on."""
    state = ClusterState()
    state.put_member(ANN)
    state.settings = ClusterSettings(keep_finished=limit)
    for number, fields in enumerate(tasks):
        state.load(replace(COMPLETED, id=str(number), seq=number, **fields))
    return state


def decision(state: ClusterState, now: int = NOW) -> list[Command]:
    return decide(state, [], now, node_timeout=20)


def commit(state: ClusterState, *commands: Command) -> tuple[Outcome, ...]:
    return apply(state, Proposal(id=str(len(state.recent_proposals)), at=NOW, node=ANN.id, commands=commands)).outcomes


def test_tasks_that_ended_first_are_removed_down_to_the_limit() -> None:
    state = state_with({"updated_at": 4}, {"updated_at": 2}, CANCELED | {"updated_at": 1}, {"updated_at": 3}, limit=2)
    assert decision(state) == [Expire("2"), Expire("1")]
    assert commit(state, *decision(state)) == (None, None)
    assert state.removed_ids == {"1": False, "2": False}, "their files stay"
    assert decision(state) == []


def test_default_limit_removes_only_tasks_without_files() -> None:
    limit = ClusterSettings().keep_finished
    state = state_with(*REMOVED.values(), *[{}] * limit, limit=limit)
    cases = list(REMOVED)
    assert decision(state) == [Expire(str(cases.index(case))) for case in ("canceled", "dry run")]
    assert commit(state, Expire("0")) == (None,), "a leader of version 0.1.0 removes any task"


@pytest.mark.parametrize("limit", [0, 2])
def test_nothing_is_removed_within_the_limit(limit: int) -> None:
    assert decision(state_with({}, {}, limit=limit)) == []


@pytest.mark.parametrize("case", REMOVED)
def test_unused_task_is_removed(case: str) -> None:
    state = state_with(REMOVED[case], RECENT)
    assert commit(state, *decision(state)) == (None,)
    assert list(state.tasks) == ["1"]


@pytest.mark.parametrize("case", KEPT)
def test_task_in_use_stays_but_counts(case: str) -> None:
    state = state_with(KEPT[case], {"updated_at": 1}, RECENT)
    assert decision(state) == [Expire("1")]
    assert isinstance(commit(state, Expire("0"))[0], Refusal)
    assert commit(state, Remove("0")) == (None,)
    assert state.finished.count == 2


@pytest.mark.parametrize("case", NOT_COUNTED)
def test_other_tasks_neither_count_nor_expire(case: str) -> None:
    state = state_with(NOT_COUNTED[case], {}, RECENT)
    assert state.finished.count == 2
    assert decision(state) == [Expire("1")]
    assert isinstance(commit(state, Expire("0"))[0], Refusal)


@pytest.mark.parametrize(
    "change", [Retry("0"), RecordShare("0", NOW + 1), Remove("1"), UpdateSettings(ClusterSettings(keep_finished=3))]
)
def test_change_after_the_decision_keeps_the_task(change: Command) -> None:
    state = state_with(CANCELED, RECENT)
    changed, expired = commit(state, change, *decision(state))
    assert changed is None
    assert isinstance(expired, Refusal)
    assert "0" in state.tasks


def test_shared_task_is_removed_once_its_link_has_expired() -> None:
    state = state_with({}, RECENT)
    commit(state, RecordShare("0", NOW + 5))
    assert decision(state) == []
    assert decision(state, NOW + 6) == [Expire("0")]


def test_large_excess_is_removed_in_batches() -> None:
    assert len(decision(state_with(*[{}] * 2 * MAX_COMMANDS))) == MAX_COMMANDS


def test_decision_looks_at_no_task_if_all_must_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    state = state_with(*KEPT.values())
    monkeypatch.delattr(state, "tasks")
    monkeypatch.delattr(finished_tasks, "_is_in_use")
    assert list(state.finished.expired(1, [ANN.folder], NOW)) == []
