"""Evict the files that only the hub mirror wants (`Task.is_cache`), if their space is needed or they are stored twice.

A file first leaves its group's listing, and is deleted only after the log has accepted that. So no check misses the file,
and an eviction that a user's copy or move has overtaken is refused. A node without a leader evicts nothing.
"""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable
from contextlib import closing, suppress
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.listing import Entry, numbers_of_page
from ariacluster.domain.task import CopyState, Task
from ariacluster_node.extras.hub_mirror.known_models import records_of
from ariacluster_node.files.folder_reconciler import FolderReconciler
from ariacluster_node.files.groups.group_transfer import head_of
from ariacluster_node.groups.model_trust import genuine_repository
from ariacluster_node.groups.plan import Draft
from ariacluster_node.peers.status_report import disk_for
from ariacluster_node.state.commands import Sync, SyncKind
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage.file_reads import READ_GAP_S, FileId
from ariacluster_node.storage.interface import NO_FILE, ManifestFile
from ariacluster_node.storage.manifests import Manifest, Manifests
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, in_turns, run_all, until_next
from ariacluster_node.tasks.listings import Listings

log = structlog.get_logger()

INTERVAL_S = 1.0
"""Seconds between two updates of the evictable bytes, which use no disk."""

SCAN_INTERVAL_S = 300.0
"""Seconds between two routine looks at all files, which users may have edited or linked. An idle node waits longer."""

RUNNING_SCAN_INTERVAL_S = 10.0
"""Seconds between two looks at the files of a running group, which publishes them without a change of the state."""

MIN_FREE_INTERVAL_S = 4.0
"""Seconds between two looks at the free space of the disks that have evictable files."""

SAVE_INTERVAL_S = 10.0
"""The fewest seconds between two writes of the read times. The disk is still spinning that long after a read."""

QUIET_S = 3.0
"""An eviction waits until a file has been unused for so many seconds. By then, all who have waited for it have opened it."""

MAX_WAITS = 2
"""How often one eviction waits for `QUIET_S`. After that, the files are being read again and again."""


class _File(NamedTuple):
    """An unchanged file of the cache, whose deletion would free `space` bytes."""

    id: FileId
    row: ManifestFile
    space: int

    @property
    def published_at(self) -> float:
        return self.row.claim / 1e9


