"""Recognize the local user: the user who runs the node, at its machine. That user needs no token until a password is set."""

from weakref import WeakKeyDictionary

from aiohttp import HttpVersion11, web

from ariacluster.protocol import host_check
from ariacluster.protocol import routes as paths
from ariacluster_node.system.locality import Locality

FOR_OTHERS = ("Forwarded", "Via", "X-Real-IP", paths.OUTGOING)
"""The headers of a request that is made for somebody else, besides those that begin with `X-Forwarded-`."""

_by_connection: WeakKeyDictionary[object, bool] = WeakKeyDictionary()
"""Whether the local user has opened a connection, by the task that serves it."""


async def is_local_user(request: web.Request, locality: Locality, *, is_allowed_page: bool = False) -> bool:
    """Return whether the local user sends the request, and neither a proxy nor a website does so for somebody else.

    `is_allowed_page` says that the request comes from a website which the node's settings trust.
    """
    if _is_forwarded(request) or (_is_from_website(request) and not is_allowed_page):
        return False
    if request.task not in _by_connection:
        remote, local = request.get_extra_info("peername"), request.get_extra_info("sockname")
        _by_connection[request.task] = bool(remote and local) and await locality.is_local_user(remote, local)
    return _by_connection[request.task]


def _is_forwarded(request: web.Request) -> bool:
    """Return whether the request was meant for another host name, as with DNS rebinding, or has passed a proxy."""
    headers = request.headers
    # An nginx without further settings adds no header and sends its target as `Host`, but it speaks HTTP/1.0.
    if request.version != HttpVersion11 or headers.get("Host", "") not in host_check.LOCALHOST_NAMES:
        return True
    return any(name in headers for name in FOR_OTHERS) or any(
        name.lower().startswith("x-forwarded-") for name in headers
    )


def _is_from_website(request: web.Request) -> bool:
    """Return whether a page of another origin may have caused the request, except by a link that the user has followed."""
    headers = request.headers
    # A plain GET of aria2's RPC can change things, and any link can cause one.
    if request.path == paths.JSON_RPC and request.method in ("GET", "HEAD") and "Sec-WebSocket-Key" not in headers:
        return True
    if origin := headers.get("Origin"):
        is_extension = origin.partition("://")[0] in host_check.EXTENSIONS
        return not (is_extension or host_check.same_origin(origin, headers["Host"]))
    if headers.get("Sec-Fetch-Site", "none") in ("none", "same-origin"):
        return False
    return not (request.method == "GET" and headers.get("Sec-Fetch-Dest") == "document")
