"""Send files of tasks, from whichever node has them."""

import ipaddress
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import aclosing, closing
from email.utils import formatdate
from functools import partial
from urllib.parse import quote

import structlog
from aiohttp import web

from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    FileChanged,
    InvalidInput,
    NotFound,
    TaskNotFound,
    Unavailable,
)
from ariacluster.domain.listing import PAGE_ENTRIES
from ariacluster.domain.task import Task, name_of
from ariacluster.protocol import host_check, requests, task_resources
from ariacluster.protocol import routes as paths
from ariacluster.protocol.browser_headers import (
    file_headers,
    forwarded_file_headers,
    forwarded_request_headers,
    full_task_id,
)
from ariacluster.time_zones import to_datetime
from ariacluster_node.api.authorization import end_with_lock
from ariacluster_node.api.peers import counting_writer, is_from_member
from ariacluster_node.api.request_parsing import bool_param, check_query, int_param, parse_body, split_commas
from ariacluster_node.api.responses import json_response, read_response
from ariacluster_node.api.route_declarations import (
    FLAG,
    TASK_ID,
    TEXT,
    Message,
    Parameter,
    Routes,
    integer,
)
from ariacluster_node.api.server import client_limits
from ariacluster_node.api.server.client_limits import abort_connection
from ariacluster_node.api.services import SERVICES, read_services, write_services
from ariacluster_node.files.resumed_reads import Blocks, span_of
from ariacluster_node.files.share_links import ShareLinks, hidden_members, node_for_link
from ariacluster_node.files.task_files import FileContent, TaskFiles, archive_name, best_error
from ariacluster_node.state.api_resources import valid_https_url
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.tasks.file_pages import FileQuery

log = structlog.get_logger()

_PROXY_HEADERS = ("Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto")

Stream = Callable[[web.StreamResponse, Blocks], Awaitable[web.StreamResponse]]
"""Sends a response with these blocks as its body."""

routes = Routes()

FILES: web.AppKey[TaskFiles] = web.AppKey("files", TaskFiles)
SHARE_LINKS: web.AppKey[ShareLinks] = web.AppKey("share_links", ShareLinks)
SENT_ETAGS: web.AppKey[dict[int, str]] = web.AppKey("sent_etags")
"""The ETag that each client has last got for a file, the oldest first. See `_check_same_version`."""

MAX_SENT_ETAGS = 10_000

MAX_INDEX = 10_000_000

_RANGE = re.compile(r"bytes=(\d{0,19})-(\d{0,19})")

FULL_ID = TASK_ID._replace(description="The task's complete id.")
INDEX = Parameter("index", "Number of the file, from 1.", integer(1, MAX_INDEX), "path")
INLINE = Parameter("inline", "Let the browser play or show the file instead of saving it.", FLAG)
RANGE = Parameter("Range", "Part of the file: `bytes=FIRST-LAST`.", TEXT, "header")
TOKEN = Parameter("token", "From `POST /tasks/{id}/share`.", TEXT, "path")
NAME = Parameter("name", "Any name; it only makes the link readable.", TEXT, "path")
NODE = Parameter("node", "The node's id or name.", TEXT, "path")
FILE_NUMBERS = Parameter("files", "Numbers of the files, separated by commas. By default, all.", TEXT)
AFTER = Parameter(
    "after", "Only files with a higher number: `next_after` of the previous page.", integer(0, MAX_INDEX, 0)
)
FILE_LIMIT = Parameter("limit", "Maximum number of files on a page.", integer(1, PAGE_ENTRIES, PAGE_ENTRIES))
FILE_STATUS = Parameter(
    "status",
    "Only files with this status. A page may then be short or empty although more follow.",
    {"type": "string", "enum": [*task_resources.FILE_STATES]},
)


def add_routes(app: web.Application, files: TaskFiles, share_links: ShareLinks) -> None:
    """Add the routes to `app`, backed by these services."""
    app[FILES] = files
    app[SHARE_LINKS] = share_links
    app[SENT_ETAGS] = {}
    app.add_routes(routes)


