"""Reset a finished task, so that its files are downloaded again."""

from msgspec.structs import replace

from ariacluster.domain.task import (
    Copy,
    CopyJob,
    CopyState,
    Seeding,
    Task,
)
from ariacluster_node.state import keepers
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.file_locations import (
    folders_of,
)


def without_files(state: ClusterState, task: Task, at: int) -> Task:
    """Return the task without its result and its files, ready to be downloaded again.

    It keeps the moves and copies that a user has asked for. If it is pinned to a node that has left, it loses the pin.
    """
    can_run = any(member.may_run(task.spec.node, ()) for member in state.members.values())
    spec = task.spec if can_run else replace(task.spec, node=None)
    if task.listing:
        return keepers.reopened(replace(task, spec=spec), folders_of(state.members), at)
    asked = (copy for copy in task.copies if copy.job is CopyJob.USER)
    jobs = tuple(
        Copy(folder=copy.folder, state=CopyState.WANTED, job=copy.job, replaces=copy.replaces) for copy in asked
    )
    task = replace(task, seeding=Seeding.NONE, uploaded=0, seeded_s=0)
    return replace(task, spec=spec, result=None, copies=jobs, delivery_due=False, source="", validator="")
