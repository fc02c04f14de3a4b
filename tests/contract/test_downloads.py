"""Contract of the download folder: the fake, and a real disk."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

import pytest

from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.domain.name_conflicts import Naming
from ariacluster.domain.task import MAX_FILES, FileEntry, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.storage.interface import (
    DownloadStorage,
    Inventory,
    OpenRequest,
    PublishRequest,
    Receipt,
)
from ariacluster_node.storage.partial_downloads import BACKUP_PREFIX
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.transfer import Transfer
from tests.support.control_file import control_file
from tests.support.fakes.download_storage import FakeDownloadStorage
from tests.support.single_calls import discard, publish

A, B, C, NODE = "00000000000000aa", "00000000000000bb", "00000000000000cc", "00000000000000ee"


class Bench(Protocol):
    """A download folder with direct access to its files. Paths are relative."""

    @property
    def folders(self) -> DownloadStorage: ...

    async def put(self, task_id: str, path: str, data: bytes = b"x") -> None: ...

    def staged_files(self, task_id: str) -> set[str]: ...

    def bytes_of(self, task_id: str, path: str) -> bytes: ...

    def published(self) -> dict[str, bytes]: ...

    def edit(self, path: str) -> None: ...


class FakeBench:
    def __init__(self) -> None:
        self.folders: FakeDownloadStorage = FakeDownloadStorage()

    async def put(self, task_id: str, path: str, data: bytes = b"x") -> None:
        if task_id not in self.folders.staging:
            await self.folders.open(task_id, discard_existing=False)
        self.folders.put(task_id, path, data)

    def staged_files(self, task_id: str) -> set[str]:
        return set(self.folders.staging.get(task_id, {}))

    def bytes_of(self, task_id: str, path: str) -> bytes:
        return self.folders.staging[task_id][path]

    def published(self) -> dict[str, bytes]:
        return dict(self.folders.published)

    def edit(self, path: str) -> None:
        self.folders.published[path] = b"edited"


class RealBench:
    def __init__(self, root: Path) -> None:
        self.folders: LocalDownloadStorage = LocalDownloadStorage(root, NODE, root.parent)
        self._data: dict[str, Path] = {}

    async def put(self, task_id: str, path: str, data: bytes = b"x") -> None:
        if task_id not in self._data:
            self._data[task_id] = await self.folders.open(task_id, discard_existing=False)
        target = self._data[task_id] / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(data)

    def staged_files(self, task_id: str) -> set[str]:
        data = self._folder(task_id)
        files = (path for path in data.rglob("*") if path.is_file() and not path.name.startswith(BACKUP_PREFIX))
        return {str(path.relative_to(data)) for path in files}

    def bytes_of(self, task_id: str, path: str) -> bytes:
        return (self._folder(task_id) / path).read_bytes()

    def edit(self, path: str) -> None:
        (self.folders.root / path).write_bytes(b"edited")

    def _folder(self, task_id: str) -> Path:
        return self.folders.root / ".ariacluster" / NODE / task_id / "data"

    def published(self) -> dict[str, bytes]:
        found = (path for path in self.folders.root.rglob("*") if path.is_file())
        relative = {path.relative_to(self.folders.root): path for path in found}
        return {str(name): path.read_bytes() for name, path in relative.items() if name.parts[0] != ".ariacluster"}


@pytest.fixture(params=["fake", "real"])
def bench(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bench]:
    if request.param == "fake":
        yield FakeBench()
        return
    bench = RealBench(tmp_path / "downloads")
    yield bench
    bench.folders.close()


async def test_new_folder_is_empty(bench: Bench) -> None:
    assert await bench.folders.list_staging() == {}
    assert await bench.folders.problem() == ""


async def test_staging_folder_is_inside_the_root_and_listed(bench: Bench) -> None:
    folder = await bench.folders.open(A, discard_existing=False)
    assert folder.is_relative_to(bench.folders.root / ".ariacluster" / NODE / A)
    assert {task: staged.receipt for task, staged in (await bench.folders.list_staging()).items()} == {A: None}


async def test_open_keeps_only_files_with_a_control_file(bench: Bench) -> None:
    for path in (
        *("half.iso", "half.iso.aria2"),
        *("torrent/disc 1/a", "torrent/b", "torrent.aria2"),
        *("pack/whole.bin", "pack/half.bin", "pack/half.bin.aria2"),
        *("lost.iso", "orphan.aria2", "gone/deep/file"),
    ):
        await bench.put(A, path, control_file(5) if path.endswith(".aria2") else b"12345")
    await bench.put(A, "full.iso")
    await bench.put(A, "full.iso.aria2", b"")  # truncated by a full disk
    await bench.folders.open(A, discard_existing=False)
    assert bench.staged_files(A) == {
        *("half.iso", "half.iso.aria2"),
        *("torrent/disc 1/a", "torrent/b", "torrent.aria2"),
        *("pack/half.bin", "pack/half.bin.aria2"),
    }


async def test_fresh_folder_is_empty(bench: Bench) -> None:
    await bench.put(A, "half.iso")
    await bench.put(A, "half.iso.aria2")
    await bench.folders.open(A, discard_existing=True)
    assert bench.staged_files(A) == set()


async def test_publish_moves_all_files_and_returns_their_paths(bench: Bench) -> None:
    await bench.put(A, "film.mkv", b"12345")
    await bench.put(A, "album/01 é.flac", b"123")
    receipt = await publish(bench.folders, A, 3, "media/new")
    assert bench.published() == {"media/new/film.mkv": b"12345", "media/new/album/01 é.flac": b"123"}
    assert receipt.attempt == 3
    assert (receipt.result.total_bytes, receipt.result.file_count) == (8, 2)
    assert receipt.result.files == (FileEntry("media/new/album/01 é.flac", 3), FileEntry("media/new/film.mkv", 5))
    assert (await bench.folders.list_staging())[A].receipt == receipt


async def test_publish_to_the_root(bench: Bench) -> None:
    await bench.put(A, "film.mkv")
    receipt = await publish(bench.folders, A, 1, "")
    assert [entry.path for entry in receipt.result.files] == ["film.mkv"]


async def test_publish_is_idempotent(bench: Bench) -> None:
    await bench.put(A, "film.mkv")
    first = await publish(bench.folders, A, 1, "")
    assert await publish(bench.folders, A, 1, "") == first
    assert list(bench.published()) == ["film.mkv"]


async def test_nothing_is_ever_overwritten(bench: Bench) -> None:
    for number, task in enumerate((A, B)):
        await bench.put(task, "film.mkv", b"%d" % number)
        await bench.put(task, "album/song", b"%d" % number)
        await publish(bench.folders, task, 1, "d")
    assert bench.published() == {
        "d/film.mkv": b"0",
        "d/film.1.mkv": b"1",
        "d/album/song": b"0",
        "d/album.1/song": b"1",
    }


async def test_many_tasks_publish_the_same_name_at_once(bench: Bench) -> None:
    tasks = [f"{n:016x}" for n in range(20)]
    for task in tasks:
        await bench.put(task, "same.bin", task.encode())
    receipts = await asyncio.gather(*(publish(bench.folders, task, 1, "d") for task in tasks))
    where = {receipt.paths[0]: task.encode() for receipt, task in zip(receipts, tasks, strict=True)}
    assert bench.published() == where and len(where) == 20


async def test_control_files_are_not_published(bench: Bench) -> None:
    await bench.put(A, "kept.iso")
    await bench.put(A, "kept.iso.aria2")  # force-save keeps it
    await publish(bench.folders, A, 1, "")
    assert list(bench.published()) == ["kept.iso"]


async def test_long_file_list_is_counted_and_truncated(bench: Bench) -> None:
    for n in range(MAX_FILES + 20):
        await bench.put(A, f"album/{n:04}", b"ab")
    result = (await publish(bench.folders, A, 1, "")).result
    assert (result.file_count, result.total_bytes, len(result.files)) == (MAX_FILES + 20, 2 * MAX_FILES + 40, MAX_FILES)


async def test_sync_is_optional_and_changes_nothing(bench: Bench) -> None:
    await bench.folders.sync(PublishRequest(A, 1, ""))
    await bench.put(A, "album/01.flac", b"123")
    await bench.folders.sync(PublishRequest(A, 1, ""))
    assert bench.staged_files(A) == {"album/01.flac"}
    await publish(bench.folders, A, 1, "")
    await bench.folders.sync(PublishRequest(A, 1, ""))
    assert set(bench.published()) == {"album/01.flac"}


async def test_single_file_gets_the_name_of_its_server(bench: Bench) -> None:
    await bench.put(A, "9e3510c2", b"123")
    [receipt] = await bench.folders.publish_all([PublishRequest(A, 1, "d", name="文件.pdf")])
    assert isinstance(receipt, Receipt)
    assert [file.path for file in receipt.result.files] == ["d/文件.pdf"]
    await bench.folders.open(B, discard_existing=True)
    await bench.put(B, "album/01.flac", b"123")
    await bench.folders.publish_all([PublishRequest(B, 1, "d", name="文件.pdf")])
    assert set(bench.published()) == {"d/文件.pdf", "d/album/01.flac"}


async def test_finished_download_is_remembered_until_the_request_changes(bench: Bench) -> None:
    await bench.put(A, "film.mkv", b"123")
    assert (await bench.folders.list_staging())[A].content_hash is None
    await bench.folders.sync(PublishRequest(A, 1, "", 7))
    assert (await bench.folders.list_staging())[A].content_hash == 7
    await bench.folders.open(A, discard_existing=False)
    assert (await bench.folders.list_staging())[A].content_hash is None


async def test_publishing_nothing_is_reported(bench: Bench) -> None:
    await bench.folders.open(A, discard_existing=False)
    with pytest.raises(Unavailable, match=r"."):
        await publish(bench.folders, A, 1, "")
    await bench.put(A, "x.aria2")
    with pytest.raises(Unavailable, match=r"."):
        await publish(bench.folders, A, 1, "")


async def test_discard_keeps_published_files(bench: Bench) -> None:
    assert not await bench.folders.is_intact(A)
    await bench.put(A, "a")
    assert not await bench.folders.is_intact(A)
    await publish(bench.folders, A, 1, "d")
    assert await bench.folders.is_intact(A)
    await discard(bench.folders, A)
    assert await bench.folders.list_staging() == {}
    assert list(bench.published()) == ["d/a"]


@pytest.mark.parametrize(("attempt", "added_at", "is_restored"), [(2, 50, True), (3, 50, False), (2, 60, False)])
async def test_staging_folder_is_restored_only_for_the_attempt_that_has_published(
    bench: Bench, attempt: int, added_at: int, is_restored: bool
) -> None:
    await bench.put(A, "a")
    [receipt] = await bench.folders.publish_all([PublishRequest(A, 2, "", naming=Naming(added_at=50))])
    await discard(bench.folders, A)
    spec = TaskSpec(urls=("http://origin.invalid/a",))
    tasks = [
        Task(id=task_id, spec=spec, seq=1, attempt=attempt, created_at=added_at, updated_at=0) for task_id in (A, B)
    ]
    await bench.folders.restore_staging(tasks)
    receipts = {task_id: folder.receipt for task_id, folder in (await bench.folders.list_staging()).items()}
    assert receipts == ({A: receipt} if is_restored else {})


async def test_edited_file_is_detected(bench: Bench) -> None:
    await bench.put(A, "notes")
    await bench.put(A, "film")
    await publish(bench.folders, A, 1, "")
    assert await bench.folders.is_intact(A)
    bench.edit("notes")
    assert not await bench.folders.is_intact(A)


async def test_discard_of_an_unknown_task_does_nothing(bench: Bench) -> None:
    await discard(bench.folders, A)
    await bench.folders.open(A, discard_existing=False)
    await discard(bench.folders, A)
    await discard(bench.folders, A)
    assert await bench.folders.list_staging() == {}


@pytest.mark.parametrize("attempt", [1, 3])
async def test_leftovers_of_another_attempt_are_cleared_first(bench: Bench, attempt: int) -> None:
    await bench.put(A, "v1.iso")
    await publish(bench.folders, A, 2, "")
    await bench.put(A, "v2.iso")
    assert (await publish(bench.folders, A, attempt, "")).attempt == 2
    await bench.folders.open(A, discard_existing=True)
    await bench.put(A, "v2.iso")
    await publish(bench.folders, A, attempt, "")
    assert sorted(bench.published()) == ["v1.iso", "v2.iso"]


# -- hand-off of partial downloads --------------------------------------------------------------------------------

MIB = 1 << 20
HALF = b"h" * MIB + bytes(MIB) + b"i" * MIB
CONTROL = control_file(5 * MIB, have=(0, 2))


async def describe(bench: Bench, task: str) -> Inventory | None:
    source = await bench.folders.partial_source(task)
    return await source.inventory() if source else None


async def carry(bench: Bench, sender: str, receiver: str) -> Inventory:
    """Fetch a partial download as the receiving node does."""
    source = await bench.folders.partial_source(sender)
    assert source
    return await Transfer(source, await bench.folders.begin_receiving(receiver)).run()


async def put_half(bench: Bench, task: str) -> None:
    await bench.put(task, "a.iso", HALF)
    await bench.put(task, "a.iso.aria2", CONTROL)


async def test_nothing_is_resumable_without_control_files(bench: Bench) -> None:
    assert await describe(bench, A) is None
    await bench.folders.open(A, discard_existing=False)
    assert await describe(bench, A) is None
    await bench.put(A, "lost.iso", b"1")
    await bench.put(A, "orphan.aria2", CONTROL)
    await bench.put(A, "young.iso", b"1")
    await bench.put(A, "young.iso.aria2", b"")
    await bench.put(A, "empty.iso", b"")
    await bench.put(A, "empty.iso.aria2", CONTROL)
    assert await describe(bench, A) is None


async def test_resumable_files_are_listed_with_control_files_last(bench: Bench) -> None:
    await put_half(bench, A)
    await bench.put(A, "whole.bin", b"1")
    for path in ("torrent/disc 1/\N{LATIN SMALL LETTER E WITH ACUTE}", "torrent/b"):
        await bench.put(A, path, b"123")
    await bench.put(A, "torrent.aria2", control_file(6, piece=4, have=(0,)))
    await bench.put(A, "pack/half", b"12345")
    await bench.put(A, "pack/half.aria2", control_file(8, piece=4, have=(0,)))
    partial = await describe(bench, A)
    assert partial
    assert [file.path for file in partial.files] == [
        *("a.iso", "pack/half", "torrent/b", "torrent/disc 1/\N{LATIN SMALL LETTER E WITH ACUTE}"),
        *("a.iso.aria2", "pack/half.aria2", "torrent.aria2"),
    ]
    assert [file.size for file in partial.files[:4]] == [len(HALF), 5, 3, 3]
    assert 2 * MIB <= partial.files[0].length <= 3 * MIB


async def test_name_of_a_single_resumable_file_is_returned(bench: Bench) -> None:
    assert await bench.folders.current_file_name(A) is None
    await bench.put(A, "lost.iso", b"1")
    assert await bench.folders.current_file_name(A) is None
    await put_half(bench, A)
    assert await bench.folders.current_file_name(A) == "a.iso"
    await bench.put(A, "b.iso", HALF)
    await bench.put(A, "b.iso.aria2", CONTROL)
    assert await bench.folders.current_file_name(A) is None, "there are two"
    await bench.put(B, "torrent/a", b"123")
    await bench.put(B, "torrent.aria2", control_file(6, piece=4, have=(0,)))
    assert await bench.folders.current_file_name(B) is None, "it lies in a folder"
    await bench.put(C, "c.iso", b"1234")
    await bench.put(C, "c.iso.aria2", control_file(6, piece=4, have=(0,), info_hash=bytes(20)))
    assert await describe(bench, C) is not None
    assert await bench.folders.current_file_name(C) is None, "its URL leads to the torrent"


async def test_partial_download_is_transferred(bench: Bench) -> None:
    await put_half(bench, A)
    await bench.put(A, "torrent/disc 1/a", b"123")
    await bench.put(A, "torrent.aria2", control_file(6, piece=4, have=(0,)))
    partial = await carry(bench, A, B)
    await bench.folders.finish_receiving(B, partial)
    for path in ("a.iso", "a.iso.aria2", "torrent/disc 1/a", "torrent.aria2"):
        assert bench.bytes_of(B, path) == bench.bytes_of(A, path)
    assert await describe(bench, B) == await describe(bench, A)
    await bench.folders.open(B, discard_existing=False)
    assert bench.staged_files(B) == bench.staged_files(A), "it resumes with all received data"
    assert set(await bench.folders.list_staging()) == {A, B}


async def test_receiving_empties_the_folder_first(bench: Bench) -> None:
    await bench.put(B, "old.iso", b"1")
    await bench.put(B, "old.iso.aria2", CONTROL)
    await put_half(bench, A)
    await bench.folders.finish_receiving(B, await carry(bench, A, B))
    assert bench.staged_files(B) == {"a.iso", "a.iso.aria2"}


async def test_unfinished_transfer_leaves_nothing_to_resume(bench: Bench) -> None:
    await put_half(bench, A)
    inventory = await carry(bench, A, B)
    assert await describe(bench, B) is None
    await bench.folders.open(B, discard_existing=False)
    with pytest.raises(Unavailable):
        await bench.folders.finish_receiving(B, inventory)
    assert bench.staged_files(B) == set()


async def test_discard_ends_a_transfer(bench: Bench) -> None:
    await put_half(bench, A)
    inventory = await carry(bench, A, B)
    await discard(bench.folders, B)
    with pytest.raises(Unavailable):
        await bench.folders.finish_receiving(B, inventory)
    assert set(await bench.folders.list_staging()) == {A}


async def test_reading_missing_data_fails(bench: Bench) -> None:
    await put_half(bench, A)
    source = await bench.folders.partial_source(A)
    assert source
    assert await source.read(1, MIB - 1, 2) == b"h\0"
    assert await source.read(1, len(HALF) - 1, 2) == b"i"
    for number, offset in ((1, len(HALF)), (0, 0), (3, 0)):
        with pytest.raises(AriaClusterError):
            await source.read(number, offset, 1)


async def test_batch_open_publish_and_discard(bench: Bench) -> None:
    opened = await bench.folders.open_all([OpenRequest(A, True), OpenRequest(B, False)])
    assert opened == [bench.folders.root / ".ariacluster" / NODE / id / "data" for id in (A, B)]
    await bench.put(A, "f", b"1")
    await bench.put(B, "f", b"22")
    one, two = await bench.folders.publish_all([PublishRequest(A, 1, "d"), PublishRequest(B, 4, "d")])
    assert isinstance(one, Receipt) and isinstance(two, Receipt)
    assert (one.attempt, one.result.total_bytes, two.attempt, two.result.total_bytes) == (1, 1, 4, 2)
    assert bench.published() == {"d/f": b"1", "d/f.1": b"22"}
    assert {id: staged.receipt for id, staged in (await bench.folders.list_staging()).items()} == {A: one, B: two}
    assert await bench.folders.discard_all([A, B]) == [None, None]
    assert bench.published() == {"d/f": b"1", "d/f.1": b"22"}
    assert await bench.folders.list_staging() == {}


async def test_batch_has_one_result_per_task(bench: Bench) -> None:
    await bench.folders.open_all([OpenRequest(A, True), OpenRequest(B, True)])
    await bench.put(B, "f", b"22")
    one, two = await bench.folders.publish_all([PublishRequest(A, 1, ""), PublishRequest(B, 1, "")])
    assert isinstance(one, Unavailable)
    assert isinstance(two, Receipt)
    assert bench.published() == {"f": b"22"}
    assert await bench.folders.open_all([]) == await bench.folders.publish_all([]) == []
    assert await bench.folders.discard_all([]) == []


async def test_file_of_a_group_is_resumed_or_discarded_on_its_own(bench: Bench) -> None:
    data = await bench.folders.open(A, discard_existing=True)
    assert await bench.folders.open_file(A, "1", discard_existing=False) == data / "1"
    resumable = {"1/film", "1/film.aria2", "2/song", "2/song.aria2"}
    for path in (*resumable, "1/unresumable"):
        await bench.put(A, path, control_file(1, have=(0,)) if path.endswith(".aria2") else b"x")
    await bench.folders.open_file(A, "1", discard_existing=False)
    assert bench.staged_files(A) == resumable
    await bench.folders.open(A, discard_existing=False)
    await bench.folders.open_file(A, "1", discard_existing=True)
    assert bench.staged_files(A) == {"2/song", "2/song.aria2"}


async def test_finished_file_of_a_group_is_kept_for_later_attempts(bench: Bench) -> None:
    await bench.put(A, "1/film")
    assert await bench.folders.finish_file(A, "1", None) is None
    kept = await bench.folders.finish_file(A, "1", "film")
    assert kept is not None and bench.staged_files(A) == set()
    with pytest.raises(Unavailable):
        await bench.folders.finish_file(A, "2", "missing")
    await bench.folders.open(A, discard_existing=False)
    assert await bench.folders.finish_file(A, "1", None) == kept
    await bench.folders.open(A, discard_existing=True)
    assert await bench.folders.finish_file(A, "1", None) is None
