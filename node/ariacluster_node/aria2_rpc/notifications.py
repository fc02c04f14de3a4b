"""Send the download events of the whole cluster to WebSocket clients, each event once.

They are derived from the changes of this node's copy of the state, so `tellStatus` already shows what they announce.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Iterator

from aiohttp import web

from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster.protocol.host_check import same_origin
from ariacluster_node.api.client_limits import abort_connection, is_authorized
from ariacluster_node.aria2_rpc.json_rpc import notification
from ariacluster_node.aria2_rpc.task_lists import RUNNING, is_active
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult

MAX_WAITING = 10_000
"""Limit of messages queued for a client. One that reads too slowly is disconnected."""

STALL_TIMEOUT_S = 10.0
"""Time limit for sending one message, in seconds."""

FINAL_EVENTS = {
    TaskState.COMPLETED: "aria2.onDownloadComplete",
    TaskState.FAILED: "aria2.onDownloadError",
    TaskState.CANCELED: "aria2.onDownloadStop",
}


def events_of(before: TaskState | None, was_active: bool, after: Task | None) -> list[str]:
    """Return the notifications of a change, in order. Like in aria2, there are none when a waiting task is paused or
    removed, nor when another node continues a download."""
    if after is None:
        return ["aria2.onDownloadStop"] if was_active else []
    if after.state is before:
        return []
    if after.state in FINAL:
        bittorrent = after.state is TaskState.COMPLETED and _is_bittorrent(after)
        # Nodes don't report the start of a download that ends within milliseconds.
        start = (
            ["aria2.onDownloadStart"]
            if before is TaskState.QUEUED and not was_active and after.state is not TaskState.CANCELED
            else []
        )
        return [*start, *(["aria2.onBtDownloadComplete"] if bittorrent else []), FINAL_EVENTS[after.state]]
    if after.state is TaskState.PAUSED:
        return ["aria2.onDownloadPause"] if was_active else []
    return ["aria2.onDownloadStart"] if is_active(after) and not was_active else []


def _is_bittorrent(task: Task) -> bool:
    return any(url[:7].lower() == "magnet:" for url in task.spec.urls)


class Notifier:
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
            return  # this node moves to another cluster, and the cluster state is replaced
        self._state = self._replica.state
        if not self._clients:
            return
        events = _events(applied.changes) if applied is not None else _events_between(before, self._state)
        for method, task_id in events:
            message = notification(method, task_id)
            for client in self._clients.values():
                client.put(message)


class Client:
    """A WebSocket and its queue of messages. Another website gets none while it is anonymous."""

    def __init__(self, request: web.Request, socket: web.WebSocketResponse) -> None:
        self._request = request
        self._socket = socket
        self._waiting: asyncio.Queue[str] = asyncio.Queue(MAX_WAITING)
        origin = request.headers.get("Origin")
        self._is_foreign = origin is not None and not same_origin(origin, request.headers.get("Host", ""))

    def put(self, message: str) -> None:
        if self._is_foreign and not is_authorized(self._request):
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
        except (TimeoutError, ConnectionError):
            abort_connection(self._request)


def _events(changes: Iterable[Change]) -> Iterator[tuple[str, str]]:
    for before, after in changes:
        task = after or before
        if task is not None:
            state, was_active = (before.state, is_active(before)) if before else (None, False)
            yield from ((method, task.id) for method in events_of(state, was_active, after))


def _events_between(old: ClusterState, new: ClusterState) -> Iterator[tuple[str, str]]:
    """Yield the events between two versions of the state: a node that was offline gets the whole state at once. Uses only the
    indexes of `old`, because its tasks are being deleted."""
    active_before = {task_id for state in RUNNING for task_id in old.by_state[state].values()}
    ended = {task_id for state in FINAL for task_id in old.by_state[state].values()}
    running = (task_id for state in RUNNING for task_id in new.by_state[state].values())
    newly_ended = (task_id for state in FINAL for task_id in new.by_state[state].values() if task_id not in ended)
    for task_id in dict.fromkeys((*active_before, *running, *newly_ended)):
        yield from ((method, task_id) for method in events_of(None, task_id in active_before, new.tasks.get(task_id)))
