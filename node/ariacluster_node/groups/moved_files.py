"""Let the files that a user has moved away leave a subscription before its keepers change (`Task.accepts_moved_files`)."""

import asyncio
from contextlib import closing

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Conflict
from ariacluster.domain.task import FINAL, Task, TaskState, name_of
from ariacluster.domain.task_spec import spec_hash
from ariacluster.timing import loop_time
from ariacluster_node.groups.downloaded_files import DownloadedFiles
from ariacluster_node.groups.plan import Draft
from ariacluster_node.state.commands import Sync
from ariacluster_node.state.file_locations import copies_with_files, folders_of, keepers_of
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import in_turns

RUN_WAIT_S = 20.0
"""Seconds for which a request waits for the run that drops the files. That run downloads nothing, but needs a free slot."""

POLL_S = 0.1
"""Seconds between two looks at that run."""


async def drop_moved_files(downloaded: DownloadedFiles, clock: Clock, task: Task, leaving: str) -> None:
    """Drop the entries of moved files as the next scheduled check would, but without asking the server.

    Otherwise a new keeper would have these files downloaded again, and no copy would be complete enough to replace another.
    Nothing happens if only the folder `leaving` lacks files. Raises `Conflict` if no copy is complete, or can become so.
    """
    if not task.accepts_moved_files or task.state is not TaskState.COMPLETED:
        return
    replica = downloaded.replica
    await downloaded.task_files.refresh(task)
    await replica.try_sync()
    group, folders = replica.state.tasks.get(task.id), folders_of(replica.state.members)
    if group is None or group.spec.group is None or group.state is not TaskState.COMPLETED:
        return
    staying = (copy for copy in keepers_of(group, folders) if copy.folder != leaving)
    if not any(cause_of(copy.damage) is Cause.FILE_MISSING for copy in staying):
        return
    old = group.spec.group.listing
    with closing(Draft(old, clock.now())) as draft:
        async for page in downloaded.pages(group):
            async for file in in_turns(page):
                entry = replace(file.entry, is_dropped=True, is_moved_away=True) if file.is_moved_away else file.entry
                draft.append(entry, is_changed=entry != file.entry)
        # A group must keep at least one file, and a keeper that is off can't tell which ones it lacks.
        if draft.files.count in (0, old.file_count):
            if copies_with_files(group, folders):
                return
            raise Conflict("sync.moved_away", id=group.id, name=name_of(group))
        listing = replace(await draft.store(downloaded.listings), skipped=old.skipped)
    spec = replace(group.spec, group=replace(group.spec.group, listing=listing))
    await replica.change(Sync(group.id, spec, spec_hash(group.spec), is_scheduled=True))
    deadline = loop_time() + RUN_WAIT_S
    while (current := replica.state.tasks.get(group.id)) and loop_time() < deadline:
        if current.state in FINAL:
            return
        await asyncio.sleep(POLL_S)
