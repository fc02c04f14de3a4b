"""Both sides have synced a group."""

from collections.abc import Sequence
from typing import cast

import pytest
from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.listing import Entry, StoredListing
from ariacluster.domain.task_spec import GroupSpec, Selection, digest_of
from ariacluster_node.groups.standalone_merge import merge_listings
from ariacluster_node.tasks.document_replication import Documents
from ariacluster_node.tasks.listings import Listings


class Pages(dict[str, bytes]):
    async def store(self, data: bytes) -> str:
        self[digest_of(data)] = data
        return digest_of(data)

    async def data_of(self, digest: str) -> bytes:
        return self[digest]


def entry(path: str, changed_at: int = 0) -> Entry:
    return Entry(path=path, url=f"http://origin/{changed_at}/{path}", size=1, changed_at=changed_at)


async def test_merge_has_the_patterns_of_both_and_the_newer_version_of_each_file() -> None:
    listings = Listings(cast(Documents, Pages()))

    async def group(entries: Sequence[Entry], include: str, **times: int) -> GroupSpec:
        listing = replace(StoredListing(pages=(await listings.store_page(entries),)), **times)
        return GroupSpec(source="index", include=("config", "both", include), listing=listing)

    updated = await group([entry("config", 5), entry("q4", 5), entry("both", 5)], "q4", listed_at=5, replaced_at=5)
    later = await group([entry("config"), entry("both", 9), entry("q5", 9)], "q5", listed_at=9)
    for known, own, order in ((updated, later, "config q4 both q5"), (later, updated, "config both q5 q4")):
        merged = await merge_listings(listings, GroupSpec(), known, own)
        versions = {"config": 5, "q4": 5, "both": 9, "q5": 9}
        entries = list((await listings.page(merged.listing, 0)).values())
        assert entries == [entry(path, versions[path]) for path in order.split()]
        assert all(map(path_patterns.group_selector(merged), versions))
        assert (merged.listing.file_count, merged.listing.listed_at) == (4, 10)


async def test_merge_of_two_commits_has_only_files_of_the_updated_one() -> None:
    listings = Listings(cast(Documents, Pages()))

    async def model(commit: str, selected: list[Entry], others: list[Entry], **times: int) -> GroupSpec:
        listing = replace(StoredListing(pages=(await listings.store_page(selected),)), **times)
        tree = await listings.store_page(selected + others)
        return GroupSpec(source="huggingface", revision=commit, listing=listing, tree=tree)

    updated = await model("new", [entry("config", 5)], [entry("q4", 5)], listed_at=5, replaced_at=5)
    updated = replace(updated, revision_at=5)
    extended = await model("old", [entry("config"), entry("q4", 9), entry("q5", 9)], [], listed_at=9)
    for sides in ((updated, extended), (extended, updated)):
        merged = await merge_listings(listings, GroupSpec(revision="old"), *sides)
        config, q4, q5 = (await listings.page(merged.listing, 0)).values()
        assert (merged.revision, config, q4.url) == ("new", entry("config", 5), entry("q4", 5).url)
        assert (q5.is_dropped, q5.is_superseded) == (True, True)


async def test_merge_keeps_an_exclusion_of_the_earlier_side_and_the_clusters_entry_for_the_same_file() -> None:
    listings = Listings(cast(Documents, Pages()))
    here, there = (replace(entry("new", changed_at), version="v1") for changed_at in (5, 9))
    dropped = replace(entry("w2"), is_dropped=True)
    pages = [await listings.store_page([entry("w2"), added]) for added in (here, there)]
    known = GroupSpec(source="index", exclude=("w2",), listing=StoredListing(pages=(pages[0],), listed_at=5))
    own = GroupSpec(source="index", listing=StoredListing(pages=(pages[1],), listed_at=9))
    merged = await merge_listings(listings, GroupSpec(), known, own)
    assert list((await listings.page(merged.listing, 0)).values()) == [dropped, here]
    assert not path_patterns.group_selector(merged)("w2")


async def merged_entries(base: GroupSpec, *sides: tuple[GroupSpec, Sequence[Entry]]) -> tuple[GroupSpec, list[Entry]]:
    """Merge two versions of a group with these entries. The second one was listed later."""
    listings = Listings(cast(Documents, Pages()))
    known, own = [
        replace(group, listing=StoredListing(pages=(await listings.store_page(entries),), listed_at=listed_at))
        for listed_at, (group, entries) in enumerate(sides, 5)
    ]
    merged = await merge_listings(listings, base, known, own)
    return merged, list((await listings.page(merged.listing, 0)).values())


@pytest.mark.parametrize("is_request_later", [False, True])
@pytest.mark.parametrize(
    ("base", "other_request"),
    [
        (GroupSpec(source="index", include=("config",)), Selection(("q*",), ("q8",))),
        (GroupSpec(source="index", exclude=("q8",)), Selection((), ("q8",))),
    ],
)
async def test_file_that_one_side_asks_for_stays_although_the_other_excludes_it(
    base: GroupSpec, other_request: Selection, is_request_later: bool
) -> None:
    files = [entry("config"), entry("q8")]
    requesting = path_patterns.extended(base, Selection(("q8",), ())), files
    for other_files in ([files[0]], [files[0], replace(files[1], is_dropped=True)]):
        excluding = path_patterns.extended(base, other_request), other_files
        sides = (excluding, requesting) if is_request_later else (requesting, excluding)
        merged, entries = await merged_entries(base, *sides)
        assert entries == files
        assert path_patterns.group_selector(merged)("q8")


async def test_file_that_the_cluster_has_added_stays_although_the_other_side_excludes_it() -> None:
    base, files = GroupSpec(source="index"), [entry("config"), entry("q8", 5)]
    _, entries = await merged_entries(base, (base, files), (replace(base, exclude=("q8",)), files[:1]))
    assert entries == files


async def test_two_links_of_a_list_with_one_name_both_stay() -> None:
    first, second = entry("setup.exe", 5), entry("setup.exe", 6)
    taken = entry("setup.1.exe", 6)
    _, entries = await merged_entries(GroupSpec(), (GroupSpec(), [first]), (GroupSpec(), [second, taken]))
    assert entries == [first, taken, replace(second, path="setup.2.exe", is_renamed=True)]


@pytest.mark.parametrize("folder_side", ["known", "own"])
async def test_merge_never_gives_a_namesake_the_name_of_a_folder(folder_side: str) -> None:
    listings = Listings(cast(Documents, Pages()))
    entries = {"known": [entry("top/a.bin", 5)], "own": [entry("top/a.bin", 9)]}
    entries[folder_side].append(entry("top/a.1.bin/deep/part"))
    known, own = [
        GroupSpec(listing=StoredListing(pages=(await listings.store_page(side),))) for side in entries.values()
    ]
    merged = await merge_listings(listings, GroupSpec(), known, own)
    paths = [file.path for file in (await listings.page(merged.listing, 0)).values()]
    assert paths == ["top/a.bin", "top/a.1.bin/deep/part", "top/a.2.bin"]
