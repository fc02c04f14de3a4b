"""List this machine's addresses, choose those to announce and to register, and choose an address of another node."""

import asyncio
import ipaddress
import re
import socket
from collections import Counter
from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from ariacluster.domain.member import MAX_ADDRESSES
from ariacluster.host.networks import Adapter, adapters, is_tunnel_address, scope_of, watch_adapters
from ariacluster_node.system.machine import local_address

_MAX_ADDRESSES = 20
"""Limit for the announced addresses: this many fit into one packet, and Linux lets a socket join this many groups."""

_GUEST_BRIDGE = re.compile(
    r"docker|br-[0-9a-f]{12}|podman|cni|flannel|veth|virbr|lx[cd]br|incusbr|vboxnet|vmnet"
    r"|bridge1\d\d|vEthernet \((WSL|Default Switch|nat)|VMware|VirtualBox"
)
"""Matches the interfaces that lead only to this machine's containers and virtual machines. A NAS may have dozens."""


class _Rank(IntEnum):
    """How likely an announced address leads to the other node. The lowest value is the best."""

    SHARED_NETWORK_V4 = 0
    SHARED_NETWORK_V6 = 1
    LINK_LOCAL = 2
    """A link-local IPv6 address whose link is known, such as `fe80::1%eth0`."""
    ROUTED_V4 = 3
    ROUTED_V6 = 4
    LINK_LOCAL_ON_GUESSED_LINK = 5
    OTHER_IP_VERSION = 6
    """An address of an IP version that this machine doesn't use."""
    OWN = 8
    """An address that this machine has, too. Container bridges have the same address on every machine."""
    OWN_LINK_LOCAL = 9


class Interface(NamedTuple):
    """One IP address of one of this machine's network interfaces."""

    name: str
    number: int
    """The index of the interface in the operating system."""
    address: ipaddress.IPv4Interface | ipaddress.IPv6Interface
    """The address with its network, and without an IPv6 scope."""
    handle: str | int
    """The value by which zeroconf knows the interface: the address, or the index if the address is not unique.

    For example, a bridge and its ports share one link-local address.
    """

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        """The address without its network."""
        return self.address.ip


class InterfaceCache:
    """Keep the result of `list_interfaces` until Linux reports a change. That call is much of an idle node's work."""

    def __init__(self) -> None:
        self._events: socket.socket | None = None
        self._interfaces: list[Interface] | None = None

    async def read(self) -> list[Interface]:
        """Return the current interfaces. Without netlink, every call lists them."""
        if self._interfaces is None or self._may_have_changed():
            self._interfaces = None
            # Subscribe first, so that no change in between is missed. A new socket has none of the old events.
            self.close()
            self._events = watch_adapters()
            self._interfaces = await asyncio.to_thread(list_interfaces)
        return self._interfaces

    def close(self) -> None:
        """Close the netlink socket that reports changes."""
        if self._events is not None:
            self._events.close()
            self._events = None

    def _may_have_changed(self) -> bool:
        try:
            return self._events is None or bool(self._events.recv(1))
        except OSError as error:  # Any error but "no data" counts as a change: ENOBUFS means that events were lost.
            return not isinstance(error, BlockingIOError)


class OwnAddresses:
    """Finds the value of `Member.addresses` for a node that listens on `0.0.0.0` or `::` (`bind`)."""

    def __init__(self, bind: str) -> None:
        self._bind = bind
        self._cache = InterfaceCache()
        self._chosen_for: tuple[str, list[Interface]] | None = None
        self._addresses: tuple[str, ...] = ()

    async def read(self) -> tuple[str, ...]:
        """Return at least one IP address. The first is the one for people."""
        routed, interfaces = await asyncio.to_thread(local_address, self._bind), await self._cache.read()
        if (routed, interfaces) != self._chosen_for:
            self._addresses = await asyncio.to_thread(self._choose, routed, interfaces)
            self._chosen_for = routed, interfaces
        return self._addresses

    def close(self) -> None:
        """Stop watching the interfaces."""
        self._cache.close()

    def _choose(self, routed: str, interfaces: list[Interface]) -> tuple[str, ...]:
        """Return the default route's address and those of the interfaces. A VPN comes last, even if it has that route."""
        outward = usable(self._bind, [interface for interface in interfaces if not _GUEST_BRIDGE.match(interface.name)])
        ips = [interface.ip for interface in outward if not (interface.ip.is_link_local or interface.ip.is_loopback)]
        # IPv4 comes first, so that the many IPv6 addresses of one interface don't push another one out.
        ips.sort(key=lambda ip: ip.version)
        addresses = list(dict.fromkeys([routed, *map(str, ips)]))[:MAX_ADDRESSES]
        return tuple(sorted(addresses, key=is_tunnel_address))


def list_interfaces() -> list[Interface]:
    """Return the addresses of all interfaces that are up, the most stable first. Blocks briefly.

    Skips `::1`, which has no multicast, temporary IPv6 addresses, and link-local addresses that other nodes can't use.
    """
    raw = [
        (adapter, address)
        for adapter in adapters()
        for address in adapter.addresses
        if address not in adapter.unstable and (address.version == 4 or not address.is_loopback)
    ]
    counts = Counter(address.ip for _, address in raw)
    settled = {adapter.name for adapter, address in raw if not _is_link_local_v6(address)}
    found = []
    for adapter, address in raw:
        if not _is_link_local_v6(address) or _should_announce(adapter, adapter.name in settled):
            handle = adapter.number if address.version == 6 and counts[address.ip] > 1 else str(address.ip)
            found.append(Interface(adapter.name, adapter.number, address, handle))
    return sorted(set(found), key=lambda i: (_is_link_local_v6(i.address), i.number, i.address.version, int(i.ip)))


