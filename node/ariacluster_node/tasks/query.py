"""List tasks: filter, search, sort and paginate.

Following the pages shows no task twice and skips none that existed throughout. In order of submission, the cursor is a
position that is valid on every node. Other orders change while the client reads, so this node keeps a snapshot of the
order; the tasks on a page are always current.

The indexes for sorting and searching are built on first use, follow the changes of the state, and are dropped when unused.
They identify a task by its sequence number, which never changes. Long operations run in small chunks, so that they don't
block the event loop.
"""

import asyncio
import secrets
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, filterfalse, islice
from typing import Generic, NamedTuple, TypeVar

from sortedcontainers import SortedList

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import Conflict, InvalidInput
from ariacluster.domain.file_types import FILE_TYPES, file_type
from ariacluster.domain.task import ATTENTION, DOWNLOADED, INTACT, CopyState, Task, TaskState, Trouble, name_of
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.routes import SORTS
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.file_locations import HAS_FILES, folders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.response_budget import fitting
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.attention_index import AttentionIndex
from ariacluster_node.tasks.contained_files import TaskContents

CHUNK_SIZE = 500
"""Tasks indexed before the event loop continues with other work: about 3 ms."""

SCAN_CHUNK_SIZE = 8_192
"""Sequence numbers processed before the event loop continues with other work: 1 to 3 ms."""

KEEP_S = 600.0
"""Seconds to keep an unused index: it takes about 20 MB with 100,000 tasks and slows down each change a little."""

MAX_SNAPSHOTS = 32
"""Snapshots kept at a time: 0.8 MB each with 100,000 tasks."""

SNAPSHOT_S = 600.0
"""Seconds a client may take between two pages."""

CACHE_SIZE = 4
"""Recent query results kept, for clients that page by offset and repeat the same query."""

CACHE_S = 1.0
"""Seconds a result sorted by speed or progress is reused, although every status report changes it."""

MAX_WORDS = 50
"""Different words of a search. Each takes a pass over all tasks."""

T = TypeVar("T")

Key = tuple[str, int] | tuple[int, int]

K = TypeVar("K", bound=Key)


def _seqs_of(state: ClusterState, task_state: TaskState | None = None) -> Sequence[int]:
    """Return the ascending sequence numbers of the tasks in a state, by default of all. They follow `state`."""
    return (state.by_state[task_state] if task_state else state.order).keys()


class FileSelector(NamedTuple):
    """Conditions on the files of a completed task. `folder`: the id of one that must have a copy."""

    type: str
    min_size: int
    folder: str

    def fits(self, task: Task) -> bool:
        return (
            task.result is not None
            and task.result.total_bytes >= self.min_size
            and (not self.type or file_type(task) == self.type)
            and (not self.folder or any(copy.folder == self.folder and copy.state in HAS_FILES for copy in task.copies))
        )


class NodeSelector(NamedTuple):
    """A node and its folder, by id. A task is on its downloader until its files have been delivered or moved from there,
    and on every node that keeps a copy. A group is on the node that runs it, and on its keepers."""

    id: str
    folder: str

    def fits(self, task: Task) -> bool:
        if task.listing:
            return task.assigned_to == self.id or self.keeps(task)
        for copy in task.copies:
            if copy.folder == self.folder and copy.state is not CopyState.WANTED and not copy.surplus:
                return True
        return folder == self.folder if (folder := _moved_to(task)) else task.node == self.id

    def keeps(self, group: Task) -> bool:
        copy = group.copy_in(self.folder)
        return copy is not None and not copy.surplus


def _moved_to(task: Task) -> str:
    """Return the folder for which the task's files have left their downloader; empty if they haven't."""
    if task.result is None or not task.copies or any(copy.original and not copy.surplus for copy in task.copies):
        return ""
    return task.copies[0].folder


