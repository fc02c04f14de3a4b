"""Handlers for the cluster as a whole: its state, invitations, joining, merging, leadership transfer and recovery."""

from aiohttp import web

from ariacluster.domain.errors import Conflict, Forbidden, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.protocol import cluster_resources
from ariacluster.protocol import routes as paths
from ariacluster.protocol.allowed_networks import is_this_machine
from ariacluster.protocol.joining import JoinBody, JoinResource
from ariacluster.protocol.requests import HomeRequest, MergeRequest, RecoverRequest, TransferRequest
from ariacluster_node.api.authorization import principal_of
from ariacluster_node.api.peers import is_from_member
from ariacluster_node.api.request_parsing import parse_body
from ariacluster_node.api.responses import json_response
from ariacluster_node.api.route_declarations import Routes
from ariacluster_node.api.services import SERVICES, write_services

routes = Routes()


@routes.operation(
    "get",
    paths.CLUSTER,
    "Get the members, the voters and the leader",
    cluster_resources.ClusterResource,
    local=True,
    scope="read",
)
async def show(request: web.Request) -> web.Response:
    """Describe the cluster as this node sees it. This also works without a leader."""
    return json_response(request.app[SERVICES].cluster_status.cluster())


@routes.operation(
    "post",
    paths.CLUSTER_JOIN,
    "Join another cluster, or learn what that takes",
    JoinResource,
    body=JoinBody,
    example={"target": "nas"},
    errors=(NotFound, Conflict, NotReady),
    local=True,
)
async def join(request: web.Request) -> web.Response:
    """Make this node join another cluster, or return the question that the user must answer first."""
    body = await parse_body(request, JoinBody)
    return json_response(await request.app[SERVICES].manual_join.join(body.target, body.confirm))


@routes.operation("post", paths.CLUSTER_INVITATIONS, "Invite a machine", cluster_resources.InvitationResource)
async def invite(request: web.Request) -> web.Response:
    """Create an invitation with which one more machine can join."""
    services = await write_services(request)
    await services.status_reporter.refresh()  # The reports say whether this node is behind a firewall.
    return json_response(await services.invitations.create())


@routes.operation(
    "post",
    paths.CLUSTER_TRANSFER,
    "Transfer leadership to another voter",
    cluster_resources.ClusterResource,
    body=TransferRequest,
    example={"node": "nas"},
    errors=(Unavailable, NotFound, Conflict),
)
async def transfer(request: web.Request) -> web.Response:
    """Make another voter the leader, and return the cluster afterwards."""
    transfer_request = await parse_body(request, TransferRequest)
    services = await write_services(request)
    await services.leadership.transfer(transfer_request.node, forwarded=is_from_member(request))
    return json_response(services.cluster_status.cluster())


@routes.operation(
    "post",
    paths.CLUSTER_MERGE,
    "Move this cluster into another one, whatever their sizes",
    cluster_resources.ClusterResource,
    body=MergeRequest,
    example={"into": "4f2a"},
    errors=(NotFound, Conflict),
)
async def merge(request: web.Request) -> web.Response:
    """Move the nodes and tasks of this cluster into another cluster."""
    services = request.app[SERVICES]
    body = await parse_body(request, MergeRequest)
    code = body.code.rpartition("/")[2]  # Users may copy the code together with the address before it.
    await services.cluster_merge.merge(body.into, code, body.access_version)
    return json_response(services.cluster_status.cluster())


@routes.operation(
    "get",
    paths.CLUSTER_RECOVER,
    "Show what a recovery would keep and lose",
    cluster_resources.RecoveryResource,
    errors=(NotReady,),
    local=True,
)
async def recovery(request: web.Request) -> web.Response:
    """Describe what starting a new cluster from this node's data would keep and lose, without doing it."""
    return json_response(request.app[SERVICES].cluster_status.recovery())


@routes.operation(
    "post",
    paths.CLUSTER_RECOVER,
    "Start a new cluster with this node's data after the majority is lost",
    cluster_resources.ClusterResource,
    body=RecoverRequest,
    example={"confirm": "0123456789abcdef"},
    errors=(Forbidden, Conflict),
)
async def recover(request: web.Request) -> web.Response:
    """Start a new cluster with this node's data, after the majority of the voters is lost."""
    services = request.app[SERVICES]
    body = await parse_body(request, RecoverRequest)
    plan = services.cluster_status.recovery()
    if body.confirm != plan.confirm:
        raise InvalidInput(
            "cluster.wrong_confirmation", path=paths.CLUSTER_RECOVER, id=repr(plan.confirm), field="confirm"
        )
    own_token = principal_of(request).token_name
    await services.cluster_merge.recover(lambda token: not body.end_tokens or token.name == own_token)
    return json_response(services.cluster_status.cluster())


@routes.operation(
    "post",
    paths.CLUSTER_HOME,
    "Tell a laptop whether its present network is home (only from that machine)",
    cluster_resources.ClusterResource,
    body=HomeRequest,
    example={"home": True},
    errors=(Forbidden, Conflict),
    local=True,
)
async def set_home(request: web.Request) -> web.Response:
    """Record whether a laptop's present network is a home network, in which it serves other machines, too."""
    if not is_this_machine(request.remote or ""):
        raise Forbidden("home.owner_only")
    services = request.app[SERVICES]
    await services.home_networks.set_home((await parse_body(request, HomeRequest)).home)
    return json_response(services.cluster_status.cluster())
