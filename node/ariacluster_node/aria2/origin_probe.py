"""Ask origin servers about a file without downloading it."""

import asyncio
import base64
import contextlib
import re
import socket
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol

import aiohttp
import msgspec
import structlog
from aiohttp import AddrInfoType
from yarl import URL

from ariacluster.domain.errors import ConfigError
from ariacluster.domain.task import TaskSpec
from ariacluster.domain.task_validation import DOCUMENTS
from ariacluster.protocol.allowed_networks import is_local, is_this_machine
from ariacluster.protocol.routes import OUTGOING
from ariacluster_node.aria2.http_validators import validator_of
from ariacluster_node.aria2.resolver import Resolver
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.credential_detection import is_trusted, public_headers, public_link

log = structlog.get_logger()


ANSWER_TIMEOUT_S = 5.0
"""Seconds for a whole probe, including the wait for a connection and redirects."""

CONNECT_TIMEOUT_S = 3.0

MAX_REDIRECTS = 5

MAX_CONNECTIONS = 16
MAX_CONNECTIONS_PER_HOST = 4
"""A thousand links to one server must not look like an attack."""

MAX_HEADER_BYTES = 8190
"""Limit of one response header; aiohttp limits their number."""

REDIRECTS = frozenset({301, 302, 303, 307, 308})

TRY_GET = frozenset({403, 404, 405, 501})
"""Statuses that some servers return for HEAD although GET would work."""


ProxiesFor = Callable[[Mapping[str, str], tuple[str, ...]], contextlib.AbstractAsyncContextManager[Mapping[str, str]]]
"""See `EgressProxy.proxies_for`."""

USER_AGENT = "aria2/1.37.0"
"""The same as aria2's, because some servers respond differently to other clients."""

SCHEMES = ("http", "https")

PROXY_OPTIONS = frozenset({"all-proxy", "http-proxy", "https-proxy", "ftp-proxy"})

IGNORED_HEADERS = frozenset(
    {
        "accept-encoding", "connection", "content-length", "content-type", "expect", "if-match", "if-modified-since",
        "if-none-match", "if-range", "if-unmodified-since", "keep-alive", "range", "te", "trailer", "transfer-encoding",
        "upgrade",
    }
)  # fmt: skip
"""Task headers that are not sent, because they would change the meaning of the response or the connection."""

MAX_MEDIA_TYPE_CHARS = 100

MAX_SIZE = 2**62
"""Bytes. Larger sizes are ignored."""

DOCUMENT_TYPES = ("application/x-bittorrent", "application/metalink4+xml", "application/metalink+xml")
"""aria2 treats these types as documents, regardless of the file name."""

_RANGE = re.compile(r"bytes (?:\d+-\d+|\*)/(\d+)")


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """An origin server's response for a file. `size` in bytes, 0 if unknown. `validator`: from ETag and Last-Modified (see
    `http_validators`), empty if there is no usable one. `status`: HTTP status.
    `media_type`: for example `text/html`. `redirected`: the final URL differs from the link. `is_empty`: the
    server says that there are no bytes."""

    size: int = 0
    validator: str = ""
    status: int = 0
    media_type: str = ""
    redirected: bool = False
    is_empty: bool = False


