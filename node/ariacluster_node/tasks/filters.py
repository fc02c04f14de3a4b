"""The conditions by which a list or a bulk action selects tasks: status, node, tags, files and search words."""

from typing import NamedTuple

from ariacluster.credential_detection import redact_url
from ariacluster.domain.file_types import file_type
from ariacluster.domain.task import DOWNLOADED, CopyState, Task, TaskState, name_of
from ariacluster_node.state.file_locations import HAS_FILES


class FileSelector(NamedTuple):
    """Conditions on the files of a completed task. `folder`: the id of one that must have a copy."""

    type: str
    min_size: int
    folder: str

    def fits(self, task: Task) -> bool:
        return (
            task.result is not None
            and task.result.total_bytes >= self.min_size
            and (not self.type or file_type(task) == self.type)
            and (not self.folder or any(copy.folder == self.folder and copy.state in HAS_FILES for copy in task.copies))
        )


class NodeSelector(NamedTuple):
    """A node and its folder, by id. A task is on its downloader until its files have been delivered or moved from there,
    and on every node that keeps a copy. A group is on the node that runs it, and on its keepers."""

    id: str
    folder: str

    def fits(self, task: Task) -> bool:
        if task.listing:
            return task.assigned_to == self.id or self.keeps(task)
        for copy in task.copies:
            if copy.folder == self.folder and copy.state is not CopyState.WANTED and not copy.surplus:
                return True
        return folder == self.folder if (folder := moved_to(task)) else task.node == self.id

    def keeps(self, group: Task) -> bool:
        copy = group.copy_in(self.folder)
        return copy is not None and not copy.surplus


def moved_to(task: Task) -> str:
    """Return the folder for which the task's files have left their downloader; empty if they haven't."""
    if task.result is None or not task.copies or any(copy.original and not copy.surplus for copy in task.copies):
        return ""
    return task.copies[0].folder


class TaskSelector(NamedTuple):
    """Conditions that a task must all meet. `q` has case-folded words; a tag with the value None matches any value."""

    ids: frozenset[str] = frozenset()
    states: frozenset[TaskState] = frozenset()
    node: NodeSelector | None = None
    tags: frozenset[tuple[str, str | None]] = frozenset()
    q: str = ""
    files: FileSelector | None = None
    name: str = ""
    attention: bool = False
    """Whether the tasks that need attention match, as an alternative to `states`."""
    without_lost: bool = False
    """Whether to leave out the completed tasks that have lost their files."""

    @property
    def by_state_only(self) -> bool:
        """Whether it has no condition except `states`, which the state's own indexes can answer."""
        needs_index = self.attention or self.without_lost
        return not (self.ids or self.node or self.tags or self.q or self.files or self.name or needs_index)

    @property
    def selects_all(self) -> bool:
        return self.by_state_only and not self.states

    def fits(self, task: Task) -> bool:
        """Return whether the task meets all conditions except `q`. With `attention`, any state passes."""
        return (
            (not self.states or self.attention or task.state in self.states)
            and (self.node is None or self.node.fits(task))
            and all(key in task.spec.tags and value in (None, task.spec.tags[key]) for key, value in self.tags)
            and (self.files is None or self.files.fits(task))
            and (not self.ids or task.id in self.ids)
            and (not self.name or self.name == name_of(task))
        )

    def fits_in_part(self, task: Task, *, deletes_files: bool) -> bool:
        """Return whether a matching task is a group whose finished files the user may not have meant.

        One dead link is enough to make a group `failed`, and a node may run a group that only others keep.
        """
        if not task.listing:
            return False
        if self.node and not self.node.keeps(task):
            return True
        if not all(word in search_text(task) for word in self.q.split()):  # the search has only found a file
            return True
        may_have_files = task.attempt > 0 and task.state not in DOWNLOADED
        selects_by_status = bool(self.states) or self.attention
        return deletes_files and may_have_files and selects_by_status and TaskState.COMPLETED not in self.states


def search_text(task: Task) -> str:
    """Return the case-folded text that a search looks through, without passwords."""
    paths = (file.path for file in task.result.files) if task.result and task.result.file_count > 1 else ()
    return "\n".join((name_of(task), task.info_hash, *paths, *map(redact_url, task.spec.urls))).casefold()
