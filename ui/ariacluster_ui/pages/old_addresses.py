"""Redirects from the addresses that pages had in earlier versions, so that bookmarks still work."""

from urllib.parse import quote

from nicegui import app
from starlette.requests import Request
from starlette.responses import RedirectResponse

MOVED = {
    "/tasks": "/downloads",
    "/tasks/{ref}": "/downloads/{ref}",
    "/files": "/downloads?show=completed",
    "/statistics": "/",
    "/connect": "/settings?focus=programs",
}
"""The new address of each page that has moved, by its old path."""


def add_routes() -> None:
    """Add a redirect for each path in `MOVED`."""
    for path in MOVED:
        app.add_api_route(path, _redirect)


async def _redirect(request: Request) -> RedirectResponse:
    """Redirect to a page's new address, with the request's query. NiceGUI adds the prefix of a reverse proxy."""
    values = {name: quote(value, safe="") for name, value in request.path_params.items()}
    address = MOVED[request.scope["route"].path].format_map(values)
    if query := request.url.query:
        address += ("&" if "?" in address else "?") + query
    return RedirectResponse(address)
