"""A `NotificationSender` that keeps its messages, and a webhook for the real one."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from ariacluster.domain.errors import Unavailable
from ariacluster_node.events.notification_sender import SendMessage


class FakeNotificationSender:
    """`sent`: URL and text of each message. `down`: URLs that refuse messages."""

    def __init__(self) -> None:
        self.sent: list[tuple[str, str]] = []
        self.down: set[str] = set()

    @asynccontextmanager
    async def open(self) -> AsyncIterator[SendMessage]:
        yield self._send

    async def _send(self, url: str, text: str) -> None:
        if url in self.down:
            raise Unavailable("It refused the message.")
        self.sent.append((url, text))


@asynccontextmanager
async def webhook(port: int = 0) -> AsyncIterator[tuple[str, list[str]]]:
    """Yield `host:port` of a server, and the texts that it got. It refuses /down, and redirects /redirectSTATUS."""
    texts: list[str] = []

    async def receive(request: web.BaseRequest) -> web.Response:
        if request.path == "/down":
            return web.Response(status=500)
        if request.path.startswith("/redirect"):
            return web.Response(status=int(request.path[-3:]), headers={"Location": "/hook"})
        if request.method == "GET":
            return web.Response()
        texts.append((await request.json())["message"])
        return web.json_response({})

    async with RawTestServer(receive, port=port) as server:
        yield f"127.0.0.1:{server.port}", texts
