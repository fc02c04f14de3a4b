"""Decide which members vote: one, three or five of the machines that are there.

Two voters fail twice as often as one, so there are two only for a moment, on the way to another number or while the single vote
moves: the leader promotes the successor and hands over the lead, and the successor removes it.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

import msgspec

from ariacluster.domain.member import MachineKind, Member

STABLE_S = 3.0
"""Seconds that a learner must stay connected and up to date before it becomes a voter. A node that keeps
disconnecting stays a learner."""

MAX_LAG_ENTRIES = 1000
"""Log entries that a learner may be behind and still count as up to date: a busy leader is always slightly ahead."""

REPLACE_S = 10.0
"""Seconds of silence after which a voter is replaced; restarting a node takes less."""

UNRESPONSIVE_S = 3.0
"""Seconds of silence after which a node counts as unresponsive, and as asleep if its machine sleeps."""

FIVE_VOTERS_FROM = 5
"""Number of nodes from which five vote instead of three, so that two may fail at the same time."""

_ABSENCE: dict[MachineKind, int] = {"server": 0, "desktop": 1, "laptop": 2}
"""The higher the number, the more often such a machine is away."""


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A node as the leader sees it. The leader always counts as responsive and up to date.

    `silent_for`: seconds since the last message. `steady_for`: seconds that it has been connected without a break and
    at most `MAX_LAG_ENTRIES` behind, 0.0 if it is not.
    """

    node: str
    voter: bool
    member: bool
    connected: bool
    silent_for: float
    steady_for: float
    vote_released: bool = False
    machine: MachineKind = "server"
    booted_at: int = 0

    @property
    def is_asleep(self) -> bool:
        """Whether its silence is normal. Many machines can't announce that they go to sleep."""
        return self.machine != "server" and self.silent_for >= UNRESPONSIVE_S

    @property
    def is_eligible(self) -> bool:
        """Whether it may vote: a member that has neither stopped nor gone to sleep."""
        return self.member and not self.vote_released and not self.is_asleep


class PromoteVoter(NamedTuple):
    """Make this learner a voter; `why` is the reason."""

    node: str
    why: str


class RemoveVoter(NamedTuple):
    """Remove this node's vote; `why` is the reason."""

    node: str
    why: str


class TransferLeadership(NamedTuple):
    """Transfer leadership to the voter `node`; `why` is the reason."""

    node: str
    why: str


VoterChange = PromoteVoter | RemoveVoter | TransferLeadership


def voter_count(nodes: int) -> int:
    """Return the number of voters for this number of nodes."""
    if nodes < 3:
        return 1
    return 3 if nodes < FIVE_VOTERS_FROM else 5


def keeps_vote_over_restart(me: str, members: Collection[Member], voters: Collection[str]) -> bool:
    """Return whether this is the always-on node of a cluster of two and has the only vote. The other machine could take the
    vote into its sleep."""
    return len(members) == 2 and list(voters) == [me] == [one.id for one in members if not one.sleeps]


def next_voter_change(leader: str, peers: Iterable[PeerStatus]) -> VoterChange | None:
    """Return the next change of the voters, or None if none is needed or safe. `peers` has every voter, member and
    learner."""
    nodes = sorted(peers, key=lambda s: s.node)
    voters = [s for s in nodes if s.voter]
    wanted = _wanted_count(nodes, leader)
    chosen = [_single_voter(nodes, leader)] if wanted == 1 else _several_voters(nodes, leader, wanted)
    # The longest silence goes first: that voter may have just failed, and the majority must not depend on it.
    surplus = sorted((v for v in voters if v not in chosen), key=lambda v: (v.connected, -v.silent_for))
    successor = next((s for s in chosen if s.voter and _is_responsive(s, leader)), None)
    for voter in surplus:
        if voter.node == leader and successor is not None:
            return TransferLeadership(successor.node, _removal_reason(voter, wanted))
    for voter in surplus:
        is_replaced = len(voters) > wanted or not voter.is_eligible
        if is_replaced and voter.node != leader and _leaves_majority(voter, voters, leader):
            return RemoveVoter(voter.node, _removal_reason(voter, wanted))
    if learner := next((s for s in chosen if not s.voter), None):
        why = f"it replaces {surplus[0].node}" if surplus else f"only {len(voters)} of {wanted} voters are set"
        return PromoteVoter(learner.node, why)
    return None


