"""Find the finished tasks that the setting `keep_finished` allows to remove from the list."""

import heapq
from collections.abc import Collection, Iterator
from itertools import islice, takewhile
from typing import NamedTuple

from sortedcontainers import SortedList

from ariacluster.domain.settings import DAY_S, ClusterSettings
from ariacluster.domain.task import CopyState, Task, TaskState

MIN_AGE_MS = 1000 * DAY_S
"""The shortest time that an ended task stays in the list: a day, so that users can see the results of a long batch."""


DEFAULT_LIMIT = ClusterSettings().keep_finished
"""The default of `keep_finished`. It removes no task with files, because the cluster would no longer list or serve those."""


class _Files(NamedTuple):
    """Where the files of an ended task are."""

    exist: bool
    needed_folders: frozenset[str]


class FinishedTasks:
    """An index of the completed and canceled single downloads, which finds those beyond `keep_finished` without a scan.

    In the methods, `limit` is that setting, `folders` has the ids of the members' download folders, and `now` is in ms since
    the epoch.
    """

    def __init__(self) -> None:
        self.count = 0
        """The number of completed and canceled single downloads, including those that can't be removed yet."""
        self._unused: dict[_Files, SortedList[tuple[int, str]]] = {}
        """The tasks that aren't in use, as sorted pairs of `_kept_until` and id, grouped by the folders that have their files.

        A task whose folders have all left the cluster must stay in the list. The task itself doesn't change when that happens,
        so the grouping lets `expired` skip all such tasks in one step.
        """

    def add(self, task: Task) -> None:
        """Add a task to the index, if it is a completed or canceled single download."""
        if not _is_counted(task):
            return
        self.count += 1
        if _is_in_use(task):
            return
        files = _files_of(task)
        if files not in self._unused:
            self._unused[files] = SortedList()
        self._unused[files].add((_kept_until(task), task.id))

    def remove(self, task: Task) -> None:
        """Remove a task from the index. Pass the same version of the task as to `add`."""
        if not _is_counted(task):
            return
        self.count -= 1
        if _is_in_use(task):
            return
        files = _files_of(task)
        self._unused[files].remove((_kept_until(task), task.id))
        if not self._unused[files]:
            del self._unused[files]

    def excess(self, limit: int) -> int:
        """Return the number of tasks beyond `limit`. A limit of 0 keeps all."""
        return max(0, self.count - limit) if limit > 0 else 0

    def expired(self, limit: int, folders: Collection[str], now: int) -> Iterator[str]:
        """Yield the ids of the tasks to remove, the oldest first."""
        lists = [entries for files, entries in self._unused.items() if _may_forget(files, limit, folders)]
        old_enough = takewhile(lambda entry: entry[0] < now, heapq.merge(*lists))
        for _, task_id in islice(old_enough, self.excess(limit)):
            yield task_id

    def may_expire(self, task: Task, limit: int, folders: Collection[str], now: int) -> bool:
        """Return whether `keep_finished` allows removing this task now, even if older ones exist.

        This decides whether `Expire` applies, so it must go on allowing what a leader of version 0.1.0 proposes.
        """
        if not self.excess(limit) or not _is_counted(task) or _is_in_use(task):
            return False
        return _kept_until(task) < now and not _has_lost_folders(_needed_folders(task), folders)


def _is_counted(task: Task) -> bool:
    return not task.is_group and task.state in (TaskState.COMPLETED, TaskState.CANCELED)


def _is_in_use(task: Task) -> bool:
    """Return whether the task seeds, asks for `copies`, has a pending transfer or check, or has lost a file."""
    if task.seeding or task.spec.copies:
        return True
    if task.state is TaskState.CANCELED or task.is_dry_run:
        return False
    if task.delivery_due or not task.copies:
        return True
    return any(copy.has_work or copy.state is not CopyState.STORED for copy in task.copies)


def _kept_until(task: Task) -> int:
    """Return when the task is a day old and has no valid share link, in ms since the epoch."""
    return max(task.updated_at + MIN_AGE_MS, task.shared_until)


def _files_of(task: Task) -> _Files:
    return _Files(any(copy.state is not CopyState.WANTED for copy in task.copies), _needed_folders(task))


def _may_forget(files: _Files, limit: int, folders: Collection[str]) -> bool:
    if files.exist and limit == DEFAULT_LIMIT:
        return False
    return not _has_lost_folders(files.needed_folders, folders)


def _needed_folders(task: Task) -> frozenset[str]:
    """Return the folders with the files of a completed task. A canceled task has no files to lose."""
    if task.state is TaskState.CANCELED:
        return frozenset()
    return frozenset(copy.folder for copy in task.copies)


def _has_lost_folders(needed: frozenset[str], folders: Collection[str]) -> bool:
    """Return whether all the `needed` folders, which have a task's files, have left the cluster."""
    return bool(needed) and needed.isdisjoint(folders)
