"""Preview, add and synchronize groups: folders, models and named lists of links."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, nullcontext
from dataclasses import dataclass, field
from secrets import token_hex
from typing import NamedTuple
from weakref import WeakValueDictionary

from msgspec.structs import replace

from ariacluster.credential_detection import added_secrets, has_same_route, has_server_secrets, is_encrypted, is_trusted
from ariacluster.domain import folder_links, path_patterns, task_validation
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import Conflict, Duplicate, InvalidInput, ListingFailed, NotEnoughSpace
from ariacluster.domain.hub_links import DEFAULT_HUB, SOURCE, parse_address, quantization_of
from ariacluster.domain.listing import StoredListing
from ariacluster.domain.member import UNKNOWN_FREE
from ariacluster.domain.task import CopyJob, Task, TaskState, name_of
from ariacluster.domain.task_spec import GroupSpec, Selection, TaskSpec, spec_hash
from ariacluster.domain.url_parser import decoded, split
from ariacluster.messages import message, text_fields
from ariacluster.protocol.groups import GroupCreate, GroupPreview, GroupResult, SyncRequest
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster.units import format_size
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.gateway.origin_probe import OriginProbe
from ariacluster_node.groups.downloaded_files import DownloadedFiles
from ariacluster_node.groups.folder_sync_planning import FolderPlanner
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.groups.hub_files import HubFiles
from ariacluster_node.groups.list_planning import ListPlanner, shared_options
from ariacluster_node.groups.model_commits import files_of_commit
from ariacluster_node.groups.plan import Draft, Plan
from ariacluster_node.groups.preview import Tree, holders_of
from ariacluster_node.peers.status_report import disk_problem
from ariacluster_node.scheduler import decisions
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.sources import gguf
from ariacluster_node.sources.interface import Lister, Listing
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import INACTIVE
from ariacluster_node.state.commands import Command, Edit, RecordSyncCheck, Submit, Sync
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.delivery_rules import ALL, with_defaults
from ariacluster_node.state.duplicates import normalize_url
from ariacluster_node.state.file_locations import Folders, folders_of, is_wanted_in, keeping_folders, named_folders
from ariacluster_node.state.handlers.file_handlers import request_of
from ariacluster_node.state.keepers import refuse_taken_folder
from ariacluster_node.state.proposals import IS_TRUSTED
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import finish_in_thread, in_turns
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.tasks.localhost_permits import LocalhostPermits
from ariacluster_node.tasks.submit import PLACEHOLDER, Submissions, patched_schedule

KEPT_LISTINGS = 4
"""Number of listings from previews that are kept for the request that follows. Each takes 2 MB of memory, and some disk."""

KEEP_LISTING_S = 600.0
"""Seconds for which the listing of a preview is kept. A user chooses files from a preview within minutes."""

_EDITED_FIELDS = ("priority", "tags", "prefer_tags", "node", "copies", "max_attempts", "not_before")
"""The fields that a request for an existing group changes in that group, if the request sets them."""

_NOT_DEFAULTS = ("url", "urls", "torrent", "metalink", "out", "checksum")
"""The fields that describe a single file, and so are refused in the `defaults` of a group."""

_HUB_REFUSALS = {
    Cause.LOGIN_NEEDED,
    Cause.NOT_FOUND,
    Cause.REPOSITORY_GATED,
    Cause.NO_REPOSITORY,
    Cause.NO_REVISION,
    Cause.NOT_IN_REPOSITORY,
}
"""The errors that show that a hub works. After any other, a model is added at a commit that the cluster has stored."""


class _SpaceCheck(NamedTuple):
    """Whether a group fits on its targets, judged by the target that will be the fullest."""

    free_bytes: int | None
    """The free space of that target now; None if no target has reported its disk."""
    problem: str
    """A message if the files can't fit; else empty."""


class _TargetSpace(NamedTuple):
    """The free disk space of a target node, and the bytes that a group needs there at least."""

    free: int
    needed: int
    node_name: str


