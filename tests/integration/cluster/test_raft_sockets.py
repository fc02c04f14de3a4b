"""Raft connections over real loopback sockets."""

import asyncio
import contextlib
import errno
import os
import socket
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import psutil
import pytest
from structlog.testing import capture_logs

from ariacluster.host import sockets as host_sockets
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.raft.transport import connection_pool
from ariacluster_node.raft.transport.connection import HANDSHAKE_S, MAX_BACKLOG_BYTES
from ariacluster_node.raft.transport.connection_pool import PeerConnections
from ariacluster_node.raft.transport.messages import InstallSnapshot, Message, TimeoutNow
from ariacluster_node.raft.transport.sockets import Sockets
from tests.support.raft.certificates import certificates_of, tls_of
from tests.support.waiting import until


class Node:
    """Connections that are ticked as in production: after each event and every 20 ms."""

    def __init__(self, name: str, address: str = "127.0.0.1", port: int = 0, invited: str = "") -> None:
        self.name = name
        self.sock = socket.create_server((address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET)
        self.port = self.sock.getsockname()[1]
        self.address = f"[{address}]:{self.port}" if ":" in address else f"{address}:{self.port}"
        self.got: list[tuple[str, Message]] = []
        self.ups = self.downs = 0
        self.on_message: Callable[[str, Message], None] = lambda peer, message: None
        self.tls = tls_of(name, "abc")
        self.sockets = Sockets(lambda: self.links.tick(), self.tls, peers=PeerAddresses(invited=invited.split()))
        self.links = PeerConnections(
            name,
            cluster_id="c" * 16,
            port=self.port,
            wire=self.sockets,
            clock=time.monotonic,
            entropy=os.urandom,
            on_connected=self._up,
            on_disconnected=self._down,
            on_messages=self._messages,
        )
        self.sockets.attach(self.links)
        self.ticking: asyncio.Task[None] | None = None

    def _up(self, peer: str) -> None:
        self.ups += 1

    def _down(self, peer: str) -> None:
        self.downs += 1

    def _messages(self, peer: str, messages: list[Message]) -> None:
        for message in messages:
            self.got.append((peer, message))
            self.on_message(peer, message)

    async def start(self) -> Node:
        await self.sockets.start(self.sock)
        self.ticking = asyncio.create_task(self._tick())
        return self

    async def _tick(self) -> None:
        while True:
            self.links.tick()
            await asyncio.sleep(0.02)

    def send_now(self, peer: str, message: Message) -> None:
        assert self.links.send(peer, message)
        self.links.flush()

    async def stop(self) -> None:
        if self.ticking is not None:
            self.ticking.cancel()
            await asyncio.gather(self.ticking, return_exceptions=True)
            self.ticking = None
        self.links.close()
        await self.sockets.close()

    async def die(self) -> None:
        """Simulate a kill: the connections are not notified."""
        assert self.ticking is not None
        self.ticking.cancel()
        await asyncio.gather(self.ticking, return_exceptions=True)
        self.ticking = None
        await self.sockets.close()


Start = Callable[..., Awaitable[Node]]


@pytest.fixture
async def start() -> AsyncIterator[Start]:
    nodes: list[Node] = []

    async def begin(name: str, **more: Any) -> Node:
        nodes.append(Node(name, **more))
        return await nodes[-1].start()

    yield begin
    for node in nodes:
        await node.stop()


def introduce(*nodes: Node) -> None:
    for node in nodes:
        for other in nodes:
            node.links.set_address(other.name, other.address)
        node.links.want({other.name for other in nodes})


async def settled(*nodes: Node, timeout: float | None = None) -> None:
    """Wait until each pair has one connection. If both ends have dialed, one is dropped with the messages on it."""
    peers = len(nodes) - 1
    await until(
        lambda: all(len(node.links.connected) == len(node.sockets._open) == peers for node in nodes), timeout=timeout
    )


async def linked(start: Start, *names: str) -> list[Node]:
    """Start and connect nodes. Only one end of each pair dials, so that no connection is replaced on a slow machine."""
    nodes = [await start(name) for name in names]
    for place, node in enumerate(nodes):
        for later in nodes[place + 1 :]:
            node.links.set_address(later.name, later.address)
        node.links.want(names[place + 1 :])
    await settled(*nodes)
    introduce(*nodes)
    return nodes


async def check(one: Node, other: Node) -> None:
    one.got.clear()
    other.got.clear()
    one.send_now(other.name, TimeoutNow(1))
    other.send_now(one.name, TimeoutNow(2))
    await until(lambda: other.got == [(one.name, TimeoutNow(1))] and one.got == [(other.name, TimeoutNow(2))])


def piece(size: int) -> InstallSnapshot:
    return InstallSnapshot(term=1, index=1, index_term=1, size=size, offset=0, data=os.urandom(size), sent=0.0)


async def test_three_nodes_connect(start: Start) -> None:
    a, b, c = await linked(start, "a", "b", "c")
    await check(a, b)
    await check(b, c)
    await check(c, a)
    assert (a.ups, a.downs) == (2, 0)
    sent = [piece(size) for size in (1, 100_000, 1_000_000, 7) * 5]
    for message in sent:
        a.links.send("c", message)
    a.links.flush()
    await until(lambda: len(c.got) > len(sent))
    assert [message for _, message in c.got[1:]] == sent


@pytest.mark.parametrize("killed", ["a", "b"])
async def test_killed_node_reconnects_on_the_same_port(start: Start, killed: str) -> None:
    a, b = await linked(start, "a", "b")
    old, other = (a, b) if killed == "a" else (b, a)
    await old.die()
    await until(lambda: other.downs == 1)
    assert other.links.connected == frozenset()
    new = await start(killed, port=old.port)
    introduce(new, other)
    await settled(new, other, timeout=4)
    await check(new, other)


async def test_reset_by_one_peer_keeps_the_connection_to_another(start: Start) -> None:
    a, b, c = await linked(start, "a", "b", "c")
    for connection in list(b.sockets._open):
        connection.close()
    a.send_now("b", TimeoutNow(1))  # The answer to this is a reset,
    a.send_now("b", TimeoutNow(2))  # so this one fails.
    sent = [piece(1_000_000) for _ in range(10)]  # This is more than the kernel takes at once.
    for message in sent:
        a.send_now("c", message)
    await until(lambda: len(c.got) == len(sent) or "c" not in a.links.connected)
    assert [message for _, message in c.got] == sent


@pytest.mark.parametrize("removed", ["a", "c"], ids=["it has dialed", "it was dialed"])
async def test_removed_member_is_disconnected_at_once(start: Start, removed: str) -> None:
    _, b, _ = await linked(start, "a", "b", "c")
    remaining = {"a", "c"} - {removed}
    await asyncio.to_thread(b.tls.trust, certificates_of(remaining))
    await until(lambda: b.links.connected == remaining, timeout=1)
    assert (b.ups, b.downs) == (2, 1)


async def test_node_is_refused_until_it_is_pinned_and_then_dialed_at_once(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection_pool, "FIRST_RETRY_S", 3600.0)
    monkeypatch.setattr(connection_pool, "REFUSALS_BEFORE_WARNING", 1)
    a, d = await start("a"), await start("d")
    with capture_logs() as logs:
        introduce(a, d)
        await until(lambda: len(logs) == 4)  # each has dialed once, and both ends say why it failed
    assert all("know" in line["reason"] or "cluster" in line["reason"] for line in logs), logs
    assert a.ups == d.ups == 0
    a.tls.trust(certificates_of("ad"))
    await until(lambda: a.ups == d.ups == 1)
    await check(a, d)


async def test_backlog_arrives_in_order_when_the_peer_reads_again(start: Start) -> None:
    a, b = await linked(start, "a", "b")
    sent = []
    while not a.links.congested("b"):
        sent.append(piece(300_000))
        a.send_now("b", sent[-1])
    await until(lambda: len(b.got) == len(sent))
    assert [message for _, message in b.got] == sent


async def test_peer_may_start_later(start: Start) -> None:
    a = await start("a")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    a.links.set_address("b", f"127.0.0.1:{port}")
    a.links.want({"b"})
    await asyncio.sleep(0)
    b = await start("b", port=port)
    await until(lambda: a.links.connected == {"b"}, timeout=4)
    await until(lambda: b.links.connected == {"a"})


@pytest.mark.parametrize(
    "address", ["", "no-port", "127.0.0.1:", "127.0.0.1:x", "127.0.0.1:{over}", ":1", "x" * 300 + ":1", "127.0.0.1:-1"]
)
async def test_invalid_address_fails(start: Start, address: str) -> None:
    a = await start("a")
    failed: list[bool] = []

    class Dialing:
        def opened(self, stream: object) -> None:
            raise AssertionError

        def failed(self) -> None:
            failed.append(True)

        def received(self, data: bytes) -> None: ...

        def lost(self, refusal: str | None = None) -> None: ...

    a.sockets.dial(address.format(over=65_536 + a.port), Dialing())  # the resolver would cut that port to 16 bits
    assert not failed  # the callback is not called synchronously
    await until(lambda: failed == [True])


async def test_host_name_is_resolved(start: Start) -> None:
    b = await start("b")
    a = await start("a", invited=f"localhost:{b.port}")
    a.links.set_address("b", f"localhost:{b.port}")
    a.links.want({"b"})
    await until(lambda: a.links.connected == {"b"} and b.links.connected == {"a"})


async def test_ipv6(start: Start) -> None:
    try:
        a, b = await start("a", address="::1"), await start("b", address="::1")
    except OSError:
        pytest.skip("no IPv6 on this machine")
    introduce(a, b)
    await settled(a, b)
    assert b.links.addresses["a"] == a.address
    await check(a, b)


async def test_ipv4_mapped_address_is_reported_as_ipv4(start: Start) -> None:
    a, b = await start("a"), Node("b")
    b.sock.close()
    try:
        b.sock = socket.create_server(("::", b.port), family=socket.AF_INET6, dualstack_ipv6=True)
    except OSError:
        pytest.skip("no IPv6 on this machine")
    await b.start()
    a.links.set_address("b", b.address)
    a.links.want({"b"})
    await until(lambda: b.links.connected == {"a"})
    assert b.links.addresses == {"a": a.address}
    await b.stop()


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x00\x01\x02\x00\x01\x00\x01",
        b"\xff\xff\xff\xff\xff",
        struct.pack(">I", 48) + bytes(48),
    ],
)
async def test_garbage_closes_the_connection_at_once(start: Start, garbage: bytes) -> None:
    a, b = await linked(start, "a", "b")
    reader, writer = await asyncio.open_connection("127.0.0.1", b.port)
    with capture_logs():
        writer.write(garbage)
        async with asyncio.timeout(1):  # much shorter than the handshake timeout
            with contextlib.suppress(ConnectionResetError):
                assert await reader.read() == b""
    writer.close()
    await check(a, b)
    assert a.downs == b.downs == 0


