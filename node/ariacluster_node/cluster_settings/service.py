"""Read and change the cluster settings."""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any
from urllib.parse import urlsplit

import msgspec

from ariacluster.credential_detection import display_option
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import is_absolute
from ariacluster.domain.hub_links import validate_hub
from ariacluster.domain.member import Member
from ariacluster.domain.settings import (
    MAX_ORIGIN_CHARS,
    MAX_ORIGINS,
    MAX_TARGETS,
    MAX_TEXT_CHARS,
    SETTINGS,
    ClusterSettings,
    RememberedLogin,
    SlowMode,
    Strategy,
    settings_hash,
)
from ariacluster.domain.speed_limit import minutes_to_next_change, parse_hours, settings_at
from ariacluster.domain.task_spec import TaskSpec, spec_size
from ariacluster.protocol.requests import ServerLogin, SettingsPatch
from ariacluster.protocol.text_values import read_data_caps, split_addresses, with_decimal_points
from ariacluster.time_zones import find_zone, minutes_later, week_minute
from ariacluster_node.events.history_query import parse_kind
from ariacluster_node.events.notifications import check_target, redact_target
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.logins.changes import patched_logins, retry_failed
from ariacluster_node.state import delivery_rules
from ariacluster_node.state.commands import UpdateSettings
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock

DEFAULTS = ClusterSettings()

FIRST_NOTIFY_ON = f"{DEFAULTS.notify_on},node_problem,login_refused"
"""The value that `notify_on` gets when a user adds the first notification target. It adds problems such as a full disk.

The default of `notify_on` itself can't change, because it is a part of the stored format.
"""

HIDDEN = "***"
"""Users see this in place of a secret. As the `hf_token` of a patch, it keeps the token."""

MAX_SETTINGS_BYTES = 31 * 1024
"""The largest encoded size of the settings. They must fit into one log entry, even in the command that merges clusters."""

MAX_RPC_OPTIONS_BYTES = 16 * 1024
"""The largest size of the global options of aria2 clients. Each of their tasks gets a copy, and still needs room for links."""


