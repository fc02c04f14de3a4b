"""Tasks: their states and transitions, their failures, results and copies, and their display names."""

import re
from collections.abc import Mapping
from enum import IntEnum, StrEnum
from typing import Any, NamedTuple

import msgspec

from ariacluster.domain.aria2_options import CHECK_INTEGRITY
from ariacluster.domain.causes import shows_torrent
from ariacluster.domain.listing import StoredListing
from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings, TorrentUse
from ariacluster.domain.task_spec import Document, SyncCheck, TaskSpec
from ariacluster.domain.url_parser import (
    PORTS,
    decoded,
    fields,
    hide_keys_for_name,
    info_hash_of,
    is_torrent_request,
    split,
)

LATEST_MS = 253_402_300_799_000
"""The last second of the year 9999, in ms since the epoch. `datetime` cannot represent a later time."""


class TaskState(StrEnum):
    """State of a task; the names are the API's `status` values."""

    PENDING = "pending"
    QUEUED = "queued"
    DOWNLOADING = "downloading"
    DELIVERING = "delivering"
    PAUSED = "paused"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELED = "canceled"


P, Q, D = TaskState.PENDING, TaskState.QUEUED, TaskState.DOWNLOADING

ASSIGNED = frozenset({Q, D})
"""States in which a node works on the task."""

DOWNLOADED = frozenset({TaskState.DELIVERING, TaskState.COMPLETED})
"""States in which the download has ended, and its files are in a download folder."""

FINAL = frozenset({TaskState.COMPLETED, TaskState.FAILED, TaskState.CANCELED})
"""States that a task leaves only on a user's request."""

SYNCED_ON_SCHEDULE = frozenset({TaskState.COMPLETED, TaskState.FAILED})
"""The states in which a group is synced at its interval. In the others, it is still running, or a user has stopped it."""

UNFINISHED_STATES = tuple(state.value for state in TaskState if state not in FINAL)

ATTENTION = "attention"
"""The status in a filter that selects the tasks that have any `Trouble`."""

INTACT = "intact"
"""The status in a filter that selects the completed tasks, except those that have lost their files."""


class Trouble(StrEnum):
    """Why a task needs the user's attention."""

    FAILED = "failed"
    LOGIN = "login"
    """The task has failed for lack of a login."""
    LOST = "lost"
    """The task is completed, but no node has all its files any more."""
    NO_TARGET = "no_target"
    """The task's `deliver_to` matches no node."""
    NO_NODE = "no_node"
    """No node has the name or the tags that the task requires."""
    NO_PATH = "no_path"
    """The nodes that have the task's files, or could download them, have no network path to the task's target."""
    NO_ROOM = "no_room"
    DISK = "disk"
    """A disk or folder keeps the files from being saved: it is not mounted, not writable, or something is in the way."""
    NO_SERVER = "no_server"
    """The task's server has been unreachable for long, or the server's name is probably misspelled."""
    HELD = "held"
    """The cluster has paused the task, and `Task.reason` says why."""
    CHOICE = "choice"
    """The task waits until the user has decided what to get: which files of a torrent, or the folder behind a link."""
    OUTDATED = "outdated"
    """The task is a group that its regular syncs can't bring up to date, or a model whose update needs the user."""


class Transition(NamedTuple):
    """An allowed change of a task's state, from any of `sources` to `target`."""

    sources: frozenset[TaskState]
    target: TaskState
    when: str
    """The cause of the change, as the documentation shows it."""


