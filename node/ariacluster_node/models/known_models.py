"""Find out what the cluster has of a repository: the commits that its groups describe, and the groups that list a file."""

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
"""How many pages of listings are cached. A full page takes 6 MB of memory, and that of a usual model 20 kB."""

WEIGHTS_SHARE = 0.1
"""A file counts as a model's weights if it has more than this share of the repository's largest downloaded file.

The share is low, because quantized weights are much smaller than the original ones.
"""


class Commit(NamedTuple):
    """The files of a repository at one commit."""

    repository: HubFolder
    """The repository, with the id of the commit as its `revision`."""
    files: dict[str, Entry]
    """The files by their paths in the repository."""
    is_whole: bool = True
    """Whether `files` is complete. If not, the commit is known only from a group that has selected some files."""
    info: dict[str, Any] | None = None
    """The hub's description of the repository; None if the commit is known only from a group."""


class Place(NamedTuple):
    """A file in the listing of a group: the group, the file's number in it, and its entry."""

    group: Task
    number: int
    entry: Entry


class _Listed(NamedTuple):
    """An entry on a page of a listing."""

    offset: int
    """The entry's position on its page, from 0."""
    entry: Entry


def oid_of(entry: Entry) -> str:
    """Return the digest by which the hub knows the file's content; empty if a gated repository has hidden it."""
    return entry.checksum.partition("=")[2] if entry.checksum else entry.version


async def by_path(entries: Iterable[Entry], hub: str) -> dict[str, Entry]:
    """Return the entries by their paths in the repository, which may differ from their paths on the disk."""
    return {parse_address(entry.url, hub).path: entry async for entry in in_turns(entries)}


class KnownModels:
    """Finds the cluster's groups for a repository on Hugging Face, and the commits and files that they have.

    It looks only at the groups that `genuine_repository` trusts. `default_hub` is the node's `HF_ENDPOINT`.
    """

    def __init__(self, replica: Replica, listings: Listings, default_hub: str) -> None:
        self._replica = replica
        self._listings = listings
        self._default_hub = default_hub
        self._pages: dict[str, dict[str, _Listed]] = {}
        """The cached pages by digest, the least recently used first. Each has its entries by URL and by oid."""

    def groups_of(self, repository: HubFolder) -> list[tuple[Task, HubFolder]]:
        """Return the groups of a repository at any revision, each with its parsed link. The latest listing comes first.

        A repository may have several names, such as `gpt2` and `openai-community/gpt2`, so groups with the same commit
        count, too.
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
        """Return where the repository's groups list a file with this content. They may not have downloaded it yet."""
        places = []
        for group, _ in self.groups_of(repository):
            for index, digest in enumerate(_spec_of(group).listing.pages):
                page = await self._page(digest)
                found = page.get(oid_of(file)) or page.get(file.url)
                if found and found.entry.has_content_of(file):
                    places.append(Place(group, numbers_of_page(index)[found.offset], found.entry))
        return places

    async def commits_of(self, name: HubFolder) -> list[Commit]:
        """Return the commits that the cluster's groups have for a branch, tag or commit id, the most useful first.

        The latest commit is not always the best, because a program may have read only its README. So commits come first if
        their weights were downloaded, or if they lack no file that another commit has. Among equals, the latest comes first.
        """
        commits = []
        downloaded: set[str] = set()
        largest_files: Counter[str] = Counter()
        for group, link in self.groups_of(name):
            spec = _spec_of(group)
            if group.result:
                for digest in spec.listing.pages:
                    page = await self._page(digest)
                    downloaded.update(page)
                    sizes = (listed.entry.size or 0 for listed in page.values())
                    largest_files[spec.revision] = max(largest_files[spec.revision], *sizes, 0)
            if name.revision in (link.revision, spec.revision, *spec.refs):
                entries = await self._entries(spec.tree) if spec.tree else await self._selected_entries(spec)
                if files := await by_path(entries, link.hub):
                    commits.append(Commit(name._replace(revision=spec.revision, path=""), files, bool(spec.tree)))
        return _most_useful_first(commits, downloaded, largest_files)

    async def _selected_entries(self, spec: GroupSpec) -> list[Entry]:
        """Return the entries on the first page of a group's listing that are still files of its commit."""
        if not spec.listing.pages:
            return []
        return [entry for entry in await self._entries(spec.listing.pages[0]) if not entry.is_dropped]

    async def _page(self, digest: str) -> dict[str, _Listed]:
        """Return the entries of a listing's page by URL and by oid, from the cache if possible."""
        page = self._pages.pop(digest, {})
        if not page:
            async for offset, entry in in_turns(enumerate(await self._entries(digest))):
                if not entry.is_dropped:
                    page[entry.url] = page[oid_of(entry) or entry.url] = _Listed(offset, entry)
        self._pages[digest] = page
        if len(self._pages) > KEPT_PAGES:
            del self._pages[next(iter(self._pages))]
        return page

    async def _entries(self, digest: str) -> list[Entry]:
        # A page that no node can send now must not hide the files of other groups.
        with suppress(AriaClusterError):
            return await self._listings.read_page(digest)
        return []


def _most_useful_first(commits: list[Commit], downloaded: set[str], largest_files: Counter[str]) -> list[Commit]:
    """Sort commits by the bytes that they lack of files which were downloaded for another one. Equal ones keep their order.

    `downloaded` has the URLs and oids of the downloaded files. `largest_files` has the size of the largest of them by commit
    id. A commit whose weights were downloaded counts as lacking nothing.
    """

    def downloaded_paths(commit: Commit) -> set[str]:
        return {path for path, entry in commit.files.items() if (oid_of(entry) or entry.url) in downloaded}

    used_paths = set[str]().union(*map(downloaded_paths, commits))
    min_weights_bytes = WEIGHTS_SHARE * max(largest_files.values(), default=0)

    def lacking_bytes(commit: Commit) -> int:
        has_weights = largest_files[commit.repository.revision] > min_weights_bytes
        if has_weights:
            return 0
        lacking = (used_paths & commit.files.keys()) - downloaded_paths(commit)
        return sum(commit.files[path].size or 0 for path in lacking)

    return sorted(commits, key=lacking_bytes)


def _spec_of(group: Task) -> GroupSpec:
    assert group.spec.group is not None
    return group.spec.group
