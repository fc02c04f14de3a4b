"""Delete temporary copies and the files of superseded attempts, once another folder has proved that it has the same bytes.

A proof is a fresh check of the other copy by its node, or the news that this copy has just arrived there.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound, NotReady, Unavailable
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.listing import PAGE_ENTRIES
from ariacluster.domain.task import Copy, CopyJob, CopyRole, CopyState, Task
from ariacluster.messages import shorten
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.copy_placement import reachable_copies, stored_folders
from ariacluster_node.files.groups.group_space import ReadPage
from ariacluster_node.files.groups.group_transfer import delete_dropped_files, head_of
from ariacluster_node.state.commands import DropCopy, RecordIncident, ReportCopy
from ariacluster_node.state.file_locations import (
    Folders,
    copy_hash,
    folders_of,
    is_seeded_from,
    may_drop,
    proofs_needed,
)
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.storage.check_results import Depth, Proof
from ariacluster_node.storage.interface import FileRow, Inventory, ManifestFile, RowsRequest
from ariacluster_node.storage.manifests import ALL_NUMBERS
from ariacluster_node.storage.stored_files import StoredFiles

log = structlog.get_logger()

PROOF_S = 60.0
"""Seconds for which a check of another copy allows a deletion. Wall time, because that goes on while a machine sleeps."""

ARRIVAL_S = 5.0
"""Seconds for which a copy that has just arrived in another folder counts as proof without a check.

The limit applies twice: until this node learns of the arrival, and from then until it acts.
"""


class _Arrivals(NamedTuple):
    """The recent arrivals of one task's files in other folders."""

    task: Task
    """The task after its latest change. It may have been removed since."""
    times: dict[str, float]
    """When this node learned of each arrival (seconds since the epoch), by folder id."""


class _ProvenFile(NamedTuple):
    """A file that another node has just checked in its folder."""

    digests: bytes
    """The digests of the content that it allows this node to delete."""
    fingerprint: str
    is_displaced: bool = False


class RecentArrivals:
    """Remembers the folders in which a delivery or a move has just arrived, which allows deleting this folder's copy."""

    def __init__(self) -> None:
        self._by_task: dict[str, _Arrivals] = {}

    def note(self, before: Task, after: Task, own_folder: str, since: float) -> None:
        """Remember the copies that have arrived with this change of a task, and that replace the one in `own_folder`.

        Arrivals before `since` (ms since the epoch) are ignored. So is a copy that had files before: it may be this folder's
        own copy, seen through a mount.
        """
        times = self._by_task.pop(after.id, _Arrivals(after, {})).times
        for copy in after.copies:
            was = before.copy_in(copy.folder) or copy
            is_replacement = was.job is CopyJob.DELIVERY or was.replaces == own_folder
            is_new = (was.state, copy.state) == (CopyState.WANTED, CopyState.STORED)
            has_just_arrived = copy.arrived_at != was.arrived_at and copy.arrived_at >= since
            if is_replacement and is_new and has_just_arrived:
                times[copy.folder] = time.time()
        times.pop(own_folder, None)
        if times:
            self._by_task[after.id] = _Arrivals(after, times)

    def fresh(self, task_id: str) -> dict[str, float]:
        """Return the task's arrivals of the last `ARRIVAL_S`, as seconds since the epoch by folder id."""
        times = self._by_task[task_id].times if task_id in self._by_task else {}
        return {folder: at for folder, at in times.items() if 0 <= time.time() - at < ARRIVAL_S}

    def last_seen(self, task_id: str) -> Task:
        """Return the last known state of a task that has fresh arrivals, even if it has been removed since."""
        return self._by_task[task_id].task

    def forget_old(self) -> None:
        """Forget the tasks that have no fresh arrivals any more."""
        for task_id in [task_id for task_id in self._by_task if not self.fresh(task_id)]:
            del self._by_task[task_id]


