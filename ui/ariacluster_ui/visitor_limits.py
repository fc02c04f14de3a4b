"""Each visitor's share of the web app. The node sees all visitors as one client, so their share of it is set here, too."""

import re
import time
import weakref
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from typing import Any, NamedTuple

import uvicorn
from uvicorn.protocols.websockets.wsproto_impl import WSProtocol

from ariacluster.domain.errors import Overloaded
from ariacluster.protocol.address_quotas import Quota, client_of


class Limit(NamedTuple):
    per_visitor: int
    total: int


NODE_REQUESTS = Limit(48, 160)
"""Open requests to the node, mostly for files. The node allows this machine 300, also for the command line."""

ACCESS_CHECKS = Limit(4, 32)
"""Credentials that the node checks at once. Further ones wait, because every request of a page needs a check."""

MAX_CONCURRENT_BATCHES = 2
"""Batches, imports and bulk actions of one visitor. The node has three slots for the web app, so one remains for others."""

SESSIONS = Limit(100, 400)
"""Pages, and sessions of Socket.IO. A page takes 0.4 MB, and stays for half a minute after its tab is closed."""

UPLOAD_BYTES = Limit(32 * 1024 * 1024, 128 * 1024 * 1024)
"""Uploads that are being received or checked."""

UNSENT_BYTES = Limit(16 * 1024 * 1024, 64 * 1024 * 1024)
"""Messages of Socket.IO that wait for the browser."""

SMALL_BACKLOG_BYTES = 256 * 1024
"""A session with no more unsent bytes than this is never closed for the memory that others take."""

PACKET_OVERHEAD_BYTES = 1024
"""Memory that a waiting message takes besides its text."""

MAX_MESSAGE_BYTES = 1_000_000
"""Size of a WebSocket message. Socket.IO has the same limit, but checks it when the message is in memory."""

EVENT_BURST_S, EVENT_SHARE = 3.0, 0.5
"""Processor time that the events of a visitor's pages may take at once, and their share of the time in the long run."""

MIN_EVENT_S = 0.005
"""Minimum cost of an event. Only the time until its handler first waits is measured."""

EVENT_BYTES_PER_S = 3_000_000
"""An event also counts by its size: handlers keep it while they wait, and NiceGUI keeps their answers for a minute."""

CONTAINER_BYTES = 30
"""Bytes added for each list or object in an event, because it takes more memory than its text."""

_ALLOWED_PACKET = re.compile(r'2\["event",|[0-3].{0,2000}\Z')
"""Only the events of a page may be long. Socket.IO and NiceGUI keep or repeat parts of other packets, and all attachments."""

_ACK = re.compile(r'2\["ack",\{"client_id":"[\w-]+","next_message_id":\d+\}\]')
"""Every open page sends this regularly. It is free, like connecting, so that many tabs don't use up the budget."""

REFUSAL = "request.many_requests"

visitor: ContextVar[str] = ContextVar("visitor", default="")
"""The address of the browser whose request or event is being handled. Tasks and timers that it starts inherit it."""


def check_sessions(addresses: Iterable[str]) -> None:
    """Raise `Overloaded` unless the visitor may open another session. `addresses`: one for each open session."""
    quota = Quota(*SESSIONS)
    for address in addresses:
        quota.take(address)
    if not quota.take(visitor.get()):
        raise Overloaded(REFUSAL)


def address_of(session: Mapping[str, Any]) -> str:
    """Return the visitor of a session of Socket.IO."""
    return str((session["asgi.scope"].get("client") or ("",))[0])


class _EventBudget:
    """A leaky bucket for each visitor."""

    def __init__(self) -> None:
        self._empty_at: dict[str, float] = {}

    def is_spent(self, address: str) -> bool:
        return (self._empty_at.get(client_of(address), 0) - time.monotonic()) * EVENT_SHARE > EVENT_BURST_S

    def spend(self, address: str, event: str, work_s: float) -> None:
        now, client = time.monotonic(), client_of(address)
        size = len(event) + CONTAINER_BYTES * (event.count("[") + event.count("{"))
        cost_s = max(work_s, MIN_EVENT_S, size / EVENT_BYTES_PER_S)
        self._empty_at = {other: at for other, at in self._empty_at.items() if at > now}
        self._empty_at[client] = self._empty_at.get(client, now) + cost_s / EVENT_SHARE


def limit_incoming_events(server: Any) -> None:
    """Limit the processor time that each visitor's events take on a Socket.IO server, and drop unexpected packets."""
    receive, budget = server.eio.handlers["message"], _EventBudget()
    server.async_handlers = False  # run each handler inside `receive`, so that its time is counted

    async def receive_limited(sid: str, data: object) -> None:
        if sid not in server.environ or not isinstance(data, str) or not _ALLOWED_PACKET.match(data):
            return
        address, began = address_of(server.environ[sid]), time.thread_time()
        if data == "0" or _ACK.fullmatch(data):
            await receive(sid, data)
        elif budget.is_spent(address):
            await _close_session(server, sid)
        else:
            try:
                await receive(sid, data)
            finally:
                budget.spend(address, data, time.thread_time() - began)

    server.eio.on("message", receive_limited)


def limit_unsent_bytes(server: Any) -> None:
    """Close the sessions of a Socket.IO server whose browsers don't read. The server's own queues have no limit."""
    send = server.eio.send_packet
    by_visitor, by_session = Quota(*UNSENT_BYTES), Quota(SMALL_BACKLOG_BYTES)

    def release(address: str, sid: str, size: int) -> None:
        by_visitor.release(address, size)
        by_session.release(sid, size)

    async def send_counted(sid: str, packet: Any) -> None:
        if sid not in server.environ:
            return
        address, size = address_of(server.environ[sid]), len(packet.data) + PACKET_OVERHEAD_BYTES
        weakref.finalize(packet, release, address, sid, size)  # the library doesn't tell when it has sent or dropped it
        # Both quotas must count the packet, because `release` subtracts it from both.
        if any([by_visitor.take(address, size), by_session.take(sid, size)]):
            await send(sid, packet)
        else:
            await _close_session(server, sid)

    server.eio.send_packet = send_counted


async def _close_session(server: Any, sid: str) -> None:
    """Drop the session's unsent packets and end its WebSocket, so that the page connects again."""
    if (socket := server.eio.sockets.get(sid)) is None:
        return
    await socket.close(wait=False, abort=True)
    while not socket.queue.empty():
        socket.queue.get_nowait()
        socket.queue.task_done()
    socket.queue.put_nowait(None)  # Engine.IO's signal to end the connection


class _WebSocket(WSProtocol):
    def handle_ping(self, event: Any) -> None:
        if self.writable.is_set():  # otherwise pongs would pile up for a client that doesn't read
            super().handle_ping(event)


def limit_websockets(config: uvicorn.Config) -> None:
    """Limit the memory that a WebSocket can take. The node limits the number of connections."""
    config.ws = _WebSocket
    config.ws_max_size = MAX_MESSAGE_BYTES
    config.ws_per_message_deflate = False  # wsproto would expand a message before its size is checked
