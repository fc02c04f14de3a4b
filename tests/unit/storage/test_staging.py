"""Staging folders under disk errors, reboots and malicious names."""

import asyncio
import errno
import os
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import numbered
from ariacluster.messages import to_text
from ariacluster_node.storage import finished_downloads
from ariacluster_node.storage.interface import PublishRequest, StagedFile
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.control_file import control_file
from tests.support.disk_calls import refuse
from tests.support.single_calls import discard, publish

from .steps import FILES, NODE, A, Nodes, PowerLoss, below, write


async def test_published_files_are_intact_until_their_owner_changes_one(
    folders: LocalDownloadStorage, root: Path
) -> None:
    for change in ("longer", "as long", "removed"):
        write(await folders.open(A, discard_existing=True), {"album/1": b"1", "album/2": b"22"})
        receipt = await publish(folders, A, 1, "d")
        changed = root / receipt.paths[1]
        write(root, {"d/album/notes": b"mine"})
        assert await folders.is_intact(A)
        if change == "removed":
            changed.unlink()
        else:
            changed.write_bytes(b"333" if change == "longer" else b"33")
            os.utime(changed, (9, 9))
        assert not await folders.is_intact(A)


@pytest.mark.parametrize("place", ["film.mkv", "album/deep/link"])
async def test_symlink_in_the_staging_folder_is_refused(
    folders: LocalDownloadStorage, root: Path, tmp_path: Path, place: str
) -> None:
    (tmp_path / "secret").write_bytes(b"secret")
    data = await folders.open(A, discard_existing=True)
    write(data, {"ok": b"1", "album/deep/song": b"1", "album.aria2": b"1"})
    (data / place).symlink_to(tmp_path / "secret")
    [refusal] = await folders.publish_all([PublishRequest(A, 1, "", files=(StagedFile(place, place),))])
    assert isinstance(refusal, Unavailable)
    for attempt in (publish(folders, A, 1, ""), folders.open(A, discard_existing=False)):
        with pytest.raises(Unavailable, match="neither a file nor a folder"):
            await attempt
    assert below(root) == {}
    await folders.open(A, discard_existing=True)  # removes the symlink, not its target
    assert (tmp_path / "secret").read_bytes() == b"secret"


@pytest.mark.parametrize("inside", [True, False])
async def test_dir_may_follow_symlinks_only_inside_the_root(
    folders: LocalDownloadStorage, root: Path, tmp_path: Path, inside: bool
) -> None:
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"1"})
    target = root / "real" if inside else tmp_path / "elsewhere"
    target.mkdir()
    (root / "link").symlink_to(target)
    if inside:
        await publish(folders, A, 1, "link/sub")
        assert (target / "sub/film.mkv").read_bytes() == b"1"
    else:
        with pytest.raises(Unavailable, match="link that leads out"):
            await publish(folders, A, 1, "link/sub")
        assert not any(target.iterdir())


@pytest.mark.parametrize("dir", ["../out", "/tmp", "a/../../b", ".ariacluster", ".ariacluster/x", "a\0b"])
async def test_dir_stays_below_the_root(folders: LocalDownloadStorage, root: Path, dir: str) -> None:
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"1"})
    with pytest.raises(Unavailable):
        await publish(folders, A, 1, dir)
    assert below(root) == {}


@pytest.mark.parametrize("part", ["", NODE, f"{NODE}/{A}", f"{NODE}/{A}/data"])
async def test_symlink_as_staging_folder_is_refused(
    folders: LocalDownloadStorage, root: Path, tmp_path: Path, part: str
) -> None:
    outside = tmp_path / "outside"
    write(outside, {f"{part}precious": b"1" for part in ("", "data/", f"{A}/data/", f"{NODE}/{A}/data/")})
    link = root / ".ariacluster" / part
    link.parent.mkdir(parents=True)
    link.symlink_to(outside)
    for fresh in (True, False):
        with pytest.raises(Unavailable, match="must be a plain folder"):
            await folders.open(A, discard_existing=fresh)
    with pytest.raises(Unavailable, match="must be a plain folder"):
        await publish(folders, A, 1, "")
    if A in part:
        await discard(folders, A)
    assert len([path for path in outside.rglob("precious") if path.read_bytes() == b"1"]) == 4


