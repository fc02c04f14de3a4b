"""The queue of pending tasks, indexed so that the cost of scheduling depends on the tasks assigned, not on those waiting.

Tasks with the same requirements (tags, pinned node, target, disk space) form a bucket: if no node can take one of them, the
bucket is skipped. Within a bucket, tasks with the same origin servers form a line: while those servers are busy, the line is
skipped.
"""

from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from typing import NamedTuple

from sortedcontainers import SortedDict, SortedList

from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings, TorrentUse
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.task_spec import Priority
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.retry import awaited_login, counts_tries

AGE_MS = 30 * 60_000
"""The head start in the queue for each level of priority, in ms.

A task of higher priority overtakes only those that were submitted up to this much earlier, so low priorities never starve.
"""

MAX_DUE_PER_WALK = 1_000
"""The most delayed tasks that one call of `walk` makes ready; the next call continues.

Each takes about 30 µs, and a hundred thousand tasks may be scheduled for the same time.
"""

MAX_POSITION = 2**52
"""The largest absolute queue position that a user can set.

It leaves room for the head starts of priorities below the limit that `merge_rules.has_valid_counters` checks.
"""

_MIN_STEP = 4 * 1024 * 1024
"""Smallest step, in bytes, to which the required disk space is rounded up."""


def queue_position(now: int, priority: Priority) -> int:
    """Return the queue position of a task submitted at `now` (ms); lower is earlier."""
    return now - priority * AGE_MS


def urgent_position(task: Task) -> int:
    """Return the queue position that the task would have if it had been submitted as urgent."""
    return queue_position(task.created_at, Priority.URGENT)


def is_put_first(task: Task) -> bool:
    """Return whether the task waits at the front of the queue, where a user has put it: further ahead than priorities reach."""
    # Nodes must not keep their slots ready for a task that was delayed when it last changed.
    is_ready = task.state in (TaskState.PENDING, TaskState.QUEUED) and task.not_before <= task.updated_at
    return task.spec.priority is Priority.URGENT and is_ready and task.queue_position < urgent_position(task)


def overtakes(task: Task, idle: Task) -> bool:
    """Return whether a pending `task` should take the slot of `idle`, a task that is assigned but has not started.

    Only a higher priority justifies that. A retried task is also earlier in the queue, but would displace others for nothing.
    """
    return task.spec.priority > idle.spec.priority and queue_key(task) < queue_key(idle)