@routes.operation(
    "get",
    paths.TASK_FILES,
    "List the files of a task, and where they are",
    task_resources.TaskFilesResource,
    parameters=(AFTER, FILE_LIMIT, FILE_STATUS),
    errors=(Unavailable,),
    scope="read",
)
async def list_files(request: web.Request) -> web.Response:
    """Return one page of a task's files, from another node if that has them."""
    check_query(request, "after", "limit", "status", "fresh")
    status = request.query.get("status", "")
    if status not in ("", *task_resources.FILE_STATES):
        raise InvalidInput(
            "request.state", name=repr(status), valid=", ".join(task_resources.FILE_STATES), field="status"
        )
    forwarded = is_from_member(request)
    query = FileQuery(int_param(request, AFTER), int_param(request, FILE_LIMIT), status)
    services = await read_services(request)
    task = services.task_actions.find(request.match_info["id"])
    with client_limits.forwarding(request):
        return read_response(request, await services.file_pages.page(task, query, forwarded=forwarded))


@routes.operation(
    "get",
    paths.TASK_FILE,
    "Download a file of a task. While the task is running, the response follows the download",
    ("*/*", str),
    parameters=(FULL_ID, INDEX, INLINE, RANGE),
    errors=(TaskNotFound, NotFound, Conflict, Unavailable),
    headers=("Content-Disposition", "ETag"),
    scope="downloads",
)
async def get_file(request: web.Request) -> web.StreamResponse:
    """Send one file of a task, or a range of it, from any node that has it."""
    task_id, index = full_task_id(request.match_info["id"]), _parse_index(request.match_info["index"], "index")
    check_query(request, "inline", "fresh")
    services = await read_services(request)
    return await _respond_with_file(request, services.task_actions.find(task_id), index)


async def _respond_with_file(request: web.Request, task: Task, index: int) -> web.StreamResponse:
    inline = bool_param(request, "inline")
    stream = partial(_stream_file, request, task, index)

    async def send() -> web.StreamResponse:
        content = await request.app[FILES].open(task, index)
        with closing(content.file):
            return await _send_file(request, content, stream, inline=inline)

    async def forward(node: str, is_last: bool) -> web.StreamResponse:
        name = request.app[FILES].name_at(task, node, index)
        path = paths.TASK_FILE.format(id=task.id, index=index)
        return await _forward(request, task, node, path, name, stream, inline=inline, is_last=is_last)

    return await _respond(request, task, send, forward)


@routes.operation(
    "get",
    paths.TASK_ARCHIVE,
    "Download the files of a completed task as an uncompressed zip archive",
    ("application/zip", str),
    parameters=(FULL_ID, FILE_NUMBERS),
    errors=(TaskNotFound, NotFound, Conflict, Unavailable),
    headers=("Content-Disposition",),
    scope="downloads",
)
async def get_archive(request: web.Request) -> web.StreamResponse:
    """Send all or some files of a task as one zip archive, from any node that has them."""
    task_id = full_task_id(request.match_info["id"])
    check_query(request, "files", "fresh")
    indexes = {_parse_index(text, "files") for text in split_commas(request.query.get("files"))}
    services = await read_services(request)
    return await _respond_with_archive(request, services.task_actions.find(task_id), indexes)


async def _respond_with_archive(request: web.Request, task: Task, indexes: Collection[int]) -> web.StreamResponse:
    async def send() -> web.StreamResponse:
        archive = await request.app[FILES].archive(task, indexes)
        headers = {"Content-Length": str(archive.length), **file_headers(archive.name, inline=False)}
        return await _stream(request, task, web.StreamResponse(headers=headers), archive.blocks)

    async def forward(node: str, is_last: bool) -> web.StreamResponse:
        path = paths.TASK_ARCHIVE.format(id=task.id) + (f"?files={','.join(map(str, indexes))}" if indexes else "")
        stream = partial(_stream, request, task)
        return await _forward(request, task, node, path, archive_name(task), stream, inline=False, is_last=is_last)

    return await _respond(request, task, send, forward)


