"""Origin servers (`host:port`) of tasks: connection limits, holds and outages."""

import re
from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import lru_cache
from zlib import crc32

import msgspec

from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import PORTS, split
from ariacluster.messages import message
from ariacluster.units import format_wait

DEFAULT_CONNECTIONS = 8
"""Connections that a download opens to each origin by default: aria2's `split` as the node sets it."""


_PLAIN = re.compile(r"(https?|s?ftp)://([a-z0-9.-]+)(?=[/?#]|\Z)")
"""Fast path for most links."""


class Hold(msgspec.Struct, frozen=True, gc=False):
    """A busy origin: no node contacts it before `until` (ms since the epoch). `cause`: the
    message of the last failure if it names a host, which may be a proxy or the target of a redirect. `links`:
    `hash_links` of the task that failed last. `is_requested`: the server has asked for the pause."""

    until: int
    consecutive_failures: int = msgspec.field(name="strikes")
    cause: str = ""
    links: int = 0
    is_requested: bool = False


class Outage(msgspec.Struct, frozen=True, gc=False):
    """An origin that one node cannot reach: the node does not try again before `until` (ms since the epoch).

    `consecutive_failures`: 0 if this node can reach it again but another cannot. `since`: start of the outage.
    `probe`: id of the task that tests whether the origin is back. `cause`: see `Hold`.
    """

    until: int
    consecutive_failures: int = msgspec.field(default=0, name="strikes")
    since: int = 0
    probe: str = ""
    cause: str = ""


class OriginAccess(IntEnum):
    """Whether a node may get tasks of an origin that was unreachable."""

    NONE = 0
    PROBE = 1
    """One task, to test the connection."""
    FREE = 2


NODES_TO_CONFIRM_OUTAGE = 3
"""If this many nodes cannot reach an origin, the others do not try."""

BACKOFF_RESET_MS = 3_600_000
"""After this time without a request, earlier problems of an origin are forgotten."""


def access(outages: Mapping[str, Outage], node: str, now: int) -> OriginAccess:
    """Return the access of `node`, given the outages of one origin by node. The caller checks whether a probe is still
    running."""
    recent = {name: outage for name, outage in outages.items() if outage.until + BACKOFF_RESET_MS > now}
    if not any(outage.consecutive_failures for outage in recent.values()):
        return OriginAccess.FREE
    own = recent.get(node)
    if own is None:
        failing = sum(outage.until > now for outage in recent.values() if outage.consecutive_failures)
        return OriginAccess.PROBE if failing < NODES_TO_CONFIRM_OUTAGE else OriginAccess.NONE
    if not own.consecutive_failures and not own.probe:
        return OriginAccess.FREE
    return OriginAccess.NONE if own.consecutive_failures and own.until > now else OriginAccess.PROBE


def common_outage(outages: Mapping[str, Mapping[str, Outage]], origins: tuple[str, ...], now: int) -> Outage | None:
    """Return the outage that began last, if no node that has tried can reach any of these origins. `outages`: by origin and
    node."""
    found = []
    for origin in origins:
        recent = [outage for outage in outages.get(origin, {}).values() if outage.until + BACKOFF_RESET_MS > now]
        failing = [outage for outage in recent if outage.consecutive_failures]
        is_reached = any(not outage.consecutive_failures and not outage.probe for outage in recent)
        if is_reached or not failing:
            return None
        found.append(min(failing, key=lambda outage: outage.since))
    return max(found, key=lambda outage: outage.since, default=None)


def hold_reason(origin: str, hold: Hold, now: int) -> str:
    """Return why all nodes wait for an origin, and for how long."""
    time = format_wait((hold.until - now) / 1000)
    if hold.cause.startswith(("failure.proxy ", "failure.redirected ")):  # Another host is at fault.
        return message("waiting.retry", reason=hold.cause, time=time)
    reason = message("waiting.throttled", server=origin, time=time)
    return message("waiting.cause", reason=reason, error=hold.cause) if hold.cause else reason


def origins_of(spec: TaskSpec) -> tuple[str, ...]:
    """Return `host:port` of each link, sorted, without duplicates; empty for a magnet link."""
    return _origins_of(spec.urls)


@lru_cache(maxsize=8192)  # needed for every change of a task
def _origins_of(urls: tuple[str, ...]) -> tuple[str, ...]:
    found = [origin for url in urls if (origin := origin_of(url))]
    return tuple(found if len(found) < 2 else sorted(set(found)))


def origin_of(url: str) -> str:
    """Return `host:port` of a link; empty if it has none."""
    if plain := _PLAIN.match(url):
        return f"{plain[2]}:{PORTS[plain[1]]}"
    parts = split(url)
    return f"{parts.host}:{parts.port}" if parts.host and parts.scheme in PORTS else ""


def hash_links(spec: TaskSpec) -> int:
    """Return a hash of the links, never 0."""
    return crc32("\n".join(spec.urls).encode()) or 1


def wanted_connections(spec: TaskSpec) -> int:
    """Return how many connections the task would open to one origin without a limit."""
    split = number_option(spec, "split", DEFAULT_CONNECTIONS)
    per_server = number_option(spec, "max-connection-per-server", 16)
    return max(1, min(split, per_server, 16))


def allowed_connections(spec: TaskSpec, settings: ClusterSettings, in_use: Callable[[str], int]) -> int | None:
    """Return how many connections the task may open to each origin within the limits: 0 for no limit, None if none is
    free. `in_use` returns the open connections to an origin."""
    free = [limit - in_use(origin) for origin in origins_of(spec) if (limit := settings.limit_of(origin))]
    if not free:
        return 0
    return min(wanted_connections(spec), *free) if min(free) > 0 else None


def number_option(spec: TaskSpec, name: str, default: int = 0) -> int:
    """Return the value of an option, or `default` if it is not a number."""
    text = spec.options.get(name)
    return int(text) if text and text.isascii() and text.isdigit() else default
