"""Limit the memory, processor time and requests to the node that one visitor of the web app can use.

The node sees all visitors as one client, so the web app has to divide the node's allowance among them itself.
"""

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
    """How much of a resource one visitor may use, and how much all visitors may use together."""

    per_visitor: int
    total: int


NODE_REQUESTS = Limit(48, 160)
"""The most open requests to the node; most are for files. The node allows this machine 300, which the CLI needs, too."""

ACCESS_CHECKS = Limit(4, 32)
"""The most credentials that the node is asked about at once.

Further checks wait instead of failing, because every request of a page needs one.
"""

MAX_CONCURRENT_BATCHES = 2
"""The most batches, imports and bulk actions that one visitor can run at once.

The node runs three for the whole web app, so one remains for the other visitors.
"""

SESSIONS = Limit(100, 400)
"""The most open pages, and also the most sessions of Socket.IO.

A page takes 0.4 MB, and stays for half a minute after its tab is closed.
"""

UPLOAD_BYTES = Limit(32 * 1024 * 1024, 128 * 1024 * 1024)
"""The most bytes of uploads that are being received or checked at once."""

UNSENT_BYTES = Limit(16 * 1024 * 1024, 64 * 1024 * 1024)
"""The most bytes of Socket.IO messages that may wait for browsers to read them."""

SMALL_BACKLOG_BYTES = 256 * 1024
"""A session with at most this many unsent bytes stays open, even if other sessions have used up `UNSENT_BYTES`."""

PACKET_OVERHEAD_BYTES = 1024
"""The memory that an unsent message takes in addition to its text."""

MAX_MESSAGE_BYTES = 1_000_000
"""The largest WebSocket message from a browser. Socket.IO has the same limit, but checks it only after reading all of it."""

EVENT_BURST_S = 3.0
"""The processor time that the events of one visitor's pages, such as clicks, may take in a burst."""

EVENT_SHARE = 0.5
"""The share of the processor's time that the events of one visitor's pages may take in the long run."""

MIN_EVENT_S = 0.005
"""The least processor time that an event is charged, because its handler is measured only until it first waits."""

EVENT_BYTES_PER_S = 3_000_000
"""Converts an event's size into processor time: this many bytes are charged as one second.

Size counts because handlers keep an event in memory while they wait, and NiceGUI keeps their answers for a minute.
"""

CONTAINER_BYTES = 30
"""The bytes added to an event's size for each JSON list or object in it, which takes more memory than its text."""

_ALLOWED_PACKET = re.compile(r'2\["event",|[0-3].{0,2000}\Z')
"""Matches the Socket.IO packets that we accept from a browser: a page's events, and other packets only if they are short.

Socket.IO and NiceGUI keep or repeat parts of other packets, and keep all binary attachments.
"""

_ACK = re.compile(r'2\["ack",\{"client_id":"[\w-]+","next_message_id":\d+\}\]')
"""Matches the acknowledgement that every open page sends regularly.

Like connecting, it is not charged, so that a visitor with many tabs doesn't use up the budget.
"""

REFUSAL = "request.many_requests"
"""The code of the message that a visitor gets who exceeds a limit."""

visitor: ContextVar[str] = ContextVar("visitor", default="")
"""The address of the browser whose request or event is being handled. Tasks and timers that it starts inherit it."""


def check_sessions(addresses: Iterable[str]) -> None:
    """Raise `Overloaded` if the current visitor may not open another session. `addresses` has the visitor of each open one."""
    quota = Quota(*SESSIONS)
    for address in addresses:
        quota.take(address)
    if not quota.take(visitor.get()):
        raise Overloaded(REFUSAL)


def address_of(session: Mapping[str, Any]) -> str:
    """Return the IP address of the browser that has a Socket.IO session."""
    return str((session["asgi.scope"].get("client") or ("",))[0])


class _EventBudget:
    """Counts the processor time of each visitor's events, as a leaky bucket."""

    def __init__(self) -> None:
        self._empty_at: dict[str, float] = {}
        """When each visitor's bucket will have drained, on the monotonic clock."""

    def is_spent(self, address: str) -> bool:
        """Return whether the visitor's recent events have taken more time than `EVENT_BURST_S` and `EVENT_SHARE` allow."""
        return (self._empty_at.get(client_of(address), 0) - time.monotonic()) * EVENT_SHARE > EVENT_BURST_S

    def spend(self, address: str, event: str, work_s: float) -> None:
        """Charge the visitor for an event whose handler has taken `work_s` seconds of processor time."""
        now, client = time.monotonic(), client_of(address)
        size = len(event) + CONTAINER_BYTES * (event.count("[") + event.count("{"))
        cost_s = max(work_s, MIN_EVENT_S, size / EVENT_BYTES_PER_S)
        self._empty_at = {other: at for other, at in self._empty_at.items() if at > now}
        self._empty_at[client] = self._empty_at.get(client, now) + cost_s / EVENT_SHARE


def limit_incoming_events(server: Any) -> None:
    """Limit the processor time that each visitor's events take on a Socket.IO server, and drop unexpected packets."""
    receive, budget = server.eio.handlers["message"], _EventBudget()
    server.async_handlers = False  # Each handler must run inside `receive`, so that its time is counted.

    async def receive_limited(sid: str, data: object) -> None:
        if sid not in server.environ or not isinstance(data, str) or not _ALLOWED_PACKET.match(data):
            return
        address, began = address_of(server.environ[sid]), time.thread_time()
        is_connect = data == "0"
        if is_connect or _ACK.fullmatch(data):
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
        # Engine.IO doesn't tell when it has sent or dropped a packet, so we release its bytes when it is garbage collected.
        weakref.finalize(packet, release, address, sid, size)
        # Both quotas must count the packet, because `release` subtracts it from both.
        is_within_limit = by_visitor.take(address, size)
        has_small_backlog = by_session.take(sid, size)
        if is_within_limit or has_small_backlog:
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
    socket.queue.put_nowait(None)  # None tells Engine.IO to end the connection.


class _WebSocket(WSProtocol):
    """Uvicorn's WebSocket protocol, but it answers no pings while the browser doesn't read. Pongs would pile up otherwise."""

    def handle_ping(self, event: Any) -> None:
        if self.writable.is_set():
            super().handle_ping(event)


def limit_websockets(config: uvicorn.Config) -> None:
    """Limit the memory that a WebSocket can take. The node limits the number of connections."""
    config.ws = _WebSocket
    config.ws_max_size = MAX_MESSAGE_BYTES
    config.ws_per_message_deflate = False  # wsproto would decompress a message before its size is checked.
