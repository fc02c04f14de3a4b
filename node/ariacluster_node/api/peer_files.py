"""Exchange files between members: uploaded torrents and Metalinks, partial downloads, and copies."""

import asyncio

from aiohttp import web

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task import MAX_DOCUMENT
from ariacluster.protocol import routes as paths
from ariacluster_node.api.http import json_response, read_body
from ariacluster_node.api.peers import require_member
from ariacluster_node.cluster import peer_messages
from ariacluster_node.cluster.peer_client import FileRange
from ariacluster_node.files.copy_transfers import FileSender
from ariacluster_node.tasks.uploads import Documents
from ariacluster_node.worker.handoff import HandoffSource

document_routes = web.RouteTableDef()
partial_routes = web.RouteTableDef()
copy_routes = web.RouteTableDef()

SENDER: web.AppKey[FileSender] = web.AppKey("sender", FileSender)
DOCUMENTS: web.AppKey[Documents] = web.AppKey("documents", Documents)
HANDOFF: web.AppKey[HandoffSource] = web.AppKey("handoff", HandoffSource)

SEND_TIMEOUT_S = 60.0
"""Time limit for sending one block, which stays in memory until then."""


def add_document_routes(app: web.Application, documents: Documents) -> None:
    app[DOCUMENTS] = documents
    app.add_routes(document_routes)


def add_partial_routes(app: web.Application, handoff: HandoffSource) -> None:
    app[HANDOFF] = handoff
    app.add_routes(partial_routes)


def add_copy_routes(app: web.Application, sender: FileSender) -> None:
    app[SENDER] = sender
    app.add_routes(copy_routes)


@document_routes.put(paths.PEER_DOCUMENT)
async def accept_document(request: web.Request) -> web.Response:
    require_member(request)
    data = await read_body(request, MAX_DOCUMENT)
    await request.app[DOCUMENTS].accept(request.match_info["digest"], data)
    return json_response({"message": "stored"})


@document_routes.get(paths.PEER_DOCUMENT)
async def send_document(request: web.Request) -> web.Response:
    require_member(request)
    data = await request.app[DOCUMENTS].read(request.match_info["digest"])
    return web.Response(body=data, content_type="application/octet-stream")


@partial_routes.get(paths.PEER_PARTIAL)
async def describe_partial(request: web.Request) -> web.Response:
    require_member(request)
    partial = await request.app[HANDOFF].describe_partial(request.match_info["id"], _parse_int(request, "attempt"))
    return web.Response(body=peer_messages.encode(partial), content_type="application/msgpack")


@partial_routes.get(paths.PEER_PARTIAL_DATA)
async def read_partial(request: web.Request) -> web.StreamResponse:
    require_member(request)
    handoff = request.app[HANDOFF]
    async with handoff.readers:
        data = await handoff.read(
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
            if request.transport is not None:
                request.transport.abort()  # the rest of the block must not follow later
    return response


@copy_routes.get(paths.PEER_FILE)
async def read_file(request: web.Request) -> web.Response:
    require_member(request)
    data = await request.app[SENDER].read(_parse_range(request))
    return web.Response(body=data, content_type="application/octet-stream")


@copy_routes.get(paths.PEER_FILE_DIGEST)
async def file_digest(request: web.Request) -> web.Response:
    require_member(request)
    return json_response(await request.app[SENDER].digest(_parse_range(request)))


def _parse_range(request: web.Request) -> FileRange:
    return FileRange(request.match_info["id"], *(_parse_int(request, name) for name in ("index", "offset", "length")))


def _parse_int(request: web.Request, name: str) -> int:
    text = request.match_info.get(name) or request.query.get(name, "")
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidInput("request.number", field=name)
    return int(text)
