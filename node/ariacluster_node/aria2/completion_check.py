"""Check downloads that aria2 reports as complete.

It also reports that for broken torrents and Metalinks, and for a document whose content is still to be downloaded.
"""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import structlog

from ariacluster.domain.errors import InvalidInput, PayloadTooLarge, explain
from ariacluster.domain.file_selection import SELECT_FILE
from ariacluster.messages import message
from ariacluster_node.aria2 import workarounds
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.linked_documents import saved_metalink, torrent_behind_url

log = structlog.get_logger()

IO_ERROR, BAD_METALINK, BAD_TORRENT, BAD_OPTION = 17, 20, 25, 28
"""aria2's error codes."""


class Fault(NamedTuple):
    """A failure that aria2 has not detected."""

    code: int
    reason: str


def check_all(jobs: Sequence[Aria2Job]) -> list[Fault | Aria2Job | None]:
    """Return for each job its fault, the job that continues it, or None if it is really complete. Blocking."""
    results: list[Fault | Aria2Job | None] = []
    for job in jobs:
        try:
            results.append(_check(job))
        except Exception as error:
            log.exception("download not checked", task=job.gid)
            results.append(Fault(IO_ERROR, explain(error)))
    return results


def _check(job: Aria2Job) -> Fault | Aria2Job | None:
    if not job.folder.is_dir():
        return Fault(IO_ERROR, message("failure.folder_gone", folder=job.folder.name))
    wanted = job.options.get(SELECT_FILE)
    try:
        if job.save_metalink:
            return saved_metalink(job)
        if torrent := torrent_behind_url(job):
            return torrent
    except (InvalidInput, PayloadTooLarge) as error:
        return Fault(BAD_METALINK if job.save_metalink else BAD_TORRENT, error.message)
    except OSError as error:
        return Fault(IO_ERROR, message("failure.unreadable", error=error.strerror))
    # The control file of a torrent stays when there was nothing to select.
    if any(not (wanted and name.endswith(".aria2")) for name in _file_names(job.folder)):
        return None
    if wanted:
        return Fault(BAD_OPTION, message("failure.no_such_file", option=SELECT_FILE, number=wanted))
    if job.document and job.document.kind == "torrent":
        return Fault(BAD_TORRENT, "failure.empty_torrent")
    return workarounds.for_metalink_itself(job) or Fault(BAD_METALINK, "failure.empty_metalink")


def _file_names(folder: Path) -> Iterator[str]:
    """Yield the names of all files below the folder. `os.walk` alone would recurse, and a torrent may nest any number."""
    left = [os.fspath(folder)]
    while left:
        top, folders, names = next(os.walk(left.pop()), ("", [], []))
        left += (os.path.join(top, name) for name in folders if not os.path.islink(os.path.join(top, name)))
        yield from names
