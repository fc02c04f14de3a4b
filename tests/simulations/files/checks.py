"""Compare the table of tasks with the disks."""

from collections.abc import Iterator

from ariacluster.domain.file_names import STAGING
from ariacluster.domain.task import CopyState, Task, TaskState

from .cluster import Cluster, Machine
from .disks import Folder, Wish


def has_arrived(cluster: Cluster, task: Task) -> bool:
    """Return whether all files of the task have been in a folder that it asks for."""
    disks = cluster.disks
    return any(
        all(disks.arrivals[machine.folder.name, task.id, content] for content in disks.wishes[task.id].files.values())
        for machine in cluster.machines.values()
        if _is_target(task, machine) or machine.name in disks.wishes[task.id].moved_to
    )


def when_settled(cluster: Cluster) -> Iterator[str]:
    """Yield what is wrong with a cluster that has nothing left to do."""
    disks, folders = cluster.disks, _reachable(cluster)
    for folder in disks.folders:
        disks.compare(folder)
    for folder in folders.values():
        for path, file in folder.files.items():
            if file.task and disks.wishes[file.task].is_deleted and not file.may_stay:
                yield f"a file of a deleted task is left: {folder.name}/{path} of {file.task}"
    for task in cluster.truth.tasks.values():
        yield from (f"{problem}: {task}" for problem in _unfinished(cluster, task, folders))
    for machine in cluster.machines.values():
        for staged in machine.folder.root.glob(f"**/{STAGING}/{machine.id}/**/*") if machine.node else ():
            waiting = (task for task in cluster.truth.tasks.values() if task.id in staged.parts)
            if staged.is_file() and not any(
                task.result is None or any(one.job for one in task.copies) for task in waiting
            ):
                yield f"a staged file is left: {staged}"


def when_verified(cluster: Cluster) -> Iterator[str]:
    """Yield the differences between the disks and the table, after all copies were verified."""
    for task in cluster.truth.tasks.values():
        wish, folders = cluster.disks.wishes[task.id], _reachable(cluster)
        is_stored = any(copy.state is CopyState.STORED and copy.folder in folders for copy in task.copies)
        for marker, folder in folders.items() if task.result else ():
            copy = task.copy_in(marker)
            listed = [file.path for file in task.files_in(copy)] if copy and copy.state is not CopyState.WANTED else []
            own = {path: file for path, file in folder.files.items() if file.task == task.id}
            is_intact = [path in own and own[path].content for path in listed] == list(wish.files.values())
            # A file that the user has put back stays missing if another task has taken its path in the meantime.
            has_lost_path = is_intact and any(folder.last_owners[path] != task.id for path in listed)
            has_equal_files = not is_intact and _has_content(task, wish, folder, listed)
            if copy and is_intact != (copy.state is CopyState.STORED) and not (has_lost_path or has_equal_files):
                yield f"the copy in {folder.name} is not {copy.state}: {task}"
            # Files of an attempt that has lost stay until there is proof.
            if is_stored and (unlisted := [path for path in own if path not in listed and not own[path].may_stay]):
                yield f"files in {folder.name} are not listed: {unlisted} of {task}"


def _unfinished(cluster: Cluster, task: Task, folders: dict[str, Folder]) -> Iterator[str]:
    wish = cluster.disks.wishes[task.id]
    for copy in task.copies:
        folder = folders.get(copy.folder)
        if folder and copy.state is not CopyState.WANTED and not cluster.disks.is_touched(folder, task.id):
            is_intact = copy.state is CopyState.STORED and cluster.disks.had_all(folder, task.id, 0)
            if not (is_intact or copy.is_temporary):  # a crash may have interrupted its deletion
                yield f"the untouched copy in {folder.name} is not intact"
        if folder and copy.state is CopyState.STORED and copy.error and not copy.job:
            yield f"an old error is left in {folder.name}"
    stored = [copy for copy in task.copies if copy.state is CopyState.STORED and copy.folder in folders]
    intact = [copy for copy in stored if folders[copy.folder].has_all(task.id, wish)]
    if task.state is TaskState.DELIVERING and not any(one.is_lost for one in cluster.machines.values()):
        yield "a delivery does not end"
    if not intact or task.state is TaskState.CANCELED:
        return
    if task.delivery_due and any(one.node and _is_target(task, one) for one in cluster.machines.values()):
        yield "a delivery does not end"
    if any(
        (copy.job or copy.verify or copy.state is CopyState.DROPPING) and copy.folder in folders for copy in task.copies
    ):
        yield "a job does not end"
    wanted = len(folders) if task.spec.copies == "all" else int(task.spec.copies or 1)
    # A delivery may wait for a lost machine, and the temporary copies then wait with it.
    awaits_target = task.state is TaskState.DELIVERING and task.delivery_due
    is_under_way = awaits_target or any(copy.job for copy in task.copies)
    if sum(copy.is_keeper for copy in intact) >= wanted and not is_under_way:
        left = (copy for copy in intact if copy.is_temporary)
        yield from (f"the temporary copy in {folders[copy.folder].name} is left" for copy in left)
    emptied = {
        key for key, one in folders.items() if one in wish.removed_from or cluster.disks.is_touched(one, task.id)
    }
    left_out = emptied & {copy.folder for copy in task.copies if copy.left_out}
    usable = [
        copy
        for copy in stored
        if copy in intact or _has_content(task, wish, folders[copy.folder], [file.path for file in task.files_in(copy)])
    ]
    if len(usable) < min(len(folders) - len(left_out), wanted):
        yield "copies are lacking"


def _has_content(task: Task, wish: Wish, folder: Folder, paths: list[str]) -> bool:
    """Return whether these paths hold the task's content. The user may have put back an equal file of another task."""
    found = [folder.files.get(path) for path in paths]
    contents = [file and (file.task == task.id or file.may_stay) and file.content for file in found]
    return contents == list(wish.files.values())


def _is_target(task: Task, machine: Machine) -> bool:
    target = task.spec.deliver_to
    is_its_id = (target or "").startswith(machine.id[:7])  # The ids of a machine differ only in their number.
    tags = (f"{key}={value}" for key, value in machine.tags.items())
    return is_its_id or target in (None, "all", machine.name, *tags)


def _reachable(cluster: Cluster) -> dict[str, Folder]:
    """Return the folders of the running nodes by their markers."""
    return {one.node.storage.files.folder: one.folder for one in cluster.machines.values() if one.node}
