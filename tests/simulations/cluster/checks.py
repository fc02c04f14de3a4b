"""Final checks, after the cluster has settled."""

from ariacluster.domain.task import FINAL, TaskState
from ariacluster_node.state.commands import Cancel, Pause, Remove

from .world import Fleet

Asked = dict[str, type[Pause | Cancel | Remove] | None]
"""The user's last action on each accepted task; None if it was only submitted."""


def judge(fleet: Fleet, wanted: Asked) -> None:
    """Raise `Broken` with the task's events if an invariant is violated."""
    _every_task_ended(fleet, wanted)
    _whole_files_count(fleet)
    _no_leftovers(fleet)
    _replicas_agree(fleet)


def _every_task_ended(fleet: Fleet, wanted: Asked) -> None:
    rows = fleet.truth.tasks
    for task_id, wish in wanted.items():
        row = rows.get(task_id)
        if row is None:
            if wish is not Remove:
                raise fleet.broken("the task was lost", task_id)
            continue
        if wish is Remove:
            raise fleet.broken("the task should have been removed", task_id)
        if row.state is TaskState.COMPLETED:
            continue
        if row.state is TaskState.FAILED and row.reason and task_id in fleet.refused:
            continue
        if fleet.finds_no_room(row):
            continue
        if row.state is (TaskState.PAUSED if wish is Pause else TaskState.CANCELED if wish is Cancel else None):
            continue
        raise fleet.broken(f"it ended {row.state}", task_id)


def _whole_files_count(fleet: Fleet) -> None:
    for row in fleet.truth.tasks.values():
        where = [m for m in fleet.machines.values() if row.id in m.files]
        if row.state is TaskState.COMPLETED:
            assert row.node is not None
            home = fleet.machines[row.node]
            if home.gone:
                continue
            if fleet.sizes[row.id] not in home.files.get(row.id, {}).values():
                raise fleet.broken(f"the file is incomplete on {home.id}: {home.files.get(row.id)}", row.id)
        elif row.state is not TaskState.CANCELED and any(
            not m.gone and row.id in m.staged and m.staged[row.id].receipt for m in where
        ):
            raise fleet.broken("a complete file was never reported", row.id)


def _no_leftovers(fleet: Fleet) -> None:
    rows = fleet.truth.tasks
    for machine in fleet.machines.values():
        if machine.gone:
            continue
        for kind, there in (("download", machine.aria2), ("transfer", machine.transfers), ("half", machine.halfway)):
            for task_id in there:
                raise fleet.broken(f"{machine.id} still has a {kind} of it", task_id)
        if machine.staged.keys() != machine.data.keys():
            raise fleet.broken(f"{machine.id}: the model of its folders is wrong")
        for task_id in machine.staged:
            row = rows.get(task_id)
            if (
                row is None
                or row.state in FINAL - {TaskState.FAILED}
                or machine.id not in (row.data_node or row.node, *row.spare_nodes)
            ):
                raise fleet.broken(f"{machine.id} has a leftover folder", task_id)
    for member in fleet.truth.members:
        if any(fleet.finds_no_room(row) for row in fleet.truth.assigned_to(member)):
            continue
        if fleet.truth.load_of(member) or fleet.truth.expected_bytes(member):
            raise fleet.broken(f"something is still reserved on {member}")
    for origin in () if any(fleet.truth.load_of(member) for member in fleet.truth.members) else fleet.origins:
        if fleet.truth.connections_to(origin):
            raise fleet.broken(f"connections are still counted for {origin}")


def _replicas_agree(fleet: Fleet) -> None:
    for machine in fleet.machines.values():
        if machine.up and machine.state.tasks != fleet.truth.tasks:
            raise fleet.broken(f"{machine.id} has a different state")
