"""`EventStream` with a scripted server: resuming, switching nodes, unknown events."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest
from aiohttp import web

from ariacluster.client import events as client_events
from ariacluster.client.events import Disconnected, EventStream
from ariacluster.protocol.cluster_resources import HistoryEntry, NamedId
from ariacluster.protocol.events import Bye, Frame, Hello, History
from tests.support.servers.serving import port_of, served
from tests.support.waiting import guard

Script = Callable[[web.WebSocketResponse, web.Request], Awaitable[None]]


def hello(seq: int = 0, *, resumed: bool = False) -> Hello:
    return Hello(node=NamedId("n", "n"), version="0", seq=seq, resumed=resumed)


def entry(seq: int) -> History:
    return History(entry=HistoryEntry(seq=seq, at=datetime.now(UTC), kind="task_submitted", text="."))


class Server:
    """Each connection is served by the next script; None refuses it. `wanted` records the requests."""

    def __init__(self) -> None:
        self.scripts: list[Script | None] = []
        self.asked: list[dict[str, str]] = []
        self.url = ""

    async def answer(self, request: web.Request) -> web.StreamResponse:
        self.asked.append(dict(request.query))
        script = self.scripts.pop(0) if self.scripts else None
        if script is None:
            raise web.HTTPServiceUnavailable
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await script(socket, request)
        return socket


def sends(*frames: Frame | dict[str, Any], stay: bool = False) -> Script:
    async def script(socket: web.WebSocketResponse, request: web.Request) -> None:
        for frame in frames:
            await socket.send_str(msgspec.json.encode(frame).decode())
        if stay:
            await socket.receive()

    return script


@asynccontextmanager
async def running() -> AsyncIterator[Server]:
    server = Server()
    app = web.Application()
    app.router.add_get("/events", server.answer)
    async with served(app) as runner:
        server.url = f"http://127.0.0.1:{port_of(runner)}"
        yield server


@pytest.fixture(autouse=True)
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_events, "RECONNECT_DELAY_S", 0.005)
    monkeypatch.setattr(client_events, "MAX_RECONNECT_DELAY_S", 0.02)


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with running() as server:
        yield server


async def take(stream: EventStream, count: int) -> list[Frame | Disconnected]:
    async with asyncio.timeout(guard()):
        return [await anext(stream) for _ in range(count)]


async def test_stream_resumes_after_the_last_event(server: Server) -> None:
    server.scripts = [
        sends(hello(6), entry(7), entry(8)),
        None,
        sends(hello(9, resumed=True), entry(8), entry(9), stay=True),
    ]
    async with EventStream([server.url], topics=["history"]) as stream:
        known = await take(stream, 6)
        assert [type(one) for one in known] == [Hello, History, History, Disconnected, Hello, History]
        assert isinstance(known[-1], History) and known[-1].entry.seq == 9, "8 was already delivered"
        assert stream.since == 9
    assert [wanted.get("since") for wanted in server.asked] == [None, "8", "8"]


async def test_since_starts_after_an_event(server: Server) -> None:
    server.scripts = [sends(hello(5, resumed=True), entry(4), entry(5), stay=True)]
    async with EventStream([server.url], since=3, top=4) as stream:
        assert [one.entry.seq for one in await take(stream, 3) if isinstance(one, History)] == [4, 5]
    assert server.asked == [{"topics": "summary,nodes,tasks,history", "since": "3", "top": "4"}]


async def test_stream_continues_if_events_are_lost(server: Server) -> None:
    server.scripts = [sends(hello(2), entry(3), stay=True)]
    async with EventStream([server.url], since=900) as stream:
        first, second = await take(stream, 2)
        assert isinstance(first, Hello) and not first.resumed
        assert isinstance(second, History) and second.entry.seq == 3, "its numbers are smaller than those before"


async def test_stream_switches_to_another_node(server: Server) -> None:
    async with running() as other:
        server.scripts = [sends(hello(1), Bye(code="not_ready", reason="The node is stopping."))]
        other.scripts = [sends(hello(1, resumed=True), stay=True)]
        async with EventStream([server.url, other.url]) as stream:
            known = await take(stream, 3)
            assert [type(one) for one in known] == [Hello, Disconnected, Hello]
            assert known[1] == Disconnected("The node is stopping.")
            assert stream.url == other.url


async def test_lost_connection_is_reported_once(server: Server) -> None:
    server.scripts = [None, None, None, sends(hello(), stay=True)]
    async with EventStream([server.url]) as stream:
        assert [type(one) for one in await take(stream, 2)] == [Disconnected, Hello]
    async with EventStream(["http://127.0.0.1:9"]) as stream:
        [lost] = await take(stream, 1)
        assert lost == Disconnected("connection.node")


async def test_watched_tasks_are_sent_after_a_reconnect(server: Server) -> None:
    received: list[Any] = []

    async def listening(socket: web.WebSocketResponse, request: web.Request) -> None:
        await socket.send_str(msgspec.json.encode(hello()).decode())
        received.append(json.loads(await socket.receive_str()))

    server.scripts = [listening, listening, sends(hello(), stay=True)]
    async with EventStream([server.url]) as stream:
        await take(stream, 1)
        await stream.watch(["a", "b"], top=3)
        assert [type(one) for one in await take(stream, 4)] == [Disconnected, Hello, Disconnected, Hello]
    assert received == [{"watch": ["a", "b"], "top": 3}] * 2
    assert server.asked[1]["top"] == "3"


async def test_unknown_events_are_skipped(server: Server) -> None:
    server.scripts = [sends({"type": "weather", "rain": True}, hello(), stay=True)]
    async with EventStream([server.url]) as stream:
        assert isinstance((await take(stream, 1))[0], Hello)


async def test_stream_continues_after_a_canceled_read(server: Server) -> None:
    server.scripts = [sends(hello(), stay=True)]
    async with EventStream([server.url]) as stream:
        await take(stream, 1)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.02):
                await anext(stream)
        assert len(server.asked) == 1, "the connection was kept"
