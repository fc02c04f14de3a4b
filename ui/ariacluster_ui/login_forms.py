"""The pages that log a browser in and out, and that set the password. They are plain HTML, for password managers."""

import re
from collections.abc import Awaitable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Literal
from urllib.parse import parse_qsl

from nicegui import app
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, RedirectResponse, Response

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import (
    AriaClusterError,
    Forbidden,
    InvalidInput,
    PayloadTooLarge,
    Unauthorized,
    UnknownOutcome,
)
from ariacluster.protocol.codes import new_code, parse_code
from ariacluster.protocol.lock import AccessChangeResource, SessionResource
from ariacluster.protocol.routes import WEB_LOGIN_LINK
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.login_check import LOCK, LOGIN, LOGIN_CODE, LOGOUT, PASSWORD, Logins, uses_https
from ariacluster_ui.plain_pages import render
from ariacluster_ui.store import Store

MAX_FORM_BYTES = 64 * 1024
"""The largest body of a form. It is this large because the page to return to may have a long magnet link in its query."""

SETTINGS = "/settings"

BROWSERS = {
    "Edg": "edge",
    "OPR/": "opera",
    "Firefox/": "firefox",
    "FxiOS/": "firefox",
    "Chrome/": "chrome",
    "CriOS/": "chrome",
    "Safari/": "safari",
}
"""The name of each browser, by its mark in `User-Agent`. The order matters, because most also have the marks of later ones."""


