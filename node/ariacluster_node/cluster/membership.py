"""Register this node in its cluster, and keep track of the leader, the members and the lock."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec
import structlog

from ariacluster.credential_detection import secret_fields
from ariacluster.domain.errors import AriaClusterError, NoLeader, NotReady, StartFailed, UnconfirmedNodes, by_code
from ariacluster.domain.member import DRAINED_AT_START, MAX_ADDRESSES, MachineKind, Member, host_port, substitute_name
from ariacluster.domain.settings import ClusterSettings
from ariacluster.node_settings import Settings
from ariacluster_node.cluster.cluster_choice import amount_of_use, is_empty
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.names.choice import own_name, return_aliases
from ariacluster_node.peers.access import Access, Lock
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import Membership, NodeInfo
from ariacluster_node.peers.passwords import create_lock
from ariacluster_node.raft.interface import ConsensusStatus
from ariacluster_node.state.commands import Drain, Register, SetLock, Undrain
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, until_next

log = structlog.get_logger()

POLL_INTERVAL_S = 1.0
"""Seconds between checks of the leader, the members and their addresses, if no change is reported."""

ADDRESS_INTERVAL_S = 5.0
"""Seconds between checks of this machine's IP address and kind (server, desktop or laptop)."""

CODE_LIFETIME_MS = 600_000
"""How long a code works after an admin has allowed it."""

CLOCK_TOLERANCE_MS = 60_000
"""How far the clocks of two nodes may differ when they pair."""

RETRY_DELAY_S = 0.5
"""Seconds between attempts to register."""


ObserveMachine = Callable[[], Awaitable[tuple[tuple[str, ...], MachineKind]]]
"""A function that returns this machine's current IP addresses, the main one first, and its kind."""


