"""Handlers for the lock, the password, logins and tokens."""

from aiohttp import web
from aiohttp.typedefs import Handler

from ariacluster.domain.errors import Conflict, Forbidden, NotFound, TooManyGuesses, Unauthorized
from ariacluster.protocol import allowed_networks
from ariacluster.protocol import routes as paths
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.lock import (
    AccessChangeResource,
    AccessResource,
    LockPlanResource,
    LockRequest,
    LoginLinkResource,
    LoginRequest,
    NewTokenResource,
    PasswordRequest,
    SessionResource,
    TokenRequest,
    TokenResource,
)
from ariacluster.time_zones import to_datetime
from ariacluster_node.api.authorization import principal_of
from ariacluster_node.api.peers import require_member
from ariacluster_node.api.request_parsing import check_query, parse_body
from ariacluster_node.api.responses import json_response, read_response
from ariacluster_node.api.route_declarations import ID, Parameter, Routes
from ariacluster_node.api.services import SERVICES, read_services, write_services
from ariacluster_node.lock.lock_and_login import LockService
from ariacluster_node.state.credential_encryption import TRACKER, SecretTracker

routes = Routes()

MAX_LOGIN_BYTES = 16 * 1024
"""The size limit of a login's body: enough for the longest password with every character escaped."""

NO_STORE = {"Cache-Control": "no-store"}

EXAMPLE_PASSWORD = "correct horse battery staple"


@routes.operation(
    "get",
    paths.ACCESS,
    "Check whether the cluster is locked, and what your token allows",
    AccessResource,
    local=True,
    scope="public",
)
async def show_access(request: web.Request) -> web.Response:
    """Tell any client whether the cluster is locked, and which rights its credential has."""
    check_query(request)
    principal, node = principal_of(request), request.app[SERVICES].local_node
    resource = AccessResource(
        locked=node.lock is not None,
        scope=principal.scope,
        owner=principal.is_owner or principal.has_proof,
        cluster_id=node.membership.cluster_id if node.membership else "",
        node=NamedId(node.member.id, node.member.name),
        version=node.member.version,
    )
    return json_response(resource, headers=NO_STORE)


@routes.operation(
    "post",
    paths.LOGIN,
    "Exchange the password or a one-time link for a session",
    SessionResource,
    body=LoginRequest,
    example={"password": EXAMPLE_PASSWORD},
    errors=(Unauthorized, TooManyGuesses, Conflict),
    local=True,
    scope="public",
)
async def login(request: web.Request) -> web.Response:
    """Return a session for the cluster's password or for the code of a one-time link."""
    body = await parse_body(request, LoginRequest, max_bytes=MAX_LOGIN_BYTES)
    services = request.app[SERVICES]
    if body.link_code is None:
        session = await services.lock.login(body.password, _address_of(request, body.visitor))
    else:
        session = services.authenticator.log_in_with_link(body.link_code)
    return json_response(session, headers=NO_STORE)


@routes.operation(
    "post",
    paths.LOGIN_LINKS,
    "Create a one-time link to the web app (owner token only)",
    LoginLinkResource,
    errors=(Conflict,),
    local=True,
)
async def create_login_link(request: web.Request) -> web.Response:
    """Return a link with which the owner's browser logs in to this node's web app once, without the password."""
    # Require the owner token. A browser that has logged in with such a link could otherwise renew its login forever.
    if not principal_of(request).is_owner:
        raise Forbidden("auth.owner_needed")
    services = request.app[SERVICES]
    member = services.local_node.member
    if not member.ui_url:
        raise Conflict("auth.no_web_app", node=member.name)
    code = services.authenticator.create_link_code()
    # Browsers send the part after `#` to no server, so it gets into no log and no `Referer`, and a preview can't use it up.
    url = f"{member.ui_url}{paths.WEB_LOGIN_LINK}#{code.text}"
    return json_response(LoginLinkResource(url=url, expires_at=to_datetime(code.expires_at)), headers=NO_STORE)


@routes.operation("get", paths.CLUSTER_LOCK, "Show what to check before locking (owner token only)", LockPlanResource)
async def plan(request: web.Request) -> web.Response:
    """Show the owner which nodes keep their access, and what is reset or paused, if the cluster is locked now."""
    principal_of(request).require_owner()
    check_query(request, "fresh")
    services = await read_services(request)
    return read_response(request, services.lock.plan())