async def test_task_id_cannot_be_a_path(folders: LocalDownloadStorage) -> None:
    for bad in ("..", "../../../etc", "A" * 16, "0" * 15, ""):
        with pytest.raises(Unavailable, match="not a download id"):
            await discard(folders, bad)


async def test_download_named_like_the_receipt_forges_nothing(folders: LocalDownloadStorage, root: Path) -> None:
    write(await folders.open(A, discard_existing=True), {"receipt.json": b"{}"})
    assert (await folders.list_staging())[A].receipt is None
    await publish(folders, A, 1, "")
    assert below(root) == {"receipt.json": b"{}"}


async def test_unrelated_files_are_left_alone(folders: LocalDownloadStorage, root: Path) -> None:
    write(root, {f".ariacluster/{NODE}/notes/x": b"1", f".ariacluster/{NODE}/file": b"1"})
    assert await folders.list_staging() == {}


async def test_invalid_utf8_names_are_repaired(folders: LocalDownloadStorage, root: Path) -> None:
    data = await folders.open(A, discard_existing=True)
    (data / os.fsdecode(b"top\xff")).mkdir()
    write(data, {os.fsdecode(b"top\xff/in\xfe"): b"1"})
    receipt = await publish(folders, A, 1, "")
    assert [entry.path for entry in receipt.result.files] == ["top�/in�"]
    assert below(root) == {"top�/in�": b"1"}


@pytest.mark.parametrize("restarts", [False, True])
async def test_only_the_listed_files_are_published_under_their_own_names(
    nodes: Nodes, root: Path, restarts: bool
) -> None:
    write(await (folders := nodes.start(root)).open(A, discard_existing=True), {"1": b"1", "old.iso": b"half"})
    request = PublishRequest(A, 1, "", files=(StagedFile("1", "pack/settings.aria2"),))
    if restarts:
        await folders.sync(request)
        folders, request = nodes.start(root), request._replace(files=())
    await folders.publish_all([request])
    assert below(root) == {"pack/settings.aria2": b"1"}


@pytest.mark.parametrize("early", [False, True])
async def test_data_lost_by_the_disk_is_never_published(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch, early: bool
) -> None:
    """Linux reports a failed write only once: the next fsync of the file succeeds."""
    files = {"film.mkv": b"12345", "film.mkv.aria2": control_file(5, have=(0,))}
    write(await folders.open(A, discard_existing=True), files)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", refuse(errno.EIO))
        with pytest.raises(Unavailable, match="Input/output error"):
            await (folders.sync(PublishRequest(A, 1, "")) if early else publish(folders, A, 1, ""))
    for _ in range(2):
        with pytest.raises(Unavailable, match="failed to store"):
            await publish(folders, A, 1, "")
    data = await folders.open(A, discard_existing=False)
    assert os.listdir(data) == []
    write(data, files)
    await publish(folders, A, 2, "")
    assert below(root) == {"film.mkv": b"12345"}


async def test_folders_deeper_than_the_recursion_limit_are_refused_and_discarded(
    folders: LocalDownloadStorage, root: Path
) -> None:
    """aria2 creates any path that a torrent names."""
    place = os.fspath(await folders.open(A, discard_existing=True))
    for _ in range(sys.getrecursionlimit()):
        place += "/a"
        os.mkdir(place)
    (Path(place) / "x").write_bytes(b"x")
    assert await folders.partial_source(A) is None
    with pytest.raises(Unavailable, match="too deep"):
        await publish(folders, A, 1, "")
    assert (await folders.list_staging())[A].receipt is None
    await discard(folders, A)
    assert os.listdir(root / ".ariacluster" / NODE) == []
    assert not (root / "a").exists()


