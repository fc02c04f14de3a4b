"""Encode proposals and snapshots as msgpack."""

from collections.abc import Iterable, Iterator

import msgspec

from ariacluster.domain.errors import InvalidInput, UnsupportedCommand
from ariacluster.domain.task import Task
from ariacluster_node.state import snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import COMMAND_VERSION, Command, Proposal
from ariacluster_node.state.snapshot import Head, Part, Snapshot, TaskIdentity, TasksPart

LARGE_CHUNK = 4 * 1024 * 1024
"""The size in bytes above which a chunk of a snapshot is split in two.

A chunk's 256 tasks may have long lists of files and failures, and the snapshot format does not allow chunks of 16 MB.
"""

_encoder = msgspec.msgpack.Encoder()
_proposals = msgspec.msgpack.Decoder(Proposal)
_parts = msgspec.msgpack.Decoder(Part)


class _Version(msgspec.Struct, tag="head"):
    """The part of a snapshot's head that every version can read."""

    schema: int


class _RawTasks(msgspec.Struct, tag="tasks"):
    """`TasksPart` with undecoded tasks."""

    rows: list[msgspec.Raw]


_raw_tasks = msgspec.msgpack.Decoder(_RawTasks)
_task = msgspec.msgpack.Decoder(Task)
_identity = msgspec.msgpack.Decoder(TaskIdentity)
_versions = msgspec.msgpack.Decoder(_Version)


def encode_proposal(proposal: Proposal) -> bytes:
    """Encode a proposal: one byte with its command version, which any version can read, then msgpack.

    Raise `InvalidInput` if the result could not be decoded: every node would have to skip it.
    """
    encoded = _encoded(proposal)
    try:
        _proposals.decode(encoded)
    except (msgspec.MsgspecError, ValueError) as error:
        raise InvalidInput("raft.not_encodable") from error
    return bytes([proposal.version]) + encoded


def encoded_size(command: Command) -> int:
    """Return the encoded size of a command in bytes. Raise `InvalidInput` if it cannot be encoded."""
    return len(_encoded(command))


def _encoded(value: Proposal | Command) -> bytes:
    try:
        return _encoder.encode(value)
    except (OverflowError, UnicodeEncodeError) as error:
        # MessagePack can't encode an integer of more than 64 bits, or a string with a lone surrogate.
        raise InvalidInput("raft.not_encodable") from error


def command_version_of(data: bytes) -> int:
    """Return the command version of an encoded proposal."""
    return data[0] if data else 0


def decode_proposal(data: bytes) -> Proposal:
    """Decode a proposal. Raise `UnsupportedCommand` if it needs a newer version, `InvalidInput` if it is malformed."""
    if command_version_of(data) > COMMAND_VERSION:
        raise UnsupportedCommand("raft.old_node")
    try:
        return _proposals.decode(memoryview(data)[1:])
    except (msgspec.MsgspecError, ValueError) as error:
        raise InvalidInput("raft.not_decodable") from error


def encode_snapshot(taken: Snapshot) -> Iterator[bytes]:
    """Yield the encoded chunks of a snapshot, each with at most `ITEMS_PER_PART` items.

    This may run in a thread, because a snapshot is frozen. Raises `ValueError` if a chunk would not decode to the same values;
    the log must then be kept.
    """
    for part in snapshot.parts(taken):
        yield from _chunks(part)


def _chunks(part: Part) -> Iterator[bytes]:
    chunk = _encoder.encode(part)
    if len(chunk) > LARGE_CHUNK and not isinstance(part, Head) and len(part.rows) > 1:
        middle = len(part.rows) // 2
        for rows in (part.rows[:middle], part.rows[middle:]):
            yield from _chunks(msgspec.structs.replace(part, rows=rows))
        return
    if _encoder.encode(_parts.decode(chunk)) != chunk:
        raise ValueError("The snapshot would not be restored correctly.")
    yield chunk


def decode_snapshot(chunks: Iterable[bytes]) -> ClusterState:
    """Restore the state chunk by chunk. Raise `UnknownSchema` or `ValueError` with a sentence for users."""
    return snapshot.restore(_read(chunks))


def _read(chunks: Iterable[bytes]) -> Iterator[Part]:
    for number, chunk in enumerate(chunks):
        if number == 0:
            _check_version(chunk)
        try:
            yield _parts.decode(chunk)
        except (msgspec.MsgspecError, ValueError) as error:
            tasks = _decode_tasks_individually(chunk)
            if tasks is None:
                raise ValueError(f"The snapshot is damaged: chunk {number} cannot be decoded.") from error
            yield tasks


def _decode_tasks_individually(chunk: bytes) -> TasksPart | None:
    """Decode the tasks of an unreadable chunk one by one, and replace each unreadable task by a failed placeholder.

    Returns None if the chunk is not a list of tasks, or if a task has no id. The chunk's checksum was correct, so another
    version or a bug has written it.
    """
    tasks: list[Task] = []
    try:
        for raw in _raw_tasks.decode(chunk).rows:
            try:
                tasks.append(_task.decode(raw))
            except msgspec.MsgspecError, ValueError:
                tasks.append(snapshot.unreadable_task(_identity.decode(raw)))
    except msgspec.MsgspecError, ValueError:
        return None
    return TasksPart(tasks)


def _check_version(chunk: bytes) -> None:
    try:
        schema: object = _versions.decode(chunk).schema
    except msgspec.MsgspecError, ValueError:
        schema = None
    if schema != snapshot.SCHEMA:
        raise snapshot.unknown_schema(schema)