@dataclass(frozen=True, kw_only=True)
class Groups:
    """Answers the requests that preview, add and synchronize groups.

    The methods raise `InvalidInput`, `ListingFailed`, and `Duplicate` if another group has the same destination folder. Their
    argument `by_owner` tells that the request comes from this node's owner, whose links may lead to this machine.
    """

    replica: Replica
    local_node: LocalNode
    node_status: NodeStatuses
    credentials: CredentialStore
    submissions: Submissions
    task_actions: TaskActions
    lister: Lister
    listings: Listings
    downloaded: DownloadedFiles
    origin_probe: OriginProbe
    clock: Clock
    localhost_permits: LocalhostPermits | None
    """The permissions for links to this machine; None if such links need no permission."""
    hub_choice: HubChoice
    list_stored: Callable[[TaskSpec, Task | None], Awaitable[Listing | None]]
    """Lists a model, and the existing group for it, at a commit that the cluster has stored."""
    _previews: dict[str, tuple[TaskSpec, Listing]] = field(default_factory=dict)
    """Recent listings by the id that the client got, each with the request for which it was made."""
    _list_locks: WeakValueDictionary[str, asyncio.Lock] = field(default_factory=WeakValueDictionary)
    """A lock for each named list that a request is adding links to, by name."""

    async def preview(self, request: GroupCreate, *, by_owner: bool) -> GroupPreview:
        """Return what `add` would do with this request, without changing anything. For a link to a file, see `HubFiles`."""
        hub_files = HubFiles(request, self.hub_choice.address(request.hub), self.replica, self.submissions)
        async with self._planned(hub_files.listing_request(), by_owner, tree := Tree()) as plan:
            space = await self._estimate_space(plan)
            is_everywhere = plan.spec.copies == ALL
            as_folder = GroupPreview(
                name=plan.spec.out or "",
                folder=plan.spec.path,
                source=plan.group.source,
                revision=plan.group.revision,
                listing=plan.listing_id,
                file_count=plan.selected.count,
                total_bytes=plan.selected.total_bytes,
                unsized_count=plan.selected.unsized_count,
                excluded_count=plan.excluded_count,
                tree=tree.entries(),
                deliver_to_name=ALL if is_everywhere else self.replica.state.name_of(plan.target or ""),
                keepers=self._names(list(self._folders) if is_everywhere else self._keepers(plan)),
                free_bytes=space.free_bytes,
                **text_fields("space_problem", space.problem),
                group=plan.id if plan.known else None,
                changes=plan.changes(),
            )
            return await hub_files.preview(plan, as_folder)

    async def add(self, request: GroupCreate, *, by_owner: bool) -> GroupResult:
        """Add a group, or synchronize the existing group that has the same link. Raises `NotEnoughSpace`.

        The change is committed when this returns.
        """
        # Requests for the same named list run one at a time. A script may add its links in parallel, and all requests but one
        # would otherwise be refused as outdated.
        lock = self._list_locks.setdefault(request.name or "", asyncio.Lock()) if request.text else nullcontext()
        async with lock, self._planned(request, by_owner) as plan:
            if not plan.selected.count:
                raise InvalidInput("group.nothing_selected", total=plan.excluded_count, field="include")
            if plan.known and plan.drops_moved_files and not plan.draft.files.count:
                raise Conflict("sync.moved_away", id=plan.id, name=name_of(plan.known))
            await self._check_space(plan, request.defaults.force)
            new_keepers = self._names(self._new_keepers(plan)) if plan.known else []
            commit = self._commit_sync if plan.known else self._commit_new
            await commit(plan, paused=request.defaults.paused)
        self._previews.pop(plan.listing_id, None)
        task = self.task_actions.show(plan.id)
        return GroupResult(
            task=task,
            created=plan.known is None,
            target=plan.target,
            new_keepers=new_keepers,
            changes=plan.changes(),
            suggests_hf_cache=self._suggests_hf_cache(plan),
        )

    def _suggests_hf_cache(self, plan: Plan) -> bool:
        """Return whether to tell the user about `hf_cache`: no node uses that setting, and this is the first hub model."""
        state = self.replica.state
        if plan.known or plan.group.source != SOURCE or any(member.hf_cache for member in state.members.values()):
            return False
        others = (_group_of(state.tasks[task_id].spec) for task_id in state.groups if task_id != plan.id)
        return not any(other.source == SOURCE and not other.is_for_hub_mirror for other in others)

    async def sync(self, task_id: str, request: SyncRequest) -> GroupResult:
        """List a group's source again, and fetch what is new. Raises `TaskNotFound` and `NotEnoughSpace`.

        The change is committed when this returns. A named list has no source, so it can only have files excluded.
        """
        group = self.task_actions.find(task_id)
        if not (group.listing and (group.spec.urls or request.exclude)):
            raise InvalidInput(
                "group.no_source" if group.is_group else "group.no_group", id=group.id, name=name_of(group), field="id"
            )
        if group.is_for_hub_mirror:
            raise InvalidInput("sync.hub_mirror", field="id")
        path_patterns.check(GroupSpec(exclude=tuple(request.exclude)))
        spec = self.credentials.decrypt(group.spec)
        with closing(Draft(group.listing, self.clock.now())) as draft:
            plan = Plan(
                id=group.id,
                known=group,
                spec=spec,
                draft=draft,
                replaces=request.replace,
                is_trusted=IS_TRUSTED.get(),
                may_use_logins=self._may_use_logins(group),
                # A user who excludes files wants fewer of them, and not the moved ones back.
                drops_moved_files=bool(request.exclude),
            )
            if spec.urls:
                self._absorb_twins(plan, group)
                await self._plan_sync(plan, group, request.exclude)
            else:
                await ListPlanner(plan, self.downloaded).exclude(request.exclude)
            if not draft.files.count:
                raise InvalidInput("group.nothing_selected", total=plan.dropped.count, field="exclude")
            if not request.dry_run:
                await self._check_space(plan, request.force)
                await self._commit_sync(plan, paused=False)
        problem = (await self._estimate_space(plan)).problem if request.dry_run else ""
        return GroupResult(
            task=self.task_actions.show(plan.id), changes=plan.changes(), **text_fields("space_problem", problem)
        )

    async def scheduled_sync(self, group: Task) -> list[Command]:
        """List a group's source again for its schedule, and return the commands that record the check and fetch what is new.

        Raises the same errors as `sync`.
        """
        assert group.listing is not None
        assert group.spec.sync_schedule is not None
        spec, schedule = self.credentials.decrypt(group.spec), group.spec.sync_schedule
        with closing(Draft(group.listing, self.clock.now())) as draft:
            plan = Plan(
                id=group.id,
                known=group,
                spec=spec,
                draft=draft,
                replaces=schedule.replaces,
                is_trusted=not schedule.spares_users_files,
                may_use_logins=self._may_use_logins(group),
                drops_moved_files=True,
            )
            await self._plan_sync(plan, group, [])
            problem = message("sync.changed", n=plan.outdated_count, id=group.id) if plan.outdated_count else ""
            record = RecordSyncCheck(group.id, spec_hash(group.spec), problem)
            if not plan.is_worth_a_scheduled_run:
                return [record]
            await self._check_space(plan, force=False)
            await self._store_tree(plan)
            plan.group = replace(plan.group, listing=await draft.store(self.listings))
        stored = replace(group.spec, group=plan.group)
        task_validation.validate_size(stored)
        return [record, Sync(group.id, stored, record.expected_hash, is_scheduled=True)]

    # -- planning -----------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def _planned(self, request: GroupCreate, by_owner: bool, tree: Tree | None = None) -> AsyncIterator[Plan]:
        """Validate a request, list its source, and yield the resulting plan. The plan's draft is closed after the block."""
        if tag := quantization_of((request.url or "").strip(), self.hub_choice.address(request.hub)):
            request = replace(request, include=[*request.include, f":{tag.upper()}"])
        requested = self._validate(request)
        schedule = patched_schedule(requested, _patch_of(request, requested))
        spec = replace(with_defaults(requested, self.replica.state), sync_schedule=schedule)
        groups = self._groups_like(spec)
        target = requested.deliver_to or self._implied_target(spec, groups)
        known = self._group_to_sync(spec, groups, target)
        with closing(Draft((known and known.listing) or StoredListing(), self.clock.now())) as draft:
            plan = Plan(
                id=known.id if known else token_hex(8),
                known=known,
                spec=replace(spec, deliver_to=target),
                draft=draft,
                target=target,
                is_target_implied=not spec.deliver_to,
                replaces=request.replace,
                is_trusted=IS_TRUSTED.get(),
                may_use_logins=self._may_use_logins(known),
                tree=tree,
            )
            if known:
                self._merge_into_known(plan, known, request)
                # Adding a subscription for another node is like copying it there, unless the request names files.
                plan.drops_moved_files = bool(self._new_keepers(plan)) and not request.include
            if request.text is None:
                await self._plan_folder(plan, request, _group_of(requested), by_owner)
            else:
                self._check_group(plan)
                await ListPlanner(plan, self.downloaded).add_links(request.text, request.defaults)
            yield plan

    def _may_use_logins(self, group: Task | None) -> bool:
        """Return whether the listing of a group gets remembered logins, as its files do. None stands for a new group."""
        state = self.replica.state
        is_locked = state.lock is not None
        return trust.may_use_logins(group, state.members, is_locked=is_locked) if group else is_locked

    def _merge_into_known(self, plan: Plan, known: Task, request: GroupCreate) -> None:
        """Base the plan on the existing group `known`, with the request's edits and file patterns applied to it."""
        requested = plan.spec
        plan.patch = _patch_of(request, requested)
        plan.login = (split(requested.urls[0]).login or "") if requested.urls else ""
        plan.spec = self.credentials.decrypt(self.submissions.patched(known, plan.patch, plan.login))
        # The request's secrets must not take another route than it asks for. The user may not even know of the existing
        # group, which anybody can have added with a proxy.
        if added_secrets(self.credentials.decrypt(known.spec), requested) and not has_same_route(requested, plan.spec):
            raise InvalidInput("group.other_route", id=known.id, name=name_of(known), field="options")
        plan.is_suspect = self.replica.state.lock is not None and trust.is_unowned(known, self.replica.state.members)
        if plan.is_suspect and not has_same_route(requested, plan.spec):
            raise InvalidInput("group.anonymous_route", id=known.id, name=name_of(known), field="options")
        self._absorb_twins(plan, known)
        added = Selection(tuple(request.include), tuple(request.exclude))
        # The patterns of a group that has had all its files must stay, so that a sync still compares those files.
        if known.state is TaskState.CANCELED and not any(copy.arrived_at for copy in known.copies):
            plan.group = replace(plan.group, include=added.include, exclude=added.exclude, earlier=())
        else:
            plan.group = path_patterns.extended(plan.group, added)

    def _absorb_twins(self, plan: Plan, known: Task) -> None:
        """Find duplicates of `known` that share a keeper (`Plan.twins`), and add their patterns and `copies` to the plan."""
        if not known.spec.urls:  # Two named lists with the same name are no duplicates, because their links differ.
            return
        folders = self._folders
        keepers = set(folders if plan.spec.copies == ALL else self._keepers(plan))
        for other in self._groups_like(self.credentials.decrypt(known.spec)):
            shares_keeper = not keepers.isdisjoint(keeping_folders(other, folders))
            if other.id != known.id and other.spec.path == known.spec.path and shares_keeper:
                plan.twins.append(other)
                plan.group = path_patterns.united(plan.group, _group_of(other.spec))
                plan.spec = replace(plan.spec, copies=plan.spec.copies or other.spec.copies)

    async def _plan_folder(self, plan: Plan, request: GroupCreate, requested: GroupSpec, by_owner: bool) -> None:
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

    async def _plan_sync(self, plan: Plan, group: Task, exclude: list[str]) -> None:
        """Fill in the plan for synchronizing `group` with a new listing of its source, leaving out the `exclude` patterns."""
        plan.group = path_patterns.excluding(plan.group, exclude)
        path_patterns.check(plan.group)
        task_validation.check_before_download(group.id, plan.spec)
        plan.local_servers = self.localhost_permits.servers_of(group) if self.localhost_permits else ()
        listing = await self.lister.list_files(plan.request, local_servers=plan.local_servers)
        quantizations = await _quantizations_in(listing, plan.group)
        # The model must not move on to a commit in which it has no weights.
        if quantizations.missing:
            raise InvalidInput("group.quantization_gone", tag=min(quantizations.missing), id=group.id)
        await self._compare(plan, listing, plan.group, quantizations)
        if listing.revision and not (plan.selected.count or exclude):
            raise InvalidInput("group.nothing_selected", total=plan.excluded_count)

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
        await FolderPlanner(plan, listing, requested, quantizations, self.origin_probe).run(self.downloaded)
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
        state, source = self.replica.state, _source_of(spec)
        groups = (state.tasks[task_id].spec for task_id in state.groups)
        taken = {other.out: other for other in groups if other.dir == spec.dir and _source_of(other) != source}
        name = listing.name
        while other := taken.get(name):
            other_folder = parse_address(other.urls[0]) if _group_of(other).source == SOURCE else None
            name = parse_address(spec.urls[0]).distinct_name(name, other_folder)
        return name

    def _validate(self, request: GroupCreate) -> TaskSpec:
        """Validate a request, and return the spec of the requested group with decrypted secrets. It may have no name yet."""
        defaults = request.defaults
        if (request.url is None) == (request.text is None):
            raise InvalidInput("group.url_or_text", field="url")
        for name in _NOT_DEFAULTS:
            if getattr(defaults, name) is not None or name in defaults.options:
                raise InvalidInput("group.no_default", name=name, field=f"defaults.{name}")
        if request.url is None:
            if not request.name or request.include or request.exclude:
                raise InvalidInput("group.list_fields", field="name")
            spec = self.submissions.validate(replace(defaults, url=PLACEHOLDER, out=request.name))
            return replace(spec, urls=(), headers=(), options=shared_options(spec.options), group=GroupSpec())
        hub = self.hub_choice.address(request.hub)
        link, source = folder_links.resolve(request.url.strip(), hub)
        group = GroupSpec(source=source, include=tuple(request.include), exclude=tuple(request.exclude))
        path_patterns.check(group)
        spec = self.credentials.decrypt(self.submissions.validate(replace(defaults, url=link, out=request.name)))
        named_hub = "" if self.hub_choice.is_own_hub_mirror(request.hub) else request.hub.strip()
        named_servers = [request.url.strip(), named_hub or DEFAULT_HUB]
        if source == SOURCE and has_server_secrets(spec) and not is_trusted(link, named_servers):
            raise InvalidInput("group.token_for_hub_mirror", mirror=hub, hub=DEFAULT_HUB, field="hub")
        return replace(spec, group=group)

    def _implied_target(self, spec: TaskSpec, groups: list[Task]) -> str:
        """Return the target node for a request that names none. `groups` are the existing groups with the same link."""
        copies = (group.copy_in(self.replica.folder) for group in groups)
        is_passing_through = any(copy and copy.is_temporary for copy in copies)
        if groups and self.replica.standalone and not is_passing_through:
            # The cluster has this folder already, so a user who adds it while away from the cluster needs it on this node.
            return self.replica.node_id
        return spec.deliver_to or spec.node or self._default_target()

    def _group_to_sync(self, spec: TaskSpec, groups: list[Task], target: str) -> Task | None:
        """Return which of the existing `groups` a request for `target` synchronizes; None if it needs a new group."""
        folders = self._folders
        targets = set(named_folders(target, folders))
        kept = [group for group in groups if not targets.isdisjoint(keeping_folders(group, folders))]
        if kept:
            # If two groups share a folder, the one with the later listing has the newer files.
            twins = (group for group in kept if group.spec.path == kept[0].spec.path)
            return max(twins, key=lambda group: _group_of(group.spec).listing.listed_at)
        # A group whose files are only on removed nodes is not synchronized. Such a node may come back, and a new download
        # must not replace the files that it has kept.
        sources = [group for group in groups if not _has_lost_its_keepers(group, folders)]
        # A node without a leader can't get files from other nodes, so only the groups that it has a copy of count.
        if self.replica.standalone:
            sources = [group for group in sources if group.copy_in(self.replica.folder)]
        alike = (group for group in sources if _has_same_selection(group.spec, spec))
        return next(alike, None)

    def _groups_like(self, spec: TaskSpec) -> list[Task]:
        """Return the groups with the same link as `spec`, the oldest first.

        If `spec` has a user name, a folder name or a `dir`, these must match, too.
        """
        spec, state = self.credentials.encrypt(spec), self.replica.state
        source, user = _source_of(spec), _user_of(spec)

        def matches(other: TaskSpec) -> bool:
            # A server may show each account its own files under the same link.
            is_same_source = _source_of(other) == source and (not user or _user_of(other) in ("", user))
            return is_same_source and spec.out in (None, other.out) and spec.dir in ("", other.dir)

        groups = (state.tasks[task_id] for task_id in state.groups if not state.tasks[task_id].is_for_hub_mirror)
        return sorted((group for group in groups if matches(group.spec)), key=lambda group: group.seq)

    def _default_target(self) -> str:
        """Return this node's id, or if this node is drained, the id of the available node with the most free space."""
        me = self.replica.state.members.get(self.replica.node_id, self.local_node.member)
        if me.drain_until is None:
            return me.id
        nodes = decisions.candidates(self.replica.state, self.node_status.views())
        return max(nodes, key=lambda node: (node.view.online, node.view.member.drain_until is None, node.free)).id

    async def _list(self, plan: Plan, request: GroupCreate) -> Listing:
        """Return the source's listing: the one kept from the request's preview if that covers the plan, or else a new one."""
        if (kept := self._previews.get(request.listing)) and _covers(kept[0], plan.spec):
            plan.listing_id = request.listing
            return kept[1]
        detect = request.detect and not plan.known
        try:
            listing = await self.lister.list_files(plan.request, local_servers=plan.local_servers, detect=detect)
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

    def _check_group(self, plan: Plan) -> None:
        """Raise an error if the planned group's folder name or size is invalid, or if another group has its folder."""
        task_validation.validate_folder(plan.spec.path, "name")
        task_validation.validate_size(self.credentials.encrypt(plan.spec))
        placed = replace(plan.spec, deliver_to=plan.target)
        ignored = [plan.id, *(twin.id for twin in plan.twins)]
        if self._new_keepers(plan) and (refusal := refuse_taken_folder(self.replica.state, placed, ignored)):
            raise Duplicate(refusal.detail, field="name", task=refusal.task)

    # -- keepers ------------------------------------------------------------------------------------------------

    @property
    def _folders(self) -> Folders:
        return folders_of(self.replica.state.members)

    def _old_keepers(self, plan: Plan) -> list[str]:
        """Return the ids of the download folders that already keep the plan's existing group or its duplicates."""
        groups = [plan.known, *plan.twins] if plan.known else []
        return list(dict.fromkeys(folder for group in groups for folder in keeping_folders(group, self._folders)))

    def _new_keepers(self, plan: Plan) -> list[str]:
        """Return the ids of the plan's target folders that are not yet permanent keepers of the group.

        A keeper is not permanent if a move is taking its files away, or if the rule `copies` has chosen it and may still
        choose another folder, because it doesn't have all files yet.
        """
        copies = plan.known.copies if plan.known else ()
        unsure = {copy.folder for copy in copies if copy.job is CopyJob.RULE and not copy.arrived_at}
        lasting = set(self._old_keepers(plan)) - unsure - {copy.replaces for copy in copies}
        return [folder for folder in named_folders(plan.target, self._folders) if folder not in lasting]

    def _keepers(self, plan: Plan) -> list[str]:
        return list(dict.fromkeys(self._old_keepers(plan) + self._new_keepers(plan)))

    def _names(self, keepers: list[str]) -> list[str]:
        """Return the name of one node for each of these download folders, sorted."""
        folders = self._folders
        return sorted(folders[keeper].members[0].name for keeper in keepers)

    async def _estimate_space(self, plan: Plan) -> _SpaceCheck:
        """Estimate whether the group's files fit on the nodes that the request names as targets.

        Other keepers are not checked, because the group doesn't wait for them.
        """
        nodes = decisions.candidates(self.replica.state, self.node_status.views())
        targets = named_folders(plan.target or plan.spec.deliver_to, self._folders)
        needs = []
        for node in holders_of([keeper for keeper in self._keepers(plan) if keeper in targets], nodes):
            report, path = node.view.report, plan.spec.path
            # The space of a disk that is not mounted is unknown, too. The group waits for that disk.
            if report and (report.free_for(path) == UNKNOWN_FREE or disk_problem(path, report.disks)):
                continue
            free = max(0, node.free_for(path))
            needs.append(_TargetSpace(free, await self._least_need(plan, node), node.view.member.name))
        if not needs:
            return _SpaceCheck(None, "")
        free, needed, node_name = min(needs, key=lambda target: target.free - target.needed)
        problem = message("group.no_space", size=format_size(needed), free=format_size(free), node=node_name)
        return _SpaceCheck(free, problem if needed > free else "")

    async def _least_need(self, plan: Plan, node: Candidate) -> int:
        """Return a lower bound for the disk space in bytes that the plan needs on `node`.

        The node works out the exact number itself before it begins; see `GroupSpace`.
        """
        total = plan.draft.files.total_bytes
        if node.view.member.folder in self._old_keepers(plan):
            new, replacement = plan.new.total_bytes, plan.replacement_bytes
        else:
            new, replacement = total, 0
        if new and new + replacement > node.free_for(plan.spec.path):
            # The group may inherit or replace the files that an earlier download has left in its folder.
            present = await self.downloaded.bytes_below(plan.id, plan.spec.path, node.id)
            new = min(new, max(0, total - present))
        return new + replacement

    async def _check_space(self, plan: Plan, force: bool) -> None:
        if not force and (problem := (await self._estimate_space(plan)).problem):
            raise NotEnoughSpace(problem)

    # -- committing ---------------------------------------------------------------------------------------------

    async def _commit_new(self, plan: Plan, *, paused: bool) -> None:
        await self._store_tree(plan)
        plan.group = replace(plan.group, listing=await plan.draft.store(self.listings))
        spec = await self._stored(plan, plan.spec)
        await self.replica.change(Submit(plan.id, spec, paused=paused, is_target_implied=plan.is_target_implied))

    async def _commit_sync(self, plan: Plan, *, paused: bool) -> None:
        """Commit the plan for an existing group: run the group again if there is anything to do, or else only edit it."""
        assert plan.known is not None
        target = plan.target if self._new_keepers(plan) else None
        is_stuck = plan.known.state in INACTIVE or self._waits_for_other_nodes(plan.known)
        # A problem that a scheduled check has recorded is only cleared by running the group.
        must_run = bool(target or plan.twins or plan.known.sync_problem) or plan.changes_files or is_stuck
        if not target and (target := self._waiting_keeper(plan, must_run)):
            must_run = True
        await self._store_tree(plan)
        if must_run:
            plan.group = replace(plan.group, listing=await plan.draft.store(self.listings))
        # A user may have edited the group while it was listed.
        current = self.task_actions.find(plan.id)
        if current.spec.group != plan.known.spec.group or request_of(current.spec) != request_of(plan.known.spec):
            raise Conflict("group.changed")
        spec = self.credentials.decrypt(self.submissions.patched(current, plan.patch, plan.login))
        if must_run and not spec.urls:  # The headers and the other options of a named list have moved into its entries.
            spec = replace(spec, headers=(), options=shared_options(spec.options))
        stored = await self._stored(plan, replace(spec, group=plan.group, copies=spec.copies or plan.spec.copies))
        if must_run:
            twins = tuple(twin.id for twin in plan.twins)
            await self.replica.change(Sync(plan.id, stored, spec_hash(current.spec), target, paused, twins))
        elif stored != current.spec:
            await self.replica.change(Edit(plan.id, stored, spec_hash(current.spec)))

    async def _store_tree(self, plan: Plan) -> None:
        """Store the list of all files of a model's repository, if the plan has one, and refer to it in `GroupSpec.tree`."""
        if (files := plan.repository_files) is not None:
            plan.group = replace(plan.group, tree=await self.listings.store_page(files) if files else "")

    def _waiting_keeper(self, plan: Plan, must_run: bool) -> str | None:
        """Return the request's target (or else this node) if it is a keeper that must still get the group's newer files.

        Otherwise return None. The cluster must know that the user has asked for this keeper, because it then continues from
        the server if it loses contact with the other nodes.
        """
        assert plan.known is not None
        target = plan.target or self.replica.node_id
        named = named_folders(target, self._folders)
        copy = plan.known.copy_in(named[0]) if len(named) == 1 else None
        if copy is None or not copy.is_keeper or copy.is_requested or not copy.arrived_at:
            return None
        is_leaving = any(other.replaces == copy.folder for other in plan.known.copies)
        return target if (must_run or copy.job) and not is_leaving else None

    def _waits_for_other_nodes(self, group: Task) -> bool:
        """Return whether this node has no leader, and waits for files of the group from other nodes."""
        is_waiting = is_wanted_in(group, self.replica.folder, self._folders)
        return self.replica.standalone and is_waiting and group.assigned_to != self.replica.node_id

    async def _stored(self, plan: Plan, spec: TaskSpec) -> TaskSpec:
        """Return the spec in the encrypted form for the log. If its link leads to this machine, also save the permission."""
        stored = self.credentials.encrypt(spec)
        task_validation.validate_size(stored)
        if self.localhost_permits and plan.local_servers:
            [permitted] = await self.localhost_permits.permit([Submit(plan.id, stored)])
            return permitted.spec
        return stored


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
    if _has_same_selection(plan.known.spec, replace(plan.spec, group=requested)):
        return
    is_requested = quantizations.selector(requested)
    async for _, entry in in_turns(latest.entries):
        if is_requested(entry.path) and not plan.listing.entries.find(entry.path):
            raise Conflict("group.needs_update", path=entry.path)


