"""Batch publishing and its receipts, with a power cut at any moment."""

import errno
import os
from collections import Counter
from pathlib import Path

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster_node.storage import safe_paths
from ariacluster_node.storage.interface import OpenRequest, PublishRequest, Receipt
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.single_calls import discard

from .test_staging import Fuse, PowerLoss, below, refuse, write

A, B, C = "00000000000000aa", "00000000000000bb", "00000000000000cc"
NODE = "00000000000000ee"
FILES = {A: {"f.bin": b"a", "album/1": b"1"}, B: {"f.bin": b"bb"}, C: {"g.bin": b"ccc"}}
ALL = [PublishRequest(A, 1, "media"), PublishRequest(B, 2, "media"), PublishRequest(C, 3, "")]


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return tmp_path / "downloads"


async def opened(root: Path) -> LocalDownloadStorage:
    folders = LocalDownloadStorage(root, NODE)
    for folder, files in zip(
        await folders.open_all([OpenRequest(id, True) for id in FILES]), FILES.values(), strict=True
    ):
        assert isinstance(folder, Path)
        write(folder, files)
    return folders


async def published(root: Path) -> LocalDownloadStorage:
    folders = await opened(root)
    assert all(isinstance(one, Receipt) for one in await folders.publish_all(ALL))
    return folders


def rounds(root: Path) -> list[Path]:
    return sorted((root / ".ariacluster" / NODE).glob("round-*"))


async def test_each_file_gets_a_unique_name(root: Path) -> None:
    folders = await published(root)
    whole = {"media/f.bin": b"a", "media/album/1": b"1", "media/f.1.bin": b"bb", "g.bin": b"ccc"}
    assert below(root) == whole
    receipts = {id: staged.receipt for id, staged in (await folders.list_staging()).items()}
    assert {id: receipt and receipt.attempt for id, receipt in receipts.items()} == {A: 1, B: 2, C: 3}
    assert [f.path for f in receipts[B].result.files] == ["media/f.1.bin"]  # type: ignore[union-attr]
    again = LocalDownloadStorage(root, NODE)
    assert {id: staged.receipt for id, staged in (await again.list_staging()).items()} == receipts
    assert await again.publish_all(ALL) == list(receipts.values())
    assert below(root) == whole