def move_in_queue(queue: Sequence[tuple[int, int]], index: int, target: int) -> dict[int, int]:
    """Return the new queue positions, by `Task.seq`, that move the task at `index` of the queue to the index `target`.

    `queue` has the queue position and seq of every task, sorted. Tasks behind the target also get new positions if there is no
    gap to move into.
    """
    rest = list(queue)
    _, seq = rest.pop(index)
    lowest: int | None = None
    highest: int | None = None
    if target > 0:
        lowest = _position_behind(rest[target - 1], seq)
    if target < len(rest):
        next_position, next_seq = rest[target]
        highest = next_position - 1 if next_seq < seq else next_position
    if lowest is None or highest is None:
        end = highest if lowest is None else lowest
        return {} if end is None else {seq: end}
    if lowest <= highest:
        return {seq: (lowest + highest) // 2}
    # There is no gap between the two neighbors, so the following tasks move back until the order is right.
    moved = {seq: lowest}
    last = (lowest, seq)
    for follower in rest[target:]:
        if follower > last:
            break
        _, follower_seq = follower
        moved[follower_seq] = _position_behind(last, follower_seq)
        last = (moved[follower_seq], follower_seq)
    return moved


def _position_behind(predecessor: tuple[int, int], seq: int) -> int:
    """Return the lowest queue position at which the task `seq` sorts after `predecessor`, a pair of position and seq."""
    position, predecessor_seq = predecessor
    return position + 1 if predecessor_seq > seq else position


class Requirements(NamedTuple):
    """The conditions that a node must meet to run a task."""

    tags: tuple[tuple[str, str], ...]
    """The tags that the node must have, as sorted pairs of key and value."""
    node: str | None
    """The name or id of the node that the task is pinned to, if any."""
    room: int = 0
    """The free disk space that the task needs, in bytes; 0 if unknown."""
    home: str | None = None
    """The node that has partial data of the task, if any. `room` is not required of that node."""
    counts_tries: bool = False
    """Whether the task must be tried even if its server is busy or unreachable; see `retry.counts_tries`."""
    keepers: tuple[str, ...] = ()
    """The folders that keep a group, or have followed a file. They need no `room`, because they may have most bytes already."""
    needed_space: tuple[tuple[str, int], ...] = ()
    """The nodes that have given the task back for lack of space, each with the bytes that it needs there instead of `room`."""
    deliver_to: str | None = None
    """The target of the task's files, to which the node needs a path."""
    preferred_tags: tuple[tuple[str, str], ...] = ()
    """The tags that the task prefers. A laptop with one of them may run the task even away from home."""
    dir: str | None = ""
    """The folder that gets the files, which decides their disk. None stands for any subfolder; see `_known_destination`."""
    login: str = ""
    """The server whose remembered login the task waits for, if any."""
    torrent_use: TorrentUse = TorrentUse.NONE

    def are_met_by(self, member: Member, settings: ClusterSettings) -> bool:
        """Return `task.may_run` for the tasks with these requirements."""
        return member.may_run(self.node, self.tags) and not settings.torrent_obstacle(member, self.torrent_use)


NO_REQUIREMENTS = Requirements((), None)
"""The most common case: no tags, no pinned node, no target, unknown size."""


def requirements_of(task: Task) -> Requirements:
    """Return the conditions that a node must meet to run the task."""
    names_nodes = task.spec.tags or task.spec.prefer_tags or task.spec.node or task.spec.deliver_to or task.is_group
    login, torrent_use = awaited_login(task), task.torrent_use
    if not (
        task.size or task.needed_space or names_nodes or task.spec.from_rpc or task.spec.dir or login or torrent_use
    ):
        return NO_REQUIREMENTS
    # Files that are there already need no room. If they aren't, the node reports the space that it lacks.
    room = 0 if task.checks_existing_files else room_for(task.size)
    keepers = [copy.folder for copy in task.copies if copy.is_keeper] if task.is_group else task.following_folders
    return Requirements(
        tuple(sorted(task.spec.tags.items())),
        task.spec.node,
        room,
        task.data_node if room else None,
        counts_tries(task),
        tuple(sorted(keepers)),
        task.needed_space,
        task.spec.deliver_to,
        tuple(sorted(task.spec.prefer_tags.items())),
        _known_destination(task),
        login,
        torrent_use,
    )


def _known_destination(task: Task) -> str | None:
    """Return the task's destination, or None for a new task of unknown size in a subfolder.

    Thousands of those may have a folder each, and would then need a bucket each. Their node checks the disk in any case.
    """
    return task.spec.destination if task.size or task.attempt or not task.spec.dir else None


def room_for(size: int) -> int:
    """Return the disk space to require for a file of this size.

    The size is rounded up by up to 1/32, and to a multiple of `_MIN_STEP`, so that files of similar size share a bucket.
    """
    piece = max(_MIN_STEP, 1 << max(0, size.bit_length() - 6))
    return (size + piece - 1) // piece * piece


QueueKey = tuple[int, int, str]
"""The sort key of a pending task: its queue position, seq and id. It is a plain tuple, which the garbage collector skips."""

Origins = tuple[str, ...]
"""The origin servers (`host:port`) of a task, sorted."""


def queue_key(task: Task) -> QueueKey:
    """Return the key by which the queue sorts the task. The task with the lowest key starts first."""
    return (task.queue_position, task.seq, task.id)


class Bucket:
    """The pending tasks with the same requirements, in one sorted line for each set of origin servers."""

    def __init__(self) -> None:
        self.lines: dict[Origins, SortedList[QueueKey]] = {}
        self.heads: SortedDict[QueueKey, Origins] = SortedDict()
        """The key of each line's first task, in queue order, with the origins of that line."""

    def add(self, origins: Origins, queue_key: QueueKey) -> None:
        """Insert a task's key into the line for its origins."""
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
        """Remove a task's key from the line for its origins. The key must be in that line."""
        line = self.lines[origins]
        if line[0] == queue_key:
            del self.heads[queue_key]
            if len(line) > 1:
                self.heads[line[1]] = origins
        line.remove(queue_key)
        if not line:
            del self.lines[origins]


class PendingQueue:
    """The pending tasks: those that are ready, in buckets by requirements, and those whose `not_before` has not come yet."""

    def __init__(self) -> None:
        self.buckets: dict[Requirements, Bucket] = {}
        self._delayed: SortedList[tuple[int, str]] = SortedList()
        self._waiting: dict[str, Task] = {}
        self._priorities = dict.fromkeys(Priority, 0)

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, task: Task) -> None:
        """Add a pending task. If it has a `not_before`, it becomes ready only when `walk` is called after that time."""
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
        bucket = self.buckets[requirements]
        bucket.discard(origins_of(task.spec), queue_key(task))
        if not bucket.lines:
            del self.buckets[requirements]

    def clear(self) -> None:
        """Remove everything, one item at a time, so that other threads can run in between."""
        while self._waiting:
            self._waiting.popitem()
        for bucket in self.buckets.values():
            for line in bucket.lines.values():
                line.clear()
        self.buckets.clear()
        self._delayed.clear()
        self._priorities = dict.fromkeys(Priority, 0)

    @property
    def ready(self) -> bool:
        """Whether any task is ready to start, as opposed to waiting for its `not_before`."""
        return bool(self.buckets)

    def first_positions(self) -> Iterator[int]:
        """Yield the queue position of the first ready task of each bucket."""
        for bucket in self.buckets.values():
            position, _, _ = next(iter(bucket.heads))
            yield position

    def has_above(self, priority: Priority) -> bool:
        """Return whether any pending task, delayed or not, has a higher priority than this."""
        return any(count and waiting > priority for waiting, count in self._priorities.items())

    def next_due(self) -> int | None:
        """Return when the next delayed task becomes ready (ms), or None."""
        return self._delayed[0][0] if self._delayed else None

    def walk(self, now: int) -> QueueWalk:
        """Return an iterator over the tasks that are ready at `now`, in queue order.

        This first moves delayed tasks that are due into their buckets. That updates an index, and is no change of the
        replicated state.
        """
        for _ in range(MAX_DUE_PER_WALK):
            if not self._delayed or self._delayed[0][0] > now:
                break
            _, task_id = self._delayed.pop(0)
            self._enqueue(self._waiting[task_id])
        return QueueWalk(self.buckets)

    def _enqueue(self, task: Task) -> None:
        requirements = requirements_of(task)
        bucket = self.buckets.get(requirements)
        if bucket is None:
            bucket = self.buckets[requirements] = Bucket()
        bucket.add(origins_of(task.spec), queue_key(task))


