"""The events that commands about tasks add to the history."""

from collections.abc import Mapping

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member
from ariacluster.domain.task import ASSIGNED, Task, TaskState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Edit,
    Fail,
    FinishDelivery,
    ImportTask,
    Move,
    Pause,
    RecordDocument,
    Release,
    Relink,
    ReportCopy,
    Resume,
    Retry,
    Start,
    Submit,
    Sync,
    UseOrigin,
    UseSpare,
    Withdraw,
)
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.history import Note
from ariacluster_node.state.retry import connection_failure

KIND_BY_COMMAND: dict[type, Kind] = {
    Submit: Kind.TASK_SUBMITTED,
    Assign: Kind.TASK_ASSIGNED,
    Move: Kind.TASK_MOVED,
    Pause: Kind.TASK_PAUSED,
    Resume: Kind.TASK_RESUMED,
    Retry: Kind.TASK_RETRIED,
    Sync: Kind.TASK_RETRIED,
    Relink: Kind.TASK_RELINKED,
    Edit: Kind.TASK_EDITED,
    Cancel: Kind.TASK_CANCELED,
    UseSpare: Kind.TASK_RELEASED,
    Withdraw: Kind.TASK_RELEASED,
    UseOrigin: Kind.TASK_RELEASED,
}
"""Commands that always cause the same kind of event."""

KIND_BY_STATE = {
    TaskState.COMPLETED: Kind.TASK_COMPLETED,
    TaskState.FAILED: Kind.TASK_FAILED,
    TaskState.CANCELED: Kind.TASK_CANCELED,
    TaskState.PAUSED: Kind.TASK_PAUSED,
}
"""The event for a task that a standalone node hands over, by the state that it has reached there."""

NODE_KINDS = frozenset(
    {
        Kind.TASK_ASSIGNED,
        Kind.TASK_STARTED,
        Kind.TASK_COMPLETED,
        Kind.TASK_ATTEMPT_FAILED,
        Kind.TASK_FAILED,
        Kind.TASK_LOST,
        Kind.TASK_RELEASED,
        Kind.TASK_MOVED,
    }
)
"""The kinds of task events whose history entries name the node."""


def kind_of(command: Command, before: Task | None, after: Task | None) -> Kind | None:
    """Return the kind of event for a command that has changed a task from `before` to `after`; None if it needs no entry."""
    if isinstance(command, ImportTask):
        return _kind_of_import(command, before, after)
    if after is None:
        return Kind.TASK_REMOVED
    if before and after.state is TaskState.COMPLETED and before.state is not TaskState.COMPLETED:
        return Kind.TASK_COMPLETED
    if isinstance(command, Cancel) and after.state is not TaskState.CANCELED:
        return None  # Only a copy or a move was canceled.
    if isinstance(command, Move) and after.result:
        return None  # Only the seeder has changed, which may happen to thousands of torrents whenever a machine sleeps.
    if isinstance(command, Assign | Move) and before and before.data_node and not after.data_node:
        return Kind.TASK_RESTARTED
    if isinstance(command, Withdraw) and command.discard:
        return Kind.TASK_ATTEMPT_FAILED  # The download loses its bytes, which is more than a step of the scheduler.
    return KIND_BY_COMMAND.get(type(command)) or _kind_by_outcome(command, before, after)


def _kind_of_import(command: ImportTask, before: Task | None, after: Task | None) -> Kind | None:
    if command.replaces is None or after is None or (before and before.state is after.state):
        return None
    return KIND_BY_STATE.get(after.state, None if before else Kind.TASK_SUBMITTED)


def _kind_by_outcome(command: Command, before: Task | None, after: Task) -> Kind | None:
    match command:
        case Start() if before is None or before.state is not after.state:
            return Kind.TASK_STARTED
        case RecordDocument() if after.state is TaskState.PAUSED:
            return Kind.TASK_PAUSED
        case Fail() | FinishDelivery() | Release() if after.state is TaskState.FAILED:
            return Kind.TASK_FAILED
        case ReportCopy() if before and after.state is TaskState.FAILED and before.state is not after.state:
            return Kind.TASK_FAILED
        case Fail():
            return Kind.TASK_ATTEMPT_FAILED
        case FinishDelivery() if after.result is None:
            return Kind.TASK_ATTEMPT_FAILED
        case Release(only_if_idle=True):
            return Kind.TASK_RELEASED
        case Release():
            return Kind.TASK_LOST
    return None


def _repeats_outage(kind: Kind, task: Task) -> bool:
    """Return whether the event comes only from retrying a server that is known to be unreachable.

    Such retries may go on for days, so they stay out of the history.
    """
    if (failure := connection_failure(task)) is None:
        return False
    if kind is Kind.TASK_ATTEMPT_FAILED:
        return failure.since < failure.at
    return kind in (Kind.TASK_ASSIGNED, Kind.TASK_RELEASED)


def note_of(command: Command, before: Task | None, after: Task | None, members: Mapping[str, Member]) -> Note | None:
    """Return the event that `command` caused, if any; see `kind_of`."""
    kind = kind_of(command, before, after)
    if kind is None:
        return None
    task = after or before
    assert task is not None
    if _repeats_outage(kind, task):
        return None
    # The Hugging Face mirror reruns its group for each requested file, which would flood the history. The program that has
    # asked for the file learns the outcome anyway.
    if task.is_for_hub_mirror and kind not in (Kind.TASK_SUBMITTED, Kind.TASK_REMOVED):
        return None
    if kind is Kind.TASK_EDITED and before and after:
        old, new = before.spec, after.spec
        changed = [name for name in new.__struct_fields__ if getattr(old, name) != getattr(new, name)]
        return Note(kind, task, detail=", ".join(changed) or "document")  # A linked torrent is not part of the spec.
    if kind is Kind.TASK_RESTARTED and before:
        successor = members.get(task.node or "")
        return Note(kind, task, node=before.data_node or "", detail=successor.name if successor else "")
    if kind not in NODE_KINDS:
        return Note(kind, task)
    if kind is Kind.TASK_COMPLETED and (receiver := _completing_receiver(before, task)):
        folder = folders_of(members).get(receiver)
        return Note(kind, task, node=folder.node_for(task).id if folder else "", detail=task.spec.deliver_to or "")
    return Note(kind, task, node=task.node or "", detail=_detail(task) if after else "")


def _completing_receiver(before: Task | None, task: Task) -> str:
    """Return the folder in which the files have arrived to complete the task; empty if they were downloaded there."""
    if before is None or before.state is not TaskState.DELIVERING or task.result is None:
        return ""
    awaited = {copy.folder for copy in before.copies if copy.job}
    arrived = [copy.folder for copy in task.copies if copy.is_keeper and not copy.job]
    receiver = min(arrived, key=lambda folder: folder not in awaited, default="")
    return "" if receiver == task.result.folder else receiver


def _detail(task: Task) -> str:
    return task.reason if task.state in ASSIGNED or task.state in (TaskState.PENDING, TaskState.FAILED) else ""
