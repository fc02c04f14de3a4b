"""Apply the choice of `voter_selection` on the leader, one change at a time."""

import asyncio

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.cluster import voter_selection
from ariacluster_node.cluster.voter_selection import (
    MAX_LAG_ENTRIES,
    PeerStatus,
    PromoteVoter,
    RemoveVoter,
    TransferLeadership,
)
from ariacluster_node.state.commands import ReleaseVote
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, until_next

log = structlog.get_logger()

VOTER_INTERVAL_S = 1.0
"""Seconds between checks of the voters if nothing changes."""

TAKEOVER_INTERVAL_S = 0.05
"""Seconds between checks while a new leader waits for its lease. Short, because a stopping node waits for the result."""

STEP_TIMEOUT_S = 5.0
"""Time limit for one voter change in seconds. The next check sees the result of a slower one."""

RELEASE_TIMEOUT_S = 1.5
"""Seconds that a stopping node waits until the other one has taken over its vote."""


class VoterChanges:
    """Chooses the voters. Runs on every node, but acts only on the leader."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        self._steady_since: dict[str, float] = {}
        self._last_message = ""
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or applied.members_changed:
            self._wake()

    async def run(self) -> None:
        """Run until cancelled."""
        self._replica.consensus.on_change(self._wake)
        while True:
            peers = self._assess()
            if self._replica.is_active_leader and (
                step := voter_selection.next_voter_change(self._replica.node_id, peers)
            ):
                await self._apply_step(step)
            status = self._replica.status
            takes_over = status is not None and status.is_leader and not self._replica.is_active_leader
            await self._wake.wait(TAKEOVER_INTERVAL_S if takes_over else until_next(VOTER_INTERVAL_S))

    async def release_vote(self) -> None:
        """Give up this node's vote when it stops, if there are two voters: the other one can then continue alone. This node
        votes again when it is back. With three voters, any two are a majority, so all keep their votes.

        A learner does the same if it would be the second voter, because the leader may be promoting it right now."""
        status = self._replica.status
        me = self._replica.node_id
        if status is None or len({*status.voters, me}) != 2 or status.missing:
            return
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                await self._replica.change(ReleaseVote(me))
                if status.is_leader:
                    await self._replica.consensus.transfer(timeout=RELEASE_TIMEOUT_S)
                changed = WakeEvent()
                self._replica.consensus.on_change(changed)
                while me in self._replica.consensus.status().voters:
                    await changed.wait(VOTER_INTERVAL_S)
        except (AriaClusterError, TimeoutError) as error:
            log.info("vote not released", reason=str(error) or "the other node did not take over in time")

    def _assess(self) -> list[PeerStatus]:
        """Return the state of all nodes. Call it at every check, as it measures how long nodes have been stable."""
        status = self._replica.status
        if status is None or not status.is_leader:
            self._steady_since.clear()
            return []
        now = self._clock.monotonic()
        members = self._replica.state.members
        followers = {follower.node: follower for follower in self._replica.consensus.followers()}
        steady = {node for node, f in followers.items() if f.connected and f.lag <= MAX_LAG_ENTRIES}
        self._steady_since = {node: self._steady_since.get(node, now) for node in sorted(steady)}
        peers = [
            PeerStatus(
                node=node,
                voter=node in status.voters,
                member=node in members,
                connected=node in followers and followers[node].connected,
                silent_for=followers[node].silent_for if node in followers else voter_selection.REPLACE_S,
                steady_for=now - self._steady_since.get(node, now),
                witness=node in members and members[node].witness,
                vote_released=node in members and members[node].vote_released,
            )
            for node in sorted({*status.voters, *members, *followers} - {status.me})
        ]
        me = PeerStatus(
            node=status.me,
            voter=status.me in status.voters,
            member=status.me in members,
            connected=True,
            silent_for=0.0,
            steady_for=float("inf"),
            witness=status.me in members and members[status.me].witness,
            vote_released=status.me in members and members[status.me].vote_released,
        )
        return [me, *peers]

    async def _apply_step(self, step: PromoteVoter | RemoveVoter | TransferLeadership) -> None:
        consensus = self._replica.consensus
        try:
            match step:
                case PromoteVoter(node, why):
                    await consensus.add_voter(node, timeout=STEP_TIMEOUT_S)
                    log.info("voter added", node=self._replica.state.name_of(node), why=why)
                case RemoveVoter(node, why):
                    await consensus.remove_voter(node, timeout=STEP_TIMEOUT_S)
                    log.info("voter removed", node=self._replica.state.name_of(node), why=why)
                case TransferLeadership(why):
                    await consensus.transfer(timeout=STEP_TIMEOUT_S)
                    log.info("leadership transferred", why=why)
        except AriaClusterError as error:
            # A node left, or another change is in progress. The next check decides again.
            if self._last_message != (message := f"{step}: {error.detail}"):
                self._last_message = message
                log.info("voter change failed", wanted=type(step).__name__, reason=error.detail)
