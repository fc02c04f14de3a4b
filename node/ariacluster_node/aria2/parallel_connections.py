"""Decide when an HTTP download gets more than one connection per server.

It starts with one, like plain aria2c. More connections help if the server throttles each one, but every further request may use
up the link or return another version of the file.

aria2 restarts a download whose options change, but not one that gets more URIs. It opens one connection per URI, so a download
starts with each link once and gets duplicates later.
"""

from collections.abc import Mapping
from typing import Any

from ariacluster.domain.task_validation import is_document
from ariacluster_node.aria2.download_options import SPLIT, Aria2Job
from ariacluster_node.aria2.interface import Download
from ariacluster_node.aria2.rpc import Call
from ariacluster_node.system.credential_detection import has_token

CONNECTION_OPTIONS = frozenset({"split", "max-connection-per-server"})
"""A task with one of these options opens all its connections at once."""

MIN_REMAINING_S = 2.0
"""A download that ends sooner gains nothing from new connections."""


def start_calls(job: Aria2Job, options: Mapping[str, Any]) -> list[Call]:
    """Return `aria2.addUri` for a job without a document, and the calls that must follow it in the same request."""
    if not _is_automatic(job):
        return [Call("aria2.addUri", (list(job.urls), options))]
    return [
        # `addUri` repeats the links until there are `split` of them; `changeOption` doesn't.
        Call("aria2.addUri", (list(job.urls), {**options, "split": "1", "reuse-uri": "false"})),
        Call("aria2.changeOption", (job.gid, {"split": options.get("split", str(SPLIT))})),
    ]


def should_split(job: Aria2Job, download: Download) -> bool:
    """Return whether more connections are useful and safe for the download now."""
    return (
        not job.is_split
        and download.status == "active"
        and 0 < download.speed * MIN_REMAINING_S < download.total - download.completed
        and bool(download.validator or job.checksum)  # RFC 9110, section 15.3.7.3
        and _is_automatic(job)
        and not any(map(has_token, job.links))  # personal links often have a quota of requests
    )


def split_call(job: Aria2Job) -> Call:
    """Return the call that opens as many connections as the job's limits allow."""
    return Call("aria2.changeUri", (job.gid, 1, [], list(job.urls) * (SPLIT - 1)))


def _is_automatic(job: Aria2Job) -> bool:
    """Return whether the node chooses the number of connections. A Metalink's files would inherit `reuse-uri`."""
    is_http_file = all(url.startswith("http") and not is_document(url) for url in job.urls)
    return is_http_file and job.document is None and CONNECTION_OPTIONS.isdisjoint(job.options)
