"""Whatever a standalone node and its cluster do meanwhile, the hand-over loses neither side's work."""

from collections.abc import Mapping
from unittest import mock

import msgspec
from hypothesis import given, settings

from ariacluster.domain.task import Task, TaskState
from ariacluster_node.standalone import local_changes
from ariacluster_node.standalone.local_changes import LocalChange, LocalTable, hand_over_commands
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Proposal, Refusal
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.state.merge_rules import task_hash
from ariacluster_node.state.state_machine import apply
from tests.support.models.invariants import check

from .strategies import MEMBERS, START, Author, Step, histories
from .test_merge import apart
from .test_state_machine import through_a_snapshot

ME = MEMBERS[0]
NEEDS_CLUSTER = Refusal("no_quorum", "")


def work_alone(state: ClusterState, steps: list[Step]) -> LocalTable:
    table, author = LocalTable(through_a_snapshot(state), ME, {}), Author()
    author.now = START + 10**8
    for number, step in enumerate(steps):
        proposal = author.write(step, table.state)
        assert not table.apply(msgspec.structs.replace(proposal, id=f"alone-{number}"), NEEDS_CLUSTER).faults
    return table


def hand_over(changes: dict[str, LocalChange], cluster: ClusterState, name: str) -> None:
    with mock.patch.object(local_changes, "apply", apply_without_faults):
        commands = tuple(hand_over_commands(changes.values(), cluster, ME.id))
    apply_without_faults(cluster, Proposal(id=name, at=START, node=ME.id, commands=commands))
    check(cluster)


def apply_without_faults(state: ClusterState, proposal: Proposal) -> None:
    assert not apply(state, proposal).faults


def rows(state: ClusterState) -> dict[str, Task]:
    """Return the tasks without the fields that differ between a node's own table and the cluster's."""
    return {row.id: msgspec.structs.replace(row, seq=0, handed_over=0) for row in state.tasks.values()}


def is_for_me(task: Task, cluster: ClusterState) -> bool:
    me = cluster.record_of(ME)
    runs_here = me.id == task.node or task.spec.node in me.references
    return bool(runs_here or task.copy_in(me.folder) or targets(task.spec.deliver_to, [me]))


def shared_tasks(changes: dict[str, LocalChange]) -> set[str]:
    """Return the changed tasks that have copies in other folders. `unit/standalone` has the rules for their hand-over."""
    return {task for task, change in changes.items() if any(copy.folder != ME.folder for copy in change.base.copies)}


def without(rows: Mapping[str, object], tasks: set[str]) -> dict[str, object]:
    return {task: row for task, row in rows.items() if task not in tasks}


@given(histories, histories)
@settings(max_examples=50)
def test_unchanged_cluster_gets_exactly_the_local_table(common: list[Step], own: list[Step]) -> None:
    [cluster] = apart(common, [])
    before = rows(cluster)
    table = work_alone(cluster, own)
    for task in before.keys() & table.changes.keys():
        row, change = before[task], table.changes[task]
        is_synced = row.listing is not None and change.has_run_control
        assert is_synced or is_for_me(row, cluster)
    pending = [table.state.tasks[task] for task in table.state.by_state[TaskState.PENDING].values()]
    assert len(table.queue) == sum(map(table.runs, pending))

    saved = msgspec.msgpack.decode(msgspec.msgpack.encode(table.changes), type=dict[str, LocalChange])
    restarted = LocalTable(through_a_snapshot(cluster), ME, saved)
    assert (rows(restarted.state), restarted.state.removed_ids) == (rows(table.state), table.state.removed_ids)
    shared = shared_tasks(saved)
    for name in ("first", "repeated after a lost answer"):
        hand_over(saved, cluster, name)
        assert without(rows(cluster), shared) == without(rows(table.state), shared)
        assert without(cluster.removed_ids, shared) == without(table.state.removed_ids, shared)


@given(histories, histories, histories)
@settings(max_examples=50)
def test_changed_cluster_keeps_its_files_and_gets_the_decisions(
    common: list[Step], own: list[Step], theirs: list[Step]
) -> None:
    base, cluster = apart(common, [], theirs)
    table, before = work_alone(base, own), rows(cluster)
    removed = set(cluster.removed_ids)
    hand_over(table.changes, cluster, "once")
    after = rows(cluster)
    hand_over(table.changes, cluster, "twice")
    assert rows(cluster) == after
    expected = (before.keys() | table.state.tasks.keys()) - removed - table.state.removed_ids.keys()
    # A removal spares other keepers, and groups that the cluster runs; `unit/standalone` has these rules.
    may_stay = {task for task, row in before.items() if row.listing or len(row.copies) > 1} & table.changes.keys()
    assert expected <= after.keys() <= expected | may_stay
    for task_id, row in after.items():
        change, known = table.changes.get(task_id), before.get(task_id)
        if change and change.task is None:
            continue
        if change and task_id in shared_tasks(table.changes) and known and task_hash(known) == task_hash(change.base):
            continue
        if change is None or change.task is None or known is None or task_hash(known) == task_hash(change.base):
            assert task_hash(row) == task_hash(change.task if change else known)
            continue
        assert row.attempt >= known.attempt
        if known.result is not None and known.result != change.base.result and not change.has_run_control:
            assert row.result == known.result
        has_other_keepers = known.listing and any(copy.folder != ME.folder for copy in known.copies)
        if change.has_run_control and change.task.state is TaskState.PAUSED and not has_other_keepers:
            assert row.state not in (TaskState.PENDING, TaskState.QUEUED, TaskState.DOWNLOADING)
