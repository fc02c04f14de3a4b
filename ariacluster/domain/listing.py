"""The listing of a group: its files, numbered from 1 and stored in pages."""

from collections.abc import Mapping
from itertools import accumulate

import msgspec

PAGE_ENTRIES = 10_000
"""The number of entries in each page of a listing but the last. A node holds at most one page in memory at a time."""

MAX_PAGES = 200
"""The most pages of a listing, because the digests of all pages must fit into the task."""

MAX_ENTRIES = MAX_PAGES * PAGE_ENTRIES

REST = "..."
"""The name that stands, in a pattern such as `PATH/...`, for whatever a listing couldn't read at that path."""


class Entry(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A file in a listing. It keeps its number for as long as the group exists."""

    path: str
    """The path relative to the group's folder."""
    url: str
    """The file's link. In a folder, it is stored without a login, because the file gets the group's current one."""
    size: int | None = None
    """The size in bytes; None if unknown."""
    checksum: str | None = None
    """The expected checksum as `KIND=DIGEST`, if the source has one."""
    version: str = ""
    """A date or ETag that changes with the file; empty if there is none."""
    is_renamed: bool = False
    """Whether the server has the file under another path than `path`."""
    changed_at: int = 0
    """When a sync asked for this version of the file, as that sync's `listed_at` (ms since the epoch).

    A copy that was downloaded for another version is replaced.
    """
    is_dropped: bool = False
    """Whether the file is no longer part of the group. It is then not downloaded, but keepers that have it don't delete it."""
    is_superseded: bool = False
    """For a dropped entry of a model: whether the model's commit lacks the file. Keepers move it out of the model's folder."""
    is_moved_away: bool = False
    """For a dropped entry: whether a user has moved or deleted its file. See `file_locations.accepts_moved_files`."""
    earlier: tuple[int, str] | None = None
    """In a model: the size and checksum before the file's last update, by which a keeper recognizes a user's own copy."""
    mirrors: tuple[str, ...] = ()
    """In a named list: further links to the same file."""
    headers: tuple[str, ...] = ()
    """In a named list: the HTTP headers of the request that has added this link.

    They are stored per file, because links that are added later may lead anywhere, and must not get them.
    """
    options: dict[str, str] = {}
    """In a named list: the aria2 options of the request that has added this link, stored per file like `headers`."""

    def has_content_of(self, other: Entry) -> bool:
        """For files of a model: return whether the hub has listed both with the same size and digest.

        A gated repository may hide its digests from one of the two listings. Then only the same path at the same commit counts.
        """
        if self.size != other.size:
            return False
        if self.checksum and other.checksum:
            return self.checksum == other.checksum
        if self.version and other.version:
            return self.version == other.version
        return self.url == other.url


class SkippedEntry(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A file or folder that a listing has left out, or a folder that it could read only in part."""

    path: str
    """The path relative to the group's folder; empty for that folder itself."""
    reason: str
    """A message that says why the entry was skipped."""
    is_blocking: bool = False
    """Whether files may be missing because of this entry, and the user has not accepted that."""

    @property
    def rest(self) -> str:
        """The path `PATH/...` that stands for the unread files. The user accepts their absence by excluding this path."""
        return f"{self.path}/{REST}" if self.path else REST


class Skipped(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The skipped entries of one listing. Its group doesn't complete while one of them is blocking."""

    count: int = 0
    blocking_count: int = 0
    first: tuple[SkippedEntry, ...] = ()
    """The first few skipped entries, beginning with the blocking ones."""

    def within(self, max_bytes: int) -> Skipped:
        """Return the same totals with only as many entries as fit into `max_bytes` of JSON."""
        totals = accumulate(len(msgspec.json.encode(entry)) for entry in self.first)
        return msgspec.structs.replace(self, first=self.first[: sum(total <= max_bytes for total in totals)])


class StoredListing(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A listing in the replicated state: the digests of its pages, and totals that leave out dropped entries."""

    pages: tuple[str, ...] = ()
    """The digests of the stored documents that hold the entries, in order."""
    file_count: int = 0
    total_bytes: int = 0
    unsized_count: int = 0
    """The number of files whose size is unknown, and so is missing from `total_bytes`."""
    file_type: str = "other"
    """The type of the largest file; one of `FILE_TYPES`."""
    listed_at: int = 0
    """When the listing was made, in ms since the epoch. Each new listing of a group has a later time."""
    replaced_at: int = 0
    """The `listed_at` of the latest sync that has asked for another version of a file."""
    has_secrets: bool = False
    """Whether the entries contain logins, tokens or secret headers, which a new proxy could read."""
    replace_asked_at: int = 0
    """When a user last asked to replace changed files, as that sync's `listed_at`; see `Naming.replace_asked_at`."""
    may_move_users_files: bool = msgspec.field(default=False, name="is_replace_trusted")
    """Whether that request came from an owner or `admin`; see `Naming.may_move_users_files`."""
    skipped: Skipped = Skipped()
    """The files and folders of the source that the listing has left out."""


def wanted_versions(entries: Mapping[int, Entry]) -> dict[int, int]:
    """Return the `changed_at` of the entries that are still part of their group, by number."""
    return {number: entry.changed_at for number, entry in entries.items() if not entry.is_dropped}


def numbers_of_page(index: int) -> range:
    """Return the numbers that the files of a page can have. The first page has the index 0."""
    return range(index * PAGE_ENTRIES + 1, (index + 1) * PAGE_ENTRIES + 1)
