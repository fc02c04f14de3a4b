"""Read from aria2's log how servers responded.

The RPC does not provide this, and asking the servers again would use up links that work only once.
"""

import fcntl
import os
import re
import time
from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, TypeVar

from ariacluster.domain.pasted_links import clean_link
from ariacluster.domain.url_parser import decoded, split
from ariacluster_node.aria2 import error_pages, http_validators
from ariacluster_node.aria2.http_validators import retry_after_of, validator_of
from ariacluster_node.system.clock import Clock

MAX_LINE_BYTES = 64 * 1024
MAX_HEADERS = 200
MAX_RESPONSES = 20_000
"""Number of responses to keep: more than aria2 has downloads."""

MAX_VISITORS = 3
"""Visitors to keep for a site. Among three different ones, at least one is foreign to any download, so more add nothing."""

PIPE_BYTES = 1024 * 1024
"""aria2 waits when the pipe is full. This is enough for several thousand lines while the node is busy."""

REFUSED_STATUS = 599
"""Status with which the egress proxy refuses a request. The reason phrase is the token of the refusal."""

_TEXT_HEADERS = ("ETag", "Last-Modified", "Date", "Retry-After")
_MESSAGE = re.compile(rb"CUID#(\d+) - (Requesting:|Response received:|Redirecting to )(.*)")
_CONTROL_FILE = re.compile(rb"(?>.*?The segment file )(.+)/[^/]+\.aria2 (?:does not exist|exists)\.")
_MISREAD = re.compile(r"magnet:|[A-Z][A-Za-z]+://|https?://[^/?#]*[^\0-\x7f]")
"""Targets of redirects that aria2 can't follow: magnet links, schemes in capitals, international host names."""
_REFUSED_FILE = re.compile(
    rb"(?>.*?errorCode=1[5-8] Failed to [a-z ]+ (?=/))(.+), cause: (?:File too large|Invalid argument)$"
)

K = TypeVar("K")
V = TypeVar("V")


@dataclass(slots=True)
class Response:
    """The response to a link, with the redirects that led to it."""

    first: "Response | None" = None
    """For a range request: the response that began the download."""
    has_range_mismatch: bool = False
    """A later range request returned different content."""
    disposition: bytes = b""
    media_type: str = ""
    encoding: bytes = b""
    is_refused: bool = False
    """The egress proxy has refused the last request."""
    is_success: bool = False
    validator: str = ""
    etag: str = ""
    """Without quotes. Unlike that of `validator`, it may be weak or malformed."""
    last_modified: str = ""
    retry_after: int = 0
    """Milliseconds."""
    location: str = ""
    """Target of the last redirect."""
    missed_location: str = ""
    """Right target of a redirect that aria2 has misread."""
    cookie_location: str = ""
    """Target of the first redirect that has set a cookie, which the next server may expect."""
    url: str = ""
    """Address of the last request."""
    redirect: bytes = b""
    """Location of a redirect that aria2 has not followed yet."""
    redirect_sets_cookie: bool = False

    @property
    def is_page(self) -> bool:
        return self.media_type == "text/html" and not self.disposition


class Visitor(NamedTuple):
    """A download as the owner of the cookies that a server sets. `proxy`: the one that can read them, or None. `login`: see
    `Aria2Job`."""

    proxy: Hashable
    login: str

    def may_read(self, other: "Visitor") -> bool:
        return other.proxy == self.proxy and other.login in ("", self.login)


