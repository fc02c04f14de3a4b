"""File format of the log: records in a chain of segments.

A segment starts with a header and record 0, which has the previous segment's number and valid length, the term, the
vote and the commit index. They are synced under a temporary name, and the folder is synced before record 1. Each record
is written only after the previous one is durable. So the following holds, unless the disk has lost confirmed data, in
which case the node must not start:

- Every segment has a valid header and record 0.

- In the newest segment, no valid record follows an invalid one, which is a torn write and was never acknowledged.

- Older segments are valid up to their recorded length.

- The previous segment exists while the newest has only record 0.
"""

import re
import struct
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

import msgspec
import structlog

from ariacluster.domain.errors import StartFailed
from ariacluster_node.raft.store.disk import Data, Disk

log = structlog.get_logger()

MAGIC: Final = b"ARIALOG"
FORMAT: Final = 1
HEADER: Final = struct.Struct("<7sBQQI")
"""The start of a segment file: magic bytes, format number, segment number, a random salt, and a CRC.

Every CRC in the file includes the salt, so that stale disk blocks and payloads can't pass for records.
"""

MARKER: Final = b"\xffREC"
RECORD: Final = struct.Struct("<4sQIII")
"""The header of a record: marker, salt, the record's number within the segment, the length of its body, and a CRC.

The CRC covers the body, all these fields but the marker, and the segment's number.
"""

Entry = tuple[bytes, int, int]
"""A log entry as PySyncObj represents it: command, index and term."""

WHAT_TO_DO: Final = (
    "Check the disk. Restore the latest version of the file; or, if the other nodes are healthy, move this node's data folder "
    "away and start it on another port, as a new node."
)


class State(msgspec.Struct, frozen=True, omit_defaults=True):
    """The persistent Raft state besides the entries: term, vote and commit index."""

    term: int = 0
    vote: str | None = None
    commit: int = 0
    before: tuple[int, int] | None = None
    """Only in record 0 of a segment: the number and the valid length in bytes of the previous segment."""


Change = Entry | int | State
"""One item of a record: an appended entry, the index from which the log was truncated, or a new state."""

_CRC: Final = struct.Struct("<I")
_SEED: Final = struct.Struct("<QQII")
_encoder = msgspec.msgpack.Encoder()
_changes = msgspec.msgpack.Decoder(list[Change])


class Segment(NamedTuple):
    """The decoded content of one log file: its records, and the byte offset at which each starts."""

    number: int
    records: list[list[Change]]
    starts: list[int]

    @property
    def before(self) -> tuple[int, int] | None:
        """Number and valid length of the previous segment; None for the first."""
        return next((change.before for change in self.records[0] if isinstance(change, State)), None)


PARTIAL: Final = ".tmp"
"""Suffix of a segment that is being created. Such a file is never read and may be removed at any time."""

_NAME: Final = re.compile(rf"log-(\d{{12}})(?:{re.escape(PARTIAL)})?")


def name_of(number: int) -> str:
    """Return the file name of the segment with this number."""
    return f"log-{number:012}"


def number_of(name: str) -> int:
    """Return the number in the name of a segment or temporary segment; 0 for other names."""
    match = _NAME.fullmatch(name)
    return int(match[1]) if match else 0


def refuse(what: str) -> NoReturn:
    """Refuse to start the node because its log is damaged: raise `StartFailed` with the sentence `what`, and with advice."""
    raise StartFailed(f"{what} {WHAT_TO_DO}")


def first_bytes(changes: Sequence[Change], number: int, salt: int) -> bytes:
    """Return the beginning of a new segment file: its header, and record 0 with these changes."""
    head = HEADER.pack(MAGIC, FORMAT, number, salt, 0)[: -_CRC.size]
    return head + _CRC.pack(zlib.crc32(head)) + record_bytes(changes, number, salt, 0)


