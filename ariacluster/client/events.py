"""Live events of the cluster (`GET /events`), with reconnects and fallback to other nodes."""

import asyncio
import random
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from types import TracebackType
from typing import NamedTuple, Self
from urllib.parse import urlencode

import aiohttp
import msgspec
from yarl import URL

from ariacluster import __version__
from ariacluster.client import local_nodes
from ariacluster.client.address import bearer_header
from ariacluster.client.client import NodeClient
from ariacluster.client.failover import Failover, node_urls
from ariacluster.client.transport import NotReached
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Unauthorized
from ariacluster.messages import message
from ariacluster.protocol import routes
from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.events import TOPICS, Bye, Frame, Hello, History, Watch
from ariacluster.timing import loop_time

MAX_RECONNECT_DELAY_S = 5.0

RECONNECT_DELAY_S = 0.5
"""Seconds between attempts to connect, at first.

The delay doubles each time that all nodes have been tried. Jitter shortens it by up to a half.
"""

CONNECT_TIMEOUT_S = 5.0
"""Seconds to connect: the node may have to catch up with the requested `since` first."""

HEARTBEAT_S = 6.0
"""Seconds of silence before the client sends a ping. It then waits half as long for the answer before it reconnects."""

MAX_FRAME_BYTES = 64 * 1024 * 1024
"""Maximum bytes per frame; 1,000 watched tasks with long histories need far less."""


class Disconnected(NamedTuple):
    """The item that `EventStream` yields, once per outage, when it has no connection. The stream reconnects by itself."""

    reason: str
    """The cause, as a message for `to_text`."""


