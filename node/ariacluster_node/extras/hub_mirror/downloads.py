"""Add the files that programs ask for to the hub mirror's download of their model, and record their commits in it.

Such a download is a group that is pinned to its only keeper. If that node is away or full, the model gets a further group
on another one, so a program never waits for a machine to come back.
"""

import asyncio
import contextvars
from collections.abc import Collection, Coroutine, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import count
from secrets import token_hex
from typing import Any, NamedTuple

import structlog
from msgspec.structs import replace

from ariacluster.credential_detection import redact_url
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, Conflict, NotEnoughSpace, NotReady, Unavailable
from ariacluster.domain.hub_links import SOURCE, HubFolder, parse_address
from ariacluster.domain.listing import PAGE_ENTRIES, Entry, StoredListing, numbers_of_page
from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster.domain.task_spec import GroupSpec, Priority, StoredCommit, TaskSpec, spec_hash
from ariacluster.domain.task_validation import validate_task
from ariacluster.messages import message
from ariacluster.timing import loop_time
from ariacluster.units import format_size
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.extras.hub_mirror.hub_client import Caller, UntrustedHub
from ariacluster_node.extras.hub_mirror.known_models import Commit, KnownModels, Place, commits_in, is_blob, records_of
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.groups.model_commits import with_commit
from ariacluster_node.groups.model_trust import genuine_repository
from ariacluster_node.groups.plan import Draft
from ariacluster_node.scheduler import decisions
from ariacluster_node.scheduler.placement import Candidate, explain
from ariacluster_node.sources.paths import clean_path
from ariacluster_node.state.commands import Cancel, Edit, Submit, Sync, SyncKind
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.state.keepers import refuse_taken_folder
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, in_turns
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.tasks.localhost_permits import LocalhostPermits

log = structlog.get_logger()

FOLDER = "hf-mirror"
"""The subfolder of the download folder that has the hub mirror's downloads."""

GATHER_S = 0.02
"""Requests for files within this many seconds are added to a download together. A client's threads ask almost at once."""

STOPPED_FOR_MS = 30_000
"""For this long after a user has canceled or removed a download, the hub mirror doesn't start it again.

Clients retry by themselves within this time, and would otherwise undo the user's action.
"""

COMMIT_CHARS = 8
"""A commit's files lie in a subfolder that is named after this many characters of its id."""

MAX_OBSOLETE_BYTES = 1_000_000
"""Files up to this size are deleted with the last commit that has them. Larger ones stay until their room is needed."""

RECORD_TRIES = 5
"""How often a node tries to record a commit while other nodes change the same download."""

FREED_WAIT_S, FREED_POLL_S = 2.0, 0.05
"""For how many seconds, and at which interval, a request looks for the report that a full disk has room again."""

MAX_PUBLIC_DOWNLOADS = 2
"""The most downloads that callers without a token may keep going. A node has three slots, so one stays for users."""

RECENT_COMMITS = 32
"""A node keeps this many served commits in memory, to record them if a user's download of them leaves the list."""

IDLE_INTERVAL_S = 3_600.0
"""Seconds after which the loop that records commits runs even if nothing has woken it."""

_OPTIONS = {"split": "1"}
"""The aria2 options of the hub mirror's downloads.

With one connection for each file, its bytes arrive in the order in which the program reads them, and none is fetched twice.
"""


class _Lacking(NamedTuple):
    """The numbers of the files that a group's node doesn't have intact."""

    numbers: set[int]
    faulty: set[int]
    """The files among `numbers` that the node once had, and that were changed or deleted since."""


