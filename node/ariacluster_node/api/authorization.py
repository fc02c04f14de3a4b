"""Check each request's credential against the scope of its route, and end running requests whose credential is revoked."""

from collections.abc import Callable, Hashable

from aiohttp import web
from aiohttp.typedefs import Handler

from ariacluster.protocol import routes as paths
from ariacluster.protocol.visitor_header import VISITOR
from ariacluster_node.api.peers import is_from_member
from ariacluster_node.api.request_guard import GUARD
from ariacluster_node.api.route_declarations import scope_of
from ariacluster_node.api.server.client_limits import abort_connection, set_authorized
from ariacluster_node.api.server.local_user import is_local_user
from ariacluster_node.api.services import SERVICES
from ariacluster_node.lock.authentication import LOCAL_USER, MEMBER, OWNER, Principal
from ariacluster_node.state import proposals

Conditions = dict[Hashable, Callable[[], bool]]
"""The tests that a request must pass again, to continue, whenever a credential may have ended.

They have keys, so that a WebSocket with many RPC calls doesn't collect one test per call.
"""

_WITHOUT_TOKENS = ("/peers/", paths.LIVEZ, paths.READYZ)
"""The beginnings of the paths that are not for users. A node that wakes up needs those of its peers to catch up."""

_LOCK = "lock"
"""The key in `Conditions` of the test that `end_with_lock` adds."""

_CONDITIONS: web.RequestKey[Conditions] = web.RequestKey("access_conditions")
_IS_LOCAL: web.RequestKey[bool] = web.RequestKey("is_local_user")
_RUNNING: web.AppKey[dict[int, web.Request]] = web.AppKey("running_requests")


def add_to(app: web.Application) -> None:
    """Prepare `app` for `authorization_middleware`, and make each change of the lock end the requests that it shuts out."""
    app[_RUNNING] = {}

    def end_unauthorized() -> None:
        for request in list(app[_RUNNING].values()):
            # A fully received write gets its response, because it may be the very request that has changed the lock. The state
            # machine checks its credential again.
            is_received_write = request.method not in ("GET", "HEAD") and request.content.is_eof()
            if is_received_write and _LOCK not in request[_CONDITIONS]:
                continue
            if not all(holds() for holds in request[_CONDITIONS].values()):
                abort_connection(request)

    app[SERVICES].authenticator.watch(end_unauthorized)


@web.middleware
async def authorization_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Raise `Unauthorized` or `Forbidden` if the sender lacks the route's scope, before the body is read."""
    request[_CONDITIONS] = {}
    scope = "public" if request.match_info.http_exception else scope_of(request.match_info.handler)
    await _prepare_identification(request)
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


async def _prepare_identification(request: web.Request) -> None:
    """Find out whether the local user sends the request. If anybody else does, wait until the lock is current."""
    services = request.app[SERVICES]
    request[_IS_LOCAL] = False
    if request.path.startswith(_WITHOUT_TOKENS) or (has_owner_header(request) and not bearer_token(request)):
        return
    await services.wake_check.wait()
    if services.authenticator.trusts_local_user and principal_of(request).scope is None:
        is_allowed_page = request.app[GUARD].is_from_allowed_page(request)
        request[_IS_LOCAL] = await is_local_user(request, services.locality, is_allowed_page=is_allowed_page)


def principal_of(request: web.Request) -> Principal:
    """Return who sends the request: a member, the node's owner, or the holder of a token or session.

    A token counts first, so that the owner can try out what it allows. One that is meant for Hugging Face doesn't.
    """
    if is_from_member(request):
        return MEMBER
    authenticator, token = request.app[SERVICES].authenticator, bearer_token(request)
    if not token and has_owner_header(request):
        return OWNER
    lacks_token = not token or token.startswith("hf_")
    if lacks_token and request[_IS_LOCAL] and authenticator.trusts_local_user:
        return LOCAL_USER
    return authenticator.identify(token)


def bearer_token(request: web.Request) -> str:
    """Return the unchecked token in the request's `Authorization` header; empty if it has none."""
    scheme, _, secret = request.headers.get("Authorization", "").partition(" ")
    return secret.strip() if scheme.lower() == "bearer" else ""


def address_of(request: web.Request) -> str:
    """Return the IP address of the sender, or of the visitor for whom this node's web app sends the request."""
    visitor = request.app[SERVICES].authenticator.visitor_in(request.headers.get(VISITOR, ""))
    return (visitor or request.remote or "").removeprefix("::ffff:")


def has_owner_header(request: web.Request) -> bool:
    """Return whether the node's own user sends the request, and not a program that acts for others."""
    return request.app[SERVICES].authenticator.is_owner_token(request.headers.get(paths.OWNER_TOKEN, ""))


def act_as(request: web.Request, principal: Principal) -> None:
    """Make the request's following writes in this sender's name, and end the request when its credential is revoked."""
    proposals.CLIENT.set(_requested_by(request, principal.token_name))
    proposals.CREDENTIAL.set(principal.credential)
    proposals.IS_TRUSTED.set(principal.scope == "admin")
    if principal.scope:
        set_authorized(request, True)
    request[_CONDITIONS][principal] = lambda: request.app[SERVICES].authenticator.is_still_valid(principal)


def end_with_lock(request: web.Request) -> None:
    """End the request when the cluster gets a new signing key."""
    authenticator = request.app[SERVICES].authenticator
    before = authenticator.lock.signing_key
    request[_CONDITIONS][_LOCK] = lambda: authenticator.lock.signing_key == before


def _requested_by(request: web.Request, token_name: str) -> str:
    """Return the sender as the history shows it: `CLIENT ADDRESS [TOKEN]`.

    A client chooses its own name, so brackets are removed from it. Otherwise, it could pretend to have a token.
    """
    address = address_of(request)
    header = request.headers.get(paths.CLIENT, "")
    client = "".join(char for char in header if char.isprintable() and char.isascii() and char not in "[]").strip()
    sender = f"{client[: proposals.MAX_CLIENT_CHARS - len(address) - 1]} {address}" if client else address
    return sender[: proposals.MAX_CLIENT_CHARS] + (f" [{token_name}]" if token_name else "")
