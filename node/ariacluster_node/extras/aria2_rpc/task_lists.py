"""The three lists of an aria2 client: active, waiting in queue order, and stopped in order of completion."""

from sortedcontainers import SortedList

from ariacluster.domain.task import ASSIGNED, FINAL, Seeding, Task, TaskState
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.status.flows import Traffic
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.state.commands import SetQueuePosition
from ariacluster_node.state.queue import move_in_queue
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.tasks.sort_and_search_index import SortIndex

MAX_STOPPED = 1_000
"""Number of stopped tasks that are listed, the latest ones: aria2's default of `max-download-result`."""

RUNNING = (TaskState.DOWNLOADING, TaskState.DELIVERING)
"""The states that aria2's clients always see as `active`.

Delivering counts, because clients take the files as soon as a download is `complete`.
"""

Key = tuple[int, int]
"""A task's place in a sorted list: the value that it is sorted by, and its `seq`."""


_STATUSES = {
    TaskState.PENDING: "waiting",
    TaskState.QUEUED: "waiting",
    TaskState.DOWNLOADING: "active",
    TaskState.DELIVERING: "active",
    TaskState.PAUSED: "paused",
    TaskState.COMPLETED: "complete",
    TaskState.FAILED: "error",
    TaskState.CANCELED: "removed",
}

WAITING, STOPPED = ("waiting", "paused"), ("complete", "error", "removed")


def aria2_status(task: Task) -> str:
    """Return aria2's word for the task's state.

    A torrent stays active while it seeds, and so does a task that moves to another node with its partial download.
    """
    if task.seeding and task.state is TaskState.COMPLETED:
        return "paused" if task.seeding is Seeding.PAUSED else "active"
    if task.data_node is not None and task.state is TaskState.QUEUED:
        return "active"
    return _STATUSES[task.state]


def is_active(task: Task) -> bool:
    """Return whether `tellActive` lists the task."""
    return aria2_status(task) == "active"


def is_waiting(task: Task) -> bool:
    """Return whether the task is in aria2's waiting queue, which includes paused downloads."""
    return aria2_status(task) in WAITING


def is_stopped(task: Task) -> bool:
    """Return whether the task is in aria2's list of results."""
    return aria2_status(task) in STOPPED and not task.hidden


class TaskLists:
    """Keep the tasks sorted into aria2's three lists, and answer questions about these lists."""

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock) -> None:
        self._replica = replica
        self._node_status = node_status
        self._waiting = SortIndex(replica, clock, lambda task: (task.queue_position, task.seq), is_waiting)
        self._stopped = SortIndex(replica, clock, lambda task: (task.updated_at, task.seq), is_stopped)
        replica.watch(self._waiting.follow)
        replica.watch(self._stopped.follow)

    def active(self) -> list[Task]:
        """Return the running tasks in order of submission."""
        state = self._replica.state
        seqs = [seq for task_state in (*ASSIGNED, TaskState.DELIVERING) for seq in state.by_state[task_state]]
        seqs += (task.seq for task in self._seeders())
        tasks = (state.tasks[state.order[seq]] for seq in sorted(seqs))
        return [task for task in tasks if is_active(task)]

    async def waiting(self, offset: int, count: int) -> list[Task]:
        """Return `count` tasks of the queue from `offset`; see `page`."""
        return self._tasks(page(await self._waiting.keys(), offset, count))

    async def stopped(self, offset: int, count: int) -> list[Task]:
        """Return `count` of the latest `MAX_STOPPED` tasks, the oldest first; see `page`."""
        return self._tasks(page((await self._stopped.keys())[-MAX_STOPPED:], offset, count))

    async def place_of(self, task: Task) -> tuple[int, int]:
        """Return the place of the task in the queue, and the last place."""
        queue = await self._waiting.keys()
        return queue.bisect_left((task.queue_position, task.seq)), len(queue) - 1

    async def move(self, task_id: str, place: int) -> int | None:
        """Move a task to this place in the queue, or to the nearest one. Return its new place; None if it does not wait."""
        queue = await self._waiting.keys()
        task = self._replica.state.tasks.get(task_id)
        if task is None or not is_waiting(task):
            return None
        place = max(0, min(place, len(queue) - 1))
        old = queue.bisect_left((task.queue_position, task.seq))
        if place != old:
            state = self._replica.state
            moved = move_in_queue(queue, old, place)
            await self._replica.propose(
                [SetQueuePosition(state.order[seq], position) for seq, position in moved.items()]
            )
        return place

    def progress(self, task: Task) -> Progress | None:
        """Return the latest progress that the task's node has reported; None once the task neither downloads nor seeds."""
        return self._node_status.last_progress(task) if task.result is None or task.seeding else None

    def counts(self) -> tuple[int, int, int]:
        """Return the number of active, waiting and stopped tasks."""
        state = self._replica.state
        count = {task_state: len(seqs) for task_state, seqs in state.by_state.items()}
        queued = (state.tasks[task_id] for task_id in state.by_state[TaskState.QUEUED].values())
        moving = sum(map(is_active, queued))
        waiting = count[TaskState.PENDING] + count[TaskState.PAUSED] + count[TaskState.QUEUED] - moving
        active = sum(count[task_state] for task_state in RUNNING) + moving
        seeders = self._seeders()
        uploading = sum(map(is_active, seeders))
        stopped = sum(count[task_state] for task_state in FINAL) - len(seeders) - len(state.hidden)
        return active + uploading, waiting + len(seeders) - uploading, stopped

    def _seeders(self) -> list[Task]:
        """Return the completed torrents that still seed or have paused seeding. Clients don't see these as complete yet."""
        state = self._replica.state
        return [task for task_id in state.seeding if (task := state.tasks[task_id]).state is TaskState.COMPLETED]

    def speeds(self) -> tuple[int, int]:
        """Return the cluster's speeds from and to the internet."""
        traffic = Traffic(self._replica.state, self._node_status.views())
        return traffic.download.total(), traffic.upload.total()

    def aria2_version(self) -> str:
        """Return the lowest version of aria2 in the cluster; empty if no node has reported one."""
        versions = {
            view.report.aria2_version for view in self._node_status.views() if view.report and view.report.aria2_version
        }
        return min(versions, key=_version_numbers, default="")

    def _tasks(self, keys: list[Key]) -> list[Task]:
        state = self._replica.state
        return [state.tasks[state.order[seq]] for _, seq in keys]


def _version_numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".") if part.isdigit()]


def page(keys: SortedList[Key] | list[Key], offset: int, count: int) -> list[Key]:
    """Return `count` keys from `offset`, as `tellWaiting` pages.

    A negative offset counts from the end, -1 being the last key, and the page goes backwards from there.
    """
    if offset >= 0:
        return list(keys[offset : offset + count])
    end = len(keys) + offset + 1
    return list(keys[max(0, end - count) : end])[::-1] if end > 0 else []