@dataclass(frozen=True, kw_only=True)
class HubMirrorDownloads:
    """Creates and extends the groups in which the hub mirror downloads the files that programs ask for."""

    replica: Replica
    local_node: LocalNode
    node_status: NodeStatuses
    credentials: CredentialStore
    hub_choice: HubChoice
    known: KnownModels
    listings: Listings
    task_files: TaskFiles
    localhost_permits: LocalhostPermits | None
    """None if links to this machine need no permission."""
    clock: Clock
    _waiting: dict[tuple[HubFolder, Caller], dict[str, Entry]] = field(default_factory=dict, init=False)
    """The requested files that are not in a download yet, by commit and caller, and then by URL."""
    _stopped_at: dict[HubFolder, int] = field(default_factory=dict, init=False)
    """When a user has stopped the download of each commit (ms since the epoch). See `note_stopped`."""
    _changing: asyncio.Lock = field(default_factory=asyncio.Lock, init=False)
    """Lets only one request at a time change the downloads."""
    _served: dict[HubFolder, tuple[Commit, Entry]] = field(default_factory=dict, init=False)
    """The commits that `run` has yet to record, each with a requested file."""
    _recent: dict[str, tuple[Commit, Entry]] = field(default_factory=dict, init=False)
    """The latest values of `_served` by the commit's id, the oldest first."""
    _wake: WakeEvent = field(default_factory=WakeEvent, init=False)

    async def add(self, commit: Commit, files: Sequence[Entry], caller: Caller) -> None:
        """Add files to the download of their model, or start one.

        A concurrent request may add the files along with its own, and may fail, so the caller must check the outcome. Raises
        `NotEnoughSpace`, `Unavailable`, and `Conflict` if another node has changed the download first.
        """
        if not files:
            return
        key, own = (commit.repository, caller), {file.url: file for file in files}
        self._waiting.setdefault(key, {}).update(own)
        await asyncio.sleep(GATHER_S)
        async with self._changing:
            if own.keys().isdisjoint(self._waiting.get(key, {})):
                return
            try:
                await _as_node(self._change(commit, self._waiting.pop(key), caller))
            except NotEnoughSpace:
                await _as_node(self._change(commit, own, caller))
        self.remember(commit, files[0])

    def remember(self, commit: Commit, file: Entry) -> None:
        """Have the commit of a requested file recorded in the background, so that it is served without the internet, too."""
        if commit.is_from_hub:
            self._served[commit.repository] = commit, file
            self._wake()

    async def forget_public(self, repository: HubFolder) -> None:
        """Note that the hub no longer calls a repository public. After an error, the next call tries again."""
        # A renamed repository may be recorded under its old name, which only the same commit reveals.
        commit_ids = {
            commit.id for group, link in self.known.groups_of(repository) for commit in commits_in(group, link)
        }
        related = (self.known.groups_of(repository._replace(revision=commit_id)) for commit_id in commit_ids)
        public = {group.id: group for groups in related for group, _ in groups if _has_public_commit(group)}
        for group in public.values():
            assert group.spec.group is not None
            commits = tuple(replace(commit, is_public=False) for commit in group.spec.group.commits)
            spec = replace(group.spec, group=replace(group.spec.group, commits=commits))
            with suppress(AriaClusterError):
                await _as_node(self.replica.change(Edit(group.id, spec, spec_hash(group.spec))))

    async def run(self) -> None:
        """Record the commits from `remember`, until cancelled. After an error, the next request tries again."""
        self.replica.watch(self._on_applied)
        while True:
            await self._wake.wait(IDLE_INTERVAL_S)
            while self._served:
                commit, file = self._served.pop(next(iter(self._served)))
                self._keep_recent(commit, file)
                try:
                    await self._record(commit, file)
                except AriaClusterError as error:
                    log.info("commit not recorded", commit=commit.repository.revision, reason=error.detail)

    def _keep_recent(self, commit: Commit, file: Entry) -> None:
        self._recent.pop(commit.repository.revision, None)
        if _fits_page(commit):
            # The repository may no longer be public when the commit is recorded again.
            self._recent[commit.repository.revision] = commit._replace(is_public=False), file
        if len(self._recent) > RECENT_COMMITS:
            del self._recent[next(iter(self._recent))]

    def _on_applied(self, applied: ApplyResult | None) -> None:
        """Record a served commit again if a user's download of it was removed, which may have been its only record."""
        if applied is None:
            return
        for before, after in applied.changes:
            if after or before is None or before.spec.group is None:
                continue
            has_lost_files = self.replica.state.removed_ids.get(before.id)
            if not has_lost_files and (served := self._recent.get(before.spec.group.revision)):
                self.remember(*served)

    async def _record(self, commit: Commit, file: Entry) -> None:
        """Store a commit's tree and refs in the model's download. If there is none, start one without files."""
        if self._is_recorded(commit):
            return
        # A program that only looks at a file of the hub must leave nothing in the list.
        if not (self._groups_of(commit) or await self.known.at_home(commit.repository, [file])):
            return
        tree = await self.listings.store_page(list(commit.files.values())) if _fits_page(commit) else ""
        for _ in range(RECORD_TRIES):
            with suppress(Conflict):
                async with self._changing:
                    await self._store_commit(commit, tree)
                return

    def _is_recorded(self, commit: Commit) -> bool:
        """Return whether the stored commits already tell all that this node knows about this one.

        A user's download of the commit is enough, unless the hub mirror has a download of the model anyway.
        """
        groups = self.known.groups_of(commit.repository)
        own = [(group, link) for group, link in groups if self._is_download_of(commit, group)]
        records = records_of(commit.repository.revision, own or groups)
        if not any(record.commit.tree or not _fits_page(commit) for record in records):
            return False
        public_ids = {record.commit.id for record in self.known.public_records(commit.repository)}
        if commit.is_public and commit.repository.revision not in public_ids:
            return False
        for ref, at in commit.refs.items():
            records = records_of(ref, self.known.groups_of(commit.repository._replace(revision=ref)))
            latest = records[0].commit if records else None
            if latest is None or (latest.id != commit.repository.revision and latest.refs.get(ref, 0) < at):
                return False
        return True

    async def _store_commit(self, commit: Commit, tree: str) -> None:
        await self.replica.sync_for_write(fall_back=True)
        if known := next(iter(self._groups_of(commit)), None):
            assert known.spec.group is not None
            spec = replace(known.spec, group=with_commit(known.spec.group, _stored(commit, tree)))
            if spec != known.spec:
                await self.replica.change(Edit(known.id, spec, spec_hash(known.spec)))
        else:
            spec = self._new_spec(commit, headers=())
            await self._submit(spec, await self._choose_node(spec, (), 0), _stored(commit, tree), ())

    def _groups_of(self, commit: Commit) -> list[Task]:
        return [group for group, _ in self.known.groups_of(commit.repository) if self._is_download_of(commit, group)]

    def _is_download_of(self, commit: Commit, group: Task) -> bool:
        """Return whether the hub mirror adds to this group for the commit's model. It leaves a user's copy alone."""
        return group.is_cache and group.spec.urls[0].lower() == _link_of(commit).lower()

    async def restart(self, place: Place, caller: Caller) -> None:
        """Begin a new attempt of a running download, which fetches this file again. Its other files resume."""
        await _as_node(self._extend(place.group, {place.entry.url: place.entry}, None, caller, only_adds=False))

    def lacks_room(self, group: Task) -> bool:
        """Return whether one of the hub mirror's downloads has come to a halt, because the disk of its node is full."""
        if group.state is TaskState.PENDING and group.needed_space:
            return True
        return self._is_on_full_disk(group)

    def _is_on_full_disk(self, group: Task) -> bool:
        return cause_of(self.problem_of(group.spec.node or "")) is Cause.DISK_FULL

    def problem_of(self, node: str) -> str:
        """Return the message with which a node has last reported that it can't download; empty if it can."""
        report = self.node_status.view(node).report if node in self.replica.state.members else None
        return report.problem if report else ""

    def wait_reason(self, group: Task) -> str:
        """Return why an unfinished download doesn't go on, as a message; empty if it does."""
        if group.state is TaskState.PAUSED:
            return message("hub_mirror.paused", id=group.id)
        if group.state is TaskState.PENDING:
            nodes = decisions.candidates(self.replica.state, self.node_status.views())
            return explain(self.replica.state, group, nodes, self.clock.now())
        return self.problem_of(group.assigned_to or "")

    async def give_up(self, group: Task) -> None:
        """Cancel a download, and wait briefly until its node has reported the space that its partial files have freed.

        They leave its listing first, so that their readers don't take this for a user's action.
        """
        await _as_node(self._extend(group, {}, None, Caller(), only_adds=False))
        await _as_node(self.replica.change(Cancel(group.id)))
        # Until that report, the program's next files would be passed on without being kept, even if they fit.
        deadline = loop_time() + FREED_WAIT_S
        while self._is_on_full_disk(group) and loop_time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(FREED_POLL_S)

    def note_stopped(self, commit: Commit) -> None:
        """Note that a user has canceled or removed the commit's download while a client of this node was waiting for it."""
        for repository, at in list(self._stopped_at.items()):
            if at + STOPPED_FOR_MS < self.clock.now():
                del self._stopped_at[repository]
        self._stopped_at[commit.repository] = self.clock.now()

    def was_stopped(self, commit: Commit) -> bool:
        """Return whether `note_stopped` was called for the commit within the last `STOPPED_FOR_MS`."""
        return self.clock.now() < self._stopped_at.get(commit.repository, 0) + STOPPED_FOR_MS

    def is_under_way(self, group: Task) -> bool:
        """Return whether the group is an unfinished download of the hub mirror that a request should wait for.

        A node that doesn't answer may only be restarting, so its download counts until the leader takes it away.
        """
        is_running = (
            group.is_for_hub_mirror and group.assigned_to and not self.replica.is_cut_off_from(group.assigned_to)
        )
        return bool(is_running) or (group.state not in FINAL and self.is_within_reach(group))

    def is_within_reach(self, group: Task) -> bool:
        """Return whether the group is a download of the hub mirror whose node is reachable, and still keeps its files.

        A user may have moved the files to another node.
        """
        node = self.replica.state.members.get(group.spec.node or "")
        copy = group.copy_in(node.folder) if node else None
        if not group.is_for_hub_mirror or node is None or copy is None or not copy.is_keeper:
            return False
        return self.node_status.is_reachable(node.id) and not self.replica.is_cut_off_from(node.id)

    async def _change(self, commit: Commit, files: Mapping[str, Entry], caller: Caller) -> None:
        """Add those of the files (by URL) that no running download of the model lists, to an existing group or a new one."""
        await self.replica.sync_for_write(fall_back=True)
        spec = self._new_spec(commit, self._headers_for(caller))
        groups = {group.spec.node: group for group in self._groups_of(commit) if self.is_within_reach(group)}
        # A node that was faster may have added the files, and then their space is already taken.
        for group in groups.values():
            if group.state not in FINAL and group.listing:
                async for page in self.listings.pages(group.listing):
                    listed = {entry.url for entry in page.values() if not entry.is_dropped}
                    files = {url: entry for url, entry in files.items() if url not in listed}
        if files:
            if not caller.is_user:
                self._check_public_share(commit)
            files = {url: _in_subfolder(commit, file) for url, file in files.items()}
            size = sum(entry.size or 0 for entry in files.values())
            node = await self._choose_node(spec, groups.keys(), size)
            if node in groups:
                await self._extend(
                    groups[node], files, _stored(commit), caller, only_adds=groups[node].state not in FINAL
                )
            else:
                await self._submit(spec, node, _stored(commit), files.values())
            await self._cancel_stranded(commit)

    def _check_public_share(self, commit: Commit) -> None:
        """Raise `NotEnoughSpace` if callers without a token may start no download of this model, so that it is passed on."""
        state = self.replica.state
        groups = (state.tasks[task_id] for task_id in state.groups)
        wanting_slots = (group for group in groups if group.state not in FINAL and group.state is not TaskState.PAUSED)
        public = [group for group in wanting_slots if _has_public_commit(group)]
        if len(public) >= MAX_PUBLIC_DOWNLOADS and not any(self._is_download_of(commit, group) for group in public):
            raise NotEnoughSpace("request.many_requests")

    async def _cancel_stranded(self, commit: Commit) -> None:
        """Cancel the model's downloads that wait for an unreachable node, which would fetch the same files when it is back."""
        for group in self._groups_of(commit):
            if group.state is TaskState.PENDING and not self.is_within_reach(group) and not self.replica.standalone:
                await self.replica.change(Cancel(group.id))

    def _headers_for(self, caller: Caller) -> tuple[str, ...]:
        """Return the headers of a download for this caller. They never have its own token, because they are stored."""
        return self.hub_choice.hub_mirror_headers() if caller.is_user else ()

    def _new_spec(self, commit: Commit, headers: tuple[str, ...]) -> TaskSpec:
        repository = commit.repository
        owner, _, name = repository.id.rpartition("/")
        return validate_task(
            urls=[_link_of(commit)],
            dir="/".join(filter(None, (FOLDER, repository.kind, owner))),
            # The name differs from that of a user's download of the model, which commands must find by its name.
            out=f"{name}@mirror",
            headers=headers,
            options=_OPTIONS,
            priority=Priority.URGENT.name.lower(),
        )

    async def _choose_node(self, spec: TaskSpec, keepers: Collection[str | None], size: int) -> str:
        """Return the id of the node that should download `size` more bytes of a commit. Raises `NotEnoughSpace`.

        Among the nodes with room, the order is: one of the `keepers`, which already have a download of the model;
        the cluster's default target; this node; the one with the most free space.
        """
        state, me = self.replica.state, self.replica.node_id
        usable = await self._usable_nodes(spec, keepers)
        default_targets = {member.id for member in targets(state.settings.deliver_to, state.members.values())}

        def rank(node: Candidate) -> tuple[int, ...]:
            free = _room_of(node, spec)
            return free >= size, node.id in keepers, node.id in default_targets, node.id == me, free

        best = max(usable, key=rank)
        if _room_of(best, spec) < size:
            free = format_size(max(0, best.free_for(spec.path)))
            raise NotEnoughSpace("hub_mirror.no_space", size=format_size(size), free=free, node=best.view.member.name)
        return best.id

    async def _usable_nodes(self, spec: TaskSpec, keepers: Collection[str | None]) -> list[Candidate]:
        """Return the nodes that could run the download if they have room. Raises `Unavailable` if there are none."""
        nodes = decisions.candidates(self.replica.state, self.node_status.views())
        if any(node.id in keepers and not node.view.online for node in nodes):
            # A keeper may only seem offline, because a new leader has no status reports yet.
            raise NotReady("cluster.not_current")
        is_hub_here = self.localhost_permits and await self.localhost_permits.own_servers(spec)
        if is_hub_here or self.replica.standalone:
            nodes = [node for node in nodes if node.id == self.replica.node_id or node.id in keepers]
        # This node must read the files from the chosen one. A laptop that is away downloads only for itself.
        nodes = [node for node in nodes if node.id not in self.replica.no_path_to]
        nodes = [node for node in nodes if node.id == self.replica.node_id or not node.view.member.away]
        # A node with a full disk takes no tasks. It stays in the list, so that the error is about space.
        usable = [node for node in nodes if not node.unavailable_reason or _is_full(node)]
        if not usable:
            raise Unavailable("waiting.unavailable", reasons=[node.unavailable_reason for node in nodes])
        return usable

    async def _submit(self, spec: TaskSpec, node: str, commit: StoredCommit, files: Collection[Entry]) -> None:
        """Add a new group in which the node with this id downloads these files of the commit."""
        spec = replace(spec, node=node, deliver_to=node)
        task_id = self._next_id(spec)
        if refuse_taken_folder(self.replica.state, spec):
            spec = replace(spec, out=f"{spec.out}-{task_id[:8]}")
        with closing(Draft(StoredListing(), self.clock.now())) as draft:
            for file in files:
                draft.append_new(file)
            listing = await draft.store(self.listings)
        group = with_commit(GroupSpec(source=SOURCE, listing=listing, is_for_hub_mirror=True), commit)
        submit = Submit(task_id, self.credentials.encrypt(replace(spec, group=group)))
        added = Task(id=task_id, spec=submit.spec, seq=0, created_at=0, updated_at=0)
        link = genuine_repository(added, self.replica.state, self.hub_choice.default_hub)
        if link is None or link.hub != self.hub_choice.address():
            raise UntrustedHub("hub_mirror.untrusted_hub", hub=redact_url(self.hub_choice.address()))
        if self.localhost_permits:
            [submit] = await self.localhost_permits.permit([submit])
        await self.replica.change(submit)

    def _next_id(self, spec: TaskSpec) -> str:
        """Return the id for a new download. It is derived from the link, so that every node would choose the same id.

        So if several nodes add the same model at once, only the first succeeds.
        """
        state = self.replica.state
        if self.replica.standalone:  # Use a random id, because the cluster may take the derived one meanwhile.
            return token_hex(8)
        seeds = (f"{self.local_node.cluster_id} {spec.urls[0]} {number}" for number in count())
        ids = (blake2b(seed.encode(), digest_size=8).hexdigest() for seed in seeds)
        return next(task_id for task_id in ids if task_id not in state.tasks and task_id not in state.removed_ids)

    async def _extend(
        self, known: Task, files: Mapping[str, Entry], commit: StoredCommit | None, caller: Caller, *, only_adds: bool
    ) -> None:
        """Add files (by URL) and their commit to the existing download `known`, and have it fetch them.

        With `only_adds`, a running attempt takes the files without a restart. Otherwise a new attempt begins.
        """
        group = known.spec.group
        assert group is not None
        if commit:
            group = with_commit(group, commit)
        listing = await self._extended_listing(known, group, files, only_adds=only_adds)
        spec = replace(self.credentials.decrypt(known.spec), headers=self._headers_for(caller))
        spec = self.credentials.encrypt(replace(spec, group=replace(group, listing=listing)))
        kind = SyncKind.ADD_FILES if only_adds else SyncKind.REQUESTED
        await self.replica.change(Sync.of_kind(kind, known, spec))

    async def _extended_listing(
        self, known: Task, group: GroupSpec, files: Mapping[str, Entry], *, only_adds: bool
    ) -> StoredListing:
        """Store and return a listing with these files added. If `known` has ended or gets none, drop those that it lacks.

        `group` has the commits that `known` will have. The files of other commits give way, so that the listing doesn't grow
        with each commit: small ones are dropped, and new files get the numbers of dropped ones.
        """
        listing, new_files, has_ended = group.listing, dict(files), known.state in FINAL
        subfolders = {commit.id[:COMMIT_CHARS] for commit in group.commits}
        with closing(Draft(listing, self.clock.now())) as draft:
            for index in range(len(listing.pages)):
                lacking = _Lacking(set(), set()) if only_adds else await self._lacking(known, index)
                async for number, old in in_turns((await self.listings.page(listing, index)).items()):
                    entry = old
                    is_requested = new_files.pop(old.url, None) is not None
                    is_forgotten = has_ended and old.path.partition("/")[0] not in subfolders
                    if is_requested:
                        # A file that the user has edited stays, and is only downloaded again if it counts as a new version.
                        changed_at = draft.listed_at if number in lacking.faulty else old.changed_at
                        entry = replace(old, is_dropped=False, changed_at=changed_at)
                    elif is_forgotten and old.is_dropped and new_files:
                        entry = replace(new_files.popitem()[1], changed_at=draft.listed_at)
                    elif number in lacking.numbers and (has_ended or not files):
                        # The file has failed, or was canceled or deleted. It is fetched again when a program asks for it.
                        entry = replace(old, is_dropped=True)
                    elif is_forgotten and await self._is_obsolete(old, group):
                        # With a new version, the entry counts as evicted, and its keeper deletes the file.
                        entry = replace(old, is_dropped=True, changed_at=draft.listed_at)
                    draft.append(entry, is_changed=entry != old, is_new=entry.url != old.url)
            for file in new_files.values():
                draft.append_new(file)
            return await draft.store(self.listings)

    async def _is_obsolete(self, file: Entry, group: GroupSpec) -> bool:
        """Return whether a small file is known to be in none of a group's commits. The latest may have no tree yet."""
        trees = [commit.tree for commit in group.commits[1:]]
        if (file.size or 0) > MAX_OBSOLETE_BYTES or not all(trees):
            return False
        return not any([await self.known.may_have(tree, file) for tree in trees])

    async def _lacking(self, group: Task, index: int) -> _Lacking:
        """Ask the group's node which files it lacks on the listing's page with this index."""
        rows = await self.task_files.rows(group, numbers_of_page(index), group.spec.node or "")
        published = {number for number, row in rows.items() if row.file.path}
        faulty = {number for number in published if rows[number].fault}
        return _Lacking((set(numbers_of_page(index)) - published) | faulty, faulty)


