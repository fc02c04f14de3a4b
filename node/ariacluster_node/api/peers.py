"""Requests between nodes: join, known nodes, links, status reports, uploaded documents, file transfers and relays.

Members use mutual TLS. A node that wants to join uses TLS without a certificate, and only discovery works over plain HTTP.
"""

from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress

import msgspec
import structlog
from aiohttp import WSMsgType, web

from ariacluster.domain.errors import AriaClusterError, Forbidden, InvalidInput, NotReady
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.protocol import routes as paths
from ariacluster.protocol.allowed_networks import is_this_machine
from ariacluster.protocol.cluster_resources import CLIENTS
from ariacluster_node.api.request_parsing import MAX_BODY_BYTES, parse_body, read_body
from ariacluster_node.api.responses import error_response, json_response
from ariacluster_node.api.route_declarations import needs
from ariacluster_node.api.server.client_limits import abort_connection, member_of, messages, uses_peer_tls
from ariacluster_node.api.services import SERVICES
from ariacluster_node.cluster import peer_messages
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef
from ariacluster_node.files.content_lookup import ContentLookup
from ariacluster_node.files.peer_transfers import TransferServer
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.links.messages import MAX_MESSAGE_BYTES
from ariacluster_node.links.websocket import LinkWebSocket
from ariacluster_node.peers.node_info import JoinRequest, NodeInfo
from ariacluster_node.storage.interface import BatchRequest, ContentRequest, RowsRequest
from ariacluster_node.system.concurrency import race
from ariacluster_node.tasks.document_replication import Documents
from ariacluster_node.tasks.tagged_sources import SourceQuery, TaggedSources
from ariacluster_node.worker.relays import RelayServer, Write
from ariacluster_node.worker.status_reporting import LeaderStream

log = structlog.get_logger()

routes = web.RouteTableDef()

SLICE_BYTES = 256 * 1024
"""Bytes of a piece that are written to the connection at a time."""

HEARTBEAT_S = 3.0
"""Interval of WebSocket pings. Without a reply within half of it, the stream is closed."""

CLOSE_TIMEOUT_S = 0.5
"""Time to wait for the other node to close its side."""

PROXY_HEADERS = ("Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-IP")
"""Headers that reverse proxies add, and nodes never send."""

CONTENT = web.AppKey("content", ContentLookup)
DOCUMENTS = web.AppKey("documents", Documents)
RELAY = web.AppKey("relay", RelayServer)
SOURCES = web.AppKey("sources", TaggedSources)
TASK_FILES = web.AppKey("checked_files", TaskFiles)
TRANSFERS = web.AppKey("transfers", TransferServer)


def add_routes(
    app: web.Application,
    documents: Documents,
    transfers: TransferServer,
    task_files: TaskFiles,
    relay: RelayServer,
    content: ContentLookup,
    sources: TaggedSources,
) -> None:
    """Add the routes for requests between nodes to `app`, backed by these services."""
    app[DOCUMENTS], app[TRANSFERS], app[TASK_FILES], app[RELAY] = documents, transfers, task_files, relay
    app[CONTENT], app[SOURCES] = content, sources
    app.add_routes(routes)


@routes.post(paths.PEER_JOIN)
@needs("public")
async def join(request: web.Request) -> web.Response:
    """Answer a node's request to join: admit it, or, if it is a member already, tell it who the other members are."""
    if not uses_peer_tls(request):
        raise Forbidden("peer.join_needs_tls")
    services, join_request = request.app[SERVICES], await parse_body(request, JoinRequest)
    # A laptop away from home admits nobody. Even a second node on this machine could pass the cluster's key on.
    if await services.home_networks.is_private():
        raise Forbidden("security.private")
    remote, local = request.get_extra_info("peername"), request.get_extra_info("sockname")
    if not (remote and local):
        raise ConnectionResetError
    return json_response(await services.join_requests.answer(join_request, remote, local))


