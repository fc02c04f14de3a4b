"""Commands that add, assign, run, change and end a task."""

import msgspec

from ariacluster.domain.task import (
    Checkpoint,
    Copy,
    FailureKind,
    FileEntry,
    Result,
)
from ariacluster.domain.task_spec import Document, TaskSpec


class Submit(msgspec.Struct, frozen=True, tag="submit"):
    """Add a task. The same id with the same spec changes nothing; with another spec the command is refused.

    `paused`: the task waits until it is resumed. `reject_duplicate`: refuse it if another task that has neither failed nor
    been canceled downloads the same file; if only other nodes have that file, the task may copy it.
    """

    task: str
    spec: TaskSpec
    paused: bool = False
    reject_duplicate: bool = False
    request_hash: int = 0
    """Identifies a request that may be repeated, also after the task was edited; 0 for others."""
    resolve_delivery: bool = False
    """For tasks of users: without `deliver_to`, the settings decide; with one that matches no node, the task is refused."""


class SetFileInfo(msgspec.Struct, frozen=True, tag="set_file_info"):
    """Record the file size in bytes (0: unknown) and the validator (ETag or Last-Modified) that the origin reported.

    `links_hash` identifies the links that were requested (`hash_links`), because the task may have new ones by now; 0
    matches any. `document`: the Metalink behind the links, whose content is already being downloaded.
    """

    task: str
    size: int = 0
    validator: str = ""
    links_hash: int = 0
    document: Document | None = None


class RecordDocument(msgspec.Struct, frozen=True, tag="record_document"):
    """The task's link has led to `document`, which a majority has stored. The node waits for this command before it starts
    the content. With `pause-metadata`, the first one pauses the task. `metadata`: see `Task`. `size`: bytes of the
    selected files, 0 if unknown."""

    task: str
    attempt: int
    document: Document
    metadata: FileEntry
    size: int = 0


class Assign(msgspec.Struct, frozen=True, tag="assign"):
    """Assign a pending task to `node`. `attempt` must be the next attempt number.

    `transfer`: the node first fetches the partial data from the node that has it; otherwise that data is discarded.
    """

    task: str
    attempt: int
    node: str
    reason: str
    connections: int = 0
    transfer: bool = False


class Move(msgspec.Struct, frozen=True, tag="move"):
    """Reassign a task to `node` in one step; fields as in `Assign`. `only_if_idle`: refuse once the current node has
    started the download."""

    task: str
    attempt: int
    node: str
    reason: str
    connections: int = 0
    transfer: bool = False
    only_if_idle: bool = False


class HandoffDone(msgspec.Struct, frozen=True, tag="handoff_done"):
    """The node of this attempt has fetched the partial data from the previous node, or gave up and starts from zero."""

    task: str
    attempt: int


class Start(msgspec.Struct, frozen=True, tag="start"):
    """aria2 started the download. `size` in bytes, 0 if unknown."""

    task: str
    attempt: int
    size: int = 0


class SetCheckpoint(msgspec.Struct, frozen=True, tag="set_checkpoint"):
    """Record the progress of the partial data on `node`, also after its attempt has ended. `size`: as in `Start`."""

    task: str
    node: str
    checkpoint: Checkpoint
    size: int = 0


class Complete(msgspec.Struct, frozen=True, tag="complete"):
    """The node has downloaded, verified and published all files. `validator`: of the response that it saved. `copy`:
    their folder and paths; by default, the folder that the node has registered. `files_hash`: of the spec for which they
    were published, because it may have been edited since; 0 fits any. `is_seeding`: see `will_seed`. `uploaded`: bytes so
    far."""

    task: str
    attempt: int
    result: Result
    validator: str = ""
    copy: Copy | None = None
    files_hash: int = 0
    is_seeding: bool = False
    uploaded: int = 0


class CompleteEarlier(msgspec.Struct, frozen=True, tag="complete_earlier"):
    """`node` has published all files for an attempt that was superseded, for example during a partition.

    The files complete the task, and the current attempt is stopped.
    """

    task: str
    attempt: int
    node: str
    result: Result
    copy: Copy | None = None
    files_hash: int = 0


