"""One end of a TCP connection, in the form in which all systems can compare it."""

from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any


@dataclass(frozen=True)
class Endpoint:
    """An IP address and a port. An IPv4 address is never mapped to IPv6."""

    ip: IPv4Address | IPv6Address
    port: int
    interface: int = field(default=0, compare=False)
    """The number of the interface of a link-local address; otherwise 0."""

    @classmethod
    def parse(cls, address: tuple[Any, ...]) -> Endpoint:
        """Convert an address of the `socket` module or of psutil. Its host may also be packed. Raises `ValueError`."""
        host, port, *ipv6_fields = address
        ip = ip_address(host.partition("%")[0] if isinstance(host, str) else host)
        return cls(getattr(ip, "ipv4_mapped", None) or ip, port, ipv6_fields[-1] if ipv6_fields else 0)
