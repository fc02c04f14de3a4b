"""Handlers for the password, logins, tokens and codes."""

from aiohttp import web

from ariacluster.domain.errors import Conflict, NoLeader, NotFound, TooManyGuesses, Unauthorized
from ariacluster.protocol import routes as paths
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.codes import AllowRequest, ConfirmRequest, Newcomer, WaitingResource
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
    TicketResource,
    TokenRequest,
    TokenResource,
)
from ariacluster.time_zones import to_datetime
from ariacluster_node.api.authorization import address_of, bearer_token, principal_of
from ariacluster_node.api.peers import refuse_proxy, require_member
from ariacluster_node.api.request_parsing import check_query, parse_body
from ariacluster_node.api.responses import json_response, read_response
from ariacluster_node.api.route_declarations import ID, Parameter, Routes, needs
from ariacluster_node.api.services import SERVICES, read_services, write_services
from ariacluster_node.lock.lock_and_login import LockService
from ariacluster_node.peers.node_info import RemovalNotice

routes = Routes()

MAX_LOGIN_BYTES = 16 * 1024
"""The size limit of a login's body: enough for the longest password with every character escaped."""

NO_STORE = {"Cache-Control": "no-store"}

EXAMPLE_PASSWORD = "correct horse battery staple"


@routes.operation(
    "get",
    paths.ACCESS,
    "Check whether the cluster has a password, and what your token allows",
    AccessResource,
    local=True,
    scope="public",
)
async def show_access(request: web.Request) -> web.Response:
    """Tell any client whether the cluster has a password, and which rights its credential has."""
    check_query(request)
    principal, node = principal_of(request), request.app[SERVICES].local_node
    resource = AccessResource(
        locked=node.has_password,
        scope=principal.scope,
        owner=principal.is_owner,
        cluster_id=node.membership.cluster_id if node.membership else "",
        node=NamedId(node.member.id, node.member.name),
        version=node.member.version,
        cluster_name=node.cluster_name,
    )
    return json_response(resource, headers=NO_STORE)


@routes.operation(
    "post",
    paths.LOGIN,
    "Exchange the password, a one-time link, a code or a ticket for a session",
    SessionResource,
    body=LoginRequest,
    example={"password": EXAMPLE_PASSWORD},
    errors=(Unauthorized, TooManyGuesses, Conflict),
    local=True,
    scope="public",
)
async def login(request: web.Request) -> web.Response:
    """Return a session for the cluster's password, a one-time link, an allowed code or a ticket."""
    body = await parse_body(request, LoginRequest, max_bytes=MAX_LOGIN_BYTES)
    services, address = request.app[SERVICES], _address_of(request, body.visitor)
    if body.code_proof is not None:
        return json_response(await services.newcomers.log_in(body, address), headers=NO_STORE)
    if body.ticket is not None:
        return json_response(await services.sessions.use_ticket(body.ticket, body.client, address), headers=NO_STORE)
    if body.link_code is None:
        await services.lock.check_password(body.password, address)
    else:
        services.authenticator.use_link(body.link_code)
    return json_response(await services.sessions.open(body.client, address), headers=NO_STORE)


@routes.operation("post", paths.LOGOUT, "End your session on all nodes", AccessChangeResource, errors=(Conflict,))
async def logout(request: web.Request) -> web.Response:
    """End the login of this request. The owner and a program have none."""
    services = request.app[SERVICES]
    token = services.authenticator.token_of(bearer_token(request))
    if token is None or not token.is_login:
        raise Conflict("auth.no_login")
    await services.status_reporter.refresh()
    return json_response(await services.lock.revoke_token(token.name))


@routes.operation(
    "post", paths.LOGIN_TICKETS, "Create a ticket that continues your login at another node", TicketResource, local=True
)
async def create_ticket(request: web.Request) -> web.Response:
    """Return a ticket for the case that this node fails. It works once at each node, within an hour."""
    secret = "" if principal_of(request).is_owner else bearer_token(request)
    return json_response(request.app[SERVICES].sessions.create_ticket(secret), headers=NO_STORE)


@routes.operation("get", paths.CLUSTER_ALLOW, "List who waits to be allowed in", WaitingResource, local=True)
async def list_waiting(request: web.Request) -> web.Response:
    """List the nodes and clients that show a code, this node's own code, and the members that need a confirmation."""
    check_query(request)
    services = request.app[SERVICES]
    await services.status_reporter.refresh()
    return json_response(await services.newcomers.waiting(), headers=NO_STORE)


