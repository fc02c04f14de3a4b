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
"""A command in the log is one byte for its kind, followed by the proposal."""

BATCH_BYTES = 256 * 1024
"""Size of the commands in one `AppendEntries`. A single command may be larger."""

PIECE_BYTES = 128 * 1024
"""Bytes of a snapshot in one `InstallSnapshot`."""

MAX_NUMBER = 2**62
"""Limit of terms and indexes. No cluster reaches it, and its successor still fits the format on disk."""

MAX_SNAPSHOT_BYTES = 16 * 1024**3
"""A million tasks need less than 1 GiB."""

Index = Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)]
Term = Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)]
Size = Annotated[int, msgspec.Meta(ge=0, le=MAX_SNAPSHOT_BYTES)]
Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e12)]
"""Monotonic time; neither infinite nor NaN."""

Command = Annotated[bytes, msgspec.Meta(min_length=1, max_length=MAX_COMMAND_BYTES)]


class Inconsistent(Exception):
    """An invariant is violated. If a peer's message caused it, the peer is disconnected; otherwise the node stops."""


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Entries after `prev` as command, index and term. Without entries, a heartbeat."""

    term: Term
    prev: Index
    prev_term: Term
    commit: Index
    sent: Seconds
    entries: list[tuple[Command, Index, Term]]


class AppendEntriesReply(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """With `ok`, the log on disk matches the leader's up to `index`; otherwise it may match at `index`.

    A rejection with `index` 0 only means that the request's term is outdated.
    """

    term: Term
    ok: bool
    index: Index
    sent: Seconds


class InstallSnapshot(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A piece of the snapshot that ends with entry `index` of `index_term`. `size`: bytes of the whole snapshot."""

    term: Term
    index: Index
    index_term: Term
    size: Size
    offset: Size
    data: bytes
    sent: Seconds


class InstallSnapshotReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The follower has the first `offset` bytes of that snapshot."""

    term: Term
    index: Index
    offset: Size
    sent: Seconds


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """`pre`: a pre-vote (§9.6). `transfer`: requested by the leader, so stickiness does not apply (§3.10)."""

    term: Term
    last: Index
    last_term: Term
    pre: bool = False
    transfer: bool = False


class RequestVoteReply(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """`term` is the requested one if `granted`, else the voter's own."""

    term: Term
    granted: bool
    pre: bool = False


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The leader of `term` asks the receiver to start an election now (§3.10)."""

    term: Term


class ForwardProposal(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """A command for the leader to append. `request`: the sender's number for it."""

    request: int
    command: Annotated[bytes, msgspec.Meta(max_length=MAX_COMMAND_BYTES)]


class ForwardProposalReply(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """The command was appended at `index` in `term`, or rejected with `index` 0 and `error`."""

    request: int
    index: Index = 0
    term: Term = 0
    error: int = 0


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Request for the index that must be applied before a linearizable read (§6.4)."""

    request: int


class ReadIndexReply(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """`index` is 0 if the sender is not sure that it is the leader."""

    request: int
    index: Index = 0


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
)

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[Message])


def encode(messages: Sequence[Message]) -> bytes:
    return _encoder.encode(messages)


def decode(frame: bytes) -> list[Message]:
    """Decode a frame. Raises `msgspec.DecodeError` (a `ValueError`), also for messages of another version."""
    return _decoder.decode(frame)
