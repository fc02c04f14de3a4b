"""Interfaces and values of the Raft core. Each interface has a real and a simulated implementation."""

import enum
from collections.abc import Callable, Collection, Sequence
from typing import Any, Protocol

import msgspec

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.raft.interface import Succession
from ariacluster_node.raft.store.snapshots import SnapshotMeta, Snapshots
from ariacluster_node.raft.store.wal import Wal, Write
from ariacluster_node.raft.timing import Timing
from ariacluster_node.raft.transport.messages import Inconsistent, Message
from ariacluster_node.raft.voter_configuration import Voters

__all__ = [
    "CoreContext",
    "FollowerStatus",
    "Host",
    "Inconsistent",
    "Links",
    "Outcome",
    "Status",
]


class Outcome(enum.Enum):
    """The result of a request to the Raft core: a proposal, a change of the voters, or a read."""

    DONE = "done"
    NOT_TAKEN = "not taken"
    """The request certainly had no effect, for example because there is no leader. It is safe to repeat."""
    FULL = "full"
    """Too many commands are waiting to be written."""
    DISK_FULL = "disk full"
    """The request needs a node that can't write its log."""
    REFUSED = "refused"
    """The leader has rejected the command or the change of the voters."""
    UNKNOWN = "unknown"
    """The entry may or may not be committed, for example because the leader has changed."""


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The Raft state of this node, as the core reports it to its host."""

    leader: str | None = None
    leads: bool = False
    term: int = 0
    voters: Voters = ()
    changing: bool = False
    """Whether the last change of the voters is still uncommitted, as far as this node knows."""
    has_quorum: bool = False
    ready: bool = False
    """Whether this node has applied all that the leader had committed when they first made contact."""
    missing: Voters = ()
    """The voters that this node has no connection to."""
    replayed: bool = False
    """Whether this node has applied all entries that it knew to be committed when it started."""
    succession: Succession | None = None
    diverged: tuple[str, ...] = ()


class FollowerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A follower as the leader sees it."""

    node: str
    lag: int
    """The number of log entries that the follower has not confirmed."""
    responded: float
    """The time of the follower's last reply, in seconds on the core's clock."""
    connected: bool
    confirmed: int
    is_out_of_files: bool


class Links(Protocol):
    """The core's connections to other nodes."""

    def send(self, node: str, message: Message) -> bool:
        """Queue a message for `node` until the next `flush`. Return False if there is no connection to it."""

    def flush(self) -> None:
        """Send all queued messages."""

    def congested(self, node: str) -> bool:
        """Return whether no more should be sent to `node`: much data is still unsent, or there is no connection."""

    def want(self, nodes: Collection[str] | None, *, with_spares: bool = False) -> None:
        """Keep connections to these nodes, or to all known nodes if `nodes` is None.

        `with_spares` adds all other known nodes, without any hurry.
        """


class Host(Protocol):
    """The callbacks through which the Raft core writes to disk and reports results.

    They run in the core's thread, and must not raise.
    """

    def write(self, write: Write) -> None:
        """Run the write, in another thread if it may be slow, and request a tick afterwards."""

    def supports(self, payload: bytes) -> bool:
        """Return whether this node understands a command that another node has forwarded."""

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """Apply committed entries (index and payload). They arrive in order, each once."""

    def settle(self, token: Any, outcome: Outcome, error: AriaClusterError | None) -> None:
        """Report the result of the proposal, voter change or read that was made with `token`.

        A success is reported only after its entry was applied. `error` explains a refusal.
        """

    def restore(self, meta: SnapshotMeta) -> None:
        """Replace the state with the latest snapshot; `apply` continues from there."""

    def freeze(self, meta: SnapshotMeta) -> None:
        """Make a snapshot of the state as applied so far, and then call the core's `snapshot_written` or `snapshot_failed`."""

    def changed(self, status: Status) -> None:
        """Report that this node's status has changed."""


class CoreContext(msgspec.Struct, frozen=True, kw_only=True):
    """Dependencies and parameters of `Core`."""

    me: str
    wal: Wal
    snapshots: Snapshots
    links: Links
    host: Host
    random: Callable[[], float]
    timing: Timing
    compact_entries: int
    """The number of applied entries after which a snapshot is made."""
    keep_entries: int
    """The number of entries that stay in the log after a snapshot, for followers that lag."""
