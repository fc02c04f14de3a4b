"""Find out what the cluster has of a repository: the commits that its groups describe, and the groups that list a file."""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from heapq import nlargest
from typing import NamedTuple

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.hub_links import HubFolder, parse_address
from ariacluster.domain.listing import Entry, numbers_of_page
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import GroupSpec, StoredCommit
from ariacluster_node.files.content_lookup import ContentLookup
from ariacluster_node.groups.model_commits import by_path, oid_of
from ariacluster_node.groups.model_trust import genuine_repository
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import finish_in_thread, in_turns
from ariacluster_node.tasks.listings import Listings

KEPT_PAGES = 16
"""How many pages of listings are cached. A full page takes 6 MB of memory, and that of a usual model 20 kB."""

WEIGHTS_SHARE = 0.1
"""A file counts as a model's weights if it has more than this share of the repository's largest downloaded file.

The share is low, because quantized weights are much smaller than the original ones.
"""

COMPARED_FILES = 500
"""Commits are compared by this many of their largest files, so that a large data set causes no flood of questions."""

_BLOB_LINK = re.compile(r"/blobs/sha256:[0-9a-f]{64}\Z")


class Commit(NamedTuple):
    """The files of a repository at one commit."""

    repository: HubFolder
    """The repository, with the id of the commit as its `revision`."""
    files: dict[str, Entry]
    """The files by their paths in the repository."""
    is_whole: bool = True
    """Whether `files` is complete. If not, the commit is known only from a selection of its files."""
    refs: Mapping[str, int] = {}
    """The branches and tags that the hub has resolved to the commit, as in `StoredCommit.refs`."""
    is_from_hub: bool = False
    """Whether the hub has described it, so that the cluster may not have stored it yet."""
    is_public: bool = False
    """Whether the hub has just called the repository public."""
    manifest: str = ""
    """As in `StoredCommit`."""


class Place(NamedTuple):
    """A file in the listing of a group: the group, the file's number in it, and its entry."""

    group: Task
    number: int
    entry: Entry


class Record(NamedTuple):
    """A commit as one group has stored it."""

    commit: StoredCommit
    group: Task
    link: HubFolder
    """The group's parsed link."""


class _Listed(NamedTuple):
    """An entry on a page of a listing."""

    offset: int
    """The entry's position on its page, from 0."""
    entry: Entry


def is_blob(entry: Entry) -> bool:
    """Return whether the entry is a blob of a manifest for Ollama, and so has no path in its repository."""
    return bool(_BLOB_LINK.search(entry.url))


