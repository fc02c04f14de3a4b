"""Handlers of the commands about members, settings and whole clusters. Called only by `state_machine.apply`.

Each takes the state, the command and the proposer's time (ms), and returns None or the reason why nothing changed.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member, NodeLimits, RemovedMember
from ariacluster.domain.settings import (
    SECRET_SETTINGS,
    SETTINGS,
    needs_owner,
    sensitive_values,
    setting_text,
    settings_hash,
    with_defaults_for,
)
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import message
from ariacluster_node.peers.access import Invitation, Lock
from ariacluster_node.state import delivery_rules, merge_rules, retry
from ariacluster_node.state.cluster_state import Change, ClusterState, is_risky, message_about
from ariacluster_node.state.commands import (
    Admit,
    Drain,
    ImportCluster,
    ImportHistory,
    ImportMember,
    ImportRemovals,
    ImportRemovedMember,
    ImportTask,
    ImportUsage,
    Invite,
    MarkLost,
    MarkNotified,
    MergeInto,
    Outcome,
    RecordIncident,
    RecordLeader,
    RecordMerge,
    RecordUsage,
    Refusal,
    Register,
    ReleaseVote,
    RewindDeadlines,
    SetFolder,
    SetLock,
    SetNodeLimits,
    SetRemoving,
    Undrain,
    Unregister,
    UpdateSettings,
)
from ariacluster_node.state.file_locations import short_hash
from ariacluster_node.state.traffic_usage import add_usage, merge_usage

MAX_SKEW_MS = 10_000
"""Clocks that differ by less than this are right: reports take a moment, and no deadline needs to be more exact."""

MAX_INVITATIONS = 100
"""Invitations that are kept. Used and expired ones stay, so that a node can say why it refuses them."""

_ENDED = (TaskState.COMPLETED, TaskState.CANCELED)

MAX_SHOWN_SETTING_CHARS = 80
"""An event has room for several values of this length."""

_ACCESS_CHANGED = Refusal("conflict", "refused.access_changed")
_LOCKED = Refusal("forbidden", "join.locked")


def unowned_settings(state: ClusterState) -> list[str]:
    """Return the names of the `sensitive_values` that a stranger may have set. He is the owner of a node that he has added,
    so a setting loses its owner when that node is removed."""
    return [name for name in sensitive_values(state.settings) if state.setting_owners.get(name) not in state.members]


def review_hash(state: ClusterState) -> int:
    """Return a hash of the sensitive settings that locking keeps. The others don't count, because a stranger could prevent
    the lock by changing them all the time."""
    return short_hash(sensitive_values(with_defaults_for(state.settings, unowned_settings(state))))


def risky_downloads(state: ClusterState) -> list[Task]:
    """Return the tasks that locking makes harmless: those that are unfinished, unowned and risky."""
    # Failed tasks count, too: they are few, and the user should hear of them before a new login takes the stranger's route.
    unfinished = (task_state for task_state in TaskState if task_state not in _ENDED)
    tasks = (state.tasks[task_id] for task_state in unfinished for task_id in state.by_state[task_state].values())
    return [task for task in tasks if is_risky(task) and state.needs_review(task)]


def review_restarts(state: ClusterState, changes: Iterable[Change], at: int) -> None:
    """Treat a completed or canceled task that runs again as the lock has treated the unfinished ones. The lock leaves such
    tasks alone, because there may be very many, and few of them ever run again."""
    if not state.lock:
        return
    for before, after in changes:
        if before is None or before.state not in _ENDED or after is None or after.state in _ENDED:
            continue
        task = state.tasks.get(after.id)
        if task is None or not state.needs_review(task):
            continue
        # The earlier spec counts, because the request that restarts the task comes from a user of the locked cluster.
        if is_risky(before):
            state.put(_made_harmless(state, task, at))
        else:
            state.put(msgspec.structs.replace(task, is_reviewed=True))


def is_only_delivered(task: Task) -> bool:
    """Return whether a single download has its file. A pause would download it again, and its link may have expired."""
    return task.result is not None and task.listing is None


def _made_harmless(state: ClusterState, task: Task, at: int) -> Task:
    """Return a risky task paused or, if it is only delivered, without the right to replace files."""
    if is_only_delivered(task):
        return msgspec.structs.replace(task, spec=merge_rules.without_replacing(task.spec))
    return merge_rules.paused_for_review(state, task, at)


def _set_lock(state: ClusterState, command: SetLock, at: int) -> Outcome:
    if command.expected_version != state.access_version:
        return _ACCESS_CHANGED
    if command.lock is None and (names := sorted(node.name for node in state.members.values() if node.has_password)):
        return Refusal("conflict", message("auth.has_password", nodes=names))
    if command.expected_review is not None:
        if command.expected_review != review_hash(state):
            return Refusal("conflict", "auth.plan_changed")
        _update_settings(state, UpdateSettings(with_defaults_for(state.settings, unowned_settings(state))), at)
        for task in risky_downloads(state):
            state.put(_made_harmless(state, task, at))
    elif command.expected_notify is not None and not state.lock:
        # An older log must still lead to the state that it had when it was written.
        state.settings = msgspec.structs.replace(state.settings, rpc_options={})
    if command.lock is None and state.settings.hf_token:  # Anybody could join now, and decrypt it.
        _update_settings(state, UpdateSettings(with_defaults_for(state.settings, ["hf_token"])), at)
    _note_lock_change(state, state.lock, command.lock)
    if not (state.lock and command.lock and state.lock.password_hash == command.lock.password_hash):
        state.invitations = {key: Invitation(0, one.used) for key, one in state.invitations.items()}
    state.lock = command.lock
    state.access_version += 1
    return None


def _note_lock_change(state: ClusterState, old: Lock | None, new: Lock | None) -> None:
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


def check_admission(state: ClusterState, command: Admit, at: int) -> Outcome:
    """Return why `Admit` would be refused at this time, if it would."""
    if command.invitation:
        if (invitation := state.invitations.get(command.invitation)) is None:
            return Refusal("forbidden", "join.wrong_code")
        if invitation.used or at >= invitation.expires_at:
            return Refusal("forbidden", "join.used_code" if invitation.used else "join.expired_code")
    elif state.lock and not command.knows_secret:
        return _LOCKED
    known = state.members.get(command.member.id)
    return _duplicate_id(known.id) if known and known.certificate != command.member.certificate else None


def _admit(state: ClusterState, command: Admit, at: int) -> Outcome:
    if refusal := check_admission(state, command, at):
        return refusal
    if key := command.invitation:
        state.invitations = state.invitations | {key: msgspec.structs.replace(state.invitations[key], used=True)}
        for companion in command.companions:
            state.put_member(state.members.get(companion.id) or msgspec.structs.replace(companion, joined_at=at))
    if command.member.id in state.members:
        return None
    # It must not vote before it has a log, which it reports by registering.
    state.put_member(msgspec.structs.replace(command.member, joined_at=at, joining=True, vote_released=True))
    _succeed_at_same_address(state, command.member)
    state.note(Kind.NODE_JOINED, command.member.id)
    return None


def _duplicate_id(node: str) -> Refusal:
    return Refusal("conflict", message("join.duplicate_id", id=node))


def _set_removing(state: ClusterState, command: SetRemoving, _at: int) -> Outcome:
    return _update_member(state, command.node, None, removing=command.removing)


def _register(state: ClusterState, command: Register, at: int) -> Outcome:
    known = state.members.get(command.member.id)
    if known is None and state.lock:
        return _LOCKED
    if known is not None and known.certificate != command.member.certificate:
        return _duplicate_id(known.id)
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
            _succeed(state, member, successor)
        state.drop_member(command.node)
    state.put_removed_member(removed)
    redirection = delivery_rules.Redirection(state.members.values(), [removed])
    settings = redirection.settings(state.settings)
    owners = dict.fromkeys(settings.changed_fields(state.settings), command.owner) if command.owner else {}
    return _update_settings(state, UpdateSettings(settings, owners=owners), at)


def _succeed_at_same_address(state: ClusterState, new: Member) -> None:
    """Let a new member succeed those with its name, address and port: it is the same machine with an empty data folder."""
    for old in _namesakes(state, new):
        if old.api_address == new.api_address:
            _succeed(state, old, state.members[new.id])


def successor_of(state: ClusterState, old: Member) -> Member | None:
    """Return the member that succeeds an offline one when that is removed: the only other one with its name. The machine may
    have a new address, too."""
    others = _namesakes(state, old)
    return others[0] if (old.lost_since or old.vote_released) and len(others) == 1 else None


def _reclaim_aliases(state: ClusterState, member: Member) -> None:
    """Take the name and id of a running member from the aliases of the others."""
    for other in state.members.values():
        kept = tuple(alias for alias in other.aliases if alias not in (member.id, member.name))
        state.put_member(msgspec.structs.replace(other, aliases=kept))


def _add_aliases(state: ClusterState, node: str, aliases: Iterable[str]) -> None:
    """Give a member those aliases that are not the name of any member."""
    taken = {member.name for member in state.members.values()}
    state.put_member(state.members[node].with_aliases(alias for alias in aliases if alias not in taken))


def _namesakes(state: ClusterState, member: Member) -> list[Member]:
    return [one for _, one in sorted(state.members.items()) if one.name == member.name and one.id != member.id]


def _succeed(state: ClusterState, old: Member, new: Member) -> None:
    """Pass on the references to `old`, and in the same download folder its partial downloads. The worker moves their files."""
    _add_aliases(state, new.id, (*old.aliases, old.id))
    if old.folder != new.folder:
        return
    for task in sorted((task for task in state.tasks.values() if task.data_node == old.id), key=lambda task: task.seq):
        node = new.id if task.assigned_to == old.id else task.node
        state.put(msgspec.structs.replace(task, node=node, data_node=new.id))


def _mark_lost(state: ClusterState, command: MarkLost, _at: int) -> Outcome:
    known = state.members.get(command.node)
    kind: Kind | None = Kind.NODE_BACK
    if known and known.vote_released:
        kind = None  # it has said that it leaves, and it registers when it is back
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
    known = state.members.get(node)
    if known is None:
        return _no_such_node(state, node)
    if (changed := msgspec.structs.replace(known, **fields)) != known:
        state.put_member(changed)
        if kind:
            state.note(kind, node, "asleep" if kind is Kind.NODE_STOPPED and changed.absence == "asleep" else "")
    return None


def _no_such_node(state: ClusterState, node: str) -> Refusal:
    return Refusal("not_found", message("refused.no_node", node=state.name_of(node)))


def _record_leader(state: ClusterState, command: RecordLeader, _at: int) -> Outcome:
    if command.term > state.term:
        state.term = command.term
        state.note(Kind.LEADER_ELECTED, command.node, str(command.term))
    return None


def _record_incident(state: ClusterState, command: RecordIncident, _at: int) -> Outcome:
    state.note(command.kind, command.node, command.detail, max(0, command.age_ms), state.tasks.get(command.task))
    return None


def _setting_line(state: ClusterState, name: str) -> str:
    """Return `NAME=VALUE` for the history, or only the name if the value is secret or a table."""
    value = getattr(state.settings, name)
    if name not in SETTINGS or name in SECRET_SETTINGS or isinstance(value, dict):
        return name
    if name == "deliver_to" and value in state.members:
        value = state.members[value].name
    text = " ".join(setting_text(name, value).split())
    if len(text) > MAX_SHOWN_SETTING_CHARS:
        text = f"{text[:MAX_SHOWN_SETTING_CHARS]}…"
    return f"{name}={text}"


def _update_settings(state: ClusterState, command: UpdateSettings, _at: int) -> Outcome:
    if command.expected_hash not in (0, settings_hash(state.settings)):
        return Refusal("conflict", message("refused.settings_changed"))
    if not state.lock and command.settings.hf_token not in ("", state.settings.hf_token):
        return Refusal(
            "conflict", "input.hub_token_needs_lock"
        )  # The cluster was unlocked since the request was checked.
    before, after = sensitive_values(state.settings), sensitive_values(command.settings)
    unchanged = {name: node for name, node in state.setting_owners.items() if before.get(name) == after.get(name)}
    state.setting_owners = {name: node for name, node in (unchanged | command.owners).items() if name in after}
    if changed := command.settings.changed_fields(state.settings):
        state.settings = command.settings
        # Nobody is notified of events from before they asked for them.
        known = {} if "notify_on" in changed else state.notified
        state.notified = {target: known.get(target, state.history.seq) for target in state.settings.notify_targets}
        state.note(Kind.SETTINGS_CHANGED, detail="\n".join(_setting_line(state, name) for name in changed))
        if "hf_token" in changed and not state.settings.hf_token:
            _delete_copies_of_hub_token(state)
    return None


def _delete_copies_of_hub_token(state: ClusterState) -> None:
    """The mirror's downloads have the token in their headers, and would go on using it."""
    for task in [state.tasks[task_id] for task_id in state.groups]:
        if task.is_mirrored and task.spec.headers:
            state.put(msgspec.structs.replace(task, spec=msgspec.structs.replace(task.spec, headers=())))


