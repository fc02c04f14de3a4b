"""Read the values that users type: sizes, speeds, durations, data caps, tags and lists of addresses.

The CLI, the node's settings, the API and the web app all use these rules. Each `read_*` function raises `InvalidInput` for
`field`, with the cause. A form passes `needs_unit`, because nothing there says that a plain number means bytes or seconds.
"""

import re

from ariacluster import units
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import DEFAULT_UPLINK

_THOUSANDS = re.compile(r"[1-9][0-9]{0,2}(?:[.,][0-9]{3})+")
"""Matches a number that has thousands separators in English or in German, such as `1,500` or `1.500`."""

_CAP_SEPARATOR = re.compile(r"(?<![0-9]),|,(?![0-9])|,(?=[^,=]*=)|(?<=[0-9]{4}),")
"""Matches a comma between two data caps.

One between digits belongs to the number, unless a name such as `5g=` follows, or a plain number of bytes precedes it.
"""

_CAP_IN_NAME = re.compile(r"[0-9] ?[kmgtp]i?b[ ;]", re.IGNORECASE)
"""Matches in the name of an uplink if a comma is missing before it, as in `1 TB lte=20 GB`."""

_SPACED_EQUALS = re.compile(r"(?<!\s)\s+=\s*")
_SPACE_BEFORE_TAG = re.compile(r"(?<!\s)\s+(?=[^\s=]+=)")
_ADDRESS_SEPARATOR = re.compile(r"\s|[,;](?=[A-Za-z]{1,20}://)")


def read_size(text: str, field: str, *, needs_unit: bool = False) -> int:
    """Return the bytes of a size such as `2 GB`."""
    return _read_bytes(text, field, "settings.size_invalid", "GB", needs_unit=needs_unit)


def read_speed(text: str, field: str, *, needs_unit: bool = False) -> int:
    """Return the bytes per second of a speed such as `5 MB/s` or `40 Mbit/s`."""
    return _read_bytes(text, field, "limits.speed_invalid", "MB/s", needs_unit=needs_unit)


def _read_bytes(text: str, field: str, invalid: str, usual_unit: str, *, needs_unit: bool) -> int:
    """Return the bytes of a size or speed. `invalid` is the message code for a text that is neither."""
    text = text.strip()
    number = _leading_number(text, field, is_form=needs_unit)
    amount = units.parse_amount(text)
    if amount is None:
        raise InvalidInput(invalid, text=text, field=field)
    if needs_unit and amount and text == number:
        raise InvalidInput("input.no_unit", example=f"{number} {usual_unit}", field=field)
    if (count := units.parse_size(text)) is None:
        raise InvalidInput("input.below_byte", text=text, example=f"{number} {usual_unit}", field=field)
    return count


def read_duration(text: str, field: str, *, needs_unit: bool = False) -> float:
    """Return the seconds of a duration such as `10 min`."""
    text = text.strip()
    number = _leading_number(text, field, is_form=needs_unit)
    seconds = units.parse_duration(text)
    if seconds is None:
        raise InvalidInput("settings.duration_invalid", text=text, field=field)
    if needs_unit and seconds and text == number:
        example = f"{number} min"
        raise InvalidInput("input.no_unit", example=example, field=field)
    return seconds


def _leading_number(text: str, field: str, *, is_form: bool) -> str:
    """Return the number at the start of a text. Raises `InvalidInput` if it may have thousands separators."""
    number = text.removesuffix(text.lstrip("0123456789.,"))
    # The forms are translated, so a point may separate thousands there. Elsewhere it is always a decimal point.
    if _THOUSANDS.fullmatch(number) and ("," in number or is_form):
        raise InvalidInput("input.ambiguous_number", text=number, field=field)
    return number


def read_data_caps(text: str, *, needs_unit: bool = False) -> dict[str, int]:
    """Return the bytes of the setting `data_cap`, such as `1 TB, lte=20 GB`, by uplink."""
    caps = {}
    for part in filter(None, map(str.strip, _CAP_SEPARATOR.split(text))):
        name, _, size = part.rpartition("=")
        uplink = name.strip() or DEFAULT_UPLINK
        if uplink in caps or _CAP_IN_NAME.search(uplink):
            raise InvalidInput("input.data_cap", text=text, field="data_cap")
        caps[uplink] = _read_bytes(size, "data_cap", "input.data_cap", "GB", needs_unit=needs_unit)
    return caps


def with_decimal_points(data_caps: str) -> str:
    """Return the text of valid data caps without decimal commas, at which older nodes would split it."""
    return ",".join(part.replace(",", ".") for part in _CAP_SEPARATOR.split(data_caps))


def split_tags(text: str) -> list[str]:
    """Split a text at commas, and at white space before `KEY=`. So `place=living room` stays one tag. Parts may be blank."""
    tags = []
    for part in text.split(","):
        key, equals, rest = _SPACED_EQUALS.sub("=", part).partition("=")
        value, *others = _SPACE_BEFORE_TAG.split(rest)
        tags += [key.strip() + equals + value, *others]
    return tags


def read_tags(text: str, field: str) -> dict[str, str]:
    """Return the tags in a text such as `vpn=yes gpu=yes` or `vpn=yes, place=living room`. A value may be empty."""
    tags = {}
    for tag in filter(None, split_tags(text)):
        key, equals, value = tag.partition("=")
        if not key or not equals:
            raise InvalidInput("input.not_a_tag", text=tag, field=field)
        # An empty value removes a tag, so a stray control character must not become one. The node refuses it.
        tags[key] = value.strip() or value.strip(" ")
    return tags


def read_tag_option(text: str, field: str) -> dict[str, str]:
    """Return the tags in the value of an option such as `--tag`. If that is one `KEY=VALUE`, its value may have commas."""
    key, _, value = text.partition("=")
    is_one_tag = key.strip() and "," not in key and "," in value and "=" not in value
    return {key.strip(): value} if is_one_tag else read_tags(text, field)


def split_addresses(text: str) -> list[str]:
    """Split URLs at white space, and at a comma or semicolon before `SCHEME://`.

    Any other comma belongs to its URL, as in Apprise's `mailto://example.org?to=ann@example.org,bob@example.org`.
    """
    return [address for part in _ADDRESS_SEPARATOR.split(text) if (address := part.strip(",;"))]
