"""Queue of pending tasks, ordered so that a scheduling decision costs what it assigns, not what waits.

Tasks with the same requirements (tags, pinned node, disk space) form a group: if no node can take one of them, the
whole group is skipped. Within a group, tasks of the same origins form a line: while an origin is on hold, its line is
skipped.
"""

from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from typing import NamedTuple

from sortedcontainers import SortedDict, SortedList

from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Priority
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.retry import counts_tries

AGE_MS = 30 * 60_000
"""Head start per priority level in ms. A task of higher priority overtakes those that were submitted up to this much
earlier, so low priorities never starve."""

MAX_DUE_PER_WALK = 1_000
"""Delayed tasks moved to their lines in one walk; the next walk moves the rest. Each takes about 30 µs, and a hundred
thousand tasks may be scheduled for the same time."""

MAX_POSITION = 2**52
"""Limit of queue positions: it leaves room for the head starts of priorities, see `merge_rules`."""

_MIN_STEP = 4 * 1024 * 1024
"""Smallest step, in bytes, to which the required disk space is rounded up."""


def queue_position(now: int, priority: Priority) -> int:
    """Return the queue position of a task submitted at `now` (ms); lower is earlier."""
    return now - priority * AGE_MS


def overtakes(task: Task, idle: Task) -> bool:
    """Return whether the task starts before one that a node has not started. Only priorities count: a task that is retried
    was submitted earlier, too, and would take the place of others for nothing."""
    return task.spec.priority > idle.spec.priority and queue_key(task) < queue_key(idle)


