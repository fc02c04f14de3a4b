"""Pages without NiceGUI, from the templates in `static/html`. They need no WebSocket, and keep nothing in memory."""

from typing import Any

from jinja2 import DictLoader, Environment
from starlette.requests import HTTPConnection
from starlette.responses import HTMLResponse, PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from ariacluster_ui import assets, i18n

HEADERS = {"Referrer-Policy": "same-origin"}
"""The extra headers of these pages.

With our default policy, `no-referrer`, browsers would send a form with `Origin: null`, which the Origin check rejects.
"""

_templates = Environment(
    loader=DictLoader({path.name: path.read_text("utf-8") for path in (assets.STATIC / "html").iterdir()}),
    autoescape=True,
)


def render(request: HTTPConnection, name: str, status: int = 200, /, **values: Any) -> HTMLResponse:
    """Return the page of the template `static/html/NAME.html`, filled with the values.

    The value `error` is a sentence that appears below the heading, or below the password field that `field` names.
    """
    language = i18n.language.get()
    page = _templates.get_template(f"{name}.html").render(
        values, t=i18n.t, texts=i18n.TEXTS[language], language=language, assets=assets, prefix=prefix_of(request)
    )
    return HTMLResponse(page, status, HEADERS)


def refuse(reason: str, status: int) -> ASGIApp:
    """Return an ASGI app that refuses a request: it answers HTTP with the reason as text, and closes a WebSocket."""

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "websocket":
            await send({"type": "websocket.close", "code": 1008})
        else:
            headers = {"WWW-Authenticate": "Bearer"} if status == 401 else None
            await PlainTextResponse(f"{reason}\n", status, headers)(scope, receive, send)

    return answer


def prefix_of(request: HTTPConnection) -> str:
    """Return the path below which a reverse proxy serves the web app for this request, or an empty string."""
    return assets.path_prefix(request.headers, request.scope.get("root_path", ""))
