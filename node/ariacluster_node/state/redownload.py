"""Reset a finished task, so that its files are downloaded again."""

from msgspec.structs import replace

from ariacluster.domain.task import Seeding, Task
from ariacluster_node.state import keepers
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.file_locations import folders_of, keepers_of


def without_files(state: ClusterState, task: Task, at: int) -> Task:
    """Return the task without its result and its files, ready to be downloaded again for the same keepers.

    If it is pinned to a node that has left, it loses the pin.
    """
    can_run = any(member.may_run(task.spec.node, ()) for member in state.members.values())
    spec = task.spec if can_run else replace(task.spec, node=None)
    folders = folders_of(state.members)
    task = keepers.reopened(replace(task, spec=spec), folders, at)
    if task.listing:
        size = max(0, task.listing.total_bytes)
        return replace(task, size=size, checkpoint=None, needed_space=(), outdated_attempt=task.attempt)
    if spec.deliver_to and not keepers_of(task, folders):
        task = replace(task, delivery_due=True)
    return replace(task, seeding=Seeding.NONE, uploaded=0, seeded_s=0, source="", validator="")