def _record_usage(state: ClusterState, command: RecordUsage, _at: int) -> Outcome:
    state.usage = add_usage(state.usage, command.usage)
    return None


def _mark_notified(state: ClusterState, command: MarkNotified, _at: int) -> Outcome:
    if state.notified.get(command.target) != command.expected:
        return Refusal("conflict", "refused.notifications")
    state.notified = state.notified | {command.target: command.seq}
    return None


def _import_member(state: ClusterState, command: ImportMember, at: int) -> Outcome:
    member, known = command.member, state.members.get(command.member.id)
    if member.id in state.removed_members and command.source in state.merged_clusters:
        return None  # A node that follows a recovery late must not bring back one that was removed since.
    if known is None:
        if state.lock and (not command.recovers or command.source in state.merged_clusters):
            return _LOCKED
        state.put_member(msgspec.structs.replace(member, joined_at=at))
    elif command.source not in state.merged_clusters and (known.limits, known.drain_until) == (NodeLimits(), None):
        state.put_member(msgspec.structs.replace(known, limits=member.limits, drain_until=member.drain_until))
    if known and command.source not in state.merged_clusters:
        _add_aliases(state, known.id, member.references)  # a backup may be restored under another name
    return None


def _import_removed_member(state: ClusterState, command: ImportRemovedMember, _at: int) -> Outcome:
    if command.removed.id not in state.members and command.removed.id not in state.removed_members:
        state.put_removed_member(command.removed)
    return None


