"""Shares of a node's resources, so that one client cannot take them all."""

import contextlib
import ipaddress
from collections import Counter
from collections.abc import Iterator

from aiohttp import web

from ariacluster.domain.errors import Overloaded
from ariacluster.messages import message

MAX_STREAMS = 64
"""Event streams and RPC WebSockets of one client. A web app needs one for all its users."""

MAX_BODY_BYTES = 64 * 1024 * 1024
"""Request bodies of one client that are in memory. The largest body has half of that."""

MAX_ALL_BODY_BYTES = 4 * MAX_BODY_BYTES


def client_of(address: str | None) -> str:
    """Return who shares a quota: an IPv4 address or, because a machine can take as many as it likes, an IPv6 network. Empty
    for programs on this machine, such as the web app or a reverse proxy, which have no quota."""
    try:
        found = ipaddress.ip_address((address or "").partition("%")[0])
    except ValueError:
        return ""
    if isinstance(found, ipaddress.IPv6Address):
        if found.ipv4_mapped is None:
            return "" if found.is_loopback else str(ipaddress.ip_network((found, 64), strict=False))
        found = found.ipv4_mapped
    return "" if found.is_loopback else str(found)


class Quota:
    """Amounts in use, by client. `share`: limit for one client; `total`: for all together, 0 for none."""

    def __init__(self, share: int, total: int = 0) -> None:
        self._share = share
        self._total = total
        self._used: Counter[str] = Counter()
        self._sum = 0

    def take(self, client: str, amount: int = 1) -> bool:
        """Add to what the client uses. Return whether that is within the limits; it counts in any case."""
        self._used[client] += amount
        self._sum += amount
        return (not client or self._used[client] <= self._share) and (not self._total or self._sum <= self._total)

    def release(self, client: str, amount: int = 1) -> None:
        self._sum -= amount
        self._used[client] -= amount
        if not self._used[client]:
            del self._used[client]


STREAMS: web.AppKey[Quota] = web.AppKey("streams", Quota)
BODIES: web.AppKey[Quota] = web.AppKey("bodies", Quota)

_BODY_BYTES = web.RequestKey("body_bytes", int)


def add_to(app: web.Application) -> None:
    app[STREAMS] = Quota(MAX_STREAMS)
    app[BODIES] = Quota(MAX_BODY_BYTES, MAX_ALL_BODY_BYTES)


@contextlib.contextmanager
def stream_of(request: web.Request) -> Iterator[None]:
    """Count a stream while the block runs. Raises `Overloaded`."""
    client, quota = client_of(request.remote), request.app[STREAMS]
    try:
        if not quota.take(client):
            raise Overloaded(message("request.many_streams", n=MAX_STREAMS))
        yield
    finally:
        quota.release(client)


def take_body(request: web.Request, length: int) -> None:
    """Count received bytes until `release_body`. Raises `Overloaded`."""
    request[_BODY_BYTES] = request.get(_BODY_BYTES, 0) + length
    if not request.app[BODIES].take(client_of(request.remote), length):
        raise Overloaded("request.overloaded")


def release_body(request: web.Request) -> None:
    """Call this when the request has been handled."""
    if length := request.pop(_BODY_BYTES, 0):
        request.app[BODIES].release(client_of(request.remote), length)