def _is_link_local_v6(interface: ipaddress.IPv4Interface | ipaddress.IPv6Interface) -> bool:
    return interface.version == 6 and interface.is_link_local


def _should_announce(adapter: Adapter, has_others: bool) -> bool:
    """Return whether to announce a link-local IPv6 address: that of a network card, or of an interface without another."""
    return adapter.has_neighbors and (adapter.is_physical or not has_others)


def usable(bind: str, interfaces: Iterable[Interface]) -> list[Interface]:
    """Return the interfaces to announce and use for mDNS: that of `bind`, all for `::`, all IPv4 ones for `0.0.0.0`.

    Loopback is included only if it is requested or the only one, because it would lead other nodes to themselves.
    Raises `ValueError` if `bind` is not an address.
    """
    text, _, scope = ("127.0.0.1" if bind == "localhost" else bind).partition("%")
    wanted = ipaddress.ip_address(text)
    if not wanted.is_unspecified:
        return [
            interface
            for interface in interfaces
            if interface.ip == wanted and scope in ("", interface.name, str(interface.number))
        ]
    matching = [interface for interface in interfaces if interface.address.version <= wanted.version]
    external = [interface for interface in matching if not interface.ip.is_loopback]
    return (external or matching)[:_MAX_ADDRESSES]


def sending_interfaces(interfaces: Iterable[Interface]) -> list[str | int]:
    """Return zeroconf's interfaces: every IPv4 address, and one IPv6 address per link.

    An announced link-local address is preferred, because it shows the receivers which link the packet came from.
    """
    interfaces = list(interfaces)
    links: dict[int, Interface] = {}
    for interface in sorted(
        (interface for interface in interfaces if interface.address.version == 6),
        key=lambda interface: not interface.ip.is_link_local,
    ):
        links.setdefault(interface.number, interface)
    return [interface.handle for interface in interfaces if interface.address.version == 4] + [
        interface.handle for interface in links.values()
    ]


def reachable(theirs: Iterable[str], interfaces: Iterable[Interface]) -> str | None:
    """Choose the best of the addresses that another node has announced (`theirs`).

    `_Rank` gives the order of preference. Among addresses of the same rank, the lowest wins. Returns None if no address is
    usable, or if only one of the two nodes is bound to loopback.
    """
    interfaces = list(interfaces)
    loopback = all(i.ip.is_loopback for i in interfaces)
    ranked = []
    for text in theirs:
        if found := _ranked(text, interfaces, loopback):
            rank, address = found
            ranked.append((rank, int(ipaddress.ip_address(address.partition("%")[0])), address))
    return min(ranked)[2] if ranked else None


def _ranked(text: str, interfaces: list[Interface], loopback: bool) -> tuple[_Rank, str] | None:
    """Return the rank of an announced address and the text to connect to, or None if the address is unusable."""
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    if address.is_unspecified or address.is_multicast or address.is_loopback != loopback:
        return None
    is_own = any(address == interface.ip for interface in interfaces)
    has_same_ip_version = any(address.version == interface.address.version for interface in interfaces)
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return None
        if address.is_link_local:
            return _ranked_by_link(address, text.partition("%")[2], interfaces, is_own)
    is_in_shared_network = any(address in interface.address.network for interface in interfaces)
    # Routers don't forward link-local IPv4 addresses (RFC 3927), so they are usable only within this machine's networks.
    if address.is_link_local and not is_in_shared_network:
        return None
    if is_own:
        rank = _Rank.OWN
    elif is_in_shared_network:
        rank = _Rank.SHARED_NETWORK_V4 if address.version == 4 else _Rank.SHARED_NETWORK_V6
    elif has_same_ip_version:
        rank = _Rank.ROUTED_V4 if address.version == 4 else _Rank.ROUTED_V6
    else:
        rank = _Rank.OTHER_IP_VERSION
    return rank, str(address)


def _ranked_by_link(
    address: ipaddress.IPv6Address, scope: str, interfaces: list[Interface], is_own: bool
) -> tuple[_Rank, str] | None:
    """Return the rank of a link-local IPv6 address and its text with the interface, or None if the interface is unknown.

    The interface is the one that received the announcement (`scope`), or else this machine's only interface with IPv6.
    """
    known = {key: interface for interface in interfaces for key in (str(interface.number), interface.name)}
    links = {interface.name for interface in interfaces if interface.address.version == 6}
    only_link = next(iter(links)) if len(links) == 1 else ""
    link = known.get(scope or only_link)
    if link is None:
        return None
    rank = _Rank.LINK_LOCAL if scope else _Rank.LINK_LOCAL_ON_GUESSED_LINK
    if is_own:
        rank = _Rank.OWN_LINK_LOCAL
    return rank, f"{address}%{scope_of(link.name, link.number)}"
