"""Format and parse sizes, speeds, durations and times, the same in the CLI, the web app and the messages of nodes.

Sizes are decimal (1 kB = 1000 B). `format_*` rounds for display; `exact_*` doesn't round, for values that users edit.
"""

import re
from datetime import UTC, datetime, timedelta
from itertools import pairwise

SIZE_UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
MINUTE, HOUR, DAY = 60, 3_600, 86_400
DURATION_UNITS = (("d", DAY), ("h", HOUR), ("min", MINUTE), ("s", 1))

_POWERS = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}
_SECONDS = {"s": 1, "m": MINUTE, "h": HOUR, "d": DAY}

# A comma counts as a decimal mark only where it can't separate thousands: in `1,5`, but not in `1,000`.
_SIZE = re.compile(
    r"(0,\d{3}|\d{1,15}(?:\.\d{1,9}|,\d{1,2})?)\s*([kmgtp]?)(i?)(bits?(?:/s)?|bps|b?(?:/s)?)",
    re.IGNORECASE | re.ASCII,
)
_DURATION_NUMBER = r"\d{1,9}(?:\.\d{1,3}|,\d{1,2})?"
_DURATION_PART = re.compile(rf"({_DURATION_NUMBER})(seconds?|minutes?|hours?|days?|min|[smhd])", re.ASCII)


def format_size(count: float) -> str:
    """Return a number of bytes with three digits, e.g. `1.23 GB`; at most seven characters."""
    value, unit = _scale(count)
    return f"{_three_digits(value, unit)} {unit}"


def format_speed(per_second: float) -> str:
    """Return bytes per second, e.g. `12.3 MB/s`; empty below 1 B/s."""
    return f"{format_size(per_second)}/s" if per_second >= 1 else ""


def format_progress(done: int, total: int) -> str:
    """Return downloaded and total bytes as `0.62/1.23 GB`, or only the former if `total` is unknown (0)."""
    if total <= 0:
        return format_size(done) if done > 0 else ""
    value, unit = _scale(total)
    whole = _three_digits(value, unit)
    decimals = len(whole.partition(".")[2])
    return f"{done / total * value:.{decimals}f}/{whole} {unit}"


def format_percent(percent: float) -> str:
    """Return a whole percentage, rounded down: `100%` only when complete."""
    return f"{int(max(0.0, min(percent, 100.0)))}%"


def format_time_left(seconds: float) -> str:
    """Format a remaining time in at most seven characters: `0:05`, `12:34`, `1:02 h` or `3 d`."""
    whole = round(seconds)
    if whole < HOUR:
        return f"{whole // MINUTE}:{whole % MINUTE:02}"
    if whole < DAY:
        return f"{whole // HOUR}:{whole % HOUR // MINUTE:02} h"
    return f"{whole // DAY} d" if whole < 1000 * DAY else "never"


def format_duration(seconds: float) -> str:
    """Format a duration in its two largest units: `8 s`, `3 min 5 s`, `4 d 3 h`. Anything above 0 is at least `1 s`."""
    whole = max(round(seconds), int(seconds > 0))
    for (unit, length), (next_unit, next_length) in pairwise(DURATION_UNITS):
        if whole >= length:
            rest = whole % length // next_length
            return f"{whole // length} {unit}" + (f" {rest} {next_unit}" if rest else "")
    return f"{whole} s"


def format_wait(seconds: float) -> str:
    """Return a duration for a sentence, in the largest unit of which there are at least two: `90 s`, `3 min`, `26 h`.

    The result seldom changes, unlike that of `format_duration`, so a text with it needn't be sent again every second.
    """
    whole = max(1, round(seconds))
    unit, length = next(((unit, length) for unit, length in DURATION_UNITS if whole >= 2 * length), ("s", 1))
    return f"{round(whole / length)} {unit}"


def format_age(then: datetime, now: datetime) -> str:
    """Format how long ago `then` was, as in `3 min ago`. A time in the future, from a fast clock, is `just now`."""
    seconds = int((now - then).total_seconds())
    if seconds < 2:
        return "just now"
    unit, length = next((unit, length) for unit, length in DURATION_UNITS if seconds >= length)
    return f"{seconds // length} {unit} ago"


