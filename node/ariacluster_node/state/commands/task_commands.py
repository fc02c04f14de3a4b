"""Commands that add, assign, run, change and end a task."""

from enum import Enum, auto

import msgspec

from ariacluster.domain.task import (
    Checkpoint,
    Copy,
    FailureKind,
    FileEntry,
    Result,
    Task,
)
from ariacluster.domain.task_spec import Document, TaskSpec, spec_hash


class Submit(msgspec.Struct, frozen=True, tag="submit"):
    """Add a task.

    If the id exists with the same spec, nothing changes. If it exists with another spec, the command is refused.
    """

    task: str
    spec: TaskSpec
    paused: bool = False
    """Whether the task waits until a user resumes it."""
    reject_duplicate: bool = False
    """Whether to refuse the task if another one, neither failed nor canceled, downloads the same file.

    If the file is finished, but not on the nodes that the new task asks for, the new task is accepted and may copy it.
    """
    request_hash: int = 0
    """A hash of the client's request, which recognizes a repetition even after the task was edited; 0 if not needed."""
    resolve_delivery: bool = False
    """Whether a missing `deliver_to` is filled in from the settings, and one that matches no node is refused.

    This is set for the tasks that users add.
    """
    is_target_implied: bool = False
    """Whether no user has named the group's `deliver_to`. The group may then complete without that node, on other keepers."""


class SetFileInfo(msgspec.Struct, frozen=True, tag="set_file_info"):
    """Record the size and version of a task's file, as its origin server has reported them."""

    task: str
    size: int = 0
    """The size of the file in bytes; 0 if unknown."""
    validator: str = ""
    """The ETag or Last-Modified header of the response."""
    links_hash: int = 0
    """The `hash_links` of the links that were requested, because the task may have new links by now; 0 matches any."""
    document: Document | None = None
    """The Metalink that the task's link has led to, if the files that it lists are already being downloaded."""


class RecordDocument(msgspec.Struct, frozen=True, tag="record_document"):
    """Record the torrent or Metalink that a task's link has led to.

    A majority has stored the document. The node waits for this command before it downloads the content. With the option
    `pause-metadata`, the first such command pauses the task.
    """

    task: str
    attempt: int
    document: Document
    metadata: FileEntry
    """The name and size of the torrent file; see `Task.metadata`."""
    size: int = 0
    """The bytes of the files that are selected for download; 0 if unknown."""


class Assign(msgspec.Struct, frozen=True, tag="assign"):
    """Assign a pending task to a node."""

    task: str
    attempt: int
    """The number of the new attempt. It must be one more than the task's last."""
    node: str
    reason: str
    """A message for users that says why this node was chosen."""
    connections: int = 0
    """The most connections that the attempt may open to each origin server; 0 for no limit."""
    transfer: bool = False
    """Whether the node first fetches the partial data from the node that has it, instead of starting from zero."""


class Move(msgspec.Struct, frozen=True, tag="move"):
    """Take a task from its current node, and assign it to another node in one step. The fields are as in `Assign`.

    For a torrent that seeds, it changes the seeder. `attempt` is then the task's last attempt, and no new one begins.
    """

    task: str
    attempt: int
    node: str
    reason: str
    connections: int = 0
    transfer: bool = False
    only_if_idle: bool = False
    """Whether to refuse the move if the current node has already started the download."""


class HandoffDone(msgspec.Struct, frozen=True, tag="handoff_done"):
    """Record that the attempt's node has fetched the partial data from the previous node, or has given up on that data."""

    task: str
    attempt: int


class Start(msgspec.Struct, frozen=True, tag="start"):
    """Record that aria2 has started the download."""

    task: str
    attempt: int
    size: int = 0
    """The size of the download in bytes; 0 if unknown."""


class SetCheckpoint(msgspec.Struct, frozen=True, tag="set_checkpoint"):
    """Record how far the partial download on `node` has got. This is accepted even after its attempt has ended."""

    task: str
    node: str
    checkpoint: Checkpoint
    size: int = 0
    """The size of the whole download in bytes; 0 if unknown."""


class Complete(msgspec.Struct, frozen=True, tag="complete"):
    """Record that the task's node has downloaded and verified all files, and moved them into its download folder."""

    task: str
    attempt: int
    result: Result
    validator: str = ""
    """The ETag or Last-Modified header of the response that was saved."""
    copy: Copy | None = None
    """The folder and the paths of the files; None for the download folder that the node has registered."""
    files_hash: int = 0
    """The `files_hash` of the spec that the node has followed, because a user may have edited it since; 0 matches any."""
    uploaded: int = 0
    """The bytes of a torrent that were uploaded so far."""


class CompleteEarlier(msgspec.Struct, frozen=True, tag="complete_earlier"):
    """Complete a task with the files of an attempt that a later attempt has replaced, for example during a partition.

    The current attempt is stopped. `node` has the files, and the other fields are as in `Complete`.
    """

    task: str
    attempt: int
    node: str
    result: Result
    copy: Copy | None = None
    files_hash: int = 0


