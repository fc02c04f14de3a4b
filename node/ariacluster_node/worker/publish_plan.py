"""Decide what becomes of a complete download: whether it is published, under which rules, and when a failure is retried.

`completion.py` carries these decisions out.
"""

from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.credential_detection import is_public_request
from ariacluster.domain.aria2_options import KEEP_PAGE, keeping_page
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.name_conflicts import Naming, naming_of
from ariacluster.domain.task import CopyJob, Task, name_of
from ariacluster.domain.task_validation import is_one_file
from ariacluster.domain.url_parser import split
from ariacluster_node.aria2.interface import Download
from ariacluster_node.gateway.error_pages import Obstacle, page_reason
from ariacluster_node.state import keepers
from ariacluster_node.state.file_locations import Folders
from ariacluster_node.state.queries.same_files import files_hash
from ariacluster_node.storage.interface import PublishRequest
from ariacluster_node.worker.reconcile import content_hash

SMALL_FILE_BYTES = 8 * 1024 * 1024
"""Files up to this size are flushed to disk while the worker waits. Larger ones are flushed in the background."""

FIRST_PAUSE_S, MAX_PAUSE_S = 1.0, 300.0
"""Seconds until a failed publication is tried again. The pause doubles each time."""


class Publish(NamedTuple):
    """Move a task's files into the download folder."""

    task: Task
    request: PublishRequest
    is_slow: bool
    """Whether the files must first be flushed in the background, because the worker would wait too long for that."""


class RejectPage(NamedTuple):
    """Fail an attempt that has downloaded an unwanted web page, but keep the page in the staging folder."""

    task: Task
    request: PublishRequest
    """Marks the page as the complete download that the task would have with the option `keep-page`.

    If the user sets that option, the file is published like any other. A new attempt without the option deletes the file.
    """
    reason: str
    """The message for users."""


def plan(
    task: Task, download: Download | None, folder: str, folders: Folders, *, may_have_logged_in: bool
) -> Publish | RejectPage:
    """Return what to do with a complete download.

    Args:
        download: aria2's record of it; None if the files were copied, or have arrived before the node's last start.
        folder: The id of this node's download folder, which is one of `folders`.
        may_have_logged_in: Whether a remembered login may have been sent for one of the task's links.
    """
    request = PublishRequest(
        task.id,
        task.attempt,
        task.spec.dir,
        content_hash(task.spec),
        _chosen_name(task, download),
        checksum=task.spec.checksum,
        files_hash=files_hash(task.spec),
        naming=_naming(task, folder, folders),
    )
    if download is None:
        # The size is unknown. And the file is not public, because it may be a copy of a private one.
        return Publish(task, request, is_slow=True)
    is_public = bool(task.spec.checksum) and is_public_request(task.spec) and not may_have_logged_in
    request = request._replace(files=download.files, is_public=is_public, digests=download.digests)
    if reason := page_message(task, download.page, download.is_index, download.obstacle):
        with_option = replace(task.spec, options=keeping_page(task.spec.options))
        return RejectPage(task, request._replace(dir="", content_hash=content_hash(with_option)), reason)
    is_small = download.total <= SMALL_FILE_BYTES and is_one_file(task.spec)
    # Even a small download may be slow to publish, because a file that is overwritten may have to be read.
    return Publish(task, request, is_slow=not is_small or request.naming.overwrites)


def _chosen_name(task: Task, download: Download | None) -> str:
    """Return the name that the user has chosen for the file; empty if there is none."""
    # `download.document` counts, too, because a small download can end before its Metalink is recorded in the task.
    has_document = task.linked_document or (download and download.document)
    if task.spec.from_rpc and has_document:
        return ""  # For aria2 clients, `out` names the torrent or Metalink behind a link, not its content.
    return task.spec.out or ""


def _naming(task: Task, folder: str, folders: Folders) -> Naming:
    """Return the rules for name conflicts, which depend on whether the files stay here or are delivered elsewhere."""
    copy = keepers.with_keepers_of_download(task, folder, folders, task.updated_at).copy_in(folder)
    is_further_copy = copy is not None and copy.job is CopyJob.RULE and bool(task.spec.deliver_to)
    stays = copy is not None and copy.is_keeper and not is_further_copy
    return naming_of(task, is_destination=stays, is_temporary=not stays)


def page_message(task: Task, title: str, is_index: bool, obstacle: Obstacle | None = None) -> str:
    """Return a message if a complete download seems to be an unwanted web page; empty if it may be published.

    Args:
        title: The title of the error page that the download seems to be; empty if it doesn't look like one.
        is_index: Whether the download is a server's index page of a folder.
        obstacle: The kind of that page, if it is known.
    """
    spec = task.spec
    if spec.options.get(KEEP_PAGE) == "true":
        return ""
    # A folder's index page is accepted if a file name or a checksum shows that the user wants the page itself. It is also
    # accepted for aria2's clients, which expect to get it.
    names_page = any(split(url).path.endswith((".htm", ".html")) for url in spec.urls)
    if is_index and not (spec.out or spec.checksum or spec.from_rpc or names_page):
        return "failure.folder_link"
    return title and page_reason(name_of(task), title, obstacle)


class Postponed(NamedTuple):
    """The retry schedule of a complete download that could not be published."""

    due: float
    """When to try again, in seconds of loop time."""
    pause: float
    """The seconds between the last failure and `due`."""
    is_in_use: bool
    """Whether the download only waits for a file that another program has open."""


def postpone(before: Postponed | None, reason: str, now: float) -> Postponed:
    """Return the schedule after a publication has failed with this message."""
    pause = min(2 * before.pause, MAX_PAUSE_S) if before else FIRST_PAUSE_S
    return Postponed(now + pause, pause, Cause.FILE_IN_USE in causes_in(reason))


def is_due(postponed: Postponed | None, now: float, *, is_assigned_here: bool) -> bool:
    """Return whether a download can be published now: not within the pause after a failed try."""
    if postponed is None or postponed.due <= now:
        return True
    # A new attempt tries at once, because the task shows why it waits only between its attempts.
    return postponed.is_in_use and is_assigned_here
