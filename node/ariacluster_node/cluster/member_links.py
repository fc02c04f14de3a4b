"""Keep a link to each member, at the best address at which its certificate answers. The package `links` says what a link is.

Both members dial, so one open side is enough. Raft gets the host of the link, and needs no call back, because it dials from
both ends, too.
"""

import asyncio
import math
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, nullcontext, suppress
from dataclasses import dataclass, field

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.timing import Backoff, loop_time
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import HANDSHAKE_TIMEOUT_S, PeerClient
from ariacluster_node.links import missing_paths
from ariacluster_node.links.call_backs import CallBacks
from ariacluster_node.links.handshake_queue import HandshakeQueue, Rank
from ariacluster_node.links.messages import CallBack, Hello, Presence
from ariacluster_node.links.table import Link, LinkSocket, LinkTable
from ariacluster_node.links.websocket import SILENCE_S
from ariacluster_node.peers.network_paths import MissingPath, Route, other_ends
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import WakeEvent, race, until_next, with_jitter

log = structlog.get_logger()

POLL_INTERVAL_S = 1.0
"""Seconds between checks for changes that no event reports, such as a new leader or a new announcement."""

DEBOUNCE_S = 0.1
"""Seconds for which changes are collected. When a node starts, many links open in a row."""

DEBOUNCE_PER_MEMBER_S = 0.02
"""A large cluster collects changes for longer, because each node sends its presence to each member."""

SMALL_CLUSTER = 5
"""The number of members up to which all links are dialed at once."""

SETTLE_PER_MEMBER_S = 0.3
"""Seconds of quiet for each member beyond `SMALL_CLUSTER`. With 32 members, learners are dialed 8 s after the last join."""

STAGGER_S = 0.3
"""Seconds by which each address of a member is dialed before the next one (as in RFC 8305, section 5)."""

HINT_TIMEOUT_S = 3.0
"""Seconds for the handshake at an announced address. That may be a stranger's, who accepts connections and never answers."""

HOPELESS_AFTER_S = 60.0
"""Seconds of failed handshakes after which an address that accepts connections no longer counts as a slow member."""

FIRST_RETRY_S, MAX_RETRY_S = 0.25, 8.0
"""The first and the longest delay in seconds until the same addresses are dialed again."""

OUTDATED_S = SILENCE_S + 3 * POLL_INTERVAL_S
"""Seconds for which a presence may still name a dead leader: its sender may have lost power, too."""

MAX_HINTED_DIALS = 128
"""Limit for the announced addresses that are dialed at the same time. A stranger can announce all 254 of a home network."""

MAX_CALL_BACKS = 16
"""Limit for the call backs of one link that are being dialed. Further ones wait."""


@dataclass(eq=False)
class _Dialer:
    """The attempts to open a link to one member."""

    node: str
    tasks: asyncio.TaskGroup
    """Runs the attempts, and holds the links that they open."""
    wake: WakeEvent = field(default_factory=WakeEvent)
    attempts: dict[str, asyncio.Task[None]] = field(default_factory=dict)
    """The latest attempts, by address."""
    on_their_way: set[str] = field(default_factory=set)
    """The addresses that accept connections, while their attempts wait for a turn or for a first answer."""
    failing_since: float = math.inf
    """The loop time of the first failed handshake since the last link was opened."""


