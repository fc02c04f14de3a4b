"""Fetch, check and drop the small files of groups in batches, which share their requests, fsyncs and log entries.

A batch handles only the plain cases. Whatever is unusual or fails is left to `CopyWork`, which also explains it.
"""

import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from ariacluster.domain.name_conflicts import naming_of
from ariacluster.domain.task import Copy, CopyJob, CopyState, Result, Task
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.files.copy_placement import stored_folders
from ariacluster_node.files.copy_work import PROOF_S, unchanged_report
from ariacluster_node.files.peer_transfers import Bandwidth
from ariacluster_node.state.commands import DropCopy, ReportCopy
from ariacluster_node.state.file_locations import Folders, differing_paths, folders_of, may_drop, senders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import BLOCK_BYTES, BatchRequest, SmallFile
from ariacluster_node.storage.manifests import Manifest
from ariacluster_node.storage.stored_files import Proof, StoredFiles
from ariacluster_node.system.concurrency import run_all


class _Item(NamedTuple):
    """A task with its copy in this folder."""

    task: Task
    result: Result
    copy: Copy

    def report(self, **fields: Any) -> ReportCopy:
        return replace(unchanged_report(self.task, self.copy), **fields)


def fits_batch(task: Task) -> bool:
    is_small = task.result is not None and task.result.file_count == 1 and task.result.total_bytes <= BLOCK_BYTES
    return is_small and bool(task.spec.parent) and not task.kept_manifests


class CopyBatch:
    """One batch of tasks, on which nothing else works meanwhile. `done`: the ids of those that need no further work."""

    def __init__(self, replica: Replica, files: StoredFiles, peers: PeerClient, bandwidth: Bandwidth) -> None:
        self.done: set[str] = set()
        self._replica = replica
        self._files = files
        self._peers = peers
        self._bandwidth = bandwidth
        self._folder = files.folder

    async def run(self, tasks: Sequence[Task]) -> None:
        """Raises `AriaClusterError`."""
        items, own = await self._plain_items(tasks)
        folders = folders_of(self._replica.state.members)
        by_sender: dict[tuple[str, str], list[_Item]] = defaultdict(list)
        by_kept: dict[tuple[str, ...], list[_Item]] = defaultdict(list)
        staying = []
        for item in items:
            task, _, copy = item
            if not self._may_act(item, folders):
                continue
            if copy.state is CopyState.WANTED:
                senders = senders_of(task, folders)
                if senders and not (senders[0].limits.upload_limit or self._bandwidth.throttle.is_active):
                    by_sender[senders[0].api_address, senders[0].folder].append(item)
            elif copy.job:
                if copy.job is CopyJob.RULE and not copy.paths:
                    staying.append(item.report(arrived=True))
            elif may_drop(task, copy.folder, kept := tuple(sorted(stored_folders(task, folders) - {copy.folder}))):
                by_kept[kept].append(item)
            else:
                self.done.add(task.id)
        fetches = (self._fetch(*sender, some) for sender, some in by_sender.items())
        drops = (self._drop(some, kept, own, folders) for kept, some in by_kept.items())
        await run_all(self._report(staying), *fetches, *drops)

    async def _plain_items(self, tasks: Sequence[Task]) -> tuple[list[_Item], dict[str, SmallFile]]:
        """Return the tasks of which the folder has exactly what the table says, and their files by manifest."""
        known: dict[str, set[str]] = defaultdict(set)
        for head in await self._files.from_manifests(
            lambda manifests: manifests.heads_of(*(task.id for task in tasks))
        ):
            known[head.task].add(head.id)
        own = await self._files.small_files(BatchRequest(self._folder, [one for ids in known.values() for one in ids]))
        incoming, items = set(await self._files.incoming_tasks()), []
        for task in tasks:
            result, copy = task.result, task.copy_in(self._folder)
            if result is None or task.id in incoming or (copy and (copy.error or copy.damage or copy.verify)):
                continue
            is_intact = known[task.id] == {result.manifest} and result.manifest in own
            found = CopyState.STORED if is_intact else None if known[task.id] else CopyState.WANTED
            if copy and copy.state is found:
                items.append(_Item(task, result, copy))
            elif copy is None and not known[task.id]:
                self.done.add(task.id)
        return items, own

    def _may_act(self, item: _Item, folders: Folders) -> bool:
        """Return whether the copy is still as it was, and this node may work on it."""
        task, folder = self._replica.state.tasks.get(item.task.id), folders.get(self._folder)
        if (
            task is None
            or folder is None
            or (task.result, task.copy_in(self._files.folder)) != (item.result, item.copy)
        ):
            return False
        return folder.keeper(task).id == self._replica.node_id and (folder.takes_files or not item.copy.job)

    async def _fetch(self, address: str, folder: str, items: list[_Item]) -> None:
        request = BatchRequest(folder, [item.result.manifest for item in items], with_data=True)
        fetched = await self._peers.fetch_batch(address, request)
        await self._replica.sync()  # this node may have been cut off, and the tasks removed
        state, arrived = self._replica.state, []
        folders = folders_of(state.members)
        for item in items:
            task, result, copy = item
            file = fetched.get(result.manifest)
            if file and len(file.data) == result.total_bytes and self._may_act(item, folders):
                naming = naming_of(task, state.tasks.get(task.spec.parent), is_destination=copy.job is CopyJob.DELIVERY)
                manifest = Manifest(
                    id=result.manifest, task=task.id, attempt=result.attempt, dir=task.spec.dir, naming=naming
                )
                arrived.append((manifest, file))
        paths = await self._files.add_small_files(arrived, state.settings.min_free)
        await self._report(
            [
                item.report(state=CopyState.STORED, arrived=True, paths=differing_paths(item.result, [path]))
                for item in items
                if (path := paths.get(item.result.manifest))
            ]
        )

    async def _drop(
        self, items: list[_Item], kept: tuple[str, ...], own: dict[str, SmallFile], folders: Folders
    ) -> None:
        """Delete the surplus files that all `kept` folders prove to have."""
        staged = await self._files.staged_among([item.task.id for item in items])
        self.done |= staged  # the worker has them noticed again
        proven = {item.result.manifest: item for item in items if item.task.id not in staged}
        valid_until = time.time() + PROOF_S
        for folder in kept:
            address = folders[folder].members[0].api_address
            theirs = await self._peers.fetch_batch(address, BatchRequest(folder, list(proven)))
            proven = {key: item for key, item in proven.items() if key in theirs and theirs[key].is_copy_of(own[key])}
        if not proven:
            return
        refusals = await self._replica.propose([DropCopy(item.task.id, self._folder, kept) for item in proven.values()])
        allowed = [key for key, refusal in zip(proven, refusals, strict=True) if not refusal]
        reports = []
        for key in await self._files.drop_all(allowed, Proof({own[key].digest for key in allowed}, valid_until)):
            task = self._replica.state.tasks.get(proven[key].task.id)
            if task and (copy := task.copy_in(self._folder)):
                reports.append(replace(unchanged_report(task, copy), manifest=key, state=CopyState.WANTED, paths=None))
        await self._report(reports)

    async def _report(self, reports: list[ReportCopy]) -> None:
        refusals = await self._replica.propose(reports) if reports else []
        self.done.update(report.task for report, refusal in zip(reports, refusals, strict=True) if not refusal)