class LocalNode:
    """The local node as a member: its record, its membership, and the member list and lock that it enforces."""

    def __init__(
        self,
        member: Member,
        settings: Settings,
        membership: Membership | None,
        replica: Replica,
        discovered: DiscoveredNodes,
        data_folder: DataFolder,
        peer_tls: PeerTls,
        clock: Clock,
        *,
        observe_machine: ObserveMachine | None,
        is_temporary: bool,
    ) -> None:
        """Start with the saved `membership`, or with None on a new node.

        `is_temporary` says that this node runs only for a short time, so that no other node should join it.
        """
        self.member = member
        """The record of this node. Its name is a substitute if another member has the one that this node wants."""
        self._wanted_name = member.name
        self.run_id = secrets.token_hex(8)
        """A random id for this run of the node. It tells this process from a node with a copy of the same data folder."""
        self.cluster_name = membership.cluster_name if membership else settings.cluster
        """The name of this node's cluster, or of the one that it looks for."""
        self.membership = membership
        """The id, key and addresses of this node's cluster; None while the node has no cluster."""
        self.leaving = False
        """Whether this node is about to move to another cluster. While this is set, it admits no new nodes."""
        self.unreachable_clusters: tuple[str, ...] = ()
        """The value for `NodeInfo.unreachable`, which `Bootstrap` keeps current."""
        self._replica = replica
        self._discovered = discovered
        self._data_folder = data_folder
        self._save_lock = asyncio.Lock()
        self._changing_lock = asyncio.Lock()
        self._observe_machine = observe_machine
        self._is_suspending = False
        self._record_changed = WakeEvent()
        self._invited = settings.only_joins
        self._is_temporary = is_temporary
        self._learned: Membership | None = None
        """The membership that another member has last sent. It has the addresses of nodes that joined in this one's absence."""
        # This can't be an argument of `DiscoveredNodes`, because the two objects need each other.
        discovered.member_addresses = self._other_api_addresses
        self.has_registered = False
        """Whether this node has registered in its cluster since it started."""
        self._last_leader: str | None = None
        self._unsaved_reason = ""
        self._wake = WakeEvent()
        self.peer_tls = peer_tls
        self.access = membership.access if membership else Access(lock=create_lock(None))
        """The newest member list and lock that this node has seen, which it enforces.

        The lock in the state can't be used for that: while the log is replayed, the state passes through older versions.
        """
        self._first_lock = create_lock(None)
        """The lock that this node enforces, and proposes, while version 0.1.0 has left its cluster without one."""
        self._pairing_ms = 0 if settings.password else int(settings.pairing_time * 1000)
        self._clock = clock
        self._is_used = False
        """Whether the cluster has held anything since this node has entered it, or has started."""
        self._access_watchers: list[Callable[[], None]] = []
        peer_tls.trust(self.access.certificates)
        replica.watch(self._on_applied)

    @property
    def lock(self) -> Lock:
        """The lock that clients must pass."""
        return self.access.lock or self._first_lock

    @property
    def has_password(self) -> bool:
        """Whether the cluster has a password, or is going to get the one in this node's settings."""
        return bool(self.lock.password_hash) or self.member.has_password

    @property
    def is_alone(self) -> bool:
        """Whether this node has no other members, or no cluster."""
        return self.access.certificates.keys() <= {self.member.id}

    @property
    def is_new(self) -> bool:
        """Whether this node's cluster is younger than the setting `pairing_time`, and has never held anything."""
        if self.membership is None:
            return self._pairing_ms > 0
        age_ms = self._clock.now() - self.membership.created_at
        is_young = self._pairing_ms > 0 and -CLOCK_TOLERANCE_MS < age_ms < self._pairing_ms
        return self.membership.is_new and is_young and not self._is_used

    @property
    def has_own_setup(self) -> bool:
        """Whether the cluster has a password, programs' tokens or settings, which it loses if it joins another one."""
        loses_password = self.lock.password_hash and not self.member.has_password
        return bool(loses_password or self.lock.program_tokens) or self._replica.state.settings != ClusterSettings()

    @property
    def has_downloads(self) -> bool:
        """Whether this node's cluster lists any download."""
        return bool(self._replica.state.tasks)

    def unconfirmed_members(self) -> list[Member]:
        """Return the other members if one may be a neighbor's, because it has joined by pairing and nobody has confirmed it."""
        members = self._replica.committed.members.values() if self.lock.has_unconfirmed_members else ()
        return sorted((member for member in members if member.id != self.member.id), key=lambda member: member.name)

    async def has_secrets(self) -> bool:
        """Return whether a download of this node's cluster has a password, a cookie or a token."""
        tasks = list(self._replica.state.tasks.values())
        return bool(tasks) and await asyncio.to_thread(lambda: any(secret_fields(task.spec) for task in tasks))

    def require_confirmed(self) -> None:
        """Raise `UnconfirmedNodes` if a secret that the cluster stores could reach a neighbor's node."""
        if members := self.unconfirmed_members():
            raise UnconfirmedNodes("allow.unconfirmed", nodes=[member.name for member in members])

    @property
    def cluster_id(self) -> str:
        """The id of this node's cluster; empty while it has none."""
        return self.membership.cluster_id if self.membership else ""

    @property
    def cluster_fingerprint(self) -> str:
        """The value by which members recognize their cluster (`Membership.fingerprint`); empty while this node has none."""
        return self.membership.fingerprint if self.membership else ""

    @property
    def is_unused(self) -> bool:
        """Whether this node is alone in a cluster that has never had another member, and has no downloads.

        Without a password, removed downloads count too, so that tidying the list doesn't make the node give up its history.
        """
        state = self._replica.state
        is_in_use = state.tasks or (not self.has_password and amount_of_use(state))
        return self.membership is not None and self.membership.single_node and not is_in_use

    @property
    def creates_log(self) -> bool:
        """Whether this node has to start the cluster's Raft log, because it knows no other member.

        The value doesn't matter if the node already has a log.
        """
        return self.membership is not None and not set(self.membership.peers) - {self.member.id}

    async def save_membership(self, membership: Membership) -> None:
        """Save `membership` on disk, make it the current one, and enforce its member list and lock."""
        async with self._save_lock:
            if membership.cluster_name != self.cluster_name:
                await self._data_folder.add_former_cluster_name(self.cluster_name)
            await self._data_folder.save_membership(membership)
            self.membership, self.cluster_name, self._is_used = membership, membership.cluster_name, False
            self._enforce(membership.access)

    def watch_access(self, callback: Callable[[], None]) -> None:
        """Call `callback` after every change of `access`."""
        self._access_watchers.append(callback)

    @contextmanager
    def watching_access(self, callback: Callable[[], None]) -> Iterator[None]:
        """Call `callback` after every change of `access` while the block runs."""
        self._access_watchers.append(callback)
        try:
            yield
        finally:
            self._access_watchers.remove(callback)

    async def change_lock(self, change: Callable[[Lock], Lock]) -> None:
        """Commit the result of applying `change` to the current lock, unless that changes nothing."""

        def command() -> SetLock | None:
            state = self._replica.committed
            if state.lock is None:
                raise NotReady("cluster.catching_up")
            changed = change(state.lock)
            return None if changed == state.lock else SetLock(changed, state.access_version)

        # Only one of several concurrent changes would succeed.
        async with self._changing_lock:
            await self._replica.change_current(command)

    async def save_access(self) -> None:
        """Return once `access` is on the disk. Raises `StartFailed` if it can't be written."""
        await self.update_membership()

    def learn(self, membership: Membership) -> None:
        """Take over the member list and lock that a trusted member has sent, if they are newer than this node's."""
        if membership.access.version > self.access.version:
            self._learned = membership
            self._enforce(membership.access)

    async def enforce_committed_access(self) -> None:
        """Catch up with the log, and then enforce the member list and lock that the log has.

        This also corrects a false list with a high version, which a removed member may have sent. Raises `NoLeader`.
        """
        before = self.access
        await self._replica.catch_up(POLL_INTERVAL_S)
        committed = self._committed_access()
        if committed.version and self.access is before and committed != before:
            self._enforce(committed)

    def _committed_access(self) -> Access:
        state = self._replica.committed
        return Access(
            state.access_version, {node: member.certificate for node, member in state.members.items()}, state.lock
        )

    def _enforce(self, access: Access) -> None:
        """Make `access` the member list and lock in force, for TLS connections and for all watchers."""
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

    async def register(self, folder_id: Callable[[], Awaitable[str]] | None = None) -> None:
        """Wait until this node has caught up with the log, then add its member record to the state.

        `folder_id` returns the record's `folder_marker`, which depends on the other members.
        """
        self.has_registered = False
        last_reason = await self._wait_for_log()
        if self.membership is not None:
            await self._data_folder.record_log(self.membership.cluster_id)
        if folder_id:
            marker = await folder_id()
            self.member = msgspec.structs.replace(self.member, folder_marker=marker)
        while not self._is_registered() or self._drain_at_start():
            try:
                await self._propose_registration()
            except AriaClusterError as error:
                last_reason = self._log_once(last_reason, error.detail)
                await asyncio.sleep(RETRY_DELAY_S)
        self.has_registered = True
        if self.member.name != self._wanted_name:
            log.warning(
                "name means another node",
                name=self._wanted_name,
                using=self.member.name,
                hint="choose a name with --name; if this machine replaces that node, run `ariacluster node rm`",
            )

    async def _wait_for_log(self) -> str:
        """Wait until this node has caught up. Return the reason for waiting that was logged last; empty if there was none."""
        changed = WakeEvent()
        self._replica.consensus.on_change(changed)
        last_reason = ""
        while not self._replica.consensus.status().ready:
            await changed.wait(POLL_INTERVAL_S)
            if not self._replica.consensus.status().ready:
                reason = "waiting for the log" if self._replica.has_leader else "waiting for the other nodes"
                last_reason = self._log_once(last_reason, reason)
        return last_reason

    async def _propose_registration(self) -> None:
        """Propose the next commands that bring the cluster's record of this node up to date."""
        if drain_change := self._drain_at_start():
            await self._replica.change(drain_change)
            return
        members = self._replica.committed.members
        if self.access.lock and not members:
            # Both commands go into one entry, so that the state is never without its lock.
            await self._replica.propose([Register(self.member), SetLock(self.access.lock, expected_version=1)])
            return
        await self._register_record()

    async def _register_record(self) -> None:
        """Commit this node's current record. The name that it gives up goes back to its owner in the same log entry."""
        state, commands = self._replica.committed, [Register(self.member)]
        if self.member.id in state.members:
            record = self._record()
            commands = [Register(record), *return_aliases(record, state)]
        outcome, *_ = await self._replica.propose(commands)
        if outcome is not None:
            raise by_code(outcome.code)(outcome.detail)

    def _record(self) -> Member:
        """Return the record to register, with a name that means no other member. This node must be a member."""
        wanted = msgspec.structs.replace(self.member, name=self._wanted_name)
        name = own_name(wanted, self._replica.committed, is_starting=not self.has_registered)
        return msgspec.structs.replace(self.member, name=name)

    def _adopt_name(self) -> None:
        """Use the substitute name as long as the cluster's record has it."""
        if known := self._replica.committed.members.get(self.member.id):
            is_substitute = known.name == substitute_name(self._wanted_name, known.id)
            self.member = msgspec.structs.replace(self.member, name=known.name if is_substitute else self._wanted_name)

    def is_joining(self, lacking_paths: Collection[str]) -> bool:
        """Return whether this node is not a full member yet, or the cluster is still on its way to three voters.

        Three voters are the fewest that survive the failure of one. The members in `lacking_paths` may never get a vote, so
        nobody waits for them.
        """
        status, members, me = self._replica.status, self._replica.committed.members, self.member.id
        if status is None or me not in members:
            return not self.has_registered
        if members[me].vote_released:
            return True
        # A machine that sleeps may be gone long before it counts as lost.
        others = [member for member in members.values() if member.id != me and not member.sleeps]
        present = [members[me], *(member for member in others if not (member.lost_since or member.vote_released))]
        possible_voters = sum(not member.away and member.id not in lacking_paths for member in present)
        is_only_voter = status.voters == (me,)
        return not is_only_voter and len(status.voters) < 3 <= possible_voters

    def _drain_at_start(self) -> Drain | Undrain | None:
        """Return `Drain` or `Undrain` if the setting `drained` has changed since the node last registered, else None.

        An unchanged setting needs no command, so a drain or undrain by a user outlasts a restart.
        """
        known = self._replica.committed.members.get(self.member.id)
        if known is None or known.is_drained_at_start == self.member.is_drained_at_start:
            return None
        return Drain(known.id, DRAINED_AT_START) if self.member.is_drained_at_start else Undrain(known.id)

    def _is_registered(self) -> bool:
        """Return whether the cluster's record of this node is up to date."""
        members = self._replica.committed.members
        known = members.get(self.member.id)
        # A new member with this node's name and address is taken for its successor. But two containers on different machines
        # can share both, so this node registers again, which shows that it still runs.
        is_replaced = any(self.member.id in member.aliases for member in members.values())
        if known is None or is_replaced:
            return False
        record = self._record()
        return known == record.registered(known) and not any(return_aliases(record, self._replica.committed))

    @staticmethod
    def _log_once(last_reason: str, reason: str) -> str:
        """Log why the node has not joined yet, unless that is still `last_reason`. Return `reason` for the next call."""
        if last_reason != reason:
            log.info("join pending", reason=reason)
        return reason

    # -- leader and addresses -------------------------------------------------------------------------------------

    def leader(self) -> Member | None:
        """Return the leader, as far as this node knows."""
        status = self._replica.status
        return self._replica.state.members.get(status.leader) if status and status.leader else None

    def require_lead(self) -> int:
        """Return the term in which this node leads, with or without a lease. Raises `NoLeader` if it doesn't lead."""
        status = self._replica.status
        if status is None or not (status.is_leader and status.ready):
            raise NoLeader("raft.not_leader")
        return status.term

    def role(self, member: Member) -> str:
        """Return `leader`, `voter` or `learner`, as far as this node knows."""
        status = self._replica.status
        if status is None or member.id not in status.voters:
            return "learner"
        return "leader" if status.leader == member.id else "voter"

    def announcement(self) -> NodeInfo:
        """Return this node's description of itself, which it announces over mDNS and sends to other nodes."""
        membership, state, now = self.membership, self._replica.state, self._clock.now()
        return NodeInfo(
            node_id=self.member.id,
            node_name=self.member.name,
            cluster_name=self.cluster_name,
            cluster_id=self.cluster_id,
            address=self.member.address,
            port=self.member.port,
            raft_port=self.member.raft_port,
            version=self.member.version,
            members=max(1, len(state.members)) if membership else 0,
            created_at=membership.created_at if membership else 0,
            single_node=self.is_unused,
            recovered_from=membership.recovered_from if membership else "",
            invited=self._invited and membership is None,
            run_id=self.run_id,
            temporary=self._is_temporary,
            locked=self.has_password,
            standalone=self._replica.standalone and not self._replica.has_leader,
            downloads_log2=0 if self.has_password else amount_of_use(state),
            unreachable=self.unreachable_clusters,
            firewall=self.member.firewall,
            is_new=self.is_new,
            inviting=any(now < invitation.expires_at for invitation in state.invitations.values()),
        )

    def exchange_nodes(self, other: NodeInfo) -> list[NodeInfo]:
        """Store what another node says about itself, and return the nodes that this node knows.

        The list begins with this node, goes on with the nodes found on the LAN, and ends with the other members.
        """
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
                firewall=member.firewall,
                is_new=self.is_new,
            )
            for member in self._replica.state.members.values()
            # One invalid description would make the other node refuse the whole list.
            if member.id != self.member.id and member.has_valid_texts
        ]
        return [self.announcement(), *known, *members]

    async def run(self) -> None:
        """Watch leader, members and addresses until cancelled."""
        self._replica.consensus.on_change(self._wake)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_cluster())
            group.create_task(self._keep_registered())

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if self.is_new and not is_empty(self._replica.state, 2 * CODE_LIFETIME_MS):
            self._is_used = True
            self._wake()
        if self._replica.committed.access_version > self.access.version:
            self._enforce(self._committed_access())
        if applied is None or applied.members_changed:
            self._adopt_name()
            self._wake()
            self._record_changed()

    async def _watch_cluster(self) -> None:
        while True:
            status = self._replica.status
            if status is not None:
                self._log_leader(status)
                # While two logs differ, a recovery needs the newer member list and lock of the two.
                trusts_log = status.ready and status.leader and not self._replica.divergence()
                if trusts_log and self.access != self._committed_access():
                    with suppress(NoLeader):
                        await self.enforce_committed_access()
                await self._save_changes(self._addresses_to_save(is_current=status.ready) | {"is_new": self.is_new})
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

    def addresses_of(self, node: str) -> list[str]:
        """Return the API addresses of a member from the state and from memberships, the best first. They may repeat."""
        member = self._replica.state.members.get(node)
        addresses = list(member.api_addresses) if member else []
        for membership in filter(None, (self.membership, self._learned)):
            addresses += membership.addresses.get(node, ())[:MAX_ADDRESSES]
            if node in membership.api_addresses:
                addresses.append(membership.api_addresses[node])
        return addresses

    def _other_api_addresses(self) -> dict[str, str]:
        """Return the last known API address of each other member."""
        saved = self.membership.api_addresses if self.membership else {}
        return {node: address for node, address in saved.items() if node != self.member.id}

    def _addresses_to_save(self, *, is_current: bool) -> dict[str, Any]:
        """Return changes for `update_membership` that list the members with their addresses.

        The state counts only if it `is_current`: an old log entry must not replace a saved address.
        """
        me, members = self.member, self._replica.state.members
        if self.membership is None:
            return {}
        answered_at = dict(self.membership.api_addresses)
        for node in self.access.certificates:
            if link := self._discovered.links.dialed(node):
                answered_at[node] = host_port(*link.socket.remote)
        if not is_current or me.id not in members:
            return {"api_addresses": answered_at}
        members = members | {me.id: me}
        answered_at[me.id] = me.api_address
        raft_addresses = self._replica.consensus.addresses() | {me.id: me.raft_address}
        changes: dict[str, Any] = {
            "peers": {node: raft_addresses.get(node, member.raft_address) for node, member in members.items()},
            "api_addresses": {node: answered_at.get(node, member.api_address) for node, member in members.items()},
            "addresses": {node: member.api_addresses for node, member in members.items()},
        }
        if len(members) > 1:
            changes["single_node"] = False
        return changes

    async def _save_changes(self, changes: dict[str, Any]) -> None:
        """Call `update_membership` with these changes, and only log a failure to write the file."""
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

    def set_away(self, is_away: bool) -> None:
        """Set `Member.away`, and register again if it has changed."""
        if is_away != self.member.away:
            self.member = msgspec.structs.replace(self.member, away=is_away)
            self._record_changed()

    async def _keep_registered(self) -> None:
        """Register again whenever the cluster's record of this node is outdated."""
        last_reason = ""
        while True:
            await self._record_changed.wait(until_next(ADDRESS_INTERVAL_S))
            await self._update_member()
            known = self._replica.committed.members.get(self.member.id)
            if known is None or not self.has_registered or self._is_suspending:
                continue
            # The download folder may have got a new marker since the start. `SetFolder` has recorded that, so don't undo it.
            self.member = msgspec.structs.replace(self.member, folder_marker=known.folder_marker)
            if not self._is_registered():
                try:
                    await self._register_record()
                    last_reason = ""
                except AriaClusterError as error:
                    last_reason = self._log_once(last_reason, error.detail)
                await asyncio.sleep(RETRY_DELAY_S)
                self._record_changed()

    async def _update_member(self) -> None:
        """Update this machine's address and kind in `member`.

        DHCP can change the address at any time, and a desktop seems to be a server until it first sleeps.
        """
        if self._observe_machine is None:
            return
        addresses, kind = await self._observe_machine()
        if kind != self.member.machine:
            log.info("kind of machine changed", before=self.member.machine, now=kind)
            self.member = msgspec.structs.replace(self.member, machine=kind)
        if addresses != self.member.addresses:
            log.info("addresses changed", before=self.member.addresses, now=addresses)
            raft_address = host_port(addresses[0], self.member.raft_port)
            self.member = msgspec.structs.replace(
                self.member, address=addresses[0], addresses=addresses, raft_address=raft_address
            )
            self._wake()
