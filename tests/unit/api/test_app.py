"""Unexpected errors in the node's HTTP application."""

import aiohttp
import pytest
from aiohttp import web
from structlog.testing import capture_logs

from tests.support.fakes.site import FakeSite
from tests.support.servers.serving import Handler, port_of, served


async def test_client_disconnect_is_not_an_internal_error() -> None:
    async def answer(request: web.Request) -> web.StreamResponse:
        assert request.transport is not None
        request.transport.abort()  # as when the other end is killed: the handler is not cancelled yet
        response = web.StreamResponse()
        await response.prepare(request)
        return response

    with capture_logs() as logs, pytest.raises(aiohttp.ServerDisconnectedError):
        await ask(answer)
    assert {line["log_level"] for line in logs} == {"debug"}


async def test_other_connection_error_is_reported() -> None:
    async def answer(_: web.Request) -> web.StreamResponse:
        raise ConnectionResetError("to something behind this node")

    with capture_logs() as logs:
        assert await ask(answer) == 500
    assert [(line["event"], line["log_level"]) for line in logs] == [("request failed", "error")]


async def ask(handler: Handler) -> int:
    site = FakeSite()
    [node] = await site.up("m")
    app = node.create_app()
    app.router.add_get("/test", handler)
    async with (
        served(app) as runner,
        aiohttp.ClientSession(f"http://127.0.0.1:{port_of(runner)}") as session,
        session.get("/test") as response,
    ):
        return response.status
