"""Make the links in the cache of Hugging Face match the models that this node keeps.

The work is level-triggered: a group's links are compared with its manifest whenever the group changes, and routinely.
"""

import asyncio
import errno
import os
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

import structlog

from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import AriaClusterError, InvalidInput, Unavailable
from ariacluster.domain.file_names import split_path
from ariacluster.domain.hub_links import SOURCE, HubFolder, parse_address
from ariacluster.domain.listing import PAGE_ENTRIES, Entry, numbers_of_page
from ariacluster.domain.task import CopyState, Task
from ariacluster.domain.task_spec import GroupSpec
from ariacluster.host.paths import valid_path
from ariacluster.messages import message
from ariacluster.node_settings import Settings
from ariacluster_node.extras.hf_cache.links import CacheLinks, Link, Snapshot
from ariacluster_node.files.folder_reconciler import AUDITED_FILES_PER_S, AUDITED_TASKS_PER_S
from ariacluster_node.files.groups.group_transfer import source_of
from ariacluster_node.groups.model_commits import by_path, oid_of
from ariacluster_node.groups.model_trust import genuine_repository, is_file_of_commit
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.interface import BLOCK_BYTES, ManifestFile
from ariacluster_node.storage.pins import NoHardLinks
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.concurrency import WakeEvent, in_turns, run_all, until_next
from ariacluster_node.tasks.listings import Listings

log = structlog.get_logger()


AUDIT_INTERVAL_S = 4.0
"""Seconds between two routine checks of all models, which notice edited files, deleted links, and a cache that works again."""

START_INTERVAL_S = 0.25
"""Seconds between two routine checks after the start, until the node knows its tasks."""

IDLE_INTERVAL_S = 300.0
"""Seconds after which the loop for changed groups runs even if nothing has woken it."""

_OID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")


class _CacheFailed(Unavailable):
    """The cache or the ledger can't be used."""


class _Status(NamedTuple):
    """A summary of a group's files and links. While it stays the same, the group need not be linked again."""

    spec: GroupSpec | None
    intact_files: int
    working_links: int