class OriginProbe(Protocol):
    """Requests to origin servers, without downloading the file. Never raises. `local_servers`: see `Job`."""

    async def probe(
        self, spec: TaskSpec, *, skip_head: bool = False, local_servers: tuple[str, ...] = ()
    ) -> Probe | None:
        """Return what the origin server says about the file. None if it does not answer in time, or for non-HTTP links.
        `skip_head`: ask with GET at once, because some servers answer HEAD differently."""

    async def is_unreachable(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> bool:
        """Return whether no origin server accepts a connection. False if the task uses a proxy or has no server."""


class HttpOriginProbe:
    """Implement `OriginProbe`. `allow_local`: also probe servers on this machine."""

    def __init__(
        self,
        clock: Clock,
        resolver: Resolver | None = None,
        *,
        allow_local: bool = False,
        tls: ssl.SSLContext | bool = True,
        behind_proxy: bool = False,
        proxies_for: ProxiesFor = lambda *_: contextlib.nullcontext({}),
    ) -> None:
        """`tls`: how to verify servers, False: not at all. `behind_proxy`: the node must not connect to servers directly."""
        self._tls = tls
        self._loading_certificates = asyncio.Lock()
        self._behind_proxy = behind_proxy
        self._proxies_for = proxies_for
        self._clock = clock
        self._resolver = resolver or Resolver()
        self._allow_local = allow_local
        self._session: aiohttp.ClientSession | None = None

    async def start(self) -> None:
        connector = aiohttp.TCPConnector(
            limit=MAX_CONNECTIONS,
            limit_per_host=MAX_CONNECTIONS_PER_HOST,
            resolver=self._resolver,
            keepalive_timeout=5.0,
            socket_factory=self._create_socket,
        )
        self._session = _create_session(connector)

    async def stop(self) -> None:
        if self._session is not None:
            session, self._session = self._session, None
            await session.close()

    def _create_socket(self, address: AddrInfoType) -> socket.socket:
        """Create the socket for a connection to `address`, which is that of a link or of a redirect."""
        family, kind, protocol, _, target = address
        self._check_address(str(target[0]))
        return socket.socket(family, kind, protocol)

    def _check_address(self, address: str) -> None:
        if not self._allow_local and is_local(address):
            raise OSError("This node asks no servers on its own machine.")

    async def probe(
        self, spec: TaskSpec, *, skip_head: bool = False, local_servers: tuple[str, ...] = ()
    ) -> Probe | None:
        try:
            if (session := self._session) is None or (link := _link_of(spec)) is None:
                return None
            url = _parse_url(link)
            async with asyncio.timeout(ANSWER_TIMEOUT_S), contextlib.AsyncExitStack() as stack:
                if proxies := await stack.enter_async_context(self._proxies_for(spec.options, local_servers)):
                    # The egress proxy is on this machine, and checks the addresses itself.
                    session = await stack.enter_async_context(_create_session(aiohttp.TCPConnector(force_close=True)))
                probe = None if skip_head else await self._ask(session, proxies, "HEAD", spec, url)
                if probe is None or probe.status in TRY_GET:
                    probe = await self._ask(session, proxies, "GET", spec, url)
                return probe
        except Exception as error:
            # A link or a server can make the library raise anything. Don't log the message: it may contain secrets of the link.
            log.debug("origin check failed", servers=origins_of(spec), reason=type(error).__name__)
            return None

    async def is_unreachable(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> bool:
        origins = [] if self._behind_proxy or PROXY_OPTIONS & spec.options.keys() else origins_of(spec)
        for origin in origins:
            host, _, port = origin.rpartition(":")
            with contextlib.suppress(OSError, TimeoutError, UnicodeError):  # TimeoutError: of `asyncio.timeout`
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    await self._connect(host.strip("[]"), int(port), is_permitted=origin in local_servers)
                return False
        return bool(origins)

    async def _connect(self, host: str, port: int, *, is_permitted: bool) -> None:
        """Connect to any address of the host and close again. Raises `OSError`."""
        last_error = OSError("It has no address.")
        for found in await self._resolver.resolve(host, port, socket.AF_UNSPEC):
            try:
                if not (is_permitted and is_this_machine(found["host"])):
                    self._check_address(found["host"])
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    _, writer = await asyncio.open_connection(found["host"], found["port"])
            except (OSError, TimeoutError) as error:
                last_error = OSError(str(error))
                continue
            writer.transport.abort()
            return
        raise last_error

    async def _tls_context(self) -> ssl.SSLContext | bool:
        """Load the system's CA certificates at the first use. aiohttp's default context has none, see `preload`."""
        async with self._loading_certificates:
            if self._tls is True:
                self._tls = await asyncio.to_thread(ssl.create_default_context)
        return self._tls

    async def _ask(
        self, session: aiohttp.ClientSession, proxies: Mapping[str, str], method: str, spec: TaskSpec, first_url: URL
    ) -> Probe:
        """Send the request and read the response. Follows redirects itself, so that each server gets only its own secrets."""
        url, probe = first_url, Probe()
        cookies = aiohttp.CookieJar(unsafe=True, quote_cookie=False)  # `unsafe`: also those of IP addresses
        for _ in range(MAX_REDIRECTS + 1):
            headers = _request_headers(spec, first_url, url)
            if (own := cookies.filter_cookies(url)) and all(name.lower() != "cookie" for name, _ in headers):
                headers.append(("Cookie", "; ".join(f"{name}={cookie.value}" for name, cookie in own.items())))
            if method == "GET":
                headers.append(("Range", "bytes=0-0"))
            async with session.request(
                method,
                url.with_user(None),  # it is in the headers
                headers=headers,
                allow_redirects=False,
                proxy=proxies.get(url.scheme),
                ssl=await self._tls_context() if url.scheme == "https" else True,
            ) as response:
                if method == "GET":
                    response.close()  # also closes the connection, without reading the body
                location = response.headers.get("Location") if response.status in REDIRECTS else None
                if location is None:
                    probe = _read_response(response.status, response.headers, self._clock.now())
                    return msgspec.structs.replace(probe, redirected=url != first_url)
            probe = Probe(status=response.status)
            cookies.update_cookies(response.cookies, url)
            url = url.join(_parse_url(location))
            if url.scheme not in SCHEMES or not url.host or _is_document_path(url.raw_path):
                break
        return probe


def tls_verification(ca_file: Path | None) -> ssl.SSLContext | bool:
    """Return how to verify servers: by the usual certificates, and those in `ca_file`."""
    if ca_file is None:
        return True
    context = ssl.create_default_context()
    try:
        context.load_verify_locations(ca_file)
    except (OSError, ssl.SSLError):
        raise ConfigError(f"{ca_file} has no CA certificates in PEM format.", field="ca_certificate") from None
    return context


def _create_session(connector: aiohttp.TCPConnector) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=connector,
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S),
        cookie_jar=aiohttp.DummyCookieJar(),  # tasks must not share cookies
        auto_decompress=False,
        max_line_size=MAX_HEADER_BYTES,
        max_field_size=MAX_HEADER_BYTES,
    )


