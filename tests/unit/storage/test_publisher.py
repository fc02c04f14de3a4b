"""Publishing downloads, copies and repairs, with a power cut or a disk error at any moment."""

import errno
import os
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ariacluster.domain.errors import NotFound, Unavailable
from ariacluster.host.files import move_new
from ariacluster_node.storage.interface import BLOCK_BYTES, OpenRequest, PublishRequest, Receipt
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.disk_calls import MOVES, Way, publish_by, refuse, wrap_call
from tests.support.single_calls import discard, publish

from .steps import (
    COPY,
    FILES,
    NODE,
    OTHER,
    A,
    B,
    C,
    Nodes,
    PowerLoss,
    below,
    content,
    download,
    edit,
    faults,
    power_cuts,
    publish_all,
    receive,
    write,
)

BATCH = {A: {"f.bin": b"a", "album/1": b"1"}, B: {"f.bin": b"bb"}, C: {"g.bin": b"ccc"}}
ALL = [PublishRequest(A, 1, "media"), PublishRequest(B, 2, "media"), PublishRequest(C, 3, "")]
THEIRS = {"film.mkv": b"theirs", "album/1": b"theirs"}
BESIDE = {"album.1/1": b"1", "album.1/2": b"22", "film.1.mkv": b"12345"}


async def opened(folders: LocalDownloadStorage) -> LocalDownloadStorage:
    for folder, files in zip(
        await folders.open_all([OpenRequest(id, True) for id in BATCH]), BATCH.values(), strict=True
    ):
        assert isinstance(folder, Path)
        write(folder, files)
    return folders


async def published(folders: LocalDownloadStorage) -> LocalDownloadStorage:
    assert all(isinstance(one, Receipt) for one in await (await opened(folders)).publish_all(ALL))
    return folders


async def crash_before_the_renames(folders: LocalDownloadStorage, files: dict[str, bytes]) -> None:
    def cut(*_: object, **__: object) -> None:
        raise PowerLoss

    write(await folders.open(A, discard_existing=True), files)
    with pytest.MonkeyPatch.context() as patch:
        for name in MOVES:
            wrap_call(patch, name, cut)
        with pytest.raises(PowerLoss):
            await publish(folders, A, 1, "")


# -- names -----------------------------------------------------------------------------------------------------------


async def test_each_file_gets_a_unique_name(nodes: Nodes, root: Path) -> None:
    receipts = await (await opened(nodes.start(root))).publish_all(ALL)
    assert [(one.attempt, one.paths) for one in receipts if isinstance(one, Receipt)] == [
        (1, ("media/album/1", "media/f.bin")),
        (2, ("media/f.1.bin",)),
        (3, ("g.bin",)),
    ]
    again = nodes.start(root)
    assert [staged.receipt for staged in (await again.list_staging()).values()] == receipts
    assert await again.publish_all(ALL) == receipts
    assert below(root) == {"media/f.bin": b"a", "media/album/1": b"1", "media/f.1.bin": b"bb", "g.bin": b"ccc"}


@pytest.mark.parametrize("way", ["rename", "link", "placeholder"])
@pytest.mark.parametrize("theirs", [b"just now", b""])
async def test_name_taken_just_before_the_move_is_not_overwritten(
    nodes: Nodes, root: Path, monkeypatch: pytest.MonkeyPatch, way: Way, theirs: bytes
) -> None:
    folders = nodes.start(root)
    write(await folders.open(A, discard_existing=True), FILES)

    def take_name_first(rename: Callable[[Path, Path], None], source: Path, target: Path) -> None:
        if target.name == "film.mkv":
            target.write_bytes(theirs)
        rename(source, target)

    publish_by(monkeypatch, way)
    wrap_call(monkeypatch, "rename_new", take_name_first)
    receipt = await publish(folders, A, 1, "")
    assert below(root) == FILES | {"film.mkv": theirs, "film.1.mkv": b"12345"}
    assert receipt.paths == ("album/1", "album/2", "film.1.mkv")
    assert (await nodes.start(root).list_staging())[A].receipt == receipt


async def test_numbered_name_taken_after_the_plan_gives_way_to_the_next_number(nodes: Nodes, root: Path) -> None:
    write(root, {"film.mkv": b"first"})
    await crash_before_the_renames(nodes.start(root), FILES)
    write(root, {"film.1.mkv": b"second"})
    receipt = (await nodes.start(root).list_staging())[A].receipt
    assert receipt and receipt.paths == ("album/1", "album/2", "film.2.mkv")


