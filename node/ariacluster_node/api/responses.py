"""Build JSON responses, problem documents and paging headers."""

from collections.abc import Mapping

import msgspec
from aiohttp import web

from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol import routes as paths
from ariacluster.protocol.problems import CONTENT_TYPE, problem_of
from ariacluster_node.api.services import Services


def error_response(error: AriaClusterError) -> web.Response:
    headers = {401: {"WWW-Authenticate": "Bearer"}, 503: {"Retry-After": "1"}}.get(error.status)
    body = msgspec.json.encode(problem_of(error))
    return web.Response(body=body, status=error.status, content_type=CONTENT_TYPE, headers=headers)


def json_response(value: object, *, status: int = 200, headers: dict[str, str] | None = None) -> web.Response:
    """Return a response with `value` as JSON."""
    return web.Response(
        body=msgspec.json.encode(value), status=status, content_type="application/json", headers=headers
    )


def read_response(services: Services, value: object, headers: Mapping[str, str] | None = None) -> web.Response:
    """Return a response from this node's copy, with a header that says whether it may be stale."""
    stale = services.possibly_stale or services.replica.stale
    return json_response(value, headers={**(headers or {}), paths.STALE: "true" if stale else "false"})


def paging_headers(request: web.Request, total: int, cursor: str | None) -> dict[str, str]:
    """Return the headers of a page: the total count and the link to the next page (RFC 8288)."""
    headers = {"X-Total-Count": str(total)}
    if cursor is not None:
        next_page = request.rel_url.without_query_params("offset").update_query(cursor=cursor)
        headers["Link"] = f'<{next_page}>; rel="next"'
    return headers
