"""HTTP requests to a node, with retries.

This module uses h11 and asyncio directly, because aiohttp takes longer to import than a command takes to run.
"""

import asyncio
import re
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from types import TracebackType
from typing import Any, NamedTuple, Self
from urllib.parse import SplitResult, unquote, urlencode, urljoin, urlsplit

import h11
import msgspec
from aiohappyeyeballs import start_connection

from ariacluster import __version__
from ariacluster.client import local_nodes
from ariacluster.client.address import bearer_header
from ariacluster.connection_errors import describe_failure
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import (
    AriaClusterError,
    InvalidInput,
    MethodNotAllowed,
    NoLeader,
    NoQuorum,
    NotReady,
    Overloaded,
    UnconfirmedNodes,
    UnknownOutcome,
)
from ariacluster.host.machine import system_tls_context
from ariacluster.protocol import error_documents, routes
from ariacluster.protocol.groups import LISTING_TIMEOUT_S
from ariacluster.timing import Backoff, loop_time

FIRST_RETRY_S = 0.1
"""Seconds before the first retry; doubles with each further one."""

MAX_RETRY_S = 1.0
"""Maximum seconds between retries: an election takes about one second."""


class RetryBudget:
    """The time that one call has for all its attempts, and the delays between them.

    The delays double, with jitter to spread the retries of many clients.
    """

    def __init__(self, seconds: float) -> None:
        self._ends = time.monotonic() + seconds
        self._backoff = Backoff(FIRST_RETRY_S, MAX_RETRY_S)
        self.attempts = 0

    @property
    def left(self) -> float:
        """The seconds until the budget is used up."""
        return max(0.0, self._ends - time.monotonic())

    def next_delay(self) -> float | None:
        """Return the seconds to wait before the next attempt; None if there is no time left for it."""
        import random  # Only retries pay for this import, which loads OpenSSL's hash functions.

        self.attempts += 1
        delay = self._backoff.next_delay() * random.uniform(0.5, 1.0)
        return delay if delay < self.left else None


class NotReached(AriaClusterError):
    """The error when no node answers at a URL: the connection fails, or another program answers."""

    code, status, title = "not_reached", 503, "No node was reached"


RequestQuota = Callable[[str], AbstractAsyncContextManager[object]]
"""A function that limits concurrent requests. It gets a request's path and returns a context manager.

The request holds that context while it has a connection. Entering it may wait, or raise an error.
"""

CONNECT_TIMEOUT_S = 1.5
"""Seconds for DNS and TCP: a LAN needs milliseconds, but a lost SYN is only repeated after one second."""

FIRST_ATTEMPTS = 3
"""How often a request is tried at a node that has never answered.

That is enough for a node that is starting, and avoids a long wait if there is no node.
"""

ADDRESS_DELAY_S = 0.25
"""Seconds after which the next address of a host is tried as well (RFC 8305)."""

READ_SIZE = 262_144
"""The bytes to read from a socket at once, which is as much as asyncio receives at once.

Large blocks are cheaper, because the web app passes each block of a file through several layers.
"""


MAX_RESPONSE_BYTES = 64 * 1024 * 1024
"""The maximum size of a response that is not a file. A page of the largest tasks has half this size."""

MAX_PATIENCE_S = 2 * LISTING_TIMEOUT_S
"""The maximum seconds that a request with `Transport.is_patient` waits for its response.

The slowest request lists a folder and then adds its files, which may take as long again.
"""

STREAM_TIMEOUT_S = 90.0
"""Seconds without data after which a file transfer fails. The transfer may take hours."""


class Response(NamedTuple):
    """A response whose body has been read completely."""

    status: int
    media_type: str
    body: bytes
    total: str
    """The header `X-Total-Count`: the number of items on all pages of a list. Empty if it is missing."""
    links: str
    """The header `Link`, with the URL of the next page. Empty if it is missing."""


class Stream(NamedTuple):
    """A response whose body is read while it arrives. Header names are in lower case."""

    status: int
    headers: dict[str, str]
    blocks: AsyncIterator[bytes]


class ConnectFailed(Exception):
    """The connection could not be made, so nothing was sent. The text is the cause, as a message or a few words."""


class ConnectTimedOut(ConnectFailed):
    """Nothing has answered at the address."""