async def test_idle_connections_do_not_block_peers(start: Start) -> None:
    a, b = await linked(start, "a", "b")
    with capture_logs():
        outsiders = [await asyncio.open_connection("127.0.0.1", b.port) for _ in range(200)]
        await check(a, b)
        c = await start("c")
        introduce(a, b, c)
        await until(lambda: c.links.connected == {"a", "b"})
        async with asyncio.timeout(HANDSHAKE_S + 3):
            for reader, writer in outsiders:
                with contextlib.suppress(ConnectionResetError):
                    assert await reader.read() == b""
                writer.close()
    await check(a, b)
    assert a.downs == b.downs == 0


async def test_huge_frame_length_allocates_no_memory(start: Start) -> None:
    a, b = await linked(start, "a", "b")
    before = psutil.Process().memory_info().rss
    with capture_logs():
        for length in (0x7FFFFFFF, 257, 0xFFFFFFFF):
            reader, writer = await asyncio.open_connection("127.0.0.1", b.port)
            with contextlib.suppress(ConnectionError):
                writer.write(struct.pack(">I", length) + bytes(20_000_000))
                await writer.drain()
                assert await reader.read() == b""
            writer.close()
            with contextlib.suppress(ConnectionError):
                await writer.wait_closed()
    assert psutil.Process().memory_info().rss - before < 100_000_000
    await check(a, b)


