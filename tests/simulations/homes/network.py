"""The LAN: byte streams for Raft, and the requests and reports between nodes."""

import asyncio
import collections
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import Member
from ariacluster.timing import loop_time
from ariacluster_node.cluster.peer_client import CONNECT_TIMEOUT_S
from ariacluster_node.links.messages import LinkMessage
from ariacluster_node.links.websocket import SILENCE_S
from ariacluster_node.raft.transport.connection import StreamHandler
from ariacluster_node.raft.transport.connection_pool import PeerConnections
from ariacluster_node.raft.transport.sockets import DIAL_TIMEOUT_S
from ariacluster_node.system.concurrency import WakeEvent
from ariacluster_node.system.tcp import IDLE_S
from tests.support.fakes.peer_client import FakePeerClient

if TYPE_CHECKING:
    from .machine import HomeNode

RETRANSMIT_S = 0.25

API_PORT, RAFT_PORT = 8000, 8001


class Sockets:
    """Replaces the `Sockets` of a node's Raft thread."""

    def __init__(self, node: HomeNode, on_work: Callable[[], None]) -> None:
        self.node, self._on_work = node, on_work
        self.links: PeerConnections
        self.streams: list[_Stream] = []

    def attach(self, links: PeerConnections) -> None:
        self.links = links

    async def start(self, _listening: object) -> None:
        self.node.sockets = self

    async def close(self) -> None:
        self.node.sockets = None
        for stream in self.streams:
            stream.close()

    def dial(self, address: str, handler: StreamHandler) -> None:
        self.node.process.spawn(self._connect(address, handler))

    def handle(self, event: Callable[..., None], *arguments: object) -> None:
        """Pass an event to the node, as soon as it is awake."""

        def run() -> None:
            if self.node.sockets is self:
                event(*arguments)
                self._on_work()

        self.node.home.loop.call_soon(run, context=self.node.process.context)

    async def _connect(self, address: str, handler: StreamHandler) -> None:
        try:
            other = (await self.node.peers.reach(address, DIAL_TIMEOUT_S, RAFT_PORT)).sockets
        except Unavailable:
            other = None
        if other is None:
            self.handle(handler.failed)
            return
        near, far = _Stream(self), _Stream(other)
        near.other, far.other, near.handler = far, near, handler
        other.handle(lambda: setattr(far, "handler", other.links.accepted(far, self.node.machine.name)))
        self.handle(handler.opened, near)


class _Stream:
    """One end of a connection. As with TCP, bytes wait while there is no path. None in `_queue` ends the stream."""

    unsent = 0
    other: _Stream
    handler: StreamHandler

    def __init__(self, sockets: Sockets) -> None:
        self._sockets, self._home = sockets, sockets.node.home
        self._queue: collections.deque[bytes | None] = collections.deque()
        self._is_closed = False
        sockets.streams.append(self)

    @property
    def peer(self) -> str:
        return self.other._sockets.links.me

    def write(self, data: bytes | None) -> None:
        if not self._is_closed and self._sockets.node.process.is_alive:
            if not self._queue:
                self._home.loop.call_later(self._home.latency(), self._deliver, context=Context())
            self._queue.append(data)

    def close(self) -> None:
        if not self._is_closed:
            self._queue.clear()
            self.write(None)
            self._is_closed = True

    def _deliver(self) -> None:
        if self._sockets.node.machine.reaches(self.other._sockets.node.machine, RAFT_PORT):
            while self._queue:
                self.other._sockets.handle(self.other._receive, self._queue.popleft())
        elif not self.other._is_closed and not self._is_closed:
            self._home.loop.call_later(RETRANSMIT_S, self._deliver, context=Context())

    def _receive(self, data: bytes | None) -> None:
        if not self._is_closed:
            self.handler.lost() if data is None else self.handler.received(data)


class _LinkSocket:
    """One end of a link. Like the kernel's keepalive, it gives up after `SILENCE_S` without a path."""

    other: _LinkSocket

    def __init__(self, node: HomeNode, peer: HomeNode) -> None:
        self._node, self._peer = node, peer
        self.is_tunnel = self._needs_tunnel()
        self.local, self.remote = (node.machine.name, 8000), (peer.machine.name, 8000)
        self._inbox: collections.deque[LinkMessage] = collections.deque()
        self._wake = WakeEvent()
        self._is_closed = False

    def _needs_tunnel(self) -> bool:
        return self._node.machine.is_away or self._peer.machine.is_away

    async def send(self, message: LinkMessage) -> None:
        self.other._inbox.append(message)
        self.other._wake()

    async def receive(self) -> LinkMessage:
        answered_at = loop_time()
        while loop_time() - answered_at < SILENCE_S:
            if self._node.machine.reaches(self._peer.machine) and self.is_tunnel == self._needs_tunnel():
                answered_at = loop_time()
                if self.other._is_closed or not self._peer.process.is_alive:
                    break
                if self._inbox:
                    return self._inbox.popleft()
            await self._wake.wait(IDLE_S)
        raise ConnectionResetError

    async def close(self) -> None:
        self._is_closed = True
        self.other._wake()


class Peers(FakePeerClient):
    """One node's view of the others' APIs."""

    def __init__(self, node: HomeNode) -> None:
        super().__init__()
        self._node = node

    async def reach(
        self, address: str, timeout_s: float, port: int = API_PORT, *, calls_back: bool = False
    ) -> HomeNode:
        """Return the node at this address. A machine that sleeps or is cut off doesn't even refuse the connection."""
        node, other = self._node, self._node.home.machines[address[0]]
        await asyncio.sleep(node.home.latency())
        for _ in range(int(timeout_s)):
            is_open = port not in other.closed_ports or (calls_back and node.wiring.adapters.links.best(other.id))
            if node.process.is_alive and node.machine.reaches(other, port) and is_open:
                if other.node is None:
                    break
                return other.node
            await asyncio.sleep(1)
        raise Unavailable(f"{address} does not answer.")

    @asynccontextmanager
    async def report_stream(self, member: Member) -> AsyncIterator[Any]:
        """The leader handles the reports on its own clock."""
        async with super().report_stream(member) as stream:
            leader, end = self._node.home.machines[member.api_address[0]].running, cast(Any, stream._leader_stream)
            end.receive = partial(leader.process.context.copy().run, end.receive)
            yield stream

    async def accepts_connections(self, api_address: str) -> bool:
        try:
            await self.reach(api_address, CONNECT_TIMEOUT_S)
        except Unavailable:
            return False
        return True

    async def open_link(self, node: str, api_address: str) -> _LinkSocket:
        other = await self.reach(api_address, CONNECT_TIMEOUT_S)
        if other.wiring.me.id != node or self._node.wiring.me.id not in other.wiring.local_node.access.certificates:
            raise Unavailable("peer.wrong_certificate", address=api_address)
        near, far = _LinkSocket(self._node, other), _LinkSocket(other, self._node)
        near.other, far.other = far, near
        other.process.spawn(other.wiring.member_links.accept(self._node.wiring.me.id, far))
        return near

    async def fetch_certificate(self, api_address: str) -> bytes:
        return (await self.reach(api_address, 2)).wiring.me.certificate

    async def _call(self, name: str, api_address: str) -> Any:
        return (await self.reach(api_address, 2, calls_back=True)).wiring
