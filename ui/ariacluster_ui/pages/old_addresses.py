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
"""The new address by the old path. The query of a request is kept."""


def add_routes() -> None:
    for path in MOVED:
        app.add_api_route(path, _redirect)


async def _redirect(request: Request) -> RedirectResponse:
    """NiceGUI adds the prefix of a reverse proxy to the address."""
    values = {name: quote(value, safe="") for name, value in request.path_params.items()}
    address = MOVED[request.scope["route"].path].format_map(values)
    if query := request.url.query:
        address += ("&" if "?" in address else "?") + query
    return RedirectResponse(address)
