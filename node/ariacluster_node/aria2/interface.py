"""The interface of the downloader, and the values that it takes and returns."""

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

import msgspec

from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.task import FailureKind, FileEntry, Result, Task
from ariacluster.domain.task_spec import Listed, TaskSpec
from ariacluster.protocol.task_resources import LivePeer
from ariacluster_node.aria2.document_file import DocumentFile
from ariacluster_node.gateway.error_pages import Obstacle
from ariacluster_node.storage.interface import Reserve, StagedFile


class FetchedDocument(NamedTuple):
    """The document that a link has led to. `metadata`: see `Task`."""

    file: DocumentFile
    metadata: FileEntry


class Download(msgspec.Struct, frozen=True, kw_only=True):
    """A download as aria2 reports it, or all downloads of a Metalink together. Sizes in bytes, speeds in
    bytes per second.

    `status` is aria2's: active, waiting, paused, complete, error, removed. `seeding`: it is complete and active only to
    upload. `validator`: of the server's response, see
    `Version`. `page`: the title of the error page that the file seems to be. `error_kind`: set if the gateway knows the cause;
    `error_message` is then a message for users. `retry_after`: delay in ms that the server asked for.
    """

    gid: str
    status: str
    total: int = 0
    completed: int = 0
    pieces: str = ""
    """See `Detail`."""
    speed: int = 0
    upload_speed: int = 0
    connections: int = 0
    error_code: int = 0
    error_message: str = ""
    error_kind: FailureKind | None = None
    refusal: Unavailable | None = None
    """For a group: the `NoRoom` that has ended its attempt."""
    seeding: bool = False
    uploaded: int = 0
    seeders: int = 0
    page: str = ""
    obstacle: Obstacle | None = None
    """Set if that page asks for a login or a confirmation."""
    is_index: bool = False
    """The file is the index page of a folder."""
    validator: str = ""
    retry_after: int = 0
    extra_bytes: int = 0
    """Fetched for readers, in addition to `completed`; see `Downloader.read`."""
    relayed_bytes: int = 0
    """Fetched by other nodes. They become part of `completed` a moment later. For a group, also those that it had before."""
    document: DocumentFile | None = None
    """The Metalink that its link has just led to."""
    fetched: FetchedDocument | None = None
    """The download is `paused` at this document. To get the content, add the job again with it as `linked_document`."""
    is_dry: bool = False
    """It is complete without any file, as its options ask."""
    files: tuple[StagedFile, ...] = ()
    """Once it is complete: all files that it has produced, and no others."""
    completed_files: int = 0
    """See `Checkpoint`."""
    failed_files: int = 0
    """See `Checkpoint`."""
    result: Result | None = None
    """Set once a group is complete. Its files are published already."""


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """A download for aria2. `folder` exists and belongs to this job alone. `options`: validated aria2 options. `connections`:
    limit per origin, 0 for the limit in the options. `document`: the torrent or Metalink to download instead of `urls`.
    `size`: bytes that an earlier attempt has seen, or 0."""

    gid: str
    urls: tuple[str, ...]
    folder: Path
    document: DocumentFile | None = None
    out: str | None = None
    options: Mapping[str, str] = {}
    headers: tuple[str, ...] = ()
    checksum: str | None = None
    connections: int = 0
    size: int = 0
    listed: Listed | None = None
    """See `TaskSpec`."""
    local_servers: tuple[str, ...] = ()
    """Servers on this machine (`host:port`) that the node's owner has allowed for this job."""
    linked_document: DocumentFile | None = None
    """The torrent or Metalink that `urls` have led to."""
    seed_only: bool = False
    """The selected files of its torrent are complete and published, so aria2 must not write to them."""
    counts_tries: bool = False
    """See `GatewayDownload`."""
    uploaded: int = 0
    """With `seed_only`: the bytes from which aria2 continues to count."""
    group_id: str = ""
    """For a large file of a group: the id of its task, for which relays are chosen."""
    folder_spec: TaskSpec | None = None
    """For a large file of a folder: the request for that folder, whose cookies it shares."""
    group: Task | None = None
    """Makes it the job for a whole group, which `GroupDownloads` runs instead of aria2."""
    in_order: bool = False
    """Avoid gaps: other nodes can copy a running download only up to the first one."""
    reserve: Reserve | None = None
    """Is awaited before aria2 gets the bytes of an HTTP response."""


