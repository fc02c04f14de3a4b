"""Merge two listings of one group: the cluster's, and the one that a node has made while it was cut off from the leader."""

from collections.abc import Collection
from contextlib import closing
from itertools import count

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.file_names import numbered
from ariacluster.domain.listing import Entry, StoredListing
from ariacluster.domain.task_spec import GroupSpec
from ariacluster_node.groups.model_commits import at_commit, files_of_commit, with_commit
from ariacluster_node.groups.plan import Draft
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import Listings


async def merge_listings(listings: Listings, base: GroupSpec, known: GroupSpec, own: GroupSpec) -> GroupSpec:
    """Return a group with the patterns and files of both `known` (the cluster's version) and `own` (this node's version).

    `base` is the version from which both have started. The files keep the numbers that they have in `known`. Raises
    `AriaClusterError` if a page can't be read or stored.
    """
    earlier, later = sorted((known, own), key=lambda group: group.listing.listed_at)
    patterns = path_patterns.merged(base, later, earlier)
    was_selected, is_selected = path_patterns.group_selector(base), path_patterns.group_selector(patterns)
    unmatched = await _entries_with_other_numbers(listings, known, own)
    namesakes: list[Entry] = []
    listed_at = later.listing.listed_at + 1
    updated = max((later, earlier), key=lambda group: group.revision_at)
    commit = await files_of_commit(listings, updated) if known.revision != own.revision else None

    def at_one_commit(entry: Entry) -> Entry:
        return at_commit(entry, commit, listed_at) if commit else entry

    def merge(entry: Entry, other: Entry) -> Entry:
        # In a named list, two links with the same path are two different files.
        if not known.source and entry.url != other.url:
            namesakes.append(other)
            return entry
        is_untouched = max(entry.changed_at, other.changed_at) <= base.listing.listed_at
        if is_untouched and was_selected(entry.path) != is_selected(entry.path):
            # One side has excluded the file or asked for it again. A newer version stays, because a user may wait for it.
            is_excluded = not is_selected(entry.path)
            return replace(entry, is_dropped=is_excluded or (entry.is_dropped and other.is_dropped))
        return _choose(entry, known.listing, other, own.listing)

    with closing(Draft(known.listing, listed_at)) as draft:
        for index in range(len(known.listing.pages)):
            own_page = await _page(listings, own, index)
            async for number, entry in in_turns((await _page(listings, known, index)).items()):
                other = own_page.get(number)
                if other is None or other.path != entry.path:
                    other = unmatched.pop(entry.path, entry)
                chosen = at_one_commit(merge(entry, other))
                draft.append(chosen, is_changed=chosen != entry)
        renamed = await _rename_namesakes(listings, namesakes, known, unmatched) if namesakes else []
        async for entry in in_turns([*unmatched.values(), *renamed]):
            draft.append(at_one_commit(entry), is_changed=True)
        listing = await draft.store(listings)
    asking = max((known.listing, own.listing), key=lambda listing: listing.replace_asked_at)
    listing = replace(
        listing,
        replaced_at=max(listing.replaced_at, own.listing.replaced_at),
        replace_asked_at=asking.replace_asked_at,
        may_move_users_files=asking.may_move_users_files,
        skipped=later.listing.skipped,
    )
    for stored in reversed((*later.commits, *earlier.commits)):
        patterns = with_commit(patterns, stored)
    return replace(
        patterns, listing=listing, revision=updated.revision, revision_at=updated.revision_at, tree=updated.tree
    )


def _choose(known: Entry, known_listing: StoredListing, own: Entry, own_listing: StoredListing) -> Entry:
    """Return which of two entries for the same path goes into the merged listing: the cluster's or this node's."""
    if known.changed_at == own.changed_at:
        # The later listing has the valid link, and knows whether the file has left the group.
        return own if own_listing.listed_at > known_listing.listed_at else known
    is_described = bool(known.checksum or known.version)
    if is_described and (known.size, known.checksum, known.version) == (own.size, own.checksum, own.version):
        return own if known.is_dropped else known  # The cluster needn't download the same file again.
    return own if own.changed_at > known.changed_at else known


async def _entries_with_other_numbers(listings: Listings, known: GroupSpec, own: GroupSpec) -> dict[str, Entry]:
    """Return the entries of `own` that `known` doesn't have under the same number, by path. These were added in `own`."""
    added = {}
    for index in range(len(own.listing.pages)):
        known_page = await _page(listings, known, index)
        async for number, entry in in_turns((await _page(listings, own, index)).items()):
            if number not in known_page or known_page[number].path != entry.path:
                added[entry.path] = entry
    return added


async def _rename_namesakes(
    listings: Listings, entries: list[Entry], known: GroupSpec, added: Collection[str]
) -> list[Entry]:
    """Return `entries` with numbered names (`name.1.ext`) that differ from all files and folders in `known` and `added`.

    Unlike a request for a new link, a merge can't be refused, so this never raises an error because of a name.
    """
    taken: set[str] = set()

    def take_with_folders(path: str) -> None:
        while path and path not in taken:
            taken.add(path)
            path = path.rpartition("/")[0]

    async for path in in_turns(added):
        take_with_folders(path)
    for index in range(len(known.listing.pages)):
        async for entry in in_turns((await _page(listings, known, index)).values()):
            take_with_folders(entry.path)
    renamed = []
    async for entry in in_turns(entries):
        folder, slash, name = entry.path.rpartition("/")
        candidates = (folder + slash + numbered(name, number) for number in count(1))
        path = next(path for path in candidates if path not in taken)
        taken.add(path)
        renamed.append(replace(entry, path=path, is_renamed=True))
    return renamed


async def _page(listings: Listings, group: GroupSpec, index: int) -> dict[int, Entry]:
    return await listings.page(group.listing, index) if index < len(group.listing.pages) else {}
