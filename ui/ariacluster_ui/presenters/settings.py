"""The cluster settings as text for a form, and back."""

from collections.abc import Iterable, Mapping
from typing import Any

from ariacluster import units
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import SETTINGS, ClusterSettings, Strategy
from ariacluster.protocol.conversion import convert
from ariacluster.protocol.requests import SettingsPatch
from ariacluster_ui.presenters.quantities import READERS, format_speed, read_number, read_quantity

STRATEGIES = [strategy.value for strategy in Strategy]
DEFAULTS = ClusterSettings()

UNITS = {name: setting.kind for name, setting in SETTINGS.items() if setting.kind in READERS} | {"data_cap": "data_cap"}
"""The kind of unit of each setting that has one."""


def form_values(settings: ClusterSettings) -> dict[str, Any]:
    """Return the value of each field of the settings form, by the setting's name.

    Most values are text, which is empty for a setting that is not set. A switch is a boolean, and `origin_limits` is a list
    of pairs of server and limit.
    """
    return {name: _to_text(name, getattr(settings, name)) for name in SETTINGS}


def _to_text(name: str, value: Any) -> Any:
    kind = SETTINGS[name].kind
    if kind == "limits":
        return [[server, str(limit)] for server, limit in sorted(value.items())]
    if kind == "switch":
        return value
    if value is None or (value == 0 and getattr(DEFAULTS, name) == 0):
        return ""
    if kind == "speed":
        return format_speed(value)
    if kind == "size":
        return units.exact_size(value)
    if kind == "duration":
        return units.exact_duration(value)
    return str(value)


def parse_form(values: Mapping[str, Any], before: ClusterSettings) -> SettingsPatch:
    """Turn the changed fields of the settings form into a patch. Raises `InvalidInput` with the wrong field."""
    changes: dict[str, Any] = {}
    for name, value in values.items():
        if name == "origin_limits":
            changes[name] = _parse_limits(value, before.origin_limits)
        elif name in SETTINGS and SETTINGS[name].kind == "switch":
            changes[name] = value
        elif name in SETTINGS:
            text = str(value).strip()
            changes[name] = _parse_text(name, text) if text else None
    return convert(changes, SettingsPatch)


def _parse_text(name: str, text: str) -> Any:
    """Return the value for the setting `name` that a field's text stands for."""
    kind = SETTINGS[name].kind
    if name not in UNITS:
        return read_number(text, name) if kind == "number" else text
    quantity = read_quantity(UNITS[name], text, name)
    return text if kind == "text" else quantity


def changed_elsewhere(names: Iterable[str], shown: ClusterSettings, current: ClusterSettings) -> list[str]:
    """Return those of these settings that differ from what the form has `shown`.

    A patch of `origin_limits` leaves the limits of other servers alone, so that setting doesn't count.
    """
    before, now = form_values(shown), form_values(current)
    return [name for name in names if name != "origin_limits" and before.get(name) != now.get(name)]


def _parse_limits(pairs: Any, before: Mapping[str, int]) -> dict[str, int | None]:
    """Turn the form's pairs of server and connection limit into a patch for `origin_limits`.

    Servers that are in `before` but no longer in the form get None, which removes their limit.
    """
    limits: dict[str, int | None] = dict.fromkeys(before)
    for pair in pairs:
        server, limit = str(pair[0]).strip().lower(), str(pair[1]).strip()
        if not server and not limit:
            continue
        if not server:
            raise InvalidInput("settings.server_missing", field="origin_limits")
        limits[server] = read_number(limit, "origin_limits")
    return limits
