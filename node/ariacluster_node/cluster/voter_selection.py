"""Decide which members vote in Raft: one, three or five of the nodes that are present. The others are learners.

Two voters fail twice as often as one. So there are two only for a moment: on the way to another number, or while the single
vote moves. For that move, the leader promotes the successor and hands over the lead, and the successor removes the old
leader's vote.

A node without a path to the leader gets no work. So the lead goes to a voter that more members reach, and the only vote, which
is also the lead, does the same. Apart from that, only a lasting missing path between two voters costs one of them its vote.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

import msgspec

from ariacluster.domain.member import MachineKind, Member
from ariacluster_node.peers.network_paths import MissingPath, other_ends

STABLE_S = 3.0
"""Seconds that a learner must stay connected and up to date before it becomes a voter.

A node that keeps disconnecting therefore stays a learner.
"""

MAX_LAG_ENTRIES = 1000
"""Log entries that a learner may be behind and still count as up to date: a busy leader is always slightly ahead."""

REPLACE_S = 10.0
"""Seconds of silence after which a voter is replaced; restarting a node takes less."""

UNRESPONSIVE_S = 3.0
"""Seconds of silence after which a node counts as unresponsive, and as asleep if its machine sleeps."""

FIVE_VOTERS_FROM = 5
"""Number of nodes from which five vote instead of three, so that two may fail at the same time."""

_ABSENCE: dict[MachineKind, int] = {"server": 0, "desktop": 1, "laptop": 2}
"""Ranks the kinds of machines by how often they are away. A machine with a lower number makes a better voter."""


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A node as the leader sees it. The leader always counts as reachable and up to date."""

    node: str
    voter: bool
    member: bool
    """Whether the node is in the member list, and is not being removed."""
    connected: bool
    silent_for: float
    """Seconds since the node's last message."""
    steady_for: float
    """Seconds for which the node has been connected and at most `MAX_LAG_ENTRIES` behind, without a break."""
    vote_released: bool = False
    """Whether the node has given up its vote, because it stops or goes to sleep."""
    machine: MachineKind = "server"
    booted_at: int = 0
    away: bool = False
    """Whether the node is a laptop away from home, whose tunnel is too unreliable for a voter."""
    is_out_of_files: bool = False
    """Whether the node has too many open files. It can still vote, but as the leader it would not hear of nodes that return."""
    no_path_at_home: frozenset[str] = frozenset()
    """The members at home to which the node has no path."""
    lasting_no_path_to: frozenset[str] = frozenset()
    """The members in `no_path_at_home` for which that is more than a short outage."""
    no_path_to_away: frozenset[str] = frozenset()
    """The laptops away from home to which the node has no path. They count for the lead, but promote no learner."""
    is_barred: bool = False
    """Whether the node must leave the vote to a member to which it has no path. `next_voter_change` decides this."""

    @property
    def is_asleep(self) -> bool:
        """Whether the node is a desktop or laptop that has gone silent. Many machines can't announce that they go to sleep."""
        return self.machine != "server" and self.silent_for >= UNRESPONSIVE_S

    @property
    def is_eligible(self) -> bool:
        """Whether the node may vote: it is a member that runs at home, and no missing path bars it."""
        return self.member and not (self.vote_released or self.is_asleep or self.away or self.is_barred)


class PromoteVoter(NamedTuple):
    """The step that makes the learner `node` a voter. `why` is the reason, for the log."""

    node: str
    why: str


class RemoveVoter(NamedTuple):
    """The step that makes the voter `node` a learner. `why` is the reason, for the log."""

    node: str
    why: str


class TransferLeadership(NamedTuple):
    """The step that makes the voter `node` the leader. `why` is the reason, for the log."""

    node: str
    why: str


VoterChange = PromoteVoter | RemoveVoter | TransferLeadership


def voter_count(nodes: int) -> int:
    """Return the number of voters for this number of nodes."""
    if nodes < 3:
        return 1
    return 3 if nodes < FIVE_VOTERS_FROM else 5


def keeps_vote_over_restart(me: str, members: Collection[Member], voters: Collection[str]) -> bool:
    """Return whether the node `me` keeps its vote when it stops, instead of handing it over.

    It does if it is the only voter and the only always-on machine in a cluster of two. Otherwise the other machine could get
    the only vote and then go to sleep with it.
    """
    always_on = [member.id for member in members if not member.sleeps]
    return len(members) == 2 and list(voters) == [me] and always_on == [me]


def with_paths(peers: list[PeerStatus], missing: Collection[MissingPath]) -> list[PeerStatus]:
    """Return the peers with the fields about their missing paths filled in."""
    if not missing:
        return peers
    # A laptop without a path to the leader can't register that it is away, so the paths say that, too.
    away = {peer.node for peer in peers if peer.away}
    away |= {end.id for path in missing for end in path.ends if end.is_private}
    ends, lasting_ends = other_ends(missing), other_ends(path for path in missing if path.is_lasting)
    return [
        msgspec.structs.replace(
            peer,
            away=peer.node in away,
            no_path_at_home=ends[peer.node] - away,
            lasting_no_path_to=lasting_ends[peer.node] - away,
            no_path_to_away=ends[peer.node] & away,
        )
        for peer in peers
    ]


