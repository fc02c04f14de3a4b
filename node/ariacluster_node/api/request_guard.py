"""Reject requests from public addresses, with an unknown `Host` (DNS rebinding), and from other websites (CSRF).

The pages in the node's setting `allow_origin` may use the hub mirror (CORS), and nothing else of the API.
See also `protocol.host_check`, and `request_parsing.parse_body`, which accepts only JSON.
"""

from collections.abc import Iterable

import structlog
from aiohttp import web

from ariacluster.domain.errors import Forbidden, InvalidInput, NotFound, UnsupportedMediaType
from ariacluster.messages import to_text
from ariacluster.protocol import host_check
from ariacluster.protocol.allowed_networks import Admission
from ariacluster.protocol.routes import HUB_MIRROR, JSON_RPC, OUTGOING, XML_RPC

log = structlog.get_logger()

WEBSOCKET_HEADERS = ("Upgrade", "Connection", "Sec-WebSocket-Key", "Sec-WebSocket-Version")
"""The headers of a WebSocket handshake. They must be ASCII, or aiohttp fails with an internal error."""

SAFE_METHODS = frozenset({"GET", "HEAD"})

PREFLIGHT_MAX_AGE_S = 600
"""How long a browser may remember the answer to a preflight. The request itself is checked each time."""


class RequestGuard:
    """Checks the network, port, `Host` and `Origin` of each request before its handler runs.

    `hosts` has the names of this machine, and `admission` the networks to accept requests from. Pages of
    `allowed_origins` may use the hub mirror.
    """

    def __init__(
        self,
        hosts: host_check.KnownHosts | None = None,
        admission: Admission | None = None,
        *,
        rpc_port: int = 0,
        has_rpc_secret: bool = False,
        allowed_origins: Iterable[str] = (),
    ) -> None:
        self._hosts = hosts or host_check.KnownHosts()
        self._admission = admission or Admission()
        self._allowed_origins = frozenset(map(host_check.parse_origin, allowed_origins)) - {""}
        self.rpc_port = rpc_port
        """The port that serves only aria2's RPC; 0 for none."""
        self.has_rpc_secret = has_rpc_secret
        """Whether each RPC call needs a token or the secret of the node's settings, even the local user's."""

    def check(self, request: web.Request) -> None:
        """Raise an error if the request must not reach its handler.

        That is `Forbidden` for a foreign network, host or origin, and `NotFound` for a non-RPC path on the RPC's port. Invalid
        headers raise `InvalidInput`, and a compressed body `UnsupportedMediaType`.
        """
        is_rpc = request.path in (JSON_RPC, XML_RPC)
        self._check_network(request)
        if not is_rpc:
            self._check_port(request)
        self._check_origin(request, is_rpc=is_rpc)
        for name in WEBSOCKET_HEADERS:
            if not request.headers.get(name, "").isascii():
                raise InvalidInput("request.not_ascii", field=name)
        if request.headers.get("Content-Encoding", "identity").lower() != "identity":
            raise UnsupportedMediaType("request.compressed", field="Content-Encoding")

    def is_from_allowed_page(self, request: web.Request) -> bool:
        """Return whether the request is for the hub mirror, and comes from a page that may use it."""
        return _is_below_hub_mirror(request) and request.headers.get("Origin") in self._allowed_origins

    def _check_network(self, request: web.Request) -> None:
        if request.remote and (reason := self._admission.refusal(request.remote)):
            if self._admission.should_log():
                log.warning("request refused", address=request.remote, path=request.path, reason=to_text(reason))
            raise Forbidden(reason)

    def _check_port(self, request: web.Request) -> None:
        """Raise `NotFound` if the request has come to the port that serves only aria2's RPC."""
        # A connection that the client has already closed has no address, and may have come to either port.
        address = request.get_extra_info("sockname")
        if self.rpc_port and (not address or address[1] == self.rpc_port):
            raise NotFound("request.path", path=request.path)

    def _check_origin(self, request: web.Request, *, is_rpc: bool) -> None:
        """Raise `Forbidden` if another website, or a download of a node, may have caused the request."""
        if OUTGOING in request.headers and (request.method not in SAFE_METHODS or "Origin" in request.headers):
            raise Forbidden("security.outgoing", field=OUTGOING)
        # An RPC call needs a secret unless the local user makes it, whose check includes these headers. So its client may be
        # any website, and may use any name, such as that of a container.
        host = self._host(request, may_be_unknown=is_rpc)
        fetch_site = request.headers.get("Sec-Fetch-Site", "none")
        if origins := request.headers.getall("Origin", []):
            is_trusted = is_rpc or self.is_from_allowed_page(request)
            if len(origins) > 1 or not (is_trusted or (host is not None and host_check.same_origin(origins[0], host))):
                raise _foreign_origin_error(request)
        elif request.method not in SAFE_METHODS and fetch_site not in ("none", "same-origin"):
            raise Forbidden("security.foreign_origin", field="Sec-Fetch-Site")

    def _host(self, request: web.Request, *, may_be_unknown: bool) -> str | None:
        """Return the checked `Host` header, or None if there is none; browsers always send one."""
        hosts = request.headers.getall("Host", [])
        if not hosts:
            return None
        if len(hosts) > 1:
            raise InvalidInput("request.several_hosts", field="Host")
        if hosts[0] not in self._hosts and not may_be_unknown:
            name = host_check.strip_port(hosts[0])[:80]
            raise Forbidden("request.host", name=repr(name), field="Host")
        return hosts[0]


