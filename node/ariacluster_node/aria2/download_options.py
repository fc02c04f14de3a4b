"""aria2's options for one download: folder, paths, connections, selected files, seeding."""

from collections.abc import Mapping
from typing import Any

import msgspec

from ariacluster.domain.aria2_options import ARIA2, OPTIONS, size
from ariacluster.domain.documents.file_selection import SELECT_FILE, exclude_padding
from ariacluster.domain.file_names import DEFAULT_NAME, staging_name, to_file_name
from ariacluster.domain.task import name_of_url
from ariacluster.domain.url_parser import fields, split
from ariacluster_node.aria2.interface import Job

CONNECTIONS, SPLIT = 16, 8
"""Default limits for the connections of a download: per server, and over all mirrors."""

MAX_SPLIT = 256
"""The highest value of aria2's option `split`. aria2 prepares that many connections, even if it may open only a few, and
thousands keep it from answering."""

_FOR_ARIA2 = frozenset(name for name, option in OPTIONS.items() if option.handling is ARIA2)

_SEED_ONLY = {
    "bt-seed-unverified": "true", "bt-hash-check-seed": "true", "check-integrity": "false", "remote-time": "false",
}  # fmt: skip
"""The options for seeding a finished torrent without checking it. After a check, aria2 would repair the pieces that differ, and
so overwrite changes that the user has made."""

_TEN_YEARS = "5256000"
"""Ten years in minutes, as a `seed-time` without end. It can't be much longer, because aria2 counts the seconds in 32 bits."""


class Aria2Job(Job, frozen=True, kw_only=True):
    """A job in the form in which aria2 runs it now.

    It is replaced by another `Aria2Job` when its link leads to a torrent or Metalink, or redirects to an FTP or magnet link.
    """

    links: tuple[str, ...] = ()
    """The links that the job began with. Only their servers may get its secrets."""
    depth: int = 0
    """The number of times that the job was replaced because its link has led to a Metalink, or to an FTP or magnet link."""
    redirects: Mapping[str, str] = {}
    """The links that aria2 gets in place of a Metalink's mirrors, by the original link: the target of a redirect to FTP, or the
    same link with a login."""

    @classmethod
    def of(cls, job: Job) -> Aria2Job:
        """Return the first form of a job. If its link has already led to a torrent, it starts with that stored torrent."""
        own = cls(**msgspec.structs.asdict(job), links=job.document.links if job.document else job.urls)
        # A torrent never changes. A Metalink is fetched again, because its mirrors and hashes may be out of date.
        return own.with_stored_document() if job.linked_document and job.linked_document.kind == "torrent" else own

    def with_stored_document(self) -> Aria2Job:
        """Return this job with the stored torrent or Metalink that its link has once led to, in place of the link."""
        return msgspec.structs.replace(self, urls=(), document=self.linked_document, linked_document=None, out=None)

    @property
    def is_metalink(self) -> bool:
        """Whether the job downloads the files of a Metalink."""
        return self.document is not None and self.document.kind == "metalink"

    @property
    def is_magnet(self) -> bool:
        """Whether the job has a magnet link, and so fetches only a torrent's metadata at this stage."""
        return any(url.startswith("magnet:") for url in self.urls)

    def is_set(self, option: str) -> bool:
        """Return whether one of aria2's boolean options is `true` for this job."""
        return self.options.get(option) == "true"

    def follows(self, kind: str) -> bool:
        """Return whether the job downloads the content of a `torrent` or `metalink` behind its URL, and not that file itself.

        A job with a checksum or from a listing wants the file itself, because these describe that file.
        """
        wants_file = self.checksum or self.listed
        return not wants_file and self.options.get(f"follow-{kind}") != "false" and not self.is_set("dry-run")


def options_of(job: Aria2Job) -> dict[str, Any]:
    """Return the options that start a job, except those that depend on the gateway."""
    options: dict[str, Any] = {name: value for name, value in job.options.items() if name in _FOR_ARIA2}
    options |= {"gid": job.gid, "dir": str(job.folder)}
    if job.is_magnet:
        # For a magnet link, aria2 only saves the torrent. `linked_documents.py` then reads that file.
        options |= {"bt-metadata-only": "true", "bt-save-metadata": "true"}
    if job.document and job.document.moved:
        paths = ((number, job.document.files[number - 1].path) for number in sorted(job.document.moved))
        # aria2 strips spaces from the value, so without the dot, a folder called " .." would lead outside.
        options["index-out"] = [f"{number}=./{path}" for number, path in paths]
    if job.document and not job.document.has_control_file:
        # Without a control file, only a hash check finds the pieces that an earlier attempt has downloaded.
        options["check-integrity"] = "true"
    if job.checksum:
        # aria2 keeps the control file of the finished download, so that a pause or a crash during the check loses no bytes.
        options["force-save"] = "true"
    if job.is_metalink:
        # If a file has hashes for its pieces, aria2 checks only those, and by default not the pieces that it resumes with.
        options |= {"check-integrity": "true", "realtime-chunk-checksum": "true"}
    if "split" in options:
        _cap_option(options, "split", SPLIT, MAX_SPLIT)
    if job.connections > 0:
        hosts = max(1, len({split(url).host for url in job.urls}))
        _cap_option(options, "max-connection-per-server", CONNECTIONS, job.connections)
        # `split` counts the connections to all mirrors together, while the option above limits those to each mirror.
        _cap_option(options, "split", SPLIT, job.connections * hosts)
    if job.document and job.document.padding:
        options[SELECT_FILE] = exclude_padding(options.get(SELECT_FILE), job.document.padding)
    if job.document and job.seed_only:
        # The number selects no file, so aria2 never wants a piece. The worker decides when seeding ends.
        options |= _SEED_ONLY | {
            SELECT_FILE: str(len(job.document.files) + 1),
            "seed-ratio": "0",
            "seed-time": _TEN_YEARS,
        }
    return options


def unusable_name(job: Job) -> str:
    """Return the file name from the job's links if the staging folder needs another name for it; else empty."""
    names = [name_of_url(url) for url in job.urls]
    if "." in names or ".." in names:
        return DEFAULT_NAME
    return next((name for name in map(to_file_name, names) if staging_name(name) != name), "")


def needs_dht(job: Job) -> bool:
    """Return whether the job is a torrent or magnet link that finds no peers without the DHT.

    aria2 reaches UDP trackers only through the socket of its DHT, so they don't count.
    """
    document = job.document or job.linked_document
    if document and document.kind == "torrent":
        links, peers = list(document.links), document.peers
    elif job.urls and split(job.urls[0]).scheme == "magnet":
        query = split(job.urls[0]).query
        links, peers = fields(query, "tr"), tuple(fields(query, "x.pe"))
    else:
        return False
    links += job.options.get("bt-tracker", "").split(",")
    return not peers and not any(link.strip().lower().startswith(("http", "ftp", "sftp")) for link in links)


def speed_option(job: Job, name: str) -> int:
    """Return the value of an option in bytes per second, 0 if it is not set."""
    return int(size().normalize(job.options[name])) if name in job.options else 0


def _cap_option(options: dict[str, Any], name: str, default: int, limit: int) -> None:
    value = str(options.get(name, default))
    # A value that is not a number stays as it is, because aria2 rejects it itself.
    if value.isdecimal():
        options[name] = str(min(int(value), limit))
