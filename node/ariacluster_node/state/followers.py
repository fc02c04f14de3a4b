"""Decide which downloads other nodes copy while they run."""

from ariacluster.domain.task import Task
from ariacluster.domain.task_validation import has_document_link

MIN_FOLLOWED_BYTES = 8_000_000
"""Downloads of at least this size are copied while they still run. Smaller ones finish too soon for that to help."""


def is_followed(task: Task) -> bool:
    """Return whether the task's keepers copy its unfinished files while it downloads, so that these survive its node.

    The files of a torrent or Metalink have no `Generation`, and so are copied only once they are complete.
    """
    return task.size >= MIN_FOLLOWED_BYTES and task.document is None and not has_document_link(task.spec)


def following_folders(task: Task) -> list[str]:
    """Return the folders that have been following the task's partial download, those without an error first."""
    if task.data_node is None or not is_followed(task):
        return []
    return [copy.folder for copy in sorted(task.copies, key=lambda copy: bool(copy.error)) if copy.job]
