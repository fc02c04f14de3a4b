"""Snapshot files. They are written atomically, and sent and received in pieces.

A file has a header with the metadata, chunks, and an end mark with their count. Each CRC continues the previous one,
which detects damaged and misplaced chunks, and chunks of another node's snapshot.

The name contains the index, and the highest wins, so a local snapshot can't replace a newer one from the leader. A
snapshot must be durable before the log is truncated, and older ones are removed last. After a crash at any point, the
log therefore matches a snapshot; the next start syncs the folder and removes leftovers.
"""

import re
import struct
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
import structlog

from ariacluster.domain.errors import StartFailed
from ariacluster.host.files import is_in_use
from ariacluster_node.raft.log_comparison import Mark
from ariacluster_node.raft.store.disk import Disk, DiskFailed, DiskFull, File, Reader
from ariacluster_node.raft.store.wal_format import WHAT_TO_DO
from ariacluster_node.system.disk_reserve import is_disk_full

log = structlog.get_logger()

STEP_BYTES = 1024 * 1024
"""Bytes of a snapshot that are collected for one write. A single chunk may be larger."""

SYNC_BYTES = 4 * 1024 * 1024
"""Bytes of a snapshot after which it is synced, so that one large sync at the end does not stall the log."""

MAX_CHUNK_BYTES = 16 * 1024 * 1024
"""Largest size of a snapshot's chunk. A chunk is read into memory, so a damaged length field must not be trusted."""

MAGIC: Final = b"ARIASNP"
FORMAT: Final = 1
HEADER: Final = struct.Struct("<7sBI")
"""The start of a snapshot file: magic bytes, format number, and the length of the `SnapshotMeta`.

The `SnapshotMeta` in MessagePack follows, and then a CRC of everything before it.
"""

CHUNK: Final = struct.Struct("<II")
"""The header of a chunk in a snapshot file: its length and CRC.

A length of 0 marks the end of the file. It is followed by the number of chunks and a last CRC.
"""

_LENGTH: Final = struct.Struct("<I")
_CRC: Final = struct.Struct("<I")
_MAX_META_BYTES: Final = 64 * 1024
_NAME: Final = re.compile(r"snapshot-(\d{12})")
_LEFTOVER: Final = re.compile(r"snapshot.*\.(tmp|part)")
_PART: Final = "snapshot.part"