async def test_name_taken_during_a_power_cut_is_not_overwritten(nodes: Nodes, root: Path) -> None:
    await crash_before_the_renames(nodes.start(root), FILES)
    write(root, THEIRS)
    receipt = (await nodes.start(root).list_staging())[A].receipt
    assert receipt and receipt.paths == tuple(BESIDE)
    assert below(root) == THEIRS | BESIDE


@pytest.mark.medium
async def test_edit_after_a_crash_at_any_moment_is_never_published(nodes: Nodes, tmp_path: Path) -> None:
    for cut in power_cuts(tmp_path):
        folders = nodes.start(cut.root)
        write(await folders.open(A, discard_existing=True), {"film": b"downloaded"})
        with cut.armed():
            await publish(folders, A, 1, "")
        if (film := cut.root / "film").exists():
            film.write_bytes(b"edited")
            film.unlink()  # The user has moved the file to another disk.
        await nodes.start(cut.root).list_staging()
        assert below(cut.root) in ({}, {"film": b"downloaded"})


async def test_file_that_was_moved_and_edited_after_a_crash_is_not_published_again(nodes: Nodes, root: Path) -> None:
    await crash_before_the_renames(nodes.start(root), {"film": b"downloaded"})
    [staged] = root.rglob("film")
    os.link(staged, root / "mine")  # The crash came between link and unlink, and the user has renamed the file since.
    (root / "mine").write_bytes(b"edited")
    await nodes.start(root).list_staging()
    assert below(root) == {"mine": b"edited"}


async def test_path_belongs_to_the_file_that_arrives_last_whenever_it_was_planned(nodes: Nodes, root: Path) -> None:
    await crash_before_the_renames(nodes.start(root), {"film": b"same"})
    other = nodes.start(root, OTHER)
    earlier = await download(other, {"film": b"same"}, B)
    (root / "film").unlink()
    again = nodes.start(root)
    assert (await again.list_staging())[A].receipt and await again.is_intact(A)
    assert await faults(other, earlier) == {1: NotFound}


@pytest.mark.parametrize(
    "name", ["../x", "/x", "a/../../x", "", ".", "a//x", "a/", "a\0b", ".ariacluster/x", "n" * 256, "d/" * 200 + "x"]
)
async def test_copy_with_an_unsafe_name_is_refused(folders: LocalDownloadStorage, root: Path, name: str) -> None:
    with pytest.raises(Unavailable):
        await receive(folders, {"good": b"1", name: b"2"})
    assert below(root) == {}
    assert sorted(os.listdir(root.parent)) == ["data", "downloads"]


async def test_copy_keeps_a_file_and_a_folder_with_one_name_apart(folders: LocalDownloadStorage) -> None:
    files = {"t/x": b"1", "t/x/y": b"2", "t/X": b"3", "t/a?": b"4", "t/a_": b"5", "settings.aria2": b""}
    await receive(folders, files)
    assert [await content(folders, COPY, number) for number in range(1, 7)] == list(files.values())


# -- power cuts ------------------------------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize(
    ("way", "seeding"), [("rename", False), ("link", False), ("placeholder", False), ("rename", True), ("link", True)]
)
async def test_download_recovers_from_a_crash_at_any_moment(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: Way, seeding: bool
) -> None:
    """In the end, every file exists once and nothing else is left."""
    publish_by(monkeypatch, way)
    for cut in power_cuts(tmp_path):
        folders = await opened(nodes.start(cut.root))
        write(cut.root, {"media/f.bin": b"theirs"})
        with cut.armed():
            await publish_all(folders, ALL, seeding=seeding)
        again = nodes.start(cut.root)
        await again.list_staging()
        receipts = await again.publish_all(ALL)
        assert await again.discard_all(list(BATCH)) == [None] * 3
        for task_id in again.files.views.tasks():
            again.files.views.discard(task_id)
        assert [path.name for path in (cut.root / ".ariacluster" / NODE).rglob("*")] in ([], ["views"])
        seen = below(cut.root)
        assert Counter(seen.values()) == Counter([b"theirs", b"a", b"1", b"bb", b"ccc"])
        for files, receipt in zip(BATCH.values(), receipts, strict=True):
            assert isinstance(receipt, Receipt)
            assert [seen[path] for path in receipt.paths] == [files[name] for name in sorted(files)]
            assert await faults(again, receipt.result.manifest) == {}


@pytest.mark.medium
async def test_copy_recovers_from_a_crash_at_any_moment(nodes: Nodes, tmp_path: Path) -> None:
    for cut in power_cuts(tmp_path):
        write(cut.root, THEIRS)
        folders = nodes.start(cut.root)
        with cut.armed():
            await receive(folders, FILES)
        assert ("album.1/1" in below(cut.root)) == ("album.1/2" in below(cut.root)), "a folder appears at once"
        again = nodes.start(cut.root)
        if await again.files.finish_publishing(COPY) is None:
            await receive(again, FILES)
        await again.files.discard_incoming(A)
        assert await again.files.incoming_tasks() == []
        assert below(cut.root) == THEIRS | BESIDE
        assert await faults(again, COPY) == {}


