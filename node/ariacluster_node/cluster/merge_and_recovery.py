"""Move this node into another cluster with all its state, while its downloads continue.

A node moves in these cases:
- It is alone, and finds a cluster that it may join unasked (`unasked_joins.py`), or whose admin has entered its code.
- It was removed, and goes on in a new cluster of its own.
- Its owner runs `ariacluster join` (`manual_join.py`).
- A user recovers a cluster that has lost its majority (`recover`). The node then moves into a new cluster.
- Its cluster was merged or recovered while it was away. The cluster that continues the old one is called the successor.

`wait_for_merge` returns the target, and `switch_to` moves:

1. The consensus of the old cluster is stopped, so its state doesn't change any more.
2. The state is saved for the import, then the membership of the new cluster. This second write is the moment of the move.
3. The consensus of the new cluster starts, and the saved tasks are proposed there (`state/merge_rules.py`).

A node that crashes before the second write stays in the old cluster. One that crashes later continues with step 3. The worker
waits until the import is done, because its tasks aren't in the new state yet.
"""

import asyncio
import contextlib
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import (
    AriaClusterError,
    ClusterMerging,
    Conflict,
    Forbidden,
    InvalidInput,
    NotFound,
    NotReady,
    Unavailable,
    UnknownOutcome,
)
from ariacluster.domain.member import Member
from ariacluster.domain.settings import settings_hash
from ariacluster.messages import message, to_text
from ariacluster_node.cluster import cluster_choice
from ariacluster_node.cluster.bootstrap import Bootstrap
from ariacluster_node.cluster.cluster_choice import Join
from ariacluster_node.cluster.data_folder import DataFolder, PendingImport
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.names.imports import ImportedNames
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster.unasked_joins import Way
from ariacluster_node.peers.access import Access, Token
from ariacluster_node.peers.node_info import Membership, NodeInfo
from ariacluster_node.peers.passwords import create_lock
from ariacluster_node.state import log_codec, snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, ImportTask, MergeInto, Refusal, UpdateSettings
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.merge_rules import (
    after_removal,
    export_commands,
    keeping_tags,
    missing_tags,
    restrict_import,
    resume_notifications,
    without_history,
)
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import until_next

log = structlog.get_logger()

POLL_INTERVAL_S = 1.0
"""Seconds between checks for other clusters."""

CONTACT_INTERVAL_S = 10.0
"""Seconds between exchanges with the nodes of `--join`: less than the time after which a reported node is forgotten."""

QUERY_INTERVAL_S = 3.0
"""Seconds between the mDNS queries of a node that is alone. It keeps asking, because multicast may work only later."""

MERGE_DELAY_S = 1.5
"""Seconds between finding another cluster and joining it, in case a better one is found."""

LEADERLESS_S = 5.0
"""Seconds without a leader until a node looks for its cluster elsewhere."""

MAX_ASKED = 4
"""The number of members that a node without a leader asks each time. After a power cut, all nodes ask at the same time."""

ASK_INTERVAL_PER_MEMBER_S = 1.0
"""A node of a large cluster asks less often. Its questions could otherwise keep busy machines from electing a leader."""

UNPROVEN_RETRY_S = 15.0
"""Seconds until a cluster is asked again that claimed to be our successor, but had no proof.

A member of the old cluster, which can prove the claim, may have moved there meanwhile.
"""

MAX_UNPROVEN = 1000
"""Limit for the remembered clusters that claimed to be our successor. A stranger can announce any number."""

TAG_TRIES = 3
"""How often an import tries to add tags to a task. That is refused if the task changes at the same moment."""

RETRY_DELAY_S = 0.5
"""Seconds between attempts to import the state."""

CHUNK_SIZE = 200
"""Commands that the import of a state puts into one log entry."""

MERGE_TIMEOUT_S = 20.0
"""Seconds that an API request waits for the move to another cluster. The move goes on after the request has timed out."""

_EXCLUSIONS = (Cause.REMOVED, Cause.NEEDS_INVITATION, Cause.WRONG_SECRET)
"""The refusals which mean that this node is no longer a member."""