class ResponseLog:
    """Finds the response that began each download.

    The log names connections, not downloads. After a response with a known length, aria2 logs that it looks for a control file
    in the download's folder. Other responses are found by their link, or by the token of the egress proxy.
    """

    def __init__(self) -> None:
        self.clock: Clock | None = None
        """For responses without a Date. None: the time of this machine."""
        self._cookie_sites: dict[str, None] = {}
        """Sites that have set a cookie. aria2 keeps the cookies of all downloads together."""
        self._owners: dict[str, set[Visitor]] = {}
        """By site: the visitors that it had when it set a cookie."""
        self._visits: dict[Hashable, dict[str, set[Visitor]]] = {}
        """The current visitors, by the key of their visit and by site."""
        self._responses: dict[str, Response] = {}
        """By folder, link and token."""
        self._by_connection: dict[bytes, Response] = {}
        self._refusals: dict[str, None] = {}
        self._refused_paths: set[Path] = set()
        self._is_request = False
        self._partial_line = b""
        self._headers: list[bytes] | None = None
        self._connection = b""
        self._latest: Response | None = None

    @property
    def has_cookies(self) -> bool:
        return bool(self._cookie_sites)

    def has_cookies_for(self, urls: Sequence[str]) -> bool:
        """Return whether aria2 may have a cookie for one of the links."""
        return self.has_cookies and any(site_of(split(url).host) in self._cookie_sites for url in urls)

    def add_visitor(self, key: Hashable, host: str, visitor: Visitor) -> None:
        """Note that the host may set cookies for the visitor, until `end_visit(key)`."""
        _add_visitor(self._visits.setdefault(key, {}), site_of(host), visitor)

    def end_visit(self, key: Hashable) -> None:
        self._visits.pop(key, None)

    def add_owner(self, host: str, visitor: Visitor) -> None:
        """Note that the cookies of the host may belong to the visitor."""
        _add_visitor(self._owners, site_of(host), visitor)

    def _visitors_of(self, site: str) -> set[Visitor]:
        return {visitor for visit in self._visits.values() for visitor in visit.get(site, ())}

    def has_foreign_cookies(self, host: str, visitor: Visitor) -> bool:
        """Return whether aria2 may have a cookie for the host that came by another proxy, or in return for another login."""
        site = site_of(host)
        may_have_any = site in self._cookie_sites or visitor.proxy is not None  # a proxy may stall until some are set
        return may_have_any and not all(
            map(visitor.may_read, self._visitors_of(site).union(self._owners.get(site, ())))
        )

    def find(self, folder: Path, urls: Sequence[str], token: str = "") -> Response | None:
        """Return the response of a download; with `token`, the one that ended in this refusal."""
        return self._responses.get(token) or self._responses.get(str(folder)) or next(self.latest(urls), None)

    def latest(self, urls: Sequence[str]) -> Iterator[Response]:
        """Return the response to the latest request for each link."""
        return filter(None, (self._responses.get(_key_of(url)) for url in urls))

    def has_refusal(self, token: str) -> bool:
        """Return whether aria2 has received this refusal of the egress proxy."""
        return token in self._refusals

    def has_range_mismatch(self, urls: Sequence[str]) -> bool:
        """Return whether the responses to a link don't belong to one file. aria2 compares only their lengths."""
        return any((response.first or response).has_range_mismatch for response in self.latest(urls))

    def refused_paths(self, folder: Path) -> set[Path]:
        """Return the paths of a download whose size or name the file system has refused. The RPC often omits that cause."""
        return {path for path in self._refused_paths if path.is_relative_to(folder)}

    def forget(self, folder: Path, urls: Sequence[str]) -> None:
        self._refused_paths -= self.refused_paths(folder)
        for key in (str(folder), *map(_key_of, urls)):
            self._responses.pop(key, None)

    def feed(self, data: bytes) -> None:
        """Parse the next part of the log."""
        *lines, rest = (self._partial_line + data).split(b"\n")
        self._partial_line = rest[:MAX_LINE_BYTES]
        for line in lines:
            if self._headers is not None:
                self._read_header(line.removesuffix(b"\r"))
            elif b"CUID#" in line and (found := _MESSAGE.search(line)):
                self._connection, self._is_request = found[1], found[2] == b"Requesting:"
                if found[2] == b"Redirecting to ":
                    self._read_redirect(found[3].decode(errors="replace"))
                else:
                    self._headers = []
            elif b"errNum=" in line and (found := _REFUSED_FILE.match(line)):
                self._refused_paths.add(Path(os.fsdecode(found[1])))
            elif self._latest and b"The segment file" in line and (found := _CONTROL_FILE.match(line)):
                if (folder := os.fsdecode(found[1])) not in self._responses:
                    _put_bounded(self._responses, folder, self._latest)
                self._latest = None

    def _read_header(self, line: bytes) -> None:
        assert self._headers is not None
        if line:
            if line[0] in b" \t" and self._headers:  # continues the previous line (RFC 9112, section 5.2)
                self._headers[-1] = (self._headers[-1] + line)[:MAX_LINE_BYTES]
            elif len(self._headers) < MAX_HEADERS:
                self._headers.append(line)
            return
        first, *headers = self._headers or [b""]
        self._headers = self._latest = None
        words = [*first.decode(errors="replace").split(), "", "", ""]
        # The first of several fields with one name counts, as in aria2.
        fields = {
            name.strip().lower(): value.strip() for name, _, value in (line.partition(b":") for line in headers[::-1])
        }
        if words[1] == str(REFUSED_STATUS):
            _put_bounded(self._refusals, words[2], None)
        if self._is_request:
            self._read_request(words[0], words[1], fields)
        elif response := self._by_connection.get(self._connection):
            self._read_response(response, words[1], words[2], fields)

    def _read_request(self, method: str, target: str, fields: dict[bytes, bytes]) -> None:
        if method == "CONNECT":
            return
        host = fields.get(b"host", b"").decode(errors="replace")
        url = f"http://{host}{target}" if target.startswith("/") else target
        response = self._by_connection.get(self._connection)
        if response is None or not response.redirect:
            response, key = Response(), _key_of(url)
            if b"range" in fields and (earlier := self._responses.get(key)):
                response.first = earlier.first or (earlier if earlier.is_success else None)
            _put_bounded(self._by_connection, self._connection, response)
            _put_bounded(self._responses, key, response)
        response.url, response.redirect = url, b""

    def _read_response(self, response: Response, status: str, reason: str, fields: dict[bytes, bytes]) -> None:
        if b"set-cookie" in fields:
            site = site_of(split(response.url).host)
            _put_bounded(self._cookie_sites, site, None)
            for visitor in self._visitors_of(site):
                self.add_owner(site, visitor)
        if status == str(REFUSED_STATUS) and reason.isalnum():
            response.is_refused = True
            _put_bounded(self._responses, reason, response)
        elif status.startswith("3") and b"location" in fields:
            response.redirect = fields[b"location"]
            response.redirect_sets_cookie = b"set-cookie" in fields
            return
        elif status.startswith("1") or (response.redirect and status == "200"):
            return  # an interim response, or the tunnel to the next server is open
        else:
            response.disposition = fields.get(b"content-disposition", b"")
            response.media_type = fields.get(b"content-type", b"").partition(b";")[0].strip().lower().decode("latin-1")
            response.encoding = fields.get(b"content-encoding", b"").lower().removeprefix(b"identity")
            text_headers = {name: fields.get(name.lower().encode(), b"").decode("latin-1") for name in _TEXT_HEADERS}
            now = self.clock.now() if self.clock else round(time.time() * 1000)
            response.is_success = status.startswith("2")
            response.validator = validator_of(text_headers, now) if response.is_success else ""
            response.etag = text_headers["ETag"].removeprefix("W/").strip('"')
            response.last_modified = text_headers["Last-Modified"]
            if status == "206" and response.first:
                response.first.has_range_mismatch |= _content_differs(response, response.first)
            response.retry_after = retry_after_of(text_headers, now)
            self._latest = response
        del self._by_connection[self._connection]

    def _read_redirect(self, url: str) -> None:
        if response := self._by_connection.get(self._connection):
            response.location = url
            response.missed_location = response.missed_location or _missed_location(response)
            if response.redirect_sets_cookie:
                response.cookie_location = response.cookie_location or url


