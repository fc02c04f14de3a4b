"""Messages between members. A frame contains several; an invalid frame closes the connection.

Names follow figure 2 of the Raft paper and Ongaro's dissertation (§3.10 transfer, §6.4 reads, §9.6 pre-vote). `sent` is
the sender's monotonic time, which the reply echoes.
"""

from collections.abc import Sequence
from typing import Annotated

import msgspec

from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES

MAX_FRAME_BYTES = 1024 * 1024
"""Limit of an encoded frame, far above the leader's batches."""

MAX_COMMAND_BYTES = MAX_PROPOSAL_BYTES + 1
"""Largest size of a command in the log: one byte for its kind, followed by the proposal."""

BATCH_BYTES = 256 * 1024
"""Limit for the bytes of all commands in one `AppendEntries`. A message always has room for one command."""

PIECE_BYTES = 128 * 1024
"""Bytes of a snapshot in one `InstallSnapshot`."""

MAX_NUMBER = 2**62
"""Limit of terms and indexes. No cluster reaches it, and its successor still fits the format on disk."""

MAX_SNAPSHOT_BYTES = 16 * 1024**3
"""Largest snapshot that a node accepts from the leader. A million tasks need less than 1 GiB."""

Index = Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)]
Term = Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)]
Size = Annotated[int, msgspec.Meta(ge=0, le=MAX_SNAPSHOT_BYTES)]
Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e12)]
"""A time on the sender's monotonic clock. The bounds exclude infinity and NaN."""

Command = Annotated[bytes, msgspec.Meta(min_length=1, max_length=MAX_COMMAND_BYTES)]


class Inconsistent(Exception):
    """An invariant of Raft is violated. If a peer's message caused it, the peer is disconnected; otherwise the node stops."""


class Diverged(Inconsistent):
    """The leader has sent another entry for an index that is committed here."""


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The leader's request to append entries after the entry with index `prev`. Without entries, it is a heartbeat."""

    term: Term
    prev: Index
    prev_term: Term
    commit: Index
    sent: Seconds
    entries: list[tuple[Command, Index, Term]]
    """The entries, each as command, index and term."""


class AppendEntriesReply(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag=2):
    """A follower's answer to `AppendEntries`, or to the last piece of a snapshot."""

    term: Term
    ok: bool
    index: Index
    """With `ok`: the index up to which the follower's disk matches the leader's log. Otherwise: an index where it may match.

    A rejection with index 0 only means that the request's term is outdated.
    """
    sent: Seconds
    is_out_of_files: bool = False
    """Whether the follower can't open any more files. It may have no other way to say so. Version 0.1.0 ignores this."""


class InstallSnapshot(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A piece of the leader's snapshot, for a follower that lacks entries which the leader's log no longer has."""

    term: Term
    index: Index
    """The index of the last entry in the snapshot. `index_term` is the term of that entry."""
    index_term: Term
    size: Size
    """The size of the whole snapshot in bytes."""
    offset: Size
    data: bytes
    sent: Seconds


class InstallSnapshotReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A follower's report that it has the first `offset` bytes of the snapshot that ends at entry `index`."""

    term: Term
    index: Index
    offset: Size
    sent: Seconds


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A candidate's request for a vote in `term`. `last` and `last_term` describe the last entry of its log."""

    term: Term
    last: Index
    last_term: Term
    pre: bool = False
    """Whether this is a pre-vote (§9.6), which only asks whether the receiver would vote, and changes no term."""
    transfer: bool = False
    """Whether the leader has asked for this election (§3.10). The receiver then votes although it has a leader."""


class RequestVoteReply(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """The answer to `RequestVote`. `term` is the requested term if the vote is `granted`, else the voter's own term."""

    term: Term
    granted: bool
    pre: bool = False


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The leader of `term` asks the receiver to start an election now (§3.10)."""

    term: Term


class ForwardProposal(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """A command that a follower asks the leader to append to the log."""

    request: int
    """The sender's number for this request, which the reply repeats."""
    command: Annotated[bytes, msgspec.Meta(max_length=MAX_COMMAND_BYTES)]


class ForwardProposalReply(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """The leader's answer to `ForwardProposal`: the command's `index` and `term` in the log, or index 0 and an `error`."""

    request: int
    index: Index = 0
    term: Term = 0
    error: int = 0


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Request for the index that must be applied before a linearizable read (§6.4)."""

    request: int


class ReadIndexReply(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """The answer to `ReadIndexRequest`: the commit index, or 0 if the sender is not sure that it is the leader."""

    request: int
    index: Index = 0


class LogsDiffer(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """The answer to a hello whose summary contradicts the sender's log. Version 0.1.0 sends no summary."""


Message = (
    AppendEntries
    | AppendEntriesReply
    | InstallSnapshot
    | InstallSnapshotReply
    | RequestVote
    | RequestVoteReply
    | TimeoutNow
    | ForwardProposal
    | ForwardProposalReply
    | ReadIndexRequest
    | ReadIndexReply
    | LogsDiffer
)

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[Message])


def encode(messages: Sequence[Message]) -> bytes:
    """Return the messages as the content of one frame: a list in MessagePack."""
    return _encoder.encode(messages)


def decode(frame: bytes) -> list[Message]:
    """Decode a frame. Raises `msgspec.DecodeError` (a `ValueError`), also for messages of another version."""
    return _decoder.decode(frame)
