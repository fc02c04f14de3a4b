"""Answer the nodes that ask to join, and check their invitations or join secret. `bootstrap.py` is the side that asks."""

from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, Forbidden, NoLeader, NotReady, UnknownOutcome, by_code
from ariacluster.domain.member import Member
from ariacluster_node.cluster.cluster_choice import cluster_to_join
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.join_proofs import Channel, join_key
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.peers.mutual_tls import is_signed_by
from ariacluster_node.peers.node_info import JoinRequest, JoinResponse, Membership
from ariacluster_node.state.commands import OLDEST_COMMAND_VERSION, Admit
from ariacluster_node.state.handlers.member_handlers import check_admission
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock

ADMISSION_TIMEOUT_S = 1.5
"""Time for the majority to confirm an admission: longer than an election, shorter than the other node waits."""


class JoinRequests:
    """Admits nodes. `join_secret`: from this node's settings; empty if it has none."""

    def __init__(
        self, local_node: LocalNode, replica: Replica, discovered: DiscoveredNodes, clock: Clock, join_secret: str
    ) -> None:
        self._local_node = local_node
        self._replica = replica
        self._discovered = discovered
        self._clock = clock
        self._secret_key = join_key(join_secret)

    async def answer(self, request: JoinRequest) -> JoinResponse:
        """Return what a node needs to connect as a learner, once it is a member.

        An open cluster admits every node that asks for it by name, but only with a majority: otherwise that node would give
        up its own cluster and get nothing for it. A member that asks for the current list needs no majority.

        Raises `Forbidden` if the node lacks a valid credential, `Conflict` if it can't join, and `Unavailable` if not now.
        """
        node, me = request.member, self._local_node.member
        channel = Channel(node.certificate, me.certificate)
        if not is_signed_by(node.id, node.certificate, channel.transcript("request"), request.signature):
            raise Forbidden("join.bad_certificate", field="signature")
        if not (self._is_member(node) and request.from_cluster == self._membership.cluster_id):
            self._check_cluster(request)
            await self._confirm_majority()
            self._check_cluster(request)  # a merge may have begun meanwhile
            if self._is_member(node):
                self._check_return(request)
            if not all(map(self._is_member, (node, *request.companions))):
                await self._admit(request, channel)
        own = self._membership
        membership = replace(
            own,
            access=self._local_node.access,
            peers={**own.peers, me.id: me.raft_address},
            api_addresses={**own.api_addresses, me.id: me.api_address},
            predecessors={},
        )
        proof = channel.prove("response", self._proven_key(request, channel))
        return JoinResponse(membership, proof, own.predecessors.get(request.from_cluster), me.command_version)

    @property
    def _membership(self) -> Membership:
        if self._local_node.membership is None:
            raise NotReady("cluster.not_joined")
        return self._local_node.membership

    def _is_member(self, node: Member) -> bool:
        return self._local_node.access.certificates.get(node.id) == node.certificate

    def _proven_key(self, request: JoinRequest, channel: Channel) -> bytes:
        keys = self._replica.committed.invitations if request.invited else [self._secret_key]
        return channel.proven_key("request", request.proof, keys)

    def _comes_from_predecessor(self, request: JoinRequest) -> bool:
        predecessors = {self._membership.recovered_from, *self._replica.committed.merged_clusters}
        return bool(request.from_cluster) and request.from_cluster in predecessors

    async def _confirm_majority(self) -> None:
        try:
            await self._replica.consensus.barrier(timeout=ADMISSION_TIMEOUT_S)
        except (NoLeader, UnknownOutcome):
            raise NoLeader("join.no_majority", node=self._local_node.member.name) from None
        # A new cluster gets its lock with its first member, and the other members with the import.
        if not (self._replica.committed.members and self._replica.import_done):
            raise NotReady("cluster.catching_up")

    def _check_cluster(self, request: JoinRequest) -> None:
        """Raise an error if this is not the right cluster for the node, or not now."""
        state, node, own = self._replica.committed, request.member, self._membership
        if request.cluster_name != own.cluster_name:
            raise Conflict("join.other_name", name=own.cluster_name, field="cluster_name")
        if self._local_node.leaving or state.successor is not None:
            raise NotReady("cluster.merging")
        if node.command_version < max(state.command_version, OLDEST_COMMAND_VERSION):
            raise Conflict("join.too_old", version=node.version, node=node.name, field="version")
        if self._local_node.announcement().standalone:
            raise NoLeader("join.no_majority", node=self._local_node.member.name)
        if request.from_cluster and not self._replica.ready:
            raise NotReady("cluster.catching_up")

    def _check_return(self, request: JoinRequest) -> None:
        """Refuse a member that has forgotten its cluster. It has a copy of a member's data folder, or has lost its log and
        with it its votes."""
        known = self._replica.committed.members.get(request.member.id)
        remembers = request.from_cluster == self._membership.cluster_id or self._comes_from_predecessor(request)
        is_connected = any(f.node == request.member.id and f.connected for f in self._replica.consensus.followers())
        if not (remembers or (known and known.joining and not is_connected)):
            if request.from_cluster:
                raise Conflict("join.still_member", node=request.member.name)
            raise Conflict("join.duplicate_id", id=request.member.id, field="node_id")

    async def _admit(self, request: JoinRequest, channel: Channel) -> None:
        if request.disconnected and request.from_cluster == self._membership.cluster_id:
            raise Forbidden("join.removed_from_locked" if self._local_node.lock else "join.removed")
        if request.disconnected and not self._comes_from_predecessor(request):
            raise Conflict("join.not_successor", field="from_cluster")
        if request.member.id in self._replica.consensus.status().voters and not self._is_member(request.member):
            raise Conflict("join.duplicate_id", id=request.member.id, field="node_id")
        if self._local_node.lock and not self._replica.committed.lock:
            raise NotReady("cluster.catching_up")  # This node has a password, and is about to lock the cluster.
        key = self._proven_key(request, channel)
        if request.proof and not key:
            raise Forbidden("join.wrong_code" if request.invited else "join.wrong_secret")
        if request.locked and self._local_node.access.lock is None:
            raise Forbidden("join.open")
        if request.invited:
            command = Admit(request.member, key, companions=request.companions)
        else:
            command = Admit(request.member, knows_secret=bool(key))
        # The state machine decides. This check only keeps strangers from filling the log.
        if refusal := check_admission(self._replica.committed, command, self._clock.now()):
            raise by_code(refusal.code)(refusal.detail)
        if self._membership.single_node:
            better = cluster_to_join(self._local_node.announcement(), self._discovered.joinable_nodes())
            if better and not command.invitation:
                raise NotReady("join.redirect", node=better.nodes[0].node_name)
            # Save this first. Otherwise this node could restart, and leave the other one for another cluster.
            await self._local_node.update_membership(single_node=False)
        await self._replica.change(command)
