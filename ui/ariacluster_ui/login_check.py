"""Logins and owners: the node checks the credential of every request, and open ones end with their login.

The web app decides nothing itself. A visitor's actions reach the node with the visitor's own credential (`store.credential`),
so this module has to protect only what all tabs share: the state of the cluster, uploads, and the web app's memory.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from urllib.parse import quote, urlencode

from starlette.requests import HTTPConnection
from starlette.responses import RedirectResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ariacluster.domain.errors import AriaClusterError, Forbidden, Unauthorized
from ariacluster.protocol.host_check import is_https
from ariacluster.protocol.lock import AccessResource
from ariacluster.protocol.routes import WEB_LOGIN_LINK
from ariacluster_ui import assets
from ariacluster_ui.i18n import translate
from ariacluster_ui.live_updates import Publisher
from ariacluster_ui.plain_pages import prefix_of, refuse, render
from ariacluster_ui.store import Store, credential

LOGIN, LOGOUT, PASSWORD, LOCK = "/login", "/logout", "/password", "/lock"

PUBLIC = frozenset(
    {
        ("POST", LOGIN),
        ("POST", LOGOUT),
        ("POST", WEB_LOGIN_LINK),
        ("GET", WEB_LOGIN_LINK),
        ("GET", LOGIN),
        ("GET", "/healthz"),
        ("GET", "/favicon.ico"),
        ("GET", "/manifest.webmanifest"),  # browsers ask for it without cookies
        ("GET", assets.STYLE_URL),
        ("GET", f"{assets.STATIC_URL}/icon.svg"),
        ("GET", f"{assets.STATIC_URL}/fonts/inter-latin-wght-normal.woff2"),
    }
)
"""Method and path of the requests that need no login."""

SECURE_PREFIX = "__Secure-"
"""HTTPS has a cookie of its own, because a page without HTTPS can neither read nor replace a `Secure` one (RFC 6265bis)."""

MAX_LOGGED_OUT = 10_000


class Logins:
    """Checks requests, and ends the tabs and the open requests of credentials that are no longer valid."""

    def __init__(self, store: Store, publisher: Publisher) -> None:
        self._store = store
        self._publisher = publisher
        self._requests: dict[asyncio.Timeout, str] = {}
        self._logged_out: deque[str] = deque(maxlen=MAX_LOGGED_OUT)
        self._rechecks = 0
        self.cookie_name = ""
        """It is known after the first `check`."""
        self.is_locked = False
        """As of the last `check`."""
        self.has_cluster = True
        """A node with a join secret is locked while it waits for its cluster, but has no password yet."""
        store.on_access_change = self.recheck

    async def check(self, request: HTTPConnection) -> str:
        """Return the request's valid credential; empty in an open cluster, unless the visitor is an owner.

        Raises `Unauthorized`, `Forbidden` for a token of a smaller scope, and other errors if the node doesn't answer.
        """
        while True:
            rechecks, given = self._rechecks, self._credential_of(request)
            access = await self._store.access(given)
            self.cookie_name, self.is_locked = _cookie_name(access), access.locked
            self.has_cluster = bool(access.cluster_id)
            # The answer is outdated if a login has ended while we waited, or if we have read another cluster's cookie.
            if (rechecks, given) == (self._rechecks, self._credential_of(request)):
                break
        if not access.locked:
            return given if access.owner else ""
        if access.scope != "admin":
            raise (Forbidden if access.scope else Unauthorized)("account.required")
        return given

    @asynccontextmanager
    async def while_valid(self, given: str) -> AsyncIterator[None]:
        """Leave the block when the credential stops being valid. Enter it right after `check`."""
        try:
            async with asyncio.timeout(None) as request:
                self._requests[request] = given
                try:
                    yield
                finally:
                    self._requests.pop(request, None)
        except TimeoutError:
            if not request.expired():
                raise

    async def recheck(self) -> None:
        """Ask the node about every credential in use. Without an answer, its tabs and requests end, too."""
        self._rechecks += 1
        for given in self._in_use():
            try:
                access = await self._store.access(given)
                is_valid = access.scope == "admin" if access.locked else access.owner or not given
            except AriaClusterError:
                is_valid = False
            if not is_valid:
                self._end(given)

    async def log_out(self, request: HTTPConnection) -> None:
        """End the tabs and requests of the request's cookie, and refuse it from now on. Nodes keep no list of sessions."""
        known = self._in_use()  # made-up values must not push real ones out of the list
        with suppress(AriaClusterError):
            known.add(await self.check(request))
        if (session := self._session_of(request)) and session in known:
            self._logged_out.append(session)
            self._end(session)

    def cookie_name_for(self, request: HTTPConnection) -> str:
        """Return the name for the request's scheme. Browsers may send the other cookie, too, but a login can't renew that."""
        return (SECURE_PREFIX if is_https(request.scope["scheme"], request.headers) else "") + self.cookie_name

    def _in_use(self) -> set[str]:
        return {*self._requests.values(), *(tab.credential for tab in self._publisher.tabs.values())}

    def _session_of(self, request: HTTPConnection) -> str:
        """Return the unchecked value of the request's cookie."""
        return request.cookies.get(self.cookie_name_for(request), "")

    def _credential_of(self, request: HTTPConnection) -> str:
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        given = self._session_of(request) or (token if scheme.lower() == "bearer" else "")
        return "" if given in self._logged_out else given

    def _end(self, given: str) -> None:
        for tab in [tab for tab in self._publisher.tabs.values() if tab.credential == given]:
            tab.delete()
        for request in [request for request, used in self._requests.items() if used == given]:
            del self._requests[request]
            request.reschedule(0)


