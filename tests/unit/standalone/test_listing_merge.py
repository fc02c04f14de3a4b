"""Both sides have synced a group."""

from collections.abc import Sequence
from typing import cast

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.listing import Entry, StoredListing
from ariacluster.domain.task import GroupSpec, digest_of
from ariacluster_node.groups.listing_merge import merge_listings
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.tasks.uploads import Documents


class Pages(dict[str, bytes]):
    async def store(self, data: bytes) -> str:
        self[digest_of(data)] = data
        return digest_of(data)

    async def data_of(self, digest: str) -> bytes:
        return self[digest]


def entry(path: str, changed_at: int = 0) -> Entry:
    return Entry(path=path, url=f"http://origin/{changed_at}/{path}", size=1, changed_at=changed_at)


async def test_merge_has_the_patterns_of_both_and_the_updated_version_of_each_file() -> None:
    listings = Listings(cast(Documents, Pages()))

    async def group(entries: Sequence[Entry], include: str, **times: int) -> GroupSpec:
        listing = replace(StoredListing(pages=(await listings.store_page(entries),)), **times)
        return GroupSpec(include=("config", "both", include), revision=include, listing=listing)

    updated = await group([entry("config", 5), entry("q4", 5), entry("both", 5)], "q4", listed_at=5, replaced_at=5)
    later = await group([entry("config"), entry("both", 9), entry("q5", 9)], "q5", listed_at=9)
    for known, own, order in ((updated, later, "config q4 both q5"), (later, updated, "config both q5 q4")):
        merged = await merge_listings(listings, GroupSpec(), known, own)
        versions = {"config": 5, "q4": 5, "both": 5, "q5": 9}
        entries = list((await listings.page(merged.listing, 0)).values())
        assert entries == [entry(path, versions[path]) for path in order.split()]
        assert all(map(path_patterns.group_selector(merged), versions))
        assert (merged.listing.file_count, merged.listing.listed_at, merged.revision) == (4, 10, "q4")


async def test_merge_keeps_an_exclusion_of_the_earlier_side_and_the_clusters_entry_for_the_same_file() -> None:
    listings = Listings(cast(Documents, Pages()))
    here, there = (replace(entry("new", changed_at), version="v1") for changed_at in (5, 9))
    pages = [await listings.store_page([entry("w2"), added]) for added in (here, there)]
    known = GroupSpec(exclude=("w2",), listing=StoredListing(pages=(pages[0],), listed_at=5))
    own = GroupSpec(listing=StoredListing(pages=(pages[1],), listed_at=9))
    merged = await merge_listings(listings, GroupSpec(), known, own)
    assert list((await listings.page(merged.listing, 0)).values()) == [replace(entry("w2"), is_dropped=True), here]
    assert not path_patterns.group_selector(merged)("w2")