TRANSITIONS: dict[str, Transition] = {
    "assign": Transition(frozenset({P}), Q, "the scheduler chose a node"),
    "start": Transition(frozenset({Q}), D, "aria2 started the download"),
    "move": Transition(frozenset({P, Q, D}), Q, "another node takes over, with the partial download"),
    "release": Transition(
        frozenset({Q, D}),
        P,
        "the node is offline, the attempt failed and will be retried, or it makes no progress while other downloads wait",
    ),
    "complete": Transition(
        frozenset({P, Q, D, TaskState.PAUSED, TaskState.FAILED}),
        TaskState.COMPLETED,
        "the files are in the download folder, even if the attempt had already ended",
    ),
    "deliver": Transition(
        frozenset({P, Q, D, TaskState.PAUSED, TaskState.FAILED}),
        TaskState.DELIVERING,
        "the download has ended, and other nodes still need the files",
    ),
    "arrive": Transition(
        frozenset({TaskState.DELIVERING}), TaskState.COMPLETED, "the files are on the nodes that must have them"
    ),
    "add_keeper": Transition(
        frozenset({TaskState.COMPLETED}), TaskState.DELIVERING, "a user copied or moved a folder, or changed its target"
    ),
    "fail": Transition(
        frozenset({Q, D, TaskState.DELIVERING}), TaskState.FAILED, "another attempt would not help, or none is left"
    ),
    "reject": Transition(
        frozenset({P, Q, D, TaskState.PAUSED}), TaskState.FAILED, "another download has the same torrent"
    ),
    "pause": Transition(frozenset({P, Q, D}), TaskState.PAUSED, "a user paused it, or `pause-metadata` did"),
    "review": Transition(frozenset(TaskState), TaskState.PAUSED, "it was added or changed without a valid token"),
    "resume": Transition(frozenset({TaskState.PAUSED}), P, "a user resumed it"),
    "retry": Transition(frozenset({TaskState.FAILED, TaskState.CANCELED}), P, "a user retried it"),
    "redeliver": Transition(
        frozenset({TaskState.CANCELED}), TaskState.DELIVERING, "a user retried a canceled delivery"
    ),
    "redownload": Transition(
        DOWNLOADED, P, "its files were lost before their delivery, or a user retried it without them"
    ),
    "take_over": Transition(
        frozenset({P, Q, D, *DOWNLOADED}), P, "a node that is cut off needs the files, and downloads them itself"
    ),
    "sync": Transition(
        frozenset(TaskState), P, "a folder was synced or retried, or a user asked for it on another node"
    ),
    "relink": Transition(frozenset({P, Q, D, TaskState.PAUSED, TaskState.FAILED}), P, "a user added a new link"),
    "edit": Transition(frozenset({Q, D}), P, "a user changed an option that requires a restart"),
    "cancel": Transition(
        frozenset({P, Q, D, TaskState.DELIVERING, TaskState.PAUSED}), TaskState.CANCELED, "a user canceled it"
    ),
}
"""All transitions between task states. `docs/reference/download-states.md` is generated from them."""


class FailureKind(StrEnum):
    """The cause of a failed attempt, which decides whether and where the task is retried."""

    ORIGIN = "origin"
    """The server or the connection to it has failed."""
    NODE = "node"
    """The node has failed, for example because its disk is full."""
    LOST = "lost"
    """The node went offline during the attempt."""
    LINK = "link"
    """The link doesn't work, for example with 403 or 404."""
    CONTENT = "content"
    """The downloaded bytes are wrong, for example by their checksum."""
    THROTTLED = "throttled"
    """The server is busy or limits its clients."""
    UNREACHABLE = "unreachable"
    """No connection to the server could be made."""
    IN_USE = "in_use"
    """A program on the node has a file open that the download must move or replace."""