def _link_of(commit: Commit) -> str:
    """Return the link of the hub mirror's downloads of a model. It is the same for all commits."""
    return commit.repository._replace(revision="main").link("tree")


def _stored(commit: Commit, tree: str = "") -> StoredCommit:
    return StoredCommit(commit.repository.revision, tree, dict(commit.refs), commit.is_public, commit.manifest)


def _has_public_commit(group: Task) -> bool:
    return group.spec.group is not None and any(commit.is_public for commit in group.spec.group.commits)


def _fits_page(commit: Commit) -> bool:
    return commit.is_whole and len(commit.files) <= PAGE_ENTRIES


def _in_subfolder(commit: Commit, file: Entry) -> Entry:
    """Return the entry for a download of the hub mirror, at `COMMIT/PATH`."""
    if is_blob(file):
        return replace(file, path=f"{commit.repository.revision[:COMMIT_CHARS]}/{file.path}")
    # The entry may come from a group, where it has another path.
    address = parse_address(file.url, commit.repository.hub)
    path = f"{address.revision[:COMMIT_CHARS]}/{clean_path(address.path)}"
    return Entry(path=path, url=file.url, size=file.size, checksum=file.checksum, version=file.version)


def _room_of(node: Candidate, spec: TaskSpec) -> int:
    """Return the bytes that a download may take on a node; negative if its disk is too full for any."""
    return -1 if node.unavailable_reason else node.free_for(spec.path)


def _is_full(node: Candidate) -> bool:
    report = node.view.report
    # A disk that was low takes no downloads until it has well over `min_free`. Its node reports no problem meanwhile.
    is_low = report is not None and report.evacuate and not report.problem
    has_said_so = is_low or (report is not None and cause_of(report.problem) is Cause.DISK_FULL)
    return node.view.online and not node.view.member.is_drained_at_start and (node.free < 0 or has_said_so)


async def _as_node(change: Coroutine[Any, Any, None]) -> None:
    """Run a change in the node's own name, without the client's identity from the request's context.

    A client only names files, and has no say in where they come from.
    """
    await asyncio.create_task(change, context=contextvars.Context())
