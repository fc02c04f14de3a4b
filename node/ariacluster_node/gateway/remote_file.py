"""Open ranges of a download's file at its links, and hand out only responses that fit the bytes that aria2 already has."""

import asyncio
import re
import secrets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain import error_codes
from ariacluster.domain.aria2_options import KEEP_PAGE
from ariacluster.domain.file_names import staging_name, to_file_name
from ariacluster.domain.file_types import type_of
from ariacluster.domain.task import FailureKind, name_of_url
from ariacluster.domain.task_validation import METALINKS
from ariacluster.domain.url_parser import has_token, split
from ariacluster.messages import message
from ariacluster.units import format_size
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.content.announcements import Announced, name_in
from ariacluster_node.gateway.content.codings import is_decodable, is_encoded_twice, names_coding
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.content.page_check import PageCheck
from ariacluster_node.gateway.content.response import HEAD_BYTES, Response
from ariacluster_node.gateway.errors import TRY_AGAIN, GatewayError, Redirected, UnconfirmedMirror
from ariacluster_node.gateway.origin_session import OriginSession, name_of_server
from ariacluster_node.gateway.response_headers import codings_of, media_type_of
from ariacluster_node.gateway.version_record import VersionRecord, key_of, line_of
from ariacluster_node.gateway.versions import (
    Case,
    FileState,
    Judgment,
    Verdict,
    Version,
    Versions,
    content_id_of,
    has_same_head,
    is_clock,
    is_confirmed,
    judge,
    judge_with_checksum,
    lacks_validators,
    mirrors_that_can_confirm,
    version_of,
    version_to_record,
    with_new_validators,
    without_differences,
)
from ariacluster_node.storage.interface import Generation

MIN_RECORDED_BYTES = 256 * 1024
"""The smallest file whose version is stored. A smaller file starts over after an interruption, because storing its version
would take longer than its transfer."""

MAX_SIZE = 4 * 2**40
"""The largest file that is accepted, in bytes. aria2 answers no call while it prepares a file, for about 2 s per TiB. After 10
s, the node would restart aria2 with all its downloads."""

NEXT_DATE_AFTER_S = 1.1
"""The time after which a server's clock must show another HTTP date, which counts whole seconds."""

CLOCK_CHECKS = 2
"""The number of further responses in which `Last-Modified` must advance before it counts as the server's clock. A file that is
often replaced could pass a single check by chance."""

HANG_UP_S = 0.5
"""Time for a server that allows only one connection to notice that the last one is closed."""

RATE_LIMIT_S = 5.0
"""The wait before repeating a request that the server has refused because it came too soon after the last one."""

METALINK_NAME = "linked document.meta4"

_CONDITION_REFUSED = (400, 412)
"""Statuses of servers that don't understand If-Range."""

_SIGNED = re.compile(r"(?i)[?&_-](?:ip|exp|expires|md5|sig|signature|token)=")
"""Query fields of links that are valid only for one client or for a while."""

FetchVersion = Callable[[], Awaitable[Version]]
"""Asks a server which version of the file it has now. Raises `GatewayError`."""


class ByteRange(NamedTuple):
    """The bytes of a file from `start` to before `stop`, or to the file's end if `stop` is None."""

    start: int = 0
    stop: int | None = None

    @property
    def headers(self) -> dict[str, str]:
        """The `Range` header that requests these bytes; no header for the whole file."""
        if not (self.start or self.stop):
            return {}
        last = "" if self.stop is None else self.stop - 1
        return {"Range": f"bytes={self.start}-{last}"}


@dataclass
class Mirror:
    """One link to a file, and what the gateway has learned about its server."""

    link: str
    gateway_address: str = ""
    """The address at the gateway that aria2 gets in place of the link."""
    address: str = ""
    """The URL to which the link has last redirected; empty if the link itself must be requested."""
    redirects: int = 0
    """The number of redirects that the link had last."""
    by_redirects: Announced = field(default_factory=Announced)
    """The facts that those redirects have given about the file."""
    personal_targets: tuple[str, ...] = ()
    """The targets of the link's redirects that have a token or signature, and that a relay therefore must not use."""
    latency_s: float = 0.0
    """The time that the server took for its first response."""
    signs_ranges: bool = False
    """Whether the link redirects to signed URLs that work only for the range that was requested from the link."""
    knows_if_range: bool = True
    allows_more_requests: bool = False
    """Whether further requests for ranges are safe: their bytes can be combined, and they won't use up the link."""
    sends_ranges: bool | None = None
    """True once the server has sent a range that starts after byte 0, False once it has refused one, None before either."""
    error: GatewayError | None = None
    """The error of the last request to this link; None if it succeeded."""
    not_before: float = 0.0
    """Loop time until which the server has asked not to be contacted."""
    has_hung_up: bool = False
    """Whether the last response was closed unread. If so, the next request first waits for `HANG_UP_S`."""

    @cached_property
    def is_personal(self) -> bool:
        """Whether the link has a token or signature, which its server may revoke when a second IP address uses it."""
        return _is_personal(self.link)

    @cached_property
    def key(self) -> str:
        """The hash under which the version from this link is recorded."""
        return key_of([self.link])

    def hang_up(self, response: Response) -> None:
        """Close a response that nobody will read."""
        response.close()
        self.has_hung_up = True


