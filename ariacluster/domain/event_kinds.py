"""The kinds of events in the cluster's history."""

from enum import StrEnum


class Kind(StrEnum):
    """The type of an event in the cluster's history. The values are stable, because programs read them."""

    TASK_SUBMITTED = "task_submitted"
    TASK_ASSIGNED = "task_assigned"
    TASK_STARTED = "task_started"
    TASK_COMPLETED = "task_completed"
    TASK_COPIED = "task_copied"
    TASK_ATTEMPT_FAILED = "task_attempt_failed"
    TASK_FAILED = "task_failed"
    TASK_LOST = "task_lost"
    TASK_RELEASED = "task_released"
    TASK_MOVED = "task_moved"
    TASK_CONTINUED = "task_continued"
    TASK_RESTARTED = "task_restarted"
    TASK_NOT_REUSED = "task_not_reused"
    TASK_PAUSED = "task_paused"
    TASK_RESUMED = "task_resumed"
    TASK_RETRIED = "task_retried"
    TASK_RELINKED = "task_relinked"
    TASK_EDITED = "task_edited"
    TASK_CANCELED = "task_canceled"
    TASK_REMOVED = "task_removed"
    TASK_ERROR = "task_error"
    TASK_COMMAND_SUCCEEDED = "task_command_succeeded"
    TASK_COMMAND_FAILED = "task_command_failed"
    TASK_OUTDATED = "task_outdated"
    TASK_SEEDING_STARTED = "task_seeding_started"
    TASK_SEEDING_ENDED = "task_seeding_ended"
    FILES_KEPT = "files_kept"
    NODE_JOINED = "node_joined"
    NODE_LEFT = "node_left"
    NODE_LOST = "node_lost"
    NODE_BACK = "node_back"
    NODE_STOPPED = "node_stopped"
    NODE_DRAINED = "node_drained"
    NODE_UNDRAINED = "node_undrained"
    NODE_LIMITS_CHANGED = "node_limits_changed"
    NODE_PROBLEM = "node_problem"
    NODE_HEALTHY = "node_healthy"
    NODE_ARIA2_CRASHED = "node_aria2_crashed"
    NODE_CLOCK_WRONG = "node_clock_wrong"
    NODE_CLOCK_RIGHT = "node_clock_right"
    MAJORITY_LOST = "majority_lost"
    MAJORITY_RESTORED = "majority_restored"
    LEADER_ELECTED = "leader_elected"
    SETTINGS_CHANGED = "settings_changed"
    CLUSTER_RECOVERED = "cluster_recovered"
    CLUSTER_IMPORTED = "cluster_imported"
    CLUSTER_MERGED = "cluster_merged"
    CLUSTER_LOCKED = "cluster_locked"
    CLUSTER_UNLOCKED = "cluster_unlocked"
    PASSWORD_CHANGED = "password_changed"
    TOKEN_CREATED = "token_created"
    TOKEN_REVOKED = "token_revoked"
    LOGIN_REFUSED = "login_refused"


FAILOVER_KINDS = (Kind.LEADER_ELECTED, Kind.TASK_CONTINUED, Kind.TASK_RESTARTED)
"""The kinds of events that tell how the cluster went on without a node."""

SEEDING_KINDS = (Kind.TASK_SEEDING_STARTED, Kind.TASK_SEEDING_ENDED)
"""The kinds of events about seeding, which version 0.1.0 doesn't know."""

LATE_KINDS = frozenset(
    {
        Kind.NODE_LOST,
        Kind.NODE_STOPPED,
        Kind.NODE_PROBLEM,
        Kind.NODE_HEALTHY,
        Kind.NODE_ARIA2_CRASHED,
        Kind.NODE_CLOCK_WRONG,
        Kind.NODE_CLOCK_RIGHT,
        Kind.MAJORITY_LOST,
        Kind.MAJORITY_RESTORED,
    }
)
"""The kinds of events that may be recorded long after they have happened, and so get a higher number than later events."""


def shown_kind(kind: str) -> str:
    """Return a kind as users read it: `download_failed` for `task_failed`."""
    return f"download_{kind.removeprefix('task_')}" if kind.startswith("task_") else kind


def api_kind(typed: str) -> str:
    """Return a kind as the API spells it: `task_failed` for `download_failed`. Any other kind stays as it is."""
    return f"task_{typed.removeprefix('download_')}" if typed.startswith("download_") else typed
