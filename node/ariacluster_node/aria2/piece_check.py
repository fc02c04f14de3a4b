"""Compare files in the download folder with the pieces of a torrent (BEP 3).

The node does this itself, because aria2 would overwrite the bytes that differ. The files are only ever opened for reading.
"""

import asyncio
import hashlib
import os
from bisect import bisect_right
from collections.abc import Collection, Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import accumulate, islice, pairwise
from pathlib import Path

from ariacluster.domain.documents.torrent import SHA1_BYTES, Torrent
from ariacluster.domain.errors import Conflict
from ariacluster.host.files import fstat, read_at
from ariacluster_node.storage.checked_files import read_in_thread
from ariacluster_node.storage.safe_paths import fingerprint_of, open_regular
from ariacluster_node.system.check_meter import checking, count_checked

READS_PER_STEP = 64
"""The reads of one call in a thread. Between such calls, a check of pieces can be cancelled, and others get their turn."""

READ_BYTES = 1 << 20
"""The most bytes that are read at a time, because a piece may have 2 GB."""


def fingerprint_if_sized(root: Path, path: str, size: int) -> str:
    """Return the fingerprint of the file `path` below `root`. Raises `Conflict` unless it has `size` bytes. Blocking."""
    descriptor = _open(root, path, "existing.missing")
    try:
        status = fstat(descriptor)
    finally:
        os.close(descriptor)
    if status.st_size != size:
        raise Conflict("existing.size", path=path, found=status.st_size, wanted=size)
    return fingerprint_of(status)


async def check_pieces(
    torrent: Torrent, root: Path, paths: Sequence[str], pieces: Collection[int], turn: asyncio.Lock
) -> None:
    """Compare the files with these `pieces` (numbered from 0). `paths` has the path below `root` of each file of the torrent.

    Checks with the same `turn` don't read at the same time, because a hard disk is much slower if it jumps between files.
    Raises `Conflict` at the first piece that differs or reaches into a missing file, and `Unavailable`.
    """
    with checking(), closing(_compare(torrent, root, paths, pieces)) as reads:
        has_more = True
        while has_more:
            async with turn:
                has_more = bool(await read_in_thread(sum, islice(reads, READS_PER_STEP)))


def _compare(torrent: Torrent, root: Path, paths: Sequence[str], pieces: Collection[int]) -> Generator[int]:
    """Do the work of `check_pieces`, and yield the length of each read, so that the caller can stop. Blocking."""
    offsets = list(accumulate((file.length for file in torrent.files), initial=0))
    with ExitStack() as open_file:
        open_index, descriptor = None, -1
        for piece in sorted(pieces):
            position = piece * torrent.piece_length
            end = min(position + torrent.piece_length, offsets[-1])
            digest = hashlib.sha1(usedforsecurity=False)
            read_paths: dict[str, None] = {}
            while position < end:
                index = bisect_right(offsets, position) - 1
                length = min(end, offsets[index + 1], position + READ_BYTES) - position
                if torrent.files[index].padding:
                    digest.update(bytes(length))
                else:
                    if index != open_index:
                        open_file.close()
                        # The caller has found the selected files, so a missing one is not selected.
                        open_index, descriptor = index, _open(root, paths[index], "existing.neighbor_missing")
                        open_file.callback(os.close, descriptor)
                    digest.update(read_at(descriptor, length, position - offsets[index]))
                    read_paths[paths[index]] = None
                    count_checked(length)
                position += length
                yield length
            if digest.digest() != torrent.pieces[piece * SHA1_BYTES : (piece + 1) * SHA1_BYTES]:
                code = "existing.differs" if len(read_paths) == 1 else "existing.differs_or_next"
                raise Conflict(code, path=next(iter(read_paths)))


def pieces_of(torrent: Torrent, numbers: Collection[int]) -> set[int]:
    """Return the pieces that have bytes of the files with these numbers (from 1)."""
    return set().union(*(pieces for number, pieces in pieces_by_file(torrent) if number in numbers))


def pieces_by_file(torrent: Torrent) -> Iterator[tuple[int, range]]:
    """Yield the number of each file with the pieces that have bytes of it."""
    offsets = accumulate((file.length for file in torrent.files), initial=0)
    for number, (start, stop) in enumerate(pairwise(offsets), 1):
        last = (stop - 1) // torrent.piece_length
        yield number, range(start // torrent.piece_length, last + 1) if start < stop else range(0)


def _open(root: Path, path: str, error_if_missing: str) -> int:
    try:
        return open_regular(root, path)
    except FileNotFoundError:
        raise Conflict(error_if_missing, path=path) from None