@routes.operation(
    "post",
    paths.TASK_COPY,
    "Copy the files of a downloaded task to another node, or repair those that it has",
    task_resources.TaskResource,
    body=requests.MoveRequest,
    example={"node": "nas"},
    errors=(Conflict, Unavailable),
    scope="downloads",
)
async def copy(request: web.Request) -> web.Response:
    """Ask for a copy of a task's files on another node. The transfer goes on after the response."""
    body = await parse_body(request, requests.MoveRequest)
    services = await write_services(request)
    task, target = services.task_actions.find(request.match_info["id"]), services.node_actions.named(body.node)
    return json_response(await services.task_actions.copy(task.id, target))


@routes.operation(
    "delete",
    paths.TASK_COPY_ON,
    "Delete one node's copy of a task's files once another copy is proved, and lower `copies` if fewer remain",
    task_resources.TaskResource,
    parameters=(TASK_ID, NODE),
    errors=(NotFound, Conflict),
    scope="downloads",
)
async def remove_copy(request: web.Request) -> web.Response:
    """Mark a node's copy for deletion. The task lists it as `temporary` until the node has deleted it."""
    services = await write_services(request)
    task = services.task_actions.find(request.match_info["id"])
    node = services.node_actions.find(request.match_info["node"])
    await services.status_reporter.refresh()
    return json_response(await services.task_actions.remove_copy(task.id, node))


@routes.operation(
    "post",
    paths.TASK_SHARE,
    "Create a link to the files of a completed task",
    task_resources.ShareResource,
    body=requests.ShareRequest,
    example={"expires_in": 86_400},
    errors=(NotFound,),
    scope="downloads",
)
async def share(request: web.Request) -> web.Response:
    """Create an expiring link with which anybody can download one or all files of a task."""
    body = await parse_body(request, requests.ShareRequest)
    services = await write_services(request)
    task = services.task_actions.find(request.match_info["id"])
    with client_limits.forwarding(request):
        await request.app[FILES].require(task, body.file)
    token, expires_at = await request.app[SHARE_LINKS].create(task, body.file, body.expires_in)
    await services.status_reporter.refresh()  # The reports say which nodes are behind a firewall.
    url = _origin_of_link(request, task) + paths.SHARED.format(token=token, name=quote(name_of(task), safe=""))
    return json_response(task_resources.ShareResource(url=url, expires_at=to_datetime(expires_at)))


@routes.operation(
    "delete",
    paths.TASK_SHARE,
    "Revoke all links to the files of a task",
    Message,
    scope="downloads",
)
async def revoke_links(request: web.Request) -> web.Response:
    """Make all existing share links of a task invalid."""
    services = await write_services(request)
    task = services.task_actions.find(request.match_info["id"])
    await request.app[SHARE_LINKS].revoke(task)
    return json_response({"message": f"All links to {name_of(task)} are revoked."})


@routes.operation(
    "get",
    paths.SHARED,
    "Download shared files",
    ("*/*", str),
    parameters=(TOKEN, NAME, INLINE, RANGE),
    errors=(NotFound, Unavailable),
    headers=("Content-Disposition", "ETag"),
    scope="public",
)
async def get_shared(request: web.Request) -> web.StreamResponse:
    """Send the file or archive that a share link names. The token in the link replaces any other credential."""
    # Unknown parameters are ignored, because messengers add their own to a link.
    await read_services(request)
    task, file = request.app[SHARE_LINKS].resolve(request.match_info["token"])
    end_with_lock(request)
    return await (_respond_with_file(request, task, file) if file else _respond_with_archive(request, task, ()))


async def _respond(
    request: web.Request,
    task: Task,
    send_own: Callable[[], Awaitable[web.StreamResponse]],
    forward: Callable[[str, bool], Awaitable[web.StreamResponse]],
) -> web.StreamResponse:
    """Respond with a task's files from the first node that can read them.

    `send_own` sends them from this node. `forward` gets them from another node, and is told that node's id and whether it is
    the last one to ask.
    """
    me = request.app[SERVICES].replica.node_id
    nodes, errors = request.app[FILES].nodes_to_ask(task, forwarded=is_from_member(request)), []
    for node in nodes:
        try:
            return await (send_own() if node == me else forward(node, node == nodes[-1]))
        except (NotFound, Conflict, Unavailable) as error:
            errors.append(error)
    raise best_error(errors)