GUARD: web.AppKey[RequestGuard] = web.AppKey("guard", RequestGuard)


def may_start_download(request: web.Request) -> bool:
    """Return whether a request to the hub mirror comes from a program or an allowed page, and not from just any website.

    An `<img>` or a `no-cors` request has no `Origin`, and over plain HTTP no `Sec-Fetch-Site` either. Then only `User-Agent`
    shows the browser, and a page can't change that header in such a request. Every browser names its engine there, as `Gecko`
    or `like Gecko`. The prefix `Mozilla/5.0` proves nothing, because PowerShell, Qt and others send it, too.
    """
    # Node's `fetch` sends `Sec-Fetch-Mode`, but only browsers send `Sec-Fetch-Site`.
    is_browser = "Sec-Fetch-Site" in request.headers or "Gecko" in request.headers.get("User-Agent", "")
    return not is_browser or request.app[GUARD].is_from_allowed_page(request)


def preflight_response(request: web.Request) -> web.Response:
    """Return the answer to the CORS preflight of an allowed page."""
    headers = {
        "Access-Control-Allow-Methods": "GET, HEAD, POST",
        "Access-Control-Allow-Headers": request.headers.get("Access-Control-Request-Headers", "*"),
        # Chromium asks for this before a public page may call a private address (Private Network Access).
        "Access-Control-Allow-Private-Network": "true",
        "Access-Control-Max-Age": str(PREFLIGHT_MAX_AGE_S),
    }
    return web.Response(status=204, headers=headers)


async def add_cors_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Let an allowed page read the hub mirror's response with all its headers, even if it is an error."""
    if _is_below_hub_mirror(request):
        response.headers.add("Vary", "Origin")
    if request.app[GUARD].is_from_allowed_page(request):
        response.headers["Access-Control-Expose-Headers"] = ", ".join(response.headers)
        response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]


def _is_below_hub_mirror(request: web.Request) -> bool:
    return request.path.startswith(f"{HUB_MIRROR}/")


def _foreign_origin_error(request: web.Request) -> Forbidden:
    """Return the refusal of another website's request. It names `--allow-origin` if that setting would help."""
    origin = host_check.parse_origin(request.headers["Origin"])
    if origin and _is_below_hub_mirror(request):
        return Forbidden("security.origin_not_allowed", origin=origin, field="Origin")
    return Forbidden("security.foreign_origin", field="Origin")