def _import_cluster(state: ClusterState, command: ImportCluster, at: int) -> Outcome:
    if command.cluster in state.merged_clusters:
        return None
    state.merged_clusters = state.merged_clusters | {command.cluster: False}
    if command.last_event is None:
        # The other cluster may be a stranger's, so it sets only what he could set here.
        refused = [name for name in sensitive_values(command.settings) if state.lock or needs_owner(name)]
        settings = merge_rules.combine_settings(state.settings, with_defaults_for(command.settings, refused))
        state.note(Kind.CLUSTER_IMPORTED, detail=command.cluster)
        return _update_settings(state, UpdateSettings(settings), at)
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
    state.latest_at = max(state.latest_at, task.updated_at)  # the other cluster had its own time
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
        return _ACCESS_CHANGED
    state.successor = command.membership
    state.note(Kind.CLUSTER_MERGED, detail=command.membership.cluster_id)
    return None


def check_deadlines(state: ClusterState, now: int) -> RewindDeadlines | None:
    """Return the command if the state was changed in the future: the cluster's time went back, or a node has a fast clock.

    Deadlines would then be due later than any delay allows. Two right clocks may be off in opposite directions.
    """
    return RewindDeadlines(retry.longest_backoff(state.settings)) if state.latest_at > now + 2 * MAX_SKEW_MS else None


