"""Build the node's HTTP application: routes, request checks and error responses."""

import asyncio
from functools import partial

import structlog
from aiohttp import web
from aiohttp.typedefs import Handler

from ariacluster.domain.errors import AriaClusterError, Conflict, MethodNotAllowed, NotFound, NotReady, PayloadTooLarge
from ariacluster.protocol import routes as paths
from ariacluster.protocol.browser_headers import SECURITY_HEADERS
from ariacluster_node.api import (
    aria2_client_setup,
    authorization,
    cluster,
    groups,
    health,
    history,
    lock,
    nodes,
    openapi,
    settings,
    tasks,
)
from ariacluster_node.api.peers import refuse_strangers
from ariacluster_node.api.request_guard import GUARD, RequestGuard, add_cors_headers, preflight_response
from ariacluster_node.api.request_parsing import MAX_BODY_BYTES
from ariacluster_node.api.responses import ERROR_FORMS, error_response, share_error_page
from ariacluster_node.api.route_declarations import needs
from ariacluster_node.api.server import client_limits
from ariacluster_node.api.services import SERVICES, STALE_READ, Services
from ariacluster_node.state.replica_mode import Mode
from ariacluster_node.system.concurrency import thread_slot

log = structlog.get_logger()


def make_app(services: Services, *, guard: RequestGuard | None = None) -> web.Application:
    """Return the application with the routes that need only `services`. The wiring adds the others."""
    guard = guard or RequestGuard()

    @web.middleware
    async def guard_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        await refuse_strangers(request)
        guard.check(request)
        # A preflight never has a token, so it is answered before the authorization.
        if request.method == "OPTIONS" and guard.is_from_allowed_page(request):
            return preflight_response(request)
        thread_slot.set(partial(client_limits.thread_of, request))
        try:
            return await client_limits.send_counted(request, await handler(request))
        finally:
            client_limits.release_body(request)

    app = web.Application(
        middlewares=[
            error_middleware,
            guard_middleware,
            authorization.authorization_middleware,
            catch_up_middleware,
        ],
        client_max_size=MAX_BODY_BYTES,
    )
    app[SERVICES] = services
    app[GUARD] = guard
    app[ERROR_FORMS] = {}
    client_limits.add_to(app)
    authorization.add_to(app)
    app.on_response_prepare.append(_add_headers)
    app.on_response_prepare.append(add_cors_headers)
    for module in (tasks, groups, nodes, settings, aria2_client_setup, cluster, lock, history, openapi, health):
        app.add_routes(module.routes)
    app.router.add_get("/", start_page)
    return app


@needs("public")
async def start_page(request: web.Request) -> web.Response:
    """Redirect a browser to the web app, which has its own port. Without a web app, redirect it to the API's documentation."""
    member = request.app[SERVICES].local_node.member
    # Behind a reverse proxy, the address of the web app is unknown.
    if not member.ui_port or "X-Forwarded-Proto" in request.headers:
        raise web.HTTPFound(paths.DOCS)
    if member.https_url and not request.secure:
        # Redirect to the node's own HTTPS name, because the certificate may not be valid for the request's host.
        raise web.HTTPFound(member.ui_url)
    raise web.HTTPFound(request.url.origin().with_port(member.ui_port))


async def _add_headers(_: web.Request, response: web.StreamResponse) -> None:
    for name, value in SECURITY_HEADERS.items():
        response.headers.setdefault(name, value)
    # Replace aiohttp's default `Server` header, which reveals its version.
    response.headers["Server"] = paths.SERVER_NAME


@web.middleware
async def catch_up_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """If a read from a stale state ends in 404 or 409, catch up with the log and repeat it.

    Otherwise, clients would forget a task that this node only hasn't heard of yet, or give up.
    """
    try:
        return await handler(request)
    except NotFound, Conflict:
        if not request.get(STALE_READ) or request.app[SERVICES].replica.decides_alone(request.match_info.get("id", "")):
            raise
    replica = request.app[SERVICES].replica
    if not await replica.try_sync():
        raise NotReady("cluster.cut_off" if replica.mode is Mode.STANDALONE else "cluster.not_current")
    return await handler(request)


@web.middleware
async def error_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Turn every exception into a problem document. The traceback of an unexpected one goes to the log only."""
    try:
        return await handler(request)
    except AriaClusterError as error:
        for prefix, own_error_response in request.app[ERROR_FORMS].items():
            if request.path.startswith(prefix):
                return own_error_response(error)
        return share_error_page(request, error) if _is_share_link_in_browser(request) else error_response(error)
    except web.HTTPRequestEntityTooLarge:
        return error_response(PayloadTooLarge("request.too_large", most=MAX_BODY_BYTES))
    except web.HTTPNotFound:
        return error_response(NotFound("request.path", path=request.path))
    except web.HTTPMethodNotAllowed as error:
        allowed = ", ".join(sorted(error.allowed_methods))
        response = error_response(
            MethodNotAllowed("request.method", path=request.path, method=request.method, allowed=allowed)
        )
        response.headers["Allow"] = allowed
        return response
    except web.HTTPException, asyncio.CancelledError:
        raise
    except Exception as error:
        if isinstance(error, ConnectionError) and _is_disconnected(request):
            log.debug("client disconnected", method=request.method, path=request.path)
        else:
            log.exception("request failed", method=request.method, path=request.path)
        return error_response(AriaClusterError("request.internal_error"))


def _is_share_link_in_browser(request: web.Request) -> bool:
    resource = request.match_info.route.resource
    is_share_link = resource is not None and resource.canonical == paths.SHARED
    return is_share_link and "text/html" in request.headers.get("Accept", "")


def _is_disconnected(request: web.Request) -> bool:
    """Return whether the client closed the connection, for example a node that died while fetching a block."""
    return request.transport is None or request.transport.is_closing()
