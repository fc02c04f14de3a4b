"""Compare what tasks ask for, and find those that a new task would repeat."""

from collections.abc import Iterable
from itertools import islice

from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.task_spec import Document, TaskSpec
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.state.file_locations import copies_with_files, folders_of, short_hash

MAX_SOURCES = 8
"""How many tasks with the same link are searched for a file to copy. There is a limit because thousands may exist."""

_SPEED_OPTIONS = {"split", "max-connection-per-server", "min-split-size", "max-download-limit", "lowest-speed-limit"}
"""The options of aria2 that affect only the speed of a download, and not what the server sends."""


def blocking_duplicates(state: ClusterState, spec: TaskSpec) -> list[Task]:
    """Return up to `MAX_SOURCES` tasks that make a new one a duplicate. Those with its path and checksum come first."""
    found = (
        other
        for other in state.duplicates_of(spec)
        if other.state is not TaskState.COMPLETED or _is_where_wanted(state, other, spec)
    )
    return sorted(
        islice(found, MAX_SOURCES),
        key=lambda other: (other.spec.path != spec.path, other.spec.checksum != spec.checksum),
    )


def _is_where_wanted(state: ClusterState, task: Task, spec: TaskSpec) -> bool:
    """Return whether the finished `task` has its files on a node where the new `spec` wants them."""
    folders = folders_of(state.members)
    holders = [member for copy in copies_with_files(task, folders) for member in folders[copy.folder].members]
    if (spec.node, spec.tags, spec.deliver_to) == (task.spec.node, task.spec.tags, task.spec.deliver_to):
        # The new task names the same nodes as the old one, so it is a duplicate even if the files have moved since.
        return bool(holders)
    if spec.deliver_to:
        return bool(targets(spec.deliver_to, holders))
    return any(member.may_run(spec.node, spec.tags.items()) for member in holders)


def request_of(spec: TaskSpec) -> object:
    """Return the parts of a spec that can influence what the server sends, as a value to compare with another spec's."""
    return spec.urls, spec.headers, {name: value for name, value in spec.options.items() if name not in _SPEED_OPTIONS}


def files_hash(spec: TaskSpec) -> int:
    """Return a hash, never 0, of the fields of a spec that say which files the task must produce, and under which paths."""
    selection = spec.group.listing.pages if spec.group else tuple(map(spec.options.get, ("select-file", "index-out")))
    return short_hash((spec.checksum, spec.dir, spec.out, *selection)) + 1


def has_other_trackers(task: Task, new: Document | None) -> bool:
    """Return whether `new` is another file for the task's private torrent. Such files differ in their trackers."""
    old = task.torrent
    if old is None or new is None or not (old.has_secrets and new.has_secrets):
        return False
    return old.info_hash == new.info_hash and old.digest != new.digest


def outdated_task(
    state: ClusterState, new: Document, completed: Iterable[Task] = (), *, force: bool = False
) -> Task | None:
    """Return the task whose trackers `new` replaces: one that is unfinished, seeds, or is among `completed`.

    A file from another site is no new passkey, and the first site may still expect seeding. So that takes `force`.
    """
    active = (state.tasks[task_id] for task_id in sorted(state.torrents.get(new.info_hash, ())))
    for task in (*active, *completed):
        if task.result and not (task.seeding or copies_with_files(task, folders_of(state.members))):
            continue  # The user wants to download the lost files again.
        if not (force or (task.torrent and set(task.torrent.tracker_hosts) & set(new.tracker_hosts))):
            continue
        # A stranger's task may have a proxy that would read the passkey.
        if has_other_trackers(task, new) and not (state.lock and trust.is_unowned(task, state.members)):
            return task
    return None
