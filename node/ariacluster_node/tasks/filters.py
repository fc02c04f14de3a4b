"""The conditions by which a list or a bulk action selects tasks: status, node, tags, files and search words."""

from typing import NamedTuple

from ariacluster.credential_detection import redact_link
from ariacluster.domain.file_types import file_type
from ariacluster.domain.task import DOWNLOADED, CopyState, Task, TaskState, name_of
from ariacluster_node.state.file_locations import HAS_FILES


class FileSelector(NamedTuple):
    """Conditions on the files of a completed task."""

    type: str
    """One of `FILE_TYPES`; empty for any type."""
    min_size: int
    """The minimum total size of the files in bytes."""
    folder: str
    """The id of a download folder that must have a copy; empty for any."""

    def fits(self, task: Task) -> bool:
        """Return whether the task has finished downloading, and its files meet all conditions."""
        return (
            task.result is not None
            and task.result.total_bytes >= self.min_size
            and (not self.type or file_type(task) == self.type)
            and (not self.folder or any(copy.folder == self.folder and copy.state in HAS_FILES for copy in task.copies))
        )


class NodeSelector(NamedTuple):
    """The condition that a task is on a certain node, given by the ids of the node and of its download folder."""

    id: str
    folder: str

    def fits(self, task: Task) -> bool:
        """Return whether the task is on this node.

        A task is on every node whose folder may have files of it, even temporary ones. If no folder has any, it is on the node
        of its last attempt.
        """
        holders = [copy.folder for copy in task.copies if copy.state is not CopyState.WANTED]
        return self.folder in holders if holders else task.node == self.id

    def keeps(self, group: Task) -> bool:
        """Return whether this node's folder has a permanent copy of the group, even an incomplete one."""
        copy = group.copy_in(self.folder)
        return copy is not None and copy.is_keeper


def moved_to(task: Task) -> str:
    """Return the id of the folder to which the task's files were moved or delivered from their downloader; else empty."""
    if task.result is None or not task.copies:
        return ""
    downloaded = task.copy_in(task.result.folder)
    is_still_there = downloaded is not None and (downloaded.is_keeper or task.state is not TaskState.COMPLETED)
    return "" if is_still_there else task.copies[0].folder


class TaskSelector(NamedTuple):
    """The conditions of a filter, all of which a task must meet. A condition with its default value matches every task."""

    ids: frozenset[str] = frozenset()
    states: frozenset[TaskState] = frozenset()
    node: NodeSelector | None = None
    tags: frozenset[tuple[str, str | None]] = frozenset()
    """Required tags as pairs of key and value. The value None matches any value."""
    q: str = ""
    """Case-folded search words, separated by spaces."""
    files: FileSelector | None = None
    name: str = ""
    """The exact name that a task must have."""
    attention: bool = False
    """Whether tasks that need attention match, in addition to those in one of the `states`."""
    without_lost: bool = False
    """Whether to leave out the completed tasks that have lost their files."""

    @property
    def by_state_only(self) -> bool:
        """Whether there is no condition except `states`, so that the cluster state's own indexes can answer the query."""
        needs_index = self.attention or self.without_lost
        return not (self.ids or self.node or self.tags or self.q or self.files or self.name or needs_index)

    @property
    def selects_all(self) -> bool:
        """Whether there is no condition at all."""
        return self.by_state_only and not self.states

    def fits(self, task: Task) -> bool:
        """Return whether the task meets the conditions that can be checked on the task alone.

        `q` and `without_lost` are not checked. With `attention`, the task's state isn't checked either.
        """
        return (
            (not self.states or self.attention or task.state in self.states)
            and (self.node is None or self.node.fits(task))
            and all(key in task.spec.tags and value in (None, task.spec.tags[key]) for key, value in self.tags)
            and (self.files is None or self.files.fits(task))
            and (not self.ids or task.id in self.ids)
            and (not self.name or self.name == name_of(task))
        )

    def fits_in_part(self, task: Task, *, deletes_files: bool) -> bool:
        """Return whether a matching task is a group with files that the user probably doesn't mean to affect.

        For example, one dead link is enough to make a whole group `failed`, and a node may run a group that only others keep.
        """
        if not task.is_group:
            return False
        if self.node and not self.node.keeps(task):
            return True
        # The search has matched only a file within the group.
        if not all(word in search_text(task) for word in self.q.split()):
            return True
        may_have_files = task.attempt > 0 and task.state not in DOWNLOADED
        selects_by_status = bool(self.states) or self.attention
        return deletes_files and may_have_files and selects_by_status and TaskState.COMPLETED not in self.states


def search_text(task: Task) -> str:
    """Return the case-folded text that a search looks through, without passwords."""
    paths = (file.path for file in task.result.files) if task.result and task.result.file_count > 1 else ()
    links = (redact_link(url, task.torrent) for url in task.spec.urls)
    return "\n".join((name_of(task), task.info_hash, *paths, *links)).casefold()
