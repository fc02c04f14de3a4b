"""Commands about the files of a task: copy, check, deliver, share and remove them."""

import msgspec

from ariacluster.domain.task import (
    CopyJob,
    CopyState,
    KeptFiles,
)


class Remove(msgspec.Struct, frozen=True, tag="remove"):
    """Delete the task, whatever its state. `data`: all nodes also delete its files, once they are online."""

    task: str
    data: bool = False


class Dismiss(msgspec.Struct, frozen=True, tag="dismiss"):
    """Remove a task that has ended. If its files still need it (`has_duties`), only hide it from aria2 clients; the leader
    dismisses it again when they don't."""

    task: str


class Expire(msgspec.Struct, frozen=True, tag="expire"):
    """Remove a finished task that exceeds the setting `keep_finished`; its files stay. Refused if the task must stay by now,
    for example because a user has retried or shared it."""

    task: str


class Verify(msgspec.Struct, frozen=True, tag="verify"):
    """Have every copy of the task compared with its digests."""

    task: str


class WantCopy(msgspec.Struct, frozen=True, tag="want_copy"):
    """Give `folder` the job to get the files, or to check and repair those that it has. `replaces`: see `Copy`."""

    task: str
    folder: str
    job: CopyJob
    replaces: str = ""


class CancelCopy(msgspec.Struct, frozen=True, tag="cancel_copy"):
    """End the job of `folder`, if it is still this one."""

    task: str
    folder: str
    job: CopyJob


class ReportCopy(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True, tag="report_copy"):
    """Record what a node has found of `manifest` in its folder. `expected`: the `copy_hash` from before it looked.

    `state`: `WANTED` if the folder has nothing. `arrived`: the job is done. `verified`: all bytes were read. Other fields as in
    `Copy`.
    """

    task: str
    folder: str
    manifest: str
    expected: int
    state: CopyState
    paths: dict[int, str] | None = None
    damage: str = ""
    lost_files: tuple[int, ...] = ()
    error: str = ""
    arrived: bool = False
    verified: bool = False
    kept: KeptFiles | None = None


class DropCopy(msgspec.Struct, frozen=True, tag="drop_copy"):
    """Ask for permission to delete a surplus copy. `kept`: the folders whose copies the node has just had checked."""

    task: str
    folder: str
    kept: tuple[str, ...]


class FinishDelivery(msgspec.Struct, frozen=True, tag="finish_delivery"):
    """Complete the delivery if the files have reached all targets that are still reachable. If no copy is left to deliver,
    fail the attempt."""

    task: str


class UseOrigin(msgspec.Struct, frozen=True, tag="use_origin"):
    """The attempt cannot copy the file from another task, so the next one downloads it. `message` says why."""

    task: str
    attempt: int
    message: str


class RecordShare(msgspec.Struct, frozen=True, tag="record_share"):
    """Record that a link to files of the task is valid until `until` (ms since the epoch)."""

    task: str
    until: int


class RevokeLinks(msgspec.Struct, frozen=True, tag="revoke_links"):
    """Revoke all links with which files of the task were shared."""

    task: str


class Redirect(msgspec.Struct, frozen=True, tag="redirect"):
    """Replace the removed nodes that a task names, as their `RemovedMember.deliver_to` says."""

    task: str