class Failure(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The record of one failed attempt of a task."""

    attempt: int
    node: str
    at: int
    """The time of the failure, in ms since the epoch."""
    kind: FailureKind
    code: int = 0
    """The error code of aria2; 0 if aria2 was not involved."""
    message: str = ""
    """A sentence for users."""
    ran: int = -1
    """If the download may have crashed the node: the ms for which it had run by then. Otherwise -1."""
    fetched: int = 0
    """The bytes that were downloaded until the failure, as far as known."""
    since: int = 0
    """When the server became busy or unreachable, in ms since the epoch; 0 for other kinds of failures."""


class FileEntry(msgspec.Struct, frozen=True, gc=False):
    """A finished file: path relative to the download folder, length in bytes."""

    path: str
    length: int


MAX_KEPT_PATHS = 8
"""The most paths that `KeptFiles` lists, because a command must stay below 32 KB."""


MAX_HOME_NOTES = 5
"""The most `Result.home_notes`. They are shown as one sentence."""


class KeptFiles(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The files in a group's folder that differ from its download, and stay: the user has edited them or put them there."""

    paths: tuple[str, ...]
    """The first few of these files, relative to the download folder."""
    has_older: bool = False
    """Whether some of the files are not the user's, but older versions that `--replace` would update."""


class Result(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The files that a completed download has produced. A dry run has neither files nor copies."""

    total_bytes: int
    """The size of all files; for a dry run, the size on the server."""
    file_count: int
    """The number of all files, including those that `files` leaves out."""
    files: tuple[FileEntry, ...] = ()
    """At most `MAX_FILES` of the files. `Copy.paths` has the exceptions where a download folder needed another name."""
    manifest: str = ""
    """The id of the full description of the files, which lies in each folder that has a copy.

    For a group, it is the id of the task.
    """
    attempt: int = 0
    """The number of the attempt that has downloaded the files; for a group, the last one that has downloaded a file."""
    kept: KeptFiles | None = None
    """For a group: the user's differing files in the download folder in which the attempt has run."""
    folder: str = ""
    """The id of the download folder in which the attempt has run."""
    home_bytes: int = 0
    """The size of the files that came from a disk at home, and that no attempt of this task has fetched from a server."""
    home_notes: tuple[str, ...] = ()
    """For the first few of these files that may not be what their links have: messages that name the file at home.

    For a torrent: the message that its symbolic links were left out, if it has any.
    """


class CopyState(StrEnum):
    """The state of a task's files in one download folder."""

    WANTED = "wanted"
    """The folder is to get the files."""
    PARTIAL = "partial"
    """The folder is to get a group's files, and may have any of them already, also outdated ones.

    Groups use this state instead of `WANTED`.
    """
    STORED = "stored"
    DAMAGED = "damaged"
    """Files are missing or changed."""
    AWAY = "away"
    """The disk with the files is not mounted or can't be read."""
    DROPPING = "dropping"
    """The files are being deleted from this folder."""


class CopyRole(StrEnum):
    """Why a download folder has a task's files, which decides when they are deleted there."""

    KEEPER = "keeper"
    """A user or the task's `copies` wants the files here. They are deleted only on request."""
    TRANSIT = "transit"
    """The files are here only on their way to a keeper. They are deleted once a keeper has proved its copy."""
    LEAVING = "leaving"
    """The folder has kept the files until a user moved or removed its copy.

    They are deleted like those in transit, except for files that no keeper has.
    """


class CopyJob(IntEnum):
    """Why a keeper has to get the files that it lacks."""

    NONE = 0
    RULE = 1
    """The task's `copies` asks for another copy."""
    USER = 2
    """A user has asked for a copy or a move."""
    DELIVERY = 3
    """The task's `deliver_to` names a node with this folder, or the task is downloaded or synced again."""


class Copy(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The files of one task in one download folder.

    `role` says why the folder has them, `state` what is on its disk, and `job` what it has to fetch. The function
    `keepers.broken_rules` states the legal combinations.
    """

    folder: str
    """The id of the download folder; see `Member.folder`."""
    role: CopyRole = CopyRole.KEEPER
    state: CopyState = CopyState.STORED
    paths: dict[int, str] | None = None
    """The paths that differ from those in `Result.files`, by file number (from 1)."""
    job: CopyJob = CopyJob.NONE
    """Why the folder has to get the files. It stays set until they have arrived once."""
    replaces: str = ""
    """For a move: the folder whose copy is deleted once this one is complete."""
    damage: str = ""
    """Why the copy is damaged, away or in doubt."""
    error: str = ""
    """Why the copy's job or its deletion has failed."""
    lost_files: tuple[int, ...] = ()
    """The numbers of the files that this copy has lost, even if they were repaired since."""
    left_out: bool = False
    """Whether the task's `copies` skips this folder: a user has removed its copy, or it has lost the same file twice."""
    verify: bool = False
    """Whether a user wants all bytes of the copy checked."""
    arrived_at: int = 0
    """When the folder last got all files as a keeper, in ms since the epoch; 0 if it never has."""
    earlier_bytes: int = 0
    """For a group that runs again: the size of the last result that this keeper had. The run skips its unchanged files."""
    changed_at: int = 0
    """When this record last changed, in ms since the epoch."""
    kept: KeptFiles | None = None
    """For a group: the user's files in this folder that differ from the download. They don't make the copy damaged."""
    is_requested: bool = False
    """For a group: whether a user has asked for the pending sync for this folder in particular, or on its node.

    That node may then download the group by itself while it is cut off from the cluster.
    """
    awaits_successor: bool = False
    """For a group: whether the folder's node was removed, and the user has chosen to wait for a new node of that name."""

    @property
    def is_keeper(self) -> bool:
        """Whether the files are to stay in this folder."""
        return self.role is CopyRole.KEEPER

    @property
    def is_temporary(self) -> bool:
        """Whether the folder has files that it doesn't keep: they are in transit, or leaving."""
        return not self.is_keeper and self.state is not CopyState.WANTED

    @property
    def has_work(self) -> bool:
        """Whether the folder has to fetch, verify or delete the files."""
        return bool(self.job) or self.verify or self.is_temporary


class Seeding(IntEnum):
    """Whether a downloaded torrent should seed. Only the status reports tell whether a node really does it."""

    NONE = 0
    ACTIVE = 1
    PAUSED = 2


class Checkpoint(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The progress of a download as it was last recorded in the log."""

    completed: int
    """The downloaded bytes."""
    pieces: bytes = b""
    """The finished pieces as aria2's bitfield; empty if unknown."""
    completed_files: int = 0
    """For a group: the number of files that are in the download folder."""
    failed_files: int = 0
    """For a group: the number of files that the attempt has given up."""


class Provenance(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The facts about a task's senders that decide whether it can be trusted. See `state/trust.py`."""

    is_anonymous: bool = False
    """Whether somebody without a credential has added the task or changed its spec."""
    owner_nodes: tuple[str, ...] = ()
    """The ids of the nodes whose owners have added or changed the task while the cluster was open."""
    has_replaced_links: bool = False
    """Whether the task's links were replaced while the cluster was open, so that they may lead to a stranger's server."""
    had_untrusted_route: bool = False
    """For a group: whether somebody who is neither an owner nor `admin` has ever given it a special route.

    A proxy or a `Host` header may have supplied the listing, so this stays set when that option is removed.
    """
    is_reviewed: bool = False
    """Whether the cluster has checked the task for a stranger's link, proxy or right to replace files.

    The check happens only once, unless the spec is changed without a valid credential again.
    """
    plain_link_node: str = ""
    """For a task with one plain link: the node whose owner has added it while the cluster was open.

    Such a task can do no harm by itself, so it stays trusted if that node is removed. But it then gets no remembered login.
    """


MAX_BITFIELD_BYTES = 4096
"""The size limit of `Checkpoint.pieces`: enough for a file of 32 GiB, and for nearly all torrents."""

MAX_FILES = 100
"""The most files that a `Result` lists. A command must stay below 32 KB, and a torrent may have thousands of files."""

MAX_FAILURES = 16
"""The most failures that a task keeps, to bound the size of the log and of snapshots."""


class Task(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """One download in the replicated state: the user's request, its progress through the cluster, and its files."""

    id: str
    spec: TaskSpec
    seq: int
    """The task's number in the order in which tasks were added."""
    state: TaskState = TaskState.PENDING
    node: str | None = None
    """The id of the node of the current attempt, or of the last one. For a torrent that seeds, it is the seeder.

    So the node of a finished task need not have downloaded it. `result.folder` says where that has happened.
    """
    data_node: str | None = None
    """The node whose staging folder has the partial download.

    If an attempt runs on another node, that node fetches the data first and then proposes `HandoffDone`.
    """
    spare_nodes: tuple[str, ...] = ()
    """The nodes that were offline when the task started over. They keep their partial download, which may be larger."""
    attempt: int = 0
    """The number of the latest assignment to a node. It is a fencing token: reports about older attempts are refused."""
    failed_attempts: int = 0
    """The number of failures since a user last asked for a retry; see `retry.counts_as_attempt`."""
    queue_position: int = 0
    """The task's place in the queue, the lowest first; see `state/queue.py`."""
    size: int = 0
    """The size in bytes that the server last reported; 0 if unknown."""
    validator: str = ""
    """The ETag or Last-Modified that the server last reported; empty if unknown."""
    linked_document: Document | None = None
    """The torrent or Metalink that the task's link has led to. Later attempts use it, because a link may work only once."""
    metadata: FileEntry | None = None
    """The name and size of the first torrent that the task's link has led to. Unlike `linked_document`, it is never reset."""
    connections: int = 0
    """The task's limit of connections per server; 0 for none."""
    checkpoint: Checkpoint | None = None
    reason: str = ""
    """A message that says why the task is in its state, such as why it runs on its node or has failed."""
    not_before: int = 0
    """The earliest start of the next attempt in ms since the epoch, as the user or a retry delay has set it; 0 for at once."""
    failures: tuple[Failure, ...] = ()
    """The latest failed attempts, at most `MAX_FAILURES`."""
    result: Result | None = None
    seeding: Seeding = Seeding.NONE
    origin_bytes: int = 0
    """The bytes that all attempts and syncs have fetched from servers and torrent peers, as last recorded (`RecordUsage`)."""
    uploaded: int = 0
    """The uploaded bytes of a torrent, as last recorded. Status reports have the current number."""
    seeded_s: int = 0
    """The seconds for which a torrent has seeded, as last recorded."""
    link_revision: int = 0
    """A number that is part of the signature of the task's share links. Raising it revokes them."""
    shared_until: int = 0
    """When the last share link to the task's files expires, in ms since the epoch."""
    share_key: int = 0
    """A hash of the key that has signed these links, which end with that key; 0 if it is unknown."""
    hidden: bool = False
    """Whether an aria2 client has cleared the task from its list; see the command `Dismiss`."""
    copies: tuple[Copy, ...] = ()
    """The download folders in which the files are or should be, the best copy first."""
    delivery_due: bool = False
    """Whether the task waits for its files to reach the first of the nodes in `deliver_to`."""
    source: str = ""
    """The id of the task whose file this one copies over the LAN instead of downloading it; empty for none."""
    request_hash: int = 0
    """The hash of the request that has added the task, by which a repetition is recognized; see `Submit`."""
    handed_over: int = 0
    """The hash of the last version that a standalone node has handed over, so that a repeated hand-over changes nothing."""
    kept_manifests: tuple[str, ...] = ()
    """The manifests of files that a standalone node has finished, but that did not become the task's result.

    These files stay, because that node's user knows them.
    """
    outdated_attempt: int = 0
    """For a group: the last attempt that began before the latest sync. Attempts up to this one can't complete the task."""
    needed_space: tuple[tuple[str, int], ...] = ()
    """The nodes that have given the task back for lack of disk space, each with the bytes that the task needs there."""
    provenance: Provenance | None = None
    """A record of what a stranger may have done to the task; None if there is nothing to note."""
    sync_check: SyncCheck | None = None
    """For a group with a `sync_schedule`: the result of the latest regular sync."""
    is_claimed: bool = False
    """For a group of the hub mirror: whether a user has ever copied or moved it. See `is_cache`."""
    created_at: int
    updated_at: int

    def shared_with_key_until(self, key: int) -> int:
        """Return `shared_until`, or 0 if the links are known to have another `share_key`."""
        return 0 if key and self.share_key not in (0, key) else self.shared_until

    @property
    def is_group(self) -> bool:
        """Whether the task has many files that a listing names: a folder on a server, a model, or a list of links."""
        return self.spec.group is not None

    @property
    def listing(self) -> StoredListing | None:
        """The listing of a group; None for other tasks."""
        return self.spec.group.listing if self.spec.group else None

    @property
    def last_sync_check(self) -> SyncCheck:
        """The latest sync check of a group. Before the first one, the time of its listing counts as a successful check."""
        return self.sync_check or SyncCheck(at=self.listing.listed_at if self.listing else 0)

    @property
    def sync_problem(self) -> str:
        """A message that says why the regular syncs can't keep the group up to date; empty if all is well."""
        return self.sync_check.problem if self.sync_check else ""

    @property
    def is_subscription(self) -> bool:
        """Whether the task is a folder with a schedule, and without several `copies` to keep up. A model is none."""
        return self.spec.sync_schedule is not None and self.spec.copies in (None, 1) and not self.is_model

    @property
    def is_model(self) -> bool:
        """Whether the task is a group whose source has commits, and that a user has added: a model or a data set."""
        return self.spec.group is not None and bool(self.spec.group.revision)

    @property
    def has_arrived(self) -> bool:
        """Whether a keeper has had all files at some time. A group may have run again since."""
        return any(copy.arrived_at for copy in self.copies)

    def lacks_update(self, copy: Copy) -> bool:
        """Return whether the folder has had all files, but not since a sync asked for another version of one."""
        return self.listing is not None and 0 < copy.arrived_at < self.listing.replaced_at

    @property
    def has_canceled_update(self) -> bool:
        """Whether the task is a model that was canceled during an update, so that a keeper may have files of two commits."""
        if not self.is_model or self.state is not TaskState.CANCELED:
            return False
        return any(copy.is_keeper and self.lacks_update(copy) for copy in self.copies)

    @property
    def is_for_hub_mirror(self) -> bool:
        """Whether the task is a group that the Hugging Face mirror has added."""
        return self.spec.group is not None and self.spec.group.is_for_hub_mirror

    @property
    def is_cache(self) -> bool:
        """Whether only the hub mirror wants the task's files, so that they may be evicted to make room."""
        if not self.is_for_hub_mirror or self.is_claimed or self.shared_until:
            return False
        has_its_first_target = self.spec.deliver_to == self.spec.node and not self.spec.copies
        return has_its_first_target and len(self.copies) == 1 and self.copies[0].is_keeper

    @property
    def assigned_to(self) -> str | None:
        """The node that works on the task now, if any."""
        return self.node if self.state in ASSIGNED else None

    @property
    def seeder(self) -> str | None:
        """The node that should seed the task now, if any."""
        return self.node if self.seeding is Seeding.ACTIVE else None

    @property
    def document(self) -> Document | None:
        """The stored torrent or Metalink that the task still needs, if any."""
        if document := self.torrent or self.spec.document:
            return document
        has_ended = self.state in FINAL or self.result is not None
        return None if has_ended else self.linked_document

    @property
    def torrent(self) -> Document | None:
        """The torrent that describes the task, uploaded or behind its link."""
        document = self.spec.document or self.linked_document
        return document if document and document.kind == "torrent" else None

    @property
    def has_metalink(self) -> bool:
        """Whether a Metalink describes the task, uploaded or behind its link."""
        document = self.spec.document or self.linked_document
        return document is not None and document.kind == "metalink"

    @property
    def info_hash(self) -> str:
        """The info hash of the task's torrent or magnet link in hex; empty for other tasks."""
        if document := self.spec.document or self.linked_document:
            return document.info_hash
        link = self.spec.urls[0] if self.spec.urls else ""
        return info_hash_of(link) if link[:7].lower() == "magnet:" else ""

    @property
    def needs_bittorrent(self) -> bool:
        """Whether the task is known to be a torrent. A link may turn out to be one while it runs.

        A redirect to a magnet link leaves no info hash, and neither does a Metalink with only torrents. Then the task's reason
        tells, from the refusal of one node until the next node has fetched the torrent.
        """
        return shows_torrent(self.reason) or bool(self.info_hash)

    @property
    def torrent_use(self) -> TorrentUse:
        """How far the task is known to take part in BitTorrent."""
        if self.needs_bittorrent:
            return use_of_peers(self.spec.options)
        is_link = not self.is_group and is_torrent_request(self.spec.urls, self.spec.out)
        return TorrentUse.FILE if is_link else TorrentUse.NONE

    @property
    def checks_existing_files(self) -> bool:
        """Whether the task is a known torrent that is downloaded only if its files are not at its destination already."""
        options = self.spec.options
        wants_files = "true" not in (options.get("dry-run"), options.get("bt-metadata-only"))
        return self.torrent is not None and options.get(CHECK_INTEGRITY) == "true" and wants_files

    @property
    def result_bytes(self) -> int:
        """The size of the finished files, without the file that `bt-save-metadata` has added to a torrent."""
        total = self.result.total_bytes if self.result else 0
        return min(total, self.size) if self.metadata and self.torrent and self.size else total

    @property
    def is_dry_run(self) -> bool:
        """Whether the task has completed without any file, because of `dry-run` or `bt-metadata-only`."""
        return self.result is not None and not self.result.file_count and not self.is_group

    @property
    def holder(self) -> str | None:
        """The node from which the assigned node must fetch the partial data first, if any."""
        return self.data_node if self.state in ASSIGNED and self.data_node != self.node else None

    @property
    def following_folders(self) -> list[str]:
        """The folders that may have copied the partial data during the download, in the order in which they began."""
        if self.data_node is None or self.document is not None:
            return []
        return [copy.folder for copy in self.copies if copy.job]

    @property
    def progress_node(self) -> str | None:
        """The node whose bytes count as the progress of the download, if any.

        A task that has failed or was canceled shows how far it got, even if its data is deleted.
        """
        if self.result:
            return None
        if self.data_node:
            return self.data_node
        return self.node if self.state in FINAL else None

    @property
    def lacking_bytes(self) -> int:
        """The bytes that an attempt is expected to write, until it reports progress. A group may already have most files."""
        earlier_bytes = min((copy.earlier_bytes for copy in self.copies), default=0)
        return max(0, self.size - earlier_bytes)

    def copy_in(self, folder: str) -> Copy | None:
        """Return the task's copy in the download folder with this id, if there is one."""
        return next((copy for copy in self.copies if copy.folder == folder), None)

    def files_in(self, copy: Copy | None = None) -> tuple[FileEntry, ...]:
        """Return the files of `result` with the paths that they have in this copy; by default, in the best one."""
        files = self.result.files if self.result else ()
        copy = copy or next(iter(self.copies), None)
        if copy is None or not (paths := copy.paths):
            return files
        return tuple(FileEntry(paths.get(number, file.path), file.length) for number, file in enumerate(files, 1))


NO_DATA: dict[str, Any] = {"data_node": None, "spare_nodes": (), "needed_space": ()}
"""The values to set in a `Task` whose partial download is of no use any more."""


def use_of_peers(options: Mapping[str, str]) -> TorrentUse:
    """Return the `TorrentUse` of a torrent with these aria2 options. An empty option only turns the node's proxy off."""
    has_proxy = any(value for name, value in options.items() if name.endswith("-proxy") and name != "no-proxy")
    return TorrentUse.PEERS_DESPITE_PROXY if has_proxy else TorrentUse.PEERS


def may_run(member: Member, task: Task, settings: ClusterSettings) -> bool:
    """Return whether the member may download or seed the task: by its node and tags, and by the rule for BitTorrent."""
    if not member.may_run(task.spec.node, task.spec.tags.items()):
        return False
    return not settings.torrent_obstacle(member, task.torrent_use)


def after_transition(task: Task, name: str, at: int, **changes: Any) -> Task:
    """Return the task in the target state of `TRANSITIONS[name]`, with the `changes` of its other fields.

    Nothing else changes the state of a task. Raises `ValueError` if the transition doesn't start in the task's state.
    """
    transition = TRANSITIONS[name]
    if task.state not in transition.sources:
        raise ValueError(f"The transition {name} does not start in the state {task.state}.")
    task = msgspec.structs.replace(task, state=transition.target, updated_at=at, hidden=False, **changes)
    # A checkpoint is useless once no node has the data that it describes.
    return msgspec.structs.replace(task, checkpoint=None) if task.checkpoint and not task.progress_node else task


_PLAIN = re.compile(r"(?:https?|s?ftp)://[A-Za-z0-9.-]+/(?:[A-Za-z0-9_~.,+/-]*/)?([A-Za-z0-9_~.,+-]+)")
"""Matches a simple link that ends with its file name. Most links do, so `name_of_url` need not parse them."""


def name_of(task: Task) -> str:
    """Return the name under which users see a task.

    That is the downloaded file or folder, else the torrent's name, else the requested name, else the name in the first link.
    """
    if files := task.files_in():
        depth = task.spec.dir.count("/") + 1 if task.spec.dir else 0
        return files[0].path.split("/")[: depth + 1][-1]
    if torrent := task.torrent:
        return torrent.name
    if task.spec.out:
        return task.spec.out
    if task.spec.document is not None:
        return task.spec.document.name
    return name_of_url(hide_keys_for_name(task.spec.urls[0])) if task.spec.urls else task.id


def name_of_url(url: str) -> str:
    """Return the file name in a URL, or the torrent's name in a magnet link."""
    if plain := _PLAIN.fullmatch(url):
        return plain[1]
    parts = split(url)
    if parts.scheme == "magnet":
        return next(iter(fields(parts.query, "dn")), url[:60])
    origin = parts.host if parts.port == PORTS.get(parts.scheme, 0) else f"{parts.host}:{parts.port}"
    return decoded(parts.path.rstrip("/").rsplit("/", 1)[-1]) or origin