class SettingsService:
    """Reads and changes the settings of the whole cluster. The settings of a single node are in its settings file instead."""

    def __init__(self, replica: Replica, credentials: CredentialStore, clock: Clock, hub_choice: HubChoice) -> None:
        self._hub_choice = hub_choice
        self._clock = clock
        self._credentials = credentials
        self._replica = replica

    def show(self) -> ClusterSettings:
        """Return the settings without their secrets."""
        state = self._replica.state
        shown = without_secrets(settings_at(state.settings, self._clock.now()), self._credentials)
        return msgspec.structs.replace(shown, torrent_nodes=state.name_of(shown.torrent_nodes))

    def rpc_options(self) -> dict[str, str]:
        """Return the global options of aria2 clients with their secrets decrypted. Never put the result into a response."""
        return self._credentials.decrypt(TaskSpec(urls=(), options=self._replica.state.settings.rpc_options)).options

    async def change_rpc_options(self, change: Callable[[dict[str, str]], dict[str, str]], **others: int) -> None:
        """Replace the global options of aria2 clients by the result of the function `change`, which gets the current ones.

        `others` are further cluster settings that are set in the same command.
        """

        def command() -> UpdateSettings | None:
            current = self._replica.state.settings
            try:
                options = self.rpc_options()
            except InvalidInput:
                # The secrets can't be decrypted. Drop them, because new downloads would fail as long as they are there.
                options = {
                    name: value for name, value in current.rpc_options.items() if display_option(name, value) == value
                }
            stored = self._credentials.encrypt(TaskSpec(urls=(), options=change(options)))
            if spec_size(stored) > MAX_RPC_OPTIONS_BYTES:
                raise InvalidInput("input.large_settings", size=MAX_RPC_OPTIONS_BYTES // 1024)
            return self._update(msgspec.structs.replace(current, rpc_options=stored.options, **others))

        await self._replica.change_current(command)

    async def change(self, patch: SettingsPatch) -> ClusterSettings:
        """Commit the changes in the patch, and return the new settings without their secrets.

        Raises `InvalidInput` or `Forbidden`.
        """

        def command() -> UpdateSettings | None:
            current = self._replica.state.settings
            changed = _patched(current, patch, self._credentials)
            if patch.logins is not msgspec.UNSET:
                changed = msgspec.structs.replace(changed, logins=self._patched_logins(patch.logins))
            is_first_target = bool(changed.notify) and not current.notify
            if is_first_target and patch.notify_on is msgspec.UNSET and current.notify_on == DEFAULTS.notify_on:
                changed = msgspec.structs.replace(changed, notify_on=FIRST_NOTIFY_ON)
            if any(value is not msgspec.UNSET for value in (patch.slow_mode, patch.slow_hours, patch.time_zone)):
                now = self._clock.now()
                mode = settings_at(current, now).slow_mode if patch.slow_mode is msgspec.UNSET else changed.slow_mode
                changed = _with_slow_mode(changed, mode, now)
            members = self._replica.state.members.values()
            if changed.deliver_to != current.deliver_to:
                delivery_rules.check_target(changed.deliver_to, members)
            if changed.delivery_rules != current.delivery_rules:
                for rule in delivery_rules.parse_rules(changed.delivery_rules):
                    delivery_rules.check_target(rule.deliver_to, members, "delivery_rules")
            if changed.torrent_nodes != current.torrent_nodes:
                changed = msgspec.structs.replace(changed, torrent_nodes=_torrent_nodes(changed.torrent_nodes, members))
            self._check_hub(changed, patch)
            return self._update(changed)

        await self._replica.change_current(command)
        if patch.logins is not msgspec.UNSET:
            await retry_failed(self._replica, [address for address, login in patch.logins.items() if login is not None])
        return self.show()

    def _patched_logins(self, patch: Mapping[str, ServerLogin | None]) -> dict[str, RememberedLogin]:
        return patched_logins(self._replica.state.settings.logins, patch, self._credentials, self._clock.now())

    def _check_hub(self, changed: ClusterSettings, patch: SettingsPatch) -> None:
        """Raise `InvalidInput` if the patch could leak `hf_token`, or points `hf_endpoint` at this cluster's own hub mirror."""
        state = self._replica.state
        has_new_token = bool(patch.hf_token) and patch.hf_token != HIDDEN
        if changed.hf_endpoint == state.settings.hf_endpoint:
            return
        if self._hub_choice.is_own_hub_mirror(changed.hf_endpoint):
            raise InvalidInput("input.own_hub_mirror", address=changed.hf_endpoint, field="hf_endpoint")
        # Only somebody who knows the token may send it to another server.
        if changed.hf_token and not has_new_token:
            raise InvalidInput("input.hub_token_for_old_server", field="hf_token")

    def _update(self, changed: ClusterSettings) -> UpdateSettings | None:
        """Return the command that sets the `changed` settings; None if there is nothing to change."""
        current = self._replica.state.settings
        if len(msgspec.msgpack.encode(changed)) > MAX_SETTINGS_BYTES:
            raise InvalidInput("input.large_settings", size=MAX_SETTINGS_BYTES // 1024)
        return None if changed == current else UpdateSettings(changed, settings_hash(current))


def without_secrets(settings: ClusterSettings, credentials: CredentialStore) -> ClusterSettings:
    """Return the settings as users see them, with tokens and passwords hidden."""
    return msgspec.structs.replace(
        settings,
        notify=" ".join(redact_target(target, credentials) for target in settings.notify_targets),
        hf_token=HIDDEN if settings.hf_token else "",
        rpc_options={name: display_option(name, value) for name, value in settings.rpc_options.items()},
        logins={server: msgspec.structs.replace(login, secret=HIDDEN) for server, login in settings.logins.items()},
    )


def _with_slow_mode(settings: ClusterSettings, mode: SlowMode, now: int) -> ClusterSettings:
    """Return the settings with slow mode set until the schedule's next change, so that the schedule resumes then."""
    zone = settings.time_zone
    wait = None if mode == SlowMode.AUTO else minutes_to_next_change(settings, week_minute(now, zone))
    until = minutes_later(now, zone, wait) if wait else 0
    return msgspec.structs.replace(settings, slow_mode=mode, slow_mode_until=until)


def _patched(settings: ClusterSettings, patch: SettingsPatch, credentials: CredentialStore) -> ClusterSettings:
    """Return the settings with a patch validated and applied. Missing fields stay, and null resets a field to its default."""
    parsers: dict[str, Callable[[Any], Any]] = {
        "strategy": _parse_strategy,
        "slow_mode": _parse_slow_mode,
        "slow_hours": _check_slow_hours,
        "data_cap": _normalize_data_cap,
        "time_zone": _check_time_zone,
        "path_aliases": _normalize_path_aliases,
        "torrent_nodes": str.strip,
        "hf_endpoint": lambda address: validate_hub(address, "hf_endpoint"),
        "hf_token": lambda text: _encrypt_hub_token(text, settings.hf_token, credentials),
        "notify": lambda text: _encrypt_notify_targets(text, settings.notify_targets, credentials),
        "notify_on": _normalize_notify_on,
        "origin_limits": lambda limits: _patch_origin_limits(settings.origin_limits, limits),
    }
    fields = {}
    for name in SETTINGS:
        value = getattr(patch, name)
        if value is msgspec.UNSET:
            continue
        if isinstance(value, str) and len(value) > MAX_TEXT_CHARS:
            raise InvalidInput("input.long_text", n=MAX_TEXT_CHARS, field=name)
        if value is None:
            fields[name] = getattr(DEFAULTS, name)
        elif name in parsers:
            fields[name] = parsers[name](value)
        else:
            fields[name] = value
    changed = msgspec.structs.replace(settings, **fields)
    if changed.retry_delay > changed.max_retry_delay:
        raise InvalidInput(
            "input.retry_delay",
            seconds=f"{changed.retry_delay:g}",
            most=f"{changed.max_retry_delay:g}",
            field="max_retry_delay" if patch.retry_delay is msgspec.UNSET else "retry_delay",
        )
    return changed


def _parse_strategy(name: str) -> Strategy:
    try:
        return Strategy(name.lower())
    except ValueError:
        known = ", ".join(strategy.value for strategy in Strategy)
        raise InvalidInput("input.strategy", name=repr(name), valid=known, field="strategy") from None


def _parse_slow_mode(mode: str) -> SlowMode:
    try:
        return SlowMode(mode.lower())
    except ValueError:
        raise InvalidInput("input.mode", name=repr(mode), valid=", ".join(SlowMode), field="slow_mode") from None


def _check_slow_hours(text: str) -> str:
    parse_hours(text)
    return text


def _normalize_data_cap(text: str) -> str:
    read_data_caps(text)
    return with_decimal_points(text)


def _normalize_path_aliases(text: str) -> str:
    paths = ClusterSettings(path_aliases=text).alias_paths
    for path in paths:
        names = set(path.replace("\\", "/").split("/")) - {""}
        # `/` alone is refused. As an alias it would match every folder that a client names, and the client would find no files.
        if not (is_absolute(path) and path.isprintable() and names) or names & {".", ".."}:
            raise InvalidInput("input.path_alias", path=path, field="path_aliases")
    return ", ".join(path.rstrip("/\\") for path in paths)


def _torrent_nodes(text: str, members: Collection[Member]) -> str:
    """Return the value to store for `torrent_nodes`: a tag, or the id of the named node. Raises `InvalidInput`.

    A name would also allow another machine with that name, such as a second `raspberrypi`. A node may get the tag later.
    """
    if not text or (re.fullmatch(r"[^=,\s]+=[^=,\s]+", text) and text.isprintable()):
        return text
    named = [member.id for member in members if text in (member.id, member.name)]
    if len(named) != 1:
        raise InvalidInput(
            "input.torrent_namesakes" if named else "input.torrent_nodes", text=text, field="torrent_nodes"
        )
    return named[0]


def _check_time_zone(name: str) -> str:
    if name and find_zone(name) is None:
        raise InvalidInput("input.time_zone", text=name, field="time_zone")
    return name


def _encrypt_hub_token(text: str, known: str, credentials: CredentialStore) -> str:
    if text == HIDDEN:
        return known
    # The token goes into an HTTP header, so a line break must not pass. Nor may `***`, which is a form's edited placeholder.
    if not re.fullmatch(r"[\w.~+/=-]*", text, re.ASCII):
        raise InvalidInput("input.expected", expected="hf_…", field="hf_token")
    return text and credentials.encrypt_secret(text)


def _encrypt_notify_targets(text: str, known: list[str], credentials: CredentialStore) -> str:
    """Return the value to store for the notification URLs in `text`, with each new one checked and encrypted.

    A URL in the redacted form that `show` returns stands for the matching target in `known`.
    """
    targets = {redact_target(target, credentials): target for target in known}
    urls = split_addresses(text)
    for url in set(urls) - targets.keys():
        check_target(url)
        targets[url] = credentials.encrypt_url(url)
    chosen = dict.fromkeys(targets[url] for url in urls)
    if len(chosen) > MAX_TARGETS:
        raise InvalidInput("input.notify_many", n=MAX_TARGETS, field="notify")
    return " ".join(chosen)


def _normalize_notify_on(text: str) -> str:
    return ",".join(parse_kind(name, field="notify_on") for name in text.replace(",", " ").split())


def _patch_origin_limits(limits: Mapping[str, int], changes: Mapping[str, int | None]) -> dict[str, int]:
    merged = dict(limits)
    for origin, limit in changes.items():
        key = _normalize_origin(origin)
        if limit is None:
            merged.pop(key, None)
        else:
            merged[key] = limit
    if len(merged) > MAX_ORIGINS:
        raise InvalidInput("input.many_servers", most=MAX_ORIGINS, field="origin_limits")
    return dict(sorted(merged.items()))


def _normalize_origin(text: str) -> str:
    """Normalize `host` or `host:port` like the links of tasks: lower case, IPv6 in brackets."""
    wrong = InvalidInput("input.server", field=f"origin_limits.{text[:100]}")
    if not text or len(text) > MAX_ORIGIN_CHARS or not text.isprintable() or set(text) & set("/@?# \\"):
        raise wrong
    try:
        parts = urlsplit(f"//{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise wrong from None
    if not host or text.endswith(":"):
        raise wrong
    name = f"[{host}]" if ":" in host else host
    return name if port is None else f"{name}:{port}"
