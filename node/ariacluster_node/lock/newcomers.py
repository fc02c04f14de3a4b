"""Let in the nodes and clients that show a code, and have an admin confirm the nodes that have joined by pairing.

An allowed code is an invitation. A node uses it up by joining, and a client by logging in.
"""

import asyncio
import hmac
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, NotFound, Unauthorized
from ariacluster.protocol.allowed_networks import ip_of
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.codes import Newcomer, WaitingResource, join_key, login_proof, parse_code
from ariacluster.protocol.lock import LoginRequest, SessionResource
from ariacluster_node.cluster.bootstrap import Bootstrap
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.join_requests import JoinRequests
from ariacluster_node.cluster.membership import CODE_LIFETIME_MS, LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.lock.sessions import Sessions, client_name
from ariacluster_node.peers.access import Lock
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.status_report import WaitingClient
from ariacluster_node.state.commands import Invite
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.lifecycle import background_tasks

ALLOW_TIMEOUT_S = 25.0
"""How long `allow` waits for the newcomer. A node without multicast looks for an invitation only every ten seconds."""

POLL_INTERVAL_S = 0.1

CONTACT_INTERVAL_S = 2.0

REMEMBER_S = 300.0
"""How long a client counts as waiting after its last request. A phone stops asking while its screen is off."""

MAX_WAITING, MAX_PER_ADDRESS = 20, 5
"""The most clients that a node remembers as waiting, in all and at one address. Any stranger can ask."""


