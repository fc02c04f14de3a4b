"""Files that arrive from another node."""

import hashlib
from pathlib import Path

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster_node.storage.incoming_copies import IncomingFolder


async def test_file_is_resumed_after_a_restart_and_named_at_the_end(tmp_path: Path) -> None:
    data = tmp_path / "data"
    await IncomingFolder(data).append(1, b"01xx")
    incoming = IncomingFolder(data)
    assert [await incoming.truncate(1, 9), await incoming.truncate(1, 2), await incoming.truncate(2, 9)] == [4, 2, 0]
    await incoming.append(1, b"23")
    assert await incoming.digest(1, "sha256", 1, 2) == hashlib.sha256(b"12").hexdigest()
    await incoming.finish({1: "album/song", 2: "empty"})
    assert [(data / name).read_bytes() for name in ("album/song", "empty")] == [b"0123", b""]


async def test_name_cannot_escape_the_folder(tmp_path: Path) -> None:
    incoming = IncomingFolder(tmp_path / "data")
    await incoming.append(1, b"x")
    with pytest.raises(InvalidInput):
        await incoming.finish({1: "../outside"})