def test_number_goes_before_the_extension_within_the_length_limit() -> None:
    assert numbered("a.iso", 1) == "a.1.iso"
    assert numbered("album", 12) == "album.12"
    assert numbered(".profile", 1) == ".profile.1"
    long = numbered("é" * 125 + ".iso", 7)
    assert long.endswith(".7.iso") and len(long.encode()) <= 255


async def test_problem_names_the_path(nodes: Nodes, tmp_path: Path) -> None:
    assert await nodes.start(tmp_path / "a/b").problem() == ""
    assert (tmp_path / "a/b").is_dir()
    (tmp_path / "file").write_bytes(b"")
    for path in (tmp_path / "file", tmp_path / "file/below"):
        assert f"{path} is not a folder" in to_text(await nodes.start(path).problem())
    (tmp_path / "loop").symlink_to(tmp_path / "loop")
    assert str(tmp_path / "loop") in await nodes.start(tmp_path / "loop").problem()


async def test_problem_reports_missing_write_permission(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # as root, every folder is writable
    assert "not writable" in to_text(await folders.problem())
    monkeypatch.undo()
    assert await folders.problem() == ""


async def test_disk_error_names_the_path(nodes: Nodes, root: Path) -> None:
    write(root.parent, {root.name: b""})
    with pytest.raises(Unavailable, match=r"Cannot prepare .*Not a directory \(.*downloads"):
        await nodes.start(root).open(A, discard_existing=False)


async def test_published_files_stay_when_staging_is_removed(folders: LocalDownloadStorage, root: Path) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    await publish(folders, A, 7, "d")
    await discard(folders, A)
    assert below(root) == {f"d/{name}": data for name, data in FILES.items()}


@pytest.mark.parametrize(("is_synced", "reboots"), [(True, True), (False, False), (False, True)])
async def test_download_stays_complete_after_a_reboot_only_if_it_was_synced(
    nodes: Nodes, root: Path, monkeypatch: pytest.MonkeyPatch, is_synced: bool, reboots: bool
) -> None:
    def cut(_: int) -> None:
        raise PowerLoss

    write(await (folders := nodes.start(root)).open(A, discard_existing=True), FILES)
    with monkeypatch.context() as patch, suppress(PowerLoss):
        if not is_synced:
            patch.setattr(os, "fsync", cut)
        await folders.sync(PublishRequest(A, 1, "", 7))
    if reboots:
        monkeypatch.setattr(finished_downloads, "_boot_id", lambda: "another")
    assert (await nodes.start(root).list_staging())[A].content_hash == (7 if is_synced or not reboots else None)


@pytest.mark.parametrize("fails", [False, True])
async def test_slow_sync_says_nothing_about_the_next_download(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    entered, go_on = threading.Event(), threading.Event()

    def slowly(_: int) -> None:
        monkeypatch.setattr(os, "fsync", lambda _: None)
        entered.set()
        assert go_on.wait(10)
        if fails:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    write(await folders.open(A, discard_existing=True), {"film.mkv": b"whole"})
    monkeypatch.setattr(os, "fsync", slowly)
    syncing = asyncio.create_task(folders.sync(PublishRequest(A, 1, "", 7)))
    await asyncio.to_thread(entered.wait, 10)
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"ha"})
    go_on.set()
    await asyncio.gather(syncing, return_exceptions=True)
    assert (await folders.list_staging())[A].content_hash is None
    monkeypatch.setattr(os, "fsync", refuse(errno.ENOSPC))
    with pytest.raises(Unavailable, match=r"No space"):
        await folders.sync(PublishRequest(A, 2, "", 7))
    assert (await folders.list_staging())[A].content_hash is None


async def test_finished_file_of_a_group_is_not_reused_after_its_publication_was_interrupted(
    folders: LocalDownloadStorage, root: Path
) -> None:
    write(await folders.open(A, discard_existing=True), {"1/film": b"downloaded"})
    kept = await folders.finish_file(A, "1", "film")
    assert kept is not None
    os.link(kept, root / "film")  # The node has crashed before it could unlink the staged name.
    (root / "film").write_bytes(b"edited")
    assert await folders.finish_file(A, "1", None) is None
    assert below(root) == {"film": b"edited"}