@dataclass(eq=False)
class MirrorCache:
    """The service that reports the evictable bytes of this node's download folder to its `DiskAccount`, and frees them.

    `default_hub` is the node's `HF_ENDPOINT`.
    """

    replica: Replica
    files: StoredFiles
    listings: Listings
    reconciler: FolderReconciler
    clock: Clock
    default_hub: str

    def __post_init__(self) -> None:
        self._reads = self.files.reads
        self._may_have_duplicates = False
        """Whether a user's download may have the content of one of the files."""
        self._groups: dict[str, list[_File]] = {}
        """The files of each group of the cache in this folder, as they were last scanned, by the group's id."""
        self._outdated: set[str] = set()
        """The ids of the groups that must be scanned again."""
        self._count_until = 0.0
        """Until this time of the `CheckSchedule`, the evictable bytes may change without a further read or scan."""
        self._changing = asyncio.Lock()
        self._wake = WakeEvent()
        self._reads.watched = self._groups
        self.files.account.evict = self.evict
        self.replica.watch(self._on_applied)

    async def run(self) -> None:
        """Run until cancelled."""
        self._on_applied(None)
        try:
            await run_all(self._scan_outdated(), self._follow_reads(), self._keep_min_free())
        finally:
            self.files.account.evictable = {}
            if not self._reads.is_saved:
                await asyncio.to_thread(self._reads.save)

    async def evict(self, place: str, size: int) -> bool:
        """Free `size` bytes on a disk, the least recently read files first. This implements `DiskAccount.evict`."""
        if self.files.account.evictable.get(place, 0) < size:
            return False
        with suppress(AriaClusterError):
            async with self._changing:
                for _ in range(1 + MAX_WAITS):
                    await self._scan_all()
                    if not (files := self._least_recently_used(place, size)):
                        return False
                    if (unused_s := abs(time.time() - self._used_at(files[-1]))) >= QUIET_S:
                        await self._drop_and_delete(files, keeps_commits=False)
                        return True
                    await asyncio.sleep(QUIET_S - unused_s)
        return False

    async def before_fetch(self, group_id: str) -> None:
        """Prepare the cache for a group that starts here."""
        with suppress(AriaClusterError):
            if group_id in self._groups:
                # The dropped files must be gone before the group's next listing gives their numbers to new ones.
                async with self._changing:
                    await self._scan(group_id)
            else:
                await self._offer_to(group_id)

    async def _offer_to(self, group_id: str) -> None:
        """Give a user's group the files that have its content, if the disk has no room for a copy.

        Otherwise they would be evicted for the group, which would then download them again.
        """
        group = self.replica.state.tasks.get(group_id)
        if not (group and group.listing and self._groups and self.replica.is_assigned_here(group)):
            return
        place, head = disk_for(group.spec.path, self.files.disks), head_of(group, self.files.folder)
        if group.is_for_hub_mirror or not head.is_kept:
            return
        if await asyncio.to_thread(self.files.account.available_on, place) >= group.size:
            return
        async with self._changing:
            await self._scan_all()
            files = [file for file in self._unused_files() if self._place_of(file) == place]
            for index in range(len(group.listing.pages)):
                await self._hand_over(files, group, head, await self.listings.page(group.listing, index))

    async def _hand_over(self, files: list[_File], group: Task, head: Manifest, entries: dict[int, Entry]) -> None:
        """Move those of the `files` into a user's group that it lacks for these `entries`."""
        by_checksum = {file.row.checksum: file for file in files if file.row.checksum}
        rows = await self.files.from_manifests(lambda manifests: manifests.files_of(group.id, entries))
        wanted = {}
        for number, entry in entries.items():
            is_lacking = not (entry.is_dropped or rows.get(number, NO_FILE).is_for(entry))
            if is_lacking and entry.checksum in by_checksum:
                wanted[number] = by_checksum.pop(entry.checksum)
        dropped = await self._drop(wanted.values(), keeps_commits=True)
        moved = {}
        for number, file in wanted.items():
            if file.id[0] in dropped:
                name, changed_at = f"{group.spec.out}/{entries[number].path}", entries[number].changed_at
                row = replace(file.row, name=name, changed_at=changed_at, attempt=group.attempt, is_from_home=True)
                moved[number] = self.files.as_new_file(row)
        if moved:
            await self.files.publish_part(head, moved)
        for dropped_id, dropped_rows in dropped.items():
            await self._delete(dropped_id, dropped_rows)

    async def _keep_min_free(self) -> None:
        """Make room on a disk that another program has filled. Such a disk gets no task, so no write would do that."""
        account = self.files.account
        while True:
            await asyncio.sleep(until_next(MIN_FREE_INTERVAL_S))
            for place in account.evictable:
                if shortage := await asyncio.to_thread(account.shortage_on, place):
                    await self.evict(place, shortage)

    # -- which files there are --------------------------------------------------------------------------------------

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None:
            task_ids = {*self._groups, *self.replica.state.groups}
        else:
            changed = (task for change in applied.changes for task in change)
            task_ids = {task.id for task in changed if task and task.is_for_hub_mirror}
            if self._groups and any(after and self._has_checksums_here(after) for _, after in applied.changes):
                self._may_have_duplicates = True
                self._wake()
        for task_id in task_ids:
            if self._cached_group(task_id):
                self._groups.setdefault(task_id, [])
                self._outdated.add(task_id)
                self._wake()
            elif self._groups.pop(task_id, None):
                self._count_soon()

    def _has_checksums_here(self, task: Task) -> bool:
        """Return whether the task is a user's download that this folder keeps, and whose files may have checksums."""
        copy = task.copy_in(self.files.folder)
        is_kept = copy is not None and copy.is_keeper and copy.state is CopyState.STORED
        return is_kept and not task.is_cache and bool(task.is_group or task.spec.checksum)

    def _cached_group(self, task_id: str) -> Task | None:
        """Return the task if it is a group of the cache in this folder."""
        task = self.replica.state.tasks.get(task_id)
        return task if task and task.is_cache and task.copy_in(self.files.folder) else None

    async def _scan_outdated(self) -> None:
        schedule = self.reconciler.schedule
        scanned_at = schedule.now()
        while True:
            await self._wake.wait(until_next(RUNNING_SCAN_INTERVAL_S), at_least=INTERVAL_S / 4)
            running = filter(None, map(self._cached_group, self._groups))
            self._outdated.update(group.id for group in running if group.assigned_to)
            if schedule.is_due(scanned_at, SCAN_INTERVAL_S):
                scanned_at = schedule.now()
                self._outdated.update(self._groups)
            while self._outdated and not self.replica.stale:
                group_id = self._outdated.pop()
                # After an error, the next routine look tries again.
                with suppress(AriaClusterError):
                    # This renews the fingerprints of files that have only lost a hard link, or got other permissions.
                    await self.files.survey(group_id)
                    await asyncio.to_thread(self._reads.load)
                    async with self._changing:
                        await self._scan(group_id)
                self._count()
                self._may_have_duplicates = True
            if self._may_have_duplicates and not self.replica.stale:
                with suppress(AriaClusterError):
                    await self._evict_duplicates()

    async def _scan_all(self) -> None:
        await asyncio.to_thread(self._reads.load)
        for group_id in list(self._groups):
            await self._scan(group_id)

    async def _scan(self, group_id: str) -> None:
        """Look at a group's files. Delete those that were dropped, but that a crash or a late reader has kept."""
        found: list[_File] = []
        try:
            group = self._cached_group(group_id)
            if group and group.listing:
                for index in range(len(group.listing.pages)):
                    found += await self._scan_page(group_id, index, await self.listings.page(group.listing, index))
        finally:
            if group_id in self._groups:
                self._groups[group_id] = found
                self._count_soon()

    async def _scan_page(self, group_id: str, index: int, entries: dict[int, Entry]) -> list[_File]:
        rows = await self.files.from_manifests(
            lambda manifests: manifests.files_of(group_id, numbers_of_page(index), with_removed=True)
        )
        listed, evicted = {}, {}
        for number, entry in entries.items():
            row = rows.get(number, NO_FILE)
            if not entry.is_dropped and row.is_for(entry):
                listed[number] = row
            elif entry.is_dropped and row.path and row.changed_at < entry.changed_at:
                evicted[number] = row
        await self._delete(group_id, evicted)
        spaces = await self.files.space_of_lone_files(group_id, listed)
        return [_File((group_id, number), listed[number], space) for number, space in spaces.items()]

    # -- which of them may go ---------------------------------------------------------------------------------------

    async def _follow_reads(self) -> None:
        """Keep the evictable bytes up to date, and save the read times."""
        schedule, saved_at = self.reconciler.schedule, -inf
        while True:
            await asyncio.sleep(until_next(INTERVAL_S))
            if self.replica.stale or not self._reads.is_saved or self._reads.has_open_files:
                self._count_soon()
            if schedule.now() >= self._count_until:
                continue
            # The other nodes of a shared folder must soon see what is being read here, and the other way round.
            is_shared = self._is_folder_shared()
            if not self._reads.is_saved and (is_shared or schedule.now() >= saved_at + SAVE_INTERVAL_S):
                saved_at = schedule.now()
                await asyncio.to_thread(self._reads.save)
            elif is_shared and self._groups and schedule.is_active:
                await asyncio.to_thread(self._reads.load)
            self._count()

    def _is_folder_shared(self) -> bool:
        folder = folders_of(self.replica.state.members).get(self.files.folder)
        return folder is not None and len(folder.members) > 1

    def _count_soon(self) -> None:
        self._count_until = self.reconciler.schedule.now() + READ_GAP_S + 2 * INTERVAL_S

    def _count(self) -> None:
        evictable: Counter[str] = Counter()
        for file in self._unused_files():
            evictable[self._place_of(file)] += file.space
        self.files.account.evictable = dict(evictable)

    def _unused_files(self) -> list[_File]:
        """Return the files that may be evicted now."""
        if self.replica.stale:
            return []
        files = (file for group in self._groups.values() for file in group)
        return [file for file in files if not self._reads.is_in_use(file.id, file.published_at)]

    def _least_recently_used(self, place: str, size: int) -> list[_File]:
        """Return the files that free `size` bytes on a disk, the oldest first; none if all together free less."""
        chosen = []
        for file in sorted(self._unused_files(), key=self._used_at):
            if size > 0 and self._place_of(file) == place:
                chosen.append(file)
                size -= file.space
        return chosen if size <= 0 else []

    def _used_at(self, file: _File) -> float:
        return self._reads.used_at(file.id, file.published_at)

    def _place_of(self, file: _File) -> str:
        return disk_for(file.row.path, self.files.disks)

    # -- evict ------------------------------------------------------------------------------------------------------

    async def _evict_duplicates(self) -> None:
        """Evict the files whose content a user's download has here, and remove the groups that nothing needs any more."""
        self._may_have_duplicates = False
        async with self._changing:
            files = [file for group in self._groups.values() for file in group if file.row.checksum]
            kept = await self._kept_by_users({file.row.checksum for file in files})
            duplicates = [file for file in files if file.row.checksum in kept]
            unused = [file for file in duplicates if not self._reads.is_in_use(file.id, file.published_at)]
            # Come back later for those that are being read, or if another change of their group comes first.
            self._may_have_duplicates |= bool(duplicates)
            await self._drop_and_delete(unused, keeps_commits=True)
            for group in list(filter(None, map(self._cached_group, self._groups))):
                if self._is_redundant(group):
                    await self.replica.propose_to_cluster([await self._drop_command(group, (), keeps_commits=False)])

    async def _kept_by_users(self, checksums: Collection[str]) -> set[str]:
        """Return those of the checksums for which a user's download has an intact file in this folder."""

        def find(manifests: Manifests) -> list[tuple[str, str, list[int]]]:
            found = manifests.with_checksums(checksums)
            heads = filter(None, map(manifests.get, found.keys() - self._groups.keys()))
            return [(head.task, head.id, found[head.id]) for head in heads]

        kept: set[str] = set()
        if not checksums:
            return kept
        for task_id, manifest_id, numbers in await self.files.from_manifests(find):
            task = self.replica.state.tasks.get(task_id)
            if task and self._has_checksums_here(task):
                rows, faults, unsure = await self.files.look(manifest_id, numbers)
                kept.update(rows[number].checksum for number in rows.keys() - {*faults, *unsure})
        return kept

    def _is_redundant(self, group: Task) -> bool:
        """Return whether a group has no files, and users' models can serve all its commits and refs without the internet."""
        if not group.result or group.result.file_count or not group.spec.group:
            return False
        state, commits = self.replica.state, group.spec.group.commits
        # A user's model doesn't record that the hub has called it public.
        if any(commit.is_public for commit in commits):
            return False
        models = []
        for model in (state.tasks[task_id] for task_id in state.groups):
            spec = model.spec.group
            is_related = spec and spec.tree and any(commit.id == spec.revision for commit in commits)
            if is_related and model.result and (link := genuine_repository(model, state, self.default_hub)):
                models.append((model, link))
        return all(records_of(name, models) for commit in commits for name in (commit.id, *commit.refs))

    async def _drop_and_delete(self, files: Iterable[_File], *, keeps_commits: bool) -> None:
        for group_id, rows in (await self._drop(files, keeps_commits=keeps_commits)).items():
            log.info("files evicted", task=group_id, files=len(rows), bytes=sum(row.size for row in rows.values()))
            await self._delete(group_id, rows)

    async def _drop(self, files: Iterable[_File], *, keeps_commits: bool) -> dict[str, dict[int, ManifestFile]]:
        """Drop the files from their groups. Return the rows of those for which the log has accepted that, by group and number.

        With `keeps_commits`, a group stays even without files, because the hub mirror finds their content elsewhere.
        """
        by_group: defaultdict[str, dict[int, ManifestFile]] = defaultdict(dict)
        for (group_id, number), row, _ in files:
            by_group[group_id][number] = row
        groups = list(filter(None, map(self._cached_group, by_group)))
        commands = [
            await self._drop_command(group, by_group[group.id], keeps_commits=keeps_commits) for group in groups
        ]
        refusals = await self.replica.propose_to_cluster(commands) if commands else []
        dropped = {group.id: by_group[group.id] for group, refusal in zip(groups, refusals, strict=True) if not refusal}
        for group_id in dropped.keys() & self._groups.keys():
            self._groups[group_id] = [file for file in self._groups[group_id] if file.id[1] not in dropped[group_id]]
        self._count()
        return dropped

    async def _drop_command(self, group: Task, numbers: Collection[int], *, keeps_commits: bool) -> Sync:
        """Store a listing without these files, and return the command that gives it to the group."""
        assert group.spec.group is not None
        old = group.spec.group.listing
        with closing(Draft(old, self.clock.now())) as draft:
            async for page in self.listings.pages(old):
                async for number, entry in in_turns(page.items()):
                    if number in numbers:
                        # The new version keeps the file on the disk from counting if a program asks for it again at once.
                        draft.append(replace(entry, is_dropped=True, changed_at=draft.listed_at), is_changed=True)
                    else:
                        draft.append(entry, is_changed=False)
            listing = await draft.store(self.listings)
        commits = group.spec.group.commits if listing.file_count or keeps_commits else ()
        spec = replace(group.spec, group=replace(group.spec.group, listing=listing, commits=commits))
        return Sync.of_kind(SyncKind.EVICT_FILES, group, spec)

    async def _delete(self, group_id: str, dropped: dict[int, ManifestFile]) -> None:
        """Delete files that have left their group, and their rows. One that somebody has begun to read is left for later."""
        # No reader waits for a file that has left its group, however recently it was published.
        numbers = [number for number in dropped if not self._reads.is_in_use((group_id, number), published_at=0)]
        if not numbers:
            return
        # Checks skip a row without a name. A full disk may refuse the change, and then needs the deletion all the more.
        with suppress(Unavailable):
            await self._change_rows(group_id, numbers, dropped, lambda row: replace(row, name=""))
        await self.files.delete(group_id, page=numbers)
        for number in numbers:
            self._reads.forget((group_id, number))
        await self._change_rows(group_id, numbers, dropped, lambda _: NO_FILE)
        self.reconciler.enqueue([group_id])

    async def _change_rows(
        self,
        group_id: str,
        numbers: list[int],
        dropped: dict[int, ManifestFile],
        change: Callable[[ManifestFile], ManifestFile],
    ) -> None:
        """Change these rows of `dropped` files, unless the group is gone, or has fetched the files again."""

        def changed(number: int, row: ManifestFile | None) -> ManifestFile:
            return row if row and row.changed_at > dropped[number].changed_at else change(row or NO_FILE)

        head = await self.files.from_manifests(lambda manifests: manifests.get(group_id))
        if head and group_id in self.replica.state.tasks:
            await self.files.change_rows(head, numbers, changed)
