"""Apply the commands that remember or replace the keys of SFTP servers."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import AcceptServerKeys, LearnServerKeys, Outcome, Refusal
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.handlers.task_handlers import without_sync_problem
from ariacluster_node.state.queries.server_keys import MAX_FINGERPRINTS, MAX_SERVERS, has_room, is_unowned

SAME_CHANGE_MS = 7 * 24 * 3600 * 1000
"""The time for accepting the next key of one change. It may show only at the next sync, and then wait for the user."""


def _learn(state: ClusterState, command: LearnServerKeys, _at: int) -> Outcome:
    new, known = command.keys, state.server_keys.get(command.server)
    if state.lock and is_unowned(state, new):
        return None  # They were learned before the cluster was locked.
    if known is None:
        # Imported keys may have been accepted by an owner, so they may use all the room.
        is_wanted = len(state.server_keys) < MAX_SERVERS if command.is_imported else has_room(state, new)
    else:
        is_same = not set(new.fingerprints[:1]).isdisjoint(known.fingerprints)
        is_wanted = (is_same or command.is_imported) and is_unowned(state, known) and not is_unowned(state, new)
    if is_wanted:
        state.server_keys = state.server_keys | {command.server: new}
    return None


def _is_same_change(known: ServerKeys, key_type: str, at: int) -> bool:
    """Return whether a key of this type belongs to the known ones, because they have just been accepted.

    SSH clients prefer different types, so one change can need several acceptances. A server has only one key of each type,
    so a second one means another change, or corrects a mistake.
    """
    is_recent = bool(known.accepted_types) and at - known.accepted_at < SAME_CHANGE_MS
    return is_recent and key_type not in known.accepted_types and len(known.fingerprints) < MAX_FINGERPRINTS


def _accept(state: ClusterState, command: AcceptServerKeys, at: int) -> Outcome:
    if command.server not in state.server_keys and len(state.server_keys) >= MAX_SERVERS:
        return Refusal("conflict", message("server_key.too_many", most=MAX_SERVERS))
    keys = ServerKeys(command.keys.fingerprints) if state.lock else command.keys
    if command.key_type:
        keys = replace(keys, accepted_types=(command.key_type,), accepted_at=at)
        known = state.server_keys.get(command.server)
        if known and not is_unowned(state, known) and _is_same_change(known, command.key_type, at):
            types = keys.accepted_types + known.accepted_types
            keys = replace(keys, fingerprints=keys.fingerprints + known.fingerprints, accepted_types=types)
    state.server_keys = state.server_keys | {command.server: keys}
    for group in filter(None, map(state.tasks.get, command.syncs)):
        state.put(without_sync_problem(group))
    return None


HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    LearnServerKeys: _learn,
    AcceptServerKeys: _accept,
}
