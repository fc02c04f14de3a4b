"""Decide which nodes join each other without a code, an invitation or the join secret. Each side checks for itself.

- One user's nodes on one machine do, unless the one that moves would lose its setup, or bring its files to a neighbor.
- Two machines of a LAN *pair* while both are new (`LocalNode.is_new`), and neither sees a used cluster of their name. So a node
  that joins unasked finds an empty cluster, and brings nothing.
"""

from dataclasses import dataclass
from enum import Enum, auto

from ariacluster.domain.member import Member
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.peers.node_info import JoinRequest, NodeInfo
from ariacluster_node.system.locality import Locality, SocketAddress

MAX_CHECKED = 64
"""Limit for the announced nodes that are considered at once. A stranger can announce any number."""


class Way(Enum):
    """The reason for which two nodes trust each other without a user."""

    SAME_USER = auto()
    PAIRING = auto()


@dataclass(frozen=True)
class UnaskedJoins:
    """Finds the `Way` to another node, for the node that asks to join and for the member that answers."""

    local_node: LocalNode
    discovered: DiscoveredNodes
    peer_client: PeerClient
    locality: Locality
    has_join_secret: bool

    def may_pair(self) -> bool:
        """Return whether this node is new, and no used cluster makes it doubtful whose another new node is."""
        local_node = self.local_node
        # A node that is still reading its log looks empty.
        is_current = local_node.membership is None or local_node.has_registered
        if self.has_join_secret or not (is_current and local_node.is_new):
            return False
        named = (node for node in self.discovered.nodes() if node.cluster_name == local_node.cluster_name)
        return all(node.is_new or node.temporary or node.cluster_id in ("", local_node.cluster_id) for node in named)

    async def way_to(self, api_address: str) -> Way | None:
        """Return why this node may join the node at this `HOST:PORT` unasked; None if it may not."""
        if await self.locality.own_user_listens(api_address):
            return Way.SAME_USER
        is_on_lan = self.may_pair() and await self.locality.is_on_lan(api_address.rpartition(":")[0])
        return Way.PAIRING if is_on_lan else None

    async def way_from(self, request: JoinRequest, remote: SocketAddress, local: SocketAddress) -> Way | None:
        """Return why the node that sends this request on this connection may join unasked; None if it may not."""
        if await self.locality.is_own_user(remote, local) and await self._runs_here(request.member):
            return None if request.has_downloads and self.local_node.unconfirmed_members() else Way.SAME_USER
        is_on_lan = request.is_new and self.may_pair() and await self.locality.is_on_lan(remote[0])
        return Way.PAIRING if is_on_lan else None

    async def hosts(self) -> list[NodeInfo]:
        """Return the nodes of other clusters into which this node may move without a user."""
        local_node, own = self.local_node, self.local_node.announcement()
        if local_node.membership and not local_node.membership.single_node:
            return []
        nodes = [node for node in self.discovered.joinable_nodes() if node.cluster_name == own.cluster_name]
        others = [node for node in nodes if node.cluster_id not in ("", own.cluster_id)][:MAX_CHECKED]
        if self.has_join_secret and (own.single_node or local_node.membership is None):
            return others
        if local_node.has_own_setup:
            return []
        return [node for node in others if await self.way_to(node.api_address)]

    async def _runs_here(self, member: Member) -> bool:
        """Return whether this node's user runs that node on this machine. The user's `ssh -R` also connects for strangers."""
        if not await self.locality.own_user_listens(member.api_address):
            return False
        return await self.peer_client.fetch_certificate(member.api_address) == member.certificate