class TaskSelector(NamedTuple):
    """Conditions that a task must all meet. `q` has case-folded words; a tag with the value None matches any value."""

    ids: frozenset[str] = frozenset()
    states: frozenset[TaskState] = frozenset()
    node: NodeSelector | None = None
    tags: frozenset[tuple[str, str | None]] = frozenset()
    q: str = ""
    files: FileSelector | None = None
    name: str = ""
    attention: bool = False
    """Whether the tasks that need attention match, as an alternative to `states`."""
    without_lost: bool = False
    """Whether to leave out the completed tasks that have lost their files."""

    @property
    def by_state_only(self) -> bool:
        """Whether it has no condition except `states`, which the state's own indexes can answer."""
        needs_index = self.attention or self.without_lost
        return not (self.ids or self.node or self.tags or self.q or self.files or self.name or needs_index)

    @property
    def selects_all(self) -> bool:
        return self.by_state_only and not self.states

    def fits(self, task: Task) -> bool:
        """Return whether the task meets all conditions except `q`. With `attention`, any state passes."""
        return (
            (not self.states or self.attention or task.state in self.states)
            and (self.node is None or self.node.fits(task))
            and all(key in task.spec.tags and value in (None, task.spec.tags[key]) for key, value in self.tags)
            and (self.files is None or self.files.fits(task))
            and (not self.ids or task.id in self.ids)
            and (not self.name or self.name == name_of(task))
        )

    def fits_in_part(self, task: Task, *, deletes_files: bool) -> bool:
        """Return whether a matching task is a group whose finished files the user may not have meant.

        One dead link is enough to make a group `failed`, and a node may run a group that only others keep.
        """
        if not task.listing:
            return False
        if self.node and not self.node.keeps(task):
            return True
        if not all(word in search_text(task) for word in self.q.split()):  # the search has only found a file
            return True
        may_have_files = task.attempt > 0 and task.state not in DOWNLOADED
        selects_by_status = bool(self.states) or self.attention
        return deletes_files and may_have_files and selects_by_status and TaskState.COMPLETED not in self.states


class Page(NamedTuple):
    """`total` is the number of matching tasks. `cursor` leads to the next page; None if this is the last."""

    tasks: list[TaskResource]
    total: int
    cursor: str | None


class ListSnapshot(NamedTuple):
    """The order of a list when the client requested its first page."""

    selector: TaskSelector
    sort: str
    seqs: "array[int]"


class CachedResult(NamedTuple):
    """The matching tasks in order, for a version of the state and a time (s)."""

    version: int
    at: float
    seqs: "array[int]"


