"""Answer aria2's requests for one download: give aria2 an address for each link, serve these addresses, and keep the errors."""

import asyncio
import hashlib
import re
import secrets
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from ariacluster.domain import error_codes
from ariacluster.domain.errors import Unavailable
from ariacluster.domain.task import FailureKind
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.auth.interface import Login
from ariacluster_node.gateway.connections import Route
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.content.response import Response
from ariacluster_node.gateway.errors import GatewayError, UnconfirmedMirror
from ariacluster_node.gateway.origin_session import OriginSession, is_announce, name_of_server
from ariacluster_node.gateway.reader_priority import STALL_S, STEP_BYTES, ReaderPriority
from ariacluster_node.gateway.remote_file import ByteRange, FetchVersion, Mirror, RemoteFile
from ariacluster_node.gateway.response_headers import Extent
from ariacluster_node.gateway.uplinks import PIECE_BYTES, Body, DownloadUplinks, Part, UplinkBalancer
from ariacluster_node.gateway.version_record import VersionRecord
from ariacluster_node.storage.interface import Reserve
from ariacluster_node.system.concurrency import Throttle

DOMAIN = ".invalid"
"""The ending of the made-up host names that aria2 gets instead of the real links.

No name server resolves it (RFC 6761, section 6.4), so aria2 can reach these addresses only through the gateway.
"""

PATH = re.compile(r"/([0-9a-f]{32})/([0-9]{1,9})([/?]\S*)?")
"""The path of a gateway address: the download's token, the number of the link, and anything that aria2 has appended."""

_ADDRESS = re.compile(rf"http://\w+{re.escape(DOMAIN)}{PATH.pattern}")

MIN_RESERVED_STEP, MAX_RESERVED_STEP = 256 << 10, 16 << 20
"""The bounds for the bytes of disk space that are reserved at a time for a file of unknown size. They grow with the file."""

MAX_HOLD_S = 5.0
"""The longest time for which the first response waits for aria2 to restart its download with new options."""

MAX_ANNOUNCE_BYTES = 1 << 20
"""The longest answer of a tracker. One with 50 peers has 400 bytes."""

_ZEROS = bytes(64 * 1024)

_MOST_HOPEFUL_FIRST = (FailureKind.ORIGIN, FailureKind.THROTTLED, FailureKind.UNREACHABLE)


class Reply(NamedTuple):
    """A response that the gateway sends to aria2. The caller must call `close` in any case."""

    status: int
    headers: Mapping[str, str]
    length: int | None
    """The length of the body in bytes; None if unknown."""
    blocks: AsyncIterator[bytes]
    """The body. Iterating over it may raise `GatewayError`."""
    close: Callable[[], None] = lambda: None


class FtpTransfer(NamedTuple):
    """An FTP data connection that a server has offered, and that aria2 is about to open through the gateway."""

    route: Route
    is_safe_to_end: asyncio.Future[bool]
    """Whether the data connection may end normally.

    It becomes true if aria2 knows the file's size or has got all of it. Otherwise the connection must end with a reset, or
    aria2 would take the file for complete.
    """


Address = tuple[str, int]
"""The host and the port of a server."""

Handler = Callable[[str, ByteRange], Awaitable[Reply]]
"""Answers aria2's request for a gateway address. It gets the real link, with anything that aria2 has appended, and the wanted
range. Raises `GatewayError`."""


class _Delay(NamedTuple):
    """A server's request not to be contacted for a while (Retry-After)."""

    until: float
    """The loop time at which the server may be contacted again."""
    error: GatewayError


class _Link(NamedTuple):
    """A real link that aria2 knows only by a gateway address, and the function that answers requests for that address."""

    url: str
    handler: Handler


