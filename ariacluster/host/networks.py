"""The network interfaces of this machine and their routers. All functions block briefly."""

import contextlib
import socket
import sys
from collections.abc import Sequence

from ariacluster.host.adapter import Adapter, Address

if sys.platform == "win32":
    from ariacluster.host.windows.networks import adapters, is_tunnel_address, routes
elif sys.platform == "darwin":
    from ariacluster.host.macos.networks import adapters, routes
    from ariacluster.host.posix.networks import is_tunnel_address
else:
    from ariacluster.host.linux.networks import adapters, routes
    from ariacluster.host.posix.networks import is_tunnel_address

__all__ = [
    "DISCARD_PORT",
    "Adapter",
    "Address",
    "adapters",
    "default_gateways",
    "is_tunnel_address",
    "routers",
    "scope_of",
    "watch_adapters",
]

DISCARD_PORT = 9
"""The port of the discard service (RFC 863), which is a harmless target for probes."""


def routers(among: Sequence[Adapter]) -> dict[str, str]:
    """Return the MAC address of the router of each adapter that has one, by the name of the adapter.

    If the system doesn't know that address, it is asked to find it, and the result is empty for now. If the routes can't be
    read, every adapter but a bridge may have a router, and gets an empty address, too.
    """
    try:
        found = routes(tuple(among))
    except OSError:
        return {adapter.name: "" for adapter in among if not adapter.is_bridged}
    # The router of the widest route is taken, because a VPN may replace the default route by a route to its server.
    names = {adapter.name for adapter in among}
    widest = {route.adapter: route for route in sorted(found, reverse=True) if route.adapter in names}
    for route in widest.values():
        if not route.mac:
            _ask_for_mac(route.router, route.adapter)
    return {name: route.mac for name, route in widest.items()}


def default_gateways() -> set[str]:
    """Return the IPv4 addresses of the default routers; none if the routes can't be read."""
    try:
        return {route.router for route in routes(tuple(adapters())) if route.prefix_length == 0}
    except OSError:
        return set()


def _ask_for_mac(router: str, adapter: str) -> None:
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.setblocking(False)
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # before Linux 5.7, only root may choose the interface
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, adapter.encode())
        probe.sendto(b"", (router, DISCARD_PORT))


def scope_of(name: str, number: int) -> str:
    """Return the text after `%` in a link-local IPv6 address on the adapter with this name and number."""
    return str(number) if sys.platform == "win32" else name


def watch_adapters() -> socket.socket | None:
    """Return a non-blocking socket that gets data when an adapter or an address changes. Only Linux has one."""
    watcher = None
    if sys.platform == "linux":
        events = 0x001 | 0x010 | 0x100  # RTMGRP_LINK, RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR (rtnetlink(7))
        # Some sandboxes forbid netlink.
        with contextlib.suppress(OSError), contextlib.ExitStack() as on_failure:
            opened = on_failure.enter_context(socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE))
            opened.setblocking(False)
            opened.bind((0, events))
            on_failure.pop_all()
            watcher = opened
    return watcher
