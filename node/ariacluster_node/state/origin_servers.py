"""The origin servers (`host:port`) of tasks: their connection limits, and the backoff when they are busy or unreachable."""

from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import lru_cache
from zlib import crc32

import msgspec

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import origin_of
from ariacluster.messages import message
from ariacluster.units import format_wait

DEFAULT_CONNECTIONS = 8
"""Connections that a download opens to each origin by default: aria2's `split` as the node sets it."""


class Hold(msgspec.Struct, frozen=True, gc=False):
    """The backoff for a busy origin server, which applies to all nodes."""

    until: int
    """No node gets a task for the server before this time, in ms since the epoch."""
    consecutive_failures: int
    cause: str = ""
    """The message of the last failure if it names a host, which may be a proxy or the target of a redirect; else empty."""
    links: int = 0
    """The `hash_links` of the task that failed last. It shows whether a single link is broken, or the whole server."""
    is_requested: bool = False
    """Whether the server itself has asked for the pause."""


class Outage(msgspec.Struct, frozen=True, gc=False):
    """The backoff for an origin server that one node cannot reach."""

    until: int
    """The node does not try the server again before this time, in ms since the epoch."""
    consecutive_failures: int = 0
    """The node's failures in a row. 0 means that this node has not failed lately, but another node has."""
    since: int = 0
    """When the node first failed to reach the server, in ms since the epoch."""
    probe: str = ""
    """The id of the task that tests whether the server is back, if any."""
    cause: str = ""
    """The message of the last failure if it names a host, which may be a proxy or the target of a redirect; else empty."""


class OriginAccess(IntEnum):
    """How many tasks a node may get for an origin server, judging by recent connection failures."""

    NONE = 0
    """The node gets no task for the server now."""
    PROBE = 1
    """The node gets one task, which tests the connection."""
    FREE = 2
    """The node gets tasks as usual."""


NODES_TO_CONFIRM_OUTAGE = 3
"""If this many nodes cannot reach an origin server, the remaining nodes don't try it either."""

BACKOFF_RESET_MS = 3_600_000
"""After this time without a request, earlier problems of an origin are forgotten."""


def access(outages: Mapping[str, Outage], node: str, now: int) -> OriginAccess:
    """Return whether `node` may get tasks for an origin server, given that server's outages by node id.

    The caller must check whether the node is still running a task that tests the server.
    """
    recent = {name: outage for name, outage in outages.items() if outage.until + BACKOFF_RESET_MS > now}
    if not any(outage.consecutive_failures for outage in recent.values()):
        return OriginAccess.FREE
    own = recent.get(node)
    if own is None:
        failing = sum(1 for outage in recent.values() if outage.consecutive_failures and outage.until > now)
        return OriginAccess.PROBE if failing < NODES_TO_CONFIRM_OUTAGE else OriginAccess.NONE
    if not own.consecutive_failures and not own.probe:
        return OriginAccess.FREE
    return OriginAccess.NONE if own.consecutive_failures and own.until > now else OriginAccess.PROBE


def common_outage(outages: Mapping[str, Mapping[str, Outage]], origins: tuple[str, ...], now: int) -> Outage | None:
    """Return an outage if all these origin servers are down for every node that has tried them; otherwise None.

    The outage's `since` is the time from which all of them have been down. `outages` is keyed by origin and then by node id.
    """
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
    """Return the message that tells users why all nodes wait for a busy origin server, and for how long."""
    time = format_wait((hold.until - now) / 1000)
    if cause_of(hold.cause) in (Cause.PROXY_FAILED, Cause.REDIRECT_FAILED):
        # A proxy or the target of a redirect is at fault, so the message doesn't blame the origin server.
        return message("waiting.retry", reason=hold.cause, time=time)
    reason = message("waiting.throttled", server=origin, time=time)
    return message("waiting.cause", reason=reason, error=hold.cause) if hold.cause else reason


def origins_of(spec: TaskSpec) -> tuple[str, ...]:
    """Return `host:port` of each link, sorted, without duplicates; empty for a magnet link."""
    return _origins_of(spec.urls)


# The result is cached, because every change of a task looks up its origin servers.
@lru_cache(maxsize=8192)
def _origins_of(urls: tuple[str, ...]) -> tuple[str, ...]:
    found = [origin for url in urls if (origin := origin_of(url))]
    return tuple(found if len(found) < 2 else sorted(set(found)))


def hash_links(spec: TaskSpec) -> int:
    """Return a hash of the links, never 0."""
    return crc32("\n".join(spec.urls).encode()) or 1


def wanted_connections(spec: TaskSpec) -> int:
    """Return how many connections the task would open to one origin without a limit."""
    if not spec.options:
        return DEFAULT_CONNECTIONS
    split = number_option(spec, "split", DEFAULT_CONNECTIONS)
    per_server = number_option(spec, "max-connection-per-server", 16)
    return max(1, min(split, per_server, 16))


def allowed_connections(spec: TaskSpec, settings: ClusterSettings, in_use: Callable[[str], int]) -> int | None:
    """Return how many connections the task may open to each of its origin servers, within the limits per server.

    The result is 0 if no limit applies, and None if no connection is free. `in_use` returns the connections that other tasks
    have to an origin.
    """
    free = [limit - in_use(origin) for origin in origins_of(spec) if (limit := settings.limit_of(origin))]
    if not free:
        return 0
    return min(wanted_connections(spec), *free) if min(free) > 0 else None


def number_option(spec: TaskSpec, name: str, default: int = 0) -> int:
    """Return the value of an option, or `default` if it is not a number."""
    text = spec.options.get(name)
    return int(text) if text and text.isascii() and text.isdigit() else default
