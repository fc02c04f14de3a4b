"""Speed and seeding limits of a download: aria2's options as fields of a form, and back."""

import re
from collections.abc import Mapping
from typing import Any

from ariacluster import units
from ariacluster.domain.errors import InvalidInput
from ariacluster_ui.presenters.quantities import format_speed, read_quantity

DOWNLOAD_LIMIT = "max-download-limit"
SEEDING_LIMITS = ("seed-ratio", "seed-time")
LIMITS = {DOWNLOAD_LIMIT: "speed", "max-upload-limit": "speed", "seed-ratio": "", "seed-time": "duration"}
"""The aria2 options that forms offer as limits, each with its kind of unit. All but the first apply only to torrents.

`option.NAME` is the label.
"""

_NUMBER = re.compile(r"[0-9]{1,9}(\.[0-9]+)?")


def limit_text(name: str, options: Mapping[str, str]) -> str:
    """Return the value of one of aria2's `options` as users write it, such as `2 h` or `1 MB/s`.

    aria2 counts the seeding time in minutes, and its K and M are powers of 1024.
    """
    value = options.get(name, "")
    if name == "seed-time" and _NUMBER.fullmatch(value):
        return units.exact_duration(round(float(value) * 60))
    if name.endswith("-limit"):
        speed = units.parse_size(value if value.isdecimal() else f"{value}iB")
        if speed:
            return format_speed(speed)
    return value


def parse_limits(values: Mapping[str, Any], before: Mapping[str, str]) -> dict[str, str | None]:
    """Return the limits that the user has changed in a form, as aria2 options. An emptied field gives None.

    `before` has the options that the form showed. Raises `InvalidInput` with the wrong field.
    """
    texts = {name: str(values[name]).strip() for name in LIMITS if name in values}
    return {
        name: _parse(name, text) if text else None for name, text in texts.items() if text != limit_text(name, before)
    }


def _parse(name: str, text: str) -> str:
    """Turn the text of a limit's field into the value of its aria2 option. This is the inverse of `limit_text`."""
    if name == "seed-time":
        return f"{read_quantity('duration', text, name) / 60:.2f}"
    if name != "seed-ratio":
        return str(read_quantity("speed", text, name))
    if not _NUMBER.fullmatch(ratio := text.replace(",", ".")):
        raise InvalidInput("option.ratio_invalid", text=text, field=name)
    return ratio
