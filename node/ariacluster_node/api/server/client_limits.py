"""Run the HTTP server so that no client can take all connections, memory, streams or threads.

`ConnectionLimiter` guards the sockets: it drops clients that open too many, send no request or don't read their response.
TLS begins inside these limits, so a connection counts as silent during its handshake.
The quotas in the application guard the work of the handlers: they answer with `Overloaded`, or make the request wait.

A stranger may have the address of a user, through a reverse proxy or a browser. So a request is anonymous until
`set_authorized`: its connection is closed first at a limit, and its bodies and threads are counted separately.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from functools import partial
from typing import NamedTuple

from aiohttp import StreamReader, WSMessage, web

from ariacluster.domain.errors import Overloaded
from ariacluster.host.processes import file_limit
from ariacluster.messages import message
from ariacluster.protocol.address_quotas import ConcurrencyLimit, Quota, oldest_of_greediest
from ariacluster.protocol.allowed_networks import is_this_machine
from ariacluster_node.api.server.https import HttpsProtocol, ServerCertificate
from ariacluster_node.api.server.tls_transport import HANDSHAKE_RECORD, TlsTransport
from ariacluster_node.links.call_backs import CallBacks
from ariacluster_node.links.messages import TICKET_BYTES, TICKET_PREFIX
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.system.accepting import ProtocolServer

MAX_CONNECTIONS = 1_500
"""Limit of open connections. Files and the node's other sockets need file descriptors, too."""

MAX_CLIENT_CONNECTIONS = 300
"""The most open connections of one client. Browsers open about six."""

MAX_SILENT_CONNECTIONS = 256
"""The most connections that have sent no request yet.

Honest clients send one at once. Above the limit, the client with the most such connections loses its oldest.
"""

MAX_HEADER_BYTES = 32 * 1024
"""The size limit of one header. A browser also sends the cookies of all other programs on the host, whatever their port."""

MAX_HEADERS = 64
"""The most headers of one request. A browser behind a reverse proxy sends about 30."""

REQUEST_TIMEOUT_S = 10.0
"""Time limit for the TLS handshake and the headers of the first request."""

WRITE_TIMEOUT_S = 30.0
"""Time after which a client that reads nothing of its response is disconnected."""

KEEPALIVE_S = 60.0
"""Time for which an idle connection stays open for another request."""

UNUSED_S = 5.0
"""The idle time after which a client at its limit loses an old connection to make room for its new one.

Before that time, a request may be on its way.
"""

SWEEP_INTERVAL_S = 2.0
"""Interval at which the time limits are checked."""

SMALL_INPUT_BYTES = 64 * 1024
"""The buffered input that any connection may hold, even if other connections have used up the memory quota."""

FRAMING_BYTES = 64
"""The bytes subtracted from a connection's buffered input per message and per sweep, for input that no handler sees.

Examples are line ends, frame headers and pings.
"""

BACKLOG = 512

MAX_STREAMS = 64
"""The most event streams and RPC WebSockets of one client. A web app needs one for all its users."""

MAX_CLIENT_BODY_BYTES = 64 * 1024 * 1024
"""The most bytes of request and response bodies that one client may have in memory: twice the largest body."""

MAX_ALL_BODY_BYTES = 4 * MAX_CLIENT_BODY_BYTES

SMALL_RESPONSE_BYTES = 128 * 1024
"""The size up to which a response doesn't count against the memory quota. The limit of connections is enough for those."""

MAX_FORWARDED_REQUESTS = 160
"""The most requests of one client that wait for another node. A web app needs them for all its users."""

MAX_ALL_FORWARDED_REQUESTS = 256
"""The most requests of all clients together that wait for another node.

That node counts them all as one client, so this leaves some of `MAX_CLIENT_CONNECTIONS` for status reports and copies.
"""

MAX_CONCURRENT_BATCHES = 3
"""The most batches, imports and bulk actions that one client runs at a time; further ones wait.

A body of 30 kB may take 10 MB of memory and half a second.
"""

MAX_THREADS = 1
"""The most threads that parse input for one client. Further work waits, because disk access needs the same few threads."""

