"""Request the index pages for one listing: at the pace that the server allows, and within the node's budget of memory."""

import asyncio
import re
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from io import BytesIO
from types import TracebackType
from typing import Self

from ariacluster.domain.error_codes import TIMEOUT
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.listing import MAX_ENTRIES
from ariacluster.domain.task import FailureKind
from ariacluster.timing import loop_time
from ariacluster_node.gateway.content.codings import UnknownCoding
from ariacluster_node.gateway.content.response import Response
from ariacluster_node.gateway.errors import TRY_AGAIN, GatewayError
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.response_headers import codings_of
from ariacluster_node.sources.page_budget import NoRoom, PageBudget, Share

CONNECTIONS = 6
"""The most requests that a listing makes at once, as in browsers. Python's `http.server` drops further connections that arrive
at the same time."""

MAX_TOTAL_BYTES = 1024 * MAX_ENTRIES

RETRY_DELAYS_S = (0.25, 1.0, 3.0)

RATE_LIMIT_DELAYS_S = {503: (1.0, 3.0, 8.0), 429: (1.0, 3.0, 8.0, 15.0, 35.0)}
"""The delays of further retries after `RETRY_DELAYS_S`, by HTTP status. They apply once the server has answered other requests,
which suggests a rate limit. Many such limits last a minute."""

MAX_WAIT_S = 300
"""The longest wait that a server may ask for. Hugging Face resets its limits after this time."""

MIN_GAP_S, MAX_GAP_S = 0.05, 1.5
"""The time between two requests to a server that has been busy. It doubles while the server refuses requests."""

LIMIT_WINDOW_S = 1.0
"""The time after slowing down during which further refusals don't slow a listing down again. Servers count the requests of at
least this time, so they go on refusing for that long."""

GAP_AFTER_SUCCESS = 0.9
"""The factor by which each successful request shortens the gap between requests. About one request in seven then tests the
server's limit."""

FAILURES_TO_GIVE_UP = CONNECTIONS
"""After this many pages in a row have failed with all their retries, further pages get only one try each."""

_UNPOOLED_BYTES = 33 * 1024 * 1024
"""The size of the buffer with which a large page starts. It costs nothing until it is written, and glibc returns it to the
system afterwards, which it would not do for a smaller buffer."""

_NEXT = re.compile(r'<([^<>]*+)>[^<>]*?\brel="?next\b', re.IGNORECASE)

Wants = Callable[[Response], bool]


class LimitReached(ListingFailed):
    """A limit for the whole listing was reached, so the listing fails instead of skipping the current folder."""


def next_link_in(headers: Mapping[str, str]) -> str:
    """Return the link to the next page in the header `Link` (RFC 8288); empty if there is none."""
    found = _NEXT.search(",".join(value for name, value in headers.items() if name.lower() == "link"))
    return found[1] if found else ""


class Page:
    """A completely read response, whose body counts toward the memory budget. Close it before you request another page."""

    def __init__(self, response: Response, body: bytes, release: Callable[[], None]) -> None:
        self.url = response.url
        """The URL that has answered, after redirects."""
        self.headers: Mapping[str, str] = response.headers
        self.size = response.extent.size
        """The size of the file in bytes according to the headers; None if they don't tell."""
        self.is_redirected = bool(response.redirects)
        self.body = body
        self._release = release

    @property
    def next_link(self) -> str:
        """The link to the next page; empty if there is none."""
        return next_link_in(self.headers)

    def close(self) -> None:
        """Drop the body, and give its memory back."""
        self.body = b""
        self._release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, _error: object, trace: TracebackType | None) -> None:
        # An error lives until the garbage collector runs, and the variables in its traceback would keep the body in memory.
        traceback.clear_frames(trace)
        self.close()


