"""The interface of the download folder, and the values that it takes and returns."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, NamedTuple, Protocol

import msgspec

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.listing import MAX_ENTRIES, PAGE_ENTRIES, Entry
from ariacluster.domain.name_conflicts import Naming
from ariacluster.domain.task import Result

Reserve = Callable[[int, bool], Awaitable[None]]
"""Reserves disk space for a download. Gets the bytes that its files take at least, and whether the server has announced
them. Raises `Unavailable` if they don't fit."""

BLOCK_BYTES, DIGEST_BYTES = 4 << 20, 32
"""Each block of a file has its own SHA-256."""

ORIGINALS = ".ariacluster-originals"
"""If another file has the name of a group's file, that one waits in `ORIGINALS/TASK/PATH` on the same disk. Other nodes can
get it from there."""

MAX_BATCH_FILES, MAX_BATCH_BYTES = 1_000, 4 * BLOCK_BYTES
"""Limits of a batch of small files, which is kept in memory."""


class Receipt(msgspec.Struct, frozen=True, kw_only=True):
    """What a download's manifest says about it. After a crash between publishing and the commit of `Complete`, the node
    reports the files from it and does not download them again. `paths`: those of `result.files` in the folder `folder`.
    `files_hash`: that of its `PublishRequest`."""

    attempt: int
    result: Result
    folder: str = ""
    paths: tuple[str, ...] = ()
    files_hash: int = 0


class StagingFolder(NamedTuple):
    """A task's staging folder on this node.

    `is_rejected`: the receipt cannot complete the task, because the cluster refused it or the published files have
    changed. `content_hash`: set while the download is complete but not published. It identifies what was requested
    (`reconcile.content_hash`), so that the files are not published if the task has been edited since.
    """

    receipt: Receipt | None
    is_rejected: bool = False
    content_hash: int | None = None


class OpenRequest(NamedTuple):
    """The staging folder to open, see `DownloadStorage.open`."""

    task_id: str
    discard_existing: bool