class _Move(NamedTuple):
    """The circumstances of this node's next move to another cluster. `wait_for_merge` resets them before each move."""

    is_alone: bool = False
    """Whether this node leaves the other members behind."""
    is_recovery: bool = False
    """Whether this node has created the target cluster with `recover`, to replace its old cluster."""
    is_pairing: bool = False
    """Whether this node may move only as long as it is new."""
    is_after_removal: bool = False
    """Whether this node has created the target cluster because it was removed, and takes only its own files there."""
    decided_under: Access | None = None
    """The member list and lock that this node had when it began to look for its target, or to recover.

    `switch_to` calls the move off if they have changed since, unless the whole cluster has committed to the merge. None if
    the owner has ordered this node to move alone; such a move happens in any case.
    """


@dataclass(eq=False)
class ClusterMerge:
    """Decides whether this node moves to another cluster, and takes its state there."""

    local_node: LocalNode
    replica: Replica
    discovered: DiscoveredNodes
    bootstrap: Bootstrap
    peer_client: PeerClient
    data_folder: DataFolder
    clock: Clock
    credentials: CredentialStore
    pack: Callable[[Membership], Awaitable[ClusterState]]
    """Saves the changes that this node has made without a leader for the next cluster, and returns the state to import."""

    def __post_init__(self) -> None:
        self._target: asyncio.Future[Membership] | None = None
        """Gets the membership in the next cluster once a move is decided. None until `wait_for_merge` has started."""
        self._merged = asyncio.Event()
        """Set when this node has imported its state into the new cluster."""
        self._others_seen_at: float | None = None
        """When this node, which is alone, first saw a cluster that it should join (monotonic seconds)."""
        self._leaderless_since: float | None = None
        self._asked_at = self._offered_at = float("-inf")
        self._contacted_at = float("-inf")
        self._logged_clusters: frozenset[str] = frozenset()
        self._unproven: dict[str, float] = {}
        """When each cluster, by id, last claimed to be our successor without proof (monotonic seconds)."""
        self._invitations = {address: code for address, code in self.bootstrap.invited_by.items() if code}
        """The invitation codes of `--join` that this node has not tried yet, by API address."""
        if self.local_node.membership is None:
            self._invitations.clear()  # A new node uses its invitations in `Bootstrap`.
        self._move = _Move()

    # -- find the target ------------------------------------------------------------------------------------------

    async def wait_for_merge(self) -> Membership:
        """Wait until this node has to leave its cluster. Return the membership in the next one."""
        self._target = asyncio.get_running_loop().create_future()
        self._others_seen_at = self._leaderless_since = None
        self.local_node.leaving = False
        self._move = _Move()
        while not self._target.done():
            access = self.local_node.access
            if (into := await self._find_target()) and not self._target.done():
                if not self._move.is_alone:  # A move by invitation is the owner's decision, and is never called off.
                    self._move = self._move._replace(decided_under=access)
                self._target.set_result(into)
            await asyncio.wait({self._target}, timeout=until_next(POLL_INTERVAL_S))
        return self._target.result()

    async def _find_target(self) -> Membership | None:
        """Check once whether this node has to move. Return its membership in the next cluster, or None if it stays."""
        status, own = self.replica.status, self.local_node.membership
        if status is None or own is None:
            return None
        if (successor := self.replica.state.successor) is not None:
            return successor if _is_new(successor, own) else None
        await self._log_other_clusters()
        now = self.clock.monotonic()
        if status.leader is not None:
            self._leaderless_since, self.replica.exclusion = None, ""
            await self._contact_invited(own, now)
            if self.local_node.has_registered and (into := await self._follow_admin(own, now)):
                return into
            await self._contact_missing(own, now)
            return await self._find_better_cluster(own, now)
        if self.replica.was_removed and not self.bootstrap.unasked.has_join_secret:
            return self._go_on_alone()
        if self._leaderless_since is None:
            self._leaderless_since = now
        interval_s = max(LEADERLESS_S, ASK_INTERVAL_PER_MEMBER_S * len(self.local_node.access.certificates))
        if now - self._leaderless_since >= LEADERLESS_S and now - self._asked_at >= interval_s:
            self._asked_at = now
            await self._contact_invited(own, now)
            into = await self._accept_invitation(own) or await self._find_successor(own)
            if into is None:
                await self._ask_members(own)
            return into
        return None

    def _go_on_alone(self) -> Membership:
        """Return a new cluster for this removed node. One with the join secret needs none: it returns at its next start."""
        self._move = _Move(is_alone=True, is_after_removal=True)
        lock = msgspec.structs.replace(create_lock(None), password_hash=self.local_node.lock.password_hash)
        return self.bootstrap.create_membership(lock)

    async def _follow_admin(self, own: Membership, now: float) -> Membership | None:
        """Return the membership in a cluster whose admin has invited this node, or has entered its code."""
        if into := await self._accept_invitation(own):
            return into
        if not self.local_node.is_alone or now - self._offered_at < MERGE_DELAY_S:
            return None
        self._offered_at = now
        into = await self.bootstrap.offer_code(self.discovered.nodes())
        if into is None or into.cluster_id == own.cluster_id:
            return None
        self.local_node.leaving = True
        self._move = _Move(is_alone=True)
        return into

    async def _accept_invitation(self, own: Membership) -> Membership | None:
        """Use the invitations of `--join`, although this node already has a cluster.

        Returns the membership in the inviting cluster, or None if the node stays where it is. An invitation is for this
        machine only. The other members stay behind, because strangers may be among them.
        """
        if self._invitations and self._works_with_another_member():
            for node in await self.discovered.exchange_nodes(self._invitations):
                if node.cluster_id != own.cluster_id:
                    log.warning(
                        "invitation not used: this node has other members",
                        hint="run `ariacluster join INVITATION` to move them, too",
                    )
            self._invitations.clear()
        for api_address, code in list(self._invitations.items()):
            try:
                name = self.bootstrap.inviting_cluster
                into = (await self.bootstrap.request_join(api_address, code=code, cluster_name=name)).membership
            except Unavailable, UnknownOutcome:
                continue
            except AriaClusterError as error:
                log.warning("invitation not used", reason=error.detail)
                del self._invitations[api_address]
                continue
            del self._invitations[api_address]
            if into.cluster_id != own.cluster_id:
                self.local_node.leaving = True
                self._move = self._move._replace(is_alone=True)
                return into
            self.local_node.learn(into)
        return None

    def _works_with_another_member(self) -> bool:
        """Return whether this node is connected to its leader or, if it leads, to a follower."""
        consensus = self.replica.consensus
        if consensus.status().is_leader:
            return any(follower.connected for follower in consensus.followers())
        return self.replica.has_leader

    async def _ask_members(self, own: Membership) -> None:
        """Ask the other members for the current member list, and record whether they refuse this node.

        A node without a leader needs the list, because the leader may have joined while this node was away. A node that was
        removed learns that here.
        """
        local_node, bootstrap = self.local_node, self.bootstrap
        may_rejoin = bootstrap.unasked.has_join_secret and not local_node.has_registered

        async def ask(node: NodeInfo) -> str | None:
            """Return the message with which the member refuses this node: empty if it accepts it, None if that is unknown."""
            try:
                response = await bootstrap.request_join(node.api_address, pinned=True, disconnected=not may_rejoin)
            except AriaClusterError as error:
                return error.message if cause_of(error.message) in _EXCLUSIONS else None
            if response.membership.cluster_id == own.cluster_id:
                local_node.learn(response.membership)
            return ""

        nodes = [node for node in self.discovered.nodes() if node.cluster_id == own.cluster_id]
        known = [node for node in nodes if node.node_id in local_node.access.certificates]
        answers = [answer for answer in await asyncio.gather(*map(ask, _some_of(known))) if answer is not None]
        # The members that were not asked, or can't be reached, may still refuse this node.
        if not answers and (len(known) > MAX_ASKED or self.replica.was_removed):
            return
        unknown = [message("join.unknown_node", address=node.api_address) for node in nodes if node not in known]
        refusal = max(answers or unknown, default="")
        if refusal and refusal != self.replica.exclusion:
            log.warning("node can't return to its cluster", reason=to_text(refusal))
        self.replica.exclusion = refusal

    async def _contact_invited(self, own: Membership, now: float) -> None:
        """Exchange known nodes with the addresses of `--join` that don't belong to members.

        Without multicast, this node would never hear of the cluster at such an address, or of a member that has moved there.
        """
        if now - self._contacted_at >= CONTACT_INTERVAL_S:
            self._contacted_at = now
            await self.discovered.exchange_nodes(set(self.bootstrap.invited_by) - set(own.api_addresses.values()))

    async def _contact_missing(self, own: Membership, now: float) -> None:
        """On the leader, exchange known nodes with all members that are not connected.

        A missing member may have recovered the cluster, and without multicast the leader would never hear of that.
        """
        if not self.replica.is_active_leader or now - self._asked_at < LEADERLESS_S:
            return
        present = {follower.node for follower in self.replica.consensus.followers() if follower.connected}
        present.add(self.local_node.member.id)
        if missing := [address for node, address in own.api_addresses.items() if node not in present]:
            self._asked_at = now
            await self.discovered.exchange_nodes(missing)

    async def _find_better_cluster(self, own: Membership, now: float) -> Membership | None:
        """Look for a cluster to move to, while this node's cluster has a leader.

        If the cluster has a successor, the leader proposes that all members move there, and the result is None. If this node
        is alone and a larger cluster admits it, the result is the membership there.
        """
        nodes = self._find_nodes()
        announced = self.local_node.announcement()
        if successors := cluster_choice.recovered_cluster(announced, nodes):
            if self.replica.is_active_leader and (into := await self._join_successor(successors, own)):
                log.info("merging into recovered cluster", cluster=into.cluster_id)
                await self._propose_merge(into)
            return None
        if not own.single_node:
            self._others_seen_at = None
            return None
        if announced.single_node and now - self._asked_at >= QUERY_INTERVAL_S:
            self._asked_at = now
            self.discovered.query()
        if not await self._cluster_to_join():
            self._others_seen_at = None
            return None
        if self._others_seen_at is None:
            self._others_seen_at = now
            await self.discovered.exchange_nodes(
                node.api_address for node in nodes if node.cluster_name == own.cluster_name
            )
        if now - self._others_seen_at < MERGE_DELAY_S:
            return None
        return await self._join_larger_cluster(own)

    async def _cluster_to_join(self) -> Join | None:
        nodes, own = await self.bootstrap.unasked.hosts(), self.local_node.announcement()
        return cluster_choice.cluster_to_join(own, nodes) or cluster_choice.cluster_to_join_instead(own, nodes)

    async def _join_larger_cluster(self, own: Membership) -> Membership | None:
        """Ask the best other cluster to admit this node. Return None if that fails, or if this node is no longer alone."""
        # A newcomer that joins us now would be left behind. So stop admitting nodes, and then check again that we are alone.
        self.local_node.leaving = True
        better = await self._cluster_to_join()
        way = better and await self.bootstrap.unasked.way_to(better.nodes[0].api_address)
        into = None
        with contextlib.suppress(AriaClusterError):
            into = await self._request_join(better, own) if better else None
        # An admission ends `single_node` before its member is in the log.
        current = self.local_node.membership
        if into is None or not (current and current.single_node and self.local_node.is_alone):
            self.local_node.leaving = False
            return None
        self._move = self._move._replace(is_pairing=way is Way.PAIRING)
        log.info("joining larger cluster", cluster=into.cluster_id)
        return into

    async def _find_successor(self, own: Membership) -> Membership | None:
        """Look for the successor of a cluster without a leader: it may have been recovered or merged."""
        addresses = [
            api_address for node, api_address in own.api_addresses.items() if node != self.local_node.member.id
        ]
        await self.discovered.exchange_nodes(_some_of(addresses))
        self.discovered.query()
        nodes = self._find_nodes()
        # Members come first, because a stranger can announce any number of better successors.
        members = [node for node in nodes if node.node_id in self.local_node.access.certificates]
        announced = self.local_node.announcement()
        successors = cluster_choice.recovered_cluster(announced, members)
        successors = successors or cluster_choice.recovered_cluster(announced, nodes)
        if successors and (into := await self._join_successor(successors, own)):
            return into
        for others in cluster_choice.other_clusters(announced, members):
            if into := await self._join_successor(Join(others), own, disconnected=True):
                return into
        return None

    def _find_nodes(self) -> list[NodeInfo]:
        """Return the nodes on the LAN, with `recovered_from` cleared where that claim could recently not be proved.

        So a cluster that falsely claims to have replaced this node's cluster looks like any other cluster.
        """
        since = self.clock.monotonic() - UNPROVEN_RETRY_S
        return [
            msgspec.structs.replace(node, recovered_from="")
            if self._unproven.get(node.cluster_id, float("-inf")) > since
            else node
            for node in self.discovered.nodes()
        ]

    async def _join_successor(self, target: Join, own: Membership, *, disconnected: bool = False) -> Membership | None:
        """Ask the successor of this cluster to admit this node, and return the membership there.

        Returns None unless a member whose certificate we know has moved there. That member must have known all that this
        node knows about the lock and the members. Otherwise somebody could recover the cluster on a node that has missed a
        revocation, and the other members would follow.

        `disconnected` means that `target` doesn't claim to be the successor; this node only asks whether it is.
        """
        is_claim_unproven = False
        for node in target.nodes:
            if node.node_id not in self.local_node.access.certificates:
                # A node that isn't one of our members can't prove the claim, so don't wait for its answer.
                if not disconnected:
                    is_claim_unproven = True
                continue
            try:
                response = await self.bootstrap.request_join(node.api_address, pinned=True, disconnected=disconnected)
            except AriaClusterError as error:
                if isinstance(error, Forbidden) and not disconnected:
                    is_claim_unproven = True
                continue
            version, access = response.left_at_version, self.local_node.access
            is_current = version is not None and (access.lock is None or version >= access.version)
            if is_current and _is_new(response.membership, own):
                return response.membership
            is_claim_unproven = True
        if is_claim_unproven:
            self._mark_unproven(target.nodes)
        return None

    def _mark_unproven(self, nodes: tuple[NodeInfo, ...]) -> None:
        """Ignore for a while that the cluster of these nodes claims to be our successor, and warn the first time."""
        cluster = nodes[0].cluster_id
        if cluster not in self._unproven:
            log.warning(
                "cluster has no proof that it continues this one",
                cluster=cluster,
                nodes=sorted(node.node_name for node in nodes),
                hint="if it is yours, run `ariacluster join`",
            )
        if len(self._unproven) >= MAX_UNPROVEN:
            self._unproven.clear()
        self._unproven[cluster] = self.clock.monotonic()

    async def _request_join(
        self, target: Join, own: Membership, code: str = "", companions: tuple[Member, ...] = ()
    ) -> Membership:
        """Ask the nodes of `target` in turn to admit this node, and return the membership in their cluster.

        If no node admits it, raises the reason of the last refusal: as `NotReady` if that was temporary, else as `Conflict`.
        """
        refusal: AriaClusterError = Conflict("merge.refused", node=target.nodes[0].node_name)
        # Members behind firewalls would each cost seconds. If none answers, one is asked all the same, to get the reason.
        reachable = await self.bootstrap.find_reachable(target.nodes) if len(target.nodes) > 1 else []
        for node in reachable or target.nodes[:1]:
            try:
                response = await self.bootstrap.request_join(
                    node.api_address, code=code, companions=companions, cluster_name=node.cluster_name
                )
            except AriaClusterError as error:
                refusal = error if isinstance(error, NotReady) else Conflict(error.message)
                continue
            if _is_new(response.membership, own):
                return response.membership
        raise refusal

    async def _propose_merge(self, into: Membership) -> None:
        """Propose `MergeInto`, the last command of this cluster's log. Every member that applies it moves to `into`."""
        try:
            await self.replica.change(MergeInto(_without_credentials(into), self.local_node.access.version))
        except AriaClusterError as error:
            log.info("merge delayed", reason=error.detail)

    # -- requests -------------------------------------------------------------------------------------------------

    def other_clusters(self) -> list[tuple[NodeInfo, ...]]:
        """Return the nodes of each other cluster with this name, the preferred cluster first."""
        clusters = cluster_choice.other_clusters(self.local_node.announcement(), self._find_nodes())
        # `_find_nodes` hides an unproven claim to be our successor. Restore it: it may be true, and the advice depends on it.
        announced = {node.node_id: node for node in self.discovered.nodes()}
        return [tuple(announced.get(node.node_id, node) for node in nodes) for nodes in clusters]

    def find_cluster(self, into: str) -> tuple[NodeInfo, ...]:
        """Return the nodes of the other cluster whose id starts with `into`.

        `into` may be empty if there is only one other cluster. Raises `NotFound` if no cluster matches, and `Conflict` if
        several do.
        """
        found = [nodes for nodes in self.other_clusters() if nodes[0].cluster_id.startswith(into)]
        if not found:
            raise NotFound("merge.not_found", name=repr(self.local_node.cluster_name), field="into")
        if len(found) > 1:
            ids = " and ".join(nodes[0].cluster_id for nodes in found)
            raise Conflict("merge.several", n=len(found), ids=ids, field="into")
        return found[0]

    async def merge(self, into: str, code: str = "", version: int | None = None) -> None:
        """Merge this cluster into another one; see `MergeRequest`. Returns once this node has moved."""
        if self.local_node.membership is None:
            raise NotReady("cluster.not_joined")
        await self.merge_into(self.find_cluster(into), code, version)

    async def merge_into(self, nodes: tuple[NodeInfo, ...], code: str, version: int | None) -> None:
        """Merge this cluster into the cluster of `nodes`, and return once this node has moved.

        `code` is an invitation, or empty. `version` is the version of the member list and lock that the user has agreed to,
        or None. Raises `Conflict` if they have changed since.
        """
        own = self.local_node.membership
        if own is None or self._target is None:
            raise NotReady("cluster.not_joined")
        if not (code or self.local_node.is_alone):
            raise Conflict("join.needs_code")
        # Fail early without a majority: the join would use up the invitation for nothing.
        await self.replica.catch_up()
        # With a code, only the present members are admitted, so a stranger who joins now must not stop the merge halfway.
        expected_version = None if code else self.replica.committed.access_version
        if version not in (None, self.replica.committed.access_version):
            raise Conflict("refused.access_changed", field="version")
        companions = await self._present_members() if code else ()
        membership = await self._request_join(Join(nodes), own, code, companions)
        self._merged.clear()
        await self.replica.change(MergeInto(_without_credentials(membership), expected_version))
        await self._wait_until_merged()

    async def move_alone(self, into: Membership) -> None:
        """Move to a cluster that has admitted this node, without the other members. Returns once this node has moved."""
        if self._target is None or self._target.done() or into.cluster_id == self.local_node.cluster_id:
            raise NotReady("merge.not_ready")
        self.local_node.leaving = True
        self._move = _Move(is_alone=True)
        self._merged.clear()
        self._target.set_result(into)
        await self._wait_until_merged()

    @property
    def destination(self) -> str:
        """The id of the cluster that this node is moving to; empty if it stays."""
        if self._target is not None and self._target.done():
            return self._target.result().cluster_id
        # The node notices a committed merge only at its next check.
        successor = self.replica.state.successor
        return successor.cluster_id if successor else ""

    async def _present_members(self) -> tuple[Member, ...]:
        """Return the other members that answer right now.

        An absent member may have been lost or stolen, so the other cluster must not trust it in advance.
        """
        others = [
            member for member in self.replica.committed.members.values() if member.id != self.local_node.member.id
        ]

        async def if_present(member: Member) -> Member | None:
            try:
                await self.peer_client.confirm_access(member)
            except AriaClusterError:
                return None
            return member

        return tuple(filter(None, await asyncio.gather(*map(if_present, others))))

    async def recover(self, keeps: Callable[[Token], bool] = lambda _: True) -> None:
        """Replace a cluster that has lost its majority by a new cluster with this node's copy of the state.

        `keeps` chooses the tokens that stay valid. Returns once this node has moved. Raises `Conflict` if the cluster still
        has a majority.
        """
        if self.local_node.membership is None or self._target is None or self._target.done():
            raise NotReady("merge.not_ready")
        replica, status = self.replica, self.replica.status
        if has_diverged := bool(replica.divergence()):
            await self._learn_newest_access(self.local_node.membership)
        # A single voter that was restored from a backup leads again, although the others have entries that it lacks.
        votes_alone = status is not None and status.voters == (status.me,) and len(replica.state.members) > 1
        lacks_majority = not replica.has_leader and (replica.quorum_lost() or replica.standalone)
        if not (votes_alone or lacks_majority or has_diverged):
            raise Conflict("merge.has_majority")
        if lock := self.local_node.access.lock:
            lock = msgspec.structs.replace(lock, tokens=tuple(filter(keeps, lock.tokens)))
        into = self.bootstrap.create_membership(lock, recovered_from=self.local_node.membership.cluster_id)
        log.warning("recovering as new cluster", cluster=into.cluster_id, recovered_from=into.recovered_from)
        self._merged.clear()
        self._move = self._move._replace(is_recovery=True, decided_under=self.local_node.access)
        self._target.set_result(into)
        await self._wait_until_merged()

    async def _learn_newest_access(self, own: Membership) -> None:
        """Take over a newer member list and lock of a node with another log, which would not follow a recovery otherwise."""
        me = self.local_node.member.id
        await self.discovered.exchange_nodes([address for node, address in own.api_addresses.items() if node != me])
        await self._ask_members(own)
        if self._target is None or self._target.done():
            raise NotReady("merge.not_ready")

    async def _wait_until_merged(self) -> None:
        """Wait until this node has imported its state into the new cluster. Raises `NotReady` after `MERGE_TIMEOUT_S`."""
        try:
            async with asyncio.timeout(MERGE_TIMEOUT_S):
                await self._merged.wait()
                if self.replica.unsynced:
                    # This returns once the changes that the node has made without a leader are in the new cluster.
                    await self.replica.sync_for_write(fall_back=True)
        except TimeoutError:
            raise NotReady("merge.in_progress") from None

    async def _log_other_clusters(self) -> None:
        """Warn once of each other cluster, unless the two are about to unite, or this node shows its code for it."""
        own = self.local_node.announcement()
        others, hosts = {}, await self.bootstrap.awaited_hosts()
        for nodes in self.other_clusters():
            other = cluster_choice.best_informed(nodes)
            is_either_alone = 1 in (own.members, other.members)
            unites_unasked = is_either_alone and await self.bootstrap.unasked.way_to(other.api_address)
            if not unites_unasked and other.node_name not in hosts:
                others[nodes[0].cluster_id] = nodes
        for cluster_id in others.keys() - self._logged_clusters:
            nodes = others[cluster_id]
            log.warning(
                "another cluster with this name found",
                nodes=", ".join(sorted(node.node_name for node in nodes)),
                hint=to_text(cluster_choice.join_advice(own, cluster_choice.best_informed(nodes))),
            )
        self._logged_clusters = frozenset(others)
        await self.bootstrap.log_code()

    # -- move -----------------------------------------------------------------------------------------------------

    async def switch_to(self, into: Membership) -> None:
        """Move to the cluster `into`. The consensus must be stopped.

        The node stays if the lock or the members have changed since it decided to move. Otherwise a stranger who delays an
        answer could lead it out of a cluster that has just got a password. It also stays if it was to pair, and has been used.
        """
        has_access_changed = self._move.decided_under not in (None, self.local_node.access)
        is_too_late = self._move.is_pairing and not self.local_node.is_new
        if self.replica.committed.successor is None and (has_access_changed or is_too_late):
            log.info("move called off", cluster=into.cluster_id)
            self.replica.clear()  # The consensus starts again, and replays the log into an empty state.
            return
        left = self.local_node.membership
        assert left is not None
        version = None if self._move.is_alone else self.local_node.access.version
        predecessors = left.predecessors | {left.cluster_id: version}
        into = msgspec.structs.replace(into, predecessors=predecessors)
        await self.data_folder.save_pending_import(await self._export_state(left, into))
        await self.local_node.save_membership(into)
        self.replica.import_done = False
        self.replica.exclusion = ""  # Otherwise a removed node would leave the new cluster, too.
        self.replica.clear()
        await self.data_folder.tidy(into.cluster_id)
        log.info("moved to another cluster", cluster=into.cluster_id, left=left.cluster_id)

    async def _export_state(self, left: Membership, into: Membership) -> PendingImport:
        """Return the cluster state with its secrets encrypted for the new cluster."""
        state = await self.pack(into)
        taken = snapshot.take(after_removal(state, self.local_node.member) if self._move.is_after_removal else state)
        # Take the members from `access`: the state may still list nodes whose removal this node has only heard of.
        trusted = [self.local_node.member.id] if self._move.is_alone else self.local_node.access.certificates
        if self._move.is_alone or self.local_node.access.lock:
            members = {node: member for node, member in taken.members.items() if node in trusted}
            taken = msgspec.structs.replace(taken, members=members)
        chunks = await asyncio.to_thread(self._reencrypted, taken, bytes.fromhex(left.key), bytes.fromhex(into.key))
        # A node that moves alone names a source of its own, so that the members that stay behind can still merge later.
        source = f"{left.cluster_id}/{self.local_node.member.name}" if self._move.is_alone else left.cluster_id
        created_target = self._move.is_recovery or self._move.is_after_removal
        return PendingImport(source=source, target=into.cluster_id, chunks=chunks, recovers=created_target)

    def _reencrypted(self, taken: snapshot.Snapshot, old: bytes, new: bytes) -> list[bytes]:
        return list(log_codec.encode_snapshot(self.credentials.reencrypt(taken, old, new)))

    async def import_state(self) -> None:
        """Import the saved state into this cluster, if there is any. This node must be registered."""
        own = self.local_node.membership
        pending_import = await self.data_folder.pending_import(own.cluster_id) if own else None
        if pending_import is not None:
            state = await asyncio.to_thread(log_codec.decode_snapshot, pending_import.chunks)
            # After a merge all members bring the same state, so one import is enough. After a recovery they differ.
            if state.successor is None or not self.replica.committed.merged_clusters.get(pending_import.source):
                await self._import_saved(state, pending_import.source, created_target=pending_import.recovers)
            await self.data_folder.drop_pending_import()
            log.info("state imported", tasks=len(state.tasks), source=pending_import.source)
        self.replica.import_done = True
        self._merged.set()

    async def _import_saved(self, state: ClusterState, source: str, *, created_target: bool = False) -> None:
        """Propose the tasks, members and settings of `state`, which this node has brought from the cluster `source`.

        `created_target` says that this node has created this cluster itself. A cluster trusts the state of that node, and a
        state with the same lock. Any other state may have been changed by strangers, so its import is restricted.
        """
        own = self.local_node.membership
        replaces_source = own is not None and own.recovered_from == source
        lock = self.replica.committed.lock
        has_same_lock = lock and state.lock and state.lock.signing_key == lock.signing_key
        if lock and not (created_target or has_same_lock):
            shared_until = own.created_at if own and replaces_source else 0
            state = await asyncio.to_thread(restrict_import, state, self.replica.committed.tasks, shared_until)
        if replaces_source and not created_target:
            await self._import_torrent_nodes(state.settings.torrent_nodes, source)
        commands = export_commands(state, source, replaces_source=replaces_source, recovers=created_target)
        names = ImportedNames(state.members.values(), self.replica.committed.members.values())
        while batch := list(map(names.adapt, islice(commands, CHUNK_SIZE))):
            await self._import_commands([keeping_tags(command, self.replica.committed.tasks) for command in batch])
        for _ in range(TAG_TRIES):
            if tagging := list(missing_tags(state.tasks, self.replica.committed.tasks)):
                await self._import_commands(tagging)
        if replaces_source and created_target and (marks := resume_notifications(state, self.replica.committed)):
            await self._import_commands([*marks])

    async def _import_torrent_nodes(self, nodes: str, source: str) -> None:
        """Add this setting if the node that has recovered the cluster has missed it. Torrents would run anywhere otherwise."""
        committed = self.replica.committed
        if nodes and source in committed.merged_clusters and not committed.settings.torrent_nodes:
            settings = msgspec.structs.replace(committed.settings, torrent_nodes=nodes)
            await self._import_commands([UpdateSettings(settings, settings_hash(committed.settings))])

    async def _import_commands(self, commands: list[Command]) -> None:
        """Propose these commands until the cluster has taken them. A single task that is too large is logged and skipped."""
        while True:
            try:
                outcomes = await self.replica.propose(commands)
                if any(isinstance(outcome, Refusal) and outcome.code == ClusterMerging.code for outcome in outcomes):
                    # This cluster is merging, too. Keep trying until `wait_for_merge` cancels the import.
                    raise ClusterMerging("cluster.merging")
                return
            except InvalidInput as error:  # The log entry is too large. Split it, or drop the history of a single task.
                if len(commands) > 1:
                    middle = len(commands) // 2
                    await self._import_commands(commands[:middle])
                    await self._import_commands(commands[middle:])
                    return
                smaller = [without_history(command) for command in commands]
                if smaller == commands:
                    log.error("task not imported: too large", what=_name(commands[0]), reason=error.detail)
                    return
                commands = smaller
            except AriaClusterError as error:
                log.info("state import delayed", reason=error.detail)
                await asyncio.sleep(RETRY_DELAY_S)


def _some_of[T](members: list[T]) -> list[T]:
    """Return a random choice of at most `MAX_ASKED` of these."""
    return secrets.SystemRandom().sample(members, min(MAX_ASKED, len(members)))


def _is_new(into: Membership, own: Membership) -> bool:
    """Return whether `into` is a cluster that this node has never been in.

    A former cluster may still trust this node's certificate, so no third party may tell the node that cluster's members and
    lock. Only an invitation leads back there.
    """
    return into.cluster_id != own.cluster_id and into.cluster_id not in own.predecessors


def _without_credentials(into: Membership) -> Membership:
    """Return `into` without the credentials in its lock, so that it can go into a log that strangers may read.

    The lock is replaced by one that no password opens. Its version is lowered by one, so that the real lock replaces it when
    the log of the new cluster arrives.
    """
    access = into.access
    if access.lock is None:
        return into
    return msgspec.structs.replace(into, access=Access(access.version - 1, access.certificates, create_lock(None)))


def _name(command: Command) -> str:
    return command.imported.id if isinstance(command, ImportTask) else type(command).__name__
