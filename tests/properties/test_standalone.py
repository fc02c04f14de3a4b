"""Whatever a standalone node and its cluster do meanwhile, the hand-over loses neither side's work."""

from unittest import mock

import msgspec
from hypothesis import given, settings

from ariacluster.domain.task import Copy, Task, TaskState
from ariacluster_node.standalone.hand_over import hand_over_commands
from ariacluster_node.standalone.local_changes import LocalChange, LocalTable
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Proposal, Refusal, Remove
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.state.file_locations import HAS_FILES, folders_of, folders_with_files, is_wanted_in
from ariacluster_node.state.merge_rules import task_hash
from ariacluster_node.state.state_machine import apply
from tests.support.models.invariants import check

from .strategies import MEMBERS, START, TASKS, Author, Step, file_histories, histories
from .test_merge import apart
from .test_state_machine import through_a_snapshot

ME = MEMBERS[0]
NEEDS_CLUSTER = Refusal("no_quorum", "")


def work_alone(state: ClusterState, steps: list[Step]) -> LocalTable:
    """Return the table of `ME` after these steps. Removals in a `stolen` step also delete the files."""
    table, author = LocalTable(through_a_snapshot(state), ME, {}), Author()
    author.now = START + 10**8
    for number, step in enumerate(steps):
        proposal = author.write(step, table.state)
        commands = tuple(
            Remove(command.task, step.stolen) if isinstance(command, Remove) else command
            for command in proposal.commands
        )
        proposal = msgspec.structs.replace(proposal, id=f"alone-{number}", commands=commands)
        assert not table.apply(proposal, NEEDS_CLUSTER).faults
    return table


def hand_over(changes: dict[str, LocalChange], cluster: ClusterState, name: str) -> None:
    with mock.patch("ariacluster_node.standalone.hand_over.apply", apply_without_faults):
        commands = tuple(hand_over_commands(changes.values(), cluster, ME.id))
    apply_without_faults(cluster, Proposal(id=name, at=START, node=ME.id, commands=commands))
    check(cluster)


def apply_without_faults(state: ClusterState, proposal: Proposal) -> None:
    assert not apply(state, proposal).faults


def rows(state: ClusterState) -> dict[str, Task]:
    """Return the tasks without the fields that differ between a node's own table and the cluster's."""
    return {row.id: msgspec.structs.replace(row, seq=0, handed_over=0) for row in state.tasks.values()}


def my_folder(cluster: ClusterState) -> str:
    return cluster.record_of(ME).folder


def is_for_me(task: Task, cluster: ClusterState) -> bool:
    """Return whether the task runs on `ME`, or its folder has the files or is a target. Other nodes may share that folder."""
    me = cluster.record_of(ME)
    runs_here = me.id == task.node or task.spec.node in me.references
    neighbors = [member for member in cluster.members.values() if member.folder == me.folder]
    return bool(runs_here or task.copy_in(me.folder) or targets(task.spec.deliver_to, [me, *neighbors]))


def files_elsewhere(task: Task, cluster: ClusterState) -> list[Copy]:
    return [copy for copy in task.copies if copy.folder != my_folder(cluster) and copy.state in HAS_FILES]


def is_deleted_only_here(change: LocalChange, known: Task, cluster: ClusterState) -> bool:
    """Return whether `ME` has deleted its copy of a task that another folder of the cluster keeps."""
    folders = folders_of(cluster.members)
    is_kept = any(copy.is_keeper and copy.folder in folders for copy in files_elsewhere(known, cluster))
    return change.task is None and change.with_data and bool(change.base.copy_in(my_folder(cluster))) and is_kept


def has_taken_delivery_over(change: LocalChange, cluster: ClusterState) -> bool:
    """Return whether `ME` has given up a result that it was to get from another folder."""
    base = change.base
    was_waiting = is_wanted_in(base, my_folder(cluster), folders_of(cluster.members))
    has_other_result = change.task is not None and change.task.result != base.result
    return was_waiting and bool(files_elsewhere(base, cluster)) and has_other_result


def check_deletion(known: Task, row: Task, cluster: ClusterState) -> None:
    """The other folders keep their files, and that of `ME` is no longer counted as having them."""
    assert files_elsewhere(row, cluster) == files_elsewhere(known, cluster)
    own_copy = row.copy_in(my_folder(cluster))
    assert own_copy is None or (own_copy.is_temporary and own_copy.state not in HAS_FILES)


def check_takeover(known: Task, own: Task, row: Task, cluster: ClusterState) -> None:
    """The cluster still delivers its files, unless `ME` has downloaded its own or canceled the task."""
    if own.result is None and own.state is not TaskState.CANCELED:
        assert row.result == known.result
        assert {copy.folder for copy in files_elsewhere(row, cluster)} == folders_with_files(known) - {
            my_folder(cluster)
        }


@given(histories | file_histories(), histories)
@settings(max_examples=50)
def test_unchanged_cluster_gets_the_local_table_and_keeps_other_copies(common: list[Step], own: list[Step]) -> None:
    [cluster] = apart(common, [])
    before = rows(cluster)
    table = work_alone(cluster, own)
    # A client that has lost the cluster's answer submits its task again, and then expects this node to run it.
    submitted = {intent.task for step in own for intent in step.intents if intent.action == "submit"}
    for task_id in (before.keys() & table.changes.keys()) - submitted:
        assert is_for_me(before[task_id], cluster)
    pending = [table.state.tasks[task] for task in table.state.by_state[TaskState.PENDING].values()]
    assert len(table.queue) == sum(map(table.runs, pending))

    saved = msgspec.msgpack.decode(msgspec.msgpack.encode(table.changes), type=dict[str, LocalChange])
    restarted = LocalTable(through_a_snapshot(cluster), ME, saved)
    local = rows(table.state)
    assert (rows(restarted.state), restarted.state.removed_ids) == (local, table.state.removed_ids)
    for name in ("first", "repeated after a lost answer"):
        hand_over(saved, cluster, name)
        after = rows(cluster)
        for task_id in TASKS:
            change, known = saved.get(task_id), before.get(task_id)
            if change and known and is_deleted_only_here(change, known, cluster):
                check_deletion(known, after[task_id], cluster)
            elif change and known and has_taken_delivery_over(change, cluster):
                check_takeover(known, local[task_id], after[task_id], cluster)
            else:
                assert after.get(task_id) == local.get(task_id)
                assert cluster.removed_ids.get(task_id) == table.state.removed_ids.get(task_id)


@given(histories | file_histories(), histories, histories)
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
    changed = before.keys() & table.changes.keys()
    spared = {task_id for task_id in changed if is_deleted_only_here(table.changes[task_id], before[task_id], cluster)}
    expected = (before.keys() | table.state.tasks.keys()) - removed - table.state.removed_ids.keys()
    assert after.keys() == expected | spared
    for task_id in spared:
        check_deletion(before[task_id], after[task_id], cluster)
    for task_id in expected:
        row, change, known = after[task_id], table.changes.get(task_id), before.get(task_id)
        if change is None or known is None:
            assert task_hash(row) == task_hash(change.task if change else known)
            continue
        assert change.task is not None
        if task_hash(known) == task_hash(change.base) and not has_taken_delivery_over(change, cluster):
            assert task_hash(row) == task_hash(change.task)
            continue
        assert row.attempt >= known.attempt
        if known.result is not None and known.result != change.base.result and not change.has_run_control:
            assert row.result == known.result
        if change.has_run_control and change.task.state is TaskState.PAUSED:
            assert row.state not in (TaskState.PENDING, TaskState.QUEUED, TaskState.DOWNLOADING)