@dataclass(frozen=True)
class ProvenDeletion:
    """Deletes files of this node's folder that another folder has, too, and proves this folder's files to other nodes.

    `keep_copy` is awaited for a task whose copy turns out not to be deletable. The methods raise `AriaClusterError`.
    """

    replica: Replica
    files: StoredFiles
    peers: PeerClient
    read_page: ReadPage
    keep_copy: Callable[[Task], Awaitable[None]]
    arrivals: RecentArrivals = field(default_factory=RecentArrivals, init=False)
    differing: set[tuple[str, str]] = field(default_factory=set, init=False)
    """Pairs of manifest ids whose files are known to differ: a superseded attempt's, and that of the task's result.

    These are not compared again.
    """

    async def drop(self, task: Task, copy: Copy, arrivals: Mapping[str, float]) -> None:
        """Delete this folder's temporary copy, if enough keepers have proved their copies and the cluster agrees.

        `arrivals` is the result of `RecentArrivals.fresh`.
        """
        assert task.result is not None
        others = self._provers(task)
        is_seeded = is_seeded_from(task, copy.folder, self.replica.state.members)
        if is_seeded or not may_drop(task, copy.folder, others) or await self.files.is_staged(task.id):
            has_tried = copy.state is CopyState.DROPPING or (copy.error and copy.state is not CopyState.PARTIAL)
            if has_tried:  # The deletion is called off, so the copy must count again.
                await self.keep_copy(task)
            return
        if task.listing and copy.state is CopyState.PARTIAL:
            # This copy has missed a sync, so it may have files that have left the group. Delete those without a proof,
            # because no keeper lists them any more.
            for index in range(len(task.listing.pages)):
                await delete_dropped_files(self.files, task, await self.read_page(task.listing, index))
        # A proof is valid for a minute, so each page of a group gets its own.
        pages = await self.files.pages(task.id) if task.is_group else [ALL_NUMBERS]
        if copy.error:
            # The last try may have failed on a later page. Without this, each retry would add log entries for the earlier ones.
            for numbers in pages[1:]:
                await self._proof_of_page(task, others, numbers, arrivals)
        for numbers in pages:
            kept, proof = await self._proof_of_page(task, others, numbers, arrivals)
            try:
                await self.replica.change(DropCopy(task.id, copy.folder, kept))
            # The task was removed meanwhile. As in `drop_removed`, delete only if all proving copies have just arrived.
            except NotFound:
                if not arrivals.keys() >= set(kept):
                    raise
            await self.delete(task.id, task.result.manifest, proof, numbers)
        if task.is_group:
            head = head_of(task, copy.folder)
            await self.files.release(head, is_deleted=True)
            if left_over := await self.files.forget_copy(head):
                await self.record(Kind.FILES_KEPT, left_over[0])
        else:
            manifest_id = task.result.manifest
            await self.files.from_manifests(lambda manifests: manifests.forget([manifest_id]))
        if (current := self.replica.state.tasks.get(task.id)) and (dropped := current.copy_in(copy.folder)):
            gone = replace(
                unchanged_report(current, dropped),
                manifest=task.result.manifest,
                state=CopyState.WANTED,
                paths=None,
                damage="",
            )
            await self.replica.propose([gone])

    async def drop_removed(self, task: Task, arrivals: Mapping[str, float]) -> None:
        """Delete the temporary copy of a task that was removed from the list just after its files had arrived elsewhere.

        Programs that import downloads remove a task the moment it is completed.
        """
        if task.result and may_drop(task, self.files.folder, arrivals):
            own = await self._contents(task.result.manifest)
            proof = Proof(_digests_of(own), min(arrivals.values()) + PROOF_S)
            await self.delete(task.id, task.result.manifest, proof)

    async def drop_removed_group(self, group: Task) -> None:
        """Delete the temporary copy of a group that was removed from the list before this node could do so.

        The group's keepers can still prove their files, because they keep their manifests.
        """
        others = self._provers(group)
        if not may_drop(group, self.files.folder, others):
            return
        with suppress(Conflict, Unavailable):  # Without proof, the files stay like those of any removed task.
            for numbers in await self.files.pages(group.id):
                _, proof = await self._proof(group, others, await self._contents(group.id, numbers), {})
                await self.delete(group.id, group.id, proof, numbers)

    async def drop_other_attempt(self, task: Task, manifest_id: str) -> None:
        """Delete the files of a superseded attempt, as far as an intact copy of the task has the same bytes.

        For a group, a file is also deleted if that copy has a version which replaces it (`_supersedes`).
        """
        assert task.result is not None
        pair = manifest_id, task.result.manifest
        has_copy = any(copy.state is CopyState.STORED for copy in task.copies)
        if pair in self.differing or not has_copy or await self.files.is_staged(task.id):
            return
        if not (stored := reachable_copies(task, self._folders())):
            raise NotReady("file_error.outdated")  # The error causes retries until a lost node is back.
        own = await self._contents(manifest_id)
        _, proof = await self._proof(task, stored, own, {}, needed=1)
        # Catch up first: with an outdated state, the files to delete might be those of the newer attempt.
        await self.replica.sync()
        if current_task(self.replica, task.id).result != task.result:
            return
        if await self.files.delete(manifest_id, proof):
            self.differing.add(pair)
        else:
            await self.files.from_manifests(lambda manifests: manifests.forget([manifest_id]))

    async def prove(self, ref: FilesRef) -> None:
        """Hash and check this folder's copy for another node that wants to delete its own. Raise the fault if it has one."""
        await self._contents(ref.version)
        findings = await self.files.check(ref.version)  # Check again, because hashing may have taken hours.
        if ref.folder != self.files.folder or not findings.files:
            raise self.files.unknown()
        if findings.faults:
            raise next(iter(findings.faults.values()))

    async def _proof_of_page(
        self, task: Task, folders: Sequence[str], numbers: range, arrivals: Mapping[str, float]
    ) -> tuple[tuple[str, ...], Proof]:
        """Return the result of `_proof` for the files of this folder's copy that have these numbers."""
        assert task.result is not None
        own = await self._contents(task.result.manifest, numbers)
        if doubted := next((file for file in own.values() if file.is_doubted), None):
            # A file that may have been edited is never deleted. Stop here, so that the cluster still counts this copy.
            raise Conflict("copy.doubted", name=doubted.path)
        return await self._proof(task, folders, own, arrivals)

    async def _proof(
        self,
        task: Task,
        folders: Sequence[str],
        own: Mapping[int, ManifestFile],
        arrivals: Mapping[str, float],
        needed: int = 0,
    ) -> tuple[tuple[str, ...], Proof]:
        """Have copies in `folders` checked until enough are intact. Return those folders, and a proof for the files of `own`.

        `arrivals` says when the files have just arrived in folders. An arrival counts without a check, because a user may
        take the files away from there at once. `needed` is the number of copies; 0 means as many as the task asks for.
        Raises `Unavailable` if there are too few.
        """
        leaving = task.copy_in(self.files.folder)
        is_leaving = leaving is not None and leaving.role is CopyRole.LEAVING
        if is_leaving:
            # A keeper that shows older files has the newer ones only in `ORIGINALS`, which goes when the group is removed.
            outdated = {copy.folder for copy in task.copies if copy.kept and copy.kept.has_older}
            if folders and outdated.issuperset(folders):
                raise Conflict("copy.only_newer", id=task.id)
        needed = needed or proofs_needed(task, self.files.folder)
        proven = {folder: at for folder, at in arrivals.items() if folder in folders}
        error: AriaClusterError = NotReady("file_error.outdated")
        contents, fingerprints = _digests_of(own), set[str]()
        # A displaced file goes with its group, and the file under its name may be damaged rather than edited. So a leaving
        # copy keeps the visible files that every keeper has only as displaced ones.
        visible = {file.digests for file in own.values() if not file.is_displaced}
        only_displaced = visible if is_leaving and not proven else set[bytes]()
        members = self.replica.state.members.values()
        cut_off = {member.folder for member in members if member.id in self.replica.no_path_to}
        for folder in sorted(folders, key=lambda folder: folder in cut_off):
            needs_more = len(proven) < needed or bool(only_displaced)
            if needs_more and folder not in proven:
                try:
                    theirs = await self._proven_files(task, folder, own)
                except AriaClusterError as refusal:
                    error = refusal
                    continue
                proven[folder] = time.time()
                contents &= {file.digests for file in theirs}
                only_displaced -= {file.digests for file in theirs if not file.is_displaced}
                fingerprints.update(file.fingerprint for file in theirs)
        if len(proven) < needed:
            raise Unavailable("copy.unproven", error=error.message)
        stored = stored_folders(task, self._folders())
        if only_displaced and any(copy.verify for copy in task.copies if copy.folder in stored):
            raise NotReady("file_error.outdated")  # The keeper that is still being verified may show these files.
        return tuple(proven), Proof(contents - only_displaced, min(proven.values()) + PROOF_S, fingerprints)

    async def proven_inventory(self, task: Task, folder: str) -> Inventory:
        """Have the copy in another `folder` hashed and checked by its node, and return its files with all their digests."""
        assert task.result is not None
        if (nodes := self._folders().get(folder)) is None:
            raise NotReady("file_error.outdated")
        ref = FilesRef(task.id, FilesKind.PROVEN, task.result.manifest, folder)
        return await self.peers.fetch_inventory(nodes.node_for(task), ref)

    async def _proven_files(self, task: Task, folder: str, own: Mapping[int, ManifestFile]) -> list[_ProvenFile]:
        """Have the copy in `folder` checked, and return its files that may stand in for those of `own`."""
        if not task.is_group:
            inventory = await self.proven_inventory(task, folder)
            return [_ProvenFile(file.digests, file.fingerprint) for file in inventory.files]
        proven = []
        copy = task.copy_in(self.files.folder)
        by_name = {row.name: row for row in own.values()}
        async for theirs in self._proven_rows(task, folder, own):
            if (row := by_name.get(theirs.file.name)) is None:
                continue
            if theirs.fault:
                raise Conflict(theirs.fault)
            # A keeper's first download of a file is only replaced on request. So a move doesn't delete it in favor of a
            # later download with other bytes.
            is_original = copy is not None and copy.role is CopyRole.LEAVING and row.precedes(theirs.file)
            is_replaced = _supersedes(theirs.file, row) and not is_original
            digests = row.digests if is_replaced else theirs.file.digests
            proven.append(_ProvenFile(digests, theirs.file.fingerprint, theirs.file.is_displaced))
        return proven

    async def _proven_rows(self, group: Task, folder: str, own: Mapping[int, ManifestFile]) -> AsyncIterator[FileRow]:
        """Yield manifest rows of the group's copy in `folder`, freshly checked by its node. They cover the files of `own`."""
        if (nodes := self._folders().get(folder)) is None:
            raise NotReady("file_error.outdated")
        member = nodes.node_for(group)
        request = RowsRequest(task=group.id, first=min(own, default=1), proof_in=folder)
        page = await self.peers.fetch_rows(member, request)
        if not page.last:
            raise self.files.unknown()
        if all(page.rows[number].file.name == own[number].name for number in own.keys() & page.rows.keys()):
            for row in page.rows.values():
                yield row
            return
        # The two folders number the files differently, so read all rows. That happens if a node without a leader has
        # synced the group, too.
        for first in range(1, page.last + 1, PAGE_ENTRIES):
            for row in (await self.peers.fetch_rows(member, replace(request, first=first))).rows.values():
                yield row

    async def _contents(self, manifest_id: str, numbers: range = ALL_NUMBERS) -> dict[int, ManifestFile]:
        """Hash and check files of this folder, and return the rows of the intact ones by number.

        Rows whose replacement a crash has interrupted are included, because their older version may still be on the disk.
        Raises `Unavailable` if a file can't be read now.
        """
        await self.files.hash(manifest_id)
        files, faults, _ = await self.files.check(manifest_id, Depth.SURE, numbers=numbers)
        for fault in faults.values():
            # Such a file would get no proof. If its disk came back before the deletion, it would be left behind for good.
            if isinstance(fault, Unavailable):
                raise fault
        # A doubted file has been read at its path, so its replacement has ended. If it is missing, the user has deleted it.
        may_have_older = {number for number, file in files.items() if file.replaces and not file.is_doubted}
        return {number: file for number, file in files.items() if number not in faults or number in may_have_older}

    async def delete(
        self, task_id: str, manifest_id: str, proof: Proof | None = None, page: range | None = None
    ) -> None:
        """Delete checked files, and add an event to the history if changed ones stay.

        Without a `proof`, the caller must know that a user has asked for the deletion. `page` limits the numbers of the
        files.
        """
        kept = await self.files.delete(manifest_id, proof, page)
        log.debug("files deleted", task=task_id, kept=len(kept))
        if kept:
            await self.record(Kind.FILES_KEPT, kept[0])

    async def record(self, kind: Kind, detail: str) -> None:
        """Add an event about this node to the cluster's history. Errors are ignored, for example if there is no leader."""
        with suppress(AriaClusterError):
            await self.replica.change(RecordIncident(kind, self.replica.node_id, shorten(detail, MAX_MESSAGE_CHARS)))

    def _provers(self, task: Task) -> list[str]:
        """Return the keepers that can prove their copies now. Those without edited files come first.

        A temporary copy is no proof, because it may go, too. Neither is a copy whose bytes are still being verified.
        """
        stored = stored_folders(task, self._folders())
        provers = (copy for copy in task.copies if copy.folder in stored and not copy.verify)
        return [copy.folder for copy in sorted(provers, key=lambda copy: copy.kept is not None)]

    def _folders(self) -> Folders:
        return folders_of(self.replica.state.members)


