"""Liveness and readiness for load balancers and supervisors."""

import msgspec
from aiohttp import web

from ariacluster.domain.errors import NoLeader, NotReady
from ariacluster.protocol import routes as paths
from ariacluster_node.api.request_parsing import check_query
from ariacluster_node.api.responses import json_response
from ariacluster_node.api.route_declarations import Parameter, Routes
from ariacluster_node.api.services import SERVICES

routes = Routes()

NO_LEADER = Parameter(
    "no_leader",
    "Also succeed without a leader: reads and downloads don't need one.",
    {"type": "string", "enum": [""]},
)


class Health(msgspec.Struct, frozen=True):
    """The result of a successful health check."""

    status: str
    """`alive` or `ready`."""


@routes.operation("get", paths.LIVEZ, "Check whether the process is running", Health, local=True, scope="public")
async def livez(_request: web.Request) -> web.Response:
    """Return 200 as long as the process answers at all."""
    return json_response(Health("alive"))


@routes.operation(
    "get",
    paths.READYZ,
    "Check whether the node accepts writes",
    Health,
    local=True,
    parameters=(NO_LEADER,),
    errors=(NotReady, NoLeader),
    scope="public",
)
async def readyz(request: web.Request) -> web.Response:
    """Return 200 if the node has joined a cluster, has caught up with the log and knows the leader."""
    check_query(request, "no_leader")
    services = request.app[SERVICES]
    status = services.replica.status
    if status is None:
        raise NotReady("cluster.searching")
    if status.leader is None and "no_leader" not in request.query:
        raise NoLeader("cluster.electing")
    if status.leader is None and services.replica.standalone:
        return json_response(Health("ready"))
    if not (services.replica.ready and services.replica.knows_time.is_set()):
        raise NotReady("cluster.catching_up")
    if status.leader is not None and services.local_node.is_joining(services.node_status.lacking_paths):
        raise NotReady("cluster.joining")
    return json_response(Health("ready"))
