"""The live event stream: find changes of tasks, nodes and the history, and queue them for each subscriber.

A "frame" is one message of the stream. A "tick" is the check for changes that runs once every `PERIOD` seconds.
"""

import asyncio
import contextlib
import heapq
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, islice
from typing import Any, NamedTuple

import msgspec
import structlog

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, NotReady, Overloaded
from ariacluster.domain.task import Task, TaskState
from ariacluster.protocol.cluster_resources import HistoryEntry, NamedId, NodeResource
from ariacluster.protocol.events import PERIOD, Bye, Frame, Hello, History, Nodes, Provisional, Summary
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.status.resources import ClusterStatus
from ariacluster_node.events.history_query import HistoryService, history_entry
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.state.history import Entry
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.concurrency import WakeEvent
from ariacluster_node.tasks.actions import TaskActions

log = structlog.get_logger()

MAX_UNREAD_BYTES = 1024 * 1024
"""Maximum bytes of events that wait for one subscriber: some minutes' worth. A slower subscriber is disconnected."""

NEW_TASKS_BYTES = MAX_UNREAD_BYTES // 2
"""The size in bytes at which no more newly watched tasks are added to a message. The rest follow once it has been read."""

MAX_UNREAD_FRAMES = 4_096

FRAMES_PER_BATCH = 256
"""Number of missed events that are encoded at a time for a subscriber that reconnects. That takes about 2 ms."""

MAX_SUBSCRIPTIONS = 500
"""Maximum number of subscribers of one node. Each can have a megabyte of unread events."""

MIN_PAUSE_S = 0.05
"""Minimum seconds between two looks for changes, so that a burst of changes is sent as one message."""

TASKS_PER_CHUNK = 100
"""Number of tasks that are encoded before the event loop continues with other work. That takes about 3 ms."""

REASON_TICKS = 5
"""Unchanged tasks are described again once in this many periodic checks, because the reason why they wait can change."""

VOLATILE_FIELDS = frozenset({"uptime", "last_seen"})
"""The fields of a node that change all the time. A change of only these is sent just once in `PULSE_TICKS` checks."""

PULSE_TICKS = 10
"""A node whose only changes are in `VOLATILE_FIELDS` is sent to subscribers once in this many periodic checks."""

CATCH_UP_S = 2.0
"""Seconds that a new subscription waits for this node to catch up, if the subscriber has seen newer events elsewhere."""

MAX_PROVISIONAL = 100
"""The most provisional events in one message, which then has about 50 KB. `GET /history` has the older ones, too."""

STOPPING = "The node is stopping. Subscribe on another one."


class EncodedFrame:
    """One message of the event stream as JSON, shared by all subscribers that get it."""

    def __init__(self, kind: str, json: bytes, seq: int | None = None) -> None:
        self.kind = kind
        self.json = json
        self.seq = seq
        """The sequence number of the history entry in the message; None for other messages."""

    @cached_property
    def sse(self) -> bytes:
        """The frame as a server-sent event (WHATWG HTML, section 9.2.6). The JSON contains no line breaks."""
        number = b"" if self.seq is None else b"id: %d\n" % self.seq
        return b"%sevent: %s\ndata: %s\n\n" % (number, self.kind.encode(), self.json)


def encode_frame(frame: Frame) -> EncodedFrame:
    """Encode a message of the event stream as JSON."""
    kind = str(type(frame).__struct_config__.tag)
    return EncodedFrame(kind, msgspec.json.encode(frame), frame.entry.seq if isinstance(frame, History) else None)