class LoginMiddleware:
    """Require a login for every request and WebSocket that is not `PUBLIC`."""

    def __init__(self, app: ASGIApp, logins: Logins) -> None:
        self._app = app
        self._logins = logins

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # uvicorn may start a request in the context of the previous one, and a proxy sends those of many visitors.
        credential.set("")
        if scope["type"] == "lifespan" or (scope.get("method"), scope["path"]) in PUBLIC:
            await self._app(scope, receive, send)
            return
        request = HTTPConnection(scope)
        try:
            credential.set(await self._logins.check(request))
        except AriaClusterError as error:
            await _refusal(request, error)(scope, receive, send)
            return
        if scope.get("method") == "POST" and scope["path"] in (PASSWORD, LOCK):
            await self._app(scope, receive, send)  # these end all logins, and must still deliver the new one
            return
        has_answered = False

        async def send_answer(message: Message) -> None:
            nonlocal has_answered
            has_answered = True
            await send(message)

        async with self._logins.while_valid(credential.get()):
            await self._app(scope, receive, send_answer)
            return
        if not has_answered:
            await _refusal(request, Unauthorized("account.required"))(scope, receive, send)


def _cookie_name(access: AccessResource) -> str:
    """Return a name with the id of where the cookie is valid, because cookies ignore ports. A login holds in the whole cluster,
    but an owner's proof only at one node, which may not have a cluster yet."""
    if access.locked and access.cluster_id:
        return f"ariacluster_login_{quote(access.cluster_id, safe='')}"
    return f"ariacluster_owner_{quote(access.node.id, safe='')}"


def _refusal(request: HTTPConnection, error: AriaClusterError) -> ASGIApp:
    """Return the answer to a failed check: a page if the user is opening one, otherwise a line of text."""
    needs_login = isinstance(error, Unauthorized | Forbidden)
    if request.scope["type"] != "http" or "text/html" not in request.headers.get("Accept", ""):
        return refuse(translate(error.message), error.status if needs_login else 503)
    if needs_login:
        path, query = quote(request.scope["path"]), request.scope["query_string"].decode("latin-1")
        target = f"{path}?{query}" if query else path
        return RedirectResponse(f"{prefix_of(request)}{LOGIN}?{urlencode({'next': target})}", 303)
    return render(request, "no_node", 503)
