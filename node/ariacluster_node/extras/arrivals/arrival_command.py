"""Notice when a task's files have arrived on this node, run the owner's command for them, and record its result."""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path, PurePosixPath

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, Unavailable
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.listing import StoredListing, numbers_of_page
from ariacluster.domain.member import Member
from ariacluster.domain.task import Result, Task, TaskState, name_of
from ariacluster.host.paths import local_path, valid_path
from ariacluster.messages import message
from ariacluster.node_settings import Settings
from ariacluster_node.extras.arrivals.run_queue import Arrival, RunQueue
from ariacluster_node.extras.arrivals.shell import run_shell
from ariacluster_node.state.commands import RecordIncident
from ariacluster_node.state.file_locations import folders_of, stored_keepers
from ariacluster_node.state.history import MAX_DETAIL_CHARS, MAX_NAME_CHARS
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.safe_paths import list_tree
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, finish_in_thread, in_turns, run_all, until_next
from ariacluster_node.tasks.listings import Listings

log = structlog.get_logger()

RETRY_INTERVAL_S = 1.0
"""Seconds between tries while work has to wait, for example for a leader or for the download folder."""

IDLE_INTERVAL_S = 300.0
"""Seconds that the loops sleep when there is nothing to do, unless a change wakes them."""

_BEGUN = {"begun": ""}
"""A marker in the table of arrivals, which shows that the files from before `on_arrival` was set have been recorded.

Without it, the table would stay empty if there were no such files.
"""


def has_arrived(task: Task | None, folder: str, members: Mapping[str, Member]) -> bool:
    """Return whether the task is completed, and its files are in the download folder `folder` and will stay there.

    Downloads of the Hugging Face mirror never count.
    """
    if task is None or task.state is not TaskState.COMPLETED or task.is_for_hub_mirror:
        return False
    # A move to a node that has left the cluster will never take the files away.
    is_moving = any(copy.replaces == folder and copy.folder in folders_of(members) for copy in task.copies)
    return folder in stored_keepers(task) and not is_moving


def _key_of(task: Task, result: Result) -> str:
    """Return the `Arrival.key` that identifies this version of the task's files.

    For a group, the key includes the attempt, because the manifest stays the same when a sync or a retry brings new files.
    """
    return f"{result.manifest}/{result.attempt}" if task.is_group else result.manifest


def _top_path(task: Task, files: list[str]) -> str:
    """Return the path of the task's one top-level file or folder; empty if its `files` lie side by side in its `dir`.

    The path is taken from `files` and not from the task's name, because the disk may have required other names.
    """
    common = os.path.commonprefix([f"{path}/" for path in files])  # noqa: RUF071 (a partial name is cut off below)
    parts = common.split("/")[:-1]
    depth = len(PurePosixPath(task.spec.dir, task.spec.out or "_").parts)
    return "/".join(parts[:depth]) if len(parts) >= depth else ""


def _has_only(path: Path, file_count: int) -> bool:
    """Return whether `path` is a file, or a folder with no more than the task's `file_count` files. This call blocks."""
    if path.is_file():
        return True
    try:
        files = (entry for entry in list_tree(path) if not entry.is_dir())
        return next(islice(files, file_count, None), None) is None
    # A symbolic link or an unreadable folder can't be from the task, so `path` holds something else, too.
    except OSError, Unavailable:
        return False


