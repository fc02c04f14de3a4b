"""Base class of the Raft core: shared state, voters and peers.

The core is pysyncobj's state machine with its unsafe parts replaced, in a chain of subclasses with one module each.
They are all named `_SyncObj`, so that Python's name mangling makes `self.__name` refer to the library's private
attributes. That is why the library is pinned exactly (`pysyncobj_patch`). Don't add properties: the library evaluates
every attribute in its constructor. README.md lists what is overridden and why.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Any

import msgspec
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.syncobj import _COMMAND_TYPE

from ariacluster.domain.errors import AriaClusterError, Conflict
from ariacluster_node.raft import voter_configuration
from ariacluster_node.raft.core_interfaces import CoreContext, FollowerStatus, Outcome
from ariacluster_node.raft.log_comparison import CommittedLog
from ariacluster_node.raft.progress import Progress
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.store.wal import Wal
from ariacluster_node.raft.timing import TimeoutStretch, Timing
from ariacluster_node.raft.transport.messages import AppendEntriesReply, Message
from ariacluster_node.raft.voter_configuration import Configurations, Voters

MAX_QUEUED = 10_000
"""Limit of commands that wait to be written. Further ones are rejected."""

REGULAR, NO_OP, MEMBERSHIP = (
    bytes([kind]) for kind in (_COMMAND_TYPE.REGULAR, _COMMAND_TYPE.NO_OP, _COMMAND_TYPE.MEMBERSHIP)
)
"""The values of a log entry's first byte, which gives its kind: a proposal, an empty entry, or a change of the voters."""


CAUGHT_UP = 1000
"""A learner may become a voter if it lacks at most this many committed entries."""


class Peer(Node):  # type: ignore[misc]  # the library has no types
    """A node as PySyncObj represents it, identified by its id. The hash is cached, because set lookups are frequent."""

    id = ""
    _hash = 0

    def __init__(self, node: str) -> None:
        super().__init__(node)
        self.__dict__.update(id=node, _hash=hash(node))

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return self is other or (isinstance(other, Peer) and self.id == other.id)


peer_of = lru_cache(maxsize=1024)(Peer)
"""Returns the `Peer` for a node id. It reuses the objects, so that sets and dictionaries can compare them by identity."""

_DUMMY_PEER = Peer("")
"""A voter that doesn't exist and never has an entry. It corrects the library's majority count; see `_update_peers`."""


class _Outbox:
    """Stands in for PySyncObj's network transport, and passes each message that the library sends to `report`."""

    ready = True

    def __init__(self, report: Callable[[Node, dict[str, Any]], None]) -> None:
        self.send = report

    def _nothing(self, *_: Any) -> None:
        """Ignore a call of the library that only its own transport needs."""

    setOnNodeConnectedCallback = setOnNodeDisconnectedCallback = setOnMessageReceivedCallback = _nothing
    setOnReadonlyNodeConnectedCallback = setOnReadonlyNodeDisconnectedCallback = _nothing
    setOnUtilityMessageCallback = addNode = dropNode = tryGetReady = destroy = _nothing


