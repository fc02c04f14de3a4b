"""History entries as rows: icon, color, and the page they link to."""

from collections.abc import Iterable
from typing import Any

from ariacluster.domain.event_kinds import FAILOVER_KINDS
from ariacluster.messages import message_or_text
from ariacluster.protocol.allowed_networks import LOOPBACK, contains
from ariacluster.protocol.cluster_resources import HistoryEntry
from ariacluster_ui.presenters.logins import refusal_in

EVENT_ICONS: dict[str, tuple[str, str]] = {
    "task_submitted": ("plus", "plain"),
    "task_assigned": ("arrow-right", "plain"),
    "task_started": ("arrow-down", "accent"),
    "task_completed": ("check", "ok"),
    "task_attempt_failed": ("rotate-ccw", "warn"),
    "task_error": ("zap", "error"),
    "task_failed": ("x", "error"),
    "task_lost": ("unplug", "plain"),
    "task_released": ("undo-2", "plain"),
    "task_continued": ("arrow-right", "ok"),
    "task_restarted": ("rotate-ccw", "warn"),
    "task_moved": ("move", "accent"),
    "task_paused": ("pause", "plain"),
    "task_resumed": ("play", "plain"),
    "task_retried": ("rotate-ccw", "plain"),
    "task_copied": ("copy", "plain"),
    "task_relinked": ("link", "plain"),
    "task_edited": ("pencil", "plain"),
    "task_canceled": ("ban", "plain"),
    "task_removed": ("trash-2", "plain"),
    "task_command_succeeded": ("play", "ok"),
    "task_command_failed": ("triangle-alert", "error"),
    "task_not_reused": ("triangle-alert", "warn"),
    "task_outdated": ("triangle-alert", "warn"),
    "task_seeding_started": ("arrow-up", "seeding"),
    "task_seeding_ended": ("arrow-up", "plain"),
    "files_kept": ("shield", "warn"),
    "node_joined": ("log-in", "ok"),
    "node_left": ("log-out", "plain"),
    "node_lost": ("cloud-off", "error"),
    "node_back": ("heart-pulse", "ok"),
    "node_stopped": ("power-off", "plain"),
    "node_drained": ("inbox", "warn"),
    "node_undrained": ("play", "ok"),
    "node_limits_changed": ("sliders-horizontal", "plain"),
    "node_problem": ("triangle-alert", "error"),
    "node_healthy": ("heart-pulse", "ok"),
    "node_aria2_crashed": ("zap", "error"),
    "node_clock_wrong": ("clock", "warn"),
    "node_clock_right": ("clock", "ok"),
    "majority_lost": ("wifi-off", "plain"),
    "majority_restored": ("network", "ok"),
    "cluster_recovered": ("refresh-cw", "warn"),
    "leader_elected": ("crown", "gold"),
    "settings_changed": ("settings", "plain"),
    "cluster_imported": ("merge", "ok"),
    "cluster_merged": ("merge", "ok"),
    "cluster_locked": ("shield", "ok"),
    "cluster_unlocked": ("lock-open", "warn"),
    "password_changed": ("lock", "ok"),
    "token_created": ("lock", "ok"),
    "token_revoked": ("lock", "ok"),
    "login_refused": ("triangle-alert", "warn"),
}
"""The icon and the tone (a color) of each kind of history entry. Kinds that only newer nodes know get a neutral icon."""

SCHEDULING = frozenset({"task_assigned", "task_started", "task_released", "task_lost", "task_moved"})
"""The kinds of history entries about the steps of the scheduler. The activity page and the dashboard omit them."""

OUTCOMES = tuple(kind for kind in EVENT_ICONS if kind not in SCHEDULING)
"""The kinds of history entries that the activity page shows: all but those in `SCHEDULING`."""

ACCESS_SETTINGS_EVENTS = ("cluster_locked", "cluster_unlocked", "password_changed", "token_created", "token_revoked")

EVENT_FILTERS: dict[str, tuple[str, ...]] = {
    "done": ("task_completed",),
    "failed": ("task_failed", "task_attempt_failed", "task_error", "task_command_failed", "login_refused"),
    "tasks": tuple(kind for kind in OUTCOMES if kind.startswith(("task_", "files_"))),
    "nodes": tuple(
        kind
        for kind in OUTCOMES
        if kind.startswith(("node_", "majority_", "cluster_", *FAILOVER_KINDS)) and kind not in ACCESS_SETTINGS_EVENTS
    ),
    "settings": ("settings_changed", "node_limits_changed", *ACCESS_SETTINGS_EVENTS),
}
"""The filters of the activity page, with the kinds that each one shows."""

REMOVAL_EVENTS = ("task_removed", "node_left")
"""The kinds of history entries that get no link, because the removed download or node has no page any more."""


def outcome_rows(entries: Iterable[HistoryEntry]) -> list[dict[str, Any]]:
    """Return the rows of all entries but those about scheduling. `activity/outcomes.js` merges their repeats."""
    return [event_row(entry) for entry in entries if entry.kind not in SCHEDULING]


def event_row(entry: HistoryEntry) -> dict[str, Any]:
    """Return a history entry as a row for the browser.

    `name` is the part of its text that is printed in bold, and `to` is the path of the page that the row links to.
    """
    icon, tone = EVENT_ICONS.get(entry.kind, ("info", "plain"))
    to = None
    if entry.task:
        to = f"/downloads/{entry.task}"
    elif entry.node:
        to = f"/nodes/{entry.node}"
    elif entry.kind == "login_refused":
        to = "/settings?focus=logins"
    name = entry.task_name or entry.node_name or ""
    values = entry.text_values
    if refusal := refusal_in(values.get("detail")):
        values = values | {"detail": refusal}
    return {
        "seq": entry.seq,
        "provisional": entry.provisional,
        "at": round(entry.at.timestamp()),
        "kind": entry.kind,
        "icon": icon,
        "tone": tone,
        "text": message_or_text(entry.text_code, values, entry.text),
        "name": name if name in entry.text else "",
        "to": None if entry.kind in REMOVAL_EVENTS else to,
        "task": entry.task if entry.count == 1 else None,
        "count": entry.count,
        "node": entry.node,
        "client": _sender(entry.requested_by),
    }


def _sender(requested_by: str) -> str:
    """Return who has requested an action, as a user would recognize it: a token's name, or another machine's address.

    `requested_by` has the form `CLIENT ADDRESS [TOKEN]`. The result is empty for a request from this machine without a token.
    """
    client_and_address, _, token = requested_by.partition(" [")
    if token:
        return token.removesuffix("]")
    address = client_and_address.rpartition(" ")[2]
    return "" if contains(LOOPBACK, address) else address
