"""Handlers of the commands about finished files, and what other commands do to them. See `task_commands`."""

from collections.abc import Callable
from itertools import islice
from typing import Any

import msgspec

from ariacluster.domain.task import NO_DATA, CopyOf, Location, Task, TaskSpec, TaskState, name_of
from ariacluster.domain.task_validation import is_document
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import INACTIVE, ClusterState
from ariacluster_node.state.commands import DropLocation, FilesDeleted, Outcome, Refusal, Remove, RevokeLinks, UseOrigin
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.state.file_locations import holders_of, locations_of, sources_of, with_locations

MAX_SOURCES = 8
"""Tasks with the same link that are considered as a source. There may be thousands."""


def original_of(state: ClusterState, copy_of: CopyOf, node: str) -> Task | Refusal:
    """Return the task that a new task copies to `node`, or the reason why that copy is useless."""
    original = state.find(copy_of.task)
    if isinstance(original, Refusal):
        return original
    if (target := state.members.get(node)) is None:
        return Refusal("not_found", message("refused.no_node", node=node))
    if target.witness:
        return Refusal("conflict", message("file_error.witness", node=target.name))
    if not (sources := sources_of(original, state.members)):
        return Refusal("conflict", "file_error.node_removed")
    if target in sources:
        return Refusal("conflict", message("file_error.same_node", node=target.name))
    for other in state.copies_of(original.id):
        if other.spec.node == node and other.state not in INACTIVE:
            return Refusal("conflict", message("file_error.copied", id=other.id, node=target.name, state=other.state))
    return original


def source_for(state: ClusterState, spec: TaskSpec, *, reject_duplicate: bool) -> str | Refusal:
    """Return the id of a completed task whose file a new task can copy if the origin confirms it; empty if there is none.

    With `reject_duplicate`, refuse the new task unless it asks for other nodes than those that have the file.
    """
    if reject_duplicate:
        for other in state.duplicates_of(spec):
            if other.state is not TaskState.COMPLETED or _is_where_wanted(state, other, spec):
                return Refusal("duplicate", message("refused.duplicate", id=other.id, state=other.state), other.id)
    for other in islice(state.duplicates_of(spec, newest_first=True), MAX_SOURCES):
        is_one_file = other.result is not None and other.result.file_count == 1
        if is_one_file and other.validator and holders_of(other, state.members):
            return "" if any(map(is_document, spec.urls)) else other.id
    return ""


def _is_where_wanted(state: ClusterState, task: Task, spec: TaskSpec) -> bool:
    holders = sources_of(task, state.members)
    if (spec.node, spec.tags, spec.deliver_to) == (task.spec.node, task.spec.tags, task.spec.deliver_to):
        return bool(holders)  # the same request, wherever its files have moved since
    if spec.deliver_to:
        return bool(targets(spec.deliver_to, holders))
    return any(member.may_run(spec.node, spec.tags.items()) for member in holders)


def add_location(state: ClusterState, task_id: str) -> Outcome:
    """If this completed task is a copy, turn it into a location of its original."""
    copy = state.tasks[task_id]
    original = state.tasks.get(copy.spec.copy_of.task) if copy.spec.copy_of else None
    if copy.spec.copy_of is None or original is None or copy.node is None:
        return None
    known = locations_of(original)
    if _totals(copy) != _totals(original) or not known or any(place.node == copy.node for place in known):
        state.drop(copy, delete_files_on=copy.node)
        return None
    state.drop(copy)
    original = with_locations(original, (*known, Location(copy.node, copy.id, name_of(copy))))
    if copy.spec.copy_of.move:
        # With `deliver_to` still set, the leader would copy the files back to the node that they left.
        spec = msgspec.structs.replace(original.spec, deliver_to=None)
        original = _without(state, msgspec.structs.replace(original, spec=spec), known[0], delete=True)
    state.put(original)
    return None


def without_files(state: ClusterState, task: Task) -> Task:
    """Return a completed task as it downloads its files again: on any node, if it was pinned to one that is gone."""
    can_run = any(member.may_run(task.spec.node, ()) for member in state.members.values())
    spec = task.spec if can_run else msgspec.structs.replace(task.spec, node=None)
    return msgspec.structs.replace(task, spec=spec, result=None, locations=(), delete_on="", source="", validator="")


def _totals(task: Task) -> tuple[int, int] | None:
    return (task.result.total_bytes, task.result.file_count) if task.result else None


def _drop_location(state: ClusterState, task: Task, command: DropLocation, _at: int) -> Outcome:
    known = locations_of(task)
    if (location := next((place for place in known if place.key == command.key), None)) is None:
        return None
    if not any(place != location and place.node in state.members for place in known):
        return Refusal("conflict", message("file_error.last_copy", name=name_of(task)))
    state.put(_without(state, task, location, delete=command.delete))
    return None


def _without(state: ClusterState, task: Task, location: Location, *, delete: bool) -> Task:
    """Return the task without this location. `delete`: its node has to delete the files."""
    task = with_locations(task, [place for place in locations_of(task) if place != location])
    if delete and location.key == task.id:
        return msgspec.structs.replace(task, delete_on=location.node)
    if delete:
        state.note_removed(location.key, location.node)
    return task


def _remove(state: ClusterState, task: Task, command: Remove, _at: int) -> Outcome:
    for copy in state.copies_of(task.id):
        state.drop(copy, delete_files_on=copy.node or "")
    deletions = {task.id: task.delete_on}
    if command.data or task.spec.copy_of is not None:  # a copy may be published, but not reported yet
        deletions |= {place.key: place.node for place in task.locations} or {task.id: task.node or ""}
    state.drop(task, delete_files_on=deletions.pop(task.id))
    for key, node in deletions.items():
        state.note_removed(key, node)
    return None


def files_deleted(state: ClusterState, command: FilesDeleted, _at: int) -> Outcome:
    if (task := state.tasks.get(command.task)) is not None and task.delete_on:
        state.put(msgspec.structs.replace(task, delete_on=""))
    state.note_files_deleted(command.task)
    return None


def _use_origin(state: ClusterState, task: Task, command: UseOrigin, at: int) -> Outcome:
    return state.transition(task, "release", at, reason=command.message, source="", **NO_DATA, size=0, validator="")


def _revoke_links(state: ClusterState, task: Task, _command: RevokeLinks, _at: int) -> Outcome:
    state.put(msgspec.structs.replace(task, link_revision=task.link_revision + 1))
    return None


HANDLERS: dict[type, Callable[[ClusterState, Task, Any, int], Outcome]] = {
    Remove: _remove,
    DropLocation: _drop_location,
    UseOrigin: _use_origin,
    RevokeLinks: _revoke_links,
}
