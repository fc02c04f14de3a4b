"""Clean up the download folder after tasks were removed, and delete their files if a user has asked for that.

A task that is removed with its files leaves a tombstone: True in `ClusterState.removed_ids`. Only this module deletes
finished files for a tombstone. Temporary copies are deleted by `proven_deletion.py`. If several nodes share a folder, each
of them does this work.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from math import inf

from ariacluster.domain.errors import AriaClusterError, explain
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import shorten
from ariacluster_node.files.fetch_and_verify import CopyFetcher
from ariacluster_node.files.mount_watch import MountWatch
from ariacluster_node.files.retry_delays import RetryDelays
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.storage.check_results import Depth
from ariacluster_node.storage.interface import BLOCK_BYTES
from ariacluster_node.storage.manifests import Fate, Manifest
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.concurrency import WakeEvent

TASKS_PER_BATCH = 200
"""The number of removed tasks whose manifests are forgotten together, with one fsync."""


@dataclass(eq=False)
class Removals:
    """Deletes or forgets the files of removed tasks in this node's download folder.

    `enqueue` hands task ids to the `FolderReconciler`, which passes those of removed tasks to `add` once their other work has
    stopped.
    """

    replica: Replica
    files: StoredFiles
    fetcher: CopyFetcher
    mount: MountWatch
    delays: RetryDelays
    enqueue: Callable[[Iterable[str]], None]

    def __post_init__(self) -> None:
        self.undeleted: dict[str, str] = {}
        """Why the files of a removed task could not be deleted yet, by task id."""
        self.wake = WakeEvent()
        """Call this to make `run` look for leftover files."""
        self._deletion = self.fetcher.deletion
        self._waiting: dict[str, None] = {}
        """The ids of the removed tasks that are still to be handled, as an ordered set."""
        self._slow: asyncio.Queue[str] = asyncio.Queue()
        self._tombstones: set[str] = set()
        """The ids of the removed tasks whose files this node still has to delete.

        The cluster's state is not enough, because it forgets its oldest tombstones if very many tasks are removed at once.
        """
        self._removed_in_transit: dict[str, Task] = {}
        """Groups that were removed from the list before this folder had deleted its temporary copy, by id."""

    def on_removed(self, task: Task) -> None:
        """Remember whether a task that has just been removed leaves files to delete. The state may soon forget that."""
        if self.replica.state.removed_ids.get(task.id):
            self._tombstones.add(task.id)
        elif task.is_group and (copy := task.copy_in(self.files.folder)) and copy.is_temporary:
            self._removed_in_transit[task.id] = task

    def add(self, task_id: str) -> None:
        """Queue a task that is not in the list for the clean-up. No other work on its files may be running."""
        self._waiting[task_id] = None
        self.wake()

    def fate_of(self, task_id: str) -> Fate:
        """Return whether a task is still in the list, was removed with its files, or is gone without them."""
        state = self.replica.state
        if task_id in state.tasks:
            return Fate.LISTED
        return Fate.DELETED if task_id in self._tombstones or state.removed_ids.get(task_id) else Fate.GONE

    async def run(self) -> None:
        """Clean up after the queued tasks, and delete the unfinished files of former members. Run until cancelled."""
        while True:
            await self.wake.wait(inf)
            if not self._waiting:
                # Half-fetched files may be left on a disk that was away when their copy was canceled.
                with suppress(AriaClusterError):
                    self.enqueue(await self.files.incoming_tasks())
            while task_ids := list(islice(self._waiting, TASKS_PER_BATCH)):
                for task_id in task_ids:
                    del self._waiting[task_id]
                await self._remove(task_ids, max_bytes=BLOCK_BYTES)
            with suppress(AriaClusterError):
                if self.mount.may_work and self.replica.has_all_tasks:
                    await self.files.discard_abandoned(self.replica.state.members, self._has_ended)

    async def run_slow(self) -> None:
        """Delete the files that must first be read to show that they are unchanged, as on exFAT. Run until cancelled.

        Reading may take hours, so this has a loop of its own, and doesn't hold up other removals.
        """
        while True:
            await self._remove([await self._slow.get()])

    def _has_ended(self, task_id: str) -> bool:
        """Return whether the task was removed or canceled, or a current member has completed it."""
        state = self.replica.state
        if (task := state.tasks.get(task_id)) is None:
            return task_id in state.removed_ids
        return task.state is TaskState.CANCELED or (task.state is TaskState.COMPLETED and task.node in state.members)

    async def _remove(self, task_ids: list[str], max_bytes: float = inf) -> None:
        """Call `_remove_now` for the tasks that don't wait for a retry. If the whole batch fails, postpone each task."""
        try:
            await self._remove_now([task_id for task_id in task_ids if not self.delays.is_waiting(task_id)], max_bytes)
        except AriaClusterError as error:
            for task_id in task_ids:
                self.delays.postpone(task_id, error)

    async def _remove_now(self, task_ids: list[str], max_bytes: float) -> None:
        """Delete the files of the tasks that have a tombstone, and forget the manifests of removed tasks.

        The files and manifests of tasks that the cluster has never known stay, because another cluster may share the folder.
        A group whose files stay keeps its manifest, so that a later group with the same source can inherit them.
        A task goes to `run_slow` if more than `max_bytes` of its files must be read before the deletion.
        """
        heads = await self.files.from_manifests(lambda manifests: manifests.heads_of(*task_ids))
        incoming = set(await self.files.incoming_tasks())
        staying: set[str] = set()
        """The tasks whose files stay on the disk."""
        done: dict[str, list[str]] = {}
        """The ids of the manifests to forget, for each task that needs no further work."""
        for task_id in task_ids:
            manifests = [head for head in heads if head.task == task_id]
            # `with_data` says whether the files are to be deleted. It is None if the cluster has no record of the removal.
            with_data = task_id in self._tombstones or self.replica.state.removed_ids.get(task_id)
            try:
                if task_id in incoming:
                    await self.fetcher.discard(task_id)
                if manifests and await self.files.is_staged(task_id):
                    continue  # The worker enqueues the task again when it has deleted the staging folder.
                if with_data:
                    checked = [await self.files.survey(head.id, Depth.SURE, max_bytes=max_bytes) for head in manifests]
                    if any(findings.unsure for findings in checked):
                        self._slow.put_nowait(task_id)
                        continue
                    for manifest in manifests:
                        await self._deletion.delete(task_id, manifest.id)
                elif arrivals := self._deletion.arrivals.fresh(task_id):
                    await self._deletion.drop_removed(self._deletion.arrivals.last_seen(task_id), arrivals)
                else:
                    staying.add(task_id)
                    if group := self._removed_in_transit.pop(task_id, None):
                        await self._deletion.drop_removed_group(group)
                done[task_id] = await self._release(manifests, with_data, is_deleted=task_id not in staying)
            except Exception as error:
                await self._on_failed(task_id, error)
        await self._forget(heads, done, staying)

    async def _release(self, manifests: list[Manifest], with_data: bool | None, *, is_deleted: bool) -> list[str]:
        """Release the files of a removed task's manifests, and return the ids of those that are to be forgotten."""
        if with_data is None:
            return []
        for manifest in manifests:
            await self.files.release(manifest, is_deleted=is_deleted)
            if manifest.has_parts:
                await self.files.discard_originals(manifest.task)
        return [manifest.id for manifest in manifests if with_data or not manifest.has_parts]

    async def _forget(self, heads: list[Manifest], done: dict[str, list[str]], staying: set[str]) -> None:
        """Forget the manifests, tombstones and errors of the tasks that are `done`. `heads` has all manifests of the batch."""
        if any(head.has_parts for head in heads):
            await self.files.forget_gone_groups()
        await self.files.from_manifests(
            lambda manifests: manifests.forget(chain.from_iterable(done.values()), retire=staying)
        )
        self._tombstones -= done.keys()
        for task_id in done:
            self.undeleted.pop(task_id, None)
            self.delays.reset(task_id)

    async def _on_failed(self, task_id: str, error: Exception) -> None:
        """Schedule another try of a task's clean-up, and add its first failure to the history."""
        self.delays.postpone(task_id, error)
        is_first_failure = task_id not in self.undeleted
        self.undeleted[task_id] = shorten(explain(error), MAX_MESSAGE_CHARS)
        if is_first_failure:
            await self._deletion.record(Kind.TASK_ERROR, self.undeleted[task_id])
