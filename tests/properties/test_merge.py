"""Merging clusters with any histories gives the same tasks in any order and loses no downloaded data."""

from itertools import permutations

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ariacluster.domain.task import Task, TaskState
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Proposal
from ariacluster_node.state.merge_rules import export_commands, resolve_conflict
from ariacluster_node.state.state_machine import apply
from tests.support.models.invariants import check

from .strategies import START, Author, Step, histories
from .test_state_machine import run, through_a_snapshot


def apart(common: list[Step], *own: list[Step]) -> list[ClusterState]:
    """States of clusters that share a history and then diverge."""
    states, shared = [], run(common).state
    for number, steps in enumerate(own):
        state, author = through_a_snapshot(shared), Author()
        author.now = START + 10**8
        for step in steps:
            proposal = author.write(step, state)
            apply(state, msgspec.structs.replace(proposal, id=f"{number}-{proposal.id}"))
        states.append(state)
    return states


def bring(into: ClusterState, pending_import: ClusterState, name: str) -> None:
    apply(into, Proposal(id=f"bring {name}", at=START, node="a", commands=tuple(export_commands(pending_import, name))))
    check(into)


def rows(state: ClusterState) -> dict[str, Task]:
    return {row.id: msgspec.structs.replace(row, seq=0) for row in state.tasks.values()}


three = st.tuples(histories, histories, histories)


@pytest.mark.slow
@given(histories, three)
@settings(max_examples=100)
def test_merge_order_does_not_matter(common: list[Step], own: tuple[list[Step], ...]) -> None:
    outcomes, states = [], apart(common, *own)
    for order in permutations(range(3)):
        into = ClusterState()
        for number in order:
            bring(into, states[number], f"c{number}")
            bring(into, states[number], f"c{number} again")
        merged_clusters = {name for name in into.merged_clusters if "again" not in name}
        outcomes.append((rows(into), set(into.members), set(into.removed_ids), merged_clusters))
    assert all(outcome == outcomes[0] for outcome in outcomes)


@given(histories, three)
def test_merge_keeps_every_task_exactly_once(common: list[Step], own: tuple[list[Step], ...]) -> None:
    into, *others = apart(common, *own)
    kept = dict(into.tasks)
    for number, other in enumerate(others):
        bring(into, other, f"c{number}")
    for state in (into, *others):
        for row in state.tasks.values():
            assert row.id in into.tasks or row.id in into.removed_ids
    for row in (row for row in kept.values() if row.id in into.tasks):
        assert into.tasks[row.id].seq == row.seq  # existing tasks keep their position


@pytest.mark.slow
@given(histories, three)
def test_completed_task_stays_completed(common: list[Step], own: tuple[list[Step], ...]) -> None:
    into, *others = apart(common, *own)
    done = {row.id for state in (into, *others) for row in state.tasks.values() if row.state is TaskState.COMPLETED}
    for number, other in enumerate(others):
        bring(into, other, f"c{number}")
    assert all(into.tasks[task_id].state is TaskState.COMPLETED for task_id in done - into.removed_ids.keys())


@pytest.mark.slow
@given(histories, three)
def test_merging_two_tasks_is_commutative(common: list[Step], own: tuple[list[Step], ...]) -> None:
    first, second, third = (rows(state) for state in apart(common, *own))
    for task_id in first.keys() & second.keys() & third.keys():
        a, b, c = first[task_id], second[task_id], third[task_id]
        assert resolve_conflict(a, b) == resolve_conflict(b, a)
        assert resolve_conflict(resolve_conflict(a, b), c) == resolve_conflict(a, resolve_conflict(b, c))
        assert resolve_conflict(a, a) == a
