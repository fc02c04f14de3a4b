"""A `dir` on another disk than the download folder. Mounting one needs root."""

import asyncio
import errno
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from ariacluster.domain.errors import NotFound, Unavailable
from ariacluster_node.storage import transfer
from ariacluster_node.storage.interface import PublishRequest
from ariacluster_node.storage.safe_paths import remove
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.disk_calls import refuse
from tests.support.folders import files_in
from tests.support.single_calls import discard, publish
from tests.support.waiting import until

from .steps import COPY, FILES, NODE, OTHER, A, B, Nodes, below, download, faults, power_cuts, receive, write

pytestmark = pytest.mark.medium  # CI runs the quick tests without the right to mount

WORK = PublishRequest(A, 1, "usb/new", 7)
WHOLE = {f"new/{name}": data for name, data in FILES.items()}


class Disk:
    """A disk with 1 MiB. It is mounted at `place`, and its files are always at `content`."""

    def __init__(self, place: Path, content: Path) -> None:
        self.place = place
        self.content = content

    def mount(self) -> None:
        subprocess.run(["mount", "--bind", self.content, self.place], check=True)

    def unmount(self) -> None:
        _unmount(self.place)

    def staged(self) -> list[bytes]:
        return sorted(files_in(self.content / ".ariacluster" / NODE).values())


def _unmount(place: Path) -> None:
    subprocess.run(["umount", "--lazy", place], check=False, capture_output=True)


@pytest.fixture
def disk(root: Path, tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(root / "usb", tmp_path / "disk")
    with ExitStack() as stack:
        for folder in (disk.place, disk.content):
            folder.mkdir(parents=True)
            stack.callback(_unmount, folder)
        mount = ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(disk.content)]
        if subprocess.run(mount, check=False, capture_output=True).returncode:
            pytest.skip("this user cannot mount a disk")
        disk.mount()
        yield disk


@pytest.mark.parametrize("early", [True, False])
async def test_download_is_copied_to_the_disk(
    folders: LocalDownloadStorage, root: Path, disk: Disk, early: bool
) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    if early:
        await folders.sync(WORK)
        assert disk.staged() == sorted(FILES.values()), "publishing only renames them"
    await publish(folders, A, 1, WORK.dir)
    assert await folders.is_intact(A)
    await discard(folders, A)
    assert below(disk.content) == WHOLE
    assert os.listdir(root / ".ariacluster" / NODE) == os.listdir(disk.content / ".ariacluster" / NODE) == []


@pytest.mark.parametrize("final_dir", [WORK.dir, ""])
async def test_download_runs_on_the_disk_of_its_dir(nodes: Nodes, root: Path, disk: Disk, final_dir: str) -> None:
    write(await nodes.start(root).open(A, discard_existing=True, dir=WORK.dir), FILES)
    assert disk.staged() == sorted(FILES.values())
    folders = nodes.start(root)
    await folders.sync(WORK._replace(dir=final_dir))
    await publish(folders, A, 1, final_dir)
    await discard(folders, A)
    assert {name: (root / final_dir / name).read_bytes() for name in FILES} == FILES
    assert os.listdir(root / ".ariacluster" / NODE) == os.listdir(disk.content / ".ariacluster" / NODE) == []


async def test_download_outlasts_the_absence_of_its_disk(folders: LocalDownloadStorage, disk: Disk) -> None:
    write(await folders.open(A, discard_existing=True, dir=WORK.dir), FILES)
    await folders.sync(WORK)
    write(await folders.open(B, discard_existing=True, dir="usb"), {"film": b"1"})
    receipt = await publish(folders, B, 1, "usb")
    disk.unmount()
    assert await folders.list_staging() == {A: (None, False, None, None), B: (receipt, False, None, None)}
    with pytest.raises(Unavailable, match="not mounted"):
        await folders.open(A, discard_existing=False, dir=WORK.dir)
    assert os.listdir(disk.place) == []
    disk.mount()
    await publish(folders, A, 1, WORK.dir)
    assert below(disk.content) == WHOLE | {"film": b"1"}


async def test_download_starts_over_in_a_new_dir_if_its_disk_is_away(folders: LocalDownloadStorage, disk: Disk) -> None:
    await folders.open(A, discard_existing=True, dir="usb")
    disk.unmount()
    assert not (await folders.open(A, discard_existing=False, dir="other")).is_relative_to(disk.place)


async def test_disk_is_reported_before_its_first_file_and_while_away(folders: LocalDownloadStorage, disk: Disk) -> None:
    await folders.files.measure_disks()
    assert {place: found.total for place, found in folders.files.disks.items()} == {"usb": 1 << 20}
    await folders.open(A, discard_existing=True, dir="usb")
    disk.unmount()
    await folders.files.measure_disks()
    assert "storage.disk_away" in folders.files.disks["usb"].problem


@pytest.mark.timeout(90)
async def test_crash_at_any_moment_leaves_exactly_one_intact_copy(nodes: Nodes, root: Path, disk: Disk) -> None:
    for cut in power_cuts(root):
        for path in (*disk.content.iterdir(), root / ".ariacluster/disks"):
            remove(path)
        write(await (folders := nodes.start(root)).open(A, discard_existing=True), FILES)
        with cut.armed():
            await folders.sync(WORK)
            await folders.publish_all([WORK])
        again = nodes.start(root)
        receipt = (await again.list_staging())[A].receipt or await publish(again, A, 1, WORK.dir)
        await discard(again, A)
        assert below(disk.content) == WHOLE and disk.staged() == []
        assert await faults(again, receipt.result.manifest) == {}


