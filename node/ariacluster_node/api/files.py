"""Send files of tasks, from whichever node has them."""

import ipaddress
import mimetypes
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import closing, suppress
from email.utils import formatdate
from urllib.parse import quote

import structlog
from aiohttp import web

from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, TaskNotFound, Unavailable
from ariacluster.domain.task import Task, name_of
from ariacluster.protocol import host_check, requests, resources
from ariacluster.protocol import routes as paths
from ariacluster.protocol.serializers import to_datetime
from ariacluster_node.api.http import (
    SERVICES,
    bool_param,
    check_query,
    json_response,
    parse_body,
    read_response,
    read_services,
    split_commas,
    write_services,
)
from ariacluster_node.api.peers import is_from_member
from ariacluster_node.api.route_declarations import FRESH, READS, TASK_ID, WRITES, Message, Parameter, Routes
from ariacluster_node.services.files import FileContent, TaskFiles
from ariacluster_node.services.share_links import ShareLinks

log = structlog.get_logger()

routes = Routes()

FILES: web.AppKey[TaskFiles] = web.AppKey("files", TaskFiles)
SHARE_LINKS: web.AppKey[ShareLinks] = web.AppKey("share_links", ShareLinks)

MAX_INDEX = 10_000_000

TYPES = mimetypes.MimeTypes()
TYPES.add_type("video/x-matroska", ".mkv")
TYPES.add_type("audio/flac", ".flac")
TYPES.add_type("audio/ogg", ".ogg")

PLAYABLE = re.compile(r"(audio|video)/.+|image/(?!svg).+|application/pdf|text/plain")
"""Types that a browser may show. Others, such as HTML, could run scripts with access to this API."""

PLAYER_POLICY = "default-src 'none'; img-src 'self'; media-src 'self'; object-src 'self'; style-src 'unsafe-inline'"

_RANGE = re.compile(r"bytes=(\d{0,19})-(\d{0,19})")

INDEX = Parameter(
    "index", "Number of the file, from 1.", {"type": "integer", "minimum": 1, "maximum": MAX_INDEX}, "path", True
)
INLINE = Parameter(
    "inline", "Let the browser play or show the file instead of saving it.", {"type": "boolean", "default": False}
)
RANGE = Parameter("Range", "Part of the file: `bytes=FIRST-LAST`.", {"type": "string"}, "header")
TOKEN = Parameter("token", "From `POST /tasks/{id}/share`.", {"type": "string"}, "path", True)
NAME = Parameter("name", "Any name; it only makes the link readable.", {"type": "string"}, "path", True)
CHOSEN = Parameter("files", "Numbers of the files, separated by commas. By default, all.", {"type": "string"})


def add_routes(app: web.Application, files: TaskFiles, share_links: ShareLinks) -> None:
    """Add the routes to `app`, backed by these services."""
    app[FILES] = files
    app[SHARE_LINKS] = share_links
    app.add_routes(routes)


@routes.operation(
    "get",
    paths.TASK_FILES,
    "List the files of a task, and where they are",
    resources.TaskFilesResource,
    parameters=(TASK_ID, FRESH),
    errors=(*READS, TaskNotFound, Conflict, Unavailable),
    read=True,
)
async def list_files(request: web.Request) -> web.Response:
    check_query(request, "fresh")
    services = await read_services(request)
    task = services.tasks.find(request.match_info["id"])
    return read_response(services, await request.app[FILES].list_files(task, relayed=is_from_member(request)))


@routes.operation(
    "get",
    paths.TASK_FILE,
    "Download a file of a task. While the task is running, the response follows the download",
    ("*/*", str),
    parameters=(TASK_ID, INDEX, INLINE, RANGE, FRESH),
    errors=(*READS, TaskNotFound, NotFound, Conflict, Unavailable),
    headers=("Content-Disposition", "ETag"),
    partial=True,
)
async def get_file(request: web.Request) -> web.StreamResponse:
    check_query(request, "inline", "fresh")
    index = _index(request.match_info["index"], "index")
    services = await read_services(request)
    return await _respond_with_file(request, services.tasks.find(request.match_info["id"]), index)


async def _respond_with_file(request: web.Request, task: Task, index: int) -> web.StreamResponse:
    inline = bool(bool_param(request, "inline"))

    async def send() -> web.StreamResponse:
        content = await request.app[FILES].open(task, index)
        with closing(content.file):
            return await _send_file(request, content, inline=inline)

    return await _respond(request, task, paths.TASK_FILE.format(id=task.id, index=index), send)