def _rewind_deadlines(state: ClusterState, command: RewindDeadlines, at: int) -> Outcome:
    """Make retries and pauses due now. Longer ones, which a server has asked for, and drains keep the time that was left."""
    back = max(0, state.latest_at - at)

    def rewound(deadline: int, set_at: int = state.latest_at) -> int:
        left = deadline - set_at
        return min(deadline, at + left if left > command.longest_delay_ms else at)

    for task in [state.tasks[task_id] for task_id in state.by_state[TaskState.PENDING].values()]:
        if task.updated_at > at and task.not_before > max(at, task.spec.not_before):
            due = max(rewound(task.not_before, task.updated_at), task.spec.not_before)
            state.put(msgspec.structs.replace(task, not_before=due, updated_at=at))
    state.holds = {
        origin: msgspec.structs.replace(hold, until=rewound(hold.until)) for origin, hold in state.holds.items()
    }
    state.outages = {
        origin: {node: msgspec.structs.replace(one, until=rewound(one.until)) for node, one in outages.items()}
        for origin, outages in state.outages.items()
    }
    for member in state.members.values():
        if member.drain_until is not None and member.drain_until > at:
            member = msgspec.structs.replace(member, drain_until=max(at, member.drain_until - back))
        state.put_member(msgspec.structs.replace(member, lost_since=min(member.lost_since, at)))
    state.latest_at = at
    return None


HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    SetLock: _set_lock,
    Invite: _invite,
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
    RecordLeader: _record_leader,
    RecordIncident: _record_incident,
    RewindDeadlines: _rewind_deadlines,
    UpdateSettings: _update_settings,
    RecordUsage: _record_usage,
    MarkNotified: _mark_notified,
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