STREAMS = web.AppKey("streams", Quota)
BODIES = web.AppKey("bodies", Quota)
FORWARDED_REQUESTS = web.AppKey("forwarded_requests", Quota)
BATCHES = web.AppKey("batches", ConcurrencyLimit)
LISTINGS = web.AppKey("listings", ConcurrencyLimit)
THREADS = web.AppKey("threads", ConcurrencyLimit)
ANONYMOUS_BODIES = web.AppKey("anonymous_bodies", Quota)
ANONYMOUS_THREADS = web.AppKey("anonymous_threads", ConcurrencyLimit)

_AUTHORIZED = web.RequestKey("authorized", bool)
_BODY_BYTES: web.RequestKey[Counter[Quota]] = web.RequestKey("body_bytes")
_CONNECTION: web.RequestKey[Connection] = web.RequestKey("connection")


class Listener(NamedTuple):
    """A listening socket, with at most one kind of TLS."""

    socket: socket.socket
    certificate: ServerCertificate | None = None
    """If set, the socket serves only HTTPS with this certificate, and no client counts as a member."""
    peer_tls: PeerTls | None = None
    """If set, the socket serves plain HTTP to clients, and mutual TLS to other nodes."""
    call_backs: CallBacks | None = None
    """If set besides `peer_tls`, the socket also takes call backs, and this server answers on those that the node makes."""


@asynccontextmanager
async def running_server(
    application: web.Application, *listeners: Listener | socket.socket, share: float = 1.0
) -> AsyncIterator[ConnectionLimiter]:
    """Serve the application on `listeners` while the block runs. A bare socket serves only plain HTTP.

    `share` scales the limit of connections. At the end, event streams are closed, and requests in progress have two seconds
    to finish.
    """
    runner = web.AppRunner(
        application,
        access_log=None,
        handler_cancellation=True,
        shutdown_timeout=2.0,
        keepalive_timeout=KEEPALIVE_S,
        max_field_size=MAX_HEADER_BYTES,
        max_headers=MAX_HEADERS,
        # Never decompress a request's body, because a small one could expand to any size.
        auto_decompress=False,
    )
    await runner.setup()
    assert runner.server is not None
    limiter, loop = ConnectionLimiter(runner.server, share), asyncio.get_running_loop()

    def on_members_changed() -> None:
        loop.call_soon_threadsafe(limiter.close_removed)

    async with AsyncExitStack() as stack:
        stack.push_async_callback(runner.cleanup)
        # aiohttp learns of a connection only at its first byte, so we must close those that have sent nothing.
        stack.callback(limiter.close_silent)
        for given in listeners:
            listener = given if isinstance(given, Listener) else Listener(given)
            listener.socket.listen(BACKLOG)
            stack.push_async_callback(ProtocolServer(listener.socket, partial(limiter, listener)).stop)
            if listener.peer_tls is not None:
                stack.callback(listener.peer_tls.watch(on_members_changed))
            if listener.call_backs is not None:
                listener.call_backs.serve = partial(limiter.serve_call_back, listener)
        stack.callback(asyncio.create_task(limiter.sweep()).cancel)
        yield limiter


def uses_peer_tls(request: web.Request) -> bool:
    """Return whether the request came over the TLS between nodes, with or without a certificate."""
    return _CONNECTION in request and request[_CONNECTION].uses_peer_tls


def member_of(request: web.Request) -> str | None:
    """Return the id of the node whose certificate the request came with, if that node is a member now."""
    return request[_CONNECTION].member if _CONNECTION in request else None


def set_authorized(request: web.Request, authorized: bool) -> None:
    """Record whether the sender has shown a valid credential, or needs none."""
    request[_AUTHORIZED] = authorized
    if _CONNECTION in request:
        request[_CONNECTION].is_authorized = authorized


def is_authorized(request: web.Request) -> bool:
    """Return whether `set_authorized` has recorded that the sender has a valid credential, or needs none."""
    return _AUTHORIZED in request and request[_AUTHORIZED]


# -- quotas of the handlers ----------------------------------------------------------------------------------------


