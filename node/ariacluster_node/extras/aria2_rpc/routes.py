"""The paths `/jsonrpc` (POST, GET with JSONP, WebSocket) and `/rpc` (XML-RPC).

The routes are public, because each call has its own token. A WebSocket gets notifications after its first valid one.
"""

import asyncio
import re
from contextlib import ExitStack
from functools import partial

from aiohttp import WSCloseCode, WSMsgType, web

from ariacluster.domain.errors import Overloaded
from ariacluster.domain.task_spec import MAX_TEXT
from ariacluster.host.clocks import boot_time
from ariacluster.protocol.routes import JSON_RPC, XML_RPC
from ariacluster_node.api.authorization import act_as, principal_of
from ariacluster_node.api.request_parsing import MAX_BODY_BYTES, read_body
from ariacluster_node.api.route_declarations import needs
from ariacluster_node.api.server import client_limits
from ariacluster_node.extras.aria2_rpc import json_rpc, xml_rpc
from ariacluster_node.extras.aria2_rpc.bounded_response import Response, Syntax
from ariacluster_node.extras.aria2_rpc.methods import Aria2Methods, Caller
from ariacluster_node.extras.aria2_rpc.notifications import Notifier
from ariacluster_node.system.concurrency import finish_in_thread

MAX_REQUEST_BYTES = MAX_TEXT + MAX_BODY_BYTES
"""Size limit of a request: the largest document in base64, and its options."""

LARGE_BYTES = 64 * 1024
"""XML above this size is parsed in a thread: it takes more than a few ms."""

HEARTBEAT_S = 30.0
CLOSE_TIMEOUT_S = 0.5

METHODS: web.AppKey[Aria2Methods] = web.AppKey("aria2_methods", Aria2Methods)
NOTIFIER: web.AppKey[Notifier] = web.AppKey("aria2_notifier", Notifier)

routes = web.RouteTableDef()


def add_routes(app: web.Application, methods: Aria2Methods, notifier: Notifier) -> None:
    """Add the routes to `app`. All WebSockets are closed when the application shuts down."""

    async def close(_: web.Application) -> None:
        await notifier.close()

    app[METHODS] = methods
    app[NOTIFIER] = notifier
    app.add_routes(routes)
    app.on_shutdown.append(close)


@routes.post(JSON_RPC)
@needs("public")
async def post(request: web.Request) -> web.StreamResponse:
    """Answer a JSON-RPC request or batch."""
    _follow_lock(request)
    body = await read_body(request, MAX_REQUEST_BYTES)
    response = _new_response(request, json_rpc.SYNTAX)
    status = await json_rpc.answer(response, body)
    return await client_limits.send_now(request, _respond(request, response.body, "application/json-rpc", status))


@routes.get(JSON_RPC)
@needs("public")
async def get(request: web.Request) -> web.StreamResponse:
    """Answer a JSON-RPC request in the query string, also as JSONP, or open a WebSocket."""
    _follow_lock(request)
    socket = web.WebSocketResponse(
        heartbeat=HEARTBEAT_S, max_msg_size=MAX_REQUEST_BYTES, timeout=CLOSE_TIMEOUT_S, compress=False
    )
    if socket.can_prepare(request):
        return await _serve_socket(request, socket)
    response = _new_response(request, json_rpc.SYNTAX)
    status = await json_rpc.answer(response, json_rpc.request_of(request.query))
    callback = request.query.get("jsoncallback", "")
    if not re.fullmatch(r"[\w$.]+", callback):
        return await client_limits.send_now(request, _respond(request, response.body, "application/json-rpc", status))
    response.body[:0] = callback.encode() + b"("
    response.body += b")"
    script = _respond(request, response.body, "text/javascript", status)
    script.headers["Cross-Origin-Resource-Policy"] = "cross-origin"
    return await client_limits.send_now(request, script)


@routes.options(JSON_RPC)
@needs("public")
async def allow(request: web.Request) -> web.Response:
    """Answer the preflight request of a browser (CORS)."""
    response = _respond(request, b"", "text/plain")
    response.headers["Access-Control-Allow-Methods"] = "POST, GET, OPTIONS"
    response.headers["Access-Control-Allow-Headers"] = request.headers.get("Access-Control-Request-Headers", "*")
    response.headers["Access-Control-Max-Age"] = "1728000"
    return response


@routes.post(XML_RPC)
@needs("public")
async def post_xml(request: web.Request) -> web.StreamResponse:
    """Answer an XML-RPC request."""
    _follow_lock(request)
    body = await read_body(request, MAX_REQUEST_BYTES)
    try:
        call = await finish_in_thread(xml_rpc.parse_call, body) if len(body) > LARGE_BYTES else xml_rpc.parse_call(body)
    except xml_rpc.InvalidXml:
        return web.Response(status=400)
    response = _new_response(request, xml_rpc.SYNTAX)
    await xml_rpc.answer(response, call)
    return await client_limits.send_now(request, _respond(request, response.body, "text/xml"))


def _follow_lock(request: web.Request) -> None:
    """Tie a request to the credential in its headers, if it has one, so that it is cut off when that ends."""
    principal = principal_of(request)
    if request.app[METHODS].accepts(principal):
        act_as(request, principal)
    else:
        client_limits.set_authorized(request, False)


def _new_response(request: web.Request, syntax: Syntax) -> Response:
    caller = Caller(
        request.remote or "",
        boot_time(),
        partial(principal_of, request),
        partial(act_as, request),
    )
    return Response(request.app[METHODS], caller, syntax, partial(client_limits.take_body, request))


def _respond(request: web.Request, body: bytes | bytearray, content_type: str, status: int = 200) -> web.Response:
    """Return a response with the CORS header that lets the requesting page read it. Its origin was checked before."""
    headers = {"Access-Control-Allow-Origin": "*"} if "Origin" in request.headers else None
    return web.Response(body=body, status=status, content_type=content_type, headers=headers)


async def _serve_socket(request: web.Request, socket: web.WebSocketResponse) -> web.StreamResponse:
    """Answer the calls on a WebSocket, and send notifications to it.

    An anonymous socket counts against the limit of open streams only from its first authenticated call.
    """
    with ExitStack() as stack:
        if is_counted := client_limits.is_authorized(request):
            stack.enter_context(client_limits.stream_of(request))
        await socket.prepare(request)
        stack.enter_context(request.app[NOTIFIER].listening(request, socket))
        async for message in client_limits.messages(request, socket):
            if message.type not in (WSMsgType.TEXT, WSMsgType.BINARY):
                break
            response = _new_response(request, json_rpc.SYNTAX)
            await json_rpc.answer(response, message.data)
            await socket.send_frame(bytes(response.body), WSMsgType.TEXT)
            del message, response  # An idle socket must not keep its last request and response in memory.
            client_limits.release_body(request)
            if not is_counted and (is_counted := client_limits.is_authorized(request)):
                try:
                    stack.enter_context(client_limits.stream_of(request))
                except Overloaded:
                    await socket.close(code=WSCloseCode.TRY_AGAIN_LATER)
            # Let other work run, which aiohttp doesn't do while it has buffered messages to return.
            await asyncio.sleep(0)
    return socket
