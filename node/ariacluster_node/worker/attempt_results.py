"""Build the commands that report how an attempt has gone on, failed or completed, small enough for one log entry."""

from collections.abc import Awaitable
from itertools import accumulate

import msgspec

from ariacluster.domain import error_codes
from ariacluster.domain.error_codes import DISK_FULL
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import Copy, Result, Task
from ariacluster.messages import message, parse
from ariacluster.units import format_size
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Command,
    Complete,
    CompleteEarlier,
    Fail,
    RecordIncident,
    SetFileInfo,
    Withdraw,
)
from ariacluster_node.state.file_locations import differing_paths
from ariacluster_node.state.origin_servers import hash_links
from ariacluster_node.state.task_errors import MAX_ARIA2_CHARS, attempt_failed
from ariacluster_node.storage.disk_account import NoRoom
from ariacluster_node.storage.interface import Receipt

MAX_LISTED_BYTES = 12 * 1024
"""Maximum total length in bytes of the file paths that a reported result lists.

The command, which also has the paths of the copy, must fit into one log entry. Otherwise the task could never end.
"""

NO_ROOM_DELAY_MS = 2_000
"""Delay before a task that didn't fit on this node's disk is assigned again.

By then, the leader has a status report that shows why there was no room.
"""

OTHER_DISK_DELAY_MS = 10_000
"""Replaces `NO_ROOM_DELAY_MS` for a further disk, mounted below the download folder.

If a symlink leads to that disk, the leader looks at the space of the wrong one, and keeps assigning the task.
"""

LOGIN_DELAY_MS = 5_000
"""Delay before a task whose remembered login was withheld is assigned again. By then, the leader knows why."""

BITTORRENT_DELAY_MS = 1_000
"""Delay before a torrent that this node may not run is assigned again. The leader may not know this node's new tags yet."""


Outcome = list[Command] | AriaClusterError
"""Result of an action: commands for the state, or the error that stopped it."""


async def outcome_of(action: Awaitable[list[Command]]) -> Outcome:
    """Await an action, and return its commands or the `AriaClusterError` that it raised."""
    try:
        return await action
    except AriaClusterError as error:
        return error


def error_meaning(download: Download) -> error_codes.ErrorMeaning:
    """Return the meaning of the error that ended the download."""
    return error_codes.meaning_of(download.error_code, download.error_message)


def aria2_crashed(task: Task, crashes: int) -> Fail:
    """Build the failure of a task that crashed aria2c `crashes` times on this node."""
    return attempt_failed(task, 0, message("failure.crashes", n=crashes), at_fault=True)


def filled_disk(task: Task, error: NoRoom, fetched: int) -> Fail:
    """Build the failure of a download of unknown size that filled the disk."""
    reason = message("failure.filled_share" if error.withheld else "failure.filled_disk", size=format_size(fetched))
    return attempt_failed(task, DISK_FULL, reason, permanent=True)


def waits_for_room(task: Task, error: NoRoom, needed: int, *, discard: bool = False) -> Withdraw:
    """Build the command that returns a task to the leader, because its `needed` bytes don't fit on this node's disk.

    This frees the task's slot, and another node may take it. With `discard`, its partial data is given up.
    """
    delay = NO_ROOM_DELAY_MS if error.is_main_disk else OTHER_DISK_DELAY_MS
    return Withdraw(task.id, task.attempt, error.message, delay, discard, needed)


def waits_for_login(task: Task, download: Download) -> Withdraw:
    """Build the command that returns a task to the leader, because a remembered login is withheld."""
    return Withdraw(task.id, task.attempt, download.error_message, LOGIN_DELAY_MS)


def waits_for_torrent_node(task: Task) -> Withdraw:
    """Build the command that returns a task to the leader, because it needs BitTorrent, which this node may not use."""
    return Withdraw(task.id, task.attempt, "released.bittorrent", BITTORRENT_DELAY_MS)


def download_failed(task: Task, download: Download) -> Fail:
    """Build the failure of a download that ended in an error."""
    meaning = error_meaning(download)
    reason = meaning.message
    if parse(download.error_message):  # The text is a message code, so the node has found the error, not aria2.
        reason = download.error_message
    elif download.tracker_message and download.error_code == error_codes.UNFINISHED:
        reason = download.tracker_message  # aria2 has given up after `bt-stop-timeout`.
    elif download.error_message:
        # The sentence for users leaves out aria2's own text. The message carries that text only for aria2 clients and for the
        # list of failed attempts.
        reason = message("failure.aria2_said", error=reason, aria2_text=download.error_message[:MAX_ARIA2_CHARS])
    return attempt_failed(
        task,
        download.error_code,
        reason,
        kind=download.error_kind or meaning.kind,
        retry_after=download.retry_after,
        fetched=download.completed,
    )


def wrong_checksum(task: Task, actual: str) -> str:
    """Return the message that the task's file has the checksum `actual` instead of the task's."""
    return message("failure.wrong_checksum", expected=task.spec.checksum, actual=actual)


def attempt_completed(task: Task, receipt: Receipt, download: Download | None = None) -> Complete:
    """Build the command that completes a task whose latest attempt has published the files in `receipt`."""
    result, copy = _reported(receipt)
    download = download or Download(gid=task.id, status="complete")
    return Complete(task.id, task.attempt, result, download.validator, copy, receipt.files_hash, download.uploaded)


def completed_earlier(task: Task, receipt: Receipt, node: str) -> CompleteEarlier:
    """Build the command that completes a task with the files that an earlier attempt has published on `node`."""
    return CompleteEarlier(task.id, receipt.attempt, node, *_reported(receipt), receipt.files_hash)


def _reported(receipt: Receipt) -> tuple[Result, Copy | None]:
    """Return the result and the copy to report for published files.

    The result lists only as many files as fit into one command, but its totals count all files.
    """
    lengths = accumulate(len(entry.path.encode()) for entry in receipt.result.files)
    fitting_count = sum(length <= MAX_LISTED_BYTES for length in lengths)
    result = msgspec.structs.replace(receipt.result, files=receipt.result.files[:fitting_count])
    return result, Copy(folder=receipt.folder, paths=differing_paths(result, receipt.paths)) if receipt.folder else None


def takeover_event(state: ClusterState, task: Task, adopted_bytes: int | None, download: Download) -> RecordIncident:
    """Build the event that says how much an attempt has kept of a lost node's download. `adopted_bytes` is None if unknown."""
    node = task.node or ""
    if adopted_bytes == 0:
        return RecordIncident(Kind.TASK_RESTARTED, task.failures[-1].node, state.name_of(node), task=task.id)
    percent = ""
    if adopted_bytes and download.total:
        percent = str(100 * min(adopted_bytes, download.completed) // download.total)
    return RecordIncident(Kind.TASK_CONTINUED, node, percent, task=task.id)


def file_info_command(task: Task, size: int, validator: str = "") -> SetFileInfo:
    """Build the command that records the file's current size and validator at the origin."""
    return SetFileInfo(task.id, size, validator, hash_links(task.spec))