@routes.post(paths.PEER_NODES)
@needs("public")
async def exchange_nodes(request: web.Request) -> web.Response:
    """Return the nodes that this one knows, and remember the sender at the address that its connection comes from."""
    return json_response(request.app[SERVICES].local_node.exchange_nodes(await _read_sender(request)))


@routes.post(paths.PEER_WAY_BACK)
@needs("public")
async def find_way_back(request: web.Request) -> web.Response:
    """Return the nodes of the sender's cluster that this one can connect to. `ariacluster join` decides by that who moves."""
    return json_response(await request.app[SERVICES].bootstrap.find_way_back(await _read_sender(request)))


def refuse_proxy(request: web.Request) -> None:
    """Raise `Forbidden` if the request has passed a reverse proxy. Nodes never talk through one."""
    if any(name in request.headers for name in PROXY_HEADERS):
        raise Forbidden("peer.forwarded")


async def _read_sender(request: web.Request) -> NodeInfo:
    """Return the sender's description of itself, with the address that its connection comes from."""
    refuse_proxy(request)  # We would remember the proxy's address as the sender's.
    sender = await parse_body(request, NodeInfo)
    # A dual-stack socket reports an IPv4 address with the prefix `::ffff:`.
    address = (request.remote or sender.address).removeprefix("::ffff:")
    sender = msgspec.structs.replace(sender, address=address)
    if not request.app[SERVICES].peer_addresses.accepted(address, [sender]):
        raise InvalidInput("client.address", field="port")
    return sender


@routes.get(paths.PEER_LINK)
async def serve_link(request: web.Request) -> web.StreamResponse:
    """Hold the WebSocket of a link that a member has dialed, until the link ends."""
    require_member(request)
    node = member_of(request) or ""
    socket = web.WebSocketResponse(max_msg_size=MAX_MESSAGE_BYTES, timeout=CLOSE_TIMEOUT_S, compress=False)
    await socket.prepare(request)
    async with aclosing(messages(request, socket)) as received:
        with suppress(OSError):
            await request.app[SERVICES].member_links.accept(node, await LinkWebSocket.wrap(socket, received))
    return socket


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
        with request.app[SERVICES].status_reporter.listen() as stream:
            await socket.prepare(request)
            await _serve_stream(request, socket, stream)
        return socket
    except AriaClusterError as error:
        response = error_response(error)
        response.headers[paths.PROBLEM_CODE] = error.code
        return response


async def _serve_stream(request: web.Request, socket: web.WebSocketResponse, stream: LeaderStream) -> None:
    """Receive a member's reports and send it overviews until either side closes.

    Each direction has its own task, so that a member that reads slowly can still report.
    """
    try:
        await race(_receive(request, socket, stream), _send(socket, stream))
    except AriaClusterError as error:
        log.info("report stream closed", reason=error.detail)
        await socket.close(code=peer_messages.STREAM_REFUSED, message=error.code.encode())


async def _receive(request: web.Request, socket: web.WebSocketResponse, stream: LeaderStream) -> None:
    async for message in messages(request, socket):
        # After a message that is too large or invalid, aiohttp has already closed the connection.
        if message.type is WSMsgType.ERROR:
            return
        if message.type is not WSMsgType.BINARY:
            raise InvalidInput("peer.text")
        frame = peer_messages.decode_report(message.data)
        if frame.report.node != member_of(request):
            raise InvalidInput("peer.own_status")
        stream.receive(frame)


async def _send(socket: web.WebSocketResponse, stream: LeaderStream) -> None:
    while True:
        frame = await stream.next()
        # Ignore a broken connection here. `_receive` ends the stream once it has read the remaining reports.
        with suppress(OSError):
            await socket.send_bytes(peer_messages.encode(frame))


