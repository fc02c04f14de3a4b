"""Keep a laptop private while it is away from home: it then serves only its own machine and the members of its cluster.

A network counts as home in three cases:
- The laptop was on it when it entered its first cluster.
- A member that is at home on that network has a link with it there, without a tunnel or another machine between them.
- The owner says so.

Any other network is foreign from the first moment, so strangers never get a head start.

A network is known by its subnet and its router. If the router is unknown, the network is a home only until the laptop leaves it
or sleeps, because a café may have the same subnet.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

import structlog

from ariacluster.domain.errors import Conflict, StartFailed
from ariacluster.timing import loop_time
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.links.table import Link, LinkTable
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.attached_networks import AttachedNetwork, network_of
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, run_all, until_next

log = structlog.get_logger()

POLL_INTERVAL_S = 1.0
"""Seconds between background checks of the attached networks. Requests and announcements also check them first."""

MAX_AGE_MS = 100
"""Milliseconds for which the list of attached networks is cached. No machine changes its network that fast."""

ROUTER_LOOKS = 20
"""How many times a new node reads its networks, `MAX_AGE_MS` apart, while it waits for the router's MAC address.

The MAC address identifies the network, and the kernel asks for it once a second.
"""

ROUTER_WAIT_S = 10.0
"""Seconds after which a new node stops waiting for the router of its first network, which the system may never tell."""

MAX_GAP_MS = 10_000
"""Milliseconds between two checks of the networks from which the machine is taken to have slept."""

SEARCH_INTERVAL_S = 2.0
"""Seconds between a private node's searches for members."""

MAX_DATAGRAMS = 64
"""Limit for the broadcasts of other laptops that one search reads. Strangers can send any number."""

MAX_HOMES = 32
"""Limit for the remembered home networks. The oldest is forgotten first."""