class Verdict(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The consequences of a failed attempt, as the proposing node has decided them; see `failure_handlers`.

    If a command has no verdict, each node applies the retry rules of its own release.
    """

    give_up: str | None = None
    """The message that says why the task fails; None if it is retried."""
    delay_ms: int = 0
    """How long the task waits before it is retried."""
    origin_delays_ms: tuple[int, ...] = ()
    """How long to stay away from each of the task's origin servers, in the order of `origins_of`."""
    counts: bool = False
    """Whether the failure counts towards `max_attempts`."""
    discard: bool = False
    """Whether the partial data is useless, so that the next attempt starts from zero."""
    clears_crashes: bool = False
    """Whether the task has run for so long that it is no longer suspected of having crashed nodes earlier."""
    since: int = 0
    """When the server began to be busy or unreachable, in ms since the epoch; 0 for other kinds of failures."""
    names_host: bool = False
    """Whether the failure's message names the host at fault. Tasks that wait for the same servers then show it, too."""
    is_throttled: bool = False
    """Whether the server has asked for fewer requests, with status 429 or Retry-After."""
    back_to: str = ""
    """One of `Task.spare_nodes`, whose partial data the next attempt continues, because a take-over from it has failed."""


class Fail(msgspec.Struct, frozen=True, tag="fail"):
    """Record that the running attempt has failed. The task is then retried, or fails."""

    task: str
    attempt: int
    kind: FailureKind
    code: int
    """The error code of aria2 or the gateway; see `retry`."""
    message: str
    jitter: float
    """A random number in [0, 1) that varies the delay, so that tasks don't all retry at once."""
    retry_after: int = 0
    """The delay in ms that the origin server has asked for; 0 if none."""
    fetched: int = 0
    """The bytes that were downloaded until the failure."""
    permanent: bool = False
    """Whether no retry can succeed, whatever the error code says. The partial data is then discarded."""
    verdict: Verdict | None = None


class Release(msgspec.Struct, frozen=True, tag="release"):
    """Take a task back from a node that no longer reports, or that has not started the download yet."""

    task: str
    attempt: int
    message: str
    """The reason, as a message for users."""
    silent_ms: int = 0
    """How long the leader has not heard from the node."""
    only_if_idle: bool = False
    """Whether to take the task back only if the node has not started it.

    This does not count as a failure: the node is online, and its slot is needed for another task.
    """
    crashed: bool = False
    """Whether the node may have crashed, in which case the task may be the cause."""
    verdict: Verdict | None = None


class Withdraw(msgspec.Struct, frozen=True, tag="withdraw"):
    """Take a task back from its node without counting a failure. The next node gets the partial data.

    This happens if the node lacks a required tag, if the task is pinned to another node, or if the task makes no progress while
    another task needs the slot.
    """

    task: str
    attempt: int
    message: str
    """The reason, as a message for users."""
    delay_ms: int = 0
    """How long the task waits before it is assigned again."""
    discard: bool = False
    """Whether to give up the partial data, because the file has turned out to be too large for the node.

    The scheduler would otherwise prefer that node again, because it has the first bytes.
    """
    needed_space: int = 0
    """The bytes that the node must have free before it gets this task again; 0 if space is not the problem."""


class UseSpare(msgspec.Struct, frozen=True, tag="use_spare"):
    """End the attempt, and continue from the larger partial download on `node`, one of `Task.spare_nodes`."""

    task: str
    attempt: int
    node: str


class Pause(msgspec.Struct, frozen=True, tag="pause"):
    """Stop a task, or the seeding of its torrent, until a user resumes it."""

    task: str


class Resume(msgspec.Struct, frozen=True, tag="resume"):
    """Continue a paused task, or the paused seeding of its torrent."""

    task: str
    starts_seeding: bool = False
    """Whether to seed a downloaded torrent instead, even if a user has stopped that. "Resume all" must not do this."""


class Retry(msgspec.Struct, frozen=True, omit_defaults=True, tag="retry"):
    """Retry a failed or canceled task. Its failures are cleared, and its partial data is kept."""

    task: str
    spec: TaskSpec | None = None
    """A spec that replaces the task's, with links to the same file; None to keep the spec."""
    expected_hash: int = 0
    """The `spec_hash` of the spec that the change is based on, so that a concurrent change is not overwritten."""
    delay_ms: int = 0
    """How long the task waits before it is assigned. This applies only with a new `spec`."""


class Relink(msgspec.Struct, frozen=True, tag="relink"):
    """Replace the links of a task with other links to the same file, and retry it. Partial data is kept."""

    task: str
    urls: tuple[str, ...]
    headers: tuple[str, ...] | None = None
    """The HTTP headers for the new links; None to keep the current ones."""
    expected_hash: int = 0
    """The `spec_hash` of the spec that the change is based on, which detects a concurrent change; 0 matches any."""
    drops_secrets: bool = False
    """Whether the task loses its stored secrets even if the links lead to the same server."""


class SyncKind(Enum):
    """The purpose of a `Sync`."""

    REQUESTED = auto()
    """A user or a node asks for a new run."""
    ADD_FILES = auto()
    """A request that only adds files. A running attempt continues, and fetches the new files, too."""
    SCHEDULED = auto()
    """The group's schedule asks for a run. It is refused if the schedule no longer applies."""
    DROP_MOVED_FILES = auto()
    """A scheduled sync that only drops the files that a user has moved away. It may interrupt a run."""
    EVICT_FILES = auto()
    """The hub mirror drops files. Its group doesn't run again, and is removed if it has neither files nor commits left."""


class Sync(msgspec.Struct, frozen=True, tag="sync"):
    """Run a group again, whatever its state, so that every folder that keeps it gets the files of the listing in `spec`."""

    task: str
    spec: TaskSpec
    """The group's new spec, usually with a new listing.

    It may change what an `Edit` may change. Its `deliver_to` is ignored.
    """
    expected_hash: int
    """The `spec_hash` of the spec that the change is based on, so that a concurrent change is not overwritten."""
    deliver_to: str | None = None
    """The name, id or tag of further nodes that must keep the group from now on."""
    paused: bool = False
    """Whether the group waits until a user resumes it. A group that is already paused stays paused in any case."""
    absorbs: tuple[str, ...] = ()
    """The ids of other groups with the same source and folder. Only version 0.1.0 proposes this.

    They are removed, and this group gets their keepers and files.
    """
    # The log stores the `SyncKind` as these flags. Only `of_kind` and `kinds_for` know them.
    is_scheduled: bool = False
    only_adds: bool = False
    only_drops: bool = False

    @classmethod
    def of_kind(cls, kind: SyncKind, group: Task, spec: TaskSpec) -> Sync:
        """Return the command that gives `group` this spec, unless its own has changed in the meantime."""
        only_drops = kind in (SyncKind.DROP_MOVED_FILES, SyncKind.EVICT_FILES)
        return cls(
            group.id,
            spec,
            spec_hash(group.spec),
            is_scheduled=kind is SyncKind.SCHEDULED or only_drops,
            only_adds=kind is SyncKind.ADD_FILES,
            only_drops=only_drops,
        )

    def kinds_for(self, group: Task) -> set[SyncKind]:
        """Return the kinds whose rules apply: `REQUESTED` or `SCHEDULED`, and any special case that the command names."""
        kinds = {SyncKind.SCHEDULED if self.is_scheduled else SyncKind.REQUESTED}
        if self.only_adds:
            kinds.add(SyncKind.ADD_FILES)
        if self.only_drops:
            kinds.add(SyncKind.EVICT_FILES if group.is_for_hub_mirror else SyncKind.DROP_MOVED_FILES)
        return kinds


class RecordSyncCheck(msgspec.Struct, frozen=True, tag="record_sync_check"):
    """Record that a group with a sync schedule was compared with its source; see `SyncCheck`."""

    task: str
    expected_hash: int
    """The `spec_hash` of the spec that was checked. The command is refused if the spec has changed since."""
    problem: str = ""
    """A message that says why the schedule can't keep the group up to date; empty if all is well."""
    has_failed: bool = False
    """Whether the check itself has failed. Failures in a row are counted."""


class Edit(msgspec.Struct, frozen=True, tag="edit"):
    """Change the spec of a task, except its links.

    For a completed task, only the delivery can change, and how a torrent seeds. The link of a group may get another login.
    A spec with another file of the task's private torrent replaces only that file, in any state.
    """

    task: str
    spec: TaskSpec
    expected_hash: int
    """The `spec_hash` of the spec that the change is based on, so that a concurrent change is not overwritten."""
    size: int | None = None
    """The size of the download after the edit, in bytes; 0 if unknown, None if unchanged."""


class SetQueuePosition(msgspec.Struct, frozen=True, tag="set_queue_position"):
    """Move an unfinished task within the queue."""

    task: str
    position: int
    """The new sort key. Lower positions start earlier; see `queue.queue_position`."""


class Cancel(msgspec.Struct, frozen=True, tag="cancel"):
    """End an unfinished task. For a completed task, cancel the copies, moves and deliveries that are still pending."""

    task: str


class RecordSeeding(msgspec.Struct, frozen=True, tag="record_seeding"):
    """Record how many bytes a downloaded torrent has uploaded in all, and for how many seconds it has seeded."""

    task: str
    attempt: int
    uploaded: int
    seeded_s: int


class StopSeeding(msgspec.Struct, frozen=True, tag="stop_seeding"):
    """End the seeding of a torrent. Its files stay."""

    task: str
    attempt: int | None = None
    """The attempt whose seeding ends; None matches any."""
