"""List this machine's addresses, choose those to announce, and choose an address of another node."""

import asyncio
import contextlib
import ipaddress
import socket
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import psutil

_SYSTEM = Path("/sys/class/net")
_IPV6_ADDRESSES = Path("/proc/net/if_inet6")
"""Linux's information about interfaces and IPv6 addresses; missing on other systems."""

_TEMPORARY, _FAILED, _DEPRECATED, _TENTATIVE = 0x01, 0x08, 0x20, 0x40
_UNSTABLE = _TEMPORARY | _FAILED | _DEPRECATED | _TENTATIVE
"""Flags of addresses that are temporary or unusable, and therefore not announced (linux/if_addr.h)."""

_LINK_AND_ADDRESS_EVENTS = 0x001 | 0x010 | 0x100
"""RTMGRP_LINK, RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR (rtnetlink(7))."""

_MAX_ADDRESSES = 20
"""Limit of announced addresses: they fit into one packet, and Linux lets a socket join this many groups."""


class Interface(NamedTuple):
    """An address of an interface, with its network and without its scope.

    `number`: the interface index. `handle` identifies it for zeroconf: the address, or the index if another interface
    has the same address (a bridge and its ports share a link-local one).
    """

    name: str
    number: int
    address: ipaddress.IPv4Interface | ipaddress.IPv6Interface
    handle: str | int

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        return self.address.ip


class InterfaceCache:
    """Keep the result of `list_interfaces` until Linux reports a change. Listing is much of an idle node's work."""

    def __init__(self) -> None:
        self._events: socket.socket | None = None
        self._interfaces: list[Interface] | None = None

    async def read(self) -> list[Interface]:
        """Return the current interfaces. Without netlink, every call lists them."""
        if self._interfaces is None or self._may_have_changed():
            self._interfaces = None
            self._subscribe()  # before listing, so that no change is missed
            self._interfaces = await asyncio.to_thread(list_interfaces)
        return self._interfaces

    def close(self) -> None:
        if self._events is not None:
            self._events.close()
            self._events = None

    def _subscribe(self) -> None:
        """Open a new socket, which discards all earlier events."""
        self.close()
        try:
            self._events = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
            self._events.setblocking(False)
            self._events.bind((0, _LINK_AND_ADDRESS_EVENTS))
        except (AttributeError, OSError):  # another system, or a sandbox
            self.close()

    def _may_have_changed(self) -> bool:
        try:
            return self._events is None or bool(self._events.recv(1))
        except OSError as error:  # ENOBUFS means that events were dropped
            return not isinstance(error, BlockingIOError)


def list_interfaces() -> list[Interface]:
    """Return the addresses of all interfaces that are up, the most stable first. Blocks briefly.

    Skips `::1`, which has no multicast, temporary IPv6 addresses, and link-local addresses that other nodes can't use.
    """
    unstable = _unstable_addresses()
    links = psutil.net_if_stats()
    raw = [
        (name, interface)
        for name, addresses in psutil.net_if_addrs().items()
        if name in links and links[name].isup
        for address in addresses
        if (interface := _parsed(address.family, address.address, address.netmask)) is not None
        and (name, interface.ip) not in unstable
        and (interface.version == 4 or not interface.is_loopback)
    ]
    counts = Counter(interface.ip for _, interface in raw)
    settled = {name for name, interface in raw if not _is_link_local_v6(interface)}
    found = []
    for name, interface in raw:
        if _is_link_local_v6(interface) and not _should_announce(name, links[name].flags, name in settled):
            continue
        with contextlib.suppress(OSError):  # the interface was just removed
            number = socket.if_nametoindex(name)
            handle = number if interface.version == 6 and counts[interface.ip] > 1 else str(interface.ip)
            found.append(Interface(name, number, interface, handle))
    return sorted(set(found), key=lambda i: (_is_link_local_v6(i.address), i.number, i.address.version, int(i.ip)))


def _parsed(family: int, address: str, mask: str | None) -> ipaddress.IPv4Interface | ipaddress.IPv6Interface | None:
    try:
        if family == socket.AF_INET:
            return ipaddress.IPv4Interface(f"{address}/{mask or 32}")
        if family == socket.AF_INET6:
            bits = int(ipaddress.IPv6Address(mask.partition("%")[0])).bit_count() if mask else 128
            return ipaddress.IPv6Interface(f"{address.partition('%')[0]}/{bits}")
    except ValueError:
        pass
    return None