@pytest.mark.medium
async def test_repair_never_overwrites_a_changed_file_whenever_it_crashes(nodes: Nodes, tmp_path: Path) -> None:
    for cut in power_cuts(tmp_path):
        await receive(folders := nodes.start(cut.root), FILES)
        (cut.root / "album/1").unlink()
        edit(cut.root / "album/2", b"me")
        with cut.armed():
            await receive(folders, FILES, numbers={1, 2})
        again = nodes.start(cut.root)
        await again.files.finish_publishing(COPY)
        if numbers := set(await faults(again, COPY)):
            await receive(again, FILES, numbers=numbers)
        assert below(cut.root) == FILES | {"album/2": b"me", "album/2.1": b"22"}
        assert await faults(again, COPY) == {}
        assert await again.files.delete(COPY) == []
        assert below(cut.root) == {"album/2": b"me"}


@pytest.mark.parametrize("discard_existing", [False, True])
@pytest.mark.medium
async def test_receipt_never_applies_to_a_recreated_folder(
    nodes: Nodes, tmp_path: Path, discard_existing: bool
) -> None:
    """After a power cut at any call, a partial file with the same name is not mistaken for the published one."""
    for cut in power_cuts(tmp_path):
        folders = await published(nodes.start(cut.root))
        write(cut.root, {"media/f.bin": b"another version", "media/album/notes": b"mine"})
        before = below(cut.root)
        with cut.armed():
            await discard(folders, A)
            await folders.open(A, discard_existing=discard_existing)
        write(await nodes.start(cut.root).open(A, discard_existing=discard_existing), {"f.bin": b"half"})
        again = nodes.start(cut.root)
        assert [bool(staged.receipt) for staged in (await again.list_staging()).values()] == [False, True, True]
        await discard(again, A)
        assert below(cut.root) == before


# -- disk errors -----------------------------------------------------------------------------------------------------


