"""aria2's options for one download: folder, names, headers, connections, selected files, seeding."""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from ariacluster.domain.file_names import MAX_PARTIAL_NAME_BYTES, fit, to_file_name
from ariacluster.domain.file_selection import SELECT_FILE, exclude_padding
from ariacluster.domain.task import name_of_url
from ariacluster.domain.url_parser import split
from ariacluster.protocol.routes import OUTGOING
from ariacluster_node.aria2.interface import Job
from ariacluster_node.system.credential_detection import LOGIN_OPTIONS, public_headers, public_link, public_options

CONNECTIONS, SPLIT = 16, 8
"""Default limits for the connections of a download: per server, and over all mirrors."""

MAX_SPLIT = 256
"""aria2 prepares as many connections as `split` says, even if it may open only a few. Thousands keep it from answering."""

IN_ORDER = {"stream-piece-selector": "inorder", "split": "4", "min-split-size": "16M"}
"""aria2 drops a connection with its unread bytes after each part, so the parts are large: with 1 MiB, the origin sent 9 % more
than the file."""

DEFAULT_NAME = "index.html"
"""aria2's name for the file of a link without one."""

_TEN_YEARS = "5256000"
"""Minutes. aria2 counts the seconds in 32 bits."""


class Aria2Job(Job, frozen=True, kw_only=True):
    """A job as aria2 runs it. It changes with redirects, and when its link leads to a torrent."""

    links: tuple[str, ...] = ()
    """The links that the job began with. Only their servers may get its secrets."""
    anonymous: bool = False
    """Leave out the secrets."""
    hide_cookies: bool = False
    """Don't send the cookies that servers have set: aria2 keeps those of all downloads together."""
    has_foreign_cookies: bool = False
    """One of its servers has set cookies that the job must not get, so they stay hidden even if it needs its own."""
    avoid_empty_header: bool = False
    """Send a placeholder cookie in place of the hidden ones. Some servers and firewalls reject an empty header."""
    mirror_redirects: Mapping[str, str] = {}
    """Addresses on other servers, by the Metalink mirror that redirects to them."""
    web_seeds: tuple[str, ...] = ()
    """Addresses on other servers to which the web seeds of its torrent redirect."""
    repair_headers: bool = False
    """The server sends malformed header lines, which the egress proxy must remove."""
    save_metalink: bool = False
    """aria2 could not use the Metalink behind the link. Save it as `out`, so that the node can prepare it."""
    is_split: bool = False
    """The node has added connections to the running download; see `parallel_connections`."""
    restarts: int = 0

    @classmethod
    def of(cls, job: Job, *, hide_cookies: bool = False) -> "Aria2Job":
        links = job.document.links if job.document else job.urls
        is_magnet = any(url.startswith("magnet:") for url in job.urls)
        return cls(**msgspec.structs.asdict(job), links=links, anonymous=is_magnet, hide_cookies=hide_cookies)

    @property
    def has_secrets(self) -> bool:
        if self.options.get("referer") == "*" and any(public_link(url) != url for url in self.links):
            return True  # aria2 sends the link itself as the referer, also after a redirect
        return public_headers(self.headers) != tuple(self.headers) or public_options(self.options) != self.options

    @property
    def login(self) -> str:
        """A hash of the job's secrets and servers; empty without secrets. Signed links to one server count as one login."""
        if not self.has_secrets and all(public_link(url) == url for url in self.links):
            return ""
        servers = {(url.scheme, url.login or "", url.host, url.port) for url in map(split, self.links)}
        headers = set(self.headers) - set(public_headers(self.headers))
        options = [self.options.get(name) for name in (*sorted(LOGIN_OPTIONS), "header")]
        return hashlib.sha256(repr((sorted(servers), sorted(headers), options)).encode()).hexdigest()

    @property
    def sends_secrets(self) -> bool:
        return self.has_secrets and not self.anonymous

    @property
    def checks_ranges(self) -> bool:
        """Return whether to compare range responses with the first response. This is not needed with a checksum."""
        return self.checksum is None and self.options.get("max-connection-per-server") != "1"

    @property
    def is_torrent(self) -> bool:
        return self.document.kind == "torrent" if self.document else any(url.startswith("magnet:") for url in self.urls)

    @property
    def is_redirected(self) -> bool:
        return bool(self.urls) and self.urls != self.links

    @property
    def metalink_mirrors(self) -> tuple[str, ...]:
        return self.document.links if self.document and self.document.kind == "metalink" else ()

    @property
    def padding_seeds(self) -> Mapping[int, int]:
        return self.document.padding_seeds if self.document else {}