class Transport:
    """Sends requests to the node at `url`, each over its own connection. An async context manager.

    Raises the error that the node returned, or `NotReached`. Idempotent requests are retried for `deadline` seconds while
    the connection fails or the cluster has no leader.
    """

    def __init__(
        self,
        url: str,
        deadline: float,
        client: str = "",
        *,
        token: str = "",
        as_owner: bool = False,
        quota: RequestQuota = nullcontext,
        confirm_nodes: Callable[[], Awaitable[bool]] | None = None,
        log_in: Callable[[], Awaitable[str]] | None = None,
    ) -> None:
        self.url = url
        self.deadline = deadline
        self.token = token
        self.extra_headers: Mapping[str, str] = {}
        """Further headers for every request."""
        self.is_stale = False
        """Whether the last response came from a node that may be behind its cluster."""
        self.is_patient = False
        """Whether a request waits beyond `deadline`, for as long as the node answers other requests."""
        self.log_in = log_in
        """Returns a token for a request that was refused for lack of one, or else an empty string."""
        self._client_name = client
        self._as_owner = as_owner
        self._quota = quota
        self._confirm_nodes = confirm_nodes
        self._tls: ssl.SSLContext | None = None
        self._connected_once = False

    @property
    def _parts(self) -> SplitResult:
        return urlsplit(self.url)

    async def __aenter__(self) -> Self:
        if self._parts.scheme == "https":
            self._tls = await asyncio.to_thread(system_tls_context)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        pass

    async def read[T](self, path: str, model: type[T]) -> T:
        """Send a GET request, and decode the JSON response as `model`."""
        return self.decode(await self.call("GET", path), model)

    async def send[T](
        self,
        method: str,
        path: str,
        body: msgspec.Struct,
        model: type[T],
        *,
        headers: dict[str, str] | None = None,
        idempotent: bool = True,
    ) -> T:
        """Send `body` as JSON, and decode the JSON response as `model`. `call` describes the retries."""
        all_headers = {"Content-Type": "application/json", **(headers or {})}
        return self.decode(
            await self.call(method, path, body=_encode_body(body), headers=all_headers, idempotent=idempotent), model
        )

    async def call(
        self,
        method: str,
        path: str,
        *,
        query: dict[str, str] | None = None,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
        idempotent: bool = True,
    ) -> Response:
        """Send a request, with retries. Unless it is `idempotent`, it is repeated only if it cannot have had an effect."""
        budget = RetryBudget(self.deadline)
        last_error: AriaClusterError | None = None
        while True:
            error: AriaClusterError
            had_token = bool(self.token)
            try:
                response = await self._request(method, path, query, body, headers, budget.left)
            except ConnectFailed as problem:
                error = self._not_reached(str(problem))
                # A refused connection is retried a few times, because the node may be starting. A timeout is not, because
                # probably no machine has this address.
                is_starting = budget.attempts < FIRST_ATTEMPTS - 1 and not isinstance(problem, ConnectTimedOut)
                should_retry = self._connected_once or is_starting
            except (h11.RemoteProtocolError, TimeoutError, OSError) as problem:
                error = self._not_reached(_reason(problem))
                if idempotent and last_error is not None and isinstance(problem, TimeoutError):
                    error = last_error  # The node's earlier error tells the user more than the final timeout.
                should_retry = idempotent and (self._connected_once or budget.attempts < FIRST_ATTEMPTS - 1)
            else:
                self._connected_once = True
                if response.status < 400:
                    return response
                error = last_error = self._error_from(response)
                if await self._resolve_refusal(error, had_token=had_token):
                    budget = RetryBudget(self.deadline)  # The user may have taken long to answer.
                    continue
                temporary = isinstance(error, NoLeader | NotReady | Overloaded) and not isinstance(error, NoQuorum)
                should_retry = temporary or (idempotent and isinstance(error, UnknownOutcome))
            delay = budget.next_delay() if should_retry else None
            if delay is None:
                raise error
            await asyncio.sleep(delay)

    async def _resolve_refusal(self, error: AriaClusterError, *, had_token: bool) -> bool:
        """Let the user remove the reason for a refusal, and return whether the request should be sent again."""
        if isinstance(error, UnconfirmedNodes) and self._confirm_nodes:
            return await self._confirm_nodes()
        if self.log_in and not had_token and cause_of(error.message) is Cause.TOKEN_NEEDED:
            self.token = await self.log_in()
            return bool(self.token)
        return False

    @asynccontextmanager
    async def stream(self, method: str, path: str, headers: Mapping[str, str]) -> AsyncIterator[Stream]:
        """Send a request without retries, and yield the response as soon as its headers have arrived.

        Error responses are raised, except for 416 (Range Not Satisfiable). The status may also be 304.
        """
        async with AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(STREAM_TIMEOUT_S):
                    response = await stack.enter_async_context(self._open(method, path, headers, None))
                    if response.status >= 400 and response.status != 416:
                        raise self._error_from(await _read_all(response))
            except ConnectFailed as problem:
                raise self._not_reached(str(problem)) from None
            except (h11.RemoteProtocolError, TimeoutError, OSError) as problem:
                raise self._not_reached(_reason(problem)) from None
            yield response._replace(blocks=self._read_stream(response))

    async def _read_stream(self, response: Stream) -> AsyncIterator[bytes]:
        while True:
            try:
                async with asyncio.timeout(STREAM_TIMEOUT_S):
                    block = await anext(response.blocks, b"")
            except (h11.RemoteProtocolError, TimeoutError, OSError) as problem:
                raise self._not_reached(_reason(problem)) from None
            if not block:
                return
            yield block

    async def _request(
        self,
        method: str,
        path: str,
        query: dict[str, str] | None,
        body: bytes | None,
        headers: dict[str, str] | None,
        seconds: float,
    ) -> Response:
        """Make one attempt at a request, and read its whole response within `seconds`."""
        target = f"{path}?{urlencode(query)}" if query else path
        async with asyncio.timeout(max(seconds, 0.1)) as timeout:
            watch = asyncio.create_task(self._extend_while_alive(timeout)) if self.is_patient else None
            try:
                async with self._open(method, target, headers or {}, body) as response:
                    self.is_stale = response.headers.get(routes.STALE.lower()) == "true"
                    return await _read_all(response)
            finally:
                if watch:
                    watch.cancel()
                    await asyncio.wait([watch])

    async def _extend_while_alive(self, timeout: asyncio.Timeout) -> None:
        """Postpone `timeout` each time that the node answers a status request, for at most `MAX_PATIENCE_S`."""
        ends = time.monotonic() + MAX_PATIENCE_S
        while time.monotonic() < ends:
            await asyncio.sleep(self.deadline / 2)
            with suppress(AriaClusterError, ConnectFailed, h11.RemoteProtocolError, OSError):
                async with self._open("GET", routes.STATUS, {}, None) as response:
                    if response.status == 200 and not timeout.expired():
                        timeout.reschedule(loop_time() + self.deadline)

    @asynccontextmanager
    async def _open(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes | None
    ) -> AsyncIterator[Stream]:
        """Connect, send one request, and yield the response with its body still unread.

        Raises `ConnectFailed`, `OSError`, or `h11.RemoteProtocolError` if the response is malformed or ends too early.
        """
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._quota(path))
            reader, writer = await stack.enter_async_context(self._connect())
            if self._as_owner:
                headers = {**headers, **await _owner_header(writer)}
            http = h11.Connection(h11.CLIENT)
            request = h11.Request(
                method=method, target=f"{self._parts.path}{path}", headers=self._headers(headers, body)
            )
            writer.write(http.send(request) or b"")
            if body:
                writer.write(http.send(h11.Data(data=body)) or b"")
            writer.write(http.send(h11.EndOfMessage()) or b"")
            while not isinstance(head := await _next_event(http, reader), h11.Response):
                pass  # Skip informational responses (1xx).
            response_headers: dict[str, str] = {}
            for (
                name,
                value,
            ) in head.headers:  # The values of a repeated header are joined with commas (RFC 9110, section 5.3).
                key, text = name.decode("latin-1"), value.decode("latin-1")
                response_headers[key] = f"{response_headers[key]}, {text}" if key in response_headers else text
            yield Stream(head.status_code, response_headers, _read_body(http, reader))

    def _headers(self, headers: Mapping[str, str], body: bytes | None) -> list[tuple[str, str]]:
        """Return all headers of a request. Those in `headers` override the standard ones."""
        account, _, host = self._parts.netloc.rpartition("@")
        standard = {
            "Host": re.sub("%[^]]*", "", host),  # The header must not name the interface of a link-local address.
            "Accept": "application/json",
            "User-Agent": f"ariacluster/{__version__}",
            "Connection": "close",
        }
        if account:
            standard["Authorization"] = f"Basic {b64encode(unquote(account).encode()).decode()}"
        standard |= bearer_header(self.token)
        if self._client_name:
            standard[routes.CLIENT] = self._client_name
        if body is not None:
            standard["Content-Length"] = str(len(body))
        return list({**standard, **self.extra_headers, **headers}.items())

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        host = self._parts.hostname or ""
        tls = self._tls if self._parts.scheme == "https" else None
        port = self._parts.port or (443 if tls else 80)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                addresses = await _resolve(host, port)
                sock = await start_connection(addresses, happy_eyeballs_delay=ADDRESS_DELAY_S, interleave=1)
                reader, writer = await asyncio.open_connection(
                    sock=sock, ssl=tls, server_hostname=host if tls else None
                )
        except ssl.SSLCertVerificationError as error:
            raise NotReached("client.certificate", url=self.url, reason=error.verify_message.rstrip(".")) from None
        except TimeoutError as error:
            raise ConnectTimedOut(_reason(error)) from None
        except (OSError, UnicodeError) as error:
            raise ConnectFailed(_reason(error)) from None
        try:
            yield reader, writer
        finally:
            writer.close()

    def _error_from(self, response: Response) -> AriaClusterError:
        if response.media_type != error_documents.CONTENT_TYPE and response.status < 500:
            return self._not_a_node()
        error = error_documents.error_of(response.status, response.body)
        if isinstance(error, MethodNotAllowed):
            return MethodNotAllowed("client.old_node", url=self.url)
        return error

    def decode[T](self, response: Response, model: type[T]) -> T:
        """Decode a JSON response as `model`. Raises `NotReached` if it doesn't fit, because then the server is no node."""
        if response.status >= 300:
            raise self._not_a_node()
        try:
            return msgspec.json.decode(response.body, type=model)
        except msgspec.MsgspecError, UnicodeDecodeError:
            raise self._not_a_node() from None

    def next_page(self, response: Response) -> str | None:
        """Return path and query of the next page. The host is ignored: a response must not redirect to another one."""
        for target, rest in re.findall(r"<([^<>]*)>([^,<]*)", response.links):
            if re.search(r';\s*rel="?next"?', rest):
                base = urlsplit(self.url).path
                parts = urlsplit(urljoin(f"http://node{base}{routes.TASKS}", target))
                path = parts.path.removeprefix(base)
                return f"{path}?{parts.query}" if parts.query else path
        return None

    def _not_reached(self, reason: str) -> NotReached:
        return NotReached("client.unreachable", url=self.url, reason=reason)

    def _not_a_node(self) -> NotReached:
        return NotReached("client.not_a_node", url=self.url)