def add_to(app: web.Application) -> None:
    """Create the application's quotas for streams, bodies, forwarded requests, batches and threads."""
    app[STREAMS] = Quota(MAX_STREAMS)
    app[BODIES] = Quota(MAX_CLIENT_BODY_BYTES, MAX_ALL_BODY_BYTES)
    app[FORWARDED_REQUESTS] = Quota(MAX_FORWARDED_REQUESTS, MAX_ALL_FORWARDED_REQUESTS)
    app[LISTINGS] = ConcurrencyLimit(MAX_CONCURRENT_BATCHES)
    app[BATCHES] = ConcurrencyLimit(MAX_CONCURRENT_BATCHES)
    app[THREADS] = ConcurrencyLimit(MAX_THREADS)
    app[ANONYMOUS_BODIES] = Quota(MAX_CLIENT_BODY_BYTES, 2 * MAX_CLIENT_BODY_BYTES)
    app[ANONYMOUS_THREADS] = ConcurrencyLimit(MAX_THREADS)


def thread_of(request: web.Request) -> AbstractAsyncContextManager[None]:
    """Return a context manager that waits until the request's client may use a thread, and holds that slot."""
    return request.app[THREADS if is_authorized(request) else ANONYMOUS_THREADS].slot_for(request.remote)


def _body_quota(request: web.Request) -> Quota:
    return request.app[BODIES if is_authorized(request) else ANONYMOUS_BODIES]


def stream_of(request: web.Request) -> AbstractContextManager[None]:
    """Return a context manager that counts one open stream for the request's client. Raises `Overloaded` at the limit."""
    return request.app[STREAMS].holding(request.remote, message("request.many_streams", n=MAX_STREAMS))


def forwarding(request: web.Request) -> AbstractContextManager[None]:
    """Return a context manager that counts a request that may wait for another node. Raises `Overloaded` at the limit."""
    return request.app[FORWARDED_REQUESTS].holding(request.remote, "request.many_requests")


def take_body(request: web.Request, length: int) -> None:
    """Count received bytes against the client's memory quota until `release_body`. Raises `Overloaded` at the limit."""
    quota, taken = _body_quota(request), request.setdefault(_BODY_BYTES, Counter())
    taken[quota] += length
    # A small anonymous body is read even above the quota. Logins and RPC calls have their credential in the body, and strangers
    # at the same address must not be able to block them.
    is_exempt = not is_authorized(request) and taken[quota] <= SMALL_INPUT_BYTES
    if not quota.take(request.remote, length) and not is_exempt:
        raise Overloaded("request.overloaded")


