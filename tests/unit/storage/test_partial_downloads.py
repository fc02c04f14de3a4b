"""Hand-off of partial downloads between folders, under disk errors, crashes and a malicious node."""

import asyncio
import errno
import hashlib
import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.errors import InvalidInput, NotFound, Unavailable
from ariacluster_node.storage import partial_downloads
from ariacluster_node.storage.interface import MAX_SEGMENTS, Inventory, Source
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.transfer import Transfer, whole_file
from tests.support.control_file import control_file
from tests.support.fakes.download_storage import MemorySource
from tests.support.folders import files_in

from .steps import OTHER, A, Nodes, power_cuts, without_backups, write

MIB = 1 << 20
CONTROL = control_file(4 * MIB, have=(0,), under_way={1: 3})
"""It claims the first MiB, and 48 KiB of the second."""


PAIR = {"x": b"d" * 2 * MIB, "x.aria2": CONTROL}


async def describe(folders: LocalDownloadStorage) -> Inventory | None:
    source = await folders.partial_source(A)
    return await source.inventory() if source else None


async def take_over(folders: LocalDownloadStorage, source: Source, checksum: str | None = None) -> None:
    await folders.finish_receiving(A, await Transfer(source, await folders.begin_receiving(A)).run(), checksum)


# --- the control file --------------------------------------------------------------------------------------------


def test_control_file_gives_length_and_downloaded_ranges() -> None:
    assert partial_downloads.read_lengths(control_file(4 * MIB)) == (4 * MIB, 0)
    assert partial_downloads.read_lengths(CONTROL) == (4 * MIB, MIB + 3 * 16384)
    assert partial_downloads.read_lengths(control_file(4 * MIB + 1, have=(0, 4))) == (4 * MIB + 1, 4 * MIB + 1)
    assert partial_downloads.read_lengths(control_file(20_000, have=(), under_way={0: 2})) == (20_000, 20_000)


@given(st.integers(0, len(CONTROL) - 1))
def test_truncated_control_file_is_refused(length: int) -> None:
    with pytest.raises(Unavailable, match="starts over"):
        partial_downloads.read_lengths(CONTROL[:length])


@given(st.binary(max_size=200))
def test_garbage_is_refused_with_a_message(data: bytes) -> None:
    with pytest.raises(Unavailable, match="not usable"):
        partial_downloads.read_lengths(b"\xff" + data)
    with suppress(Unavailable):  # no other exception is allowed
        partial_downloads.read_lengths(b"\0\1\0\0\0\0\0\0\0\0" + data)


@pytest.mark.parametrize(
    ("bad", "why"),
    [
        (bytes(200), "version"),
        (b"\0\2" + CONTROL[2:], "version"),
        (CONTROL[:6] + b"\0\0\0\7" + CONTROL[10:], "info hash"),
        (CONTROL + b"\0", "longer"),
        (control_file(4 * MIB, have=(7,)), "lists pieces"),
        (control_file(4 * MIB)[:10] + bytes(4) + control_file(4 * MIB)[14:], "no length"),
        (control_file(40 * MIB)[:10] + control_file(4 * MIB)[10:30] + control_file(40 * MIB)[30:], "bitfield"),
        (CONTROL[:39] + b"\0\0\0\4" + CONTROL[43:], "incomplete piece"),
    ],
)
def test_inconsistent_control_file_is_refused(bad: bytes, why: str) -> None:
    with pytest.raises(Unavailable, match=why):
        partial_downloads.read_lengths(bad)


# --- sending -----------------------------------------------------------------------------------------------------


async def test_holes_are_not_sent(folders: LocalDownloadStorage) -> None:
    data = await folders.open(A, discard_existing=True)
    (data / "x").touch()
    for start in (0, 40 * MIB, 90 * MIB):
        os.truncate(data / "x", start)
        with (data / "x").open("ab") as file:
            file.write(b"1" * MIB)
    os.truncate(data / "x", 100 * MIB)
    (data / "x.aria2").write_bytes(control_file(100 * MIB, have=(0, 40, 90)))
    partial = await describe(folders)
    assert partial
    assert partial.files[0].size == 100 * MIB
    if (data / "x").stat().st_blocks * 512 >= 100 * MIB:
        pytest.skip("this file system has no holes")
    assert [start for start, _ in partial.files[0].segments] == [0, 40 * MIB, 90 * MIB]
    assert partial.files[0].length < 4 * MIB


