"""Count the transferred bytes per day by node, tag and uplink for a year, and look up the monthly data caps of uplinks.

An uplink is an internet connection. Nodes with the same tag `uplink=NAME` share one, and so do all nodes without this tag.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import Member
from ariacluster.domain.settings import DEFAULT_UPLINK
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster.protocol.text_values import read_data_caps

MAX_DAYS = 366
"""The number of days that the statistics keep. This and the following limits bound their size, whatever nodes report."""
MAX_NAMES = 64
MAX_NAME_CHARS = 64
MAX_BYTES = 2**53
"""The largest value of a counter."""

OTHERS = ""
"""The name under which further nodes, tags or uplinks are counted once a day has `MAX_NAMES` of them."""


def add_usage(days: Mapping[str, DayUsage], more: DayUsage) -> dict[str, DayUsage]:
    """Return the statistics with the bytes of `more` added to its day, sorted by day and cut to the latest `MAX_DAYS`."""
    day = more.day[: len("YYYY-MM-DD")]
    known = days.get(day, DayUsage(day=day))
    total = DayUsage(
        day=day,
        nodes=add_counts(known.nodes, more.nodes),
        tags=add_counts(known.tags, more.tags),
        uplinks=add_counts(known.uplinks, more.uplinks),
    )
    return dict(sorted({**days, day: total}.items())[-MAX_DAYS:])


def merge_usage(days: Mapping[str, DayUsage], other: DayUsage) -> dict[str, DayUsage]:
    """Return the statistics with another cluster's day merged in. Where both have a number, the larger one is kept."""
    known = days.get(other.day, DayUsage(day=other.day))
    missing = DayUsage(
        day=other.day,
        nodes=Counter(other.nodes) - Counter(known.nodes),
        tags=Counter(other.tags) - Counter(known.tags),
        uplinks=Counter(other.uplinks) - Counter(known.uplinks),
    )
    return add_usage(days, missing)


def add_counts(known: Mapping[str, int], more: Mapping[str, int]) -> dict[str, int]:
    """Return the sum of two tables of bytes by name. Names beyond `MAX_NAMES` are counted as `OTHERS`."""
    total = dict(known)
    for name, count in sorted(more.items()):
        key = name[:MAX_NAME_CHARS]
        if key not in total and len(total) >= MAX_NAMES:
            key = OTHERS
        if count > 0:
            total[key] = min(MAX_BYTES, total.get(key, 0) + count)
    return total


def uplink_of(member: Member) -> str:
    """Return the name of the node's internet connection: its tag `uplink`, or `DEFAULT_UPLINK`."""
    return member.tags.get("uplink", "")[:MAX_NAME_CHARS] or DEFAULT_UPLINK


def used_since(days: Iterable[DayUsage], first: str) -> Counter[str]:
    """Return the bytes of each uplink from the day `first` on."""
    return sum((Counter(usage.uplinks) for usage in days if usage.day >= first), Counter())


def cap_of(text: str, uplink: str) -> int:
    """Return the bytes per month that the setting `data_cap` allows this uplink; 0: no cap."""
    try:
        # The stored setting has no decimal commas.
        return read_data_caps(text.replace(",", ", ")).get(uplink, 0)
    except InvalidInput:
        return 0
