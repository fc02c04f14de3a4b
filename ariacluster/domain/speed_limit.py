"""The download speed limit of the whole cluster: which one applies at what time."""

import re
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import ClusterSettings, SlowMode

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
DAY_MINUTES = 24 * 60
WEEK_MINUTES = 7 * DAY_MINUTES


_HOURS = re.compile(r"(?:([a-z]{3})(?:-([a-z]{3}))? )?(\d\d):([0-5]\d)-(\d\d):([0-5]\d)")


class Span(NamedTuple):
    """A time span that recurs every week."""

    begin: int
    """The start in minutes since Monday 00:00."""
    length: int
    """The duration in minutes."""

    def contains(self, minute: int) -> bool:
        """Return whether the span includes this minute of the week. A span may wrap from Sunday into Monday."""
        return (minute - self.begin) % WEEK_MINUTES < self.length


def parse_hours(text: str) -> list[Span]:
    """Parse `mon-fri 08:00-17:00, sat 22:00-06:00`; without days, hours apply every day. Raises `InvalidInput`."""
    spans = []
    for part in filter(None, (" ".join(part.lower().split()) for part in text.split(","))):
        spans += _parse_part(part)
    return spans


def _parse_part(part: str) -> list[Span]:
    """Return one span for each day of a text such as `mon-fri 08:00-17:00`. Raises `InvalidInput`."""
    if found := _HOURS.fullmatch(part):
        first_day = found[1] or "mon"
        last_day = found[2] or found[1] or "sun"
        begin = int(found[3]) * 60 + int(found[4])
        end = int(found[5]) * 60 + int(found[6])
        are_times_valid = begin < DAY_MINUTES and end <= DAY_MINUTES and begin != end
        if first_day in DAYS and last_day in DAYS and are_times_valid:
            start = DAYS.index(first_day)
            more_days = (DAYS.index(last_day) - start) % 7
            length = (end - begin) % DAY_MINUTES or DAY_MINUTES
            return [Span(day * DAY_MINUTES + begin, length) for day in range(start, start + more_days + 1)]
    raise InvalidInput("input.hours", text=part, days=DAYS, field="slow_hours")


def is_scheduled(settings: ClusterSettings, minute: int) -> bool:
    """Return whether the local time `minute`, counted from Monday 00:00, is in the slow hours."""
    return any(span.contains(minute) for span in _spans(settings))


def minutes_to_next_change(settings: ClusterSettings, minute: int) -> int | None:
    """Return how long after `minute` the slow hours next begin or end; None if they never do."""
    spans, scheduled = _spans(settings), is_scheduled(settings, minute)
    waits = sorted({(edge - minute) % WEEK_MINUTES for begin, length in spans for edge in (begin, begin + length)})
    return next((wait for wait in waits if any(span.contains(minute + wait) for span in spans) != scheduled), None)


def settings_at(settings: ClusterSettings, now: int) -> ClusterSettings:
    """Return the settings that apply at `now` (ms since the epoch): an expired choice of slow mode is back at `auto`.

    The choice expires without a command in the log, so that it also does on a node that has no leader.
    """
    if 0 < settings.slow_mode_until <= now:
        return replace(settings, slow_mode=SlowMode.AUTO, slow_mode_until=0)
    return settings


def is_slow(settings: ClusterSettings, now: int, minute: int) -> bool:
    """Return whether the slow speed limit applies at `now`. `minute` is the same time locally, counted from Monday 00:00."""
    mode = settings_at(settings, now).slow_mode
    return is_scheduled(settings, minute) if mode == SlowMode.AUTO else mode == SlowMode.ON


def current_limit(settings: ClusterSettings, now: int, minute: int) -> int:
    """Return the download limit of all nodes together in bytes/s; 0 for none. `now` and `minute` are as for `is_slow`."""
    limits = [settings.speed_limit, settings.slow_speed_limit if is_slow(settings, now, minute) else 0]
    return min((limit for limit in limits if limit), default=0)


def _spans(settings: ClusterSettings) -> list[Span]:
    try:
        return parse_hours(settings.slow_hours)
    except InvalidInput:
        return []
