"""List a model without its hub, from a commit that the cluster has stored, so that `add` works without the internet."""

from itertools import islice

from msgspec.structs import replace

from ariacluster.domain.hub_links import SOURCE, HubFolder, parse_address
from ariacluster.domain.listing import PAGE_ENTRIES
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.extras.hub_mirror.known_models import KnownModels
from ariacluster_node.groups.model_commits import files_of_commit
from ariacluster_node.sources.hugging_face import listing_of_commit
from ariacluster_node.sources.interface import Listing
from ariacluster_node.tasks.listings import Listings


async def list_stored(models: KnownModels, listings: Listings, spec: TaskSpec, known: Task | None) -> Listing | None:
    """Return the files that a model's link names at a stored commit; None if the cluster has no complete list of them.

    `known` is the download that the request synchronizes, if any. That one stays at its own commit.
    """
    folder = parse_address(spec.urls[0])
    listing = await _own_listing(listings, known) if known else await _best_listing(models, folder)
    if listing is None:
        return None
    repository = folder._replace(revision=listing.revision, path="")
    entries, absent = (entry for _, entry in listing.entries), set[str]()
    while page := list(islice(entries, PAGE_ENTRIES)):
        at_home = await models.at_home(repository, page)
        absent.update(entry.path for entry in page if entry.url not in at_home)
    return replace(listing, is_stored=True, absent_paths=frozenset(absent))


async def _own_listing(listings: Listings, known: Task) -> Listing:
    group = known.spec.group
    assert group is not None
    files = await files_of_commit(listings, group)
    return Listing(
        source=SOURCE,
        name=known.spec.out or "",
        entries=files,
        file_count=files.next_number,
        revision=group.revision,
        tree=await listings.read_page(group.tree) if group.tree else [],
    )


async def _best_listing(models: KnownModels, folder: HubFolder) -> Listing | None:
    for commit in await models.commits_of(folder):
        # The new download is trusted as far as its hub is, so its files must not have been listed by another one.
        is_from_hub = next(iter(commit.files.values())).url.startswith(f"{folder.hub}/")
        if commit.is_whole and is_from_hub:
            return await listing_of_commit(folder._replace(revision=commit.repository.revision), commit.files)
    return None