@routes.operation(
    "post",
    paths.CLUSTER_LOCK,
    "Lock the cluster, or renew its lock (owner token only)",
    AccessChangeResource,
    body=LockRequest,
    example={"password": EXAMPLE_PASSWORD, "confirm": "0123456789abcdef"},
    errors=(Conflict,),
)
async def lock(request: web.Request) -> web.Response:
    """Lock the cluster with a new password, if the owner has confirmed the current plan."""
    principal_of(request).require_owner()
    body = await parse_body(request, LockRequest)
    service = await _lock_service(request)
    return json_response(await service.lock(body.password, body.confirm))


@routes.operation("delete", paths.CLUSTER_LOCK, "Unlock the cluster", AccessChangeResource, errors=(Conflict,))
async def unlock(request: web.Request) -> web.Response:
    """Open the cluster again, which deletes its password and tokens."""
    service = await _lock_service(request)
    return json_response(await service.unlock())


@routes.operation(
    "put",
    paths.CLUSTER_PASSWORD,
    "Change the password, and end all logins",
    AccessChangeResource,
    body=PasswordRequest,
    example={"password": EXAMPLE_PASSWORD, "old_password": "the old password"},
    errors=(TooManyGuesses, Conflict),
)
async def change_password(request: web.Request) -> web.Response:
    """Set a new password. The request needs the old one, unless it comes from the node's owner."""
    body = await parse_body(request, PasswordRequest)
    if body.old_password is None:
        principal_of(request).require_owner()
    service, address = await _lock_service(request), _address_of(request, body.visitor)
    return json_response(await service.change_password(body.password, body.old_password, address))


@routes.operation("get", paths.TOKENS, "List tokens", list[TokenResource])
async def list_tokens(request: web.Request) -> web.Response:
    """List the tokens with their scopes, but without their secrets."""
    check_query(request, "fresh")
    services = await read_services(request)
    return read_response(request, services.lock.tokens())


@routes.operation(
    "post",
    paths.TOKENS,
    "Create a token",
    NewTokenResource,
    status=201,
    body=TokenRequest,
    example={"name": "sonarr", "scope": "downloads"},
    errors=(Conflict,),
)
async def create_token(request: web.Request) -> web.Response:
    """Create a token. Only this response has its secret."""
    body = await parse_body(request, TokenRequest)
    service = await _lock_service(request)
    return json_response(await service.create_token(body.name, body.scope), status=201, headers=NO_STORE)


@routes.operation(
    "delete",
    paths.TOKEN,
    "Revoke a token, and close its streams",
    AccessChangeResource,
    parameters=(Parameter("name", "The token's name.", ID, "path"),),
    errors=(NotFound, Conflict),
)
async def revoke_token(request: web.Request) -> web.Response:
    """Delete a token, and answer once all online nodes refuse it."""
    service = await _lock_service(request)
    return json_response(await service.revoke_token(request.match_info["name"]))


@routes.post(paths.PEER_CONFIRM)
async def confirm(request: web.Request) -> web.Response:
    """Answer a member that has changed the lock, once this node enforces the change."""
    require_member(request)
    await request.app[SERVICES].lock.confirm()
    return json_response({"message": "confirmed"})


@web.middleware
async def exposed_secret_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Tell a client that it has just stored a secret which anybody on the network can get; see `paths.EXPOSED_SECRET`."""
    node = request.app[SERVICES].local_node
    may_store = request.method in ("POST", "PUT", "PATCH") and request.path != paths.GROUPS_PREVIEW
    if not may_store or node.lock or allowed_networks.contains(allowed_networks.LOCALHOST, node.member.address):
        return await handler(request)
    tracker = SecretTracker()
    before = TRACKER.set(tracker)
    try:
        response = await handler(request)
    finally:
        TRACKER.reset(before)
    if tracker.has_new_secret and not response.prepared:
        response.headers[paths.EXPOSED_SECRET] = "true"
    return response


async def _lock_service(request: web.Request) -> LockService:
    """Return the `LockService` for a change, once this node's state is current and it knows which members are online."""
    services = await write_services(request)
    await services.status_reporter.refresh()
    return services.lock


def _address_of(request: web.Request, visitor: str) -> str:
    """Return the address that a wrong password counts against. Only the node's own web app may name another one."""
    return visitor if visitor and principal_of(request).is_owner else request.remote or ""
