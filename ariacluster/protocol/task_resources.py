"""The API's responses about tasks: their progress, files, copies and failures.

Fields have the names that the original Aria Cluster gave them, so that its scripts keep working. Sizes are in bytes, speeds in
bytes per second, times in RFC 3339 (UTC), and `progress` and loads in percent.

Texts for users, such as `reason`, are in English. For programs and translations, `reason_code` has the same as a code, and
`reason_values` its values: `unavailable.draining` and `{"node": "nas"}`. The code is empty if there is no translation.

Users read the docstrings of the structs and their fields in the OpenAPI document, so these say "download" and "folder".
"""

from datetime import datetime
from itertools import pairwise

import msgspec

from ariacluster.domain import path_patterns
from ariacluster.domain.aria2_options import LAST_ERROR_CODE, TRUSTED_HOSTS
from ariacluster.domain.listing import Skipped
from ariacluster.domain.task import FailureKind
from ariacluster.domain.task_spec import Copies
from ariacluster.domain.url_parser import server_of
from ariacluster.messages import Values, message, text_fields
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.error_documents import Problem


class BatchItem(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result for one download of a batch, an import or a bulk action."""

    id: str | None = None
    """The id of the download, if it has one."""
    problem: Problem | None = None
    """Why the download or the action was refused; null after a success."""
    line: int = 0
    """For an import: the line of the download in the text, counted from 1."""
    skipped: list[str] = []
    """For an import: the options that were left out, because the cluster sets them itself."""
    replaced_trackers: bool = False
    """Whether no download was added, because the existing one with this `id` has taken over the private torrent's trackers."""


class BatchResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of adding many downloads in one request."""

    accepted: int
    refused: int
    results: list[BatchItem]
    warning: str = ""
    """The first `warning` of the added downloads."""
    warning_code: str = ""
    """One result for each download, in the order of the request."""


class BulkResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an action on all downloads that match a filter."""

    done_count: int
    """The number of all downloads that were changed."""
    refused_count: int
    """The number of all downloads for which the action was refused."""
    done: list[str]
    """The ids of the changed downloads."""
    refused: list[BatchItem]
    """The reasons for up to 100 refusals.

    If you retry the downloads that need attention, this also lists the retried ones that still need it.
    """
    skipped_count: int = 0
    """The number of skipped downloads: `edit` skips those that can't take the change, and `remove` those of the mirror."""
    freed_bytes: int = 0
    """The size of the deleted files."""
    freed_on: list[str] = []
    """The names of the nodes on which files are deleted."""
    ended_schedules: list[str] = []
    """The names of the removed folders that were synced at an interval. A dry run lists them, too."""
    removed_models: list[str] = []
    """The names of the removed models. Even if their files stay, the mirror may not serve them without the internet."""

    @staticmethod
    def total(results: list[BulkResult]) -> BulkResult:
        """Add up the results of several requests."""
        return BulkResult(
            done_count=sum(result.done_count for result in results),
            refused_count=sum(result.refused_count for result in results),
            done=[task_id for result in results for task_id in result.done],
            refused=[item for result in results for item in result.refused],
            skipped_count=sum(result.skipped_count for result in results),
            freed_bytes=sum(result.freed_bytes for result in results),
            freed_on=sorted({name for result in results for name in result.freed_on}),
            ended_schedules=[name for result in results for name in result.ended_schedules],
            removed_models=[name for result in results for name in result.removed_models],
        )


class AttemptResource(msgspec.Struct, frozen=True, kw_only=True):
    """A failed attempt of a download."""

    attempt: int
    node_id: str
    node_name: str
    at: datetime
    kind: str
    """The cause: `origin`, `node`, `lost`, `link`, `content`, `throttled`, `unreachable` or `in_use`."""
    error_code: int
    """The error code of aria2, or from 100 on that of the node; 0 if there is none."""
    message: str
    message_code: str = ""
    message_values: Values = {}
    detail: str = ""
    """The error in aria2's own words, if aria2 found it."""

    @property
    def is_connection_failure(self) -> bool:
        """Whether the server could not be reached. The download then waits for it, which uses up no attempt."""
        return self.kind == FailureKind.UNREACHABLE

    @property
    def aria2_code(self) -> int:
        """`error_code` if aria2's manual explains it, else 0."""
        return self.error_code if self.error_code <= LAST_ERROR_CODE else 0


class FileResource(msgspec.Struct, frozen=True, kw_only=True):
    """A finished file of a download."""

    path: str
    """The path relative to the download folder of the download's first location."""
    length: int


class ResultResource(msgspec.Struct, frozen=True, kw_only=True):
    """The totals of a completed download. They count all files, although its `files` lists at most 100."""

    total_bytes: int
    file_count: int


class LocationResource(msgspec.Struct, frozen=True, kw_only=True):
    """A copy of a download's files on one node."""

    node: NamedId
    path: str
    """The absolute path of the file, or of the folder with the files, on that node."""
    online: bool = True
    """Whether the files can be read now."""
    last_seen: datetime | None = None
    """When the node last answered; only set while it is offline."""
    status: str = "stored"
    """The state of the copy.

    It is `stored`, `dropping` while it is deleted, `damaged` if files are missing or changed, or `away` if their disk is not
    mounted.
    """
    reason: str = ""
    """Why the copy is `damaged` or `away`, or why its deletion fails."""
    reason_code: str = ""
    reason_values: Values = {}
    temporary: bool = False
    """Whether the files will be deleted from this node once it has proof of another copy."""
    deletion_waits: bool = False
    """Whether a `temporary` copy can't be deleted now. `reason` says why, and the node tries again by itself."""
    in_doubt: bool = False
    """Whether a file was touched before its digests were known, so that nothing can show that it is intact."""
    verifying: bool = False
    """Whether a check of all bytes of this copy is pending or running."""
    verified_bytes: int = 0
    """The bytes that the running check has read so far."""
    lost_files: list[int] = []
    """The numbers of the latest files that were missing or changed here, even if they are repaired now."""
    kept_files: list[str] = []
    """The first few files of a folder that differ from the download here, such as those that you have edited.

    They stay as they are, and `reason` says so.
    """
    offline_reason: str = ""
    """Why the node is offline: `asleep`, `stopped`, or `unreachable` if it runs but lacks a network path. Else empty."""


class TransferResource(msgspec.Struct, frozen=True, kw_only=True):
    """A transfer to a node that is to get a download's files, or those that its copy lacks."""

    node: NamedId
    status: str
    """`running`, `waiting` in the queue or for a node, or `failed`. A failed transfer is tried again."""
    completed_bytes: int = 0
    total_bytes: int = 0
    speed: int = 0
    """The current speed in bytes per second."""
    verifying: bool = False
    """Whether the running transfer waits for a check of the bytes that the node has."""
    verified_bytes: int = 0
    """The part of `total_bytes` that this check has passed so far."""
    reachable: bool = True
    """Whether the node can take files now."""
    reason: str = ""
    """Why the transfer waits or has failed."""
    reason_code: str = ""
    reason_values: Values = {}


class SkippedEntryResource(msgspec.Struct, frozen=True, kw_only=True):
    """A file or subfolder that a listing has left out, or a subfolder that it could read only in part."""

    path: str
    """The path relative to the downloaded folder; empty for that folder itself."""
    is_blocking: bool
    """Whether files may be missing because of this entry.

    The download then can't complete until you accept that, or a sync can read the entry.
    """
    reason: str
    reason_code: str = ""
    reason_values: Values = {}


class SkippedResource(msgspec.Struct, frozen=True, kw_only=True):
    """The entries of a folder that its listing has skipped."""

    count: int = 0
    blocking_count: int = 0
    """The number of entries that keep the download from completing."""
    entries: list[SkippedEntryResource] = []
    """The first entries, beginning with the blocking ones.

    A download names about 15, and the response to a preview, add or sync up to 1,000.
    """
    accept_with: list[str] = []
    """The patterns to send as `exclude` in a sync, so that the download completes without the blocking entries."""

    @classmethod
    def of(cls, skipped: Skipped) -> SkippedResource:
        """Convert the skipped entries of a stored listing for the API."""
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
    """When the folder was last compared with its source."""
    next_check_at: datetime | None = None
    """When the next comparison is due; null while the download is running, paused or canceled."""
    problem: str = ""
    """Why the last check has not brought the folder up to date."""
    problem_code: str = ""
    problem_values: Values = {}


class GroupResource(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a downloaded folder, model or named list. `GET /tasks/{id}/files` has the state of each."""

    file_count: int
    files_by_status: dict[str, int]
    """The numbers of `completed`, `failed` and `pending` files. A status without files is left out."""
    keepers: list[NamedId] = []
    """The nodes that must have all files. Of those that share a download folder, one is named."""
    unsized_count: int = 0
    """The number of files whose size is unknown, and so is missing from `total_bytes`."""
    source: str = ""
    """The kind of server, such as `index` or `huggingface`; empty for a list of links."""
    revision: str = ""
    """The commit of the latest listing, if any."""
    is_for_hub_mirror: bool = False
    """Whether the mirror of Hugging Face has added it. It then has the files that programs asked for, and can't be synced."""
    include: list[str] = []
    exclude: list[str] = []
    skipped: SkippedResource = SkippedResource()
    sync: SyncScheduleResource | None = None
    cache_problem: str = ""
    """Why programs don't find a model by its name although a node that keeps it has `hf_cache`, and what to do."""
    cache_problem_code: str = ""
    cache_problem_values: Values = {}


class ServerKey(msgspec.Struct, frozen=True):
    """A key that an SFTP server has shown."""

    server: str
    """The server as `sftp://HOST:PORT`."""
    fingerprint: str
    """The key's fingerprint as OpenSSH shows it: `SHA256:…`."""


class ServerKeysResult(msgspec.Struct, frozen=True):
    """The response of `PUT /server-keys`."""

    server: str
    """The server as `sftp://HOST:PORT`."""
    restarted: int
    """The number of failed downloads and scheduled syncs that go on now."""

    @property
    def confirmation(self) -> str:
        """The message that tells the user what has happened."""
        code = "server_key.accepted_for" if self.restarted else "server_key.accepted"
        return message(code, server=self.server, n=self.restarted)


class SeedingResource(msgspec.Struct, frozen=True, kw_only=True):
    """Where a downloaded torrent seeds, and how much it has seeded."""

    node: NamedId | None = None
    """The node that seeds it at this moment, if any."""
    ratio: float = 0.0
    """The uploaded bytes as a multiple of the downloaded ones."""
    seconds: int = 0
    """The time for which it has seeded on all nodes together, as last recorded. While it seeds, the real time is longer."""
    text: str = ""
    """A sentence that says where it seeds, or what it waits for; empty if it is not meant to seed."""
    text_code: str = ""
    text_values: Values = {}
    note: str = ""
    """A remark of the node that seeds it, such as that seeding takes extra disk space there."""
    note_code: str = ""
    note_values: Values = {}


class TaskResource(msgspec.Struct, frozen=True, kw_only=True):
    """A download with its live progress."""

    id: str
    url: str
    urls: list[str]
    name: str
    status: str
    priority: str
    node_id: str | None
    """The id of the node that runs the download or has its files."""
    node_name: str | None
    """The name of the node that runs the download or has its files."""
    aria2_gid: str
    out: str | None
    dir: str
    options: dict[str, str]
    checksum: str | None
    tags: dict[str, str]
    prefer_tags: dict[str, str]
    node: str | None
    """The only node that may run the download, if you have chosen one."""
    progress: float
    completed_bytes: int
    total_bytes: int
    """The size of the files that `select-file` selects; while aria2 runs, that of the pieces that contain them."""
    download_speed: int
    connections: int
    error_message: str | None
    attempt: int
    max_attempts: int
    reason: str
    """Why the download runs on its node, or why it waits."""
    failures: list[AttemptResource]
    """The latest failed attempts."""
    files: list[FileResource]
    result: ResultResource | None
    created_at: datetime
    updated_at: datetime
    not_before: datetime | None = None
    data_node: str | None = None
    """The name of the node that has the partial download."""
    deliver_to: str | None = None
    deliver_to_name: str | None = None
    """`deliver_to` for people, with the name of a node instead of its id."""
    pinned_node_name: str | None = None
    """`node` for people, with the name of the node instead of its id."""
    shared_until: datetime | None = None
    """When the last share link expires. Null if there is none, or all have expired or were revoked."""
    copies: Copies | None = None
    locations: list[LocationResource] = []
    """The copies of the files, the best first. A copy is listed once for each node that reaches it."""
    damaged: list[LocationResource] = []
    """The copies with missing or changed files."""
    partial: list[LocationResource] = []
    """The nodes that have the finished files of a folder that is not downloaded yet, or are to delete an incomplete copy.

    Their `status` is `partial`.
    """
    transfers: list[TransferResource] = []
    """The nodes that are to get the files."""
    stored_bytes: int = 0
    """The bytes that all copies of the files take on the nodes' disks together, at most."""
    internet_bytes: int = 0
    """The bytes that servers and torrent peers have sent for the download, in all its attempts and syncs.

    It is updated every ten seconds. Once there is a `result`, it is at least the size of the files without `home_bytes`.
    """
    home_bytes: int = 0
    """Once there is a `result`: the size of the files that a disk at home had already, so that no server had to send them."""
    file_type: str | None = None
    delivering: bool = False
    """Whether files are on their way to a reachable node, for a delivery, a copy or a repair."""
    can_retry_copies: bool = False
    """Whether `retry` helps, because the files are gone or out of reach, or a copy has failed or is left out."""
    can_cancel_copies: bool = False
    """Whether a delivery, copy or move is pending, which `cancel` ends."""
    source: str | None = None
    """The id of the download whose file this one copies over the LAN, if the server confirms that it is up to date."""
    file_choice: str | None = None
    """The state of your choice among the files of a torrent, with the option `pause-metadata`.

    It is `fetching` until the files are known, and `ready` while the download is paused so that you can choose.
    """
    needs_link: bool = False
    """Whether the download has failed because of its link, which `relink` can replace."""
    needs_login: bool = False
    """Whether the download has failed because its login is missing or wrong, which `trust` replaces."""
    awaited_login: str | None = None
    """The server whose remembered login the download waits for. `trust` gives the download a login of its own instead."""
    can_keep: bool = False
    """Whether the download has failed because its file looks like an error page, which `keep` accepts."""
    can_correct_checksum: bool = False
    """Whether the download has failed because of its `checksum`. An edit of that field then lets it go on."""
    actual_checksum: str | None = None
    """The checksum that the file has instead, if it is known. It is no proof that the file is right."""
    is_folder_link: bool = False
    """Whether the download has failed because its link leads to a folder, which `POST /groups` can add."""
    refused_key: ServerKey | None = None
    """The SFTP server's key, if it has stopped the download or its scheduled sync. `PUT /server-keys` accepts it."""
    login_host: str | None = None
    """The other host that asks for the download's login, if it has failed for that reason. `trust` allows that."""
    seeding: str | None = None
    """For a downloaded torrent that should seed: `active` while a node really does it, and else `waiting` or `paused`.

    The actions `start-seeding`, `stop-seeding`, `pause` and `resume` change that, and so does a change of the options
    `seed-ratio` and `seed-time`.
    """
    seeding_details: SeedingResource | None = None
    """The details of the seeding, for every downloaded torrent; null for other downloads."""
    uploaded_bytes: int = 0
    upload_speed: int = 0
    info_hash: str | None = None
    document: str | None = None
    """`torrent` or `metalink` if such a file was uploaded."""
    secrets: list[str] = []
    """The names of the download's secret values. The values themselves are never shown."""
    warning: str = ""
    """Something that you may not expect of this download, such as that a torrent's peers bypass your proxy."""
    warning_code: str = ""
    reason_code: str = ""
    reason_values: Values = {}
    unsynced: bool = False
    """Whether the responding node has added or changed the download without a leader, and the cluster doesn't know yet."""
    spared_keepers: list[str] = []
    """The names of the other nodes that keep the files, while the responding node has no leader.

    If you delete the download or pause a folder at that node, they are not affected.
    """
    group: GroupResource | None = None
    """The details of a folder, model or named list; null for other downloads.

    The progress is then that of all its files, or of their delivery while it is `delivering`, and each of the `locations` has
    the whole folder.
    """
    worker_id: str | None = None
    """The same as `node_id`, under the name that the original Aria Cluster uses."""
    attention: str | None = None
    """Why the download needs your attention, if it does.

    The values are `failed`, `login`, `lost` (its files), `no_target`, `no_node`, `no_path` (between two nodes), `no_room`,
    `disk` (it can't be saved there), `no_server`, `held` (paused by the cluster), `choice` (such as that of its files) and
    `outdated` (see `group.sync`).
    """
    verifying: bool = False
    """Whether the download or its delivery only waits for a check of its files, such as that of a checksum.

    The `status` stays the same meanwhile.
    """
    verified_bytes: int = 0
    """The part of `total_bytes` that this check has passed so far."""

    @property
    def shown_status(self) -> str:
        """`status` for people, which is `verifying` during a check."""
        return "verifying" if self.verifying else self.status

    @property
    def shown_bytes(self) -> int:
        """`completed_bytes` for people, who see the progress of a check instead while it runs."""
        return self.verified_bytes if self.verifying else self.completed_bytes

    @property
    def shown_progress(self) -> float:
        """`progress` for people, who see that of a check instead while it runs."""
        return round(100 * self.verified_bytes / max(1, self.total_bytes), 2) if self.verifying else self.progress

    @property
    def lacks_login(self) -> bool:
        """Whether `trust` can help the task, because it has failed for lack of a login or waits for one."""
        return bool(self.needs_login or self.login_host or self.awaited_login)

    @property
    def is_synced(self) -> bool:
        """Whether the task is a group that is synced at an interval."""
        return bool(self.group and self.group.sync and self.group.sync.every)

    @property
    def servers(self) -> set[str]:
        """The `server_of` each link. All of them get a login that the task has of its own."""
        return set(filter(None, map(server_of, self.urls)))

    @property
    def login_servers(self) -> set[str]:
        """The servers for which the task's login could be remembered."""
        return {self.awaited_login} if self.awaited_login else self.servers

    @property
    def hosts_to_trust(self) -> list[str]:
        """The hosts that get the task's login so far, and `login_host`."""
        hosts = [*self.options.get(TRUSTED_HOSTS, "").split(","), self.login_host or ""]
        return list(dict.fromkeys(filter(None, map(str.strip, hosts))))

    @property
    def shown_failures(self) -> list[AttemptResource]:
        """`failures` for people. Of several failed connections in a row, only the last one is listed.

        An attempt whose node went offline is left out, because nothing was wrong with the download.
        """
        failures = [failure for failure in self.failures if failure.kind != FailureKind.LOST]
        pairs = pairwise(failures)
        earlier = [
            failure
            for failure, following in pairs
            if not (failure.is_connection_failure and following.is_connection_failure)
        ]
        return [*earlier, *failures[-1:]]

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
    """A file that is being downloaded."""

    path: str
    """The path relative to the download folder."""
    length: int
    completed: int
    """The bytes that are downloaded so far."""
    selected: bool = True
    number: int = 1
    """The file's number in `select-file`; 0 for a Metalink, of which only the selected files are listed."""


class LiveServer(msgspec.Struct, frozen=True, kw_only=True):
    """A server or peer that sends data, and its speed (bytes/s)."""

    uri: str
    speed: int


class LiveNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node that fetches a part of a download through its own internet connection (its uplink)."""

    id: str
    name: str
    uplink: str
    downloaded: int
    """The bytes that the node has fetched from the server in the current attempt."""
    speed: int
    """The current speed in bytes per second."""


class LivePeer(msgspec.Struct, frozen=True, kw_only=True):
    """A BitTorrent peer, with its speeds in bytes per second."""

    address: str
    port: int
    client: str
    """The peer id, percent-encoded."""
    speed: int
    upload_speed: int
    seeder: bool
    choked: bool
    """Whether aria2 currently sends nothing to the peer."""
    choking: bool
    """Whether the peer currently sends nothing to aria2."""


class LiveResource(msgspec.Struct, frozen=True, kw_only=True):
    """The details that aria2 has about a running download. Any node answers `GET /tasks/{id}/live`.

    Unless it downloads or seeds, all fields are empty, except for the `files` of a torrent.
    """

    id: str
    running: bool
    piece_length: int = 0
    piece_count: int = 0
    pieces: str = ""
    """The finished pieces as aria2's bitfield in hex, whose highest bit is the first piece; empty if unknown."""
    files: list[LiveFile] = []
    """As many of the `file_count` files as fit into a response."""
    file_count: int = 0
    servers: list[LiveServer] = []
    nodes: list[LiveNode] = []
    """The node that runs the download, then its relays; empty unless a relay has fetched something."""
    peers: list[LivePeer] = []
    trackers: list[str] = []
    seeders: int = 0
    upload_speed: int = 0
    uploaded: int = 0


FILE_STATES = ("pending", "downloading", "completed", "failed", "missing", "kept")
"""The values of `TaskFileResource.status`."""


class TaskFileResource(msgspec.Struct, frozen=True, kw_only=True):
    """One file of a download, finished or not."""

    index: int
    """The file's number in `GET /tasks/{id}/files/{index}`, counted from 1."""
    path: str
    """The path relative to the download folder."""
    name: str
    """The path relative to the download's `dir`."""
    length: int
    available: int
    """The number of bytes from the start of the file that can be read now."""
    status: str = "completed"
    """`pending`, `downloading`, `completed`, `failed`, `missing` or `kept`.

    A `missing` file was downloaded, but has been deleted or changed on this node since. A folder's file is `kept` if a node has
    other bytes under its name, such as your edit.
    """
    error: str = ""
    """Why the file has failed, is missing or is kept."""
    error_code: str = ""
    error_values: Values = {}


class TaskFilesResource(msgspec.Struct, frozen=True, kw_only=True):
    """One page of the files of a download, and where they are: the response to `GET /tasks/{id}/files`."""

    id: str
    node: NamedId | None = None
    """The node that has the files; null if there are none yet."""
    folder: str = ""
    """The download folder of that node."""
    complete: bool = False
    """Whether the download has ended."""
    online: bool = True
    last_seen: datetime | None = None
    offline_reason: str = ""
    file_count: int = 0
    total_bytes: int = 0
    files: list[TaskFileResource] = []
    """One page of the `file_count` files. While the node is offline, at most 100 files of a torrent are known."""
    next_after: int | None = None
    """The parameter `after` for the next page; null on the last one."""


class ShareResource(msgspec.Struct, frozen=True, kw_only=True):
    """A link to the files of a download, for people without access to the web app."""

    url: str
    expires_at: datetime
