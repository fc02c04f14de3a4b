"""End what a removed node could still use, and tell that node of its removal."""

import asyncio
import secrets
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Forbidden
from ariacluster.domain.event_kinds import Kind
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.peers.access import Lock
from ariacluster_node.peers.mutual_tls import is_signed_by
from ariacluster_node.peers.node_info import NodeInfo, RemovalNotice
from ariacluster_node.state.commands import Invite
from ariacluster_node.state.proposals import CREDENTIAL
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import until_next

INTERVAL_S = 5.0
"""Seconds between the leader's checks for removed nodes that know the signing key, or still count themselves as members."""


@dataclass(eq=False)
class RemovedAccess:
    """Follows up the removal of a node. The node that has removed it does that at once, and the leader if that fails."""

    replica: Replica
    local_node: LocalNode
    discovered: DiscoveredNodes
    peer_client: PeerClient

    def ending_tokens(self) -> list[str]:
        """Return the names of the tokens and logins that would end if a member were removed now."""
        lock = self.local_node.lock
        return [token.name for token in lock.tokens] if lock.has_unconfirmed_members else []

    async def end(self) -> None:
        """End the invitations and the signing key that a removed node knows. It could return, and forge links and tickets.

        If nobody has confirmed the members, that node may have been a neighbor's. Then the tokens and logins end, too, except
        the credential of the current request.
        """
        if not self._was_node_removed_since_new_key():
            return
        invitations = self.replica.committed.invitations.items()
        unused = [key for key, invitation in invitations if invitation.expires_at and not invitation.used]
        if unused:
            await self.replica.propose([Invite(key, 0) for key in unused])
        await self.local_node.change_lock(self._renewed)

    async def run(self) -> None:
        """While this node leads, call `end` and tell the removed nodes, until cancelled."""
        while True:
            await asyncio.sleep(until_next(INTERVAL_S))
            if self.replica.committed.removed_members and self.replica.leads_tasks:
                with suppress(AriaClusterError):
                    await self.end()
                await asyncio.gather(*map(self._tell, self._unaware_nodes()))

    def accept(self, notice: RemovalNotice) -> None:
        """Record that this node was removed, so that it goes on alone. Raises `Forbidden` unless a member has said so."""
        local_node, access = self.local_node, self.local_node.access
        text = self._text_to_sign(local_node.member.id, notice.access_version)
        certificate = access.certificates.get(notice.sender)
        if certificate is None or not is_signed_by(notice.sender, certificate, text, notice.signature):
            raise Forbidden("peer.members_only")
        # A node that was allowed in again has a newer list, so nobody can use an old notice against it.
        if notice.access_version > access.version:
            self.replica.exclusion = "join.removed"

    def _renewed(self, lock: Lock) -> Lock:
        if not self._was_node_removed_since_new_key():
            return lock
        own = tuple(token for token in lock.tokens if token.digest == CREDENTIAL.get())
        tokens = own if lock.has_unconfirmed_members else lock.tokens
        return replace(lock, signing_key=secrets.token_bytes(32), tokens=tokens)

    def _was_node_removed_since_new_key(self) -> bool:
        kinds = (entry.kind for entry in reversed(self.replica.committed.history.entries))
        return next((kind for kind in kinds if kind in (Kind.NODE_LEFT, Kind.CLUSTER_LOCKED)), None) is Kind.NODE_LEFT

    def _unaware_nodes(self) -> list[NodeInfo]:
        """Return the removed nodes that still announce this cluster. A firewall may keep them from asking a member."""
        state = self.replica.committed
        named = (node for node in self.discovered.nodes() if node.cluster_id == self.local_node.cluster_id)
        return [node for node in named if node.node_id in state.removed_members and node.node_id not in state.members]

    async def _tell(self, node: NodeInfo) -> None:
        version = self.replica.committed.access_version
        signature = self.local_node.peer_tls.identity.sign(self._text_to_sign(node.node_id, version))
        with suppress(AriaClusterError):
            notice = RemovalNotice(self.replica.node_id, version, signature)
            await self.peer_client.tell_removal(node.api_address, notice)

    def _text_to_sign(self, removed: str, access_version: int) -> bytes:
        return f"ariacluster-removal {self.local_node.cluster_fingerprint} {removed} {access_version}".encode()
