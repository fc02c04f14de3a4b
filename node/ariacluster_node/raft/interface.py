"""The interfaces between Raft and the rest of the node: the replicated log, and the state machine that it drives."""

from collections.abc import Callable, Collection, Iterable
from typing import Protocol

import msgspec

MAX_PROPOSAL_BYTES = 32 * 1024
"""Largest size of an encoded proposal. PySyncObj would split a larger log entry, which it does not do safely."""

SECOND_DISK_TIMEOUT_S = 1.0
"""Seconds for which a change that a single voter has committed waits for a second disk."""


class StateMachine(Protocol):
    """The replicated state that the consensus drives. Every node gets the same calls in the same order."""

    def apply(self, index: int, payload: bytes) -> bool:
        """Apply the committed entry `index` completely or not at all. Called once per index, in order, on the event loop.

        Returns whether the entry has dropped a secret. The earlier entries and snapshots are then erased from the disk.

        Raises `UnsupportedCommand` if a newer version wrote the entry, or `MemoryError`. Both stop the node. It must raise
        nothing else.
        """

    def supports(self, payload: bytes) -> bool:
        """Return whether this node's version understands the entry.

        A node checks this before it accepts an entry from another node. It may be called in any thread, and must be quick.
        """

    def snapshot(self) -> Callable[[], Iterable[bytes]]:
        """Capture the current state, and return a function that encodes it.

        This is called on the event loop, and must be quick (25 ms at 100,000 tasks). The returned function may run in a
        thread. It yields chunks with a bounded number of rows, and the same chunks at each call.
        """

    def load(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Decode a snapshot in a thread, and return a function that replaces the current state with it.

        The returned function is quick, and is called on the event loop, at most once. Raises `ValueError` or `UnknownSchema`
        if the snapshot is incomplete or has another version, and whatever `chunks` raises.
        """


class Succession(msgspec.Struct, frozen=True):
    """An election that has replaced a leader that no longer answered."""

    predecessor: str
    """The id of that leader."""
    seconds: float
    """The time from its last message until the end of the election, as the winner has measured it."""


class ConsensusStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The Raft state of this node. Nodes are identified by their ids."""

    me: str
    leader: str | None
    """The leader's id. None if no leader is known, and on a leader that has lost its majority."""
    term: int
    voters: tuple[str, ...]
    """The sorted voters of the latest configuration in the log, committed or not (Raft §4.1).

    Empty on a learner that has no log yet.
    """
    applied: int
    """The index of the last entry that this node has applied."""
    has_quorum: bool
    """Whether a majority of the voters is reachable, as far as this node can tell."""
    ready: bool
    """Whether this node has caught up: it has applied all that the leader had committed when they first made contact."""
    missing: tuple[str, ...] = ()
    """The voters that this node has no connection to."""
    replayed: bool = True
    """Whether this node has applied the committed entries that it found on its disk at the start. That needs no leader."""
    succession: Succession | None = None
    """On the leader: how it was elected. None elsewhere, after a hand-over, and if it has followed no leader before."""
    diverged: tuple[str, ...] = ()
    """The nodes that have committed other entries than this one, because a disk was rolled back. Raft ignores them."""

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader."""
        return self.leader == self.me


class Follower(msgspec.Struct, frozen=True, kw_only=True):
    """Another node, voter or learner, as the leader sees it."""

    node: str
    lag: int
    """The number of log entries that the node has not confirmed."""
    silent_for: float
    """Seconds since the node's last message, or since this leader was elected."""
    connected: bool
    confirmed: int = 0
    """The index of the last entry that the node has confirmed."""
    is_out_of_files: bool = False
    """Whether the node has called `set_out_of_files`."""


class Consensus(Protocol):
    """The replicated log of a cluster. Entries are opaque bytes.

    A node keeps its id for life; its address may change (`set_address`). Every member of the cluster may take part, at
    first as a learner: it replicates the log, proposes and reads, but has no vote. The leader promotes and demotes one node at
    a time. A node that lost its log must come back with a new id, because it may vote twice otherwise.

    No call takes much longer than its `timeout` (s). Before `start` and after `stop`, calls raise `NoLeader`.
    """

    async def start(self) -> None:
        """Open the log and take part in Raft. Raises `StartFailed` if the log is unusable, and leaves nothing open then."""

    async def stop(self) -> None:
        """Hand over the leadership if this node leads, then close everything. The node remains a voter. Idempotent."""

    async def propose(self, payload: bytes, *, timeout: float) -> None:
        """Append an entry; returns once it is committed *and* applied on this node.

        Raises `NoLeader` or `Overloaded` if the entry was certainly not appended, `UnknownOutcome` if that is unknown (the
        caller may propose the same bytes again only if that is harmless), `InvalidInput` above `MAX_PROPOSAL_BYTES`.
        """

    async def wait_for_second_disk(self) -> None:
        """With a single voter: wait until another node also has on its disk what this node has applied. Never raises.

        This takes a second at most, and no time if there is no connected node, or if that has yet to store what an earlier call
        has waited for in vain. With several voters, a commit needs two disks anyway.
        """

    async def barrier(self, *, timeout: float) -> None:
        """Wait until a local read is linearizable: everything committed before the call is applied here (Raft §6.4).

        Raises `NoLeader` or `UnknownOutcome` if no leader confirms that in time. Changes nothing.
        """

    async def add_voter(self, node: str, *, timeout: float) -> None:
        """On the leader: make the learner `node` a voter, and return once that is committed. Does nothing for a voter.

        Raises `NoLeader` if this node does not lead, `Conflict` during another configuration change, `Unavailable` if `node`
        is not connected or too far behind, and `UnknownOutcome` if the result is unknown.
        """

    async def remove_voter(self, node: str, *, timeout: float) -> None:
        """On the leader: make the voter `node` a learner, and return once that is committed. Does nothing for a learner.

        Raises `NoLeader` if this node does not lead, and `UnknownOutcome` if the result is unknown. Raises `Conflict` during
        another configuration change, if the other voters have no connected majority, or if `node` is this node (call
        `transfer` first).
        """

    async def transfer(self, *, timeout: float, to: str | None = None) -> None:
        """On the leader: hand the leadership to the voter `to`, or to the most up-to-date voter.

        Returns once this node sees the new leader. Raises `NoLeader` if this node does not lead, and `Unavailable` if no
        voter took over in time. In that case, this node may go on leading.
        """

    def expedite(self, nodes: Collection[str]) -> None:
        """On the leader: send these learners the committed entries now, and new ones at once for a while. Never raises.

        Other learners get entries in batches, about a quarter of a second later, unless they propose or read.
        """

    def set_out_of_files(self, is_out_of_files: bool) -> None:
        """Tell the leader whether this node has too many open files. Raft's connections outlast that; see `followers`."""

    def followers(self) -> list[Follower]:
        """On the leader: return all other voters, and all learners that have ever connected, by id. Empty elsewhere."""

    def set_address(self, node: str, address: str) -> None:
        """Set the address of `node` (`host:port`, IPv6 in brackets). Never raises."""

    def addresses(self) -> dict[str, str]:
        """Return the last known address of every other node, by id."""

    def is_connected(self, node: str) -> bool:
        """Return whether that node has answered this node in the last three seconds, and has not closed the connection.

        Voters connect to all nodes, and so do learners without a leader or with a single voter. The call is cheap.
        """

    def fails_to_connect(self, node: str) -> bool:
        """Return whether this node wants a connection to that node, and tries in vain. A slow node doesn't count."""

    def status(self) -> ConsensusStatus:
        """Return this node's current Raft state. The call is cheap."""

    def holds_lease(self) -> bool:
        """Return whether this node leads and no other node can have been elected yet, because a majority answered recently.

        This is never true on two nodes at once if their clocks run at about the same speed (Raft §6.4.1). The call is cheap.
        """

    def on_change(self, callback: Callable[[], None]) -> None:
        """Call `callback` soon after leader, term, voters or `ready` change."""
