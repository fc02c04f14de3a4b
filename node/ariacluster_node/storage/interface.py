"""The interface of the download folder, and the values that it takes and returns."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, NamedTuple, Protocol

import msgspec
from blake3 import blake3

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.listing import MAX_ENTRIES, PAGE_ENTRIES, Entry
from ariacluster.domain.name_conflicts import Naming
from ariacluster.domain.task import Result, Task
from ariacluster_node.system.byte_ranges import Ranges

Reserve = Callable[[int, bool, int], Awaitable[None]]
"""A function that reserves disk space for a download, and raises `Unavailable` if there is too little.

Its arguments are the bytes that the files take at least, whether the server has announced that size, and the bytes that are
about to be written.
"""

BLOCK_BYTES = 4 << 20
"""Files are hashed in blocks of this size. Each block has its own digest (`digest_of`)."""

MAX_SEGMENTS = 1024
"""The most byte ranges that a source offers of one file."""

DIGEST_BYTES = 32

ORIGINALS = ".ariacluster-originals"
"""The hidden folder for downloaded files of groups whose name is taken, for example by the user's edited version.

Such a displaced file is stored as `ORIGINALS/TASK/PATH` on the same disk. Other nodes can fetch it from there.
"""

MAX_BATCH_FILES, MAX_BATCH_BYTES = 1_000, 4 * BLOCK_BYTES
"""Limits of a batch of small files, which is kept in memory."""


def digest_of(block: bytes) -> bytes:
    """Return the digest of a block.

    Digests decide about deletions, so the hash must be cryptographic. BLAKE3 takes a tenth of the time of SHA-256 on a CPU
    without instructions for that.
    """
    return blake3(block).digest()


class Receipt(msgspec.Struct, frozen=True, kw_only=True):
    """The record that this node has published a download, made from its manifest.

    After a crash between publishing and the commit of `Complete`, the node reports the files from the receipt instead of
    downloading them again.
    """

    attempt: int
    result: Result
    folder: str = ""
    """The id of the download folder."""
    paths: tuple[str, ...] = ()
    """The paths that `result.files` have actually got in that folder."""
    files_hash: int = 0
    """A hash of the task's fields that said which files it must have, and where. See `PublishRequest.files_hash`."""


class RefusedFile(msgspec.Struct, frozen=True):
    """A finished file that has failed its task's checksum. It stays in staging, in case the user corrects the checksum."""

    request: int
    """A hash of what was requested, apart from the checksum (`reconcile.request_hash`)."""
    checksum: str
    """The checksum that the file has failed last."""
    attempt: int
    """The attempt that has found this."""
    fallback: str
    """The checksum that the file must have if the user drops theirs: the one that its server has announced, or else its own.

    Empty if the file must then be downloaded again, because the user's checksum has replaced other checks.
    """


class StagingFolder(NamedTuple):
    """The state of a task's staging folder on this node."""

    receipt: Receipt | None
    """Set if the task's files have been published from this folder."""
    is_rejected: bool = False
    """Whether the receipt can't complete the task, because the cluster has refused it or the published files have changed."""
    content_hash: int | None = None
    """A hash of what was requested (`reconcile.content_hash`), set while the download is complete but not published.

    It keeps the files from being published if the task has been edited since.
    """
    refused: RefusedFile | None = None
    """Set instead of `content_hash` if the complete download has failed its checksum."""


class OpenRequest(NamedTuple):
    """The arguments of one `DownloadStorage.open`, for opening many staging folders at once."""

    task_id: str
    discard_existing: bool
    dir: str = ""


class Generation(msgspec.Struct, frozen=True):
    """One life of a partial file, from its first byte until it starts over. All its bytes fit the recorded versions."""

    id: str
    """A random name, which the file keeps when it moves to another node."""
    record: bytes
    """The file's line of the version record."""
    piece_length: Annotated[int, msgspec.Meta(gt=0, lt=2**32)]
    """The size of aria2's pieces, without which it would refuse a control file."""


