"""What the cluster has of a repository: the commits that its groups describe, and the groups that list a file."""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.hub_links import HubFolder, parse_address
from ariacluster.domain.listing import Entry, numbers_of_page
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import GroupSpec
from ariacluster_node.models.provenance import genuine_repository
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import Listings

KEPT_PAGES = 16
"""A full page takes 6 MB of memory, and that of a usual model 20 kB."""

WEIGHTS_SHARE = 0.1
"""A file with more than this share of the size of a repository's largest download counts as weights, perhaps quantized."""


class Commit(NamedTuple):
    """The files of a repository at one commit."""

    repository: HubFolder
    """Its `revision` is the id of the commit."""
    files: dict[str, Entry]
    """By their paths in the repository."""
    is_whole: bool = True
    """If false, the repository may have further files."""
    info: dict[str, Any] | None = None
    """The hub's description of the repository; None if the commit is known only from a group."""


class Place(NamedTuple):
    """A file in the listing of a group."""

    group: Task
    number: int
    entry: Entry


def oid_of(entry: Entry) -> str:
    """Return the digest by which the hub knows the file's content; empty if a gated repository has hidden it."""
    return entry.checksum.partition("=")[2] if entry.checksum else entry.version


async def by_path(entries: Iterable[Entry], hub: str) -> dict[str, Entry]:
    """Return the entries by their paths in the repository. On the disk, a file may have another one."""
    return {parse_address(entry.url, hub).path: entry async for entry in in_turns(entries)}


class KnownModels:
    """Looks only at the groups that `genuine_repository` accepts. `default_hub`: the node's `HF_ENDPOINT`."""

    def __init__(self, replica: Replica, listings: Listings, default_hub: str) -> None:
        self._replica = replica
        self._listings = listings
        self._default_hub = default_hub
        self._pages: dict[str, dict[str, tuple[int, Entry]]] = {}
        """By the digest of a page: its entries with their offsets in it, each under its link and its oid."""

    def groups_of(self, repository: HubFolder) -> list[tuple[Task, HubFolder]]:
        """Return the groups of a repository with what their links name, whatever their revisions. The latest comes first.

        A repository may have several names, such as `gpt2` and `openai-community/gpt2`, so groups of its commit count, too.
        """
        state, wanted_id = self._replica.state, repository.id.lower()
        found = []
        for group in (state.tasks[task_id] for task_id in state.groups):
            is_same_commit = _spec_of(group).revision == repository.revision
            if not is_same_commit and wanted_id not in "".join(group.spec.urls).lower():
                continue
            link = genuine_repository(group, state, self._default_hub)
            if link and (is_same_commit or (link.kind, link.id.lower()) == (repository.kind, wanted_id)):
                found.append((group, link))
        return sorted(found, key=lambda pair: -_spec_of(pair[0]).listing.listed_at)

    async def places_of(self, repository: HubFolder, file: Entry) -> list[Place]:
        """Return the entries with the content of this file. Their groups may not have downloaded it yet."""
        places = []
        for group, _ in self.groups_of(repository):
            for index, digest in enumerate(_spec_of(group).listing.pages):
                page = await self._page(digest)
                if found := page.get(file.url) or page.get(oid_of(file)):
                    places.append(Place(group, numbers_of_page(index)[found[0]], found[1]))
        return places

    async def commits_of(self, name: HubFolder) -> list[Commit]:
        """Return the commits that the groups have for a revision, the most useful first.

        That is the latest one whose weights were downloaded, or that lacks no file which another one has. Of a later one, a
        program may have read only the README.
        """
        commits = []
        finished: set[str] = set()
        largest_downloads: Counter[str] = Counter()
        for group, link in self.groups_of(name):
            spec = _spec_of(group)
            if group.result:
                for digest in spec.listing.pages:
                    finished.update(page := await self._page(digest))
                    sizes = (entry.size or 0 for _, entry in page.values())
                    largest_downloads[spec.revision] = max(largest_downloads[spec.revision], *sizes, 0)
            if name.revision in (link.revision, spec.revision, *spec.refs):
                entries = await self._entries(spec.tree) if spec.tree else await self._selected_entries(spec)
                if files := await by_path(entries, link.hub):
                    commits.append(Commit(name._replace(revision=spec.revision, path=""), files, bool(spec.tree)))

        def paths_at_hand(commit: Commit) -> set[str]:
            return {path for path, entry in commit.files.items() if (oid_of(entry) or entry.url) in finished}

        used_paths = set[str]().union(*map(paths_at_hand, commits))

        def lacking_bytes(commit: Commit) -> int:
            if largest_downloads[commit.repository.revision] > WEIGHTS_SHARE * max(
                largest_downloads.values(), default=0
            ):
                return 0
            lacking = (used_paths & commit.files.keys()) - paths_at_hand(commit)
            return sum(commit.files[path].size or 0 for path in lacking)

        return sorted(commits, key=lacking_bytes)

    async def _selected_entries(self, spec: GroupSpec) -> list[Entry]:
        """Return the entries of the first page that are files of the group's commit."""
        if spec.is_mixed or not spec.listing.pages:
            return []
        entries = enumerate(await self._entries(spec.listing.pages[0]), 1)
        return [entry for number, entry in entries if not entry.is_dropped and number not in spec.gone]

    async def _page(self, digest: str) -> dict[str, tuple[int, Entry]]:
        page = self._pages.pop(digest, {})
        if not page:
            async for offset, entry in in_turns(enumerate(await self._entries(digest))):
                if not entry.is_dropped:
                    page[entry.url] = page[oid_of(entry) or entry.url] = offset, entry
        self._pages[digest] = page
        if len(self._pages) > KEPT_PAGES:
            del self._pages[next(iter(self._pages))]
        return page

    async def _entries(self, digest: str) -> list[Entry]:
        # A page that no node can send now must not hide the files of other groups.
        with suppress(AriaClusterError):
            return await self._listings.read_page(digest)
        return []


def _spec_of(group: Task) -> GroupSpec:
    assert group.spec.group is not None
    return group.spec.group