class SnapshotMeta(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Says where in the log a snapshot was taken: the index and term of its last entry, and the voters at that point."""

    index: int
    term: int
    voters: tuple[str, ...]
    config_index: int
    """The index of the log entry that has set these voters."""
    first_commands: tuple[Mark, ...] = ()
    """The first command of each of the latest terms, for `log_comparison`. Version 0.1.0 has not stored them."""


class Snapshots:
    """The snapshot files of a node. Only one thread may use this, except for `write`, which touches just its own file."""

    def __init__(self, disk: Disk) -> None:
        """Verify the existing snapshot. Raises `StartFailed` if it is damaged or unreadable."""
        self.latest: SnapshotMeta | None = None
        self.size = 0
        """Size of the latest snapshot in bytes."""
        self._disk = disk
        self._incoming: _Incoming | None = None
        try:
            names = disk.names()
            snapshot_names = [name for name in names if _NAME.fullmatch(name)]
            if snapshot_names:
                self.latest = self._verify(snapshot_names[-1])
                self.size = disk.size(snapshot_names[-1])
            disk.sync_folder()  # Make the newest snapshot's name durable before the older snapshots are deleted.
            for name in (*snapshot_names[:-1], *filter(_LEFTOVER.fullmatch, names)):
                disk.remove(name)
        except OSError as error:
            raise StartFailed(
                f"The snapshot in {disk.folder} cannot be opened: {error.strerror or error}. Free or replace the disk, or "
                "let this user read and write that folder; then start the node again."
            ) from error
        except _Damaged as error:
            raise StartFailed(f"{error} {WHAT_TO_DO}") from error

    # Writing.

    def write(self, meta: SnapshotMeta, chunks: Iterable[bytes]) -> Iterator[None]:
        """Write a snapshot in steps. It is durable when the iterator ends; call `adopt` then.

        Raises `OSError`, errors of `chunks`, `ValueError` for an oversized chunk, and an error if the file can't be
        read back. Nothing has changed in these cases.
        """
        name = _name(meta.index)
        partial = name + ".tmp"
        file = self._disk.create(partial)
        try:
            unsynced = 0
            for piece in _encoded(meta, chunks):
                file.write(piece)
                unsynced += len(piece)
                if unsynced >= SYNC_BYTES:
                    file.sync()
                    unsynced = 0
                yield
            file.sync()
            yield
            self._verify(partial)  # Read the file back, because the log entries that it replaces are deleted next.
            self._rename(partial, name)
            self._disk.sync_folder()
        except Exception:
            with suppress(OSError):
                self._disk.remove(partial)
            raise
        finally:
            file.close()

    def adopt(self, meta: SnapshotMeta) -> None:
        """Make a written or received snapshot the latest, unless there is a newer one. Remove older ones."""
        if self.latest is None or meta.index >= self.latest.index:
            try:
                self.size = self._disk.size(_name(meta.index))
            except OSError as error:
                raise self._failed("read", error) from error
            self.latest = meta
        for name in self._disk.names():
            match = _NAME.fullmatch(name)
            if match and int(match[1]) < self.latest.index:
                try:
                    self._disk.remove(name)
                except OSError as error:
                    log.warning("old snapshot not removed", file=name, error=repr(error))

    # Reading and sending.

    def chunks(self) -> Iterator[bytes]:
        """Return the verified chunks of the latest snapshot. Another thread may read them. Raises `DiskFailed`."""
        outgoing = self.outgoing()
        return self._read(outgoing, str(self._disk.folder / _name(outgoing.meta.index)))

    def _read(self, outgoing: Outgoing, path: str) -> Iterator[bytes]:
        try:
            _, at, crc = _meta(outgoing.reader, path)
            yield from _chunks(outgoing.reader, path, at, crc)
        except OSError as error:
            raise self._failed("read", error) from error
        except _Damaged as error:
            raise DiskFailed(f"{error} {WHAT_TO_DO}") from error
        finally:
            outgoing.close()

    def outgoing(self) -> Outgoing:
        """Open the latest snapshot for sending. It stays readable when a newer one replaces it. Raises `DiskFailed`."""
        assert self.latest is not None, "there is no snapshot"
        try:
            return Outgoing(self.latest, self._disk.open_read(_name(self.latest.index)))
        except OSError as error:
            raise self._failed("read", error) from error

    # Receiving.

    def receive(self, meta_index: int, meta_term: int, size: int, offset: int, data: bytes) -> int:
        """Store a piece of the leader's snapshot, and return the bytes received so far; 0 tells the leader to start again.

        Pieces out of order or beyond `size` are ignored. The first piece of another snapshot discards the current one. Raises
        `DiskFailed`.
        """
        identity = _Identity(meta_index, meta_term, size)
        try:
            if self._incoming is None or self._incoming.identity != identity:
                if offset:
                    return 0
                self._forget()
                self._incoming = _Incoming(identity, self._disk.create(_PART))
            incoming = self._incoming
            if offset == incoming.held and offset + len(data) <= size:
                incoming.take(data)
            return incoming.held
        except OSError as error:
            raise self._not_received(error) from error

    def received(self) -> SnapshotMeta | None:
        """Verify the snapshot that `receive` has collected, make it durable, and return its metadata.

        The caller must then call `adopt` and reset the log. Returns None if the snapshot is incomplete, or damaged and
        therefore discarded. Raises `DiskFailed`.
        """
        incoming = self._incoming
        if incoming is None or incoming.held < incoming.identity.size:
            return None
        try:
            incoming.file.sync()
            try:
                meta = self._verify(_PART)
            except _Damaged as error:
                log.warning("received snapshot damaged", error=str(error))
                meta = None
            if meta is None or (meta.index, meta.term) != (incoming.identity.last_index, incoming.identity.last_term):
                self._forget()
                return None
            self._incoming = None
            incoming.file.close()
            self._rename(_PART, _name(meta.index))
            self._disk.sync_folder()
        except OSError as error:
            raise self._not_received(error) from error
        except StartFailed as error:  # The leader runs a newer version, whose format this node can't read.
            raise NewerFormat(error.detail) from error
        return meta

    def _rename(self, partial: str, name: str) -> None:
        try:
            self._disk.rename(partial, name)
        except OSError as error:
            # Windows can't replace a snapshot that is being sent or restored. That one has the same index, so it will do.
            if not (is_in_use(error) and name in self._disk.names()):
                raise
            self._disk.remove(partial)

    def _not_received(self, error: OSError) -> DiskFailed:
        if not is_disk_full(error):
            return self._failed("written", error)
        with suppress(OSError):
            self._forget()
        return DiskFull(f"A snapshot in {self._disk.folder} could not be written: {error.strerror}.")

    def _forget(self) -> None:
        if self._incoming is not None:
            self._incoming.file.close()
            self._incoming = None
            self._disk.remove(_PART)

    def _verify(self, name: str) -> SnapshotMeta:
        path = str(self._disk.folder / name)
        reader = self._disk.open_read(name)
        try:
            meta, at, crc = _meta(reader, path)
            for _ in _chunks(reader, path, at, crc):
                pass
        finally:
            reader.close()
        return meta

    def _failed(self, what: str, error: OSError) -> DiskFailed:
        return DiskFailed(
            f"A snapshot in {self._disk.folder} could not be {what}: {error.strerror or error}. The node stops. Free or "
            "replace the disk, then start it again."
        )


class Outgoing:
    """An open snapshot file that is being sent or restored. It stays readable when a newer snapshot replaces it."""

    def __init__(self, meta: SnapshotMeta, reader: Reader) -> None:
        self.meta = meta
        self.size = reader.size
        self.reader = reader

    def read(self, offset: int, n: int) -> bytes:
        """Read `n` bytes, or fewer at the end of the file. Raises `OSError`."""
        return self.reader.pread(offset, n)

    def close(self) -> None:
        """Close the file. Idempotent."""
        self.reader.close()


class NewerFormat(DiskFailed):
    """The leader's snapshot has a format that this version can't read."""


class _Identity(NamedTuple):
    """The values that tell one snapshot of the leader from another: index and term of its last entry, and its bytes."""

    last_index: int
    last_term: int
    size: int


class _Incoming:
    """A snapshot that is being received from the leader, in a temporary file."""

    def __init__(self, identity: _Identity, file: File) -> None:
        self.identity = identity
        self.file = file
        self.held = 0
        """The number of bytes that have been received so far."""
        self._unsynced = 0

    def take(self, data: bytes) -> None:
        self.file.write(data)
        self.held += len(data)
        self._unsynced += len(data)
        if self._unsynced >= SYNC_BYTES:
            self.file.sync()
            self._unsynced = 0


# File format.


class _Damaged(Exception):
    """A damaged snapshot. The message names the file and the offset."""


def _name(index: int) -> str:
    return f"snapshot-{index:012}"


def _encoded(meta: SnapshotMeta, chunks: Iterable[bytes]) -> Iterator[bytearray]:
    """Yield the content of a snapshot file in pieces of about `STEP_BYTES`."""
    encoded = msgspec.msgpack.encode(meta)
    piece = bytearray(HEADER.pack(MAGIC, FORMAT, len(encoded)) + encoded)
    crc, count = zlib.crc32(piece), 0
    piece += _CRC.pack(crc)
    for chunk in chunks:
        if len(chunk) > MAX_CHUNK_BYTES:
            raise ValueError(f"a chunk of {len(chunk)} bytes is larger than {MAX_CHUNK_BYTES}")
        if chunk:
            crc = _chunk_crc(chunk, crc)
            count += 1
            piece += CHUNK.pack(len(chunk), crc)
            piece += chunk
        if len(piece) >= STEP_BYTES:
            yield piece
            piece = bytearray()
    end = _LENGTH.pack(0) + _LENGTH.pack(count)
    piece += end + _CRC.pack(zlib.crc32(end, crc))
    yield piece


def _chunk_crc(chunk: bytes, crc: int) -> int:
    return zlib.crc32(chunk, zlib.crc32(_LENGTH.pack(len(chunk)), crc))


def _meta(reader: Reader, path: str) -> tuple[SnapshotMeta, int, int]:
    """Read the header of a snapshot file. Return the metadata, the offset of the first chunk, and the CRC up to there.

    Raises `StartFailed` for another version of the format, and `_Damaged` if the header is damaged.
    """
    head = reader.pread(0, HEADER.size)
    if len(head) == HEADER.size and head.startswith(MAGIC):
        _, version, length = HEADER.unpack(head)
        if length <= _MAX_META_BYTES:
            encoded = reader.pread(HEADER.size, length + _CRC.size)
            crc = zlib.crc32(encoded[:length], zlib.crc32(head))
            if encoded[length:] == _CRC.pack(crc):
                if version != FORMAT:
                    raise StartFailed(
                        f"{path} has format {version}, and this version of Aria Cluster reads format {FORMAT}. "
                        "Install a version that reads it."
                    )
                with suppress(msgspec.DecodeError):
                    meta = msgspec.msgpack.decode(encoded[:length], type=SnapshotMeta)
                    return meta, HEADER.size + len(encoded), crc
    raise _Damaged(f"{path} is damaged at byte 0.")


def _chunks(reader: Reader, path: str, at: int, crc: int) -> Iterator[bytes]:
    """Yield the chunks from the offset `at` on, and check each CRC, which continues `crc`. Raises `_Damaged`."""
    count = 0
    while len(head := reader.pread(at, CHUNK.size)) == CHUNK.size:
        length, chunk_crc = CHUNK.unpack(head)
        if length == 0:
            end = head + _CRC.pack(zlib.crc32(head, crc))
            # One byte more is read, to check that the file ends here.
            if chunk_crc == count and reader.pread(at, len(end) + 1) == end:
                return
            break
        if length > MAX_CHUNK_BYTES:
            break
        chunk = reader.pread(at + CHUNK.size, length)
        crc = _chunk_crc(chunk, crc)
        if len(chunk) != length or crc != chunk_crc:
            break
        yield chunk
        count += 1
        at += CHUNK.size + length
    raise _Damaged(f"{path} is damaged at byte {at}.")