class _Backoff:
    """Decides when the requests of one listing start, and when a failed one is repeated. Times are those of the event loop.

    A failed request waits for its own delay. If the server is busy, all requests also keep a gap between their starts.
    """

    def __init__(self) -> None:
        self._gap_s = 0.0
        """The shortest time between the starts of two requests."""
        self._last_start = self._slowed_at = self._not_before = 0.0
        self._starting = asyncio.Lock()
        self._has_answered = False
        self._failures_in_a_row = 0
        """The pages that have failed with all their retries since the last success."""

    @property
    def _has_given_up(self) -> bool:
        return self._failures_in_a_row >= FAILURES_TO_GIVE_UP

    async def wait(self) -> float:
        """Wait until a request may start, and return that time. Once retries are given up, return 0 at once."""
        if self._has_given_up:
            return 0.0
        now = asyncio.get_running_loop().time
        async with self._starting:
            if (delay := max(self._last_start + self._gap_s, self._not_before) - now()) > 0:
                await asyncio.sleep(delay)
            self._last_start = now()
        return self._last_start

    def note_success(self) -> None:
        """Record that the server has answered, and shorten the gap between requests."""
        self._has_answered, self._failures_in_a_row = True, 0
        self._gap_s *= GAP_AFTER_SUCCESS

    def note_failure(self, error: GatewayError, retries: int, started_at: float) -> float | None:
        """Record that a request has failed after `retries` retries. Return the seconds until the next one; None to give up."""
        delays = list(self._delays_after(error))
        if not delays:
            return None
        if retries >= len(delays):
            self._failures_in_a_row += 1
            return None
        if error.kind is FailureKind.THROTTLED and self._has_answered:
            self.slow_down(started_at, error.retry_after / 1000)
        return max(delays[retries], error.retry_after / 1000)

    def slow_down(self, started_at: float, wait_s: float) -> None:
        """Start no request for `wait_s`, and double the gap, unless the refused request started around the last doubling."""
        now = loop_time()
        self._not_before = max(self._not_before, now + wait_s)
        if started_at >= self._slowed_at + LIMIT_WINDOW_S:
            self._gap_s = min(max(2 * self._gap_s, MIN_GAP_S), MAX_GAP_S)
            self._slowed_at = now

    def _delays_after(self, error: GatewayError) -> Iterator[float]:
        """Yield the delay before each retry of a request that fails with this error; none if it is not to be repeated."""
        is_temporary = error.kind is FailureKind.THROTTLED or error.status in (TRY_AGAIN, 500)
        takes_too_long = error.code == TIMEOUT or error.retry_after > MAX_WAIT_S * 1000
        if not is_temporary or takes_too_long or self._has_given_up:
            return
        yield from RETRY_DELAYS_S
        if self._has_answered:
            yield from RATE_LIMIT_DELAYS_S.get(error.status, ())


class PageRequests:
    """The HTTP requests of one listing."""

    def __init__(self, session: OriginSession, budget: PageBudget) -> None:
        self._session = session
        self._budget = budget
        self._shares: set[Share] = set()
        self._connections = asyncio.Semaphore(CONNECTIONS)
        self._backoff = _Backoff()
        self._received_bytes = 0

    async def fetch(
        self,
        url: str,
        headers: Mapping[str, str] | None = None,
        method: str = "GET",
        *,
        wants: Wants | None = lambda _: True,
        weight: int = 1,
    ) -> Page:
        """Request a page, and repeat the request if the server is busy or the connection breaks.

        The body is read only if `wants` accepts the response by its headers and first bytes; otherwise it stays empty. `weight`
        is the memory that the caller needs for each byte of the body. Raises `GatewayError` and `ListingFailed`.
        """
        retries = 0
        while True:
            started_at = await self._backoff.wait()
            try:
                page = await self._request(url, headers or {}, method, None if method == "HEAD" else wants, weight)
            except GatewayError as error:
                delay_s = self._backoff.note_failure(error, retries, started_at)
                if delay_s is None:
                    raise
                await asyncio.sleep(delay_s)
                retries += 1
            else:
                self._backoff.note_success()
                return page

    async def _request(
        self, url: str, headers: Mapping[str, str], method: str, wants: Wants | None, weight: int
    ) -> Page:
        async def request(*, may_wait: bool) -> Page:
            async with self._connections:
                with closing(await self._session.get(url, headers, method=method)) as response:
                    if wants is None or not await _is_wanted(response, wants):
                        return Page(response, b"", lambda: None)
                    return await self._read(response, weight, may_wait=may_wait)

        try:
            return await request(may_wait=False)
        except NoRoom:
            pass
        async with self._budget.right_to_wait:
            return await request(may_wait=True)

    async def _read(self, response: Response, weight: int, *, may_wait: bool) -> Page:
        share = Share(self._budget)
        self._shares.add(share)

        def release() -> None:
            share.release()
            self._shares.discard(share)

        with BytesIO(bytes(_UNPOOLED_BYTES if may_wait else 0)) as body, ExitStack() as on_error:
            on_error.callback(release)
            async for block in response.blocks():
                await share.grow_to(weight * (body.tell() + len(block)), may_wait=may_wait)
                self.count_received(body.write(block))
            on_error.pop_all()
            body.truncate()
            return Page(response, body.getvalue(), release)

    def count_received(self, size: int) -> None:
        """Count received bytes. Raises `LimitReached` once the server has sent more than the largest listing has."""
        self._received_bytes += size
        if self._received_bytes > MAX_TOTAL_BYTES:
            raise LimitReached("listing.too_large")

    def close(self) -> None:
        """Give back the memory of pages that a failed listing has left open."""
        while self._shares:
            self._shares.pop().release()


async def _is_wanted(response: Response, wants: Wants) -> bool:
    try:
        await response.decode(codings_of(response.headers))
    except UnknownCoding:
        # The coding of a file doesn't matter, because a listing reads only pages.
        if wants(response):
            raise
        return False
    await response.read_head()
    return wants(response)
