"""Preview, add and synchronize groups: folders, models and named lists of links."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, nullcontext
from dataclasses import dataclass, field
from secrets import token_hex
from weakref import WeakValueDictionary

from msgspec.structs import replace

from ariacluster.credential_detection import added_secrets, has_same_route, has_server_secrets, is_encrypted, is_trusted
from ariacluster.domain import folder_links, path_patterns, task_validation
from ariacluster.domain.errors import Conflict, Duplicate, InvalidInput
from ariacluster.domain.hub_links import DEFAULT_HUB, SOURCE, quantization_of
from ariacluster.domain.listing import StoredListing
from ariacluster.domain.task import Task, TaskState, name_of
from ariacluster.domain.task_spec import GroupSpec, Selection, TaskSpec, spec_hash
from ariacluster.domain.url_parser import decoded, split
from ariacluster.messages import message, text_fields
from ariacluster.protocol.groups import GroupCreate, GroupPreview, GroupResult, SyncRequest
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.groups.hub_files import HubFiles
from ariacluster_node.groups.list_planning import shared_options
from ariacluster_node.groups.plan import Draft, Plan, group_of, has_same_selection, source_of
from ariacluster_node.groups.planner import Planner
from ariacluster_node.groups.preview import Tree
from ariacluster_node.groups.targets import Targets
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import INACTIVE
from ariacluster_node.state.commands import Command, Edit, RecordSyncCheck, Submit, Sync, SyncKind
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.delivery_rules import ALL, with_defaults
from ariacluster_node.state.file_locations import Folders, is_wanted_in, keeping_folders, named_folders
from ariacluster_node.state.proposals import IS_TRUSTED
from ariacluster_node.state.queries.same_files import request_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.tasks.localhost_permits import LocalhostPermits
from ariacluster_node.tasks.submit import PLACEHOLDER, Submissions, patched_schedule

_EDITED_FIELDS = ("priority", "tags", "prefer_tags", "node", "copies", "max_attempts", "not_before")
"""The fields that a request for an existing group changes in that group, if the request sets them."""

_NOT_DEFAULTS = ("url", "urls", "torrent", "metalink", "out", "checksum")
"""The fields that describe a single file, and so are refused in the `defaults` of a group."""


@dataclass(frozen=True, kw_only=True)
class Groups:
    """Answers the requests that preview, add and synchronize groups.

    The methods raise `InvalidInput`, `ListingFailed`, and `Duplicate` if another group has the same destination folder. Their
    argument `by_owner` tells that the request comes from this node's owner, whose links may lead to this machine.
    """

    replica: Replica
    credentials: CredentialStore
    submissions: Submissions
    task_actions: TaskActions
    targets: Targets
    planner: Planner
    listings: Listings
    clock: Clock
    localhost_permits: LocalhostPermits | None
    """The permissions for links to this machine; None if such links need no permission."""
    hub_choice: HubChoice
    _list_locks: WeakValueDictionary[str, asyncio.Lock] = field(default_factory=WeakValueDictionary, init=False)
    """A lock for each named list that a request is adding links to, by name."""

    async def preview(self, request: GroupCreate, *, by_owner: bool) -> GroupPreview:
        """Return what `add` would do with this request, without changing anything. For a link to a file, see `HubFiles`."""
        hub_files = HubFiles(request, self.hub_choice.address(request.hub), self.replica, self.submissions)
        async with self._planned(hub_files.listing_request(), by_owner, tree := Tree()) as plan:
            space = await self.targets.estimate_space(plan)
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
                keepers=self.targets.names(list(self.targets.folders) if is_everywhere else self.targets.keepers(plan)),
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
        try:
            return await self._add_or_sync(request, by_owner)
        except Duplicate as error:
            # A group with the same link may have taken the folder while the source was listed: another user has added it, or
            # a node has handed it over. A new plan synchronizes that group, as if this request had come a moment later.
            if any(group.id == error.task for group in self._groups_like(self._validate(request))):
                return await self._add_or_sync(request, by_owner)
            raise

    async def _add_or_sync(self, request: GroupCreate, by_owner: bool) -> GroupResult:
        # Requests for the same named list run one at a time. A script may add its links in parallel, and all requests but one
        # would otherwise be refused as outdated.
        lock = self._list_locks.setdefault(request.name or "", asyncio.Lock()) if request.text else nullcontext()
        async with lock, self._planned(request, by_owner) as plan:
            if not plan.selected.count:
                raise InvalidInput("group.nothing_selected", total=plan.excluded_count, field="include")
            if plan.known and plan.drops_moved_files and not plan.draft.files.count:
                raise Conflict("sync.moved_away", id=plan.id, name=name_of(plan.known))
            await self.targets.check_space(plan, request.defaults.force)
            new_keepers = self.targets.names(self.targets.new_keepers(plan)) if plan.known else []
            commit = self._commit_sync if plan.known else self._commit_new
            await commit(plan, paused=request.defaults.paused)
        self.planner.forget_listing(plan)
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
        others = (group_of(state.tasks[task_id].spec) for task_id in state.groups if task_id != plan.id)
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
                may_move_users_files=IS_TRUSTED.get(),
                may_use_logins=self._may_use_logins(group),
                # A user who excludes files wants fewer of them, and not the moved ones back.
                drops_moved_files=bool(request.exclude),
            )
            if spec.urls:
                await self.planner.plan_sync(plan, group, request.exclude)
            else:
                await self.planner.plan_exclusion(plan, request.exclude)
            if not draft.files.count:
                raise InvalidInput("group.nothing_selected", total=plan.dropped.count, field="exclude")
            if not request.dry_run:
                await self.targets.check_space(plan, request.force)
                await self._commit_sync(plan, paused=False)
        problem = (await self.targets.estimate_space(plan)).problem if request.dry_run else ""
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
                may_move_users_files=schedule.may_move_users_files,
                may_use_logins=self._may_use_logins(group),
                drops_moved_files=True,
            )
            await self.planner.plan_sync(plan, group, [])
            problem = message("sync.changed", n=plan.outdated_count, id=group.id) if plan.outdated_count else ""
            record = RecordSyncCheck(group.id, spec_hash(group.spec), problem)
            if not plan.is_worth_a_scheduled_run:
                return [record]
            await self.targets.check_space(plan, force=False)
            await self._store_tree(plan)
            plan.group = replace(plan.group, listing=await draft.store(self.listings))
        stored = replace(group.spec, group=plan.group)
        task_validation.validate_size(stored)
        return [record, Sync.of_kind(SyncKind.SCHEDULED, group, stored)]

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
        target = requested.deliver_to or self.targets.implied_for(spec, groups)
        known = await self._group_to_sync(spec, groups, target)
        with closing(Draft((known and known.listing) or StoredListing(), self.clock.now())) as draft:
            plan = Plan(
                id=known.id if known else token_hex(8),
                known=known,
                spec=replace(spec, deliver_to=target),
                draft=draft,
                target=target,
                is_target_implied=not spec.deliver_to,
                replaces=request.replace,
                may_move_users_files=IS_TRUSTED.get(),
                may_use_logins=self._may_use_logins(known),
                tree=tree,
            )
            if known:
                self._merge_into_known(plan, known, request)
                # Adding a subscription for another node is like copying it there, unless the request names files.
                plan.drops_moved_files = bool(self.targets.new_keepers(plan)) and not request.include
            if request.text is None:
                await self.planner.plan_folder(plan, request, group_of(requested), by_owner)
            else:
                await self.planner.plan_links(plan, request.text, request.defaults)
            yield plan

    def _may_use_logins(self, group: Task | None) -> bool:
        """Return whether the listing of a group gets remembered logins, as its files do. None stands for a new group."""
        return group is None or trust.may_use_logins(group, self.replica.state.members)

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
        plan.is_suspect = trust.is_unowned(known, self.replica.state.members)
        if plan.is_suspect and not has_same_route(requested, plan.spec):
            raise InvalidInput("group.anonymous_route", id=known.id, name=name_of(known), field="options")
        added = Selection(tuple(request.include), tuple(request.exclude))
        # The patterns of a group that has had all its files must stay, so that a sync still compares those files.
        if known.state is TaskState.CANCELED and not known.has_arrived:
            plan.group = replace(plan.group, include=added.include, exclude=added.exclude, earlier=())
        else:
            plan.group = path_patterns.extended(plan.group, added)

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

    async def _group_to_sync(self, spec: TaskSpec, groups: list[Task], target: str) -> Task | None:
        """Return which of the existing `groups` a request for `target` synchronizes; None if it needs a new group."""
        folders = self.targets.folders
        targets = set(named_folders(target, folders))
        if kept := next((group for group in groups if not targets.isdisjoint(keeping_folders(group, folders))), None):
            return kept
        # A group whose files are only on removed nodes is not synchronized. Such a node may come back, and a new download
        # must not replace the files that it has kept.
        sources = [group for group in groups if not _has_lost_its_keepers(group, folders)]
        # A node without a leader can't get files from other nodes, so only the groups that it has a copy of count.
        if self.replica.standalone:
            sources = [group for group in sources if group.copy_in(self.replica.folder)]
        for group in sources:
            # A node that has added a group alone may leave again before the others have its listing. Then its files are out
            # of reach, too, so the target gets a download of its own.
            if has_same_selection(group.spec, spec) and await self.listings.is_available(group_of(group.spec).listing):
                return group
        return None

    def _groups_like(self, spec: TaskSpec) -> list[Task]:
        """Return the groups with the same link as `spec`, the oldest first.

        If `spec` has a user name, a folder name or a `dir`, these must match, too.
        """
        spec, state = self.credentials.encrypt(spec), self.replica.state
        source, user = source_of(spec), _user_of(spec)

        def matches(other: TaskSpec) -> bool:
            # A server may show each account its own files under the same link.
            is_same_source = source_of(other) == source and (not user or _user_of(other) in ("", user))
            return is_same_source and spec.out in (None, other.out) and spec.dir in ("", other.dir)

        groups = (state.tasks[task_id] for task_id in state.groups if not state.tasks[task_id].is_for_hub_mirror)
        return sorted((group for group in groups if matches(group.spec)), key=lambda group: group.seq)

    # -- committing ---------------------------------------------------------------------------------------------

    async def _commit_new(self, plan: Plan, *, paused: bool) -> None:
        await self._store_tree(plan)
        plan.group = replace(plan.group, listing=await plan.draft.store(self.listings))
        spec = await self._stored(plan, plan.spec)
        await self.replica.change(Submit(plan.id, spec, paused=paused, is_target_implied=plan.is_target_implied))

    async def _commit_sync(self, plan: Plan, *, paused: bool) -> None:
        """Commit the plan for an existing group: run the group again if there is anything to do, or else only edit it."""
        assert plan.known is not None
        target = plan.target if self.targets.new_keepers(plan) else None
        is_stuck = plan.known.state in INACTIVE or self._waits_for_other_nodes(plan.known)
        # A problem that a scheduled check has recorded is only cleared by running the group.
        must_run = bool(target or plan.known.sync_problem) or plan.changes_files or is_stuck
        if not target and (target := self._waiting_keeper(plan, must_run)):
            must_run = True
        await self._store_tree(plan)
        if must_run:
            plan.group = replace(plan.group, listing=await plan.draft.store(self.listings))
        # A user may have edited the group while it was listed.
        current = self.task_actions.find(plan.id)
        if current.spec.group != plan.known.spec.group or request_of(current.spec) != request_of(plan.known.spec):
            raise Conflict("group.changed")
        # A new keeper may have the files that the plan drops because a user has taken them from the former one.
        folders = self.targets.folders
        if plan.dropped.count and keeping_folders(current, folders) != keeping_folders(plan.known, folders):
            raise Conflict("group.changed")
        spec = self.credentials.decrypt(self.submissions.patched(current, plan.patch, plan.login))
        if must_run and not spec.urls:  # The headers and the other options of a named list have moved into its entries.
            spec = replace(spec, headers=(), options=shared_options(spec.options))
        stored = await self._stored(plan, replace(spec, group=plan.group, copies=spec.copies or plan.spec.copies))
        if must_run:
            await self.replica.change(Sync(plan.id, stored, spec_hash(current.spec), target, paused))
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
        named = named_folders(target, self.targets.folders)
        copy = plan.known.copy_in(named[0]) if len(named) == 1 else None
        if copy is None or not copy.is_keeper or copy.is_requested or not copy.arrived_at:
            return None
        is_leaving = any(other.replaces == copy.folder for other in plan.known.copies)
        return target if (must_run or copy.job) and not is_leaving else None

    def _waits_for_other_nodes(self, group: Task) -> bool:
        """Return whether this node has no leader, and waits for files of the group from other nodes."""
        is_waiting = is_wanted_in(group, self.replica.folder, self.targets.folders)
        return self.replica.standalone and is_waiting and group.assigned_to != self.replica.node_id

    async def _stored(self, plan: Plan, spec: TaskSpec) -> TaskSpec:
        """Return the spec in the encrypted form for the log. If its link leads to this machine, also save the permission."""
        stored = self.credentials.encrypt(spec)
        task_validation.validate_size(stored)
        if self.localhost_permits and plan.local_servers:
            [permitted] = await self.localhost_permits.permit([Submit(plan.id, stored)])
            return permitted.spec
        return stored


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


def _has_lost_its_keepers(group: Task, folders: Folders) -> bool:
    """Return whether the group's files are only on nodes that have left the cluster."""
    return group.has_arrived and not keeping_folders(group, folders)


def _user_of(group: TaskSpec) -> str:
    """Return the user name with which an encrypted spec logs in; empty if there is none or it is a secret token.

    A token can't identify an account, because it may be renewed.
    """
    link = split("".join(group.urls))
    option = "http-user" if link.scheme.startswith("http") else "ftp-user"
    user = decoded((link.login or "").partition(":")[0]) or group.options.get(option, "")
    return "" if is_encrypted(user) else user
