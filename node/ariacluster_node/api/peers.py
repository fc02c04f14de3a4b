"""Requests between nodes: join, known nodes, status reports, uploaded documents, partial downloads and copies.

All but the first two require the cluster key; a node that wants to join doesn't have it yet.
"""

import asyncio
import hmac
from contextlib import suppress

import msgspec
import structlog
from aiohttp import WSMsgType, web

from ariacluster.domain.errors import AriaClusterError, Forbidden, InvalidInput, NotReady
from ariacluster.domain.task import MAX_DOCUMENT
from ariacluster.protocol import routes as paths
from ariacluster_node.api.client_limits import abort_connection, messages
from ariacluster_node.api.request_parsing import parse_body, read_body
from ariacluster_node.api.responses import error_response, json_response
from ariacluster_node.api.services import SERVICES
from ariacluster_node.cluster import peer_messages
from ariacluster_node.cluster.peer_client import FileRange
from ariacluster_node.files.copy_transfers import FileSender
from ariacluster_node.system.concurrency import race
from ariacluster_node.system.node_info import JoinRequest, NodeInfo
from ariacluster_node.tasks.uploads import Documents
from ariacluster_node.worker.handoff import HandoffSource
from ariacluster_node.worker.heartbeats import LeaderStream

log = structlog.get_logger()

routes = web.RouteTableDef()

HEARTBEAT_S = 3.0
"""Interval of WebSocket pings. Without a reply within half of it, the stream is closed."""

CLOSE_TIMEOUT_S = 0.5
"""Time to wait for the other node to close its side."""

SEND_TIMEOUT_S = 60.0
"""Time limit for sending one block of a partial download, which stays in memory until then."""

DOCUMENTS = web.AppKey("documents", Documents)
HANDOFF_SOURCE = web.AppKey("handoff_source", HandoffSource)
FILE_SENDER = web.AppKey("file_sender", FileSender)


def add_routes(app: web.Application, documents: Documents, handoff_source: HandoffSource, sender: FileSender) -> None:
    app[DOCUMENTS], app[HANDOFF_SOURCE], app[FILE_SENDER] = documents, handoff_source, sender
    app.add_routes(routes)


@routes.post(paths.PEER_JOIN)
async def join(request: web.Request) -> web.Response:
    """Return the cluster's id, key and addresses. The cluster is open: every machine on the LAN may join."""
    return json_response(await request.app[SERVICES].local_node.admit(await parse_body(request, JoinRequest)))


@routes.post(paths.PEER_NODES)
async def exchange_nodes(request: web.Request) -> web.Response:
    """Return the nodes that this one knows, and remember the sender at the address that its connection comes from."""
    sender = await parse_body(request, NodeInfo)
    address = (request.remote or sender.address).removeprefix("::ffff:")  # IPv4 address on a dual-stack socket
    sender = msgspec.structs.replace(sender, address=address)
    if not request.app[SERVICES].peer_addresses.accepted(address, [sender]):
        raise InvalidInput("client.address", field="port")
    return json_response(request.app[SERVICES].local_node.exchange_nodes(sender))


@routes.get(paths.PEER_REPORTS)
async def serve_reports(request: web.Request) -> web.StreamResponse:
    """Receive a node's status reports over a WebSocket, and send it the overview while it has subscribers."""
    try:
        require_member(request)
        socket = web.WebSocketResponse(
            heartbeat=HEARTBEAT_S, max_msg_size=peer_messages.MAX_REPORT, timeout=CLOSE_TIMEOUT_S, compress=False
        )
        if not socket.can_prepare(request):
            raise InvalidInput("peer.websocket")
        with request.app[SERVICES].heartbeats.listen() as stream:
            await socket.prepare(request)
            await _serve_stream(request, socket, stream)
        return socket
    except AriaClusterError as error:
        response = error_response(error)
        response.headers[paths.PROBLEM_CODE] = error.code
        return response


async def _serve_stream(request: web.Request, socket: web.WebSocketResponse, stream: LeaderStream) -> None:
    """Receive and send until either side closes. Separate tasks, so that a slow reader can still report."""
    try:
        await race(_receive(request, socket, stream), _send(socket, stream))
    except AriaClusterError as error:
        log.info("report stream closed", reason=error.detail)
        await socket.close(code=peer_messages.STREAM_REFUSED, message=error.code.encode())