def is_needed_for_majority(node: str, peers: Iterable[PeerStatus]) -> bool:
    """Return whether the others would lack a majority after `node` has handed over its vote as far as it can, and stopped."""
    replace = msgspec.structs.replace
    nodes = {s.node: replace(s, vote_released=True) if s.node == node else s for s in peers}
    leader = node
    for _ in range(3 * len(nodes)):  # each node is promoted, made leader and removed once at most
        match next_voter_change(leader, nodes.values()):
            case None:
                break
            case TransferLeadership(successor):
                leader = successor
            case step:
                nodes[step.node] = replace(nodes[step.node], voter=isinstance(step, PromoteVoter))
    voters = [s for s in nodes.values() if s.voter]
    return 2 * sum(v.node != node and _is_responsive(v, leader) for v in voters) <= len(voters)


def _wanted_count(nodes: Collection[PeerStatus], leader: str) -> int:
    """Return how many nodes should vote. Voters that have crashed still count, as long as the others outnumber them."""
    present = sum(s.is_eligible and _is_responsive(s, leader) for s in nodes)
    crashed = sum(s.is_eligible and s.voter and not _is_responsive(s, leader) for s in nodes)
    return voter_count(present + min(crashed, present - 1))


def _single_voter(nodes: Collection[PeerStatus], leader: str) -> PeerStatus:
    """Return the node that is most likely to stay. If all are stopping, one of the voters has to keep its vote."""

    def rank(s: PeerStatus) -> tuple[int, ...]:
        stays = (not s.member, not s.is_eligible, _ABSENCE[s.machine], s.booted_at)
        return (*stays, s.node != leader, not s.voter)

    voters = [s for s in nodes if s.node == leader or (s.voter and _is_responsive(s, leader))]
    learners = _ready_learners(nodes, leader, is_urgent=not any(v.is_eligible for v in voters))
    return min(voters + learners, key=rank)


def _several_voters(nodes: Collection[PeerStatus], leader: str, wanted: int) -> list[PeerStatus]:
    """Return up to `wanted` nodes, the best first. A voter gives way only if it is silent, or to a machine that sleeps less."""
    has_surplus = sum(s.voter for s in nodes) > wanted

    def rank(s: PeerStatus) -> tuple[int, ...]:
        absence = (s.silent_for >= REPLACE_S, has_surplus and not _is_responsive(s, leader), _ABSENCE[s.machine])
        return (*absence, not s.voter, s.node != leader)

    voters = [s for s in nodes if s.voter and s.is_eligible]
    # Only three voters survive a failure, so don't wait when there can be three. A voter that stops can't wait either.
    is_urgent = len(voters) < 3 or any(s.voter and not s.is_eligible for s in nodes)
    learners = _ready_learners(nodes, leader, is_urgent=is_urgent)
    return sorted(voters + learners, key=rank)[:wanted]


def _ready_learners(nodes: Collection[PeerStatus], leader: str, *, is_urgent: bool) -> list[PeerStatus]:
    """Return the learners that may be promoted: the stable ones, or any if there is none and it is urgent."""
    learners = [s for s in nodes if s.is_eligible and not s.voter and _is_responsive(s, leader)]
    return [s for s in learners if s.steady_for >= STABLE_S] or (learners if is_urgent else [])


def _removal_reason(voter: PeerStatus, wanted: int) -> str:
    if not voter.member:
        return "it is not a member of the cluster"
    if voter.vote_released:
        return "it has given up its vote"
    if voter.silent_for >= UNRESPONSIVE_S:
        return f"it has been silent for {voter.silent_for:.0f} s"
    return "one voter is enough" if wanted == 1 else f"{wanted} voters are enough"


def _leaves_majority(gone: PeerStatus, voters: Collection[PeerStatus], leader: str) -> bool:
    """Return whether the other voters would have a responsive majority without `gone`."""
    remaining = [v for v in voters if v.node != gone.node]
    return 2 * sum(_is_responsive(v, leader) for v in remaining) > len(remaining)


def _is_responsive(v: PeerStatus, leader: str) -> bool:
    """Return whether the node is the leader, or is connected to the leader and has recently sent it a Raft message."""
    return v.node == leader or (v.connected and v.silent_for < UNRESPONSIVE_S)