class TaskQuery:
    """Answers `GET /tasks` and selects tasks by filter."""

    def __init__(
        self,
        replica: Replica,
        task_actions: TaskActions,
        node_actions: NodeActions,
        task_index: "TaskIndex",
        attention: AttentionIndex,
        contents: TaskContents,
        clock: Clock,
    ) -> None:
        self._replica = replica
        self._task_actions = task_actions
        self._node_actions = node_actions
        self._task_index = task_index
        self._attention = attention
        self._contents = contents
        self._clock = clock
        self._snapshots: dict[str, tuple[ListSnapshot, float]] = {}
        self._cache: dict[tuple[TaskSelector, str], CachedResult] = {}

    def parse_filter(self, request: TaskFilter) -> TaskSelector:
        """Parse a filter. Raises `InvalidInput` for unknown values."""
        member = self._node_actions.find_ever(request.node) if request.node is not None else None
        statuses = [TaskState.COMPLETED if status == INTACT else status for status in request.status]
        return TaskSelector(
            ids=frozenset(one.lower() for one in request.ids),
            states=frozenset(_parse_state(status) for status in statuses if status != ATTENTION),
            attention=ATTENTION in request.status,
            without_lost=INTACT in request.status and TaskState.COMPLETED not in request.status,
            node=NodeSelector(member.id, member.folder) if member else None,
            tags=frozenset(map(_parse_tag, request.tag)),
            q=_parse_words(request.q),
            files=self._file_selector(request) if request.file_type or request.min_size or request.stored_on else None,
            name=request.name,
        )

    def _file_selector(self, request: TaskFilter) -> FileSelector:
        if request.file_type not in ("", *FILE_TYPES):
            raise InvalidInput(
                "request.file_type", name=repr(request.file_type), valid=", ".join(FILE_TYPES), field="file_type"
            )
        folder = self._node_actions.find(request.stored_on).folder if request.stored_on else ""
        return FileSelector(request.file_type, request.min_size, folder)

    async def matching(self, selector: TaskSelector) -> list[str]:
        """Return the ids of all matching tasks in order of submission."""
        order = self._replica.state.order
        return [task_id for seq in await self._seqs(selector, "created") if (task_id := order.get(seq))]

    async def page(self, selector: TaskSelector, *, sort: str, cursor: str | None, offset: int, limit: int) -> Page:
        """Return a page of at most `limit` tasks, from `cursor` (of the previous page) or after the first `offset`. It has
        fewer if they exceed the budget of a response.

        `sort` is one of `routes.SORTS`, reversed by a leading `-`. Raises `InvalidInput` for an unknown order or
        cursor, `Conflict` for an expired cursor.
        """
        name = sort.removeprefix("-")
        if name not in SORTS:
            raise InvalidInput("request.order", name=repr(sort), valid=", ".join(SORTS), field="sort")
        if cursor is not None and offset:
            raise InvalidInput("request.cursor_or_offset", field="offset")
        if name == "created":
            return await self._page_by_seq(selector, sort, _parse_cursor(cursor), offset, limit)
        if cursor is not None:
            token, _, at = cursor.partition(".")
            return self._next_page(selector, sort, token, _parse_cursor(at) or 0, limit)
        seqs = await self._seqs(selector, sort)
        tasks, covered = self._read_page(selector, seqs[offset:], limit)
        if offset + covered >= len(seqs):
            return Page(tasks, len(seqs), None)
        token = self._store_snapshot(ListSnapshot(selector, sort, seqs))
        return Page(tasks, len(seqs), f"{token}.{offset + covered}")

    # -- order of submission ------------------------------------------------------------------------------------

    async def _page_by_seq(
        self, selector: TaskSelector, sort: str, cursor: int | None, offset: int, limit: int
    ) -> Page:
        backwards = sort.startswith("-")
        state = self._replica.state
        seqs: Sequence[int]
        if selector.by_state_only and len(selector.states) < 2:
            seqs = _seqs_of(state, *selector.states)
        else:
            seqs = await self._seqs(selector, "created")
        total = len(seqs)
        if backwards:
            end = total if cursor is None else bisect_left(seqs, cursor)
            end = max(0, end - offset)
            chosen = list(seqs[max(0, end - limit) : end])[::-1]
            more = end > limit
        else:
            start = offset if cursor is None else bisect_right(seqs, cursor)
            chosen = list(seqs[start : start + limit])
            more = total > start + limit
        tasks, covered = self._read_page(selector, chosen, limit)
        return Page(tasks, total, str(chosen[covered - 1]) if covered and (more or covered < len(chosen)) else None)

    # -- other orders -------------------------------------------------------------------------------------------

    def _store_snapshot(self, snapshot: ListSnapshot) -> str:
        """Store a snapshot of the list. Return its token."""
        now = self._clock.monotonic()
        for old in [token for token, (_, used_at) in self._snapshots.items() if now - used_at > SNAPSHOT_S]:
            del self._snapshots[old]
        while len(self._snapshots) >= MAX_SNAPSHOTS:
            del self._snapshots[min(self._snapshots, key=lambda token: self._snapshots[token][1])]
        token = secrets.token_hex(6)
        self._snapshots[token] = (snapshot, now)
        return token

    def _next_page(self, selector: TaskSelector, sort: str, token: str, at: int, limit: int) -> Page:
        snapshot, used_at = self._snapshots.get(token, (None, 0.0))
        now = self._clock.monotonic()
        if snapshot is None or now - used_at > SNAPSHOT_S:
            raise Conflict("request.cursor_expired", field="cursor")
        if (snapshot.selector, snapshot.sort) != (selector, sort):
            raise InvalidInput("request.cursor_query", field="cursor")
        self._snapshots[token] = (snapshot, now)
        tasks, covered = self._read_page(selector, snapshot.seqs[at:], limit)
        return Page(tasks, len(snapshot.seqs), f"{token}.{at + covered}" if at + covered < len(snapshot.seqs) else None)

    def _read_page(self, selector: TaskSelector, seqs: Sequence[int], limit: int) -> tuple[list[TaskResource], int]:
        """Return the tasks of a page, and how many of `seqs` it covers. Later tasks take the place of those that are gone or no
        longer match."""
        state = self._replica.state
        tasks = ((place, state.tasks[task_id]) for place, seq in enumerate(seqs) if (task_id := state.order.get(seq)))
        chosen = dict(islice(((place, task) for place, task in tasks if selector.fits(task)), limit))
        resources = fitting(self._task_actions.resources(chosen.values()))
        is_full = len(resources) < len(chosen) or len(resources) == limit
        return resources, list(chosen)[len(resources) - 1] + 1 if is_full else len(seqs)

    # -- selection ----------------------------------------------------------------------------------------------

    async def _seqs(self, selector: TaskSelector, sort: str) -> "array[int]":
        """Return the sequence numbers of all matching tasks in order. Snapshots share the result, so it must not be
        modified."""
        if selector.attention:
            return await self._seqs_with_attention(selector, sort)
        if selector.without_lost:
            lost = await self._attention.seqs(Trouble.LOST)
            found = await self._seqs(selector._replace(without_lost=False), sort)
            return array("Q", filterfalse(lost.__contains__, found)) if lost else found
        if selector.ids and sort == "created":
            tasks = self._replica.state.tasks
            chosen = {task.seq for i in selector.ids if (task := tasks.get(i))}
            return array("Q", await self._filter(selector, sorted(chosen)))
        cache_key, now = (selector, sort), self._clock.monotonic()
        cached = self._cache.get(cache_key)
        is_volatile = sort.removeprefix("-") in ("speed", "progress")
        if cached and cached.version == self._task_index.version and not (is_volatile and now - cached.at > CACHE_S):
            return cached.seqs
        version = self._task_index.version
        if sort == "created" and selector.states:
            seqs = sorted(chain.from_iterable(_seqs_of(self._replica.state, state) for state in selector.states))
        else:
            seqs = await self._task_index.sorted_by(sort.removeprefix("-"))
        if sort.startswith("-"):
            seqs.reverse()
        found = array("Q", await self._filter(selector, seqs))
        self._cache.pop(cache_key, None)
        while len(self._cache) >= CACHE_SIZE:
            del self._cache[next(iter(self._cache))]
        self._cache[cache_key] = CachedResult(version, now, found)
        return found

    async def _seqs_with_attention(self, selector: TaskSelector, sort: str) -> "array[int]":
        """Like `_seqs`. The result is not cached, because a task can come to need attention without any change of the state."""
        wanted = await self._attention.seqs()
        for task_state in selector.states:
            wanted.update(_seqs_of(self._replica.state, task_state))
        others = await self._seqs(selector._replace(attention=False, states=frozenset()), sort)
        return array("Q", filter(wanted.__contains__, others))

    async def _filter(self, selector: TaskSelector, seqs: list[int]) -> list[int]:
        """Return the matching tasks. Works in chunks, as each condition takes about 10 ms for 100,000 tasks, which would
        block the event loop."""
        if selector.by_state_only and not selector.states:
            return seqs
        texts = await self._task_index.search_texts() if selector.q else {}
        groups = await self._groups_with_file(selector.q) if selector.q else set()
        found: list[int] = []
        for chunk in _chunks(seqs, SCAN_CHUNK_SIZE):
            matches = _search(selector.q, chunk, texts)
            if groups:
                matches = list(filter(groups.union(matches).__contains__, chunk))
            found += self._filter_chunk(selector, matches)
            await asyncio.sleep(0)
        return found

    async def _groups_with_file(self, words: str) -> set[int]:
        """Return the sequence numbers of the groups in which a search finds one of the first files, as in a torrent."""
        state, found = self._replica.state, set()
        for group in [state.tasks[task_id] for task_id in state.groups]:
            contents = await self._contents.read(group)
            paths = {place: file.path.casefold() for place, file in enumerate(contents.files if contents else ())}
            if _search(words, list(paths), paths):
                found.add(group.seq)
            await asyncio.sleep(0)
        return found

    def _filter_chunk(self, selector: TaskSelector, chunk: Sequence[int]) -> Sequence[int]:
        state = self._replica.state
        order, by_id = state.order, state.tasks
        if not (selector.states or selector.node or selector.tags or selector.ids or selector.files or selector.name):
            return chunk
        tasks = [by_id[task_id] for seq in chunk if (task_id := order.get(seq))]
        if selector.states:
            tasks = [task for task in tasks if task.state in selector.states]
        if selector.node:
            tasks = [task for task in tasks if selector.node.fits(task)]
        return [
            task.seq
            for task in tasks
            if not (selector.tags or selector.ids or selector.files or selector.name) or selector.fits(task)
        ]


