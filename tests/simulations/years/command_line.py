"""Runs the real command line inside the simulation. It speaks HTTP with the nodes' real API, through memory."""

import asyncio
import io
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import cache
from typing import Any, cast
from unittest.mock import patch

import aiohttp
from aiohttp import web
from aiohttp.client_proto import ResponseHandler

from ariacluster.cli import main, typer_setup
from ariacluster.cli.output import Output, exit_code
from ariacluster.cli.typer_setup import Invocation
from ariacluster.client.client import NodeClient
from ariacluster.client.transport import ConnectFailed
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.protocol.host_check import KnownHosts
from ariacluster_node.api.request_guard import RequestGuard
from tests.simulations.homes.machine import HomeNode, current_node

LOCALHOST = "localhost:8000"

_program = cache(main.build)


async def run_command(arguments: Sequence[str], on_line: Callable[[str], None]) -> int:
    """Run a command in the process of a node, and return its exit code."""
    invocation, stream = Invocation(), cast(Any, _Lines(on_line))
    invocation.output = Output("ndjson", stream, stream)
    cast(Any, invocation).client = lambda **_: NodeClient(f"http://{LOCALHOST}")
    # The program would run the command on a loop of its own.
    with patch.object(typer_setup, "run_command", return_value=0) as started:
        _program()(args=list(arguments), obj=invocation, standalone_mode=False)
    try:
        return await started.call_args.args[0]() or 0
    except AriaClusterError as error:
        invocation.output.problem(error)
        return exit_code(error)


class Connector(aiohttp.BaseConnector):
    """Replaces the connector of `Transport`."""

    async def _create_connection(self, req: aiohttp.ClientRequest, traces: Any, timeout: Any) -> ResponseHandler:
        own, address = current_node(), req.url.authority
        try:
            node = await own.peers.reach(own.wiring.me.api_address if address == LOCALHOST else address, 1)
        except Unavailable:
            raise ConnectFailed("client.refused") from None
        if node.api is None:
            node.api = await _start_api(node)
        parser = ResponseHandler(asyncio.get_running_loop())
        parser.connection_made(_ClientEnd(node, node.api(), parser))
        return parser


async def _start_api(node: HomeNode) -> web.Server:
    app = node.wiring.create_app(RequestGuard(KnownHosts(list(node.home.machines))))
    runner = web.AppRunner(app, access_log=None, handle_signals=False)
    await runner.setup()
    assert runner.server is not None
    return runner.server


class _ClientEnd(asyncio.Transport):
    """The client's end of a connection. The node handles each event in its own process, so not while it sleeps."""

    def __init__(self, node: HomeNode, protocol: asyncio.Protocol, parser: ResponseHandler) -> None:
        super().__init__()
        self._node, self._protocol, self._parser = node, protocol, parser
        self._context = copy_context()
        self._is_closed = False
        self._server_end = _ServerEnd(self)
        self._pass(protocol.connection_made, self._server_end)

    def write(self, data: Any) -> None:
        if data:
            self._pass(self._protocol.data_received, bytes(data))

    def receive(self, data: bytes) -> None:
        if not self._is_closed:
            self._parser.data_received(data)

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._pass(self._protocol.connection_lost, None)
            self._node.home.loop.call_soon(self._parser.connection_lost, None, context=self._context)

    abort = close

    def is_closing(self) -> bool:
        return self._is_closed

    def _pass(self, event: Callable[[Any], None], argument: object) -> None:
        if self._node.process.is_alive:
            self._node.home.loop.call_soon(event, argument, context=self._node.process.context)


class _ServerEnd(asyncio.Transport):
    def __init__(self, client: _ClientEnd) -> None:
        super().__init__({"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 8000)})
        self._client = client

    def write(self, data: Any) -> None:
        self._client.receive(bytes(data))

    def close(self) -> None:
        self._client.close()

    abort = close

    def is_closing(self) -> bool:
        return self._client.is_closing()

    def get_write_buffer_size(self) -> int:
        return 0


class _Lines(io.StringIO):
    """An output stream that passes on each complete line."""

    def __init__(self, on_line: Callable[[str], None]) -> None:
        super().__init__()
        self._on_line = on_line
        self._rest = ""

    def write(self, text: str) -> int:
        *lines, self._rest = (self._rest + text).split("\n")
        for line in lines:
            self._on_line(line)
        return len(text)