@routes.operation(
    "post",
    paths.CLUSTER_ALLOW,
    "Let in the node, browser or command line that shows a code",
    Newcomer,
    body=AllowRequest,
    example={"code": "7KQ2-M9XD-4HTB"},
    errors=(NotFound, Conflict),
)
async def allow(request: web.Request) -> web.Response:
    """Give full access to the newcomer that shows this code, and answer once it is known who that is."""
    body = await parse_body(request, AllowRequest)
    try:
        services = await write_services(request)
    except NoLeader as error:
        raise type(error)("allow.no_leader", reason=error.message) from None
    return json_response(await services.newcomers.allow(body.code))


@routes.operation(
    "post",
    paths.CLUSTER_CONFIRM,
    "Confirm that all nodes are yours, so that the cluster stores secrets",
    WaitingResource,
    body=ConfirmRequest,
    example={"nodes": ["7281cd4660bb63de"]},
    errors=(Conflict,),
)
async def confirm_nodes(request: web.Request) -> web.Response:
    """Record that the nodes which have joined by pairing are the user's."""
    body = await parse_body(request, ConfirmRequest)
    service, newcomers = await _lock_service(request), request.app[SERVICES].newcomers
    await newcomers.confirm(body.nodes)
    await service.wait_for_members()
    return json_response(await newcomers.waiting(), headers=NO_STORE)


@routes.operation(
    "post",
    paths.LOGIN_LINKS,
    "Create a one-time link to the web app",
    LoginLinkResource,
    errors=(Conflict,),
    local=True,
)
async def create_login_link(request: web.Request) -> web.Response:
    """Return a link with which a browser logs in to this node's web app once, without a code or the password."""
    services = request.app[SERVICES]
    member = services.local_node.member
    if not member.ui_url:
        raise Conflict("auth.no_web_app", node=member.name)
    code = services.authenticator.create_link_code()
    # Browsers send the part after `#` to no server, so it gets into no log and no `Referer`, and a preview can't use it up.
    url = f"{member.ui_url}{paths.WEB_LOGIN_LINK}#{code.text}"
    return json_response(LoginLinkResource(url=url, expires_at=to_datetime(code.expires_at)), headers=NO_STORE)


@routes.operation("get", paths.CLUSTER_LOCK, "Show what to check before setting the password", LockPlanResource)
async def plan(request: web.Request) -> web.Response:
    """Show which nodes keep their access, and which tokens end, if the password is set now."""
    _require_right_to_lock(request)
    check_query(request, "fresh")
    services = await read_services(request)
    return read_response(request, services.lock.plan())


@routes.operation(
    "post",
    paths.CLUSTER_LOCK,
    "Set the password, and renew the keys (only the owner, if there is one already)",
    AccessChangeResource,
    body=LockRequest,
    example={"password": EXAMPLE_PASSWORD, "confirm": "0123456789abcdef"},
    errors=(Conflict,),
)
async def lock(request: web.Request) -> web.Response:
    """Set a new password and new keys, if the user has confirmed the current plan."""
    _require_right_to_lock(request)
    body = await parse_body(request, LockRequest)
    service = await _lock_service(request)
    return json_response(await service.lock(body.password, body.confirm))


@routes.operation("delete", paths.CLUSTER_LOCK, "Remove the password", AccessChangeResource, errors=(Conflict,))
async def unlock(request: web.Request) -> web.Response:
    """Remove the password. Tokens, logins and settings stay."""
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
    return read_response(request, services.lock.tokens(principal_of(request).token_name))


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
    services = request.app[SERVICES]
    await services.status_reporter.refresh()
    return json_response(await services.lock.revoke_token(request.match_info["name"]))


@routes.post(paths.PEER_CONFIRM)
async def confirm(request: web.Request) -> web.Response:
    """Answer a member that has changed the lock, once this node enforces the change."""
    require_member(request)
    await request.app[SERVICES].lock.confirm()
    return json_response({"message": "confirmed"})


@routes.post(paths.PEER_REMOVAL)
@needs("public")
async def accept_removal(request: web.Request) -> web.Response:
    """Take a leader's signed notice that this node was removed."""
    refuse_proxy(request)
    notice = await parse_body(request, RemovalNotice, max_bytes=MAX_LOGIN_BYTES)
    request.app[SERVICES].removed_access.accept(notice)
    return json_response({"message": "accepted"})


def _require_right_to_lock(request: web.Request) -> None:
    """Raise `Forbidden` if anybody but the owner wants to replace a password without knowing it."""
    if request.app[SERVICES].authenticator.lock.password_hash:
        principal_of(request).require_owner()


async def _lock_service(request: web.Request) -> LockService:
    """Return the `LockService` for a change, once this node's state is current and it knows which members are online."""
    services = await write_services(request)
    await services.status_reporter.refresh()
    return services.lock


def _address_of(request: web.Request, visitor: str) -> str:
    """Return the address that a wrong password counts against. Only the node's own web app may name another one."""
    return visitor if visitor and principal_of(request).is_owner else address_of(request)