async def _forward(
    request: web.Request, task: Task, node: str, path: str, name: str, stream: Stream, *, inline: bool, is_last: bool
) -> web.StreamResponse:
    """Request `path` from another node and pass its bytes on as the file `name`, or raise that node's error."""
    if "fresh" in request.query:
        path += f"{'&' if '?' in path else '?'}fresh={quote(request.query['fresh'])}"
    headers = forwarded_request_headers(request.headers)
    with client_limits.forwarding(request):
        async with request.app[FILES].request_file(
            task, node, request.method, path, headers, is_last=is_last
        ) as peer_response:
            if peer_response.status >= 400 and peer_response.status != 416:
                raise await peer_response.read_error()
            headers = forwarded_file_headers(peer_response.status, peer_response.headers, name, inline=inline)
            async with aclosing(peer_response.blocks()) as blocks:
                return await stream(web.StreamResponse(status=peer_response.status, headers=headers), blocks)


async def _send_file(request: web.Request, content: FileContent, stream: Stream, *, inline: bool) -> web.StreamResponse:
    """Send a file from this node, and honor the headers `Range`, `If-Range` and `If-None-Match`."""
    modified = formatdate(content.modified / 1e9, usegmt=True) if content.modified else ""
    headers = {"Accept-Ranges": "bytes", "ETag": content.etag, **file_headers(content.name, inline=inline)}
    if modified:
        headers |= {"Last-Modified": modified, paths.MODIFIED: str(content.modified)}
    if request.headers.get("If-None-Match") == content.etag:
        return web.Response(status=304, headers=headers)
    wanted = requested_range(request, content.length, (content.etag, modified))
    response = file_response(wanted, content.length, headers)
    response.headers["ETag"] = content.etag  # A 416 needs it, too; see `_stream_file`.
    span = range(content.length) if wanted is None else wanted
    async with aclosing(content.read(span.start, span.stop)) as blocks:
        return await stream(response, blocks)


async def _stream_file(
    request: web.Request, task: Task, index: int, response: web.StreamResponse, blocks: Blocks
) -> web.StreamResponse:
    """Send the response to a request for one file, whose `blocks` come from this node or another one."""
    files, etag, span = request.app[FILES], response.headers.get("ETag", ""), span_of(response.headers)
    # Only the node to which the client is connected knows that client, and looks for another source.
    is_from_client = not is_from_member(request)
    if is_from_client and etag:
        # For `curl -C -`, a 416 means that its file is complete.
        goes_on = request.method == "GET" and (span.start > 0 or response.status == 416)
        _check_same_version(request, task, index, etag, goes_on=goes_on)
    if request.method == "HEAD" or response.status not in (200, 206):
        return await _stream(request, task, response, blocks)
    files.check_not_rejected(task, etag)
    if is_from_client:
        blocks = files.resumed(task, index, etag, span, blocks)
    is_whole_file = response.status == 200 or (
        not span.start and response.headers.get("Content-Range", "").endswith(f"/{span.stop}")
    )
    if is_whole_file and task.spec.checksum and task.result is None:
        blocks = files.verified(task, etag, span.stop, blocks)
    async with aclosing(blocks):
        return await _stream(request, task, response, blocks)


