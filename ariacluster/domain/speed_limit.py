"""The download speed limit of the whole cluster: which one applies, and how it is divided among the nodes."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import ClusterSettings, SlowMode

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
DAY_MINUTES = 24 * 60
WEEK_MINUTES = 7 * DAY_MINUTES

RESERVE = 0.1
"""Part of the limit that is divided equally, so that any node can start a download at once."""

FULL_USE = 0.85
"""A node that uses this much of its share could use more."""

HEADROOM = 1.25
"""Other nodes get their current speed times this."""

_HOURS = re.compile(r"(?:([a-z]{3})(?:-([a-z]{3}))? )?(\d\d):([0-5]\d)-(\d\d):([0-5]\d)")


class Span(NamedTuple):
    """A time span in every week: its beginning in minutes since Monday 00:00, and its length in minutes."""

    begin: int
    length: int

    def contains(self, minute: int) -> bool:
        return (minute - self.begin) % WEEK_MINUTES < self.length


def parse_hours(text: str) -> list[Span]:
    """Parse `mon-fri 08:00-17:00, sat 22:00-06:00`; without days, hours apply every day. Raises `InvalidInput`."""
    spans = []
    for part in filter(None, (" ".join(part.lower().split()) for part in text.split(","))):
        found = _HOURS.fullmatch(part)
        first, last = (found[1] or "mon", found[2] or found[1] or "sun") if found else ("", "")
        begin, end = (int(found[i]) * 60 + int(found[i + 1]) for i in (3, 5)) if found else (0, 0)
        if first not in DAYS or last not in DAYS or begin >= DAY_MINUTES or end > DAY_MINUTES or begin == end:
            raise InvalidInput("input.hours", text=part, days=DAYS, field="slow_hours")
        start, more_days = DAYS.index(first), (DAYS.index(last) - DAYS.index(first)) % 7
        length = (end - begin) % DAY_MINUTES or DAY_MINUTES
        spans += [Span(day * DAY_MINUTES + begin, length) for day in range(start, start + more_days + 1)]
    return spans


def is_slow(settings: ClusterSettings, minute: int) -> bool:
    """Return whether the slow speed limit applies at the local time `minute`, counted from Monday 00:00."""
    if settings.slow_mode != SlowMode.AUTO:
        return settings.slow_mode == SlowMode.ON
    try:
        return any(span.contains(minute) for span in parse_hours(settings.slow_hours))
    except InvalidInput:
        return False


def current_limit(settings: ClusterSettings, minute: int) -> int:
    """Return the limit (bytes/s) of all nodes together at that time; 0: no limit."""
    limits = [settings.speed_limit, settings.slow_speed_limit if is_slow(settings, minute) else 0]
    return min((limit for limit in limits if limit), default=0)


class Use(NamedTuple):
    """How much a node downloads, and its share of the limit so far (bytes/s)."""

    speed: int
    share: int
    is_downloading: bool


def divide(limit: int, nodes: Mapping[str, Use]) -> dict[str, int]:
    """Return the share of each node. Together they are never more than `limit`, which must not be 0.

    Nodes that can't use their share leave the rest to the others.
    """
    if not nodes:
        return {}
    reserve = limit * RESERVE / len(nodes)
    shares = dict.fromkeys(nodes, reserve)
    left = limit - reserve * len(nodes)

    def wanted(node: str) -> float:
        use = nodes[node]
        if not use.is_downloading:
            return 0.0
        return float("inf") if use.speed >= FULL_USE * use.share else use.speed * HEADROOM

    by_need = sorted(nodes, key=lambda node: (wanted(node), node))
    for i, node in enumerate(by_need):
        part = min(wanted(node), left / (len(by_need) - i))
        shares[node] += part
        left -= part
    return {node: max(1, int(share + left / len(nodes))) for node, share in shares.items()}