class Verdict(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The consequences of a failed attempt; see `failure_handlers`. Without a verdict, each node applies its own rules.

    `give_up`: why the task fails; None: it is retried after `delay_ms`. `origin_delays_ms`: pause for each of its origins.
    `counts`: towards `max_attempts`. `discard`: the partial data is useless. `clears_crashes`: the task did not cause
    earlier crashes. `since`: see `Failure`. `names_host`: the message says which host is at fault, so the tasks that wait
    for the same origins show it, too. `is_throttled`: the server has asked for fewer requests.
    """

    give_up: str | None = None
    delay_ms: int = 0
    origin_delays_ms: tuple[int, ...] = ()
    counts: bool = False
    discard: bool = False
    clears_crashes: bool = False
    since: int = 0
    names_host: bool = False
    is_throttled: bool = False


class Fail(msgspec.Struct, frozen=True, tag="fail"):
    """The attempt failed. `jitter` in [0, 1) spreads the retries.

    `retry_after`: the delay (ms) that the origin asked for, 0 if none. `fetched`: bytes downloaded so far. `permanent`:
    no retry can succeed, whatever the error code says, and the partial data is useless.
    """

    task: str
    attempt: int
    kind: FailureKind
    code: int
    message: str
    jitter: float
    retry_after: int = 0
    fetched: int = 0
    permanent: bool = msgspec.field(default=False, name="hopeless")
    verdict: Verdict | None = None


class Release(msgspec.Struct, frozen=True, tag="release"):
    """Take an attempt back from a node that has been silent for `silent_ms` (ms); `message` says so for users.

    `crashed`: the node may have crashed, and the task may be the cause.

    `only_if_idle`: only if the node has not started the download. It is then not counted as a failure: the node is
    online and its slot is needed for another task.
    """

    task: str
    attempt: int
    message: str
    silent_ms: int = 0
    only_if_idle: bool = False
    crashed: bool = False
    verdict: Verdict | None = None


class Withdraw(msgspec.Struct, frozen=True, tag="withdraw"):
    """Take an attempt back from a node that must not run it, because it lacks a required tag or the task is pinned to
    another node, or whose slot another task needs, because this one makes no progress. This is not a failure, and the
    next node gets the partial data. `delay_ms`: earliest next attempt. `discard`: the file has turned out too large for the
    node, which must not get it back because of its first bytes."""

    task: str
    attempt: int
    message: str
    delay_ms: int = 0
    discard: bool = False
    needed_space: int = 0
    """The node has no room for so many bytes, and gets the task again only when it has."""


class UseSpare(msgspec.Struct, frozen=True, tag="use_spare"):
    """End the attempt, and continue from the larger partial download on `node`, one of `Task.spare_nodes`."""

    task: str
    attempt: int
    node: str


class Pause(msgspec.Struct, frozen=True, tag="pause"):
    task: str


class Resume(msgspec.Struct, frozen=True, tag="resume"):
    task: str


class Retry(msgspec.Struct, frozen=True, omit_defaults=True, tag="retry"):
    """Retry a failed or canceled task. Its failures are cleared; its partial data is kept.

    `spec`: replaces that of the task; its links lead to the same file. `expected_hash`: see `Edit`. `delay_ms`: how long the
    task waits before it is assigned.
    """

    task: str
    spec: TaskSpec | None = None
    expected_hash: int = 0
    delay_ms: int = 0


class Relink(msgspec.Struct, frozen=True, tag="relink"):
    """Replace the links of a task with links to the same file, and retry it. Partial data is kept. `headers` None: keep
    the current headers. `expected_hash`: see `Edit`; 0 for any spec."""

    task: str
    urls: tuple[str, ...]
    headers: tuple[str, ...] | None = None
    expected_hash: int = 0
    drops_secrets: bool = False
    """Whether the task loses its stored secrets even if the links lead to the same server."""


class Sync(msgspec.Struct, frozen=True, tag="sync"):
    """Run a group again, whatever its state, so that all its keepers get what they lack of the listing in `spec`."""

    task: str
    spec: TaskSpec
    """It may differ from the group's like that of an `Edit`, and in its `group`. Its `deliver_to` is ignored."""
    expected_hash: int
    """See `Edit`."""
    deliver_to: str | None = None
    """The nodes that become further keepers."""
    paused: bool = False
    """The group waits until it is resumed. One that is paused stays so in any case."""
    absorbs: tuple[str, ...] = ()
    """The ids of groups with the same source and folder. They leave the list, and this one gets their keepers and files."""
    is_scheduled: bool = False
    """No user has asked for it now, so it is refused unless the group's schedule still applies."""
    only_adds: bool = False
    """The listing differs only by further files, so a running attempt goes on and fetches them, too."""


class RecordSyncCheck(msgspec.Struct, frozen=True, tag="record_sync_check"):
    """Record that a group was compared with its source; see `SyncCheck`."""

    task: str
    expected_hash: int
    """See `Edit`."""
    problem: str = ""
    has_failed: bool = False


class Edit(msgspec.Struct, frozen=True, tag="edit"):
    """Change the spec of an unfinished task, except its links. For a completed task, only the delivery can change, and its
    options while it seeds. The link of a group may get another login.

    `expected_hash`: `task.spec_hash` of the spec that the change is based on, so that concurrent changes are not lost.
    `size`: new size in bytes, 0 if unknown, None if unchanged.
    """

    task: str
    spec: TaskSpec
    expected_hash: int
    size: int | None = None


class SetQueuePosition(msgspec.Struct, frozen=True, tag="set_queue_position"):
    """Move an unfinished task within the queue. `position`: see `queue.queue_position`."""

    task: str
    position: int


class Cancel(msgspec.Struct, frozen=True, tag="cancel"):
    """End an unfinished task. Of a completed one, cancel the copies, moves and deliveries that have not arrived."""

    task: str


class RecordSeeding(msgspec.Struct, frozen=True, tag="record_seeding"):
    """Record how many bytes a downloaded torrent has uploaded in all, and for how many seconds it has seeded."""

    task: str
    attempt: int
    uploaded: int
    seeded_s: int


class StopSeeding(msgspec.Struct, frozen=True, tag="stop_seeding"):
    """End the seeding of a torrent; its files stay. `attempt`: None matches any. `reason`: set if it can't continue."""

    task: str
    attempt: int | None = None
    reason: str = ""
