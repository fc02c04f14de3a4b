"""Apply the commands that lock or unlock the cluster, and undo what strangers may have left in it."""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import (
    sensitive_values,
    with_defaults_for,
)
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import message
from ariacluster_node.peers.access import Invitation, Lock
from ariacluster_node.state import merge_rules, trust
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.commands import (
    Invite,
    Outcome,
    Refusal,
    SetLock,
    UpdateSettings,
)
from ariacluster_node.state.file_locations import short_hash
from ariacluster_node.state.handlers import server_key_handlers
from ariacluster_node.state.handlers.settings_handlers import update_settings

MAX_INVITATIONS = 100
"""The most invitations that are remembered. Used and expired ones are among them, so that a refusal can give its reason."""

_ENDED = (TaskState.COMPLETED, TaskState.CANCELED)

ACCESS_CHANGED = Refusal("conflict", "refused.access_changed")


def unowned_settings(state: ClusterState) -> list[str]:
    """Return the names of the sensitive settings that a stranger may have set.

    A stranger can add a node to an open cluster, and is an owner on that node. So a setting is no longer trusted once the node
    at which it was set has been removed.
    """
    return [name for name in sensitive_values(state.settings) if state.setting_owners.get(name) not in state.members]


def review_hash(state: ClusterState) -> int:
    """Return a hash of the sensitive settings that will stay when the cluster is locked.

    The settings that locking resets are left out, because a stranger could otherwise prevent the lock by changing them all the
    time.
    """
    return short_hash(sensitive_values(with_defaults_for(state.settings, unowned_settings(state))))


def risky_downloads(state: ClusterState) -> list[Task]:
    """Return the unfinished tasks that may be a stranger's and could do harm (`is_risky`). Locking pauses or restricts them."""
    # Failed tasks are included. They are few, and a user who retries one with a login would send it to the stranger's proxy.
    unfinished = (task_state for task_state in TaskState if task_state not in _ENDED)
    tasks = (state.tasks[task_id] for task_state in unfinished for task_id in state.by_state[task_state].values())
    return [task for task in tasks if trust.is_risky(task) and trust.needs_review(task, state.members)]


def review_restarts(state: ClusterState, changes: Iterable[Change], at: int) -> None:
    """In a locked cluster, check the completed or canceled tasks that these changes have restarted, and pause the risky ones.

    Locking checks only the unfinished tasks, because there may be very many finished ones, and few of them ever run again.
    """
    if not state.lock:
        return
    for before, after in changes:
        if before is None or before.state not in _ENDED or after is None or after.state in _ENDED:
            continue
        task = state.tasks.get(after.id)
        if task is None or not trust.needs_review(task, state.members):
            continue
        # Only the spec from before the restart is judged. Changes in the restarting request come from a trusted user.
        if trust.is_risky(before):
            state.put(_made_harmless(state, task, at))
        else:
            state.put(trust.as_reviewed(task))


def is_only_delivered(task: Task) -> bool:
    """Return whether a single download already has its file, so that at most its delivery is left.

    Such a task is not paused for a review: resuming would download the file again, and its link may have expired.
    """
    return task.result is not None and not task.is_group


def _made_harmless(state: ClusterState, task: Task, at: int) -> Task:
    """Return a risky task paused. If only its delivery is left, return it without the right to overwrite files instead."""
    if is_only_delivered(task):
        return msgspec.structs.replace(task, spec=merge_rules.without_replacing(task.spec))
    return merge_rules.paused_for_review(state, task, at)


def _set_lock(state: ClusterState, command: SetLock, at: int) -> Outcome:
    if command.expected_version != state.access_version:
        return ACCESS_CHANGED
    if command.lock is None and (names := sorted(node.name for node in state.members.values() if node.has_password)):
        return Refusal("conflict", message("auth.has_password", nodes=names))
    if command.expected_review is not None:
        if command.expected_review != review_hash(state):
            return Refusal("conflict", "auth.plan_changed")
        update_settings(state, UpdateSettings(with_defaults_for(state.settings, unowned_settings(state))), at)
        server_key_handlers.forget_unowned(state)
        for task in risky_downloads(state):
            state.put(_made_harmless(state, task, at))
    # Unlocking deletes the Hugging Face token and the logins, because anybody can join an open cluster and decrypt them.
    if command.lock is None:
        update_settings(state, UpdateSettings(msgspec.structs.replace(state.settings, hf_token="", logins={})), at)
    _note_lock_change(state, state.lock, command.lock)
    has_same_password = state.lock and command.lock and state.lock.password_hash == command.lock.password_hash
    if not has_same_password:
        state.invitations = {key: Invitation(0, invitation.used) for key, invitation in state.invitations.items()}
    state.lock = command.lock
    state.access_version += 1
    return None


def _note_lock_change(state: ClusterState, old: Lock | None, new: Lock | None) -> None:
    """Add the events for a change of the lock: locked, unlocked, a new password, or created and revoked tokens."""
    if old and new and old.signing_key == new.signing_key:
        if old.password_hash != new.password_hash:
            state.note(Kind.PASSWORD_CHANGED)
        for name in sorted(token.name for token in set(old.tokens) - set(new.tokens)):
            state.note(Kind.TOKEN_REVOKED, detail=name)
        for name in sorted(token.name for token in set(new.tokens) - set(old.tokens)):
            state.note(Kind.TOKEN_CREATED, detail=name)
    elif old or new:
        state.note(Kind.CLUSTER_LOCKED if new else Kind.CLUSTER_UNLOCKED)


def _invite(state: ClusterState, command: Invite, _at: int) -> Outcome:
    invitations = [*state.invitations.items(), (command.key, Invitation(command.expires_at))]
    state.invitations = dict(invitations[-MAX_INVITATIONS:])
    return None


HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    SetLock: _set_lock,
    Invite: _invite,
}
