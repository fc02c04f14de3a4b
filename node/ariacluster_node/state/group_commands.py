"""Handlers of the commands about groups, and the rule by which a group's state follows from its files."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import Task, TaskState, spec_hash
from ariacluster.messages import message
from ariacluster_node.state import file_commands
from ariacluster_node.state.cluster_state import ClusterState, GroupFiles
from ariacluster_node.state.commands import (
    AbandonGroup,
    CloseGroup,
    ConfirmGroup,
    Edit,
    OpenGroup,
    Outcome,
    RecordShare,
    Refusal,
    Remove,
    RevokeLinks,
    Submit,
)
from ariacluster_node.state.file_locations import folders_of, required_folders
from ariacluster_node.state.task_events import KIND_BY_STATE

INTERRUPTED = "group.interrupted"
"""The reason of a group that was left open."""

CHANGED = Refusal("conflict", "group.changed")

_KIND_BY_OLD_STATE = {
    TaskState.PAUSED: Kind.TASK_RESUMED,
    TaskState.FAILED: Kind.TASK_RETRIED,
    TaskState.CANCELED: Kind.TASK_RETRIED,
}


def refuse_submit(state: ClusterState, command: Submit) -> Outcome:
    """Refuse a group whose folder is taken, and a file unless its group is open and lacks it."""
    spec = command.spec
    if spec.group and (other := next((one for one in state.all_groups() if one.spec.path == spec.path), None)):
        return Refusal("duplicate", message("group.folder_taken", folder=spec.path, id=other.id), other.id)
    if not spec.parent:
        return None
    group = state.tasks.get(spec.parent)
    if spec.group or not (group and group.is_group) or group.expected_files or group.attempt != command.group_attempt:
        return CHANGED
    if spec.listed and (known := min(state.groups[group.id].by_path.get(spec.path, ()), default="")):
        return Refusal("duplicate", message("refused.duplicate", id=known, state=state.tasks[known].state), known)
    return None


def has_all_tasks(group: Task, files: GroupFiles) -> bool:
    """Return False while the group is open, or a merge has imported only some of its files."""
    return 0 < group.expected_files <= len(files.ids)


def awaits_confirmation(state: ClusterState, group: Task) -> bool:
    """Return whether all files of the group are completed, but the group is not."""
    files = state.groups.get(group.id) if group.is_group and group.state is TaskState.DELIVERING else None
    return files is not None and files.states[TaskState.COMPLETED] == len(files.ids)


def destinations_of(state: ClusterState, group: Task) -> list[str]:
    """Return the folders that must have all files of the group: its targets, or else the one that has the most."""
    folders, stored = folders_of(state.members), state.groups[group.id].stored
    best_first = sorted(folders, key=lambda folder: (folders[folder].is_lost, -stored.get(folder, 0)))
    return required_folders(group, folders) or best_first[:1]


def is_whole(state: ClusterState, group: Task) -> bool:
    """Return whether the destinations have all files of the group, as far as they have reported."""
    files = state.groups[group.id]
    return {files.stored.get(folder) for folder in destinations_of(state, group)} == {len(files.ids)}


def update_groups(state: ClusterState, at: int, *, with_events: bool) -> None:
    """Update the groups that the current proposal has touched."""
    removed_files: dict[str, int] = {}
    for before, after in state.changes:
        if (task := after or before) and (group_id := task.group_id):
            removed_files[group_id] = removed_files.get(group_id, 0) + (after is None)
    for group_id, removed in removed_files.items():
        if (group := state.tasks.get(group_id)) and group.is_group:
            _update(state, group, removed, at, with_events)
        elif (group or group_id in state.removed_ids) and group_id in state.groups:
            # A merge has brought files of a group that was removed. No list would show them.
            for task in [state.tasks[task_id] for task_id in state.groups[group_id].ids.values()]:
                state.put(replace(task, spec=replace(task.spec, parent="")))


def _update(state: ClusterState, group: Task, removed_files: int, at: int, with_events: bool) -> None:
    files = state.groups[group.id]
    if 0 < group.expected_files <= removed_files and not files.ids:
        state.drop(group)
        if with_events:
            state.note(Kind.TASK_REMOVED, task=group)
        return
    expected = group.expected_files and max(1, group.expected_files - removed_files)
    updated = replace(group, expected_files=expected, size=min(files.total_bytes, 2**62))
    if files.states[TaskState.COMPLETED] < len(files.ids):
        updated = replace(updated, is_confirmed=False)
    new_state, reason = _state_of(updated, files)
    if (updated := replace(updated, state=new_state, reason=reason)) != group:
        state.put(replace(updated, updated_at=at))
    if with_events and new_state is not group.state:
        _note_change(state, group.state, updated)


def _note_change(state: ClusterState, old_state: TaskState, group: Task) -> None:
    if group.state is TaskState.COMPLETED:
        folders = folders_of(state.members)
        node = next((folders[folder].keeper(group).id for folder in destinations_of(state, group)), "")
        state.note(Kind.TASK_COMPLETED, node, group.spec.deliver_to or "", task=group)
    elif group.state in KIND_BY_STATE:
        state.note(KIND_BY_STATE[group.state], detail=group.reason, task=group)
    elif old_state in _KIND_BY_OLD_STATE and group.expected_files:
        state.note(_KIND_BY_OLD_STATE[old_state], task=group)


def _state_of(group: Task, files: GroupFiles) -> tuple[TaskState, str]:
    """Return the state of a group, and the reason for it."""
    states, count = files.states, len(files.ids)
    if not has_all_tasks(group, files):
        return (TaskState.FAILED, INTERRUPTED) if group.reason == INTERRUPTED else (TaskState.PENDING, "group.open")
    if states[TaskState.DOWNLOADING] or states[TaskState.QUEUED]:
        return TaskState.DOWNLOADING, ""
    for unfinished in (TaskState.PENDING, TaskState.PAUSED, TaskState.DELIVERING):
        if states[unfinished]:
            return unfinished, ""
    if states[TaskState.CANCELED] > states[TaskState.FAILED]:
        return TaskState.CANCELED, ""
    if states[TaskState.FAILED]:
        return TaskState.FAILED, message("group.failed", failed=states[TaskState.FAILED], total=count)
    return TaskState.COMPLETED if group.is_confirmed else TaskState.DELIVERING, ""


def _open(state: ClusterState, group: Task, command: OpenGroup, at: int) -> Outcome:
    if command.attempt != group.attempt + 1:
        return CHANGED
    state.put(replace(group, attempt=command.attempt, expected_files=0, reason="", is_confirmed=False, updated_at=at))
    return None


def _close(state: ClusterState, group: Task, command: CloseGroup, at: int) -> Outcome:
    count = len(state.groups[group.id].ids)
    if command.attempt != group.attempt or count < command.min_files:
        return CHANGED
    state.put(replace(group, expected_files=count, updated_at=at))
    return None


def _confirm(state: ClusterState, group: Task, command: ConfirmGroup, _at: int) -> Outcome:
    if command.attempt != group.attempt or not (awaits_confirmation(state, group) and is_whole(state, group)):
        return CHANGED
    state.put(replace(group, is_confirmed=True))
    return None


def _abandon(state: ClusterState, group: Task, command: AbandonGroup, _at: int) -> Outcome:
    if command.attempt != group.attempt or has_all_tasks(group, state.groups[group.id]):
        return CHANGED
    state.put(replace(group, reason=INTERRUPTED))
    return None


def _edit(state: ClusterState, group: Task, command: Edit, at: int) -> Outcome:
    old, new = group.spec, command.spec
    if old == new:
        return None
    if spec_hash(old) != command.expected_hash or new.group is None or new.parent or new.path != old.path:
        return CHANGED
    is_confirmed = group.is_confirmed and new.deliver_to == old.deliver_to
    state.put(replace(group, spec=new, is_confirmed=is_confirmed, updated_at=at))
    return None


def _remove(state: ClusterState, group: Task, _command: Remove, _at: int) -> Outcome:
    if state.groups[group.id].ids:
        return CHANGED
    state.drop(group)
    return None


HANDLERS: dict[type, Callable[[ClusterState, Task, Any, int], Outcome]] = {
    OpenGroup: _open,
    CloseGroup: _close,
    ConfirmGroup: _confirm,
    AbandonGroup: _abandon,
    Edit: _edit,
    Remove: _remove,
    RecordShare: file_commands.HANDLERS[RecordShare],
    RevokeLinks: file_commands.HANDLERS[RevokeLinks],
}
"""All commands that apply to a group itself. One that changed all its files would block the event loop."""
