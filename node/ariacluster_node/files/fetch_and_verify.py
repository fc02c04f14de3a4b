"""The work on one task's files in this node's download folder: fetch, check and drop its copy, and report the result."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound, NotReady, Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.name_conflicts import TAKEN_AWAY, naming_of
from ariacluster.domain.task import Copy, CopyJob, CopyState, Task
from ariacluster.domain.task_spec import spec_hash
from ariacluster.messages import message, shorten
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.copy_placement import MIN_FOLLOWED_BYTES, SOURCE_ERROR
from ariacluster_node.files.group_copy import GroupCopy, NeedsRun
from ariacluster_node.files.group_space import ReadPage
from ariacluster_node.files.group_transfer import BeforeReport, TransferContext
from ariacluster_node.files.peer_transfers import Bandwidth, PeerSource
from ariacluster_node.files.proven_deletion import ProvenDeletion, current_task, reachable_copies, unchanged_report
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.state.commands import ReportCopy, Sync
from ariacluster_node.state.file_locations import (
    INCOMPLETE,
    Folders,
    copy_hash,
    differing_paths,
    folders_of,
    senders_of,
    size_of,
)
from ariacluster_node.state.handlers.file_handlers import MAX_LOST_FILES, files_hash
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.storage.check_results import Depth, Findings, kept_files
from ariacluster_node.storage.disk_account import Reservation
from ariacluster_node.storage.interface import Listing
from ariacluster_node.storage.manifests import Manifest, Manifests
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.transfer import IncomingFiles, Transfer

log = structlog.get_logger()

MAX_GROUP_ROUNDS = 3
"""Times that a copy of a group fetches what it lacks. A program that takes its files away must not cause endless transfers."""

MAX_TRANSFERS = 2
"""Transfers that fetch at the same time. One doesn't always fill a link; more would only delay each other."""


class _Fetched(NamedTuple):
    """Files that have arrived in the folder `incoming`: all of `listing`, or those with these `numbers`."""

    manifest_id: str
    listing: Listing
    incoming: Path
    numbers: set[int] | None