async def _owner_header(writer: asyncio.StreamWriter) -> dict[str, str]:
    """Return the header with the owner token if the connection leads to this user's node on this machine.

    The connection decides, not the URL, because a name such as `localhost` may also lead to another program.
    """
    source, target = writer.get_extra_info("sockname"), writer.get_extra_info("peername")
    token = target and await asyncio.to_thread(local_nodes.owner_token, source[0], *target[:2])
    return {routes.OWNER_TOKEN: token} if token else {}


def _encode_body(body: msgspec.Struct) -> bytes:
    try:
        return msgspec.json.encode(body)
    except UnicodeEncodeError:
        # Python passes arguments that are not UTF-8 as lone surrogates.
        raise InvalidInput("client.encoding") from None


async def _resolve(host: str, port: int) -> list[Any]:
    """Return the addresses of a host, as `getaddrinfo` does. An IP address is handled at once, and a name in a thread."""
    try:
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        return await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)


async def _next_event(http: h11.Connection, reader: asyncio.StreamReader) -> h11.Event:
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(await reader.read(READ_SIZE))
    if isinstance(event, h11.ConnectionClosed):
        raise h11.RemoteProtocolError("no response")
    assert isinstance(event, h11.Event)
    return event


async def _read_body(http: h11.Connection, reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    while isinstance(event := await _next_event(http, reader), h11.Data):
        yield bytes(event.data)


async def _read_all(response: Stream) -> Response:
    headers = response.headers
    media_type = headers.get("content-type", "").partition(";")[0].strip().lower()
    body = bytearray()
    async for block in response.blocks:
        body += block
        if len(body) > MAX_RESPONSE_BYTES:
            raise h11.RemoteProtocolError("response too large")
    return Response(response.status, media_type, bytes(body), headers.get("x-total-count", ""), headers.get("link", ""))


def _reason(error: Exception) -> str:
    """Return why a request has failed, as a message code or in the words of the operating system."""
    return "client.closed" if isinstance(error, h11.RemoteProtocolError) else describe_failure(error)
