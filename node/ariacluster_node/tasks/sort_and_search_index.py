"""The indexes with which a node sorts and searches its tasks.

An index is built on first use, follows the changes of the state, and is dropped when unused. It identifies a task by its
sequence number (`Task.seq`), which never changes. Long operations run in small chunks, so that they don't block the event loop.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from itertools import chain

from sortedcontainers import SortedList

from ariacluster.domain.task import Task, TaskState, name_of
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.tasks.contained_files import has_unsearched_files
from ariacluster_node.tasks.filters import moved_to, search_text

CHUNK_SIZE = 500
"""Number of tasks that are indexed before the event loop continues with other work. That takes about 3 ms."""

SCAN_CHUNK_SIZE = 8_192
"""Number of tasks that are filtered or copied before the event loop continues with other work. That takes 1 to 3 ms."""

KEEP_S = 600.0
"""Seconds to keep an unused index: it takes about 20 MB with 100,000 tasks and slows down each change a little."""


Key = tuple[str, int] | tuple[int, int]
"""The sort key of a task: the value to sort by, followed by the task's sequence number."""


def seqs_of(state: ClusterState, task_state: TaskState | None = None) -> Sequence[int]:
    """Return the ascending sequence numbers of the tasks that are in `task_state`, or of all tasks.

    The result is a live view, which changes with the cluster state.
    """
    return (state.by_state[task_state] if task_state else state.order).keys()


def _name_key(task: Task) -> Key:
    return (name_of(task).casefold(), task.seq)


def _size_key(task: Task) -> Key:
    return (task.result.total_bytes if task.result else task.size, task.seq)


def _priority_key(task: Task) -> Key:
    return (int(task.spec.priority), task.seq)


def _updated_key(task: Task) -> Key:
    return (task.updated_at, task.seq)


def _tag_key(task: Task) -> Key:
    return _section_key(",".join(f"{key}={value}" for key, value in sorted(task.spec.tags.items())), task)


def _section_key(section: str, task: Task) -> Key:
    """Return a sort key that groups tasks by a label (`section`), such as their node or their tags.

    Tasks with an empty label come last. Within each group, the running tasks come first.
    """
    return (f"{not section:d}{section}\0{task.state is not TaskState.DOWNLOADING:d}", task.seq)


SORT_KEYS: dict[str, Callable[[Task], Key]] = {
    "name": _name_key,
    "size": _size_key,
    "priority": _priority_key,
    "updated": _updated_key,
    "tag": _tag_key,
}
"""Sort keys that depend on the task alone, so that a change of the task gives both its old and its new position."""


