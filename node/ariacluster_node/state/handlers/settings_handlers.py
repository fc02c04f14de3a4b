"""Apply changes of the cluster settings."""

from collections.abc import Callable, Set
from typing import Any

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import (
    MAX_TEXT_CHARS,
    SECRET_SETTINGS,
    SETTINGS,
    RememberedLogin,
    sensitive_values,
    setting_text,
    settings_hash,
)
from ariacluster.domain.task_spec import SyncCheck
from ariacluster.domain.url_parser import server_of
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Outcome,
    Refusal,
    RefuseLogin,
    UpdateSettings,
)

MAX_SHOWN_SETTING_CHARS = 80
"""The length at which a setting's value is cut in the history, so that one event has room for several settings."""


def update_settings(state: ClusterState, command: UpdateSettings, _at: int) -> Outcome:
    """Replace the cluster settings, record who has set the sensitive ones, and add an event if any has changed."""
    if command.expected_hash not in (0, settings_hash(state.settings)):
        return Refusal("conflict", message("refused.settings_changed"))
    before, after = sensitive_values(state.settings), sensitive_values(command.settings)
    unchanged = {name: node for name, node in state.setting_owners.items() if before.get(name) == after.get(name)}
    state.setting_owners = {name: node for name, node in (unchanged | command.owners).items() if name in after}
    if changed := command.settings.changed_fields(state.settings):
        _repeat_failed_syncs(state, command.settings.logins.items() - state.settings.logins.items())
        state.settings = command.settings
        # A new target, or a new choice of events, starts with the next event instead of getting the whole history.
        known = {} if "notify_on" in changed else state.notified
        state.notified = {target: known.get(target, state.history.seq) for target in state.settings.notify_targets}
        state.note(Kind.SETTINGS_CHANGED, detail="\n".join(_setting_line(state, name) for name in changed))
        if "hf_token" in changed and not state.settings.hf_token:
            _delete_copies_of_hub_token(state)
    return None


def _repeat_failed_syncs(state: ClusterState, new_logins: Set[tuple[str, RememberedLogin]]) -> None:
    """Make the scheduled groups of these servers due whose last check has failed, perhaps for lack of a login."""
    servers = {server for server, _ in new_logins}
    for group in [state.tasks[task_id] for task_id in state.scheduled]:
        if group.last_sync_check.failures and not servers.isdisjoint(map(server_of, group.spec.urls)):
            check = SyncCheck(at=group.last_sync_check.at, must_repeat=True)
            state.put(msgspec.structs.replace(group, sync_check=check))


def _refuse_login(state: ClusterState, command: RefuseLogin, _at: int) -> Outcome:
    login = state.settings.logins.get(command.server)
    if login and login.saved_at == command.saved_at and not login.refused_link:
        refused = msgspec.structs.replace(login, refused_link=command.link[:MAX_TEXT_CHARS] or command.server)
        logins = state.settings.logins | {command.server: refused}
        state.settings = msgspec.structs.replace(state.settings, logins=logins)
        state.note(Kind.LOGIN_REFUSED, detail=command.server)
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


def _delete_copies_of_hub_token(state: ClusterState) -> None:
    """Remove the Hugging Face token from the headers of the hub mirror's groups, which would otherwise go on using it."""
    for task in [state.tasks[task_id] for task_id in state.groups]:
        if task.is_for_hub_mirror and task.spec.headers:
            state.put(msgspec.structs.replace(task, spec=msgspec.structs.replace(task.spec, headers=())))


HANDLERS: dict[type, Callable[[ClusterState, Any, int], Outcome]] = {
    UpdateSettings: update_settings,
    RefuseLogin: _refuse_login,
}
