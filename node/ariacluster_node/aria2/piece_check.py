"""Compare files with the pieces of their torrent. The node does that itself, because aria2 repairs the files that it checks."""

import hashlib
from bisect import bisect_right
from collections.abc import Collection, Container, Iterator, Mapping
from itertools import accumulate, chain
from pathlib import Path

from ariacluster.domain.torrent import SHA1_BYTES, Bencode, Torrent, read_torrent
from ariacluster_node.storage.checked_files import read_in_thread

_STEP_BYTES = 16 << 20
"""The bytes that one call in a thread compares, or else one piece. A check can only be cancelled between such calls."""

_READ_BYTES = 1 << 20


def whole_pieces(torrent: Torrent, present: Container[int]) -> Iterator[range]:
    """Yield the numbers of the pieces that lie wholly in padding or in the files whose numbers are `present`."""
    first, end = 0, 0
    for number, file in enumerate(torrent.files, 1):
        start, end = end, end + file.length
        if file.length and not (file.padding or number in present):
            yield range(first, start // torrent.piece_length)
            first = -(-end // torrent.piece_length)
    yield range(first, -(-end // torrent.piece_length))


async def check_pieces(data: bytes, paths: Mapping[int, Path], numbers: Collection[int]) -> set[int] | None:
    """Compare the files with these `numbers` with the torrent `data`. `paths` has all files that are there, by number.

    Return None if a piece differs. Otherwise return the files of which every byte was compared, which leaves out those that
    share a piece with an absent file. Raises `Unavailable` if a file can't be read.
    """
    pieces = await read_in_thread(_Pieces, data, paths)
    wanted = await read_in_thread(lambda: sorted(pieces.whole.intersection(chain(*map(pieces.of_file, numbers)))))
    step = max(1, _STEP_BYTES // pieces.length)
    for start in range(0, len(wanted), step):
        if not await read_in_thread(all, map(pieces.matches, wanted[start : start + step])):
            return None
    return {number for number in numbers if pieces.whole.issuperset(pieces.of_file(number))}


class _Pieces:
    """The pieces of a torrent over the files at `paths`. All methods block."""

    def __init__(self, data: bytes, paths: Mapping[int, Path]) -> None:
        torrent = read_torrent(data)
        self.length = torrent.piece_length
        self.whole = set(chain.from_iterable(whole_pieces(torrent, paths)))
        self._paths = paths
        self._offsets = list(accumulate((file.length for file in torrent.files), initial=0))
        self._hashes: bytes = Bencode(data).read()[b"info"][b"pieces"]

    def of_file(self, number: int) -> range:
        """Return the numbers of the pieces that have bytes of a file."""
        start, end = self._offsets[number - 1 : number + 1]
        return range(start // self.length, -(-end // self.length)) if start < end else range(0)

    def matches(self, piece: int) -> bool:
        """Return whether a whole piece has its hash."""
        hashed = hashlib.sha1(usedforsecurity=False)
        at, end = piece * self.length, min((piece + 1) * self.length, self._offsets[-1])
        while at < end:
            number = bisect_right(self._offsets, at)
            size = min(end - at, self._offsets[number] - at, _READ_BYTES)
            hashed.update(self._read(number, at - self._offsets[number - 1], size))
            at += size
        return hashed.digest() == self._hashes[piece * SHA1_BYTES : (piece + 1) * SHA1_BYTES]

    def _read(self, number: int, offset: int, size: int) -> bytes:
        if number not in self._paths:
            return bytes(size)  # In a whole piece, only padding has no file.
        with self._paths[number].open("rb") as file:
            file.seek(offset)
            return file.read(size)