class LazyIndex:
    """Base class for an index over all tasks that is built on first use, and then kept up to date.

    The index is built in chunks. A task that changes before its chunk is reached is read in its current version.
    """

    def __init__(self, replica: Replica, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        self._building = asyncio.Lock()
        self._generation = 0
        """Counts how often the index was cleared, so that a build in progress can tell that it must start again."""
        self._complete = False
        self._used_at: float | None = None
        """When the index was last asked for (monotonic seconds); None while it is empty and follows no changes."""

    async def ready(self) -> None:
        """Build the index if necessary, and return once it is complete."""
        self._used_at = self._clock.monotonic()
        async with self._building:
            while not self._complete:
                await self._build()

    def follow(self, applied: ApplyResult | None) -> None:
        """Update the index after a log entry, or clear it if it is unused or if the whole state was replaced (None)."""
        if self._used_at is None:
            return
        if applied is None:
            self._forget()
        elif self._clock.monotonic() - self._used_at > KEEP_S:
            self._forget()
            self._used_at = None
        else:
            for change in applied.changes:
                self.change(change)

    async def _build(self) -> None:
        generation, state = self._generation, self._replica.state
        for chunk in chunks(list(state.order), CHUNK_SIZE):
            for seq in chunk:
                if (task_id := state.order.get(seq)) is not None:
                    self.read(state.tasks[task_id])
            await asyncio.sleep(0)
            if generation != self._generation:
                return
        self._complete = True

    def _forget(self) -> None:
        self._generation += 1
        self._complete = False
        self.clear()

    def read(self, task: Task) -> None:
        """Add a task unless the index has it."""
        raise NotImplementedError

    def change(self, change: Change) -> None:
        """Update the index for one task that was added, changed or removed."""
        raise NotImplementedError

    def clear(self) -> None:
        """Remove all tasks from the index."""
        raise NotImplementedError


class SortIndex[K: Key](LazyIndex):
    """The tasks that meet a condition, sorted by a key that ends with the sequence number."""

    def __init__(
        self,
        replica: Replica,
        clock: Clock,
        key: Callable[[Task], K],
        condition: Callable[[Task], bool] = lambda task: True,
    ) -> None:
        super().__init__(replica, clock)
        self._condition = condition
        self._key = key
        self._sorted: SortedList[K] = SortedList()

    def read(self, task: Task) -> None:
        if self._condition(task) and (key := self._key(task)) not in self._sorted:
            self._sorted.add(key)

    def change(self, change: Change) -> None:
        before, after = (self._key(task) if task and self._condition(task) else None for task in change)
        if before != after:
            if before:
                self._sorted.discard(before)
            if after:
                self._sorted.add(after)

    def clear(self) -> None:
        self._sorted = SortedList()

    async def keys(self) -> SortedList[K]:
        """Return the sorted keys. The list changes with the state, so read it before the next `await`."""
        await self.ready()
        return self._sorted

    async def seqs(self) -> list[int]:
        """Return the sequence numbers of the indexed tasks, in the order of their keys."""
        await self.ready()
        found: list[int] = []
        for chunk in chunks(list(self._sorted), SCAN_CHUNK_SIZE):
            found += [seq for _, seq in chunk]
            await asyncio.sleep(0)
        return found


class SearchIndex(LazyIndex):
    """The search text of every task by sequence number."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        super().__init__(replica, clock)
        self.by_seq: dict[int, str] = {}
        self.with_more_files: set[str] = set()
        """The ids of the tasks for which `has_unsearched_files` is true."""

    def read(self, task: Task) -> None:
        self.by_seq[task.seq] = search_text(task)
        if has_unsearched_files(task):
            self.with_more_files.add(task.id)
        else:
            self.with_more_files.discard(task.id)

    def change(self, change: Change) -> None:
        before, after = change
        if after is None:
            if before is not None:
                self.by_seq.pop(before.seq, None)
                self.with_more_files.discard(before.id)
        elif (
            before is None
            or before.spec is not after.spec
            or before.result is not after.result
            or before.linked_document is not after.linked_document
            or before.copies is not after.copies
        ):
            self.read(after)

    def clear(self) -> None:
        self.by_seq, self.with_more_files = {}, set()


class TaskIndex:
    """Sort and search indexes of this node's copy of the state."""

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._orders: dict[str, SortIndex[Key]] = {}
        self._folders = folders_of(replica.state.members)
        self._search = SearchIndex(replica, clock)
        self.version = 0
        """A counter that increases with every change of the state, so that cached results can be checked."""
        replica.watch(self._on_applied)

    async def sorted_by(self, sort: str) -> list[int]:
        """Return the sequence numbers of all tasks, ascending by one of `routes.SORTS`, with ties in order of submission."""

        def seqs(task_state: TaskState | None = None) -> list[int]:
            return list(seqs_of(self._replica.state, task_state))

        match sort:
            case "created":
                return seqs()
            case "status":
                return list(chain.from_iterable(map(seqs, TaskState)))
            case "active":
                return await _sorted_by_value(seqs(), {}, seqs(TaskState.DELIVERING) + seqs(TaskState.DOWNLOADING))
            case "speed":
                speeds = {seq: speed for seq, (speed, _) in self._running().items() if speed}
                return await _sorted_by_value(seqs(), speeds, ())
            case "progress":
                shares = {seq: share for seq, (_, share) in self._running().items() if share}
                return await _sorted_by_value(seqs(), shares, seqs(TaskState.DELIVERING) + seqs(TaskState.COMPLETED))
        key = self._node_key if sort == "node" else SORT_KEYS[sort]
        if sort not in self._orders:
            self._orders[sort] = SortIndex(self._replica, self._clock, key)
        return await self._orders[sort].seqs()

    async def search_texts(self) -> dict[int, str]:
        """Return the text that a search looks through for each task, by sequence number.

        The dict changes with the state, so a task that has been removed meanwhile may be missing.
        """
        await self._search.ready()
        return self._search.by_seq

    async def tasks_with_more_files(self) -> list[Task]:
        """Return the tasks that have files which their `search_texts` lack."""
        await self._search.ready()
        return list(filter(None, map(self._replica.state.tasks.get, self._search.with_more_files)))

    def _running(self) -> dict[int, tuple[int, float]]:
        """Return the speed (bytes/s) and completed fraction of each unfinished task in a status report, by sequence number."""
        tasks = self._replica.state.tasks
        return {
            task.seq: (progress.speed if task.state is TaskState.DOWNLOADING else 0, progress.completed / total)
            for node, (report, _) in self._node_status.reports().items()
            for task_id, progress in report.tasks.items()
            if (task := tasks.get(task_id)) is not None
            and (task.node, task.attempt) == (node, progress.attempt)
            and task.result is None
            and (total := progress.total or task.size or 1)
        }

    def _on_applied(self, applied: ApplyResult | None) -> None:
        self.version += 1
        self._search.follow(applied)
        members_changed = applied is None or applied.members_changed
        if members_changed:
            self._folders = folders_of(self._replica.state.members)
        for sort, order in self._orders.items():
            order.follow(None if members_changed and sort == "node" else applied)

    def _node_key(self, task: Task) -> Key:
        node = folder.members[0].id if (folder := self._folders.get(moved_to(task))) else task.node
        return _section_key("" if task.state is TaskState.PENDING else node or "", task)


async def _sorted_by_value(
    seqs: list[int], values: dict[int, int] | dict[int, float], last: Sequence[int]
) -> list[int]:
    """Return the sequence numbers that have no entry in `values`, then those in `values` by their value, and then `last`."""
    excluded = values.keys() | set(last)
    found: list[int] = []
    for chunk in chunks(seqs, SCAN_CHUNK_SIZE):
        found += [seq for seq in chunk if seq not in excluded]
        await asyncio.sleep(0)
    return [*found, *sorted(values, key=lambda seq: (values[seq], seq)), *last]


def chunks[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Yield consecutive slices of `items` with at most `size` items each."""
    for start in range(0, len(items), size):
        yield items[start : start + size]