class LoginForms:
    """The request handlers of the login page, of links and tickets, of logging out, and of the password forms.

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
        app.add_api_route(LOGIN_CODE, self._try_code, methods=["POST"])
        app.add_api_route(LOGOUT, self._logout, methods=["POST"])

    async def _login(self, request: Request) -> Response:
        """Show the login page, or check the posted password and redirect to the page that the visitor wanted."""
        target = own_path(request.query_params.get("next", ""))
        try:
            form = await _read_form(request)
            target = own_path(form.get("next", target))
            # A visitor who is logged in skips the form. A second login would replace the cookie, and logging out would
            # then leave the tabs of the first login open.
            if await self._is_logged_in(request):
                return RedirectResponse(target, 303)
        except PayloadTooLarge as error:
            return self._login_page(request, target, error)
        except AriaClusterError:
            return render(request, "no_node", 503)
        if request.method == "GET" or self._way_in() != "password":
            return self._login_page(request, target)
        try:
            login = await self._store.login(form.get("password", ""), _browser_of(request))
        except AriaClusterError as error:
            return self._login_page(request, target, error)
        return self._with_login(request, login, RedirectResponse(target, 303))

    def _login_page(self, request: Request, target: str, error: AriaClusterError | None = None) -> Response:
        """Return the login page with the browser's code, which is a new one unless the browser has one already."""
        code = self._code_of(request) or new_code()
        status, problem = (error.status, _error_values(error, wrong_password="password")) if error else (200, {})
        way, node = self._way_in(), self._store.node_name
        page = render(request, "login", status, way=way, code=code, target=target, node=node, **problem)
        return self._with_code(request, code, page)

    async def _try_code(self, request: Request) -> Response:
        """Log the browser in if an admin has allowed its code.

        The answer has `way`, which is null once the browser is logged in, and otherwise the `code` to show.
        """
        try:
            if await self._is_logged_in(request):
                return JSONResponse({"way": None})
            code = self._code_of(request)
            if code and self._logins.has_cluster:
                with suppress(Unauthorized):
                    login = await self._store.login_with_code(code, _browser_of(request))
                    return self._with_login(request, login, JSONResponse({"way": None}))
        except AriaClusterError as error:
            return Response(status_code=error.status)
        if code:
            return JSONResponse({"way": self._way_in(), "code": code})
        code = new_code()
        return self._with_code(request, code, JSONResponse({"way": self._way_in(), "code": code}))

    async def _open_link(self, request: Request) -> Response:
        """Log a visitor in with a one-time link, or with the ticket of a page whose node has failed.

        Both are in the URL's fragment, which browsers don't send. So GET returns a page that posts them.
        """
        if request.method == "GET":
            return render(request, "link")
        try:
            form = await _read_form(request)
            if "ticket" in form:
                return await self._use_ticket(request, form["ticket"], own_path(form.get("next", "")))
            was_logged_in = await self._is_logged_in(request)
            login = await self._store.login_with_link(form.get("code", ""), _browser_of(request))
        except AriaClusterError as error:
            return render(request, "link", error.status, error=translate(error.message))
        if was_logged_in:
            # End the earlier session now. Its cookie is replaced, so a later logout would leave its tabs open.
            await self._end_session(request)
        return self._with_login(request, login, RedirectResponse("/", 303))

    async def _use_ticket(self, request: Request, ticket: str, target: str) -> Response:
        """Redirect to `target`, with a new cookie if the browser needs one. Without it, `target` leads to the login page."""
        response = RedirectResponse(target, 303)
        with suppress(AriaClusterError):
            if not await self._is_logged_in(request):
                login = await self._store.login_with_ticket(ticket, _browser_of(request))
                self._with_login(request, login, response)
        return response

    async def _logout(self, request: Request) -> Response:
        """End the visitor's session on all nodes, and delete its cookie. If a node may still accept it, return a `warning`."""
        try:
            await self._is_logged_in(request)  # This learns the name of the cookie.
        except AriaClusterError:
            return Response(status_code=503)
        warning = await self._end_session(request)
        # Delete the cookie even if the session lasts, because the user may be leaving somebody else's machine.
        response = JSONResponse({"warning": warning}) if warning else Response(status_code=204)
        for secure in {False, uses_https(request)}:
            response.delete_cookie(self._logins.cookie_name("login", secure=secure), httponly=True, secure=secure)
        return response

    async def _end_session(self, request: Request) -> str:
        """End the session in the request's cookie with its tabs. Return a warning unless all nodes refuse it from now on."""
        if not (session := self._logins.cookie_of(request, "login")):
            return ""
        try:
            return await _warning_of(self._store.client_of(session).logout())
        except Unauthorized:  # It has ended already.
            return ""
        except AriaClusterError as error:
            return t("account.logout_incomplete", reason=translate(error.message))
        finally:
            self._logins.end(session)

    async def _password(self, request: Request) -> Response:
        """Show or process the form that changes the password."""
        if not self._logins.has_password:
            return RedirectResponse(LOCK, 303)
        if request.method == "GET":
            return render(request, "password")
        try:
            form = await _read_form(request)
            password = _new_password(form)
            change = self._store.change_password(password, form.get("current", ""))
            return await self._set_password(request, password, change)
        except AriaClusterError as error:
            return render(request, "password", error.status, **_error_values(error, wrong_password="current"))

    async def _lock(self, request: Request) -> Response:
        """Show or process the form that sets the first password."""
        if self._logins.has_password:
            return RedirectResponse(SETTINGS, 303)
        try:
            return await self._set_first_password(request, await _read_form(request))
        except Unauthorized:  # Somebody else has set a password meanwhile.
            return RedirectResponse(LOGIN, 303)
        except AriaClusterError as error:
            return render(request, "lock", error.status, error=translate(error.message))

    async def _set_first_password(self, request: Request, form: dict[str, str]) -> Response:
        """Set the password if the form was posted with its confirmation. Otherwise, show who keeps access."""
        client, status, problem = self._store.client, 200, {}
        if request.method == "POST" and "confirm" in form:
            try:
                password = _new_password(form)
                return await self._set_password(request, password, client.lock(password, form["confirm"]))
            except AriaClusterError as error:
                status, problem = error.status, _error_values(error)
        plan = await client.lock_plan()
        return render(request, "lock", status, plan=plan, is_https=uses_https(request), **problem)

    async def _set_password(self, request: Request, password: str, change: Awaitable[AccessChangeResource]) -> Response:
        """Await the request `change` that sets the password, end the older logins, and log the visitor in again.

        Raises the request's error. If the password was saved, but not all nodes have confirmed it, the page shows a warning.
        """
        warning = await _warning_of(change)
        await self._logins.recheck()
        settings_page = RedirectResponse(f"{SETTINGS}?saved=password", 303)
        response = render(request, "saved", warning=warning) if warning else settings_page
        # The password is set, so a failed login must not bring the form back with an error.
        with suppress(AriaClusterError):
            self._with_login(request, await self._store.login(password, _browser_of(request)), response)
        return response

    async def _is_logged_in(self, request: Request) -> bool:
        """Return whether the request has an admin's credential. Raises an `AriaClusterError` if the node doesn't answer."""
        try:
            await self._logins.check(request)
        except Unauthorized, Forbidden:
            return False
        return True

    def _way_in(self) -> Literal["link", "password", "code"]:
        """Return the way to log in that the login page offers first."""
        if not self._logins.has_cluster:
            return "link"
        return "password" if self._logins.has_password else "code"

    def _code_of(self, request: Request) -> str:
        """Return the code in the request's cookie; empty if it has no valid one."""
        try:
            return parse_code(self._logins.cookie_of(request, "code"))
        except InvalidInput:
            return ""

    def _with_code(self, request: Request, code: str, response: Response) -> Response:
        """Return the response with the cookie that keeps the browser's code across reloads."""
        secure = uses_https(request)
        name = self._logins.cookie_name("code", secure=secure)
        response.set_cookie(name, code, httponly=True, samesite="strict", secure=secure)
        return response

    def _with_login(self, request: Request, login: SessionResource, response: Response) -> Response:
        """Return the response with the cookie of a new session. It deletes the browser's code, which others may have seen."""
        secure = uses_https(request)
        name = self._logins.cookie_name("login", secure=secure)
        max_age = int((login.expires_at - datetime.now(UTC)).total_seconds())
        response.set_cookie(name, login.session, max_age=max_age, httponly=True, samesite="lax", secure=secure)
        if self._logins.cookie_of(request, "code"):
            response.delete_cookie(self._logins.cookie_name("code", secure=secure), httponly=True, secure=secure)
        return response


