"""Merge the listings that the cluster and a node without a leader have each made of one group."""

from contextlib import closing

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import GroupSpec
from ariacluster_node.groups.plan import Draft
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import Listings


async def merge_listings(listings: Listings, known: GroupSpec, own: GroupSpec) -> GroupSpec:
    """Return a group with the patterns and files of both, each file in its newer version. The files keep the numbers that
    they have in `known`, the cluster's group. Raises `AriaClusterError` if a page can't be read or stored."""
    earlier, later = sorted((known, own), key=lambda group: group.listing.listed_at)
    unmatched = await _entries_with_other_numbers(listings, known, own)
    with closing(Draft(known.listing, later.listing.listed_at + 1)) as draft:
        for index in range(len(known.listing.pages)):
            own_page = await _page(listings, own, index)
            async for number, entry in in_turns((await _page(listings, known, index)).items()):
                other = own_page.get(number)
                if other is None or other.path != entry.path:
                    other = unmatched.pop(entry.path, entry)
                # Of two entries for one version, that of the later listing has the valid link, and knows whether it is dropped.
                candidates = (other, entry) if later is own else (entry, other)
                chosen = max(candidates, key=lambda candidate: candidate.changed_at)
                draft.append(chosen, is_changed=chosen != entry)
        async for entry in in_turns(unmatched.values()):
            draft.append(entry, is_changed=True)
        listing = await draft.store(listings)
    updated = max((later, earlier), key=lambda group: group.listing.replaced_at)
    listing = replace(
        listing,
        replaced_at=updated.listing.replaced_at,
        replace_asked_at=max(known.listing.replace_asked_at, own.listing.replace_asked_at),
        skipped=later.listing.skipped,
    )
    return replace(path_patterns.united(later, earlier), listing=listing, revision=updated.revision)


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