class Subscription:
    """One subscriber of the event stream: what it has asked for, and the messages that it has yet to read."""

    def __init__(self, topics: Iterable[str], *, watch: Iterable[str] = (), top: int = 0) -> None:
        self.topics = frozenset(topics)
        self.watched: frozenset[str] = frozenset()
        self.new_tasks: set[str] = set()
        """The ids of the watched tasks that the subscriber hasn't received yet."""
        self.top = 0
        """How many of the fastest downloads the subscriber wants in each summary."""
        self.knows_nodes = False
        """Whether the subscriber has received the full list of nodes, so that sending changes is enough."""
        self.knows_summary = False
        """Whether the subscriber has received a summary, so that the next one is needed only after a change."""
        self.provisional: list[HistoryEntry] = []
        """The provisional events that the subscriber has received last."""
        self.last_event = 0
        """The number of the last history entry that the subscriber had seen, if it was ahead of this node; else 0."""
        self.ended = False
        self.end_code = ""
        """The code that says why the subscription has ended, as sent in its last message."""
        self._replayed: Iterator[EncodedFrame] = iter(())
        self._frames: deque[EncodedFrame] = deque()
        self._size = 0
        self._changed = asyncio.Event()
        self.follow(watch, top)

    @property
    def is_behind(self) -> bool:
        """Whether the subscriber has so much unread data that newly watched tasks must wait."""
        return self._size > NEW_TASKS_BYTES // 2

    def follow(self, watch: Iterable[str], top: int) -> None:
        """Replace the set of watched tasks, and the number of fastest downloads (`top`) that summaries include."""
        before, self.watched = self.watched, frozenset(watch)
        self.new_tasks = (self.new_tasks & self.watched) | (self.watched - before)
        if top != self.top:
            self.top, self.knows_summary = top, False

    def replay(self, frames: Iterator[EncodedFrame]) -> None:
        """Send these frames first. They are encoded while the subscriber reads, and don't count as unread."""
        self._replayed = frames

    def put(self, frame: EncodedFrame) -> None:
        """Add a frame. A subscriber that is too slow is disconnected instead."""
        if self.ended:
            return
        self._frames.append(frame)
        self._size += len(frame.json)
        if self._size > MAX_UNREAD_BYTES or len(self._frames) > MAX_UNREAD_FRAMES:
            self._frames.clear()
            self.end("slow_reader", "You read too slowly. Subscribe again.")
        self._changed.set()

    def end(self, code: str, reason: str) -> None:
        """End the subscription with a last message that tells the subscriber why."""
        if not self.ended:
            self._frames.append(encode_frame(Bye(code=code, reason=reason)))
            self.ended, self.end_code = True, code
            self._changed.set()

    async def next(self, at_most: float) -> list[EncodedFrame]:
        """Return the unread messages in order, waiting up to `at_most` seconds for one. The list is empty if none arrives.

        Raises `EOFError` once the subscription has ended and its last message has been returned.
        """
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


class WatchedTask(NamedTuple):
    """A task that subscribers watch, in the version that was last sent to them."""

    task: Task
    progress: Progress | None
    resource: TaskResource


class SentSummary(NamedTuple):
    """The summary of the cluster that was last sent to subscribers, and its encoded form."""

    summary: Summary
    frame: EncodedFrame