async def test_peer_that_does_not_read_is_disconnected(start: Start) -> None:
    """The peer sends keep-alives but reads nothing. Large messages are held back, and at 16 MiB the connection closes."""
    a, b = await linked(start, "a", "b")
    (connection,) = b.sockets._open
    asyncio.get_running_loop().remove_reader(connection._fd)
    message = piece(500_000)
    sent = 0
    while not a.links.congested("b"):
        a.send_now("b", message)
        sent += 500_000
        assert sent < 100_000_000
        await asyncio.sleep(0)
    assert a.links.connected == {"b"}
    for _ in range(MAX_BACKLOG_BYTES // 500_000 + 1):
        if not a.links.send("b", message):
            break
        a.links.flush()
    await until(lambda: a.downs == 1, timeout=1)


async def test_listener_survives_running_out_of_file_descriptors(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    refusals = [errno.EMFILE, errno.ECONNABORTED, errno.EMFILE]
    accept = host_sockets.accept

    def scarce(sock: socket.socket) -> Any:
        if refusals:
            raise OSError(refusals.pop(), "too many open files")
        return accept(sock)

    monkeypatch.setattr(host_sockets, "accept", scarce)
    with capture_logs() as logs:
        a, b = await linked(start, "a", "b")
    await check(a, b)
    assert not refusals
    assert len([line for line in logs if line["event"] == "cannot accept connections"]) <= 2  # once per node


@pytest.mark.parametrize("error", [ValueError("of ours"), OSError("of the disk")])
async def test_callback_exception_reaches_the_loop(start: Start, error: Exception) -> None:
    a, b = await linked(start, "a", "b")
    seen: list[BaseException] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: seen.append(context["exception"]))

    def fail(peer: str, message: Message) -> None:
        raise error

    b.on_message = fail
    a.send_now("b", TimeoutNow(1))
    await until(lambda: seen == [error])
    await until(lambda: a.downs == 1)  # and the connection closes
    b.on_message = lambda peer, message: None
    await until(lambda: a.links.connected == {"b"} and b.links.connected == {"a"}, timeout=4)


async def test_listener_failure_is_reported(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    seen: list[BaseException] = []
    loop.set_exception_handler(lambda loop, context: seen.append(context["exception"]))
    failure = LookupError()

    def broken(sock: socket.socket) -> Any:
        raise failure

    monkeypatch.setattr(host_sockets, "accept", broken)
    a = await start("a")
    with socket.create_connection(("127.0.0.1", a.port)):
        await until(lambda: failure in seen)


async def test_close_while_connecting_and_sending(start: Start) -> None:
    a, b = await linked(start, "a", "b")
    # A listener whose queue is full leaves further connections unanswered.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        a.links.set_address("c", f"127.0.0.1:{full.getsockname()[1]}")
        a.links.set_address("d", "localhost:1")
        a.links.want({"b", "c", "d"})
        a.links.tick()
        a.send_now("b", piece(500_000))
        before = set(psutil.Process().net_connections("tcp"))
        assert before
        await a.stop()
        await b.stop()
    own = {connection.laddr.port for connection in psutil.Process().net_connections("tcp") if connection.laddr}
    assert not own & {a.port, b.port}
    assert a.sockets._tasks == set() and a.sockets._open == set()
