"""Restrict an open node to addresses of its own network.

The address is that of the connection, never one from a header.
"""

import ipaddress
import socket
import time
from collections.abc import Callable, Iterable

import psutil

from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import message

Ip = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network

PRIVATE: tuple[Network, ...] = tuple(
    map(
        ipaddress.ip_network,
        (
            "127.0.0.0/8", "::1/128",                          # this machine
            "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16",   # RFC 1918
            "fc00::/7",                                        # unique local, RFC 4193
            "169.254.0.0/16", "fe80::/10",                     # link-local
            "100.64.0.0/10",                                   # shared by carriers (RFC 6598) and Tailscale
        ),
    )
)  # fmt: skip

LOCALHOST: tuple[Network, ...] = tuple(map(ipaddress.ip_network, ("127.0.0.0/8", "::1")))

LOOPBACK: tuple[Network, ...] = (*LOCALHOST, *map(ipaddress.ip_network, ("0.0.0.0/8", "::")))
"""The addresses whose connections go to loopback: those of `LOCALHOST`, and the unspecified address."""

LINK_LOCAL: tuple[Network, ...] = tuple(map(ipaddress.ip_network, ("169.254.0.0/16", "fe80::/10", "fd00:ec2::254")))
"""The link-local networks, where cloud providers give out credentials. The last entry is the metadata service of AWS."""

REFRESH_INTERVAL_S = 10.0
"""Seconds for which the interfaces' networks are cached: DHCP and IPv6 prefixes change while a node runs."""

LOG_EVERY_S = 600.0
"""Minimum seconds between two log lines about refused addresses, because port scans are frequent."""


def parse(text: str) -> Network:
    """Parse a network such as `203.0.113.0/24`, or a single address. Raise `InvalidInput` for anything else."""
    try:
        return ipaddress.ip_network(text.strip(), strict=False)
    except ValueError:
        raise InvalidInput("input.network", text=repr(text)) from None


def ip_of(text: str) -> Ip | None:
    """Return the IP address that the system would connect to, without its scope; None for anything else.

    IPv4-mapped IPv6 addresses count as IPv4, and so do the old spellings `127.1`, `0x7f000001` and `2130706433`.
    """
    text = text.strip("[]").partition("%")[0]
    try:
        if ":" not in text:
            return ipaddress.IPv4Address(socket.inet_aton(text))
        found = ipaddress.IPv6Address(text)
    except OSError, ValueError:
        return None
    return found.ipv4_mapped or found


def contains(networks: Iterable[Network], address: str) -> bool:
    """Return whether the IP address is in one of the networks. Anything but an address is in none."""
    found = ip_of(address)
    return found is not None and any(found in network for network in networks)


def is_this_machine(address: str) -> bool:
    """Return whether the IP address leads to this machine. Asks the system each time: a new address counts at once."""
    if (found := ip_of(address)) is None:
        return False
    return contains(LOOPBACK, address) or any(
        own.family in (socket.AF_INET, socket.AF_INET6) and ip_of(own.address) == found
        for addresses in psutil.net_if_addrs().values()
        for own in addresses
    )


def is_own_name(host: str) -> bool:
    """Return whether the name, in lower case, means this machine without a lookup (RFC 6761, section 6.3)."""
    name, own = host.rstrip("."), socket.gethostname().lower()
    return name in ("localhost", own, f"{own}.local") or name.endswith(".localhost")


def is_local(address: str) -> bool:
    """Return whether the IP address leads to this machine or is link-local.

    An open node must not send requests there for anybody, because the machine's firewall doesn't stop its own connections.
    """
    return contains(LINK_LOCAL, address) or is_this_machine(address)


def listens_on_loopback(listener: socket.socket) -> bool:
    """Return whether only this machine can connect to the socket."""
    return contains(LOCALHOST, listener.getsockname()[0])


def on_link() -> list[Network]:
    """Return the networks of this machine's interfaces."""
    found: list[Network] = []
    for addresses in psutil.net_if_addrs().values():
        for interface in addresses:
            if interface.family in (socket.AF_INET, socket.AF_INET6) and interface.netmask:
                address, mask = interface.address.partition("%")[0], interface.netmask.partition("%")[0]
                bits = int(ipaddress.ip_address(mask)).bit_count()
                if bits:  # A netmask of /0 is skipped, because it would allow the whole internet.
                    found.append(ipaddress.ip_network(f"{address}/{bits}", strict=False))
    return found


class Admission:
    """Decides by IP address who may connect: private networks, and those of this machine's interfaces. Thread-safe.

    `allowed` has further networks from the configuration. `loopback` means that the server listens on loopback only; then no
    other network is allowed unless it is in `allowed`.
    """

    def __init__(
        self,
        allowed: Iterable[str] = (),
        *,
        loopback: bool = False,
        interfaces: Callable[[], Iterable[Network]] = on_link,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._allowed = (*(LOCALHOST if loopback else PRIVATE), *map(parse, allowed))
        self._interfaces = (lambda: ()) if loopback else interfaces
        self._clock = clock
        self._local: tuple[float, tuple[Network, ...]] = (float("-inf"), ())
        """When the networks of the interfaces were last read, and those networks."""
        self._logged_at = float("-inf")

    def refusal(self, address: str) -> str:
        """Return the error message for a refused address, or empty if it is allowed."""
        if contains(self._allowed, address) or contains(self._on_link(), address):
            return ""
        shown = address[:50].removeprefix("::ffff:")
        return message("security.unknown_network", address=shown)

    def should_log(self) -> bool:
        """Return whether a refusal should be logged now, and start the next interval."""
        now = self._clock()
        if now - self._logged_at < LOG_EVERY_S:
            return False
        self._logged_at = now
        return True

    def _on_link(self) -> tuple[Network, ...]:
        """Return the networks of this machine's interfaces, which are cached for `REFRESH_INTERVAL_S`."""
        now, (looked_at, local) = self._clock(), self._local
        if now - looked_at >= REFRESH_INTERVAL_S:
            local = tuple(self._interfaces())
            self._local = (now, local)
        return local
