"""Commands: the only way to change the replicated state.

Clock readings and random values are taken before a command is proposed and are part of it. A `Proposal` is one log
entry: its commands are applied in order, each with its own outcome. The proposal id makes it idempotent: proposed
twice, it changes the state once and has the same outcomes.
"""

from collections.abc import Iterable

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member, NodeLimits, RemovedMember
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import (
    Checkpoint,
    Copy,
    CopyJob,
    CopyState,
    FailureKind,
    FileEntry,
    KeptFiles,
    Result,
    Task,
)
from ariacluster.domain.task_spec import Document, TaskSpec
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.peers.access import Lock
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state.history import Entry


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
    """The consequences of a failed attempt; see `failure_commands`. Without a verdict, each node applies its own rules.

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


class SetFolder(msgspec.Struct, frozen=True, tag="set_folder"):
    """Record which download folder `node` has, and whether it is away; see `Member`."""

    node: str
    marker: str
    away: bool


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


class SetLock(msgspec.Struct, frozen=True, tag="set_lock"):
    """Replace the lock; None opens the cluster. Refused unless the state's `access_version` is `expected_version`, so that no
    concurrent change is lost and no member slips in. A new password ends all invitations."""

    lock: Lock | None
    expected_version: int
    expected_notify: str | None = None
    """Only in older logs, where it takes the place of `expected_review`."""
    expected_review: int | None = None
    """The `review_hash` of the settings that the owner has seen. With it, the command also undoes what strangers may have
    left behind. None if only the password or a token changes."""


class Invite(msgspec.Struct, frozen=True, tag="invite"):
    """Add an invitation with this `join_key`, until `expires_at` (ms since the epoch)."""

    key: bytes
    expires_at: int


class Admit(msgspec.Struct, frozen=True, tag="admit"):
    """Add a member that has asked to join, so that the others accept its certificate. A locked cluster requires the key of
    an `invitation`, which is used up, or that the node `knows_secret`. An invitation also admits the `companions`: the other
    members of a cluster that a user merges."""

    member: Member
    invitation: bytes = b""
    knows_secret: bool = False
    companions: tuple[Member, ...] = ()


class SetRemoving(msgspec.Struct, frozen=True, tag="set_removing"):
    """Prepare the removal of a member, or call it off; see `Member.removing`."""

    node: str
    removing: bool


class Register(msgspec.Struct, frozen=True, tag="register"):
    """Update what changed about a member. An open cluster also adds it if it is unknown."""

    member: Member


class Unregister(msgspec.Struct, frozen=True, tag="unregister"):
    """Remove a member. The scheduler then releases its tasks, and the leader removes its vote. The last member cannot
    be removed."""

    node: str
    deliver_to: str | None = None
    """See `RemovedMember`. It changes the settings at once, and the tasks by `Redirect`. It may also be given for a node that
    was removed earlier."""
    owner: str = ""
    """The node at which an owner has asked for this, if any. See `ClusterState.setting_owners`."""


class Redirect(msgspec.Struct, frozen=True, tag="redirect"):
    """Replace the removed nodes that a task names, as their `RemovedMember.deliver_to` says."""

    task: str


class Drain(msgspec.Struct, frozen=True, tag="drain"):
    """Stop assigning tasks to the node and move its tasks to other nodes with their partial data: tasks that have not
    started at once, the others if they are not finished by `until` (ms since the epoch)."""

    node: str
    until: int


class Undrain(msgspec.Struct, frozen=True, tag="undrain"):
    """Assign tasks to the node again."""

    node: str


class SetNodeLimits(msgspec.Struct, frozen=True, tag="set_node_limits"):
    """Set slots and speed limits of a node, overriding its own configuration.

    `expected`: the limits that the change is based on, so that concurrent changes are not lost; None matches any.
    """

    node: str
    limits: NodeLimits
    expected: NodeLimits | None = None


class UpdateSettings(msgspec.Struct, frozen=True, tag="update_settings"):
    """Replace the cluster settings.

    `expected_hash`: `settings_hash` of the settings that the change is based on, so that concurrent changes are not
    lost; 0 matches any.
    """

    settings: ClusterSettings
    expected_hash: int = 0
    owners: dict[str, str] = {}
    """The new entries of `ClusterState.setting_owners`. Other settings that the command changes have no owner afterwards."""


class RecordUsage(msgspec.Struct, frozen=True, tag="record_usage"):
    """Add the bytes that a node has transferred since its last report to the statistics."""

    usage: DayUsage


class MarkNotified(msgspec.Struct, frozen=True, tag="mark_notified"):
    """Record that `target` gets the events up to number `seq`. Refused unless its last one was `expected`, so that two
    leaders can't both send them."""

    target: str
    expected: int
    seq: int