class Aria2Limits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits over all downloads. `slots`: downloads at the same time. The others in bytes per second, 0 for no limit."""

    slots: int
    download_limit: int = 0
    upload_limit: int = 0


class Aria2Totals(msgspec.Struct, frozen=True, kw_only=True):
    """Bytes per second over all downloads. `relayed_speed`: the part of `download_speed` that other nodes bring."""

    download_speed: int = 0
    upload_speed: int = 0
    relayed_speed: int = 0


class DetailFile(msgspec.Struct, frozen=True):
    """A file of a download: `path` and `name` as in `StagedFile`, bytes in all and so far, and whether it is wanted.
    `offset`: bytes before it in the pieces. `number`: as in `select-file`, 0 for a Metalink."""

    path: str
    name: str
    length: int
    completed: int
    selected: bool
    offset: int = 0
    number: int = 1
    available: int | None = None
    """Bytes that can be read, if the pieces are those of another file of its Metalink."""
    changed_at: int = 0
    """In a group: the `Entry.changed_at` for which it is downloaded."""


def file_gid(group_id: str, number: int) -> str:
    """Return the name under which `Downloader.detail` and `Downloader.read` know one running file of a group."""
    return f"{group_id}/{number}"


class Detail(msgspec.Struct, frozen=True, kw_only=True):
    """Details of a running download. `pieces`: aria2's bitfield in hex, the first piece in the highest bit; empty if unknown.
    `servers`: URI or `address:port` of every source, with its speed (bytes/s). `uploaded` in bytes."""

    piece_length: int = 0
    piece_count: int = 0
    pieces: str = ""
    files: tuple[DetailFile, ...] = ()
    servers: tuple[tuple[str, int], ...] = ()
    nodes: Mapping[str, tuple[int, int]] = {}
    """The bytes and the speed that each relay has brought, by its node id. The empty id stands for this node."""
    peers: tuple[LivePeer, ...] = ()
    trackers: tuple[str, ...] = ()
    seeders: int = 0
    upload_speed: int = 0
    uploaded: int = 0


class Downloader(Protocol):
    """The aria2c of this node, restarted when it crashes. A restarted aria2c has no downloads: the worker adds them again.

    Methods raise `Unavailable` while aria2c is down.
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
        """Start aria2c. `StartFailed` if there is none, it is too old, or it does not come up."""

    async def stop(self) -> None:
        """Stop aria2c. Partial files and control files stay. Idempotent."""

    async def add_all(self, jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        """Start or resume downloads. An old result with the same GID is removed first.

        Returns for each job None if it was added, `InvalidInput` with aria2's message if aria2 refused it, or `Unavailable`.
        """

    async def remove_all(self, gids: Sequence[str]) -> list[AriaClusterError | None]:
        """Stop and forget downloads, and the ones that they started. Files stay. Unknown GID: no-op.

        Returns None or `Unavailable` for each.
        """

    async def change_options(self, gid: str, options: Mapping[str, str]) -> None:
        """Give a download other `live_options`. It keeps its connections. Unknown GID: no-op."""

    async def reorder(self, gids: Sequence[str]) -> None:
        """Move waiting downloads to the end of the queue, in this order. Those that have started meanwhile continue."""

    async def poll(self) -> dict[str, Download]:
        """Return all downloads by GID."""

    async def detail(self, gid: str) -> Detail | None:
        """Return the details of a download, None if it is not running."""

    def read(self, gid: str, path: str, start: int, stop: int) -> AsyncGenerator[bytes, None]:
        """Steer a running download to the byte `start` of the file `path`. Call it for as long as a reader waits.

        If aria2 won't get that byte soon, yield the first bytes of the range from the server, in the version that is being
        downloaded. Yields nothing, or raises `Unavailable`, if the reader must wait for aria2.
        """

    async def set_limits(self, limits: Aria2Limits) -> None:
        """Set the limits, for later restarts, too. Running downloads continue. If this raises `Unavailable`, the limits apply
        from the next restart."""

    def totals(self) -> Aria2Totals:
        """Return the speeds at the last `poll`."""

    def on_change(self, callback: Callable[[], None]) -> None:
        """Call `callback` soon after a download started, ended or failed, and after a restart of aria2c."""
