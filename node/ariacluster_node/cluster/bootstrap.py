"""Find this node's cluster when it starts: rejoin the saved one, join one on the LAN, or create a new one."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import structlog

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import (
    AriaClusterError,
    ConfigError,
    Conflict,
    Forbidden,
    NoLeader,
    StartFailed,
    Unavailable,
)
from ariacluster.domain.member import Member
from ariacluster.messages import message, to_text
from ariacluster.node_settings import Settings
from ariacluster.protocol.codes import code_advice, join_key
from ariacluster.timing import Backoff
from ariacluster_node.cluster import cluster_choice
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.invitations import OwnCode
from ariacluster_node.cluster.join_proofs import Channel
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster.unasked_joins import UnaskedJoins, Way
from ariacluster_node.peers.access import Access, Lock
from ariacluster_node.peers.node_info import MAX_UNREACHABLE, JoinRequest, JoinResponse, Membership, NodeInfo
from ariacluster_node.peers.passwords import create_lock
from ariacluster_node.state.commands import OLDEST_COMMAND_VERSION
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import race, until_next, with_jitter

log = structlog.get_logger()

LISTEN_S = 2.0
"""Seconds that a new node listens for other nodes before it joins or creates a cluster.

Up to 50 % are added at random, so that two nodes that start together don't create two clusters.
"""

FIRST_RETRY_S, MAX_RETRY_S = 0.5, 3.0
"""The first and the longest delay in seconds after a failed attempt to join. Many nodes may be asking the same member."""

MEMBER_WAITS_S = 6.0
"""Seconds that a member waits for the answer to a join request. Unlike a new node, it has other work in the same loop."""

SLOW_START_S = 30.0
"""Seconds for which a refused connection is taken for a node that is still starting, and not for a firewall."""

POLL_INTERVAL_S = 0.2
"""Seconds between checks of the nodes on the LAN."""


PATIENCE_S = 4.0
"""Seconds until a new node warns that it is waiting. Nodes that start together wait for each other for a moment."""

LEADERLESS_S = 10.0
"""Seconds that a new node waits for a cluster that has no majority.

After that, it creates a cluster of its own. The two clusters can be merged later.
"""

LEADERLESS_PER_NODE_S = 2.0
"""A new node waits longer if many nodes of that cluster are running. They are then most likely just busy."""

PROBE_INTERVAL_S = 5.0
"""Seconds between checks of whether this node can connect to a cluster that it should join."""

MAX_OFFERS = 4
"""The most nodes to which this node offers its code at once. A stranger can announce any number of invitations."""

FIRST_PROBES = 4
"""The number of one cluster's nodes that are tried first. One answer is enough, and each one lists all nodes."""

MAX_PROBES = 32
"""Limit for the nodes of one cluster that are tried. A stranger can announce any number."""