async def test_download_waits_for_permission_and_room(
    nodes: Nodes, root: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_refused(reason: str) -> None:
        with pytest.raises(Unavailable, match=reason):
            await nodes.start(root).sync(WORK)
        [refusal] = await nodes.start(root).publish_all([WORK])
        assert isinstance(refusal, Unavailable) and reason in refusal.detail
        assert (await nodes.start(root).list_staging())[A] == (None, False, 7, None)

    write(await nodes.start(root).open(A, discard_existing=True), {"film": bytes(600_000)})
    with monkeypatch.context() as patch:
        patch.setattr(os, "mkdir", refuse(errno.EACCES))
        await is_refused("Permission denied")
    write(disk.content, {"other": bytes(600_000)})
    await is_refused("disk is full")
    (disk.content / "other").unlink()
    assert (await publish(nodes.start(root), A, 3, WORK.dir)).attempt == 3
    assert below(disk.content) == {"new/film": bytes(600_000)}


async def test_removing_a_task_ends_its_copy(
    folders: LocalDownloadStorage, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfer, "PIECE_BYTES", 1)
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"x" * 900_000})
    copying = asyncio.create_task(folders.sync(WORK))
    await until(lambda: any(disk.staged()), "the copy has begun")
    await discard(folders, A)
    await asyncio.gather(copying, return_exceptions=True)
    assert disk.staged() == [] and below(disk.content) == {}


async def test_unmounted_disk_is_away_and_nothing_is_written_in_its_place(nodes: Nodes, root: Path, disk: Disk) -> None:
    await receive(nodes.start(root), FILES, "usb/new")
    disk.unmount()
    folders = nodes.start(root, B)  # it has never seen the disk
    assert set((await faults(folders, COPY)).values()) == {Unavailable}
    for work in (
        folders.files.delete(COPY),
        receive(folders, FILES, "usb/new", {1}),
        download(folders, FILES, B, "usb/other"),
    ):
        with pytest.raises(Unavailable, match="mounted"):
            await work
    assert os.listdir(disk.place) == []
    disk.mount()
    (disk.place / "new/film.mkv").unlink()
    assert await faults(folders, COPY) == {3: NotFound}


async def test_files_under_a_new_mount_are_away(folders: LocalDownloadStorage, disk: Disk) -> None:
    disk.unmount()
    manifest = await download(folders, {"film": b"1"}, dir="usb")
    write(disk.content, {"film": b"another"})
    disk.mount()
    await folders.files.measure_disks()
    assert await faults(folders, manifest) == {1: Unavailable}
    disk.unmount()
    assert await faults(folders, manifest) == {}, "a disk without the node's files is not missed"


async def test_disk_that_files_were_moved_to_is_away_when_unmounted(folders: LocalDownloadStorage, disk: Disk) -> None:
    disk.unmount()
    manifest = await download(folders, {"film": b"1"}, dir="usb/new")
    shutil.move(disk.place / "new", disk.content)
    disk.mount()
    await folders.files.measure_disks()
    disk.unmount()
    assert await faults(folders, manifest) == {1: Unavailable}


def give_up(root: Path, disk: Disk) -> None:
    """Unmount and empty the disk, and delete its record as the error advises."""
    disk.unmount()
    for path in (*disk.content.iterdir(), *(root / ".ariacluster/disks").iterdir()):
        remove(path)


async def test_files_of_a_replaced_disk_are_lost(nodes: Nodes, root: Path, disk: Disk) -> None:
    manifest = await download(nodes.start(root), {"film": b"1"}, dir="usb/new")
    give_up(root, disk)
    await download(folders := nodes.start(root), {"song": b"2"}, B, "usb2")
    assert await faults(folders, manifest) == {1: NotFound}
    disk.mount()
    assert await faults(folders, manifest) == {1: NotFound}


async def test_files_in_a_former_mount_point_are_away_under_a_new_disk(nodes: Nodes, root: Path, disk: Disk) -> None:
    await download(folders := nodes.start(root), {"film": b"1"}, dir="usb")
    give_up(root, disk)
    manifest = await download(folders, {"song": b"2"}, B, "usb/new")
    disk.mount()
    assert await faults(folders, manifest) == {1: Unavailable}


async def test_leftovers_are_deleted_when_their_disk_is_back(folders: LocalDownloadStorage, disk: Disk) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    await folders.sync(WORK)
    disk.unmount()
    await discard(folders, A)
    disk.mount()
    assert await folders.list_staging() == {} and disk.staged() == []


async def test_full_download_folder_can_be_emptied(nodes: Nodes, disk: Disk) -> None:
    folders = nodes.start(disk.place)
    manifest = await download(folders, {"old": bytes(100_000)}, B)
    data = await folders.open(A, discard_existing=True)
    write(data, {f"album/{number:0200}": b"" for number in range(30)})
    with pytest.raises(OSError, match="No space"):
        write(data, {"album/large": bytes(1 << 20)})
    with pytest.raises(Unavailable, match="No space"):
        await publish(folders, A, 1, "")
    assert await folders.files.delete(manifest) == []
    assert (await publish(folders, A, 1, "")).result.file_count == 31


async def test_files_can_be_deleted_while_the_index_cannot_be_written(nodes: Nodes, tmp_path: Path, disk: Disk) -> None:
    with closing(LocalDownloadStorage(tmp_path / "shared", OTHER, disk.place)) as folders:
        write(await folders.open(A, discard_existing=True), FILES)
        with pytest.raises(OSError, match="No space"):
            write(disk.place, {"large": bytes(1 << 20)})
        manifest = await download(nodes.start(folders.root), FILES, B)
        await discard(folders, A)
        assert await faults(folders, manifest) == {}
        assert await folders.files.delete(manifest) == []
        assert below(folders.root) == {} and await folders.list_staging() == {}