@dataclass(eq=False)
class EventHub:
    """Sends changes of tasks, nodes and history to subscribers."""

    replica: Replica
    node_status: NodeStatuses
    local_node: LocalNode
    cluster_status: ClusterStatus
    task_actions: TaskActions
    history: HistoryService

    def __post_init__(self) -> None:
        self._subscriptions: set[Subscription] = set()
        self._sent_tasks: dict[str, WatchedTask] = {}
        self._missing: set[str] = set()
        """The ids of watched tasks that don't exist."""
        self._nodes: dict[str, NodeResource] = {}
        """The nodes as they were last sent to subscribers, by id."""
        self._summaries: dict[int, SentSummary] = {}
        """The last summary for each number of fastest downloads (`Subscription.top`) that a subscriber wants."""
        self._stale: set[str] = set()
        """The ids of watched tasks that may have changed since they were last sent."""
        self._tick = 0
        self._closed = False
        self._newest = self.history.newest
        self._wake = WakeEvent()
        self.replica.watch(self._on_applied)
        self.history.watch(self._on_history)

    @property
    def subscribers(self) -> int:
        """The number of current subscriptions."""
        return len(self._subscriptions)

    @contextlib.asynccontextmanager
    async def subscribe(
        self, topics: Iterable[str], *, since: int | None, watch: Iterable[str], top: int
    ) -> AsyncIterator[Subscription]:
        """Subscribe to the event stream for the duration of the `async with` block.

        Raises `Overloaded` if there are too many subscribers. Raises `NotReady` if this node has no history yet, because all
        of it would look new when it arrives.

        Args:
            since: The number of the last history entry that the subscriber has seen. The later ones are sent first.
            watch: The ids of the tasks whose changes to send.
            top: How many of the fastest downloads each summary includes.
        """
        if not self.replica.standalone and (not self.replica.ready or (since or 0) > self.history.newest):
            # This node is starting, another one was ahead of it, or the subscriber comes from another cluster.
            with contextlib.suppress(AriaClusterError):
                await self.replica.sync(timeout=CATCH_UP_S)
        if not (self.replica.ready or self.replica.standalone or self.history.newest):
            raise NotReady("cluster.not_current")
        if len(self._subscriptions) >= MAX_SUBSCRIPTIONS:
            raise Overloaded("request.many_subscribers", n=MAX_SUBSCRIPTIONS)
        subscription = Subscription(topics, watch=watch, top=top)
        missed = None if since is None else self.history.since(since)
        if since is not None and since > self.history.newest and self.replica.stale:
            subscription.last_event, missed = since, []  # This node has yet to catch up with the subscriber.
        hello = Hello(
            node=NamedId(self.local_node.member.id, self.local_node.member.name),
            version=self.local_node.member.version,
            seq=self.history.newest,
            resumed=missed is not None,
        )
        wanted = missed if missed and "history" in subscription.topics else []
        subscription.replay(chain([encode_frame(hello)], map(_history_frame, wanted)))
        if self._closed:
            subscription.end("not_ready", STOPPING)
        self._subscriptions.add(subscription)
        self._wake()
        try:
            yield subscription
        finally:
            self._subscriptions.discard(subscription)

    def follow(self, subscription: Subscription, watch: Iterable[str], top: int) -> None:
        """Change what a subscriber watches."""
        subscription.follow(watch, top)
        self._wake()

    def close(self) -> None:
        """End all subscriptions, because the node stops."""
        self._closed = True
        self._end_all("not_ready", STOPPING)

    async def run(self) -> None:
        """Find changes and queue them for the subscribers, until cancelled."""
        due, failed = 0.0, False
        loop = asyncio.get_running_loop()
        while True:
            if not self._subscriptions:
                self._forget_sent()
                await self._wake.wait(3600)
                continue
            is_tick = loop.time() >= due
            if is_tick:
                due = loop.time() + PERIOD
                self._tick += 1
                self.node_status.keep_watching()
            try:
                await self._send_changes(is_tick)
                failed = False
            except Exception:
                if not failed:  # A lasting error is logged once, not every second.
                    log.exception("events not sent")
                failed = True
            await self._wake.wait(max(0.0, due - loop.time()), at_least=MIN_PAUSE_S)

    # -- find and send changes ------------------------------------------------------------------------------------

    def _forget_sent(self) -> None:
        self._sent_tasks, self._nodes, self._summaries = {}, {}, {}
        self._missing, self._stale = set(), set()

    async def _send_changes(self, is_tick: bool) -> None:
        """Send what has changed.

        The periodic check (`is_tick`) looks at everything. In between, only new subscribers and changed tasks are served.
        """
        if is_tick or any(not subscription.knows_nodes for subscription in self._subscribed_to("nodes")):
            self._send_nodes()
        if is_tick or any(not subscription.knows_summary for subscription in self._subscribed_to("summary")):
            self._send_summary()
        if is_tick:
            self._send_provisional()
        await self._send_tasks(is_tick)

    def _send_provisional(self) -> None:
        subscriptions = self._subscribed_to("history")
        entries = self.history.provisional(MAX_PROVISIONAL) if subscriptions else []
        frame: EncodedFrame | None = None
        for subscription in subscriptions:
            if subscription.provisional != entries:
                subscription.provisional = entries
                frame = frame or encode_frame(Provisional(entries=entries))
                subscription.put(frame)

    def _send_nodes(self) -> None:
        subscriptions = self._subscribed_to("nodes")
        if not subscriptions:
            return
        nodes = {node.id: node for node in self.cluster_status.nodes()}
        pulse = self._tick % PULSE_TICKS == 0
        updates = [change for node in nodes.values() if (change := _node_change(self._nodes.get(node.id), node, pulse))]
        gone = [node for node in self._nodes if node not in nodes]
        changed = {change["id"] for change in updates}
        # Later changes are relative to what subscribers have, so keep the old version of a node that was not sent.
        self._nodes = {node.id: node if node.id in changed else self._nodes[node.id] for node in nodes.values()}
        delta = encode_frame(Nodes(nodes=updates, gone=gone)) if updates or gone else None
        all_nodes: EncodedFrame | None = None
        for subscription in subscriptions:
            if not subscription.knows_nodes:
                subscription.knows_nodes = True
                all_nodes = all_nodes or encode_frame(
                    Nodes(nodes=[_json_fields(node) for node in self._nodes.values()], whole=True)
                )
                subscription.put(all_nodes)
            elif delta:
                subscription.put(delta)

    def _send_summary(self) -> None:
        subscriptions = self._subscribed_to("summary")
        if not subscriptions:
            return
        status, stale = self.cluster_status.status(), self.replica.stale
        count = max(subscription.top for subscription in subscriptions)
        fastest = list(self.task_actions.resources(self._fastest(count))) if count else []
        fresh: dict[int, SentSummary] = {}
        for subscription in subscriptions:
            known = self._summaries.get(subscription.top)
            if subscription.top not in fresh:
                summary = Summary(status=status, top=fastest[: subscription.top], stale=stale)
                fresh[subscription.top] = (
                    known if known and known.summary == summary else SentSummary(summary, encode_frame(summary))
                )
            if fresh[subscription.top] is not known or not subscription.knows_summary:
                subscription.knows_summary = True
                subscription.put(fresh[subscription.top].frame)
        self._summaries = fresh

    def _fastest(self, count: int) -> list[Task]:
        """Return the downloads and deliveries that are under way, the fastest first.

        The downloads of offline nodes come before all others, so that they stay visible until they go on.
        """
        state = self.replica.state
        online = {view.member.id for view in self.node_status.views() if view.online}
        waiting_deliveries = islice(state.by_state[TaskState.DELIVERING].values(), count)
        speeds = dict.fromkeys(chain(state.by_state[TaskState.DOWNLOADING].values(), waiting_deliveries), 0)
        for node, (report, _) in self.node_status.reports().items():
            for task_id, progress in chain(report.tasks.items(), report.copies.items()):
                if (task := state.tasks.get(task_id)) is None:
                    continue
                if node not in online:
                    if progress.active and task.state in (TaskState.PENDING, TaskState.QUEUED):
                        speeds.setdefault(task_id, 0)  # The download is on its way to another node.
                elif task.state is TaskState.DELIVERING and task_id in report.copies:
                    speeds[task_id] = max(speeds.get(task_id, 0), progress.speed)
                elif task.state is TaskState.DOWNLOADING and (task.node, task.attempt) == (node, progress.attempt):
                    speeds[task_id] = progress.speed

        def rank(task: Task) -> tuple[bool, int, str]:
            is_stranded = task.assigned_to is not None and task.assigned_to not in online
            return is_stranded, speeds[task.id], task.id

        return heapq.nlargest(count, (state.tasks[task_id] for task_id in speeds), key=rank)

    async def _send_tasks(self, is_tick: bool) -> None:
        """Send each subscriber the changes of the tasks that it watches. With many tasks, the event loop runs in between."""
        watched: set[str] = set().union(*(subscription.watched for subscription in self._subscribed_to("tasks")))
        for forgotten in self._sent_tasks.keys() - watched:
            del self._sent_tasks[forgotten]
        self._missing &= watched
        stale, self._stale = self._stale & watched, set()
        candidates = watched if is_tick else stale | (watched - self._sent_tasks.keys() - self._missing)
        encoded_changes: dict[str, bytes] = {}
        removed: set[str] = set()
        for chunk in _chunks([task_id for task_id in candidates if self._may_have_changed(task_id)]):
            self._refresh_tasks(chunk, encoded_changes, removed)
            await asyncio.sleep(0)
        frames: dict[tuple[frozenset[str], frozenset[str]], tuple[EncodedFrame | None, set[str]]] = {}
        for subscription in self._subscribed_to("tasks"):
            if not subscription.watched:
                continue
            # Tasks that a subscriber has begun to watch during this call are sent by the next call.
            fresh = frozenset(() if subscription.is_behind else subscription.new_tasks & watched)
            key = (subscription.watched - subscription.new_tasks, fresh)
            if key not in frames:
                frames[key] = self._task_frame(*key, encoded_changes, removed)
            frame, sent = frames[key]
            subscription.new_tasks -= sent
            if frame:
                subscription.put(frame)
            if sent and subscription.new_tasks:
                self._wake()

    def _may_have_changed(self, task_id: str) -> bool:
        task, sent = self.replica.state.tasks.get(task_id), self._sent_tasks.get(task_id)
        if task is None:
            return task_id not in self._missing
        if sent is None or task is not sent.task:
            return True
        if self.node_status.progress(task.node, task_id) != sent.progress:
            return True
        # While its node is offline, a task counts down to its take-over. That ends when the node is back.
        is_stranded = task.assigned_to is not None and not self.node_status.is_online(task.assigned_to)
        if is_stranded or cause_of(sent.resource.reason_code) is Cause.AWAITS_NODE:
            return True
        # The reason shown for a task that waits, reuses a file or has copies also depends on other tasks and on the nodes.
        may_change = task.state in (TaskState.PENDING, TaskState.QUEUED) or bool(task.source or task.copies)
        is_moving = task.state is TaskState.DELIVERING or any(copy.job or copy.verify for copy in task.copies)
        return is_moving or (may_change and self._tick % REASON_TICKS == 0)

    def _refresh_tasks(self, ids: Iterable[str], updates: dict[str, bytes], gone: set[str]) -> None:
        """Describe these tasks again. Add their changed fields as JSON to `updates`, and the ids of removed tasks to `gone`."""
        tasks = []
        for task_id in ids:
            if (task := self.replica.state.tasks.get(task_id)) is not None:
                tasks.append(task)
                self._missing.discard(task_id)
            else:
                self._missing.add(task_id)
                self._sent_tasks.pop(task_id, None)
                gone.add(task_id)
        for task, resource in zip(tasks, self.task_actions.resources(tasks), strict=True):
            before = self._sent_tasks.get(task.id)
            self._sent_tasks[task.id] = WatchedTask(task, self.node_status.progress(task.node, task.id), resource)
            if before is None:
                updates[task.id] = msgspec.json.encode(resource)
            elif change := _changed_fields(before.resource, resource):
                updates[task.id] = msgspec.json.encode(change)

    def _task_frame(
        self, known: frozenset[str], fresh: frozenset[str], updates: dict[str, bytes], gone: set[str]
    ) -> tuple[EncodedFrame | None, set[str]]:
        """Build one message about tasks for a subscriber, and return it with the ids of the `fresh` tasks that it covers.

        The message has the changes of the tasks that the subscriber already has (`known`), and as many newly watched
        (`fresh`) tasks in full as fit. It is None if there is nothing to send.
        """
        encoded_tasks = [data for task_id, data in updates.items() if task_id in known]
        size, sent = sum(map(len, encoded_tasks)), self._missing & fresh
        gone_ids = [*(gone & known), *sent]
        for task_id in fresh & self._sent_tasks.keys():
            if size > NEW_TASKS_BYTES:
                break
            encoded_tasks.append(msgspec.json.encode(self._sent_tasks[task_id].resource))
            size += len(encoded_tasks[-1])
            sent.add(task_id)
        if not encoded_tasks and not gone_ids:
            return None, sent
        body = b'{"type":"tasks","tasks":[%s],"gone":%s}' % (b",".join(encoded_tasks), msgspec.json.encode(gone_ids))
        return EncodedFrame("tasks", body), sent

    # -- callbacks ------------------------------------------------------------------------------------------------

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None and self.history.newest < self._newest:
            self._newest = self.history.newest
            self._end_all("not_ready", "This node is in another cluster now. Subscribe again.")
        if not self._subscriptions:
            return
        if applied is None:
            self._stale |= self._sent_tasks.keys()
            self._wake()
            return
        changed = (task.id for change in applied.changes if (task := change.after or change.before))
        if touched := {task_id for task_id in changed if task_id in self._sent_tasks or task_id in self._missing}:
            self._stale |= touched
            self._wake()

    def _on_history(self, entries: Sequence[Entry]) -> None:
        if entries[0].seq > self._newest + 1:
            self._end_all("not_ready", "This node has missed some events. Subscribe again.")
        self._newest = self.history.newest
        subscriptions = self._subscribed_to("history")
        if not subscriptions:
            return
        self._send_provisional()  # These entries may replace provisional ones, which must be gone by then.
        for entry in entries:
            frame = _history_frame(entry)
            for subscription in subscriptions:
                if entry.seq > subscription.last_event:
                    subscription.put(frame)
                elif not self.replica.stale:
                    # The subscriber's last event may be from another cluster, which only a new subscription checks.
                    subscription.end("not_ready", "This node has reached its cluster. Subscribe again.")

    def _subscribed_to(self, topic: str) -> list[Subscription]:
        return [subscription for subscription in self._subscriptions if topic in subscription.topics]

    def _end_all(self, code: str, reason: str) -> None:
        for subscription in self._subscriptions:
            subscription.end(code, reason)


