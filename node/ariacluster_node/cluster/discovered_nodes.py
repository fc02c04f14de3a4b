"""Keep the list of the nodes on this LAN, which are found with multicast or reported by other nodes.

Multicast loses packets, and some networks block it. So nodes also exchange the nodes they know over their APIs: one contact
is enough to find all others. Anybody can forge an announcement or a report, so both are only hints; see
`member_links.py`.
"""

import asyncio
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import host_port
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.links.table import LinkTable
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.system.clock import Clock

log = structlog.get_logger()


EXPIRE_S = 15.0
"""Seconds until a reported node is forgotten unless it is reported again."""

MAX_NODES = 1000
"""Limit for the remembered nodes that others have reported. A real LAN has fewer."""

MAX_CONCURRENT = 8
"""Limit for the exchanges with other nodes that run at the same time."""

REANNOUNCE_PER_MEMBER_S = 0.25
"""Seconds per member between two announcements that differ only in the number of members, or in having a leader.

These change on all nodes at once, and all nodes receive each announcement.
"""

MAX_HOSTS = 512
"""Limit for the announced IP addresses that are kept for each member.

It is more than a home network has, so a flood of false announcements can't push the true address out.
"""

MAX_REPORTED_ADDRESSES = 16
"""Limit for the reported addresses of one node that are tried. A stranger can report any number."""


class Discovery(Protocol):
    """Service discovery on the LAN."""

    def watch_addresses(self, callback: Callable[[str, str], None]) -> None:
        """Call `callback(node_id, ipv4_address)` for every announcement of an address in one of this machine's networks.

        `nodes` is not enough to find a member: it has only the last announcement of each node, which a stranger can replace
        or withdraw.
        """

    async def start(self, own: NodeInfo) -> None:
        """Announce this node and listen for others. Logs a warning if multicast does not work."""

    async def update(self, own: NodeInfo) -> None:
        """Announce changed properties of this node."""

    def nodes(self) -> list[NodeInfo]:
        """Return the other nodes that are announced now."""

    def query(self) -> None:
        """Ask all nodes to answer again, which takes up to a second. Cheap enough for every few seconds."""

    @property
    def duplicate_ids(self) -> tuple[str, ...]:
        """The API addresses (`host:port`) of other nodes that announce this node's id, because its data folder was copied."""

    async def stop(self) -> None:
        """Withdraw the announcement. Idempotent."""


class _Sighting(NamedTuple):
    """A node's description, and when it arrived (monotonic seconds)."""

    node: NodeInfo
    at: float


