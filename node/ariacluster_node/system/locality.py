"""Tell how close the other end of a connection is: the same user of this machine, or a machine on the same LAN."""

import asyncio
from dataclasses import dataclass
from typing import Any

from ariacluster.host import networks, socket_users
from ariacluster.node_settings import Settings
from ariacluster.protocol.allowed_networks import ip_of, is_this_machine
from ariacluster_node.system.attached_networks import describe, network_of

SocketAddress = tuple[Any, ...]
"""One end of a connection, as `getpeername` or `getsockname` returns it."""


@dataclass(frozen=True)
class Locality:
    """Asks the operating system about connections and addresses, in a thread. If it doesn't know, the answer is no."""

    settings: Settings

    async def is_local_user(self, remote: SocketAddress, local: SocketAddress) -> bool:
        """Return whether a user who needs no token has opened this connection; see the settings `owner` and `published_on`."""
        return await asyncio.to_thread(self._is_local_user, remote, local)

    async def is_own_user(self, remote: SocketAddress, local: SocketAddress) -> bool:
        """Return whether another program of the user who runs this node has opened this connection."""
        return await asyncio.to_thread(socket_users.is_opened_by_user, remote, local)

    async def own_user_listens(self, api_address: str) -> bool:
        """Return whether this `HOST:PORT` is on this machine, and belongs to the user who runs this node."""
        host, _, port = api_address.rpartition(":")
        return await asyncio.to_thread(_own_user_listens, host.strip("[]"), int(port))

    async def is_on_lan(self, host: str) -> bool:
        """Return whether this IP address is another machine that no router or tunnel separates from this one."""
        return await asyncio.to_thread(_is_on_lan, host.strip("[]").removeprefix("::ffff:"))

    def _is_local_user(self, remote: SocketAddress, local: SocketAddress) -> bool:
        if self.settings.is_published_on_loopback and str(ip_of(remote[0])) in networks.default_gateways():
            return True
        return socket_users.is_opened_by_user(remote, local, self.settings.owner)


def _own_user_listens(host: str, port: int) -> bool:
    # No other name counts, because the network could resolve it to a stranger.
    return (host.lower() == "localhost" or is_this_machine(host)) and socket_users.own_user_listens(port)


def _is_on_lan(host: str) -> bool:
    lans = [describe(adapter.addresses, None) for adapter in networks.adapters() if adapter.is_lan]
    lan = network_of(host, lans)
    if lan is None or is_this_machine(host):
        return False
    # Some VPNs imitate Ethernet.
    return not any(networks.is_tunnel_address(str(address.ip)) for address in lan.addresses)
