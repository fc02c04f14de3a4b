"""Apply the commands about members: admit, register, change and remove nodes."""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member, RemovedMember
from ariacluster.messages import message
from ariacluster_node.state import delivery_rules
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Admit,
    Drain,
    MarkLost,
    Outcome,
    Refusal,
    Register,
    ReleaseVote,
    SetFolder,
    SetNodeLimits,
    SetRemoving,
    Undrain,
    Unregister,
    UpdateSettings,
)
from ariacluster_node.state.handlers.settings_handlers import update_settings
from ariacluster_node.state.queries.admission import LOCKED, check_admission, duplicate_id, namesakes, successor_of


def _admit(state: ClusterState, command: Admit, at: int) -> Outcome:
    if refusal := check_admission(state, command, at):
        return refusal
    if key := command.invitation:
        state.invitations = state.invitations | {key: msgspec.structs.replace(state.invitations[key], used=True)}
        for companion in command.companions:
            state.put_member(state.members.get(companion.id) or msgspec.structs.replace(companion, joined_at=at))
    if command.member.id in state.members:
        return None
    # The new node must not vote before it has the log. It registers once it has caught up, which gives it its vote.
    state.put_member(msgspec.structs.replace(command.member, joined_at=at, joining=True, vote_released=True))
    _replace_members_at_same_address(state, command.member)
    state.note(Kind.NODE_JOINED, command.member.id)
    return None


def _set_removing(state: ClusterState, command: SetRemoving, _at: int) -> Outcome:
    return _update_member(state, command.node, None, removing=command.removing)


def _register(state: ClusterState, command: Register, at: int) -> Outcome:
    known = state.members.get(command.member.id)
    if known is None and state.lock:
        return LOCKED
    if known is not None and known.certificate != command.member.certificate:
        return duplicate_id(known.id)
    state.put_member(
        command.member.registered(known) if known else msgspec.structs.replace(command.member, joined_at=at)
    )
    _reclaim_aliases(state, command.member)
    if known is None:
        state.note(Kind.NODE_JOINED, command.member.id)
    elif known.vote_released and not (command.member.vote_released or known.lost_since or known.joining):
        state.note(Kind.NODE_BACK, command.member.id)
    return None


def _unregister(state: ClusterState, command: Unregister, at: int) -> Outcome:
    member = state.members.get(command.node)
    removed = RemovedMember.of(member, at) if member else state.removed_members.get(command.node)
    if removed is None or (member is None and command.deliver_to is None):
        return _no_such_node(state, command.node)
    if member and len(state.members) == 1:
        return Refusal("conflict", message("refused.only_node", node=member.name))
    removed = msgspec.structs.replace(removed, deliver_to=command.deliver_to)
    others = [other for other in state.members.values() if other.id != command.node]
    if command.deliver_to is not None and not delivery_rules.can_redirect(removed, others):
        return Refusal("invalid_input", message("file_error.no_target", node=command.deliver_to), field="deliver_to")
    if member:
        state.note(Kind.NODE_LEFT, command.node)
        if successor := successor_of(state, member):
            _replace_member(state, member, successor)
        state.drop_member(command.node)
    state.put_removed_member(removed)
    redirection = delivery_rules.Redirection(state.members.values(), [removed])
    settings = redirection.settings(state.settings)
    owners = dict.fromkeys(settings.changed_fields(state.settings), command.owner) if command.owner else {}
    return update_settings(state, UpdateSettings(settings, owners=owners), at)


def _replace_members_at_same_address(state: ClusterState, new: Member) -> None:
    """Let a new member take the place of older ones with the same name, address and port.

    It is the same machine, which has got a new id because its data folder was emptied.
    """
    for old in namesakes(state, new):
        if old.api_address == new.api_address:
            _replace_member(state, old, state.members[new.id])


