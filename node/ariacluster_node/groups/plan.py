"""The changes that a request makes to a group, before any of them is committed."""

from dataclasses import dataclass, field
from tempfile import SpooledTemporaryFile

import msgspec
from msgspec.structs import replace

from ariacluster.credential_detection import redact_url, secret_fields
from ariacluster.domain import path_patterns
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_types import type_of
from ariacluster.domain.listing import MAX_ENTRIES, PAGE_ENTRIES, Entry, Skipped, SkippedEntry, StoredListing
from ariacluster.domain.name_conflicts import superseded_folder
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster.protocol.groups import MAX_NAMED_PATHS, MAX_NAMED_SKIPPED, Changes, Paths
from ariacluster.protocol.requests import TaskPatch
from ariacluster.protocol.task_resources import SkippedResource
from ariacluster_node.groups.preview import Tree
from ariacluster_node.sources.interface import Listing
from ariacluster_node.state.duplicates import normalize_url
from ariacluster_node.tasks.listings import Listings

SPOOLED_BYTES = 1 << 20
"""The changed pages of a draft listing stay in memory up to this many bytes, and go to a temporary file beyond that."""

MAX_STORED_SKIPPED_BYTES = 3_000
"""Maximum bytes of the skipped entries that a task names. Every node keeps them in memory."""


@dataclass
class Tally:
    """Counts files and their bytes, and keeps the first few paths to show them to the user."""

    count: int = 0
    total_bytes: int = 0
    unsized_count: int = 0
    """The number of files whose size is unknown, and therefore missing from `total_bytes`."""
    first_paths: list[str] = field(default_factory=list)

    def add(self, entry: Entry) -> None:
        """Count the entry's file."""
        self.count += 1
        self.total_bytes += entry.size or 0
        self.unsized_count += entry.size is None
        if self.count <= MAX_NAMED_PATHS:
            self.first_paths.append(entry.path)

    def paths(self) -> Paths:
        """Return the counts and the first paths in the form of the API."""
        return Paths(count=self.count, total_bytes=self.total_bytes, paths=sorted(self.first_paths))


class SkippedTally:
    """Counts the entries of a source that can't be read or saved, and keeps the first few."""

    def __init__(self) -> None:
        self._count = self._blocking_count = 0
        self._blocking: list[SkippedEntry] = []
        self._others: list[SkippedEntry] = []

    def add(self, entry: SkippedEntry) -> None:
        """Count a skipped entry."""
        self._count += 1
        self._blocking_count += entry.is_blocking
        kept = self._blocking if entry.is_blocking else self._others
        if len(kept) < MAX_NAMED_SKIPPED:
            kept.append(entry)

    def result(self) -> Skipped:
        """Return the counts and the first entries. Entries that keep the group from completing come first."""
        first = (*self._blocking, *self._others)[:MAX_NAMED_SKIPPED]
        return Skipped(count=self._count, blocking_count=self._blocking_count, first=first)

    def for_log(self) -> Skipped:
        """Return `result`, shortened so that it can be stored in the task."""
        return self.result().within(MAX_STORED_SKIPPED_BYTES)


