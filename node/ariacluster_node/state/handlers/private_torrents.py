"""Give a task the trackers of a private torrent that is added again, which is how users get a new passkey."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from ariacluster.credential_detection import with_links
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Document
from ariacluster.messages import message
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Outcome
from ariacluster_node.state.file_locations import copies_with_files, folders_of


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


def replace_trackers(state: ClusterState, task: Task, new: Document, at: int) -> Outcome:
    """Replace the task's torrent by `new`, for which `has_other_trackers` holds. A running download restarts with its bytes."""
    changes: dict[str, Any] = {"linked_document": new}
    if old := task.spec.document:
        # The servers in an uploaded torrent get the task's secret headers and logins, and these may be other servers.
        spec = with_links(task.spec, task.spec.urls, drops_secrets=True)
        changes = {"spec": replace(spec, document=replace(new, size=old.size))}
    if task.assigned_to is not None:
        return state.transition(task, "edit", at, reason="", **changes)
    state.put(replace(task, updated_at=at, **changes))
    return None


def hand_over_trackers(state: ClusterState, before: Task | None, task: Task, at: int) -> str:
    """If the task has just got another task's private torrent with new trackers, give these to the other task.

    Return the message that says so; otherwise an empty string.
    """
    if task.torrent is None or (before and before.torrent):
        return ""
    if (other := outdated_task(state, task.torrent)) is None:
        return ""
    replace_trackers(state, other, task.torrent, at)
    state.note(Kind.TASK_EDITED, detail="document", task=other)
    return message("tracker.replaced", id=other.id)