def _json_fields(resource: msgspec.Struct) -> dict[str, Any]:
    """Return the fields of a resource by their names in the API, which may differ from those in Python."""
    return dict(zip(resource.__struct_encode_fields__, msgspec.structs.astuple(resource), strict=True))


def _changed_fields(before: msgspec.Struct, after: msgspec.Struct) -> dict[str, Any]:
    """Return the changed fields and the `id`; empty if nothing has changed."""
    old, new = _json_fields(before), _json_fields(after)
    changed = {name: value for name, value in new.items() if value != old[name]}
    return {"id": new["id"], **changed} if changed else {}


def _node_change(before: NodeResource | None, after: NodeResource, pulse: bool) -> dict[str, Any]:
    """Return the fields of a node to send to subscribers. Without `pulse`, changes of only `VOLATILE_FIELDS` don't count."""
    if before is None:
        return _json_fields(after)
    change = _changed_fields(before, after)
    return change if pulse or change.keys() - VOLATILE_FIELDS - {"id"} else {}


def _history_frame(entry: Entry) -> EncodedFrame:
    return encode_frame(History(entry=history_entry(entry)))


def _chunks(ids: Sequence[str]) -> Iterator[Sequence[str]]:
    for start in range(0, len(ids), TASKS_PER_CHUNK):
        yield ids[start : start + TASKS_PER_CHUNK]