@dataclass(eq=False)
class MemberLinks:
    """Opens and holds the links to the other members, and passes on what they show: to Raft, the status and the members."""

    local_node: LocalNode
    replica: Replica
    node_status: NodeStatuses
    discovered: DiscoveredNodes
    peer_client: PeerClient
    links: LinkTable
    call_backs: CallBacks
    is_private: Callable[[], bool]
    """Returns whether this node is a laptop away from home; see `HomeNetworks`."""

    def __post_init__(self) -> None:
        self._observer = missing_paths.Observer()
        self._remembered_paths: list[MissingPath] = []
        self._presence: Presence | None = None
        """The presence that this node sends to its linked members; None while `run` doesn't run."""
        self._presence_changed = asyncio.Event()
        """Set and replaced with each change of `_presence`."""
        self._named: dict[str, tuple[str, ...]] = {}
        """The API addresses that each member has last named itself. Without a leader, it can't register them."""
        self._forwarded: list[dict[str, str]] = []
        """The `Presence.forwarded` of the linked members that have any."""
        self._followed_at: dict[str, float] = {}
        """The loop time at which this node last followed each leader, by id."""
        self._settles_at = 0.0
        """The loop time from which the cluster no longer counts as growing."""
        self._hinted_dials = asyncio.Semaphore(MAX_HINTED_DIALS)
        self._wake = WakeEvent()
        self._dialers: dict[str, _Dialer] = {}
        self._handshakes = HandshakeQueue(self._rank, lambda: len(self.local_node.access.certificates))
        self.local_node.watch_access(self._wake)
        self.links.watch(self._on_link_changed)

    async def run(self) -> None:
        """Keep the links until cancelled, also while this node moves to another cluster."""
        dialers: dict[str, asyncio.Task[None]] = {}
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    others = self.local_node.access.certificates.keys() - {self.local_node.member.id}
                    self._update(others)
                    for node in sorted(others - dialers.keys()):
                        further_members = max(0, len(others) + 1 - SMALL_CLUSTER)
                        self._settles_at = loop_time() + SETTLE_PER_MEMBER_S * further_members
                        dialers[node] = group.create_task(self._keep_dialing(node))
                    for node in sorted(dialers.keys() - others):
                        dialers.pop(node).cancel()
                    debounce_s = max(DEBOUNCE_S, len(others) * DEBOUNCE_PER_MEMBER_S)
                    await self._wake.wait(until_next(POLL_INTERVAL_S), at_least=debounce_s)
        finally:
            self._presence = None
            self.links.close_all()

    async def accept(self, node: str, socket: LinkSocket) -> None:
        """Hold a link that the member with the id `node` has dialed, until it ends."""
        began_at = loop_time()
        try:
            with suppress(OSError):
                async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                    sent = await self._send_hello(socket)
                    # The member dials several addresses, and answers only on the link that it keeps.
                    hello = await self._receive_hello(node, socket)
                link = Link(node, socket, hello, is_dialed=False, began_at=began_at)
                self.links.add(link)
                await self._hold(link, sent)
        finally:
            await socket.close()

    def routes(self) -> dict[str, Route | None]:
        """Return the value of `StatusReport.routes`."""
        if self._presence is None:
            return {}
        unusual = {}
        for member in self.replica.state.members.values():
            link = self.links.best(member.id)
            route = link.route if link else None
            if member.id != self.replica.node_id and route != Route(member.address) and not self._is_slow(member.id):
                unusual[member.id] = route
        return unusual

    def _on_link_changed(self, node: str) -> None:
        self._wake()
        if node in self._dialers:
            self._dialers[node].wake()

    def _is_slow(self, node: str) -> bool:
        """Return whether this node's own link to a member is on its way, so that no firewall is to blame."""
        dialer = self._dialers.get(node)
        return bool(dialer and dialer.on_their_way) and not self.links.dialed(node)

    # -- pass on what the links show ------------------------------------------------------------------------------

    def _update(self, others: set[str]) -> None:
        """Bring Raft, the status and this node's presence up to date. `others` are the ids of the other members."""
        local_node, status, all_links = self.local_node, self.replica.status, self.links.all_best()
        # A member that has moved to another cluster keeps its link only so that one of the two can follow the other.
        links = {
            node: link for node, link in all_links.items() if link.presence.node.cluster_id == local_node.cluster_id
        }
        self._point_raft_at(links)
        self._note_away(links)
        own = Presence(
            node=local_node.announcement(),
            api_addresses=local_node.member.api_addresses,
            is_private=self.is_private(),
            leader=(status.leader or "") if status else "",
            without_link=frozenset(node for node in others - all_links.keys() if not self._is_slow(node)),
            without_raft=frozenset(filter(self._lacks_raft_connection, links)),
            forwarded={
                node: link.description.api_address
                for node, link in links.items()
                if link.is_dialed and link.is_forwarded
            },
        )
        presences = {node: link.presence for node, link in links.items()}
        self._forwarded = [presence.forwarded for presence in presences.values() if presence.forwarded]
        observed = self._observer.observe(presences | {local_node.member.id: own}, loop_time())
        own = msgspec.structs.replace(own, observed=observed)
        self.node_status.missing_paths = missing_paths.combine([own, *presences.values()])
        self.node_status.leader_of_others = self._leader_of_others(presences)
        self._remember_missing_paths(presences | {local_node.member.id: own})
        if own != self._presence:
            self._presence = own
            self._presence_changed.set()
            self._presence_changed = asyncio.Event()

    def _leader_of_others(self, presences: Mapping[str, Presence]) -> str:
        """Return the id of a leader that linked members follow without this node, or an empty string."""
        status, me, now = self.replica.status, self.local_node.member.id, loop_time()
        if status and status.leader and self.replica.has_leader:
            self._followed_at[status.leader] = now
        for node, presence in presences.items():
            may_have_died = now - self._followed_at.get(presence.leader, -math.inf) < OUTDATED_S
            # A frozen leader keeps its links. One that runs has noticed that this node doesn't follow it.
            may_be_frozen = presence.leader == node and me not in presence.without_raft
            if presence.leader and not (may_have_died or may_be_frozen):
                return presence.leader
        return ""

    def _remember_missing_paths(self, presences: Mapping[str, Presence]) -> None:
        """Keep the missing paths for placement while an end is offline, because it will wake up with the same firewall."""
        paths = (*self._remembered_paths, *self.node_status.missing_paths)
        self._remembered_paths = missing_paths.not_seen_linked(paths, presences)
        self.node_status.had_no_path_to = other_ends(self._remembered_paths)

    def _point_raft_at(self, links: Mapping[str, Link]) -> None:
        if self.replica.status is None:
            return
        consensus = self.replica.consensus
        known = consensus.addresses()
        # A member that has just joined may have to wait for its link, but the leader must reach it at once.
        for node, member in self.replica.state.members.items():
            if node not in known and node != self.replica.node_id:
                consensus.set_address(node, member.raft_address)
        for node, best in links.items():
            if not consensus.is_connected(node):
                address = (self.links.dialed(node) or best).description.raft_address
                if address and address != known.get(node):
                    consensus.set_address(node, address)

    def _has_raft_connection(self, node: str) -> bool:
        return self.replica.status is not None and self.replica.consensus.is_connected(node)

    def _lacks_raft_connection(self, node: str) -> bool:
        return self.replica.status is not None and self.replica.consensus.fails_to_connect(node)

    def _note_away(self, links: Mapping[str, Link]) -> None:
        """Update `Member.away`. It stays set until the laptop is at home, so that a flaky VPN doesn't fill the log."""
        if not self.is_private():
            self.local_node.set_away(False)
        elif any(link.is_tunnel and not link.presence.is_private for link in links.values()):
            self.local_node.set_away(True)

    # -- dial -----------------------------------------------------------------------------------------------------

    async def _keep_dialing(self, node: str) -> None:
        """Dial a member for as long as a better link is possible: at once after a change, and else less and less often."""
        backoff, due, last_situation = Backoff(FIRST_RETRY_S, MAX_RETRY_S), 0.0, None
        async with asyncio.TaskGroup() as tasks:
            dialer = self._dialers[node] = _Dialer(node, tasks)
            while True:
                if (link := self.links.dialed(node)) and not any(link.drawbacks):
                    await link.closed.wait()
                    last_situation = None
                addresses, hints = self._candidates(node)
                best, me = self.links.best(node), self.local_node.member
                situation = (addresses, hints, best, me.addresses, self._has_raft_connection(node))
                if situation != last_situation:
                    last_situation, due = situation, 0.0
                    backoff.reset()
                if loop_time() >= due:
                    due = loop_time() + with_jitter(backoff.next_delay())
                    self._start_attempts(dialer, addresses, hints)
                await dialer.wake.wait(until_next(POLL_INTERVAL_S), at_least=FIRST_RETRY_S)

    def _rank(self, node: str) -> Rank:
        """Return the sort key for a member's handshake: the leader first, then the voters, then members without any link."""
        status = self.replica.status
        is_leader = status is not None and node == status.leader
        has_link = self.links.best(node) is not None
        # Each node begins with the ids after its own, so that not all dial the same member at the same time.
        return not is_leader, not self._is_voter(node), has_link, node < self.replica.node_id, node

    def _is_voter(self, node: str) -> bool:
        status = self.replica.status
        return status is not None and node in status.voters

    async def _wait_while_cluster_grows(self, node: str) -> None:
        """Hold back the handshake with a learner while new members keep appearing.

        When many nodes start together, hundreds of these handshakes would slow down the voters, which admit the new members.
        Until there is a link, requests go to the learner's main address.
        """
        while loop_time() < self._settles_at:
            if self._is_voter(node):  # A new member learns only later who votes.
                return
            await asyncio.sleep(until_next(POLL_INTERVAL_S))

    def _candidates(self, node: str) -> tuple[list[str], set[str]]:
        """Return the API addresses of a member that come from members, the best first, and those that anybody has announced."""
        best, dialed = self.links.best(node), self.links.dialed(node)
        # The address from which the member has dialed may be new to both nodes, such as that of a container's host.
        seen_at = [best.description.api_address] if best else []
        seen_at += [forwarded[node] for forwarded in self._forwarded if node in forwarded]
        addresses = dict.fromkeys([*self._named.get(node, ()), *self.local_node.addresses_of(node), *seen_at])
        hints = set() if best else set(self.discovered.hints_for(node)) - addresses.keys()
        if dialed:
            addresses.pop(dialed.description.api_address, None)
        return list(addresses), hints

    def _start_attempts(self, dialer: _Dialer, addresses: list[str], hints: set[str]) -> None:
        """Dial these addresses in turn, except for those that are still being dialed.

        Whole handshakes race, and not just TCP connections: in another house, a stranger may have the member's address.
        """
        dialer.attempts = {address: task for address, task in dialer.attempts.items() if not task.done()}
        for place, address in enumerate([*addresses, *sorted(hints)]):
            if address not in dialer.attempts:
                delay_s = min(place, len(addresses)) * STAGGER_S
                attempt = self._attempt(dialer, address, delay_s, is_hint=address in hints)
                dialer.attempts[address] = dialer.tasks.create_task(attempt)

    async def _attempt(self, dialer: _Dialer, address: str, delay_s: float, *, is_hint: bool) -> None:
        """Dial one address after a delay. If that gives a better link than the present one, end the other attempts."""
        await asyncio.sleep(delay_s)
        async with self._hinted_dials if is_hint else nullcontext():
            link = await self._dial(dialer, address, is_hint=is_hint)
        if link:
            dialer.failing_since = math.inf
            dialer.tasks.create_task(self._hold_dialed(link))
            for other in dialer.attempts.keys() - {address}:
                dialer.attempts[other].cancel()

    async def _dial(self, dialer: _Dialer, address: str, *, is_hint: bool) -> Link | None:
        """Open a link at this address, and add it to the table. Return None if that fails, or if the link is no gain."""
        # The kernel of a busy machine still accepts at once. So a dead address is noticed quickly and needs no turn, and the
        # handshake may take its time.
        if not await self.peer_client.accepts_connections(address):
            return None
        dialer.on_their_way.add(address)
        try:
            await self._wait_while_cluster_grows(dialer.node)
            async with self._handshakes.turn(dialer.node):
                if is_hint or loop_time() - dialer.failing_since > HOPELESS_AFTER_S:
                    # A stranger may have the address, or the path may drop large packets. That must not hide a missing path.
                    dialer.on_their_way.discard(address)
                link = await self._shake_hands(dialer.node, address, is_hint=is_hint)
        finally:
            dialer.on_their_way.discard(address)
        if not (link or is_hint or self.links.dialed(dialer.node)):
            dialer.failing_since = min(dialer.failing_since, loop_time())
        return link

    async def _shake_hands(self, node: str, address: str, *, is_hint: bool) -> Link | None:
        began_at = loop_time()
        async with AsyncExitStack() as unless_kept:
            try:
                async with asyncio.timeout(HINT_TIMEOUT_S if is_hint else HANDSHAKE_TIMEOUT_S):
                    socket = await self.peer_client.open_link(node, address)
                    unless_kept.push_async_callback(socket.close)
                    hello = await self._receive_hello(node, socket)
            except AriaClusterError, OSError:
                return None
            link, present = Link(node, socket, hello, is_dialed=True, began_at=began_at), self.links.dialed(node)
            # A stranger can announce its own address, and forward to the member. The hello has named the true ones.
            if is_hint and link.is_forwarded:
                return None
            if present and present.drawbacks <= link.drawbacks:
                return None
            unless_kept.pop_all()
        self.links.add(link)
        return link

    # -- hold -----------------------------------------------------------------------------------------------------

    async def _send_hello(self, socket: LinkSocket) -> Presence:
        """Send this node's first message, and return the presence in it."""
        if (presence := self._presence) is None:
            raise ConnectionRefusedError
        # A laptop may have left home since the last update, and another one must not take this network for a home.
        presence = msgspec.structs.replace(presence, is_private=self.is_private())
        await socket.send(Hello(presence, socket.local, socket.is_tunnel))
        return presence

    async def _receive_hello(self, node: str, socket: LinkSocket) -> Hello:
        hello = await socket.receive()
        if not isinstance(hello, Hello) or self._presence is None or node == self.local_node.member.id:
            raise ConnectionRefusedError
        self._named[node] = hello.presence.api_addresses
        return hello

    async def _hold_dialed(self, link: Link) -> None:
        try:
            with suppress(OSError):
                await self._hold(link, await self._send_hello(link.socket))
        finally:
            self.links.close(link)
            await link.socket.close()

    async def _hold(self, link: Link, sent: Presence) -> None:
        """Exchange messages until the link is closed. Raises `OSError` if it breaks. `sent` is the presence in the hello."""
        facts = {"node": link.node, "host": link.socket.remote[0], "dialed": link.is_dialed, "tunnel": link.is_tunnel}
        log.info("link opened", **facts)
        try:
            await race(self._send_changes(link, sent), self._receive(link), link.closed.wait())
        finally:
            self.links.close(link)
            log.info("link closed", **facts)

    async def _send_changes(self, link: Link, sent: Presence) -> None:
        while self._presence is not None:
            if self._presence == sent:
                await self._presence_changed.wait()
            else:
                sent = self._presence
                await link.socket.send(sent)

    async def _receive(self, link: Link) -> None:
        slots = asyncio.Semaphore(MAX_CALL_BACKS)

        async def call_back(ticket: bytes) -> None:
            try:
                await self.call_backs.answer(link, ticket)
            except OSError:
                self.links.close(link)  # The link no longer proves that a new connection gets through.
            finally:
                slots.release()

        async with asyncio.TaskGroup() as calls:
            with suppress(OSError):
                while True:
                    match await link.socket.receive():
                        case Presence() as presence:
                            link.update(presence)
                            self._named[link.node] = presence.api_addresses
                        case CallBack(ticket):
                            await slots.acquire()
                            calls.create_task(call_back(ticket))
            self.links.close(link)
