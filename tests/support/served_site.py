"""A site whose nodes run their background services and serve the real API on loopback ports."""

import asyncio
import contextlib
import socket
import time
from collections.abc import AsyncIterator

from aiohttp import web

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.api import limits
from ariacluster_node.api.app import Handler
from ariacluster_node.api.http import error_response
from ariacluster_node.state.commands import Register

from .fake_site import FakeSite, SiteNode, until

Fault = AriaClusterError | bytes | str | float | None
"""An error is sent as its problem document, bytes as a web page, and a string as a redirect. A number delays the request by
that many seconds. With None, the node carries out the request and the connection breaks before the response."""


class ServedApi:
    """The API of one node at `url`. After `stop`, `start` reuses the port.

    `requests` records method, path and query of each request. Each request takes the first of `faults`.
    """

    def __init__(self, node: SiteNode, port: int = 0) -> None:
        self.node = node
        self.port = port
        self.requests: list[str] = []
        self.faults: list[Fault] = []
        self._server = contextlib.AsyncExitStack()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def start(self) -> None:
        app = self.node.create_app()
        app.middlewares.insert(0, self._intercept)
        listener = socket.create_server(("127.0.0.1", self.port))
        self.port = listener.getsockname()[1]
        await self._server.enter_async_context(limits.running_server(app, listener))
        self._server.push_async_callback(_stop_accepting, listener)

    async def stop(self) -> None:
        await self._server.aclose()

    @web.middleware
    async def _intercept(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        self.requests.append(f"{request.method} {request.path_qs}")
        if not self.faults:
            return await handler(request)
        match self.faults.pop(0):
            case AriaClusterError() as error:
                return error_response(error)
            case bytes(page):
                return web.Response(body=page, content_type="text/html")
            case str(location):
                raise web.HTTPFound(location)
            case None:
                response = await handler(request)
                assert request.transport is not None
                request.transport.abort()
                return response
            case delay_s:
                await asyncio.sleep(delay_s)
                return await handler(request)


async def _stop_accepting(listener: socket.socket) -> None:
    """asyncio leaks a connection that it accepts while the server closes. Setting one up takes three loop iterations."""
    asyncio.get_running_loop().remove_reader(listener)
    for _ in range(3):
        await asyncio.sleep(0)


class ServedSite(FakeSite):
    """Create it with `served_site`. `apis` is keyed by node name.

    The clock starts at the real time, because clients compare times with their own. It moves only with `clock.advance`.
    """

    def __init__(self, group: asyncio.TaskGroup) -> None:
        super().__init__()
        self.clock.jump(time.time() - self.clock.now() / 1000)
        self.apis: dict[str, ServedApi] = {}
        self._group = group
        self._loops: dict[str, list[asyncio.Task[None]]] = {}

    async def add(self, name: str, port: int = 0) -> SiteNode:
        """Start a voter, and return when the leader can give it tasks. The first one is the leader."""
        node = self.nodes[name] = SiteNode(self, name)
        self.consensus.voters.append(node.me.id)
        await node.join_log()
        await node.downloader.start()
        await self.settled()
        await self.commit(Register(node.me))
        self.apis[name] = ServedApi(node, port)
        await self.start(name)
        status = self.leader().node_status
        await until(lambda: (report := status.view(node.me.id).report) is not None and not report.problem)
        return node

    async def start(self, name: str) -> None:
        """Start the node's background services and its API."""
        node = self.nodes[name]
        services = (node.worker, node.heartbeats, node.task_scheduler, node.copy_scheduler, node.documents, node.usage)
        self._loops[name] = [self._group.create_task(service.run()) for service in (*services, node.event_hub)]
        self.peers.unreachable.discard(node.api_address)
        await self.apis[name].start()

    async def stop(self, name: str) -> None:
        """Stop them, so that the leader sees the node as offline. It still votes: see `consensus.cut`."""
        await self.apis[name].stop()
        self.peers.unreachable.add(self.nodes[name].api_address)
        loops = self._loops.pop(name, [])
        for loop in loops:
            loop.cancel()
        await asyncio.gather(*loops, return_exceptions=True)


@contextlib.asynccontextmanager
async def served_site(*names: str) -> AsyncIterator[ServedSite]:
    """Run a cluster of these nodes. A background service that fails cancels the body and raises."""
    async with asyncio.TaskGroup() as group:
        site = ServedSite(group)
        try:
            for name in names:
                await site.add(name)
            yield site
        finally:
            for name in site.apis:
                await site.stop(name)