def _unstable_addresses() -> set[tuple[str, ipaddress.IPv4Address | ipaddress.IPv6Address]]:
    """Return interface and address of temporary or unusable IPv6 addresses (/proc/net/if_inet6)."""
    found: set[tuple[str, ipaddress.IPv4Address | ipaddress.IPv6Address]] = set()
    with contextlib.suppress(OSError, ValueError):
        for line in _IPV6_ADDRESSES.read_text().splitlines():
            address, _, _, _, flags, name = line.split()
            if int(flags, 16) & _UNSTABLE:
                found.add((name, ipaddress.IPv6Address(int(address, 16))))
    return found


def _is_link_local_v6(interface: ipaddress.IPv4Interface | ipaddress.IPv6Interface) -> bool:
    return interface.version == 6 and interface.is_link_local


def _should_announce(name: str, flags: str, has_others: bool) -> bool:
    """Return whether to announce this interface's link-local address: for network cards, and if it has no other.

    Bridge ports, tunnels and Apple's peer-to-peer links have addresses that lead to no node.
    """
    if (_SYSTEM / name / "brport").exists() or "pointopoint" in flags or name.startswith(("awdl", "llw")):
        return False
    return not has_others or (_SYSTEM / name / "device").exists()


def usable(bind: str, interfaces: Iterable[Interface]) -> list[Interface]:
    """Return the interfaces to announce and use for mDNS: that of `bind`, all for `::`, all IPv4 ones for `0.0.0.0`.

    Loopback is included only if it is requested or the only one, because it would lead other nodes to themselves.
    Raises `ValueError` if `bind` is not an address.
    """
    text, _, scope = ("127.0.0.1" if bind == "localhost" else bind).partition("%")
    wanted = ipaddress.ip_address(text)
    if not wanted.is_unspecified:
        return [i for i in interfaces if i.ip == wanted and scope in ("", i.name, str(i.number))]
    matching = [i for i in interfaces if i.address.version <= wanted.version]
    external = [i for i in matching if not i.ip.is_loopback]
    return (external or matching)[:_MAX_ADDRESSES]


def sending_interfaces(interfaces: Iterable[Interface]) -> list[str | int]:
    """Return zeroconf's interfaces: every IPv4 address, and one IPv6 address per link.

    An announced link-local address is preferred, because it shows the receivers which link the packet came from.
    """
    interfaces = list(interfaces)
    links: dict[int, Interface] = {}
    for i in sorted((i for i in interfaces if i.address.version == 6), key=lambda i: not i.ip.is_link_local):
        links.setdefault(i.number, i)
    return [i.handle for i in interfaces if i.address.version == 4] + [i.handle for i in links.values()]


def reachable(theirs: Iterable[str], interfaces: Iterable[Interface]) -> str | None:
    """Choose the address at which to reach a node that announced `theirs`.

    Prefers shared networks, and IPv4 to IPv6 to link-local (`fe80::1%eth0`). Of several link-local addresses it takes
    the lowest. Addresses that this machine has, too, come last: container bridges have the same one everywhere. Returns
    None if there is none, or if only one of the two nodes is bound to loopback.
    """
    interfaces = list(interfaces)
    loopback = all(i.ip.is_loopback for i in interfaces)
    ranked = [
        (rank, int(ipaddress.ip_address(address.partition("%")[0])), address)
        for text in theirs
        if (found := _ranked(text, interfaces, loopback)) is not None
        for rank, address in (found,)
    ]
    return min(ranked)[2] if ranked else None


def _ranked(text: str, interfaces: list[Interface], loopback: bool) -> tuple[int, str] | None:
    """Return the rank of an address (0 is best) and its text."""
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    if address.is_unspecified or address.is_multicast or address.is_loopback != loopback:
        return None
    own = any(address == i.ip for i in interfaces)
    known = any(address.version == i.address.version for i in interfaces)
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return None
        if address.is_link_local:
            return _ranked_by_link(address, text.partition("%")[2], interfaces, own)
    shared = any(address in i.address.network for i in interfaces)
    if address.is_link_local and not shared:  # not routed (RFC 3927)
        return None
    if own:
        rank = 8
    elif shared:
        rank = 0 if address.version == 4 else 1
    else:
        rank = (3 if address.version == 4 else 4) if known else 6
    return rank, str(address)


def _ranked_by_link(
    address: ipaddress.IPv6Address, scope: str, interfaces: list[Interface], own: bool
) -> tuple[int, str] | None:
    """Rank a link-local address. Its link is the one that it was received on, or the only one."""
    names = {str(i.number): i.name for i in interfaces} | {i.name: i.name for i in interfaces}
    links = {i.name for i in interfaces if i.address.version == 6}
    name = names.get(scope) if scope else next(iter(links)) if len(links) == 1 else None
    if name is None:
        return None
    return 9 if own else 2 if scope else 5, f"{address}%{name}"