def next_voter_change(leader: str, peers: Iterable[PeerStatus]) -> VoterChange | None:
    """Return the next change of the voters, or None if no change is needed or safe.

    `peers` must list every voter, member and learner, including the leader.
    """
    nodes = _bar_one_of_each_pair(sorted(peers, key=lambda peer: peer.node), leader)
    voters = [peer for peer in nodes if peer.voter]
    wanted = _wanted_count(nodes, leader)
    chosen = [_single_voter(nodes, leader)] if wanted == 1 else _several_voters(nodes, leader, wanted)
    # Remove the voter with the longest silence first: it may have just failed, and the majority must not depend on it.
    surplus = sorted(
        (peer for peer in voters if peer not in chosen), key=lambda peer: (peer.connected, -peer.silent_for)
    )
    successors = (peer for peer in chosen if _could_lead(peer, voters, leader))
    successor = min(successors, key=lambda peer: (peer.is_out_of_files, len(peer.no_path_at_home)), default=None)
    for voter in surplus:
        if voter.node == leader and successor is not None:
            return TransferLeadership(successor.node, _removal_reason(voter, wanted))
    for voter in surplus:
        is_replaced = len(voters) > wanted or not voter.is_eligible
        if is_replaced and voter.node != leader and _leaves_majority(voter, voters, leader):
            return RemoveVoter(voter.node, _removal_reason(voter, wanted))
    if learner := next((peer for peer in chosen if not peer.voter), None):
        why = f"it replaces {surplus[0].node}" if surplus else f"only {len(voters)} of {wanted} voters are set"
        return PromoteVoter(learner.node, why)
    is_leader_stuck = any(peer.node == leader and peer.is_out_of_files for peer in voters)
    if is_leader_stuck and successor is not None and not successor.is_out_of_files:
        return TransferLeadership(successor.node, "the leader has too many open files")
    if better := _better_leader([peer for peer in chosen if not peer.is_out_of_files], leader):
        return TransferLeadership(better.node, "more members have a path to it")
    return None


def is_needed_for_majority(node: str, peers: Iterable[PeerStatus]) -> bool:
    """Return whether the others would lack a majority after `node` has handed over its vote as far as it can, and stopped."""
    replace = msgspec.structs.replace
    nodes = {peer.node: replace(peer, vote_released=True) if peer.node == node else peer for peer in peers}
    leader = node
    for _ in range(3 * len(nodes)):  # each node is promoted, made leader and removed once at most
        match next_voter_change(leader, nodes.values()):
            case None:
                break
            case TransferLeadership(successor):
                leader = successor
            case step:
                nodes[step.node] = replace(nodes[step.node], voter=isinstance(step, PromoteVoter))
    voters = [peer for peer in nodes.values() if peer.voter]
    return 2 * sum(peer.node != node and _is_responsive(peer, leader) for peer in voters) <= len(voters)


def _bar_one_of_each_pair(nodes: list[PeerStatus], leader: str) -> list[PeerStatus]:
    """Return the nodes with `is_barred` set, so that at most one of two members without a path may vote.

    Voters come first, so a learner never bars one. A voter is barred only by a lasting missing path, but a learner by any.
    """

    def rank(peer: PeerStatus) -> tuple[int, ...]:
        is_silent = not _is_responsive(peer, leader)
        return not peer.voter, is_silent, len(peer.no_path_at_home), _ABSENCE[peer.machine], peer.node != leader

    allowed: set[str] = set()
    barred: set[str] = set()
    for peer in sorted((peer for peer in nodes if peer.is_eligible and peer.no_path_at_home), key=rank):
        rivals = peer.lasting_no_path_to if peer.voter else peer.no_path_at_home
        if rivals.isdisjoint(allowed):
            allowed.add(peer.node)
        else:
            barred.add(peer.node)
    return [msgspec.structs.replace(peer, is_barred=True) if peer.node in barred else peer for peer in nodes]


def _better_leader(voters: list[PeerStatus], leader: str) -> PeerStatus | None:
    """Return a voter that reaches all members that the leader reaches, and more. So the lead never moves in a circle."""
    cut_off = {peer.node: peer.no_path_at_home | peer.no_path_to_away for peer in voters}
    better = (peer for peer in voters if cut_off[peer.node] < cut_off.get(leader, frozenset()))
    return next((peer for peer in better if _is_responsive(peer, leader) and peer.steady_for >= STABLE_S), None)


