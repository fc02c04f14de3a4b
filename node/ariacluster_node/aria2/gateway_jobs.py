"""Route a job through the gateway: replace its HTTP links by the gateway's addresses, and decide on its connections.

A download starts with one connection per link, like plain aria2c. More connections help if the server throttles each one, but
every further request may use up the link. aria2 restarts a download whose options change, but not one that gets more URIs. It
opens one connection per URI, so a download starts with each address once, and gets duplicates when the gateway allows it.
"""

import asyncio
import re
from collections.abc import Sequence
from contextlib import closing
from functools import cache
from typing import Any, NamedTuple
from urllib.parse import quote

from ariacluster.credential_detection import has_passkey
from ariacluster.domain.causes import shows_torrent
from ariacluster.domain.documents import metalink, torrent
from ariacluster.domain.error_codes import BAD_TORRENT, FILE_SYSTEM_LIMIT
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import staging_name, to_file_name
from ariacluster.domain.task import name_of_url
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.domain.url_parser import decoded, fields, split
from ariacluster.host.paths import is_valid_name
from ariacluster_node.aria2.download_options import SPLIT, Aria2Job, options_of, unusable_name
from ariacluster_node.aria2.file_lists import check_own_paths
from ariacluster_node.aria2.interface import Download, ForbiddenName
from ariacluster_node.aria2.rpc import Call, Refused
from ariacluster_node.gateway.aria2_responses import GatewayDownload, Reply, reply_with
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.peer_tracker import PeerTracker
from ariacluster_node.gateway.remote_file import CLOCK_CHECKS, ByteRange

CONNECTION_OPTIONS = frozenset({"split", "max-connection-per-server"})
"""A task with one of these options opens all its connections at once."""

MIN_REMAINING_S = 2.0
"""A download that will end within this time gets no further connections, because it would gain nothing."""

PARTS_PER_CONNECTION = 16
"""A large file with a checksum is downloaded in order, in so many parts for each connection. Then about a sixteenth of it is
left to hash after its last byte."""

MIN_PART_BYTES = 7 << 20
"""A file whose parts would be smaller keeps aria2's own order, because each part ends with a connection that is dropped with
its unread bytes. With eight connections, this is a file below about 1 GB, which takes only seconds to hash."""

MAX_PART_BYTES = 1 << 30
"""The highest value of aria2's option `min-split-size`."""

HASH_SPEED = 200_000_000
"""The bytes per second that a small CPU hashes, to estimate the wait that downloading in order saves."""

TIMEOUT_MARGIN_S = 20
"""aria2's timeout is this much longer than the gateway's, so that the gateway fails first and can name the cause."""

MAX_TIMEOUT_S = 600
"""The longest timeout that aria2 accepts."""

_TRACKER_FIELD = re.compile(r"(?<=[?&]tr=)[^&#]+")


class GatewayJob(NamedTuple):
    """The arguments with which a job is added to aria2, with the gateway's addresses in place of its HTTP links."""

    uris: list[str]
    options: dict[str, Any]
    data: bytes = b""
    """The job's torrent or Metalink, if it has one."""
    padding_seeds: dict[int, str] = {}  # noqa: RUF012
    """The gateway address that serves each padding file of a torrent, by the file's number."""