def _check_same_version(request: web.Request, task: Task, index: int, etag: str, *, goes_on: bool) -> None:
    """Raise `FileChanged` if a client goes on in another version than it has last got from this node.

    `curl -C -` and most players send no `If-Range`, so the node must remember their version for them.
    """
    sent = request.app[SENT_ETAGS]
    # Only hashes are kept, because a client chooses the length of its header.
    reader = (request.remote, request.headers.get("User-Agent"), task.id, index)
    last_read, last_seen = hash((reader, "GET")), hash(reader)
    # Programs that read only ranges begin with HEAD. But `wget -c` may send HEAD, too, before it asks for the rest.
    asks_for_rest = request.headers.get("Range", "").endswith("-")
    known = sent.get(last_read if asks_for_rest else last_seen) or sent.get(last_seen, etag)
    if goes_on and "If-Range" not in request.headers and known != etag:
        raise FileChanged("file_error.other_version")
    renewed = (last_read, last_seen) if request.method == "GET" else (last_seen,)
    for key in renewed:
        sent.pop(key, None)
        sent[key] = etag
    drop_oldest(sent, MAX_SENT_ETAGS)


def requested_range(request: web.Request, length: int, validators: Collection[str]) -> range | None:
    """Return the offsets that the header `Range` asks for (RFC 9110, section 14.1.2); None for the whole file.

    An empty range means that the request can't be satisfied. `validators` are the file's ETag and date, for `If-Range`.
    """
    if "If-Range" in request.headers and request.headers["If-Range"] not in validators:
        return None
    match = _RANGE.fullmatch(request.headers.get("Range", "").strip())
    # Send the whole file if `Range` is missing or not understood, as HTTP allows.
    if not (match and any(match.groups())):
        return None
    first, last = match.groups()
    if not first:
        return range(max(0, length - int(last)), length)
    return range(int(first), min(length, int(last) + 1) if last else length)


def file_response(wanted: range | None, length: int, headers: dict[str, str]) -> web.StreamResponse:
    """Return an unsent response with the status (200, 206 or 416) and headers for a result of `requested_range`."""
    if wanted is None:
        return web.StreamResponse(headers=headers | {"Content-Length": str(length)})
    if not wanted:
        return web.Response(status=416, headers={"Content-Range": f"bytes */{length}", "Accept-Ranges": "bytes"})
    extent = {"Content-Range": f"bytes {wanted.start}-{wanted.stop - 1}/{length}", "Content-Length": str(len(wanted))}
    return web.StreamResponse(status=206, headers=headers | extent)


async def _stream(
    request: web.Request, task: Task, response: web.StreamResponse, blocks: AsyncIterator[bytes]
) -> web.StreamResponse:
    """Send the blocks as fast as the client reads them. If they end early, break the connection, so that the client notices."""
    await response.prepare(request)
    if request.method == "HEAD":
        return response
    write = counting_writer(request, response)
    try:
        async for block in blocks:
            await write(block, task.id)
        await response.write_eof()
    except (AriaClusterError, ConnectionError) as error:
        log.info("file not sent completely", path=request.path, reason=str(error))
        abort_connection(request)
    return response


def _origin_of_link(request: web.Request, task: Task) -> str:
    """Return the scheme, host and port of a share link."""
    services = request.app[SERVICES]
    members, is_https = services.replica.state.members, host_check.is_https(request.scheme, request.headers)
    me = members.get(services.replica.node_id, services.local_node.member)
    hidden = hidden_members(me.id, (latest.report for latest in services.node_status.reports().values()))
    default_targets = {member.id for member in targets(services.replica.state.settings.deliver_to, members.values())}
    node = node_for_link(task, me, members.values(), hidden, default_targets)
    # A name with a certificate or a reverse proxy may be the only one that the receiver of the link can reach.
    is_public = is_https or any(name in request.headers for name in _PROXY_HEADERS)
    keeps_host = is_public or not me.sleeps or node.id == me.id
    if keeps_host and not _is_loopback(request.host):
        return f"{'https' if is_https else 'http'}://{request.host}"
    return valid_https_url(node) or f"http://{node.api_address}"


def _is_loopback(host: str) -> bool:
    name = host_check.strip_port(host)
    try:
        return ipaddress.ip_address(name.strip("[]")).is_loopback
    except ValueError:
        return name == "localhost" or name.endswith(".localhost")


def _parse_index(text: str, field: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 9 and 0 < int(text) <= MAX_INDEX):
        raise InvalidInput("request.file_number", field=field)
    return int(text)