def _wanted_count(nodes: Collection[PeerStatus], leader: str) -> int:
    """Return how many nodes should vote.

    That depends on the number of responsive nodes. Voters that have crashed are counted, too, but only as many as the
    responsive nodes still outnumber. For example, two responsive nodes and one crashed voter count as three nodes.
    """
    present = sum(peer.is_eligible and _is_responsive(peer, leader) for peer in nodes)
    crashed = sum(peer.is_eligible and peer.voter and not _is_responsive(peer, leader) for peer in nodes)
    return voter_count(present + min(crashed, present - 1))


def _single_voter(nodes: Collection[PeerStatus], leader: str) -> PeerStatus:
    """Return the node that should have the only vote: the one that is most likely to stay, and cuts nobody off.

    If all nodes are stopping, one of the present voters has to keep its vote.
    """
    current = next(peer for peer in nodes if peer.node == leader)

    def rank(peer: PeerStatus) -> tuple[int, ...]:
        cut_off = peer.no_path_at_home - current.no_path_at_home
        obstacles = (not peer.member, not peer.is_eligible, peer.is_out_of_files, len(cut_off))
        # A learner gains nothing by reaching more away laptops, or the vote would move whenever one of them wakes up.
        laptops_cut_off = peer.no_path_to_away if peer.voter else peer.no_path_to_away | current.no_path_to_away
        drawbacks = (_ABSENCE[peer.machine], len(peer.lasting_no_path_to), len(laptops_cut_off), peer.booted_at)
        return (*obstacles, *drawbacks, peer.node != leader, not peer.voter)

    voters = [peer for peer in nodes if peer.node == leader or (peer.voter and _is_responsive(peer, leader))]
    learners = _ready_learners(nodes, leader, is_urgent=not any(peer.is_eligible for peer in voters))
    return min(voters + learners, key=rank)


def _several_voters(nodes: Collection[PeerStatus], leader: str, wanted: int) -> list[PeerStatus]:
    """Return up to `wanted` nodes that should vote, the best first.

    A voter is replaced only if it is silent, or by a kind of machine that sleeps less.
    """
    has_surplus = sum(peer.voter for peer in nodes) > wanted

    def rank(peer: PeerStatus) -> tuple[int, ...]:
        absence = (
            peer.silent_for >= REPLACE_S,
            has_surplus and not _is_responsive(peer, leader),
            _ABSENCE[peer.machine],
        )
        if not peer.voter:
            return (*absence, True, len(peer.no_path_at_home))
        # If a missing path shrinks five voters to three, it must not cost both of its ends their votes.
        return (*absence, False, peer.node != leader, not peer.lasting_no_path_to)

    voters = [peer for peer in nodes if peer.voter and peer.is_eligible]
    # Don't wait for learners to become stable if there are fewer than three voters, which can't survive a failure, or if
    # a voter is about to stop.
    is_urgent = len(voters) < 3 or any(peer.voter and not peer.is_eligible for peer in nodes)
    learners = _ready_learners(nodes, leader, is_urgent=is_urgent)
    return sorted(voters + learners, key=rank)[:wanted]


def _ready_learners(nodes: Collection[PeerStatus], leader: str, *, is_urgent: bool) -> list[PeerStatus]:
    """Return the learners that may become voters: those that have been up to date for `STABLE_S`.

    If there is none and `is_urgent` is set, all reachable learners are returned.
    """
    learners = [peer for peer in nodes if peer.is_eligible and not peer.voter and _is_responsive(peer, leader)]
    return [peer for peer in learners if peer.steady_for >= STABLE_S] or (learners if is_urgent else [])


def _removal_reason(voter: PeerStatus, wanted: int) -> str:
    if not voter.member:
        return "it is not a member of the cluster"
    if voter.vote_released:
        return "it has given up its vote"
    if voter.away:
        return "it is away from home"
    if voter.is_out_of_files:
        return "it has too many open files"
    if voter.is_barred:
        return "it has no path to another voter"
    if voter.silent_for >= UNRESPONSIVE_S:
        return f"it has been silent for {voter.silent_for:.0f} s"
    return "one voter is enough" if wanted == 1 else f"{wanted} voters are enough"


def _leaves_majority(gone: PeerStatus, voters: Collection[PeerStatus], leader: str) -> bool:
    """Return whether the other voters would have a responsive majority without `gone`."""
    remaining = [voter for voter in voters if voter.node != gone.node]
    return 2 * sum(_is_responsive(voter, leader) for voter in remaining) > len(remaining)


def _could_lead(peer: PeerStatus, voters: Collection[PeerStatus], leader: str) -> bool:
    """Return whether the node is a responsive voter that no missing path keeps from a majority."""
    if not (peer.voter and _is_responsive(peer, leader)):
        return False
    cut_off = peer.no_path_at_home | peer.no_path_to_away
    reached = sum(_is_responsive(voter, leader) and voter.node not in cut_off for voter in voters)
    return not cut_off or 2 * reached > len(voters)


def _is_responsive(peer: PeerStatus, leader: str) -> bool:
    """Return whether the node is the leader, or is connected to the leader and has recently sent it a Raft message."""
    return peer.node == leader or (peer.connected and peer.silent_for < UNRESPONSIVE_S)
