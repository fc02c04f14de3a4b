"""The forms that log in and out, change the password, and lock the cluster. They are plain HTML, for password managers."""

import re
from collections.abc import Awaitable
from contextlib import suppress
from datetime import UTC, datetime
from urllib.parse import parse_qsl

from nicegui import app
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import (
    AriaClusterError,
    Forbidden,
    InvalidInput,
    PayloadTooLarge,
    Unauthorized,
    UnknownOutcome,
)
from ariacluster.protocol.host_check import is_https
from ariacluster.protocol.lock import AccessChangeResource, SessionResource
from ariacluster.protocol.routes import WEB_LOGIN_LINK
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.login_check import LOCK, LOGIN, LOGOUT, PASSWORD, SECURE_PREFIX, Logins
from ariacluster_ui.plain_pages import render
from ariacluster_ui.store import Store, credential

MAX_FORM_BYTES = 64 * 1024
"""The largest body of a form. It is this large because the page to return to may have a long magnet link in its query."""

SETTINGS = "/settings"

WANTS_LOCK = "ariacluster_wants_lock"
"""The name of a cookie that remembers that a visitor wanted to lock the cluster, but was not yet known as an owner.

The link of `ariacluster ui` opens in another tab. With this cookie, it leads to the lock form instead of the dashboard.
"""

WANTS_LOCK_S = 15 * 60
"""The lifetime of the cookie `WANTS_LOCK`."""


