"""The listing of a group: its files, numbered from 1 and stored in pages."""

from itertools import accumulate

import msgspec

PAGE_ENTRIES = 10_000
"""Entries in each page but the last. A page is the most that a node holds of a listing at a time."""

MAX_PAGES = 200
"""Their digests must fit into the task."""

MAX_ENTRIES = MAX_PAGES * PAGE_ENTRIES

REST = "..."
"""In patterns, `PATH/...` stands for whatever a listing couldn't read at this path."""


class Entry(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A file in a listing. It keeps its number for as long as the group exists."""

    path: str
    """Relative to the group's folder."""
    url: str
    """The link of a folder's file is stored without a login, because it gets the current one of the group."""
    size: int | None = None
    """In bytes; None if unknown."""
    checksum: str | None = None
    """As in `TaskSpec`."""
    version: str = ""
    """A date or ETag that changes with the file; empty if there is none."""
    is_renamed: bool = False
    """The server has it under another path."""
    changed_at: int = 0
    """The `listed_at` of the sync that has asked for this version. A file that was downloaded for another one is replaced."""
    is_dropped: bool = False
    """The file is no longer part of the group. It is not downloaded, and not deleted either."""
    mirrors: tuple[str, ...] = ()
    """In a named list: further links to the same file."""
    headers: tuple[str, ...] = ()
    """In a named list: those of the request that has added the link. Later links may lead anywhere, and must not get them."""
    options: dict[str, str] = {}
    """Like `headers`."""


class SkippedEntry(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A file or folder that is missing from a listing, or a folder of which a part is."""

    path: str
    """Relative to the group's folder; empty for that folder itself."""
    reason: str
    """A message."""
    is_blocking: bool = False
    """Files may be missing because of it, and the user has not accepted that."""

    @property
    def rest(self) -> str:
        """The path that an `exclude` pattern must match to accept the entry."""
        return f"{self.path}/{REST}" if self.path else REST


class Skipped(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The skipped entries of one listing. Its group doesn't complete while one of them is blocking."""

    count: int = 0
    blocking_count: int = 0
    first: tuple[SkippedEntry, ...] = ()
    """Some of them, beginning with the blocking ones."""

    def within(self, max_bytes: int) -> "Skipped":
        """Return the same totals with only as many entries as fit."""
        totals = accumulate(len(msgspec.json.encode(entry)) for entry in self.first)
        return msgspec.structs.replace(self, first=self.first[: sum(total <= max_bytes for total in totals)])


class StoredListing(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A listing in the replicated state: the digests of its pages, and totals that leave out dropped entries."""

    pages: tuple[str, ...] = ()
    """The digests of the documents with its entries."""
    file_count: int = 0
    total_bytes: int = 0
    unsized_count: int = 0
    """Files whose size `total_bytes` lacks."""
    file_type: str = "other"
    """The type of its largest file; one of `FILE_TYPES`."""
    listed_at: int = 0
    """When it was made, in ms since the epoch. Each new listing of a group has a later time."""
    replaced_at: int = 0
    """The `listed_at` of the latest sync that has asked for another version of a file."""
    has_secrets: bool = False
    """Its entries contain logins, tokens or secret headers, which a new proxy could read."""
    replace_asked_at: int = 0
    """The `listed_at` of the latest request with `replace`; see `Naming.replace_asked_at`."""
    skipped: Skipped = Skipped()
    """The entries of the source that it lacks."""


def numbers_of_page(index: int) -> range:
    """Return the numbers that the files of a page can have. The first page has the index 0."""
    return range(index * PAGE_ENTRIES + 1, (index + 1) * PAGE_ENTRIES + 1)
