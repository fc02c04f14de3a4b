"""Leader election: pre-vote, vote, leader stickiness, leadership transfer and the lease.

The library's private attributes are accessed as `self.__name`: see `node_base`.
"""

from pysyncobj.node import Node
from pysyncobj.syncobj import _RAFT_STATE

from ariacluster_node.raft.core_interfaces import CoreContext, Inconsistent
from ariacluster_node.raft.interface import Succession
from ariacluster_node.raft.node_base import RaftBase
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.transport.messages import RequestVote, RequestVoteReply, TimeoutNow
from ariacluster_node.raft.voter_configuration import majority

MAX_TERM_JUMP = 1_000_000
"""Limit for how far one message may raise this node's term. Without it, one message could exhaust the terms.

It is more elections than a node can miss in months.
"""


class _SyncObj(RaftBase):
    """The layer of the Raft core that elects a leader, transfers the leadership, and computes the leader's lease."""

    def __init__(self, given: CoreContext) -> None:
        self._votes: set[str] = set()
        self._pre_votes: set[str] | None = None
        """The nodes that have granted a pre-vote to this node; None while it isn't asking for any."""
        self._won_pre_vote = False
        self._transfer_term = 0
        """The term of the election that the leader has asked this node to start, to take over the leadership."""
        self._leader_contact = now()
        """When this node last heard from a leader. For an election timeout after that, it votes for nobody else.

        It starts as the current time, because a lease that this node granted before its restart may still be valid.
        """
        self._followed = ""
        """The id of the leader of `_leader_contact`; empty if this node has followed none since it started or last led."""
        self._succession: Succession | None = None
        """How this node has won its last election; see `ConsensusStatus.succession`."""
        self._given_up: float | None = None
        """Time at which this leader gave up its lease for a transfer."""
        self.lease_until = 0.0
        """The time until which no other leader can be elected, on the library's clock. Any thread may read it."""
        super().__init__(given)

    def __generateRaftTimeout(self) -> float:
        low, high = self._timing.election_s
        return (low + (high - low) * self._random()) * self._stretch.factor(now())

    def __connectedToAnyone(self) -> bool:
        """Return whether this node may become a candidate. The library calls this after the election timeout.

        It needs a majority of pre-votes (§9.6), so a partitioned node neither raises its term nor deposes a healthy
        leader when it returns.
        """
        voters, may_lead = self._configurations.latest.voters, self._may_lead()
        was_waiting = self.__raftLeader is not None or self.__raftState == _RAFT_STATE.CANDIDATE
        if was_waiting and not self.__transferInProgress:
            self._stretch.note_timeout(now())
        if self.__raftLog.is_full:  # With a full disk, this node could not store its vote for itself.
            may_lead = False
        elif voters == (self._me,) or (may_lead and (self._won_pre_vote or self.__transferInProgress)):
            self._won_pre_vote = False
            self._pre_votes = None
            return True
        # Ask again soon: pre-votes are cheap, and voters that still trust the leader may time out in a moment.
        self.__raftElectionDeadline = now() + self.__generateRaftTimeout() / 3
        self._on_leader_lost()
        if may_lead:
            self.__setState(_RAFT_STATE.FOLLOWER)
            self._pre_votes = {self._me}
            for node in self._peers:
                if node in self.__otherNodes:
                    self._links.send(node.id, self._request_votes(pre=True))
        return False

    def _may_lead(self) -> bool:
        """Return whether this node is a voter, or is being removed by an uncommitted change.

        In the second case it may be the only node that can be elected (§4.2.2). Its own vote does not count then.
        """
        return any(self._me in voters for voters in self._configurations.since(self.__raftCommitIndex))

    def _request_votes(self, *, pre: bool) -> RequestVote:
        _, last, last_term = self.__raftLog[-1]
        term = self.__raftCurrentTerm + 1 if pre else self.__raftCurrentTerm
        return RequestVote(term, last, last_term, pre, not pre and term == self._transfer_term)

    def _on_request_vote(self, node: Node, request: RequestVote) -> None:
        has_current_leader = self._isLeader() or now() - self._leader_contact < self._timing.election_s[0]
        if (has_current_leader and not request.transfer) or request.term < self.__raftCurrentTerm:
            # §4.2.3: a node that has a current leader neither votes nor adopts the term.
            self._reply(node.id, RequestVoteReply(self.__raftCurrentTerm, False, request.pre))
            return
        _, last, last_term = self.__raftLog[-1]
        # The candidate's log must be at least as up to date as ours (§5.4.1).
        is_up_to_date = (request.last_term, request.last) >= (last_term, last)
        if request.pre:
            granted = is_up_to_date and request.term > self.__raftCurrentTerm
            self._reply(node.id, RequestVoteReply(request.term if granted else self.__raftCurrentTerm, granted, True))
            return
        if request.term > self.__raftCurrentTerm:
            self._learn_term(request.term)
        granted = is_up_to_date and not self._isLeader() and self.__votedForNodeId in (None, node.id)
        if granted:
            if self.__votedForNodeId is None:
                self.__setCurrentTerm(self.__raftCurrentTerm, node.id)
            granted = self.__raftLog.is_vote_saved  # A vote that a full disk could not store must not be granted.
            self.__raftElectionDeadline = now() + self.__generateRaftTimeout()
        self._reply(node.id, RequestVoteReply(self.__raftCurrentTerm, granted))

    def _on_request_vote_reply(self, node: Node, vote: RequestVoteReply) -> None:
        if not vote.granted:
            if vote.term > self.__raftCurrentTerm:
                self._learn_term(vote.term)
            return
        if vote.pre:
            if self._pre_votes is not None and vote.term == self.__raftCurrentTerm + 1 and not self._isLeader():
                self._pre_votes.add(node.id)
                if self._is_majority(self._pre_votes):
                    self._won_pre_vote = True
                    self.__raftElectionDeadline = 0
        elif self.__raftState == _RAFT_STATE.CANDIDATE and vote.term == self.__raftCurrentTerm:
            self._votes.add(node.id)  # The votes are a set, so a repeated message is not a second vote.
            self._count_votes()

    def _count_votes(self) -> None:
        """Become leader if this candidate has a majority of the votes. A single voter wins with its own vote."""
        if not self.__raftLog.is_vote_saved:
            return
        if self.__raftState == _RAFT_STATE.CANDIDATE and self._is_majority(self._votes):
            self.__onBecomeLeader()

    def _is_majority(self, votes: set[str]) -> bool:
        voters = self._configurations.latest.voters
        return len(votes.intersection(voters)) >= majority(voters)

    def _on_timeout_now(self, node: Node, request: TimeoutNow) -> None:
        is_voter = self._me in self._configurations.latest.voters
        if request.term == self.__raftCurrentTerm and node == self.__raftLeader and is_voter:
            self.__transferInProgress = True
            self._transfer_term = request.term + 1
            self.__raftElectionDeadline = 0

    def __setCurrentTerm(self, term: int, voted_for: str | None) -> None:
        if term < self.__raftCurrentTerm:
            raise Inconsistent(f"the term would go back from {self.__raftCurrentTerm} to {term}")
        self._votes = {self._me} if voted_for == self._me else set()
        self._pre_votes, self._won_pre_vote = None, False
        super().__setCurrentTerm(term, voted_for)

    def __setState(self, state: int) -> None:
        if state != _RAFT_STATE.LEADER and self._isLeader():
            self.lease_until = 0.0
            self._given_up = None
            self.followers = ()
            for progress in self._progress.values():
                progress.stop_sending()
            self._progress.clear()
        super().__setState(state)

    def __onBecomeLeader(self) -> None:
        replaces_silent_leader = self._followed and self.__raftCurrentTerm != self._transfer_term
        self._succession = Succession(self._followed, now() - self._leader_contact) if replaces_silent_leader else None
        self._followed = ""
        self._won_pre_vote, self._pre_votes = False, None
        self._progress.clear()
        self.__setState(_RAFT_STATE.LEADER)
        self._update_progress()
        self._update_connections()
        super().__onBecomeLeader()

    def _learn_term(self, term: int) -> None:
        """Adopt a later term that another node has named, and become a follower.

        If the term is more than `MAX_TERM_JUMP` ahead, advance only by that much and raise `Inconsistent`, which disconnects
        the node. So the terms still converge step by step.
        """
        known = self.__raftCurrentTerm
        self._step_down(min(term, known + MAX_TERM_JUMP))
        if term > known + MAX_TERM_JUMP:
            raise Inconsistent(f"its term is {term}, and the one known here is {known}")

    def _step_down(self, term: int) -> None:
        """Become a follower in a later term."""
        self.__setCurrentTerm(term, None)
        self.__transferInProgress = False
        self.__setState(_RAFT_STATE.FOLLOWER)
        self._on_leader_lost()

    def _follow(self, node: Node, term: int) -> bool:
        """Accept `node` as the leader of `term`, and restart the election timer. Return False if that term is outdated."""
        if term < self.__raftCurrentTerm:
            return False
        if self._isLeader() and term == self.__raftCurrentTerm:
            raise Inconsistent(f"{node.id} leads in term {term}, and so does this node")
        if term > self.__raftCurrentTerm + MAX_TERM_JUMP:
            self._learn_term(term)
        if term > self.__raftCurrentTerm:
            self.__setCurrentTerm(term, None)
            self.__transferInProgress = False
        self.__setState(_RAFT_STATE.FOLLOWER)
        if self.__raftLeader != node:
            self._on_leader_lost()
            self.__raftLeader = node
            self._update_connections()
        self._pre_votes, self._won_pre_vote = None, False
        self._followed, self._leader_contact = node.id, now()
        if not self.__transferInProgress:
            slowdown = 1 if self._me in self._configurations.latest.voters else self._timing.learner_slowdown
            self.__raftElectionDeadline = self._leader_contact + slowdown * self.__generateRaftTimeout()
        return True

    def _schedule_election(self, lost_leader: str) -> None:
        """After the leader has disconnected, set this node's election for the moment when the other voters may vote again.

        The voters start one after another in the order of their ids, so that they don't split the vote.
        """
        successors = sorted(set(self._configurations.latest.voters) - {lost_leader})
        if self._me in successors and not self.__transferInProgress:
            # Even the first voter waits a little, because the others may have received the last heartbeat later.
            delay = (successors.index(self._me) + 0.25) * self._timing.stagger_s
            self.__raftElectionDeadline = self._leader_contact + self._timing.election_s[0] + delay

    def transfer(self, to: str | None = None) -> None:
        """On the leader: ask the voter `to`, or the most up-to-date voter, to take over.

        Nothing happens while that voter lacks entries, so the caller must repeat the call.
        """
        if not self._isLeader():
            return
        voters = [node for node in self._peers if node in self.__otherNodes and node in self.__connectedNodes]
        voters = [node for node in voters if to in (None, node.id)]
        successor = max(voters, key=lambda node: (self._progress[node].match, node.id), default=None)
        if successor is not None and self._progress[successor].match == self.__raftLog[-1][1]:
            if self._given_up is None:
                self._given_up = now()
            self.lease_until = 0.0  # Give up the lease first, because the successor does not wait for it to end.
            self.transferLeadership(successor)

    def _resign(self) -> None:
        """Give up the leadership after a failed transfer, or once this node's removal from the voters is committed.

        After a transfer, the lease must not be renewed in this term, because the successor may still be elected.
        """
        has_transfer_failed = self._given_up is not None and now() - self._given_up > self._timing.election_s[1]
        if has_transfer_failed or (self._isLeader() and not self._may_lead()):
            self.__setState(_RAFT_STATE.FOLLOWER)
            self._on_leader_lost()
            self.__raftElectionDeadline = now() + self.__generateRaftTimeout()

    def _lease(self) -> float:
        """Return the time until which no other leader can be elected, based on the heartbeats that a majority acknowledged."""
        if not self._isLeader() or self._given_up is not None:
            return 0.0
        voters = self._configurations.latest.voters
        needed = majority(voters) - (self._me in voters)
        if not needed:
            return now() + self._timing.lease_s
        acknowledged = sorted([progress.acknowledged for node, progress in self._progress.items() if node.id in voters])
        return acknowledged[-needed] + self._timing.lease_s if acknowledged[-needed] else 0.0


Elections = _SyncObj