async def test_one_sync_per_file_and_a_few_per_batch(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folders = await opened(root)
    calls, real = 0, os.fsync

    def fsync(fd: int) -> None:
        nonlocal calls
        calls += 1
        real(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    await folders.publish_all(ALL)
    data = sum(map(len, FILES.values())) + 1  # with the folder of an album
    receipts, into = 2, 2  # a file and its folder; the root and `media`
    assert calls == data + receipts + into


@pytest.mark.parametrize("after", [False, True])
async def test_publish_recovers_from_a_crash_at_any_moment(root: Path, after: bool) -> None:
    for limit in range(1, 100):
        root = root.with_name(f"{limit}")
        folders = await opened(root)
        write(root, {"media/f.bin": b"somebody else's"})
        with pytest.MonkeyPatch.context() as patch:
            fuse = Fuse(patch, limit, after)
            try:
                await folders.publish_all(ALL)
            except PowerLoss:
                pass
            else:
                assert fuse.calls < limit
                return
        again = LocalDownloadStorage(root, NODE)
        await again.list_staging()
        receipts = await again.publish_all(ALL)
        seen = below(root)
        assert Counter(seen.values()) == Counter([b"somebody else's", b"a", b"1", b"bb", b"ccc"])
        for (id, files), receipt in zip(FILES.items(), receipts, strict=True):
            assert isinstance(receipt, Receipt), id
            assert sorted(seen[f.path] for f in receipt.result.files) == sorted(files.values())
        assert await again.discard_all(list(FILES)) == [None] * 3
        assert below(root) == seen
        assert os.listdir(root / ".ariacluster" / NODE) == []
    pytest.fail("publishing never ended")


async def test_receipt_file_is_removed_with_the_last_folder(root: Path) -> None:
    folders = await published(root)
    assert len(rounds(root)) == 1
    await folders.discard_all([A, B])
    assert len(rounds(root)) == 1
    assert set(await LocalDownloadStorage(root, NODE).list_staging()) == {C}
    await discard(folders, C)
    assert os.listdir(root / ".ariacluster" / NODE) == []


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("fresh", [False, True])
async def test_receipt_never_applies_to_a_recreated_folder(root: Path, after: bool, fresh: bool) -> None:
    """After a power cut at any call, a partial file with the same name is not mistaken for the published one."""
    for limit in range(1, 100):
        root = root.with_name(f"{limit}")
        folders = await published(root)
        before = below(root)
        with pytest.MonkeyPatch.context() as patch:
            fuse = Fuse(patch, limit, after)
            try:
                await discard(folders, A)
                folder = await folders.open(A, discard_existing=fresh)
                done = True
            except PowerLoss:
                done = False
        if done:
            write(folder, {"f.bin": b"half", "f.bin.aria2": b""})
        again = LocalDownloadStorage(root, NODE)
        receipts = {id: staged.receipt for id, staged in (await again.list_staging()).items()}
        assert receipts[B] and receipts[C]
        assert below(root) == before
        if done:
            assert fuse.calls < limit
            assert receipts[A] is None
            await discard(again, A)
            assert below(root) == before
            return
    pytest.fail("it never ended")


@pytest.mark.parametrize("after", [False, True])
async def test_discard_never_removes_published_files(root: Path, after: bool) -> None:
    """With a power cut at any call, and regardless of what the user did with the files."""
    for limit in range(1, 100):
        root = root.with_name(f"{limit}")
        folders = await published(root)
        write(root, {"media/f.bin": b"another version", "media/album/notes": b"mine"})
        seen = below(root)
        with pytest.MonkeyPatch.context() as patch:
            fuse = Fuse(patch, limit, after)
            try:
                await discard(folders, A)
                done = True
            except PowerLoss:
                done = False
        again = LocalDownloadStorage(root, NODE)
        if (await again.list_staging()).get(A):
            await discard(again, A)
        assert below(root) == seen
        if done:
            assert fuse.calls < limit
            return
    pytest.fail("it never ended")


@pytest.mark.parametrize("published", [ALL, ALL[:1], []])
async def test_discard_works_on_a_full_disk(
    root: Path, monkeypatch: pytest.MonkeyPatch, published: list[PublishRequest]
) -> None:
    """Freeing space must not need any."""
    folders = await opened(root)
    await folders.publish_all(published)
    monkeypatch.setattr(os, "write", refuse(errno.ENOSPC))
    seen = below(root)
    assert await folders.discard_all(list(FILES)) == [None] * 3
    assert below(root) == seen
    assert os.listdir(root / ".ariacluster" / NODE) == []


async def test_failed_task_does_not_block_the_batch(root: Path) -> None:
    folders = await opened(root)
    (root / ".ariacluster" / NODE / B / "data" / "f.bin").unlink()
    first, second, third = await folders.publish_all([ALL[0], ALL[1], PublishRequest(C, 3, "../out")])
    assert isinstance(first, Receipt)
    assert isinstance(second, Unavailable) and "no file" in second.detail
    assert isinstance(third, Unavailable) and "leads out" in third.detail
    assert below(root) == {"media/f.bin": b"a", "media/album/1": b"1"}
    odd = await folders.discard_all([A, "../../etc"])
    assert odd[0] is None
    assert isinstance(odd[1], Unavailable)


@pytest.mark.parametrize("call", [(os, "replace", refuse(errno.ENOSPC)), (safe_paths, "sync_path", refuse(errno.EIO))])
async def test_nothing_is_published_if_receipts_cannot_be_written(
    root: Path, monkeypatch: pytest.MonkeyPatch, call: tuple[object, str, object]
) -> None:
    folders = await opened(root)

    with monkeypatch.context() as patch:
        patch.setattr(*call)
        assert all(isinstance(one, Unavailable) for one in await folders.publish_all(ALL))
    assert below(root) == {}
    assert rounds(root) == []
    assert all(isinstance(one, Receipt) for one in await folders.publish_all(ALL))


@pytest.mark.parametrize("garbage", [b"", b"[]", b'{"v": 2, "receipts": {}}', b'{"receipts": {"x": {"moves": 1}}}'])
async def test_damaged_receipts_are_ignored(root: Path, garbage: bytes) -> None:
    await published(root)
    [path] = rounds(root)
    path.write_bytes(garbage)
    again = LocalDownloadStorage(root, NODE)
    assert {id: staged.receipt for id, staged in (await again.list_staging()).items()} == dict.fromkeys(FILES)
    assert len(below(root)) == 4


@pytest.mark.parametrize(
    ("valid", "unsafe"),
    [(b'"target":"g.bin"', b'"target":"../x"'), (b'"dir":"', b'"dir":"../'), (b'"made":[', b'"made":["../x"],"_":[')],
)
async def test_receipts_with_escaping_paths_are_ignored(root: Path, valid: bytes, unsafe: bytes) -> None:
    await published(root)
    [path] = rounds(root)
    path.write_bytes(path.read_bytes().replace(valid, unsafe))
    again = LocalDownloadStorage(root, NODE)
    assert (await again.list_staging())[C].receipt is None


async def test_orphaned_receipts_are_removed(root: Path) -> None:
    await published(root)
    [path] = rounds(root)
    known = path.read_bytes()
    folders = LocalDownloadStorage(root, NODE)
    await folders.discard_all(list(FILES))
    path.write_bytes(known)  # as if a power cut had undone the removal
    again = LocalDownloadStorage(root, NODE)
    assert await again.list_staging() == {}
    assert rounds(root) == []
    assert len(below(root)) == 4


async def test_receipts_are_found_on_a_disk_mounted_late(root: Path) -> None:
    await published(root)
    away = root.with_name("away")
    root.rename(away)
    again = LocalDownloadStorage(root, NODE)
    assert await again.list_staging() == {}
    away.rename(root)
    assert all(staged.receipt for staged in (await again.list_staging()).values())


@pytest.mark.parametrize("another", [True, False])
async def test_remounted_disk_keeps_its_receipts(root: Path, another: bool) -> None:
    """Cleanup while the disk was unmounted did not affect it."""
    folders = await published(root)
    away = root.with_name("away")
    root.rename(away)
    if another:
        assert await folders.problem() == ""  # creates a folder at the mount point
    assert await folders.discard_all(list(FILES)) == [None] * 3
    if another:
        (root / ".ariacluster" / NODE).rmdir()
        (root / ".ariacluster").rmdir()
        root.rmdir()
    away.rename(root)
    assert all(staged.receipt for staged in (await folders.list_staging()).values())
    await discard(folders, A)
    assert len(below(root)) == 4