def prepare(job: Aria2Job, download: GatewayDownload, proxy: str) -> GatewayJob:
    """Register the job's links with the gateway, and return the job as aria2 gets it. Blocking.

    `proxy` is the gateway's URL. Raises `InvalidInput` for a torrent or Metalink that can't be read.
    """
    download.session.is_for_document = job.document is not None
    options = options_of(job) | {"all-proxy": proxy}
    is_private = _may_be_private(job)
    options = _without_added_trackers(options) if is_private else options
    for name in ("bt-tracker", "bt-exclude-tracker"):
        if name in options:
            options[name] = ",".join(download.add_link(link.strip()) for link in options[name].split(","))
    if job.document and job.document.kind == "torrent":
        seeds = {number: download.add_zeros(size) for number, size in job.document.padding_seeds.items()}
        tracker = _tracker_for(job.document.peers or (), download)
        prepared = GatewayJob([], options, torrent.with_links(job.document.data, download.add_link, tracker), seeds)
    elif job.document:
        download.record.load()
        prepared = GatewayJob([], options, _metalink_for_aria2(job, download))
    elif job.is_magnet:
        prepared = GatewayJob([_magnet_for_aria2(url, download, is_private=is_private) for url in job.urls], options)
    else:
        download.record.load()
        spec = FileSpec(
            staging_name(job.out or ""),
            job.size,
            has_checksum=job.checksum is not None,
            follows_metalink=job.follows("metalink"),
            listed=job.listed,
        )
        prepared = GatewayJob(download.add_file(job.urls, spec), options)
        # An FTP download gets its name from the node, because the file's version is recorded under that name.
        usual = "" if download.files[0].mirrors else to_file_name(name_of_url(job.urls[0]))
        if download.ftp_links and (name := job.out or unusable_name(job) or usual):
            options["out"] = staging_name(name)  # For HTTP, the gateway's response names the file.
    if download.ftp_links and all(map(download.session.trusts, download.ftp_links)):
        options |= {name: job.options[name] for name in ("ftp-user", "ftp-passwd") if name in job.options}
        download.has_ftp_login = "ftp-user" in options or "ftp-passwd" in options
    # aria2 has one login for all FTP and SFTP links of a download, so a remembered one must be right for each of them.
    logins = [download.session.login_for(link) for link in download.ftp_links]
    if logins and logins[0] and logins.count(logins[0]) == len(logins):
        download.remembered_ftp_login = logins[0]
        options |= logins[0].ftp_options
    # aria2's timeout must cover several responses, because the gateway may need them for a version check before it answers.
    # With FTP it stays short, because only aria2 notices a stalled FTP transfer.
    responses = 1 if download.ftp_links else 1 + CLOCK_CHECKS
    options["timeout"] = str(min(responses * download.session.timeout + TIMEOUT_MARGIN_S, MAX_TIMEOUT_S))
    return prepared


def _may_be_private(job: Aria2Job) -> bool:
    """Return whether the job's torrent may be private, so that it must keep exactly its own trackers."""
    if job.document:
        return job.document.is_private or job.is_metalink  # A Metalink's torrents are not known yet.
    # Only its metadata will show whether a magnet link is private, but a passkey suggests it.
    excluded = {link.strip() for link in job.options.get("bt-exclude-tracker", "").split(",")}
    trackers = (tracker for url in job.urls for tracker in fields(split(url).query, "tr"))
    return any(has_passkey(tracker) for tracker in trackers if tracker not in excluded)


