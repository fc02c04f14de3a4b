"""The API's responses about tasks: their progress, files, copies and failures.

Fields have the names that the original Aria Cluster gave them, so that its scripts keep working.
Sizes in bytes, speeds in bytes per second, times in RFC 3339 (UTC), `progress` and loads in percent.

Texts for users, such as `reason`, are in English. For programs and translations, `reason_code` has the same as a code, and
`reason_values` its values: `unavailable.draining` and `{"node": "nas"}`. The code is empty if there is no translation.
"""

from datetime import datetime
from itertools import pairwise

import msgspec

from ariacluster.domain import path_patterns
from ariacluster.domain.aria2_options import LAST_ERROR_CODE, TRUSTED_HOSTS
from ariacluster.domain.listing import Skipped
from ariacluster.domain.task import FailureKind
from ariacluster.domain.task_spec import Copies
from ariacluster.messages import Values, text_fields
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.error_documents import Problem

SERVER_WAITS = ("waiting.unknown_host", "waiting.no_connection")
"""Reason codes of a task that can't reach its server."""


class BatchItem(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Result for one task: its `id`, or the `problem`. `line`: line number in an import, from 1. `skipped`: options in the
    import that the cluster sets itself."""

    id: str | None = None
    problem: Problem | None = None
    line: int = 0
    skipped: list[str] = []


class BatchResult(msgspec.Struct, frozen=True, kw_only=True):
    """`results` are in the order of the request."""

    accepted: int
    refused: int
    results: list[BatchItem]


class BulkResult(msgspec.Struct, frozen=True, kw_only=True):
    """`done`: ids of the changed tasks. `refused`: the reasons for up to 100 others. The counts include all tasks.
    `freed_bytes`: size of the deleted files. A retry of those that need attention also lists as `refused` the retried ones
    that still need it."""

    done_count: int
    refused_count: int
    done: list[str]
    refused: list[BatchItem]
    freed_bytes: int = 0
    freed_on: list[str] = []
    """The names of the nodes on which files are deleted."""
    ended_schedules: int = 0
    """The number of removed groups that were synced at an interval."""

    @staticmethod
    def total(results: list["BulkResult"]) -> "BulkResult":
        """Add up the results of several requests."""
        return BulkResult(
            done_count=sum(result.done_count for result in results),
            refused_count=sum(result.refused_count for result in results),
            done=[task_id for result in results for task_id in result.done],
            refused=[item for result in results for item in result.refused],
            freed_bytes=sum(result.freed_bytes for result in results),
            freed_on=sorted({name for result in results for name in result.freed_on}),
            ended_schedules=sum(result.ended_schedules for result in results),
        )


class AttemptResource(msgspec.Struct, frozen=True, kw_only=True):
    """A failed attempt. `error_code`: aria2's code, or one of the node from 100 on; 0 if there is none. `detail`:
    the error in aria2's own words, if aria2 found it."""

    attempt: int
    node_id: str
    node_name: str
    at: datetime
    kind: str
    error_code: int
    message: str
    message_code: str = ""
    message_values: Values = {}
    detail: str = ""

    @property
    def is_connection_failure(self) -> bool:
        """Whether the server could not be reached. The download then waits for it, which uses up no attempt."""
        return self.kind == FailureKind.UNREACHABLE

    @property
    def aria2_code(self) -> int:
        """`error_code` if aria2's manual explains it, else 0."""
        return self.error_code if self.error_code <= LAST_ERROR_CODE else 0


class FileResource(msgspec.Struct, frozen=True, kw_only=True):
    """A finished file; path relative to the download folder of the task's first location."""

    path: str
    length: int


class ResultResource(msgspec.Struct, frozen=True, kw_only=True):
    """Totals of a completed task, whose `files` lists at most 100 files."""

    total_bytes: int
    file_count: int


class LocationResource(msgspec.Struct, frozen=True, kw_only=True):
    """A copy of a task's files: a node that has it, and the absolute `path` of the file or their folder there.

    `status`: `stored`; `dropping` while it is deleted; `damaged` if files are missing or changed; `away` if their disk is not
    mounted. `reason` explains the last two, and a deletion that fails. `online`: the files can be read now. `last_seen` and
    `offline_reason`: only while the node is offline, as for a node. `surplus`: the files leave this node once it has proof of
    another copy. `verifying`: all its bytes are to be checked; `verified_bytes` are done. `lost_files`: the numbers of the
    latest files that were missing or changed here, even if they are repaired now.
    """

    node: NamedId
    path: str
    online: bool = True
    last_seen: datetime | None = None
    status: str = "stored"
    reason: str = ""
    reason_code: str = ""
    reason_values: Values = {}
    surplus: bool = False
    in_doubt: bool = False
    """A file was touched before its digests were known, so nothing can show that it is intact."""
    verifying: bool = False
    verified_bytes: int = 0
    lost_files: list[int] = []
    kept_files: list[str] = []
    """The first files of a group that differ from its download here, such as those that you have edited. They stay as they
    are, and `reason` says so."""
    offline_reason: str = ""


class TransferResource(msgspec.Struct, frozen=True, kw_only=True):
    """A node that is to get a task's files, or those that its copy lacks.

    `status`: `running`; `waiting` for its turn or for a node; or `failed`, after which it is tried again. `reason`: what it
    waits for, or why it has failed. `reachable`: the node takes files now. `speed` in bytes/s.
    """

    node: NamedId
    status: str
    completed_bytes: int = 0
    total_bytes: int = 0
    speed: int = 0
    reachable: bool = True
    reason: str = ""
    reason_code: str = ""
    reason_values: Values = {}


class SkippedEntryResource(msgspec.Struct, frozen=True, kw_only=True):
    """A file or folder that is missing from a listing, or a folder of which a part is."""

    path: str
    """Relative to the group's folder; empty for that folder itself."""
    is_blocking: bool
    """Files may be missing because of it, so the group can't complete until you accept that or a sync can read it."""
    reason: str
    reason_code: str = ""
    reason_values: Values = {}


class SkippedResource(msgspec.Struct, frozen=True, kw_only=True):
    """The entries of a folder that its listing has skipped."""

    count: int = 0
    blocking_count: int = 0
    entries: list[SkippedEntryResource] = []
    """The blocking ones come first. A task names about 15, and the response to a preview, add or sync up to 1,000."""
    accept_with: list[str] = []
    """Sync the group with these patterns as `exclude` to let it complete without the blocking entries."""

    @classmethod
    def of(cls, skipped: Skipped) -> "SkippedResource":
        entries = [
            SkippedEntryResource(path=entry.path, is_blocking=entry.is_blocking, **text_fields("reason", entry.reason))
            for entry in skipped.first
        ]
        patterns = path_patterns.accepting(skipped)
        return cls(count=skipped.count, blocking_count=skipped.blocking_count, entries=entries, accept_with=patterns)


class SyncScheduleResource(msgspec.Struct, frozen=True, kw_only=True):
    """The regular syncs of a folder or model."""

    every: int
    """The interval in seconds."""
    replaces: bool = False
    """Whether changed files are downloaded again."""
    checked_at: datetime
    next_check_at: datetime | None = None
    """None while the group is running, paused or canceled."""
    problem: str = ""
    """Why the last check has not brought the group up to date."""
    problem_code: str = ""
    problem_values: Values = {}


class GroupResource(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a group. `GET /tasks/{id}/files` has the state of each."""

    file_count: int
    files_by_status: dict[str, int]
    """The numbers of `completed`, `failed` and `pending` files; none of them is 0."""
    keepers: list[NamedId] = []
    """The nodes that must have all files. Of those that share a download folder, one is named."""
    unsized_count: int = 0
    """Files whose size `total_bytes` lacks."""
    source: str = ""
    """The kind of server; empty for a list of links."""
    revision: str = ""
    """The commit of the latest listing, if any."""
    include: list[str] = []
    exclude: list[str] = []
    skipped: SkippedResource = SkippedResource()
    sync: SyncScheduleResource | None = None
    cache_problem: str = ""
    """Why programs don't find a model by its name although a keeper has `hf_cache`, and what to do."""
    cache_problem_code: str = ""
    cache_problem_values: Values = {}


class TaskResource(msgspec.Struct, frozen=True, kw_only=True):
    """A task with its live progress.

    `node_id`, `node_name`: the node that runs it or has its files; the original Aria Cluster calls the id `worker_id`.
    `node`: the only node that may run it, if you have chosen one.

    `reason`: why it runs on this node, or why it waits. `failures`: latest failed attempts. `data_node`: node that has
    the partial data. `needs_link`: it failed because of its link, which `relink` can replace. `document`: `torrent` or
    `metalink` if it was uploaded. `secrets`: names of secret values, which are never shown. `total_bytes`: of the files
    selected by `select-file`; while aria2 runs, of the pieces that contain them.

    `seeding`: `active` or `paused` for a downloaded torrent that has not reached its `seed-ratio` or `seed-time`. `pause`,
    `resume` and `stop-seeding` change that.

    `file_choice`: with the option `pause-metadata`, `fetching` until the files of its torrent are known, and `ready` while it
    is paused so that you can choose among them.

    `can_keep`: it failed because its file looks like an error page, which `keep` accepts. `login_host`: it failed because this
    other host asks for its login, which `trust` allows. `is_folder_link`: it failed because its link leads to a folder,
    which can be added as a group. `needs_login`: it failed because its login is missing or wrong, which `trust` replaces.

    `locations`: the copies of its files, once for each node that reaches them, the best first; `stored_bytes`: the most space
    that all copies take. `damaged`: copies with missing or changed files. `transfers`: the nodes that are to get the files.
    `delivering`: files are on their way to a node that is reachable, for a delivery, a copy or a repair. `source`: the task
    whose file this one copies over the LAN, if the server confirms that it is up to date. `can_retry_copies`: the files are
    gone or out of reach, or a copy has failed or is left out, so `retry` helps. `can_cancel_copies`: a delivery, copy or
    move is pending.

    `deliver_to_name`: `deliver_to` for people, with the name of a node instead of its id.
    `unsynced`: the responding node has added or changed it without a leader, and the cluster doesn't know that yet.

    `group`: set if the task is a group; its progress is that of all its files, or of their delivery while it is `delivering`.
    Its `locations` have the whole folder.
    """

    id: str
    url: str
    urls: list[str]
    name: str
    status: str
    priority: str
    node_id: str | None
    node_name: str | None
    aria2_gid: str
    out: str | None
    dir: str
    options: dict[str, str]
    checksum: str | None
    tags: dict[str, str]
    prefer_tags: dict[str, str]
    node: str | None
    progress: float
    completed_bytes: int
    total_bytes: int
    download_speed: int
    connections: int
    error_message: str | None
    attempt: int
    max_attempts: int
    reason: str
    failures: list[AttemptResource]
    files: list[FileResource]
    result: ResultResource | None
    created_at: datetime
    updated_at: datetime
    not_before: datetime | None = None
    data_node: str | None = None
    deliver_to: str | None = None
    deliver_to_name: str | None = None
    pinned_node_name: str | None = None
    """`node` for people, with the name of the node instead of its id."""
    copies: Copies | None = None
    locations: list[LocationResource] = []
    damaged: list[LocationResource] = []
    partial: list[LocationResource] = []
    """The nodes that have the finished files of a group that is not downloaded yet. Their `status` is `partial`."""
    transfers: list[TransferResource] = []
    stored_bytes: int = 0
    file_type: str | None = None
    delivering: bool = False
    can_retry_copies: bool = False
    can_cancel_copies: bool = False
    source: str | None = None
    file_choice: str | None = None
    needs_link: bool = False
    needs_login: bool = False
    can_keep: bool = False
    is_folder_link: bool = False
    login_host: str | None = None
    seeding: str | None = None
    uploaded_bytes: int = 0
    upload_speed: int = 0
    info_hash: str | None = None
    document: str | None = None
    secrets: list[str] = []
    reason_code: str = ""
    reason_values: Values = {}
    unsynced: bool = False
    spared_keepers: list[str] = []
    """While the responding node has no leader: the names of the other nodes that keep the files. Deleting the task there, or
    pausing a group, doesn't affect them."""
    group: GroupResource | None = None
    worker_id: str | None = None
    attention: str | None = None
    """Why it needs your attention, if it does: `failed`, `login`, `lost` (its files), `no_target`, `no_node`, `no_room`,
    `no_server`, `held` (paused by the cluster), `choice` (of its files) or `outdated` (see `group.sync`)."""

    @property
    def hosts_to_trust(self) -> list[str]:
        """The hosts that get the task's login so far, and `login_host`."""
        hosts = [*self.options.get(TRUSTED_HOSTS, "").split(","), self.login_host or ""]
        return list(dict.fromkeys(filter(None, map(str.strip, hosts))))

    @property
    def shown_failures(self) -> list[AttemptResource]:
        """`failures` for people. Of several failed connections in a row, only the last one is listed."""
        pairs = pairwise(self.failures)
        earlier = [
            failure
            for failure, following in pairs
            if not (failure.is_connection_failure and following.is_connection_failure)
        ]
        return [*earlier, *self.failures[-1:]]

    @property
    def has_lost_files(self) -> bool:
        """Whether the task is completed, but no node has all its files any more."""
        return self.status == "completed" and self.can_retry_copies and not self.locations

    @property
    def is_out_of_reach(self) -> bool:
        """Whether the task is completed, but all copies of its files are on nodes or disks that are offline. See `reason`."""
        return self.status == "completed" and bool(self.locations) and not any(place.online for place in self.locations)

    @property
    def is_settled(self) -> bool:
        """Whether the task is completed and its files are available where they were requested. Otherwise see `reason`."""
        return (
            self.status == "completed" and not self.delivering and any(location.online for location in self.locations)
        )


class LiveFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file that is being downloaded; path relative to the download folder. `number`: as in `select-file`; 0 for a
    Metalink, of which only the selected files are listed."""

    path: str
    length: int
    completed: int
    selected: bool = True
    number: int = 1


class LiveServer(msgspec.Struct, frozen=True, kw_only=True):
    """A server or peer that sends data, and its speed (bytes/s)."""

    uri: str
    speed: int


class LiveNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node that fetches a part of a download through its uplink. `downloaded`: bytes that it has fetched from the server
    in the current attempt; `speed` in bytes/s."""

    id: str
    name: str
    uplink: str
    downloaded: int
    speed: int


class LivePeer(msgspec.Struct, frozen=True, kw_only=True):
    """A BitTorrent peer, with its speeds in bytes/s. `client`: its peer id, percent-encoded. `choked`: aria2 currently sends it
    nothing; `choking`: it currently sends nothing."""

    address: str
    port: int
    client: str
    speed: int
    upload_speed: int
    seeder: bool
    choked: bool
    choking: bool


class LiveResource(msgspec.Struct, frozen=True, kw_only=True):
    """`GET /tasks/{id}/live`: aria2's details of a running download; any node can be asked. `pieces`: aria2's bitfield
    in hex, the highest bit is the first piece; empty if unknown. Unless the task downloads or seeds, all fields are empty,
    except for the `files` of a torrent. `files` lists as many of `file_count` files as fit into a response. `nodes`: the
    task's own node, then its relays; empty unless a relay has fetched something."""

    id: str
    running: bool
    piece_length: int = 0
    piece_count: int = 0
    pieces: str = ""
    files: list[LiveFile] = []
    file_count: int = 0
    servers: list[LiveServer] = []
    nodes: list[LiveNode] = []
    peers: list[LivePeer] = []
    trackers: list[str] = []
    seeders: int = 0
    upload_speed: int = 0
    uploaded: int = 0


FILE_STATES = ("pending", "downloading", "completed", "failed", "missing", "kept")


class TaskFileResource(msgspec.Struct, frozen=True, kw_only=True):
    """A file of a task. `index`: as in `GET /tasks/{id}/files/{index}`, from 1. `path`: relative to the download folder;
    `name`: relative to the task's `dir`. `available`: bytes from the start that are there now."""

    index: int
    path: str
    name: str
    length: int
    available: int
    status: str = "completed"
    """One of `FILE_STATES`. A file that is `missing` was downloaded, but has been deleted or changed on this node since. A
    group's file is `kept` if a keeper has other bytes under its name, such as your edit."""
    error: str = ""
    """Why the file has failed, is missing or is kept."""
    error_code: str = ""
    error_values: Values = {}


class TaskFilesResource(msgspec.Struct, frozen=True, kw_only=True):
    """`GET /tasks/{id}/files`. `node`: the node that has the files, null if there are none yet. `folder`: its download
    folder. `files` is one page of the `file_count` files; at most 100 of a torrent while the node is offline.
    `complete`: the download has ended."""

    id: str
    node: NamedId | None = None
    folder: str = ""
    complete: bool = False
    online: bool = True
    last_seen: datetime | None = None
    offline_reason: str = ""
    file_count: int = 0
    total_bytes: int = 0
    files: list[TaskFileResource] = []
    next_after: int | None = None
    """The parameter `after` for the next page; null on the last one."""


class ShareResource(msgspec.Struct, frozen=True, kw_only=True):
    """A link to files of a task, for people without access to the web app."""

    url: str
    expires_at: datetime
