"""The rules that version 0.1.0 had for a cluster without a lock, and for locking and unlocking it.

They stay as they are, because stored logs must replay alike, and a member that still runs 0.1.0 must reach the same state.
"""

from msgspec.structs import replace

from ariacluster.domain.settings import sensitive_values, settings_hash, with_defaults_for
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import message
from ariacluster_node.state import merge_rules, trust
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Outcome, Proposal, Refusal, SetLock, UpdateSettings
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.file_locations import short_hash
from ariacluster_node.state.handlers.settings_handlers import update_settings
from ariacluster_node.state.queries import server_keys


def before_command(state: ClusterState, command: Command, at: int) -> Outcome:
    """Return the refusal of a command by these rules, or apply what they add to it. Its own handler refuses an outdated one."""
    if isinstance(command, SetLock) and command.expected_version == state.access_version:
        return _before_set_lock(state, command, at)
    if isinstance(command, UpdateSettings) and not state.lock:
        return _refuse_secrets(state, command)
    return None


def with_sender(state: ClusterState, proposal: Proposal, before: Task | None, task: Task) -> Task:
    """Return a new or edited task with a note of who has sent the request, if that may have been a stranger."""
    node = proposal.node if proposal.requested_by else ""
    is_open_request = proposal.is_anonymous or (node and not state.lock)
    if not is_open_request or (before is not None and before.spec == task.spec):
        return task
    if before is not None and before.spec.urls != task.spec.urls and not task.is_group:
        task = trust.noted(task, has_replaced_links=True)
    if proposal.is_anonymous:
        return trust.as_anonymous(task)
    if before is None and len(task.spec.urls) == 1 and not task.is_group and not trust.is_risky(task):
        return trust.noted(task, plain_link_node=node)
    nodes = tuple(sorted({*trust.provenance_of(task).owner_nodes, node}))
    return trust.noted(task, owner_nodes=nodes, is_reviewed=False)


def _refuse_secrets(state: ClusterState, command: UpdateSettings) -> Outcome:
    if command.expected_hash not in (0, settings_hash(state.settings)):
        return None
    if command.settings.hf_token not in ("", state.settings.hf_token):
        return Refusal("conflict", "input.hub_token_needs_lock")
    return Refusal("conflict", "login.needs_lock") if command.settings.logins else None


def _before_set_lock(state: ClusterState, command: SetLock, at: int) -> Outcome:
    """Undo what strangers may have left if the command has a review, or delete the secrets if it opens the cluster."""
    if command.lock is None and (names := sorted(node.name for node in state.members.values() if node.has_password)):
        return Refusal("conflict", message("auth.has_password", nodes=names))
    if command.expected_review is not None:
        if command.expected_review != review_hash(state):
            return Refusal("conflict", "auth.plan_changed")
        update_settings(state, UpdateSettings(with_defaults_for(state.settings, _unowned_settings(state))), at)
        _forget_unowned_keys(state)
        for task in _risky_downloads(state):
            state.put(merge_rules.made_harmless(state, task, at))
    if command.lock is None:
        update_settings(state, UpdateSettings(replace(state.settings, hf_token="", logins={})), at)
    return None


def review_hash(state: ClusterState) -> int:
    """Return a hash of the sensitive settings that stay when the cluster is locked."""
    return short_hash(sensitive_values(with_defaults_for(state.settings, _unowned_settings(state))))


def _unowned_settings(state: ClusterState) -> list[str]:
    """Return the names of the sensitive settings that no owner of a current member has set."""
    return [name for name in sensitive_values(state.settings) if state.setting_owners.get(name) not in state.members]


def _forget_unowned_keys(state: ClusterState) -> None:
    """Forget the keys of SFTP servers that may be a stranger's. The others stay trusted, even if their nodes leave."""
    state.server_keys = {
        name: ServerKeys(keys.fingerprints)
        for name, keys in state.server_keys.items()
        if not server_keys.is_unowned(state, keys)
    }


def _risky_downloads(state: ClusterState) -> list[Task]:
    """Return the unfinished and failed tasks that may be a stranger's, and could do harm."""
    unfinished = (task_state for task_state in TaskState if task_state not in (TaskState.COMPLETED, TaskState.CANCELED))
    tasks = (state.tasks[task_id] for task_state in unfinished for task_id in state.by_state[task_state].values())
    return [task for task in tasks if trust.is_risky(task) and trust.needs_review(task, state.members)]