@routes.put(paths.PEER_DOCUMENT)
async def accept_document(request: web.Request) -> web.Response:
    """Store a torrent, Metalink or page of a listing that a member sends under its digest."""
    require_member(request)
    data = await read_body(request, MAX_DOCUMENT)
    await request.app[DOCUMENTS].accept(request.match_info["digest"], data)
    return json_response({"message": "stored"})


@routes.get(paths.PEER_DOCUMENT)
async def send_document(request: web.Request) -> web.Response:
    """Send a member the stored torrent, Metalink or page of a listing with this digest."""
    require_member(request)
    data = await request.app[DOCUMENTS].read(request.match_info["digest"])
    return web.Response(body=data, content_type="application/octet-stream")


@routes.get(paths.PEER_INVENTORY)
async def send_inventory(request: web.Request) -> web.Response:
    """Send a member the list of the files that this node has of a task."""
    inventory = await request.app[TRANSFERS].inventory(_parse_ref(request))
    return web.Response(body=peer_messages.encode(inventory), content_type="application/msgpack")


@routes.get(paths.PEER_DATA)
async def send_data(request: web.Request) -> web.StreamResponse:
    """Send a member one piece of a task's file, chosen by the file's index, an offset and a length."""
    ref = _parse_ref(request)
    data = await request.app[TRANSFERS].read(
        ref, *(_parse_int(request, name) for name in ("index", "offset", "length"))
    )
    response = web.StreamResponse(
        headers={"Content-Type": "application/octet-stream", "Content-Length": str(len(data))}
    )
    # A receiver hangs up if it no longer needs the piece.
    with suppress(ConnectionError):
        await response.prepare(request)
        write = counting_writer(request, response)
        # Slices stay in the CPU's cache while they are encrypted, and don't pile up in the transport's buffer.
        for start in range(0, len(data), SLICE_BYTES):
            await write(memoryview(data)[start : start + SLICE_BYTES], ref.task_id)
    return response


@routes.get(paths.PEER_DIGESTS)
async def send_digests(request: web.Request) -> web.Response:
    """Send a member the digests of the blocks of a task's file, so that it can verify its copy."""
    ref = _parse_ref(request)
    digests = await request.app[TRANSFERS].digests(ref, _parse_int(request, "index"), _parse_int(request, "first"))
    return web.Response(body=digests, content_type="application/octet-stream")


@routes.post(paths.PEER_BATCH)
async def send_batch(request: web.Request) -> web.Response:
    """Send a member several small files in one response."""
    require_member(request)
    batch = await parse_body(request, BatchRequest)
    body = msgspec.msgpack.encode(await request.app[TASK_FILES].small_files(batch))
    request.app[SERVICES].traffic_meter.count(member_of(request) or "", batch.task, len(body))
    return web.Response(body=body, content_type="application/msgpack")


@routes.post(paths.PEER_ROWS)
async def send_rows(request: web.Request) -> web.Response:
    """Send a member rows of this node's manifest of a group, which tell it what files this node has."""
    require_member(request)
    rows = await request.app[TASK_FILES].own_rows(await parse_body(request, RowsRequest))
    return web.Response(body=msgspec.msgpack.encode(rows), content_type="application/msgpack")


@routes.post(paths.PEER_CONTENT)
async def find_content(request: web.Request) -> web.Response:
    """Tell a member which of the checksums in its request this node has, or is downloading."""
    require_member(request)
    answer = await request.app[CONTENT].answer(await parse_body(request, ContentRequest))
    return web.Response(body=msgspec.msgpack.encode(answer), content_type="application/msgpack")


@routes.post(paths.PEER_SOURCE)
async def query_source(request: web.Request) -> web.Response:
    """List or probe a link for a member that lacks the tags which its download requires."""
    require_member(request)
    query = await parse_body(request, SourceQuery)
    return web.Response(body=await request.app[SOURCES].answer(query), content_type="application/msgpack")