class EventStream:
    """An endless async iterator over the cluster's events, which reconnects by itself. Use it with `async with`.

    After a reconnect, `Hello.resumed` says whether all missed history events follow. Other topics start with the complete state
    after each connect and send changes from then on.
    """

    def __init__(
        self,
        urls: Sequence[str],
        *,
        topics: Iterable[str] = TOPICS,
        since: int | None = None,
        top: int = 0,
        token: str = "",
        failover: Failover | None = None,
    ) -> None:
        """Prepare the stream. It connects when the first event is requested.

        Args:
            urls: The base URLs of nodes of one cluster. When a connection fails, the next one is tried.
            topics: The kinds of events to receive.
            since: The number of the history event after which to start. By default, only new events are sent.
            top: How many of the fastest downloads the node reports.
            token: A token or session.
            failover: The credentials for each node, instead of `token`. The user's own node gets the owner token.
        """
        self._urls = list(urls)
        self._token = token
        self._failover = failover
        self._topics = ",".join(topics)
        self._watch: list[str] = []
        self._top = top
        self._url_index = 0
        self._attempts = 0
        self._is_disconnected = False
        self._connected_at = float("inf")
        self._session: aiohttp.ClientSession | None = None
        self._socket: aiohttp.ClientWebSocketResponse | None = None
        self._decoder: msgspec.json.Decoder[Frame] = msgspec.json.Decoder(Frame)
        self._send_lock = asyncio.Lock()
        self.since = since
        """The number of the last history event that was received. A new connection continues after it."""

    @property
    def url(self) -> str:
        """URL of the current node, or of the next one to try."""
        return self._urls[self._url_index % len(self._urls)]

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(headers={"User-Agent": f"ariacluster/{__version__}"})
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._close_connection()
        if self._session is not None:
            await self._session.close()
            self._session = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Frame | Disconnected:
        while True:
            try:
                if self._socket is None:
                    await self._connect()
                if (frame := await self._receive()) is not None:
                    return frame
            except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
                await self._close_connection()
                reason = _reason(error)
                is_refused = cause_of(reason) is Cause.TOKEN_NEEDED
                if is_refused and self._failover and await self._failover.log_in(self.url):
                    continue
                self._url_index += 1
                # Only a lasting connection resets the delay: a node may accept and close at once.
                if loop_time() - self._connected_at > MAX_RECONNECT_DELAY_S:
                    self._attempts = 0
                self._connected_at = float("inf")
                # Unlike other reasons, a refused token is reported on every attempt.
                if is_refused or not self._is_disconnected:
                    self._is_disconnected = True
                    return Disconnected(reason)

    async def watch(self, ids: Iterable[str], *, top: int | None = None) -> None:
        """Choose the tasks whose changes the node reports. `top` changes how many of the fastest downloads it reports."""
        self._watch = list(ids)
        self._top = self._top if top is None else top
        if self._socket is not None:
            await self._send_watch(self._socket)

    async def _connect(self) -> None:
        if self._session is None:
            raise RuntimeError("EventStream is an async context manager: use it with `async with`")
        if self._attempts:
            delay = min(MAX_RECONNECT_DELAY_S, RECONNECT_DELAY_S * 2 ** min(self._attempts // len(self._urls), 10))
            await asyncio.sleep(delay * random.uniform(0.5, 1.0))
        self._attempts += 1
        query = {"topics": self._topics}
        if self._top:
            query["top"] = str(self._top)
        if self.since is not None:
            query["since"] = str(self.since)
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            url = self.url
            token = self._failover.token_for(url) if self._failover else self._token
            if self._failover and not token:
                url, token = await asyncio.to_thread(local_nodes.owner_access, url)
            socket = await self._session.ws_connect(
                URL(f"{url}{routes.EVENTS}?{urlencode(query)}", encoded=True),
                headers=bearer_header(token),
                heartbeat=HEARTBEAT_S,
                max_msg_size=MAX_FRAME_BYTES,
                timeout=aiohttp.ClientWSTimeout(ws_close=0.5),
            )
        self._socket = socket
        if self._watch:
            await self._send_watch(socket)

    async def _send_watch(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        try:
            async with (
                self._send_lock
            ):  # The lock keeps concurrent calls in order, so the node ends up with the latest list.
                await socket.send_str(msgspec.json.encode(Watch(watch=self._watch, top=self._top)).decode())
        except aiohttp.ClientError, OSError:
            return  # The connection is lost. `_connect` will send the list again.

    async def _receive(self) -> Frame | None:
        """Return the next frame; None for a duplicate or unknown one. Raises an error when the connection is lost."""
        assert self._socket is not None
        received = await self._socket.receive()
        if received.type is not aiohttp.WSMsgType.TEXT:
            raise ConnectionError("client.stream_closed")
        try:
            frame = self._decoder.decode(received.data)
        except msgspec.ValidationError:
            return None  # A node of a newer version has sent a kind of frame that this one doesn't know.
        match frame:
            case Hello():
                self._is_disconnected, self._connected_at = False, loop_time()
                if not frame.resumed:
                    self.since = frame.seq
            case History():
                if self.since is not None and frame.entry.seq <= self.since:
                    return None
                self.since = frame.entry.seq
            case Bye():
                raise ConnectionError(frame.reason)
        return frame

    async def _close_connection(self) -> None:
        socket, self._socket = self._socket, None
        if socket is not None:
            await socket.close()


@asynccontextmanager
async def follow_cluster(
    client: NodeClient, nodes: Iterable[NodeResource], *, topics: Iterable[str], since: int | None = None, top: int = 0
) -> AsyncIterator[EventStream]:
    """Yield a stream with the rights of `client`, which continues at the other `nodes` if the client's own fails."""
    urls = node_urls(client.url, nodes)
    async with (
        Failover(client) as failover,
        EventStream(urls, topics=topics, since=since, top=top, failover=failover) as stream,
    ):
        await failover.prepare(urls)
        yield stream


async def check_refusal(client: NodeClient, frame: Frame | Disconnected) -> Frame | Disconnected:
    """Raise `Unauthorized` if the frame reports a refused token, and the client's own node refuses the client, too.

    Otherwise return the frame to show. A refusal by a fallback node proves nothing, because it may not have heard of a new
    login yet. It is shown as a lost connection.
    """
    if isinstance(frame, Disconnected) and cause_of(frame.reason) is Cause.TOKEN_NEEDED:
        with suppress(NotReached):
            # A new client gives up at once if the node is down, whereas `client` would retry until its deadline.
            async with NodeClient(client.url, deadline=CONNECT_TIMEOUT_S, token=client.token, as_owner=True) as probe:
                if (await probe.access()).scope is None:
                    raise Unauthorized("auth.token_needed")
        return Disconnected("auth.no_failover")
    return frame


def _reason(error: Exception) -> str:
    """Return why a connection has failed, as a message for the user."""
    match error:
        case ConnectionError() if error.args and isinstance(error.args[0], str):
            return error.args[0]
        case aiohttp.WSServerHandshakeError(status=Unauthorized.status):
            return "auth.token_needed"
        case aiohttp.WSServerHandshakeError():
            return message("client.no_events", status=error.status)
        case TimeoutError():
            return "client.no_response"
        case aiohttp.InvalidURL():
            return "client.invalid_url"
        case aiohttp.ClientConnectorError():
            return "connection.node"
    return "client.lost"
