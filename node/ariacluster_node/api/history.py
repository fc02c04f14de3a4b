"""Handlers for the cluster's history and statistics: past events, daily traffic and recent speeds."""

from aiohttp import web

from ariacluster.domain.event_kinds import Kind
from ariacluster.protocol import cluster_resources
from ariacluster.protocol import routes as paths
from ariacluster_node.api.request_parsing import check_query, int_param, split_commas
from ariacluster_node.api.responses import read_response
from ariacluster_node.api.route_declarations import COMMA_LIST, LIMIT, TEXT, Parameter, Routes, integer
from ariacluster_node.api.services import read_services
from ariacluster_node.system.response_budget import fitting

routes = Routes()

BEFORE = Parameter("before", "Only events before the one with this number.", integer(1, 2**62))


@routes.operation(
    "get",
    paths.HISTORY,
    "List past events, newest first",
    list[cluster_resources.HistoryEntry],
    parameters=(
        Parameter("task", "Only events of this task: its id or the first characters of it.", TEXT),
        Parameter("node", "Only events of this node: its id or name.", TEXT),
        Parameter("kind", f"Only events of these kinds: {', '.join(Kind)}.", COMMA_LIST),
        BEFORE,
        LIMIT,
    ),
    scope="read",
)
async def history(request: web.Request) -> web.Response:
    """List the past events that match the query, the newest first, as many as fit into one response."""
    check_query(request, "task", "node", "kind", "before", "limit", "fresh")
    services = await read_services(request)
    entries = services.history.query(
        task=request.query.get("task") or None,
        node=request.query.get("node") or None,
        kinds=split_commas(request.query.get("kind")),
        before=int_param(request, BEFORE) or None,
        limit=int_param(request, LIMIT),
    )
    return read_response(request, fitting(entries))


@routes.operation(
    "get",
    paths.STATISTICS,
    "Get the bytes per day by node, tag and uplink",
    cluster_resources.StatisticsResource,
    scope="read",
)
async def statistics(request: web.Request) -> web.Response:
    """Return the traffic of each day, and how much of each data cap is used."""
    check_query(request, "fresh")
    services = await read_services(request)
    return read_response(request, services.usage.statistics())


@routes.operation(
    "get",
    paths.SPEEDS,
    "Get the speeds of the last five minutes",
    cluster_resources.SpeedHistoryResource,
    scope="read",
)
async def speeds(request: web.Request) -> web.Response:
    """Return the download and upload speeds for each second of the last five minutes."""
    check_query(request, "fresh")
    services = await read_services(request)
    return read_response(request, services.node_status.speeds.resource())
