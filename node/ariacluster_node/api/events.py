"""`GET /events`: stream changes as server-sent events or over a WebSocket."""

import asyncio
import contextlib
from collections.abc import Sequence

import msgspec
from aiohttp import WSMsgType, web

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NoLeader, NotReady, Overloaded
from ariacluster.protocol import routes as paths
from ariacluster.protocol.events import MAX_TOP, TOPICS, Frame, Watch
from ariacluster_node.api.request_parsing import check_query, int_param, split_commas
from ariacluster_node.api.route_declarations import COMMA_LIST, Parameter, Routes, integer
from ariacluster_node.api.server import client_limits
from ariacluster_node.api.server.client_limits import abort_connection
from ariacluster_node.api.services import read_services
from ariacluster_node.events.subscriptions import EventHub, Subscription

routes = Routes()

HUB: web.AppKey[EventHub] = web.AppKey("event_hub", EventHub)

HEARTBEAT_S = 10.0
"""Seconds without events after which a comment or ping is sent."""

STALL_TIMEOUT_S = 10.0
"""The seconds for which one write may block. After that, the subscriber is too slow or gone, and is disconnected."""

CLOSE_TIMEOUT_S = 0.5
"""Seconds to wait for the client to close its side."""

MAX_MESSAGE_BYTES = 64 * 1024
"""Size limit of a client's message; 1,000 task ids have 19,000 bytes."""

SUBSCRIPTION_ENDED = 4000
"""WebSocket close code (RFC 6455, section 7.4.2) after the `Bye` frame; the close reason is its `code`."""

TOP = Parameter("top", "Number of the downloads under way to include in each summary.", integer(0, MAX_TOP, 0))

HEADERS = {
    "Content-Type": "text/event-stream",
    "Cache-Control": "no-store",
    # Without this header, nginx delays events until its buffer is full.
    "X-Accel-Buffering": "no",
}


def add_routes(app: web.Application, hub: EventHub) -> None:
    """Add the route to `app`, backed by `hub`. All subscriptions end when the application shuts down."""

    async def close(_: web.Application) -> None:
        hub.close()

    app[HUB] = hub
    app.add_routes(routes)
    app.on_shutdown.append(close)


@routes.operation(
    "get",
    paths.EVENTS,
    "Stream changes as server-sent events or over a WebSocket",
    ("text/event-stream", Frame),
    parameters=(
        Parameter("topics", f"Topics to receive: {', '.join(TOPICS)}. Default: all.", COMMA_LIST),
        Parameter("watch", f"Ids of tasks to receive changes of, at most {paths.MAX_WATCHED}.", COMMA_LIST),
        TOP,
        Parameter("since", "Continue after the event with this number.", integer(0, 2**53)),
        Parameter(
            "Last-Event-ID", "Same as `since`; browsers send it when they reconnect.", integer(0, 2**53), "header"
        ),
    ),
    errors=(NoLeader, NotReady, Overloaded),
    local=True,
    scope="read",
)
async def events(request: web.Request) -> web.StreamResponse:
    """Stream the requested topics until either side ends: over a WebSocket if the client asks for one, else as SSE."""
    check_query(request, "topics", "watch", "top", "since")
    topics = _parse_topics(request.query.get("topics"))
    watch = _check_ids(split_commas(request.query.get("watch")))
    top = int_param(request, TOP)
    since = _parse_since(request)
    # Catch up with the log, so that the first frame includes all confirmed writes.
    await read_services(request)
    socket = web.WebSocketResponse(
        heartbeat=HEARTBEAT_S, max_msg_size=MAX_MESSAGE_BYTES, timeout=CLOSE_TIMEOUT_S, compress=False
    )
    with client_limits.stream_of(request):
        async with request.app[HUB].subscribe(topics, since=since, watch=watch, top=top) as subscription:
            if socket.can_prepare(request):
                return await _serve_socket(request, socket, subscription)
            return await _serve_sse(request, subscription)


async def _serve_sse(request: web.Request, subscription: Subscription) -> web.StreamResponse:
    """Send the frames of a subscription as server-sent events, with an empty comment as the keep-alive."""
    response = web.StreamResponse(headers=HEADERS)
    await response.prepare(request)
    if request.method == "HEAD":
        return response
    try:
        with contextlib.suppress(EOFError):
            while True:
                frames = await subscription.next(HEARTBEAT_S)
                async with asyncio.timeout(STALL_TIMEOUT_S):
                    await response.write(b"".join(frame.sse for frame in frames) or b":\n\n")
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await response.write_eof()
    except TimeoutError, ConnectionError:
        abort_connection(request)
    return response


async def _serve_socket(
    request: web.Request, socket: web.WebSocketResponse, subscription: Subscription
) -> web.StreamResponse:
    await socket.prepare(request)
    async with asyncio.TaskGroup() as group:
        sender = group.create_task(_send(request, socket, subscription))
        await _receive(request, socket, subscription)
        if not subscription.ended:
            sender.cancel()
    return socket


async def _send(request: web.Request, socket: web.WebSocketResponse, subscription: Subscription) -> None:
    """Send the frames of a subscription over the WebSocket, and close it when the subscription ends."""
    try:
        with contextlib.suppress(EOFError):
            while True:
                for frame in await subscription.next(HEARTBEAT_S):
                    async with asyncio.timeout(STALL_TIMEOUT_S):
                        await socket.send_str(frame.json.decode())
        async with asyncio.timeout(2 * CLOSE_TIMEOUT_S):
            await socket.close(code=SUBSCRIPTION_ENDED, message=subscription.end_code.encode())
    except TimeoutError, ConnectionError:
        abort_connection(request)


async def _receive(request: web.Request, socket: web.WebSocketResponse, subscription: Subscription) -> None:
    """Apply the client's `Watch` messages to its subscription. An invalid message ends the subscription."""
    async for frame in client_limits.messages(request, socket):
        # After a message that is too large or invalid, aiohttp has already closed the connection.
        if frame.type is WSMsgType.ERROR:
            return
        try:
            if frame.type is not WSMsgType.TEXT:
                raise InvalidInput("request.binary")
            watch = _parse_watch(frame.data)
            request.app[HUB].follow(subscription, _check_ids(watch.watch), watch.top)
        except AriaClusterError as error:
            subscription.end(error.code, error.detail)


def _parse_watch(text: str) -> Watch:
    try:
        watch = msgspec.json.decode(text, type=Watch)
    except msgspec.MsgspecError, UnicodeError, RecursionError:
        raise InvalidInput("request.watch") from None
    if not 0 <= watch.top <= MAX_TOP:
        raise InvalidInput("input.range", least=0, most=MAX_TOP, field="top")
    return watch


def _parse_topics(text: str | None) -> list[str]:
    topics = list(TOPICS) if text is None else split_commas(text)
    for topic in topics:
        if topic not in TOPICS:
            raise InvalidInput("request.topic", name=repr(topic), valid=", ".join(TOPICS), field="topics")
    return topics


def _check_ids(ids: Sequence[str]) -> list[str]:
    if len(ids) > paths.MAX_WATCHED:
        raise InvalidInput("request.many_watched", most=paths.MAX_WATCHED, field="watch")
    return [task_id.lower() for task_id in ids]


def _parse_since(request: web.Request) -> int | None:
    """Return the number of the last event that the client has.

    `Last-Event-ID` takes precedence: browsers keep sending the original URL with `since` when they reconnect.
    """
    if "Last-Event-ID" not in request.headers and "since" not in request.query:
        return None
    text = request.headers.get("Last-Event-ID") or request.query.get("since", "")
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidInput("request.event_number", field="since")
    return int(text)