class RemoteFile:
    """One file of a download. It opens ranges at the file's mirrors, and checks that all have the same version.

    It also names the file, and notices error pages. `on_change` is called when a server has replaced the file.
    """

    def __init__(
        self,
        session: OriginSession,
        record: VersionRecord,
        links: Sequence[str],
        spec: FileSpec,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        self.mirrors = [Mirror(link) for link in links if session.speaks_http(link)]
        self.ftp_mirrors = [
            Mirror(link) for link in links if split(link).scheme == "ftp" and not session.speaks_http(link)
        ]
        self.name = spec.name
        """The file's name in the download's folder. If none was given, the first response decides."""
        self.final_name = ""
        """The name for the finished file, if the server has chosen it or it can't be used during the download; else empty."""
        self.page_check = PageCheck(spec, session.options, is_in_folder=bool(session.folder_link))
        self.announced_checksum = ""
        """The checksum that a server has announced, if the finished file must be verified with it; else empty."""
        self.outranked_checksum = ""
        """The checksum that a server has announced, even if the file is verified with its own instead; else empty."""
        self.is_left_encoded = False
        """Whether the file is saved with its content coding only because it has a checksum."""
        self.validator = ""
        """The strong ETag and date that the first link has sent, as in `Version.validator`."""
        self.address = ""
        """The address that has answered last, after redirects."""
        self.change: GatewayError | None = None
        """The error that is set once a server has replaced the file. After that, the download can only start over."""
        self.is_in_doubt = False
        """Whether the file may have been replaced. The download goes on, because its checksum will tell."""
        self.is_chunked = False
        """Whether aria2 has got a response without a length for this file."""
        self.is_listed_encoded = False
        """Whether the file is saved decoded, whereas its folder lists the size of the encoded form, as S3 does."""
        self.omitted_length = 0
        """The file's size in bytes if the gateway has withheld it from aria2 (see `_omit_length`); else 0."""
        self._session = session
        self._record = record
        self._spec = spec
        self._has_several_links = len(links) > 1
        self._on_change = on_change
        self._versions: Versions = {}
        """The versions of the bytes that aria2 has. They are looked up when the first response has settled the file's name."""
        self._is_named = self._has_sent = False
        self._response_count = 0
        # If a Metalink now lists another size than the partial file has, aria2 gives up without a request. So that change must
        # be noticed here.
        sizes = {version.size for version in record.versions.get(spec.name, {}).values()}
        if spec.metalink_size and spec.name in record.partial_files and sizes - {0, spec.size}:
            self.change = self._change_error(Mirror(links[0] if links else ""))

    @property
    def mirror_for_readers(self) -> Mirror | None:
        """A mirror that can send extra ranges to clients who read the file while it downloads; None if there is none.

        The mirror needs a strong validator even if the file has a checksum, because nobody verifies a reader's bytes.
        """
        if self.is_in_doubt:
            return None
        usable = (mirror for mirror in self.mirrors if mirror.allows_more_requests and not mirror.error)
        return next((mirror for mirror in usable if self._versions[mirror.key].validator), None)

    @property
    def is_one_version(self) -> bool:
        """Whether all bytes of this attempt are known to have the same version, without the help of a checksum."""
        return not self.is_in_doubt and (bool(self.validator) or self._response_count <= 1)

    @property
    def is_repeatable(self) -> bool:
        """Whether a link has answered a further request with a range, and would also do so later, and for another node."""
        proved = (mirror for mirror in self.mirrors if mirror.sends_ranges and mirror.allows_more_requests)
        return any(self.is_public(mirror) and not mirror.error for mirror in proved)

    @property
    def _wanted_name(self) -> str:
        return self._spec.name or self.final_name or self.name

    @property
    def _generation_id(self) -> str:
        return next((version.generation for version in self._versions.values()), "")

    @property
    def content_id(self) -> str:
        """The `Version.content_id` of the bytes that aria2 has; empty before the first response."""
        return next((version.content_id for version in self._versions.values()), "")

    def generation(self, piece_length: int) -> Generation | None:
        """Return the generation of the bytes that aria2 has; None before the first response, and after a change."""
        if self.change or not (self._generation_id and piece_length):
            return None
        return Generation(self._generation_id, line_of(self.name, self._versions), piece_length)

    def can_be_relayed(self, mirror: Mirror) -> bool:
        """Return whether another node may ask this link for ranges, and could tell that they have the same version."""
        if not mirror.allows_more_requests or mirror.error or self.change or self.is_in_doubt or self.is_chunked:
            return False
        version = self.known_version(mirror)
        return bool(self.is_public(mirror) and version.validator and version.size and not version.encoding)

    def is_public(self, mirror: Mirror) -> bool:
        """Return whether the link has no token, signature or login cookie, which may expire or be bound to one IP address."""
        if self._session.has_entered_cookies:
            return False
        # In a link from a listing, only the query counts, because a token in the path may be the commit hash of a model.
        if self._spec.listed is not None and "?" not in mirror.link:
            return True
        return not mirror.is_personal

    def known_version(self, mirror: Mirror) -> Version:
        """Return the version of the bytes that a mirror has sent."""
        return self._versions[mirror.key]

    async def open(
        self, mirror: Mirror, wanted: ByteRange, *, for_reader: bool = False, may_read_ahead: bool = False
    ) -> Response:
        """Return a response that starts at the wanted byte and has the same version as all earlier responses.

        Raises `GatewayError`. If the response is `for_reader`, another version doesn't end the download, whose open connections
        may still bring all of the old version. `may_read_ahead` allows reading a small file at once, if no speed limit applies.
        """
        now = asyncio.get_running_loop().time
        if self.change:
            raise self.change.with_traceback(None)
        if mirror.error and now() < mirror.not_before:
            raise mirror.error.with_traceback(None)
        began = now()
        try:
            response = await self._open_any_address(mirror, wanted)
        except GatewayError as error:
            mirror.error, mirror.not_before = error, now() + error.retry_after / 1000
            if wanted.start and (error.status != TRY_AGAIN or not mirror.sends_ranges):
                mirror.sends_ranges = False
            if not for_reader:
                self._note_change(mirror, error)
            raise
        mirror.latency_s = mirror.latency_s or now() - began
        if may_read_ahead:
            await self._omit_length(response)
        # The first response for a partial file counts as closed unread: to resume, aria2 asks for the whole file, hangs
        # up once it has the size, and asks for the rest at once.
        mirror.has_hung_up = not self._has_sent and not wanted.headers and self.name in self._record.partial_files
        mirror.error, self._has_sent = None, True
        self._response_count += 1
        if self._session.wants_checksums and not response.is_decoded:
            self.outranked_checksum = self.outranked_checksum or response.announced.checksum
        if wanted.start and mirror.sends_ranges is None:
            mirror.sends_ranges = True
        if not for_reader:
            size = max(self._spec.metalink_size, *(version.size for version in self._versions.values()))
            if not (size or codings_of(response.headers)):
                size = self._announced(response).size
            response.extend(lambda start, stop: self.open(mirror, ByteRange(start, stop)), wanted.stop, size)
        elif self.is_in_doubt:
            response.close()
            raise self._change_error(mirror)
        return response

    async def open_whole(self, max_bytes: int) -> Response | None:
        """Request all of a small file that is never resumed, and so needs no recorded version.

        Return None if the file is larger than `max_bytes`, or if the server sends only a part of it. Raises `GatewayError`.
        """
        mirror = self.mirrors[0]
        response = await self._session.get(mirror.link, {})
        with ExitStack() as unless_returned:
            unless_returned.callback(response.close)
            _, length, size = response.extent
            if length != size or ((size or 0) > max_bytes and self._spec.listed_size is None):
                return None
            # The caller has named the file already, so a name is chosen again only if Content-Disposition gives one.
            self._is_named = "Content-Disposition" not in response.headers
            seen = await self._check_content(mirror, response)
            self.validator, self.announced_checksum = seen.validator, seen.checksum
            unless_returned.pop_all()
        return response

    async def _omit_length(self, response: Response) -> None:
        """Don't tell aria2 the length of a small, new file if all of it arrives soon.

        With a length, aria2 prepares to resume: it writes a control file, and all its downloads wait for two fsyncs.
        """
        is_new = not (self._has_sent or self._record.partial_files)
        is_verified = self._spec.has_checksum or self._spec.in_metalink or self.announced_checksum
        if not is_new or is_verified or self._has_several_links or self._session.options.get("dry-run") == "true":
            return
        # At most one block is read ahead, because the block size is chosen to bound the memory of all connections together.
        size, limit = response.extent.size or 0, min(MIN_RECORDED_BYTES, self._session.network.block_bytes)
        if 0 < size < limit and await response.read_ahead(size):
            self.is_chunked, self.omitted_length = True, size

    async def check_ftp(self, mirror: Mirror, fetch_version: FetchVersion) -> None:
        """Raise `GatewayError` unless the FTP server has the version of the bytes that aria2 has."""
        seen = await fetch_version()
        self._check_listed_size(seen.size or None)
        if not self._is_named:
            self._look_up_versions(to_file_name(name_of_url(mirror.link)))
        try:
            await self._remember(mirror, await self._verify(mirror, seen, fetch_version))
        except GatewayError as error:
            self._note_change(mirror, error)
            raise
        self._has_sent = True

    def _note_change(self, mirror: Mirror, error: GatewayError) -> None:
        """End the download if the error says that a mirror which has already sent bytes has another version now."""
        if error.code in (error_codes.FILE_CHANGED, error_codes.RANGE_MISMATCH) and mirror.key in self._versions:
            self.change = error
            self._on_change()

    # -- redirects ---------------------------------------------------------------------------------------------------

    async def _open_any_address(self, mirror: Mirror, wanted: ByteRange) -> Response:
        """Open a range at the URL to which the link has last redirected, or through the link again if that fails.

        Signed URLs expire, and some work for only one range.
        """
        refusal: GatewayError | None = None
        for address, plain_hops in _ways_to(mirror):
            try:
                response = await self._open_address(mirror, wanted, address, plain_hops)
            except GatewayError as error:
                may_be_expired = error.kind is FailureKind.LINK or error.status in (400, 416)
                if error.kind is FailureKind.THROTTLED or isinstance(error, Redirected):
                    raise
                if not (address or (error.is_redirected and may_be_expired)):
                    # A link that works only once is used up by now, so the first error tells the real cause.
                    raise refusal if refusal and may_be_expired else error from None
                refusal = refusal if address else error
                continue
            mirror.signs_ranges |= bool(refusal and wanted.headers and mirror.redirects and not plain_hops)
            if not address:
                mirror.redirects = response.redirects if response.url != mirror.link else 0
                # For a file from a folder's listing, no redirect target counts as personal, so relays may use all of
                # them.
                targets = response.targets if self._spec.listed is None else ()
                mirror.personal_targets = tuple(filter(_is_personal, targets))
            mirror.address = "" if mirror.signs_ranges or response.url == mirror.link else response.url
            return response
        assert refusal is not None
        raise refusal

    async def _open_address(self, mirror: Mirror, wanted: ByteRange, address: str, plain_hops: int) -> Response:
        """Request a range and check the response. `address` and `plain_hops` are as in `OriginSession.get`."""
        known = self._versions.get(mirror.key)
        validator = (known.strong_etag or known.strong_date) if known and mirror.knows_if_range else ""
        headers = wanted.headers | ({"If-Range": validator} if validator and wanted.headers else {})
        try:
            response = await self._get(mirror, headers, address, plain_hops)
        except GatewayError as error:
            if "If-Range" not in headers or error.status not in _CONDITION_REFUSED:
                raise
            mirror.knows_if_range = False
            return await self._open_address(mirror, wanted, address, plain_hops)
        try:
            await self._check_response(mirror, response)
        except BaseException as error:
            mirror.hang_up(response)
            if isinstance(error, GatewayError):
                error.is_redirected = response.url != mirror.link and self._has_sent
            raise
        if response.is_closed:
            # The version check has closed the response to make a further request. The next response won't need that check.
            return await self._open_address(mirror, wanted, address, plain_hops)
        if response.extent.start == wanted.start:
            return response
        mirror.hang_up(response)
        # The file is the same, but the server has ignored the range: either because of If-Range, or because it answered
        # within `plain_hops`, and so got no Range header.
        if response.redirects >= plain_hops:
            if "If-Range" not in headers:
                raise GatewayError(error_codes.CANNOT_RESUME, "failure.no_resume")
            mirror.knows_if_range = False
        return await self._open_address(mirror, wanted, response.url, 0)

    async def _get(self, mirror: Mirror, headers: dict[str, str], address: str, plain_hops: int = 0) -> Response:
        """Send a request. A response from an `address` inherits what the redirects to that address have announced."""
        response = await self._send(mirror, headers, address, plain_hops)
        if address:
            response.by_redirects = mirror.by_redirects.then(response.by_redirects)
        else:
            mirror.by_redirects = response.by_redirects
        return response

    async def _send(self, mirror: Mirror, headers: dict[str, str], address: str, plain_hops: int) -> Response:
        """Send a request. After a response that was closed unread, wait first, and repeat the request once if it is throttled.

        Failing instead would not help, because the download's next attempt would make the same two requests.
        """
        get = partial(self._session.get, mirror.link, headers, address=address, plain_hops=plain_hops)
        if mirror.has_hung_up:
            mirror.has_hung_up = False
            await asyncio.sleep(HANG_UP_S)
            try:
                return await get()
            except GatewayError as error:
                if error.kind is not FailureKind.THROTTLED or error.retry_after > RATE_LIMIT_S * 1000:
                    raise
            await asyncio.sleep(RATE_LIMIT_S)
        return await get()

    # -- the response ------------------------------------------------------------------------------------------------

    async def _check_content(self, mirror: Mirror, response: Response) -> Version:
        """Return the version of a response. Raises `GatewayError` if it is an error page, or has a wrong size or encoding."""
        disposition = name_in(response.headers)
        if not self._is_named:
            self._choose_name(mirror, response, disposition)
        seen = await self._read_version(response)
        # A later range of an encoded body has the encoded size, which can't be compared with the listing.
        if not (seen.encoding and response.extent.start):
            self._check_listed_size(response.extent.size)
        if self._spec.metalink_size and seen.size not in (0, self._spec.size):
            raise GatewayError(error_codes.CANNOT_RESUME, message("failure.size", size=self._spec.size))
        if response.extent.start and (known := self._versions.get(mirror.key)):
            is_text = seen.media_type in error_pages.HTML | error_pages.OTHER_TEXT
            if (is_text and seen.media_type != known.media_type) or seen.encoding != known.encoding:
                raise GatewayError(error_codes.CANNOT_RESUME, "failure.no_resume")
        self._check_page(mirror, response, seen, is_named=bool(disposition))
        if not self.page_check.title:
            self._check_announced(response, seen)
        self.address = response.url
        return seen

    def _announced(self, response: Response) -> Announced:
        """Return what the servers say about the file; nothing if it has a checksum of its own."""
        return response.announced if self._session.wants_checksums and not self._spec.has_checksum else Announced()

    def _check_announced(self, response: Response, seen: Version) -> None:
        """Raise `GatewayError` if the headers already show that the response has another file than a redirect has announced."""
        announced = self._announced(response)
        has_other_size = announced.size and response.extent.size not in (None, announced.size)
        # The size and the checksums of an encoded body may each describe either of its forms.
        if (has_other_size or announced.is_contradictory) and not seen.encoding:
            raise GatewayError(
                error_codes.WRONG_CHECKSUM, message("failure.not_as_announced", host=name_of_server(response.url))
            )

    async def _check_response(self, mirror: Mirror, response: Response) -> None:
        """Raise `GatewayError` unless the response has the file, in the version of the bytes that aria2 has."""
        seen = await self._check_content(mirror, response)
        known = self._versions.get(mirror.key)
        if known and response.status == 206 and lacks_validators(known, seen):
            seen = await self._add_validators(mirror, response, known, seen)
        kept = await self._verify(mirror, seen, partial(self._fetch_version, mirror, response, hangs_up=True))
        # The servers behind one link may give the same file different media types or encodings, so the newest ones count.
        if not response.extent.start and 0 < seen.size == kept.size:
            kept = replace(kept, media_type=seen.media_type, encoding=seen.encoding)
        if mirror is self.mirrors[0]:
            self.validator = self.validator or kept.validator
        # Ranges may be combined only with a strong validator (RFC 9110, section 15.3.7.3), or if a checksum verifies them.
        can_combine_ranges = bool(kept.validator or self._spec.has_checksum)
        # A link with a personal token often allows only a few requests.
        may_have_quota = response.url == mirror.link and self._spec.listed is None and has_token(mirror.link)
        if can_combine_ranges and not may_have_quota:
            mirror.allows_more_requests = True
        await self._remember(mirror, kept)

    def _check_listed_size(self, size: int | None) -> None:
        if size is not None and (listed := self._spec.listed_size) not in (None, size):
            raise GatewayError(error_codes.WRONG_SIZE, message("failure.listed_size", listed=listed, sent=size))

    async def _add_validators(self, mirror: Mirror, response: Response, known: Version, seen: Version) -> Version:
        """Return the version of a partial response that has come without an ETag or date, by making a further request.

        Some servers leave these headers out because If-Range has matched, others always. The response must stay open meanwhile,
        or its replacement could be newer than the version that was fetched. Raises `GatewayError`.
        """
        try:
            whole = await self._fetch_version(mirror, response)
        except GatewayError:
            if known.validator and mirror.knows_if_range:
                # The server may have refused because it allows only one connection. Its match of If-Range then suffices
                # as proof of the version.
                whole = known
            elif self._spec.has_checksum:
                whole = seen
            else:
                await asyncio.sleep(RATE_LIMIT_S)
                try:
                    whole = await self._fetch_version(mirror, response)
                except GatewayError:
                    # The server may refuse because the first response is still open. A resumed attempt would fail here again,
                    # so the download must start over.
                    raise GatewayError(error_codes.CANNOT_RESUME, "failure.no_resume") from None
        return replace(whole, size=seen.size or whole.size)

    async def _remember(self, mirror: Mirror, seen: Version) -> None:
        seen = replace(seen, links=self._links_key, server=name_of_server(mirror.link))
        seen = replace(seen, in_metalink=self._spec.in_metalink, has_checksum=self._spec.has_checksum)
        seen = replace(seen, generation=self._generation_id or secrets.token_hex(8))
        seen = replace(seen, content_id=self.content_id or content_id_of(seen))
        self.announced_checksum = "" if self._spec.has_checksum else self.announced_checksum or seen.checksum
        if self._versions.get(mirror.key) != seen:
            self._versions[mirror.key] = seen
            if self._spec.in_metalink or seen.size >= MIN_RECORDED_BYTES:
                await self._record.save(self.name, self._versions)

    def _choose_name(self, mirror: Mirror, response: Response, disposition: str) -> None:
        """Name the file as a browser does, and look up the version of its partial data."""
        name = response.name_for(mirror.link)
        if self._spec.follows_metalink and _is_metalink(name, response):
            # A Metalink is saved as `METALINK_NAME`, by which the node recognizes it. A name that the user has chosen
            # is meant for the file that the Metalink lists.
            self.name, self._is_named = METALINK_NAME, True
            return
        if disposition or response.url != mirror.link or staging_name(name) != name:
            self.final_name = name
        self._look_up_versions(name)

    def _look_up_versions(self, name: str) -> None:
        # A resumed download keeps its name, even if the new link ends in another one.
        self.name, self._is_named = self.name or staging_name(name), True
        is_resumed = self._spec.in_metalink or self.name in self._record.partial_files
        self._versions = dict(self._record.versions.get(self.name, {})) if is_resumed else {}

    async def _read_version(self, response: Response) -> Version:
        codings, checksum = codings_of(response.headers), self._announced(response).checksum
        if not response.extent.start:
            kept = codings[: await self._count_kept_codings(response, codings)]
            has_listed_size = bool(response.extent.size) and response.extent.size == self._spec.listed_size
            await response.decode(codings[len(kept) :], checksum)
            self.is_listed_encoded = has_listed_size and response.is_decoded
            # A file that is saved as sent may still be a compressed error page, so its first bytes are decoded for the check.
            may_be_page = _belies_name(media_type_of(response.headers), self.name)
            await response.read_head(coding=kept[-1] if kept and may_be_page else "")
        # A decoded response verifies itself, and a later range of an encoded body may belong to such a response.
        if response.is_decoded or (codings and response.extent.start):
            checksum = ""
        version = version_of(response.headers, response.extent.size, response.head_hash, self._session.clock.now())
        return replace(version, checksum=checksum)

    async def _count_kept_codings(self, response: Response, codings: tuple[str, ...]) -> int:
        """Return how many of a response's codings, from the innermost on, belong to the file and are not undone.

        Servers label a .tar.gz as encoded. Others store files encoded, and a checksum or a Metalink describes that form.
        """
        size = response.extent.size
        verified_size = self._spec.listed_size if self._spec.has_checksum else None
        is_wanted_as_sent = self._session.options.get(KEEP_PAGE) == "true" and not is_decodable(codings)
        if not codings or is_wanted_as_sent or (size and size in (verified_size, self._spec.metalink_size)):
            return len(codings)
        has_decoded_size = bool(size) and self._spec.listed_size not in (None, size)
        if self._is_archive(response, codings[0]):
            if len(codings) > 1:
                return 1
            # The server may have compressed the archive a second time.
            await response.read_head()
            return 0 if has_decoded_size or is_encoded_twice(codings[0], response.head) else 1
        expects_gzip = self._session.options.get("http-accept-gzip") == "true"
        is_as_stored = size and self._spec.has_checksum and not (has_decoded_size or self._spec.metalink_size)
        self.is_left_encoded = bool(is_as_stored) and not expects_gzip
        return len(codings) if self.is_left_encoded else 0

    def _is_archive(self, response: Response, coding: str) -> bool:
        """Return whether the file itself has this coding, by one of its names or by its type. A `table.csv` never has."""
        links = [response.url, *(mirror.link for mirror in self.mirrors)]
        names, media_type = [self.name, self.final_name, *map(name_of_url, links)], media_type_of(response.headers)
        is_document = type_of(self._wanted_name) == "document"
        return not is_document and any(names_coding(name, media_type, coding) for name in names)

    def _check_page(self, mirror: Mirror, response: Response, seen: Version, *, is_named: bool) -> None:
        first = self._versions.get(mirror.key) or next(iter(self._versions.values()), None)
        self.page_check.check_start(mirror.link, self._wanted_name, response, seen, first, is_named=is_named)

    # -- one version -------------------------------------------------------------------------------------------------

    @cached_property
    def _links_key(self) -> str:
        return key_of(self._session.links)

    async def _verify(self, mirror: Mirror, seen: Version, fetch_version: FetchVersion) -> Version:
        """Check that a response with the version `seen` fits aria2's bytes, and return the version to record for the mirror.

        `versions.judge` decides; this method makes the further requests that a verdict needs. Raises `GatewayError`.
        """
        if seen.size > MAX_SIZE:
            reason = message("failure.too_large", most=format_size(MAX_SIZE))
            raise GatewayError(error_codes.BAD_RESPONSE, reason, kind=FailureKind.LINK)
        state = FileState(
            self._versions,
            self._links_key,
            is_resumed=self.name in self._record.partial_files,
            in_metalink=self._spec.in_metalink,
            has_checksum=self._spec.has_checksum,
            is_in_doubt=self.is_in_doubt,
        )
        judgment = judge(state, mirror.key, name_of_server(mirror.link), seen)
        if judgment.case is Case.FIRST_RESPONSE:
            return seen
        try:
            kept = await self._apply_verdict(mirror, judgment, seen, fetch_version)
        except GatewayError:
            if not (judgment.case is Case.KNOWN_SOURCE and self._spec.has_checksum):
                raise
        else:
            if judgment.case is Case.FURTHER_MIRROR:
                return with_new_validators(
                    kept, await self._confirm_mirror(mirror, judgment.known, seen, fetch_version)
                )
            return kept
        # The file may have been replaced, but the download can go on, because its checksum will tell.
        self.is_in_doubt = True
        return await self._apply_verdict(mirror, judge_with_checksum(judgment.known, seen), seen, fetch_version)

    async def _apply_verdict(
        self, mirror: Mirror, judgment: Judgment, seen: Version, fetch_version: FetchVersion
    ) -> Version:
        """Make the check that the verdict asks for, if any, and return the version to record. Raises `GatewayError`."""
        known = judgment.known
        kept = version_to_record(self._versions.get(mirror.key), known, seen)
        if judgment.verdict is Verdict.SAME:
            return with_new_validators(kept, seen)
        if judgment.verdict is Verdict.CHECK_DATE and await _sends_clock(known, seen, fetch_version):
            return replace(kept, last_modified="", date=0, is_unsteady=True)
        if judgment.verdict is Verdict.CHECK_HEAD:
            with_head = seen if seen.head else await fetch_version()
            if has_same_head(known, with_head):
                return without_differences(kept, seen)
        raise self._change_error(mirror)

    async def _confirm_mirror(
        self, mirror: Mirror, known: Version, seen: Version, fetch_version: FetchVersion
    ) -> Version:
        """Accept a new mirror if a known one still serves our version, and both start with the same bytes.

        Return the new mirror's version. Raises `GatewayError`. An FTP mirror doesn't show its first bytes, so it is accepted
        only if no known mirror has validators.
        """
        # The new mirror is asked first, because the file may be replaced after the known mirror has answered.
        whole = await fetch_version()
        head = known.head
        if keys := mirrors_that_can_confirm(self._versions):
            head = await self._fetch_head_hash(keys) if mirror in self.mirrors else ""
            if not head:
                raise UnconfirmedMirror(name_of_server(mirror.link))
        if not is_confirmed(seen, whole, head):
            raise self._change_error(mirror)
        return whole

    async def _fetch_head_hash(self, keys: set[str]) -> str:
        """Return the hash of the file's first bytes from a mirror with one of these keys; empty if none has our version."""
        for mirror in self.mirrors:
            if mirror.key in keys:
                with suppress(GatewayError), closing(await self.open(mirror, ByteRange(0, HEAD_BYTES))) as response:
                    if head := response.head_hash:
                        return head
        return ""

    async def _fetch_version(self, mirror: Mirror, response: Response, *, hangs_up: bool = False) -> Version:
        """Make a new request to the server that has sent `response`, and return the version that it has now.

        With `hangs_up`, `response` is closed first, because many file hosts allow only one connection. Raises `GatewayError`.
        """
        if hangs_up:
            mirror.hang_up(response)
        seen = None
        # The link may lead to another server each time, so it is requested only if the address behind it fails, as an expired
        # address does.
        if response.url != mirror.link and not mirror.signs_ranges:
            try:
                seen = await self._version_at(mirror, response.url)
            except GatewayError as error:
                if error.retry_after:
                    raise
        if seen is None:
            seen = await self._version_at(mirror, "")
        if hangs_up:
            mirror.has_hung_up = True  # The new response was closed unread, too.
        return seen

    async def _version_at(self, mirror: Mirror, address: str) -> Version:
        """Request the file at `address`, or at the mirror's link if that is empty, and read only its version."""
        with closing(await self._get(mirror, {}, address)) as again:
            seen = await self._read_version(again)
            self._check_page(mirror, again, seen, is_named="Content-Disposition" in again.headers)
            return seen

    def _change_error(self, mirror: Mirror) -> GatewayError:
        """Return the error for a file that has changed: during this attempt, or since the attempt that left a partial file."""
        if self._has_sent or self.name not in self._record.partial_files:
            return GatewayError(error_codes.RANGE_MISMATCH, "failure.range_mismatch")
        return GatewayError(error_codes.FILE_CHANGED, message("released.changed", host=name_of_server(mirror.link)))


async def _sends_clock(known: Version, seen: Version, fetch_version: FetchVersion) -> bool:
    """Return whether the server sends the current time as the file's date. Raises `GatewayError`."""
    answers = [seen]
    for _ in range(CLOCK_CHECKS):
        await asyncio.sleep(NEXT_DATE_AFTER_S)
        answers.append(await fetch_version())
        if not is_clock(known, answers):
            return False
    return True


def _belies_name(media_type: str, name: str) -> bool:
    """Return whether a compressed file of this name can't have this type inside. An `x.json.gz` may well be labeled as JSON."""
    if media_type in error_pages.HTML:
        return ".htm" not in name.lower()
    return media_type in error_pages.OTHER_TEXT and (".tar." in name.lower() or name.lower().endswith(".tgz"))


def _is_personal(link: str) -> bool:
    return has_token(link) or bool(_SIGNED.search(link))


def _is_metalink(name: str, response: Response) -> bool:
    is_labeled = media_type_of(response.headers) in ("application/metalink4+xml", "application/metalink+xml")
    return is_labeled or name.lower().endswith(METALINKS)


def _ways_to(mirror: Mirror) -> Iterator[tuple[str, int]]:
    """Yield the `address` and `plain_hops` (see `OriginSession.get`) of each try to open a range.

    The link is first followed without the Range header, because a URL that was signed without a range usually works for all.
    """
    if mirror.address:
        yield mirror.address, 0
    usual = 0 if mirror.signs_ranges else mirror.redirects
    yield from (("", usual), ("", usual), ("", 0), ("", 0))
