"""Merge the listings that the cluster and a node without a leader have each made of one group."""

from contextlib import closing

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.listing import Entry, StoredListing
from ariacluster.domain.task import GroupSpec
from ariacluster_node.groups.plan import Draft
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import Listings


async def merge_listings(listings: Listings, base: GroupSpec, known: GroupSpec, own: GroupSpec) -> GroupSpec:
    """Return a group with the patterns and files of `known`, the cluster's version, and of `own`. Both have begun as `base`.

    The files keep the numbers that they have in `known`. Raises `AriaClusterError` if a page can't be read or stored.
    """
    earlier, later = sorted((known, own), key=lambda group: group.listing.listed_at)
    excluded = [pattern for pattern in (*known.exclude, *own.exclude) if pattern not in base.exclude]
    is_excluded = path_patterns.matcher(excluded)
    unmatched = await _entries_with_other_numbers(listings, known, own)
    with closing(Draft(known.listing, later.listing.listed_at + 1)) as draft:

        def append(entry: Entry, before: Entry | None) -> None:
            entry = replace(entry, is_dropped=True) if is_excluded(entry.path) else entry
            draft.append(entry, is_changed=entry != before)

        for index in range(len(known.listing.pages)):
            own_page = await _page(listings, own, index)
            async for number, entry in in_turns((await _page(listings, known, index)).items()):
                other = own_page.get(number)
                if other is None or other.path != entry.path:
                    other = unmatched.pop(entry.path, entry)
                append(_choose(entry, known.listing, other, own.listing), entry)
        async for entry in in_turns(unmatched.values()):
            append(entry, None)
        listing = await draft.store(listings)
    updated = max((later, earlier), key=lambda group: group.listing.replaced_at)
    listing = replace(
        listing,
        replaced_at=updated.listing.replaced_at,
        replace_asked_at=max(known.listing.replace_asked_at, own.listing.replace_asked_at),
        skipped=later.listing.skipped,
    )
    patterns = path_patterns.excluding(path_patterns.united(later, earlier), excluded)
    return replace(patterns, listing=listing, revision=updated.revision)


def _choose(known: Entry, known_listing: StoredListing, own: Entry, own_listing: StoredListing) -> Entry:
    """Return the one of two entries for a path that the merged listing gets."""
    if known.changed_at == own.changed_at:
        # The later listing has the valid link, and knows whether the file has left the group.
        return own if own_listing.listed_at > known_listing.listed_at else known
    is_described = bool(known.checksum or known.version)
    if is_described and (known.size, known.checksum, known.version) == (own.size, own.checksum, own.version):
        return own if known.is_dropped else known  # The cluster needn't download the same file again.

    def rank(entry: Entry, listing: StoredListing) -> tuple[bool, int]:
        """A file that a sync has merely added must not replace one of an update, which would mix two versions of a model."""
        return entry.changed_at <= max(listing.replaced_at, listing.replace_asked_at), entry.changed_at

    return own if rank(own, own_listing) > rank(known, known_listing) else known


async def _entries_with_other_numbers(listings: Listings, known: GroupSpec, own: GroupSpec) -> dict[str, Entry]:
    """Return the files that `own` has added since the two have parted, by path."""
    added = {}
    for index in range(len(own.listing.pages)):
        known_page = await _page(listings, known, index)
        async for number, entry in in_turns((await _page(listings, own, index)).items()):
            if number not in known_page or known_page[number].path != entry.path:
                added[entry.path] = entry
    return added


async def _page(listings: Listings, group: GroupSpec, index: int) -> dict[int, Entry]:
    return await listings.page(group.listing, index) if index < len(group.listing.pages) else {}
