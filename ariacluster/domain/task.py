"""Tasks: their states and transitions, their failures, results and copies, and their display names."""

import re
from enum import IntEnum, StrEnum
from typing import Any, NamedTuple

import msgspec

from ariacluster.domain.listing import StoredListing
from ariacluster.domain.task_spec import Document, SyncCheck, TaskSpec
from ariacluster.domain.url_parser import PORTS, decoded, fields, info_hash_of, split

LATEST_MS = 253_402_300_799_000
"""The last second of the year 9999: `datetime` cannot represent a later one."""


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
"""States in which a group's schedule applies. In the others, it is still running, or a user has stopped it."""

UNFINISHED_STATES = tuple(state.value for state in TaskState if state not in FINAL)

ATTENTION = "attention"
"""In a filter, this status selects the tasks that have any `Trouble`."""

INTACT = "intact"
"""In a filter, this status selects the completed tasks, except those that have lost their files."""


class Trouble(StrEnum):
    """Why a task needs the user's attention."""

    FAILED = "failed"
    LOGIN = "login"
    """It has failed for lack of a login."""
    LOST = "lost"
    """It is completed, but no node has all its files any more."""
    NO_TARGET = "no_target"
    """Its `deliver_to` matches no node."""
    NO_NODE = "no_node"
    """No node has the name or the tags that it requires."""
    NO_ROOM = "no_room"
    NO_SERVER = "no_server"
    """Its server has been unreachable for long, or its name is probably misspelled."""
    HELD = "held"
    """The cluster has paused it, and its reason says why."""
    CHOICE = "choice"
    """It has stopped until the user has chosen which files to get, such as those of a torrent."""
    OUTDATED = "outdated"
    """It is a completed group, and its schedule can't bring it up to date."""


class Transition(NamedTuple):
    """A transition from any of `sources` to `target`. `when` describes its cause."""

    sources: frozenset[TaskState]
    target: TaskState
    when: str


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
        "the files are complete, but `deliver_to` names another node",
    ),
    "arrive": Transition(
        frozenset({TaskState.DELIVERING}), TaskState.COMPLETED, "the files are on the nodes that `deliver_to` names"
    ),
    "fail": Transition(frozenset({Q, D}), TaskState.FAILED, "another attempt would not help"),
    "reject": Transition(
        frozenset({P, Q, D, TaskState.PAUSED}), TaskState.FAILED, "another download has the same torrent"
    ),
    "pause": Transition(frozenset({P, Q, D}), TaskState.PAUSED, "a user paused it, or `pause-metadata` did"),
    "resume": Transition(frozenset({TaskState.PAUSED}), P, "a user resumed it"),
    "retry": Transition(frozenset({TaskState.FAILED, TaskState.CANCELED}), P, "a user retried it"),
    "redeliver": Transition(
        frozenset({TaskState.CANCELED}), TaskState.DELIVERING, "a user retried a canceled delivery"
    ),
    "redownload": Transition(
        DOWNLOADED, P, "its files were lost before their delivery, or a user retried it without them"
    ),
    "sync": Transition(frozenset(TaskState), P, "a folder was synced, or a user asked for it on another node"),
    "relink": Transition(frozenset({P, Q, D, TaskState.PAUSED, TaskState.FAILED}), P, "a user added a new link"),
    "edit": Transition(frozenset({Q, D}), P, "a user changed an option that requires a restart"),
    "cancel": Transition(
        frozenset({P, Q, D, TaskState.DELIVERING, TaskState.PAUSED}), TaskState.CANCELED, "a user canceled it"
    ),
}
"""All transitions between task states. `docs/download-states.md` is generated from them."""


class FailureKind(StrEnum):
    """Cause of a failed attempt; it decides whether and where the task is retried."""

    ORIGIN = "origin"
    NODE = "node"
    LOST = "lost"
    LINK = "link"
    CONTENT = "content"
    THROTTLED = "throttled"
    UNREACHABLE = "unreachable"


