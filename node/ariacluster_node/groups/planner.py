"""Fill in the `Plan` for a group: list its source, and compare the result with the files that the group has."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from secrets import token_hex

from msgspec.structs import replace

from ariacluster.domain import path_patterns, task_validation
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import Conflict, InvalidInput, ListingFailed
from ariacluster.domain.hub_links import SOURCE, parse_address
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.groups.downloaded_files import DownloadedFiles
from ariacluster_node.groups.folder_sync_planning import FolderPlanner
from ariacluster_node.groups.list_planning import ListPlanner
from ariacluster_node.groups.model_commits import files_of_commit
from ariacluster_node.groups.plan import Plan, group_of, has_same_selection, source_of
from ariacluster_node.groups.targets import Targets
from ariacluster_node.sources import gguf
from ariacluster_node.sources.interface import Listing
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.queries.same_files import request_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import finish_in_thread, in_turns
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.tasks.localhost_permits import LocalhostPermits
from ariacluster_node.tasks.tagged_sources import TaggedSources

KEPT_LISTINGS = 4
"""Number of listings from previews that are kept for the request that follows. Each takes 2 MB of memory, and some disk."""

KEEP_LISTING_S = 600.0
"""Seconds for which the listing of a preview is kept. A user chooses files from a preview within minutes."""

_HUB_REFUSALS = {
    Cause.LOGIN_NEEDED,
    Cause.NOT_FOUND,
    Cause.REPOSITORY_GATED,
    Cause.NO_REPOSITORY,
    Cause.NO_REVISION,
    Cause.NOT_IN_REPOSITORY,
    Cause.NO_NODE_MAY_LIST,
}
"""The errors that don't show that a hub is down. After any other, a model is added at a commit that the cluster has stored."""