def _patch_of(request: GroupCreate, requested: TaskSpec) -> TaskPatch:
    """Return the edit that a request makes to an existing group: the fields that the request sets.

    For a named list, the edit has no headers and secret options, because these are only for the links of this request.
    """
    names = (*_EDITED_FIELDS, "headers", "options") if request.url else _EDITED_FIELDS
    unset = TaskCreate()
    fields = {name: value for name in names if (value := getattr(request.defaults, name)) != getattr(unset, name)}
    if requested.options and not request.url:
        fields["options"] = requested.options
    if request.sync_every is not None:
        fields["sync_every"] = request.sync_every
    if request.sync_every and request.replace:
        fields["sync_replaces"] = True
    return TaskPatch(**fields)


def _group_of(spec: TaskSpec) -> GroupSpec:
    return spec.group or GroupSpec()


def _has_lost_its_keepers(group: Task, folders: Folders) -> bool:
    """Return whether the group's files are only on nodes that have left the cluster."""
    return any(copy.arrived_at for copy in group.copies) and not keeping_folders(group, folders)


def _has_same_selection(first: TaskSpec, second: TaskSpec) -> bool:
    groups = _group_of(first), _group_of(second)
    return path_patterns.covers(*groups) and path_patterns.covers(*reversed(groups))


def _source_of(group: TaskSpec) -> list[str]:
    """Return the group's link in a normalized form, for comparing groups. The list is empty for a named list."""
    return [normalize_url(url).rstrip("/") for url in group.urls]


def _user_of(group: TaskSpec) -> str:
    """Return the user name with which an encrypted spec logs in; empty if there is none or it is a secret token.

    A token can't identify an account, because it may be renewed.
    """
    link = split("".join(group.urls))
    option = "http-user" if link.scheme.startswith("http") else "ftp-user"
    user = decoded((link.login or "").partition(":")[0]) or group.options.get(option, "")
    return "" if is_encrypted(user) else user


def _covers(listed: TaskSpec, wanted: TaskSpec) -> bool:
    """Return whether a listing that was made for the request `listed` has all files, with sizes, that `wanted` selects."""
    if _group_of(listed).listing != _group_of(wanted).listing:
        return False  # The group has been synced since, so this listing could bring older files back.
    return path_patterns.covers(_group_of(listed), _group_of(wanted)) and request_of(listed) == request_of(wanted)
