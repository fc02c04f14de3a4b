"""List tasks: filter, search, sort and paginate.

Following the pages shows no task twice and skips none that existed throughout. In order of submission, the cursor is a
position that is valid on every node. Other orders change while the client reads, so this node keeps a snapshot of the
order; the tasks on a page are always current.
"""

import asyncio
import secrets
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import chain, filterfalse, islice
from typing import NamedTuple

from ariacluster.domain.errors import Conflict, InvalidInput, Unavailable
from ariacluster.domain.file_types import FILE_TYPES
from ariacluster.domain.task import ATTENTION, INTACT, TaskState, Trouble, name_of
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.routes import SORTS
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.response_budget import fitting
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.attention_index import AttentionIndex
from ariacluster_node.tasks.contained_files import TaskContents
from ariacluster_node.tasks.file_search import FileSearch, Found
from ariacluster_node.tasks.filters import FileSelector, NodeSelector, TaskSelector
from ariacluster_node.tasks.sort_and_search_index import SCAN_CHUNK_SIZE, TaskIndex, chunks, seqs_of

MAX_SNAPSHOTS = 32
"""Maximum number of stored list orders (`ListSnapshot`). Each takes 0.8 MB with 100,000 tasks."""

SNAPSHOT_S = 600.0
"""Seconds that a client may take between two pages of a sorted list, before its cursor expires."""

CACHE_SIZE = 4
"""Number of recent query results that are kept, for clients that page by offset and repeat the same query."""

CACHE_S = 1.0
"""Seconds for which a list sorted by speed or progress is reused, although every status report changes that order."""

MAX_WORDS = 50
"""Maximum number of different words in a search. Each word takes a pass over all tasks."""


class Page(NamedTuple):
    """One page of a list of tasks."""

    tasks: list[TaskResource]
    total: int
    """The number of matching tasks on all pages."""
    cursor: str | None
    """The cursor that leads to the next page; None if this page is the last."""


class ListSnapshot(NamedTuple):
    """The order of a list of tasks at the time when a client requested its first page."""

    selector: TaskSelector
    sort: str
    seqs: array[int]


class CachedResult(NamedTuple):
    """The result of a recent query, which is reused while the state is unchanged."""

    version: int
    """The `TaskIndex.version` for which the result is valid."""
    at: float
    """When the query ran, in monotonic seconds."""
    seqs: array[int]
    """The sequence numbers of the matching tasks, in order."""