def _reclaim_aliases(state: ClusterState, member: Member) -> None:
    """Remove a running member's name and id from all aliases, so that they refer to that member alone."""
    for other in state.members.values():
        kept = tuple(alias for alias in other.aliases if alias not in (member.id, member.name))
        state.put_member(msgspec.structs.replace(other, aliases=kept))


def add_aliases(state: ClusterState, node: str, aliases: Iterable[str]) -> None:
    """Add aliases to a member, except those that are the current name of any member."""
    taken = {member.name for member in state.members.values()}
    state.put_member(state.members[node].with_aliases(alias for alias in aliases if alias not in taken))


def _replace_member(state: ClusterState, old: Member, new: Member) -> None:
    """Let `new` take the place of `old`, so that tasks and settings that name `old` apply to `new`.

    If both have the same download folder, `new` also gets the partial downloads. Its worker moves their files.
    """
    add_aliases(state, new.id, (*old.aliases, old.id))
    if old.folder != new.folder:
        return
    for task in sorted((task for task in state.tasks.values() if task.data_node == old.id), key=lambda task: task.seq):
        node = new.id if task.assigned_to == old.id else task.node
        state.put(msgspec.structs.replace(task, node=node, data_node=new.id))


def _mark_lost(state: ClusterState, command: MarkLost, _at: int) -> Outcome:
    known = state.members.get(command.node)
    kind: Kind | None = Kind.NODE_BACK
    if known and known.vote_released:
        # The node has stopped in an orderly way, so no event is needed here: `ReleaseVote` has added the event for the stop,
        # and `Register` adds the one for the return.
        kind = None
    elif command.since:
        kind = Kind.NODE_STOPPED if known and known.absence == "asleep" else Kind.NODE_LOST
    return _update_member(state, command.node, kind, lost_since=command.since)


def _release_vote(state: ClusterState, command: ReleaseVote, _at: int) -> Outcome:
    return _update_member(state, command.node, Kind.NODE_STOPPED, vote_released=True, suspended=command.suspends)


def _drain(state: ClusterState, command: Drain, _at: int) -> Outcome:
    return _update_member(state, command.node, Kind.NODE_DRAINED, drain_until=command.until)


def _undrain(state: ClusterState, command: Undrain, _at: int) -> Outcome:
    return _update_member(state, command.node, Kind.NODE_UNDRAINED, drain_until=None)


def _set_node_limits(state: ClusterState, command: SetNodeLimits, _at: int) -> Outcome:
    known = state.members.get(command.node)
    if known is not None and command.expected not in (None, known.limits):
        return Refusal("conflict", message("refused.limits_changed", node=known.name))
    return _update_member(state, command.node, Kind.NODE_LIMITS_CHANGED, limits=command.limits)


def _set_folder(state: ClusterState, command: SetFolder, _at: int) -> Outcome:
    if (known := state.members.get(command.node)) is None:
        return _no_such_node(state, command.node)
    state.put_member(msgspec.structs.replace(known, folder_marker=command.marker, folder_away=command.away))
    return None


def _update_member(state: ClusterState, node: str, kind: Kind | None, **fields: Any) -> Outcome:
    """Set fields of a member. If that changes anything and `kind` is given, add an event of that kind."""
    known = state.members.get(node)
    if known is None:
        return _no_such_node(state, node)
    if (changed := msgspec.structs.replace(known, **fields)) != known:
        state.put_member(changed)
        if kind:
            is_asleep = kind is Kind.NODE_STOPPED and changed.absence == "asleep"
            state.note(kind, node, "asleep" if is_asleep else "")
    return None


def _no_such_node(state: ClusterState, node: str) -> Refusal:
    return Refusal("not_found", message("refused.no_node", node=state.name_of(node)))


HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    Admit: _admit,
    SetRemoving: _set_removing,
    Register: _register,
    Unregister: _unregister,
    MarkLost: _mark_lost,
    ReleaseVote: _release_vote,
    Drain: _drain,
    Undrain: _undrain,
    SetNodeLimits: _set_node_limits,
    SetFolder: _set_folder,
}