class QueuedTask(NamedTuple):
    """A pending task as `QueueWalk` yields it, with the keys of its bucket and its line."""

    queue_key: QueueKey
    requirements: Requirements
    origins: Origins

    @property
    def task_id(self) -> str:
        """The id of the task."""
        return self.queue_key[2]


class QueueWalk:
    """An iterator over the ready tasks in queue order, which can skip whole buckets and lines.

    It looks at a line only when it reaches it, so the cost depends on the tasks visited. The queue must not change meanwhile.
    """

    def __init__(self, buckets: dict[Requirements, Bucket]) -> None:
        self._buckets = buckets
        self._heads: dict[Requirements, Iterator[tuple[QueueKey, Origins]]] = {
            requirements: iter(bucket.heads.items()) for requirements, bucket in buckets.items()
        }
        self._open: list[tuple[QueueKey, Requirements, Origins, Iterator[QueueKey] | None]] = []
        """A heap with the next task of each line that was reached.

        The iterator over the rest of the line is None at its first task.
        """
        for requirements in buckets:
            self._push_next_head(requirements)
        self._skipped: set[Requirements] = set()

    def __iter__(self) -> Iterator[QueuedTask]:
        """Yield each task once, except those that `skip_bucket` or `skip_line` has excluded."""
        while self._open:
            queue_key, requirements, origins, rest = heappop(self._open)
            if requirements in self._skipped:
                continue
            if rest is None:
                # This is the first task of its line. The next line may have tasks that come before the rest of this one.
                self._push_next_head(requirements)
                rest = iter(self._buckets[requirements].lines[origins])
                next(rest)
            self._line_skipped = False
            yield QueuedTask(queue_key, requirements, origins)
            if not self._line_skipped and requirements not in self._skipped and (following := next(rest, None)):
                heappush(self._open, (following, requirements, origins, rest))

    def skip_bucket(self, requirements: Requirements) -> None:
        """Skip all further tasks with these requirements, because no node meets them."""
        self._skipped.add(requirements)

    def skip_line(self) -> None:
        """Skip all further tasks with the same requirements and origin servers as the task that was just yielded."""
        self._line_skipped = True

    def _push_next_head(self, requirements: Requirements) -> None:
        if head := next(self._heads[requirements], None):
            key, origins = head
            heappush(self._open, (key, requirements, origins, None))
