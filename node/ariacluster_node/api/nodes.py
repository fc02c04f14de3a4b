"""Handlers for nodes: list, set limits, drain and remove."""

from contextlib import suppress

from aiohttp import web
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound, Unavailable
from ariacluster.protocol import cluster_resources
from ariacluster.protocol import routes as paths
from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.removal import RemovalResource
from ariacluster.protocol.requests import DrainRequest, NodePatch
from ariacluster_node.api.files import FILES
from ariacluster_node.api.request_parsing import bool_param, check_query, int_param, parse_body
from ariacluster_node.api.responses import json_response, paging_headers, read_response
from ariacluster_node.api.route_declarations import (
    CURSOR,
    FLAG,
    LIMIT,
    OFFSET,
    PAGED,
    TEXT,
    Message,
    Parameter,
    Routes,
    integer,
)
from ariacluster_node.api.services import SERVICES, read_services, write_services
from ariacluster_node.state.delivery_rules import resolve_here
from ariacluster_node.system.response_budget import fitting

routes = Routes()

NODE_LIMIT = LIMIT._replace(schema=integer(1, paths.MAX_LIMIT, paths.MAX_LIMIT))


@routes.operation(
    "get",
    paths.NODES,
    "List nodes",
    list[cluster_resources.NodeResource],
    parameters=(NODE_LIMIT, CURSOR, OFFSET),
    headers=PAGED,
    alias=paths.WORKERS,
    scope="read",
)
async def nodes(request: web.Request) -> web.Response:
    """Return one page of the nodes, sorted by name. The cursor is a name, so that it stays valid if nodes come or go."""
    check_query(request, "limit", "cursor", "offset", "fresh")
    services = await read_services(request)
    all_nodes = services.cluster_status.nodes()
    after = request.query.get("cursor")
    remaining = all_nodes if after is None else [node for node in all_nodes if _sort_key(node) > after]
    offset = int_param(request, OFFSET)
    limit = int_param(request, NODE_LIMIT)
    page = fitting(remaining[offset : offset + limit])
    cursor = _sort_key(page[-1]) if page and len(remaining) > offset + len(page) else None
    return read_response(request, page, paging_headers(request, len(all_nodes), cursor))


@routes.operation(
    "get",
    paths.NODE,
    "Get a node",
    cluster_resources.NodeResource,
    parameters=(Parameter("check_copies", "Check the disks for `only_copies`. Takes a few seconds.", FLAG),),
    alias=paths.WORKER,
    scope="read",
)
async def node(request: web.Request) -> web.Response:
    """Describe one node, including what the cluster would miss if it were switched off."""
    services = await read_services(request)
    if bool_param(request, "check_copies"):
        await request.app[FILES].refresh_shared(services.node_actions.find(request.match_info["id"]).folder)
    return read_response(request, services.cluster_status.node(request.match_info["id"], before_stop=True))


@routes.operation(
    "patch",
    paths.NODE,
    "Change the slots, speed limits and tags of a node",
    cluster_resources.NodeResource,
    body=NodePatch,
    example={"slots": 8, "download_limit": 5_000_000, "tags": {"gpu": "yes"}},
)
async def set_limits(request: web.Request) -> web.Response:
    """Change the slots, speed limits and tags that the body names, and return the node."""
    patch = await parse_body(request, NodePatch)
    services = await write_services(request)
    member = await services.node_actions.set_limits(request.match_info["id"], patch)
    return json_response(services.cluster_status.node(member.id))


@routes.operation(
    "post",
    paths.NODE_DRAIN,
    "Drain a node: move its tasks to other nodes and assign no new ones",
    cluster_resources.NodeResource,
    body=DrainRequest,
    example={"finish_within": 600},
    body_required=False,
)
async def drain(request: web.Request) -> web.Response:
    """Stop assigning tasks to a node, and move its running ones away after `finish_within`."""
    body = await parse_body(request, DrainRequest) if request.can_read_body else DrainRequest()
    services = await write_services(request)
    member = await services.node_actions.drain(request.match_info["id"], body.finish_within)
    await request.app[FILES].refresh_shared(member.folder)
    await services.status_reporter.refresh()
    return json_response(services.cluster_status.node(member.id))


@routes.operation(
    "post", paths.NODE_UNDRAIN, "Undrain a node: assign tasks to it again", cluster_resources.NodeResource
)
async def undrain(request: web.Request) -> web.Response:
    """End the drain of a node, so that it gets tasks again."""
    services = await write_services(request)
    member = await services.node_actions.undrain(request.match_info["id"])
    await services.status_reporter.refresh()
    return json_response(services.cluster_status.node(member.id))


@routes.operation(
    "get",
    paths.NODE_REMOVAL,
    "Show which files are lost with a node, and which settings and tasks name it",
    RemovalResource,
    errors=(NotFound, Conflict, Unavailable),
    local=True,
)
async def removal(request: web.Request) -> web.Response:
    """Return the effects of removing a node, without removing it. This also works without a majority."""
    services, name_or_id = request.app[SERVICES], request.match_info["id"]
    needs_recovery = await services.node_removal.needs_recovery(name_or_id)
    await services.status_reporter.refresh()
    plan = await services.node_removal.plan(name_or_id, needs_recovery=needs_recovery)
    ending_tokens = services.removed_access.ending_tokens() if plan.is_member else []
    return json_response(replace(plan, ending_tokens=ending_tokens))


@routes.operation(
    "delete",
    paths.NODE,
    "Remove a node from the cluster",
    Message,
    parameters=(
        Parameter("force", "Remove it even if it is online.", FLAG),
        Parameter(
            "deliver_to",
            "Where its files go from now on: another node, its own name to wait for a new node, or empty to leave "
            "them where they are downloaded. Without it, settings and tasks go on naming the node.",
            TEXT,
        ),
    ),
    alias=paths.WORKER,
)
async def remove_node(request: web.Request) -> web.Response:
    """Remove a node from the cluster, and redirect the files that were meant for it if the request says where."""
    force = bool_param(request, "force")
    services = await write_services(request)
    deliver_to = resolve_here(request.query.get("deliver_to"), services.local_node.member)
    await services.status_reporter.refresh()
    removed = await services.node_removal.remove(request.match_info["id"], force=force, deliver_to=deliver_to)
    if removed.id != services.replica.node_id:
        with suppress(AriaClusterError):  # The leader tries again.
            await services.removed_access.end()
    return json_response({"message": f"Removed {removed.name} from the cluster."})


def _sort_key(node: NodeResource) -> str:
    return f"{node.name} {node.id}"