@routes.post(paths.PEER_RELAY)
async def relay_range(request: web.Request) -> web.StreamResponse:
    """Fetch data from a server through this node's uplink for another member's download, and stream it back."""
    require_member(request)
    response, body = web.StreamResponse(), await read_body(request, MAX_BODY_BYTES)

    async def begin(length: int) -> Write:
        response.content_length = length
        await response.prepare(request)
        write = counting_writer(request, response)
        return lambda data: write(data, request.match_info["id"])

    try:
        await request.app[RELAY].serve(member_of(request) or "", request.match_info["id"], body, begin)
    except AriaClusterError, ConnectionError:
        if not response.prepared:
            raise
        abort_connection(request)
    return response


@routes.post(paths.PEER_CHECK)
async def check_copy(request: web.Request) -> web.Response:
    """Check this node's copy of a task against its disk, because a member asks for that."""
    require_member(request)
    await request.app[TASK_FILES].check_copy(request.match_info["id"])
    return json_response({"message": "checked"})


@routes.post(paths.PEER_CHECK_SHARED)
async def check_shared(request: web.Request) -> web.Response:
    """Check this node's copies of the files that the download folder `id` also has, because a member asks for that."""
    require_member(request)
    await request.app[TASK_FILES].check_shared(request.match_info["id"])
    return json_response({"message": "checked"})


def _parse_ref(request: web.Request) -> FilesRef:
    """Return which files of which task the request names. Raises `Forbidden` unless it comes from a member."""
    require_member(request)
    if (kind := request.query.get("kind")) not in list(FilesKind):
        raise InvalidInput("peer.kind", field="kind")
    return FilesRef(
        request.match_info["id"],
        FilesKind(kind or ""),
        *(request.query.get(name, "") for name in ("version", "folder", "generation")),
    )


def _parse_int(request: web.Request, name: str) -> int:
    text = request.match_info.get(name) or request.query.get(name, "")
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidInput("request.number", field=name)
    return int(text)


def counting_writer(
    request: web.Request, response: web.StreamResponse
) -> Callable[[bytes | memoryview, str], Awaitable[None]]:
    """Return a function that writes bytes of a task's files to the response, and counts them if they leave this machine."""
    traffic_meter, member = request.app[SERVICES].traffic_meter, member_of(request)
    is_counted = member is not None or not is_this_machine(request.remote or "")

    async def write(data: bytes | memoryview, task_id: str) -> None:
        await response.write(data)
        if is_counted:
            traffic_meter.count(member or CLIENTS, task_id, len(data))

    return write


def is_from_member(request: web.Request) -> bool:
    """Return whether the request came with the certificate of a node that is a member now."""
    return member_of(request) is not None


def require_member(request: web.Request) -> None:
    """Raise `Forbidden` unless `is_from_member`."""
    if not is_from_member(request):
        raise Forbidden("peer.members_only")


async def refuse_strangers(request: web.Request) -> None:
    """Refuse a request that only a member of this cluster may make.

    A client that is no member gets `Forbidden` if it is on another machine while this node is private, or if it uses the nodes'
    TLS for anything but joining. A member that has moved to another cluster gets `NotReady`.
    """
    private = await request.app[SERVICES].home_networks.is_private()
    if is_from_member(request):
        # A member that has moved to another cluster may act for strangers now. It may only look for this node, so that one of
        # the two can follow the other.
        senders_cluster = request.headers.get(paths.PEER_CLUSTER, "")
        has_moved = senders_cluster not in ("", request.app[SERVICES].local_node.cluster_fingerprint)
        if has_moved and request.path not in (paths.PEER_NODES, paths.PEER_LINK, paths.PEER_JOIN):
            raise NotReady("peer.other_cluster")
        return
    if private and not is_this_machine(request.remote or ""):
        raise Forbidden("security.private")
    if uses_peer_tls(request) and request.path != paths.PEER_JOIN:
        raise Forbidden("peer.tls_for_members")
