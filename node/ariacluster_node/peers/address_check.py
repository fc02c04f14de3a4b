"""Decide at which addresses a node may contact other nodes.

Strangers and members name these addresses, in reports, join answers and the log. They must not lead the node to a service that
its machine hides from the network.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field

from ariacluster.domain.member import parse_address
from ariacluster.protocol.allowed_networks import LINK_LOCAL, LOOPBACK, contains, is_this_machine, on_link
from ariacluster_node.peers.node_info import NodeInfo


@dataclass(frozen=True)
class PeerAddresses:
    """Decides whether this node may connect to another node's address (`host:port`). Thread-safe."""

    own_address: Callable[[], str] = lambda: "127.0.0.1"
    """Returns this node's IP address."""
    invited: Collection[str] = ()
    """The addresses that this node's owner has given. Only these may be host names."""
    neighbors: Callable[[], Collection[str]] = tuple
    """Returns the addresses of the cluster's other nodes that are known to run on this machine. It may block."""
    is_node_port: Callable[[int], bool] = lambda _: False
    """Returns whether a node on this machine has the port. It may know more nodes than `neighbors`."""
    _heard_over_loopback: set[str] = field(default_factory=set, init=False)
    """The addresses of nodes that a program on this machine has named."""

    async def check(self, address: str) -> tuple[str, int]:
        """Return host and port to connect to. Raise `ValueError` if the address is invalid or not allowed."""
        if address in self.invited:
            host, _, number = address.rpartition(":")
            return host.strip("[]"), int(number)
        host, port = parse_address(address)
        if not await self._is_allowed(address, host, port):
            raise ValueError("no node is known at this local address")
        return host, port

    async def _is_allowed(self, address: str, host: str, port: int) -> bool:
        if contains(LOOPBACK, host):
            return (
                contains(LOOPBACK, self.own_address())
                or address in self._heard_over_loopback
                or address in await asyncio.to_thread(self.neighbors)
            )
        if is_this_machine(host):
            return self.is_node_port(port) or any(
                neighbor.endswith(f":{port}") for neighbor in await asyncio.to_thread(self.neighbors)
            )
        # Allow a link-local address only if it is IPv6, or in a network that this machine is attached to. Any other may be a
        # cloud provider's metadata service, such as 169.254.169.254.
        return not contains(LINK_LOCAL, host) or host.startswith("fe80:") or contains(on_link(), host)

    def accepted(self, source: str, reports: Iterable[NodeInfo]) -> list[NodeInfo]:
        """Return the announcements from the IP address `source` whose addresses `accept` believes. Each takes a system call."""
        return [node for node in reports if self.accept(source, [node.api_address, node.raft_address])]

    def accept(self, source: str, addresses: Iterable[str | None]) -> bool:
        """Return whether to believe the machine at the IP address `source` when it says that a node has these addresses.

        Addresses that come over loopback are remembered, so that `check` allows them later.
        """
        try:
            hosts = {address: parse_address(address)[0] for address in addresses if address is not None}
        except ValueError:
            return False
        if contains(LOOPBACK, source):
            self._heard_over_loopback.update(hosts)
            return True
        return all(_may_name(source, host) for host in set(hosts.values()))


def _may_name(source: str, host: str) -> bool:
    """Return whether the machine at the IP address `source` can plausibly know a node at the IP address `host`.

    It can't know nodes at addresses that are out of its own reach, and the nodes on this machine announce themselves.
    """
    if contains(LOOPBACK, host):
        return False
    if is_this_machine(host):
        return is_this_machine(source)
    return not contains(LINK_LOCAL, host) or contains(LINK_LOCAL, source)