async def test_data_and_manifests_are_synced_before_files_appear_and_once_per_batch(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await download(folders, {"first": b"1"})
    await opened(folders)
    synced: list[tuple[str, bool]] = []

    def fsync(fd: int) -> None:
        name = Path(os.readlink(f"/proc/self/fd/{fd}")).name
        synced.append(("journal" if name.endswith(".jsonl") else name, (root / "g.bin").exists()))

    monkeypatch.setattr(os, "fsync", fsync)
    await folders.publish_all(ALL)
    before, after = (sorted(name for name, has_appeared in synced if has_appeared is one) for one in (False, True))
    assert before == ["1", "album", "f.bin", "f.bin", "g.bin", "journal", "tree-1"]
    assert after == ["downloads", "journal", "media"]


async def test_nothing_is_published_until_its_manifest_is_synced(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fsync(fd: int) -> None:
        if os.readlink(f"/proc/self/fd/{fd}").endswith(".jsonl"):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    await opened(folders)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fsync)
        for _ in range(2):
            assert all(isinstance(one, Unavailable) for one in await folders.publish_all(ALL))
            assert not any(staged.receipt for staged in (await folders.list_staging()).values())
    assert below(root) == {}
    assert all(isinstance(one, Receipt) for one in await folders.publish_all(ALL))


async def test_failed_task_does_not_block_the_batch(folders: LocalDownloadStorage, root: Path) -> None:
    await opened(folders)
    (root / ".ariacluster" / NODE / B / "data" / "f.bin").unlink()
    first, second, third = await folders.publish_all([ALL[0], ALL[1], PublishRequest(C, 3, "../out")])
    assert isinstance(first, Receipt)
    assert isinstance(second, Unavailable) and "no file" in second.detail
    assert isinstance(third, Unavailable) and "leads out" in third.detail
    assert below(root) == {"media/f.bin": b"a", "media/album/1": b"1"}
    odd = await folders.discard_all([A, "../../etc"])
    assert odd[0] is None and isinstance(odd[1], Unavailable)


async def test_refused_download_is_put_back_and_may_get_another_dir(
    nodes: Nodes, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse_in_locked(real: Callable[..., None], *arguments: Any, **options: Any) -> None:
        (refuse(errno.EACCES) if "/locked/" in str(arguments) else real)(*arguments, **options)

    folders = nodes.start(root)
    write(await folders.open(A, discard_existing=True), FILES)
    (root / "locked").mkdir()
    for name in ("mkdir", *MOVES):
        wrap_call(monkeypatch, name, refuse_in_locked)
    [refusal] = await folders.publish_all([PublishRequest(A, 1, "locked", 7)])
    assert isinstance(refusal, Unavailable) and "Permission denied" in refusal.detail
    again = nodes.start(root)
    assert (await again.list_staging())[A] == (None, False, 7, None)
    assert (await publish(again, A, 2, "")).attempt == 2
    assert below(root) == FILES | {"locked/": b""}


@pytest.mark.parametrize("restarts", [False, True])
async def test_partly_published_files_stay_listed(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    with monkeypatch.context() as patch:
        publish_by(patch, "link")
        wrap_call(patch, "link", refuse(errno.ENOSPC))
        with pytest.raises(Unavailable, match="No space left on device"):
            await publish(folders, A, 1, "")
    theirs = {"film.mkv": b"12345", "album/notes": b"mine"}
    write(root, theirs)
    if restarts:
        assert not any((await folders.open(A, discard_existing=False)).iterdir())
        assert (await folders.list_staging())[A].receipt is None
    else:
        await publish(folders, A, 1, "")
    assert below(root) == FILES | theirs | ({} if restarts else {"film.1.mkv": b"12345"})
    [manifest] = await folders.files.from_manifests(lambda manifests: manifests.heads_of(A))
    await folders.files.check(manifest.id)
    await folders.files.delete(manifest.id)
    assert below(root) == theirs


async def test_file_that_is_lost_from_a_half_published_download_does_not_block_the_others(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(await folders.open(A, discard_existing=True), {"a.bin": b"a", "b/kept": b"1", "b/lost": b"2"})

    def move_only_files(source: Path, target: Path, *, reserved: bool) -> bool:
        if source.is_dir():
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return move_new(source, target, reserved=reserved)

    with monkeypatch.context() as patch:
        patch.setattr("ariacluster_node.storage.publisher.move_new", move_only_files)
        with pytest.raises(Unavailable):
            await publish(folders, A, 1, "")
    [lost] = root.glob(".ariacluster/**/lost")
    lost.unlink()
    await publish(folders, A, 1, "")
    assert below(root) == {"a.bin": b"a", "b/kept": b"1"}


async def test_discard_needs_no_free_space(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await crash_before_the_renames(folders, FILES)
    for task in (B, C):
        write(await folders.open(task, discard_existing=True), {"d/f": b"1"})
    await publish(folders, B, 1, "")
    for name in ("fsync", "mkdir", "link", "rename_new"):
        wrap_call(monkeypatch, name, refuse(errno.ENOSPC))
    assert await folders.discard_all([A, B, C]) == [None] * 3
    assert below(root) == {"d/f": b"1"}
    assert os.listdir(root / ".ariacluster" / NODE) == []


@pytest.mark.usefixtures("without_digests")
async def test_seeded_file_can_be_deleted_before_it_is_hashed(folders: LocalDownloadStorage, root: Path) -> None:
    """The end of seeding removes a hard link, which changes the fingerprint."""
    write(await folders.open(A, discard_existing=True), {"film": bytes(BLOCK_BYTES + 1)})
    [receipt] = await publish_all(folders, [PublishRequest(A, 1, "")], seeding=True)
    assert isinstance(receipt, Receipt)
    write(root, {"clock": b""})
    edit(root / "clock")  # waits until a change gives a new ctime
    folders.files.views.discard(A)
    assert await faults(folders, receipt.result.manifest) == {}
    assert await folders.files.delete(receipt.result.manifest) == []


@pytest.mark.parametrize("seeding", [False, True])
async def test_files_arrive_at_once_if_a_pool_refuses_to_rename_them(
    nodes: Nodes, root: Path, monkeypatch: pytest.MonkeyPatch, seeding: bool
) -> None:
    folders = await opened(nodes.start(root))
    refuse_renames_out_of_staging(monkeypatch)
    receipts = await publish_all(folders, ALL, seeding=seeding)
    await receive(folders, FILES)
    expected = {"media/f.bin": b"a", "media/album/1": b"1", "media/f.1.bin": b"bb", "g.bin": b"ccc"}
    assert below(root) == expected | FILES
    assert list(root.rglob(".ariacluster-*")) == []
    for receipt in receipts:
        assert isinstance(receipt, Receipt)
        assert await faults(folders, receipt.result.manifest) == {}


def refuse_renames_out_of_staging(monkeypatch: pytest.MonkeyPatch) -> None:
    def move(real: Callable[..., None], source: Path, target: Path, **options: Any) -> None:
        if ".ariacluster" in Path(source).parts and ".ariacluster" not in Path(target).parts:
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        real(source, target, **options)

    for name in MOVES:
        wrap_call(monkeypatch, name, move)