# -- the request -------------------------------------------------------------------------------------------------------


def _link_of(spec: TaskSpec) -> str | None:
    """Return the first link that can be probed. None for torrents and Metalinks, whose size is not that of the download."""
    if not any(url[:4].lower() == "http" for url in spec.urls):
        return None
    urls = [_parse_url(url) for url in spec.urls]
    if _is_document_path(spec.out or "") or any(_is_document_path(url.raw_path) for url in urls):
        return None
    return next((text for text, url in zip(spec.urls, urls, strict=True) if url.scheme in SCHEMES and url.host), None)


def _parse_url(link: str) -> URL:
    """Parse a URL without quoting it again, which would break signed links."""
    return URL(link, encoded=link.isascii())


def _is_document_path(path: str) -> bool:
    return path.lower().endswith(DOCUMENTS)


def _request_headers(spec: TaskSpec, first_url: URL, url: URL) -> list[tuple[str, str]]:
    """Return the headers for `url`, which `first_url` has redirected to. As in aria2, a task's header overrides an option."""
    trusted = is_trusted(str(url), [str(first_url)])
    lines = [*spec.headers, *([spec.options["header"]] if "header" in spec.options else [])]
    referer = _referer(spec, first_url)
    if not trusted:
        lines, referer = list(public_headers(lines)), public_link(referer)
    given = [(name.strip(), value.strip()) for name, _, value in (line.partition(":") for line in lines)]
    kept = [(name, value) for name, value in given if name.lower() not in IGNORED_HEADERS]
    named = {name.lower() for name, _ in kept}
    defaults = {"User-Agent": spec.options.get("user-agent", USER_AGENT), "Referer": referer}
    if "origin" in named:
        defaults[OUTGOING] = "1"
    if "authorization" not in named:
        defaults["Authorization"] = _authorization(spec, url, trusted=trusted)
    kept += [(name, value) for name, value in defaults.items() if value and name.lower() not in named]
    return [*kept, ("Accept-Encoding", "identity")]


def _referer(spec: TaskSpec, first_url: URL) -> str:
    referer = spec.options.get("referer", "")
    return str(first_url.with_user(None).with_fragment(None)) if referer == "*" else referer


def _authorization(spec: TaskSpec, url: URL, *, trusted: bool) -> str:
    """Return Basic credentials (RFC 7617) from the link, or else from the options."""
    user, password = url.user, url.password
    if user is None and trusted:
        user, password = spec.options.get("http-user"), spec.options.get("http-passwd")
    if user is None:
        return ""
    return "Basic " + base64.b64encode(f"{user}:{password or ''}".encode()).decode()


# -- the response ------------------------------------------------------------------------------------------------------


def _read_response(status: int, headers: Mapping[str, str], now: int) -> Probe:
    """Convert a response to a probe result. `now` (ms) is used if the server sends no date."""
    if status >= 400:
        size = _total_of_range(headers) if status == 416 else 0
        return Probe(status=status, size=size, is_empty=headers.get("Content-Range") == "bytes */0")
    if status not in (200, 203, 204, 206) or _is_document_response(headers):
        return Probe(status=status)
    media_type = _media_type(headers) if len(_media_type(headers)) <= MAX_MEDIA_TYPE_CHARS else ""
    return Probe(
        status=status,
        size=_size(status, headers),
        validator=validator_of(headers, now),
        media_type=media_type,
        is_empty=status == 204 or headers.get("Content-Length") == "0",
    )


def _media_type(headers: Mapping[str, str]) -> str:
    return headers.get("Content-Type", "").partition(";")[0].strip().lower()


def _is_document_response(headers: Mapping[str, str]) -> bool:
    name = headers.get("Content-Disposition", "").lower()
    return _media_type(headers) in DOCUMENT_TYPES or any(ending in name for ending in DOCUMENTS)


def _size(status: int, headers: Mapping[str, str]) -> int:
    if headers.get("Content-Encoding", "identity").strip().lower() not in ("", "identity"):
        return 0  # the length is that of the encoded body
    return _total_of_range(headers) if status == 206 else _parse_size(headers.get("Content-Length", ""))


def _total_of_range(headers: Mapping[str, str]) -> int:
    """Return the total size from Content-Range (RFC 9110, section 14.4)."""
    found = _RANGE.fullmatch(headers.get("Content-Range", "").strip())
    return _parse_size(found[1]) if found else 0


def _parse_size(text: str) -> int:
    text = text.strip()
    if not (text.isascii() and text.isdigit()) or len(text) > 19:
        return 0
    return number if (number := int(text)) <= MAX_SIZE else 0
