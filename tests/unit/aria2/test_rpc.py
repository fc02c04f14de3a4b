"""The aria2 RPC client against a scripted server."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest
from aiohttp import WSMsgType, web

from ariacluster.domain.errors import Unavailable
from ariacluster_node.aria2.rpc import Call, Refused, Rpc
from tests.support.ports import free_port
from tests.support.servers.serving import port_of, served
from tests.support.waiting import guard, until

Responder = Callable[[Any], Awaitable[None]]


class Server:
    """Answers getVersion as aria2 does, and leaves everything else to `answer`."""

    def __init__(self) -> None:
        self.port = 0
        self.requests: list[dict[str, Any]] = []
        self.sockets: list[web.WebSocketResponse] = []
        self.answer: Callable[[dict[str, Any], Responder], Awaitable[None]] = self.nothing

    async def nothing(self, request: dict[str, Any], report: Responder) -> None:
        """Never respond."""

    async def serve(self, request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        self.sockets.append(socket)
        async for frame in socket:
            assert frame.type is WSMsgType.TEXT
            text = json.loads(frame.data)
            self.requests.append(text)
            if text["params"][0] != "token:right" and text["method"] != "system.multicall":
                await socket.send_json({"id": text["id"], "error": {"code": 1, "message": "Unauthorized"}})
            elif text["method"] == "aria2.getVersion":
                await socket.send_json({"id": text["id"], "jsonrpc": "2.0", "result": {"version": "1.37.0"}})
            else:
                await self.answer(text, socket.send_json)
        return socket


@pytest.fixture(params=["127.0.0.1", "::1"])
async def server(request: pytest.FixtureRequest) -> AsyncIterator[Server]:
    """Listen on either loopback address: some builds use only IPv6 if the machine has no other IPv4 address."""
    server = Server()
    app = web.Application()
    app.router.add_get("/jsonrpc", server.serve)
    # The client tries both addresses, so the port must be free on both.
    async with served(app, request.param, free_port()) as runner:
        server.port = port_of(runner)
        yield server


@pytest.fixture
def events() -> list[tuple[str, str]]:
    return []


@pytest.fixture
async def rpc(server: Server, events: list[tuple[str, str]]) -> AsyncIterator[Rpc]:
    rpc = await Rpc.open(server.port, "right", lambda method, gid: events.append((method, gid)))
    yield rpc
    await rpc.close()


async def test_secret_is_the_first_parameter(server: Server, rpc: Rpc) -> None:
    assert [(text["method"], text["params"]) for text in server.requests] == [("aria2.getVersion", ["token:right"])]


async def test_another_aria2_on_the_port_is_detected(server: Server) -> None:
    with pytest.raises(Refused, match="Unauthorized"):
        await Rpc.open(server.port, "wrong")


async def test_closed_port_fails(unused_tcp_port: int) -> None:
    with pytest.raises(Unavailable):
        await Rpc.open(unused_tcp_port, "right")


async def test_responses_match_requests_in_any_order(server: Server, rpc: Rpc) -> None:
    held: list[dict[str, Any]] = []

    async def backwards(request: dict[str, Any], report: Responder) -> None:
        held.append(request)
        if len(held) == 2:
            for one in reversed(held):
                await report({"id": one["id"], "result": one["params"][1]})

    server.answer = backwards
    answers = await asyncio.gather(rpc.call("aria2.x", "first"), rpc.call("aria2.x", "second"))
    assert list(answers) == ["first", "second"]


async def test_error_has_code_and_text(server: Server, rpc: Rpc) -> None:
    async def refuse(request: dict[str, Any], report: Responder) -> None:
        await report({"id": request["id"], "error": {"code": 1, "message": "No URI to download."}})

    server.answer = refuse
    with pytest.raises(Refused) as refused:
        await rpc.call("aria2.addUri", [])
    assert (refused.value.code, refused.value.message) == (1, "No URI to download.")


async def test_multicall_has_the_secret_in_each_call_and_separates_errors(server: Server, rpc: Rpc) -> None:
    async def answer(request: dict[str, Any], report: Responder) -> None:
        await report({"id": request["id"], "result": [[["a"]], {"code": 1, "message": "GID is not found"}]})

    server.answer = answer
    first, second = await rpc.multicall([Call("aria2.tellActive", (["gid"],)), Call("aria2.tellStatus", ("b",))])
    assert first == ["a"]
    assert isinstance(second, Refused) and second.message == "GID is not found"
    assert server.requests[-1]["params"] == [
        [
            {"methodName": "aria2.tellActive", "params": ["token:right", ["gid"]]},
            {"methodName": "aria2.tellStatus", "params": ["token:right", "b"]},
        ]
    ]


async def test_call_times_out_and_late_response_is_ignored(server: Server, rpc: Rpc) -> None:
    with pytest.raises(Unavailable, match="did not answer"):
        await rpc.call("aria2.x", timeout=0.05)

    async def late(request: dict[str, Any], report: Responder) -> None:
        await report({"id": request["id"] - 1, "result": "to the one before"})
        await report({"id": request["id"], "result": "mine"})

    server.answer = late
    assert await rpc.call("aria2.x") == "mine"


async def test_notifications_are_forwarded(server: Server, rpc: Rpc, events: list[tuple[str, str]]) -> None:
    await server.sockets[0].send_json({"jsonrpc": "2.0", "method": "aria2.onDownloadStop", "params": [{"gid": "aa"}]})
    await until(lambda: events, "an event")
    assert events == [("aria2.onDownloadStop", "aa")]


async def test_lost_connection_fails_pending_calls(server: Server, rpc: Rpc) -> None:
    waiting = asyncio.create_task(rpc.call("aria2.x"))
    await until(lambda: len(server.requests) == 2, "the call is under way")
    await server.sockets[0].close()
    with pytest.raises(Unavailable):
        await waiting
    assert rpc.closed.is_set()
    with pytest.raises(Unavailable):
        await rpc.call("aria2.x")


async def test_close_fails_pending_calls_and_is_idempotent(server: Server, rpc: Rpc) -> None:
    waiting = asyncio.create_task(rpc.call("aria2.x"))
    await until(lambda: len(server.requests) == 2, "the call is under way")
    await rpc.close()
    await rpc.close()
    with pytest.raises(Unavailable):
        await waiting


async def test_invalid_message_closes_the_connection(server: Server, rpc: Rpc) -> None:
    await server.sockets[0].send_str("nonsense")
    await asyncio.wait_for(rpc.closed.wait(), guard())
