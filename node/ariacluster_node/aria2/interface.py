"""The interface of the downloader, and the values that it takes and returns."""

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

import msgspec

from ariacluster.domain.errors import AriaClusterError, InvalidInput, Unavailable
from ariacluster.domain.task import FailureKind, FileEntry, Result, Task
from ariacluster.domain.task_spec import Listed, TaskSpec
from ariacluster.protocol.task_resources import LivePeer
from ariacluster_node.aria2.document_file import DocumentFile
from ariacluster_node.gateway.error_pages import Obstacle
from ariacluster_node.storage.interface import Generation, Reserve, StagedFile


class ForbiddenName(InvalidInput):
    """The error that a download may need a name that this system doesn't allow. Another node may be able to run it."""


class FetchedDocument(NamedTuple):
    """The torrent or Metalink that a link has led to."""

    file: DocumentFile
    metadata: FileEntry
    """The name and the size of the torrent or Metalink file itself."""


class Mismatch(NamedTuple):
    """A finished file that doesn't have the checksum of its job."""

    file: StagedFile
    actual: str
    """The checksum that the file has, of the same type."""
    is_one_version: bool
    """Whether the bytes of this job are known to be of one version of the server's file."""
    fallback: str
    """See `RefusedFile.fallback`."""


class Download(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a download as aria2 reports it, or of all downloads of a Metalink together.

    Sizes are in bytes, and speeds in bytes per second.
    """

    gid: str
    status: str
    """aria2's status: `active`, `waiting`, `paused`, `complete`, `error` or `removed`."""
    total: int = 0
    completed: int = 0
    pieces: str = ""
    """aria2's bitfield of the finished pieces in hex, with the first piece in the highest bit; empty if unknown."""
    checked: int | None = None
    """While the download only waits for a check of its files: the bytes of `total` that have been checked. Else None."""
    speed: int = 0
    upload_speed: int = 0
    connections: int = 0
    is_repeatable: bool = False
    """Whether another node could continue the download, because its link has worked more than once, and with ranges."""
    error_code: int = 0
    error_message: str = ""
    error_kind: FailureKind | None = None
    """The kind of failure, if the gateway knows the cause. `error_message` is then a message for users."""
    mismatch: Mismatch | None = None
    """The file, if the error is that it doesn't have the job's checksum."""
    refusal: Unavailable | None = None
    """For a group: the `NoRoom` error that has ended its attempt because the disk is too full."""
    seeding: bool = False
    """Whether the download is that of a `Job.seed_only`, and has not ended."""
    uploaded: int = 0
    seeders: int = 0
    tracker_message: str = ""
    """A message if no tracker of the torrent works, or if one has sent a warning."""
    page: str = ""
    """The title of the error page that the file seems to be; else empty."""
    obstacle: Obstacle | None = None
    """The kind of that page, if it is known, such as a login page or a playlist."""
    is_index: bool = False
    """Whether the file is a server's generated index of a folder."""
    validator: str = ""
    """The strong ETag and date of the server's response, as in `Version.validator`."""
    retry_after: int = 0
    """The time that the server has asked to wait before the next request, in ms."""
    extra_bytes: int = 0
    """The bytes that the node has fetched without aria2: for clients who read the running file, or a group's small files."""
    relayed_bytes: int = 0
    """The bytes that other nodes have fetched as relays. They become part of `completed` a moment later. For a group, this
    also includes the files that were present already or were copied from other nodes."""
    document: DocumentFile | None = None
    """The Metalink that the download's link has led to in this attempt."""
    fetched: FetchedDocument | None = None
    """The torrent or Metalink that the link has led to, at which the download is `paused`. To get its content, add the job
    again with this as `linked_document`."""
    is_dry: bool = False
    """Whether the download is complete without any file, because its options ask for none, as in a dry run."""
    files: tuple[StagedFile, ...] = ()
    """All files that the download has produced, and no others; empty until it is complete."""
    digests: dict[int, bytes] = {}
    """See `PublishRequest.digests`."""
    completed_files: int = 0
    """For a group: the number of its files that are complete."""
    failed_files: int = 0
    """For a group: the number of its files that have failed."""
    result: Result | None = None
    """The result of a group, once that is complete. The group's files are published already."""
    waits_for: str = ""
    """For a group: the id of another task with the same content, if the group only waits for that."""

    @property
    def progress_mark(self) -> int:
        """A number that changes while bytes arrive or are checked."""
        return self.completed + (self.checked or 0)


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """A download that the worker hands to the `Downloader`."""

    gid: str
    urls: tuple[str, ...]
    folder: Path
    """The staging folder, which exists and belongs to this job alone."""
    document: DocumentFile | None = None
    """The torrent or Metalink to download instead of `urls`."""
    out: str | None = None
    """The file name that the user has chosen, if any."""
    options: Mapping[str, str] = {}
    """The task's aria2 options, which have been validated."""
    headers: tuple[str, ...] = ()
    checksum: str | None = None
    connections: int = 0
    """The most connections to each server; 0 leaves that to the options."""
    size: int = 0
    """The size in bytes that an earlier attempt has seen, or 0."""
    listed: Listed | None = None
    """The facts from the listing of a folder or model, if the file comes from one."""
    local_servers: tuple[str, ...] = ()
    """Servers on this machine (`host:port`) that the node's owner has allowed for this job."""
    may_use_logins: bool = False
    """See `TaskSpec.may_use_logins`."""
    linked_document: DocumentFile | None = None
    """The stored torrent or Metalink that `urls` have led to earlier."""
    seed_only: bool = False
    """Whether the torrent is finished, and only to be seeded. `folder` is then its view (`storage/views.py`)."""
    counts_tries: bool = False
    """Whether the cluster counts and repeats failed requests itself, so that aria2's own retries must not reach the server
    until some bytes have arrived."""
    uploaded: int = 0
    """With `seed_only`: the bytes that were uploaded earlier, from which aria2 continues to count."""
    group_id: str = ""
    """For a large file of a group: the id of its task, for which relays are chosen."""
    folder_spec: TaskSpec | None = None
    """For a large file of a folder: the request for that folder, whose cookies it shares."""
    group: Task | None = None
    """The group's task, if this is the job for a whole group. `GroupDownloads` runs such a job instead of aria2."""
    reserve: Reserve | None = None
    """Reserves disk space. It is awaited before aria2 gets the bytes of an HTTP response."""


class Aria2Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits for all downloads of a node together. Speeds are in bytes per second, 0 for no limit."""

    slots: int
    """The most downloads that run at once."""
    download_limit: int = 0
    upload_limit: int = 0


class Aria2Totals(msgspec.Struct, frozen=True, kw_only=True):
    """The speeds of all downloads of a node together, in bytes per second."""

    upload_speed: int = 0
    relayed_speed: int = 0
    """The speed at which other nodes bring bytes as relays."""


class DetailFile(msgspec.Struct, frozen=True):
    """One file of a running download, with its progress. Sizes are in bytes."""

    path: str
    """The file's path in the staging folder."""
    name: str
    """The path that the finished file will have."""
    length: int
    completed: int
    selected: bool
    offset: int = 0
    """The position of the file's first byte among all pieces of the download."""
    number: int = 1
    """The file's number as in the option `select-file`; 0 in a Metalink."""
    available: int | None = None
    """The bytes that can be read, for a file of a Metalink that `Detail.pieces` doesn't cover; else None."""
    changed_at: int = 0
    """In a group: the `Entry.changed_at` of the listing's entry that is being downloaded."""
    generation: Generation | None = None
    """The generation of the file's bytes, if other nodes can follow it. Those of a torrent or Metalink have none."""
    segments: tuple[tuple[int, int], ...] = ()
    """In the details of a whole group: the file's finished pieces, as in `InventoryFile`."""


def file_gid(group_id: str, number: int) -> str:
    """Return the name under which `Downloader.detail` and `Downloader.read` know one running file of a group."""
    return f"{group_id}/{number}"


class Detail(msgspec.Struct, frozen=True, kw_only=True):
    """The details of a running download: its pieces, files, servers and peers. Speeds are in bytes per second."""

    piece_length: int = 0
    piece_count: int = 0
    pieces: str = ""
    """aria2's bitfield of the finished pieces in hex, with the first piece in the highest bit; empty if unknown."""
    files: tuple[DetailFile, ...] = ()
    servers: tuple[tuple[str, int], ...] = ()
    """The URL of each server, or `address:port` of each peer, with its speed."""
    nodes: Mapping[str, tuple[int, int]] = {}
    """The bytes and the speed that each relay has brought, by its node id. The empty id stands for this node."""
    peers: tuple[LivePeer, ...] = ()
    trackers: tuple[str, ...] = ()
    seeders: int = 0
    upload_speed: int = 0
    uploaded: int = 0
    """The bytes that were uploaded to peers."""
    content_id: str = ""
    """A name for the bytes of the files, which is new whenever they may differ from those that were read before."""


class Downloader(Protocol):
    """The aria2c of this node, which is restarted when it crashes.

    A restarted aria2c has no downloads, so the worker adds them again. Methods raise `Unavailable` while aria2c is down.
    """

    @property
    def version(self) -> str:
        """aria2's version, digits and dots; empty before `start`."""

    @property
    def exit_count(self) -> int:
        """Number of unexpected exits since `start`, for any reason."""

    @property
    def crash_count(self) -> int:
        """Number of crashes and hangs since `start`. Being killed by another program does not count."""

    async def start(self) -> None:
        """Start aria2c. Raises `StartFailed` if there is none, it is too old, or it does not come up."""

    async def stop(self) -> None:
        """Stop aria2c. Partial files and control files stay. Idempotent."""

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        """Start or resume downloads. An old result with the same GID is removed first.

        Returns for each job None if it was added, `InvalidInput` with aria2's message if aria2 refused it, `ForbiddenName`, or
        `Unavailable`.
        """

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        """Stop and forget downloads, and any downloads that they have started. Their files stay, and unknown GIDs are ignored.

        Return for each GID None if it is gone, or else `Unavailable`.
        """

    async def change_options(self, gid: str, options: Mapping[str, str]) -> None:
        """Change options of a running download (see `live_options`), which keeps its connections. An unknown GID is ignored."""

    async def reorder(self, gids: Sequence[str]) -> None:
        """Move waiting downloads to the end of the queue, in this order. Those that have started meanwhile continue."""

    async def poll(self) -> dict[str, Download]:
        """Return all downloads by GID."""

    async def detail(self, gid: str) -> Detail | None:
        """Return the details of a download, None if it is not running."""

    async def last_detail(self, gid: str) -> Detail | None:
        """Return the result of the job's last `detail`, with the current generation of its file.

        This doesn't wait for aria2, which answers nobody while it syncs a file. A job never loses a finished piece.
        """

    def read(self, gid: str, path: str, start: int, stop: int) -> AsyncGenerator[bytes]:
        """Make a running download prefer the byte `start` of the file `path`, for a client that waits to read there.

        Call this again for as long as the client waits. If aria2 won't get that byte soon, yield the first bytes of the range
        from the server, in the version that is being downloaded. Yield nothing, or raise `Unavailable`, if the client must wait
        for aria2.
        """

    async def set_limits(self, limits: Aria2Limits) -> None:
        """Set the limits for all downloads, also for later restarts of aria2c.

        Running downloads continue. Only aria2-next lets those beyond the slots wait, with the bytes that they have.
        If this raises `Unavailable`, the limits apply from the next restart.
        """

    def totals(self) -> Aria2Totals:
        """Return the speeds at the last `poll`."""

    def on_change(self, callback: Callable[[], None]) -> None:
        """Call `callback` soon after a download started, ended or failed, and after a restart of aria2c."""
