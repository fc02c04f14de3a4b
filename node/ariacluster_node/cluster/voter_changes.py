"""Apply the choice of `voter_selection` on the leader, one change at a time."""

import asyncio

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.cluster import voter_selection
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.voter_selection import (
    MAX_LAG_ENTRIES,
    PeerStatus,
    PromoteVoter,
    RemoveVoter,
    TransferLeadership,
    VoterChange,
)
from ariacluster_node.raft.interface import Follower
from ariacluster_node.state.commands import ReleaseVote
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, race, until_next

log = structlog.get_logger()

VOTER_INTERVAL_S = 1.0
"""Seconds between checks of the voters if nothing changes."""

BUSY_INTERVAL_S = 0.05
"""Seconds between checks while the voters change, or while a new leader waits for its lease.

The interval is short, because a node that is stopping waits for the result.
"""

STEP_TIMEOUT_S = 1.0
"""Seconds that the leader waits for one change of the voters. If it takes longer, the next check sees its result."""

RELEASE_TIMEOUT_S = 4.0
"""Seconds that a stopping node waits until other nodes have taken over its vote.

That is enough to notice that one of them has just become unreachable, and less than the five seconds for which systemd-logind
delays a suspend.
"""


class VoterChanges:
    """Keeps the set of Raft voters in line with the nodes that are present. Runs on every node, but acts only on the leader."""

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._steady_since: dict[str, float] = {}
        self._last_message = ""
        self._wake = WakeEvent()
        self._checking = asyncio.Lock()
        replica.watch(self._on_applied)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or applied.members_changed:
            self._wake()

    async def run(self) -> None:
        """Check the voters regularly and after each change of the members, until cancelled."""
        self._replica.consensus.on_change(self._wake)
        while True:
            self._node_status.check_open_files()
            is_busy = await self._check()
            await self._wake.wait(BUSY_INTERVAL_S if is_busy else until_next(VOTER_INTERVAL_S))

    async def release_vote(self, *, suspends: bool = False) -> None:
        """Hand over the lead and this node's vote before the node stops, or before the machine sleeps (`suspends`).

        Returns when that is done, or if no other node can take over. The node can become a voter again once it has registered
        again. This also works after `run` has ended. A learner must call it too, because the leader may be promoting it right
        now.
        """
        status, me, members = self._replica.status, self._replica.node_id, self._replica.committed.members
        if status is None or not status.has_quorum or not members.keys() - {me}:
            return
        if not suspends and voter_selection.keeps_vote_over_restart(me, members.values(), status.voters):
            return
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                # Also stop when the majority is lost. If the leader stops before it has answered, the proposal would
                # otherwise be repeated until the time is up.
                await race(self._hand_over(suspends), self._wait_for_lost_majority())
        except (AriaClusterError, TimeoutError) as error:
            log.info("vote not released", reason=str(error) or "no other node took over in time")

    async def _hand_over(self, suspends: bool) -> None:
        me, changed = self._replica.node_id, WakeEvent()
        self._replica.consensus.on_change(changed)
        await self._replica.propose([ReleaseVote(me, suspends)])
        while me in self._replica.consensus.status().voters:
            if not await self._check() and self._replica.is_active_leader:
                return
            await changed.wait(BUSY_INTERVAL_S)

    async def _wait_for_lost_majority(self) -> None:
        while self._replica.consensus.status().has_quorum:  # noqa: ASYNC110  # no event reports this
            await asyncio.sleep(BUSY_INTERVAL_S)

    async def _check(self) -> bool:
        """Make the next change of the voters if this node leads. Return whether to check again soon."""
        async with self._checking:
            if not (peers := self._assess()):
                return False
            if not self._replica.is_active_leader:
                return True
            if step := voter_selection.next_voter_change(self._replica.node_id, peers):
                await self._apply_step(step)
            return step is not None

    def _assess(self) -> list[PeerStatus]:
        """Return how the leader sees each node; empty if this node doesn't lead.

        Call this at every check, because it also measures for how long each node has been up to date.
        """
        status = self._replica.status
        if status is None or not status.is_leader:
            self._steady_since.clear()
            return []
        now = self._clock.monotonic()
        members = self._replica.committed.members
        followers = {follower.node: follower for follower in self._replica.consensus.followers()}
        steady = {
            node for node, follower in followers.items() if follower.connected and follower.lag <= MAX_LAG_ENTRIES
        }
        self._steady_since = {node: self._steady_since.get(node, now) for node in sorted(steady)}
        followers[status.me] = Follower(
            node=status.me, lag=0, silent_for=0.0, connected=True, is_out_of_files=self._node_status.is_out_of_files
        )
        peers = []
        for node in sorted({*status.voters, *members, *followers}):
            follower, member = followers.get(node), members.get(node)
            peers.append(
                PeerStatus(
                    node=node,
                    voter=node in status.voters,
                    member=member is not None and not member.removing,
                    connected=follower is not None and follower.connected,
                    silent_for=follower.silent_for if follower else voter_selection.REPLACE_S,
                    steady_for=now - self._steady_since.get(node, now),
                    vote_released=member is not None and member.vote_released,
                    machine=member.machine if member else "server",
                    booted_at=member.booted_at if member else 0,
                    away=member is not None and member.away,
                    is_out_of_files=follower is not None and follower.is_out_of_files,
                )
            )
        return voter_selection.with_paths(peers, self._node_status.missing_paths)

    async def _apply_step(self, step: VoterChange) -> None:
        consensus = self._replica.consensus
        try:
            match step:
                case PromoteVoter(node, why):
                    await consensus.add_voter(node, timeout=STEP_TIMEOUT_S)
                    log.info("voter added", node=self._replica.state.name_of(node), why=why)
                case RemoveVoter(node, why):
                    await consensus.remove_voter(node, timeout=STEP_TIMEOUT_S)
                    log.info("voter removed", node=self._replica.state.name_of(node), why=why)
                case TransferLeadership(node, why):
                    await consensus.transfer(timeout=STEP_TIMEOUT_S, to=node)
                    log.info("leadership transferred", node=self._replica.state.name_of(node), why=why)
        except AriaClusterError as error:
            # A node left, or another change is in progress. The next check decides again.
            if self._last_message != (message := f"{step}: {error.detail}"):
                self._last_message = message
                log.info("voter change failed", wanted=type(step).__name__, reason=error.detail)
