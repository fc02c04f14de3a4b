"""Serves aiohttp apps on loopback, with shared code for the fake nodes."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Self

import msgspec
from aiohttp import web

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.settings import ClusterSettings
from ariacluster.protocol import problems
from ariacluster.protocol.requests import SettingsPatch
from ariacluster_node.api.tasks import MAX_BATCH_BYTES

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def served(
    app: web.Application, host: str = "127.0.0.1", *, handler_cancellation: bool = False, shutdown_timeout: float = 0.1
) -> AsyncIterator[web.AppRunner]:
    """Serve the app on a free port; see `port_of`."""
    runner = web.AppRunner(
        app, access_log=None, handler_cancellation=handler_cancellation, shutdown_timeout=shutdown_timeout
    )
    await runner.setup()
    try:
        await web.TCPSite(runner, host, 0).start()
        yield runner
    finally:
        await runner.cleanup()


def port_of(runner: web.AppRunner) -> int:
    return int(runner.addresses[0][1])


class Api:
    """Serves `_routes` at `url` inside `async with`. After `stop`, `start` reuses the port."""

    def __init__(self, port: int = 0) -> None:
        self.port = port
        self._runner: web.AppRunner | None = None

    def _routes(self) -> Iterable[tuple[str, str, Handler]]:
        raise NotImplementedError

    async def _first(self, request: web.Request) -> web.StreamResponse | None:
        """Run before each handler. A returned response or an exception replaces the handler's."""

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        app = web.Application(middlewares=[self._answer], client_max_size=MAX_BATCH_BYTES)
        for method, path, handler in self._routes():
            app.router.add_route(method, path, handler)
        self._runner = web.AppRunner(app, shutdown_timeout=0.2)
        await self._runner.setup()
        self._listener = socket.create_server(("127.0.0.1", self.port))
        await web.SockSite(self._runner, self._listener).start()
        self.port = port_of(self._runner)

    async def stop(self) -> None:
        if self._runner is not None:
            # asyncio leaks a connection that it accepts while the server closes. Setting one up takes three loop iterations.
            asyncio.get_running_loop().remove_reader(self._listener)
            for _ in range(3):
                await asyncio.sleep(0)
            await self._runner.cleanup()
            self._runner = None

    @web.middleware
    async def _answer(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            answered = await self._first(request)
            return await handler(request) if answered is None else answered
        except AriaClusterError as error:
            body = msgspec.json.encode(problems.problem_of(error))
            return web.Response(status=error.status, body=body, content_type=problems.CONTENT_TYPE)


def answer(value: Any, *, status: int = 200, headers: dict[str, str] | None = None) -> web.Response:
    """Return a JSON response."""
    return web.Response(
        body=msgspec.json.encode(value), status=status, headers=headers, content_type="application/json"
    )


def named(patch: msgspec.Struct) -> dict[str, Any]:
    """Return the fields that a patch sets."""
    given = {name: getattr(patch, name) for name in patch.__struct_fields__}
    return {name: value for name, value in given.items() if value is not msgspec.UNSET}


def merged(now: dict[str, Any], patch: Mapping[str, Any]) -> dict[str, Any]:
    """Merge key by key. None removes a key."""
    return {key: value for key, value in (now | dict(patch)).items() if value is not None}


def configured(settings: ClusterSettings, patch: SettingsPatch) -> ClusterSettings:
    changes = named(patch)
    if "origin_limits" in changes:
        changes["origin_limits"] = merged(settings.origin_limits, changes["origin_limits"])
    return msgspec.structs.replace(settings, **changes)