def _content_differs(part: Response, first: Response) -> bool:
    has_other_type = part.media_type != first.media_type
    if has_other_type and part.is_page:
        return True
    if part.location.split("/")[:3] != first.location.split("/")[:3]:
        return False  # the link has led to another mirror, which has its own media types and validators
    if (has_other_type and part.media_type in error_pages.OTHER_TEXT) or part.encoding != first.encoding:
        return True
    if part.last_modified and part.last_modified == first.last_modified:
        return False
    if part.etag and first.etag:
        return part.etag != first.etag
    # The date of a file that was just replaced is too recent for a validator, but it still differs from the old one.
    validator = part.validator or http_validators.validator("", part.last_modified)
    return http_validators.differ(first.validator, validator, same_size=True)


def _missed_location(response: Response) -> str:
    """Return the right target of the redirect that aria2 has just followed; empty if it went there."""
    given, followed, path = response.redirect.decode(errors="replace"), response.location, split(response.url).path
    if given.startswith("?") and split(followed).path != path:  # aria2 drops the file name
        return followed.replace("?", f"{path.rpartition('/')[2]}?", 1)
    return clean_link(given) if _MISREAD.match(given) else ""


def site_of(host: str) -> str:
    """Return the widest domain for which the host can set cookies."""
    return ".".join(host.split(".")[-2:])


def _key_of(url: str) -> str:
    """Return the parts of a link that a request shows."""
    _, _, host, port, path, query = split(url)
    return decoded(f"{host}:{'' if port in (80, 443) else port}{path or '/'}?{query}")


def _add_visitor(by_site: dict[str, set[Visitor]], site: str, visitor: Visitor) -> None:
    visitors = by_site.pop(site, set())
    if len(visitors) < MAX_VISITORS:
        visitors.add(visitor)
    _put_bounded(by_site, site, visitors)


def _put_bounded(mapping: dict[K, V], key: K, value: V) -> None:
    mapping[key] = value
    if len(mapping) > MAX_RESPONSES:
        del mapping[next(iter(mapping))]


def open_pipe() -> tuple[int, int]:
    """Return the non-blocking read end and the write end of a pipe for the log."""
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    if hasattr(fcntl, "F_SETPIPE_SZ"):
        with suppress(OSError):  # the size may exceed the user's limit
            fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return reader, writer
