"""Restart a download that aria2 mishandles (redirects, cookies, file names, malformed headers) with another address or option.

The task loses no attempt. For example, aria2 would send your password to a redirect's target, so the egress proxy blocks the
redirect, and the download restarts at the target without the password.
"""

import re

from msgspec.structs import replace

from ariacluster.domain.file_names import MAX_PARTIAL_NAME_BYTES, name_from_header, portable, to_file_name
from ariacluster.domain.file_types import is_binary
from ariacluster.domain.task import FailureKind
from ariacluster.domain.url_parser import PORTS, decoded, fields, lower, split
from ariacluster_node.aria2.download_options import (
    DEFAULT_NAME,
    Aria2Job,
    ends_in_dots,
    is_reserved,
    options_of,
    unusable_name,
)
from ariacluster_node.aria2.egress_proxy import Refusal
from ariacluster_node.aria2.interface import Download
from ariacluster_node.aria2.response_log import REFUSED_STATUS, Response, ResponseLog
from ariacluster_node.state import retry
from ariacluster_node.system.credential_detection import has_token, is_trusted

SCRIPTS = frozenset({"action", "ashx", "asp", "aspx", "cfm", "cgi", "do", "jsp", "php", "php5", "pl"})
"""Extensions of server-side scripts, which say nothing about the file that they send."""

MAX_RESTARTS = 20
"""As many as the redirects that aria2 follows."""

_MAX_GUESSED_SEEDS = 3
"""Several folders of an address may have the name of the torrent. aria2 drops the seeds that don't have its files."""

_UNKNOWN_ERROR, _CANNOT_OPEN, _CANNOT_CREATE, _CANNOT_CREATE_FOLDER = 1, 15, 16, 18
"""aria2's error codes."""

_AFTER_REFUSAL = ("Proxy connection failed", "No URI available", "Error in establishing tunnel")
"""aria2's messages for an unknown error when the egress proxy refused a tunnel."""

_REJECTED = re.compile(r"status=(400|403|406)")
"""Statuses with which servers and firewalls reject a header. After other errors, the next attempt avoids it."""


def corrected(
    job: Aria2Job, download: Download, response: Response | None, refusal: Refusal | None, *, has_children: bool = False
) -> Aria2Job | None:
    """Return the job that should replace this one, or None. `response`: None for a torrent or the files of a Metalink.
    `has_children`: aria2 has followed a document behind the link."""
    if job.restarts >= MAX_RESTARTS:
        return None
    if download.error_message.startswith("Bad HTTP header") and not job.repair_headers:
        return replace(job, repair_headers=True)
    if has_children and download.error_code in (_CANNOT_OPEN, _CANNOT_CREATE, _CANNOT_CREATE_FOLDER):
        return for_metalink_itself(job)
    replacement = _after_response(job, download, response) if response else None
    is_stuck = _is_stuck(job, download)
    if replacement is None and is_stuck and refusal and refusal.code == retry.OTHER_SERVER:
        replacement = (has_children and for_metalink_itself(job)) or replace(job, anonymous=True)
    if replacement is None and is_stuck and job.mirror_redirects and job.sends_secrets:
        replacement = replace(job, anonymous=True)  # the addresses may have expired, and the mirrors may need no login
    if replacement is None and _REJECTED.search(download.error_message) and "Cookie:" in options_of(job)["header"]:
        replacement = replace(job, avoid_empty_header=True)
    return replacement and replace(replacement, restarts=job.restarts + 1)


def hide_shared_cookies(job: Aria2Job, responses: ResponseLog) -> Aria2Job:
    """Hide cookies from the servers of a document or magnet link only if aria2 has any for them: private trackers may reject
    a Cookie header."""
    magnets = [split(url).query for url in job.urls if url.startswith("magnet:")]
    if job.document is None and not magnets:
        return job
    links = [link for query in magnets for name in ("tr", "ws") for link in fields(query, name)]
    links += [*(job.document.links if job.document else ()), *job.options.get("bt-tracker", "").split(",")]
    return replace(job, hide_cookies=responses.has_cookies_for(links), avoid_empty_header=True)


def needs_cookies(job: Aria2Job, download: Download, responses: ResponseLog) -> bool:
    """Return whether a mirror or web seed seems to require the cookie that its own redirect has set."""
    if job.has_foreign_cookies or not (job.hide_cookies and job.document and _is_stuck(job, download)):
        return False
    return any(
        response.cookie_location and (response.is_page or not response.is_success)
        for response in responses.latest(job.document.links)
    )


def without_cookies(job: Aria2Job, download: Download, response: Response | None) -> Aria2Job | None:
    """Return the job that continues where the egress proxy has refused to pass on the cookies of other downloads. None while
    a plain download goes on with its other connections."""
    if download.status == "complete" or (response and download.status != "error"):
        return None
    job = replace(job, hide_cookies=True, has_foreign_cookies=True)
    return (response and _redirected(job, response.location)) or job


def _is_stuck(job: Aria2Job, download: Download) -> bool:
    """Return whether the download has failed. A torrent without data counts, too: it waits forever for refused trackers."""
    is_torrent = job.document is not None and job.document.kind == "torrent"
    return download.status == "error" or (is_torrent and not download.completed)