class HfCacheReconciler:
    """The service that links the models in this node's download folder into the cache of Hugging Face.

    It also runs while the setting `hf_cache` is off, to remove the links of earlier runs. `default_hub` is the node's
    `HF_ENDPOINT`.
    """

    def __init__(
        self,
        settings: Settings,
        replica: Replica,
        files: StoredFiles,
        listings: Listings,
        schedule: CheckSchedule,
        default_hub: str,
    ) -> None:
        self._cache = settings.hf_cache_folder
        self._root = settings.download_folder
        self._replica = replica
        self._files = files
        self._listings = listings
        self._schedule = schedule
        self._default_hub = default_hub
        self._links = CacheLinks(settings.data_folder / "hf-cache.sqlite", files.pins)
        self._snapshots: dict[str, Snapshot] = {}
        self._linked: dict[str, _Status] = {}
        """The status of each group right after it was linked, by id. A group is not linked again until its status changes."""
        self._lacking: set[str] = set()
        """The ids of the groups whose links were found deleted in the last check, and are restored in the next."""
        self._trust: object = None
        """The last seen values of the state that decide which groups are trusted. If they change, all groups are checked."""
        self._problems: dict[str, str] = {}
        """Error messages by group id. The error of the cache as a whole has an empty key."""
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._changed: set[str] = set()
        self._wake = WakeEvent()
        if self._cache:
            replica.watch(self._on_applied)

    @property
    def problem(self) -> str:
        """Why links can't be made or removed; empty if they can."""
        return next(iter(self._problems.values()), "")

    async def run(self) -> None:
        """Run until cancelled, or until no link is left of a cache that was turned off."""
        try:
            await (run_all(self._audit(), self._follow_changes()) if self._cache else self._audit())
        finally:
            await self._on_disk(self._links.close)

    async def before_report(self, group: Task, is_whole: bool) -> None:
        """Update a group's links before this node reports its files, so that programs find the model once it is completed.

        `is_whole` says that this folder has all files of the group.
        """
        current = self._replica.state.tasks.get(group.id)
        if self._cache and current and _is_from_hub(current):
            # Somebody waits for this report, so deleted links are restored at once.
            self._lacking.add(group.id)
            await self._update(group.id, is_whole and current.listing == group.listing)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        state = self._replica.state
        trust = state.access_version, state.settings.hf_endpoint
        if trust != self._trust or applied is None or applied.members_changed:
            self._trust = trust
            self._changed |= self._snapshots.keys()
        changes = applied.changes if applied else ()
        for before, after in changes:
            if before is None or not _is_from_hub(before):
                continue
            if after is None or (after.spec, after.copies) != (before.spec, before.copies):
                self._changed.add(before.id)
        if self._changed:
            self._wake()

    async def _follow_changes(self) -> None:
        while True:
            await self._wake.wait(IDLE_INTERVAL_S)
            while self._changed:
                await self._update(self._changed.pop())

    async def _audit(self) -> None:
        """Check the links of all models again and again, for as long as the cache is on or any link or pin is left."""
        with suppress(_CacheFailed):  # If the ledger can't be read, all links are made again.
            self._snapshots = await self._on_disk(self._links.snapshots) | self._snapshots
        is_first_round = True
        while await self._discard_stray_pins() or self._cache or self._snapshots:
            is_usable = await self._check_cache()
            is_ready = self._replica.has_own_tasks
            for task_id, group in self._audited().items():
                await self._update(task_id)
                if group.listing and not is_first_round:
                    await asyncio.sleep(1 / AUDITED_TASKS_PER_S + group.listing.file_count / AUDITED_FILES_PER_S)
            if is_usable and is_ready:
                # The problem ends only now, because whoever waits for its end expects to find the models.
                self._problems.pop("", None)
            is_first_round = is_first_round and not is_ready
            if is_first_round:
                await asyncio.sleep(until_next(START_INTERVAL_S))
            else:
                await self._schedule.wait(AUDIT_INTERVAL_S)

    async def _discard_stray_pins(self) -> bool:
        """Remove the pins that the ledger doesn't know. Return whether there were any, or their folder can't be read."""
        try:
            stray = await self._on_disk(self._files.pins.tasks) - self._snapshots.keys()
            for task_id in stray:
                async with self._locks.setdefault(task_id, asyncio.Lock()):
                    if task_id not in self._snapshots:
                        await self._on_disk(self._files.pins.discard, task_id)
        except _CacheFailed:
            return True
        return bool(stray)

    def _audited(self) -> dict[str, Task]:
        """Return the groups to check by id: those that have links, and those from the hub that have a copy in this folder."""
        state = self._replica.state
        groups = (state.tasks[task_id] for task_id in state.groups)
        kept = {group.id: group for group in groups if _is_from_hub(group) and group.copy_in(self._files.folder)}
        return {task_id: snapshot.group for task_id, snapshot in self._snapshots.items()} | kept

    async def _check_cache(self) -> bool:
        """Return whether links can be written to the cache, and record the problem if not."""
        try:
            if self._cache:
                await self._on_disk(_prepare, self._cache)
        except _CacheFailed as error:
            self._problems[""] = error.message
            return False
        return True

    async def _update(self, task_id: str, is_whole: bool = False) -> None:
        """Make one group's links match its files, and record any error instead of raising it.

        A download must not fail because of its links, and the next routine check tries again.
        """
        if not self._replica.has_own_tasks:
            return
        try:
            async with self._locks.setdefault(task_id, asyncio.Lock()):
                await self._reconcile(task_id, is_whole)
        except (_CacheFailed, NoHardLinks) as error:
            self._problems[task_id] = error.message
            # The group may have given up its ref, and gets it back only when it is linked again.
            self._linked.pop(task_id, None)
        except AriaClusterError as error:  # The files or the listing are out of reach.
            log.debug("links postponed", task=task_id, reason=error.detail)
        except Exception:
            log.exception("work for a task failed", task=task_id, work="hf_cache")
        else:
            self._problems.pop(task_id, None)

    async def _reconcile(self, task_id: str, is_whole: bool) -> None:
        """Link a group that this folder keeps completely, and remove the links of files that are changed, gone or untrusted."""
        old, listed = self._snapshots.get(task_id), self._replica.state.tasks.get(task_id)
        group = listed or (old.group if old else None)
        repository = self._repository_of(group) if group else None
        if group is None or repository is None:
            self._linked.pop(task_id, None)
            await self._remove(task_id)
            return
        if old and Path(old.repository).parent != self._cache:
            await self._remove(task_id)
        copy = group.copy_in(self._files.folder)
        is_kept_here = listed and group.result and copy and copy.state is CopyState.STORED and copy.is_keeper
        if is_whole or is_kept_here:
            status = await self._remove_faulty(group)
            if is_whole or self._needs_links(task_id, status):
                self._linked[task_id] = status._replace(working_links=await self._link(group, repository))
        elif old:
            async with self._files.replacing(source_of(group)):
                status = await self._remove_faulty(group)
                if await self._is_partly_updated(old.group, status.working_links):
                    await self._remove(task_id)  # Offline, a client would take the remaining links for the whole model.
        if snapshot := self._snapshots.get(task_id):
            await self._on_disk(self._links.write_refs, snapshot.repository)

    async def _is_partly_updated(self, linked: Task, working_links: int) -> bool:
        """Return whether a model has lost links, and a sync or another download has published files since it was `linked`."""
        if linked.listing is None or not linked.is_model or working_links >= linked.listing.file_count:
            return False
        for numbers in await self._files.pages(linked.id):
            rows = (await self._files.look(linked.id, numbers)).files.values()
            if any(row.path and (not row.claim or row.changed_at > linked.listing.listed_at) for row in rows):
                return True
        return False

    def _needs_links(self, task_id: str, status: _Status) -> bool:
        """Return whether the group must be linked again, because its status has changed since it was last linked.

        Links that somebody has deleted are restored only in the second check that misses them, so that `hf cache rm` can
        finish.
        """
        linked = self._linked.get(task_id)
        lacks_links = linked is not None and linked.spec == status.spec and status.working_links < linked.working_links
        if lacks_links and task_id not in self._lacking:
            self._lacking.add(task_id)
            self._schedule.note_activity()
            return False
        self._lacking.discard(task_id)
        return status != linked

    def _repository_of(self, group: Task) -> HubFolder | None:
        """Return the group's repository if this node may link its files: the cache is on, and the group is here and trusted."""
        copy = group.copy_in(self._files.folder)
        is_deleted = self._replica.state.removed_ids.get(group.id)
        if self._cache is None or copy is None or is_deleted:
            return None
        repository = genuine_repository(group, self._replica.state, self._default_hub)
        # In the cache, `--` stands for the slash, so such a name would be that of another repository.
        return repository if repository and "--" not in repository.id else None

    async def _remove_faulty(self, group: Task) -> _Status:
        """Remove the links of the files that are changed, replaced or gone."""
        intact_files = working_links = 0
        for numbers in await self._files.pages(group.id):
            files = await self._intact_files(group.id, numbers)
            intact_files += len(files)
            working_links += await self._on_disk(self._links.remove, group.id, numbers, partial(self._leads_to, files))
        await self._tidy(group.id)
        return _Status(group.spec.group, intact_files, working_links)

    def _leads_to(self, files: dict[int, ManifestFile], link: Link) -> bool:
        """Return whether a link in the cache still leads to the current version of one of these intact files.

        The link leads to a hidden hard link, its pin, so that must still be the same file on disk.
        """
        file = files.get(link.number)
        if file is None or file.changed_at != link.changed_at:
            return False
        with suppress(FileNotFoundError):
            return os.path.samefile(link.pin, self._root / file.path)
        return False

    async def _intact_files(self, task_id: str, numbers: range) -> dict[int, ManifestFile]:
        """Return the rows of a group's intact files among these numbers.

        Raises `Unavailable` if their disk is not mounted, so that their links are not removed.
        """
        files, faults, _ = await self._files.check(task_id, numbers=numbers)
        if away := next((fault for fault in faults.values() if isinstance(fault, Unavailable)), None):
            raise away
        return {number: file for number, file in files.items() if number not in faults and not file.is_doubted}

    async def _link(self, group: Task, repository: HubFolder) -> int:
        """Link the group's intact files into the snapshot of its commit, and return their number.

        Links to an earlier commit are removed last, after the ref has moved to the new one.
        """
        spec = group.spec.group
        assert spec is not None
        assert self._cache is not None
        if not _OID.fullmatch(spec.revision):
            return 0
        folder = self._cache / f"{repository.kind}--{repository.id.replace('/', '--')}"
        snapshot = Snapshot(
            group=group,
            repository=str(folder),
            commit=spec.revision,
            ref=_ref_of(repository.revision, spec.revision),
            is_part=bool(repository.path or spec.include),
        )
        tree = await by_path(await self._listings.read_page(spec.tree), repository.hub) if spec.tree else {}
        pins_by_dir: dict[str, Path] = {}
        self._snapshots[group.id] = snapshot
        count = 0
        for index in range(len(spec.listing.pages)):
            entries = await self._listings.page(spec.listing, index)
            links = []
            async for number, file in in_turns((await self._intact_files(group.id, numbers_of_page(index))).items()):
                entry = entries.get(number)
                if entry is None or entry.is_dropped:
                    continue
                path = _path_of(entry, repository)
                listed = tree.get(path) if spec.tree else entry
                if path and listed and is_file_of_commit(file, entry, listed) and _OID.fullmatch(oid := oid_of(entry)):
                    if (dir := file.path.rpartition("/")[0]) not in pins_by_dir:
                        pins_by_dir[dir] = await self._on_disk(self._files.pins.prepare, group.id, dir)
                    paths = f"{snapshot.folder}/{path}", f"{folder}/blobs/{oid}", f"{pins_by_dir[dir]}/{number}-{oid}"
                    links.append((Link(group.id, number, file.changed_at, str(folder), *paths), file))
                    if not (file.is_hashed or file.checksum):
                        # Pinning may invalidate the fingerprint, and then only digests can show that the file is intact.
                        await self._files.digests(group.id, number, file.size // BLOCK_BYTES)
            await self._on_disk(self._links.add, snapshot, links)
            count += len(links)
        await self._on_disk(self._links.write_refs, snapshot.repository)
        await self._remove(group.id, lambda link: link.pointer.startswith(f"{snapshot.folder}/"))
        return count

    async def _remove(self, task_id: str, stays: Callable[[Link], bool] = lambda _link: False) -> None:
        if task_id in self._snapshots:
            last = await self._on_disk(self._links.last_number, task_id)
            for first in range(1, last + 1, PAGE_ENTRIES):
                await self._on_disk(self._links.remove, task_id, range(first, first + PAGE_ENTRIES), stays)
            await self._tidy(task_id)

    async def _tidy(self, task_id: str) -> None:
        if not await self._on_disk(self._links.tidy, task_id):
            self._snapshots.pop(task_id, None)

    async def _on_disk[T](self, work: Callable[..., T], *arguments: object) -> T:
        try:
            return await in_thread("storage.cannot_write", work, *arguments)
        except NoHardLinks:
            raise
        except Unavailable as error:
            if Cause.FILE_IN_USE in causes_in(error.message):
                raise _CacheFailed(error.message) from None
            raise _CacheFailed(message("hf_cache.unwritable", error=error.message)) from None


def _prepare(cache: Path) -> None:
    """Create the cache, and check that this user may write to it. Blocking."""
    cache.mkdir(parents=True, exist_ok=True)
    if not os.access(cache, os.W_OK | os.X_OK):
        raise OSError(errno.EACCES, os.strerror(errno.EACCES), str(cache))


def _is_from_hub(task: Task) -> bool:
    """Return whether the task is a model to link. The hub mirror's files are not, because pins would hold their space."""
    return task.spec.group is not None and task.spec.group.source == SOURCE and not task.is_for_hub_mirror


def _ref_of(revision: str, commit: str) -> str:
    """Return `revision` if it is a branch or tag. Empty if it is the commit's id, even abbreviated, or unsafe as a path."""
    is_commit = len(revision) >= 4 and commit.startswith(revision.lower())
    return "" if is_commit or not _is_safe(revision) else revision


def _path_of(entry: Entry, repository: HubFolder) -> str:
    """Return the path of an entry's file in the repository; empty if its URL leads elsewhere or the path is unsafe."""
    try:
        file = parse_address(entry.url, repository.hub)
    except InvalidInput:
        return ""
    is_from_there = (file.hub, file.kind, file.id) == (repository.hub, repository.kind, repository.id)
    return file.path if is_from_there and _is_safe(file.path) else ""


def _is_safe(path: str) -> bool:
    try:
        split_path(path)
    except InvalidInput:
        return False
    return valid_path(path) == path
