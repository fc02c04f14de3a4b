"""Interfaces and values of the Raft core. Each interface has a real and a simulated implementation."""

import enum
from collections.abc import Callable, Collection, Sequence
from typing import Any, Protocol

import msgspec

from ariacluster.domain.errors import AriaClusterError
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
    """Result of a request to the core."""

    DONE = "done"
    NOT_TAKEN = "not taken"  # certainly without effect
    FULL = "full"
    DISK_FULL = "disk full"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """This node's Raft status. `ready`: it has applied all that the leader had committed at their first contact."""

    leader: str | None = None
    leads: bool = False
    term: int = 0
    voters: Voters = ()
    changing: bool = False
    """The last change of the voters is not committed yet, as far as this node knows."""
    has_quorum: bool = False
    ready: bool = False
    missing: Voters = ()
    """Voters that this node has no link to."""
    replayed: bool = False
    """It has applied all entries that were committed when it started."""


class FollowerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A follower as the leader sees it: missing entries, and the time of its last response on the core's clock."""

    node: str
    lag: int
    responded: float
    connected: bool


class Links(Protocol):
    """The core's connections to other nodes."""

    def send(self, node: str, message: Message) -> bool: ...
    def flush(self) -> None: ...
    def congested(self, node: str) -> bool: ...
    def want(self, nodes: Collection[str] | None) -> None: ...


class Host(Protocol):
    """Callbacks of the core, called in its thread. They must not raise."""

    def write(self, write: Write) -> None:
        """Run the write, in another thread if it may be slow, and request a tick afterwards."""

    def supports(self, payload: bytes) -> bool:
        """Return whether this node understands a command that another node has forwarded."""

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """Apply committed entries (index and payload). They arrive in order, each once."""

    def settle(self, token: Any, outcome: Outcome, error: AriaClusterError | None) -> None:
        """Report the result of a proposal, voter change or read, after its entry was applied. `error` explains a refusal."""

    def restore(self, meta: SnapshotMeta) -> None:
        """Replace the state with the latest snapshot; `apply` continues from there."""

    def freeze(self, meta: SnapshotMeta) -> None:
        """Make a snapshot of the state after what was applied so far, then call `snapshot_written` or `snapshot_failed`."""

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
    keep_entries: int