def _search(words: str, seqs: Sequence[int], texts: dict[int, str]) -> Sequence[int]:
    for word in words.split():  # a pass per word is much faster than `all` per task
        seqs = [seq for seq in seqs if word in texts.get(seq, "")]
    return seqs


def _parse_state(state: str) -> TaskState:
    try:
        return TaskState(state)
    except ValueError:
        valid = ", ".join([*TaskState, ATTENTION])
        raise InvalidInput("request.state", name=repr(state), valid=valid, field="status") from None


def _parse_words(text: str) -> str:
    """Return each word of a search once, case-folded."""
    words = dict.fromkeys(text.casefold().split())
    if len(words) > MAX_WORDS:
        raise InvalidInput("request.many_words", most=MAX_WORDS, field="q")
    return " ".join(words)


def _parse_tag(text: str) -> tuple[str, str | None]:
    key, separator, value = text.partition("=")
    return key, value if separator else None


def _parse_cursor(cursor: str | None) -> int | None:
    if cursor is None:
        return None
    if not (cursor.isascii() and cursor.isdigit() and len(cursor) < 19):
        raise InvalidInput("request.cursor", field="cursor")
    return int(cursor)


# -- indexes ------------------------------------------------------------------------------------------------------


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
    """Tasks without a section come last; in each section, the running ones come first."""
    return (f"{not section:d}{section}\0{task.state is not TaskState.DOWNLOADING:d}", task.seq)