class ImportMember(msgspec.Struct, frozen=True, tag="import_member"):
    """Add a member of the cluster `source`, which is merged into this one. If the member is here already, it gets its
    limits and drain back, but only before `ImportCluster`: later ones may be outdated. A locked cluster adds it only for
    the node that `recovers` it, because others may come from a cluster that strangers could join."""

    member: Member
    source: str = ""
    recovers: bool = False


class ImportRemovedMember(msgspec.Struct, frozen=True, tag="import_removed_member"):
    """Remember a node that was removed from a cluster which is merged into this one."""

    removed: RemovedMember


class ImportCluster(msgspec.Struct, frozen=True, tag="import_cluster"):
    """Adopt those settings of another cluster that weren't changed in this one. Only the first import counts.

    `last_event`: if this cluster was recovered from the other one, the number after which its history continues.
    """

    cluster: str
    settings: ClusterSettings
    last_event: int | None = None
    setting_owners: dict[str, str] = {}
    """They count only in a recovery, because a cluster that merges into this one may be a stranger's."""


class ImportHistory(msgspec.Struct, frozen=True, tag="import_history"):
    """Add events, the newest first, of the cluster that this one was recovered from."""

    entries: tuple[Entry, ...]


class ImportUsage(msgspec.Struct, frozen=True, tag="import_usage"):
    """Import a day of another cluster's statistics. The larger of two numbers is kept: both may count the same bytes."""

    usage: DayUsage


class ImportTask(msgspec.Struct, frozen=True, omit_defaults=True, tag="import_task"):
    """Import a task of another cluster with its history and its running attempt; see `merge_rules`.

    `replaces`: for a task of a standalone node, the `task_hash` that it must have here; it then replaces that version.
    """

    imported: Task = msgspec.field(name="row")
    replaces: int | None = None


class ImportRemovals(msgspec.Struct, frozen=True, tag="import_removals"):
    """Record tasks that were removed in another cluster, so that no other member of that cluster brings them back.

    `with_data`: those whose files are to be deleted.
    """

    tasks: tuple[str, ...]
    with_data: tuple[str, ...] = ()


class RecordMerge(msgspec.Struct, frozen=True, tag="record_merge"):
    """Record that another cluster was merged into this one, so that its remaining members are admitted here.

    `complete`: all of its tasks are here because its state was closed. Otherwise other members may still bring unknown
    tasks.
    """

    cluster: str
    complete: bool = False


class MergeInto(msgspec.Struct, frozen=True, tag="merge_into"):
    """Merge this cluster into another one. This is the last command of the log: later ones are refused, so that every
    member exports the same state. `expected_version`: see `SetLock`; None matches any."""

    membership: Membership
    expected_version: int | None = None


class MarkLost(msgspec.Struct, frozen=True, tag="mark_lost"):
    """Record that the leader has not heard from `node` since `since` (ms since the epoch), or with 0 that the node is
    back."""

    node: str
    since: int


class RecordLeader(msgspec.Struct, frozen=True, tag="record_leader"):
    """Record in the history that `node` became leader in `term`."""

    node: str
    term: int


class RecordIncident(msgspec.Struct, frozen=True, tag="record_incident"):
    """Record in the history what `node` noticed `age_ms` ago. `task`: the task concerned, if any."""

    kind: Kind
    node: str
    detail: str = ""
    age_ms: int = 0
    task: str = ""