async def test_whole_file_is_sent_without_sparse_file_support(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = await folders.open(A, discard_existing=True)
    (data / "x").write_bytes(bytes(2 * MIB))
    (data / "x.aria2").write_bytes(CONTROL)

    def refuse(*_: object) -> int:
        raise OSError(errno.EINVAL, "no such whence")

    monkeypatch.setattr(os, "lseek", refuse)
    assert await describe(folders) == await MemorySource(PAIR).inventory()


def test_many_small_holes_are_sent_as_data() -> None:
    pieces = [(n * 200_000, 100_000) for n in range(5000)]
    merged = partial_downloads._merged(pieces)
    assert len(merged) <= MAX_SEGMENTS
    assert merged[0][0] == 0 and sum(merged[-1]) == sum(pieces[-1])
    assert partial_downloads._merged([(0, 10), (4096, 10), (MIB, 5)]) == ((0, 4106), (MIB, 5))


@pytest.mark.parametrize(
    ("size", "held"),
    [
        (MIB, CONTROL),  # it claims bytes that the file does not have
        (5 * MIB, CONTROL),  # the file is longer than the download
        (2 * MIB, CONTROL[:-1]),
        (2 * MIB, bytes(len(CONTROL))),
    ],
)
async def test_file_that_contradicts_its_control_file_is_skipped(
    folders: LocalDownloadStorage, size: int, held: bytes
) -> None:
    data = await folders.open(A, discard_existing=True)
    (data / "x").write_bytes(b"1" * size)
    (data / "x.aria2").write_bytes(held)
    assert await describe(folders) is None
    (data / "x").write_bytes(b"1" * 2 * MIB)
    (data / "x.aria2").write_bytes(CONTROL)
    assert await describe(folders) is not None


async def test_unencodable_name_is_skipped(folders: LocalDownloadStorage) -> None:
    data = await folders.open(A, discard_existing=True)
    (data / "t").mkdir()
    (data / "t" / os.fsdecode(b"\xff")).write_bytes(b"1")
    (data / "t.aria2").write_bytes(CONTROL)
    assert await describe(folders) is None


async def test_file_that_is_replaced_or_shortened_is_not_sent(folders: LocalDownloadStorage, tmp_path: Path) -> None:
    write(tmp_path, {"secret": b"secret"})
    write(data := await folders.open(A, discard_existing=True), PAIR)
    source = await folders.partial_source(A)
    assert source
    os.truncate(data / "x", 1)
    with pytest.raises(Unavailable):
        await source.read(1, 1, 1)
    for replace in (os.mkfifo, lambda path: os.symlink(tmp_path / "secret", path)):
        (data / "x").unlink()
        replace(data / "x")
        with pytest.raises(NotFound):
            await source.read(1, 0, 6)
        with pytest.raises(Unavailable, match="neither a file nor a folder"):
            await describe(folders)


# --- receiving ---------------------------------------------------------------------------------------------------


@pytest.mark.medium
async def test_crash_at_any_moment_leaves_complete_data_or_nothing(nodes: Nodes, tmp_path: Path) -> None:
    held = {"x": b"d" * 200_000, "t/y": b"e", "x.aria2": control_file(900_000), "t/y.aria2": control_file(1, have=(0,))}
    for cut in power_cuts(tmp_path):
        write(await (folders := nodes.start(cut.root)).open(A, discard_existing=True), {"old": b"1"})
        with cut.armed():
            await take_over(folders, MemorySource(held))
        data = await nodes.start(cut.root).open(A, discard_existing=False)
        found = without_backups(data)
        assert found.items() <= held.items() and (cut.happened or found == held)
        assert all((name in found) == (f"{name}.aria2" in found) for name in ("x", "t/y"))
        assert os.listdir(data.parent) == ["data"]


async def test_data_is_synced_before_its_control_file_is_installed(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = await folders.open(A, discard_existing=True)
    synced: list[tuple[str, bool]] = []

    def fsync(fd: int) -> None:
        synced.append((Path(os.readlink(f"/proc/self/fd/{fd}")).name, (data / "x.aria2").exists()))

    monkeypatch.setattr(os, "fsync", fsync)
    await take_over(folders, MemorySource(PAIR))
    assert {("1", False), ("2", False), ("data", False), ("data", True)} <= set(synced)


@pytest.mark.parametrize("bad", [bytes(len(CONTROL)), control_file(4 * MIB, have=(3,)), control_file(MIB, have=(0,))])
async def test_mismatched_control_file_is_not_installed(folders: LocalDownloadStorage, bad: bytes) -> None:
    with pytest.raises(Unavailable, match="saved progress"):
        await take_over(folders, MemorySource(PAIR | {"x.aria2": bad}))
    assert list((await folders.open(A, discard_existing=False)).iterdir()) == []


async def test_received_file_must_have_its_checksum(folders: LocalDownloadStorage) -> None:
    checksum = f"sha-1={hashlib.sha1(b'right').hexdigest()}"
    await take_over(folders, MemorySource({"file": b"right"}), checksum)
    with pytest.raises(Unavailable):
        await take_over(folders, MemorySource({"file": b"wrong"}), checksum)


async def test_canceled_transfer_ends_only_after_its_last_write(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a late write could reach the next download."""
    incoming = await folders.begin_receiving(A)
    await incoming.prepare({1: whole_file("x", 4)})
    entered, go_on, real = threading.Event(), threading.Event(), os.open

    def slowly(*args: Any) -> int:
        entered.set()
        assert go_on.wait(10)
        return real(*args)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", slowly)
        writing = asyncio.create_task(incoming.write(1, 0, b"late"))
        await asyncio.to_thread(entered.wait, 10)
    writing.cancel()
    done, _ = await asyncio.wait({writing}, timeout=0.1)
    go_on.set()
    await asyncio.gather(writing, return_exceptions=True)
    assert not done


@pytest.mark.parametrize(
    "path",
    ["../../../../x", "/x", "", ".", "a//x", "a/", "a\0b", "n" * 256, "d/" * 100 + "x", ".ariacluster/x", "\udcff"],
)
async def test_unsafe_path_is_refused(folders: LocalDownloadStorage, root: Path, path: str) -> None:
    with pytest.raises(InvalidInput):
        await take_over(folders, MemorySource({path: b"1", f"{path}.aria2": control_file(1)}))
    assert os.listdir(root) == [".ariacluster"]


@pytest.mark.parametrize("paths", [[], ["x"], ["x.aria2"], ["x", "x"], ["x", "x/y", "x.aria2"]])
async def test_files_that_cannot_be_resumed_never_reach_aria2(folders: LocalDownloadStorage, paths: list[str]) -> None:
    source = MemorySource({str(number): control_file(MIB) for number in range(len(paths))})
    arrived = await Transfer(source, await folders.begin_receiving(A)).run()
    files = tuple(whole_file(path, file.size) for path, file in zip(paths, arrived.files, strict=True))
    with suppress(Unavailable):
        await folders.finish_receiving(A, Inventory(files=files))
    assert os.listdir(await folders.open(A, discard_existing=False)) == []


async def test_version_record_moves_with_the_partial_file(
    nodes: Nodes, folders: LocalDownloadStorage, tmp_path: Path
) -> None:
    write(data := await folders.open(A, discard_existing=True), {partial_downloads.VERSIONS: b"versions"})
    assert await describe(folders) is None, "alone, it is nothing to resume"
    write(data, PAIR)
    source, target = await folders.partial_source(A), nodes.start(tmp_path / "target", OTHER)
    assert source
    await take_over(target, source)
    assert without_backups(await target.open(A, discard_existing=False)) == files_in(data)
    assert await target.current_file_name(A) == "x"


# --- a full disk -------------------------------------------------------------------------------------------------


async def emptied_by_full_disk(folders: LocalDownloadStorage, subfolder: str = "") -> Path:
    """Resume a download, and let aria2 replace its control file by an empty one."""
    write(await folders.open(A, discard_existing=True) / subfolder, PAIR)
    data = await folders.open(A, discard_existing=False) / subfolder
    (data / "x.aria2").write_bytes(b"")
    return data


@pytest.mark.parametrize("subfolder", ["", "1-0"])
async def test_emptied_control_file_is_restored_each_time(folders: LocalDownloadStorage, subfolder: str) -> None:
    data = await emptied_by_full_disk(folders, subfolder)
    for _ in range(2):
        await folders.open(A, discard_existing=False)
        assert without_backups(data) == PAIR
        (data / "x.aria2").write_bytes(b"")


async def test_full_disk_hands_off_its_download_and_does_not_resume_it(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    data = await emptied_by_full_disk(folders)
    monkeypatch.setattr(Path, "write_bytes", refuse)
    offered = await describe(folders)
    assert offered and [file.path for file in offered.files] == ["x", "x.aria2"]
    with pytest.raises(Unavailable):
        await folders.open(A, discard_existing=False)
    assert without_backups(data) == PAIR


async def test_deleted_control_file_is_not_restored(folders: LocalDownloadStorage) -> None:
    """The node deletes it if the file has failed its checksum."""
    data = await emptied_by_full_disk(folders)
    (data / "x.aria2").unlink()
    await folders.open(A, discard_existing=False)
    assert files_in(data) == {}