SORT_KEYS: dict[str, Callable[[Task], Key]] = {
    "name": _name_key,
    "size": _size_key,
    "priority": _priority_key,
    "updated": _updated_key,
    "tag": _tag_key,
}
"""Sort keys that depend on the task alone, so that a change of the task gives both its old and its new position."""


def search_text(task: Task) -> str:
    """Return the case-folded text that a search looks through, without passwords."""
    paths = (file.path for file in task.result.files) if task.result and task.result.file_count > 1 else ()
    return "\n".join((name_of(task), task.info_hash, *paths, *map(redact_url, task.spec.urls))).casefold()


class LazyIndex:
    """An index over the tasks that follows changes. Tasks that change while it is being built and haven't been
    read yet are read later in their current version."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        self._building = asyncio.Lock()
        self._generation = 0  # number of times the state was replaced
        self._complete = False
        self._used_at = 0.0

    async def ready(self) -> None:
        """Return once the index is complete."""
        self._used_at = self._clock.monotonic()
        async with self._building:
            while not self._complete:
                await self._build()

    def follow(self, applied: ApplyResult | None) -> None:
        if applied is None:
            self._forget()
        elif self._clock.monotonic() - self._used_at > KEEP_S:
            if self._used_at:
                self._forget()
                self._used_at = 0.0
        else:
            for change in applied.changes:
                self.change(change)

    async def _build(self) -> None:
        generation, state = self._generation, self._replica.state
        for chunk in _chunks(list(state.order), CHUNK_SIZE):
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
        raise NotImplementedError

    def clear(self) -> None:
        raise NotImplementedError


class SortIndex(LazyIndex, Generic[K]):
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

    async def keys(self) -> "SortedList[K]":
        """Return the keys. They follow the state: read them before the next `await`."""
        await self.ready()
        return self._sorted

    async def seqs(self) -> list[int]:
        await self.ready()
        found: list[int] = []
        for chunk in _chunks(list(self._sorted), SCAN_CHUNK_SIZE):
            found += [seq for _, seq in chunk]
            await asyncio.sleep(0)
        return found


class SearchIndex(LazyIndex):
    """The search text of every task by sequence number."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        super().__init__(replica, clock)
        self.by_seq: dict[int, str] = {}

    def read(self, task: Task) -> None:
        self.by_seq[task.seq] = search_text(task)

    def change(self, change: Change) -> None:
        before, after = change
        if after is None:
            if before is not None:
                self.by_seq.pop(before.seq, None)
        elif (
            before is None
            or before.spec is not after.spec
            or before.result is not after.result
            or before.linked_document is not after.linked_document
            or before.copies is not after.copies
        ):
            self.read(after)

    def clear(self) -> None:
        self.by_seq = {}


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
        """Increases with every change of the state."""
        replica.watch(self._on_applied)

    async def sorted_by(self, sort: str) -> list[int]:
        """Return all sequence numbers sorted by one of `routes.SORTS`, ascending; equal ones in order of submission."""

        def seqs(task_state: TaskState | None = None) -> list[int]:
            return list(_seqs_of(self._replica.state, task_state))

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
        """Return the search texts by sequence number. The dict follows the state while it is read, so a task may be
        missing."""
        await self._search.ready()
        return self._search.by_seq

    def _running(self) -> dict[int, tuple[int, float]]:
        """Return speed and completed share of the tasks that nodes report."""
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
        node = folder.members[0].id if (folder := self._folders.get(_moved_to(task))) else task.node
        return _section_key("" if task.state is TaskState.PENDING else node or "", task)


async def _sorted_by_value(
    seqs: list[int], values: dict[int, int] | dict[int, float], last: Sequence[int]
) -> list[int]:
    """Return the tasks without a value, then those with one sorted by it, then `last`."""
    excluded = values.keys() | set(last)
    found: list[int] = []
    for chunk in _chunks(seqs, SCAN_CHUNK_SIZE):
        found += [seq for seq in chunk if seq not in excluded]
        await asyncio.sleep(0)
    return [*found, *sorted(values, key=lambda seq: (values[seq], seq)), *last]


def _chunks(items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    for start in range(0, len(items), size):
        yield items[start : start + size]
