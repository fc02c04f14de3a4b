"""Send the download events of the whole cluster to WebSocket clients, each event once.

The events are derived from the changes of this node's copy of the state, so `tellStatus` already shows what they announce.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from aiohttp import web

from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster_node.api.server.client_limits import abort_connection, is_authorized
from ariacluster_node.extras.aria2_rpc.gids import gid_of, paired_gid
from ariacluster_node.extras.aria2_rpc.json_rpc import notification
from ariacluster_node.extras.aria2_rpc.task_lists import RUNNING, aria2_status
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult

MAX_WAITING = 10_000
"""Limit of the messages that are queued for a client. A client that reads too slowly is disconnected."""

STALL_TIMEOUT_S = 10.0
"""Time limit for sending one message, in seconds."""

START = "aria2.onDownloadStart"

FINAL_EVENTS = {
    "complete": "aria2.onDownloadComplete",
    "error": "aria2.onDownloadError",
    "removed": "aria2.onDownloadStop",
}


class Known(NamedTuple):
    """A task as clients knew it before a change."""

    gid: str
    status: str = "waiting"
    """aria2's word for the task's state."""
    state: TaskState | None = None
    """The cluster's state of the task; None if it is unknown."""


def events_of(before: Known, after: Task | None) -> Iterator[tuple[str, str]]:
    """Yield the notifications for the change of one task, as method and GID. `after` is None if the task was removed.

    As in aria2, there is none when a waiting task is paused or removed, nor when another node continues a download.
    """
    if after is None:
        if before.status == "active":
            yield FINAL_EVENTS["removed"], before.gid
        return
    if after.is_for_hub_mirror:
        return
    gid, status = gid_of(after), aria2_status(after)
    # Nodes don't report the start of a download that ends within milliseconds.
    may_have_started = before.status == "waiting" and before.state is TaskState.QUEUED
    if gid != before.gid:
        if may_have_started:
            yield START, before.gid
        yield FINAL_EVENTS["complete"], before.gid
        # A torrent has got its metadata. Its content now appears as a new download.
        before = Known(gid)
        may_have_started = True
    has_started = status == "active" and before.status != "active"
    has_ended_at_once = may_have_started and status in ("complete", "error")
    if has_started or has_ended_at_once:
        yield START, gid
    has_completed = after.state is TaskState.COMPLETED and before.state is not TaskState.COMPLETED
    if after.torrent and has_completed:
        yield "aria2.onBtDownloadComplete", gid
    if status in FINAL_EVENTS and status != before.status:
        yield FINAL_EVENTS[status], gid
    elif (before.status, status) == ("active", "paused"):
        yield "aria2.onDownloadPause", gid


class Notifier:
    """Watch the cluster state, and send aria2's notifications to all open WebSockets."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._state: ClusterState = replica.state
        self._clients: dict[web.WebSocketResponse, Client] = {}
        replica.watch(self._on_applied)

    @contextlib.contextmanager
    def listening(self, request: web.Request, socket: web.WebSocketResponse) -> Iterator[None]:
        """Send notifications to the socket while the block runs."""
        client = self._clients[socket] = Client(request, socket)
        sender = asyncio.create_task(client.send())
        try:
            yield
        finally:
            del self._clients[socket]
            sender.cancel()

    async def close(self) -> None:
        """Close all sockets."""
        await asyncio.gather(*(socket.close() for socket in list(self._clients)), return_exceptions=True)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        before = self._state
        if applied is None and not self._replica.state.tasks:
            # The state is empty only because this node moves to another cluster. Its downloads have not been removed.
            return
        self._state = self._replica.state
        if not self._clients:
            return
        events = _events(applied.changes) if applied is not None else _events_between(before, self._state)
        for method, gid in events:
            message = notification(method, gid)
            for client in self._clients.values():
                client.put(message)


class Client:
    """One WebSocket with its queue of notifications.

    It gets none until it has authenticated, by its headers or with a call.
    """

    def __init__(self, request: web.Request, socket: web.WebSocketResponse) -> None:
        self._request = request
        self._socket = socket
        self._waiting: asyncio.Queue[str] = asyncio.Queue(MAX_WAITING)

    def put(self, message: str) -> None:
        """Queue a message. Disconnect the client if its queue is full."""
        if not is_authorized(self._request):
            return
        try:
            self._waiting.put_nowait(message)
        except asyncio.QueueFull:
            abort_connection(self._request)

    async def send(self) -> None:
        """Send the messages until cancelled."""
        try:
            while True:
                message = await self._waiting.get()
                async with asyncio.timeout(STALL_TIMEOUT_S):
                    await self._socket.send_str(message)
        except TimeoutError, ConnectionError:
            abort_connection(self._request)


def _events(changes: Iterable[Change]) -> Iterator[tuple[str, str]]:
    for before, after in changes:
        if before is not None:
            yield from events_of(Known(gid_of(before), aria2_status(before), before.state), after)
        elif after is not None and not after.hidden:
            yield from events_of(Known(after.id), after)


def _events_between(old: ClusterState, new: ClusterState) -> Iterator[tuple[str, str]]:
    """Yield the notifications for all differences between two states, when a snapshot has replaced the state at once.

    Only the indexes of `old` are used, because its tasks are being deleted.
    """
    active = {task_id for state in RUNNING for task_id in old.by_state[state].values()}.union(*old.seeders.values())
    ended = {task_id: state for state in FINAL for task_id in old.by_state[state].values()}
    changed = (
        task_id
        for state in (*RUNNING, *FINAL)
        for task_id in new.by_state[state].values()
        if ended.get(task_id) is not state
    )
    for task_id in dict.fromkeys((*active, *old.seeding, *changed, *new.followed - old.followed)):
        gid = paired_gid(task_id) if task_id in old.followed else task_id
        known = Known(gid, "active" if task_id in active else "waiting", ended.get(task_id))
        yield from events_of(known, new.tasks.get(task_id))
