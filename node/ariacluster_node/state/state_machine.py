"""Apply proposals to the replicated state, with the same result on every node.

`apply` never reads a clock, and returns a refusal for an invalid command instead of raising an error. The handlers of the
commands are in `handlers/`, the data is in `cluster_state.py`, and `task_events.py` derives the events.

A command takes effect completely or not at all. If it raises an exception, which is a bug, it is undone and refused; the other
commands of its proposal still apply. Nothing called by `apply` may depend on the Python version, the locale or a library;
tests/properties compares the results.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from ariacluster.credential_detection import map_secrets
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import LATEST_MS, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.peers.access import accepts
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import Change, ClusterState, drop_oldest
from ariacluster_node.state.commands import AttemptCommand, Command, ImportTask, Outcome, Proposal, Refusal, Submit
from ariacluster_node.state.handlers import (
    cluster_handlers,
    failure_handlers,
    file_handlers,
    lock_handlers,
    member_handlers,
    merge_handlers,
    open_cluster_replay,
    server_key_handlers,
    settings_handlers,
    task_handlers,
)
from ariacluster_node.state.history import Entry
from ariacluster_node.state.task_events import note_of

MAX_REMEMBERED_PROPOSALS = 65_536
"""Minimum number of proposal ids that are remembered: more than can be in flight while a caller retries."""

FAULT = Refusal("internal", "refused.bug")
"""The outcome of a command that raised an exception: the same on every node, whatever was raised."""

UNAUTHORIZED = Refusal("unauthorized", "auth.token_needed")
"""The outcome of a command whose credential is invalid, because its node had missed a lock, new password or revocation."""

TASK_HANDLERS = task_handlers.HANDLERS | file_handlers.HANDLERS
"""Handlers of the commands that need an existing task."""

HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    Submit: task_handlers.submit,
    **lock_handlers.HANDLERS,
    **member_handlers.HANDLERS,
    **settings_handlers.HANDLERS,
    **merge_handlers.HANDLERS,
    **cluster_handlers.HANDLERS,
    **server_key_handlers.HANDLERS,
}
"""Handlers of the commands that need no existing task."""


class ApplyResult(NamedTuple):
    """The effects of applying one proposal."""

    outcomes: tuple[Outcome, ...]
    """The outcome of each command, in order."""
    changes: tuple[Change, ...] = ()
    """The changes of tasks, in order."""
    members_changed: bool = False
    settings_changed: bool = False
    events: tuple[Entry, ...] = ()
    """The new entries of the history."""
    faults: tuple[Exception, ...] = ()
    """The exceptions that commands have raised because of a bug, for this node's log file."""


def apply(state: ClusterState, proposal: Proposal) -> ApplyResult:
    """Apply a committed proposal. A proposal id that was applied before changes nothing and returns the same outcomes."""
    if (known := state.recent_proposals.get(proposal.id)) is not None:
        return ApplyResult(known)
    state.begin_proposal(partial(_with_sender, state, proposal))
    state.command_version = max(state.command_version, proposal.version)
    settings, at = state.settings, min(max(proposal.at, 0), LATEST_MS)
    faults: list[Exception] = []
    is_allowed = accepts(state.lock, proposal.credential)
    outcomes = tuple(
        _execute(state, command, at, faults) if is_allowed else UNAUTHORIZED for command in proposal.commands
    )
    state.recent_proposals[proposal.id] = outcomes
    drop_oldest(state.recent_proposals, MAX_REMEMBERED_PROPOSALS)
    state.forget_old_removals()
    events = _append_history(state, at, proposal.requested_by, faults)
    return ApplyResult(
        outcomes=outcomes,
        changes=tuple(state.changes),
        members_changed=state.members_changed,
        settings_changed=state.settings is not settings,
        events=events,
        faults=tuple(faults),
    )


def has_dropped_secret(applied: ApplyResult, before: ClusterSettings, after: ClusterSettings) -> bool:
    """Return whether a proposal has removed or replaced a secret of a task, or of the settings `before` it."""
    if applied.settings_changed and not _secrets_of_settings(before) <= _secrets_of_settings(after):
        return True
    for old, new in applied.changes:
        if old is not None and (new is None or new.spec is not old.spec):
            secrets = _secrets_of(old.spec)
            if secrets and (new is None or not secrets <= _secrets_of(new.spec)):
                return True
    return False


def _secrets_of(spec: TaskSpec) -> set[str]:
    found: set[str] = set()

    def collect(secret: str) -> str:
        found.add(secret)
        return secret

    map_secrets(spec, collect)
    return found


def _secrets_of_settings(settings: ClusterSettings) -> set[str]:
    logins = (login.secret for login in settings.logins.values())
    options = _secrets_of(TaskSpec(urls=(), options=settings.rpc_options))
    return {*settings.notify_targets, settings.hf_token, *logins, *options} - {""}


def _with_sender(state: ClusterState, proposal: Proposal, before: Task | None, task: Task) -> Task:
    if proposal.is_untrusted:
        task = trust.with_untrusted_route(before, task)
    return open_cluster_replay.with_sender(state, proposal, before, task)


def _execute(state: ClusterState, command: Command, at: int, faults: list[Exception]) -> Outcome:
    """Apply one command. If it raises an exception, undo its changes, add the exception to `faults`, and return `FAULT`."""
    if state.successor is not None:
        return Refusal("moved", "cluster.merging")
    before = state.mark()
    state.latest_at = max(state.latest_at, at)
    try:
        outcome = _dispatch(state, command, at)
        has_changed_task = len(state.changes) > before.changes
        if has_changed_task and (note := note_of(command, *state.changes[-1], state.members)):
            state.notes.append(note)
        # Imported tasks skip these checks. A merge must give the same result in any order, and two imported tasks with the
        # same torrent may both have partial data.
        if has_changed_task and not isinstance(command, ImportTask):
            failure_handlers.reject_duplicate(state, *state.changes[-1], at)
            lock_handlers.review_restarts(state, state.changes[before.changes :], at)
    except MemoryError:
        raise  # The node must stop: only it lacks memory, so refusing the command would make its state differ.
    except Exception as error:
        state.undo(before)
        faults.append(error)
        return FAULT
    return outcome


def _dispatch(state: ClusterState, command: Any, at: int) -> Outcome:
    """Call the handler of the command, after looking up its task if it needs one."""
    if refusal := open_cluster_replay.before_command(state, command, at):
        return refusal
    if type(command) in HANDLERS:
        return HANDLERS[type(command)](state, command, at)
    needs_running_attempt = isinstance(command, AttemptCommand)
    task = state.current(command.task, command.attempt) if needs_running_attempt else state.find(command.task)
    if isinstance(task, Refusal):
        return task
    return TASK_HANDLERS[type(command)](state, task, command, at)


def _append_history(state: ClusterState, at: int, requested_by: str, faults: list[Exception]) -> tuple[Entry, ...]:
    """Add the proposal's events to the history, and return the new entries. After an exception, there are none."""
    try:
        entries = state.history.append(state.notes, at=at, requested_by=requested_by, node_name_of=state.name_of)
        for before, task in state.changes:
            if before and task and task.torrent and task.torrent.has_secrets and not before.info_hash:
                state.history.rename(task)  # So far it was named after the end of its link, which may be the passkey.
        return entries
    except MemoryError:
        raise
    except Exception as error:
        faults.append(error)
        return ()
