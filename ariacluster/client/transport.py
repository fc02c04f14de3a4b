"""HTTP requests to a node, with retries."""

import asyncio
import io
import random
import re
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from types import TracebackType
from typing import NamedTuple, Self
from urllib.parse import urlencode

import aiohttp
import msgspec
from yarl import URL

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


READ_SIZE = 262_144
"""The bytes to read from a socket at once, which is as much as asyncio receives at once.

Large blocks are cheaper, because the web app passes each block of a file through several layers.
"""


MAX_HEADER_BYTES = 64 * 1024
"""The maximum size of one header of a response. `Link` repeats the filters of a request, so it can be long."""

MAX_RESPONSE_BYTES = 64 * 1024 * 1024
"""The maximum size of a response that is not a file. A page of the largest tasks has half this size."""


STREAM_TIMEOUT_S = 90.0
"""Seconds without data after which a file transfer fails. The transfer may take hours."""


class Response(NamedTuple):
    """A response whose body has been read completely."""

    status: int
    media_type: str
    body: bytes
    total: str
    """The header `X-Total-Count`: the number of items on all pages of a list. Empty if it is missing."""
    next_page: str
    """The path and query of the next page, from the header `Link`. Empty if there is none."""


class Stream(NamedTuple):
    """A response whose body is read while it arrives. The case of a header's name doesn't matter."""

    status: int
    headers: Mapping[str, str]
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
        connect_timeout: float | None = CONNECT_TIMEOUT_S,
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
        self._connect_timeout = connect_timeout
        self._as_owner = as_owner
        self._quota = quota
        self._confirm_nodes = confirm_nodes
        self._tls: ssl.SSLContext | None = None
        self._connected_once = False

    async def __aenter__(self) -> Self:
        if self.url.startswith("https:"):
            self._tls = await asyncio.to_thread(system_tls_context)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        pass

    async def read[T](self, path: str, model: type[T]) -> T:
        """Send a GET request, and decode the JSON response as `model`."""
        return self.decode(await self.call("GET", path), model)

    async def read_once[T](self, path: str, model: type[T]) -> T:
        """Like `read`, but without retries."""
        with self._as_not_reached():
            response = await self._request("GET", path, None, None, None, self.deadline)
        if response.status >= 400:
            raise self._error_from(response)
        return self.decode(response, model)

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
            except (aiohttp.ClientError, OSError) as problem:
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
            with self._as_not_reached():
                async with asyncio.timeout(STREAM_TIMEOUT_S):
                    response = await stack.enter_async_context(self._open(method, path, headers, None))
                    if response.status >= 400 and response.status != 416:
                        raise self._error_from(await _read_all(response))
            yield Stream(response.status, response.headers, self._read_stream(response))

    async def _read_stream(self, response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
        while True:
            with self._as_not_reached():
                async with asyncio.timeout(STREAM_TIMEOUT_S):
                    block = await response.content.readany()
            if not block:
                return
            yield block

    @contextmanager
    def _as_not_reached(self) -> Iterator[None]:
        """Raise `NotReached` in place of any error of the connection."""
        try:
            yield
        except ConnectFailed as problem:
            raise self._not_reached(str(problem)) from None
        except (aiohttp.ClientError, OSError) as problem:
            raise self._not_reached(_reason(problem)) from None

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
                    self.is_stale = response.headers.get(routes.STALE) == "true"
                    return await _read_all(response)
            finally:
                if watch:
                    watch.cancel()
                    await asyncio.wait([watch])

    async def _extend_while_alive(self, timeout: asyncio.Timeout) -> None:
        """Postpone `timeout` each time that the node answers a status request."""
        # The slowest request lists a folder and then adds its files, which may take as long again.
        ends = time.monotonic() + 2 * LISTING_TIMEOUT_S
        while time.monotonic() < ends:
            await asyncio.sleep(self.deadline / 2)
            with suppress(AriaClusterError, ConnectFailed, aiohttp.ClientError, OSError):
                async with self._open("GET", routes.STATUS, {}, None) as response:
                    if response.status == 200 and not timeout.expired():
                        timeout.reschedule(loop_time() + self.deadline)

    @asynccontextmanager
    async def _open(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes | None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Connect, send one request, and yield the response with its body still unread.

        Raises `ConnectFailed`, `OSError`, or `aiohttp.ClientError` if the response is malformed or ends too early.
        """
        async with self._quota(path), self._new_session() as session:
            try:
                named = URL(self.url)
                host, owner_token = await self._host_and_owner_token(named)
                response = await session.request(
                    method,
                    URL(str(named.with_user(None).with_host(host)).rstrip("/") + path, encoded=True),
                    headers={**self._standard_headers(named, owner_token), **self.extra_headers, **headers},
                    data=io.BytesIO(body) if body else None,
                    allow_redirects=False,
                    server_hostname=named.raw_host,
                )
            except aiohttp.ClientConnectorCertificateError as error:
                reason = getattr(error.certificate_error, "verify_message", "").rstrip(".")
                raise NotReached("client.certificate", url=self.url, reason=reason) from None
            except TimeoutError as error:
                raise ConnectTimedOut(_reason(error)) from None
            except (aiohttp.ClientConnectorError, UnicodeError) as error:
                raise ConnectFailed(_reason(error)) from None
            except ValueError:
                raise ConnectFailed("client.unknown_host") from None
            async with response:
                yield response

    def _new_session(self) -> aiohttp.ClientSession:
        """Return a session for one request. So no cookie or connection passes between the visitors of the web app."""
        return aiohttp.ClientSession(
            connector=self._new_connector(),
            cookie_jar=aiohttp.DummyCookieJar(),
            middlewares=[_without_hidden_retry],
            timeout=aiohttp.ClientTimeout(connect=self._connect_timeout),
            skip_auto_headers=["Accept-Encoding", "Content-Type"],
            auto_decompress=False,
            read_bufsize=READ_SIZE,
            max_field_size=MAX_HEADER_BYTES,
        )

    def _new_connector(self) -> aiohttp.BaseConnector:
        return aiohttp.TCPConnector(force_close=True, ssl=self._tls or True)

    async def _host_and_owner_token(self, named: URL) -> tuple[str, str]:
        """Return the host to connect to, and the owner token if that is this user's node on this machine.

        The host is then the node's IP address, because a name such as `localhost` may also lead to another program.
        """
        if not self._as_owner:
            return named.host or "", ""
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            url, token = await asyncio.to_thread(local_nodes.owner_access, self.url)
        return URL(url).host or "", token

    def _standard_headers(self, named: URL, owner_token: str) -> dict[str, str]:
        headers = {
            # The header must not name the interface of a link-local address.
            "Host": re.sub("%[^]]*", "", named.host_port_subcomponent or ""),
            "Accept": "application/json",
            "User-Agent": f"ariacluster/{__version__}",
            routes.CLIENT: self._client_name,
            routes.OWNER_TOKEN: owner_token,
        }
        if named.user or named.password:
            headers["Authorization"] = aiohttp.encode_basic_auth(named.user or "", named.password or "")
        return {name: value for name, value in headers.items() if value} | bearer_header(self.token)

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
        return response.next_page.removeprefix(URL(self.url).raw_path.rstrip("/")) or None

    def _not_reached(self, reason: str) -> NotReached:
        return NotReached("client.unreachable", url=self.url, reason=reason)

    def _not_a_node(self) -> NotReached:
        return NotReached("client.not_a_node", url=self.url)


def _encode_body(body: msgspec.Struct) -> bytes:
    try:
        return msgspec.json.encode(body)
    except UnicodeEncodeError:
        # Python passes arguments that are not UTF-8 as lone surrogates.
        raise InvalidInput("client.encoding") from None


async def _without_hidden_retry(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Keep aiohttp from repeating a PUT or DELETE whose connection breaks. The node may have applied it already."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except aiohttp.ClientOSError, aiohttp.ServerDisconnectedError:
        raise ConnectionResetError from None


async def _read_all(response: aiohttp.ClientResponse) -> Response:
    body = bytearray()
    async for block in response.content.iter_any():
        body += block
        if len(body) > MAX_RESPONSE_BYTES:
            raise aiohttp.ClientPayloadError("response too large")
    link = response.links.get("next")
    next_page = URL(link["url"]).raw_path_qs if link else ""
    total = response.headers.get("X-Total-Count", "")
    # `response.content_type` would import the parser of e-mail headers, which slows each command down.
    media_type = response.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    return Response(response.status, media_type, bytes(body), total, next_page)


def _reason(error: Exception) -> str:
    """Return why a request has failed, as a message code or in the words of the operating system."""
    return "client.closed" if isinstance(error, aiohttp.ClientPayloadError) else describe_failure(error)
