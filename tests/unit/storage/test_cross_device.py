"""Finished downloads that can't be published at once: another disk, a full disk, or a read-only folder."""

import asyncio
import errno
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster_node.storage import cross_device
from ariacluster_node.storage.interface import PublishRequest
from ariacluster_node.storage.safe_paths import remove
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.processes import until
from tests.support.single_calls import discard, publish
from tests.unit.storage.test_staging import FILES, NODE, A, Fuse, PowerLoss, below, write

WORK = PublishRequest(A, 1, "disk/new", 7)


@pytest.fixture
def disk() -> Iterator[Path]:
    """A folder on another disk than the test's."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)


@pytest.fixture
def root(tmp_path: Path, disk: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A download folder in which `disk` is another disk. A symlink stands in for a mount, which needs privileges."""
    root = tmp_path / "downloads"
    root.mkdir()
    if os.stat(disk).st_dev == os.stat(root).st_dev:
        pytest.skip("/dev/shm is on the disk of the test")
    (root / "disk").symlink_to(disk)
    real = os.path.realpath
    monkeypatch.setattr(
        os.path, "realpath", lambda path, **how: str(path) if "disk" in Path(path).parts else real(path, **how)
    )
    return root


def on(disk: Path) -> dict[str, bytes]:
    return {str(path.relative_to(disk)): path.read_bytes() for path in disk.rglob("*") if path.is_file()}


WHOLE = {f"new/{name}": data for name, data in FILES.items()}


@pytest.mark.parametrize("early", [True, False])
async def test_file_is_copied_to_another_disk(root: Path, disk: Path, early: bool) -> None:
    folders = LocalDownloadStorage(root, NODE)
    data = await folders.open(A, discard_existing=True)
    write(data, FILES)
    if early:
        await folders.sync(WORK)
        assert sorted(on(disk).values()) == sorted(FILES.values()), "publishing only renames it"
    [receipt] = await folders.publish_all([WORK])
    assert not isinstance(receipt, Unavailable)
    assert on(disk) == WHOLE
    assert await folders.is_intact(A)
    await discard(folders, A)
    assert on(disk) == WHOLE and [path.name for path in disk.iterdir()] == ["new"]
    assert os.listdir(root / ".ariacluster" / NODE) == []


@pytest.mark.parametrize("after", [False, True])
async def test_crash_at_any_moment_leaves_exactly_one_intact_copy(root: Path, disk: Path, after: bool) -> None:
    for limit in range(1, 200):
        folders = LocalDownloadStorage(root, NODE)
        write(await folders.open(A, discard_existing=True), FILES)
        with pytest.MonkeyPatch.context() as patch:
            fuse = Fuse(patch, limit, after)
            try:
                await folders.sync(WORK)
                await folders.publish_all([WORK])
            except PowerLoss:
                pass
            done = not fuse.dead
        folders = LocalDownloadStorage(root, NODE)
        staged = (await folders.list_staging())[A]
        if staged.receipt is None:
            [receipt] = await folders.publish_all([WORK])
            assert not isinstance(receipt, Unavailable), receipt
        await discard(folders, A)
        assert on(disk) == WHOLE
        assert [path.name for path in disk.iterdir()] == ["new"]
        if done:
            return
        for path in disk.iterdir():
            remove(path)
    pytest.fail("it never ended")


async def test_failed_publish_keeps_the_data_and_succeeds_later(
    root: Path, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folders = LocalDownloadStorage(root, NODE)
    write(await folders.open(A, discard_existing=True), FILES)
    real = os.mkdir

    def refuse(path: str | Path, *rest: int) -> None:
        if str(path).startswith(str(root / "disk")):
            raise OSError(errno.EACCES, os.strerror(errno.EACCES), str(path))
        real(path, *rest)

    with monkeypatch.context() as patch:
        patch.setattr(os, "mkdir", refuse)
        for attempt in (1, 2):
            with pytest.raises(Unavailable, match=r"Permission denied.*disk"):
                await folders.sync(WORK)
            [refusal] = await folders.publish_all([WORK._replace(attempt=attempt)])
            assert isinstance(refusal, Unavailable) and "Permission denied" in refusal.detail
            folders = LocalDownloadStorage(root, NODE)
            assert (await folders.list_staging())[A] == (None, False, 7)
    [receipt] = await folders.publish_all([WORK._replace(attempt=3)])
    assert not isinstance(receipt, Unavailable)
    assert (receipt.attempt, on(disk)) == (3, WHOLE)


async def test_copy_needs_free_space(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folders = LocalDownloadStorage(root, NODE)
    data = await folders.open(A, discard_existing=True)
    write(data, {"film.mkv": b"1"})
    with (data / "film.mkv").open("r+b") as file:
        file.truncate(1 << 50 if os.statvfs(data).f_frsize > 4096 else 1 << 43)
    monkeypatch.setattr("ariacluster_node.storage.publisher._sync_files", lambda _: None)
    with pytest.raises(Unavailable, match="has no room"):
        await folders.sync(WORK)
    assert (await folders.list_staging())[A].content_hash == 7


async def test_removing_a_task_cancels_its_copy(root: Path, disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cross_device, "_CHUNK_BYTES", 1)
    folders = LocalDownloadStorage(root, NODE)
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"x" * 50_000_000})
    copying = asyncio.create_task(folders.sync(WORK))
    await until(lambda: on(disk), "the copy has begun")
    await discard(folders, A)
    with pytest.raises(Unavailable, match="canceled"):
        await copying
    assert list(disk.iterdir()) == []


@pytest.mark.parametrize("boot", ["", "the same", "another"])
async def test_completion_marker_survives_a_reboot_only_if_data_was_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, boot: str
) -> None:
    folders = LocalDownloadStorage(tmp_path, NODE)
    write(await folders.open(A, discard_existing=True), FILES)
    note = folders.root / ".ariacluster" / NODE / A / "whole"
    await folders.sync(WORK)
    assert note.read_text() == "7 "
    if boot:
        known = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        note.write_text(f"7 {known if boot == 'the same' else 'x'}")
    assert (await LocalDownloadStorage(tmp_path, NODE).list_staging())[A].content_hash == (
        None if boot == "another" else 7
    )
    await folders.open(A, discard_existing=False)
    assert (await folders.list_staging())[A].content_hash is None, "the request has changed"
    assert below(tmp_path) == {}


async def test_download_without_files_is_not_complete(tmp_path: Path) -> None:
    folders = LocalDownloadStorage(tmp_path, NODE)
    await folders.open(A, discard_existing=True)
    with pytest.raises(Unavailable, match="no file"):
        await publish(folders, A, 1, "")
    assert (await folders.list_staging())[A].content_hash is None