async def send_counted(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Send a large response at once, and count it against the client's memory quota until the client has read it.

    Raises `Overloaded` at the limit, but only for a GET: the client of a write must learn its result.
    """
    if not response.prepared and (length := response.content_length or 0) > SMALL_RESPONSE_BYTES:
        quota = _body_quota(request)
        fits = quota.take(request.remote, length)
        try:
            if not fits and request.method == "GET":
                raise Overloaded("request.overloaded")
            await send_now(request, response)
        finally:
            quota.release(request.remote, length)
    return response


async def send_now(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Send a response before its handler returns, and wait until the client has read it."""
    await response.prepare(request)
    await response.write_eof()
    if isinstance(response, web.Response):
        # Free the body, because aiohttp keeps the last response of an idle connection in memory.
        response.body = None
    return response


def release_body(request: web.Request) -> None:
    """Give back what `take_body` has counted, once the request has been handled."""
    for quota, length in request.pop(_BODY_BYTES, {}).items():
        quota.release(request.remote, length)


async def messages(request: web.Request, socket: web.WebSocketResponse) -> AsyncGenerator[WSMessage]:
    """Yield the messages of a WebSocket. Each counts against its client's share until it has been handled."""
    connection = request.get(_CONNECTION)
    # Receiving can fail with a write error, because aiohttp answers pings meanwhile, and the client may be gone.
    with suppress(ConnectionError):
        async for received in socket:
            data = received.data.encode() if isinstance(received.data, str) else received.data
            length = len(data) if isinstance(data, bytes) else 0
            del data
            yield received
            # Drop the reference, so that an idle socket doesn't keep its last message in memory.
            del received
            if connection is not None:
                connection.count(-length - FRAMING_BYTES)


def take_over(request: web.Request) -> asyncio.StreamReader:
    """Take a connection away from aiohttp, and return a reader for all bytes that the client sends from now on.

    The connection pauses while nobody reads from it.
    """
    if request.transport is None:
        raise ConnectionResetError
    reader = request[_CONNECTION].tunnel = asyncio.StreamReader()
    reader.set_transport(request.transport)
    return reader


# -- connections ---------------------------------------------------------------------------------------------------


class Connection(asyncio.Protocol):
    """One client's connection: it passes the input to aiohttp, decrypted if necessary, and keeps the limiter informed."""

    def __init__(
        self, limiter: ConnectionLimiter, handler: web.RequestHandler, listener: Listener, called: str = ""
    ) -> None:
        self._called = called
        """If this node has opened the connection as a call back: the id of the member that has asked for it."""
        self._ticket = b""
        """The bytes that have arrived of another node's call back, beginning with `TICKET_PREFIX`."""
        self._limiter = limiter
        self._listener = listener
        self._handler = handler
        self._transport: asyncio.Transport | None = None
        self._tls: TlsTransport | None = None
        self._has_begun = False
        self.opened_at = self.used_at = self._stuck_since = asyncio.get_running_loop().time()
        self._buffered = 0
        self.address = ""
        self.is_authorized = False
        """Whether the latest request had a valid credential.

        That can change, because a proxy shares one connection among visitors.
        """
        self.requests = 0
        """The number of requests in progress."""
        self.held = 0
        """The received bytes that aiohttp keeps in memory: headers, pipelined requests and parts of WebSocket messages.

        Bodies are counted by `take_body` instead.
        """
        self.tunnel: asyncio.StreamReader | None = None
        """The reader that gets the input instead of aiohttp, after `take_over`."""
        self._body: StreamReader | None = None
        self._body_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self.address = (transport.get_extra_info("peername") or ("",))[0]
        self._limiter.opened(self._handler, self)

    def data_received(self, data: bytes) -> None:
        if not self._has_begun:
            if self._listener.call_backs and (self._ticket or data.startswith(TICKET_PREFIX)):
                self._read_ticket(data, self._listener.call_backs)
                return
            self._begin(data)
        if self._tls is not None:
            data = self._tls.decrypt(data)
        if data and self._called and self.member != self._called:
            # A call back has passed this machine's firewall, so a stranger who has caught it must get nothing.
            self.abort()
        elif self.tunnel is not None:
            self.tunnel.feed_data(data)
        elif data:
            self._handler.data_received(data)
            self.count(len(data))

    def _read_ticket(self, data: bytes, call_backs: CallBacks) -> None:
        """Collect the ticket of a call back, and then give the connection away. Until then, it counts as silent."""
        assert self._transport is not None
        self._ticket += data
        if len(ticket := self._ticket.removeprefix(TICKET_PREFIX)) >= TICKET_BYTES:
            self._limiter.closed(self._handler)
            call_backs.accept(ticket, self._transport)

    def _begin(self, data: bytes) -> None:
        """Choose between TLS and plain HTTP by the client's first bytes."""
        assert self._transport is not None
        peer_tls = self._listener.peer_tls
        if peer_tls is not None and data.startswith(HANDSHAKE_RECORD):
            self._tls = TlsTransport(self._transport, peer_tls.server_context)
        self._has_begun = True
        self._handler.connection_made(self._tls or self._transport)

    @property
    def uses_peer_tls(self) -> bool:
        """Whether the client speaks the TLS between nodes, with or without a certificate."""
        return self._tls is not None and self._listener.peer_tls is not None

    @property
    def certificate(self) -> bytes | None:
        """The certificate (DER) that another node has presented."""
        return self._tls.certificate if self._tls and self.uses_peer_tls else None

    @property
    def member(self) -> str | None:
        """The id of the member that has presented its certificate on this connection; None for any other client."""
        return self._listener.peer_tls.member_of(self.certificate) if self._listener.peer_tls else None

    def count(self, length: int) -> None:
        """Add received bytes to `held`, or subtract handled ones with a negative `length`. Bytes of the body don't count."""
        body_bytes = self._body.total_bytes if self._body else 0
        new_body_bytes = body_bytes - self._body_bytes
        self._body_bytes = body_bytes
        self._limiter.hold(self._handler, length - new_body_bytes)

    @contextmanager
    def serving(self, request: web.BaseRequest) -> Iterator[None]:
        """Count a request as in progress while the block runs. Afterwards, its headers no longer count as held."""
        self.requests += 1
        self.is_authorized, self.used_at = False, asyncio.get_running_loop().time()
        self._body, self._body_bytes = request.content if request.body_exists else None, 0
        self.count(0)
        try:
            yield
        finally:
            self.requests -= 1
            self.used_at = asyncio.get_running_loop().time()
            headers = sum(len(name) + len(value) + len(": \r\n") for name, value in request.raw_headers)
            self.count(-len(request.raw_path) - headers - FRAMING_BYTES)

    def eof_received(self) -> None:
        self._handler.eof_received()

    def pause_writing(self) -> None:
        self._handler.pause_writing()

    def resume_writing(self) -> None:
        self._handler.resume_writing()

    def connection_lost(self, exc: BaseException | None) -> None:
        self._limiter.closed(self._handler)
        if self._has_begun:
            self._handler.connection_lost(exc)

    def is_stuck(self, now: float) -> bool:
        """Return whether the client has read nothing of its response for `WRITE_TIMEOUT_S` seconds."""
        size = self._transport.get_write_buffer_size() if self._transport else 0
        if not size or size != self._buffered:
            self._buffered, self._stuck_since = size, now
        return now - self._stuck_since > WRITE_TIMEOUT_S

    def abort(self) -> None:
        """Close the connection at once, and discard unsent data."""
        if self._transport is not None:
            self._transport.abort()


class ConnectionLimiter:
    """The protocol factory for an aiohttp server that closes connections when a client or all together exceed a limit."""

    def __init__(self, server: web.Server, share: float = 1.0) -> None:
        self._server = server
        self._next_handler = server.request_handler
        # `AppRunner` creates the server with its handler, so the handler can only be wrapped afterwards.
        server.request_handler = self._handle
        self._max_connections = share * min(MAX_CONNECTIONS, file_limit() // 2)
        self._connections: dict[web.RequestHandler, Connection] = {}
        self._silent: dict[web.RequestHandler, Connection] = {}
        """The connections that have sent no request yet."""
        self._connection_quota = Quota(MAX_CLIENT_CONNECTIONS)
        self._memory_quota = Quota(MAX_CLIENT_BODY_BYTES, MAX_ALL_BODY_BYTES)

    def __call__(self, listener: Listener) -> asyncio.Protocol:
        connection = Connection(self, self._server(), listener)
        return HttpsProtocol(connection, listener.certificate) if listener.certificate else connection

    async def serve_call_back(self, listener: Listener, sock: socket.socket, member: str) -> None:
        """Serve a socket that this node has connected as if `listener` had accepted it, but only to the member with this id."""
        connection = Connection(self, self._server(), listener, called=member)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, sock)

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._connections)

    def opened(self, handler: web.RequestHandler, connection: Connection) -> None:
        """Register a new connection. If that exceeds a limit, close another connection, or else the new one."""
        self._connections[handler] = self._silent[handler] = connection
        if not self._connection_quota.take(connection.address):
            unused = self._idle(connection.opened_at - UNUSED_S)
            own = (other for other, address in unused if address == connection.address)
            self._abort(next(own, None) or self._oldest_anonymous(connection) or handler)
        if len(self._silent) > MAX_SILENT_CONNECTIONS:
            self._abort(oldest_of_greediest({other: known.address for other, known in self._silent.items()}))
        if len(self._connections) > self._max_connections:
            anonymous_first = sorted(self._connections.items(), key=lambda item: item[1].is_authorized)
            addresses = {other: known.address for other, known in anonymous_first if other is not handler}
            self._abort(oldest_of_greediest(dict(self._idle(connection.opened_at)) or addresses))

    def _oldest_anonymous(self, rival: Connection, min_held: int = 0) -> web.RequestHandler | None:
        """Return the least recently used connection without a credential from the same address as `rival`, if there is one.

        Only connections that hold at least `min_held` bytes count.
        """
        candidates = (
            handler
            for handler, known in self._connections.items()
            if known.address == rival.address
            and known is not rival
            and not known.is_authorized
            and known.held >= min_held
        )
        return min(candidates, key=lambda handler: self._connections[handler].used_at, default=None)

    def _idle(self, since: float) -> Iterator[tuple[web.RequestHandler, str]]:
        """Yield the connections that have been idle since the loop time `since`, with their addresses, the oldest first."""
        for handler, connection in self._connections.items():
            if not connection.requests and handler not in self._silent and connection.used_at <= since:
                yield handler, connection.address

    def hold(self, handler: web.RequestHandler, length: int) -> None:
        """Add to the bytes that a connection holds in memory, and enforce the memory quota.

        Above the quota, the client's connections without a credential are closed first, and then this connection.
        """
        if (connection := self._connections.get(handler)) is not None:
            length = max(length, -connection.held)
            connection.held += length
            self._memory_quota.take(connection.address, length)
            if length > 0 and connection.held > SMALL_INPUT_BYTES:
                # Taking 0 only asks whether the client is within its quota.
                while handler in self._connections and not self._memory_quota.take(connection.address, 0):
                    self._abort(self._oldest_anonymous(connection, SMALL_INPUT_BYTES) or handler)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Pass a request on to aiohttp's handler, and let the application find its `Connection`."""
        connection = self._connections.get(request.protocol)
        self._silent.pop(request.protocol, None)
        # Refuse the request if its connection was closed while it was parsed, because its sender is no longer known.
        if connection is None:
            return web.Response(status=Overloaded.status)
        request[_CONNECTION] = connection
        with connection.serving(request):
            return await self._next_handler(request)

    def closed(self, handler: web.RequestHandler) -> None:
        """Forget a connection, and give back its share of the quotas."""
        self._silent.pop(handler, None)
        if (connection := self._connections.pop(handler, None)) is not None:
            self._connection_quota.release(connection.address)
            self._memory_quota.release(connection.address, connection.held)

    def close_remote(self) -> None:
        """Close the connections of other machines, with their streams and transfers."""
        addresses = {connection.address for connection in self._connections.values()}
        remote = {address for address in addresses if not is_this_machine(address)}
        for handler in [handler for handler, connection in self._connections.items() if connection.address in remote]:
            self._abort(handler)

    def close_removed(self) -> None:
        """Close the connections of nodes that are no longer members, with their streams and transfers."""
        for handler, connection in list(self._connections.items()):
            if connection.certificate is not None and connection.member is None:
                self._abort(handler)

    def close_silent(self) -> None:
        """Close the connections that have sent no request."""
        for handler in list(self._silent):
            self._abort(handler)

    async def sweep(self) -> None:
        """Close connections that exceed a time limit, until cancelled."""
        while True:
            await asyncio.sleep(SWEEP_INTERVAL_S)
            now = asyncio.get_running_loop().time()
            for handler in self._connections:
                self.hold(handler, -FRAMING_BYTES)
            late = [
                handler
                for handler, connection in self._silent.items()
                if now - connection.opened_at > REQUEST_TIMEOUT_S
            ]
            stuck = [handler for handler, connection in self._connections.items() if connection.is_stuck(now)]
            for handler in late + stuck:
                self._abort(handler)

    def _abort(self, handler: web.RequestHandler) -> None:
        if (connection := self._connections.get(handler)) is not None:
            self.closed(handler)
            connection.abort()


def abort_connection(request: web.Request) -> None:
    """Drop the connection without flushing it or a closing handshake, which a stalled client would never read."""
    if request.transport is not None:
        request.transport.abort()