class CopyFetcher:
    """Its caller runs one piece of work per task at a time, except for `check` and `prove`. All raise `AriaClusterError`."""

    def __init__(
        self,
        replica: Replica,
        files: StoredFiles,
        peers: PeerClient,
        bandwidth: Bandwidth,
        read_page: ReadPage,
        before_report: BeforeReport | None = None,
    ) -> None:
        self.transfers: dict[str, Transfer] = {}
        self._replica = replica
        self._files = files
        self._peers = peers
        self._bandwidth = bandwidth
        self._slots = asyncio.Semaphore(MAX_TRANSFERS)
        self.context = TransferContext(replica, files, peers, bandwidth, self._slots, read_page, before_report)
        self.deletion = ProvenDeletion(replica, files, peers, read_page, self._keep_copy)
        self._group_copies: dict[str, GroupCopy] = {}
        self._verified: dict[str, int] = {}
        self._run_for: set[tuple[str, str, int]] = set()
        self._unpublished: dict[str, _Fetched] = {}
        """Kept for the next try, which would otherwise read all bytes again."""

    def progress(self) -> dict[str, Progress]:
        """Return the progress of the transfers and verifications by task id."""
        progress = {task_id: Progress(attempt=0, completed=done) for task_id, done in self._verified.items()}
        for task_id, transfer in self.transfers.items():
            if transfer.is_active:
                progress[task_id] = Progress(
                    attempt=0, completed=transfer.completed, total=transfer.total, speed=transfer.speed, active=True
                )
        return progress | {task_id: copy.progress() for task_id, copy in self._group_copies.items()}

    def transfer_of(self, task_id: str, number: int) -> Transfer | None:
        """Return the transfer that brings this file of the task, if one is running."""
        if task_id not in self._group_copies:
            return self.transfers.get(task_id)
        begun = self._group_copies[task_id].transfer.begun.get(number)
        return begun.transfer if begun else None

    def is_responsible_for(self, task: Task) -> bool:
        folder = self._folders().get(self._files.folder)
        return folder is not None and folder.node_for(task).id == self._replica.node_id

    # -- check ----------------------------------------------------------------------------------------------------

    async def check(self, task: Task, depth: Depth = Depth.QUICK, **report: Any) -> Findings:
        """Check the task's copy, and report what the table doesn't know yet. `report`: further fields of `ReportCopy`."""
        assert task.result is not None
        reread = depth is Depth.FULL

        def on_read(length: int) -> None:
            if reread:
                self._verified[task.id] = self._verified.get(task.id, 0) + length

        try:
            findings = await self._files.survey(task.result.manifest, depth, on_read)
            if reread:
                await self._files.hash(task.result.manifest)
            await self._report(task, findings, verified=reread, **report)
        finally:
            if reread:
                self._verified.pop(task.id, None)
        return findings

    async def _keep_copy(self, task: Task) -> None:
        """Check and report a copy whose deletion was called off, so that it counts again and shows no error."""
        await self.check(task, error="")

    async def verify_partial(self, group: Task, copy: Copy) -> None:
        """Read the files that this folder has of an unfinished group, and report those that are missing or changed."""
        lost: dict[int, AriaClusterError] = {}
        for numbers in await self._files.pages(group.id):
            files, faults, _ = await self._files.check(group.id, Depth.FULL, numbers=numbers)
            published = ((number, fault) for number, fault in faults.items() if files[number].path)
            lost.update(islice(published, MAX_LOST_FILES - len(lost)))
        damage = shorten(next((fault.message for fault in lost.values()), ""), MAX_MESSAGE_CHARS)
        report = replace(unchanged_report(group, copy), damage=damage, lost_files=tuple(lost), verified=True)
        await self._replica.propose([report])

    async def _report(self, task: Task, findings: Findings, **fields: Any) -> None:
        """Report the findings about the copy as it is in `task`. The cluster refuses them if that has changed since."""
        assert task.result is not None
        copy = task.copy_in(self._files.folder)
        faults = findings.losses if task.listing else findings.faults
        is_keeper_of_group = task.listing and not (copy and copy.surplus)
        away = next((fault for fault in faults.values() if isinstance(fault, Unavailable)), None)
        damage = away or next(iter(faults.values()), None) or (None if findings.files else self._files.unknown())
        doubts = (message("copy.in_doubt", name=file.path) for file in findings.files.values() if file.is_doubted)
        found = ReportCopy(
            task=task.id,
            folder=self._files.folder,
            manifest=task.result.manifest,
            expected=copy_hash(copy),
            state=CopyState.AWAY if away else CopyState.DAMAGED if damage else CopyState.STORED,
            paths=differing_paths(task.result, [file.path for file in findings.files.values()]),
            damage=shorten(damage.message if damage else next(doubts, ""), MAX_MESSAGE_CHARS),
            lost_files=tuple(faults)[:MAX_LOST_FILES],
            error=copy.error if copy else "",
            kept=kept_files([findings.files[number] for number in findings.kept]) if is_keeper_of_group else None,
        )
        if (
            copy
            and not findings.files
            and (copy.state is CopyState.DROPPING or set(reachable_copies(task, self._folders())) - {copy.folder})
        ):
            # It has been dropped, but that report was refused, or went to a cluster that has merged since.
            found = replace(found, state=CopyState.WANTED, damage="")
        report = replace(found, **fields)
        if copy is None or replace(report, lost_files=()) != replace(unchanged_report(task, copy), error=copy.error):
            log.info("copy checked", task=task.id, state=report.state, reason=damage.detail if damage else "")
            if task.listing and self.context.before_report:
                await self.context.before_report(task, report.state is CopyState.STORED)
            await self._replica.propose([report])

    async def report_error(self, task_id: str, error: str) -> None:
        """Show why the job or the deletion of the task's copy has failed."""
        task, error = self._replica.state.tasks.get(task_id), shorten(error, MAX_MESSAGE_CHARS)
        copy = task.copy_in(self._files.folder) if task and self.is_responsible_for(task) else None
        if task and copy and (copy.job or copy.surplus) and copy.error != error:
            await self._replica.propose([replace(unchanged_report(task, copy), error=error)])

    # -- fetch ----------------------------------------------------------------------------------------------------

    async def fetch(self, task: Task, copy: Copy) -> None:
        """Do the copy's job: get the files that it lacks. Return without them if no node can send them now."""
        if task.listing:
            try:
                await self._fetch_group(task, copy)
            except NeedsRun as found:
                await self._run_again(task, found)
            return
        manifest = await self._files.finish_publishing(task.result.manifest) if task.result else None
        if manifest and copy.state is CopyState.WANTED and all(file.claim for file in manifest.files):
            # They have arrived once, whatever the user has done with them since.
            await self.check(task, Depth.SURE, arrived=True)
            return
        # Another copy may be deleted for this one, whose disk may have changed bytes without a trace.
        numbers, depth = None, Depth.SURE if copy.job is CopyJob.RULE else Depth.FULL
        if manifest:
            if not (findings := await self._files.check(manifest.id)).faults:  # a repair may be tried very often
                findings = await self._files.check(manifest.id, depth)
            await self._report(task, findings, arrived=not findings.faults)
            if away := next((fault for fault in findings.faults.values() if isinstance(fault, Unavailable)), None):
                raise away
            if not (numbers := set(findings.faults)):
                return
        if not self._locate(task.id)[1]:
            return
        incoming = await self._files.incoming_folder(task.id, manifest.dir if manifest else task.spec.dir)
        with closing(Reservation(self._files.account, [incoming], is_copy=True)) as reservation:
            fetched = await self._fetch(task.id, incoming, numbers, reservation)
        if manifest is None:
            await self._clear_other_attempts(self._current(task.id))
        # This node may have been cut off, and the task removed or its job given to another node of this folder.
        await self._replica.confirm(task.id)
        task = await self._still_wanted(task, fetched, is_new=manifest is None)
        assert task.result is not None
        self._unpublished[task.id] = fetched
        naming = naming_of(task, is_destination=copy.job is CopyJob.DELIVERY)
        new = Manifest(
            id=task.result.manifest, task=task.id, attempt=task.result.attempt, dir=task.spec.dir, naming=naming
        )
        manifest = await self._files.add(manifest or new, fetched.listing, numbers, incoming)
        del self._unpublished[task.id]
        log.info("copy arrived", task=task.id)
        if numbers:  # the other files were checked before the repair, which may have taken hours
            await self.check(self._current(task.id), depth, arrived=True)
            return
        await self._report(self._current(task.id), Findings(dict(enumerate(manifest.files, 1)), {}, []), arrived=True)

    async def _clear_other_attempts(self, task: Task) -> None:
        """Drop the files of attempts that have lost. Otherwise the copy would get a number, and its name be free just after."""
        for head in await self._files.from_manifests(lambda manifests: manifests.heads_of(task.id)):
            if task.result and head.id not in (task.result.manifest, *task.kept_manifests):
                if await self._files.is_staged(task.id):
                    raise NotReady("file_error.outdated")  # the worker is about to give them up
                with suppress(AriaClusterError):  # a copy with a number is better than none
                    await self.deletion.drop_other_attempt(task, head.id)

    async def _fetch_group(self, task: Task, copy: Copy) -> None:
        if task.result is None:
            with self._copying(task) as group_copy:
                try:
                    await group_copy.follow()
                except Unavailable as error:  # The downloader's trouble is not this copy's.
                    raise (NotReady if error.message.startswith(SOURCE_ERROR) else Unavailable)(error.message) from None
            return
        if copy.state not in INCOMPLETE:
            # Another copy may be deleted for this one, whose disk may have changed bytes without a trace.
            depth = Depth.FULL if copy.job is CopyJob.USER else Depth.SURE
            findings = await self._files.survey(task.id)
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
        raise Conflict(TAKEN_AWAY)

    async def fetch_originals(self, task: Task, findings: Findings) -> None:
        """Try to get the downloaded bytes of the files that the user has edited in this folder's copy of a group."""
        if task.listing and findings.edited and not findings.losses:
            with suppress(AriaClusterError), self._copying(task) as group_copy:
                await group_copy.match_result()

    async def _run_again(self, group: Task, found: NeedsRun) -> None:
        """Run the group again for one file. Once must be enough."""
        if (key := (group.id, found.file.name, found.file.attempt)) not in self._run_for:
            await self._replica.change(Sync(group.id, group.spec, spec_hash(group.spec)))
            self._run_for.add(key)
        elif group.result:
            raise found

    @contextmanager
    def _copying(self, group: Task) -> Iterator[GroupCopy]:
        self._group_copies[group.id] = GroupCopy(self.context, group, lambda: self._upstream(group.id))
        try:
            yield self._group_copies[group.id]
        finally:
            self._group_copies.pop(group.id).transfer.space.close()

    async def adopt(self, task: Task) -> None:
        """Make the files of one of `Task.kept_manifests` this folder's copy, if they have the bytes of the task's result."""
        heads = await self._files.from_manifests(lambda manifests: manifests.heads_of(task.id))
        if (result := task.result) is None or any(head.id == result.manifest for head in heads):
            return
        for head in (head for head in heads if head.id in task.kept_manifests):
            pair = head.id, result.manifest
            if head.files_hash != files_hash(task.spec) or pair in self.deletion.differing:
                continue
            # The worker may still use the manifest, or the other copies may be out of reach.
            if await self._files.is_staged(task.id) or not (stored := reachable_copies(task, self._folders())):
                raise NotReady("file_error.outdated")
            listing = await self.deletion.proven_listing(task, stored[0])
            # Another copy may be deleted for this one, whose disk may have changed bytes without a trace.
            await self._files.check(head.id, Depth.FULL)
            await self._files.hash(head.id)
            files, faults, _ = await self._files.check(head.id)
            if not faults and [file.digests for file in files.values()] == [file.digests for file in listing.files]:
                await self._files.from_manifests(partial(Manifests.adopt, manifest_id=head.id, winner=result))
                return
            if away := next((fault for fault in faults.values() if isinstance(fault, Unavailable)), None):
                raise away
            self.deletion.differing.add(pair)

    async def _fetch(
        self, task_id: str, incoming: Path, numbers: set[int] | None, reservation: Reservation
    ) -> _Fetched:
        into = IncomingFiles(incoming, reservation)
        known = self._unpublished.pop(task_id, None)
        if known and (known.incoming, known.numbers) == (incoming, numbers):
            files = {n: file for n, file in enumerate(known.listing.files, 1) if numbers is None or n in numbers}
            if await into.prepare(files) == {number: file.size for number, file in files.items()}:
                await into.finish(files)
                return known
        source = PeerSource(self._peers, lambda: self._locate(task_id), lambda: self._upstream(task_id))
        transfer = self.transfers[task_id] = Transfer(
            source, into, throttles=[self._bandwidth.throttle], slots=self._slots
        )
        try:
            with self._bandwidth.used_by(transfer):
                listing = await transfer.run(numbers)
        except AriaClusterError as error:
            if error is not source.error:
                raise
            # A download that is paused or moves has not failed.
            kind = Unavailable if self._current(task_id).result and self._locate(task_id)[1] else NotReady
            raise kind(SOURCE_ERROR, error=error.message) from None
        finally:
            del self.transfers[task_id]
        return _Fetched(source.version, listing, incoming, numbers)

    async def discard(self, task_id: str) -> None:
        """Delete what has arrived for a job that has ended."""
        self._unpublished.pop(task_id, None)
        await self._files.discard_incoming(task_id)

    async def _still_wanted(self, before: Task, fetched: _Fetched, *, is_new: bool) -> Task:
        task, files = self._current(before.id), fetched.listing.files
        copy, result = task.copy_in(self._files.folder), task.result
        if not (copy and copy.job and result and self.is_responsible_for(task) and task.spec.dir == before.spec.dir):
            raise NotReady("file_error.outdated")
        is_known = await self._files.from_manifests(lambda manifests: manifests.get(result.manifest) is not None)
        if fetched.manifest_id != result.manifest or is_new == is_known:
            raise NotReady("file_error.outdated")
        totals = {fetched.listing.length, sum(file.size for file in files)}
        if len(files) != result.file_count or totals != {result.total_bytes}:
            raise NotFound("failure.copy")
        return task

    def _locate(self, task_id: str) -> tuple[FilesRef, list[Member]]:
        task = self._current(task_id)
        senders = [member for member in senders_of(task, self._folders()) if member.folder != self._files.folder]
        if task.result is None:
            return FilesRef(task.id, FilesKind.RUNNING, str(task.attempt)), senders
        return FilesRef(task.id, FilesKind.STORED, task.result.manifest), senders

    def _upstream(self, task_id: str) -> list[Member]:
        """Return the nodes before this one in the chain. Deliveries come first. Nodes with speed limits hold nobody up,
        and small files need no chain."""
        task, folders = self._current(task_id), self._folders()
        order = sorted(task.copies, key=lambda copy: (copy.job is not CopyJob.DELIVERY, copy.folder))
        chain: list[Member] = []
        for copy in order if size_of(task) >= MIN_FOLLOWED_BYTES else ():
            if copy.folder == self._files.folder:
                break
            if copy.folder in folders and folders[copy.folder].takes_files and not copy.error:
                keeper = folders[copy.folder].node_for(task)
                is_limited = keeper.limits.download_limit or keeper.limits.upload_limit
                is_downloader = copy.original or (task.listing is not None and keeper.id == task.node)
                if copy.state in (*INCOMPLETE, CopyState.STORED) and not (is_limited or is_downloader or copy.surplus):
                    chain.insert(0, keeper)
        return chain

    def _folders(self) -> Folders:
        return folders_of(self._replica.state.members)

    def _current(self, task_id: str) -> Task:
        return current_task(self._replica, task_id)
