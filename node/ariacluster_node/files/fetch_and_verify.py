"""Fetch a task's files from other nodes into this node's download folder, check them, and report the result."""

import asyncio
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import structlog
from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound, NotReady, Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.name_conflicts import naming_of
from ariacluster.domain.task import Copy, CopyJob, CopyState, Task
from ariacluster.messages import message, shorten
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.copy_placement import reachable_copies
from ariacluster_node.files.groups.group_copy import GroupCopy, NeedsRun
from ariacluster_node.files.groups.group_folder import first_outdated
from ariacluster_node.files.groups.group_space import ReadPage
from ariacluster_node.files.groups.group_transfer import BeforeFetch, BeforeReport, TransferContext
from ariacluster_node.files.peer_transfers import Bandwidth, PeerSource
from ariacluster_node.files.proven_deletion import ProvenDeletion, current_task, unchanged_report
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.state.commands import ReportCopy, Sync, SyncKind
from ariacluster_node.state.commands.file_commands import MAX_LOST_FILES
from ariacluster_node.state.file_locations import (
    INCOMPLETE,
    MIN_FOLLOWED_BYTES,
    Folders,
    copy_hash,
    differing_paths,
    folders_of,
    senders_of,
    size_of,
)
from ariacluster_node.state.queries.same_files import files_hash
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.storage.check_results import Depth, Findings, kept_files
from ariacluster_node.storage.disk_account import Reservation
from ariacluster_node.storage.interface import Arrived, Inventory
from ariacluster_node.storage.manifests import Manifest, Manifests
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.transfer import IncomingFiles, Transfer
from ariacluster_node.system.check_meter import CheckMeter, checking
from ariacluster_node.system.concurrency import in_turns

log = structlog.get_logger()

MAX_GROUP_ROUNDS = 3
"""How often a copy of a group fetches its missing files before it fails.

Without a limit, a program that keeps taking the files away would cause endless transfers.
"""

MAX_TRANSFERS = 2
"""How many transfers a node receives at a time. One doesn't always fill a link; more would only delay each other."""


class _Fetched(NamedTuple):
    """Files that have arrived from another node, and are not published yet."""

    manifest_id: str
    inventory: Inventory
    incoming: Path
    """The hidden folder that holds the files."""
    numbers: set[int] | None
    """For a repair: the numbers of the files that were fetched. None if all files of `inventory` were."""