class Bootstrap:
    """Joins or creates a cluster when the node starts, and sends all of this node's requests to join."""

    def __init__(
        self,
        local_node: LocalNode,
        discovered: DiscoveredNodes,
        peer_client: PeerClient,
        clock: Clock,
        settings: Settings,
        *,
        unasked: UnaskedJoins,
        own_code: OwnCode,
        before_first_cluster: Callable[[], Awaitable[None]],
    ) -> None:
        self._local_node = local_node
        self._discovered = discovered
        self._peer_client = peer_client
        self._clock = clock
        self._settings = settings
        self.unasked = unasked
        self.own_code = own_code
        self._before_first_cluster = before_first_cluster
        """Awaited just before a new node becomes a member for the first time."""
        self.inviting_cluster = settings.cluster
        """The name of the cluster that the invitations in this node's settings are for."""
        self.invited_by = settings.join_codes
        """The API addresses of `--join`, each with its invitation code; the code is empty if none was given."""
        self.waiting_for = ""
        """A message about what keeps this node from joining a cluster; empty if nothing does."""
        self._logged: dict[str, str] = {}
        self._waiting_cause = ""
        self._warned: set[str] = set()
        self._waiting_since: float | None = None
        self._leaderless_since: float | None = None
        self._backoff = Backoff(FIRST_RETRY_S, MAX_RETRY_S)
        self._way_back_lock = asyncio.Lock()
        self._first_cluster: Membership | None = None
        self._has_first_cluster = asyncio.Event()

    async def run(self) -> Membership:
        """Return this node's membership, after joining or creating a cluster if it has none. That may take indefinitely.

        Raises `StartFailed` if a copy of this node is running, or if its invitation is refused.
        """
        if (known := self._local_node.membership) is not None:
            await self._reject_copies(known)
            log.info("rejoining cluster", cluster=known.cluster_id, peers=len(known.peers))
            return known
        await race(self._search(), self._wait_for_adoption())
        membership = self._first_cluster
        assert membership is not None
        await self._before_first_cluster()
        await self._local_node.save_membership(membership)
        self.waiting_for = ""
        return membership

    def adopt(self, membership: Membership) -> bool:
        """End the search for a first cluster with `membership`. Return False if this node already has a cluster."""
        if self._first_cluster or self._local_node.membership:
            return False
        self._first_cluster = membership
        self._has_first_cluster.set()
        return True

    async def _search(self) -> None:
        self.adopt(await (self._join_invited() if self.invited_by else self._join_or_create()))

    async def _wait_for_adoption(self) -> None:
        await self._has_first_cluster.wait()

    async def request_join(
        self,
        api_address: str,
        *,
        code: str = "",
        pinned: bool = False,
        disconnected: bool = False,
        companions: tuple[Member, ...] = (),
        cluster_name: str = "",
    ) -> JoinResponse:
        """Ask the node at `api_address` to admit this node, and return its answer.

        A refusal is logged and raised. It is `Forbidden` if either node lacks the credential that the other requires.

        Args:
            code: An invitation code. Without one, the nodes need the join secret, or a `Way` to each other.
            pinned: Ask only if the node there has the certificate of a member.
            disconnected: This node has lost contact with its cluster, and asks only for that cluster or its successor.
            companions: Other members that move along, and are admitted with the same invitation.
            cluster_name: The name of the other cluster, if a user has chosen it. By default, it must have this node's.
        """
        cluster_name = cluster_name or self._local_node.cluster_name
        try:
            async with asyncio.timeout(MEMBER_WAITS_S if self._local_node.membership else None):
                return await self._exchange_proofs(api_address, cluster_name, code, pinned, disconnected, companions)
        except TimeoutError:
            raise Unavailable("peer.slow", address=api_address) from None
        except AriaClusterError as error:
            self._log_once(api_address, error.detail)
            self._report_refusal(api_address, error)
            if isinstance(error, Forbidden) and not code:
                self._discovered.note_refusal(api_address)
            if cause_of(error.message) is Cause.NEEDS_INVITATION and self.unasked.may_pair():
                # That cluster has probably just been used, and its announcement doesn't say so yet.
                await self._discovered.exchange_nodes([api_address])
            if isinstance(error, NoLeader) and self._leaderless_since is None:
                self._leaderless_since = self._clock.monotonic()
            raise

    async def _exchange_proofs(
        self,
        api_address: str,
        cluster_name: str,
        code: str,
        pinned: bool,
        disconnected: bool,
        companions: tuple[Member, ...],
    ) -> JoinResponse:
        """Send the join request with this node's proof of the code or secret, and check the proof in the answer."""
        local_node = self._local_node
        key = join_key(code or self._settings.join_secret)
        needs_way = not (key or pinned)
        # A linked member may accept no connections, and its certificate is known.
        certificate = local_node.access.certificates.get(self._discovered.linked_at(api_address)) if pinned else None
        way = await self.unasked.way_to(api_address) if needs_way else None
        if needs_way and way is None:
            raise Forbidden("join.locked")
        certificate = certificate or await self._peer_client.fetch_certificate(api_address)
        # Another user may have taken the port meanwhile.
        if way and way is not await self.unasked.way_to(api_address):
            raise Forbidden("join.locked")
        channel = Channel(local_node.member.certificate, certificate)
        if pinned and not local_node.peer_tls.member_of(channel.member):
            raise Forbidden("join.unknown_node", address=api_address)
        request = JoinRequest(
            member=local_node.member,
            cluster_name=cluster_name,
            signature=local_node.peer_tls.identity.sign(channel.transcript("request")),
            proof=channel.prove("request", key),
            invited=bool(code),
            locked=local_node.has_password or way is Way.PAIRING,
            is_new=way is Way.PAIRING,
            has_downloads=local_node.has_downloads,
            has_secrets=not pinned and await local_node.has_secrets(),
            from_cluster=local_node.membership.cluster_id if local_node.membership else "",
            disconnected=disconnected,
            companions=companions,
        )
        response = await self._peer_client.request_join(api_address, channel.member, request)
        if key and not pinned and not channel.proven_key("response", response.proof, [key]):
            raise Forbidden("join.unproven", address=api_address)
        if response.command_version < OLDEST_COMMAND_VERSION:
            raise Conflict("join.cluster_too_old", address=api_address)
        if not pinned and response.membership.cluster_name != cluster_name:
            raise Conflict("join.other_name", name=response.membership.cluster_name)
        return response

    async def offer_code(self, nodes: Sequence[NodeInfo]) -> Membership | None:
        """Ask those of these nodes that invite somebody whether an admin has entered this node's code. They must prove it."""
        local_node = self._local_node
        others = [node for node in nodes if node.inviting and node.cluster_id != local_node.cluster_id]
        named = [node for node in others if node.cluster_name == local_node.cluster_name]
        for node in secrets.SystemRandom().sample(named, min(MAX_OFFERS, len(named))):
            code = await self.own_code.get()
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(MEMBER_WAITS_S):
                    response = await self._exchange_proofs(node.api_address, node.cluster_name, code, False, False, ())
                await self.own_code.renew()
                return response.membership
        return None

    async def awaited_hosts(self) -> list[str]:
        """Return the names of the nodes whose cluster this lone node should join, and for which it needs its code."""
        local_node, own = self._local_node, self._local_node.announcement()
        is_searching = local_node.membership is None and not self._settings.only_joins
        if is_searching or not local_node.is_alone:
            return []
        former = local_node.membership.predecessors if local_node.membership else {}
        for nodes in cluster_choice.other_clusters(own, self._discovered.nodes()):
            other = cluster_choice.best_informed(nodes)
            if other.cluster_id in own.unreachable:
                continue  # A code is of no use yet. The status says how to open the firewall.
            moves = not own.cluster_id or cluster_choice.moves_into(own, other)
            if other.cluster_id in former or (moves and not other.temporary and not await self._gets_in(other)):
                return sorted(node.node_name for node in nodes)
        return []

    async def _gets_in(self, other: NodeInfo) -> bool:
        """Return whether this node can expect the cluster of `other` to admit it without a code."""
        if other not in self._discovered.joinable_nodes():
            return False
        return bool(self.invited_by.get(other.api_address)) or other in await self.unasked.hosts()

    async def log_code(self) -> None:
        """Tell the user once how to add this node to each cluster for which it needs its code."""
        if hosts := await self.awaited_hosts():
            code = await self.own_code.get()
            hint = " ".join(map(to_text, code_advice(code, hosts, has_losses=self._local_node.has_own_setup)))
            if hint not in self._warned:
                self._warned.add(hint)
                log.warning("waiting to be allowed", hint=hint)

    def create_membership(self, lock: Lock | None, *, recovered_from: str = "", is_new: bool = False) -> Membership:
        """Return the membership of a new cluster that has only this node. Nothing is saved yet.

        For a recovery, `recovered_from` is the id of the cluster that the new one replaces.
        """
        me = self._local_node.member
        return Membership(
            cluster_id=secrets.token_hex(8),
            cluster_name=self._local_node.cluster_name,
            key=secrets.token_hex(32),
            peers={me.id: me.raft_address},
            api_addresses={me.id: me.api_address},
            addresses={me.id: me.api_addresses},
            created_at=self._clock.now(),
            single_node=not recovered_from,
            recovered_from=recovered_from,
            access=Access(certificates={me.id: me.certificate}, lock=lock),
            is_new=is_new,
        )

    async def find_reachable(self, nodes: Sequence[NodeInfo]) -> list[NodeInfo]:
        """Return some of one cluster's nodes that this node can connect to. If none, announce that cluster as unreachable.

        Many are tried at once, so that any number of nodes behind firewalls cost only two seconds.
        """
        cluster_id = nodes[0].cluster_id
        # The first ones are tried twice, because a lost packet must not decide which cluster moves.
        reachable = await self._probe_nodes(nodes[:FIRST_PROBES]) or await self._probe_nodes(nodes[:MAX_PROBES])
        others = tuple(other for other in self._local_node.unreachable_clusters if other != cluster_id)
        unreachable = others if reachable else (cluster_id, *others)
        self._local_node.unreachable_clusters = tuple(sorted(unreachable[:MAX_UNREACHABLE]))
        return reachable

    async def _probe_nodes(self, nodes: Sequence[NodeInfo]) -> list[NodeInfo]:
        """Return the nodes that answer, or else those that are only slow."""
        results = await asyncio.gather(*(self._probe(node.api_address) for node in nodes))
        answers = list(zip(nodes, results, strict=True))
        # Private addresses repeat behind NAT, so a different node may answer.
        answering = [node for node, answer in answers if answer == node.node_id]
        return answering or [node for node, answer in answers if answer is Cause.NODE_SLOW]

    async def _probe(self, api_address: str) -> str | Cause:
        """Return the id of the node that answers at this address, or the cause for which none does."""
        try:
            # The other nodes in the answer are not stored. Two clusters would keep telling each other of a node that is gone.
            known = await self._peer_client.exchange_nodes(api_address, self._local_node.announcement())
        except AriaClusterError as error:
            return cause_of(error.message) or Cause.NODE_UNREACHABLE
        return known[0].node_id

    async def find_way_back(self, sender: NodeInfo) -> list[NodeInfo]:
        """Return the nodes through which this node could join the cluster of `sender`, at the addresses that work from here."""
        if self._discovered.only is not None:  # A laptop away from home talks only to its members.
            return []
        known = [node for node in self._discovered.nodes() if node.cluster_id == sender.cluster_id]
        # Anybody can ask, so requests take turns. Otherwise, a flood of them would use up this node's sockets.
        async with self._way_back_lock:
            return await self.find_reachable([sender, *known])

    async def watch_other_clusters(self) -> None:
        """Keep checking whether this node can connect to the clusters that it should join, until cancelled."""
        local_node = self._local_node
        while True:
            await asyncio.sleep(until_next(PROBE_INTERVAL_S))
            own = local_node.announcement()
            clusters = cluster_choice.other_clusters(own, self._discovered.nodes())[:MAX_UNREACHABLE]
            present = {nodes[0].cluster_id for nodes in clusters}
            local_node.unreachable_clusters = tuple(sorted(present.intersection(own.unreachable)))
            for nodes in clusters:
                other = cluster_choice.best_informed(nodes)
                is_blocked = own.cluster_id in other.unreachable or other.cluster_id in own.unreachable
                if is_blocked or cluster_choice.moves_into(own, other):
                    await self.find_reachable(nodes)

    async def _try_join(self, api_address: str, code: str = "") -> Membership | None:
        """Ask one node to admit this node. If it refuses, return None after a pause.

        Raises `ConfigError` if it rejects the invitation.
        """
        try:
            membership = (await self.request_join(api_address, code=code)).membership
        except AriaClusterError as error:
            if code and isinstance(error, Forbidden):
                raise ConfigError(error.message, field="join") from None
            await asyncio.sleep(with_jitter(self._backoff.next_delay()))
            return None
        log.info("joining cluster", cluster=membership.cluster_id, api_address=api_address)
        return membership

    async def _join_invited(self) -> Membership:
        """Ask the nodes of `--join` again and again, until one admits this node."""
        while True:
            for api_address in await self._skip_silent(list(self.invited_by)):
                code = self.invited_by[api_address]
                # The answer says whether that cluster is new, and whether it has an invitation.
                nodes = [] if code else await self._discovered.exchange_nodes([api_address])
                if membership := await self.offer_code(nodes) or await self._try_join(api_address, code):
                    return membership
            await self.log_code()

    async def _skip_silent(self, addresses: list[str]) -> list[str]:
        """Return the addresses at which another node answers, or all if there is none. Each silent one would cost seconds."""
        if len(addresses) == 1:
            return addresses
        answers = zip(addresses, await asyncio.gather(*map(self._probe, addresses)), strict=True)
        me = self._local_node.member.id
        return [address for address, node in answers if not isinstance(node, Cause) and node != me] or addresses

    async def _join_or_create(self) -> Membership:
        """Listen for other nodes, and then join their cluster, wait for another node to create one, or create one."""
        if not self._settings.mdns:
            return await self._create_cluster()
        await asyncio.sleep(LISTEN_S + secrets.randbelow(1000) / 1000 * LISTEN_S / 2)
        contacted: set[str] = set()
        while True:
            name = self._local_node.cluster_name
            named = [info for info in self._discovered.nodes() if info.cluster_name == name]
            if membership := await self.offer_code(named):
                return membership
            nodes = [*(info for info in named if not info.cluster_id), *await self.unasked.hosts()]
            match cluster_choice.decide(self._local_node.member.id, name, nodes):
                case cluster_choice.CreateCluster() if self._settings.only_joins:
                    self._report_wait("secret", "join.waiting_for_locked")
                    await self.log_code()
                case cluster_choice.CreateCluster():
                    # Before creating a cluster, ask each node on the LAN once: it may know nodes that this node has missed.
                    uncontacted = [info.api_address for info in nodes if info.api_address not in contacted]
                    if not uncontacted:
                        return await self._create_cluster()
                    contacted.update(uncontacted)
                    await self._discovered.exchange_nodes(uncontacted)
                    continue
                case cluster_choice.Wait(target):
                    self._log_once("wait", f"{target} creates the cluster")
                    self._report_wait("wait", message("join.waiting_for_creator", node=target))
                case cluster_choice.Join(members):
                    if membership := await self._join_through(members):
                        return membership
                    if self._gives_up_on(members):
                        return await self._create_cluster()
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _join_through(self, members: Sequence[NodeInfo]) -> Membership | None:
        """Ask the reachable nodes of one cluster in turn to admit this node. Return None if none does."""
        reachable = await self.find_reachable(members)
        if not reachable:
            blocked = cluster_choice.describe_blocked(self._local_node.announcement(), members[0])
            self._report_wait("blocked", message("join.waiting", node=members[0].node_name, reason=blocked))
        for node in reachable:
            if membership := await self._try_join(node.api_address):
                return membership
        return None

    def _gives_up_on(self, members: Sequence[NodeInfo]) -> bool:
        """Return whether this node stops waiting for the cluster of `members`, and creates its own."""
        if self._settings.only_joins:
            return False
        if members[0].cluster_id not in self._local_node.unreachable_clusters:
            wait_s = max(LEADERLESS_S, LEADERLESS_PER_NODE_S * len(members))
            return self._has_passed(wait_s, self._leaderless_since)
        # A node behind a firewall can come here instead; see `cluster_choice.cluster_to_join_instead`.
        return self._has_passed(PATIENCE_S, self._waiting_since)

    def _has_passed(self, seconds: float, since: float | None) -> bool:
        return since is not None and self._clock.monotonic() - since >= seconds

    async def _create_cluster(self) -> Membership:
        password = self._settings.password
        lock = await asyncio.to_thread(create_lock, password) if password else self._local_node.lock
        membership = self.create_membership(lock, is_new=self._local_node.is_new)
        log.info("creating cluster", cluster=membership.cluster_id, name=self._local_node.cluster_name)
        return membership

    async def _reject_copies(self, known: Membership) -> None:
        """Raise `StartFailed` if a node with a copy of this data folder is running: together, the two would vote twice.

        The copy is looked for at this node's last address, and wherever other nodes have seen this node's id.
        """
        me = self._local_node.member
        await self._discovered.exchange_nodes(
            api_address for api_address in known.api_addresses.values() if api_address != me.api_address
        )
        elsewhere = {
            known.api_addresses.get(me.id, me.api_address),
            *self._discovered.addresses_of(me.id),
            *self._discovered.duplicate_ids,
        } - {me.api_address}
        for other in await self._discovered.exchange_nodes(elsewhere, pinned=True):
            if other.node_id == me.id and other.run_id != self._local_node.run_id:
                raise StartFailed(
                    f"This node ({me.id}) is already running as {other.node_name} at {other.api_address}. Was its data folder "
                    "copied? Start this one with an empty data folder (--data). If this is the original, stop the other one "
                    "and empty its data folder instead."
                )

    def _report_refusal(self, api_address: str, error: AriaClusterError) -> None:
        """Report that this node waits because of this error, with the name of the other node if that is known."""
        names = {node.api_address: node.node_name for node in self._discovered.nodes()}
        node = names.get(api_address, api_address)
        cause = reason = error.message
        if self._may_be_firewall(cause_of(reason)):
            reason = message("join.unreachable", reason=reason, advice=cluster_choice.advise_opening(api_address))
            cause = reason  # The advice gets its own warning, even if the same error has had one without it.
        self._report_wait(cause, message("join.waiting", node=node, reason=reason))

    def _may_be_firewall(self, cause: Cause | None) -> bool:
        if cause is Cause.NODE_NOT_LISTENING:
            return self._has_passed(SLOW_START_S, self._waiting_since)
        return cause is Cause.NODE_UNREACHABLE

    def _report_wait(self, cause: str, reason: str) -> None:
        """Record `reason` as the message of why this node has no cluster yet, and log a warning after `PATIENCE_S`.

        There is only one warning for each `cause`, however many nodes refuse this node with it.
        """
        if self._local_node.membership is not None:
            return
        now = self._clock.monotonic()
        self._waiting_cause, self.waiting_for = cause, reason
        if self._waiting_since is None:
            self._waiting_since = now
        if now - self._waiting_since >= PATIENCE_S and cause not in self._warned:
            self._warned.add(cause)
            log.warning("not in a cluster yet", reason=to_text(reason))

    def _log_once(self, target: str, reason: str) -> None:
        if self._logged.get(target) != reason:
            self._logged[target] = reason
            log.info("join pending", api_address=target, reason=reason)