@dataclass(eq=False)
class DiscoveredNodes:
    """The other nodes that this node has heard of, through mDNS or in exchanges with other nodes."""

    discovery: Discovery | None
    """The mDNS service; None if multicast is switched off."""
    peer_client: PeerClient
    clock: Clock
    announcement: Callable[[], NodeInfo]
    """Returns this node's description of itself."""
    links: LinkTable

    def __post_init__(self) -> None:
        self._last_announcement: tuple[NodeInfo, bool] | None = None
        self._announced_at = 0.0
        """When this node last changed its own announcement (monotonic seconds)."""
        self._reported: dict[tuple[str, str], _Sighting] = {}
        """The descriptions that arrived in exchanges, by node id and API address; the newest is last."""
        self._own_reports: dict[str, _Sighting] = {}
        """The descriptions that nodes have sent about themselves in exchanges, by node id."""
        self._announced: dict[str, _Sighting] = {}
        """The current mDNS announcements, by node id, each with the time when it was first seen."""
        self._refused_at: dict[str, float] = {}
        """When a join last failed for lack of credentials, by the other node's API address."""
        self._answers: dict[str, _Sighting] = {}
        """How each member described itself when this node last asked it directly, by node id."""
        self._hosts: dict[str, dict[str, float]] = {}
        """For each member's id: the IP addresses that were announced for it, with the time; the oldest is first."""
        self.member_addresses: Callable[[], Mapping[str, str]] = dict
        """Returns the last known API address of each other member, by id.

        `LocalNode` sets this later, because it needs this object for its own construction.
        """
        if self.discovery is not None:
            self.discovery.watch_addresses(self.note_host)
        self.only: Container[str] | None = None
        """On a laptop away from home: the API addresses of the only nodes that it lists and talks to. Otherwise None."""

    @property
    def duplicate_ids(self) -> tuple[str, ...]:
        """The API addresses of other nodes that announce this node's id. Empty on a laptop away from home."""
        return self.discovery.duplicate_ids if self.discovery is not None and self.only is None else ()

    def nodes(self) -> list[NodeInfo]:
        """Return the other nodes, sorted by id. A laptop away from home lists only the nodes in `only`."""
        return self.all_nodes(self._is_considered)

    def joinable_nodes(self) -> list[NodeInfo]:
        """Return the other nodes, except those where a join has recently failed because either side lacked a credential."""
        since = self.clock.monotonic() - EXPIRE_S
        self._refused_at = {address: at for address, at in self._refused_at.items() if at > since}
        return [node for node in self.nodes() if node.api_address not in self._refused_at]

    def announced_for(self, node: str) -> float:
        """Return the age in seconds of a node's mDNS announcement as a member of this cluster; 0 if there is none."""
        announced = self._read_announcements().get(node)
        if announced is None or announced.node.cluster_id != self.announcement().cluster_id:
            return 0.0
        return self.clock.monotonic() - announced.at

    def note_refusal(self, api_address: str) -> None:
        """Leave the node at this address out of `joinable_nodes` for `EXPIRE_S` seconds."""
        if len(self._refused_at) < MAX_NODES:
            self._refused_at[api_address] = self.clock.monotonic()

    def _is_considered(self, api_address: str) -> bool:
        return self.only is None or api_address in self.only

    def all_nodes(self, is_at: Callable[[str], bool] = lambda _: True) -> list[NodeInfo]:
        """Return the best description of each other node, sorted by id, also on a laptop away from home.

        A later source in this list replaces an earlier one:
        1. A report that arrived in an exchange.
        2. The node's mDNS announcement.
        3. The node's own report, if it is newer. After a network failure, multicast can be outdated for a minute.
        4. The answer of a member at its known address.
        5. The description that a member has sent over its link.

        `is_at` selects descriptions by API address before they are compared. So the last announcement of a laptop that has
        left home doesn't hide its new address.
        """
        since = self.clock.monotonic() - EXPIRE_S
        self._reported = {key: report for key, report in self._reported.items() if report.at > since}
        self._own_reports = {node: report for node, report in self._own_reports.items() if report.at > since}
        known = {report.node_id: report for report, _ in self._reported.values() if is_at(report.api_address)}
        for node, announced in self._read_announcements().items():
            if not is_at(announced.node.api_address):
                continue
            own = self._own_reports.get(node, announced)
            # A report from another address may come from a copy of the node, so it doesn't replace the announcement.
            is_newer = own.at > announced.at and own.node.api_address == announced.node.api_address
            known[node] = own.node if is_newer else announced.node
        for node, api_address in self.member_addresses().items():
            answer = self._answers.get(node)
            if answer and answer.at > since and answer.node.api_address == api_address and is_at(api_address):
                known[node] = answer.node
        known |= {node.node_id: node for node in self._linked() if is_at(node.api_address)}
        known.pop(self.announcement().node_id, None)
        return [known[node] for node in sorted(known)]

    def _read_announcements(self) -> dict[str, _Sighting]:
        """Return the current mDNS announcements by node id. An unchanged announcement keeps the time when it was first seen."""
        now, before = self.clock.monotonic(), self._announced
        entries = self.discovery.nodes() if self.discovery is not None else []
        self._announced = {}
        for node in entries:
            known = before.get(node.node_id)
            is_unchanged = known is not None and known.node == node
            self._announced[node.node_id] = before[node.node_id] if is_unchanged else _Sighting(node, now)
        return self._announced

    def addresses_of(self, node: str) -> list[str]:
        """Return the API addresses that others have recently reported for the id `node`, which may be this node's own id."""
        since = self.clock.monotonic() - EXPIRE_S
        reports = [report for report, at in self._reported.values() if report.node_id == node and at > since]
        return [report.api_address for report in reports[-MAX_REPORTED_ADDRESSES:]]

    def hints_for(self, member: str) -> list[str]:
        """Return the unverified API addresses that were announced or reported for a member's id, in whatever cluster."""
        announced = self._read_announcements().get(member)
        hints = [announced.node.api_address] if announced else []
        hints += self.addresses_of(member)
        if last_address := self.member_addresses().get(member):
            # A machine keeps its port when it gets a new address, and a stranger may have announced any other.
            port, since = int(last_address.rpartition(":")[2]), self.clock.monotonic() - EXPIRE_S
            hints += [host_port(host, port) for host, at in self._hosts.get(member, {}).items() if at > since]
        return hints

    def note_host(self, node: str, host: str) -> None:
        """Remember that the IP address `host` was announced for the id `node`, if that is a member."""
        if node in self.member_addresses():
            hosts = self._hosts.setdefault(node, {})
            hosts.pop(host, None)
            hosts[host] = self.clock.monotonic()
            if len(hosts) > MAX_HOSTS:
                del hosts[next(iter(hosts))]

    def _linked(self) -> list[NodeInfo]:
        return [link.description for link in self.links.all_best().values()]

    def linked_at(self, api_address: str) -> str:
        """Return the id of the linked member that `nodes` lists at this address; empty if there is none."""
        return next((node.node_id for node in self._linked() if node.api_address == api_address), "")

    def query(self) -> None:
        """Ask all nodes on the LAN to announce themselves again. Does nothing if multicast is switched off."""
        if self.discovery is not None:
            self.discovery.query()

    async def announce(self) -> None:
        """Update this node's mDNS announcement if its description has changed, or if it has left home or come back."""
        own, private = self.announcement(), self.only is not None
        if self.discovery is not None and self._is_worth_announcing(own, private):
            self._last_announcement, self._announced_at = (own, private), self.clock.monotonic()
            await self.discovery.update(own)

    def _is_worth_announcing(self, own: NodeInfo, private: bool) -> bool:
        if self._last_announcement is None:
            return True
        last, was_private = self._last_announcement
        if private != was_private or replace(last, members=own.members, standalone=own.standalone) != own:
            return True
        is_due = self.clock.monotonic() - self._announced_at >= own.members * REANNOUNCE_PER_MEMBER_S
        return own != last and is_due

    def add(self, report: NodeInfo, *, itself: bool = False) -> None:
        """Store the description of a node. `itself` says that the described node has sent it, and not a third one."""
        self._read_announcements()  # This gives new announcements their time first, so that the report counts as newer.
        key = (report.node_id, report.api_address)
        if key in self._reported or len(self._reported) < MAX_NODES:
            self._reported.pop(key, None)  # Move the entry to the end, because the last address of a node wins.
            self._reported[key] = _Sighting(report, self.clock.monotonic())
            if itself:
                self._own_reports[report.node_id] = self._reported[key]

    async def exchange_nodes(self, api_addresses: Iterable[str], *, pinned: bool = False) -> list[NodeInfo]:
        """Exchange known nodes with the nodes at these addresses (`host:port`), and return the nodes that have answered.

        With `pinned`, only nodes that have the certificate of a member are asked.
        """
        slots = asyncio.Semaphore(MAX_CONCURRENT)

        async def exchange_with(api_address: str) -> NodeInfo | None:
            async with slots:
                try:
                    known = await self.peer_client.exchange_nodes(api_address, self.announcement(), pinned=pinned)
                except AriaClusterError as error:
                    log.debug("peer exchange failed", api_address=api_address, reason=error.detail)
                    return None
            for number, node in enumerate(known):
                self.add(node, itself=number == 0)
            if not known:
                return None
            if self.member_addresses().get(known[0].node_id) == api_address:
                self._answers[known[0].node_id] = _Sighting(known[0], self.clock.monotonic())
            return known[0]

        answers = await asyncio.gather(*map(exchange_with, filter(self._is_considered, dict.fromkeys(api_addresses))))
        return [node for node in answers if node is not None]
