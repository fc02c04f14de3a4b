"""Publish events to subscribers."""

import asyncio
import contextlib
import heapq
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain, islice
from typing import Any

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError, NotReady, Overloaded
from ariacluster.domain.history import Entry
from ariacluster.domain.member import Progress
from ariacluster.domain.task import Task, TaskState
from ariacluster.protocol.events import PERIOD, Bye, Frame, Hello, History, Nodes, Summary
from ariacluster.protocol.resources import NamedId, NodeResource, TaskResource
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatusTable
from ariacluster_node.cluster.status import ClusterStatus
from ariacluster_node.events.history_query import HistoryService
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.serializers import history_entry
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.concurrency import WakeEvent
from ariacluster_node.tasks.actions import TaskActions

MAX_BUFFER = 1024 * 1024
"""Limit for unread frames of a subscriber in bytes: some minutes of events. A slower subscriber is disconnected."""

NEW_TASKS_BYTES = MAX_BUFFER // 2
"""A frame takes newly watched tasks until it has this size. The others follow when the subscriber has read it."""

MAX_WAITING = 4_096
"""Limit for the number of unread frames."""

FRAMES_PER_BATCH = 256
"""Missed events encoded at a time: about 2 ms."""


class Encoded:
    """An encoded frame, shared by all subscribers that get it. `seq`: number of the history entry, if it has one."""

    def __init__(self, kind: str, json: bytes, seq: int | None = None) -> None:
        self.kind = kind
        self.json = json
        self.seq = seq

    @cached_property
    def sse(self) -> bytes:
        """The frame as a server-sent event (WHATWG HTML, section 9.2.6). The JSON contains no line breaks."""
        number = b"" if self.seq is None else b"id: %d\n" % self.seq
        return b"%sevent: %s\ndata: %s\n\n" % (number, self.kind.encode(), self.json)


def encode_frame(frame: Frame) -> Encoded:
    kind = str(type(frame).__struct_config__.tag)
    return Encoded(kind, msgspec.json.encode(frame), frame.entry.seq if isinstance(frame, History) else None)


class Subscription:
    """The frames for one subscriber. `new_tasks`: watched tasks that it hasn't received yet. `knows_nodes` and
    `knows_summary`: whether it has received them in full, so that changes are enough."""

    def __init__(self, topics: Iterable[str], *, watch: Iterable[str] = (), top: int = 0) -> None:
        self.topics = frozenset(topics)
        self.watched: frozenset[str] = frozenset()
        self.new_tasks: set[str] = set()
        self.top = 0
        self.knows_nodes = self.knows_summary = False
        self.last_event = 0
        """Number of the last event that it had when it subscribed."""
        self.ended = False
        self.end_code = ""
        """Why it ended: the code of the last frame."""
        self._replayed: Iterator[Encoded] = iter(())
        self._frames: deque[Encoded] = deque()
        self._size = 0
        self._changed = asyncio.Event()
        self.follow(watch, top)

    @property
    def is_behind(self) -> bool:
        """Return whether the subscriber has too much unread to get a frame with new tasks."""
        return self._size > NEW_TASKS_BYTES // 2

    def follow(self, watch: Iterable[str], top: int) -> None:
        """Replace the watched tasks."""
        before, self.watched = self.watched, frozenset(watch)
        self.new_tasks = (self.new_tasks & self.watched) | (self.watched - before)
        if top != self.top:
            self.top, self.knows_summary = top, False

    def replay(self, frames: Iterator[Encoded]) -> None:
        """Send these frames first. They are encoded while the subscriber reads, and don't count as unread."""
        self._replayed = frames

    def put(self, frame: Encoded) -> None:
        """Add a frame. A subscriber that is too slow is disconnected instead."""
        if self.ended:
            return
        self._frames.append(frame)
        self._size += len(frame.json)
        if self._size > MAX_BUFFER or len(self._frames) > MAX_WAITING:
            self._frames.clear()
            self.end("slow_reader", "You read too slowly. Subscribe again.")
        self._changed.set()

    def end(self, code: str, reason: str) -> None:
        """Send a last frame."""
        if not self.ended:
            self._frames.append(encode_frame(Bye(code=code, reason=reason)))
            self.ended, self.end_code = True, code
            self._changed.set()

    async def next(self, at_most: float) -> list[Encoded]:
        """Return new frames in order. Wait for them at most `at_most` seconds; empty if there are none. Raises `EOFError`
        after the last frame."""
        if missed := list(islice(self._replayed, FRAMES_PER_BATCH)):
            return missed
        if not self._frames and not self.ended:
            self._changed.clear()
            try:
                async with asyncio.timeout(at_most):
                    await self._changed.wait()
            except TimeoutError:
                return []
        if not self._frames:
            raise EOFError
        waiting = list(self._frames)
        self._frames.clear()
        self._size = 0
        return waiting