def move_in_queue(queue: Sequence[tuple[int, int]], index: int, target: int) -> dict[int, int]:
    """Return the new queue positions by seq after which the task at `index` is at `target`. `queue`: queue position and
    seq of every task, sorted. Tasks behind it also move if several have the same position."""
    rest = list(queue)
    _, seq = rest.pop(index)
    lowest: int | None = None
    highest: int | None = None
    if target > 0:
        position, other = rest[target - 1]
        lowest = position + (other > seq)
    if target < len(rest):
        position, other = rest[target]
        highest = position - (other < seq)
    if lowest is None or highest is None:
        end = highest if lowest is None else lowest
        return {} if end is None else {seq: end}
    if lowest <= highest:
        return {seq: (lowest + highest) // 2}
    moved = {seq: lowest}
    last = (lowest, seq)
    for place in range(target, len(rest)):
        if rest[place] > last:
            break
        follower = rest[place][1]
        last = (last[0] + (last[1] > follower), follower)
        moved[follower] = last[0]
    return moved


class Requirements(NamedTuple):
    """The conditions for a node to run a task. `room`: free disk space in bytes, 0 if unknown; not required of the node `home`,
    which has partial data of the task. `counts_tries`: see `retry`; such tasks pass those that wait for a server."""

    tags: tuple[tuple[str, str], ...]
    node: str | None
    room: int = 0
    home: str | None = None
    counts_tries: bool = False
    keepers: tuple[str, ...] = ()
    """The folders that keep a group. They need no room, because they may have most of its files already."""
    needed_space: tuple[tuple[str, int], ...] = ()
    """See `Task`. For these nodes, it replaces `room`."""


NO_REQUIREMENTS = Requirements((), None)
"""The most common case: no tags, no pinned node, unknown size."""


def requirements_of(task: Task) -> Requirements:
    if not (task.size or task.needed_space or task.spec.tags or task.spec.node or task.spec.from_rpc):
        return NO_REQUIREMENTS
    room = room_for(task.size)
    return Requirements(
        tuple(sorted(task.spec.tags.items())),
        task.spec.node,
        room,
        task.data_node if room else None,
        counts_tries(task),
        tuple(sorted(copy.folder for copy in task.copies if not copy.surplus)) if task.listing else (),
        task.needed_space,
    )


def room_for(size: int) -> int:
    """Return the disk space to require for a file, rounded up by up to 1/32 so that files of similar size share a
    group."""
    piece = max(_MIN_STEP, 1 << max(0, size.bit_length() - 6))
    return -(-size // piece) * piece


QueueKey = tuple[int, int, str]
"""Sort key in a line: queue position, seq, task id. A plain tuple, which the garbage collector can skip."""

Origins = tuple[str, ...]


def queue_key(task: Task) -> QueueKey:
    return (task.queue_position, task.seq, task.id)


class Group:
    """The lines of tasks with the same requirements. `heads` has the first task of each line, in queue order."""

    def __init__(self) -> None:
        self.lines: dict[Origins, SortedList[QueueKey]] = {}
        self.heads: SortedDict[QueueKey, Origins] = SortedDict()

    def add(self, origins: Origins, queue_key: QueueKey) -> None:
        line = self.lines.get(origins)
        if line is None:
            self.lines[origins] = SortedList([queue_key])
            self.heads[queue_key] = origins
            return
        head = line[0]
        line.add(queue_key)
        if queue_key < head:
            del self.heads[head]
            self.heads[queue_key] = origins

    def discard(self, origins: Origins, queue_key: QueueKey) -> None:
        line = self.lines[origins]
        if line[0] == queue_key:
            del self.heads[queue_key]
            if len(line) > 1:
                self.heads[line[1]] = origins
        line.remove(queue_key)
        if not line:
            del self.lines[origins]


class PendingQueue:
    """Tasks that are ready, grouped by requirements, and tasks whose `not_before` has not come yet."""

    def __init__(self) -> None:
        self.groups: dict[Requirements, Group] = {}
        self._delayed: SortedList[tuple[int, str]] = SortedList()
        self._waiting: dict[str, Task] = {}
        self._priorities = dict.fromkeys(Priority, 0)

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, task: Task) -> None:
        self._waiting[task.id] = task
        self._priorities[task.spec.priority] += 1
        if task.not_before:
            self._delayed.add((task.not_before, task.id))
        else:
            self._enqueue(task)

    def discard(self, task: Task) -> None:
        """Remove the task; do nothing if it is not in the queue."""
        if self._waiting.pop(task.id, None) is None:
            return
        self._priorities[task.spec.priority] -= 1
        if (task.not_before, task.id) in self._delayed:
            self._delayed.remove((task.not_before, task.id))
            return
        requirements = requirements_of(task)
        group = self.groups[requirements]
        group.discard(origins_of(task.spec), queue_key(task))
        if not group.lines:
            del self.groups[requirements]

    def clear(self) -> None:
        """Remove everything, one item at a time, so that other threads can run in between."""
        while self._waiting:
            self._waiting.popitem()
        for group in self.groups.values():
            for line in group.lines.values():
                line.clear()
        self.groups.clear()
        self._delayed.clear()
        self._priorities = dict.fromkeys(Priority, 0)

    @property
    def ready(self) -> bool:
        """Whether any task is ready."""
        return bool(self.groups)

    def has_above(self, priority: Priority) -> bool:
        """Return whether any task, delayed or not, has a higher priority."""
        return any(count and waiting > priority for waiting, count in self._priorities.items())

    def next_due(self) -> int | None:
        """Return when the next delayed task becomes ready (ms), or None."""
        return self._delayed[0][0] if self._delayed else None

    def walk(self, now: int) -> "QueueWalk":
        """Iterate over the tasks that are ready at `now`, in order. Delayed tasks that are due move to their lines;
        this is a cache update, not a change of the state."""
        for _ in range(MAX_DUE_PER_WALK):
            if not self._delayed or self._delayed[0][0] > now:
                break
            _, task_id = self._delayed.pop(0)
            self._enqueue(self._waiting[task_id])
        return QueueWalk(self.groups)

    def _enqueue(self, task: Task) -> None:
        requirements = requirements_of(task)
        group = self.groups.get(requirements)
        if group is None:
            group = self.groups[requirements] = Group()
        group.add(origins_of(task.spec), queue_key(task))


class QueuedTask(NamedTuple):
    """A task that a `QueueWalk` yields."""

    queue_key: QueueKey
    requirements: Requirements
    origins: Origins

    @property
    def task_id(self) -> str:
        return self.queue_key[2]


class QueueWalk:
    """Iterator over the ready tasks. Lines are opened as they are reached, so that it costs only what it visits. The
    queue must not change meanwhile."""

    def __init__(self, groups: dict[Requirements, Group]) -> None:
        self._groups = groups
        self._heads: dict[Requirements, Iterator[tuple[QueueKey, Origins]]] = {
            requirements: iter(group.heads.items()) for requirements, group in groups.items()
        }
        self._open: list[tuple[QueueKey, Requirements, Origins, Iterator[QueueKey] | None]] = []
        for requirements in groups:
            self._push_next_head(requirements)
        self._skipped: set[Requirements] = set()

    def __iter__(self) -> Iterator[QueuedTask]:
        """Yield each task once. After `skip_group` or `skip_line`, the rest of its group or line is skipped."""
        while self._open:
            queue_key, requirements, origins, rest = heappop(self._open)
            if requirements in self._skipped:
                continue
            if rest is None:  # head of a line: the next line may have earlier tasks than the rest of this one
                self._push_next_head(requirements)
                rest = iter(self._groups[requirements].lines[origins])
                next(rest)
            self._line_skipped = False
            yield QueuedTask(queue_key, requirements, origins)
            if not self._line_skipped and requirements not in self._skipped and (following := next(rest, None)):
                heappush(self._open, (following, requirements, origins, rest))

    def skip_group(self, requirements: Requirements) -> None:
        """Skip the group: no node meets these requirements."""
        self._skipped.add(requirements)

    def skip_line(self) -> None:
        """Skip the rest of the current line."""
        self._line_skipped = True

    def _push_next_head(self, requirements: Requirements) -> None:
        if head := next(self._heads[requirements], None):
            key, origins = head
            heappush(self._open, (key, requirements, origins, None))
