"""Fetch the small files of a group without aria2: each in one response, over reused connections and through relays.

All connections take the next file from one queue, so a faster uplink brings more files.
"""

import asyncio
import io
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.credential_detection import is_trusted, with_login
from ariacluster.domain import error_codes
from ariacluster.domain.checksums import DIGESTS, GIT_BLOB, start_hash
from ariacluster.domain.errors import AriaClusterError, Conflict
from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import Listed
from ariacluster.domain.url_parser import split
from ariacluster.messages import message
from ariacluster.timing import Backoff, loop_time
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.content.page_check import PageCheck
from ariacluster_node.gateway.error_pages import PAGE_BYTES, page_reason
from ariacluster_node.gateway.errors import TRY_AGAIN, GatewayError, Redirected
from ariacluster_node.gateway.interface import MAX_SMALL_BYTES, ClientRequest, SmallFile, SmallFileClient
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.relay import FileRequest
from ariacluster_node.gateway.remote_file import RemoteFile
from ariacluster_node.gateway.response_headers import parse_date
from ariacluster_node.gateway.uplinks import (
    BALANCE_INTERVAL_S,
    DIRECT,
    FIRST_PAUSE_S,
    MAX_PAUSE_S,
    PATIENCE_S,
    Body,
    UplinkBalancer,
)
from ariacluster_node.gateway.version_record import VersionRecord
from ariacluster_node.system.clock import Clock

log = structlog.get_logger()

FIRST_CONNECTIONS, MAX_CONNECTIONS = 8, 32
"""The number of this node's connections to one server, at first and at most. Each relay gets up to `FIRST_CONNECTIONS`."""

WINDOW_S, WINDOW_FILES = 0.1, 4
"""The least seconds, and the least files per connection, over which a speed is measured before `ConnectionLimit` changes."""

MIN_GAIN = 1.2
"""The factor by which doubling the connections must raise the speed, or it is undone. A smaller gain is often chance."""

MAX_BUSY_SHARE = 0.8
"""The fraction of CPU time above which the process adds no connections, because they would only wait for the GIL."""

MAX_STARTS = 4
"""The most requests that start in one iteration of the event loop. Otherwise all connections would run in step, and each
iteration would take as long as all their responses together. That would delay API requests, which need about ten iterations."""

REQUEST_BYTES = 16 * 1024
"""The bytes that each request adds to the measured speed, so that tiny files count, too."""

MAX_RELAY_SLOWDOWN = 4
"""A relay's timeout for a file is `PATIENCE_S` plus this multiple of the longest time that a file has taken without a relay."""

MAX_HASHED_IN_LOOP = 128 * 1024
"""The largest file, in bytes, that is hashed in the event loop. Handing it to a thread would take about as long."""

_MAX_ANSWER_BYTES = MAX_SMALL_BYTES + 4096
"""The largest answer of a relay: a small file, and room for its validator."""

_REFUSALS = (TRY_AGAIN, 403)
"""The statuses that may mean too many connections: some servers close the connection or answer 403 then."""

_BUSY = (429, 503)
"""Statuses that may only mean too many requests at a time, unless the server also says how long to wait."""

_NO_RECORD = VersionRecord(Path())
"""An empty version record that is never loaded or saved, because a small file has no partial data."""

_decode_answer: Callable[[bytes], SmallFile | None] = msgspec.msgpack.Decoder(SmallFile | None).decode

Admit = Callable[[int], Awaitable[None]]
"""Counts bytes that have arrived, and waits as long as the speed limit demands."""


# -- one file --------------------------------------------------------------------------------------------------------


async def fetch_file(session: OriginSession, entry: Entry, admit: Admit) -> SmallFile | None:
    """Download a small file over this node's own uplink, and verify it. Return None if aria2 must download it instead.

    The entry must have passed `may_be_small`. Raises `GatewayError`.
    """
    name = entry.path.rpartition("/")[2]
    spec = FileSpec(name, has_checksum=entry.checksum is not None, listed=Listed(size=entry.size))
    remote = RemoteFile(session, _NO_RECORD, [_link_of(entry, session)], spec)
    try:
        response = await remote.open_whole(MAX_SMALL_BYTES)
    except Redirected:
        return None
    if response is None:
        return None
    with closing(response):
        # The whole page may tell more about what is wrong.
        if not remote.page_check.needs_whole_page:
            _refuse_page(name, remote.page_check)
        data = await _read(response, MAX_SMALL_BYTES, admit)
    if data is None:
        return None
    if remote.page_check.needs_whole_page:
        await asyncio.to_thread(remote.page_check.check_whole_page, data[:PAGE_BYTES])
        _refuse_page(name, remote.page_check)
    await _check(data, msgspec.structs.replace(entry, size=None) if remote.is_listed_encoded else entry)
    if remote.announced_checksum:
        await _check_sum(data, remote.announced_checksum, "failure.announced_checksum")
    keeps_time = session.options.get("remote-time") == "true"
    return SmallFile(data, remote.validator, _modified_in(response.headers) if keeps_time else 0)


