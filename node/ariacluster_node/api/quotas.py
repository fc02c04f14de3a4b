"""Shares of a node's resources, so that one client cannot take them all."""

from contextlib import AbstractContextManager

from aiohttp import web

from ariacluster.domain.errors import Overloaded
from ariacluster.messages import message
from ariacluster.protocol.quotas import ConcurrencyLimit, Quota

MAX_STREAMS = 64
"""Event streams and RPC WebSockets of one client. A web app needs one for all its users."""

MAX_BODY_BYTES = 64 * 1024 * 1024
"""Request and response bodies of one client that are in memory. The largest body has half of that."""

MAX_ALL_BODY_BYTES = 4 * MAX_BODY_BYTES

SMALL_RESPONSE_BYTES = 128 * 1024
"""Smaller responses are not counted: the limit of connections is enough for them."""

MAX_RELAYS = 160
"""Requests of one client that wait for another node. A web app needs them for all its users."""

MAX_ALL_RELAYS = 256
"""The other node counts them as ours, and we must keep some of our 300 connections for heartbeats and copies."""

MAX_CONCURRENT_BATCHES = 3
"""Batches, imports and bulk actions of one client; further ones wait. 30 kB may take 10 MB and half a second."""

MAX_THREADS = 1
"""Threads that parse for one client; further work waits. All disk access needs the same few threads."""

STREAMS: web.AppKey[Quota] = web.AppKey("streams", Quota)
BODIES: web.AppKey[Quota] = web.AppKey("bodies", Quota)
RELAYS: web.AppKey[Quota] = web.AppKey("relays", Quota)
BATCHES: web.AppKey[ConcurrencyLimit] = web.AppKey("batches", ConcurrencyLimit)
THREADS: web.AppKey[ConcurrencyLimit] = web.AppKey("threads", ConcurrencyLimit)

_BODY_BYTES = web.RequestKey("body_bytes", int)


def add_to(app: web.Application) -> None:
    app[STREAMS] = Quota(MAX_STREAMS)
    app[BODIES] = Quota(MAX_BODY_BYTES, MAX_ALL_BODY_BYTES)
    app[RELAYS] = Quota(MAX_RELAYS, MAX_ALL_RELAYS)
    app[BATCHES] = ConcurrencyLimit(MAX_CONCURRENT_BATCHES)
    app[THREADS] = ConcurrencyLimit(MAX_THREADS)


def stream_of(request: web.Request) -> AbstractContextManager[None]:
    """Count a stream while the block runs. Raises `Overloaded`."""
    return request.app[STREAMS].holding(request.remote, message("request.many_streams", n=MAX_STREAMS))


def relay_of(request: web.Request) -> AbstractContextManager[None]:
    """Count a request that may be passed on to another node while the block runs. Raises `Overloaded`."""
    return request.app[RELAYS].holding(request.remote, "request.many_requests")


def take_body(request: web.Request, length: int) -> None:
    """Count received bytes until `release_body`. Raises `Overloaded`."""
    request[_BODY_BYTES] = request.get(_BODY_BYTES, 0) + length
    if not request.app[BODIES].take(request.remote, length):
        raise Overloaded("request.overloaded")


async def send_counted(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Send a large response now, so that it counts until the client has read it. Raises `Overloaded`, but never for a request
    that has changed something."""
    if not response.prepared and (length := response.content_length or 0) > SMALL_RESPONSE_BYTES:
        is_refused = not request.app[BODIES].take(request.remote, length) and request.method == "GET"
        try:
            if is_refused:
                raise Overloaded("request.overloaded")
            await send_now(request, response)
        finally:
            request.app[BODIES].release(request.remote, length)
    return response


async def send_now(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Send a response before its handler returns, and wait until the client has read it."""
    await response.prepare(request)
    await response.write_eof()
    if isinstance(response, web.Response):
        response.body = None  # aiohttp keeps the last response of an idle connection
    return response


def release_body(request: web.Request) -> None:
    """Call this when the request has been handled."""
    if length := request.pop(_BODY_BYTES, 0):
        request.app[BODIES].release(request.remote, length)