def behind_mirrors(job: Aria2Job, responses: ResponseLog, refusal: Refusal | None) -> Aria2Job | None:
    """Return the job that continues a Metalink where its mirrors have redirected to servers that must not get its secrets."""
    if job.mirror_redirects or refusal is None or refusal.code != retry.OTHER_SERVER:
        return None
    redirects = {
        mirror: response.location
        for mirror in job.metalink_mirrors
        for response in responses.latest([mirror])
        if response.is_refused and split(response.location).scheme in PORTS
    }
    return replace(job, mirror_redirects=redirects) if redirects else None


def behind_web_seed(job: Aria2Job, responses: ResponseLog, refusal: Refusal | None) -> Aria2Job:
    """Add the target of a web seed's redirect as a new seed. The job has dropped the login that the original seed needs."""
    if not (job.document and job.document.kind == "torrent" and refusal):
        return job
    response = responses.find(job.folder, (), refusal.token)
    if response is None or split(response.location).scheme not in PORTS:
        return job
    # For a torrent with several files, a web seed is the address of the folder above the torrent's (BEP 19).
    parts, folder = response.location.partition("?")[0].split("/"), job.document.folder
    ends = [at for at in range(3, len(parts) - 1) if folder and decoded(parts[at]) == folder]
    seeds = tuple("/".join(parts[:end]) + "/" for end in ends[:_MAX_GUESSED_SEEDS])
    return replace(job, web_seeds=seeds or (response.location,))


def for_metalink_itself(job: Aria2Job) -> Aria2Job | None:
    """Return the job that saves the Metalink whose files aria2 could not download; None if there is none."""
    if job.document or job.save_metalink or job.urls[0].startswith("magnet:"):
        return None
    return replace(job, save_metalink=True, out=f"{job.gid}.meta4")


def _after_response(job: Aria2Job, download: Download, response: Response) -> Aria2Job | None:
    if download.status not in ("error", "complete"):
        return None
    if response.missed_location:
        return _redirected(job, response.missed_location)
    if download.error_code in (_CANNOT_OPEN, _CANNOT_CREATE) and job.out is None:
        name = name_of(job, response) or _file_name_in(job.urls[0])
        if ends_in_dots(response.location):
            return replace(job, out=name or DEFAULT_NAME)
        names = (name, _file_name_in(response.location))
        if any(len(one.encode()) > MAX_PARTIAL_NAME_BYTES or portable(one) != one for one in names):
            return replace(job, out=portable(name))
    if job.out is None and not unusable_name(job):
        saved_as = name_from_header(response.disposition) or _file_name_in(response.location)
        if is_reserved(saved_as):
            return replace(job, out=saved_as)
    if download.status != "error" and not response.is_page:
        return None
    redirected = _redirected(job, response.location)
    if redirected and redirected.sends_secrets != job.sends_secrets:  # it leaves its own servers, or returns to them
        return redirected
    if job.has_foreign_cookies or not job.hide_cookies:
        return None
    # Continue behind the redirect, because the link may work only once.
    return _redirected(replace(job, hide_cookies=False), response.cookie_location)


def _redirected(job: Aria2Job, url: str) -> Aria2Job | None:
    if url.startswith("magnet:"):
        return replace(job, urls=(url,), anonymous=True)
    return replace(job, urls=(url,), anonymous=not is_trusted(url, job.links)) if split(url).scheme in PORTS else None


def _file_name_in(url: str) -> str:
    return to_file_name(decoded(split(url).path))


def name_of(job: Aria2Job, response: Response) -> str:
    """Return the name that a browser would give the file; empty if aria2's is right."""
    location = response.location or (job.urls[0] if job.is_redirected else "")
    of_link = name_after_redirect(job.links[0], _file_name_in(location)) if location else unusable_name(job)
    name = name_from_header(response.disposition) or of_link
    return portable(name) if job.out == portable(name) else name  # the disk has refused the name


def with_cause(job: Aria2Job, download: Download, refusal: Refusal | None) -> Download:
    """Return the failed download with the real cause, where aria2 can't know it."""
    cause = retry.cause(download.error_code, download.error_message)
    text = download.error_message
    no_tunnel = download.error_code == _UNKNOWN_ERROR and text.startswith(_AFTER_REFUSAL)
    if refusal and (no_tunnel or f"status={REFUSED_STATUS}" in text):
        return replace(download, error_code=refusal.code, error_message="")
    if job.is_redirected and download.completed and cause.kind is FailureKind.LINK:
        # The address behind the redirect has expired. The next attempt follows the link again.
        return replace(download, error_code=_UNKNOWN_ERROR, error_message="")
    return download


def name_after_redirect(link: str, saved_as: str) -> str:
    """Choose between the name in a link and the one in the address that it redirects to, which is often only a hash."""
    name = to_file_name(decoded(split(link).path))
    if is_binary(saved_as) and not is_binary(name) and not has_token(saved_as):
        return saved_as  # the link ends in a version number or the name of a page
    return saved_as if not name or (_has_type(saved_as) and not _has_type(name)) else name


def _has_type(name: str) -> bool:
    found = re.search(r".\.([^\W_]{1,16})$", name)
    return found is not None and lower(found[1]) not in SCRIPTS