def _refuse_page(name: str, check: PageCheck) -> None:
    if check.title:
        raise GatewayError(error_codes.WHOLE_PAGE, page_reason(name, check.title, check.obstacle))


def _modified_in(headers: Mapping[str, str]) -> int:
    """Return the file's date in ns since the epoch; 0 if there is none that a file system can store."""
    modified = parse_date(headers.get("Last-Modified", "")) * 1_000_000
    return modified if 0 < modified < 2**63 else 0


def may_be_small(entry: Entry, options: Mapping[str, str]) -> bool:
    """Return whether an entry may be fetched without aria2: a small HTTP file without mirrors, and not in a dry run."""
    if entry.mirrors or options.get("dry-run") == "true":
        return False
    return (entry.size or 0) <= MAX_SMALL_BYTES and split(entry.url).scheme in ("http", "https")


def _link_of(entry: Entry, session: OriginSession) -> str:
    """Return the entry's link with the login of its group."""
    login = split(session.links[0]).login
    if login and split(entry.url).login is None and is_trusted(entry.url, session.links):
        return with_login(entry.url, login)
    return entry.url


async def _read(body: Body, max_bytes: int, admit: Admit) -> bytes | None:
    """Return the whole body; None if it is longer than `max_bytes`."""
    data = io.BytesIO()
    async for block in body.blocks():
        await admit(data.write(block))
        if data.tell() > max_bytes:
            return None
    return data.getvalue()


async def _check(data: bytes, entry: Entry) -> None:
    """Raise `GatewayError` if the file has another size or checksum than its entry."""
    if entry.size not in (None, len(data)):
        raise GatewayError(
            error_codes.WRONG_CHECKSUM, message("failure.listed_size", listed=entry.size, sent=len(data))
        )
    if entry.checksum:
        await _check_sum(data, entry.checksum)


async def _check_sum(data: bytes, checksum: str, reason: str = "failure.checksum") -> None:
    if checksum.partition("=")[0] not in (*DIGESTS, GIT_BLOB):
        raise GatewayError(error_codes.BAD_OPTION, "failure.checksum")
    hashed, expected = start_hash(checksum, len(data))
    if len(data) > MAX_HASHED_IN_LOOP:
        await asyncio.to_thread(hashed.update, data)
    else:
        hashed.update(data)
    if hashed.hexdigest() != expected:
        raise GatewayError(error_codes.WRONG_CHECKSUM, reason)


# -- connections -----------------------------------------------------------------------------------------------------


class _Baseline(NamedTuple):
    """A number of connections and the speed that they have reached, with which a higher number is compared."""

    connections: int
    speed: float


