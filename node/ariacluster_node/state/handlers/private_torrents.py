"""Give a task the trackers of a private torrent that is added again, which is how users get a new passkey."""

from typing import Any

from msgspec.structs import replace

from ariacluster.credential_detection import with_links
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Document
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Outcome
from ariacluster_node.state.queries.same_files import outdated_task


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