class Arrived(NamedTuple):
    """The bytes that a transfer has written of a file."""

    length: int
    """The offset up to which the file lacks nothing."""
    pieces: Ranges = ()
    """The bytes that were copied from a running download. They are all of one generation."""


class InventoryFile(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A file that the source of a transfer offers."""

    path: str
    """A relative path."""
    size: int
    segments: tuple[tuple[int, int], ...]
    """The byte ranges that the source has, as (offset, length)."""
    modified: int = 0
    """The modification time in ns since the epoch; 0 if it doesn't matter."""
    digests: bytes = b""
    """The concatenated digests of the first blocks, as far as they are known."""
    fingerprint: str = ""
    """For a finished file: its fingerprint on the sender's disk."""
    generation: Generation | None = None
    """For a file that is still being downloaded: the generation of its `segments`."""
    checksum: str = ""
    """For a finished file: as in `ManifestFile`."""
    is_public: bool = False
    """For a finished file: as in `ManifestFile`."""
    content_id: str = ""
    """For a finished file: as in `ManifestFile`."""

    @property
    def ranges(self) -> Ranges:
        """The `segments` as start and stop."""
        return tuple((start, start + length) for start, length in self.segments)

    @property
    def length(self) -> int:
        """The bytes to transfer, which is less than `size` if the file has holes."""
        return sum(length for _, length in self.segments)


class Inventory(msgspec.Struct, frozen=True, kw_only=True):
    """The files that the source of a transfer offers."""

    files: tuple[InventoryFile, ...]
    is_complete: bool = True
    """False while the files are still being downloaded."""
    first: int = 1
    """The number of the first file."""

    @property
    def length(self) -> int:
        """The bytes to transfer for all files together."""
        return sum(file.length for file in self.files)


class ManifestFile(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A finished file as a manifest records it, also called a row.

    Some fields describe the content, and are the same in every copy. Those from `path` to `is_borrowed`, and from `error`
    on, describe the file in this download folder.
    """

    name: str
    """The path that the file is meant to have below the task's `dir`. Empty if the file has left its group."""
    size: int
    modified: int
    """The modification time in ns since the epoch."""
    digests: bytes = msgspec.field(default=b"", name="blake3")
    """The concatenated digests of the blocks that have been hashed so far, as in Syncthing.

    They are stored under the name of their hash, so that those of another hash count as missing, and never as damage.
    """
    checksum: str = ""
    """The checksum that the download was verified with, as `TYPE=DIGEST`. It is used until the file has its `digests`."""
    is_public: bool = False
    """Whether the content is known to have come from its server without a secret, so that anybody could download it."""
    is_from_home: bool = False
    """Whether the task has found the content on a disk at home, instead of downloading it."""
    content_id: str = ""
    """The `Detail.content_id` of the file's download, so that its readers can go on with the finished file. May be empty."""
    home_note: str = ""
    """For such content: a message that names the file at home, unless the server has confirmed name and checksum."""
    path: str = ""
    """The actual path below the download folder."""
    claim: int = 0
    """When the file got its path (`Manifests.next_stamp`). The file with the latest claim owns a path; 0 owns none."""
    fingerprint: str = ""
    """The file's `fingerprint_of` when it was last found intact."""
    mismatch: str = ""
    """The file's `fingerprint_of` when it was last found changed, so that it need not be read again."""
    is_doubted: bool = False
    """Whether the fingerprint changed before the file was fully hashed, so that the digests may be those of an edited file."""
    is_borrowed: bool = False
    """Whether an identical file was already at the path, and is used instead. This manifest never deletes it.

    If the file belongs to another manifest, both rows have the same `claim`.
    """
    changed_at: int = 0
    """In a group: the version of the file, which is the `Entry.changed_at` for which it was downloaded."""
    attempt: int = 0
    """In a group: the number of the attempt that has downloaded the file."""
    validator: str = ""
    """In a group: the ETag or Last-Modified that the server has sent with the file."""
    error: str = ""
    """In a group: why the last try to get the file has failed. If `path` is empty, too, the folder has never had the file."""
    is_displaced: bool = False
    """In a group: whether another file occupies this one's name, so that its `path` is in `ORIGINALS`."""
    replaces: str = ""
    """In a group, while the file is being published: the fingerprint of the file that it overwrites."""
    written_by: str = ""
    """For a file that was inherited from a removed task: the id of the manifest that has published it.

    The file's extended attribute (`safe_paths.set_owner`) still has that id.
    """
    yields_to_older: bool = False
    """For a displaced file: whether its name is occupied by an older version, from this group or a removed one."""

    @property
    def is_hashed(self) -> bool:
        """Whether `digests` covers all blocks of the file."""
        return len(self.digests) // DIGEST_BYTES * BLOCK_BYTES >= self.size

    @property
    def is_small(self) -> bool:
        """Whether the file is one block with a known digest.

        Such a file is compared with its digest whenever it is read, deleted or replaced. So it needs no `WriteGuard`.
        """
        return self.size <= BLOCK_BYTES and self.is_hashed

    @property
    def entry_path(self) -> str:
        """In a group: the file's path in the listing, which is `name` without the group's folder."""
        return self.name.partition("/")[2]

    @property
    def usual_path(self) -> str:
        """The path at which the user looks for the file. It differs from `path` only if the file is displaced."""
        if self.is_displaced and ORIGINALS in self.path:
            return self.path.partition(f"{ORIGINALS}/")[2].partition("/")[2]
        return self.path

    def is_for(self, entry: Entry) -> bool:
        """Return whether the file was published here in the version that the entry asks for. It may be damaged by now."""
        return bool(self.path) and self.entry_path == entry.path and self.changed_at == entry.changed_at

    def has_entry_of(self, other: ManifestFile) -> bool:
        """Return whether both rows of a group are for the same version of the same entry."""
        return (self.name, self.changed_at) == (other.name, other.changed_at)

    def precedes(self, other: ManifestFile) -> bool:
        """Return whether this row is from an earlier download of the same entry of a group than `other`.

        If their bytes differ, the server has changed the file in between. The later download then counts, but
        a keeper's earlier one keeps its path until a user asks to replace it (`Naming.keeps_older`).
        """
        return bool(self.path and other.path) and self.has_entry_of(other) and self.attempt < other.attempt


NO_FILE = ManifestFile(name="", size=0, modified=0)
"""An empty row. It stands for a file that a manifest lacks, and is the template for one that is not on the disk yet."""


class NewFile(NamedTuple):
    """A file of a group that is ready to be published."""

    row: ManifestFile
    """The file's manifest row, without the fields that describe its place in a folder."""
    content: bytes | Path
    """The bytes of a file of at most one block, or the path of a synced file on the disk of its destination."""


class FileRow(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The manifest row of a group's file in one download folder, with the result of its check."""

    file: ManifestFile
    fault: str = ""
    """Why the file is not intact; empty if it is."""


class Trace(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a node has just written into its download folder. Another node that sees it shares that folder."""

    node: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-z]{1,64}\Z")]
    token: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{16}\Z")]
    """A random value, so that no earlier copy of the folder has the trace."""
    folder: str
    """The id of the download folder."""


class RowsRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request for `Rows` of the manifest of the group `task`. By default, it asks for `count` rows from number `first` on."""

    task: str
    first: Annotated[int, msgspec.Meta(ge=1, le=MAX_ENTRIES)] = 1
    count: Annotated[int, msgspec.Meta(ge=0, le=PAGE_ENTRIES)] = PAGE_ENTRIES
    after: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] | None = None
    """If set, ask instead for up to `count` rows that have changed since this `Rows.cursor`. The first cursor is 0."""
    proof_in: str = ""
    """If set, the node must have the download folder with this id, and hashes and checks the files before it answers."""
    measure: str = ""
    """If set, ask for no rows, but for the disk space that the files below this path take (`Rows.measured_bytes`).

    The path is relative to the download folder. The group need not exist yet.
    """
    size_of: str = ""
    """If set, ask for no rows, but for the size of the file at this path (`Rows.measured_bytes`)."""
    trace: Trace | None = None
    """If set, ask for no rows, but whether the node sees this trace (`Rows.has_trace`)."""


class Rows(msgspec.Struct, frozen=True):
    """The answer to a `RowsRequest`: rows of a group's manifest, by file number."""

    rows: dict[Annotated[int, msgspec.Meta(ge=1, le=MAX_ENTRIES)], FileRow]
    last: Annotated[int, msgspec.Meta(ge=0, le=MAX_ENTRIES)] = 0
    """The highest number in the manifest."""
    cursor: int = 0
    """The value for `RowsRequest.after` that continues after these rows."""
    running: dict[int, InventoryFile] = {}
    """For a request with a cursor: the files that aria2 is downloading, with their paths in the staging folder."""
    measured_bytes: int = 0
    """For a request with `measure`: the disk space that the files below that path take. With `size_of`: the size."""
    has_trace: bool | None = None
    """For a request with `trace`: whether the node sees it. Version 0.1.0 doesn't look, and leaves this out."""


class BatchRequest(msgspec.Struct, frozen=True):
    """A request for the contents of small files of a group. Only intact files of at most one block are sent."""

    task: str
    numbers: Annotated[
        list[Annotated[int, msgspec.Meta(ge=1, le=MAX_ENTRIES)]], msgspec.Meta(max_length=MAX_BATCH_FILES)
    ]


MAX_CHECKSUMS = 5_000
"""The most checksums in a `ContentRequest`, so that it fits into the body of a request."""


class ContentRequest(msgspec.Struct, frozen=True):
    """The question which of these checksums a node has, or is downloading."""

    checksums: Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_CHECKSUMS)]
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The bytes of the wanted content, if known. They decide how long the answer may take."""
    paths: Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_CHECKSUMS)] = ()
    """For each checksum: a path below the download folder at which the user's own file may have it; empty for none."""


class Holding(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A file that a node offers for a checksum: a row of a manifest, a blob in its cache of Hugging Face, or the user's own."""

    checksum: str
    size: Annotated[int, msgspec.Meta(ge=0, le=1 << 50)]
    fingerprint: str
    manifest: str = ""
    number: Annotated[int, msgspec.Meta(ge=1, le=MAX_ENTRIES)] = 1
    repository: str = ""
    """For a blob: the name of its repository's folder in the cache."""
    is_proved: bool = False
    """Whether a trusted download has verified the checksum, and the file is unchanged since."""
    is_public: bool = True
    """See `ManifestFile.is_public`."""
    changed_at: int = 0
    """See `ManifestFile.changed_at`."""
    path: str = ""
    """For the user's own file, which no manifest knows: its path below the download folder."""
    shown_path: str = ""
    """For a row of a manifest: the file's folder, and the name that the file is meant to have there."""


class Arriving(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A running download that wants the content with this checksum."""

    checksum: str
    task: str
    seq: int
    """See `Task.seq`."""
    uses_origin: bool
    """Whether the download has turned to its server for this content, and so waits for no other download."""
    servers: tuple[str, ...]
    """The servers of the download's links, as `origins_of` returns them."""
    progress: int
    """A number that changes while the task gets on."""


class ContentAnswer(msgspec.Struct, frozen=True):
    """The answer to a `ContentRequest`."""

    holdings: tuple[Holding, ...] = ()
    arriving: tuple[Arriving, ...] = ()


class Source(Protocol):
    """The place from which a transfer reads its files, by number. The methods raise `AriaClusterError`."""

    async def inventory(self) -> Inventory:
        """Return the files and byte ranges that the source has now."""

    async def read(self, number: int, offset: int, length: int) -> bytes:
        """Return bytes of a file from `offset` on: at least one, and up to `length`."""

    async def digests(self, number: int, first: int) -> bytes:
        """Return the digests of one or more blocks of a complete file, from the block `first` on."""

    def distrust(self) -> None:
        """Tell the source that a block has arrived damaged, so that it checks its blocks or uses another sender if it can."""


class Incoming(Protocol):
    """The place to which a transfer writes its files, by number. The methods raise `Unavailable` if the disk fails."""

    async def prepare(self, files: Mapping[int, InventoryFile]) -> dict[int, Arrived]:
        """Create the files that are missing, and return what each has. Raises `Unavailable` if they won't fit.

        A file is emptied if a running download offers another generation of it.
        """

    async def write(self, number: int, offset: int, data: bytes) -> None:
        """Write bytes that a file lacks."""

    async def read(self, number: int, offset: int, length: int) -> bytes:
        """Return written bytes of a file from `offset` on: at least one, and up to `length`."""

    def clone(self, number: int, descriptor: int) -> None:
        """Create a file as a reflink of this open file, if it is missing and the disk can do that. Blocking; never raises."""

    async def digest(self, number: int, size: int, block: int) -> bytes:
        """Return the digest of a block, as if the file were filled up to `size` with zeros."""

    async def sync(self, number: int, unneeded_bytes: int) -> None:
        """Sync an unfinished file, and free the memory that caches its first `unneeded_bytes`.

        Otherwise a large copy would push all other files out of the system's cache.
        """

    async def list_pieces(self, number: int, arrived: Arrived, generation: Generation | None) -> None:
        """Sync a followed file, and then record what has `arrived` of it, because its length doesn't show that."""

    async def truncate(self, number: int, length: int) -> None:
        """Cut a file to this length. It no longer counts as followed then."""

    async def finish(self, files: Mapping[int, InventoryFile]) -> None:
        """Give the files their sizes and times, and sync them."""


class StagedFile(NamedTuple):
    """A file of a complete download that is still in its staging folder."""

    path: str
    """Where the file is now, relative to the task's data folder."""
    name: str
    """The relative path that the file is meant to have once it is published."""
    is_from_home: bool = False
    """See `ManifestFile.is_from_home`."""
    content_id: str = ""
    """See `ManifestFile.content_id`."""
    home_note: str = ""
    """See `ManifestFile.home_note`."""


class PublishRequest(NamedTuple):
    """A complete download to publish, see `DownloadStorage.publish_all`."""

    task_id: str
    attempt: int
    dir: str
    content_hash: int | None = None
    """A hash of what was requested, which reveals if the task was edited since. See `StagingFolder.content_hash`."""
    name: str = ""
    """The name that the user has chosen for a download that is one file."""
    files: tuple[StagedFile, ...] = ()
    """The files to publish. If empty, those that an earlier request has recorded, or else all in the data folder."""
    checksum: str | None = None
    """The task's checksum, which the file has passed."""
    files_hash: int = 0
    """A hash of the task's fields that say which files it must have, and where. See `Complete`."""
    naming: Naming = Naming()
    is_public: bool = False
    """See `ManifestFile.is_public`."""
    digests: Mapping[int, bytes] = {}
    """For a single file: the digests of the blocks that were hashed while it arrived, by their numbers."""
    refused: RefusedFile | None = None
    """Only for `DownloadStorage.mark_complete`; see `StagingFolder.refused`."""


class DownloadStorage(Protocol):
    """The download folder of this node, with a staging folder for each task in which its download runs.

    The methods raise `Unavailable` with the reason if the disk fails.
    """

    root: Path

    async def list_staging(self) -> dict[str, StagingFolder]:
        """Return all staging folders by task id, with the receipt of those that were published."""

    async def adopt_staging(self, nodes: Sequence[str]) -> None:
        """Take over the staging folders of these former node ids. If this node already has one for a task, that one stays."""

    async def restore_staging(self, tasks: Sequence[Task]) -> None:
        """Create an empty staging folder for each of these tasks whose current attempt has published its files here.

        `list_staging` then has the receipt again. Folders that still exist stay as they are.
        """

    async def open(self, task_id: str, *, discard_existing: bool, dir: str = "") -> Path:
        """Create the staging folder of a task if it is missing, and return the folder in it that aria2 writes to.

        `discard_existing` empties it. Partial files without a control file are deleted, because aria2 would resume them
        wrongly. A new one is created on the disk of the task's destination `dir`.
        """

    async def open_all(self, requests: Sequence[OpenRequest]) -> list[Path | Unavailable]:
        """Call `open` for many tasks; return each result or error, in order."""

    async def partial_source(self, task_id: str) -> Source | None:
        """Return a `Source` for a partial download with aria2's control files, or None if nothing can be resumed.

        The files that this node has followed are offered instead if they have more bytes. Nothing may write to the files while
        the source is in use.
        """

    async def adopt_followed(self, task_id: str, number: int = 1, name: str = "") -> int:
        """Make the bytes that this node has followed of a file its partial download, unless it has a larger one.

        Return how many bytes were adopted. The staging folder must have been opened, and for a group the folder `name` in it.
        """

    async def open_file(self, task_id: str, name: str, *, discard_existing: bool) -> Path:
        """Create and return the folder `name` in which aria2 downloads one file of a group, as `open` does for a task.

        It is inside the task's staging folder, which must have been opened.
        """

    async def finish_file(self, task_id: str, name: str, path: str | None) -> Path | None:
        """Sync a completely downloaded file of a group, keep it for later attempts, and return its new path.

        `path` is relative to the folder from `open_file`. If it is None, return the file that an earlier attempt has kept,
        or None.
        """

    async def completed_bytes(self, task_id: str) -> int:
        """Return how many bytes of a partial download can be resumed. Nothing may write to it meanwhile."""

    async def current_file_name(self, task_id: str) -> str | None:
        """Return the name of the partial file. None if there are several files or folders, or if it belongs to a torrent."""

    async def begin_receiving(self, task_id: str, dir: str = "") -> Incoming:
        """Empty the staging folder, and return the place for files from another node. `dir` is as for `open`."""

    async def finish_receiving(self, task_id: str, inventory: Inventory, checksum: str | None = None) -> None:
        """Move the received files to their paths in the data folder, control files last.

        `checksum` (`TYPE=DIGEST`) is verified for a single file. Raises `InvalidInput` if a path leads out of the folder.
        """

    async def mark_complete(self, request: PublishRequest) -> None:
        """Flush a download to the disk, and record the request's `content_hash` or `refused` with it."""

    async def checksum_of(self, task_id: str, checksum: str) -> str:
        """Return the checksum that the task's complete file has, of the same type as `checksum`. This may take long."""

    async def sync(self, request: PublishRequest) -> None:
        """Prepare a download for publishing: record that it is complete, and flush it to the disk.

        If its `dir` is on another disk by now, it is copied there. This may take long, but blocks no other task. It is
        optional before `publish_all`, unless the download overwrites files: it also checks the files that are in the way.
        An unknown task is ignored.
        """

    async def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        """Move the files of each task to its `dir` in the download folder, and return a receipt or an error for each task.

        See `Naming` for conflicts. The call is safe to repeat after a crash, and many tasks in one call need fewer disk
        syncs.

        If the disk fails, the complete files stay and can be published later. Nothing is published if the disk has lost
        data. If another attempt has published files, and the staging folder was not opened or discarded since, the receipt
        is that attempt's.
        """

    async def borrow(self, request: PublishRequest, files: Sequence[ManifestFile]) -> None:
        """Record files that are in the request's `dir` already as the task's published ones, in place of its download.

        `files` have their `name`, `size` and `fingerprint`. Raises `Conflict` if one has changed, or belongs to another task.
        """

    async def is_intact(self, task_id: str) -> bool:
        """Return whether all published files of a task are still there and unchanged. False if none were published."""

    async def begin_view(self, request: PublishRequest) -> None:
        """Link the files of a torrent that is about to be published into its view (`Views.begin`). This never fails."""

    async def discard_all(self, task_ids: Sequence[str]) -> list[Unavailable | None]:
        """Delete the staging folders of tasks, and return None or an error for each.

        Published files stay, because they belong to the user. Unknown tasks are ignored.
        """

    async def problem(self, *, after_error: bool = False) -> str:
        """Return why this node cannot download now (disk not mounted, folder not writable …), empty if it can.

        With `after_error`, also try to write. That is not done all the time, because it would keep the disk from spinning
        down.
        """
