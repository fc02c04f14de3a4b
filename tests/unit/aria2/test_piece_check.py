"""Files on the disk are compared with the pieces of a torrent."""

import asyncio
import os
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path

import pytest

from ariacluster.domain.documents.torrent import Torrent, read_torrent
from ariacluster.domain.errors import Conflict, NotFound
from ariacluster.messages import split
from ariacluster_node.aria2.document_file import file_of
from ariacluster_node.aria2.piece_check import check_pieces, fingerprint_if_sized, pieces_of
from ariacluster_node.aria2.seeding_layout import check_view
from tests.support.servers import torrent as torrents

PIECE = 1 << 14
SIZES = {"a": PIECE + 100, "b": 3 * PIECE - 100, "c": 0, "d": 2 * PIECE + 1}
"""`a` and `b` share a piece, and `d` begins with a piece of its own."""


def written(root: Path, make: Callable[..., torrents.Torrent] = torrents.make_torrent) -> Torrent:
    for name, size in SIZES.items():
        (root / name).write_bytes(os.urandom(size))
    return read_torrent(make(root, "http://tracker.invalid/", piece_length=PIECE).data)


def verdict(torrent: Torrent, root: Path, selected: Collection[str]) -> tuple[str, object] | None:
    paths = [file.path for file in torrent.files]
    try:
        pieces = pieces_of(torrent, [paths.index(name) + 1 for name in selected])
        asyncio.run(check_pieces(torrent, root, paths, pieces, asyncio.Lock()))
    except Conflict as error:
        code, values = split(error.message)
        return code, values["path"]
    return None


@pytest.mark.parametrize("make", [torrents.make_torrent, torrents.make_hybrid])
@pytest.mark.parametrize("name", ["a", "b", "d"])
@pytest.mark.parametrize("position", [0, -1])
def test_first_and_last_byte_of_each_file_count(
    tmp_path: Path, make: Callable[..., torrents.Torrent], name: str, position: int
) -> None:
    torrent = written(tmp_path, make)
    assert verdict(torrent, tmp_path, SIZES) is None
    content = bytearray((tmp_path / name).read_bytes())
    content[position] ^= 1
    (tmp_path / name).write_bytes(content)
    assert verdict(torrent, tmp_path, [name]) is not None


def test_unselected_file_is_needed_only_for_a_shared_piece(tmp_path: Path) -> None:
    torrent = written(tmp_path)
    os.truncate(tmp_path / "b", PIECE)
    assert verdict(torrent, tmp_path, ["a"]) is None
    os.truncate(tmp_path / "b", 1)
    assert verdict(torrent, tmp_path, ["a"]) == ("existing.differs_or_next", "a")
    (tmp_path / "b").unlink()
    assert verdict(torrent, tmp_path, ["a"]) == ("existing.neighbor_missing", "b")
    assert verdict(torrent, tmp_path, ["c", "d"]) is None


def test_longer_file_and_symlink_are_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"123")
    (tmp_path / "link").symlink_to("file")
    assert fingerprint_if_sized(tmp_path, "file", 3)
    with pytest.raises(Conflict):
        fingerprint_if_sized(tmp_path, "file", 2)
    with pytest.raises(NotFound):
        fingerprint_if_sized(tmp_path, "link", 3)


async def test_view_is_compared_only_with_the_pieces_that_it_offers(tmp_path: Path) -> None:
    """The view has `b` and `d` as its files 1 and 2, and lacks the beginning of the first piece of `b`."""
    (content := tmp_path / "content").mkdir()
    written(content)
    data, options = (
        torrents.make_torrent(content, "http://tracker.invalid/", piece_length=PIECE).data,
        {"select-file": "2,4"},
    )
    check = partial(check_view, file_of("torrent", data, options), options, asyncio.Lock(), tmp_path)
    (content / "b").rename(tmp_path / "1")
    (content / "d").rename(tmp_path / "2")
    assert await check({1, 2}) == {2}
    (tmp_path / "1").write_bytes(bytes(SIZES["b"]))
    assert (await check({1}), await check({2})) == (None, {2})