def record_bytes(changes: Sequence[Change], number: int, salt: int, count: int) -> bytearray:
    """Encode the changes as a record of the segment `number`. `count` is the record's position in the segment, from 0."""
    record = bytearray(RECORD.size)
    _encoder.encode_into(changes, record, RECORD.size)
    with memoryview(record)[RECORD.size :] as body:
        RECORD.pack_into(record, 0, MARKER, salt, count, len(body), _crc(body, number, salt, count))
    return record


def read_chain(disk: Disk, names: list[str]) -> list[Segment]:
    """Return the segments in use, oldest first. Raises `StartFailed` if one is damaged."""
    if not names:
        return []
    chain = [_read(disk, names[-1], None)]
    while (before := chain[-1].before) is not None and name_of(before[0]) in names:
        chain.append(_read(disk, name_of(before[0]), before[1]))
    if before is not None and chain[-1] is chain[0] and len(chain[0].records) == 1:
        refuse(
            f"{disk.folder / names[-1]} is damaged behind its first record, or {name_of(before[0])} beside it is gone."
        )
    return chain[::-1]


def _read(disk: Disk, name: str, end: int | None) -> Segment:
    """Decode a segment file up to the byte `end`. Raises `StartFailed` if it is damaged.

    For the newest segment, `end` is None, and a half-written last record is dropped.
    """
    path, number, data = disk.folder / name, number_of(name), disk.read(name)[:end]
    salt = _salt(path, data, number)
    segment, at = Segment(number, [], []), HEADER.size
    while (body := _body(data, at, number, salt, len(segment.records))) is not None:
        try:
            segment.records.append(_changes.decode(body))
        except msgspec.DecodeError:
            refuse(f"{path} has a record at byte {at} that this version of Aria Cluster cannot read.")
        segment.starts.append(at)
        at += RECORD.size + len(body)
    torn = end is None and not _has_later_record(data, at, number, salt, len(segment.records))
    if not segment.records or (at != end and not torn):
        _damaged(path, at)
    if at < len(data):
        log.info("incomplete log tail discarded", file=str(path), at=at, bytes=len(data) - at)
    return segment


def _has_later_record(data: bytes, at: int, number: int, salt: int, count: int) -> bool:
    """Return whether a valid record follows the offset where record `count` should start."""
    later = data.find(MARKER, at)
    while later >= 0 and _body(data, later, number, salt, count + 1, at_least=True) is None:
        later = data.find(MARKER, later + 1)
    return later >= 0


def _damaged(path: Path, at: int) -> NoReturn:
    refuse(f"{path} is damaged at byte {at}, before the end of the log.")


def _salt(path: Path, data: bytes, number: int) -> int:
    """Return the salt of the header. Raises `StartFailed` if it is damaged or has another version."""
    if len(data) < HEADER.size:
        _damaged(path, 0)
    magic, version, its_number, salt, crc = HEADER.unpack_from(data)
    if magic != MAGIC or its_number != number or crc != zlib.crc32(data[: HEADER.size - _CRC.size]):
        _damaged(path, 0)
    if version != FORMAT:
        raise StartFailed(
            f"{path} has format {version}, and this version of Aria Cluster reads format {FORMAT}. "
            "Install a version that reads it."
        )
    return int(salt)


def _body(data: bytes, at: int, number: int, salt: int, count: int, *, at_least: bool = False) -> memoryview | None:
    """Return the body of the record at the offset `at`, or None if no valid record with the number `count` begins there.

    With `at_least`, a record with a higher number is accepted, too.
    """
    if at + RECORD.size > len(data):
        return None
    marker, its_salt, its_count, length, crc = RECORD.unpack_from(data, at)
    fits = its_count >= count if at_least else its_count == count
    if marker != MARKER or its_salt != salt or not fits:
        return None
    body = memoryview(data)[at + RECORD.size : at + RECORD.size + length]
    return body if len(body) == length and _crc(body, number, salt, its_count) == crc else None


def _crc(body: Data, number: int, salt: int, count: int) -> int:
    return zlib.crc32(body, zlib.crc32(_SEED.pack(number, salt, count, len(body))))
