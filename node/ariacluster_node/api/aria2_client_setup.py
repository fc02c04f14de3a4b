"""The values with which aria2 clients connect to this node and find their files."""

from urllib.parse import urlsplit

from aiohttp import web

from ariacluster.domain.errors import Conflict
from ariacluster.protocol import allowed_networks
from ariacluster.protocol import routes as paths
from ariacluster.protocol.cluster_resources import ClientSetupResource, FolderResource, NamedId
from ariacluster.protocol.requests import SeedingRequest
from ariacluster_node.api.request_guard import GUARD, RequestGuard
from ariacluster_node.api.request_parsing import check_query, parse_body
from ariacluster_node.api.responses import json_response, read_response
from ariacluster_node.api.route_declarations import Routes
from ariacluster_node.api.services import Services, read_services, write_services
from ariacluster_node.state.delivery_rules import targets

routes = Routes()

SEEDING = ("seed-ratio", "seed-time")


@routes.operation("get", paths.CLIENTS, "Get the values for aria2 clients", ClientSetupResource, scope="downloads")
async def show(request: web.Request) -> web.Response:
    """Return the host, port, kind of secret and folders to enter in an aria2 client."""
    check_query(request, "fresh")
    services = await read_services(request)
    return read_response(request, _describe(services, request.app[GUARD]))


@routes.operation(
    "put",
    paths.CLIENTS_SEEDING,
    "Set how long the torrents of aria2 clients seed",
    ClientSetupResource,
    body=SeedingRequest,
    example={"ratio": 1.5, "minutes": 720},
    errors=(Conflict,),
)
async def set_seeding(request: web.Request) -> web.Response:
    """Store `seed-ratio` and `seed-time` as default options for the torrents that aria2 clients add."""
    seeding = await parse_body(request, SeedingRequest)
    services = await write_services(request)
    # Without a ratio, aria2's default of 1 would end the seeding before its time.
    ratio = 0.0 if seeding.ratio is None and seeding.minutes else seeding.ratio
    limits = zip(SEEDING, (ratio, seeding.minutes), strict=True)
    wanted = {name: str(round(limit, 3)) for name, limit in limits if limit is not None}
    await services.cluster_settings.change_rpc_options(
        lambda options: {name: value for name, value in options.items() if name not in SEEDING} | wanted
    )
    return json_response(_describe(services, request.app[GUARD]))


def _describe(services: Services, guard: RequestGuard) -> ClientSetupResource:
    me, state = services.local_node.member, services.replica.state
    settings, https = state.settings, urlsplit(me.https_url)
    members = sorted(state.members.values(), key=lambda member: member.name)
    delivered = {member.folder for member in targets(settings.deliver_to, members)}
    folders = delivered or {member.folder for member in members}
    # Nodes may have mounted a shared folder at different paths.
    names: dict[str, list[str]] = {}
    for member in members:
        if member.folder in folders:
            names.setdefault(member.download_folder, []).append(member.name)
    return ClientSetupResource(
        node=NamedId(me.id, me.name),
        host=https.hostname or me.address,
        port=https.port or guard.rpc_port or me.port,
        api_port=https.port or me.port,
        https=bool(me.https_url),
        local_only=allowed_networks.contains(allowed_networks.LOCALHOST, me.address),
        sleeps=me.sleeps,
        secret="rpc_secret" if guard.has_rpc_secret else "token",
        folders=[FolderResource(path, nodes) for path, nodes in names.items()],
        scattered=not delivered and len(folders) > 1,
        path_aliases=list(settings.alias_paths),
        seeding={name: value for name, value in settings.rpc_options.items() if name in SEEDING},
        public_mirror=settings.public_mirror,
    )