def _without_added_trackers(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options without `bt-tracker`, and without the exclusion of all trackers that makes room for it."""
    replaces_all = "bt-tracker" in options and options.get("bt-exclude-tracker") == "*"
    dropped = ("bt-tracker", "bt-exclude-tracker") if replaces_all else ("bt-tracker",)
    return {name: value for name, value in options.items() if name not in dropped}


def _magnet_for_aria2(link: str, download: GatewayDownload, *, is_private: bool = False) -> str:
    if is_private:
        link = _TRACKER_FIELD.sub(lambda tr: tr[0] if has_passkey(decoded(tr[0])) else "", link)
    link = _TRACKER_FIELD.sub(lambda tr: quote(download.add_link(decoded(tr[0])), ""), link)
    if tracker := _tracker_for(fields(split(link).query, "x.pe"), download):
        return link.replace("?", f"?tr={quote(tracker, '')}&", 1)
    return link


def _tracker_for(peers: Sequence[str], download: GatewayDownload) -> str:
    """Return the address of a tracker that names these peers; empty if there are none."""
    return download.add_handler("", PeerTracker(download.session.network, peers).announce) if peers else ""


def _metalink_for_aria2(job: Aria2Job, download: GatewayDownload) -> bytes:
    assert job.document is not None

    async def send_torrent(link: str, _: ByteRange) -> Reply:
        data = b""
        with closing(await download.session.get(link, {})) as response:
            async for block in response.blocks():
                if len(data := data + block) > MAX_DOCUMENT:
                    break
        try:
            return reply_with(await asyncio.to_thread(_torrent_of_metalink, data, download))
        except InvalidInput as error:
            raise GatewayError(BAD_TORRENT, error.message) from None

    @cache  # Files that share a torrent must get the same address for it, so that aria2 downloads them together.
    def address_of_torrent(link: str) -> str:
        if split(link).scheme == "magnet":
            if not is_valid_name("nul"):  # Nobody could check whether this torrent names a device.
                raise ForbiddenName("engine.metalink_magnet")
            return _magnet_for_aria2(link, download)
        return (
            download.add_handler(link, send_torrent) if download.session.speaks_http(link) else download.add_link(link)
        )

    def addresses_of(file: metalink.MetalinkFile) -> dict[str, str]:
        spec = FileSpec(file.name, file.size, file.checksum is not None, in_metalink=True)
        torrents = {link: address_of_torrent(link) for link in file.documents}
        links = [job.redirects.get(link, link) for link in file.urls]
        return torrents | dict(zip(file.urls, download.add_file(links, spec), strict=True))

    return metalink.rewrite(job.document.data, [file.path for file in job.document.files], addresses_of)


def _torrent_of_metalink(data: bytes, download: GatewayDownload) -> bytes:
    """Return a Metalink's torrent for aria2, which takes from it the names of the files that the Metalink doesn't list."""
    read = torrent.read_torrent(data)
    if not read.single:
        check_own_paths(f"{read.name}/{file.path}" for file in read.files)
    return torrent.with_links(data, download.add_link)


def _is_http(link: str) -> bool:
    return split(link).scheme in ("http", "https")


def add_calls(job: Aria2Job, prepared: GatewayJob) -> list[Call]:
    """Return `aria2.addUri` for a job without a document, and the calls that must follow it in the same request."""
    # The file of a group goes to the front of the queue, or a waiting task would take the slot that is opened for it.
    position = (0,) if job.group_id else ()
    if not _is_automatic(job):
        return [Call("aria2.addUri", (prepared.uris, prepared.options, *position))]
    return [
        # `addUri` repeats the URIs until there are `split` of them; `changeOption` doesn't.
        Call("aria2.addUri", (prepared.uris, {**prepared.options, "split": "1", "reuse-uri": "false"}, *position)),
        Call("aria2.changeOption", (job.gid, {"split": prepared.options.get("split", str(SPLIT))})),
    ]


def refusal_of(answer: Refused, download: GatewayDownload) -> InvalidInput:
    """Return the error for a job that aria2 has refused, or that could not be prepared for it."""
    if shows_torrent(answer.message):
        return InvalidInput(answer.message)
    refusal = ForbiddenName if answer.code == FILE_SYSTEM_LIMIT else InvalidInput
    return refusal("engine.download_refused", reason=download.reveal(answer.message))


def order_options(job: Aria2Job, size: int, latency_s: float) -> dict[str, str]:
    """Return the options that make aria2 download a file in order, if that completes its checksum sooner; else none.

    The file keeps its number of connections, because a server may limit each. `latency_s` is the time that the server takes to
    respond, which each part costs its connection again.
    """
    has_own_order = "stream-piece-selector" in job.options or "min-split-size" in job.options
    if job.checksum is None or has_own_order:
        return {}
    part_bytes = size // (PARTS_PER_CONNECTION * int(job.options.get("split", SPLIT)))
    # The requests may cost only half of the saved time, because connections also lie idle during the last parts.
    is_worth_the_requests = 2 * PARTS_PER_CONNECTION * latency_s < size / HASH_SPEED
    if part_bytes < MIN_PART_BYTES or not is_worth_the_requests:
        return {}
    return {"stream-piece-selector": "inorder", "min-split-size": str(min(part_bytes, MAX_PART_BYTES))}


def addresses_to_split(job: Aria2Job, status: Download, download: GatewayDownload) -> set[str]:
    """Return the addresses for which more connections are useful and safe now."""
    is_slow = 0 < status.speed * MIN_REMAINING_S < status.total - status.completed
    if status.status != "active" or not (is_slow or download.uplinks.relays) or not _is_automatic(job):
        return set()
    mirrors = download.files[0].mirrors
    if not (is_slow or all(mirror.allows_more_requests or mirror.error for mirror in mirrors)):
        # Wait for all mirrors to respond. Otherwise the first would get all connections, however slow it is.
        return set()
    return {mirror.gateway_address for mirror in mirrors if mirror.allows_more_requests}


def is_repeatable(status: Download, download: GatewayDownload) -> bool:
    """Return `Download.is_repeatable`."""
    # aria2 also counts connections that the server is about to refuse. So their number decides only without HTTP links.
    files = [file for file in download.files if file.mirrors]
    return all(file.is_repeatable for file in files) if files else status.connections > 1


def split_call(job: Aria2Job, addresses: set[str]) -> Call:
    """Return the call that makes aria2 open further connections to these addresses."""
    return Call("aria2.changeUri", (job.gid, 1, [], sorted(addresses) * (SPLIT - 1)))


def _is_automatic(job: Aria2Job) -> bool:
    """Return whether the node chooses the number of connections."""
    return job.document is None and all(map(_is_http, job.urls)) and CONNECTION_OPTIONS.isdisjoint(job.options)
