"""Handlers for nodes: list, set limits, drain and remove."""

from aiohttp import web

from ariacluster.domain.errors import Conflict, NotFound
from ariacluster.protocol import requests, resources
from ariacluster.protocol import routes as paths
from ariacluster.protocol.requests import (
    DrainRequest,
    NodePatch,
)
from ariacluster.protocol.resources import NodeResource
from ariacluster_node.api.http import (
    bool_param,
    check_query,
    int_param,
    json_response,
    paging_headers,
    parse_body,
    read_response,
    read_services,
    write_services,
)
from ariacluster_node.api.route_declarations import (
    CURSOR,
    FRESH,
    LIMIT,
    NODE_ID,
    OFFSET,
    PAGED,
    READS,
    WRITES,
    Message,
    Parameter,
    Routes,
    integer,
)
from ariacluster_node.system.response_budget import fitting

routes = Routes()


@routes.operation(
    "get",
    paths.NODES,
    "List nodes",
    list[resources.NodeResource],
    parameters=(LIMIT._replace(schema=integer(1, paths.MAX_LIMIT, paths.MAX_LIMIT)), CURSOR, OFFSET, FRESH),
    errors=READS,
    headers=PAGED,
    read=True,
    alias=paths.WORKERS,
)
async def nodes(request: web.Request) -> web.Response:
    """Sorted by name. The cursor is a name, not a position, so that it stays valid if nodes come or go."""
    check_query(request, "limit", "cursor", "offset", "fresh")
    services = await read_services(request)
    all_nodes = services.overview.nodes()
    after = request.query.get("cursor")
    remaining = all_nodes if after is None else [node for node in all_nodes if _sort_key(node) > after]
    offset = int_param(request, "offset", default=0, minimum=0, maximum=2**53)
    limit = int_param(request, "limit", default=paths.MAX_LIMIT, minimum=1, maximum=paths.MAX_LIMIT)
    page = fitting(remaining[offset : offset + limit])
    cursor = _sort_key(page[-1]) if page and len(remaining) > offset + len(page) else None
    return read_response(services, page, paging_headers(request, len(all_nodes), cursor))


@routes.operation(
    "get",
    paths.NODE,
    "Get a node",
    resources.NodeResource,
    parameters=(NODE_ID, FRESH),
    errors=(*READS, NotFound, Conflict),
    read=True,
    alias=paths.WORKER,
)
async def node(request: web.Request) -> web.Response:
    services = await read_services(request)
    return read_response(services, services.overview.node(request.match_info["id"]))


@routes.operation(
    "patch",
    paths.NODE,
    "Change the slots and speed limits of a node",
    resources.NodeResource,
    body=requests.NodePatch,
    example={"slots": 8, "download_limit": 5_000_000},
    parameters=(NODE_ID,),
    errors=(*WRITES, NotFound, Conflict),
)
async def set_limits(request: web.Request) -> web.Response:
    patch = await parse_body(request, NodePatch)
    services = await write_services(request)
    member = await services.node_actions.set_limits(request.match_info["id"], patch)
    return json_response(services.overview.node(member.id))


@routes.operation(
    "post",
    paths.NODE_DRAIN,
    "Drain a node: move its tasks to other nodes and assign no new ones",
    resources.NodeResource,
    body=requests.DrainRequest,
    example={"finish_within": 600},
    parameters=(NODE_ID,),
    errors=(*WRITES, NotFound, Conflict),
    body_required=False,
)
async def drain(request: web.Request) -> web.Response:
    body = await parse_body(request, DrainRequest) if request.can_read_body else DrainRequest()
    services = await write_services(request)
    member = await services.node_actions.drain(request.match_info["id"], body.finish_within)
    await services.heartbeats.refresh()
    return json_response(services.overview.node(member.id))


@routes.operation(
    "post",
    paths.NODE_UNDRAIN,
    "Undrain a node: assign tasks to it again",
    resources.NodeResource,
    parameters=(NODE_ID,),
    errors=(*WRITES, NotFound, Conflict),
)
async def undrain(request: web.Request) -> web.Response:
    services = await write_services(request)
    member = await services.node_actions.undrain(request.match_info["id"])
    await services.heartbeats.refresh()
    return json_response(services.overview.node(member.id))


@routes.operation(
    "delete",
    paths.NODE,
    "Remove a node from the cluster",
    Message,
    parameters=(NODE_ID, Parameter("force", "Remove it even if it is online.", {"type": "boolean", "default": False})),
    errors=(*WRITES, NotFound, Conflict),
    alias=paths.WORKER,
)
async def remove_node(request: web.Request) -> web.Response:
    force = bool(bool_param(request, "force"))
    services = await write_services(request)
    await services.heartbeats.refresh()
    member = await services.node_actions.remove(request.match_info["id"], force=force)
    return json_response({"message": f"Node {member.name} ({member.id}) removed from the cluster"})


def _sort_key(node: NodeResource) -> str:
    return f"{node.name} {node.id}"