def format_count(number: int) -> str:
    """Return a number with thousands separators: `12,345`."""
    return f"{number:,}"


def plural(number: int, noun: str) -> str:
    """Return a number with its English noun: `1 file`, `1,200 files`."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def exact_size(count: int) -> str:
    """Return a number of bytes without rounding: `2 GB`, `1500 MB`."""
    power = 0
    while count and count % 1000 == 0 and power < len(_POWERS) - 1:
        count //= 1000
        power += 1
    return f"{count} {SIZE_UNITS[power]}"


def exact_duration(seconds: float) -> str:
    """Return a duration without rounding: `0.5 s`, `90 s`, `10 min`, `7 d`."""
    for unit, length in DURATION_UNITS:
        if seconds >= length and seconds % length == 0:
            return f"{int(seconds // length)} {unit}"
    return f"{seconds:g} s"


def parse_size(text: str) -> int | None:
    """Return the whole bytes of a text that `parse_amount` reads; None if it is not a size.

    An amount that would round to 0, such as `0.1`, is none, because 0 often means unlimited.
    """
    amount = parse_amount(text)
    if amount is None or (amount and not round(amount)):
        return None
    return round(amount)


def parse_amount(text: str) -> float | None:
    """Return the bytes of `5M`, `2 GB`, `500 kB/s`, `1.5GiB` or `10 Mbit/s`, unrounded; None if the text is not a size.

    `bit` and `bps` mean bits. A single `b` means bytes in either case, because people type `mb` for megabytes.
    """
    found = _SIZE.fullmatch(text.strip())
    if found is None:
        return None
    number, prefix, binary_mark, unit = found.groups()
    if binary_mark and not prefix:  # `5iB` is not a size.
        return None
    factor: float = (1024 if binary_mark else 1000) ** _POWERS[prefix.lower()]
    # `MBps`, in exactly this spelling, is the usual abbreviation for megabytes per second.
    is_bits = unit.lower().startswith(("bit", "bps")) and unit != "Bps"
    return _to_float(number) * factor / (8 if is_bits else 1)


def parse_duration(text: str) -> float | None:
    """Return the seconds of `90`, `90 s`, `10 min`, `1h 30m` or `7 days`; None if the text is not a duration."""
    joined = re.sub(r"\s+", "", text.lower())
    if re.fullmatch(_DURATION_NUMBER, joined, re.ASCII):
        return _to_float(joined)
    parts = _DURATION_PART.findall(joined)
    if not parts or "".join(number + unit for number, unit in parts) != joined:
        return None
    return float(sum(_to_float(number) * _SECONDS[unit[0]] for number, unit in parts))


def parse_time(text: str, now: datetime) -> datetime | None:
    """Parse a point in time and return it in UTC, or return None if the text is not a time.

    `2026-12-24 18:00` is local time unless it has an offset. `18:00` is the next time that the clock shows this. `2h` counts
    from `now`.
    """
    try:
        if not text.isdigit() and (seconds := parse_duration(text)) is not None:
            return (now + timedelta(seconds=seconds)).astimezone(UTC)
        if clock := re.fullmatch(r"(\d{1,2}):(\d{2})", text, re.ASCII):
            local = now.astimezone()
            then = local.replace(hour=int(clock[1]), minute=int(clock[2]), second=0, microsecond=0)
            return (then if then > local else then + timedelta(days=1)).astimezone(UTC)
        return datetime.fromisoformat(text).astimezone(UTC)
    except ValueError, OverflowError, OSError:  # Windows knows no local time before 1970.
        return None


def _to_float(number: str) -> float:
    return float(number.replace(",", "."))


def _scale(count: float) -> tuple[float, str]:
    """Return a number of bytes as a value below 1000 and its unit: `(1.5, "MB")` for 1,500,000."""
    value = float(max(0.0, count))
    for unit in SIZE_UNITS:
        # 999.5 would round to four digits, so it takes the next unit.
        if value < 999.5 or unit == SIZE_UNITS[-1]:
            return value, unit
        value /= 1000
    raise AssertionError


def _three_digits(value: float, unit: str) -> str:
    if unit == "B" or value >= 99.95:
        return f"{value:.0f}"
    return f"{value:.1f}" if value >= 9.995 else f"{value:.2f}"