class ListedFile(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A file to transfer: its relative path, its size, and the segments (offset, length) that the source has. `modified`: ns
    since the epoch, 0 if it doesn't matter. `digests`: of its first blocks, as far as they are known. `fingerprint`:
    of a finished file on the sender's disk."""

    path: str
    size: int
    segments: tuple[tuple[int, int], ...]
    modified: int = 0
    digests: bytes = b""
    fingerprint: str = ""

    @property
    def length(self) -> int:
        """Bytes to transfer."""
        return sum(length for _, length in self.segments)


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a transfer, numbered from `first`. Unless it `is_complete`, they are still being downloaded."""

    files: tuple[ListedFile, ...]
    is_complete: bool = True
    first: int = 1

    @property
    def length(self) -> int:
        """Bytes to transfer."""
        return sum(file.length for file in self.files)


class ManifestFile(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A finished file. `name`: its own path below the task's `dir`. `size` in bytes, `modified` in ns since the epoch.
    `digests`: the SHA-256 of each block that has been hashed so far, as in Syncthing. `checksum`: the user's, as
    `TYPE=DIGEST`; it stands in for them until then.

    The other fields describe it in this folder. `path`: below the download folder. `claim`: when it got that path; the latest
    claim owns a path, and 0 owns none. `fingerprint` and `mismatch`: the file's status when it was last found intact, and
    changed. `is_doubted`: its fingerprint changed before it was hashed, so the digests may be those of an edited file.
    `is_borrowed`: it was there already, so it is never deleted. If it is another manifest's, both have the same claim.
    """

    name: str
    size: int
    modified: int
    digests: bytes = b""
    checksum: str = ""
    path: str = ""
    claim: int = 0
    fingerprint: str = ""
    mismatch: str = ""
    is_doubted: bool = False
    is_borrowed: bool = False
    changed_at: int = 0
    """In a group: the `Entry.changed_at` for which it was downloaded."""
    attempt: int = 0
    """In a group: the attempt that has downloaded it."""
    validator: str = ""
    """In a group: the ETag or Last-Modified of its response."""
    error: str = ""
    """In a group: why the last try to get it has failed. Without a `path`, the folder has never had the file."""
    is_displaced: bool = False
    """In a group: another file has its name, so its `path` is in `ORIGINALS`."""
    replaces: str = ""
    """In a group, while it is being published: the fingerprint of the file that it overwrites."""
    written_by: str = ""
    """For an inherited file: the id of the manifest that has published it, which its extended attribute still names."""
    yields_to_older: bool = False
    """It is displaced by an older version that the group has inherited."""

    @property
    def is_hashed(self) -> bool:
        return len(self.digests) // DIGEST_BYTES * BLOCK_BYTES >= self.size

    @property
    def entry_path(self) -> str:
        """In a group: its path in the listing, which is its name without the group's folder."""
        return self.name.partition("/")[2]

    @property
    def usual_path(self) -> str:
        """The path at which the user looks for it, even if it is displaced."""
        if self.is_displaced and ORIGINALS in self.path:
            return self.path.partition(f"{ORIGINALS}/")[2].partition("/")[2]
        return self.path

    def is_for(self, entry: Entry) -> bool:
        """Return whether it was published here in the version that the entry asks for. It may have been damaged since."""
        return bool(self.path) and self.entry_path == entry.path and self.changed_at == entry.changed_at

    def has_entry_of(self, other: "ManifestFile") -> bool:
        """Return whether both rows of a group are for the same version of the same entry."""
        return (self.name, self.changed_at) == (other.name, other.changed_at)

    def precedes(self, other: "ManifestFile") -> bool:
        """Return whether this is an earlier download for the same entry of a group. If its bytes differ, the server has changed
        the file in between. Nobody has asked to replace it, so a keeper's earlier download is the one that counts."""
        return bool(self.path and other.path) and self.has_entry_of(other) and self.attempt < other.attempt


class NewFile(NamedTuple):
    """A file of a group that is ready to be published."""

    row: ManifestFile
    """Without the fields that describe it in a folder."""
    content: bytes | Path
    """At most one block, or a synced file on the disk of its destination."""


class FileRow(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A file of a group in one download folder."""

    file: ManifestFile
    fault: str = ""
    """Why the file is not intact; empty if it is."""


class RowsRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Asks for `Rows` of the group `task`."""

    task: str
    first: Annotated[int, msgspec.Meta(ge=1, le=MAX_ENTRIES)] = 1
    count: Annotated[int, msgspec.Meta(ge=0, le=PAGE_ENTRIES)] = PAGE_ENTRIES
    after: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] | None = None
    """Instead of the numbers from `first` on, return up to `count` rows that have changed after this `Rows.cursor`."""
    proof_in: str = ""
    """The id of the folder that must answer, after it has hashed and checked the files."""
    measure: str = ""
    """Instead of rows, return the bytes in the folder with this path. The group need not exist yet."""


class Rows(msgspec.Struct, frozen=True):
    """Rows of a group's manifest."""

    rows: dict[Annotated[int, msgspec.Meta(ge=1, le=MAX_ENTRIES)], FileRow]
    last: Annotated[int, msgspec.Meta(ge=0, le=MAX_ENTRIES)] = 0
    """The highest number in the manifest."""
    cursor: int = 0
    running: dict[int, ListedFile] = {}
    """For a request with a cursor: the files that aria2 is downloading, with their paths in the staging folder."""
    measured_bytes: int = 0
    """See `RowsRequest.measure`."""


class BatchRequest(msgspec.Struct, frozen=True):
    """Asks for the bytes of those of these files of a group that are intact and have at most one block."""

    task: str
    numbers: Annotated[
        list[Annotated[int, msgspec.Meta(ge=1, le=MAX_ENTRIES)]], msgspec.Meta(max_length=MAX_BATCH_FILES)
    ]


class Source(Protocol):
    """Where a transfer gets its files. Raises an `AriaClusterError` if it can't."""

    async def listing(self) -> Listing:
        """Return what the source has now."""

    async def read(self, number: int, offset: int, length: int) -> bytes:
        """Return the first bytes of the range, at least one."""

    async def digests(self, number: int, first: int) -> bytes:
        """Return the digests of one or more blocks of a complete file, from the block `first` on."""

    def distrust(self) -> None:
        """Note that a block has arrived damaged, and ask somebody else for it if possible."""


class Incoming(Protocol):
    """Where a transfer puts its files, by number. Raises `Unavailable` if the disk fails."""

    async def prepare(self, files: Mapping[int, ListedFile]) -> dict[int, int]:
        """Create the files that are missing, and return the length of each. `Unavailable` if the rest has no room."""

    async def write(self, number: int, offset: int, data: bytes) -> None:
        """Write bytes at or beyond the end of a file."""

    async def read(self, number: int, offset: int, length: int) -> bytes:
        """Return the first bytes of the range, at least one."""

    async def digest(self, number: int, size: int, block: int) -> bytes:
        """Return the digest of a block, as if the file were filled up to `size` with zeros."""

    async def truncate(self, number: int, length: int) -> None:
        """Cut a file to this length."""

    async def finish(self, files: Mapping[int, ListedFile]) -> None:
        """Give the files their sizes and times, and sync them."""


class StagedFile(NamedTuple):
    """A file of a complete download: its `path` in the task's data folder, and the relative path that is its own `name`."""

    path: str
    name: str


class PublishRequest(NamedTuple):
    """A completed download to publish, see `DownloadStorage.publish_all`. `content_hash`: see `StagingFolder`.
    `seeding`: aria2 still reads the files, so they must stay in the staging folder, too. `name`: the name that the user has
    chosen for a download that is one file. `files`: empty for those of an earlier request. `checksum`: the task's, which aria2
    has verified. `files_hash`: see `Complete`."""

    task_id: str
    attempt: int
    dir: str
    content_hash: int | None = None
    seeding: bool = False
    name: str = ""
    files: tuple[StagedFile, ...] = ()
    checksum: str | None = None
    files_hash: int = 0
    naming: Naming = Naming()


class DownloadStorage(Protocol):
    """The download folder of this node, with a staging folder for each task. Raises `Unavailable` with the reason if the disk
    fails."""

    root: Path

    async def list_staging(self) -> dict[str, StagingFolder]:
        """Return all staging folders by task id, with the receipt of those that were published."""

    async def adopt_staging(self, nodes: Sequence[str]) -> None:
        """Make the staging folders of these former nodes this node's. Where both have one for a task, its own stays."""

    async def open(self, task_id: str, *, discard_existing: bool) -> Path:
        """Create the staging folder of a task if it is missing, and return it. `discard_existing` empties it. Partial files
        without a control file are deleted: aria2 would resume them wrongly."""

    async def open_all(self, requests: Sequence[OpenRequest]) -> list[Path | Unavailable]:
        """Call `open` for many tasks; return each result or error, in order."""

    async def partial_source(self, task_id: str) -> Source | None:
        """Return the files of a partial download with aria2's control files, None if nothing can be resumed. Nothing may write
        to them meanwhile."""

    async def open_file(self, task_id: str, name: str, *, discard_existing: bool) -> Path:
        """Like `open`, for the folder in which aria2 downloads one file of a group. It is below the task's, which is open."""

    async def finish_file(self, task_id: str, name: str, path: str | None) -> Path | None:
        """Sync the complete download `path` in the folder of `open_file`, and keep it for later attempts. Return where it is
        now. Without `path`, return the one that an earlier attempt has kept, if any."""

    async def completed_bytes(self, task_id: str) -> int:
        """Return how many bytes of a partial download can be resumed. Nothing may write to it meanwhile."""

    async def current_file_name(self, task_id: str) -> str | None:
        """Return the name of the partial file. None if there are several files or folders, or if it belongs to a torrent."""

    async def begin_receiving(self, task_id: str) -> Incoming:
        """Empty the staging folder, and return the place for files from another node."""

    async def finish_receiving(self, task_id: str, listing: Listing, checksum: str | None = None) -> None:
        """Move the received files to their paths in the data folder, control files last. `InvalidInput` if a path leads out of
        it. `checksum`: of a single file, as `TYPE=DIGEST`."""

    async def sync(self, request: PublishRequest) -> None:
        """Prepare to publish: record that the download is complete, sync it to the disk, and copy it to the disk of its
        `dir` if that is another one. May take long, and blocks nothing else. Optional before `publish_all`, unless that
        overwrites: it also checks the files that are in the way. Unknown id: no-op."""

    async def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        """Move the files of each task to its `dir` in the download folder. See `Naming` for conflicts. Safe to repeat after a
        crash. Many tasks in one call need fewer disk syncs.

        Returns for each the receipt, or `Unavailable` if the disk failed; complete files stay and can be published later.
        Publishes nothing if the disk lost data. If another attempt has published files, and the folder was not opened or
        discarded since, the receipt is that attempt's.
        """

    async def is_intact(self, task_id: str) -> bool:
        """Return whether all published files of a task are still there and unchanged. False if none were published."""

    async def seed_folder(self, task_id: str) -> Path | None:
        """Return the folder with the files that were published with `seeding`. None if one of them has changed, or the user has
        deleted all."""

    async def discard_all(self, task_ids: Sequence[str]) -> list[Unavailable | None]:
        """Delete the staging folders of tasks. Published files stay: they belong to the user. Unknown id: no-op. Returns
        None or `Unavailable` for each."""

    async def problem(self, *, after_error: bool = False) -> str:
        """Return why this node cannot download now (disk not mounted, folder not writable …), empty if it can.

        `after_error`: also try to write. That is not done all the time, because it would keep the disk from spinning down.
        """
