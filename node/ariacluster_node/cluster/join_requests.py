"""Answer the nodes that ask to join, and check their right to. `bootstrap.py` is the side that asks."""

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, Forbidden, NoLeader, NotReady, UnknownOutcome, by_code
from ariacluster.domain.member import Member
from ariacluster.protocol.codes import join_key
from ariacluster_node.cluster.cluster_choice import cluster_to_join
from ariacluster_node.cluster.join_proofs import Channel
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.names.choice import as_admitted
from ariacluster_node.cluster.unasked_joins import UnaskedJoins, Way
from ariacluster_node.peers.access import Lock
from ariacluster_node.peers.mutual_tls import is_signed_by
from ariacluster_node.peers.node_info import JoinRequest, JoinResponse, Membership
from ariacluster_node.state.commands import OLDEST_COMMAND_VERSION, Admit, Unregister
from ariacluster_node.state.queries.admission import check_admission
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.locality import SocketAddress

ADMISSION_TIMEOUT_S = 1.5
"""Seconds for the majority to confirm an admission: longer than an election, and shorter than the joining node waits."""


class JoinRequests:
    """Decides whether a node may join this node's cluster, and makes it a member."""

    def __init__(
        self, local_node: LocalNode, replica: Replica, unasked: UnaskedJoins, clock: Clock, join_secret: str
    ) -> None:
        self._local_node = local_node
        self._replica = replica
        self._unasked = unasked
        self._clock = clock
        self._secret_key = join_key(join_secret)
        """The key of the join secret in this node's settings; empty if there is no secret."""
        self.refusals: dict[bytes, AriaClusterError] = {}
        """The reason for which the last node with a valid invitation could not join, by that invitation's key."""

    async def answer(self, request: JoinRequest, remote: SocketAddress, local: SocketAddress) -> JoinResponse:
        """Admit the asking node, and return what it needs to connect: the cluster's key, members and addresses.

        `remote` and `local` are the ends of the request's connection. Admitting a node takes a majority. Otherwise that node
        would give up its own cluster and get nothing for it. A member that only asks for the member list needs none.

        Raises `Forbidden` if the node lacks a valid credential, `Conflict` if it can't join, and `Unavailable` if it should
        try again later.
        """
        node, me = request.member, self._local_node.member
        channel = Channel(node.certificate, me.certificate)
        if not is_signed_by(node.id, node.certificate, channel.transcript("request"), request.signature):
            raise Forbidden("join.bad_certificate", field="signature")
        asks_only_for_members = self._is_member(node) and request.from_cluster == self._membership.cluster_id
        if not asks_only_for_members:
            try:
                await self._let_in(request, channel, remote, local)
            except Conflict as error:
                if request.invited and (key := self._proven_key(request, channel)):
                    self.refusals = {key: error}
                raise
        proof = channel.prove("response", self._proven_key(request, channel))
        left_at_version = self._membership.predecessors.get(request.from_cluster)
        return JoinResponse(self._membership_to_send(), proof, left_at_version, me.command_version)

    async def _let_in(
        self, request: JoinRequest, channel: Channel, remote: SocketAddress, local: SocketAddress
    ) -> None:
        self._check_cluster(request)
        await self._confirm_majority()
        has_credential = bool(request.proof) or request.disconnected
        way = None if has_credential else await self._unasked.way_from(request, remote, local)
        self._check_cluster(request)  # Check again, because a merge may have begun during the wait.
        if self._is_member(request.member):
            self._check_return(request)
        invitation = self._replica.committed.invitations.get(self._proven_key(request, channel))
        has_unused_invitation = invitation is not None and not invitation.used
        if has_unused_invitation or not all(map(self._is_member, (request.member, *request.companions))):
            await self._admit(request, channel, way)

    def _membership_to_send(self) -> Membership:
        """Return this node's membership with the current members and their addresses."""
        own, me = self._membership, self._local_node.member
        # The saved membership lacks the nodes that have joined a moment ago.
        addresses = {node: member.api_addresses for node, member in self._replica.committed.members.items()}
        peers = {**own.peers, me.id: me.raft_address}
        # A node without a log dials the peers one by one, in this order.
        if (leader := self._local_node.leader()) and leader.id in peers:
            peers = {leader.id: peers[leader.id], **peers}
        return replace(
            own,
            access=self._local_node.access,
            peers=peers,
            api_addresses={**own.api_addresses, me.id: me.api_address},
            addresses={**addresses, **own.addresses, me.id: me.api_addresses},
            predecessors={},
            is_new=self._local_node.is_new,
        )

    @property
    def _membership(self) -> Membership:
        if self._local_node.membership is None:
            raise NotReady("cluster.not_joined")
        return self._local_node.membership

    def _is_member(self, node: Member) -> bool:
        return self._local_node.access.certificates.get(node.id) == node.certificate

    def _proven_key(self, request: JoinRequest, channel: Channel) -> bytes:
        """Return the key of the invitation or join secret that the request proves to know; empty if it proves none."""
        keys = self._replica.committed.invitations if request.invited else [self._secret_key]
        return channel.proven_key("request", request.proof, keys)

    def _comes_from_predecessor(self, request: JoinRequest) -> bool:
        """Return whether the asking node comes from a cluster that this one has replaced, by a recovery or a merge."""
        predecessors = {self._membership.recovered_from, *self._replica.committed.merged_clusters}
        return bool(request.from_cluster) and request.from_cluster in predecessors

    async def _confirm_majority(self) -> None:
        """Wait until a majority has confirmed that this node's state is current. Raises `NoLeader` or `NotReady`."""
        try:
            await self._replica.consensus.barrier(timeout=ADMISSION_TIMEOUT_S)
        except NoLeader, UnknownOutcome:
            raise NoLeader("join.no_majority", node=self._local_node.member.name) from None
        # Admit nobody into a cluster that is still being set up. Its lock arrives when the first member registers, and after
        # a merge or recovery, the other members arrive with the import of the old state.
        if not (self._replica.committed.members and self._replica.import_done):
            raise NotReady("cluster.catching_up")

    def _check_cluster(self, request: JoinRequest) -> None:
        """Raise an error if the node asks for another cluster, is too old, or if this cluster can't admit nodes right now."""
        state, node, own = self._replica.committed, request.member, self._membership
        # A node that has missed the move of its cluster still has the old name.
        if request.cluster_name != own.cluster_name and request.from_cluster not in own.predecessors:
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
        """Raise `Conflict` if a node that is already a member asks to join as if it were new.

        Such a node has a copy of a member's data folder, or has lost its log and with it the record of its votes.
        """
        known = self._replica.committed.members.get(request.member.id)
        remembers = request.from_cluster == self._membership.cluster_id or self._comes_from_predecessor(request)
        followers = self._replica.consensus.followers()
        is_connected = any(follower.node == request.member.id and follower.connected for follower in followers)
        # A node that was admitted, but has not registered yet, may have missed our answer.
        repeats_first_request = known and known.joining and not is_connected
        if not (remembers or repeats_first_request):
            if request.from_cluster:
                raise Conflict("join.still_member", node=request.member.name)
            raise Conflict("join.duplicate_id", id=request.member.id, field="node_id")

    async def _admit(self, request: JoinRequest, channel: Channel, way: Way | None) -> None:
        """Check the credentials of a node that isn't a member yet, and propose `Admit` for it."""
        was_removed = request.member.id in self._replica.committed.removed_members
        if request.disconnected and request.from_cluster == self._membership.cluster_id:
            # A member that was restored from a backup has never heard of the node, which must then keep its state.
            raise Forbidden("join.removed_from_locked" if was_removed else "join.locked")
        if request.disconnected and not self._comes_from_predecessor(request):
            raise Conflict("join.not_successor", field="from_cluster")
        if request.member.id in self._replica.consensus.status().voters and not self._is_member(request.member):
            raise Conflict("join.duplicate_id", id=request.member.id, field="node_id")
        if self._replica.committed.lock is None:
            # This node is about to close a cluster that version 0.1.0 has left open.
            raise NotReady("cluster.catching_up")
        key = self._proven_key(request, channel)
        if request.proof and not key:
            raise Forbidden("join.wrong_code" if request.invited else "join.wrong_secret")
        member, *companions = (
            as_admitted(node, self._replica.committed) for node in (request.member, *request.companions)
        )
        if request.invited:
            command = Admit(member, key, companions=tuple(companions))
        else:
            command = Admit(member, knows_secret=bool(key) or (way is not None and not was_removed))
        # The state machine decides. This check only keeps strangers from filling the log.
        if refusal := check_admission(self._replica.committed, command, self._clock.now()):
            raise by_code(refusal.code)(refusal.detail)
        if request.has_secrets:
            self._local_node.require_confirmed()
        if self._membership.single_node:
            better = cluster_to_join(self._local_node.announcement(), await self._unasked.hosts())
            if better and not command.invitation:
                raise NotReady("join.redirect", node=better.nodes[0].node_name)
            # Save first that this node is no longer alone. Otherwise it could restart, join another cluster by itself, and
            # leave the new member behind.
            await self._local_node.update_membership(single_node=False)
        await (self._pair(command) if way is Way.PAIRING else self._replica.change(command))

    async def _pair(self, command: Admit) -> None:
        """Admit a node that has no credential. Raises `Forbidden` if the cluster has been used meanwhile."""

        def unconfirmed(lock: Lock) -> Lock:
            return replace(lock, has_unconfirmed_members=True)

        # The mark comes first, so that no secret is stored beside the new member. An admin may clear it in between.
        await self._local_node.change_lock(unconfirmed)
        await self._replica.change(command)
        if not self._local_node.is_new:
            await self._replica.change(Unregister(command.member.id))
            raise Forbidden("join.locked")
        await self._local_node.change_lock(unconfirmed)