class Failure(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """How an attempt failed. `code`: aria2's error code, 0 if aria2 was not involved. `message`: a sentence for users.

    `ran`: if the download may have crashed the node, how long (ms) it had run by then, else -1. `fetched`: bytes
    downloaded by then, as far as known. `since`: start of the current server problem (ms since the epoch), 0 for other
    kinds of failures.
    """

    attempt: int
    node: str
    at: int
    kind: FailureKind
    code: int = 0
    message: str = ""
    ran: int = -1
    fetched: int = 0
    since: int = 0


class FileEntry(msgspec.Struct, frozen=True, gc=False):
    """A finished file: path relative to the download folder, length in bytes."""

    path: str
    length: int


MAX_KEPT_PATHS = 8
"""Paths in `KeptFiles`. A command must stay below 32 KB."""


class KeptFiles(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The files in a group's folder that differ from its download, and stay: the user has edited them or put them there."""

    paths: tuple[str, ...]
    """The first of them, relative to the download folder."""
    has_older: bool = False
    """Some are not the user's, but older versions from an earlier download, which `--replace` would update."""


class Result(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The files that the attempt number `attempt` has downloaded. `files` lists at most `MAX_FILES` of them, with the paths
    that they have if no disk objects; `file_count` counts all. `manifest`: the id of their full description, which lies in
    each folder that has a copy. A dry run has no files and no copies, and `total_bytes` is the size on the server.

    The manifest of a group has the id of its task, and its `attempt` is the last one that has downloaded a file.
    """

    total_bytes: int
    file_count: int
    files: tuple[FileEntry, ...] = ()
    manifest: str = ""
    attempt: int = 0
    kept: KeptFiles | None = None
    """For a group: those in the folder where the attempt has run."""


class CopyState(StrEnum):
    """State of a copy."""

    WANTED = "wanted"
    PARTIAL = "partial"
    """The folder may have any files of a group, also outdated ones. This takes the place of `WANTED` for groups."""
    STORED = "stored"
    DAMAGED = "damaged"
    """Files are missing or changed."""
    AWAY = "away"
    """Their disk is not mounted or can't be read."""
    DROPPING = "dropping"


class CopyJob(IntEnum):
    """Why a folder has to get the files that it lacks: for `copies`, for a user's copy or move, or for `deliver_to`."""

    NONE = 0
    RULE = 1
    USER = 2
    DELIVERY = 3


class Copy(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The files of one task in one download folder, which `Member.folder` identifies.

    `paths`: those that differ from `Result.files`, by file number. `job`: stays set until the files have arrived once.
    `replaces`: the folder that they leave then. `damage`: why the copy is damaged, away or in doubt. `error`: why its job or
    its deletion has failed. `lost_files`: numbers of files that it has lost; if that happens twice to one of them, it is
    `left_out` of `copies`. `delivered`: the files have arrived for the current `deliver_to`. `surplus`: the copy may be
    dropped. `verify`: a user wants all its bytes checked. `arrived_at`: when its last job was done, and `changed_at`, in ms
    since the epoch.
    """

    folder: str
    state: CopyState = CopyState.STORED
    paths: dict[int, str] | None = None
    job: CopyJob = CopyJob.NONE
    replaces: str = ""
    damage: str = ""
    error: str = ""
    lost_files: tuple[int, ...] = ()
    left_out: bool = False
    original: bool = False
    """Whether the files were downloaded into this folder."""
    delivered: bool = False
    surplus: bool = False
    """Whether this is a temporary copy: it is deleted once enough other copies are proven to be intact.

    A copy is temporary after a move or a delivery to another folder, or if a group runs in a folder that is not one of its
    keepers.
    """
    verify: bool = False
    arrived_at: int = 0
    changed_at: int = 0
    kept: KeptFiles | None = None
    """For a keeper of a group. These files don't make the copy damaged."""
    is_requested: bool = False
    """For a keeper of a group: a user has asked for the pending sync on or for this folder in particular."""
    awaits_successor: bool = False
    """For a keeper of a group: its node was removed, and the user has chosen to wait for a new one of that name."""

    @property
    def is_download_only(self) -> bool:
        """Whether the files were downloaded here for another folder. The copy becomes `surplus` when the delivery ends."""
        return self.original and not self.delivered

    @property
    def is_in_transit(self) -> bool:
        """Whether this is a temporary copy that was never meant for the user, unlike the one that a move leaves behind."""
        return self.surplus and not self.delivered


class Seeding(IntEnum):
    """The state of a torrent's upload on the node that has downloaded it."""

    NONE = 0
    ACTIVE = 1
    PAUSED = 2


class Checkpoint(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The last recorded progress of a download. `completed` in bytes. `pieces`: aria2's bitfield, empty if unknown."""

    completed: int
    pieces: bytes = b""
    completed_files: int = 0
    """The files of a group that are in the download folder."""
    failed_files: int = 0
    """The files of a group that the attempt has given up."""


MAX_BITFIELD_BYTES = 4096
"""Limit of `Checkpoint.pieces`: enough for a file of 32 GiB, and for nearly all torrents."""

MAX_FILES = 100
"""Files listed in a result: a command must stay below 32 KB, and a torrent may have thousands."""

MAX_FAILURES = 16
"""Failures that are kept per task, to bound the size of the log and of snapshots."""


class Task(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A task with its progress through the cluster.

    `node`: node of the current attempt, or of the last one. `attempt` counts assignments and fences them: reports about
    older attempts are refused. `failed_attempts`: failures since the last request for a retry, see
    `retry.counts_as_attempt`; `failures` keeps only the latest.

    `data_node`: node whose staging folder has the partial data. If an attempt runs on another node, that one fetches
    the data first and then sends `HandoffDone`. `size` (bytes) and `validator` (ETag or Last-Modified): as last
    reported by the origin, 0 and empty if unknown. `connections`: limit per origin, 0 for none. `queue_position`: see
    `queue`, lowest first. `link_revision`: part of the signature of links to its files; raised to revoke them.

    `copies`: where the files are or should be, the best copy first. `delivery_due`: they have yet to reach `deliver_to`.
    `source`: the task whose file this one copies over the LAN instead of downloading it.
    """

    id: str
    spec: TaskSpec
    seq: int
    state: TaskState = TaskState.PENDING
    node: str | None = None
    data_node: str | None = None
    spare_nodes: tuple[str, ...] = ()
    """Nodes that were offline when the task started over. They keep their partial data, which may be larger."""
    attempt: int = 0
    failed_attempts: int = 0
    queue_position: int = 0
    size: int = 0
    validator: str = ""
    linked_document: Document | None = None
    """The torrent or Metalink that its link has led to. Later attempts use it, because the link may work only once."""
    metadata: FileEntry | None = None
    """Name and size of the first torrent that its link has led to. Unlike `linked_document`, it is never reset."""
    connections: int = 0
    checkpoint: Checkpoint | None = None
    reason: str = ""
    not_before: int = 0
    failures: tuple[Failure, ...] = ()
    result: Result | None = None
    seeding: Seeding = Seeding.NONE
    uploaded: int = 0
    """Bytes of a torrent that were uploaded, as last recorded. Status reports have the current number."""
    seeded_s: int = 0
    """Seconds for which it has seeded, as last recorded."""
    link_revision: int = 0
    shared_until: int = 0
    """When the last link to its files expires, in ms since the epoch."""
    hidden: bool = False
    """An aria2 client has cleared it from its list; see `Dismiss`."""
    copies: tuple[Copy, ...] = ()
    delivery_due: bool = False
    source: str = ""
    request_hash: int = 0
    """See `Submit`."""
    handed_over: int = 0
    """Hash of the last version that a standalone node has handed over, so that a repeated hand-over changes nothing."""
    kept_manifests: tuple[str, ...] = ()
    """Downloads that a standalone node has finished, but that don't count. Their files stay, because its user knows them."""
    outdated_attempt: int = 0
    """The attempts up to this one began before the group's latest sync, so they can't complete it."""
    needed_space: tuple[tuple[str, int], ...] = ()
    """The nodes that have given it back for lack of room, each with the bytes that it needs there."""
    is_anonymous: bool = False
    """Somebody without a credential has added it or changed its spec, so a stranger may have chosen what it downloads."""
    vouched_by: tuple[str, ...] = ()
    """The nodes whose owners have added or changed it while the cluster was open. Empty for a plain link."""
    is_relinked: bool = False
    """It has got other links while the cluster was open."""
    is_rerouted: bool = False
    """For a group: somebody who is neither an owner nor `admin` has once given it a route of its own, such as a proxy."""
    is_reviewed: bool = False
    """The locked cluster has checked it for a stranger's link, proxy or right to replace files. That happens only once."""
    sync_check: SyncCheck | None = None
    """The last one that its `sync_schedule` has caused."""
    created_at: int
    updated_at: int

    @property
    def listing(self) -> StoredListing | None:
        """The listing of a group; None for other tasks."""
        return self.spec.group.listing if self.spec.group else None

    @property
    def last_sync_check(self) -> SyncCheck:
        """Until the first check of a group, its listing counts as one."""
        return self.sync_check or SyncCheck(at=self.listing.listed_at if self.listing else 0)

    @property
    def sync_problem(self) -> str:
        """A message that says why its schedule can't keep the group up to date; empty if all is well."""
        return self.sync_check.problem if self.sync_check else ""

    @property
    def is_mirrored(self) -> bool:
        """See `GroupSpec.is_mirrored`."""
        return self.spec.group is not None and self.spec.group.is_mirrored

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
        """The stored document that the task needs, if any."""
        return (
            self.torrent or self.spec.document or (None if self.state in FINAL or self.result else self.linked_document)
        )

    @property
    def torrent(self) -> Document | None:
        """The torrent that describes the task, uploaded or behind its link."""
        document = self.spec.document or self.linked_document
        return document if document and document.kind == "torrent" else None

    @property
    def info_hash(self) -> str:
        """That of its torrent or magnet link, in hex; else empty."""
        if document := self.spec.document or self.linked_document:
            return document.info_hash
        link = self.spec.urls[0] if self.spec.urls else ""
        return info_hash_of(link) if link[:7].lower() == "magnet:" else ""

    @property
    def result_bytes(self) -> int:
        """The size of its result, without the file that `bt-save-metadata` has added to a torrent."""
        total = self.result.total_bytes if self.result else 0
        return min(total, self.size) if self.metadata and self.torrent and self.size else total

    @property
    def is_dry_run(self) -> bool:
        """True if it has completed without any file, because of `dry-run` or `bt-metadata-only`."""
        return self.result is not None and not self.result.file_count

    @property
    def holder(self) -> str | None:
        """The node from which the assigned node must fetch the partial data first, if any."""
        return self.data_node if self.state in ASSIGNED and self.data_node != self.node else None

    @property
    def progress_node(self) -> str | None:
        """The node whose bytes count as the progress of the download, if any. A task that has failed or was canceled shows
        how far it got, even if its data is deleted."""
        return None if self.result else self.data_node or (self.node if self.state in FINAL else None)

    def copy_in(self, folder: str) -> Copy | None:
        return next((copy for copy in self.copies if copy.folder == folder), None)

    def files_in(self, copy: Copy | None = None) -> tuple[FileEntry, ...]:
        """Return the files of `result` with the paths that they have in this copy; by default, in the best one."""
        files, copy = self.result.files if self.result else (), copy or next(iter(self.copies), None)
        if copy is None or not (paths := copy.paths):
            return files
        return tuple(FileEntry(paths.get(number, file.path), file.length) for number, file in enumerate(files, 1))


NO_DATA: dict[str, Any] = {"data_node": None, "spare_nodes": (), "needed_space": ()}
"""Fields of a task whose partial data is of no use any more."""

_PLAIN = re.compile(r"(?:https?|s?ftp)://[A-Za-z0-9.-]+/(?:[A-Za-z0-9_~.,+/-]*/)?([A-Za-z0-9_~.,+-]+)")
"""Fast path: most links end with the file name."""


def name_of(task: Task) -> str:
    """Return the display name: the downloaded file or folder, else that of the torrent, else the requested name, else
    the name in the first link."""
    if files := task.files_in():
        depth = task.spec.dir.count("/") + 1 if task.spec.dir else 0
        return files[0].path.split("/")[: depth + 1][-1]
    if torrent := task.torrent:
        return torrent.name
    if task.spec.out:
        return task.spec.out
    if task.spec.document is not None:
        return task.spec.document.name
    return name_of_url(task.spec.urls[0]) if task.spec.urls else task.id


def name_of_url(url: str) -> str:
    """Return the file name in a URL, or the torrent's name in a magnet link."""
    if plain := _PLAIN.fullmatch(url):
        return plain[1]
    parts = split(url)
    if parts.scheme == "magnet":
        return next(iter(fields(parts.query, "dn")), url[:60])
    origin = parts.host if parts.port == PORTS.get(parts.scheme, 0) else f"{parts.host}:{parts.port}"
    return decoded(parts.path.rstrip("/").rsplit("/", 1)[-1]) or origin
