"""This node's membership: register, and keep track of the leader, the members and the lock."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError, NoLeader, StartFailed
from ariacluster.domain.member import DRAINED_AT_START, MachineKind, Member, host_port
from ariacluster_node.cluster.cluster_choice import joins_by_itself
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.member_addresses import MemberAddresses
from ariacluster_node.peers.access import Access, Lock
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import Membership, NodeInfo
from ariacluster_node.peers.passwords import create_lock
from ariacluster_node.raft.interface import ConsensusStatus
from ariacluster_node.state.commands import Drain, Register, SetLock, Undrain
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.concurrency import WakeEvent, until_next

log = structlog.get_logger()

POLL_INTERVAL_S = 1.0
"""Seconds between checks of the nodes on the LAN."""

SEARCH_INTERVAL_S = 2.0
"""Seconds between searches for missing members. Raft dials them as often."""

ADDRESS_INTERVAL_S = 5.0
"""Seconds between checks of this machine's address and kind."""

RETRY_DELAY_S = 0.5
"""Seconds between attempts to register."""


class LocalNode:
    """This node as a member. `membership` is None while it isn't in a cluster. `current_address` returns the machine's
    address, and `current_kind` its kind; None if it can't change. `expects_lock`: refuse clients until it has a cluster."""

    def __init__(
        self,
        member: Member,
        cluster_name: str,
        membership: Membership | None,
        replica: Replica,
        discovered: DiscoveredNodes,
        data_folder: DataFolder,
        peer_tls: PeerTls,
        *,
        current_address: Callable[[], Awaitable[str]] | None = None,
        current_kind: Callable[[], MachineKind] | None = None,
        invited: bool = False,
        is_temporary: bool = False,
        expects_lock: bool = False,
    ) -> None:
        self.member = member
        self.run_id = secrets.token_hex(8)
        """Differs for every run of the node."""
        self.cluster_name = cluster_name
        self.membership = membership
        self.leaving = False
        """Whether this node is about to move its cluster into another one. It admits nobody then."""
        self._replica = replica
        self._discovered = discovered
        self._data_folder = data_folder
        self._save_lock = asyncio.Lock()
        self._current_address = current_address
        self._current_kind = current_kind
        self._is_suspending = False
        self._record_changed = WakeEvent()
        self._invited = invited
        self._is_temporary = is_temporary
        self._addresses = MemberAddresses(member.id, replica, discovered)
        discovered.member_addresses = self._other_api_addresses
        self.has_registered = False
        """Whether this node has registered in its cluster since it started."""
        self._last_leader: str | None = None
        self._unsaved_reason = ""
        self._wake = WakeEvent()
        self.peer_tls = peer_tls
        self.access = membership.access if membership else Access(lock=create_lock(None) if expects_lock else None)
        """The members and the lock that this node enforces: the newest that it has seen. The state won't do, because it
        passes through older ones while the log is replayed."""
        self.own_lock = create_lock(None) if member.has_password else None
        """The lock that a node with a password enforces while its cluster is open; see `LockService.keep_locked`."""
        self._lock_without_password = create_lock(None)
        self._access_watchers: list[Callable[[], None]] = []
        peer_tls.trust(self.access.certificates)
        replica.watch(self._on_applied)

    @property
    def lock(self) -> Lock | None:
        """The lock that clients must pass; None if this node serves everybody."""
        is_locked_out = self.membership is not None and self.membership.is_locked_out
        return self.access.lock or self.own_lock or (self._lock_without_password if is_locked_out else None)

    async def set_locked_out(self, is_locked_out: bool) -> None:
        """Close this node to everybody but its owner, or open it again; see `Membership.is_locked_out`."""
        if self.membership is not None and self.membership.is_locked_out != is_locked_out:
            await self._save_changes({"is_locked_out": is_locked_out})
            self._enforce(self.access)

    @property
    def cluster_id(self) -> str:
        """Empty while this node has no cluster."""
        return self.membership.cluster_id if self.membership else ""

    @property
    def cluster_fingerprint(self) -> str:
        return self.membership.fingerprint if self.membership else ""

    @property
    def is_unused(self) -> bool:
        """Whether this node is alone in a cluster that has never had another member, and has no downloads or settings."""
        return self.announcement().single_node and not self._replica.state.tasks

    @property
    def creates_log(self) -> bool:
        """Whether this node starts the cluster's log: it knows no other member. Irrelevant if a log exists."""
        return self.membership is not None and not set(self.membership.peers) - {self.member.id}

    async def save_membership(self, membership: Membership) -> None:
        """Make this node a member of that cluster, also after a restart."""
        async with self._save_lock:
            await self._data_folder.save_membership(membership)
            self.membership = membership
            self._enforce(membership.access)

    def watch_access(self, callback: Callable[[], None]) -> None:
        """Call `callback` after every change of `access`."""
        self._access_watchers.append(callback)

    async def save_access(self) -> None:
        """Return once `access` is on the disk. Raises `StartFailed` if it can't be written."""
        await self.update_membership()

    def learn(self, membership: Membership) -> None:
        """Take over a pinned member's view of this cluster, if it is newer than this node's."""
        if membership.access.version > self.access.version:
            for node in membership.peers.keys() - self.access.certificates.keys() - {self.member.id}:
                self._replica.consensus.set_address(node, membership.peers[node])
            self._enforce(membership.access)

    async def enforce_committed_access(self) -> None:
        """Enforce what the log says, once this node has all of it. That also corrects a false list with a high version, which
        a removed member may have told it. Raises `NoLeader`."""
        before = self.access
        await self._replica.catch_up(POLL_INTERVAL_S)
        committed = self._committed_access()
        if committed.version and self.access is before and committed != before:
            self._enforce(committed)

    def _committed_access(self) -> Access:
        state = self._replica.committed
        return Access(state.access_version, {node: one.certificate for node, one in state.members.items()}, state.lock)

    def _enforce(self, access: Access) -> None:
        self.access = access
        self.peer_tls.trust(access.certificates)
        self._wake()
        for watcher in self._access_watchers:
            watcher()

    async def update_membership(self, **changes: Any) -> None:
        """Change the membership, and save it with the current `access`."""
        async with self._save_lock:
            assert self.membership is not None
            changed = msgspec.structs.replace(self.membership, access=self.access, **changes)
            if changed != self.membership:
                await self._data_folder.save_membership(changed)
                self.membership = changed

    async def register(self) -> None:
        """Wait until this node has caught up, then add it to the state."""
        self.has_registered = False
        self._addresses.reset()
        changed = WakeEvent()
        self._replica.consensus.on_change(changed)
        last_reason = ""
        while not self._replica.consensus.status().ready:
            await changed.wait(POLL_INTERVAL_S)
            if not self._replica.consensus.status().ready:
                reason = "waiting for the log" if self._replica.has_leader else "waiting for the other nodes"
                last_reason = self._log_once(last_reason, reason)
        if self.membership is not None:
            await self._data_folder.record_log(self.membership.cluster_id)
        while not self._is_registered() or self._drain_at_start():
            try:
                if command := self._drain_at_start():
                    await self._replica.change(command)
                elif self.access.lock and not self._replica.committed.members:
                    # One entry, so that the state of a cluster that starts locked is never open.
                    await self._replica.propose([Register(self.member), SetLock(self.access.lock, expected_version=1)])
                elif self.member.is_drained_at_start and self.member.id in self._replica.committed.members:
                    # An older leader may know this node as a witness, and would give it downloads once it has registered.
                    await self._replica.change(Drain(self.member.id, DRAINED_AT_START))
                    await self._replica.change(Register(self.member))
                else:
                    await self._replica.change(Register(self.member))
            except AriaClusterError as error:
                last_reason = self._log_once(last_reason, error.detail)
                await asyncio.sleep(RETRY_DELAY_S)
        self.has_registered = True

    @property
    def is_joining(self) -> bool:
        """Whether this node isn't a full member yet, or the cluster waits for it to get the three voters that survive a
        failure."""
        status, members, me = self._replica.status, self._replica.committed.members, self.member.id
        if status is None or me not in members:
            return not self.has_registered
        if members[me].vote_released:
            return True
        # A machine that sleeps may be gone long before it counts as lost.
        others = [one for one in members.values() if one.id != me and not one.sleeps]
        available = 1 + sum(not (one.lost_since or one.vote_released) for one in others)
        return status.voters != (me,) and len(status.voters) < 3 <= available

    def _drain_at_start(self) -> Drain | Undrain | None:
        """Return the command that applies the setting `drained`, if one is needed. Once the node runs, its users decide."""
        known = self._replica.committed.members.get(self.member.id)
        if known is None or known.is_drained_at_start == self.member.is_drained_at_start:
            return None
        return Drain(known.id, DRAINED_AT_START) if self.member.is_drained_at_start else Undrain(known.id)

    def _is_registered(self) -> bool:
        known = self._replica.committed.members.get(self.member.id)
        return known is not None and known == self.member.registered(known)

    @staticmethod
    def _log_once(last_reason: str, reason: str) -> str:
        if last_reason != reason:
            log.info("join pending", reason=reason)
        return reason

    # -- leader and addresses -------------------------------------------------------------------------------------

    def leader(self) -> Member | None:
        """Return the leader, as far as this node knows."""
        status = self._replica.status
        return self._replica.state.members.get(status.leader) if status and status.leader else None

    def require_lead(self) -> int:
        """Return the term in which this node leads. Raises `NoLeader` if it doesn't."""
        status = self._replica.status
        if status is None or not self._replica.is_active_leader:
            raise NoLeader("raft.not_leader")
        return status.term

    def role(self, member: Member) -> str:
        """Return `leader`, `voter` or `learner`, as far as this node knows."""
        status = self._replica.status
        if status is None or member.id not in status.voters:
            return "learner"
        return "leader" if status.leader == member.id else "voter"

    def announcement(self) -> NodeInfo:
        """Describe this node to others."""
        membership, state, is_locked = self.membership, self._replica.state, self.lock is not None
        return NodeInfo(
            node_id=self.member.id,
            node_name=self.member.name,
            cluster_name=self.cluster_name,
            cluster_id=self.cluster_id,
            address=self.member.address,
            port=self.member.port,
            raft_port=int(self.member.raft_address.rpartition(":")[2]),
            version=self.member.version,
            members=max(1, len(state.members)) if membership else 0,
            created_at=membership.created_at if membership else 0,
            single_node=membership is not None and membership.single_node and joins_by_itself(state, is_locked),
            recovered_from=membership.recovered_from if membership else "",
            invited=self._invited and membership is None,
            run_id=self.run_id,
            temporary=self._is_temporary,
            locked=is_locked,
            standalone=self._replica.standalone and not self._replica.has_leader,
            downloads_log2=0 if is_locked else len(state.tasks).bit_length(),
        )

    def exchange_nodes(self, other: NodeInfo) -> list[NodeInfo]:
        """Store what another node says about itself. Return this node, then those it knows, the cluster's members last."""
        known = self._discovered.nodes()
        self._discovered.add(other, itself=True)
        members = [
            NodeInfo(
                node_id=member.id,
                node_name=member.name,
                cluster_name=self.cluster_name,
                cluster_id=self.cluster_id,
                address=member.address,
                port=member.port,
            )
            for member in self._replica.state.members.values()
            if member.id != self.member.id
        ]
        return [self.announcement(), *known, *members]

    async def run(self) -> None:
        """Watch leader, members and addresses until cancelled."""
        self._replica.consensus.on_change(self._wake)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_cluster())
            group.create_task(self._keep_registered())
            group.create_task(self._search_members())

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if self._replica.committed.access_version > self.access.version:
            self._enforce(self._committed_access())
        if applied is None or applied.members_changed:
            self._wake()
            self._record_changed()

    async def _watch_cluster(self) -> None:
        while True:
            status = self._replica.status
            if status is not None:
                self._log_leader(status)
                self._addresses.follow_state(is_current=status.ready)
                if status.ready and status.leader and self.access != self._committed_access():
                    with suppress(NoLeader):
                        await self.enforce_committed_access()
                await self._save_changes(self._current_addresses() if status.ready else self._located_addresses())
            await self._discovered.announce()
            await self._wake.wait(until_next(POLL_INTERVAL_S))

    def _log_leader(self, status: ConsensusStatus) -> None:
        if status.leader == self._last_leader:
            return
        self._last_leader = status.leader
        leader = self.leader()
        if status.leader is None:
            log.info("no leader", term=status.term)
        else:
            log.info(
                "leader changed", node=leader.name if leader else status.leader, term=status.term, me=status.is_leader
            )

    async def _search_members(self) -> None:
        while True:
            await asyncio.sleep(until_next(SEARCH_INTERVAL_S))
            if self.membership is not None:
                await self._addresses.search(self.access.certificates, self.membership)

    def _other_api_addresses(self) -> dict[str, str]:
        """Return the last known API address of each other member."""
        saved = self.membership.api_addresses if self.membership else {}
        known = saved | self._addresses.located_api_addresses()
        return {node: address for node, address in known.items() if node != self.member.id}

    def _located_addresses(self) -> dict[str, Any]:
        """Return the fields of the membership with the addresses at which members have answered."""
        if self.membership is None:
            return {}
        return {
            "peers": self.membership.peers | self._addresses.located_raft_addresses(),
            "api_addresses": self.membership.api_addresses | self._addresses.located_api_addresses(),
        }

    def _current_addresses(self) -> dict[str, Any]:
        """Return the fields of the membership that follow from the members."""
        members = self._replica.state.members
        if self.membership is None or self.member.id not in members:
            return {}
        peers = {member.id: member.raft_address for member in members.values()}
        peers |= {node: where for node, where in self._replica.consensus.addresses().items() if node in members}
        peers[self.member.id] = self.member.raft_address
        api_addresses = {member.id: member.api_address for member in members.values()}
        api_addresses |= {node: at for node, at in self._addresses.located_api_addresses().items() if node in members}
        api_addresses[self.member.id] = self.member.api_address
        changes: dict[str, Any] = {
            "peers": dict(sorted(peers.items())),
            "api_addresses": dict(sorted(api_addresses.items())),
        }
        if len(members) > 1:
            changes["single_node"] = False
        return changes

    async def _save_changes(self, changes: dict[str, Any]) -> None:
        try:
            await self.update_membership(**changes)
        except StartFailed as error:
            # The file is only needed at the next start, and the next check tries again.
            if self._unsaved_reason != error.detail:
                self._unsaved_reason = error.detail
                log.warning("peer addresses not saved", reason=error.detail)

    def set_suspending(self, is_suspending: bool) -> None:
        """Set whether the machine is going to sleep. Afterwards, this node registers again, and so gets its vote back."""
        self._is_suspending = is_suspending
        self._record_changed()

    async def _keep_registered(self) -> None:
        """Register again whenever the cluster's record of this node is outdated."""
        last_reason = ""
        while True:
            await self._record_changed.wait(until_next(ADDRESS_INTERVAL_S))
            await self._observe_machine()
            known = self._replica.committed.members.get(self.member.id)
            if known is None or not self.has_registered or self._is_suspending:
                continue
            # The marker may have changed since the start, and then `SetFolder` has recorded it.
            self.member = msgspec.structs.replace(self.member, folder_marker=known.folder_marker)
            if not self._is_registered():
                try:
                    await self._replica.change(Register(self.member))
                    last_reason = ""
                except AriaClusterError as error:
                    last_reason = self._log_once(last_reason, error.detail)
                await asyncio.sleep(RETRY_DELAY_S)
                self._record_changed()

    async def _observe_machine(self) -> None:
        """Update `member`: DHCP can change the address at any time, and a desktop seems to be a server until it sleeps."""
        if self._current_kind is not None and (kind := self._current_kind()) != self.member.machine:
            log.info("kind of machine changed", before=self.member.machine, now=kind)
            self.member = msgspec.structs.replace(self.member, machine=kind)
        if self._current_address is not None and (address := await self._current_address()) != self.member.address:
            log.info("address changed", before=self.member.address, now=address)
            port = int(self.member.raft_address.rpartition(":")[2])
            self.member = msgspec.structs.replace(self.member, address=address, raft_address=host_port(address, port))
            self._wake()