class LoginForms:
    """The request handlers of the login, logout, password and lock forms.

    NiceGUI adds the prefix of a reverse proxy to their redirects.
    """

    def __init__(self, store: Store, logins: Logins) -> None:
        self._store = store
        self._logins = logins

    def add_routes(self) -> None:
        """Register the handlers with NiceGUI's app."""
        handlers = {LOGIN: self._login, WEB_LOGIN_LINK: self._open_link, PASSWORD: self._password, LOCK: self._lock}
        for path, handler in handlers.items():
            app.add_api_route(path, handler, methods=["GET", "POST"])
        app.add_api_route(LOGOUT, self._logout, methods=["POST"])

    async def _login(self, request: Request) -> Response:
        """Show the login form, or check the posted password and redirect to the page that the visitor wanted."""
        target = own_path(request.query_params.get("next", ""))
        try:
            form = await _read_form(request)
            target = own_path(form.get("next", target))
            with suppress(Unauthorized, Forbidden):
                # A visitor who is logged in skips the form. A second login would replace the cookie, and logging out
                # would then leave the tabs of the first login open.
                await self._logins.check(request)
                return RedirectResponse(target, 303)
            if not self._logins.has_cluster:
                return render(request, "no_cluster", node=self._store.node_name)
            if request.method == "POST":
                session = await self._store.login(form.get("password", ""))
                return await self._with_cookie(request, session, RedirectResponse(target, 303))
        except AriaClusterError as error:
            return render(request, "login", error.status, target=target, error=translate(error.message))
        return render(request, "login", target=target)

    async def _open_link(self, request: Request) -> Response:
        """Log a visitor in with the one-time link that `ariacluster ui` prints.

        The link's code is in the URL's fragment, which browsers don't send. So GET returns a page that posts the code.
        """
        if request.method == "GET":
            return render(request, "link")
        try:
            session = await self._store.login_with_link((await _read_form(request)).get("code", ""))
        except AriaClusterError as error:
            return render(request, "link", error.status, error=translate(error.message))
        # End any earlier session now. Its cookie is replaced, so a later logout would leave its tabs open.
        await self._logins.log_out(request)
        response = RedirectResponse("/?owner", 303)
        if WANTS_LOCK in request.cookies:
            response = RedirectResponse(LOCK, 303)
            response.delete_cookie(WANTS_LOCK, httponly=True)
        return await self._with_cookie(request, session, response)

    async def _logout(self, request: Request) -> Response:
        """End the visitor's session, and delete its cookie."""
        await self._logins.log_out(request)
        if not (name := self._logins.cookie_name):
            return Response(status_code=503)
        response = Response(status_code=204)
        response.delete_cookie(name, httponly=True)
        if _is_https(request):
            response.delete_cookie(SECURE_PREFIX + name, httponly=True, secure=True)
        return response

    async def _password(self, request: Request) -> Response:
        """Show or process the form that changes the password of a locked cluster."""
        if not self._logins.is_locked:
            return RedirectResponse(LOCK, 303)
        if request.method == "GET":
            return render(request, "password")
        try:
            form = await _read_form(request)
            password = _new_password(form)
            change = self._store.change_password(password, form.get("current", ""))
            return await self._set_password(request, password, change)
        except AriaClusterError as error:
            return render(request, "password", error.status, error=translate(error.message))

    async def _lock(self, request: Request) -> Response:
        """Show or process the form that locks an open cluster with a password. Only an owner gets that form."""
        if self._logins.is_locked:
            return RedirectResponse(SETTINGS, 303)
        if not credential.get():
            return self._owner_page(request, 200 if request.method == "GET" else 403)
        try:
            return await self._lock_as_owner(request, await _read_form(request))
        except Unauthorized:  # Somebody else has locked the cluster meanwhile.
            return RedirectResponse(LOGIN, 303)
        except AriaClusterError as error:
            return render(request, "lock", error.status, error=translate(error.message))

    def _owner_page(self, request: Request, status: int) -> Response:
        """Return the page that tells a visitor how to prove that they own a node, which locking requires."""
        error = t("owner.not_yet") if "continued" in request.query_params else ""
        response = render(request, "owner", status, node=self._store.node_name, error=error)
        response.set_cookie(WANTS_LOCK, "1", max_age=WANTS_LOCK_S, httponly=True, samesite="lax")
        return response

    async def _lock_as_owner(self, request: Request, form: dict[str, str]) -> Response:
        """Lock the cluster if the form was posted with its confirmation. Otherwise, show what locking would do."""
        owner, status, reason = self._store.client, 200, ""
        if request.method == "POST" and "confirm" in form:
            try:
                password = _new_password(form)
                return await self._set_password(request, password, owner.lock(password, form["confirm"]))
            except AriaClusterError as error:
                status, reason = error.status, translate(error.message)
        return render(request, "lock", status, plan=await owner.lock_plan(), is_https=_is_https(request), error=reason)

    async def _set_password(self, request: Request, password: str, change: Awaitable[AccessChangeResource]) -> Response:
        """Await the request `change` that sets the password, end the older logins, and log the visitor in again.

        Raises the request's error. If the password was saved, but not all nodes have confirmed it, the page shows a warning.
        """
        try:
            offline = (await change).offline
            warning = t("account.offline_nodes", nodes=", ".join(offline)) if offline else ""
        except UnknownOutcome as error:
            if cause_of(error.message) is not Cause.LOCK_UNCONFIRMED:
                raise
            warning = translate(error.message)
        await self._logins.recheck()
        settings_page = RedirectResponse(f"{SETTINGS}?saved=password", 303)
        response = render(request, "saved", warning=warning) if warning else settings_page
        # The password is set, so a failed login must not bring the form back with an error.
        with suppress(AriaClusterError):
            await self._with_cookie(request, await self._store.login(password), response)
        return response

    async def _with_cookie(self, request: Request, login: SessionResource, response: Response) -> Response:
        """Return the response with the cookie of a new session."""
        with suppress(AriaClusterError):
            await self._logins.check(
                request
            )  # This updates the cookie's name, which changes when the cluster is locked.
        secure = _is_https(request)
        name = self._logins.cookie_name_for(request)
        # The cookie with an owner's proof gets no expiry. The proof is so short-lived that a wrong clock would end it at once.
        max_age = None
        if self._logins.is_locked and self._logins.has_cluster:
            max_age = int((login.expires_at - datetime.now(UTC)).total_seconds())
        response.set_cookie(name, login.session, max_age=max_age, httponly=True, samesite="lax", secure=secure)
        return response


def own_path(target: str) -> str:
    """Return the redirect `target` if it is a path on this host, and otherwise `/`. This prevents open redirects.

    Browsers take `//host` and `/\\host` for another host, and ignore tabs and line breaks (WHATWG URL Standard).
    """
    return target if re.fullmatch(r"/(?![/\\])[!-~]*", target) else "/"


def _is_https(request: Request) -> bool:
    return is_https(request.scope["scheme"], request.headers)


def _new_password(form: dict[str, str]) -> str:
    """Return the form's new password. Raises `InvalidInput` if its repetition differs."""
    if form.get("password") != form.get("repeated"):
        raise InvalidInput("account.passwords_differ")
    return form.get("password", "")


async def _read_form(request: Request) -> dict[str, str]:
    """Return the fields of a URL-encoded form, or no fields if the browser disconnects before its end.

    We don't use Starlette's parser, because it would accept files of any size.
    """
    body = bytearray()
    try:
        async for part in request.stream():
            body += part
            if len(body) > MAX_FORM_BYTES:
                raise PayloadTooLarge("account.form_too_large")
    except ClientDisconnect:
        return {}
    return dict(parse_qsl(body.decode(errors="replace")))