class KnownModels:
    """Finds the cluster's groups for a repository on Hugging Face, and the commits and files that they have.

    It looks only at the groups that `genuine_repository` trusts. `default_hub` is the node's `HF_ENDPOINT`.
    """

    def __init__(self, replica: Replica, listings: Listings, lookup: ContentLookup, default_hub: str) -> None:
        self._replica = replica
        self._listings = listings
        self._lookup = lookup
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
            spec = _spec_of(group)
            is_same_commit = repository.revision in (spec.revision, *(commit.id for commit in spec.commits))
            if not is_same_commit and wanted_id not in "".join(group.spec.urls).lower():
                continue
            link = genuine_repository(group, state, self._default_hub)
            if link and (is_same_commit or (link.kind, link.id.lower()) == (repository.kind, wanted_id)):
                found.append((group, link))
        return sorted(found, key=lambda pair: -_spec_of(pair[0]).listing.listed_at)

    def mirror_records(self, repository: HubFolder) -> list[Record]:
        """Return the commits that the hub mirror has served under this very name of a repository."""
        name = repository.hub, repository.kind, repository.id.lower()
        groups = [
            pair for pair in self.groups_of(repository) if (pair[1].hub, pair[1].kind, pair[1].id.lower()) == name
        ]
        return [Record(commit, group, link) for group, link in groups for commit in _spec_of(group).commits]

    def public_records(self, repository: HubFolder) -> list[Record]:
        """Return the commits of a repository that anybody may have without the hub; see `StoredCommit.is_public`."""
        return [record for record in self.mirror_records(repository) if record.commit.is_public]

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

    async def commits_of(self, name: HubFolder, *, only_public: bool = False) -> list[Commit]:
        """Return the commits that the cluster's groups have for a branch, tag or commit id, the most useful first.

        The latest commit is not always the best, because a program may have read only its README. So commits come first if
        their weights are at home, or if they lack no file that another commit has. Among equals, the latest comes first.
        """
        commits: dict[str, Commit] = {}
        public_ids = {record.commit.id for record in self.public_records(name)} if only_public else None
        for found in records_of(name.revision, self.groups_of(name)):
            if found.commit.manifest or (public_ids is not None and found.commit.id not in public_ids):
                continue
            known = commits.get(found.commit.id)
            if known and known.is_whole:
                continue
            commit = await self._read_commit(name, found)
            if known and not commit.is_whole:
                commit.files.update(known.files)
            if commit.files:
                commits[found.commit.id] = commit
        if len(commits) < 2:
            return list(commits.values())
        largest = (nlargest(COMPARED_FILES, commit.files.values(), key=_size_of) for commit in commits.values())
        at_home = await self.at_home(name, [file for files in largest for file in files])
        return await finish_in_thread(_most_useful_first, list(commits.values()), at_home)

    async def at_home(self, repository: HubFolder, files: Sequence[Entry]) -> set[str]:
        """Return the URLs of those files of a repository whose content a reachable node has."""
        holders = (await self._lookup.find(file.checksum for file in files if file.checksum)).holders
        found = set()
        async for file in in_turns(files):
            # A gated repository may hide its digests, and then only a group's listing leads to the file.
            is_stored = file.checksum in holders if file.checksum else await self.places_of(repository, file)
            # Clients never ask for the bytes of an empty file, so no download of the hub mirror has one.
            if is_stored or file.size == 0:
                found.add(file.url)
        return found

    async def may_have(self, tree: str, file: Entry) -> bool:
        """Return whether a stored tree has a file with this content, or can't be read now."""
        page = await self._page(tree)
        return not page or (oid_of(file) or file.url) in page

    async def _read_commit(self, name: HubFolder, found: Record) -> Commit:
        """Return a commit with its whole tree, or if that is absent, with the files that its group lists."""
        repository = name._replace(revision=found.commit.id, path="")
        if found.commit.tree and (tree := await self._entries(found.commit.tree)):
            return Commit(repository, await by_path(tree, found.link.hub))
        spec, files = _spec_of(found.group), {}
        for digest in spec.listing.pages[:1]:
            async for entry in in_turns(await self._entries(digest)):
                if is_blob(entry):
                    continue
                address = parse_address(entry.url, found.link.hub)
                # In a user's model, a file that has not changed keeps the link of an earlier commit.
                if not entry.is_dropped and found.commit.id in (spec.revision, address.revision):
                    files[address.path] = entry
        return Commit(repository, files, is_whole=False)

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


def commits_in(group: Task, link: HubFolder) -> Sequence[StoredCommit]:
    """Return the commits that a group with this parsed link has stored. A user's model has one."""
    spec = _spec_of(group)
    return spec.commits or [StoredCommit(spec.revision, spec.tree, {link.revision: spec.revision_at})]


def records_of(revision: str, groups: Iterable[tuple[Task, HubFolder]]) -> list[Record]:
    """Return the commits that these groups have for a branch, tag or commit id. The one that it led to last comes first."""
    records = [Record(commit, group, link) for group, link in groups for commit in commits_in(group, link)]
    # A branch that is named like a commit must not stand in for it.
    by_id = [record for record in records if record.commit.id == revision]
    by_ref = [record for record in records if revision in record.commit.refs]
    return by_id or sorted(by_ref, key=lambda record: -record.commit.refs[revision])


def _most_useful_first(commits: list[Commit], at_home: set[str]) -> list[Commit]:
    """Sort commits, given the latest first, by the bytes that they lack of files which are at home for another one.

    `at_home` has the URLs of files. A commit counts as lacking nothing if it has changed weights that are at home.
    """
    stored = [{path: file for path, file in commit.files.items() if file.url in at_home} for commit in commits]
    used_paths = set[str]().union(*stored)
    min_weights_bytes = WEIGHTS_SHARE * max((_size_of(file) for files in stored for file in files.values()), default=0)

    def lacking_bytes(index: int) -> int:
        earlier = {oid_of(file) or file.url for files in stored[index + 1 :] for file in files.values()}
        changed = (file for file in stored[index].values() if (oid_of(file) or file.url) not in earlier)
        if any(_size_of(file) > min_weights_bytes for file in changed):
            return 0
        files = commits[index].files
        return sum(_size_of(files[path]) for path in (used_paths & files.keys()) - stored[index].keys())

    return [commits[index] for index in sorted(range(len(commits)), key=lacking_bytes)]


def _size_of(file: Entry) -> int:
    return file.size or 0


def _spec_of(group: Task) -> GroupSpec:
    assert group.spec.group is not None
    return group.spec.group