def current_task(replica: Replica, task_id: str) -> Task:
    """Return the task as it is now. Raises `NotReady` if it has been removed."""
    if (task := replica.state.tasks.get(task_id)) is None:
        raise NotReady("file_error.outdated")
    return task


def _supersedes(winner: ManifestFile, row: ManifestFile) -> bool:
    """Return whether the file `winner` of a group's result allows deleting `row`, another version of the same file.

    It does if a keeper would replace that version, too: a user has asked for the newer one, or a later attempt has fetched
    the file after it had changed.
    """
    if winner.name != row.name or winner.changed_at < row.changed_at:
        return False
    return winner.changed_at > row.changed_at or winner.attempt > row.attempt


def _digests_of(files: Mapping[int, ManifestFile]) -> set[bytes]:
    """Return the digests of the files that are fully hashed, or whose replacement a crash has interrupted."""
    return {file.digests for file in files.values() if file.is_hashed or file.replaces}


def unchanged_report(task: Task, copy: Copy) -> ReportCopy:
    """Return a report that repeats what the state says about the copy, without its error. Callers replace single fields."""
    return ReportCopy(
        task=task.id,
        folder=copy.folder,
        manifest=task.result.manifest if task.result else "",
        expected=copy_hash(copy),
        state=copy.state,
        paths=copy.paths,
        damage=copy.damage,
        kept=copy.kept,
    )