log = structlog.get_logger()

MAX_SUBSCRIPTIONS = 500
"""Limit for subscribers of one node. Each can have a megabyte of unread frames."""

MIN_PAUSE_S = 0.05
"""Seconds to collect changes of watched tasks for one frame."""

ROWS_PER_CHUNK = 100
"""Tasks encoded before the event loop continues with other work: about 3 ms."""

REASONS_EVERY = 5
"""Rounds between checks why tasks are waiting: the reason can change although the task doesn't."""

ALWAYS_NEW = frozenset({"uptime", "last_seen"})
"""Fields of a node that always change. They are sent with other changes, or alone every `PULSE_EVERY` rounds."""

PULSE_EVERY = 10

CATCH_UP = 2.0
"""Seconds that a subscriber from another node waits until this node has the same events."""

STOPPING = "The node is stopping. Subscribe on another one."


class WatchedTask:
    """A watched task as it was last sent."""

    def __init__(self, task: Task, progress: Progress | None, resource: TaskResource) -> None:
        self.task = task
        self.progress = progress
        self.resource = resource


class EventHub:
    """Sends changes of tasks, nodes and history to subscribers."""

    def __init__(
        self,
        replica: Replica,
        node_status: NodeStatusTable,
        local_node: LocalNode,
        cluster_status: ClusterStatus,
        tasks: TaskActions,
        history_service: HistoryService,
    ) -> None:
        self._replica = replica
        self._node_status = node_status
        self._local_node = local_node
        self._cluster_status = cluster_status
        self._tasks = tasks
        self._history = history_service
        self._readers: set[Subscription] = set()
        self._rows: dict[str, WatchedTask] = {}
        self._missing: set[str] = set()  # watched tasks that don't exist
        self._nodes: dict[str, NodeResource] = {}
        self._summaries: dict[int, tuple[Summary, Encoded]] = {}
        self._stale: set[str] = set()  # watched tasks that may have changed
        self._tick = 0
        self._closed = False
        self._newest = history_service.newest
        self._wake = WakeEvent()
        replica.watch(self._on_applied)
        history_service.watch(self._on_history)

    @property
    def subscribers(self) -> int:
        return len(self._readers)

    @contextlib.asynccontextmanager
    async def subscribe(
        self, topics: Iterable[str], *, since: int | None, watch: Iterable[str], top: int
    ) -> AsyncIterator[Subscription]:
        """Subscribe while the block runs. Raises `Overloaded` if there are too many subscribers, `NotReady` if this
        node has no history yet: all of it would look new."""
        if not self._replica.ready or (since or 0) > self._history.newest:
            # This node is starting, another one was ahead of it, or the subscriber comes from another cluster.
            with contextlib.suppress(AriaClusterError):
                await self._replica.sync(timeout=CATCH_UP)
        if not self._replica.ready and not self._history.newest:
            raise NotReady("cluster.not_current")
        if len(self._readers) >= MAX_SUBSCRIPTIONS:
            raise Overloaded("request.many_subscribers", n=MAX_SUBSCRIPTIONS)
        reader = Subscription(topics, watch=watch, top=top)
        missed = None if since is None else self._history.since(since)
        if since is not None and since > self._history.newest and self._replica.stale:
            reader.last_event, missed = since, []  # this node has yet to catch up with the subscriber
        hello = Hello(
            node=NamedId(self._local_node.member.id, self._local_node.member.name),
            version=self._local_node.member.version,
            seq=self._history.newest,
            resumed=missed is not None,
        )
        wanted = missed if missed and "history" in reader.topics else []
        reader.replay(chain([encode_frame(hello)], map(_history_frame, wanted)))
        if self._closed:
            reader.end("not_ready", STOPPING)
        self._readers.add(reader)
        self._wake()
        try:
            yield reader
        finally:
            self._readers.discard(reader)

    def follow(self, reader: Subscription, watch: Iterable[str], top: int) -> None:
        """Change what a subscriber watches."""
        reader.follow(watch, top)
        self._wake()

    def close(self) -> None:
        """End all subscriptions, because the node stops."""
        self._closed = True
        self._end_all("not_ready", STOPPING)

    async def run(self) -> None:
        """Run until cancelled."""
        due, failed = 0.0, False
        loop = asyncio.get_running_loop()
        while True:
            if not self._readers:
                self._rows.clear()
                self._missing.clear()
                self._stale.clear()
                self._nodes, self._summaries = {}, {}
                await self._wake.wait(3600)
                continue
            whole = loop.time() >= due
            if whole:
                due = loop.time() + PERIOD
                self._tick += 1
                self._node_status.keep_watching()
            try:
                await self._send_changes(whole)
                failed = False
            except Exception:
                if not failed:  # log it once, not every second
                    log.exception("events not sent")
                failed = True
            await self._wake.wait(max(0.0, due - loop.time()), at_least=MIN_PAUSE_S)

    # -- find and send changes ------------------------------------------------------------------------------------

    async def _send_changes(self, tick: bool) -> None:
        """Send what has changed. `tick`: check everything, not only what new subscribers need."""
        readers = list(self._readers)
        if tick or any("nodes" in r.topics and not r.knows_nodes for r in readers):
            self._send_nodes(readers)
        if tick or any("summary" in r.topics and not r.knows_summary for r in readers):
            self._send_summary(readers)
        await self._send_tasks(tick)

    def _send_nodes(self, readers: Sequence[Subscription]) -> None:
        listening = [reader for reader in readers if "nodes" in reader.topics]
        if not listening:
            return
        now = {node.id: node for node in self._cluster_status.nodes()}
        pulse = self._tick % PULSE_EVERY == 0
        updates = [change for node in now.values() if (change := _node_change(self._nodes.get(node.id), node, pulse))]
        gone = [node for node in self._nodes if node not in now]
        changed = {change["id"] for change in updates}
        # Remember only what was sent.
        self._nodes = {i: node if i in changed else self._nodes[i] for i, node in now.items()}
        delta = encode_frame(Nodes(nodes=updates, gone=gone)) if updates or gone else None
        whole: Encoded | None = None
        for reader in listening:
            if not reader.knows_nodes:
                reader.knows_nodes = True
                whole = whole or encode_frame(
                    Nodes(nodes=[msgspec.structs.asdict(n) for n in self._nodes.values()], whole=True)
                )
                reader.put(whole)
            elif delta:
                reader.put(delta)

    def _send_summary(self, readers: Sequence[Subscription]) -> None:
        listening = [reader for reader in readers if "summary" in reader.topics]
        if not listening:
            return
        status, stale = self._cluster_status.status(), self._replica.stale
        most = max(reader.top for reader in listening)
        fastest = list(self._tasks.resources(self._fastest(most))) if most else []
        fresh: dict[int, tuple[Summary, Encoded]] = {}
        for reader in listening:
            known = self._summaries.get(reader.top)
            if reader.top not in fresh:
                summary = Summary(status=status, top=fastest[: reader.top], stale=stale)
                fresh[reader.top] = known if known and known[0] == summary else (summary, encode_frame(summary))
            if fresh[reader.top] is not known or not reader.knows_summary:
                reader.knows_summary = True
                reader.put(fresh[reader.top][1])
        self._summaries = fresh

    def _fastest(self, most: int) -> list[Task]:
        """Return the fastest downloads of the cluster, the fastest first."""
        table = self._replica.table
        running = (
            (progress.speed, task_id, task)
            for node, (report, _) in self._node_status.reports().items()
            if self._node_status.view(node).online
            for task_id, progress in report.tasks.items()
            if progress.speed
            and (task := table.tasks.get(task_id)) is not None
            and task.state is TaskState.DOWNLOADING
            and (task.node, task.attempt) == (node, progress.attempt)
        )
        return [task for _, _, task in heapq.nlargest(most, running, key=lambda item: item[:2])]

    async def _send_tasks(self, tick: bool) -> None:
        """Send changed tasks. With many tasks, other work gets its turn in between."""
        watched: set[str] = set().union(*(reader.watched for reader in self._readers if "tasks" in reader.topics))
        for forgotten in self._rows.keys() - watched:
            del self._rows[forgotten]
        self._missing &= watched
        stale, self._stale = self._stale & watched, set()
        candidates = watched if tick else stale | (watched - self._rows.keys() - self._missing)
        encoded_changes: dict[str, bytes] = {}
        removed: set[str] = set()
        for part in _parts([i for i in candidates if self._is_new(i)]):
            self._refresh_rows(part, encoded_changes, removed)
            await asyncio.sleep(0)
        frames: dict[tuple[frozenset[str], frozenset[str]], tuple[Encoded | None, set[str]]] = {}
        for reader in list(self._readers):
            if "tasks" not in reader.topics or not reader.watched:
                continue
            # Tasks that are watched since the start of this round follow in the next one.
            fresh = frozenset(() if reader.is_behind else reader.new_tasks & watched)
            key = (reader.watched - reader.new_tasks, fresh)
            if key not in frames:
                frames[key] = self._task_frame(*key, encoded_changes, removed)
            frame, sent = frames[key]
            reader.new_tasks -= sent
            if frame:
                reader.put(frame)
            if sent and reader.new_tasks:
                self._wake()

    def _is_new(self, task_id: str) -> bool:
        """Return whether the task may have changed since it was last sent."""
        task, row = self._replica.table.tasks.get(task_id), self._rows.get(task_id)
        if task is None:
            return task_id not in self._missing
        if row is None or task is not row.task:
            return True
        if self._node_status.progress(task.node, task_id) != row.progress:
            return True
        # Their reasons also depend on other tasks and on the nodes.
        may_change = task.state in (TaskState.PENDING, TaskState.QUEUED, TaskState.COMPLETED) or bool(task.source)
        return may_change and self._tick % REASONS_EVERY == 0

    def _refresh_rows(self, ids: Iterable[str], updates: dict[str, bytes], gone: set[str]) -> None:
        tasks = []
        for task_id in ids:
            if (task := self._replica.table.tasks.get(task_id)) is not None:
                tasks.append(task)
                self._missing.discard(task_id)
            else:
                self._missing.add(task_id)
                self._rows.pop(task_id, None)
                gone.add(task_id)
        for task, resource in zip(tasks, self._tasks.resources(tasks), strict=True):
            before = self._rows.get(task.id)
            self._rows[task.id] = WatchedTask(task, self._node_status.progress(task.node, task.id), resource)
            if before is None:
                updates[task.id] = msgspec.json.encode(resource)
            elif change := changes(before.resource, resource):
                updates[task.id] = msgspec.json.encode(change)

    def _task_frame(
        self, known: frozenset[str], fresh: frozenset[str], updates: dict[str, bytes], gone: set[str]
    ) -> tuple[Encoded | None, set[str]]:
        """Return a frame with the changes of `known` tasks and the `fresh` ones that fit, and the ids of the latter."""
        rows = [data for i, data in updates.items() if i in known]
        size, sent = sum(map(len, rows)), self._missing & fresh
        left = [*(gone & known), *sent]
        for task_id in fresh & self._rows.keys():
            if size > NEW_TASKS_BYTES:
                break
            rows.append(msgspec.json.encode(self._rows[task_id].resource))
            size += len(rows[-1])
            sent.add(task_id)
        if not rows and not left:
            return None, sent
        body = b'{"type":"tasks","tasks":[%s],"gone":%s}' % (b",".join(rows), msgspec.json.encode(left))
        return Encoded("tasks", body), sent

    # -- callbacks ------------------------------------------------------------------------------------------------

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None and self._history.newest < self._newest:
            self._newest = self._history.newest
            self._end_all("not_ready", "This node is in another cluster now. Subscribe again.")
        if not self._readers:
            return
        if applied is None:
            self._stale |= self._rows.keys()
            self._wake()
            return
        rows = (change.after or change.before for change in applied.changes)
        if touched := {row.id for row in rows if row and (row.id in self._rows or row.id in self._missing)}:
            self._stale |= touched
            self._wake()

    def _on_history(self, entries: Sequence[Entry]) -> None:
        if entries[0].seq > self._newest + 1:
            self._end_all("not_ready", "This node has missed some events. Subscribe again.")
        self._newest = self._history.newest
        listening = [reader for reader in self._readers if "history" in reader.topics]
        for entry in entries if listening else ():
            frame = _history_frame(entry)
            for reader in listening:
                if entry.seq > reader.last_event:
                    reader.put(frame)
                elif not self._replica.stale:  # now it can be checked whether its number is from this cluster
                    reader.end("not_ready", "This node has reached its cluster. Subscribe again.")

    def _end_all(self, code: str, reason: str) -> None:
        for reader in self._readers:
            reader.end(code, reason)


def changes(before: msgspec.Struct, after: msgspec.Struct) -> dict[str, Any]:
    """Return the changed fields and the `id`; empty if nothing has changed."""
    new = {name: value for name in after.__struct_fields__ if (value := getattr(after, name)) != getattr(before, name)}
    return {"id": getattr(after, "id"), **new} if new else {}  # noqa: B009


def _node_change(before: NodeResource | None, after: NodeResource, pulse: bool) -> dict[str, Any]:
    if before is None:
        return msgspec.structs.asdict(after)
    change = changes(before, after)
    return change if pulse or change.keys() - ALWAYS_NEW - {"id"} else {}


def _history_frame(entry: Entry) -> Encoded:
    return encode_frame(History(entry=history_entry(entry)))


def _parts(ids: Sequence[str]) -> Iterator[Sequence[str]]:
    for start in range(0, len(ids), ROWS_PER_CHUNK):
        yield ids[start : start + ROWS_PER_CHUNK]
