"""The rules by which version 0.1.0 locked and unlocked a cluster that anybody could use.

No node of a later version proposes such a command. The rules stay as they are, because stored logs must replay alike.
"""

from msgspec.structs import replace

from ariacluster.domain.settings import sensitive_values, with_defaults_for
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import message
from ariacluster_node.state import merge_rules, trust
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Outcome, Refusal, SetLock, UpdateSettings
from ariacluster_node.state.file_locations import short_hash
from ariacluster_node.state.handlers import server_key_handlers
from ariacluster_node.state.handlers.settings_handlers import update_settings


def before_set_lock(state: ClusterState, command: SetLock, at: int) -> Outcome:
    """Undo what strangers may have left if the command has a review, or delete the secrets if it opens the cluster."""
    if command.lock is None and (names := sorted(node.name for node in state.members.values() if node.has_password)):
        return Refusal("conflict", message("auth.has_password", nodes=names))
    if command.expected_review is not None:
        if command.expected_review != review_hash(state):
            return Refusal("conflict", "auth.plan_changed")
        update_settings(state, UpdateSettings(with_defaults_for(state.settings, _unowned_settings(state))), at)
        server_key_handlers.forget_unowned(state)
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


def _risky_downloads(state: ClusterState) -> list[Task]:
    """Return the unfinished and failed tasks that may be a stranger's, and could do harm."""
    unfinished = (task_state for task_state in TaskState if task_state not in (TaskState.COMPLETED, TaskState.CANCELED))
    tasks = (state.tasks[task_id] for task_state in unfinished for task_id in state.by_state[task_state].values())
    return [task for task in tasks if trust.is_risky(task) and trust.needs_review(task, state.members)]
