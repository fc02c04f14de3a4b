"""The files of a group's tasks as one numbered list, in the order in which they were added.

Removing a task changes the numbers after it, so anything that lasts refers to the file's own task.
"""

from collections.abc import AsyncIterator

from ariacluster.domain.errors import Conflict, NotFound
from ariacluster.domain.task import Task, TaskState, name_of
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.group_commands import has_all_tasks
from ariacluster_node.system.concurrency import in_turns


async def numbered_tasks(state: ClusterState, group: Task) -> AsyncIterator[tuple[Task, range]]:
    """Yield the group's tasks with the numbers of their files. A torrent in a list of links may have several."""
    numbers = range(1, 1)
    async for task in in_turns(map(state.tasks.get, state.file_ids(group.id))):
        if task is None:
            raise Conflict("group.changed")
        numbers = range(numbers.stop, numbers.stop + (task.result.file_count if task.result else 1))
        yield task, numbers


async def locate(state: ClusterState, task: Task, index: int, field: str = "index") -> tuple[Task, int]:
    """Return the task that has file number `index`, and its number there. Raises `NotFound` if a group lacks it."""
    if not task.is_group:
        return task, index
    files, count = state.groups[task.id], 0
    if index <= len(files.by_path) == len(files.ids):  # a listed task is one file
        return state.tasks[files.ids.peekitem(index - 1)[1]], 1
    async for one, numbers in numbered_tasks(state, task):
        if index in numbers:
            return one, numbers.index(index) + 1
        count += len(numbers)
    raise NotFound("file_error.number", name=name_of(task), index=index, count=count, field=field)


def whole_folders(state: ClusterState, group: Task) -> list[str]:
    """Return the download folders that have all files of the group. Raises `Conflict` if there is none."""
    files = state.groups[group.id]
    if has_all_tasks(group, files) and (whole := [one for one in files.stored if files.stored[one] == len(files.ids)]):
        return whole
    if group.state is TaskState.COMPLETED:
        raise Conflict("group.not_whole", name=name_of(group))
    raise Conflict("file_error.unfinished", name=name_of(group), state=group.state)
