"""Convert the cluster's timestamps to UTC and to the local time of a zone."""

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from ariacluster.domain.task import LATEST_MS

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

_LATEST_LOCAL_MS = 32_503_680_000_000
"""The beginning of the year 3000. Windows knows no local time after that year."""


def local_time(ms: int, zone: str) -> datetime:
    """Convert ms since the epoch to the time in a zone. An empty or unknown `zone` means the zone of this machine."""
    return to_datetime(min(ms, _LATEST_LOCAL_MS)).astimezone(find_zone(zone))


@lru_cache(maxsize=8)
def find_zone(name: str) -> ZoneInfo | None:
    """Return the time zone with a name such as `Europe/Berlin`, or None if the name is empty or unknown."""
    try:
        return ZoneInfo(name) if name else None
    # `ZoneInfo` recurses for each dot in the name, so a name with many dots raises `RecursionError`.
    except KeyError, ValueError, OSError, RecursionError:
        return None


def week_minute(ms: int, zone: str = "") -> int:
    """Convert ms since the epoch to minutes since Monday 00:00 in a time zone."""
    local = local_time(ms, zone)
    return (local.weekday() * 24 + local.hour) * 60 + local.minute


def minutes_later(ms: int, zone: str, minutes: int) -> int:
    """Return the time, in ms since the epoch, at which the clocks of a zone show `minutes` more than at `ms`.

    Seconds are dropped. If daylight saving time begins or ends in between, the real interval is an hour shorter or longer.
    """
    local = local_time(ms, zone)
    later = local + timedelta(minutes=minutes)
    return round(later.replace(second=0, microsecond=0, tzinfo=find_zone(zone), fold=local.fold).timestamp() * 1000)


def to_datetime(ms: int) -> datetime:
    """Convert ms since the epoch to a UTC time.

    The value is clamped to what `datetime` can represent, because a node with a wrong clock may have written any number.
    """
    return _EPOCH + timedelta(milliseconds=min(max(ms, 0), LATEST_MS))
