"""The hash that follows a file while it is written."""

import asyncio
import hashlib
from pathlib import Path

import pytest

from ariacluster.domain.error_codes import IO_ERROR, WRONG_CHECKSUM
from ariacluster_node.aria2.running_checksum import STEP_BYTES, RunningChecksum
from ariacluster_node.aria2.status import Entry
from tests.support.waiting import until

RIGHT = b"0123456789" * 100
SIZE, HALF = len(RIGHT), len(RIGHT) // 2
SHA256 = f"sha-256={hashlib.sha256(RIGHT).hexdigest()}"


async def half_hashed(path: Path, checksum: str = SHA256) -> RunningChecksum:
    """Return a hash that has covered the first half of the right file."""
    path.write_bytes(RIGHT[:HALF])
    running = RunningChecksum(checksum, asyncio.Lock(), lambda: None)
    running.follow(path, SIZE, HALF)
    await until(lambda: running.checked == HALF, "the first half is hashed")
    return running


async def error_code_of(running: RunningChecksum, path: Path, size: int = SIZE) -> int:
    """Complete the file, and return the code of its fault; 0 if it has passed."""
    running.follow(path, size, size, is_complete=True)
    await until(lambda: running.has_passed or running.fault, "the file is judged")
    return running.fault.code if running.fault else 0


@pytest.mark.parametrize("checksum", [SHA256, "git-sha-1=" + hashlib.sha1(b"blob 1000\0" + RIGHT).hexdigest()])
@pytest.mark.parametrize(
    ("content", "code"),
    [(RIGHT, 0), (RIGHT[:-1] + b"x", WRONG_CHECKSUM), (RIGHT[:-1], WRONG_CHECKSUM), (RIGHT + b"x", WRONG_CHECKSUM)],
    ids=["right", "other end", "shorter", "longer"],
)
async def test_only_the_right_file_passes(tmp_path: Path, checksum: str, content: bytes, code: int) -> None:
    running = await half_hashed(path := tmp_path / "file", checksum)
    path.write_bytes(content)
    assert await error_code_of(running, path) == code


async def test_hash_starts_again_when_the_download_does(tmp_path: Path) -> None:
    running = await half_hashed(path := tmp_path / "file")
    running.follow(path, SIZE, 0)
    path.write_bytes(b"x" + RIGHT[1:])
    assert await error_code_of(running, path) == WRONG_CHECKSUM


async def test_hash_starts_again_for_another_file(tmp_path: Path) -> None:
    running = await half_hashed(tmp_path / "file")
    (other := tmp_path / "other").write_bytes(b"x" + RIGHT[1:])
    assert await error_code_of(running, other) == WRONG_CHECKSUM


async def test_missing_file_is_an_error_of_the_disk(tmp_path: Path) -> None:
    running = await half_hashed(path := tmp_path / "file")
    path.unlink()
    assert await error_code_of(running, path) == IO_ERROR


async def test_small_file_does_not_wait_for_a_large_one(tmp_path: Path) -> None:
    turn, size = asyncio.Lock(), 1000 * STEP_BYTES
    large, small = (RunningChecksum(SHA256, turn, lambda: None) for _ in range(2))
    with (tmp_path / "large").open("wb") as file:
        file.truncate(size)
    (tmp_path / "small").write_bytes(RIGHT)
    large.follow(tmp_path / "large", size, size, is_complete=True)
    assert await error_code_of(small, tmp_path / "small") == 0
    assert 0 < large.checked < size
    large.close()


@pytest.mark.parametrize(
    ("bitfield", "length"), [("", 0), ("7f", 0), ("bf", 10), ("f0ff", 40), ("ffe1", 110), ("ffff", 155)]
)
def test_length_without_gap_ends_at_the_first_missing_piece(bitfield: str, length: int) -> None:
    entry = Entry(gid="", status="active", total_length=155, piece_length=10, bitfield=bitfield)
    assert entry.length_without_gap == length