class ConnectionLimit:
    """The number of connections to use for a server. It is doubled on trial, and keeps the new value if that is faster.

    It never exceeds `ceiling`. All times are in seconds.
    """

    def __init__(self, ceiling: int, now: float, cpu_time: Callable[[], float] = time.process_time) -> None:
        self._cpu_time = cpu_time
        self.value = min(FIRST_CONNECTIONS, ceiling)
        self._ceiling = ceiling
        self._before_trial: _Baseline | None = None
        """The previous number of connections and its speed, while a higher number is on trial; else None."""
        self._next_trial = now
        self._backoff = Backoff(FIRST_PAUSE_S, MAX_PAUSE_S)
        self._start_window(now)

    @property
    def is_raised(self) -> bool:
        """Whether a trial has raised the limit above its starting value."""
        return self.value > FIRST_CONNECTIONS or self._before_trial is not None

    def count_file(self, size: int, now: float, *, has_backlog: bool) -> None:
        """Note that a file of `size` bytes has arrived, and start or end a trial if enough has been measured.

        `has_backlog` says that other files wait for a connection.
        """
        self._files += 1
        self._bytes += size + REQUEST_BYTES
        if self._files < WINDOW_FILES * self.value or now - self._since < WINDOW_S:
            return
        speed = self._bytes / (now - self._since)
        is_busy = self._cpu_time() - self._cpu_since > MAX_BUSY_SHARE * (now - self._since)
        self._start_window(now)
        if self._before_trial:
            value, old_speed = self._before_trial
            if speed < MIN_GAIN * old_speed:
                self._lower(value, now)
                return
            self._before_trial = None
            self._backoff.reset()
        if has_backlog and not is_busy and self.value < self._ceiling and now >= self._next_trial:
            self._before_trial = _Baseline(self.value, speed)
            self.value = min(2 * self.value, self._ceiling)

    def count_refusal(self, value: int, now: float) -> None:
        """Lower the limit, because the server has refused a request that began while the limit was `value`.

        Several requests that are refused together lower it only once.
        """
        if 1 < value <= self.value:
            self._lower(self._before_trial.connections if self._before_trial else value // 2, now)

    def _lower(self, value: int, now: float) -> None:
        self.value, self._before_trial = value, None
        self._next_trial = now + self._backoff.next_delay()
        self._start_window(now)

    def _start_window(self, now: float) -> None:
        self._since, self._cpu_since = now, self._cpu_time()
        self._files = self._bytes = 0


class _Uplink:
    """A way to the server, with its connections in use: this node's own uplink, or a relay."""

    def __init__(self, node: str) -> None:
        self.node = node
        self.used = 0
        """The number of connections on this uplink that are in use."""
        self.not_before = 0.0
        """Loop time until which a relay that has failed gets no file."""
        self.backoff = Backoff(FIRST_PAUSE_S, MAX_PAUSE_S)


class _Client:
    """The `SmallFileClient` of one group. It hands out connections on this node's uplink and on those of relays."""

    def __init__(self, session: OriginSession, balancer: UplinkBalancer, request: ClientRequest) -> None:
        self._session, self._balancer, self._request = session, balancer, request
        given = (session.options.get(name) for name in ("split", "max-connection-per-server"))
        self._max_total = min((int(value) for value in given if value), default=math.inf)
        """The user's limit for the connections to the server, including those of relays."""
        self._limit = ConnectionLimit(int(min(MAX_CONNECTIONS, self._max_total)), loop_time())
        self._direct = _Uplink(DIRECT)
        self._used = 0
        self._starting = asyncio.Semaphore(MAX_STARTS)
        self._known_relays: dict[str, _Uplink] = {}
        self._relays: list[_Uplink] = []
        """The nodes that may relay, as of `_relays_at`."""
        self._relays_at = -math.inf
        self._longest_s: float | None = None
        """The longest time that a file has taken without a relay. None until one has arrived."""
        self._waiting: deque[asyncio.Future[_Uplink]] = deque()
        self._waiting_for_direct: deque[asyncio.Future[_Uplink]] = deque()

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[_Connection]:
        connection = _Connection(self, await self._take(self._waiting))
        try:
            yield connection
        finally:
            self._release(connection)

    async def _take(self, queue: deque[asyncio.Future[_Uplink]]) -> _Uplink:
        """Wait in `queue` for a free connection, and return the uplink that has it."""
        granted: asyncio.Future[_Uplink] = asyncio.get_running_loop().create_future()
        queue.append(granted)
        self._hand_out()
        try:
            return await granted
        except asyncio.CancelledError:
            if not granted.cancel() and not granted.cancelled():
                self._release(_Connection(self, granted.result()))
            raise

    def _release(self, connection: _Connection) -> None:
        if connection.uplink:
            self._count(connection.uplink, -1)
            connection.uplink = None
            self._hand_out()

    def _hand_out(self) -> None:
        """Give the free connections to the waiting requests, first to those that need this node's own uplink."""
        for queue, relays in ((self._waiting_for_direct, []), (self._waiting, self._usable_relays())):
            while queue and self._used < self._max_total and (uplink := self._free_uplink(relays)):
                if not (granted := queue.popleft()).cancelled():
                    self._count(uplink, 1)
                    granted.set_result(uplink)

    def _count(self, uplink: _Uplink, connections: int) -> None:
        uplink.used += connections
        self._used += connections

    def _free_uplink(self, relays: list[_Uplink]) -> _Uplink | None:
        """Return the least used uplink that has a free connection, among this node's own and `relays`; None if all are full."""
        best = self._direct if self._direct.used < self._limit.value else None
        for relay in relays:
            if relay.used < FIRST_CONNECTIONS and (best is None or relay.used < best.used):
                best = relay
        return best

    def _usable_relays(self) -> list[_Uplink]:
        # Relays get no entered cookies, because a site may end a login whose cookie comes from a second IP address.
        if self._balancer.relays is None or self._longest_s is None or self._session.has_entered_cookies:
            return []
        now, task_id = loop_time(), self._request.task_id
        if now - self._relays_at >= BALANCE_INTERVAL_S:
            nodes = self._balancer.relays.available([task_id]).get(task_id, ())
            self._relays = [self._known_relays.setdefault(node, _Uplink(node)) for node in nodes]
            self._relays_at = now
        return [relay for relay in self._relays if relay.not_before <= now]

    async def fetch(self, connection: _Connection, entry: Entry) -> SmallFile | None:
        """Fetch a file through the connection's relay, or directly if it has none or that fails. See `Connection.fetch`."""
        if not may_be_small(entry, self._session.options):
            return None
        relay = connection.uplink
        if relay is None or relay is self._direct or not is_trusted(entry.url, self._session.links):
            return await self._fetch_directly(connection, entry)
        try:
            return await self._fetch_through(relay, entry)
        except (AriaClusterError, GatewayError, TimeoutError, msgspec.MsgspecError, ValueError) as error:
            is_refused = isinstance(error, Conflict)
            self._pause(relay, error)
        try:
            file = await self._fetch_directly(connection, entry)
        except GatewayError:
            if is_refused and relay.not_before < math.inf:  # This node fails too, so the relay was not at fault.
                relay.not_before = 0.0
                relay.backoff.reset()
            raise
        if is_refused:
            relay.not_before = math.inf
        return file

    async def _fetch_directly(self, connection: _Connection, entry: Entry) -> SmallFile | None:
        """Fetch a file over this node's own uplink.

        If the server seems to refuse so many connections, lower the limit and repeat the request, instead of failing the file.
        """
        while True:
            if connection.uplink is not self._direct:
                self._release(connection)
                connection.uplink = await self._take(self._waiting_for_direct)
            limit, is_raised, others = self._limit.value, self._limit.is_raised, self._direct.used - 1
            try:
                return await self._request_file(entry)
            except GatewayError as error:
                if is_raised:
                    is_one_too_many = error.kind in error_codes.SERVER_PROBLEMS or error.status in _REFUSALS
                else:
                    is_one_too_many = error.status in _BUSY and (others > 0 or self._direct.used > 1)
                if is_one_too_many or error.kind in error_codes.SERVER_PROBLEMS:
                    self._limit.count_refusal(limit, loop_time())
                if error.retry_after or not is_one_too_many or self._limit.value >= limit:
                    raise
            self._release(connection)

    async def _request_file(self, entry: Entry) -> SmallFile | None:
        async with self._starting:
            await asyncio.sleep(0)
        began = loop_time()
        file = await fetch_file(self._session, entry, self._admit)
        if file:
            now = loop_time()
            self._longest_s = max(self._longest_s or 0.0, now - began)
            self._limit.count_file(len(file.data), now, has_backlog=bool(self._waiting))
        return file

    async def _fetch_through(self, relay: _Uplink, entry: Entry) -> SmallFile | None:
        assert self._balancer.relays is not None
        request = FileRequest(entry.url, entry.path, entry.size, entry.checksum)
        async with asyncio.timeout(PATIENCE_S + MAX_RELAY_SLOWDOWN * (self._longest_s or 0.0)):
            with closing(await self._balancer.relays.open(relay.node, self._request.task_id, request)) as body:
                answer = await _read(body, _MAX_ANSWER_BYTES, partial(self._admit, is_relayed=True))
        if (file := _decode_answer(answer or b"")) is None:
            return None
        await _check(file.data, entry)
        if entry.size is None and not (entry.checksum or file.validator):
            # A relayed file without a listed size, checksum or validator is refused: it could be the login page of the
            # relay's network.
            raise Conflict("relay.refused")
        relay.backoff.reset()
        self._balancer.relayed_files.count(len(file.data))
        return file

    def _pause(self, relay: _Uplink, error: Exception) -> None:
        """Give a relay that has failed no files for a while."""
        if relay.not_before <= loop_time():  # A relay's requests fail together, which counts once.
            reason = error.detail if isinstance(error, AriaClusterError) else type(error).__name__
            log.info("relay left out", task=self._request.task_id, node=relay.node, reason=reason)
            relay.not_before = loop_time() + relay.backoff.next_delay()

    async def _admit(self, length: int, *, is_relayed: bool = False) -> None:
        while length:
            granted = await self._request.throttle.take(length)
            self._request.on_received(granted, is_relayed)
            length -= granted


class _Connection:
    """A `Connection` that a `_Client` has handed out."""

    def __init__(self, client: _Client, uplink: _Uplink) -> None:
        self._client = client
        self.uplink: _Uplink | None = uplink
        """The uplink that this connection uses; None while it waits for another uplink, and after its release."""

    async def fetch(self, entry: Entry) -> SmallFile | None:
        return await self._client.fetch(self, entry)


class HttpSmallFiles:
    """Creates the clients that fetch the small files of groups over HTTP."""

    def __init__(self, network: OriginNetwork, clock: Clock, balancer: UplinkBalancer) -> None:
        self._network, self._clock, self._balancer = network, clock, balancer

    def open(self, request: ClientRequest) -> SmallFileClient:
        """Return a new client for the small files of one group."""
        spec = request.spec
        session = OriginSession.of(self._network, self._clock, spec, request.local_servers)
        if spec.group and spec.urls:
            session.cookies = self._network.group_cookies.of(spec)
        return _Client(session, self._balancer, request)
