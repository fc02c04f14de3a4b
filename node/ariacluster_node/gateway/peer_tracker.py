"""A tracker for the peers that a magnet link names in `x.pe` (BEP 9), which aria2 ignores."""

import asyncio
from collections.abc import Sequence

from ariacluster.domain.url_parser import split
from ariacluster.protocol.allowed_networks import ip_of
from ariacluster_node.gateway.aria2_responses import Reply, reply_with
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.remote_file import ByteRange

MAX_PEERS = 50
"""The most peers that the tracker returns, which is as many as aria2 asks for."""

MAX_INTERVAL_S = 120
"""The longest interval between two announces. It is the one that aria2 uses while no tracker answers."""


class PeerTracker:
    """A built-in tracker that tells aria2 about fixed `peers`, each given as `host:port`.

    It is the torrent's first tracker, and aria2 asks no further tracker once one has answered. So every second announce fails
    on purpose, and aria2 goes on to the real trackers.
    """

    def __init__(self, network: OriginNetwork, peers: Sequence[str]) -> None:
        self._network = network
        self._peers = peers[:MAX_PEERS]
        self._announces = 0

    async def announce(self, query: str, _: ByteRange) -> Reply:
        """Answer an announce of aria2: alternately with the peers, and with a failure that sends aria2 to the next tracker."""
        # The count restarts at each `started` event, because aria2 starts twice for a magnet link in a Metalink: for
        # the metadata, and for the content.
        self._announces = 0 if "&event=started" in query else self._announces + 1
        if self._announces % 2:
            return reply_with(b"d14:failure reason12:ask the nexte")
        by_peer = await asyncio.gather(*map(self._look_up, self._peers))
        found = [address for addresses in by_peer for address in addresses]
        ipv4 = b"".join(address for address in found if len(address) == 6)
        ipv6 = b"".join(address for address in found if len(address) == 18)
        # The announce interval grows, because aria2 also uses it for the real trackers as long as they fail.
        interval = min(1 + self._announces**2, MAX_INTERVAL_S)
        return reply_with(b"d8:intervali%de5:peers%d:%b6:peers6%d:%be" % (interval, len(ipv4), ipv4, len(ipv6), ipv6))

    async def _look_up(self, peer: str) -> list[bytes]:
        """Return the addresses of a peer that the task may use, in compact form (BEP 23 and 7)."""
        url = split(f"//{peer}")
        try:
            addresses = await self._network.addresses(url.host, self._network.usual_reach) if url.port else []
        except GatewayError:
            return []
        return [address.packed + url.port.to_bytes(2) for address in map(ip_of, addresses) if address]
