"""Numbers in forms, with and without units. A form asks for the unit, and says how it has understood a value."""

from collections.abc import Callable
from typing import Any

from ariacluster import units
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import DEFAULT_UPLINK
from ariacluster.protocol import text_values
from ariacluster_ui.i18n import t, translate

READERS: dict[str, Callable[..., Any]] = {
    "size": text_values.read_size,
    "speed": text_values.read_speed,
    "duration": text_values.read_duration,
    "data_cap": lambda text, _, needs_unit: text_values.read_data_caps(text, needs_unit=needs_unit),
}
"""The function that reads a field's text, by its kind of unit."""

MAX_DIGITS = 18
"""The most digits of a whole number. With more, it could not be sent to the node."""


def read_quantity(unit: str, text: str, field: str) -> Any:
    """Return the value of a field that has this kind of `unit`. Raises `InvalidInput`, also if the text lacks its unit."""
    return READERS[unit](text, field, needs_unit=True)


def read_number(text: str, field: str) -> int:
    """Return the whole number in a field. Raises `InvalidInput`."""
    if not text.isdecimal() or len(text) > MAX_DIGITS:
        raise InvalidInput("settings.number_invalid", text=text, field=field)
    return int(text)


def format_speed(speed: int) -> str:
    """Return bytes per second as a text that is read as exactly that speed."""
    return f"{units.exact_size(speed)}/s"


def reading_of(unit: str, text: str) -> str:
    """Return the sentence that says how a field's text is understood, or what it lacks. It is empty for 0."""
    try:
        value = read_quantity(unit, text, "")
    except InvalidInput as error:
        return translate(error.message)
    if not value:
        return ""
    match unit:
        case "speed":
            # People know their internet connection in megabits, and would take `Mb/s` for that.
            speed, megabits = f"{units.format_size(value)}/s", round(value / 125_000, 2)
            if not megabits:
                return t("reading.value", value=speed)
            return t("reading.speed", speed=speed, bits=f"{megabits:g}")
        case "duration":
            return t("reading.value", value=units.exact_duration(value))
        case "size":
            return t("reading.value", value=units.format_size(value))
    caps = (f"{uplink}={units.format_size(cap)}".removeprefix(f"{DEFAULT_UPLINK}=") for uplink, cap in value.items())
    return t("reading.value", value=", ".join(caps))