def own_path(target: str) -> str:
    """Return the redirect `target` if it is a path on this host, and otherwise `/`. This prevents open redirects.

    Browsers take `//host` and `/\\host` for another host, and ignore tabs and line breaks (WHATWG URL Standard).
    """
    return target if re.fullmatch(r"/(?![/\\])[!-~]*", target) else "/"


def _browser_of(request: Request) -> str:
    """Return the name of the visitor's browser for the list of logins, such as `firefox`."""
    user_agent = request.headers.get("User-Agent", "")
    return next((name for mark, name in BROWSERS.items() if mark in user_agent), "browser")


async def _warning_of(change: Awaitable[AccessChangeResource]) -> str:
    """Await a request that changes access, and return a warning about the nodes that don't enforce it yet, if any.

    Raises the request's error if the change may not have been saved.
    """
    try:
        offline = (await change).offline
    except UnknownOutcome as error:
        if cause_of(error.message) is not Cause.LOCK_UNCONFIRMED:
            raise
        return translate(error.message)
    return t("account.offline_nodes", nodes=", ".join(offline)) if offline else ""


def _error_values(error: AriaClusterError, wrong_password: str = "") -> dict[str, str]:
    """Return the values with which a form shows an error. `wrong_password` is the field of the password that is checked."""
    field = error.field if error.field in ("password", "repeated") else ""
    return {
        "error": translate(error.message),
        "field": wrong_password if isinstance(error, Unauthorized) else field or "",
    }


def _new_password(form: dict[str, str]) -> str:
    """Return the form's new password. Raises `InvalidInput` if its repetition differs."""
    if form.get("password") != form.get("repeated"):
        raise InvalidInput("account.passwords_differ", field="repeated")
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