class RewindDeadlines(msgspec.Struct, frozen=True, tag="rewind_deadlines"):
    """Correct the deadlines that were set at a later time than that of this proposal; see `check_deadlines`.
    `longest_delay_ms`: of the cluster's own retries."""

    longest_delay_ms: int


class ReleaseVote(msgspec.Struct, frozen=True, tag="release_vote"):
    """The node shuts down, or its machine `suspends`. It gives up its vote until it registers again."""

    node: str
    suspends: bool = False


AttemptCommand = RecordDocument | HandoffDone | Start | Fail | Release | Withdraw | UseSpare | UseOrigin
"""Commands about the running attempt of a task. They are refused once that attempt has ended."""

TaskCommand = (
    Submit | SetFileInfo | Assign | Move | HandoffDone | Start | Complete | CompleteEarlier | Fail | Release | Withdraw
    | UseSpare | Pause | Resume | Retry | Relink | Edit | SetQueuePosition | Cancel | Remove | RecordSeeding | StopSeeding
    | SetCheckpoint | RecordDocument | Sync | RecordSyncCheck
)  # fmt: skip
"""Commands that change one task."""


MemberCommand = (
    Register | Unregister | ImportMember | MarkLost | ReleaseVote | Drain | Undrain | SetNodeLimits | RecordLeader
    | SetFolder
)  # fmt: skip
"""Commands about the members."""

AccessCommand = SetLock | Invite | Admit | SetRemoving
"""Commands about who may use the cluster."""

MergeCommand = (
    ImportCluster
    | ImportHistory
    | ImportUsage
    | ImportTask
    | ImportRemovals
    | ImportRemovedMember
    | RecordMerge
    | MergeInto
)
"""Commands that merge clusters."""

CopyCommand = Verify | WantCopy | CancelCopy | ReportCopy | DropCopy | FinishDelivery
"""Commands about the copies of one task."""

Command = (
    TaskCommand | CopyCommand | MemberCommand | MergeCommand | UseOrigin | Dismiss | Expire | RecordShare | RevokeLinks
    | UpdateSettings | RecordUsage | RecordIncident | MarkNotified | RewindDeadlines | AccessCommand | Redirect
)  # fmt: skip

OLDEST_COMMAND_VERSION = 2
"""Older nodes have a task for each file of a group, and can't be in one cluster with this program."""

COMMAND_VERSION = 2
"""Newest command version that this program understands. Version 2 is that of the first release.

After a release, raise it and add the command to `COMMAND_SINCE` when you add a command, or a field to a command or to a
struct inside one. The command is refused until all members understand it.
"""

COMMAND_SINCE: dict[type, int] = {}
"""The version that introduced a command; 1 if it is not listed."""


def required_version(commands: Iterable[Command]) -> int:
    """Return the command version that a node must understand to apply these commands."""
    return max((COMMAND_SINCE.get(type(command), 1) for command in commands), default=1)


class Proposal(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One log entry.

    `at`: the proposer's clock (ms since the epoch). `node`: its node id. `requested_by`: the client that asked for the
    change, empty if the cluster itself did. `version`: the command version that a node must understand to apply the
    entry. `credential`: that of the client; all commands are refused unless the lock `accepts` it.
    """

    id: str
    at: int
    node: str
    commands: tuple[Command, ...]
    version: int = 1
    requested_by: str = ""
    credential: bytes | None = None
    is_anonymous: bool = False
    """The client has used an open node without showing that it is an owner."""
    is_untrusted: bool = False
    """The client is neither an owner nor `admin`. Unlike `is_anonymous`, this includes a token with a smaller scope."""


class Refusal(msgspec.Struct, frozen=True, omit_defaults=True):
    """The reason why a command changed nothing; the same on every node. `code` is an error code (`errors`), `task` the
    conflicting task and `field` the invalid input, if any."""

    code: str
    detail: str
    task: str = ""
    field: str = ""


Outcome = Refusal | None
"""None: the command took effect, now or earlier."""
