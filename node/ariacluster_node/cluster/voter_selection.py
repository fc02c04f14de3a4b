"""Decide which members vote."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

import msgspec

STABLE_S = 3.0
"""Seconds that a learner must stay connected and up to date before it becomes a voter. A node that keeps
disconnecting stays a learner."""

MAX_LAG_ENTRIES = 1000
"""Log entries that a learner may be behind and still count as up to date: a busy leader is always slightly ahead."""

REPLACE_S = 10.0
"""Seconds of silence after which a voter is replaced; restarting a node takes less."""

REACHABLE_S = 3.0
"""Seconds of silence after which a voter counts as unreachable."""

FIVE_VOTERS_FROM = 5
"""Number of members from which five vote instead of three, so that two may fail at the same time."""


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A node as the leader sees it. The leader always counts as reachable and up to date.

    `silent_for`: seconds since the last message. `steady_for`: seconds that it has been connected without a break and
    at most `MAX_LAG_ENTRIES` behind, 0.0 if it is not.
    """

    node: str
    voter: bool
    member: bool
    connected: bool
    silent_for: float
    steady_for: float
    witness: bool = False
    vote_released: bool = False

    @property
    def is_eligible(self) -> bool:
        """Whether it may vote: a member that has not shut down."""
        return self.member and not self.vote_released


class PromoteVoter(NamedTuple):
    """Make this learner a voter; `why` is the reason."""

    node: str
    why: str


class RemoveVoter(NamedTuple):
    """Remove this node's vote; `why` is the reason."""

    node: str
    why: str


class TransferLeadership(NamedTuple):
    """Transfer leadership to another voter; `why` is the reason."""

    why: str


def voter_count(members: int) -> int:
    """Return the number of voters for this number of members."""
    return min(members, 3) if members < FIVE_VOTERS_FROM else 5


def next_voter_change(
    leader: str, peers: Iterable[PeerStatus]
) -> PromoteVoter | RemoveVoter | TransferLeadership | None:
    """Return the next change of the voters, or None if none is needed or safe. `peers` has every voter, member and
    learner."""
    nodes = {s.node: s for s in peers}
    voters = [nodes[node] for node in sorted(nodes) if nodes[node].voter]
    ineligible = [v for v in voters if not v.is_eligible]
    wanted = voter_count(sum(s.is_eligible for s in nodes.values()))
    if any(v.node == leader for v in ineligible) and any(_is_reachable(v, leader) for v in voters if v.is_eligible):
        return TransferLeadership("it is shutting down" if nodes[leader].member else "it was removed from the cluster")
    for voter in reversed(ineligible):
        # If all voters are shutting down, they keep their votes, or nobody could elect a leader after the restart.
        is_removable = not voter.member or any(v.is_eligible for v in voters)
        if is_removable and voter.node != leader and _leaves_majority(voter, voters, leader):
            return RemoveVoter(voter.node, "it has shut down" if voter.member else "it is not a member of the cluster")
    eligible = [v for v in voters if v.is_eligible]
    if len(eligible) > wanted:
        return _surplus_voter(eligible, voters, leader, wanted)
    responsive = [v for v in eligible if v.silent_for < REPLACE_S or v.node == leader]
    learners = [s for s in nodes.values() if s.is_eligible and not s.voter and _is_reachable(s, leader)]
    # Only three voters survive a failure, so don't wait when there can be three.
    is_urgent = len(voters) < 3 <= len(eligible) + len(learners)
    ready = [s for s in learners if s.steady_for >= STABLE_S] or (learners if is_urgent else [])
    ready_learners = [s.node for s in sorted(ready, key=lambda s: (not s.witness, s.node))]
    if len(responsive) < wanted and ready_learners:
        why = f"only {len(eligible)} of {wanted} voters are set"
        if len(eligible) == wanted:
            silent = next(v for v in eligible if v not in responsive)
            why = f"{silent.node} has been silent for {silent.silent_for:.0f} s"
        return PromoteVoter(ready_learners[0], why)
    return None


def _surplus_voter(
    eligible: list[PeerStatus], voters: list[PeerStatus], leader: str, wanted: int
) -> RemoveVoter | None:
    def removal_order(v: PeerStatus) -> tuple[bool, bool, bool, str]:
        return v.silent_for >= REPLACE_S, not _is_reachable(v, leader), not v.witness, v.node

    for v in sorted(eligible, key=removal_order, reverse=True):
        if v.node != leader and _leaves_majority(v, voters, leader):
            why = f"there are {len(eligible)} voters instead of {wanted}"
            return RemoveVoter(
                v.node, f"it has been silent for {v.silent_for:.0f} s" if v.silent_for >= REPLACE_S else why
            )
    return None


def _leaves_majority(gone: PeerStatus, voters: Collection[PeerStatus], leader: str) -> bool:
    """Return whether the other voters would have a reachable majority without `gone`."""
    remaining = [v for v in voters if v.node != gone.node]
    return 2 * sum(_is_reachable(v, leader) for v in remaining) > len(remaining)


def _is_reachable(v: PeerStatus, leader: str) -> bool:
    return v.node == leader or (v.connected and v.silent_for < REACHABLE_S)
