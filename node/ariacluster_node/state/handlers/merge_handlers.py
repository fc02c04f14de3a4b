"""Apply the commands that import another cluster, or merge this cluster into another."""

from collections.abc import Callable
from typing import Any

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import needs_owner, sensitive_values, with_defaults_for
from ariacluster.messages import message
from ariacluster_node.state import merge_rules
from ariacluster_node.state.cluster_state import ClusterState, message_about
from ariacluster_node.state.commands import (
    ImportCluster,
    ImportHistory,
    ImportMember,
    ImportRemovals,
    ImportRemovedMember,
    ImportTask,
    ImportUsage,
    MergeInto,
    Outcome,
    RecordMerge,
    Refusal,
    UpdateSettings,
)
from ariacluster_node.state.handlers.lock_handlers import ACCESS_CHANGED
from ariacluster_node.state.handlers.member_handlers import add_aliases
from ariacluster_node.state.handlers.settings_handlers import update_settings
from ariacluster_node.state.queries.admission import LOCKED
from ariacluster_node.state.traffic_usage import merge_usage


def _import_member(state: ClusterState, command: ImportMember, at: int) -> Outcome:
    member, known = command.member, state.members.get(command.member.id)
    if member.id in state.removed_members and command.source in state.merged_clusters:
        return None  # A node that joins the recovered cluster late must not bring back a member that was removed since.
    if known is None:
        if state.lock and (not command.recovers or command.source in state.merged_clusters):
            return LOCKED
        state.put_member(msgspec.structs.replace(member, joined_at=at))
    elif command.source not in state.merged_clusters and (known.limits, known.drain_until) == (NodeLimits(), None):
        state.put_member(msgspec.structs.replace(known, limits=member.limits, drain_until=member.drain_until))
    if known and command.source not in state.merged_clusters:
        add_aliases(state, known.id, member.references)  # A backup may have been restored under another node name.
    return None


def _import_removed_member(state: ClusterState, command: ImportRemovedMember, _at: int) -> Outcome:
    if command.removed.id not in state.members and command.removed.id not in state.removed_members:
        state.put_removed_member(command.removed)
    return None


def _import_cluster(state: ClusterState, command: ImportCluster, at: int) -> Outcome:
    if command.cluster in state.merged_clusters:
        return None
    state.merged_clusters = state.merged_clusters | {command.cluster: False}
    # Logins come only from the past of this same cluster, and only while it is locked.
    if command.last_event is None or not state.lock:
        command = msgspec.structs.replace(command, settings=msgspec.structs.replace(command.settings, logins={}))
    if command.last_event is None:
        # The other cluster may be a stranger's, so it may bring only the settings that a stranger could change here.
        refused = [name for name in sensitive_values(command.settings) if state.lock or needs_owner(name)]
        settings = merge_rules.combine_settings(state.settings, with_defaults_for(command.settings, refused))
        state.note(Kind.CLUSTER_IMPORTED, detail=command.cluster)
        return update_settings(state, UpdateSettings(settings), at)
    state.history = state.history.shifted(max(0, min(command.last_event, 2**52 - state.history.seq)))
    own = sensitive_values(state.settings)
    state.settings = merge_rules.combine_settings(state.settings, command.settings)
    imported = sensitive_values(state.settings).keys() - own.keys()
    owners = {name: node for name, node in command.setting_owners.items() if name in imported}
    state.setting_owners = state.setting_owners | owners
    state.notified = dict.fromkeys(state.settings.notify_targets, state.history.seq)
    state.note(Kind.CLUSTER_RECOVERED, detail=command.cluster)
    return None


def _import_history(state: ClusterState, command: ImportHistory, _at: int) -> Outcome:
    state.history = state.history.with_earlier(command.entries)
    return None


def _import_usage(state: ClusterState, command: ImportUsage, _at: int) -> Outcome:
    state.usage = merge_usage(state.usage, command.usage)
    return None


def _import_task(state: ClusterState, command: ImportTask, _at: int) -> Outcome:
    if command.imported.id in state.removed_ids:
        return Refusal("task_removed", message("refused.import_removed", id=command.imported.id))
    if not merge_rules.has_valid_counters(command.imported):
        return Refusal("invalid_input", message("refused.counters", id=command.imported.id))
    known, task = state.tasks.get(command.imported.id), command.imported
    if command.replaces is not None and command.replaces != merge_rules.task_hash(known):
        return Refusal("conflict", message_about(task, "refused.edited"))
    # The other cluster's clock may have been ahead. `check_deadlines` then notices that, and corrects the deadlines.
    state.latest_at = max(state.latest_at, task.updated_at)
    if known is None:
        state.put(msgspec.structs.replace(task, seq=state.next_seq))
        state.next_seq += 1
        return None
    if command.replaces is None:
        task = merge_rules.resolve_conflict(known, task)
    if (merged := msgspec.structs.replace(task, seq=known.seq)) != known:
        state.put(merged)
    return None


def _import_removals(state: ClusterState, command: ImportRemovals, _at: int) -> Outcome:
    with_data = set(command.with_data)
    for task_id in command.tasks:
        if (task := state.tasks.get(task_id)) is not None:
            state.drop(task, with_data=task_id in with_data)
        else:
            state.note_removed(task_id, task_id in with_data)
    return None


def _record_merge(state: ClusterState, command: RecordMerge, _at: int) -> Outcome:
    state.merged_clusters = state.merged_clusters | {
        command.cluster: command.complete or state.merged_clusters.get(command.cluster, False)
    }
    return None


def _merge_into(state: ClusterState, command: MergeInto, _at: int) -> Outcome:
    if command.expected_version not in (None, state.access_version):
        return ACCESS_CHANGED
    state.successor = command.membership
    state.note(Kind.CLUSTER_MERGED, detail=command.membership.cluster_id)
    return None


HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    ImportMember: _import_member,
    ImportRemovedMember: _import_removed_member,
    ImportCluster: _import_cluster,
    ImportHistory: _import_history,
    ImportUsage: _import_usage,
    ImportTask: _import_task,
    ImportRemovals: _import_removals,
    RecordMerge: _record_merge,
    MergeInto: _merge_into,
}
