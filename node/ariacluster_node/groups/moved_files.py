"""Let the files that a user has moved away leave a subscription between two checks (`accepts_moved_files`).

Otherwise these files would be fetched again, and no copy would be complete enough to replace another.
"""

import asyncio
from contextlib import closing, suppress

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, Conflict, NotReady
from ariacluster.domain.task import FINAL, Task, TaskState, name_of
from ariacluster.timing import loop_time
from ariacluster_node.groups.downloaded_files import DownloadedFiles
from ariacluster_node.groups.plan import Draft
from ariacluster_node.state.commands import Sync, SyncKind
from ariacluster_node.state.file_locations import accepts_moved_files, copies_with_files, folders_of, keepers_of
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import in_turns

RUN_WAIT_S = 20.0
"""Seconds for which a request waits for the run that drops the files. That run downloads nothing, but needs a free slot."""

POLL_S = 0.1
"""Seconds between two looks at that run."""


class MovedFiles:
    """Drops the entries of moved files as the next scheduled check would, but without asking the server."""

    def __init__(self, downloaded: DownloadedFiles, clock: Clock) -> None:
        self._downloaded = downloaded
        self._replica = downloaded.replica
        self._clock = clock

    async def before_fetch(self, group_id: str) -> None:
        """Drop the files before this node downloads or copies the group.

        A user may have deleted them to make room, or on a keeper that was asleep. Raises `NotReady` if files were dropped,
        because the group then starts again.
        """
        group = self._replica.state.tasks.get(group_id)
        if group is None or not accepts_moved_files(group, folders_of(self._replica.state.members)):
            return
        has_dropped = False
        # Without a leader, it is better to fetch too many files than none.
        with suppress(AriaClusterError):
            has_dropped = await self._drop(group)
        if has_dropped:
            raise NotReady("file_error.outdated")

    async def before_new_keeper(self, task: Task) -> None:
        """Drop the files of a completed subscription, and wait until it is completed again.

        Raises `Conflict` if no copy is complete, or can become so.
        """
        replica = self._replica
        if task.state is not TaskState.COMPLETED or not accepts_moved_files(task, folders_of(replica.state.members)):
            return
        await self._downloaded.task_files.refresh(task)
        await replica.try_sync()
        group, folders = replica.state.tasks.get(task.id), folders_of(replica.state.members)
        if group is None or group.state is not TaskState.COMPLETED:
            return
        if not any(cause_of(copy.damage) is Cause.FILE_MISSING for copy in keepers_of(group, folders)):
            return
        if not await self._drop(group):
            if not copies_with_files(group, folders):
                raise Conflict("sync.moved_away", id=group.id, name=name_of(group))
            return
        deadline = loop_time() + RUN_WAIT_S
        while (current := replica.state.tasks.get(group.id)) and loop_time() < deadline:
            if current.state in FINAL:
                return
            await asyncio.sleep(POLL_S)

    async def _drop(self, group: Task) -> bool:
        """Run the group again without the files that its keeper reports as moved. Return False if nothing can be dropped."""
        assert group.spec.group is not None
        old = group.spec.group.listing
        with closing(Draft(old, self._clock.now())) as draft:
            async for page in self._downloaded.pages(group):
                async for file in in_turns(page):
                    entry = file.moved_entry if file.is_moved_away else file.entry
                    draft.append(entry, is_changed=entry != file.entry)
            # A group must keep at least one file.
            if draft.files.count in (0, old.file_count):
                return False
            listing = replace(await draft.store(self._downloaded.listings), skipped=old.skipped)
        spec = replace(group.spec, group=replace(group.spec.group, listing=listing))
        await self._replica.change(Sync.of_kind(SyncKind.DROP_MOVED_FILES, group, spec))
        return True
