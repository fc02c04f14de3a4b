"""aria2's options for one download: folder, paths, connections, selected files, seeding."""

from collections.abc import Mapping
from typing import Any

import msgspec

from ariacluster.domain.aria2_options import ARIA2, OPTIONS, size
from ariacluster.domain.checksums import for_aria2
from ariacluster.domain.file_names import DEFAULT_NAME, staging_name, to_file_name
from ariacluster.domain.file_selection import SELECT_FILE, exclude_padding
from ariacluster.domain.seeding import wants_seeding
from ariacluster.domain.task import name_of_url
from ariacluster.domain.url_parser import split
from ariacluster_node.aria2.interface import Job

CONNECTIONS, SPLIT = 16, 8
"""Default limits for the connections of a download: per server, and over all mirrors."""

MAX_SPLIT = 256
"""aria2 prepares as many connections as `split` says, even if it may open only a few. Thousands keep it from answering."""

IN_ORDER = {"stream-piece-selector": "inorder", "split": "4", "min-split-size": "16M"}
"""aria2 drops a connection with its unread bytes after each part, so the parts are large: with 1 MiB, the origin sent 9 % more
than the file."""

_FOR_ARIA2 = frozenset(name for name, option in OPTIONS.items() if option.handling is ARIA2)

_SEED_ONLY = {
    "bt-seed-unverified": "true", "bt-hash-check-seed": "true", "check-integrity": "false", "remote-time": "false",
}  # fmt: skip
"""After a check, aria2 would repair the pieces that differ, and so overwrite what the user has written."""

_TEN_YEARS = "5256000"
"""Minutes. aria2 counts the seconds in 32 bits."""


class Aria2Job(Job, frozen=True, kw_only=True):
    """A job as aria2 runs it. It changes when its link leads to a document, to FTP or to a magnet link."""

    links: tuple[str, ...] = ()
    """The links that the job began with. Only their servers may get its secrets."""
    depth: int = 0
    """The number of these changes."""
    redirects: Mapping[str, str] = {}
    """The FTP links to which mirrors of its Metalink redirect."""

    @classmethod
    def of(cls, job: Job) -> "Aria2Job":
        own = cls(**msgspec.structs.asdict(job), links=job.document.links if job.document else job.urls)
        # A torrent never changes. A Metalink is fetched again, because its mirrors and hashes may be out of date.
        return own.with_stored_document() if job.linked_document and job.linked_document.kind == "torrent" else own

    def with_stored_document(self) -> "Aria2Job":
        return msgspec.structs.replace(self, urls=(), document=self.linked_document, linked_document=None, out=None)

    @property
    def is_metalink(self) -> bool:
        return self.document is not None and self.document.kind == "metalink"

    @property
    def is_magnet(self) -> bool:
        return any(url.startswith("magnet:") for url in self.urls)

    def is_set(self, option: str) -> bool:
        return self.options.get(option) == "true"

    def follows(self, kind: str) -> bool:
        """Return whether the job wants the content of a `torrent` or `metalink` behind a URL, and not that file itself, to
        which a checksum or a listing would refer."""
        wants_file = self.checksum or self.listed
        return not wants_file and self.options.get(f"follow-{kind}") != "false" and not self.is_set("dry-run")


def options_of(job: Aria2Job) -> dict[str, Any]:
    """Return the options that start a job, except those that depend on the gateway."""
    options: dict[str, Any] = {name: value for name, value in job.options.items() if name in _FOR_ARIA2}
    if job.in_order:
        options = IN_ORDER | options
    options |= {"gid": job.gid, "dir": str(job.folder)}
    if job.is_magnet:
        options |= {"bt-metadata-only": "true", "bt-save-metadata": "true"}  # see `linked_documents`
    if job.document and job.document.moved:
        paths = ((number, job.document.files[number - 1].path) for number in sorted(job.document.moved))
        # aria2 strips spaces from the value, so without the dot, a folder called " .." would lead outside.
        options["index-out"] = [f"{number}=./{path}" for number, path in paths]
    if job.document and not job.document.has_control_file:
        options["check-integrity"] = "true"  # finds the pieces of an earlier attempt
    if for_aria2(job.checksum):
        options["checksum"] = job.checksum
    if job.is_metalink:
        # If a file has hashes for its pieces, aria2 checks only those, and by default not the pieces that it resumes with.
        options |= {"check-integrity": "true", "realtime-chunk-checksum": "true"}
    if "split" in options:
        _cap_option(options, "split", SPLIT, MAX_SPLIT)
    if job.connections > 0:
        hosts = max(1, len({split(url).host for url in job.urls}))
        _cap_option(options, "max-connection-per-server", CONNECTIONS, job.connections)
        # aria2 spreads these over all mirrors, and opens no more to one of them than the above.
        _cap_option(options, "split", SPLIT, job.connections * hosts)
    if job.document and job.document.padding:
        options[SELECT_FILE] = exclude_padding(options.get(SELECT_FILE), job.document.padding)
    if should_seed(job):
        options |= {"seed-ratio": "0", "seed-time": _TEN_YEARS}  # the worker decides when seeding ends
    if job.seed_only:
        options |= _SEED_ONLY
    return options


def unusable_name(job: Job) -> str:
    """Return the file name in the job's links if the file can't have it during the download; else empty."""
    names = [name_of_url(url) for url in job.urls]
    if "." in names or ".." in names:
        return DEFAULT_NAME
    return next((name for name in map(to_file_name, names) if staging_name(name) != name), "")


def should_seed(job: Aria2Job) -> bool:
    """Return whether the torrent should be seeded. aria2's own flag is briefly true for every finished torrent."""
    return wants_seeding(job.options) and not job.is_magnet


def speed_option(job: Job, name: str) -> int:
    """Return the value of an option in bytes per second, 0 if it is not set."""
    return int(size().normalize(job.options[name])) if name in job.options else 0


def _cap_option(options: dict[str, Any], name: str, default: int, limit: int) -> None:
    value = str(options.get(name, default))
    if value.isdecimal():  # aria2 rejects other values itself
        options[name] = str(min(int(value), limit))
