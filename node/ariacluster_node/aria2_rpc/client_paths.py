"""Translate between the paths of aria2 clients and those in the download folder."""

from ariacluster.domain.task import Task
from ariacluster_node.aria2_rpc.options import absolute_folder


def client_dir(task: Task) -> str:
    """Return the task's `dir` as clients see it."""
    if task.spec.dir and (files := task.files_in()):
        return absolute_folder("/".join(files[0].path.split("/")[:-1][: task.spec.dir.count("/") + 1]))
    return absolute_folder(task.spec.dir)


def client_path(task: Task, path: str) -> str:
    """Return a file of the task as clients see it. `path` is relative to the download folder."""
    return absolute_folder(path)
