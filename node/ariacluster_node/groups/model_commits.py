"""Keep the listing of a model at one commit, and remember the commits of the hub mirror's groups.

Every entry of a model describes its path in the commit `GroupSpec.revision`. That includes dropped entries, so that a keeper
can tell whether a file that it still has belongs to that commit (`files/groups/group_folder.py`).
"""

from collections.abc import Iterable

from msgspec.structs import replace

from ariacluster.domain.hub_links import parse_address
from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import MAX_COMMITS, GroupSpec, StoredCommit
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.paths import clean_path
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.listings import Listings

MAX_REFS = 8
"""The most branches and tags that are remembered for a commit, so that the task stays small."""


def with_commit(group: GroupSpec, commit: StoredCommit) -> GroupSpec:
    """Return a group of the hub mirror with this commit as its latest. It keeps the facts that it had about it."""
    old = next((other for other in group.commits if other.id == commit.id), commit)
    refs = old.refs | {ref: max(at, old.refs.get(ref, 0)) for ref, at in commit.refs.items()}
    latest_refs = dict(sorted(refs.items(), key=lambda pair: pair[1])[-MAX_REFS:])
    updated = replace(
        commit, tree=commit.tree or old.tree, refs=latest_refs, is_public=commit.is_public or old.is_public
    )
    commits = [updated, *(other for other in group.commits if other.id != commit.id)]
    # The main branch keeps its commit, so that a look at the history doesn't end the model's use without the internet.
    main = max(commits, key=lambda kept: kept.refs.get("main", 0))
    # Manifests are counted by themselves, so that trying many quantizations pushes no commit out.
    alike = [other for other in commits if bool(other.manifest) == bool(commit.manifest)]
    if len(alike) > MAX_COMMITS:
        commits.remove(alike[-2] if alike[-1] is main else alike[-1])
    return replace(group, commits=tuple(commits))


async def files_of_commit(listings: Listings, model: GroupSpec) -> EntryTable:
    """Return the files of the model's commit that the cluster knows. Raises `Unavailable` if a page can't be read.

    Without a `GroupSpec.tree`, these are only the files that the model has ever selected.
    """
    files = EntryTable()
    async for page in listings.pages(model.listing):
        async for entry in in_turns(page.values()):
            if not entry.is_superseded:
                files.add(replace(entry, is_dropped=False))
    if model.tree:
        async for entry in in_turns(await listings.read_page(model.tree)):
            path = clean_path(entry.path)
            files.add(replace(entry, path=path, is_renamed=path != entry.path))
    return files


def at_commit(entry: Entry, commit: EntryTable, listed_at: int) -> Entry:
    """Return the entry as the files of `commit` have it. If that changes it, `listed_at` becomes its `changed_at`."""
    found = commit.find(entry.path)
    earlier = (entry.size or 0, entry.checksum) if entry.checksum else None
    if found is None:
        if entry.is_superseded:
            return entry
        return replace(entry, is_dropped=True, is_superseded=True, changed_at=listed_at, earlier=earlier)
    if entry.has_content_of(found.entry) and not entry.is_superseded:
        return entry
    return replace(found.entry, is_dropped=entry.is_dropped, changed_at=listed_at, earlier=earlier)


def oid_of(entry: Entry) -> str:
    """Return the digest by which the hub knows the file's content; empty if a gated repository has hidden it."""
    return entry.checksum.partition("=")[2] if entry.checksum else entry.version


async def by_path(entries: Iterable[Entry], hub: str) -> dict[str, Entry]:
    """Return the entries by their paths in the repository, which may differ from their paths on the disk."""
    return {parse_address(entry.url, hub).path: entry async for entry in in_turns(entries)}
