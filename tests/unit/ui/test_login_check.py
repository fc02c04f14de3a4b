"""An open WebSocket ends with its login."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import engineio
from starlette.types import Message

from ariacluster_ui.login_check import LoginMiddleware, Logins
from tests.support.waiting import until


async def test_websocket_closes_although_its_login_ends_in_the_middle_of_a_message() -> None:
    """Engine.IO swallows a cancellation that arrives while it handles a message."""
    access = Mock(locked=True, scope="admin", cluster_id="c")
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
        "headers": [(b"upgrade", b"websocket"), (b"connection", b"upgrade")],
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