def options_of(job: Aria2Job) -> dict[str, Any]:
    """Return the options that start a job, except those of the egress proxy."""
    options: dict[str, Any] = public_options(job.options) if job.anonymous else dict(job.options)
    # With these options, aria2 would keep the login and use it for other downloads.
    options.pop("http-auth-challenge", None)
    options.pop("ftp-reuse-connection", None)
    if job.anonymous and options.get("referer") == "*" and job.links:
        options["referer"] = public_link(job.links[0])
    if job.in_order:
        options = IN_ORDER | options
    headers = [options["header"]] if "header" in options else []
    headers += public_headers(job.headers) if job.anonymous else job.headers
    if any(header.partition(":")[0].strip().lower() == "origin" for header in headers):
        headers.insert(0, f"{OUTGOING}: 1")
    if job.hide_cookies and not has_cookie_header(headers):
        headers.append("Cookie: _=1" if job.avoid_empty_header or job.is_retry else "Cookie:")  # replaces aria2's own
    options |= {"gid": job.gid, "dir": str(job.folder), "header": headers}
    if job.document and job.document.new_paths:
        # aria2 strips spaces from the value, so without the dot, a folder called " .." would lead outside.
        options["index-out"] = [f"{number}=./{path}" for number, path in job.document.new_paths.items()]
    if name := job.out or unusable_name(job):
        options["out"] = _staging_name(name)
    if job.save_metalink:
        options["follow-metalink"] = "false"
    if job.metalink_mirrors and job.sends_secrets:
        options["pause"] = "true"  # until `linked_documents` has decided which files get the secrets
    if job.checksum is not None:
        options["checksum"] = job.checksum
    if "split" in options:
        _cap_option(options, "split", SPLIT, MAX_SPLIT)
    if job.connections > 0:
        hosts = max(1, len({split(url).host for url in job.urls}))
        _cap_option(options, "max-connection-per-server", CONNECTIONS, job.connections)
        # aria2 spreads these over all mirrors, and opens no more to one of them than the above.
        _cap_option(options, "split", SPLIT, job.connections * hosts)
    if job.document and job.document.padding:
        options[SELECT_FILE] = exclude_padding(options.get(SELECT_FILE), job.document.padding)
    if SELECT_FILE in options:
        # Pieces can overlap files that are not selected, and these fragments must not be published. aria2 removes them
        # only when the download ends, so such a torrent is not seeded.
        options.setdefault("bt-remove-unselected-file", "true")
        options.pop("seed-ratio", None)
        options["seed-time"] = "0"
    if "seed-ratio" in options:
        # The global seed time of 0 would stop seeding before the ratio is checked.
        options.setdefault("seed-time", _TEN_YEARS)
    return options


def has_cookie_header(headers: Iterable[str]) -> bool:
    """Return whether the headers replace the cookies that aria2 has collected."""
    return any(header.lower().startswith("cookie:") for header in headers)


def is_reserved(name: str) -> bool:
    """Return whether aria2 gives such names to its own files."""
    return name.endswith(".aria2") or name.startswith("[METADATA]")


def ends_in_dots(url: str) -> bool:
    """Return whether aria2 would name the file `.` or `..`."""
    return not url.startswith("magnet:") and name_of_url(url) in (".", "..")


def _staging_name(name: str) -> str:
    """Return a name that leaves room for the control file's, and that can't be taken for one of aria2's own files."""
    return fit(f"_{name}_" if is_reserved(name) else name, MAX_PARTIAL_NAME_BYTES)


def unusable_name(job: Job) -> str:
    """Return the file name in the job's links if the file can't have it during the download; else empty."""
    if any(map(ends_in_dots, job.urls)):
        return DEFAULT_NAME
    names = (to_file_name(name_of_url(url)) for url in job.urls if not url.startswith("magnet:"))
    return next((name for name in names if _staging_name(name) != name), "")


def should_seed(job: Aria2Job) -> bool:
    """Return whether the torrent should be seeded. aria2's own flag is briefly true for every finished torrent."""
    return bool(str(options_of(job).get("seed-time", "0")).strip("0."))


def _cap_option(options: dict[str, Any], name: str, default: int, limit: int) -> None:
    value = str(options.get(name, default))
    if value.isdecimal():  # aria2 rejects other values itself
        options[name] = str(min(int(value), limit))
