"""Build JSON responses, problem documents, error pages and paging headers."""

from collections.abc import Callable, Mapping
from html import escape

import msgspec
from aiohttp import web

from ariacluster.domain.errors import AriaClusterError
from ariacluster.messages import choose_language, to_text
from ariacluster.protocol import routes as paths
from ariacluster.protocol.browser_headers import SECURITY_HEADERS
from ariacluster.protocol.error_documents import CONTENT_TYPE, problem_of
from ariacluster_node.api.services import SERVICES, SYNC_FAILED

ERROR_FORMS = web.AppKey("error_forms", dict[str, Callable[[AriaClusterError], web.Response]])
"""By the prefix of a path: the function that writes its errors, if its clients expect no problem document."""

_ERROR_PAGE = """<!doctype html>
<html lang="{language}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>{heading}</title>
<main style="max-width: 28rem; margin: 25vh auto 0; padding: 1rem; font: 1rem/1.5 system-ui; overflow-wrap: anywhere">
<h1 style="font-size: 1.4rem">{heading}</h1>
<p>{text}</p>
</main>
"""

_ERROR_PAGE_POLICY = f"{SECURITY_HEADERS['Content-Security-Policy']}; style-src 'unsafe-inline'"


def error_response(error: AriaClusterError) -> web.Response:
    """Return an error as a problem document (RFC 9457) with the error's HTTP status."""
    headers = {401: {"WWW-Authenticate": "Bearer"}, 503: {"Retry-After": "1"}}.get(error.status)
    body = msgspec.json.encode(problem_of(error))
    return web.Response(body=body, status=error.status, content_type=CONTENT_TYPE, headers=headers)


def share_error_page(request: web.Request, error: AriaClusterError) -> web.Response:
    """Return a page that says, in the browser's language, why a share link doesn't work."""
    language = choose_language("", request.headers.get("Accept-Language", ""))
    heading = escape(to_text("file_error.heading", language))
    text = escape(to_text(error.message, language))
    return web.Response(
        text=_ERROR_PAGE.format(language=language, heading=heading, text=text),
        status=error.status,
        content_type="text/html",
        headers={"Content-Security-Policy": _ERROR_PAGE_POLICY},
    )


def json_response(value: object, *, status: int = 200, headers: dict[str, str] | None = None) -> web.Response:
    """Return a response with `value` as JSON."""
    return web.Response(
        body=msgspec.json.encode(value), status=status, content_type="application/json", headers=headers
    )


def read_response(request: web.Request, value: object, headers: Mapping[str, str] | None = None) -> web.Response:
    """Return a value from this node's copy of the state as JSON, with a header that says whether it may be stale."""
    stale = request.get(SYNC_FAILED) or request.app[SERVICES].replica.stale
    return json_response(value, headers={**(headers or {}), paths.STALE: "true" if stale else "false"})


def paging_headers(request: web.Request, total: int, cursor: str | None) -> dict[str, str]:
    """Return the headers of a page: the total count and the link to the next page (RFC 8288)."""
    headers = {"X-Total-Count": str(total)}
    if cursor is not None:
        next_page = request.rel_url.without_query_params("offset").update_query(cursor=cursor)
        headers["Link"] = f'<{next_page}>; rel="next"'
    return headers