class Draft:
    """The next listing of a group, while it is being built.

    Its changed pages wait in a temporary file until the request is known to be valid.
    """

    def __init__(self, old: StoredListing, now: int) -> None:
        self.old = old
        self.listed_at = max(now, old.listed_at + 1)
        self.files = Tally()
        """Counts the entries that are not dropped."""
        self.replace_asked_at = old.replace_asked_at
        self.may_move_users_files = old.may_move_users_files
        self.skipped = SkippedTally()
        self._replaced_at = old.replaced_at
        self._has_secrets = False
        self._largest = (0, "")
        """The size and the path of the largest file so far, which decides the group's file type."""
        self._entry_count = 0
        self._page: list[Entry] = []
        self._is_page_changed = False
        self._file = SpooledTemporaryFile(SPOOLED_BYTES)  # noqa: SIM115 (see `close`)
        self._changed_pages: dict[int, int] = {}
        """The length in bytes of each changed page in the temporary file, by page index."""

    def append(self, entry: Entry, *, is_changed: bool, is_new: bool = False) -> None:
        """Add an entry, which gets the next file number, beginning with 1. Raises `ListingFailed`.

        `is_changed` tells that the old listing has no identical entry at this number, so that the page must be stored again.
        `is_new` tells that the group has never had the file.
        """
        if self._entry_count == MAX_ENTRIES:
            raise ListingFailed("listing.too_many", most=MAX_ENTRIES)
        if len(self._page) == PAGE_ENTRIES:
            self._end_page()
        self._page.append(entry)
        self._entry_count += 1
        self._is_page_changed |= is_changed
        if entry.changed_at == self.listed_at and not is_new:
            self._replaced_at = self.listed_at
        self._has_secrets = self._has_secrets or has_secrets(entry)
        if not entry.is_dropped:
            self.files.add(entry)
            self._largest = max(self._largest, (entry.size or 0, entry.path))

    def append_new(self, entry: Entry) -> None:
        """Add the entry of a file that the group has never had.

        In an existing group, the entry gets this listing's time as its version. A node without a leader may have added
        another version of the same file, and the two must not look alike when the listings are merged.
        """
        self.append(
            replace(entry, changed_at=self.listed_at) if self.old.pages else entry, is_changed=True, is_new=True
        )

    def _end_page(self) -> None:
        if self._is_page_changed:
            try:
                size = self._file.write(msgspec.msgpack.encode(self._page))
            except OSError as error:
                raise ListingFailed("listing.no_room", error=error.strerror) from None
            self._changed_pages[(self._entry_count - 1) // PAGE_ENTRIES] = size
        self._page, self._is_page_changed = [], False

    async def store(self, listings: Listings) -> StoredListing:
        """Store the pages that have changed, and return the listing. Raises `NoQuorum`."""
        self._end_page()
        self._file.seek(0)
        digests = dict(enumerate(self.old.pages))
        for index, size in self._changed_pages.items():
            digests[index] = await listings.store_page(msgspec.msgpack.decode(self._file.read(size), type=list[Entry]))
        return StoredListing(
            pages=tuple(digests.values()),
            file_count=self.files.count,
            total_bytes=min(self.files.total_bytes, 2**62),  # The log has integers of 64 bits.
            unsized_count=self.files.unsized_count,
            file_type=type_of(self._largest[1]),
            listed_at=self.listed_at,
            replaced_at=self._replaced_at,
            has_secrets=self._has_secrets,
            replace_asked_at=self.replace_asked_at,
            may_move_users_files=self.may_move_users_files,
            skipped=self.skipped.for_log(),
        )

    def close(self) -> None:
        """Delete the temporary file."""
        self._file.close()


def has_secrets(entry: Entry) -> bool:
    """Return whether the entry's links, headers or options contain a password, a token or another secret."""
    if not (entry.headers or entry.options or entry.mirrors):
        return redact_url(entry.url) != entry.url
    request = TaskSpec(urls=(entry.url, *entry.mirrors), headers=entry.headers, options=entry.options)
    return bool(secret_fields(request))


@dataclass(kw_only=True)
class Plan:
    """The changes that one request makes to a new or existing group.

    The tallies and counts without a description have the same meaning as in `Changes`.
    """

    id: str
    known: Task | None
    """The existing group that the request synchronizes; None if the request adds a new group."""
    spec: TaskSpec
    """The spec that the group will have, with decrypted secrets. Its listing is not final until `draft` is stored."""
    draft: Draft
    target: str | None = None
    """The nodes that the request wants as keepers, as in `deliver_to`."""
    is_target_implied: bool = False
    """Whether neither the request nor the cluster's settings have named `target`."""
    patch: TaskPatch = field(default_factory=TaskPatch)
    """The edit that the request makes to an existing group."""
    login: str = ""
    """A new login (`user:password`) for the link of an existing group; empty to keep the old one."""
    is_suspect: bool = False
    """Whether a stranger may have added or edited the existing group, and chosen its proxy."""
    replaces: bool = False
    """Whether files that have changed at the source are downloaded again."""
    may_move_users_files: bool = False
    """Whether the request comes from an owner or `admin`; see `Naming.may_move_users_files`."""
    may_use_logins: bool = False
    """See `TaskSpec.may_use_logins`."""
    drops_moved_files: bool = False
    """Whether the files that are `KnownFile.is_moved_away` leave the group, instead of being downloaded again."""
    local_servers: tuple[str, ...] = ()
    """The servers on this machine (`host:port`) that the group may use."""
    listing: Listing | None = None
    """The files at the source; None for a list of links."""
    listing_id: str = ""
    """The id under which `listing` is kept, so that the request after a preview can use it again."""
    repository_files: list[Entry] | None = None
    """All files of a model's repository, for `GroupSpec.tree`; None if the group stays at its earlier commit."""
    selected: Tally = field(default_factory=Tally)
    """The files that the request itself asks for."""
    tree: Tree | None = None
    """The `selected` files by folder; only a preview needs them."""
    excluded_count: int = 0
    has_gaps: bool = False
    """Whether a keeper lacks a file, or must move one aside, and will only do so if the group runs again."""
    new: Tally = field(default_factory=Tally)
    renamed: Tally = field(default_factory=Tally)
    retried: Tally = field(default_factory=Tally)
    changed: Tally = field(default_factory=Tally)
    gone: Tally = field(default_factory=Tally)
    dropped: Tally = field(default_factory=Tally)
    absent: Tally = field(default_factory=Tally)
    unchanged_count: int = 0
    unverified_count: int = 0
    newer_commit: str = ""
    replaced_bytes: int = 0
    """The disk space in bytes that the `changed` files take over from their old versions."""
    largest_replaced: int = 0
    """The largest share of one file in `replaced_bytes`. While a file is replaced, both its versions are on the disk."""

    def __post_init__(self) -> None:
        if self.replaces:
            self.draft.replace_asked_at = self.draft.listed_at
            self.draft.may_move_users_files = self.may_move_users_files
        # By canceling the group, the user has withdrawn any earlier request to replace changed files.
        elif self.known and self.known.state is TaskState.CANCELED:
            self.draft.replace_asked_at = 0

    @property
    def request(self) -> TaskSpec:
        """The `spec` for requests to the source. Unlike `spec`, it is never stored."""
        return replace(self.spec, may_use_logins=self.may_use_logins)

    @property
    def group(self) -> GroupSpec:
        """The part of `spec` that describes the group's source and files."""
        assert self.spec.group is not None
        return self.spec.group

    @group.setter
    def group(self, group: GroupSpec) -> None:
        self.spec = replace(self.spec, group=group)

    @property
    def downloads(self) -> list[Tally]:
        """The tallies of the files that an up-to-date keeper must download because of this plan."""
        return [self.new, self.retried, self.changed] if self.replaces else [self.new, self.retried]

    @property
    def replacement_bytes(self) -> int:
        """The disk space that a keeper needs to replace the `changed` files."""
        return self.changed.total_bytes - self.replaced_bytes + self.largest_replaced if self.replaces else 0

    @property
    def changes_files(self) -> bool:
        """Whether the plan adds, retries, replaces or drops any file, so that the group must run again."""
        # A change of the skipped entries needs a run, too, because they decide whether the group completes or fails.
        if self.draft.skipped.for_log() != self.draft.old.skipped:
            return True
        if self.replaces and self._may_keep_older_files:
            return True
        return self.has_gaps or any(files.count for files in (*self.downloads, self.dropped))

    @property
    def outdated_count(self) -> int:
        """The number of files that stay at an older version, because the request doesn't ask to replace them."""
        if self.replaces:
            return 0
        return self.changed.count + (self.gone.count if self.newer_commit else 0)

    @property
    def is_worth_a_scheduled_run(self) -> bool:
        """Whether a scheduled check should run the group again.

        This is stricter than `changes_files`. It ignores reasons that a run would not remove, because they would cause
        another run at every interval.
        """
        assert self.known is not None
        # A group must keep at least one file. If the user has moved all away, they stay listed until the source has a new one.
        if not self.draft.files.count:
            return False
        if self.new.count or self.dropped.count or (self.replaces and self.changed.count):
            return True
        if self.draft.skipped.for_log() != self.draft.old.skipped:
            return True
        # A keeper with a full disk goes on by itself once it has room.
        lacks_room = any(cause_of(copy.error) is Cause.NO_ROOM for copy in self.known.copies)
        if lacks_room and self.known.state is TaskState.COMPLETED:
            return False
        return self.has_gaps or self.retried.count > 0

    @property
    def _may_keep_older_files(self) -> bool:
        """Whether a keeper may still have older versions from an earlier download.

        A keeper reports such files only once its copy is complete, so an unfinished group may have them unnoticed.
        """
        if self.known is None:
            return False
        old = self.draft.old
        is_asked_for = old.replace_asked_at and old.replace_asked_at >= old.replaced_at
        is_unreported = self.known.state is not TaskState.COMPLETED and not is_asked_for
        has_other_commit = any(cause_of(copy.error) is Cause.OTHER_COMMIT for copy in self.known.copies)
        return is_unreported or has_other_commit or any(copy.kept for copy in self.known.copies)

    def select(self, entry: Entry) -> None:
        """Count a file that the request asks for."""
        self.selected.add(entry)
        if self.listing and entry.path in self.listing.absent_paths:
            self.absent.add(entry)
        if self.tree:
            self.tree.add(entry)

    def count_changed(self, entry: Entry, old_size: int | None) -> None:
        """Count a file that has changed at the source. `old_size` is the size in bytes of the version that the group has."""
        self.changed.add(entry)
        overlap = min(entry.size or 0, old_size or 0)
        self.replaced_bytes += overlap
        self.largest_replaced = max(self.largest_replaced, overlap)

    def count_new(self, entry: Entry) -> None:
        """Count a file that the group gains."""
        self.new.add(entry)
        if entry.is_renamed:
            self.renamed.add(entry)

    def changes(self) -> Changes:
        """Return the planned changes in the form of the API."""
        is_update = bool(self.group.revision) and self.replaces and self.changes_files
        return Changes(
            new=self.new.paths(),
            retried=self.retried.paths(),
            changed=self.changed.paths(),
            gone=self.gone.paths(),
            renamed=self.renamed.paths(),
            dropped=self.dropped.paths(),
            skipped=SkippedResource.of(self.draft.skipped.result()),
            unchanged_count=self.unchanged_count,
            unverified_count=self.unverified_count,
            newer_commit=self.newer_commit,
            stored_commit=self.listing.revision if self.listing and self.listing.is_stored else "",
            absent=self.absent.paths(),
            superseded_folder=superseded_folder(self.spec.path) if is_update else "",
        )


def group_of(spec: TaskSpec) -> GroupSpec:
    """Return the spec's `group`, or an empty one."""
    return spec.group or GroupSpec()


def source_of(group: TaskSpec) -> list[str]:
    """Return the group's link in a normalized form, for comparing groups. The list is empty for a named list."""
    return [normalize_url(url).rstrip("/") for url in group.urls]


def has_same_selection(first: TaskSpec, second: TaskSpec) -> bool:
    """Return whether the patterns of two groups select the same files."""
    groups = group_of(first), group_of(second)
    return path_patterns.covers(*groups) and path_patterns.covers(*reversed(groups))