@routes.operation(
    "get",
    paths.TASK_ARCHIVE,
    "Download the files of a completed task as an uncompressed zip archive",
    ("application/zip", str),
    parameters=(TASK_ID, CHOSEN, FRESH),
    errors=(*READS, TaskNotFound, NotFound, Conflict, Unavailable),
    headers=("Content-Disposition",),
)
async def get_archive(request: web.Request) -> web.StreamResponse:
    check_query(request, "files", "fresh")
    indexes = {_index(text, "files") for text in split_commas(request.query.get("files"))}
    services = await read_services(request)
    return await _respond_with_archive(request, services.tasks.find(request.match_info["id"]), indexes)


async def _respond_with_archive(request: web.Request, task: Task, indexes: Collection[int]) -> web.StreamResponse:
    async def send() -> web.StreamResponse:
        archive = await request.app[FILES].archive(task, indexes)
        headers = {
            "Content-Type": "application/zip",
            "Content-Length": str(archive.length),
            "Content-Disposition": _disposition("attachment", archive.name),
        }
        return await _stream(request, web.StreamResponse(headers=headers), archive.blocks)

    return await _respond(request, task, paths.TASK_ARCHIVE.format(id=task.id), send)


@routes.operation(
    "post",
    paths.TASK_COPY,
    "Copy the files of a completed task to another node, as a new task",
    resources.TaskResource,
    body=requests.MoveRequest,
    example={"node": "nas"},
    parameters=(TASK_ID,),
    errors=(*WRITES, TaskNotFound, Conflict, Unavailable),
    status=201,
)
async def copy(request: web.Request) -> web.Response:
    body = await parse_body(request, requests.MoveRequest)
    services = await write_services(request)
    task, target = services.tasks.find(request.match_info["id"]), services.members.named(body.node)
    return json_response(await services.tasks.copy(task.id, target), status=201)


@routes.operation(
    "post",
    paths.TASK_SHARE,
    "Create a link to the files of a completed task",
    resources.ShareResource,
    body=requests.ShareRequest,
    example={"expires_in": 86_400},
    parameters=(TASK_ID,),
    errors=(*WRITES, TaskNotFound, NotFound, Conflict),
)
async def share(request: web.Request) -> web.Response:
    body = await parse_body(request, requests.ShareRequest)
    services = await write_services(request)
    task = services.tasks.find(request.match_info["id"])
    token, end = request.app[SHARE_LINKS].create(task, body.file, body.expires_in)
    # A name that reached this node will do so again, but `localhost` doesn't help other machines.
    host = services.local_node.member.api_address if _is_loopback(request.host) else request.host
    url = f"{request.scheme}://{host}" + paths.SHARED.format(token=token, name=quote(name_of(task), safe=""))
    return json_response(resources.ShareResource(url=url, expires_at=to_datetime(end)))


@routes.operation(
    "delete",
    paths.TASK_SHARE,
    "Revoke all links to the files of a task",
    Message,
    parameters=(TASK_ID,),
    errors=(*WRITES, TaskNotFound),
)
async def revoke_links(request: web.Request) -> web.Response:
    services = await write_services(request)
    task = services.tasks.find(request.match_info["id"])
    await request.app[SHARE_LINKS].revoke(task)
    return json_response({"message": f"All links to {name_of(task)} are revoked."})


@routes.operation(
    "get",
    paths.SHARED,
    "Download shared files",
    ("*/*", str),
    parameters=(TOKEN, NAME, INLINE, RANGE, FRESH),
    errors=(*READS, NotFound, Unavailable),
    headers=("Content-Disposition", "ETag"),
    partial=True,
)
async def get_shared(request: web.Request) -> web.StreamResponse:
    check_query(request, "inline", "fresh")
    await read_services(request)
    task, file = request.app[SHARE_LINKS].resolve(request.match_info["token"])
    return await (_respond_with_file(request, task, file) if file else _respond_with_archive(request, task, ()))


