"""Compare files in the download folder with the pieces of a torrent (BEP 3).

The node does this itself, because aria2 would overwrite the bytes that differ. The files are only ever opened for reading.
"""

import hashlib
import os
from bisect import bisect_right
from collections.abc import Collection, Generator, Sequence
from contextlib import ExitStack
from itertools import accumulate
from pathlib import Path

from ariacluster.domain.errors import Conflict
from ariacluster.domain.torrent import SHA1_BYTES, Torrent
from ariacluster.host.files import fstat, read_at
from ariacluster_node.storage.safe_paths import fingerprint_of, open_regular
from ariacluster_node.system.check_meter import count_checked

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


def compare_pieces(
    torrent: Torrent, root: Path, paths: Sequence[str], selected: Collection[int]
) -> Generator[int, None, None]:
    """Check every piece that has bytes of the `selected` files (by number, from 1). Blocking.

    `paths` has the path below `root` of each file of the torrent. After each read, its length is yielded, so that the
    caller can stop. Raises `Conflict` at the first piece that differs, or that reaches into a missing file.
    """
    offsets = list(accumulate((file.length for file in torrent.files), initial=0))
    with ExitStack() as open_file:
        open_index, descriptor = None, -1
        for piece in _pieces_of(selected, offsets, torrent.piece_length):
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


def _pieces_of(numbers: Collection[int], offsets: Sequence[int], piece_length: int) -> list[int]:
    """Return the sorted indices of the pieces that have bytes of these files."""
    pieces: set[int] = set()
    for number in numbers:
        start, stop = offsets[number - 1], offsets[number]
        if start < stop:
            pieces.update(range(start // piece_length, (stop - 1) // piece_length + 1))
    return sorted(pieces)


def _open(root: Path, path: str, error_if_missing: str) -> int:
    try:
        return open_regular(root, path)
    except FileNotFoundError:
        raise Conflict(error_if_missing, path=path) from None
