"""Reserve the disk space for this node's single downloads and hand-offs, and give back the tasks that don't fit."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from ariacluster.domain.task import Task
from ariacluster_node.aria2.interface import Download
from ariacluster_node.peers.status_report import disk_problem
from ariacluster_node.state.commands import Command, Withdraw
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.disk_account import LEAD_S, NoRoom, Reservation
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.worker.attempt_results import NO_ROOM_DELAY_MS, file_info_command, filled_disk, waits_for_room


class _Refusal(NamedTuple):
    """A reservation of disk space that was refused for one attempt of a task."""

    attempt: int
    error: NoRoom
    size: int
    """The size of the task's files; 0 if it is still unknown."""
    has_changed_disk: bool
    """Whether the user has chosen a `dir` on another disk than that of the partial data. The task starts over there."""


class DownloadSpace:
    """Keeps a reservation of disk space for each download of this node that is not a group.

    A reservation grows as the size becomes known: from the task, from aria2's status, or from a response that the gateway is
    about to pass on.
    """

    def __init__(self, replica: Replica, files: StoredFiles) -> None:
        self._replica = replica
        self._files = files
        self._reservations: dict[str, Reservation] = {}
        self._refusals: dict[str, _Refusal] = {}

    async def reconcile(
        self, tasks: Sequence[Task], downloads: Mapping[str, Download], complete: Collection[str]
    ) -> dict[str, list[Command]]:
        """Reserve disk space for the assigned `tasks`, and release the space of all other tasks.

        `complete` has the ids of tasks that have finished downloading, and need no reservation. The result has the commands
        for the tasks that don't fit or whose disk is not mounted, by task id. Those tasks must not run.
        """
        writing = {task.id: task for task in tasks if _writes(task, downloads.get(task.id)) and task.id not in complete}
        for task_id in self._reservations.keys() - writing.keys():
            self._reservations.pop(task_id).close()
        for task_id, refusal in list(self._refusals.items()):
            if task_id not in writing or writing[task_id].attempt != refusal.attempt:
                del self._refusals[task_id]
        for task in writing.values():
            if task.id not in self._reservations:
                self._reservations[task.id] = Reservation(self._files.account, [])
            reservation, download = self._reservations[task.id], downloads.get(task.id)
            size, is_known = self._size_of(task, download)
            if size > reservation.size and task.id not in self._refusals:
                with suppress(NoRoom):
                    await self.reserve(task, size, is_known)
            # The gateway makes room only for files from HTTP. Torrents and FTP get theirs here.
            if download and download.speed and reservation.folders:
                await reservation.account.make_room(reservation.folders[0], int(LEAD_S * download.speed), reservation)
        refused = list(self._refusals.items())
        commands = {
            task_id: self._commands(writing[task_id], refusal) for task_id, refusal in refused if task_id in writing
        }
        for task in writing.values():
            # aria2 would write into the empty mount point of a disk that is gone.
            if problem := disk_problem(task.spec.dir, self._files.disks):
                commands[task.id] = [Withdraw(task.id, task.attempt, problem, NO_ROOM_DELAY_MS)]
        return commands

    async def reserve(self, task: Task, size: int, is_known: bool, length: int = 0) -> None:
        """Grow the task's reservation to `size` bytes, or raise `NoRoom`. This implements `Job.reserve`.

        `is_known` tells whether `size` is the final size, and not just a lower bound. `length` bytes are about to be written.
        """
        reservation = self._reservations.get(task.id)
        if reservation is None:
            return
        has_changed_disk = False

        def grow() -> None:
            nonlocal has_changed_disk
            current, wanted = self._files.stagings_of(task.id, task.spec.dir)
            has_changed_disk = current != wanted
            # The bytes that this node has followed need no room again, because they become the partial file.
            reservation.folders = [current, *self._files.incoming_folders(task.id)]
            reservation.account.grow(reservation, size, is_open_ended=not is_known)

        try:
            if size > reservation.size:
                await reservation.account.run_growth(grow)
            await reservation.before_write(length)
        except NoRoom as error:
            self._refusals[task.id] = _Refusal(task.attempt, error, size if is_known else 0, has_changed_disk)
            raise

    def close(self) -> None:
        """Release all reservations."""
        while self._reservations:
            self._reservations.popitem()[1].close()

    def _size_of(self, task: Task, download: Download | None) -> tuple[int, bool]:
        """Return the bytes that the task's files take at least, and whether that is their final size."""
        source = self._replica.state.tasks.get(task.source)
        size = source.result.total_bytes if source and source.result else task.size
        # aria2 counts whole pieces of a torrent, also those that reach into files that are not selected.
        if download and not (task.torrent and task.size):
            size = max(size, download.total)
        if download and not size:
            return download.completed, False
        return size, True

    def _commands(self, task: Task, refusal: _Refusal) -> list[Command]:
        """Return the commands for a task that doesn't fit: it goes back to the leader, or fails if it has filled the disk."""
        error, size = refusal.error, refusal.size
        if size and not task.size:
            # The size is recorded and the first bytes are discarded. Otherwise the leader would send the task back to this
            # node, because its partial data is here.
            return [file_info_command(task, size), waits_for_room(task, error, size, discard=True)]
        if size:
            if refusal.has_changed_disk:
                return [waits_for_room(task, error, size, discard=True)]
            return [waits_for_room(task, error, error.needed)]
        # The size is unknown. The task fails only if its bytes explain the lack of space, and no other task has reserved more.
        arrived = self._reservations[task.id].arrived
        # A task's own bytes are refused at `min_free`, so a disk far below that has been filled by another program.
        is_to_blame = arrived > 0 and -error.available <= min(arrived, error.min_free // 2)
        is_largest = all(arrived >= other.size for task_id, other in self._reservations.items() if task_id != task.id)
        if is_to_blame and is_largest:
            return [filled_disk(task, error, arrived)]
        return [waits_for_room(task, error, 2 * (arrived + error.needed) + error.withheld, discard=True)]


def _writes(task: Task, download: Download | None) -> bool:
    """Return whether the task needs a reservation here. A group makes its own."""
    is_dry_run = task.spec.options.get("dry-run") == "true"
    is_complete = download is not None and download.status == "complete"
    return not (task.is_group or is_dry_run or is_complete)
