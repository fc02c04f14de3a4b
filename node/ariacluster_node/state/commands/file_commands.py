"""Commands about the files of a task: copy, check, deliver, share and remove them."""

import msgspec

from ariacluster.domain.task import CopyJob, CopyState, KeptFiles

MAX_LOST_FILES = 16
"""The most file numbers that `Copy.lost_files` stores."""


class Remove(msgspec.Struct, frozen=True, tag="remove"):
    """Delete a task from the list, whatever its state."""

    task: str
    data: bool = False
    """Whether all nodes also delete the task's files. A node that is offline does so when it is back."""


class Dismiss(msgspec.Struct, frozen=True, tag="dismiss"):
    """Clear an ended task from the list of aria2 clients.

    The task is removed, unless its files still need it, for example for a move or a share link (`has_duties`). It is then only
    hidden from aria2 clients, and the leader dismisses it again later.
    """

    task: str


class Expire(msgspec.Struct, frozen=True, tag="expire"):
    """Remove a finished task because there are more than the setting `keep_finished` allows. Its files stay.

    The command is refused if the task must stay by now, for example because a user has retried or shared it.
    """

    task: str


class Verify(msgspec.Struct, frozen=True, tag="verify"):
    """Ask every node that has files of the task to check them against their stored digests."""

    task: str


class WantCopy(msgspec.Struct, frozen=True, tag="want_copy"):
    """Tell a download folder to fetch the files of a task, or to check and repair those that it has."""

    task: str
    folder: str
    job: CopyJob
    """Why the folder must get the files."""
    replaces: str = ""
    """For a move: the folder whose copy is deleted once this one is complete."""


class CancelCopy(msgspec.Struct, frozen=True, tag="cancel_copy"):
    """Tell a download folder to stop fetching the files of a task."""

    task: str
    folder: str
    job: CopyJob
    """The job to end. If the folder has another job by now, nothing changes."""


class ReleaseCopy(msgspec.Struct, frozen=True, tag="release_copy"):
    """Remove one folder's copy of a task, and keep the others. It is deleted like the old copy of a move.

    The command is refused unless another keeper has the files. It lowers the task's `copies` to the keepers that remain.
    """

    task: str
    folder: str


class ReportCopy(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True, tag="report_copy"):
    """Record the condition in which a node has found a task's files in its download folder.

    The fields without a description are copied to the fields of the same name in `Copy`.
    """

    task: str
    folder: str
    manifest: str
    """The id of the manifest that the node has checked. The report is refused if the task has another result by now."""
    expected: int
    """The `copy_hash` of the copy before the node looked. The report is refused if the copy has changed since."""
    state: CopyState
    """The state that the node has found; `WANTED` if the folder has none of the files."""
    paths: dict[int, str] | None = None
    damage: str = ""
    lost_files: tuple[int, ...] = ()
    error: str = ""
    arrived: bool = False
    """Whether the folder has finished its job of fetching or repairing the files."""
    verified: bool = False
    """Whether the node has read and checked all bytes."""
    kept: KeptFiles | None = None


class DropCopy(msgspec.Struct, frozen=True, tag="drop_copy"):
    """Ask the cluster for permission to delete a temporary copy."""

    task: str
    folder: str
    kept: tuple[str, ...]
    """The keepers whose copies were just confirmed to be intact."""


class FinishDelivery(msgspec.Struct, frozen=True, tag="finish_delivery"):
    """Complete a delivering task if its files have reached all targets that are still reachable.

    If no copy is left that could be delivered, the attempt fails instead.
    """

    task: str


class UseOrigin(msgspec.Struct, frozen=True, tag="use_origin"):
    """End an attempt that cannot copy its file from another task, so that the next attempt downloads it from the server."""

    task: str
    attempt: int
    message: str
    """The reason, as a message for users."""


class RecordShare(msgspec.Struct, frozen=True, tag="record_share"):
    """Record that a link to files of the task is valid until `until` (ms since the epoch)."""

    task: str
    until: int
    key: int = 0
    """See `Task.share_key`."""


class RevokeLinks(msgspec.Struct, frozen=True, tag="revoke_links"):
    """Revoke all links with which files of the task were shared."""

    task: str


class Redirect(msgspec.Struct, frozen=True, omit_defaults=True, tag="redirect"):
    """Replace the removed nodes that a task names, as their `RemovedMember.deliver_to` says."""

    task: str
    keeps_tags: bool = False
    """Whether the task keeps the required tags that only a removed node had. Version 0.1.0 makes them preferred tags."""
