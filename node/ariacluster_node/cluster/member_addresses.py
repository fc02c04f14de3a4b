"""Keep track of where the other members are, and look for those that are missing.

Anybody can announce or report a node, so that is only a hint: an address to try. Raft and the HTTP requests use an address
once the member has registered it in the log, or its certificate has answered there.
"""

import asyncio
from collections.abc import Iterable

from ariacluster.domain.member import host_port
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.peers.node_info import Membership, NodeInfo
from ariacluster_node.state.replica import Replica

MAX_CONCURRENT = 128
"""Limit for the addresses that are tried at the same time.

An address that doesn't answer takes a second, so trying all 254 of a home network takes two.
"""


class MemberAddresses:
    """Finds the current addresses (`host:port`) of the other members, and passes them on to Raft."""

    def __init__(self, own_id: str, replica: Replica, discovered: DiscoveredNodes) -> None:
        self._own_id = own_id
        self._replica = replica
        self._discovered = discovered
        self._registered: dict[str, str] = {}
        """The Raft address that each member had in the state at the last check."""
        self._located: dict[str, NodeInfo] = {}
        """The members that a search has found, by id. An entry stays until its member registers another address."""

    def reset(self) -> None:
        """Forget all addresses, because Raft was restarted and needs them again."""
        self._registered.clear()
        self._located.clear()

    def follow_state(self, *, is_current: bool) -> None:
        """Pass the addresses that members have registered since the last call on to Raft.

        `is_current` says whether this node's state has caught up with the log.
        """
        consensus = self._replica.consensus
        for member in self._replica.state.members.values():
            if member.id == self._own_id or self._registered.get(member.id) == member.raft_address:
                continue
            # An old log entry must not replace the saved address, at which the member has answered since.
            if not is_current and member.id in consensus.addresses():
                continue
            self._registered[member.id] = member.raft_address
            self._located.pop(member.id, None)
            consensus.set_address(member.id, member.raft_address)

    def located_api_addresses(self) -> dict[str, str]:
        """Return the API addresses at which a search has found members, by node id."""
        return {node: info.api_address for node, info in self._located.items()}

    def located_raft_addresses(self) -> dict[str, str]:
        """Return the Raft addresses of the members that a search has found, by node id."""
        return {node: info.raft_address for node, info in self._located.items() if info.raft_address}

    async def search(self, members: Iterable[str], own: Membership) -> None:
        """Look once for the `members` (ids) that this node can't reach: at their last addresses, and then at announced ones."""
        missing = {node for node in members if node != self._own_id and self._is_missing(node)}
        await self._try([address for node in missing for address in self._last_addresses(node, own)], missing, own)
        hints = [address for node in missing for address in self._discovered.hints_for(node)]
        tried = {address for node in missing for address in self._last_addresses(node, own)}
        await self._try([address for address in hints if address not in tried], missing, own)

    def _is_missing(self, node: str) -> bool:
        """Return whether this node should search for the member `node`.

        The leader searches for each member that isn't connected. A follower needs only its leader. Without a leader, it
        searches for all members, because any of them may know who leads now.
        """
        status = self._replica.status
        if status is None:
            return False
        if status.is_leader:
            return not self._replica.consensus.is_connected(node)
        return status.leader is None

    def _last_addresses(self, node: str, own: Membership) -> list[str]:
        """Return the API addresses of a member from trusted sources: the saved membership, the state, and Raft's connection."""
        addresses = [own.api_addresses[node]] if node in own.api_addresses else []
        if member := self._replica.state.members.get(node):
            addresses.append(member.api_address)
            # A member that has moved may have connected to this node from its new address.
            if raft_address := self._replica.consensus.addresses().get(node):
                addresses.append(host_port(raft_address.rpartition(":")[0].strip("[]"), member.port))
        return addresses

    async def _try(self, api_addresses: list[str], missing: set[str], own: Membership) -> None:
        """Ask who is at these addresses, and take the members that answer out of `missing`."""
        left = iter(dict.fromkeys(api_addresses))

        async def ask_in_turn() -> None:
            for api_address in left:
                if not missing:
                    return
                found = await self._discovered.locate_member(api_address)
                if found is None or found.node_id not in missing:
                    continue
                missing.remove(found.node_id)
                self._located[found.node_id] = found
                if found.cluster_id == own.cluster_id and found.raft_address:
                    self._replica.consensus.set_address(found.node_id, found.raft_address)

        await asyncio.gather(*(ask_in_turn() for _ in range(min(len(api_addresses), MAX_CONCURRENT))))