class CopyFetcher:
    """Fetches, repairs and checks the copies in this node's download folder. The methods raise `AriaClusterError`.

    The caller runs only one method per task at a time, except for `check`.
    """

    def __init__(
        self,
        replica: Replica,
        files: StoredFiles,
        peers: PeerClient,
        bandwidth: Bandwidth,
        read_page: ReadPage,
        before_report: BeforeReport | None = None,
        before_fetch: BeforeFetch | None = None,
    ) -> None:
        self.transfers: dict[str, Transfer] = {}
        """The running transfers of tasks that are not groups, by task id."""
        self._replica = replica
        self._files = files
        self._peers = peers
        self._bandwidth = bandwidth
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self.context = TransferContext(
            replica, files, peers, bandwidth, self._slots, read_page, before_report, before_fetch
        )
        self.deletion = ProvenDeletion(replica, files, peers, read_page, self._keep_copy)
        self._group_copies: dict[str, GroupCopy] = {}
        self._checks: WeakValueDictionary[str, CheckMeter] = WeakValueDictionary()
        """The progress of the checks that users wait for, by task id. A meter is dropped when its last user has ended."""
        self._received: dict[str, int] = {}
        """The bytes that each running transfer had at the last call of `clear_solved_errors`, by task id."""
        self._run_for: set[tuple[str, str, int]] = set()
        """Group id, file name and attempt of each file for which `_run_again` has started a sync."""
        self._matched_listings: dict[str, tuple[str, ...]] = {}
        """By group id, the pages of the last listing for which this folder was seen to have all versions."""
        self._unpublished: dict[str, _Fetched] = {}
        """Files that have arrived but could not be published, by task id. Without this, the next try would hash them again."""

    def progress(self) -> dict[str, Progress]:
        """Return the progress of the transfers and verifications by task id."""
        progress = {task_id: copy.progress() for task_id, copy in self._group_copies.items()}
        for task_id, transfer in self.transfers.items():
            if transfer.is_active:
                progress[task_id] = Progress(
                    attempt=0, completed=transfer.completed, total=transfer.total, speed=transfer.speed, active=True
                )
        for task_id, meter in self._checks.items():
            if (checked := meter.checked) is not None:
                copy = self._group_copies.get(task_id)
                known = progress.get(task_id, Progress(attempt=0, active=True))
                progress[task_id] = replace(known, checked=checked + (copy.stored_bytes if copy else 0))
        return progress

    def _measuring(self, task_id: str) -> AbstractContextManager[None]:
        """Return a context manager in which long checks show in the task's `progress`."""
        return self._checks.setdefault(task_id, CheckMeter()).measuring()

    def transfer_of(self, task_id: str, number: int) -> Transfer | None:
        """Return the transfer that brings this file of the task, if one is running."""
        if task_id not in self._group_copies:
            return self.transfers.get(task_id)
        begun = self._group_copies[task_id].transfer.begun.get(number)
        return begun.transfer if begun else None

    def is_responsible_for(self, task: Task) -> bool:
        """Return whether this node works on the task's copy. Of several nodes that share a folder, only one does."""
        folder = self._folders().get(self._files.folder)
        return folder is not None and folder.node_for(task).id == self._replica.node_id

    # -- check ----------------------------------------------------------------------------------------------------

    async def check(self, task: Task, depth: Depth = Depth.QUICK, **report: Any) -> Findings:
        """Check the task's copy in this folder, and report the result to the cluster if it differs from the state.

        The keyword arguments override fields of the `ReportCopy` command.
        """
        assert task.result is not None
        reread = depth is Depth.FULL
        with self._measuring(task.id) if reread else nullcontext(), checking():
            findings = await self._survey(task, depth)
            if reread:
                await self._files.hash(task.result.manifest)
            await self._report(task, findings, verified=reread, **report)
        return findings

    async def _survey(self, task: Task, depth: Depth = Depth.QUICK) -> Findings:
        """Check the files of a downloaded task against this folder's manifest, and that of a group against its listing.

        A disk that was rolled back has old files together with the manifest that fits them.
        """
        assert task.result is not None
        findings = await self._files.survey(task.result.manifest, depth)
        if task.listing is None or not findings.files or findings.losses:
            return findings
        if depth is Depth.FULL or self._matched_listings.get(task.id) != task.listing.pages:
            with suppress(Unavailable):  # No node can send the listing now, so the next check tries again.
                findings.faults.update(await self._compare_with_listing(task))
        return findings

    async def outdated_groups(self) -> list[str]:
        """Return the ids of the groups that are listed as intact in this folder, although it has never had all their files."""
        outdated = []
        async for task in in_turns(list(self._replica.state.tasks.values())):
            copy = task.copy_in(self._files.folder)
            if task.result and task.listing and copy and copy.state is CopyState.STORED:
                with suppress(Unavailable):  # No node can send the listing now, so the next check tries again.
                    if await self._compare_with_listing(task):
                        outdated.append(task.id)
        return outdated

    async def check_versions(self, task: Task, numbers: Collection[int]) -> None:
        """Raise `NotFound` if this folder's damaged copy lacks the listed version of one of these files; of any, if empty."""
        copy = task.copy_in(self._files.folder)
        if task.result and task.listing and copy and copy.state is CopyState.DAMAGED:
            with suppress(Unavailable):  # Without the listing, nothing speaks against the files.
                if faults := await self._version_faults(task, numbers):
                    raise next(iter(faults.values()))

    async def _compare_with_listing(self, group: Task) -> dict[int, AriaClusterError]:
        """Return the `_version_faults` of all files, and remember if there are none."""
        assert group.listing is not None
        self._matched_listings.pop(group.id, None)
        if not (faults := await self._version_faults(group, ())):
            self._matched_listings[group.id] = group.listing.pages
        return faults

    async def _version_faults(self, group: Task, numbers: Collection[int]) -> dict[int, AriaClusterError]:
        """Return the fault of the first file whose listed version this folder has never had, by its number; else nothing."""
        if outdated := await first_outdated(self._files, self.context.read_page, group, numbers):
            number, entry = outdated
            node = self._replica.state.name_of(self._replica.node_id)
            return {number: NotFound("file_error.older", name=entry.path, node=node)}
        return {}

    async def _keep_copy(self, task: Task) -> None:
        """Check and report a copy whose deletion was called off, so that it counts again and shows no error."""
        await self.check(task, error="")

    async def verify_partial(self, group: Task, copy: Copy) -> None:
        """Read the files that this folder has of an unfinished group, and report those that are missing or changed."""
        lost: dict[int, AriaClusterError] = {}
        with self._measuring(group.id), checking():
            for numbers in await self._files.pages(group.id):
                files, faults, _ = await self._files.check(group.id, Depth.FULL, numbers=numbers)
                published = ((number, fault) for number, fault in faults.items() if files[number].path)
                lost.update(islice(published, MAX_LOST_FILES - len(lost)))
        damage = shorten(next((fault.message for fault in lost.values()), ""), MAX_MESSAGE_CHARS)
        report = replace(unchanged_report(group, copy), damage=damage, lost_files=tuple(lost), verified=True)
        await self._replica.propose([report])

    async def _report(self, task: Task, findings: Findings, **fields: Any) -> None:
        """Report the findings about this folder's copy, unless they match what `task` says. `fields` override the report's.

        The cluster refuses the report if the copy has changed since `task` was read.
        """
        assert task.result is not None
        copy = task.copy_in(self._files.folder)
        faults = findings.losses if task.is_group else findings.faults
        is_keeper_of_group = task.is_group and (copy is None or copy.is_keeper)
        away = next((fault for fault in faults.values() if isinstance(fault, Unavailable)), None)
        is_known = findings.files or not task.result.file_count
        damage = away or next(iter(faults.values()), None) or (None if is_known else self._files.unknown())
        doubts = (message("copy.in_doubt", name=file.path) for file in findings.files.values() if file.is_doubted)
        if away:
            state = CopyState.AWAY
        elif damage:
            state = CopyState.DAMAGED
        else:
            state = CopyState.STORED
        found = ReportCopy(
            task=task.id,
            folder=self._files.folder,
            manifest=task.result.manifest,
            expected=copy_hash(copy),
            state=state,
            paths=differing_paths(task.result, [file.path for file in findings.files.values()]),
            damage=shorten(damage.message if damage else next(doubts, ""), MAX_MESSAGE_CHARS),
            lost_files=tuple(faults)[:MAX_LOST_FILES],
            error=copy.error if copy else "",
            kept=kept_files([findings.files[number] for number in findings.kept]) if is_keeper_of_group else None,
        )
        if copy and not findings.files and self._may_have_been_dropped(task, copy):
            # The folder has no manifest of the copy, so this node has probably deleted it. The report of that deletion
            # may have been refused, or have gone to a cluster that has merged since.
            found = replace(found, state=CopyState.WANTED, damage="")
        report = replace(found, **fields)
        if copy is None or replace(report, lost_files=()) != replace(unchanged_report(task, copy), error=copy.error):
            log.info("copy checked", task=task.id, state=report.state, reason=damage.detail if damage else "")
            if self.context.before_report:
                await self.context.before_report(task, report.state is CopyState.STORED)
            await self._replica.propose([report])

    def _may_have_been_dropped(self, task: Task, copy: Copy) -> bool:
        """Return whether this node may have deleted the copy on purpose: it was allowed to, or another copy exists."""
        return copy.state is CopyState.DROPPING or bool(set(reachable_copies(task, self._folders())) - {copy.folder})

    async def report_error(self, task_id: str, error: str) -> None:
        """Report to the cluster why fetching or deleting the task's copy has failed, so that users see it."""
        task, error = self._replica.state.tasks.get(task_id), shorten(error, MAX_MESSAGE_CHARS)
        copy = task.copy_in(self._files.folder) if task and self.is_responsible_for(task) else None
        if task and copy and (copy.job or copy.is_temporary) and copy.error != error:
            await self._replica.propose([replace(unchanged_report(task, copy), error=error)])

    async def clear_solved_errors(self) -> None:
        """Clear the errors of the copies that have been receiving bytes since the last call. They may take hours to arrive."""
        before, self._received = self._received, {id: now.completed for id, now in self.progress().items() if now.speed}
        for task_id in before.keys() & self._received.keys():
            if self._received[task_id] > before[task_id]:
                await self.report_error(task_id, "")

    # -- fetch ----------------------------------------------------------------------------------------------------

    async def fetch(self, task: Task, copy: Copy) -> None:
        """Fetch and publish the files that the copy lacks, and report its arrival. Do nothing if no node can send them now."""
        with self._measuring(task.id):
            try:
                await (self._fetch_group(task, copy) if task.is_group else self._fetch_files(task, copy))
            except NeedsRun as found:
                await self._run_again(task, found)

    async def _fetch_files(self, task: Task, copy: Copy) -> None:
        """Do the work of `fetch` for a task that is not a group."""
        manifest = await self._files.finish_publishing(task.result.manifest) if task.result else None
        if manifest and copy.state is CopyState.WANTED and all(file.claim for file in manifest.files):
            # The files were published here before. Don't fetch them again: the user may have moved them on purpose.
            await self.check(task, Depth.SURE, arrived=True)
            return
        if manifest is None and task.result and copy.state is CopyState.DROPPING:
            # The report of this copy's deletion was lost. Without it, `retry` would still count on the deleted files.
            await self.check(task)
        # Read the bytes: another copy may be deleted in favor of this one, and a disk can corrupt files silently.
        numbers, depth = None, Depth.SURE if copy.job is CopyJob.RULE else Depth.FULL
        if manifest:
            # The quick check comes first, because a repair that can't succeed is retried very often.
            findings = await self._files.check(manifest.id)
            if not findings.faults:
                findings = await self._files.check(manifest.id, depth)
            await self._report(task, findings, arrived=not findings.faults)
            if away := next((fault for fault in findings.faults.values() if isinstance(fault, Unavailable)), None):
                raise away
            numbers = set(findings.faults)
            if not numbers:
                return
        if not self._has_senders(task.id):
            return
        incoming = await self._files.incoming_folder(task.id, manifest.dir if manifest else task.spec.dir)
        with closing(Reservation(self._files.account, [incoming], is_copy=True)) as reservation:
            fetched = await self._fetch(task.id, incoming, numbers, reservation)
        if manifest is None:
            await self._clear_other_attempts(self._current(task.id))
        # Catch up with the cluster before publishing. While this node was cut off, the task may have been removed,
        # or its job given to another node of this folder.
        await self._replica.confirm(task.id)
        task = await self._still_wanted(task, fetched, is_new=manifest is None)
        assert task.result is not None
        self._unpublished[task.id] = fetched
        naming = naming_of(task, is_destination=copy.job is CopyJob.DELIVERY)
        new = Manifest(
            id=task.result.manifest, task=task.id, attempt=task.result.attempt, dir=task.spec.dir, naming=naming
        )
        manifest = await self._files.add(manifest or new, fetched.inventory, numbers, incoming)
        del self._unpublished[task.id]
        log.info("copy arrived", task=task.id)
        if numbers:  # Check the other files again, because the repair may have taken hours.
            with suppress(NotReady):
                await self.check(self._current(task.id), depth, arrived=True)
        else:
            findings = Findings(dict(enumerate(manifest.files, 1)), {}, [])
            await self._report(self._current(task.id), findings, arrived=True)
        if self._has_same_job(task):
            # A file has changed while it was read, or another check has overtaken the report. If the job stayed, a file
            # that the user has just deleted would be fetched again.
            await self.check(self._current(task.id), depth, arrived=True)

    def _has_same_job(self, before: Task) -> bool:
        """Return whether this folder's copy still has the job that it has in `before`, an earlier version of the task."""
        now = self._replica.state.tasks.get(before.id)
        if now is None or now.result != before.result:
            return False
        old, new = before.copy_in(self._files.folder), now.copy_in(self._files.folder)
        return old is not None and new is not None and (new.job, new.arrived_at) == (old.job, old.arrived_at)

    async def _clear_other_attempts(self, task: Task) -> None:
        """Delete this folder's files of the task's superseded attempts, to free their names for the new copy.

        Otherwise the copy would be saved as `name.1.ext`, and `name.ext` be deleted a moment later.
        """
        for head in await self._files.from_manifests(lambda manifests: manifests.heads_of(task.id)):
            if task.result and head.id not in (task.result.manifest, *task.kept_manifests):
                if await self._files.is_staged(task.id):
                    # Try again later: the worker is about to discard the superseded attempt's staging folder.
                    raise NotReady("file_error.outdated")
                # If the old file can't be deleted, save the copy as `name.1.ext` instead of failing.
                with suppress(AriaClusterError):
                    await self.deletion.drop_other_attempt(task, head.id)

    async def _fetch_group(self, task: Task, copy: Copy) -> None:
        """Fetch the files that this folder lacks of a group: those of its result, or those published so far while it runs."""
        if task.result is None:
            with self._copying(task) as group_copy:
                try:
                    await group_copy.follow()
                except Unavailable as error:
                    # `NotReady` keeps an error of the downloading node from being shown as this copy's error.
                    kind = NotReady if cause_of(error.message) is Cause.SENDER_FAILED else Unavailable
                    raise kind(error.message) from None
            return
        if self.context.before_fetch:
            await self.context.before_fetch(task.id)
        if copy.state not in INCOMPLETE:
            # Read the bytes: another copy may be deleted in favor of this one, and a disk can corrupt files silently.
            depth = Depth.FULL if copy.job is CopyJob.USER else Depth.SURE
            findings = await self._survey(task)
            if findings.files and not findings.losses:
                findings = await self._files.survey(task.id, depth)
            is_whole = bool(findings.files) and not findings.losses
            await self._report(task, findings, arrived=is_whole)
            if is_whole:
                return
            task = self._current(task.id)
        for _ in range(MAX_GROUP_ROUNDS):
            with self._copying(task) as group_copy:
                if task.result is None or not await group_copy.match_result():
                    return
                findings = await self._files.survey(task.id, Depth.SURE)
            if not findings.losses:
                current = self._current(task.id)
                if current.result and current.attempt == task.attempt:
                    log.info("copy arrived", task=task.id)
                    await self._report(current, findings, arrived=True)
                return
        raise Conflict("failure.taken_away")

    async def fetch_originals(self, task: Task, findings: Findings) -> None:
        """Try to get the downloaded bytes of the files that the user has edited in this folder's copy of a group."""
        if task.is_group and findings.edited and not findings.losses:
            with suppress(AriaClusterError), self._copying(task) as group_copy:
                await group_copy.match_result()

    async def _run_again(self, group: Task, found: NeedsRun) -> None:
        """Start a sync of the group, because a file can only come from its server now.

        This is done once per file and attempt. After that, `found` is raised if the group has a result.
        """
        if (key := (group.id, found.file.name, found.file.attempt)) not in self._run_for:
            await self._replica.change(Sync.of_kind(SyncKind.REQUESTED, group, group.spec))
            self._run_for.add(key)
        elif group.result:
            raise found

    @contextmanager
    def _copying(self, group: Task) -> Iterator[GroupCopy]:
        """Yield a `GroupCopy` whose progress is reported during the block, and release its disk space afterwards."""
        self._group_copies[group.id] = GroupCopy(self.context, group, lambda: self._upstream(group.id))
        try:
            yield self._group_copies[group.id]
        finally:
            self._group_copies.pop(group.id).transfer.space.close()

    async def adopt(self, task: Task) -> None:
        """Use files that this folder has from another attempt as its copy, if their bytes match the task's result.

        Only the manifests in `Task.kept_manifests` are considered.
        """
        heads = await self._files.from_manifests(lambda manifests: manifests.heads_of(task.id))
        if (result := task.result) is None or any(head.id == result.manifest for head in heads):
            return
        for head in (head for head in heads if head.id in task.kept_manifests):
            pair = head.id, result.manifest
            if head.files_hash != files_hash(task.spec) or pair in self.deletion.differing:
                continue
            # Try again later if the worker may still use the manifest, or no other copy can be reached for the comparison.
            if await self._files.is_staged(task.id) or not (stored := reachable_copies(task, self._folders())):
                raise NotReady("file_error.outdated")
            inventory = await self.deletion.proven_inventory(task, stored[0])
            # Read the bytes: another copy may be deleted in favor of this one, and a disk can corrupt files silently.
            await self._files.check(head.id, Depth.FULL)
            await self._files.hash(head.id)
            files, faults, _ = await self._files.check(head.id)
            if not faults and [file.digests for file in files.values()] == [file.digests for file in inventory.files]:
                await self._files.from_manifests(partial(Manifests.adopt, manifest_id=head.id, winner=result))
                return
            if away := next((fault for fault in faults.values() if isinstance(fault, Unavailable)), None):
                raise away
            self.deletion.differing.add(pair)

    async def _fetch(
        self, task_id: str, incoming: Path, numbers: set[int] | None, reservation: Reservation
    ) -> _Fetched:
        """Transfer the files with these `numbers` (None: all) into the folder `incoming`, unless an earlier try has done so."""
        into = IncomingFiles(incoming, reservation)
        known = self._unpublished.pop(task_id, None)
        if known and (known.incoming, known.numbers) == (incoming, numbers):
            files = {n: file for n, file in enumerate(known.inventory.files, 1) if numbers is None or n in numbers}
            if await into.prepare(files) == {number: Arrived(file.size) for number, file in files.items()}:
                await into.finish(files)
                return known
        source = PeerSource(self._peers, lambda: self._locate(task_id), lambda: self._upstream(task_id))
        task = self._current(task_id)
        are_all_damaged = task.result is not None and not reachable_copies(task, self._folders())
        transfer = self.transfers[task_id] = Transfer(
            source, into, throttles=[self._bandwidth.throttle], slots=self._slots, may_lack_files=are_all_damaged
        )
        try:
            with self._bandwidth.used_by(transfer):
                inventory = await transfer.run(numbers)
        except AriaClusterError as error:
            if error not in source.errors:
                raise
            # `NotReady` shows no error, which is right if the download was only paused or is moving to another node.
            kind = Unavailable if self._current(task_id).result and self._has_senders(task_id) else NotReady
            raise kind("copy.source_error", error=error.message) from None
        finally:
            del self.transfers[task_id]
        return _Fetched(source.version, inventory, incoming, numbers)

    async def discard(self, task_id: str) -> None:
        """Delete the unpublished files that have arrived for a copy that is no longer wanted."""
        self._unpublished.pop(task_id, None)
        await self._files.discard_incoming(task_id)

    async def _still_wanted(self, before: Task, fetched: _Fetched, *, is_new: bool) -> Task:
        """Return the task as it is now, if the fetched files may still be published here. Otherwise raise an error.

        `before` is the task when the fetch began, and `is_new` says that this folder had no manifest of its result then.
        """
        task, files = self._current(before.id), fetched.inventory.files
        copy, result = task.copy_in(self._files.folder), task.result
        if not (copy and copy.job and result and self.is_responsible_for(task) and task.spec.dir == before.spec.dir):
            raise NotReady("file_error.outdated")
        is_known = await self._files.from_manifests(lambda manifests: manifests.get(result.manifest) is not None)
        if fetched.manifest_id != result.manifest or is_new == is_known:
            raise NotReady("file_error.outdated")
        totals = {fetched.inventory.length, sum(file.size for file in files)}
        if len(files) != result.file_count or totals != {result.total_bytes}:
            raise NotFound("failure.copy")
        return task

    def _has_senders(self, task_id: str) -> bool:
        _, senders = self._locate(task_id)
        return bool(senders)

    def _locate(self, task_id: str) -> tuple[FilesRef, list[Member]]:
        """Return the reference for requesting the task's files, and the nodes with other folders that can send them now."""
        task = self._current(task_id)
        reachable = senders_of(task, self._folders(), self._replica.no_path_to)
        senders = [member for member in reachable if member.folder != self._files.folder]
        senders.sort(key=lambda member: member.away)  # The LAN is faster than a tunnel.
        if task.result is None:
            return FilesRef(task.id, FilesKind.RUNNING, ""), senders
        return FilesRef(task.id, FilesKind.STORED, task.result.manifest), senders

    def _upstream(self, task_id: str) -> list[Member]:
        """Return the nodes that receive the task's files ahead of this node and can pass them on, the nearest first.

        The receivers form a chain, in which deliveries come before other copies. Nodes with speed limits or away from home
        are left out, so that they hold nobody up. Small files need no chain.
        """
        task, folders = self._current(task_id), self._folders()
        if size_of(task) < MIN_FOLLOWED_BYTES:
            return []
        chain: list[Member] = []
        for copy in sorted(task.copies, key=lambda copy: (copy.job is not CopyJob.DELIVERY, copy.folder)):
            if copy.folder == self._files.folder:
                break
            if copy.folder in folders and folders[copy.folder].takes_files and not copy.error:
                node = folders[copy.folder].node_for(task)
                is_limited = node.limits.download_limit or node.limits.upload_limit or node.away
                is_receiver = copy.is_keeper and node.id != task.node and copy.state in (*INCOMPLETE, CopyState.STORED)
                if is_receiver and not is_limited:
                    chain.insert(0, node)
        return [node for node in chain if node.id not in self._replica.no_path_to]

    def _folders(self) -> Folders:
        return folders_of(self._replica.state.members)

    def _current(self, task_id: str) -> Task:
        return current_task(self._replica, task_id)