@dataclass(eq=False)
class Newcomers:
    """Lists who waits, takes an admin's codes and confirmation, and logs in the clients whose code was allowed."""

    replica: Replica
    local_node: LocalNode
    discovered: DiscoveredNodes
    node_status: NodeStatuses
    bootstrap: Bootstrap
    join_requests: JoinRequests
    sessions: Sessions
    clock: Clock

    def __post_init__(self) -> None:
        self._asked_at: dict[WaitingClient, float] = {}
        """When each waiting client has last asked this node (monotonic seconds), the latest last."""
        self._logging_in = asyncio.Lock()

    async def waiting(self) -> WaitingResource:
        """Return who waits for an admin of this cluster, and the code with which this node waits for another one."""
        hosts = await self.bootstrap.awaited_hosts()
        # A used node that this one should join is alone, too, but must not be asked to give up its cluster.
        waiting = [node for node in self._waiting_nodes() if node.single_node or node.node_name not in hosts]
        nodes = [Newcomer(kind="node", name=node.node_name, address=node.address) for node in waiting]
        return WaitingResource(
            newcomers=list(dict.fromkeys([*nodes, *map(_newcomer, self._all_waiting_clients())])),
            code=await self.bootstrap.own_code.get() if self.local_node.is_alone else "",
            hosts=hosts,
            has_losses=self.local_node.has_own_setup,
            unconfirmed=[NamedId(member.id, member.name) for member in self.local_node.unconfirmed_members()],
        )

    async def confirm(self, node_ids: Collection[str]) -> None:
        """Record that these members are the user's. Raises `Conflict` if the cluster has others, too."""

        def confirmed(lock: Lock) -> Lock:
            if any(member.id not in node_ids for member in self.local_node.unconfirmed_members()):
                raise Conflict("refused.access_changed", field="nodes")
            return replace(lock, has_unconfirmed_members=False)

        await self.local_node.change_lock(confirmed)

    async def allow(self, code: str) -> Newcomer:
        """Let in the node or client that shows this code, and return it.

        Raises `NotFound` if nobody shows it, or the reason for which its node can't join. The code is then not allowed.
        """
        key, before = join_key(parse_code(code)), set(self.replica.committed.members)
        await self.replica.change(Invite(key, self.clock.now() + CODE_LIFETIME_MS))
        self.join_requests.refusals.pop(key, None)
        with suppress(TimeoutError):
            async with asyncio.timeout(ALLOW_TIMEOUT_S), background_tasks(self._tell_waiting_nodes()):
                while not (self._holder_of(key, before) or key in self.join_requests.refusals):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_INTERVAL_S)
        if newcomer := self._holder_of(key, before):
            return newcomer
        if (invitation := self.replica.committed.invitations.get(key)) and invitation.used:
            raise Conflict("allow.not_arrived")
        await self.replica.change(Invite(key, 0))
        raise self.join_requests.refusals.pop(key, None) or NotFound("allow.nobody", field="code")

    async def log_in(self, request: LoginRequest, address: str) -> SessionResource:
        """Log in a client whose code an admin has allowed. Otherwise list it as waiting, and raise `Unauthorized`."""
        if request.dialed and ip_of(request.dialed) not in map(ip_of, self.local_node.member.addresses):
            raise Unauthorized("allow.other_address", field="dialed")
        client = WaitingClient(client_name(request.client), address, request.code_proof or "", request.dialed)
        self._note_waiting(client)
        async with self._logging_in:
            now, invitations = self.clock.now(), self.replica.committed.invitations.items()
            keys = [key for key, invitation in invitations if not invitation.used and now < invitation.expires_at]
            if (key := next((key for key in keys if _proves(client, key)), None)) is None:
                raise Unauthorized("allow.waiting")
            await self.replica.change(Invite(key, 0))
        login = await self.sessions.open(request.client, address)
        return replace(login, proof=login_proof(key, "response", request.dialed))

    def own_waiting_clients(self) -> tuple[WaitingClient, ...]:
        """Return the clients that have recently asked this node, for its status report."""
        since = self.clock.monotonic() - REMEMBER_S
        return tuple(client for client, asked_at in self._asked_at.items() if asked_at > since)

    def _note_waiting(self, client: WaitingClient) -> None:
        self._asked_at.pop(client, None)
        self._asked_at[client] = self.clock.monotonic()
        neighbors = [other for other in self._asked_at if other.address == client.address]
        if len(neighbors) > MAX_PER_ADDRESS:
            del self._asked_at[neighbors[0]]
        elif len(self._asked_at) > MAX_WAITING:
            del self._asked_at[next(iter(self._asked_at))]

    def _reported_clients(self) -> list[WaitingClient]:
        """Return the clients that have recently asked any node, including those that have logged in since."""
        self.node_status.keep_watching()
        views = [view for view in self.node_status.views() if view.online and view.member.id != self.replica.node_id]
        reported = [client for view in views if view.report for client in view.report.waiting[:MAX_WAITING]]
        return [*self.own_waiting_clients(), *reported]

    def _all_waiting_clients(self) -> list[WaitingClient]:
        allowed = self.replica.committed.invitations
        return [client for client in self._reported_clients() if not any(_proves(client, key) for key in allowed)]

    def _waiting_nodes(self) -> list[NodeInfo]:
        """Return the nodes that are alone, or have no cluster."""
        own, members = self.local_node.announcement(), self.local_node.access.certificates
        return [
            node
            for node in self.discovered.nodes()
            if node.cluster_name == own.cluster_name and node.node_id not in members and node.shows_code
        ]

    async def _tell_waiting_nodes(self) -> None:
        """Keep telling the waiting nodes that this cluster invites somebody, because they may miss the announcement."""
        while True:
            await self.discovered.exchange_nodes(node.api_address for node in self._waiting_nodes()[:MAX_WAITING])
            await asyncio.sleep(CONTACT_INTERVAL_S)

    def _holder_of(self, key: bytes, former_members: Collection[str]) -> Newcomer | None:
        """Return the client that shows the code of this key, or the node that has joined with it; None if there is none."""
        if client := next((client for client in self._reported_clients() if _proves(client, key)), None):
            return _newcomer(client)
        state = self.replica.committed
        if key not in state.invitations or not state.invitations[key].used:
            return None
        new = [member for member in state.members.values() if member.id not in former_members]
        member = max(new or state.members.values(), key=lambda member: member.joined_at)
        return None if member.joining else Newcomer(kind="node", name=member.name, address=member.address)


def _proves(client: WaitingClient, key: bytes) -> bool:
    return client.proof.isascii() and hmac.compare_digest(client.proof, login_proof(key, "request", client.dialed))


def _newcomer(client: WaitingClient) -> Newcomer:
    return Newcomer(kind="client", name=client_name(client.name), address=client.address.removeprefix("::ffff:"))
