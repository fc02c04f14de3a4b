"""Hand the leadership to another voter on request. Any node forwards the request to the leader."""

import asyncio

from ariacluster.domain.errors import Conflict, NoLeader, UnknownOutcome
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.state.replica import Replica

TRANSFER_TIMEOUT_S = 5.0
"""Seconds until another voter must have taken over. An election takes a fraction of a second."""

POLL_INTERVAL_S = 0.02
"""Seconds between checks for the new leader."""


class LeadershipTransfer:
    """Carries out a user's request to make another voter the leader."""

    def __init__(
        self, replica: Replica, local_node: LocalNode, node_actions: NodeActions, peer_client: PeerClient
    ) -> None:
        self._replica = replica
        self._local_node = local_node
        self._node_actions = node_actions
        self._peer_client = peer_client

    async def transfer(self, name_or_id: str, *, forwarded: bool) -> None:
        """Hand the leadership over to the voter `name_or_id`, or to any voter if that is empty.

        Returns once this node sees a new leader. `forwarded` says that the request comes from another node, and must not be
        forwarded again.
        """
        status = self._replica.status
        leader = self._local_node.leader()
        if status is None or leader is None:
            raise NoLeader("cluster.no_leader")
        target = self._node_actions.find(name_or_id) if name_or_id else None
        if target is not None and target.id == leader.id:
            raise Conflict("node_error.already_leader", node=target.name, field="node")
        if target is not None and target.id not in status.voters:
            raise Conflict("node_error.no_vote", node=target.name, field="node")
        if len(status.voters) == 1:
            raise Conflict("raft.only_voter")
        if leader.id == self._replica.node_id:
            await self._replica.consensus.transfer(timeout=TRANSFER_TIMEOUT_S, to=target.id if target else None)
        elif forwarded:
            raise NoLeader("raft.not_leader")
        else:
            await self._peer_client.transfer_leadership(leader, target.id if target else "")
        await self._wait_for_leader_change(leader.id)

    async def _wait_for_leader_change(self, before: str) -> None:
        try:
            async with asyncio.timeout(TRANSFER_TIMEOUT_S):
                while True:
                    leader = self._local_node.leader()
                    if leader is not None and leader.id != before:
                        return
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError:
            raise UnknownOutcome("raft.transfer_timeout") from None
