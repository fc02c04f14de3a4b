"""Ask origin servers about a task without downloading it."""

import asyncio
from typing import Protocol
from weakref import WeakValueDictionary

import msgspec
import structlog

from ariacluster.domain.file_names import DEFAULT_NAME, name_after_redirect
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import DOCUMENTS, is_one_file
from ariacluster.domain.url_parser import is_torrent_link, origin_of, split
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.content.announcements import name_in
from ariacluster_node.gateway.content.response import Response
from ariacluster_node.gateway.errors import GatewayError, Redirected
from ariacluster_node.gateway.origin_session import TRY_GET, OriginSession, name_of_server
from ariacluster_node.gateway.versions import version_of
from ariacluster_node.system.clock import Clock

log = structlog.get_logger()

ANSWER_TIMEOUT_S = 5.0
"""Seconds for a whole probe, including redirects."""

MAX_PER_SERVER = 4
"""The most probes that run at once for one server. A thousand links to one server must not look like an attack."""

DOCUMENT_TYPES = ("application/x-bittorrent", "application/metalink4+xml", "application/metalink+xml")


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """The facts that an origin server gives about a file, without sending it."""

    size: int = 0
    """The size in bytes; 0 if unknown."""
    validator: str = ""
    """The strong ETag and date, as in `Version.validator`; empty if the server sends neither."""
    name: str = DEFAULT_NAME
    """The file name that a download would get."""
    checksum: str = ""
    """The file's SHA-256 as `sha-256=HEX`; empty if the server sends none."""
    is_page: bool = False
    """Whether a web page has answered in place of the file, such as that of a login or a hotel's portal."""
    is_missing: bool = False
    """Whether the server says that it has no such file. The other fields are unknown then."""


class OriginProbe(Protocol):
    """Asks origin servers about a task without downloading it. Its methods never raise.

    Their argument `local_servers` lists the servers on this machine (`host:port`) that the task may use.
    """

    async def probe(
        self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), with_get: bool = False
    ) -> Probe | None:
        """Return what the server of the task's first HTTP link says about the file.

        Return None if the server fails or is too slow, and for torrents and Metalinks. `with_get` asks for one byte instead
        of sending HEAD, which some servers answer wrongly. That may use up a link that works only once.
        """

    async def connection_error(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> str:
        """Return an error message if none of the task's servers accepts a connection; else empty.

        It is also empty if the task uses a proxy or has no server.
        """


class HttpOriginProbe(OriginProbe):
    """Implement `OriginProbe`, with the same requests and routes as a download."""

    def __init__(self, network: OriginNetwork, clock: Clock) -> None:
        self._network = network
        self._clock = clock
        self._slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    async def probe(
        self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), with_get: bool = False
    ) -> Probe | None:
        link = probed_link(spec)
        if not link or not is_one_file(spec) or _is_document(spec, spec.out or ""):
            return None
        session = OriginSession.of(self._network, self._clock, spec, local_servers)
        if not spec.listed:
            if is_torrent_link(link):
                return None
            session.check_redirect = refuse_torrent
        slots = self._slots.setdefault(name_of_server(link), asyncio.Semaphore(MAX_PER_SERVER))
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S), slots:
                response = await (_request_byte if with_get else _request_headers)(session, link)
                response.close()
        except (GatewayError, TimeoutError) as error:
            log.debug("origin check failed", servers=[origin_of(url) for url in spec.urls], reason=type(error).__name__)
            is_missing = isinstance(error, GatewayError) and error.status in (404, 410)
            return Probe(is_missing=True) if is_missing else None
        version = version_of(response.headers, response.extent.size, "", self._clock.now())
        name = name_in(response.headers)
        if _is_document(spec, name or split(response.url).path, version.media_type):
            return None  # A torrent's or Metalink's size and version are not those of the files that it lists.
        expects_page = bool(name) or error_pages.names_page(name_after_redirect(link, link) or "")
        looks_like_page = version.media_type in error_pages.HTML and version.size < error_pages.PAGE_BYTES
        return Probe(
            size=0 if version.encoding else version.size,
            validator=version.validator,
            name=response.name_for(link),
            checksum="" if version.encoding else _sha_256_of(response),
            is_page=looks_like_page and not expects_page,
        )

    async def connection_error(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> str:
        servers = [target for target in map(split, spec.urls) if target.port]
        reason = ""
        for target in servers:
            if self._network.proxy_for(target, spec.options, local_servers):
                return ""
            try:
                route = await self._network.route(target, spec.options, local_servers)
                _, writer = await self._network.open_stream(route, target, ANSWER_TIMEOUT_S, ANSWER_TIMEOUT_S)
            except GatewayError as error:
                reason = reason or error.message
            else:
                writer.transport.abort()
                return ""
        return reason


def probed_link(spec: TaskSpec) -> str:
    """Return the link about which `OriginProbe.probe` asks; empty if the task has no HTTP link."""
    return next((url for url in spec.urls if split(url).scheme in ("http", "https")), "")


def refuse_torrent(target: str) -> None:
    """Raise `GatewayError` for the link of a torrent. Its server may be asked only by the nodes in `torrent_nodes`."""
    if is_torrent_link(target):
        raise Redirected(target)


def _sha_256_of(response: Response) -> str:
    return next((checksum for checksum in response.announced.checksums if checksum.startswith("sha-256=")), "")


def _is_document(spec: TaskSpec, name: str, media_type: str = "") -> bool:
    return not spec.listed and (media_type in DOCUMENT_TYPES or name.lower().endswith(DOCUMENTS))


async def _request_headers(session: OriginSession, link: str) -> Response:
    """Request a link with HEAD, or with a GET for one byte if the server refuses HEAD."""
    try:
        return await session.get(link, {}, method="HEAD")
    except GatewayError as error:
        if error.status not in TRY_GET:
            raise
    return await _request_byte(session, link)


async def _request_byte(session: OriginSession, link: str) -> Response:
    return await session.get(link, {"Range": "bytes=0-0"})