class GatewayDownload:
    """The gateway's side of one attempt of a download. Its addresses work until `Gateway.close`.

    Args:
        session: Makes the requests to the servers.
        folder: The staging folder, where the versions of partial files are recorded.
        on_change: Is called when the download needs new options, or must end because a file has changed or the disk is full.
        throttles: The speed limits of the download and of the node.
        task_id: The id of the task, or of the group for one of its files.
        counts_tries: The cluster counts and repeats failed requests itself. So until the first bytes have arrived, aria2's own
            retries get the last error again and reach no server.
        uplinks: Spreads the connections over relays. Without it, no relay is used.
        reserve: Reserves disk space before aria2 gets the bytes.
        options_for: Gets the file's size in bytes and the server's latency in seconds from the first response, and returns the
            options that aria2 should change for such a file; see `take_new_options`.
        on_announce: Gets a tracker's link, and its answer to an announce or the error of that request.
    """

    def __init__(
        self,
        session: OriginSession,
        folder: Path,
        on_change: Callable[[], None],
        throttles: Sequence[Throttle] = (),
        *,
        task_id: str = "",
        counts_tries: bool = False,
        uplinks: DownloadUplinks | None = None,
        reserve: Reserve | None = None,
        options_for: Callable[[int, float], Mapping[str, str]] | None = None,
        on_announce: Callable[[str, bytes | GatewayError], None] = lambda link, outcome: None,
    ) -> None:
        self.token = secrets.token_hex(16)
        self.session = session
        self.task_id = task_id
        self.record = VersionRecord(folder)
        self.reader_priority = ReaderPriority(throttles)
        self.uplinks = uplinks or DownloadUplinks(UplinkBalancer(), "", on_change)
        self.files: list[RemoteFile] = []
        self.has_udp_tracker = False
        self.ftp_links: list[str] = []
        """The download's FTP and SFTP links. If there are none, the gateway refuses to open a tunnel for aria2."""
        self.has_ftp_login = False
        """Whether aria2 has got the task's FTP login, which it would send to every FTP or SFTP server."""
        self.remembered_ftp_login: Login | None = None
        """The remembered login that aria2 has got instead, if any."""
        self.has_passed_ftp_login = False
        """Whether the download has ended its trial of that login without a refusal."""
        self.ftp_servers: dict[Address, bool] = {}
        """The download's FTP servers, and whether each has begun a transfer."""
        self.sftp_servers: set[Address] = set()
        """The servers of the download's SFTP links."""
        self.ftp_transfers: dict[Address, FtpTransfer] = {}
        """The data connections that FTP servers have offered, by host and data port."""
        self.last_sftp_server: Address | None = None
        """The last SFTP server whose key has passed, and to which aria2 has then sent a login."""
        self.ftp_errors: dict[Address, GatewayError] = {}
        self._last_error: GatewayError | None = None
        """The last error of any address. Web seeds and trackers have no `Mirror`, and a success clears a mirror's error."""
        self._on_change = on_change
        self._on_announce = on_announce
        self._options_for = options_for
        self._new_options: Mapping[str, str] = {}
        self._held: dict[str, Response] = {}
        """The first response by its link, while aria2 restarts the download with new options."""
        self._reserve = reserve
        self._reserved: dict[RemoteFile, int] = {}
        """The bytes of disk space that are reserved for each file."""
        self._reserved_total = 0
        self._no_room: GatewayError | None = None
        self._allows_retries = not counts_tries
        self._testing_ranges: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """A lock for each link, held during the request that shows whether its server sends ranges."""
        self._links: list[_Link] = []
        self._shared: dict[str, str] = {}
        """The address of each web seed and tracker, by its link."""
        self._delays: dict[str, _Delay] = {}
        """The servers of web seeds and trackers that have asked not to be contacted for a while, by host."""
        self._ftp_files: dict[tuple[Address, tuple[bytes, ...]], list[tuple[RemoteFile, Mirror]]] = {}

    # -- addresses: the methods below may run in a thread, as long as aria2 doesn't have the download yet --------------

    def add_file(self, links: Sequence[str], spec: FileSpec) -> list[str]:
        """Register a file, and return the gateway address for each of its links.

        Links other than HTTP are returned unchanged.
        """
        file = RemoteFile(self.session, self.record, list(dict.fromkeys(links)), spec, self._on_change)
        self.files.append(file)
        for mirror in file.ftp_mirrors:
            url = split(mirror.link)
            path = tuple(unquote_to_bytes(part) for part in url.path.split("/") if part)
            self._ftp_files.setdefault(((url.host, url.port), path), []).append((file, mirror))
        for mirror in file.mirrors:
            mirror.gateway_address = self.add_handler(mirror.link, partial(self._send_file, file, mirror))
        addresses = {mirror.link: mirror.gateway_address for mirror in file.mirrors}
        return [addresses.get(link) or self._leave_to_aria2(link) for link in links]

    def add_link(self, link: str) -> str:
        """Return the address for a web seed or tracker. Their responses need no check: a torrent has a hash for each piece."""
        if link not in self._shared:
            is_http = self.session.speaks_http(link)
            handler = partial(self._answer_link, link)
            self._shared[link] = self.add_handler(link, handler) if is_http else self._leave_to_aria2(link)
            self.has_udp_tracker |= split(link).scheme == "udp"
        return self._shared[link]

    def add_zeros(self, size: int) -> str:
        """Return an address with `size` zero bytes. aria2 asks web seeds for padding files (BEP 47), which they don't have."""
        return self.add_handler("", partial(_send_zeros, size))

    def add_handler(self, link: str, handler: Handler) -> str:
        """Return a new gateway address that stands for `link`, and whose requests `handler` answers.

        Each real host gets a made-up host name of its own, because aria2 limits connections and chooses mirrors by host.
        """
        self._links.append(_Link(link, handler))
        host = hashlib.blake2b(split(link).host.encode(errors="replace"), digest_size=8).hexdigest()
        # A trailing slash is kept, because aria2 appends the name of a torrent's file only to a web seed that has one
        # (BEP 19).
        return f"http://{host}{DOMAIN}/{self.token}/{len(self._links) - 1}{'/' if link.endswith('/') else ''}"

    def _leave_to_aria2(self, link: str) -> str:
        """Return a link that aria2 downloads itself unchanged, and note if it needs an FTP or SFTP tunnel."""
        url = split(link)
        if url.scheme in ("ftp", "sftp"):
            self.ftp_links.append(link)
        if url.scheme == "ftp":
            self.ftp_servers[url.host, url.port] = False
        if url.scheme == "sftp":
            self.sftp_servers.add((url.host, url.port))
        return link

    def reveal(self, text: str) -> str:
        """Replace the gateway addresses in a text from aria2, such as an error message, by the real links."""
        return _ADDRESS.sub(lambda found: self._link_at(int(found[2]), found[3] or ""), text)

    def _link_at(self, number: int, suffix: str) -> str:
        link = self._links[number].url if number < len(self._links) else ""
        suffix = suffix.removeprefix("/") if link.endswith("/") else suffix
        return link + (f"&{suffix[1:]}" if suffix.startswith("?") and "?" in link else suffix)

    # -- requests ----------------------------------------------------------------------------------------------------

    async def answer(self, number: int, suffix: str, wanted: ByteRange) -> Reply:
        """Answer aria2's request for an address; see `PATH`. Raises `GatewayError`."""
        if number >= len(self._links):
            raise GatewayError(error_codes.NOT_FOUND, "failure.not_found")
        try:
            return await self._links[number].handler(self._link_at(number, suffix), wanted)
        except GatewayError as error:
            self._last_error = error
            raise

    async def _send_file(self, file: RemoteFile, mirror: Mirror, _link: str, wanted: ByteRange) -> Reply:
        if mirror.error and not self._allows_retries:
            raise mirror.error.with_traceback(None)
        body, extent, headers = await self._open(file, mirror, wanted)
        try:
            await self._make_room(file, extent.size or 0, 0, is_announced=True)
        except BaseException:
            body.close()
            raise

        async def blocks() -> AsyncIterator[bytes]:
            end = extent.start
            try:
                with self.reader_priority.stream(file.name, wanted.start) as stream:
                    async for block in self._within_limits(body):
                        self._allows_retries = True
                        end += len(block)
                        size = self._reserved.get(file, 0)
                        if end > size:
                            size = end + min(max(MIN_RESERVED_STEP, end // 16), MAX_RESERVED_STEP)
                        await self._make_room(file, size, len(block), is_announced=size == extent.size)
                        yield block
                        await self.reader_priority.pace(stream, len(block))
            except GatewayError as error:
                mirror.error = error
                raise

        disposition = f"attachment; filename*=UTF-8''{quote(file.name, '')}"
        reply = _reply(extent, headers | {"Content-Disposition": disposition}, blocks(), body.close)
        # After a response without a length, aria2 ignores all lengths, and would take a broken connection for the end.
        file.is_chunked |= reply.length is None
        return reply._replace(length=None) if file.is_chunked else reply

    async def _make_room(self, file: RemoteFile, size: int, length: int, *, is_announced: bool) -> None:
        """Reserve disk space for `size` bytes of the file, of which aria2 is about to get `length`.

        If the disk is too full, end the download and raise `GatewayError`.
        """
        if (growth := size - self._reserved.get(file, 0)) > 0:
            self._reserved[file] = size
            self._reserved_total += growth
        if self._reserve and not self._no_room:
            try:
                await self._reserve(self._reserved_total, is_announced, length)
            except Unavailable as error:
                self._no_room = GatewayError(error_codes.DISK_FULL, error.message)
                self._on_change()
        if self._no_room:
            raise self._no_room.with_traceback(None)

    async def _open(self, file: RemoteFile, mirror: Mirror, wanted: ByteRange) -> tuple[Body, Extent, dict[str, str]]:
        """Return the body for aria2, which part of the file it is, and its headers. Raises `GatewayError`."""
        response = None
        if wanted.start and self.uplinks.relays and file.can_be_relayed(mirror):
            # Relays need a server that sends ranges. aria2 opens all its connections at once, so the lock lets the
            # first request find that out while the others wait.
            async with self._testing_ranges[mirror.link]:
                response = await file.open(mirror, wanted) if mirror.sends_ranges is None else None
            size = file.known_version(mirror).size
            stop = min(wanted.stop or size, size)
            if response is None and wanted.start < stop and self.uplinks.relays_for(file, mirror):
                part = Part(self.uplinks, file, mirror, wanted.start, stop, None)
                return part, Extent(wanted.start, stop - wanted.start, size), {}
        body: Body
        body = response = response or await self._open_directly(file, mirror, wanted)
        start, length, whole = response.extent
        if length and (whole or 0) > PIECE_BYTES:
            body = Part(self.uplinks, file, mirror, start, start + length, response)
        return body, response.extent, _passed_headers(response)

    async def _open_directly(self, file: RemoteFile, mirror: Mirror, wanted: ByteRange) -> Response:
        """Return the server's response to this node. Raises `GatewayError`.

        If the first response shows that aria2 needs new options, aria2 hangs up and asks again. The response is held for that
        second request, because the link may work only once.
        """
        held = None if wanted.start else self._held.pop(mirror.link, None)
        self.release_held_response()
        if held:
            return held
        response = await file.open(mirror, wanted, may_read_ahead=not self.reader_priority.has_speed_limit)
        options_for, self._options_for = self._options_for, None
        # The new options cause requests until the download ends, and a personal link may have expired by then.
        if options_for is None or not file.is_public(mirror):
            return response
        if not (options := options_for(response.extent.size or 0, mirror.latency_s)):
            return response
        self._new_options, self._held[mirror.link] = options, response
        self._on_change()
        # The gateway cancels this wait when aria2 hangs up.
        await asyncio.sleep(MAX_HOLD_S)
        self._new_options = {}
        return await self._open_directly(file, mirror, wanted)

    def take_new_options(self) -> Mapping[str, str]:
        """Return, only once, the options that aria2 must get now. It has no byte yet, so its restart loses nothing."""
        options, self._new_options = self._new_options, {}
        return options

    def release_held_response(self) -> None:
        """Close the response that waits for aria2's restart, if there is one."""
        while self._held:
            self._held.popitem()[1].close()

    async def check_ftp_file(self, server: Address, path: tuple[bytes, ...], fetch_version: FetchVersion) -> None:
        """Raise `GatewayError` unless the file that aria2 is about to get fits the bytes that it has."""
        for file, mirror in self._ftp_files.get((server, path), ()):
            await file.check_ftp(mirror, fetch_version)

    async def _within_limits(self, body: Body) -> AsyncIterator[bytes]:
        async for block in body.blocks():
            while block:
                length = await self.reader_priority.admit(len(block))
                yield block[:length]
                block = block[length:]

    async def _answer_link(self, link: str, url: str, wanted: ByteRange) -> Reply:
        """Answer a request for `url` at the web seed or tracker `link`, and pass a tracker's answer to `on_announce`."""
        if not is_announce(url):
            return await self._forward(url, wanted)
        body = bytearray()
        try:
            with closing(await self._forward(url, wanted)) as reply:
                async for block in reply.blocks:
                    body += block
                    if len(body) > MAX_ANNOUNCE_BYTES:
                        raise GatewayError(error_codes.BAD_RESPONSE, "failure.response")
        except GatewayError as error:
            self._on_announce(link, error)
            raise
        self._on_announce(link, bytes(body))
        return reply_with(bytes(body))._replace(headers=reply.headers)

    async def _forward(self, link: str, wanted: ByteRange) -> Reply:
        """Answer a request for a web seed or tracker with the server's response, without checking its version."""
        now, server = asyncio.get_running_loop().time, name_of_server(link)
        if (delay := self._delays.get(server)) and now() < delay.until:
            raise delay.error.with_traceback(None)
        try:
            response = await self.session.get(link, wanted.headers)
        except GatewayError as error:
            if error.retry_after:
                self._delays[server] = _Delay(now() + error.retry_after / 1000, error)
            raise
        if response.extent.start != wanted.start:
            response.close()
            raise GatewayError(error_codes.CANNOT_RESUME, "failure.no_resume")
        encoding = {"Content-Encoding": "gzip"} if response.headers.get("Content-Encoding") == "gzip" else {}
        return _reply(response.extent, _passed_headers(response) | encoding, response.blocks(), response.close)

    async def read(self, name: str, start: int, stop: int) -> AsyncGenerator[bytes]:
        """Serve a client that waits for the bytes of the file `name` from `start` to before `stop`, as in `Downloader.read`.

        Raises `GatewayError`.
        """
        files = [file for file in self.files if file.name == name]
        if len(files) != 1 or self.reader_priority.prefer(name, start):
            return
        if self.uplinks.has_connection_limit or not self.reader_priority.allows_extra_connection:
            return
        if (mirror := files[0].mirror_for_readers) is None:
            return
        stop, waited, since = min(stop, start + STEP_BYTES), 0.0, time.monotonic()
        with ExitStack() as connection:
            connection.enter_context(self.reader_priority.extra_connection())
            response = await files[0].open(mirror, ByteRange(start, stop), for_reader=True)
            connection.callback(response.close)
            async for block in self._within_limits(response):
                waited += time.monotonic() - since
                self.reader_priority.count_extra(len(block), waited)
                stall = asyncio.get_running_loop().call_later(STALL_S, connection.close)
                yield block[: stop - start]
                stall.cancel()
                since = time.monotonic()
                if (start := start + len(block)) >= stop:
                    return

    # -- results -----------------------------------------------------------------------------------------------------

    @property
    def change(self) -> GatewayError | None:
        """The error that ends the download whatever aria2 does: a server has replaced a file, or the disk is too full."""
        return next((file.change for file in self.files if file.change), self._no_room)

    @property
    def error(self) -> GatewayError | None:
        """The error that explains why all links have failed: of several, the one that a retry most likely overcomes."""
        failed = [file for file in self.files if file.mirrors and all(mirror.error for mirror in file.mirrors)]
        errors = [mirror.error for file in failed[:1] or self.files for mirror in file.mirrors if mirror.error]
        return _most_hopeful([*errors, *self.ftp_errors.values()]) or self._last_error


def _most_hopeful(errors: Iterable[GatewayError]) -> GatewayError | None:
    """Return the error that a new attempt is most likely to overcome; None if there are no errors."""

    def rank(error: GatewayError) -> int:
        if isinstance(error, UnconfirmedMirror):
            # An unconfirmed mirror ranks first: it works if the download starts over, while the others may never come
            # back.
            return -1
        # An error that discards the partial file ranks lower, because another mirror may come back and continue the file.
        if error.kind in _MOST_HOPEFUL_FIRST and not error_codes.MEANINGS[error.code].restart:
            return _MOST_HOPEFUL_FIRST.index(error.kind)
        if error.kind is FailureKind.LINK:
            return len(_MOST_HOPEFUL_FIRST) + 1
        return len(_MOST_HOPEFUL_FIRST)

    return min(errors, key=rank, default=None)


def _passed_headers(response: Response) -> dict[str, str]:
    """Return the headers of a server that aria2 gets: only the date, for the option `remote-time`."""
    date = response.headers.get("Last-Modified", "")
    return {"Last-Modified": date} if date and date.isascii() else {}


def _reply(extent: Extent, headers: dict[str, str], blocks: AsyncIterator[bytes], close: Callable[[], None]) -> Reply:
    start, length, size = extent
    if length and (start or length != size):
        headers["Content-Range"] = f"bytes {start}-{start + length - 1}/{size or '*'}"
    return Reply(206 if "Content-Range" in headers else 200, headers, length, blocks, close)


async def _send_zeros(size: int, _link: str, wanted: ByteRange) -> Reply:
    stop = min(size, wanted.stop or size)

    async def blocks() -> AsyncIterator[bytes]:
        for at in range(wanted.start, stop, len(_ZEROS)):
            await asyncio.sleep(0)
            yield _ZEROS[: stop - at]

    return Reply(206, {"Content-Range": f"bytes {wanted.start}-{stop - 1}/{size}"}, stop - wanted.start, blocks())


def reply_with(data: bytes) -> Reply:
    """Return a response with this body."""

    async def blocks() -> AsyncIterator[bytes]:
        yield data

    return Reply(200, {}, len(data), blocks())