async def _respond(
    request: web.Request, task: Task, path: str, send_own: Callable[[], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Respond from the first node that can read the files: with `send_own`, or with another node's response to `path`."""
    me = request.app[SERVICES].replica.node_id
    *nodes, last = request.app[FILES].nodes_to_ask(task, relayed=is_from_member(request))
    for node in nodes:
        with suppress(NotFound, Unavailable):
            return await (send_own() if node == me else _relay(request, node, path, is_last=False))
    return await (send_own() if last == me else _relay(request, last, path, is_last=True))


async def _relay(request: web.Request, node: str, path: str, *, is_last: bool) -> web.StreamResponse:
    """Send the response of another node. If it cannot read the files, raise `Unavailable`, unless it is the last to ask."""
    headers = {name: request.headers[name] for name in paths.FILE_REQUEST_HEADERS if name in request.headers}
    query = request.rel_url.raw_query_string
    path = f"{path}?{query}" if query else path
    async with request.app[FILES].request_file(node, request.method, path, headers) as answer:
        if not is_last and answer.status in (NotFound.status, Unavailable.status):
            raise Unavailable("file_error.moved")
        kept = {name: answer.headers[name] for name in paths.FILE_RESPONSE_HEADERS if name in answer.headers}
        return await _stream(request, web.StreamResponse(status=answer.status, headers=kept), answer.blocks())


async def _send_file(request: web.Request, content: FileContent, *, inline: bool) -> web.StreamResponse:
    modified = formatdate(content.modified / 1e9, usegmt=True) if content.modified else ""
    headers = {"Accept-Ranges": "bytes", "ETag": content.etag, "Cache-Control": "private, no-cache"}
    if modified:
        headers["Last-Modified"] = modified
    if request.headers.get("If-None-Match") == content.etag:
        return web.Response(status=304, headers=headers)
    media_type = TYPES.guess_type(content.name)[0] or "application/octet-stream"
    inline = inline and bool(PLAYABLE.fullmatch(media_type))
    headers["Content-Type"] = f"{media_type}; charset=utf-8" if media_type == "text/plain" else media_type
    headers["Content-Disposition"] = _disposition("inline" if inline else "attachment", content.name)
    if inline:
        headers["Content-Security-Policy"] = PLAYER_POLICY
    start, stop, status = 0, content.length, 200
    if request.headers.get("If-Range", content.etag) in (content.etag, modified):
        match = _RANGE.fullmatch(request.headers.get("Range", "").strip())
        if match and any(match.groups()):  # servers ignore ranges that they do not understand
            start, stop = _part(match[1], match[2], content.length)
            if start >= stop:
                headers = {"Content-Range": f"bytes */{content.length}", "Accept-Ranges": "bytes"}
                return web.Response(status=416, headers=headers)
            status = 206
            headers["Content-Range"] = f"bytes {start}-{stop - 1}/{content.length}"
    headers["Content-Length"] = str(stop - start)
    return await _stream(request, web.StreamResponse(status=status, headers=headers), content.read(start, stop))


def _part(first: str, last: str, length: int) -> tuple[int, int]:
    """Return start and end (exclusive) of a range (RFC 9110, section 14.1.2); an empty one can't be satisfied."""
    if not first:
        return max(0, length - int(last)), length
    return int(first), min(length, int(last) + 1) if last else length


async def _stream(
    request: web.Request, response: web.StreamResponse, blocks: AsyncIterator[bytes]
) -> web.StreamResponse:
    """Send the blocks as fast as the client reads them. If they end early, break the connection, so that the client notices."""
    await response.prepare(request)
    if request.method == "HEAD":
        return response
    try:
        async for block in blocks:
            await response.write(block)
        await response.write_eof()
    except (AriaClusterError, ConnectionError) as error:
        log.info("file not sent completely", path=request.path, reason=str(error))
        if request.transport is not None:
            request.transport.abort()
    return response


def _is_loopback(host: str) -> bool:
    name = host_check.strip_port(host)
    try:
        return ipaddress.ip_address(name.strip("[]")).is_loopback
    except ValueError:
        return name == "localhost" or name.endswith(".localhost")


def _index(text: str, field: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 9 and 0 < int(text) <= MAX_INDEX):
        raise InvalidInput("request.file_number", field=field)
    return int(text)


def _disposition(kind: str, name: str) -> str:
    """Return a `Content-Disposition` header with any file name (RFC 6266)."""
    plain = re.sub(r'[^ -~]|["\\%]', "_", name)
    return f'{kind}; filename="{plain}"' + ("" if plain == name else f"; filename*=UTF-8''{quote(name, safe='')}")
