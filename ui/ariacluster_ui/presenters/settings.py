"""The cluster settings as text for a form, and back."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from ariacluster import units
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import SETTINGS, ClusterSettings, Strategy
from ariacluster.protocol.requests import SettingsPatch

STRATEGIES = [strategy.value for strategy in Strategy]
DEFAULTS = ClusterSettings()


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
        return f"{units.exact_size(value)}/s"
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
            changes[name] = PARSERS[SETTINGS[name].kind](name, text) if text else None
    try:
        return msgspec.convert(changes, SettingsPatch)
    except msgspec.ValidationError as error:
        reason, _, field = str(error).partition(" - at `$.")
        raise InvalidInput(
            "settings.invalid", reason=reason.replace("`", ""), field=field.rstrip("`") or None
        ) from None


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
        limits[server] = _parse_number("origin_limits", limit)
    return limits


def _parse_number(field: str, text: str) -> int:
    if not text.isdecimal() or len(text) > 9:
        raise InvalidInput("settings.number_invalid", text=text, field=field)
    return int(text)


def _parse_size(field: str, text: str) -> int:
    if (size := units.parse_size(text)) is None:
        raise InvalidInput("settings.size_invalid", text=text, field=field)
    return size


def _parse_speed(field: str, text: str) -> int:
    if (speed := units.parse_size(text)) is None:
        raise InvalidInput("limits.speed_invalid", text=text, field=field)
    return speed


def _parse_duration(field: str, text: str) -> float:
    if (seconds := units.parse_duration(text)) is None:
        raise InvalidInput("settings.duration_invalid", text=text, field=field)
    return seconds


PARSERS: dict[str, Callable[[str, str], Any]] = {
    "text": lambda _, text: text,
    "number": _parse_number,
    "size": _parse_size,
    "speed": _parse_speed,
    "duration": _parse_duration,
}
"""The function that parses a field's text, by the kind of setting. Each takes the field's name and its text."""
