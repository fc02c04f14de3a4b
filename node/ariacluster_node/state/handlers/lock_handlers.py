"""Apply the commands that change the cluster's lock and its invitations."""

from collections.abc import Callable, Iterable
from typing import Any

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import TaskState
from ariacluster_node.peers.access import Invitation, Lock
from ariacluster_node.state import merge_rules, trust
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.commands import (
    Invite,
    Outcome,
    Refusal,
    SetLock,
)

MAX_INVITATIONS = 100
"""The most invitations that are remembered. Used and expired ones are among them, so that a refusal can give its reason."""

_ENDED = (TaskState.COMPLETED, TaskState.CANCELED)

ACCESS_CHANGED = Refusal("conflict", "refused.access_changed")


def review_restarts(state: ClusterState, changes: Iterable[Change], at: int) -> None:
    """Check the completed or canceled tasks that these changes have restarted, and pause the risky ones.

    Only tasks that were added or changed without a valid credential are checked; see `trust.py`.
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
            state.put(merge_rules.made_harmless(state, task, at))
        else:
            state.put(trust.as_reviewed(task))


def _set_lock(state: ClusterState, command: SetLock, _at: int) -> Outcome:
    if command.expected_version != state.access_version:
        return ACCESS_CHANGED
    _note_lock_change(state, state.lock, command.lock)
    has_same_password = state.lock and command.lock and state.lock.password_hash == command.lock.password_hash
    if not has_same_password:
        state.invitations = {key: Invitation(0, invitation.used) for key, invitation in state.invitations.items()}
    state.lock = command.lock
    state.access_version += 1
    return None


def _note_lock_change(state: ClusterState, old: Lock | None, new: Lock | None) -> None:
    """Add the events for a change of the lock: new keys, a new password, or created and revoked tokens."""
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
