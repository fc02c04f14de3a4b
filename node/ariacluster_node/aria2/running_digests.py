"""Compute the digests of a file's blocks while it arrives, so that it needn't be read again before it can be published.

As in `running_checksum`, this relies on aria2 never writing a finished piece again within one job.
"""

import asyncio
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import batched
from pathlib import Path

from ariacluster_node.aria2.status import Entry
from ariacluster_node.storage.interface import BLOCK_BYTES
from ariacluster_node.storage.transfer import BLOCKS_PER_STEP, block_digests


class RunningDigests:
    """Hashes the finished blocks of one file in a job's `folder` in the background, in any order.

    `turn` is the lock that all downloads share, so that hashing never takes more than one thread.
    """

    def __init__(self, folder: Path, turn: asyncio.Lock) -> None:
        self._folder, self._turn = folder, turn
        self._path = ""
        self._by_block: dict[int, bytes] = {}
        self._hashing: asyncio.Task[None] | None = None

    def follow(self, path: str, entry: Entry) -> None:
        """Start to hash the blocks that aria2 has finished, unless earlier ones are still being hashed."""
        if self._hashing and not self._hashing.done():
            return
        if path != self._path:
            self._path, self._by_block = path, {}
        if blocks := [block for block in finished_blocks(entry) if block not in self._by_block]:
            self._hashing = asyncio.create_task(self._hash(blocks))

    def digests_of(self, paths: Sequence[str]) -> dict[int, bytes]:
        """Return the digests so far by the numbers of their blocks; none unless `paths` has just the followed file."""
        return self._by_block if list(paths) == [self._path] else {}

    def close(self) -> None:
        """Stop hashing."""
        if self._hashing:
            self._hashing.cancel()

    async def _hash(self, blocks: list[int]) -> None:
        with suppress(OSError):  # Publishing hashes what is left, and reports a file that can't be read.
            for step in batched(blocks, BLOCKS_PER_STEP, strict=False):
                async with self._turn:
                    self._by_block |= await asyncio.to_thread(_read_digests, self._folder / self._path, step)


def _read_digests(path: Path, blocks: Sequence[int]) -> dict[int, bytes]:
    """Return the digests of these blocks, except where the file ends before a block does. Blocking."""
    with path.open("rb", buffering=0) as file:
        size = os.fstat(file.fileno()).st_size
        present = (block for block in blocks if (block + 1) * BLOCK_BYTES <= size)
        return {block: block_digests(file.fileno(), size, block, 1) for block in present}


def finished_blocks(entry: Entry) -> Iterator[int]:
    """Yield the numbers of the full blocks that have only finished pieces."""
    bits = format(int(entry.bitfield or "0", 16), f"0{4 * len(entry.bitfield)}b")
    for run in re.finditer("1+", bits):
        start, stop = run.start() * entry.piece_length, min(run.end() * entry.piece_length, entry.total_length)
        yield from range(-(-start // BLOCK_BYTES), stop // BLOCK_BYTES)
