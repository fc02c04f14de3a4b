"""The digests that follow a file while it is written."""

import asyncio
import random

import pytest

from ariacluster_node.aria2.running_digests import RunningDigests, finished_blocks
from ariacluster_node.aria2.status import Entry
from ariacluster_node.storage.interface import BLOCK_BYTES, digest_of
from ariacluster_node.storage.transfer import hash_in_steps
from tests.support.waiting import until

MIB = 1 << 20


def entry(bitfield, piece_length, total_length):
    return Entry(gid="1", status="active", bitfield=bitfield, piece_length=piece_length, total_length=total_length)


@pytest.mark.parametrize(
    ("bitfield", "piece_mib", "total_mib", "expected"),
    [
        ("", 0, 0, []),
        ("f0f", 1, 12, [0, 2]),
        ("0f", 1, 8, [1]),
        ("7fe", 1, 12, [1]),
        ("fc", 1, 6, [0]),
        ("4", 8, 32, [2, 3]),
        ("c", 8, 14, [0, 1, 2]),
        ("b", 3, 12, [2]),
    ],
)
def test_block_is_finished_once_all_its_pieces_are(bitfield, piece_mib, total_mib, expected):
    assert list(finished_blocks(entry(bitfield, piece_mib * MIB, total_mib * MIB))) == expected


async def test_publishing_reads_only_the_blocks_that_were_not_followed(tmp_path):
    blocks = [random.randbytes(BLOCK_BYTES), random.randbytes(BLOCK_BYTES), b"end"]
    size = sum(map(len, blocks))
    (tmp_path / "file").write_bytes(bytes(BLOCK_BYTES) + blocks[1])
    running = RunningDigests(tmp_path, asyncio.Lock())
    running.follow("file", entry("0f0", MIB, size))
    await until(lambda: running.digests_of(["file"]), "the second block is hashed")
    assert running.digests_of(["other"]) == running.digests_of(["file", "other"]) == {}

    (tmp_path / "file").write_bytes(blocks[0] + bytes(BLOCK_BYTES) + blocks[2])
    digests = b"".join(hash_in_steps(tmp_path / "file", size, running.digests_of(["file"])))
    assert digests == b"".join(map(digest_of, blocks))