@dataclass(frozen=True, kw_only=True)
class Planner:
    """Works out what a request changes in a group. It proposes no command."""

    replica: Replica
    credentials: CredentialStore
    targets: Targets
    sources: TaggedSources
    listings: Listings
    downloaded: DownloadedFiles
    localhost_permits: LocalhostPermits | None
    """The permissions for links to this machine; None if such links need no permission."""
    list_stored: Callable[[TaskSpec, Task | None], Awaitable[Listing | None]]
    """Lists a model, and the existing group for it, at a commit that the cluster has stored."""
    _previews: dict[str, tuple[TaskSpec, Listing]] = field(default_factory=dict, init=False)
    """Recent listings by the id that the client got, each with the request for which it was made."""

    async def plan_folder(self, plan: Plan, request: GroupCreate, requested: GroupSpec, by_owner: bool) -> None:
        """Fill in the plan for a request to add a folder or model. `requested` has the request's own file patterns."""
        path_patterns.check(plan.group)
        # The owner's request permits links to this machine only for what it contains itself, because anybody may have edited
        # the headers of an existing group.
        if (links := self.localhost_permits) and by_owner and (not plan.known or links.servers_of(plan.known)):
            plan.local_servers = await links.own_servers(plan.spec)
        listing = await self._list(plan, request)
        quantizations = await _quantizations_in(listing, plan.group)
        for tag in gguf.tags_of(requested):
            if tag in quantizations.missing:
                raise quantizations.missing[tag]
        await self._compare(plan, listing, requested, quantizations)
        if plan.newer_commit:
            await _check_available(plan, listing, requested, quantizations)

    async def plan_sync(self, plan: Plan, group: Task, exclude: list[str]) -> None:
        """Fill in the plan for synchronizing `group` with a new listing of its source, leaving out the `exclude` patterns."""
        plan.group = path_patterns.excluding(plan.group, exclude)
        path_patterns.check(plan.group)
        task_validation.check_before_download(group.id, plan.spec)
        plan.local_servers = self.localhost_permits.servers_of(group) if self.localhost_permits else ()
        listing = await self.sources.list_files(plan.request, local_servers=plan.local_servers)
        quantizations = await _quantizations_in(listing, plan.group)
        # The model must not move on to a commit in which it has no weights.
        if quantizations.missing:
            raise InvalidInput("group.quantization_gone", tag=min(quantizations.missing), id=group.id)
        await self._compare(plan, listing, plan.group, quantizations)
        if listing.revision and not (plan.selected.count or exclude):
            raise InvalidInput("group.nothing_selected", total=plan.excluded_count)

    async def plan_links(self, plan: Plan, text: str, defaults: TaskCreate) -> None:
        """Fill in the plan for a request to add the links in `text` to a named list."""
        self._check_group(plan)
        has_torrent_nodes = bool(self.replica.state.settings.torrent_nodes)
        planner = ListPlanner(plan, self.downloaded, self.credentials.check_storing, has_torrent_nodes)
        await planner.add_links(text, defaults)

    async def plan_exclusion(self, plan: Plan, exclude: list[str]) -> None:
        """Fill in the plan for a request to leave the files that match `exclude` out of a named list."""
        await ListPlanner(plan, self.downloaded, self.credentials.check_storing).exclude(exclude)

    def forget_listing(self, plan: Plan) -> None:
        """Stop keeping the listing of a plan that has been committed."""
        self._previews.pop(plan.listing_id, None)

    async def _list(self, plan: Plan, request: GroupCreate) -> Listing:
        """Return the source's listing: the one kept from the request's preview if that covers the plan, or else a new one."""
        if (kept := self._previews.get(request.listing)) and _covers(kept[0], plan.spec):
            plan.listing_id = request.listing
            return kept[1]
        detect = request.detect and not plan.known
        try:
            listing = await self.sources.list_files(plan.request, local_servers=plan.local_servers, detect=detect)
        except ListingFailed as error:
            is_hub_absent = plan.group.source == SOURCE and _HUB_REFUSALS.isdisjoint(causes_in(error.message))
            if not (is_hub_absent and (stored := await self.list_stored(plan.spec, plan.known))):
                raise
            listing = stored
        if len(self._previews) >= KEPT_LISTINGS:
            del self._previews[next(iter(self._previews))]
        plan.listing_id = token_hex(16)
        self._previews[plan.listing_id] = plan.spec, listing
        asyncio.get_running_loop().call_later(KEEP_LISTING_S, self._previews.pop, plan.listing_id, None)
        return listing

    async def _compare(
        self, plan: Plan, listing: Listing, requested: GroupSpec, quantizations: gguf.Quantizations
    ) -> None:
        """Name and validate the planned group, and compare the source's listing with the files that the group has."""
        if await self._holds_back(plan, listing):
            plan.newer_commit = listing.revision
            files = await files_of_commit(self.listings, plan.group)
            listing = replace(listing, entries=files, file_count=files.next_number, revision=plan.group.revision)
            quantizations = await _quantizations_in(listing, plan.group)
        else:
            plan.repository_files = listing.tree
        plan.listing = listing
        plan.spec = replace(plan.spec, out=plan.spec.out or self._free_name(plan.spec, listing))
        plan.group = replace(plan.group, source=listing.source)
        if listing.revision != plan.group.revision:
            plan.group = replace(plan.group, revision=listing.revision, revision_at=plan.draft.listed_at)
        self._check_group(plan)
        await FolderPlanner(plan, listing, requested, quantizations, self.sources).run(self.downloaded)
        if plan.newer_commit:  # The planner has compared the files with the model's own commit.
            plan.unchanged_count = max(0, plan.unchanged_count - plan.outdated_count)

    async def _holds_back(self, plan: Plan, listing: Listing) -> bool:
        """Return whether a model stays at its commit, because the listed one would need `replace`. Count the files in the way.

        Raises `Conflict` if an update was canceled, because the model can then neither stay nor go on without `replace`.
        """
        if plan.known is None or not plan.known.is_model or plan.replaces:
            return False
        if plan.known.has_canceled_update:
            raise Conflict("sync.canceled_update", id=plan.id)
        if listing.revision == plan.group.revision:
            return False
        async for page in self.downloaded.pages(plan.known):
            async for file in in_turns(page):
                is_lacking_everywhere = file.needs_retry and not file.may_exist
                if file.entry.is_dropped or is_lacking_everywhere:
                    continue
                if (found := listing.entries.find(file.entry.path)) is None:
                    plan.gone.add(file.entry)
                elif not file.entry.has_content_of(found.entry):
                    plan.changed.add(found.entry)
        return bool(plan.changed.count or plan.gone.count)

    def _free_name(self, spec: TaskSpec, listing: Listing) -> str:
        """Return the folder name for a new group.

        A model gets a name that no group from another source uses on any node, because it may be copied there later.
        """
        if listing.source != SOURCE:
            return listing.name
        state, source = self.replica.state, source_of(spec)
        groups = (state.tasks[task_id].spec for task_id in state.groups)
        taken = {other.out: other for other in groups if other.dir == spec.dir and source_of(other) != source}
        name = listing.name
        while other := taken.get(name):
            other_folder = parse_address(other.urls[0]) if group_of(other).source == SOURCE else None
            name = parse_address(spec.urls[0]).distinct_name(name, other_folder)
        return name

    def _check_group(self, plan: Plan) -> None:
        """Raise an error if the planned group's folder name or size is invalid, or if another group has its folder."""
        task_validation.validate_folder(plan.spec.path, "name")
        task_validation.validate_size(self.credentials.encrypt(plan.spec))
        self.targets.check_sole_owner(plan)


async def _quantizations_in(listing: Listing, group: GroupSpec) -> gguf.Quantizations:
    """Match the quantization tags in the group's patterns, such as `:Q4_K_M`, to the GGUF files of the listing."""
    if not gguf.tags_of(group):
        return gguf.Quantizations(group, [])
    paths = [entry.path async for _, entry in in_turns(listing.entries) if gguf.is_gguf(entry.path)]
    return await finish_in_thread(gguf.Quantizations, group, paths)


async def _check_available(
    plan: Plan, latest: Listing, requested: GroupSpec, quantizations: gguf.Quantizations
) -> None:
    """Raise `Conflict` if a request with new patterns asks for a file that only a model's `latest` commit is known to have."""
    assert plan.known is not None
    assert plan.listing is not None
    if has_same_selection(plan.known.spec, replace(plan.spec, group=requested)):
        return
    is_requested = quantizations.selector(requested)
    async for _, entry in in_turns(latest.entries):
        if is_requested(entry.path) and not plan.listing.entries.find(entry.path):
            raise Conflict("group.needs_update", path=entry.path)


def _covers(listed: TaskSpec, wanted: TaskSpec) -> bool:
    """Return whether a listing that was made for the request `listed` has all files, with sizes, that `wanted` selects."""
    if group_of(listed).listing != group_of(wanted).listing:
        return False  # The group has been synced since, so this listing could bring older files back.
    return path_patterns.covers(group_of(listed), group_of(wanted)) and request_of(listed) == request_of(wanted)