class _SyncObj(SyncObj):  # type: ignore[misc]  # the library has no types
    """The layer of the Raft core that keeps track of the voters and of the connected nodes."""

    # Private attributes of the library that the subclasses use.
    __selfNode: Node
    __otherNodes: set[Node]  # The other voters, a dummy peer, and this node if it votes; see `_update_peers`.
    __readonlyNodes: set[Node]  # The learners (nodes without a vote) that are connected.
    __connectedNodes: set[Node]
    __raftState: int
    __raftLeader: Node | None
    __raftCurrentTerm: int
    __votedForNodeId: str | None
    __raftElectionDeadline: float
    __transferInProgress: bool
    __raftLog: Wal
    __raftCommitIndex: int
    __raftLastApplied: int
    __noopIDx: int
    __raftMatchIndex: dict[Node, int]
    __lastResponseTime: dict[Node, float]
    __commandsLocalCounter: int
    __commandsWaitingReply: dict[int, Callable[[Any, int], None]]
    __commandsWaitingCommit: dict[int, list[tuple[int, Callable[[Any, int], None]]]]

    def __init__(self, given: CoreContext) -> None:
        self._me = given.me
        self._snapshots = given.snapshots
        self._links = given.links
        self._host = given.host
        self._random = given.random
        self._timing = given.timing
        self._stretch = TimeoutStretch()
        self._configurations = Configurations()
        self._peers: list[Node] = []
        """All nodes that get the log from this node if it leads: other voters and connected learners, sorted by id."""
        self._progress: dict[Node, Progress] = {}
        """Progress of each follower, while this node is the leader."""
        self.followers: tuple[FollowerStatus, ...] = ()
        """The state of each follower while this node leads. It is an immutable copy, so any thread may read it."""
        self.is_out_of_files = False
        """Whether this node can't open any more files, which it tells the leader. Any thread may set it."""
        self._pending_requests: dict[int, Any] = {}
        """The callers' tokens for the reads that were sent to the leader and await its reply, by request number."""
        self._refusal: AriaClusterError | None = None
        """Reason why the last voter change was rejected."""
        super().__init__(
            peer_of(given.me),
            [],
            _settings(given.wal, given.timing),
            nodeClass=Peer,
            transport=_Outbox(self._send_message),
        )

    def _note_configuration(self, command: bytes, index: int) -> bool:
        """Record the voters if the log entry at `index` changes them, and return whether it does."""
        voters = self.__parseChangeClusterRequest(command)
        if voters is not None:
            self._configurations.add(index, voters)
        return voters is not None

    def _votes_alone(self) -> bool:
        """Return whether this node is the only voter."""
        return self._configurations.latest.voters == (self._me,)

    def _committed_log(self, last: int) -> CommittedLog:
        """Return the log up to the index `last`, which must be committed or certain to be."""
        snapshot = self._snapshots.latest
        entries = self.__raftLog[: last + 1 - self.__raftLog[0][1]]
        return CommittedLog(entries, snapshot.first_commands if snapshot else ())

    def _update_peers(self) -> None:
        """Update the library's sets of nodes after voters or connections have changed."""
        voters = self._configurations.latest.voters
        me = self.__selfNode
        others = {peer_of(voter) for voter in voters if voter != me.id}
        self.__readonlyNodes = {node for node in self.__connectedNodes if node not in others}
        self._peers = sorted(others | self.__readonlyNodes, key=lambda node: str(node.id))
        # The library counts this node as a voter with all entries on disk. A dummy peer without entries cancels that
        # out. If this node is a voter, it is also listed as a peer, with the entries that it has really synced.
        self.__otherNodes = {*others, _DUMMY_PEER, me} if me.id in voters else {*others, _DUMMY_PEER}
        if self._isLeader():
            self._update_progress()
        self._update_connections()

    def _update_connections(self) -> None:
        """Connect the leader to all nodes, and every node to the voters.

        The other voters connect to all nodes in time, because they may lead next. So do the learners without a leader, whose
        voters may be outdated, and those of a single voter, because two of them get votes only if they reach each other.
        """
        voters = self._configurations.latest.voters
        with_spares = self._me in voters or len(voters) <= 1 or self._getLeader() is None
        self._links.want(None if self._isLeader() else voters, with_spares=with_spares)

    def _update_progress(self) -> None:
        """On the leader: start tracking the progress of new followers, and stop tracking those that are gone."""
        for node in self._peers:
            if node not in self._progress:
                self._progress[node] = Progress(self.__raftLog[-1][1] + 1, now())
            self.__raftMatchIndex[node] = self._progress[node].match
            self.__lastResponseTime.setdefault(node, now())
        for node in self._progress.keys() - set(self._peers):
            self._progress.pop(node).stop_sending()
        self._update_follower_status()

    def _update_follower_status(self) -> None:
        last = self.__raftLog[-1][1]
        self.followers = tuple(
            FollowerStatus(
                node=node.id,
                lag=last - progress.match,
                responded=progress.responded,
                connected=node in self.__connectedNodes,
                confirmed=progress.match,
                is_out_of_files=progress.is_out_of_files,
            )
            for node, progress in self._progress.items()
        )

    def __changeCluster(self, voters: Voters) -> bool:
        """Return whether the leader may append this change of the voters, and if so, put it into effect at once (§4.1).

        This replaces the library's check. The reason for a refusal is left in `_refusal`.
        """
        quorum_since = now() - self._quorum_timeout()
        responsive = {node.id for node, progress in self._progress.items() if progress.responded > quorum_since}
        connected = {node.id for node in self.__connectedNodes} & responsive
        enough = self.__raftCommitIndex - CAUGHT_UP
        fit = {node.id for node, progress in self._progress.items() if progress.match >= max(enough, 1)} & connected
        if self.__raftCommitIndex < self.__noopIDx:
            self._refusal = Conflict("raft.new_leader")
        else:
            self._refusal = voter_configuration.refusal(
                self._configurations.latest,
                voters,
                leader=self._me,
                commit=self.__raftCommitIndex,
                fit=fit,
                present=connected,
            )
        if self._refusal is not None:
            return False
        for promoted in set(voters) - set(self._configurations.latest.voters):
            # A learner gets few heartbeats, so its last reply may be old. Don't let that count against the majority.
            self.__lastResponseTime[peer_of(promoted)] = now()
        self._configurations.add(self.__raftLog[-1][1] + 1, voters)
        self._update_peers()
        return True

    def _quorum_timeout(self) -> float:
        """Return the seconds for which a leader waits for its majority."""
        return self._timing.quorum_s * self._stretch.factor(now())

    def __parseChangeClusterRequest(self, command: bytes) -> Voters | None:
        return voter_configuration.decode(command[1:]) if command[:1] == MEMBERSHIP else None

    def _on_leader_lost(self) -> None:
        """Forget the current leader, and fail the requests that were sent to it."""
        if self.__raftLeader is not None:
            self.__raftLeader = None
            self._update_connections()
        self.__onLeaderChanged()
        pending, self._pending_requests = self._pending_requests, {}
        for token in pending.values():
            self._host.settle(token, Outcome.NOT_TAKEN, None)

    def _reply(self, peer: str, reply: Message) -> None:
        """Send a reply to `peer`, unless a full disk has kept the current term and vote from being stored (§5.2)."""
        if self.is_out_of_files and isinstance(reply, AppendEntriesReply):
            reply = msgspec.structs.replace(reply, is_out_of_files=True)
        if self.__raftLog.is_vote_saved:
            self._links.send(peer, reply)

    def _send_message(self, node: Node, message: dict[str, Any]) -> None:
        """Send a message of the library to another node."""
        raise NotImplementedError


RaftBase = _SyncObj


def _settings(wal: Wal, timing: Timing) -> SyncObjConf:
    """Return the library's configuration, with its files, sockets and threads disabled."""
    low, high = timing.election_s
    return SyncObjConf(
        autoTick=False,
        journalFile=wal,  # `pysyncobj_patch` makes the library use this object as its journal.
        raftMinTimeout=low,
        raftMaxTimeout=high,
        appendEntriesPeriod=timing.heartbeat_s,
        appendEntriesUseBatch=True,  # The core sends new entries itself, at the end of each tick.
        leaderFallbackTimeout=timing.quorum_s,
        commandsQueueSize=MAX_QUEUED,
        # Don't queue commands while there is no leader: they could be committed after their caller has given up.
        commandsWaitLeader=False,
        dynamicMembershipChange=True,
    )