async def _receive(request: web.Request, socket: web.WebSocketResponse, stream: LeaderStream) -> None:
    async for message in messages(request, socket):
        if message.type is WSMsgType.ERROR:  # too large or invalid: aiohttp has closed the connection
            return
        if message.type is not WSMsgType.BINARY:
            raise InvalidInput("peer.text")
        stream.receive(peer_messages.decode_report(message.data))


async def _send(socket: web.WebSocketResponse, stream: LeaderStream) -> None:
    while True:
        frame = await stream.next()
        with suppress(OSError):  # `_receive` ends the stream, once it has read the remaining reports
            await socket.send_bytes(peer_messages.encode(frame))


@routes.put(paths.PEER_DOCUMENT)
async def accept_document(request: web.Request) -> web.Response:
    require_member(request)
    data = await read_body(request, MAX_DOCUMENT)
    await request.app[DOCUMENTS].accept(request.match_info["digest"], data)
    return json_response({"message": "stored"})


@routes.get(paths.PEER_DOCUMENT)
async def send_document(request: web.Request) -> web.Response:
    require_member(request)
    data = await request.app[DOCUMENTS].read(request.match_info["digest"])
    return web.Response(body=data, content_type="application/octet-stream")


@routes.get(paths.PEER_PARTIAL)
async def describe_partial(request: web.Request) -> web.Response:
    require_member(request)
    partial = await request.app[HANDOFF_SOURCE].describe_partial(
        request.match_info["id"], _parse_int(request, "attempt")
    )
    return web.Response(body=peer_messages.encode(partial), content_type="application/msgpack")


@routes.get(paths.PEER_PARTIAL_DATA)
async def read_partial(request: web.Request) -> web.StreamResponse:
    require_member(request)
    source = request.app[HANDOFF_SOURCE]
    async with source.readers:
        data = await source.read(
            request.match_info["id"],
            _parse_int(request, "attempt"),
            request.query.get("path", ""),
            _parse_int(request, "offset"),
            _parse_int(request, "length"),
        )
        response = web.StreamResponse(
            headers={paths.BLOCK_DIGEST: await asyncio.to_thread(peer_messages.block_digest, data)}
        )
        response.content_type = "application/octet-stream"
        response.content_length = len(data)
        await response.prepare(request)
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await response.write(data)
                await response.write_eof()
        except (TimeoutError, ConnectionError):
            abort_connection(request)  # the rest of the block must not follow later
    return response


@routes.get(paths.PEER_FILE)
async def read_file(request: web.Request) -> web.Response:
    require_member(request)
    data = await request.app[FILE_SENDER].read(_parse_range(request))
    return web.Response(body=data, content_type="application/octet-stream")


@routes.get(paths.PEER_FILE_DIGEST)
async def file_digest(request: web.Request) -> web.Response:
    require_member(request)
    return json_response(await request.app[FILE_SENDER].digest(_parse_range(request)))


def _parse_range(request: web.Request) -> FileRange:
    return FileRange(request.match_info["id"], *(_parse_int(request, name) for name in ("index", "offset", "length")))


def _parse_int(request: web.Request, name: str) -> int:
    text = request.match_info.get(name) or request.query.get(name, "")
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidInput("request.number", field=name)
    return int(text)


def is_from_member(request: web.Request) -> bool:
    """Return whether another member forwarded this request. Raises `Forbidden` if its key is wrong."""
    if paths.PEER_KEY not in request.headers:
        return False
    require_member(request)
    return True


def require_member(request: web.Request) -> None:
    """Raise `Forbidden` unless the request has the token derived from the cluster key."""
    membership = request.app[SERVICES].local_node.membership
    if membership is None:
        raise NotReady("cluster.not_joined")
    own_address = request.get_extra_info("sockname") or ("", 0)
    expected = peer_messages.peer_token(bytes.fromhex(membership.key), f"{own_address[0]}:{own_address[1]}")
    if not hmac.compare_digest(request.headers.get(paths.PEER_KEY, "").encode(errors="replace"), expected.encode()):
        raise Forbidden("peer.members_only")