@dataclass(eq=False)
class HomeNetworks:
    """Decides whether this node is private: a laptop away from its home networks, which serves no strangers."""

    local_node: LocalNode
    replica: Replica
    discovered: DiscoveredNodes
    links: LinkTable
    data_folder: DataFolder
    clock: Clock
    read_networks: Callable[[], list[AttachedNetwork]] | None
    """Returns the networks that this machine is attached to, and may block. None for a node that never becomes private."""

    def __post_init__(self) -> None:
        self._networks: list[AttachedNetwork] = []
        self._read_at: int | None = None
        self._changed_at = 0.0
        """The loop time at which the networks were last seen to have changed."""
        self._homes: list[str] | None = None
        """The saved names of the home networks; None until they are loaded or recorded."""
        self._home_for_now: set[str] = set()
        """The names of networks that count as home until the machine changes networks.

        Unlike `_homes`, this includes names that are too vague to be saved, because a foreign network may have the same name.
        """
        self._members: set[str] = set()
        """The API addresses of the members that are linked in the current networks."""
        self._is_new = False
        """Whether this node entered its first cluster without a recognizable network, and so still lacks its first home."""
        self._forgotten: set[str] = set()
        """Networks that the owner has declared foreign. A member that is at home there doesn't make them home again."""
        self._lock = asyncio.Lock()
        self._wake = WakeEvent()
        self.private = False
        """Whether this node was private at the last check, which is at most a second ago."""
        self.on_private: list[Callable[[], None]] = []
        """Callbacks for the moment when this node becomes private.

        The HTTP servers add theirs when they start, which is after this object was created.
        """
        self.links.watch(lambda _node: self._wake())

    async def is_private(self) -> bool:
        """Return whether this node is private on the networks that it is attached to now."""
        local_node = self.local_node
        if self.read_networks is None or local_node.membership is None or local_node.member.machine != "laptop":
            return False
        async with self._lock:
            if self._homes is None:
                self._homes = await self.data_folder.home_networks()
            # Don't use the monotonic clock: it may stop during sleep, and a laptop often wakes up in another network.
            now = self.clock.now()
            if self._read_at is None or not 0 <= now - self._read_at < MAX_AGE_MS:
                has_slept = self._read_at is not None and abs(now - self._read_at) > MAX_GAP_MS
                self._follow(await asyncio.to_thread(self.read_networks), has_slept)
                self._read_at = now
            self._is_new = self._is_new and local_node.is_unused
            if (
                self._is_new
            ):  # The node started before its Wi-Fi was up and is still unused, so this is its first network.
                await self._remember_first()
                self._decide()
        return self.private

    @property
    def has_network(self) -> bool:
        """Whether the machine was attached to any network at the last check."""
        return bool(self._networks)

    async def record_first(self) -> None:
        """Record the current networks as home, when this node enters its first cluster.

        Every kind of node does this, because a machine may be recognized as a laptop only later.
        """
        if self.read_networks is None:
            return
        self._changed_at = loop_time()
        for _ in range(ROUTER_LOOKS):
            self._networks = await asyncio.to_thread(self.read_networks)
            if all(network.is_distinct for network in self._networks):
                break
            await asyncio.sleep(MAX_AGE_MS / 1000)
        await self._remember_first()

    async def _remember_first(self) -> None:
        await self._remember(self._networks)
        has_waited = loop_time() - self._changed_at > ROUTER_WAIT_S
        self._is_new = not any(network.has_router and (network.is_distinct or has_waited) for network in self._networks)

    async def set_home(self, is_home: bool) -> None:
        """Mark the current networks as home, or as foreign if `is_home` is false.

        Raises `Conflict` if there is no network, or if this node never becomes private.
        """
        await self.is_private()
        if self._read_at is None:
            raise Conflict("home.never_private")
        if not self._networks:
            raise Conflict("home.no_network")
        async with self._lock:
            self._is_new = False
            self._forgotten = set() if is_home else {network.name for network in self._networks}
            await self._remember(self._networks, is_home=is_home)
            self._decide()

    async def run(self) -> None:
        """Watch the networks, and look for members while this node is private, until cancelled."""
        await run_all(self._watch(), self._search_while_private())

    async def _watch(self) -> None:
        while True:
            if await self.is_private():
                await self.discovered.announce()
            await asyncio.sleep(until_next(POLL_INTERVAL_S))

    def _follow(self, networks: list[AttachedNetwork], has_slept: bool) -> None:
        """Take over a new list of attached networks, and decide again whether this node is private."""
        changed = [network.name for network in networks] != [network.name for network in self._networks]
        if has_slept and not all(network.is_distinct for network in networks):
            changed = True  # The machine may have woken up in another network with the same vague name.
        self._networks = networks
        if changed:
            self._home_for_now.clear()
            self._members.clear()
            # Dialing again finds the best paths of the new networks at once. A dead link would take seconds to time out.
            self._changed_at = loop_time()
            self.links.close_all()
        self._decide()
        if changed:
            self._wake()

    async def _remember(self, networks: Collection[AttachedNetwork], *, is_home: bool = True) -> None:
        """Add these networks to the homes, or remove them if `is_home` is false, and save the homes."""
        names = {network.name for network in networks}
        self._home_for_now = self._home_for_now | names if is_home else set()
        added = [network.name for network in networks if network.is_distinct and is_home]
        homes = [*(name for name in self._homes or () if name not in names), *added][-MAX_HOMES:]
        if homes == self._homes:
            return
        self._homes = homes
        try:
            await self.data_folder.save_home_networks(self._homes)
        except StartFailed as error:
            log.warning("home networks not saved", reason=error.detail)

    def _decide(self) -> None:
        """Update `private`. The node is at home only if it has a network, and all its networks are homes."""
        names = {network.name for network in self._networks}
        private = not names or not names <= {*(self._homes or ()), *self._home_for_now}
        if private != self.private:
            log.info("away from home, serving no strangers" if private else "at home", networks=sorted(names))
            if private:
                for callback in self.on_private:
                    callback()
        self.private = private
        self.discovered.only = self._members if private else None

    # -- find members ---------------------------------------------------------------------------------------------

    async def _search_while_private(self) -> None:
        while True:
            with contextlib.closing(_Beacon(self.local_node.member.port)) as beacon:
                while self.private:
                    await self._search(beacon)
                    await self._wake.wait(until_next(SEARCH_INTERVAL_S))
            await self._wake.wait(until_next(SEARCH_INTERVAL_S))

    async def _search(self, beacon: _Beacon) -> None:
        """Look once for members in the current networks. A network becomes home if a member there is at home."""
        me, networks = self.local_node.member, self._networks
        if not self.discovered.member_addresses() or not networks:
            return
        laptops = [
            member
            for member in self.replica.state.members.values()
            if member.id != me.id and member.machine == "laptop"
        ]
        self.discovered.query()
        for host in beacon.exchange(networks, {laptop.port for laptop in laptops}):
            for laptop in laptops:
                self.discovered.note_host(laptop.id, host)
        for link in self.links.all_best().values():
            if link.began_at < self._changed_at:
                # Its handshake may have taken place in the previous network, just before the laptop fell asleep.
                self.links.close(link)
        links = [link for link in self.links.all_best().values() if link.began_at >= self._changed_at]
        hosts = [link.socket.remote[0] for link in links if _leads_to_member_at_home(link)]
        homes = await asyncio.to_thread(lambda: {found for host in hosts if (found := network_of(host, networks))})
        await self.is_private()
        async with self._lock:
            if self._networks != networks or not self.private:
                return
            self._members = {link.description.api_address for link in links}
            await self._remember([home for home in homes if home.name not in self._forgotten])
            self._decide()


def _leads_to_member_at_home(link: Link) -> bool:
    # Laptops that travel together must not take a café for their home.
    return not (link.presence.is_private or link.is_tunnel or link.is_forwarded)


class _Beacon:
    """Lets private laptops find each other, although they send no mDNS announcements.

    Each laptop broadcasts an empty UDP datagram from the port number of its API to that of the others. That tells a stranger
    nothing about the laptop.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._socket: socket.socket | None = None

    def exchange(self, networks: Iterable[AttachedNetwork], ports: Collection[int]) -> list[str]:
        """Broadcast to these ports, and return the IP addresses of the laptops that have broadcast since the last call."""
        own = [address for network in networks for address in network.addresses if address.version == 4]
        calling = []
        with contextlib.suppress(OSError):  # the port is in use, the network is gone, or there are no more datagrams
            if ports and self._socket is None:
                self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                self._socket.setblocking(False)
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                self._socket.bind(("", self._port))
            if self._socket is None:
                return []
            for target in {(str(address.network.broadcast_address), port) for address in own for port in ports}:
                self._socket.sendto(b"", target)
            for _ in range(MAX_DATAGRAMS):
                host, _ = self._socket.recvfrom(1)[1]
                if all(host != str(address.ip) for address in own):
                    calling.append(host)
        return calling

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