@dataclass
class TaskQuery:
    """Answers `GET /tasks` and selects tasks by filter."""

    replica: Replica
    task_actions: TaskActions
    node_actions: NodeActions
    task_index: TaskIndex
    attention: AttentionIndex
    contents: TaskContents
    clock: Clock
    _snapshots: dict[str, tuple[ListSnapshot, float]] = field(default_factory=dict, init=False)
    """The snapshots by the token in their cursors, each with the time of its last use (monotonic seconds)."""
    _cache: dict[tuple[TaskSelector, str], CachedResult] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._file_search = FileSearch(self.contents)

    def parse_filter(self, request: TaskFilter) -> TaskSelector:
        """Parse a filter. Raises `InvalidInput` for unknown values."""
        member = self.node_actions.find_ever(request.node) if request.node is not None else None
        statuses = [TaskState.COMPLETED if status == INTACT else status for status in request.status]
        return TaskSelector(
            ids=frozenset(task_id.lower() for task_id in request.ids),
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
        folder = self.node_actions.find(request.stored_on).folder if request.stored_on else ""
        return FileSelector(request.file_type, request.min_size, folder)

    async def matching(self, selector: TaskSelector) -> list[str]:
        """Return the ids of all matching tasks in order of submission."""
        order = self.replica.state.order
        return [task_id for seq in await self._seqs(selector, "created") if (task_id := order.get(seq))]

    async def page(self, selector: TaskSelector, *, sort: str, cursor: str | None, offset: int, limit: int) -> Page:
        """Return a page of at most `limit` matching tasks; fewer if they would make the response too large.

        The page begins at `cursor`, which comes from the previous page, or else after the first `offset` tasks. `sort` is one
        of `routes.SORTS`, reversed by a leading `-`.

        Raises `InvalidInput` for an unknown order or cursor, and `Conflict` for an expired cursor.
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
        """Return a page in order of submission. `cursor` is the sequence number of the last task on the previous page."""
        backwards = sort.startswith("-")
        state = self.replica.state
        seqs: Sequence[int]
        if selector.by_state_only and len(selector.states) < 2:
            seqs = seqs_of(state, *selector.states)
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
        has_next_page = covered > 0 and (more or covered < len(chosen))
        return Page(tasks, total, str(chosen[covered - 1]) if has_next_page else None)

    # -- other orders -------------------------------------------------------------------------------------------

    def _store_snapshot(self, snapshot: ListSnapshot) -> str:
        """Store the order of a list, and return the token by which a cursor refers to it. Old snapshots are dropped."""
        now = self.clock.monotonic()
        for old in [token for token, (_, used_at) in self._snapshots.items() if now - used_at > SNAPSHOT_S]:
            del self._snapshots[old]
        while len(self._snapshots) >= MAX_SNAPSHOTS:
            del self._snapshots[min(self._snapshots, key=lambda token: self._snapshots[token][1])]
        token = secrets.token_hex(6)
        self._snapshots[token] = (snapshot, now)
        return token

    def _next_page(self, selector: TaskSelector, sort: str, token: str, at: int, limit: int) -> Page:
        snapshot, used_at = self._snapshots.get(token, (None, 0.0))
        now = self.clock.monotonic()
        if snapshot is None or now - used_at > SNAPSHOT_S:
            raise Conflict("request.cursor_expired", field="cursor")
        if (snapshot.selector, snapshot.sort) != (selector, sort):
            raise InvalidInput("request.cursor_query", field="cursor")
        self._snapshots[token] = (snapshot, now)
        tasks, covered = self._read_page(selector, snapshot.seqs[at:], limit)
        return Page(tasks, len(snapshot.seqs), f"{token}.{at + covered}" if at + covered < len(snapshot.seqs) else None)

    def _read_page(self, selector: TaskSelector, seqs: Sequence[int], limit: int) -> tuple[list[TaskResource], int]:
        """Return up to `limit` of the tasks in `seqs` as a page, and how many items of `seqs` the page has used up.

        Tasks that are gone or no longer match are skipped, and later ones take their place.
        """
        state = self.replica.state
        tasks = ((place, state.tasks[task_id]) for place, seq in enumerate(seqs) if (task_id := state.order.get(seq)))
        chosen = dict(islice(((place, task) for place, task in tasks if selector.fits(task)), limit))
        resources = fitting(self.task_actions.resources(chosen.values()))
        is_full = len(resources) < len(chosen) or len(resources) == limit
        if not is_full:
            return resources, len(seqs)
        last_place = list(chosen)[len(resources) - 1]
        return resources, last_place + 1

    # -- selection ----------------------------------------------------------------------------------------------

    async def _seqs(self, selector: TaskSelector, sort: str) -> array[int]:
        """Return the sequence numbers of all matching tasks in the order `sort`.

        The cache and the snapshots share the result, so it must not be modified.
        """
        if selector.attention:
            return await self._seqs_with_attention(selector, sort)
        if selector.without_lost:
            lost = await self.attention.seqs(Trouble.LOST)
            found = await self._seqs(selector._replace(without_lost=False), sort)
            return array("Q", filterfalse(lost.__contains__, found)) if lost else found
        if selector.ids and sort == "created":
            tasks = self.replica.state.tasks
            chosen = {task.seq for task_id in selector.ids if (task := tasks.get(task_id))}
            return array("Q", await self._filter(selector, sorted(chosen), await self._search_files(selector)))
        cache_key, now = (selector, sort), self.clock.monotonic()
        cached = self._cache.get(cache_key)
        is_volatile = sort.removeprefix("-") in ("speed", "progress")
        if cached and cached.version == self.task_index.version and not (is_volatile and now - cached.at > CACHE_S):
            return cached.seqs
        version = self.task_index.version
        if sort == "created" and selector.states:
            seqs = sorted(chain.from_iterable(seqs_of(self.replica.state, state) for state in selector.states))
        else:
            seqs = await self.task_index.sorted_by(sort.removeprefix("-"))
        if sort.startswith("-"):
            seqs.reverse()
        in_files = await self._search_files(selector)
        found = array("Q", await self._filter(selector, seqs, in_files))
        self._cache.pop(cache_key, None)
        if in_files.unsearched:
            return found
        while len(self._cache) >= CACHE_SIZE:
            del self._cache[next(iter(self._cache))]
        self._cache[cache_key] = CachedResult(version, now, found)
        return found

    async def _seqs_with_attention(self, selector: TaskSelector, sort: str) -> array[int]:
        """Return the sorted sequence numbers of the matching tasks for a filter that includes those that need attention.

        The result is not cached, because a task can come to need attention without any change of the state.
        """
        wanted = await self.attention.seqs()
        for task_state in selector.states:
            wanted.update(seqs_of(self.replica.state, task_state))
        others = await self._seqs(selector._replace(attention=False, states=frozenset()), sort)
        return array("Q", filter(wanted.__contains__, others))

    async def _filter(self, selector: TaskSelector, seqs: list[int], in_files: Found) -> list[int]:
        """Return those of the sequence numbers whose tasks match, in the same order.

        This works in chunks, because each condition takes about 10 ms for 100,000 tasks, which would block the event loop.
        Raises `Unavailable` instead of finding nothing if a task whose files can't be searched might match.
        """
        if selector.by_state_only and not selector.states:
            return seqs
        texts = await self.task_index.search_texts() if selector.q else {}
        found: list[int] = []
        for chunk in chunks(seqs, SCAN_CHUNK_SIZE):
            matches = _search(selector.q, chunk, texts)
            if in_files.matches:
                matches = list(filter(in_files.matches.union(matches).__contains__, chunk))
            found += self._filter_chunk(selector, matches)
            await asyncio.sleep(0)
        if not found and (unsure := self._filter_chunk(selector, sorted(in_files.unsearched))):
            self._refuse_search(unsure)
        return found

    def _refuse_search(self, unsearched: Sequence[int]) -> None:
        """Raise `Unavailable` if one of these tasks still exists."""
        state = self.replica.state
        if task_id := next(filter(None, map(state.order.get, unsearched)), None):
            raise Unavailable("request.unsearched", name=name_of(state.tasks[task_id]))

    async def _search_files(self, selector: TaskSelector) -> Found:
        """Find the groups, torrents and Metalinks with a file whose path has all the words of the search, if there is one."""
        if not selector.q:
            return Found(set(), set())
        return await self._file_search.find(await self.task_index.tasks_with_more_files(), selector.q.split())

    def _filter_chunk(self, selector: TaskSelector, chunk: Sequence[int]) -> Sequence[int]:
        state = self.replica.state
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
    for word in words.split():  # One pass per word is much faster than calling `all` for each task.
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
