"""The choice of a request's credential, and the end of an open WebSocket with its login."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import engineio
import pytest
from starlette.requests import HTTPConnection
from starlette.types import Message

from ariacluster.domain.errors import Unauthorized
from ariacluster.protocol.routes import LOCAL_USER
from ariacluster_ui.login_check import LoginMiddleware, Logins
from tests.support.waiting import until


def trusting_logins() -> Logins:
    """Return the checks of a web app whose node takes everybody for an admin."""
    access = Mock(scope="admin", cluster_name="home")
    return Logins(Mock(access=AsyncMock(return_value=access)), Mock(tabs={}))


def request_with(headers: dict[str, str]) -> HTTPConnection:
    encoded = [(name.lower().encode(), value.encode()) for name, value in headers.items()]
    return HTTPConnection({"type": "http", "scheme": "http", "headers": encoded})


async def test_request_without_a_credential_is_refused_whatever_the_node_answers() -> None:
    for headers in ({}, {LOCAL_USER: "", "Cookie": "ariacluster_login_home=", "Authorization": "Bearer "}):
        with pytest.raises(Unauthorized):
            await trusting_logins().check(request_with(headers))


async def test_local_user_comes_before_the_cookie_and_that_before_a_token() -> None:
    headers = {LOCAL_USER: "local", "Cookie": "ariacluster_login_home=session", "Authorization": "Bearer token"}
    for name, expected in ((LOCAL_USER, "local"), ("Cookie", "session"), ("Authorization", "token")):
        assert await trusting_logins().check(request_with(headers)) == expected
        del headers[name]


async def test_websocket_closes_although_its_login_ends_in_the_middle_of_a_message() -> None:
    """Engine.IO swallows a cancellation that arrives while it handles a message."""
    access = Mock(locked=True, scope="admin", cluster_name="home")
    logins = Logins(Mock(access=AsyncMock(return_value=access)), Mock(tabs={}))
    server = engineio.AsyncServer(async_mode="asgi", async_handlers=False, monitor_clients=False)

    async def end_login(_session: str, _data: object) -> None:
        access.scope = None
        await logins.recheck()
        await asyncio.Event().wait()

    server.on("message", end_login)
    incoming, sent = asyncio.Queue[Message](), asyncio.Queue[Message]()
    incoming.put_nowait({"type": "websocket.connect"})
    incoming.put_nowait({"type": "websocket.receive", "text": "4hello"})
    scope: dict[str, Any] = {
        "type": "websocket",
        "scheme": "ws",
        "path": "/engine.io/",
        "query_string": b"EIO=4&transport=websocket",
        "headers": [(b"upgrade", b"websocket"), (b"connection", b"upgrade"), (b"authorization", b"Bearer token")],
    }
    middleware = LoginMiddleware(engineio.ASGIApp(server), logins)
    before = asyncio.all_tasks()
    request = asyncio.create_task(middleware(scope, incoming.get, sent.put))
    try:
        await until(request.done, "the request has ended", timeout=5)
    finally:
        for task in asyncio.all_tasks() - before:  # Engine.IO leaves the timer of its next ping behind.
            task.cancel()
    assert [sent.get_nowait()["type"] for _ in range(sent.qsize())][-1] == "websocket.close"