class Arrivals:
    """Runs the owner's `on_arrival` command for each task whose files arrive on this node, one at a time.

    This service keeps running when the node changes its cluster, so that a merge doesn't interrupt the command.
    """

    def __init__(
        self, settings: Settings, replica: Replica, stored_files: StoredFiles, listings: Listings, clock: Clock
    ) -> None:
        self._settings = settings
        self._replica = replica
        self._stored_files = stored_files
        self._listings = listings
        self._clock = clock
        self._queue = RunQueue(settings.data_folder / "arrivals.sqlite")
        self._list_file = settings.data_folder / "arrived-files"
        self._arrived: dict[str, str] = {}
        """The arrivals that have been queued or need no command: the task's id for each `Arrival.key`."""
        self._due: dict[str, Task] = {}
        """The tasks that have just arrived and are not queued yet, by id.

        The whole task is kept, because a client may remove it from the state as soon as it is completed.
        """
        self._must_scan = True
        """Whether all tasks must be checked for arrivals, because single changes may have been missed."""
        self._changed, self._queued = WakeEvent(), WakeEvent()
        self._is_enabled = bool(settings.on_arrival)
        if self._is_enabled:
            replica.watch(self._on_applied)

    async def run(self) -> None:
        """Watch for arrivals and run the command until cancelled. If no command is set, delete the queue and return."""
        if self._is_enabled:
            self._arrived = await finish_in_thread(self._queue.arrived)
            await run_all(self._watch(), self._work())
        else:  # If a command is set later, it must not run for the downloads that have arrived in the meantime.
            await finish_in_thread(lambda: self._queue.path.unlink(missing_ok=True))

    def _on_applied(self, applied: ApplyResult | None) -> None:
        folder, members = self._stored_files.folder, self._replica.state.members
        if applied is None:
            self._must_scan = True
        else:
            for before, after in applied.changes:
                if after and has_arrived(after, folder, members) and not has_arrived(before, folder, members):
                    self._due[after.id] = after
        if self._due or self._must_scan:
            self._changed()

    async def _watch(self) -> None:
        """Queue new arrivals until cancelled. The first time, record the files that are here already, which need no command."""
        self._must_scan = True
        while True:
            try:
                if not self._arrived:
                    old = await self._stored_files.from_manifests(Manifests.tasks)
                    await self._add(_BEGUN | {manifest: task for task, manifest in old}, [])
                if self._replica.has_own_tasks:
                    await self._queue_arrivals()
            except AriaClusterError:  # The download folder is unavailable, so everything is checked again later.
                self._must_scan = True
            await self._changed.wait(until_next(RETRY_INTERVAL_S) if self._due or self._must_scan else IDLE_INTERVAL_S)

    async def _queue_arrivals(self) -> None:
        due, self._due = self._due, {}
        if self._must_scan:
            self._must_scan = False
            due |= self._replica.state.tasks
            await self._forget_removed(due)
        new: dict[str, str] = {}
        arrivals = []
        async for known in in_turns(due.values()):
            task = self._replica.state.tasks.get(known.id, known)
            result = task.result if has_arrived(task, self._stored_files.folder, self._replica.state.members) else None
            if task.is_group and task.id in self._arrived:
                await self._skip_old_group(task, result)
            if result is None or (key := _key_of(task, result)) in self._arrived:
                continue
            if task.listing:
                try:
                    arrivals.append(await self._describe_group(task, task.listing, key))
                except AriaClusterError:  # A listing that no node can send now must not hold up other arrivals.
                    if task.id in self._replica.state.tasks:
                        self._due[task.id] = task
                    continue
            elif await self._stored_files.from_manifests(partial(self._is_new, task.id, result.manifest)):
                arrivals.append(await self._describe(task, result))
            new[key] = task.id
        if new:
            await self._add(new, arrivals)

    async def _skip_old_group(self, group: Task, result: Result | None) -> None:
        """Handle a group that had files here before `on_arrival` was set.

        If the group is complete now (`result`), this version is recorded without running the command. Any later version runs
        it.
        """
        if result:
            await self._add({_key_of(group, result): group.id}, [])
        await self._forget([group.id])

    def _is_new(self, task_id: str, manifest: str, manifests: Manifests) -> bool:
        """Return whether the command has yet to run for the manifest's files, judging by the manifest's former id.

        Files that this node has downloaded without a leader get another manifest id if the cluster has downloaded them, too.
        """
        return not any(head.id == manifest and head.former_id in self._arrived for head in manifests.heads_of(task_id))

    async def _add(self, keys: dict[str, str], arrivals: list[Arrival]) -> None:
        await finish_in_thread(self._queue.add, keys, arrivals)
        self._arrived |= keys
        self._queued()

    async def _forget_removed(self, due: dict[str, Task]) -> None:
        removed = self._replica.committed.removed_ids
        gone = [key async for key, task in in_turns(self._arrived.items()) if task in removed and task not in due]
        await self._forget(gone)

    async def _forget(self, keys: list[str]) -> None:
        await finish_in_thread(self._queue.forget, keys)
        for key in keys:
            del self._arrived[key]

    async def _describe(self, task: Task, result: Result) -> Arrival:
        files = [file.path for file in task.files_in(task.copy_in(self._stored_files.folder))]
        if len(files) < result.file_count:
            findings = await self._stored_files.look(result.manifest)
            files = [file.path for file in findings.files.values()]
        return Arrival(task.id, name_of(task), await finish_in_thread(_top_path, task, files), result.manifest, files)

    async def _describe_group(self, group: Task, listing: StoredListing, key: str) -> Arrival:
        """Return the `Arrival` of a group, and store the paths of its files in the queue, page by page.

        If a removal of the task has already deleted the manifest, the paths are taken from the listing.
        """
        tops: list[str] = []
        for index in range(len(listing.pages)):
            stored, faults, _ = await self._stored_files.look(group.id, numbers_of_page(index))
            # The command may move or delete its files, so it must not get those that the user has put there or edited.
            kept = {
                number for number, row in stored.items() if row.is_displaced or isinstance(faults.get(number), Conflict)
            }
            paths = [
                stored[number].path if number in stored else valid_path(f"{group.spec.path}/{entry.path}")
                for number, entry in (await self._listings.page(listing, index)).items()
                if not (entry.is_dropped or number in kept)
            ]
            await finish_in_thread(self._queue.add_page, key, index, paths)
            if paths:
                tops.append(_top_path(group, paths))
        return Arrival(group.id, name_of(group), _top_path(group, tops), key)

    async def _work(self) -> None:
        """Run the command for one queued arrival after the other, until cancelled."""
        while True:
            is_recorded = await self._record_reports()
            run = await finish_in_thread(self._queue.next_run)
            if run and not await self._stored_files.is_away():
                number, arrival = run
                # This report is replaced when the command ends. It only remains if the node stops before that.
                await self._store(number, self._report(arrival, "arrival.interrupted"))
                await self._store(number, await self._run_command(arrival))
            else:
                await self._queued.wait(IDLE_INTERVAL_S if is_recorded and not run else until_next(RETRY_INTERVAL_S))

    async def _store(self, number: int, report: RecordIncident) -> None:
        await finish_in_thread(self._queue.set_report, number, report, self._clock.now())

    async def _record_reports(self) -> bool:
        """Record the stored results of the command in the history, and return whether none is left. That needs a leader."""
        with suppress(AriaClusterError):
            while not self._replica.stale:
                if (waiting := await finish_in_thread(self._queue.next_report)) is None:
                    return True
                await self._replica.change(replace(waiting.report, age_ms=self._clock.now() - waiting.at))
                await finish_in_thread(self._queue.remove, waiting.number)
        return False

    async def _run_command(self, arrival: Arrival) -> RecordIncident:
        """Run the command for an arrival, and return the report for the history.

        The command runs once if the task has a file or folder that holds nothing else. Otherwise it runs for each file, and
        the first failure is reported.
        """
        try:
            file_count = await finish_in_thread(self._write_list, self._queue.files_of(arrival))
            if not file_count:
                return self._report(arrival, "arrival.gone")
            top = local_path(self._settings.download_folder, arrival.path)
            if arrival.path != "" and await finish_in_thread(_has_only, top, file_count):
                return await self._run_once(arrival, arrival.path, file_count)
            report = None
            files = self._queue.files_of(arrival)
            while path := await finish_in_thread(next, files, ""):
                is_there = await finish_in_thread(self._write_list, [path])
                latest = await self._run_once(arrival, path, 1) if is_there else self._report(arrival, "arrival.gone")
                if report is None or report.kind is Kind.TASK_COMMAND_SUCCEEDED:
                    report = latest
            return report or self._report(arrival, "arrival.gone")
        except (OSError, ValueError) as error:
            return self._report(arrival, "arrival.not_started", str(error))

    async def _run_once(self, arrival: Arrival, path: str, file_count: int) -> RecordIncident:
        variables = {
            "DOWNLOAD_ID": arrival.task,
            "DOWNLOAD_NAME": arrival.name,
            "DOWNLOAD_PATH": str(self._settings.download_folder / path),
            "DOWNLOAD_FILE_COUNT": str(file_count),
            "DOWNLOAD_FILE_LIST": str(self._list_file),
        }
        timeout = self._settings.on_arrival_timeout
        status, output = await run_shell(self._settings.on_arrival, variables, timeout)
        log.info("arrival command ended", task=arrival.task, status=status, output=output)
        if status is None:
            return self._report(arrival, "arrival.timeout", output, seconds=timeout)
        if status:
            return self._report(arrival, "arrival.failed", output, status=status)
        return replace(self._report(arrival, "arrival.succeeded", output), kind=Kind.TASK_COMMAND_SUCCEEDED)

    def _write_list(self, files: Iterable[str]) -> int:
        """Write the paths to the file that `DOWNLOAD_FILE_LIST` names, and return their number, or 0 if any file is gone.

        The list may be too long for an environment variable.
        """
        root = self._settings.download_folder
        file_count = 0
        with self._list_file.open("wb") as output:
            for file in files:
                try:
                    path = local_path(root, file)  # The paths come from the log, so a member could have named any file.
                except FileNotFoundError:
                    return 0
                if not path.is_file():
                    return 0
                output.write(bytes(path) + b"\0")
                file_count += 1
        return file_count

    def _report(self, arrival: Arrival, code: str, output: str = "", **values: int) -> RecordIncident:
        """Build the history entry for a failed command, with the message `code` and as much of the end of `output` as fits.

        The entry includes the task's name, because the task may be removed.
        """
        detail = result = message(code, name=arrival.name[: MAX_NAME_CHARS // 2], **values)
        output = output[-MAX_DETAIL_CHARS:]
        while output and len(detail := message("arrival.output", result=result, output=output)) > MAX_DETAIL_CHARS:
            output = f"…{output[10:]}"
        return RecordIncident(Kind.TASK_COMMAND_FAILED, self._replica.node_id, detail, task=arrival.task)
