"""Check each request's credential against the scope of its route, and end running requests whose credential is revoked."""

from collections.abc import Callable, Hashable

from aiohttp import web
from aiohttp.typedefs import Handler

from ariacluster.protocol import routes as paths
from ariacluster.protocol.visitor_header import VISITOR
from ariacluster_node.api.peers import is_from_member
from ariacluster_node.api.route_declarations import scope_of
from ariacluster_node.api.server.client_limits import abort_connection, set_authorized
from ariacluster_node.api.services import SERVICES
from ariacluster_node.lock.authentication import MEMBER, OWNER, Principal
from ariacluster_node.peers.access import Lock, accepts
from ariacluster_node.state import proposals

Conditions = dict[Hashable, Callable[[Lock | None], bool]]
"""The tests that a new lock must pass for a request to continue.

They have keys, so that a WebSocket with many RPC calls doesn't collect one test per call.
"""

_LOCK = "lock"
"""The key in `Conditions` of the test that `end_with_lock` adds."""

_CONDITIONS: web.RequestKey[Conditions] = web.RequestKey("access_conditions")
_RUNNING: web.AppKey[dict[int, web.Request]] = web.AppKey("running_requests")


def add_to(app: web.Application) -> None:
    """Prepare `app` for `authorization_middleware`, and make each change of the lock end the requests that it shuts out."""
    local_node = app[SERVICES].local_node
    app[_RUNNING] = {}

    def end_unauthorized() -> None:
        for request in list(app[_RUNNING].values()):
            # A fully received write gets its response, because it may be the very request that has changed the lock. The state
            # machine checks its credential again.
            is_received_write = request.method not in ("GET", "HEAD") and request.content.is_eof()
            if is_received_write and _LOCK not in request[_CONDITIONS]:
                continue
            if not all(holds(local_node.lock) for holds in request[_CONDITIONS].values()):
                abort_connection(request)

    local_node.watch_access(end_unauthorized)


@web.middleware
async def authorization_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Raise `Unauthorized` or `Forbidden` if the sender lacks the route's scope, before the body is read."""
    request[_CONDITIONS] = {}
    scope = "public" if request.match_info.http_exception else scope_of(request.match_info.handler)
    principal = principal_of(request)
    if scope == "public":
        set_authorized(request, principal.scope is not None)
        act_as(request, Principal(None))
    else:
        principal.require(scope)
        act_as(request, principal)
    request.app[_RUNNING][id(request)] = request
    try:
        return await handler(request)
    finally:
        del request.app[_RUNNING][id(request)]


def principal_of(request: web.Request) -> Principal:
    """Return who sends the request: a member, the node's owner, or the holder of a token or session.

    In a locked cluster, a token counts before the owner's header, so that the owner can try out what the token allows.
    """
    if is_from_member(request):
        return MEMBER
    authenticator = request.app[SERVICES].authenticator
    scheme, _, secret = request.headers.get("Authorization", "").partition(" ")
    token = secret.strip() if scheme.lower() == "bearer" else ""
    if not (token and authenticator.lock) and has_owner_header(request):
        return OWNER
    return authenticator.identify(token)


def has_owner_header(request: web.Request) -> bool:
    """Return whether the node's own user sends the request, and not a program that acts for others."""
    return request.app[SERVICES].authenticator.is_owner_token(request.headers.get(paths.OWNER_TOKEN, ""))


def act_as(request: web.Request, principal: Principal) -> None:
    """Make the request's following writes in this sender's name, and end the request when its credential is revoked."""
    proposals.CLIENT.set(_requested_by(request, principal.token_name))
    proposals.CREDENTIAL.set(principal.credential)
    proposals.IS_TRUSTED.set(principal.is_trusted)
    if principal.scope:
        set_authorized(request, True)
    if not principal.is_owner:
        request[_CONDITIONS][principal.credential] = lambda lock: accepts(lock, principal.credential)


def end_with_lock(request: web.Request) -> None:
    """End the request when the cluster is locked, locked again or unlocked."""
    before = request.app[SERVICES].authenticator.lock
    request[_CONDITIONS][_LOCK] = lambda lock: (lock and lock.signing_key) == (before and before.signing_key)


def _requested_by(request: web.Request, token_name: str) -> str:
    """Return the sender as the history shows it: `CLIENT ADDRESS [TOKEN]`.

    A client chooses its own name, so brackets are removed from it. Otherwise, it could pretend to have a token.
    """
    visitor = request.app[SERVICES].authenticator.visitor_in(request.headers.get(VISITOR, ""))
    address = (visitor or request.remote or "").removeprefix("::ffff:")
    header = request.headers.get(paths.CLIENT, "")
    client = "".join(char for char in header if char.isprintable() and char.isascii() and char not in "[]").strip()
    sender = f"{client[: proposals.MAX_CLIENT_CHARS - len(address) - 1]} {address}" if client else address
    return sender[: proposals.MAX_CLIENT_CHARS] + (f" [{token_name}]" if token_name else "")
