"""Detection of a download folder whose disk is unmounted or replaced."""

import errno
import os
from pathlib import Path

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import UNKNOWN_FREE
from ariacluster.messages import to_text
from ariacluster_node.storage import download_folder
from ariacluster_node.storage.download_folder import SAVED_FILE
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.system.machine import LocalMachine
from tests.support.control_file import control_file
from tests.support.disk_calls import refuse
from tests.support.single_calls import discard, publish

from .steps import NODE, OTHER, A, Nodes, below, download, faults, receive, without_backups, write

HALF = {"film.mkv": b"12345", "film.mkv.aria2": control_file(5, have=(0,))}


class Machine:
    """Data folders, and a disk that can be mounted at `root`."""

    def __init__(self, work: Path, nodes: Nodes) -> None:
        self.root = work / "usb"
        self._aside = work / "aside"
        self.nodes = nodes

    def memory(self, node: str = NODE) -> Path:
        return self.nodes.data_folder(node) / SAVED_FILE

    def start(self, node: str = NODE) -> LocalDownloadStorage:
        return self.nodes.start(self.root, node)

    def unmount(self, *, mount_point: bool) -> None:
        self.root.rename(self._aside)
        if mount_point:
            self.root.mkdir()

    def mount(self) -> None:
        if self.root.exists():
            self.root.rmdir()  # fails if anything was written there
        self._aside.rename(self.root)


@pytest.fixture
def machine(tmp_path: Path, nodes: Nodes) -> Machine:
    return Machine(tmp_path, nodes)


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("mount_point", [False, True])
async def test_nothing_is_created_or_lost_while_the_disk_is_unmounted(
    machine: Machine, restarted: bool, mount_point: bool
) -> None:
    folders = machine.start()
    assert await folders.problem() == ""
    manifest = await download(folders, {"old": b"1"}, OTHER)
    write(await folders.open(A, discard_existing=True), HALF)
    machine.unmount(mount_point=mount_point)
    if restarted:
        folders = machine.start()
    problem = await folders.problem()
    assert f"{machine.root} is not the folder it was. Is its disk mounted?" in to_text(problem)
    assert str(machine.memory()) in problem
    assert await folders.is_missing()
    for attempt in (
        folders.list_staging(),
        folders.open(A, discard_existing=False),
        folders.open(OTHER, discard_existing=True),
        folders.partial_source(A),
        folders.begin_receiving(A),
        receive(folders, HALF),
        folders.files.check(manifest),
        folders.files.open(manifest, 1),
        folders.files.delete(manifest),
        publish(folders, A, 1, "new"),
        discard(folders, A),
    ):
        with pytest.raises(Unavailable, match="is not the folder it was"):
            await attempt
    machine.mount()
    assert await folders.problem() == ""
    assert await faults(folders, manifest) == {}
    data = await folders.open(A, discard_existing=False)
    assert without_backups(data) == HALF


async def test_different_disk_is_detected(machine: Machine) -> None:
    assert await machine.start().problem() == ""
    machine.unmount(mount_point=False)
    assert await machine.start(OTHER).problem() == ""  # a disk that another node already uses
    before = sorted(machine.root.rglob("*"))
    assert "is not the folder it was" in to_text(await machine.start().problem())
    assert sorted(machine.root.rglob("*")) == before


async def test_new_disk_is_accepted_once_the_old_one_is_forgotten(machine: Machine) -> None:
    """This needs no restart."""
    folders = machine.start()
    assert await folders.problem() == ""
    machine.unmount(mount_point=True)
    assert await folders.problem() != ""
    machine.memory().unlink()
    assert await folders.problem() == ""
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"1"})
    await publish(folders, A, 1, "")
    assert below(machine.root) == {"film.mkv": b"1"}
    assert await machine.start().problem() == ""


async def test_nodes_that_share_a_folder_share_its_marker(machine: Machine) -> None:
    for node in (NODE, OTHER):
        assert await machine.start(node).problem() == ""
    assert machine.memory(NODE).read_bytes() == machine.memory(OTHER).read_bytes()
    assert len(list((machine.root / ".ariacluster").glob("folder*/*"))) == 1


async def test_earlier_folder_is_recognized(machine: Machine, tmp_path: Path) -> None:
    assert await machine.start().problem() == ""
    assert await machine.nodes.start(tmp_path / "elsewhere").problem() == ""
    machine.unmount(mount_point=True)
    assert "is not the folder it was" in to_text(await machine.start().problem())


async def test_damaged_marker_record_is_explained(machine: Machine) -> None:
    machine.memory().write_text("{")
    folders = machine.start()
    assert f"{machine.memory()} is damaged" in to_text(await folders.problem())
    assert not await folders.is_missing()
    assert not machine.root.exists()


@pytest.mark.parametrize("mount_point", [False, True])
async def test_nothing_is_created_if_the_disk_goes_right_after_its_marker_was_seen(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, mount_point: bool
) -> None:
    folders = machine.start()
    assert await folders.problem() == ""

    def unmount_instead(_path: Path) -> bool:
        monkeypatch.undo()
        machine.unmount(mount_point=mount_point)
        return False

    monkeypatch.setattr(download_folder, "real_folder", unmount_instead)
    assert "Is its disk mounted?" in to_text(await folders.problem())
    machine.mount()


async def test_unreadable_folder_is_not_reported_as_replaced(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    folders = machine.start()
    assert await folders.problem() == ""
    monkeypatch.setattr(os, "lstat", refuse(errno.EACCES))  # simulated, because root is never denied
    assert "cannot be used: Permission denied" in to_text(await folders.problem())
    assert not await folders.is_missing()


async def test_read_only_disk_is_reported(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    folders = machine.start()
    assert await folders.problem() == ""
    real = os.statvfs

    class ReadOnly:
        f_flag = os.ST_RDONLY

    monkeypatch.setattr(os, "access", lambda path, mode: False)
    monkeypatch.setattr(os, "statvfs", lambda path: ReadOnly if Path(path) == machine.root else real(path))
    assert "mounted read-only" in to_text(await folders.problem())


@pytest.mark.parametrize("code", [errno.EAGAIN, errno.ENOSYS, errno.EIO, None])
async def test_folder_with_unknown_free_space_is_usable(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, code: int | None
) -> None:
    real = os.statvfs

    def statvfs(path: Path) -> os.statvfs_result:
        if not Path(path).is_relative_to(machine.root):
            return real(path)
        if code is None:
            return os.statvfs_result((512, 512, 0, 0, 0, 0, 0, 0, 0, 255))
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "statvfs", statvfs)
    assert await machine.start().problem() == ""
    stats = await LocalMachine(machine.root).stats()
    assert (stats.disk_free, stats.disk_total) == (UNKNOWN_FREE, 0)
